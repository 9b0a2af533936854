//! The part of the daemon's state that `monitoring` uses.

use std::ops::Deref;
use std::sync::Arc;

use crate::daemon::monitoring::collector::StatusCollector;
use crate::daemon::storage;

/// This node with its cached reports.
#[derive(Debug)]
pub(in crate::daemon) struct Node {
    below: Arc<storage::node::Node>,
    pub(in crate::daemon) collector: StatusCollector,
    pub(in crate::daemon) health: super::health::HealthCache,
}

impl Deref for Node {
    type Target = Arc<storage::node::Node>;

    fn deref(&self) -> &Self::Target {
        &self.below
    }
}

impl Node {
    pub(in crate::daemon) fn new(below: storage::node::Node) -> Self {
        Self { below: Arc::new(below), collector: StatusCollector::default(), health: Default::default() }
    }
}

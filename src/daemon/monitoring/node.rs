//! The part of the daemon's state that `monitoring` uses.

use std::ops::Deref;
use std::sync::Arc;

use crate::monitoring::collector::StatusCollector;
use crate::storage;

/// This node with its cached reports.
#[derive(Debug)]
pub(crate) struct Node {
    below: Arc<storage::node::Node>,
    pub(crate) collector: StatusCollector,
    pub(crate) health: super::health::HealthCache,
    pub(super) liveness: super::liveness::Rotation,
}

impl Deref for Node {
    type Target = Arc<storage::node::Node>;

    fn deref(&self) -> &Self::Target {
        &self.below
    }
}

impl Node {
    pub(crate) fn new(below: storage::node::Node) -> Self {
        Self {
            below: Arc::new(below),
            collector: StatusCollector::default(),
            health: Default::default(),
            liveness: Default::default(),
        }
    }
}

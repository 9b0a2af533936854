//! The part of the daemon's state that `devices` uses.

use std::ops::Deref;
use std::sync::Arc;

use crate::daemon::resources;

/// This node with its block devices.
#[derive(Debug)]
pub(in crate::daemon) struct Node {
    below: Arc<resources::node::Node>,
    pub(in crate::daemon) devices: super::Devices,
    pub(in crate::daemon) resumptions: super::resume::Resumptions,
}

impl Deref for Node {
    type Target = Arc<resources::node::Node>;

    fn deref(&self) -> &Self::Target {
        &self.below
    }
}

impl Node {
    pub(in crate::daemon) fn new(below: resources::node::Node, devices: super::Devices) -> Self {
        Self { below: Arc::new(below), devices, resumptions: super::resume::Resumptions::default() }
    }
}

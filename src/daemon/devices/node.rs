//! The part of the daemon's state that `devices` uses.

use std::ops::Deref;
use std::sync::Arc;

use crate::resources;

/// This node with its block devices.
#[derive(Debug)]
pub(crate) struct Node {
    below: Arc<resources::node::Node>,
    pub(crate) devices: super::Devices,
    pub(crate) resumptions: super::resume::Resumptions,
}

impl Deref for Node {
    type Target = Arc<resources::node::Node>;

    fn deref(&self) -> &Self::Target {
        &self.below
    }
}

impl Node {
    pub(crate) fn new(below: resources::node::Node, devices: super::Devices) -> Self {
        Self { below: Arc::new(below), devices, resumptions: super::resume::Resumptions::default() }
    }
}

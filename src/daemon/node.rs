//! Assembles the daemon's state.
//!
//! Each folder has a `Node` with its own fields, which dereferences to the `Node` of the folder below. A function can thus pass its
//! node down, and cannot reach the state of a folder above.

use std::sync::Arc;

pub(super) use super::member::node::Node;
use super::{devices, monitoring, resources, storage};

/// Adds the state of the folders above `resources`.
pub(super) fn assemble(resources: resources::node::Node, devices: devices::Devices) -> Arc<Node> {
    let storage = storage::node::Node::new(devices::node::Node::new(resources, devices));
    Arc::new(Node::new(monitoring::node::Node::new(storage)))
}

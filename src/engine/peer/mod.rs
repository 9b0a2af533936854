//! The sockets between this node and its peers, and the listeners that accept them.

pub(super) mod link;
pub(super) mod listener;

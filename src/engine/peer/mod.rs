//! The sockets between this node and its peers, and the listeners that accept them.

pub(super) mod avoided_paths;
mod dial_turns;
pub(super) mod link;
pub(super) mod listener;
pub(super) mod paths;

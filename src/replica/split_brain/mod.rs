//! Split-brain resolution, and the undo snapshots of the data that it discards.
//!
//! Invariants: a volume has at most one complete snapshot and one in creation. No block that a complete snapshot needs
//! is overwritten before it is durable in the store. A Primary never has discard-my-data set. A resolution connection
//! exists only while this node is StandAlone and listening.
//!
//! `state` holds the state. `divergence` reports both sides of a split brain, `resolution` carries an operator's
//! decision to the peer, and `listener` receives one while StandAlone.
//!
//! `snapshot` maintains a complete undo snapshot, `snapshot_create` makes a new one, `snapshot_copy` saves blocks before
//! they are overwritten, `snapshot_read` serves the image, and `snapshot_store` tracks the operations on the store.
//! `context` holds what they borrow and return.

pub(super) mod context;
pub mod divergence;
pub(super) mod listener;
pub(super) mod resolution;
pub mod snapshot;
mod snapshot_copy;
pub(super) mod snapshot_create;
pub(super) mod snapshot_read;
pub(super) mod snapshot_store;
pub(super) mod state;

//! Undo snapshots of the data that a resync or a repair overwrites.
//!
//! Invariants: a volume has at most one complete snapshot and one in creation. No block that a complete snapshot needs
//! is overwritten before it is durable in the store.
//!
//! `snapshot` maintains a complete undo snapshot, `create` makes a new one, `copy` saves blocks before they are
//! overwritten, `read` serves the image, and `store` tracks the operations on the store. `context` holds what they
//! borrow and return.

pub(super) mod context;
mod copy;
pub(super) mod create;
pub(super) mod read;
pub mod snapshot;
pub(super) mod state;
pub(super) mod store;

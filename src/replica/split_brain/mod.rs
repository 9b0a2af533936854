//! Split-brain resolution, and the undo snapshots of the data that it discards.

pub mod divergence;
pub(super) mod resolution;
pub mod snapshot;
pub(super) mod snapshot_copy;
pub(super) mod snapshot_read;
pub(super) mod state;

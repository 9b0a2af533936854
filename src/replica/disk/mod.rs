//! The local disk of a volume: attach, I/O, metadata and resize.

pub(super) mod attach;
pub(super) mod attached;
pub mod checkpoints;
pub(super) mod contents;
pub(super) mod error;
pub(super) mod io;
mod marks;
pub(super) mod metadata_move;
pub(super) mod metadata_writer;
pub(super) mod node_ids;
pub(super) mod owner;
pub(super) mod resize;
pub(super) mod state;
pub(crate) mod store;
pub(super) mod timeout;

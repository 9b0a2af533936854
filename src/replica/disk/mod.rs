//! The local disk of a volume: I/O, metadata, attach, detach and resize.
//!
//! For the disk part of one write, read `io` and then `metadata_writer`.
//!
//! | File | Subject |
//! |---|---|
//! | `io` | activity log pins; submission and completion of disk operations |
//! | `metadata_writer`, `continuation` | the order of metadata writes, and the work that waits for them |
//! | `superblock` | the flags and the bytes of the next superblock |
//! | `bitmap_check` | the checksum of the bitmap on the disk |
//! | `marks`, `slots` | out-of-sync bits, and the owners of the slots of a multi-copy volume |
//! | `attach`, `detach` | reading and recovering the metadata; closing and releasing the disk |
//! | `owner`, `node_ids`, `contents` | checks that refuse a wrong disk, or a size that would cut off data |
//! | `resize`, `metadata_move` | online resize, and moving internal metadata to the new end of the device |
//! | `error`, `timeout` | `on-io-error` and `disk-timeout` |
//! | `checksums` | passing data through the checksum layer; the place of its table |
//! | `checkpoints` | changed-block tracking for incremental backups |
//! | `store` | the engine's reports about the backing files or devices |
//! | `state`, `attached`, `context` | the state, and the context and outcome of a call |
//!
//! Invariants:
//! - Data is written only to extents that a durable activity log record names.
//! - An extent leaves the on-disk activity log only after its bitmap pages have been written.
//! - A superblock records a larger size only after the bits of the added space have been written.
//! - A disk is released only when no operation is in flight on it.
//!
//! This folder never changes the disk state. `state::attach` and `state::detach` do.

pub(super) mod attach;
pub(super) mod attached;
mod bitmap_check;
pub mod checkpoints;
pub(super) mod checksums;
mod contents;
pub(super) mod context;
mod continuation;
pub(super) mod detach;
pub(super) mod error;
pub(super) mod io;
pub(super) mod log_tuning;
pub(super) mod marks;
mod metadata_move;
pub(super) mod metadata_writer;
mod node_ids;
mod owner;
pub(super) mod resize;
pub(super) mod slots;
pub(super) mod stall;
pub(super) mod state;
pub mod store;
mod superblock;
pub(super) mod timeout;
mod write_cache;

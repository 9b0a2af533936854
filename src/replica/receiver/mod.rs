//! The receiving side of replication: the peer's writes to the local disk, and its reads of it.
//!
//! Invariants: ordered writes run only in the peer's oldest epoch. No peer write reaches the disk while the write gate
//! is closed. Every received write ends exactly once in its epoch, or is withdrawn from it, even after the connection
//! has ended. A write or a read is not removed while the disk or the ready queue has its key.
//!
//! `state` holds the state, and `context` what a call borrows and returns. A write passes `incoming` (validation),
//! `peer_write` (lock, disk, acknowledgement), `write_gate` and `epochs` (ordering); `conflict` tracks one that collides
//! with a local write. `read_queue` paces all of the peer's reads, and `peer_read` serves those of a diskless peer.

mod conflict;
pub(super) mod context;
pub(super) mod epochs;
pub(super) mod incoming;
mod peer_read;
pub(super) mod peer_write;
pub(super) mod read_queue;
pub(super) mod state;
mod write_gate;

use super::index::key;

key! {
    /// A read for the applications of a diskless peer.
    PeerReadKey
}

//! The receiving side of replication: the peer's writes and reads.

pub(super) mod epochs;
pub(super) mod peer_read;
pub(super) mod peer_write;
pub(super) mod read_queue;
pub(super) mod state;

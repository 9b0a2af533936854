//! The rules of a pair: DRBD's handshake, data generations, fencing, two Primaries, verify and split-brain resolution.
//!
//! `verify` and `split_brain` are sub-machines. The files at this level coordinate.

mod concurrent_writes;
mod decision;
mod fencing;
mod generations;
pub(in crate::replica) mod kept_writes;
pub(in crate::replica) mod last_disks;
mod managed_invalidate;
pub(in crate::replica) mod peer_request;
mod resolve;
mod resync;
pub(in crate::replica) mod split_brain;
pub(in crate::replica) mod stale_disk;
pub(in crate::replica) mod verify;

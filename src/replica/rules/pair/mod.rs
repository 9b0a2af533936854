//! The rules of a pair: DRBD's handshake, data generations, fencing, two Primaries, verify and split-brain resolution.
//!
//! `verify` and `split_brain` are sub-machines. The files at this level coordinate.

mod commands;
mod concurrent_writes;
mod decision;
mod effects;
mod events;
mod fencing;
mod generations;
pub(in crate::replica) mod kept_writes;
pub(in crate::replica) mod last_disks;
mod managed_invalidate;
mod packets;
pub(in crate::replica) mod peer_request;
mod resolve;
mod resync;
pub(in crate::replica) mod split_brain;
pub(in crate::replica) mod stale_disk;
pub(in crate::replica) mod verify;
mod writes;

use self::verify::state::VerifyState;

/// The state of a pair that belongs to no single volume or peer.
#[derive(Debug, Default)]
pub(in crate::replica) struct PairState {
    pub(in crate::replica) verify: VerifyState,
}

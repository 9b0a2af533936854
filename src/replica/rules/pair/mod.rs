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
pub(crate) mod kept_writes;
mod last_copy;
pub(crate) mod last_disks;
mod managed_invalidate;
mod packets;
pub(crate) mod peer_request;
mod resolve;
pub(crate) mod restore_mark;
mod resync;
pub(crate) mod split_brain;
pub(crate) mod stale_disk;
pub(crate) mod verify;
mod writes;

use self::verify::state::VerifyState;

/// The state of a pair that belongs to no single volume or peer.
#[derive(Debug, Default)]
pub(crate) struct PairState {
    pub(crate) verify: VerifyState,
    last_copy: Option<last_copy::LastCopy>,
}

//! Checkpoints: changed-block tracking since a few points in time, for incremental backups.
//!
//! A checkpoint stands for an *image*: the contents of one disk once all operations issued until then had completed.
//! Each node marks every range that it writes, for any reason. A node that lacks a checkpoint, because the peer created
//! it or after a crash, fetches it:
//!
//! ```text
//!   both UpToDate and Connected ─▶ Has ─▶ mark from now on ─▶ Wants ⇄ Page ─▶ End ─▶ complete
//!                                                └ no longer the case: restart when it is again
//! ```
//!
//! Two such disks differ only where a write is in flight or an out-of-sync bit is set, and both nodes mark those ranges
//! too.
//!
//! Under multi-copy rules, the Primary does this with each synchronized copy, and so passes checkpoints on between the copies. A
//! diskless Primary marks the writes that it sends.
//!
//! Invariants: the disk differs from the image of a complete checkpoint only in marked ranges. A disk that had an I/O
//! error or was not closed cleanly has no checkpoints.
//!
//! `exchange` has the messages between the nodes, and `saved` the encoding for a closed disk. `engine` preserves the
//! image itself while a backup reads it.

pub(crate) mod exchange;
mod saved;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;
pub use shimai_bitmap::changes::{Changes, GRANULE_BYTES};
use shimai_model::ids::CheckpointId;
use shimai_model::units::SECTOR_BYTES;

pub use self::saved::{Stamp, decode};
use crate::index::{PEER_SLOTS, PeerIndex};

/// The most checkpoints per volume; one more deletes the oldest. A backup chain needs one, and each costs every write a
/// lookup.
pub const CHECKPOINTS_MAX: usize = 16;

/// The most checkpoint IDs remembered as deleted, or as held by the peer. A dropped ID may come back from the peer, and
/// that checkpoint is still valid.
const IDS_MAX: usize = 256;

/// The checkpoints of one volume.
#[derive(Debug, Default)]
pub(crate) struct Checkpoints {
    complete: BTreeMap<CheckpointId, Changes>,
    /// The checkpoint that is being fetched from the peer. It already tracks local writes.
    fetching: Option<(CheckpointId, Changes)>,
    /// The number of the latest fetch. Replies to an earlier one are ignored.
    round: u32,
    /// IDs of deleted checkpoints, most recently deleted last.
    deleted: VecDeque<CheckpointId>,
    /// The peer of the latest fetch.
    fetched_from: Option<PeerIndex>,
    peers: [PeerCheckpoints; PEER_SLOTS],
    /// The encoded checkpoints, held from the close of the disk until its next attach.
    saved: Option<Bytes>,
}

/// The exchange of checkpoints with one peer.
#[derive(Debug, Default)]
struct PeerCheckpoints {
    /// The checkpoints that the peer has announced.
    announced: BTreeSet<CheckpointId>,
    /// The checkpoints whose creation or deletion is still to be announced to the peer.
    unsent: Vec<CheckpointId>,
    /// True if the two disks were in sync at the last check.
    was_in_sync: bool,
    /// True if the peer may have a checkpoint to fetch.
    may_fetch: bool,
}

impl Checkpoints {
    /// The complete checkpoints, the oldest first.
    pub(crate) fn complete(&self) -> &BTreeMap<CheckpointId, Changes> {
        &self.complete
    }

    /// True if a peer is in sync and has announced that it also has the checkpoint.
    pub(crate) fn is_on_peer(&self, id: CheckpointId) -> bool {
        self.peers.iter().any(|peer| peer.was_in_sync && peer.announced.contains(&id))
    }

    fn all(&mut self) -> impl Iterator<Item = &mut Changes> {
        self.complete.values_mut().chain(self.fetching.as_mut().map(|(_, changes)| changes))
    }

    /// Marks a byte range as changed in all checkpoints.
    pub(super) fn mark(&mut self, bytes: &Range<u64>) {
        self.all().for_each(|changes| changes.mark(bytes.clone()));
    }

    /// Limits all checkpoints to the volume's new size.
    pub(super) fn limit(&mut self, sectors: u64) {
        self.all().for_each(|changes| changes.limit(sectors * SECTOR_BYTES));
    }

    /// Drops all checkpoints, because the disk's contents are no longer known.
    pub(crate) fn lose(&mut self) {
        (self.complete, self.fetching) = (BTreeMap::new(), None);
        self.peers.iter_mut().for_each(|peer| peer.may_fetch = true);
    }

    fn forget(&mut self, id: CheckpointId) {
        self.complete.remove(&id);
        let was_fetched = self.fetching.take_if(|(fetched, _)| *fetched == id).is_some();
        for peer in &mut self.peers {
            peer.announced.remove(&id);
            peer.may_fetch |= was_fetched;
        }
        if !self.deleted.contains(&id) {
            self.deleted.push_back(id);
            self.deleted.drain(..self.deleted.len().saturating_sub(IDS_MAX));
        }
    }
}

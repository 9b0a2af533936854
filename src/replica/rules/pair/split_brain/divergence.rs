//! Exchanges what each node changed while disconnected, so that both can show both sides of a split brain.
//!
//! The node that detects a split brain disconnects and reads nothing more, and either may be first. So a node with
//! changes sends them in advance: in the handshake, after its generations and before the state that triggers the
//! comparison. Without a split brain they are discarded.
//!
//! The data affects no decision, and kernel DRBD neither sends nor receives it.
//!
//! `generation` detects the split brain, and `engine` records when a generation began.

use shimai_generation::Tuple;
use shimai_model::ids::NodeId;
use shimai_wire::packet::Divergence;

use super::state::PeerVolumeSplitBrain;
use crate::disk::attached::Disk;

/// The peer's side of a split brain, as it reported it in the handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SplitBrain {
    /// The peer's generations and number of changed blocks.
    pub theirs: Tuple,
    /// Since when and where the peer's data changed. `None` if the peer is kernel DRBD.
    pub divergence: Option<Divergence>,
}

/// The report of the local changes for a peer, or `None` without any. `since` is when the current generation began.
pub(crate) fn own_divergence(disk: &Disk, peer: NodeId, own: &Tuple, since: Option<u64>) -> Option<Divergence> {
    if own.bitmap.is_none() && own.changed_blocks == 0 {
        return None;
    }
    let (ranges, ranges_left) = disk.bitmap.ranges(disk.slot(peer.index()), Divergence::RANGES_MAX);
    Some(Divergence { since, ranges, ranges_left })
}

impl PeerVolumeSplitBrain {
    /// Stores the peer's divergence report until the generations are compared.
    pub(crate) fn on_divergence(&mut self, theirs: Divergence) {
        self.divergence = Some(theirs);
    }

    /// Drops the peer's divergence report, which belongs to the UUIDs that it sent before.
    pub(crate) fn on_new_uuids(&mut self) {
        self.divergence = None;
    }

    /// Records the result of comparing generations: the peer's tuple if there is a split brain, otherwise `None`.
    pub(crate) fn record(&mut self, theirs: Option<Tuple>) {
        self.unresolved = theirs.map(|theirs| SplitBrain { theirs, divergence: self.divergence.clone() });
    }

    /// The peer's side of the unresolved split brain, if there is one.
    pub(crate) fn unresolved(&self) -> Option<&SplitBrain> {
        self.unresolved.as_ref()
    }

    #[cfg(test)]
    pub(crate) fn divergence(&self) -> Option<&Divergence> {
        self.divergence.as_ref()
    }
}

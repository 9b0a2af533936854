//! The state of split-brain resolution, as the peers hold it.

use shimai_wire::packet::Divergence;

use super::divergence::SplitBrain;
use super::listener::Listener;
use super::resolution::Decision;

/// The resolution of a split brain with one peer.
#[derive(Debug, Default)]
pub(crate) struct PeerSplitBrain {
    pub(super) discard_my_data: bool,
    /// True if data that this node discards needs no undo snapshot.
    pub(super) without_undo: bool,
    /// The local operator's split-brain resolution, while its command waits.
    pub(super) decision: Option<Decision>,
    pub(super) listener: Listener,
}

/// The split brain of one volume with one peer.
#[derive(Debug, Default)]
pub(crate) struct PeerVolumeSplitBrain {
    /// The peer's side of an unresolved split brain. It outlives connections.
    pub(super) unresolved: Option<SplitBrain>,
    /// What the peer changed while disconnected, if it reported that with its UUIDs.
    pub(super) divergence: Option<Divergence>,
    /// True if the coming resync discards local data, which must be saved in an undo snapshot before the local bitmap
    /// is sent.
    needs_snapshot: bool,
    /// True if the last handshake required a snapshot only because a verify found differences.
    snapshot_is_for_differences: bool,
}

impl PeerVolumeSplitBrain {
    /// Records whether the coming resync needs an undo snapshot: for local writes that it discards, or for blocks that
    /// a verify found to differ.
    pub(crate) fn plan_snapshot(&mut self, for_writes: bool, for_differences: bool) {
        self.needs_snapshot = for_writes || for_differences;
        self.snapshot_is_for_differences = for_differences && !for_writes;
    }

    /// True if the local bitmap must not be sent before an undo snapshot is complete.
    pub(crate) fn needs_snapshot(&self) -> bool {
        self.needs_snapshot
    }

    /// True if the coming resync discards no local writes, and needs its snapshot only for a verify's differences.
    pub(crate) fn snapshot_is_for_differences(&self) -> bool {
        self.snapshot_is_for_differences
    }

    /// Records that the undo snapshot is complete, or that the resync proceeds without one.
    pub(crate) fn finish_snapshot(&mut self) {
        self.needs_snapshot = false;
    }

    /// Resets the state that belongs to one connection.
    pub(crate) fn forget_connection(&mut self) {
        self.divergence = None;
        self.needs_snapshot = false;
    }
}

//! The state of split-brain resolution, as the resource, its volumes and its peers hold it.

use slab::Slab;

use crate::replica::split_brain::divergence::SplitBrain;
use crate::replica::split_brain::resolution::{Audience, Decided};
use crate::wire::packet::Divergence;

/// The undo snapshot I/O of all volumes.
#[derive(Debug, Default)]
pub(in crate::replica) struct SplitBrainState {
    /// The snapshot store operations in flight, by ticket.
    pub(in crate::replica) store_operations: Slab<crate::replica::split_brain::snapshot::StorePending>,
    pub(in crate::replica) undo_reads: Slab<crate::replica::split_brain::snapshot_read::UndoRead>,
}

/// The resolution of a split brain with one peer.
#[derive(Debug, Default)]
pub(in crate::replica) struct PeerSplitBrain {
    pub(in crate::replica) discard_my_data: bool,
    /// The local operator's split-brain resolution, while its command waits.
    pub(in crate::replica) decision: Option<Decided>,
    /// True if this node is StandAlone after a split brain, but accepts a resolution connection from the peer.
    pub(in crate::replica) is_listening: bool,
    /// The split-brain resolution connection in progress, if any.
    pub(in crate::replica) resolution_connection: Option<Box<Audience>>,
    /// True if data that this node discards needs no undo snapshot.
    pub(in crate::replica) without_undo: bool,
}

/// The split brain of one volume with one peer.
#[derive(Debug, Default)]
pub(in crate::replica) struct PeerVolumeSplitBrain {
    /// The peer's side of an unresolved split brain. It outlives connections.
    pub(in crate::replica) unresolved: Option<SplitBrain>,
    /// What the peer changed while disconnected, if it reported that with `uuids`.
    pub(in crate::replica) divergence: Option<Divergence>,
    /// True if the coming resync discards local data, which must be saved in an undo snapshot before the local bitmap
    /// is sent.
    pub(in crate::replica) needs_snapshot: bool,
    /// The only reason for that is that a verify found differences.
    pub(in crate::replica) snapshot_is_for_differences: bool,
}

impl PeerVolumeSplitBrain {
    /// Resets the state that belongs to one connection.
    pub(in crate::replica) fn forget_connection(&mut self) {
        self.divergence = None;
        self.needs_snapshot = false;
    }
}

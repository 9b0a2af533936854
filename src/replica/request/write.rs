//! The state of an application write and its pieces, on the local disk and on each peer.

use bytes::Bytes;
use shimai_model::ids::RequestId;
use shimai_model::units::SectorRange;

use super::conflicts::Held;
use super::partial_blocks::PartialCheck;
use crate::action::RequestError;
use crate::index::{PEER_SLOTS, PeerIndex, PeerWriteKey, VolumeIndex, WriteRequestKey};

/// An application write request in progress, which counts its outstanding pieces.
#[derive(Debug)]
pub(crate) struct WriteRequest {
    pub(crate) id: RequestId,
    pub(super) pieces: usize,
    pub(crate) error: Option<RequestError>,
    /// True if a multi-copy repair has issued the write. `id` is then the repair's, and no client gets a reply.
    pub(super) is_repair: bool,
}

/// The payload of a write: data or zeroes.
#[derive(Clone, Debug)]
pub(crate) enum Content {
    Data(Bytes),
    Zeroes { unmap: bool },
}

impl Content {
    /// The bytes of memory that the payload occupies.
    pub(crate) fn bytes(&self) -> u64 {
        match self {
            Self::Data(payload) => payload.len() as u64,
            Self::Zeroes { .. } => 0,
        }
    }
}

/// The state of a write on the local disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Local {
    /// The local write has not begun.
    Waiting,
    /// There is no disk that may take the request.
    Absent,
    Running,
    Done,
    Failed,
}

/// The state of a write on one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Net {
    /// Not sent: its bits are set.
    NotSent,
    Sent,
    /// Handed to the socket (A), or received by the peer (B).
    Accepted,
    /// On the peer's disk.
    Written,
    /// The peer's disk failed: its bits are set.
    Refused,
    /// The connection went away: its bits are set.
    Lost,
    /// The peer's concurrent write to the same sectors goes first, and this write is retried after it.
    Retry,
}

/// How far a piece of a write is from its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The write waits for its range, the activity log, the local disk or a peer.
    Active,
    /// The write's I/O is done, and it waits in `VolumeRequests::frozen` until replies may be sent.
    Frozen,
    /// The write no longer delays the reply, and is kept until its epoch is confirmed.
    Completed,
}

/// One piece of a write.
#[derive(Debug)]
pub(crate) struct Write {
    pub(crate) parent: WriteRequestKey,
    pub(crate) volume: VolumeIndex,
    pub(crate) range: SectorRange,
    pub(crate) content: Content,
    pub(crate) fua: bool,
    pub(crate) held: Option<Held>,
    pub(crate) local: Local,
    pub(crate) net: [Net; PEER_SLOTS],
    /// Per peer: the epoch in which the write was sent, until that is confirmed.
    pub(crate) epoch: [Option<u64>; PEER_SLOTS],
    /// The incarnation of the disk in whose activity log the write is pinned.
    pub(crate) pin: Option<u64>,
    /// True while the write waits for its activity log extents.
    pub(super) waiting_for_log: bool,
    pub(super) partial_check: PartialCheck,
    /// True if the local write has failed without a change, on the read of a block that it covers in part.
    pub(crate) has_unreadable_block: bool,
    pub(crate) stage: Stage,
    /// True if no up-to-date replica could take the write, or the one that had it was lost. It is restarted unless the
    /// local disk has it.
    pub(crate) lacked_replica: bool,
    /// True if this is a retry, so an earlier attempt may be on a disk.
    pub(crate) is_retry: bool,
    /// The resync target that already has this write. Its bits are cleared once the local write is done.
    pub(super) in_sync_with: Option<PeerIndex>,
    /// The conflicting peer writes that this write displaces (see `concurrent_writes`).
    pub(crate) conflicting_peer_writes: Vec<PeerWriteKey>,
}

impl Write {
    pub(crate) fn new(
        parent: WriteRequestKey,
        volume: VolumeIndex,
        range: SectorRange,
        content: Content,
        fua: bool,
    ) -> Self {
        Self {
            parent,
            volume,
            range,
            content,
            fua,
            held: None,
            local: Local::Waiting,
            net: [Net::NotSent; PEER_SLOTS],
            epoch: [None; PEER_SLOTS],
            pin: None,
            waiting_for_log: false,
            partial_check: PartialCheck::default(),
            has_unreadable_block: false,
            stage: Stage::Active,
            lacked_replica: false,
            is_retry: false,
            in_sync_with: None,
            conflicting_peer_writes: Vec::new(),
        }
    }

    pub(crate) fn is_completed(&self) -> bool {
        self.stage == Stage::Completed
    }

    /// True if the write is completed, and neither the local disk nor any of so many peers still works on it.
    pub(crate) fn may_retire(&self, peers: usize) -> bool {
        self.is_completed() && self.local != Local::Running && self.epoch.iter().take(peers).all(Option::is_none)
    }

    pub(super) fn freeze(&mut self) {
        if self.stage == Stage::Active {
            self.stage = Stage::Frozen;
        }
    }

    pub(super) fn thaw(&mut self) {
        if self.stage == Stage::Frozen {
            self.stage = Stage::Active;
        }
    }
}

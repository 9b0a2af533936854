//! The state of the receiving side, as the resource, its volumes and its peers hold it.

use std::collections::VecDeque;

use slab::Slab;

use crate::model::units::Sector;
use crate::replica::index::{KeyedSlab, PeerWriteKey, VolumeIndex};
use crate::replica::receiver::epochs::ReceiveEpochs;
use crate::replica::receiver::read_queue::{Sparing, Wish};

/// The peers' writes and reads in progress.
#[derive(Debug, Default)]
pub(in crate::replica) struct ReceiverState {
    pub(in crate::replica) writes: KeyedSlab<PeerWriteKey, crate::replica::receiver::peer_write::PeerWrite>,
    pub(in crate::replica) reads: Slab<crate::replica::receiver::peer_read::PeerRead>,
}

/// Whether one volume accepts peer writes.
#[derive(Debug, Default)]
pub(in crate::replica) struct VolumeReceiver {
    /// The superblock version that must be durable before peer writes start, so that a resync target is Inconsistent
    /// first.
    pub(in crate::replica) write_gate: Option<u64>,
    pub(in crate::replica) gated_writes: Vec<PeerWriteKey>,
    /// True if a peer write was refused because no local disk could accept it, and no disk has been compared since.
    pub(in crate::replica) has_refused_writes: bool,
}

/// The work received from one peer.
#[derive(Debug)]
pub(in crate::replica) struct PeerReceiver {
    pub(in crate::replica) epochs: ReceiveEpochs,
    /// Bytes of peer writes received and not yet written to disk.
    pub(in crate::replica) received_bytes: u64,
    /// The peer's queued reads that have not started, each with its volume.
    pub(in crate::replica) read_queue: VecDeque<(VolumeIndex, Wish)>,
    /// Bytes being read for the peer. Resync reads count until they are confirmed, others until the reply is sent.
    pub(in crate::replica) serving_bytes: u64,
    /// The number of disks still flushing for the oldest receive epoch.
    pub(in crate::replica) flushes_pending: usize,
}

impl PeerReceiver {
    pub(in crate::replica) fn new() -> Self {
        Self {
            epochs: ReceiveEpochs::new(),
            received_bytes: 0,
            read_queue: VecDeque::new(),
            serving_bytes: 0,
            flushes_pending: 0,
        }
    }

    /// Adds a read that starts to `serving_bytes`.
    pub(in crate::replica) fn begin_serving(&mut self, bytes: u64) {
        self.serving_bytes += bytes;
    }

    /// Drops a volume's queued verify requests.
    pub(in crate::replica) fn drop_verify_requests(&mut self, volume: VolumeIndex) {
        self.read_queue.retain(|(of, read)| *of != volume || !read.is_for_verify());
    }

    /// Subtracts a finished read from `serving_bytes`.
    pub(in crate::replica) fn count_served(&mut self, bytes: u64) {
        self.serving_bytes = self.serving_bytes.saturating_sub(bytes);
    }
}

/// The work received from one peer for one volume.
#[derive(Debug, Default)]
pub(in crate::replica) struct PeerVolumeReceiver {
    /// The first sector of the peer's last write.
    pub(in crate::replica) last_write: Option<Sector>,
    pub(in crate::replica) throttle: Sparing,
}

impl PeerVolumeReceiver {
    /// Resets the state that belongs to one connection.
    pub(in crate::replica) fn forget_connection(&mut self) {
        self.throttle = Sparing::default();
    }
}

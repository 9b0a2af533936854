//! The state of the receiving side, and the questions that other code may ask about it.

use std::collections::VecDeque;

use shimai_model::units::{Sector, SectorRange};
use shimai_wire::packet::{AfterSplitBrain, BarrierId};

use super::PeerReadKey;
use super::epochs::{ReceiveEpochs, Step};
use super::peer_read::PeerRead;
use super::peer_write::PeerWrite;
use super::read_queue::{QueuedRead, ResyncThrottle};
use super::write_gate::WriteGate;
use crate::index::{KeyedSlab, PeerWriteKey, VolumeIndex};
use crate::settings::PeerSettings;

/// The peers' writes and reads in progress.
#[derive(Debug, Default)]
pub(crate) struct ReceiverState {
    pub(super) writes: KeyedSlab<PeerWriteKey, PeerWrite>,
    pub(super) reads: KeyedSlab<PeerReadKey, PeerRead>,
}

/// Whether one volume accepts peer writes.
#[derive(Debug, Default)]
pub(crate) struct VolumeReceiver {
    pub(super) gate: WriteGate,
    pub(super) gated_writes: Vec<PeerWriteKey>,
    pub(super) has_refused_writes: bool,
}

impl VolumeReceiver {
    /// True if a peer write was refused because no local disk could accept it, and no disk has been compared since.
    pub(crate) fn has_refused_writes(&self) -> bool {
        self.has_refused_writes
    }

    /// Records that a handshake has compared the disk, which accounts for the refused writes.
    pub(crate) fn on_disk_compared(&mut self) {
        self.has_refused_writes = false;
    }
}

/// The work received from one peer.
#[derive(Debug)]
pub(crate) struct PeerReceiver {
    pub(super) epochs: ReceiveEpochs,
    pub(super) received_bytes: u64,
    /// The peer's queued reads that have not started, each with its volume.
    pub(super) read_queue: VecDeque<(VolumeIndex, QueuedRead)>,
    /// Bytes being read for the peer. Resync reads count until they are confirmed, others until the reply is sent.
    pub(super) serving_bytes: u64,
    /// The number of disks still flushing for the oldest receive epochs.
    flushes_pending: usize,
}

impl PeerReceiver {
    pub(crate) fn new() -> Self {
        Self {
            epochs: ReceiveEpochs::new(),
            received_bytes: 0,
            read_queue: VecDeque::new(),
            serving_bytes: 0,
            flushes_pending: 0,
        }
    }

    /// Resets the state for a new connection.
    pub(crate) fn forget_connection(&mut self) {
        *self = Self::new();
    }

    /// Bytes of peer writes received and not yet written to disk.
    pub(crate) fn received_bytes(&self) -> u64 {
        self.received_bytes
    }

    pub(crate) fn epochs(&self) -> &ReceiveEpochs {
        &self.epochs
    }

    /// Stops or resumes acknowledging epochs.
    pub(crate) fn withhold_acks(&mut self, withholds: bool) {
        self.epochs.withhold_acks(withholds);
    }

    /// Handles P_BARRIER, which closes the open epoch.
    pub(crate) fn on_barrier(&mut self, barrier: BarrierId) -> Vec<Step> {
        self.collect_steps(|epochs, steps| epochs.barrier(barrier, steps))
    }

    /// Closes the open epoch after the connection has ended.
    pub(crate) fn on_end_of_stream(&mut self) -> Vec<Step> {
        self.collect_steps(ReceiveEpochs::end_of_stream)
    }

    /// Records that the oldest epochs wait for a flush of this many disks. Returns the next steps if there are none.
    pub(crate) fn await_flushes(&mut self, disks: usize) -> Option<Vec<Step>> {
        self.flushes_pending = disks;
        (disks == 0).then(|| self.collect_steps(ReceiveEpochs::flushed))
    }

    /// Records that one disk is flushed. Returns the next steps if it was the last.
    pub(crate) fn on_flushed(&mut self) -> Option<Vec<Step>> {
        self.await_flushes(self.flushes_pending - 1)
    }

    #[inline]
    pub(super) fn collect_steps(&mut self, change: impl FnOnce(&mut ReceiveEpochs, &mut Vec<Step>)) -> Vec<Step> {
        let mut steps = Vec::new();
        change(&mut self.epochs, &mut steps);
        steps
    }
}

/// The work received from one peer for one volume.
#[derive(Debug, Default)]
pub(crate) struct PeerVolumeReceiver {
    /// The first sector of the peer's last write.
    pub(super) last_write: Option<Sector>,
    pub(super) throttle: ResyncThrottle,
}

impl PeerVolumeReceiver {
    /// The sector to mark when the peer loses its disk: the start of its last write. `None` unless `after-sb-0pri` may
    /// resolve a split brain.
    pub(crate) fn take_last_write(&mut self, settings: &PeerSettings, device_sectors: u64) -> Option<SectorRange> {
        let has_policy = settings.after_split_brain[0] != AfterSplitBrain::Disconnect;
        let start = self.last_write.take().filter(|start| has_policy && start.0 < device_sectors)?;
        Some(SectorRange { start, sectors: 1 })
    }

    /// Resets the state that belongs to one connection.
    pub(crate) fn forget_connection(&mut self) {
        self.throttle = ResyncThrottle::default();
    }
}

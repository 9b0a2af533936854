//! Retransmission of acknowledged writes that may no longer be on any disk.
//!
//! A Primary without a good local disk acknowledges a write once the peer has it, possibly only in its cache. If the
//! connection ends before the peer confirms the write's epoch, the write may be lost, since a power failure looks like
//! a network failure. Such a write *awaits retransmission*: it is kept with its data, and resent before
//! anything else goes to the peer. A write that cannot be resent is *missing*, and flushes fail to report that. Nothing
//! is resent to a peer that was Primary too or returns with another generation, since it may have overwritten the
//! range. A Primary peer's crash is detectable, though, and without one it has every write. Kernel DRBD can be promoted
//! without another generation, so it is refused until this node is demoted.
//!
//! Invariants: these writes are kept in the order in which they were sent, and none is in an epoch of the current link.
//!
//! `completion` handles unacknowledged writes, which wait for data or fail.

use shimai_model::state::DiskState;
use shimai_wire::packet::DataFlags;

use super::{Local, Net, Write};
use crate::Resource;
use crate::action::LogLevel;
use crate::index::{PeerIndex, VolumeIndex, WriteKey};
use crate::output::Output;
use crate::volume::{Volume, Volumes};

impl Resource {
    /// Keeps a write for retransmission if only the lost peer had it, and returns true if so. It keeps its epoch
    /// number, which prevents it from being retired.
    pub(super) fn keep_for_retransmission(&mut self, write: WriteKey, peer: PeerIndex) -> bool {
        if !self.requests.writes[write].is_only_on_peer(&self.volumes, peer) {
            return false;
        }
        let Write { volume, range, .. } = self.requests.writes[write];
        self.mark_out_of_sync(volume, range);
        // The local disk may lack it too, and is compared before it is trusted.
        self.requests.writes[write].local = Local::Absent;
        self.volumes[volume].requests.to_retransmit.push(write);
        true
    }

    /// Retransmits the kept writes to an UpToDate peer, before any other read, write or resync I/O goes there.
    pub(crate) fn retransmit_writes(&mut self, volume: VolumeIndex) {
        if self.volumes[volume].requests.to_retransmit.is_empty() || self.must_postpone_writes(volume) {
            return;
        }
        if self.volumes[volume].disk_state == DiskState::UpToDate {
            return self.fail_retransmissions(volume);
        }
        let is_good = |peer: &PeerIndex| {
            let view = self.view(volume, *peer);
            view.replicates() && view.pdsk == DiskState::UpToDate
        };
        let Some(peer) = self.peers.indices().find(is_good) else { return };
        if self.peers[peer].volumes[volume].requests.peer_was_primary {
            // One of the peer's own writes may be newer.
            return self.fail_retransmissions(volume);
        }
        let writes = std::mem::take(&mut self.volumes[volume].requests.to_retransmit);
        self.out.log(
            LogLevel::Info,
            format!("retransmitting {} acknowledged writes that the peer had not confirmed", writes.len()),
        );
        self.send_in_order(peer, writes);
        self.release_frozen(volume);
    }

    /// Resends writes from a previous connection, keeping their epoch boundaries. Pending flushes wait for them.
    pub(crate) fn send_in_order(&mut self, peer: PeerIndex, writes: Vec<WriteKey>) {
        let mut last = None;
        for write in writes {
            let epoch = self.requests.writes[write].remove_from_epoch(&mut self.peers[peer], peer);
            if epoch != last {
                // A write issued after another's reply must stay ordered after it.
                self.peers[peer].close_epoch(&mut self.out);
            }
            last = epoch;
            self.send_write_again(write, self.requests.writes[write].volume, peer);
        }
        self.peers[peer].close_epoch(&mut self.out);
        let epoch = self.peers[peer].log.open();
        let flushes = self.volumes.iter_mut().flat_map(|volume| volume.requests.flushes.iter_mut());
        flushes.for_each(|(_, flush)| flush.wait_for(peer, epoch));
    }

    fn send_write_again(&mut self, write: WriteKey, volume: VolumeIndex, peer: PeerIndex) {
        let range = self.requests.writes[write].range;
        if self.peers[peer].piece_limit(volume, &self.requests.writes[write].content) < range.bytes() {
            self.requests.writes[write].net[peer] = Net::Lost;
            self.volumes[volume].note_lost_write(&mut self.out);
            return self.requests.retire(&self.rules, &mut self.volumes, &self.peers, write);
        }
        self.send_write(write, volume, peer, DataFlags::NONE);
    }

    /// Drops the writes awaiting retransmission, and records that acknowledged writes may be lost.
    pub(crate) fn fail_retransmissions(&mut self, volume: VolumeIndex) {
        if !self.volumes[volume].requests.to_retransmit.is_empty() {
            self.volumes[volume].note_lost_write(&mut self.out);
            self.drop_retransmissions(volume);
        }
    }

    /// Drops the writes awaiting retransmission without reporting a loss, and resumes the reads and flushes that waited
    /// for them.
    pub(crate) fn drop_retransmissions(&mut self, volume: VolumeIndex) {
        let writes = std::mem::take(&mut self.volumes[volume].requests.to_retransmit);
        if writes.is_empty() {
            return;
        }
        for write in writes {
            for peer in self.peers.indices() {
                self.requests.writes[write].remove_from_epoch(&mut self.peers[peer], peer);
            }
            self.requests.retire(&self.rules, &mut self.volumes, &self.peers, write);
        }
        self.release_frozen(volume);
        self.settle_flushes();
    }
}

impl Volume {
    /// Records that an acknowledged write may be on no disk. Every flush in progress fails, and so does the next one.
    pub(crate) fn note_lost_write(&mut self, out: &mut Output) {
        self.requests.is_missing_writes = true;
        self.requests.flushes.iter_mut().for_each(|(_, flush)| flush.fail());
        let number = self.settings.number;
        out.log(LogLevel::Error, format!("volume {number}: an acknowledged write may be lost"));
    }
}

impl Write {
    /// True if an acknowledged write exists only on this peer, and is not known to be durable there.
    pub(super) fn is_only_on_peer(&self, volumes: &Volumes, peer: PeerIndex) -> bool {
        self.is_completed()
            && matches!(self.net[peer], Net::Sent | Net::Accepted | Net::Written)
            && !self.is_on_current_disk(volumes)
    }
}

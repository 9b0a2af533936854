//! Step 3 of a write, log: a piece pins its activity log extents, and continues once they are hot.
//!
//! An extent becomes hot when `disk::metadata_writer` has made a log record durable. A token identifies each waiting
//! write. It is an application write, or a write from a diskless peer.

use std::time::Duration;

use shimai_model::time::Instant;
use shimai_model::units::SectorRange;

use super::partial_blocks;
use super::write::{Local, Write};
use crate::Resource;
use crate::disk::log_tuning::LogTuning;
use crate::index::{PeerWriteKey, VolumeIndex, WriteKey};
use crate::node_set::NodeSet;
use crate::volume::{Volume, Volumes};

const PEER_WRITE: u64 = 1 << 63;

/// The token of an application's write.
const fn token_of_write(write: WriteKey) -> u64 {
    write.0 as u64
}

/// The token of a peer's write.
pub(crate) const fn token_of_peer_write(write: PeerWriteKey) -> u64 {
    write.0 as u64 | PEER_WRITE
}

impl Resource {
    /// Continues a write whose range lock is granted: pins its extents and submits it, or waits for the activity log.
    pub(crate) fn on_write_locked(&mut self, write: WriteKey) {
        let Some(state) = self.requests.writes.get(write) else { return };
        let volume = state.volume;
        let range = state.range;
        let pin = state.pin;
        let waits_elsewhere = state.waiting_for_log
            || state.partial_check.is_reading
            || self.volumes[volume].requests.postponed.contains(&write);
        if state.local != Local::Waiting
            || waits_elsewhere
            || !self.requests.writes[write].has_range_lock(&self.volumes)
        {
            // The write was woken twice, or has since let a peer write pass.
            return;
        }
        if partial_blocks::begin_read(self, write) {
            return;
        }
        if !self.volumes[volume].has_disk() || self.must_postpone_writes(volume) {
            return self.submit_write(write);
        }
        if pin.is_some() && pin == self.volumes[volume].disk.as_ref().map(|disk| disk.incarnation) {
            return self.submit_write(write);
        }
        if self.volumes[volume].pin_extents(self.out.now, token_of_write(write), range) {
            self.requests.writes[write].pin = self.volumes[volume].disk.as_ref().map(|disk| disk.incarnation);
            self.submit_write(write);
        } else {
            self.requests.writes[write].waiting_for_log = true;
            self.on_cold_write(volume, range);
        }
    }

    /// Resumes the `admitted` writes after an activity log record is durable. Their extents are now hot and pinned.
    pub(crate) fn on_extents_hot(&mut self, volume: VolumeIndex, admitted: &[u64]) {
        let incarnation = self.volumes[volume].disk.as_ref().map(|disk| disk.incarnation);
        for token in admitted {
            let key = (token & !PEER_WRITE) as usize;
            if token & PEER_WRITE == 0 {
                let key = WriteKey(key);
                self.requests.writes[key].pin = incarnation;
                self.submit_write(key);
            } else {
                self.start_pinned_peer_write(PeerWriteKey(key));
            }
        }
    }

    /// Resumes a write that waited for `must_postpone_writes` to clear. The disk in whose log it was pinned may be gone.
    pub(super) fn resume_postponed(&mut self, write: WriteKey) {
        let Write { volume, pin, .. } = self.requests.writes[write];
        let incarnation = self.volumes[volume].disk.as_ref().map(|disk| disk.incarnation);
        if pin.is_some() && pin == incarnation && self.requests.writes[write].has_range_lock(&self.volumes) {
            self.submit_write(write);
        } else {
            self.requests.writes[write].unpin(&mut self.volumes);
            self.on_write_locked(write);
        }
    }

    /// Handles writes that waited for the activity log of a disk that is gone. Application writes continue without it;
    /// peer writes fail.
    pub(crate) fn abort_activity_log_waits(&mut self, volume: VolumeIndex) {
        let waiting: Vec<WriteKey> = self
            .requests
            .writes
            .iter()
            .filter(|(_, write)| write.volume == volume && write.waiting_for_log)
            .map(|(key, _)| key)
            .collect();
        for write in waiting {
            self.submit_write(write);
        }
        self.fail_waiting_peer_writes(volume);
    }
}

/// The automatic activity log.
impl Resource {
    /// For the simulators: makes the logs of later attaches automatic, with this tick and at most so many slots, or fixed.
    pub fn scale_activity_logs(&mut self, automatic: Option<(Duration, u16)>) {
        self.out.automatic.al_extents = automatic.is_some();
        if let Some((tick, slots_max)) = automatic {
            self.volumes
                .iter_mut()
                .for_each(|volume| volume.backing.log_tuning = LogTuning::scaled_down(tick, slots_max));
        }
    }
}

impl Write {
    /// Releases a write's extents while it waits for its range again, since other writes may need the log slots.
    pub(crate) fn unpin(&mut self, volumes: &mut Volumes) {
        let volume = self.volume;
        let range = self.range;
        if let Some(incarnation) = self.pin.take() {
            volumes[volume].unpin_extents(incarnation, range);
        }
    }
}

impl Volume {
    /// Pins the range's extents and returns true if all are hot. Otherwise the write resumes later in `on_extents_hot`.
    pub(crate) fn pin_extents(&mut self, now: Instant, token: u64, range: SectorRange) -> bool {
        let disk = self.disk.as_mut().expect("only a volume with a disk has a log");
        let is_hot = disk.pin_extents(token, range);
        if !is_hot {
            disk.checksums.expect_write(now, range);
        }
        is_hot
    }

    /// Releases one pin on each activity log extent of the range.
    pub(crate) fn unpin_extents(&mut self, incarnation: u64, range: SectorRange) {
        if let Some(disk) = self.disk.as_mut() {
            disk.unpin_extents(incarnation, range);
        }
    }

    /// Lets a volume's log age its idle extents.
    pub(crate) fn advance_log_timer(&mut self, now: Instant, other_copies: Option<NodeSet>) {
        let has_disk = self.has_disk();
        let log = self.disk.as_mut().filter(|_| has_disk).map(|disk| &mut disk.log);
        self.backing.log_tuning.advance(now, log, other_copies);
    }
}

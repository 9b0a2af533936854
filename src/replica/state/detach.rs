//! Takes a disk out of use, on command or after an error: Failed, then Diskless once no operation is in flight.
//!
//! Everything that waited for the disk is aborted, or continues without it. `disk::detach` writes the metadata of a
//! clean close, and `disk::error` has the `on-io-error` policy.

use shimai_checksums::Amendment;
use shimai_control::refusal::ConfigurationRefusal;
use shimai_model::mutants::Mutant;
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_model::time::Instant;

use crate::ChecksumDriver;
use crate::Resource;
use crate::action::LogLevel;
use crate::admin::handler::Handler;
use crate::admin::refusal::Refusal;
use crate::disk::attached::Disk;
use crate::disk::checksums::ChecksumTask;
use crate::disk::detach::DetachStep;
use crate::disk::error::Attempt;
use crate::disk::io::{Pending, Ticketed};
use crate::disk::state::Backing;
use crate::disk::store::Damage;
use crate::disk::timeout;
use crate::event::DiskError;
use crate::index::{PeerIndex, VolumeIndex};
use crate::request::Local;
use crate::settings::OnIoError;

/// Disk errors.
impl Resource {
    /// Fails the disk after a failed metadata operation, regardless of `on-io-error`.
    pub(crate) fn on_metadata_error(&mut self, volume: VolumeIndex, error: &DiskError) {
        self.out.log(LogLevel::Error, format!("metadata: {error}"));
        // Metadata writes include a flush of the data, so data may be lost too.
        self.fail_disk_with_lost_writes(volume);
    }

    /// Fails the disk whatever `on-io-error` says: a truncated file that grows again reads as zeroes without an error.
    pub(crate) fn on_store_damaged(&mut self, volume: VolumeIndex, damage: &Damage) {
        let number = self.volumes[volume].settings.number;
        self.out.log(LogLevel::Error, format!("volume {number}: {}", damage.reason));
        if damage.metadata_is_intact {
            self.peers.indices().for_each(|peer| self.volumes[volume].set_full_sync_flag(&self.peers[peer]));
            self.local_disk(volume).record_damage();
        }
        self.fail_disk_with_lost_writes(volume);
    }

    /// Fails a disk that may have lost writes which it had completed.
    fn fail_disk_with_lost_writes(&mut self, volume: VolumeIndex) {
        self.record_lost_cached_writes(volume);
        self.mark_unflushed_writes(volume);
        self.fail_disk(volume);
    }

    /// Handles a failed data operation on the local disk.
    pub(crate) fn on_data_error(&mut self, volume: VolumeIndex, error: &DiskError, attempt: Attempt) {
        let mut to_reconnect = Vec::new();
        if attempt == Attempt::Flush {
            self.record_lost_cached_writes(volume);
            to_reconnect = self.mark_unflushed_writes(volume);
        }
        self.apply_error_policy(volume, error, attempt);
        // A dropped disk confirms nothing more, so it needs no reconnect.
        for peer in to_reconnect.into_iter().filter(|_| self.volumes[volume].holds_writes()).collect::<Vec<_>>() {
            self.force_reconnect(peer, "the disk could not be flushed");
        }
    }

    /// Records that a failed flush may have lost acknowledged writes. If this is the only replica it keeps serving, now
    /// or after a reattach, and later successful flushes must not hide the loss. If the peer has good data, this disk
    /// is outdated and does not serve without it.
    fn record_lost_cached_writes(&mut self, volume: VolumeIndex) {
        let is_alone =
            !self.peers.indices().any(|peer| self.peers[peer].is_peer_up_to_date(self.view(volume, peer), volume));
        let state = &mut self.volumes[volume];
        if self.role != Role::Primary || state.requests.writes_flushed >= state.requests.writes_cached {
            return;
        }
        if is_alone {
            // Report the loss only once.
            state.requests.writes_flushed = state.requests.writes_cached;
            self.volumes[volume].note_lost_write(&mut self.out);
        } else {
            state.generations.disk_missed_writes = true;
        }
    }

    /// Marks everything that may have been written since the last flush as out of sync. Returns the peers to
    /// reconnect: those whose writes a later flush must not confirm, and those that are Behind, which learn of
    /// these marks only in a handshake.
    fn mark_unflushed_writes(&mut self, volume: VolumeIndex) -> Vec<PeerIndex> {
        // This disk can no longer justify a reply to these writes. Those that the peer has not confirmed must be
        // retransmitted, even if this disk returns before the connection ends.
        let cached = self.requests.writes.iter_mut().map(|(_, write)| write);
        for write in cached.filter(|write| write.volume == volume && !write.fua) {
            write.local = if write.local == Local::Done { Local::Failed } else { write.local };
        }
        if let Some(disk) = self.volumes[volume].disk.as_mut() {
            disk.on_flush_failed();
        }
        let sends = |peer: &PeerIndex| {
            !self.peers[*peer].receiver.epochs().is_idle() || self.peers[*peer].volumes[volume].resync.is_target()
        };
        self.peers
            .indices()
            .filter(|peer| sends(peer) || self.view(volume, *peer).conn == ConnectionState::Ahead)
            .collect()
    }
}

/// `disk-timeout` and forced detach.
impl Resource {
    /// The earliest time at which a disk operation in flight exceeds `disk-timeout`. Skips the search if no volume sets
    /// one.
    pub(crate) fn disk_deadline(&self) -> Option<Instant> {
        if self.volumes.iter().all(|volume| volume.settings.disk_timeout.is_zero()) {
            return None;
        }
        self.pending.iter().filter_map(|(_, operation)| self.operation_deadline(operation)).min()
    }

    fn operation_deadline(&self, operation: &Ticketed) -> Option<Instant> {
        operation.deadline(|pending| self.volumes[self.volume_of_pending(pending)].settings.disk_timeout)
    }

    /// Fails every disk with an operation that has exceeded `disk-timeout`, or that is hung or slow without that option.
    pub(crate) fn fail_timed_out_disks(&mut self) {
        self.detach_faulty_disks();
        if self.disk_deadline().is_none_or(|at| at > self.out.now) {
            return;
        }
        for volume in self.volumes.indices() {
            let is_late = |it: &Ticketed| {
                self.volume_of_pending(&it.pending) == volume
                    && self.operation_deadline(it).is_some_and(|at| at <= self.out.now)
            };
            if self.pending.iter().any(|(_, it)| is_late(it)) {
                self.with_backing(volume, Backing::report_timeout);
                self.abandon_operations(volume, "the disk timed out");
            }
        }
    }

    /// Fails the disk and every operation in flight on it, without waiting for their completions.
    pub(crate) fn abandon_operations(&mut self, volume: VolumeIndex, reason: &str) {
        self.fail_disk(volume);
        self.fail_operations(volume, reason);
        if !self.lease.gate().is_managed() || Mutant::WaitForHungDisk.active() {
            return;
        }
        // A failure can start further metadata writes.
        while self.fail_operations(volume, reason) {}
        if self.volumes[volume].disk_state == DiskState::Failed {
            self.with_backing(volume, Backing::keep_abandoned_requests);
            self.release_disk(volume);
        }
    }

    /// Fails the operations in flight that are not abandoned yet. Returns false if there were none.
    fn fail_operations(&mut self, volume: VolumeIndex, reason: &str) -> bool {
        for ticket in self.volumes[volume].snapshots.take_held() {
            // These operations were never issued to the disk.
            self.on_disk(ticket, Err(timeout::abandoned(reason)), Vec::new());
        }
        ChecksumDriver::new(self, volume.0).abort(reason);
        let open =
            self.pending.iter().filter(|(_, it)| self.volume_of_pending(&it.pending) == volume && !it.is_abandoned());
        let tickets: Vec<_> = open.map(|(ticket, _)| ticket).collect();
        for &ticket in &tickets {
            let pending = self.pending[ticket].abandon(volume);
            self.complete_disk_operation(pending, Err(timeout::abandoned(reason)), Vec::new());
        }
        !tickets.is_empty()
    }
}

/// From attached to Failed, and from Failed to Diskless.
impl Resource {
    /// Starts a clean close of a healthy disk.
    pub(crate) fn begin_close(&mut self, volume: VolumeIndex) {
        self.with_backing(volume, Backing::begin_close);
        self.set_disk_state(volume, DiskState::Failed);
        self.on_disk_failed(volume);
        self.release_if_drained(volume);
    }

    /// Fails the disk immediately. Operations in flight on it still complete normally.
    pub(crate) fn fail_disk(&mut self, volume: VolumeIndex) {
        if let Some(command) = self.volumes[volume].backing.take_attach() {
            let refusal = Refusal::configuration(
                ConfigurationRefusal::MetadataUnreadable,
                "the disk failed while it was being attached",
            );
            self.out.reply_to_command(command, Err(refusal));
            self.volumes[volume].disk = None;
            self.set_disk_state(volume, DiskState::Failed);
            return self.release_if_drained(volume);
        }
        if self.volumes[volume].disk.is_none() || self.volumes[volume].disk_state == DiskState::Diskless {
            return;
        }
        let was_closing = self.volumes[volume].disk.as_mut().is_some_and(Disk::abort_close);
        let is_new = self.volumes[volume].disk_state != DiskState::Failed;
        // Writes that were acknowledged may be lost with the disk's cache, so their epochs must stay unconfirmed. Failing the writes
        // that still wait for the disk can end such an epoch.
        let has_open_epoch =
            |peer: &PeerIndex| (is_new || was_closing) && !self.peers[*peer].receiver.epochs().is_idle();
        let unconfirmed: Vec<PeerIndex> = self.peers.indices().filter(has_open_epoch).collect();
        unconfirmed.iter().for_each(|peer| self.peers[*peer].receiver.withhold_acks(true));
        if is_new {
            // The handler often halts the node, which a disk without an I/O error does not justify.
            let state = &self.volumes[volume];
            if state.settings.on_io_error == OnIoError::CallHandler && !state.backing.may_return() {
                self.commands.run_handler(&mut self.out, &self.settings, Handler::LocalIoError, Some(volume), None);
            }
            self.set_disk_state(volume, DiskState::Failed);
            self.volumes[volume].requests.awaited_superblock = None;
            self.on_disk_failed(volume);
        }
        for peer in unconfirmed {
            self.peers[peer].receiver.withhold_acks(false);
            self.force_reconnect(peer, "the disk failed with writes from the peer in flight");
        }
        self.release_if_drained(volume);
    }

    /// True if the volume's former disk had unflushed writes when it was released.
    pub fn may_have_lost_writes(&self, volume: usize) -> bool {
        self.volumes[VolumeIndex(volume)].backing.may_have_lost_writes
    }

    /// Aborts or resumes all work that waited for a disk that has just failed.
    fn on_disk_failed(&mut self, volume: VolumeIndex) {
        for peer in self.peers.indices() {
            self.abort_resync(volume, peer);
        }
        self.volumes[volume].backing.abandon_resize(&mut self.out);
        self.abort_activity_log_waits(volume);
        self.release_frozen(volume);
        self.open_peer_write_gate(volume);
    }

    /// Advances the close or release of a Failed disk once no I/O is in flight. Called after each disk completion.
    #[inline]
    pub(crate) fn release_if_drained(&mut self, volume: VolumeIndex) {
        if self.volumes[volume].disk_state == DiskState::Failed && self.volumes[volume].in_flight == 0 {
            self.continue_detach(volume);
        }
    }

    fn continue_detach(&mut self, volume: VolumeIndex) {
        match self.volumes[volume].disk.as_mut().map_or(DetachStep::Release, Disk::on_drained) {
            DetachStep::Wait => {}
            DetachStep::CloseChecksums => {
                let mut disk = self.volumes[volume].parts(volume, &mut self.pending, &mut self.ready).disk;
                disk.amend(&mut self.out, Pending::Checksums(volume, ChecksumTask::Close), Amendment::CloseAll);
            }
            DetachStep::Close => self.close_drained_disk(volume),
            DetachStep::Release => {
                if !self.release_waits_for_damage_record(volume) {
                    self.release_disk(volume);
                }
            }
        }
    }

    /// Marks writes that the peer has not confirmed as out of sync, before the close empties the activity log that covers
    /// them.
    fn close_drained_disk(&mut self, volume: VolumeIndex) {
        let unconfirmed = self.requests.writes.iter().filter(|(_, write)| write.volume == volume);
        let ranges: Vec<_> = unconfirmed.map(|(_, write)| write.range).collect();
        for range in ranges {
            self.mark_out_of_sync(volume, range);
        }
        // Writes from a connection that has already ended are marked already.
        let differs = self.peers.indices().any(|peer| self.bits_left(volume, peer) > 0);
        if let Some(disk) = self.volumes[volume].disk.as_mut() {
            disk.write_final_metadata(self.role == Role::Primary && differs);
        }
        self.settle_disk(volume);
    }

    /// Begins the next write of a failed disk that must record its damage. True if it cannot be released yet.
    fn release_waits_for_damage_record(&mut self, volume: VolumeIndex) -> bool {
        let state = &self.volumes[volume];
        if !state.store.records_damage() || state.disk.is_none() {
            return false;
        }
        self.settle_disk(volume);
        self.volumes[volume].in_flight > 0 || self.volumes[volume].disk.is_none()
    }

    fn release_disk(&mut self, volume: VolumeIndex) {
        let state = &mut self.volumes[volume];
        if let Some(disk) = &state.disk {
            state.backing.may_have_lost_writes = disk.cache.may_lose_writes();
        }
        let waiters = self.with_backing(volume, Backing::release);
        self.volumes[volume].requests.awaited_superblock = None;
        self.volumes[volume].receiver.await_superblock(None);
        self.set_disk_state(volume, DiskState::Diskless);
        self.on_disk_released(volume);
        for then in waiters {
            self.commands.continue_without_disk(&mut self.out, then);
        }
    }

    /// Aborts or resumes all work that still depended on a disk that is now closed.
    fn on_disk_released(&mut self, volume: VolumeIndex) {
        self.commands.on_disk_lost_during_promotion(&mut self.out, self.role, &mut self.volumes[volume], volume);
        self.abort_activity_log_waits(volume);
        self.release_frozen(volume);
        self.open_peer_write_gate(volume);
        if self.role == Role::Primary {
            self.settle_flushes();
        }
    }
}

//! Applies local disk errors to the volume.

use crate::model::state::{ConnectionState, DiskState, Role};
use crate::replica::Resource;
use crate::replica::action::LogLevel;
use crate::replica::admin::handler::Handler;
use crate::replica::event::DiskError;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::replica::request::Local;
use crate::replica::resync::Side;
use crate::replica::settings::OnIoError;

/// The kind of local disk operation that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replica) enum Attempt {
    Read,
    Write,
    /// Making completed writes durable.
    Flush,
}

impl Attempt {
    /// Classifies a failed write. A FUA write (`stable`) ends in a flush, so it may fail because of other writes.
    pub(in crate::replica) const fn write(stable: bool) -> Self {
        if stable { Self::Flush } else { Self::Write }
    }
}

impl Resource {
    /// Runs `then` after a successful metadata write. A failed one fails the disk, regardless of `on-io-error`.
    pub(in crate::replica) fn on_metadata(
        &mut self,
        volume: VolumeIndex,
        done: Result<(), DiskError>,
        then: impl FnOnce(&mut Self, VolumeIndex),
    ) {
        match done {
            Ok(()) => then(self, volume),
            Err(error) => {
                self.log(LogLevel::Error, format!("metadata: {error}"));
                // Metadata writes include a flush of the data, so data may be lost too.
                self.fail_disk_with_lost_writes(volume);
            }
        }
    }

    /// Fails a disk that may have lost writes which it had completed.
    pub(in crate::replica) fn fail_disk_with_lost_writes(&mut self, volume: VolumeIndex) {
        self.doubt_cached_writes(volume);
        self.doubt_unflushed(volume);
        self.fail_disk(volume);
    }

    /// Handles a failed data operation on the local disk.
    pub(in crate::replica) fn on_data_error(&mut self, volume: VolumeIndex, error: &DiskError, attempt: Attempt) {
        let mut doubtful = Vec::new();
        if attempt == Attempt::Flush {
            self.doubt_cached_writes(volume);
            doubtful = self.doubt_unflushed(volume);
        }
        self.apply_error_policy(volume, error, attempt);
        // A dropped disk confirms nothing more, so it needs no reconnect.
        for peer in doubtful.into_iter().filter(|_| self.volumes[volume].holds_writes()).collect::<Vec<_>>() {
            self.part_to_rejoin(peer, "the disk could not be flushed");
        }
    }

    /// Records that a failed flush may have lost acknowledged writes. If this is the only replica it keeps serving, now
    /// or after a reattach, and later successful flushes must not hide the loss. If the peer has good data, this disk
    /// is outdated and does not serve without it.
    fn doubt_cached_writes(&mut self, volume: VolumeIndex) {
        let is_alone = !self.peers.indices().any(|peer| self.is_good_there(volume, peer));
        let state = &mut self.volumes[volume];
        if self.role != Role::Primary || state.requests.writes_flushed >= state.requests.writes_cached {
            return;
        }
        if is_alone {
            // Report the loss only once.
            state.requests.writes_flushed = state.requests.writes_cached;
            self.note_missing(volume);
        } else {
            state.generations.disk_missed_writes = true;
        }
    }

    /// Marks everything that may have been written since the last flush as out of sync. Linux reports a writeback error
    /// once, and the next flush succeeds without the data. Returns the peers to reconnect: those whose writes a later
    /// flush must not confirm, and those that are Behind, which learn of these marks only in a handshake.
    fn doubt_unflushed(&mut self, volume: VolumeIndex) -> Vec<PeerIndex> {
        // This disk can no longer justify a reply to these writes. Those that the peer has not confirmed must be
        // retransmitted, even if this disk returns before the connection ends.
        let cached = self.requests.writes.iter_mut().map(|(_, write)| write);
        for write in cached.filter(|write| write.volume == volume && !write.fua) {
            write.local = if write.local == Local::Done { Local::Failed } else { write.local };
        }
        if let Some(disk) = self.volumes[volume].disk.as_mut() {
            let extents: Vec<_> = disk.log.named_extents().collect();
            disk.mark_extents(extents);
            disk.writer.may_have_lost = true;
        }
        let sends = |peer: &PeerIndex| {
            let resync = self.peers[*peer].volumes[volume].resync.running.as_ref();
            !self.peers[*peer].receiver.epochs.is_idle()
                || resync.is_some_and(|resync| matches!(resync.side, Side::Target(_)))
        };
        self.peers
            .indices()
            .filter(|peer| sends(peer) || self.view(volume, *peer).conn == ConnectionState::Ahead)
            .collect()
    }

    fn apply_error_policy(&mut self, volume: VolumeIndex, error: &DiskError, attempt: Attempt) {
        let number = self.volumes[volume].settings.number;
        self.log(LogLevel::Error, format!("volume {number}: local {error}"));
        let source = self.peers.indices().any(|peer| {
            use ConnectionState as C;
            let conn = self.view(volume, peer).conn;
            matches!(conn, C::StartingSyncS | C::WfBitMapS | C::SyncSource | C::PausedSyncS)
                || self.is_asked_to_give_up(volume, peer)
        });
        let alone = !self.peers.indices().any(|peer| self.is_good_there(volume, peer));
        let is_current = self.volumes[volume].disk_state == DiskState::UpToDate;
        match self.volumes[volume].settings.on_io_error {
            OnIoError::Detach | OnIoError::CallHandler => self.fail_disk(volume),
            // A resync source must not miss a write.
            OnIoError::PassOn if attempt != Attempt::Read && source => self.fail_disk(volume),
            // The in-sync set has, or may come to have, no other replica. A detached disk can return in its previous
            // state.
            OnIoError::PassOn if self.lease.gate.is_managed() && !alone => self.fail_disk(volume),
            // Made Inconsistent, this disk would be overwritten by the peer's, which lacks acknowledged writes.
            OnIoError::PassOn if is_current && self.has_left_peer_behind(volume) => self.fail_disk(volume),
            OnIoError::PassOn if is_current && !alone => {
                self.set_disk_state(volume, DiskState::Inconsistent);
                // Acknowledge writes that only the peer has once the local superblock says Inconsistent.
                self.volumes[volume].requests.reply_gate = self.superblock_changed(volume);
            }
            OnIoError::PassOn => {}
        }
    }

    /// Fails the disk immediately. Operations in flight on it still complete normally.
    pub(in crate::replica) fn fail_disk(&mut self, volume: VolumeIndex) {
        if let Some(attach) = self.volumes[volume].backing.attach.take() {
            let refusal = crate::replica::admin::refusal::Refusal::configuration(
                crate::control::refusal::ConfigurationRefusal::MetadataUnreadable,
                "the disk failed while it was being attached",
            );
            self.answer(attach.command(), Err(refusal));
            self.volumes[volume].disk = None;
            self.set_disk_state(volume, DiskState::Failed);
            return self.release_if_drained(volume);
        }
        if self.volumes[volume].disk.is_none() || self.volumes[volume].disk_state == DiskState::Diskless {
            return;
        }
        let was_closing = self.volumes[volume].disk.as_mut().is_some_and(|disk| disk.closing.take().is_some());
        let is_new = self.volumes[volume].disk_state != DiskState::Failed;
        // Writes that were acknowledged may be lost with the disk's cache, so their epochs must stay unconfirmed. Failing the writes
        // that still wait for the disk can end such an epoch.
        let has_open_epoch = |peer: &PeerIndex| (is_new || was_closing) && !self.peers[*peer].receiver.epochs.is_idle();
        let unconfirmed: Vec<PeerIndex> = self.peers.indices().filter(has_open_epoch).collect();
        unconfirmed.iter().for_each(|peer| self.peers[*peer].receiver.epochs.withhold_acks(true));
        if is_new {
            if self.volumes[volume].settings.on_io_error == OnIoError::CallHandler {
                self.run_handler(Handler::LocalIoError, Some(volume), None);
            }
            self.set_disk_state(volume, DiskState::Failed);
            self.volumes[volume].requests.reply_gate = None;
            self.on_disk_failed(volume);
        }
        for peer in unconfirmed {
            self.peers[peer].receiver.epochs.withhold_acks(false);
            self.part_to_rejoin(peer, "the disk failed with writes from the peer in flight");
        }
        self.release_if_drained(volume);
    }

    /// Aborts or resumes all work that waited for a disk that has just failed.
    pub(in crate::replica) fn on_disk_failed(&mut self, volume: VolumeIndex) {
        for peer in self.peers.indices() {
            self.give_up_resync(volume, peer);
        }
        self.abandon_resize(volume);
        self.abandon_activity(volume);
        self.release_frozen(volume);
        self.open_peer_write_gate(volume);
    }

    /// Aborts or resumes all work that still depended on a disk that is now closed.
    pub(in crate::replica) fn on_disk_released(&mut self, volume: VolumeIndex) {
        self.promotion_lost_disk(volume);
        self.abandon_activity(volume);
        self.release_frozen(volume);
        self.open_peer_write_gate(volume);
        if self.role == Role::Primary {
            self.settle_flushes();
        }
    }
}

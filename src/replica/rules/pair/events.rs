//! How a pair continues after an event: the work of each pass, and the ends of handlers, links and disk operations.

use shimai_control::causes::DetachCause;
use shimai_model::ids::{CommandId, HandlerId};
use shimai_model::member::Incarnation;
use shimai_model::state::{ConnectionState, DiskState, Role};

use crate::ChecksumDriver;
use crate::Resource;
use crate::admin::refusal::Refusal;
use crate::disk::error::{Attempt, ErrorAction, ErrorFacts, error_action};
use crate::disk::state::Backing;
use crate::dispatch::healing::settle_healing;
use crate::event::DiskError;
use crate::index::{PeerIndex, VolumeIndex};
use crate::rules::has_other_good_copy;

impl Resource {
    pub(crate) fn settle_pair(&mut self) {
        loop {
            let before = self.out.actions.len();
            self.out.needs_another_pass = false;
            while let Some((volume, owner)) = self.ready.pop_front() {
                self.run_owner(volume, owner);
            }
            self.peers.indices().for_each(|peer| self.settle_kept_writes(peer));
            self.peers.indices().for_each(|peer| self.settle_last_copy(peer));
            for volume in self.volumes.indices() {
                self.settle_repair(volume);
                for peer in self.peers.indices() {
                    self.settle_disk_record(volume, peer);
                    self.settle_restore_mark(volume, peer);
                    self.settle_differences(volume, peer);
                }
                settle_healing(self, volume);
                self.settle_snapshot(volume);
                ChecksumDriver::new(self, volume.0).settle();
                self.settle_disk(volume);
                self.settle_attach(volume);
                self.settle_blocked(volume);
                self.settle_checkpoints(volume);
            }
            self.apply_in_sync_set();
            self.settle_deferred_states();
            for peer in self.peers.indices() {
                self.volumes.indices().for_each(|volume| self.settle_generation_before_resync(volume, peer));
            }
            self.settle_fencing();
            for peer in self.peers.indices() {
                self.start_queued_reads(peer);
                self.volumes.indices().for_each(|volume| self.settle_ahead(volume, peer));
                self.update_throttle(peer);
            }
            self.peers.indices().for_each(|peer| self.link_if_ready(peer));
            self.settle_resume();
            self.settle_restore_commands();
            self.settle_commands();
            if self.ready.is_empty() && !self.out.needs_another_pass && self.out.actions.len() == before {
                return;
            }
        }
    }

    pub(crate) fn on_pair_handler_ended(&mut self, id: HandlerId, exit: Option<u8>) {
        for peer in self.peers.indices() {
            if self.peers[peer].changes.fence == Some(id) {
                return self.on_fence_ended(peer, exit);
            }
            for volume in self.volumes.indices() {
                if let Some((run, handler)) = self.peers[peer].volumes[volume].resync.running_handler()
                    && run == id
                {
                    return self.on_before_resync_ended(volume, peer, handler, exit);
                }
            }
        }
    }

    pub(crate) fn on_space_of_pair_zeroed(&mut self, volume: VolumeIndex, result: Result<(), DiskError>) {
        self.with_backing(volume, |backing, cx| backing.on_piece_zeroed(cx, result.is_err()));
        if let Err(error) = result {
            // As after a failed metadata move, the disk is detached under every policy, which ends the resize.
            self.on_metadata_error(volume, &error);
        }
    }

    pub(crate) fn on_pair_link_ended(
        &mut self,
        peer: PeerIndex,
        was_connected: bool,
        incarnation: Option<Incarnation>,
    ) {
        for volume in self.volumes.indices() {
            self.end_negotiation(volume);
        }
        self.on_unconfirmed_writes_lost(peer, incarnation);
        self.restart_remote_reads(peer);
        self.orphan_peer_writes(peer);
        self.requeue_blocking_writes();
        for volume in self.volumes.indices() {
            self.peers[peer].volumes[volume].forget_connection();
            self.abort_resync(volume, peer);
            self.stop_waiting_for_peer_uuid(volume);
        }
        self.outdate_stale_disks();
        self.abort_change_request(peer);
        self.volumes.abort_resizes(&mut self.out, self.role, peer);
        if was_connected {
            self.fence_lost_peer(peer);
        }
    }

    /// Resolves a Negotiating disk after the connection is lost. Its state comes from its own metadata, unless it
    /// missed writes.
    fn end_negotiation(&mut self, volume: VolumeIndex) {
        if self.volumes[volume].disk_state != DiskState::Negotiating {
            return;
        }
        if let Err(refusal) = self.check_data_is_current(volume) {
            self.volumes[volume].backing.set_detach_reason(DetachCause::Other, refusal.sentence);
            return self.fail_disk(volume);
        }
        let best = if self.is_known_stale(volume) { DiskState::Outdated } else { DiskState::UpToDate };
        self.set_disk_state(volume, self.volumes[volume].backing.metadata_disk_state().min(best));
    }

    pub(crate) fn apply_pair_error_policy(&mut self, volume: VolumeIndex, attempt: Attempt) {
        self.volumes[volume].generations.shared_at_attach = None;
        let is_resync_source = self.peers.indices().any(|peer| {
            use ConnectionState as C;
            let conn = self.view(volume, peer).conn;
            matches!(conn, C::StartingSyncS | C::WfBitMapS | C::SyncSource | C::PausedSyncS)
                || self.peers[peer].is_invalidate_remote_pending(volume)
        });
        let facts = ErrorFacts {
            is_up_to_date: self.volumes[volume].disk_state == DiskState::UpToDate,
            is_resync_source,
            has_good_peer: has_other_good_copy(self, volume),
            peer_lacks_writes: self.has_generation_unknown_to_peer(volume),
            is_managed: self.lease.gate().is_managed(),
        };
        match error_action(self.volumes[volume].settings.on_io_error, attempt, facts) {
            ErrorAction::Detach => self.fail_disk(volume),
            ErrorAction::MarkInconsistent => {
                self.set_disk_state(volume, DiskState::Inconsistent);
                // Acknowledge writes that only the peer has once the local superblock says Inconsistent.
                self.volumes[volume].requests.awaited_superblock = self.superblock_changed(volume);
            }
            ErrorAction::Keep => {}
        }
    }

    pub(crate) fn on_pair_capacity_known(&mut self, volume: VolumeIndex, placed: Result<(), Refusal>) {
        let is_zeroing = self.with_backing(volume, Backing::zero_added_space);
        if !is_zeroing {
            self.reply_to_capacity_requests(volume);
        }
        if !is_zeroing || placed.is_err() {
            self.run_backing(volume, |backing, cx| backing.continue_resize(cx, placed));
        }
    }

    pub(crate) fn finish_pair_attach(&mut self, command: CommandId, volume: VolumeIndex) {
        let from_metadata = self.disk_state_from_metadata(volume);
        self.volumes[volume].backing.accept_disk(self.out.now, from_metadata);
        if let Err(refusal) = self.check_attached_disk(volume, from_metadata) {
            return self.run_backing(volume, |backing, cx| backing.fail_attach(cx, command, refusal));
        }
        // A Primary's clients have seen no crash, and rely on their unflushed writes too.
        let own = self.sole_peer().filter(|_| self.role != Role::Primary).and_then(|peer| self.own_tuple(volume, peer));
        self.volumes[volume].generations.shared_at_attach =
            own.filter(|own| own.bitmap.is_none() && from_metadata > DiskState::Inconsistent).map(|own| own.current);
        self.announce_attached_disk(volume, from_metadata);
        self.out.reply_to_command(command, Ok(()));
    }
}

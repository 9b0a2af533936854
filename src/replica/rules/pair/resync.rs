//! The changes of generations, disk states and connection states at the start and the end of a resync.
//!
//! Each step that must be durable before the next is a function here, and the metadata writer calls the next one. The
//! copying in between is `replica::resync`.

use shimai_generation as generation;
use shimai_metadata::flags::PeerFlags;
use shimai_model::mutants::Mutant;
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_wire::framing::Stream;
use shimai_wire::packet::Packet;

use crate::Resource;
use crate::admin::handler::Handler;
use crate::disk::metadata_writer::Then;
use crate::index::{PeerIndex, VolumeIndex};
use crate::peer::{Peer, PeerVolume};
use crate::resync::{expects_uuid, is_source};
use crate::state::View;
use crate::undo::create::Purpose;
use crate::volume::Volume;

/// Resync state changes that the source and the target have in common.
impl Resource {
    /// Starts the before-resync handler, unless it is running or has passed. Its completion resumes the resync.
    fn run_before_resync_handler(&mut self, volume: VolumeIndex, peer: PeerIndex, handler: Handler) {
        if self.peers[peer].volumes[volume].resync.needs_handler() {
            let run = self.commands.run_handler(&mut self.out, &self.settings, handler, Some(volume), Some(peer));
            self.peers[peer].volumes[volume].resync.on_handler_started(handler, run);
        }
    }

    pub(crate) fn on_before_resync_ended(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        handler: Handler,
        exit: Option<u8>,
    ) {
        if let Err(reason) = self.peers[peer].volumes[volume].resync.on_handler_exit(&mut self.out, handler, exit) {
            return self.stand_alone(peer, reason);
        }
        match handler {
            Handler::BeforeResyncTarget if self.view(volume, peer).conn == ConnectionState::WfBitMapT => {
                self.prepare_bitmap_reply(volume, peer);
            }
            Handler::BeforeResyncTarget => self.begin_target(volume, peer),
            _ => self.begin_source(volume, peer),
        }
    }

    /// Aborts the resync after the connection or a disk is lost. The remaining bits stay set.
    pub(crate) fn abort_resync(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        self.peers[peer].volumes[volume].resync.cancel_start();
        if let Some(disk) = self.volumes[volume].disk.as_mut() {
            disk.writer.forget_resync(peer);
        }
        self.fail_writes_awaiting_uuid(volume, peer);
        self.with_syncer(volume, peer, |syncer, context| syncer.abort(context));
        self.abort_source_reads(volume, peer);
    }
}

/// The resync source's state changes.
impl Resource {
    /// True if this source has no bits left, so the target may be done and its P_STATE in flight.
    pub(crate) fn has_no_bits_left(&self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        is_source(self.view(volume, peer).conn) && self.bits_left(volume, peer) == 0
    }

    /// Starts a resync as source by making its UUID durable. The bitmaps are merged and written, or all bits are set.
    pub(crate) fn begin_source(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let conn = self.view(volume, peer).conn;
        if !self.peers[peer].volumes[volume].is_about_to_be_source(self.view(volume, peer)) {
            return;
        }
        let both_count = self.role == Role::Primary && self.lease.gate().counts_own() && self.lease.gate().counts(peer);
        if both_count && self.peers[peer].volumes[volume].begins_without_handshake(self.view(volume, peer)) {
            // If the local disk failed during the resync, only an Inconsistent replica would remain in the in-sync set.
            // So the peer is removed from the set first. That ends the connection, and the next handshake starts the
            // resync.
            self.on_replica_lost(peer);
            return;
        }
        if self.begin_generation_before_resync(volume, peer) {
            // The target must learn its future generation before it learns of the resync.
            return self.after_superblock(volume, Then::SourcePages(peer));
        }
        self.run_before_resync_handler(volume, peer, Handler::BeforeResyncSource);
        if !self.peers[peer].volumes[volume].resync.take_handler_permission() {
            return;
        }
        if conn == ConnectionState::Ahead && self.peers[peer].volumes[volume].requests.reuses_resync_uuid {
            return self.after_superblock(volume, Then::SourceReady(peer));
        }
        let rules = self.volumes[volume].history_rules(&self.settings);
        let index = self.volumes[volume].generation_index(&self.peers[peer]);
        let target = self.peers[peer].volumes[volume].peer_tuple().map(|tuple| tuple.current).unwrap_or_default();
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        let generations = &mut disk.superblock.generations;
        let known = target.is_none() || target.is_just_created() || target.same_as(generations.current);
        let equal = generations.bitmap[index].is_none() && known;
        generation::resync_started_source(generations, index, target, rules);
        self.peers[peer].volumes[volume].handshake.equal_start_unconfirmed |= equal;
        self.after_superblock(volume, Then::SourceReady(peer));
    }

    /// Enters SyncSource and sends the resync UUID, now that it is durable. Writes are mirrored again, and the target
    /// may send requests.
    pub(crate) fn on_source_uuid_durable(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let view = self.view(volume, peer);
        if !self.peers[peer].volumes[volume].is_about_to_be_source(self.view(volume, peer)) {
            return;
        }
        if view.conn == ConnectionState::Connected && view.pdsk != DiskState::UpToDate {
            // The target would request only the added space and the blocks it knows are bad, then claim to be UpToDate.
            let reason = "the volume grew while the peer's disk had other blocks out of sync; exchanging bitmaps again";
            return self.lose_connection(peer, ConnectionState::NetworkFailure, reason);
        }
        if self.begin_generation_before_resync(volume, peer) {
            // A promotion started a generation while the UUID was being written. The target must learn of that first.
            return self.after_superblock(volume, Then::SourceReady(peer));
        }
        let Some(start) = self.with_syncer(volume, peer, |syncer, context| syncer.start_source(context)) else {
            return;
        };
        self.force_change(volume, peer, View { conn: ConnectionState::SyncSource, ..view });
        self.send(peer, Stream::Data, volume, &Packet::SyncUuid(start.uuid));
        if start.is_finished && self.peers[peer].link().is_some() {
            self.finish_source(volume, peer, true);
        }
    }

    /// Ends a resync on the source: updates the generations if it was clean, then the state.
    pub(crate) fn finish_source(&mut self, volume: VolumeIndex, peer: PeerIndex, is_clean: bool) {
        self.peers[peer].volumes[volume].handshake.is_crash_witness = false;
        let rules = self.volumes[volume].history_rules(&self.settings);
        let index = self.volumes[volume].generation_index(&self.peers[peer]);
        let summary = self.peers[peer].volumes[volume].resync.finish(self.out.now);
        self.peers[peer].volumes[volume].handshake.equal_start_unconfirmed = false;
        // The target will confirm nothing more.
        self.abort_source_reads(volume, peer);
        if is_clean && let Some(disk) = self.volumes[volume].disk.as_mut() {
            // No resync follows between equal generations, so a bit that survived a crash would stay forever.
            disk.write_bits_before_superblock();
            generation::resync_finished_source(&mut disk.superblock.generations, index, rules);
            self.copy_generations_to_peer_cache(volume, peer);
        }
        let view = self.view(volume, peer);
        let pdsk = if is_clean { DiskState::UpToDate } else { view.pdsk };
        summary.log_on_source(&mut self.out, self.volumes[volume].settings.number);
        self.force_change(volume, peer, View { conn: ConnectionState::Connected, pdsk, ..view });
        self.superblock_changed(volume);
        self.run_unfence_handler(peer);
    }
}

/// The resync target's state changes.
impl Resource {
    /// Handles the source's complete bitmap: runs `before-resync-target`, takes the undo snapshot if required, then
    /// replies. Until the reply the source only marks its writes and overwrites nothing here, so these steps may take
    /// long.
    pub(crate) fn prepare_bitmap_reply(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        self.run_before_resync_handler(volume, peer, Handler::BeforeResyncTarget);
        if !self.peers[peer].volumes[volume].resync.has_handler_passed() {
            return;
        }
        match self.peers[peer].volumes[volume].split_brain.needs_snapshot() {
            true => self.begin_snapshot(volume, peer, Purpose::Resync),
            false => self.on_undo_data_saved(volume, peer),
        }
    }

    /// Allows the bitmap reply for a volume whose undo snapshot is complete or not needed.
    pub(crate) fn on_undo_data_saved(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        self.note_differences_kept(volume);
        let at = &mut self.peers[peer].volumes[volume];
        at.split_brain.finish_snapshot();
        at.resync.allow_bitmap_reply();
        self.send_bitmap_replies(peer);
    }

    /// Sends the bitmap replies once every volume has its undo snapshot. Otherwise, if one snapshot ran out of space,
    /// the other volumes would be overwritten and belong to a different history.
    pub(crate) fn send_bitmap_replies(&mut self, peer: PeerIndex) {
        let awaits_snapshot = |volume: VolumeIndex| {
            self.peers[peer].volumes[volume].split_brain.needs_snapshot()
                && self.view(volume, peer).conn == ConnectionState::WfBitMapT
        };
        if self.volumes.indices().any(awaits_snapshot) {
            return;
        }
        for volume in self.volumes.indices() {
            self.run_syncer(volume, peer, |syncer, context| syncer.send_bitmap_reply(context));
        }
    }

    /// Adopts the resync UUID and becomes Inconsistent, now that the local bitmap is written.
    pub(crate) fn begin_target(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let view = self.view(volume, peer);
        if !expects_uuid(view.conn) || self.awaits_snapshot_of_differences(volume, peer) {
            return;
        }
        self.run_before_resync_handler(volume, peer, Handler::BeforeResyncTarget);
        if !self.peers[peer].volumes[volume].resync.take_handler_permission() {
            return;
        }
        let Some(uuid) = self.peers[peer].volumes[volume].resync.uuid() else { return };
        self.volumes[volume].store.on_resync_started();
        let rate = self.resync_settings(volume, peer);
        let start = self.with_syncer(volume, peer, |syncer, context| syncer.start_target(context, rate));
        let rules = self.volumes[volume].history_rules(&self.settings);
        let index = self.volumes[volume].generation_index(&self.peers[peer]);
        let source = self.peers[peer].volumes[volume].peer_tuple();
        let (Some(start), Some(disk)) = (start, self.volumes[volume].disk.as_mut()) else { return };
        let generations = &mut disk.superblock.generations;
        if let (Some(mut source), Some(uuids)) = (source, self.peers[peer].volumes[volume].handshake.uuids.as_mut()) {
            generation::follow_source_start(&mut source, generations.current, uuid);
            (uuids.bitmap, uuids.history) = (source.bitmap, source.history);
        }
        if !Mutant::TargetOmitsResyncUuid.active() {
            generation::resync_started_target(generations, index, uuid, rules);
        }
        // The bitmap is on disk, so the full-sync flag is no longer needed.
        disk.superblock.set_peer_flag(index, PeerFlags::FULL_SYNC, false);
        // Inconsistent even if paused, because the source's application writes arrive from now on.
        self.force_change(volume, peer, View { conn: start.conn, disk: DiskState::Inconsistent, ..view });
        let version = self.superblock_changed(volume).filter(|_| !Mutant::TargetNotInconsistentFirst.active());
        self.volumes[volume].receiver.await_superblock(version);
        self.volumes[volume].after_superblock(Then::TargetReady(peer));
        start.log(&mut self.out);
    }

    /// Starts requesting ranges once the superblock with the resync UUID is durable.
    pub(crate) fn on_target_uuid_durable(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        self.retransmit_writes(volume);
        self.with_syncer(volume, peer, |syncer, context| syncer.on_uuid_durable(context));
    }

    /// Ends a resync on the target: adopts the source's generation if no block failed, then updates the state.
    pub(crate) fn finish_target(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let summary = self.peers[peer].volumes[volume].resync.finish(self.out.now);
        let rules = self.volumes[volume].history_rules(&self.settings);
        let index = self.volumes[volume].generation_index(&self.peers[peer]);
        if summary.is_clean()
            && !Mutant::TargetKeepsGeneration.active()
            && let Some(source) = self.peers[peer].volumes[volume].peer_tuple()
            && let Some(disk) = self.volumes[volume].disk.as_mut()
        {
            let is_primary = self.role == Role::Primary;
            disk.write_bits_before_superblock();
            generation::resync_finished_target(&mut disk.superblock.generations, index, &source, is_primary, rules);
            self.copy_generations_to_peer_cache(volume, peer);
        }
        summary.log_on_target(&mut self.out, self.volumes[volume].settings.number);
        let disk = if summary.is_clean() { DiskState::UpToDate } else { DiskState::Inconsistent };
        self.force_change(volume, peer, View { conn: ConnectionState::Connected, disk, ..self.view(volume, peer) });
        self.volumes[volume].after_pages(Then::TargetPagesFinal(peer));
        self.commands.run_handler(&mut self.out, &self.settings, Handler::AfterResyncTarget, Some(volume), Some(peer));
    }

    /// Writes the superblock once the cleared bits are on disk. The peer is notified after that.
    pub(crate) fn on_target_bitmap_written(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        self.after_superblock(volume, Then::TargetFinished(peer));
    }

    /// Notifies the source that the resync is finished, once the common generation is durable.
    pub(crate) fn on_target_generation_durable(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        if let Some(disk) = self.volumes[volume].disk.as_mut() {
            disk.before_invalidation = None;
        }
        if self.view(volume, peer).conn == ConnectionState::Connected && !Mutant::SourceMissesResyncEnd.active() {
            self.send_state(volume, peer);
        }
    }
}

impl PeerVolume {
    fn is_about_to_be_source(&self, view: View) -> bool {
        self.resync.is_about_to_be_source(view)
    }

    /// True if this node is about to be source of a resync for a resize or an invalidate.
    pub(super) fn begins_without_handshake(&self, view: View) -> bool {
        let conn = view.conn;
        matches!(conn, ConnectionState::Connected | ConnectionState::StartingSyncS) && self.is_about_to_be_source(view)
    }
}

impl Volume {
    /// Sets the superblock's full-sync flag, which stands for all bits: the bitmap takes longer to write than the
    /// superblock that says Inconsistent.
    pub(crate) fn set_full_sync_flag(&mut self, peer: &Peer) {
        let index = self.generation_index(peer);
        if let Some(disk) = self.disk.as_mut() {
            disk.superblock.set_peer_flag(index, PeerFlags::FULL_SYNC, true);
        }
    }
}

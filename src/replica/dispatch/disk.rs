//! Calls attach, resize and the metadata writer, and routes their outcomes and continuations.

use bytes::Bytes;
use shimai_control::causes::DisconnectCause;
use shimai_control::refusal::StateRefusal;
use shimai_metadata::flags::DeviceFlags;
use shimai_metadata::label::Owner;
use shimai_model::ids::CommandId;
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_model::time::Instant;
use shimai_model::units::SectorRange;
use shimai_wire::framing::Features;
use shimai_wire::packet::Sizes;

use crate::Resource;
use crate::action::Action;
use crate::admin::command::Commands;
use crate::admin::refusal::Refusal;
use crate::connection::reason::DisconnectReason;
use crate::disk::attached::Disk;
use crate::disk::context::{Context, Facts, Outcome, PeerFacts};
use crate::disk::metadata_writer::{MetadataWriter, Then};
use crate::disk::resize::{FollowUp, ResizeOptions};
use crate::disk::state::Backing;
use crate::disk::store::{Store, StoreEvent, StoreUse};
use crate::event::DiskError;
use crate::index::{PeerIndex, VolumeIndex};
use crate::output::Output;
use crate::peer::{Peer, PeerVolume};
use crate::state::View;
use crate::volume::{Volume, Volumes};

/// The context and the outcomes.
impl Resource {
    pub(crate) fn disk_facts(&self, volume: VolumeIndex) -> Facts {
        let peer_facts = |peer: PeerIndex| {
            let state = self.peers.get(peer)?;
            let sizes = state.volumes[volume].connection.sizes();
            Some(PeerFacts {
                index: peer,
                node_id: state.settings.node_id,
                view: self.view(volume, peer),
                is_linked: state.link().is_some(),
                version: self.peers[peer].version(),
                is_shimai: self.peers[peer].has_feature(Features::WORDS),
                confirms_shrink: self.peers[peer].has_feature(Features::LAST_DISK),
                zeroes_added_space: self.peers[peer].has_feature(Features::ZEROED_GROWTH),
                resolves_conflicts: state.link().is_some_and(|link| link.resolves_conflicts()),
                is_in_handshake: self.is_in_handshake(peer),
                is_exchanging_bitmap: state.volumes[volume].resync.is_exchanging_bitmaps(),
                only_secondary_is_in_sync: self.is_only_secondary_in_sync(peer),
                capacity: sizes.map_or(0, |sizes| sizes.d_size),
                size_limit: sizes.map_or(0, |sizes| sizes.u_size),
            })
        };
        let state = &self.volumes[volume];
        Facts {
            number: state.settings.number,
            role: self.role,
            disk_state: state.disk_state,
            has_disk: state.has_disk(),
            has_slot_map: self.rules.follow_view(),
            takes_size_from_primary: !self.rules.negotiate_changes(),
            expects_writes: self.rules.expects_writes(volume),
            peers: std::array::from_fn(|peer| peer_facts(PeerIndex(peer))),
        }
    }

    pub(crate) fn with_backing<T>(
        &mut self,
        volume: VolumeIndex,
        call: impl FnOnce(&mut Backing, &mut Context<'_>) -> T,
    ) -> T {
        let facts = self.disk_facts(volume);
        let local = self.volumes[volume].parts(volume, &mut self.pending, &mut self.ready);
        let mut context = Context {
            out: &mut self.out,
            disk: local.disk,
            device_sectors: local.device_sectors,
            random: &mut self.random,
            resource: &self.settings,
            peer_names: std::array::from_fn(|peer| self.peers.get(PeerIndex(peer)).map_or("", |it| &it.settings.name)),
            facts,
        };
        call(local.backing, &mut context)
    }

    /// Calls the backing device's state machine and routes its outcome.
    pub(crate) fn run_backing(
        &mut self,
        volume: VolumeIndex,
        call: impl FnOnce(&mut Backing, &mut Context<'_>) -> Outcome,
    ) {
        let outcome = self.with_backing(volume, call);
        self.route_disk(volume, outcome);
    }

    fn route_disk(&mut self, volume: VolumeIndex, outcome: Outcome) {
        match outcome {
            Outcome::Continue => {}
            Outcome::MetadataLoaded(loaded) => {
                self.peers.load_last_shutdown(self.role, &self.volumes[volume], volume);
                self.check_snapshot_disk(volume);
                if self.rules.compare_generations() {
                    self.record_disk_found(volume);
                }
                self.with_backing(volume, |backing, cx| backing.read_bitmap(cx, loaded));
            }
            Outcome::AttachReady => self.finish_attach(volume),
            Outcome::AttachFailed(command, refusal) => self.on_attach_failed(volume, command, refusal),
            Outcome::Closed => self.release_if_drained(volume),
            Outcome::MetadataError(error) => self.on_metadata_error(volume, &error),
            Outcome::MovedSuperblockDue => {
                let snapshot_is_ready = self.snapshot_allows_superblock(volume);
                self.run_backing(volume, |_, cx| cx.write_moved_superblock(snapshot_is_ready));
            }
            Outcome::MovedSuperblockWritten => {
                self.volumes[volume].snapshots.on_superblock_written();
                self.open_gates(volume);
            }
            Outcome::CapacityKnown(placed) => self.on_disk_measured(volume, placed),
            Outcome::RequestResize(peer, flags) => {
                self.send_uuids(volume, peer);
                self.send_sizes(volume, peer, Some(0), flags);
            }
            Outcome::SendSizes(peer, flags) => self.send_sizes(volume, peer, None, flags),
            Outcome::ConfirmShrink(peer) => {
                self.send_sizes(volume, peer, None, 0);
                self.with_backing(volume, Backing::finish_resize);
            }
            Outcome::AwaitResyncOfAddedSpace(peer) => {
                self.peers[peer].volumes[volume].resync.set_due_after_grow(true);
                self.force_change(volume, peer, View { conn: ConnectionState::WfSyncUuid, ..self.view(volume, peer) });
            }
            Outcome::Disconnect(peer, conn, reason) => self.lose_connection(peer, conn, reason),
            Outcome::StandAlone(peer, reason) => {
                self.stand_alone(peer, DisconnectReason::new(DisconnectCause::PeerTooSmall, reason))
            }
        }
    }
}

/// Metadata writes.
impl Resource {
    /// Starts every metadata write that may start, and runs the continuations that are due.
    #[inline]
    pub(crate) fn settle_disk(&mut self, volume: VolumeIndex) {
        if self.volumes[volume].disk.as_ref().is_some_and(Disk::has_metadata_work) {
            self.out.may_have_changed = true;
            self.advance_metadata(volume);
        }
    }

    fn advance_metadata(&mut self, volume: VolumeIndex) {
        if self.volumes[volume].disk.as_ref().is_some_and(Disk::is_moving_metadata) {
            self.run_backing(volume, |_, cx| cx.advance_move());
        }
        if self.volumes[volume].disk.as_mut().is_some_and(Disk::is_superblock_due)
            && self.snapshot_allows_superblock(volume)
        {
            self.with_backing(volume, |_, cx| cx.write_superblock());
        }
        let mut disk = self.volumes[volume].parts(volume, &mut self.pending, &mut self.ready).disk;
        disk.write_log_record(&mut self.out);
        disk.write_bitmap_pages(&mut self.out);
        for take in [MetadataWriter::take_after_pages, MetadataWriter::take_after_superblock] {
            while let Some(then) = self.volumes[volume].disk.as_mut().and_then(|disk| take(&mut disk.writer)) {
                self.continue_with(volume, then);
            }
        }
    }

    /// Runs `then` after a successful metadata write. A failed one fails the disk.
    pub(super) fn on_metadata(
        &mut self,
        volume: VolumeIndex,
        done: Result<(), DiskError>,
        then: impl FnOnce(&mut Self, VolumeIndex),
    ) {
        match done {
            Ok(()) => then(self, volume),
            Err(error) => self.on_metadata_error(volume, &error),
        }
    }

    pub(super) fn on_record_written(&mut self, volume: VolumeIndex) {
        let Some(admitted) = self.volumes[volume].disk.as_mut().map(Disk::on_log_record_written) else { return };
        self.volumes[volume].advance_log_timer(self.out.now, self.rules.other_copies(&self.peers));
        if self.volumes[volume].has_disk() {
            // Otherwise the disk was dropped meanwhile, and the waiting writes continued without it.
            self.on_extents_hot(volume, &admitted);
        }
    }

    pub(super) fn on_superblock_written(&mut self, volume: VolumeIndex) {
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        disk.writer.on_superblock_written();
        self.volumes[volume].snapshots.on_superblock_written();
        self.record_own_disk(volume, self.volumes[volume].disk_state);
        self.open_gates(volume);
    }

    pub(super) fn on_log_emptied(&mut self, volume: VolumeIndex) {
        self.with_backing(volume, |_, cx| cx.on_log_emptied());
    }

    pub(super) fn on_attach_io(&mut self, volume: VolumeIndex, result: Result<Bytes, DiskError>) {
        self.run_backing(volume, |backing, cx| backing.on_attach_io(cx, result));
    }

    pub(super) fn on_move_io(&mut self, volume: VolumeIndex, result: Result<Bytes, DiskError>) {
        self.run_backing(volume, |backing, cx| backing.on_move_io(cx, result));
    }

    pub(crate) fn on_write_back_timer(&mut self, volume: VolumeIndex) {
        let mut local = self.volumes[volume].parts(volume, &mut self.pending, &mut self.ready);
        local.backing.on_write_back_timer(self.out.now, &mut local.disk);
        self.volumes[volume].advance_log_timer(self.out.now, self.rules.other_copies(&self.peers));
    }

    /// Schedules a write of the volume's superblock. Returns its version, or `None` without a disk. See
    /// [`Context::superblock_changed`].
    pub(crate) fn superblock_changed(&mut self, volume: VolumeIndex) -> Option<u64> {
        self.with_backing(volume, |_, cx| cx.superblock_changed())
    }

    /// Makes sure that PRIMARY_IND is set before a diskless Primary writes here. The flags of a Negotiating disk do not
    /// track its state yet.
    pub(super) fn ensure_primary_ind(&mut self, volume: VolumeIndex) {
        let state = &self.volumes[volume];
        let counts = state.disk.as_ref().is_some_and(|disk| disk.superblock.flags.contains(DeviceFlags::PRIMARY_IND));
        if !counts && state.disk_state == DiskState::Negotiating {
            self.superblock_changed(volume);
        }
    }

    fn continue_with(&mut self, volume: VolumeIndex, then: Then) {
        self.out.needs_another_pass = true;
        self.rules.note_change(&mut self.out);
        match then {
            Then::Answer(id) => self.out.reply_to_command(id, Ok(())),
            Then::Invalidated(id) => self.after_superblock(volume, Then::Answer(id)),
            Then::MarkedInUse => self.run_backing(volume, Backing::on_marked_in_use),
            Then::Promoted => self.on_primary_role_durable(volume),
            Then::Forced => self.on_forced_generation_durable(volume),
            Then::DemotedPages => self.on_demotion_bitmap_written(volume),
            Then::Demoted => self.commands.on_secondary_role_durable(&mut self.out),
            Then::SourcePages(peer) => self.begin_source(volume, peer),
            Then::SourceReady(peer) => self.on_source_uuid_durable(volume, peer),
            Then::TargetPagesFinal(peer) => self.on_target_bitmap_written(volume, peer),
            Then::TargetPages(peer) => self.begin_target(volume, peer),
            Then::TargetReady(peer) => self.on_target_uuid_durable(volume, peer),
            Then::TargetFinished(peer) => self.on_target_generation_durable(volume, peer),
            Then::BitmapWritten => self.with_backing(volume, Backing::on_bitmap_written),
            Then::Closed => self.run_backing(volume, |_, cx| cx.finish_close()),
            Then::BitsBeforeSuperblock | Then::PagesRestored => self.settle_disk(volume),
            Then::SendGeneration => self.send_new_generation(volume),
            Then::CommitPages(number) => self.on_commit_pages_written(volume, number),
            Then::CommitDurable(number) => self.rules.on_commit_durable(volume, number),
            Then::SizePages(sectors) => self.with_backing(volume, |_, cx| cx.on_size_pages_written(sectors)),
            Then::SizeDurable(sectors) => self.on_size_durable(volume, sectors),
            Then::ClearPrimaryInd(attempt) => self.with_backing(volume, |_, cx| cx.clear_primary_ind(attempt)),
        }
    }
}

/// Resizing a volume.
impl Resource {
    pub(crate) fn resize(&mut self, id: CommandId, volume: VolumeIndex, options: ResizeOptions) {
        self.with_backing(volume, |backing, cx| backing.begin_resize(cx, id, options));
    }

    pub(crate) fn on_measured(&mut self, volume: VolumeIndex, data_bytes: u64, metadata_bytes: u64) {
        self.run_backing(volume, |backing, cx| backing.on_measured(cx, data_bytes, metadata_bytes));
    }

    /// Sets the volume's size and starts making it durable. If `differs`, added space is marked out of sync. See
    /// [`Backing::set_size`].
    pub(crate) fn set_size(&mut self, volume: VolumeIndex, sectors: u64, differs: bool) {
        self.with_backing(volume, |backing, cx| backing.set_size(cx, sectors, differs));
    }

    /// Applies the sizes that a connected peer has sent in P_SIZES. See [`Backing::apply_sizes`].
    pub(super) fn on_new_sizes(&mut self, volume: VolumeIndex, peer: PeerIndex, theirs: &Sizes) {
        let (outcome, applied) = self.with_backing(volume, |backing, cx| backing.apply_sizes(cx, peer, theirs));
        self.route_disk(volume, outcome);
        if let Some(applied) = applied {
            self.run_backing(volume, |backing, cx| backing.reply_to_sizes(cx, peer, theirs, applied));
        }
    }

    pub(crate) fn reply_to_capacity_requests(&mut self, volume: VolumeIndex) {
        for (peer, flags) in self.volumes[volume].backing.take_capacity_requests() {
            if self.view(volume, peer).conn >= ConnectionState::Connected {
                self.run_backing(volume, |backing, cx| backing.follow_peer(cx, peer, flags, u64::MAX));
                self.run_backing(volume, |backing, _| backing.announce_size(peer, flags));
            }
        }
    }

    fn on_size_durable(&mut self, volume: VolumeIndex, sectors: u64) {
        let follow_up = self.with_backing(volume, |backing, cx| backing.on_size_durable(cx, sectors));
        let Some(FollowUp { notify, resync_target }) = follow_up else { return };
        self.open_peer_write_gate(volume);
        for (peer, flags) in notify {
            if self.view(volume, peer).conn >= ConnectionState::Connected {
                self.send_sizes(volume, peer, None, flags);
            }
        }
        // A full resync may have begun meanwhile, which includes the added space.
        if let Some(peer) = resync_target.filter(|peer| self.view(volume, *peer).conn == ConnectionState::Connected) {
            self.peers[peer].volumes[volume].resync.set_due_after_grow(true);
            self.begin_source(volume, peer);
        }
        self.with_backing(volume, Backing::reply_with_size);
    }

    pub(crate) fn fail_resize_without_peer_disk(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        self.with_backing(volume, |backing, cx| backing.on_peer_disk_lost(cx, peer));
    }

    /// Reconnects after a promotion if a volume waits for the resync of added space. A peer that sees the new role
    /// before it grows would expect this node to be the source.
    pub(crate) fn reconnect_if_awaiting_added_space(&mut self, peer: PeerIndex) {
        if self.peers[peer].awaits_added_space_resync() {
            self.force_reconnect(peer, "this node's role changed while a volume was growing");
        }
    }
}

/// The backing stores, their owner and their contents.
impl Resource {
    /// The entry point for a [`StoreEvent`]; otherwise like [`Resource::handle`].
    pub fn handle_store(&mut self, now: Instant, volume: usize, event: StoreEvent, actions: &mut Vec<Action>) {
        let volume = VolumeIndex(volume);
        self.out.now = now;
        std::mem::swap(&mut self.out.actions, actions);
        match event {
            StoreEvent::Opened(opened) => self.volumes[volume].store = Store::new(*opened),
            StoreEvent::Damaged(damage) => self.on_store_damaged(volume, &damage),
        }
        self.settle();
        std::mem::swap(&mut self.out.actions, actions);
    }

    /// The parts of its stores that the volume uses; `None` without a disk. Every change is followed by a metadata write.
    pub fn store_use(&self, volume: usize) -> Option<StoreUse> {
        self.volumes[VolumeIndex(volume)].disk.as_ref().map(Disk::store_use)
    }

    /// Lets the next attach of this volume take over a disk that carries the peer's node id.
    pub fn permit_node_id_swap(&mut self, volume: usize) {
        self.volumes[VolumeIndex(volume)].backing.permit_node_id_swap();
    }

    /// The owner to record for the volume's minor, once, if an attach has changed it.
    pub fn take_owner_to_record(&mut self, volume: usize) -> Option<Owner> {
        let state = &mut self.volumes[VolumeIndex(volume)];
        if state.has_disk() { state.store.take_owner_to_record() } else { None }
    }

    /// Describes contents that reach past the end of the volume.
    pub fn contents_past_end(&self, volume: usize) -> Option<String> {
        let volume = VolumeIndex(volume);
        self.volumes[volume].store.contents_past_end(&self.disk_facts(volume), self.volumes[volume].device_sectors)
    }

    pub(crate) fn check_contents_for_promotion(&self, volume: VolumeIndex) -> Result<(), Refusal> {
        let state = &self.volumes[volume];
        state.store.check_contents_for_promotion(&self.settings.name, &self.disk_facts(volume), state.device_sectors)
    }

    pub(crate) fn check_owner_for_promotion(&self, volume: VolumeIndex, force: bool) -> Result<(), Refusal> {
        self.volumes[volume].store.check_owner_for_promotion(&self.settings.name, &self.disk_facts(volume), force)
    }

    pub(crate) fn note_if_unrelated(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        if let Some((own, theirs)) = self.own_tuple(volume, peer).zip(self.peers[peer].volumes[volume].peer_tuple()) {
            self.volumes[volume].store.note_if_unrelated(own, theirs);
        }
    }
}

impl Peer {
    /// True if a volume waits for the peer to start the resync of added space.
    pub(crate) fn awaits_added_space_resync(&self) -> bool {
        self.volumes.iter().any(|at| at.resync.is_due_after_grow() && at.conn == ConnectionState::WfSyncUuid)
    }
}

impl Volumes {
    /// Aborts the resizes in progress after the connection to `peer` has ended. See [`Backing::on_disconnected`].
    pub(crate) fn abort_resizes(&mut self, out: &mut Output, role: Role, peer: PeerIndex) {
        self.iter_mut().for_each(|volume| volume.backing.on_disconnected(out, role, peer));
    }
}

impl Commands {
    /// Handles a continuation whose disk is gone: any command that waits for it gets a reply.
    pub(crate) fn continue_without_disk(&mut self, out: &mut Output, then: Then) {
        match then {
            Then::Answer(id) | Then::Invalidated(id) => out.reply_to_command(id, Err(StateRefusal::IsDiskless.into())),
            Then::DemotedPages | Then::Demoted => self.on_secondary_role_durable(out),
            // `on_disk_lost_during_promotion` has handled these.
            Then::Promoted | Then::Forced => {}
            Then::MarkedInUse | Then::BitmapWritten | Then::Closed | Then::ClearPrimaryInd(_) => {}
            Then::BitsBeforeSuperblock | Then::PagesRestored | Then::SendGeneration => {}
            // `abandon_resize` has handled these.
            Then::SizePages(_) | Then::SizeDurable(_) => {}
            Then::CommitPages(_) | Then::CommitDurable(_) => {}
            Then::SourcePages(_) | Then::SourceReady(_) => {}
            Then::TargetPages(_) | Then::TargetReady(_) | Then::TargetPagesFinal(_) | Then::TargetFinished(_) => {}
        }
    }
}

impl Volume {
    pub(super) fn on_pages_written(&mut self, pages: &[usize]) {
        if let Some(disk) = self.disk.as_mut() {
            disk.on_pages_written(pages);
        }
    }

    /// True if a resync of added space is about to start, although the state is still Connected.
    pub(crate) fn will_resync_added_space(&self, at: &PeerVolume, peer: PeerIndex) -> bool {
        at.resync.is_due_after_grow() || self.backing.will_resync_added_space(peer)
    }

    /// True if `range` extends beyond the durable size while a resize is being written. See
    /// [`Backing::is_beyond_durable_end`].
    #[inline]
    pub(crate) fn is_beyond_durable_end(&self, range: SectorRange) -> bool {
        self.backing.is_beyond_durable_end(range)
    }

    pub(crate) fn note_mismatch_with_peer(&mut self) {
        self.store.note_mismatch_with_peer();
    }
}

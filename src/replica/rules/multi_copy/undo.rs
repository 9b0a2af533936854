//! Decides when a copy keeps an undo snapshot. `replica::undo` makes it.
//!
//! | Before | If it cannot be made | Kept until |
//! |---|---|---|
//! | a repair | the repair fails | it expires |
//! | the resync of a copy that a forced grant has discarded | the resync is refused | it expires |
//! | a resync of blocks with findings | the resync proceeds | it expires |
//! | the resync of an asynchronous copy | the resync proceeds | the resync has ended |
//!
//! A `poll_` method is called until it returns `Some`.
//!
//! Invariant: only the first two replace an existing snapshot.

use std::ops::Range;

use shimai_bitmap::Bitmap;
use shimai_generation::Tuple;
use shimai_metadata::disk_record::{DifferenceState, DiskRecord};
use shimai_model::copies::DiskMatch;
use shimai_model::ids::{HandlerId, NodeId};
use shimai_model::mutants::Mutant;
use shimai_model::state::Role;
use shimai_wire::copy_message::CopyMessage;

use super::context::Context;
use super::copy::{CopySession, CopyStage};
use super::link::is_consistent;
use super::state::MultiCopyState;
use crate::action::LogLevel;
use crate::index::{PeerIndex, VolumeIndex};
use crate::undo::context::Context as UndoContext;
use crate::undo::create::{Purpose, Request};
use crate::undo::snapshot::Snapshots;
use crate::undo::store::StoreError;
use crate::volume::Volume;

/// The work of one volume that waits for its undo snapshot. It ends with the session or the repair.
#[derive(Debug, Default)]
pub(super) struct UndoWork {
    is_creating: bool,
    /// True if the pool has taken a snapshot for this session.
    has_pool_image: bool,
    /// True if the coming resync overwrites blocks with findings.
    overwrites_findings: bool,
    request: Option<SaveRequest>,
    /// The repair for which the snapshot has been chosen.
    saved_for: Option<u64>,
}

/// Blocks that a repair will overwrite.
#[derive(Clone, Debug)]
pub(super) struct SaveRequest {
    /// The number of the repair.
    pub(super) id: u64,
    pub(super) blocks: Range<u64>,
    /// The peer from which the new contents come.
    pub(super) peer: PeerIndex,
}

/// Why a session begins with an undo snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ImageReason {
    /// The copy has acknowledged writes that a forced grant has discarded.
    Discarded,
    /// The copy may have such writes, or its operator has given them up.
    Precaution,
    /// The copy's site would have no consistent image during the resync.
    Asynchronous,
}

impl UndoWork {
    pub(super) fn save(&mut self, request: SaveRequest) {
        self.request = Some(request);
    }
}

impl MultiCopyState {
    fn with_snapshots<T>(
        &self,
        cx: &mut Context<'_>,
        volume: VolumeIndex,
        call: impl FnOnce(&mut Snapshots, &mut UndoContext<'_>) -> T,
    ) -> T {
        let local = cx.volumes[volume].parts(volume, cx.pending, cx.ready);
        let disk = local.disk;
        let resource_name = self.name.as_str();
        call(
            local.snapshots,
            &mut UndoContext { out: cx.out, disk, io: cx.undo, resource_name, is_managed: true, source: None },
        )
    }

    /// Makes a new snapshot, with copies of the blocks that are marked for `marked_for`.
    fn poll_new_snapshot(
        &mut self,
        cx: &mut Context<'_>,
        volume: VolumeIndex,
        peer: PeerIndex,
        marked_for: Option<NodeId>,
    ) -> Option<Result<(), StoreError>> {
        self.schedule.poll();
        if self.volumes[volume].undo.is_creating {
            let result = cx.volumes[volume].snapshots.poll_creation()?;
            self.volumes[volume].undo.is_creating = false;
            return Some(result);
        }
        keep_after_resync(cx, volume);
        let local = &cx.volumes[volume];
        // The store records the generation that is on the disk.
        if let Some(current) = local.own_generation().filter(|_| local.superblock_is_durable()) {
            let changed_blocks = marked_for
                .map_or_else(|| self.volumes[volume].verify.suspects().blocks(), |node| local.bits_left(node));
            let request = Request {
                purpose: Purpose::Polled(marked_for),
                is_for_differences: true,
                peer,
                peer_name: self.peers[peer].name.clone(),
                own: Tuple { current, changed_blocks, ..Tuple::default() },
                peer_generation: self.current_generation(local),
                sent_changed_blocks: None,
            };
            self.with_snapshots(cx, volume, |snapshots, context| snapshots.create(context, request));
            self.volumes[volume].undo.is_creating = true;
        }
        None
    }

    /// Continues the saving for a repair, and deletes the snapshots that are no longer needed.
    pub(super) fn settle_undo(&mut self, cx: &mut Context<'_>, volume: VolumeIndex) {
        let state = &mut self.volumes[volume];
        if state.session.is_none() && !state.verify.is_repairing() {
            state.undo = UndoWork::default();
        }
        if !state.undo.is_creating {
            self.with_snapshots(cx, volume, Snapshots::drop_draft);
        }
        if !cx.volumes[volume].has_disk() {
            return;
        }
        let has_image = cx.volumes[volume].record.record().has_resync_image;
        if has_image && self.copy_stage(volume) == Some(CopyStage::Synchronized) {
            self.with_snapshots(cx, volume, Snapshots::remove);
        }
        // A copy that was forced in the middle of its resync has no other consistent data.
        if cx.role == Role::Primary || !cx.volumes[volume].snapshots.has_live() {
            keep_after_resync(cx, volume);
        }
        self.record_findings(cx, volume);
        self.answer_save_request(cx, volume);
    }

    /// Keeps in the disk record whether there are findings, and whether the snapshot was made for them.
    fn record_findings(&mut self, cx: &mut Context<'_>, volume: VolumeIndex) {
        let suspects = self.volumes[volume].verify.suspects_mut();
        let local = &cx.volumes[volume];
        let is_kept = !suspects.take_growth()
            && local.snapshots.has_live()
            && local.record.record().differences == DifferenceState::Kept;
        let state = match (suspects.exist(), is_kept) {
            (false, _) => DifferenceState::None,
            (true, false) => DifferenceState::Found,
            (true, true) => DifferenceState::Kept,
        };
        set_difference_state(cx, volume, state);
    }

    fn answer_save_request(&mut self, cx: &mut Context<'_>, volume: VolumeIndex) {
        let Some(request) = self.volumes[volume].undo.request.clone() else { return };
        let Some(result) = self.poll_save(cx, volume, &request) else { return self.schedule.poll() };
        self.volumes[volume].undo.request = None;
        if let Err(error) = &result {
            let number = cx.volumes[volume].settings.number;
            cx.out.log(
                LogLevel::Warn,
                format!("volume {number}: cannot save the blocks that a repair would overwrite: {error}"),
            );
        }
        let id = request.id;
        let is_ok = result.is_ok();
        if cx.role == Role::Primary {
            let node = self.node_id;
            self.with_verify(cx, volume, |verify, cx| verify.on_blocks_saved(cx, node, id, is_ok));
        } else {
            cx.send_copy_message(volume, request.peer, CopyMessage::BlocksSaved { id, is_ok });
        }
    }

    fn poll_save(
        &mut self,
        cx: &mut Context<'_>,
        volume: VolumeIndex,
        request: &SaveRequest,
    ) -> Option<Result<(), StoreError>> {
        let local = &cx.volumes[volume];
        let state = &self.volumes[volume];
        if !local.settings.split_brain_undo {
            return Some(Ok(()));
        }
        // A second snapshot within one repair would lack the blocks that the first one has saved.
        if state.undo.saved_for != Some(request.id) {
            let is_unchanged = |blocks: &Range<u64>| local.snapshots.is_unchanged(blocks);
            let is_reusable = local.record.record().differences == DifferenceState::Kept
                || is_unchanged(&request.blocks) && state.verify.suspects().ranges().iter().all(is_unchanged);
            if (state.undo.is_creating || !is_reusable)
                && let Err(error) = self.poll_new_snapshot(cx, volume, request.peer, None)?
            {
                return Some(Err(error));
            }
            set_difference_state(cx, volume, DifferenceState::Kept);
            self.volumes[volume].undo.saved_for = Some(request.id);
        }
        self.with_snapshots(cx, volume, |snapshots, context| snapshots.poll_save(context, request.blocks.clone()))
    }
}

/// Resyncs.
impl MultiCopyState {
    /// Notes that the pool has taken a snapshot during this run of `before-resync-target`.
    pub(super) fn on_pool_image(&mut self, id: HandlerId) {
        for volume in self.volumes.indices() {
            let is_meant = self.copy_stage(volume) == Some(CopyStage::Handler(id));
            self.volumes[volume].undo.has_pool_image |= is_meant;
        }
    }

    /// Why the session needs an undo snapshot before it changes the disk, if it does.
    pub(super) fn image_reason(
        &self,
        local: &Volume,
        volume: VolumeIndex,
        session: CopySession,
    ) -> Option<ImageReason> {
        let state = &self.volumes[volume];
        let terms = session.terms();
        let view = self.view.as_ref()?;
        if terms.is_required
            || !is_consistent(local.disk_state)
            || state.undo.has_pool_image
            || !local.settings.split_brain_undo
        {
            return None;
        }
        let may_be_discarded = match self.classify_own(local)? {
            DiskMatch::Current(number) => view.was_discarded && number < view.generations.merge_number,
            found => matches!(found, DiskMatch::Diverged(_)),
        } && !Mutant::DiscardWithoutUndo.active();
        if may_be_discarded && view.is_merge_of_discard && !terms.is_full {
            Some(ImageReason::Discarded)
        } else if local.snapshots.has_live() {
            None
        } else if may_be_discarded {
            Some(ImageReason::Precaution)
        } else {
            (!self.is_synchronous(session) && !Mutant::ResyncWithoutImage.active()).then_some(ImageReason::Asynchronous)
        }
    }

    /// Makes the snapshot with which a session begins. It fails only if the resync must not begin without it.
    pub(super) fn poll_image(
        &mut self,
        cx: &mut Context<'_>,
        volume: VolumeIndex,
        session: CopySession,
        reason: ImageReason,
    ) -> Option<Result<(), StoreError>> {
        let marked_for = (reason != ImageReason::Asynchronous).then_some(session.terms().source);
        match (self.poll_new_snapshot(cx, volume, session.peer(), marked_for)?, reason) {
            (Err(error), ImageReason::Discarded) => return Some(Err(error)),
            (Err(error), _) => warn_of_missing_snapshot(cx, volume, &error),
            (Ok(()), _) => {
                update_record(cx, volume, |record| record.has_resync_image = reason == ImageReason::Asynchronous)
            }
        }
        Some(Ok(()))
    }

    /// Notes the blocks of the coming resync.
    pub(super) fn check_resync_for_findings(&mut self, volume: VolumeIndex, blocks: &Bitmap) {
        let state = &mut self.volumes[volume];
        state.undo.overwrites_findings = state.verify.suspects().may_overlap(self.node_id, blocks);
    }

    /// Makes a snapshot if the resync overwrites findings, of which this copy may have the only good version.
    pub(super) fn poll_findings_saved(
        &mut self,
        cx: &mut Context<'_>,
        volume: VolumeIndex,
        peer: PeerIndex,
    ) -> Option<()> {
        let work = &self.volumes[volume].undo;
        let local = &cx.volumes[volume];
        if !work.overwrites_findings || !local.settings.split_brain_undo {
            return Some(());
        }
        if work.is_creating || !local.snapshots.has_live() {
            match self.poll_new_snapshot(cx, volume, peer, None)? {
                Ok(()) => set_difference_state(cx, volume, DifferenceState::Kept),
                Err(error) => warn_of_missing_snapshot(cx, volume, &error),
            }
        }
        keep_after_resync(cx, volume);
        Some(())
    }
}

fn update_record(cx: &mut Context<'_>, volume: VolumeIndex, change: impl FnOnce(&mut DiskRecord)) {
    cx.volumes[volume].parts(volume, cx.pending, cx.ready).disk.update_record(cx.out, change);
}

fn set_difference_state(cx: &mut Context<'_>, volume: VolumeIndex, state: DifferenceState) {
    update_record(cx, volume, |record| record.differences = state);
}

/// Keeps the end of a resync from deleting the volume's snapshot.
fn keep_after_resync(cx: &mut Context<'_>, volume: VolumeIndex) {
    update_record(cx, volume, |record| record.has_resync_image = false);
}

fn warn_of_missing_snapshot(cx: &mut Context<'_>, volume: VolumeIndex, error: &StoreError) {
    let number = cx.volumes[volume].settings.number;
    cx.out.log(LogLevel::Warn, format!("volume {number}: the resync begins without an undo snapshot: {error}"));
}

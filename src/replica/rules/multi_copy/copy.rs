//! A copy's side of a session. It checks the epoch and its own disk, and otherwise does what the Primary has decided.
//!
//! ```text
//! BeginSession ─▶ (Handler) ─▶ (Saving) ─▶ Sizing ─▶ Committing ─ Accepted ─▶ Exchanging ─▶ (Marking ─▶ Resyncing)
//!              ─▶ (Draining ─▶ Finishing) ─ Synced ─▶ Synchronized
//! ```
//!
//! Invariants: a session begins only when this node's own log shows its epoch and holder, and nothing from an earlier session
//! can still reach the disk. Before `Accepted`, the disk is flushed, its activity log counts, and it is Inconsistent unless
//! it is required. Before the first block of a resync, all blocks of it are durably marked in all slots.

use shimai_bitmap::Bitmap;
use shimai_model::generation_id::GenerationId;
use shimai_model::ids::{HandlerId, NodeId};
use shimai_model::mutants::Mutant;
use shimai_model::shell;
use shimai_model::state::{DiskState, Role};
use shimai_wire::copy_message::{CopyMessage, SessionTerms};

use super::context::Context;
use super::exchange::Incoming;
use super::link::is_consistent;
use super::messages::{Unexpected, expect_that};
use super::metadata::Change;
use super::source_return::UnflushedWrites;
use super::state::MultiCopyState;
use super::undo::{ImageReason, UndoWork};
use crate::Resource;
use crate::admin::handler::{Handler, describe_exit};
use crate::index::{PeerIndex, VolumeIndex};
use crate::node_set::NodeSet;
use crate::output::Output;
use crate::volume::Volume;

/// The replication of one volume from the Primary to this node.
#[derive(Clone, Copy, Debug)]
pub(super) struct CopySession {
    peer: PeerIndex,
    terms: SessionTerms,
    stage: CopyStage,
}

impl CopySession {
    pub(super) fn peer(&self) -> PeerIndex {
        self.peer
    }

    pub(super) fn terms(&self) -> SessionTerms {
        self.terms
    }

    pub(super) fn stage(&self) -> CopyStage {
        self.stage
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CopyStage {
    /// `before-resync-target` runs.
    Handler(HandlerId),
    /// The undo snapshot is being made, if there is a reason for one.
    Saving(Option<ImageReason>),
    /// The disk takes the volume's size.
    Sizing,
    /// The slots, the generation and the disk state are being made durable.
    Committing,
    /// The Primary's slot for this copy has not arrived. Writes arrive from here on.
    Exchanging,
    /// The blocks of the resync are being marked durably.
    Marking,
    Resyncing,
    /// The resync data may be newer than the mirrored writes before this number, so the disk is consistent only with those.
    Draining(u64),
    /// The superblock is being marked consistent.
    Finishing,
    Synchronized,
}

impl MultiCopyState {
    /// True if this node has accepted a session of the peer for the volume.
    pub(super) fn is_copy_of(&self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        self.volumes[volume].session.as_ref().is_some_and(|it| it.peer == peer && it.stage >= CopyStage::Exchanging)
    }

    pub(super) fn copy_stage(&self, volume: VolumeIndex) -> Option<CopyStage> {
        self.volumes[volume].session.as_ref().map(|session| session.stage)
    }

    fn set_copy_stage(&mut self, out: &mut Output, volume: VolumeIndex, stage: CopyStage) {
        if let Some(session) = &mut self.volumes[volume].session {
            session.stage = stage;
        }
        self.note_change(out);
    }

    fn begin_saving(&mut self, cx: &mut Context<'_>, volume: VolumeIndex) {
        let reason =
            self.volumes[volume].session.and_then(|session| self.image_reason(&cx.volumes[volume], volume, session));
        self.set_copy_stage(cx.out, volume, CopyStage::Saving(reason));
    }

    pub(super) fn on_begin_session(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        terms: SessionTerms,
    ) -> Result<(), Unexpected> {
        let copies = NodeSet(terms.copies);
        expect_that(copies.contains(terms.source) && copies.contains(self.node_id) && terms.sectors > 0)?;
        expect_that(self.volumes[volume].session.is_none_or(|session| session.peer != peer))?;
        expect_that(self.peers[peer].volumes[volume].offer.replace(terms).is_none())
    }

    /// True if the local disk is still the one whose `Status` the Primary has examined.
    fn fits_terms(&self, local: &Volume, volume: VolumeIndex, terms: SessionTerms) -> bool {
        let is_trusted = terms.is_compared && !terms.is_full && !Mutant::IgnoreUncomparedBitmap.active();
        local.own_generation() == Some(terms.expected_generation)
            && local.disk.as_ref().is_some_and(|disk| disk.capacity() >= terms.sectors)
            && (is_consistent(local.disk_state) || !terms.is_required && !is_trusted)
            && (terms.is_full || self.volumes[volume].invalidations.is_empty())
            && !(terms.source == self.node_id
                && self.volumes[volume].unflushed.is_some_and(|it| it.are_missed_by(terms)))
    }

    /// True if the Primary waits for this copy, as far as this node knows.
    pub(super) fn is_synchronous(&self, session: CopySession) -> bool {
        let members = &self.members;
        members.counted.contains(self.node_id) || members.local.contains(self.node_of(session.peer))
    }

    pub(super) fn on_bitmap_request(
        &mut self,
        cx: &mut Context<'_>,
        volume: VolumeIndex,
        peer: PeerIndex,
        node: NodeId,
        blocks: u64,
    ) -> Result<(), Unexpected> {
        let is_sending = self.peers[peer].volumes[volume].transfers.is_sending();
        expect_that(!is_sending && (1..=cx.volumes[volume].blocks()).contains(&blocks))?;
        self.begin_sending_slot(cx, volume, peer, node, blocks)
    }
}

/// The start of a session.
impl Resource {
    pub(super) fn settle_copy_session(&mut self, volume: VolumeIndex) {
        self.peers.indices().for_each(|peer| self.settle_offer(volume, peer));
        let Some(session) = self.rules.copies().volumes[volume].session else { return };
        match session.stage {
            CopyStage::Saving(None) => self.take_session_size(volume, session.terms),
            CopyStage::Saving(Some(reason)) => {
                match self.with_copies(|copies, cx| copies.poll_image(cx, volume, session, reason)) {
                    None => {}
                    Some(Ok(())) => self.take_session_size(volume, session.terms),
                    Some(Err(error)) => {
                        let name = &self.settings.name;
                        let reason = format!(
                            "the resync cannot begin: cannot save the writes that primary --force has discarded: {error}. \
                             Free space in the state directory, or give them up with: shimai invalidate {name}",
                            name = shell::quote(name)
                        );
                        self.abort_session(session.peer, &reason);
                        self.rules.copies_mut().handler_failure = Some(reason);
                    }
                }
            }
            CopyStage::Sizing
                if !self.rules.copies().volumes[volume].growth.is_size_changing(&self.volumes[volume]) =>
            {
                self.commit_session(volume, session.terms)
            }
            _ if self.rules.copies().volumes[volume].commits.is_committing() => {}
            CopyStage::Committing => self.accept_session(volume, session),
            CopyStage::Marking => {
                if self.with_copies(|copies, cx| copies.poll_findings_saved(cx, volume, session.peer)).is_some() {
                    self.begin_copy_resync(volume, session.peer);
                }
            }
            CopyStage::Draining(end) => self.finish_when_drained(volume, session, end),
            CopyStage::Finishing => {
                self.commands.run_handler(
                    &mut self.out,
                    &self.settings,
                    Handler::AfterResyncTarget,
                    Some(volume),
                    Some(session.peer),
                );
                self.report_synced(volume, session.peer);
            }
            CopyStage::Synchronized => self
                .with_copies(|copies, cx| copies.volumes[volume].growth.report_size_if_due(cx, volume, session.peer)),
            CopyStage::Handler(_) | CopyStage::Sizing | CopyStage::Exchanging | CopyStage::Resyncing => {}
        }
    }

    /// Begins the session that a peer has offered, refuses it, or lets it wait.
    fn settle_offer(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let (Some(terms), Some(view)) =
            (self.rules.copies().peers[peer].volumes[volume].offer, &self.rules.copies().view)
        else {
            return;
        };
        if terms.epoch > view.epoch {
            // The lowest accepted epoch survives a restart only through this node's own log.
            return;
        }
        let is_holder =
            view.holder.as_ref() == Some(&self.peers[peer].settings.name) || Mutant::AcceptOldSession.active();
        if !is_holder || terms.epoch < self.rules.copies().lowest_accepted_epoch() {
            return self.close_session(peer, "its grant has been superseded");
        }
        if let Some(other) = self.rules.copies().volumes[volume].session {
            self.close_session(other.peer, "its grant has been superseded");
        }
        if self.role == Role::Primary
            || self.rules.copies().is_storing_promotion()
            || !self.is_quiet(volume, Some(peer))
        {
            return self.rules.copies_mut().schedule.poll();
        }
        if !self.rules.copies().fits_terms(&self.volumes[volume], volume, terms) {
            return self.close_session(peer, "the local disk has changed since the Primary examined it");
        }
        self.rules.copies_mut().peers[peer].volumes[volume].offer = None;
        self.rules.copies_mut().volumes[volume].session = Some(CopySession { peer, terms, stage: CopyStage::Sizing });
        let becomes_inconsistent = !terms.is_required && is_consistent(self.volumes[volume].disk_state);
        let run = becomes_inconsistent.then(|| {
            self.commands.run_handler(
                &mut self.out,
                &self.settings,
                Handler::BeforeResyncTarget,
                Some(volume),
                Some(peer),
            )
        });
        match run.flatten() {
            Some(id) => self.rules.copies_mut().set_copy_stage(&mut self.out, volume, CopyStage::Handler(id)),
            None => self.with_copies(|copies, cx| copies.begin_saving(cx, volume)),
        }
    }

    /// True if nothing from an earlier session can still change the volume's data or size. The earlier connection of the
    /// `current` peer was drained before this one began.
    pub(super) fn is_quiet(&self, volume: VolumeIndex, current: Option<PeerIndex>) -> bool {
        self.peers.indices().all(|peer| Some(peer) == current || self.receiver.is_drained(&self.peers[peer], peer))
            && !self.resync.may_write(volume)
            && self.rules.copies().own_copy.is_quiet()
            && !self.rules.copies().volumes[volume].growth.is_size_changing(&self.volumes[volume])
    }

    pub(crate) fn on_session_handler_ended(&mut self, id: HandlerId, exit: Option<u8>) {
        for volume in self.volumes.indices() {
            let session = self.rules.copies().volumes[volume].session.filter(|it| it.stage == CopyStage::Handler(id));
            let Some(CopySession { peer, .. }) = session else { continue };
            if exit == Some(0) {
                return self.with_copies(|copies, cx| copies.begin_saving(cx, volume));
            }
            let reason = format!("the resync cannot begin: the before-resync-target handler {}", describe_exit(exit));
            self.abort_session(peer, &reason);
            self.rules.copies_mut().handler_failure = Some(reason);
        }
    }

    fn take_session_size(&mut self, volume: VolumeIndex, terms: SessionTerms) {
        let copies = self.rules.copies_mut();
        copies.handler_failure = None;
        copies.set_copy_stage(&mut self.out, volume, CopyStage::Sizing);
        if terms.is_full || !is_consistent(self.volumes[volume].disk_state) {
            // The added space is marked and copied. An Inconsistent disk may be smaller because it was truncated.
            self.set_size(volume, terms.sectors, true);
        } else {
            // After a forced grant, this disk may lack space that the source has had data in all along.
            self.change_size(volume, terms.sectors, terms.must_merge && !Mutant::RegainedSpaceNotMarked.active());
        }
    }

    fn commit_session(&mut self, volume: VolumeIndex, terms: SessionTerms) {
        self.rules.copies_mut().set_copy_stage(&mut self.out, volume, CopyStage::Committing);
        self.prepare_slots(volume, NodeSet(terms.copies), terms.must_merge, terms.is_full);
        self.volumes[volume].store.on_resync_started();
        if terms.is_full {
            self.resync.crashed_copies.remove(&volume);
        } else if self.volumes[volume].disk.as_ref().is_some_and(|disk| disk.crashed_primary) {
            self.resync.crashed_copies.insert(volume);
        }
        let is_source = terms.source == self.settings.node_id;
        let stays_consistent = is_source || terms.is_required && !Mutant::CountedTargetInconsistent.active();
        let disk = (!stays_consistent).then_some(DiskState::Inconsistent);
        self.commit_metadata(volume, Change { generation: Some(terms.generation), disk });
    }

    fn accept_session(&mut self, volume: VolumeIndex, CopySession { peer, terms, .. }: CopySession) {
        if terms.is_full {
            self.rules.copies_mut().end_invalidations(&mut self.out, volume, &Ok(()));
        }
        self.with_copies(|copies, cx| copies.send_suspects(cx, volume, peer));
        self.send_copy_message(volume, peer, CopyMessage::Accepted);
        if terms.source == self.settings.node_id {
            return self.become_synchronized(volume);
        }
        self.rules.copies_mut().set_copy_stage(&mut self.out, volume, CopyStage::Exchanging);
        self.rules.copies_mut().peers[peer].volumes[volume].transfers.expect_bitmap(
            &self.volumes[volume],
            &self.peers[peer],
            Incoming::PrimarySlot,
        );
        if !terms.is_compared && !terms.is_full {
            let blocks = self.volumes[volume].blocks();
            self.with_copies(|copies, cx| copies.begin_sending_slot(cx, volume, peer, terms.source, blocks))
                .expect("every other copy has a slot");
        }
    }
}

/// The resync, and the rest of a session.
impl Resource {
    /// Takes the Primary's slot, which has every block that differs from the source. The resync will change those blocks, so
    /// they are marked for every other copy too.
    pub(super) fn on_bitmap_of_primary(&mut self, volume: VolumeIndex, received: &Bitmap) {
        let Some(CopySession { terms, .. }) = self.rules.copies().volumes[volume].session else { return };
        if let Some((bitmap, slot)) = self.local_disk(volume).slot_mut(terms.source) {
            bitmap.clear_all(slot);
        }
        let others = NodeSet(terms.copies).without(self.settings.node_id);
        let marked = if Mutant::TargetMarksOneSlot.active() { NodeSet::of(terms.source) } else { others };
        marked.iter().for_each(|node| self.local_disk(volume).merge_into_slot(node, received));
        if received.count(0) == 0 {
            return self.end_copy_resync(volume);
        }
        self.rules.copies_mut().check_resync_for_findings(volume, received);
        self.rules.copies_mut().set_copy_stage(&mut self.out, volume, CopyStage::Marking);
        self.commit_metadata(volume, Change::default());
    }

    fn begin_copy_resync(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        self.rules.copies_mut().set_copy_stage(&mut self.out, volume, CopyStage::Resyncing);
        let rate = self.rules.resync_rate(volume, peer, &self.volumes[volume]);
        if let Some(start) = self.with_syncer(volume, peer, |syncer, context| syncer.start_target(context, rate)) {
            start.log(&mut self.out);
        }
        self.refresh_view(volume, peer);
        self.with_syncer(volume, peer, |syncer, context| syncer.on_uuid_durable(context));
    }

    /// Handles the end of the copying, when the Primary has processed every acknowledgement.
    pub(crate) fn on_copy_resynced(&mut self, volume: VolumeIndex) {
        let Some(CopySession { peer, .. }) = self.rules.copies().volumes[volume].session else { return };
        let summary = self.peers[peer].volumes[volume].resync.finish(self.out.now);
        summary.log_on_target(&mut self.out, self.volumes[volume].settings.number);
        if self.bits_left(volume, peer) > 0 {
            return self.abort_session(peer, "the resync could not copy every block");
        }
        self.volumes[volume].write_cleared_bits(&mut self.out);
        self.end_copy_resync(volume);
    }

    fn end_copy_resync(&mut self, volume: VolumeIndex) {
        let Some(CopySession { peer, .. }) = self.rules.copies().volumes[volume].session else { return };
        if is_consistent(self.volumes[volume].disk_state) {
            self.report_synced(volume, peer);
        } else {
            let stage = CopyStage::Draining(self.rules.copies().volumes[volume].received.next_number());
            self.rules.copies_mut().set_copy_stage(&mut self.out, volume, stage);
        }
    }

    fn finish_when_drained(&mut self, volume: VolumeIndex, session: CopySession, end: u64) {
        let copies = self.rules.copies_mut();
        if !copies.volumes[volume].received.is_done_before(end) {
            return copies.schedule.poll();
        }
        copies.set_copy_stage(&mut self.out, volume, CopyStage::Finishing);
        let disk = if copies.is_synchronous(session) { DiskState::UpToDate } else { DiskState::Outdated };
        self.commit_metadata(volume, Change { generation: None, disk: Some(disk) });
    }

    fn report_synced(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        self.send_copy_message(volume, peer, CopyMessage::Synced);
        self.become_synchronized(volume);
    }

    fn become_synchronized(&mut self, volume: VolumeIndex) {
        self.rules.copies_mut().set_copy_stage(&mut self.out, volume, CopyStage::Synchronized);
        self.rules.copies_mut().volumes[volume].unflushed = None;
        self.rules.copies_mut().volumes[volume].has_lost_cache = false;
        self.resync.crashed_copies.remove(&volume);
        self.rules.copies_mut().own_lag.on_synchronized(self.out.now);
        self.settle_secondary_disk(volume);
    }

    pub(super) fn on_generation(
        &mut self,
        volume: VolumeIndex,
        generation: GenerationId,
        copies: NodeSet,
    ) -> Result<(), Unexpected> {
        let session = self.rules.copies().volumes[volume].session.ok_or(Unexpected)?;
        // A running resync needs the source's slot.
        let keeps_source = copies.contains(session.terms.source) || session.stage > CopyStage::Resyncing;
        expect_that(session.stage > CopyStage::Exchanging && keeps_source)?;
        self.volumes[volume].assign_slots(&mut self.out, &self.settings, copies);
        self.commit_metadata(volume, Change { generation: Some(generation), disk: None });
        Ok(())
    }

    /// Ends the session of a link that has ended, if this node is its copy.
    pub(super) fn end_copy_session(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let state = &mut self.rules.copies_mut().volumes[volume];
        let Some(session) = state.session.take_if(|session| session.peer == peer) else { return };
        state.commits.cancel();
        state.growth.cancel();
        state.undo = UndoWork::default();
        if session.stage == CopyStage::Synchronized && state.received.ranges().len() > 0 {
            state.unflushed = Some(UnflushedWrites { epoch: session.terms.epoch, may_be_lost: false });
        }
        if session.stage == CopyStage::Synchronized && self.rules.copies().is_synchronous(session) {
            self.rules
                .copies_mut()
                .own_lag
                .on_synchronized(self.peers[peer].connection.away_since().unwrap_or(self.out.now));
        }
        self.with_copies(|copies, cx| copies.mark_received_writes(cx, volume));
        // Only now, because this clears PRIMARY_IND once the marks are on the disk.
        self.refresh_superblock(volume);
    }
}

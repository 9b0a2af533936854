//! A copy's side of a session. It checks the epoch and its own disk, and otherwise does what the Primary has decided.
//!
//! ```text
//! BeginSession ─▶ (Handler) ─▶ Sizing ─▶ Committing ─ Accepted ─▶ Exchanging ─▶ (Marking ─▶ Resyncing)
//!              ─▶ (Draining ─▶ Finishing) ─ Synced ─▶ Synchronized
//! ```
//!
//! Invariants: a session begins only when this node's own log shows its epoch and holder, and nothing from an earlier session
//! can still reach the disk. Before `Accepted`, the disk is flushed, its activity log counts, and it is Inconsistent unless
//! it is required. Before the first block of a resync, all blocks of it are durably marked in all slots.

use super::exchange::Incoming;
use super::link::is_consistent;
use super::messages::{Unexpected, expect_that};
use super::metadata::Change;
use crate::bitmap::Bitmap;
use crate::model::generation_id::GenerationId;
use crate::model::ids::{HandlerId, NodeId};
use crate::model::mutants::Mutant;
use crate::model::state::{DiskState, Role};
use crate::replica::Resource;
use crate::replica::admin::handler::{Handler, describe_exit};
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::replica::node_set::NodeSet;
use crate::wire::copy_message::{CopyMessage, SessionTerms};

/// The replication of one volume from the Primary to this node.
#[derive(Clone, Copy, Debug)]
pub(super) struct CopySession {
    pub(super) peer: PeerIndex,
    pub(super) terms: SessionTerms,
    pub(super) stage: CopyStage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CopyStage {
    /// `before-resync-target` runs.
    Handler(HandlerId),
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

/// The start of a session.
impl Resource {
    /// True if this node has accepted a session of the peer for the volume.
    pub(super) fn is_copy_of(&self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        self.copies.volumes[volume]
            .session
            .as_ref()
            .is_some_and(|it| it.peer == peer && it.stage >= CopyStage::Exchanging)
    }

    pub(super) fn copy_stage(&self, volume: VolumeIndex) -> Option<CopyStage> {
        self.copies.volumes[volume].session.as_ref().map(|session| session.stage)
    }

    fn set_copy_stage(&mut self, volume: VolumeIndex, stage: CopyStage) {
        if let Some(session) = &mut self.copies.volumes[volume].session {
            session.stage = stage;
        }
        self.note_copy_change();
    }

    pub(super) fn on_begin_session(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        terms: SessionTerms,
    ) -> Result<(), Unexpected> {
        let copies = NodeSet(terms.copies);
        expect_that(copies.contains(terms.source) && copies.contains(self.settings.node_id) && terms.sectors > 0)?;
        expect_that(self.copies.volumes[volume].session.is_none_or(|session| session.peer != peer))?;
        expect_that(self.copies.peers[peer].volumes[volume].offer.replace(terms).is_none())
    }

    pub(super) fn settle_copy_session(&mut self, volume: VolumeIndex) {
        self.peers.indices().for_each(|peer| self.settle_offer(volume, peer));
        let Some(session) = self.copies.volumes[volume].session else { return };
        match session.stage {
            CopyStage::Sizing if !self.is_size_changing(volume) => self.commit_session(volume, session.terms),
            _ if self.is_committing(volume) => {}
            CopyStage::Committing => self.accept_session(volume, session),
            CopyStage::Marking => self.begin_copy_resync(volume, session.peer),
            CopyStage::Draining(end) => self.finish_when_drained(volume, session, end),
            CopyStage::Finishing => {
                self.run_handler(Handler::AfterResyncTarget, Some(volume), Some(session.peer));
                self.report_synced(volume, session.peer);
            }
            CopyStage::Synchronized => self.report_size_if_due(volume, session.peer),
            CopyStage::Handler(_) | CopyStage::Sizing | CopyStage::Exchanging | CopyStage::Resyncing => {}
        }
    }

    /// Begins the session that a peer has offered, refuses it, or lets it wait.
    fn settle_offer(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let (Some(terms), Some(view)) = (self.copies.peers[peer].volumes[volume].offer, &self.copies.view) else {
            return;
        };
        if terms.epoch > view.epoch {
            // The lowest accepted epoch survives a restart only through this node's own log.
            return;
        }
        let is_holder =
            view.holder.as_ref() == Some(&self.peers[peer].settings.name) || Mutant::AcceptOldSession.active();
        if !is_holder || terms.epoch < self.lowest_accepted_epoch() {
            return self.close_session(peer, "its grant has been superseded");
        }
        if let Some(other) = self.copies.volumes[volume].session {
            self.close_session(other.peer, "its grant has been superseded");
        }
        if self.role == Role::Primary || self.is_storing_promotion() || !self.is_quiet(volume, Some(peer)) {
            return self.copies.schedule.poll();
        }
        if !self.fits_terms(volume, terms) {
            return self.close_session(peer, "the local disk has changed since the Primary examined it");
        }
        self.copies.peers[peer].volumes[volume].offer = None;
        self.copies.volumes[volume].session = Some(CopySession { peer, terms, stage: CopyStage::Sizing });
        let becomes_inconsistent = !terms.is_required && is_consistent(self.volumes[volume].disk_state);
        let run = becomes_inconsistent.then(|| self.run_handler(Handler::BeforeResyncTarget, Some(volume), Some(peer)));
        match run.flatten() {
            Some(id) => self.set_copy_stage(volume, CopyStage::Handler(id)),
            None => self.take_session_size(volume, terms),
        }
    }

    /// True if nothing from an earlier session can still change the volume's data or size. The earlier connection of the
    /// `current` peer was drained before this one began.
    pub(super) fn is_quiet(&self, volume: VolumeIndex, current: Option<PeerIndex>) -> bool {
        self.peers.indices().all(|peer| Some(peer) == current || self.is_drained(peer))
            && !self.resync.may_write(volume)
            && !self.is_size_changing(volume)
    }

    /// True if the local disk is still the one whose `Status` the Primary has examined.
    fn fits_terms(&self, volume: VolumeIndex, terms: SessionTerms) -> bool {
        let state = &self.volumes[volume];
        let is_trusted = terms.is_compared && !terms.is_full && !Mutant::IgnoreUncomparedBitmap.active();
        self.own_generation(volume) == Some(terms.expected_generation)
            && state.disk.as_ref().is_some_and(|disk| disk.capacity() >= terms.sectors)
            && (is_consistent(state.disk_state) || !terms.is_required && !is_trusted)
            && (terms.is_full || self.copies.volumes[volume].invalidations.is_empty())
    }

    pub(in crate::replica) fn on_session_handler_ended(&mut self, id: HandlerId, exit: Option<u8>) {
        for volume in self.volumes.indices() {
            let session = self.copies.volumes[volume].session.filter(|it| it.stage == CopyStage::Handler(id));
            let Some(CopySession { peer, terms, .. }) = session else { continue };
            if exit == Some(0) {
                return self.take_session_size(volume, terms);
            }
            let reason = format!("the resync cannot begin: the before-resync-target handler {}", describe_exit(exit));
            self.abort_session(peer, &reason);
            self.copies.handler_failure = Some(reason);
        }
    }

    fn take_session_size(&mut self, volume: VolumeIndex, terms: SessionTerms) {
        self.copies.handler_failure = None;
        self.set_copy_stage(volume, CopyStage::Sizing);
        if terms.is_full || !is_consistent(self.volumes[volume].disk_state) {
            // The added space is marked and copied. An Inconsistent disk may be smaller because it was truncated.
            self.set_size(volume, terms.sectors, true);
        } else {
            // After a forced grant, this disk may lack space that the source has had data in all along.
            self.change_size(volume, terms.sectors, terms.must_merge && !Mutant::RegainedSpaceNotMarked.active());
        }
    }

    fn commit_session(&mut self, volume: VolumeIndex, terms: SessionTerms) {
        self.set_copy_stage(volume, CopyStage::Committing);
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
            self.end_invalidations(volume, &Ok(()));
        }
        self.send_copy_message(volume, peer, CopyMessage::Accepted);
        if terms.source == self.settings.node_id {
            return self.become_synchronized(volume);
        }
        self.set_copy_stage(volume, CopyStage::Exchanging);
        self.expect_bitmap(volume, peer, Incoming::PrimarySlot);
        if !terms.is_compared && !terms.is_full {
            self.begin_sending_slot(volume, peer, terms.source, self.blocks(volume))
                .expect("every other copy has a slot");
        }
    }
}

/// The resync, and the rest of a session.
impl Resource {
    /// Takes the Primary's slot, which has every block that differs from the source. The resync will change those blocks, so
    /// they are marked for every other copy too.
    pub(super) fn on_bitmap_of_primary(&mut self, volume: VolumeIndex, received: &Bitmap) {
        let Some(CopySession { terms, .. }) = self.copies.volumes[volume].session else { return };
        if let Some((bitmap, slot)) = self.local_disk(volume).slot_mut(terms.source) {
            bitmap.clear_all(slot);
        }
        let others = NodeSet(terms.copies).without(self.settings.node_id);
        let marked = if Mutant::TargetMarksOneSlot.active() { NodeSet::of(terms.source) } else { others };
        marked.iter().for_each(|node| self.merge_into_slot(volume, node, received));
        if received.count(0) == 0 {
            return self.end_copy_resync(volume);
        }
        self.set_copy_stage(volume, CopyStage::Marking);
        self.commit_metadata(volume, Change::default());
    }

    fn begin_copy_resync(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        self.set_copy_stage(volume, CopyStage::Resyncing);
        let rate = self.session_rate(volume, peer);
        if let Some(start) = self.with_syncer(volume, peer, |syncer, context| syncer.start_target(context, rate)) {
            start.log(&mut self.out);
        }
        self.refresh_view(volume, peer);
        self.with_syncer(volume, peer, |syncer, context| syncer.on_uuid_durable(context));
    }

    /// Handles the end of the copying, when the Primary has processed every acknowledgement.
    pub(in crate::replica) fn on_copy_resynced(&mut self, volume: VolumeIndex) {
        let Some(CopySession { peer, .. }) = self.copies.volumes[volume].session else { return };
        let summary = self.peers[peer].volumes[volume].resync.finish(self.out.now);
        summary.log_on_target(&mut self.out, self.volumes[volume].settings.number);
        if self.bits_left(volume, peer) > 0 {
            return self.abort_session(peer, "the resync could not copy every block");
        }
        self.write_cleared_bits(volume);
        self.end_copy_resync(volume);
    }

    fn end_copy_resync(&mut self, volume: VolumeIndex) {
        let Some(CopySession { peer, .. }) = self.copies.volumes[volume].session else { return };
        if is_consistent(self.volumes[volume].disk_state) {
            self.report_synced(volume, peer);
        } else {
            self.set_copy_stage(volume, CopyStage::Draining(self.copies.volumes[volume].received.next_number()));
        }
    }

    fn finish_when_drained(&mut self, volume: VolumeIndex, session: CopySession, end: u64) {
        if !self.copies.volumes[volume].received.is_done_before(end) {
            return self.copies.schedule.poll();
        }
        self.set_copy_stage(volume, CopyStage::Finishing);
        let disk = if self.is_synchronous(session) { DiskState::UpToDate } else { DiskState::Outdated };
        self.commit_metadata(volume, Change { generation: None, disk: Some(disk) });
    }

    /// True if the Primary waits for this copy, as far as this node knows.
    pub(super) fn is_synchronous(&self, session: CopySession) -> bool {
        let members = &self.copies.members;
        members.counted.contains(self.settings.node_id) || members.local.contains(self.node_of(session.peer))
    }

    fn report_synced(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        self.send_copy_message(volume, peer, CopyMessage::Synced);
        self.become_synchronized(volume);
    }

    fn become_synchronized(&mut self, volume: VolumeIndex) {
        self.set_copy_stage(volume, CopyStage::Synchronized);
        self.resync.crashed_copies.remove(&volume);
        self.copies.own_lag.on_synchronized(self.out.now);
        self.settle_secondary_disk(volume);
    }

    pub(super) fn on_generation(
        &mut self,
        volume: VolumeIndex,
        generation: GenerationId,
        copies: NodeSet,
    ) -> Result<(), Unexpected> {
        let session = self.copies.volumes[volume].session.ok_or(Unexpected)?;
        // A running resync needs the source's slot.
        let keeps_source = copies.contains(session.terms.source) || session.stage > CopyStage::Resyncing;
        expect_that(session.stage > CopyStage::Exchanging && keeps_source)?;
        self.assign_slots(volume, copies);
        self.commit_metadata(volume, Change { generation: Some(generation), disk: None });
        Ok(())
    }

    pub(super) fn on_bitmap_request(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        node: NodeId,
        blocks: u64,
    ) -> Result<(), Unexpected> {
        let is_sending = self.copies.peers[peer].volumes[volume].transfers.is_sending();
        expect_that(!is_sending && (1..=self.blocks(volume)).contains(&blocks))?;
        self.begin_sending_slot(volume, peer, node, blocks)
    }

    /// Ends the session of a link that has ended, if this node is its copy.
    pub(super) fn end_copy_session(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let state = &mut self.copies.volumes[volume];
        let Some(session) = state.session.take_if(|session| session.peer == peer) else { return };
        state.commits.cancel();
        state.growth.cancel();
        if session.stage == CopyStage::Synchronized && self.is_synchronous(session) {
            self.copies.own_lag.on_synchronized(self.peers[peer].connection.away_since().unwrap_or(self.out.now));
        }
        self.mark_received_writes(volume);
        // Only now, because this clears PRIMARY_IND once the marks are on the disk.
        self.refresh_superblock(volume);
    }
}

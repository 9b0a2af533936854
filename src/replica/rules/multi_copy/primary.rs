//! The Primary's side of a session.
//!
//! ```text
//! BeginSession ─▶ Offered ─ Accepted ─▶ (ReceivingBitmap) ─▶ SendingBitmap ─▶ Resyncing ─ Synced ─▶ Synchronized
//!                                                            └ every write is mirrored from here on
//! ```
//!
//! Invariants: the slot of a compared copy has every block in which that copy may differ from the source, apart from pending
//! writes. No bit is set for a copy while writes are mirrored to it. `Generation` follows the bitmap, so that a copy stores a
//! generation without a slot merge only after it has marked its differences in all slots.

mod clear_bits;

use std::time::Duration;

use shimai_bitmap::Bitmap;
use shimai_model::copies::DiskMatch;
use shimai_model::generation_id::GenerationId;
use shimai_model::ids::NodeId;
use shimai_model::mutants::Mutant;
use shimai_model::state::DiskState;
use shimai_model::time::Instant;
use shimai_wire::copy_message::{CopyMessage, SessionTerms};

use super::context::Context;
use super::exchange::Incoming;
use super::link::{is_attached, is_consistent};
use super::messages::Unexpected;
use super::role::Source;
use super::state::MultiCopyState;
use crate::Resource;
use crate::index::{PeerIndex, VolumeIndex};
use crate::node_set::NodeSet;
use crate::volume::Volume;

/// The first and the longest delay before a new session with a copy whose last one failed.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);

/// The Primary's replication of one volume to one copy.
#[derive(Debug)]
pub(super) struct PrimarySession {
    stage: Stage,
    /// The terms as they were sent, with the generation and the copies of the last `Generation`.
    terms: SessionTerms,
    /// The number of the first mirrored write, once writes are mirrored.
    first_write: Option<u64>,
    /// The copies about which a `ClearBits` is due.
    clear_due: NodeSet,
}

impl PrimarySession {
    pub(super) fn stage(&self) -> Stage {
        self.stage
    }

    pub(super) fn terms(&self) -> SessionTerms {
        self.terms
    }

    pub(super) fn first_write(&self) -> Option<u64> {
        self.first_write
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Offered,
    ReceivingBitmap,
    SendingBitmap,
    Resyncing,
    Synchronized,
}

/// What the Primary has learned about the copies of one volume in this period.
#[derive(Debug, Default)]
pub(super) struct Comparisons {
    compared: NodeSet,
    /// The copies whose slot on the source a diskless Primary has merged into its own.
    fetched: NodeSet,
    /// The copies whose full resync has begun and not ended.
    filling: NodeSet,
    /// True once a full resync has ended. That copy keeps every bit for the copies that are not compared.
    has_filled_copy: bool,
    /// While a resync runs, when bits are cleared next.
    clear_at: Option<Instant>,
}

impl Comparisons {
    pub(super) fn compared(&self) -> NodeSet {
        self.compared
    }

    /// Notes that the Primary's slot for this copy is complete.
    pub(super) fn on_compared(&mut self, node: NodeId) {
        self.compared.insert(node);
    }

    /// True if a diskless Primary needs no slot of its source for this copy.
    pub(super) fn has_slot_for(&self, node: NodeId) -> bool {
        (self.compared | self.fetched).contains(node)
    }

    pub(super) fn on_slot_fetched(&mut self, node: NodeId) {
        self.fetched.insert(node);
    }

    pub(super) fn on_source_changed(&mut self) {
        self.fetched = NodeSet::EMPTY;
    }

    /// Forgets the nodes that have left the copy set.
    pub(super) fn keep_only(&mut self, copies: NodeSet) {
        (self.compared, self.fetched, self.filling) =
            (self.compared & copies, self.fetched & copies, self.filling & copies);
    }
}

/// Delays the sessions of a copy that keeps failing or falling behind. Each session makes it Inconsistent for a while.
#[derive(Debug, Default)]
pub(super) struct Retry {
    not_before: Instant,
    delay: Duration,
    /// True if the current session is being closed because the link does not keep up.
    is_congested: bool,
}

impl Retry {
    pub(super) fn on_congested(&mut self) {
        self.is_congested = true;
    }

    fn on_session_ended(&mut self, now: Instant, was_synchronized: bool) {
        let has_failed = std::mem::take(&mut self.is_congested) || !was_synchronized;
        self.delay = if has_failed { (2 * self.delay).clamp(RETRY_DELAY_MIN, RETRY_DELAY_MAX) } else { Duration::ZERO };
        self.not_before = now + self.delay;
    }
}

/// Whether a session can begin with the disk that a copy reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Readiness {
    /// The copy has not reported its disk under this grant, is attaching it, or is still Primary.
    Unknown,
    Unusable(Obstacle),
    Ready {
        generation: GenerationId,
        is_full: bool,
        must_merge: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    NoDisk,
    TooSmall,
    Foreign,
    /// The disk lacks acknowledged writes, so the copy must leave the in-sync set before its resync.
    Incomplete,
}

impl MultiCopyState {
    pub(super) fn session(&self, volume: VolumeIndex, peer: PeerIndex) -> Option<&PrimarySession> {
        self.peers[peer].volumes[volume].session.as_ref()
    }

    pub(super) fn session_mut(&mut self, volume: VolumeIndex, peer: PeerIndex) -> Option<&mut PrimarySession> {
        self.peers[peer].volumes[volume].session.as_mut()
    }

    /// The stage of the slowest volume's session with the peer. All volumes have a session, or none.
    pub(super) fn slowest_stage(&self, peer: PeerIndex) -> Option<Stage> {
        self.volumes.indices().map(|volume| Some(self.session(volume, peer)?.stage)).min().flatten()
    }

    pub(super) fn is_synchronized(&self, peer: PeerIndex) -> bool {
        self.slowest_stage(peer) == Some(Stage::Synchronized)
    }

    /// The copies whose sessions have all reached `stage`.
    pub(super) fn copies_at(&self, stage: Stage) -> NodeSet {
        let has_reached = |peer: &PeerIndex| self.peers[*peer].is_member && self.slowest_stage(*peer) >= Some(stage);
        self.peers.indices().filter(has_reached).map(|peer| self.node_of(peer)).collect()
    }

    /// True if the copy is in the in-sync set, or the manager may have proposed that.
    fn must_stay_consistent(&self, peer: PeerIndex) -> bool {
        let members = &self.members;
        let node = self.node_of(peer);
        members.counted.contains(node) || members.required.contains(node) && !self.peers[peer].has_joined_behind
    }

    /// How the generation in a peer's `Status` relates to the grant record.
    pub(super) fn classify_peer(&self, local: &Volume, volume: VolumeIndex, peer: PeerIndex) -> Option<DiskMatch> {
        let status = self.peers[peer].volumes[volume].status.filter(|status| is_attached(status.disk))?;
        let number = local.settings.number.0;
        let name = &self.peers[peer].name;
        Some(self.view.as_ref()?.generations.classify(number, name, status.generation))
    }

    /// True if the peer has reported its disks under the latest grant. An earlier `Status` may have been delayed while
    /// another Primary changed the disk, and would make a good copy look reverted, blank or Inconsistent.
    pub(super) fn has_current_status(&self, peer: PeerIndex) -> bool {
        let epoch = self.view.as_ref().map_or(0, |view| view.epoch);
        self.peers[peer].volumes.iter().all(|at| at.status.is_some_and(|status| status.epoch >= epoch))
    }

    pub(super) fn readiness(&self, local: &Volume, volume: VolumeIndex, peer: PeerIndex) -> Readiness {
        let state = &self.peers[peer];
        let is_known = !state.is_primary && self.has_current_status(peer);
        let status = state.volumes[volume].status.filter(|it| is_known && it.disk != DiskState::Attaching);
        let (Some(status), Some(view)) = (status, &self.view) else { return Readiness::Unknown };
        let (is_full, must_merge) = match self.classify_peer(local, volume, peer) {
            None => return Readiness::Unusable(Obstacle::NoDisk),
            _ if status.capacity < local.device_sectors => {
                return Readiness::Unusable(Obstacle::TooSmall);
            }
            _ if status.wants_full_resync => (true, false),
            Some(DiskMatch::Blank | DiskMatch::Old) => (true, false),
            Some(DiskMatch::Current(number)) => (false, number < view.generations.merge_number),
            Some(_) => return Readiness::Unusable(Obstacle::Foreign),
        };
        let node = self.node_of(peer);
        let lacks_writes = self.has_peer_lost_cache(peer) && self.source_node().is_some_and(|source| source != node);
        if self.members.required.contains(node) && (is_full || !is_consistent(status.disk) || lacks_writes) {
            return Readiness::Unusable(Obstacle::Incomplete);
        }
        Readiness::Ready {
            generation: status.generation,
            is_full,
            must_merge: must_merge && !Mutant::SkipSlotMerge.active(),
        }
    }

    /// Sends `BeginSession` to a copy that is ready.
    pub(super) fn begin_session(&mut self, cx: &mut Context<'_>, volume: VolumeIndex, peer: PeerIndex, source: NodeId) {
        let Readiness::Ready { generation: expected_generation, is_full, must_merge } =
            self.readiness(&cx.volumes[volume], volume, peer)
        else {
            return;
        };
        let Some(epoch) = self.period.as_ref().map(|period| period.epoch) else { return };
        let node = self.node_of(peer);
        if is_full && !Mutant::BlankDiskTakenAsCompared.active() {
            if let Some((bitmap, slot)) = cx.local_disk(volume).slot_mut(node) {
                bitmap.set_all(slot);
            }
            let comparisons = &mut self.volumes[volume].comparisons;
            comparisons.compared.remove(node);
            comparisons.filling.insert(node);
        }
        let state = &self.volumes[volume];
        // Until then the copy's own marks may be the only record of a write that it has and the source lacks.
        let is_retired = state.writes.is_retired_before(self.peers[peer].volumes[volume].ended_at);
        // An Inconsistent disk may have been damaged since, which only its own bitmap shows.
        let is_intact = is_full || self.peers[peer].volumes[volume].status.is_some_and(|it| is_consistent(it.disk));
        let is_compared = state.comparisons.compared.contains(node)
            && is_intact
            && (is_retired || Mutant::TrustCopyBeforeRetire.active());
        let terms = SessionTerms {
            epoch,
            expected_generation,
            generation: self.current_generation(&cx.volumes[volume]),
            sectors: cx.volumes[volume].device_sectors,
            source,
            copies: self.members.copies.0,
            is_required: self.must_stay_consistent(peer),
            is_full,
            must_merge,
            is_compared: is_compared || Mutant::IgnoreUncomparedBitmap.active(),
        };
        let session = PrimarySession { stage: Stage::Offered, terms, first_write: None, clear_due: NodeSet::EMPTY };
        self.peers[peer].volumes[volume].session = Some(session);
        self.update_extent_limit(&cx.volumes[volume], volume);
        cx.send_copy_message(volume, peer, CopyMessage::BeginSession(terms));
        self.note_change(cx.out);
    }

    pub(super) fn on_session_accepted(
        &mut self,
        cx: &mut Context<'_>,
        volume: VolumeIndex,
        peer: PeerIndex,
    ) -> Result<(), Unexpected> {
        let node = self.node_of(peer);
        let next_write = self.volumes[volume].writes.next_number();
        let session = self.session_mut(volume, peer).filter(|it| it.stage == Stage::Offered).ok_or(Unexpected)?;
        if session.terms.source == node {
            (session.stage, session.first_write) = (Stage::Synchronized, Some(next_write));
            self.on_source_accepted(cx.out, peer);
        } else if session.terms.is_compared || session.terms.is_full {
            return self.begin_mirroring(cx, volume, peer);
        } else {
            session.stage = Stage::ReceivingBitmap;
            self.peers[peer].volumes[volume].transfers.expect_bitmap(
                &cx.volumes[volume],
                &cx.peers[peer],
                Incoming::CopySlot,
            );
        }
        Ok(())
    }

    pub(super) fn on_bitmap_of_copy(
        &mut self,
        cx: &mut Context<'_>,
        volume: VolumeIndex,
        peer: PeerIndex,
        bitmap: &Bitmap,
    ) -> Result<(), Unexpected> {
        cx.local_disk(volume).merge_into_slot(self.node_of(peer), bitmap);
        self.begin_mirroring(cx, volume, peer)
    }

    /// Mirrors every further write to a copy whose slot is complete, and sends it that slot.
    fn begin_mirroring(
        &mut self,
        cx: &mut Context<'_>,
        volume: VolumeIndex,
        peer: PeerIndex,
    ) -> Result<(), Unexpected> {
        let node = self.node_of(peer);
        let state = &mut self.volumes[volume];
        let session = self.peers[peer].volumes[volume].session.as_mut().ok_or(Unexpected)?;
        (session.stage, session.first_write) = (Stage::SendingBitmap, Some(state.writes.next_number()));
        state.comparisons.compared.insert(node);
        self.send_suspects(cx, volume, peer);
        self.begin_sending_slot(cx, volume, peer, node, cx.volumes[volume].blocks())
    }

    /// Sends the record's generation and copies, if the copy has others.
    fn send_generation(&mut self, cx: &mut Context<'_>, volume: VolumeIndex, peer: PeerIndex) {
        let generation = self.current_generation(&cx.volumes[volume]);
        let copies = self.members.copies.0;
        let Some(session) = self.session_mut(volume, peer).filter(|it| it.stage >= Stage::Resyncing) else { return };
        if (session.terms.generation, session.terms.copies) != (generation, copies) {
            (session.terms.generation, session.terms.copies) = (generation, copies);
            cx.send_copy_message(volume, peer, CopyMessage::Generation { generation, copies });
        }
    }

    /// Removes the sessions of a link that has ended. Its unconfirmed writes are still in their epochs.
    pub(super) fn end_primary_sessions(&mut self, cx: &mut Context<'_>, peer: PeerIndex) {
        let Some(stage) = self.slowest_stage(peer) else { return };
        let now = cx.out.now;
        let state = &mut self.peers[peer];
        state.retry.on_session_ended(now, stage == Stage::Synchronized);
        if stage == Stage::Synchronized {
            state.current_until = Some(cx.peers[peer].log.oldest().unwrap_or(now));
        }
        for volume in self.volumes.indices() {
            let at = &mut self.peers[peer].volumes[volume];
            if at.session.take().is_some_and(|session| session.first_write.is_some()) {
                at.ended_at = self.volumes[volume].writes.next_number();
            }
            self.update_extent_limit(&cx.volumes[volume], volume);
            self.abort_grow(cx.out, &cx.volumes[volume], volume, peer);
            let node = self.node_of(peer);
            self.with_verify(cx, volume, |verify, cx| verify.on_session_ended(cx, node, peer));
        }
    }

    /// The node whose copy this Primary reads.
    pub(super) fn source_node(&self) -> Option<NodeId> {
        match self.period.as_ref()?.source {
            Source::Local => Some(self.node_id),
            Source::Peer(peer) => Some(self.node_of(peer)),
            Source::Choosing { .. } | Source::Starting(_) | Source::Returning(_) | Source::Lost => None,
        }
    }
}

/// The start of a session.
impl Resource {
    pub(super) fn settle_primary_sessions(&mut self) {
        if self.rules.copies().source_node().is_none() {
            return;
        }
        for volume in self.volumes.indices() {
            self.store_current_generation(volume);
            self.peers
                .indices()
                .for_each(|peer| self.with_copies(|copies, cx| copies.send_generation(cx, volume, peer)));
        }
        for peer in self.peers.indices() {
            let is_marked = |volume| self.volumes[volume].bits_left(self.rules.copies().node_of(peer)) > 0;
            if self.rules.copies().is_synchronized(peer) && self.volumes.indices().any(is_marked) {
                self.abort_session(peer, "blocks were marked for it after its resync");
            }
            self.begin_sessions_if_ready(peer);
            if self.rules.copies().awaits_retirement(peer) {
                // The report changes when those writes are retired.
                self.rules.copies_mut().schedule.poll();
            }
        }
    }

    fn begin_sessions_if_ready(&mut self, peer: PeerIndex) {
        let copies = self.rules.copies_mut();
        let node = copies.node_of(peer);
        let members = copies.members;
        let is_wanted = copies.peers[peer].is_member && (members.others - members.offline).contains(node);
        let is_ready = |volume| {
            matches!(copies.readiness(&self.volumes[volume], volume, peer), Readiness::Ready { .. })
                && !copies.volumes[volume].growth.is_resize_running()
        };
        if !is_wanted || copies.slowest_stage(peer).is_some() || !self.volumes.indices().all(is_ready) {
            return;
        }
        if self.commands.demotion.is_some() && !copies.is_awaited(peer) {
            return copies.schedule.poll();
        }
        let not_before = copies.peers[peer].retry.not_before;
        if !members.required.contains(node) && !copies.schedule.is_reached(self.out.now, not_before) {
            return;
        }
        let Some(source) = copies.source_node() else { return };
        self.with_copies(|copies, cx| {
            if copies.fetch_source_slots(cx, peer) {
                copies.volumes.indices().for_each(|volume| copies.begin_session(cx, volume, peer, source));
            }
        });
    }

    /// Starts serving the resync when the last packet of the Primary's slot is queued.
    pub(super) fn on_slot_sent(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let Some(session) = self.rules.copies_mut().session_mut(volume, peer) else { return };
        session.stage = Stage::Resyncing;
        self.with_syncer(volume, peer, |syncer, context| syncer.start_session_source(context));
        self.refresh_view(volume, peer);
        self.rules.note_change(&mut self.out);
    }
}

/// The rest of a session.
impl Resource {
    pub(super) fn on_synced(&mut self, volume: VolumeIndex, peer: PeerIndex) -> Result<(), Unexpected> {
        let node = self.rules.copies().node_of(peer);
        let others = self.rules.copies().members.others;
        let has_bits = self.volumes[volume].bits_left(node) > 0;
        let session = self
            .rules
            .copies_mut()
            .session_mut(volume, peer)
            .filter(|it| it.stage == Stage::Resyncing && !has_bits)
            .ok_or(Unexpected)?;
        (session.stage, session.clear_due) = (Stage::Synchronized, others);
        if self.rules.copies().is_synchronized(peer) {
            self.rules.copies_mut().peers[peer].has_joined_behind = false;
        }
        let summary = self.peers[peer].volumes[volume].resync.finish(self.out.now);
        summary.log_on_source(&mut self.out, self.volumes[volume].settings.number);
        self.abort_source_reads(volume, peer);
        self.volumes[volume].write_cleared_bits(&mut self.out);
        let comparisons = &mut self.rules.copies_mut().volumes[volume].comparisons;
        comparisons.has_filled_copy |= comparisons.filling.contains(node);
        comparisons.filling.remove(node);
        self.rules.copies_mut().schedule_clear_bits(&mut self.out, volume, NodeSet::of(node));
        self.refresh_view(volume, peer);
        Ok(())
    }

    /// Closes the sessions that a new view no longer allows.
    pub(super) fn close_unwanted_sessions(&mut self) {
        let members = self.rules.copies().members;
        for peer in self.peers.indices() {
            let Some(session) = self.rules.copies().peers[peer].volumes.iter().find_map(|at| at.session.as_ref())
            else {
                continue;
            };
            let node = self.rules.copies().node_of(peer);
            // A copy outside the in-sync set must not pass for consistent while its resync runs.
            let is_dropped = session.terms.is_required
                && !members.required.contains(node)
                && !self.rules.copies().is_synchronized(peer);
            if members.offline.contains(node) {
                self.abort_session(peer, "the cluster has lost this node");
            } else if is_dropped || !members.others.contains(node) {
                self.close_session(peer, "its copy has left the in-sync set");
            }
        }
    }

    /// Closes every session that `is_closed` selects.
    pub(super) fn close_sessions(&mut self, reason: &str, is_closed: impl Fn(&MultiCopyState, PeerIndex) -> bool) {
        for peer in self.peers.indices() {
            if self.rules.copies().slowest_stage(peer).is_some() && is_closed(self.rules.copies(), peer) {
                self.close_session(peer, reason);
            }
        }
    }
}

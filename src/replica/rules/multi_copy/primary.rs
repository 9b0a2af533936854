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

use std::time::Duration;

use super::exchange::Incoming;
use super::link::{is_attached, is_consistent};
use super::messages::Unexpected;
use super::role::Source;
use crate::bitmap::Bitmap;
use crate::model::copies::DiskMatch;
use crate::model::generation_id::GenerationId;
use crate::model::ids::NodeId;
use crate::model::mutants::Mutant;
use crate::model::state::DiskState;
use crate::model::time::Instant;
use crate::replica::Resource;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::replica::node_set::NodeSet;
use crate::wire::copy_message::{CopyMessage, SessionTerms};

/// The first and the longest delay before a new session with a copy whose last one failed.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);

/// The Primary's replication of one volume to one copy.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) stage: Stage,
    /// The terms as they were sent, with the generation and the copies of the last `Generation`.
    pub(super) terms: SessionTerms,
    /// The number of the first mirrored write, once writes are mirrored.
    pub(super) first_write: Option<u64>,
    /// The copies about which a `ClearBits` is due.
    pub(super) clear_due: NodeSet,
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
    pub(super) compared: NodeSet,
    /// The copies whose slot on the source a diskless Primary has merged into its own.
    pub(super) fetched: NodeSet,
    /// The copies whose full resync has begun and not ended.
    filling: NodeSet,
    /// True once a full resync has ended. That copy keeps every bit for the copies that are not compared.
    pub(super) has_filled_copy: bool,
    /// While a resync runs, when bits are cleared next.
    pub(super) clear_at: Option<Instant>,
}

impl Comparisons {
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
    pub(super) is_congested: bool,
}

impl Retry {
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

/// Queries.
impl Resource {
    pub(super) fn session(&self, volume: VolumeIndex, peer: PeerIndex) -> Option<&Session> {
        self.copies.peers[peer].volumes[volume].session.as_ref()
    }

    pub(super) fn session_mut(&mut self, volume: VolumeIndex, peer: PeerIndex) -> Option<&mut Session> {
        self.copies.peers[peer].volumes[volume].session.as_mut()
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
        let has_reached =
            |peer: &PeerIndex| self.copies.peers[*peer].is_member && self.slowest_stage(*peer) >= Some(stage);
        self.peers.indices().filter(has_reached).map(|peer| self.node_of(peer)).collect()
    }

    /// True if the copy is in the in-sync set, or the manager may have proposed that.
    fn must_stay_consistent(&self, peer: PeerIndex) -> bool {
        let (members, node) = (&self.copies.members, self.node_of(peer));
        members.counted.contains(node) || members.required.contains(node) && !self.copies.peers[peer].has_joined_behind
    }

    /// How the generation in a peer's `Status` relates to the grant record.
    pub(super) fn classify_peer(&self, volume: VolumeIndex, peer: PeerIndex) -> Option<DiskMatch> {
        let status = self.copies.peers[peer].volumes[volume].status.filter(|status| is_attached(status.disk))?;
        let (number, name) = (self.volumes[volume].settings.number.0, &self.peers[peer].settings.name);
        Some(self.copies.view.as_ref()?.generations.classify(number, name, status.generation))
    }

    /// True if the peer has reported its disks under the latest grant. An earlier `Status` may have been delayed while
    /// another Primary changed the disk, and would make a good copy look reverted, blank or Inconsistent.
    pub(super) fn has_current_status(&self, peer: PeerIndex) -> bool {
        let epoch = self.copies.view.as_ref().map_or(0, |view| view.epoch);
        self.copies.peers[peer].volumes.iter().all(|at| at.status.is_some_and(|status| status.epoch >= epoch))
    }

    pub(super) fn readiness(&self, volume: VolumeIndex, peer: PeerIndex) -> Readiness {
        let state = &self.copies.peers[peer];
        let is_known = !state.is_primary && self.has_current_status(peer);
        let status = state.volumes[volume].status.filter(|it| is_known && it.disk != DiskState::Attaching);
        let (Some(status), Some(view)) = (status, &self.copies.view) else { return Readiness::Unknown };
        let (is_full, must_merge) = match self.classify_peer(volume, peer) {
            None => return Readiness::Unusable(Obstacle::NoDisk),
            _ if status.capacity < self.volumes[volume].device_sectors => {
                return Readiness::Unusable(Obstacle::TooSmall);
            }
            _ if status.wants_full_resync => (true, false),
            Some(DiskMatch::Blank | DiskMatch::Old) => (true, false),
            Some(DiskMatch::Current(number)) => (false, number < view.generations.merge_number),
            Some(_) => return Readiness::Unusable(Obstacle::Foreign),
        };
        if self.copies.members.required.contains(self.node_of(peer)) && (is_full || !is_consistent(status.disk)) {
            return Readiness::Unusable(Obstacle::Incomplete);
        }
        Readiness::Ready {
            generation: status.generation,
            is_full,
            must_merge: must_merge && !Mutant::SkipSlotMerge.active(),
        }
    }
}

/// The start of a session.
impl Resource {
    pub(super) fn settle_primary_sessions(&mut self) {
        if self.source_node().is_none() {
            return;
        }
        for volume in self.volumes.indices() {
            self.store_current_generation(volume);
            self.peers.indices().for_each(|peer| self.send_generation(volume, peer));
        }
        for peer in self.peers.indices() {
            let is_marked = |volume| self.volumes[volume].bits_left(self.node_of(peer)) > 0;
            if self.is_synchronized(peer) && self.volumes.indices().any(is_marked) {
                self.abort_session(peer, "blocks were marked for it after its resync");
            }
            self.begin_sessions_if_ready(peer);
            if self.awaits_retirement(peer) {
                // The report changes when those writes are retired.
                self.copies.schedule.poll();
            }
        }
    }

    fn begin_sessions_if_ready(&mut self, peer: PeerIndex) {
        let (node, members) = (self.node_of(peer), self.copies.members);
        let is_wanted = self.copies.peers[peer].is_member && (members.others - members.offline).contains(node);
        let is_ready =
            |volume| matches!(self.readiness(volume, peer), Readiness::Ready { .. }) && !self.is_resize_running(volume);
        if !is_wanted || self.slowest_stage(peer).is_some() || !self.volumes.indices().all(is_ready) {
            return;
        }
        if self.commands.demotion.is_some() && !self.is_awaited(peer) {
            return self.copies.schedule.poll();
        }
        let not_before = self.copies.peers[peer].retry.not_before;
        if !members.required.contains(node) && !self.copies.schedule.is_reached(self.out.now, not_before) {
            return;
        }
        if let Some(source) = self.source_node()
            && self.fetch_source_slots(peer)
        {
            self.volumes.indices().for_each(|volume| self.begin_session(volume, peer, source));
        }
    }

    /// Sends `BeginSession` to a copy that is ready.
    pub(super) fn begin_session(&mut self, volume: VolumeIndex, peer: PeerIndex, source: NodeId) {
        let Readiness::Ready { generation: expected_generation, is_full, must_merge } = self.readiness(volume, peer)
        else {
            return;
        };
        let Some(epoch) = self.copies.period.as_ref().map(|period| period.epoch) else { return };
        let node = self.node_of(peer);
        if is_full && !Mutant::BlankDiskTakenAsCompared.active() {
            if let Some((bitmap, slot)) = self.local_disk(volume).slot_mut(node) {
                bitmap.set_all(slot);
            }
            let comparisons = &mut self.copies.volumes[volume].comparisons;
            comparisons.compared.remove(node);
            comparisons.filling.insert(node);
        }
        let state = &self.copies.volumes[volume];
        // Until then the copy's own marks may be the only record of a write that it has and the source lacks.
        let is_retired = state.writes.is_retired_before(self.copies.peers[peer].volumes[volume].ended_at);
        // An Inconsistent disk may have been damaged since, which only its own bitmap shows.
        let is_intact =
            is_full || self.copies.peers[peer].volumes[volume].status.is_some_and(|it| is_consistent(it.disk));
        let is_compared = state.comparisons.compared.contains(node)
            && is_intact
            && (is_retired || Mutant::TrustCopyBeforeRetire.active());
        let terms = SessionTerms {
            epoch,
            expected_generation,
            generation: self.current_generation(volume),
            sectors: self.volumes[volume].device_sectors,
            source,
            copies: self.copies.members.copies.0,
            is_required: self.must_stay_consistent(peer),
            is_full,
            must_merge,
            is_compared: is_compared || Mutant::IgnoreUncomparedBitmap.active(),
        };
        let session = Session { stage: Stage::Offered, terms, first_write: None, clear_due: NodeSet::EMPTY };
        self.copies.peers[peer].volumes[volume].session = Some(session);
        self.update_extent_limit(volume);
        self.send_copy_message(volume, peer, CopyMessage::BeginSession(terms));
        self.note_copy_change();
    }

    pub(super) fn on_session_accepted(&mut self, volume: VolumeIndex, peer: PeerIndex) -> Result<(), Unexpected> {
        let (node, next_write) = (self.node_of(peer), self.copies.volumes[volume].writes.next_number());
        let session = self.session_mut(volume, peer).filter(|it| it.stage == Stage::Offered).ok_or(Unexpected)?;
        if session.terms.source == node {
            (session.stage, session.first_write) = (Stage::Synchronized, Some(next_write));
            self.on_source_accepted(peer);
        } else if session.terms.is_compared || session.terms.is_full {
            return self.begin_mirroring(volume, peer);
        } else {
            session.stage = Stage::ReceivingBitmap;
            self.expect_bitmap(volume, peer, Incoming::CopySlot);
        }
        Ok(())
    }

    pub(super) fn on_bitmap_of_copy(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        bitmap: &Bitmap,
    ) -> Result<(), Unexpected> {
        self.merge_into_slot(volume, self.node_of(peer), bitmap);
        self.begin_mirroring(volume, peer)
    }

    /// Mirrors every further write to a copy whose slot is complete, and sends it that slot.
    fn begin_mirroring(&mut self, volume: VolumeIndex, peer: PeerIndex) -> Result<(), Unexpected> {
        let node = self.node_of(peer);
        let state = &mut self.copies.volumes[volume];
        let session = self.copies.peers[peer].volumes[volume].session.as_mut().ok_or(Unexpected)?;
        (session.stage, session.first_write) = (Stage::SendingBitmap, Some(state.writes.next_number()));
        state.comparisons.compared.insert(node);
        self.begin_sending_slot(volume, peer, node, self.blocks(volume))
    }

    /// Starts serving the resync when the last packet of the Primary's slot is queued.
    pub(super) fn on_slot_sent(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let Some(session) = self.session_mut(volume, peer) else { return };
        session.stage = Stage::Resyncing;
        self.with_syncer(volume, peer, |syncer, context| syncer.start_session_source(context));
        self.refresh_view(volume, peer);
        self.note_copy_change();
    }
}

/// The rest of a session.
impl Resource {
    pub(super) fn on_synced(&mut self, volume: VolumeIndex, peer: PeerIndex) -> Result<(), Unexpected> {
        let (node, others) = (self.node_of(peer), self.copies.members.others);
        let has_bits = self.volumes[volume].bits_left(node) > 0;
        let session =
            self.session_mut(volume, peer).filter(|it| it.stage == Stage::Resyncing && !has_bits).ok_or(Unexpected)?;
        (session.stage, session.clear_due) = (Stage::Synchronized, others);
        if self.is_synchronized(peer) {
            self.copies.peers[peer].has_joined_behind = false;
        }
        let summary = self.peers[peer].volumes[volume].resync.finish(self.out.now);
        summary.log_on_source(&mut self.out, self.volumes[volume].settings.number);
        self.abort_source_reads(volume, peer);
        self.write_cleared_bits(volume);
        let comparisons = &mut self.copies.volumes[volume].comparisons;
        comparisons.has_filled_copy |= comparisons.filling.contains(node);
        comparisons.filling.remove(node);
        self.schedule_clear_bits(volume, NodeSet::of(node));
        self.refresh_view(volume, peer);
        Ok(())
    }

    /// Sends the record's generation and copies, if the copy has others.
    fn send_generation(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let (generation, copies) = (self.current_generation(volume), self.copies.members.copies.0);
        let Some(session) = self.session_mut(volume, peer).filter(|it| it.stage >= Stage::Resyncing) else { return };
        if (session.terms.generation, session.terms.copies) != (generation, copies) {
            (session.terms.generation, session.terms.copies) = (generation, copies);
            self.send_copy_message(volume, peer, CopyMessage::Generation { generation, copies });
        }
    }

    /// Closes the sessions that a new view no longer allows.
    pub(super) fn close_unwanted_sessions(&mut self) {
        let members = self.copies.members;
        for peer in self.peers.indices() {
            let Some(session) = self.copies.peers[peer].volumes.iter().find_map(|at| at.session.as_ref()) else {
                continue;
            };
            let node = self.node_of(peer);
            // A copy outside the in-sync set must not pass for consistent while its resync runs.
            let is_dropped =
                session.terms.is_required && !members.required.contains(node) && !self.is_synchronized(peer);
            if members.offline.contains(node) {
                self.abort_session(peer, "the cluster has lost this node");
            } else if is_dropped || !members.others.contains(node) {
                self.close_session(peer, "its copy has left the in-sync set");
            }
        }
    }

    /// Closes every session that `is_closed` selects.
    pub(super) fn close_sessions(&mut self, reason: &str, is_closed: impl Fn(&Self, PeerIndex) -> bool) {
        for peer in self.peers.indices() {
            if self.slowest_stage(peer).is_some() && is_closed(self, peer) {
                self.close_session(peer, reason);
            }
        }
    }

    /// Removes the sessions of a link that has ended. Its unconfirmed writes are still in their epochs.
    pub(super) fn end_primary_sessions(&mut self, peer: PeerIndex) {
        let Some(stage) = self.slowest_stage(peer) else { return };
        let (now, state) = (self.out.now, &mut self.copies.peers[peer]);
        state.retry.on_session_ended(now, stage == Stage::Synchronized);
        if stage == Stage::Synchronized {
            state.current_until = Some(self.peers[peer].log.oldest().unwrap_or(now));
        }
        for volume in self.volumes.indices() {
            let at = &mut self.copies.peers[peer].volumes[volume];
            if at.session.take().is_some_and(|session| session.first_write.is_some()) {
                at.ended_at = self.copies.volumes[volume].writes.next_number();
            }
            self.update_extent_limit(volume);
            self.abort_grow(volume, peer);
            self.drop_findings_with(volume, peer);
        }
    }

    /// The node whose copy this Primary reads.
    pub(super) fn source_node(&self) -> Option<NodeId> {
        match self.copies.period.as_ref()?.source {
            Source::Local => Some(self.settings.node_id),
            Source::Peer(peer) => Some(self.node_of(peer)),
            Source::Choosing { .. } | Source::Starting(_) | Source::Lost => None,
        }
    }
}

//! A Primary without a disk. It reads one copy of the in-sync set, its *source*, and keeps its bitmap slots in memory.
//!
//! The slots begin empty. Before the first session with another copy, the Primary adds the source's slot for that copy, so
//! that its own has what a Primary on the source's disk would have.
//!
//! Invariant: a resync does not outlive its source. When another copy replaces the source, every session that is not
//! synchronized is closed in the same step, because its copy clears the slot of the former one.

use std::time::Duration;

use shimai_bitmap::Bitmap;
use shimai_model::copies::DiskMatch;
use shimai_model::ids::NodeId;
use shimai_model::mutants::Mutant;
use shimai_wire::copy_message::CopyMessage;

use super::context::Context;
use super::exchange::Incoming;
use super::link::is_consistent;
use super::members::node_id_of;
use super::primary::Readiness;
use super::role::Source;
use super::state::MultiCopyState;
use crate::Resource;
use crate::action::LogLevel;
use crate::disk::slots::MemoryMarks;
use crate::index::{PeerIndex, VolumeIndex};
use crate::output::Output;
use crate::volume::Volumes;

/// How long a diskless Primary waits for a better source that is online. One that has restarted may have lost its cache.
pub(super) const SOURCE_WAIT: Duration = Duration::from_secs(1);

impl MultiCopyState {
    /// The peer whose copy this diskless Primary reads.
    pub(crate) fn source_peer(&self) -> Option<PeerIndex> {
        match self.period.as_ref()?.source {
            Source::Peer(peer) => Some(peer),
            _ => None,
        }
    }

    pub(super) fn set_source(&mut self, out: &mut Output, source: Source) {
        if let Some(period) = &mut self.period {
            period.source = source;
        }
        self.note_change(out);
    }

    /// The online members of the in-sync set in this site, best first.
    pub(super) fn source_candidates(&self) -> impl Iterator<Item = PeerIndex> {
        let members = &self.members;
        let usable = (members.counted & members.local & members.others) - members.offline;
        let nodes = self.view.iter().flat_map(|view| view.sources.iter().filter_map(|node| node_id_of(view, node)));
        nodes.filter(move |node| usable.contains(*node)).filter_map(|node| self.peer_of(node))
    }

    /// True if the peer reports a consistent disk with a current generation for every volume, and no member has more writes.
    pub(super) fn has_current_disks(&self, volumes: &Volumes, peer: PeerIndex) -> bool {
        !self.is_peer_superseded(volumes, peer)
            && self.peers[peer].volumes.entries().all(|(volume, at)| {
                at.status.is_some_and(|status| is_consistent(status.disk))
                    && matches!(self.classify_peer(&volumes[volume], volume, peer), Some(DiskMatch::Current(_)))
            })
    }

    pub(super) fn choose_source(&mut self, cx: &mut Context<'_>) {
        let Some(Source::Choosing { until }) = self.period.as_ref().map(|period| period.source) else { return };
        let is_ready = |peer: &PeerIndex| {
            let state = &self.peers[*peer];
            let is_invalidated = state.volumes.iter().filter_map(|at| at.status).any(|status| status.wants_full_resync);
            self.has_current_status(*peer)
                && self.has_current_disks(cx.volumes, *peer)
                && !state.is_primary
                && !is_invalidated
                && self.has_inherited_writes(cx, *peer)
                && self.can_resync_own_disks(cx.volumes, *peer)
        };
        let Some(peer) = self.source_candidates().find(is_ready) else { return };
        let is_best = self.source_candidates().next() == Some(peer);
        if !is_best && !self.schedule.is_reached(cx.out.now, until) {
            return;
        }
        self.set_source(cx.out, Source::Starting(peer));
        for volume in self.volumes.indices() {
            let status = self.peers[peer].volumes[volume].status;
            cx.volumes[volume].device_sectors = status.map_or(0, |status| status.sectors.min(status.capacity));
            cx.volumes[volume].memory_marks = Some(MemoryMarks::new(cx.volumes[volume].blocks(), self.members.copies));
            self.begin_session(cx, volume, peer, self.node_of(peer));
        }
    }

    /// Takes the chosen copy as the source once it has accepted the session of every volume.
    pub(super) fn on_source_accepted(&mut self, out: &mut Output, peer: PeerIndex) {
        if self.awaits_source() {
            self.note_change(out);
        } else if self.is_synchronized(peer) {
            let node = self.node_of(peer);
            self.volumes.iter_mut().for_each(|volume| volume.comparisons.on_compared(node));
            self.earlier.inherited = None;
            self.read_from(out, peer);
        }
    }

    pub(super) fn read_from(&mut self, out: &mut Output, peer: PeerIndex) {
        self.set_source(out, Source::Peer(peer));
        self.volumes.iter_mut().for_each(|volume| volume.comparisons.on_source_changed());
        out.log(LogLevel::Info, format!("this node reads the copy on {}", self.peers[peer].name));
    }

    /// The copy that could replace the source now.
    pub(super) fn next_source(&self) -> Option<PeerIndex> {
        self.source_candidates().find(|peer| self.is_synchronized(*peer) && Some(*peer) != self.source_peer())
    }

    /// Requests the source's slots for a copy that is not compared. Returns true when no volume needs one.
    pub(super) fn fetch_source_slots(&mut self, cx: &mut Context<'_>, peer: PeerIndex) -> bool {
        let Some(source) = self.source_peer() else { return true };
        let node = self.node_of(peer);
        let mut has_all = true;
        for volume in self.volumes.indices() {
            let is_full =
                matches!(self.readiness(&cx.volumes[volume], volume, peer), Readiness::Ready { is_full: true, .. });
            has_all &= is_full
                || self.fetch_source_slot(cx, volume, source, node)
                    && self.fetch_slots_for_healing(cx, volume, source, node);
        }
        has_all
    }

    /// Requests the source's slots for all copies, also absent ones, before the first catch-up of `target` overwrites blocks.
    /// Returns true when none is needed any more.
    ///
    /// After a crash, the target can heal a block of the source only if that block is marked for all copies. With an
    /// incomplete slot, the catch-up would replace the target's good data by the source's rot.
    fn fetch_slots_for_healing(
        &mut self,
        cx: &mut Context<'_>,
        volume: VolumeIndex,
        source: PeerIndex,
        target: NodeId,
    ) -> bool {
        let is_first_catch_up = (self.members.counted - self.volumes[volume].comparisons.compared()).contains(target);
        let is_needed = self.members.is_diskless && is_first_catch_up && cx.volumes[volume].bits_left(target) > 0;
        let others = self.members.others.without(self.node_of(source));
        !is_needed || others.iter().all(|node| self.fetch_source_slot(cx, volume, source, node))
    }

    /// Requests the source's slot for `node`, unless another is on its way. Returns true when it is not needed any more.
    pub(super) fn fetch_source_slot(
        &mut self,
        cx: &mut Context<'_>,
        volume: VolumeIndex,
        source: PeerIndex,
        node: NodeId,
    ) -> bool {
        let has_slot = self.volumes[volume].comparisons.has_slot_for(node);
        let transfers = &mut self.peers[source].volumes[volume].transfers;
        if !has_slot && !transfers.is_receiving() {
            transfers.expect_bitmap(&cx.volumes[volume], &cx.peers[source], Incoming::SourceSlotFor(node));
            let blocks = cx.volumes[volume].blocks();
            cx.send_copy_message(volume, source, CopyMessage::RequestBitmap { node, blocks });
        }
        has_slot
    }

    pub(super) fn on_bitmap_of_source(
        &mut self,
        cx: &mut Context<'_>,
        volume: VolumeIndex,
        node: NodeId,
        bitmap: &Bitmap,
    ) {
        if self.members.copies.contains(node) {
            cx.local_disk(volume).merge_into_slot(node, bitmap);
            self.volumes[volume].comparisons.on_slot_fetched(node);
        }
    }
}

impl Resource {
    /// Replaces the source if it is the peer whose link has ended.
    pub(super) fn replace_source_if_lost(&mut self, peer: PeerIndex) {
        let copies = self.rules.copies_mut();
        if copies.period.as_ref().is_some_and(|period| period.source == Source::Starting(peer)) {
            // Nothing has been read or written yet.
            let source = Source::Choosing { until: self.out.now + SOURCE_WAIT };
            return copies.set_source(&mut self.out, source);
        }
        if copies.source_peer() != Some(peer) {
            return;
        }
        let reason = "the copy that the Primary reads is lost";
        let Some(next) = copies.next_source() else {
            if !self.await_source(peer, reason) {
                self.lose_source(reason);
            }
            return;
        };
        copies.read_from(&mut self.out, next);
        self.close_sessions(reason, |copies, peer| {
            !copies.is_synchronized(peer) && !Mutant::ResyncOutlivesSource.active()
        });
    }
}

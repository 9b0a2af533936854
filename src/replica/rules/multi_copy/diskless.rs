//! A Primary without a disk. It reads one copy of the in-sync set, its *source*, and keeps its bitmap slots in memory.
//!
//! The slots begin empty. Before the first session with another copy, the Primary adds the source's slot for that copy, so
//! that its own has what a Primary on the source's disk would have.
//!
//! Invariant: a resync does not outlive its source. When another copy replaces the source, every session that is not
//! synchronized is closed in the same step, because its copy clears the slot of the former one.

use std::time::Duration;

use super::exchange::Incoming;
use super::link::is_consistent;
use super::members::node_id_of;
use super::primary::Readiness;
use super::role::Source;
use crate::bitmap::Bitmap;
use crate::model::copies::DiskMatch;
use crate::model::ids::NodeId;
use crate::model::mutants::Mutant;
use crate::replica::Resource;
use crate::replica::action::LogLevel;
use crate::replica::disk::slots::MemoryMarks;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::replica::node_set::NodeSet;
use crate::wire::copy_message::CopyMessage;

/// How long a diskless Primary waits for a better source that is online. One that has restarted may have lost its cache.
pub(super) const SOURCE_WAIT: Duration = Duration::from_secs(1);

impl Resource {
    /// The peer whose copy this diskless Primary reads.
    pub(in crate::replica) fn source_peer(&self) -> Option<PeerIndex> {
        match self.copies.period.as_ref()?.source {
            Source::Peer(peer) => Some(peer),
            _ => None,
        }
    }

    fn set_source(&mut self, source: Source) {
        if let Some(period) = &mut self.copies.period {
            period.source = source;
        }
        self.note_copy_change();
    }

    /// The online members of the in-sync set in this site, best first.
    pub(super) fn source_candidates(&self) -> impl Iterator<Item = PeerIndex> {
        let members = &self.copies.members;
        let usable = (members.counted & members.local & members.others) - members.offline;
        let nodes =
            self.copies.view.iter().flat_map(|view| view.sources.iter().filter_map(|node| node_id_of(view, node)));
        nodes.filter(move |node| usable.contains(*node)).filter_map(|node| self.peer_of(node))
    }

    /// True if the peer reports a consistent disk with a current generation for every volume.
    pub(super) fn has_current_disks(&self, peer: PeerIndex) -> bool {
        self.copies.peers[peer].volumes.entries().all(|(volume, at)| {
            at.status.is_some_and(|status| is_consistent(status.disk))
                && matches!(self.classify_peer(volume, peer), Some(DiskMatch::Current(_)))
        })
    }

    pub(super) fn choose_source(&mut self) {
        let Some(Source::Choosing { until }) = self.copies.period.as_ref().map(|period| period.source) else { return };
        let is_ready = |peer: &PeerIndex| {
            let state = &self.copies.peers[*peer];
            let is_invalidated = state.volumes.iter().filter_map(|at| at.status).any(|status| status.wants_full_resync);
            self.has_current_status(*peer) && self.has_current_disks(*peer) && !state.is_primary && !is_invalidated
        };
        let Some(peer) = self.source_candidates().find(is_ready) else { return };
        let is_best = self.source_candidates().next() == Some(peer);
        if !is_best && !self.copies.schedule.is_reached(self.out.now, until) {
            return;
        }
        self.set_source(Source::Starting(peer));
        for volume in self.volumes.indices() {
            let status = self.copies.peers[peer].volumes[volume].status;
            self.volumes[volume].device_sectors = status.map_or(0, |status| status.sectors.min(status.capacity));
            self.volumes[volume].memory_marks = Some(MemoryMarks::new(self.blocks(volume), self.copies.members.others));
            self.begin_session(volume, peer, self.node_of(peer));
        }
    }

    /// Takes the chosen copy as the source once it has accepted the session of every volume.
    pub(super) fn on_source_accepted(&mut self, peer: PeerIndex) {
        if self.is_synchronized(peer) {
            let node = self.node_of(peer);
            self.copies.volumes.iter_mut().for_each(|volume| volume.comparisons.compared.insert(node));
            self.read_from(peer);
        }
    }

    fn read_from(&mut self, peer: PeerIndex) {
        self.set_source(Source::Peer(peer));
        self.copies.volumes.iter_mut().for_each(|volume| volume.comparisons.fetched = NodeSet::EMPTY);
        self.log(LogLevel::Info, format!("this node reads the copy on {}", self.peers[peer].settings.name));
    }

    /// The copy that could replace the source now.
    pub(super) fn next_source(&self) -> Option<PeerIndex> {
        self.source_candidates().find(|peer| self.is_synchronized(*peer) && Some(*peer) != self.source_peer())
    }

    /// Replaces the source if it is the peer whose link has ended.
    pub(super) fn replace_source_if_lost(&mut self, peer: PeerIndex) {
        if self.copies.period.as_ref().is_some_and(|period| period.source == Source::Starting(peer)) {
            // Nothing has been read or written yet.
            return self.set_source(Source::Choosing { until: self.out.now + SOURCE_WAIT });
        }
        if self.source_peer() != Some(peer) {
            return;
        }
        let reason = "the copy that the Primary reads is lost";
        let Some(next) = self.next_source() else { return self.lose_source(reason) };
        self.read_from(next);
        self.close_sessions(reason, |resource, peer| {
            !resource.is_synchronized(peer) && !Mutant::ResyncOutlivesSource.active()
        });
    }

    /// Requests the source's slots for a copy that is not compared. Returns true when no volume needs one.
    pub(super) fn fetch_source_slots(&mut self, peer: PeerIndex) -> bool {
        let Some(source) = self.source_peer() else { return true };
        let (node, mut has_all) = (self.node_of(peer), true);
        for volume in self.volumes.indices() {
            let comparisons = &self.copies.volumes[volume].comparisons;
            let is_full = matches!(self.readiness(volume, peer), Readiness::Ready { is_full: true, .. });
            if is_full || (comparisons.compared | comparisons.fetched).contains(node) {
                continue;
            }
            has_all = false;
            if !self.copies.peers[source].volumes[volume].transfers.is_receiving() {
                self.expect_bitmap(volume, source, Incoming::SourceSlotFor(node));
                self.send_copy_message(
                    volume,
                    source,
                    CopyMessage::RequestBitmap { node, blocks: self.blocks(volume) },
                );
            }
        }
        has_all
    }

    pub(super) fn on_bitmap_of_source(&mut self, volume: VolumeIndex, node: NodeId, bitmap: &Bitmap) {
        if self.copies.members.others.contains(node) {
            self.merge_into_slot(volume, node, bitmap);
            self.copies.volumes[volume].comparisons.fetched.insert(node);
        }
    }
}

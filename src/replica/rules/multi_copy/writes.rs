//! The Primary's pending writes: mirrors each write, marks it for the copies that do not get it, and retires it.
//!
//! A write is *pending* from its submission until every copy has confirmed its epoch or has it marked here. Writes are
//! retired in the order of their submission, which is also the order in which each copy has received them. So `Retire`
//! needs only a count.
//!
//! Invariants: a write is marked for a copy before it is written anywhere without that copy. A copy that is lost has every
//! unconfirmed write marked, acknowledged or not. The pending writes touch no more extents than the smallest activity log
//! holds, so no copy waits for a `Retire` that is behind the waiting write in its stream.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use shimai_activity_log::SLOTS_MIN;
use shimai_model::ids::NodeId;
use shimai_model::mutants::Mutant;
use shimai_model::units::{BLOCK_SECTORS, ExtentIndex, SectorRange};
use shimai_wire::copy_message::CopyMessage;
use shimai_wire::extension::Extension;
use shimai_wire::packet::DataFlags;

use super::context::Context;
use super::primary::Stage;
use super::state::MultiCopyState;
use crate::Resource;
use crate::disk::io::LocalDisk;
use crate::index::{PeerIndex, VolumeIndex, WriteKey};
use crate::node_set::NodeSet;
use crate::peer::Peer;
use crate::request::state::RequestState;
use crate::request::{Local, Net, Write};
use crate::volume::Volume;

/// The unconfirmed data at which an asynchronous copy is given up if `congestion-fill` is not set: 32 MiB.
const CONGESTION_SECTORS_DEFAULT: u64 = 65536;

/// The pending writes of one volume. They are numbered in the order of their submission.
#[derive(Debug, Default)]
pub(super) struct PendingWrites {
    queue: VecDeque<WriteKey>,
    /// The number of the oldest pending write.
    front: u64,
    /// The number of pending writes in each extent.
    extents: BTreeMap<ExtentIndex, u32>,
    /// The number of slots of the smallest activity log. `None` without a disk and without a session.
    extents_max: Option<usize>,
    /// The writes that wait because of `extents_max`, oldest first.
    waiting: VecDeque<WriteKey>,
}

fn extents_of(range: SectorRange) -> impl Iterator<Item = ExtentIndex> {
    let (first, last) = range.extents();
    (first.0..=last.0).map(ExtentIndex)
}

impl PendingWrites {
    pub(super) fn next_number(&self) -> u64 {
        self.front + self.queue.len() as u64
    }

    /// True if every write with a lower number is retired.
    pub(super) fn is_retired_before(&self, number: u64) -> bool {
        self.front >= number
    }

    pub(super) fn keys(&self) -> impl ExactSizeIterator<Item = WriteKey> {
        self.queue.iter().copied()
    }

    /// The writes that have their extents, and are not submitted yet.
    pub(super) fn waiting(&self) -> impl Iterator<Item = WriteKey> {
        self.waiting.iter().copied()
    }

    fn has_room_for(&self, range: SectorRange) -> bool {
        let added = extents_of(range).filter(|extent| !self.extents.contains_key(extent)).count();
        self.extents_max.is_none_or(|most| self.extents.len() + added <= most)
    }

    /// True if the pending writes touch more than so many quarters of the extents that they may.
    fn exceeds_quarters(&self, quarters: usize) -> bool {
        self.extents_max.is_some_and(|most| 4 * self.extents.len() > quarters * most)
    }

    fn push(&mut self, write: WriteKey, range: SectorRange) {
        self.queue.push_back(write);
        extents_of(range).for_each(|extent| *self.extents.entry(extent).or_default() += 1);
    }

    fn pop(&mut self, range: SectorRange) {
        self.queue.pop_front();
        self.front += 1;
        for extent in extents_of(range) {
            let count = self.extents.get_mut(&extent).expect("a pending write counts in its extents");
            *count -= 1;
            if *count == 0 {
                self.extents.remove(&extent);
            }
        }
    }

    fn remove_oldest(&mut self, requests: &mut RequestState, volume: &mut Volume) {
        let Write { range, pin, .. } = requests.writes.remove(self.queue[0]);
        self.pop(range);
        if let Some(incarnation) = pin {
            volume.unpin_extents(incarnation, range);
        }
    }
}

impl MultiCopyState {
    /// True if writes and flushes wait for the peer: it is in this site, or required.
    pub(crate) fn is_awaited(&self, peer: PeerIndex) -> bool {
        self.members.is_awaited(self.node_of(peer))
    }

    /// Takes the size of the smallest activity log among the local disk and the copies with a session.
    pub(super) fn update_extent_limit(&mut self, local: &Volume, volume: VolumeIndex) {
        let own = local.disk.as_ref().map(|disk| disk.superblock.al_nr_extents as usize);
        let in_session = self.peers.iter().map(|peer| &peer.volumes[volume]).filter(|at| at.session.is_some());
        let theirs = in_session.filter_map(|at| at.status).map(|status| usize::from(status.log_slots.max(SLOTS_MIN)));
        self.volumes[volume].writes.extents_max = theirs.chain(own).min();
    }

    /// Lets the awaited copies log the extents of a write while it waits for the local activity log.
    pub(crate) fn announce_cold_write(&self, cx: &mut Context<'_>, volume: VolumeIndex, range: SectorRange) {
        let is_automatic = cx.volumes[volume].disk.as_ref().is_some_and(|disk| disk.log.is_automatic());
        if !is_automatic || Mutant::CopiesLogInTurn.active() {
            return;
        }
        let (first, last) = range.extents();
        for peer in self.peers.indices() {
            let is_mirrored = self.session(volume, peer).is_some_and(|it| it.first_write().is_some());
            if is_mirrored && self.is_awaited(peer) && cx.peers[peer].has_multi_copy_link() {
                cx.send_copy_message(volume, peer, CopyMessage::LogExtents { extents: first.0..last.0 + 1 });
            }
        }
    }

    /// The copies that lack the oldest pending write, if it can be retired.
    fn lacking_oldest_write(&self, requests: &RequestState, volume: VolumeIndex) -> Option<NodeSet> {
        let write = &requests.writes[self.volumes[volume].writes.keys().next()?];
        if !write.may_retire(self.peers.len()) {
            return None;
        }
        let written =
            self.peers.indices().filter(|peer| write.net[*peer] == Net::Written).map(|peer| self.node_of(peer));
        let members = &self.members;
        let copies = if Mutant::RetireIgnoresUncountedCopy.active() {
            members.others & members.required
        } else if write.local == Local::Done || Mutant::RetireIgnoresOwnCopy.active() {
            members.others
        } else {
            members.copies
        };
        Some(copies - written.collect())
    }

    /// Sends `Retire` for the writes with these numbers to each copy that has received some of them.
    fn send_retire(&mut self, cx: &mut Context<'_>, volume: VolumeIndex, numbers: Range<u64>, lacking: NodeSet) {
        for peer in self.peers.indices() {
            let Some(session) = self.session(volume, peer) else { continue };
            let count = session.first_write().map_or(0, |first| numbers.end.saturating_sub(first.max(numbers.start)));
            if session.stage() == Stage::Synchronized && lacking.contains(self.node_of(peer)) {
                // Its resync has copied these writes since, so the marks that the others set now are not needed.
                self.schedule_clear_bits(cx.out, volume, NodeSet::of(self.node_of(peer)));
            }
            if let Some(link) = cx.peers[peer].link_mut().filter(|_| count > 0) {
                let message = Extension::Copy(CopyMessage::Retire { count: count as u32, lacking: lacking.0 });
                link.send_deferrable(cx.out, cx.volumes[volume].settings.number, &message);
            }
        }
    }
}

impl Peer {
    fn has_full_link(&self) -> bool {
        let most = Some(self.settings.congestion.fill_sectors).filter(|sectors| *sectors > 0);
        self.log.pages() * BLOCK_SECTORS >= most.unwrap_or(CONGESTION_SECTORS_DEFAULT)
    }
}

impl LocalDisk<'_> {
    /// Marks a range for each of these copies that has a slot.
    pub(super) fn mark_for(&mut self, copies: NodeSet, range: SectorRange) {
        copies.iter().for_each(|node| self.set_bits(node, range));
    }

    /// Only for `Mutant::MirroredWriteClearsBit`.
    pub(super) fn clear_touched_blocks(&mut self, node: NodeId, range: SectorRange) {
        if let Some((bitmap, slot)) = self.slot_mut(node) {
            let (first, end) = range.blocks_touched();
            bitmap.clear_range(slot, first, end);
        }
    }
}

/// Submission.
impl Resource {
    /// Submits a write that has its range and its local extents, or lets it wait for room in the copies' activity logs.
    pub(crate) fn submit_to_copies(&mut self, write: WriteKey) {
        let Write { volume, range, .. } = self.requests.writes[write];
        let awaits_source = self.rules.awaits_source();
        let pending = &mut self.rules.copies_mut().volumes[volume].writes;
        if pending.waiting.is_empty() && pending.has_room_for(range) && !awaits_source {
            return self.mirror_write(write);
        }
        pending.waiting.push_back(write);
        self.out.needs_another_pass = true;
    }

    fn mirror_write(&mut self, write: WriteKey) {
        let Write { volume, range, .. } = self.requests.writes[write];
        self.volumes[volume].requests.writes_running += 1;
        self.rules.copies_mut().volumes[volume].writes.push(write, range);
        self.rules.copies_mut().note_write();
        let mut lacking = self.rules.copies().members.others;
        for peer in self.peers.indices() {
            if self.rules.copies().session(volume, peer).is_some_and(|it| it.first_write().is_some())
                && self.send_to_copy(write, peer)
            {
                lacking.remove(self.rules.copies().node_of(peer));
            }
        }
        if self.rules.copies().is_alone() {
            self.mark_out_of_sync(volume, range);
        }
        if !lacking.is_empty() {
            self.local_disk(volume).mark_for(lacking, range);
        }
        if self.rules.copies().own_copy.is_behind() {
            self.with_copies(|copies, cx| copies.mark_for_own_copy(cx, volume, range));
        }
        if self.volumes[volume].has_disk() && self.rules.copies().own_copy.takes_writes() {
            self.submit_to_disk(write, volume, range);
        } else {
            self.requests.writes[write].local = Local::Absent;
            if !Mutant::DisklessCheckpointsMissWrites.active() {
                self.local_disk(volume).mark_in_checkpoints(Some(range));
            }
            // The write may complete at once, after the pending writes were settled in this pass.
            self.out.needs_another_pass = true;
        }
        self.try_complete(write);
    }

    /// Sends a write in a session. Returns false if the session had to be closed instead.
    fn send_to_copy(&mut self, write: WriteKey, peer: PeerIndex) -> bool {
        let Write { volume, range, ref content, .. } = self.requests.writes[write];
        let is_awaited = self.rules.copies().is_awaited(peer);
        if self.peers[peer].piece_limit(volume, content) < range.bytes() {
            self.close_session(peer, "a pending write is larger than this peer accepts");
            return false;
        }
        if !is_awaited && self.peers[peer].has_full_link() {
            self.close_congested_session(peer);
            return false;
        }
        // A copy that is not awaited has a consistent image only through the order of epochs.
        let is_unordered = is_awaited && self.peers[peer].may_send_unordered(&self.rules, &self.volumes[volume]);
        self.send_write(write, volume, peer, if is_unordered { DataFlags::UNORDERED } else { DataFlags::NONE });
        if !is_awaited {
            self.requests.writes[write].net[peer] = Net::Accepted;
        }
        if Mutant::MirroredWriteClearsBit.active() {
            let node = self.rules.copies().node_of(peer);
            self.local_disk(volume).clear_touched_blocks(node, range);
        }
        true
    }

    fn close_congested_session(&mut self, peer: PeerIndex) {
        self.rules.copies_mut().peers[peer].retry.on_congested();
        self.abort_session(peer, "the link cannot keep up with the writes; the copy will be resynced");
    }

    /// Marks every write that a lost copy has not confirmed.
    pub(super) fn abandon_mirrored_writes(&mut self, peer: PeerIndex) {
        for write in self.peers[peer].log.abandon() {
            self.requests.writes[write].remove_from_epoch(&mut self.peers[peer], peer);
            let state = &mut self.requests.writes[write];
            if !(state.net[peer] == Net::Written && Mutant::MarkOnlyUnwrittenWrites.active()) {
                state.net[peer] = Net::Lost;
                let volume = state.volume;
                let range = state.range;
                let copies = NodeSet::of(self.rules.copies().node_of(peer));
                self.local_disk(volume).mark_for(copies, range);
            }
            self.try_complete(write);
        }
        self.settle_flushes();
    }
}

/// Retirement.
impl Resource {
    /// Retires what can be retired, and submits the writes that waited for that. Called in each pass.
    pub(super) fn settle_pending_writes(&mut self, volume: VolumeIndex) {
        self.retire_writes(volume);
        while let Some(write) = self.rules.copies().volumes[volume].writes.waiting.front().copied()
            && !self.rules.awaits_source()
            && self.rules.copies().volumes[volume].writes.has_room_for(self.requests.writes[write].range)
        {
            self.rules.copies_mut().volumes[volume].writes.waiting.pop_front();
            self.mirror_write(write);
        }
        if self.rules.copies().volumes[volume].writes.exceeds_quarters(2) {
            self.free_extents(volume);
        }
    }

    /// Asks the copies for confirmations, and gives up asynchronous ones before they would delay a write. The last quarter
    /// of the smallest log has room for any one write.
    fn free_extents(&mut self, volume: VolumeIndex) {
        for peer in self.peers.indices() {
            if !self.peers[peer].log.awaits_confirmation() {
                self.peers[peer].close_epoch(&mut self.out);
            }
        }
        let pending = &self.rules.copies().volumes[volume].writes;
        let Some(oldest) = pending.keys().next().filter(|_| pending.exceeds_quarters(3)) else { return };
        let Write { epoch, .. } = self.requests.writes[oldest];
        let unconfirmed = self.peers.indices().filter(|peer| epoch[*peer].is_some());
        if self.requests.writes[oldest].is_completed()
            && !unconfirmed.clone().any(|peer| self.rules.copies().is_awaited(peer))
        {
            unconfirmed.for_each(|peer| self.close_congested_session(peer));
        }
    }

    fn retire_writes(&mut self, volume: VolumeIndex) {
        while let Some(lacking) = self.rules.copies().lacking_oldest_write(&self.requests, volume) {
            let first = self.rules.copies().volumes[volume].writes.front;
            while self.rules.copies().lacking_oldest_write(&self.requests, volume) == Some(lacking) {
                self.rules.copies_mut().volumes[volume]
                    .writes
                    .remove_oldest(&mut self.requests, &mut self.volumes[volume]);
            }
            let numbers = first..self.rules.copies().volumes[volume].writes.front;
            self.with_copies(|copies, cx| copies.send_retire(cx, volume, numbers, lacking));
            // A write may wait for a slot of the local activity log.
            self.out.needs_another_pass = true;
        }
    }
}

//! The invariants that are checked when a state machine replies or has handled an event. Each failure names its
//! invariant.
//!
//! - D1: an acknowledged write is on every connected UpToDate copy.
//! - D2: a flushed write is stable on those copies.
//! - D3: reads return legal values.
//! - D6: a bit is cleared only where the copies agree.
//! - D8: no resync data before Inconsistent is stable, and no serving from a bad disk.
//! - D9: an UpToDate copy hides the errors of a bad disk.
//! - G1: a new generation precedes writes that the peer lacks.
//! - G2: a split brain is reported if and only if there is one.
//! - G4: no acknowledged write is discarded without a request.
//! - G6: a resync covers no more than was written.
//! - C1: two Primaries are never connected, unless that is allowed.
//! - R1, R2: the state machine uses its interfaces correctly.
//!
//! `disk_invariants` checks the whole state of two disks, `stale` checks stale copies, `order` the order of writes,
//! and `excuses` lists all exemptions.

mod excuses;
mod order;
pub(crate) mod stale;

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use shimai_metadata::superblock::{DeviceFlags, PeerFlags, Superblock};
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_model::units::EXTENT_BLOCKS;
use shimai_replica::action::{DiskOperation, RequestError};
use shimai_replica::settings::OnCongestion;

use crate::activity_log::may_be_logged_ahead;
use crate::client::{Expectation, Outstanding};
use crate::contents::SECTOR;
use crate::crash_image;
use crate::disk::span_of;
use crate::inspect::{VolumeState, bitmap_words};
use crate::oracle::{SectorValue, decode_sector};
use crate::profile::name;
use crate::simulation::Simulation;

/// The state that the invariant checks keep between events.
pub(crate) struct InvariantState {
    /// The number of times that a power loss or a failed flush dropped unstable writes.
    pub(crate) losses: u64,
    /// Grows whenever a connection is lost or made.
    pub(crate) sessions: u64,
    last: Vec<[Option<VolumeState>; 2]>,
    bitmaps: Vec<[Vec<u64>; 2]>,
    /// A scratch buffer, kept to reuse its allocation.
    cleared: Vec<Range<u64>>,
    /// By volume, the resync target, once one has been observed.
    pub(crate) target: Vec<Option<usize>>,
    in_sync: Vec<bool>,
    /// The volume came in sync by a resync, not by a handshake that found nothing to do.
    pub(crate) resynced: Vec<bool>,
    /// The acknowledged but unflushed write ID of each sector, by volume and acknowledging node.
    unflushed: Vec<[BTreeMap<u64, u64>; 2]>,
    /// True while a `primary --force` is pending.
    pub(crate) forced: bool,
    /// The number of process deaths and disk failures so far.
    pub(crate) crashes: u64,
    /// By volume: a full resync was legitimate, because a copy was discarded, changes were not tracked, or the copies
    /// never matched. Bits that it cleared may return after a crash, because they reach the disk later.
    pub(crate) full_sync_was_due: Vec<bool>,
    /// By node, whether it has lost power during an attach or a detach, which rewrite the whole activity log.
    pub(crate) may_have_torn_log: [bool; 2],
    /// By volume and node: the node is the target of a resync of only the space that a resize has added.
    pub(crate) receives_added_space: Vec<[bool; 2]>,
    /// The number of disk attaches, by node.
    pub(crate) attaches: [u64; 2],
    /// The oracle's order at the last attach, by node.
    attached_at: [u64; 2],
    /// By node: its process has logged that an acknowledged write may be lost.
    pub(crate) has_warned: [bool; 2],
    /// By volume: a resize has been requested.
    pub(crate) grows: Vec<bool>,
    /// By volume and node: the copy was in sync when it was invalidated, and the resync has not finished.
    is_invalidated_whole: Vec<[bool; 2]>,
    /// The oracle's order at the moment when the node last stopped being in sync, or waiting for a resync ID.
    in_sync_until: Vec<[u64; 2]>,
    /// True if a disk has failed or detached since both copies were last in sync. A refused connection may then have
    /// other causes than a split brain.
    pub(crate) disturbed: bool,
    /// True once double faults have left no good copy, so that reads are no longer checked.
    pub(crate) has_no_good_copy: bool,
    write_order: order::WriteOrder,
}

impl InvariantState {
    pub(crate) fn new(volumes: usize, starts_in_sync: bool) -> Self {
        Self {
            losses: 0,
            sessions: 0,
            last: vec![[None; 2]; volumes],
            bitmaps: vec![<[Vec<u64>; 2]>::default(); volumes],
            cleared: Vec::new(),
            target: vec![None; volumes],
            in_sync: vec![false; volumes],
            resynced: vec![false; volumes],
            unflushed: vec![<[BTreeMap<u64, u64>; 2]>::default(); volumes],
            forced: false,
            crashes: 0,
            may_have_torn_log: [false; 2],
            full_sync_was_due: vec![!starts_in_sync; volumes],
            receives_added_space: vec![[false; 2]; volumes],
            attaches: [0; 2],
            attached_at: [0; 2],
            has_warned: [false; 2],
            grows: vec![false; volumes],
            is_invalidated_whole: vec![[false; 2]; volumes],
            in_sync_until: vec![[0; 2]; volumes],
            disturbed: false,
            has_no_good_copy: false,
            write_order: order::WriteOrder::default(),
        }
    }

    /// Resets the state for a node whose process has been replaced.
    pub(crate) fn forget(&mut self, node: usize) {
        self.has_warned[node] = false;
        self.sessions += 1;
        self.last.iter_mut().for_each(|last| last[node] = None);
        self.bitmaps.iter_mut().for_each(|bitmaps| bitmaps[node].clear());
        self.in_sync.iter_mut().for_each(|in_sync| *in_sync = false);
    }

    /// Forgets all unflushed writes, because a new Primary or a new disk need not flush them.
    pub(crate) fn forget_unflushed(&mut self) {
        self.unflushed.iter_mut().flatten().for_each(BTreeMap::clear);
    }

    /// Forgets the unflushed writes of a node that lost power, because they were never guaranteed.
    pub(crate) fn forget_unflushed_of(&mut self, node: usize) {
        self.unflushed.iter_mut().for_each(|nodes| nodes[node].clear());
    }
}

fn add_blocks(ranges: &mut Vec<Range<u64>>, first: u64, count: u64) {
    match ranges.last_mut() {
        Some(last) if last.end == first => last.end += count,
        _ => ranges.push(first..first + count),
    }
}

/// Updates the copy `known` of a bitmap to `new`, and appends the newly cleared blocks to `cleared`.
fn update_words(known: &mut Vec<u64>, new: &[u64], cleared: &mut Vec<Range<u64>>) {
    const STRIDE: usize = 32;
    known.resize(new.len(), 0);
    for (stride, (known, new)) in known.chunks_mut(STRIDE).zip(new.chunks(STRIDE)).enumerate() {
        if known == new {
            continue;
        }
        for (index, (known, &new)) in known.iter_mut().zip(new).enumerate() {
            let mut gone = *known & !new;
            while gone != 0 {
                let first = gone.trailing_zeros();
                let count = (gone >> first).trailing_ones();
                gone &= !(u64::MAX >> (64 - count) << first);
                add_blocks(cleared, (stride * STRIDE + index) as u64 * 64 + u64::from(first), u64::from(count));
            }
            *known = new;
        }
    }
}

impl Simulation {
    pub(crate) fn check_reply(&mut self, request: u64, outstanding: &Outstanding, parts: &[Bytes]) {
        let node = outstanding.node;
        let volume = outstanding.volume;
        let Some(facts) = self.facts(node, volume) else { return };
        match &outstanding.expectation {
            Expectation::Read { span, legal } => self.check_read(request, outstanding, facts, *span, legal, parts),
            Expectation::Flush => {
                self.oracle.order += 1;
                self.histories[volume].record_flush(self.oracle.order);
                self.check_flush(outstanding, facts);
            }
            Expectation::Write { id, fua } => self.check_write(outstanding, facts, *id, *fua),
        }
    }

    fn check_write(&mut self, outstanding: &Outstanding, facts: VolumeState, id: u64, fua: bool) {
        let node = outstanding.node;
        let volume = outstanding.volume;
        // In a split brain, data on the other Primary is no evidence of this write.
        let is_split = self.profile.promotes_both
            && self.invariants.last[volume][node].is_some_and(|last| !last.is_connected())
            && self.facts(1 - node, volume).is_some_and(|other| other.role == Role::Primary);
        let views = [0, 1].map(|on| (on == node || !is_split).then_some(&self.nodes[on].disks[volume].view));
        // This reply may have released the next write, which then made the node go Ahead.
        let went_ahead =
            facts.is_ahead() && self.invariants.last[volume][node].is_some_and(|last| !last.is_unreplicated());
        // The write may also have been sent to a disk that has since gone, with the refusal still in transit. A write
        // sent before the node went Ahead is in transit; one that was not sent is marked.
        let is_kept = facts.is_ahead()
            && !went_ahead
            && self.oracle.record(id).is_some_and(|record| self.is_marked(node, volume, record.span));
        let sender = (self.profile.is_asynchronous() && facts.is_connected() && !is_kept).then_some(node);
        // The peer may have acknowledged the write and lost power while its ack was in transit, which is like losing an
        // unflushed write.
        let lapsed = !facts.is_unreplicated() && self.excuse_lost_cache(outstanding);
        let everywhere = match self.oracle.acknowledge(id, views, sender, lapsed) {
            Ok(everywhere) => everywhere,
            // If the only copy loses power between the completion and the reply, that looks like a false
            // acknowledgement.
            Err(_) if self.excuse_lost_cache(outstanding) || self.excuse_forced_inconsistent() => return,
            Err(sector) => return self.fail("D1", format!("w{id} is acknowledged and sector {sector} is on no disk")),
        };
        let Some(span) = self.oracle.record(id).map(|record| record.span) else { return };
        for sector in span.0..span.1 {
            self.invariants.unflushed[volume][node].insert(sector, id);
        }
        self.note_ordered_write(id);
        let other = 1 - node;
        let promised = !self.excuse_asynchronous();
        if promised && facts.is_connected() && facts.peer_disk == DiskState::UpToDate && !everywhere[other] {
            let undisturbed = !self.excuse_lost_cache(outstanding);
            if undisturbed && !self.is_marked(node, volume, span) {
                self.fail("D1", format!("w{id} is acknowledged, connected to a good peer that does not hold it"));
            }
        }
        // If a disk failed the write and stays attached, the write is marked and only the other copy is checked.
        let counts = facts.disk >= DiskState::Inconsistent && !self.is_marked(node, volume, span);
        if fua && !self.excuse_no_flushes() && counts && everywhere[node] {
            self.check_stable(node, volume, id, "FUA");
        }
        let peer_counts = promised
            && facts.is_in_sync()
            && outstanding.session == Some(self.invariants.sessions)
            && !self.excuse_lost_cache(outstanding)
            && !self.is_marked(node, volume, span);
        if fua && !self.excuse_no_flushes() && peer_counts && everywhere[other] {
            self.count("checks: stable on the peer");
            self.check_stable(other, volume, id, "FUA");
        }
        let alone = !facts.is_connected() && facts.disk == DiskState::UpToDate;
        if alone && everywhere[node] && !everywhere[other] && !self.excuse_forced_inconsistent() {
            self.check_new_generation(node, volume, id);
        }
        if facts.is_unreplicated() && !went_ahead {
            self.oracle.make_unreplicated_exclusive(volume, node);
        }
    }

    fn is_marked(&self, node: usize, volume: usize, span: (u64, u64)) -> bool {
        let Some(process) = &self.nodes[node].process else { return false };
        (span.0 / 8..span.1.div_ceil(8)).all(|block| crate::inspect::is_dirty(&process.resource, volume, block))
    }

    /// D2: checks that write `id`, or a later one, is stable on the node's disk.
    fn check_stable(&mut self, node: usize, volume: usize, id: u64, why: &str) {
        let Some(span) = self.oracle.record(id).map(|record| record.span) else { return };
        let stable = &self.nodes[node].disks[volume].stable;
        let missing = (span.0..span.1).find(|&sector| {
            !self.oracle.was_at_least((volume, node), sector, decode_sector(sector, stable.sector(sector)), id)
        });
        if let Some(sector) = missing {
            self.fail("D2", format!("{why} completed, but w{id} is not stable on {} at sector {sector}", name(node)));
        }
    }

    /// G1: checks that a node that writes alone has durably left the generation that its peer has.
    fn check_new_generation(&mut self, node: usize, volume: usize, id: u64) {
        let mut ids = [0; 2];
        for (side, current) in ids.iter_mut().enumerate() {
            let Ok(superblock) = self.stable_superblock(side, volume) else { return };
            let index = if superblock.format == shimai_metadata::layout::Format::V08 { 0 } else { 1 - side };
            if side == node && !superblock.generations.bitmap[index].is_none() {
                return;
            }
            *current = superblock.generations.current.masked();
        }
        if ids[0] == ids[1] && ids[0] != 4 {
            let text =
                format!("{} acknowledges w{id} alone; both disks still have generation {:016X}", name(node), ids[0]);
            self.fail("G1", text);
        }
    }

    fn check_flush(&mut self, outstanding: &Outstanding, facts: VolumeState) {
        if self.excuse_no_flushes() || self.excuse_forced_inconsistent() {
            return;
        }
        let node = outstanding.node;
        let volume = outstanding.volume;
        let due: Vec<(u64, u64)> = self.invariants.unflushed[volume][node]
            .iter()
            .filter(|&(_, &id)| {
                self.oracle
                    .record(id)
                    .is_some_and(|it| it.acked && it.ended.is_some_and(|end| end <= outstanding.order))
            })
            .map(|(&sector, &id)| (sector, id))
            .collect();
        let peer_is_good = facts.is_connected() && facts.peer_disk == DiskState::UpToDate;
        // A node may demote and release its disk and peer in the same event as its last reply. So may a node whose disk
        // fails while it holds another Primary's writes.
        let has_disconnected = |last: &VolumeState| {
            facts.role != Role::Primary
                || (last.peer_role == Role::Primary
                    && facts.disk <= DiskState::Failed
                    && last.is_connected()
                    && !facts.is_connected())
        };
        let then = self.invariants.last[volume][node].filter(has_disconnected).unwrap_or(facts);
        let was_good = then.is_connected() && then.peer_disk == DiskState::UpToDate;
        self.check_stable_on_any_copy([(node, then.disk == DiskState::UpToDate), (1 - node, was_good)], volume, &due);
        if self.excuse_lost_cache(outstanding) {
            return;
        }
        let is_kept = !self.oracle.copies[volume][1 - node].is_new;
        let peer_counts = !self.excuse_asynchronous()
            && peer_is_good
            && is_kept
            && outstanding.session == Some(self.invariants.sessions);
        // The peer's refusal of a write may arrive long before the notification that its disk is gone.
        let has_gone = self.facts(1 - node, volume).is_some_and(|peer| peer.disk != DiskState::UpToDate);
        for (on, counts) in [(node, facts.disk == DiskState::UpToDate), (1 - node, peer_counts)] {
            let stable = &self.nodes[on].disks[volume].stable;
            let missing = due.iter().find(|&&(sector, id)| {
                let is_refused = on != node && has_gone && self.is_marked(node, volume, (sector, sector + 1));
                counts
                    && !is_refused
                    && !self.oracle.was_at_least((volume, on), sector, decode_sector(sector, stable.sector(sector)), id)
            });
            if let Some(&(sector, id)) = missing {
                let held = decode_sector(sector, stable.sector(sector));
                let legal = self.oracle.legal(volume, on, sector);
                let text = format!("flush completed, but w{id} is not stable on {} at sector {sector}", name(on));
                self.fail("D2", format!("{text}, which holds {held:?}; allowed: {legal:?}"));
                return;
            }
        }
        for (sector, _) in due {
            self.invariants.unflushed[volume][node].remove(&sector);
        }
    }

    /// D2: checks that, whatever has failed, every flushed write is stable on at least one valid copy.
    fn check_stable_on_any_copy(&mut self, copies: [(usize, bool); 2], volume: usize, due: &[(u64, u64)]) {
        let is_stable = |on: usize, sector: u64, id: u64| {
            let stable = &self.nodes[on].disks[volume].stable;
            self.oracle.was_at_least((volume, on), sector, decode_sector(sector, stable.sector(sector)), id)
        };
        let is_nowhere =
            |&&(sector, id): &&(u64, u64)| !copies.iter().any(|&(on, counts)| counts && is_stable(on, sector, id));
        if let Some(&(sector, id)) = due.iter().find(is_nowhere) {
            self.fail("D2", format!("flush completed, but w{id} is not stable on any in-sync copy at sector {sector}"));
        }
    }

    fn check_read(
        &mut self,
        request: u64,
        outstanding: &Outstanding,
        facts: VolumeState,
        span: (u64, u64),
        before: &[[Vec<u64>; 2]],
        parts: &[Bytes],
    ) {
        let data: Vec<u8> = parts.concat();
        if data.len() as u64 != (span.1 - span.0) * SECTOR {
            let text = format!("read {request} returns {} bytes for {} sectors", data.len(), span.1 - span.0);
            return self.fail("R1", text);
        }
        if self.excuse_forced_inconsistent() {
            return;
        }
        let node = outstanding.node;
        let volume = outstanding.volume;
        self.oracle.order += 1;
        self.reset_history_if_split(volume);
        // The other node has continued alone, and this one has not noticed yet.
        let is_left = !self.facts(1 - node, volume).is_some_and(|other| other.is_connected());
        // Or this node has disconnected, and the other still acknowledges writes.
        let has_left = self.profile.is_asynchronous()
            && !facts.is_connected()
            && self.facts(1 - node, volume).is_some_and(|other| other.role == Role::Primary);
        if has_left || (is_left && self.oracle.copies[volume][1 - node].alone) {
            self.reset_history(volume);
        }
        let own_only = outstanding.own_disk_good && facts.disk == DiskState::UpToDate;
        for (index, sector) in (span.0..span.1).enumerate() {
            if self.oracle.is_corrupted(volume, sector) {
                continue;
            }
            let seen = decode_sector(sector, data.get(index * 512..index * 512 + 512));
            let may_race = self.profile.peer.allow_two_primaries;
            if !(may_race && self.oracle.was_written_since(volume, sector, outstanding.order)) {
                self.histories[volume].record_read(sector, seen, outstanding.order, self.oracle.order);
            }
            if self.oracle.is_among(seen, &before[index][0]) {
                continue;
            }
            let mut ids = before[index][0].clone();
            ids.extend(self.oracle.legal(volume, node, sector));
            if !own_only {
                ids.extend(&before[index][1]);
                ids.extend(self.oracle.legal_for(node, volume, 1 - node, sector));
            }
            if !self.oracle.is_among(seen, &ids) && !self.oracle.was_in_flight(volume, sector, seen, outstanding.order)
            {
                let text = format!(
                    "read {request} on {} ({}) sees {seen:?} in sector {sector} of volume {volume}; legal is {ids:?}",
                    name(node),
                    facts.summary()
                );
                return self.fail("D3", text);
            }
        }
    }

    pub(crate) fn check_error_reply(&mut self, outstanding: &Outstanding, error: RequestError) {
        let node = outstanding.node;
        let volume = outstanding.volume;
        let Some(facts) = self.facts(node, volume) else { return };
        if matches!(outstanding.expectation, Expectation::Flush) {
            // The failed flush has reported these writes, so later flushes need not.
            self.invariants.unflushed[volume][node].clear();
        }
        let good_peer = facts.is_connected()
            && facts.peer_disk == DiskState::UpToDate
            && outstanding.session == Some(self.invariants.sessions);
        let disk_fault = matches!(error, RequestError::Disk | RequestError::NoData);
        let still_good = self.facts(1 - node, volume).is_some_and(|peer| peer.disk == DiskState::UpToDate)
            && outstanding.attaches == self.invariants.attaches[1 - node];
        if disk_fault && good_peer && still_good && !self.excuse_error_reply(outstanding) {
            self.fail(
                "D9",
                format!("{} replies {error:?} although its peer is healthy ({})", name(node), facts.summary()),
            );
        }
    }

    /// Checks every data operation that a state machine starts (D7, D8).
    pub(crate) fn before_data_operation(&mut self, node: usize, volume: usize, operation: &DiskOperation) {
        let Some(((start, end), true)) = span_of(operation) else { return };
        if end > self.capacity_sectors(node, volume) {
            self.fail("D7", format!("{} writes data past the end of the device: {operation:?}", name(node)));
        }
        self.check_write_order(node, volume, operation);
        self.allow_rollback_to_hint(node, volume, operation);
        // The disk gets its own data back, so it stays consistent.
        if self.watch.only_replaces_rot(&self.nodes[node].disks[volume], operation) {
            return;
        }
        let Some(facts) = self.facts(node, volume) else { return };
        // A node that is Behind still receives the writes sent before its source went Ahead.
        let takes_blocks = facts.is_target() && facts.connection != ConnectionState::Behind;
        // A target that is waiting for the resync ID may have missed nothing, and replicated writes keep their order.
        let lacks_nothing = self.invariants.grows[volume] || self.invariants.is_invalidated_whole[volume][node];
        // So do writes submitted while both were in sync, however long they waited for their sectors or a snapshot.
        let is_from_before = || {
            self.client.outstanding.values().any(|request| match request.expectation {
                Expectation::Write { id, .. }
                    if (request.volume, request.session) == (volume, Some(self.invariants.sessions)) =>
                {
                    self.oracle.record(id).is_some_and(|record| record.span == (start, end))
                }
                _ => false,
            })
        };
        // Such a write may wait for its checksum region. Protocols A and B acknowledge it while a snapshot holds it back.
        let was_held = || {
            let DiskOperation::Write { payload, .. } = operation else { return false };
            let SectorValue::Write(id) = decode_sector(start, payload.get(..SECTOR as usize)) else { return false };
            let until = self.invariants.in_sync_until[volume][node];
            (self.profile.checksums.is_some()
                || self.excuse_asynchronous() && self.nodes[node].stores.stores.keys().any(|(of, _)| *of == volume))
                && self.oracle.record(id).is_some_and(|record| record.span == (start, end) && record.submitted <= until)
        };
        let is_in_order =
            lacks_nothing && (facts.connection == ConnectionState::WfSyncUuid || is_from_before() || was_held());
        if takes_blocks && !is_in_order && self.is_stably_consistent(node, volume) {
            self.fail("D8", format!("{} accepts the peer's data before Inconsistent is on disk", name(node)));
        }
        if let DiskOperation::Write { offset, payload, .. } = operation
            && facts.role == Role::Secondary
            && facts.disk < DiskState::UpToDate
            && let SectorValue::Write(id) = decode_sector(offset / SECTOR, payload.get(..SECTOR as usize))
            && self.oracle.is_newer_than_disconnect(volume, node, id)
            && self.is_of_older_generation(node, volume)
        {
            let text = format!("{} is marked consistent under its old generation and accepts w{id}", name(node));
            self.fail("D8", text);
        }
    }

    pub(crate) fn begin_alone(&mut self, volume: usize, node: usize) {
        if !self.oracle.copies[volume][node].alone {
            let left_behind = self.stable_generation(1 - node, volume);
            self.oracle.begin_alone(volume, node, left_behind);
        }
    }

    /// True if the target's generation appears only in the source's history. Changes were not tracked then, so a full
    /// resync is due. This happens when a resync start is rolled back just after the target received it.
    fn is_known_from_history(&self, target: usize, volume: usize) -> bool {
        let source = self.stable_superblock(1 - target, volume);
        let current = self.stable_generation(target, volume);
        source.is_ok_and(|source| source.generations.history.iter().any(|old| Some(old.masked()) == current))
    }

    /// Returns a disk's superblock as it would be after a power loss.
    pub(crate) fn stable_superblock(&self, node: usize, volume: usize) -> Result<Rc<Superblock>, String> {
        let disk = self.nodes[node].metadata(&self.profile, volume);
        let remembered = self.nodes[node].recorded_sizes[volume];
        let (layout, bytes) = crash_image::locate_metadata(&disk.stable, &self.layouts[volume], disk.bytes, remembered);
        crash_image::superblock(&disk.stable, &layout, bytes)
    }

    fn stable_generation(&self, node: usize, volume: usize) -> Option<u64> {
        let superblock = self.stable_superblock(node, volume);
        superblock.ok().map(|superblock| superblock.generations.current.masked())
    }

    /// True if the disk is durably Consistent and still has the generation from when the other node continued alone.
    fn is_of_older_generation(&self, node: usize, volume: usize) -> bool {
        self.is_stably_consistent(node, volume)
            && self.oracle.copies[volume][1 - node].left_behind == self.stable_generation(node, volume)
    }

    pub(crate) fn is_stably_consistent(&self, node: usize, volume: usize) -> bool {
        self.stable_superblock(node, volume).is_ok_and(|superblock| superblock.flags.contains(DeviceFlags::CONSISTENT))
    }

    /// True if the disk is durably Inconsistent and flagged for a full resync.
    pub(crate) fn is_stably_invalid(&self, node: usize, volume: usize) -> bool {
        self.stable_superblock(node, volume).is_ok_and(|superblock| {
            let index = if superblock.format == shimai_metadata::layout::Format::V08 { 0 } else { 1 - node };
            superblock.peer_flag(index, PeerFlags::FULL_SYNC) && !superblock.flags.contains(DeviceFlags::CONSISTENT)
        })
    }

    /// Checks the invariants after each event of a node.
    pub(crate) fn observe(&mut self, node: usize) {
        for volume in 0..self.volumes() {
            let Some(facts) = self.facts(node, volume) else { return };
            let old = self.invariants.last[volume][node];
            if old != Some(facts) {
                let state = |it: VolumeState| (it.role, it.connection, it.disk, it.peer_disk);
                if old.map(state) != Some(state(facts)) {
                    self.note(|| format!("{}: volume {volume} is {}", name(node), facts.summary()));
                    self.maybe_trigger_fault();
                }
                self.on_change(node, volume, old, facts);
                self.invariants.last[volume][node] = Some(facts);
            }
        }
        if let Some(facts) = self.invariants.last[0][node] {
            self.observe_connection(node, facts);
        }
        self.invariants.forced = self.invariants.forced && self.operator.is_forcing();
        self.end_lingering(node);
    }

    fn on_change(&mut self, node: usize, volume: usize, old: Option<VolumeState>, new: VolumeState) {
        let was_connected = old.is_some_and(|old| old.is_connected());
        let has_grown = old.is_some_and(|old| old.is_in_sync() && old.device_sectors < new.device_sectors);
        let is_target = matches!(new.connection, ConnectionState::WfSyncUuid | ConnectionState::SyncTarget);
        let receives = &mut self.invariants.receives_added_space[volume][node];
        *receives = is_target && (*receives || has_grown);
        self.check_stale(node, volume, old, new);
        if !new.is_in_sync() || !old.is_some_and(|old| old.is_in_sync() && old.role == new.role) {
            self.restart_write_order();
        }
        self.reset_history_if_split(volume);
        if self.profile.is_asynchronous() && new.is_unreplicated() && !old.is_some_and(|old| old.is_unreplicated()) {
            self.reset_history(volume);
        }
        if was_connected != new.is_connected() {
            self.invariants.sessions += 1;
            self.count(if new.is_connected() { "connections made" } else { "connections lost" });
        }
        let keeps_order = |it: VolumeState| it.is_in_sync() || it.connection == ConnectionState::WfSyncUuid;
        if old.is_some_and(keeps_order) && !keeps_order(new) {
            self.invariants.in_sync_until[volume][node] = self.oracle.order;
        }
        let is_whole = &mut self.invariants.is_invalidated_whole[volume][node];
        *is_whole = match new.connection {
            ConnectionState::StartingSyncT | ConnectionState::WfSyncUuid => {
                *is_whole || old.is_some_and(|old| old.is_in_sync())
            }
            ConnectionState::SyncTarget | ConnectionState::PausedSyncT => *is_whole,
            _ => false,
        };
        let is_cancelled = !new.is_target()
            && old.is_some_and(|old| match old.connection {
                ConnectionState::WfSyncUuid => !new.is_in_sync(),
                connection => connection == ConnectionState::WfBitMapT,
            });
        if (!new.is_connected() || is_cancelled) && self.invariants.target[volume] == Some(node) {
            // The next handshake chooses the target again, also for a new process.
            self.invariants.target[volume] = None;
        }
        if was_connected != new.is_connected() || new.requests == 0 {
            self.oracle.end_transit(volume, node);
        }
        if was_connected && !new.is_connected() {
            self.allow_in_pending_reads(1 - node, volume, ..);
        }
        // The peer reconnected in time: unconfirmed writes are retransmitted once all volumes have been compared.
        if self.profile.is_managed && !was_connected && new.is_in_sync() && new.requests > 0 {
            self.oracle.retransmit(volume, node);
        }
        // A Primary may lose its peer and be demoted in one event.
        let was_written = old.is_some_and(|old| old.role == Role::Primary || old.peer_role == Role::Primary);
        // The peer's disk has failed a write, so writes acknowledged from now on may exist only here.
        let is_only_good = [new.role, new.peer_role].contains(&Role::Primary)
            && (new.connection, new.peer_disk, new.disk)
                == (ConnectionState::Connected, DiskState::Inconsistent, DiskState::UpToDate);
        // Writes are not replicated yet, and are acknowledged under a generation that the target lacks.
        let is_ahead_of_target = (new.role, new.connection) == (Role::Primary, ConnectionState::WfBitMapS);
        if new.is_alone() || (was_written && new.is_unreplicated()) || is_only_good || is_ahead_of_target {
            self.begin_alone(volume, node);
        }
        if new.role == Role::Primary && old.is_none_or(|old| old.role != Role::Primary) {
            self.on_promoted(node, volume, new);
        }
        let was_mixed = old.is_some_and(|old| old.disk == DiskState::Inconsistent);
        // After a forced promotion, the Inconsistent disk's contents are the data.
        self.invariants.has_no_good_copy |=
            was_mixed && new.disk == DiskState::UpToDate && self.operator.is_forcing_at_random(node);
        // A failed disk leaves an unapplied activity log, as a crashed process does.
        let went = new.disk <= DiskState::Failed && old.is_some_and(|old| old.disk > DiskState::Failed);
        self.invariants.crashes += u64::from(went);
        let came = new.disk > DiskState::Failed && old.is_none_or(|old| old.disk <= DiskState::Failed);
        self.invariants.attaches[node] += u64::from(came);
        if came {
            self.invariants.attached_at[node] = self.oracle.order;
        }
        // The disk may have gone before the bits that a resync cleared were written.
        self.invariants.resynced[volume] &= !came;
        // Detached, or failed.
        self.invariants.disturbed |= old.is_some_and(|old| old.disk > new.disk && new.disk <= DiskState::Inconsistent);
        if new.is_target() && !old.is_some_and(|old| old.is_target()) {
            self.on_target(node, volume);
        }
        let is_receiving =
            |it: VolumeState| matches!(it.connection, ConnectionState::SyncTarget | ConnectionState::PausedSyncT);
        if is_receiving(new) && !old.is_some_and(is_receiving) {
            self.check_resync_size(node, volume);
            self.check_resync_id(node, volume, new);
            // The target can finish with this data after the source has left and overwritten it.
            let source = self.oracle.copies[volume][1 - node].clone();
            self.oracle.copies[volume][node].allow(source);
        }
        let has_exclusive_writes = self.oracle.copies[volume][node].has_exclusive_writes();
        if new.connection == ConnectionState::SyncTarget
            && has_exclusive_writes
            && !self.is_stably_consistent(node, volume)
        {
            let copy = &mut self.oracle.copies[volume][node];
            copy.alone = false;
            copy.clear_missing_on_peer();
        }
        if new.dirty != old.and_then(|old| old.dirty) {
            self.on_bits_changed(node, volume, new);
        }
        let came_in_sync = new.is_in_sync() && !old.is_some_and(|old| old.is_in_sync());
        if came_in_sync && self.invariants.target[volume] == Some(node) {
            // The target finishes before the source learns of it.
            let is_disconnected =
                !self.facts(1 - node, volume).is_some_and(|source| source.is_connected() && !source.is_ahead());
            let own = is_disconnected.then(|| self.oracle.copies[volume][node].clone());
            self.oracle.adopt(volume, node);
            // The source may never be observed in sync, if the target immediately continues alone.
            self.oracle.share(volume, 1 - node, [0, 1].map(|on| &self.nodes[on].disks[volume].view));
            if let Some(own) = own {
                // The source may have continued alone long ago.
                self.oracle.copies[volume][node].allow(own);
            } else {
                self.oracle.copies[volume][1 - node].left_behind = None;
            }
        }
        if !was_connected && new.is_connected() && !new.is_in_sync() {
            self.check_copies(volume);
        }
        self.observe_pair(volume, node, new);
    }

    fn on_promoted(&mut self, node: usize, volume: usize, facts: VolumeState) {
        self.count("promotions");
        self.invariants.forget_unflushed();
        let served_by_peer = facts.is_connected() && facts.peer_disk == DiskState::UpToDate;
        if facts.disk != DiskState::UpToDate && !served_by_peer && !self.excuse_forcing() {
            self.fail("D8", format!("{} is Primary without good data: {}", name(node), facts.summary()));
        }
        let both = self.facts(1 - node, volume).is_some_and(|peer| peer.role == Role::Primary && peer.is_connected());
        if both && facts.is_connected() {
            self.count("promotions beside a Primary");
            if !self.profile.peer.allow_two_primaries {
                self.fail("C1", "two Primaries are connected");
            }
        }
    }

    /// Handles a node becoming the resync target, and checks that it loses no acknowledged write (G4).
    fn on_target(&mut self, node: usize, volume: usize) {
        self.invariants.target[volume] = Some(node);
        self.invariants.resynced[volume] = true;
        self.invariants.unflushed[volume][node].clear();
        self.count("resyncs");
        self.invariants.full_sync_was_due[volume] |= self.is_known_from_history(node, volume);
        if self.profile.promotes_both {
            // The target may be promoted, and read resynced data, before the resync ends.
            let source = self.oracle.copies[volume][1 - node].clone();
            self.oracle.copies[volume][node].allow(source);
        }
        self.allow_policy_discard(node, volume);
        let views = [0, 1].map(|on| &self.nodes[on].disks[volume].view);
        let lost = self.oracle.exclusive(volume, node, views);
        if let Some((sector, id)) = lost.first()
            && !self.excuse_discarded(volume, node)
            && !self.excuse_forced_inconsistent()
            && !self.excuse_inconsistent(volume, node)
        {
            let text = format!("{} becomes target although it alone holds w{id} in sector {sector}", name(node));
            self.fail("G4", text);
        }
    }

    /// Allows a policy or `--discard-my-data` to discard a node's own writes, but only if both nodes have continued
    /// alone.
    fn allow_policy_discard(&mut self, node: usize, volume: usize) {
        let may_lose = self.operator.used_discard[node] || self.profile.may_discard_changes();
        let copies = &mut self.oracle.copies[volume];
        if copies.iter().all(|copy| copy.alone) && may_lose {
            (copies[node].is_discarded, self.operator.has_discarded_data) = (true, true);
            self.count("split brains resolved in advance");
        }
    }

    /// G6: checks that the target has the ID that the source's bitmap is based on. An interrupted resync can resume
    /// from the bitmap only then.
    fn check_resync_id(&mut self, target: usize, volume: usize, facts: VolumeState) {
        let is_source = self.facts(1 - target, volume).is_some_and(|it| it.connection == ConnectionState::SyncSource);
        let Some(source) = self.stable_superblock(1 - target, volume).ok().filter(|_| is_source) else { return };
        let index = if source.format == shimai_metadata::layout::Format::V08 { 0 } else { target };
        let id = source.generations.bitmap[index];
        if facts.current.is_some_and(|current| !current.same_as(id)) {
            self.fail("G6", format!("{} is the target of resync {id} under {:?}", name(target), facts.current));
        }
    }

    /// G6: checks that a resync covers only written blocks or, after a crash, their extents.
    fn check_resync_size(&mut self, node: usize, volume: usize) {
        self.invariants.full_sync_was_due[volume] |= self.operator.has_discarded_data;
        if self.excuse_large_resync(volume) || self.excuse_forced_inconsistent() {
            return;
        }
        self.count("checks: no excess resync");
        let Some(process) = &self.nodes[node].process else { return };
        let group_blocks = if self.invariants.crashes > 0 { EXTENT_BLOCKS } else { 1 };
        let written = self.oracle.written(volume, group_blocks);
        let bits = bitmap_words(&process.resource, volume).iter().enumerate();
        let mut dirty = bits.flat_map(|(index, word)| {
            (0..64).filter(move |bit| word >> bit & 1 == 1).map(move |bit| index as u64 * 64 + bit)
        });
        let scale = self.profile.log_scale.filter(|_| self.invariants.crashes > 0);
        let is_written = |group: u64| written.contains(&group);
        let is_expected = |group: u64| is_written(group) || may_be_logged_ahead(scale, group, is_written);
        if let Some(block) = dirty.find(|block| !is_expected(block / group_blocks)) {
            self.fail("G6", format!("{} requests block {block}, which was never written", name(node)));
        }
    }

    /// D6: checks that the copies agree in every block whose bit was cleared while both nodes are connected.
    fn on_bits_changed(&mut self, node: usize, volume: usize, facts: VolumeState) {
        let Some(process) = &self.nodes[node].process else { return };
        let peer = self.facts(1 - node, volume);
        let whole = facts.is_connected() && peer.is_some_and(|peer| peer.is_connected());
        let mut known = std::mem::take(&mut self.invariants.bitmaps[volume][node]);
        let was_known = known.len();
        let mut cleared = std::mem::take(&mut self.invariants.cleared);
        update_words(&mut known, bitmap_words(&process.resource, volume), &mut cleared);
        // A bitmap that is still loading is not meaningful.
        let loaded = facts.disk >= DiskState::Negotiating;
        let checked = whole && loaded && was_known == known.len() && !self.excuse_forced_inconsistent();
        let [a, b] = [0, 1].map(|on| &self.nodes[on].disks[volume].view);
        let is_idle = &mut |block| !self.is_busy(volume, block) && !self.peer_left(node, volume, block);
        let broken = cleared.iter().filter(|_| checked).find_map(|blocks| a.differs(b, blocks.clone(), is_idle));
        self.invariants.bitmaps[volume][node] = known;
        cleared.clear();
        self.invariants.cleared = cleared;
        if let Some(block) = broken {
            self.fail("D6", format!("{} clears the bit of block {block}, where the copies differ", name(node)));
        }
    }

    /// True if the peer has left the resync, written `block` alone and marked it, before this node has noticed.
    fn peer_left(&self, node: usize, volume: usize, block: u64) -> bool {
        let Some(peer) = &self.nodes[1 - node].process else { return false };
        let facts = peer.facts[volume];
        // The bitmap of a detached disk is checked by D4.
        matches!(facts.connection, ConnectionState::Connected | ConnectionState::Ahead)
            && (facts.dirty.is_none() || crate::inspect::is_dirty(&peer.resource, volume, block))
    }

    /// True if a write to `block` is in flight anywhere, or the block is corrupted.
    pub(crate) fn is_busy(&self, volume: usize, block: u64) -> bool {
        let span = (block * 8, block * 8 + 8);
        self.is_being_written(volume, block)
            || self.oracle.is_corrupted(volume, span.0)
            || self.oracle.is_in_transit(volume, span)
            || (0..2).any(|node| self.nodes[node].disks[volume].is_changing(span))
    }

    fn observe_pair(&mut self, volume: usize, node: usize, new: VolumeState) {
        let peer = self.facts(1 - node, volume);
        let in_sync = new.is_in_sync() && peer.is_some_and(|peer| peer.is_in_sync());
        if in_sync && !self.invariants.in_sync[volume] {
            self.check_same(volume, "after the handshake or the resync");
            let target = self.invariants.target[volume].take();
            self.invariants.resynced[volume] &= target.is_some();
            let views = [0, 1].map(|on| &self.nodes[on].disks[volume].view);
            self.oracle.unify(volume, target, views);
            self.histories[volume].on_in_sync();
            self.count("times in sync");
        }
        self.invariants.in_sync[volume] = in_sync;
        if self.invariants.in_sync.iter().all(|in_sync| *in_sync) {
            self.invariants.disturbed = false;
            // The discarded data is gone now, unless a force or a restore is still in progress.
            self.operator.has_discarded_data &= self.operator.is_forcing() || self.operator.restored.is_some();
        }
    }

    /// G2: checks that a state machine stops connecting by itself only after a split brain.
    fn observe_connection(&mut self, node: usize, facts: VolumeState) {
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        if facts.connection != ConnectionState::StandAlone {
            process.connecting = true;
            return;
        }
        if !process.connecting {
            return;
        }
        process.connecting = false;
        let gives_up = self.profile.peer.congestion.policy == OnCongestion::Disconnect;
        if self.operator.was_disconnected(node) || gives_up {
            return;
        }
        if let Some(process) = self.nodes[node].process.as_mut() {
            process.refused = true;
        }
        self.count("connections refused");
        self.check_refusal(node);
        let real = (0..self.volumes()).any(|volume| self.oracle.copies[volume].iter().all(|copy| copy.alone));
        let is_excused = self.excuse_refusal_after_disk_loss(node) || self.excuse_peer_without_rule_41();
        if !real && !is_excused && !self.excuse_forced_inconsistent() {
            self.fail("G2", format!("{} stops connecting although no split brain has happened", name(node)));
        }
    }
}

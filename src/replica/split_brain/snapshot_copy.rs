//! Copies old block contents into an undo snapshot's store: in advance while it is made, then on each first overwrite.
//!
//! ```text
//! write ─ all of its blocks saved? ─ yes ─▶ disk
//!           └ no: held; blocks not yet requested are read ─┬▶ store ─▶ durable: saved ─┬▶ writes waiting for that block proceed
//!                                                          └▶ equal to the new data ───┘
//! ```
//!
//! Every data write passes [`Resource::disk_operation`], which checks here. A held operation counts as in flight, so
//! the disk is not released under it.
//!
//! A block overwritten with identical data is not stored, so a full resync needs space only for what differs.
//!
//! Invariants: a write starts only when all blocks that it changes are durable in the store. A block is saved once,
//! with its contents at the time of the snapshot.

use std::collections::VecDeque;

use bytes::Bytes;

use super::snapshot::{StoreOperation, StorePending};
use crate::bitmap::Bitmap;
use crate::model::ids::Ticket;
use crate::model::mutants::Mutant;
use crate::model::state::DiskState;
use crate::model::units::{BLOCK_BYTES, BLOCK_SECTORS, BlockIndex, SECTOR_BYTES, Sector, SectorRange};
use crate::model::zeroes::is_zero;
use crate::replica::Resource;
use crate::replica::action::{Area, DiskOperation, LogLevel};
use crate::replica::disk::io::Pending;
use crate::replica::event::DiskError;
use crate::replica::index::VolumeIndex;

/// The most blocks read and saved in one operation: 256 KiB.
pub(in crate::replica) const RUN_BLOCKS_MAX: u64 = 64;
/// The most blocks being copied into a store at once: 16 MiB.
const BLOCKS_UNDER_WAY_MAX: u64 = 4096;

const SAVED: usize = 0;
const ASKED: usize = 1;

/// A disk write that waits until the old contents of its blocks are saved.
#[derive(Debug)]
pub(in crate::replica) struct Held {
    pub(in crate::replica) ticket: Ticket,
    pub(in crate::replica) operation: DiskOperation,
    first: u64,
    end: u64,
    /// The block ranges that the write leaves unchanged, which need no copy.
    unchanged: Vec<(u64, u64)>,
}

impl Held {
    /// True if this write leaves `block`, whose current content is `old`, unchanged.
    fn keeps(&self, block: u64, old: &[u8]) -> bool {
        let at = block * BLOCK_BYTES;
        let (offset, bytes) = match &self.operation {
            DiskOperation::Write { offset, payload, .. } => (*offset, payload.len() as u64),
            DiskOperation::Zero { offset, bytes, .. } => (*offset, *bytes),
            _ => return false,
        };
        let (from, to) = (offset.max(at), (offset + bytes).min(at + old.len() as u64));
        if from >= to {
            return true;
        }
        let old = &old[(from - at) as usize..(to - at) as usize];
        match &self.operation {
            DiskOperation::Write { payload, .. } => payload[(from - offset) as usize..(to - offset) as usize] == *old,
            _ => is_zero(old),
        }
    }
}

/// Tracks which blocks a snapshot's store has, and which are being copied there.
#[derive(Debug)]
pub(in crate::replica) struct Copies {
    sectors: u64,
    bits: Bitmap,
    /// Block ranges that are requested and whose read has not started.
    waiting: VecDeque<(u64, u64)>,
    under_way: u64,
}

impl Copies {
    /// Creates the empty copy state for a volume of `sectors`.
    pub(in crate::replica) fn new(sectors: u64) -> Self {
        Self { sectors, bits: Bitmap::new(sectors.div_ceil(BLOCK_SECTORS), 2), waiting: VecDeque::new(), under_way: 0 }
    }

    /// Records blocks that an existing store already has.
    pub(in crate::replica) fn found(&mut self, first: u64, end: u64) {
        let end = end.min(self.bits.blocks());
        for slot in [SAVED, ASKED] {
            self.bits.set_range(slot, BlockIndex(first.min(end)), BlockIndex(end));
        }
    }

    pub(in crate::replica) fn saved_blocks(&self) -> u64 {
        self.bits.count(SAVED)
    }

    /// True if every block of the range that lies within the snapshot is in the store.
    fn has_all(&self, first: u64, end: u64) -> bool {
        self.bits.next_clear(SAVED, BlockIndex(first)).is_none_or(|block| block.0 >= end)
    }

    /// True if every block that the held write changes is in the store.
    fn lets_go(&self, held: &Held) -> bool {
        let mut from = held.first;
        while let Some(block) = self.bits.next_clear(SAVED, BlockIndex(from)).filter(|block| block.0 < held.end) {
            match held.unchanged.iter().find(|(first, end)| (*first..*end).contains(&block.0)) {
                Some((_, end)) => from = *end,
                None => return false,
            }
        }
        true
    }

    /// The length of the run from `first` (up to `end`) whose blocks are all saved or all unsaved, and whether they are
    /// saved.
    pub(in crate::replica) fn alike(&self, first: u64, end: u64) -> (u64, bool) {
        let is_saved = self.bits.is_set(SAVED, BlockIndex(first));
        let next = match is_saved {
            true => self.bits.next_clear(SAVED, BlockIndex(first)),
            false => self.bits.next_set(SAVED, BlockIndex(first)),
        };
        (next.map_or(end, |block| block.0.min(end)) - first, is_saved)
    }

    /// Queues copies of the range's blocks that are neither saved nor requested.
    pub(in crate::replica) fn ask(&mut self, first: u64, end: u64) {
        let end = end.min(self.bits.blocks());
        let mut from = first;
        while let Some(clear) = self.bits.next_clear(ASKED, BlockIndex(from)).filter(|block| block.0 < end) {
            let stop = self.bits.next_set(ASKED, clear).map_or(end, |block| block.0.min(end));
            let stop = stop.min(clear.0 + RUN_BLOCKS_MAX);
            self.bits.set_range(ASKED, clear, BlockIndex(stop));
            self.waiting.push_back((clear.0, stop));
            from = stop;
        }
    }

    /// Takes the next queued run if the limit allows: its first and end block, and its byte range on the disk.
    fn begin_next(&mut self) -> Option<(u64, u64, std::ops::Range<u64>)> {
        if self.under_way >= BLOCKS_UNDER_WAY_MAX {
            return None;
        }
        let (first, end) = self.waiting.pop_front()?;
        self.under_way += end - first;
        let stop = (end * BLOCK_SECTORS).min(self.sectors);
        Some((first, end, first * BLOCK_SECTORS * SECTOR_BYTES..stop * SECTOR_BYTES))
    }

    fn saved(&mut self, first: u64, end: u64) {
        self.under_way -= end - first;
        self.bits.set_range(SAVED, BlockIndex(first), BlockIndex(end));
    }

    /// Cancels the copy of these blocks, so that a later write requests them again.
    fn failed(&mut self, first: u64, end: u64) {
        self.under_way -= end - first;
        self.bits.clear_range(ASKED, BlockIndex(first), BlockIndex(end));
    }

    pub(in crate::replica) fn wants_more(&self) -> bool {
        self.waiting.is_empty() && self.under_way < BLOCKS_UNDER_WAY_MAX
    }

    pub(in crate::replica) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.under_way == 0
    }
}

/// The first and end block of the volume data that an operation overwrites, if any.
fn overwritten(operation: &DiskOperation) -> Option<(u64, u64)> {
    let (offset, bytes) = match operation {
        DiskOperation::Write { area: Area::Data, offset, payload, .. } => (*offset, payload.len() as u64),
        DiskOperation::Zero { area: Area::Data, offset, bytes, .. } => (*offset, *bytes),
        _ => return None,
    };
    let (first, end) = SectorRange::from_bytes(Sector(offset / SECTOR_BYTES), bytes).blocks_touched();
    Some((first.0, end.0))
}

impl Resource {
    /// Starts queued reads of old block contents, up to the in-flight limit.
    pub(in crate::replica) fn pump_copies(&mut self, volume: VolumeIndex) {
        let snapshots = &mut self.volumes[volume].snapshots;
        let numbers = [snapshots.live.as_ref().map(|live| live.number), snapshots.making_number()];
        for number in numbers.into_iter().flatten() {
            while let Some(next) = self.volumes[volume].snapshots.copies(number).and_then(Copies::begin_next) {
                let (first, end, range) = next;
                let (offset, bytes) = (range.start, range.end - range.start);
                let operation = DiskOperation::Read { area: Area::Data, offset, bytes };
                self.disk_operation(volume, Pending::SnapshotRead { volume, number, first, end }, operation);
            }
        }
    }

    pub(in crate::replica) fn on_snapshot_read(
        &mut self,
        volume: VolumeIndex,
        number: u64,
        (first, end): (u64, u64),
        result: Result<Bytes, DiskError>,
    ) {
        if self.volumes[volume].snapshots.copies(number).is_none() {
            return;
        }
        match result {
            Ok(payload) => {
                for (from, to) in self.pass_unchanged(volume, number, (first, end), &payload) {
                    let bytes = |block: u64| ((block - first) * BLOCK_BYTES).min(payload.len() as u64) as usize;
                    let payload = payload.slice(bytes(from)..bytes(to));
                    let pending = StorePending::Save { volume, number, first: from, end: to };
                    self.store(volume, number, pending, StoreOperation::Save { first: BlockIndex(from), payload });
                    if Mutant::OverwriteBeforeSnapshotDurable.active() {
                        // The mutant treats the blocks as saved before they are durable.
                        self.on_saved(volume, number, from, to);
                    }
                }
            }
            Err(error) if self.volumes[volume].disk_state <= DiskState::Failed => {
                // The disk has failed, so the held writes fail too. Keep the snapshot, since the disk may be attached
                // again.
                if let Some(copies) = self.volumes[volume].snapshots.copies(number) {
                    copies.failed(first, end);
                }
                self.fail_held(volume, first, end, &error);
            }
            Err(error) if self.saves_only_differences(volume, number) => self.skip_unreadable_snapshot(volume, &error),
            // No operator is present to reconnect, but the manager periodically reattaches a dropped disk.
            Err(error) if self.lease.gate().is_managed() && self.volumes[volume].snapshots.holds_up_resync(number) => {
                let volume_number = self.volumes[volume].settings.number;
                self.volumes[volume].backing.set_detach_reason(error.to_string());
                self.log(LogLevel::Error, format!("volume {volume_number}: local {error}"));
                self.fail_disk(volume);
            }
            Err(error) => {
                self.on_store_error(volume, number, &format!("cannot read the blocks to save: {error}"));
            }
        }
    }

    /// Skips the copy of blocks just read that no held write changes. Returns the ranges that must be saved.
    fn pass_unchanged(
        &mut self,
        volume: VolumeIndex,
        number: u64,
        (first, end): (u64, u64),
        payload: &Bytes,
    ) -> Vec<(u64, u64)> {
        let Some(live) = self.volumes[volume].snapshots.live(number) else { return vec![(first, end)] };
        let mut changed: Vec<(u64, u64)> = Vec::new();
        for (block, old) in (first..end).zip(payload.chunks(BLOCK_BYTES as usize)) {
            let touches = |held: &&mut Held| (held.first..held.end).contains(&block);
            if live.held.iter().any(|held| !held.keeps(block, old)) {
                match changed.last_mut().filter(|(_, end)| *end == block) {
                    Some((_, end)) => *end += 1,
                    None => changed.push((block, block + 1)),
                }
                continue;
            }
            live.copies.failed(block, block + 1);
            for held in live.held.iter_mut().filter(touches) {
                match held.unchanged.last_mut().filter(|(_, end)| *end == block) {
                    Some((_, end)) => *end += 1,
                    None => held.unchanged.push((block, block + 1)),
                }
            }
        }
        self.release_held(volume, number);
        changed
    }

    /// Records blocks as durable in the store, and starts the writes that waited only for them.
    pub(in crate::replica) fn on_saved(&mut self, volume: VolumeIndex, number: u64, first: u64, end: u64) {
        let snapshots = &mut self.volumes[volume].snapshots;
        let Some(copies) = snapshots.copies(number) else { return };
        if copies.has_all(first, end) {
            return;
        }
        copies.saved(first, end);
        self.release_held(volume, number);
    }

    /// Starts every held write whose changed blocks are all saved.
    fn release_held(&mut self, volume: VolumeIndex, number: u64) {
        let Some(live) = self.volumes[volume].snapshots.live(number) else { return };
        let copies = &live.copies;
        let free: Vec<Held> = live.held.extract_if(.., |held| copies.lets_go(held)).collect();
        for Held { ticket, operation, .. } in free {
            self.begin_held(volume, ticket, operation);
        }
    }

    /// Submits a held operation to the disk and starts its `disk-timeout`.
    pub(in crate::replica) fn begin_held(&mut self, volume: VolumeIndex, ticket: Ticket, operation: DiskOperation) {
        self.pending[ticket.0 as usize].since = Some(self.out.now);
        self.issue_disk_operation(volume, ticket, operation);
    }

    fn fail_held(&mut self, volume: VolumeIndex, first: u64, end: u64, error: &DiskError) {
        let Some(live) = self.volumes[volume].snapshots.live.as_mut() else { return };
        let failed: Vec<Held> = live.held.extract_if(.., |held| held.first < end && first < held.end).collect();
        for held in failed {
            self.on_disk(held.ticket, Err(error.clone()));
        }
    }
}

impl super::snapshot::Snapshots {
    /// Holds back an operation that would overwrite unsaved snapshot data. Returns the operation if it may start now.
    pub(in crate::replica) fn hold_for_snapshot(
        &mut self,
        ticket: Ticket,
        operation: DiskOperation,
    ) -> Option<DiskOperation> {
        let Some((first, end)) = overwritten(&operation) else { return Some(operation) };
        if let Some(held) = self.held_until_sealed() {
            held.push((ticket, operation));
            return None;
        }
        if let Some((_, held)) = self.over.as_mut() {
            held.push((ticket, operation));
            return None;
        }
        let Some(live) = self.live.as_mut().filter(|_| !Mutant::OverwriteWithoutSnapshot.active()) else {
            return Some(operation);
        };
        if live.copies.has_all(first, end) {
            return Some(operation);
        }
        live.copies.ask(first, end);
        live.held.push(Held { ticket, operation, first, end, unchanged: Vec::new() });
        None
    }
}

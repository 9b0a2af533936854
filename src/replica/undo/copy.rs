//! Copies old block contents into an undo snapshot's store: in advance while it is made, then on each first overwrite.
//!
//! ```text
//! write ─ all of its blocks saved? ─ yes ─▶ disk
//!           └ no: held; blocks not yet requested are read ─┬▶ store ─▶ durable: saved ─┬▶ writes waiting for that block proceed
//!                                                          └▶ equal to the new data ───┘
//! ```
//!
//! Every data write passes `LocalDisk::submit`, which checks here. A held operation counts as in flight, so
//! the disk is not released under it.
//!
//! A block overwritten with identical data is not stored, so a full resync needs space only for what differs.
//!
//! Invariants: a write starts only when all blocks that it changes are durable in the store. A block is saved once,
//! with its contents at the time of the snapshot.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use shimai_bitmap::Bitmap;
use shimai_model::ids::Ticket;
use shimai_model::mutants::Mutant;
use shimai_model::state::DiskState;
use shimai_model::units::{BLOCK_BYTES, BLOCK_SECTORS, BlockIndex, SECTOR_BYTES, Sector, SectorRange};
use shimai_model::zeroes::is_zero;

use super::context::{Context, Outcome};
use super::snapshot::{Snapshots, StoreOperation};
use super::store::{StoreError, StoreStep};
use crate::action::{Area, DiskOperation, LogLevel};
use crate::disk::io::Pending;
use crate::event::DiskError;

/// The most blocks read and saved in one operation: 256 KiB.
pub(super) const RUN_BLOCKS_MAX: u64 = 64;
/// The most blocks being copied into a store at once: 16 MiB.
const BLOCKS_IN_FLIGHT_MAX: u64 = 4096;

const SAVED: usize = 0;
const REQUESTED: usize = 1;

/// A disk write that waits until the old contents of its blocks are saved.
#[derive(Debug)]
pub(super) struct HeldWrite {
    pub(super) ticket: Ticket,
    pub(super) operation: DiskOperation,
    first: u64,
    end: u64,
    /// The block ranges that the write leaves unchanged, which need no copy.
    unchanged: Vec<(u64, u64)>,
}

impl HeldWrite {
    /// True if this write leaves `block`, whose current content is `old`, unchanged.
    fn leaves_unchanged(&self, block: u64, old: &[u8]) -> bool {
        let at = block * BLOCK_BYTES;
        let (offset, bytes) = match &self.operation {
            DiskOperation::Write { offset, payload, .. } => (*offset, payload.len() as u64),
            DiskOperation::Zero { offset, bytes, .. } => (*offset, *bytes),
            _ => return false,
        };
        let from = offset.max(at);
        let to = (offset + bytes).min(at + old.len() as u64);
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
pub(super) struct Copies {
    sectors: u64,
    bits: Bitmap,
    /// Block ranges that are requested and whose read has not started.
    waiting: VecDeque<(u64, u64)>,
    in_flight: u64,
}

impl Copies {
    /// Creates the empty copy state for a volume of `sectors`.
    pub(super) fn new(sectors: u64) -> Self {
        Self { sectors, bits: Bitmap::new(sectors.div_ceil(BLOCK_SECTORS), 2), waiting: VecDeque::new(), in_flight: 0 }
    }

    /// Records blocks that an existing store already has.
    pub(super) fn restore(&mut self, first: u64, end: u64) {
        let end = end.min(self.bits.blocks());
        for slot in [SAVED, REQUESTED] {
            self.bits.set_range(slot, BlockIndex(first.min(end)), BlockIndex(end));
        }
    }

    pub(super) fn saved_blocks(&self) -> u64 {
        self.bits.count(SAVED)
    }

    /// True if every block of the range that lies within the snapshot is in the store.
    pub(super) fn has_all(&self, first: u64, end: u64) -> bool {
        self.bits.next_clear(SAVED, BlockIndex(first)).is_none_or(|block| block.0 >= end)
    }

    /// True if every block that the held write changes is in the store.
    fn has_saved_for(&self, held: &HeldWrite) -> bool {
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
    pub(super) fn uniform_run(&self, first: u64, end: u64) -> (u64, bool) {
        let is_saved = self.bits.is_set(SAVED, BlockIndex(first));
        let next = match is_saved {
            true => self.bits.next_clear(SAVED, BlockIndex(first)),
            false => self.bits.next_set(SAVED, BlockIndex(first)),
        };
        (next.map_or(end, |block| block.0.min(end)) - first, is_saved)
    }

    /// Queues copies of the range's blocks that are neither saved nor requested.
    pub(super) fn request(&mut self, first: u64, end: u64) {
        let end = end.min(self.bits.blocks());
        let mut from = first;
        while let Some(clear) = self.bits.next_clear(REQUESTED, BlockIndex(from)).filter(|block| block.0 < end) {
            let stop = self.bits.next_set(REQUESTED, clear).map_or(end, |block| block.0.min(end));
            let stop = stop.min(clear.0 + RUN_BLOCKS_MAX);
            self.bits.set_range(REQUESTED, clear, BlockIndex(stop));
            self.waiting.push_back((clear.0, stop));
            from = stop;
        }
    }

    /// Takes the next queued run if the limit allows: its first and end block, and its byte range on the disk.
    fn begin_next(&mut self) -> Option<(u64, u64, Range<u64>)> {
        if self.in_flight >= BLOCKS_IN_FLIGHT_MAX {
            return None;
        }
        let (first, end) = self.waiting.pop_front()?;
        self.in_flight += end - first;
        let stop = (end * BLOCK_SECTORS).min(self.sectors);
        Some((first, end, first * BLOCK_SECTORS * SECTOR_BYTES..stop * SECTOR_BYTES))
    }

    fn mark_saved(&mut self, first: u64, end: u64) {
        self.in_flight -= end - first;
        self.bits.set_range(SAVED, BlockIndex(first), BlockIndex(end));
    }

    /// Cancels the copy of these blocks, so that a later write requests them again.
    fn cancel(&mut self, first: u64, end: u64) {
        self.in_flight -= end - first;
        self.bits.clear_range(REQUESTED, BlockIndex(first), BlockIndex(end));
    }

    pub(super) fn wants_more(&self) -> bool {
        self.waiting.is_empty() && self.in_flight < BLOCKS_IN_FLIGHT_MAX
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.in_flight == 0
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

/// Issues a held operation and starts its `disk-timeout`.
fn issue_held(context: &mut Context<'_>, ticket: Ticket, operation: DiskOperation) {
    context.disk.pending[ticket].since = Some(context.out.now);
    context.disk.issue(context.out, ticket, operation);
}

impl Snapshots {
    /// Holds back an operation that would overwrite unsaved snapshot data. Returns the operation if it may start now.
    pub(crate) fn hold_for_snapshot(&mut self, ticket: Ticket, operation: DiskOperation) -> Option<DiskOperation> {
        let Some((first, end)) = overwritten(&operation) else { return Some(operation) };
        if let Some(draft) = self.draft.as_mut()
            && draft.must_hold(first, end)
        {
            draft.held.push((ticket, operation));
            return None;
        }
        if let Some(removal) = self.removal.as_mut() {
            removal.held.push((ticket, operation));
            return None;
        }
        let Some(live) = self.live.as_mut().filter(|_| !Mutant::OverwriteWithoutSnapshot.active()) else {
            return Some(operation);
        };
        if live.copies.has_all(first, end) {
            return Some(operation);
        }
        live.copies.request(first, end);
        live.held.push(HeldWrite { ticket, operation, first, end, unchanged: Vec::new() });
        None
    }

    /// Saves blocks in the complete snapshot ahead of the write that will change them. `None` until that has ended.
    pub(crate) fn poll_save(
        &mut self,
        context: &mut Context<'_>,
        blocks: Range<u64>,
    ) -> Option<Result<(), StoreError>> {
        let Some(live) = self.live.as_mut() else { return Some(Err(self.take_failure())) };
        if live.copies.has_all(blocks.start, blocks.end) {
            return Some(Ok(()));
        }
        live.copies.request(blocks.start, blocks.end);
        live.wanted = blocks;
        self.start_copies(context);
        None
    }

    /// True if the complete snapshot's image has the present contents of these blocks.
    pub(crate) fn is_unchanged(&self, blocks: &Range<u64>) -> bool {
        self.live.as_ref().map(|live| &live.copies.bits).is_some_and(|bits| {
            blocks.end <= bits.blocks()
                && bits.next_set(REQUESTED, BlockIndex(blocks.start)).is_none_or(|it| it.0 >= blocks.end)
        })
    }

    /// Issues writes that were held, unless the volume's present snapshot must hold them too.
    pub(super) fn resubmit(
        &mut self,
        context: &mut Context<'_>,
        held: impl IntoIterator<Item = (Ticket, DiskOperation)>,
    ) {
        for (ticket, operation) in held {
            if let Some(operation) = self.hold_for_snapshot(ticket, operation) {
                issue_held(context, ticket, operation);
            }
        }
    }

    /// The copy state of the snapshot with this number, complete or not.
    fn copies(&mut self, number: u64) -> Option<&mut Copies> {
        let live = self.live.as_mut().filter(|live| live.number == number).map(|live| &mut live.copies);
        live.or_else(|| self.draft.as_mut().filter(|draft| draft.number == number).map(|draft| &mut draft.copies))
    }

    /// True if a snapshot is in creation, or the complete one has blocks to read.
    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        self.draft.is_some() || self.live.as_ref().is_some_and(|live| !live.copies.waiting.is_empty())
    }

    /// Starts queued reads of old block contents, up to the in-flight limit.
    pub(crate) fn start_copies(&mut self, context: &mut Context<'_>) {
        let live = self.live.as_mut().map(|live| (live.number, &mut live.copies));
        let draft = self.draft.as_mut().map(|draft| (draft.number, &mut draft.copies));
        for (number, copies) in live.into_iter().chain(draft) {
            while let Some((first, end, range)) = copies.begin_next() {
                let pending = Pending::SnapshotRead { volume: context.disk.volume, number, first, end };
                let operation =
                    DiskOperation::Read { area: Area::Data, offset: range.start, bytes: range.end - range.start };
                context.disk.submit_direct(context.out, pending, operation);
            }
        }
    }

    /// Handles the read of the old contents of blocks `first..end`: saves those that are about to change.
    pub(crate) fn on_blocks_read(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        (first, end): (u64, u64),
        result: Result<Bytes, DiskError>,
    ) -> Outcome {
        if self.copies(number).is_none() {
            return Outcome::Continue;
        }
        let payload = match result {
            Ok(payload) => payload,
            Err(error) => return self.on_read_error(context, number, (first, end), error),
        };
        for (from, to) in self.skip_unchanged(context, number, (first, end), &payload) {
            let bytes = |block: u64| ((block - first) * BLOCK_BYTES).min(payload.len() as u64) as usize;
            let payload = payload.slice(bytes(from)..bytes(to));
            let step = StoreStep::Save { first: from, end: to };
            context.store(number, step, StoreOperation::Save { first: BlockIndex(from), payload });
            if Mutant::OverwriteBeforeSnapshotDurable.active() {
                // The mutant treats the blocks as saved before they are durable.
                self.on_saved(context, number, from, to);
            }
        }
        Outcome::Continue
    }

    fn on_read_error(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        (first, end): (u64, u64),
        error: DiskError,
    ) -> Outcome {
        if context.disk.state <= DiskState::Failed {
            // The disk has failed, so the held writes fail too. Keep the snapshot, since the disk may be attached again.
            if let Some(copies) = self.copies(number) {
                copies.cancel(first, end);
            }
            let overlaps = |held: &mut HeldWrite| held.first < end && first < held.end;
            let failed = self.live.iter_mut().flat_map(|live| live.held.extract_if(.., overlaps));
            return Outcome::FailWrites(failed.map(|held| held.ticket).collect(), error);
        }
        let is_required = self.draft_mut(number).is_some_and(|draft| draft.is_required());
        if is_required && context.is_managed {
            // No operator is present to reconnect, but the manager periodically reattaches a dropped disk.
            let volume_number = context.disk.settings.number;
            context.out.log(LogLevel::Error, format!("volume {volume_number}: local {error}"));
            return Outcome::FailDisk(error.to_string());
        }
        self.on_store_error(context, number, &format!("cannot read the blocks to save: {error}"))
    }

    /// Skips the copy of blocks just read that no held write changes. Returns the ranges that must be saved.
    fn skip_unchanged(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        (first, end): (u64, u64),
        payload: &Bytes,
    ) -> Vec<(u64, u64)> {
        let Some(live) = self.live_mut(number) else { return vec![(first, end)] };
        let mut changed: Vec<(u64, u64)> = Vec::new();
        for (block, old) in (first..end).zip(payload.chunks(BLOCK_BYTES as usize)) {
            let touches = |held: &&mut HeldWrite| (held.first..held.end).contains(&block);
            if live.wanted.contains(&block) || live.held.iter().any(|held| !held.leaves_unchanged(block, old)) {
                match changed.last_mut().filter(|(_, end)| *end == block) {
                    Some((_, end)) => *end += 1,
                    None => changed.push((block, block + 1)),
                }
                continue;
            }
            live.copies.cancel(block, block + 1);
            for held in live.held.iter_mut().filter(touches) {
                match held.unchanged.last_mut().filter(|(_, end)| *end == block) {
                    Some((_, end)) => *end += 1,
                    None => held.unchanged.push((block, block + 1)),
                }
            }
        }
        self.release_held(context, number);
        changed
    }

    /// Records blocks as durable in the store, and starts the writes that waited only for them.
    pub(super) fn on_saved(&mut self, context: &mut Context<'_>, number: u64, first: u64, end: u64) {
        let Some(copies) = self.copies(number) else { return };
        if copies.has_all(first, end) {
            return;
        }
        copies.mark_saved(first, end);
        if let Some(draft) = self.draft_mut(number) {
            // This also requests the copies for writes that were held during `Draining`.
            let held = std::mem::take(&mut draft.held);
            self.resubmit(context, held);
        }
        self.release_held(context, number);
    }

    /// Starts every held write whose changed blocks are all saved.
    fn release_held(&mut self, context: &mut Context<'_>, number: u64) {
        let Some(live) = self.live_mut(number) else { return };
        let copies = &live.copies;
        let free: Vec<HeldWrite> = live.held.extract_if(.., |held| copies.has_saved_for(held)).collect();
        for HeldWrite { ticket, operation, .. } in free {
            issue_held(context, ticket, operation);
        }
    }
}

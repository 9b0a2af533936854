//! Orders the writes of a volume's metadata.
//!
//! There are three kinds. The superblock is written with its newest contents, one write at a time, with preflush and
//! FUA. Bitmap pages are plain writes, made durable by the flush before the next superblock or eviction. Activity log
//! records are written one at a time with preflush and FUA, after the bitmap pages of the extents that they evict. An
//! automatic log omits the preflush of a record that evicts nothing: the log still covers every unflushed write.
//!
//! A write to an extent that is not in the activity log waits for these steps. The methods below are in the same order.
//!
//! 1. `Disk::plan_log_record` encodes the next record, and queues the dirty bitmap pages of the extents that it evicts.
//! 2. [`LocalDisk::write_bitmap_pages`] writes the queued pages, and [`Disk::on_pages_written`] ends the wait for them.
//! 3. [`LocalDisk::write_log_record`] writes the record. Its preflush makes the pages durable.
//! 4. [`Disk::on_log_record_written`] returns the writes that may now be submitted (`io`).
//!
//! `dispatch::disk` tries to start each kind of write after every event, as long as [`Disk::has_metadata_work`].
//!
//! A [`Then`] is a continuation. It runs once the superblock as it is *now*, or every page that is dirty *now*, has
//! been written.
//!
//! Invariants: no two writes of the same page, superblock or log block are in flight at once. A record starts only when
//! every page it depends on has been written. After a failed flush, no record or superblock is written until all pages
//! have been rewritten.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use shimai_activity_log::Plan;
use shimai_metadata::METADATA_BLOCK_BYTES;
use shimai_metadata::activity_record::{ActivityRecord, RecordKind};
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;
use shimai_model::units::{BlockIndex, EXTENT_BLOCKS};

use super::attached::Disk;
use super::bitmap_check::{BitmapCheck, Sealable};
use super::context::Context;
pub(crate) use super::continuation::Then;
use super::io::{LocalDisk, Pending};
use super::metadata_move::Move;
use super::state::Backing;
use super::superblock::PrimaryInd;
use crate::action::{Area, DiskOperation};
use crate::index::PeerIndex;
use crate::output::Output;

/// The most adjacent bitmap pages in one write: 256 KiB, which every disk accepts as one request.
pub(super) const PAGES_PER_WRITE: usize = 64;
/// The most bitmap writes in flight at once.
const PAGE_WRITES_MAX: usize = 8;
/// How often changed bitmap pages are written while nothing forces them.
pub(super) const WRITE_BACK_INTERVAL: Duration = Duration::from_secs(2);

/// The bitmap pages that must be written first: page → lowest submission number that satisfies the wait.
type PagesNeeded = BTreeMap<usize, u64>;

/// An activity log record that is waiting for bitmap pages or being written.
#[derive(Debug)]
struct RecordInFlight {
    record: Bytes,
    number: u32,
    needed: PagesNeeded,
    needs_preflush: bool,
    writing: bool,
}

/// Tracks and orders the metadata writes of one disk.
#[derive(Debug, Default)]
pub(crate) struct MetadataWriter {
    /// Version of the superblock in memory that must reach the disk.
    version: u64,
    /// The version that is being written.
    writing: Option<u64>,
    /// The last version that changed more than the disk record.
    last_change: u64,
    /// The newest version that is on the disk.
    durable: u64,
    /// The superblock version that last set PRIMARY_IND. The activity log is replayed only with that flag, so no write
    /// starts until it is durable.
    primary_ind_version: u64,
    /// Continuations, each with the version that it waits for.
    superblock_waiters: Vec<(u64, Then)>,
    /// Bitmap pages that must be written.
    pages_queued: BTreeSet<usize>,
    /// Pages in flight and their submission numbers.
    pages_in_flight: BTreeMap<usize, u64>,
    /// The number of bitmap writes in flight.
    page_writes: usize,
    /// The submission number of the latest bitmap write.
    submissions: u64,
    page_waiters: Vec<(PagesNeeded, Then)>,
    record: Option<RecordInFlight>,
    /// True if a flush has failed and the bitmap pages written before it are not yet queued again.
    pub(super) may_have_lost_pages: bool,
    pub(super) primary_ind: PrimaryInd,
    pub(super) bitmap_check: BitmapCheck,
    /// The metadata move in progress, if any. It blocks all other metadata writes.
    pub(super) moving: Option<Box<Move>>,
}

/// Step 1: planning a log record.
impl Disk {
    /// True if any metadata write or continuation is pending. Checked after each event, and usually false.
    #[inline]
    pub(crate) fn has_metadata_work(&self) -> bool {
        let writer = &self.writer;
        writer.moving.is_some()
            || writer.version != writer.durable
            || writer.record.is_some()
            || !writer.pages_queued.is_empty()
            || !writer.page_waiters.is_empty()
            || !writer.superblock_waiters.is_empty()
            || !self.log.is_content()
    }

    /// The next log record with the pages that it must wait for, if one is due.
    fn plan_log_record(&mut self) -> Option<RecordInFlight> {
        let plan = self.log.next_record()?;
        let only_retires = plan.updates.is_empty();
        let skips_pages =
            Mutant::EvictBeforeBitmapDurable.active() || Mutant::RetireExtentsBeforeBitmap.active() && only_retires;
        let needed = if skips_pages { PagesNeeded::new() } else { self.need_evicted(&plan) };
        let only_adds = plan.evicted.is_empty() || Mutant::RetireExtentsWithoutFlush.active() && only_retires;
        let needs_preflush = !(only_adds && self.log.is_automatic()) || Mutant::PreflushBeforeEveryRecord.active();
        let record = encode_record(&plan, self.log.retiring_slots());
        Some(RecordInFlight { record, number: plan.number, needed, needs_preflush, writing: false })
    }

    /// The bitmap pages of evicted extents that a log record must wait for: those that are dirty or in flight.
    fn need_evicted(&mut self, plan: &Plan) -> PagesNeeded {
        let mut needed = PagesNeeded::new();
        for extent in &plan.evicted {
            let first = BlockIndex(u64::from(extent.0) * EXTENT_BLOCKS);
            let end = BlockIndex((first.0 + EXTENT_BLOCKS).min(self.bitmap.blocks()));
            if first >= end {
                // The device has shrunk since.
                continue;
            }
            for page in self.bitmap.pages_of(first, end) {
                if self.bitmap.is_dirty(page) {
                    needed.extend(self.need_pages(std::iter::once(page), false));
                } else if let Some(number) = self.writer.pages_in_flight.get(&page) {
                    needed.insert(page, *number);
                }
            }
        }
        needed
    }
}

fn encode_record(plan: &Plan, retiring_slots: &[u16]) -> Bytes {
    let emptied = retiring_slots.iter().map(|slot| (*slot, None));
    let record = ActivityRecord {
        number: plan.number,
        kind: RecordKind::Update,
        updates: plan.updates.iter().map(|(slot, extent)| (*slot, Some(*extent))).chain(emptied).collect(),
        slots: plan.slots,
        context_start: plan.context_start,
        context: plan.context.clone(),
    };
    Bytes::copy_from_slice(&record.encode())
}

/// Step 2: bitmap pages.
impl LocalDisk<'_> {
    /// Writes the queued bitmap pages that are not in flight already, adjacent ones together.
    pub(crate) fn write_bitmap_pages(&mut self, out: &mut Output) {
        while let Some(disk) = self.attached.as_mut() {
            // Skip pages beyond the end of a device that has shrunk.
            disk.writer.forget_pages_from(disk.bitmap.page_count());
            if disk.writer.bitmap_check.holds_any(disk.writer.pages_queued.iter().copied()) {
                return self.unseal_bitmap(out);
            }
            let Some(run) = disk.writer.start_page_write() else { return };
            let payload = disk.take_pages(run[0], run.len());
            let offset = disk.layout.bitmap_page_offset(run[0]);
            self.counters.bitmap_writes += run.len() as u64;
            self.write_metadata(out, Pending::BitmapPages(self.volume, run), offset, payload, false);
        }
    }

    /// Writes the last superblock again, with a checksum of the bitmap that leaves out the queued pages.
    fn unseal_bitmap(&mut self, out: &mut Output) {
        let flushes = self.store.flushes_metadata(self.settings);
        let Some(Disk { writer, layout, .. }) = self.attached.as_mut() else { return };
        writer.bitmap_check.exclude(writer.pages_queued.iter().copied());
        if writer.writing.is_some() || writer.is_held() {
            return;
        }
        let Some(block) = writer.bitmap_check.unseal() else { return };
        writer.writing = Some(writer.durable);
        let offset = layout.superblock;
        self.write_metadata(out, Pending::Superblock(self.volume), offset, Bytes::copy_from_slice(&block), flushes);
    }
}

impl MetadataWriter {
    /// Chooses the adjacent pages for the next write, if one may start, and records them as in flight.
    fn start_page_write(&mut self) -> Option<Vec<usize>> {
        if self.page_writes >= PAGE_WRITES_MAX || self.is_held() {
            return None;
        }
        let first = *self.pages_queued.iter().find(|page| !self.pages_in_flight.contains_key(page))?;
        let run: Vec<usize> = (first..first + PAGES_PER_WRITE)
            .take_while(|page| self.pages_queued.contains(page) && !self.pages_in_flight.contains_key(page))
            .collect();
        self.submissions += 1;
        self.page_writes += 1;
        for page in &run {
            self.pages_queued.remove(page);
            self.pages_in_flight.insert(*page, self.submissions);
        }
        Some(run)
    }

    /// Stops waiting for pages from index `pages` on, after the bitmap has shrunk.
    fn forget_pages_from(&mut self, pages: usize) {
        if self.pages_queued.last().is_none_or(|last| *last < pages) {
            return;
        }
        self.pages_queued.retain(|page| *page < pages);
        let needed = self.page_waiters.iter_mut().map(|(needed, _)| needed);
        for needed in needed.chain(self.record.iter_mut().map(|record| &mut record.needed)) {
            needed.retain(|page, _| *page < pages || self.pages_in_flight.contains_key(page));
        }
    }
}

impl Disk {
    /// Encodes `count` bitmap pages from page `first` on, and marks them clean.
    pub(super) fn take_pages(&mut self, first: usize, count: usize) -> Bytes {
        let mut bytes = vec![0; count * METADATA_BLOCK_BYTES];
        for (page, out) in (first..).zip(bytes.chunks_exact_mut(METADATA_BLOCK_BYTES)) {
            self.bitmap.take_page(page);
            self.bitmap.encode_page(page, out);
            self.writer.bitmap_check.note_page(page, out);
        }
        bytes.into()
    }

    /// Ends the waits of the log record and of the continuations for these pages.
    pub(crate) fn on_pages_written(&mut self, pages: &[usize]) {
        let writer = &mut self.writer;
        writer.page_writes -= 1;
        for page in pages {
            let number = writer.pages_in_flight.remove(page).expect("the page was in flight");
            let needed = writer.page_waiters.iter_mut().map(|(needed, _)| needed);
            for needed in needed.chain(writer.record.iter_mut().map(|record| &mut record.needed)) {
                if needed.get(page).is_some_and(|least| number >= *least) {
                    needed.remove(page);
                }
            }
        }
    }
}

/// Step 3: the log record.
impl LocalDisk<'_> {
    /// Plans a log record if none is pending, and writes the pending one once its bitmap pages are written.
    pub(crate) fn write_log_record(&mut self, out: &mut Output) {
        let flushes = self.store.flushes_metadata(self.settings) && !Mutant::ActivityRecordNotFlushed.active();
        let Some(disk) = self.usable() else { return };
        if disk.writer.record.is_none() {
            let Some(record) = disk.plan_log_record() else { return };
            disk.writer.record = Some(record);
        }
        let is_held = disk.writer.is_held() || disk.restores_pages();
        let record = disk.writer.record.as_mut().expect("just planned");
        if record.writing || !record.needed.is_empty() || is_held {
            return;
        }
        record.writing = true;
        let offset = disk.layout.activity_log_block_offset(record.number);
        let payload = record.record.clone();
        let preflush = flushes && record.needs_preflush && !Mutant::MetadataWithoutPreflush.active();
        self.counters.activity_writes += 1;
        let operation = DiskOperation::Write { area: Area::Metadata, offset, payload, preflush, fua: flushes };
        self.submit_direct(out, Pending::ActivityRecord(self.volume), operation);
    }

    /// Submits a metadata write. A `stable` one has preflush and FUA.
    pub(super) fn write_metadata(
        &mut self,
        out: &mut Output,
        pending: Pending,
        offset: u64,
        payload: Bytes,
        stable: bool,
    ) {
        let skips_preflush = Mutant::MetadataWithoutPreflush.active()
            || Mutant::SessionWithoutFlush.active() && matches!(pending, Pending::Superblock(_));
        let preflush = stable && !skips_preflush;
        let operation = DiskOperation::Write { area: Area::Metadata, offset, payload, preflush, fua: stable };
        self.submit_direct(out, pending, operation);
    }
}

/// Step 4: admitting the writes.
impl Disk {
    /// Returns the tokens of the writes that waited for the record. Their extents are now in the log, and pinned.
    pub(crate) fn on_log_record_written(&mut self) -> Vec<u64> {
        self.writer.record = None;
        let mut admitted = Vec::new();
        self.log.record_written(&mut admitted);
        admitted
    }
}

/// Superblock writes.
impl Disk {
    /// True if the superblock has changed, and no metadata write must precede it any more.
    pub(crate) fn is_superblock_due(&mut self) -> bool {
        let writer = &self.writer;
        if writer.writing.is_some() || writer.version == writer.durable || writer.is_held() {
            return false;
        }
        !(self.restores_pages() || self.writer.waits_for(Then::BitsBeforeSuperblock))
    }

    /// The part of the bitmap whose checksum the next superblock may have.
    fn sealable_pages(&self) -> Sealable {
        let is_written =
            self.writer.page_writes == 0 && self.writer.pages_queued.is_empty() && self.bitmap.dirty_count() == 0;
        if !self.has_marks() {
            Sealable::Nothing
        } else if self.is_closing() && self.superblock.is_clean() && is_written {
            Sealable::Pages(self.bitmap.page_count())
        } else {
            Sealable::IdleRegions
        }
    }

    /// True if the bitmap has bits that damage could clear.
    fn has_marks(&self) -> bool {
        (0..self.bitmap.slots()).any(|slot| self.bitmap.count(slot) > 0)
    }

    /// Schedules a superblock write if regions of the bitmap have become idle, so that their checksum outlasts a crash.
    fn seal_idle_regions(&mut self, now: Instant) {
        if !self.has_marks() {
            return;
        }
        let writer = &mut self.writer;
        let busy = writer.pages_queued.iter().chain(writer.pages_in_flight.keys()).copied();
        if writer.bitmap_check.review(now, self.bitmap.page_count(), busy) {
            writer.record_changed();
        }
    }
}

impl Context<'_> {
    /// Writes the superblock, which must be due.
    pub(crate) fn write_superblock(&mut self) {
        let flushes = self.disk.store.flushes_metadata(self.disk.settings);
        let (Some(mut block), Some(disk)) = (self.encode_superblock(), self.disk.attached.as_mut()) else { return };
        let sealable = disk.sealable_pages();
        disk.writer.bitmap_check.on_superblock_write(&mut block, sealable);
        disk.writer.writing = Some(disk.writer.version);
        let pending = Pending::Superblock(self.disk.volume);
        let offset = disk.layout.superblock;
        self.disk.write_metadata(self.out, pending, offset, Bytes::copy_from_slice(&block), flushes);
    }
}

impl MetadataWriter {
    pub(crate) fn on_superblock_written(&mut self) {
        self.durable = self.writing.take().expect("one superblock write is in flight");
        self.bitmap_check.on_superblock_written();
    }

    /// The superblock in memory has changed. Returns the version that will be durable when it has been written.
    pub(crate) fn superblock_changed(&mut self) -> u64 {
        self.version += 1;
        self.last_change = self.version;
        self.version
    }

    /// As `superblock_changed`, for a change of the disk record or the bitmap's checksum alone. No handshake and no report to the manager waits for that.
    pub(crate) fn record_changed(&mut self) -> u64 {
        self.version += 1;
        self.version
    }

    /// Records that superblock `version` is the one that sets PRIMARY_IND.
    pub(super) fn require_primary_ind(&mut self, version: u64) {
        self.primary_ind_version = version;
    }

    /// True if every superblock change is durable, ignoring changes of the disk record alone.
    pub(crate) fn superblock_is_durable(&self) -> bool {
        self.durable >= self.last_change
    }

    /// True if no metadata write is in flight.
    pub(super) fn is_idle(&self) -> bool {
        let record = self.record.as_ref().is_some_and(|record| record.writing);
        self.writing.is_none() && self.page_writes == 0 && !record
    }

    /// True if metadata writes must wait for a metadata move.
    fn is_held(&self) -> bool {
        self.moving.as_ref().is_some_and(|moving| moving.holds_writes())
    }

    /// The version that the superblock in memory will have on the disk.
    pub(super) fn version(&self) -> u64 {
        self.version
    }

    /// Records that superblock `version` was written by a metadata move rather than by this writer.
    pub(super) fn superblock_was_written(&mut self, version: u64) {
        self.durable = self.durable.max(version);
        self.bitmap_check.on_moved();
    }

    pub(crate) fn is_durable(&self, version: u64) -> bool {
        self.durable >= version
    }

    /// True while PRIMARY_IND is not yet durable for a local or diskless remote Primary, so that the activity log would
    /// be ignored after a crash.
    pub(crate) fn awaits_primary_ind(&self) -> bool {
        !self.is_durable(self.primary_ind_version)
    }
}

/// Work that waits until a metadata write is durable.
impl MetadataWriter {
    /// Runs `then` once the current in-memory superblock is durable.
    pub(crate) fn after_superblock(&mut self, then: Then) {
        self.superblock_waiters.push((self.version, then));
    }

    fn waits_for(&self, awaited: Then) -> bool {
        self.page_waiters.iter().any(|(_, then)| *then == awaited)
    }

    /// Removes and returns the first continuation whose bitmap pages have been written.
    pub(crate) fn take_after_pages(&mut self) -> Option<Then> {
        if self.is_held() {
            // Pages written to the new location count only once that location is valid.
            return None;
        }
        let index = self.page_waiters.iter().position(|(needed, _)| needed.is_empty())?;
        Some(self.page_waiters.remove(index).1)
    }

    /// Removes and returns the first continuation whose superblock is durable.
    pub(crate) fn take_after_superblock(&mut self) -> Option<Then> {
        let index = self.superblock_waiters.iter().position(|(version, _)| *version <= self.durable)?;
        Some(self.superblock_waiters.remove(index).1)
    }

    /// Drops the continuations of an aborted resync with this peer. They must not start the next one, which has another
    /// UUID and must merge bitmaps first.
    pub(crate) fn forget_resync(&mut self, peer: PeerIndex) {
        let stale =
            [Then::SourcePages(peer), Then::SourceReady(peer), Then::TargetPages(peer), Then::TargetReady(peer)];
        self.page_waiters.retain(|(_, then)| !stale.contains(then));
        self.superblock_waiters.retain(|(_, then)| !stale.contains(then));
    }

    /// Drops an earlier promotion's `Then::Forced`, so that it does not count for the next promotion.
    pub(crate) fn forget_forced(&mut self) {
        self.superblock_waiters.retain(|(_, then)| *then != Then::Forced);
    }

    /// Removes and returns all pending continuations, because the disk is gone.
    pub(super) fn take_waiters(&mut self) -> Vec<Then> {
        let pages = std::mem::take(&mut self.page_waiters).into_iter().map(|(_, then)| then);
        pages.chain(std::mem::take(&mut self.superblock_waiters).into_iter().map(|(_, then)| then)).collect()
    }
}

impl Disk {
    /// Runs `then` once every bitmap page that is dirty now has been written.
    pub(crate) fn after_pages(&mut self, then: Then) {
        let dirty: Vec<usize> = self.bitmap.dirty_pages().collect();
        let needed = self.need_pages(dirty.into_iter(), true);
        self.writer.page_waiters.push((needed, then));
    }

    /// Queues every dirty bitmap page. Nothing waits for these writes.
    pub(crate) fn write_back_pages(&mut self) {
        self.writer.pages_queued.extend(self.bitmap.dirty_pages());
    }

    /// Rewrites all bitmap pages if a failed flush may have lost some. Returns true until they are written.
    pub(super) fn restores_pages(&mut self) -> bool {
        if std::mem::take(&mut self.writer.may_have_lost_pages) {
            self.bitmap.mark_all_dirty();
            self.after_pages(Then::PagesRestored);
        }
        self.writer.waits_for(Then::PagesRestored)
    }

    /// Queues the `dirty` pages, and returns the page writes to wait for: theirs, and optionally all that are in flight.
    fn need_pages(&mut self, dirty: impl Iterator<Item = usize>, all_in_flight: bool) -> PagesNeeded {
        let writer = &mut self.writer;
        let mut needed: PagesNeeded = PagesNeeded::new();
        if all_in_flight {
            needed.extend(writer.pages_in_flight.iter().map(|(page, number)| (*page, *number)));
        }
        for page in dirty {
            writer.pages_queued.insert(page);
            needed.insert(page, writer.submissions + 1);
        }
        needed
    }
}

impl Backing {
    /// Queues dirty bitmap pages periodically, so that a crash loses little of a resync's progress.
    pub(crate) fn on_write_back_timer(&mut self, now: Instant, disk: &mut LocalDisk<'_>) {
        if self.write_back_at.is_none_or(|at| at > now) {
            return;
        }
        self.write_back_at = Some(now + WRITE_BACK_INTERVAL);
        // Without flushes a power loss can undo a page write and keep a later superblock.
        let flushes = disk.store.flushes_metadata(disk.settings);
        if let Some(disk) = disk.usable() {
            disk.write_back_pages();
            if flushes {
                disk.seal_idle_regions(now);
            }
        }
    }
}

//! Orders the writes of a volume's metadata.
//!
//! There are three kinds. The superblock is written with its newest contents, one write at a time, with preflush and
//! FUA. Bitmap pages are plain writes, made durable by the flush before the next superblock or record. Activity log
//! records are written one at a time with preflush and FUA, after the bitmap pages of the extents that they evict.
//!
//! A [`Then`] is a continuation. It runs once the superblock as it is *now*, or every page that is dirty *now*, has
//! been written.
//!
//! Invariants: no two writes of the same page, superblock or log block are in flight at once. A record starts only when
//! every page it depends on has been written. After a failed flush, no record or superblock is written until all pages
//! have been rewritten.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::attach::Closing;
use super::metadata_move::Move;
use crate::activity_log::Plan;
use crate::control::refusal::StateRefusal;
use crate::metadata::METADATA_BLOCK_BYTES;
use crate::metadata::activity_record::{ActivityRecord, RecordKind};
use crate::metadata::flags::{DeviceFlags, PeerFlags};
use crate::metadata::layout::Format;
use crate::model::ids::CommandId;
use crate::model::mutants::Mutant;
use crate::model::state::DiskState;
use crate::model::units::{BlockIndex, EXTENT_BLOCKS};
use crate::replica::Resource;
use crate::replica::action::{Action, Area, DiskOperation};
use crate::replica::disk::attached::Disk;
use crate::replica::disk::io::Pending;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::replica::volume::WRITE_BACK_INTERVAL;

/// The most adjacent bitmap pages in one write: 256 KiB, which every disk accepts as one request.
pub(in crate::replica) const PAGES_PER_WRITE: usize = 64;
/// The most bitmap writes in flight at once.
const PAGE_WRITES_MAX: usize = 8;

/// A continuation that runs once the superblock or the dirty bitmap pages have been written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replica) enum Then {
    /// Reply to this admin command.
    Answer(CommandId),
    /// The bitmap of an invalidate is written: write the superblock, then reply.
    Invalidated(CommandId),
    /// The superblock marks the disk as in use: continue the attach.
    Attached,
    /// Promotion is durable: applications may write.
    Promoted,
    /// A forced generation is durable: tell the peer, then take the role.
    Forced,
    /// The bitmap is written: write the superblock of a Secondary.
    DemotedPages,
    /// The role Secondary is durable.
    Demoted,
    /// The source's bitmap is written: start the resync to this peer.
    SourcePages(PeerIndex),
    /// The resync UUID is durable on the source: send it to the target.
    SourceReady(PeerIndex),
    /// The target's cleared bits are written: write the common generation.
    TargetPagesFinal(PeerIndex),
    /// The target's bitmap is written: adopt the resync UUID.
    TargetPages(PeerIndex),
    /// The target's superblock has the resync UUID: the source's writes may begin.
    TargetReady(PeerIndex),
    /// The target's data, bitmap and generation are final: notify the peer.
    TargetFinished(PeerIndex),
    /// The bitmap is written: continue the clean close, or the attach.
    ClosePages,
    /// The clean superblock is written: release the disk.
    Closed,
    /// The bits that a new generation starts with are written: the waiting superblock may now record it.
    ChangesCounted,
    /// The pages that a failed flush may have lost are rewritten: the waiting superblock and log record may proceed.
    PagesRestored,
    /// The new generation is durable: send it to the peer.
    TellPeers,
    /// The bits for the added space are written: the superblock may record this size in sectors.
    SizePages(u64),
    /// The superblock with this size in sectors is durable.
    SizeDurable(u64),
    /// Every bit that the activity log covered is written: the superblock may clear PRIMARY_IND.
    RoleOver(u64),
}

/// The bitmap pages that must be written first: page → lowest submission number that satisfies the wait.
type PagesNeeded = BTreeMap<usize, u64>;

/// An activity log record that is waiting for bitmap pages or being written.
#[derive(Debug)]
struct RecordInFlight {
    record: Bytes,
    number: u32,
    needed: PagesNeeded,
    writing: bool,
}

/// Tracks and orders the metadata writes of one disk.
#[derive(Debug, Default)]
pub(in crate::replica) struct MetadataWriter {
    /// Version of the superblock in memory that must reach the disk.
    wanted: u64,
    writing: Option<u64>,
    /// The last version that changed more than the disk record.
    last_change: u64,
    durable: u64,
    /// The superblock version that last set PRIMARY_IND. The activity log is replayed only with that flag, so no write
    /// starts until it is durable.
    log_counts_from: u64,
    superblock_waiters: Vec<(u64, Then)>,
    pages_wanted: BTreeSet<usize>,
    /// Pages in flight and their submission numbers.
    pages_writing: BTreeMap<usize, u64>,
    page_writes: usize,
    submissions: u64,
    page_waiters: Vec<(PagesNeeded, Then)>,
    record: Option<RecordInFlight>,
    /// True if a flush has failed and the bitmap pages written before it are not yet queued again.
    pub(in crate::replica) may_have_lost: bool,
    role_over: RoleOver,
    role_overs: u64,
    /// The metadata move in progress, if any. It blocks all other metadata writes.
    pub(in crate::replica) moving: Option<Box<Move>>,
}

/// The progress towards clearing PRIMARY_IND, which must wait until the bits that the activity log covered are on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum RoleOver {
    /// Clearing has not been requested since a Primary last wrote here.
    #[default]
    Unasked,
    /// The bitmap pages are being written.
    Waiting,
    Done,
}

impl MetadataWriter {
    /// True if any metadata write or continuation is pending. Checked after each event, and usually false.
    fn has_work(&self) -> bool {
        self.moving.is_some()
            || self.wanted != self.durable
            || self.record.is_some()
            || !self.pages_wanted.is_empty()
            || !self.page_waiters.is_empty()
            || !self.superblock_waiters.is_empty()
    }

    /// The superblock in memory has changed. Returns the version that will be durable when it has been written.
    pub(in crate::replica) fn superblock_changed(&mut self) -> u64 {
        self.wanted += 1;
        self.last_change = self.wanted;
        self.wanted
    }

    /// As `superblock_changed`, for a change of the disk record alone. No handshake and no report to the manager waits for that.
    pub(in crate::replica) fn record_changed(&mut self) -> u64 {
        self.wanted += 1;
        self.wanted
    }

    /// Runs `then` once the current in-memory superblock is durable.
    pub(in crate::replica) fn after_superblock(&mut self, then: Then) {
        self.superblock_waiters.push((self.wanted, then));
    }

    fn waits_for(&self, pages_of: Then) -> bool {
        self.page_waiters.iter().any(|(_, then)| *then == pages_of)
    }

    /// Stops waiting for pages from index `pages` on, after the bitmap has shrunk.
    fn forget_pages_from(&mut self, pages: usize) {
        if self.pages_wanted.last().is_none_or(|last| *last < pages) {
            return;
        }
        self.pages_wanted.retain(|page| *page < pages);
        let needed = self.page_waiters.iter_mut().map(|(needed, _)| needed);
        for needed in needed.chain(self.record.iter_mut().map(|record| &mut record.needed)) {
            needed.retain(|page, _| *page < pages || self.pages_writing.contains_key(page));
        }
    }

    /// True if every superblock change is durable, ignoring changes of the disk record alone.
    pub(in crate::replica) fn superblock_is_durable(&self) -> bool {
        self.durable >= self.last_change
    }

    /// Drops the continuations of an aborted resync with this peer. They must not start the next one, which has another
    /// UUID and must merge bitmaps first.
    pub(in crate::replica) fn forget_resync(&mut self, peer: PeerIndex) {
        let stale =
            [Then::SourcePages(peer), Then::SourceReady(peer), Then::TargetPages(peer), Then::TargetReady(peer)];
        self.page_waiters.retain(|(_, then)| !stale.contains(then));
        self.superblock_waiters.retain(|(_, then)| !stale.contains(then));
    }

    /// Drops an earlier promotion's `Then::Forced`, so that it does not count for the next promotion.
    pub(in crate::replica) fn forget_forced(&mut self) {
        self.superblock_waiters.retain(|(_, then)| *then != Then::Forced);
    }

    /// Removes and returns all pending continuations, because the disk is gone.
    pub(in crate::replica) fn take_waiters(&mut self) -> Vec<Then> {
        let pages = std::mem::take(&mut self.page_waiters).into_iter().map(|(_, then)| then);
        pages.chain(std::mem::take(&mut self.superblock_waiters).into_iter().map(|(_, then)| then)).collect()
    }

    /// True if no metadata write is in flight.
    pub(in crate::replica) fn is_idle(&self) -> bool {
        let record = self.record.as_ref().is_some_and(|record| record.writing);
        self.writing.is_none() && self.page_writes == 0 && !record
    }

    /// True if metadata writes must wait for a metadata move.
    fn is_held(&self) -> bool {
        self.moving.as_ref().is_some_and(|moving| moving.holds_writes())
    }

    /// The version that the superblock in memory will have on the disk.
    pub(in crate::replica) fn version(&self) -> u64 {
        self.wanted
    }

    /// Records that superblock `version` was written by a metadata move rather than by this writer.
    pub(in crate::replica) fn superblock_was_written(&mut self, version: u64) {
        self.durable = self.durable.max(version);
    }

    pub(in crate::replica) fn is_durable(&self, version: u64) -> bool {
        self.durable >= version
    }

    /// True while PRIMARY_IND is not yet durable for a local or diskless remote Primary, so that the activity log would
    /// be ignored after a crash.
    pub(in crate::replica) fn is_log_void(&self) -> bool {
        !self.is_durable(self.log_counts_from)
    }
}

impl Disk {
    /// Runs `then` once every bitmap page that is dirty now has been written.
    pub(in crate::replica) fn after_pages(&mut self, then: Then) {
        let dirty: Vec<usize> = self.bitmap.dirty_pages().collect();
        let needed = self.need_pages(dirty.into_iter(), true);
        self.writer.page_waiters.push((needed, then));
    }

    /// Rewrites all bitmap pages if a failed flush may have lost some. Returns true until they are written.
    pub(in crate::replica) fn restores_pages(&mut self) -> bool {
        if std::mem::take(&mut self.writer.may_have_lost) {
            self.bitmap.mark_all_dirty();
            self.after_pages(Then::PagesRestored);
        }
        self.writer.waits_for(Then::PagesRestored)
    }

    /// The value for PRIMARY_IND: `primary_here`, except that the flag stays set until the bitmap is on disk, because
    /// the activity log is replayed only with it.
    fn keeps_primary_mark(&mut self, primary_here: bool) -> bool {
        let marked = self.superblock.flags.contains(DeviceFlags::PRIMARY_IND);
        match (primary_here, self.writer.role_over) {
            (true, _) => self.writer.role_over = RoleOver::Unasked,
            (false, RoleOver::Unasked) if marked => {
                self.writer.role_over = RoleOver::Waiting;
                self.writer.role_overs += 1;
                self.after_pages(Then::RoleOver(self.writer.role_overs));
            }
            (false, _) => {}
        }
        primary_here || (marked && self.writer.role_over == RoleOver::Waiting)
    }

    fn need_pages(&mut self, dirty: impl Iterator<Item = usize>, all_in_flight: bool) -> PagesNeeded {
        let writer = &mut self.writer;
        let mut needed: PagesNeeded = PagesNeeded::new();
        if all_in_flight {
            needed.extend(writer.pages_writing.iter().map(|(page, number)| (*page, *number)));
        }
        for page in dirty {
            writer.pages_wanted.insert(page);
            needed.insert(page, writer.submissions + 1);
        }
        needed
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
                } else if let Some(number) = self.writer.pages_writing.get(&page) {
                    needed.insert(page, *number);
                }
            }
        }
        needed
    }
}

fn encode_record(plan: &Plan) -> Bytes {
    let record = ActivityRecord {
        number: plan.number,
        kind: RecordKind::Update,
        updates: plan.updates.iter().map(|(slot, extent)| (*slot, Some(*extent))).collect(),
        slots: plan.slots,
        context_start: plan.context_start,
        context: plan.context.clone(),
    };
    Bytes::copy_from_slice(&record.encode())
}

impl Resource {
    /// Starts every metadata write that may start, and runs the continuations that are due.
    #[inline]
    pub(in crate::replica) fn settle_disk(&mut self, volume: VolumeIndex) {
        if self.volumes[volume].disk.as_ref().is_some_and(|disk| disk.writer.has_work() || !disk.log.is_content()) {
            self.advance_metadata(volume);
        }
    }

    fn advance_metadata(&mut self, volume: VolumeIndex) {
        self.settle_move(volume);
        self.begin_superblock(volume);
        self.begin_record(volume);
        self.begin_pages(volume);
        self.finish_page_waiters(volume);
        self.finish_superblock_waiters(volume);
    }

    pub(in crate::replica) fn metadata_write(
        &mut self,
        volume: VolumeIndex,
        offset: u64,
        payload: Bytes,
        stable: bool,
        pending: Pending,
    ) {
        let ticket = self.ticket(pending);
        self.volumes[volume].in_flight += 1;
        let preflush = stable && !Mutant::MetadataWithoutPreflush.active();
        let operation = DiskOperation::Write { area: Area::Metadata, offset, payload, preflush, fua: stable };
        self.out.actions.push(Action::Disk { volume: volume.0, ticket, operation });
    }

    fn begin_superblock(&mut self, volume: VolumeIndex) {
        let flushes = self.volumes[volume].flushes_metadata();
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        if disk.writer.writing.is_some() || disk.writer.wanted == disk.writer.durable || disk.writer.is_held() {
            return;
        }
        let waits_for_bits = disk.restores_pages() || disk.writer.waits_for(Then::ChangesCounted);
        if waits_for_bits || !self.snapshot_knows_superblock(volume) {
            return;
        }
        let Some(mut block) = self.labelled_superblock(volume) else { return };
        self.volumes[volume].record.record().stamp(&mut block);
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        disk.writer.writing = Some(disk.writer.wanted);
        let bytes = Bytes::copy_from_slice(&block);
        let offset = disk.layout.superblock;
        self.metadata_write(volume, offset, bytes, flushes, Pending::Superblock(volume));
    }

    pub(in crate::replica) fn on_superblock_written(&mut self, volume: VolumeIndex) {
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        let version = disk.writer.writing.take().expect("one superblock write is in flight");
        disk.writer.durable = version;
        self.note_disk_mark(volume);
        self.record_own_disk(volume, self.volumes[volume].disk_state);
        self.open_gates(volume);
    }

    fn finish_superblock_waiters(&mut self, volume: VolumeIndex) {
        while let Some(disk) = self.volumes[volume].disk.as_mut() {
            let writer = &mut disk.writer;
            let Some(index) = writer.superblock_waiters.iter().position(|(version, _)| *version <= writer.durable)
            else {
                return;
            };
            let (_, then) = writer.superblock_waiters.remove(index);
            self.continue_with(volume, then);
        }
    }

    fn begin_record(&mut self, volume: VolumeIndex) {
        let flushes = self.volumes[volume].flushes_metadata() && !Mutant::ActivityRecordNotFlushed.active();
        let Some(disk) = self.volumes[volume].usable_disk() else { return };
        if disk.writer.record.is_none() {
            let Some(plan) = disk.log.next_record() else { return };
            let needed =
                if Mutant::EvictBeforeBitmapDurable.active() { PagesNeeded::new() } else { disk.need_evicted(&plan) };
            let (record, number) = (encode_record(&plan), plan.number);
            disk.writer.record = Some(RecordInFlight { record, number, needed, writing: false });
        }
        let is_held = disk.writer.is_held() || disk.restores_pages();
        let record = disk.writer.record.as_mut().expect("just made");
        if record.writing || !record.needed.is_empty() || is_held {
            return;
        }
        record.writing = true;
        let (offset, payload) = (disk.layout.activity_log_block_offset(record.number), record.record.clone());
        self.volumes[volume].counters.activity_writes += 1;
        self.metadata_write(volume, offset, payload, flushes, Pending::ActivityRecord(volume));
    }

    pub(in crate::replica) fn on_record_written(&mut self, volume: VolumeIndex) {
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        disk.writer.record = None;
        let mut admitted = Vec::new();
        disk.log.record_written(&mut admitted);
        if self.volumes[volume].has_disk() {
            // Otherwise the disk was dropped meanwhile, and the waiting writes continued without it.
            self.run_admitted(volume, &admitted);
        }
    }

    fn begin_pages(&mut self, volume: VolumeIndex) {
        loop {
            let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
            // Skip pages beyond the end of a device that has shrunk.
            let pages = disk.bitmap.page_count();
            disk.writer.forget_pages_from(pages);
            if disk.writer.page_writes >= PAGE_WRITES_MAX || disk.writer.is_held() {
                return;
            }
            let free = |page: &&usize| !disk.writer.pages_writing.contains_key(page);
            let Some(first) = disk.writer.pages_wanted.iter().find(free).copied() else { return };
            let run: Vec<usize> = (first..first + PAGES_PER_WRITE)
                .take_while(|page| {
                    disk.writer.pages_wanted.contains(page) && !disk.writer.pages_writing.contains_key(page)
                })
                .collect();
            self.write_pages(volume, run);
        }
    }

    fn write_pages(&mut self, volume: VolumeIndex, run: Vec<usize>) {
        let disk = self.volumes[volume].disk.as_mut().expect("the caller has seen it");
        disk.writer.submissions += 1;
        let number = disk.writer.submissions;
        let mut bytes = vec![0; run.len() * METADATA_BLOCK_BYTES];
        for (page, out) in run.iter().zip(bytes.chunks_exact_mut(METADATA_BLOCK_BYTES)) {
            disk.writer.pages_wanted.remove(page);
            disk.writer.pages_writing.insert(*page, number);
            disk.bitmap.take_page(*page);
            disk.bitmap.encode_page(*page, out);
        }
        disk.writer.page_writes += 1;
        let offset = disk.layout.bitmap_page_offset(run[0]);
        self.volumes[volume].counters.bitmap_writes += run.len() as u64;
        self.metadata_write(volume, offset, bytes.into(), false, Pending::BitmapPages(volume, run));
    }

    pub(in crate::replica) fn on_pages_written(&mut self, volume: VolumeIndex, pages: &[usize]) {
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        let writer = &mut disk.writer;
        writer.page_writes -= 1;
        for page in pages {
            let number = writer.pages_writing.remove(page).expect("the page was in flight");
            let needed = writer.page_waiters.iter_mut().map(|(needed, _)| needed);
            for needed in needed.chain(writer.record.iter_mut().map(|record| &mut record.needed)) {
                if needed.get(page).is_some_and(|least| number >= *least) {
                    needed.remove(page);
                }
            }
        }
    }

    fn finish_page_waiters(&mut self, volume: VolumeIndex) {
        while let Some(disk) = self.volumes[volume].disk.as_mut() {
            if disk.writer.is_held() {
                // Pages written to the new location count only once that location is valid.
                return;
            }
            let Some(index) = disk.writer.page_waiters.iter().position(|(needed, _)| needed.is_empty()) else {
                return;
            };
            let (_, then) = disk.writer.page_waiters.remove(index);
            self.continue_with(volume, then);
        }
    }

    /// Writes dirty bitmap pages periodically, so that a crash loses little of a resync's progress.
    pub(in crate::replica) fn on_write_back_timer(&mut self, volume: VolumeIndex) {
        let now = self.out.now;
        let state = &mut self.volumes[volume];
        if state.backing.write_back_at.is_none_or(|at| at > now) {
            return;
        }
        state.backing.write_back_at = Some(now + WRITE_BACK_INTERVAL);
        if let Some(disk) = state.usable_disk() {
            let dirty: Vec<usize> = disk.bitmap.dirty_pages().collect();
            disk.writer.pages_wanted.extend(dirty);
        }
    }

    /// Updates the superblock's flags from the state and schedules its write. Returns its version, or `None` without a
    /// disk.
    pub(in crate::replica) fn superblock_changed(&mut self, volume: VolumeIndex) -> Option<u64> {
        self.out.needs_another_pass = true;
        let begins = self.refresh_flags(volume);
        let writer = &mut self.volumes[volume].disk.as_mut()?.writer;
        let version = writer.superblock_changed();
        if begins {
            writer.log_counts_from = version;
        }
        Some(version)
    }

    /// Makes sure that PRIMARY_IND is set before a diskless Primary writes here. The flags of a Negotiating disk do not
    /// track its state yet.
    pub(in crate::replica) fn let_log_count(&mut self, volume: VolumeIndex) {
        let state = &self.volumes[volume];
        let counts = state.disk.as_ref().is_some_and(|disk| disk.superblock.flags.contains(DeviceFlags::PRIMARY_IND));
        if !counts && state.disk_state == DiskState::Negotiating {
            self.superblock_changed(volume);
        }
    }

    /// Handles a continuation whose disk is gone: any command that waits for it gets a reply.
    pub(in crate::replica) fn do_without_disk(&mut self, then: Then) {
        match then {
            Then::Answer(id) | Then::Invalidated(id) => self.answer(id, Err(StateRefusal::IsDiskless.into())),
            Then::DemotedPages | Then::Demoted => self.demoted_on_disk(),
            // `promotion_lost_disk` has handled these.
            Then::Promoted | Then::Forced => {}
            Then::Attached | Then::ClosePages | Then::Closed | Then::RoleOver(_) => {}
            Then::ChangesCounted | Then::PagesRestored | Then::TellPeers => {}
            // `abandon_resize` has handled these.
            Then::SizePages(_) | Then::SizeDurable(_) => {}
            Then::SourcePages(_) | Then::SourceReady(_) => {}
            Then::TargetPages(_) | Then::TargetReady(_) | Then::TargetPagesFinal(_) | Then::TargetFinished(_) => {}
        }
    }

    fn continue_with(&mut self, volume: VolumeIndex, then: Then) {
        self.out.needs_another_pass = true;
        match then {
            Then::Answer(id) => self.answer(id, Ok(())),
            Then::Invalidated(id) => self.after_superblock(volume, Then::Answer(id)),
            Then::Attached => self.on_disk_claimed(volume),
            Then::Promoted => self.promoted_on_disk(volume),
            Then::Forced => self.forced_generation_is_durable(volume),
            Then::DemotedPages => self.demoted_pages(volume),
            Then::Demoted => self.demoted_on_disk(),
            Then::SourcePages(peer) => self.begin_source(volume, peer),
            Then::SourceReady(peer) => self.source_is_ready(volume, peer),
            Then::TargetPagesFinal(peer) => self.target_pages_are_final(volume, peer),
            Then::TargetPages(peer) => self.begin_target(volume, peer),
            Then::TargetReady(peer) => self.target_is_ready(volume, peer),
            Then::TargetFinished(peer) => self.target_is_finished(volume, peer),
            Then::ClosePages => self.close_with_superblock(volume),
            Then::Closed => self.disk_is_closed(volume),
            Then::ChangesCounted | Then::PagesRestored => self.settle_disk(volume),
            Then::TellPeers => self.tell_generation(volume),
            Then::SizePages(sectors) => self.size_pages_are_out(volume, sectors),
            Then::SizeDurable(sectors) => self.size_is_durable(volume, sectors),
            Then::RoleOver(number) => self.role_is_over(volume, number),
        }
    }

    /// Recomputes the superblock's flags from the state (drbd-metadata: "Flags: when set, when cleared").
    ///
    /// Returns true if this newly sets PRIMARY_IND.
    fn refresh_flags(&mut self, volume: VolumeIndex) -> bool {
        let facts = self.flag_facts(volume);
        let state = self.volumes[volume].disk_state;
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return false };
        if matches!(disk.closing, Some(Closing::Writing | Closing::Closed)) {
            // Keep the final flags of a clean close.
            return false;
        }
        let was_primary = disk.superblock.flags.contains(DeviceFlags::PRIMARY_IND);
        let primary = disk.keeps_primary_mark(facts.primary_here);
        let crashed = disk.crashed_primary;
        let superblock = &mut disk.superblock;
        let v09 = superblock.format == Format::V09;
        let mut set = |flag, on| superblock.flags.set(flag, on);
        if state >= DiskState::Inconsistent {
            set(DeviceFlags::CONSISTENT, state > DiskState::Inconsistent);
            set(DeviceFlags::WAS_UP_TO_DATE, state > DiskState::Outdated);
        }
        set(DeviceFlags::PRIMARY_IND, primary);
        set(DeviceFlags::CRASHED_PRIMARY, crashed || (v09 && primary));
        for (node, connected, outdated) in facts.peers {
            let index = disk.peer_index(node);
            let superblock = &mut disk.superblock;
            superblock.set_peer_flag(index, PeerFlags::CONNECTED, connected);
            superblock.set_peer_flag(index, PeerFlags::OUTDATED, outdated);
        }
        primary && !was_primary
    }

    fn role_is_over(&mut self, volume: VolumeIndex, number: u64) {
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        if disk.writer.role_over == RoleOver::Waiting && disk.writer.role_overs == number {
            disk.writer.role_over = RoleOver::Done;
            self.superblock_changed(volume);
        }
    }
}

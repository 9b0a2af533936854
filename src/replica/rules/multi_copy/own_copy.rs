//! A Primary that continues without its own copy, and resyncs that copy when its disks are attached again.
//!
//! ```text
//! a disk is lost ─▶ Away ─ attached, and not required ─▶ Preparing ─▶ Marking ─▶ Copying ─▶ Finishing ─▶ the source again
//!                    ▲                                               └ writes go to the local disks from here on
//!                    └ from any stage, when a disk is lost
//! ```
//!
//! Meanwhile the node works as a `diskless` Primary, with one more slot in memory for its own copy. The slots on its disks only
//! keep R3 true: a block is marked in all of them before it changes there.
//!
//! A restarted daemon that continues such a promotion begins in `Away`. It takes the slot for its own copy from the source.
//!
//! Invariants: no disk is UpToDate, and so none is read, while the copy is behind. The reply gate is closed while that copy is
//! required. A period that ends meanwhile is the last one of its grant.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use shimai_control::refusal::{ConfigurationRefusal, StateRefusal};
use shimai_model::advice::Advice;
use shimai_model::copies::DiskMatch;
use shimai_model::ids::NodeId;
use shimai_model::mutants::Mutant;
use shimai_model::shell;
use shimai_model::state::DiskState;
use shimai_model::time::Instant;
use shimai_model::units::{BlockIndex, SectorRange};
use shimai_model::zeroes::is_zero;
use shimai_wire::copy_message::CopyMessage;

use super::context::Context;
use super::locked_reads::{LockedRead, Purpose};
use super::metadata::Change;
use super::role::Source;
use super::state::MultiCopyState;
use crate::Resource;
use crate::action::{Area, DiskOperation, LogLevel};
use crate::admin::refusal::Refusal;
use crate::disk::error::Attempt;
use crate::disk::io::Pending;
use crate::disk::slots::MemoryMarks;
use crate::event::DiskError;
use crate::index::{PeerIndex, VolumeIndex};
use crate::node_set::NodeSet;
use crate::request::state::RequestState;
use crate::resync::progress::BLOCK_KIB;
use crate::volume::{Volume, Volumes};

/// The largest run that is copied at once, and the most runs in flight. The reads of applications wait behind these 2 MiB.
const RUN_BLOCKS: u64 = 64;
const RUNS_MAX: usize = 8;

/// The pause after the source could not be read.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// How late a timer may be without lowering the rate.
const TIMER_SLACK: Duration = Duration::from_millis(20);

/// The state of the Primary's own copy.
#[derive(Debug, Default)]
pub(super) struct OwnCopy {
    /// `None` unless this node is Primary, and its copy is behind.
    stage: Option<Stage>,
    /// The epoch of the grant under which the copy fell behind, until it has caught up.
    behind_in: Option<u64>,
    /// True from a promotion with the copy behind until the slot in memory has every block that the copy lacks.
    lacks_earlier_marks: bool,
    /// The runs in flight by the id of their locked read, with the lock once they are being written.
    runs: BTreeMap<u64, Option<LockedRead>>,
    /// When the next run may begin.
    next_at: Instant,
    /// By volume, from `Marking` on.
    progress: Vec<Progress>,
    /// The bad blocks of the run whose read is about to end, each with its expected checksum.
    bad: Vec<(u64, u32)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Away,
    /// The disks durably take the generation, and become Inconsistent.
    Preparing,
    /// The blocks to copy are being marked durably.
    Marking,
    Copying,
    /// The disks are being flushed, and marked consistent.
    Finishing,
}

#[derive(Clone, Copy, Debug)]
struct Progress {
    /// The number of the first write that goes to the local disk again.
    first_write: u64,
    /// Where the search for the next run begins.
    next_block: u64,
}

impl OwnCopy {
    /// True if this node is Primary and has a copy, but cannot read it.
    #[inline]
    pub(super) fn is_behind(&self) -> bool {
        self.stage.is_some()
    }

    /// True if writes may have been acknowledged under this grant that the copy lacks.
    pub(super) fn is_behind_in(&self, epoch: u64) -> bool {
        self.behind_in == Some(epoch)
    }

    pub(super) fn is_resyncing(&self) -> bool {
        self.stage > Some(Stage::Away)
    }

    /// False if a write must leave out an attached disk.
    #[inline]
    pub(super) fn takes_writes(&self) -> bool {
        self.stage.is_none_or(|stage| stage >= Stage::Marking)
    }

    /// True if no run can still reach a disk.
    pub(super) fn is_quiet(&self) -> bool {
        self.runs.is_empty()
    }

    pub(super) fn set_bad_blocks(&mut self, bad: Vec<(u64, u32)>) {
        self.bad = bad;
    }

    pub(super) fn on_promoted_behind(&mut self) {
        (self.stage, self.lacks_earlier_marks) = (Some(Stage::Away), !Mutant::OwnResyncIgnoresSourceMarks.active());
    }

    pub(super) fn on_period_ended(&mut self) {
        (self.stage, self.lacks_earlier_marks) = (None, false);
        self.behind_in.take_if(|_| Mutant::PromoteCopyThatFellBehind.active());
    }
}

impl Volume {
    /// Creates the slots in memory, with the disk's bits for the copies in `behind`.
    fn move_marks_to_memory(&mut self, copies: NodeSet, behind: NodeSet) {
        let mut marks = MemoryMarks::new(self.blocks(), copies);
        for node in behind.iter() {
            if let Some(((bitmap, from), to)) = self.slot(node).zip(marks.slot_map.get(node.index())) {
                marks.bitmap.merge(to, bitmap, from);
            }
        }
        self.memory_marks = Some(marks);
    }

    /// Adds the disk's marks for the source to the blocks to copy, and marks all those for every other copy.
    fn mark_blocks_to_copy(&mut self, own: NodeId, source: NodeId) {
        let (Some(disk), Some(marks)) = (&mut self.disk, &mut self.memory_marks) else { return };
        let Some(own) = marks.slot_map.get(own.index()) else { return };
        if let Some(slot) = disk.try_slot(source.index()).filter(|_| !Mutant::OwnResyncIgnoresDiskMarks.active()) {
            marks.bitmap.merge(own, &disk.bitmap, slot);
        }
        for slot in (0..disk.bitmap.slots()).filter(|_| !Mutant::OwnResyncMarksNothing.active()) {
            disk.bitmap.merge(slot, &marks.bitmap, own);
        }
    }

    /// Gives the slots in memory to a disk that equals the source. Only those of the `compared` copies are complete.
    fn move_marks_to_disk(&mut self, others: NodeSet, compared: NodeSet) {
        let (Some(disk), Some(marks)) = (&mut self.disk, self.memory_marks.take()) else { return };
        disk.assign_slots(others);
        for node in others.iter() {
            let Some((to, from)) = disk.try_slot(node.index()).zip(marks.slot_map.get(node.index())) else { continue };
            if compared.contains(node) {
                disk.bitmap.clear_all(to);
            }
            disk.bitmap.merge(to, &marks.bitmap, from);
        }
    }

    /// The first run of blocks from `from` on that is marked for `node`.
    fn next_run(&self, node: NodeId, from: u64) -> Option<Range<u64>> {
        let (bitmap, slot) = self.slot(node).filter(|(bitmap, _)| from < bitmap.blocks())?;
        let first = bitmap.next_set(slot, BlockIndex(from))?.0;
        let limit = bitmap.blocks().min(first + RUN_BLOCKS);
        Some(first..(first..limit).find(|block| !bitmap.is_set(slot, BlockIndex(*block))).unwrap_or(limit))
    }

    /// The time that so many blocks may take at the configured rate.
    fn resync_interval(&self, blocks: u64) -> Duration {
        let rates = self.settings.resync;
        let rate_kib = if rates.plan_ahead == 0 { rates.rate_kib } else { rates.max_rate_kib };
        Duration::from_secs(blocks * BLOCK_KIB).checked_div(rate_kib).unwrap_or_default()
    }
}

/// The loss of a disk.
impl MultiCopyState {
    /// Continues on another copy after the loss of a disk. `pending` has the pending writes. Returns false if there is no such copy.
    pub(super) fn leave_own_copy(&mut self, cx: &mut Context<'_>, pending: &[(VolumeIndex, SectorRange)]) -> bool {
        if let Some(next) = self.next_source().filter(|_| self.has_local_source()) {
            // The error has marked blocks for all copies, but the synchronized ones equal the new source.
            let behind = self.unsynchronized_copies();
            cx.volumes.iter_mut().for_each(|local| local.move_marks_to_memory(self.members.copies, behind));
            self.own_copy.behind_in = self.period.as_ref().map(|period| period.epoch);
            self.read_from(cx.out, next);
        } else if !self.own_copy.is_behind() {
            return false;
        }
        self.own_copy.stage = Some(Stage::Away);
        self.close_gate_if_needed(cx.lease);
        for &(volume, range) in pending {
            cx.local_disk(volume).set_bits(self.node_id, range);
            cx.local_disk(volume).set_bits_in_all_slots(range);
        }
        for volume in self.volumes.indices() {
            self.end_grow(cx.out, volume, Err(StateRefusal::IsDiskless.into()));
            let state = &mut self.volumes[volume];
            state.commits.cancel();
            state.verify.end_repair(cx.out, Err(StateRefusal::IsDiskless.into()));
            state.verify.forget();
        }
        true
    }

    /// Notes a new grant that this node has got although its copy is outside the in-sync set.
    pub(super) fn note_grant_without_own_copy(&mut self) {
        let is_outside = (self.members.copies - self.members.counted).contains(self.node_id);
        let is_new = |epoch: &u64| self.period.is_none() && self.earlier.last_epoch != Some(*epoch);
        if let Some(epoch) = self.held_epoch().filter(is_new)
            && is_outside
            && !Mutant::ResumeFromCopyThatIsBehind.active()
        {
            self.own_copy.behind_in = Some(epoch);
        }
    }

    /// True if the disks that were attached before the promotion can be resynced from the peer.
    pub(super) fn can_resync_own_disks(&self, volumes: &Volumes, peer: PeerIndex) -> bool {
        volumes.entries().filter(|(_, local)| local.disk.is_some()).all(|(volume, local)| {
            let sectors = self.peers[peer].volumes[volume].status.map(|it| it.sectors.min(it.capacity));
            local.has_disk() && sectors == Some(local.device_sectors) && self.check_returning_disk(local).is_ok()
        })
    }

    /// Marks a write that is about to be submitted while the copy is behind.
    #[cold]
    pub(super) fn mark_for_own_copy(&self, cx: &mut Context<'_>, volume: VolumeIndex, range: SectorRange) {
        if self.own_copy.takes_writes() {
            cx.local_disk(volume).set_bits_in_all_slots(range);
        } else {
            cx.local_disk(volume).set_bits(self.node_id, range);
        }
    }

    /// Refuses a disk that a Primary must not overwrite.
    pub(super) fn check_returning_disk(&self, local: &Volume) -> Result<(), Refusal> {
        let (Some(disk), Some(view), true) = (&local.disk, &self.view, self.own_copy.is_behind()) else {
            return Ok(());
        };
        let generation = disk.superblock.generations.current.with_primary_flag(false);
        match view.generations.classify(local.settings.number.0, &self.node_name, generation) {
            DiskMatch::Current(_) | DiskMatch::Blank | DiskMatch::Old => Ok(()),
            _ => {
                let message = "this disk has unrelated data, which the Primary does not overwrite; move the role first";
                let refusal = Refusal::configuration(ConfigurationRefusal::DataNotCurrent, message);
                Err(refusal.advise(Advice::cluster(&["resource", "move", &self.name])))
            }
        }
    }

    /// Refuses a command that needs the Primary's own copy, if it has one.
    pub(super) fn require_own_copy(&self) -> Result<(), Refusal> {
        if !self.own_copy.is_behind() {
            return Ok(());
        }
        let message =
            "the Primary's own copy is not in sync; attach its disk and wait for the resync, or move the role";
        Err(Refusal::state(StateRefusal::NoUpToDateDisk, message).next(format!("why {}", shell::quote(&self.name))))
    }
}

/// The resync.
impl MultiCopyState {
    /// True if each write that waits for its submission has pinned its extents on the attached disk.
    fn are_waiting_writes_pinned(&self, requests: &RequestState, local: &Volume, volume: VolumeIndex) -> bool {
        let incarnation = local.disk.as_ref().map(|disk| disk.incarnation);
        self.volumes[volume].writes.waiting().all(|write| requests.writes[write].pin == incarnation)
    }

    /// Does the work of a stage. Returns the next one when that is done.
    fn advance_own_resync(&mut self, cx: &mut Context<'_>, stage: Stage, source: PeerIndex) -> Option<Stage> {
        match stage {
            Stage::Away if self.members.required.contains(self.node_id) || !self.own_copy.is_quiet() => None,
            Stage::Away => {
                self.volumes.indices().for_each(|volume| self.prepare_own_disk(cx, volume));
                Some(Stage::Preparing)
            }
            Stage::Preparing => {
                // R3 needs the marks of this disk and of one source for each other, so both are taken in this step.
                if self.own_copy.lacks_earlier_marks
                    && !self.volumes.indices().all(|volume| self.fetch_source_slot(cx, volume, source, self.node_id))
                {
                    return None;
                }
                self.own_copy.lacks_earlier_marks = false;
                cx.volumes.iter_mut().for_each(|local| local.mark_blocks_to_copy(self.node_id, self.node_of(source)));
                let progress =
                    self.volumes.iter().map(|it| Progress { first_write: it.writes.next_number(), next_block: 0 });
                self.own_copy.progress = progress.collect();
                let kib: u64 = cx.volumes.iter().map(|local| local.bits_left(self.node_id) * BLOCK_KIB).sum();
                cx.out.log(LogLevel::Info, format!("this node resyncs {kib} KiB of its own copy"));
                Some(Stage::Marking)
            }
            Stage::Marking => Some(Stage::Copying),
            Stage::Copying => self.copy_runs(cx, source).then_some(Stage::Finishing),
            Stage::Finishing => None,
        }
    }

    fn prepare_own_disk(&mut self, cx: &mut Context<'_>, volume: VolumeIndex) {
        let local = &mut cx.volumes[volume];
        self.update_extent_limit(local, volume);
        local.store.on_resync_started();
        let found = self.classify_own(local);
        let merge_number = self.view.as_ref().map(|it| it.generations.merge_number);
        let Some(disk) = local.usable_disk() else { return };
        match found {
            Some(DiskMatch::Current(number)) if Some(number) >= merge_number => {}
            Some(DiskMatch::Current(_)) => disk.bitmap.merge_slots(),
            _ => (0..disk.bitmap.slots()).for_each(|slot| disk.bitmap.set_all(slot)),
        }
        disk.assign_slots(self.members.others);
    }

    /// Begins the runs that the rate allows. Returns true when the disks have every write.
    fn copy_runs(&mut self, cx: &mut Context<'_>, source: PeerIndex) -> bool {
        let own = &mut self.own_copy;
        let now = cx.out.now;
        for volume in self.volumes.indices() {
            let local = &mut cx.volumes[volume];
            let next_block = &mut own.progress[volume.0].next_block;
            if own.runs.is_empty() && local.next_run(self.node_id, *next_block).is_none() {
                // The bits of a run that has failed are still set.
                *next_block = 0;
            }
            let at = &cx.peers[source].volumes[volume];
            while own.runs.len() < RUNS_MAX
                && !(at.user_isp || at.aftr_isp)
                && local.bits_left(self.node_id) > 0
                && self.schedule.is_reached(now, own.next_at)
                && let Some(blocks) = local.next_run(self.node_id, *next_block)
            {
                own.runs.insert(self.locked_reads.begin(cx.ready, local, volume, &blocks, Purpose::OwnResync), None);
                own.next_at =
                    own.next_at.max(now.before(TIMER_SLACK)) + local.resync_interval(blocks.end - blocks.start);
                *next_block = blocks.end;
            }
        }
        if cx.volumes.iter().any(|local| local.bits_left(self.node_id) > 0) {
            return false;
        }
        // The other copies mark the earlier writes for this one when those are retired.
        self.schedule.poll();
        self.volumes.iter().zip(&own.progress).all(|(it, progress)| it.writes.is_retired_before(progress.first_write))
    }

    /// Writes the data of a run to the local disk, under the lock of its read.
    pub(super) fn on_run_read(&mut self, cx: &mut Context<'_>, id: u64, read: LockedRead, data: Option<Bytes>) {
        let LockedRead { volume, range, .. } = read;
        self.own_copy.runs.insert(id, Some(read));
        let bad = std::mem::take(&mut self.own_copy.bad);
        let Some(payload) = data.filter(|_| self.own_copy.stage == Some(Stage::Copying)) else {
            self.own_copy.next_at = cx.out.now + RETRY_DELAY;
            return self.end_run(cx, id, false);
        };
        let local = &mut cx.volumes[volume];
        let offset = range.start.byte();
        let operation = if local.settings.discard_granularity > 0 && bad.is_empty() && is_zero(&payload) {
            DiskOperation::Zero { area: Area::Data, offset, bytes: range.bytes(), unmap: true, fua: false }
        } else {
            DiskOperation::Write { area: Area::Data, offset, payload, preflush: false, fua: false }
        };
        local.counters.sectors_written += range.sectors;
        let mut parts = local.parts(volume, cx.pending, cx.ready);
        parts.disk.submit_with_bad(cx.out, parts.snapshots, Pending::OwnResync(volume, id), operation, bad);
    }

    fn end_run(&mut self, cx: &mut Context<'_>, id: u64, is_written: bool) {
        let Some(LockedRead { volume, range, held, .. }) = self.own_copy.runs.remove(&id).flatten() else { return };
        let mut parts = cx.volumes[volume].parts(volume, cx.pending, cx.ready);
        if is_written && self.own_copy.stage == Some(Stage::Copying) {
            let _ = parts.disk.clear_bits(self.node_id, range);
        }
        parts.locks.release(held);
        self.note_change(cx.out);
    }

    /// Makes the resynced copy the source. Only synchronized copies have a session.
    fn return_to_own_copy(&mut self, cx: &mut Context<'_>) {
        (self.own_copy.stage, self.own_copy.behind_in) = (None, None);
        self.set_source(cx.out, Source::Local);
        for volume in self.volumes.indices() {
            cx.volumes[volume].move_marks_to_disk(self.members.others, self.volumes[volume].comparisons.compared());
            cx.volumes[volume].write_cleared_bits(cx.out);
            for peer in self.peers.indices().filter(|peer| self.is_synchronized(*peer)) {
                let ranges = std::iter::once(0..cx.volumes[volume].blocks()).collect();
                cx.send_copy_message(volume, peer, CopyMessage::ClearBits { node: self.node_id, ranges });
            }
            self.schedule_clear_bits(cx.out, volume, self.members.others);
        }
        cx.out.log(LogLevel::Info, "this node reads its own copy again");
    }
}

impl Resource {
    /// Takes the next step in the resync of a copy that is behind.
    pub(super) fn settle_own_copy(&mut self) {
        let copies = self.rules.copies_mut();
        let (Some(stage), Some(source)) = (copies.own_copy.stage, copies.source_peer()) else { return };
        if !self.volumes.iter().all(Volume::has_disk) {
            return;
        }
        let is_busy = |(volume, local): (VolumeIndex, &Volume)| {
            copies.volumes[volume].commits.is_committing()
                || copies.volumes[volume].growth.is_size_changing(local)
                || !copies.are_waiting_writes_pinned(&self.requests, local, volume)
        };
        if self.volumes.entries().any(is_busy) {
            return copies.schedule.poll();
        }
        if stage == Stage::Finishing {
            self.close_sessions("the Primary reads its own copy again", |copies, peer| !copies.is_synchronized(peer));
            self.with_copies(|copies, cx| copies.return_to_own_copy(cx));
            return self.volumes.indices().for_each(|volume| self.assign_disk_state(volume, DiskState::UpToDate));
        }
        let Some(next) = self.with_copies(|copies, cx| copies.advance_own_resync(cx, stage, source)) else { return };
        self.rules.copies_mut().own_copy.stage = Some(next);
        self.rules.note_change(&mut self.out);
        for volume in self.volumes.indices() {
            let generation = self.rules.copies().current_generation(&self.volumes[volume]).with_primary_flag(true);
            let change = match next {
                Stage::Preparing => Change { generation: Some(generation), disk: Some(DiskState::Inconsistent) },
                Stage::Marking => Change::default(),
                Stage::Finishing => Change { generation: None, disk: Some(DiskState::Outdated) },
                Stage::Away | Stage::Copying => continue,
            };
            self.commit_metadata(volume, change);
        }
    }

    pub(crate) fn on_run_written(&mut self, volume: VolumeIndex, id: u64, result: Result<(), DiskError>) {
        self.with_copies(|copies, cx| copies.end_run(cx, id, result.is_ok()));
        if let Err(error) = result {
            self.on_data_error(volume, &error, Attempt::write(false));
        }
    }
}

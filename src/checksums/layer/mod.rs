//! The state machine between the replica and one disk. Each request becomes a job, which runs until it must wait.
//!
//! After each call, the owner starts the operations of [`Layer::take_io`] and delivers [`Layer::take_completion`].
//!
//! Invariants: every request completes exactly once. A request whose write of the data fails completes in the same
//! call, so the owner learns of a failed flush before it starts another.

mod comparison;
mod context;
mod direct_read;
mod locks;
mod narrowing;
mod partial;
mod read;
mod table_jobs;
mod write;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use shimai_model::ids::Ticket;
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;
use shimai_model::units::BLOCK_BYTES;
use slab::Slab;

use self::context::{Context, Held, Shared};
use self::read::{Purpose, Read};
use self::table_jobs::TableJob;
use self::write::Write;
use super::interface::{Io, IoFailed, IoId, Outcome, Request, Wait, blocks_of};
use super::table::{Change, MoveStage, Storing, Table};
use super::{Amendment, Anchor, ChecksumOptions, Entry, Notice};

#[derive(Debug)]
enum Work {
    Read(Read),
    Write(Write),
    Table(TableJob),
}

#[derive(Debug)]
struct Job {
    ticket: Ticket,
    work: Work,
    held: Held,
    must_fail: bool,
}

/// The checksums of one attached disk.
#[derive(Debug)]
pub struct Layer {
    table: Table,
    shared: Shared,
    jobs: Slab<Job>,
    runnable: VecDeque<usize>,
    /// The jobs that wait for the table or for a lock.
    waiting: BTreeSet<(Wait, usize)>,
    completions: VecDeque<(Ticket, Result<Outcome, IoFailed>)>,
    /// For each ticket of `submit_all`, the number of requests left and their result so far.
    groups: BTreeMap<Ticket, (usize, Result<(), IoFailed>)>,
    spare_crcs: Vec<Vec<u32>>,
    /// See [`Self::take_unreadable_write`].
    unreadable_writes: BTreeSet<Ticket>,
    has_failed: bool,
}

/// Inputs.
impl Layer {
    /// Starts a table in which all blocks are unknown. The anchor must have a new ID.
    pub fn create(now: Instant, anchor: Anchor, options: ChecksumOptions) -> Self {
        Self::new(Table::create(now, anchor, options))
    }

    /// Continues a stored table. `map` holds the bytes at [`Anchor::map_bytes`], or nothing if they are unreadable.
    pub fn load(now: Instant, anchor: Anchor, options: ChecksumOptions, map: &[u8]) -> Self {
        Self::new(Table::load(now, anchor, options, map))
    }

    fn new(mut table: Table) -> Self {
        table.advance();
        let (shared, jobs, runnable, waiting, completions, groups, spare_crcs, unreadable_writes) = Default::default();
        Self {
            table,
            shared,
            jobs,
            runnable,
            waiting,
            completions,
            groups,
            spare_crcs,
            unreadable_writes,
            has_failed: false,
        }
    }

    /// Starts a request on a volume of `volume_bytes`. One beyond the blocks that the table covers fails.
    #[inline]
    pub fn submit(&mut self, now: Instant, volume_bytes: u64, ticket: Ticket, request: Request) {
        let mut crcs = self.spare_crcs.pop().unwrap_or_default();
        let (blocks, work) = self.plan(request, &mut crcs);
        self.start_job(now, volume_bytes, ticket, blocks, work, crcs);
    }

    /// Like [`Amendment::Confirm`], but the entries become [`Entry::adopted`].
    pub fn adopt(&mut self, now: Instant, volume_bytes: u64, ticket: Ticket, first: u64, crcs: Vec<u32>) {
        let blocks = first..first + crcs.len() as u64;
        self.start_job(now, volume_bytes, ticket, blocks, Work::Table(TableJob::Adopt), crcs);
    }

    /// Starts one or more writes and amendments that complete together.
    pub fn submit_all(&mut self, now: Instant, volume_bytes: u64, ticket: Ticket, requests: Vec<Request>) {
        self.groups.insert(ticket, (requests.len(), Ok(())));
        requests.into_iter().for_each(|request| self.submit(now, volume_bytes, ticket, request));
    }

    /// Starts to open the regions of a write that still waits for something else.
    pub fn expect_write(&mut self, now: Instant, bytes: &Range<u64>) {
        let blocks = blocks_of(bytes);
        if blocks.end <= self.anchor().blocks {
            self.table.now = now;
            // The write itself waits for the result.
            let _ = self.table.open(&self.table.span(blocks), Change::Data);
        }
    }

    /// Handles the completion of an operation. Returns an error if the table could not be written, which ends the layer as
    /// [`Self::abort`] does.
    #[inline]
    pub fn on_io(&mut self, now: Instant, id: IoId, result: Result<Bytes, IoFailed>) -> Result<(), IoFailed> {
        self.table.now = now;
        match id {
            _ if self.has_failed => {}
            IoId::Table(key) => {
                let wait = self.table.on_io(key, result).inspect_err(|_| self.abort())?;
                self.wake(wait);
            }
            IoId::Data(key) | IoId::Healing(key) => {
                let job = &mut self.jobs[key];
                let has_lost_writes = result.is_err() && matches!(&job.work, Work::Write(write) if write.flushes());
                let is_write = matches!(&job.work, Work::Write(write) if write.has_started());
                job.must_fail |= result.is_err() && (is_write || Mutant::UnreadableBlockFailsDisk.active());
                job.held.data = Some(result);
                self.run(key);
                if has_lost_writes {
                    self.on_flush_failed();
                }
            }
        }
        self.settle();
        Ok(())
    }

    /// Handles a failed flush of the disk. As on the disk itself, all writes in flight fail too.
    pub fn on_flush_failed(&mut self) {
        if !Mutant::SureAfterFailedFlush.active() {
            self.table.on_flush_failed();
        }
        self.shared.failures += 1;
        self.shared.recent.forget(&(0..u64::MAX));
        if !Mutant::ComparisonSurvivesFailedFlush.active() {
            self.shared.compared.forget(&(0..u64::MAX));
        }
        for (_, job) in &mut self.jobs {
            job.must_fail |= match &job.work {
                Work::Read(read) => read.is_storing(),
                Work::Write(_) => true,
                Work::Table(job) => job.is_storing(),
            };
        }
        self.runnable.extend(std::mem::take(&mut self.waiting).into_iter().map(|(_, key)| key));
        self.settle();
    }

    /// Fails all requests, now and later, and starts no more I/O. The stored table stays as after a crash.
    pub fn abort(&mut self) {
        self.has_failed = true;
        self.completions.extend(self.jobs.drain().map(|job| (job.ticket, Err(IoFailed))));
        self.waiting.clear();
    }

    pub fn on_timer(&mut self, now: Instant) {
        self.table.now = now;
        self.table.on_timer();
        self.settle();
    }

    /// Sets whether another copy gets every write. A partial write to an unreadable block then gives up the rest of that
    /// block, which is healed afterwards. Otherwise such a write fails, and no read skips a block that fails slowly.
    pub fn set_has_other_copy(&mut self, has_other_copy: bool) {
        self.shared.has_other_copy = has_other_copy;
    }

    pub fn set_options(&mut self, options: ChecksumOptions) {
        self.table.set_options(options);
        self.settle();
    }

    /// Starts to move the table to `target`, which must not overlap it. [`Self::move_stage`] shows the progress.
    pub fn begin_move(&mut self, target: Anchor) {
        self.table.begin_move(target);
        self.settle();
    }

    /// Continues a move whose new anchor is durable.
    pub fn finish_move(&mut self) {
        self.table.finish_move();
        self.settle();
    }

    /// Gives up a move whose new anchor was not stored, before a detach.
    pub fn cancel_move(&mut self) {
        self.table.cancel_move();
        self.settle();
    }
}

/// Outputs.
impl Layer {
    #[inline]
    pub fn take_io(&mut self) -> Option<(IoId, Io)> {
        if self.has_failed { None } else { self.shared.unsent.pop_front().or_else(|| self.table.take_io()) }
    }

    #[inline]
    pub fn take_completion(&mut self) -> Option<(Ticket, Result<Outcome, IoFailed>)> {
        loop {
            let (ticket, result) = self.completions.pop_front()?;
            let Some((left, so_far)) = self.groups.remove(&ticket) else { return Some((ticket, result)) };
            if left == 1 {
                return Some((ticket, so_far.and(result)));
            }
            self.groups.insert(ticket, (left - 1, so_far.and(result.map(drop))));
        }
    }

    /// True, once, if this failed request is a write that has changed nothing, because it could not read a block that it
    /// covers in part.
    pub fn take_unreadable_write(&mut self, ticket: Ticket) -> bool {
        self.unreadable_writes.remove(&ticket)
    }

    /// True if [`Self::settle`], `take_io` or `take_completion` has something to do.
    #[inline]
    pub fn has_output(&self) -> bool {
        !self.completions.is_empty()
            || !self.has_failed && (!self.shared.unsent.is_empty() || self.table.has_unsent_io())
    }

    #[inline]
    pub fn take_notice(&mut self) -> Option<Notice> {
        self.table.take_notice()
    }

    #[inline]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.table.next_deadline()
    }

    /// True if no request and no operation is in flight.
    pub fn is_idle(&self) -> bool {
        self.jobs.is_empty() && self.completions.is_empty() && self.table.is_idle()
    }

    #[inline]
    pub fn anchor(&self) -> Anchor {
        self.table.anchor()
    }

    /// The anchor to store when the disk is detached after [`Amendment::CloseAll`].
    pub fn sealed_anchor(&self) -> Anchor {
        let anchor = self.anchor();
        Anchor { seal: anchor.is_on_own_disk().then(|| self.table.seal()), ..anchor }
    }

    pub fn move_stage(&self) -> Option<MoveStage> {
        self.table.move_stage()
    }

    /// The known bad blocks. Those of a region that a crash has left open appear once the region is used.
    pub fn bad_blocks(&self) -> &BTreeSet<u64> {
        self.table.bad_blocks()
    }

    /// True if the last read of this block has failed, and no read or write of it has succeeded since a crash.
    pub fn is_unreadable_since_crash(&self, block: u64) -> bool {
        matches!(self.table.unreadable.entry(block), Some(Entry::Hint(_)))
    }

    /// True if any read since the attach has met an unreadable block.
    pub fn has_had_unreadable_blocks(&self) -> bool {
        self.table.unreadable.has_occurred()
    }

    /// The number of blocks that have become unreadable within an hour, if there are new ones since the last call.
    #[inline]
    pub fn take_unreadable_count(&mut self) -> Option<u64> {
        self.table.unreadable.take_count()
    }

    pub fn cached_bytes(&self) -> u64 {
        self.table.cached_bytes()
    }
}

/// Running jobs.
impl Layer {
    /// Returns the blocks that a request needs, and its job.
    #[inline]
    fn plan(&mut self, request: Request, crcs: &mut Vec<u32>) -> (Range<u64>, Work) {
        let mut write = |io: Io, is_healing| (blocks_of(&io.bytes()), Work::Write(Write::new(io, is_healing, crcs)));
        let (blocks, job) = match request {
            Request::Data(io @ Io::Read { .. }) => {
                let read = Read::new(io.bytes(), self.shared.failures, Purpose::Plain);
                return (blocks_of(&io.bytes()), Work::Read(read));
            }
            Request::ReadBeforeWrite(block) => {
                let bytes = block * BLOCK_BYTES..(block + 1) * BLOCK_BYTES;
                return (block..block + 1, Work::Read(Read::new(bytes, self.shared.failures, Purpose::BeforeWrite)));
            }
            Request::Data(io) => return write(io, false),
            Request::Amend(Amendment::Heal { first, payload }) => {
                let fua = !Mutant::HealingWriteWithoutFua.active();
                return write(Io::Write { offset: first * BLOCK_BYTES, payload, preflush: false, fua }, true);
            }
            Request::Amend(Amendment::Confirm { first, crcs: confirmed }) => {
                *crcs = confirmed;
                (first..first + crcs.len() as u64, TableJob::Confirm)
            }
            Request::Amend(Amendment::Forget { blocks }) => (blocks, TableJob::Forget),
            Request::Amend(Amendment::StoreBad { block, expected }) => {
                (block..block + 1, TableJob::StoreBad { expected, storing: None })
            }
            Request::Amend(Amendment::CheckTable { blocks }) => {
                let Anchor { geometry, blocks: end, .. } = self.anchor();
                let next_region = |block: u64| block.min(end).div_ceil(geometry.region_blocks());
                let regions = next_region(blocks.start)..next_region(blocks.end);
                regions.clone().for_each(|region| self.table.scrub(region));
                (0..0, TableJob::Audit(regions))
            }
            Request::Amend(Amendment::CloseAll) => (0..0, TableJob::CloseAll(Storing::default())),
            Request::Entries(blocks) => (blocks, TableJob::Entries),
            Request::Holes(holes) => (0..0, TableJob::Holes { unchecked: holes.into(), allowed: Vec::new() }),
        };
        (blocks, Work::Table(job))
    }

    /// Adds a job, and runs it until it must wait.
    #[inline]
    fn start_job(
        &mut self,
        now: Instant,
        volume_bytes: u64,
        ticket: Ticket,
        blocks: Range<u64>,
        work: Work,
        crcs: Vec<u32>,
    ) {
        (self.table.now, self.shared.volume_bytes) = (now, volume_bytes);
        if let Some(key) = self.add_job(ticket, blocks, work, crcs) {
            self.run(key);
            self.settle();
        }
    }

    /// Returns the key of a new job, or fails its request.
    #[inline]
    fn add_job(&mut self, ticket: Ticket, blocks: Range<u64>, work: Work, crcs: Vec<u32>) -> Option<usize> {
        if self.has_failed || blocks.end > self.anchor().blocks {
            self.completions.push_back((ticket, Err(IoFailed)));
            return None;
        }
        let held = Held { span: self.table.span(blocks), lock: None, crcs, data: None };
        self.table.pin(&held.span, matches!(work, Work::Write(_)));
        Some(self.jobs.insert(Job { ticket, work, held, must_fail: false }))
    }

    /// Runs the jobs that can continue, and starts the table's I/O. Only `expect_write` leaves this to the owner, so that
    /// writes which arrive together share a commit.
    #[inline]
    pub fn settle(&mut self) {
        while let Some(key) = self.runnable.pop_front() {
            self.run(key);
        }
        self.table.advance();
    }

    fn run(&mut self, key: usize) {
        let job = &mut self.jobs[key];
        let mut cx = Context { key, held: &mut job.held, table: &mut self.table, shared: &mut self.shared };
        let step = match &mut job.work {
            _ if job.must_fail => return self.finish(key, Err(IoFailed)),
            Work::Read(read) => read.advance(&mut cx),
            Work::Write(write) => write.advance(&mut cx),
            Work::Table(job) => job.advance(&mut cx),
        };
        match step {
            Ok(outcome) => self.finish(key, Ok(outcome)),
            Err(Wait::Failure) => {
                if matches!(&job.work, Work::Write(write) if !write.has_started()) {
                    self.unreadable_writes.insert(job.ticket);
                }
                self.finish(key, Err(IoFailed));
            }
            Err(Wait::Data) => {}
            Err(wait) => _ = self.waiting.insert((wait, key)),
        }
    }

    #[inline]
    fn finish(&mut self, key: usize, result: Result<Outcome, IoFailed>) {
        let Job { ticket, work, held: Held { span, lock, mut crcs, .. }, .. } = self.jobs.remove(key);
        let may_be_torn = result.is_err() && matches!(&work, Work::Write(write) if write.has_started());
        if may_be_torn && !Mutant::SureAfterFailedWrite.active() {
            self.shared.failures += 1;
            self.table.distrust(&span);
        }
        self.table.unpin(&span, matches!(work, Work::Write(_)));
        if let Some(lock) = lock {
            self.shared.locks.release(lock);
            self.wake(Wait::Lock(lock));
        }
        crcs.clear();
        self.spare_crcs.push(crcs);
        self.completions.push_back((ticket, result));
    }

    #[inline]
    fn wake(&mut self, wait: Wait) {
        while let Some(&(_, key)) = self.waiting.range((wait, 0)..=(wait, usize::MAX)).next() {
            self.waiting.remove(&(wait, key));
            self.runnable.push_back(key);
        }
    }
}

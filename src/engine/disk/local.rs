//! Performs the replica's disk operations on the ring.
//!
//! ```text
//!   [sync, if preflush or Flush] ──ok──► [read, write or zero] ──ok──► [sync, if fua] ──► Event::Disk
//!   (with an external metadata device, a preflush syncs the data device first)
//! ```
//!
//! All operations submitted during a pass start together, in `pump`. At most [`JOBS_MAX`] jobs are in the ring, each
//! with one step at a time. Further operations wait here in FIFO order. A full ring is not a disk error, and
//! neither is a lack of memory or threads (`shortages`).
//!
//! Invariants: a write starts only after its preflush has succeeded on both devices, because an activity log record
//! implies that the extents it evicts are durable. A failed step fails its job with that error. A failed sync also
//! fails every operation, except reads, that was submitted for the volume before the replica learned of the failure.
//! Every job produces exactly one event. Aligned payloads go to the kernel by reference, and others are first copied to
//! aligned memory.
//!
//! The replica orders the jobs, and `backing` opens and locks the disks.

mod hole_queries;
mod log_streams;
mod partial_blocks;
mod shortages;
mod steps;
mod syncs;
#[cfg(test)]
mod tests;
mod zero_ahead;

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::Bytes;
use shimai_io::block_file::{BlockFile, Punted};
use shimai_io::buffer::{ALIGNMENT, BufferPool};
use shimai_io::descriptor::Descriptor;
use shimai_io::page_cache::{Copier, Direction, Transfer};
use shimai_io::ring::{Completion, OPERATIONS_MAX, Operation, Outcome, Refused, Ring, RingError};
use shimai_model::ids::Ticket;
use shimai_model::mutants::Mutant;
use shimai_replica::action::{Area, DiskOperation};
use shimai_replica::event::{DiskError, Event};
use shimai_snapshot_chain::ChangeTracker;
use slab::Slab;

use self::partial_blocks::{BlockLocks, Stage};
use self::shortages::ShortageWait;
use self::steps::{Device, JobSteps, area_of, describe, plan_steps};
use self::syncs::{DueSync, Syncs};
use self::zero_ahead::ZeroAhead;
use super::backing::OpenStores;
use super::store_watch::StoreWatch;
use crate::tag::Tag;

/// The maximum number of jobs in the ring. It is more than a disk benefits from, and half the ring's capacity, so
/// sockets, listeners and the mailbox always have room. Clients may submit several times as many.
const JOBS_MAX: usize = OPERATIONS_MAX / 2;

/// The amount of buffered writes after which writeback is started. Without it, the kernel accumulates as much as memory
/// allows, and the next flush takes seconds. A smaller value would prevent merging of adjacent writes.
const DIRTY_BYTES_MAX: u64 = 32 << 20;

/// The longest that a buffered write may block the loop. After a slower one, or when zeroing will hold the file's lock,
/// the ring's workers do the writes for `INLINE_PAUSE`.
const INLINE_TIME_MAX: Duration = Duration::from_millis(20);
const INLINE_PAUSE: Duration = Duration::from_secs(1);

/// The size of a batch of inline copies. Each batch is timed against `INLINE_TIME_MAX`.
const INLINE_BATCH_BYTES: u64 = 256 << 10;

/// The size of one read-ahead hint. The kernel reads at most the device's read-ahead window per hint, and this is the
/// default window.
const READ_AHEAD_BYTES: u32 = 128 << 10;

/// The number of operations in the ring at which no more read-ahead hints are added. That many hints cover 128 MiB.
const READ_AHEAD_OPERATIONS_MAX: usize = 1024;

const NO_DISK: &str = "there is no disk";

/// The backing disks of a resource's volumes, and their operations in progress.
#[derive(Debug)]
pub(crate) struct LocalDisks {
    pool: BufferPool,
    disks: Vec<Option<OpenStores>>,
    /// The bytes written to the page cache since the last writeback, by volume.
    dirty_bytes: Vec<u64>,
    jobs: Slab<DiskJob>,
    /// Indexed by volume.
    syncs: Vec<Syncs>,
    /// For each volume, a failed sync whose event the replica has not processed yet.
    unreported_failures: Vec<Option<(Ticket, ErrorText)>>,
    /// The operations that have not started.
    waiting: VecDeque<QueuedOperation>,
    /// The job steps that did not fit into the ring.
    stalled: VecDeque<(usize, Operation)>,
    /// The errors not yet collected by `take_errors`, each with its volume.
    errors: Vec<(usize, String)>,
    /// For each volume, whether a step has failed for lack of space since `take_lack_of_space`.
    lacks_space: Vec<bool>,
    /// The ranges that were written since the latest snapshots. Only a resource with one volume has any.
    pub(crate) changes: ChangeTracker,
    /// The descriptors of released disks that are still registered with the ring.
    released_descriptors: Vec<Descriptor>,
    /// The time until which the loop does not write inline to a disk's page cache.
    inline_from: Option<Instant>,
    copier: Copier,
    /// An empty vector, kept to reuse its allocation.
    transfers: Vec<Transfer>,
    block_locks: BlockLocks,
    allocated: hole_queries::AllocatedRanges,
    /// Jobs that have been handed the lock of a block, and go on in the next `pump`.
    unblocked: VecDeque<usize>,
    /// Volumes whose size was checked after the completions of this pass were reaped.
    size_checked: Vec<bool>,
    /// Indexed by volume.
    zero_ahead: Vec<ZeroAhead>,
}

/// The message that describes a disk error.
type ErrorText = Box<str>;

/// A disk operation that has not started.
#[derive(Debug)]
struct QueuedOperation {
    volume: usize,
    ticket: Ticket,
    operation: DiskOperation,
    /// The error of a failed sync that the replica did not know about when it submitted this operation.
    sync_error: Option<ErrorText>,
}

/// A disk operation of the replica that has started.
#[derive(Debug)]
struct DiskJob {
    volume: usize,
    ticket: Ticket,
    name: &'static str,
    offset: u64,
    bytes: u64,
    is_read: bool,
    area: Area,
    /// The error of a failed sync that also fails this job, as in [`QueuedOperation`].
    sync_error: Option<ErrorText>,
    steps: JobSteps,
    shortage: Option<Box<ShortageWait>>,
}

impl LocalDisks {
    pub(crate) fn new(volumes: usize, pool: BufferPool) -> Self {
        let disks = (0..volumes).map(|_| None).collect();
        let jobs = Slab::new();
        let waiting = VecDeque::new();
        let stalled = VecDeque::new();
        let dirty_bytes = vec![0; volumes];
        let errors = Vec::new();
        let released_descriptors = Vec::new();
        let syncs = (0..volumes).map(|_| Syncs::default()).collect();
        let unreported_failures = vec![None; volumes];
        Self {
            pool,
            disks,
            dirty_bytes,
            jobs,
            syncs,
            unreported_failures,
            waiting,
            stalled,
            errors,
            changes: ChangeTracker::default(),
            lacks_space: vec![false; volumes],
            released_descriptors,
            inline_from: None,
            copier: Copier::default(),
            transfers: Vec::new(),
            block_locks: BlockLocks::default(),
            allocated: hole_queries::AllocatedRanges::new(),
            unblocked: VecDeque::new(),
            size_checked: vec![false; volumes],
            zero_ahead: (0..volumes).map(|_| ZeroAhead::default()).collect(),
        }
    }

    pub(crate) fn has(&self, volume: usize) -> bool {
        self.disks.get(volume).is_some_and(Option::is_some)
    }

    /// Returns an event with the current sizes of a volume's devices, or `None` if it has no disk. On an error it
    /// reports the sizes at opening.
    pub(crate) fn measure_sizes(&self, volume: usize) -> Option<Event> {
        let opened = self.disks.get(volume).and_then(Option::as_ref)?;
        let measured = opened.measure_sizes();
        if let Err(error) = &measured {
            tracing::warn!(%error, "cannot get the size of a disk");
        }
        let (data_bytes, metadata_bytes) = measured.unwrap_or((opened.data.size(), opened.metadata_size()));
        Some(Event::Measured { volume, data_bytes, metadata_bytes })
    }

    /// Whether zeroing a range costs less than writing zeroes.
    pub(crate) fn has_fast_zeroes(&self, volume: usize) -> bool {
        self.disks.get(volume).and_then(Option::as_ref).is_some_and(|disk| disk.data.supports_discard())
    }

    /// Whether any disk reads the ranges that it zeroes, so that a large trim takes seconds.
    pub(crate) fn reads_to_zero(&self) -> bool {
        self.disks.iter().flatten().any(|disk| disk.data.reads_to_zero())
    }

    /// Returns the descriptor of a volume's data store if that is a regular file and not a block device.
    pub(crate) fn regular_file(&self, volume: usize) -> Option<Descriptor> {
        let data = &self.disks.get(volume)?.as_ref()?.data;
        (!data.is_block_device()).then(|| data.descriptor().clone())
    }

    pub(crate) fn data(&self, volume: usize) -> Option<&BlockFile> {
        Some(&self.disks.get(volume)?.as_ref()?.data)
    }

    pub(crate) fn opened(&self, volume: usize) -> Option<&OpenStores> {
        self.disks.get(volume)?.as_ref()
    }

    pub(crate) fn watch_mut(&mut self, volume: usize) -> Option<&mut StoreWatch> {
        self.disks.get_mut(volume)?.as_mut()?.watch.as_mut()
    }

    /// Why an operation on that area fails, if another program has damaged the store.
    fn damage(&self, volume: usize, area: Area) -> Option<ErrorText> {
        let damage = self.opened(volume)?.watch.as_ref()?.damage()?;
        (area == Area::Data || !damage.metadata_is_intact).then(|| damage.reason.as_str().into())
    }

    /// Checks that the volume's files have not been truncated.
    fn check_size(&mut self, volume: usize) {
        if let Some(watch) = self.watch_mut(volume) {
            watch.check_size();
        }
    }

    /// Whether a write up to this offset could hide a truncation by making the file grow to its full size again.
    fn may_restore_size(&self, volume: usize, area: Area, end: u64) -> bool {
        let watch = self.opened(volume).and_then(|disk| disk.watch.as_ref());
        watch.is_some_and(|watch| area == Area::Metadata || watch.reaches_end(end))
    }

    /// Returns the tickets of a volume's queued and running operations.
    pub(crate) fn tickets_in_flight(&self, volume: usize) -> BTreeSet<Ticket> {
        let started = self.jobs.iter().map(|(_, job)| (job.volume, job.ticket));
        let all = started.chain(self.waiting.iter().map(|waiting| (waiting.volume, waiting.ticket)));
        all.filter(|(of, _)| *of == volume).map(|(_, ticket)| ticket).collect()
    }

    /// Asks the kernel to read a range into the page cache. Does nothing with direct I/O or if the ring is busy.
    pub(crate) fn read_ahead(&self, volume: usize, bytes: Range<u64>, ring: &mut Ring) {
        let Some(data) = self.data(volume).filter(|data| !data.is_direct()) else { return };
        for offset in
            bytes.step_by(READ_AHEAD_BYTES as usize).take(READ_AHEAD_OPERATIONS_MAX.saturating_sub(ring.len()))
        {
            let hint = Operation::ReadAhead { file: data.descriptor().clone(), offset, len: READ_AHEAD_BYTES };
            let _ = ring.push_tagged(hint, Tag::Ignored.encode());
        }
    }

    pub(crate) fn is_rotational(&self, volume: usize) -> bool {
        self.disks.get(volume).and_then(Option::as_ref).and_then(|disk| disk.data.is_rotational()).unwrap_or(false)
    }

    /// Installs an opened disk for a volume, and registers its descriptors with the ring.
    pub(crate) fn install(&mut self, volume: usize, opened: OpenStores, ring: &mut Ring) {
        for file in opened.files() {
            // Registration is only an optimization.
            let _ = ring.register(file.descriptor());
        }
        self.disks[volume] = Some(opened);
        self.syncs[volume].mark_all_dirty();
    }

    /// Gives an open disk its `checksum-disk`, unless it has one.
    pub(crate) fn add_checksum_file(&mut self, volume: usize, file: BlockFile, ring: &mut Ring) {
        if let Some(opened) = self.disks[volume].as_mut().filter(|opened| opened.checksums.is_none()) {
            file.avoid_blocking_submissions();
            let _ = ring.register(file.descriptor());
            opened.checksums = Some(file);
        }
    }

    /// Closes a volume's disk, which releases its lock. Returns failure events for the operations that had not started.
    pub(crate) fn release(&mut self, volume: usize, ring: &mut Ring) -> Vec<Event> {
        if let Some(opened) = self.disks.get_mut(volume).and_then(Option::take) {
            self.released_descriptors.extend(opened.files().map(|file| file.descriptor().clone()));
            if let Some(witness) = opened.witness {
                witness.dismiss();
            }
        }
        self.unregister_released(ring);
        let (gone, kept) = std::mem::take(&mut self.waiting).into_iter().partition(|waiting| waiting.volume == volume);
        self.waiting = kept;
        let gone: VecDeque<QueuedOperation> = gone;
        gone.into_iter().map(no_disk_event).collect()
    }

    /// Counts bytes written to the page cache, and starts writeback when they reach `DIRTY_BYTES_MAX`.
    fn count_dirty_bytes(&mut self, volume: usize, bytes: u64, ring: &mut Ring) {
        let Some(disk) = self.disks.get(volume).and_then(Option::as_ref).filter(|disk| !disk.data.is_direct()) else {
            return;
        };
        self.dirty_bytes[volume] += bytes;
        if self.dirty_bytes[volume] < DIRTY_BYTES_MAX {
            return;
        }
        let operation = Operation::WriteBack { file: disk.data.descriptor().clone() };
        // If the ring is full, the next write tries again. The next sync reports any writeback error.
        if ring.push_tagged(operation, Tag::Ignored.encode()).is_ok() {
            self.dirty_bytes[volume] = 0;
        }
    }

    /// Closes all disks. A descriptor that is used by operations in flight closes when the last of them completes.
    pub(crate) fn release_all(&mut self, ring: &mut Ring) {
        // The replica will not learn the result of a sync in flight, so the witnesses must sync.
        self.disks.iter_mut().flatten().for_each(|disk| disk.witness = None);
        for volume in 0..self.disks.len() {
            // The replica is stopping, so the failure events have no recipient.
            let _ = self.release(volume, ring);
        }
    }

    /// Unregisters the descriptors of released disks that the ring no longer uses.
    fn unregister_released(&mut self, ring: &mut Ring) {
        self.released_descriptors.retain(|descriptor| ring.unregister(descriptor).is_err());
    }

    /// Whether any descriptors still have to be unregistered. The ring gives no notification when that becomes
    /// possible.
    pub(crate) fn has_released_descriptors(&self) -> bool {
        !self.released_descriptors.is_empty()
    }

    /// Returns true, once, after an operation of the volume has failed for lack of space.
    pub(crate) fn take_lack_of_space(&mut self, volume: usize) -> bool {
        std::mem::take(&mut self.lacks_space[volume])
    }

    /// Returns the disk errors since the last call, each with its volume.
    pub(crate) fn take_errors(&mut self) -> Vec<(usize, String)> {
        std::mem::take(&mut self.errors)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.jobs.is_empty() && self.waiting.is_empty()
    }

    /// Queues an operation for the next `pump`, which fails it if it cannot start.
    pub(crate) fn submit(&mut self, volume: usize, ticket: Ticket, operation: DiskOperation) {
        if let Some(bytes) = operation.changed_data() {
            self.changes.mark(&bytes);
        }
        let sync_error = self.unreported_failures[volume].as_ref().map(|(_, reason)| reason.clone());
        self.waiting.push_back(QueuedOperation { volume, ticket, operation, sync_error });
    }

    /// Whether the next `pump` starts with inline copies to or from the page cache.
    pub(crate) fn is_about_to_copy(&self) -> bool {
        self.waiting.front().is_some_and(|waiting| self.is_inline(waiting))
    }

    /// Records that the replica is receiving the failure of operation `ticket`, so a failed sync no longer affects new
    /// operations.
    pub(crate) fn on_failure_reported(&mut self, ticket: Ticket) {
        for unreported_failures in &mut self.unreported_failures {
            unreported_failures.take_if(|(failed, _)| *failed == ticket);
        }
    }

    /// Starts as many stalled steps and queued operations as there is room for.
    pub(crate) fn pump(&mut self, ring: &mut Ring, events: &mut VecDeque<Event>) {
        while !ring.is_full()
            && let Some((key, step)) = self.stalled.pop_front()
        {
            self.push(key, step, ring, events);
        }
        while let Some(key) = self.unblocked.pop_front() {
            self.read_block_to_patch(key, ring, events);
        }
        self.inline_from.take_if(|from| *from <= Instant::now());
        while self.may_begin() && !self.waiting.is_empty() {
            if self.is_about_to_copy() {
                self.copy_inline(ring, events);
            } else if let Some(waiting) = self.waiting.pop_front() {
                self.begin(waiting, ring, events);
            }
        }
        self.unregister_released(ring);
    }

    fn may_begin(&self) -> bool {
        self.jobs.len() < JOBS_MAX && self.stalled.is_empty()
    }

    /// Whether the loop performs this operation itself, as a page cache copy, instead of through the ring.
    fn is_inline(&self, waiting: &QueuedOperation) -> bool {
        let Some(disk) = self.disks[waiting.volume].as_ref().filter(|_| waiting.sync_error.is_none()) else {
            return false;
        };
        let writes_pages = || match &waiting.operation {
            // A partial page write would first have to read the rest of the page.
            DiskOperation::Write { area: Area::Data, offset, payload, preflush: false, fua: false } => {
                (offset | payload.len() as u64).is_multiple_of(ALIGNMENT as u64)
                    && !self.may_restore_size(waiting.volume, Area::Data, offset + payload.len() as u64)
            }
            _ => false,
        };
        match disk.inline {
            Punted::None => false,
            // A write may block on the disk while ext4 commits.
            Punted::Writes => {
                writes_pages() && self.inline_from.is_none() && !self.syncs[waiting.volume].is_running(Device::Data)
            }
            Punted::All => writes_pages() || matches!(waiting.operation, DiskOperation::Read { area: Area::Data, .. }),
        }
    }

    /// Performs the inline copies at the front of the queue. A copy that fails is resubmitted to the ring, which
    /// reports the error.
    fn copy_inline(&mut self, ring: &mut Ring, events: &mut VecDeque<Event>) {
        let mut transfers = std::mem::take(&mut self.transfers);
        let mut bytes = 0;
        for waiting in self.waiting.iter().take(JOBS_MAX - self.jobs.len()) {
            if bytes >= INLINE_BATCH_BYTES || !self.is_inline(waiting) {
                break;
            }
            let (_, offset, length) = describe(&waiting.operation);
            let direction = match &waiting.operation {
                DiskOperation::Write { payload, .. } => Direction::Write(payload.clone()),
                _ => Direction::Read(self.pool.take(length as usize)),
            };
            let file =
                self.data(waiting.volume).expect("inline I/O implies an attached data device").descriptor().clone();
            transfers.push(Transfer { file, offset, direction, is_done: false });
            bytes += length;
        }
        let started = Instant::now();
        self.copier.copy(&mut transfers);
        if started.elapsed() > INLINE_TIME_MAX {
            self.inline_from = Some(Instant::now() + INLINE_PAUSE);
        }
        self.expire_size_checks();
        for transfer in transfers.drain(..) {
            let waiting = self.waiting.pop_front().expect("each entry belongs to a waiting operation");
            let QueuedOperation { volume, ticket, .. } = waiting;
            if matches!(transfer.direction, Direction::Read(_)) {
                self.check_size_after_read(volume);
            }
            match transfer.direction {
                _ if !transfer.is_done || self.damage(volume, Area::Data).is_some() => {
                    self.begin(waiting, ring, events)
                }
                Direction::Read(buffer) => events.push_back(Event::Disk { ticket, result: Ok(buffer.freeze()) }),
                Direction::Write(payload) => {
                    self.syncs[volume].mark_dirty(Device::Data);
                    self.count_dirty_bytes(volume, payload.len() as u64, ring);
                    events.push_back(Event::Disk { ticket, result: Ok(Bytes::new()) });
                }
            }
        }
        self.transfers = transfers;
    }

    fn begin(&mut self, waiting: QueuedOperation, ring: &mut Ring, events: &mut VecDeque<Event>) {
        let Some(disk) = self.disks.get(waiting.volume).and_then(Option::as_ref) else {
            return events.push_back(no_disk_event(waiting));
        };
        let QueuedOperation { volume, ticket, operation, sync_error } = waiting;
        let (name, offset, bytes) = describe(&operation);
        let writes = matches!(operation, DiskOperation::Write { .. });
        let is_read = matches!(operation, DiskOperation::Read { .. });
        if disk.inline == Punted::Writes && matches!(operation, DiskOperation::Zero { .. }) {
            self.inline_from = Some(Instant::now() + INLINE_PAUSE);
        }
        let area = area_of(&operation);
        let steps = plan_steps(disk, operation, &self.pool);
        let job = DiskJob { volume, ticket, name, offset, bytes, is_read, area, sync_error, steps, shortage: None };
        let key = self.jobs.insert(job);
        if !self.zero_ahead[volume].hold(key, &self.jobs[key]) {
            self.advance(key, Ok(Bytes::new()), ring, events);
        }
        if writes {
            self.count_dirty_bytes(volume, bytes, ring);
        }
        if writes && area == Area::Data {
            self.zero_ahead_of(volume, offset..offset + bytes, ring);
        }
    }

    /// A read from a file that was truncated and has grown again returns zeroes. One check covers all reads that had
    /// ended before it.
    fn check_size_after_read(&mut self, volume: usize) {
        if !std::mem::replace(&mut self.size_checked[volume], true) {
            self.check_size(volume);
        }
    }

    /// More reads may have ended since the sizes were last checked.
    pub(crate) fn expire_size_checks(&mut self) {
        self.size_checked.fill(false);
    }

    /// Handles the completion of a job's step.
    pub(crate) fn on_completion(
        &mut self,
        job: u64,
        completion: Completion,
        ring: &mut Ring,
        events: &mut VecDeque<Event>,
    ) {
        if let Some(volume) = zero_ahead::volume_of(job) {
            return self.on_zeroed_ahead(volume, &completion, ring, events);
        }
        if let Some(key) = usize::try_from(job).ok().filter(|key| self.jobs.contains(*key)) {
            let Some(completion) = self.wait_out_shortage(key, completion, ring, events) else { return };
            if matches!(completion.operation, Operation::FindHoles { .. }) {
                return self.on_holes_found(key, &completion, ring, events);
            }
            if completion.result.as_ref().is_err_and(|error| error.errno() == Some(libc::ENOSPC)) {
                self.lacks_space[self.jobs[key].volume] = true;
            }
            if let (Err(error @ RingError::NotDurable(_)), _) | (Err(error), Operation::Fsync { .. }) =
                (&completion.result, &completion.operation)
            {
                self.propagate_sync_error(key, &error.to_string().into());
            }
            match completion.operation {
                Operation::ReadAt { .. } | Operation::Fsync { .. } => {}
                // The probe of a slow disk writes the superblock, and its flush must then reach the data device.
                Operation::WriteAt { durable: true, .. } if self.jobs[key].area == Area::Data => {}
                _ => self.syncs[self.jobs[key].volume].mark_all_dirty(),
            }
            if self.jobs[key].is_read {
                self.check_size_after_read(self.jobs[key].volume);
            }
            self.on_step(key, result_of(completion), ring, events);
        }
    }

    fn on_step(&mut self, key: usize, result: Result<Bytes, ErrorText>, ring: &mut Ring, events: &mut VecDeque<Event>) {
        let volume = self.jobs[key].volume;
        if result.is_err() {
            self.syncs[volume].mark_all_dirty();
        }
        let Some(device) = self.syncs[volume].device_synced_by(key) else {
            return self.advance(key, result, ring, events);
        };
        if device == Device::Data {
            self.zero_ahead[volume].streams.on_sync();
        }
        let ended = self.syncs[volume].end(device, |key| self.jobs[key].sync_error.is_some());
        for key in &ended {
            self.advance(*key, result.clone(), ring, events);
        }
        self.syncs[volume].reuse(ended);
        self.begin_sync(volume, device, ring, events);
    }

    /// Handles a failed sync of job `key` by marking all of the volume's operations. Their data may be among the lost
    /// writes, or depend on them.
    fn propagate_sync_error(&mut self, key: usize, reason: &ErrorText) {
        let DiskJob { volume, ticket, .. } = self.jobs[key];
        let started = self.jobs.iter_mut().map(|(_, job)| (job.volume, &mut job.sync_error));
        let waiting = self.waiting.iter_mut().map(|waiting| (waiting.volume, &mut waiting.sync_error));
        for (_, sync_error) in started.chain(waiting).filter(|(of, _)| *of == volume) {
            *sync_error = Some(reason.clone());
        }
        self.unreported_failures[volume] = Some((ticket, reason.clone()));
    }

    /// Starts the job's next step, or ends the job. `result` is the result of the previous step.
    fn advance(&mut self, key: usize, result: Result<Bytes, ErrorText>, ring: &mut Ring, events: &mut VecDeque<Event>) {
        let DiskJob { volume, is_read, area, offset, bytes, ref steps, .. } = self.jobs[key];
        let is_about_to_write = !is_read && (steps.transfer.is_some() || !steps.patches.is_empty());
        if is_about_to_write && self.may_restore_size(volume, area, offset + bytes) {
            self.check_size(volume);
        }
        let result = self.damage(volume, area).map_or(result, Err);
        let DiskJob { ref mut sync_error, ref mut steps, .. } = self.jobs[key];
        let read = match (result, sync_error.take().filter(|_| !is_read)) {
            (Err(reason), _) | (_, Some(reason)) => return events.push_back(self.fail(key, reason)),
            (Ok(read), None) => read,
        };
        if let Some(device) = steps.syncs_before.iter_mut().find_map(Option::take) {
            self.await_sync(key, device, ring, events);
        } else if !steps.patches.is_empty() {
            self.advance_patch(key, &read, ring, events);
        } else if let Some(mut transfer) = steps.transfer.take() {
            if let (Operation::WriteAt { durable, .. }, Some(device)) = (&mut transfer, steps.sync_after) {
                let covers_job = !steps.is_patched || Mutant::DurableWriteOmitsPatches.active();
                if covers_job && self.syncs[volume].begin_durable_write(device, key) {
                    (*durable, steps.sync_after) = (true, None);
                }
            }
            self.push(key, transfer, ring, events);
        } else if let Some(device) = steps.sync_after.take() {
            self.await_sync(key, device, ring, events);
        } else {
            let read = steps.wanted.take().map(|wanted| read.slice(wanted)).unwrap_or(read);
            events.push_back(Event::Disk { ticket: self.jobs.remove(key).ticket, result: Ok(read) });
        }
    }

    /// The next step of the job's current patch; `read` is what the step before has read.
    fn advance_patch(&mut self, key: usize, read: &[u8], ring: &mut Ring, events: &mut VecDeque<Event>) {
        let DiskJob { volume, ref mut steps, .. } = self.jobs[key];
        let patch = steps.patches.last_mut().expect("the caller checked that a patch exists");
        match patch.stage {
            Stage::Unlocked => {
                if self.block_locks.lock(volume, patch.block(), key) {
                    self.read_block_to_patch(key, ring, events);
                }
            }
            Stage::Reading => {
                let write = patch.begin_write(read, &self.pool);
                self.push(key, write, ring, events);
            }
            Stage::Writing => {
                self.end_patch(key);
                self.advance(key, Ok(Bytes::new()), ring, events);
            }
        }
    }

    /// The job holds the lock of its current patch's block.
    fn read_block_to_patch(&mut self, key: usize, ring: &mut Ring, events: &mut VecDeque<Event>) {
        let read =
            self.jobs[key].steps.patches.last_mut().expect("the lock is held only for a patch").begin_read(&self.pool);
        self.push(key, read, ring, events);
    }

    /// Removes the job's current patch, if it has one, and passes its lock on.
    fn end_patch(&mut self, key: usize) {
        let DiskJob { volume, ref mut steps, .. } = self.jobs[key];
        if let Some(patch) = steps.patches.pop().filter(|patch| patch.stage != Stage::Unlocked) {
            self.unblocked.extend(self.block_locks.unlock(volume, patch.block()));
        }
    }

    fn await_sync(&mut self, key: usize, device: Device, ring: &mut Ring, events: &mut VecDeque<Event>) {
        let volume = self.jobs[key].volume;
        if self.syncs[volume].is_synced(device) {
            return self.advance(key, Ok(Bytes::new()), ring, events);
        }
        self.syncs[volume].enqueue(device, key);
        self.begin_sync(volume, device, ring, events);
    }

    /// Starts a sync of the device if a job is waiting for one and none is in flight.
    fn begin_sync(&mut self, volume: usize, device: Device, ring: &mut Ring, events: &mut VecDeque<Event>) {
        let Some(DueSync { job: first, is_needed }) = self.syncs[volume].begin(device) else { return };
        if !is_needed {
            return self.on_step(first, Ok(Bytes::new()), ring, events);
        }
        match self.disks[volume].as_ref().map(|disk| device.file(disk).descriptor().clone()) {
            Some(file) => self.push(first, Operation::Fsync { file, data_only: true }, ring, events),
            None => self.on_step(first, Err(NO_DISK.into()), ring, events),
        }
    }

    fn push(&mut self, key: usize, operation: Operation, ring: &mut Ring, events: &mut VecDeque<Event>) {
        match ring.push_tagged(operation, Tag::Disk(key as u64).encode()) {
            Ok(_) => {}
            Err(Refused { reason: RingError::Full { .. }, operation }) => self.stalled.push_back((key, *operation)),
            Err(refused) => self.on_step(key, Err(refused.reason.to_string().into()), ring, events),
        }
    }

    fn fail(&mut self, key: usize, reason: ErrorText) -> Event {
        self.end_patch(key);
        let DiskJob { volume, ticket, name, offset, bytes, .. } = self.jobs.remove(key);
        let error = DiskError { operation: name, offset, bytes, reason: reason.into() };
        tracing::debug!(%error, "disk");
        self.errors.push((volume, error.to_string()));
        Event::Disk { ticket, result: Err(error) }
    }
}

fn no_disk_event(QueuedOperation { ticket, operation, .. }: QueuedOperation) -> Event {
    let (operation, offset, bytes) = describe(&operation);
    let reason = NO_DISK.to_owned();
    Event::Disk { ticket, result: Err(DiskError { operation, offset, bytes, reason }) }
}

/// Converts a completion into the data read, which is empty for other operations, or an error message.
fn result_of(completion: Completion) -> Result<Bytes, ErrorText> {
    match (completion.result, completion.operation) {
        (Ok(Outcome::Transferred(_)), Operation::ReadAt { buffer, .. }) => Ok(buffer.freeze()),
        (Ok(_), _) => Ok(Bytes::new()),
        (Err(error), _) => Err(error.to_string().into()),
    }
}

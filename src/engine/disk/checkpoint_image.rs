//! A checkpoint's point-in-time image, kept by copy-before-write: data that a write would replace is first copied to an
//! unnamed scratch file.
//!
//! ```text
//!   a write ── needed and not saved? ──► held ──► thread: disk ─► scratch file ──► to the disk
//!   a read  ────────────────────────────────────► thread: the disk, overlaid with the saved data
//! ```
//!
//! Invariants: the thread does no I/O until the writes from before the checkpoint have completed. It runs one job at a
//! time, so an unsaved granule cannot change while it is being read. A failure or a long delay ends the image, and
//! never fails a write.
//!
//! `replica::checkpoints` tracks the changes since a checkpoint.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::mpsc::{self, TryRecvError};

use crate::engine::specification::UndoSpec;
use crate::io::block_file::BlockFile;
use crate::io::buffer::{AlignedBuffer, BufferPool};
use crate::io::{files, holes};
use crate::model::ids::{CheckpointId, RequestId, Ticket};
use crate::model::time::Instant;
use crate::model::zeroes::is_zero;
use crate::nbd::session::CommandKind;
use crate::nbd::status::{Context, Query};
use crate::nbd::{NbdErrno, Reply};
use crate::replica::action::DiskOperation;
use crate::replica::checkpoints::{Changes, GRANULE_BYTES};

/// The amount that is read from the disk at a time when saving data.
const PIECE_BYTES: u64 = 16 * GRANULE_BYTES;

/// The inputs for creating a checkpoint image.
pub(in crate::engine) struct ImageSource {
    pub(in crate::engine) disk: BlockFile,
    pub(in crate::engine) bytes: u64,
    /// The blocks that had changed since each earlier checkpoint.
    pub(in crate::engine) changes: BTreeMap<CheckpointId, Changes>,
    /// The blocks that the image must preserve, which are the only readable ones.
    pub(in crate::engine) needed: Changes,
    pub(in crate::engine) scratch_spec: UndoSpec,
    pub(in crate::engine) pool: BufferPool,
}

/// A result from the image's thread.
pub(in crate::engine) enum ImageResult {
    /// The old data of the oldest held write is saved, so that write can proceed.
    Saved,
    Replied(RequestId, Reply),
    Failed(io::Error),
}

enum ImageJob {
    Begin,
    Save(Range<u64>),
    Command(RequestId, CommandKind),
}

/// The event loop's state for the checkpoint image of one volume.
pub(in crate::engine) struct Image {
    pub(in crate::engine) bytes: u64,
    pub(in crate::engine) earlier: Vec<CheckpointId>,
    needed: Changes,
    saved: Changes,
    /// The disk operations that were in flight when the checkpoint was made and have not completed.
    in_flight: BTreeSet<Ticket>,
    pub(in crate::engine) held: VecDeque<(Instant, Ticket, DiskOperation)>,
    pub(in crate::engine) pending_requests: BTreeSet<RequestId>,
    jobs: mpsc::Sender<ImageJob>,
}

impl Image {
    /// Creates an image and starts its thread, which exits when the image is dropped.
    pub(in crate::engine) fn begin(
        source: ImageSource,
        in_flight: BTreeSet<Ticket>,
        report: impl Fn(ImageResult) + Send + 'static,
    ) -> io::Result<Self> {
        let (jobs, queue) = mpsc::channel();
        let image = Self {
            bytes: source.bytes,
            earlier: source.changes.keys().copied().collect(),
            needed: source.needed.clone(),
            saved: Changes::new(source.bytes),
            in_flight,
            held: VecDeque::new(),
            pending_requests: BTreeSet::new(),
            jobs,
        };
        std::thread::Builder::new().name("image".into()).spawn(move || {
            if let Err(error) = ImageWorker::new(source).and_then(|worker| worker.run(&queue, &report)) {
                report(ImageResult::Failed(error));
            }
        })?;
        if image.in_flight.is_empty() {
            image.send(ImageJob::Begin);
        }
        Ok(image)
    }

    /// Records the successful completion of an operation on any disk.
    pub(in crate::engine) fn on_completed(&mut self, ticket: Ticket) {
        if self.in_flight.remove(&ticket) && self.in_flight.is_empty() {
            self.send(ImageJob::Begin);
        }
    }

    /// Returns the operation if it can go to the disk now. Otherwise holds it until the data that it overwrites is
    /// saved.
    pub(in crate::engine) fn admit(
        &mut self,
        now: Instant,
        ticket: Ticket,
        operation: DiskOperation,
    ) -> Option<DiskOperation> {
        let Some(bytes) = operation.changed_data().map(|bytes| whole_granules(bytes, self.bytes)) else {
            return Some(operation);
        };
        if self.needed.within(bytes.clone()).all(|part| self.saved.covers(part)) {
            return Some(operation);
        }
        self.held.push_back((now, ticket, operation));
        self.send(ImageJob::Save(bytes));
        None
    }

    pub(in crate::engine) fn on_saved(&mut self) -> (Ticket, DiskOperation) {
        let (_, ticket, operation) = self.held.pop_front().expect("what was saved was asked for");
        self.saved.mark(operation.changed_data().expect("nothing else is held"));
        (ticket, operation)
    }

    pub(in crate::engine) fn submit_command(&mut self, id: RequestId, command: CommandKind) {
        self.pending_requests.insert(id);
        self.send(ImageJob::Command(id, command));
    }

    fn send(&self, job: ImageJob) {
        // If the thread has exited, it has already reported why.
        let _ = self.jobs.send(job);
    }
}

/// An error of the scratch file, which has no name of its own.
fn in_directory(scratch_spec: &UndoSpec, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", scratch_spec.state_directory.display()))
}

/// Expands a byte range to granule boundaries, clamped to `end`.
fn whole_granules(bytes: Range<u64>, end: u64) -> Range<u64> {
    (bytes.start - bytes.start % GRANULE_BYTES).min(end)..bytes.end.next_multiple_of(GRANULE_BYTES).min(end)
}

/// The state of the thread that saves and reads an image's data.
struct ImageWorker {
    source: ImageSource,
    scratch: File,
    scratch_bytes: u64,
    /// The saved granules by volume offset: scratch file offset and CRC, or `None` for zeroes. The file is never
    /// synced, so only the CRC can detect a lost write.
    saved: BTreeMap<u64, Option<(u64, u32)>>,
}

impl ImageWorker {
    fn new(source: ImageSource) -> io::Result<Self> {
        let mut options = File::options();
        let scratch = options
            .read(true)
            .write(true)
            .mode(0o600)
            .custom_flags(libc::O_TMPFILE)
            .open(&source.scratch_spec.state_directory)
            .map_err(|error| in_directory(&source.scratch_spec, &error))?;
        Ok(Self { source, scratch, scratch_bytes: 0, saved: BTreeMap::new() })
    }

    /// The thread's main loop. It alternates between all waiting writes and one read, so neither starves.
    fn run(mut self, queue: &mpsc::Receiver<ImageJob>, report: &impl Fn(ImageResult)) -> io::Result<()> {
        let (mut has_begun, mut saves, mut commands) = (false, VecDeque::new(), VecDeque::new());
        let mut saves_first = 0;
        loop {
            let has_work = has_begun && !(saves.is_empty() && commands.is_empty());
            match if has_work { queue.try_recv() } else { queue.recv().map_err(TryRecvError::from) } {
                Ok(ImageJob::Begin) => has_begun = true,
                Ok(ImageJob::Save(bytes)) => saves.push_back(bytes),
                Ok(ImageJob::Command(id, command)) => commands.push_back((id, command)),
                Err(TryRecvError::Disconnected) => return Ok(()),
                Err(TryRecvError::Empty) if saves_first > 0 => {
                    saves_first -= 1;
                    self.save(saves.pop_front().expect("they were counted"))?;
                    report(ImageResult::Saved);
                }
                Err(TryRecvError::Empty) => {
                    saves_first = saves.len();
                    if let Some((id, command)) = commands.pop_front() {
                        report(ImageResult::Replied(id, self.execute(command)?));
                    }
                }
            }
        }
    }

    fn save(&mut self, bytes: Range<u64>) -> io::Result<()> {
        let UndoSpec { state_directory, reserve_bytes, .. } = &self.source.scratch_spec;
        for start in bytes.clone().step_by(PIECE_BYTES as usize) {
            let piece = start..bytes.end.min(start + PIECE_BYTES);
            let granules = piece.clone().step_by(GRANULE_BYTES as usize);
            if granules.clone().all(|at| self.saved.contains_key(&at) || !self.source.needed.covers(at..at + 1)) {
                continue;
            }
            if self.source.disk.is_hole(&piece) {
                granules.for_each(|at| _ = self.saved.entry(at).or_default());
                continue;
            }
            if files::free_bytes(state_directory)? < reserve_bytes + PIECE_BYTES {
                return Err(io::Error::other(format!("{} has no space left", state_directory.display())));
            }
            for (at, granule) in granules.zip(self.read_disk(piece)?.chunks(GRANULE_BYTES as usize)) {
                let Entry::Vacant(entry) = self.saved.entry(at) else { continue };
                if entry.insert((!is_zero(granule)).then(|| (self.scratch_bytes, crc32c::crc32c(granule)))).is_some() {
                    self.scratch
                        .write_all_at(granule, self.scratch_bytes)
                        .map_err(|error| in_directory(&self.source.scratch_spec, &error))?;
                    self.scratch_bytes += GRANULE_BYTES;
                }
            }
        }
        Ok(())
    }

    fn execute(&self, command: CommandKind) -> io::Result<Reply> {
        match command {
            CommandKind::Read { offset, bytes } => self.read(offset..offset + u64::from(bytes)),
            CommandKind::BlockStatus(query) => Ok(self.status(&query)),
            // The export is read-only, so the remaining commands are no-ops.
            _ => Ok(Reply::Done),
        }
    }

    fn read(&self, bytes: Range<u64>) -> io::Result<Reply> {
        let whole = whole_granules(bytes.clone(), self.source.bytes);
        let is_kept = |at: u64| self.source.needed.within(at..whole.end.min(at + GRANULE_BYTES)).next().is_some();
        let granules = whole.clone().step_by(GRANULE_BYTES as usize);
        if !granules.clone().all(is_kept) {
            return Ok(Reply::Error(NbdErrno::EINVAL, "this image contains only the changed blocks (--since)".into()));
        }
        let mut buffer = self.read_disk(whole.clone())?;
        for (at, granule) in granules.zip(buffer.chunks_mut(GRANULE_BYTES as usize)) {
            let Some(saved) = self.saved.get(&at) else { continue };
            let Some((offset, sum)) = saved else {
                granule.fill(0);
                continue;
            };
            self.scratch.read_exact_at(granule, *offset)?;
            if crc32c::crc32c(granule) != *sum {
                return Err(io::Error::other(format!("the saved copy of byte {at} is corrupt")));
            }
        }
        let part = &buffer[(bytes.start - whole.start) as usize..(bytes.end - whole.start) as usize];
        // Copy a partial range, because a reply's memory is accounted by its length and not by the buffer behind it.
        Ok(Reply::Data(vec![if bytes == whole { buffer } else { self.source.pool.copy_of(part) }.freeze()]))
    }

    fn status(&self, query: &Query) -> Reply {
        let status = |&context: &Context| match context {
            Context::Bitmap { name, .. } => {
                Some(query.answer(context, self.source.changes.get(&CheckpointId(name))?.within(query.range.clone())))
            }
            Context::Allocation => Some(query.answer(context, self.holes(query).into_iter())),
            Context::Dirty => None,
        };
        let unknown = || Reply::Error(NbdErrno::EINVAL, "the image has no such context".into());
        query.contexts.iter().map(status).collect::<Option<_>>().map_or_else(unknown, Reply::Status)
    }

    /// Returns the disk's holes in the queried range, limited to granules where the disk still holds the image's data.
    fn holes(&self, query: &Query) -> Vec<Range<u64>> {
        let found =
            holes::find(self.source.disk.descriptor(), query.range.clone(), query.extents_max).unwrap_or_default();
        let mut holes = Vec::new();
        for Range { mut start, end } in found.into_iter().flat_map(|hole| self.source.needed.within(hole)) {
            for (&at, _) in self.saved.range(start - start % GRANULE_BYTES..end) {
                holes.extend((start < at).then_some(start..at));
                start = at + GRANULE_BYTES;
            }
            holes.extend((start < end).then_some(start..end));
        }
        holes
    }

    fn read_disk(&self, bytes: Range<u64>) -> io::Result<AlignedBuffer> {
        let length = (bytes.end - bytes.start) as usize;
        // The volume may end within a block of its store.
        let mut buffer = self.source.pool.take(length.next_multiple_of(self.source.disk.offset_alignment() as usize));
        self.source.disk.read_at(&mut buffer, bytes.start).map_err(io::Error::other)?;
        buffer.resize(length);
        Ok(buffer)
    }
}

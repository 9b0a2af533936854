//! A checkpoint's point-in-time image, kept by copy-before-write: data that a write would replace is first copied to an
//! unnamed scratch file.
//!
//! ```text
//!   a write ── needed and not saved? ──► held ──► thread: disk ─► scratch file ──► to the disk
//!   a read  ────────────────────────────────────► thread: the disk, overlaid with the saved data
//! ```
//!
//! `copy_before_write` holds the writes, and `replica::disk::checkpoints` tracks the changes since a checkpoint.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};

use shimai_io::buffer::AlignedBuffer;
use shimai_io::{files, holes};
use shimai_model::ids::{CheckpointId, Ticket};
use shimai_model::zeroes::is_zero;
use shimai_nbd::session::CommandKind;
use shimai_nbd::status::{Context, Query};
use shimai_nbd::{NbdErrno, Reply};
use shimai_replica::checkpoints::{Changes, GRANULE_BYTES};

use super::checked_disk::CheckedDisk;
use super::copy_before_write::{Image, ImageResult, ImageStore, PIECE_BYTES, whole_granules};
use crate::specification::UndoSpec;

/// The inputs for creating a checkpoint image.
pub(crate) struct ImageSource {
    pub(crate) disk: CheckedDisk,
    pub(crate) bytes: u64,
    /// The blocks that had changed since each earlier checkpoint.
    pub(crate) changes: BTreeMap<CheckpointId, Changes>,
    /// The blocks that the image must preserve, which are the only readable ones.
    pub(crate) needed: Changes,
    pub(crate) scratch_spec: UndoSpec,
}

/// Creates the image of one volume, and starts its thread.
pub(crate) fn begin(
    source: ImageSource,
    in_flight: BTreeSet<Ticket>,
    report: impl Fn(ImageResult) + Send + 'static,
) -> io::Result<Image> {
    Image::begin((source.bytes, source.needed.clone()), move || ImageWorker::new(source), in_flight, report)
}

/// An error of the scratch file, which has no name of its own.
fn in_directory(scratch_spec: &UndoSpec, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", scratch_spec.state_directory.display()))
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
        Ok(Reply::Data(vec![if bytes == whole { buffer } else { self.source.disk.pool.copy_of(part) }.freeze()]))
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
            holes::find(self.source.disk.file.descriptor(), query.range.clone(), query.extents_max).unwrap_or_default();
        let mut holes = Vec::new();
        for Range { mut start, end } in found.into_iter().flat_map(|hole| self.source.needed.within(hole)) {
            for (&at, _) in self.saved.range(start - start % GRANULE_BYTES..end) {
                holes.extend((start < at).then_some(start..at));
                start = at + GRANULE_BYTES;
            }
            holes.extend((start < end).then_some(start..end));
        }
        self.source.disk.allowed_holes(holes)
    }

    fn read_disk(&self, bytes: Range<u64>) -> io::Result<AlignedBuffer> {
        let is_stable =
            |at: u64| self.source.needed.covers(at..at + 1) && !self.saved.contains_key(&(at - at % GRANULE_BYTES));
        self.source.disk.read_and_heal(&bytes, is_stable, &mut true)?.undamaged()
    }
}

impl ImageStore for ImageWorker {
    fn save(&mut self, piece: Range<u64>) -> io::Result<bool> {
        let UndoSpec { state_directory, reserve_bytes, .. } = &self.source.scratch_spec;
        let granules = piece.clone().step_by(GRANULE_BYTES as usize);
        if granules.clone().all(|at| self.saved.contains_key(&at) || !self.source.needed.covers(at..at + 1)) {
            return Ok(false);
        }
        if self.source.disk.is_hole(&piece) {
            granules.for_each(|at| _ = self.saved.entry(at).or_default());
            return Ok(false);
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
        Ok(true)
    }

    fn execute(&mut self, command: CommandKind) -> io::Result<Reply> {
        match command {
            CommandKind::Read { offset, bytes } => self.read(offset..offset + u64::from(bytes)),
            CommandKind::BlockStatus(query) => Ok(self.status(&query)),
            // The export is read-only, so the remaining commands are no-ops.
            _ => Ok(Reply::Done),
        }
    }
}

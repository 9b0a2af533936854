//! Takes a snapshot outside a thin pool: clones or copies the volume to the snapshot's disk while writes continue.
//!
//! The old data of a held write goes straight to its place on that disk, so no scratch space is needed.
//!
//! A reflink blocks all writes to the file while it handles each extent, so the volume is cloned in ranges of few extents.
//! After a clone has failed, the rest is copied.
//!
//! Invariant: each granule is copied once, before the first write to it.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use shimai_checksums::{Anchor, Entry};
use shimai_io::block_file::{BlockFile, Mode};
use shimai_io::reflink;
use shimai_model::ids::Ticket;
use shimai_model::zeroes::is_zero;
use shimai_nbd::Reply;
use shimai_nbd::session::CommandKind;
use shimai_replica::checkpoints::{Changes, GRANULE_BYTES};

use super::checked_disk::{CheckedData, CheckedDisk};
use super::copy_before_write::{Image, ImageResult, ImageStore, PIECE_BYTES};
use super::copy_position::CopyPosition;
use super::snapshot_table::SnapshotTable;

/// The most that one reflink covers, however few extents that has.
const CLONE_BYTES_MAX: u64 = 256 << 20;

/// The most regions of the checksum table that one step skips. Held writes wait meanwhile.
const HOLE_REGIONS_MAX: u64 = 8;

/// The disk that receives a copy of a volume.
#[derive(Debug)]
pub struct CopyTarget {
    /// Distinguishes this copy from others of the same volume.
    pub id: u64,
    pub path: PathBuf,
    /// The amount to copy. The disk must be at least that large, rounded up to its block size.
    pub bytes: u64,
    /// Whether the disk reads as zeroes, so that zeroes need not be written.
    pub is_zeroed: bool,
    /// Whether the disk is a sparse file that may share the extents of the volume.
    pub may_clone: bool,
    /// The checksum table to write on the disk. The caller stores the anchor afterwards.
    pub table: Option<Anchor>,
    /// The offset below which everything is copied.
    pub progress: Arc<AtomicU64>,
}

/// Starts the copy. It ends with `ImageResult::Complete`; the caller then syncs the target.
pub(crate) fn begin(
    disk: CheckedDisk,
    target: CopyTarget,
    in_flight: BTreeSet<Ticket>,
    report: impl Fn(ImageResult) + Send + 'static,
) -> io::Result<Image> {
    let everything = (target.bytes, Changes::new(0));
    let progress = Arc::clone(&target.progress);
    let open = move || {
        // Direct I/O, because a held write must not wait for the kernel to throttle dirty pages.
        let file = BlockFile::open(&target.path, Mode { direct: true, ..Mode::default() }).map_err(io::Error::other)?;
        Ok(SnapshotCopy::new(disk, file, target))
    };
    Ok(Image::begin(everything, open, in_flight, report)?.with_progress(progress))
}

struct SnapshotCopy {
    disk: CheckedDisk,
    table: Option<SnapshotTable>,
    /// False once healing has taken too long. A block that is not healed keeps its entry, and so stays damaged.
    may_heal: bool,
    target: CopyTarget,
    file: BlockFile,
    copied: CopyPosition,
}

/// Clones a range that is not empty. Returns false if it must be copied.
fn try_clone(disk: &BlockFile, file: &BlockFile, target: &mut CopyTarget, bytes: &Range<u64>) -> bool {
    if target.may_clone
        && let Err(error) = reflink::clone_range(disk.descriptor().as_fd(), file.descriptor().as_fd(), bytes)
    {
        tracing::info!("cannot clone {}, so its snapshot is copied: {error}", disk.path().display());
        target.may_clone = false;
    }
    target.may_clone
}

impl SnapshotCopy {
    fn new(disk: CheckedDisk, file: BlockFile, target: CopyTarget) -> Self {
        let table = target.table.map(SnapshotTable::new);
        Self { disk, table, may_heal: true, copied: CopyPosition::new(target.bytes), target, file }
    }

    /// The end of a range from the position on that has few extents and no copied granule. `None` if it is no longer than a
    /// piece, or cannot be cloned.
    fn long_clone_end(&self) -> Option<u64> {
        let start = Some(self.copied.position).filter(|_| self.target.may_clone)?;
        let end = self.target.bytes.min(start + CLONE_BYTES_MAX);
        let end = self.copied.missing(start..end).into_iter().next().filter(|missing| missing.start == start)?.end;
        let end = reflink::short_clone_end(self.disk.file.descriptor().as_fd(), &(start..end)).ok()?;
        let end = end - end % GRANULE_BYTES;
        (end > start + PIECE_BYTES).then_some(end)
    }

    fn record(&mut self, bytes: &Range<u64>, entries: Vec<Entry>) {
        if let Some(table) = &mut self.table {
            table.record(bytes, entries);
        }
    }

    /// Clones a missing range with its entries. Returns false if it must be copied.
    fn clone_range(&mut self, bytes: &Range<u64>) -> io::Result<bool> {
        if self.target.may_clone {
            let entries = self.disk.entries(bytes)?;
            if try_clone(&self.disk.file, &self.file, &mut self.target, bytes) {
                self.record(bytes, entries);
            }
        }
        Ok(self.target.may_clone)
    }

    /// Records the entries of a hole, whose data needs no copy.
    fn skip_hole(&mut self, hole: Range<u64>) -> io::Result<()> {
        let Some(size) = self.table.as_ref().map(SnapshotTable::region_bytes) else { return Ok(()) };
        for mut missing in self.copied.missing(hole) {
            while !missing.is_empty() {
                // A blank region needs only one entry.
                let part = missing.start..missing.end.min((missing.start + 1).next_multiple_of(size));
                self.record(&part, self.disk.entries(&part)?);
                missing.start = part.end;
            }
        }
        Ok(())
    }

    /// The end of the hole that contains `piece`, as far as one step may skip it.
    fn hole_end(&self, piece: &Range<u64>) -> io::Result<u64> {
        let most =
            self.table.as_ref().map_or(u64::MAX, |it| piece.end.next_multiple_of(HOLE_REGIONS_MAX * it.region_bytes()));
        self.disk.hole_end(piece, most.min(self.target.bytes))
    }

    /// Copies the granules of `piece` that are not copied yet. Returns whether that took any I/O.
    fn copy_missing(&mut self, piece: Range<u64>, may_heal: &mut bool) -> io::Result<bool> {
        let mut has_read = false;
        for missing in self.copied.missing(piece) {
            if self.target.is_zeroed && self.disk.is_hole(&missing) {
                self.skip_hole(missing)?;
                continue;
            }
            has_read = true;
            if self.clone_range(&missing)? {
                continue;
            }
            let CheckedData { data: mut buffer, entries, .. } =
                self.disk.read_and_heal(&missing, |_| true, may_heal)?;
            self.record(&missing, entries);
            if self.target.is_zeroed && is_zero(&buffer) {
                continue;
            }
            let length = buffer.len().next_multiple_of(self.file.offset_alignment() as usize);
            if length > buffer.len() {
                let mut padded = self.disk.pool.take_zeroed(length);
                padded[..buffer.len()].copy_from_slice(&buffer);
                buffer = padded;
            }
            self.file.write_at(&buffer, missing.start).map_err(io::Error::other)?;
        }
        Ok(has_read)
    }
}

impl ImageStore for SnapshotCopy {
    fn save(&mut self, piece: Range<u64>) -> io::Result<bool> {
        // The held write has the range lock that healing would need.
        let has_read = self.copy_missing(piece.clone(), &mut false)?;
        self.copied.mark_ahead(piece);
        Ok(has_read)
    }

    fn execute(&mut self, _: CommandKind) -> io::Result<Reply> {
        unreachable!("an unfinished snapshot is not exported")
    }

    fn saves_everything(&self) -> bool {
        true
    }

    fn save_next(&mut self, piece_bytes: u64) -> io::Result<bool> {
        let bytes = self.target.bytes;
        let piece = self.copied.position..bytes.min(self.copied.position + piece_bytes);
        self.copied.position = if self.target.is_zeroed && self.disk.is_hole(&piece) {
            // A granule in the hole was either copied before it was trimmed, or has been a hole all along.
            let end = self.hole_end(&piece)?;
            self.skip_hole(piece.start..end)?;
            end
        } else if let Some(end) = self.long_clone_end()
            && self.clone_range(&(piece.start..end))?
        {
            end
        } else {
            let mut may_heal = self.may_heal;
            self.copy_missing(piece.clone(), &mut may_heal)?;
            self.may_heal = may_heal;
            piece.end
        };
        for (offset, bytes) in self.table.iter_mut().flat_map(|table| table.take_writes(self.copied.position == bytes))
        {
            self.file.write_at(&self.disk.pool.copy_of(&bytes), offset).map_err(io::Error::other)?;
        }
        self.target.progress.store(self.copied.position, Ordering::Release);
        Ok(self.copied.position < bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use proptest::prelude::*;
    use shimai_io::buffer::BufferPool;

    use super::super::copy_before_write::whole_granules;
    use super::*;

    /// The volume ends inside a granule.
    const BYTES: u64 = 5 * PIECE_BYTES + 4096;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn copy_has_the_old_data_whatever_is_written_meanwhile(
            old in prop::collection::vec((0..BYTES, 1..PIECE_BYTES), 0..4),
            writes in prop::collection::vec((0..BYTES, 1..PIECE_BYTES / 2, any::<bool>()), 0..12),
            is_zeroed: bool,
            may_clone: bool,
        ) {
            let directory = tempfile::tempdir().unwrap();
            let [source, path] = ["disk", "copy"].map(|name| directory.path().join(name));
            let volume = std::fs::File::create(&source).unwrap();
            volume.set_len(BYTES).unwrap();
            let write = |at: u64, bytes: u64, byte| volume.write_all_at(&vec![byte; bytes.min(BYTES - at) as usize], at);
            old.into_iter().for_each(|(at, bytes)| write(at, bytes, 1).unwrap());
            let expected = std::fs::read(&source).unwrap();
            std::fs::write(&path, vec![if is_zeroed { 0 } else { 9 }; BYTES as usize]).unwrap();
            let [disk, file] = [&source, &path].map(|path| BlockFile::open(path, Mode::default()).unwrap());
            // On a file system without reflinks, the first clone fails.
            let may_clone = may_clone && is_zeroed;
            let progress = Arc::default();
            let target = CopyTarget { id: 1, path: path.clone(), bytes: BYTES, is_zeroed, may_clone, table: None, progress };
            let mut copy = SnapshotCopy::new(CheckedDisk::new(disk, BufferPool::new()), file, target);
            for (at, bytes, continues) in writes {
                copy.save(whole_granules(at..at + bytes, BYTES)).unwrap();
                write(at, bytes, 2).unwrap();
                if continues {
                    copy.save_next(3 * GRANULE_BYTES).unwrap();
                }
            }
            while copy.save_next(PIECE_BYTES).unwrap() {}
            prop_assert!(std::fs::read(&path).unwrap() == expected);
        }
    }
}

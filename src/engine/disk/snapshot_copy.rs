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

use super::copy_before_write::{Image, ImageResult, ImageStore, PIECE_BYTES, read_disk};
use crate::io::block_file::{BlockFile, Mode};
use crate::io::buffer::BufferPool;
use crate::io::reflink;
use crate::model::ids::Ticket;
use crate::model::zeroes::is_zero;
use crate::nbd::Reply;
use crate::nbd::session::CommandKind;
use crate::replica::checkpoints::{Changes, GRANULE_BYTES};

/// The most that one reflink covers, however few extents that has.
const CLONE_BYTES_MAX: u64 = 256 << 20;

/// The disk that receives a copy of a volume.
#[derive(Debug)]
pub(crate) struct CopyTarget {
    /// Distinguishes this copy from others of the same volume.
    pub(crate) id: u64,
    pub(crate) path: PathBuf,
    /// The amount to copy. The disk must be at least that large, rounded up to its block size.
    pub(crate) bytes: u64,
    /// Whether the disk reads as zeroes, so that zeroes need not be written.
    pub(crate) is_zeroed: bool,
    /// Whether the disk is a sparse file that may share the extents of the volume.
    pub(crate) may_clone: bool,
    /// The offset below which everything is copied.
    pub(crate) progress: Arc<AtomicU64>,
}

/// Starts the copy. It ends with `ImageResult::Complete`; the caller then syncs the target.
pub(in crate::engine) fn begin(
    (disk, pool): (BlockFile, BufferPool),
    target: CopyTarget,
    in_flight: BTreeSet<Ticket>,
    report: impl Fn(ImageResult) + Send + 'static,
) -> io::Result<Image> {
    let everything = (target.bytes, Changes::new(0));
    let open = move || {
        // Direct I/O, because a held write must not wait for the kernel to throttle dirty pages.
        let file = BlockFile::open(&target.path, Mode { direct: true, ..Mode::default() }).map_err(io::Error::other)?;
        Ok(SnapshotCopy { disk, pool, file, copied_ahead: Changes::new(target.bytes), position: 0, target })
    };
    Image::begin(everything, open, in_flight, report)
}

struct SnapshotCopy {
    disk: BlockFile,
    pool: BufferPool,
    target: CopyTarget,
    file: BlockFile,
    /// Everything below this offset is copied.
    position: u64,
    /// The granules beyond `position` that were copied for a write.
    copied_ahead: Changes,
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
    /// Clones a range from `position` on that has few extents and no copied granule. Returns its end, or `None` if it is
    /// no longer than a piece or the clone has failed.
    fn clone_long_range(&mut self) -> Option<u64> {
        let start = Some(self.position).filter(|_| self.target.may_clone)?;
        let end = self.target.bytes.min(start + CLONE_BYTES_MAX);
        let end = self.copied_ahead.within(start..end).next().map_or(end, |copied| copied.start);
        let end = reflink::short_clone_end(self.disk.descriptor().as_fd(), &(start..end)).ok()?;
        let end = end - end % GRANULE_BYTES;
        (end > start + PIECE_BYTES && try_clone(&self.disk, &self.file, &mut self.target, &(start..end))).then_some(end)
    }

    /// Copies the granules of `piece` that are not copied yet. Returns whether that took any I/O.
    fn copy_missing(&mut self, piece: Range<u64>) -> io::Result<bool> {
        let (mut start, end) = (piece.start.max(self.position).min(piece.end), piece.end);
        let mut has_read = false;
        for copied in self.copied_ahead.within(start..end).chain(std::iter::once(end..end)) {
            let missing = start..copied.start;
            start = copied.end;
            if missing.is_empty() || self.target.is_zeroed && self.disk.is_hole(&missing) {
                continue;
            }
            has_read = true;
            if try_clone(&self.disk, &self.file, &mut self.target, &missing) {
                continue;
            }
            let mut buffer = read_disk(&self.disk, &self.pool, missing.clone())?;
            if self.target.is_zeroed && is_zero(&buffer) {
                continue;
            }
            let length = buffer.len().next_multiple_of(self.file.offset_alignment() as usize);
            if length > buffer.len() {
                let mut padded = self.pool.take_zeroed(length);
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
        let has_read = self.copy_missing(piece.clone())?;
        self.copied_ahead.mark(piece);
        Ok(has_read)
    }

    fn execute(&mut self, _: CommandKind) -> io::Result<Reply> {
        unreachable!("an unfinished snapshot is not exported")
    }

    fn saves_everything(&self) -> bool {
        true
    }

    fn save_next(&mut self) -> io::Result<bool> {
        let bytes = self.target.bytes;
        let piece = self.position..bytes.min(self.position + PIECE_BYTES);
        self.position = if self.target.is_zeroed && self.disk.is_hole(&piece) {
            // A granule in the hole was either copied before it was trimmed, or has been a hole all along.
            let data = self.disk.next_data(piece.end).map_err(io::Error::other)?;
            data.map_or(bytes, |data| data.start - data.start % GRANULE_BYTES).clamp(piece.end, bytes)
        } else if let Some(end) = self.clone_long_range() {
            end
        } else {
            self.copy_missing(piece.clone())?;
            piece.end
        };
        self.target.progress.store(self.position, Ordering::Relaxed);
        Ok(self.position < bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use proptest::prelude::*;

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
            let (may_clone, progress) = (may_clone && is_zeroed, Arc::default());
            let target = CopyTarget { id: 1, path: path.clone(), bytes: BYTES, is_zeroed, may_clone, progress };
            let (pool, copied_ahead) = (BufferPool::new(), Changes::new(BYTES));
            let mut copy = SnapshotCopy { disk, pool, target, file, position: 0, copied_ahead };
            for (at, bytes, continues) in writes {
                copy.save(whole_granules(at..at + bytes, BYTES)).unwrap();
                write(at, bytes, 2).unwrap();
                if continues {
                    copy.save_next().unwrap();
                }
            }
            while copy.save_next().unwrap() {}
            prop_assert!(std::fs::read(&path).unwrap() == expected);
        }
    }
}

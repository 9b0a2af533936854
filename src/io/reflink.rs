//! Reflinks: files that share extents until one of them is written. XFS and Btrfs support them, ext4 does not.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use super::extents::{EXTENT_LAST, EXTENT_SHARED, EXTENTS_PER_CALL, map_extents};

mod calls {
    nix::ioctl_write_ptr!(clone_range, 0x94, 13, libc::file_clone_range);
}

/// Makes the first `bytes` of `target` share the extents of `source`. With 0 bytes, it clones the whole file.
///
/// # Errors
/// The file system has no reflinks, the files are on different file systems, or `bytes` is not a multiple of the block
/// size.
pub fn clone(source: &File, target: &File, bytes: u64) -> io::Result<()> {
    clone_range(source.as_fd(), target.as_fd(), &(0..bytes))
}

/// Like [`clone`], for the same range of both files. An empty range reaches to the end of `source`.
///
/// Writes to both files wait meanwhile, for a time that grows with the number of extents. See [`short_clone_end`].
///
/// # Errors
/// As for [`clone`]. A part of the range may have been cloned.
pub fn clone_range(source: BorrowedFd<'_>, target: BorrowedFd<'_>, bytes: &Range<u64>) -> io::Result<()> {
    let src_fd = source.as_raw_fd().into();
    let src_length = bytes.end - bytes.start;
    let range = libc::file_clone_range { src_fd, src_offset: bytes.start, src_length, dest_offset: bytes.start };
    // SAFETY: the kernel reads one `file_clone_range`, which lives until the call returns, and so do both descriptors.
    unsafe { calls::clone_range(target.as_raw_fd(), &raw const range) }?;
    Ok(())
}

/// Whether files in `directory` can be cloned. It tries that with two unnamed files, so it leaves nothing behind.
#[must_use]
pub fn is_supported(directory: &Path) -> bool {
    let unnamed = || File::options().read(true).write(true).custom_flags(libc::O_TMPFILE).mode(0o600).open(directory);
    unnamed().and_then(|source| clone(&source, &unnamed()?, 0)).is_ok()
}

/// The number of bytes that `file` shares with other files. Overwriting them takes that much new space.
///
/// # Errors
/// The file system cannot list extents.
pub fn shared_bytes(file: &File) -> io::Result<u64> {
    let mut shared = 0;
    visit_shared(file, |range| shared += range.end - range.start).map(|()| shared)
}

/// Calls `visit` with each range of the file system's device that `file` shares with other files.
///
/// # Errors
/// The file system cannot list extents.
pub fn visit_shared(file: &File, mut visit: impl FnMut(Range<u64>)) -> io::Result<()> {
    let mut start = 0;
    loop {
        let map = map_extents(file.as_fd(), &(start..u64::MAX), 0)?;
        let extents = map.extents();
        let shared = extents.iter().filter(|it| it.flags & EXTENT_SHARED != 0);
        shared.for_each(|it| visit(it.physical..it.physical + it.length));
        match extents.last() {
            Some(last) if last.flags & EXTENT_LAST == 0 && last.length > 0 => start = last.logical + last.length,
            _ => return Ok(()),
        }
    }
}

/// The offset up to which a range has at most 256 extents, which take a few milliseconds to clone.
///
/// # Errors
/// The file system cannot list extents, or the range is empty.
pub fn short_clone_end(file: BorrowedFd<'_>, bytes: &Range<u64>) -> io::Result<u64> {
    let map = map_extents(file, bytes, 0)?;
    let last = map.extents().get(EXTENTS_PER_CALL - 1);
    Ok(last.map_or(bytes.end, |last| bytes.end.min(last.logical + last.length)))
}

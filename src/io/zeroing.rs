//! Zeroes a range of a store on which `fallocate` would allocate or release the wrong space.
//!
//! Invariant: each byte of the range is in a hole, was read as zero, or was written as zero. A discard proves nothing,
//! because dm-thin reports success for one that it drops under contention or with read-only metadata.

use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd};

use nix::errno::Errno;
use nix::sys::uio::{pread, pwrite};
use nix::unistd::Whence;
use shimai_model::zeroes::is_zero;

use super::buffer::BufferPool;
use super::descriptor::{Descriptor, DescriptorKind, checked};
use super::extents::{EXTENT_LAST, EXTENT_UNWRITTEN, FLAG_SYNC, map_extents};
use super::{geometry, holes};

/// The ioctl that discards a range of a block device: `_IO(0x12, 119)` of linux/fs.h.
pub(crate) const BLKDISCARD: libc::Ioctl = 0x1277;

/// The aligned unit that is written if it has data. Every chunk size of dm-thin is a multiple of it.
const UNIT_BYTES: u64 = 64 << 10;
/// The most that is read at once.
const PIECE_BYTES: u64 = 1 << 20;

/// How a store zeroes a range, if punching a hole is wrong or impossible there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Zeroing {
    /// A thin volume. Whole chunks of `discard_unit` bytes are discarded, and the remaining data is overwritten.
    Thin { discard_unit: Option<u64> },
    /// A preallocated file. Its extents are marked as unwritten, or else its data is overwritten.
    Preallocated,
    /// A preallocated file whose data is always overwritten.
    InPlace,
}

/// Discards a range of a block device. It blocks.
pub(crate) fn discard(file: &Descriptor, offset: u64, len: u64) -> io::Result<()> {
    let range = [offset, len];
    // SAFETY: the ioctl reads two 64-bit numbers during the call.
    checked(unsafe { libc::ioctl(file.as_raw_fd(), BLKDISCARD, range.as_ptr()) }).map(drop)
}

/// Makes a range read as zeroes, and writes only to the units that have other data. It blocks.
pub(crate) fn overwrite_data(file: &Descriptor, range: Range<u64>, buffers: &BufferPool) -> io::Result<()> {
    if let Some(Zeroing::Thin { discard_unit: Some(unit) }) = file.zeroing() {
        let start = range.start.next_multiple_of(unit);
        let end = range.end - range.end % unit;
        if start < end {
            // After a failure the data is still there, and is overwritten below.
            let _ = discard(file, start, end - start);
        }
    }
    let mut at = range.start;
    while at < range.end {
        // A seek can scan far beyond the range, so a short range is read instead.
        if file.kind() == DescriptorKind::File && range.end - at > PIECE_BYTES {
            let Some(data) = holes::seek(file, at, Whence::SeekData)?.filter(|data| *data < range.end) else { break };
            at = at.max(data - data % UNIT_BYTES);
        }
        let piece = at..range.end.min((at + 1).next_multiple_of(PIECE_BYTES));
        let mut buffer = buffers.take((piece.end - at) as usize);
        // A piece that cannot be read is written, which also repairs a bad sector.
        let is_read = pread(file, &mut buffer, at.cast_signed()) == Ok(buffer.len());
        for run in if is_read { runs_with_data(&buffer, at) } else { vec![piece.clone()] } {
            write_all(file, &buffers.take_zeroed((run.end - run.start) as usize), run.start)?;
        }
        at = piece.end;
    }
    Ok(())
}

/// Writes `zeroes` over the first unwritten extents of a range, which changes neither contents nor size. It blocks.
pub(crate) fn fill_unwritten(file: &Descriptor, range: Range<u64>, zeroes: &[u8]) -> io::Result<()> {
    // An extent is still unwritten while its data is in a dirty page, where even a direct write can leave it.
    let map = map_extents(file.as_fd(), &range, FLAG_SYNC)?;
    // Space can be reserved beyond the end of the file.
    let end = range.end.min(geometry::size_of(file)?);
    // Any other flag excludes an extent. A shared one, for example, would take new space.
    for extent in map.extents().iter().filter(|it| it.flags & !EXTENT_LAST == EXTENT_UNWRITTEN) {
        let end = end.min(extent.logical + extent.length);
        for at in (range.start.max(extent.logical)..end).step_by(zeroes.len()) {
            write_all(file, &zeroes[..zeroes.len().min((end - at) as usize)], at)?;
        }
    }
    Ok(())
}

/// The runs of adjacent units that are not all zeroes. `bytes` were read at `offset`.
fn runs_with_data(mut bytes: &[u8], mut offset: u64) -> Vec<Range<u64>> {
    let mut runs: Vec<Range<u64>> = Vec::new();
    while !bytes.is_empty() {
        let (unit, rest) = bytes.split_at(bytes.len().min((UNIT_BYTES - offset % UNIT_BYTES) as usize));
        let end = offset + unit.len() as u64;
        match runs.last_mut() {
            _ if is_zero(unit) => {}
            Some(last) if last.end == offset => last.end = end,
            _ => runs.push(offset..end),
        }
        (bytes, offset) = (rest, end);
    }
    runs
}

fn write_all(file: &Descriptor, mut bytes: &[u8], mut offset: u64) -> io::Result<()> {
    while !bytes.is_empty() {
        match pwrite(file, bytes, offset.cast_signed()) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(count) => (bytes, offset) = (&bytes[count..], offset + count as u64),
            Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(())
}

//! Copies the data of one disk into a new one, for pools that cannot share it.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use nix::errno::Errno;
use nix::unistd::{Whence, lseek};

use super::{MIB, PoolError, WriteBudget, failed};

/// The number of bytes written between two flushes. A large backlog would delay the cluster log on the same disk.
const UNFLUSHED_BYTES_MAX: u64 = 32 * MIB;

/// Copies the first `bytes` of `source` to `target`. If the target `reads_zeroes`, zeroes are not written.
pub(super) fn copy(
    source: &Path,
    target: &Path,
    bytes: u64,
    reads_zeroes: bool,
    mut budget: WriteBudget<'_>,
    progress: &dyn Fn(u64) -> bool,
) -> Result<(), PoolError> {
    let reader = File::open(source).map_err(failed("open", source))?;
    let writer = File::options().write(true).open(target).map_err(failed("open", target))?;
    // Without this check, the missing end of a truncated file would look like a hole.
    reader.read_exact_at(&mut [0], bytes.saturating_sub(1)).map_err(failed("read", source))?;
    let (mut buffer, zeroes) = (vec![0; MIB as usize], vec![0; MIB as usize]);
    let (mut offset, mut unflushed) = (0, 0);
    while offset < bytes {
        if !progress(offset) {
            return Err(PoolError::CopyCancelled(target.to_owned()));
        }
        if reads_zeroes {
            offset = next_data(&reader, offset).map_or(bytes, |data| data.min(bytes));
        }
        let piece = &mut buffer[..MIB.min(bytes - offset) as usize];
        reader.read_exact_at(piece, offset).map_err(failed("read", source))?;
        if !reads_zeroes || *piece != zeroes[..piece.len()] {
            budget.take(&writer, target, piece.len() as u64)?;
            writer.write_all_at(piece, offset).map_err(failed("write", target))?;
            unflushed += piece.len() as u64;
        }
        offset += piece.len() as u64;
        if unflushed >= UNFLUSHED_BYTES_MAX {
            writer.sync_data().map_err(failed("write", target))?;
            unflushed = 0;
        }
    }
    writer.sync_data().map_err(failed("write", target))
}

/// Writes durable zeroes to a range of `target`.
pub(super) fn zero(
    target: &Path,
    range: Range<u64>,
    mut budget: WriteBudget<'_>,
    progress: &dyn Fn(u64) -> bool,
) -> Result<(), PoolError> {
    let writer = File::options().write(true).open(target).map_err(failed("open", target))?;
    let zeroes = vec![0; UNFLUSHED_BYTES_MAX as usize];
    for offset in range.clone().step_by(zeroes.len()) {
        if !progress(offset) {
            return Err(PoolError::CopyCancelled(target.to_owned()));
        }
        let piece = &zeroes[..UNFLUSHED_BYTES_MAX.min(range.end - offset) as usize];
        budget.take(&writer, target, piece.len() as u64)?;
        writer.write_all_at(piece, offset).and_then(|()| writer.sync_data()).map_err(failed("write", target))?;
    }
    Ok(())
}

/// The first offset from `offset` on that is not in a hole, or `None` if only a hole follows.
fn next_data(file: &File, offset: u64) -> Option<u64> {
    match lseek(file, offset.cast_signed(), Whence::SeekData) {
        Ok(data) => Some(data.cast_unsigned()),
        Err(Errno::ENXIO) => None,
        // Block devices do not report holes.
        Err(_) => Some(offset),
    }
}

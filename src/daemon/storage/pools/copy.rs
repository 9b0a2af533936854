//! Copies the data of one disk into a new one, for pools that cannot share it.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use nix::fcntl::{FallocateFlags, fallocate};
use shimai_model::zeroes::is_zero;
use shimai_snapshot_chain::Chain;

use super::{MIB, PoolError, WriteBudget, failed};

/// The number of bytes written between two flushes. A large backlog would delay the cluster log on the same disk.
const UNFLUSHED_BYTES_MAX: u64 = 32 * MIB;

/// Copies the part at the path `source` to `target`. If the target `reads_zeroes`, zeroes are not written.
pub(super) fn copy(
    (source, chain): (&Path, &Chain),
    target: &Path,
    reads_zeroes: bool,
    mut budget: WriteBudget<'_>,
    progress: &dyn Fn(u64) -> bool,
) -> Result<(), PoolError> {
    let writer = File::options().write(true).open(target).map_err(failed("open", target))?;
    let bytes = chain.bytes();
    let mut offset = 0;
    let mut unflushed = 0;
    while offset < bytes {
        if !progress(offset) {
            return Err(PoolError::CopyCancelled(target.to_owned()));
        }
        if reads_zeroes {
            offset = chain.next_data(offset).map_err(failed("read", source))?;
        }
        let piece = &chain.read(offset..bytes.min(offset + MIB)).map_err(failed("read", source))?;
        if !reads_zeroes || !is_zero(piece) {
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

/// Makes a range of `target` durably read as zeroes. A device that can zero a range itself receives no data.
pub(super) fn zero(
    target: &Path,
    range: Range<u64>,
    mut budget: WriteBudget<'_>,
    progress: &dyn Fn(u64) -> bool,
) -> Result<(), PoolError> {
    let writer = File::options().write(true).open(target).map_err(failed("open", target))?;
    for offset in range.clone().step_by(UNFLUSHED_BYTES_MAX as usize) {
        if !progress(offset) {
            return Err(PoolError::CopyCancelled(target.to_owned()));
        }
        let bytes = UNFLUSHED_BYTES_MAX.min(range.end - offset);
        budget.take(&writer, target, bytes)?;
        // On a block device this is BLKZEROOUT, which keeps the range allocated. The write reports any real error.
        if fallocate(&writer, FallocateFlags::FALLOC_FL_ZERO_RANGE, offset.cast_signed(), bytes.cast_signed()).is_err()
        {
            writer.write_all_at(&vec![0; bytes as usize], offset).map_err(failed("write", target))?;
        }
        writer.sync_data().map_err(failed("write", target))?;
    }
    Ok(())
}

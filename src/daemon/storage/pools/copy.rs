//! Copies the data of one disk into a new one, for pools that cannot share it.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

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
    let (mut offset, mut unflushed) = (0, 0);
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

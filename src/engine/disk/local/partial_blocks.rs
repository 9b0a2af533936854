//! Direct I/O on stores whose blocks are larger than a sector (4Kn disks).
//!
//! Clients and peers may address single sectors. A read is widened to whole blocks. A write or a discard is split into its
//! whole blocks and at most two [`Patch`]es, each of which reads a block, changes it and writes it back.
//!
//! Invariant: one job at a time patches a block. Other operations need no lock: a write of the whole block would overlap
//! the patch, which the machine rules out, and a read finds its own sectors unchanged.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use shimai_io::buffer::BufferPool;
use shimai_io::descriptor::Descriptor;
use shimai_io::ring::Operation;

/// The whole blocks that contain a range.
pub(super) fn widen(bytes: &Range<u64>, block_bytes: u64) -> Range<u64> {
    bytes.start - bytes.start % block_bytes..bytes.end.next_multiple_of(block_bytes)
}

/// Splits a range into its whole blocks, which may be none, and the parts before and after them.
pub(super) fn split(bytes: &Range<u64>, block_bytes: u64) -> (Range<u64>, impl Iterator<Item = Range<u64>> + use<>) {
    let start = bytes.start.next_multiple_of(block_bytes).min(bytes.end);
    let end = (bytes.end - bytes.end % block_bytes).max(start);
    (start..end, [bytes.start..start, end..bytes.end].into_iter().filter(|part| !part.is_empty()))
}

/// A change to a part of one block.
#[derive(Debug)]
pub(super) struct Patch {
    file: Descriptor,
    block: Range<u64>,
    offset: u64,
    bytes: Bytes,
    pub(super) stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The operation does not hold the block's lock yet.
    Unlocked,
    Reading,
    Writing,
}

impl Patch {
    pub(super) fn new(file: Descriptor, block_bytes: u64, offset: u64, bytes: Bytes) -> Self {
        Self { file, block: widen(&(offset..offset + 1), block_bytes), offset, bytes, stage: Stage::Unlocked }
    }

    /// The offset of the block.
    pub(super) fn block(&self) -> u64 {
        self.block.start
    }

    pub(super) fn begin_read(&mut self, pool: &BufferPool) -> Operation {
        self.stage = Stage::Reading;
        let buffer = pool.take((self.block.end - self.block.start) as usize);
        Operation::ReadAt { file: self.file.clone(), offset: self.block.start, buffer }
    }

    pub(super) fn begin_write(&mut self, old_block: &[u8], pool: &BufferPool) -> Operation {
        self.stage = Stage::Writing;
        let mut block = pool.copy_of(old_block);
        block[(self.offset - self.block.start) as usize..][..self.bytes.len()].copy_from_slice(&self.bytes);
        let file = self.file.clone();
        let pieces = block.freeze().into();
        Operation::WriteAt { file, offset: self.block.start, pieces, durable: false }
    }
}

/// The blocks that are being patched, by volume and offset, each with the jobs that wait for it. Metadata is written in
/// whole blocks, so these are blocks of the data store.
#[derive(Debug, Default)]
pub(super) struct BlockLocks(BTreeMap<(usize, u64), VecDeque<usize>>);

impl BlockLocks {
    /// Takes the lock, or queues the job and returns false.
    pub(super) fn lock(&mut self, volume: usize, block: u64, job: usize) -> bool {
        match self.0.entry((volume, block)) {
            Entry::Vacant(entry) => {
                entry.insert(VecDeque::new());
                true
            }
            Entry::Occupied(mut entry) => {
                entry.get_mut().push_back(job);
                false
            }
        }
    }

    /// Releases the lock. Returns the job that holds it next.
    pub(super) fn unlock(&mut self, volume: usize, block: u64) -> Option<usize> {
        let next = self.0.get_mut(&(volume, block))?.pop_front();
        if next.is_none() {
            self.0.remove(&(volume, block));
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_range_splits_into_whole_blocks_and_parts_of_single_blocks(first in 0..40_u64, sectors in 1..40_u64) {
            let bytes = first * 512..(first + sectors) * 512;
            let (whole, parts) = split(&bytes, 4096);
            prop_assert!(whole.is_empty() || widen(&whole, 4096) == whole);
            let mut pieces: Vec<_> = parts.collect();
            for part in &pieces {
                prop_assert!(part.end - part.start < 4096 && part.start / 4096 == (part.end - 1) / 4096);
            }
            pieces.push(whole);
            pieces.sort_by_key(|piece| piece.start);
            prop_assert!(pieces.into_iter().flatten().eq(bytes));
        }
    }
}

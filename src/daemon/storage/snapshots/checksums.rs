//! Gives a disk that was filled from a snapshot the snapshot's checksums, and checks its data against them.
//!
//! Invariants: entries are copied, never computed, so damage stays visible in the new disk. A disk without a table is
//! not finished while it has a damaged block.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use shimai_checksums::{Entry, ZERO_CRC, block_crc};
use shimai_cluster::catalog::Disk;
use shimai_engine::offline::{DiskImage, Entries, NewTable};
use shimai_model::units::BLOCK_BYTES;

use super::entries::{ENTRIES_MAX, NO_TABLE};
use super::part_reader::PartReader;
use super::transfer::TransferError;
use super::{healing, scrub_records};
use crate::storage::node::Node;
use crate::storage::pools::PoolError;

/// The checksums of a snapshot. All methods block.
pub(crate) struct SnapshotChecksums {
    node: Arc<Node>,
    /// A disk that identifies the snapshot.
    part: Disk,
    parts: PartReader,
    /// Whether the blocks whose checksums are lost count as bad. Otherwise they fail the build.
    gives_up_lost: bool,
}

/// A partial disk that has the data of a snapshot.
pub(crate) struct FilledDisk<'a> {
    pub(crate) path: &'a Path,
    /// The size of its data. What exceeds the snapshot reads as zeroes.
    pub(crate) size: u64,
    /// The blocks that have zeroes because no part could be read there.
    pub(crate) placeholders: &'a [u64],
    /// Whether its blocks are checked only when they are read, if it has a table. That keeps a reflink or a thin snapshot fast.
    pub(crate) defers_check: bool,
    /// Whether its table lists the blocks that stay damaged as bad. A volume reports those from its first attach on. A snapshot
    /// must not, because its healing rewrites only the data.
    pub(crate) lists_damage: bool,
    /// Whether a block may stay damaged only if every part has been asked for it.
    pub(crate) needs_every_part: bool,
    pub(crate) is_wanted: &'a dyn Fn() -> bool,
}

/// Fails if a disk without checksums has placeholders, because they would be served as data.
pub(crate) fn require_no_placeholders(placeholders: &[u64]) -> Result<(), TransferError> {
    placeholders.first().map_or(Ok(()), |block| Err(TransferError::BadBlock { offset: block * BLOCK_BYTES }))
}

/// Marks those placeholders among `blocks` as bad that no checksum would expose.
fn mark_placeholders(entries: &mut Entries, blocks: &Range<u64>, placeholders: &[u64]) {
    let Entries::Listed(list) = entries else { return };
    for block in placeholders.iter().filter(|block| blocks.contains(*block)) {
        list.resize((blocks.end - blocks.start) as usize, Entry::Unknown);
        let entry = &mut list[(block - blocks.start) as usize];
        if !matches!(entry, Entry::Sure(_)) {
            *entry = entry.after_read_error();
        }
    }
}

impl SnapshotChecksums {
    /// Returns `None` if the snapshot to which `part` belongs was taken without checksums.
    pub(crate) fn of(node: &Arc<Node>, part: &Disk, gives_up_lost: bool) -> Result<Option<Self>, TransferError> {
        let mut parts = PartReader::new(node, part)?;
        let has_table = parts.entries(0..1, gives_up_lost)? != NO_TABLE;
        Ok(has_table.then(|| Self { node: Arc::clone(node), part: part.clone(), parts, gives_up_lost }))
    }

    /// Whether a read or a scrub has left bad blocks in this node's part.
    pub(crate) fn has_known_damage(&self) -> bool {
        !scrub_records::of(&self.node, self.part.id).bad.is_empty()
    }

    /// One entry for each of `blocks`, from the first part that has them.
    pub(super) fn entries(&mut self, blocks: Range<u64>) -> Result<Entries, TransferError> {
        self.parts.entries(blocks, self.gives_up_lost)
    }

    /// The block in this byte range, from any part in which it has the checksum `expected`, or else from this node's copy.
    pub(super) fn find_block(&mut self, range: Range<u64>, expected: u32) -> Option<Vec<u8>> {
        let own = || healing::read_own_copy(&self.node, &self.part.volume, range.clone());
        self.parts.find_block(range.clone(), expected).or_else(|| own().filter(|data| block_crc(data) == expected))
    }

    /// Checks the disk, repairs it from any part, and writes its table if it is to have one.
    pub(crate) fn apply(mut self, disk: &FilledDisk<'_>, table: Option<NewTable>) -> Result<(), TransferError> {
        let applied = DiskImage::open(disk.path, self.parts.size).and_then(|image| match table {
            Some(table) => table.write_entries(&mut |blocks| self.checked_entries(disk, &image, blocks, true)),
            None => (0..image.blocks())
                .step_by(ENTRIES_MAX as usize)
                .try_for_each(|first| self.checked_entries(disk, &image, first..first + ENTRIES_MAX, false).map(drop)),
        });
        let failed = |source| PoolError::Io { action: "write", path: disk.path.to_owned(), source }.into();
        applied.map_err(|error| error.downcast::<TransferError>().unwrap_or_else(failed))
    }

    fn checked_entries(
        &mut self,
        disk: &FilledDisk<'_>,
        image: &DiskImage,
        blocks: Range<u64>,
        has_table: bool,
    ) -> io::Result<Entries> {
        if !(disk.is_wanted)() {
            return Err(io::Error::other(TransferError::Cancelled));
        }
        let below = |end: u64| blocks.start..end.clamp(blocks.start, blocks.end);
        let copied = below(image.blocks());
        let used = below(disk.size.div_ceil(BLOCK_BYTES));
        let mut entries = Entries::Zeroes;
        let mut damaged = Vec::new();
        if !copied.is_empty() {
            entries = self.entries(copied.clone()).map_err(io::Error::other)?;
            mark_placeholders(&mut entries, &copied, disk.placeholders);
            if !(disk.defers_check && has_table) {
                damaged = image.compare(copied.clone(), &entries)?;
            }
        }
        if !damaged.is_empty() {
            // This node's own part, if it has one, is the likely origin of the damage.
            healing::heal(&self.node, &self.part, &damaged.iter().map(|it| it.block).collect::<Vec<_>>());
            let left = image.repair(&damaged, &mut |range, expected| self.find_block(range, expected))?;
            if let Some(block) = left.first().filter(|_| !has_table) {
                return Err(io::Error::other(TransferError::BadBlock { offset: block.offset() }));
            }
            if disk.needs_every_part && !left.is_empty() {
                self.parts.require_all_replies().map_err(io::Error::other)?;
            }
            if disk.lists_damage && !left.is_empty() {
                let mut list = entries.to_list(copied.clone().count());
                for damaged in left {
                    let entry = &mut list[(damaged.block - copied.start) as usize];
                    *entry = entry.after_read_error();
                }
                entries = Entries::Listed(list);
            }
        }
        if entries == Entries::Zeroes && used == blocks {
            return Ok(entries);
        }
        let mut list = entries.to_list(copied.count());
        list.resize(used.count(), Entry::Sure(ZERO_CRC));
        Ok(Entries::Listed(list))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholder_without_a_sure_checksum_is_bad() {
        let mut entries = Entries::Listed(vec![Entry::Sure(1), Entry::Hint(2)]);
        mark_placeholders(&mut entries, &(10..14), &[9, 10, 11, 13, 14]);
        assert_eq!(entries, Entries::Listed(vec![Entry::Sure(1), Entry::Bad(0), Entry::Unknown, Entry::Bad(0)]));
    }
}

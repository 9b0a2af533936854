//! Builds the checksum table of a copied snapshot from the volume's entries, which arrive in any order.
//!
//! The entries are carried over and never recomputed, so that damage stays detectable.

use std::collections::BTreeMap;
use std::ops::Range;

use shimai_checksums::{Anchor, Entry, TableWriter, ZERO_CRC};
use shimai_model::units::BLOCK_BYTES;

/// The entries that a snapshot stores for the volume's `entries` of a range: one for each block, or a single one for all.
pub(super) fn carried_entries(bytes: &Range<u64>, mut entries: Vec<Entry>) -> Vec<Entry> {
    if entries.is_empty() {
        entries.push(Entry::Unknown);
    }
    if !bytes.end.is_multiple_of(BLOCK_BYTES) && !entries[entries.len() - 1].is_bad() {
        let length = (bytes.end - bytes.start).div_ceil(BLOCK_BYTES) as usize;
        entries.resize(length, entries[0]);
        // The checksum of a short last block includes bytes that are not copied.
        entries[length - 1] = Entry::Unknown;
    }
    if entries.iter().all(|entry| *entry == entries[0]) { vec![entries[0]] } else { entries }
}

pub(super) struct SnapshotTable {
    anchor: Anchor,
    writer: TableWriter,
    /// By first block, the length and the entries of each run after `current`. A run of equal entries keeps only one.
    ahead: BTreeMap<u64, (usize, Vec<Entry>)>,
    /// The entries from the start of `region` on.
    current: Vec<Entry>,
    region: u64,
}

impl SnapshotTable {
    pub(super) fn new(anchor: Anchor) -> Self {
        Self { anchor, writer: TableWriter::new(anchor), ahead: BTreeMap::new(), current: Vec::new(), region: 0 }
    }

    pub(super) fn region_bytes(&self) -> u64 {
        self.anchor.geometry.region_blocks() * BLOCK_BYTES
    }

    /// Records the entries of a range that is not empty, once. A single entry stands for all, and none for unknown.
    pub(super) fn record(&mut self, bytes: &Range<u64>, entries: Vec<Entry>) {
        let length = (bytes.end - bytes.start).div_ceil(BLOCK_BYTES) as usize;
        self.ahead.insert(bytes.start / BLOCK_BYTES, (length, carried_entries(bytes, entries)));
    }

    /// Returns the writes for the regions that are now complete, or for the rest of the table if `is_last`.
    pub(super) fn take_writes(&mut self, is_last: bool) -> Vec<(u64, Vec<u8>)> {
        let size = self.anchor.geometry.region_blocks();
        let mut writes = Vec::new();
        while let Some((length, entries)) = self.ahead.remove(&(self.region * size + self.current.len() as u64)) {
            if self.current.is_empty() && length as u64 == size && entries == [Entry::Sure(ZERO_CRC)] {
                self.writer.set_zeroes(self.region);
                self.region += 1;
                continue;
            }
            self.current.extend(entries.iter().cycle().take(length));
            while self.current.len() as u64 >= size {
                writes.extend(self.writer.region(self.region, self.current.drain(..size as usize).as_slice()));
                self.region += 1;
            }
        }
        if is_last {
            writes.extend(self.writer.region(self.region, &self.current));
            writes.push(self.writer.finish());
        }
        writes
    }
}

#[cfg(test)]
mod tests {
    use shimai_checksums::{Geometry, TableReader};

    use super::*;

    #[test]
    fn entries_that_arrive_out_of_order_are_stored_in_place() {
        let geometry = Geometry::new(1, 1).unwrap();
        let mut disk = vec![0; geometry.usable_bytes_for(20 * BLOCK_BYTES) as usize];
        let anchor = Anchor::at_end(7, disk.len() as u64, geometry).unwrap();
        let expected: Vec<_> = (0..20)
            .map(|block| match block {
                0..3 => Entry::Bad(9),
                8..16 => Entry::Sure(ZERO_CRC),
                _ => Entry::Sure(block),
            })
            .collect();
        let mut table = SnapshotTable::new(anchor);
        for (start, end) in [(8, 16), (3, 8), (0, 3), (16, 20)] {
            table.record(&(start as u64 * BLOCK_BYTES..end as u64 * BLOCK_BYTES), expected[start..end].to_vec());
            for (offset, bytes) in table.take_writes(end == 20) {
                disk[offset as usize..][..bytes.len()].copy_from_slice(&bytes);
            }
        }
        let read = |bytes: Range<u64>| Ok::<_, ()>(disk[bytes.start as usize..bytes.end as usize].to_vec());
        let reader = TableReader::new(anchor, &read(anchor.map_bytes()).unwrap());
        assert_eq!((0..3).flat_map(|region| reader.entries(region, read).unwrap()).collect::<Vec<_>>(), expected);
    }
}

//! Reads and writes the table of a disk that is not attached, one region at a time. The caller does the I/O.

use std::ops::Range;

use super::format::map::{self, Record};
use super::format::page::Page;
use super::{Anchor, Entry, ZERO_CRC};

/// Gives the entries that an attach of the disk would use.
#[derive(Clone, Debug)]
pub struct TableReader {
    anchor: Anchor,
    records: Vec<Record>,
}

impl TableReader {
    /// `map` holds the bytes at [`Anchor::map_bytes`].
    #[must_use]
    pub fn new(anchor: Anchor, map: &[u8]) -> Self {
        Self { anchor, records: map::decode(anchor.id, anchor.regions(), map) }
    }

    /// True if the region's table may lag behind its data.
    #[must_use]
    pub fn is_open(&self, region: u64) -> bool {
        matches!(self.records.get(region as usize), Some(Record::Open { .. }))
    }

    /// True if all blocks of the region are zeroes or unknown, so that any hole in it may be skipped.
    #[must_use]
    pub fn is_blank(&self, region: u64) -> bool {
        matches!(self.records.get(region as usize), Some(Record::Blank { .. }))
    }

    /// True if the map alone shows that all of `blocks` are sure zeroes.
    pub fn are_zeroes(&self, blocks: &Range<u64>) -> bool {
        let length = self.anchor.geometry.region_blocks();
        (blocks.start / length..blocks.end.div_ceil(length)).all(|region| {
            let wanted = length.min(blocks.end - region * length);
            matches!(self.records.get(region as usize), Some(Record::Blank { zero_blocks }) if u64::from(*zero_blocks) >= wanted)
        })
    }

    /// The entries of [`Anchor::blocks_of_region`]. `read` returns a byte range of the disk.
    ///
    /// # Errors
    ///
    /// The error of `read`.
    pub fn entries<E>(
        &self,
        region: u64,
        read: impl FnOnce(Range<u64>) -> Result<Vec<u8>, E>,
    ) -> Result<Vec<Entry>, E> {
        let blocks = self.anchor.blocks_of_region(region);
        let (zero_blocks, expected) = match self.records.get(region as usize).copied().unwrap_or(Record::UNKNOWN) {
            Record::Blank { zero_blocks } => {
                return Ok((0..blocks.end - blocks.start).map(|index| Entry::blank(index, zero_blocks)).collect());
            }
            Record::Open { zero_blocks } => (zero_blocks, None),
            Record::Closed { digest, .. } => (0, Some(digest)),
        };
        let bytes = read(self.anchor.region_bytes(region))?;
        let (pages, digest) = Page::decode_region(&self.anchor, region, &bytes, zero_blocks);
        let usable = |entry: Entry| match expected {
            None => entry.after_crash(),
            Some(expected) if expected == digest => entry,
            Some(_) => entry.after_table_damage(),
        };
        let mut entries = Vec::new();
        pages.iter().for_each(|page| page.visit(&blocks, |_, entry| entries.push(usable(entry))));
        Ok(entries)
    }
}

/// Builds a table whose regions are all closed. Store its anchor only after the data and the table are durable.
#[derive(Clone, Debug)]
pub struct TableWriter {
    anchor: Anchor,
    records: Vec<Record>,
}

impl TableWriter {
    /// Starts with all blocks unknown.
    #[must_use]
    pub fn new(anchor: Anchor) -> Self {
        Self { anchor, records: vec![Record::UNKNOWN; anchor.regions() as usize] }
    }

    /// Sets the first entries of a region, once. Returns an offset and the bytes to write there, if the region needs any.
    pub fn region(&mut self, region: u64, entries: &[Entry]) -> Option<(u64, Vec<u8>)> {
        let (record, blocks) = (self.records.get_mut(region as usize)?, self.anchor.blocks_of_region(region));
        let entries = &entries[..entries.len().min((blocks.end - blocks.start) as usize)];
        let zero_blocks = entries.iter().take_while(|entry| **entry == Entry::Sure(ZERO_CRC)).count();
        if entries[zero_blocks..].iter().all(|entry| *entry == Entry::Unknown) {
            *record = Record::Blank { zero_blocks: zero_blocks as u16 };
            return None;
        }
        let (mut bytes, mut digest) = (Vec::new(), 0_u32);
        for number in self.anchor.geometry.pages_of_region(region) {
            let (mut page, _) = Page::decode(&self.anchor, number, &[], 0);
            page.update(&blocks, |block, unknown| *entries.get((block - blocks.start) as usize).unwrap_or(&unknown));
            bytes.extend_from_slice(page.encode(self.anchor.id, number));
            digest = digest.wrapping_add(page.digest);
        }
        *record = Record::Closed { digest, has_bad: entries.iter().any(|entry| entry.is_bad()) };
        Some((self.anchor.region_bytes(region).start, bytes))
    }

    /// Sets all entries of a region to sure zeroes, which needs no write.
    pub fn set_zeroes(&mut self, region: u64) {
        let blocks = self.anchor.blocks_of_region(region);
        self.records[region as usize] = Record::Blank { zero_blocks: (blocks.end - blocks.start) as u16 };
    }

    /// Returns the offset and the bytes of the map.
    #[must_use]
    pub fn finish(&self) -> (u64, Vec<u8>) {
        let record = |region| self.records.get(region as usize).copied().unwrap_or(Record::UNKNOWN);
        (self.anchor.offset, map::encode(self.anchor.id, 0..self.anchor.map_pages(), record))
    }
}

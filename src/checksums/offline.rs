//! Reads and writes the table of a disk that is not attached, one region at a time. The caller does the I/O.

use std::ops::Range;

use super::format::PAGE_BYTES;
use super::format::map::{self, PAGE_RECORDS, Record};
use super::format::page::Page;
use super::{Anchor, Entry, ZERO_CRC};

/// What an invalid sector of the map reads as.
const INVALID: Record = Record::Open { zero_blocks: 0 };

/// A record whose digest is wrong on purpose, so that its region stays damaged in a valid map.
const DAMAGED: Record = Record::Closed { digest: 1, has_bad: true };

/// Gives the entries that an attach of the disk would use.
#[derive(Clone, Debug)]
pub struct TableReader {
    anchor: Anchor,
    records: Vec<Record>,
    is_map_damaged: bool,
}

impl TableReader {
    /// `map` holds the bytes at [`Anchor::map_bytes`].
    #[must_use]
    pub fn new(anchor: Anchor, map: &[u8]) -> Self {
        let mut records = map::decode(anchor.id, anchor.map_pages() * PAGE_RECORDS as u64, map);
        let is_map_damaged = records.contains(&INVALID)
            && map::encode(anchor.id, 0..anchor.map_pages(), |region| records[region as usize]) != map;
        records.truncate(anchor.regions() as usize);
        Self { anchor, records, is_map_damaged }
    }

    /// Returns a writer that replaces single regions of this table. The other regions stay as they are, also if damaged.
    #[must_use]
    pub fn to_writer(&self) -> TableWriter {
        let kept = |record: &Record| if self.is_lost(*record) { DAMAGED } else { *record };
        TableWriter { anchor: self.anchor, records: self.records.iter().map(kept).collect() }
    }

    fn is_lost(&self, record: Record) -> bool {
        self.is_map_damaged && record == INVALID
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
        self.entries_and_damage(region, read).map(|(entries, _)| entries)
    }

    /// Like [`Self::entries`], and also returns whether the region's part of the table or of the map is damaged.
    ///
    /// # Errors
    ///
    /// The error of `read`.
    pub fn entries_and_damage<E>(
        &self,
        region: u64,
        read: impl FnOnce(Range<u64>) -> Result<Vec<u8>, E>,
    ) -> Result<(Vec<Entry>, bool), E> {
        let record = self.records.get(region as usize).copied().unwrap_or(Record::UNKNOWN);
        let blocks = self.anchor.blocks_of_region(region);
        let (zero_blocks, expected) = match record {
            Record::Blank { zero_blocks } => {
                let entries = (0..blocks.end - blocks.start).map(|index| Entry::blank(index, zero_blocks));
                return Ok((entries.collect(), false));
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
        Ok((entries, self.is_lost(record) || expected.is_some_and(|expected| expected != digest)))
    }

    /// Like [`Self::entries_and_damage`], for a table whose open regions are those of [`TableWriter::begin_rewrite`]. Each of
    /// their sectors has its old or its new entries.
    ///
    /// # Errors
    ///
    /// The error of `read`.
    pub fn entries_during_rewrite<E>(
        &self,
        region: u64,
        read: impl FnOnce(Range<u64>) -> Result<Vec<u8>, E>,
    ) -> Result<(Vec<Entry>, bool), E> {
        if !self.is_open(region) || self.is_map_damaged {
            return self.entries_and_damage(region, read);
        }
        let bytes = read(self.anchor.region_bytes(region))?;
        let blocks = self.anchor.blocks_of_region(region);
        let mut entries = Vec::new();
        let mut are_lost = false;
        for (number, stored) in self.anchor.geometry.pages_of_region(region).zip(bytes.chunks(PAGE_BYTES)) {
            let (page, is_valid) = Page::decode(&self.anchor, number, stored, 0);
            page.visit(&blocks, |_, entry| entries.push(entry));
            are_lost |= !is_valid;
        }
        Ok((entries, are_lost))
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
        let record = self.records.get_mut(region as usize)?;
        let blocks = self.anchor.blocks_of_region(region);
        let entries = &entries[..entries.len().min((blocks.end - blocks.start) as usize)];
        let zero_blocks = entries.iter().take_while(|entry| **entry == Entry::Sure(ZERO_CRC)).count();
        if entries[zero_blocks..].iter().all(|entry| *entry == Entry::Unknown) {
            *record = Record::Blank { zero_blocks: zero_blocks as u16 };
            return None;
        }
        let mut bytes = Vec::new();
        let mut digest = 0_u32;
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

    /// Takes the digest from a region whose stored entries are about to change. A blank region has none that count.
    pub fn begin_rewrite(&mut self, region: u64) {
        if let Some(record @ Record::Closed { .. }) = self.records.get_mut(region as usize) {
            *record = record.opened();
        }
    }

    /// Marks the entries of a region as lost, whatever is stored there.
    pub fn set_damaged(&mut self, region: u64) {
        self.records.get_mut(region as usize).into_iter().for_each(|record| *record = DAMAGED);
    }

    /// Returns the offset and the bytes of the map.
    #[must_use]
    pub fn finish(&self) -> (u64, Vec<u8>) {
        let record = |region| self.records.get(region as usize).copied().unwrap_or(Record::UNKNOWN);
        (self.anchor.offset, map::encode(self.anchor.id, 0..self.anchor.map_pages(), record))
    }
}

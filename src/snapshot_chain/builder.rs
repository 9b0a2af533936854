//! Compares the data of a new snapshot with its parent, and stores the blocks that differ.
//!
//! Invariants: a block is left to the parent only if their bytes are equal, whatever the checksums say. Entries are carried
//! over and never computed, so damage stays detectable.

use std::io;
use std::ops::Range;

use shimai_checksums::{Entry, Verdict, block_crc, blocks_of};
use shimai_model::mutants::Mutant;
use shimai_model::units::BLOCK_BYTES;
use shimai_model::zeroes::is_zero;

use crate::chain::Chain;
use crate::format::{BLOCK, Header, PAGE_BLOCKS, Twin, entry_at};
use crate::store::Disk;
use crate::writer::LayerWriter;

/// The number of the parent's regions whose entries stay in memory. They cover 14 GiB of data, and take 28 MiB.
const CACHED_REGIONS_MAX: usize = 64;

/// Builds a layer. Ranges may come in any order, but each block only once. A range that never comes equals the parent's.
///
/// Each range begins at a block, and ends at a block or at the end of the snapshot. Its entries are one for each block, a
/// single one for all, or none.
pub struct LayerBuilder {
    parent: Chain,
    writer: LayerWriter,
}

impl LayerBuilder {
    /// Begins the layer `id` of a snapshot with `bytes`, on a disk from [`Store::create_layer`](crate::Store::create_layer).
    /// It has checksums if the parent has.
    pub fn new(parent: Chain, disk: Box<dyn Disk>, id: u64, bytes: u64) -> Self {
        Self::with_page_blocks(parent, disk, id, bytes, PAGE_BLOCKS)
    }

    pub(crate) fn with_page_blocks(parent: Chain, disk: Box<dyn Disk>, id: u64, bytes: u64, page_blocks: u16) -> Self {
        parent.cache_regions(CACHED_REGIONS_MAX);
        parent.avoid_readahead();
        let header = Header {
            id,
            parent: parent.id(),
            bytes,
            parent_bytes: parent.bytes(),
            file_bytes: 0,
            inherited_blocks: Header::common_blocks(bytes, parent.bytes()),
            has_checksums: parent.has_checksums(),
            page_blocks,
            directory: Twin::default(),
        };
        Self { parent, writer: LayerWriter::new(disk, header) }
    }

    pub const fn header(&self) -> &Header {
        self.writer.header()
    }

    /// Those of `blocks` that the parent has too.
    fn inherited(&self, blocks: &Range<u64>) -> Range<u64> {
        blocks.start..blocks.end.min(self.header().inherited_blocks).max(blocks.start)
    }

    /// The entries of `blocks` if the layer did not list them.
    fn old_entries(&self, blocks: &Range<u64>) -> io::Result<Vec<Entry>> {
        let mut entries =
            if self.header().has_checksums { self.parent.entries(self.inherited(blocks))?.0 } else { Vec::new() };
        entries.resize((blocks.end - blocks.start) as usize, self.header().zero_entry());
        Ok(entries)
    }

    /// Adds the data at `offset`.
    pub fn add(&mut self, offset: u64, data: &[u8], entries: &[Entry]) -> io::Result<()> {
        let blocks = blocks_of(&(offset..offset + data.len() as u64));
        let inherited = self.inherited(&blocks);
        let old_entries = self.old_entries(&blocks)?;
        let entries = if self.header().has_checksums { entries } else { &[] };
        let may_be_equal = |block: u64| {
            let index = block - blocks.start;
            !matches!((old_entries[index as usize], entry_at(entries, index)), (Entry::Sure(a), Entry::Sure(b)) if a != b)
        };
        let first = inherited.clone().find(|block| may_be_equal(*block)).unwrap_or(inherited.end);
        let compared = first..(first..inherited.end).rfind(|block| may_be_equal(*block)).map_or(first, |last| last + 1);
        // What cannot be read from the parent is stored again.
        let old_data = self.parent.read_once(self.parent.byte_range(&compared)).unwrap_or_default();
        for ((block, new), old_entry) in blocks.clone().zip(data.chunks(BLOCK)).zip(old_entries.iter().copied()) {
            let entry = entry_at(entries, block - blocks.start);
            let is_equal = match compared.contains(&block) {
                _ if Mutant::EqualCrcMeansEqualBlock.active() && matches!(entry, Entry::Sure(_)) => entry == old_entry,
                true => old_data.chunks(BLOCK).nth((block - compared.start) as usize) == Some(new),
                false => block >= inherited.end && is_zero(new),
            };
            if is_equal && is_as_good(old_entry, entry, new) {
                continue;
            }
            // A block that may have to be healed needs a place.
            if is_zero(new) && entry.allows_hole() {
                self.list_zeroes(block..block + 1, entry);
            } else {
                self.writer.add(block, new, entry)?;
            }
        }
        Ok(())
    }

    /// Adds a range of zeroes, whose entries all allow a hole. It reads no data.
    pub fn add_zeroes(&mut self, range: Range<u64>, entries: &[Entry]) -> io::Result<()> {
        let all = blocks_of(&range);
        let entries = if self.header().has_checksums { entries } else { &[] };
        let inherited = self.inherited(&all);
        let mut at = inherited.start;
        for shared in self.old_zeroes(&inherited)?.into_iter().chain(std::iter::once(inherited.end..inherited.end)) {
            let blocks = std::mem::replace(&mut at, shared.end)..shared.start;
            match entries {
                [] | [_] => self.list_zeroes(blocks, entry_at(entries, 0)),
                _ => blocks.for_each(|block| self.list_zeroes(block..block + 1, entry_at(entries, block - all.start))),
            }
        }
        Ok(())
    }

    /// The ranges within `blocks` in which the parent has holes, and expects no data.
    fn old_zeroes(&self, blocks: &Range<u64>) -> io::Result<Vec<Range<u64>>> {
        let mut found = Vec::new();
        for hole in self.parent.holes(self.parent.byte_range(blocks), usize::MAX)? {
            let end = if hole.end == self.parent.bytes() { self.parent.blocks() } else { hole.end / BLOCK_BYTES };
            let hole = hole.start.div_ceil(BLOCK_BYTES)..end;
            if !hole.is_empty() && self.expects_no_data(&hole)? {
                found.push(hole);
            }
        }
        Ok(found)
    }

    fn expects_no_data(&self, blocks: &Range<u64>) -> io::Result<bool> {
        let length = self.parent.region_blocks();
        for start in blocks.clone().step_by(length as usize).filter(|_| self.header().has_checksums) {
            let part = start..blocks.end.min(start + length);
            if !self.parent.are_zeroes(part.clone())? && !self.parent.entries(part)?.0.iter().all(|it| it.allows_hole())
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn list_zeroes(&mut self, blocks: Range<u64>, entry: Entry) {
        if !Mutant::LayerOmitsZeroes.active() {
            self.writer.add_zeroes(blocks, entry);
        }
    }

    /// Declares that no range below this offset follows. That limits the memory.
    pub fn complete_below(&mut self, offset: u64) -> io::Result<()> {
        self.writer.complete_below(offset / BLOCK_BYTES)
    }

    /// Completes the layer, and makes it durable under its partial name.
    pub fn finish(self) -> io::Result<()> {
        let mut disk = self.writer.finish()?;
        if Mutant::LayerIsNotFlushed.active() { Ok(()) } else { disk.flush() }
    }
}

/// Whether the parent's entry can stand for a block with the same bytes, and the entry `new`.
fn is_as_good(old: Entry, new: Entry, data: &[u8]) -> bool {
    // A crash turns the volume's sure entries into hints, and changes nothing in most of those blocks.
    old == new
        || matches!((old, new), (Entry::Sure(a), Entry::Hint(b)) if a == b && new.verdict(block_crc(data)) == Verdict::Good)
}

//! Checked reads of a disk that no replica writes, such as a snapshot. All methods block.
//!
//! A `Chain` has the data and the stored entries. Entries that it lacks can come from [`OtherCopies`]. A block that never
//! had an entry is unverified. One whose entry is lost cannot be read, because what damaged the table may have damaged it too.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use shimai_checksums::{Entry, Verdict, ZERO_CRC, block_crc};
use shimai_io::clock;
use shimai_model::time::Instant;
use shimai_model::units::BLOCK_BYTES;
use shimai_snapshot_chain::{Chain, ChainError};

/// The number of regions whose entries stay in memory. They cover 14 GiB of data, and take 28 MiB.
const CACHED_REGIONS_MAX: usize = 64;

/// The number of blocks that a check reads at once.
const PIECE_BLOCKS: usize = 256;

/// How long lost entries stay unknown before the other copies are asked again.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The other disks that have the same data as a [`DiskImage`].
pub trait OtherCopies {
    /// Fills in the `entries` of `blocks` as far as it can. `are_lost` says that the disk's table is damaged or missing.
    fn complete(&self, blocks: Range<u64>, entries: &mut [Entry], are_lost: bool);

    /// Whether the disk is known to have had a table of its own.
    fn has_had_table(&self) -> bool;
}

/// The result of [`DiskImage::recover_region`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegionRecovery {
    Intact,
    Recovered,
    /// The other copies have not supplied all entries.
    Lost,
}

/// The entries of a range of blocks. Most ranges of a large, empty volume need no list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entries {
    /// All blocks are sure zeroes.
    Zeroes,
    /// The entries of the first blocks. The others are unknown.
    Listed(Vec<Entry>),
}

impl Entries {
    /// Returns one entry for each of the range's `count` blocks.
    pub fn to_list(&self, count: usize) -> Vec<Entry> {
        let (mut list, rest) = match self {
            Self::Zeroes => (Vec::new(), Entry::Sure(ZERO_CRC)),
            Self::Listed(list) => (list.clone(), Entry::Unknown),
        };
        list.resize(count, rest);
        list
    }

    /// True if the entries decide for each of their blocks whether it is damaged.
    pub fn are_complete(entries: &[Entry]) -> bool {
        entries.iter().all(|entry| matches!(entry, Entry::Sure(_) | Entry::Bad(_)))
    }

    /// Makes entries of which some are lost fail every block that they cannot confirm.
    pub fn distrust(entries: &mut [Entry]) {
        for entry in entries {
            *entry = match *entry {
                Entry::Unknown | Entry::LOST_HINT => Entry::Bad(0),
                Entry::Hint(crc) => Entry::Sure(crc),
                decided => decided,
            };
        }
    }

    /// Adds what these entries know to those of another copy of the same blocks.
    pub fn merge_into(&self, entries: &mut [Entry]) {
        for (other, own) in self.to_list(entries.len()).into_iter().zip(entries) {
            if let (Entry::Unknown, _) | (Entry::Hint(_) | Entry::Bad(_), Entry::Sure(_)) = (*own, other) {
                *own = other;
            }
        }
    }
}

/// A block that is unreadable, or does not match its checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DamagedBlock {
    pub block: u64,
    /// The checksum of the right data, if it is known.
    pub(crate) expected: Option<u32>,
}

impl DamagedBlock {
    pub const fn offset(self) -> u64 {
        self.block * BLOCK_BYTES
    }

    fn of(block: u64, entry: Entry) -> Self {
        Self { block, expected: if let Entry::Sure(crc) = entry { Some(crc) } else { None } }
    }
}

/// Who uses the entries, which decides what a lost one means.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reader {
    /// Its block is not served.
    Client,
    /// Its block is not known to be damaged, and is left as it is.
    Healer,
}

/// The entries of one region of a table.
struct Region {
    number: u64,
    entries: Vec<Entry>,
    /// Whether the disk has lost some of them, and no other copy has supplied those.
    is_lost: bool,
}

/// The data at the start of a disk, with its checksums.
pub struct DiskImage {
    chain: Chain,
    has_table: bool,
    /// The entries of the regions that were loaded last.
    regions: VecDeque<Region>,
    /// When `regions` are dropped, because one of them has lost entries.
    retry_at: Option<Instant>,
    others: Option<Box<dyn OtherCopies>>,
}

impl DiskImage {
    /// Opens a disk that has `bytes` of data.
    pub fn open(path: &Path, bytes: u64) -> io::Result<Self> {
        Chain::of_image(path, bytes).map(Self::new)
    }

    pub fn new(chain: Chain) -> Self {
        Self { has_table: chain.has_checksums(), chain, regions: VecDeque::new(), retry_at: None, others: None }
    }

    pub const fn chain(&self) -> &Chain {
        &self.chain
    }

    fn reload(&mut self) -> io::Result<()> {
        self.chain.reload()?;
        self.has_table = self.chain.has_checksums();
        Ok(())
    }

    /// Has `others` supply the entries that the disk lacks. A missing table then counts as lost.
    #[must_use]
    pub fn with_other_copies(self, others: Box<dyn OtherCopies>) -> Self {
        Self { others: Some(others), ..self }
    }

    /// Whether the disk or its other copies are expected to have checksums.
    pub const fn is_checked(&self) -> bool {
        self.has_table() || self.others.is_some()
    }

    /// The number of regions that have data.
    pub fn region_count(&self) -> u64 {
        self.blocks().div_ceil(self.region_blocks())
    }

    fn region_blocks(&self) -> u64 {
        self.chain.region_blocks()
    }

    pub const fn has_table(&self) -> bool {
        self.has_table
    }

    /// The number of blocks. The last one can be short.
    pub const fn blocks(&self) -> u64 {
        self.chain.blocks()
    }

    pub fn entries(&mut self, blocks: Range<u64>) -> io::Result<Entries> {
        self.entries_for(blocks, Reader::Healer)
    }

    fn entries_for(&mut self, blocks: Range<u64>, reader: Reader) -> io::Result<Entries> {
        let are_zeroes = self.has_table && blocks.end <= self.blocks() && self.chain.are_zeroes(blocks.clone())?;
        if are_zeroes { Ok(Entries::Zeroes) } else { self.list(blocks, reader).map(Entries::Listed) }
    }

    /// Whether entries of the regions with these blocks are lost.
    pub fn has_lost_entries(&mut self, blocks: Range<u64>) -> io::Result<bool> {
        let length = self.region_blocks();
        for number in blocks.start / length..self.blocks().min(blocks.end).div_ceil(length) {
            if self.is_checked() && self.region(number)?.is_lost {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns one entry for each of `blocks`.
    fn list(&mut self, blocks: Range<u64>, reader: Reader) -> io::Result<Vec<Entry>> {
        // A short last block usually has no checksum in any copy.
        let whole_blocks = self.chain.bytes() / BLOCK_BYTES;
        let mut found = Vec::new();
        let mut at = blocks.start;
        let length = self.region_blocks();
        while self.is_checked() && at < blocks.end {
            let skipped = at % length;
            let count = (length - skipped).min(blocks.end - at);
            let region = self.region(at / length)?;
            let start = found.len();
            found.extend(region.entries.iter().skip(skipped as usize).take(count as usize));
            if region.is_lost && reader == Reader::Client {
                Entries::distrust(&mut found[start..][..count.min(whole_blocks.saturating_sub(at)) as usize]);
            }
            at += count;
        }
        found.resize((blocks.end - blocks.start) as usize, Entry::Unknown);
        Ok(found)
    }

    fn region(&mut self, number: u64) -> io::Result<&Region> {
        if self.retry_at.take_if(|at| *at <= clock::now()).is_some() {
            self.regions.clear();
        }
        let index = match self.regions.iter().position(|region| region.number == number) {
            Some(index) => index,
            None => self.load_region(number).map(|()| 0)?,
        };
        Ok(&self.regions[index])
    }

    fn load_region(&mut self, region: u64) -> io::Result<()> {
        let (mut entries, mut are_lost) = self.stored_entries(region)?;
        if are_lost {
            // Another thread may have recovered the region.
            self.reload()?;
            (entries, are_lost) = self.stored_entries(region)?;
        }
        let stay_lost = !self.complete(region, &mut entries, are_lost) && are_lost;
        if stay_lost {
            self.retry_at.get_or_insert(clock::now() + RETRY_DELAY);
        }
        self.regions.truncate(CACHED_REGIONS_MAX - 1);
        let has_had_table = self.has_table || self.others.as_ref().is_some_and(|it| it.has_had_table());
        self.regions.push_front(Region { number: region, entries, is_lost: stay_lost && has_had_table });
        Ok(())
    }

    /// Returns the disk's own entries of a whole region, and whether some are lost.
    fn stored_entries(&self, region: u64) -> io::Result<(Vec<Entry>, bool)> {
        let blocks = [region, region + 1].map(|region| self.blocks().min(region * self.region_blocks()));
        let (mut entries, are_lost) =
            if self.has_table { self.chain.entries(blocks[0]..blocks[1])? } else { (Vec::new(), true) };
        // A repair leaves the table alone, so a block that was bad is good once it matches its checksum.
        for entry in &mut entries {
            if let Entry::Bad(crc @ 1..) = *entry {
                *entry = Entry::Sure(crc);
            }
        }
        entries.resize(self.region_blocks() as usize, Entry::Unknown);
        Ok((entries, are_lost))
    }

    /// Asks the other copies for the entries that a region lacks. Returns whether it then has all.
    fn complete(&self, region: u64, entries: &mut [Entry], are_lost: bool) -> bool {
        let first = region * self.region_blocks();
        // A short last block usually has no checksum in any copy.
        let count = (self.chain.bytes() / BLOCK_BYTES).saturating_sub(first).min(self.region_blocks());
        let entries = &mut entries[..count as usize];
        if let Some(others) = self.others.as_ref().filter(|_| !Entries::are_complete(entries)) {
            others.complete(first..first + count, entries, are_lost);
        }
        Entries::are_complete(entries)
    }

    /// Durably replaces the lost entries of a region with those of the other copies. In a layer they stay lost, until the
    /// snapshot of the image has recovered them.
    pub fn recover_region(&mut self, region: u64) -> io::Result<RegionRecovery> {
        let (mut entries, true) = self.stored_entries(region)? else { return Ok(RegionRecovery::Intact) };
        if !self.complete(region, &mut entries, true) || !self.chain.rewrite_region(region, &entries)? {
            return Ok(RegionRecovery::Lost);
        }
        self.reload().map(|()| RegionRecovery::Recovered)
    }

    /// Returns the data in a range, or else its damaged blocks.
    pub(crate) fn read(&mut self, range: Range<u64>) -> io::Result<Result<Vec<u8>, Vec<DamagedBlock>>> {
        if !self.is_checked() {
            return self.chain.read(range).map(Ok);
        }
        let first = range.start / BLOCK_BYTES;
        let entries = self.list(first..range.end.div_ceil(BLOCK_BYTES), Reader::Client)?;
        Ok(self.read_blocks(first, &entries)?.map(|mut data| {
            data.truncate((range.end - first * BLOCK_BYTES) as usize);
            data.drain(..(range.start % BLOCK_BYTES) as usize);
            data
        }))
    }

    /// Returns those of `blocks` that do not match their entries.
    pub fn check(&mut self, blocks: Range<u64>) -> io::Result<Vec<DamagedBlock>> {
        self.entries(blocks.clone()).and_then(|entries| self.compare(blocks, &entries))
    }

    /// Returns those of `blocks` that a client could not read: the damaged ones, and those whose entries are lost.
    pub fn unreadable(&mut self, blocks: Range<u64>) -> io::Result<Vec<DamagedBlock>> {
        self.entries_for(blocks.clone(), Reader::Client).and_then(|entries| self.compare(blocks, &entries))
    }

    /// Returns those of `blocks` that do not match `entries`. It reads the disk, not the page cache.
    pub fn compare(&self, blocks: Range<u64>, entries: &Entries) -> io::Result<Vec<DamagedBlock>> {
        let first = blocks.start;
        let count = (blocks.end - blocks.start) as usize;
        self.chain.avoid_readahead();
        let whole = self.byte_range(first, count);
        let mut damaged = Vec::new();
        self.chain.drop_cache(&whole)?;
        let holes = self.chain.holes(whole.clone(), usize::MAX)?;
        if *entries == Entries::Zeroes && holes.first() == Some(&whole) {
            return Ok(damaged);
        }
        let entries = entries.to_list(count);
        for (first, entries) in (first..).step_by(PIECE_BLOCKS).zip(entries.chunks(PIECE_BLOCKS)) {
            let piece = self.byte_range(first, entries.len());
            let hole = holes.get(holes.partition_point(|hole| hole.end < piece.end));
            if hole.is_some_and(|hole| hole.start <= piece.start) {
                damaged.extend(mismatches(first, entries, std::iter::repeat(ZERO_CRC)));
            } else if let Err(found) = self.read_blocks(first, entries)? {
                damaged.extend(found);
            }
        }
        self.chain.drop_cache(&whole).map(|()| damaged)
    }

    /// Returns the first holes in a range. A hole ends where the table expects data, because a write was lost there.
    pub(crate) fn holes(&mut self, range: Range<u64>, holes_max: usize) -> io::Result<Vec<Range<u64>>> {
        let mut holes = self.chain.holes(range, holes_max)?;
        if !self.is_checked() {
            return Ok(holes);
        }
        let length = self.region_blocks();
        for hole in &mut holes {
            let start = hole.start / BLOCK_BYTES;
            let end = hole.end.div_ceil(BLOCK_BYTES);
            for region in start / length..end.div_ceil(length) {
                let first = start.max(region * length);
                if let Entries::Listed(entries) =
                    self.entries_for(first..end.min((region + 1) * length), Reader::Client)?
                    && let Some(index) = entries.iter().position(|it| !it.allows_hole())
                {
                    hole.end = hole.start.max((first + index as u64) * BLOCK_BYTES);
                    break;
                }
            }
        }
        holes.retain(|hole| !hole.is_empty());
        Ok(holes)
    }

    /// Durably overwrites each damaged block for which `find` has data, and returns the other blocks.
    ///
    /// `find` gets the block's byte range and its checksum. Data that does not match the checksum is never written.
    pub fn repair(
        &self,
        damaged: &[DamagedBlock],
        find: &mut dyn FnMut(Range<u64>, u32) -> Option<Vec<u8>>,
    ) -> io::Result<Vec<DamagedBlock>> {
        let mut left = Vec::new();
        for batch in damaged.chunks(PIECE_BLOCKS) {
            let mut right_data = |block: &DamagedBlock| {
                let range = self.byte_range(block.block, 1);
                let crc = block.expected?;
                let is_right = |data: &Vec<u8>| block_crc(data) == crc && data.len() as u64 == range.end - range.start;
                Some((block.block, find(range.clone(), crc).filter(is_right)?, crc))
            };
            let found = Vec::from_iter(batch.iter().filter_map(&mut right_data));
            let unwritten = self.chain.overwrite(&found)?;
            let is_healed = |block: u64| found.iter().any(|(it, ..)| *it == block) && !unwritten.contains(&block);
            left.extend(batch.iter().filter(|it| !is_healed(it.block)));
        }
        Ok(left)
    }

    fn byte_range(&self, first: u64, count: usize) -> Range<u64> {
        self.chain.byte_range(&(first..first + count as u64))
    }

    /// Returns the data of the blocks from `first` on, or else those that are damaged.
    fn read_blocks(&self, first: u64, entries: &[Entry]) -> io::Result<Result<Vec<u8>, Vec<DamagedBlock>>> {
        let mut data = Vec::new();
        let mut damaged = Vec::new();
        match self.chain.read(self.byte_range(first, entries.len())) {
            Ok(all) => {
                damaged.extend(mismatches(first, entries, all.chunks(BLOCK_BYTES as usize).map(block_crc)));
                data = all;
            }
            // Healing cannot bring back a file or an index.
            Err(error) if ChainError::inside(&error).is_some() => return Err(error),
            Err(_) => {
                for (block, entry) in (first..).zip(entries) {
                    match self.chain.read_alone(self.byte_range(block, 1)) {
                        Ok(one) if entry.verdict(block_crc(&one)) != Verdict::Damaged => data.extend(one),
                        _ => damaged.push(DamagedBlock::of(block, *entry)),
                    }
                }
            }
        }
        Ok(if damaged.is_empty() { Ok(data) } else { Err(damaged) })
    }
}

fn mismatches(first: u64, entries: &[Entry], crcs: impl Iterator<Item = u32>) -> impl Iterator<Item = DamagedBlock> {
    let blocks = (first..).zip(entries).zip(crcs);
    blocks
        .filter(|((_, entry), crc)| entry.verdict(*crc) == Verdict::Damaged)
        .map(|((block, entry), _)| DamagedBlock::of(block, *entry))
}

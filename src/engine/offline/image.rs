//! Checked reads of a disk that no replica writes, such as a snapshot. All methods block.
//!
//! The anchor of the checksum table is in the disk's last block. Entries that the disk lacks can come from
//! [`OtherCopies`]. A block without an entry is unverified.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use shimai_checksums::{Anchor, Entry, Geometry, TableReader, Verdict, ZERO_CRC, block_crc};
use shimai_io::descriptor::Descriptor;
use shimai_io::{clock, holes};
use shimai_metadata::layout::{Placement, superblock_offset};
use shimai_model::time::Instant;
use shimai_model::units::BLOCK_BYTES;

use super::{NewTable, is_medium_error, read_single_block};

/// The number of regions whose entries stay in memory. They cover 14 GiB of data, and take 28 MiB.
const CACHED_REGIONS_MAX: usize = 64;

/// The number of blocks that a check reads at once.
const PIECE_BLOCKS: usize = 256;

/// How long lost entries stay unknown before the other copies are asked again.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The other disks that have the same data as a [`DiskImage`].
#[doc(hidden)]
pub trait OtherCopies {
    /// Fills in the `entries` of `blocks` as far as it can. `are_lost` says that the disk's table is damaged or missing.
    fn complete(&self, blocks: Range<u64>, entries: &mut [Entry], are_lost: bool);
}

/// The result of [`DiskImage::recover_region`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum RegionRecovery {
    Intact,
    Recovered,
    /// The other copies have not supplied all entries.
    Lost,
}

/// The entries of a range of blocks. Most ranges of a large, empty volume need no list.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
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
#[doc(hidden)]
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

/// The data at the start of a disk, with its checksums.
#[doc(hidden)]
pub struct DiskImage {
    path: PathBuf,
    file: File,
    bytes: u64,
    table: Option<(Anchor, TableReader)>,
    /// The entries of the regions that were loaded last.
    regions: VecDeque<(u64, Vec<Entry>)>,
    /// When `regions` are dropped, because one of them has lost entries.
    retry_at: Option<Instant>,
    others: Option<Box<dyn OtherCopies>>,
}

/// The offset of the block that can hold an anchor. `None` if the disk ends with the `bytes` of data.
pub(super) fn anchor_block(mut file: &File, bytes: u64) -> io::Result<Option<u64>> {
    Ok(superblock_offset(Placement::Internal, file.seek(SeekFrom::End(0))?).filter(|offset| *offset >= bytes))
}

impl DiskImage {
    /// Opens a disk that has `bytes` of data.
    pub fn open(path: &Path, bytes: u64) -> io::Result<Self> {
        let (file, path) = (File::open(path)?, path.to_owned());
        let mut image = Self { path, file, bytes, table: None, regions: VecDeque::new(), retry_at: None, others: None };
        image.load_map().map(|()| image)
    }

    fn load_map(&mut self) -> io::Result<()> {
        if let Some(offset) = anchor_block(&self.file, self.bytes)? {
            let anchor = Anchor::decode(&self.read_table(offset..offset + BLOCK_BYTES));
            let anchor = anchor.filter(|it| it.offset >= self.bytes && it.table_bytes().end <= offset);
            self.table = anchor.map(|it| (it, TableReader::new(it, &self.read_table(it.map_bytes()))));
        }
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
        self.table.as_ref().map_or(Geometry::DEFAULT, |(anchor, _)| anchor.geometry).region_blocks()
    }

    pub const fn has_table(&self) -> bool {
        self.table.is_some()
    }

    /// The number of blocks. The last one can be short.
    pub const fn blocks(&self) -> u64 {
        self.bytes.div_ceil(BLOCK_BYTES)
    }

    pub fn entries(&mut self, blocks: Range<u64>) -> io::Result<Entries> {
        let are_zeroes = self.table.as_ref().is_some_and(|(_, reader)| reader.are_zeroes(&blocks));
        if are_zeroes { Ok(Entries::Zeroes) } else { self.list(blocks).map(Entries::Listed) }
    }

    /// Returns one entry for each of `blocks`.
    fn list(&mut self, blocks: Range<u64>) -> io::Result<Vec<Entry>> {
        if self.retry_at.take_if(|at| *at <= clock::now()).is_some() {
            self.regions.clear();
        }
        let (mut found, mut at, length) = (Vec::new(), blocks.start, self.region_blocks());
        while self.is_checked() && at < blocks.end {
            let (region, skipped) = (at / length, at % length);
            let index = match self.regions.iter().position(|(number, _)| *number == region) {
                Some(index) => index,
                None => self.load_region(region).map(|()| 0)?,
            };
            let count = (length - skipped).min(blocks.end - at);
            found.extend(self.regions[index].1.iter().skip(skipped as usize).take(count as usize));
            at += count;
        }
        found.resize((blocks.end - blocks.start) as usize, Entry::Unknown);
        Ok(found)
    }

    fn load_region(&mut self, region: u64) -> io::Result<()> {
        let (mut entries, mut are_lost) = self.stored_entries(region)?;
        if are_lost {
            // Another thread may have recovered the region.
            self.load_map()?;
            (entries, are_lost) = self.stored_entries(region)?;
        }
        if !self.complete(region, &mut entries, are_lost) && are_lost {
            self.retry_at.get_or_insert(clock::now() + RETRY_DELAY);
        }
        self.regions.truncate(CACHED_REGIONS_MAX - 1);
        self.regions.push_front((region, entries));
        Ok(())
    }

    /// Returns the disk's own entries of a whole region, and whether some are lost.
    fn stored_entries(&self, region: u64) -> io::Result<(Vec<Entry>, bool)> {
        let (mut entries, are_lost) = match &self.table {
            Some((_, reader)) => reader.entries_and_damage(region, |range| io::Result::Ok(self.read_table(range)))?,
            None => (Vec::new(), true),
        };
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
        let count = (self.bytes / BLOCK_BYTES).saturating_sub(first).min(self.region_blocks());
        let entries = &mut entries[..count as usize];
        if let Some(others) = self.others.as_ref().filter(|_| !Entries::are_complete(entries)) {
            others.complete(first..first + count, entries, are_lost);
        }
        Entries::are_complete(entries)
    }

    /// Durably replaces the lost entries of a region with those of the other copies. Only one thread may do so at a time.
    ///
    /// The order of the writes does not matter: the region stays damaged until its entries match the digest in the map.
    pub fn recover_region(&mut self, region: u64) -> io::Result<RegionRecovery> {
        let (mut entries, true) = self.stored_entries(region)? else { return Ok(RegionRecovery::Intact) };
        if !self.complete(region, &mut entries, true) {
            return Ok(RegionRecovery::Lost);
        }
        if !self.has_table() {
            self.rewrite_unreadable_anchor()?;
            // No stored sector has the new anchor's ID, so all regions are damaged until they are recovered.
            NewTable::plan(&self.path, self.bytes, None)?.write_anchor()?;
            self.load_map()?;
        }
        let Some((_, reader)) = &self.table else { return Ok(RegionRecovery::Lost) };
        let (mut writer, file) = (reader.to_writer(), File::options().write(true).open(&self.path)?);
        for (offset, bytes) in writer.region(region, &entries).into_iter().chain([writer.finish()]) {
            file.write_all_at(&bytes, offset)?;
        }
        file.sync_data()?;
        self.load_map().map(|()| RegionRecovery::Recovered)
    }

    /// Overwrites the anchor's block with zeroes if it has a bad sector. Writing an anchor reads that block first.
    fn rewrite_unreadable_anchor(&self) -> io::Result<()> {
        let Some(offset) = anchor_block(&self.file, self.bytes)? else { return Ok(()) };
        if !read_single_block(&self.path, offset..offset + BLOCK_BYTES).is_err_and(|error| is_medium_error(&error)) {
            return Ok(());
        }
        let file = File::options().write(true).open(&self.path)?;
        file.write_all_at(&[0; BLOCK_BYTES as usize], offset)?;
        file.sync_data()
    }

    /// Returns the data in a range, or else its damaged blocks.
    pub(crate) fn read(&mut self, range: Range<u64>) -> io::Result<Result<Vec<u8>, Vec<DamagedBlock>>> {
        if !self.is_checked() {
            return self.read_raw(range).map(Ok);
        }
        let first = range.start / BLOCK_BYTES;
        let entries = self.list(first..range.end.div_ceil(BLOCK_BYTES))?;
        Ok(self.read_blocks(first, &entries).map(|mut data| {
            data.truncate((range.end - first * BLOCK_BYTES) as usize);
            data.drain(..(range.start % BLOCK_BYTES) as usize);
            data
        }))
    }

    /// Returns those of `blocks` that do not match their entries.
    pub fn check(&mut self, blocks: Range<u64>) -> io::Result<Vec<DamagedBlock>> {
        self.entries(blocks.clone()).and_then(|entries| self.compare(blocks, &entries))
    }

    /// Returns those of `blocks` that do not match `entries`. It reads the disk, not the page cache.
    pub fn compare(&self, blocks: Range<u64>, entries: &Entries) -> io::Result<Vec<DamagedBlock>> {
        let (first, count) = (blocks.start, (blocks.end - blocks.start) as usize);
        // Readahead would fill the cache for preallocated ranges, which then no longer count as holes.
        posix_fadvise(&self.file, 0, 0, PosixFadviseAdvice::POSIX_FADV_RANDOM)?;
        let (whole, mut damaged) = (self.byte_range(first, count), Vec::new());
        self.drop_cache(&whole)?;
        let holes = self.raw_holes(whole.clone(), usize::MAX)?;
        if *entries == Entries::Zeroes && holes.first() == Some(&whole) {
            return Ok(damaged);
        }
        let entries = entries.to_list(count);
        for (first, entries) in (first..).step_by(PIECE_BLOCKS).zip(entries.chunks(PIECE_BLOCKS)) {
            let piece = self.byte_range(first, entries.len());
            let hole = holes.get(holes.partition_point(|hole| hole.end < piece.end));
            if hole.is_some_and(|hole| hole.start <= piece.start) {
                damaged.extend(mismatches(first, entries, std::iter::repeat(ZERO_CRC)));
            } else if let Err(found) = self.read_blocks(first, entries) {
                damaged.extend(found);
            }
        }
        self.drop_cache(&whole).map(|()| damaged)
    }

    /// Returns the first holes in a range. A hole ends where the table expects data, because a write was lost there.
    pub(crate) fn holes(&mut self, range: Range<u64>, holes_max: usize) -> io::Result<Vec<Range<u64>>> {
        let mut holes = self.raw_holes(range, holes_max)?;
        if !self.is_checked() {
            return Ok(holes);
        }
        let length = self.region_blocks();
        for hole in &mut holes {
            let (start, end) = (hole.start / BLOCK_BYTES, hole.end.div_ceil(BLOCK_BYTES));
            for region in start / length..end.div_ceil(length) {
                let first = start.max(region * length);
                if let Entries::Listed(entries) = self.entries(first..end.min((region + 1) * length))?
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
        let (file, mut left) = (File::options().write(true).open(&self.path)?, Vec::new());
        for block in damaged {
            let range = self.byte_range(block.block, 1);
            let found = block.expected.and_then(|crc| find(range.clone(), crc).filter(|data| block_crc(data) == crc));
            match found.filter(|data| data.len() as u64 == range.end - range.start) {
                Some(data) => file.write_all_at(&data, range.start)?,
                None => left.push(*block),
            }
        }
        file.sync_data().map(|()| left)
    }

    fn byte_range(&self, first: u64, count: usize) -> Range<u64> {
        self.bytes.min(first * BLOCK_BYTES)..self.bytes.min((first + count as u64) * BLOCK_BYTES)
    }

    fn read_blocks(&self, first: u64, entries: &[Entry]) -> Result<Vec<u8>, Vec<DamagedBlock>> {
        let (mut data, mut damaged) = (Vec::new(), Vec::new());
        match self.read_raw(self.byte_range(first, entries.len())) {
            Ok(all) => {
                damaged.extend(mismatches(first, entries, all.chunks(BLOCK_BYTES as usize).map(block_crc)));
                data = all;
            }
            Err(_) => {
                for (block, entry) in (first..).zip(entries) {
                    match read_single_block(&self.path, self.byte_range(block, 1)) {
                        Ok(one) if entry.verdict(block_crc(&one)) != Verdict::Damaged => data.extend(one),
                        _ => damaged.push(DamagedBlock::of(block, *entry)),
                    }
                }
            }
        }
        if damaged.is_empty() { Ok(data) } else { Err(damaged) }
    }

    fn read_raw(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let mut data = vec![0; (range.end - range.start) as usize];
        self.file.read_exact_at(&mut data, range.start).map(|()| data)
    }

    /// Returns zeroes for an unreadable range, which then counts as invalid. The data must stay readable.
    fn read_table(&self, range: Range<u64>) -> Vec<u8> {
        self.read_raw(range.clone()).unwrap_or_else(|error| {
            tracing::warn!("cannot read the checksums of {}: {error}", self.path.display());
            vec![0; (range.end - range.start) as usize]
        })
    }

    fn raw_holes(&self, range: Range<u64>, holes_max: usize) -> io::Result<Vec<Range<u64>>> {
        // Without knowledge of holes everything is data, which is always valid.
        Ok(holes::find(&Descriptor::from(self.file.try_clone()?), range, holes_max).unwrap_or_default())
    }

    fn drop_cache(&self, range: &Range<u64>) -> io::Result<()> {
        let (start, bytes) = (range.start.cast_signed(), (range.end - range.start).cast_signed());
        Ok(posix_fadvise(&self.file, start, bytes, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?)
    }
}

fn mismatches(first: u64, entries: &[Entry], crcs: impl Iterator<Item = u32>) -> impl Iterator<Item = DamagedBlock> {
    let blocks = (first..).zip(entries).zip(crcs);
    blocks
        .filter(|((_, entry), crc)| entry.verdict(*crc) == Verdict::Damaged)
        .map(|((block, entry), _)| DamagedBlock::of(block, *entry))
}

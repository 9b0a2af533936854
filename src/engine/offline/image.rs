//! Checked reads of a disk that no replica writes, such as a snapshot. All methods block.
//!
//! The anchor of the checksum table is in the disk's last block. Without one, every block is unverified.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use shimai_checksums::{Anchor, Entry, TableReader, Verdict, ZERO_CRC, block_crc};
use shimai_io::descriptor::Descriptor;
use shimai_io::holes;
use shimai_metadata::METADATA_BLOCK_BYTES;
use shimai_metadata::layout::{Placement, superblock_offset};
use shimai_model::units::BLOCK_BYTES;

/// The number of regions whose entries stay in memory. They cover 14 GiB of data, and take 28 MiB.
const CACHED_REGIONS_MAX: usize = 64;

/// The number of blocks that a check reads at once.
const PIECE_BLOCKS: usize = 256;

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
}

/// The offset of the block that can hold an anchor. `None` if the disk ends with the `bytes` of data.
pub(super) fn anchor_block(mut file: &File, bytes: u64) -> io::Result<Option<u64>> {
    Ok(superblock_offset(Placement::Internal, file.seek(SeekFrom::End(0))?).filter(|offset| *offset >= bytes))
}

impl DiskImage {
    /// Opens a disk that has `bytes` of data.
    pub fn open(path: &Path, bytes: u64) -> io::Result<Self> {
        let file = File::open(path)?;
        let mut image = Self { path: path.to_owned(), file, bytes, table: None, regions: VecDeque::new() };
        if let Some(offset) = anchor_block(&image.file, bytes)? {
            let mut block = [0; METADATA_BLOCK_BYTES];
            block.copy_from_slice(&image.read_table(offset..offset + BLOCK_BYTES));
            let anchor = Anchor::decode(&block).filter(|it| it.offset >= bytes && it.table_bytes().end <= offset);
            image.table = anchor.map(|it| (it, TableReader::new(it, &image.read_table(it.map_bytes()))));
        }
        Ok(image)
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
        let (mut found, mut at) = (Vec::new(), blocks.start);
        while let Some((anchor, reader)) = self.table.as_ref().filter(|(it, _)| at < blocks.end.min(it.blocks)) {
            let length = anchor.geometry.region_blocks();
            let (region, skipped) = (at / length, at % length);
            let index = match self.regions.iter().position(|(number, _)| *number == region) {
                Some(index) => index,
                None => {
                    let mut entries = reader.entries(region, |range| io::Result::Ok(self.read_table(range)))?;
                    entries.resize(length as usize, Entry::Unknown);
                    self.regions.truncate(CACHED_REGIONS_MAX - 1);
                    self.regions.push_front((region, entries));
                    0
                }
            };
            let count = (length - skipped).min(blocks.end - at);
            // A repair leaves the table alone, so a block that was bad is good once it matches its checksum.
            found.extend(self.regions[index].1[skipped as usize..][..count as usize].iter().map(
                |entry| match *entry {
                    Entry::Bad(crc) if crc != 0 => Entry::Sure(crc),
                    other => other,
                },
            ));
            at += count;
        }
        found.resize((blocks.end - blocks.start) as usize, Entry::Unknown);
        Ok(found)
    }

    /// Returns the data in a range, or else its damaged blocks.
    pub(crate) fn read(&mut self, range: Range<u64>) -> io::Result<Result<Vec<u8>, Vec<DamagedBlock>>> {
        if !self.has_table() {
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

    /// Returns those of `blocks` that do not match the disk's own table.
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
        let Some(length) = self.table.as_ref().map(|(anchor, _)| anchor.geometry.region_blocks()) else {
            return Ok(holes);
        };
        for hole in &mut holes {
            let (start, end) = (hole.start / BLOCK_BYTES, hole.end.div_ceil(BLOCK_BYTES));
            for region in start / length..end.div_ceil(length) {
                if self.table.as_ref().is_some_and(|(_, reader)| reader.is_blank(region)) {
                    continue;
                }
                let first = start.max(region * length);
                if let Some(index) =
                    self.list(first..end.min((region + 1) * length))?.iter().position(|it| !it.allows_hole())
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
        match (self.read_raw(self.byte_range(first, entries.len())), entries) {
            (Ok(all), _) => {
                damaged.extend(mismatches(first, entries, all.chunks(BLOCK_BYTES as usize).map(block_crc)));
                data = all;
            }
            (Err(_), [entry]) => damaged.push(DamagedBlock::of(first, *entry)),
            (Err(_), _) => {
                for (block, entry) in (first..).zip(entries) {
                    match self.read_blocks(block, &[*entry]) {
                        Ok(one) => data.extend(one),
                        Err(one) => damaged.extend(one),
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

//! A layer as bytes. Numbers are big-endian, and each of these items begins at a block boundary:
//!
//! ```text
//! | header | data … | pages | pages again | data … | pages | pages again | directory | directory again | header again |
//! ```
//!
//! The *index* is the directory and the pages. A *page* lists the runs within one range of the volume, and the directory
//! lists the pages that exist. So a reader loads only the pages that it needs. `docs/dev/disk-formats.md` has the fields.

use std::ops::Range;

use bytes::{Buf, BufMut};
use shimai_checksums::{Entry, ZERO_CRC};
use shimai_model::units::BLOCK_BYTES;

pub(crate) const BLOCK: usize = BLOCK_BYTES as usize;

/// The blocks that one page covers: 16 MiB.
pub(crate) const PAGE_BLOCKS: u16 = 4096;

const MAGIC: u64 = u64::from_be_bytes(*b"shimaiLY");
const VERSION: u16 = 1;
const HAS_CHECKSUMS: u16 = 1;

/// 1 PiB, the largest volume that DRBD's metadata describes.
const BYTES_MAX: u64 = 1 << 50;

/// The flags of a run.
const HAS_DATA: u8 = 1;
const HAS_ONE_ENTRY: u8 = 2;

/// Bytes that are stored twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Twin {
    pub(crate) offsets: [u64; 2],
    pub(crate) bytes: u32,
    pub(crate) crc: u32,
}

impl Twin {
    fn encode(self, out: &mut Vec<u8>) {
        self.offsets.into_iter().for_each(|offset| out.put_u64(offset));
        out.put_u32(self.bytes);
        out.put_u32(self.crc);
    }

    fn decode(rest: &mut &[u8], file_bytes: u64) -> Option<Self> {
        let offsets = [rest.try_get_u64().ok()?, rest.try_get_u64().ok()?];
        let twin = Self { offsets, bytes: rest.try_get_u32().ok()?, crc: rest.try_get_u32().ok()? };
        offsets.iter().all(|offset| is_inside(*offset, twin.bytes.into(), file_bytes)).then_some(twin)
    }
}

fn is_inside(offset: u64, bytes: u64, file_bytes: u64) -> bool {
    offset >= BLOCK_BYTES && offset.checked_add(bytes).is_some_and(|end| end <= file_bytes)
}

/// The first and the last block of a layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The id of the snapshot's disk.
    pub id: u64,
    /// The id of the parent's disk.
    pub parent: u64,
    /// The size of the snapshot.
    pub bytes: u64,
    /// The size of the parent's snapshot.
    pub parent_bytes: u64,
    /// The size of the layer. A logical volume can be larger.
    pub file_bytes: u64,
    /// An unlisted block below this one is the parent's. Any other has zeroes.
    pub(crate) inherited_blocks: u64,
    pub(crate) has_checksums: bool,
    pub(crate) page_blocks: u16,
    pub(crate) directory: Twin,
}

impl Header {
    pub(crate) const fn blocks(&self) -> u64 {
        self.bytes.div_ceil(BLOCK_BYTES)
    }

    /// The entry of a block that is neither listed nor inherited.
    pub(crate) const fn zero_entry(&self) -> Entry {
        if self.has_checksums { Entry::Sure(ZERO_CRC) } else { Entry::Unknown }
    }

    /// The blocks that a snapshot can share with its parent. A short last block is shared only at the same size.
    pub(crate) fn common_blocks(bytes: u64, parent_bytes: u64) -> u64 {
        if bytes == parent_bytes { bytes.div_ceil(BLOCK_BYTES) } else { bytes.min(parent_bytes) / BLOCK_BYTES }
    }

    pub(crate) fn blocks_of_page(&self, page: u64) -> Range<u64> {
        let size = u64::from(self.page_blocks);
        page * size..self.blocks().min((page + 1) * size)
    }

    pub(crate) fn page_of(&self, block: u64) -> u64 {
        block / u64::from(self.page_blocks)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(BLOCK);
        out.put_u64(MAGIC);
        out.put_u16(VERSION);
        out.put_u16(if self.has_checksums { HAS_CHECKSUMS } else { 0 });
        out.put_u16(self.page_blocks);
        out.put_u16(0);
        for field in [self.id, self.parent, self.bytes, self.parent_bytes, self.file_bytes, self.inherited_blocks] {
            out.put_u64(field);
        }
        self.directory.encode(&mut out);
        out.resize(BLOCK - 4, 0);
        out.put_u32(crc32c::crc32c(&out));
        out
    }

    /// Returns `None` if the block is damaged, or of another version.
    pub fn decode(block: &[u8]) -> Option<Self> {
        let (mut rest, crc) = block.split_last_chunk().filter(|_| block.len() == BLOCK)?;
        if crc32c::crc32c(rest).to_be_bytes() != *crc || rest.get_u64() != MAGIC || rest.get_u16() != VERSION {
            return None;
        }
        let [flags, page_blocks, _] = [(); 3].map(|()| rest.get_u16());
        let [id, parent, bytes, parent_bytes, file_bytes, inherited_blocks] = [(); 6].map(|()| rest.get_u64());
        let directory = Twin::decode(&mut rest, file_bytes)?;
        let is_valid = flags & !HAS_CHECKSUMS == 0
            && page_blocks > 0
            && id != parent
            && bytes.max(parent_bytes) <= BYTES_MAX
            && inherited_blocks <= Self::common_blocks(bytes, parent_bytes);
        let has_checksums = flags == HAS_CHECKSUMS;
        is_valid.then_some(Self {
            id,
            parent,
            bytes,
            parent_bytes,
            file_bytes,
            inherited_blocks,
            has_checksums,
            page_blocks,
            directory,
        })
    }
}

/// The pages of a layer, each after its number, in ascending order.
pub(crate) type Directory = Vec<(u64, Twin)>;

pub(crate) fn encode_directory(directory: &Directory) -> Vec<u8> {
    let mut out = Vec::new();
    for (page, twin) in directory {
        out.put_u64(*page);
        twin.encode(&mut out);
    }
    out
}

pub(crate) fn decode_directory(header: &Header, mut rest: &[u8]) -> Option<Directory> {
    let pages = header.blocks().div_ceil(header.page_blocks.into());
    let mut directory = Directory::new();
    while !rest.is_empty() {
        let least = directory.last().map_or(0, |(last, _)| last + 1);
        let page = rest.try_get_u64().ok().filter(|page| (least..pages).contains(page))?;
        directory.push((page, Twin::decode(&mut rest, header.file_bytes)?));
    }
    Some(directory)
}

/// Consecutive blocks of a snapshot that are also consecutive in a file, or are all zeroes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) blocks: Range<u64>,
    /// The byte offset in the file. `None` for zeroes.
    pub(crate) offset: Option<u64>,
    /// As for [`entry_at`].
    pub(crate) entries: Vec<Entry>,
}

/// The entry of a block in a list that has one for each block, a single one for all, or none without checksums.
pub(crate) fn entry_at(entries: &[Entry], index: u64) -> Entry {
    entries.get(index as usize).or(entries.first()).copied().unwrap_or(Entry::Unknown)
}

impl Run {
    pub(crate) const fn count(&self) -> u64 {
        self.blocks.end - self.blocks.start
    }

    pub(crate) fn entry(&self, block: u64) -> Entry {
        entry_at(&self.entries, block - self.blocks.start)
    }

    /// The part within `blocks`, unless that is empty.
    pub(crate) fn cut(&self, blocks: &Range<u64>) -> Option<Self> {
        let blocks = blocks.start.max(self.blocks.start)..blocks.end.min(self.blocks.end);
        if blocks.is_empty() {
            return None;
        }
        let skipped = blocks.start - self.blocks.start;
        let entries = match self.entries.len() {
            0 | 1 => &self.entries[..],
            _ => &self.entries[skipped as usize..(blocks.end - self.blocks.start) as usize],
        };
        Some(Self { blocks, offset: self.offset.map(|offset| offset + skipped * BLOCK_BYTES), entries: entries.into() })
    }
}

/// Encodes the sorted runs of the page that begins at block `first`.
pub(crate) fn encode_page(first: u64, runs: &[Run]) -> Vec<u8> {
    let mut out = Vec::new();
    for run in runs {
        let has_one_entry = run.entries.iter().all(|entry| *entry == run.entries[0]);
        out.put_u16((run.blocks.start - first) as u16);
        out.put_u16(run.count() as u16);
        out.put_u8(if run.offset.is_some() { HAS_DATA } else { 0 } | if has_one_entry { HAS_ONE_ENTRY } else { 0 });
        run.offset.into_iter().for_each(|offset| out.put_u64(offset));
        let count = if has_one_entry { 1 } else { run.count() };
        (0..count).for_each(|index| out.put_slice(&encode_entry(entry_at(&run.entries, index))));
    }
    out
}

pub(crate) fn decode_page(header: &Header, page: u64, mut rest: &[u8]) -> Option<Vec<Run>> {
    let covered = header.blocks_of_page(page);
    let mut runs = Vec::<Run>::new();
    while !rest.is_empty() {
        let start = covered.start + u64::from(rest.try_get_u16().ok()?);
        let count = u64::from(rest.try_get_u16().ok()?);
        let flags = rest.try_get_u8().ok().filter(|flags| flags & !(HAS_DATA | HAS_ONE_ENTRY) == 0)?;
        let offset = if flags & HAS_DATA == 0 { None } else { Some(rest.try_get_u64().ok()?) };
        let is_valid = count > 0
            && start + count <= covered.end
            && runs.last().is_none_or(|last| last.blocks.end <= start)
            && offset.is_none_or(|it| {
                it.is_multiple_of(BLOCK_BYTES) && is_inside(it, count * BLOCK_BYTES, header.file_bytes)
            });
        let listed = if flags & HAS_ONE_ENTRY == 0 { count as usize } else { 1 };
        let encoded = rest.split_off(..5 * listed).filter(|_| is_valid)?;
        let entries = encoded.as_chunks().0.iter().map(|entry| decode_entry(*entry)).collect::<Option<_>>()?;
        runs.push(Run { blocks: start..start + count, offset, entries });
    }
    Some(runs)
}

/// Decodes `bytes` as a directory and as the first page, and returns the blocks of that page's runs. It is for the fuzzer.
pub fn decode_index(header: &Header, bytes: &[u8]) -> (bool, Vec<Range<u64>>) {
    let runs = decode_page(header, 0, bytes).unwrap_or_default();
    (decode_directory(header, bytes).is_some(), runs.into_iter().map(|run| run.blocks).collect())
}

/// The state of an entry in one byte, and its checksum.
pub fn encode_entry(entry: Entry) -> [u8; 5] {
    let (state, crc) = match entry {
        Entry::Unknown => (0, 0),
        Entry::Hint(crc) => (1, crc),
        Entry::Sure(crc) => (2, crc),
        Entry::Bad(crc) => (3, crc),
    };
    let [a, b, c, d] = u32::to_be_bytes(crc);
    [state, a, b, c, d]
}

pub fn decode_entry([state, crc @ ..]: [u8; 5]) -> Option<Entry> {
    let crc = u32::from_be_bytes(crc);
    [Entry::Unknown, Entry::Hint(crc), Entry::Sure(crc), Entry::Bad(crc)].get(usize::from(state)).copied()
}

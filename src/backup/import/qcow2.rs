//! Reads the current state of any qcow2 image that is complete in itself (QEMU's `docs/interop/qcow2`).
//!
//! It supports the versions 2 and 3, all cluster sizes, clusters compressed with deflate, and subclusters. It needs the
//! refcounts only to find the end of the image, and reads no internal snapshot. The reader of backups, `backup::qcow2`, is another one: it accepts only what shimai wrote.
//!
//! Invariants: no other file is opened, whatever the image names. No buffer is larger than the file, or than one cluster.

#[cfg(test)]
mod tests;

use bytes::Buf;

use super::error::SourceError;
use super::image::Stored;
use super::sparse::{BLOCK_BYTES, is_zero};
use crate::qcow2::BYTES_MAX;

pub(super) const MAGIC: &[u8] = b"QFI\xfb";

const HEADER_BYTES_V2: usize = 72;
const HEADER_BYTES_V3: usize = 104;
const CLUSTER_BITS: std::ops::RangeInclusive<u32> = 9..=21;
/// QEMU's limit for the L1 table.
const L1_BYTES_MAX: u64 = 32 << 20;
const SECTOR_BYTES: u64 = 512;
/// The offset of `refcount_order` in the header of version 3.
const REFCOUNT_ORDER_OFFSET: usize = 96;
/// Version 2 has refcounts of 16 bits.
const REFCOUNT_ORDER_V2: u32 = 4;
const REFCOUNT_ORDER_MAX: u32 = 6;
/// QEMU's limit for the refcount table.
const REFCOUNT_TABLE_BYTES_MAX: u64 = 8 << 20;

// The incompatible features. The first says that the refcounts are out of date.
const DIRTY: u64 = 1 << 0;
const CORRUPT: u64 = 1 << 1;
const DATA_FILE: u64 = 1 << 2;
const OTHER_COMPRESSION: u64 = 1 << 3;
const SUBCLUSTERS: u64 = 1 << 4;

// The parts of a table entry.
const OFFSET_MASK: u64 = 0x00ff_ffff_ffff_fe00;
const COMPRESSED: u64 = 1 << 62;
const READS_ZEROES: u64 = 1;
const SUBCLUSTERS_PER_CLUSTER: u64 = 32;

/// Where the image has the data at one offset of the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mapping {
    Zeroes,
    /// The offset of that very byte in the file.
    Plain(u64),
    /// The place of the whole cluster in the file.
    Compressed(CompressedCluster),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CompressedCluster {
    offset: u64,
    /// The stream may end before this length does.
    bytes: u64,
}

/// Where an image records which clusters of its file it uses.
#[derive(Clone, Copy)]
struct Refcounts {
    table_offset: u64,
    table_clusters: u32,
    /// The binary logarithm of the bits of one count.
    order: u32,
}

/// An open image. Each method takes the file that it was opened from.
pub(super) struct Qcow2 {
    bytes: u64,
    cluster_bits: u32,
    has_subclusters: bool,
    snapshots: u32,
    refcounts: Refcounts,
    /// The end of the last table or data of the current state in the file.
    mapped_until: u64,
    /// The offset of each L2 table, or 0.
    l1: Vec<u64>,
    /// The offset and the bytes of the L2 table that was used last.
    l2: Option<(u64, Vec<u8>)>,
    /// The cluster that was decompressed last. A large one takes several reads.
    decompressed: Option<(CompressedCluster, Vec<u8>)>,
}

impl Qcow2 {
    /// Reads the header and checks all tables, so that a truncated image is refused before anything is written.
    pub(super) fn open(file: &dyn Stored) -> Result<Self, SourceError> {
        let header = read_bytes(file, 0, HEADER_BYTES_V2 as u64)?;
        let mut fields = &header[MAGIC.len()..];
        let version = fields.get_u32();
        let backing_name_offset = fields.get_u64();
        let _backing_name_bytes = fields.get_u32();
        let cluster_bits = fields.get_u32();
        let bytes = fields.get_u64();
        let encryption = fields.get_u32();
        let l1_entries = fields.get_u32();
        let l1_offset = fields.get_u64();
        let table_offset = fields.get_u64();
        let table_clusters = fields.get_u32();
        let snapshots = fields.get_u32();
        let (features, order) = match version {
            2 => (0, REFCOUNT_ORDER_V2),
            3 => {
                let header = read_bytes(file, 0, HEADER_BYTES_V3 as u64)?;
                ((&header[HEADER_BYTES_V2..]).get_u64(), (&header[REFCOUNT_ORDER_OFFSET..]).get_u32())
            }
            _ => return Err(SourceError::UnknownFeature),
        };
        if backing_name_offset != 0 {
            return Err(SourceError::BackingFile);
        }
        if encryption != 0 {
            return Err(SourceError::Encrypted);
        }
        check_features(features)?;
        if !CLUSTER_BITS.contains(&cluster_bits) {
            return Err(SourceError::Damaged { offset: 0 });
        }
        let has_subclusters = features & SUBCLUSTERS != 0;
        let mut image = Self {
            bytes,
            cluster_bits,
            has_subclusters,
            snapshots,
            refcounts: Refcounts { table_offset, table_clusters, order },
            mapped_until: 0,
            l1: Vec::new(),
            l2: None,
            decompressed: None,
        };
        let tables = bytes.div_ceil(image.table_span());
        if tables > u64::from(l1_entries) || tables * 8 > L1_BYTES_MAX {
            return Err(SourceError::Damaged { offset: 0 });
        }
        // The size bounds the work of checking the tables.
        if bytes > BYTES_MAX {
            return Err(SourceError::TooLarge { bytes });
        }
        let l1 = read_bytes(file, l1_offset, tables * 8)?;
        image.mapped_until = l1_offset + tables * 8;
        image.l1 = l1.as_chunks().0.iter().map(|entry| u64::from_be_bytes(*entry) & OFFSET_MASK).collect();
        image.check_tables(file, l1_offset).map(|()| image)
    }

    /// The size of the disk.
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The number of internal snapshots.
    pub(super) const fn snapshots(&self) -> u32 {
        self.snapshots
    }

    /// The end of the last cluster of the file that belongs to the image. Only the refcounts show those of snapshots and bitmaps.
    pub(super) fn used_bytes(&self, file: &dyn Stored) -> Result<u64, SourceError> {
        let Refcounts { table_offset, table_clusters, order } = self.refcounts;
        let cluster_bytes = self.cluster_bytes();
        let table_bytes = u64::from(table_clusters) * cluster_bytes;
        if order > REFCOUNT_ORDER_MAX || table_bytes > REFCOUNT_TABLE_BYTES_MAX {
            return Err(SourceError::Damaged { offset: 0 });
        }
        let counts_per_block = (cluster_bytes * 8) >> order;
        let blocks = file.bytes().div_ceil(cluster_bytes).div_ceil(counts_per_block);
        let table = read_bytes(file, table_offset, table_bytes.min(blocks * 8))?;
        // The refcounts of a dirty image may lack its newest clusters.
        let mut end = self.mapped_until.max(table_offset + table_bytes);
        let offsets = table.as_chunks().0.iter().map(|entry| u64::from_be_bytes(*entry) & OFFSET_MASK);
        for (index, offset) in offsets.enumerate().rev().filter(|(_, offset)| *offset != 0) {
            let block = read_bytes(file, offset, cluster_bytes)?;
            end = end.max(offset + cluster_bytes);
            if let Some(last) = block.iter().rposition(|byte| *byte != 0) {
                // Counts that share a byte begin at its lowest bit.
                let bits = last as u64 * 8 + u64::from(block[last].ilog2()) + 1;
                end = end.max((index as u64 * counts_per_block + bits.div_ceil(1 << order)) * cluster_bytes);
                break;
            }
        }
        Ok(end.next_multiple_of(cluster_bytes))
    }

    /// The first offset at or after `at` for which the image stores data.
    pub(super) fn next_data(&mut self, file: &dyn Stored, mut at: u64) -> Result<Option<u64>, SourceError> {
        while at < self.bytes {
            match self.map(file, at)? {
                (Mapping::Zeroes, count) => at += count,
                _ => return Ok(Some(at)),
            }
        }
        Ok(None)
    }

    /// Fills `buffer`, which must not reach beyond the end of the disk.
    pub(super) fn read(&mut self, file: &dyn Stored, mut at: u64, mut buffer: &mut [u8]) -> Result<(), SourceError> {
        while !buffer.is_empty() {
            let (mapping, count) = self.map(file, at)?;
            let (part, rest) = buffer.split_at_mut(count.min(buffer.len() as u64) as usize);
            match mapping {
                Mapping::Zeroes => part.fill(0),
                Mapping::Plain(offset) => read_into(file, offset, part)?,
                Mapping::Compressed(cluster) => {
                    let start = (at % self.cluster_bytes()) as usize;
                    part.copy_from_slice(&self.decompress(file, cluster)?[start..start + part.len()]);
                }
            }
            at += part.len() as u64;
            buffer = rest;
        }
        Ok(())
    }

    const fn cluster_bytes(&self) -> u64 {
        1 << self.cluster_bits
    }

    const fn entry_bytes(&self) -> u64 {
        if self.has_subclusters { 16 } else { 8 }
    }

    /// The bytes of the disk that one L2 table maps.
    const fn table_span(&self) -> u64 {
        self.cluster_bytes() / self.entry_bytes() * self.cluster_bytes()
    }

    fn check_tables(&mut self, file: &dyn Stored, l1_offset: u64) -> Result<(), SourceError> {
        // Each table has a cluster of its own. Without this check, a small file could take hours to read.
        let mut tables = Vec::from_iter(self.l1.iter().filter(|offset| **offset != 0));
        tables.sort_unstable();
        if tables.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err(SourceError::Damaged { offset: l1_offset });
        }
        let cluster_bytes = self.cluster_bytes();
        for table in self.l1.iter_mut().filter(|offset| **offset != 0) {
            check_is_stored(file, *table, cluster_bytes)?;
            let end = *table + cluster_bytes;
            self.mapped_until = self.mapped_until.max(end);
            // A table in a hole of the file maps nothing, and a small file can have terabytes of holes.
            if file.next_data(*table)?.is_none_or(|at| at >= end) {
                *table = 0;
            }
        }
        let mut at = 0;
        while at < self.bytes {
            let (mapping, count) = self.map(file, at)?;
            let (offset, bytes) = match mapping {
                Mapping::Zeroes => (0, 0),
                Mapping::Plain(offset) => (offset, count),
                // The file may end within the last sector of the stream.
                Mapping::Compressed(it) => (it.offset, it.bytes.saturating_sub(SECTOR_BYTES) + 1),
            };
            check_is_stored(file, offset, bytes)?;
            self.mapped_until = self.mapped_until.max(offset + bytes);
            at += count;
        }
        Ok(())
    }

    /// Returns the mapping of an offset of the disk, and the number of bytes from there for which it holds.
    fn map(&mut self, file: &dyn Stored, at: u64) -> Result<(Mapping, u64), SourceError> {
        let cluster_bytes = self.cluster_bytes();
        let disk_bytes = self.bytes;
        let until_next = |unit: u64| (unit - at % unit).min(disk_bytes - at);
        let table = self.l1[(at / self.table_span()) as usize];
        if table == 0 {
            return Ok((Mapping::Zeroes, until_next(self.table_span())));
        }
        let position = at % self.table_span() / cluster_bytes * self.entry_bytes();
        let (entry, bitmap) = self.entry(file, table, position as usize)?;
        if entry == 0 && bitmap.is_none_or(|bitmap| bitmap == 0) {
            let clusters = self.empty_entries(position as usize);
            let count = clusters * cluster_bytes - at % cluster_bytes;
            return Ok((Mapping::Zeroes, count.min(disk_bytes - at)));
        }
        if entry & COMPRESSED != 0 {
            return Ok((Mapping::Compressed(self.compressed_cluster(entry)), until_next(cluster_bytes)));
        }
        let offset = entry & OFFSET_MASK;
        let (has_data, unit) = match bitmap {
            // The lower half of the bitmap says which subclusters are allocated. All others read as zeroes.
            Some(bitmap) => {
                let unit = cluster_bytes / SUBCLUSTERS_PER_CLUSTER;
                ((bitmap >> (at % cluster_bytes / unit)) & 1 != 0, unit)
            }
            None => (offset != 0 && entry & READS_ZEROES == 0, cluster_bytes),
        };
        if !has_data {
            return Ok((Mapping::Zeroes, until_next(unit)));
        }
        if offset == 0 || !offset.is_multiple_of(cluster_bytes) {
            return Err(SourceError::Damaged { offset: table + position });
        }
        Ok((Mapping::Plain(offset + at % cluster_bytes), until_next(unit)))
    }

    /// The entry at a byte position of an L2 table, and its bitmap of subclusters.
    fn entry(&mut self, file: &dyn Stored, table: u64, position: usize) -> Result<(u64, Option<u64>), SourceError> {
        if !table.is_multiple_of(self.cluster_bytes()) {
            return Err(SourceError::Damaged { offset: table });
        }
        let bytes = match self.l2.take().filter(|(offset, _)| *offset == table) {
            Some((_, bytes)) => bytes,
            None => read_bytes(file, table, self.cluster_bytes())?,
        };
        let mut fields = &self.l2.insert((table, bytes)).1[position..];
        let entry = fields.get_u64();
        Ok((entry, self.has_subclusters.then(|| fields.get_u64())))
    }

    /// The number of adjacent empty entries from a byte position of the L2 table that was used last.
    fn empty_entries(&self, position: usize) -> u64 {
        let rest = &self.l2.as_ref().expect("the caller has read an entry").1[position..];
        let in_blocks: usize = rest.chunks(BLOCK_BYTES).take_while(|block| is_zero(block)).map(<[u8]>::len).sum();
        let zeroes = in_blocks + rest[in_blocks..].iter().take_while(|byte| **byte == 0).count();
        zeroes as u64 / self.entry_bytes()
    }

    /// An entry has the offset in its low bits, and above them the number of sectors that follow the first one.
    const fn compressed_cluster(&self, entry: u64) -> CompressedCluster {
        let offset_bits = 62 - (self.cluster_bits - 8);
        let offset = entry & ((1 << offset_bits) - 1);
        let sectors = ((entry & (COMPRESSED - 1)) >> offset_bits) + 1;
        CompressedCluster { offset, bytes: sectors * SECTOR_BYTES - offset % SECTOR_BYTES }
    }

    fn decompress(&mut self, file: &dyn Stored, cluster: CompressedCluster) -> Result<&[u8], SourceError> {
        let data = match self.decompressed.take() {
            Some((last, data)) if last == cluster => data,
            last => {
                let mut data = last.map_or_else(|| vec![0; self.cluster_bytes() as usize], |(_, data)| data);
                let bytes = cluster.bytes.min(file.bytes().saturating_sub(cluster.offset));
                if !inflate(&read_bytes(file, cluster.offset, bytes)?, &mut data)? {
                    return Err(SourceError::Damaged { offset: cluster.offset });
                }
                data
            }
        };
        Ok(&self.decompressed.insert((cluster, data)).1)
    }
}

fn check_features(features: u64) -> Result<(), SourceError> {
    match features & !(DIRTY | SUBCLUSTERS) {
        0 => Ok(()),
        other if other & DATA_FILE != 0 => Err(SourceError::DataFile),
        other if other & CORRUPT != 0 => Err(SourceError::MarkedCorrupt),
        OTHER_COMPRESSION => Err(SourceError::Zstd),
        _ => Err(SourceError::UnknownFeature),
    }
}

/// Returns whether `stream` is valid and fills `cluster`.
#[cfg(feature = "full")]
fn inflate(stream: &[u8], cluster: &mut [u8]) -> std::io::Result<bool> {
    let mut inflater = zlib_rs::Inflate::new(false, 15);
    let result = inflater.decompress(stream, cluster, zlib_rs::InflateFlush::Finish);
    Ok(result.is_ok() && inflater.total_out() == cluster.len() as u64)
}

#[cfg(not(feature = "full"))]
fn inflate(_: &[u8], _: &mut [u8]) -> std::io::Result<bool> {
    Err(std::io::Error::other(shimai_model::demo_build::NotInDemoBuild::Deflate))
}

fn check_is_stored(file: &dyn Stored, offset: u64, bytes: u64) -> Result<(), SourceError> {
    if offset.saturating_add(bytes) <= file.bytes() { Ok(()) } else { Err(SourceError::Truncated { offset }) }
}

fn read_into(file: &dyn Stored, offset: u64, buffer: &mut [u8]) -> Result<(), SourceError> {
    check_is_stored(file, offset, buffer.len() as u64)?;
    file.read_within(offset, buffer)
}

fn read_bytes(file: &dyn Stored, offset: u64, bytes: u64) -> Result<Vec<u8>, SourceError> {
    check_is_stored(file, offset, bytes)?;
    let mut buffer = vec![0; bytes as usize];
    file.read_within(offset, &mut buffer).map(|()| buffer)
}

impl Stored for &[u8] {
    fn bytes(&self) -> u64 {
        self.len() as u64
    }

    fn read_within(&self, at: u64, buffer: &mut [u8]) -> Result<(), SourceError> {
        buffer.copy_from_slice(&self[at as usize..][..buffer.len()]);
        Ok(())
    }
}

/// Opens `bytes` as an image, and reads its first data.
///
/// # Panics
/// A part that the image reports as a hole does not read as zeroes.
pub(crate) fn fuzz(bytes: &[u8]) {
    const READS_MAX: usize = 64;
    let Ok(mut image) = Qcow2::open(&bytes) else { return };
    // Only a panic is a fault.
    let _ = image.used_bytes(&bytes);
    let mut buffer = [0; 3000];
    let mut at = 0;
    for _ in 0..READS_MAX {
        let found = image.next_data(&bytes, at).expect("the tables were checked");
        let data_at = found.unwrap_or(image.bytes);
        let hole = &mut buffer[..(data_at - at).min(512) as usize];
        image.read(&bytes, at, hole).expect("a hole needs only the tables");
        assert!(is_zero(hole));
        let count = (image.bytes - data_at).min(buffer.len() as u64);
        if found.is_none() || image.read(&bytes, data_at, &mut buffer[..count as usize]).is_err() {
            return;
        }
        at = data_at + count;
    }
}

//! The anchor: the part of the superblock that names a disk's table.
//!
//! ```text
//! E40 magic   E48 version   E4A entries per sector   E4B pages per region   E4C seal
//! E50 ID      E58 offset    E60 blocks               E68 reserved           E7C CRC
//! ```
//!
//! Kernel DRBD and older releases zero these bytes before they write data, which invalidates the table.

use std::ops::Range;

use bytes::{Buf, BufMut};
use shimai_model::units::BLOCK_BYTES;

use super::PAGE_BYTES;
use super::geometry::Geometry;
use super::map::{self, PAGE_RECORDS, Record};

const PLACE: Range<usize> = 0xE40..0xE80;
const CRC_AT: usize = 0x3C;
const MAGIC: u64 = u64::from_be_bytes(*b"shimaiCK");
const VERSION: u16 = 1;
/// 1 PiB, the largest volume that DRBD's metadata describes.
const BLOCKS_MAX: u64 = 1 << 38;

/// The offset that stands for the first byte of a `checksum-disk`.
pub const OWN_DISK_OFFSET: u64 = 1 << 62;

/// A table on a `checksum-disk` never moves, so it covers up to this multiple of the data.
const OWN_DISK_GROWTH: u64 = 16;

/// The identity and the place of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Anchor {
    /// A random number, which every sector of the table repeats.
    pub id: u64,
    /// The byte offset of the region map. The table follows the map.
    pub offset: u64,
    /// The number of blocks that the table covers.
    pub blocks: u64,
    /// The table's shape.
    pub geometry: Geometry,
    /// The checksum of the map of a cleanly detached `checksum-disk`, which could be restored apart from its data.
    pub seal: Option<u32>,
}

impl Anchor {
    /// A table at the end of the first `usable` bytes of a disk, for all data before it. `None` if there is no room.
    #[must_use]
    pub fn at_end(id: u64, usable: u64, geometry: Geometry) -> Option<Self> {
        let blocks = most_blocks(|blocks| geometry.usable_bytes_for(blocks * BLOCK_BYTES) <= usable)?;
        let offset = usable - usable % BLOCK_BYTES - geometry.stored_bytes(blocks);
        Some(Self { id, offset, blocks, geometry, seal: None })
    }

    /// The size of a `checksum-disk` that lets a data area of `usable` bytes grow as far as any can.
    #[must_use]
    pub fn largest_own_disk(usable: u64, geometry: Geometry) -> u64 {
        geometry.stored_bytes(usable / BLOCK_BYTES * OWN_DISK_GROWTH)
    }

    /// A table on a `checksum-disk` of `disk_bytes`, for a data area of `usable` bytes.
    pub fn on_own_disk(id: u64, usable: u64, disk_bytes: u64, geometry: Geometry) -> Option<Self> {
        let wanted = usable / BLOCK_BYTES * OWN_DISK_GROWTH;
        let blocks = most_blocks(|blocks| blocks <= wanted && geometry.stored_bytes(blocks) <= disk_bytes)?;
        Some(Self { id, offset: OWN_DISK_OFFSET, blocks, geometry, seal: None })
    }

    /// Reads the anchor in a superblock's 4096 bytes. `None` if it is absent, damaged or of another version.
    #[must_use]
    pub fn decode(superblock: &[u8]) -> Option<Self> {
        let (mut fields, mut crc) = superblock.get(PLACE)?.split_at(CRC_AT);
        if crc.get_u32() != crc32c::crc32c(fields) || fields.get_u64() != MAGIC || fields.get_u16() != VERSION {
            return None;
        }
        let geometry = Geometry::new(fields.get_u8().into(), fields.get_u8().into())?;
        let seal = Some(fields.get_u32()).filter(|seal| *seal != 0);
        let id = fields.get_u64();
        let offset = fields.get_u64();
        let blocks = fields.get_u64();
        let is_valid = (1..=BLOCKS_MAX).contains(&blocks)
            && (blocks * BLOCK_BYTES..=OWN_DISK_OFFSET).contains(&offset)
            && offset.is_multiple_of(BLOCK_BYTES);
        is_valid.then_some(Self { id, offset, blocks, geometry, seal })
    }

    /// Writes the anchor into a superblock's 4096 bytes.
    pub fn encode_into(&self, superblock: &mut [u8]) {
        let place = &mut superblock[PLACE];
        place.fill(0);
        let mut fields = &mut place[..];
        fields.put_u64(MAGIC);
        fields.put_u16(VERSION);
        fields.put_slice(&[self.geometry.sector_blocks, self.geometry.region_pages]);
        fields.put_u32(self.seal.unwrap_or(0));
        [self.id, self.offset, self.blocks].into_iter().for_each(|field| fields.put_u64(field));
        let crc = crc32c::crc32c(&place[..CRC_AT]);
        place[CRC_AT..].copy_from_slice(&crc.to_be_bytes());
    }

    /// True if the table is on a `checksum-disk`.
    #[must_use]
    pub fn is_on_own_disk(&self) -> bool {
        self.offset == OWN_DISK_OFFSET
    }

    /// The number of regions.
    #[must_use]
    pub fn regions(&self) -> u64 {
        self.blocks.div_ceil(self.geometry.region_blocks())
    }

    /// The blocks that a region covers.
    #[must_use]
    pub fn blocks_of_region(&self, region: u64) -> Range<u64> {
        let size = self.geometry.region_blocks();
        self.blocks.min(region * size)..self.blocks.min((region + 1) * size)
    }

    /// The place of the region map on the disk.
    #[must_use]
    pub fn map_bytes(&self) -> Range<u64> {
        self.offset..self.offset + self.map_pages() * PAGE_BYTES as u64
    }

    /// The place of the table on the disk, without the map.
    #[must_use]
    pub fn table_bytes(&self) -> Range<u64> {
        self.map_bytes().end..self.offset + self.geometry.stored_bytes(self.blocks)
    }

    /// The place of one region's part of the table.
    #[must_use]
    pub fn region_bytes(&self, region: u64) -> Range<u64> {
        let pages = self.geometry.pages_of_region(region);
        self.page_offset(pages.start)..self.page_offset(pages.end)
    }

    /// The map of a new table. The first `zeroed_bytes` of the data read as zeroes, and the other blocks are unknown.
    #[must_use]
    pub fn new_map(&self, zeroed_bytes: u64) -> Vec<u8> {
        map::encode(self.id, 0..self.map_pages(), |region| {
            let blocks = self.blocks_of_region(region);
            Record::Blank {
                zero_blocks: blocks.end.min(zeroed_bytes / BLOCK_BYTES).saturating_sub(blocks.start) as u16,
            }
        })
    }

    pub(crate) fn map_pages(&self) -> u64 {
        self.regions().div_ceil(PAGE_RECORDS as u64)
    }

    pub(crate) fn page_offset(&self, page: u64) -> u64 {
        self.map_bytes().end + page * PAGE_BYTES as u64
    }
}

/// The largest positive number of blocks that `fits`, by bisection.
fn most_blocks(fits: impl Fn(u64) -> bool) -> Option<u64> {
    let mut low = 0;
    let mut high = BLOCKS_MAX;
    while low < high {
        let middle = (low + high).div_ceil(2);
        (low, high) = if fits(middle) { (middle, high) } else { (low, middle - 1) };
    }
    (low > 0).then_some(low)
}

//! The checksum of those parts of an attached disk's bitmap that are not being changed, in the padding of the superblock.
//!
//! ```text
//! B80  magic "SMBI"   B84  bitmap pages   B88  regions, one bit each   B90  their checksum   B94  CRC-32C of 604..608 and B80..B94
//! ```
//!
//! All numbers are big-endian. The last field includes the checksum of the superblock copy, so the record is void after any writer has
//! changed DRBD's fields, and after a torn write.

use std::ops::Range;

use bytes::{Buf, BufMut};

use super::copy::{COPY_CRC, SuperblockCopy};
use crate::METADATA_BLOCK_BYTES;

const MAGIC: &[u8; 4] = b"SMBI";
const BODY: Range<usize> = 0xB80..0xB94;
const CRC: Range<usize> = BODY.end..BODY.end + 4;

/// A subset of the up to 64 regions of equal length into which the pages of a bitmap are divided.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BitmapRegions {
    pages: u32,
    mask: u64,
}

impl BitmapRegions {
    /// The regions that contain every page of any bitmap.
    pub const EVERY_PAGE: Self = Self { pages: u32::MAX, mask: u64::MAX };

    /// All regions of a bitmap with this many pages.
    pub fn all(pages: usize) -> Self {
        let mut all = Self { pages: pages as u32, mask: 0 };
        all.mask = (0..pages).step_by(all.region_pages()).fold(0, |mask, page| mask | all.bit(page));
        all
    }

    /// The length of the whole bitmap.
    pub fn pages(self) -> usize {
        self.pages as usize
    }

    pub fn is_empty(self) -> bool {
        self.mask == 0
    }

    pub fn contains(self, page: usize) -> bool {
        self.mask & self.bit(page) != 0
    }

    /// Removes the region that has this page.
    pub fn remove(&mut self, page: usize) {
        self.mask &= !self.bit(page);
    }

    fn region_pages(self) -> usize {
        self.pages().div_ceil(u64::BITS as usize).max(1)
    }

    fn bit(self, page: usize) -> u64 {
        if page < self.pages() { 1 << (page / self.region_pages()) } else { 0 }
    }
}

/// Identifies the bytes of some regions of the bitmap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdleBitmapChecksum {
    pub regions: BitmapRegions,
    crc: u32,
}

impl IdleBitmapChecksum {
    /// Combines the CRC-32C of each page in the regions. `None` if `page_crcs` is too short for them.
    pub fn of(regions: BitmapRegions, page_crcs: &[u32]) -> Option<Self> {
        let covered = page_crcs.get(..regions.pages())?.iter().enumerate().filter(|(page, _)| regions.contains(*page));
        let crc = covered.fold(0, |crc, (_, page_crc)| crc32c::crc32c_append(crc, &page_crc.to_be_bytes()));
        Some(Self { regions, crc })
    }

    /// Reads the record in a superblock's bytes. `None` if there is none, or it is damaged or stale.
    pub fn decode(block: &[u8]) -> Option<Self> {
        SuperblockCopy::decode(block)?;
        if block.get(CRC)? != record_crc(block) {
            return None;
        }
        let mut fields = block[BODY].strip_prefix(MAGIC)?;
        let regions = BitmapRegions { pages: fields.get_u32(), mask: fields.get_u64() };
        Some(Self { regions, crc: fields.get_u32() })
    }

    /// Adds the record to an encoded superblock that has its copy.
    pub fn encode_into(self, block: &mut [u8; METADATA_BLOCK_BYTES]) {
        let mut out = &mut block[BODY];
        out.put_slice(MAGIC);
        out.put_u32(self.regions.pages);
        out.put_u64(self.regions.mask);
        out.put_u32(self.crc);
        let crc = record_crc(block);
        block[CRC].copy_from_slice(&crc);
    }

    /// Removes the record from a superblock's bytes.
    pub fn erase(block: &mut [u8; METADATA_BLOCK_BYTES]) {
        block[BODY.start..CRC.end].fill(0);
    }
}

fn record_crc(block: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(&block[COPY_CRC]), &block[BODY]).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_page_is_in_exactly_one_region() {
        for pages in [1, 63, 64, 65, 1000] {
            let mut regions = BitmapRegions::all(pages);
            assert!((0..pages).all(|page| regions.contains(page)) && !regions.contains(pages));
            regions.remove(0);
            assert_eq!((0..pages).filter(|page| !regions.contains(*page)).count(), pages.div_ceil(64));
            (0..pages).for_each(|page| regions.remove(page));
            assert!(regions.is_empty());
        }
    }

    #[test]
    fn stored_record_keeps_its_bytes_and_is_void_beside_another_copy() {
        let stored = include_bytes!("../../../tests/compat/fixtures/idle-bitmap-checksum.bin");
        let mut regions = BitmapRegions::all(3);
        regions.remove(1);
        let checksum = IdleBitmapChecksum::of(regions, &[1, 2, 3]).expect("there are three pages");
        assert_eq!(IdleBitmapChecksum::decode(stored), Some(checksum));
        let mut block = *stored;
        IdleBitmapChecksum::erase(&mut block);
        assert_eq!(IdleBitmapChecksum::decode(&block), None);
        checksum.encode_into(&mut block);
        assert!(block == *stored);
        SuperblockCopy::default().encode_into(&mut block);
        assert_eq!(IdleBitmapChecksum::decode(&block), None);
    }
}

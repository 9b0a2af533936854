//! A page of the table. Each of its sectors has 112 CRCs, and then their states in 2 bits each, lowest bits first.

use std::ops::Range;

use bytes::Buf;

use super::anchor::Anchor;
use super::entry::{Entry, ZERO_CRC};
use super::{PAGE_BYTES, PAGE_SECTORS, SECTOR_BYTES, valid_sector, write_trailer};

pub(super) const SECTOR_ENTRIES: usize = 112;
const STATES: Range<usize> = SECTOR_ENTRIES * 4..SECTOR_ENTRIES * 4 + SECTOR_ENTRIES / 4;

const UNKNOWN: u8 = 0;
const HINT: u8 = 1;
const SURE: u8 = 2;
const BAD: u8 = 3;

/// The CRCs of a sector whose blocks are all zeroes.
const ZERO_CRCS: [[u8; 4]; SECTOR_ENTRIES] = [ZERO_CRC.to_be_bytes(); SECTOR_ENTRIES];
/// The states of four sure entries.
const FOUR_SURE: u8 = SURE * 0b0101_0101;

/// A page in memory, in its stored form.
#[derive(Debug)]
pub(crate) struct Page {
    bytes: Box<[u8; PAGE_BYTES]>,
    blocks: Range<u64>,
    sector_blocks: u32,
    /// The page's share of its region's digest, as last read or encoded.
    pub(crate) digest: u32,
}

impl Page {
    /// Decodes page `number`, and returns whether all its sectors are valid. The other sectors get the entries of a blank
    /// region with `zero_blocks`.
    pub(crate) fn decode(anchor: &Anchor, number: u64, bytes: &[u8], zero_blocks: u16) -> (Self, bool) {
        let geometry = anchor.geometry;
        let blocks = geometry.blocks_of_page(number);
        let sector_blocks = u32::from(geometry.sector_blocks);
        let region_start = geometry.region_of_page(number) * geometry.region_blocks();
        let mut page = Self { bytes: Box::new([0; PAGE_BYTES]), blocks, sector_blocks, digest: 0 };
        let mut is_valid = true;
        for (index, sector_number) in sector_numbers(number).enumerate() {
            if let Some((sector, crc)) = valid_sector(bytes, index, anchor.id, sector_number) {
                page.bytes[index * SECTOR_BYTES..][..SECTOR_BYTES].copy_from_slice(sector);
                page.digest = page.digest.wrapping_add(mix(crc));
            } else {
                let first = sector_number * u64::from(sector_blocks) - region_start;
                let zeroes = u64::from(zero_blocks).saturating_sub(first).min(u64::from(sector_blocks));
                set_leading_zeroes(&mut page.bytes[index * SECTOR_BYTES..], zeroes as usize);
                is_valid = false;
            }
        }
        (page, is_valid)
    }

    /// Decodes the pages of a region, and returns the digest of their valid sectors.
    pub(crate) fn decode_region(anchor: &Anchor, region: u64, bytes: &[u8], zero_blocks: u16) -> (Vec<Self>, u32) {
        let mut pages = Vec::new();
        let mut digest = 0_u32;
        let mut stored = bytes.chunks(PAGE_BYTES);
        for number in anchor.geometry.pages_of_region(region) {
            let (page, _) = Self::decode(anchor, number, stored.next().unwrap_or_default(), zero_blocks);
            digest = digest.wrapping_add(page.digest);
            pages.push(page);
        }
        (pages, digest)
    }

    /// Returns the bytes to store as page `number` of table `id`, and updates `digest`.
    pub(crate) fn encode(&mut self, id: u64, number: u64) -> &[u8] {
        let sectors = self.bytes.chunks_exact_mut(SECTOR_BYTES).zip(sector_numbers(number));
        self.digest = sectors.map(|(sector, number)| mix(write_trailer(sector, id, number))).fold(0, u32::wrapping_add);
        &self.bytes[..]
    }

    /// Calls `visit` for each of `blocks` that this page covers.
    #[inline]
    pub(crate) fn visit(&self, blocks: &Range<u64>, mut visit: impl FnMut(u64, Entry)) {
        self.places(blocks).for_each(|(block, sector, index)| visit(block, get(&self.bytes[sector..], index)));
    }

    /// Replaces the entry of each of `blocks` that this page covers. Returns true if one has changed.
    #[inline]
    pub(crate) fn update(&mut self, blocks: &Range<u64>, mut new: impl FnMut(u64, Entry) -> Entry) -> bool {
        let mut has_changed = false;
        for (block, sector, index) in self.places(blocks) {
            let old = get(&self.bytes[sector..], index);
            let new = new(block, old);
            if new != old {
                set(&mut self.bytes[sector..], index, new);
                has_changed = true;
            }
        }
        has_changed
    }

    /// The blocks whose entries are bad.
    pub(crate) fn bad_blocks(&self) -> Vec<u64> {
        let states = self.bytes.chunks_exact(SECTOR_BYTES).flat_map(|sector| &sector[STATES]);
        let mut bad = Vec::new();
        // Only `BAD` has both bits set.
        if states.fold(0, |both, states| both | (states & (states >> 1))) & 0x55 != 0 {
            self.visit(&self.blocks, |block, entry| bad.extend(entry.is_bad().then_some(block)));
        }
        bad
    }

    /// Each block with the offset of its sector and its index there.
    #[inline]
    fn places(&self, blocks: &Range<u64>) -> impl Iterator<Item = (u64, usize, usize)> + use<> {
        let blocks = blocks.start.clamp(self.blocks.start, self.blocks.end)..blocks.end.min(self.blocks.end);
        let first = (blocks.start - self.blocks.start) as u32;
        let size = self.sector_blocks;
        let mut sector = first / size;
        let mut index = first % size;
        blocks.map(move |block| {
            let place = (block, sector as usize * SECTOR_BYTES, index as usize);
            (sector, index) = if index + 1 == size { (sector + 1, 0) } else { (sector, index + 1) };
            place
        })
    }
}

/// A sector's share of the digest. A CRC is linear, so the same change in neighbouring sectors often leaves the sum of
/// their plain CRCs as it was.
fn mix(crc: u32) -> u32 {
    let round = |value: u32| (value ^ (value >> 16)).wrapping_mul(0x9E37_79B1);
    round(round(round(crc)))
}

fn sector_numbers(page: u64) -> Range<u64> {
    page * PAGE_SECTORS as u64..(page + 1) * PAGE_SECTORS as u64
}

/// Makes the first `count` entries of an empty sector sure zeroes. The others stay unknown, which is stored as zero bytes.
fn set_leading_zeroes(sector: &mut [u8], count: usize) {
    sector[..count * 4].copy_from_slice(ZERO_CRCS[..count].as_flattened());
    sector[STATES][..count / 4].fill(FOUR_SURE);
    (count - count % 4..count).for_each(|index| set(sector, index, Entry::Sure(ZERO_CRC)));
}

#[inline]
fn get(sector: &[u8], index: usize) -> Entry {
    let crc = (&sector[index * 4..]).get_u32();
    match (sector[STATES.start + index / 4] >> (index % 4 * 2)) & 3 {
        HINT => Entry::Hint(crc),
        SURE => Entry::Sure(crc),
        BAD => Entry::Bad(crc),
        _ => Entry::Unknown,
    }
}

#[inline]
fn set(sector: &mut [u8], index: usize, entry: Entry) {
    let (state, crc) = match entry {
        Entry::Unknown => (UNKNOWN, 0),
        Entry::Hint(crc) => (HINT, crc),
        Entry::Sure(crc) => (SURE, crc),
        Entry::Bad(crc) => (BAD, crc),
    };
    sector[index * 4..][..4].copy_from_slice(&crc.to_be_bytes());
    let states = &mut sector[STATES.start + index / 4];
    let shift = index % 4 * 2;
    *states = (*states & !(3 << shift)) | (state << shift);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Geometry;

    #[test]
    fn blank_page_has_the_bytes_of_one_whose_entries_are_set_one_by_one() {
        for sector_blocks in [1, 3, 4, 7, 111, 112] {
            let geometry = Geometry::new(sector_blocks, 2).unwrap();
            let anchor = Anchor::at_end(7, 1 << 30, geometry).unwrap();
            let region_blocks = geometry.region_blocks();
            let ends =
                (0..=region_blocks).filter(|end| *end < 120 || end.is_multiple_of(37) || end + 5 > region_blocks);
            for zero_blocks in ends.map(|end| end as u16) {
                for number in geometry.pages_of_region(1) {
                    let (mut page, is_valid) = Page::decode(&anchor, number, &[], zero_blocks);
                    let mut expected = Page { bytes: Box::new([0; PAGE_BYTES]), blocks: page.blocks.clone(), ..page };
                    expected.update(&page.blocks, |block, _| Entry::blank(block - region_blocks, zero_blocks));
                    assert!(!is_valid);
                    assert!(page.encode(7, number) == expected.encode(7, number), "{sector_blocks}, {zero_blocks}");
                }
            }
        }
    }
}

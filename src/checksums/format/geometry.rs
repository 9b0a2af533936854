//! How blocks are grouped into pages and regions, and how much space their table takes.

use std::ops::Range;

use shimai_model::units::BLOCK_BYTES;

use super::map::PAGE_RECORDS;
use super::page::SECTOR_ENTRIES;
use super::{PAGE_BYTES, PAGE_SECTORS};

/// The shape of a table. Only tests use another than [`Geometry::DEFAULT`], to get many regions on a small disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Geometry {
    pub(super) sector_blocks: u8,
    pub(super) region_pages: u8,
}

impl Geometry {
    /// A page covers 3.5 MiB of data, and a region 224 MiB.
    pub const DEFAULT: Self = Self { sector_blocks: SECTOR_ENTRIES as u8, region_pages: 64 };

    /// Returns `None` unless a sector has 1 to 112 entries, and a region 1 to 64 pages.
    #[must_use]
    pub fn new(sector_blocks: u64, region_pages: u64) -> Option<Self> {
        let within = |value: u64, most: u8| u8::try_from(value).ok().filter(|value| (1..=most).contains(value));
        Some(Self {
            sector_blocks: within(sector_blocks, Self::DEFAULT.sector_blocks)?,
            region_pages: within(region_pages, Self::DEFAULT.region_pages)?,
        })
    }

    /// The number of blocks that one region covers.
    #[must_use]
    pub fn region_blocks(self) -> u64 {
        self.page_blocks() * u64::from(self.region_pages)
    }

    /// The size of an area that holds this much data and its table.
    #[must_use]
    pub fn usable_bytes_for(self, data_bytes: u64) -> u64 {
        let blocks = data_bytes.div_ceil(BLOCK_BYTES);
        blocks.saturating_mul(BLOCK_BYTES).saturating_add(self.stored_bytes(blocks))
    }

    /// As [`Self::usable_bytes_for`], for an area that has a table already. The new table must not overlap the old one.
    #[must_use]
    pub fn usable_bytes_to_grow(self, old_usable: u64, data_bytes: u64) -> u64 {
        let fits = self.usable_bytes_for(data_bytes) <= old_usable;
        if fits { old_usable } else { self.usable_bytes_for(data_bytes.max(old_usable)) }
    }

    /// The size of the map and the table for this many blocks.
    #[must_use]
    pub fn stored_bytes(self, blocks: u64) -> u64 {
        let regions = blocks.div_ceil(self.region_blocks());
        (regions.div_ceil(PAGE_RECORDS as u64) + regions * u64::from(self.region_pages)) * PAGE_BYTES as u64
    }

    pub(crate) fn page_blocks(self) -> u64 {
        u64::from(self.sector_blocks) * PAGE_SECTORS as u64
    }

    #[inline]
    pub(crate) fn pages_of(self, blocks: &Range<u64>) -> Range<u64> {
        groups_of(blocks, self.page_blocks())
    }

    #[inline]
    pub(crate) fn regions_of(self, blocks: &Range<u64>) -> Range<u64> {
        groups_of(blocks, self.region_blocks())
    }

    pub(crate) fn region_of_page(self, page: u64) -> u64 {
        page / u64::from(self.region_pages)
    }

    pub(crate) fn pages_of_region(self, region: u64) -> Range<u64> {
        region * u64::from(self.region_pages)..(region + 1) * u64::from(self.region_pages)
    }

    pub(crate) fn blocks_of_page(self, page: u64) -> Range<u64> {
        page * self.page_blocks()..(page + 1) * self.page_blocks()
    }
}

/// The groups of `size` blocks that a range touches. Most ranges are within one, which saves a division.
#[inline]
fn groups_of(blocks: &Range<u64>, size: u64) -> Range<u64> {
    let first = blocks.start / size;
    first..if blocks.end <= (first + 1) * size {
        first + u64::from(!blocks.is_empty())
    } else {
        blocks.end.div_ceil(size)
    }
}

/// [`Geometry::usable_bytes_for`] of the default geometry.
#[must_use]
pub fn usable_bytes_for(data_bytes: u64) -> u64 {
    Geometry::DEFAULT.usable_bytes_for(data_bytes)
}

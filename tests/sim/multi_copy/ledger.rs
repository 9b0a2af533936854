//! The write ledger: the oldest data that each part of a volume may still have.
//!
//! Clients write *cells* of half a block. Each write fills its cells with a *stamp* that grows in the order of
//! submission, so "has this write or a later one" is a comparison of two numbers.

use std::ops::Range;

use bytes::Bytes;

use super::profile::Profile;
use crate::contents::{BLOCK, SECTOR};
use crate::disk::Span;

/// The number of a write. Zeroes read as stamp 0.
pub(super) type Stamp = u32;

pub(super) const CELL_SECTORS: u64 = BLOCK / 2;
/// Tells a stamped sector from metadata and other leftovers in the space that a resize adds.
const MAGIC: [u8; 4] = *b"cell";

/// The payload of a write of `cells` cells.
pub(super) fn stamped(stamp: Stamp, cells: usize) -> Bytes {
    let mut payload = vec![0; cells * (CELL_SECTORS * SECTOR) as usize];
    for sector in payload.chunks_mut(SECTOR as usize) {
        sector[..4].copy_from_slice(&MAGIC);
        sector[4..8].copy_from_slice(&stamp.to_be_bytes());
    }
    payload.into()
}

/// The stamp in a sector, or 0 if it has none.
pub(super) fn stamp_in(sector: Option<&[u8]>) -> Stamp {
    let stamp = sector.and_then(|sector| sector.strip_prefix(&MAGIC)?.first_chunk());
    stamp.map_or(0, |stamp| Stamp::from_be_bytes(*stamp))
}

impl Profile {
    pub(super) fn sector_of(&self, cell: usize) -> u64 {
        self.blocks[cell / 2] * BLOCK + (cell % 2) as u64 * CELL_SECTORS
    }

    /// The cells of the clients' blocks that a range of sectors touches.
    pub(super) fn cells_in(&self, (start, end): Span) -> Range<usize> {
        let first = self.blocks.partition_point(|block| (block + 1) * BLOCK <= start);
        2 * first..2 * self.blocks.partition_point(|block| block * BLOCK < end)
    }
}

/// What is known about one cell.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cell {
    /// The last write that was submitted.
    pub(super) submitted: Stamp,
    /// The last request that zeroes the cell.
    pub(super) zeroed: Stamp,
    /// The last write that was acknowledged, or returned by a read.
    pub(super) answered: Stamp,
    /// The last write that was acknowledged as durable.
    pub(super) flushed: Stamp,
}

impl Cell {
    /// The latest write that may have left `found` in the cell.
    pub(super) fn latest_for(&self, found: Stamp) -> Stamp {
        if found == 0 { self.zeroed } else { found }
    }
}

pub(super) struct Ledger {
    /// By volume and cell.
    pub(super) cells: Vec<Vec<Cell>>,
    pub(super) last_stamp: Stamp,
    /// True once a node has crashed or lost its disk, so that whole extents of its activity log may be resynced.
    pub(super) may_resync_extents: bool,
    /// True once a disk has needed a full resync.
    pub(super) may_resync_all: bool,
    /// True once a block was corrupted on purpose.
    pub(super) is_corrupted: bool,
    /// By checkpoint and cell: the first volume's stamps when the checkpoint was made.
    pub(super) checkpoint_images: Vec<Vec<Stamp>>,
}

impl Ledger {
    pub(super) fn new(profile: &Profile) -> Self {
        Self {
            cells: vec![vec![Cell::default(); 2 * profile.blocks.len()]; profile.volumes],
            last_stamp: 0,
            may_resync_extents: false,
            may_resync_all: profile.origin == super::profile::Origin::Blank
                || profile.checksums.is_some_and(|it| it.mode.has_damage()),
            is_corrupted: false,
            checkpoint_images: Vec::new(),
        }
    }
}

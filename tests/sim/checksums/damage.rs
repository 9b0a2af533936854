//! The faults that a disk does not report: rot, lost writes and misdirected writes. Also the order of writes that
//! keeps a power loss from looking like one of them.

use bytes::Bytes;
use shimai_checksums::{Anchor, TableReader};
use shimai_model::units::BLOCK_BYTES;
use shimai_replica::action::DiskOperation;

use crate::contents::{BLOCK, SECTOR};
use crate::disk::{Disk, Span};
use crate::rng::Rng;

/// A fault that waits for the next write to 4 KiB of a disk, and leaves them unchanged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LostWrite {
    pub(super) block: u64,
    /// The block that gets the data instead, if the write is misdirected.
    pub(super) lands_in: Option<u64>,
}

pub(super) fn span_of_block(block: u64) -> Span {
    (block * BLOCK, (block + 1) * BLOCK)
}

/// True if this write of the map, which has no preflush, shows a region as closed whose data or table is among `unflushed`.
pub(crate) fn closes_unflushed(
    anchor: Anchor,
    operation: &DiskOperation,
    mut unflushed: impl Iterator<Item = u64>,
) -> bool {
    let DiskOperation::Write { offset, payload, preflush: false, .. } = operation else { return false };
    let has = |region, at| {
        anchor.region_bytes(region).contains(&at) || anchor.blocks_of_region(region).contains(&(at / BLOCK_BYTES))
    };
    *offset == anchor.offset && {
        let map = TableReader::new(anchor, payload);
        unflushed.any(|sector| (0..anchor.regions()).any(|region| !map.is_open(region) && has(region, sector * SECTOR)))
    }
}

impl Disk {
    /// Changes some bytes of a sector, and returns its new contents.
    pub(crate) fn rot(&mut self, sector: u64, rng: &mut Rng) -> Bytes {
        let mut bytes = self.view.read(sector, 1).to_vec();
        // Two copies must not rot alike, which single bits would in a long run.
        let pattern = (rng.next() as u32 | 1).to_be_bytes();
        bytes[rng.below(SECTOR - 3) as usize..].iter_mut().zip(pattern).for_each(|(byte, bits)| *byte ^= bits);
        let bytes = Bytes::from(bytes);
        self.overwrite(sector, &bytes);
        bytes
    }

    fn overwrite(&mut self, sector: u64, bytes: &Bytes) {
        self.erase((sector, sector + bytes.len() as u64 / SECTOR));
        self.prepare(sector * SECTOR, bytes);
    }

    /// Applies the waiting fault to an operation that begins, if that writes its block.
    pub(crate) fn lose_write(&mut self, operation: &mut DiskOperation) {
        let (Some(fault), DiskOperation::Write { offset, payload, .. }) = (self.lost_write, operation) else { return };
        let start = *offset / SECTOR;
        let block = span_of_block(fault.block);
        let from = start.max(block.0);
        let to = (start + payload.len() as u64 / SECTOR).min(block.1);
        if from >= to {
            return;
        }
        let mut bytes = payload.to_vec();
        let lost = ((from - start) * SECTOR) as usize..((to - start) * SECTOR) as usize;
        bytes[lost.clone()].copy_from_slice(&self.view.read(from, to - from));
        if let Some(other) = fault.lands_in.filter(|other| *other != fault.block) {
            self.overwrite(other * BLOCK + from % BLOCK, &payload.slice(lost));
        }
        (*payload, self.lost_write) = (bytes.into(), None);
    }
}

//! An attached backing device with its metadata in memory.

use std::collections::BTreeSet;

use shimai_activity_log::ActivityLog;
use shimai_bitmap::Bitmap;
use shimai_metadata::layout::{Format, Layout};
use shimai_metadata::superblock::Superblock;
use shimai_model::units::{BlockIndex, EXTENT_BLOCKS, ExtentIndex, SECTOR_BYTES, SectorRange};

use super::checksums::DiskChecksums;
use super::detach::Closing;
use super::metadata_move::Move;
use super::metadata_writer::MetadataWriter;
use super::slots::SlotMap;
use super::write_cache::WriteCache;
use crate::event::DeviceFacts;

/// An attached (or failing) backing device.
///
/// The metadata in memory is shared data: the coordinating code and the other state machines change it, and then ask
/// `writer` to make the change durable. Its location on the device is private to this folder.
#[derive(Debug)]
pub(crate) struct Disk {
    pub(crate) superblock: Superblock,
    pub(crate) bitmap: Bitmap,
    /// The owners of the bitmap's slots under multi-copy rules. Under two-copy rules the superblock alone names the slot.
    pub(crate) slot_map: Option<SlotMap>,
    pub(crate) log: ActivityLog,
    pub(crate) writer: MetadataWriter,
    pub(crate) checksums: DiskChecksums,
    pub(crate) cache: WriteCache,
    /// True if the node crashed as Primary and the disks have not been resynced since.
    pub(crate) crashed_primary: bool,
    /// Grows with every attach: a pin in the activity log belongs to one incarnation of the disk.
    pub(crate) incarnation: u64,
    /// The blocks that were out of sync before an `invalidate` set all bits.
    pub(crate) before_invalidation: Option<Bitmap>,
    /// The extents in which a read had stalled the disk, and failed, before this attach.
    pub(super) unreadable_extents: BTreeSet<ExtentIndex>,
    pub(super) facts: DeviceFacts,
    pub(super) layout: Layout,
    /// The stage of a clean close in progress, if any.
    pub(super) closing: Option<Closing>,
}

/// The size in sectors of the largest replicated device that fits both the data area and the bitmap.
pub(super) fn capacity(layout: &Layout, facts: &DeviceFacts) -> u64 {
    layout.usable_sectors.min(facts.data_bytes / SECTOR_BYTES)
}

impl Disk {
    /// The largest device that this disk can hold now, in sectors. Added space counts only after a metadata move ends.
    pub(crate) fn capacity(&self) -> u64 {
        let before_metadata =
            self.writer.moving.as_deref().map_or_else(|| capacity(&self.layout, &self.facts), Move::capacity);
        before_metadata.min(self.checksums.capacity())
    }

    /// The number of activity log extents of the volume.
    #[inline]
    pub(crate) fn extents(&self) -> u32 {
        self.bitmap.blocks().div_ceil(EXTENT_BLOCKS) as u32
    }

    /// True from the start of a clean close until the disk fails or is released.
    pub(crate) fn is_closing(&self) -> bool {
        self.closing.is_some()
    }

    /// Saves the currently out-of-sync blocks before an `invalidate`, because they hold data that only this disk has.
    pub(crate) fn invalidate(&mut self, slot: usize) {
        let mut before = Bitmap::new(self.bitmap.blocks(), 1);
        let mut from = BlockIndex(0);
        while let Some(first) = self.bitmap.next_set(slot, from) {
            from = self.bitmap.next_clear(slot, first).unwrap_or(BlockIndex(self.bitmap.blocks()));
            before.set_range(0, first, from);
        }
        self.before_invalidation = Some(before);
    }

    /// True if a read of the range may stall the disk, so that a resync must copy the range without comparing it.
    pub(crate) fn may_stall_on(&self, range: SectorRange) -> bool {
        let (first, last) = range.extents();
        self.unreadable_extents.range(first..=last).next().is_some()
    }

    /// Marks whole extents as different from every peer.
    pub(super) fn mark_extents(&mut self, extents: impl IntoIterator<Item = ExtentIndex>) {
        for extent in extents {
            let first = u64::from(extent.0) * EXTENT_BLOCKS;
            let end = (first + EXTENT_BLOCKS).min(self.bitmap.blocks());
            if first < end {
                self.bitmap.set_everywhere(BlockIndex(first), BlockIndex(end), None);
            }
        }
    }

    /// The index of a peer's entry in the generation set and the peer table, which also names its bitmap slot.
    pub(crate) fn peer_index(&self, node_id: usize) -> usize {
        match self.superblock.format {
            Format::V08 => 0,
            Format::V09 => node_id,
        }
    }

    /// The bitmap slot of a node. Under multi-copy rules it may have none.
    pub(crate) fn try_slot(&self, node_id: usize) -> Option<usize> {
        match &self.slot_map {
            Some(map) => map.get(node_id),
            None => Some(self.slot(node_id)),
        }
    }

    /// The bitmap slot of a peer that is known to have one.
    pub(crate) fn slot(&self, node_id: usize) -> usize {
        if let Some(map) = &self.slot_map {
            return map.get(node_id).unwrap_or(0);
        }
        match self.superblock.format {
            Format::V08 => 0,
            Format::V09 => self.superblock.peers[node_id].bitmap_index.unwrap_or(0) as usize,
        }
    }
}

//! An attached backing device with its metadata in memory.

use crate::activity_log::ActivityLog;
use crate::bitmap::Bitmap;
use crate::metadata::layout::{Format, Layout};
use crate::metadata::superblock::Superblock;
use crate::model::units::{BlockIndex, EXTENT_BLOCKS, ExtentIndex};
use crate::replica::disk::metadata_writer::MetadataWriter;
use crate::replica::event::DeviceFacts;

/// An attached (or failing) backing device.
#[derive(Debug)]
pub(in crate::replica) struct Disk {
    pub(in crate::replica) facts: DeviceFacts,
    pub(in crate::replica) layout: Layout,
    pub(in crate::replica) superblock: Superblock,
    pub(in crate::replica) bitmap: Bitmap,
    pub(in crate::replica) log: ActivityLog,
    pub(in crate::replica) writer: MetadataWriter,
    /// True if the node crashed as Primary and the disks have not been resynced since.
    pub(in crate::replica) crashed_primary: bool,
    /// The stage of a clean close in progress, if any.
    pub(in crate::replica) closing: Option<super::attach::Closing>,
    /// Grows with every attach: a pin in the activity log belongs to one incarnation of the disk.
    pub(in crate::replica) incarnation: u64,
    /// The blocks that were out of sync before an `invalidate` set all bits.
    pub(in crate::replica) before_invalidation: Option<Bitmap>,
}

impl Disk {
    /// Saves the currently out-of-sync blocks before an `invalidate`, because they hold data that only this disk has.
    pub(in crate::replica) fn invalidate(&mut self, slot: usize) {
        let mut before = Bitmap::new(self.bitmap.blocks(), 1);
        let mut from = BlockIndex(0);
        while let Some(first) = self.bitmap.next_set(slot, from) {
            from = self.bitmap.next_clear(slot, first).unwrap_or(BlockIndex(self.bitmap.blocks()));
            before.set_range(0, first, from);
        }
        self.before_invalidation = Some(before);
    }

    /// Marks whole extents as different from every peer.
    pub(in crate::replica) fn mark_extents(&mut self, extents: impl IntoIterator<Item = ExtentIndex>) {
        for extent in extents {
            let first = u64::from(extent.0) * EXTENT_BLOCKS;
            let end = (first + EXTENT_BLOCKS).min(self.bitmap.blocks());
            if first < end {
                self.bitmap.set_everywhere(BlockIndex(first), BlockIndex(end), None);
            }
        }
    }

    /// The index of a peer's entry in the generation set and the peer table, which also names its bitmap slot.
    pub(in crate::replica) fn peer_index(&self, node_id: usize) -> usize {
        match self.superblock.format {
            Format::V08 => 0,
            Format::V09 => node_id,
        }
    }

    /// The bitmap slot of a peer.
    pub(in crate::replica) fn slot(&self, node_id: usize) -> usize {
        match self.superblock.format {
            Format::V08 => 0,
            Format::V09 => self.superblock.peers[node_id].bitmap_index.unwrap_or(0) as usize,
        }
    }
}

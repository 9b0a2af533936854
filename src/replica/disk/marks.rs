//! Sets, clears and lists the out-of-sync bits of a volume. Without an attached disk there are none, except on the
//! Primary of a multi-copy resource that reads another node's copy. Its slots in memory take the place of those on any disk.

use std::ops::Range;

use shimai_bitmap::Bitmap;
use shimai_model::ids::NodeId;
use shimai_model::units::{BlockIndex, SECTOR_BYTES, SectorRange};

use super::attached::Disk;
use super::io::LocalDisk;
use super::slots::MemoryMarks;

/// The bitmap that has a slot for `node`, and that slot.
pub(crate) fn find_slot<'a>(
    disk: Option<&'a Disk>,
    memory: Option<&'a MemoryMarks>,
    node: NodeId,
) -> Option<(&'a Bitmap, usize)> {
    match (disk, memory) {
        (Some(disk), None) => Some((&disk.bitmap, disk.try_slot(node.index())?)),
        (_, Some(marks)) => Some((&marks.bitmap, marks.slot_map.get(node.index())?)),
        (None, None) => None,
    }
}

impl Disk {
    /// The number of blocks out of sync with a peer.
    pub(crate) fn bits_left(&self, peer: NodeId) -> u64 {
        self.bitmap.count(self.slot(peer.index()))
    }

    /// The runs of blocks that are out of sync with a peer, from block `from` on.
    pub(crate) fn marked_ranges(&self, peer: NodeId, mut from: u64) -> impl Iterator<Item = Range<u64>> {
        let slot = self.slot(peer.index());
        let blocks = self.bitmap.blocks();
        std::iter::from_fn(move || {
            let first = (from < blocks).then(|| self.bitmap.next_set(slot, BlockIndex(from)))??;
            from = self.bitmap.next_clear(slot, first).map_or(blocks, |end| end.0);
            Some(first.0..from)
        })
    }
}

impl LocalDisk<'_> {
    /// The bitmap that has a slot for `node`, and that slot.
    pub(crate) fn slot_mut(&mut self, node: NodeId) -> Option<(&mut Bitmap, usize)> {
        match (self.attached.as_mut(), self.memory_marks.as_mut()) {
            (Some(disk), None) => disk.try_slot(node.index()).map(|slot| (&mut disk.bitmap, slot)),
            (_, Some(marks)) => marks.slot_map.get(node.index()).map(|slot| (&mut marks.bitmap, slot)),
            (None, None) => None,
        }
    }

    /// The number of blocks out of sync with a peer.
    pub(crate) fn bits_left(&self, peer: NodeId) -> u64 {
        find_slot(self.attached.as_ref(), self.memory_marks.as_ref(), peer)
            .map_or(0, |(bitmap, slot)| bitmap.count(slot))
    }

    /// The runs of blocks that are out of sync with a peer, from block `from` on.
    pub(crate) fn marked_ranges(&self, peer: NodeId, from: u64) -> impl Iterator<Item = Range<u64>> {
        self.attached.iter().flat_map(move |disk| disk.marked_ranges(peer, from))
    }

    /// Marks every block that the range touches as out of sync with one peer.
    pub(crate) fn set_bits(&mut self, peer: NodeId, range: SectorRange) {
        if let Some((bitmap, slot)) = self.slot_mut(peer) {
            let (first, end) = range.blocks_touched();
            bitmap.set_range(slot, first, end);
        }
    }

    /// Marks the whole volume out of sync, for a full resync without a bitmap exchange.
    pub(crate) fn set_all_bits(&mut self, peer: NodeId) {
        self.mark_in_checkpoints(None);
        if let Some((bitmap, slot)) = self.slot_mut(peer) {
            bitmap.set_all(slot);
        }
    }

    /// Marks a range out of sync in every bitmap slot, including unassigned ones. Returns the number of newly set bits.
    pub(crate) fn set_bits_in_all_slots(&mut self, range: SectorRange) -> u64 {
        let Some(disk) = self.attached else { return 0 };
        let total = |disk: &Disk| (0..disk.bitmap.slots()).map(|slot| disk.bitmap.count(slot)).sum::<u64>();
        let before = total(disk);
        let (first, end) = range.blocks_touched();
        disk.bitmap.set_everywhere(first, end, None);
        total(disk) - before
    }

    /// Clears the bits of all blocks that an in-sync range covers completely. Returns the number of bits left, which a
    /// running resync must record as its progress.
    #[must_use]
    pub(crate) fn clear_bits(&mut self, peer: NodeId, range: SectorRange) -> Option<u64> {
        let (first, end) = range.blocks_covered(self.sectors);
        let (bitmap, slot) = self.slot_mut(peer)?;
        bitmap.clear_range(slot, first, end);
        Some(bitmap.count(slot))
    }

    /// Marks a range (`None`: everything) as changed in all checkpoints. The disks may differ there without any write,
    /// and the last backup may be from the bad disk.
    pub(crate) fn mark_in_checkpoints(&mut self, range: Option<SectorRange>) {
        let all = 0..self.sectors * SECTOR_BYTES;
        self.checkpoints.mark(&range.map_or(all, |range| range.start.byte()..range.end().byte()));
    }
}

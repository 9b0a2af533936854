//! Assigns bitmap slots to the other copies of a multi-copy volume.
//!
//! With v09 metadata that has a slot for each, the superblock records the owners. Otherwise each copy has a slot in memory
//! only, and they share the slots on disk (`bitmap::slots`). A diskless Primary has all its slots in memory.
//!
//! Invariants: an owner never moves to another slot on disk. A copy without a slot begins with the union of all slots.
//! Both make a crash safe at any point of a reassignment.

use shimai_bitmap::Bitmap;
use shimai_metadata::flags::PeerFlags;
use shimai_metadata::layout::Format;
use shimai_metadata::superblock::{PEER_ENTRIES, Superblock};
use shimai_model::ids::NodeId;

use super::attached::Disk;
use crate::node_set::NodeSet;

/// The slot in memory of each node id that has one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SlotMap([Option<u8>; PEER_ENTRIES]);

/// The out-of-sync bits of a diskless Primary.
#[derive(Debug)]
pub(crate) struct MemoryMarks {
    pub(crate) bitmap: Bitmap,
    pub(crate) slot_map: SlotMap,
}

impl SlotMap {
    /// The owners that a superblock records. v08 records none.
    pub(super) fn of(superblock: &Superblock) -> Self {
        match superblock.format {
            Format::V08 => Self::default(),
            Format::V09 => Self(superblock.peers.map(|entry| entry.bitmap_index.map(|slot| slot as u8))),
        }
    }

    pub(crate) fn get(&self, node_id: usize) -> Option<usize> {
        self.0[node_id].map(usize::from)
    }

    /// The node ids that have a slot.
    pub(crate) fn owners(&self) -> NodeSet {
        NodeSet(u32::MAX).iter().filter(|node| self.get(node.index()).is_some()).collect()
    }

    fn owner_of(&self, slot: usize) -> Option<NodeId> {
        self.owners().iter().find(|node| self.get(node.index()) == Some(slot))
    }

    /// Gives each of `copies` a slot in memory, all of which share the slots on disk.
    fn assign_shared(&mut self, bitmap: &mut Bitmap, copies: NodeSet) {
        if copies.is_empty() {
            *self = Self::default();
            return (0..bitmap.slots()).for_each(|slot| bitmap.clear_all(slot));
        }
        if bitmap.is_shared() && self.owners() == copies {
            return;
        }
        let sources: Vec<_> = copies.iter().map(|node| self.get(node.index())).collect();
        bitmap.regroup(&sources, true);
        *self = Self::default();
        for (slot, node) in (0..).zip(copies.iter()) {
            self.0[node.index()] = Some(slot);
        }
    }

    /// Gives each of `copies` a slot on disk, and clears the slots without an owner. The superblock has room for all.
    fn assign_stored(&mut self, bitmap: &mut Bitmap, superblock: &mut Superblock, copies: NodeSet) {
        for node in copies.iter() {
            let free = superblock.free_slot();
            let entry = &mut superblock.peers[node.index()];
            entry.flags.insert(PeerFlags::NODE_EXISTS);
            entry.bitmap_index = entry.bitmap_index.or(free);
        }
        let before = std::mem::replace(self, Self::of(superblock));
        let slots = 0..bitmap.stored_slots();
        let added = copies - before.owners();
        if bitmap.is_shared() {
            let sources: Vec<_> = slots.clone().map(|slot| before.get(self.owner_of(slot)?.index())).collect();
            bitmap.regroup(&sources, false);
        } else if !added.is_empty() {
            let union = bitmap.union();
            for slot in added.iter().filter_map(|node| self.get(node.index())) {
                bitmap.merge(slot, &union, 0);
            }
        }
        slots.filter(|slot| self.owner_of(*slot).is_none()).for_each(|slot| bitmap.clear_all(slot));
    }

    /// Makes `copies` the owners of the slots.
    fn assign(&mut self, bitmap: &mut Bitmap, superblock: &mut Superblock, copies: NodeSet) {
        if superblock.format == Format::V08 {
            return self.assign_shared(bitmap, copies);
        }
        for node in (Self::of(superblock).owners() - copies).iter() {
            superblock.peers[node.index()] = Default::default();
        }
        if copies.len() <= bitmap.stored_slots() {
            self.assign_stored(bitmap, superblock, copies);
        } else {
            self.assign_shared(bitmap, copies);
        }
    }
}

impl Disk {
    /// Gives each of the other `copies` a slot, and takes the slots of all other nodes away. The caller then has the
    /// superblock written.
    pub(crate) fn assign_slots(&mut self, copies: NodeSet) {
        let before = self.superblock.peers;
        self.slot_map.get_or_insert_default().assign(&mut self.bitmap, &mut self.superblock, copies);
        if self.superblock.peers != before {
            self.write_bits_before_superblock();
        }
    }
}

impl MemoryMarks {
    /// Creates clear slots for `copies`.
    pub(crate) fn new(blocks: u64, copies: NodeSet) -> Self {
        let mut marks = Self { bitmap: Bitmap::new(blocks, 1), slot_map: SlotMap::default() };
        marks.assign_slots(copies);
        marks
    }

    pub(crate) fn assign_slots(&mut self, copies: NodeSet) {
        self.slot_map.assign_shared(&mut self.bitmap, copies);
    }
}

#[cfg(test)]
mod tests {
    use shimai_metadata::layout::{Layout, Placement, Striping};
    use shimai_model::units::BlockIndex;

    use super::*;

    struct Metadata {
        superblock: Superblock,
        bitmap: Bitmap,
        map: SlotMap,
    }

    impl Metadata {
        fn new(format: Format, slots: u32) -> Self {
            let layout = Layout::compute(format, Placement::Internal, 4 << 20, slots, Striping::default()).unwrap();
            let superblock = Superblock::fresh(&layout);
            Self { map: SlotMap::of(&superblock), superblock, bitmap: Bitmap::new(64, slots as usize) }
        }

        fn assign(&mut self, ids: &[u8]) {
            let copies = ids.iter().map(|id| NodeId::new(*id).unwrap()).collect();
            self.map.assign(&mut self.bitmap, &mut self.superblock, copies);
            assert_eq!(self.map.owners(), copies);
            self.bitmap.check();
        }

        /// Marks the block with the number `id` for that node, so that bits show whose they were.
        fn mark_own_block(&mut self, id: usize) {
            self.bitmap.set_range(self.map.get(id).unwrap(), BlockIndex(id as u64), BlockIndex(id as u64 + 1));
        }

        fn bits(&self, id: usize) -> u64 {
            self.bitmap.word(self.map.get(id).unwrap(), 0)
        }
    }

    #[test]
    fn owner_keeps_its_slot_and_a_new_one_begins_with_the_union() {
        let mut metadata = Metadata::new(Format::V09, 4);
        metadata.assign(&[1, 2, 3]);
        (1..=3).for_each(|id| metadata.mark_own_block(id));
        metadata.assign(&[3, 5]);
        assert_eq!(metadata.superblock.peers[3].bitmap_index, Some(2));
        assert_eq!([metadata.bits(3), metadata.bits(5)], [0b1000, 0b1110]);
        assert_eq!(metadata.bitmap.count(1), 0, "a slot without an owner is cleared");
        assert!(!metadata.bitmap.is_shared());
    }

    #[test]
    fn slots_are_shared_while_the_disk_has_too_few() {
        let mut metadata = Metadata::new(Format::V09, 2);
        metadata.assign(&[1, 2]);
        (1..=2).for_each(|id| metadata.mark_own_block(id));
        metadata.assign(&[0, 1, 2]);
        assert!(metadata.bitmap.is_shared());
        metadata.mark_own_block(0);
        assert_eq!([0, 1, 2].map(|id| metadata.bits(id)), [0b111, 0b010, 0b100]);

        metadata.assign(&[0, 2]);
        assert!(!metadata.bitmap.is_shared());
        assert_eq!([0, 2].map(|id| metadata.bits(id)), [0b111, 0b100]);
        assert_eq!([0, 1, 2].map(|id| metadata.superblock.peers[id].bitmap_index), [Some(0), None, Some(1)]);
    }

    #[test]
    fn last_other_copy_takes_its_slot_and_its_bits_along() {
        for format in [Format::V08, Format::V09] {
            let mut metadata = Metadata::new(format, 1);
            metadata.assign(&[1]);
            metadata.mark_own_block(1);
            metadata.assign(&[]);
            metadata.assign(&[2]);
            assert_eq!(metadata.bits(2), 0);
        }
    }

    #[test]
    fn v08_gives_every_copy_the_stored_bits_and_keeps_its_superblock() {
        let mut metadata = Metadata::new(Format::V08, 1);
        let before = metadata.superblock.clone();
        metadata.bitmap.set_range(0, BlockIndex(7), BlockIndex(8));
        metadata.assign(&[1, 2]);
        metadata.mark_own_block(1);
        assert_eq!([1, 2].map(|id| metadata.bits(id)), [0x82, 0x80]);
        assert_eq!(metadata.superblock, before);
    }
}

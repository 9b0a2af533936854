//! Operations on whole slots, and slots in memory that share the slots on disk.
//!
//! A disk may have fewer slots than its volume has other copies. The bitmap then keeps one slot per copy in memory, and
//! writes their union into every slot on disk. After a restart each copy begins with that union.
//!
//! Invariant: while slots are shared, the union of the slots in a clean page has every bit that is set in memory.

use shimai_model::mutants::Mutant;

use super::{Bitmap, PAGE_BYTES, page, reserve};

impl Bitmap {
    /// A bitmap with one slot, which has the bits of all slots of this one.
    pub fn union(&self) -> Self {
        let mut union = Self::new(self.blocks, 1);
        for slot in 0..self.slots() {
            union.merge(0, self, slot);
        }
        union
    }

    /// Gives every slot the union of all.
    pub fn merge_slots(&mut self) {
        let union = self.union();
        for slot in 0..self.slots() {
            self.merge(slot, &union, 0);
        }
    }

    /// The number of slots on disk.
    pub fn stored_slots(&self) -> usize {
        self.stored_slots
    }

    /// True if the slots in memory share those on disk.
    pub fn is_shared(&self) -> bool {
        self.is_shared
    }

    /// Replaces the slots in memory: slot `i` gets the bits of the former slot `sources[i]`, or of all slots for `None`.
    /// Unless the new slots are shared, there must be one for each slot on disk, and all pages become dirty.
    pub fn regroup(&mut self, sources: &[Option<usize>], is_shared: bool) {
        assert!(!sources.is_empty() && (is_shared || sources.len() == self.stored_slots), "the slots fit the disk");
        let union = self.union();
        let copy = |source: &Option<usize>| {
            let (bitmap, slot) = source.map_or((&union, 0), |slot| (&*self, slot));
            let mut words = Vec::new();
            reserve(&mut words, self.words());
            words.extend(&bitmap.words[slot]);
            (words, bitmap.counts[slot].clone())
        };
        (self.words, self.counts) = sources.iter().map(copy).unzip();
        self.is_shared = is_shared;
        if !is_shared {
            self.mark_all_dirty();
        }
    }

    pub(super) fn encode_shared_page(&self, page: usize, out: &mut [u8; PAGE_BYTES]) {
        let slots = if Mutant::SharedSlotHoldsOnePeer.active() { 1 } else { self.slots() };
        let union = |index| (0..slots).fold(0, |word, slot| word | self.word(slot, index));
        page::encode_equal_slots(self.stored_slots, page, union, out);
    }
}

#[cfg(test)]
mod tests {
    use shimai_model::units::BlockIndex;

    use super::*;

    const BLOCKS: u64 = 100_000;

    fn set(bitmap: &mut Bitmap, slot: usize, block: u64) {
        bitmap.set_range(slot, BlockIndex(block), BlockIndex(block + 1));
    }

    fn blocks(bitmap: &Bitmap, slot: usize) -> Vec<u64> {
        (0..BLOCKS).filter(|block| bitmap.is_set(slot, BlockIndex(*block))).collect()
    }

    /// Writes the dirty pages of `bitmap` to `disk`.
    fn write_back(bitmap: &mut Bitmap, disk: &mut Bitmap) {
        let mut bytes = [0; PAGE_BYTES];
        for page in bitmap.take_dirty(usize::MAX) {
            bitmap.encode_page(page, &mut bytes);
            disk.load_page(page, &bytes);
        }
    }

    #[test]
    fn shared_slots_are_stored_as_their_union() {
        for stored in 1..=3 {
            let mut bitmap = Bitmap::new(BLOCKS, stored);
            let mut disk = Bitmap::new(BLOCKS, stored);
            bitmap.regroup(&[None; 4], true);
            // With three stored slots, the words of block 10,912 lie in two pages.
            [(0, 5), (3, 10_912), (2, BLOCKS - 1), (1, 5)]
                .into_iter()
                .for_each(|(slot, block)| set(&mut bitmap, slot, block));
            write_back(&mut bitmap, &mut disk);
            (0..stored).for_each(|slot| assert_eq!(blocks(&disk, slot), [5, 10_912, BLOCKS - 1]));

            bitmap.clear_all(0);
            bitmap.clear_all(3);
            write_back(&mut bitmap, &mut disk);
            (0..stored).for_each(|slot| assert_eq!(blocks(&disk, slot), [5, BLOCKS - 1]));

            bitmap.set_all(3);
            write_back(&mut bitmap, &mut disk);
            (0..stored).for_each(|slot| assert_eq!(disk.count(slot), BLOCKS));
            bitmap.check();
        }
    }

    #[test]
    fn regroup_keeps_named_slots_and_gives_new_ones_the_union() {
        let mut bitmap = Bitmap::new(BLOCKS, 2);
        let mut disk = Bitmap::new(BLOCKS, 2);
        set(&mut bitmap, 0, 1);
        set(&mut bitmap, 1, 2);
        bitmap.regroup(&[Some(1), None, Some(0)], true);
        assert_eq!([0, 1, 2].map(|slot| blocks(&bitmap, slot)), [vec![2], vec![1, 2], vec![1]]);
        write_back(&mut bitmap, &mut disk);

        bitmap.regroup(&[Some(2), Some(0)], false);
        write_back(&mut bitmap, &mut disk);
        assert_eq!([0, 1].map(|slot| blocks(&disk, slot)), [[1], [2]]);
        bitmap.check();
    }

    #[test]
    fn merge_gives_every_slot_the_union() {
        let mut bitmap = Bitmap::new(BLOCKS, 3);
        set(&mut bitmap, 0, 1);
        set(&mut bitmap, 2, 70_000);
        bitmap.merge_slots();
        (0..3).for_each(|slot| assert_eq!(blocks(&bitmap, slot), [1, 70_000]));
    }
}

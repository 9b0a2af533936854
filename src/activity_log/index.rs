//! A hash index from extent to slot. Each write looks it up three times.
//!
//! The low bits of the extent select one of at least as many buckets as slots, so most buckets have at most one entry.
//! The worst stride over 15 TiB puts about two thousand into one. Memory use depends on the slot count, not on the
//! volume size.

use shimai_model::units::ExtentIndex;

#[derive(Clone, Debug)]
pub(super) struct SlotIndex {
    /// The number of buckets is a power of two.
    buckets: Vec<Vec<(ExtentIndex, u16)>>,
    len: usize,
}

impl SlotIndex {
    pub(super) fn new(slots: u16) -> Self {
        Self { buckets: vec![Vec::new(); usize::from(slots).next_power_of_two()], len: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, extent: ExtentIndex) -> Option<u16> {
        self.buckets[self.bucket(extent)].iter().find(|(other, _)| *other == extent).map(|(_, slot)| *slot)
    }

    pub(super) fn contains(&self, extent: ExtentIndex) -> bool {
        self.get(extent).is_some()
    }

    pub(super) fn insert(&mut self, extent: ExtentIndex, slot: u16) {
        assert!(!self.contains(extent), "an extent has one slot");
        let bucket = self.bucket(extent);
        self.buckets[bucket].push((extent, slot));
        self.len += 1;
    }

    pub(super) fn remove(&mut self, extent: ExtentIndex) {
        let bucket = self.bucket(extent);
        self.buckets[bucket].retain(|(other, _)| *other != extent);
        self.len -= 1;
    }

    fn bucket(&self, extent: ExtentIndex) -> usize {
        extent.0 as usize & (self.buckets.len() - 1)
    }
}

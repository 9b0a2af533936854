//! Changed-block tracking since a checkpoint: one bit per 64 KiB, in pages that are allocated on demand.
//!
//! Invariants: a bit is never cleared; everything beyond the smallest size that the volume has had counts as changed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// The bytes covered by one bit: QEMU's default granularity, and the qcow2 cluster size.
pub const GRANULE_BYTES: u64 = 64 << 10;

/// A page of bits, covering 2 GiB. The lowest bit of the first byte comes first.
pub type Page = [u8; 4096];

const PAGE_BITS: u64 = 8 * size_of::<Page>() as u64;

/// The set of changed 64 KiB granules. Clones share pages copy-on-write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changes {
    known_bytes: u64,
    pages: BTreeMap<u64, Arc<Page>>,
}

impl Changes {
    /// Creates an empty set for a volume of `known_bytes`.
    #[must_use]
    pub fn new(known_bytes: u64) -> Self {
        Self { known_bytes, pages: BTreeMap::new() }
    }

    /// The smallest size that the volume has had.
    #[must_use]
    pub fn known_bytes(&self) -> u64 {
        self.known_bytes
    }

    /// Records that the volume has had the size `bytes`. Everything beyond it counts as changed.
    pub fn limit(&mut self, bytes: u64) {
        self.known_bytes = self.known_bytes.min(bytes);
    }

    /// Adds the granules that these bytes touch.
    pub fn mark(&mut self, bytes: Range<u64>) {
        for granule in bytes.start / GRANULE_BYTES..bytes.end.min(self.known_bytes).div_ceil(GRANULE_BYTES) {
            self.page_mut(granule / PAGE_BITS)[(granule % PAGE_BITS / 8) as usize] |= 1 << (granule % 8);
        }
    }

    /// Merges page `number` of another set into this one. A page beyond the volume is ignored.
    pub fn merge(&mut self, number: u64, page: &Page) {
        if number < self.known_bytes.div_ceil(PAGE_BITS * GRANULE_BYTES) {
            self.page_mut(number).iter_mut().zip(page).for_each(|(own, other)| *own |= other);
        }
    }

    /// The allocated pages with numbers from `from` on.
    pub fn pages(&self, from: u64) -> impl Iterator<Item = (u64, &Page)> {
        self.pages.range(from..).map(|(number, page)| (*number, &**page))
    }

    /// The maximal changed ranges within `bytes`, in order.
    pub fn within(&self, bytes: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let Range { start: mut at, end } = bytes;
        let known = end.min(self.known_bytes);
        std::iter::from_fn(move || {
            let start = self.next(at..known, true);
            at = self.next(start..known, false);
            at = if at >= known { end } else { at };
            (start < end).then_some(start..at)
        })
    }

    /// Whether all of a range has changed.
    #[must_use]
    pub fn covers(&self, bytes: Range<u64>) -> bool {
        self.within(bytes.clone()).next() == Some(bytes)
    }

    /// The offset of the first byte in `bytes` whose bit equals `wanted`, or at least `bytes.end` if there is none.
    fn next(&self, bytes: Range<u64>, wanted: bool) -> u64 {
        let mut granule = bytes.start / GRANULE_BYTES;
        while granule * GRANULE_BYTES < bytes.end {
            let Some(page) = self.pages.get(&(granule / PAGE_BITS)) else {
                if !wanted {
                    break;
                }
                granule += PAGE_BITS - granule % PAGE_BITS;
                continue;
            };
            let word = u64::from_le_bytes(page.as_chunks().0[(granule % PAGE_BITS / 64) as usize]);
            let found = (if wanted { word } else { !word }) >> (granule % 64);
            if found != 0 {
                granule += u64::from(found.trailing_zeros());
                break;
            }
            granule += 64 - granule % 64;
        }
        (granule * GRANULE_BYTES).min(bytes.end).max(bytes.start)
    }

    fn page_mut(&mut self, number: u64) -> &mut Page {
        Arc::make_mut(self.pages.entry(number).or_insert_with(|| Arc::new([0; _])))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Positions are in half granules, around a page boundary.
        #[test]
        fn marked_ranges_and_bytes_beyond_the_known_size_count_as_changed(
            marks in vec((0..400u64, 1..150u64), 0..4), known in 0..500u64, from in 0..400u64, count in 1..400u64,
        ) {
            let byte = |half: u64| (2 * PAGE_BITS - 200 + half) * GRANULE_BYTES / 2;
            let mut source = Changes::new(u64::MAX);
            let mut changes = Changes::new(byte(known));
            marks.iter().for_each(|(at, halves)| source.mark(byte(*at)..byte(at + halves)));
            source.pages(0).for_each(|(number, page)| changes.merge(number, page));
            let runs: Vec<_> = changes.within(byte(from)..byte(from + count)).collect();
            prop_assert!(runs.windows(2).all(|pair| pair[0].end < pair[1].start));
            for half in 0..800 {
                let is_marked = marks.iter().any(|(at, halves)| (at / 2..(at + halves).div_ceil(2)).contains(&(half / 2)));
                let expected = (from..from + count).contains(&half) && (is_marked || half >= known);
                prop_assert_eq!(runs.iter().any(|run| run.contains(&byte(half))), expected, "{}", half);
            }
        }
    }
}

//! The blocks in which the copies may still differ after a verify. Every copy knows them, so they outlast the Primary.
//!
//! They carry no votes, because a resync may change those. A Primary compares them again to get its `findings`.

use std::ops::Range;

use shimai_bitmap::Bitmap;
use shimai_model::ids::NodeId;
use shimai_model::units::BlockIndex;
use shimai_wire::copy_message::CLEAR_RANGES_MAX;

use crate::node_set::NodeSet;

/// The suspect blocks of one volume.
#[derive(Debug, Default)]
pub(super) struct Suspects {
    /// Ascending and apart, and few enough for one message.
    ranges: Vec<Range<u64>>,
    /// The copies that were compared. Only a comparison of all of them clears a block.
    copies: NodeSet,
    /// Grows with each change.
    version: u64,
    /// True if the disk record shows findings, and a restart has lost their ranges.
    is_lost: bool,
    has_grown: bool,
}

/// Sorts the ranges, and joins those that are at most `gap` blocks apart.
pub(super) fn joined(mut ranges: Vec<Range<u64>>, gap: u64) -> Vec<Range<u64>> {
    ranges.sort_unstable_by_key(|range| range.start);
    ranges.dedup_by(|next, last| {
        let is_near = next.start <= last.end.saturating_add(gap);
        if is_near {
            last.end = last.end.max(next.end);
        }
        is_near
    });
    ranges
}

impl Suspects {
    pub(super) fn ranges(&self) -> &[Range<u64>] {
        &self.ranges
    }

    pub(super) fn copies(&self) -> NodeSet {
        self.copies
    }

    pub(super) fn version(&self) -> u64 {
        self.version
    }

    pub(super) fn blocks(&self) -> u64 {
        self.ranges.iter().map(|range| range.end - range.start).sum()
    }

    pub(super) fn exist(&self) -> bool {
        self.is_lost || !self.ranges.is_empty()
    }

    pub(super) fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Notes that a disk was attached whose record shows findings.
    pub(super) fn on_recorded(&mut self) {
        self.is_lost = self.ranges.is_empty();
    }

    /// True if blocks have been added since the last call.
    pub(super) fn take_growth(&mut self) -> bool {
        std::mem::take(&mut self.has_grown)
    }

    /// The first suspect blocks from `from` on.
    pub(super) fn next(&self, from: u64) -> Option<Range<u64>> {
        let range = self.ranges.get(self.ranges.partition_point(|range| range.end <= from))?;
        Some(range.start.max(from)..range.end)
    }

    /// True if the copy on `node` may have its own version of a block that is set in the bitmap.
    pub(super) fn may_overlap(&self, node: NodeId, bitmap: &Bitmap) -> bool {
        let mut from = 0;
        while let Some(range) = self.next(from).filter(|it| it.start < bitmap.blocks() && self.copies.contains(node))
            && let Some(block) = bitmap.next_set(0, BlockIndex(range.start))
        {
            if block.0 < range.end {
                return true;
            }
            from = block.0;
        }
        self.is_lost
    }

    pub(super) fn add(&mut self, copies: NodeSet, ranges: Vec<Range<u64>>) {
        if !ranges.is_empty() {
            self.replace(self.copies | copies, [ranges, self.ranges.clone()].concat());
        }
    }

    pub(super) fn replace(&mut self, copies: NodeSet, ranges: Vec<Range<u64>>) {
        let mut ranges = joined(ranges, 0);
        let mut gap = 1;
        while ranges.len() > CLEAR_RANGES_MAX {
            (ranges, gap) = (joined(ranges, gap), 2 * gap);
        }
        let is_known = |range: &Range<u64>| {
            self.next(range.start).is_some_and(|it| it.start == range.start && it.end >= range.end)
        };
        let has_grown = self.has_grown || !self.is_lost && !ranges.iter().all(is_known);
        let copies = if ranges.is_empty() { NodeSet::EMPTY } else { copies };
        *self = Self { ranges, copies, version: self.version + 1, is_lost: false, has_grown };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_ranges_are_joined_without_losing_a_block() {
        let blocks = (0..10_000).map(|number| number * number);
        let mut suspects = Suspects::default();
        suspects.add(NodeSet(3), blocks.clone().map(|block| block..block + 1).collect());
        assert!((1000..=CLEAR_RANGES_MAX).contains(&suspects.ranges().len()));
        blocks.for_each(|block| assert_eq!(suspects.next(block).unwrap().start, block));
    }

    #[test]
    fn only_new_blocks_count_as_growth() {
        let mut suspects = Suspects::default();
        for (ranges, has_grown) in [([1..5, 8..9], true), ([2..5, 8..9], false), ([2..6, 8..9], true)] {
            suspects.replace(NodeSet(3), ranges.to_vec());
            assert_eq!(suspects.take_growth(), has_grown, "{ranges:?}");
        }
    }
}

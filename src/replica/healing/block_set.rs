//! A set of blocks in bounded memory. When it has too many ranges, it also takes the blocks in the smallest gaps.

use std::ops::Range;

const RANGES_MAX: usize = 2048;

/// Ascending ranges that neither overlap nor touch.
#[derive(Clone, Debug, Default)]
pub(super) struct BlockSet(Vec<Range<u64>>);

impl BlockSet {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, block: u64) -> bool {
        self.0.get(self.0.partition_point(|it| it.end <= block)).is_some_and(|it| it.contains(&block))
    }

    pub(super) fn insert(&mut self, blocks: Range<u64>) {
        if blocks.is_empty() {
            return;
        }
        let touched =
            self.0.partition_point(|it| it.end < blocks.start)..self.0.partition_point(|it| it.start <= blocks.end);
        let joined = self.0.drain(touched.clone()).fold(blocks, |a, b| a.start.min(b.start)..a.end.max(b.end));
        self.0.insert(touched.start, joined);
        if self.0.len() > RANGES_MAX {
            self.0 = self.cover(RANGES_MAX / 2);
        }
    }

    pub(super) fn insert_all(&mut self, other: &Self) {
        other.0.iter().for_each(|blocks| self.insert(blocks.clone()));
    }

    /// Removes and returns up to `most` blocks of the first range.
    pub(super) fn pop(&mut self, most: u64) -> Option<Range<u64>> {
        let first = self.0.first_mut()?;
        let taken = first.start..first.end.min(first.start.saturating_add(most));
        first.start = taken.end;
        if first.start == first.end {
            self.0.remove(0);
        }
        Some(taken)
    }

    /// At most `count` ranges that include the set and as few other blocks as possible.
    pub(super) fn cover(&self, count: usize) -> Vec<Range<u64>> {
        let mut starts: Vec<usize> = (1..self.0.len()).collect();
        starts.sort_by_key(|at| std::cmp::Reverse(self.0[*at].start - self.0[at - 1].end));
        starts.truncate(count - 1);
        starts.extend([0, self.0.len()]);
        starts.sort_unstable();
        starts.dedup();
        starts.windows(2).map(|pair| self.0[pair[0]].start..self.0[pair[1] - 1].end).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_joined_covered_and_taken_in_order() {
        let mut set = BlockSet::default();
        assert!(set.cover(2).is_empty());
        [50..51, 1..3, 5..6, 3..5, 8..9, 20..20].into_iter().for_each(|blocks| set.insert(blocks));
        assert_eq!(set.cover(2), [1..9, 50..51]);
        assert_eq!(std::iter::from_fn(|| set.pop(4)).collect::<Vec<_>>(), [1..5, 5..6, 8..9, 50..51]);
    }

    #[test]
    fn a_full_set_loses_no_block() {
        let mut set = BlockSet::default();
        let mut blocks = (0..3000).map(|number| number * number);
        blocks.clone().for_each(|block| set.insert(block..block + 1));
        assert!(set.0.len() <= RANGES_MAX);
        assert!(blocks.all(|block| set.contains(block)));
    }
}

//! Compares ranges by digest before they are copied, in the resync after a crash.
//!
//! A crash marks every extent of the activity log, although few of their blocks differ.
//!
//! Invariant: a range that is found equal is treated like a written one. It waits for earlier mirrored writes, and both
//! nodes keep its bits until the target has flushed it, because the target may have read it from a volatile cache. A
//! write between the two nodes' reads is mirrored, so it leaves equal ranges equal.

use super::context::Context;

/// After this many differences in a row, only one range in this many is compared.
const SAMPLE: u32 = 16;

/// Stops comparing where it does not pay: in ranges that were written while the target was away.
#[derive(Debug, Default)]
pub(super) struct Comparisons {
    differences_in_a_row: u32,
    skipped: u32,
}

impl Comparisons {
    pub(super) fn are_useful(&self) -> bool {
        self.differences_in_a_row < SAMPLE
    }

    /// Decides whether the next range is compared.
    pub(super) fn take_turn(&mut self) -> bool {
        self.skipped = if self.are_useful() { 0 } else { (self.skipped + 1) % SAMPLE };
        self.skipped == 0
    }

    pub(super) fn record(&mut self, was_equal: bool) {
        self.differences_in_a_row = if was_equal { 0 } else { self.differences_in_a_row.saturating_add(1) };
    }
}

impl Context<'_> {
    /// True if this target compares by digest without `csums-alg`. One that reads through the page cache does not: after
    /// a failed writeback, the cache has data that the disk lacks and that no flush will write.
    pub(super) fn compares_digests(&self) -> bool {
        self.out.automatic.resync_digests
            && self.facts.has_paced_resync
            && self.facts.has_crashed_primary
            && !self.compares_checksums()
            && !self.disk.store.is_cached
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differing_ranges_are_only_sampled_until_one_is_equal() {
        let mut comparisons = Comparisons::default();
        for _ in 0..SAMPLE {
            assert!(comparisons.take_turn());
            comparisons.record(false);
        }
        assert_eq!((0..4 * SAMPLE).filter(|_| comparisons.take_turn()).count(), 4);
        comparisons.record(true);
        assert!((0..4 * SAMPLE).all(|_| comparisons.take_turn()));
    }
}

//! The results of an online verify: which blocks have been compared, and which runs of them differ.
//!
//! Results arrive in any order and are sorted by block. That way a run of differing blocks is one log line, and a later
//! verify resumes at a point with no uncompared block before it.

use std::collections::BTreeMap;
use std::ops::Range;

/// The most results buffered beyond the first missing one. Twice the most in flight with the largest `max-buffers`.
pub(super) const AHEAD_MAX: u64 = 128 << 10;

/// The results of a verify so far.
#[derive(Debug)]
pub(super) struct Findings {
    /// The first block without a result.
    next: u64,
    /// Results for blocks after `next`. True means that the block differs.
    ahead: BTreeMap<u64, bool>,
    /// The still open run of differing blocks that ends at `next`.
    run: Option<Range<u64>>,
    compared: u64,
    differing: u64,
}

impl Findings {
    /// Creates empty findings for a verify that starts at block `first`.
    pub(super) fn new(first: u64) -> Self {
        Self { next: first, ahead: BTreeMap::new(), run: None, compared: 0, differing: 0 }
    }

    /// The first block that has no result yet.
    pub(super) fn next(&self) -> u64 {
        self.next
    }

    /// The number of blocks compared.
    pub(super) fn compared(&self) -> u64 {
        self.compared
    }

    /// How many blocks differ.
    pub(super) fn differing(&self) -> u64 {
        self.differing
    }

    /// Records one block's result and returns the runs of differing blocks that are now complete. A second result for a
    /// block is ignored.
    pub(super) fn record(&mut self, block: u64, differs: bool) -> Vec<Range<u64>> {
        let mut whole = Vec::new();
        if block < self.next || self.ahead.contains_key(&block) {
            return whole;
        }
        self.compared += 1;
        self.differing += u64::from(differs);
        self.ahead.insert(block, differs);
        if self.ahead.len() as u64 > AHEAD_MAX
            && let Some((first, _)) = self.ahead.first_key_value()
        {
            // The peer omits blocks: skip the gap.
            self.next = *first;
        }
        while let Some(differs) = self.ahead.remove(&self.next) {
            whole.extend(self.pass(self.next, differs));
            self.next += 1;
        }
        whole
    }

    /// Returns all remaining runs of differing blocks, once no more results will arrive.
    pub(super) fn close(&mut self) -> Vec<Range<u64>> {
        let ahead = std::mem::take(&mut self.ahead);
        let mut whole: Vec<_> = ahead.into_iter().filter_map(|(block, differs)| self.pass(block, differs)).collect();
        whole.extend(self.run.take());
        whole
    }

    fn pass(&mut self, block: u64, differs: bool) -> Option<Range<u64>> {
        match (&mut self.run, differs) {
            (Some(run), true) if run.end == block => {
                run.end += 1;
                None
            }
            (_, true) => self.run.replace(block..block + 1),
            (_, false) => self.run.take(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_differing_blocks_form_one_run_in_any_order() {
        for order in [[0, 1, 2, 3, 4, 5, 6], [6, 5, 4, 3, 2, 1, 0], [3, 0, 6, 2, 5, 1, 4]] {
            let mut findings = Findings::new(100);
            let differs = |block| matches!(block, 1 | 2 | 3 | 6);
            let mut runs: Vec<_> =
                order.into_iter().flat_map(|block| findings.record(100 + block, differs(block))).collect();
            assert_eq!(findings.next(), 107);
            assert_eq!(runs, vec![Range { start: 101, end: 104 }], "{order:?}");
            runs.extend(findings.close());
            assert_eq!(runs, [101..104, 106..107], "{order:?}");
            assert_eq!((findings.compared(), findings.differing()), (7, 4));
        }
    }

    #[test]
    fn interrupted_verify_resumes_at_the_first_uncompared_block() {
        let mut findings = Findings::new(0);
        for (block, differs) in [(0, true), (1, true), (3, true), (3, false), (0, false), (5, true)] {
            assert_eq!(findings.record(block, differs), []);
        }
        assert_eq!(findings.next(), 2);
        assert_eq!(findings.close(), [0..2, 3..4, 5..6]);
        assert_eq!((findings.compared(), findings.differing()), (4, 4));
    }

    #[test]
    fn missing_block_result_does_not_grow_memory_without_bound() {
        let mut findings = Findings::new(0);
        for block in 1..AHEAD_MAX + 10 {
            findings.record(block, false);
        }
        assert_eq!(findings.next(), AHEAD_MAX + 10);
        assert_eq!(findings.ahead.len(), 0);
    }
}

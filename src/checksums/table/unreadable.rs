//! The blocks that the disk cannot read (rule 8).
//!
//! They are listed as bad, but keep their entries. The disk repeats its error as long as the damage lasts, and after a
//! passing error the entry checks the block as before.

use std::collections::BTreeMap;
use std::time::Duration;

use shimai_model::time::Instant;

use super::{BAD_BLOCKS_MAX, Span, Table};
use crate::Entry;

/// The time after which the count of new unreadable blocks starts again.
const COUNT_PERIOD: Duration = Duration::from_secs(3600);

#[derive(Debug, Default)]
pub(crate) struct Unreadable {
    /// The entry that each block had when its read failed.
    entries: BTreeMap<u64, Entry>,
    count: u64,
    counted_since: Instant,
    has_count_changed: bool,
}

impl Unreadable {
    pub(crate) fn entry(&self, block: u64) -> Option<Entry> {
        self.entries.get(&block).copied()
    }

    pub(crate) fn has_occurred(&self) -> bool {
        self.count > 0
    }

    #[inline]
    pub(crate) fn take_count(&mut self) -> Option<u64> {
        std::mem::take(&mut self.has_count_changed).then_some(self.count)
    }

    fn insert(&mut self, now: Instant, block: u64, entry: Entry) {
        if self.entries.remove(&block).is_none() {
            if self.count == 0 || now.since(self.counted_since) >= COUNT_PERIOD {
                (self.count, self.counted_since) = (0, now);
            }
            (self.count, self.has_count_changed) = (self.count + 1, true);
        }
        if self.entries.len() < BAD_BLOCKS_MAX {
            self.entries.insert(block, entry);
        }
    }
}

impl Table {
    /// Lists a block whose read has failed.
    pub(crate) fn list_unreadable(&mut self, block: u64, entry: Entry) {
        self.unreadable.insert(self.now, block, entry);
        if self.unreadable.entry(block).is_some() {
            self.list_bad(block);
        }
    }

    /// Records that the blocks of a fetched span were read or written, except those in `failed`.
    #[inline]
    pub(crate) fn on_accessed(&mut self, span: &Span, failed: &[u64]) {
        if self.unreadable.entries.is_empty() {
            return;
        }
        let listed = self.unreadable.entries.range(span.blocks.clone()).map(|(block, _)| *block);
        for block in listed.filter(|block| !failed.contains(block)).collect::<Vec<_>>() {
            self.unreadable.entries.remove(&block);
            if !self.has_bad_entry(&self.span(block..block + 1)) {
                self.bad_blocks.remove(&block);
            }
        }
    }
}

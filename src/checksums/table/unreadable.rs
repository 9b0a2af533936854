//! The blocks that the disk cannot read (rule 8).
//!
//! They are listed as bad, but keep their entries. The disk repeats its error as long as the damage lasts, and after a
//! passing error the entry checks the block as before.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use shimai_model::time::Instant;

use super::{BAD_BLOCKS_MAX, Span, Table};
use crate::Entry;

/// The time after which the count of new unreadable blocks starts again.
const COUNT_PERIOD: Duration = Duration::from_secs(3600);

/// How long a disk must take to fail a block for the block to be skipped. Such a disk serves no other request meanwhile.
const SLOW_FAILURE: Duration = Duration::from_secs(1);

/// How long such a block is skipped. This is longer than a Primary keeps a stalling copy away.
const SKIP_PERIOD: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(crate) struct Unreadable {
    /// The entry that each block had when its read failed.
    entries: BTreeMap<u64, Entry>,
    /// The blocks that failed slowly, each with the time at which it is read again.
    skipped: BTreeMap<u64, Instant>,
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
    /// Records that the read of one block, which began at `since`, has failed.
    pub(crate) fn on_block_failed(&mut self, block: u64, since: Instant) {
        if self.now.since(since) >= SLOW_FAILURE {
            self.unreadable.skipped.retain(|_, until| *until > self.now);
            self.unreadable.skipped.insert(block, self.now + SKIP_PERIOD);
        }
    }

    /// True if one of the blocks counts as unreadable without another attempt.
    #[inline]
    pub(crate) fn skips_any(&self, blocks: Range<u64>) -> bool {
        let Unreadable { skipped, entries, .. } = &self.unreadable;
        !entries.is_empty()
            && skipped.range(blocks).any(|(block, until)| *until > self.now && entries.contains_key(block))
    }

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
            self.unreadable.skipped.remove(&block);
            if !self.has_bad_entry(&self.span(block..block + 1)) {
                self.bad_blocks.remove(&block);
            }
        }
    }
}

//! Orders the jobs that touch the same block, first come first served.
//!
//! Writes of whole blocks never overlap each other. So while all locks are theirs, taking one searches nothing.

use std::ops::Range;

use slab::Slab;

use crate::interface::{Poll, Wait};

#[derive(Debug)]
struct Lock {
    blocks: Range<u64>,
    arrival: u64,
    may_overlap: bool,
    /// True once the holder's write has reached the disk.
    is_written: bool,
}

impl Lock {
    fn overlaps(&self, blocks: &Range<u64>) -> bool {
        self.blocks.start < blocks.end && blocks.start < self.blocks.end
    }
}

#[derive(Debug, Default)]
pub(super) struct Locks {
    all: Slab<Lock>,
    arrivals: u64,
    /// The number of locks with `may_overlap`.
    overlapping: usize,
}

impl Locks {
    /// Queues a lock, and returns its key.
    #[inline]
    pub(super) fn request(&mut self, blocks: Range<u64>, may_overlap: bool) -> usize {
        self.arrivals += 1;
        self.overlapping += usize::from(may_overlap);
        self.all.insert(Lock { blocks, arrival: self.arrivals, may_overlap, is_written: false })
    }

    /// Succeeds if no earlier lock overlaps this one.
    #[inline]
    pub(super) fn acquire(&self, key: usize) -> Poll {
        if self.overlapping == 0 {
            return Ok(());
        }
        let Lock { blocks, arrival, .. } = &self.all[key];
        let earlier = self
            .all
            .iter()
            .take(self.all.len())
            .filter(|(_, other)| other.arrival < *arrival && other.overlaps(blocks));
        earlier.max_by_key(|(_, other)| other.arrival).map_or(Ok(()), |(key, _)| Err(Wait::Lock(key)))
    }

    #[inline]
    pub(super) fn on_written(&mut self, key: usize) {
        self.all[key].is_written = true;
    }

    /// Succeeds if every completed write to these blocks has set its entries.
    pub(super) fn wait_for_entries(&self, blocks: &Range<u64>) -> Poll {
        let writer = self.all.iter().find(|(_, lock)| lock.is_written && lock.overlaps(blocks));
        writer.map_or(Ok(()), |(key, _)| Err(Wait::Lock(key)))
    }

    #[inline]
    pub(super) fn release(&mut self, key: usize) {
        self.overlapping -= usize::from(self.all.remove(key).may_overlap);
    }
}

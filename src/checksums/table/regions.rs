//! The region map in memory, and its commits (rules 1 and 3).
//!
//! ```text
//!   Closed ── open ──► Opening ── commit is durable ──► Open ── idle, written, next commit begins ──► Closed
//! ```
//!
//! A *commit* writes the changed pages of the map with FUA. One runs at a time, so opens that arrive meanwhile share the
//! next. A commit that closes a region, or that was requested, first flushes the data and the table.

use std::collections::BTreeSet;
use std::ops::{Index, IndexMut};

use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;

use crate::format::map::{PAGE_RECORDS, Record};

/// What a region's part of the table holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contents {
    /// Nothing: `zero_blocks` gives the entries.
    Blank,
    /// Entries that must become hints before they are used.
    Unrecovered,
    Current,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    Closed,
    Opening,
    Open,
}

#[derive(Clone, Debug)]
pub(super) struct Region {
    pub(super) contents: Contents,
    pub(super) zero_blocks: u16,
    /// The digest that the table has once the writes in flight have completed.
    pub(super) digest: u32,
    pub(super) has_bad: bool,
    /// The number of jobs that change the region's data.
    pub(super) writers: u32,
    access: Access,
    used_at: Instant,
}

impl Region {
    fn new(record: Record) -> Self {
        let (contents, zero_blocks, digest, has_bad) = match record {
            Record::Open { zero_blocks } => (Contents::Unrecovered, zero_blocks, 0, false),
            Record::Closed { digest, has_bad } => (Contents::Current, 0, digest, has_bad),
            Record::Blank { zero_blocks } => (Contents::Blank, zero_blocks, 0, false),
        };
        Self { contents, zero_blocks, digest, has_bad, writers: 0, access: Access::Closed, used_at: Instant::default() }
    }

    fn record(&self) -> Record {
        match (self.access, self.contents) {
            (Access::Closed, Contents::Blank) => Record::Blank { zero_blocks: self.zero_blocks },
            (Access::Closed, Contents::Current) => Record::Closed { digest: self.digest, has_bad: self.has_bad },
            _ => Record::Open { zero_blocks: self.zero_blocks },
        }
    }

    #[inline]
    pub(super) fn is_closed(&self) -> bool {
        self.access == Access::Closed
    }

    /// True if the region is durably open.
    #[inline]
    pub(super) fn is_open(&self) -> bool {
        self.access == Access::Open
    }
}

/// The writes of one commit.
#[derive(Debug)]
pub(super) struct Commit {
    pub(super) pages: BTreeSet<u64>,
    pub(super) preflush: bool,
}

#[derive(Debug, Default)]
pub(super) struct Regions {
    all: Vec<Region>,
    /// The regions that are not closed.
    unclosed: BTreeSet<u64>,
    /// The regions that the next commit opens, and those that the running one opens.
    to_open: Vec<u64>,
    opening: Vec<u64>,
    dirty_pages: BTreeSet<u64>,
    /// The pages with opens that were written only once. The next flush repeats them, in case the disk has lost the write.
    pages_to_repeat: BTreeSet<u64>,
    needs_flush: bool,
    writes_in_flight: usize,
    commits_begun: u64,
}

impl Regions {
    pub(super) fn new(records: Vec<Record>) -> Self {
        Self { all: records.into_iter().map(Region::new).collect(), ..Self::default() }
    }

    /// Adds unknown regions up to `count`, and has the whole map written.
    pub(super) fn rewrite(&mut self, count: u64) {
        self.all.resize(count as usize, Region::new(Record::UNKNOWN));
        self.dirty_pages.extend(0..count.div_ceil(PAGE_RECORDS as u64));
    }

    pub(super) fn record(&self, region: u64) -> Record {
        self.all.get(region as usize).map_or(Record::UNKNOWN, Region::record)
    }

    pub(super) fn mark_dirty(&mut self, region: u64) {
        self.dirty_pages.insert(region / PAGE_RECORDS as u64);
    }

    /// Starts to open a closed region, and postpones the close of an open one.
    #[inline]
    pub(super) fn open(&mut self, now: Instant, region: u64) {
        self[region].used_at = now;
        if self[region].access == Access::Closed {
            self[region].access = Access::Opening;
            self.unclosed.insert(region);
            self.to_open.push(region);
            self.mark_dirty(region);
        }
    }

    pub(super) fn unclosed(&self) -> impl Iterator<Item = u64> {
        self.unclosed.iter().copied()
    }

    /// True if a region will close once it is idle. An unrecovered one stays open until it is used.
    pub(super) fn has_regions_to_close(&self) -> bool {
        self.unclosed().any(|region| self[region].contents != Contents::Unrecovered)
    }

    /// The open regions that were not used after `since`.
    pub(super) fn idle(&self, since: Instant) -> Vec<u64> {
        let is_idle = |region: &Region| {
            let has_writers = region.writers > 0 && !Mutant::CloseDuringWrite.active();
            region.is_open() && region.contents != Contents::Unrecovered && !has_writers && region.used_at <= since
        };
        self.unclosed().filter(|region| is_idle(&self[*region])).collect()
    }

    /// Closes an idle region whose pages are written. The next commit must begin at once.
    pub(super) fn close(&mut self, number: u64, has_bad: bool) {
        let region = &mut self[number];
        (region.access, region.has_bad) = (Access::Closed, has_bad);
        if region.contents != Contents::Blank {
            region.zero_blocks = 0;
        }
        self.unclosed.remove(&number);
        self.mark_dirty(number);
        self.needs_flush |= !Mutant::CloseBeforeDataFlush.active();
    }

    /// Requests a commit that makes all completed writes durable, and returns its number.
    pub(super) fn request_flush(&mut self) -> u64 {
        self.needs_flush = true;
        self.commits_begun + 1
    }

    pub(super) fn is_committed(&self, commit: u64) -> bool {
        self.commits_begun - u64::from(self.is_committing()) >= commit
    }

    pub(super) fn is_committing(&self) -> bool {
        self.writes_in_flight > 0
    }

    #[inline]
    pub(super) fn is_commit_due(&self) -> bool {
        (self.needs_flush || !self.dirty_pages.is_empty()) && !self.is_committing()
    }

    /// Begins the commit that is due. The map has `page_count` pages.
    pub(super) fn begin_commit(&mut self, page_count: u64) -> Commit {
        let mut pages = std::mem::take(&mut self.dirty_pages);
        let preflush = std::mem::take(&mut self.needs_flush);
        if preflush {
            pages.append(&mut self.pages_to_repeat);
        }
        pages.retain(|page| *page < page_count);
        if pages.is_empty() {
            pages.insert(0);
        }
        self.opening = std::mem::take(&mut self.to_open);
        self.pages_to_repeat.extend(self.opening.iter().map(|region| region / PAGE_RECORDS as u64));
        (self.writes_in_flight, self.commits_begun) = (pages.len(), self.commits_begun + 1);
        Commit { pages, preflush }
    }

    pub(super) fn on_page_written(&mut self) {
        self.writes_in_flight -= 1;
        if !self.is_committing() {
            self.opening.drain(..).for_each(|region| self.all[region as usize].access = Access::Open);
        }
    }
}

impl Index<u64> for Regions {
    type Output = Region;

    #[inline]
    fn index(&self, region: u64) -> &Region {
        &self.all[region as usize]
    }
}

impl IndexMut<u64> for Regions {
    #[inline]
    fn index_mut(&mut self, region: u64) -> &mut Region {
        &mut self.all[region as usize]
    }
}

//! Access to entries. A job pins its blocks, waits until `fetch` succeeds, and then visits or updates them.

use std::ops::Range;

use shimai_model::mutants::Mutant;

use super::Table;
use super::regions::Contents;
use super::transfers::Purpose;
use crate::format::PAGE_BYTES;
use crate::format::page::Page;
use crate::interface::{Io, Poll, Wait};
use crate::{Entry, ZERO_CRC};

/// The regions that open together, 3.5 GiB of data. They share a page of the map, so they take one write.
const GROUP_REGIONS: u64 = 16;

/// A range of blocks, with the pages and regions that it touches.
#[derive(Clone, Debug, Default)]
pub(crate) struct Span {
    pub(crate) blocks: Range<u64>,
    pub(super) pages: Range<u64>,
    pub(super) regions: Range<u64>,
}

/// What a write puts into its blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Data,
    /// Zeroes in whole blocks. They need no table where a blank region has zeroes already.
    Zeroes,
    /// The same with FUA. They can also extend the zeroes of a blank region, as when a volume grows.
    DurableZeroes,
}

/// Pinning and loading.
impl Table {
    #[inline]
    pub(crate) fn span(&self, blocks: Range<u64>) -> Span {
        let geometry = self.anchor.geometry;
        Span { pages: geometry.pages_of(&blocks), regions: geometry.regions_of(&blocks), blocks }
    }

    /// Keeps the span's pages in memory, and for a writer keeps its regions from closing.
    #[inline]
    pub(crate) fn pin(&mut self, span: &Span, is_writer: bool) {
        span.pages.clone().for_each(|page| self.cache.pin(page));
        span.regions.clone().for_each(|region| self.regions[region].writers += u32::from(is_writer));
    }

    #[inline]
    pub(crate) fn unpin(&mut self, span: &Span, is_writer: bool) {
        span.pages.clone().for_each(|page| self.cache.unpin(page));
        span.regions.clone().for_each(|region| self.regions[region].writers -= u32::from(is_writer));
    }

    /// True if the span's entries can be visited now. Delays the eviction of their pages, but loads none.
    #[inline]
    pub(crate) fn touch(&mut self, span: &Span) -> bool {
        span.regions.clone().all(|region| match self.regions[region].contents {
            Contents::Blank => true,
            Contents::Unrecovered => false,
            Contents::Current => self.pages_in(span, region).all(|page| self.cache.touch(page)),
        })
    }

    /// Succeeds if the entries of a pinned span can be used now. Otherwise starts to load them.
    #[inline]
    pub(crate) fn fetch(&mut self, span: &Span) -> Poll {
        let mut result = Ok(());
        for region in span.regions.clone() {
            match self.regions[region].contents {
                Contents::Blank => {}
                Contents::Unrecovered => {
                    self.request_audit(region);
                    result = Err(Wait::Table);
                }
                Contents::Current => {
                    for page in self.pages_in(span, region) {
                        if self.cache.page(page).is_none() {
                            result = Err(self.load_page(region, page));
                        }
                    }
                }
            }
        }
        result
    }

    /// As `fetch`, before an update that may create the pages of a blank region.
    #[inline]
    pub(crate) fn fetch_to_update(&mut self, span: &Span) -> Poll {
        if span.regions.clone().any(|region| self.regions[region].contents == Contents::Blank) {
            self.make_room()?;
        }
        self.fetch(span)
    }

    fn make_room(&mut self) -> Poll {
        self.has_work |= self.cache.is_over_limit();
        if self.cache.has_room() { Ok(()) } else { Err(Wait::Table) }
    }

    fn load_page(&mut self, region: u64, number: u64) -> Wait {
        if !self.cache.slot(number).is_loading {
            if self.audits.includes(region) || self.make_room().is_err() {
                return Wait::Table;
            }
            self.cache.slot(number).is_loading = true;
            let read = Io::Read { offset: self.anchor.page_offset(number), bytes: PAGE_BYTES as u64 };
            self.transfers.start(Purpose::LoadPage(number), read, None);
        }
        Wait::Page(number)
    }

    pub(super) fn on_page_loaded(&mut self, number: u64, bytes: &[u8]) {
        self.cache.slot(number).is_loading = false;
        // An audit may have supplied the page meanwhile.
        if self.cache.page(number).is_none() {
            match Page::decode(&self.anchor, number, bytes, 0) {
                (page, true) => self.insert_page(number, page),
                (_, false) => self.request_audit(self.anchor.geometry.region_of_page(number)),
            }
        }
        self.cache.remove_if_empty(number);
    }

    pub(super) fn insert_page(&mut self, number: u64, page: Page) {
        page.bad_blocks().into_iter().for_each(|block| self.list_bad(block));
        self.cache.insert(number, page);
    }

    #[inline]
    pub(super) fn pages_in(&self, span: &Span, region: u64) -> Range<u64> {
        overlap(&span.pages, &self.anchor.geometry.pages_of_region(region))
    }
}

/// Reading and changing the entries of a fetched span.
impl Table {
    #[inline]
    pub(crate) fn visit(&self, span: &Span, mut visit: impl FnMut(u64, Entry)) {
        for region in span.regions.clone() {
            if self.regions[region].contents == Contents::Blank {
                self.blank_entries(span, region).for_each(|(block, entry)| visit(block, entry));
                continue;
            }
            for page in self.pages_in(span, region) {
                self.cache.page(page).expect("the span is fetched").visit(&span.blocks, &mut visit);
            }
        }
    }

    /// True if no region of the span has a stored table, so that all its blocks are zeroes or unknown.
    pub(crate) fn is_blank(&self, span: &Span) -> bool {
        span.regions.clone().all(|region| self.regions[region].contents == Contents::Blank)
    }

    /// The entry that all blocks of a span have, if it is within one blank region.
    pub(crate) fn common_entry(&self, span: &Span) -> Option<Entry> {
        let is_within = span.regions.end == span.regions.start + 1 && self.is_blank(span);
        let mut entries = is_within.then(|| self.blank_entries(span, span.regions.start))?;
        let (_, first) = entries.next()?;
        let (_, last) = entries.next_back()?;
        (first == last).then_some(first)
    }

    #[inline]
    pub(crate) fn has_bad_entry(&self, span: &Span) -> bool {
        let mut has_bad = false;
        if !self.is_blank(span) {
            self.visit(span, |_, entry| has_bad |= entry.is_bad());
        }
        has_bad
    }

    #[inline]
    pub(crate) fn update(&mut self, span: &Span, new: impl Fn(u64, Entry) -> Entry) {
        span.regions.clone().for_each(|region| self.update_region(span, region, &new));
    }

    #[inline]
    fn update_region(&mut self, span: &Span, region: u64, new: &impl Fn(u64, Entry) -> Entry) {
        if self.regions[region].contents == Contents::Blank {
            if self.blank_entries(span, region).all(|(block, entry)| new(block, entry) == entry) {
                return;
            }
            self.create_pages(region);
        }
        for number in self.pages_in(span, region) {
            let page = self.cache.slot(number).page.as_mut().expect("the span is fetched");
            let has_changed = page.update(&span.blocks, |block, old| {
                let new = new(block, old);
                if old.is_bad() && !new.is_bad() {
                    self.bad_blocks.remove(&block);
                }
                new
            });
            if has_changed {
                self.mark_dirty(region, number);
            }
        }
    }

    /// Records that the span's blocks have been zeroed.
    pub(crate) fn set_zeroes(&mut self, span: &Span, change: Change) {
        for region in span.regions.clone() {
            match self.zero_blocks_after(span, region, change) {
                Some(count) if count == self.regions[region].zero_blocks => {}
                Some(count) => {
                    self.regions[region].zero_blocks = count;
                    self.regions.mark_dirty(region);
                }
                None => self.update_region(span, region, &|_, _| Entry::Sure(ZERO_CRC)),
            }
        }
    }

    /// The `zero_blocks` of a region that stays blank through this change.
    #[inline]
    fn zero_blocks_after(&self, span: &Span, region: u64, change: Change) -> Option<u16> {
        if change == Change::Data || self.regions[region].contents != Contents::Blank {
            return None;
        }
        let all = self.anchor.blocks_of_region(region);
        let part = overlap(&span.blocks, &all);
        let end = all.start + u64::from(self.regions[region].zero_blocks);
        let may_extend = change == Change::DurableZeroes || Mutant::UnflushedZeroesAreSure.active();
        (part.end <= end || may_extend && part.start <= end).then(|| (end.max(part.end) - all.start) as u16)
    }

    fn blank_entries(&self, span: &Span, region: u64) -> impl DoubleEndedIterator<Item = (u64, Entry)> + use<> {
        let all = self.anchor.blocks_of_region(region);
        let zero_blocks = self.regions[region].zero_blocks;
        overlap(&span.blocks, &all).map(move |block| (block, Entry::blank(block - all.start, zero_blocks)))
    }

    fn create_pages(&mut self, region: u64) {
        self.regions[region].contents = Contents::Current;
        for number in self.anchor.geometry.pages_of_region(region) {
            self.cache.insert(number, Page::decode(&self.anchor, number, &[], self.regions[region].zero_blocks).0);
            self.cache.slot(number).is_verified = true;
            self.mark_dirty(region, number);
        }
    }

    #[inline]
    pub(super) fn mark_dirty(&mut self, region: u64, page: u64) {
        self.cache.mark_dirty(page);
        self.open_region(region);
    }
}

/// Opening regions (rule 1).
impl Table {
    /// Succeeds if the span's data may be changed now. Otherwise starts to open its regions.
    #[inline]
    pub(crate) fn open(&mut self, span: &Span, change: Change) -> Poll {
        let mut is_open = true;
        for region in span.regions.clone() {
            if self.zero_blocks_after(span, region, change).is_none() {
                if change == Change::Data && self.regions[region].is_closed() {
                    self.open_neighbours(region);
                }
                self.open_region(region);
                is_open &= self.regions[region].is_open();
            }
        }
        if is_open || Mutant::WriteBeforeOpen.active() { Ok(()) } else { Err(Wait::Table) }
    }

    /// Opens the blank regions in the group of a closed one if another of them is open, which shows scattered writes.
    ///
    /// A crash turns the entries of every open region into hints. So a neighbour that holds data stays closed, and the
    /// close of an open one is not postponed.
    #[cold]
    fn open_neighbours(&mut self, region: u64) {
        let first = region - region % GROUP_REGIONS;
        let group = first..(first + GROUP_REGIONS).min(self.anchor.regions());
        if group.clone().any(|other| self.regions[other].is_open()) && !Mutant::RegionsOpenAlone.active() {
            for other in group {
                if self.regions[other].is_closed() && matches!(self.regions[other].contents, Contents::Blank) {
                    self.open_region(other);
                }
            }
        }
    }

    /// Opens the next region for a sequential writer in the last quarter of its region, and for any writer in the last
    /// 3.5 MiB. A database's log does not look sequential: it repeats its last block, and other writes come in between.
    #[inline]
    pub(crate) fn open_ahead(&mut self, span: &Span) {
        let is_sequential = std::mem::replace(&mut self.last_write_end, span.blocks.end) == span.blocks.start;
        let size = self.anchor.geometry.region_blocks();
        let distance = if is_sequential {
            size / 4
        } else if Mutant::RegionTailOpensNothing.active() {
            0
        } else {
            size / 64
        };
        if span.regions.end * size < self.anchor.blocks.min(span.blocks.end + distance) {
            self.open_region(span.regions.end);
        }
    }

    #[inline]
    pub(super) fn open_region(&mut self, region: u64) {
        self.regions.open(self.now, region);
        self.start_timer();
    }
}

#[inline]
fn overlap(one: &Range<u64>, other: &Range<u64>) -> Range<u64> {
    one.start.max(other.start)..one.end.min(other.end)
}

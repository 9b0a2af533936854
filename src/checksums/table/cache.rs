//! The pages in memory, and which of them must be written.
//!
//! Eviction gives each page a second chance. A changed page is written first, and is *leaving* meanwhile.

use std::collections::{BTreeSet, VecDeque};

use slab::Slab;

use crate::format::page::Page;

/// The most leaving pages, 4 MiB. Beyond that no page enters the cache, which slows requests to the pace of the disk.
const LEAVING_MAX: usize = 1024;

/// A page that is in memory, or that a job needs.
#[derive(Debug, Default)]
pub(super) struct Slot {
    pub(super) page: Option<Page>,
    /// False if the page came from the disk, and its region's digest was not checked since.
    pub(super) is_verified: bool,
    pub(super) is_loading: bool,
    pins: u32,
    is_referenced: bool,
    is_leaving: bool,
    /// The stamp of the oldest change that no write has taken yet.
    dirty_since: Option<u64>,
    /// The stamp of the oldest change in the write that is in flight.
    writing_since: Option<u64>,
}

impl Slot {
    fn is_written(&self) -> bool {
        self.dirty_since.is_none() && self.writing_since.is_none()
    }

    fn is_in_use(&self) -> bool {
        self.pins > 0 || self.is_loading
    }
}

#[derive(Debug, Default)]
pub(super) struct Cache {
    slots: Slab<Slot>,
    /// For each page of the table, its key in `slots` plus one, or 0.
    keys: Vec<u32>,
    /// For each page of the table, whether it has been in memory since the attach.
    was_loaded: Vec<bool>,
    /// The pages in memory that are not leaving, the next candidate for eviction first.
    order: VecDeque<u64>,
    leaving: usize,
    limit: usize,
    stamp: u64,
    /// The changed pages that are not in `sweep`.
    dirty: BTreeSet<u64>,
    /// The changed pages that the current write-back has yet to write.
    sweep: BTreeSet<u64>,
    /// The changed pages that a job or an eviction waits for.
    urgent: BTreeSet<u64>,
}

/// Finding, adding and evicting pages.
impl Cache {
    pub(super) fn set_limit(&mut self, pages: usize) {
        self.limit = pages;
    }

    pub(super) fn pages(&self) -> usize {
        self.order.len() + self.leaving
    }

    #[inline]
    fn key(&self, number: u64) -> Option<usize> {
        (*self.keys.get(number as usize)? as usize).checked_sub(1)
    }

    #[inline]
    pub(super) fn get(&self, number: u64) -> Option<&Slot> {
        Some(&self.slots[self.key(number)?])
    }

    #[inline]
    pub(super) fn page(&self, number: u64) -> Option<&Page> {
        self.get(number)?.page.as_ref()
    }

    /// The page's slot, which is created if necessary.
    #[inline]
    pub(super) fn slot(&mut self, number: u64) -> &mut Slot {
        let key = self.key(number).unwrap_or_else(|| {
            let key = self.slots.insert(Slot::default());
            self.keys.resize(self.keys.len().max(number as usize + 1), 0);
            self.keys[number as usize] = key as u32 + 1;
            key
        });
        &mut self.slots[key]
    }

    /// Marks a page as used. Returns false if it is not in memory.
    #[inline]
    pub(super) fn touch(&mut self, number: u64) -> bool {
        let Some(slot) = self.key(number).map(|key| &mut self.slots[key]) else { return false };
        slot.is_referenced = true;
        slot.page.is_some()
    }

    /// Keeps a page in memory, once it is there, until `unpin`.
    #[inline]
    pub(super) fn pin(&mut self, number: u64) {
        let slot = self.slot(number);
        (slot.pins, slot.is_referenced) = (slot.pins + 1, true);
    }

    #[inline]
    pub(super) fn unpin(&mut self, number: u64) {
        self.slot(number).pins -= 1;
        self.remove_if_empty(number);
    }

    #[inline]
    pub(super) fn remove_if_empty(&mut self, number: u64) {
        if self.get(number).is_some_and(|slot| slot.page.is_none() && !slot.is_in_use()) {
            self.remove(number);
        }
    }

    fn remove(&mut self, number: u64) {
        self.slots.remove(std::mem::take(&mut self.keys[number as usize]) as usize - 1);
    }

    /// Adds a page that is not in memory.
    pub(super) fn insert(&mut self, number: u64, page: Page) {
        self.slot(number).page = Some(page);
        self.order.push_back(number);
        self.was_loaded.resize(self.keys.len(), false);
        self.was_loaded[number as usize] = true;
    }

    /// If false, no request has used an entry of this page since the attach.
    pub(super) fn was_loaded(&self, number: u64) -> bool {
        self.was_loaded.get(number as usize) == Some(&true)
    }

    #[inline]
    pub(super) fn is_over_limit(&self) -> bool {
        self.order.len() > self.limit
    }

    /// Evicts pages down to the limit, as far as they are not in use.
    pub(super) fn evict(&mut self) {
        for _ in 0..2 * self.order.len() {
            let Some(&number) = self.order.front().filter(|_| self.is_over_limit()) else { return };
            self.order.pop_front();
            let slot = self.slot(number);
            if slot.is_in_use() || std::mem::take(&mut slot.is_referenced) {
                self.order.push_back(number);
            } else if slot.is_written() {
                self.remove(number);
            } else {
                slot.is_leaving = true;
                self.leaving += 1;
                self.hasten(number);
            }
        }
    }

    /// False while more pages must be written before another may enter.
    pub(super) fn has_room(&mut self) -> bool {
        self.evict();
        self.leaving <= LEAVING_MAX.min(self.limit)
    }
}

/// Changed pages.
impl Cache {
    #[inline]
    pub(super) fn mark_dirty(&mut self, number: u64) {
        let stamp = self.stamp;
        let slot = self.slot(number);
        if slot.dirty_since.is_none() {
            slot.dirty_since = Some(stamp);
            self.dirty.insert(number);
        }
    }

    /// Returns a stamp that is greater than those of all changes so far, and of no later one.
    pub(super) fn next_stamp(&mut self) -> u64 {
        self.stamp += 1;
        self.stamp
    }

    /// True if all changes of the page from before `stamp` are written.
    pub(super) fn is_written_up_to(&self, number: u64, stamp: u64) -> bool {
        self.get(number).and_then(|slot| slot.writing_since.or(slot.dirty_since)).is_none_or(|since| since >= stamp)
    }

    pub(super) fn is_written(&self, number: u64) -> bool {
        self.get(number).is_none_or(Slot::is_written)
    }

    pub(super) fn is_writing(&self, number: u64) -> bool {
        self.get(number).is_some_and(|slot| slot.writing_since.is_some())
    }

    /// True if the page has changed, and no write of it is in flight.
    pub(super) fn is_writable(&self, number: u64) -> bool {
        self.get(number).is_some_and(|slot| slot.dirty_since.is_some() && slot.writing_since.is_none())
    }

    /// Has the page written before all others, if it has changed.
    pub(super) fn hasten(&mut self, number: u64) {
        if self.get(number).is_some_and(|slot| slot.dirty_since.is_some()) {
            self.urgent.insert(number);
        }
    }

    /// Has all changed pages written.
    pub(super) fn begin_sweep(&mut self) {
        self.sweep.append(&mut self.dirty);
    }

    pub(super) fn is_sweeping(&self) -> bool {
        !self.sweep.is_empty()
    }

    pub(super) fn has_dirty_pages(&self) -> bool {
        !self.dirty.is_empty() || self.is_sweeping()
    }

    pub(super) fn urgent_pages(&self) -> impl Iterator<Item = u64> {
        self.urgent.iter().copied()
    }

    pub(super) fn sweep_pages(&self) -> impl Iterator<Item = u64> {
        self.sweep.iter().copied()
    }

    pub(super) fn begin_write(&mut self, number: u64) -> &mut Page {
        for set in [&mut self.dirty, &mut self.sweep, &mut self.urgent] {
            set.remove(&number);
        }
        let slot = self.slot(number);
        slot.writing_since = slot.dirty_since.take();
        slot.page.as_mut().expect("a changed page is in memory")
    }

    pub(super) fn on_written(&mut self, number: u64) {
        let slot = self.slot(number);
        slot.writing_since = None;
        if std::mem::take(&mut slot.is_leaving) {
            self.leaving -= 1;
            self.order.push_front(number);
        }
    }
}

//! Writes changed pages and the map, and closes idle regions (rules 2 and 3).
//!
//! A timer runs while a page has changed or a region can close. At each tick a *sweep* writes all changed pages, and a
//! flush follows.

use std::ops::Range;

use bytes::Bytes;
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;

use super::transfers::Purpose;
use super::{Span, Table};
use crate::Anchor;
use crate::format::{PAGE_BYTES, map};
use crate::interface::{Io, Poll, Wait};

/// The most page writes in flight. A sweep uses only a few, so that it leaves the disk to the clients.
const WRITES_MAX: usize = 64;
const SWEEP_WRITES_MAX: usize = 8;

#[derive(Debug, Default)]
pub(super) struct WriteBack {
    tick_at: Option<Instant>,
    writes: usize,
    has_unflushed_pages: bool,
    /// The stamp of the timer's sweep, until its flush is requested.
    sweep: Option<u64>,
    /// The next commit closes the regions that have been idle since this time.
    close_idle_since: Option<Instant>,
}

/// The progress of a job that waits until something is durable.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Storing {
    stamp: Option<u64>,
    commit: Option<u64>,
}

/// What jobs wait for.
impl Table {
    /// Succeeds once all writes are durable that had completed at the first call.
    pub(crate) fn flush(&mut self, storing: &mut Storing) -> Poll {
        let commit = *storing.commit.get_or_insert_with(|| self.regions.request_flush());
        if self.regions.is_committed(commit) { Ok(()) } else { Err(Wait::Table) }
    }

    /// Succeeds once the entries are durable that the span had at the first call.
    pub(crate) fn store(&mut self, span: &Span, storing: &mut Storing) -> Poll {
        let stamp = *storing.stamp.get_or_insert_with(|| {
            span.pages.clone().for_each(|page| self.cache.hasten(page));
            self.has_work = true;
            self.cache.next_stamp()
        });
        if !span.pages.clone().all(|page| self.cache.is_written_up_to(page, stamp)) {
            return Err(Wait::Table);
        }
        self.flush(storing)
    }

    /// Succeeds once every region is durably closed that has not changed since the first call.
    pub(crate) fn close_all(&mut self, storing: &mut Storing) -> Poll {
        if storing.commit.is_none() {
            if self.regions.unclosed().next().is_none() && self.is_idle() && !self.regions.is_commit_due() {
                return Ok(());
            }
            let stamp = *storing.stamp.get_or_insert_with(|| self.begin_sweep());
            if !self.is_swept(stamp) {
                return Err(Wait::Table);
            }
            self.write_back.close_idle_since = Some(self.now).filter(|_| !Mutant::SnapshotStaysOpen.active());
        }
        self.flush(storing)
    }
}

/// The timer.
impl Table {
    #[inline]
    pub(super) fn start_timer(&mut self) {
        if self.write_back.tick_at.is_none() {
            self.write_back.tick_at = Some(self.now + self.options.write_back_after);
        }
    }

    #[inline]
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.write_back.tick_at
    }

    pub(crate) fn on_timer(&mut self) {
        if self.write_back.tick_at.take_if(|at| *at <= self.now).is_none() {
            return;
        }
        if self.write_back.sweep.is_none() {
            self.write_back.sweep = Some(self.begin_sweep());
        }
        self.write_back.close_idle_since.get_or_insert(self.now.before(self.options.close_after));
        self.has_work = true;
        if self.cache.has_dirty_pages() || self.regions.has_regions_to_close() {
            self.start_timer();
        }
    }

    fn begin_sweep(&mut self) -> u64 {
        self.cache.begin_sweep();
        self.has_work = true;
        self.cache.next_stamp()
    }

    fn is_swept(&self, stamp: u64) -> bool {
        !self.cache.is_sweeping()
            && self.transfers.pages_being_written().all(|it| self.cache.is_written_up_to(it, stamp))
    }
}

/// The writes.
impl Table {
    pub(super) fn write_pages(&mut self) {
        while let Some(first) = self.next_page_to_write() {
            let region = self.anchor.geometry.region_of_page(first);
            let all = self.anchor.geometry.pages_of_region(region);
            let pages = first..(first..all.end).find(|page| !self.cache.is_writable(*page)).unwrap_or(all.end);
            let mut payload = Vec::with_capacity((pages.end - first) as usize * PAGE_BYTES);
            for number in pages.clone() {
                let page = self.cache.begin_write(number);
                let digest = &mut self.regions[region].digest;
                *digest = digest.wrapping_sub(page.digest);
                payload.extend_from_slice(page.encode(self.anchor.id, number));
                *digest = digest.wrapping_add(page.digest);
            }
            let payload = Bytes::from(payload);
            let write = |at: Anchor| Io::Write {
                offset: at.page_offset(first),
                payload: payload.clone(),
                preflush: false,
                fua: false,
            };
            let second = self.move_target().filter(|_| !Mutant::GrowDropsChange.active()).map(write);
            self.transfers.start(Purpose::WritePages(pages), write(self.anchor), second);
            self.write_back.writes += 1;
        }
        if self.write_back.sweep.is_some_and(|stamp| self.is_swept(stamp)) {
            self.write_back.sweep = None;
            if std::mem::take(&mut self.write_back.has_unflushed_pages) {
                self.regions.request_flush();
            }
        }
    }

    fn next_page_to_write(&self) -> Option<u64> {
        let may_write = |page: &u64| {
            let region = self.anchor.geometry.region_of_page(*page);
            let is_held = self.audits.hold_writes(region) || self.is_copying(region);
            self.regions[region].is_open() && !is_held && self.cache.is_writable(*page)
        };
        match self.write_back.writes {
            ..SWEEP_WRITES_MAX => self.cache.urgent_pages().chain(self.cache.sweep_pages()).find(may_write),
            SWEEP_WRITES_MAX..WRITES_MAX => self.cache.urgent_pages().find(may_write),
            _ => None,
        }
    }

    pub(super) fn on_pages_written(&mut self, pages: Range<u64>) {
        pages.for_each(|page| self.cache.on_written(page));
        self.write_back.writes -= 1;
        self.write_back.has_unflushed_pages = true;
    }

    /// Closes the regions that are due, and begins a commit if one is needed.
    pub(super) fn commit(&mut self) {
        if let Some(since) = self.write_back.close_idle_since.take_if(|_| !self.regions.is_committing()) {
            self.close_idle_regions(since);
        }
        if !self.regions.is_commit_due() {
            return;
        }
        let places = [Some(self.anchor), self.move_target()];
        let commit = self.regions.begin_commit(self.move_target().unwrap_or(self.anchor).map_pages());
        for page in commit.pages {
            let payload = Bytes::from(map::encode(self.anchor.id, page..page + 1, |it| self.regions.record(it)));
            let mut writes = places.iter().flatten().filter(|at| page < at.map_pages()).map(|at| Io::Write {
                offset: at.offset + page * PAGE_BYTES as u64,
                payload: payload.clone(),
                preflush: commit.preflush,
                fua: !Mutant::OpenNotDurable.active(),
            });
            let first = writes.next().expect("the larger map has the page");
            self.transfers.start(Purpose::WriteMapPage, first, writes.next());
        }
    }

    fn close_idle_regions(&mut self, since: Instant) {
        for region in self.regions.idle(since) {
            let is_written = self.anchor.geometry.pages_of_region(region).all(|page| self.cache.is_written(page));
            if is_written || Mutant::CloseBeforeTableFlush.active() {
                // The audit that lists the bad blocks of an earlier attach may not have ended.
                let has_bad = self.regions[region].has_bad && self.audits.includes(region)
                    || self.bad_blocks.range(self.anchor.blocks_of_region(region)).next().is_some();
                self.regions.close(region, has_bad);
            }
        }
    }
}

//! Audits. An *audit* reads a region's whole table while none of its pages is being written. It recovers a region that
//! was found open (rule 4), and checks the digest of any other (rule 5).

use std::collections::{BTreeSet, VecDeque};

use shimai_model::mutants::Mutant;

use super::regions::Contents;
use super::transfers::Purpose;
use super::{Span, Table};
use crate::format::map::PAGE_RECORDS;
use crate::format::page::Page;
use crate::interface::{Io, Poll, Wait};
use crate::{Entry, Notice};

/// The most audits at a time. Each adds 256 KiB to the cache.
const RUNNING_MAX: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Audits {
    /// The regions in any of the stages below.
    all: BTreeSet<u64>,
    queued: VecDeque<u64>,
    /// The regions that wait for their page writes in flight.
    draining: Vec<u64>,
    reading: Vec<u64>,
    /// Those of `reading` whose table may have lost writes since the read began.
    outdated: BTreeSet<u64>,
}

impl Audits {
    pub(super) fn includes(&self, region: u64) -> bool {
        self.all.contains(&region)
    }

    /// Ends a region's read. Returns false if the read must be repeated.
    pub(super) fn end_read(&mut self, region: u64) -> bool {
        self.reading.retain(|other| *other != region);
        if self.outdated.remove(&region) {
            self.draining.push(region);
            return false;
        }
        self.all.remove(&region)
    }

    pub(super) fn hold_writes(&self, region: u64) -> bool {
        self.draining.contains(&region) || self.reading.contains(&region)
    }
}

/// Where a page was before an audit read it.
#[derive(Clone, Copy, Debug)]
enum Origin {
    /// Only on the disk, so its blocks are unused since the attach.
    NeverLoaded,
    Evicted,
    Cached,
    /// In memory, and checked by an earlier audit.
    Verified,
}

impl Origin {
    /// The entry of a block whose region's table is unreadable, or else has a wrong digest (rule 5).
    fn after_damage(self, entry: Entry, is_unreadable: bool) -> Entry {
        match self {
            Self::NeverLoaded if !entry.is_bad() => Entry::LOST_HINT,
            // A failed read says nothing against the pages in memory.
            Self::Verified if is_unreadable => entry,
            Self::Cached if is_unreadable => entry.after_crash(),
            _ => entry.after_table_damage(),
        }
    }
}

impl Table {
    /// Succeeds if no entry of a fetched span can stem from a lost table write.
    pub(crate) fn verify(&mut self, span: &Span) -> Poll {
        let mut result = Ok(());
        for region in span.regions.clone().filter(|_| !Mutant::NoRegionDigest.active()) {
            let is_verified = |page| self.cache.get(page).is_some_and(|slot| slot.is_verified);
            if self.regions[region].contents != Contents::Blank && !self.pages_in(span, region).all(is_verified) {
                self.request_audit(region);
                result = Err(Wait::Table);
            }
        }
        result
    }

    /// Audits a region for a scrub. The first region of each map page also has that page written again from memory.
    pub(crate) fn scrub(&mut self, region: u64) {
        self.request_audit(region);
        if region.is_multiple_of(PAGE_RECORDS as u64) {
            self.regions.mark_dirty(region);
        }
    }

    pub(super) fn request_audit(&mut self, region: u64) {
        if self.regions[region].contents != Contents::Blank && self.audits.all.insert(region) {
            self.audits.queued.push_back(region);
            self.has_work = true;
        }
    }

    pub(crate) fn is_auditing(&self, region: u64) -> bool {
        self.audits.includes(region)
    }

    /// Has the span's regions recovered, because a write to them has failed.
    pub(crate) fn distrust(&mut self, span: &Span) {
        span.regions.clone().for_each(|region| self.distrust_region(region));
    }

    /// Has all open regions recovered, because any write since the last flush may be lost.
    pub(crate) fn on_flush_failed(&mut self) {
        for region in self.regions.unclosed().collect::<Vec<_>>() {
            self.distrust_region(region);
        }
        self.audits.outdated.extend(&self.audits.reading);
        self.repeat_copies();
    }

    pub(super) fn distrust_region(&mut self, region: u64) {
        self.regions[region].contents = Contents::Unrecovered;
        self.regions.open(self.now, region);
        let blocks = self.anchor.blocks_of_region(region);
        match self.notices.back_mut() {
            Some(Notice::Recovered(last)) if last.end == blocks.start => last.end = blocks.end,
            _ => self.notices.push_back(Notice::Recovered(blocks)),
        }
    }

    pub(super) fn start_audits(&mut self) {
        let Audits { queued, draining, reading, .. } = &mut self.audits;
        while !queued.is_empty() && draining.len() + reading.len() < RUNNING_MAX && self.cache.has_room() {
            draining.extend(queued.pop_front());
        }
        let geometry = self.anchor.geometry;
        let is_drained = |region: &mut u64| !geometry.pages_of_region(*region).any(|page| self.cache.is_writing(page));
        for region in draining.extract_if(.., is_drained) {
            reading.push(region);
            self.transfers.start(Purpose::AuditRegion(region), Io::read(self.anchor.region_bytes(region)), None);
        }
    }

    fn origin(&self, page: u64) -> Origin {
        match self.cache.get(page).filter(|slot| slot.page.is_some()) {
            Some(slot) if slot.is_verified => Origin::Verified,
            Some(_) => Origin::Cached,
            None if self.cache.was_loaded(page) => Origin::Evicted,
            None => Origin::NeverLoaded,
        }
    }

    /// Takes a region's table, which is empty if the read has failed.
    pub(super) fn on_region_read(&mut self, region: u64, bytes: &[u8]) {
        let state = &mut self.regions[region];
        let (pages, found) = Page::decode_region(&self.anchor, region, bytes, state.zero_blocks);
        let is_recovery = std::mem::replace(&mut state.contents, Contents::Current) == Contents::Unrecovered;
        // Pages that were never written count as 0 in both digests.
        let mut expected = std::mem::replace(&mut state.digest, found);
        let mut is_intact = true;
        let numbers = self.anchor.geometry.pages_of_region(region);
        let blocks = self.anchor.blocks_of_region(region);
        let origins: Vec<Origin> = numbers.clone().map(|number| self.origin(number)).collect();
        for (number, stored) in numbers.clone().zip(pages) {
            match &mut self.cache.slot(number).page {
                // After a failed read, the disk may hold anything until this page is written.
                Some(cached) if cached.digest == 0 => {
                    (cached.digest, expected) = (stored.digest, expected.wrapping_add(stored.digest));
                }
                Some(cached) => is_intact &= std::mem::replace(&mut cached.digest, stored.digest) == stored.digest,
                None => self.insert_page(number, stored),
            }
            self.cache.slot(number).is_verified = true;
        }
        // The digest of an open region is not known.
        let is_damaged = if is_recovery { bytes.is_empty() } else { !is_intact || expected != found };
        if is_recovery || is_damaged {
            for (number, origin) in numbers.zip(origins) {
                let page = self.cache.slot(number).page.as_mut().expect("all pages were just added");
                page.update(&blocks, |_, entry| {
                    let entry = if is_damaged { origin.after_damage(entry, bytes.is_empty()) } else { entry };
                    if is_recovery && !Mutant::SureAfterCrash.active() { entry.after_crash() } else { entry }
                });
                self.mark_dirty(region, number);
            }
        }
        if is_damaged {
            self.notices.push_back(Notice::TableDamaged(blocks));
        }
    }
}

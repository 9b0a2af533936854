//! The table of an attached disk.
//!
//! | File | Subject |
//! |---|---|
//! | `entries` | Loading, reading and changing entries |
//! | `cache` | The pages in memory |
//! | `regions` | The region map and its commits |
//! | `write_back` | Writing pages, and closing regions |
//! | `audit` | Recovery, and the check of a region's digest |
//! | `relocation` | Moving the table when the disk has grown |
//! | `transfers` | The disk operations in flight |
//!
//! Invariants: a region is durably open before its data or its pages are written. It is stored as closed only after both
//! are durable. No two writes of one page are in flight.

mod audit;
mod cache;
mod entries;
mod regions;
mod relocation;
mod transfers;
mod unreadable;
mod write_back;

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;

use self::audit::Audits;
use self::cache::Cache;
pub(super) use self::entries::{Change, Span};
use self::regions::{Contents, Regions};
pub use self::relocation::MoveStage;
use self::relocation::Relocation;
use self::transfers::{Purpose, Transfers};
use self::unreadable::Unreadable;
pub(super) use self::write_back::Storing;
use self::write_back::WriteBack;
use super::format::{PAGE_BYTES, map};
use super::interface::{Io, IoFailed, IoId, Wait};
use super::{Anchor, ChecksumOptions, Notice};

/// The most bad blocks that are listed in memory, 4 GiB of data. The table itself has no such limit.
const BAD_BLOCKS_MAX: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct Table {
    pub(super) now: Instant,
    anchor: Anchor,
    options: ChecksumOptions,
    regions: Regions,
    cache: Cache,
    transfers: Transfers,
    write_back: WriteBack,
    audits: Audits,
    relocation: Option<Relocation>,
    /// True if `advance` may be able to start something.
    has_work: bool,
    /// The end of the last write, which shows a sequential writer.
    last_write_end: u64,
    bad_blocks: BTreeSet<u64>,
    pub(super) unreadable: Unreadable,
    notices: VecDeque<Notice>,
}

impl Table {
    /// Starts a table in which all blocks are unknown.
    pub(super) fn create(now: Instant, anchor: Anchor, options: ChecksumOptions) -> Self {
        let mut table = Self::new(now, anchor, options, Regions::default());
        table.regions.rewrite(anchor.regions());
        table.notices.push_back(Notice::NewTable);
        table
    }

    /// Continues the table whose stored map is `map`.
    pub(super) fn load(now: Instant, anchor: Anchor, options: ChecksumOptions, map: &[u8]) -> Self {
        let mut records = map::decode(anchor.id, anchor.regions(), map);
        let may_be_restored = anchor.is_on_own_disk() && anchor.seal != Some(map::seal(records.iter().copied()));
        if may_be_restored && !Mutant::RestoredTableIsTrusted.active() {
            records.iter_mut().for_each(|record| *record = record.opened());
        }
        let mut table = Self::new(now, Anchor { seal: None, ..anchor }, options, Regions::new(records));
        for region in 0..anchor.regions() {
            if table.regions[region].contents == Contents::Unrecovered {
                // If only the process has crashed, the record and the pages may not be durable yet.
                table.regions.request_flush();
                table.distrust_region(region);
            } else if table.regions[region].has_bad {
                table.request_audit(region);
            }
        }
        table
    }

    fn new(now: Instant, anchor: Anchor, options: ChecksumOptions, regions: Regions) -> Self {
        let mut cache = Cache::default();
        cache.set_limit(options.cache_pages);
        Self {
            now,
            anchor,
            options,
            regions,
            cache,
            transfers: Transfers::default(),
            write_back: WriteBack::default(),
            audits: Audits::default(),
            relocation: None,
            has_work: true,
            last_write_end: 0,
            bad_blocks: BTreeSet::new(),
            unreadable: Unreadable::default(),
            notices: VecDeque::new(),
        }
    }

    pub(super) fn set_options(&mut self, options: ChecksumOptions) {
        self.options = options;
        self.cache.set_limit(options.cache_pages);
    }

    /// Starts the I/O that has become possible.
    #[inline]
    pub(super) fn advance(&mut self) {
        if self.has_work || self.regions.is_commit_due() || self.cache.is_over_limit() {
            self.cache.evict();
            self.advance_move();
            self.start_audits();
            self.write_pages();
            self.commit();
            self.has_work = false;
        }
    }

    /// Handles a completion, and returns the wait that it may have ended. Only a failed write is an error: what cannot be
    /// read counts as invalid.
    pub(super) fn on_io(&mut self, key: usize, result: Result<Bytes, IoFailed>) -> Result<Wait, IoFailed> {
        let bytes = if self.transfers.is_read(key) { result.unwrap_or_default() } else { result? };
        match self.transfers.on_completed(key) {
            Some(Purpose::LoadPage(number)) => {
                self.on_page_loaded(number, &bytes);
                self.has_work |= self.relocation.is_some();
                return Ok(Wait::Page(number));
            }
            Some(Purpose::WritePages(pages)) => self.on_pages_written(pages),
            Some(Purpose::WriteMapPage) => self.regions.on_page_written(),
            Some(Purpose::AuditRegion(region)) => {
                let is_current = self.audits.end_read(region);
                if is_current {
                    self.on_region_read(region, &bytes);
                    self.copy_region(region, bytes);
                }
            }
            Some(Purpose::CopyRegion) => self.on_region_copied(),
            None => {}
        }
        self.has_work = true;
        Ok(Wait::Table)
    }

    #[inline]
    pub(super) fn take_io(&mut self) -> Option<(IoId, Io)> {
        self.transfers.take_io()
    }

    #[inline]
    pub(super) fn has_unsent_io(&self) -> bool {
        self.transfers.has_unsent() || self.regions.is_commit_due()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.transfers.is_idle()
    }

    pub(super) fn anchor(&self) -> Anchor {
        self.anchor
    }

    pub(super) fn seal(&self) -> u32 {
        map::seal((0..self.anchor.regions()).map(|region| self.regions.record(region)))
    }

    pub(super) fn cached_bytes(&self) -> u64 {
        (self.cache.pages() * PAGE_BYTES) as u64
    }

    pub(super) fn bad_blocks(&self) -> &BTreeSet<u64> {
        &self.bad_blocks
    }

    /// Lists a block that is unreadable or whose bad entry is stored, and reports it if it is new.
    pub(super) fn list_bad(&mut self, block: u64) {
        if self.bad_blocks.len() < BAD_BLOCKS_MAX && self.bad_blocks.insert(block) {
            self.notices.push_back(Notice::Damaged(block));
        }
    }

    /// Lists and reports a bad block, even if it is known.
    pub(super) fn report_bad(&mut self, block: u64) {
        self.bad_blocks.remove(&block);
        self.list_bad(block);
    }

    #[inline]
    pub(super) fn take_notice(&mut self) -> Option<Notice> {
        self.notices.pop_front()
    }
}

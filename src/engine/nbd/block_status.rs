//! Answers NBD `BLOCK_STATUS` queries. Holes come from the backing file, and out-of-sync blocks from the bitmap.
//!
//! ```text
//!   Idle ──a query needs holes──► Searching ──found──► Idle
//!                                    └──timeout──► Abandoned ──found──► Idle
//! ```
//!
//! Invariants: at most one query advances per pass of the loop, so reads and writes are not starved. At most one hole
//! search is in flight. If the disk cannot report holes, fails or hangs, the reply is "data", which is always valid.
//!
//! A search includes the check of its holes against the checksum table.
//! `replica::request::block_status` decides when a hole can be trusted.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use shimai_io::ring::{Completion, Operation, Outcome, Ring};
use shimai_model::ids::{CheckpointId, RequestId};
use shimai_model::state::DiskState;
use shimai_model::time::Instant;
use shimai_model::units::{SECTOR_BYTES, Sector, SectorRange};
use shimai_nbd::status::{Context, Query};
use shimai_nbd::{NbdErrno, Reply};
use shimai_replica::block_status::DiskStamp;
use shimai_replica::event::{Request, RequestKind};

use super::exports::Exports;
use crate::tag::Tag;

/// The timeout for a query's queueing and hole search: a third of the request timeout of Linux's NBD client.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

/// A client's `BLOCK_STATUS` query for one volume.
#[derive(Debug)]
pub(crate) struct PendingQuery {
    pub(crate) id: RequestId,
    pub(crate) volume: usize,
    pub(crate) query: Query,
    pub(crate) since: Instant,
}

#[derive(Debug, Default)]
enum HoleSearch {
    #[default]
    Idle,
    Searching {
        pending: PendingQuery,
        stamp: DiskStamp,
        found: Option<Vec<Range<u64>>>,
    },
    Abandoned,
}

/// The queue of all clients' `BLOCK_STATUS` queries. The clients' in-flight limits bound its length.
#[derive(Debug, Default)]
pub(crate) struct BlockStatusQueue {
    waiting: VecDeque<PendingQuery>,
    /// The queries that wait for a confirmation of the grant, by the id of the empty read that stands for each.
    unconfirmed: BTreeMap<RequestId, PendingQuery>,
    search: HoleSearch,
    /// The volume and the holes that the search has found, until they are passed on to be checked.
    unchecked: Option<(usize, Vec<Range<u64>>)>,
}

impl BlockStatusQueue {
    pub(crate) fn enqueue(&mut self, pending: PendingQuery) {
        self.waiting.push_back(pending);
    }

    /// Holds a query until the returned empty read has been confirmed. An outdated hole would be outdated data.
    pub(crate) fn await_confirmation(&mut self, id: RequestId, pending: PendingQuery) -> Request {
        let kind = RequestKind::Read(SectorRange { start: Sector(0), sectors: 0 });
        let read = Request { id, volume: pending.volume, kind };
        self.unconfirmed.insert(id, pending);
        read
    }

    /// Takes the result of a read. Returns true if that has queued a query. Otherwise the result is the client's reply.
    pub(crate) fn on_confirmation(&mut self, id: RequestId, is_confirmed: bool) -> bool {
        let confirmed = self.unconfirmed.remove(&id).filter(|_| is_confirmed);
        confirmed.map(|pending| self.enqueue(pending)).is_some()
    }

    pub(crate) fn on_holes_found(&mut self, completion: Completion) {
        match (&self.search, completion.result) {
            (HoleSearch::Searching { pending, .. }, Ok(Outcome::Holes(holes))) if !holes.is_empty() => {
                self.unchecked = Some((pending.volume, holes))
            }
            _ => self.on_holes_checked(Vec::new()),
        }
    }

    /// Returns holes, with their volume, for which the caller must call `on_holes_checked`.
    pub(crate) fn take_unchecked_holes(&mut self) -> Option<(usize, Vec<Range<u64>>)> {
        self.unchecked.take()
    }

    /// Ends the search with the holes in which the checksum table expects no data.
    pub(crate) fn on_holes_checked(&mut self, holes: Vec<Range<u64>>) {
        match &mut self.search {
            HoleSearch::Searching { found, .. } => *found = Some(holes),
            HoleSearch::Idle | HoleSearch::Abandoned => self.search = HoleSearch::Idle,
        }
    }

    /// Advances one query, and returns its reply if it is complete. Call this only after the replica has received all
    /// pending events.
    pub(crate) fn advance(&mut self, exports: &Exports<'_>, ring: &mut Ring) -> Option<(RequestId, Reply)> {
        if self.next_deadline()? > exports.now {
            return None;
        }
        match std::mem::replace(&mut self.search, HoleSearch::Abandoned) {
            HoleSearch::Idle => self.begin(exports, ring),
            HoleSearch::Searching { pending, stamp, found: Some(found), .. } => {
                self.search = HoleSearch::Idle;
                let may_show = |hole: &_| exports.resource.may_show_hole(exports.now, pending.volume, stamp, *hole);
                let holes: Vec<_> = found.into_iter().filter_map(whole_sectors).filter(may_show).collect();
                Some(pending.build_reply(&holes, exports))
            }
            HoleSearch::Searching { pending, found: None, .. } => Some(pending.build_reply(&[], exports)),
            HoleSearch::Abandoned => Some(self.waiting.pop_front()?.build_reply(&[], exports)),
        }
    }

    fn begin(&mut self, exports: &Exports<'_>, ring: &mut Ring) -> Option<(RequestId, Reply)> {
        self.search = HoleSearch::Idle;
        let pending = self.waiting.pop_front()?;
        let PendingQuery { volume, query, .. } = &pending;
        // Only whole sectors are reported as holes.
        let range = query.range.start / SECTOR_BYTES * SECTOR_BYTES..query.range.end.next_multiple_of(SECTOR_BYTES);
        let find = |file| Operation::FindHoles { file, range, holes_max: query.extents_max };
        if query.contexts.contains(&Context::Allocation)
            && exports.now < pending.since + SEARCH_TIMEOUT
            && let Some(stamp) = exports.resource.disk_stamp(exports.now, *volume)
            && let Some(file) = exports.disks.regular_file(*volume)
            && ring.push_tagged(find(file), Tag::Holes.encode()).is_ok()
        {
            self.search = HoleSearch::Searching { pending, stamp, found: None };
            return None;
        }
        Some(pending.build_reply(&[], exports))
    }

    /// Returns the time at which `advance` next has work to do.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let at_once = Instant::default();
        match &self.search {
            HoleSearch::Searching { found: None, pending, .. } => Some(pending.since + SEARCH_TIMEOUT),
            HoleSearch::Searching { found: Some(_), .. } => Some(at_once),
            HoleSearch::Idle | HoleSearch::Abandoned => (!self.waiting.is_empty()).then_some(at_once),
        }
    }
}

impl PendingQuery {
    fn build_reply(self, holes: &[SectorRange], exports: &Exports<'_>) -> (RequestId, Reply) {
        let Self { id, volume, query, .. } = self;
        let device_bytes = exports.resource.device_sectors(volume) * SECTOR_BYTES;
        if query.range.end > device_bytes {
            return (id, Reply::Error(NbdErrno::EINVAL, format!("the volume ends at byte {device_bytes}")));
        }
        let bytes = |range: SectorRange| range.start.byte()..range.end().byte();
        let status = |&context: &Context| match context {
            Context::Allocation => Some(query.answer(context, holes.iter().copied().map(bytes))),
            Context::Bitmap { name, .. } => {
                let changes = exports.resource.checkpoints(volume).get(&CheckpointId(name))?;
                // A disk that is not UpToDate has not seen all changes yet.
                let is_current = exports.resource.volume_facts(volume).disk == DiskState::UpToDate;
                is_current.then(|| query.answer(context, changes.within(query.range.clone())))
            }
            Context::Dirty => {
                let runs = exports.resource.out_of_sync_from(volume, Sector(query.range.start / SECTOR_BYTES))?;
                Some(query.answer(context, runs.map(bytes)))
            }
        };
        let no_bitmap =
            || Reply::Error(NbdErrno::EIO, "this node has no disk with that bitmap; see `shimai why`".to_owned());
        (id, query.contexts.iter().map(status).collect::<Option<_>>().map_or_else(no_bitmap, Reply::Status))
    }
}

fn whole_sectors(bytes: Range<u64>) -> Option<SectorRange> {
    let start = bytes.start.div_ceil(SECTOR_BYTES);
    let end = bytes.end / SECTOR_BYTES;
    (start < end).then(|| SectorRange { start: Sector(start), sectors: end - start })
}

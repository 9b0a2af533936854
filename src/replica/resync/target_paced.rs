//! The target's requests under the automatic rate controller.
//!
//! A second cursor runs ahead of the requests for data, and asks the source for unallocated ranges. The source does not
//! read those. It must be asked first, because a file system reports a range as data once it has been read ahead.
//! While the source has holes, a refused range is asked for again in quarters, because one block may be all its data.

use std::collections::BTreeSet;

use shimai_model::state::ConnectionState;
use shimai_model::time::Instant;
use shimai_model::units::{BLOCK_BYTES, BLOCK_SECTORS, SECTOR_BYTES, Sector, SectorRange};
use shimai_wire::resync_message::{HOLE_BYTES_MAX, ResyncMessage, SourceLoad};

use super::context::Context;
use super::pacer::{Completion, HOLE_QUERIES_MAX, Load, PROBE_SECTORS, Pacer};
use super::target::END_OF_PASS;
use super::target_request::Form;
use super::{Syncer, next_range};
use crate::settings::ResyncSettings;

/// The blocks of the longest hole query. There is at most one query in each aligned range of this size.
const HOLE_BLOCKS: u64 = HOLE_BYTES_MAX as u64 / BLOCK_BYTES;
/// The shortest run that is worth a hole query: 512 KiB.
const HOLE_SECTORS_MIN: u64 = 1024;
/// The number of refused ranges that are split without finding a hole.
const SPLITS_MAX: u32 = 16;
/// A resync with at most 16 MiB left neither yields to others nor makes them yield.
const SHORT_BLOCKS: u64 = 4096;
/// The largest range that is compared by one digest, and copied whole if it differs: 256 KiB.
const COMPARED_SECTORS_MAX: u64 = 512;

/// The target's state while the automatic rate controller applies.
#[derive(Debug)]
pub(super) struct Paced {
    pacer: Pacer,
    /// The block from which the source has not been asked for holes.
    hole_cursor: u64,
    /// The parts of refused hole queries that are still to be asked for, and the splits since the last range of zeroes.
    quarters: BTreeSet<SectorRange>,
    splits: u32,
    /// The size class in the poll that has no reply yet.
    poll: Option<u8>,
}

impl Paced {
    fn new(now: Instant) -> Self {
        // The first range travels as data; see `Context::next_request`.
        Self {
            pacer: Pacer::new(now),
            hole_cursor: PROBE_SECTORS / BLOCK_SECTORS,
            quarters: BTreeSet::new(),
            splits: 0,
            poll: None,
        }
    }

    /// Notes that the source has only zeroes in some range.
    pub(super) fn on_zeroes(&mut self) {
        self.splits = 0;
    }

    /// Notes that the source has refused a hole query.
    pub(super) fn on_allocated(&mut self, range: SectorRange) {
        if range.sectors >= HOLE_SECTORS_MIN && self.splits < SPLITS_MAX {
            self.splits += 1;
            let most = range.sectors.div_ceil(4).next_multiple_of(BLOCK_SECTORS);
            let end = range.end().0;
            let quarter = |start: u64| SectorRange { start: Sector(start), sectors: most.min(end - start) };
            self.quarters.extend((range.start.0..end).step_by(most as usize).map(quarter));
        }
    }

    /// The next hole query that may be sent while the requests for data are at block `cursor`.
    fn next_hole_query(&mut self, context: &Context<'_>, cursor: u64) -> Option<SectorRange> {
        let disk = context.disk.attached.as_ref()?;
        let node = context.facts.slot_node;
        while self.pacer.may_query_hole()
            && let Some(quarter) = self.quarters.pop_first()
        {
            if quarter.start.block().0 >= cursor && !self.pacer.overlaps(quarter) {
                return Some(quarter);
            }
        }
        self.hole_cursor = self.hole_cursor.max(cursor);
        while self.pacer.may_query_hole() && self.hole_cursor < cursor + HOLE_QUERIES_MAX * HOLE_BLOCKS {
            let run = next_range(disk, node, context.disk.sectors, self.hole_cursor, HOLE_BLOCKS * BLOCK_SECTORS);
            self.hole_cursor = run.map_or(END_OF_PASS, |run| run.end().0.div_ceil(BLOCK_SECTORS));
            self.hole_cursor = self.hole_cursor.next_multiple_of(HOLE_BLOCKS);
            if let Some(run) = run.filter(|run| run.sectors >= HOLE_SECTORS_MIN && !self.pacer.overlaps(*run)) {
                return Some(run);
            }
        }
        None
    }
}

impl Context<'_> {
    /// The highest rate in KiB/s (0: none) if the automatic controller applies. `rate` is in effect, and differs from
    /// the local settings if the peer has sent its own.
    fn automatic_ceiling(&self, rate: ResyncSettings) -> Option<u32> {
        let own = self.disk.settings.resync;
        let automatic = self.out.automatic;
        let applies = automatic.resync_rate
            && self.facts.peer_is_shimai
            && !self.facts.is_catch_up
            && ResyncSettings { max_rate_kib: own.max_rate_kib, ..rate } == own;
        let is_unlimited = automatic.resync_max_rate && rate == own || rate.max_rate_kib >= 4 << 20;
        applies.then_some(if is_unlimited { 0 } else { rate.max_rate_kib })
    }
}

impl Syncer<'_> {
    pub(super) fn paced_mut(&mut self) -> Option<&mut Paced> {
        self.state.target_mut()?.paced.as_mut()
    }

    /// Runs a tick of a running resync. Returns false if DRBD's controller applies instead.
    pub(super) fn on_paced_tick(&mut self, context: &mut Context<'_>) -> bool {
        let (now, Some(target)) = (context.out.now, self.state.target_mut()) else { return false };
        let Some(ceiling) = context.automatic_ceiling(target.controller.settings()) else {
            target.paced = None;
            return false;
        };
        let pacer = &mut target.paced.get_or_insert_with(|| Paced::new(now)).pacer;
        pacer.set_ceiling(ceiling);
        target.tick_at = Some(now + pacer.tick());
        self.poll_load(context);
        self.request_paced(context);
        true
    }

    /// Asks the source for its load. With an older source, only the local load counts.
    fn poll_load(&mut self, context: &mut Context<'_>) {
        let now = context.out.now;
        let left = context.bits_left();
        let Some(paced) = self.paced_mut().filter(|paced| paced.poll.is_none()) else { return };
        // An older source may throttle the resync, which must then not hold up others.
        let competes = left > SHORT_BLOCKS && paced.pacer.competes(now) && context.facts.has_paced_resync;
        let size_class = if competes { left.ilog2() as u8 } else { 0 };
        paced.poll = Some(size_class);
        if context.facts.has_paced_resync {
            context.send_message(ResyncMessage::Poll { size_class });
        } else {
            self.apply_load(now, SourceLoad::default());
        }
    }

    /// Handles the source's reply to a poll.
    pub(crate) fn on_load(&mut self, context: &mut Context<'_>, load: SourceLoad) {
        self.apply_load(context.out.now, load);
        self.request_paced(context);
    }

    fn apply_load(&mut self, now: Instant, source: SourceLoad) {
        let Some(size_class) = self.paced_mut().and_then(|paced| paced.poll.take()) else { return };
        let yielding = self.state.claim(now, source.good_copies, size_class).max(source.yielding);
        let nodes = [source.requests, self.shared.requests];
        let requests = std::array::from_fn(|index| nodes[index / 3][index % 3]);
        if let Some(paced) = self.paced_mut() {
            paced.pacer.on_load(now, Load { requests, yielding });
        }
    }

    /// Sends as many requests as the pacer allows.
    pub(super) fn request_paced(&mut self, context: &mut Context<'_>) {
        if context.facts.view.conn != ConnectionState::SyncTarget || self.state.next_tick().is_none() {
            return;
        }
        if self.paced_mut().is_some_and(|paced| paced.pacer.is_drained()) {
            self.poll_load(context);
        }
        while let Some((range, form)) = self.next_paced_request(context) {
            if self.begin_request(context, range, form)
                && let Some(paced) = self.paced_mut()
            {
                paced.pacer.on_request(context.out.now, range, form == Form::HoleQuery);
            }
        }
    }

    /// Chooses the next request, and moves its cursor past it.
    fn next_paced_request(&mut self, context: &Context<'_>) -> Option<(SectorRange, Form)> {
        let target = self.state.target_mut()?;
        let paced = target.paced.as_mut()?;
        let allowed = paced.pacer.next_sectors(context.out.now);
        let mut most = allowed.unwrap_or(BLOCK_SECTORS).min(u64::from(context.facts.max_request_bytes) / SECTOR_BYTES);
        if context.compares_checksums() || context.compares_digests() && target.comparisons.are_useful() {
            most = most.min(COMPARED_SECTORS_MAX);
        }
        let Some((range, form)) = context.next_request(target.cursor, most) else {
            target.cursor = END_OF_PASS;
            return None;
        };
        // `c-max-rate` counts unallocated ranges too.
        if context.facts.has_paced_resync && context.preserves_holes() && !paced.pacer.has_ceiling() {
            let cursor = range.start.block().0;
            if let Some(hole) = paced.next_hole_query(context, cursor) {
                return Some((hole, Form::HoleQuery));
            }
            let awaits_query =
                paced.hole_cursor <= cursor || paced.quarters.first().is_some_and(|it| it.start < range.end());
            if awaits_query && !paced.pacer.is_resting() {
                return None;
            }
        }
        if allowed.is_none() || paced.pacer.overlaps(range) {
            return None;
        }
        target.cursor = range.end().0.div_ceil(BLOCK_SECTORS);
        Some((range, form))
    }

    /// Notifies the pacer that a requested range needs no more work.
    pub(super) fn complete_paced(&mut self, now: Instant, range: SectorRange, completion: Completion) {
        if let Some(paced) = self.paced_mut() {
            paced.pacer.on_completion(now, range, completion);
        }
    }
}

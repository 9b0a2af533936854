//! Resync: copies the out-of-sync blocks of one volume from the source to the target.
//!
//! ```text
//! source: bitmaps merged ─▶ pages written ─▶ SyncSource, id durable ─ P_SYNC_UUID ─▶ serve reads ─▶ target's state ends it
//! target: WFSyncUUID ─ P_SYNC_UUID ─▶ pages written ─▶ Inconsistent + id durable ─▶ request, write, flush, acknowledge
//!                                                              └ no bits left ─▶ generation durable ─▶ P_STATE UpToDate
//! ```
//!
//! Invariants: the target clears a bit only when the block is durable there, and the source only on the target's
//! acknowledgement. The target writes no data from the source before its superblock says Inconsistent and has the resync
//! UUID. A source read or a target write is not removed while the disk or the ready queue has its key.
//!
//! `state` holds the state, and `context` what a call borrows and returns. `bitmap_exchange` and `handler` precede a
//! resync. `source` starts and ends it on the source, and `source_read` serves one request. `target` starts and ends it on
//! the target, `target_request` requests ranges, `target_write` writes and acknowledges them, and `pending_acks` covers a
//! race with kernel DRBD. `rate` paces the requests as DRBD does, and `progress` measures them. `pacer` is the automatic
//! controller, `target_paced` applies it, and `sharing` connects it to the rest of the node. `comparison` skips equal ranges
//! after a crash, and `digest` computes what it compares.
//!
//! Not here: the changes of generations and states at the start and the end (`replica::state::resync`).

pub(super) mod bitmap_exchange;
mod comparison;
pub(super) mod context;
mod digest;
mod handler;
mod pacer;
mod pending_acks;
pub(super) mod progress;
pub(super) mod rate;
pub(super) mod sharing;
mod source;
mod source_read;
pub(super) mod state;
mod target;
mod target_paced;
mod target_request;
mod target_write;

use std::time::Duration;

use context::Context;
use progress::{BLOCK_KIB, Marks, STALLED_AFTER, rate_kib};
use shimai_control::status::SyncStatus;
use shimai_model::ids::{NodeId, VolumeNumber};
use shimai_model::time::Instant;
use shimai_model::units::{BLOCK_SECTORS, BlockIndex, SectorRange};
use source::FinalState;
pub(super) use source::is_source;
pub(super) use source_read::Wanted;
use state::{PeerVolumeResync, ResyncState};
use target::Target;
pub(super) use target::expects_uuid;
pub(super) use target_request::{EmptyReply, block_request};

use super::action::LogLevel;
use super::disk::attached::Disk;
use super::index::key;
use super::output::Output;

key! {
    /// A resync request that the source serves.
    SourceReadKey
}
key! {
    /// A write of resync data on the target.
    TargetWriteKey
}

/// The resync of one volume with one peer, together with the resync I/O, borrowed for one call.
#[derive(Debug)]
pub(super) struct Syncer<'a> {
    shared: &'a mut ResyncState,
    state: &'a mut PeerVolumeResync,
}

impl<'a> Syncer<'a> {
    pub(super) fn new(shared: &'a mut ResyncState, state: &'a mut PeerVolumeResync) -> Self {
        Self { shared, state }
    }

    /// Clears the bits of an in-sync range, and records the progress.
    fn clear_bits(&mut self, context: &mut Context<'_>, range: SectorRange) {
        if let Some(left) = context.disk.clear_bits(context.facts.slot_node, range) {
            self.state.note_progress(context.out.now, left);
        }
    }

    /// Counts a range that could not be synced.
    fn count_failed(&mut self, range: SectorRange) {
        if let Some(resync) = &mut self.state.running {
            resync.failed += range.sectors.div_ceil(BLOCK_SECTORS);
        }
    }

    /// Counts a range whose checksums were equal, so that it needed no transfer.
    fn count_same(&mut self, range: SectorRange) {
        if let Some(resync) = &mut self.state.running {
            resync.same += range.sectors.div_ceil(BLOCK_SECTORS);
        }
    }
}

/// A running resync of one volume with one peer.
#[derive(Debug)]
struct Resync {
    /// A number unique in this process, so that disk operations of an aborted resync are not attributed to another.
    number: u64,
    started: Instant,
    /// The number of out-of-sync blocks at the start.
    total: u64,
    /// Blocks that could not be synced.
    failed: u64,
    /// Blocks found equal by their checksums.
    same: u64,
    /// The total duration of finished pauses. `paused_since` is the start of the current one.
    paused: Duration,
    paused_since: Option<Instant>,
    /// The target's report that it is done, if it arrived before all of the target's acknowledgements.
    final_state: Option<FinalState>,
    side: Side,
    /// Progress samples for the rate.
    marks: Marks,
    /// Present once the target has paced this resync automatically.
    share: Option<sharing::Share>,
}

/// This node's role in a resync.
#[derive(Debug)]
enum Side {
    Source,
    Target(Box<Target>),
}

impl Resync {
    fn new(number: u64, now: Instant, total: u64, side: Side) -> Self {
        Self {
            number,
            started: now,
            total,
            failed: 0,
            same: 0,
            paused: Duration::ZERO,
            paused_since: None,
            final_state: None,
            side,
            marks: Marks::new(now, total),
            share: None,
        }
    }

    /// Records the start or end of a pause. Rate measurement restarts when it ends.
    fn set_paused(&mut self, now: Instant, is_paused: bool, left: u64) {
        match (self.paused_since, is_paused) {
            (None, true) => self.paused_since = Some(now),
            (Some(since), false) => {
                self.paused += now.since(since);
                self.paused_since = None;
                self.marks = Marks::new(now, left);
            }
            _ => {}
        }
    }

    fn status(&self, now: Instant, left: u64) -> SyncStatus {
        let left = left.min(self.total);
        let done = self.total - left;
        let is_paused = self.paused_since.is_some();
        let (since, bits) = self.marks.oldest();
        let rate = if is_paused || self.marks.is_idle(now) {
            0
        } else {
            rate_kib(bits.saturating_sub(left), now.since(since))
        };
        let elapsed = now.since(self.started);
        let paused = self.paused + self.paused_since.map_or(Duration::ZERO, |since| now.since(since));
        SyncStatus {
            done_percent: if self.total == 0 { 100.0 } else { done as f64 * 100.0 / self.total as f64 },
            total_kib: self.total * BLOCK_KIB,
            left_kib: left * BLOCK_KIB,
            rate_kib_per_s: rate,
            average_kib_per_s: rate_kib(done, elapsed.saturating_sub(paused)),
            want_kib_per_s: match &self.side {
                Side::Target(target) if target.paced.is_some() => Some(rate),
                Side::Target(target) => Some(target.controller.want_kib_per_s()),
                Side::Source => None,
            },
            seconds_left: (left * BLOCK_KIB).checked_div(rate),
            stalled: !is_paused && now.since(since) > STALLED_AFTER,
            elapsed_ms: elapsed.as_millis() as u64,
            paused_ms: paused.as_millis() as u64,
            failed_kib: self.failed * BLOCK_KIB,
            same_kib: self.same * BLOCK_KIB,
        }
    }
}

/// The totals of a resync that has ended.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Summary {
    seconds: u64,
    total: u64,
    failed: u64,
}

impl Summary {
    /// True if no block failed.
    pub(super) fn is_clean(self) -> bool {
        self.failed == 0
    }

    pub(super) fn log_on_source(self, out: &mut Output, number: VolumeNumber) {
        let total = self.total * BLOCK_KIB;
        let seconds = self.seconds;
        out.log(LogLevel::Info, format!("volume {number}: resync done ({total} KiB in {seconds} s)"));
    }

    pub(super) fn log_on_target(self, out: &mut Output, number: VolumeNumber) {
        let Self { seconds, failed, .. } = self;
        out.log(LogLevel::Info, format!("volume {number}: resync done in {seconds} s, {failed} blocks failed"));
    }
}

/// A number of ranges and their total size.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct InFlight {
    pub(super) ranges: u64,
    pub(super) sectors: u64,
}

impl FromIterator<SectorRange> for InFlight {
    fn from_iter<I: IntoIterator<Item = SectorRange>>(ranges: I) -> Self {
        let add = |sum: Self, range: SectorRange| Self { ranges: sum.ranges + 1, sectors: sum.sectors + range.sectors };
        ranges.into_iter().fold(Self::default(), add)
    }
}

/// The next run of blocks that are out of sync with `peer`, at or after block `from` and limited to `most` sectors.
pub(super) fn next_range(disk: &Disk, peer: NodeId, device_sectors: u64, from: u64, most: u64) -> Option<SectorRange> {
    let slot = disk.slot(peer.index());
    let first = disk.bitmap.next_set(slot, BlockIndex(from))?;
    let most_blocks = (most / BLOCK_SECTORS).max(1);
    // Do not cross a 16 MiB boundary: both nodes lock in units of that size.
    let boundary = (first.0 / 4096 + 1) * 4096;
    let limit = boundary.min(first.0 + most_blocks).min(disk.bitmap.blocks());
    // In a full resync, a search for the next clear bit would run to the end of the volume.
    let is_whole = disk.bitmap.count_range(slot, first, BlockIndex(limit)) == limit - first.0;
    let end = if is_whole { limit } else { disk.bitmap.next_clear(slot, first).map_or(limit, |block| block.0) };
    let start = first.sector();
    let last = BlockIndex(end).sector().0.min(device_sectors);
    Some(SectorRange { start, sectors: last - start.0 })
}

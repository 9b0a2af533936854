//! Online verify: two nodes compare their disks by digests, block by block, while applications keep running.
//!
//! ```text
//! source (VerifyS): lock ─▶ P_OV_REQUEST ───────────▶ target (VerifyT): lock, read, unlock
//!                   lock against all writes, read ◀── P_OV_REPLY: digest
//!                   compare, unlock ─ P_OV_RESULT ──▶ both mark what differs
//! ```
//!
//! Both disks are read at the same point in the stream of writes, so a write in flight causes no false difference. The
//! request follows the source's earlier writes and the reply follows the target's, and each node reads after the writes
//! that precede the packet. On the source, local writes wait from before the request until the comparison, and peer
//! writes from the reply on. On the target, writes wait while the block is read.
//!
//! Differences are marked but not repaired, since a verify cannot tell which copy is right.
//!
//! Invariants: a verify is running exactly while the state is VerifyS or VerifyT. A comparison or a repair run holds its
//! range from its creation to its removal, and is not removed while the disk or the ready queue has its key.
//!
//! `state` holds the state, and `context` what a call borrows and returns. `source` paces the requests, `target` serves
//! them, `comparison` handles one block, and `findings` collects the results. `differences` tracks the marked blocks
//! afterwards; `repair` and `repair_run` copy them.

mod comparison;
pub(crate) mod context;
pub(crate) mod differences;
mod findings;
pub(crate) mod repair;
mod repair_run;
mod source;
pub(crate) mod state;
mod target;

use std::ops::Range;

use comparison::Comparison;
use context::{Context, Outcome};
use differences::VerifyWaiters;
use findings::Findings;
use shimai_control::status::SyncStatus;
use shimai_model::state::ConnectionState;
use shimai_model::time::Instant;
use shimai_model::units::{BlockIndex, SectorRange};
use source::Source;
use state::{PeerVolumeVerify, VerifyState, VolumeVerify};
use target::Target;

use crate::action::LogLevel;
use crate::index::{KeyedSlab, key};
use crate::resync::progress::{BLOCK_KIB, Marks, STALLED_AFTER, rate_kib};

key! {
    /// A block that a verify compares.
    ComparisonKey
}
key! {
    /// A run of blocks in an online repair.
    RunKey
}

/// Which part of a volume to compare, in sectors.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct VerifyRange {
    /// Where to begin, rounded down to a block; where the last verify stopped if not given.
    pub(crate) start: Option<u64>,
    /// Where to end, rounded up to a block; the end of the volume if not given.
    pub(crate) stop: Option<u64>,
}

/// A verify of one volume with one peer.
#[derive(Debug)]
struct Verify {
    started: Instant,
    /// The range of blocks to compare.
    blocks: Range<u64>,
    findings: Findings,
    /// Blocks that the peer could not read.
    skipped: u64,
    marks: Marks,
    side: Side,
}

/// This node's role in a verify.
#[derive(Debug)]
enum Side {
    Source(Box<Source>),
    Target(Target),
}

impl Verify {
    fn new(now: Instant, blocks: Range<u64>, side: Side) -> Self {
        let total = blocks.end - blocks.start;
        Self {
            started: now,
            findings: Findings::new(blocks.start),
            skipped: 0,
            marks: Marks::new(now, total),
            blocks,
            side,
        }
    }

    /// The total number of blocks to compare, including those already done.
    fn total(&self) -> u64 {
        self.blocks.end - self.blocks.start
    }

    /// The number of blocks not compared yet.
    fn left(&self) -> u64 {
        self.total().saturating_sub(self.findings.compared())
    }

    fn status(&self, now: Instant) -> SyncStatus {
        let total = self.total();
        let left = self.left();
        let done = self.total() - self.left();
        let (since, before) = self.marks.oldest();
        let rate = if self.marks.is_idle(now) { 0 } else { rate_kib(before.saturating_sub(left), now.since(since)) };
        let elapsed = now.since(self.started);
        SyncStatus {
            done_percent: if total == 0 { 100.0 } else { done as f64 * 100.0 / total as f64 },
            total_kib: total * BLOCK_KIB,
            left_kib: left * BLOCK_KIB,
            rate_kib_per_s: rate,
            average_kib_per_s: rate_kib(done, elapsed),
            want_kib_per_s: match &self.side {
                Side::Source(source) => Some(source.controller.want_kib_per_s()),
                Side::Target(_) => None,
            },
            seconds_left: (left * BLOCK_KIB).checked_div(rate),
            stalled: now.since(since) > STALLED_AFTER,
            elapsed_ms: elapsed.as_millis() as u64,
            paused_ms: 0,
            failed_kib: self.skipped * BLOCK_KIB,
            same_kib: 0,
        }
    }

    fn source(&mut self) -> Option<&mut Source> {
        match &mut self.side {
            Side::Source(source) => Some(source),
            Side::Target(_) => None,
        }
    }

    fn target(&mut self) -> Option<&mut Target> {
        match &mut self.side {
            Side::Source(_) => None,
            Side::Target(target) => Some(target),
        }
    }
}

/// The result of comparing one block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Same,
    Differs,
    /// The peer could not read it.
    Skipped,
}

/// True for VerifyS and VerifyT.
pub(crate) fn is_verify(conn: ConnectionState) -> bool {
    matches!(conn, ConnectionState::VerifyS | ConnectionState::VerifyT)
}

/// True if the protocol version lets the source announce the end of a verify, so that it can stop at any sector.
pub(crate) fn may_stop_early(version: u32) -> bool {
    version >= 97 && version != 100
}

/// The online verify of one volume with one peer.
#[derive(Debug)]
pub(crate) struct Verifier<'a> {
    comparisons: &'a mut KeyedSlab<ComparisonKey, Comparison>,
    waiters: &'a mut VerifyWaiters,
    state: &'a mut PeerVolumeVerify,
}

impl<'a> Verifier<'a> {
    pub(crate) fn new(all: &'a mut VerifyState, volume: &'a mut VolumeVerify, state: &'a mut PeerVolumeVerify) -> Self {
        Self { comparisons: &mut all.comparisons, waiters: &mut volume.waiters, state }
    }

    /// Records the verify result for a range, and marks it out of sync if it differs.
    fn record_verdict(&mut self, context: &mut Context<'_>, range: SectorRange, verdict: Verdict) {
        if verdict == Verdict::Differs {
            differences::mark(context, range);
        } else if verdict == Verdict::Same && context.disk.has_checksums() {
            differences::unmark(context, range);
        }
        let Some(verify) = &mut self.state.running else { return };
        let (first, end) = range.blocks_touched();
        let mut runs = Vec::new();
        for block in first.0..end.0 {
            verify.skipped += u64::from(verdict == Verdict::Skipped);
            runs.extend(verify.findings.record(block, verdict == Verdict::Differs));
        }
        verify.marks.note(context.out.now, verify.left());
        log_differing_runs(context, runs);
    }

    /// Ends a verify that has compared its whole range, and logs the result.
    pub(crate) fn finish(&mut self, context: &mut Context<'_>) -> Outcome {
        let Some(verify) = self.end(context) else { return Outcome::Continue };
        let seconds = context.out.now.since(verify.started).as_secs();
        let compared = verify.findings.compared();
        let number = context.disk.settings.number;
        let out = &mut *context.out;
        out.log(LogLevel::Info, format!("volume {number}: online verify done ({} KiB in {seconds} s)", compared * 4));
        if verify.skipped > 0 {
            let skipped = verify.skipped;
            out.log(LogLevel::Warn, format!("volume {number}: the peer could not read {skipped} 4k blocks"));
        }
        if verify.skipped == 0 && compared >= context.disk.blocks() {
            self.state.completed_at = Some(out.now);
        }
        let differing = verify.findings.differing();
        if differing > 0 {
            out.log(LogLevel::Error, format!("volume {number}: Online verify found {differing} 4k block out of sync!"));
        }
        Outcome::Finished { has_differences: differing > 0 }
    }

    /// Cleans up after the state has left VerifyS or VerifyT. If the verify was interrupted, the next one resumes where
    /// it stopped.
    pub(crate) fn abort(&mut self, context: &mut Context<'_>) {
        if self.end(context).is_some() {
            let number = context.disk.settings.number;
            let sector = BlockIndex(self.state.resume_at).sector().0;
            context.out.log(LogLevel::Info, format!("volume {number}: Online Verify reached sector {sector}"));
        }
    }

    fn end(&mut self, context: &mut Context<'_>) -> Option<Verify> {
        let mut verify = self.state.running.take()?;
        self.abandon_comparisons(context);
        log_differing_runs(context, verify.findings.close());
        self.waiters.record_result(&verify);
        if verify.findings.differing() > 0 {
            differences::save_marks(context);
        }
        let next = verify.findings.next();
        self.state.resume_at = if next >= context.disk.blocks() { 0 } else { next };
        Some(verify)
    }
}

fn log_differing_runs(context: &mut Context<'_>, runs: Vec<Range<u64>>) {
    let number = context.disk.settings.number;
    for run in runs {
        let start = BlockIndex(run.start).sector().0;
        let sectors = BlockIndex(run.end).sector().0.min(context.disk.sectors).saturating_sub(start);
        context
            .out
            .log(LogLevel::Warn, format!("volume {number}: Out of sync: start={start}, size={sectors} (sectors)"));
    }
}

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
//! See also `verify_source` (pacing), `verify_target` (replies), `comparison` (one block) and `findings` (results).

pub(super) mod comparison;
pub(super) mod differences;
pub(super) mod findings;
pub(super) mod repair;
pub(super) mod repair_run;
pub(super) mod source;
pub(super) mod state;
pub(super) mod target;

use std::ops::Range;

use super::Resource;
use super::action::LogLevel;
use super::admin::handler::Handler;
use super::resync::progress::Marks;
use super::state::View;
use crate::control::refusal::StateRefusal;
use crate::model::state::{ConnectionState, DiskState};
use crate::model::time::Instant;
use crate::model::units::{BLOCK_SECTORS, BlockIndex, SectorRange};
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::wire::auth::Hash;
use findings::Findings;
use source::Source;
use target::Target;

/// The first protocol version whose P_SYNC_PARAM carries `verify-alg`.
const VERSION_MIN: u32 = 88;

/// Which part of a volume to compare, in sectors.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Part {
    /// Where to begin, rounded down to a block; where the last verify stopped if not given.
    pub(super) start: Option<u64>,
    /// Where to end, rounded up to a block; the end of the volume if not given.
    pub(super) stop: Option<u64>,
}

/// A verify of one volume with one peer.
#[derive(Debug)]
pub(super) struct Verify {
    pub(super) started: Instant,
    /// The range of blocks to compare.
    pub(super) blocks: Range<u64>,
    pub(super) findings: Findings,
    /// Blocks that the peer could not read.
    pub(super) skipped: u64,
    pub(super) marks: Marks,
    pub(super) side: Side,
}

/// This node's role in a verify.
#[derive(Debug)]
pub(super) enum Side {
    Source(Box<Source>),
    Target(Target),
}

impl Verify {
    pub(super) fn new(now: Instant, blocks: Range<u64>, side: Side) -> Self {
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
    pub(super) fn total(&self) -> u64 {
        self.blocks.end - self.blocks.start
    }

    /// The number of blocks not compared yet.
    pub(super) fn left(&self) -> u64 {
        self.total().saturating_sub(self.findings.judged())
    }

    pub(super) fn source(&mut self) -> Option<&mut Source> {
        match &mut self.side {
            Side::Source(source) => Some(source),
            Side::Target(_) => None,
        }
    }

    pub(super) fn target(&mut self) -> Option<&mut Target> {
        match &mut self.side {
            Side::Source(_) => None,
            Side::Target(target) => Some(target),
        }
    }
}

/// The result of comparing one block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Same,
    Differs,
    /// The peer could not read it.
    Skipped,
}

/// True for VerifyS and VerifyT.
pub(super) fn is_verify(conn: ConnectionState) -> bool {
    matches!(conn, ConnectionState::VerifyS | ConnectionState::VerifyT)
}

impl Resource {
    /// The digest that both nodes have agreed on; `None` without one, or if it is none that we know. Two shimai nodes use
    /// SHA-256 if none is configured.
    pub(super) fn verify_algorithm(&self, peer: PeerIndex) -> Option<Hash> {
        let name = self.peers[peer].settings.verify_alg.as_str();
        Hash::from_name(if name.is_empty() && self.has_extension(peer) { "sha256" } else { name })
    }

    /// Why a verify cannot start, if so. The state rules alone would treat an old disk as current, or silently stay
    /// Connected.
    pub(super) fn refusal_of_verify(&self, volume: VolumeIndex, peer: PeerIndex) -> Option<StateRefusal> {
        use StateRefusal as R;
        let view = self.view(volume, peer);
        let rows = [
            (view.conn < ConnectionState::Connected, R::NeedConnection),
            (view.disk < DiskState::Inconsistent, R::NoLocalDisk),
            (view.pdsk < DiskState::Inconsistent, R::NoRemoteDisk),
            (self.verify_algorithm(peer).is_none(), R::NoVerifyAlg),
            (self.version(peer) < VERSION_MIN, R::NotSupported),
            (view.conn > ConnectionState::Connected || self.is_to_sync_added(volume, peer), R::ResyncRunning),
            (view.disk != DiskState::UpToDate || view.pdsk != DiskState::UpToDate, R::NoUpToDateDisk),
        ];
        rows.into_iter().find(|(broken, _)| *broken).map(|(_, refusal)| refusal)
    }

    /// True if the protocol version lets the source announce the end of a verify, so that it can stop at any sector.
    pub(super) fn may_stop_early(&self, peer: PeerIndex) -> bool {
        self.version(peer) >= 97 && self.version(peer) != 100
    }

    /// Blocks of the volume, the last of which may be shorter.
    pub(super) fn blocks_of_volume(&self, volume: VolumeIndex) -> u64 {
        self.volumes[volume].device_sectors.div_ceil(BLOCK_SECTORS)
    }

    /// Records the verify result for a range, and marks it out of sync if it differs.
    pub(super) fn judge(&mut self, volume: VolumeIndex, peer: PeerIndex, range: SectorRange, verdict: Verdict) {
        if verdict == Verdict::Differs {
            self.set_bits(volume, peer, range);
            self.doubt_backups(volume, Some(range));
            self.note_difference(volume);
        }
        let now = self.out.now;
        let Some(verify) = self.peers[peer].volumes[volume].verify.running.as_mut() else { return };
        let (first, end) = range.blocks_touched();
        let mut runs = Vec::new();
        for block in first.0..end.0 {
            verify.skipped += u64::from(verdict == Verdict::Skipped);
            runs.extend(verify.findings.note(block, verdict == Verdict::Differs));
        }
        verify.marks.note(now, verify.left());
        self.report(volume, runs);
    }

    /// Logs each run of differing blocks.
    fn report(&mut self, volume: VolumeIndex, runs: Vec<Range<u64>>) {
        let (number, device) = (self.volumes[volume].settings.number, self.volumes[volume].device_sectors);
        for run in runs {
            let start = BlockIndex(run.start).sector().0;
            let sectors = BlockIndex(run.end).sector().0.min(device).saturating_sub(start);
            self.log(LogLevel::Warn, format!("volume {number}: Out of sync: start={start}, size={sectors} (sectors)"));
        }
    }

    /// Ends a verify that has compared its whole range: logs the result, runs `out-of-sync` if blocks differ, and
    /// returns to Connected.
    pub(super) fn finish_verify(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let Some(verify) = self.end_verify(volume, peer) else { return };
        let number = self.volumes[volume].settings.number;
        let (seconds, judged) = (self.out.now.since(verify.started).as_secs(), verify.findings.judged());
        self.log(LogLevel::Info, format!("volume {number}: online verify done ({} KiB in {seconds} s)", judged * 4));
        if verify.skipped > 0 {
            let skipped = verify.skipped;
            self.log(LogLevel::Warn, format!("volume {number}: the peer could not read {skipped} 4k blocks"));
        }
        if verify.skipped == 0 && judged >= self.blocks_of_volume(volume) {
            self.peers[peer].volumes[volume].verify.completed_at = Some(self.out.now);
        }
        let differing = verify.findings.differing();
        if differing > 0 {
            self.log(
                LogLevel::Error,
                format!("volume {number}: Online verify found {differing} 4k block out of sync!"),
            );
            self.run_handler(Handler::OutOfSync, Some(volume), Some(peer));
        }
        let view = self.view(volume, peer);
        self.change_fact(volume, peer, View { conn: ConnectionState::Connected, ..view });
    }

    /// Cleans up after the state has left VerifyS or VerifyT. If the verify was interrupted, the next one resumes where
    /// it stopped.
    pub(super) fn leave_verify(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        if self.end_verify(volume, peer).is_some() {
            let number = self.volumes[volume].settings.number;
            let sector = BlockIndex(self.peers[peer].volumes[volume].verify.resume_at).sector().0;
            self.log(LogLevel::Info, format!("volume {number}: Online Verify reached sector {sector}"));
        }
    }

    fn end_verify(&mut self, volume: VolumeIndex, peer: PeerIndex) -> Option<Verify> {
        let mut verify = self.peers[peer].volumes[volume].verify.running.take()?;
        self.give_up_comparisons(volume, peer);
        let runs = verify.findings.close();
        self.report(volume, runs);
        let next = verify.findings.next();
        self.note_end_of_verify(volume, &verify);
        let is_whole = next >= self.blocks_of_volume(volume);
        self.peers[peer].volumes[volume].verify.resume_at = if is_whole { 0 } else { next };
        Some(verify)
    }
}

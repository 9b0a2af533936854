//! Online verify of a multi-copy volume. The Primary compares its own disk and all synchronized copies that it waits for.
//!
//! ```text
//! Primary: lock ─ DigestRequest ─▶ read, unlock ─▶ all digests ─▶ vote
//! copy:                            lock, read, unlock ─ Digests ─▶
//! ```
//!
//! The request follows the earlier writes on the stream and precedes the later ones, so every disk is read at the same point.
//!
//! Invariants: a verify sets no bit, because that would close the reply gate. Its findings last only while every compared
//! copy keeps its session: a resync may overwrite a copy of the majority. Their blocks stay `suspects`, which `recheck` compares again.

mod recheck;
mod repair;
pub(super) mod samples;

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use shimai_control::copies::VerifyStatus;
use shimai_control::refusal::{ConfigurationRefusal, StateRefusal};
use shimai_model::build;
use shimai_model::ids::{NodeId, SocketId};
use shimai_model::time::Instant;
use shimai_model::units::BLOCK_SECTORS;
use shimai_wire::copy_message::CopyMessage;

use self::repair::Repair;
use super::context::Context;
use super::findings::{DIGEST_BYTES, Findings, digests_of};
use super::locked_reads::{LockedRead, LockedReads, Purpose};
use super::members::names_of;
use super::messages::{Unexpected, expect_that};
use super::primary::Stage;
use super::state::MultiCopyState;
use super::suspects::Suspects;
use crate::Resource;
use crate::action::LogLevel;
use crate::admin::handler::Handler;
use crate::admin::refusal::Refusal;
use crate::dispatch::healing::with_healing;
use crate::healing::announce_verify;
use crate::index::{PeerIndex, VolumeIndex};
use crate::node_set::NodeSet;
use crate::output::Output;
use crate::resync::progress::BLOCK_KIB;
use crate::volume::Volume;

/// The blocks that are compared at once: 256 KiB. Writes to them wait for one read.
const CHUNK_BLOCKS: u64 = 64;

/// The chunks in flight, enough to hide the round trip.
const CHUNKS_MAX: usize = 4;

/// The most reads that a copy keeps for digest requests. Far more than the Primary has in flight for all volumes.
const SERVED_MAX: usize = 1 << 16;

/// The verify of one volume on the Primary, with its results.
#[derive(Debug, Default)]
pub(super) struct Verify {
    run: Option<Run>,
    /// The copies of the running or last verify. Empty if there was none in this period.
    compared: NodeSet,
    findings: Findings,
    done_percent: u8,
    error: Option<String>,
    repair: Option<Repair>,
    /// When a verify of every block last ended.
    completed_at: Option<Instant>,
    suspects: Suspects,
    /// True if the findings may not cover all suspects.
    is_recheck_due: bool,
    /// The copies on which the findings cover all suspects.
    checked: NodeSet,
    /// The number of repairs so far.
    repairs: u64,
}

#[derive(Debug)]
struct Run {
    /// True if only the suspects are compared, which no command has asked for.
    is_recheck: bool,
    blocks: Range<u64>,
    /// The first block that has not been requested.
    next: u64,
    /// The earliest time for the next request within `c-max-rate`.
    next_at: Instant,
    /// The chunks in flight, by the id of their locked read.
    chunks: BTreeMap<u64, Chunk>,
    /// The chunks that have differed, and that healing gets before they are compared again.
    to_heal: Vec<Range<u64>>,
}

#[derive(Debug)]
struct Chunk {
    blocks: Range<u64>,
    digests: Vec<(NodeId, Bytes)>,
    is_healed: bool,
}

impl Verify {
    pub(super) fn completed_at(&self) -> Option<Instant> {
        self.completed_at
    }

    /// Whether a verify or a repair is running, and whether there are findings.
    pub(super) fn condition(&self) -> (bool, bool) {
        (self.is_running() || self.repair.is_some(), !self.findings.is_empty())
    }

    pub(super) fn is_running(&self) -> bool {
        self.run.as_ref().is_some_and(|run| !run.is_recheck)
    }

    pub(super) fn is_repairing(&self) -> bool {
        self.repair.is_some()
    }

    pub(super) fn suspects(&self) -> &Suspects {
        &self.suspects
    }

    pub(super) fn suspects_mut(&mut self) -> &mut Suspects {
        &mut self.suspects
    }

    fn start(&mut self, now: Instant, compared: NodeSet, blocks: Range<u64>, is_recheck: bool) {
        self.run = Some(Run {
            is_recheck,
            next: blocks.start,
            blocks,
            next_at: now,
            chunks: BTreeMap::new(),
            to_heal: Vec::new(),
        });
        (self.compared, self.checked, self.findings, self.is_recheck_due) =
            (compared, NodeSet::EMPTY, Findings::default(), false);
    }

    /// Drops the results, apart from the suspects, when the Primary loses its role or its disk.
    pub(super) fn forget(&mut self) {
        if self.is_running() || !self.findings.is_empty() {
            self.error = Some("the Primary has lost its role or its disk; run verify again".into());
        }
        self.suspects.add(self.compared, std::mem::take(&mut self.findings).ranges());
        (self.run, self.repair, self.compared, self.checked) = (None, None, NodeSet::EMPTY, NodeSet::EMPTY);
    }

    fn stop(&mut self, out: &mut Output, volume: &Volume, error: String) {
        out.log(LogLevel::Warn, format!("volume {}: verify: {error}", volume.settings.number));
        self.suspects.add(self.compared, self.findings.ranges());
        (self.run, self.checked, self.error) = (None, NodeSet::EMPTY, Some(error));
    }
}

impl MultiCopyState {
    /// The copies that equal the source once the pending writes are done.
    fn current_copies(&self) -> NodeSet {
        let own = if self.has_local_source() { NodeSet::of(self.node_id) } else { NodeSet::EMPTY };
        own | self.copies_at(Stage::Synchronized)
    }

    fn comparable_copies(&self) -> NodeSet {
        self.current_copies().iter().filter(|node| self.members.is_awaited(*node)).collect()
    }

    /// Starts a verify of the sectors `start..stop`. If one runs and there is no `start`, only its end changes.
    pub(super) fn begin_verify(
        &mut self,
        now: Instant,
        local: &Volume,
        volume: VolumeIndex,
        start: Option<u64>,
        stop: Option<u64>,
    ) -> Result<(), Refusal> {
        self.require_serving_primary()?;
        let (name, compared, blocks) = (&self.name, self.comparable_copies(), local.blocks());
        let end = stop.map_or(blocks, |stop| stop.div_ceil(BLOCK_SECTORS).min(blocks));

        let verify = &mut self.volumes[volume].verify;
        if let Some(run) = verify.run.as_mut().filter(|run| start.is_none() && !run.is_recheck) {
            run.blocks.end = end.max(run.next);
            return Ok(());
        }
        if verify.is_running() || verify.repair.is_some() {
            return Err(verify_is_busy());
        }
        if compared.len() < 2 {
            let message = "a verify needs two synchronized copies in the Primary's site";
            return Err(Refusal::state(StateRefusal::NeedConnection, message).next(format!("wait-sync {name}")));
        }
        let first = start.map_or(0, |start| start / BLOCK_SECTORS).min(end);
        verify.start(now, compared, first..end, false);
        (verify.done_percent, verify.error) = (0, None);
        Ok(())
    }

    pub(super) fn on_own_blocks_read(
        &mut self,
        out: &mut Output,
        local: &Volume,
        volume: VolumeIndex,
        id: u64,
        data: Option<&[u8]>,
    ) {
        self.on_digests(out, local, volume, self.node_id, id, data.map(digests_of).unwrap_or_default());
        self.note_change(out);
    }

    /// Takes one node's digests of a chunk. Those for a verify that has ended are dropped.
    pub(super) fn on_digests(
        &mut self,
        out: &mut Output,
        local: &Volume,
        volume: VolumeIndex,
        node: NodeId,
        id: u64,
        digests: Bytes,
    ) {
        let verify = &mut self.volumes[volume].verify;
        let Some(run) = verify.run.as_mut().filter(|_| verify.compared.contains(node)) else { return };
        let Some(chunk) = run.chunks.get_mut(&id).filter(|it| it.digests.iter().all(|(from, _)| *from != node)) else {
            return;
        };
        if digests.len() != (chunk.blocks.end - chunk.blocks.start) as usize * DIGEST_BYTES {
            let name = self.view.as_ref().map(|view| names_of(view, NodeSet::of(node)).concat()).unwrap_or_default();
            return verify.stop(out, local, format!("the copy on {name} could not be read"));
        }
        chunk.digests.push((node, digests));
        if chunk.digests.len() == verify.compared.len()
            && let Some(chunk) = run.chunks.remove(&id)
        {
            // Checksums outrank the majority, so the vote is only about what they cannot decide.
            let may_heal = !chunk.is_healed && (local.healing.is_offered || local.checksums().is_some());
            if may_heal && chunk.digests.iter().any(|(_, digests)| *digests != chunk.digests[0].1) {
                run.to_heal.push(chunk.blocks);
            } else {
                verify.findings.add(chunk.blocks, &chunk.digests);
            }
        }
        if verify.findings.is_full() {
            verify.stop(out, local, "too many blocks differ; invalidate the copy that is outvoted".into());
        }
    }

    /// Ends the verify and the repair, and drops the findings, if the peer whose session has ended was compared.
    pub(super) fn drop_findings_with(
        &mut self,
        out: &mut Output,
        local: &Volume,
        volume: VolumeIndex,
        peer: PeerIndex,
    ) {
        let node = self.node_of(peer);
        let verify = &mut self.volumes[volume].verify;
        if !verify.compared.contains(node)
            || verify.run.is_none() && verify.findings.is_empty() && verify.repair.is_none()
        {
            return;
        }
        let error = format!("the connection to {} was lost; run verify again", self.peers[peer].name);
        verify.end_majority_repair(out, Err(Refusal::state(StateRefusal::NeedConnection, error.clone())));
        verify.stop(out, local, error);
        (verify.findings, verify.is_recheck_due) = (Findings::default(), true);
    }

    pub(super) fn verify_status(&self, local: &Volume, volume: VolumeIndex) -> Option<VerifyStatus> {
        let (verify, view) = (&self.volumes[volume].verify, self.view.as_ref()?);
        let outvoted =
            |node| Some((names_of(view, NodeSet::of(node)).pop()?, verify.findings.outvoted_blocks(node) * BLOCK_KIB));
        let has_suspects = self.period.is_some() && verify.suspects.exist();
        let suspected = if verify.suspects.is_lost() { self.members.counted } else { verify.suspects.copies() };
        (!verify.compared.is_empty() || has_suspects).then(|| {
            build!(VerifyStatus {
                volume: local.settings.number.0,
                is_running: verify.is_running(),
                done_percent: verify.done_percent,
                compared: names_of(view, verify.compared),
                outvoted_kib: verify.compared.iter().filter_map(outvoted).filter(|(_, kib)| *kib > 0).collect(),
                undecided_kib: verify.findings.undecided_blocks() * BLOCK_KIB,
                error: verify.error.clone(),
                is_rechecking: verify.run.as_ref().is_some_and(|run| run.is_recheck),
                unchecked: names_of(view, (suspected & self.members.copies) - verify.checked),
            })
        })
    }
}

impl LockedReads {
    pub(super) fn on_digest_request(
        &mut self,
        cx: &mut Context<'_>,
        volume: VolumeIndex,
        peer: PeerIndex,
        request: u64,
        blocks: Range<u64>,
    ) -> Result<(), Unexpected> {
        let socket = cx.peers[peer].link().ok_or(Unexpected)?.data_socket();
        expect_that(blocks.end <= cx.volumes[volume].blocks() && blocks.end - blocks.start <= CHUNK_BLOCKS)?;
        expect_that(self.len() < SERVED_MAX)?;
        self.begin(cx.ready, &mut cx.volumes[volume], volume, &blocks, Purpose::Serve { peer, socket, request });
        Ok(())
    }
}

/// The Primary's part.
impl Resource {
    pub(super) fn settle_verify(&mut self, volume: VolumeIndex) {
        let copies = self.rules.copies_mut();
        let (now, rate_kib) = (self.out.now, self.volumes[volume].settings.resync.max_rate_kib);
        let interval = Duration::from_secs(CHUNK_BLOCKS * BLOCK_KIB).checked_div(rate_kib).unwrap_or_default();
        let Some(mut run) = copies.volumes[volume].verify.run.take() else { return };
        for blocks in run.to_heal.drain(..) {
            let local = &mut self.volumes[volume];
            let id = copies.locked_reads.begin(&mut self.ready, local, volume, &blocks, Purpose::HealAndCompare);
            run.chunks.insert(id, Chunk { blocks, digests: Vec::new(), is_healed: true });
        }
        while run.next < run.blocks.end && run.chunks.len() < CHUNKS_MAX && copies.schedule.is_reached(now, run.next_at)
        {
            let rest = if run.is_recheck {
                copies.volumes[volume].verify.suspects.next(run.next)
            } else {
                Some(run.next..run.blocks.end)
            };
            let Some(rest) = rest.filter(|rest| rest.start < run.blocks.end) else {
                run.next = run.blocks.end;
                break;
            };
            let blocks = rest.start..rest.end.min(run.blocks.end).min(rest.start + CHUNK_BLOCKS);
            // A late timer may be made up for, but only by the chunks that fit in flight.
            (run.next, run.next_at) =
                (blocks.end, run.next_at.max(now.before(interval * CHUNKS_MAX as u32)) + interval);
            run.chunks.insert(
                copies.locked_reads.begin(
                    &mut self.ready,
                    &mut self.volumes[volume],
                    volume,
                    &blocks,
                    Purpose::Compare,
                ),
                Chunk { blocks, digests: Vec::new(), is_healed: false },
            );
        }
        let done = run.chunks.values().next().map_or(run.next, |chunk| chunk.blocks.start) - run.blocks.start;
        let verify = &mut copies.volumes[volume].verify;
        if !run.is_recheck {
            verify.done_percent = (100 * done).checked_div(run.blocks.end - run.blocks.start).unwrap_or(100) as u8;
        }
        if run.chunks.is_empty() && run.next >= run.blocks.end {
            self.finish_verify_of_copies(volume, &run);
        } else {
            verify.run = Some(run);
        }
    }

    fn finish_verify_of_copies(&mut self, volume: VolumeIndex, run: &Run) {
        let (is_whole, number) =
            (run.blocks == (0..self.volumes[volume].blocks()), self.volumes[volume].settings.number);
        self.rules.copies_mut().update_suspects(&mut self.out, volume, is_whole);
        if run.is_recheck {
            return;
        }
        if is_whole {
            let compared = self.rules.copies().volumes[volume].verify.compared;
            self.volumes[volume].healing.on_verified(self.out.now, compared.contains(self.settings.node_id));
            with_healing(self, volume, |_, cx| announce_verify(cx, compared));
        }
        let verify = &mut self.rules.copies_mut().volumes[volume].verify;
        verify.completed_at = is_whole.then_some(self.out.now).or(verify.completed_at);
        if verify.findings.is_empty() {
            return self.out.log(LogLevel::Info, format!("volume {number}: verify done, the copies are equal"));
        }
        self.out.log(LogLevel::Warn, format!("volume {number}: verify done, the copies differ"));
        self.commands.run_handler(&mut self.out, &self.settings, Handler::OutOfSync, Some(volume), None);
    }

    /// Sends the requests for a chunk whose range is locked, and reads it locally.
    pub(super) fn request_digests(&mut self, id: u64, read: LockedRead) {
        let verify = &self.rules.copies().volumes[read.volume].verify;
        let Some(blocks) = verify.run.as_ref().and_then(|run| run.chunks.get(&id)).map(|chunk| chunk.blocks.clone())
        else {
            return self.end_locked_read(id, None);
        };
        for node in verify.compared.iter() {
            if let Some(peer) = self.rules.copies().peer_of(node) {
                self.send_copy_message(read.volume, peer, CopyMessage::DigestRequest { id, blocks: blocks.clone() });
            }
        }
        self.read_locked_range(id, read);
    }
}

pub(super) fn verify_is_busy() -> Refusal {
    Refusal::configuration(
        ConfigurationRefusal::VerifyRunning,
        "a verify or a repair of this volume is running; wait for its end",
    )
}

/// A copy's part.
impl Resource {
    /// Replies to a `DigestRequest`, unless its connection has ended.
    pub(super) fn send_digests(
        &mut self,
        volume: VolumeIndex,
        (peer, socket): (PeerIndex, SocketId),
        id: u64,
        data: Option<&[u8]>,
    ) {
        if self.peers[peer].link().is_some_and(|link| link.data_socket() == socket) {
            self.send_copy_message(
                volume,
                peer,
                CopyMessage::Digests { id, digests: data.map(digests_of).unwrap_or_default() },
            );
        }
    }
}

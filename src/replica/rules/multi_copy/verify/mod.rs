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
//! copy keeps its session: a resync may overwrite a copy of the majority. Their blocks stay suspect, and are compared again.
//!
//! `run`, `results`, `repair` and `samples` each own their state. Not here: the steps that need the resource (`verify_steps`).

mod context;
mod repair;
mod results;
mod run;
mod samples;

use std::ops::Range;

use bytes::Bytes;
use shimai_control::copies::VerifyStatus;
use shimai_control::refusal::{ConfigurationRefusal, StateRefusal};
use shimai_model::copies::GrantView;
use shimai_model::ids::{CommandId, NodeId};
use shimai_model::shell;
use shimai_model::time::Instant;
use shimai_model::units::BLOCK_SECTORS;

pub(super) use self::context::Context;
use self::repair::Repair;
use self::results::Results;
pub(super) use self::run::CHUNK_BLOCKS;
use self::run::{Run, RunError};
use self::samples::Samples;
use super::members::{Members, names_of};
use super::suspects::Suspects;
use crate::Differences;
use crate::action::LogLevel;
use crate::admin::refusal::Refusal;
use crate::index::PeerIndex;
use crate::node_set::NodeSet;
use crate::output::Output;
use crate::resync::progress::BLOCK_KIB;
use crate::volume::Volume;

/// The verify of one volume on the Primary, with its results and their repair.
#[derive(Debug, Default)]
pub(super) struct Verify {
    run: Option<Run>,
    results: Results,
    done_percent: u8,
    error: Option<String>,
    /// When a verify of every block last ended.
    completed_at: Option<Instant>,
    repair: Option<Repair>,
    /// The number of repairs so far.
    repairs: u64,
    samples: Samples,
}

/// A verify that has reached its end.
#[derive(Clone, Copy, Debug)]
pub(super) struct Done {
    pub(super) compared: NodeSet,
    pub(super) is_whole: bool,
    pub(super) has_findings: bool,
}

/// Queries.
impl Verify {
    pub(super) fn completed_at(&self) -> Option<Instant> {
        self.completed_at
    }

    /// Whether a verify or a repair is running, and whether there are findings.
    pub(super) fn condition(&self) -> (bool, bool) {
        (self.is_running() || self.is_repairing(), self.has_findings())
    }

    /// True if there is no step to take, and no suspect.
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        !self.is_busy() && !self.suspects().exist()
    }

    fn is_busy(&self) -> bool {
        self.run.is_some() || self.is_repairing()
    }

    fn is_running(&self) -> bool {
        self.run.as_ref().is_some_and(|run| !run.is_recheck())
    }

    fn has_findings(&self) -> bool {
        !self.results.findings().is_empty()
    }

    pub(super) fn suspects(&self) -> &Suspects {
        &self.results.suspects
    }

    /// The copies and the blocks that the locked read with this id compares. `None` if its run has ended.
    pub(super) fn chunk(&self, id: u64) -> Option<(NodeSet, Range<u64>)> {
        Some((self.results.compared(), self.run.as_ref()?.blocks_of(id)?))
    }

    pub(super) fn differences(&self, local: &Volume, ranges_max: usize) -> Differences {
        self.samples.differences(local, &self.results, ranges_max)
    }

    pub(super) fn status(
        &self,
        local: &Volume,
        view: &GrantView,
        members: &Members,
        is_primary: bool,
    ) -> Option<VerifyStatus> {
        let compared = self.results.compared();
        let findings = self.results.findings();
        let outvoted =
            |node| Some((names_of(view, NodeSet::of(node)).pop()?, findings.outvoted_blocks(node) * BLOCK_KIB));
        (!compared.is_empty() || is_primary && self.suspects().exist()).then(|| VerifyStatus {
            volume: local.settings.number.0,
            is_running: self.is_running(),
            done_percent: self.done_percent,
            compared: names_of(view, compared),
            outvoted_kib: compared.iter().filter_map(outvoted).filter(|(_, kib)| *kib > 0).collect(),
            undecided_kib: findings.undecided_blocks() * BLOCK_KIB,
            error: self.error.clone(),
            is_rechecking: self.run.as_ref().is_some_and(Run::is_recheck),
            unchecked: names_of(view, self.results.unchecked(members)),
        })
    }
}

/// Comparing.
impl Verify {
    /// Starts a verify of the sectors `start..stop`. If one runs and there is no `start`, only its end changes.
    pub(super) fn begin(&mut self, cx: &Context<'_>, start: Option<u64>, stop: Option<u64>) -> Result<(), Refusal> {
        let name = cx.resource_name;
        let blocks = cx.local.blocks();
        let end = stop.map_or(blocks, |stop| stop.div_ceil(BLOCK_SECTORS).min(blocks));
        if let Some(run) = self.run.as_mut().filter(|run| start.is_none() && !run.is_recheck()) {
            run.set_end(end);
            return Ok(());
        }
        if self.is_running() || self.is_repairing() {
            return Err(busy());
        }
        if cx.comparable().len() < 2 {
            let message = "a verify needs two synchronized copies in the Primary's site";
            return Err(Refusal::state(StateRefusal::NeedConnection, message)
                .next(format!("wait-sync {name}", name = shell::quote(name))));
        }
        self.start(cx, start.map_or(0, |start| start / BLOCK_SECTORS).min(end)..end, false);
        (self.done_percent, self.error) = (0, None);
        Ok(())
    }

    pub(super) fn begin_recheck_if_due(&mut self, cx: &Context<'_>) {
        let comparable = cx.comparable();
        let blocks = 0..cx.local.blocks();
        let is_possible = comparable.len() > 1 && self.suspects().exist() && !self.is_busy();
        if is_possible && self.results.prepare_recheck(comparable, blocks.clone()) {
            self.start(cx, blocks, true);
        }
    }

    fn start(&mut self, cx: &Context<'_>, blocks: Range<u64>, is_recheck: bool) {
        self.run = Some(Run::new(cx.out.now, blocks, is_recheck));
        self.results.on_run_begun(cx.comparable());
    }

    /// Requests the next chunks. A recheck ends without a result.
    pub(super) fn poll_run(&mut self, cx: &mut Context<'_>) -> Option<Done> {
        let run = self.run.as_mut()?;
        run.request_chunks(cx, &self.results.suspects);
        if !run.is_recheck() {
            self.done_percent = run.done_percent();
        }
        let run = self.run.take_if(|run| run.is_done())?;
        let is_whole = run.covers(cx.local);
        self.results.on_run_done(cx.members.copies, is_whole);
        cx.note_change();
        if run.is_recheck() {
            return None;
        }
        self.completed_at = is_whole.then_some(cx.out.now).or(self.completed_at);
        Some(Done { compared: self.results.compared(), is_whole, has_findings: self.has_findings() })
    }

    /// Takes one node's digests of a chunk. Those for a verify that has ended are dropped.
    pub(super) fn on_digests(&mut self, cx: &mut Context<'_>, node: NodeId, id: u64, digests: Bytes) {
        let Some(run) = self.run.as_mut().filter(|_| self.results.compared().contains(node)) else { return };
        match run.on_digests(cx.local, &mut self.results, node, id, digests) {
            Ok(()) => {}
            Err(RunError::Unreadable) => {
                let name = cx.names(NodeSet::of(node));
                self.stop(cx, format!("the copy on {name} could not be read"));
            }
            Err(RunError::TooManyFindings) => {
                self.stop(cx, "too many blocks differ; invalidate the copy that is outvoted".into());
            }
        }
    }

    /// Ends the verify and the repair, and drops the findings, if the node whose session has ended was compared.
    pub(super) fn on_session_ended(&mut self, cx: &mut Context<'_>, node: NodeId, peer: PeerIndex) {
        if self.results.compared().contains(node) && (self.is_busy() || self.has_findings()) {
            let error = format!("the connection to {} was lost; run verify again", cx.peers[peer].settings.name);
            self.end_repair(cx.out, Err(Refusal::state(StateRefusal::NeedConnection, error.clone())));
            self.stop(cx, error);
            self.results.drop_findings();
        }
    }

    fn stop(&mut self, cx: &mut Context<'_>, error: String) {
        cx.out.log(LogLevel::Warn, format!("volume {}: verify: {error}", cx.local.settings.number));
        self.results.on_run_stopped();
        (self.run, self.error) = (None, Some(error));
    }

    /// Drops the results, apart from the suspects, when the Primary loses its role or its disk.
    pub(super) fn forget(&mut self) {
        if self.is_running() || self.has_findings() {
            self.error = Some("the Primary has lost its role or its disk; run verify again".into());
        }
        self.results.forget();
        (self.run, self.repair) = (None, None);
    }

    pub(super) fn suspects_mut(&mut self) -> &mut Suspects {
        &mut self.results.suspects
    }

    /// Adds the suspects that a copy has sent, or that healing has adopted.
    pub(super) fn add_suspects(&mut self, copies: NodeSet, ranges: Vec<Range<u64>>) {
        if !ranges.is_empty() {
            self.results.request_recheck();
        }
        self.results.suspects.add(copies, ranges);
    }

    pub(super) fn begin_inspection(&mut self, cx: &mut Context<'_>, id: CommandId) {
        self.samples.begin(cx, id, &self.results);
    }

    pub(super) fn on_sample_read(&mut self, cx: &mut Context<'_>, offset: u64, node: NodeId, data: Option<Bytes>) {
        self.samples.on_read(cx, offset, node, data);
    }
}

/// Repairing.
impl Verify {
    pub(super) fn is_repairing(&self) -> bool {
        self.repair.is_some()
    }

    /// True if the operator has named the copy from which the running repair takes the data.
    pub(super) fn has_named_source(&self) -> bool {
        self.repair.as_ref().is_some_and(Repair::has_named_source)
    }

    /// True if the locked read with this id belongs to the running repair.
    pub(super) fn is_repair_read(&self, id: u64) -> bool {
        self.repair.as_ref().is_some_and(|repair| repair.finding(id).is_some())
    }

    /// The copy from which the locked read with this id takes its data. `None` if its repair has ended.
    pub(super) fn repair_source(&self, id: u64, own: NodeId) -> Option<NodeId> {
        self.repair.as_ref()?.source(id, own)
    }

    /// Starts a repair, which replies to the command at its end.
    pub(super) fn begin_repair(
        &mut self,
        cx: &mut Context<'_>,
        id: CommandId,
        from: Option<NodeId>,
        keeps_undo: bool,
    ) -> Result<(), Refusal> {
        let compared = self.results.compared();
        if self.is_busy() {
            return Err(busy());
        }
        if let Some(from) = from.filter(|from| self.has_findings() && !compared.contains(*from)) {
            let name = cx.names(NodeSet::of(from));
            let compared = cx.names(compared);
            let message =
                format!("the verify has compared no copy on {name}; --from takes one of these nodes: {compared}");
            return Err(repair::refusal(cx, message));
        }
        if !self.has_findings() && (compared.is_empty() || self.error.is_some()) {
            let message = "this Primary has no findings of a verify to repair";
            let refusal = Refusal::configuration(ConfigurationRefusal::InvalidRequest, message);
            return Err(refusal.next(format!("verify {}", shell::quote(cx.resource_name))));
        }
        self.repairs += 1;
        self.repair = Some(Repair::new(id, self.repairs, from, keeps_undo));
        cx.note_change();
        Ok(())
    }

    /// `is_blocked` is true while writes must wait.
    pub(super) fn poll_repair(&mut self, cx: &mut Context<'_>, is_blocked: bool) {
        if let Some(result) = self.repair.as_mut().and_then(|it| it.poll(cx, self.results.findings(), is_blocked)) {
            self.end_repair(cx.out, result);
        }
    }

    pub(super) fn on_blocks_saved(&mut self, cx: &mut Context<'_>, node: NodeId, id: u64, is_ok: bool) {
        if let Some(Err(refusal)) = self.repair.as_mut().map(|repair| repair.on_saved(cx, node, id, is_ok)) {
            self.end_repair(cx.out, Err(refusal));
        }
    }

    /// Handles the end of the running repair's write.
    pub(super) fn on_repair_written(&mut self, out: &mut Output, resource_name: &str, is_ok: bool) {
        if !is_ok {
            self.end_repair(out, Err(repair::interrupted(resource_name)));
        } else if let Some(finding) = self.repair.as_mut().and_then(Repair::take_finding) {
            self.results.on_repaired(&finding);
        }
    }

    pub(super) fn end_repair(&mut self, out: &mut Output, result: Result<(), Refusal>) {
        if let Some(repair) = self.repair.take() {
            self.results.request_recheck();
            out.reply_to_command(repair.command(), result);
        }
    }

    /// Drops a repair whose caller has gone, unless it has begun to write. It may be waiting for a store that hangs.
    pub(super) fn cancel_repair(&mut self, id: CommandId) {
        self.repair.take_if(|repair| repair.command() == id && repair.is_saving());
    }
}

fn busy() -> Refusal {
    let message = "a verify or a repair of this volume is running; wait for its end";
    Refusal::configuration(ConfigurationRefusal::VerifyRunning, message)
}

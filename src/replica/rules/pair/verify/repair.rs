//! Online repair: copies the blocks that a verify marked from the node that the operator chose to the other one.
//!
//! Both disks stay UpToDate and applications keep running, so the Primary can be repaired from its Secondary. The target drives it:
//!
//! ```text
//! target                                      source
//!                                       ◀──── Offer (if the command was given there)
//! ListMarks ───────────────────────────────▶
//! merge into the bitmap                 ◀──── Marks
//! save the marked blocks in a snapshot
//! for each run: Read ──────────────────────▶  (`repair_run`)
//!               write, clear the marks  ◀──── Data
//!               Release ───────────────────▶  clear the marks
//! Finished ◀───────────────────────────────▶
//! ```
//!
//! An inspection takes the same steps, but compares the first runs and writes nothing. Any change of the connection or of a disk
//! ends a repair. Blocks that were not copied stay marked, so it can be repeated.

use std::ops::Range;

use shimai_control::refusal::{ConfigurationRefusal, StateRefusal};
use shimai_metadata::disk_record::DifferenceState;
use shimai_model::advice::{Advice, ReplicaVerb};
use shimai_model::ids::CommandId;
use shimai_model::shell;
use shimai_model::state::{ConnectionState, Role};
use shimai_model::units::{BLOCK_BYTES, BLOCK_SECTORS, BlockIndex, SectorRange};
use shimai_wire::extension::{Extension, RepairStep};

use super::RunKey;
use super::context::{Context, Outcome};
use super::differences::{self, DifferenceSample};
use super::repair_run::Run;
use super::state::{VerifyState, VolumeVerify};
use crate::action::LogLevel;
use crate::admin::refusal::Refusal;
use crate::index::{KeyedSlab, PeerIndex};

/// Blocks copied at once: 512 KiB. Writes to them wait meanwhile.
const RUN_BLOCKS_MAX: u64 = 128;
/// Ranges in one `Marks` message: 64 KiB.
const MARKS_MAX: usize = 4096;
/// Ranges of which an inspection compares both versions.
const SAMPLES_MAX: usize = 16;

/// What this node does in a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Task {
    Source,
    Target { keeps_undo: bool },
    Inspect,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The source only replies.
    Serving,
    /// Waits for the source's marks from this block on.
    Listing(u64),
    /// Waits for the snapshot.
    Saving,
    /// The next run starts at or after this block.
    Copying(u64),
    /// Waits for the source's acknowledgement.
    Finishing,
}

/// A repair or an inspection in progress.
#[derive(Debug)]
struct Job {
    id: u64,
    peer: PeerIndex,
    task: Task,
    stage: Stage,
    /// The command that started it, if that was given on this node.
    command: Option<CommandId>,
    /// The key of the run in progress.
    run: Option<RunKey>,
    repaired_blocks: u64,
    /// The overwritten blocks are in a snapshot. If that goes away, nothing more is overwritten.
    needs_snapshot: bool,
}

/// The repair state of one volume.
#[derive(Debug, Default)]
pub(super) struct RepairState {
    job: Option<Job>,
    samples: Vec<DifferenceSample>,
}

impl RepairState {
    pub(super) fn peer(&self) -> Option<PeerIndex> {
        self.job.as_ref().map(|job| job.peer)
    }

    pub(super) fn is_saving(&self) -> bool {
        self.job.as_ref().is_some_and(|job| job.stage == Stage::Saving)
    }

    pub(super) fn samples(&self) -> &[DifferenceSample] {
        &self.samples
    }

    pub(super) fn add_sample(&mut self, sample: DifferenceSample) {
        self.samples.push(sample);
    }
}

/// The online repair of one volume.
#[derive(Debug)]
pub(crate) struct Repairer<'a> {
    pub(super) runs: &'a mut KeyedSlab<RunKey, Run>,
    pub(super) state: &'a mut RepairState,
}

impl<'a> Repairer<'a> {
    pub(crate) fn new(all: &'a mut VerifyState, volume: &'a mut VolumeVerify) -> Self {
        Self { runs: &mut all.repair_runs, state: &mut volume.repair }
    }

    /// Handles the operator's request for a repair.
    pub(crate) fn begin_repair(&mut self, context: &mut Context<'_>, id: CommandId, from_peer: bool, keeps_undo: bool) {
        let task = if from_peer { Task::Target { keeps_undo } } else { Task::Source };
        if self.begin_own_job(context, id, task) && !from_peer {
            self.send_step(context, RepairStep::Offer { keeps_undo });
        }
    }

    /// Handles the operator's request for an inspection.
    pub(crate) fn begin_inspection(&mut self, context: &mut Context<'_>, id: CommandId) {
        self.state.samples.clear();
        self.begin_own_job(context, id, Task::Inspect);
    }

    fn begin_own_job(&mut self, context: &mut Context<'_>, command: CommandId, task: Task) -> bool {
        if let Some(refusal) = self.new_job_refusal(context) {
            context.out.reply_to_command(command, Err(refusal));
            return false;
        }
        let id = context.random.next_u64();
        self.begin_job(context, id, task, Some(command));
        true
    }

    fn begin_job(&mut self, context: &mut Context<'_>, id: u64, task: Task, command: Option<CommandId>) {
        let stage = if task == Task::Source { Stage::Serving } else { Stage::Listing(0) };
        let peer = context.peer;
        self.state.job =
            Some(Job { id, peer, task, stage, command, run: None, repaired_blocks: 0, needs_snapshot: false });
        if task != Task::Source {
            self.send_step(context, RepairStep::ListMarks { from: 0 });
        }
    }

    fn new_job_refusal(&self, context: &Context<'_>) -> Option<Refusal> {
        let number = context.disk.settings.number;
        let busy = || Refusal::state(StateRefusal::InTransientState, format!("a repair of volume {number} is running"));
        state_refusal(context).or_else(|| self.state.job.is_some().then(busy))
    }

    /// Sends a step of the volume's job.
    pub(super) fn send_step(&self, context: &mut Context<'_>, step: RepairStep) {
        if let Some(job) = &self.state.job {
            context.sender.send_extension(context.out, &Extension::Repair(job.id, step));
        }
    }

    /// Handles a step of the job with this id from the peer.
    pub(crate) fn on_step(&mut self, context: &mut Context<'_>, id: u64, step: RepairStep) -> Outcome {
        // A packet before this one may have ended the job.
        self.check(context);
        if self.state.job.as_ref().is_none_or(|job| job.id != id) {
            let task = match step {
                RepairStep::Offer { keeps_undo } => Task::Target { keeps_undo },
                RepairStep::ListMarks { from: 0 } => Task::Source,
                // A late step of a job that has ended here.
                _ => return Outcome::Continue,
            };
            if let Some(refusal) = self.new_job_refusal(context) {
                context
                    .sender
                    .send_extension(context.out, &Extension::Repair(id, RepairStep::Failed(refusal.sentence)));
                return Outcome::Continue;
            }
            self.begin_job(context, id, task, None);
            if task != Task::Source {
                return Outcome::Continue;
            }
        }
        self.apply_step(context, step)
            .unwrap_or_else(|| Outcome::ProtocolError("received an unexpected repair packet".into()))
    }

    /// `None` if the step does not fit the job's stage or the volume's size.
    fn apply_step(&mut self, context: &mut Context<'_>, step: RepairStep) -> Option<Outcome> {
        let &Job { task, stage, run, .. } = self.state.job.as_ref()?;
        match (step, stage, run) {
            (RepairStep::Failed(reason), ..) => {
                let refusal = failure(context, &format!("{}: {reason}", context.peer_settings.name));
                self.end_job(context, Err(refusal));
            }
            (RepairStep::ListMarks { from }, Stage::Serving, None) => {
                let ranges: Vec<_> =
                    context.disk.marked_ranges(context.peer_settings.node_id, from).take(MARKS_MAX).collect();
                self.send_step(context, RepairStep::Marks { has_more: ranges.len() == MARKS_MAX, ranges });
            }
            (RepairStep::Marks { ranges, has_more }, Stage::Listing(from), None) => {
                return self.on_marks(context, from, &ranges, has_more);
            }
            (RepairStep::Read(blocks), Stage::Serving, None) if blocks.end - blocks.start <= RUN_BLOCKS_MAX => {
                let range = sectors_of(context, &blocks)?;
                self.begin_run(context, task, range);
            }
            (RepairStep::Data(payload), Stage::Copying(_), Some(run)) => self.on_data(context, run, payload)?,
            (RepairStep::Release { is_repaired }, Stage::Serving, Some(run)) if self.runs[run].awaits_peer() => {
                self.finish_run(context, run, is_repaired);
            }
            (RepairStep::Finished, Stage::Serving, None) => {
                self.send_step(context, RepairStep::Finished);
                self.end_job(context, Ok(()));
            }
            (RepairStep::Finished, Stage::Finishing, None) => self.end_job(context, Ok(())),
            _ => return None,
        }
        Some(Outcome::Continue)
    }

    fn on_marks(
        &mut self,
        context: &mut Context<'_>,
        from: u64,
        ranges: &[Range<u64>],
        has_more: bool,
    ) -> Option<Outcome> {
        let node = context.peer_settings.node_id;
        let before = context.disk.bits_left(node);
        for blocks in ranges {
            let range = sectors_of(context, blocks)?;
            context.disk.set_bits(node, range);
        }
        if context.disk.bits_left(node) > before && context.disk.record.record().differences == DifferenceState::None {
            differences::record_found(context.out, &mut context.disk);
        }
        if has_more {
            let from = ranges.last().map(|last| last.end).filter(|end| *end > from)?;
            self.state.job.as_mut()?.stage = Stage::Listing(from);
            self.send_step(context, RepairStep::ListMarks { from });
            return Some(Outcome::Continue);
        }
        let is_needed = context.disk.bits_left(node) > 0 && context.disk.settings.split_brain_undo;
        // An interrupted repair has made the snapshot already; a new one would lack what that repair overwrote.
        let is_kept = context.disk.record.record().differences == DifferenceState::Kept && context.snapshots.has_live();
        let job = self.state.job.as_mut()?;
        job.needs_snapshot = is_needed && job.task == Task::Target { keeps_undo: true };
        if job.needs_snapshot && !is_kept {
            job.stage = Stage::Saving;
            return Some(Outcome::NeedsSnapshot);
        }
        job.stage = Stage::Copying(0);
        Some(Outcome::Continue)
    }

    /// Continues after the snapshot that the repair waited for is durable, or could not be made.
    pub(crate) fn on_snapshot(&mut self, context: &mut Context<'_>, result: Result<(), &str>) {
        let Some(job) = self.state.job.as_mut().filter(|job| job.stage == Stage::Saving) else { return };
        job.stage = Stage::Copying(0);
        match result {
            Ok(()) => context.disk.update_record(context.out, |record| record.differences = DifferenceState::Kept),
            Err(reason) => {
                let reason = format!(
                    "cannot save the blocks that would be overwritten: {reason}. Nothing was changed. Make room in the \
                     state directory, or repeat with --no-undo"
                );
                self.fail(context, &reason);
            }
        }
    }

    /// Ends the job if the states no longer allow it.
    pub(super) fn check(&mut self, context: &mut Context<'_>) {
        let Some(job) = &self.state.job else { return };
        if let Some(refusal) = state_refusal(context) {
            self.fail(context, &refusal.sentence);
        } else if job.needs_snapshot && matches!(job.stage, Stage::Copying(_)) && !context.snapshots.has_live() {
            self.fail(context, "the snapshot of the overwritten blocks was removed");
        }
    }

    /// Begins the target's next run. Called after each event while a job is running.
    pub(crate) fn settle(&mut self, context: &mut Context<'_>) {
        self.check(context);
        let Some(job) = &mut self.state.job else { return };
        let Job { task, stage: Stage::Copying(from), run: None, .. } = *job else { return };
        if !context.disk.is_record_durable() {
            // After a crash the record must say that the snapshot exists, or the next resync would replace it.
            return;
        }
        let has_enough = task == Task::Inspect && self.state.samples.len() >= SAMPLES_MAX;
        let next = context.disk.marked_ranges(context.peer_settings.node_id, from).next().filter(|_| !has_enough);
        let next = next.and_then(|marked| {
            let blocks = marked.start..marked.end.min(marked.start + RUN_BLOCKS_MAX);
            Some((if task == Task::Inspect { marked.end } else { blocks.end }, sectors_of(context, &blocks)?))
        });
        job.stage = next.map_or(Stage::Finishing, |(from, _)| Stage::Copying(from));
        match next {
            Some((_, range)) => self.begin_run(context, task, range),
            None => self.send_step(context, RepairStep::Finished),
        }
    }

    fn begin_run(&mut self, context: &mut Context<'_>, task: Task, range: SectorRange) {
        let run = self.insert_run(context, task, range);
        if let Some(job) = &mut self.state.job {
            job.run = Some(run);
        }
        context.out.needs_another_pass = true;
    }

    /// Records the end of the job's run; both copies have the same `repaired` sectors.
    pub(super) fn on_run_finished(&mut self, context: &mut Context<'_>, repaired: Option<SectorRange>) {
        let Some(job) = &mut self.state.job else { return };
        job.run = None;
        if let Some(range) = repaired {
            job.repaired_blocks += range.sectors.div_ceil(BLOCK_SECTORS);
            if let Some(left) = context.disk.clear_bits(context.peer_settings.node_id, range) {
                context.resync.note_progress(context.out.now, left);
            }
            // A backup of either copy may hold the other version.
            context.disk.mark_in_checkpoints(Some(range));
        }
    }

    /// Ends the job on both nodes.
    pub(super) fn fail(&mut self, context: &mut Context<'_>, reason: &str) {
        // A connection that is shaking hands is a new one, and knows nothing of the job.
        if context.facts.view.conn >= ConnectionState::Connected {
            self.send_step(context, RepairStep::Failed(reason.to_owned()));
        }
        let refusal = failure(context, reason);
        self.end_job(context, Err(refusal));
    }

    fn end_job(&mut self, context: &mut Context<'_>, result: Result<(), Refusal>) {
        let Some(job) = self.state.job.take() else { return };
        if let Some(run) = job.run {
            self.abandon_run(context, run);
        }
        if job.repaired_blocks > 0 {
            self.state.samples.clear();
            differences::save_marks(context);
            let number = context.disk.settings.number;
            let other = &context.peer_settings.name;
            let kib = job.repaired_blocks * BLOCK_BYTES / 1024;
            let message = match job.task {
                Task::Source => format!("volume {number}: repair copied {kib} KiB to {other}"),
                _ => format!("volume {number}: repair copied {kib} KiB from {other}"),
            };
            context.out.log(LogLevel::Info, message);
        }
        if let Err(refusal) = &result {
            context.out.log(LogLevel::Warn, refusal.sentence.clone());
        }
        if let Some(id) = job.command {
            context.out.reply_to_command(id, result);
        }
        context.out.needs_another_pass = true;
    }
}

/// Why a job cannot begin, or cannot go on.
fn state_refusal(context: &Context<'_>) -> Option<Refusal> {
    let view = context.facts.view;
    let number = context.disk.settings.number;
    let name = context.resource_name;
    let other = &context.peer_settings.name;
    let (code, message, next) = if view.conn != ConnectionState::Connected {
        let code = if view.conn < ConnectionState::Connected {
            StateRefusal::NeedConnection
        } else {
            StateRefusal::ResyncRunning
        };
        let state = view.conn;
        (code, format!("volume {number} is {state}, not Connected"), "why")
    } else if !context.facts.are_both_current() {
        let own = view.disk;
        let theirs = view.pdsk;
        let message = format!(
            "volume {number} is {own} here and {theirs} on {other}; a repair needs two UpToDate disks and no resize"
        );
        (StateRefusal::NoUpToDateDisk, message, "why")
    } else if !context.facts.has_extension {
        let message = format!(
            "{other} runs DRBD or an older shimai and cannot repair online. Make the node with the right data Primary, \
             then disconnect and connect: the resync copies the marked blocks from the Primary"
        );
        (StateRefusal::NotSupported, message, "differences")
    } else if (view.role, view.peer) == (Role::Primary, Role::Primary) {
        let refusal = Refusal::state(StateRefusal::TwoPrimaries, "both nodes are Primary; a repair allows only one");
        return Some(refusal.advise(Advice::verb(ReplicaVerb::Secondary, name)));
    } else {
        return None;
    };
    Some(Refusal::state(code, message).next(format!("{next} {name}", name = shell::quote(name))))
}

fn failure(context: &Context<'_>, reason: &str) -> Refusal {
    let name = context.resource_name;
    let number = context.disk.settings.number;
    let message = format!("the repair of volume {number} stopped: {reason}");
    Refusal::configuration(ConfigurationRefusal::InvalidRequest, message)
        .next(format!("why {name}", name = shell::quote(name)))
}

/// The sectors of some blocks; `None` if they reach beyond the volume.
fn sectors_of(context: &Context<'_>, blocks: &Range<u64>) -> Option<SectorRange> {
    (blocks.end <= context.disk.blocks()).then(|| {
        let start = BlockIndex(blocks.start).sector();
        SectorRange { start, sectors: (blocks.end * BLOCK_SECTORS).min(context.disk.sectors) - start.0 }
    })
}

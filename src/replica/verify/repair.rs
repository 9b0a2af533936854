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

use super::differences::DifferenceSample;
use crate::control::refusal::{ConfigurationRefusal, StateRefusal};
use crate::metadata::disk_record::DifferenceState;
use crate::model::ids::CommandId;
use crate::model::state::{ConnectionState, Role};
use crate::model::units::{BLOCK_BYTES, BLOCK_SECTORS, BlockIndex, SectorRange};
use crate::replica::Resource;
use crate::replica::action::LogLevel;
use crate::replica::admin::refusal::Refusal;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::replica::split_brain::snapshot::Online;
use crate::wire::extension::{Extension, RepairStep};

/// Blocks copied at once: 512 KiB. Writes to them wait meanwhile.
const RUN_BLOCKS_MAX: u64 = 128;
/// Ranges in one `Marks` message: 64 KiB.
const MARKS_MAX: usize = 4096;
/// Ranges of which an inspection compares both versions.
const SAMPLES_MAX: usize = 16;

/// What this node does in a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replica) enum Task {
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
    run: Option<usize>,
    repaired_blocks: u64,
    /// The overwritten blocks are in a snapshot. If that goes away, nothing more is overwritten.
    needs_snapshot: bool,
}

/// The repair state of one volume.
#[derive(Debug, Default)]
pub(in crate::replica) struct RepairState {
    job: Option<Job>,
    samples: Vec<DifferenceSample>,
}

impl RepairState {
    pub(in crate::replica) fn is_running(&self) -> bool {
        self.job.is_some()
    }

    pub(in crate::replica) fn is_saving(&self) -> bool {
        self.job.as_ref().is_some_and(|job| job.stage == Stage::Saving)
    }

    pub(in crate::replica) fn samples(&self) -> &[DifferenceSample] {
        &self.samples
    }

    pub(in crate::replica) fn add_sample(&mut self, sample: DifferenceSample) {
        self.samples.push(sample);
    }
}

impl Resource {
    pub(in crate::replica) fn begin_repair(
        &mut self,
        id: CommandId,
        volume: VolumeIndex,
        peer: PeerIndex,
        from_peer: bool,
        keeps_undo: bool,
    ) {
        let task = if from_peer { Task::Target { keeps_undo } } else { Task::Source };
        if self.begin_own_job(id, volume, peer, task) && !from_peer {
            self.send_repair_step(volume, RepairStep::Offer { keeps_undo });
        }
    }

    pub(in crate::replica) fn begin_inspection(&mut self, id: CommandId, volume: VolumeIndex, peer: PeerIndex) {
        self.volumes[volume].verify.repair.samples.clear();
        self.begin_own_job(id, volume, peer, Task::Inspect);
    }

    fn begin_own_job(&mut self, command: CommandId, volume: VolumeIndex, peer: PeerIndex, task: Task) -> bool {
        if let Some(refusal) = self.refusal_of_new_job(volume, peer) {
            self.answer(command, Err(refusal));
            return false;
        }
        let id = self.random.next_u64();
        self.begin_job(volume, peer, id, task, Some(command));
        true
    }

    fn begin_job(&mut self, volume: VolumeIndex, peer: PeerIndex, id: u64, task: Task, command: Option<CommandId>) {
        let stage = if task == Task::Source { Stage::Serving } else { Stage::Listing(0) };
        let job = Job { id, peer, task, stage, command, run: None, repaired_blocks: 0, needs_snapshot: false };
        self.volumes[volume].verify.repair.job = Some(job);
        if task != Task::Source {
            self.send_repair_step(volume, RepairStep::ListMarks { from: 0 });
        }
    }

    fn refusal_of_new_job(&self, volume: VolumeIndex, peer: PeerIndex) -> Option<Refusal> {
        let number = self.volumes[volume].settings.number;
        let is_busy = self.volumes[volume].verify.repair.is_running();
        let busy = || Refusal::state(StateRefusal::InTransientState, format!("a repair of volume {number} is running"));
        self.obstacle_to_repair(volume, peer).or_else(|| is_busy.then(busy))
    }

    /// Why a job cannot begin, or cannot go on.
    fn obstacle_to_repair(&self, volume: VolumeIndex, peer: PeerIndex) -> Option<Refusal> {
        let view = self.view(volume, peer);
        let (name, other) = (&self.settings.name, &self.peers[peer].settings.name);
        let number = self.volumes[volume].settings.number;
        let (code, sentence, next) = if view.conn != ConnectionState::Connected {
            let code = if view.conn < ConnectionState::Connected {
                StateRefusal::NeedConnection
            } else {
                StateRefusal::ResyncRunning
            };
            let state = view.conn;
            (code, format!("volume {number} is {state}, not Connected"), "why")
        } else if !self.are_both_current(volume, peer) {
            let (own, theirs) = (view.disk, view.pdsk);
            let sentence = format!(
                "volume {number} is {own} here and {theirs} on {other}; a repair needs two UpToDate disks and no resize"
            );
            (StateRefusal::NoUpToDateDisk, sentence, "why")
        } else if !self.has_extension(peer) {
            let sentence = format!(
                "{other} runs DRBD or an older shimai and cannot repair online. Make the node with the right data Primary, \
                 then disconnect and connect: the resync copies the marked blocks from the Primary"
            );
            (StateRefusal::NotSupported, sentence, "differences")
        } else if (view.role, view.peer) == (Role::Primary, Role::Primary) {
            (StateRefusal::TwoPrimaries, "both nodes are Primary; a repair allows only one".to_owned(), "secondary")
        } else {
            return None;
        };
        Some(Refusal::state(code, sentence).next(format!("{next} {name}")))
    }

    /// Sends a step of the volume's job.
    pub(in crate::replica) fn send_repair_step(&mut self, volume: VolumeIndex, step: RepairStep) {
        if let Some(&Job { id, peer, .. }) = self.volumes[volume].verify.repair.job.as_ref() {
            self.send_extension(volume, peer, &Extension::Repair(id, step));
        }
    }

    pub(in crate::replica) fn on_repair_step(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        id: u64,
        step: RepairStep,
    ) {
        // A packet before this one may have ended the job.
        self.check_repair(volume);
        if self.volumes[volume].verify.repair.job.as_ref().is_none_or(|job| job.id != id) {
            let task = match step {
                RepairStep::Offer { keeps_undo } => Task::Target { keeps_undo },
                RepairStep::ListMarks { from: 0 } => Task::Source,
                // A late step of a job that has ended here.
                _ => return,
            };
            if let Some(refusal) = self.refusal_of_new_job(volume, peer) {
                return self.send_extension(volume, peer, &Extension::Repair(id, RepairStep::Failed(refusal.sentence)));
            }
            self.begin_job(volume, peer, id, task, None);
            if task != Task::Source {
                return;
            }
        }
        if self.take_repair_step(volume, peer, step).is_none() {
            self.lose_connection(peer, ConnectionState::ProtocolError, "received an unexpected repair packet");
        }
    }

    /// `None` if the step does not fit the job's stage or the volume's size.
    fn take_repair_step(&mut self, volume: VolumeIndex, peer: PeerIndex, step: RepairStep) -> Option<()> {
        let &Job { task, stage, run, .. } = self.volumes[volume].verify.repair.job.as_ref()?;
        match (step, stage, run) {
            (RepairStep::Failed(reason), ..) => {
                let reason = format!("{}: {reason}", self.peers[peer].settings.name);
                self.end_job(volume, Err(self.repair_failure(volume, &reason)));
            }
            (RepairStep::ListMarks { from }, Stage::Serving, None) => {
                let ranges: Vec<_> = self.marked_ranges(volume, peer, from).take(MARKS_MAX).collect();
                self.send_repair_step(volume, RepairStep::Marks { has_more: ranges.len() == MARKS_MAX, ranges });
            }
            (RepairStep::Marks { ranges, has_more }, Stage::Listing(from), None) => {
                self.on_marks(volume, peer, from, &ranges, has_more)?;
            }
            (RepairStep::Read(blocks), Stage::Serving, None) if blocks.end - blocks.start <= RUN_BLOCKS_MAX => {
                let range = self.sectors_of(volume, &blocks)?;
                self.begin_run(volume, peer, task, range);
            }
            (RepairStep::Data(payload), Stage::Copying(_), Some(run)) => self.on_repair_data(run, payload)?,
            (RepairStep::Release { is_repaired }, Stage::Serving, Some(run)) if self.is_run_with_peer(run) => {
                self.finish_run(run, is_repaired);
            }
            (RepairStep::Finished, Stage::Serving, None) => {
                self.send_repair_step(volume, RepairStep::Finished);
                self.end_job(volume, Ok(()));
            }
            (RepairStep::Finished, Stage::Finishing, None) => self.end_job(volume, Ok(())),
            _ => return None,
        }
        Some(())
    }

    /// The sectors of some blocks; `None` if they reach beyond the volume.
    fn sectors_of(&self, volume: VolumeIndex, blocks: &Range<u64>) -> Option<SectorRange> {
        (blocks.end <= self.blocks_of_volume(volume)).then(|| {
            let start = BlockIndex(blocks.start).sector();
            SectorRange {
                start,
                sectors: (blocks.end * BLOCK_SECTORS).min(self.volumes[volume].device_sectors) - start.0,
            }
        })
    }

    fn on_marks(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        from: u64,
        ranges: &[Range<u64>],
        has_more: bool,
    ) -> Option<()> {
        let before = self.bits_left(volume, peer);
        for blocks in ranges {
            self.set_bits(volume, peer, self.sectors_of(volume, blocks)?);
        }
        if self.bits_left(volume, peer) > before && self.difference_state(volume) == DifferenceState::None {
            self.note_difference(volume);
        }
        if has_more {
            let from = ranges.last().map(|last| last.end).filter(|end| *end > from)?;
            self.volumes[volume].verify.repair.job.as_mut()?.stage = Stage::Listing(from);
            self.send_repair_step(volume, RepairStep::ListMarks { from });
            return Some(());
        }
        let is_needed = self.bits_left(volume, peer) > 0 && self.volumes[volume].settings.split_brain_undo;
        // An interrupted repair has made the snapshot already; a new one would lack what that repair overwrote.
        let is_kept =
            self.difference_state(volume) == DifferenceState::Kept && self.volumes[volume].snapshots.live.is_some();
        let job = self.volumes[volume].verify.repair.job.as_mut()?;
        job.needs_snapshot = is_needed && job.task == Task::Target { keeps_undo: true };
        if job.needs_snapshot && !is_kept {
            job.stage = Stage::Saving;
            self.begin_online_snapshot(volume, peer, Online::Repair);
        } else {
            job.stage = Stage::Copying(0);
        }
        Some(())
    }

    /// The snapshot that the repair waited for is durable, or could not be made.
    pub(in crate::replica) fn on_repair_snapshot(&mut self, volume: VolumeIndex, result: Result<(), &str>) {
        let Some(job) = self.volumes[volume].verify.repair.job.as_mut().filter(|job| job.stage == Stage::Saving) else {
            return;
        };
        job.stage = Stage::Copying(0);
        match result {
            Ok(()) => self.update_disk_record(volume, |record| record.differences = DifferenceState::Kept),
            Err(reason) => {
                let reason = format!(
                    "cannot save the blocks that would be overwritten: {reason}. Nothing was changed. Make room in the \
                     state directory, or repeat with --no-undo"
                );
                self.fail_repair(volume, &reason);
            }
        }
    }

    /// Ends the job if the states no longer allow it.
    pub(in crate::replica) fn check_repair(&mut self, volume: VolumeIndex) {
        let Some(job) = self.volumes[volume].verify.repair.job.as_ref() else { return };
        if let Some(refusal) = self.obstacle_to_repair(volume, job.peer) {
            self.fail_repair(volume, &refusal.sentence);
        } else if job.needs_snapshot
            && matches!(job.stage, Stage::Copying(_))
            && self.volumes[volume].snapshots.live.is_none()
        {
            self.fail_repair(volume, "the snapshot of the overwritten blocks was removed");
        }
    }

    /// Called after each event: begins the target's next run.
    pub(in crate::replica) fn settle_repair(&mut self, volume: VolumeIndex) {
        self.check_repair(volume);
        let state = &self.volumes[volume].verify.repair;
        let Some(&Job { peer, task, stage: Stage::Copying(from), run: None, .. }) = state.job.as_ref() else { return };
        if !self.is_disk_record_durable(volume) {
            // After a crash the record must say that the snapshot exists, or the next resync would replace it.
            return;
        }
        let has_enough = task == Task::Inspect && state.samples.len() >= SAMPLES_MAX;
        let next = self.marked_ranges(volume, peer, from).next().filter(|_| !has_enough);
        let next = next.and_then(|marked| {
            let blocks = marked.start..marked.end.min(marked.start + RUN_BLOCKS_MAX);
            Some((if task == Task::Inspect { marked.end } else { blocks.end }, self.sectors_of(volume, &blocks)?))
        });
        if let Some(job) = self.volumes[volume].verify.repair.job.as_mut() {
            job.stage = next.map_or(Stage::Finishing, |(from, _)| Stage::Copying(from));
        }
        match next {
            Some((_, range)) => self.begin_run(volume, peer, task, range),
            None => self.send_repair_step(volume, RepairStep::Finished),
        }
    }

    fn begin_run(&mut self, volume: VolumeIndex, peer: PeerIndex, task: Task, range: SectorRange) {
        let run = self.hold_run(volume, peer, task, range);
        if let Some(job) = self.volumes[volume].verify.repair.job.as_mut() {
            job.run = Some(run);
        }
        self.out.needs_another_pass = true;
    }

    /// The job's run has ended; both copies have the same `repaired` sectors.
    pub(in crate::replica) fn on_run_finished(&mut self, volume: VolumeIndex, repaired: Option<SectorRange>) {
        let Some(job) = self.volumes[volume].verify.repair.job.as_mut() else { return };
        job.run = None;
        if let Some(range) = repaired {
            job.repaired_blocks += range.sectors.div_ceil(BLOCK_SECTORS);
            let peer = job.peer;
            self.clear_bits(volume, peer, range);
            // A backup of either copy may hold the other version.
            self.doubt_backups(volume, Some(range));
        }
    }

    fn repair_failure(&self, volume: VolumeIndex, reason: &str) -> Refusal {
        let (name, number) = (&self.settings.name, self.volumes[volume].settings.number);
        let sentence = format!("the repair of volume {number} stopped: {reason}");
        Refusal::configuration(ConfigurationRefusal::InvalidRequest, sentence).next(format!("why {name}"))
    }

    /// Ends the job on both nodes.
    pub(in crate::replica) fn fail_repair(&mut self, volume: VolumeIndex, reason: &str) {
        // A connection that is shaking hands is a new one, and knows nothing of the job.
        let job = self.volumes[volume].verify.repair.job.as_ref();
        if job.is_some_and(|job| self.view(volume, job.peer).conn >= ConnectionState::Connected) {
            self.send_repair_step(volume, RepairStep::Failed(reason.to_owned()));
        }
        self.end_job(volume, Err(self.repair_failure(volume, reason)));
    }

    fn end_job(&mut self, volume: VolumeIndex, result: Result<(), Refusal>) {
        let Some(job) = self.volumes[volume].verify.repair.job.take() else { return };
        if let Some(run) = job.run {
            self.abandon_run(run);
        }
        if job.repaired_blocks > 0 {
            self.volumes[volume].verify.repair.samples.clear();
            self.save_marks(volume);
            let (number, other) = (self.volumes[volume].settings.number, &self.peers[job.peer].settings.name);
            let kib = job.repaired_blocks * BLOCK_BYTES / 1024;
            let sentence = match job.task {
                Task::Source => format!("volume {number}: repair copied {kib} KiB to {other}"),
                _ => format!("volume {number}: repair copied {kib} KiB from {other}"),
            };
            self.log(LogLevel::Info, sentence);
        }
        if let Err(refusal) = &result {
            self.log(LogLevel::Warn, refusal.sentence.clone());
        }
        if let Some(id) = job.command {
            self.answer(id, result);
        }
        self.out.needs_another_pass = true;
    }
}

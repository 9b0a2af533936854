//! One run of blocks on its way through an online repair, ordered against the writes of applications.
//!
//! The target holds the range against its own writes from before it asks until it has written. The source reads behind every write
//! that precedes the request in the stream, and holds the range against all writes until the target releases it. So the contents are
//! never older than a write that either node has acknowledged, and no new mark can be set before the old one is cleared.

use bytes::Bytes;
use shimai_model::time::Instant;
use shimai_model::units::{Sector, SectorRange};
use shimai_wire::extension::RepairStep;

use super::RunKey;
use super::context::Context;
use super::differences::DifferenceSample;
use super::repair::{Repairer, Task};
use super::state::VerifyState;
use crate::action::{Area, DiskOperation};
use crate::disk::error::Attempt;
use crate::disk::io::Pending;
use crate::event::DiskError;
use crate::index::{PeerIndex, VolumeIndex};
use crate::request::conflicts::{Held, Kind};
use crate::volume::Owner;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The target waits for its own writes before it sends `Read`.
    Unsent,
    /// Waits for the peer's `Data` or `Release`, since then.
    AwaitingPeer(Instant),
    /// Waits for overlapping writes before it uses the disk.
    Due,
    OnDisk,
}

/// A held range of a repair or an inspection.
#[derive(Debug)]
pub(super) struct Run {
    volume: VolumeIndex,
    peer: PeerIndex,
    task: Task,
    range: SectorRange,
    held: Held,
    stage: Stage,
    /// The source's contents, at the target.
    payload: Bytes,
    /// The run's job has ended, but the disk or the ready queue still has its key.
    is_abandoned: bool,
}

impl Run {
    pub(super) fn awaits_peer(&self) -> bool {
        matches!(self.stage, Stage::AwaitingPeer(_))
    }
}

impl VerifyState {
    pub(crate) fn run_start(&self, key: RunKey) -> Sector {
        self.repair_runs[key].range.start
    }

    pub(crate) fn run_volume(&self, key: RunKey) -> VolumeIndex {
        self.repair_runs[key].volume
    }

    pub(crate) fn run_peer(&self, key: RunKey) -> PeerIndex {
        self.repair_runs[key].peer
    }

    /// Since when the run has waited for that peer.
    pub(crate) fn run_awaited_since(&self, key: RunKey, peer: PeerIndex) -> Option<Instant> {
        match self.repair_runs[key] {
            Run { stage: Stage::AwaitingPeer(since), peer: awaited, .. } if awaited == peer => Some(since),
            _ => None,
        }
    }
}

impl Repairer<'_> {
    /// Creates a run, which starts as soon as no write is in its way. Returns its key.
    pub(super) fn insert_run(&mut self, context: &mut Context<'_>, task: Task, range: SectorRange) -> RunKey {
        let (stage, kind) =
            if task == Task::Source { (Stage::Due, Kind::ResyncRead) } else { (Stage::Unsent, Kind::ResyncPending) };
        let key = self.runs.vacant_key();
        let (held, is_granted) = context.locks.hold(range, kind, Owner::Repair(key));
        let volume = context.disk.volume;
        let peer = context.peer;
        self.runs.insert(Run { volume, peer, task, range, held, stage, payload: Bytes::new(), is_abandoned: false });
        if is_granted {
            context.locks.make_ready(Owner::Repair(key));
        }
        key
    }

    /// Sends the run's request or starts its disk operation, once no write is in its way.
    pub(crate) fn continue_run(&mut self, context: &mut Context<'_>, key: RunKey) {
        let Run { task, range, stage, .. } = self.runs[key];
        // If this ends the job, it must find the run busy and leave it to be removed here.
        self.runs[key].stage = Stage::OnDisk;
        self.check(context);
        let run = &mut self.runs[key];
        if run.is_abandoned {
            self.remove_run(context, key);
        } else if stage == Stage::Unsent {
            run.stage = Stage::AwaitingPeer(context.out.now);
            let (first, end) = range.blocks_touched();
            self.send_step(context, RepairStep::Read(first.0..end.0));
        } else if let Task::Target { .. } = task {
            context.disk.counters.sectors_written += range.sectors;
            let offset = range.start.byte();
            let payload = std::mem::take(&mut run.payload);
            let operation = DiskOperation::Write { area: Area::Data, offset, payload, preflush: false, fua: true };
            context.disk.submit(context.out, context.snapshots, Pending::Repair(key), operation);
        } else {
            context.disk.read(context.out, Pending::Repair(key), range);
        }
    }

    /// Handles the source's contents. `None` if they were not requested.
    pub(super) fn on_data(&mut self, context: &mut Context<'_>, key: RunKey, payload: Bytes) -> Option<()> {
        let run = &mut self.runs[key];
        if !run.awaits_peer() || payload.len() as u64 != run.range.bytes() {
            return None;
        }
        (run.stage, run.payload) = (Stage::Due, payload);
        if context.locks.convert_to_write(run.held, Owner::Repair(key)) {
            self.continue_run(context, key);
        }
        Some(())
    }

    /// Handles the completion of a run's disk operation. A disk error ends the job, and is returned for `on-io-error`.
    pub(crate) fn on_disk(
        &mut self,
        context: &mut Context<'_>,
        key: RunKey,
        result: Result<Bytes, DiskError>,
    ) -> Result<(), (DiskError, Attempt)> {
        let Run { task, range, .. } = self.runs[key];
        let is_write = matches!(task, Task::Target { .. });
        match &result {
            Err(error) if !self.runs[key].is_abandoned => self.fail(context, &error.to_string()),
            _ => self.check(context),
        }
        let run = &mut self.runs[key];
        match result {
            Err(error) => {
                self.remove_run(context, key);
                return Err((error, if is_write { Attempt::write(true) } else { Attempt::Read }));
            }
            Ok(_) if run.is_abandoned => self.remove_run(context, key),
            Ok(contents) if task == Task::Source => {
                run.stage = Stage::AwaitingPeer(context.out.now);
                self.send_step(context, RepairStep::Data(contents));
            }
            Ok(contents) => {
                if !is_write {
                    self.state.add_sample(DifferenceSample::new(range.start.byte(), &contents, &run.payload));
                }
                self.send_step(context, RepairStep::Release { is_repaired: is_write });
                self.finish_run(context, key, is_write);
            }
        }
        Ok(())
    }

    pub(super) fn finish_run(&mut self, context: &mut Context<'_>, key: RunKey, is_repaired: bool) {
        self.on_run_finished(context, is_repaired.then_some(self.runs[key].range));
        self.remove_run(context, key);
    }

    /// Removes the run of a job that has ended, as soon as nothing refers to its key.
    pub(super) fn abandon_run(&mut self, context: &mut Context<'_>, key: RunKey) {
        if self.runs[key].stage == Stage::OnDisk || context.locks.is_ready(Owner::Repair(key)) {
            self.runs[key].is_abandoned = true;
        } else {
            self.remove_run(context, key);
        }
    }

    fn remove_run(&mut self, context: &mut Context<'_>, key: RunKey) {
        context.locks.release(self.runs.remove(key).held);
    }
}

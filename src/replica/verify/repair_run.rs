//! One run of blocks on its way through an online repair, ordered against the writes of applications.
//!
//! The target holds the range against its own writes from before it asks until it has written. The source reads behind every write
//! that precedes the request in the stream, and holds the range against all writes until the target releases it. So the contents are
//! never older than a write that either node has acknowledged, and no new mark can be set before the old one is cleared.

use bytes::Bytes;

use super::differences::DifferenceSample;
use super::repair::Task;
use crate::model::time::Instant;
use crate::model::units::SectorRange;
use crate::replica::Resource;
use crate::replica::action::{Area, DiskOperation};
use crate::replica::disk::error::Attempt;
use crate::replica::disk::io::Pending;
use crate::replica::event::DiskError;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::replica::request::conflicts::{Held, Kind};
use crate::replica::volume::Owner;
use crate::wire::extension::RepairStep;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The target waits for its own writes before it sends `Read`.
    Unasked,
    /// Waits for the peer's `Data` or `Release`, since then.
    WithPeer(Instant),
    /// Waits for overlapping writes before it uses the disk.
    Due,
    OnDisk,
}

/// A held range of a repair or an inspection.
#[derive(Debug)]
pub(in crate::replica) struct Run {
    volume: VolumeIndex,
    peer: PeerIndex,
    task: Task,
    range: SectorRange,
    held: Held,
    stage: Stage,
    /// The source's contents, at the target.
    payload: Bytes,
    /// Its job has ended, but the disk or the ready queue still has its key.
    is_abandoned: bool,
}

impl Resource {
    /// Creates a run, which starts as soon as no write is in its way. Returns its key.
    pub(in crate::replica) fn hold_run(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        task: Task,
        range: SectorRange,
    ) -> usize {
        let (stage, kind) =
            if task == Task::Source { (Stage::Due, Kind::ResyncRead) } else { (Stage::Unasked, Kind::ResyncPending) };
        let key = self.verify.repair_runs.vacant_key();
        let (held, is_free) = self.volumes[volume].conflicts.hold(range, kind, Owner::Repair(key));
        self.verify.repair_runs.insert(Run {
            volume,
            peer,
            task,
            range,
            held,
            stage,
            payload: Bytes::new(),
            is_abandoned: false,
        });
        if is_free {
            self.ready.push_back((volume, Owner::Repair(key)));
        }
        key
    }

    /// No write is in the run's way any more.
    pub(in crate::replica) fn continue_run(&mut self, key: usize) {
        let Run { volume, task, range, stage, .. } = self.verify.repair_runs[key];
        // If this ends the job, it must find the run busy and leave it to be removed here.
        self.verify.repair_runs[key].stage = Stage::OnDisk;
        self.check_repair(volume);
        let run = &mut self.verify.repair_runs[key];
        if run.is_abandoned {
            return self.remove_run(key);
        }
        if stage == Stage::Unasked {
            run.stage = Stage::WithPeer(self.out.now);
            let (first, end) = range.blocks_touched();
            return self.send_repair_step(volume, RepairStep::Read(first.0..end.0));
        }
        let (area, offset, counters) = (Area::Data, range.start.byte(), &mut self.volumes[volume].counters);
        let operation = if let Task::Target { .. } = task {
            counters.sectors_written += range.sectors;
            DiskOperation::Write { area, offset, payload: std::mem::take(&mut run.payload), preflush: false, fua: true }
        } else {
            counters.sectors_read += range.sectors;
            DiskOperation::Read { area, offset, bytes: range.bytes() }
        };
        self.disk_operation(volume, Pending::Repair(key), operation);
    }

    /// The source's contents have arrived. `None` if they were not asked for.
    pub(in crate::replica) fn on_repair_data(&mut self, key: usize, payload: Bytes) -> Option<()> {
        if !self.is_run_with_peer(key) || payload.len() as u64 != self.verify.repair_runs[key].range.bytes() {
            return None;
        }
        let run = &mut self.verify.repair_runs[key];
        (run.stage, run.payload) = (Stage::Due, payload);
        if self.volumes[run.volume].conflicts.turn(run.held, Owner::Repair(key)) {
            self.continue_run(key);
        }
        Some(())
    }

    pub(in crate::replica) fn on_repair_io(&mut self, key: usize, result: Result<Bytes, DiskError>) {
        let Run { volume, task, range, .. } = self.verify.repair_runs[key];
        let is_write = matches!(task, Task::Target { .. });
        match &result {
            Err(error) if !self.verify.repair_runs[key].is_abandoned => self.fail_repair(volume, &error.to_string()),
            _ => self.check_repair(volume),
        }
        let run = &mut self.verify.repair_runs[key];
        match result {
            Err(error) => {
                self.remove_run(key);
                self.on_data_error(volume, &error, if is_write { Attempt::write(true) } else { Attempt::Read });
            }
            Ok(_) if run.is_abandoned => self.remove_run(key),
            Ok(contents) if task == Task::Source => {
                run.stage = Stage::WithPeer(self.out.now);
                self.send_repair_step(volume, RepairStep::Data(contents));
            }
            Ok(contents) => {
                if !is_write {
                    self.volumes[volume].verify.repair.add_sample(DifferenceSample::new(
                        range.start.byte(),
                        &contents,
                        &run.payload,
                    ));
                }
                self.send_repair_step(volume, RepairStep::Release { is_repaired: is_write });
                self.finish_run(key, is_write);
            }
        }
    }

    pub(in crate::replica) fn finish_run(&mut self, key: usize, is_repaired: bool) {
        let Run { volume, range, .. } = self.verify.repair_runs[key];
        self.on_run_finished(volume, is_repaired.then_some(range));
        self.remove_run(key);
    }

    /// The run's job has ended.
    pub(in crate::replica) fn abandon_run(&mut self, key: usize) {
        let Run { volume, stage, .. } = self.verify.repair_runs[key];
        if stage == Stage::OnDisk || self.is_ready_to_run(volume, Owner::Repair(key)) {
            self.verify.repair_runs[key].is_abandoned = true;
        } else {
            self.remove_run(key);
        }
    }

    fn remove_run(&mut self, key: usize) {
        let run = self.verify.repair_runs.remove(key);
        self.release_interval(run.volume, run.held);
    }

    pub(in crate::replica) fn run_volume(&self, key: usize) -> VolumeIndex {
        self.verify.repair_runs[key].volume
    }

    pub(in crate::replica) fn is_run_with_peer(&self, key: usize) -> bool {
        matches!(self.verify.repair_runs[key].stage, Stage::WithPeer(_))
    }

    /// Since when the run has waited for that peer.
    pub(in crate::replica) fn run_awaited_since(&self, key: usize, peer: PeerIndex) -> Option<Instant> {
        match self.verify.repair_runs[key] {
            Run { stage: Stage::WithPeer(since), peer: awaited, .. } if awaited == peer => Some(since),
            _ => None,
        }
    }
}

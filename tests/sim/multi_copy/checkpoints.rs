//! Creates checkpoints on any copy while writes are running, and checks B1 of `crate::checkpoints`.

use shimai_model::ids::CheckpointId;
use shimai_model::state::DiskState;
use shimai_replica::event::Command;

use super::simulation::{HostId, NAMES, Simulation, host_of};

impl Simulation {
    fn checkpoints_on(&self, host: HostId) -> Vec<CheckpointId> {
        self.running(host).into_iter().flat_map(|replica| replica.resource.checkpoints(0).keys().copied()).collect()
    }

    /// Checks a host's checkpoints, and sometimes replaces one. Called after a disk completion.
    pub(super) fn exercise_checkpoints(&mut self, host: HostId) {
        let is_due =
            self.profile.makes_checkpoints && !self.ledger.is_corrupted && self.hosts[host].storage.is_available(0);
        let Some(replica) = self.running(host).filter(|it| is_due && it.disk(0) >= DiskState::Inconsistent) else {
            return;
        };
        let stamps = &self.hosts[host].storage.stamps[0];
        let missed = replica.resource.checkpoints(0).iter().find_map(|(id, changes)| {
            let image = &self.ledger.checkpoint_images[id.0 as usize];
            let mut changed =
                (0..stamps.len()).filter(|cell| stamps[*cell] != image[*cell]).map(|cell| self.profile.sector_of(cell));
            changed.find(|sector| !changes.covers(sector * 512..sector * 512 + 1))
        });
        if let Some(sector) = missed {
            return self.fail(
                "B1",
                format_args!("sector {sector} of {} has changed since a checkpoint, unmarked", NAMES[host]),
            );
        }
        if !self.clients.are_stopped && self.rng.chance(50) {
            if let [oldest, _, _, ..] = self.checkpoints_on(host)[..] {
                self.admin_command(host, Command::ForgetCheckpoint(oldest));
            }
            let id = CheckpointId(self.ledger.checkpoint_images.len() as u64);
            self.ledger.checkpoint_images.push(self.hosts[host].storage.stamps[0].clone());
            self.count("checkpoints");
            self.admin_command(host, Command::Checkpoint(id));
        }
    }

    /// True if every copy has the same checkpoints, as it must after the recovery.
    pub(super) fn copies_have_same_checkpoints(&self) -> bool {
        let copies = self.log.copies().into_iter().flat_map(|copies| copies.set.copies());
        let all: Vec<_> = copies.map(|(node, _)| self.checkpoints_on(host_of(node))).collect();
        all.windows(2).all(|pair| pair[0] == pair[1])
    }
}

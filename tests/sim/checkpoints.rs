//! Creates checkpoints on either node while writes are running. Invariant B1: a disk differs from the image of a
//! checkpoint that its node has only in blocks marked as changed. A run has not recovered (L1) until both nodes have
//! the same checkpoints.

use std::collections::BTreeMap;

use bytes::Bytes;
use shimai_model::ids::CheckpointId;
use shimai_replica::event::{Command, Event};

use crate::contents::{BLOCK, Contents};
use crate::profile::name;
use crate::simulation::Simulation;

#[derive(Default)]
pub(crate) struct Checkpoints {
    /// For each checkpoint, the node that created it and the contents of its volumes at that time.
    images: BTreeMap<CheckpointId, (usize, Vec<Contents>)>,
    /// The saved checkpoint data of closed disks, by node and volume.
    pub(crate) saved: BTreeMap<(usize, usize), Bytes>,
}

impl Checkpoints {
    /// Zeroes a range in all images, when the simulator zeroes it on the disks without the state machines knowing.
    pub(crate) fn blank(&mut self, volume: usize, (start, end): (u64, u64)) {
        self.images.values_mut().for_each(|(_, images)| images[volume].zero(start, end - start));
    }
}

impl Simulation {
    fn checkpoints_of(&self, node: usize, volume: usize) -> Vec<CheckpointId> {
        let process = self.nodes[node].process.iter();
        process.flat_map(|process| process.resource.checkpoints(volume).keys().copied()).collect()
    }

    /// True if a node's disks have no I/O in flight, and the node is not paused, so it has received all completions.
    fn is_disk_idle(&self, node: usize) -> bool {
        !self.is_paused(node) && self.nodes[node].disks.iter().all(|disk| disk.is_idle())
    }

    /// Randomly checks, creates and deletes checkpoints. Called after a disk completion, when other I/O is likely to be
    /// in flight.
    pub(crate) fn exercise_checkpoints(&mut self) {
        if !self.profile.makes_checkpoints || !self.rng.operator.chance(100) {
            return;
        }
        let node = self.rng.operator.below(2) as usize;
        self.check_checkpoints(node);
        let known = self.checkpoints_of(node, 0);
        if self.is_recovering || !self.is_disk_idle(node) {
            return;
        }
        if known.len() > 2 {
            let id = *self.rng.operator.pick(&known);
            self.command(node, Command::ForgetCheckpoint(id));
        }
        let id = CheckpointId(self.checkpoints.images.len() as u64);
        let views = self.nodes[node].disks[..self.volumes()].iter().map(|disk| disk.view.clone()).collect();
        self.checkpoints.images.insert(id, (node, views));
        self.command(node, Command::Checkpoint(id));
    }

    /// Gives a node its saved checkpoint data before an attach.
    pub(crate) fn restore_checkpoints(&mut self, node: usize, volume: usize) {
        if self.profile.makes_checkpoints {
            let kept = self.checkpoints.saved.remove(&(node, volume));
            self.deliver(node, Event::CheckpointsFound { volume, kept });
        }
    }

    pub(crate) fn check_checkpoints(&mut self, node: usize) {
        if self.invariants.has_no_good_copy || !self.is_disk_idle(node) {
            return;
        }
        for volume in 0..self.volumes() {
            for id in self.checkpoints_of(node, volume) {
                let host = &self.nodes[node];
                let (creator, images) = &self.checkpoints.images[&id];
                let changes =
                    &host.process.as_ref().expect("a node with checkpoints is running").resource.checkpoints(volume)
                        [&id];
                let differing =
                    host.disks[volume].view.differing_blocks(&images[volume], self.layouts[volume].usable_sectors);
                let missed =
                    differing.into_iter().find(|block| !changes.covers(block * BLOCK * 512..block * BLOCK * 512 + 1));
                self.count(if *creator == node { "checks: own checkpoint" } else { "checks: the peer's checkpoint" });
                if let Some(block) = missed {
                    self.fail(
                        "B1",
                        format!("block {block} of {} has changed since {id} but is not marked", name(node)),
                    );
                }
            }
        }
    }

    pub(crate) fn have_same_checkpoints(&self) -> bool {
        (0..self.volumes()).all(|volume| self.checkpoints_of(0, volume) == self.checkpoints_of(1, volume))
    }
}

#[test]
fn fetched_checkpoint_includes_writes_refused_by_another_primary() {
    use crate::profile::{FIRST_WITH_EXTENSIONS, Profile};
    for number in [5857, 5917, 197_132_291] {
        let failure = crate::runner::run(Profile::from_seed(FIRST_WITH_EXTENSIONS + number), false).failure;
        assert!(failure.is_none(), "{number}: {failure:?}");
    }
}

//! Performs the checks that the catalog asks for before a disk is deleted, like `daemon::storage::volumes::removal`.

use shimai_cluster::catalog::{self, Disk, RemovalCheck, RemovalFindings};
use shimai_cluster::state::ClusterState;
use shimai_model::destruction::{Proof, Reading, permit};
use shimai_model::state::DiskState;

use crate::multi_copy::simulation::{HostId, NAMES, Simulation, host_of};

impl Simulation {
    /// Returns `None` until the disk is gone.
    pub(super) fn continue_removal(&mut self, host: HostId, disk: &Disk) -> Option<()> {
        let state = self.current_state(host)?;
        let own = &self.hosts[host];
        if self.is_running(host) && own.pool.selected == Some(disk.id) && own.definition.has_copy(NAMES[host]) {
            return None;
        }
        if !own.tasks.volume.permits.contains_key(&disk.id) {
            permit((), self.gather_proof(host, &state, disk)?).ok()?;
            let at = self.now + self.rng.below(self.profile.operations.removal_delay);
            self.hosts[host].tasks.volume.permits.insert(disk.id, (state.clone(), at));
        }
        let permits = &mut self.hosts[host].tasks.volume.permits;
        let (before, _) = (permits[&disk.id].1 <= self.now).then(|| permits.remove(&disk.id))??;
        if !catalog::is_proof_current(&before, &state, disk) {
            self.count("proofs that have expired");
            return None;
        }
        self.check_removal(host, disk);
        self.remove_disk(host, disk.id);
        Some(())
    }

    fn gather_proof(&mut self, host: HostId, state: &ClusterState, disk: &Disk) -> Option<Proof> {
        let mut found = RemovalFindings::default();
        loop {
            match found.next_check(state, NAMES[host], disk) {
                RemovalCheck::Exists => found.exists = Some(self.disk(host, disk.id).is_some()),
                RemovalCheck::IsInconsistent => unreachable!("no run with operations forces a grant"),
                RemovalCheck::HasBadBlocks { nodes, .. } => {
                    let has_disk = |it| self.running(it).is_some_and(|replica| replica.disk(0) > DiskState::Failed);
                    if !nodes.into_iter().map(host_of).all(|it| self.can_call(host, it) && has_disk(it)) {
                        return None;
                    }
                    found.has_bad_blocks = Some(false);
                }
                RemovalCheck::ReadCopy { node, .. } => {
                    self.count("copies read before a removal");
                    let is_readable = !self.hosts[host_of(node)].storage.devices[0].dead;
                    found.copies.insert(node.into(), is_readable.then_some(true));
                }
                RemovalCheck::ReadPart { part, .. } => {
                    self.count("snapshots read before a removal");
                    found.parts.insert(part, self.read_part(host, part).map_or(Reading::Unread, |_| Reading::Intact));
                }
                RemovalCheck::Done { proof, .. } => return Some(proof),
            }
        }
    }
}

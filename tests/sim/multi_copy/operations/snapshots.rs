//! What `daemon::storage::snapshots` records in the catalog. The capture itself is modelled: it is an instant image of the
//! holder's disk, from which each node builds its part.

use shimai_cluster::catalog::{self, Capture, DiskId, PartPresence, Snapshot, SnapshotState};
use shimai_cluster::state::ClusterState;
use shimai_model::state::{DiskState, Role};

use super::commands::{Command, Invocation};
use super::invariants::is_finished;
use super::pool::NewDisk;
use crate::multi_copy::ledger::Stamp;
use crate::multi_copy::simulation::{HostId, NAMES, Simulation};

impl Simulation {
    pub(super) fn continue_snapshots(&mut self, host: HostId, state: &ClusterState) {
        let (node, Some(volume)) = (NAMES[host], self.volume_in(state)) else { return };
        for (name, snapshot) in &volume.snapshots {
            self.continue_clone(host, state, name, snapshot);
            let id = snapshot.id;
            match &snapshot.state {
                SnapshotState::Requested if catalog::holder(state, self.resource) == Some(node) => {
                    self.update_volume(host, move |edit, name| drop(catalog::begin_snapshot(edit, name, id, node)));
                }
                SnapshotState::Taking { node: own, incarnation }
                    if own == node && state.start_of(node) == Some(*incarnation) =>
                {
                    let outcome = self.capture(host, id).ok_or_else(|| "the node does not serve the volume".to_owned());
                    self.update_volume(host, move |edit, name| catalog::record_capture(edit, name, id, node, &outcome));
                }
                SnapshotState::Taken => self.store_part(host, state, snapshot),
                _ => {}
            }
        }
        let own = volume.snapshots.values().flat_map(Snapshot::disks).filter(|(on, _)| *on == node);
        let presence: PartPresence = own.map(|(_, disk)| (disk.id, self.disk(host, disk.id).is_some())).collect();
        if self.hosts[host].tasks.proposals.is_empty()
            && !catalog::due_part_changes(state, self.resource, node, &presence).is_empty()
        {
            self.update_volume(host, move |edit, name| catalog::change_parts(edit, name, node, &presence));
        }
    }

    /// Creates the clone for which this daemon has requested a temporary snapshot, and deletes the snapshot afterwards.
    fn continue_clone(&mut self, host: HostId, state: &ClusterState, name: &str, snapshot: &Snapshot) {
        let own = snapshot.for_clone.as_ref().filter(|it| it.incarnation == state.start_of(NAMES[host]));
        let Some(clone) = own.filter(|_| is_finished(snapshot)) else { return };
        let name = name.to_owned();
        if self.hosts[host].tasks.volume.cloned.insert(snapshot.id) {
            self.with_resource(&clone.name, |sim| {
                let invocation = Invocation { snapshot: name, ..sim.draw_arguments(Command::CloneSnapshot) };
                sim.submit_command(host, invocation);
            });
        } else if !state.catalog.volumes.contains_key(&clone.name) {
            self.update_volume(host, move |edit, volume| drop(catalog::delete_snapshot(edit, volume, &name)));
        }
    }

    fn capture(&mut self, host: HostId, snapshot: u64) -> Option<Capture> {
        let replica =
            self.running(host).filter(|it| it.resource.role() == Role::Primary && it.disk(0) == DiskState::UpToDate)?;
        let epoch = replica.permit.as_ref()?.epoch;
        self.history.images.insert(snapshot, self.hosts[host].storage.stamps[0].clone());
        Some(Capture { epoch, ..Capture::default() })
    }

    /// Builds the node's part of a snapshot that is taken, from the capture or from another node's part.
    fn store_part(&mut self, host: HostId, state: &ClusterState, snapshot: &Snapshot) {
        let node = NAMES[host];
        let new = |stamps| NewDisk { size: snapshot.size, stamps, ..NewDisk::default() };
        if let Some(part) = snapshot.parts.get(node).filter(|it| !it.is_ready && it.incarnation == state.start_of(node))
        {
            let id = part.disk.id;
            let new = new(self.history.images[&snapshot.id].clone());
            let outcome = if self.does_pool_fail() {
                Err("the pool is full".into())
            } else {
                Ok(self.build_disk(host, id, &new))
            };
            self.update_volume(host, move |edit, name| catalog::record_part(edit, name, id, &outcome));
        } else if let Some(id) = snapshot.incoming.get(node).map(|disk| disk.id)
            && let Some(stamps) = snapshot.parts.values().find_map(|part| self.read_part(host, part.disk.id))
        {
            self.count("snapshots transferred");
            let path = self.build_disk(host, id, &new(stamps));
            self.update_volume(host, move |edit, name| catalog::record_transfer(edit, name, node, id, &path));
        }
    }

    /// The contents of a disk on a node that `host` can reach.
    pub(super) fn read_part(&self, host: HostId, id: DiskId) -> Option<Vec<Stamp>> {
        let mut reachable = (0..self.hosts.len()).filter(|other| self.can_call(host, *other));
        reachable.find_map(|other| self.disk(other, id)).map(|disk| disk.stamps[0].clone())
    }
}

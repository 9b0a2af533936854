//! What `daemon::storage::snapshots` records in the catalog. The capture itself is modelled: it is an instant image of the
//! holder's disk, from which each node builds its part.

use shimai_cluster::catalog::{self, Capture, DiskId, PartPresence, Snapshot, SnapshotState};
use shimai_cluster::state::ClusterState;
use shimai_model::build;
use shimai_model::state::{DiskState, Role};

use super::pool::NewDisk;
use super::volume_in;
use crate::multi_copy::ledger::Stamp;
use crate::multi_copy::simulation::{HostId, NAMES, RESOURCE, Simulation};

impl Simulation {
    pub(super) fn continue_snapshots(&mut self, host: HostId, state: &ClusterState) {
        let (node, Some(volume)) = (NAMES[host], volume_in(state)) else { return };
        for snapshot in volume.snapshots.values() {
            let id = snapshot.id;
            match &snapshot.state {
                SnapshotState::Requested if catalog::holder(state, RESOURCE) == Some(node) => {
                    self.update_catalog(host, move |edit| drop(catalog::begin_snapshot(edit, RESOURCE, id, node)));
                }
                SnapshotState::Taking { node: own, incarnation }
                    if own == node && state.start_of(node) == Some(*incarnation) =>
                {
                    let outcome = self.capture(host, id).ok_or_else(|| "the node does not serve the volume".to_owned());
                    self.update_catalog(host, move |edit| catalog::record_capture(edit, RESOURCE, id, node, &outcome));
                }
                SnapshotState::Taken => self.store_part(host, state, snapshot),
                _ => {}
            }
        }
        let own = volume.snapshots.values().flat_map(Snapshot::disks).filter(|(on, _)| *on == node);
        let presence: PartPresence = own.map(|(_, disk)| (disk.id, self.disk(host, disk.id).is_some())).collect();
        if self.hosts[host].tasks.proposals.is_empty()
            && !catalog::due_part_changes(state, RESOURCE, node, &presence).is_empty()
        {
            self.update_catalog(host, move |edit| catalog::change_parts(edit, RESOURCE, node, &presence));
        }
    }

    fn capture(&mut self, host: HostId, snapshot: u64) -> Option<Capture> {
        let replica =
            self.running(host).filter(|it| it.resource.role() == Role::Primary && it.disk(0) == DiskState::UpToDate)?;
        let epoch = replica.permit.as_ref()?.epoch;
        self.history.images.insert(snapshot, self.hosts[host].storage.stamps[0].clone());
        Some(build!(Capture { epoch }))
    }

    /// Builds the node's part of a snapshot that is taken, from the capture or from another node's part.
    fn store_part(&mut self, host: HostId, state: &ClusterState, snapshot: &Snapshot) {
        let (node, new) = (NAMES[host], |stamps| NewDisk { size: snapshot.size, stamps, ..NewDisk::default() });
        if let Some(part) = snapshot.parts.get(node).filter(|it| !it.is_ready && it.incarnation == state.start_of(node))
        {
            let (id, new) = (part.disk.id, new(self.history.images[&snapshot.id].clone()));
            let outcome = if self.does_pool_fail() {
                Err("the pool is full".into())
            } else {
                Ok(self.build_disk(host, id, &new))
            };
            self.update_catalog(host, move |edit| catalog::record_part(edit, RESOURCE, id, &outcome));
        } else if let Some(id) = snapshot.incoming.get(node).map(|disk| disk.id)
            && let Some(stamps) = snapshot.parts.values().find_map(|part| self.read_part(host, part.disk.id))
        {
            self.count("snapshots transferred");
            let path = self.build_disk(host, id, &new(stamps));
            self.update_catalog(host, move |edit| catalog::record_transfer(edit, RESOURCE, node, id, &path));
        }
    }

    /// The contents of a disk on a node that `host` can reach.
    pub(super) fn read_part(&self, host: HostId, id: DiskId) -> Option<Vec<Stamp>> {
        let mut reachable = (0..self.hosts.len()).filter(|other| self.can_call(host, *other));
        reachable.find_map(|other| self.disk(other, id)).map(|disk| disk.stamps[0].clone())
    }
}

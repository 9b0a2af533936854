//! Keeps the NBD exports `VOLUME@SNAPSHOT` of the running resources equal to this node's ready parts.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use shimai_cluster::catalog::{Disk, DiskId, Snapshot};
use shimai_cluster::state::ClusterState;
use shimai_engine::{SnapshotExport, SnapshotRequest};
use shimai_io::task::spawn;
use tokio::sync::oneshot;

use super::{SnapshotError, blocking, caught_up};
use crate::resources::running::RunningResource;
use crate::storage::node::Node;
use crate::storage::pools::PoolStorage;

/// The parts that were last exported, and the running resource that got them, by volume.
#[derive(Default)]
pub(crate) struct Exported(BTreeMap<String, (Weak<RunningResource>, Vec<DiskId>)>);

impl Exported {
    /// Starts an update of a volume's exports, if its ready parts have changed or its resource has restarted.
    pub(crate) fn refresh(&mut self, node: &Arc<Node>, state: &ClusterState, name: &str) {
        let previous = self.0.remove(name);
        let Some(running) = node.find(name).as_ref().map(Arc::downgrade) else { return };
        let disks: Vec<DiskId> = ready_parts(state, name, node.name()).map(|(.., disk)| disk.id).collect();
        if disks != previous.filter(|(known, _)| known.ptr_eq(&running)).unwrap_or_default().1 {
            let node = Arc::clone(node);
            let name = name.to_owned();
            let version = state.catalog.version;
            // It fails only if the resource or the manager has stopped.
            spawn(async move { update(&node, &name, version).await });
        }
        if !disks.is_empty() {
            self.0.insert(name.to_owned(), (running, disks));
        }
    }
}

/// Exports the ready parts of a volume, and returns their URIs by snapshot name.
pub(super) async fn update(
    node: &Arc<Node>,
    volume: &str,
    version: u64,
) -> Result<BTreeMap<String, String>, SnapshotError> {
    let (manager, state) = caught_up(node, version).await?;
    let disks: Vec<Disk> = ready_parts(&state, volume, node.name()).map(|(.., disk)| disk.clone()).collect();
    for disk in disks {
        if let Err(reason) = activate(node, &state, disk).await {
            tracing::warn!(resource = volume, "cannot activate a snapshot: {reason}");
        }
    }
    let running = node.find(volume).ok_or(SnapshotError::NotRunning)?;
    let (sender, uris) = oneshot::channel();
    {
        // Reading the state and sending under one lock keeps an older list from overtaking a newer one.
        let _turn = node.snapshots.export_turn.lock();
        let state = manager.upgrade().ok_or(SnapshotError::ManagerStopped)?.consensus().latest();
        let export = |(name, snapshot, disk): (&String, &Snapshot, &Disk)| SnapshotExport {
            id: disk.id.0,
            name: name.clone(),
            path: disk.path.clone().into(),
            bytes: snapshot.size,
            healer: super::healing::healer(node, disk, snapshot.size),
        };
        let exports = ready_parts(&state, volume, node.name()).map(export).collect();
        let request = SnapshotRequest::Export(exports, Box::new(move |uris| drop(sender.send(uris))));
        running.request_snapshot(request)?;
    }
    uris.await.map_err(|_| SnapshotError::NotRunning)
}

/// Makes the device of a part available. It may have been deactivated while the resource was stopped.
async fn activate(node: &Node, state: &ClusterState, disk: Disk) -> Result<(), SnapshotError> {
    let Some(pool) = disk.pool.as_deref() else { return Ok(()) };
    let pool = PoolStorage::open(node.state_dir(), &state.catalog, pool)?;
    blocking(move || pool.activate(&disk)).await
}

pub(super) fn ready_parts<'a>(
    state: &'a ClusterState,
    volume: &str,
    node: &'a str,
) -> impl Iterator<Item = (&'a String, &'a Snapshot, &'a Disk)> + use<'a> {
    let snapshots = state.catalog.volumes.get(volume).into_iter().flat_map(|volume| &volume.snapshots);
    snapshots.filter_map(move |(name, snapshot)| {
        snapshot.parts.get(node).filter(|part| part.is_ready).map(|part| (name, snapshot, &part.disk))
    })
}

//! Keeps the NBD exports `VOLUME@SNAPSHOT` of the running resources equal to this node's ready parts.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use shimai_cluster::catalog::{Disk, DiskId, Snapshot};
use shimai_cluster::state::ClusterState;
use shimai_engine::{SnapshotExport, SnapshotRequest};
use shimai_io::task::spawn;
use shimai_io::watched::WatchReceiver;
use shimai_manager::Manager;
use tokio::sync::oneshot;

use super::{SnapshotError, blocking, caught_up, lock};
use crate::resources::running::RunningResource;
use crate::storage::node::Node;
use crate::storage::pools::PoolStorage;

/// Updates the exports after each change of the catalog and each start of a resource, until the manager ends.
pub(super) async fn run(node: &Weak<Node>, manager: &Weak<Manager>) {
    let Some(mut states) = manager.upgrade().map(|manager| manager.consensus().state()) else { return };
    let mut exported: BTreeMap<String, (Weak<RunningResource>, Vec<DiskId>)> = BTreeMap::new();
    while let Some(node) = node.upgrade() {
        let state = states.current_and_update();
        let version = state.catalog().version;
        let previous = std::mem::take(&mut exported);
        for name in node.names() {
            let running = node.find(&name).as_ref().map(Arc::downgrade).unwrap_or_default();
            let disks: Vec<DiskId> = ready_parts(&state, &name, node.name()).map(|(.., disk)| disk.id).collect();
            let before = previous.get(&name).filter(|(known, _)| known.ptr_eq(&running)).map(|(_, disks)| &disks[..]);
            if disks != before.unwrap_or_default() {
                let (node, name) = (Arc::clone(&node), name.clone());
                // It fails only if the resource or the manager has stopped.
                spawn(async move { update(&node, &name, version).await });
            }
            exported.insert(name, (running, disks));
        }
        let changed = async { states.wait_for(|state| state.catalog().version != version).await.is_ok() };
        tokio::select! {
            is_running = changed => if !is_running { return },
            () = node.resource_started.notified() => {}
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
        let _turn = lock(&node.snapshots.export_turn);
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
    let pool = PoolStorage::open(node.state_dir(), state.catalog(), pool)?;
    blocking(move || pool.activate(&disk)).await
}

pub(super) fn ready_parts<'a>(
    state: &'a ClusterState,
    volume: &str,
    node: &'a str,
) -> impl Iterator<Item = (&'a String, &'a Snapshot, &'a Disk)> + use<'a> {
    let snapshots = state.catalog().volumes.get(volume).into_iter().flat_map(|volume| &volume.snapshots);
    snapshots.filter_map(move |(name, snapshot)| {
        snapshot.parts.get(node).filter(|part| part.is_ready).map(|part| (name, snapshot, &part.disk))
    })
}

//! Checks a snapshot before a disk is built from it, if the build itself would not find every intact block.
//!
//! A build heals only from the online parts. A block that is bad in the new disk stays bad, even if the snapshot heals later.

use shimai_cluster::catalog::{self, OperationKind, Source, Tombstone};
use shimai_cluster::state::ClusterState;
use shimai_io::watched::Watched;

use super::VolumeError;
use super::reconciler::VolumeTask;
use crate::storage::probe::node_list;
use crate::storage::snapshots::PartCheck;

/// Heals the source from its spare disks. Fails an unforced rollback that would lack a block which an offline node, or one
/// with a failed disk, may have.
pub(super) async fn heal_source(task: &VolumeTask, state: &ClusterState, source: &Source) -> Result<(), VolumeError> {
    let (Source::Snapshot { disk, .. } | Source::RemoteSnapshot { disk, .. }) = source else { return Ok(()) };
    let found = state.catalog().volumes.iter().filter(|(_, it)| it.has_checksums()).find_map(|(name, volume)| {
        volume.snapshots.iter().find_map(|(snapshot, record)| {
            Some((name, snapshot, record, record.parts.iter().find(|(_, part)| part.disk.id == disk.id)?.0))
        })
    });
    let operation = |state: &ClusterState| {
        state.catalog().volumes.get(&task.name)?.operation.as_ref().map(|it| (it.id, it.needs_no_clients))
    };
    let Some(((name, snapshot, record, node), (_, is_unforced))) = found.zip(operation(state)) else { return Ok(()) };
    let (online, offline): (Vec<&Tombstone>, Vec<_>) =
        catalog::spare_disks(state.catalog(), record).into_iter().partition(|it| catalog::is_online(state, &it.node));
    let holders = record.parts.keys().chain(offline.iter().map(|it| &it.node));
    let nodes = node_list(holders.filter(|node| is_unforced && !catalog::is_online(state, node)));
    let failed = node_list(record.parts.keys().filter(|node| is_unforced && gets_no_disk(state, &task.name, node)));
    if online.is_empty() && nodes.is_empty() && failed.is_empty() {
        return Ok(());
    }
    let spares = online.iter().map(|it| (it.node.clone(), it.disk.id)).collect();
    let check = PartCheck { volume: name.clone(), snapshot: snapshot.clone(), part: disk.id, spares };
    let states = task.manager()?.consensus().state();
    let is_wanted = || operation(&states.current()) == operation(state);
    match check.run(&task.manager, node, &is_wanted).await {
        Ok(Some(damage)) if damage.blocks > 0 && !nodes.is_empty() => {
            Err(VolumeError::SourceDamaged { snapshot: snapshot.clone(), nodes })
        }
        Ok(Some(damage)) if damage.blocks > 0 && !failed.is_empty() => {
            Err(VolumeError::SourceDamagedBesideFailedDisk { snapshot: snapshot.clone(), nodes: failed })
        }
        // The build reports a part that it cannot read, and the end of its operation.
        _ => Ok(()),
    }
}

/// Whether the operation of the volume `name` builds only one disk from a snapshot that has further parts. No other copy
/// could heal that disk later, so the build must read it while those parts can.
pub(super) fn is_only_built_copy(state: &ClusterState, name: &str, source: &Source) -> bool {
    let Source::Snapshot { disk, .. } = source else { return false };
    let volumes = &state.catalog().volumes;
    let Some(operation) = volumes.get(name).and_then(|volume| volume.operation.as_ref()) else { return false };
    let mut snapshots = volumes.get(&disk.volume).into_iter().flat_map(|volume| volume.snapshots.values());
    let Some(snapshot) = snapshots.find(|it| it.parts.values().any(|part| part.disk.id == disk.id)) else {
        return false;
    };
    // For an offline node, `heal_source` reads the source of a rollback. A clone's read puts the damage into the health.
    let is_clone = operation.kind == OperationKind::Create;
    let parts = snapshot.parts.keys().filter(|node| is_clone || catalog::is_online(state, node)).count();
    parts > 1 && operation.nodes.values().filter(|it| matches!(it.source, Source::Snapshot { .. })).count() == 1
}

/// Whether the volume's operation builds no disk for the copy on an online node, because that copy has failed.
fn gets_no_disk(state: &ClusterState, name: &str, node: &str) -> bool {
    let volume = state.catalog().volumes.get(name).filter(|volume| volume.copies.contains_key(node));
    volume.and_then(|volume| volume.operation.as_ref()?.nodes.get(node)).is_some_and(|it| it.new_disk.is_none())
}

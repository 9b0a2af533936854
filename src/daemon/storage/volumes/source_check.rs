//! Checks a snapshot before a disk is built from it, if the build itself would not find every intact block.
//!
//! A build heals only from the online parts. A block that is bad in the new disk stays bad, even if the snapshot heals later.

use std::collections::BTreeSet;

use shimai_cluster::catalog::{self, DiskId, OperationKind, Snapshot, Source, Volume};
use shimai_cluster::state::ClusterState;
use shimai_io::watched::Watched;

use super::VolumeError;
use super::reconciler::VolumeTask;
use crate::storage::probe::node_list;
use crate::storage::snapshots::{PartCheck, TransferError};

/// The snapshot from which a disk is built.
struct Origin<'a> {
    name: &'a String,
    volume: &'a Volume,
    snapshot: &'a String,
    record: &'a Snapshot,
}

impl<'a> Origin<'a> {
    /// Returns `None` without checksums, because no block can then be known to be damaged or intact.
    fn of(state: &'a ClusterState, part: DiskId) -> Option<Self> {
        state.catalog.volumes.iter().filter(|(_, it)| it.has_checksums()).find_map(|(name, volume)| {
            let has_part = |record: &Snapshot| record.parts.values().any(|it| it.disk.id == part);
            let (snapshot, record) = volume.snapshots.iter().find(|(_, record)| has_part(record))?;
            Some(Self { name, volume, snapshot, record })
        })
    }

    /// The disks besides the parts that may have the snapshot's blocks, each after its node.
    fn spares(&self, state: &'a ClusterState) -> Vec<(&'a String, DiskId)> {
        let discarded = catalog::spare_disks(&state.catalog, self.record).into_iter().map(|it| (&it.node, it.disk.id));
        // An only part cannot heal from another, but a copy that has missed the snapshot has the blocks that have not changed.
        let has_missed = |node: &String| self.record.parts.len() == 1 && !self.record.parts.contains_key(node);
        let copies = self.volume.copies.iter().filter(|(node, copy)| has_missed(node) && !copy.disk.is_unbuilt());
        discarded.chain(copies.map(|(node, copy)| (node, copy.disk.id))).collect()
    }
}

/// Whether the operation of the volume `name` must fail for a damaged block that an absent node may have intact.
pub(super) fn is_unforced(state: &ClusterState, name: &str) -> bool {
    let operation = state.catalog.volumes.get(name).and_then(|volume| volume.operation.as_ref());
    operation.is_some_and(|operation| operation.needs_no_clients)
}

/// Heals the source from its spare disks. Fails an unforced rollback or clone that would lack a block which an offline node, or
/// one with a failed disk, may have.
pub(super) async fn heal_source(task: &VolumeTask, state: &ClusterState, source: &Source) -> Result<(), VolumeError> {
    let (Source::Snapshot { disk, .. } | Source::RemoteSnapshot { disk, .. }) = source else { return Ok(()) };
    let Some(origin) = Origin::of(state, disk.id) else { return Ok(()) };
    let mut spares = origin.spares(state);
    let mut holders = BTreeSet::from_iter(origin.record.parts.keys().chain(spares.iter().map(|(node, _)| *node)));
    if !is_unforced(state, &task.name) {
        holders.clear();
    }
    let offline = node_list(holders.iter().copied().filter(|node| !catalog::is_online(state, node)));
    let has_failed =
        |node: &&String| gets_no_disk(state, &task.name, node) || catalog::has_lost_disk(state, origin.name, node);
    let failed = node_list(holders.iter().copied().filter(has_failed));
    // A pool that has failed may hang.
    spares.retain(|(node, disk)| {
        let is_copy = origin.volume.copies.get(*node).is_some_and(|copy| copy.disk.id == *disk);
        catalog::is_online(state, node) && !(is_copy && has_failed(node))
    });
    if spares.is_empty() && offline.is_empty() && failed.is_empty() {
        return Ok(());
    }
    let spares = Vec::from_iter(spares.into_iter().map(|(node, disk)| (node.clone(), disk)));
    let snapshot = origin.snapshot.clone();
    match has_damage(task, state, &origin, disk.id, spares).await {
        Ok(false) => Ok(()),
        Ok(true) if !offline.is_empty() => Err(TransferError::IntactElsewhere { snapshot, nodes: offline }.into()),
        Ok(true) if !failed.is_empty() => Err(VolumeError::SourceDamagedBesideFailedDisk { snapshot, nodes: failed }),
        Err(error) if !offline.is_empty() || !failed.is_empty() => Err(error),
        // Every node that may have a block is there. The build reports a part that it cannot read.
        Ok(true) | Err(_) => Ok(()),
    }
}

/// Has the online parts checked and healed, beginning with `first`, until one could be read. Returns whether that stays damaged.
async fn has_damage(
    task: &VolumeTask,
    state: &ClusterState,
    origin: &Origin<'_>,
    first: DiskId,
    spares: Vec<(String, DiskId)>,
) -> Result<bool, VolumeError> {
    let operation = |state: &ClusterState| state.catalog.volumes.get(&task.name)?.operation.as_ref().map(|it| it.id);
    let states = task.manager()?.consensus().state();
    let is_wanted = || operation(&states.current()) == operation(state);
    let mut parts = Vec::from_iter(origin.record.parts.iter().filter(|(node, _)| catalog::is_online(state, node)));
    parts.sort_by_key(|(node, part)| (catalog::has_lost_disk(state, origin.name, node), part.disk.id != first));
    let mut check = PartCheck { volume: origin.name.clone(), snapshot: origin.snapshot.clone(), part: first, spares };
    let mut failure = VolumeError::Transfer(TransferError::NoSource);
    for (node, part) in parts {
        check.part = part.disk.id;
        match check.run(&task.manager, node, &is_wanted).await {
            // The build reports the end of its operation.
            Ok(damage) => return Ok(damage.is_some_and(|damage| damage.blocks > 0)),
            Err(why) => {
                failure = VolumeError::SourceUnread { snapshot: check.snapshot.clone(), why: Box::new(why) };
            }
        }
    }
    Err(failure)
}

/// Whether the operation of the volume `name` builds only one disk from a snapshot that has further parts. No other copy
/// could heal that disk later, so the build must read it while those parts can.
pub(super) fn is_only_built_copy(state: &ClusterState, name: &str, source: &Source) -> bool {
    let Source::Snapshot { disk, .. } = source else { return false };
    let volumes = &state.catalog.volumes;
    let Some(operation) = volumes.get(name).and_then(|volume| volume.operation.as_ref()) else { return false };
    let mut snapshots = volumes.get(&disk.volume).into_iter().flat_map(|volume| volume.snapshots.values());
    let Some(snapshot) = snapshots.find(|it| it.parts.values().any(|part| part.disk.id == disk.id)) else {
        return false;
    };
    // For an offline node, `heal_source` reads the source unless the operation is forced. A clone's read puts the damage into
    // the health.
    let is_clone = operation.kind == OperationKind::Create;
    let parts = snapshot.parts.keys().filter(|node| is_clone || catalog::is_online(state, node)).count();
    parts > 1 && operation.nodes.values().filter(|it| matches!(it.source, Source::Snapshot { .. })).count() == 1
}

/// Whether the volume's operation builds no disk for the copy on an online node, because that copy has failed.
fn gets_no_disk(state: &ClusterState, name: &str, node: &str) -> bool {
    let volume = state.catalog.volumes.get(name).filter(|volume| volume.copies.contains_key(node));
    volume.and_then(|volume| volume.operation.as_ref()?.nodes.get(node)).is_some_and(|it| it.new_disk.is_none())
}

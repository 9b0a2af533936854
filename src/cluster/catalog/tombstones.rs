//! Gives disks their tombstones, each with what takes the place of its data.
//!
//! A tombstone only makes a removal due. The disk's node deletes the disk when it has found the [`Successor`] readable and at
//! least as new.

use super::copy_set::{discarding_force, last_forced_epoch};
use super::{
    Catalog, Disk, DiskId, Edit, OldData, Snapshot, Tombstone, Volume, VolumeCopy, holder, is_asynchronous, is_in_sync,
    is_node,
};
use crate::state::ClusterState;

/// The start of the names of the snapshots that hold the data which a rollback has replaced.
pub(super) const ROLLBACK_PREFIX: &str = "before-rollback-";

/// Why a disk leaves the catalog.
pub(super) enum Cause {
    /// Its volume or snapshot is deleted.
    Deleted,
    /// It was never a copy with data, or a part of a finished snapshot.
    NeverUsed,
    /// Other copies continue the volume with this id. They had all its writes under the grant with this epoch.
    OtherCopies { volume: u64, epoch: u64 },
    /// The snapshots with these ids have its data on other disks.
    InSnapshots(Vec<u64>),
}

impl Cause {
    /// The cause for the copy on `node` of a volume that continues.
    pub(super) fn of_copy(
        state: &ClusterState,
        name: &str,
        volume: &Volume,
        (node, copy): (&str, &VolumeCopy),
    ) -> Self {
        if copy.disk.is_unbuilt() {
            return Self::NeverUsed;
        }
        let forced = discarding_force(state, name, node, copy).filter(|_| !is_in_sync(state, name, node));
        // The snapshot of a rollback lacks the writes that a forced grant has given up. A deleted volume needs none of them.
        if copy.backlog.old_data == Some(OldData::BeforeRollback) && (forced.is_none() || volume.has_only_snapshots) {
            // The backlog does not say which rollback the node has missed.
            let saved = volume.snapshots.iter().filter(|(name, _)| name.starts_with(ROLLBACK_PREFIX));
            return Self::InSnapshots(
                saved.filter(|(_, it)| !it.parts.contains_key(node)).map(|(_, it)| it.id).collect(),
            );
        }
        let epoch = match forced {
            Some(forced) => forced - 1,
            None => state.grants.record(name).map_or(0, |record| record.epoch),
        };
        Self::OtherCopies { volume: volume.id, epoch }
    }
}

impl Edit<'_> {
    /// Gives a tombstone to a disk that the caller has taken out of its record. An adopted disk is only forgotten.
    pub(super) fn retire(&mut self, node: &str, disk: Disk, cause: Cause) {
        let mut tombstone = Tombstone { node: node.into(), disk, ..Tombstone::default() };
        match cause {
            Cause::Deleted | Cause::NeverUsed => {}
            Cause::OtherCopies { volume, epoch } => (tombstone.copy_of, tombstone.epoch) = (Some(volume), Some(epoch)),
            Cause::InSnapshots(ids) => tombstone.snapshots = ids,
        }
        if tombstone.disk.pool.is_some() && is_node(self.state, node) {
            self.catalog.tombstones.insert(tombstone.disk.id, tombstone);
        }
    }

    /// Like [`retire`](Self::retire), for a copy of a volume that continues.
    pub(super) fn retire_copy(&mut self, name: &str, volume: &Volume, node: &str, copy: &VolumeCopy) {
        self.retire(node, copy.disk.clone(), Cause::of_copy(self.state, name, volume, (node, copy)));
    }

    /// Makes the snapshot `saved` the successor of a volume's former copies, because a rollback has moved their data there.
    pub(super) fn redirect_former_copies(&mut self, name: &str, volume: &Volume, saved: u64) {
        for tombstone in self.catalog.tombstones.values_mut() {
            if tombstone.copy_of == Some(volume.id) && !was_forced_since(self.state, name, tombstone) {
                (tombstone.copy_of, tombstone.epoch, tombstone.snapshots) = (None, None, vec![saved]);
            }
        }
    }
}

impl Tombstone {
    /// Whether copies or snapshots have taken the place of the disk. Its node may keep such a disk, so an operator can import it.
    #[must_use]
    pub fn has_successor(&self) -> bool {
        self.copy_of.is_some() || !self.snapshots.is_empty()
    }
}

/// What takes the place of a disk that has a tombstone.
#[derive(Debug)]
pub enum Successor<'a> {
    /// The copies of the volume `name`. After a forced grant, they may lack writes that the disk has.
    Copies { name: &'a str, volume: &'a Volume, was_forced: bool },
    /// These snapshots of the volume `name`, each after its own name.
    Snapshots { name: &'a str, volume: &'a Volume, snapshots: Vec<(&'a String, &'a Snapshot)> },
}

/// The successor of a disk that has a tombstone. `None` if the disk needs none, or its successor was deleted too.
#[must_use]
pub fn successor_of<'a>(state: &'a ClusterState, disk: &Disk) -> Option<Successor<'a>> {
    let catalog = &state.catalog;
    let tombstone = catalog.tombstones.get(&disk.id).filter(|it| it.has_successor())?;
    // An imported disk can have the name of another volume.
    catalog.volumes.iter().find_map(|(name, volume)| {
        if tombstone.copy_of == Some(volume.id) && !volume.has_only_snapshots {
            return Some(Successor::Copies { name, volume, was_forced: was_forced_since(state, name, tombstone) });
        }
        let snapshots = Vec::from_iter(volume.snapshots.iter().filter(|(_, it)| tombstone.snapshots.contains(&it.id)));
        (!snapshots.is_empty()).then_some(Successor::Snapshots { name, volume, snapshots })
    })
}

fn was_forced_since(state: &ClusterState, name: &str, tombstone: &Tombstone) -> bool {
    tombstone.epoch.is_some_and(|epoch| last_forced_epoch(state, name) > epoch)
}

/// Whether a disk has a tombstone because its copy was replaced or removed.
#[must_use]
pub fn is_former_copy(catalog: &Catalog, disk: DiskId) -> bool {
    catalog.tombstones.get(&disk).is_some_and(|it| it.copy_of.is_some())
}

/// The discarded disks from which a damaged block of a snapshot may still be healed.
#[must_use]
pub fn spare_disks<'a>(catalog: &'a Catalog, snapshot: &Snapshot) -> Vec<&'a Tombstone> {
    catalog.tombstones.values().filter(|it| it.snapshots.contains(&snapshot.id)).collect()
}

/// The volume whose data a discarded disk has, while that volume may still need the disk.
#[must_use]
pub fn volume_of_former_copy<'a>(state: &'a ClusterState, disk: &Disk) -> Option<&'a Volume> {
    let (Successor::Copies { volume, .. } | Successor::Snapshots { volume, .. }) = successor_of(state, disk)?;
    Some(volume)
}

/// Whether the disk of a former copy stays until its volume is served, or until a resync has filled a second copy and the disk's
/// replacement.
#[must_use]
pub fn is_removal_deferred(state: &ClusterState, disk: &Disk) -> bool {
    let Some(Successor::Copies { name, volume, .. }) = successor_of(state, disk) else { return false };
    let synchronous = volume.copies.keys().filter(|node| !is_asynchronous(state, name, node));
    let (in_sync, behind): (Vec<_>, Vec<_>) = synchronous.partition(|node| is_in_sync(state, name, node));
    holder(state, name).is_none()
        || in_sync.len() < 2 && !behind.is_empty()
        || behind.contains(&&state.catalog.tombstones[&disk.id].node)
}

//! What a node stores with each disk of its pools, so that the disk can be identified and imported without the cluster log.
//!
//! A description follows the log, so it can be older than the disk's data. After `cluster rebuild` it can be newer than the
//! log, so a node that has joined again keeps its descriptions until it has compared them (`returning_disks`).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::copy_health::is_checked;
use super::{Disk, DiskId, MountState, Snapshot, Volume, is_in_sync};
use crate::state::ClusterState;
use crate::state::catalog::transaction::grant_version;

/// The version of the format. A reader ignores a description with another one.
const FORMAT: u32 = 1;

/// The description of one disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskDescription {
    format: u32,
    /// The cluster's name.
    pub cluster: String,
    /// The node that had the disk.
    pub node: String,
    /// The volume's name.
    pub volume: String,
    /// The volume's id.
    pub volume_id: u64,
    /// The disk's record in the catalog.
    pub disk: Disk,
    /// The version of the volume's grant record, which orders the descriptions of all nodes.
    pub grant_version: u64,
    /// What the disk holds.
    pub role: DiskRole,
}

/// What a disk holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskRole {
    /// A copy of the volume.
    Copy {
        /// The volume's record, without its disks, secrets and work in progress.
        settings: Box<Volume>,
        /// The number of synchronous copies.
        copies: usize,
        /// The disks of all nodes that had every acknowledged write.
        in_sync: BTreeSet<DiskId>,
    },
    /// A finished snapshot.
    Snapshot {
        /// The snapshot's name.
        name: String,
        /// The snapshot's record, without its disks.
        record: Box<Snapshot>,
    },
}

impl DiskDescription {
    /// Whether this program knows the description's format.
    #[must_use]
    pub const fn is_supported(&self) -> bool {
        self.format == FORMAT
    }

    /// Whether the cluster has served the volume without this disk, and has deleted the volume since. A node that was off keeps
    /// its old description, but the grant record of a volume whose disks were kept still has the last in-sync set.
    #[must_use]
    pub fn is_behind_deleted_volume(&self, state: &ClusterState) -> bool {
        self.cluster == state.name
            && !state.catalog.volumes.contains_key(&self.volume)
            && state
                .grants
                .record(&self.volume)
                .is_some_and(|record| !record.counted.is_empty() && !record.counted.contains_key(&self.node))
    }

    /// Whether both state the same facts. The grant record changes too often to store each of its versions.
    #[must_use]
    pub fn has_same_facts(&self, other: &Self) -> bool {
        Self { grant_version: other.grant_version, ..self.clone() } == *other
    }
}

/// The descriptions of the finished pool disks that a node has of one volume.
#[must_use]
pub fn volume_descriptions(state: &ClusterState, node: &str, name: &str) -> Vec<DiskDescription> {
    let is_described = |volume: &&Volume| !volume.copies.contains_key(node) || is_checked(state, volume, node);
    let Some(volume) = state.catalog.volumes.get(name).filter(is_described) else { return Vec::new() };
    let copy = volume.copies.get(node).map(|copy| (&copy.disk, copy_role(state, name, volume)));
    let parts = volume.snapshots.iter().filter_map(|(name, snapshot)| {
        Some((&snapshot.parts.get(node).filter(|part| part.is_ready)?.disk, snapshot_role(name, snapshot)))
    });
    let built = copy.into_iter().chain(parts).filter(|(disk, _)| disk.pool.is_some() && !disk.is_unbuilt());
    let described = built.map(|(disk, role)| DiskDescription {
        format: FORMAT,
        cluster: state.name.clone(),
        node: node.into(),
        volume: name.into(),
        volume_id: volume.id,
        disk: disk.clone(),
        grant_version: grant_version(state, name),
        role,
    });
    described.collect()
}

/// Whether the copy on a node has every acknowledged write. Under protocol A, the in-sync set alone does not show that.
pub(super) fn has_all_writes(state: &ClusterState, name: &str, volume: &Volume, node: &str) -> bool {
    let holder = state.grants.record(name).and_then(|record| record.holder.as_ref());
    let may_lag = volume.options.get("net.protocol").is_some_and(|it| it.eq_ignore_ascii_case("A"));
    is_in_sync(state, name, node) && !(may_lag && holder.is_some_and(|holder| holder.node != node))
}

fn copy_role(state: &ClusterState, name: &str, volume: &Volume) -> DiskRole {
    let in_sync = volume.copies.iter().filter(|(node, _)| has_all_writes(state, name, volume, node));
    DiskRole::Copy {
        settings: Box::new(settings_of(volume)),
        copies: volume.copies.keys().filter(|node| !super::is_asynchronous(state, name, node)).count(),
        in_sync: in_sync.map(|(_, copy)| copy.disk.id).collect(),
    }
}

fn settings_of(volume: &Volume) -> Volume {
    let mut settings = Volume {
        size: volume.size,
        options: volume.options.clone(),
        uses_member_tls: volume.uses_member_tls,
        is_multi_copy: volume.is_multi_copy,
        rebuild_after_seconds: volume.rebuild_after_seconds,
        // An import must never format.
        mount: volume.mount.clone().filter(|mount| mount.state != MountState::Unformatted),
        vip: volume.vip.clone(),
        allows_network_writes: volume.allows_network_writes,
        schedules: volume.schedules.clone(),
        named_schedules: volume.named_schedules.clone(),
        labels: volume.labels.clone(),
        restore: volume.restore.clone().filter(|restore| restore.stage != super::RestoreStage::Saving),
        ..Volume::default()
    };
    // LVM shows tags in its reports and logs. The members' certificates take the place of the secret.
    if settings.options.remove("net.shared-secret").is_some() {
        settings.options.remove("net.cram-hmac-alg");
        settings.uses_member_tls = true;
    }
    for schedule in schedules_mut(&mut settings) {
        (schedule.last_start, schedule.running_on, schedule.snapshot_id) = (None, None, None);
        (schedule.last_success, schedule.last_error) = (None, None);
        (schedule.last_check, schedule.has_damaged_chain) = (None, false);
    }
    settings
}

pub(super) fn schedules_mut(volume: &mut Volume) -> impl Iterator<Item = &mut super::Schedule> {
    volume.schedules.values_mut().chain(volume.named_schedules.values_mut().flat_map(|named| named.values_mut()))
}

fn snapshot_role(name: &str, snapshot: &Snapshot) -> DiskRole {
    let (parts, incoming, missing, key, for_clone) = Default::default();
    DiskRole::Snapshot {
        name: name.into(),
        record: Box::new(Snapshot { parts, incoming, missing, key, for_clone, ..snapshot.clone() }),
    }
}

//! The records of pools and volumes. They are stored in the cluster log and its snapshots, so new fields need defaults.

use core::net::SocketAddr;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::requests::{RequestKey, RequestRecord};
use super::schedule::{JobKind, Schedule};
use super::{Failure, Operation, Progress, Snapshot, Source};
use crate::status::Timestamp;
use shimai_model::Error;
use shimai_model::lookup::Object;
use shimai_model::member::Incarnation;

/// The pool that every node has without any setup.
pub const DEFAULT_POOL: &str = "default";

/// The largest number of volumes. Each takes one of the 1,000 replication ports.
pub const VOLUMES_MAX: usize = 1000;

/// The largest number of snapshots of one volume. Every change of a volume sends its whole record through the log.
pub const SNAPSHOTS_MAX: usize = 64;

/// The random id of a disk, which is part of the name of its file or logical volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DiskId(pub u64);

impl fmt::Display for DiskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// All pools and volumes that the cluster log defines.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Catalog {
    /// The number of applied transactions. 0 means that the catalog was never used.
    pub version: u64,
    /// The number of applied transactions that the scheduler must react to.
    pub placement_version: u64,
    /// The first slot to try for a new volume. A slot determines the minor number and the port.
    pub next_slot: u16,
    /// The ids of the latest transactions, from which a proposer learns the outcome of its own.
    pub(crate) recent: VecDeque<u64>,
    /// The pools by name, without [`DEFAULT_POOL`].
    pub pools: BTreeMap<String, Pool>,
    /// The volumes by name.
    pub volumes: BTreeMap<String, Volume>,
    /// The disks that their nodes still have to delete.
    #[serde(with = "tombstone_list")]
    pub tombstones: BTreeMap<DiskId, Tombstone>,
    /// The number of voters that the cluster keeps. `None` if there is no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub voters_max: Option<usize>,
    /// The timeouts, once an operator has changed them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) timeouts: Option<crate::state::timeouts::TimeoutSetting>,
    /// The running and the recent requests, in the order of their last changes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub requests: Vec<RequestRecord>,
    /// The records of members, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) members: BTreeMap<String, super::members::MemberRecord>,
    /// The daemons that were online at `cluster stop --all`. Empty unless that stop is in force.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) stopped_daemons: BTreeMap<String, crate::state::Incarnation>,
    /// The certificate fingerprints of the clients of exports, by name. A client stays after its last export.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) export_clients: BTreeMap<String, String>,
    /// The ids of the latest volumes whose backups another volume may inherit, because they run in no cluster. It needs catalog level 6.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) gone_volumes: Vec<u64>,
    /// The open problems that health alerts have sent, by the id of the recipient.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) reported: BTreeMap<String, Vec<super::reported::ReportedProblem>>,
}

/// A place where nodes allocate disks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pool {
    /// The kind of storage and its location, which are the same on each node.
    pub kind: PoolKind,
    /// The nodes that have the pool. Empty means all nodes.
    pub nodes: BTreeSet<String>,
}

/// The kind of storage in a pool.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PoolKind {
    /// Preallocated files under the state directory.
    #[default]
    Default,
    /// Preallocated files in a directory.
    Directory {
        /// The absolute path of the directory.
        path: String,
    },
    /// A pool whose disks are LVM logical volumes.
    Lvm {
        /// The volume group.
        group: String,
    },
    /// A pool whose disks are thin LVM logical volumes.
    LvmThin {
        /// The volume group.
        group: String,
        /// The thin pool in that group.
        pool: String,
    },
    /// Sparse files in a directory, which take space only for the data that they hold.
    ThinDirectory {
        /// The absolute path of the directory.
        path: String,
    },
}

/// A file or block device on one node: a copy of a volume, or a part of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Disk {
    /// The disk's id, which is unique in the cluster.
    pub id: DiskId,
    /// The volume that the disk belongs to.
    pub volume: String,
    /// The name that its file or logical volume has in place of `volume`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) label: Option<String>,
    /// The pool. `None` for an adopted disk, which shimai never deletes or extends.
    pub pool: Option<String>,
    /// The path on the node. Empty until the node has built the disk.
    pub path: String,
    /// The external metadata of an adopted disk, as written in a `.res` file. `None` means internal.
    pub meta_disk: Option<String>,
}

/// The order to a node to delete a disk.
///
/// `epoch` and `snapshots` need no catalog level. No member rewrites a tombstone that it does not change, and a node that has
/// not stored them deletes its disk without those checks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tombstone {
    /// The node that has the disk, or may have a part of it.
    pub node: String,
    /// The node's member number when the disk was discarded. It is stored from catalog level 5 on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) member: Option<u64>,
    /// The disk to delete.
    pub disk: Disk,
    /// The id of the volume of which the disk was a copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) copy_of: Option<u64>,
    /// The epoch of that volume's grant when the disk stopped being a copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) epoch: Option<u64>,
    /// The ids of the snapshots of which the disk may have the only intact version of a block.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) snapshots: Vec<u64>,
}

/// A replicated volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Volume {
    /// A random id, which distinguishes the volume from an earlier one of the same name.
    pub id: u64,
    /// The size in bytes that clients see.
    pub size: u64,
    /// The pool for new disks.
    pub pool: String,
    /// The TCP port of the replication link.
    pub port: u16,
    /// When the volume was created or adopted.
    pub created: Timestamp,
    /// The `.res` options by `SECTION.NAME`, such as `net.protocol`. The sections are `net`, `disk`, `options` and `handlers`.
    pub options: BTreeMap<String, String>,
    /// Whether the replication link uses TLS with the members' certificates.
    pub uses_member_tls: bool,
    /// The copies by node. Empty until the creation is committed.
    pub copies: BTreeMap<String, VolumeCopy>,
    /// Whether the volume follows the multi-copy rules. Its grant record then has the sites and the minimums.
    #[serde(skip_serializing_if = "is_default")]
    pub is_multi_copy: bool,
    /// The hosts that can serve the volume without a copy, by node. Their disks are empty records.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub diskless_hosts: BTreeMap<String, VolumeCopy>,
    /// The diskless hosts that were added for an attachment, and are removed when they have none.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub temporary_hosts: BTreeSet<String>,
    /// The block device for which the volume is reserved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attachment: Option<super::Attachment>,
    /// The attachments that do not write: those of snapshots, and at most one for an incoming migration.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub readers: Vec<super::Attachment>,
    /// The last failed attachment of each node, until the volume is detached from that node or attached there again.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub lost_attachments: BTreeMap<String, super::LostAttachment>,
    /// Whether the creator of the volume has yet to format it, so that it is known to have no data.
    #[serde(skip_serializing_if = "is_default")]
    pub awaits_format: bool,
    /// Whether the volume was deleted without its snapshots. Its copies are then blank disks of the smallest size.
    #[serde(skip_serializing_if = "is_default")]
    pub has_only_snapshots: bool,
    /// How long a node may be offline before the leader replaces its copy. `None` means the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rebuild_after_seconds: Option<u64>,
    /// The file system that the cluster mounts on the Primary.
    pub mount: Option<Mount>,
    /// The [history](crate::catalog::history_id) in which a Primary has last compared the file system with the mounts.
    ///
    /// It needs no catalog level. No log entry's result depends on it, and a member that drops it only causes another comparison.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) examined_history: u64,
    /// The virtual IP that follows the Primary.
    pub vip: Option<String>,
    /// Whether network clients may write to the volume while the cluster mounts it.
    #[serde(skip_serializing_if = "is_default")]
    pub allows_network_writes: bool,
    /// The random id that the last rollback or restore gave the contents. `None` means [`Volume::id`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub contents_id: Option<u64>,
    /// The NBD clients that are connected or may reconnect, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub clients: Vec<VolumeClient>,
    /// The exports by client.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub exports: BTreeMap<String, super::VolumeExport>,
    /// By certificate fingerprint, the lowest serial in an export name with which that client may write.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) export_serials: BTreeMap<String, u64>,
    /// Whether the disks have grown, and the replicas may not use the new size yet.
    pub needs_resize: bool,
    /// While `needs_resize` is set, a size in bytes that every Primary serves, if one is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) size_before_resize: Option<u64>,
    /// The operation in progress.
    pub operation: Option<Operation>,
    /// The restore that has begun and not finished.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore: Option<super::Restore>,
    /// The command of the last restore, until that has ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore_intent: Option<super::RestoreIntent>,
    /// The newest backup that the cluster knows of.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub newest_backup: Option<super::NewestBackup>,
    /// The highest checkpoint that a backup has registered before its first write, or 0.
    #[serde(skip_serializing_if = "is_default")]
    pub registered_backup: u64,
    /// The same by series. `None` until a backup has named its series.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) backup_series: Option<super::BackupSeries>,
    /// The backup of another volume that this one was filled from.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) source_backup: Option<super::SourceBackup>,
    /// The earlier names, oldest first, under which the volume may have backups.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub former_names: Vec<String>,
    /// Why the last operation or snapshot was undone.
    pub failure: Option<Failure>,
    /// The snapshots by name.
    pub snapshots: BTreeMap<String, Snapshot>,
    /// The schedules without a name.
    pub schedules: BTreeMap<JobKind, Schedule>,
    /// The other schedules of each job, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub named_schedules: BTreeMap<JobKind, BTreeMap<String, Schedule>>,
    /// The labels that callers have set.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The idempotency key of the request that created it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<RequestKey>,
}

/// The copy of a volume on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeCopy {
    /// The disk with the data.
    pub disk: Disk,
    /// DRBD's node id.
    pub node_id: u8,
    /// DRBD's minor number.
    pub minor: u32,
    /// The node's member number when the disk was last seen. Another number means that the node may have been replaced.
    pub member: u64,
    /// The replication address of an adopted copy. `None` means the member's first address with [`Volume::port`].
    pub address: Option<SocketAddr>,
    /// The epoch of the last forced grant whose data the disk has received. A later one discards what the disk has.
    #[serde(skip_serializing_if = "is_default")]
    pub forced_epoch: u64,
    /// What the host has to do because operations were committed without it.
    #[serde(skip_serializing_if = "is_default")]
    pub backlog: Backlog,
    /// The node's disk that was newer than the log of a rebuilt cluster, so that the copy has got an empty one.
    ///
    /// It needs no catalog level. No log entry's result depends on it, and a member that drops it only loses a refusal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub newer_disk: Option<Disk>,
    /// The node's entry in the in-sync set when it got this disk blank. While the set has that entry, it describes the lost disk.
    ///
    /// It needs no catalog level either.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub blank_while_counted: Option<Incarnation>,
}

/// The effects of the operations that a host has missed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Backlog {
    /// Whether the node must stop the volume, and build or extend its disk. Until then it cannot join the in-sync set.
    pub needs_preparation: bool,
    /// Why no resync can continue from the data on the disk.
    pub old_data: Option<OldData>,
    /// Whether the copy has missed the start of the grant record. It counts for the minimum even before it is filled.
    pub is_late: bool,
}

/// The origin of data that is unrelated to the volume's grant record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OldData {
    /// A rollback has replaced the data. The copy needs a new disk.
    BeforeRollback,
    /// The volume has changed to the multi-copy rules. The disk stays, and needs a full resync.
    OfPair,
}

/// The file system on a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Mount {
    /// The mount point.
    pub directory: String,
    /// The file system type: `ext4` or `xfs`.
    pub fs: String,
    /// The mount options.
    pub options: Option<String>,
    /// The work that the file system still needs.
    pub state: MountState,
    /// How often a node has begun to create the file system.
    pub format_attempt: u32,
    /// The node that made the last attempt. Only that node may record the file system as created.
    pub formatted_by: Option<String>,
    /// Set until the Primary has looked at the contents of a volume that got its mount later. No node formats it meanwhile.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<ContentsCheck>,
}

/// What an operator allows for the contents of a volume that gets a mount.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContentsCheck {
    /// The request's random id.
    pub id: u64,
    /// Whether a blank volume gets a file system.
    pub may_format: bool,
    /// Whether an existing file system may be of another type than [`Mount::fs`].
    pub accepts_any_fs: bool,
}

/// The work that a file system still needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MountState {
    /// The file system must be created. It was never mounted.
    #[default]
    Unformatted,
    /// No work is pending.
    Ready,
    /// The file system must grow to the size of the volume.
    NeedsGrow,
}

/// What a node replies about a pool. It is never stored in the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct PoolUsage {
    /// The capacity in bytes.
    pub total: u64,
    /// The bytes that a new disk may take, after the reserve.
    pub free: u64,
    /// Whether the pool allocates on write, so that it may be overcommitted.
    pub is_thin: bool,
    /// The used share. For a thin pool, the larger of data and metadata.
    pub used_percent: u8,
    /// Whether a new disk reads as zeroes.
    pub reads_zeroes: bool,
    /// Whether the pool takes a snapshot without copying.
    pub has_fast_snapshots: bool,
}

/// An NBD client that has opened a volume, and has not closed it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeClient {
    /// The client's address, or the node's name for a client on the unix socket.
    pub host: String,
    /// The name from the suffix `/client=NAME`.
    pub name: Option<String>,
}

impl VolumeClient {
    /// Whether both records describe one client. Clients without a name are distinguished only by their hosts.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        self.name == other.name && (self.name.is_some() || self.host == other.host)
    }
}

impl fmt::Display for VolumeClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name.iter().try_for_each(|name| write!(f, "{name}@"))?;
        f.write_str(&self.host)
    }
}

impl Catalog {
    /// Whether the cluster uses pools: it has a pool or a volume, or has created one. A cluster of `.res` resources has a catalog too.
    #[must_use]
    pub fn uses_pools(&self) -> bool {
        self.next_slot > 0 || !self.pools.is_empty() || !self.volumes.is_empty() || !self.tombstones.is_empty()
    }

    /// The kind of a pool, [`DEFAULT_POOL`] included.
    #[must_use]
    pub fn pool_kind(&self, name: &str) -> Option<PoolKind> {
        let own = self.pools.get(name).map(|pool| pool.kind.clone());
        own.or_else(|| (name == DEFAULT_POOL).then_some(PoolKind::Default))
    }

    /// Whether a pool exists and includes a node.
    #[must_use]
    pub fn has_pool_on(&self, name: &str, node: &str) -> bool {
        self.pools.get(name).map_or(name == DEFAULT_POOL, |pool| pool.nodes.is_empty() || pool.nodes.contains(node))
    }

    /// The volume of that name.
    ///
    /// # Errors
    /// There is none.
    pub fn volume(&self, name: &str) -> Result<&Volume, Error> {
        Object::Volume.find(&self.volumes, name)
    }

    /// Every disk with its node: those of copies, operations, snapshots and tombstones.
    pub fn disks(&self) -> impl Iterator<Item = (&str, &Disk)> {
        let of_volumes = self.volumes.values().flat_map(|volume| {
            let copies = volume.copies.iter().map(|(node, copy)| (node.as_str(), &copy.disk));
            let progress = volume.operation.iter().flat_map(|operation| &operation.nodes);
            let new = progress.filter_map(|(node, progress)| Some((node.as_str(), progress.new_disk.as_ref()?)));
            copies.chain(new).chain(volume.snapshots.values().flat_map(Snapshot::disks))
        });
        of_volumes.chain(self.tombstones.values().map(|tombstone| (tombstone.node.as_str(), &tombstone.disk)))
    }

    /// The ids of [`disks`](Self::disks), each with its node.
    #[must_use]
    pub fn disk_ids(&self) -> Vec<(String, DiskId)> {
        self.disks().map(|(node, disk)| (node.to_owned(), disk.id)).collect()
    }

    /// The volume whose clone or rollback is being built from a snapshot.
    #[must_use]
    pub fn reader_of(&self, snapshot: &Snapshot) -> Option<&str> {
        let reads = |progress: &Progress| match &progress.source {
            Source::Snapshot { disk, .. } => snapshot.parts.values().any(|part| part.disk.id == disk.id),
            Source::RemoteSnapshot { disk, .. } => snapshot.disks().any(|(_, it)| it.id == disk.id),
            Source::Blank | Source::Peer => false,
        };
        let is_reader = |volume: &Volume| volume.operation.iter().flat_map(|it| it.nodes.values()).any(reads);
        self.volumes.iter().find(|(_, volume)| is_reader(volume)).map(|(name, _)| name.as_str())
    }

    /// The record of a running or recent request.
    #[must_use]
    pub fn request(&self, id: u64) -> Option<&RequestRecord> {
        self.requests.iter().find(|record| record.id == id)
    }

    /// Whether the transaction with this id is among the recently applied ones.
    #[must_use]
    pub fn has_applied(&self, transaction: u64) -> bool {
        self.recent.contains(&transaction)
    }
}

impl PoolKind {
    /// The directory that the operator has chosen, if the pool has one.
    #[must_use]
    pub fn directory(&self) -> Option<&str> {
        match self {
            Self::Directory { path } | Self::ThinDirectory { path } => Some(path),
            Self::Default | Self::Lvm { .. } | Self::LvmThin { .. } => None,
        }
    }
}

impl Disk {
    /// The volume's name as it is in the name of the file or logical volume. That does not change when the volume is renamed.
    #[must_use]
    pub fn file_label(&self) -> &str {
        self.label.as_deref().unwrap_or(&self.volume)
    }

    /// Makes this a disk of the volume `name`, without changing the name of its file.
    pub(crate) fn assign_to(&mut self, name: &str) {
        self.label = Some(self.file_label().to_owned()).filter(|label| label != name);
        self.volume = name.into();
    }

    /// Whether the disk's node has yet to build it.
    #[must_use]
    pub fn is_unbuilt(&self) -> bool {
        self.pool.is_some() && self.path.is_empty()
    }
}

impl Volume {
    /// The copies and the diskless hosts, each with its node.
    pub fn hosts(&self) -> impl Iterator<Item = (&String, &VolumeCopy)> {
        self.copies.iter().chain(&self.diskless_hosts)
    }

    /// The record of a node that has a copy or is a diskless host.
    #[must_use]
    pub fn host(&self, node: &str) -> Option<&VolumeCopy> {
        self.copies.get(node).or_else(|| self.diskless_hosts.get(node))
    }

    /// Whether the node is a host that has missed an operation, and has not prepared its disk since.
    #[must_use]
    pub fn is_unprepared(&self, node: &str) -> bool {
        self.host(node).is_some_and(|host| host.backlog.needs_preparation)
    }

    /// Whether the volume follows the multi-copy rules, or will when its operation is committed.
    #[must_use]
    pub fn will_be_multi_copy(&self) -> bool {
        self.is_multi_copy || self.operation.as_ref().is_some_and(|operation| operation.kind.adds_host())
    }

    /// Whether the node is a prepared host, and no operation needs the volume stopped there.
    #[must_use]
    pub fn may_run_on(&self, node: &str) -> bool {
        self.host(node).is_some()
            && !self.is_unprepared(node)
            && !self.operation.as_ref().is_some_and(|operation| operation.stops_on(node))
    }
}

/// Keeps a field out of the log while it is unused, so that a two-copy volume is stored as members of level 1 store it.
pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Stores the tombstones as a list, because each one contains its key.
mod tombstone_list {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Deserializer, Serializer};

    use super::{DiskId, Tombstone};

    pub(super) fn serialize<S: Serializer>(
        all: &BTreeMap<DiskId, Tombstone>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(all.values())
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(
        deserializer: D,
    ) -> Result<BTreeMap<DiskId, Tombstone>, D::Error> {
        Ok(Vec::<Tombstone>::deserialize(deserializer)?.into_iter().map(|it| (it.disk.id, it)).collect())
    }
}

//! The changes that a caller can ask for.
//!
//! An optional field is left out of the JSON while it has its default. An older daemon then accepts the request, and the
//! digest that belongs to an idempotency key stays the same across upgrades.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Id;
use crate::view::{Job, NodeState, PoolKind};

/// A change of pools, volumes, snapshots or schedules.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Action {
    /// The command `pool create`.
    CreatePool(CreatePool),
    /// The command `pool delete`.
    DeletePool(DeletePool),
    /// The command `volume create`.
    CreateVolume(CreateVolume),
    /// The command `volume set`.
    SetVolume(SetVolume),
    /// The command `volume grow`.
    GrowVolume(GrowVolume),
    /// The command `volume delete`.
    DeleteVolume(DeleteVolume),
    /// The command `volume export`.
    ExportVolume(ExportVolume),
    /// The command `volume unexport`.
    UnexportVolume(UnexportVolume),
    /// The command `volume forget-client`.
    ForgetClient(ForgetClient),
    /// The command `volume adopt`.
    AdoptVolume(AdoptVolume),
    /// The command `volume import`.
    ImportVolume(ImportVolume),
    /// The command `volume replace-disk`.
    ReplaceDisk(ReplaceDisk),
    /// The command `volume add-copy`.
    AddCopy(AddCopy),
    /// The command `volume remove-copy`.
    RemoveCopy(RemoveCopy),
    /// The command `volume move-site`.
    MoveSite(MoveSite),
    /// The command `volume rename`.
    RenameVolume(RenameVolume),
    /// The command `volume move-pool`.
    MovePool(MovePool),
    /// The command `volume rebalance`.
    RebalanceCopies(RebalanceCopies),
    /// The command `volume move`.
    MoveVolume(MoveVolume),
    /// The command `volume attach`.
    AttachVolume(AttachVolume),
    /// The command `volume detach`.
    DetachVolume(DetachVolume),
    /// The command `volume convert`.
    ConvertVolume(ConvertVolume),
    /// The command `node evacuate`.
    EvacuateNode(EvacuateNode),
    /// The command `node state`.
    SetNodeState(SetNodeState),
    /// The command `snapshot create`.
    CreateSnapshot(CreateSnapshot),
    /// The command `snapshot delete`.
    DeleteSnapshot(DeleteSnapshot),
    /// The command `snapshot rollback`.
    Rollback(Rollback),
    /// The command `schedule create`.
    SetSchedule(SetSchedule),
    /// The command `schedule delete`.
    DeleteSchedule(DeleteSchedule),
    /// The command `operation cancel`.
    CancelOperation(CancelOperation),
    /// The command `backup`, which a node runs without the caller.
    StartBackup(StartBackup),
    /// The command `restore` or `volume create --from-backup`, which a node runs without the caller.
    StartRestore(StartRestore),
}

impl Action {
    /// The command that asks for the action, such as `volume create`.
    #[must_use]
    pub fn command(&self) -> &'static str {
        self.parts().0
    }

    /// The volume that the action creates or changes.
    #[must_use]
    pub fn volume(&self) -> Option<&str> {
        self.parts().1
    }

    /// The pool, node, snapshot or job that the action concerns.
    #[must_use]
    pub fn object(&self) -> Option<&str> {
        self.parts().2
    }

    /// Whether the request has `force`, and so consents to each [`Harm`](crate::Harm) of its warnings.
    #[must_use]
    pub const fn is_forced(&self) -> bool {
        match self {
            Self::CreatePool(it) => it.force,
            Self::CreateVolume(it) => it.force,
            Self::SetVolume(it) => it.force,
            Self::DeleteVolume(it) => it.force,
            Self::ImportVolume(it) => it.force,
            Self::ReplaceDisk(it) => it.force,
            Self::AddCopy(it) => it.force,
            Self::RemoveCopy(it) => it.force,
            Self::MoveSite(it) => it.force,
            Self::RenameVolume(it) => it.force,
            Self::MovePool(it) => it.force,
            Self::RebalanceCopies(it) => it.force,
            Self::MoveVolume(it) => it.force,
            Self::AttachVolume(it) => it.force,
            Self::DetachVolume(it) => it.force,
            Self::ConvertVolume(it) => it.force,
            Self::EvacuateNode(it) => it.force,
            Self::SetNodeState(it) => it.force,
            Self::Rollback(it) => it.force,
            Self::DeletePool(_)
            | Self::GrowVolume(_)
            | Self::ExportVolume(_)
            | Self::UnexportVolume(_)
            | Self::ForgetClient(_)
            | Self::AdoptVolume(_)
            | Self::CreateSnapshot(_)
            | Self::DeleteSnapshot(_)
            | Self::SetSchedule(_)
            | Self::DeleteSchedule(_)
            | Self::CancelOperation(_)
            | Self::StartBackup(_)
            | Self::StartRestore(_) => false,
        }
    }

    fn parts(&self) -> (&'static str, Option<&str>, Option<&str>) {
        match self {
            Self::CreatePool(it) => ("pool create", None, Some(&it.name)),
            Self::DeletePool(it) => ("pool delete", None, Some(&it.name)),
            Self::CreateVolume(it) if it.source.is_some() || it.source_volume.is_some() => {
                ("volume clone", Some(&it.name), None)
            }
            Self::CreateVolume(it) => ("volume create", Some(&it.name), None),
            Self::SetVolume(it) => ("volume set", Some(&it.volume), None),
            Self::GrowVolume(it) => ("volume grow", Some(&it.volume), None),
            Self::DeleteVolume(it) => ("volume delete", Some(&it.volume), None),
            Self::ExportVolume(it) => ("volume export", Some(&it.volume), Some(&it.client)),
            Self::UnexportVolume(it) => ("volume unexport", Some(&it.volume), it.client.as_deref()),
            Self::ForgetClient(it) => ("volume forget-client", None, Some(&it.client)),
            Self::AdoptVolume(it) => ("volume adopt", Some(&it.volume), None),
            Self::ImportVolume(it) => ("volume import", Some(&it.volume), None),
            Self::ReplaceDisk(it) => ("volume replace-disk", Some(&it.volume), Some(&it.node)),
            Self::AddCopy(it) if it.replaces.is_some() => ("volume replace-copy", Some(&it.volume), Some(&it.node)),
            Self::AddCopy(it) => ("volume add-copy", Some(&it.volume), Some(&it.node)),
            Self::RemoveCopy(it) => ("volume remove-copy", Some(&it.volume), Some(&it.node)),
            Self::MoveSite(it) => ("volume move-site", Some(&it.volume), Some(&it.node)),
            Self::RenameVolume(it) => ("volume rename", Some(&it.volume), None),
            Self::MovePool(it) => ("volume move-pool", Some(&it.volume), Some(&it.pool)),
            Self::RebalanceCopies(_) => ("volume rebalance", None, None),
            Self::MoveVolume(it) => ("volume move", Some(&it.volume), Some(&it.node)),
            Self::AttachVolume(it) => ("volume attach", Some(&it.volume), it.node.as_deref()),
            Self::DetachVolume(it) => ("volume detach", Some(&it.volume), it.node.as_deref()),
            Self::ConvertVolume(it) => ("volume convert", Some(&it.volume), None),
            Self::EvacuateNode(it) => ("node evacuate", None, Some(&it.node)),
            Self::SetNodeState(it) => ("node state", None, Some(&it.node)),
            Self::CreateSnapshot(it) => ("snapshot create", Some(&it.volume), Some(&it.snapshot)),
            Self::DeleteSnapshot(it) => ("snapshot delete", Some(&it.volume), Some(&it.snapshot)),
            Self::Rollback(it) => ("snapshot rollback", Some(&it.volume), Some(&it.snapshot)),
            Self::SetSchedule(it) => ("schedule create", Some(&it.volume), Some(it.job.name())),
            Self::DeleteSchedule(it) => ("schedule delete", Some(&it.volume), Some(it.job.name())),
            Self::CancelOperation(_) => ("operation cancel", None, None),
            Self::StartBackup(it) => ("backup", Some(&it.volume), None),
            Self::StartRestore(it) => ("restore", Some(&it.volume), it.new_volume.as_deref()),
        }
    }
}

/// Names a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct SnapshotName {
    /// The volume's name.
    pub volume: String,
    /// The snapshot's name.
    pub snapshot: String,
}

/// Defines a pool on existing storage, or extends it to more nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct CreatePool {
    /// The pool's name.
    pub name: String,
    /// The kind of storage and its location.
    pub kind: PoolKind,
    /// The nodes that have the storage. The default is all nodes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
    /// Continue although the storage is in memory or shared between nodes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// Removes the definition of an empty pool.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct DeletePool {
    /// The pool's name.
    pub name: String,
}

/// Creates a blank volume, or a clone of a snapshot or of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct CreateVolume {
    /// The volume's name.
    pub name: String,
    /// The size in bytes, which is rounded up to 4 KiB. The default for a clone is that of its snapshot.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
    /// The snapshot to clone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<SnapshotName>,
    /// The volume to clone, through a snapshot that the cluster takes and deletes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source_volume: Option<String>,
    /// The pool. The default is the pool `default`, or for a clone that of its source.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// The nodes for the copies. By default the cluster chooses them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
    /// A node that gets a copy if it can take one. A repetition under the same key may name another node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preferred_node: Option<String>,
    /// The number of copies. The default is one on each of `nodes`, or two.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copies: Option<usize>,
    /// Follow the multi-copy rules even with two copies.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub multi_copy: bool,
    /// Serve the volume only after `shimai restore` has filled it. The called node gets a copy, and `mount` is only checked.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub awaits_restore: bool,
    /// With `awaits-restore`: the Primary will fill the volume from a backup target, so the called node needs no copy.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub from_target: bool,
    /// With `awaits-restore`: the backup's location. The cluster keeps it with `mount`, `fs` and `final-size` until the restore ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from_backup: Option<String>,
    /// With `awaits-restore`: the path on the called node from which `shimai volume create --from` will fill the volume. That node
    /// needs no copy. The cluster keeps the path like `from-backup`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from_source: Option<String>,
    /// With `from-source`: copy its bytes unchanged, whatever format they have.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub raw_source: bool,
    /// With `from-backup` or `from-source`: the size in bytes to which the caller will grow the volume after it has filled it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub final_size: Option<u64>,
    /// Record that the caller has yet to create a file system. A clone ignores this, and has the record of its source.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub awaits_format: bool,
    /// Continue although the mount hides files, the pool is unsafe, or the snapshot has damaged blocks that an absent node may have
    /// intact. Those are unreadable in the clone.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// The directory at which the Primary mounts the volume's file system.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mount: Option<String>,
    /// The file system for `mount`: `ext4` or `xfs`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fs: Option<String>,
    /// A virtual IP that follows the Primary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vip: Option<String>,
    /// Options of a `.res` file, such as `protocol`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub options: BTreeMap<String, String>,
    /// Labels, which have no effect on the cluster.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
}

/// Changes the options, the labels, the mount or the virtual IP of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct SetVolume {
    /// The volume's name.
    pub volume: String,
    /// Options of a `.res` file. An empty value restores the default.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub options: BTreeMap<String, String>,
    /// Labels. An empty value removes one.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The directory at which the Primary mounts the volume's file system. An empty value removes the mount.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mount: Option<String>,
    /// The file system for `mount`: `ext4` or `xfs`. The default is what the volume has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fs: Option<String>,
    /// Create a file system for `mount` if the volume is blank.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub mkfs: bool,
    /// Clear `awaits-format`. It is refused unless the volume still has the attachment with this id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub formatted_by: Option<Id>,
    /// A virtual IP that follows the Primary. An empty value removes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vip: Option<String>,
    /// Add or remove the mount although the volume is in use, or the mount hides files.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// Enlarges a volume and its file system.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct GrowVolume {
    /// The volume's name.
    pub volume: String,
    /// The new size in bytes.
    pub size: u64,
}

/// Deletes a volume with its data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct DeleteVolume {
    /// The volume's name.
    pub volume: String,
    /// Leave the disks of the copies on their nodes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keep_disks: bool,
    /// Keep the snapshots usable. The volume then stays listed as `snapshots-only` until the last one is deleted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keep_snapshots: bool,
    /// Continue although the volume is in use.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// Lets one client open a volume over NBD with TLS, or changes its access.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct ExportVolume {
    /// The volume's name.
    pub volume: String,
    /// The client's name.
    pub client: String,
    /// The client's certificate as PEM, from any issuer. The default is that of the client's existing exports.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate: Option<String>,
    /// Let the client only read. By default an export keeps its access, and a new one can write.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_only: Option<bool>,
    /// Let several connections write at once. By default an export keeps its access, and a new one has one writer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shared: Option<bool>,
    /// An IP address or DNS name that leads to the Primary. The default is chosen as for the port. Empty means the virtual IP.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The TCP port. The default is the previous one, that of another shared export for a shared one, or 10808.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
}

/// Removes an export, and disconnects its client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct UnexportVolume {
    /// The volume's name.
    pub volume: String,
    /// The client's name. The default is all clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
}

/// Forgets the certificate of a client that has no export.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct ForgetClient {
    /// The client's name.
    pub client: String,
}

/// Takes over a resource of the `.res` files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct AdoptVolume {
    /// The resource's name.
    pub volume: String,
    /// The pool for snapshots and later disks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
}

/// Makes a volume of unused disks in the pools of the member that receives the request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct ImportVolume {
    /// The volume's name.
    pub volume: String,
    /// The pool to search. The default is all pools of the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// The id of the disk with the data. The default is the only copy of a volume of that name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk: Option<Id>,
    /// The nodes for the other copies. By default the cluster chooses them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
    /// Leave out the mount, the virtual IP, the handlers and the schedules.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub bare: bool,
    /// Continue although the disk is not known to have been in sync.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// Gives a node a new disk for a volume, and fills it from another copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct ReplaceDisk {
    /// The volume's name.
    pub volume: String,
    /// The node that gets the new disk.
    pub node: String,
    /// The pool of the new disk. The default is that of the old one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// Take the old disk back, and give up the writes since it was replaced. Send this to the node with the disk.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub undo: bool,
    /// Continue although that ends programs, hides files below the mount point, or uses an unsafe pool.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// Adds a copy or a diskless host, or moves a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct AddCopy {
    /// The volume's name.
    pub volume: String,
    /// The node that becomes a host.
    pub node: String,
    /// The pool. The default is that of the replaced copy, or of the volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// Begin a new site with a copy that no write waits for.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub asynchronous: bool,
    /// Give the node no disk.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub diskless: bool,
    /// A host of the site to join.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub site_of: Option<String>,
    /// The replication address. Port 0 means the volume's port.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<SocketAddr>,
    /// The node whose copy is removed when the new one has been filled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaces: Option<String>,
    /// Continue although that ends programs, hides files below the mount point, or uses an unsafe pool.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// Removes a copy with its disk, or a diskless host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct RemoveCopy {
    /// The volume's name.
    pub volume: String,
    /// The host to remove.
    pub node: String,
    /// Continue although that ends programs, or cuts off NBD clients that cannot follow the Primary.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// Serves a volume from another site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct MoveSite {
    /// The volume's name.
    pub volume: String,
    /// A host of the site that is to serve.
    pub node: String,
    /// Continue although that ends programs, or cuts off NBD clients that cannot follow the Primary.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// Gives a volume that nothing uses another name. Its snapshots, schedules and backups follow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct RenameVolume {
    /// The volume's present name.
    pub volume: String,
    /// Its new name.
    pub new_name: String,
    /// Continue although processes or NBD clients use the volume, which ends them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// Moves all copies and snapshots of a volume to another pool, while it is served.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct MovePool {
    /// The volume's name.
    pub volume: String,
    /// The new pool, which the nodes of all copies must have.
    pub pool: String,
    /// Continue although that restarts a mount, and ends programs that are no services of the cluster.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// Moves copies from the nodes with the most to those with the fewest, one at a time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct RebalanceCopies {
    /// Continue although that restarts a mount, and ends programs that are no services of the cluster.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// Makes another host the Primary of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct MoveVolume {
    /// The volume's name.
    pub volume: String,
    /// The new Primary.
    pub node: String,
    /// Continue although the move ends programs or cuts off NBD clients, or a verify has found that the copies differ.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// Gives one node a block device of a volume, and keeps the volume there.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct AttachVolume {
    /// The volume's name.
    pub volume: String,
    /// The node. The default is the member that receives the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// A name for the device's user. Repeating a request with the same node and owner changes nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// Forward the device's requests to the Primary, so that it waits through failovers and allows live migration.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub migratable: bool,
    /// Like `migratable`, beside the current attachment. The new device replaces that one with its first write.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub incoming: bool,
    /// Attach this snapshot read-only, in place of the volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<String>,
    /// Keep `awaits-format`, because the caller clears it before it stores any data. Any other attachment clears it at once.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub will_format: bool,
    /// Continue although the volume has NBD clients, or its copies differ.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// Removes the block device of an attached volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct DetachVolume {
    /// The volume's name.
    pub volume: String,
    /// Change nothing unless the attachment is on this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Change nothing unless the attachment has this owner.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// Detach this snapshot, in place of the volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<String>,
    /// Fail the device if it is in use.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// Changes the replication rules of a volume with two copies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct ConvertVolume {
    /// The volume's name.
    pub volume: String,
    /// Convert to the multi-copy rules. The default is the two-copy rules.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub multi_copy: bool,
    /// Continue although that restarts a mount, and ends programs that are no services of the cluster.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// Moves all copies away from a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct EvacuateNode {
    /// The node that gives up its copies.
    pub node: String,
    /// Continue although that ends programs, hides files below the mount point, or uses an unsafe pool.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// Sets what the cluster does with the storage of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct SetNodeState {
    /// The node's name.
    pub node: String,
    /// The new state, which is required. With `leaving` or `gone`, the operation ends when the node has no volumes.
    pub state: Option<NodeState>,
    /// Continue although that ends programs, hides files below the mount point, or uses an unsafe pool.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// Takes a snapshot on every copy at the same instant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct CreateSnapshot {
    /// The volume's name.
    pub volume: String,
    /// The snapshot's name.
    pub snapshot: String,
    /// Labels, which have no effect on the cluster.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Other volumes that get a snapshot of this name at the same instant.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub with: Vec<String>,
    /// Track the changes from this instant, and allow an upload to a backup target.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub for_backup: bool,
}

/// Deletes a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct DeleteSnapshot {
    /// The volume's name.
    pub volume: String,
    /// The snapshot's name.
    pub snapshot: String,
}

/// Returns a volume to a snapshot, and keeps its current data as a new snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct Rollback {
    /// The volume's name.
    pub volume: String,
    /// The snapshot's name.
    pub snapshot: String,
    /// Continue although the volume is in use.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// Creates a schedule, or changes the given settings of one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct SetSchedule {
    /// The volume's name.
    pub volume: String,
    /// The job to run.
    pub job: Job,
    /// The interval between two starts. A new schedule needs it or `at`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub every_seconds: Option<u64>,
    /// How many snapshots or backups to keep.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep: Option<u32>,
    /// The directory or `s3://` location for backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
    /// The name that distinguishes the schedule from others of its job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The time of day in UTC, such as `02:30`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// The other volumes that each snapshot covers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub with: Vec<String>,
    /// The public `age` keys for which backups are encrypted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub recipients: Vec<String>,
    /// How long a backup may make no progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stall_seconds: Option<u64>,
    /// The snapshot schedule whose newest snapshot is backed up. `default` is the one without a name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from_snapshot: Option<String>,
    /// The interval at which a run also reads its backup with the whole chain, and checks it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check_every_seconds: Option<u64>,
    /// In place of `directory`: a location that a backup schedule has already. The public keys of that schedule apply too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub location: Option<String>,
}

/// Starts a backup, which continues after the reply.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct StartBackup {
    /// The volume's name.
    pub volume: String,
    /// A location that a backup schedule has. The backup is written to its subdirectory `_on-demand`.
    pub location: String,
}

/// Starts a restore, which continues after the reply.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct StartRestore {
    /// The name of the volume that was backed up.
    pub volume: String,
    /// The location whose list has the backup.
    pub location: String,
    /// The backup's `path` in that list.
    pub backup: String,
    /// One of the backup's `nodes`. It runs the restore, and gets a copy of a new volume.
    pub node: String,
    /// The volume to create, without a mount. Without it, the restore stops the services of `volume`, overwrites that, and starts them again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub new_volume: Option<String>,
}

/// Stops running a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct DeleteSchedule {
    /// The volume's name.
    pub volume: String,
    /// The job to stop running.
    pub job: Job,
    /// The name that distinguishes the schedule from others of its job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

/// Undoes a running operation, or ends an evacuation after its current volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct CancelOperation {
    /// The operation's id.
    pub id: Id,
}

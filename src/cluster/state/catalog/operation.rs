//! The record of a volume's running operation. It is stored in the cluster log, so new fields need defaults.

use core::net::SocketAddr;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::types::{Disk, is_default};
use shimai_model::error_kind::ErrorKind;

/// The reason why an operation or a snapshot was undone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Failure {
    /// The id of the operation or snapshot.
    pub operation: u64,
    /// The message for the operator.
    pub reason: String,
    /// The kind of the error. `None` means [`ErrorKind::Failed`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<ErrorKind>,
}

/// A change of a volume that needs work on its nodes, and is not committed yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Operation {
    /// The operation's random id.
    pub id: u64,
    /// The kind of change.
    pub kind: OperationKind,
    /// The size of the volume after the operation.
    pub size: u64,
    /// The current UUID of the disks that start as UpToDate.
    pub generation: u64,
    /// The nodes that take part.
    pub nodes: BTreeMap<String, Progress>,
    /// The offline nodes that get a copy of a new volume. They build their disks when they return.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub late_nodes: BTreeMap<String, Progress>,
    /// Whether a delete, a rollback, a rename or a clone was not forced. A client record then undoes it, and so does a damaged block of its
    /// snapshot that an absent node may have intact.
    #[serde(skip_serializing_if = "is_default")]
    pub needs_no_clients: bool,
    /// Whether the nodes restart their replicas by themselves, so that the scheduler stops no service.
    #[serde(skip_serializing_if = "is_default")]
    pub is_in_place: bool,
    /// The type of the file system on the disks that were built from a snapshot.
    ///
    /// It needs no catalog level. No log entry's result depends on it, and a member that drops it leaves the mounts unchanged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) fs: Option<String>,
}

/// The kind of an [`Operation`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OperationKind {
    /// Builds the first copies, blank or from a snapshot.
    #[default]
    Create,
    /// Extends the disks.
    Grow,
    /// Replaces all copies with new ones that are built from a snapshot.
    Rollback {
        /// The snapshot to return to.
        snapshot: String,
        /// The name of the snapshot that the replaced disks become.
        saved_as: String,
    },
    /// Replaces one copy with an empty disk, which a resync fills.
    Replace,
    /// Adds a host. A two-copy volume is stopped for that, and changes to the multi-copy rules.
    AddCopy,
    /// Like [`Self::AddCopy`], for a copy that takes the place of another one when it has been filled.
    ReplaceCopy,
    /// Stops the volume on a host that has left the in-sync set, and removes that host.
    RemoveCopy,
    /// Stops the volume, and changes it to the other set of rules.
    Convert,
    /// Stops the volume and removes it.
    Delete {
        /// Whether the disks of the copies stay on their nodes.
        keeps_disks: bool,
    },
    /// Replaces all copies with blank disks of the smallest size, and keeps the snapshots.
    DeleteData,
    /// Stops the volume, and gives it another name.
    Rename {
        /// The new name.
        name: String,
    },
}

/// The part of one node in an [`Operation`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// The disk that the node builds.
    pub new_disk: Option<Disk>,
    /// The contents of that disk.
    pub source: Source,
    /// DRBD's node id of the new copy.
    pub node_id: u8,
    /// DRBD's minor number of the new copy.
    pub minor: u32,
    /// How far the node has come.
    pub stage: Stage,
    /// Whether the node's old disk was a resync target or otherwise not UpToDate when a rollback began. The rollback
    /// saves such a disk only if it has no better one.
    pub was_resync_target: bool,
    /// The site of a new host.
    #[serde(skip_serializing_if = "is_default")]
    pub site: u8,
    /// The replication address of a new host. `None` means the member's first address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<SocketAddr>,
    /// The node whose copy the new one replaces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaces: Option<String>,
    /// What the node has found on its disk after the volume stopped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stopped_disk: Option<StoppedDisk>,
}

/// The metadata of a copy whose volume is stopped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoppedDisk {
    /// The current UUID, without the Primary flag.
    pub generation: u64,
    /// Whether the disk is consistent, was stopped cleanly, and has no block marked for another copy.
    pub is_clean: bool,
}

/// How far a node has come in an [`Operation`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    /// The node has to build or extend its disk.
    #[default]
    Planned,
    /// The disk is ready.
    Prepared,
    /// The node has confirmed that the volume is down there.
    Stopped,
}

/// The contents of a new disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Source {
    /// No data. The disk starts as UpToDate.
    #[default]
    Blank,
    /// The data of a snapshot on the same node. The disk starts as UpToDate.
    Snapshot {
        /// The snapshot's part on this node.
        disk: Disk,
        /// The size of the snapshot.
        bytes: u64,
    },
    /// The data of the peer. The disk starts as Inconsistent, and a resync fills it.
    Peer,
    /// The data of a snapshot that only other nodes have. The disk starts as UpToDate.
    RemoteSnapshot {
        /// One part of the snapshot, which identifies it. The node may read any part.
        disk: Disk,
        /// The size of the snapshot.
        bytes: u64,
    },
}

impl Operation {
    /// Whether the volume must be down on the node. That begins when all nodes have prepared their disks.
    #[must_use]
    pub fn stops_on(&self, node: &str) -> bool {
        self.kind != OperationKind::Grow && self.nodes.contains_key(node) && self.has_reached(Stage::Prepared)
    }

    /// Whether all nodes have come at least to `stage`.
    #[must_use]
    pub fn has_reached(&self, stage: Stage) -> bool {
        self.nodes.values().all(|progress| progress.stage >= stage)
    }
}

impl OperationKind {
    /// The command that starts an operation of this kind, such as `volume grow`.
    #[must_use]
    pub const fn command(&self) -> &'static str {
        match self {
            Self::Create => "volume create",
            Self::Grow => "volume grow",
            Self::Rollback { .. } => "snapshot rollback",
            Self::Replace => "volume replace-disk",
            Self::AddCopy => "volume add-copy",
            Self::ReplaceCopy => "volume replace-copy",
            Self::RemoveCopy => "volume remove-copy",
            Self::Convert => "volume convert",
            Self::Delete { .. } | Self::DeleteData => "volume delete",
            Self::Rename { .. } => "volume rename",
        }
    }

    /// Whether the operation replaces or deletes the data that clients see.
    #[must_use]
    pub const fn replaces_data(&self) -> bool {
        matches!(self, Self::Rollback { .. } | Self::Delete { .. } | Self::DeleteData)
    }

    /// Whether no client can continue after the operation, because its data or its export name is gone.
    #[must_use]
    pub const fn ends_clients(&self) -> bool {
        self.replaces_data() || matches!(self, Self::Rename { .. })
    }

    pub(crate) const fn adds_host(&self) -> bool {
        matches!(self, Self::AddCopy | Self::ReplaceCopy)
    }
}

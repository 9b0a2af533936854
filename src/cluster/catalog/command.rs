//! The commands on pools, volumes, snapshots and schedules, as release 0.2.0 sends them to the daemon.
//!
//! The enums only serve that release, and get no new variants. Today's requests are in the crate `shimai-api`.

use core::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::{JobKind, PoolKind};

/// The first argument of a cluster request whose second argument is a [`StorageCommand`] in JSON.
pub const STORAGE_COMMAND: &str = "storage-command";

/// A command on the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StorageCommand {
    /// A command on a pool.
    Pool(PoolCommand),
    /// A command on a volume.
    Volume(VolumeCommand),
    /// A command on a snapshot.
    Snapshot(SnapshotCommand),
    /// A command on a schedule.
    Schedule(ScheduleCommand),
    /// `volume resync-snapshot`, which the resync handlers of a multi-copy volume run.
    ResyncSnapshot {
        /// The volume's name.
        volume: String,
        /// Whether the resync has finished. Otherwise it is about to begin.
        has_finished: bool,
    },
    /// Asks for all pools and volumes in JSON.
    Show {
        /// Whether to ask the nodes for the free space of their pools.
        with_usage: bool,
    },
}

/// A command on a pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PoolCommand {
    /// The parsed command `pool create`.
    Create {
        /// The pool's name.
        name: String,
        /// The kind of storage and its location.
        kind: PoolKind,
        /// The nodes that have the pool. Empty means all nodes.
        nodes: Vec<String>,
    },
    /// The parsed command `pool delete`.
    Delete {
        /// The pool's name.
        name: String,
    },
}

/// The arguments that `volume create` and `volume clone` share.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NewVolume {
    /// The volume's name.
    pub name: String,
    /// The pool. `None` means the default pool, or for a clone the pool of its source.
    pub pool: Option<String>,
    /// The nodes for the copies. Empty lets the cluster choose.
    pub nodes: Vec<String>,
    /// The node that restores a backup into the volume. It gets a copy if it can take one.
    #[serde(skip)]
    pub restoring_node: Option<String>,
    /// A node that gets a copy if it can take one.
    #[serde(skip)]
    pub preferred_node: Option<String>,
    /// Whether the caller formats the volume later, and records that.
    #[serde(skip)]
    pub awaits_format: bool,
    /// The number of copies. `None` means one on each of `nodes`, or two.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copies: Option<usize>,
    /// Whether a volume with two copies follows the multi-copy rules. Any other number of copies always does.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_multi_copy: bool,
    /// The size of a clone in bytes. `None` means that of its snapshot.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clone_size: Option<u64>,
    /// The directory at which the volume's file system is mounted.
    pub mount: Option<String>,
    /// The file system type.
    pub fs: Option<String>,
    /// The virtual IP.
    pub vip: Option<String>,
    /// The `OPTION=VALUE` pairs.
    pub options: Vec<(String, String)>,
}

/// The arguments of `volume add-copy` and `volume replace-copy`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NewCopy {
    /// The node that becomes a host.
    pub node: String,
    /// The pool. `None` means that of the replaced copy, or else that of the volume.
    pub pool: Option<String>,
    /// Whether the copy begins a new site.
    pub is_asynchronous: bool,
    /// Whether the host gets no disk.
    pub is_diskless: bool,
    /// A host of the site to join. `None` means the site of the replaced copy, or else the serving site.
    pub site_of: Option<String>,
    /// The replication address. `None` means the member's first address with the volume's port.
    pub address: Option<SocketAddr>,
    /// The node whose copy is removed when the new one has been filled.
    pub replaces: Option<String>,
}

/// A command on a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeCommand {
    /// The parsed command `volume create`.
    Create {
        /// The new volume.
        volume: NewVolume,
        /// The new volume's size in bytes.
        size: u64,
    },
    /// The parsed command `volume clone`.
    Clone {
        /// The volume that has the snapshot.
        source: String,
        /// The snapshot's name.
        snapshot: String,
        /// The new volume.
        volume: NewVolume,
    },
    /// The parsed command `volume set`.
    Set {
        /// The volume's name.
        name: String,
        /// The `OPTION=VALUE` pairs. An empty value resets the option.
        options: Vec<(String, String)>,
    },
    /// The parsed command `volume grow`.
    Grow {
        /// The volume's name.
        name: String,
        /// The new size in bytes.
        size: u64,
    },
    /// The parsed command `volume delete`.
    Delete {
        /// The volume's name.
        name: String,
        /// Whether the disks of the copies stay on their nodes.
        keeps_disks: bool,
    },
    /// The parsed command `volume adopt`.
    Adopt {
        /// The name of the resource in the `.res` files.
        name: String,
        /// The pool for snapshots and new disks. `None` means the default pool.
        pool: Option<String>,
    },
    /// The parsed command `volume replace-disk`.
    ReplaceDisk {
        /// The volume's name.
        name: String,
        /// The node that gets a new disk.
        node: String,
        /// The pool of the new disk. `None` means that of the old one.
        pool: Option<String>,
    },
    /// The parsed command `volume add-copy` or `volume replace-copy`.
    AddCopy {
        /// The volume's name.
        name: String,
        /// The new host.
        copy: NewCopy,
    },
    /// The parsed command `volume remove-copy`.
    RemoveCopy {
        /// The volume's name.
        name: String,
        /// The host to remove.
        node: String,
    },
    /// The parsed command `volume move-site`.
    MoveSite {
        /// The volume's name.
        name: String,
        /// A host of the site that is to serve.
        node: String,
    },
    /// The parsed command `volume convert --two-copy`.
    Convert {
        /// The volume's name.
        name: String,
    },
    /// The parsed command `node evacuate`.
    Evacuate {
        /// The node that gives up all its copies.
        node: String,
    },
    /// The parsed command `snapshot rollback`.
    Rollback {
        /// The volume's name.
        name: String,
        /// The snapshot to return to.
        snapshot: String,
    },
    /// `dump`: asks for the volume as `.res` text.
    Dump {
        /// The volume's name.
        name: String,
    },
}

/// A command on a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SnapshotCommand {
    /// The parsed command `snapshot create`.
    Create {
        /// The volume's name.
        volume: String,
        /// The snapshot's name.
        name: String,
    },
    /// The parsed command `snapshot delete`.
    Delete {
        /// The volume's name.
        volume: String,
        /// The snapshot's name.
        name: String,
    },
}

/// A command on a schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ScheduleCommand {
    /// The parsed command `schedule create`.
    Create {
        /// The volume's name.
        volume: String,
        /// The job to run.
        job: JobKind,
        /// The interval between two starts.
        every_seconds: u64,
        /// How many snapshots or backups to keep.
        keep: Option<u32>,
        /// The directory for backups.
        directory: Option<String>,
    },
    /// The parsed command `schedule delete`.
    Delete {
        /// The volume's name.
        volume: String,
        /// The job to stop running.
        job: JobKind,
    },
}

//! Volumes with their copies, users, snapshots and schedules.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Id;

/// The status of one volume in the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct VolumeView {
    /// The name.
    pub name: String,
    /// The id, which distinguishes it from an earlier one of the same name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<Id>,
    /// The idempotency key of the request that created it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The labels that callers have set.
    pub labels: BTreeMap<String, String>,
    /// The size in bytes.
    pub size: u64,
    /// The bytes that a copy takes in its pool, on the node where that is most. Absent if no node has measured it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub used: Option<u64>,
    /// The same for all snapshots together.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshots_used: Option<u64>,
    /// The file system, while a node has it mounted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file_system: Option<super::FileSystemView>,
    /// The pool for new disks.
    pub pool: String,
    /// What the volume is doing.
    pub state: VolumeState,
    /// The node that serves the volume.
    pub primary: Option<String>,
    /// The NBD URI on the Primary.
    pub uri: Option<String>,
    /// The URIs on the NBD ports of the Primary's daemon options, with the virtual IP where that reaches them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub network_uris: Vec<String>,
    /// The clients that may open the volume over the network.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub exports: Vec<super::ExportView>,
    /// The export name that is valid only until the contents are replaced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub export: Option<String>,
    /// What uses the volume. Only `volume show` asks for that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub users: Option<Vec<UserView>>,
    /// The hosts that have a disk.
    pub copies: Vec<CopyView>,
    /// The hosts without a disk.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub diskless_hosts: Vec<CopyView>,
    /// How many copies of the serving site must have a write. Absent for a two-copy volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub minimum: Option<usize>,
    /// A copy of the site that the volume is moving to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub moving_to: Option<String>,
    /// The mount point.
    pub mount: Option<String>,
    /// The virtual IP.
    pub vip: Option<String>,
    /// The block device for which the volume is reserved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attachment: Option<AttachmentView>,
    /// The attachments that do not write: those of snapshots, and that of an incoming migration.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub readers: Vec<AttachmentView>,
    /// Whether the creator of the volume has yet to format it. Only then is it known to have no data.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub awaits_format: bool,
    /// Whether the volume was created for a backup, and does not have all of it yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub awaits_restore: bool,
    /// The options that differ from the defaults. A secret is masked.
    pub options: BTreeMap<String, String>,
    /// The snapshots, oldest first.
    pub snapshots: Vec<SnapshotView>,
    /// The recurring jobs.
    pub schedules: Vec<ScheduleView>,
    /// The backup with the newest data, scheduled or not. The cluster does not know whether it still exists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub newest_backup: Option<BackupView>,
    /// Why the last operation was undone, or why a step keeps failing.
    pub problem: Option<String>,
}

/// The reservation of a volume for a block device on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct AttachmentView {
    /// The attachment's id. A later attachment has another one, and another device.
    pub id: Id,
    /// The node with the device.
    pub node: String,
    /// The caller's name for the device's user.
    pub owner: Option<String>,
    /// When it was requested, in seconds since 1970.
    pub since: u64,
    /// The device's path on the node. Absent until the device exists.
    pub device: Option<String>,
    /// Whether the device waits through failovers and allows live migration.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub migratable: bool,
    /// The snapshot that the device presents in place of the volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<String>,
}

/// One user of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct UserView {
    /// The kind of user.
    pub kind: UserKind,
    /// Absent for a client that is not connected.
    pub node: Option<String>,
    /// The name of the process, client or cluster resource.
    pub description: String,
}

/// The kind of a user of a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum UserKind {
    /// A cluster resource that needs the volume.
    Resource,
    /// A connected NBD client.
    Client,
    /// An NBD client that has lost its connection, and may reconnect.
    DisconnectedClient,
    /// A block device from `volume attach` or `attach-device`.
    Device,
    /// A process, a mount, a swap area or another device on a block device of the volume.
    Local,
    /// The node could not be asked. The description has the reason.
    #[default]
    #[serde(other)]
    Unknown,
}

/// The copy of a volume on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct CopyView {
    /// The host.
    pub node: String,
    /// The path of the disk. It is empty on a diskless host.
    pub path: String,
    /// The bytes that the disk takes in its pool, if its node has measured them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub used: Option<u64>,
    /// Whether the disk is outside the pools.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_adopted: bool,
    /// Whether the host takes part in the cluster.
    pub is_online: bool,
    /// Whether the copy has every acknowledged write.
    pub is_in_sync: bool,
    /// The site of a host of a multi-copy volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub site: Option<u8>,
    /// Whether the host is outside the serving site.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_asynchronous: bool,
    /// Whether the copy has not finished its first resync.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_filling: bool,
    /// Whether the host is being removed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_leaving: bool,
    /// The node whose copy will take the place of this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaced_by: Option<String>,
    /// The age of the oldest write that an asynchronous copy lacks, if the Primary knows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag_ms: Option<u64>,
    /// What the checksums have found. Absent if the copy has none, or if its node was not asked or did not reply.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checksums: Option<super::ChecksumView>,
}

/// One snapshot of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct SnapshotView {
    /// The volume's name.
    pub volume: String,
    /// The name.
    pub name: String,
    /// The id, which distinguishes it from an earlier one of the same name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<Id>,
    /// The idempotency key of the request that created it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The labels that callers have set.
    pub labels: BTreeMap<String, String>,
    /// When it was taken, in seconds since 1970.
    pub at: u64,
    /// The size of the volume at that time.
    pub size: u64,
    /// The bytes that it takes in its pool, on the node where that is most. Absent if no node has measured it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub used: Option<u64>,
    /// The nodes that have a complete copy of it.
    pub nodes: Vec<String>,
    /// Whether it can be read, cloned and rolled back to.
    pub is_ready: bool,
    /// The nodes that are getting it from another node.
    pub copying_to: Vec<String>,
    /// The nodes that had it, and no longer do.
    pub missing_on: Vec<String>,
    /// How long writes were paused.
    pub pause_micros: u64,
    /// The clone that is being created from this temporary snapshot. The cluster deletes the snapshot afterwards.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub for_clone: Option<String>,
    /// The other volumes whose snapshots of this name were taken at the same instant.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub with: Vec<String>,
}

/// One schedule of a volume. Times are in seconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct ScheduleView {
    /// The volume's name.
    pub volume: String,
    /// The job to run.
    pub job: Job,
    /// The interval between two starts.
    pub every_seconds: u64,
    /// How many snapshots or backups are kept.
    pub keep: Option<u32>,
    /// The directory or `s3://` location for backups.
    pub directory: Option<String>,
    /// When the schedule was created.
    pub created: u64,
    /// The node that is running the job.
    pub running_on: Option<String>,
    /// When a run last succeeded.
    pub last_success: Option<u64>,
    /// Why the last run failed, if it did.
    pub last_error: Option<String>,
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
    /// When the last run began whose backup has passed the check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_check: Option<u64>,
    /// When the next run is due.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_run: Option<u64>,
}

/// One backup of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct BackupView {
    /// The time of its data, in seconds since 1970.
    pub at: u64,
    /// The node that wrote it.
    pub node: String,
    /// Its path on that node, or its URL.
    pub location: String,
}

impl ScheduleView {
    /// The job with the schedule's name, such as `snapshot` or `snapshot:daily`.
    #[must_use]
    pub fn label(&self) -> String {
        self.name.as_ref().map_or_else(|| self.job.to_string(), |name| format!("{}:{name}", self.job))
    }
}

impl SnapshotView {
    /// The state in one word: `ready`, `degraded`, `copying` or `lost`.
    #[must_use]
    pub fn state(&self) -> &'static str {
        match (self.is_ready, self.missing_on.is_empty()) {
            (true, true) => "ready",
            (true, false) => "degraded",
            (false, true) => "copying",
            (false, false) => "lost",
        }
    }
}

/// What a volume is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum VolumeState {
    /// The disks are being built.
    Creating,
    /// The file system is being created.
    Formatting,
    /// The volume is served, and all copies are current.
    Ready,
    /// The volume is served, but a copy is offline or not in sync.
    Degraded,
    /// The volume has no Primary.
    Stopped,
    /// The disks or the file system are being enlarged.
    Growing,
    /// The data is being returned to a snapshot.
    RollingBack,
    /// A restore has not finished, so clients are refused.
    Restoring,
    /// A disk or a copy is being replaced.
    Replacing,
    /// A new host is being added or filled.
    AddingCopy,
    /// A host is being removed.
    RemovingCopy,
    /// The replication rules are being changed.
    Converting,
    /// Another site is taking over.
    ChangingSite,
    /// The volume is being deleted.
    Deleting,
    /// The volume is getting another name.
    Renaming,
    /// The volume was deleted, and is listed until its last snapshot is deleted too.
    SnapshotsOnly,
    /// The member has no quorum, or a later release has added the state.
    #[default]
    #[serde(other)]
    Unknown,
}

impl VolumeState {
    /// The word in JSON and in the output of commands.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Creating => "creating",
            Self::Formatting => "formatting",
            Self::Ready => "ready",
            Self::Degraded => "degraded",
            Self::Stopped => "stopped",
            Self::Growing => "growing",
            Self::Restoring => "restoring",
            Self::RollingBack => "rolling-back",
            Self::Replacing => "replacing",
            Self::AddingCopy => "adding-copy",
            Self::RemovingCopy => "removing-copy",
            Self::Converting => "converting",
            Self::ChangingSite => "changing-site",
            Self::Deleting => "deleting",
            Self::Renaming => "renaming",
            Self::SnapshotsOnly => "snapshots-only",
            Self::Unknown => "unknown",
        }
    }
}

impl fmt::Display for VolumeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The job that a schedule runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Job {
    /// Takes a snapshot.
    #[default]
    Snapshot,
    /// Writes a backup.
    Backup,
    /// Compares the copies.
    Verify,
}

impl Job {
    /// The word in JSON and in the output of commands.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Snapshot => "snapshot",
            Self::Backup => "backup",
            Self::Verify => "verify",
        }
    }
}

impl fmt::Display for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

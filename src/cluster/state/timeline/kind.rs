//! The kinds of timeline events, with their names and their English phrases.
//!
//! Programs search the output for these phrases (`Node .* is lost`), so they are a stable interface: a released phrase
//! never changes, and a new event gets a new one. The tests of `phrases` and `storage` list them all.

use serde::{Deserialize, Serialize};

/// The kind of a timeline event. It is serialized under its [`name`](Self::name), as a storage report or a transaction has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EventKind {
    /// A node has joined.
    NodeJoined,
    /// A node was declared lost.
    NodeLost,
    /// A node has stopped its services and left cleanly.
    NodeLeft,
    /// The fencing of a node has started.
    FencingBegun,
    /// A node is confirmed as fenced.
    FencingSucceeded,
    /// The fencing of a node has failed.
    FencingFailed,
    /// Services that ran only on a lost node are about to start elsewhere.
    FailoverBegun,
    /// All services of a failover are running again.
    FailoverSucceeded,
    /// A service was started.
    Started,
    /// A service was stopped.
    Stopped,
    /// A service was promoted.
    Promoted,
    /// A service was demoted.
    Demoted,
    /// A service was live-migrated.
    Moved,
    /// An operation on a service has failed.
    Failed,
    /// The configuration was changed.
    Configured,
    /// A disk returned an error, or did not reply.
    DiskFailed,
    /// An operator detached a disk.
    DiskDetached,
    /// A disk was attached.
    DiskAttached,
    /// The replication link went down.
    LinkLost,
    /// The replication link came up.
    LinkConnected,
    /// The nodes found a split brain.
    SplitBrain,
    /// A resync started.
    ResyncStarted,
    /// A resync made its target UpToDate.
    ResyncFinished,
    /// A resync ended early.
    ResyncInterrupted,
    /// A verify found no differences.
    VerifyPassed,
    /// A verify found differences, or ended early.
    VerifyFailed,
    /// A volume changed its size.
    Resized,
    /// A backup was restored.
    Restored,
    /// A restore ended after it had begun to write.
    RestoreFailed,
    /// A volume was created or cloned.
    VolumeCreated,
    /// A volume was deleted.
    VolumeDeleted,
    /// A volume from `.res` files was taken into the cluster log.
    VolumeAdopted,
    /// An operation on a volume ended without effect.
    OperationUndone,
    /// A copy got a new, empty disk.
    DiskReplaced,
    /// A snapshot was taken. The detail is its name.
    SnapshotCreated,
    /// A snapshot was deleted. The detail is its name.
    SnapshotDeleted,
    /// A snapshot could not be taken.
    SnapshotFailed,
    /// A volume was rolled back to a snapshot.
    RolledBack,
    /// A scheduled backup has succeeded.
    BackupFinished,
    /// A scheduled backup has failed.
    BackupFailed,
    /// A volume got a new copy or diskless host.
    HostAdded,
    /// A copy or diskless host was removed from a volume.
    HostRemoved,
    /// A node has received an existing snapshot, or has found its missing part again. The detail is the snapshot's name.
    SnapshotStored,
    /// A node no longer has its part of a snapshot. The detail is the snapshot's name.
    SnapshotLost,
    /// The Primary continues without a copy whose disk or link is hung or slow.
    CopyLeftBehind,
    /// A network client has asked for a change. The detail names the caller and the command.
    ChangeRequested,
    /// An export was created or changed. The detail has the client and its access.
    Exported,
    /// An export was removed. The detail is the client.
    Unexported,
    /// A node has created the device of an attachment.
    VolumeAttached,
    /// An operator has ended an attachment.
    VolumeDetached,
    /// An attachment has ended with its device or with its node's lease.
    AttachmentLost,
    /// Damaged blocks of a copy or a snapshot were rewritten from another node.
    BlocksHealed,
    /// A copy or a snapshot has damaged blocks that no node could heal.
    BlocksBad,
    /// A scrub has checked every block of a copy.
    ScrubFinished,
    /// A volume was imported from a pool. The detail is the disk's path.
    VolumeImported,
    /// One member has rebuilt the cluster, which is the subject. The detail names the former members.
    ClusterRebuilt,
    /// A disk that may have newer data stays in its pool, outside the catalog. The detail is its path.
    DiskKept,
    /// A node has returned from a silence that caused a failover. The subject is the timeouts, and the detail is the seconds.
    NodeStalled,
    /// A volume was renamed. The detail is its former name.
    VolumeRenamed,
    /// A storage event that a later release reports. It never enters the timeline.
    #[serde(other)]
    Unknown,
}

/// What the events of a kind are about.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    Cluster,
    Storage,
    StorageFailure,
}

impl EventKind {
    /// The kinds that are about nodes, services and the configuration, in the order of declaration.
    pub const NON_STORAGE: [Self; 15] = [
        Self::NodeJoined,
        Self::NodeLost,
        Self::NodeLeft,
        Self::FencingBegun,
        Self::FencingSucceeded,
        Self::FencingFailed,
        Self::FailoverBegun,
        Self::FailoverSucceeded,
        Self::Started,
        Self::Stopped,
        Self::Promoted,
        Self::Demoted,
        Self::Moved,
        Self::Failed,
        Self::Configured,
    ];

    /// The name in JSON and in alerts, such as `disk-failed`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.row().1
    }

    /// Whether the event is about a replicated resource, and not about a node, a service or the configuration.
    #[must_use]
    pub fn is_storage(self) -> bool {
        self.row().0 != Class::Cluster
    }

    /// Whether an operation on a service, or a part of the storage, has failed.
    #[must_use]
    pub fn is_failure(self) -> bool {
        self == Self::Failed || self.row().0 == Class::StorageFailure
    }

    /// The phrase, with the placeholders `{node}`, `{services}` and `{detail}`.
    pub(super) const fn phrase(self) -> &'static str {
        self.row().2
    }

    /// The class, the name and the phrase.
    #[rustfmt::skip]
    const fn row(self) -> (Class, &'static str, &'static str) {
        use Class::{Cluster, Storage, StorageFailure};
        match self {
            Self::NodeJoined => (Cluster, "node-joined", "Node {node} has joined"),
            Self::NodeLost => (Cluster, "node-lost", "Node {node} is lost"),
            Self::NodeLeft => (Cluster, "node-left", "Node {node} has left"),
            Self::FencingBegun => (Cluster, "fencing-begun", "Fencing of {node} begins, by {detail}"),
            Self::FencingSucceeded => (Cluster, "fencing-succeeded", "Fencing of {node} succeeded, as {detail} says"),
            Self::FencingFailed => (Cluster, "fencing-failed", "Fencing of {node} failed: {detail}"),
            Self::FailoverBegun => (Cluster, "failover-begun", "Start to fail-over from {node}: {services}"),
            Self::FailoverSucceeded => (Cluster, "failover-succeeded", "Fail-over from {node} succeeded: {services}"),
            Self::Started => (Cluster, "started", "{services} started on {node}"),
            Self::Stopped => (Cluster, "stopped", "{services} stopped on {node}"),
            Self::Promoted => (Cluster, "promoted", "{services} promoted on {node}"),
            Self::Demoted => (Cluster, "demoted", "{services} demoted on {node}"),
            Self::Moved => (Cluster, "moved", "{services} moved from {detail} to {node}"),
            Self::Failed => (Cluster, "failed", "{services} failed on {node}: {detail}"),
            Self::Configured => (Cluster, "configured", "{node} changed the configuration: {detail}"),
            Self::DiskFailed => (StorageFailure, "disk-failed", "disk of {services} failed on {node}: {detail}"),
            Self::DiskDetached => (Storage, "disk-detached", "disk of {services} detached on {node}"),
            Self::DiskAttached => (Storage, "disk-attached", "disk of {services} attached on {node}"),
            Self::LinkLost => (StorageFailure, "link-lost", "replication link of {services} lost on {node}: {detail}"),
            Self::LinkConnected => (Storage, "link-connected", "replication link of {services} connected between {node} and {detail}"),
            Self::SplitBrain => (StorageFailure, "split-brain", "split brain of {services} between {node} and {detail}"),
            Self::ResyncStarted => (Storage, "resync-started", "resync of {services} from {node} to {detail} started"),
            Self::ResyncFinished => (Storage, "resync-finished", "resync of {services} from {node} to {detail} finished"),
            Self::ResyncInterrupted => (StorageFailure, "resync-interrupted", "resync of {services} from {node} to {detail} was interrupted"),
            Self::VerifyPassed => (Storage, "verify-passed", "verify of {services} passed on {node}: {detail}"),
            Self::VerifyFailed => (StorageFailure, "verify-failed", "verify of {services} failed on {node}: {detail}"),
            Self::Resized => (Storage, "resized", "volume {services} resized to {detail}"),
            Self::Restored => (Storage, "restored", "restore of {services} finished on {node}: {detail}"),
            Self::RestoreFailed => (StorageFailure, "restore-failed", "restore of {services} failed on {node}: {detail}"),
            Self::VolumeCreated => (Storage, "volume-created", "volume {services} created on {node}: {detail}"),
            Self::VolumeDeleted => (Storage, "volume-deleted", "volume {services} deleted on {node}"),
            Self::VolumeRenamed => (Storage, "volume-renamed", "volume {detail} renamed to {services}"),
            Self::VolumeAdopted => (Storage, "volume-adopted", "volume {services} adopted on {node}"),
            Self::VolumeImported => (Storage, "volume-imported", "volume {services} imported on {node}: {detail}"),
            Self::ClusterRebuilt => (Storage, "cluster-rebuilt", "cluster {services} rebuilt on {node} without {detail}"),
            Self::DiskKept => (StorageFailure, "disk-kept", "disk of {services} that may have newer data kept on {node}: {detail}"),
            Self::OperationUndone => (StorageFailure, "operation-undone", "change of volume {services} was undone: {detail}"),
            Self::DiskReplaced => (Storage, "disk-replaced", "disk of {services} replaced on {node}"),
            Self::VolumeAttached => (Storage, "volume-attached", "volume {services} attached on {node}"),
            Self::VolumeDetached => (Storage, "volume-detached", "volume {services} detached from {node}"),
            Self::AttachmentLost => (StorageFailure, "attachment-lost", "attachment of {services} lost on {node}: {detail}"),
            Self::HostAdded => (Storage, "host-added", "host {node} added to volume {services}"),
            Self::HostRemoved => (Storage, "host-removed", "host {node} removed from volume {services}"),
            Self::Exported => (Storage, "exported", "volume {services} exported to {detail}"),
            Self::Unexported => (Storage, "unexported", "export of {services} to {detail} removed"),
            Self::SnapshotCreated => (Storage, "snapshot-created", "snapshot {detail} of {services} created on {node}"),
            Self::SnapshotDeleted => (Storage, "snapshot-deleted", "snapshot {detail} of {services} deleted"),
            Self::SnapshotFailed => (StorageFailure, "snapshot-failed", "snapshot of {services} failed: {detail}"),
            Self::SnapshotStored => (Storage, "snapshot-stored", "snapshot {detail} of {services} stored on {node}"),
            Self::SnapshotLost => (StorageFailure, "snapshot-lost", "snapshot {detail} of {services} lost on {node}"),
            Self::ChangeRequested => (Storage, "change-requested", "change of {services} requested on {node} by {detail}"),
            Self::RolledBack => (Storage, "rolled-back", "volume {services} rolled back to snapshot {detail}"),
            Self::BackupFinished => (Storage, "backup-finished", "backup of {services} finished on {node}: {detail}"),
            Self::BackupFailed => (StorageFailure, "backup-failed", "backup of {services} failed on {node}: {detail}"),
            Self::BlocksHealed => (StorageFailure, "blocks-healed", "damaged blocks of {services} healed on {node}: {detail}"),
            Self::BlocksBad => (StorageFailure, "blocks-bad", "damaged blocks of {services} cannot be healed on {node}: {detail}"),
            Self::ScrubFinished => (Storage, "scrub-finished", "scrub of {services} finished on {node}"),
            Self::CopyLeftBehind => (StorageFailure, "copy-left-behind", "copy of {services} on {node} left behind: {detail}"),
            Self::NodeStalled => (Storage, "node-stalled", "{node} stalled or was unreachable for {detail} s, too long for the timeouts \"{services}\"; see `shimai cluster timeouts`"),
            Self::Unknown => (Cluster, "unknown", ""),
        }
    }
}

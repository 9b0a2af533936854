//! The notes and warnings of a change. Handlers return the facts, and only this file has the sentences.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Id;
use shimai_model::units::format_size;

/// A note or a warning with its sentence, which a client can show without knowing the kind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Described{T}")]
#[non_exhaustive]
pub struct Described<T> {
    /// The kind and its fields.
    #[serde(flatten)]
    pub fact: T,
    /// The sentence for people. Its wording can change.
    pub message: String,
}

impl<T: fmt::Display> From<T> for Described<T> {
    fn from(fact: T) -> Self {
        Self { message: fact.to_string(), fact }
    }
}

/// One thing that a change has done or found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[serde(tag = "kind", rename_all = "kebab-case", rename_all_fields = "kebab-case")]
#[non_exhaustive]
#[allow(missing_docs, reason = "the sentence of each variant describes it")]
pub enum Note {
    #[error("nothing was changed")]
    Unchanged,
    #[error("started the operation {id}; `shimai operation wait {id}` waits for it")]
    Started { id: Id },
    #[error("cancelled the operation {id}; a copy that is being moved still moves")]
    Cancelled { id: Id },
    #[error("cancelled the operation {id}; the nodes remove what it has built")]
    Undone { id: Id },
    #[error("pool {pool} is ready on {}", .nodes.join(", "))]
    PoolReady { pool: String, nodes: Vec<String> },
    #[error("deleted pool {pool}; its directory or volume group is unchanged")]
    PoolDeleted { pool: String },
    #[error("created the volume {volume} with {} on {}", format_size(*.size), .nodes.join(", "))]
    VolumeCreated { volume: String, size: u64, nodes: Vec<String> },
    #[error("the file system is XFS, because shimaid on {node} lacks CAP_SYS_RESOURCE to grow a mounted ext4")]
    XfsChosen { node: String },
    #[error("copied {path} to {volume}, and verified the copy")]
    SourceCopied { volume: String, path: String },
    #[error(
        "the size of {volume} was rounded up by {bytes} bytes; if the image has a GPT, `sgdisk -e` moves its backup table to the new end"
    )]
    ImagePadded { volume: String, bytes: u64 },
    #[error(
        "the original files are now in {renamed_to} on {node}, and you can delete them; a shell that was in {directory} must change to it again"
    )]
    #[serde(rename = "source-hidden")]
    SourceRenamed {
        directory: String,
        node: String,
        #[serde(default)]
        renamed_to: String,
    },
    #[error("a resync is filling the copy on {node}")]
    Resyncing { node: String },
    #[error("served by {node} at {uri}")]
    Served { node: String, uri: String },
    #[error("mounted on {node} at {directory}")]
    Mounted { node: String, directory: String },
    #[error("network clients can only read {volume} while the cluster mounts it")]
    ReadOnlyOverNetwork { volume: String },
    #[error("the address {vip} is on {node}")]
    AddressStarted { vip: String, node: String },
    #[error("removed the mount of {volume} at {directory}; the file system stays on the volume")]
    MountRemoved { volume: String, directory: String },
    #[error("removed the address {vip} from {volume}")]
    AddressRemoved { volume: String, vip: String },
    #[error("attached {volume} on {node}")]
    Attached { volume: String, node: String },
    #[error("detached {volume} from {node}")]
    Detached { volume: String, node: String },
    #[error("saved the options of {volume}, which its nodes now apply")]
    OptionsSaved { volume: String },
    #[error("the copy on {node} has checksums now; a scrub computes those of the existing data")]
    ChecksumsEnabled { node: String },
    #[error("the copy on {node} gets its checksums when it runs again")]
    ChecksumsDeferred { node: String },
    #[error(
        "{volume} has no checksums; when every member is online with shimai 0.6.0 or later, run `shimai volume set {volume} checksums=on`"
    )]
    ChecksumsUnsupported { volume: String },
    #[error("saved the labels of {volume}")]
    LabelsSaved { volume: String },
    #[error("the size of {volume} is {}", format_size(*.size))]
    VolumeSize { volume: String, size: u64 },
    #[error("the file system on {directory} has grown too")]
    FileSystemGrown { directory: String },
    #[error("the file system of {volume} grows when it is mounted at {directory}")]
    FileSystemGrowsLater { volume: String, directory: String },
    #[error("rolled {volume} back to the snapshot {snapshot}")]
    RolledBack { volume: String, snapshot: String },
    #[error("the replaced data is in the snapshot {volume}@{snapshot}")]
    ReplacedDataSaved { volume: String, snapshot: String },
    #[error("{volume} has a new disk on {node}, which a resync is filling; `shimai status` shows the progress")]
    DiskReplaced { volume: String, node: String },
    #[error("kept the disk {path} on {node}")]
    DiskKept { path: String, node: String },
    #[error("deleted the volume {volume}")]
    VolumeDeleted { volume: String },
    #[error(
        "{node} is still deleting its disks; it may be waiting for a check of the remaining data, or for a slow or hung pool"
    )]
    RemovalSlow { node: String },
    #[error("{node} is offline, and deletes its disks when it returns")]
    RemovalDeferred { node: String },
    #[error(
        "{node} keeps its disk of {volume} unless that is Inconsistent, because it may have writes that a forced promotion has discarded; `shimai why {volume}` shows how to import it while {node} is online"
    )]
    DiskKeptAfterForce { volume: String, node: String },
    #[error("exported {volume} to {client} as its only writer")]
    Exported { volume: String, client: String },
    #[error("exported {volume} to {client} for shared writing")]
    ExportedShared { volume: String, client: String },
    #[error("exported {volume} to {client} for reading")]
    ExportedReadOnly { volume: String, client: String },
    #[error("removed the export of {volume} to {client}")]
    Unexported { volume: String, client: String },
    #[error("the cluster keeps the certificate of {client}; to replace it, run `shimai volume forget-client {client}`")]
    ClientKept { client: String },
    #[error("forgot the certificate of {client}; delete its credentials, so that its next export creates new ones")]
    ClientForgotten { client: String },
    #[error(
        "{client} had not disconnected from {volume}, so its old export name never works again; its next export prints a new one"
    )]
    ExportNameRevoked { volume: String, client: String },
    #[error(
        "the export name of {volume} has changed; run `shimai volume export` again for {client}, and give its guest the new settings"
    )]
    ExportNameChanged { volume: String, client: String },
    #[error(
        "to grow a running guest's disk, run `virsh blockresize DOMAIN DISK {size}B` after its next request; a client whose export \
         name lacks /resizable must reconnect first, for example through `shimai volume move`"
    )]
    GuestNeedsResize { size: u64 },
    #[error("adopted {volume} on {}", .nodes.join(", "))]
    Adopted { volume: String, nodes: Vec<String> },
    #[error("imported {volume} from {path}; snapshots: {snapshots}")]
    Imported { volume: String, path: String, snapshots: usize },
    #[error("the definition of {volume} in the .res files no longer has any effect, and you can remove it")]
    DefinitionUnused { volume: String },
    #[error("added {node} to {volume}; the change is completed when the volume has a Primary")]
    HostAwaitsPrimary { node: String, volume: String },
    #[error("moved the copy of {volume} from {old} to {node}")]
    CopyMoved { volume: String, old: String, node: String },
    #[error("added {node} to {volume} as a diskless host")]
    DisklessHostAdded { node: String, volume: String },
    #[error("added an asynchronous copy of {volume} on {node}")]
    AsynchronousCopyAdded { volume: String, node: String },
    #[error("added a copy of {volume} on {node}")]
    CopyAdded { volume: String, node: String },
    #[error("removed {node} from {volume}")]
    HostRemoved { node: String, volume: String },
    #[error("the copies of {volume} are on {}", .nodes.join(", "))]
    Copies { volume: String, nodes: Vec<String> },
    #[error("the site of {node} serves {volume}, and the other copies are asynchronous")]
    SiteMoved { node: String, volume: String },
    #[error("renamed {old} to {volume}; the files of its disks keep their names")]
    VolumeRenamed { old: String, volume: String },
    #[error(
        "the earlier backups stay in the directory {old}, where restore and --keep find them; the next backup of {volume} is full"
    )]
    BackupsKeepName { old: String, volume: String },
    #[error("moved {volume} to the pool {pool}")]
    PoolMoved { volume: String, pool: String },
    #[error("the copy of {volume} would move from {old} to {node}")]
    CopyWillMove { volume: String, old: String, node: String },
    #[error("the Primary of {volume} would move away from {node}, which restarts its services")]
    PrimaryWillMove { volume: String, node: String },
    #[error("{volume} would change its replication rules, for which {node} must restart its mount and its services")]
    ServicesWillRestart { volume: String, node: String },
    #[error("copies on each node: {}", Vec::from_iter(.copies.iter().map(|(node, count)| format!("{node}={count}"))).join(", "))]
    CopiesByNode { copies: BTreeMap<String, usize> },
    #[error("{volume} follows the two-copy rules again")]
    ConvertedToPair { volume: String },
    #[error("{volume} follows the multi-copy rules now")]
    ConvertedToMultiCopy { volume: String },
    #[error("no volume has a copy on {node}")]
    Evacuated { node: String },
    #[error("{node} now has the state {state}")]
    NodeStateSet { node: String, state: String },
    #[error("created the snapshot {volume}@{snapshot}")]
    SnapshotCreated { volume: String, snapshot: String },
    #[error("  {node}: {uri}")]
    SnapshotExported { node: String, uri: String },
    #[error("the snapshot is a full copy on {}, and takes {}", .nodes.join(", "), format_size(*.bytes))]
    SnapshotIsCopy { nodes: Vec<String>, bytes: u64 },
    #[error("the snapshot stores its changes since {since} on {}, and takes {}", .nodes.join(", "), format_size(*.bytes))]
    SnapshotIsLayer { nodes: Vec<String>, since: String, bytes: u64 },
    #[error("the next snapshot of {volume} will copy up to {} on {}; later ones store only their changes", format_size(*.bytes), .nodes.join(", "))]
    NextSnapshotIsCopy { volume: String, nodes: Vec<String>, bytes: u64 },
    #[error("the next snapshot of {volume} will store its changes since {since} on {}, so far up to {}", .nodes.join(", "), format_size(*.bytes))]
    NextSnapshotIsLayer { volume: String, nodes: Vec<String>, since: String, bytes: u64 },
    #[error("{node} does not have the snapshot, because its copy is asynchronous")]
    SnapshotSkipsAsynchronousCopy { node: String },
    #[error("{node} does not have the snapshot: it was offline or not in sync, or see `shimai timeline`")]
    SnapshotSkipsCopy { node: String },
    #[error("created the {job} schedule of {volume}; its first run is at {first_run}")]
    ScheduleCreated { job: String, volume: String, first_run: String },
    #[error("changed the {job} schedule of {volume}")]
    ScheduleChanged { job: String, volume: String },
    #[error("the {job} schedule of {volume} is unchanged")]
    ScheduleUnchanged { job: String, volume: String },
    #[error("{volume}: another node takes the backup, into the directory on {node}")]
    BackupForwarded { volume: String, node: String },
    #[error("{line}")]
    BackupOutput { line: String },
    #[error("it has started on {node}, and continues there")]
    JobStarted { node: String },
    #[error("deleted the {job} schedule of {volume}")]
    ScheduleDeleted { job: String, volume: String },
    #[error("{line}")]
    DryRun { line: String },
    /// A kind that a later release has added.
    #[error("unknown")]
    #[serde(other)]
    Unknown,
}

/// Something that needs an operator's attention. One that means a loss, a leak or an ended program refuses a change without `force`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[serde(tag = "kind", rename_all = "kebab-case", rename_all_fields = "kebab-case")]
#[non_exhaustive]
#[allow(missing_docs, reason = "the sentence of each variant describes it")]
pub enum Warning {
    #[error("WARNING: the existing volume {volume} differs from the request in: {}", .settings.join(", "))]
    VolumeDiffers { volume: String, settings: Vec<String> },
    #[error("WARNING: --force overrides this: {user}")]
    UserOverridden { user: String },
    #[error("WARNING: the stop of the mount ends this user, and nothing starts it again: {user}")]
    ProgramEnded { user: String },
    #[error("WARNING: this user cannot follow the Primary to another node, and loses the volume: {user}")]
    UserCutOff { user: String },
    #[error(
        "WARNING: {volume}@{snapshot} has damaged blocks that no node could heal, and they stay unreadable in a clone or after a rollback: {blocks}"
    )]
    SourceDamaged { volume: String, snapshot: String, blocks: u64 },
    #[error("{breach}")]
    BrokenPromise { breach: String },
    #[error(
        "WARNING: the ext4 file system cannot grow while it is mounted, because shimaid on {node} lacks CAP_SYS_RESOURCE; \
         grant that, or use --fs xfs with at least 300 MiB"
    )]
    FileSystemCannotGrow { node: String },
    #[error(
        "WARNING: the file system has not grown, because shimaid on {node} lacks CAP_SYS_RESOURCE; there, run `shimai volume attach {volume}`, \
         `e2fsck -f` and `resize2fs` on the device that it prints, `shimai volume detach {volume}`, and then enable the mount"
    )]
    FileSystemNeedsResize { volume: String, node: String },
    #[error("WARNING: the copy on {node} has no checksums yet, and that node keeps trying: {problem}")]
    ChecksumsPending { node: String, problem: String },
    #[error("WARNING: rebuild-after has no effect while {volume} has several sites")]
    RebuildHasNoEffect { volume: String },
    #[error("WARNING: the option {option} has no effect, because {volume} follows the multi-copy rules")]
    OptionHasNoEffect { volume: String, option: String },
    #[error(
        "WARNING: {volume} lacks a copy until the one on {node} catches up, which begins when that node and its disk are back"
    )]
    CopyAbsent { volume: String, node: String },
    #[error(
        "WARNING: {volume} lacks a copy, because {node} is now an arbiter; `shimai volume replace-copy {volume} {node} NODE` gives it a new one"
    )]
    CopyOnArbiter { volume: String, node: String },
    #[error(
        "WARNING: {volume} has only one copy, which is lost with its disk; `shimai volume add-copy {volume} NODE` adds another"
    )]
    SingleCopy { volume: String },
    #[error(
        "WARNING: {volume} had {before} copies, and now has {copies}; `shimai volume add-copy {volume} NODE` adds another"
    )]
    FewerCopies { volume: String, copies: usize, before: usize },
    #[error(
        "WARNING: this copy of {volume} was in sync, but lacks acknowledged writes if its cluster went on after it had lost that node or disk"
    )]
    ImportedInSync { volume: String },
    #[error("WARNING: {risk}")]
    ImportForced { risk: String },
    #[error("WARNING: the copies of {volume} on {} are in the zone {zone}, and another zone has none; `shimai volume replace-copy` moves one", .nodes.join(", "))]
    ZoneShared { volume: String, zone: String, nodes: Vec<String> },
    #[error(
        "WARNING: the copy on {node} is not in sync; check that TCP port {port} is open between the nodes, and run `shimai why {volume}` there"
    )]
    CopyNotInSync { node: String, port: u16, volume: String },
    #[error(
        "WARNING: {volume} has no virtual IP, so this address stops working at the next move or failover; run `shimai volume set {volume} --vip ADDRESS` and repeat this command, or add --address"
    )]
    ExportDoesNotFailOver { volume: String },
    #[error("WARNING: {problem}")]
    ExportPortClosed { problem: String },
    #[error("WARNING: {volume} still has {count} connections that can write; stop all but one of them")]
    SeveralWriters { volume: String, count: usize },
    #[error("WARNING: {description}")]
    PoolHazard { description: String, hazard: String },
    #[error("WARNING: {description}")]
    PoolUnsafe { description: String, hazard: String },
    #[error(
        "WARNING: {node} shares the directory of pool {pool} with another node, so one failure can destroy both copies; give each node its own disk"
    )]
    PoolShared { node: String, pool: String },
    #[error(
        "WARNING: {directory} on {node} is not empty, and {volume} hides those files while it is mounted there; they are not replicated, and `shimai volume create --from DIR` copies them to a new volume"
    )]
    FilesHidden { directory: String, node: String, volume: String },
    #[error(
        "WARNING: {volume} on {node} has moved from the adopted disk {old} to {new} in pool {pool}; to use another pool, run `shimai volume replace-disk {volume} {node} --pool POOL`"
    )]
    AdoptedDiskLeft { volume: String, node: String, old: String, new: String, pool: String },
    #[error(
        "WARNING: {node} may run the backups, but has not tried their location, because it is offline or has an older release; repeat this command later"
    )]
    BackupLocationUntried { node: String },
    #[error("{line}")]
    BackupTrial { line: String },
    #[error("WARNING: a dry run does not try to write to {location}, so the command may still be refused")]
    BackupTrialSkipped { location: String },
    #[error("WARNING: each snapshot of {volume} is a full copy on {}; a pool on XFS, Btrfs or thin LVM needs none, and `shimai pool create` adds one", .nodes.join(", "))]
    SnapshotsAreCopies { volume: String, nodes: Vec<String> },
    #[error("WARNING: each snapshot of {volume} is a full copy on {}; `shimai volume replace-disk {volume} NODE --pool POOL` moves it to a pool that needs none: {}", .nodes.join(", "), .pools.join(", "))]
    SnapshotsAreAvoidableCopies { volume: String, nodes: Vec<String>, pools: Vec<String> },
    #[error("WARNING: the next snapshot of {volume} may not fit on {node}, where pool {pool} has {} free; add space, or delete the newest snapshots", format_size(*.free))]
    SnapshotMayNotFit { volume: String, node: String, pool: String, free: u64 },
    #[error("WARNING: the snapshot keeps its space on {node} for now, because merging it into the next one needs {} and pool {pool} has {} free; add space, or delete the newest snapshots", format_size(*.needed), format_size(*.free))]
    SnapshotKeepsSpace { node: String, pool: String, free: u64, needed: u64 },
    #[error("WARNING: a copy cannot move to a node with fewer: {reason}")]
    CopyStays { reason: String },
    #[error("WARNING: {volume}: {fact}; {rule}")]
    Votes { volume: String, fact: String, rule: String },
    #[error("WARNING: the snapshot {volume}@{snapshot} was only on {node}, and is deleted")]
    SnapshotLost { volume: String, snapshot: String, node: String },
    #[error("WARNING: the snapshot {volume}@{snapshot} stays on {node} until the copies of {volume} have it")]
    SnapshotStays { volume: String, snapshot: String, node: String },
    #[error(
        "WARNING: {node} is still a host of {resource}, which .res files define; to move that too, run `shimai volume adopt {resource}` first"
    )]
    ResourceNotEvacuated { node: String, resource: String },
    /// A kind that a later release has added.
    #[error("unknown")]
    #[serde(other)]
    Unknown,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_of_a_later_release_keeps_its_sentence() {
        let warning: Described<Warning> = serde_json::from_str(r#"{"kind":"later","x":1,"message":"text"}"#).unwrap();
        assert_eq!((warning.fact, warning.message.as_str()), (Warning::Unknown, "text"));
    }
}

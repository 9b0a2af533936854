//! The errors of this node's work on catalog volumes.

use std::io;
use std::path::PathBuf;

use shimai_cluster::catalog::DiskId;
use shimai_engine::offline::OfflineError;
use shimai_io::files::ReadError;
use shimai_manager::consensus::ProposeError;
use shimai_model::Error;

use super::file_system::ToolError;
use crate::host::error::RequestError;
use crate::host::member_calls::AskError;
use crate::storage::pools::PoolError;
use crate::storage::snapshots::{SnapshotError, TransferError};

/// Why a step, or the preparation of a start, has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum VolumeError {
    #[error("the manager has stopped")]
    ManagerStopped,
    #[error("this node has no quorum")]
    NoQuorum,
    #[error(transparent)]
    Catalog(#[from] Error),
    #[error(transparent)]
    Pool(#[from] PoolError),
    #[error(transparent)]
    Transfer(#[from] TransferError),
    #[error("{path} has old data, which stays until another node serves {name}")]
    OldDataKept { path: String, name: String },
    #[error(
        "the old disk {path} may have the blocks that are damaged in {name}; it stays until you overwrite or repair them, and run `shimai verify --wait {name}`"
    )]
    FormerCopyKept { path: String, name: String },
    #[error("the old disk {path} stays until another copy has been read, which has failed on {node}: {why}")]
    CopyUnread { path: String, node: String, why: Box<AskError> },
    #[error(
        "the old disk {path} may have the blocks that are damaged in {name}@{snapshot}; it stays until you run `shimai snapshot delete {name} {snapshot}`"
    )]
    SpareDiskKept { path: String, name: String, snapshot: String },
    #[error(
        "the old disk {path} may have writes that a forced promotion of {name} gave up; to read or delete it, run `shimai volume import NAME --disk {id} --force` on its node"
    )]
    NewerDiskKept { path: String, name: String, id: DiskId },
    #[error(
        "the old disk {path} was promoted outside the cluster, so it may have writes that {name} lacks; to read or delete it, run `shimai volume import NAME --disk {id} --force` on its node"
    )]
    AloneDiskKept { path: String, name: String, id: DiskId },
    #[error(
        "the snapshot {snapshot} has lost checksums on every online node; start another node that has it, or add --force to leave those blocks unreadable until `shimai repair` accepts them"
    )]
    SourceWithoutChecksums { snapshot: String },
    #[error(
        "cannot check the snapshot {snapshot} while a node that has its data is absent: {why}; add --force to continue"
    )]
    SourceUnread { snapshot: String, why: Box<SnapshotError> },
    #[error(
        "the snapshot {snapshot} has damaged blocks that may be intact on the failed storage of {nodes}; repair that storage, or add --force to leave those blocks unreadable"
    )]
    SourceDamagedBesideFailedDisk { snapshot: String, nodes: String },
    #[error(
        "{path} has old data, and was promoted outside the cluster; copy out what you need, and run `shimai volume replace-disk {name} {node}`"
    )]
    WrittenAlone { path: String, name: String, node: String },
    #[error(transparent)]
    Metadata(#[from] OfflineError),
    #[error(transparent)]
    Resource(#[from] RequestError),
    #[error(transparent)]
    Unknown(#[from] ReadError),
    #[error("cannot write {}: {error}", .path.display())]
    Write {
        path: PathBuf,
        #[source]
        error: io::Error,
    },
    #[error("cannot remove {}: {error}", .path.display())]
    Remove {
        path: PathBuf,
        #[source]
        error: io::Error,
    },
    #[error("{path}: {error}")]
    Find {
        path: String,
        #[source]
        error: io::Error,
    },
    #[error("cannot read the size of {path}: {error}")]
    ReadSize {
        path: String,
        #[source]
        error: io::Error,
    },
    #[error("{} was not created by shimai", .path)]
    Adopted { path: String },
    #[error("{path} has {bytes} bytes, and shimai does not extend an adopted disk; extend it to {needed} bytes first")]
    AdoptedTooSmall { path: String, bytes: u64, needed: u64 },
    #[error(
        "the checksum-disk {path} is opened only at a start, which fails without it; check that it is blank and large enough, and run `shimai resource restart {name} {node}`"
    )]
    ChecksumDiskUnused { path: String, name: String, node: String },
    #[error(
        "cannot allocate the file for the checksums in {}; free 0.12 % of the volume's size there, or see the daemon's log for another cause",
        .directory.display()
    )]
    NoChecksumFile { directory: PathBuf },
    #[error("cannot make room for the checksums: {error}")]
    NoRoomForChecksums {
        #[source]
        error: Box<Self>,
    },
    #[error("cannot remove {}: {user} is still up on this node", .path)]
    DiskInUse { path: String, user: String },
    #[error("the volume has no disk on this node")]
    NoDisk,
    #[error("the disk hangs; run the command again when its copy has left the in-sync set")]
    DiskHangs,
    #[error("cannot apply the definition of {name}: {error}")]
    Adjust {
        name: String,
        #[source]
        error: RequestError,
    },
    #[error("cannot clear the failure of {name}: {error}")]
    Cleanup {
        name: String,
        #[source]
        error: ProposeError,
    },
    #[error("{name} grows when the copy on {} is connected again", .peer)]
    CopyDisconnected { name: String, peer: String },
    #[error("the link to the copy of {name} on {peer} is down; connect that copy, or put its node in standby")]
    LinkDown { name: String, peer: String },
    #[error("cannot resize {name}: {error}")]
    Resize {
        name: String,
        #[source]
        error: RequestError,
    },
    #[error("{warning}")]
    DeviceNotGrown { warning: String },
    #[error("the file system of {name} grows when it is mounted at {}", .directory)]
    NotMounted { name: String, directory: String },
    #[error("cannot look for a file system on {name}: {why}")]
    Inspect {
        name: String,
        #[source]
        why: ToolError,
    },
    #[error("cannot format {name}: {why}")]
    Format {
        name: String,
        #[source]
        why: ToolError,
    },
    #[error("cannot detach the device that was used to format {name}: {why}")]
    DetachFormatDevice {
        name: String,
        #[source]
        why: ToolError,
    },
    #[error("cannot grow the file system of {name}: {why}")]
    GrowFileSystem {
        name: String,
        #[source]
        why: ToolError,
    },
}

impl From<VolumeError> for RequestError {
    fn from(error: VolumeError) -> Self {
        Error::new(error.to_string()).into()
    }
}

//! The errors of this node's pools.

use std::io;
use std::path::{Path, PathBuf};

use shimai_cluster::catalog::Disk;
use shimai_control::split_brain::size;
use shimai_io::files::ReadError;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;
use shimai_pool_disks::lvm::LvmError;

use super::HungPool;
use super::lvm_report::ReportError;

/// Why a pool cannot do what was asked.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PoolError {
    #[error("the cluster manager is not running")]
    NoManager,
    #[error("there is no pool {pool}")]
    Unknown { pool: String },
    #[error(transparent)]
    Hung(#[from] HungPool),
    #[error("cannot {action} {}: {}", .path.display(), .source)]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    #[error("pool {pool} has {} free, but {} are needed", size(*.free), size(*.needed))]
    NoRoom { pool: String, free: u64, needed: u64 },
    #[error("the disk {} was not created in pool {}, so it is left unchanged", .path, .pool)]
    OtherPool { path: String, pool: String },
    #[error("the copy to {0} was cancelled")]
    CopyCancelled(PathBuf),
    #[error("{0} is on a replicated volume, but a pool needs a local disk")]
    Replicated(PathBuf),
    #[error("{0} is not an existing directory")]
    NoDirectory(PathBuf),
    #[error("shimaid keeps its own files in {path}; choose another directory")]
    DaemonDirectory { path: PathBuf },
    #[error("shimaid does not run as root and cannot write to {0}; run `shimai run-as-root` on that node")]
    DirectoryNeedsRoot(PathBuf),
    #[error(
        "pool {pool} needs a dedicated disk, but {path} is on the system's disk; mount the pool's disk there, and restart shimaid if it runs in a container"
    )]
    OnSystemDisk { pool: String, path: PathBuf },
    #[error("{path} is already the directory of pool {other}")]
    DirectoryTaken { path: PathBuf, other: String },
    #[error("{} is missing; mount the pool's file system, or set up a new one with `{command}`", .marker.display())]
    NoMarker { marker: PathBuf, command: String },
    #[error("the path {0} is not valid UTF-8")]
    NotUtf8(PathBuf),
    #[error("cannot remove {path}: a resource or another program has locked it; stop that first")]
    Locked { path: PathBuf },
    #[error(
        "a deleted snapshot of {volume} keeps its space, because merging it into the next one needs {} and pool {pool} has {} free; add space, or delete the newest snapshots", size(*.needed), size(*.free)
    )]
    NoRoomToMerge { volume: String, pool: String, free: u64, needed: u64 },
    #[error("pool {pool} has {} free, and the snapshot's changes need more; add space, or delete the newest snapshots", size(*.room))]
    NoRoomForLayer { pool: String, room: u64 },
    #[error(
        "a deleted snapshot of {volume} keeps its space, because it cannot be merged into the next one: {source}; run `shimai verify --wait {volume}`, or delete the later snapshots"
    )]
    Merge { volume: String, source: io::Error },
    #[error("{path} is not the file that shimai created; remove or rename it by hand")]
    ForeignFile { path: PathBuf },
    #[error("the thin pool {} is not active", .name)]
    ThinPoolInactive { name: String },
    #[error("{name} is not a thin pool")]
    NotThinPool { name: String },
    #[error("the thin pool of {name} is {percent}% full; extend it with lvextend, or delete snapshots")]
    ThinPoolFull { name: String, percent: u8 },
    #[error("the thin pool {name} is {percent}% full; make room on its file system, or delete snapshots")]
    ThinDirectoryFull { name: String, percent: u8 },
    #[error("the copy would fill the thin pool {name}; extend the pool, or delete snapshots")]
    WouldFill { name: String },
    #[error(
        "the thin pool {name} has no room for the new disk beside the old one, which stays until the new one is filled; extend the pool, or name another with --pool"
    )]
    NoRoomBesideOldDisk { name: String },
    #[error("pool {} has no thin snapshots", .pool)]
    NoThinSnapshots { pool: String },
    #[error("{name} is not the logical volume that shimai created; remove or rename it by hand")]
    ForeignVolume { name: String },
    #[error("the logical volume {name} is missing")]
    MissingVolume { name: String },
    #[error("LVM needs root, but shimaid does not run as root; run `shimai run-as-root` on that node")]
    LvmNeedsRoot,
    #[error(transparent)]
    Lvm(#[from] LvmError),
    #[error(transparent)]
    LvmReport(#[from] ReportError),
}

impl PoolError {
    /// The error for a disk whose blocks could not be given to the layers that read it.
    pub(super) fn of_merge(disk: &Disk, error: io::Error) -> Self {
        let volume = disk.volume.clone();
        match error.downcast() {
            Ok(Self::NoRoom { pool, free, needed }) => Self::NoRoomToMerge { volume, pool, free, needed },
            Ok(error) => error,
            Err(source) => Self::Merge { volume, source },
        }
    }

    pub(crate) fn kind(&self) -> ErrorKind {
        match self {
            Self::Unknown { .. } => ErrorKind::NotFound,
            Self::NoManager | Self::Hung(_) | Self::NoMarker { .. } | Self::Lvm(LvmError::TimedOut { .. }) => {
                ErrorKind::Unavailable
            }
            Self::NoRoom { .. }
            | Self::ThinDirectoryFull { .. }
            | Self::ThinPoolFull { .. }
            | Self::NoRoomBesideOldDisk { .. }
            | Self::NoRoomToMerge { .. }
            | Self::NoRoomForLayer { .. }
            | Self::WouldFill { .. } => ErrorKind::NoSpace,
            Self::Replicated(_) | Self::NoDirectory(_) | Self::DaemonDirectory { .. } | Self::NotThinPool { .. } => {
                ErrorKind::Invalid
            }
            Self::DirectoryTaken { .. } | Self::Locked { .. } => ErrorKind::InUse,
            Self::DirectoryNeedsRoot(_)
            | Self::OnSystemDisk { .. }
            | Self::LvmNeedsRoot
            | Self::Lvm(LvmError::Missing | LvmError::Failed { .. }) => ErrorKind::Refused,
            _ => ErrorKind::Failed,
        }
    }
}

impl From<PoolError> for Error {
    fn from(error: PoolError) -> Self {
        Self::new(error.to_string()).with_kind(error.kind())
    }
}

/// Returns a function that adds the action and the path to an I/O error.
pub(super) fn failed<E: Into<io::Error>>(action: &'static str, path: &Path) -> impl Fn(E) -> PoolError {
    move |error| PoolError::Io { action, path: path.to_owned(), source: error.into() }
}

impl From<ReadError> for PoolError {
    fn from(error: ReadError) -> Self {
        failed("read", &error.path)(error.source)
    }
}

//! The errors of taking and exporting a snapshot.

use std::io;
use std::path::PathBuf;

use shimai_cluster::catalog::format_size;
use shimai_manager::agents::FreezeError;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;
use shimai_replica::refusal::Refusal;
use tokio::task::JoinError;

use crate::host::error::RequestError;
use crate::host::member_calls::AskError;
use crate::storage::pools::PoolError;

/// Why a snapshot, or one node's part of it, has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotError {
    #[error("the snapshot was cancelled")]
    Cancelled,
    #[error("the manager has stopped")]
    ManagerStopped,
    #[error("{} lags behind the cluster log", .node)]
    Lagging { node: String },
    #[error("the resource is not running")]
    NotRunning,
    #[error("the resource is no longer Primary here")]
    NotPrimary,
    #[error("the I/O of {} is suspended", .volume)]
    Suspended { volume: String },
    #[error("the disk does not complete its requests")]
    DiskHangs,
    #[error("the disk is not UpToDate")]
    NotUpToDate,
    #[error("{names} did not become ready within {seconds} seconds")]
    Late { names: String, seconds: u64 },
    #[error("the copy on {node} was not in sync at that instant")]
    NotInSync { node: String },
    #[error("{node} went offline")]
    Offline { node: String },
    #[error("{node} went offline; try again to take the snapshot without that node")]
    LostMeanwhile { node: String },
    #[error("{node} lost its disk before the snapshot was finished")]
    DiskLost { node: String },
    #[error("{node}: {source}")]
    OnNode { node: String, source: Box<SnapshotError> },
    #[error("pool {name} has {free} free, but {needed} are needed", free = format_size(*.free), needed = format_size(*.needed))]
    NoRoom { name: String, free: u64, needed: u64 },
    #[error("the snapshot would leave pool {name} no room to overwrite its volumes")]
    NoRoomToOverwrite { name: String },
    #[error("the thin pool {name} is too full for a snapshot")]
    ThinPoolFull { name: String },
    #[error("{path}: {error}")]
    Flush {
        path: PathBuf,
        #[source]
        error: io::Error,
    },
    #[error("cannot get random bytes: {error}")]
    Random {
        #[source]
        error: io::Error,
    },
    #[error("{}", .0.sentence)]
    Refused(Refusal),
    #[error(transparent)]
    Resource(#[from] RequestError),
    #[error(transparent)]
    Freeze(#[from] FreezeError),
    #[error(transparent)]
    Pool(#[from] PoolError),
    #[error(transparent)]
    Catalog(#[from] Error),
    #[error(transparent)]
    Call(#[from] AskError),
    #[error(transparent)]
    Thread(#[from] JoinError),
}

impl From<&SnapshotError> for Error {
    fn from(error: &SnapshotError) -> Self {
        use SnapshotError as E;
        Self::new(error.to_string()).with_kind(match error {
            E::NoRoom { .. } | E::NoRoomToOverwrite { .. } | E::ThinPoolFull { .. } => ErrorKind::NoSpace,
            E::ManagerStopped | E::Lagging { .. } | E::Offline { .. } | E::LostMeanwhile { .. } => {
                ErrorKind::Unavailable
            }
            E::OnNode { source, .. } => Self::from(&**source).kind,
            E::Pool(error) => error.kind(),
            E::Catalog(error) => error.kind,
            E::Call(error) => error.kind(),
            _ => ErrorKind::Failed,
        })
    }
}

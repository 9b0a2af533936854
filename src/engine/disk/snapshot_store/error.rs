//! The errors of the files that hold undo snapshots.

use std::io;
use std::path::PathBuf;

/// Why an undo snapshot cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreError {
    #[error("{path}: {error}")]
    Io {
        path: PathBuf,
        #[source]
        error: io::Error,
    },
    #[error(transparent)]
    Encode(#[from] serde_json::Error),
    #[error("the names are too long for a snapshot's header")]
    NamesTooLong,
    #[error("{directory} would have less than the reserved {mebibytes} MiB free (split-brain-undo-reserve)")]
    NoSpace { directory: PathBuf, mebibytes: u64 },
    #[error("there is no state directory for it")]
    NoDirectory,
    #[error("cannot start a helper thread: {error}")]
    NoThread {
        #[source]
        error: io::Error,
    },
    #[error("there is no such snapshot")]
    NoSnapshot,
    #[error("{0}: an unusable snapshot may have replaced it")]
    Superseded(PathBuf),
    #[error("{0}: its header is damaged or has an unsupported version")]
    DamagedHeader(PathBuf),
    #[error("{path}: damaged at byte {end}, and {durable} bytes of it were durable")]
    DamagedTail { path: PathBuf, end: u64, durable: u64 },
    #[error("{}: the record at byte {at} is damaged", .path.display())]
    DamagedRecord { path: PathBuf, at: u64 },
    #[error("{}: block {} is damaged", .path.display(), .block)]
    DamagedBlock { path: PathBuf, block: u64 },
    #[error("{}: block {block} was never saved", .path.display())]
    NeverSaved { path: PathBuf, block: u64 },
}

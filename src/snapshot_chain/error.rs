//! The errors of this package. They travel inside an `io::Error`, beside those of the system.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum ChainError {
    #[error("the file {0} is missing")]
    Missing(PathBuf),
    #[error("the file {0} is truncated")]
    Truncated(PathBuf),
    #[error("both copies of the index in {0} are damaged")]
    IndexLost(PathBuf),
    #[error("the file {0} belongs to another snapshot")]
    Foreign(PathBuf),
    #[error("the disk has no room for its checksums")]
    NoRoomForTable,
    #[error("the disk returns other data than was written at byte {offset}")]
    NotStored { offset: u64 },
    #[error("cannot read the block at byte {offset} of the next snapshot: {source}")]
    Unreadable { offset: u64, source: io::Error },
    #[error("the merge was cancelled")]
    Cancelled,
}

impl ChainError {
    /// The error inside `error`, if it is of this package.
    pub fn inside(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    /// Whether the snapshot is known to be incomplete. After any other error, it may be readable again.
    pub(crate) fn is_loss(error: &io::Error) -> bool {
        matches!(
            Self::inside(error),
            Some(Self::Missing(_) | Self::Truncated(_) | Self::IndexLost(_) | Self::Foreign(_))
        )
    }
}

impl From<ChainError> for io::Error {
    fn from(error: ChainError) -> Self {
        let kind = match error {
            ChainError::Missing(_) => ErrorKind::NotFound,
            ChainError::Truncated(_) => ErrorKind::UnexpectedEof,
            ChainError::IndexLost(_) | ChainError::Foreign(_) | ChainError::NotStored { .. } => ErrorKind::InvalidData,
            ChainError::NoRoomForTable | ChainError::Unreadable { .. } | ChainError::Cancelled => ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}

//! Classifies the errors of reading a backup. Only bytes that were read, or a file that is known to be absent, show damage.

use std::io::{self, ErrorKind};

use super::qcow2::BadCluster;

/// Why a backup could not be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// A file is missing, or differs from what was written.
    Damaged,
    /// The file system has returned an error, or the file is of a later release.
    Unreadable,
    /// The object is in an archive class.
    Archived,
    /// A request to the bucket has failed, which says nothing about the backup.
    Request,
}

/// The cause in the `io::Error` of a failed request.
#[derive(Debug, thiserror::Error)]
#[error("{cause}")]
pub(super) struct FailedRequest {
    pub(super) cause: Box<dyn std::error::Error + Send + Sync>,
    pub(super) is_archived: bool,
}

impl Failure {
    pub(super) fn of(error: &anyhow::Error) -> Self {
        // The checks of what was read have no I/O error.
        let Some(error) = error.downcast_ref::<io::Error>() else { return Self::Damaged };
        match (error.get_ref().and_then(|it| it.downcast_ref()), error.kind()) {
            (Some(FailedRequest { is_archived: true, .. }), _) => Self::Archived,
            (Some(_), _) => Self::Request,
            (None, ErrorKind::InvalidData | ErrorKind::UnexpectedEof | ErrorKind::NotFound) => Self::Damaged,
            (None, _) => Self::Unreadable,
        }
    }
}

/// Turns the error for a damaged backup into `None`.
pub(super) fn unless_damaged<T>(result: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
    result.map(Some).or_else(|error| if Failure::of(&error) == Failure::Damaged { Ok(None) } else { Err(error) })
}

/// Whether a read has failed as one of a bad sector does.
pub(super) fn is_media_error(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| {
        error.raw_os_error() == Some(libc::EIO) || error.get_ref().is_some_and(|it| it.is::<BadCluster>())
    })
}

/// Whether a write has failed because the location is full, or over its quota.
pub(super) fn is_out_of_space(error: &anyhow::Error) -> bool {
    let kind = error.downcast_ref().map(io::Error::kind);
    matches!(kind, Some(ErrorKind::StorageFull | ErrorKind::QuotaExceeded))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_sector_is_a_media_error_and_a_denied_read_is_not() {
        let of = io::Error::from_raw_os_error;
        let in_block = io::Error::from(BadCluster::Unreadable { offset: 0, error: of(libc::EIO) });
        for (error, expected) in [(in_block, true), (of(libc::EIO), true), (of(libc::EACCES), false)] {
            assert_eq!(is_media_error(&anyhow::Error::from(error).context("file")), expected);
        }
    }
}

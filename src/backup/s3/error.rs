//! The errors of S3 requests.
//!
//! Invariant: an error has neither a header nor the text of a reply, because both can contain credentials.

use std::io;

use crate::failure::FailedRequest;

/// Why a request has failed.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum S3Error {
    #[error("the connection to the S3 endpoint {endpoint} failed: {cause}")]
    Connection { endpoint: String, cause: String },
    #[error("the S3 endpoint replied with status {status} ({code})")]
    Status { status: u16, code: String },
    #[error(
        "the S3 endpoint denied the request ({code}); check the credentials, their permissions, the region and this node's clock"
    )]
    Denied { code: String },
    #[error(
        "the S3 endpoint replied with a redirect, which shimai does not follow; configure the endpoint and the region of the bucket"
    )]
    Redirect,
    #[error("cannot decode the reply of the S3 endpoint")]
    InvalidReply,
    #[error("the S3 session token has expired; renew it in the credentials file, or set credential_process")]
    Expired,
    #[error("cannot renew the S3 credentials: {cause}")]
    Renewal { cause: String },
    #[error(
        "the object is in an archive class; retrieve the objects of this backup and of its chain with `aws s3api restore-object`, and repeat the command"
    )]
    Archived,
}

impl S3Error {
    pub(super) fn of_reply(status: u16, code: String) -> Self {
        match (status, code.as_str()) {
            (_, "InvalidObjectState") => Self::Archived,
            (_, "ExpiredToken" | "TokenRefreshRequired") => Self::Expired,
            (300..=399, _) => Self::Redirect,
            (401 | 403, _) => Self::Denied { code },
            _ => Self::Status { status, code },
        }
    }

    /// Whether the server has said that the object or the upload does not exist. A gateway's 404 has no such code.
    fn is_missing(&self) -> bool {
        matches!(self, Self::Status { status: 404, code } if code == "NoSuchKey" || code == "NoSuchUpload")
    }

    fn is_out_of_space(&self) -> bool {
        match self {
            Self::Status { status: 507, .. } => true,
            Self::Status { code, .. } | Self::Denied { code } => code.ends_with("QuotaExceeded"),
            _ => false,
        }
    }

    /// Whether other credentials may help. The reply to HEAD has no code, and a server may close a refused upload.
    pub(super) const fn may_be_of_credentials(&self) -> bool {
        matches!(self, Self::Denied { .. } | Self::Expired | Self::Status { status: 400, .. } | Self::Connection { .. })
    }

    pub(super) fn may_pass(&self) -> bool {
        match self {
            // R2 refuses to change a locked object with this status.
            Self::Status { status: 409, code } => code != "ObjectLockedByBucketPolicy",
            Self::Status { status, code } => {
                matches!(status, 200 | 408 | 429 | 500 | 502..=504 | 520..=599)
                    || ["RequestTimeout", "BadDigest", "IncompleteBody"].contains(&code.as_str())
            }
            other => matches!(other, Self::Connection { .. } | Self::Renewal { .. }),
        }
    }
}

impl From<S3Error> for io::Error {
    fn from(error: S3Error) -> Self {
        if error.is_missing() {
            return Self::new(io::ErrorKind::NotFound, error);
        }
        let kind = if error.is_out_of_space() { io::ErrorKind::StorageFull } else { io::ErrorKind::Other };
        Self::new(kind, FailedRequest { is_archived: matches!(error, S3Error::Archived), cause: error.into() })
    }
}

/// Turns the error for a missing object or upload into `None`.
pub(super) fn unless_missing<T>(result: Result<T, S3Error>) -> Result<Option<T>, S3Error> {
    result.map(Some).or_else(|error| if error.is_missing() { Ok(None) } else { Err(error) })
}

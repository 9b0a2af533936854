//! The kinds of error of a management request, with their exit codes and HTTP statuses.

use serde::{Deserialize, Serialize};

/// Why a management request failed, for programs that must react to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ErrorKind {
    /// The request is malformed, or an argument is out of range.
    Invalid,
    /// The request names an object that does not exist.
    NotFound,
    /// An object of that name exists already.
    Exists,
    /// The idempotency key belongs to a different request, or the name to an object with other settings.
    Conflict,
    /// A client, a service or another object needs the object.
    InUse,
    /// Another change of the object is in progress. The request can be repeated later.
    Busy,
    /// A pool is full, or a limit on the number of objects is reached.
    NoSpace,
    /// The member has no quorum. Another member may have it.
    NoQuorum,
    /// A daemon that the request needs is offline or does not reply.
    Unavailable,
    /// The change may or may not have been committed.
    OutcomeUnknown,
    /// The change is committed and continues, but the wait for it has ended.
    Unfinished,
    /// The caller may not make the request.
    Denied,
    /// A daemon is too old for the request.
    Unsupported,
    /// The work was attempted, and has failed or was undone.
    Failed,
    /// The state of the cluster does not allow the request. A client also reads an unknown kind as this one.
    #[default]
    #[serde(other)]
    Refused,
}

impl ErrorKind {
    /// Every kind.
    pub const ALL: &[Self] = &[
        Self::Invalid,
        Self::NotFound,
        Self::Exists,
        Self::Conflict,
        Self::InUse,
        Self::Busy,
        Self::NoSpace,
        Self::NoQuorum,
        Self::Unavailable,
        Self::OutcomeUnknown,
        Self::Unfinished,
        Self::Denied,
        Self::Unsupported,
        Self::Failed,
        Self::Refused,
    ];

    /// The exit code of a command that fails in this way.
    #[must_use]
    pub const fn exit_code(self) -> u8 {
        self.codes().0
    }

    /// The status of an HTTP request that fails in this way.
    #[must_use]
    pub const fn http_status(self) -> u16 {
        self.codes().1
    }

    const fn codes(self) -> (u8, u16) {
        match self {
            Self::Invalid => (1, 400),
            Self::NotFound => (1, 404),
            Self::Exists => (1, 409),
            Self::Conflict => (1, 409),
            Self::InUse => (20, 409),
            Self::Busy => (20, 409),
            Self::NoSpace => (20, 507),
            Self::NoQuorum => (20, 503),
            Self::Unavailable => (20, 503),
            Self::OutcomeUnknown => (20, 504),
            Self::Unfinished => (20, 504),
            Self::Denied => (20, 403),
            Self::Unsupported => (20, 501),
            Self::Failed => (20, 500),
            Self::Refused => (20, 409),
        }
    }
}

//! The error of a management command, from the code that refuses it to the transport that replies.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::error_kind::ErrorKind;

/// The reason why a management command failed.
///
/// A module can have an enum of its own, which it converts into this type once. Only the transports render it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredError", into = "StoredError")]
pub struct Error {
    /// The kind, on which a program can rely.
    pub kind: ErrorKind,
    /// What failed, and why.
    pub message: String,
    /// The command to suggest, without the program's name.
    pub advice: Option<String>,
    /// Whether the cause is a short task of the cluster itself, so that the command should wait and try again. It is not sent.
    pub is_transient: bool,
    /// The exit code, if it differs from that of the kind.
    exit_code: Option<u8>,
    /// Whether the kind is only the default of [`new`](Self::new) or [`usage`](Self::usage).
    has_default_kind: bool,
}

impl Error {
    /// An error of a kind, with the exit code of that kind.
    #[must_use]
    pub fn of(kind: ErrorKind, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { kind, message, advice: None, is_transient: false, exit_code: None, has_default_kind: false }
    }

    /// An error that the state of the cluster caused.
    #[must_use]
    pub fn new(message: impl Into<String>) -> Self {
        Self { has_default_kind: true, ..Self::of(ErrorKind::Refused, message) }
    }

    /// An error in the operator's input.
    #[must_use]
    pub fn usage(message: impl Into<String>) -> Self {
        Self { has_default_kind: true, ..Self::of(ErrorKind::Invalid, message) }
    }

    /// The refusal of a change of the volume `name` while another command is changing it.
    #[must_use]
    pub fn busy(name: &str, command: &str) -> Self {
        let message = format!("{name} is busy with `shimai {command}`; try again when that has finished");
        Self::of(ErrorKind::Busy, message).next(format!("volume show {name}"))
    }

    /// Sets the kind, and keeps the exit code, on which scripts may rely.
    #[must_use]
    pub fn with_kind(self, kind: ErrorKind) -> Self {
        let exit_code = self.exit_code();
        Self { kind, has_default_kind: false, ..self }.with_exit_code(exit_code)
    }

    /// Sets the exit code, and keeps the kind.
    #[must_use]
    pub fn with_exit_code(self, code: u8) -> Self {
        Self { exit_code: (code != self.kind.exit_code()).then_some(code), ..self }
    }

    /// Marks the error as [transient](Self::is_transient). An error of [`new`](Self::new) gets the kind `Busy`.
    #[must_use]
    pub fn transient(self) -> Self {
        let error = Self { is_transient: true, ..self };
        if error.has_default_kind && error.kind == ErrorKind::Refused {
            error.with_kind(ErrorKind::Busy)
        } else {
            error
        }
    }

    /// Marks the error as [transient](Self::transient) if the condition holds.
    #[must_use]
    pub fn transient_if(self, is_transient: bool) -> Self {
        if is_transient { self.transient() } else { self }
    }

    /// Adds the command to suggest, without the program's name.
    #[must_use]
    pub fn next(self, command: impl Into<String>) -> Self {
        Self { advice: Some(command.into()), ..self }
    }

    /// Replaces the command to suggest.
    #[must_use]
    pub fn with_advice(self, advice: Option<String>) -> Self {
        Self { advice, ..self }
    }

    /// The exit code of the command that fails with this error.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        self.exit_code.unwrap_or(self.kind.exit_code())
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}

/// The form of an [`Error`] in the cluster log and in messages between members.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct StoredError {
    message: String,
    next: Option<String>,
    /// Whether the exit code is 1. Otherwise it is 20.
    is_usage: bool,
    /// `None` for the default kind, which follows from `is_usage`.
    #[serde(skip_serializing_if = "Option::is_none")]
    kind: Option<ErrorKind>,
}

impl From<Error> for StoredError {
    fn from(error: Error) -> Self {
        let is_usage = error.exit_code() == ErrorKind::Invalid.exit_code();
        let default_kind = if is_usage { ErrorKind::Invalid } else { ErrorKind::Refused };
        let kind = (!error.has_default_kind || error.kind != default_kind).then_some(error.kind);
        Self { message: error.message, next: error.advice, is_usage, kind }
    }
}

impl From<StoredError> for Error {
    fn from(stored: StoredError) -> Self {
        let error = if stored.is_usage { Self::usage(stored.message) } else { Self::new(stored.message) };
        let error = error.with_advice(stored.next);
        match stored.kind {
            Some(kind) => error.with_kind(kind),
            None => error,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_kind_keeps_the_exit_code() {
        let error = Error::new("taken").with_kind(ErrorKind::Conflict);
        assert_eq!((error.kind, error.exit_code()), (ErrorKind::Conflict, 20));
        assert_eq!(Error::new("full").with_kind(ErrorKind::NoSpace), Error::of(ErrorKind::NoSpace, "full"));
    }

    #[test]
    fn transient_error_is_busy_unless_it_has_a_kind_or_is_a_usage_error() {
        assert_eq!(Error::new("wait").transient().kind, ErrorKind::Busy);
        assert_eq!(Error::new("wait").transient_if(false).kind, ErrorKind::Refused);
        assert_eq!(Error::of(ErrorKind::Refused, "wait").transient().kind, ErrorKind::Refused);
        assert_eq!(Error::usage("wait").transient().kind, ErrorKind::Invalid);
    }
}

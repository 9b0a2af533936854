//! The error of a management command, from the code that refuses it to the transport that replies.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::advice::{self, Advice};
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
    /// What the operator should run next.
    pub advice: Option<Box<Advice>>,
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

    /// Suggests a command that needs no review, given as a line without the program's name.
    #[must_use]
    pub fn next(self, command: impl Into<String>) -> Self {
        self.advise(Advice::from_next(&command.into()))
    }

    /// Sets the advice. The cluster reviews its typed steps before they are printed.
    #[must_use]
    pub fn advise(self, advice: impl Into<Advice>) -> Self {
        self.with_advice(Some(Box::new(advice.into())))
    }

    /// Replaces the advice.
    #[must_use]
    pub fn with_advice(self, advice: Option<Box<Advice>>) -> Self {
        Self { advice, ..self }
    }

    /// Replaces the advice by a line that is only text, as in the `next` of a reply.
    #[must_use]
    pub fn with_next_line(self, line: Option<&str>) -> Self {
        self.with_advice(line.map(|line| Box::new(Advice::from_next(line))))
    }

    /// The line of the advice, without the program's name.
    #[must_use]
    pub fn next_line(&self) -> Option<String> {
        self.advice.as_ref()?.to_next()
    }

    /// The error as the cluster log records it, with its advice only as text.
    #[must_use]
    pub fn into_recorded(self) -> Self {
        let line = self.next_line();
        self.with_next_line(line.as_deref())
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
    /// The steps of `next`. The log never has them.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "advice::deserialize_sent")]
    advice: Option<Advice>,
}

impl From<Error> for StoredError {
    fn from(error: Error) -> Self {
        let is_usage = error.exit_code() == ErrorKind::Invalid.exit_code();
        let default_kind = if is_usage { ErrorKind::Invalid } else { ErrorKind::Refused };
        let kind = (!error.has_default_kind || error.kind != default_kind).then_some(error.kind);
        let advice = error.advice.as_deref().and_then(Advice::to_sent);
        Self { next: error.next_line(), message: error.message, is_usage, kind, advice }
    }
}

impl From<StoredError> for Error {
    fn from(stored: StoredError) -> Self {
        let error = if stored.is_usage { Self::usage(stored.message) } else { Self::new(stored.message) };
        let error = match stored.advice {
            Some(advice) => error.advise(advice),
            None => error.with_next_line(stored.next.as_deref()),
        };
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
    fn members_get_the_steps_of_the_advice_and_the_log_only_its_line() {
        let error = Error::new("in use").advise(Advice::cluster(&["node", "standby", "a"]));
        assert_eq!(Error::from(StoredError::from(error.clone())), error);
        let recorded = StoredError::from(error.into_recorded());
        assert_eq!(recorded.next.as_deref(), Some("node standby a"));
        assert_eq!(recorded.advice, None);
    }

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

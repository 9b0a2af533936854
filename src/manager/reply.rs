//! The outcome of an admin command, with the facts that a program needs.

use thiserror::Error;

use super::admin::AdminError;
use super::consensus::ProposeError;
use shimai_cluster::catalog::promises::{Effect, Verdict};
use shimai_cluster::commands::service_control::OperationRefusal;
use shimai_cluster::state::Refusal;
use shimai_model::error_kind::ErrorKind;

/// The result of an admin command that has succeeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdminReply {
    /// The output for people.
    pub text: String,
    /// Whether the command has changed anything or, in a dry run, would have.
    pub is_changed: bool,
    /// The revision that is in force after a command on the configuration.
    pub revision: Option<u64>,
    /// In a dry run, the lines that `config diff` would show.
    pub difference: Option<Vec<String>>,
    /// In a dry run, what would stop, start or move.
    pub effects: Vec<Effect>,
}

impl AdminReply {
    /// The reply to a command that does not edit the configuration.
    #[must_use]
    pub const fn new(text: String, is_changed: bool) -> Self {
        Self { text, is_changed, revision: None, difference: None, effects: Vec::new() }
    }

    /// The reply to a dry run of such a command.
    pub(crate) fn of_dry_run(verdict: Verdict, is_changed: bool) -> Self {
        let text = [verdict.dry_run_lines(is_changed), verdict.warnings].concat().join("\n");
        Self { difference: Some(Vec::new()), effects: verdict.effects, ..Self::new(text, is_changed) }
    }
}

/// An [`AdminError`] with its kind, which the released variants alone do not always determine.
#[derive(Debug, Error)]
#[error("{error}")]
pub struct AdminFailure {
    /// The kind, on which a program can rely.
    pub kind: ErrorKind,
    /// What has failed.
    pub error: AdminError,
}

impl AdminFailure {
    pub(crate) fn new(kind: ErrorKind, message: impl ToString) -> Self {
        Self { kind, error: AdminError::Unfit(message.to_string()) }
    }
}

impl<E: Into<AdminError>> From<E> for AdminFailure {
    fn from(error: E) -> Self {
        let error = error.into();
        let kind = match &error {
            AdminError::Words(error) | AdminError::Service(OperationRefusal::Word(error)) => error.kind(),
            AdminError::Import { source, .. } => source.kind(),
            AdminError::Agent(_) => ErrorKind::Invalid,
            AdminError::Propose(ProposeError::Unknown(_)) => ErrorKind::OutcomeUnknown,
            AdminError::Propose(_) | AdminError::NoMajority => ErrorKind::NoQuorum,
            AdminError::Revision(_)
            | AdminError::Refused(Refusal::Unknown(_))
            | AdminError::Service(OperationRefusal::Unknown(_)) => ErrorKind::NotFound,
            AdminError::Busy => ErrorKind::Busy,
            AdminError::Refused(_) | AdminError::Service(_) | AdminError::Admission(_) | AdminError::Unfit(_) => {
                ErrorKind::Refused
            }
        };
        Self { kind, error }
    }
}

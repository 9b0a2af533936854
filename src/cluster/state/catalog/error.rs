//! The error of commands on the catalog, and the rule for names.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use shimai_model::error_kind::ErrorKind;

/// The longest name, as of a DNS label. The name of a file or logical volume has only its beginning, and a disk id.
const NAME_BYTES_MAX: usize = 63;

/// The reason why a command on pools, volumes, snapshots or schedules failed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Error, Serialize, Deserialize)]
#[error("{message}")]
#[serde(default)]
pub struct CatalogError {
    /// What failed, and why.
    pub message: String,
    /// The command to suggest, without the program's name.
    pub next: Option<String>,
    /// Whether only the operator's input caused the error.
    pub is_usage: bool,
    /// Whether the cause is a short task of the cluster itself, so that the command should wait and try again.
    #[serde(skip)]
    pub is_transient: bool,
    /// `None` if `is_usage` says all that is known, as in an error from release 0.2.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) kind: Option<ErrorKind>,
}

impl CatalogError {
    /// An error that the state of the cluster caused.
    #[must_use]
    pub fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), ..Self::default() }
    }

    /// An error in the operator's input.
    #[must_use]
    pub fn usage(message: impl Into<String>) -> Self {
        Self { is_usage: true, ..Self::new(message) }
    }

    /// An error of a kind, with the exit code of that kind.
    #[must_use]
    pub fn of(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { is_usage: kind.exit_code() == ErrorKind::Invalid.exit_code(), ..Self::new(message) }.with_kind(kind)
    }

    /// Sets the kind, and keeps the exit code. That is for errors whose exit code a release has fixed.
    #[must_use]
    pub fn with_kind(self, kind: ErrorKind) -> Self {
        Self { kind: Some(kind), ..self }
    }

    /// The kind of the error.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind.unwrap_or(match (self.is_usage, self.is_transient) {
            (true, _) => ErrorKind::Invalid,
            (false, true) => ErrorKind::Busy,
            (false, false) => ErrorKind::Refused,
        })
    }

    /// The error for a snapshot that does not exist.
    #[must_use]
    pub fn no_snapshot(volume: &str, name: &str) -> Self {
        Self::of(ErrorKind::NotFound, format!("the volume {volume} has no snapshot {name:?}"))
            .next(format!("snapshot list {volume}"))
    }

    /// The refusal of a change of the volume `name` while another command is changing it.
    pub(crate) fn busy(name: &str, command: &str) -> Self {
        let message = format!("{name} is busy with `shimai {command}`; try again when that has finished");
        Self::of(ErrorKind::Busy, message).next(format!("volume show {name}"))
    }

    /// Adds the command to suggest, without the program's name.
    #[must_use]
    pub fn next(self, command: impl Into<String>) -> Self {
        Self { next: Some(command.into()), ..self }
    }
}

/// Checks the name of a new `what`, such as a `volume`. Names become parts of paths, NBD export names and commands.
///
/// # Errors
/// The name is not allowed.
pub fn check_name(what: &str, name: &str) -> Result<(), CatalogError> {
    let is_valid = name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name.len() <= NAME_BYTES_MAX
        && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-'));
    if name == "all" {
        return Err(CatalogError::usage(format!(
            "invalid {what} name \"all\": commands use that word for every resource"
        )));
    }
    if is_valid {
        return Ok(());
    }
    let shown: String = name.chars().take(2 * NAME_BYTES_MAX).collect();
    Err(CatalogError::usage(format!(
        "invalid {what} name {shown:?}: use up to {NAME_BYTES_MAX} letters, digits, _ and -, starting with a letter"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_must_be_safe_in_paths_exports_and_commands() {
        for name in ["a", "Data_1-b", &"x".repeat(63)] {
            assert_eq!(check_name("volume", name), Ok(()));
        }
        for name in
            ["", "all", "1a", "-a", "_a", "a/b", "../a", "a.b", "a@b", "a b", "a\n", "a\"", "é", &"x".repeat(64)]
        {
            assert!(check_name("volume", name).is_err_and(|error| error.is_usage), "{name:?}");
        }
    }
}

//! The outcome of an admin command, with the facts that a program needs.

use shimai_cluster::catalog::promises::{Effect, Verdict};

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

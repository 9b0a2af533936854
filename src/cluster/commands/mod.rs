//! The command language for configuring and operating the cluster.
//!
//! `shimai resource create web systemd:nginx` reaches the manager as a [`ClusterCommand`], which interprets
//! its words against the current configuration, and returns a new configuration, an admin operation or text. The text form
//! of a configuration is the commands that create it: [`render`] writes them and [`load`] applies them.
//!
//! One table (`table`) has each command's syntax, description and example; help, messages and the manual come from it.
//! The syntax is that of `pcs`, including its old spellings.
//!
//! Not here: executing operations (`AdminOperation` only describes them), scheduling (`schedule`), and the commands of other
//! cluster managers (`pacemaker::foreign`).

mod admin_operation;
mod alert;
pub mod arguments;
pub mod catalogue;
mod check;
mod command;
mod conditional;
mod constraint;
pub mod create;
mod diff;
pub mod draft;
mod error;
pub(crate) mod fencing_level;
mod hazard;
mod implied;
mod import;
pub(crate) mod json;
pub mod limits;
mod listing;
mod membership;
mod node;
pub mod policy;
mod property;
mod recovery;
pub(crate) mod rename;
pub(crate) mod render;
mod repeats;
mod resource;
mod resource_set;
mod rule;
pub(crate) mod safety;
pub mod secrets;
mod service;
pub mod service_control;
mod set_option;
mod spec;
pub mod table;
mod template;
mod text;
mod timeouts;
pub mod wait;

pub use admin_operation::{AdminOperation, Since, TimelineOptions};
pub use check::{ConfigurationError, check};
pub use command::{ClusterCommand, DRY_RUN, Flags};
pub use diff::{difference, is_same_configuration};
pub use error::{CommandError, Inapplicable};
pub(crate) use hazard::ADDRESS_AGENTS;
pub use hazard::{Hazard, hazards};
pub use import::{
    ImportError, TEXT_PREFIX, commands_of_alert, commands_of_configuration, import, import_with, maintenance_warnings,
};
pub use json::query_json;
pub use listing::node_list;
pub use membership::MembershipCommand;
pub use render::render;
pub use safety::review;
pub use secrets::{mask_secret_arguments, without_secrets};
pub use spec::{CommandClass, CommandOption, CommandSpec};
pub use table::{COMMANDS, GROUPS, commands_of_group, explain, help, manual, matching_commands};
pub use text::{LineError, LineErrorKind};
pub(crate) use wait::WaitGoal;
pub use wait::{UnmetGoal, WaitCondition, is_wait_option};

use std::collections::BTreeSet;

use super::configuration::Configuration;
use crate::state::history::Report;
use draft::Draft;
use limits::{CONSTRAINTS_MAX, constraint_count};

/// The mask that replaces a secret in displayed configurations. As input, it keeps the previous value.
pub const SECRET_MASK: &str = "********";

/// The result of interpreting a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ParsedCommand {
    /// The command changes the configuration.
    Edit(Box<ConfigurationChange>),
    /// The command requests an admin operation, which the caller executes.
    Admin(AdminOperation),
    /// The command only prints this text.
    Show(String),
}

/// A new configuration, with the messages and side effects of the change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfigurationChange {
    /// The new configuration.
    pub configuration: Configuration,
    /// A summary of the change, for the operator.
    pub sentence: String,
    /// Additional notes for the operator.
    pub hints: Vec<String>,
    /// Reports that clear recorded state, so that the change takes effect.
    pub reports: Vec<Report>,
    /// Resources that are exempt from validation against their agents (`--force`).
    pub forced: BTreeSet<String>,
}

/// The result of a command handler.
pub enum HandlerOutcome {
    /// The handler changed the draft. Holds a summary of the change.
    Changed(String),
    /// The command has nothing to do. Holds the sentence that says why.
    Skipped(String),
    /// The command requests an admin operation.
    Admin(AdminOperation),
    /// The command prints this text.
    Text(String),
}

/// Interprets one line of the language, without the program name. Unlike a [`ClusterCommand`], a line has `--json` or `--dry-run`
/// only if its grammar does.
///
/// # Errors
/// If the arguments or the resulting configuration are invalid.
pub fn read(configuration: &Configuration, arguments: &[String]) -> Result<ParsedCommand, CommandError> {
    let mut draft = Draft::new(configuration);
    let outcome = table::run_command(&mut draft, arguments)?;
    into_parsed(configuration, draft, outcome).map(|(command, _)| command)
}

/// Checks what a handler has left in the draft. Also returns whether the command was skipped.
pub fn into_parsed(
    configuration: &Configuration,
    draft: Draft,
    outcome: HandlerOutcome,
) -> Result<(ParsedCommand, bool), CommandError> {
    let is_skipped = matches!(outcome, HandlerOutcome::Skipped(_));
    let command = match outcome {
        HandlerOutcome::Changed(message) | HandlerOutcome::Skipped(message) => {
            ParsedCommand::Edit(Box::new(finish(configuration, draft, message)?))
        }
        HandlerOutcome::Admin(operation) => ParsedCommand::Admin(operation),
        HandlerOutcome::Text(text) => ParsedCommand::Show(text),
    };
    Ok((command, is_skipped))
}

/// Applies a command to a configuration. Queries and admin operations return it unchanged.
///
/// # Errors
/// As [`read`].
pub fn edit(configuration: &Configuration, arguments: &[String]) -> Result<ConfigurationChange, CommandError> {
    match read(configuration, arguments)? {
        ParsedCommand::Edit(change) => Ok(*change),
        ParsedCommand::Admin(_) | ParsedCommand::Show(_) => Ok(ConfigurationChange {
            configuration: configuration.clone(),
            sentence: "nothing has changed".into(),
            ..ConfigurationChange::default()
        }),
    }
}

fn finish(
    before: &Configuration,
    mut draft: Draft,
    message: String,
) -> Result<ConfigurationChange, ConfigurationError> {
    secrets::restore_secrets(&mut draft.configuration, before)?;
    check(&draft.configuration)?;
    let Draft { configuration, hints, reports, forced, .. } = draft;
    Ok(ConfigurationChange { configuration, sentence: message, hints, reports, forced })
}

/// Applies the commands in a text, one per line, atomically.
///
/// # Errors
/// If a command or the final configuration is invalid.
pub fn load(configuration: &Configuration, text: &str) -> Result<ConfigurationChange, LineError> {
    run_text(configuration, Draft::new(configuration), text)
}

/// Builds a configuration from only the commands in a text. Masked secrets take their values from `before`.
///
/// # Errors
/// As [`load`].
pub fn replace(before: &Configuration, text: &str) -> Result<ConfigurationChange, LineError> {
    run_text(before, Draft::new(&Configuration::default()), text)
}

fn run_text(before: &Configuration, mut draft: Draft, text: &str) -> Result<ConfigurationChange, LineError> {
    let commands = text::commands(text)?;
    run_lines(&mut draft, &commands)?;
    let message = match commands.len() {
        1 => "one command was applied".to_owned(),
        count => format!("{count} commands were applied"),
    };
    let last = commands.last().map_or(1, |(line, _)| *line);
    finish(before, draft, message).map_err(|source| LineError { line: last, source: CommandError::from(source).into() })
}

fn run_lines(draft: &mut Draft, commands: &[(usize, Vec<String>)]) -> Result<(), LineError> {
    let limit = SizeLimit::of(&draft.configuration);
    for (line, arguments) in commands {
        let fault = |source: LineErrorKind| LineError { line: *line, source };
        if !matches!(
            table::run_command(draft, arguments).map_err(|error| fault(error.into()))?,
            HandlerOutcome::Changed(_) | HandlerOutcome::Skipped(_)
        ) {
            return Err(fault(LineErrorKind::NoChange));
        }
        limit.check(&draft.configuration).map_err(|error| fault(error.into()))?;
    }
    Ok(())
}

/// The size at which a file is refused without reading all of it, because each line takes longer than the one before.
pub struct SizeLimit {
    constraints_max: usize,
}

impl SizeLimit {
    pub fn of(before: &Configuration) -> Self {
        Self { constraints_max: CONSTRAINTS_MAX.max(constraint_count(before)) }
    }

    pub fn check(&self, configuration: &Configuration) -> Result<(), CommandError> {
        if configuration.services.len() > 2 * check::SERVICES_MAX {
            check::check_count(configuration, 2 * check::SERVICES_MAX)?;
        }
        let constraints = constraint_count(configuration);
        if constraints > self.constraints_max {
            let name = "the number of constraints".into();
            let allowed = format!("0 to {CONSTRAINTS_MAX}");
            return Err(CommandError::Value { at: 0, name, value: constraints.to_string(), allowed });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;

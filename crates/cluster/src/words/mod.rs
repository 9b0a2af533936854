//! The command language for configuring and operating the cluster.
//!
//! `shimai resource create web systemd:nginx` reaches the manager as a list of arguments ("words"). [`read`] interprets
//! them against the current configuration, and returns a new configuration, an admin operation or text. The text form
//! of a configuration is the commands that create it: [`render`] writes them and [`load`] applies them.
//!
//! One table (`table`) has each command's syntax, description and example; help, messages and the manual come from it.
//! The syntax is that of `pcs`, including its old spellings.
//!
//! Not here: executing operations (`Wish` only describes them), and scheduling (`schedule`).

mod alert;
mod check;
mod constraint;
mod create;
mod difference;
mod dollar_quote;
pub(crate) mod draft;
mod error;
pub mod foreign;
mod hazard;
mod implied;
mod import;
pub(crate) mod level;
mod listing;
mod member;
mod node;
pub(crate) mod options;
mod phrase;
mod property;
pub(crate) mod render;
mod resource;
pub(crate) mod rule;
mod safety;
mod service;
mod set;
pub(crate) mod spelling;
mod table;
mod template;
mod text;
mod wait;
mod wish;

pub use check::{Fault, check};
pub(crate) use create::OPERATIONS;
pub use difference::difference;
pub use error::{Unfit, WordError};
pub use hazard::{Hazard, hazards};
pub use import::{ImportError, TEXT, import};
pub use listing::{NODE_LIST, node_list};
pub use member::Membership;
pub use options::{META, OptionRow, PROPERTIES};
pub use render::{render, without_secret_words, without_secrets};
pub use safety::review;
pub use table::{VERBS, Verb, explain, help, is_unforced_move, manual};
pub use text::{LineError, LineFault};
pub use wait::{Wait, is_wait_option};
pub(crate) use wish::Wish as AdminOperation;
pub use wish::{Since, Telling, Wish};

use std::collections::BTreeSet;

use super::agent::catalogue::Catalogue;
use super::configuration::Configuration;
use super::history::Report;
use super::limits::{CONSTRAINTS_MAX, constraint_count};
use draft::Draft;

/// The mask that replaces a secret in displayed configurations. As input, it keeps the previous value.
pub const HIDDEN: &str = "********";

/// The result of interpreting a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// The command changes the configuration.
    Edit(Box<Change>),
    /// The command requests an admin operation, which the caller executes.
    Wish(Wish),
    /// The command only prints this text.
    Show(String),
}

/// A new configuration, with the messages and side effects of the change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Change {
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
enum Outcome {
    /// The handler changed the draft. Holds a summary of the change.
    Changed(String),
    /// The command requests an admin operation.
    Wish(Wish),
    /// The command prints this text.
    Text(String),
}

/// Interprets a command's arguments, without the program name, against a configuration.
///
/// # Errors
/// If the arguments or the resulting configuration are invalid.
pub fn read(configuration: &Configuration, words: &[String]) -> Result<Command, WordError> {
    read_advised(configuration, &Catalogue::new(), words)
}

/// Like [`read`], but new operations get the timeouts that their agents advise in `catalogue`.
///
/// # Errors
/// As [`read`].
pub fn read_advised(
    configuration: &Configuration,
    catalogue: &Catalogue,
    words: &[String],
) -> Result<Command, WordError> {
    let mut draft = Draft { catalogue: catalogue.clone(), ..Draft::new(configuration) };
    Ok(match table::follow(&mut draft, words)? {
        Outcome::Changed(sentence) => Command::Edit(Box::new(finish(configuration, draft, sentence)?)),
        Outcome::Wish(wish) => Command::Wish(wish),
        Outcome::Text(text) => Command::Show(text),
    })
}

/// Applies a command to a configuration. Queries and admin operations return it unchanged.
///
/// # Errors
/// As [`read`].
pub fn edit(configuration: &Configuration, words: &[String]) -> Result<Change, WordError> {
    match read(configuration, words)? {
        Command::Edit(change) => Ok(*change),
        Command::Wish(_) | Command::Show(_) => Ok(Change {
            configuration: configuration.clone(),
            sentence: "nothing has changed".into(),
            ..Change::default()
        }),
    }
}

fn finish(before: &Configuration, mut draft: Draft, sentence: String) -> Result<Change, Fault> {
    check::uncover(&mut draft.configuration, before)?;
    check(&draft.configuration)?;
    let Draft { configuration, hints, reports, forced, .. } = draft;
    Ok(Change { configuration, sentence, hints, reports, forced })
}

/// Applies the commands in a text, one per line, atomically.
///
/// # Errors
/// If a command or the final configuration is invalid.
pub fn load(configuration: &Configuration, text: &str) -> Result<Change, LineError> {
    follow_all(configuration, Draft::new(configuration), text)
}

/// Builds a configuration from only the commands in a text. Masked secrets take their values from `before`.
///
/// # Errors
/// As [`load`].
pub fn replace(before: &Configuration, text: &str) -> Result<Change, LineError> {
    follow_all(before, Draft::new(&Configuration::default()), text)
}

fn follow_all(before: &Configuration, mut draft: Draft, text: &str) -> Result<Change, LineError> {
    let commands = text::commands(text)?;
    follow_lines(&mut draft, &commands)?;
    let sentence = match commands.len() {
        1 => "one command was applied".to_owned(),
        count => format!("{count} commands were applied"),
    };
    let last = commands.last().map_or(1, |(line, _)| *line);
    finish(before, draft, sentence).map_err(|source| LineError { line: last, source: WordError::from(source).into() })
}

fn follow_lines(draft: &mut Draft, commands: &[(usize, Vec<String>)]) -> Result<(), LineError> {
    let constraints_max = CONSTRAINTS_MAX.max(constraint_count(&draft.configuration));
    for (line, words) in commands {
        let fault = |source: LineFault| LineError { line: *line, source };
        if !matches!(table::follow(draft, words).map_err(|error| fault(error.into()))?, Outcome::Changed(_)) {
            return Err(fault(LineFault::NoChange));
        }
        // Each line takes longer than the one before, so a long file is refused without reading all of it.
        let (services, constraints) = (draft.configuration.services.len(), constraint_count(&draft.configuration));
        if services > 2 * check::SERVICES_MAX {
            return Err(fault(WordError::from(Fault::Services(services)).into()));
        }
        if constraints > constraints_max {
            let (name, allowed) = ("the number of constraints".into(), format!("0 to {CONSTRAINTS_MAX}"));
            return Err(fault(WordError::Value { at: 0, name, value: constraints.to_string(), allowed }.into()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod tests_whole;

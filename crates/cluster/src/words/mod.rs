//! The language of the configuration: what people type is what holds.
//!
//! `shimai resource create web systemd:nginx` reaches the manager as these words. [`read`] finds out what they mean for the
//! configuration that holds, and makes the next one, a wish, or an answer. The text form of a configuration is the commands that
//! make it: [`render`] writes them, [`load`] follows them, and whoever can type can read the file.
//!
//! One table (`table`) has the grammar, a sentence and an example of each command; help, messages and the manual come from it.
//! The words are those of `pcs`, old spellings among them.
//!
//! Not here: doing anything (`Wish` says what is wanted), and what follows from a configuration (`schedule`).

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
pub use wish::{Since, Telling, Wish};

use std::collections::BTreeSet;

use super::agent::catalogue::Catalogue;
use super::configuration::Configuration;
use super::history::Report;
use super::limits::{CONSTRAINTS_MAX, constraint_count};
use draft::Draft;

/// What stands for a secret where a configuration is shown. Said back, it means what it was.
pub const HIDDEN: &str = "********";

/// What words mean.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// The configuration is to be another one.
    Edit(Box<Change>),
    /// Something is to be done.
    Wish(Wish),
    /// The answer.
    Show(String),
}

/// Another configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Change {
    /// What holds from now on.
    pub configuration: Configuration,
    /// What has changed.
    pub sentence: String,
    /// What an operator should know besides.
    pub hints: Vec<String>,
    /// What has to be forgotten with it, so that it has an effect.
    pub reports: Vec<Report>,
    /// Resources that are to be taken whatever their agents say.
    pub forced: BTreeSet<String>,
}

/// What a command comes to, for those who read it.
enum Outcome {
    /// The draft has changed; how.
    Changed(String),
    /// There is something to do.
    Wish(Wish),
    /// There is something to read.
    Text(String),
}

/// Finds out what words mean; the name of the program is not one of them.
///
/// # Errors
/// If they mean nothing, or what comes out makes no sense.
pub fn read(configuration: &Configuration, words: &[String]) -> Result<Command, WordError> {
    read_advised(configuration, &Catalogue::new(), words)
}

/// As [`read`]; operations that the words make get the time that their agents advise.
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

/// Changes a configuration; words that only ask, or want something to be done, change nothing.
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

/// Follows the commands of a text, one a line, all or none.
///
/// # Errors
/// If one means nothing, or what comes out in the end makes no sense.
pub fn load(configuration: &Configuration, text: &str) -> Result<Change, LineError> {
    follow_all(configuration, Draft::new(configuration), text)
}

/// A configuration that consists of nothing but the commands of a text. Secrets that the text hides are those of `before`.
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

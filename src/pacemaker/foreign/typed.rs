//! Runs a command that an operator has typed for `pcs` or `crm`, against the configuration of a running cluster.
//!
//! shimai's own grammar comes first. A command that it does not understand goes to the readers of `import`. Those skip what they
//! do not know, because a file should be converted as far as possible. A typed command must instead be refused for a misspelling,
//! so it is accepted only if nothing is left out or unrecognized.

use thiserror::Error;

use super::agents::InstalledAgents;
use super::builder::Builder;
use super::crm::{self, CrmSession};
use super::omission::Omission;
use super::pcs::{self, PcsSession};
use super::step::{ImportStep, SourceTool, Words};
use shimai_cluster::commands::catalogue::{AgentCatalogue, Description};
use shimai_cluster::commands::draft::Draft;
use shimai_cluster::commands::{
    ClusterCommand, CommandError, ConfigurationChange, HandlerOutcome, ImportError, LineError, LineErrorKind,
    ParsedCommand, SizeLimit, difference, import_with, into_parsed, table, wait,
};
use shimai_cluster::configuration::Configuration;

/// The most lines of a file that need the second reading. Each of them copies the configuration.
const SECOND_READINGS_MAX: usize = 500;

/// Words with which `pcs` does less than the reader assumes: it edits a file, or first checks what else would stop.
const PCS_ONLY_WORDS: [&str; 3] = ["-f", "--safe", "safe-disable"];

/// The commands of crmsh's shell that change nothing. A file may have them, with any arguments.
const SHELL_WORDS: [&str; 12] =
    ["commit", "verify", "show", "ptest", "refresh", "cd", "end", "up", "back", "bye", "quit", "exit"];

/// Why a typed command is refused.
#[derive(Debug, Error)]
pub enum TypedError {
    /// The command is invalid.
    #[error(transparent)]
    Command(#[from] CommandError),
    /// A statement of crmsh, or a part of it, has no equivalent.
    #[error("{0}")]
    Untranslatable(String),
}

impl TypedError {
    /// Converts an error in the words of `command`, with the advice of [`ClusterCommand::explain`].
    pub fn explain(self, command: &ClusterCommand) -> shimai_model::Error {
        match self {
            Self::Command(error) => command.explain(error),
            other => other.into(),
        }
    }
}

impl From<TypedError> for shimai_model::Error {
    fn from(error: TypedError) -> Self {
        match error {
            TypedError::Command(error) => error.into(),
            other => Self::new(format!("{other}; nothing has changed")),
        }
    }
}

impl From<Omission> for TypedError {
    fn from(omission: Omission) -> Self {
        match omission {
            Omission::Command(error) => Self::Command(error),
            other => Self::Untranslatable(other.to_string()),
        }
    }
}

/// Why a file of typed commands is refused.
#[derive(Debug, Error)]
pub enum TypedFileError {
    /// The file or one of its commands is invalid.
    #[error(transparent)]
    Import(#[from] ImportError),
    /// A statement of crmsh, or a part of it, has no equivalent.
    #[error("line {line}: {reason}")]
    Untranslatable {
        /// The line number, from 1.
        line: usize,
        /// What has no equivalent.
        reason: String,
    },
    /// Too many lines are in the syntax of another tool.
    #[error("more than {SECOND_READINGS_MAX} lines are for pcs or crm; convert the file with `shimai import`")]
    TooManyForeignLines,
}

/// Like [`ClusterCommand::interpret`], and also accepts the commands of `pcs` and `crm`.
///
/// # Errors
/// If no reading of the command is valid.
pub fn interpret_typed(
    configuration: &Configuration,
    catalogue: &AgentCatalogue,
    command: &ClusterCommand,
) -> Result<(ParsedCommand, bool), TypedError> {
    let words = command.words();
    let new_draft = || Draft { catalogue: catalogue.clone(), ..Draft::new(configuration) };
    let mut draft = new_draft();
    if let Some(statement) = crm_statement(words) {
        run_statement(&mut draft, statement, SourceTool::Crm)?;
    } else {
        match command.run(&mut draft) {
            Ok(outcome) => return Ok(into_parsed(configuration, draft, outcome)?),
            Err(error) => draft = read_again(&new_draft(), words, SourceTool::Crm, &error).ok_or(error)?,
        }
    }
    let lines = difference(configuration, &draft.configuration);
    let summary = [vec!["the command was translated".to_owned()], lines].concat().join("\n");
    Ok(into_parsed(configuration, draft, HandlerOutcome::Changed(summary))?)
}

/// Like [`import`](shimai_cluster::commands::import), and also accepts the commands of `pcs` and the statements of `crm`.
///
/// # Errors
/// If any part of the text is refused.
pub fn import_typed(before: &Configuration, text: &str, replaces: bool) -> Result<ConfigurationChange, TypedFileError> {
    import_with(before, text, replaces, run_lines)
}

/// Runs the lines of a file, and returns the warnings about those that were translated.
fn run_lines(draft: &mut Draft, lines: &[(usize, Words)]) -> Result<Vec<String>, TypedFileError> {
    let limit = SizeLimit::of(&draft.configuration);
    let mut warnings = Vec::new();
    // A command that fails may have changed the draft. The lines since this copy then run again, which is cheaper than a copy for
    // each line.
    let mut saved = (draft.clone(), 0);
    let mut second_readings = 0;
    for (index, (line, words)) in lines.iter().enumerate() {
        let invalid = |source: LineErrorKind| ImportError::Line(LineError { line: *line, source });
        let mut is_translated = file_statement(words).is_some();
        draft.hints.clear();
        match run_line(draft, words) {
            Ok(HandlerOutcome::Changed(_) | HandlerOutcome::Skipped(_)) => {}
            Ok(_) => return Err(invalid(LineErrorKind::NoChange).into()),
            Err(TypedError::Untranslatable(reason)) => {
                return Err(TypedFileError::Untranslatable { line: *line, reason });
            }
            Err(TypedError::Command(error)) if is_translated => return Err(invalid(error.into()).into()),
            Err(TypedError::Command(_)) if second_readings == SECOND_READINGS_MAX => {
                return Err(TypedFileError::TooManyForeignLines);
            }
            Err(TypedError::Command(error)) => {
                let (mut restored, first) = saved;
                for (_, words) in &lines[first..index] {
                    run_line(&mut restored, words).expect("the line has succeeded on the same configuration");
                }
                restored.hints.clear();
                *draft =
                    read_again(&restored, words, SourceTool::Listing, &error).ok_or_else(|| invalid(error.into()))?;
                saved = (draft.clone(), index + 1);
                second_readings += 1;
                is_translated = true;
            }
        }
        if is_translated {
            warnings.extend(draft.hints.iter().map(|hint| format!("line {line}: {hint}")));
        }
        limit.check(&draft.configuration).map_err(|error| invalid(error.into()))?;
    }
    Ok(warnings)
}

fn run_line(draft: &mut Draft, words: &[String]) -> Result<HandlerOutcome, TypedError> {
    match file_statement(words) {
        Some([word, ..]) if word == "show" => draft.hint("`show` prints nothing in a file; run `shimai config show`"),
        Some([word, ..]) if word == "configure" || SHELL_WORDS.contains(&word.as_str()) => {}
        Some(statement) => run_statement(draft, statement, SourceTool::Listing)?,
        None => return Ok(table::run_command(draft, words)?),
    }
    Ok(HandlerOutcome::Changed(String::new()))
}

/// The words after `configure`, or after shimai's name for it, if they change the configuration in crmsh.
fn crm_statement(words: &[String]) -> Option<&[String]> {
    let [level, statement @ ..] = words else { return None };
    let is_statement = statement.first().is_some_and(|verb| crm::changes_configuration(verb));
    (is_statement && ["config", "configure"].contains(&level.as_str())).then_some(statement)
}

/// In a file, a statement needs no `configure` unless a command of shimai begins with the same word.
fn file_statement(words: &[String]) -> Option<&[String]> {
    let bare = words.strip_prefix(&["configure".to_owned()]).filter(|rest| !rest.is_empty()).unwrap_or(words);
    let is_statement = match bare {
        [word] if word == "configure" => true,
        [word, ..] if SHELL_WORDS.contains(&word.as_str()) => true,
        [verb, ..] => crm::changes_configuration(verb) && table::matching_commands(&bare[..1]).is_err(),
        [] => false,
    };
    if is_statement { Some(bare) } else { crm_statement(words) }
}

fn run_statement(draft: &mut Draft, statement: &[String], origin: SourceTool) -> Result<(), TypedError> {
    let words: Vec<&str> = statement.iter().map(String::as_str).collect();
    apply(draft, &CrmSession::at("configure", origin).invocation(&words), statement)
}

/// Reads a command that shimai's grammar has refused as `pcs` would, and then as `crm` would. Returns the changed draft.
fn read_again(draft: &Draft, typed: &[String], origin: SourceTool, error: &CommandError) -> Option<Draft> {
    let words: Vec<&str> = typed.iter().map(String::as_str).collect();
    // The other errors are about a command that was understood.
    let is_syntax = matches!(
        error,
        CommandError::Unknown { .. }
            | CommandError::Missing { .. }
            | CommandError::Surplus { .. }
            | CommandError::Value { .. }
    );
    if !is_syntax || wait::timeout(typed).is_err() || words.iter().any(|word| PCS_ONLY_WORDS.contains(word)) {
        return None;
    }
    let as_pcs = pcs::is_subcommand(words.first()?).then(|| PcsSession::default().command(0, &words, None));
    let as_crm = CrmSession::at("", origin).invocation(&words);
    as_pcs.into_iter().chain([as_crm]).filter(|steps| steps.iter().any(ImportStep::is_change)).find_map(|steps| {
        let mut changed = draft.clone();
        apply(&mut changed, &steps, typed).ok()?;
        let has_missed =
            steps.iter().all(|it| matches!(it, ImportStep::Remove(_))) && changed.configuration == draft.configuration;
        (!has_missed).then_some(changed)
    })
}

/// Applies the steps of one command. Their warnings become hints.
fn apply(draft: &mut Draft, steps: &[ImportStep], typed: &[String]) -> Result<(), TypedError> {
    let is_forced = typed.iter().any(|word| ["--force", "-F"].contains(&word.as_str()));
    let catalogue = draft.catalogue.clone();
    let installed: Vec<String> = catalogue.keys().cloned().collect();
    let mut describe = |agent: &str| match catalogue.get(agent) {
        Some(Description::Agent(metadata)) => Some(metadata.clone()),
        _ => None,
    };
    let taken = std::mem::replace(draft, Draft::new(&Configuration::default()));
    let (changed, messages) = Builder::edit(taken, InstalledAgents::new(&installed, &mut describe), steps)?;
    *draft = changed;
    for message in messages {
        match message {
            ImportStep::LeftOut(why) | ImportStep::Unrecognized(why) => return Err(TypedError::Untranslatable(why)),
            ImportStep::Warning(text) if !steps.iter().any(ImportStep::is_change) => {
                return Err(TypedError::Untranslatable(text));
            }
            ImportStep::Warning(text) | ImportStep::Note(text) => draft.hint(text),
            _ => {}
        }
    }
    for step in steps.iter().filter(|_| is_forced) {
        if let ImportStep::Create(definition) | ImportStep::Update(definition) = step {
            draft.forced.insert(definition.id.clone());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;

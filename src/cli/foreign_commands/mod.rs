//! Accepts the command lines of `pcs` and `crm`, under the name `shimai` or through a link with one of their names.
//!
//! A command that shimai spells differently is rewritten before it is parsed (`spellings`). A command that shimai does not have is
//! refused with its equivalent (`equivalents`). No valid command of shimai is rewritten under the name `shimai`.
//!
//! Not here: commands that change the configuration. The cluster manager translates those with the readers of `import`.

mod cib_file;
mod equivalents;
mod pattern;
mod reasons;
mod spellings;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::io::IsTerminal;
use std::path::Path;
use std::process::ExitCode;

use clap::Args;
use shimai_api::ErrorKind;
use shimai_cluster::commands::DRY_RUN;
use shimai_pacemaker::foreign::split_statement;

use super::arguments::{Arguments, Common};
use super::dispatch::{EXIT_USAGE, exit_code, run_with_exit_code, try_parse_arguments};
use super::{configuration, json};
use equivalents::Equivalent;

/// The name under which the program was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Program {
    Shimai,
    Pcs,
    Crm,
}

impl Program {
    fn named(path: &str) -> Self {
        match Path::new(path).file_name().and_then(|name| name.to_str()) {
            Some("pcs") => Self::Pcs,
            Some("crm") => Self::Crm,
            _ => Self::Shimai,
        }
    }
}

/// What a command line of `pcs` or `crm` asks for.
#[derive(Debug, PartialEq, Eq)]
enum Meaning {
    /// This command of shimai.
    Command(Vec<String>),
    /// This command of shimai, followed by the local node's name.
    OnLocalNode(Vec<String>),
    /// This command, on a saved CIB.
    OnFile { file: String, words: Vec<String> },
    /// This command, if the cluster's configuration still equals the saved CIB.
    IfUnchanged { original: String, words: Vec<String> },
    /// Nothing, because each earlier command has committed its change.
    Commit,
    /// Nothing, because shimai does it differently.
    Refused(Equivalent),
}

/// A command line, without the program's name.
#[derive(Debug, Default)]
struct CommandLine {
    /// shimai's options that precede the command.
    common: Vec<String>,
    /// The value of `-f`.
    file: Option<String>,
    /// The command, followed by the options of `pcs` and `crm` that preceded it.
    words: Vec<String>,
}

/// The commands that take the global options of `pcs` and `crm`.
const COMMANDS: [&str; 10] =
    ["resource", "constraint", "property", "stonith", "node", "alert", "cluster", "config", "configure", "status"];

impl CommandLine {
    /// Returns `None` if an option before the command is unknown.
    fn split(program: Program, arguments: &[String]) -> Option<Self> {
        let mut line = Self::default();
        let mut moved = Vec::new();
        let mut rest = arguments.iter().cloned().peekable();
        while let Some(option) = rest.next_if(|word| word.starts_with('-')) {
            match option.split('=').next()? {
                "-f" => line.file = Some(rest.next()?),
                "-w" => moved.push("--wait".to_owned()),
                "-F" => moved.push("--force".to_owned()),
                "--wait" | "--force" | DRY_RUN => moved.push(option),
                // The change is meant for a shadow CIB, and must not reach the cluster.
                "-c" | "--cib" if program == Program::Crm => return Some(Self { words: vec!["cib".into()], ..line }),
                name => {
                    let has_value = common_option_takes_value(name)? && !option.contains('=');
                    line.common.push(option);
                    line.common.extend(rest.next_if(|_| has_value));
                }
            }
        }
        let has_foreign_options = line.file.is_some() || !moved.is_empty();
        if rest.peek().is_some_and(|command| !COMMANDS.contains(&command.as_str())) {
            return (!has_foreign_options).then(|| Self { words: rest.collect(), ..line });
        }
        line.words = rest.chain(moved).collect();
        if let Some(at) = line.words.windows(2).position(|pair| pair[0] == "-f") {
            line.file = line.words.drain(at..at + 2).next_back();
        }
        Some(line)
    }

    /// Returns `None` for a command that shimai spells the same.
    fn meaning(&self, program: Program, is_interactive: bool) -> Option<Meaning> {
        let words = split_quoted_statement(&self.words);
        let meaning = match (self.file.clone(), &words[..]) {
            (Some(file), flags) if flags.iter().all(|flag| flag == DRY_RUN) => {
                return Some(Meaning::Command([&["config".into(), "load".into(), file], flags].concat()));
            }
            (_, [only]) if only == "configure" && is_interactive => Some(Meaning::Refused(equivalents::no_editor())),
            _ => equivalents::find(&words).map(Meaning::Refused).or_else(|| spellings::find(program, &words)),
        };
        match (self.file.clone(), meaning) {
            (Some(file), None) => Some(Meaning::OnFile { file, words }),
            (
                Some(file),
                Some(Meaning::Command(words) | Meaning::OnLocalNode(words) | Meaning::IfUnchanged { words, .. }),
            ) => Some(Meaning::OnFile { file, words }),
            (_, meaning) => meaning,
        }
    }

    fn run(&self, words: &[String]) -> u8 {
        self.parse(words).map_or_else(|exit| exit, |arguments| run_with_exit_code(&arguments))
    }

    fn parse(&self, words: &[String]) -> Result<Arguments, u8> {
        let all = ["shimai"].into_iter().chain(self.common.iter().chain(words).map(String::as_str));
        try_parse_arguments(all.map(OsString::from))
    }

    fn perform(&self, meaning: Meaning) -> Result<u8, u8> {
        let is_json = self.common.iter().chain(&self.words).any(|word| word == json::OPTION);
        let common = || self.parse(&["sample-config".to_owned()]).map(|arguments| arguments.common);
        let outcome = match meaning {
            Meaning::Command(words) => Ok(Ok(self.run(&words))),
            Meaning::OnLocalNode(words) => {
                configuration::node(&common()?).map(|node| Ok(self.run(&[words, vec![node]].concat())))
            }
            Meaning::OnFile { file, words } => cib_file::edit(&file, &words, is_json).map(Ok),
            Meaning::IfUnchanged { original, words } => cib_file::is_current(&common()?, &original)
                .map(|is_current| if is_current { Ok(self.run(&words)) } else { Err(equivalents::outdated_cib()) }),
            Meaning::Commit => Ok(Ok(report_commit(is_json))),
            Meaning::Refused(equivalent) => Ok(Err(equivalent)),
        };
        Ok(exit_code(outcome.map(|it| it.unwrap_or_else(|equivalent| refuse(&equivalent, is_json))), is_json))
    }
}

/// Whether a global option of shimai takes a value. `None` if there is no such option.
fn common_option_takes_value(name: &str) -> Option<bool> {
    let options = Common::augment_args(clap::Command::new(""));
    let is_named = |option: &&clap::Arg| {
        option.get_long().is_some_and(|long| name.strip_prefix("--") == Some(long))
            || option.get_short().is_some_and(|short| name == format!("-{short}"))
    };
    options.get_arguments().find(is_named).map(|option| option.get_action().takes_values())
}

/// Splits a statement of crmsh that was typed as one argument, with or without `configure`.
fn split_quoted_statement(words: &[String]) -> Vec<String> {
    let split = match words {
        [rest @ .., flag] if flag == DRY_RUN => Some([split_quoted_statement(rest), vec![flag.clone()]].concat()),
        [statement] if statement.starts_with("configure ") => split_statement(statement).ok(),
        [level, statement] if level == "configure" => split_statement(&format!("{level} {statement}")).ok(),
        _ => None,
    };
    split.unwrap_or_else(|| words.to_vec())
}

fn report_commit(is_json: bool) -> u8 {
    if is_json {
        json::print(&serde_json::json!({ "changed": false }));
    } else {
        tell!("there is nothing to commit; each command has committed its change");
    }
    0
}

fn refuse(Equivalent { why, next }: &Equivalent, is_json: bool) -> u8 {
    remark!("shimai: {why}\nnext: {next}");
    if is_json {
        let mut error = shimai_api::ApiError::new(ErrorKind::Invalid, *why);
        (error.exit_code, error.next) = (EXIT_USAGE, Some(next.trim_start_matches("shimai ").to_owned()));
        json::print(&serde_json::json!({ "error": error }));
    }
    EXIT_USAGE
}

/// Runs a command line of `pcs` or `crm`. Returns `None`, and does nothing, for any other. It includes the program's name.
#[must_use]
pub fn run_foreign_command(command_line: impl IntoIterator<Item = OsString>) -> Option<ExitCode> {
    let all: Vec<String> = command_line.into_iter().map(|word| word.into_string().ok()).collect::<Option<_>>()?;
    let (program, arguments) = all.split_first()?;
    let program = Program::named(program);
    let line = CommandLine::split(program, arguments)?;
    let has_moved_options = line.common.iter().chain(&line.words).ne(arguments);
    let meaning = line.meaning(program, std::io::stdin().is_terminal());
    let meaning = meaning.or_else(|| has_moved_options.then(|| Meaning::Command(line.words.clone())))?;
    Some(ExitCode::from(line.perform(meaning).unwrap_or_else(|exit| exit)))
}

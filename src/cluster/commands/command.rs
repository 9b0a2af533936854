//! A cluster command as the daemon receives it: its row of the table, its common flags and its arguments.

use std::time::Duration;

use super::arguments::ArgumentCursor;
use super::catalogue::AgentCatalogue;
use super::conditional::{IF_EXISTS, IF_NOT_EXISTS};
use super::draft::Draft;
use super::error::CommandError;
use super::spec::{CommandClass, CommandSpec};
use super::table::find_command;
use super::{AdminOperation, HandlerOutcome, MembershipCommand, ParsedCommand, into_parsed, wait};
use crate::configuration::Configuration;
use shimai_model::Error;

/// The option with which a command is only reviewed.
pub const DRY_RUN: &str = "--dry-run";

const JSON: &str = "--json";

/// The options that many commands share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags {
    /// `--force`, or crmsh's `-F`.
    pub is_forced: bool,
    /// `--dry-run`.
    pub is_dry_run: bool,
    /// `--json`.
    pub is_json: bool,
    /// `--if-exists` or `--if-not-exists`.
    pub is_conditional: bool,
    /// The timeout of `--wait`.
    pub wait: Option<Duration>,
}

/// A command that an operator or a program has sent.
///
/// The arguments stay words, because an edit is interpreted again if another change is committed first.
#[derive(Clone, Debug)]
pub struct ClusterCommand {
    /// The row, and the number of words in its name. A command without a row can still be one of `pcs` or `crm`.
    row: Result<(&'static CommandSpec, usize), CommandError>,
    words: Vec<String>,
    /// The common options.
    pub flags: Flags,
}

impl ClusterCommand {
    /// Finds the row of a command, and reads its common flags. [`interpret`](Self::interpret) reports any mistake.
    pub fn parse(words: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let mut words = Vec::from_iter(words.into_iter().map(|word| word.as_ref().to_owned()));
        let has = |option: &str| words.iter().any(|word| word == option);
        let flags = Flags {
            is_forced: has("--force") || has("-F"),
            is_dry_run: has(DRY_RUN),
            is_json: has(JSON),
            is_conditional: has(IF_EXISTS) || has(IF_NOT_EXISTS),
            wait: wait::timeout(&words).unwrap_or_default(),
        };
        // Release 0.5.0 sends `--dry-run` before the name.
        words.retain(|word| word != DRY_RUN && word != JSON);
        Self { row: find_command(&words), words, flags }
    }

    /// The command without `--dry-run` and `--json`, as `config history` shows it.
    #[must_use]
    pub fn words(&self) -> &[String] {
        &self.words
    }

    /// The name of the command's row, also if an alias was typed.
    pub(super) fn path(&self) -> Option<&'static str> {
        self.row.as_ref().ok().map(|(spec, _)| spec.path)
    }

    /// Whether the command's row has this name.
    #[must_use]
    pub fn is(&self, path: &str) -> bool {
        self.path() == Some(path)
    }

    /// The class of the command's row.
    #[must_use]
    pub fn class(&self) -> Option<CommandClass> {
        self.row.as_ref().ok().map(|(spec, _)| spec.class)
    }

    /// The words after the command's name.
    pub(super) fn arguments(&self) -> &[String] {
        self.row.as_ref().map_or(&[], |(_, count)| &self.words[*count..])
    }

    /// Interprets the command against a configuration. New operations get the timeouts that their agents advise in `catalogue`.
    /// Also returns whether the command was skipped, which its summary then says.
    ///
    /// # Errors
    /// If the arguments or the resulting configuration are invalid.
    pub fn interpret(
        &self,
        configuration: &Configuration,
        catalogue: &AgentCatalogue,
    ) -> Result<(ParsedCommand, bool), CommandError> {
        let mut draft = Draft { catalogue: catalogue.clone(), ..Draft::new(configuration) };
        let outcome = self.run(&mut draft)?;
        into_parsed(configuration, draft, outcome)
    }

    /// The value of a command that the daemon runs itself, or `None` for one of the manager.
    ///
    /// # Errors
    /// The command begins with `cluster`, and is invalid. That group needs no configuration, so a node without a manager can check it.
    pub fn membership(&self) -> Result<Option<MembershipCommand>, CommandError> {
        if self.words.first().is_none_or(|group| group != "cluster") {
            return Ok(None);
        }
        Ok(match self.interpret(&Configuration::default(), &AgentCatalogue::new())?.0 {
            ParsedCommand::Admin(AdminOperation::Membership(command)) => Some(command),
            _ => None,
        })
    }

    /// Converts an error in the words of this command. A command without a row gets the help of its group as advice.
    pub fn explain(&self, error: CommandError) -> Error {
        let known_words = match &self.row {
            Err(lookup) if *lookup == error => error.place(),
            _ => None,
        };
        let Some(count) = known_words else { return error.into() };
        let group = self.words.iter().take(count).map(String::as_str);
        Error::from(error).next(Vec::from_iter(group.chain(["--help"])).join(" "))
    }

    pub fn run(&self, draft: &mut Draft) -> Result<HandlerOutcome, CommandError> {
        let (spec, count) = self.row.clone()?;
        let mut cursor = ArgumentCursor::new(&self.words, count, spec.usage());
        if self.flags.is_dry_run {
            cursor.hold_flag(DRY_RUN);
        }
        spec.run(draft, cursor, &self.words)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::table::SAMPLE;
    use crate::commands::{COMMANDS, load};
    use crate::state::timeouts::Timeouts;
    use crate::state::voting::VotingChange;

    fn parse(line: &str) -> ClusterCommand {
        ClusterCommand::parse(line.split_whitespace())
    }

    fn interpret(line: &str) -> Result<ParsedCommand, CommandError> {
        let sample = load(&Configuration::default(), SAMPLE).unwrap().configuration;
        parse(line).interpret(&sample, &AgentCatalogue::new()).map(|(parsed, _)| parsed)
    }

    #[test]
    fn common_flags_are_read_at_any_position() {
        for line in ["--dry-run resource remove web --wait=7 --json", "resource --json remove --dry-run web --wait=7"] {
            let command = parse(line);
            let wait = Some(Duration::from_secs(7));
            assert_eq!(command.flags, Flags { is_dry_run: true, is_json: true, wait, ..Flags::default() });
            assert_eq!(command.path(), Some("resource delete"));
            assert_eq!(command.words(), ["resource", "remove", "web", "--wait=7"]);
        }
    }

    #[test]
    fn each_command_has_its_own_value_with_any_common_flag() {
        let readdress = MembershipCommand::Readdress(vec![("a".into(), "192.0.2.1".into())]);
        let rebuild = MembershipCommand::Rebuild { name: None, addresses: Vec::new() };
        let accept_store = MembershipCommand::AcceptStore { is_dry_run: true, is_forced: true };
        let automatic = VotingChange::Votes { node: "a".into(), votes: None };
        for (line, expected) in [
            ("cluster timeouts", AdminOperation::ShowTimeouts),
            ("cluster timeouts long --wait", AdminOperation::SetTimeouts(Timeouts::Long)),
            ("cluster stop --all --force", AdminOperation::SetClusterStopped(true)),
            ("cluster start --all", AdminOperation::SetClusterStopped(false)),
            ("quorum votes a auto", AdminOperation::ChangeVoting(automatic)),
            ("quorum voters all", AdminOperation::ChangeVoting(VotingChange::Limit(None))),
            ("cluster readdress a=192.0.2.1 --force", AdminOperation::Membership(readdress)),
            ("cluster rebuild --dry-run", AdminOperation::Membership(rebuild)),
            ("cluster accept-store --force --dry-run", AdminOperation::Membership(accept_store)),
            ("node list", AdminOperation::NodeList),
        ] {
            assert_eq!(interpret(line), Ok(ParsedCommand::Admin(expected)), "{line}");
        }
        for line in ["cluster timeouts 10s", "cluster timeouts long short", "cluster stop", "cluster rebuild"] {
            assert!(parse(line).membership().is_err(), "{line}");
        }
    }

    #[test]
    fn mistake_in_a_command_advises_its_help_or_a_list() {
        for (line, advice) in [
            ("resuorce create", "--help"),
            ("resource craete x", "resource --help"),
            ("resource delete", "resource delete --help"),
            ("node standby nowhere", "node list"),
        ] {
            let error = parse(line).explain(interpret(line).unwrap_err());
            assert_eq!((error.exit_code(), error.next_line().as_deref()), (1, Some(advice)), "{line}");
        }
    }

    #[test]
    fn class_of_each_row_matches_the_value_of_its_example() {
        for spec in COMMANDS {
            let line = format!("{} {}", spec.path, spec.example);
            let is_edit = matches!(interpret(&line), Ok(ParsedCommand::Edit(_)));
            assert!(!is_edit || spec.class == CommandClass::Change, "{line}");
            assert!(spec.class != CommandClass::Membership || parse(&line).membership().unwrap().is_some(), "{line}");
        }
    }
}

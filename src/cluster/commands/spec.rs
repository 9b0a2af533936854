//! One row of the command table, and the options that follow from its class.

use super::arguments::ArgumentCursor;
use super::draft::Draft;
use super::error::CommandError;
use super::{DRY_RUN, HandlerOutcome, conditional, wait};

/// What a command acts on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandClass {
    /// It changes nothing.
    Query,
    /// It can change the cluster's log, through the review. It takes `--dry-run` and `--wait`.
    Change,
    /// It changes this node's membership. The daemon runs it, also without a cluster or without quorum.
    Membership,
    /// It acts outside the cluster's log: on an agent, a disk, a file or a recipient. It refuses `--dry-run`.
    Local,
}

/// The definition of one command.
#[derive(Debug)]
pub struct CommandSpec {
    /// What the command acts on.
    pub class: CommandClass,
    /// The words of the command's name, separated by spaces.
    pub path: &'static str,
    /// The syntax of the arguments.
    pub grammar: &'static str,
    /// The command's description.
    pub sentence: &'static str,
    /// Example arguments that work.
    pub example: &'static str,
    pub(super) handler: fn(&mut Draft, &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError>,
}

/// An option of a command, for the man pages and the completion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandOption {
    /// The name, with its dashes.
    pub name: &'static str,
    /// The placeholder of its value, if it takes one.
    pub value: Option<&'static str>,
}

impl CommandSpec {
    /// The command's name and the syntax of its arguments.
    #[must_use]
    pub fn usage(&self) -> String {
        format!("{} {}", self.path, self.grammar)
    }

    /// The description, including the options that several commands share.
    #[must_use]
    pub fn description(&self) -> String {
        let is_change = self.class == CommandClass::Change;
        let mut text = self.sentence.to_owned();
        if is_change {
            text.push_str("\nWith --wait[=SECONDS], it waits for the result.");
        }
        text.push_str(conditional::help(self));
        // A command that has the option in its grammar explains it itself.
        if is_change && !self.grammar.contains(DRY_RUN) {
            text.push_str("\nWith --dry-run, it changes nothing, and shows what would stop, start or move.");
        }
        text
    }

    /// The options of the grammar, followed by those that several commands share.
    #[must_use]
    pub fn options(&self) -> Vec<CommandOption> {
        let mut options = Vec::new();
        let mut tokens = self.grammar.split([' ', '|']).peekable();
        while let Some(token) = tokens.next() {
            let name = token.trim_matches(['[', ']', '.']);
            if name.starts_with('-') {
                let value = tokens.peek().filter(|next| !token.contains(']') && !next.starts_with(['[', '-']));
                options.push(CommandOption { name, value: value.and_then(|it| it.split(['[', ']', '.']).next()) });
            }
        }
        let of_class: &[&'static str] = if self.class == CommandClass::Change { &["--wait", DRY_RUN] } else { &[] };
        for name in of_class.iter().copied().chain(conditional::option(self)).chain(["--json"]) {
            if options.iter().all(|option| option.name != name) {
                options.push(CommandOption { name, value: None });
            }
        }
        options
    }

    /// Runs the handler on the arguments in `cursor`. `words` is the whole command.
    pub(super) fn run(
        &self,
        draft: &mut Draft,
        mut cursor: ArgumentCursor<'_>,
        words: &[String],
    ) -> Result<HandlerOutcome, CommandError> {
        // The review of the change acts on it, and some handlers do too.
        if cursor.flag("--force") {
            cursor.hold_flag("--force");
        }
        if self.class == CommandClass::Change {
            wait::take_timeout(&mut cursor)?;
        }
        conditional::run(self, draft, &mut cursor, words)
    }
}

#[cfg(test)]
mod tests {
    use crate::commands::COMMANDS;

    #[test]
    fn options_come_from_the_grammar_and_the_class() {
        for (path, expected) in [
            ("cluster rebuild", "--confirm=NAME --address=IP --dry-run --json"),
            ("node standby", "--all --force --wait --dry-run --json"),
            ("resource group add", "--before=ID --after=ID --wait --dry-run --json"),
            ("resource delete", "--wait --dry-run --if-exists --json"),
            ("cluster status", "--json"),
        ] {
            let options = COMMANDS.iter().find(|spec| spec.path == path).unwrap().options().into_iter();
            let found =
                options.map(|it| it.value.map_or_else(|| it.name.into(), |value| format!("{}={value}", it.name)));
            assert_eq!(Vec::from_iter(found).join(" "), expected);
        }
    }
}

//! The cluster commands as clap's commands, built from the table in `cluster::commands`.
//!
//! To parse, clap knows only the groups, and their arguments are forwarded unchanged. The help, the man pages and the completion
//! also get each group's commands and options.

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, Error, FromArgMatches, Subcommand};
use shimai_cluster::commands::{self, CommandOption, CommandSpec, GROUPS};
use shimai_cluster::state::timeline::Language;

use super::language::translate;

/// A command line that begins with one of the table's groups.
#[derive(Clone, Debug)]
pub struct Group {
    /// The group's name, followed by its arguments.
    pub words: Vec<String>,
}

/// What stands behind the group; `--help` there lists it.
#[derive(Args, Clone, Debug)]
pub struct GroupArguments {
    /// The subcommand and its arguments
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub words: Vec<String>,
}

impl Subcommand for Group {
    fn augment_subcommands(program: Command) -> Command {
        program.subcommands(GROUPS.iter().map(|&(name, about)| {
            GroupArguments::augment_args(Command::new(name)).about(about).long_about(None).disable_help_flag(true)
        }))
    }

    fn augment_subcommands_for_update(program: Command) -> Command {
        Self::augment_subcommands(program)
    }

    fn has_subcommand(name: &str) -> bool {
        find_group(name).is_some()
    }
}

impl FromArgMatches for Group {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let (name, matches) = matches.subcommand().ok_or_else(|| Error::new(ErrorKind::MissingSubcommand))?;
        Ok(Self { words: [vec![name.to_owned()], GroupArguments::from_arg_matches(matches)?.words].concat() })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

fn find_group(name: &str) -> Option<(&'static str, &'static str)> {
    GROUPS.iter().copied().find(|(group, _)| *group == name)
}

/// A group with its description, and without its commands.
pub(super) fn describe_group(language: Language, name: &'static str) -> Command {
    let about = find_group(name).map_or("", |(_, about)| about);
    Command::new(name).about(translate(language, about)).disable_help_subcommand(true)
}

/// The first sentence of a command's description, for a list of commands.
pub(super) fn summary(language: Language, spec: &CommandSpec) -> String {
    let description = translate(language, spec.sentence);
    let first = description.split(". ").flat_map(|it| it.split(['\n', '。'])).next().unwrap_or_default();
    first.trim_end_matches('.').to_owned()
}

/// Adds the syntax, the description and the options of a row to a command.
pub(super) fn describe(language: Language, command: Command, spec: &CommandSpec) -> Command {
    let option = |CommandOption { name, value }| {
        let argument = match name.strip_prefix("--") {
            Some(long) => Arg::new(name).long(long),
            None => Arg::new(name).short(name.chars().next_back()),
        };
        match value {
            Some(value) => argument.value_name(value),
            None => argument.action(ArgAction::SetTrue),
        }
    };
    command
        .long_about(translate(language, &spec.description()))
        .override_usage(format!("shimai {}", spec.usage().trim_end()))
        .args(spec.options().into_iter().map(option))
}

/// The example of a row, as a command line.
pub(super) fn example(spec: &CommandSpec) -> String {
    format!("shimai {} {}", spec.path, spec.example).trim_end().to_owned()
}

/// Gives each group of `program` its commands, for the man pages and the completion.
pub(super) fn with_commands(language: Language, program: Command) -> Command {
    program.mut_subcommands(|command| match find_group(command.get_name()) {
        Some((name, _)) => add_rows(language, describe_group(language, name), &commands::commands_of_group(name), 1),
        None => command,
    })
}

/// Adds `rows` to `command`, whose name is the first `depth` words of each.
fn add_rows(language: Language, mut command: Command, rows: &[(&'static str, &CommandSpec)], depth: usize) -> Command {
    let next_word = |name: &'static str| name.split(' ').nth(depth);
    for &(name, spec) in rows {
        match next_word(name) {
            None => {
                command = describe(language, command, spec).after_long_help(example(spec));
                if command.get_about().is_none() {
                    command = command.about(summary(language, spec));
                }
                // A shell completes file names for it.
                if rows.len() == 1 && !spec.grammar.is_empty() {
                    command = command.arg(Arg::new("ARGUMENT").num_args(0..));
                }
            }
            Some(word) if command.find_subcommand(word).is_none() => {
                let below = Vec::from_iter(rows.iter().copied().filter(|(name, _)| next_word(name) == Some(word)));
                command = command.subcommand(add_rows(language, Command::new(word), &below, depth + 1));
            }
            Some(_) => {}
        }
    }
    // A word such as `op` in `resource op add` has no row, but its man page needs a summary.
    if command.get_about().is_none() {
        let names = Vec::from_iter(command.get_subcommands().map(Command::get_name)).join(", ");
        command = command.about(names);
    }
    command
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::arguments::Arguments;

    #[test]
    fn every_row_of_the_table_is_a_command_with_its_options() {
        let program = with_commands(Language::English, Arguments::command());
        program.clone().debug_assert();
        for spec in commands::COMMANDS {
            let command = spec.path.split(' ').try_fold(&program, |command, word| command.find_subcommand(word));
            let command = command.unwrap_or_else(|| panic!("{} is in none of the GROUPS", spec.path));
            if spec.path.contains(' ') {
                let has = |name: &str| command.get_arguments().any(|argument| argument.get_id() == name);
                assert!(spec.options().iter().all(|option| has(option.name)), "{}", spec.path);
            }
        }
        let operations = program.find_subcommand("resource").unwrap().find_subcommand("op").unwrap();
        assert!(operations.get_about().unwrap().to_string().contains("add, "));
        assert!(program.find_subcommand("fence").unwrap().find_subcommand("confirm").is_some());
    }
}

//! The released commands, flags, flag values and environment variables are still accepted.

use std::collections::BTreeSet;

use clap::{Command, CommandFactory};

use crate::golden_or_record;

/// Marks a fact that restricts callers. Such facts may disappear, and a released command may not gain one.
const REQUIRES: &str = " requires ";

#[test]
fn released_commands_and_flags_are_still_accepted() {
    let mut current = BTreeSet::new();
    for mut program in [shimai::cli::arguments::Arguments::command(), shimai::daemon::Arguments::command()] {
        program.build();
        add_command(program.get_name(), &program, &mut current);
    }
    for verb in shimai::cluster::commands::COMMANDS {
        let tokens = verb.grammar.split([' ', '[', ']', '|']);
        current
            .extend(tokens.filter(|token| token.starts_with('-')).map(|flag| format!("shimai {} {flag}", verb.path)));
        current.insert(format!("shimai {}", verb.path));
    }
    let golden = golden_or_record("commands.txt", || current.iter().flat_map(|fact| [fact, "\n"]).collect());
    let released: BTreeSet<String> = golden.lines().map(String::from).collect();

    let lost: Vec<_> = released.difference(&current).filter(|fact| !fact.contains(REQUIRES)).collect();
    assert!(lost.is_empty(), "the release accepts these, and this version does not: {lost:#?}");
    let restricts = |fact: &&String| fact.split_once(REQUIRES).is_some_and(|(command, _)| released.contains(command));
    let added: Vec<_> = current.difference(&released).filter(restricts).collect();
    assert!(added.is_empty(), "the release does not require these: {added:#?}");
}

/// Adds one line for each thing that a caller can type after `path`.
fn add_command(path: &str, command: &Command, facts: &mut BTreeSet<String>) {
    facts.insert(path.to_owned());
    for argument in command.get_arguments() {
        let longs = argument.get_long().into_iter().chain(argument.get_all_aliases().unwrap_or_default());
        let shorts = argument.get_short().into_iter().chain(argument.get_all_short_aliases().unwrap_or_default());
        let names: Vec<String> = (longs.map(|long| format!("--{long}")))
            .chain(shorts.map(|short| format!("-{short}")))
            .chain(argument.get_index().map(|index| format!("ARGUMENT{index}")))
            .collect();
        let takes_value = argument.get_action().takes_values();
        let suffix = if takes_value && !argument.is_positional() { " VALUE" } else { "" };
        facts.extend(names.iter().map(|name| format!("{path} {name}{suffix}")));
        for value in argument.get_possible_values().iter().filter(|_| takes_value) {
            facts.extend(value.get_name_and_aliases().map(|value| format!("{path} {}={value}", names[0])));
        }
        facts.extend(argument.get_env().map(|variable| format!("{path} {}=${}", names[0], variable.display())));
        facts.extend(argument.is_required_set().then(|| format!("{path}{REQUIRES}{}", names[0])));
    }
    for below in command.get_subcommands() {
        for name in std::iter::once(below.get_name()).chain(below.get_all_aliases()) {
            add_command(&format!("{path} {name}"), below, facts);
        }
    }
}

//! `shimai help`, and `--help` for cluster manager commands. Neither needs a daemon.
//!
//! The help for manager commands comes from their grammar table in `cluster::commands`. clap lays it out like the rest.

use std::io::Write;

use clap::{Command, CommandFactory, Subcommand};
use shimai_cluster::commands::{self, CommandSpec};

use super::arguments::Arguments;
use super::groups::{self, Group};
use super::help_layout::{HEADER, WIDTH_MAX, heading, topic, with_help};
use super::language::output_language;

/// Exit code: there is no such command.
const EXIT_USAGE: u8 = 1;

/// Runs `help`. `arguments` holds the arguments after it.
pub(super) fn help(arguments: &[String]) -> u8 {
    let language = output_language();
    let mut program = with_help(language, Arguments::command());
    program.build();
    let Some(first) = arguments.first() else { return print_help(program) };
    if first == "--page" {
        // The reader may have closed the pipe.
        let _ = std::io::stdout().write_all(commands::manual().as_bytes());
        return 0;
    }
    match program.find_subcommand(first) {
        Some(command) if !Group::has_subcommand(first) => {
            let inner = arguments.get(1).and_then(|name| command.find_subcommand(name));
            let _ = inner.unwrap_or(command).clone().print_long_help();
            0
        }
        _ => topic(language, Arguments::command(), first).map_or_else(|| print_manager_help(arguments), print_help),
    }
}

/// Returns the command for which help is requested, if `--help` or `-h` appears anywhere or the second word is `help`.
/// The command itself must then not run.
pub(super) fn requested_command(arguments: &[String]) -> Option<Vec<String>> {
    let is_help = |argument: &String| matches!(argument.as_str(), "--help" | "-h");
    let end = arguments.iter().position(is_help).or_else(|| (arguments.get(1)? == "help").then_some(1))?;
    let begin = arguments.iter().take(end).cloned();
    Some(if arguments[end] == "help" {
        begin.chain(arguments[end + 1..].iter().cloned()).collect()
    } else {
        begin.collect()
    })
}

/// Prints the help for a cluster manager command, or for all commands with this prefix.
pub(super) fn print_manager_help(arguments: &[String]) -> u8 {
    match commands::matching_commands(arguments).as_deref() {
        Ok([spec]) => print_help(command_help(spec)),
        Ok(specs) => print_help(group_help(specs)),
        Err(error) => {
            remark!("shimai: {error}\nnext: shimai help");
            EXIT_USAGE
        }
    }
}

fn command_help(spec: &CommandSpec) -> Command {
    let template = [HEADER, &heading("Examples"), "  ", &groups::example(spec)].concat();
    let command = groups::describe(output_language(), Command::new(spec.path), spec);
    let description = command.get_long_about().cloned().unwrap_or_default();
    command.about(description).help_template(template)
}

/// Lists commands that begin with the same word, each with the first sentence of its description.
fn group_help(specs: &[&CommandSpec]) -> Command {
    let language = output_language();
    let group = specs.first().and_then(|spec| spec.path.split(' ').next()).unwrap_or_default();
    let entries = specs.iter().map(|spec| {
        let name = spec.path.split_once(' ').map_or(spec.path, |(_, rest)| rest);
        Command::new(name).about(groups::summary(language, spec))
    });
    groups::describe_group(language, group).override_usage(format!("shimai {group} <COMMAND>")).subcommands(entries)
}

fn print_help(command: Command) -> u8 {
    // The reader may have closed the pipe.
    let _ = command.max_term_width(WIDTH_MAX).print_help();
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_request_is_recognized_anywhere_in_a_manager_command() {
        let case = |line: &str, expected: Option<&str>| {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            assert_eq!(requested_command(&words).map(|words| words.join(" ")).as_deref(), expected, "{line}");
        };
        case("stonith fence --help", Some("stonith fence"));
        case("stonith fence c --help", Some("stonith fence c"));
        case("resource -h", Some("resource"));
        case("resource help create", Some("resource create"));
        case("resource create help systemd:help", None);
        case("stonith fence c", None);
    }
}

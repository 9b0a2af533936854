//! `shimai help`, and `--help` for cluster manager commands. Neither needs a daemon.
//!
//! The help for manager commands comes from their grammar table in `cluster::commands`.

use std::io::Write;

use clap::CommandFactory;

use super::arguments::Arguments;
use super::help_layout::with_help;
use super::language::{output_language, translated};
use crate::cluster::commands;

/// Exit code: there is no such command.
const EXIT_USAGE: u8 = 1;

/// Runs `help`. `arguments` holds the arguments after it.
pub(super) fn help(arguments: &[String]) -> u8 {
    let mut program = with_help(output_language(), Arguments::command());
    program.build();
    let Some(first) = arguments.first() else { return print_text(&program.render_long_help().to_string()) };
    if first == "--page" {
        return print_text(&commands::manual());
    }
    match program.find_subcommand_mut(first) {
        // Commands without clap's help flag belong to the cluster manager.
        Some(command) if !command.is_disable_help_flag_set() => {
            let inner = arguments.get(1).and_then(|name| command.find_subcommand(name));
            print_text(&inner.unwrap_or(command).clone().render_long_help().to_string())
        }
        _ => print_manager_help(arguments),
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
    match commands::explain(arguments) {
        Ok(text) => print_text(&translated(&text)),
        Err(error) => {
            remark!("shimai: {error}\nnext: shimai help");
            EXIT_USAGE
        }
    }
}

fn print_text(text: &str) -> u8 {
    // The reader may have closed the pipe.
    let _ = std::io::stdout().write_all(text.as_bytes());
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

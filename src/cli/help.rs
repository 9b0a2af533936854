//! `shimai help`, and `--help` behind commands of the cluster manager. No daemon is needed for either.
//!
//! What is typed for the manager has its grammar in a table of its own (`cluster::words`), which also answers here.

use std::io::Write;

use clap::CommandFactory;

use super::arguments::Arguments;
use super::language::{spoken, translated};
use super::overview::with_help;
use crate::cluster::words;

/// Exit code: there is no such command.
const EXIT_USAGE: u8 = 1;

/// What stands after `help`.
pub(super) fn help(typed: &[String]) -> u8 {
    let mut program = with_help(spoken(), Arguments::command());
    program.build();
    let Some(first) = typed.first() else { return printed(&program.render_long_help().to_string()) };
    if first == "--page" {
        return printed(&words::manual());
    }
    match program.find_subcommand_mut(first) {
        // What has no help of its own is the manager's.
        Some(command) if !command.is_disable_help_flag_set() => printed(&command.render_long_help().to_string()),
        _ => explain(typed),
    }
}

/// The words in front of `--help`, if that is typed anywhere. Whoever asks for help does not want it to be done.
pub(super) fn asked(typed: &[String]) -> Option<Vec<String>> {
    let is_help = |word: &String| matches!(word.as_str(), "--help" | "-h");
    let end = typed.iter().position(is_help).or_else(|| (typed.get(1)? == "help").then_some(1))?;
    let begin = typed.iter().take(end).cloned();
    Some(if typed[end] == "help" { begin.chain(typed[end + 1..].iter().cloned()).collect() } else { begin.collect() })
}

/// A command of the manager, or all that begin like this.
pub(super) fn explain(typed: &[String]) -> u8 {
    match words::explain(typed) {
        Ok(text) => printed(&translated(&text)),
        Err(error) => {
            remark!("shimai: {error}\nnext: shimai help");
            EXIT_USAGE
        }
    }
}

fn printed(text: &str) -> u8 {
    // Who has seen enough does not read on.
    let _ = std::io::stdout().write_all(text.as_bytes());
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_asks_for_help_gets_nothing_else() {
        let case = |line: &str, expected: Option<&str>| {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            assert_eq!(asked(&words).map(|words| words.join(" ")).as_deref(), expected, "{line}");
        };
        case("stonith fence --help", Some("stonith fence"));
        case("stonith fence c --help", Some("stonith fence c"));
        case("resource -h", Some("resource"));
        case("resource help create", Some("resource create"));
        case("resource create help systemd:help", None);
        case("stonith fence c", None);
    }
}

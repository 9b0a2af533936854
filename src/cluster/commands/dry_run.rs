//! `--dry-run` in the words that a client sends to its daemon.
//!
//! An older daemon could take the option for a name, and run the command. So the client puts it first, where every older daemon
//! refuses it as an unknown command.

use super::table::{CommandSpec, find_command};

/// The option with which a command is only reviewed.
pub const DRY_RUN: &str = "--dry-run";

/// The commands that had the option in earlier releases.
const RELEASED_COMMANDS: [&str; 3] = ["config load", "cluster rebuild", "cluster accept-store"];

/// The last words of the queries.
const QUERY_WORDS: [&str; 17] = [
    "agents",
    "config",
    "describe",
    "diff",
    "explain",
    "help",
    "history",
    "leftovers",
    "lint",
    "list",
    "ref",
    "show",
    "simulate",
    "status",
    "timeline",
    "token",
    "why",
];

/// The beginnings of the other commands that do not change the cluster's log through the review.
const LOCAL_COMMANDS: [&str; 14] = [
    "alert test",
    "cluster accept-store",
    "cluster rebuild",
    "property defaults",
    "cluster init",
    "cluster join",
    "cluster promote",
    "cluster resume",
    "cluster readdress",
    "cluster destroy",
    "resource debug-",
    "stonith check",
    "stonith prepare",
    "config save",
];

/// Whether a command changes the cluster's log. A new command counts as one that does, until it is listed above.
pub(super) fn changes_cluster(spec: &CommandSpec) -> bool {
    let is_query = spec.path.rsplit(' ').next().is_some_and(|word| QUERY_WORDS.contains(&word));
    !is_query && !LOCAL_COMMANDS.iter().any(|it| spec.path.starts_with(it))
}

/// The sentence about the option for the help of a command, unless that has none or explains it itself.
pub(super) fn help(spec: &CommandSpec) -> &'static str {
    match !changes_cluster(spec) || RELEASED_COMMANDS.contains(&spec.path) {
        true => "",
        false => "\nWith --dry-run, it changes nothing, and shows what would stop, start or move.",
    }
}

/// The words of a command, as a client sends them.
#[must_use]
pub fn protect_dry_run(mut words: Vec<String>) -> Vec<String> {
    if !find_command(&words).is_ok_and(|(spec, _)| RELEASED_COMMANDS.contains(&spec.path)) {
        words.sort_by_key(|word| word != DRY_RUN);
    }
    words
}

/// The words that a daemon has received, with the command's name first.
#[must_use]
pub fn restore_dry_run(words: &[String]) -> Vec<String> {
    let mut words = words.to_vec();
    words.sort_by_key(|word| word == DRY_RUN);
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dry_run_is_no_command_for_a_daemon_that_does_not_restore_it() {
        let words = |line: &str| Vec::from_iter(line.split(' ').map(str::to_owned));
        for line in ["cluster init --dry-run", "resource delete web --if-exists --dry-run"] {
            let sent = protect_dry_run(words(line));
            assert!(find_command(&sent).is_err(), "{sent:?}");
            assert_eq!(restore_dry_run(&sent), words(line));
        }
        for line in ["cluster rebuild --dry-run", "config load file --dry-run", "resource delete web"] {
            assert_eq!(protect_dry_run(words(line)), words(line));
        }
    }
}

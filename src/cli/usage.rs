//! Usage errors: words clap's errors as the cluster commands word theirs, and catches `--node` for `--nodes`.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{Command, Error};

/// The innermost command that a command line names.
pub(super) struct Typed<'a> {
    pub(super) command: &'a Command,
    /// The names of the program and of the subcommands.
    path: Vec<&'a str>,
    /// The words after the last of these names.
    rest: &'a [OsString],
}

impl<'a> Typed<'a> {
    pub(super) fn of(program: &'a Command, command_line: &'a [OsString]) -> Self {
        let mut typed = Self { command: program, path: vec![program.get_name()], rest: &[] };
        for (index, word) in command_line.iter().enumerate().skip(1) {
            if let Some(command) = typed.command.find_subcommand(word) {
                (typed.command, typed.rest) = (command, &command_line[index + 1..]);
                typed.path.push(command.get_name());
            } else if !word.to_string_lossy().starts_with('-')
                && !command_line[index - 1].to_string_lossy().starts_with('-')
            {
                break;
            }
        }
        typed
    }

    /// The message, and the command that prints the help.
    pub(super) fn explain(&self, error: &Error) -> String {
        format!("{}: {}\nnext: {} --help", self.path[0], message(error), self.path.join(" "))
    }

    /// Refuses a `--node` among the options of a command that has `--nodes`. It only warns if the option may be meant.
    pub(super) fn check_node_option(&self) -> Result<(), Error> {
        let places_copies = self.command.get_arguments().any(|argument| argument.get_long() == Some("nodes"));
        let Some(node) = self.value("--node").filter(|_| places_copies && self.value("--nodes").is_none()) else {
            return Ok(());
        };
        let message = format!("--node only names the local node; to choose the nodes, use --nodes {node}");
        let run_dir = std::env::var_os("SHIMAI_RUN_DIR").unwrap_or_else(|| "/run/shimai".into());
        let member = crate::configuration::member_name(run_dir.as_ref()).map(Into::into);
        let own_names = [std::env::var_os("SHIMAI_NODE"), member, nix::unistd::gethostname().ok()];
        // With `--run-dir`, it selects one of several nodes on this machine.
        if self.value("--run-dir").is_none() && !own_names.contains(&Some(node.into())) {
            return Err(Error::raw(ErrorKind::ArgumentConflict, message));
        }
        remark!("shimai: {message}");
        Ok(())
    }

    fn value(&self, option: &str) -> Option<&'a str> {
        let rest = self.rest;
        rest.iter().enumerate().find_map(|(index, word)| match word.to_str()?.strip_prefix(option)? {
            "" => rest.get(index + 1)?.to_str(),
            attached => attached.strip_prefix('='),
        })
    }
}

/// Joins clap's paragraphs into one line: the mistake, then a suggestion or the syntax.
pub(super) fn message(error: &Error) -> String {
    let text = error.to_string();
    let mistake = text.trim_start_matches("error: ").split("\n\n").next().unwrap_or_default();
    let mistake = Vec::from_iter(mistake.lines().map(str::trim)).join(" ");
    let lines = || text.lines().map(str::trim);
    let tip = lines().find_map(|line| line.strip_prefix("tip: ")).filter(|tip| tip.contains("similar"));
    let usage = lines().find_map(|line| line.strip_prefix("Usage: ")?.split_once(' '));
    match (tip, usage) {
        (Some(tip), _) => format!("{mistake}; {tip}"),
        (None, Some((_, usage))) if error.kind() != ErrorKind::ArgumentConflict && !usage.ends_with("<COMMAND>") => {
            format!("{mistake}; usage: {usage}")
        }
        _ => mistake,
    }
}

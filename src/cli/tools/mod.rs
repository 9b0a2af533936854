//! Emulates DRBD's tools, which monitoring and resource agents call, and the Pacemaker tools that agents call.
//!
//! A `drbdadm` or `drbdsetup` command line is either translated into `shimai` command lines ([`ToolCommand::Commands`]) or is
//! a configuration query (`shell`). Commands that manage the kernel module have no equivalent and are refused.

mod devices;
mod drbdadm;
mod drbdsetup;
mod pacemaker;
mod shell;
mod wait;

use std::ffi::{OsStr, OsString};
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use shimai_pacemaker::agent_tools;

use super::arguments::{Arguments, Command};
use super::dispatch::try_parse_arguments;
use super::option_changes::NET_TIMEOUT;

/// A tool that the program emulates when it is invoked under that name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tool {
    /// `drbdadm`, which reads the configuration.
    Drbdadm,
    /// `drbdsetup`, which does not read the configuration, and identifies minors and peers by number.
    Drbdsetup,
    /// A Pacemaker tool that agents use to talk to the cluster manager.
    OfManager(agent_tools::Tool),
}

impl Tool {
    /// Returns the tool that the file name of `program` selects, in any directory.
    #[must_use]
    pub fn named(program: &OsStr) -> Option<Self> {
        match Path::new(program).file_name()?.to_str()? {
            "drbdadm" => Some(Self::Drbdadm),
            "drbdsetup" => Some(Self::Drbdsetup),
            name => agent_tools::Tool::named(name).map(Self::OfManager),
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Drbdadm => "drbdadm",
            Self::Drbdsetup => "drbdsetup",
            Self::OfManager(_) => "shimai",
        }
    }

    /// Runs the tool. `command_line` excludes the program name.
    #[must_use]
    pub fn run(self, command_line: impl IntoIterator<Item = OsString>) -> ExitCode {
        let command_line: Vec<String> =
            command_line.into_iter().map(|argument| argument.to_string_lossy().into_owned()).collect();
        let command_to_run = match self {
            Self::Drbdadm => drbdadm::parse(&command_line),
            Self::Drbdsetup => drbdsetup::parse(&command_line),
            Self::OfManager(tool) => return ExitCode::from(pacemaker::run(tool, &command_line)),
        };
        match command_to_run.and_then(ToolCommand::run) {
            Ok(exit) => ExitCode::from(exit),
            Err(ToolError { message, exit }) => {
                if !message.is_empty() {
                    remark!("{}: {message}", self.name());
                }
                ExitCode::from(exit)
            }
        }
    }
}

/// Runs the program as a tool of DRBD or Pacemaker, if it was started under the name of one.
#[must_use]
pub fn run_as_tool(program: &OsStr, command_line: impl IntoIterator<Item = OsString>) -> Option<ExitCode> {
    Tool::named(program).map(|tool| tool.run(command_line))
}

/// A parsed command line of an emulated tool.
#[derive(Debug, PartialEq, Eq)]
enum ToolCommand {
    /// `shimai` command lines without the program name, one per target. The highest exit code is returned.
    Commands(Vec<Vec<String>>),
    /// A wait command with timeouts. Timeouts that were not given come from the configuration, if the tool reads it.
    Wait {
        tool: Tool,
        command: &'static str,
        wait_options: wait::WaitOptions,
        common: Vec<String>,
        targets: Vec<String>,
    },
    /// Runs `command_to_run` after checking that the resource has a peer with this node ID.
    OfPeer { peer: u8, resource: String, common: Vec<String>, command_to_run: Box<Self> },
    /// A query about the configuration (`drbdadm sh-…`).
    Shell { query: shell::Query, common: Vec<String>, targets: Vec<String> },
    /// Prints this text.
    Text(String),
}

impl ToolCommand {
    fn run(self) -> Result<u8, ToolError> {
        match self {
            Self::Commands(commands) => Ok(commands.into_iter().map(run_shimai).max().unwrap_or(0)),
            Self::Wait { tool, command, wait_options, common, targets } => {
                wait::wait(tool, command, wait_options, &common, &targets)
            }
            Self::OfPeer { peer, resource, common, command_to_run } => {
                shell::check_peer(&arguments(common)?.common, &resource, peer)?;
                command_to_run.run()
            }
            Self::Shell { query, common, targets } => shell::run_query(&arguments(common)?.common, query, &targets),
            Self::Text(text) => {
                let _ = std::io::stdout().write_all(text.as_bytes());
                Ok(0)
            }
        }
    }
}

/// Runs `command_line` as a `shimai` command line, and returns the exit code.
fn run_shimai(command_line: Vec<String>) -> u8 {
    try_parse_arguments(with_program_name(command_line)).map_or_else(
        |exit| exit,
        |mut arguments: Arguments| {
            // Scripts written for DRBD's tools do not expect a prompt.
            match &mut arguments.command {
                Command::InvalidateRemote(options) => options.yes = true,
                Command::Primary(options) => options.yes = true,
                Command::Status(options) => {
                    // DRBD's tools show no cluster status.
                    options.volumes = true;
                    options.is_drbd_tool = true;
                }
                _ => {}
            }
            devices::run(arguments)
        },
    )
}

/// Parses only the common options and environment variables of `shimai`, using a dummy command.
fn arguments(common: Vec<String>) -> Result<Arguments, ToolError> {
    let command_line = with_program_name(common.into_iter().chain(["sample-config".to_owned()]).collect());
    try_parse_arguments(command_line).map_err(|exit| ToolError { message: String::new(), exit })
}

fn with_program_name(command_line: Vec<String>) -> impl Iterator<Item = OsString> {
    ["shimai".to_owned()].into_iter().chain(command_line).map(OsString::from)
}

/// An error that ends the command, with its message and exit code.
#[derive(Debug, PartialEq, Eq)]
struct ToolError {
    /// The message, or empty if it has already been printed.
    message: String,
    exit: u8,
}

/// Splits `--name[=value]` into its name and value. Returns `None` if `argument` is not a long option.
fn option(argument: &str) -> Option<(&str, Option<&str>)> {
    let name = argument.strip_prefix("--").filter(|name| !name.is_empty())?;
    Some(name.split_once('=').map_or((name, None), |(name, value)| (name, Some(value))))
}

/// The unsupported options of DRBD's tools: command, option and reason.
const UNSUPPORTED_OPTIONS: [(&str, &str, &str); 4] = [
    ("secondary", "--force", "it would remove the volume while applications have it open; stop them first"),
    ("connect", "--tentative", "`why` shows what a connection would decide"),
    ("adjust", "--skip-net", "use `attach` for the disks only"),
    ("adjust", "--skip-disk", "use `connect` for the connection only"),
];

/// What is wrong with an option of one of DRBD's tools.
#[derive(Debug, thiserror::Error)]
enum OptionError {
    #[error("{command} {option} is not supported: {why}")]
    Unsupported { command: &'static str, option: &'static str, why: &'static str },
    #[error("{command} has no option {argument}; it has --wfc-timeout")]
    NotForWaiting { command: String, argument: String },
    #[error("invalid number of seconds {value:?} (0 waits forever)")]
    InvalidSeconds { value: String },
}

/// Refuses an option listed in `UNSUPPORTED_OPTIONS`, with the alternative.
fn refuse_unsupported(command: &str, options: &[String]) -> Result<(), OptionError> {
    let found = UNSUPPORTED_OPTIONS
        .iter()
        .find(|(of, option, _)| *of == command && options.iter().any(|wait_options| wait_options == option));
    found.map_or(Ok(()), |&(command, option, why)| Err(OptionError::Unsupported { command, option, why }))
}

/// For `net-options`, turns `--timeout` into `--net-timeout`: there it is the connection's timeout, not the command's.
fn take_net_timeout(command: &str, common: &mut Vec<String>, options: &mut Vec<String>) {
    if command != "net-options" {
        return;
    }
    while let Some(at) = common.iter().position(|argument| argument == "--timeout") {
        let taken: Vec<String> = common.drain(at..(at + 2).min(common.len())).collect();
        options.extend(taken.last().map(|value| format!("--{NET_TIMEOUT}={value}")));
    }
}

/// Options that take `yes` or `no` in DRBD's tools, but are plain flags in `shimai`.
const FLAGS: [&str; 6] =
    ["force", "discard-my-data", "clear-bitmap", "assume-clean", "assume-peer-has-space", "tentative"];

/// Converts an option to `shimai`'s form. Returns `None` for a flag set to `no`.
fn convert_flag(argument: &str) -> Option<String> {
    match option(argument) {
        Some((name, Some("yes"))) if FLAGS.contains(&name) => Some(format!("--{name}")),
        Some((name, Some("no"))) if FLAGS.contains(&name) => None,
        _ => Some(argument.to_owned()),
    }
}

/// The `shimai` options that the emulated tools also accept. Each takes a value.
const OWN_OPTIONS: [&str; 3] = ["node", "run-dir", "timeout"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tool_is_selected_by_file_name_in_any_directory() {
        for (program, expected) in [
            ("drbdadm", Some(Tool::Drbdadm)),
            ("/usr/sbin/drbdsetup", Some(Tool::Drbdsetup)),
            ("shimai", None),
            ("drbdmeta", None),
            ("drbdadm/shimai", None),
            ("", None),
        ] {
            assert_eq!(Tool::named(OsStr::new(program)), expected, "{program}");
        }
    }
}

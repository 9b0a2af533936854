//! The program under the names of DRBD's own tools: what monitoring and cluster agents call, answered by the daemon. The same for the
//! tools that agents of the cluster manager call.
//!
//! A command line of `drbdadm` or `drbdsetup` is translated into command lines of `shimai` ([`Asked::Commands`]), or is a
//! question about the configuration (`shell`). What these tools do to the kernel's module has no counterpart and is
//! refused.

mod drbdadm;
mod drbdsetup;
mod pacemaker;
mod shell;
mod wait;

use std::ffi::{OsStr, OsString};
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use super::arguments::{Arguments, Command};
use super::changes::NET_TIMEOUT;
use super::dispatch::{carry_out, understood};
use crate::cluster::agent;

/// One of the tools.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tool {
    /// Which reads the configuration.
    Drbdadm,
    /// Which does not, and names minors and peers by number.
    Drbdsetup,
    /// By which agents talk to their cluster manager.
    OfManager(agent::tools::Tool),
}

impl Tool {
    /// The tool that the program was called as, whatever folder it is in.
    #[must_use]
    pub fn named(program: &OsStr) -> Option<Self> {
        match Path::new(program).file_name()?.to_str()? {
            "drbdadm" => Some(Self::Drbdadm),
            "drbdsetup" => Some(Self::Drbdsetup),
            name => agent::tools::Tool::named(name).map(Self::OfManager),
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Drbdadm => "drbdadm",
            Self::Drbdsetup => "drbdsetup",
            Self::OfManager(_) => "shimai",
        }
    }

    /// Does what was typed, without the program's name.
    #[must_use]
    pub fn run(self, words: impl IntoIterator<Item = OsString>) -> ExitCode {
        let words: Vec<String> = words.into_iter().map(|word| word.to_string_lossy().into_owned()).collect();
        let asked = match self {
            Self::Drbdadm => drbdadm::understood(&words),
            Self::Drbdsetup => drbdsetup::understood(&words),
            Self::OfManager(tool) => return ExitCode::from(pacemaker::run(tool.name(), &words)),
        };
        match asked.and_then(Asked::done) {
            Ok(exit) => ExitCode::from(exit),
            Err(Complaint { sentence, exit }) => {
                if !sentence.is_empty() {
                    remark!("{}: {sentence}", self.name());
                }
                ExitCode::from(exit)
            }
        }
    }
}

/// Runs the program as a tool of DRBD or Pacemaker, if it was started under the name of one.
#[must_use]
pub fn run_as_tool(program: &OsStr, words: impl IntoIterator<Item = OsString>) -> Option<ExitCode> {
    if let Some(tool) = Tool::named(program) {
        return Some(tool.run(words));
    }
    let name = agent::tools::Invocation::programs().find(|name| Path::new(program).ends_with(name))?;
    let words: Vec<String> = words.into_iter().map(|word| word.to_string_lossy().into_owned()).collect();
    Some(ExitCode::from(pacemaker::run(name, &words)))
}

/// What a command line means.
#[derive(Debug, PartialEq, Eq)]
enum Asked {
    /// Commands of `shimai`, without its name, each about one target; the highest exit code counts.
    Commands(Vec<Vec<String>>),
    /// Waits of `shimai`, which end after a time. What was not typed is configured, if the tool reads the configuration.
    Wait { tool: Tool, command: &'static str, typed: wait::Typed, common: Vec<String>, targets: Vec<String> },
    /// One of the others, about a resource that must have a peer with this node id.
    OfPeer { peer: u8, resource: String, common: Vec<String>, asked: Box<Self> },
    /// About the configuration.
    Shell { query: shell::Query, common: Vec<String>, targets: Vec<String> },
    /// This text.
    Text(String),
}

impl Asked {
    fn done(self) -> Result<u8, Complaint> {
        match self {
            Self::Commands(commands) => Ok(commands.into_iter().map(shimai).max().unwrap_or(0)),
            Self::Wait { tool, command, typed, common, targets } => wait::wait(tool, command, typed, &common, &targets),
            Self::OfPeer { peer, resource, common, asked } => {
                shell::has_peer(&arguments(common)?.common, &resource, peer)?;
                asked.done()
            }
            Self::Shell { query, common, targets } => shell::answer(&arguments(common)?.common, query, &targets),
            Self::Text(text) => {
                let _ = std::io::stdout().write_all(text.as_bytes());
                Ok(0)
            }
        }
    }
}

/// Does what `shimai` would do with these words; its exit code.
fn shimai(words: Vec<String>) -> u8 {
    understood(full(words)).map_or_else(
        |exit| exit,
        |mut arguments: Arguments| {
            // Scripts that know DRBD's tools do not expect to be asked.
            match &mut arguments.command {
                Command::InvalidateRemote(options) => options.yes = true,
                Command::Primary(options) => options.yes = true,
                // DRBD's tools know nothing of a cluster.
                Command::Status(options) => options.volumes = true,
                _ => {}
            }
            carry_out(&arguments)
        },
    )
}

/// What `shimai` takes from common options and the environment, whatever the command.
fn arguments(common: Vec<String>) -> Result<Arguments, Complaint> {
    let words = full(common.into_iter().chain(["sample-config".to_owned()]).collect());
    understood(words).map_err(|exit| Complaint { sentence: String::new(), exit })
}

fn full(words: Vec<String>) -> impl Iterator<Item = OsString> {
    ["shimai".to_owned()].into_iter().chain(words).map(OsString::from)
}

/// Why nothing, or nothing more, is done.
#[derive(Debug, PartialEq, Eq)]
struct Complaint {
    /// Empty if it has been said.
    sentence: String,
    exit: u8,
}

/// An option as it was typed: its name without dashes and what was written behind `=`.
fn option(word: &str) -> Option<(&str, Option<&str>)> {
    let name = word.strip_prefix("--").filter(|name| !name.is_empty())?;
    Some(name.split_once('=').map_or((name, None), |(name, value)| (name, Some(value))))
}

/// Options of DRBD's tools that are not served: command, option, why.
const UNSERVED: [(&str, &str, &str); 4] = [
    ("secondary", "--force", "it would remove the volume while applications have it open; stop them first"),
    ("connect", "--tentative", "`why` shows what a connection would decide"),
    ("adjust", "--skip-net", "use `attach` for the disks only"),
    ("adjust", "--skip-disk", "use `connect` for the connection only"),
];

/// Refuses an option that DRBD's command has and ours has not, with what does it instead.
fn refuse_unserved(command: &str, options: &[String]) -> Result<(), String> {
    let found = UNSERVED.iter().find(|(of, option, _)| *of == command && options.iter().any(|typed| typed == option));
    found.map_or(Ok(()), |(_, option, why)| Err(format!("{command} {option} is not supported: {why}")))
}

/// `--timeout` of `net-options` is that of the connection, not how long the command may take.
fn take_net_timeout(command: &str, common: &mut Vec<String>, options: &mut Vec<String>) {
    if command != "net-options" {
        return;
    }
    while let Some(at) = common.iter().position(|word| word == "--timeout") {
        let taken: Vec<String> = common.drain(at..(at + 2).min(common.len())).collect();
        options.extend(taken.last().map(|value| format!("--{NET_TIMEOUT}={value}")));
    }
}

/// Options of DRBD's tools that say `yes` or `no`; those of `shimai` are there or not.
const FLAGS: [&str; 6] =
    ["force", "discard-my-data", "clear-bitmap", "assume-clean", "assume-peer-has-space", "tentative"];

/// An option as `shimai` takes it, if there is anything to say.
fn flag(word: &str) -> Option<String> {
    match option(word) {
        Some((name, Some("yes"))) if FLAGS.contains(&name) => Some(format!("--{name}")),
        Some((name, Some("no"))) if FLAGS.contains(&name) => None,
        _ => Some(word.to_owned()),
    }
}

/// Options of `shimai` that it has under every name, each with a value.
const OWN_OPTIONS: [&str; 3] = ["node", "run-dir", "timeout"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_decides_wherever_it_is() {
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

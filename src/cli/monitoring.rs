//! The commands built on the daemon's report: `check`, `top`, `runbook` and `snmp`. The long-running ones keep running
//! while the daemon is down.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::Subcommand;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use shimai_control::{Request, Response, Verb};
use shimai_io::{clock, files, terminal};
use shimai_model::text::printable;
use shimai_watch::check::{Check, CheckScope, NAMES, evaluate, lag_bytes};
use shimai_watch::screen::Screen;
use shimai_watch::view::NodeView;
use shimai_watch::{runbook, snmp};

use super::arguments::Common;
use super::client::collect_responses;
use super::differences::DifferenceCommand;
use super::language::translated;
use super::progress::truncate_to_width;
use super::storage::StorageArguments;

/// The timeout for a report. It is slightly longer than the daemon waits for a resource.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// The same for a report with warnings, for which the daemon asks the other members.
pub(super) const FULL_REPORT_TIMEOUT: Duration = Duration::from_secs(8);
/// The polling intervals: `POLL_INTERVAL` for `top` and SNMP, and `TRACK_INTERVAL` for keepalived's track file.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const TRACK_INTERVAL: Duration = Duration::from_millis(250);

/// For those who watch.
#[derive(Clone, Debug, Subcommand)]
pub enum MonitoringCommand {
    /// What a verify has found
    #[command(flatten)]
    Differences(DifferenceCommand),
    /// Pools, volumes, snapshots and schedules
    #[command(flatten)]
    Storage(StorageArguments),
    /// Restart the packaged daemon as root, which mounts, LVM pools and most agents need
    RunAsRoot,
    /// Upgrade the running daemon to the installed one, without moving or unmounting anything
    ReplaceDaemon {
        /// Only check that this is possible
        #[arg(long)]
        dry_run: bool,
    },
    /// Wait until a restarted daemon has taken over the paused block devices, or has failed them
    WaitResume {
        /// Name of the resource
        #[arg(default_value = "all")]
        resource: String,
    },
    /// Exit with 0 once a started daemon has rejoined and its copies are in sync, or print the reason and exit with 1
    Ready,
    /// Keep running, and fail the block devices that no daemon takes over; for `shimaid --pod-mode`
    GuardDevices {
        /// How long a block device waits for the next daemon
        #[arg(long, value_name = "SECONDS", env = "SHIMAI_DEVICE_TIMEOUT")]
        #[arg(default_value_t = shimai_manager::agents::DEVICE_TIMEOUT_SECONDS)]
        #[arg(value_parser = clap::value_parser!(u64).range(1..=3600))]
        device_timeout: u64,
    },
    /// Keep running, and provide volumes to the containers of Docker and Podman
    DockerPlugin(super::docker::PluginOptions),
    /// Wait until the cluster, a volume or a service is healthy
    Wait {
        /// A volume or a service; by default the whole cluster
        name: Option<String>,
    },
    /// Run a health check; exit with 0 if it passes, or print the reason and exit with 1
    Check {
        /// The check to run
        #[arg(value_parser = check_parser())]
        check: Check,
        /// Name of the resource
        #[arg(default_value = "all")]
        resource: String,
        /// How far a replica may be behind, such as 16MB
        #[arg(long, value_name = "SIZE", value_parser = lag_bytes)]
        lag: Option<u64>,
        /// Keep running, and write the result (0 or 1) to this file, for keepalived's track_file
        #[arg(long, value_name = "FILE")]
        track_file: Option<PathBuf>,
    },
    /// Show a live view of nodes, warnings, volumes, traffic and events
    Top {
        /// Print once; exit with 0 if healthy, 1 with warnings, or 2 if the daemon does not reply
        #[arg(long, short = '1')]
        once: bool,
        /// Print the result or the error as one JSON object
        #[arg(long)]
        json: bool,
    },
    /// Print operating procedures with the names of this installation
    Runbook,
    /// Serve SHIMAI-MIB as a pass_persist program of snmpd
    Snmp,
}

fn check_parser() -> impl TypedValueParser<Value = Check> {
    let names = NAMES.iter().map(|(_, name, meaning)| PossibleValue::new(name).help(meaning));
    PossibleValuesParser::new(names)
        .map(|name| Check::named(&name).expect("the argument parser accepts only known names"))
}

pub(super) fn perform(common: &Common, command: &MonitoringCommand) -> anyhow::Result<u8> {
    match command {
        MonitoringCommand::Check { check, resource, lag, track_file } => {
            let scope = CheckScope { resource: Some(resource.as_str()).filter(|name| *name != "all"), lag_bytes: *lag };
            let evaluate = || {
                report_for_check(common, resource)
                    .map_or_else(|error| Some(error.to_string()), |it| evaluate(&it, *check, scope))
            };
            match track_file {
                Some(path) => update_track_file(path, evaluate),
                None => Ok(evaluate().inspect(|why| tell!("{why}")).is_some().into()),
            }
        }
        MonitoringCommand::Top { json: true, .. } => Ok(top_json(common)),
        MonitoringCommand::Top { once, .. } => top(common, *once),
        MonitoringCommand::Runbook => {
            Ok(io::stdout().write_all(printable(&runbook::render(&report(common)?)).as_bytes()).map(|()| 0)?)
        }
        MonitoringCommand::RunAsRoot => super::run_as_root::run_as_root(common),
        MonitoringCommand::ReplaceDaemon { dry_run } => super::replacement::replace_daemon(common, *dry_run),
        MonitoringCommand::WaitResume { resource } => {
            super::replacement::wait_resume(common, Some(resource.as_str()).filter(|name| *name != "all"))
        }
        MonitoringCommand::Ready => Ok(super::replacement::ready(common)),
        MonitoringCommand::GuardDevices { device_timeout } => {
            super::replacement::guard(common, Duration::from_secs(*device_timeout))
        }
        MonitoringCommand::DockerPlugin(options) => super::docker::run(common, options),
        MonitoringCommand::Wait { name } => Ok(super::wait::wait(common, name.as_deref().filter(|it| *it != "all"))),
        MonitoringCommand::Snmp => serve_snmpd(common),
        MonitoringCommand::Differences(_) | MonitoringCommand::Storage(_) => {
            unreachable!("the daemon handles this command")
        }
    }
}

pub(super) fn report(common: &Common) -> anyhow::Result<NodeView> {
    request_report(common, None, FULL_REPORT_TIMEOUT)
}

/// The report without the cluster's warnings.
fn report_for_check(common: &Common, resource: &str) -> anyhow::Result<NodeView> {
    request_report(common, Some(resource), REPORT_TIMEOUT)
}

fn request_report(common: &Common, resource: Option<&str>, timeout: Duration) -> anyhow::Result<NodeView> {
    let request = Request::new(Verb::Report, resource);
    let timeout = common.timeout.map_or(timeout, Duration::from_secs);
    let mut json = String::new();
    for response in collect_responses(&common.socket(), request, timeout)? {
        if let Response::Text(part) = response {
            json += &part;
        }
    }
    anyhow::ensure!(!json.is_empty(), "shimaid sent no report");
    serde_json::from_str(&json).context("cannot decode shimaid's report")
}

fn update_track_file(path: &Path, evaluate: impl Fn() -> Option<String>) -> anyhow::Result<u8> {
    loop {
        let why = evaluate();
        let value: &[u8] = if why.is_some() { b"1\n" } else { b"0\n" };
        // Compare with the file itself, because keepalived may have written it too.
        if !std::fs::read(path).is_ok_and(|found| found == value) {
            files::replace(path, value).with_context(|| format!("cannot write {}", path.display()))?;
            tell!("{}", why.as_deref().unwrap_or("ok"));
        }
        clock::pause(TRACK_INTERVAL);
    }
}

/// Runs `top`. It does not change terminal modes, so nothing needs restoring on exit.
fn top(common: &Common, is_once: bool) -> anyhow::Result<u8> {
    let mut out = io::stdout();
    let mut screen = Screen::default();
    loop {
        let (lines, exit) = match report(common) {
            Ok(view) => (screen.draw(&view), (!view.findings.is_empty()).into()),
            Err(error) => (vec![format!("No answer: {error}")], 2),
        };
        let lines: Vec<String> = lines.iter().map(|line| translated(line)).collect();
        match terminal::window(&out).filter(|_| !is_once) {
            Some((columns, rows)) => {
                let rows = lines.iter().flat_map(|line| wrap_line(line, columns - 1)).take(rows);
                write!(out, "\x1b[H{}\x1b[J", rows.map(|row| row + "\x1b[K").collect::<Vec<_>>().join("\n"))?;
            }
            None => writeln!(out, "{}", lines.join("\n"))?,
        }
        out.flush()?;
        if is_once {
            return Ok(exit);
        }
        clock::pause(POLL_INTERVAL);
    }
}

/// Runs `top --json`: prints the report once, with the exit codes of `top -1`.
fn top_json(common: &Common) -> u8 {
    match report(common) {
        Ok(view) => {
            super::json::print(&view);
            (!view.findings.is_empty()).into()
        }
        Err(error) => {
            super::json::print_error(shimai_api::ErrorKind::Unavailable, error, 2);
            2
        }
    }
}

/// Splits a line into rows of at most `columns` cells.
fn wrap_line(mut line: &str, columns: usize) -> Vec<String> {
    let mut rows = Vec::new();
    loop {
        let row = truncate_to_width(line, columns);
        line = if row.is_empty() { "" } else { &line[row.len()..] };
        rows.push(row);
        if line.is_empty() {
            return rows;
        }
    }
}

/// Serves snmpd's `pass_persist` protocol. The report is cached briefly, so that the many requests of a walk share one.
fn serve_snmpd(common: &Common) -> anyhow::Result<u8> {
    let mut lines = io::stdin().lines().map_while(Result::ok);
    let mut known = None::<(Option<NodeView>, Instant)>;
    while let Some(verb) = lines.next() {
        match verb.as_str() {
            "PING" => emit!("PONG"),
            "get" | "getnext" => {
                known.take_if(|(_, at)| at.elapsed() > POLL_INTERVAL);
                let (report, _) = known.get_or_insert_with(|| (report(common).ok(), Instant::now()));
                emit!("{}", snmp::reply(report.as_ref(), verb == "getnext", &lines.next().unwrap_or_default()));
            }
            "set" => {
                lines.nth(1);
                emit!("not-writable");
            }
            _ => {}
        }
    }
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_line_continues_on_the_next_rows() {
        assert_eq!(wrap_line("abcde日本", 4), ["abcd", "e日", "本"]);
        assert_eq!(wrap_line("", 4), [""]);
        assert_eq!(wrap_line("日", 1), [""]);
    }
}

//! `shimai wait`: waits until the cluster is healthy and idle, or until one volume or service is.
//!
//! It polls with requests that every release knows, so that it outlasts a restart or an upgrade of the daemon.

use std::time::{Duration, Instant};

use shimai_cluster::report::overview::{Overview, VolumeLine};
use shimai_io::clock;
use shimai_model::state::Role;
use shimai_watch::{Report, Warning};

use super::administer::width;
use super::arguments::Common;
use super::client::run_manager_command;
use super::language::translated;
use super::monitoring;
use super::progress::{Progress, ProgressLine};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How many polls in a row must agree. This member may not yet have applied a change that another one has committed.
const CONFIRMATIONS: u32 = 2;

/// How the warnings about a node that does not reply begin. The report identifies a warning only by its English text.
const SILENT_NODE: [&str; 2] = ["it is unreachable", "its health is unknown"];

const EXIT_UNKNOWN_NAME: u8 = 1;
/// The same code as for `wait-sync`.
const EXIT_TIMEOUT: u8 = 5;

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Healthy,
    UnknownName,
    /// Holds the reason.
    Waiting(String),
}

/// Runs the command and returns its exit code.
pub(super) fn wait(common: &Common, name: Option<&str>) -> u8 {
    let (start, mut line) = (Instant::now(), ProgressLine::on_stderr(width(std::io::stderr())));
    let (mut previous, mut count) = (None, 0);
    let verdict = loop {
        let verdict = poll(common, name).unwrap_or_else(|error| Verdict::Waiting(error.to_string()));
        count = if previous.as_ref() == Some(&verdict) { count + 1 } else { 1 };
        match &verdict {
            Verdict::Waiting(_) if common.deadline(true).is_some_and(|limit| start.elapsed() >= limit) => {
                break verdict;
            }
            Verdict::Waiting(reason) => {
                let sentence = &translated(&format!("still waiting: {reason}"));
                let _ = line.show(&Progress { sentence, percent: None, rate_bytes_per_s: None, seconds_left: None });
            }
            _ if count >= CONFIRMATIONS => break verdict,
            _ => {}
        }
        previous = Some(verdict);
        clock::pause(POLL_INTERVAL);
    };
    let _ = line.clear();
    match verdict {
        Verdict::Healthy => 0,
        Verdict::UnknownName => {
            remark!("shimai: there is no volume or service {:?}\nnext: shimai status", name.unwrap_or_default());
            EXIT_UNKNOWN_NAME
        }
        Verdict::Waiting(reason) => {
            remark!("shimai: the wait for health has timed out: {reason}\nnext: shimai status");
            EXIT_TIMEOUT
        }
    }
}

fn poll(common: &Common, name: Option<&str>) -> anyhow::Result<Verdict> {
    // `--timeout` limits the whole wait, and each request has its usual limit.
    let common = Common { timeout: None, ..common.clone() };
    let view = monitoring::report(&common)?;
    let (mut report, catalog) = (view.report, view.catalog_volumes);
    // Name a cause before its consequences.
    report.warnings.sort_by_key(|warning| !view.causes.iter().any(|cause| cause.fact == warning.fact));
    if report.cluster.is_some() && judge(&report, &catalog, name) == Verdict::Healthy {
        // Only this reply has the leader's work in progress.
        let words = ["cluster", "status", "--json"];
        match run_manager_command(&common.socket(), words, Some(monitoring::FULL_REPORT_TIMEOUT))? {
            // A long reply arrives in parts, to each of which the client has added a line break.
            Ok(json) => report.cluster = Some(serde_json::from_str(&json.replace('\n', ""))?),
            Err(failure) => return Ok(Verdict::Waiting(failure.complaint().unwrap_or_default())),
        }
    }
    Ok(judge(&report, &catalog, name))
}

/// `catalog` names the volumes of the catalog, some of which may still be being created.
fn judge(report: &Report, catalog: &[String], name: Option<&str>) -> Verdict {
    if report.is_ending {
        return Verdict::Waiting("the daemon is shutting down".into());
    }
    if !report.has_quorum() {
        return Verdict::Waiting("this node has no quorum".into());
    }
    let standalone = Overview::default();
    let cluster = report.cluster.as_ref().unwrap_or(&standalone);
    let volume = |name: &str| find_volume(cluster, name);
    let dependents = name.and_then(volume).map(|it| it.dependents.as_slice()).unwrap_or_default();
    let is_selected = |it: &str| name.is_none_or(|name| name == it) || dependents.iter().any(|other| other == it);
    // A disabled volume is down on purpose. The cluster has its own warning for any other volume without a Primary.
    let mut intended = report.warnings_of_resources();
    intended.retain(|it| volume(&it.subject).is_some_and(|volume| volume.granted_to.is_none()));
    // A service that runs again keeps its failures until an operator cleans them up.
    let is_past =
        |it: &Warning| name.is_some() && it.command == Some(format!("shimai resource cleanup {}", it.subject));
    // A service is listed on a dead node until the leader has declared that node lost.
    let is_on_silent_host = |warning: &Warning| {
        SILENT_NODE.iter().any(|fact| warning.fact.starts_with(fact))
            && cluster.services.iter().any(|it| is_selected(&it.service) && it.nodes.contains(&warning.subject))
    };
    let counts = |it: &&Warning| {
        (is_selected(&it.subject) || is_on_silent_host(it))
            && !(intended.contains(it) || is_past(it) || is_permanent(cluster, it))
    };
    if let Some(warning) = report.warnings.iter().find(counts) {
        return Verdict::Waiting(format!("{}: {}", warning.subject, warning.fact));
    }
    if let Some(name) = catalog.iter().find(|it| is_selected(it) && volume(it).is_none()) {
        return Verdict::Waiting(format!("{name} is still being created"));
    }
    if cluster.services.iter().any(|it| is_selected(&it.service) && it.next_role.is_some())
        || cluster.work.doing.iter().any(|line| line.split([' ', ':']).any(is_selected))
    {
        return Verdict::Waiting("the cluster is starting, stopping or moving services".into());
    }
    let Some(name) = name else { return Verdict::Healthy };
    match is_running(report, cluster, name) {
        Some(true) => Verdict::Healthy,
        Some(false) => Verdict::Waiting(format!("{name}: it is not running")),
        None => Verdict::UnknownName,
    }
}

/// True if the warning follows from the number of voters or copies, which waiting does not change.
fn is_permanent(cluster: &Overview, warning: &Warning) -> bool {
    if warning.fact == "one more failure can stop the cluster" {
        return cluster.members.iter().all(|it| it.is_heard && it.is_voter);
    }
    // A further copy that is not in sync has its own warning.
    warning.fact.starts_with("it would stop if ")
        && find_volume(cluster, &warning.subject).is_some_and(|it| it.current_on.len() == 1)
}

/// The record of a deleted volume stays, with an empty in-sync set.
fn find_volume<'a>(cluster: &'a Overview, name: &str) -> Option<&'a VolumeLine> {
    cluster.volumes.iter().find(|it| it.resource == name && !it.current_on.is_empty())
}

/// Whether the volume has a Primary, or the service runs on a node. `None` for an unknown name.
fn is_running(report: &Report, cluster: &Overview, name: &str) -> Option<bool> {
    let volume = find_volume(cluster, name).map(|it| it.granted_to.is_some());
    let service = cluster.services.iter().filter(|it| it.service == name).map(|it| !it.nodes.is_empty()).max();
    let local = report.resources.iter().map(|it| &it.status).find(|it| it.name == name);
    let local = local.map(|it| it.role == Role::Primary || it.peers.iter().any(|peer| peer.role == Role::Primary));
    volume.max(local).or(service)
}

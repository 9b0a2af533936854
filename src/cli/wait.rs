//! `shimai wait`: waits until the cluster is healthy and idle, or until one volume or service is.
//!
//! It polls with requests that every release knows, so that it outlasts a restart or an upgrade of the daemon.

use std::time::{Duration, Instant};

use shimai_cluster::report::overview::{Overview, VolumeLine};
use shimai_io::clock;
use shimai_model::Error;
use shimai_model::finding::{Code, Finding};
use shimai_model::lookup::Object;
use shimai_model::state::Role;
use shimai_watch::view::NodeView;

use super::administer::width;
use super::arguments::Common;
use super::client::run_manager_command;
use super::language::translated;
use super::monitoring;
use super::progress::{Progress, ProgressLine};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How many polls in a row must agree. This member may not yet have applied a change that another one has committed.
const CONFIRMATIONS: u32 = 2;

/// The same code as for `wait-sync`.
const EXIT_TIMEOUT: u8 = 5;

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Healthy,
    UnknownName(Error),
    /// Holds the reason.
    Waiting(String),
}

/// Runs the command and returns its exit code.
pub(super) fn wait(common: &Common, name: Option<&str>) -> u8 {
    let start = Instant::now();
    let mut line = ProgressLine::on_stderr(width(std::io::stderr()));
    let mut previous = None;
    let mut count = 0;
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
        Verdict::UnknownName(error) => super::dispatch::report(&error, false),
        Verdict::Waiting(reason) => {
            remark!("shimai: the wait for health has timed out: {reason}\nnext: shimai status");
            EXIT_TIMEOUT
        }
    }
}

fn poll(common: &Common, name: Option<&str>) -> anyhow::Result<Verdict> {
    // `--timeout` limits the whole wait, and each request has its usual limit.
    let common = Common { timeout: None, ..common.clone() };
    let mut view = monitoring::report(&common)?;
    if view.cluster.is_some() && judge(&view, name) == Verdict::Healthy {
        // Only this reply has the leader's work in progress.
        let words = ["cluster", "status", "--json"];
        match run_manager_command(&common.socket(), words, Some(monitoring::FULL_REPORT_TIMEOUT))? {
            // A long reply arrives in parts, to each of which the client has added a line break.
            Ok(json) => view.cluster = Some(serde_json::from_str(&json.replace('\n', ""))?),
            Err(failure) => return Ok(Verdict::Waiting(failure.complaint().unwrap_or_default())),
        }
    }
    Ok(judge(&view, name))
}

fn judge(view: &NodeView, name: Option<&str>) -> Verdict {
    let NodeView { findings, catalog_volumes, .. } = view;
    if view.is_ending {
        return Verdict::Waiting("the daemon is shutting down".into());
    }
    if !view.has_quorum() {
        return Verdict::Waiting("this node has no quorum".into());
    }
    let standalone = Overview::default();
    let cluster = view.cluster.as_ref().unwrap_or(&standalone);
    let volume = |name: &str| find_volume(cluster, name);
    let dependents = name.and_then(volume).map(|it| it.dependents.as_slice()).unwrap_or_default();
    let is_selected = |it: &str| name.is_none_or(|name| name == it) || dependents.iter().any(|other| other == it);
    let counts = |Finding { code, subject, .. }: &Finding| match code {
        // A service is listed on a dead node until the leader has declared that node lost.
        Code::NodeUnreachable | Code::HealthUnknown if !is_selected(subject) => {
            cluster.services.iter().any(|it| is_selected(&it.service) && it.nodes.contains(subject))
        }
        _ if !is_selected(subject) => false,
        // A disabled volume is down on purpose. The cluster has its own finding for any other volume without a Primary.
        Code::NotUp | Code::ThreadFailed => volume(subject).is_none_or(|it| it.granted_to.is_some()),
        // A service that runs elsewhere stays banned from the node of its failure until an operator cleans up.
        Code::ServiceFailed => name.is_none(),
        // Waiting repairs no alert, and a mail server must not hold up a rolling restart.
        Code::AlertFailing => false,
        // Waiting changes neither the number of voters nor that of copies. A copy that is not in sync has its own finding.
        Code::NoSpareVote => !cluster.members.iter().all(|it| it.is_heard && it.is_voter),
        Code::NoFailover => volume(subject).is_none_or(|it| it.current_on.len() > 1),
        // The volume is served, and waiting frees no space.
        Code::FileSystemFull => false,
        // Only an operator moves a volume to another pool.
        Code::PoolUnsafe => false,
        _ => true,
    };
    if let Some(position) = findings.iter().position(counts) {
        let earlier = &findings[..position];
        let finding = &findings[position];
        let chain = earlier.iter().rfind(|it| it.explains(finding)).into_iter().chain([finding]);
        return Verdict::Waiting(Vec::from_iter(chain.map(|it| format!("{}: {}", it.subject, it.fact))).join("; "));
    }
    if let Some(name) = catalog_volumes.iter().find(|it| is_selected(it) && volume(it).is_none()) {
        return Verdict::Waiting(format!("{name} is still being created"));
    }
    if cluster.services.iter().any(|it| is_selected(&it.service) && it.next_role.is_some())
        || cluster.work.doing.iter().any(|line| line.split([' ', ':']).any(is_selected))
    {
        return Verdict::Waiting("the cluster is starting, stopping or moving services".into());
    }
    let Some(name) = name else { return Verdict::Healthy };
    match is_running(view, cluster, name) {
        Some(true) => Verdict::Healthy,
        Some(false) => Verdict::Waiting(format!("{name}: it is not running")),
        None => {
            let services = cluster.services.iter().map(|it| &it.service);
            let local = view.resources.iter().map(|it| &it.name);
            Verdict::UnknownName(Object::Resource.unknown(name, catalog_volumes.iter().chain(services).chain(local)))
        }
    }
}

/// The record of a deleted volume stays, with an empty in-sync set.
fn find_volume<'a>(cluster: &'a Overview, name: &str) -> Option<&'a VolumeLine> {
    cluster.volumes.iter().find(|it| it.resource == name && !it.current_on.is_empty())
}

/// Whether the volume has a Primary, or the service runs on a node. `None` for an unknown name.
fn is_running(view: &NodeView, cluster: &Overview, name: &str) -> Option<bool> {
    let volume = find_volume(cluster, name).map(|it| it.granted_to.is_some());
    let service = cluster.services.iter().filter(|it| it.service == name).map(|it| !it.nodes.is_empty()).max();
    let local = view.resource(name);
    let local = local.map(|it| it.role == Role::Primary || it.peers.iter().any(|peer| peer.role == Role::Primary));
    volume.max(local).or(service)
}

#[cfg(test)]
mod tests {
    use shimai_cluster::report::overview::ServiceLine;

    use super::*;

    /// The volume `data` has its only copy on `a`, and `off` is disabled.
    fn view(findings: Vec<Finding>) -> NodeView {
        let volume = |name: &str, granted_to| VolumeLine {
            resource: name.into(),
            granted_to,
            current_on: vec!["a".into()],
            dependents: Vec::new(),
        };
        let volumes = vec![volume("data", Some("a".into())), volume("off", None)];
        let service = r#"{"service":"data","role":"Promoted","nodes":["a"],"next_nodes":[]}"#;
        let services = vec![serde_json::from_str::<ServiceLine>(service).unwrap()];
        let cluster = Some(Overview { has_quorum: true, volumes, services, ..Overview::default() });
        NodeView { cluster, ..NodeView::default() }.with_warnings(findings)
    }

    #[test]
    fn verdict_follows_from_the_code() {
        for (code, subject, expected) in [
            (Code::NodeUnreachable, "a", [true, true]),
            (Code::NodeUnreachable, "b", [true, false]),
            (Code::HealthUnknown, "a", [true, true]),
            (Code::NoSpareVote, "lab", [false, false]),
            (Code::NoFailover, "data", [false, false]),
            (Code::NotUp, "off", [false, false]),
            (Code::NotUp, "data", [true, true]),
            (Code::ServiceFailed, "data", [true, false]),
            (Code::NoDisk, "data", [true, true]),
        ] {
            let json = serde_json::to_string(&view(vec![code.finding(subject, "reworded", "", "")])).unwrap();
            let view = serde_json::from_str::<NodeView>(&json).unwrap();
            assert_eq!([None, Some("data")].map(|name| judge(&view, name) != Verdict::Healthy), expected, "{json}");
        }
    }

    #[test]
    fn wait_for_a_volume_names_the_cause_first() {
        let link = Code::LinkDown.finding("data", "no link", "", "").on_node("b");
        let view = view(vec![link, Code::NodeUnreachable.finding("b", "lost", "", "")]);
        assert_eq!(judge(&view, Some("data")), Verdict::Waiting("b: lost; data: no link".into()));
    }
}

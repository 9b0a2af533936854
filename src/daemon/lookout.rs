//! The status collector: builds the report that all monitoring interfaces use.
//!
//! Invariants: network clients cause at most one query per [`FRESH`] to each resource's thread, however many they are.
//! Nothing is collected without a request. A hung thread has at most one query pending, and delays only one report, by
//! [`PATIENCE`].

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::sync::oneshot::{Receiver, error::TryRecvError};
use tokio::time::{Instant, timeout_at};

use super::cluster_advice::adapt_one;
use super::member;
use super::node::{Ending, Node};
use crate::cluster::overview::Overview;
use crate::cluster::timeline::{Happening, Kind, words};
use crate::control::status::ResourceStatus;
use crate::control::vitals::Vitals;
use crate::io::{clock, files};
use crate::manager::Manager;
use crate::replica::why::{Explanation, explain};
use crate::watch::{Proofs, Report, ResourceReport, Told, Warning};

/// How long a report is cached for network clients: a tenth of the shortest usual interval between load balancer
/// checks.
pub(super) const FRESH: Duration = Duration::from_millis(100);
/// The timeout for a resource's thread to reply. A thread that is this slow also misses its peer's pings.
const PATIENCE: Duration = Duration::from_secs(2);
/// How long the list of configured resources is cached.
const NAMES_FRESH: Duration = Duration::from_secs(5);
/// The maximum number of timeline events in a report.
const TIMELINE_MAX: usize = 50;
/// The tolerance for a verify's end time. It is computed from an age and a clock, each truncated to seconds, so it
/// varies by less than this between reports.
const JITTER_S: u64 = 2;

#[derive(Debug, Default)]
pub(super) struct Lookout(Mutex<Seen>);

#[derive(Debug, Default)]
struct Seen {
    report: Option<(Instant, Arc<Report>)>,
    configured: Option<(Instant, Vec<String>)>,
    unanswered: BTreeMap<String, Receiver<(ResourceStatus, Vitals)>>,
    /// The times of the last verifies and drill. `None` until `proofs.json` is read.
    proofs: Option<Proofs>,
}

/// Returns the cached report if it is younger than `age_max`, and otherwise collects a new one.
pub(super) async fn report(node: &Arc<Node>, age_max: Duration) -> Arc<Report> {
    let known =
        move |seen: &Seen| seen.report.clone().filter(|(at, _)| at.elapsed() < age_max).map(|(_, report)| report);
    if let Some(report) = known(&*node.lookout.0.lock().await) {
        return report;
    }
    // Collect in a task that continues if the client disconnects. Otherwise repeated disconnects could fill a thread's
    // mailbox.
    let node = Arc::clone(node);
    let gathering = tokio::spawn(async move {
        let mut seen = node.lookout.0.lock().await;
        if let Some(report) = known(&seen) {
            return report;
        }
        let report = Arc::new(seen.gather(&node).await);
        seen.report = Some((Instant::now(), Arc::clone(&report)));
        report
    });
    gathering.await.unwrap_or_default()
}

/// A current report for the admin socket, whose timeline has whole commands.
pub(super) async fn report_for_admin(node: &Arc<Node>) -> Report {
    let mut report = Report::clone(&*report(node, Duration::ZERO).await);
    if let Some(manager) = node.manager_now() {
        report.timeline = timeline(&manager, words);
    }
    report
}

/// The advice for a copy that is not running. Finding the exact command costs too much for every report.
fn ask_why(resource: &str, _node: &str) -> Option<String> {
    Some(format!("shimai why {resource}"))
}

/// Records that a complete drill has just passed.
pub(super) async fn note_drill(node: &Node) {
    node.lookout.0.lock().await.amend(node, |proofs| proofs.drilled_s = Some(clock::time_of_day().as_secs())).await;
}

impl Seen {
    async fn gather(&mut self, node: &Node) -> Report {
        let mut report =
            Report { node: node.name().into(), version: env!("CARGO_PKG_VERSION").into(), ..Report::default() };
        self.ask_resources(node, &mut report).await;
        self.configured.take_if(|(at, _)| at.elapsed() > NAMES_FRESH);
        let (_, configured) = self.configured.get_or_insert_with(|| (Instant::now(), node.all().unwrap_or_default()));
        let is_up =
            |name: &String| report.silent.contains(name) || report.resources.iter().any(|it| it.status.name == *name);
        report.down = configured.iter().filter(|name| !is_up(name)).cloned().collect();
        report.is_ending = *node.ending.borrow() != Ending::No;
        report.at_ms = clock::time_of_day().as_millis() as u64;
        describe_cluster(node, &mut report);
        report.warnings = report.warnings_of_node();
        let storage = node.manager_now().map(|manager| manager.storage_findings(&ask_why));
        report.warnings.extend(storage.into_iter().flatten().map(Warning::of_finding));
        for ResourceReport { status, .. } in &report.resources {
            let warning =
                |Explanation { fact, rule, command }| Warning { subject: status.name.clone(), fact, rule, command };
            let mut found = explain(status);
            if node.has_grants(&status.name).is_some() {
                found.iter_mut().for_each(|it| adapt_one(it, &status.name, node.name(), &ask_why));
            }
            report.warnings.extend(found.into_iter().map(warning));
        }
        report.proofs = self.amend(node, |proofs| note_verifies(proofs, &report)).await;
        report
    }

    async fn ask_resources(&mut self, node: &Node, report: &mut Report) {
        self.unanswered
            .retain(|name, answer| node.find(name).is_some() && answer.try_recv() == Err(TryRecvError::Empty));
        let names = node.names().into_iter().filter(|name| !self.unanswered.contains_key(name));
        let asked: Vec<_> =
            names.filter_map(|name| node.find(&name)).map(|running| (running.vitals(), running)).collect();
        let deadline = Instant::now() + PATIENCE;
        for (mut answer, running) in asked {
            match timeout_at(deadline, &mut answer).await {
                Ok(Ok((status, vitals))) => report.resources.push(ResourceReport { status, vitals }),
                Ok(Err(_)) if running.is_stopping() => {}
                Ok(Err(_)) => report.silent.push(running.name().into()),
                Err(_) => drop(self.unanswered.insert(running.name().into(), answer)),
            }
        }
        report.silent.extend(self.unanswered.keys().cloned());
    }

    /// Applies `change` to the recorded verify and drill times, and saves them if they changed. A missing or corrupt
    /// file reads as "never", so an alert asks for a new run.
    async fn amend(&mut self, node: &Node, change: impl FnOnce(&mut Proofs)) -> Proofs {
        let path: PathBuf = node.state_dir().join("proofs.json");
        let read = || serde_json::from_slice(&std::fs::read(&path).unwrap_or_default()).unwrap_or_default();
        let proofs = self.proofs.get_or_insert_with(read);
        let before = proofs.clone();
        change(proofs);
        if *proofs != before {
            let text = serde_json::to_vec(proofs).expect("names and numbers can be written");
            let written = tokio::task::spawn_blocking(move || {
                files::replace(&path, &text).unwrap_or_else(|error| tracing::warn!("{}: {error}", path.display()));
            });
            // A slow disk must not delay a load balancer's check.
            let _ = tokio::time::timeout(FRESH, written).await;
        }
        proofs.clone()
    }
}

fn note_verifies(proofs: &mut Proofs, report: &Report) {
    for ResourceReport { status, vitals } in &report.resources {
        for (volume, vitals) in status.volumes.iter().zip(&vitals.volumes) {
            let Some(at) = vitals.verified_ago_s.map(|ago| (report.at_ms / 1000).saturating_sub(ago)) else { continue };
            let known = proofs.verified_s.entry(format!("{}/{}", status.name, volume.number)).or_default();
            if at.abs_diff(*known) > JITTER_S {
                *known = at;
            }
        }
    }
}

fn describe_cluster(node: &Node, report: &mut Report) {
    let Some(manager) = node.manager_now() else {
        let failure = Some("the manager is not running".into());
        report.cluster = member::is_one(node).then(|| Overview { failure, ..Overview::default() });
        return;
    };
    report.cluster = Some(manager.glance());
    report.timeline = timeline(&manager, without_values);
}

fn timeline(manager: &Manager, sentence: fn(&Happening) -> String) -> Vec<Told> {
    let state = manager.consensus().latest();
    let latest = state.timeline.after(state.timeline.last().saturating_sub(TIMELINE_MAX as u64));
    latest.map(|it| Told { number: it.number, cause: it.cause, at_s: it.at.0, sentence: sentence(it) }).collect()
}

/// The sentence for readers over HTTP, who are not administrators.
///
/// Any value in a command may contain a password, and spaces. So everything from the first value on is left out.
fn without_values(happening: &Happening) -> String {
    match happening.detail.split_once('=').filter(|_| happening.kind == Kind::Configured) {
        Some((head, _)) => words(&Happening { detail: format!("{head}=… (values are hidden)"), ..happening.clone() }),
        None => words(happening),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::status::Moment;

    #[test]
    fn timeline_for_http_hides_option_values() {
        let shown = |detail: &str| {
            let (at, kind, node, services) = (Moment(0), Kind::Configured, "root".into(), Vec::new());
            without_values(&Happening { number: 1, cause: None, at, kind, node, services, detail: detail.into() })
        };
        assert!(shown("resource move web bravo --force").ends_with(": resource move web bravo --force"));
        assert!(shown("resource create a exec cmd=x secret=").ends_with(" a exec cmd=… (values are hidden)"));
    }
}

//! The status collector: builds the report that all monitoring interfaces use. Its warnings cover this node's resources;
//! `health` adds the others.
//!
//! Invariants: network clients cause at most one query per [`REPORT_CACHE_TIME`] to each resource's thread, however many they are.
//! Nothing is collected without a request. A hung thread has at most one query pending, and delays only one report, by
//! [`REPLY_TIMEOUT`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use shimai_cluster::agents::without_url_secrets;
use shimai_cluster::catalog::advice::for_managed_resource;
use shimai_cluster::report::overview::Overview;
use shimai_cluster::state::timeline::{EventKind, TimelineEvent, format_event};
use shimai_control::status::ResourceStatus;
use shimai_io::task::{spawn, spawn_blocking};
use shimai_io::watched::Watched;
use shimai_io::{clock, files};
use shimai_manager::Manager;
use shimai_model::advice::Advice;
use shimai_watch::view::NodeView;
use shimai_watch::{LastChecks, TimelineEntry};
use tokio::sync::Mutex;
use tokio::sync::oneshot::{Receiver, error::TryRecvError};
use tokio::time::{Instant, timeout_at};

use super::explain;
use super::node::Node;
use crate::host::membership;
use crate::host::node::ShutdownPhase;

/// How long a report is cached for network clients: a tenth of the shortest usual interval between load balancer
/// checks.
pub(crate) const REPORT_CACHE_TIME: Duration = Duration::from_millis(100);
/// The timeout for a resource's thread to reply. A thread that is this slow also misses its peer's pings.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the list of configured resources is cached.
const NAMES_CACHE_TIME: Duration = Duration::from_secs(5);
/// The maximum number of timeline events in a report.
const TIMELINE_MAX: usize = 50;
/// The tolerance for a verify's end time. It is computed from an age and a clock, each truncated to seconds, so it
/// varies by less than this between reports.
const JITTER_S: u64 = 2;

#[derive(Debug, Default)]
pub(crate) struct StatusCollector(Mutex<Cache>);

#[derive(Debug, Default)]
struct Cache {
    report: Option<(Instant, Arc<NodeView>)>,
    configured: Option<(Instant, Vec<String>)>,
    pending_replies: BTreeMap<String, Receiver<ResourceStatus>>,
    /// The times of the last verifies and drill. `None` until `proofs.json` is read.
    check_times: Option<LastChecks>,
}

/// Returns the cached report if it is younger than `age_max`, and otherwise collects a new one.
pub(crate) async fn report(node: &Arc<Node>, age_max: Duration) -> Arc<NodeView> {
    let known =
        move |cache: &Cache| cache.report.clone().filter(|(at, _)| at.elapsed() < age_max).map(|(_, report)| report);
    if let Some(report) = known(&*node.collector.0.lock().await) {
        return report;
    }
    // Collect in a task that continues if the client disconnects. Otherwise repeated disconnects could fill a thread's
    // mailbox.
    let node = Arc::clone(node);
    let collecting = spawn(async move {
        let mut cache = node.collector.0.lock().await;
        if let Some(report) = known(&cache) {
            return report;
        }
        let report = Arc::new(cache.collect(&node).await);
        cache.report = Some((Instant::now(), Arc::clone(&report)));
        report
    });
    collecting.await.unwrap_or_default()
}

/// The advice for a copy that is not running. Finding the exact command costs too much for every report.
fn why_command(resource: &str, _node: &str) -> Option<Advice> {
    Some(Advice::command(&["why", resource]))
}

/// Records that a complete drill has just passed.
pub(crate) async fn record_drill(node: &Node) {
    node.collector
        .0
        .lock()
        .await
        .update_check_times(node, |check_times| check_times.drilled_s = Some(clock::time_of_day().as_secs()))
        .await;
}

impl Cache {
    async fn collect(&mut self, node: &Node) -> NodeView {
        let mut view = self.query_resources(node).await;
        view.node = node.name().into();
        view.version = env!("CARGO_PKG_VERSION").into();
        self.configured.take_if(|(at, _)| at.elapsed() > NAMES_CACHE_TIME);
        let (_, configured) = self.configured.get_or_insert_with(|| (Instant::now(), node.all().unwrap_or_default()));
        let up: BTreeSet<&String> = view.resources.iter().map(|status| &status.name).chain(&view.silent).collect();
        view.down = configured.iter().filter(|name| !up.contains(name)).cloned().collect();
        view.is_ending = node.shutdown_phase.current() != ShutdownPhase::NotRequested;
        view.at_ms = clock::time_of_day().as_millis() as u64;
        describe_cluster(node, &mut view);
        view.findings = view.absent_resources();
        for status in &view.resources {
            let mut found = explain::of_replica(node, status);
            if node.has_grants(&status.name).is_some() {
                found.iter_mut().for_each(|it| for_managed_resource(&mut it.advice, node.name(), &why_command));
            }
            view.findings.extend(found);
        }
        view.last_checks = self.update_check_times(node, |check_times| record_verifies(check_times, &view)).await;
        view
    }

    async fn query_resources(&mut self, node: &Node) -> NodeView {
        let mut view = NodeView::default();
        self.pending_replies
            .retain(|name, reply| node.find(name).is_some() && matches!(reply.try_recv(), Err(TryRecvError::Empty)));
        let names = node.names().into_iter().filter(|name| !self.pending_replies.contains_key(name));
        let requests: Vec<_> =
            names.filter_map(|name| node.find(&name)).map(|running| (running.detailed_status(), running)).collect();
        let deadline = Instant::now() + REPLY_TIMEOUT;

        for (mut reply, running) in requests {
            match timeout_at(deadline, &mut reply).await {
                Ok(Ok(status)) => view.resources.push(status),
                Ok(Err(_)) if running.is_stopping() => {}
                Ok(Err(_)) => view.silent.push(running.name().into()),
                Err(_) => drop(self.pending_replies.insert(running.name().into(), reply)),
            }
        }
        view.silent.extend(self.pending_replies.keys().cloned());
        view
    }

    /// Applies `change` to the recorded verify and drill times, and saves them if they changed. A missing or corrupt
    /// file reads as "never", so an alert asks for a new run.
    async fn update_check_times(&mut self, node: &Node, change: impl FnOnce(&mut LastChecks)) -> LastChecks {
        let path: PathBuf = node.state_dir().join("proofs.json");
        let read = || serde_json::from_slice(&std::fs::read(&path).unwrap_or_default()).unwrap_or_default();
        let check_times = self.check_times.get_or_insert_with(read);
        let before = check_times.clone();
        change(check_times);
        if *check_times != before {
            let text = serde_json::to_vec(check_times).expect("strings and numbers always serialize");
            let written = spawn_blocking(move || {
                files::replace(&path, &text).unwrap_or_else(|error| tracing::warn!("{}: {error}", path.display()));
            });
            // A slow disk must not delay a load balancer's check.
            let _ = tokio::time::timeout(REPORT_CACHE_TIME, written).await;
        }
        check_times.clone()
    }
}

fn record_verifies(check_times: &mut LastChecks, view: &NodeView) {
    for status in &view.resources {
        for volume in &status.volumes {
            let Some(at) = volume.verified_ago_s.map(|ago| (view.at_ms / 1000).saturating_sub(ago)) else { continue };
            let known = check_times.verified_s.entry(format!("{}/{}", status.name, volume.number)).or_default();
            if at.abs_diff(*known) > JITTER_S {
                *known = at;
            }
        }
    }
}

fn describe_cluster(node: &Node, view: &mut NodeView) {
    let Some(manager) = node.try_manager() else {
        let failure = Some("the manager is not running".into());
        view.cluster = membership::is_member(node).then(|| Overview { failure, ..Overview::default() });
        return;
    };
    view.cluster = Some(manager.glance());
    view.timeline = timeline(&manager);
}

fn timeline(manager: &Manager) -> Vec<TimelineEntry> {
    let state = manager.consensus().latest();
    let latest = state.timeline.after(state.timeline.last().saturating_sub(TIMELINE_MAX as u64));
    latest
        .map(|it| TimelineEntry {
            number: it.number,
            cause: it.cause,
            at_s: it.at.0,
            sentence: format_event(&without_values(it)),
        })
        .collect()
}

/// Turns an event into what its reader may see.
pub(crate) type EventFilter = fn(&TimelineEvent) -> TimelineEvent;

/// The event for the log, for reports that monitoring collects, and for readers over HTTP, who are not administrators.
///
/// Any value in a command may contain a password, and spaces. So everything from the first value on is left out.
pub(crate) fn without_values(event: &TimelineEvent) -> TimelineEvent {
    match event.detail.split_once('=').filter(|_| event.kind == EventKind::Configured) {
        Some((head, _)) => TimelineEvent { detail: format!("{head}=… (values are hidden)"), ..event.clone() },
        None => TimelineEvent { detail: without_url_secrets(&event.detail), ..event.clone() },
    }
}

#[cfg(test)]
mod tests {
    use shimai_cluster::status::Timestamp;

    use super::*;

    #[test]
    fn timeline_for_http_hides_option_values() {
        let shown = |detail: &str| {
            let at = Timestamp(0);
            let kind = EventKind::Configured;
            let node = "root".into();
            let services = Vec::new();
            let event = TimelineEvent { number: 1, cause: None, at, kind, node, services, detail: detail.into() };
            format_event(&without_values(&event))
        };
        assert!(shown("resource move web bravo --force").ends_with(": resource move web bravo --force"));
        assert!(shown("resource create a exec cmd=x secret=").ends_with(" a exec cmd=… (values are hidden)"));
    }
}

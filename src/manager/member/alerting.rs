//! Raises alerts on this node: for its own operation results immediately, even without quorum, and for new events in
//! the log.
//!
//! Not here: choosing the alerts and their data (`cluster::report::alert`), and running the programs (`manager::alerts`).

use tokio::sync::watch;

use super::MemberTask;
use crate::alerts::{AlertFailures, Alerts, local_time};
use shimai_cluster::report::alert::{AlertEvent, new_events};
use shimai_cluster::report::isolation::LocalResults;
use shimai_cluster::state::history::Report;
use shimai_cluster::state::is_reserved_attribute;
use shimai_cluster::state::{ClusterState, MemberKind};

/// Tracks which events this node has raised alerts for.
pub(super) struct Alerting {
    alerts: Alerts,
    /// The number of events that this node has raised alerts for.
    sequence: u64,
    /// The number of the last timeline event that was processed.
    last_event: u64,
    /// Whether this member has applied the log up to the start of its daemon.
    has_caught_up: bool,
    results: watch::Sender<LocalResults>,
}

impl Alerting {
    /// Starts alerting. Events that are already in `state` count as processed.
    pub(super) fn start(state: &ClusterState, results: watch::Sender<LocalResults>, failures: AlertFailures) -> Self {
        let alerts = Alerts::start(failures);
        Self { alerts, sequence: 0, last_event: state.timeline.last(), has_caught_up: false, results }
    }
}

impl MemberTask {
    /// Nodes that have come or gone, what became of fencing, and storage events.
    pub(super) fn alert_on_timeline(&mut self) {
        if self.state.members.get(&self.node).is_some_and(|member| member.kind == MemberKind::Arbiter) {
            return self.alert_as_arbiter();
        }
        if self.state.timeline.last() == self.alerting.last_event {
            return;
        }
        let new_events = new_events(&self.state, &self.node, self.consensus.incarnation(), self.alerting.last_event);
        let alert_event: Vec<AlertEvent> =
            new_events.filter_map(|event| AlertEvent::of_timeline_event(&self.state, event)).collect();
        self.alerting.last_event = self.state.timeline.last();
        alert_event.iter().for_each(|alert_event| self.raise_alerts(alert_event));
    }

    /// An arbiter raises alerts only for storage events, and not for those from before its daemon started.
    fn alert_as_arbiter(&mut self) {
        let seen = std::mem::replace(&mut self.alerting.last_event, self.state.timeline.last());
        if !self.alerting.has_caught_up {
            self.alerting.has_caught_up = self.state.start_of(&self.node) == Some(self.consensus.incarnation());
        } else if seen != self.alerting.last_event {
            let events = self.state.timeline.after(seen).filter(|event| event.kind.is_storage());
            let alert_event: Vec<AlertEvent> =
                events.filter_map(|event| AlertEvent::of_timeline_event(&self.state, event)).collect();
            alert_event.iter().for_each(|alert_event| self.raise_alerts(alert_event));
        }
    }

    /// Raises the alerts for a changed node attribute. Only the leader does this.
    pub(super) fn alert_on_attribute(&mut self, report: &Report) {
        if self.controller.is_leading()
            && let Report::Attribute { node, name, value } = report
            && !is_reserved_attribute(name)
        {
            let alert_event = AlertEvent::of_attribute(&self.state, node, name, value.as_deref());
            self.raise_alerts(&alert_event);
        }
    }

    /// Records the result of a local operation, and raises its alerts.
    pub(super) fn alert_on_result(&mut self, report: &Report) {
        self.alerting.results.send_modify(|results| results.record(report));
        if let Report::Operation { node, service, record, took, .. } = report
            && let Some(alert_event) = AlertEvent::of_result(node, service, record, *took)
        {
            self.raise_alerts(&alert_event);
        }
    }

    fn raise_alerts(&mut self, alert_event: &AlertEvent) {
        let Some(configuration) = self.state.configuration() else { return };
        self.alerting.sequence += 1;
        let time = local_time();
        for alert in &configuration.alerts {
            let calls = alert_event.calls(std::slice::from_ref(alert), self.alerting.sequence, time);
            calls.into_iter().for_each(|call| self.alerting.alerts.run(alert, call));
        }
    }
}

//! Raises alerts on this node: for its own operation results immediately, even without quorum, and for new events in
//! the log.
//!
//! Not here: choosing the alerts and their data (`cluster::alert`), and running the programs (`manager::alerts`).

use tokio::sync::watch;

use super::Member;
use crate::alerts::Alerts;
use shimai_cluster::alert::timestamp::Time;
use shimai_cluster::alert::{News, fresh};
use shimai_cluster::history::Report;
use shimai_cluster::isolation::LocalResults;
use shimai_cluster::state::{ClusterState, MemberKind};
use shimai_cluster::storage;
use shimai_io::{clock, date};

/// Tracks which events this node has raised alerts for.
pub(super) struct Herald {
    alerts: Alerts,
    /// The number of events that this node has raised alerts for.
    sequence: u64,
    /// The number of the last timeline event that was processed.
    seen: u64,
    /// Whether this member has applied the log up to the start of its daemon.
    has_caught_up: bool,
    results: watch::Sender<LocalResults>,
}

impl Herald {
    /// Starts alerting. Events that are already in `state` count as processed.
    pub(super) fn begin(state: &ClusterState, results: watch::Sender<LocalResults>) -> Self {
        Self { alerts: Alerts::start(), sequence: 0, seen: state.timeline.last(), has_caught_up: false, results }
    }
}

impl Member {
    /// Nodes that have come or gone, what became of fencing, and storage events.
    pub(super) fn tell_of_happenings(&mut self) {
        if self.state.members.get(&self.node).is_some_and(|member| member.kind == MemberKind::Arbiter) {
            return self.alert_as_arbiter();
        }
        if self.state.timeline.last() == self.news.seen {
            return;
        }
        let fresh = fresh(&self.state, &self.node, self.consensus.incarnation(), self.news.seen);
        let news: Vec<News> = fresh.filter_map(|happening| News::of_happening(&self.state, happening)).collect();
        self.news.seen = self.state.timeline.last();
        news.iter().for_each(|news| self.tell(news));
    }

    /// An arbiter raises alerts only for storage events, and not for those from before its daemon started.
    fn alert_as_arbiter(&mut self) {
        let seen = std::mem::replace(&mut self.news.seen, self.state.timeline.last());
        if !self.news.has_caught_up {
            self.news.has_caught_up = self.state.start_of(&self.node) == Some(self.consensus.incarnation());
        } else if seen != self.news.seen {
            let events = self.state.timeline.after(seen).filter(|happening| happening.storage().is_some());
            let news: Vec<News> = events.filter_map(|happening| News::of_happening(&self.state, happening)).collect();
            news.iter().for_each(|news| self.tell(news));
        }
    }

    /// Raises the alerts for a changed node attribute. Only the leader does this.
    pub(super) fn tell_of_attribute(&mut self, report: &Report) {
        if self.controller.is_leading()
            && let Report::Attribute { node, name, value } = report
            && storage::resource_of(name).is_none()
        {
            let news = News::of_attribute(&self.state, node, name, value.as_deref());
            self.tell(&news);
        }
    }

    /// Records the result of a local operation, and raises its alerts.
    pub(super) fn tell_of_result(&mut self, report: &Report) {
        self.news.results.send_modify(|results| results.note(report));
        if let Report::Operation { node, service, record, took, .. } = report
            && let Some(news) = News::of_result(node, service, record, *took)
        {
            self.tell(&news);
        }
    }

    fn tell(&mut self, news: &News) {
        let Some(configuration) = self.state.configuration() else { return };
        self.news.sequence += 1;
        let now = clock::time_of_day();
        let time = Time {
            seconds: now.as_secs(),
            microseconds: now.subsec_micros(),
            ahead: date::seconds_ahead(now.as_secs()),
        };
        let calls = news.calls(&configuration.alerts, self.news.sequence, time);
        calls.into_iter().for_each(|call| self.news.alerts.run(call));
    }
}

//! What this node tells programs of: its own results at once, also when nobody hears it, and of the log what is news.
//!
//! Not here: who is told what (`cluster::alert`), running the programs (`manager::alerts`).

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

/// What was told so far.
pub(super) struct Herald {
    alerts: Alerts,
    /// How many things this node has told of.
    sequence: u64,
    /// The last happening that was looked at.
    seen: u64,
    /// Whether this member has applied the log up to the start of its daemon.
    has_caught_up: bool,
    results: watch::Sender<LocalResults>,
}

impl Herald {
    /// What happened before `state` is known already.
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

    /// An attribute has changed: one node tells of it.
    pub(super) fn tell_of_attribute(&mut self, report: &Report) {
        if self.controller.is_leading()
            && let Report::Attribute { node, name, value } = report
            && storage::resource_of(name).is_none()
        {
            let news = News::of_attribute(&self.state, node, name, value.as_deref());
            self.tell(&news);
        }
    }

    /// An operation of this node has ended.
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

//! What this node tells programs of: its own results at once, also when nobody hears it, and of the log what is news.
//!
//! Not here: who is told what (`cluster::alert`), running the programs (`manager::alerts`).

use super::Member;
use crate::alerts::Alerts;
use shimai_cluster::alert::timestamp::Time;
use shimai_cluster::alert::{News, fresh};
use shimai_cluster::history::Report;
use shimai_cluster::state::ClusterState;
use shimai_io::{clock, date};

/// What was told so far.
pub(super) struct Herald {
    alerts: Alerts,
    /// How many things this node has told of.
    sequence: u64,
    /// The last happening that was looked at.
    seen: u64,
}

impl Herald {
    /// What happened before `state` is known already.
    pub(super) fn begin(state: &ClusterState) -> Self {
        Self { alerts: Alerts::start(), sequence: 0, seen: state.timeline.last() }
    }
}

impl Member {
    /// Nodes that have come or gone, and what became of fencing.
    pub(super) fn tell_of_happenings(&mut self) {
        if self.state.timeline.last() == self.news.seen {
            return;
        }
        let fresh = fresh(&self.state, &self.node, self.consensus.incarnation(), self.news.seen);
        let news: Vec<News> = fresh.filter_map(|happening| News::of_happening(&self.state, happening)).collect();
        self.news.seen = self.state.timeline.last();
        news.iter().for_each(|news| self.tell(news));
    }

    /// An attribute has changed: one node tells of it.
    pub(super) fn tell_of_attribute(&mut self, report: &Report) {
        if self.controller.is_leading()
            && let Report::Attribute { node, name, value } = report
        {
            let news = News::of_attribute(&self.state, node, name, value.as_deref());
            self.tell(&news);
        }
    }

    /// An operation of this node has ended.
    pub(super) fn tell_of_result(&mut self, report: &Report) {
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

//! The leader's decisions that a node has joined or is lost.

mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use crate::commands::service_control;
use crate::controller::{Contact, Controller, LogLevel};
use crate::grants::LeaseTiming;
use crate::scheduler::effective;
use crate::state::history::Report;
use crate::state::planned_stop::has_shut_down;
use crate::state::timeline::Stall;
use crate::state::{Incarnation, MemberKind};
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;
use verdict::{NodeFacts, Verdict};

/// The leader's state for checking heartbeats.
pub(super) struct NodeMonitor {
    /// The earliest time at which a node's heartbeat times out.
    heartbeat_deadline: Option<Instant>,
    /// The latest period in which this leader has checked heartbeats without a break and with quorum.
    monitored_period: Range<Instant>,
    /// Whether quorum was seen in this term. It may be reported shortly after the election.
    has_had_quorum: bool,
    /// When this leader last proposed the join of each node. The node's last heartbeat may be from its previous daemon, and about
    /// to time out, so the timeout begins again with the join.
    admitted_at: BTreeMap<String, Instant>,
    /// The last contact with each node that is silent.
    silent_since: BTreeMap<String, Instant>,
    /// Nodes whose join or loss is proposed but not committed yet.
    pub(super) proposals: BTreeSet<String>,
}

impl NodeMonitor {
    pub(super) fn new(monitored_period: Range<Instant>) -> Self {
        let (admitted_at, silent_since, proposals) = Default::default();
        Self { heartbeat_deadline: None, monitored_period, has_had_quorum: false, admitted_at, silent_since, proposals }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.heartbeat_deadline
    }

    /// Begins a check of all heartbeats. After a gap in the monitoring, every timeout begins again: a leader that was cut off or
    /// suspended sees every node as silent, and its successor would commit those losses.
    fn begin_check(&mut self, now: Instant, has_quorum: bool, timing: LeaseTiming) {
        self.has_had_quorum |= has_quorum;
        let was_cut_off = self.has_had_quorum && !has_quorum;
        let was_suspended = now.since(self.monitored_period.end) > heartbeat_timeout(timing) / 2;
        let start = if was_cut_off || was_suspended { now } else { self.monitored_period.start };
        self.monitored_period = start..now;
        self.heartbeat_deadline = None;
    }

    /// Returns whether a node's heartbeat has timed out. Otherwise the next check is due no later than that timeout.
    fn check_timeout(&mut self, now: Instant, name: &str, last_contact: Instant, timing: LeaseTiming) -> bool {
        let admitted_at = self.admitted_at.get(name).copied().unwrap_or_default();
        let start = last_contact.max(self.monitored_period.start).max(admitted_at);
        let timeout = heartbeat_timeout(timing);
        let has_timed_out = now.since(start) >= timeout;
        if !has_timed_out {
            self.heartbeat_deadline = self.heartbeat_deadline.into_iter().chain([start + timeout]).min();
        }
        has_timed_out
    }

    /// Records the last contact of a node that is silent. Returns what the previous check has recorded.
    fn record_silence(&mut self, name: &str, silent_contact: Option<&Contact>) -> Option<Instant> {
        match silent_contact {
            Some(contact) => self.silent_since.insert(name.to_owned(), contact.received_at),
            None => self.silent_since.remove(name),
        }
    }
}

/// The silence after which a node is lost. Several heartbeats may be late on a busy machine.
fn heartbeat_timeout(timing: LeaseTiming) -> Duration {
    timing.lease() * 2 / 3
}

impl Controller {
    /// Proposes a join for each node that is in contact again, and a loss for each that timed out or restarted.
    pub(super) fn update_membership(&mut self) {
        let Some(leader_state) = &mut self.leader_state else { return };
        leader_state.nodes.begin_check(self.now, self.membership.has_quorum, self.timing);
        if !self.membership.has_quorum {
            return;
        }
        let state = Arc::clone(&self.state);
        let mut reports = Vec::new();
        for (name, member) in state.members.iter().filter(|(_, member)| member.kind == MemberKind::Node) {
            self.check_node(name, member.incarnation, &mut reports);
        }
        for report in reports {
            if let Report::Lost { node, .. } = &report {
                self.log(
                    LogLevel::Warn,
                    format!("node {node} is lost: its heartbeat timed out or its daemon restarted"),
                );
            }
            self.report(report);
        }
    }

    /// Collects the facts about a node whose latest incarnation in the log is `incarnation`, and adds the reports of their verdict.
    fn check_node(&mut self, name: &str, incarnation: Option<Incarnation>, reports: &mut Vec<Report>) {
        let may_be_reconnecting = self.is_recovering_from_outage() && !Mutant::OutageLosesLateNode.active();
        let Some(leader_state) = &mut self.leader_state else { return };
        if leader_state.nodes.proposals.contains(name) {
            return;
        }
        let now = self.now;
        let status = self.state.status.nodes.get(name);
        let contact = self.membership.contacts.get(name);
        let last_contact = leader_state.last_contact(contact);
        let nodes = &mut leader_state.nodes;
        // The heartbeats become more frequent only after a change to shorter timeouts.
        let timing = self.bounds.of(&self.state, name);
        let facts = NodeFacts {
            is_member: status.is_some_and(|node| node.is_member),
            has_same_daemon: status.is_some_and(|node| node.daemon == incarnation),
            is_incarnation_logged: incarnation.is_some()
                && contact.and_then(|it| it.start).is_none_or(|start| Some(start) == incarnation),
            is_being_replaced: self.replacements.is_planned(name),
            has_shut_down: has_shut_down(&self.state, name),
            // An election postpones a loss, but does not make a node reachable for longer.
            is_reachable: contact.is_some_and(|it| now.since(it.received_at) < heartbeat_timeout(timing.unextended())),
            has_timed_out: nodes.check_timeout(now, name, last_contact, timing),
            may_be_reconnecting,
            could_not_record_stop: leader_state.plans.is_quorum_ending
                && status.is_some_and(|node| !node.is_expected)
                && self.state.configuration().is_some_and(|it| it.options.fences),
        };
        let silent_since = nodes.record_silence(name, contact.filter(|_| !facts.is_reachable));
        let at = Some(self.date);
        match facts.rule().verdict() {
            Verdict::Unchanged => return,
            Verdict::Lost => reports.push(Report::Lost { node: name.to_owned(), at }),
            Verdict::Joined => {
                nodes.admitted_at.insert(name.to_owned(), now);
                if let Some(since) = silent_since
                    && facts.has_same_daemon
                    && self.state.timeline.has_failed_over(name)
                {
                    let stall = Stall { at: self.date, length: now.since(since), timeouts: timing.timeouts() };
                    reports.push(stall.report(name));
                }
                reports.push(Report::Joined { node: name.to_owned(), daemon: incarnation, at });
            }
        }
        nodes.proposals.insert(name.to_owned());
    }

    pub(in crate::controller) fn on_membership_committed(&mut self, node: &str) {
        if let Some(leader_state) = &mut self.leader_state {
            leader_state.nodes.proposals.remove(node);
        }
    }

    /// Applies the rgmanager-style policies for a membership change and for the first node to join.
    pub(super) fn configure_after(&mut self, report: &Report) {
        let written = effective::written(&self.state);
        let is_active = |name: &String| self.state.status.nodes.get(name).is_some_and(|node| node.is_member);
        let is_first = matches!(report, Report::Joined { node, .. } if !self.state.members.keys().any(|it| it != node && is_active(it)));
        let quorum_change = is_first.then(|| service_control::on_new_quorum(&written)).flatten();
        let begun = quorum_change.as_ref().map_or(&written, |change| &change.configuration);
        if let Some(change) = service_control::on_node_change(begun).or(quorum_change) {
            self.configure(change);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::{Action, Event, LeaderTerm, MembershipView};
    use crate::grants::LeaseTiming;
    use crate::state::planned_stop::announcement;
    use crate::state::{ClusterState, Entry, LeaderId, Member};
    use crate::status::Timestamp;

    const INCARNATION: Incarnation = Incarnation { counter: 1, random: 1 };

    fn instant(milliseconds: u64) -> Instant {
        Instant::default() + Duration::from_millis(milliseconds)
    }

    /// The leader of a cluster with the node bravo.
    struct Leader {
        state: Arc<ClusterState>,
        controller: Controller,
    }

    impl Leader {
        fn elected(at: u64, is_bravo_lost: bool) -> Self {
            let (addresses, fingerprint) = Default::default();
            let member = Member { number: 1, kind: MemberKind::Node, addresses, fingerprint, incarnation: None };
            let join = [
                Entry::Admit { node: "bravo".into(), member },
                Entry::Start { node: "bravo".into(), incarnation: INCARNATION },
                Entry::Report(Report::Joined { node: "bravo".into(), daemon: Some(INCARNATION), at: None }),
            ];
            let loss = is_bravo_lost.then(|| Entry::Report(Report::Lost { node: "bravo".into(), at: None }));
            let mut state = ClusterState::default();
            for entry in join.into_iter().chain(loss) {
                state.apply(LeaderId::default(), &entry).expect("the entry is valid");
            }
            let controller = Controller::new("alpha".into(), INCARNATION, LeaseTiming::ORDINARY, true);
            let mut leader = Self { state: Arc::new(state), controller };
            let term = LeaderTerm { number: 1, id: LeaderId::default(), since: instant(at) };
            leader.proposals(at, Event::Leadership(Some(term)));
            leader
        }

        fn proposals(&mut self, at: u64, event: Event<'_>) -> Vec<Entry> {
            let mut actions = Vec::new();
            self.controller.handle((instant(at), Timestamp(0)), &self.state, event, &mut actions);
            actions
                .into_iter()
                .filter_map(|it| if let Action::ProposeUntilCommitted(entry) = it { Some(*entry) } else { None })
                .collect()
        }
    }

    /// Gives a leader each (milliseconds, has quorum) view, and returns when it declares a silent node lost.
    fn lost_at(views: impl IntoIterator<Item = (u64, bool)>) -> Option<u64> {
        let mut leader = Leader::elected(0, false);
        views.into_iter().find_map(|(at, has_quorum)| {
            let proposals =
                leader.proposals(at, Event::Poll(MembershipView { has_quorum, ..MembershipView::default() }));
            proposals.iter().any(|it| matches!(it, Entry::Report(Report::Lost { .. }))).then_some(at)
        })
    }

    #[test]
    fn new_leader_admits_a_lost_node_only_after_a_recent_message() {
        let mut leader = Leader::elected(10_000, true);
        let mut admits = |at: u64, received_at: u64| {
            let contacts =
                [("bravo".into(), Contact { received_at: instant(received_at), start: Some(INCARNATION) })].into();
            let view = MembershipView { has_quorum: true, contacts, ..MembershipView::default() };
            leader.proposals(at, Event::Poll(view)).iter().any(|it| matches!(it, Entry::Report(Report::Joined { .. })))
        };
        assert!(!admits(10_100, 2_000));
        assert!(admits(10_200, 10_150));
    }

    #[test]
    fn admitted_node_is_lost_only_a_whole_timeout_after_its_join() {
        let mut leader = Leader::elected(10_000, true);
        let reports = |leader: &mut Leader, at: u64| {
            let contacts =
                [("bravo".into(), Contact { received_at: instant(10_000), start: Some(INCARNATION) })].into();
            let view = MembershipView { has_quorum: true, contacts, ..MembershipView::default() };
            let is_membership = |it: &Entry| matches!(it, Entry::Report(Report::Joined { .. } | Report::Lost { .. }));
            leader.proposals(at, Event::Poll(view)).into_iter().find(is_membership)
        };
        // A leader that does not look for a while begins all timeouts again.
        for at in (10_000..10_900).step_by(100) {
            leader.proposals(at, Event::Poll(MembershipView { has_quorum: true, ..MembershipView::default() }));
        }
        let join = reports(&mut leader, 10_900).expect("the heartbeat is recent enough");
        Arc::make_mut(&mut leader.state).apply(LeaderId::default(), &join).expect("the entry is valid");
        leader.controller.on_membership_committed("bravo");
        let lost_at = (11_000..13_000).step_by(100).find(|at| reports(&mut leader, *at).is_some());
        assert_eq!(lost_at, Some(11_900));
    }

    #[test]
    fn leader_does_not_admit_a_node_that_has_left_and_announced_its_stop() {
        let admits = |reports: &[Report]| {
            let mut leader = Leader::elected(10_000, false);
            let mut state = ClusterState::clone(&leader.state);
            for report in reports {
                state.apply(LeaderId::default(), &Entry::Report(report.clone())).expect("the entry is valid");
            }
            leader.state = Arc::new(state);
            let contacts =
                [("bravo".into(), Contact { received_at: instant(10_050), start: Some(INCARNATION) })].into();
            let view = MembershipView { has_quorum: true, contacts, ..MembershipView::default() };
            let proposals = leader.proposals(10_100, Event::Poll(view));
            proposals.iter().any(|it| matches!(it, Entry::Report(Report::Joined { .. })))
        };
        let reports = [Report::Left { node: "bravo".into(), at: None }, announcement("bravo", INCARNATION)];
        assert_eq!([admits(&reports[..1]), admits(&reports)], [true, false]);
    }

    #[test]
    fn leader_does_not_count_its_own_outage_towards_a_heartbeat_timeout() {
        let times = || (0..50).map(|sample| sample * 100);
        assert_eq!(lost_at(times().map(|at| (at, at > 200))), Some(1000));
        assert_eq!(
            lost_at(times().map(|at| (at, !(600..=2000).contains(&at)))),
            Some(3600),
            "the leader was cut off for 1.5 s, and waits as long again"
        );
        assert_eq!(
            lost_at(times().filter(|at| !(300..2000).contains(at)).map(|at| (at, true))),
            Some(3000),
            "the leader was paused"
        );
    }
}

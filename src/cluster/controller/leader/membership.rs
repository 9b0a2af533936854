//! The leader's decisions that a node has joined or is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use crate::commands::service_control;
use crate::controller::{Controller, LogLevel};
use crate::grants::LeaseTiming;
use crate::scheduler::effective;
use crate::state::MemberKind;
use crate::state::history::Report;
use crate::state::planned_stop::has_shut_down;
use crate::state::timeline::Stall;
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;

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
}

/// The silence after which a node is lost. Several heartbeats may be late on a busy machine.
fn heartbeat_timeout(timing: LeaseTiming) -> Duration {
    timing.lease() * 2 / 3
}

impl Controller {
    /// Proposes a join for each node that is in contact again, and a loss for each that timed out or restarted.
    pub(super) fn update_membership(&mut self) {
        // After an outage of the whole network, a majority may reconnect before the Primary does.
        let may_be_reconnecting = self.is_recovering_from_outage() && !Mutant::OutageLosesLateNode.active();
        let Some(leader_state) = &mut self.leader_state else { return };
        let (now, at) = (self.now, Some(self.date));
        // A leader that was cut off or suspended sees every node as silent, and its successor would commit those
        // losses.
        leader_state.nodes.has_had_quorum |= self.membership.has_quorum;
        let had_monitoring_gap = (leader_state.nodes.has_had_quorum && !self.membership.has_quorum)
            || now.since(leader_state.nodes.monitored_period.end) > heartbeat_timeout(self.timing) / 2;
        leader_state.nodes.monitored_period =
            if had_monitoring_gap { now } else { leader_state.nodes.monitored_period.start }..now;
        leader_state.nodes.heartbeat_deadline = None;
        if !self.membership.has_quorum {
            return;
        }
        let mut reports = Vec::new();
        for (name, member) in &self.state.members {
            if member.kind != MemberKind::Node || leader_state.nodes.proposals.contains(name) {
                continue;
            }
            let status = self.state.status.nodes.get(name);
            let (incarnation, contact) = (member.incarnation, self.membership.contacts.get(name));
            // The heartbeats become more frequent only after a change to shorter timeouts.
            let timing = self.bounds.of(&self.state, name);
            let timeout = heartbeat_timeout(timing);
            // An election postpones a loss, but only a message shows that a node has returned.
            let is_reachable =
                contact.is_some_and(|it| now.since(it.received_at) < heartbeat_timeout(timing.unextended()));
            let silent_since = match contact.filter(|_| !is_reachable) {
                Some(contact) => leader_state.nodes.silent_since.insert(name.clone(), contact.received_at),
                None => leader_state.nodes.silent_since.remove(name),
            };
            let admitted_at = leader_state.nodes.admitted_at.get(name).copied().unwrap_or_default();
            let last_contact =
                leader_state.last_contact(contact).max(leader_state.nodes.monitored_period.start).max(admitted_at);
            let has_timed_out = now.since(last_contact) >= timeout;
            leader_state.nodes.heartbeat_deadline = leader_state
                .nodes
                .heartbeat_deadline
                .into_iter()
                .chain((!has_timed_out).then_some(last_contact + timeout))
                .min();
            let is_active = status.is_some_and(|node| node.is_member);
            let is_known = status.is_some_and(|node| node.daemon == incarnation);
            // Admit a restarted node only after the log has its new incarnation. Admitted under the old one, it would
            // be declared lost immediately.
            let is_latest =
                incarnation.is_some() && contact.and_then(|it| it.start).is_none_or(|start| Some(start) == incarnation);
            let has_ended = has_shut_down(&self.state, name);
            // A node that joined now could not record its stop, and would be fenced after a power-down.
            let stays_out = leader_state.plans.is_quorum_ending
                && status.is_some_and(|node| !node.is_expected)
                && self.state.configuration().is_some_and(|it| it.options.fences);
            let node = name.clone();
            // The daemon of a planned replacement is not lost, and its successor joins.
            let is_replaced = self.replacements.is_planned(name);
            let report = match (is_active && (is_known || !is_replaced), is_reachable) {
                (true, _) if !is_replaced && ((has_timed_out && !may_be_reconnecting) || !is_known) => {
                    Report::Lost { node, at }
                }
                (false, true) if is_latest && !has_ended && !stays_out => {
                    leader_state.nodes.admitted_at.insert(name.clone(), now);
                    if let Some(since) = silent_since.filter(|_| is_known && self.state.timeline.has_failed_over(name))
                    {
                        let stall = Stall { at: self.date, length: now.since(since), timeouts: timing.timeouts() };
                        reports.push(stall.report(name));
                    }
                    Report::Joined { node, daemon: incarnation, at }
                }
                _ => continue,
            };
            reports.push(report);
            leader_state.nodes.proposals.insert(name.clone());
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
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;
    use crate::controller::{Action, Contact, Event, LeaderTerm, MembershipView};
    use crate::grants::LeaseTiming;
    use crate::state::planned_stop::announcement;
    use crate::state::{ClusterState, Entry, LeaderId, Member};
    use crate::status::Timestamp;
    use shimai_model::member::Incarnation;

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

//! The leader's part of the controller: it decides membership, computes and runs plans, and renews leases.
//!
//! ```text
//! elected ─▶ ask for running operations ─▶ plan ─▶ transition ─▶ (something has changed) ─▶ plan …
//! ```
//!
//! This state is valid for one leader term only. Everything durable is in the cluster log.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use super::planning::{ComputedPlan, PlanRequest, Planning};
use super::policy::PolicyState;
use super::{Action, Contact, Controller, LeaderTerm, LogLevel};
use crate::catalog::is_online;
use crate::commands::ConfigurationChange;
use crate::execution::in_flight::InFlight;
use crate::execution::transition;
use crate::execution::transition::TransitionEnd;
use crate::execution::{InFlightQuery, NodeOperation, NodeRequest, Transition, node};
use crate::fencing::unfencing;
use crate::grants::{Leader, LeaderAction, LeaderEvent};
use crate::history::Report;
use crate::plan::{Plan, Task};
use crate::report::overview::LeaderActivity;
use crate::state::{ClusterState, Entry, MemberKind, Revision};
use crate::{domain, effective};
use shimai_model::time::Instant;

/// How often the scheduler runs when nothing has changed, so that failures can expire.
pub(super) const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The maximum number of status lines shown for a transition.
const LINES_MAX: usize = 40;

/// The timeout for a grant. It covers another holder's lease and a few elections.
const GRANT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long planning waits for a node that is unfencing itself. After that, the node is treated as in standby and its
/// services are moved.
const UNFENCING_TIMEOUT: Duration = Duration::from_secs(5);

/// Outdated plans that are discarded in a row. The next one starts its first actions anyway, so that changes that come faster than
/// the scheduler runs cannot prevent a failover.
const DISCARDED_PLANS_MAX: u32 = 2;

/// The controller's state for one term as leader.
pub(super) struct LeaderState {
    term: LeaderTerm,
    grants: Leader,
    /// Tracks the nodes that may still run operations for a former leader.
    in_flight_query: InFlightQuery,
    transition_count: u64,
    transition: Option<Transition>,
    planning: Planning,
    /// Whether the plan that is being computed is only the periodic review.
    is_recheck: bool,
    discarded_plans: u32,
    /// Something has changed since the last plan.
    is_stale: bool,
    /// Whether the last plan needs fencing that a tie-breaker forbids this node.
    is_vetoed: bool,
    /// When the self-stop grace period of a lost node ends, if a service is waiting for that.
    self_stop_deadline: Option<Instant>,
    /// The earliest time at which a node's heartbeat times out.
    heartbeat_deadline: Option<Instant>,
    /// The latest period in which this leader has checked heartbeats without a break and with quorum.
    monitored_period: Range<Instant>,
    /// Whether quorum was seen in this term. It may be reported shortly after the election.
    has_had_quorum: bool,
    rechecked_at: Instant,
    /// The latest time at which a node may have joined.
    last_join: Instant,
    /// Promotions that wait for their grant.
    pending_promotions: Vec<PendingPromotion>,
    /// Nodes whose join or loss is proposed but not committed yet.
    membership_proposals: BTreeSet<String>,
    pub(super) policy: PolicyState,
}

/// A promotion that waits for its grant. The grant is requested only during this wait. A request that outlived its plan
/// could be granted to the daemon's next incarnation, which may have lost data that the other replica has.
struct PendingPromotion {
    service: String,
    resource: String,
    node: String,
    /// The request that is sent to the node once it has the grant.
    request: NodeRequest,
    /// When the wait began.
    since: Instant,
    /// When the wait times out and the plan is abandoned.
    deadline: Instant,
}

impl LeaderState {
    pub(super) fn check(&self) {
        self.transition.iter().for_each(Transition::check);
    }

    /// The latest time at which a member may have been in contact. The previous leader may have had contact until this
    /// one was elected.
    fn last_contact(&self, contact: Option<&Contact>) -> Instant {
        contact.map_or(self.term.since, |contact| contact.heard.max(self.term.since))
    }

    pub(super) fn is_idle(&self) -> bool {
        self.transition.is_none() && !self.is_stale && !self.is_planning_a_change()
    }

    fn is_planning_a_change(&self) -> bool {
        !matches!(self.planning, Planning::Idle) && (self.is_stale || !self.is_recheck)
    }

    pub(super) fn next_deadline(&self, state: &ClusterState) -> Option<Instant> {
        let transition = self.transition.as_ref().and_then(Transition::next_deadline);
        let deadlines = [
            self.grants.next_deadline(state),
            self.in_flight_query.next_deadline(),
            transition,
            self.self_stop_deadline,
            self.heartbeat_deadline,
        ];
        deadlines.into_iter().flatten().min()
    }
}

impl Controller {
    pub(super) fn become_leader(&mut self, term: LeaderTerm) {
        if self.leader_state.as_ref().is_some_and(|leader_state| leader_state.term.number == term.number) {
            return;
        }
        self.drive_executor(node::Event::Leader(term.id));
        self.log(LogLevel::Info, format!("this node is the cluster leader in term {}", term.id.term));
        let now = self.now;
        let nodes = self.state.status.nodes.iter().filter(|(_, node)| node.is_member).map(|(name, _)| name.clone());
        let seed = self.incarnation.random ^ term.number ^ term.id.term.rotate_left(32);
        self.leader_state = Some(LeaderState {
            term,
            grants: Leader::new(self.timing, seed),
            in_flight_query: InFlightQuery::new(now, nodes),
            // Nodes obey the highest transition number, and a restarted leader may continue in the same Raft term.
            transition_count: self.incarnation.counter << 40 | term.number << 20,
            transition: None,
            planning: Planning::Idle,
            is_recheck: false,
            discarded_plans: 0,
            is_stale: true,
            is_vetoed: false,
            self_stop_deadline: None,
            heartbeat_deadline: None,
            monitored_period: term.since..now,
            has_had_quorum: false,
            rechecked_at: now,
            last_join: now,
            pending_promotions: Vec::new(),
            membership_proposals: BTreeSet::new(),
            policy: PolicyState::default(),
        });
        self.drive_grants(LeaderEvent::Elected { leader: term.id, since: term.since });
    }

    pub(super) fn step_down(&mut self) {
        if self.leader_state.take().is_some() {
            self.log(LogLevel::Info, "this node is no longer the leader");
            self.actions.push(Action::WithdrawFencing);
        }
    }

    /// The leader's current activity for the status display: running and waiting steps, or the reason why it is idle.
    #[must_use]
    pub fn work(&self) -> LeaderActivity {
        let idle = |why: String| LeaderActivity { doing: Vec::new(), idle: Some(why) };
        let Some(leader_state) = &self.leader_state else { return idle(format!("{} is not the leader", self.node)) };
        let busy: Vec<&str> = leader_state.in_flight_query.status().map(|(node, _)| node).collect();
        let proposed: Vec<&str> = leader_state.membership_proposals.iter().map(String::as_str).collect();
        match &leader_state.transition {
            Some(transition) => {
                let mut doing: Vec<String> =
                    transition.status(self.now).to_string().lines().map(str::to_owned).collect();
                let left = doing.len().saturating_sub(LINES_MAX);
                doing.truncate(LINES_MAX);
                doing.extend((left > 0).then(|| format!("  and {left} more")));
                let pending_promotions = leader_state.pending_promotions.iter();
                doing.extend(
                    pending_promotions.map(|promotion| {
                        format!("  {} is about to be granted to {}", promotion.resource, promotion.node)
                    }),
                );
                LeaderActivity { doing, idle: None }
            }
            None if !self.membership.has_quorum => idle("a majority has not confirmed this node as the leader".into()),
            None if self.replacements.is_any_open() => {
                idle(format!("waiting for the new daemon of {}", self.replaced_nodes().join(", ")))
            }
            None if !busy.is_empty() => {
                idle(format!("waiting for {} to report its running operations", busy.join(", ")))
            }
            None if !proposed.is_empty() => {
                idle(format!("{} is joining or leaving, and the change is not committed yet", proposed.join(", ")))
            }
            None if leader_state.is_planning_a_change() => idle("the scheduler is running".into()),
            None if leader_state.is_vetoed => idle(format!(
                "a node must be fenced, but {} is not allowed to fence; run `shimai quorum status` there for the \
                 reason",
                self.node
            )),
            None => leader_state.policy.failure.clone().map_or_else(LeaderActivity::default, idle),
        }
    }

    /// Marks the current plan as outdated, because `what` has changed.
    pub(super) fn on_change(&mut self, what: &str) {
        self.drive_transition(transition::Event::Changed(what));
        if let Some(leader_state) = &mut self.leader_state {
            leader_state.is_stale = true;
        }
    }

    /// Requests a new plan after the current one. It is not aborted, because plans themselves change grant records.
    pub(super) fn on_record_changed(&mut self) {
        if let Some(leader_state) = &mut self.leader_state {
            leader_state.is_stale = true;
        }
    }

    pub(super) fn on_report(&mut self, report: &Report) {
        if let (
            Some(leader_state),
            Report::Lost { node, .. } | Report::Left { node, .. } | Report::Fenced { node, .. },
        ) = (&mut self.leader_state, report)
        {
            leader_state.in_flight_query.on_lost(node);
        }
        if let (Some(leader_state), Report::Joined { .. }) = (&mut self.leader_state, report) {
            leader_state.last_join = self.now;
        }
        // Services that were stopped until the next membership change may start now.
        let is_change = match report {
            Report::Joined { node, .. } => !self.replacements.is_planned(node),
            _ => matches!(report, Report::Lost { .. } | Report::Left { .. }),
        };
        if self.leader_state.is_some() && is_change {
            self.configure_after(report);
        }
        self.drive_transition(transition::Event::Report(report));
        if let Some(leader_state) = self.leader_state.as_mut().filter(|leader_state| leader_state.transition.is_none())
        {
            leader_state.is_stale = true;
        }
    }

    /// Applies the rgmanager-style policies for a membership change and for the first node to join.
    fn configure_after(&mut self, report: &Report) {
        let written = effective::written(&self.state);
        let is_active = |name: &String| self.state.status.nodes.get(name).is_some_and(|node| node.is_member);
        let is_first = matches!(report, Report::Joined { node, .. } if !self.state.members.keys().any(|it| it != node && is_active(it)));
        let quorum_change = is_first.then(|| domain::on_new_quorum(&written)).flatten();
        let begun = quorum_change.as_ref().map_or(&written, |change| &change.configuration);
        if let Some(change) = domain::on_node_change(begun).or(quorum_change) {
            self.configure(change);
        }
    }

    /// Proposes an automatic configuration change. If it conflicts with a concurrent change, it is derived again later.
    pub(super) fn configure(
        &mut self,
        ConfigurationChange { configuration, sentence: description, .. }: ConfigurationChange,
    ) {
        let description = shimai_model::text::single_line(&description);
        let revision =
            Revision { number: 0, at: self.date, by: self.node.clone(), sentence: description, configuration };
        self.actions.push(Action::Propose(Box::new(Entry::Configure { from: self.state.revision(), revision })));
    }

    pub(super) fn settle_leader(&mut self) {
        if self.leader_state.is_none() {
            return;
        }
        self.accept_claims();
        self.drive_grants(LeaderEvent::Tick);
        self.update_membership();
        self.query_in_flight();
        self.send_granted_promotions();
        self.drive_transition(transition::Event::Tick);
        self.collect_plan();
        self.end_transition();
        self.make_plan();
    }

    /// Lets a new daemon continue the tenures of the previous one, and stops their failover.
    fn accept_claims(&mut self) {
        let Some(leader_state) = &mut self.leader_state else { return };
        leader_state.grants.set_claims(self.replacements.claims());
        let is_failover = |promotion: &mut PendingPromotion| {
            let holder = self.state.grants.record(&promotion.resource).and_then(|record| record.holder.as_ref());
            let is_replaced =
                |node: &str| self.replacements.nodes().any(|it| it == node) && !self.replacements.is_planned(node);
            holder.is_some_and(|holder| is_replaced(&holder.node))
        };
        for promotion in leader_state.pending_promotions.extract_if(.., is_failover).collect::<Vec<_>>() {
            self.abandon_promotion(promotion);
        }
    }

    /// Proposes a join for each node that is in contact again, and a loss for each that timed out or restarted.
    fn update_membership(&mut self) {
        let Some(leader_state) = &mut self.leader_state else { return };
        let (now, at) = (self.now, Some(self.date));
        // Several heartbeats may be late on a busy machine.
        let timeout = self.timing.lease() * 2 / 3;
        // A leader that was cut off or suspended sees every node as silent, and its successor would commit those
        // losses.
        leader_state.has_had_quorum |= self.membership.has_quorum;
        let had_monitoring_gap = (leader_state.has_had_quorum && !self.membership.has_quorum)
            || now.since(leader_state.monitored_period.end) > timeout / 2;
        leader_state.monitored_period = if had_monitoring_gap { now } else { leader_state.monitored_period.start }..now;
        leader_state.heartbeat_deadline = None;
        if !self.membership.has_quorum {
            return;
        }
        let mut reports = Vec::new();
        for (name, member) in &self.state.members {
            if member.kind != MemberKind::Node || leader_state.membership_proposals.contains(name) {
                continue;
            }
            let status = self.state.status.nodes.get(name);
            let (incarnation, contact) = (member.incarnation, self.membership.contacts.get(name));
            let is_reachable = now.since(leader_state.last_contact(contact)) < timeout;
            let last_contact = leader_state.last_contact(contact).max(leader_state.monitored_period.start);
            let has_timed_out = now.since(last_contact) >= timeout;
            leader_state.heartbeat_deadline = leader_state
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
            let has_ended = status.is_some_and(|node| node.ended.is_some() && node.ended == incarnation);
            let node = name.clone();
            // The daemon of a planned replacement is not lost, and its successor joins.
            let is_replaced = self.replacements.is_planned(name);
            reports.push(match (is_active && (is_known || !is_replaced), is_reachable) {
                (true, _) if !is_replaced && (has_timed_out || !is_known) => Report::Lost { node, at },
                (false, true) if contact.is_some() && is_latest && !has_ended => {
                    Report::Joined { node, daemon: incarnation, at }
                }
                _ => continue,
            });
            leader_state.membership_proposals.insert(name.clone());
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

    pub(super) fn on_membership_committed(&mut self, node: &str) {
        if let Some(leader_state) = &mut self.leader_state {
            leader_state.membership_proposals.remove(node);
        }
    }

    fn query_in_flight(&mut self) {
        let Some(leader_state) = &mut self.leader_state else { return };
        self.actions.extend(leader_state.in_flight_query.ask(self.now).into_iter().map(Action::Inquire));
    }

    pub(super) fn on_in_flight(&mut self, node: &str, in_flight: Vec<InFlight>) {
        if let Some(leader_state) = &mut self.leader_state {
            leader_state.in_flight_query.on_answer(node, in_flight);
        }
    }

    fn end_transition(&mut self) {
        let Some(leader_state) = &mut self.leader_state else { return };
        let Some(end) = leader_state.transition.as_ref().and_then(Transition::end) else { return };
        leader_state.transition = None;
        leader_state.is_stale |= end == TransitionEnd::Again;
        for PendingPromotion { resource, .. } in std::mem::take(&mut leader_state.pending_promotions) {
            self.drive_grants(LeaderEvent::Want { resource, node: None });
        }
    }

    fn make_plan(&mut self) {
        let (now, is_vetoed) = (self.now, self.membership.is_vetoed);
        let Some(leader_state) = &mut self.leader_state else { return };
        if !matches!(leader_state.planning, Planning::Idle) {
            return;
        }
        leader_state.is_stale |= leader_state.is_vetoed && !is_vetoed;
        leader_state.is_stale |= leader_state.self_stop_deadline.take_if(|end| *end <= now).is_some();
        leader_state.is_recheck = !leader_state.is_stale;
        leader_state.is_stale |= now.since(leader_state.rechecked_at) >= RECHECK_INTERVAL;
        let is_busy = leader_state.transition.is_some()
            || !leader_state.in_flight_query.is_over()
            || !leader_state.membership_proposals.is_empty();
        let is_joining =
            now.since(leader_state.last_join) < UNFENCING_TIMEOUT && unfencing::is_in_progress(&self.state.status);
        let is_busy = is_busy || is_joining || leader_state.policy.blocks_planning(now, self.state.revision());
        if is_busy || !leader_state.is_stale || !self.membership.has_quorum || self.replacements.is_any_open() {
            return;
        }
        (leader_state.is_stale, leader_state.self_stop_deadline) = (false, None);
        let last_contact = self
            .state
            .members
            .keys()
            .map(|name| (name.clone(), leader_state.last_contact(self.membership.contacts.get(name))))
            .collect();
        let (state, date, timing) = (Arc::clone(&self.state), self.date, self.timing);
        let leader = self.node.clone();
        let request = PlanRequest {
            state,
            leader,
            term: leader_state.term,
            transition_number: leader_state.transition_count + 1,
            last_contacts: last_contact,
            nodes_to_probe: self.replacements.nodes_to_probe(now),
            now,
            date,
            timing,
        };
        if self.plans_in_background {
            leader_state.planning = Planning::Requested(request);
        } else {
            self.use_plan(request.compute());
        }
    }

    /// The plan that the caller has to compute, if one is due. Call this after each [`Event::Look`](super::Event::Look).
    pub fn take_plan_request(&mut self) -> Option<PlanRequest> {
        let planning = &mut self.leader_state.as_mut()?.planning;
        match std::mem::replace(planning, Planning::Running) {
            Planning::Requested(request) => Some(request),
            other => {
                *planning = other;
                None
            }
        }
    }

    /// Accepts the result of a [`PlanRequest`]. It takes effect at the next [`Event::Look`](super::Event::Look).
    pub fn on_plan_computed(&mut self, computed: ComputedPlan) {
        if let Some(leader_state) =
            self.leader_state.as_mut().filter(|leader_state| leader_state.term == computed.request.term)
        {
            leader_state.planning = Planning::Done(Box::new(computed));
        }
    }

    /// Uses or discards a plan that was computed in the background.
    fn collect_plan(&mut self) {
        let Some(leader_state) =
            self.leader_state.as_mut().filter(|leader_state| matches!(leader_state.planning, Planning::Done(_)))
        else {
            return;
        };
        let Planning::Done(computed) = std::mem::take(&mut leader_state.planning) else { return };
        let is_usable = self.membership.has_quorum
            && !self.replacements.is_any_open()
            && leader_state.membership_proposals.is_empty()
            && computed.request.has_same_nodes(&self.state);
        let is_outdated = leader_state.is_stale;
        if !is_usable || (is_outdated && leader_state.discarded_plans < DISCARDED_PLANS_MAX) {
            (leader_state.is_stale, leader_state.discarded_plans) =
                (true, leader_state.discarded_plans + u32::from(is_usable));
            return;
        }
        leader_state.discarded_plans = 0;
        self.use_plan(*computed);
        if is_outdated {
            self.on_change("the cluster state");
        }
    }

    fn use_plan(
        &mut self,
        ComputedPlan { request, status, plan, is_partial, self_stop_deadline, move_cleanup: settled, transition }: ComputedPlan,
    ) {
        let Some(leader_state) = &mut self.leader_state else { return };
        (leader_state.rechecked_at, leader_state.self_stop_deadline) = (self.now, self_stop_deadline);
        leader_state.is_vetoed =
            self.membership.is_vetoed && plan.actions.iter().any(|action| action.task == Task::Fence);
        if leader_state.is_vetoed {
            return;
        }
        leader_state.is_stale |= is_partial;
        if !is_partial && self.run_policy(&status, &plan) {
            return self.on_change("the placement from policy-exec");
        }
        // A change that is based on an older revision would undo the newer one.
        if let Some(change) = settled.filter(|_| request.state.revision() == self.state.revision()) {
            self.configure(change);
        }
        let Some(leader_state) = self.leader_state.as_mut().filter(|_| transition.is_some()) else { return };
        (leader_state.transition_count, leader_state.transition) = (request.transition_number, transition);
        self.log(LogLevel::Info, format!("plan {}: {}", request.transition_number & 0xf_ffff, summarize_plan(&plan)));
        self.drive_transition(transition::Event::Tick);
    }

    pub(super) fn drive_transition(&mut self, event: transition::Event<'_>) {
        let mut actions = Vec::new();
        if let Some(transition) = self.leader_state.as_mut().and_then(|leader_state| leader_state.transition.as_mut()) {
            transition.handle(self.now, event, &mut actions);
        }
        for action in actions {
            match action {
                transition::Action::Demand { node, demand: node_request } => self.send_request(node, node_request),
                transition::Action::Turn { node, demand: node_request } => self.start_role_change(node, node_request),
                transition::Action::Fence { node, how, delay, ticket: operation_id } => {
                    self.actions.push(Action::Fence { node, how, delay, ticket: operation_id })
                }
                transition::Action::Propose(report) => self.report(report),
                transition::Action::Release { node } => {
                    self.report(Report::Left { node, at: Some(self.date) });
                }
            }
        }
    }

    /// Sends a request to a node. If it does not arrive, the transition resends it or the node is declared lost.
    fn send_request(&mut self, node: String, node_request: NodeRequest) {
        self.actions.push(Action::Demand { node, demand: node_request });
    }

    /// Sends a request that changes a volume's role. A promotion first waits until the node has the grant.
    fn start_role_change(&mut self, node: String, node_request: NodeRequest) {
        let NodeOperation::Call { call, .. } = &node_request.wish else { return self.send_request(node, node_request) };
        if !effective::has_grants(&call.parameters) {
            return self.send_request(node, node_request);
        }
        let resource = effective::resource_of(&call.service, &call.parameters);
        if call.operation != "promote" {
            self.drive_grants(LeaderEvent::Want { resource, node: None });
            return self.send_request(node, node_request);
        }
        self.drive_grants(LeaderEvent::Want { resource: resource.clone(), node: Some(node.clone()) });
        if let Some(leader_state) = &mut self.leader_state {
            let position = leader_state
                .pending_promotions
                .iter()
                .position(|promotion| promotion.request.ticket == node_request.ticket);
            let (since, until) = match position.map(|position| leader_state.pending_promotions.remove(position)) {
                Some(earlier) => (earlier.since, earlier.deadline),
                None => (self.now, self.now + GRANT_TIMEOUT),
            };
            leader_state.pending_promotions.push(PendingPromotion {
                service: call.service.clone(),
                resource,
                node,
                request: node_request,
                since,
                deadline: until,
            });
        }
    }

    /// Sends the waiting promotions whose grants are committed, and abandons those that timed out.
    fn send_granted_promotions(&mut self) {
        let Some(leader_state) = &mut self.leader_state else { return };
        let holds = |resource: &str, node: &str| {
            let record = self.state.grants.record(resource).zip(self.state.start_of(node));
            record.is_some_and(|(record, start)| record.is_held_by(node, start))
        };
        let now = self.now;
        let (due, left): (Vec<_>, Vec<_>) = std::mem::take(&mut leader_state.pending_promotions)
            .into_iter()
            .partition(|promotion| holds(&promotion.resource, &promotion.node));
        let (late, left): (Vec<_>, _) = left.into_iter().partition(|promotion| promotion.deadline <= now);
        leader_state.pending_promotions = left;
        for PendingPromotion { resource, node, request: node_request, .. } in due {
            self.drive_grants(LeaderEvent::Want { resource, node: None });
            self.send_request(node, node_request);
        }
        late.into_iter().for_each(|promotion| self.abandon_promotion(promotion));
    }

    /// Ends the wait of the promotions that an online holder has blocked for a whole lease with its renewals. The plan does not
    /// know of that holder, for example after a forced grant on a node that a constraint avoids, and would never demote it.
    fn expire_blocked_promotions(&mut self, holder: &str, renewed: &BTreeMap<String, u64>) {
        let Some(leader_state) = self.leader_state.as_mut().filter(|_| is_online(&self.state, holder)) else { return };
        for promotion in &mut leader_state.pending_promotions {
            let is_blocked = promotion.node != holder && renewed.contains_key(&promotion.resource);
            if is_blocked && self.now.since(promotion.since) >= self.timing.lease() {
                promotion.deadline = self.now;
            }
        }
    }

    fn abandon_promotion(
        &mut self,
        PendingPromotion { service, resource, node, request: node_request, .. }: PendingPromotion,
    ) {
        let reason = format!("{resource} was not granted to {node}");
        self.log(LogLevel::Warn, format!("{reason}; computing a new plan"));
        // A node that got the grant for an aborted plan is serving, but no plan would demote it. A probe reveals that.
        let holder = self.state.grants.record(&resource).and_then(|record| record.holder.as_ref());
        if let Some(holder) = holder.map(|it| it.node.clone()).filter(|node| is_online(&self.state, node)) {
            self.report(Report::Cleanup { service: Some(service), node: Some(holder) });
        }
        self.drive_grants(LeaderEvent::Want { resource, node: None });
        self.drive_transition(transition::Event::Declined { ticket: node_request.ticket, reason });
    }

    pub(super) fn drive_grants(&mut self, event: LeaderEvent) {
        let mut actions = Vec::new();
        if let Some(leader_state) = &mut self.leader_state {
            leader_state.grants.handle(self.now, &self.state, event, &mut actions);
        }
        for action in actions {
            match action {
                LeaderAction::Confirm { round } => self.actions.push(Action::Confirm(round)),
                LeaderAction::Answer { node, answer: reply } => {
                    self.expire_blocked_promotions(&node, &reply.grants);
                    self.actions.push(Action::Answer { node, answer: reply })
                }
                LeaderAction::Propose { resource, entry } => self.actions.push(Action::Grant { resource, entry }),
                LeaderAction::Refuse { resource } => {
                    self.log(
                        LogLevel::Warn,
                        format!("{resource}: cannot force the grant: its holder is alive and must release it first"),
                    );
                }
            }
        }
    }

    /// Handles the result of a round in which a majority was asked to confirm this member's leadership.
    pub(super) fn on_confirmed(&mut self, round: u64, is_confirmed: bool) {
        self.drive_grants(match is_confirmed {
            true => LeaderEvent::Confirmed { round },
            false => LeaderEvent::Unconfirmed { round },
        });
    }
}

fn summarize_plan(plan: &Plan) -> String {
    let mut descriptions: Vec<String> = plan.actions.iter().map(ToString::to_string).collect();
    let left = descriptions.len().saturating_sub(8);
    descriptions.truncate(8);
    let more = if left > 0 { format!(", and {left} more") } else { String::new() };
    format!("{}{more}", descriptions.join(", "))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::controller::{Event, MembershipView};
    use crate::grants::LeaseTiming;
    use crate::state::{LeaderId, Member};
    use crate::status::Timestamp;
    use shimai_model::member::Incarnation;

    /// Gives a leader each (milliseconds, has quorum) view, and returns when it declares a silent node lost.
    fn lost_at(views: impl IntoIterator<Item = (u64, bool)>) -> Option<u64> {
        let (mut state, incarnation) = (ClusterState::default(), Incarnation { counter: 1, random: 1 });
        let (addresses, fingerprint) = Default::default();
        let member = Member { number: 1, kind: MemberKind::Node, addresses, fingerprint, incarnation: None };
        for entry in [
            Entry::Admit { node: "bravo".into(), member },
            Entry::Start { node: "bravo".into(), incarnation },
            Entry::Report(Report::Joined { node: "bravo".into(), daemon: Some(incarnation), at: None }),
        ] {
            state.apply(LeaderId::default(), &entry).expect("the entry is valid");
        }
        let (state, mut controller) =
            (Arc::new(state), Controller::new("alpha".into(), incarnation, LeaseTiming::ORDINARY, true));
        let mut finds = |milliseconds: u64, event: Event<'_>| {
            let (now, mut actions) = (Instant::default() + Duration::from_millis(milliseconds), Vec::new());
            controller.handle((now, Timestamp(0)), &state, event, &mut actions);
            actions
                .iter()
                .any(|it| matches!(it, Action::Insist(entry) if matches!(**entry, Entry::Report(Report::Lost { .. }))))
        };
        finds(0, Event::Reign(Some(LeaderTerm { number: 1, id: LeaderId::default(), since: Instant::default() })));
        let mut views = views.into_iter();
        views
            .find(|&(at, has_quorum)| {
                finds(at, Event::Look(MembershipView { has_quorum, ..MembershipView::default() }))
            })
            .map(|sample| sample.0)
    }

    #[test]
    fn leader_does_not_count_its_own_outage_towards_a_heartbeat_timeout() {
        let times = || (0..50).map(|sample| sample * 100);
        assert_eq!(lost_at(times().map(|at| (at, at > 200))), Some(1000));
        assert_eq!(lost_at(times().map(|at| (at, !(600..=2000).contains(&at)))), Some(3000), "the leader was cut off");
        assert_eq!(
            lost_at(times().filter(|at| !(300..2000).contains(at)).map(|at| (at, true))),
            Some(3000),
            "the leader was paused"
        );
    }
}

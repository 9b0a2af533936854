//! Decides when the leader needs a plan, and runs its transition.
//!
//! ```text
//! elected ─▶ ask for running operations ─▶ plan ─▶ transition ─▶ (something has changed) ─▶ plan …
//! ```
//!
//! A transition that waits only for slow calls is dropped when a new plan is needed, or when it keeps a volume's copy from
//! starting. Plans then omit the resources that are related to those calls, except such copies, until the calls have ended.

use std::sync::Arc;
use std::time::Duration;

use super::promotions::PendingPromotion;
use super::{LeaderState, RECHECK_INTERVAL};
use crate::controller::planning::{ComputedPlan, PlanRequest, Planning};
use crate::controller::{Action, Controller, LeaderActivity, LeaderTerm, LogLevel};
use crate::execution::in_flight::{InFlight, LatestTransition};
use crate::execution::start_retry::{FailedService, RetryTimers};
use crate::execution::transition::TransitionEnd;
use crate::execution::{InFlightQuery, NodeRequest, OperationKey, Transition, transition};
use crate::fencing::unfencing;
use crate::state::Entry;
use crate::state::history::Report;
use crate::status::plan::{Plan, Task};
use shimai_model::time::Instant;

/// The maximum number of status lines shown for a transition.
const LINES_MAX: usize = 40;

/// How long planning waits for a node that is unfencing itself. After that, the node is treated as in standby and its
/// services are moved.
const UNFENCING_TIMEOUT: Duration = Duration::from_secs(5);

/// Outdated plans that are discarded in a row. The next one starts its first actions anyway, so that changes that come faster than
/// the scheduler runs cannot prevent a failover.
const DISCARDED_PLANS_MAX: u32 = 2;

/// The pause before a scheduler that has failed runs again on the same configuration.
const FAILED_PLAN_DELAY: Duration = Duration::from_secs(2);

/// A run of the scheduler that has ended without a plan.
struct FailedPlan {
    message: String,
    revision: u64,
    at: Instant,
}

/// The leader's state for plans and transitions.
pub(super) struct PlanState {
    /// Tracks the operations of a former leader, and slow ones.
    in_flight_query: InFlightQuery,
    /// The operations that were in flight when the last plan was requested, each with its node.
    awaited: Vec<(String, OperationKey)>,
    transition_count: u64,
    transition: Option<Transition>,
    planning: Planning,
    failure: Option<FailedPlan>,
    /// Whether the plan that is being computed is only the periodic review.
    is_recheck: bool,
    discarded_plans: u32,
    /// Something has changed since the last plan.
    is_stale: bool,
    /// Whether the last plan needs fencing that a tie-breaker forbids this node.
    is_vetoed: bool,
    /// Whether the members that are shutting down take the quorum with them.
    pub(super) is_quorum_ending: bool,
    /// When the self-stop grace period of a lost node ends, if a service is waiting for that.
    self_stop_deadline: Option<Instant>,
    rechecked_at: Instant,
    /// The latest time at which a node may have joined.
    last_join: Instant,
    retry_timers: RetryTimers,
}

impl PlanState {
    pub(super) fn new(now: Instant, nodes: impl Iterator<Item = String>, transition_count: u64) -> Self {
        Self {
            in_flight_query: InFlightQuery::new(now, nodes),
            awaited: Vec::new(),
            transition_count,
            transition: None,
            planning: Planning::Idle,
            failure: None,
            is_recheck: false,
            discarded_plans: 0,
            is_stale: true,
            is_vetoed: false,
            is_quorum_ending: false,
            self_stop_deadline: None,
            rechecked_at: now,
            last_join: now,
            retry_timers: RetryTimers::default(),
        }
    }

    pub(super) fn check(&self) {
        self.transition.iter().for_each(Transition::check);
    }

    pub(super) fn is_idle(&self) -> bool {
        self.transition.is_none() && !self.is_stale && !self.is_planning_a_change()
    }

    /// Drops the transition if it has ended, or if only slow calls keep a needed plan waiting. Returns whether it did.
    fn end_transition(&mut self, now: Instant) -> bool {
        let Some(transition) = &self.transition else { return false };
        let needs_plan = self.is_stale || transition.halted().is_some() || transition.delays_a_copy(now);
        match transition.end() {
            Some(end) => self.is_stale |= end == TransitionEnd::Again,
            None if needs_plan && transition.may_be_dropped(now, &self.in_flight_query) => self.is_stale = true,
            None => return false,
        }
        self.transition = None;
        true
    }

    fn in_flight(&self) -> Vec<(String, OperationKey)> {
        self.in_flight_query.operations().map(|(node, it)| (node.to_owned(), it.key.clone())).collect()
    }

    fn has_awaited_operation_ended(&self) -> bool {
        let in_flight = self.in_flight();
        self.awaited.iter().any(|it| !in_flight.contains(it))
    }

    /// One status line for each operation that is left from an earlier transition.
    fn awaited_lines(&self) -> Vec<String> {
        let line = |(node, OperationKey { service, operation, .. }): &(String, OperationKey)| {
            format!("{operation} of {service} is still running on {node}; related resources wait for it")
        };
        self.awaited.iter().take(LINES_MAX).map(line).collect()
    }

    fn is_planning_a_change(&self) -> bool {
        !matches!(self.planning, Planning::Idle) && (self.is_stale || !self.is_recheck)
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let transition = self.transition.as_ref().and_then(Transition::next_deadline);
        [self.in_flight_query.next_deadline(), transition, self.self_stop_deadline].into_iter().flatten().min()
    }
}

impl Controller {
    /// The leader's current activity for the status display: running and waiting steps, or the reason why it is idle.
    #[must_use]
    pub fn work(&self) -> LeaderActivity {
        let idle = |why: String| LeaderActivity { doing: Vec::new(), idle: Some(why) };
        let Some(leader_state) = &self.leader_state else { return idle(format!("{} is not the leader", self.node)) };
        if let Some(failure) = &leader_state.plans.failure {
            return idle(failure.message.clone());
        }
        let busy: Vec<&str> = leader_state.plans.in_flight_query.silent_nodes().collect();
        let proposed: Vec<&str> = leader_state.nodes.proposals.iter().map(String::as_str).collect();
        match &leader_state.plans.transition {
            Some(transition) => {
                let mut doing: Vec<String> =
                    transition.status(self.now).to_string().lines().map(str::to_owned).collect();
                let left = doing.len().saturating_sub(LINES_MAX);
                doing.truncate(LINES_MAX);
                doing.extend((left > 0).then(|| format!("  and {left} more")));
                doing.extend(leader_state.pending_promotions.iter().map(PendingPromotion::status_line));
                doing.extend(leader_state.plans.awaited_lines());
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
            None if !leader_state.plans.awaited.is_empty() && !leader_state.plans.is_vetoed => {
                LeaderActivity { doing: leader_state.plans.awaited_lines(), idle: None }
            }
            None if leader_state.plans.is_planning_a_change() => idle("the scheduler is running".into()),
            None if leader_state.plans.is_vetoed => idle(format!(
                "a node must be fenced, but {} is not allowed to fence; run `shimai quorum status` there for the \
                 reason",
                self.node
            )),
            None => leader_state.policy.failure.clone().map_or_else(LeaderActivity::default, idle),
        }
    }

    /// Sets whether the quorum depends on members that are shutting down. While it does, the leader stops the services.
    pub fn set_quorum_ending(&mut self, is_ending: bool) {
        let Some(LeaderState { plans, .. }) = &mut self.leader_state else { return };
        if std::mem::replace(&mut plans.is_quorum_ending, is_ending) == is_ending {
            return;
        }
        if is_ending {
            self.log(LogLevel::Warn, "stopping the services, because the quorum needs members that are shutting down");
        }
        self.on_change("the members");
    }

    /// Marks the current plan as outdated, because `what` has changed.
    pub(in crate::controller) fn on_change(&mut self, what: &str) {
        self.drive_transition(transition::Event::Changed(what));
        if let Some(leader_state) = &mut self.leader_state {
            leader_state.plans.is_stale = true;
        }
    }

    /// Requests a new plan after the current one. It is not aborted, because plans themselves change grant records.
    pub(in crate::controller) fn on_record_changed(&mut self) {
        if let Some(leader_state) = &mut self.leader_state {
            leader_state.plans.is_stale = true;
        }
    }

    pub(in crate::controller) fn on_report(&mut self, report: &Report) {
        if let Some(LeaderState { plans, .. }) = &mut self.leader_state {
            match report {
                Report::Lost { node, .. } | Report::Left { node, .. } | Report::Fenced { node, .. } => {
                    plans.in_flight_query.on_lost(node);
                }
                Report::Joined { .. } => plans.last_join = self.now,
                Report::Operation { node, service, record, .. } => {
                    plans.in_flight_query.on_result(node, service, record);
                    plans.retry_timers.on_result(service, record);
                }
                _ => {}
            }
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
        if let Some(leader_state) =
            self.leader_state.as_mut().filter(|leader_state| leader_state.plans.transition.is_none())
        {
            leader_state.plans.is_stale = true;
        }
    }

    pub(super) fn settle_plans(&mut self) {
        self.query_in_flight();
        self.drive_transition(transition::Event::Tick);
        self.collect_plan();
        let now = self.now;
        if self.leader_state.as_mut().is_some_and(|leader_state| leader_state.plans.end_transition(now)) {
            self.withdraw_promotions();
        }
        self.make_plan();
    }

    fn query_in_flight(&mut self) {
        let Some(LeaderState { plans, term, .. }) = &mut self.leader_state else { return };
        let now = self.now;
        for node in plans.transition.iter().flat_map(|transition| transition.nodes_with_slow_calls(now)) {
            plans.in_flight_query.watch(now, node);
        }
        let latest = LatestTransition { leader: term.id, number: plans.transition_count };
        self.actions.extend(plans.in_flight_query.ask(now).into_iter().map(|node| Action::Inquire(node, latest)));
    }

    pub(in crate::controller) fn on_in_flight(
        &mut self,
        asked: LatestTransition,
        node: &str,
        mut in_flight: Vec<InFlight>,
    ) {
        // Another leader may have made requests since a query of an earlier term.
        let Some(LeaderState { plans, .. }) = self.leader_state.as_mut().filter(|it| it.term.id == asked.leader) else {
            return;
        };
        // The node may list a result that this leader has already applied.
        in_flight.retain(|it| {
            plans.in_flight_query.may_run(node, &it.key.service)
                || plans.transition.as_ref().is_some_and(|transition| transition.runs(node, &it.key.service))
        });
        plans.in_flight_query.on_answer(node, in_flight);
    }

    fn make_plan(&mut self) {
        let now = self.now;
        let is_vetoed = self.membership.is_vetoed;
        let Some(leader_state) = &mut self.leader_state else { return };
        let plans = &mut leader_state.plans;
        let is_recent = |it: &FailedPlan| it.revision == self.state.revision() && now.since(it.at) < FAILED_PLAN_DELAY;
        if !matches!(plans.planning, Planning::Idle) || plans.failure.as_ref().is_some_and(is_recent) {
            return;
        }
        plans.is_stale |= plans.is_vetoed && !is_vetoed;
        plans.is_stale |= plans.self_stop_deadline.take_if(|end| *end <= now).is_some();
        plans.is_stale |= plans.has_awaited_operation_ended();
        plans.is_recheck = !plans.is_stale;
        let is_replacing = self.replacements.is_any_open();
        let due_retries = if is_replacing { Vec::new() } else { plans.retry_timers.due(now, &self.state) };
        plans.is_stale |= !due_retries.is_empty();
        // The periodic review is no reason to drop a transition.
        plans.is_stale |= plans.transition.is_none() && now.since(plans.rechecked_at) >= RECHECK_INTERVAL;
        let is_busy = plans.transition.is_some()
            || plans.in_flight_query.silent_nodes().any(|node| self.replacements.nodes().all(|it| it != node))
            || !leader_state.nodes.proposals.is_empty();
        let is_joining =
            now.since(plans.last_join) < UNFENCING_TIMEOUT && unfencing::is_in_progress(&self.state.status);
        let is_busy = is_busy || is_joining || leader_state.policy.blocks_planning(now, self.state.revision());
        if is_busy || !plans.is_stale || !self.membership.has_quorum || is_replacing && plans.is_quorum_ending {
            return;
        }
        (plans.is_stale, plans.self_stop_deadline, plans.awaited) = (false, None, plans.in_flight());
        let last_contact = self
            .state
            .members
            .keys()
            .map(|name| (name.clone(), leader_state.last_contact(self.membership.contacts.get(name))))
            .collect();
        let state = Arc::clone(&self.state);
        let date = self.date;
        let leader = self.node.clone();
        let request = PlanRequest {
            state,
            leader,
            term: leader_state.term,
            transition_number: leader_state.plans.transition_count + 1,
            last_contacts: last_contact,
            in_flight: leader_state.plans.awaited.clone(),
            due_retries,
            is_quorum_ending: leader_state.plans.is_quorum_ending,
            nodes_to_probe: self.replacements.nodes_to_probe(now),
            replaced_nodes: self.replacements.nodes().map(str::to_owned).collect(),
            now,
            date,
            bounds: self.bounds,
        };
        if self.plans_in_background {
            leader_state.plans.planning = Planning::Requested(request);
        } else {
            self.use_plan(request.compute());
        }
    }

    /// The plan that the caller has to compute, if one is due. Call this after each [`Event::Poll`](crate::controller::Event::Poll).
    pub fn take_plan_request(&mut self) -> Option<PlanRequest> {
        let planning = &mut self.leader_state.as_mut()?.plans.planning;
        match std::mem::replace(planning, Planning::Running) {
            Planning::Requested(request) => Some(request),
            other => {
                *planning = other;
                None
            }
        }
    }

    /// Accepts the result of a [`PlanRequest`]. It takes effect at the next [`Event::Poll`](crate::controller::Event::Poll).
    pub fn on_plan_computed(&mut self, computed: ComputedPlan) {
        if let Some(leader_state) =
            self.leader_state.as_mut().filter(|leader_state| leader_state.term == computed.request.term)
        {
            leader_state.plans.planning = Planning::Done(Box::new(computed));
            leader_state.plans.failure = None;
        }
    }

    /// Accepts the failure of a [`PlanRequest`]. Leases are still renewed, and nothing starts or stops until a later plan succeeds.
    pub fn on_plan_failed(&mut self, term: LeaderTerm, why: &str) {
        let Some(LeaderState { plans, .. }) = self.leader_state.as_mut().filter(|it| it.term == term) else { return };
        (plans.planning, plans.is_stale) = (Planning::Idle, true);
        let message = format!("the scheduler has failed: {why}");
        let failure = FailedPlan { message: message.clone(), revision: self.state.revision(), at: self.now };
        if plans.failure.replace(failure).is_none() {
            self.log(LogLevel::Error, message);
        }
    }

    /// Uses or discards a plan that was computed in the background.
    fn collect_plan(&mut self) {
        let Some(leader_state) =
            self.leader_state.as_mut().filter(|leader_state| matches!(leader_state.plans.planning, Planning::Done(_)))
        else {
            return;
        };
        let Planning::Done(computed) = std::mem::take(&mut leader_state.plans.planning) else { return };
        let is_usable = self.membership.has_quorum
            && self.replacements.nodes().eq(&computed.request.replaced_nodes)
            && leader_state.nodes.proposals.is_empty()
            && computed.request.has_same_nodes(&self.state);
        let is_outdated = leader_state.plans.is_stale;
        if !is_usable || (is_outdated && leader_state.plans.discarded_plans < DISCARDED_PLANS_MAX) {
            (leader_state.plans.is_stale, leader_state.plans.discarded_plans) =
                (true, leader_state.plans.discarded_plans + u32::from(is_usable));
            return;
        }
        leader_state.plans.discarded_plans = 0;
        self.use_plan(*computed);
        if is_outdated {
            self.on_change("the cluster state");
        }
    }

    /// Clears the `selected` failures, and restarts the timers of all that were `due`.
    fn retry_starts(&mut self, due: &[FailedService], selected: &[FailedService]) {
        let Some(LeaderState { plans, .. }) = &mut self.leader_state else { return };
        due.iter().for_each(|failed| plans.retry_timers.back_off(failed));
        for failed in selected {
            let FailedService { service, node } = failed;
            self.log(LogLevel::Info, format!("clearing the failure of {service} on {node}, so that it is tried again"));
            self.actions.push(Action::Propose(Box::new(Entry::Report(failed.clearance()))));
        }
    }

    fn use_plan(&mut self, computed: ComputedPlan) {
        self.retry_starts(&computed.request.due_retries, &computed.retries);
        let ComputedPlan {
            request,
            status,
            plan,
            is_partial,
            self_stop_deadline,
            move_cleanup: settled,
            transition,
            ..
        } = computed;
        let Some(leader_state) = &mut self.leader_state else { return };
        (leader_state.plans.rechecked_at, leader_state.plans.self_stop_deadline) = (self.now, self_stop_deadline);
        leader_state.plans.is_vetoed =
            self.membership.is_vetoed && plan.actions.iter().any(|action| action.task == Task::Fence);
        if leader_state.plans.is_vetoed {
            return;
        }
        leader_state.plans.is_stale |= is_partial && transition.is_some();
        if !is_partial && request.replaced_nodes.is_empty() && self.run_policy(&status, &plan) {
            return self.on_change("the placement from policy-exec");
        }
        // A change that is based on an older revision would undo the newer one.
        if let Some(change) = settled.filter(|_| request.state.revision() == self.state.revision()) {
            self.configure(change);
        }
        let Some(leader_state) = self.leader_state.as_mut().filter(|_| transition.is_some()) else { return };
        (leader_state.plans.transition_count, leader_state.plans.transition) = (request.transition_number, transition);
        self.log(LogLevel::Info, format!("plan {}: {}", request.transition_number & 0xf_ffff, summarize_plan(&plan)));
        self.drive_transition(transition::Event::Tick);
    }

    pub(in crate::controller) fn drive_transition(&mut self, event: transition::Event<'_>) {
        let mut actions = Vec::new();
        if let Some(transition) =
            self.leader_state.as_mut().and_then(|leader_state| leader_state.plans.transition.as_mut())
        {
            transition.handle(self.now, event, &mut actions);
        }
        for action in actions {
            match action {
                transition::Action::Request { node, request } => self.send_request(node, request),
                transition::Action::ChangeRole { node, request } => self.start_role_change(node, request),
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
    pub(super) fn send_request(&mut self, node: String, node_request: NodeRequest) {
        self.actions.push(Action::Request { node, request: node_request });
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
mod tests;

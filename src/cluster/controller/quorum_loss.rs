//! Self-stop: a node without quorum stops its services, because another node may start them.
//!
//! ```text
//! no quorum ─▶ leases expire: replies wait, virtual IPs go ─▶ one more lease period ─▶ plan without quorum ─▶ stop ─▶ kill
//! ```
//!
//! The node computes and runs this plan by itself, without the cluster log, and only for its own services. The other
//! members learn the result when it rejoins, because its services are then probed again.
//!
//! The steps for a served volume and its services are held while its sessions wait for the lease (`outage`). They run when
//! those sessions end, even if quorum is back by then, and never if the lease is renewed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Action, Controller, LogLevel};
use crate::agents::result::is_expected;
use crate::configuration::{NoQuorum, Role};
use crate::execution::node::Pause;
use crate::execution::transition::ConcurrencyLimits;
use crate::execution::{Executor, Transition, node, transition};
use crate::fencing::device::FenceDevice;
use crate::grants::SELF_STOP_TIMEOUT;
use crate::scheduler::{effective, schedule};
use crate::state::history::Report;
use crate::state::{Entry, LeaderId};
use crate::status::JoinState;
use crate::status::plan::{self, Task};
use shimai_model::time::Instant;

/// The offset of self-stop call numbers. It separates them from those of the executor that serves the leader.
pub(super) const CALL_NUMBER_BASE: i64 = 1 << 40;

/// The delay before a failed stop is retried.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// What still runs on a node after its self-stop has finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SelfStopOutcome {
    /// Nothing that another node could start.
    Empty,
    /// A service failed to stop, or must keep running (`no-quorum-policy`, maintenance).
    Occupied,
}

/// The state of the self-stop that follows a loss of quorum.
#[derive(Debug, Default)]
pub(super) struct SelfStop {
    /// When quorum was lost.
    quorum_lost_at: Option<Instant>,
    /// The local executor and the transition that stop the services.
    work: Option<(Executor, Transition)>,
    /// The number of results that were not yet in the cluster log when the plan was computed.
    unlogged: usize,
    /// Whether the plan leaves a service running on this node.
    keeps_services: bool,
    /// When a step of the plan last failed.
    failed_at: Option<Instant>,
    /// Services that another node may start or promote, each with the operation that must first succeed here.
    required_stops: BTreeMap<String, &'static str>,
    /// Whether the services in `required_stops` have been killed. This happens only once, or it would also kill the retried stop.
    has_killed: bool,
    /// The services whose steps are held.
    held: BTreeSet<String>,
    /// The actions of the plan that are held.
    held_actions: Vec<plan::Action>,
    /// The services with an action that was not held, in any plan since quorum was lost.
    affected: BTreeSet<String>,
    /// When quorum returned.
    quorum_regained_at: Option<Instant>,
    /// Whether the cluster log has recorded this node's absence.
    is_absence_logged: bool,
    /// Whether this daemon was still taking over from the previous one.
    interrupts_resume: bool,
    /// Warnings that were logged since quorum was lost. A later plan repeats the actions of the earlier ones.
    warnings_logged: BTreeSet<String>,
}

impl SelfStop {
    /// What the executor that serves the leader must not run. A monitor would report a self-stop as a failure. A probe before
    /// the stop would find the service active on two nodes, and the leader would restart it on the other one too.
    pub(super) fn pauses(&self) -> impl Iterator<Item = (String, Pause)> {
        let is_running = self.work.as_ref().is_some_and(|(_, transition)| transition.end().is_none());
        let stopping = self.required_stops.keys().filter(move |_| is_running).map(|it| (it.clone(), Pause::Everything));
        self.affected.iter().map(|it| (it.clone(), Pause::Monitors)).chain(stopping)
    }

    fn record_result(&mut self, now: Instant, report: &Report) {
        let Report::Operation { service, record, .. } = report else { return };
        if !(record.is_answered && is_expected(record.code, record.expected)) {
            self.failed_at = Some(now);
        } else if self.required_stops.get(service) == Some(&record.operation.as_str()) {
            self.required_stops.remove(service);
        }
    }
}

impl Controller {
    /// What still runs after the self-stop. `None` while the node has quorum or the self-stop is unfinished.
    #[must_use]
    pub fn rest(&self) -> Option<SelfStopOutcome> {
        if self.is_fresh_boot {
            return (!self.membership.has_quorum).then_some(SelfStopOutcome::Empty);
        }
        let SelfStop { work, keeps_services, failed_at: failed, .. } = &self.self_stop_state;
        work.as_ref().filter(|(_, transition)| !self.membership.has_quorum && transition.end().is_some())?;
        let is_busy = self.is_plan_stale() || !self.running_changes.is_empty();
        (!is_busy).then_some(if *keeps_services || failed.is_some() {
            SelfStopOutcome::Occupied
        } else {
            SelfStopOutcome::Empty
        })
    }

    /// Whether a service may have started since the plan was computed, because quorum briefly returned or a call
    /// finished late.
    fn is_plan_stale(&self) -> bool {
        self.self_stop_state.quorum_regained_at.is_some() || self.self_stop_state.unlogged != self.unlogged.len()
    }

    pub(super) fn settle_self_stop(&mut self) {
        let now = self.now;
        if !self.self_stop_state.held.is_empty() {
            self.release_held_steps();
        }
        if self.membership.has_quorum {
            return self.on_quorum_regained(now);
        }
        if self.membership.freezes || self.succession.may_wait_for_quorum(now + self.timing.extension()) {
            return self.self_stop_state.quorum_lost_at = None;
        }
        let is_finished = self.self_stop_state.work.as_ref().is_none_or(|(_, transition)| transition.is_at_rest());
        if is_finished
            && (self.is_plan_stale() || self.self_stop_state.failed_at.is_some_and(|at| now.since(at) >= RETRY_DELAY))
        {
            (self.self_stop_state.work, self.self_stop_state.quorum_regained_at) = (None, None);
        }
        let since = *self.self_stop_state.quorum_lost_at.get_or_insert(now);
        // A daemon that is about to exit does not wait for the end of another member's pause.
        let extension = if self.has_given_up_waiting() { Duration::ZERO } else { self.timing.extension() };
        let waited = now.since(since).saturating_sub(extension);
        if self.self_stop_state.work.is_none() && waited >= self.timing.unextended().lease() * 2 {
            self.actions.push(Action::WithdrawFencing);
            self.fail_promotions(None, "this node has no quorum");
            let options = self.state.configuration().map(|it| &it.options);
            // Who has never had a majority would start again and again.
            if options.is_some_and(|it| it.no_quorum == NoQuorum::Suicide && it.fences) && self.is_active() {
                self.actions.push(Action::FenceSelf("this node has no quorum, and no-quorum-policy is suicide"));
            }
            self.self_stop_state.interrupts_resume |= self.is_resuming();
            let work = self.plan_self_stop();
            self.self_stop_state.work = Some(work);
            self.self_stop_state.held = &self.services_that_wait() - &self.self_stop_state.affected;
            self.release_held_steps();
        }
        self.drive_self_stop(node::Event::Tick);
        // The other nodes count from the expiry of the lease, which leaves one lease period for the kill.
        if waited >= SELF_STOP_TIMEOUT && !std::mem::replace(&mut self.self_stop_state.has_killed, true) {
            self.kill_unstopped();
        }
    }

    /// Starts the steps of the services that do not wait for a lease, or no longer do.
    fn release_held_steps(&mut self) {
        let waiting = self.services_that_wait();
        let SelfStop { work: Some((_, transition)), held, held_actions, .. } = &mut self.self_stop_state else {
            return;
        };
        held.retain(|service| waiting.contains(service));
        transition.hold(held.clone());
        let released: Vec<_> = held_actions.extract_if(.., |action| !held.contains(&action.service)).collect();
        for action in released {
            if self.self_stop_state.warnings_logged.insert(action.to_string()) {
                self.log(LogLevel::Warn, format!("this node has no quorum: {action}"));
            }
            self.self_stop_state.affected.insert(action.service);
        }
        self.drive_self_stop(node::Event::Tick);
    }

    fn kill_unstopped(&mut self) {
        let configuration = effective::configuration(&self.state);
        let calls = self
            .self_stop_state
            .required_stops
            .keys()
            .filter_map(|it| effective::manual_call(&configuration, it, "stop", &self.node));
        self.actions.extend(calls.map(Action::Kill));
    }

    /// Lets a running self-stop finish after quorum returns. Held steps are dropped once the lease is renewed.
    fn on_quorum_regained(&mut self, now: Instant) {
        (self.self_stop_state.quorum_lost_at, self.self_stop_state.has_killed) = (None, false);
        let SelfStop { work, held, affected, .. } = &self.self_stop_state;
        // A second loss of quorum discards the plan, but the services that it has stopped must still be reported.
        if work.is_none() && affected.is_empty() {
            return self.self_stop_state = SelfStop::default();
        }
        let awaits_renewal = !held.is_empty() && self.awaits_renewal();
        if work.as_ref().is_some_and(|(_, transition)| !transition.is_at_rest() || awaits_renewal) {
            self.self_stop_state.quorum_regained_at = Some(now);
            return self.drive_self_stop(node::Event::Tick);
        }
        let since = *self.self_stop_state.quorum_regained_at.get_or_insert(now);
        // Allow time for the log entries about the absence to arrive.
        if now.since(since) >= self.timing.unextended().lease() / 2 {
            let SelfStop { affected, is_absence_logged, interrupts_resume, .. } =
                std::mem::take(&mut self.self_stop_state);
            if !affected.is_empty() && !is_absence_logged {
                self.report_self_stop(affected, interrupts_resume);
                self.drive_executor(node::Event::Tick);
            }
        }
    }

    /// Has the leader probe these services, which the log still shows as running because the cluster never noticed the absence.
    fn report_self_stop(&mut self, services: BTreeSet<String>, interrupts_resume: bool) {
        for service in &services {
            self.executor.await_probe(service);
        }
        let volumes = self.state.configuration().map(effective::granted_volumes).unwrap_or_default();
        let is_kept = |(service, resource): (&String, &String)| self.is_up(resource) && !services.contains(service);
        if !interrupts_resume && !volumes.iter().any(is_kept) {
            let node = self.node.clone();
            let at = Some(self.date);
            return self.report(Report::Left { node, at });
        }
        // Leaving would start a failover of the volumes that this node has kept or is resuming, or disconnect its copies.
        for service in services {
            self.report(Report::Cleanup { service: Some(service), node: Some(self.node.clone()) });
        }
    }

    /// Notes that the log has recorded the absence of `node`, so all its services will be probed again.
    pub(super) fn on_absence_logged(&mut self, node: &str) {
        self.self_stop_state.is_absence_logged |= node == self.node;
    }

    fn plan_self_stop(&mut self) -> (Executor, Transition) {
        // The results of the latest starts here may not have reached the log.
        let mut state = (*self.state).clone();
        for report in &self.unlogged {
            let _ = state.apply(LeaderId::default(), &Entry::Report(report.clone()));
        }
        self.self_stop_state.unlogged = self.unlogged.len();
        let mut configuration = effective::configuration(&state);
        // This node may be the lost one, so it fences no other node, and its stops do not wait for fencing.
        configuration.options.fences = false;
        let mut status = effective::status(&state, false);
        for (name, node) in &mut status.nodes {
            let is_here = *name == self.node;
            (node.is_member, node.has_manager) = (is_here, is_here);
            node.join = if is_here { JoinState::Member } else { JoinState::Down };
        }
        let date = self.date;
        let mut plan = if self.is_fresh_boot { plan::Plan::default() } else { schedule(&configuration, &status, date) };
        // Only demote volumes. A Secondary is harmless, and keeps replicating if only the manager's connections are
        // down.
        let volumes = effective::volumes(&configuration);
        plan.retain(|action| {
            !matches!(action.task, Task::Stop | Task::Cancel(_) | Task::Monitor(_))
                || !volumes.contains_key(&action.service)
        });
        let devices = FenceDevice::all_of(&configuration, &self.node).0;
        self.self_stop_state.failed_at = None;
        self.self_stop_state.keeps_services = plan.placements.iter().any(|placement| {
            let is_replica = volumes.contains_key(&placement.service) && placement.after.role != Role::Promoted;
            placement.after.nodes.contains(&self.node)
                && !is_replica
                && devices.iter().all(|it| it.name != placement.service)
        });
        let ending = |task, name| {
            plan.actions.iter().filter(move |it| it.task == task).map(move |it| (it.service.clone(), name))
        };
        self.self_stop_state.required_stops =
            ending(Task::Demote, "demote").chain(ending(Task::Stop, "stop")).collect();
        self.self_stop_state.held_actions.clone_from(&plan.actions);
        state.status = status;
        let leader = LeaderId { term: u64::MAX, member: 0 };
        let executor = self.executor.successor();
        (executor, Transition::new(leader, 1, &plan, &state, date, ConcurrencyLimits::default()))
    }

    /// Passes a finished call or a tick to the self-stop executor and transition, and runs them until both are idle.
    pub(super) fn drive_self_stop(&mut self, event: node::Event<'_>) {
        let Some((mut executor, mut transition)) = self.self_stop_state.work.take() else { return };
        let now = self.now;
        let date = self.date;
        let mut done = Vec::new();
        executor.handle(now, date, event, &mut done);
        let mut wanted = Vec::new();
        transition.handle(now, transition::Event::Tick, &mut wanted);
        while !done.is_empty() || !wanted.is_empty() {
            for action in std::mem::take(&mut done) {
                match action {
                    node::Action::Run { number, call } => self.call_agent(number + CALL_NUMBER_BASE, call),
                    node::Action::Report(report) => {
                        self.actions.push(Action::Result(report.clone()));
                        self.self_stop_state.record_result(now, &report);
                        self.note_self_stop_result(&report);
                        transition.handle(now, transition::Event::Report(&report), &mut wanted);
                        executor.handle(now, date, node::Event::Recorded(&report), &mut done);
                    }
                    node::Action::Decline { ticket: operation_id, reason } => {
                        self.self_stop_state.failed_at = Some(now);
                        transition.handle(
                            now,
                            transition::Event::Declined { ticket: operation_id, reason },
                            &mut wanted,
                        );
                    }
                }
            }
            for action in std::mem::take(&mut wanted) {
                let assumed_done = match action {
                    transition::Action::Request { node, request }
                    | transition::Action::ChangeRole { node, request }
                        if node == self.node =>
                    {
                        executor.handle(now, date, node::Event::Request(request), &mut done);
                        continue;
                    }
                    // These need the cluster log. Treat them as done; the next leader plans them again.
                    transition::Action::Propose(report) => report,
                    transition::Action::Release { node } => Report::Left { node, at: Some(date) },
                    _ => continue,
                };
                transition.handle(now, transition::Event::Report(&assumed_done), &mut wanted);
            }
        }
        self.self_stop_state.work = Some((executor, transition));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::controller::{Event, MembershipView};
    use crate::grants::LeaseTiming;
    use crate::state::Incarnation;
    use crate::status::Timestamp;

    #[test]
    fn stopped_service_is_reported_once_although_quorum_is_lost_again_at_its_return() {
        let state = Arc::new(effective::tests::state("resource create web Dummy"));
        let mut controller = Controller::new("a".into(), Incarnation::default(), LeaseTiming::ORDINARY, true);
        let mut reported_at = Vec::new();
        for at in (0..9000).step_by(100) {
            if at == 4000 {
                assert!(controller.self_stop_state.work.is_some(), "the self-stop has run");
                controller.self_stop_state.affected.insert("web".into());
            }
            let has_quorum = matches!(at, 5000..5200 | 5500..5700 | 6000..);
            let view = MembershipView { has_quorum, ..MembershipView::default() };
            let now = Instant::default() + Duration::from_millis(at);
            let mut actions = Vec::new();
            controller.handle((now, Timestamp(0)), &state, Event::Poll(view), &mut actions);
            let leaves = |entry: &Entry| matches!(entry, Entry::Report(Report::Left { .. }));
            if actions.iter().any(|action| matches!(action, Action::ProposeUntilCommitted(entry) if leaves(entry))) {
                reported_at.push(at);
            }
        }
        assert_eq!(reported_at, [6800]);
    }
}

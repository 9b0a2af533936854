//! A transition: the execution of one plan on the leader.
//!
//! ```text
//! step:        Waiting ──▶ Running ──▶ Done   starts when its prerequisites are done and no limit is reached
//! transition:  running ──▶ aborted ──▶ ended  aborted by an unexpected event: running steps finish, no new ones start
//! ```
//!
//! An aborted transition is not a failure: the next plan uses the new state. A request without a result is resent after
//! a while, because messages can be lost. The receiver recognizes duplicates by their ticket.
//!
//! Invariants: no step starts before its prerequisites are done, or after an abort, and the limits hold. Every
//! transition ends if its running steps do.

mod slow_calls;
mod status;
mod steps;
mod stop_order;
mod storage_checks;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::requests::{RequestBuilder, StepRequest};
use super::{NodeOperation, NodeRequest, OperationId, OperationKey};
use crate::agents::result;
use crate::state::history::Report;
use crate::state::{ClusterState, LeaderId};
use crate::status::plan::{Plan, Task};
use crate::status::{OperationRecord, Timestamp};
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;

pub use status::TransitionStatus;
pub use steps::StepDescription;

/// How long to wait for a result before a request is resent. Most operations have finished by then.
const RESEND_INTERVAL: Duration = Duration::from_secs(10);

/// Limits on concurrent actions. They never delay fencing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConcurrencyLimits {
    /// The limit for the whole cluster; `None` leaves only the per-node limit.
    pub cluster: Option<usize>,
    /// The limit for each node; `None` is unlimited.
    pub node: Option<usize>,
}

/// An input to a transition.
#[derive(Clone, Debug)]
pub enum Event<'a> {
    /// Time has passed. This is also the first event, which starts the transition.
    Tick,
    /// This report was applied and changed the cluster state.
    Report(&'a Report),
    /// Another input of the plan has changed, such as the configuration or quorum. Aborts the transition.
    Changed(&'a str),
    /// A request was declined and will have no result in the log.
    Declined {
        /// The id of the declined request.
        ticket: OperationId,
        /// Why it was declined.
        reason: String,
    },
}

/// An action that a transition asks its caller to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send a request to a node.
    Request {
        /// The node to send it to.
        node: String,
        /// The operation that the node is asked to run.
        request: NodeRequest,
    },
    /// Change the volume's grant, then send this promote or demote request to the node.
    ChangeRole {
        /// The node to send it to.
        node: String,
        /// The promote or demote operation that the node is asked to run.
        request: NodeRequest,
    },
    /// Fence a node. The result is [`Report::Fenced`] or [`Event::Declined`].
    Fence {
        /// The node to fence.
        node: String,
        /// The fence action: `reboot` or `off`.
        how: String,
        /// The delay before fencing, so that the target can win a fence race.
        delay: Duration,
        /// The id of the step, for the reply.
        ticket: OperationId,
    },
    /// Propose this report to the cluster log.
    Propose(Report),
    /// Allow the daemon of a node that is shutting down to exit, because its services have stopped. The result is
    /// [`Report::Left`].
    Release {
        /// The node that is shutting down.
        node: String,
    },
}

/// Why a transition was aborted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AbortReason {
    /// An operation had an unexpected result.
    Unexpected {
        /// A description of the operation, its service and its node.
        operation: String,
        /// The operation's result.
        record: OperationRecord,
    },
    /// A step was declined.
    Declined {
        /// The declined step.
        doing: StepDescription,
        /// Why it was declined.
        reason: String,
    },
    /// The named node joined, left, or changed an attribute.
    Node(String),
    /// Another input of the plan has changed.
    Changed(String),
}

/// How a transition has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransitionEnd {
    /// Every step completed as planned. No new plan is needed until something changes.
    Done,
    /// Make a new plan now.
    Again,
}

/// The progress of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StepState {
    Waiting,
    Running { since: Instant, sent_at: Instant },
    Done,
}

/// The order in which ready steps start when a limit does not allow all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    /// Cancelling a monitor precedes a promotion. In a failover it must not queue behind promotions that wait for a lease to expire.
    Cancel,
    /// Clients and services wait for a volume, so its role change goes before the monitors of other volumes.
    RoleChange,
    Other,
}

#[derive(Clone, Debug)]
struct TransitionStep {
    description: StepDescription,
    request: StepRequest,
    prerequisites: Vec<usize>,
    /// For a fencing step, the delay before fencing.
    delay: Duration,
    state: StepState,
}

/// A transition: the leader's state machine that runs the actions of one plan in order.
#[derive(Clone, Debug)]
pub struct Transition {
    leader: LeaderId,
    number: u64,
    revision: u64,
    limits: ConcurrencyLimits,
    steps: Vec<TransitionStep>,
    abort: Option<AbortReason>,
    /// Whether a monitor was cancelled outside the plan, which requires a new plan at the end.
    has_side_effects: bool,
    /// The services whose steps do not start for now.
    held: BTreeSet<String>,
}

impl Transition {
    /// Prepares a transition without starting a step. `number` must exceed that of the leader's last transition.
    /// `state` and `date` are the plan's inputs.
    #[must_use]
    pub fn new(
        leader: LeaderId,
        number: u64,
        plan: &Plan,
        state: &ClusterState,
        date: Timestamp,
        limits: ConcurrencyLimits,
    ) -> Self {
        let drafts = steps::build_steps(plan, state, &RequestBuilder::new(state, plan, date));
        let steps = drafts.into_iter().map(|draft| TransitionStep {
            delay: plan.fencing_delays.get(&draft.description.action.node).copied().unwrap_or_default(),
            description: draft.description,
            request: draft.request,
            prerequisites: draft.prerequisites.into_iter().collect(),
            state: StepState::Waiting,
        });
        let steps = steps.collect();
        let revision = state.revision();
        Self { leader, number, revision, limits, steps, abort: None, has_side_effects: false, held: BTreeSet::new() }
    }

    /// Processes an event, and appends the actions for the steps to start or resend.
    pub fn handle(&mut self, now: Instant, event: Event<'_>, actions: &mut Vec<Action>) {
        match event {
            Event::Tick => {}
            Event::Report(report) => self.on_report(report),
            Event::Changed(what) => self.abort(AbortReason::Changed(what.into())),
            Event::Declined { ticket: operation_id, reason } => self.on_declined(operation_id, reason),
        }
        self.resend_overdue(now, actions);
        self.begin_ready_steps(now, actions);
    }

    /// How the transition has ended, or `None` while it is running.
    #[must_use]
    pub fn end(&self) -> Option<TransitionEnd> {
        let is_awaited = |step: &TransitionStep| match step.state {
            StepState::Waiting => self.abort.is_none(),
            StepState::Running { .. } => self.abort.is_none() || !step.has_start_delay(),
            StepState::Done => false,
        };
        let continues = self.steps.iter().any(is_awaited);
        let end =
            if self.abort.is_some() || self.has_side_effects { TransitionEnd::Again } else { TransitionEnd::Done };
        (!continues).then_some(end)
    }

    /// When the next request must be resent.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.steps.iter().filter_map(TransitionStep::resend_at).min()
    }

    /// Why the transition was aborted, if it was.
    #[must_use]
    pub fn halted(&self) -> Option<&AbortReason> {
        self.abort.as_ref()
    }

    /// Replaces the services whose steps do not start. That takes effect with the next event.
    pub(crate) fn hold(&mut self, services: BTreeSet<String>) {
        self.held = services;
    }

    /// Whether the transition has ended, or has only steps left that are held or wait for held ones.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.end().is_some() || !self.steps.iter().any(TransitionStep::is_running)
    }

    fn abort(&mut self, reason: AbortReason) {
        self.abort.get_or_insert(reason);
    }

    fn on_report(&mut self, report: &Report) {
        let matches = |step: &TransitionStep| match &step.request {
            StepRequest::Log(wanted) => wanted == report,
            StepRequest::Release => {
                matches!(report, Report::Left { node, .. } if *node == step.description.action.node)
            }
            _ => false,
        };
        if let Some(step) = self.steps.iter_mut().find(|step| step.is_running() && matches(step)) {
            step.state = StepState::Done;
            return;
        }
        match report {
            Report::Forgiven { service, .. } => {
                self.abort(AbortReason::Changed(format!("the failures of {service} were cleared")))
            }
            Report::Operation { node, service, ticket: operation_id, record, .. } => {
                let step = operation_id.and_then(|operation_id| self.running_index(operation_id));
                if let Some(step) = step {
                    self.steps[step].state = StepState::Done;
                }
                // The result of a notification never aborts the transition.
                if record.operation == "notify" {
                    return;
                }
                let is_expected = record.is_answered && result::is_expected(record.code, record.expected);
                if step.is_none() || !is_expected {
                    let operation = format!("{} of {service} on {node}", record.operation);
                    self.abort(AbortReason::Unexpected { operation, record: record.clone() });
                }
            }
            Report::Cancelled { node, service, operation, interval } => {
                let key = OperationKey { service: service.clone(), operation: operation.clone(), interval: *interval };
                self.on_cancelled(node, &key);
            }
            Report::Fenced { node, .. } => {
                let matches =
                    |step: &TransitionStep| step.request == StepRequest::Fence && step.description.action.node == *node;
                match self.steps.iter_mut().find(|step| matches(step) && step.is_running()) {
                    Some(step) => step.state = StepState::Done,
                    None => self.on_node_changed(node),
                }
            }
            Report::Lost { node, .. } | Report::Left { node, .. } if self.is_fenced_here(node) => {}
            Report::Lost { node, .. } | Report::Left { node, .. } | Report::Joined { node, .. } => {
                self.on_node_changed(node)
            }
            Report::Attribute { node, .. } => self.abort(AbortReason::Node(node.clone())),
            Report::Cleanup { .. } => self.abort(AbortReason::Changed("failures were cleared".into())),
        }
    }

    /// The index of the step with this ticket, if it is still running.
    fn running_index(&self, operation_id: OperationId) -> Option<usize> {
        let is_ours = (operation_id.leader, operation_id.transition) == (self.leader, self.number);
        let step = self.steps.get(operation_id.step).filter(|_| is_ours)?;
        step.is_running().then_some(operation_id.step)
    }

    /// Handles a cancelled monitor, which was either planned or a side effect of another operation on its service.
    fn on_cancelled(&mut self, node: &str, key: &OperationKey) {
        let matches = |step: &&mut TransitionStep| {
            step.is_running() && step.description.action.node == node && step.is_for_recurring(key)
        };
        match self.steps.iter_mut().find(matches) {
            Some(step) => {
                step.state = StepState::Done;
                self.has_side_effects |= !matches!(step.description.action.task, Task::Cancel(_));
            }
            None => self.has_side_effects = true,
        }
    }

    /// Ends the running steps of a node whose membership changed, and aborts the transition.
    fn on_node_changed(&mut self, node: &str) {
        let there = self
            .steps
            .iter_mut()
            .filter(|step| step.request != StepRequest::Fence && step.description.action.node == node);
        there.filter(|step| step.is_running()).for_each(|step| step.state = StepState::Done);
        self.abort(AbortReason::Node(node.into()));
    }

    fn is_fenced_here(&self, node: &str) -> bool {
        self.steps.iter().any(|step| {
            step.request == StepRequest::Fence
                && step.description.action.node == node
                && step.state != StepState::Waiting
        })
    }

    fn on_declined(&mut self, operation_id: OperationId, reason: String) {
        if let Some(step) = self.running_index(operation_id) {
            self.steps[step].state = StepState::Done;
            let description = self.steps[step].description.clone();
            self.abort(AbortReason::Declined { doing: description, reason });
        }
    }

    fn resend_overdue(&mut self, now: Instant, actions: &mut Vec<Action>) {
        for index in 0..self.steps.len() {
            if self.steps[index].resend_at().is_some_and(|due| due <= now) {
                if let StepState::Running { sent_at, .. } = &mut self.steps[index].state {
                    *sent_at = now;
                }
                actions.extend(self.action_for(index));
            }
        }
    }

    /// Starts every step that is ready and within the limits.
    fn begin_ready_steps(&mut self, now: Instant, actions: &mut Vec<Action>) {
        // Steps implied by fencing complete immediately, which may make others ready.
        let mut has_changed = self.abort.is_none();
        let mut load = self.load();
        while has_changed {
            has_changed = false;
            let mut ready = Vec::new();
            for index in 0..self.steps.len() {
                let step = &self.steps[index];
                let is_held = self.held.contains(&step.description.action.service);
                if step.state != StepState::Waiting || is_held || !self.is_ready(index) {
                    continue;
                }
                if self.steps[index].request == StepRequest::ByFencing {
                    self.steps[index].state = StepState::Done;
                    has_changed = true;
                } else {
                    ready.push(index);
                }
            }
            for index in self.admit(ready, &mut load) {
                self.steps[index].state = StepState::Running { since: now, sent_at: now };
                actions.extend(self.action_for(index));
            }
        }
    }

    /// Chooses the ready steps that fit within the limits, and adds them to `load`. Returns them in the plan's order.
    fn admit(&self, mut ready: Vec<usize>, load: &mut BTreeMap<String, usize>) -> Vec<usize> {
        ready.sort_by_key(|index| self.steps[*index].priority());
        ready.retain(|index| {
            let step = &self.steps[*index];
            let has_room = self.has_room_for(*index, load);
            if has_room && step.counts_against_limits() {
                *load.entry(step.description.action.node.clone()).or_default() += 1;
            }
            has_room
        });
        ready.sort_unstable();
        ready
    }

    fn is_ready(&self, index: usize) -> bool {
        let is_met = |need: &TransitionStep| {
            need.state == StepState::Done
                || Mutant::AddressBeforeServing.active() && need.description.action.task == Task::Promote
        };
        self.steps[index].prerequisites.iter().all(|need| is_met(&self.steps[*need]))
    }

    fn has_room_for(&self, index: usize, load: &BTreeMap<String, usize>) -> bool {
        let step = &self.steps[index];
        let on_node = load.get(&step.description.action.node).copied().unwrap_or(0);
        let total = load.values().sum();
        let fits = |load: usize, limit: Option<usize>| limit.is_none_or(|limit| load < limit.max(1));
        !step.counts_against_limits() || (fits(total, self.limits.cluster) && fits(on_node, self.limits.node))
    }

    /// The number of running steps on each node that the limits apply to.
    fn load(&self) -> BTreeMap<String, usize> {
        let mut load = BTreeMap::new();
        for step in self.steps.iter().filter(|step| step.is_running() && step.counts_against_limits()) {
            *load.entry(step.description.action.node.clone()).or_default() += 1;
        }
        load
    }

    fn action_for(&self, index: usize) -> Option<Action> {
        // `round` is the released name of the transition number.
        let operation_id = OperationId { leader: self.leader, transition: self.number, step: index };
        let step = &self.steps[index];
        let node = step.description.action.node.clone();
        let node_request = |operation: &NodeOperation| NodeRequest {
            ticket: operation_id,
            revision: self.revision,
            operation: operation.clone(),
        };
        match &step.request {
            StepRequest::Node(operation) => Some(Action::Request { node, request: node_request(operation) }),
            StepRequest::RoleChange(operation) => Some(Action::ChangeRole { node, request: node_request(operation) }),
            StepRequest::Fence => {
                let how = step.description.action.service.clone();
                Some(Action::Fence { node, how, delay: step.delay, ticket: operation_id })
            }
            StepRequest::Log(report) => Some(Action::Propose(report.clone())),
            StepRequest::Release => Some(Action::Release { node }),
            StepRequest::ByFencing => None,
        }
    }

    /// Asserts the transition's invariants.
    ///
    /// # Panics
    /// If one is violated.
    pub fn check(&self) {
        let mut nodes: BTreeMap<&str, usize> = BTreeMap::new();
        for (index, step) in self.steps.iter().enumerate() {
            assert!(
                step.state == StepState::Waiting || self.is_ready(index),
                "{} has begun too early",
                step.description
            );
            assert!(
                step.request != StepRequest::ByFencing || !step.is_running(),
                "step {} waits for fencing and must not be running",
                step.description
            );
            if step.is_running() && step.counts_against_limits() {
                *nodes.entry(&step.description.action.node).or_default() += 1;
            }
        }
        let most = nodes.values().copied().max().unwrap_or_default();
        let all = nodes.values().sum::<usize>();
        assert!(
            self.limits.node.is_none_or(|limit| most <= limit.max(1)),
            "{most} actions on one node exceed the limit"
        );
        assert!(self.limits.cluster.is_none_or(|limit| all <= limit.max(1)), "{all} actions exceed the cluster limit");
    }

    /// The transition's progress, for the status display.
    #[must_use]
    pub fn status(&self, now: Instant) -> TransitionStatus<'_> {
        let mut status =
            TransitionStatus { number: self.number, halt: self.abort.as_ref(), ..TransitionStatus::default() };
        for step in &self.steps {
            let open =
                step.prerequisites.iter().map(|need| &self.steps[*need]).filter(|need| need.state != StepState::Done);
            match step.state {
                StepState::Done => status.over += 1,
                StepState::Running { since, .. } => status.running.push((&step.description, now.since(since))),
                StepState::Waiting => {
                    status.waiting.push((&step.description, open.map(|need| &need.description).collect()))
                }
            }
        }
        status
    }
}

impl TransitionStep {
    const fn is_running(&self) -> bool {
        matches!(self.state, StepState::Running { .. })
    }

    const fn priority(&self) -> Priority {
        match self.request {
            StepRequest::Node(NodeOperation::Cancel(_)) => Priority::Cancel,
            StepRequest::RoleChange(_) => Priority::RoleChange,
            _ => Priority::Other,
        }
    }

    /// Whether the step counts towards the concurrency limits.
    fn counts_against_limits(&self) -> bool {
        self.request != StepRequest::Fence && !self.has_start_delay()
    }

    /// Whether the step has a start delay. An aborted transition does not wait for such a step.
    fn has_start_delay(&self) -> bool {
        matches!(&self.request, StepRequest::Node(NodeOperation::Call { delay, .. }) if !delay.is_zero())
    }

    /// When to resend the step's request. Never for fencing, which has its own retries.
    fn resend_at(&self) -> Option<Instant> {
        match self.state {
            StepState::Running { sent_at, .. } if self.request != StepRequest::Fence => Some(sent_at + RESEND_INTERVAL),
            _ => None,
        }
    }

    /// Whether the step starts or cancels the recurring operation `key`.
    fn is_for_recurring(&self, key: &OperationKey) -> bool {
        match &self.request {
            StepRequest::Node(NodeOperation::Cancel(cancelled)) => cancelled == key,
            StepRequest::Node(NodeOperation::Call { call, .. }) => {
                (&call.service, &call.operation, call.interval) == (&key.service, &key.operation, key.interval)
                    && !key.interval.is_zero()
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests;

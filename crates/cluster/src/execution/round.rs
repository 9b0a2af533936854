//! A transition: the execution of one plan on the leader.
//!
//! ```text
//! step:        Waits ──▶ Runs ──▶ Over        starts when its prerequisites are over and no limit is reached
//! transition:  running ──▶ halted ──▶ ended   halted (aborted) by an unexpected event: running steps finish, no new ones start
//! ```
//!
//! An aborted transition is not a failure: the next plan uses the new state. A request without a result is resent after
//! a while, because messages can be lost. The receiver recognizes duplicates by their ticket.
//!
//! Invariants: no step starts before its prerequisites are over, or after an abort, and the limits hold. Every
//! transition ends if its running steps do.

mod status;
mod steps;
mod stop_order;

use std::collections::BTreeMap;
use std::time::Duration;

use super::errand::{Errand, Errands};
use super::{Demand, Key, Ticket, Wish};
use crate::agent::answer;
use crate::history::Report;
use crate::plan::{Plan, Task};
use crate::state::{ClusterState, LeaderId};
use crate::status::{Moment, Record};
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;

pub use status::RoundStatus;
pub use steps::Doing;

/// How long to wait for a result before a request is resent. Most operations have finished by then.
const RESEND: Duration = Duration::from_secs(10);

/// Limits on concurrent actions. They never delay fencing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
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
        ticket: Ticket,
        /// Why it was declined.
        reason: String,
    },
}

/// An action that a transition asks its caller to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send a request to a node.
    Demand {
        /// The node to send it to.
        node: String,
        /// The request.
        demand: Demand,
    },
    /// Change the volume's grant, then send this promote or demote request to the node.
    Turn {
        /// The node to send it to.
        node: String,
        /// The request.
        demand: Demand,
    },
    /// Fence a node. The result is [`Report::Fenced`] or [`Event::Declined`].
    Fence {
        /// The node to fence.
        node: String,
        /// `reboot` or `off`.
        how: String,
        /// The delay before fencing, so that the target can win a fence race.
        delay: Duration,
        /// The id of the step, for the reply.
        ticket: Ticket,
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
pub enum Halt {
    /// An operation had an unexpected result.
    Unexpected {
        /// A description of the operation, its service and its node.
        operation: String,
        /// The operation's result.
        record: Record,
    },
    /// A step was declined.
    Declined {
        /// The declined step.
        doing: Doing,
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
pub enum End {
    /// Every step completed as planned. No new plan is needed until something changes.
    Done,
    /// Make a new plan now.
    Again,
}

/// The progress of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Waits,
    Runs { since: Instant, asked: Instant },
    Over,
}

#[derive(Clone, Debug)]
struct Step {
    doing: Doing,
    errand: Errand,
    needs: Vec<usize>,
    /// For a fencing step, the delay before fencing.
    delay: Duration,
    state: State,
}

/// A transition: the leader's state machine that runs the actions of one plan in order.
#[derive(Clone, Debug)]
pub struct Round {
    leader: LeaderId,
    number: u64,
    revision: u64,
    limits: Limits,
    steps: Vec<Step>,
    halt: Option<Halt>,
    /// Whether a monitor was cancelled outside the plan, which requires a new plan at the end.
    has_side_effects: bool,
}

impl Round {
    /// Prepares a transition without starting a step. `number` must exceed that of the leader's last transition.
    /// `state` and `date` are the plan's inputs.
    #[must_use]
    pub fn new(leader: LeaderId, number: u64, plan: &Plan, state: &ClusterState, date: Moment, limits: Limits) -> Self {
        let drafts = steps::draft(plan, state, &Errands::new(state, plan, date));
        let steps = drafts.into_iter().map(|draft| Step {
            delay: plan.fencing_delays.get(&draft.doing.action.node).copied().unwrap_or_default(),
            doing: draft.doing,
            errand: draft.errand,
            needs: draft.needs.into_iter().collect(),
            state: State::Waits,
        });
        let (steps, revision) = (steps.collect(), state.revision());
        Self { leader, number, revision, limits, steps, halt: None, has_side_effects: false }
    }

    /// Processes an event, and appends the actions for the steps to start or resend.
    pub fn handle(&mut self, now: Instant, event: Event<'_>, actions: &mut Vec<Action>) {
        match event {
            Event::Tick => {}
            Event::Report(report) => self.on_report(report),
            Event::Changed(what) => self.halt(Halt::Changed(what.into())),
            Event::Declined { ticket, reason } => self.on_declined(ticket, reason),
        }
        self.ask_again(now, actions);
        self.begin(now, actions);
    }

    /// How the transition has ended, or `None` while it is running.
    #[must_use]
    pub fn end(&self) -> Option<End> {
        let is_awaited = |step: &Step| match step.state {
            State::Waits => self.halt.is_none(),
            State::Runs { .. } => self.halt.is_none() || !step.is_patient(),
            State::Over => false,
        };
        let goes_on = self.steps.iter().any(is_awaited);
        let end = if self.halt.is_some() || self.has_side_effects { End::Again } else { End::Done };
        (!goes_on).then_some(end)
    }

    /// When the next request must be resent.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.steps.iter().filter_map(Step::resend_at).min()
    }

    /// Why the transition was aborted, if it was.
    #[must_use]
    pub fn halted(&self) -> Option<&Halt> {
        self.halt.as_ref()
    }

    fn halt(&mut self, reason: Halt) {
        self.halt.get_or_insert(reason);
    }

    fn on_report(&mut self, report: &Report) {
        let is_it = |step: &Step| match &step.errand {
            Errand::Log(wanted) => wanted == report,
            Errand::Release => matches!(report, Report::Left { node, .. } if *node == step.doing.action.node),
            _ => false,
        };
        if let Some(step) = self.steps.iter_mut().find(|step| step.is_running() && is_it(step)) {
            step.state = State::Over;
            return;
        }
        match report {
            Report::Forgiven { service, .. } => {
                self.halt(Halt::Changed(format!("the failures of {service} were cleared")))
            }
            Report::Operation { node, service, ticket, record, .. } => {
                let step = ticket.and_then(|ticket| self.running(ticket));
                if let Some(step) = step {
                    self.steps[step].state = State::Over;
                }
                // The result of a notification never aborts the transition.
                if record.operation == "notify" {
                    return;
                }
                let is_expected = record.is_answered && answer::is_expected(record.code, record.expected);
                if step.is_none() || !is_expected {
                    let operation = format!("{} of {service} on {node}", record.operation);
                    self.halt(Halt::Unexpected { operation, record: record.clone() });
                }
            }
            Report::Cancelled { node, service, operation, interval } => {
                let key = Key { service: service.clone(), operation: operation.clone(), interval: *interval };
                self.on_cancelled(node, &key);
            }
            Report::Fenced { node, .. } => {
                let is_it = |step: &Step| step.errand == Errand::Fence && step.doing.action.node == *node;
                match self.steps.iter_mut().find(|step| is_it(step) && step.is_running()) {
                    Some(step) => step.state = State::Over,
                    None => self.on_gone(node),
                }
            }
            Report::Lost { node, .. } | Report::Left { node, .. } if self.is_fenced_here(node) => {}
            Report::Lost { node, .. } | Report::Left { node, .. } | Report::Joined { node, .. } => self.on_gone(node),
            Report::Attribute { node, .. } => self.halt(Halt::Node(node.clone())),
            Report::Cleanup { .. } => self.halt(Halt::Changed("failures were cleared".into())),
        }
    }

    /// The index of the step with this ticket, if it is still running.
    fn running(&self, ticket: Ticket) -> Option<usize> {
        let is_ours = (ticket.leader, ticket.round) == (self.leader, self.number);
        let step = self.steps.get(ticket.step).filter(|_| is_ours)?;
        step.is_running().then_some(ticket.step)
    }

    /// Handles a cancelled monitor, which was either planned or a side effect of another operation on its service.
    fn on_cancelled(&mut self, node: &str, key: &Key) {
        let is_it = |step: &&mut Step| step.is_running() && step.doing.action.node == node && step.repeats(key);
        match self.steps.iter_mut().find(is_it) {
            Some(step) => {
                step.state = State::Over;
                self.has_side_effects |= !matches!(step.doing.action.task, Task::Cancel(_));
            }
            None => self.has_side_effects = true,
        }
    }

    /// Ends the running steps of a node whose membership changed, and aborts the transition.
    fn on_gone(&mut self, node: &str) {
        let there = self.steps.iter_mut().filter(|step| step.errand != Errand::Fence && step.doing.action.node == node);
        there.filter(|step| step.is_running()).for_each(|step| step.state = State::Over);
        self.halt(Halt::Node(node.into()));
    }

    fn is_fenced_here(&self, node: &str) -> bool {
        self.steps
            .iter()
            .any(|step| step.errand == Errand::Fence && step.doing.action.node == node && step.state != State::Waits)
    }

    fn on_declined(&mut self, ticket: Ticket, reason: String) {
        if let Some(step) = self.running(ticket) {
            self.steps[step].state = State::Over;
            let doing = self.steps[step].doing.clone();
            self.halt(Halt::Declined { doing, reason });
        }
    }

    fn ask_again(&mut self, now: Instant, actions: &mut Vec<Action>) {
        for index in 0..self.steps.len() {
            if self.steps[index].resend_at().is_some_and(|due| due <= now) {
                if let State::Runs { asked, .. } = &mut self.steps[index].state {
                    *asked = now;
                }
                actions.extend(self.order(index));
            }
        }
    }

    /// Starts every step that is ready and within the limits.
    fn begin(&mut self, now: Instant, actions: &mut Vec<Action>) {
        // Steps implied by fencing complete immediately, which may make others ready.
        let (mut has_changed, mut load) = (self.halt.is_none(), self.load());
        while has_changed {
            has_changed = false;
            for index in 0..self.steps.len() {
                if self.steps[index].state != State::Waits || !self.is_ready(index) {
                    continue;
                }
                if self.steps[index].errand == Errand::ByFencing {
                    self.steps[index].state = State::Over;
                    has_changed = true;
                } else if self.has_room_for(index, &load) {
                    let step = &self.steps[index];
                    *load.entry(step.doing.action.node.clone()).or_default() += usize::from(step.counts());
                    self.steps[index].state = State::Runs { since: now, asked: now };
                    actions.extend(self.order(index));
                }
            }
        }
    }

    fn is_ready(&self, index: usize) -> bool {
        let is_met = |need: &Step| {
            need.state == State::Over
                || Mutant::AddressBeforeServing.active() && need.doing.action.task == Task::Promote
        };
        self.steps[index].needs.iter().all(|need| is_met(&self.steps[*need]))
    }

    fn has_room_for(&self, index: usize, load: &BTreeMap<String, usize>) -> bool {
        let step = &self.steps[index];
        let (on_node, in_all) = (load.get(&step.doing.action.node).copied().unwrap_or(0), load.values().sum());
        let fits = |load: usize, limit: Option<usize>| limit.is_none_or(|limit| load < limit.max(1));
        !step.counts() || (fits(in_all, self.limits.cluster) && fits(on_node, self.limits.node))
    }

    /// The number of running steps on each node that the limits apply to.
    fn load(&self) -> BTreeMap<String, usize> {
        let mut load = BTreeMap::new();
        for step in self.steps.iter().filter(|step| step.is_running() && step.counts()) {
            *load.entry(step.doing.action.node.clone()).or_default() += 1;
        }
        load
    }

    fn order(&self, index: usize) -> Option<Action> {
        let ticket = Ticket { leader: self.leader, round: self.number, step: index };
        let step = &self.steps[index];
        let node = step.doing.action.node.clone();
        let demand = |wish: &Wish| Demand { ticket, revision: self.revision, wish: wish.clone() };
        match &step.errand {
            Errand::Node(wish) => Some(Action::Demand { node, demand: demand(wish) }),
            Errand::Volume(wish) => Some(Action::Turn { node, demand: demand(wish) }),
            Errand::Fence => {
                let how = step.doing.action.service.clone();
                Some(Action::Fence { node, how, delay: step.delay, ticket })
            }
            Errand::Log(report) => Some(Action::Propose(report.clone())),
            Errand::Release => Some(Action::Release { node }),
            Errand::ByFencing => None,
        }
    }

    /// Asserts the transition's invariants.
    ///
    /// # Panics
    /// If one is violated.
    pub fn check(&self) {
        let mut nodes: BTreeMap<&str, usize> = BTreeMap::new();
        for (index, step) in self.steps.iter().enumerate() {
            assert!(step.state == State::Waits || self.is_ready(index), "{} has begun too early", step.doing);
            assert!(step.errand != Errand::ByFencing || !step.is_running(), "nobody does {}", step.doing);
            if step.is_running() && step.counts() {
                *nodes.entry(&step.doing.action.node).or_default() += 1;
            }
        }
        let (most, all) = (nodes.values().copied().max().unwrap_or_default(), nodes.values().sum::<usize>());
        assert!(self.limits.node.is_none_or(|limit| most <= limit.max(1)), "{most} actions on one node");
        assert!(self.limits.cluster.is_none_or(|limit| all <= limit.max(1)), "{all} actions");
    }

    /// The transition's progress, for the status display.
    #[must_use]
    pub fn status(&self, now: Instant) -> RoundStatus<'_> {
        let mut status = RoundStatus { number: self.number, halt: self.halt.as_ref(), ..RoundStatus::default() };
        for step in &self.steps {
            let open = step.needs.iter().map(|need| &self.steps[*need]).filter(|need| need.state != State::Over);
            match step.state {
                State::Over => status.over += 1,
                State::Runs { since, .. } => status.running.push((&step.doing, now.since(since))),
                State::Waits => status.waiting.push((&step.doing, open.map(|need| &need.doing).collect())),
            }
        }
        status
    }
}

impl Step {
    const fn is_running(&self) -> bool {
        matches!(self.state, State::Runs { .. })
    }

    /// Whether the step counts towards the concurrency limits.
    fn counts(&self) -> bool {
        self.errand != Errand::Fence && !self.is_patient()
    }

    /// Whether the step has a start delay. An aborted transition does not wait for such a step.
    fn is_patient(&self) -> bool {
        matches!(&self.errand, Errand::Node(Wish::Call { delay, .. }) if !delay.is_zero())
    }

    /// When to resend the step's request. Never for fencing, which has its own retries.
    fn resend_at(&self) -> Option<Instant> {
        match self.state {
            State::Runs { asked, .. } if self.errand != Errand::Fence => Some(asked + RESEND),
            _ => None,
        }
    }

    /// Whether the step starts or cancels the recurring operation `key`.
    fn repeats(&self, key: &Key) -> bool {
        match &self.errand {
            Errand::Node(Wish::Cancel(cancelled)) => cancelled == key,
            Errand::Node(Wish::Call { call, .. }) => {
                (&call.service, &call.operation, call.interval) == (&key.service, &key.operation, key.interval)
                    && !key.interval.is_zero()
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests;

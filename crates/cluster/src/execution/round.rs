//! Carrying out one plan, on the leader.
//!
//! ```text
//! a step:   Waits ──▶ Runs ──▶ Over        begins when all it needs is over and no limit is reached
//! a round:  goes on ──▶ halted ──▶ ended   halted: something was not as expected. What runs is waited for, nothing begins any more.
//! ```
//!
//! A round that is halted is no failure: the next plan is made from what is known then. What was handed out and not answered is
//! handed out again after a while, since a message may be lost; whoever gets it twice knows it by its ticket.
//!
//! Invariants: nothing begins before all it needs is over, nothing begins in a halted round, and the limits hold. Every round ends
//! when what runs has an end.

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
use shimai_model::mutants::mutant;
use shimai_model::time::Instant;

pub use status::RoundStatus;
pub use steps::Doing;

/// How long to wait for a result before a demand is sent again. Most operations are done by then.
const RESEND: Duration = Duration::from_secs(10);

/// How much may run at the same time. Fencing is never held up by it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// In the whole cluster; `None`: as much as the nodes may do.
    pub cluster: Option<usize>,
    /// On each node; `None`: everything.
    pub node: Option<usize>,
}

/// What happens to a round.
#[derive(Clone, Debug)]
pub enum Event<'a> {
    /// Time has passed. Also the first event of all.
    Tick,
    /// The log has this report, and it was news.
    Report(&'a Report),
    /// What the plan was made from has changed in another way: a configuration, the quorum.
    Changed(&'a str),
    /// Whoever got this will not do it, and the log will say nothing about it.
    Declined {
        /// What.
        ticket: Ticket,
        /// Why not.
        reason: String,
    },
}

/// What a round asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Give this to a node.
    Demand {
        /// Which.
        node: String,
        /// What.
        demand: Demand,
    },
    /// Change who may write to a volume, and then give this to its node.
    Turn {
        /// Which.
        node: String,
        /// What.
        demand: Demand,
    },
    /// Make sure that a node does nothing any more. The end is [`Report::Fenced`], or [`Event::Declined`].
    Fence {
        /// Which.
        node: String,
        /// `reboot` or `off`.
        how: String,
        /// How long to wait before that: another node should win.
        delay: Duration,
        /// For the answer.
        ticket: Ticket,
    },
    /// Propose this to the log.
    Propose(Report),
    /// Tell the daemon of a node, which is going down, that it may end: nothing runs there any more. The end is [`Report::Left`].
    Release {
        /// Which.
        node: String,
    },
}

/// Why a round has been halted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Halt {
    /// An operation has another result than was expected.
    Unexpected {
        /// Which operation, and where.
        operation: String,
        /// What became of it.
        record: Record,
    },
    /// Somebody will not do a step.
    Declined {
        /// Which.
        doing: Doing,
        /// Why not.
        reason: String,
    },
    /// A node came, went, or says something else about itself.
    Node(String),
    /// Something else has changed.
    Changed(String),
}

/// How a round has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// All is done as planned: there is nothing to do until something changes.
    Done,
    /// Make a new plan now.
    Again,
}

/// How far a step is.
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
    /// How long a fencing waits.
    delay: Duration,
    state: State,
}

/// A plan that is carried out.
#[derive(Clone, Debug)]
pub struct Round {
    leader: LeaderId,
    number: u64,
    revision: u64,
    limits: Limits,
    steps: Vec<Step>,
    halt: Option<Halt>,
    /// Something was done besides that the plan did not know of: it is looked at again in the end.
    has_side_effects: bool,
}

impl Round {
    /// Begins nothing yet. `number` must be greater than that of the leader's last round, `state` and `date` are what the plan was made from.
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

    /// Follows an event, and says what is to be begun.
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

    /// Whether it has ended, and how.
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

    /// When something is to be sent again.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.steps.iter().filter_map(Step::resend_at).min()
    }

    /// Why nothing begins any more.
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
                // Who is told something has no say in it.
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

    /// The step that was handed out with this ticket, if it still runs.
    fn running(&self, ticket: Ticket) -> Option<usize> {
        let is_ours = (ticket.leader, ticket.round) == (self.leader, self.number);
        let step = self.steps.get(ticket.step).filter(|_| is_ours)?;
        step.is_running().then_some(ticket.step)
    }

    /// A monitor has ended because we wanted it, or because something else was done with its service.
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

    /// What was under way there has failed, whatever it was.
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

    /// Begins what can begin.
    fn begin(&mut self, now: Instant, actions: &mut Vec<Action>) {
        // What is done by a fencing is over at once, and others may have waited for it.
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
        let is_met = |need: &Step| need.state == State::Over || mutant(124) && need.doing.action.task == Task::Promote;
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

    /// Asserts what always holds.
    ///
    /// # Panics
    /// If it does not.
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

    /// What goes on, for people.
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

    /// Whether limits are about it.
    fn counts(&self) -> bool {
        self.errand != Errand::Fence && !self.is_patient()
    }

    /// Whether it only begins after a while, and nobody waits for it.
    fn is_patient(&self) -> bool {
        matches!(&self.errand, Errand::Node(Wish::Call { delay, .. }) if !delay.is_zero())
    }

    /// Fencing has its own ways to try again.
    fn resend_at(&self) -> Option<Instant> {
        match self.state {
            State::Runs { asked, .. } if self.errand != Errand::Fence => Some(asked + RESEND),
            _ => None,
        }
    }

    /// Whether it is about this repeated operation.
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

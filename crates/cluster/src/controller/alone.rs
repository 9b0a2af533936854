//! A node that hears no majority stops what it runs: somebody else may start it.
//!
//! ```text
//! no majority ─▶ leases end: replies wait, addresses go ─▶ as long again ─▶ the scheduler says what runs without quorum ─▶ stops ─▶ kills
//! ```
//!
//! The plan is made and carried out here, without a log: it is only about this node. What comes of it the others learn when they are
//! heard again, since everything is looked at anew then.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Action, Controller, Level};
use crate::agent::answer::is_expected;
use crate::configuration::{NoQuorum, Role};
use crate::effective;
use crate::execution::round::{self, Limits};
use crate::execution::{Executor, Round, node};
use crate::fencing::device::Device;
use crate::grants::SELF_STOP;
use crate::history::Report;
use crate::plan::Task;
use crate::schedule;
use crate::state::{Entry, LeaderId};
use crate::status::Join;
use shimai_model::time::Instant;

/// Numbers of calls that belong to this: far from those of the executor that others demand something of.
pub(super) const CALLS: i64 = 1 << 40;

/// How long after a stop that has failed it is tried again.
const AGAIN: Duration = Duration::from_secs(5);

/// What is left when a node without a majority has done what it can.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rest {
    /// Nothing that another node could start.
    Empty,
    /// Something that has not stopped, or is to stay (`no-quorum-policy`, maintenance).
    Occupied,
}

/// What is stopped because nobody is heard.
#[derive(Debug, Default)]
pub(super) struct Alone {
    /// Since when no majority is heard.
    since: Option<Instant>,
    /// What is being done about it.
    work: Option<(Executor, Round)>,
    /// How many results were not in the log when this was planned.
    unlogged: usize,
    /// Whether the plan lets something go on.
    keeps_some: bool,
    /// When a step of it has failed.
    failed: Option<Instant>,
    /// Services that others may start or promote, each with the operation that has to work before.
    owed: BTreeMap<String, &'static str>,
    /// Whether their time is up. They are killed once, or the stop that is tried afterwards would be, too.
    has_killed: bool,
    /// Whether something was stopped.
    has_acted: bool,
    /// Since when a majority is heard again.
    back: Option<Instant>,
    /// Whether the others know that this node was away.
    is_missed: bool,
    /// Warnings that were logged since quorum was lost. A later plan repeats the actions of the earlier ones.
    logged: BTreeSet<String>,
}

impl Alone {
    fn note(&mut self, now: Instant, report: &Report) {
        let Report::Operation { service, record, .. } = report else { return };
        if !(record.is_answered && is_expected(record.code, record.expected)) {
            self.failed = Some(now);
        } else if self.owed.get(service) == Some(&record.operation.as_str()) {
            self.owed.remove(service);
        }
    }
}

impl Controller {
    /// `None` as long as a majority is heard, or something is still to be stopped for lack of one.
    #[must_use]
    pub fn rest(&self) -> Option<Rest> {
        if self.is_untouched {
            return (!self.sight.has_quorum).then_some(Rest::Empty);
        }
        let Alone { work, keeps_some, failed, .. } = &self.alone;
        work.as_ref().filter(|(_, round)| !self.sight.has_quorum && round.end().is_some())?;
        let is_busy = self.is_plan_old() || !self.changing.is_empty();
        (!is_busy).then_some(if *keeps_some || failed.is_some() { Rest::Occupied } else { Rest::Empty })
    }

    /// Something may have been started since: by a leader that was heard in between, or by a call that has ended late.
    fn is_plan_old(&self) -> bool {
        self.alone.back.is_some() || self.alone.unlogged != self.unlogged.len()
    }

    pub(super) fn settle_alone(&mut self) {
        let now = self.now;
        if self.sight.has_quorum {
            return self.come_back(now);
        }
        if self.sight.freezes {
            return self.alone.since = None;
        }
        let is_over = self.alone.work.as_ref().is_some_and(|(_, round)| round.end().is_some());
        if is_over && (self.is_plan_old() || self.alone.failed.is_some_and(|at| now.since(at) >= AGAIN)) {
            (self.alone.work, self.alone.back) = (None, None);
        }
        let since = *self.alone.since.get_or_insert(now);
        if self.alone.work.is_none() && now.since(since) >= self.timing.lease() * 2 {
            self.actions.push(Action::WithdrawFencing);
            self.fail_promotions(None, "this node has no quorum");
            let options = self.state.configuration().map(|it| &it.options);
            // Who has never had a majority would start again and again.
            if options.is_some_and(|it| it.no_quorum == NoQuorum::Suicide && it.fences) && self.takes_part() {
                self.actions.push(Action::FenceSelf("this node has no quorum, and no-quorum-policy is suicide"));
            }
            let work = self.plan_alone();
            self.alone.work = Some(work);
        }
        self.tell_alone(node::Event::Tick);
        // Others count from the end of the lease, which leaves the killing that long.
        if now.since(since) >= SELF_STOP && !std::mem::replace(&mut self.alone.has_killed, true) {
            self.kill_owed();
        }
    }

    fn kill_owed(&mut self) {
        let configuration = effective::configuration(&self.state);
        let calls =
            self.alone.owed.keys().filter_map(|it| effective::call_by_hand(&configuration, it, "stop", &self.node));
        self.actions.extend(calls.map(Action::Kill));
    }

    /// What was begun comes to its end. The others may never have missed this node, and think that all runs here that was stopped.
    fn come_back(&mut self, now: Instant) {
        (self.alone.since, self.alone.has_killed) = (None, false);
        let Some((_, round)) = &self.alone.work else { return self.alone = Alone::default() };
        if round.end().is_none() {
            self.alone.back = Some(now);
            return self.tell_alone(node::Event::Tick);
        }
        let since = *self.alone.back.get_or_insert(now);
        // What they have written about it is on its way.
        if now.since(since) >= self.timing.lease() / 2 {
            let Alone { has_acted, is_missed, .. } = std::mem::take(&mut self.alone);
            if has_acted && !is_missed {
                let (node, at) = (self.node.clone(), Some(self.date));
                self.report(Report::Left { node, at });
            }
        }
    }

    /// The log says that a node was away: all of it is looked at anew.
    pub(super) fn on_missed(&mut self, node: &str) {
        self.alone.is_missed |= node == self.node;
    }

    fn plan_alone(&mut self) -> (Executor, Round) {
        // What was started here last may not have come to the log any more.
        let mut state = (*self.state).clone();
        for report in &self.unlogged {
            let _ = state.apply(LeaderId::default(), &Entry::Report(report.clone()));
        }
        self.alone.unlogged = self.unlogged.len();
        let mut configuration = effective::configuration(&state);
        // Nobody is fenced by a node that may be the one that is lost, and its own stops do not wait for that.
        configuration.options.fences = false;
        let mut status = effective::status(&state, false);
        for (name, node) in &mut status.nodes {
            let is_here = *name == self.node;
            (node.is_member, node.has_manager) = (is_here, is_here);
            node.join = if is_here { Join::Member } else { Join::Down };
        }
        let date = self.date;
        let mut plan = schedule(&configuration, &status, date);
        // A copy that steps down harms nobody, and goes on following its peer if only the manager's way to the others is cut.
        let volumes = effective::volumes(&configuration);
        plan.retain(|action| action.task != Task::Stop || !volumes.contains_key(&action.service));
        plan.retain(|_| !self.is_untouched);
        let devices = Device::all_of(&configuration, &self.node).0;
        self.alone.failed = None;
        self.alone.keeps_some = plan.fates.iter().any(|fate| {
            let is_copy = volumes.contains_key(&fate.service) && fate.after.role != Role::Promoted;
            fate.after.nodes.contains(&self.node) && !is_copy && devices.iter().all(|it| it.name != fate.service)
        });
        for action in &plan.actions {
            if self.alone.logged.insert(action.to_string()) {
                self.log(Level::Warn, format!("this node has no quorum: {action}"));
            }
        }
        let ending = |task, name| {
            plan.actions.iter().filter(move |it| it.task == task).map(move |it| (it.service.clone(), name))
        };
        self.alone.owed = ending(Task::Demote, "demote").chain(ending(Task::Stop, "stop")).collect();
        self.alone.has_acted |= !plan.actions.is_empty();
        state.status = status;
        let leader = LeaderId { term: u64::MAX, member: 0 };
        let executor = self.executor.successor();
        (executor, Round::new(leader, 1, &plan, &state, date, Limits::default()))
    }

    /// A call that belongs to this has ended, or time has passed.
    pub(super) fn tell_alone(&mut self, event: node::Event<'_>) {
        let Some((mut executor, mut round)) = self.alone.work.take() else { return };
        let (now, date) = (self.now, self.date);
        let mut done = Vec::new();
        executor.handle(now, date, event, &mut done);
        let mut wanted = Vec::new();
        round.handle(now, round::Event::Tick, &mut wanted);
        while !done.is_empty() || !wanted.is_empty() {
            for action in std::mem::take(&mut done) {
                match action {
                    node::Action::Run { number, call } => self.call_agent(number + CALLS, call),
                    node::Action::Report(report) => {
                        self.actions.push(Action::Result(report.clone()));
                        self.alone.note(now, &report);
                        round.handle(now, round::Event::Report(&report), &mut wanted);
                        executor.handle(now, date, node::Event::Recorded(&report), &mut done);
                    }
                    node::Action::Decline { ticket, reason } => {
                        self.alone.failed = Some(now);
                        round.handle(now, round::Event::Declined { ticket, reason }, &mut wanted);
                    }
                }
            }
            for action in std::mem::take(&mut wanted) {
                let taken_for_done = match action {
                    round::Action::Demand { node, demand } | round::Action::Turn { node, demand }
                        if node == self.node =>
                    {
                        executor.handle(now, date, node::Event::Demand(demand), &mut done);
                        continue;
                    }
                    // Only a log would answer these, and the next leader plans them anew.
                    round::Action::Propose(report) => report,
                    round::Action::Release { node } => Report::Left { node, at: Some(date) },
                    _ => continue,
                };
                round.handle(now, round::Event::Report(&taken_for_done), &mut wanted);
            }
        }
        self.alone.work = Some((executor, round));
    }
}

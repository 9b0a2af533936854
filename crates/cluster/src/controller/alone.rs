//! Self-stop: a node without quorum stops its services, because another node may start them.
//!
//! ```text
//! no quorum ─▶ leases expire: replies wait, virtual IPs go ─▶ one more lease period ─▶ plan without quorum ─▶ stop ─▶ kill
//! ```
//!
//! The node computes and runs this plan by itself, without the cluster log, and only for its own services. The other
//! members learn the result when it rejoins, because its services are then probed again.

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

/// The offset of self-stop call numbers. It separates them from those of the executor that serves the leader.
pub(super) const CALLS: i64 = 1 << 40;

/// The delay before a failed stop is retried.
const AGAIN: Duration = Duration::from_secs(5);

/// What still runs on a node after its self-stop has finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rest {
    /// Nothing that another node could start.
    Empty,
    /// A service failed to stop, or must keep running (`no-quorum-policy`, maintenance).
    Occupied,
}

/// The state of the self-stop that follows a loss of quorum.
#[derive(Debug, Default)]
pub(super) struct Alone {
    /// When quorum was lost.
    since: Option<Instant>,
    /// The local executor and the transition that stop the services.
    work: Option<(Executor, Round)>,
    /// The number of results that were not yet in the cluster log when the plan was computed.
    unlogged: usize,
    /// Whether the plan leaves a service running on this node.
    keeps_some: bool,
    /// When a step of the plan last failed.
    failed: Option<Instant>,
    /// Services that another node may start or promote, each with the operation that must first succeed here.
    owed: BTreeMap<String, &'static str>,
    /// Whether the services in `owed` have been killed. This happens only once, or it would also kill the retried stop.
    has_killed: bool,
    /// Whether a self-stop plan had any actions.
    has_acted: bool,
    /// When quorum returned.
    back: Option<Instant>,
    /// Whether the cluster log has recorded this node's absence.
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
    /// What still runs after the self-stop. `None` while the node has quorum or the self-stop is unfinished.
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

    /// Whether a service may have started since the plan was computed, because quorum briefly returned or a call
    /// finished late.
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
        // The other nodes count from the expiry of the lease, which leaves one lease period for the kill.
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

    /// Lets a running self-stop finish after quorum returns. If the cluster never noticed the absence, reports this
    /// node as left, because the log still shows the stopped services as running.
    fn come_back(&mut self, now: Instant) {
        (self.alone.since, self.alone.has_killed) = (None, false);
        let Some((_, round)) = &self.alone.work else { return self.alone = Alone::default() };
        if round.end().is_none() {
            self.alone.back = Some(now);
            return self.tell_alone(node::Event::Tick);
        }
        let since = *self.alone.back.get_or_insert(now);
        // Allow time for the log entries about the absence to arrive.
        if now.since(since) >= self.timing.lease() / 2 {
            let Alone { has_acted, is_missed, .. } = std::mem::take(&mut self.alone);
            if has_acted && !is_missed {
                let (node, at) = (self.node.clone(), Some(self.date));
                self.report(Report::Left { node, at });
            }
        }
    }

    /// Notes that the log has recorded the absence of `node`, so all its services will be probed again.
    pub(super) fn on_missed(&mut self, node: &str) {
        self.alone.is_missed |= node == self.node;
    }

    fn plan_alone(&mut self) -> (Executor, Round) {
        // The results of the latest starts here may not have reached the log.
        let mut state = (*self.state).clone();
        for report in &self.unlogged {
            let _ = state.apply(LeaderId::default(), &Entry::Report(report.clone()));
        }
        self.alone.unlogged = self.unlogged.len();
        let mut configuration = effective::configuration(&state);
        // This node may be the lost one, so it fences no other node, and its stops do not wait for fencing.
        configuration.options.fences = false;
        let mut status = effective::status(&state, false);
        for (name, node) in &mut status.nodes {
            let is_here = *name == self.node;
            (node.is_member, node.has_manager) = (is_here, is_here);
            node.join = if is_here { Join::Member } else { Join::Down };
        }
        let date = self.date;
        let mut plan = schedule(&configuration, &status, date);
        // Only demote volumes. A Secondary is harmless, and keeps replicating if only the manager's connections are
        // down.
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

    /// Passes a finished call or a tick to the self-stop executor and transition, and runs them until both are idle.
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
                    // These need the cluster log. Treat them as done; the next leader plans them again.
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

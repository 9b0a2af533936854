//! The executor of one node. It runs one operation at a time per service, repeats monitors, and keeps results until
//! they are in the log.
//!
//! ```text
//! Request ─▶ queue ─▶ running ─▶ unrecorded ─▶ (committed)              one-off operations
//!         └▶ watch ─▶ running ─▶ unrecorded, if the result has changed  recurring, `interval` after the last run ended
//!              ▲─────────┘
//! ```
//!
//! A service is *stuck* if its agent cannot be killed, for example while it waits for a hung disk. That operation
//! fails, and every further one fails immediately until the agent has exited.
//!
//! Invariants: a service runs one call at a time. Call numbers increase, and a service's results are reported one by
//! one in that order. A request runs once, however often it arrives.

mod activity;
mod recovery;
mod service;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::in_flight::{InFlight, LatestTransition};
use super::{ManagementMode, NodeOperation, NodeRequest, OperationId, OperationKey};
use crate::agents::{AgentCall, AgentResult};
use crate::configuration::Configuration;
use crate::configuration::dependencies::ResourceIndex;
use crate::state::Incarnation;
use crate::state::history::Report;
use crate::status::Timestamp;
use service::{QueuedOperation, RecurringOperation, ServiceOperations};
use shimai_model::time::Instant;

/// An input to a node's executor.
#[derive(Clone, Debug)]
pub enum Event<'a> {
    /// Time has passed.
    Tick,
    /// A leader requests an operation.
    Request(NodeRequest),
    /// The call with this number has ended.
    Ended {
        /// The number of the call.
        number: i64,
        /// The agent's result.
        answer: AgentResult,
    },
    /// This report is in the cluster log, whether or not it changed the state.
    Recorded(&'a Report),
    /// A configuration revision sets which services are unmanaged or in maintenance.
    Cares {
        /// The number of the revision.
        revision: u64,
        /// The restrictions by service. Services that are not listed are managed.
        cares: BTreeMap<String, ManagementMode>,
    },
    /// A leader begins its term, or asks what is in flight. Earlier requests are ignored from now on. A new leader gets the results
    /// that are not in the log again.
    Leader(LatestTransition),
}

/// An action that a node's executor asks its caller to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Call an agent, and kill it at its timeout. Reply with [`Event::Ended`] and the same number.
    Run {
        /// The number of the call.
        number: i64,
        /// The agent call.
        call: AgentCall,
    },
    /// Propose this report to the cluster log.
    Report(Report),
    /// Notify the leader that a request is declined and will have no result in the log.
    Decline {
        /// The id of the declined request.
        ticket: OperationId,
        /// Why it is declined.
        reason: String,
    },
}

/// The state machine that runs the agent operations of one node and reports their results.
#[derive(Clone, Debug)]
pub struct Executor {
    node: String,
    incarnation: Incarnation,
    last_call: i64,
    /// The newest known leader and its newest transition. Older requests are ignored.
    latest: LatestTransition,
    /// The steps of that transition that were already requested.
    requested_steps: BTreeSet<usize>,
    revision: u64,
    modes: BTreeMap<String, ManagementMode>,
    pauses: BTreeMap<String, Pause>,
    services: BTreeMap<String, ServiceOperations>,
}

/// An agent call that runs on this node.
#[derive(Clone, Copy, Debug)]
pub struct CallProgress<'a> {
    pub number: i64,
    pub call: &'a AgentCall,
    /// How long the call has run.
    pub age: Duration,
    /// The age at which it times out. Progress can extend that beyond the call's timeout.
    pub limit: Duration,
}

/// Which operations of a service the executor does not start for now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pause {
    /// The repetitions of recurring operations. The result of a running one is discarded.
    Monitors,
    /// Those, and the one-off operations.
    Everything,
}

/// The node-level context that the executor passes to each service.
struct NodeContext<'a> {
    node: &'a str,
    incarnation: Incarnation,
    last_call: &'a mut i64,
    now: Instant,
    date: Timestamp,
}

impl NodeContext<'_> {
    fn next_call(&mut self) -> i64 {
        *self.last_call += 1;
        *self.last_call
    }
}

impl Executor {
    /// Creates the executor of a daemon that has just started.
    #[must_use]
    pub fn new(node: String, incarnation: Incarnation) -> Self {
        Self {
            node,
            incarnation,
            last_call: 0,
            latest: Default::default(),
            requested_steps: BTreeSet::new(),
            revision: 0,
            modes: BTreeMap::new(),
            pauses: BTreeMap::new(),
            services: BTreeMap::new(),
        }
    }

    /// An idle executor for the same node that knows what this one has started, and with which parameters.
    pub(crate) fn successor(&self) -> Self {
        let services = self.services.iter().map(|(name, service)| (name.clone(), service.successor())).collect();
        Self { services, ..Self::new(self.node.clone(), self.incarnation) }
    }

    /// After a cleanup, forgets that deleted resources ran here, so that their names can be used again. `joins` is the
    /// node's join count while it is online.
    pub(crate) fn forget_deleted(&mut self, configuration: &Configuration, report: &Report, joins: Option<u64>) {
        let Report::Cleanup { service: cleaned, node } = report else { return };
        if node.as_ref().is_some_and(|node| *node != self.node) {
            return;
        }
        let resources = ResourceIndex::of(configuration);
        for (name, service) in self.services.iter_mut().filter(|(_, it)| !it.is_missing_from_log(joins)) {
            if cleaned.as_ref().is_none_or(|cleaned| cleaned == name) && resources.root(name).is_none() {
                service.forget_start();
            }
        }
    }

    /// Notes that another executor has stopped a service.
    pub(crate) fn on_stopped_elsewhere(&mut self, name: &str) {
        self.services.get_mut(name).into_iter().for_each(ServiceOperations::forget_start);
    }

    /// Reports the services that run here although they were deleted while this node was away. No plan probes a deleted
    /// service, but the scheduler stops one that has a history. The reports follow with the next event.
    pub(crate) fn report_orphans(
        &mut self,
        (now, date): (Instant, Timestamp),
        configuration: &Configuration,
        joins: u64,
    ) {
        if !self.services.values().any(|service| service.is_missing_from_log(Some(joins))) {
            return;
        }
        let resources = ResourceIndex::of(configuration);
        // The stops of orphans have no order, so a volume is reported only after its mount has stopped.
        let in_use: BTreeSet<String> =
            self.services.values().filter_map(|it| Some(it.used_volume()?.to_owned())).collect();
        let last_call = &mut self.last_call;
        let mut context = NodeContext { node: &self.node, incarnation: self.incarnation, last_call, now, date };
        for (name, service) in &mut self.services {
            let is_awaited = service.used_volume().is_none() && in_use.contains(name);
            if service.is_missing_from_log(Some(joins)) && resources.root(name).is_none() && !is_awaited {
                service.report_running(&mut context, name, joins);
            }
        }
    }

    /// Processes an event and appends the resulting actions. `date` is the wall-clock time; it is recorded in results
    /// and affects no decision.
    pub fn handle(&mut self, now: Instant, date: Timestamp, event: Event<'_>, actions: &mut Vec<Action>) {
        match event {
            Event::Tick => {}
            Event::Request(request) => self.on_request(now, date, request, actions),
            Event::Ended { number, answer: reply } => self.on_call_ended(now, date, number, reply),
            Event::Recorded(report) => self.on_recorded(report),
            Event::Cares { revision, cares: modes } => self.on_modes(revision, modes, actions),
            Event::Leader(latest) => self.follow(latest),
        }
        for (name, service) in &mut self.services {
            service.set_pause(self.pauses.get(name).copied());
            let last_call = &mut self.last_call;
            let mut context = NodeContext { node: &self.node, incarnation: self.incarnation, last_call, now, date };
            service.advance(&mut context, actions);
        }
        self.services.retain(|_, service| !service.is_empty());
    }

    /// Replaces the pauses of all services. They take effect with the next event.
    pub(crate) fn set_pauses(&mut self, pauses: BTreeMap<String, Pause>) {
        self.pauses = pauses;
    }

    /// Cancels the recurring operations of a service that was stopped outside this executor, and declines new ones until
    /// its next one-off operation. The caller must have its history cleared. Proposals reach the log in any order, so the
    /// leader may first see the cancellation alone, and ask for a monitor that would fail.
    pub(crate) fn await_probe(&mut self, name: &str) {
        let service = self.services.entry(name.to_owned()).or_default();
        service.cancel_all(&self.node);
        service.awaits_probe = true;
    }

    /// Makes the recurring operations that `matches` accepts due now.
    pub(crate) fn hasten_monitors(&mut self, now: Instant, matches: &dyn Fn(&AgentCall) -> bool) {
        self.services.values_mut().for_each(|service| service.hasten_monitors(now, matches));
    }

    /// Restarts the timeout of a running call if `may_extend` accepts the call, and returns whether it did.
    pub(crate) fn extend(&mut self, now: Instant, number: i64, may_extend: &dyn Fn(&AgentCall) -> bool) -> bool {
        self.services.values_mut().any(|service| service.extend(now, number, may_extend))
    }

    /// When the next timer is due, if any.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.services.values().filter_map(ServiceOperations::next_deadline).min()
    }

    /// The requested operations whose results are not in the log, which a new leader must wait for. First pass that
    /// leader in [`Event::Leader`], so that requests from earlier leaders are ignored.
    #[must_use]
    pub fn in_flight(&self, now: Instant) -> Vec<InFlight> {
        self.services.values().flat_map(|service| service.in_flight(now)).collect()
    }

    /// The calls that are running.
    pub(crate) fn running_calls(&self, now: Instant) -> Vec<CallProgress<'_>> {
        self.services.values().filter_map(|service| service.progress(now)).collect()
    }

    fn follow(&mut self, transition: LatestTransition) {
        if transition.leader > self.latest.leader {
            self.services.values_mut().for_each(ServiceOperations::report_again);
        }
        if transition > self.latest {
            self.latest = transition;
            self.requested_steps.clear();
        }
    }

    fn on_request(&mut self, now: Instant, date: Timestamp, request: NodeRequest, actions: &mut Vec<Action>) {
        let NodeRequest { ticket: operation_id, revision, operation } = request;
        let transition = LatestTransition { leader: operation_id.leader, number: operation_id.transition };
        self.follow(transition);
        if transition < self.latest || !self.requested_steps.insert(operation_id.step) {
            return;
        }
        let name = match &operation {
            NodeOperation::Call { call, .. } => &call.service,
            NodeOperation::Cancel(key) => &key.service,
        };
        // Local restrictions apply only to a plan from an older revision.
        let mode = if revision < self.revision { self.mode_of(name) } else { ManagementMode::Full };
        let service = self.services.entry(name.clone()).or_default();
        match operation {
            NodeOperation::Cancel(key) => service.cancel(&self.node, &key),
            NodeOperation::Call { call, .. } if !is_allowed(mode, &call) => {
                actions.push(Action::Decline { ticket: operation_id, reason: decline_reason(mode).into() });
            }
            NodeOperation::Call { call, .. } if !call.interval.is_zero() && service.awaits_probe => {
                actions.push(Action::Decline { ticket: operation_id, reason: "it was stopped without quorum".into() });
            }
            NodeOperation::Call { call, terms: result_context, delay } if !call.interval.is_zero() => {
                service.add_recurring(RecurringOperation::new(operation_id, call, result_context, now + delay));
            }
            NodeOperation::Call { call, terms: result_context, .. } => {
                let last_call = &mut self.last_call;
                let mut context = NodeContext { node: &self.node, incarnation: self.incarnation, last_call, now, date };
                let number = context.next_call();
                service.queue(context.node, QueuedOperation { number, operation_id, call, result_context, since: now });
            }
        }
    }

    fn mode_of(&self, service: &str) -> ManagementMode {
        self.modes.get(service).copied().unwrap_or_default()
    }

    fn on_call_ended(&mut self, now: Instant, date: Timestamp, number: i64, reply: AgentResult) {
        let last_call = &mut self.last_call;
        let mut context = NodeContext { node: &self.node, incarnation: self.incarnation, last_call, now, date };
        let service = self.services.values_mut().find(|service| service.runs(number));
        if let Some(service) = service {
            service.on_call_ended(&mut context, reply);
        }
    }

    fn on_recorded(&mut self, report: &Report) {
        if matches!(report, Report::Joined { node, .. } if *node == self.node) {
            // A join clears this node's status. Its monitors expect the old roles, but another node may have been
            // promoted since.
            self.services.values_mut().for_each(|service| service.cancel_all(&self.node));
        }
        let (Report::Operation { node, service, .. } | Report::Cancelled { node, service, .. }) = report else {
            return;
        };
        if let Some(service) = self.services.get_mut(service).filter(|_| *node == self.node) {
            service.on_recorded(report);
        }
    }

    /// Applies new restrictions, and declines the queued operations that they forbid.
    fn on_modes(&mut self, revision: u64, modes: BTreeMap<String, ManagementMode>, actions: &mut Vec<Action>) {
        (self.revision, self.modes) = (revision, modes);
        for (name, service) in &mut self.services {
            let mode = self.modes.get(name).copied().unwrap_or_default();
            for operation_id in service.apply_mode(&self.node, mode) {
                actions.push(Action::Decline { ticket: operation_id, reason: decline_reason(mode).into() });
            }
        }
    }

    /// Asserts the executor's invariants.
    ///
    /// # Panics
    /// If one is violated.
    pub fn check(&self) {
        let mut numbers = BTreeSet::new();
        for (name, service) in &self.services {
            service.check(name);
            let own = service.numbers();
            assert!(own.is_sorted(), "{name}: calls {own:?} are out of order");
            assert!(
                own.iter().all(|number| *number <= self.last_call),
                "{name}: a call has a number that was not issued yet"
            );
            assert!(own.into_iter().all(|number| numbers.insert(number)), "{name}: two calls have the same number");
        }
    }
}

/// Whether `mode` allows `call`.
fn is_allowed(mode: ManagementMode, call: &AgentCall) -> bool {
    let is_monitor = call.operation == "monitor";
    match mode {
        ManagementMode::Full => true,
        ManagementMode::Watched => is_monitor,
        ManagementMode::None => is_monitor && call.interval.is_zero(),
    }
}

const fn decline_reason(mode: ManagementMode) -> &'static str {
    match mode {
        ManagementMode::Full => "it is managed",
        ManagementMode::Watched => "it is not managed",
        ManagementMode::None => "it is in maintenance",
    }
}

/// The service, operation and interval of a call.
fn key(call: &AgentCall) -> OperationKey {
    OperationKey { service: call.service.clone(), operation: call.operation.clone(), interval: call.interval }
}

#[cfg(test)]
mod tests;

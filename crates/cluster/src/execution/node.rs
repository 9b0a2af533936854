//! The executor of one node. It runs one operation at a time per service, repeats monitors, and keeps results until
//! they are in the log.
//!
//! ```text
//! Demand ─▶ queue ─▶ running ─▶ unrecorded ─▶ (committed)              one-off operations
//!        └▶ watch ─▶ running ─▶ unrecorded, if the result has changed  recurring, `interval` after the last run ended
//!             ▲─────────┘
//! ```
//!
//! A service is *stuck* if its agent cannot be killed, for example while it waits for a hung disk. That operation
//! fails, and every further one fails immediately until the agent has exited.
//!
//! Invariants: a service runs one call at a time. Call numbers increase, and a service's results are reported one by
//! one in that order. A request runs once, however often it arrives.

mod activity;
mod service;

use std::collections::{BTreeMap, BTreeSet};

use super::inquiry::InFlight;
use super::{Care, Demand, Key, Ticket, Wish};
use crate::agent::{Answer, Call};
use crate::configuration::Configuration;
use crate::dependencies::Resources;
use crate::history::Report;
use crate::state::{Incarnation, LeaderId};
use crate::status::Moment;
use service::{Once, Service, Watch};
use shimai_model::time::Instant;

/// An input to a node's executor.
#[derive(Clone, Debug)]
pub enum Event<'a> {
    /// Time has passed.
    Tick,
    /// A leader requests an operation.
    Demand(Demand),
    /// The call with this number has ended.
    Ended {
        /// The number of the call.
        number: i64,
        /// The agent's result.
        answer: Answer,
    },
    /// This report is in the cluster log, whether or not it changed the state.
    Recorded(&'a Report),
    /// A configuration revision sets which services are unmanaged or in maintenance.
    Cares {
        /// The number of the revision.
        revision: u64,
        /// The restrictions by service. Services that are not listed are managed.
        cares: BTreeMap<String, Care>,
    },
    /// There is a new leader. Results that are not in the log are reported again.
    Leader(LeaderId),
}

/// An action that a node's executor asks its caller to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Call an agent, and kill it at its timeout. Reply with [`Event::Ended`] and the same number.
    Run {
        /// The number of the call.
        number: i64,
        /// The agent call.
        call: Call,
    },
    /// Propose this report to the cluster log.
    Report(Report),
    /// Notify the leader that a request is declined and will have no result in the log.
    Decline {
        /// The id of the declined request.
        ticket: Ticket,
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
    latest: (LeaderId, u64),
    /// The steps of that transition that were already requested.
    demanded: BTreeSet<usize>,
    revision: u64,
    cares: BTreeMap<String, Care>,
    services: BTreeMap<String, Service>,
}

/// The node-level context that the executor passes to each service.
struct Host<'a> {
    node: &'a str,
    incarnation: Incarnation,
    last_call: &'a mut i64,
    now: Instant,
    date: Moment,
}

impl Host<'_> {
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
            demanded: BTreeSet::new(),
            revision: 0,
            cares: BTreeMap::new(),
            services: BTreeMap::new(),
        }
    }

    /// An idle executor for the same node that knows what this one has started, and with which parameters.
    pub(crate) fn successor(&self) -> Self {
        let services = self.services.iter().map(|(name, service)| (name.clone(), service.successor())).collect();
        Self { services, ..Self::new(self.node.clone(), self.incarnation) }
    }

    /// After a cleanup, forgets that deleted resources ran here, so that their names can be used again.
    pub(crate) fn forget_deleted(&mut self, configuration: &Configuration, report: &Report) {
        let Report::Cleanup { service: cleaned, node } = report else { return };
        if node.as_ref().is_some_and(|node| *node != self.node) {
            return;
        }
        let resources = Resources::of(configuration);
        for (name, service) in &mut self.services {
            if cleaned.as_ref().is_none_or(|cleaned| cleaned == name) && resources.root(name).is_none() {
                service.forget_start();
            }
        }
    }

    /// Processes an event and appends the resulting actions. `date` is the wall-clock time; it is recorded in results
    /// and affects no decision.
    pub fn handle(&mut self, now: Instant, date: Moment, event: Event<'_>, actions: &mut Vec<Action>) {
        match event {
            Event::Tick => {}
            Event::Demand(demand) => self.on_demand(now, date, demand, actions),
            Event::Ended { number, answer } => self.on_ended(now, date, number, answer),
            Event::Recorded(report) => self.on_recorded(report),
            Event::Cares { revision, cares } => self.on_cares(revision, cares, actions),
            Event::Leader(leader) => self.on_leader(leader),
        }
        for service in self.services.values_mut() {
            let last_call = &mut self.last_call;
            let mut host = Host { node: &self.node, incarnation: self.incarnation, last_call, now, date };
            service.go_on(&mut host, actions);
        }
        self.services.retain(|_, service| !service.is_forgotten());
    }

    /// When the next timer is due, if any.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.services.values().filter_map(Service::next_deadline).min()
    }

    /// The requested operations whose results are not in the log, which a new leader must wait for. First pass that
    /// leader in [`Event::Leader`], so that requests from earlier leaders are ignored.
    #[must_use]
    pub fn in_flight(&self, now: Instant) -> Vec<InFlight> {
        self.services.values().flat_map(|service| service.in_flight(now)).collect()
    }

    fn on_leader(&mut self, leader: LeaderId) {
        if leader > self.latest.0 {
            self.latest = (leader, 0);
            self.demanded.clear();
            self.services.values_mut().for_each(Service::report_again);
        }
    }

    fn on_demand(&mut self, now: Instant, date: Moment, demand: Demand, actions: &mut Vec<Action>) {
        let Demand { ticket, revision, wish } = demand;
        let round = (ticket.leader, ticket.round);
        if round < self.latest {
            return;
        }
        if round > self.latest {
            self.on_leader(ticket.leader);
            self.latest = round;
            self.demanded.clear();
        }
        if !self.demanded.insert(ticket.step) {
            return;
        }
        let name = match &wish {
            Wish::Call { call, .. } => &call.service,
            Wish::Cancel(key) => &key.service,
        };
        // Local restrictions apply only to a plan from an older revision.
        let care = if revision < self.revision { self.care(name) } else { Care::Full };
        let service = self.services.entry(name.clone()).or_default();
        match wish {
            Wish::Cancel(key) => service.cancel(&self.node, &key),
            Wish::Call { call, .. } if !may(care, &call) => {
                actions.push(Action::Decline { ticket, reason: declined(care).into() });
            }
            Wish::Call { call, terms, delay } if !call.interval.is_zero() => {
                service.watch(Watch::new(ticket, call, terms, now + delay));
            }
            Wish::Call { call, terms, .. } => {
                let last_call = &mut self.last_call;
                let mut host = Host { node: &self.node, incarnation: self.incarnation, last_call, now, date };
                let number = host.next_call();
                service.queue(host.node, Once { number, ticket, call, terms, since: now });
            }
        }
    }

    fn care(&self, service: &str) -> Care {
        self.cares.get(service).copied().unwrap_or_default()
    }

    fn on_ended(&mut self, now: Instant, date: Moment, number: i64, answer: Answer) {
        let last_call = &mut self.last_call;
        let mut host = Host { node: &self.node, incarnation: self.incarnation, last_call, now, date };
        let service = self.services.values_mut().find(|service| service.runs(number));
        if let Some(service) = service {
            service.on_ended(&mut host, answer);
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
    fn on_cares(&mut self, revision: u64, cares: BTreeMap<String, Care>, actions: &mut Vec<Action>) {
        (self.revision, self.cares) = (revision, cares);
        for (name, service) in &mut self.services {
            let care = self.cares.get(name).copied().unwrap_or_default();
            for ticket in service.care(&self.node, care) {
                actions.push(Action::Decline { ticket, reason: declined(care).into() });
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
            assert!(own.iter().all(|number| *number <= self.last_call), "{name}: a call has a number of the future");
            assert!(own.into_iter().all(|number| numbers.insert(number)), "{name}: two calls have one number");
        }
    }
}

/// Whether the restriction `care` allows `call`.
fn may(care: Care, call: &Call) -> bool {
    let is_look = call.operation == "monitor";
    match care {
        Care::Full => true,
        Care::Watched => is_look,
        Care::None => is_look && call.interval.is_zero(),
    }
}

const fn declined(care: Care) -> &'static str {
    match care {
        Care::Full => "it is managed",
        Care::Watched => "it is not managed",
        Care::None => "it is in maintenance",
    }
}

/// The service, operation and interval of a call.
fn key(call: &Call) -> Key {
    Key { service: call.service.clone(), operation: call.operation.clone(), interval: call.interval }
}

#[cfg(test)]
mod tests;

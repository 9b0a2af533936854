//! The operations of one node: for each service one at a time, monitors again and again, and results kept until the log has them.
//!
//! ```text
//! Demand ─▶ queue ─▶ running ─▶ unrecorded ─▶ (the log has it)         what is done once
//!        └▶ watch ─▶ running ─▶ unrecorded, if the answer is a new one  what is repeated, `interval` after it has ended
//!             ▲─────────┘
//! ```
//!
//! A service whose agent cannot even be killed (it waits for a disk that does not answer) is *stuck*: its operation has failed, and
//! so has at once all that is wanted of the service until the agent is gone.
//!
//! Invariants: a service runs one call at a time, calls have growing numbers, results of a service are reported one after the other
//! in that order, and a demand is followed once, however often it comes.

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

/// What happens on a node.
#[derive(Clone, Debug)]
pub enum Event<'a> {
    /// Time has passed.
    Tick,
    /// A leader wants something.
    Demand(Demand),
    /// The call with this number has ended.
    Ended {
        /// Which.
        number: i64,
        /// What the agent said.
        answer: Answer,
    },
    /// The log has this report, whether it was news or not.
    Recorded(&'a Report),
    /// How far services may be touched, by a revision of the configuration.
    Cares {
        /// Which revision.
        revision: u64,
        /// What is missing may be touched.
        cares: BTreeMap<String, Care>,
    },
    /// There is another leader: what the log does not have is reported to it.
    Leader(LeaderId),
}

/// What is to be done on a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Call an agent, and kill it when its time is up. The end is [`Event::Ended`] with the same number.
    Run {
        /// Which call this is.
        number: i64,
        /// How.
        call: Call,
    },
    /// Propose this to the log.
    Report(Report),
    /// Tell the leader that this will not be done, and that the log will say nothing about it.
    Decline {
        /// What.
        ticket: Ticket,
        /// Why not.
        reason: String,
    },
}

/// All operations of this node.
#[derive(Clone, Debug)]
pub struct Executor {
    node: String,
    incarnation: Incarnation,
    last_call: i64,
    /// Who may demand something: the latest leader that was heard of, and its latest round.
    latest: (LeaderId, u64),
    /// The steps of that round that were demanded already.
    demanded: BTreeSet<usize>,
    revision: u64,
    cares: BTreeMap<String, Care>,
    services: BTreeMap<String, Service>,
}

/// What a service needs to know about its node.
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
    /// Of a daemon that has just started.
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

    /// Follows an event. `date` is what the calendar says: it goes into results, and decides nothing.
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

    /// When something is to be done although nothing happens.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.services.values().filter_map(Service::next_deadline).min()
    }

    /// What a new leader has to wait for: everything that was demanded, and whose result is not in the log. The leader must have
    /// been told of by [`Event::Leader`], so that nobody before it is listened to any more.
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
        // Who has planned with a later revision knows better.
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
            // What was known of this node is forgotten. Its monitors expect what was before: somebody else may have been promoted.
            self.services.values_mut().for_each(|service| service.cancel_all(&self.node));
        }
        let (Report::Operation { node, service, .. } | Report::Cancelled { node, service, .. }) = report else {
            return;
        };
        if let Some(service) = self.services.get_mut(service).filter(|_| *node == self.node) {
            service.on_recorded(report);
        }
    }

    /// What was demanded by an older plan and has not begun is not begun any more.
    fn on_cares(&mut self, revision: u64, cares: BTreeMap<String, Care>, actions: &mut Vec<Action>) {
        (self.revision, self.cares) = (revision, cares);
        for (name, service) in &mut self.services {
            let care = self.cares.get(name).copied().unwrap_or_default();
            for ticket in service.care(&self.node, care) {
                actions.push(Action::Decline { ticket, reason: declined(care).into() });
            }
        }
    }

    /// Asserts what always holds.
    ///
    /// # Panics
    /// If it does not.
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

/// Whether a service may be touched like this.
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

/// Which operation a call is.
fn key(call: &Call) -> Key {
    Key { service: call.service.clone(), operation: call.operation.clone(), interval: call.interval }
}

#[cfg(test)]
mod tests;

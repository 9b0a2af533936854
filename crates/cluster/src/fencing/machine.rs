//! The fencing state machine: stops an unreachable node, and confirms that before anything relies on it.
//!
//! ```text
//! Requested ─▶ find capable devices ─▶ level 1 ─▶ level 2 … ─▶ (pause, retry all)
//!                                         │ every device: delay, off, verify with status
//!                                         ▼
//!                                     Confirmed ─▶ on again (the result does not matter)
//! ```
//!
//! Invariants: a node is confirmed as fenced only by devices that succeeded and, if they support `status`, verified it,
//! or by an operator who typed its name. A confirmation applies to one incarnation, and is removed when a later one is
//! seen. A result that arrives after its operation has ended has no effect.
//!
//! `schedule` decides whether to fence, `manager::fencing` runs the agents, and `grants` handles two-node failover.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::call::{Answer, Call, Calls, Purpose};
use super::case::{Case, Stage};
use super::device::{Device, Verb};
use super::hosts::{HostCheck, Listing};
use super::report::{Confirmation, End, Proof, Record, Refusal, Report, VoidReason};
use super::steps::Wish;
use super::topology::Level;
use crate::state::Incarnation;
use shimai_model::time::Instant;

/// The maximum number of history records. One fencing operation makes one record, however often it is retried.
const HISTORY_MAX: usize = 100;

/// The default timeout for asking a device which nodes it can fence. It is short because another device may be ready.
const QUESTION: Duration = Duration::from_secs(20);

/// The fencing configuration: devices, levels and limits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setup {
    /// The devices in the order of the configuration.
    pub devices: Vec<Device>,
    /// The fencing topology.
    pub levels: Vec<Level>,
    /// The timeout of an action if its device sets none.
    pub timeout: Duration,
    /// The number of passes through all levels before a request fails.
    pub rounds_max: u32,
}

impl Default for Setup {
    fn default() -> Self {
        Self { devices: Vec::new(), levels: Vec::new(), timeout: Duration::from_secs(60), rounds_max: 10 }
    }
}

/// A request to fence a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The node to fence.
    pub node: String,
    /// The incarnation to fence; `None` if the node was never seen.
    pub incarnation: Option<Incarnation>,
    /// The fence action: reboot or off.
    pub wish: Wish,
    /// The requester's name.
    pub by: String,
    /// The node's attributes, for levels that target an attribute.
    pub attributes: BTreeMap<String, String>,
    /// The delay before the first fence action, so that two nodes do not fence each other.
    pub wait: Duration,
    /// Whether to retry until it succeeds or an operator intervenes, because the requester cannot continue without it.
    pub is_persistent: bool,
    /// The seed for the random part of the delays.
    pub chance: u64,
}

/// An input to the fencing state machine.
#[derive(Clone, Debug)]
pub enum Event {
    /// The devices or levels have changed.
    Configured(Setup),
    /// A node is to be fenced.
    Requested(Request),
    /// A fence agent call has finished.
    Ended {
        /// The call's ticket.
        ticket: u64,
        /// The call's result.
        answer: Answer,
    },
    /// A message from a node was received.
    Heard {
        /// The node that sent it.
        node: String,
        /// The sender's incarnation.
        incarnation: Incarnation,
    },
    /// An operator confirms that a node is off. The caller must have checked that no member is in contact with it.
    Acknowledged {
        /// The node that is confirmed as off.
        node: String,
        /// The node's latest known incarnation.
        incarnation: Option<Incarnation>,
        /// The name that the operator typed, which must match `node`.
        typed: String,
        /// The operator's name.
        by: String,
    },
    /// The request to fence a node is withdrawn.
    Withdrawn {
        /// The node that no longer needs fencing.
        node: String,
    },
    /// The time of [`Fencing::next_deadline`] has come.
    Timer,
}

/// An action that the fencing state machine asks its caller to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Run a fence agent, and return its result as an `Ended` event.
    Run(Call),
    /// Publish a result of fencing.
    Report(Report),
}

/// The fencing state machine: devices, operations in progress, confirmations and history.
#[derive(Clone, Debug, Default)]
pub struct Fencing {
    pub(super) setup: Setup,
    /// The output of each device's `list` action, by device name.
    pub(super) listings: BTreeMap<String, Listing>,
    pub(super) calls: Calls,
    /// The operations in progress, by target node.
    pub(super) cases: BTreeMap<String, Case>,
    /// The valid confirmations, by fenced node.
    pub(super) confirmations: BTreeMap<String, Confirmation>,
    pub(super) history: VecDeque<Record>,
}

impl Fencing {
    /// Processes an event and appends the resulting actions.
    pub fn handle(&mut self, now: Instant, event: Event, actions: &mut Vec<Action>) {
        match event {
            Event::Configured(setup) => self.on_configured(setup),
            Event::Requested(request) => self.on_requested(now, request, actions),
            Event::Ended { ticket, answer } => self.on_ended(now, ticket, answer, actions),
            Event::Heard { node, incarnation } => self.on_heard(now, &node, incarnation, actions),
            Event::Acknowledged { node, incarnation, typed, by } => {
                self.on_acknowledged(now, node, incarnation, typed, by, actions);
            }
            Event::Withdrawn { node } => self.on_withdrawn(now, node, actions),
            Event::Timer => self.on_timer(now, actions),
        }
        actions.extend(self.calls.due(now).into_iter().map(Action::Run));
    }

    /// When [`Event::Timer`] is due.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.cases.values().filter_map(Case::deadline).chain(self.calls.next_deadline()).min()
    }

    /// The confirmation that `node` is fenced, if any. In a two-node failover, the survivor must check `ends_the_run`
    /// before it continues.
    #[must_use]
    pub fn confirmation(&self, node: &str) -> Option<&Confirmation> {
        self.confirmations.get(node)
    }

    /// The devices in the order of the configuration.
    #[must_use]
    pub fn devices(&self) -> &[Device] {
        &self.setup.devices
    }

    /// The devices that fence a node, level by level, without querying them. Devices that check by `status` are assumed
    /// to be capable.
    #[must_use]
    pub fn levels_of(&self, node: &str, attributes: &BTreeMap<String, String>) -> Vec<Vec<String>> {
        let asked = self.setup.devices.iter().filter(|device| device.host_check() == HostCheck::Status);
        self.ways(node, attributes, &asked.map(|device| device.name.clone()).collect())
    }

    /// Whether a fencing operation on `node` is in progress.
    #[must_use]
    pub fn is_busy_with(&self, node: &str) -> bool {
        self.cases.contains_key(node)
    }

    /// Whether some level for `node` has a verifiable power fence device. Without one, two-node failover needs an
    /// operator.
    #[must_use]
    pub fn can_end_run(&self, node: &str, attributes: &BTreeMap<String, String>) -> bool {
        self.levels_of(node, attributes).iter().any(|devices| self.ends_the_run(devices))
    }

    /// Whether any of the named devices cuts the power and can verify that.
    #[must_use]
    pub fn ends_the_run(&self, devices: &[String]) -> bool {
        devices.iter().filter_map(|name| self.device(name)).any(Device::ends_the_run)
    }

    /// Asserts the invariants.
    pub fn check(&self) {
        self.calls.check();
        for (node, case) in &self.cases {
            assert!(
                case.tickets().all(|ticket| self.calls.is_open(ticket)),
                "{node} waits for an answer that will not come"
            );
            let has_future = case.deadline().is_some() || case.tickets().next().is_some();
            assert!(has_future, "{node} is forgotten: {case:?}");
        }
    }

    pub(super) fn device(&self, name: &str) -> Option<&Device> {
        self.setup.devices.iter().find(|device| device.name == name)
    }

    fn on_configured(&mut self, setup: Setup) {
        self.setup = setup;
        let devices = &self.setup.devices;
        self.listings.retain(|name, _| devices.iter().any(|device| device.name == *name));
        // Query in advance, because there may be no time when a node must be fenced.
        for device in devices.iter().filter(|device| device.host_check() == HostCheck::DynamicList) {
            let timeout = device.timeout(Verb::List, QUESTION);
            self.calls.add(device, Verb::List, None, None, timeout, Purpose::List);
        }
    }

    fn on_requested(&mut self, now: Instant, request: Request, actions: &mut Vec<Action>) {
        let mut end = None;
        if let Some(case) = self.cases.get_mut(&request.node).filter(|case| !case.is_confirmed()) {
            let refuse = |refusal| Action::Report(Report::Refused { node: request.node.clone(), refusal });
            let is_same = request.incarnation.is_none() || request.incarnation == case.request.incarnation;
            match (request.incarnation, case.request.incarnation) {
                (Some(asked), Some(fenced)) if asked.counter < fenced.counter => {
                    return actions.push(refuse(Refusal::OldStart(fenced)));
                }
                _ if is_same => return case.join(request),
                (Some(later), _) => end = Some(End::Void(VoidReason::StartedAgain(later))),
                _ => {}
            }
        }
        self.close(now, &request.node, end);
        let node = request.node.clone();
        self.cases.insert(node.clone(), Case::new(now, request));
        self.begin_round(now, &node, actions);
    }

    fn on_heard(&mut self, now: Instant, node: &str, incarnation: Incarnation, actions: &mut Vec<Action>) {
        let is_later = |known: Option<Incarnation>| {
            known.is_none_or(|known| known != incarnation && known.counter <= incarnation.counter)
        };
        if self.confirmations.get(node).is_some_and(|known| is_later(known.incarnation)) {
            self.confirmations.remove(node);
        }
        let Some(case) = self.cases.get_mut(node) else { return };
        if !case.is_confirmed() && is_later(case.request.incarnation) {
            let reason = VoidReason::StartedAgain(incarnation);
            actions.push(Action::Report(Report::Void { node: node.to_owned(), reason }));
            case.end = Some(End::Void(reason));
            self.calls.forget(node);
            // Switch on what was already switched off, because the node needs both of its power supplies.
            self.begin_return(now, node);
        }
    }

    fn on_acknowledged(
        &mut self,
        now: Instant,
        node: String,
        incarnation: Option<Incarnation>,
        typed: String,
        by: String,
        actions: &mut Vec<Action>,
    ) {
        if typed != node {
            return actions.push(Action::Report(Report::Refused { node, refusal: Refusal::Name(typed) }));
        }
        let case = self.cases.get(&node);
        let (incarnation, asked) = case.map_or((incarnation, now), |case| (case.request.incarnation, case.begun));
        let proof = Proof::Operator(by.clone());
        if case.is_none() {
            let (verb, begun, took, tries) = (Verb::Off, now, Duration::ZERO, Vec::new());
            let (by, end) = (vec![by], End::Confirmed(proof.clone()));
            self.remember(Record { node: node.clone(), incarnation, verb, by, begun, took, end, tries });
        } else {
            self.close(now, &node, Some(End::Confirmed(proof.clone())));
        }
        self.confirm(Confirmation { node, incarnation, ends_the_run: true, proof, asked }, actions);
    }

    fn on_withdrawn(&mut self, now: Instant, node: String, actions: &mut Vec<Action>) {
        let Some(case) = self.cases.get_mut(&node) else { return };
        case.is_withdrawn = true;
        let report = match case.has_shot && !matches!(case.stage, Stage::Resting { .. }) {
            true => Report::Refused { node, refusal: Refusal::TooLate },
            false => {
                self.close(now, &node, Some(End::Void(VoidReason::Withdrawn)));
                Report::Void { node, reason: VoidReason::Withdrawn }
            }
        };
        actions.push(Action::Report(report));
    }

    fn on_ended(&mut self, now: Instant, ticket: u64, answer: Answer, actions: &mut Vec<Action>) {
        let Some((open, took)) = self.calls.end(now, ticket) else { return };
        match open.purpose {
            Purpose::List => self.on_listed(&open.call.device, &answer),
            Purpose::Ask(node) => {
                if open.call.verb == Verb::List {
                    self.on_listed(&open.call.device, &answer);
                }
                self.on_known(now, &node, &open.call, &answer, actions);
            }
            Purpose::Step(node) => self.on_step_ended(now, &node, &open.call, answer, took, actions),
        }
    }

    fn on_listed(&mut self, device: &str, answer: &Answer) {
        // If the query failed, keep the old list.
        if let Answer::Ended { code: 0, output, .. } = answer {
            self.listings.insert(device.to_owned(), Listing::read(output));
        }
    }

    fn on_timer(&mut self, now: Instant, actions: &mut Vec<Action>) {
        for ticket in self.calls.overdue(now) {
            self.on_ended(now, ticket, Answer::Failed("the result is unknown".into()), actions);
        }
        let is_due = |case: &Case| case.deadline().is_some_and(|deadline| deadline <= now);
        let due: Vec<String> =
            self.cases.iter().filter(|(_, case)| is_due(case)).map(|(node, _)| node.clone()).collect();
        for node in due {
            match self.cases[&node].stage {
                Stage::Resting { .. } => self.begin_round(now, &node, actions),
                _ => self.go_on(now, &node, actions),
            }
        }
    }

    /// Records and reports that a node is fenced.
    pub(super) fn confirm(&mut self, confirmation: Confirmation, actions: &mut Vec<Action>) {
        self.confirmations.insert(confirmation.node.clone(), confirmation.clone());
        actions.push(Action::Report(Report::Confirmed(confirmation)));
    }

    /// Ends the operation on a node and adds it to the history. Running calls continue, but their results are ignored.
    pub(super) fn close(&mut self, now: Instant, node: &str, end: Option<End>) {
        self.calls.forget(node);
        if let Some(record) = self.cases.remove(node).and_then(|case| case.into_record(now, end)) {
            self.remember(record);
        }
    }

    fn remember(&mut self, record: Record) {
        self.history.push_back(record);
        if self.history.len() > HISTORY_MAX {
            self.history.pop_front();
        }
    }

    /// Queries the devices that are not yet known to be able to fence `node`, and returns the tickets of those calls.
    pub(super) fn ask_about(&mut self, node: &str) -> BTreeSet<u64> {
        let mut tickets = BTreeSet::new();
        for device in &self.setup.devices {
            let listing = self.listings.get(&device.name);
            let verb = match device.host_check() {
                HostCheck::DynamicList if !listing.is_some_and(|it| device.hosts.is_listed(node, it)) => Verb::List,
                HostCheck::Status => Verb::Status,
                _ => continue,
            };
            let (timeout, target) = (device.timeout(verb, QUESTION), (verb == Verb::Status).then_some(node));
            let purpose = Purpose::Ask(node.to_owned());
            tickets.insert(self.calls.add(device, verb, target, listing, timeout, purpose));
        }
        tickets
    }
}

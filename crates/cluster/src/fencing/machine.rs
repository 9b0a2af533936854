//! Fencing: a node that nobody can ask any more is made to do nothing, and that is known before anybody builds on it.
//!
//! ```text
//! Requested ─▶ devices are asked whom they know ─▶ level 1 ─▶ level 2 … ─▶ (pause, all again)
//!                                                    │ every device: wait, off, "are you off?"
//!                                                    ▼
//!                                                Confirmed ─▶ on again, whatever comes of that
//! ```
//!
//! Invariants: a node is confirmed only by devices that have done what they were told and, where they can be asked, say so
//! afterwards, or by an operator who has typed its name; a confirmation is about one start of a node and is gone when a later one
//! is heard; an answer that comes for a request that has ended changes nothing.
//!
//! Not here: whether a node must be fenced (`schedule`), running agents (`manager::fencing`), what a pair makes of it (`grants`).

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

/// Records that are kept. A node that cannot be fenced makes one, however often it is tried.
const HISTORY_MAX: usize = 100;

/// How long a device may think about whom it can fence: another one may be ready.
const QUESTION: Duration = Duration::from_secs(20);

/// What is there to fence with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setup {
    /// The devices in the order of the configuration.
    pub devices: Vec<Device>,
    /// In which order they are used.
    pub levels: Vec<Level>,
    /// How long an action may take if its device says nothing else.
    pub timeout: Duration,
    /// How often everything is tried before who has asked is told that it cannot be done.
    pub rounds_max: u32,
}

impl Default for Setup {
    fn default() -> Self {
        Self { devices: Vec::new(), levels: Vec::new(), timeout: Duration::from_secs(60), rounds_max: 10 }
    }
}

/// A node is to be fenced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// Which.
    pub node: String,
    /// Which start of it; `None`: it was never seen.
    pub incarnation: Option<Incarnation>,
    /// What is wanted.
    pub wish: Wish,
    /// Who wants it.
    pub by: String,
    /// What is said about the node, for levels that look at that.
    pub attributes: BTreeMap<String, String>,
    /// How long to wait before the first shot, so that two nodes do not kill each other.
    pub wait: Duration,
    /// Whether it is tried until it works or an operator ends it: who waits for it can do nothing else.
    pub is_persistent: bool,
    /// A random number, for the part of the delays that is left to chance.
    pub chance: u64,
}

/// What can happen.
#[derive(Clone, Debug)]
pub enum Event {
    /// There are other devices or levels.
    Configured(Setup),
    /// A node is to be fenced.
    Requested(Request),
    /// An agent has answered.
    Ended {
        /// The call's ticket.
        ticket: u64,
        /// What came of it.
        answer: Answer,
    },
    /// A node speaks, in this start of it.
    Heard {
        /// Which.
        node: String,
        /// Which start.
        incarnation: Incarnation,
    },
    /// An operator says that a node is off. (The caller has made sure that nobody hears it.)
    Acknowledged {
        /// Which.
        node: String,
        /// Its latest start that is known.
        incarnation: Option<Incarnation>,
        /// What the operator has typed: its name.
        typed: String,
        /// Who.
        by: String,
    },
    /// The node need not be fenced after all.
    Withdrawn {
        /// Which.
        node: String,
    },
    /// The time of [`Fencing::next_deadline`] has come.
    Timer,
}

/// What is to be done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Run an agent, and bring its answer back.
    Run(Call),
    /// Tell it.
    Report(Report),
}

/// All that is known and done about fencing.
#[derive(Clone, Debug, Default)]
pub struct Fencing {
    pub(super) setup: Setup,
    /// What agents have listed, by the name of the device.
    pub(super) listings: BTreeMap<String, Listing>,
    pub(super) calls: Calls,
    /// By the name of the node.
    pub(super) cases: BTreeMap<String, Case>,
    /// By the name of the node.
    pub(super) confirmations: BTreeMap<String, Confirmation>,
    pub(super) history: VecDeque<Record>,
}

impl Fencing {
    /// Follows an event.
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

    /// What is known to be done for; a pair's survivor looks at `ends_the_run` before it goes on alone.
    #[must_use]
    pub fn confirmation(&self, node: &str) -> Option<&Confirmation> {
        self.confirmations.get(node)
    }

    /// The devices in the order of the configuration.
    #[must_use]
    pub fn devices(&self) -> &[Device] {
        &self.setup.devices
    }

    /// The devices that fence a node, level by level, as far as that is known without asking.
    #[must_use]
    pub fn levels_of(&self, node: &str, attributes: &BTreeMap<String, String>) -> Vec<Vec<String>> {
        let asked = self.setup.devices.iter().filter(|device| device.host_check() == HostCheck::Status);
        self.ways(node, attributes, &asked.map(|device| device.name.clone()).collect())
    }

    /// Whether a node is being fenced, or let in.
    #[must_use]
    pub fn is_busy_with(&self, node: &str) -> bool {
        self.cases.contains_key(node)
    }

    /// Whether there is a way to fence the node that ends its run for certain: without one, a pair fails over by hand only.
    #[must_use]
    pub fn can_end_run(&self, node: &str, attributes: &BTreeMap<String, String>) -> bool {
        self.levels_of(node, attributes).iter().any(|devices| self.ends_the_run(devices))
    }

    /// Whether devices that succeed together end a node's run for certain.
    #[must_use]
    pub fn ends_the_run(&self, devices: &[String]) -> bool {
        devices.iter().filter_map(|name| self.device(name)).any(Device::ends_the_run)
    }

    /// Asserts what always holds.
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
        // Asked while all is well: in need there may be no time for it.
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
            // What was switched off goes on again: the node needs both its power supplies.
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
        // An old list is better than none.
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

    /// A node does nothing any more.
    pub(super) fn confirm(&mut self, confirmation: Confirmation, actions: &mut Vec<Action>) {
        self.confirmations.insert(confirmation.node.clone(), confirmation.clone());
        actions.push(Action::Report(Report::Confirmed(confirmation)));
    }

    /// Nothing more is done about a node. Calls that run are not taken back; what they answer is not heard.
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

    /// Asks devices about a node that do not know whom they can fence.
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

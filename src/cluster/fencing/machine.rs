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

use super::call::{CallPurpose, CallQueue, FenceCall, FenceResult};
use super::device::{FenceDevice, FenceVerb};
use super::hosts::{HostCheck, PlugList};
use super::operation::{FenceOperation, OperationStage};
use super::report::{
    Confirmation, ConfirmationSource, FenceOutcome, FenceRecord, FenceRefusal, FenceReport, VoidReason,
};
use super::steps::FenceAction;
use crate::configuration::topology::FencingLevel;
use shimai_model::member::Incarnation;
use shimai_model::time::Instant;

/// The maximum number of history records. One fencing operation makes one record, however often it is retried.
const HISTORY_MAX: usize = 100;

/// The default timeout for asking a device which nodes it can fence. It is short because another device may be ready.
const QUERY_TIMEOUT_DEFAULT: Duration = Duration::from_secs(20);

/// The fencing configuration: devices, levels and limits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FencingSettings {
    /// The devices in the order of the configuration.
    pub devices: Vec<FenceDevice>,
    /// The fencing topology.
    pub levels: Vec<FencingLevel>,
    /// The timeout of an action if its device sets none.
    pub timeout: Duration,
    /// The number of passes through all levels before a request fails.
    pub rounds_max: u32,
}

impl Default for FencingSettings {
    fn default() -> Self {
        Self { devices: Vec::new(), levels: Vec::new(), timeout: Duration::from_secs(60), rounds_max: 10 }
    }
}

/// A request to fence a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FenceRequest {
    /// The node to fence.
    pub node: String,
    /// The incarnation to fence; `None` if the node was never seen.
    pub incarnation: Option<Incarnation>,
    /// The fence action: reboot or off.
    pub action: FenceAction,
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
    Configured(FencingSettings),
    /// A node is to be fenced.
    Requested(FenceRequest),
    /// A fence agent call has finished.
    Ended {
        /// The id of the fence agent call that has ended.
        ticket: u64,
        /// The call's result.
        answer: FenceResult,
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
    /// The time of [`Fencer::next_deadline`] has come.
    Timer,
}

/// An action that the fencing state machine asks its caller to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Run a fence agent, and return its result as an `Ended` event.
    Run(FenceCall),
    /// Publish a result of fencing.
    Report(FenceReport),
}

/// The fencing state machine: devices, operations in progress, confirmations and history.
#[derive(Clone, Debug, Default)]
pub struct Fencer {
    pub(super) settings: FencingSettings,
    /// The output of each device's `list` action, by device name.
    pub(super) listings: BTreeMap<String, PlugList>,
    pub(super) calls: CallQueue,
    /// The operations in progress, by target node.
    pub(super) operations: BTreeMap<String, FenceOperation>,
    /// The valid confirmations, by fenced node.
    pub(super) confirmations: BTreeMap<String, Confirmation>,
    pub(super) history: VecDeque<FenceRecord>,
    /// See [`Fencer::set_race_delay`].
    pub(super) race_delay: Duration,
}

impl Fencer {
    /// Processes an event and appends the resulting actions.
    pub fn handle(&mut self, now: Instant, event: Event, actions: &mut Vec<Action>) {
        match event {
            Event::Configured(settings) => self.on_configured(settings),
            Event::Requested(request) => self.on_requested(now, request, actions),
            Event::Ended { ticket, answer: result } => self.on_call_ended(now, ticket, result, actions),
            Event::Heard { node, incarnation } => self.on_contact(now, &node, incarnation, actions),
            Event::Acknowledged { node, incarnation, typed, by } => {
                self.on_acknowledged(now, node, incarnation, typed, by, actions);
            }
            Event::Withdrawn { node } => self.on_withdrawn(now, node, actions),
            Event::Timer => self.on_timer(now, actions),
        }
        actions.extend(self.calls.start_due(now).into_iter().map(Action::Run));
    }

    /// Makes persistent requests leave a head start of up to `delay` to a target that may be fencing this node.
    ///
    /// A delay before the request is not sufficient: if the devices are unreachable for longer, both nodes' agents act
    /// when the network returns. So each level first queries its power devices, and waits after they have replied.
    pub const fn set_race_delay(&mut self, delay: Duration) {
        self.race_delay = delay;
    }

    /// When [`Event::Timer`] is due.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.operations.values().filter_map(FenceOperation::deadline).chain(self.calls.next_deadline()).min()
    }

    /// The confirmation that `node` is fenced, if any. In a two-node failover, the survivor must check `ends_the_run`
    /// before it continues.
    #[must_use]
    pub fn confirmation(&self, node: &str) -> Option<&Confirmation> {
        self.confirmations.get(node)
    }

    /// The devices in the order of the configuration.
    #[must_use]
    pub fn devices(&self) -> &[FenceDevice] {
        &self.settings.devices
    }

    /// The devices that fence a node, level by level, without querying them. Devices that check by `status` are assumed
    /// to be capable.
    #[must_use]
    pub fn levels_of(&self, node: &str, attributes: &BTreeMap<String, String>) -> Vec<Vec<String>> {
        let queried = self.settings.devices.iter().filter(|device| device.host_check() == HostCheck::Status);
        self.devices_by_level(node, attributes, &queried.map(|device| device.name.clone()).collect())
    }

    /// Whether a fencing operation on `node` is in progress.
    #[must_use]
    pub fn is_busy_with(&self, node: &str) -> bool {
        self.operations.contains_key(node)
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
        devices.iter().filter_map(|name| self.device(name)).any(FenceDevice::ends_the_run)
    }

    /// Asserts the invariants.
    pub fn check(&self) {
        self.calls.check();
        for (node, operation) in &self.operations {
            assert!(
                operation.tickets().all(|ticket| self.calls.is_pending(ticket)),
                "the fencing of {node} waits for a call that is not pending"
            );
            let has_future = operation.deadline().is_some() || operation.tickets().next().is_some();
            assert!(has_future, "the fencing of {node} has no pending call or timer: {operation:?}");
        }
    }

    pub(super) fn device(&self, name: &str) -> Option<&FenceDevice> {
        self.settings.devices.iter().find(|device| device.name == name)
    }

    fn on_configured(&mut self, settings: FencingSettings) {
        self.settings = settings;
        let devices = &self.settings.devices;
        self.listings.retain(|name, _| devices.iter().any(|device| device.name == *name));
        // Query in advance, because there may be no time when a node must be fenced.
        for device in devices.iter().filter(|device| device.host_check() == HostCheck::DynamicList) {
            let timeout = device.timeout(FenceVerb::List, QUERY_TIMEOUT_DEFAULT);
            self.calls.add(device, FenceVerb::List, None, None, timeout, CallPurpose::List);
        }
    }

    fn on_requested(&mut self, now: Instant, request: FenceRequest, actions: &mut Vec<Action>) {
        let mut end = None;
        if let Some(operation) = self.operations.get_mut(&request.node).filter(|operation| !operation.is_confirmed()) {
            let refuse = |refusal| Action::Report(FenceReport::Refused { node: request.node.clone(), refusal });
            let is_same = request.incarnation.is_none() || request.incarnation == operation.request.incarnation;
            match (request.incarnation, operation.request.incarnation) {
                (Some(queried), Some(fenced)) if queried.counter < fenced.counter => {
                    return actions.push(refuse(FenceRefusal::OldStart(fenced)));
                }
                _ if is_same => return operation.merge(request),
                (Some(later), _) => end = Some(FenceOutcome::Void(VoidReason::StartedAgain(later))),
                _ => {}
            }
        }
        self.finish_operation(now, &request.node, end);
        let node = request.node.clone();
        self.operations.insert(node.clone(), FenceOperation::new(now, request));
        self.begin_pass(now, &node, actions);
    }

    fn on_contact(&mut self, now: Instant, node: &str, incarnation: Incarnation, actions: &mut Vec<Action>) {
        let is_later = |known: Option<Incarnation>| {
            known.is_none_or(|known| known != incarnation && known.counter <= incarnation.counter)
        };
        if self.confirmations.get(node).is_some_and(|known| is_later(known.incarnation)) {
            self.confirmations.remove(node);
        }
        let Some(operation) = self.operations.get_mut(node) else { return };
        if !operation.is_confirmed() && is_later(operation.request.incarnation) {
            let reason = VoidReason::StartedAgain(incarnation);
            actions.push(Action::Report(FenceReport::Void { node: node.to_owned(), reason }));
            operation.end = Some(FenceOutcome::Void(reason));
            self.calls.cancel_queued(node);
            // Switch on what was already switched off, because the node needs both of its power supplies.
            self.begin_power_on(now, node);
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
            return actions.push(Action::Report(FenceReport::Refused { node, refusal: FenceRefusal::Name(typed) }));
        }
        let operation = self.operations.get(&node);
        let (incarnation, queried) =
            operation.map_or((incarnation, now), |operation| (operation.request.incarnation, operation.started_at));
        let proof = ConfirmationSource::Operator(by.clone());
        if operation.is_none() {
            let verb = FenceVerb::Off;
            let started_at = now;
            let took = Duration::ZERO;
            let attempts = Vec::new();
            let by = vec![by];
            let end = FenceOutcome::Confirmed(proof.clone());
            self.add_to_history(FenceRecord {
                node: node.clone(),
                incarnation,
                verb,
                by,
                begun: started_at,
                took,
                end,
                tries: attempts,
            });
        } else {
            self.finish_operation(now, &node, Some(FenceOutcome::Confirmed(proof.clone())));
        }
        self.confirm(Confirmation { node, incarnation, ends_the_run: true, proof, asked: queried }, actions);
    }

    fn on_withdrawn(&mut self, now: Instant, node: String, actions: &mut Vec<Action>) {
        let Some(operation) = self.operations.get_mut(&node) else { return };
        operation.is_withdrawn = true;
        let report = match operation.has_issued_action && !matches!(operation.stage, OperationStage::Backoff { .. }) {
            true => FenceReport::Refused { node, refusal: FenceRefusal::TooLate },
            false => {
                self.finish_operation(now, &node, Some(FenceOutcome::Void(VoidReason::Withdrawn)));
                FenceReport::Void { node, reason: VoidReason::Withdrawn }
            }
        };
        actions.push(Action::Report(report));
    }

    fn on_call_ended(&mut self, now: Instant, ticket: u64, result: FenceResult, actions: &mut Vec<Action>) {
        let Some((pending, took)) = self.calls.end(now, ticket) else { return };
        match pending.purpose {
            CallPurpose::List => self.on_listed(&pending.call.device, &result),
            CallPurpose::CheckTarget(node) => {
                if pending.call.verb == FenceVerb::List {
                    self.on_listed(&pending.call.device, &result);
                }
                self.on_target_checked(now, &node, &pending.call, &result, actions);
            }
            CallPurpose::Step(node) => self.on_step_ended(now, &node, &pending.call, result, took, actions),
        }
    }

    fn on_listed(&mut self, device: &str, result: &FenceResult) {
        // If the query failed, keep the old list.
        if let FenceResult::Ended { code: 0, output, .. } = result {
            self.listings.insert(device.to_owned(), PlugList::read(output));
        }
    }

    fn on_timer(&mut self, now: Instant, actions: &mut Vec<Action>) {
        for ticket in self.calls.overdue(now) {
            self.on_call_ended(now, ticket, FenceResult::Failed("the result is unknown".into()), actions);
        }
        let is_due = |operation: &FenceOperation| operation.deadline().is_some_and(|deadline| deadline <= now);
        let due: Vec<String> =
            self.operations.iter().filter(|(_, operation)| is_due(operation)).map(|(node, _)| node.clone()).collect();
        for node in due {
            match self.operations[&node].stage {
                OperationStage::Backoff { .. } => self.begin_pass(now, &node, actions),
                _ => self.queue_step_call(now, &node, actions),
            }
        }
    }

    /// Records and reports that a node is fenced.
    pub(super) fn confirm(&mut self, confirmation: Confirmation, actions: &mut Vec<Action>) {
        self.confirmations.insert(confirmation.node.clone(), confirmation.clone());
        actions.push(Action::Report(FenceReport::Confirmed(confirmation)));
    }

    /// Ends the operation on a node and adds it to the history. Running calls continue, but their results are ignored.
    pub(super) fn finish_operation(&mut self, now: Instant, node: &str, end: Option<FenceOutcome>) {
        self.calls.cancel_queued(node);
        if let Some(record) = self.operations.remove(node).and_then(|operation| operation.into_record(now, end)) {
            self.add_to_history(record);
        }
    }

    fn add_to_history(&mut self, record: FenceRecord) {
        self.history.push_back(record);
        if self.history.len() > HISTORY_MAX {
            self.history.pop_front();
        }
    }

    /// Queries the devices that are not yet known to be able to fence `node`, and returns the tickets of those calls.
    pub(super) fn query_devices(&mut self, node: &str) -> BTreeSet<u64> {
        let mut tickets = BTreeSet::new();
        for device in &self.settings.devices {
            let listing = self.listings.get(&device.name);
            let verb = match device.host_check() {
                HostCheck::DynamicList if !listing.is_some_and(|it| device.hosts.is_listed(node, it)) => {
                    FenceVerb::List
                }
                HostCheck::Status => FenceVerb::Status,
                _ => continue,
            };
            let timeout = device.timeout(verb, QUERY_TIMEOUT_DEFAULT);
            let target = (verb == FenceVerb::Status).then_some(node);
            let purpose = CallPurpose::CheckTarget(node.to_owned());
            tickets.insert(self.calls.add(device, verb, target, listing, timeout, purpose));
        }
        tickets
    }
}

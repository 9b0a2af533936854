//! The production fencing state machine of one daemon, with a power switch for all hosts. Both the cluster simulation and
//! the multi-copy simulation use it.

use std::collections::BTreeMap;
use std::time::Duration;

use shimai_cluster::controller::{self, DeclinedStep};
use shimai_cluster::execution::OperationId;
use shimai_cluster::fencing::call::FenceCall;
use shimai_cluster::fencing::device::FenceDevice;
use shimai_cluster::fencing::machine::{Action, Event, FenceRequest, Fencer, FencingSettings};
use shimai_cluster::fencing::metadata::{FenceMetadata, SupportedAction};
use shimai_cluster::fencing::report::{Confirmation, FenceReport};
use shimai_cluster::fencing::steps::FenceAction;
use shimai_cluster::state::Incarnation;
use shimai_model::time::Instant;

/// A daemon's fencing state.
pub(crate) struct Power {
    own_node: &'static str,
    machine: Fencer,
    /// The operation ID of the plan's pending fence action, by node.
    fenced: BTreeMap<String, OperationId>,
}

/// What the simulated daemon must do for the fencing state machine.
pub(crate) enum PowerAction {
    Call(Box<FenceCall>),
    Confirmed(Confirmation),
    /// The fencing of this node has ended without a confirmation.
    Failed(String),
}

impl Power {
    pub(crate) fn new(now: Instant, own_node: &'static str, nodes: &[&str]) -> Self {
        let hosts = [("pcmk_host_list".to_owned(), nodes.join(","))].into();
        let actions = ["on", "off", "status"]
            .map(|name| SupportedAction { name: name.into(), ..SupportedAction::default() })
            .into();
        let device = FenceDevice::read("switch", "fence_ipmilan", &hosts).expect("the device's parameters are valid");
        let devices =
            vec![FenceDevice { metadata: Some(FenceMetadata { actions, ..FenceMetadata::default() }), ..device }];
        let mut power = Self { own_node, machine: Fencer::default(), fenced: BTreeMap::new() };
        power.handle(now, Event::Configured(FencingSettings { devices, ..FencingSettings::default() }));
        power
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.machine.next_deadline()
    }

    /// Notes a plan's fence action, and returns the event that reboots the node.
    pub(crate) fn request(
        &mut self,
        (node, incarnation): (String, Option<Incarnation>),
        wait: Duration,
        ticket: OperationId,
        chance: u64,
    ) -> Event {
        self.fenced.insert(node.clone(), ticket);
        let (wish, by, attributes) = (FenceAction::Reboot, self.own_node.into(), BTreeMap::new());
        Event::Requested(FenceRequest { node, incarnation, wish, by, attributes, wait, is_persistent: false, chance })
    }

    /// The events that withdraw all pending fence actions.
    pub(crate) fn withdrawals(&self) -> Vec<Event> {
        self.fenced.keys().map(|node| Event::Withdrawn { node: node.clone() }).collect()
    }

    /// Ends the pending fence action for a node, and returns the event for the controller.
    pub(crate) fn decline(&mut self, node: &str) -> Option<controller::Event<'static>> {
        let ticket = self.fenced.remove(node)?;
        Some(controller::Event::Declined(DeclinedStep { ticket, reason: "it is not fenced for this plan".into() }))
    }

    pub(crate) fn handle(&mut self, now: Instant, event: Event) -> Vec<PowerAction> {
        let mut actions = Vec::new();
        self.machine.handle(now, event, &mut actions);
        self.machine.check();
        let convert = |action| match action {
            Action::Run(call) => Some(PowerAction::Call(Box::new(call))),
            Action::Report(FenceReport::Confirmed(confirmation)) => Some(PowerAction::Confirmed(confirmation)),
            Action::Report(FenceReport::Failed(failure)) if failure.is_final => Some(PowerAction::Failed(failure.node)),
            Action::Report(FenceReport::Void { node, .. } | FenceReport::Refused { node, .. }) => {
                Some(PowerAction::Failed(node))
            }
            Action::Report(_) => None,
        };
        actions.into_iter().filter_map(convert).collect()
    }
}

//! The production fencing state machine of one daemon, with a power switch for all hosts.

use std::collections::BTreeMap;
use std::time::Duration;

use shimai_cluster::controller::{self, DeclinedStep};
use shimai_cluster::execution::OperationId;
use shimai_cluster::fencing::device::FenceDevice;
use shimai_cluster::fencing::machine::{Action, Event, FenceRequest, Fencer, FencingSettings};
use shimai_cluster::fencing::metadata::{FenceMetadata, SupportedAction};
use shimai_cluster::fencing::report::FenceReport;
use shimai_cluster::fencing::steps::FenceAction;
use shimai_cluster::state::Entry;
use shimai_cluster::state::history::Report;
use shimai_model::time::Instant;

use super::{Environment, Member, date};

/// A daemon's fencing state.
pub(super) struct Fencing {
    machine: Fencer,
    /// The operation ID of the plan's pending fence action, by node.
    fenced: BTreeMap<String, OperationId>,
}

impl Fencing {
    pub(super) fn new(now: Instant, nodes: &[&str]) -> Self {
        let hosts = [("pcmk_host_list".to_owned(), nodes.join(","))].into();
        let actions = ["on", "off", "status"]
            .map(|name| SupportedAction { name: name.into(), ..SupportedAction::default() })
            .into();
        let device = FenceDevice::read("switch", "fence_ipmilan", &hosts).expect("the device's parameters are valid");
        let devices =
            vec![FenceDevice { metadata: Some(FenceMetadata { actions, ..FenceMetadata::default() }), ..device }];
        let mut machine = Fencer::default();
        let settings = FencingSettings { devices, ..FencingSettings::default() };
        machine.handle(now, Event::Configured(settings), &mut Vec::new());
        Self { machine, fenced: BTreeMap::new() }
    }
}

impl<S: Environment> Member<S> {
    pub(crate) fn fencing_deadline(&self) -> Option<Instant> {
        self.fencing.machine.next_deadline()
    }

    /// Reboots a node for a plan.
    pub(super) fn fence(&mut self, sim: &mut S, node: String, wait: Duration, ticket: OperationId) {
        self.fencing.fenced.insert(node.clone(), ticket);
        let incarnation = self.state.start_of(&node);
        let chance = sim.rng().next();
        let action = FenceAction::Reboot;
        let by = sim.names()[self.host].into();
        let attributes = BTreeMap::new();
        let request = FenceRequest { node, incarnation, action, by, attributes, wait, is_persistent: false, chance };
        self.notify_fencing(sim, Event::Requested(request));
    }

    pub(super) fn withdraw_fencing(&mut self, sim: &mut S) {
        for node in self.fencing.fenced.clone().into_keys() {
            self.notify_fencing(sim, Event::Withdrawn { node });
        }
    }

    /// Passes an applied log entry to the fencing state machine.
    pub(super) fn apply_to_fencing(&mut self, sim: &mut S, entry: &Entry, is_change: bool) {
        match entry {
            Entry::Report(Report::Fenced { node, .. }) => self.end_fencing(sim, node),
            Entry::Start { node, incarnation } if is_change => {
                self.notify_fencing(sim, Event::Heard { node: node.clone(), incarnation: *incarnation });
            }
            _ => {}
        }
    }

    pub(crate) fn notify_fencing(&mut self, sim: &mut S, event: Event) {
        let mut actions = Vec::new();
        self.fencing.machine.handle(self.clock, event, &mut actions);
        self.fencing.machine.check();
        for action in actions {
            match action {
                Action::Run(call) => sim.call_switch(self.host, Box::new(call)),
                Action::Report(FenceReport::Confirmed(it)) => {
                    sim.check_fenced(&it);
                    let report = Report::Fenced { node: it.node, daemon: it.incarnation, at: date(sim.now()) };
                    self.propose_until_applied(sim, Entry::Report(report));
                }
                Action::Report(FenceReport::Failed(it)) if it.is_final => self.end_fencing(sim, &it.node),
                Action::Report(FenceReport::Void { node, .. } | FenceReport::Refused { node, .. }) => {
                    self.end_fencing(sim, &node)
                }
                Action::Report(_) => {}
            }
        }
    }

    /// Ends the plan's pending fence action for a node.
    fn end_fencing(&mut self, sim: &mut S, node: &str) {
        if let Some(ticket) = self.fencing.fenced.remove(node) {
            let step = DeclinedStep { ticket, reason: "it is not fenced for this plan".into() };
            sim.queue_event(self.host, controller::Event::Declined(step));
        }
    }
}

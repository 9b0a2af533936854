//! Drives the production fencing state machine for plans, with a power switch that can work, fail or falsely report
//! success.

use std::time::Duration;

use shimai_cluster::execution::OperationId;
use shimai_cluster::fencing::call::{FenceCall, FenceResult};
use shimai_cluster::fencing::device::FenceVerb;
use shimai_cluster::fencing::machine::Event;
use shimai_cluster::fencing::report::Confirmation;
use shimai_cluster::history;
use shimai_cluster::state::Entry;

use super::power::PowerAction;
use super::process::{Input, Process};
use super::simulation::{ClusterSimulation, HostId, Repair, ScheduledEvent, host_of};
use crate::profile::{MILLISECOND, SECOND};

/// The delay after which a fenced host is powered on anyway, in case the fencing node died first.
const POWER_ON_DELAY: u64 = 8 * SECOND;

impl Process {
    pub(crate) fn fence(&mut self, sim: &mut ClusterSimulation, node: String, wait: Duration, ticket: OperationId) {
        let incarnation = self.state.start_of(&node);
        let event = self.power.request((node, incarnation), wait, ticket, sim.rng.next());
        self.notify_fencing(sim, event);
    }

    pub(crate) fn withdraw_fencing(&mut self, sim: &mut ClusterSimulation) {
        for event in self.power.withdrawals() {
            self.notify_fencing(sim, event);
        }
    }

    pub(crate) fn fence_after(&mut self, sim: &mut ClusterSimulation, entry: &Entry, is_change: bool) {
        match entry {
            Entry::Report(history::Report::Fenced { node, .. }) => self.fail_fencing(sim, node),
            Entry::Start { node, incarnation } if is_change => {
                self.notify_fencing(sim, Event::Heard { node: node.clone(), incarnation: *incarnation });
            }
            _ => {}
        }
    }

    pub(crate) fn notify_fencing(&mut self, sim: &mut ClusterSimulation, event: Event) {
        for action in self.power.handle(self.clock, event) {
            match action {
                PowerAction::Call(call) => {
                    let at = sim.now + sim.rng.spread(MILLISECOND, SECOND);
                    sim.schedule(
                        at,
                        ScheduledEvent::PowerSwitch { host: self.host, start: self.incarnation.counter, call },
                    );
                }
                PowerAction::Confirmed(confirmation) => self.on_fenced(sim, confirmation),
                PowerAction::Failed(node) => self.fail_fencing(sim, &node),
            }
        }
    }

    /// Handles a confirmed fencing. C5: the fenced incarnation has ended, unless the switch also lies about the power
    /// state.
    fn on_fenced(&mut self, sim: &mut ClusterSimulation, Confirmation { node, incarnation, .. }: Confirmation) {
        sim.pair.count("nodes fenced");
        let incarnations =
            sim.hosts[host_of(&node)].process.as_ref().is_some_and(|it| Some(it.incarnation) == incarnation);
        if incarnations && !sim.profile.switch_always_confirms {
            sim.fail("C5", format_args!("{node} is confirmed as fenced but still runs"));
        }
        self.propose_until_applied(
            sim,
            Entry::Report(history::Report::Fenced { node, daemon: incarnation, at: sim.date() }),
        );
    }

    fn fail_fencing(&mut self, sim: &mut ClusterSimulation, node: &str) {
        if let Some(event) = self.power.decline(node) {
            sim.send_input(self.host, 0, Input::Event(event));
        }
    }
}

/// Executes a fence agent call from incarnation `start` of the daemon on `host`.
pub(crate) fn run_fence_agent(sim: &mut ClusterSimulation, host: HostId, start: u64, call: &FenceCall) {
    let victim = host_of(call.target.as_deref().expect("every call to the switch has a target"));
    let is_broken = sim.injects_faults && sim.rng.below(3) == 0;
    let code = match call.verb {
        FenceVerb::Off if is_broken => sim.rng.below(2) as i32,
        FenceVerb::Off => {
            sim.kill(victim, true);
            sim.hosts[victim].off_until = sim.now + POWER_ON_DELAY;
            sim.schedule(sim.now + POWER_ON_DELAY, ScheduledEvent::Repair(Repair::Start(victim)));
            0
        }
        FenceVerb::On => {
            sim.hosts[victim].off_until = 0;
            let at = sim.now + sim.rng.spread(MILLISECOND, sim.profile.duration);
            sim.schedule(at, ScheduledEvent::Repair(Repair::Start(victim)));
            0
        }
        _ if sim.profile.switch_always_confirms || sim.now < sim.hosts[victim].off_until => 2,
        _ => 0,
    };
    if sim.hosts[host].starts == start {
        let (reply, delay) = (
            FenceResult::Ended { code, output: String::new(), errors: String::new() },
            sim.rng.spread(MILLISECOND, SECOND),
        );
        sim.send_input(host, delay, Input::Fencing(Event::Ended { ticket: call.ticket, answer: reply }));
    }
}

//! A power switch that can work, fail or falsely report success.

use shimai_cluster::fencing::call::{FenceCall, FenceResult};
use shimai_cluster::fencing::device::FenceVerb;
use shimai_cluster::fencing::machine::Event;

use super::process::Input;
use super::simulation::{ClusterSimulation, HostId, Repair, ScheduledEvent, host_of};
use crate::profile::{MILLISECOND, SECOND};

/// The delay after which a fenced host is powered on anyway, in case the fencing node died first.
const POWER_ON_DELAY: u64 = 8 * SECOND;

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
        let reply = FenceResult::Ended { code, output: String::new(), errors: String::new() };
        let delay = sim.rng.spread(MILLISECOND, SECOND);
        sim.send_input(host, delay, Input::Fencing(Event::Ended { ticket: call.ticket, answer: reply }));
    }
}

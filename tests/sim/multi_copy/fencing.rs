//! Fence devices: the plans of the leader reboot lost nodes through a power switch that sometimes fails.

use shimai_cluster::fencing::call::{FenceCall, FenceResult};
use shimai_cluster::fencing::device::FenceVerb;
use shimai_cluster::fencing::machine::Event;

use super::daemon::DaemonInput;
use super::faults::Repair;
use super::simulation::{HostId, Input, Scheduled, Simulation, host_of};
use crate::profile::{MILLISECOND, SECOND};

/// The delay after which a fenced host is powered on anyway, in case the fencing node died first.
const POWER_ON_DELAY: u64 = 4 * SECOND;
/// The longest time that a call takes to reach the switch, and its result to return.
pub(super) const SWITCH_LATENCY: u64 = 400 * MILLISECOND;

impl Simulation {
    /// Executes a call of the fence agent from incarnation `start` of the daemon on `host`.
    pub(super) fn run_fence_agent(&mut self, host: HostId, start: u64, call: &FenceCall) {
        let victim = host_of(call.target.as_deref().expect("every call to the switch has a target"));
        let code = match call.verb {
            // The power stays on, and the agent may report success.
            FenceVerb::Off if self.faults.is_active && self.rng.chance(200) => i32::from(self.rng.coin()),
            FenceVerb::Off => {
                self.switch_off(victim, POWER_ON_DELAY);
                0
            }
            FenceVerb::On => {
                self.hosts[victim].off_until = 0;
                let delay = self.rng.spread(MILLISECOND, self.profile.duration);
                self.after(delay, Scheduled::Repair(Repair::Start(victim)));
                0
            }
            _ if self.now < self.hosts[victim].off_until => 2,
            _ => 0,
        };
        let answer = FenceResult::Ended { code, output: String::new(), errors: String::new() };
        let input = Input::Daemon(DaemonInput::Fencing(Box::new(Event::Ended { ticket: call.ticket, answer })));
        let delay = self.rng.spread(MILLISECOND, SWITCH_LATENCY);
        self.after(delay, Scheduled::Input { host, start: Some(start), input });
    }

    /// Cuts a host's power for `duration`. The host loses its cache, so this counts as a fault.
    pub(super) fn switch_off(&mut self, host: HostId, duration: u64) {
        self.faults.injected += 1;
        self.hosts[host].off_until = self.now + duration;
        self.crash(host, true, duration);
    }
}

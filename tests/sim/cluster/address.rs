//! The simulation's only service besides the volume: a virtual IP that follows the Primary. The production state
//! machine holds it, and the simulated kernel removes it unless it is renewed. Address probes get no reply, so only
//! leases prevent two holders.
//!
//! Frames and interfaces are tested in `tests/address`.

use std::time::Duration;

use shimai_cluster::address::holder::{self, Action, AddressHolder};
use shimai_cluster::address::{Lease, LinkState};
use shimai_cluster::agents::{AgentCall, AgentResult};
use shimai_cluster::controller::Event;
use shimai_cluster::grants::FailoverMethod;
use shimai_cluster::status::code;
use shimai_model::time::Instant;

use super::process::{Input, Process};
use super::simulation::{ClusterSimulation, NAMES};
use crate::profile::MILLISECOND;

/// How long a failed start is retried.
const RETRY_PERIOD: Duration = Duration::from_secs(4);

/// The lease on a virtual IP that was started. Once it expires after the start, it is not renewed.
pub(crate) struct AddressLease {
    /// The state machine that holds the virtual IP, or `None` between two attempts.
    holder: Option<AddressHolder>,
    until: Instant,
    /// The number and start time of the pending start call.
    start: Option<(i64, Instant)>,
    /// How often the node had joined when the start was requested. As in the manager, a start does not outlive a rejoin.
    joins: Option<u64>,
}

impl Process {
    pub(crate) fn run_address(&mut self, sim: &mut ClusterSimulation, number: i64, call: &AgentCall) {
        let is_present = sim.hosts[self.host].address_until > sim.now;
        match call.operation.as_str() {
            "start" if !sim.invariants.has_served[self.host] => {
                sim.fail("C4", format_args!("{} takes the address and has not been promoted", NAMES[self.host]));
            }
            "start" => {
                let start = Some((number, self.clock));
                self.local.address = Some(AddressLease { holder: None, until: self.clock, start, joins: self.joins() });
                self.renew_address(sim);
            }
            "monitor" if is_present && self.local.address.is_some() => {
                self.end_call(sim, number, AgentResult::of(code::OK))
            }
            operation => {
                (self.local.address, sim.hosts[self.host].address_until) = (None, sim.now);
                self.end_call(
                    sim,
                    number,
                    AgentResult::of(if operation == "stop" { code::OK } else { code::NOT_RUNNING }),
                );
            }
        }
    }

    pub(crate) fn renew_address(&mut self, sim: &mut ClusterSimulation) {
        let lasts = |address_lease: &&AddressLease| {
            address_lease.until > self.clock || (address_lease.start.is_some() && address_lease.joins == self.joins())
        };
        let until = self.local.address.as_ref().filter(lasts).and_then(|_| self.lease_end(sim));
        let event = self.local.address.as_mut().zip(until).map_or(holder::Event::Timer, |(address_lease, until)| {
            address_lease.until = until.max(address_lease.until);
            holder::Event::Extended(address_lease.until)
        });
        self.notify_holder(sim, event);
    }

    fn joins(&self) -> Option<u64> {
        self.state.joins_of(NAMES[self.host], self.incarnation)
    }

    fn notify_holder(&mut self, sim: &mut ClusterSimulation, event: holder::Event) {
        let Some(address_lease) = &mut self.local.address else { return };
        let mut actions = Vec::new();
        if let Some(holder) = &mut address_lease.holder {
            holder.handle(self.clock, event, &mut actions);
        } else if address_lease.start.is_some() {
            let address = [192, 0, 2, 1].into();
            let lease = Lease::Until(address_lease.until);
            let is_present = sim.hosts[self.host].address_until > sim.now;
            address_lease.holder =
                Some(AddressHolder::start(self.clock, address, lease, LinkState::Up, (true, is_present), &mut actions));
        }
        self.perform_for_address(sim, actions);
    }

    fn perform_for_address(&mut self, sim: &mut ClusterSimulation, actions: Vec<Action>) {
        let host = self.host;
        for action in actions {
            match action {
                Action::Put { seconds, .. } => {
                    let is_promised = (0..2).all(|it| sim.is_reliable(it)) && !sim.may_address_outlast_lease();
                    if sim.hosts[1 - host].address_until > sim.now && is_promised {
                        sim.fail("C4", format_args!("{} takes the address that the other one still has", NAMES[host]));
                    }
                    let valid = Duration::from_secs(seconds.expect("the address has a lifetime").into());
                    sim.hosts[host].address_until = sim.when(host, self.clock + valid);
                    self.notify_holder(sim, holder::Event::Put(Ok(())));
                }
                Action::Remove => sim.hosts[host].address_until = sim.now,
                Action::Started(result) => self.on_attempt(sim, result),
                Action::Warn(message) => sim.note(|| format!("{}: {message}", NAMES[host])),
                Action::Ask | Action::Announce => {}
            }
        }
    }

    fn on_attempt(&mut self, sim: &mut ClusterSimulation, result: Result<(), String>) {
        let Some(address_lease) = &mut self.local.address else { return };
        address_lease.holder.take_if(|_| result.is_err());
        if let Some((call, _)) =
            address_lease.start.take_if(|(_, since)| result.is_ok() || self.clock.since(*since) >= RETRY_PERIOD)
        {
            let reply =
                result.map_or_else(|why| AgentResult::because(code::FAILED, why), |()| AgentResult::of(code::OK));
            self.end_call(sim, call, reply);
        }
    }

    fn end_call(&self, sim: &mut ClusterSimulation, number: i64, reply: AgentResult) {
        let delay = sim.rng.spread(MILLISECOND, 100 * MILLISECOND);
        sim.send_input(self.host, delay, Input::Event(Event::Ended { number, answer: reply }));
    }

    /// Returns the time until which the address may be held, or `None` without a majority.
    fn lease_end(&self, sim: &ClusterSimulation) -> Option<Instant> {
        let last_contact = match sim.profile.means == Some(FailoverMethod::Fencing) {
            true => Some(self.clock),
            false => self
                .raft
                .last_majority_contact(self.clock.as_nanos())
                .filter(|_| self.has_quorum)
                .map(Instant::from_nanos),
        };
        Some(self.controller.addresses_until("address", self.clock, last_contact?))
    }
}

//! The simulation's only service besides the volume: a virtual IP that follows the Primary. The production state
//! machine holds it, and the simulated kernel removes it unless it is renewed. Address probes get no reply, so only
//! leases prevent two holders.
//!
//! Frames and interfaces are tested in `tests/address`.

use std::time::Duration;

use shimai::cluster::address::holder::{self, Action, Holder};
use shimai::cluster::address::{Lease, Link};
use shimai::cluster::agent::{Answer, Call};
use shimai::cluster::controller::Event;
use shimai::cluster::status::code;
use shimai::model::time::Instant;

use super::process::{Input, Process};
use super::world::{NAMES, World};
use crate::profile::MILLISECOND;

/// How long a failed start is retried.
const LINGER: Duration = Duration::from_secs(4);

/// The lease on a virtual IP that was started. Once it expires after the start, it is not renewed.
pub(crate) struct Loan {
    /// `None` between two attempts.
    holder: Option<Holder>,
    until: Instant,
    /// The number and start time of the pending start call.
    start: Option<(i64, Instant)>,
    /// How often the node had joined when the start was requested. As in the manager, a start does not outlive a rejoin.
    joins: Option<u64>,
}

impl Process {
    pub(crate) fn run_address(&mut self, world: &mut World, number: i64, call: &Call) {
        let is_there = world.hosts[self.host].address_until > world.now;
        match call.operation.as_str() {
            "start" if !world.laws.has_served[self.host] => {
                world.fail("C4", format_args!("{} takes the address and has not been promoted", NAMES[self.host]));
            }
            "start" => {
                let start = Some((number, self.clock));
                self.address = Some(Loan { holder: None, until: self.clock, start, joins: self.joins() });
                self.prolong_address(world);
            }
            "monitor" if is_there && self.address.is_some() => self.end_call(world, number, Answer::of(code::OK)),
            operation => {
                (self.address, world.hosts[self.host].address_until) = (None, world.now);
                self.end_call(
                    world,
                    number,
                    Answer::of(if operation == "stop" { code::OK } else { code::NOT_RUNNING }),
                );
            }
        }
    }

    pub(crate) fn prolong_address(&mut self, world: &mut World) {
        let lasts = |loan: &&Loan| loan.until > self.clock || (loan.start.is_some() && loan.joins == self.joins());
        let until = self.address.as_ref().filter(lasts).and_then(|_| self.lent_until(world));
        let event = self.address.as_mut().zip(until).map_or(holder::Event::Timer, |(loan, until)| {
            loan.until = until.max(loan.until);
            holder::Event::Extended(loan.until)
        });
        self.tell_holder(world, event);
    }

    fn joins(&self) -> Option<u64> {
        self.state.joins_of(NAMES[self.host], self.incarnation)
    }

    fn tell_holder(&mut self, world: &mut World, event: holder::Event) {
        let Some(loan) = &mut self.address else { return };
        let mut actions = Vec::new();
        if let Some(holder) = &mut loan.holder {
            holder.handle(self.clock, event, &mut actions);
        } else if loan.start.is_some() {
            let (address, lease) = ([192, 0, 2, 1].into(), Lease::Until(loan.until));
            let is_there = world.hosts[self.host].address_until > world.now;
            loan.holder = Some(Holder::start(self.clock, address, lease, Link::Up, (true, is_there), &mut actions));
        }
        self.perform_for_address(world, actions);
    }

    fn perform_for_address(&mut self, world: &mut World, actions: Vec<Action>) {
        let host = self.host;
        for action in actions {
            match action {
                Action::Put { seconds, .. } => {
                    if world.hosts[1 - host].address_until > world.now && (0..2).all(|it| world.is_reliable(it)) {
                        world
                            .fail("C4", format_args!("{} takes the address that the other one still has", NAMES[host]));
                    }
                    let valid = Duration::from_secs(seconds.expect("it is lent").into());
                    world.hosts[host].address_until = world.when(host, self.clock + valid);
                    self.tell_holder(world, holder::Event::Put(Ok(())));
                }
                Action::Remove => world.hosts[host].address_until = world.now,
                Action::Started(result) => self.on_attempt(world, result),
                Action::Warn(words) => world.tell(|| format!("{}: {words}", NAMES[host])),
                Action::Ask | Action::Announce => {}
            }
        }
    }

    fn on_attempt(&mut self, world: &mut World, result: Result<(), String>) {
        let Some(loan) = &mut self.address else { return };
        loan.holder.take_if(|_| result.is_err());
        if let Some((call, _)) = loan.start.take_if(|(_, since)| result.is_ok() || self.clock.since(*since) >= LINGER) {
            let answer = result.map_or_else(|why| Answer::because(code::FAILED, why), |()| Answer::of(code::OK));
            self.end_call(world, call, answer);
        }
    }

    fn end_call(&self, world: &mut World, number: i64, answer: Answer) {
        let delay = world.rng.spread(MILLISECOND, 100 * MILLISECOND);
        world.send_input(self.host, delay, Input::Event(Event::Ended { number, answer }));
    }

    /// Returns the time until which the address may be held, or `None` without a majority.
    fn lent_until(&self, world: &World) -> Option<Instant> {
        let heard = match self.freezes(world) {
            true => Some(self.clock),
            false => {
                self.raft.majority_heard(self.clock.as_nanos()).filter(|_| self.has_quorum).map(Instant::from_nanos)
            }
        };
        Some(self.controller.addresses_until("address", self.clock, heard?))
    }
}

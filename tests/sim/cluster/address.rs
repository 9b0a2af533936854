//! The one service beside the volume: an address that follows its promotion, and that the kernel forgets unless it is prolonged.
//!
//! Not here: the product's own keeper of addresses, with its probes on the wire (`tests/address`).

use shimai::cluster::agent::{Answer, Call};
use shimai::cluster::controller::Event;
use shimai::cluster::status::code;
use shimai::model::time::Instant;

use super::process::{Input, Process};
use super::world::{NAMES, World};
use crate::profile::MILLISECOND;

impl Process {
    pub(crate) fn run_address(&mut self, world: &mut World, number: i64, call: &Call) {
        let (host, now) = (self.host, world.now);
        let mut answer = Answer::of(code::OK);
        match call.operation.as_str() {
            "start" if !world.laws.has_served[host] => {
                world.fail("C4", format_args!("{} takes the address and has not been promoted", NAMES[host]));
            }
            "start" => {
                if world.hosts[1 - host].address_until > now && world.is_reliable(1 - host) {
                    world.fail("C4", format_args!("{} takes the address that the other one still has", NAMES[host]));
                }
                world.hosts[host].address_until = self.lent_until(world).unwrap_or(now);
                self.holds_address = true;
            }
            "stop" => world.hosts[host].address_until = now,
            _ if world.hosts[host].address_until <= now || !self.holds_address => {
                world.hosts[host].address_until = now;
                answer = Answer::of(code::NOT_RUNNING);
            }
            _ => {}
        }
        let delay = world.rng.spread(MILLISECOND, 100 * MILLISECOND);
        world.send_input(host, delay, Input::Event(Event::Ended { number, answer }));
    }

    pub(crate) fn prolong_address(&self, world: &mut World) {
        if self.holds_address
            && world.hosts[self.host].address_until > world.now
            && let Some(until) = self.lent_until(world)
        {
            world.hosts[self.host].address_until = until;
        }
    }

    /// By the world's clock; `None` without a majority.
    fn lent_until(&self, world: &World) -> Option<u64> {
        let heard = match self.freezes(world) {
            true => Some(self.clock),
            false => {
                self.raft.majority_heard(self.clock.as_nanos()).filter(|_| self.has_quorum).map(Instant::from_nanos)
            }
        };
        let left = self.controller.addresses_until("address", self.clock, heard?).since(self.clock);
        Some(world.now + left.as_nanos() as u64)
    }
}

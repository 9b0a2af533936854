//! Drives the production fencing state machine for plans, with a power switch that can work, fail or falsely report
//! success.

use std::collections::BTreeMap;
use std::time::Duration;

use shimai::cluster::controller::{self, Declined};
use shimai::cluster::execution::Ticket;
use shimai::cluster::fencing::call::{Answer, Call};
use shimai::cluster::fencing::device::{Device, Verb};
use shimai::cluster::fencing::machine::{Action, Event, Fencing, Request, Setup};
use shimai::cluster::fencing::metadata::{Metadata, Offer};
use shimai::cluster::fencing::report::{Confirmation, Report};
use shimai::cluster::fencing::steps::Wish;
use shimai::cluster::history;
use shimai::cluster::state::Entry;
use shimai::model::time::Instant;

use super::process::{Input, Process};
use super::world::{Happening, HostId, Mend, NAMES, World, host_of};
use crate::profile::{MILLISECOND, SECOND};

/// The delay after which a fenced host is powered on anyway, in case the fencing node died first.
const FORGOTTEN: u64 = 8 * SECOND;

/// A daemon's fencing state.
pub(crate) struct Power {
    pub(crate) machine: Fencing,
    /// The operation ID of the plan's pending fence action, by node.
    fenced: BTreeMap<String, Ticket>,
}

impl Power {
    pub(crate) fn new(now: Instant) -> Self {
        let hosts = [("pcmk_host_list".to_owned(), NAMES.join(","))].into();
        let actions = ["on", "off", "status"].map(|name| Offer { name: name.into(), ..Offer::default() }).into();
        let device = Device::read("switch", "fence_ipmilan", &hosts).expect("these are its words");
        let devices = vec![Device { metadata: Some(Metadata { actions, ..Metadata::default() }), ..device }];
        let mut machine = Fencing::default();
        machine.handle(now, Event::Configured(Setup { devices, ..Setup::default() }), &mut Vec::new());
        Self { machine, fenced: BTreeMap::new() }
    }
}

impl Process {
    pub(crate) fn fence(&mut self, world: &mut World, node: String, wait: Duration, ticket: Ticket) {
        self.power.fenced.insert(node.clone(), ticket);
        let (incarnation, by, chance) = (self.state.start_of(&node), NAMES[self.host].into(), world.rng.next());
        let (wish, attributes) = (Wish::Reboot, BTreeMap::new());
        let request = Request { node, incarnation, wish, by, attributes, wait, is_persistent: false, chance };
        self.tell_fencing(world, Event::Requested(request));
    }

    pub(crate) fn withdraw_fencing(&mut self, world: &mut World) {
        for node in self.power.fenced.clone().into_keys() {
            self.tell_fencing(world, Event::Withdrawn { node });
        }
    }

    pub(crate) fn fence_after(&mut self, world: &mut World, entry: &Entry, is_news: bool) {
        match entry {
            Entry::Report(history::Report::Fenced { node, .. }) => self.give_up(world, node),
            Entry::Start { node, incarnation } if is_news => {
                self.tell_fencing(world, Event::Heard { node: node.clone(), incarnation: *incarnation });
            }
            _ => {}
        }
    }

    pub(crate) fn tell_fencing(&mut self, world: &mut World, event: Event) {
        let mut actions = Vec::new();
        self.power.machine.handle(self.clock, event, &mut actions);
        self.power.machine.check();
        for action in actions {
            match action {
                Action::Run(call) => {
                    let at = world.now + world.rng.spread(MILLISECOND, SECOND);
                    world.schedule(
                        at,
                        Happening::Switch { host: self.host, start: self.incarnation.counter, call: Box::new(call) },
                    );
                }
                Action::Report(Report::Confirmed(confirmation)) => self.on_fenced(world, confirmation),
                Action::Report(Report::Failed(failure)) if failure.is_final => self.give_up(world, &failure.node),
                Action::Report(Report::Void { node, .. } | Report::Refused { node, .. }) => self.give_up(world, &node),
                Action::Report(_) => {}
            }
        }
    }

    /// Handles a confirmed fencing. C5: the fenced incarnation has ended, unless the switch also lies about the power
    /// state.
    fn on_fenced(&mut self, world: &mut World, Confirmation { node, incarnation, .. }: Confirmation) {
        world.pair.count("nodes fenced");
        let lives = world.hosts[host_of(&node)].process.as_ref().is_some_and(|it| Some(it.incarnation) == incarnation);
        if lives && !world.profile.lies {
            world.fail("C5", format_args!("{node} is taken for dead, and lives"));
        }
        self.insist(world, Entry::Report(history::Report::Fenced { node, daemon: incarnation, at: world.date() }));
    }

    fn give_up(&mut self, world: &mut World, node: &str) {
        if let Some(ticket) = self.power.fenced.remove(node) {
            let declined = Declined { ticket, reason: "it is not fenced for this plan".into() };
            world.send_input(self.host, 0, Input::Event(controller::Event::Declined(declined)));
        }
    }
}

/// Executes a fence agent call from incarnation `start` of the daemon on `host`.
pub(crate) fn switch(world: &mut World, host: HostId, start: u64, call: &Call) {
    let victim = host_of(call.target.as_deref().expect("the switch has its list"));
    let is_broken = world.is_troubled && world.rng.below(3) == 0;
    let code = match call.verb {
        Verb::Off if is_broken => world.rng.below(2) as i32,
        Verb::Off => {
            world.kill(victim, true);
            world.hosts[victim].off_until = world.now + FORGOTTEN;
            world.schedule(world.now + FORGOTTEN, Happening::Mend(Mend::Start(victim)));
            0
        }
        Verb::On => {
            world.hosts[victim].off_until = 0;
            let at = world.now + world.rng.spread(MILLISECOND, world.profile.duration);
            world.schedule(at, Happening::Mend(Mend::Start(victim)));
            0
        }
        _ if world.profile.lies || world.now < world.hosts[victim].off_until => 2,
        _ => 0,
    };
    if world.hosts[host].starts == start {
        let (answer, delay) = (
            Answer::Ended { code, output: String::new(), errors: String::new() },
            world.rng.spread(MILLISECOND, SECOND),
        );
        world.send_input(host, delay, Input::Fencing(Event::Ended { ticket: call.ticket, answer }));
    }
}

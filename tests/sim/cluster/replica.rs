//! Connects a daemon's controller to its replica. They model two threads with a queue in each direction, so either may
//! act on stale information.

use std::collections::BTreeMap;

use shimai::cluster::controller::Event;
use shimai::cluster::controller::volumes::{Order, Word};
use shimai::cluster::grants::{Permit, Timing};
use shimai::daemon::places::{Deed, Places};
use shimai::model::ids::{CommandId, Ticket};
use shimai::model::state::{ConnectionState, DiskState};
use shimai::replica::action::Action;
use shimai::replica::event::Command;
use shimai::replica::{LostCopy, TenureFacts};

use super::process::{Input, Process};
use super::world::{DATA, HostId, NAMES, World};
use crate::profile::{MICROSECOND, MILLISECOND};

pub(crate) const RESOURCE: &str = "data";

#[derive(Debug)]
pub(crate) struct Errand {
    pub(crate) ticket: Option<Ticket>,
    pub(crate) order: Order,
}

/// The step that follows the replica's reply to a command.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Then {
    Done(Option<Ticket>),
    /// Stop the resource's thread, then report completion.
    End(Option<Ticket>),
    /// Ask the cluster manager for the forced grant.
    Force,
}

/// What one daemon knows of its replica.
#[derive(Debug, Default)]
pub(crate) struct Replica {
    /// The start operation that is waiting for the disks to attach.
    starting: Option<Ticket>,
    commands: BTreeMap<CommandId, Then>,
    told: Option<TenureFacts>,
    /// The last permit that the replica received.
    pub(crate) permit: Option<Permit>,
    /// The epochs of the replica's own grant and of the latest known grant: first as last received, then as of before
    /// the current connection.
    pub(crate) epochs: [(Option<u64>, u64); 2],
    /// The arrival time of the last queued message in each direction: to the controller, and to the replica.
    arrivals: [u64; 2],
}

impl Replica {
    pub(crate) fn is_stopping(&self) -> bool {
        self.commands.values().any(|then| matches!(then, Then::End(_)))
    }
}

impl Process {
    pub(crate) fn order(&self, world: &mut World, errand: Errand) {
        if matches!(&errand.order, Order::Permit(permit) if permit.ends > self.renewed_at + Timing::ORDINARY.lease()) {
            world.fail("C1", format_args!("{} has a lease that is longer than a lease", NAMES[self.host]));
        }
        world.hand_over(self.host, Input::Errand(errand));
    }
}

impl World {
    fn hand_over(&mut self, host: HostId, input: Input) {
        let delay = self.rng.spread(10 * MICROSECOND, MILLISECOND) + self.detour(40, 100 * MILLISECOND);
        let last = &mut self.hosts[host].replica.arrivals[usize::from(matches!(input, Input::Errand(_)))];
        *last = (self.now + delay).max(*last);
        let delay = *last - self.now;
        self.send_input(host, delay, input);
    }

    fn places(&self, host: HostId) -> Places {
        let volumes = (0..self.pair.volumes() as u16).collect();
        Places { node: NAMES[host].into(), peers: vec![NAMES[1 - host].into()], volumes }
    }

    pub(crate) fn carry_out(&mut self, host: HostId, Errand { ticket, order }: Errand) {
        match &order {
            Order::Permit(permit) => {
                let former = self.hosts[host].replica.permit.replace(permit.clone());
                if former.is_none_or(|former| (former.epoch, &former.counted) != (permit.epoch, &permit.counted)) {
                    self.tell(|| format!("{}: {order:?}", NAMES[host]));
                }
            }
            Order::Acquaint(known) => self.hosts[host].replica.epochs[0] = (known.own.epoch, known.epoch),
            _ => self.tell(|| format!("{}: order {order:X?}", NAMES[host])),
        }
        if matches!(order, Order::Advance(_)) {
            (0..self.pair.volumes()).for_each(|volume| self.pair.begin_alone(volume, host));
        }
        match (self.places(host).deed(order), self.pair.is_up(host)) {
            (Deed::Up { .. }, _) => {
                self.pair.start(host);
                self.hosts[host].replica.starting = ticket;
                self.go_on_starting(host);
            }
            (Deed::Down, true) => {
                self.hosts[host].replica.starting = None;
                self.pair.operator.disconnected(host, 0);
                self.command(host, Command::Down, Then::End(ticket));
            }
            (Deed::Tell(event), true) => self.pair.deliver(host, event),
            (Deed::Command(command), true) => self.command(host, command, Then::Done(ticket)),
            (Deed::Down, false) => self.end_errand(host, ticket, Ok(())),
            (deed, false) => {
                self.end_errand(host, ticket, deed.holds_when_down().then_some(()).ok_or("it is down".into()))
            }
        }
    }

    pub(crate) fn command(&mut self, host: HostId, command: Command, then: Then) {
        let id = self.pair.command(host, command);
        self.hosts[host].replica.commands.extend(id.map(|id| (id, then)));
    }

    /// Continues a start: attaches the disks once no I/O of an earlier process is in flight, then connects to the peer.
    pub(crate) fn go_on_starting(&mut self, host: HostId) {
        let Some(ticket) = self.hosts[host].replica.starting else { return };
        let mut volumes = 0..self.pair.volumes();
        volumes.clone().for_each(|volume| self.pair.attach(host, volume));
        if volumes.all(|volume| self.pair.facts(host, volume).is_some_and(|it| it.disk >= DiskState::Inconsistent)) {
            if self.pair.facts(host, 0).is_some_and(|facts| facts.connection == ConnectionState::StandAlone) {
                self.pair.command(host, Command::Connect { discard_my_data: false, without_undo: false });
            }
            self.hosts[host].replica.starting = None;
            self.end_errand(host, Some(ticket), Ok(()));
        }
    }

    fn end_errand(&mut self, host: HostId, ticket: Option<Ticket>, result: Result<(), String>) {
        if let Some(ticket) = ticket {
            self.hand_over(host, Input::Event(Event::Done { ticket, result }));
        }
    }

    /// Forwards the replicas' latest actions and state changes to their controllers.
    pub(crate) fn hear_replicas(&mut self) {
        if std::mem::replace(&mut self.heard, self.pair.events) == self.pair.events {
            return;
        }
        for (host, action) in std::mem::take(&mut self.pair.said) {
            let resource = || RESOURCE.to_owned();
            match action {
                Action::TellLoss(lost) => {
                    let node = NAMES[if lost == LostCopy::Own { host } else { 1 - host }].to_owned();
                    self.tell(|| format!("{}: has lost the copy of {node}", NAMES[host]));
                    self.say(host, Word::Lost { resource: resource(), node });
                }
                Action::TellReturn { .. } => {
                    self.pair.count("peers back in time");
                    self.say(host, Word::Back { resource: resource(), node: NAMES[1 - host].to_owned() });
                }
                Action::TellOvertaken { floor } => self.say(host, Word::Overtaken { resource: resource(), floor }),
                Action::Answer { id, result } => self.on_answer(host, id, result.map_err(|it| it.to_string())),
                Action::Reply { id, result } => super::clients::on_reply(self, host, id, result.ok()),
                _ => {}
            }
        }
        self.check_seal();
        self.check_source();
        for host in 0..DATA {
            let Some(process) = &self.pair.nodes[host].process else { continue };
            let facts = process.resource.tenure_facts();
            if self.hosts[host].replica.told.as_ref() != Some(&facts) {
                self.laws.has_served[host] |= facts.is_primary;
                self.say(host, Word::Facts { resource: RESOURCE.into(), facts: self.places(host).facts(&facts) });
                self.hosts[host].replica.told = Some(facts);
                super::faults::lie_in_wait(self);
            }
        }
    }

    fn say(&mut self, host: HostId, word: Word) {
        self.hand_over(host, Input::Event(Event::Word(word)));
    }

    fn on_answer(&mut self, host: HostId, id: CommandId, result: Result<(), String>) {
        match self.hosts[host].replica.commands.remove(&id) {
            Some(Then::End(ticket)) if result.is_ok() => {
                self.pair.kill(host, None);
                self.hosts[host].replica.told = None;
                for then in std::mem::take(&mut self.hosts[host].replica.commands).into_values() {
                    if let Then::Done(ticket) | Then::End(ticket) = then {
                        self.end_errand(host, ticket, Err("it is down".into()));
                    }
                }
                self.end_errand(host, ticket, result);
            }
            Some(Then::Done(ticket) | Then::End(ticket)) => self.end_errand(host, ticket, result),
            Some(Then::Force) if result.is_ok() => self.send_input(host, 5 * MILLISECOND, Input::Force),
            Some(Then::Force) | None => {}
        }
    }
}

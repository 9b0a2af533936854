//! The node's side, for all its resources: it renews their leases, goes up and down step by step, and asks the log for what the data
//! path needs.
//!
//! The data path freezes its replies when it loses a replica and says so with `Lost`; the record goes on without that replica, and
//! `Advance` tells which generations to write before a reply may leave. It asks the `Permit` before every reply, with a clock read
//! after the completions that it answers.
//!
//! Proposals are never answered here: what became of them stands in the state that comes with the next event.
//!
//! Not here: the data path, services, and the way of a renewal to the leader.

use std::collections::BTreeMap;
use std::time::Duration;

use super::lease::{Answer, Permit, Renewal, Timing};
use super::mutant;
use super::record::{Entry, Grantee};
use super::seat::{Context, Seat, Step};
use crate::state::{ClusterState, Incarnation};
use shimai_model::ids::Ticket;
use shimai_model::time::Instant;

/// What can happen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The leader has answered a renewal.
    Answer(Answer),
    /// A majority is heard again. What was asked meanwhile may have gone to nobody.
    Reachable,
    /// A step is done.
    Done {
        /// Which.
        ticket: Ticket,
    },
    /// What the disks of a resource carry: the answer to `Step::Disk`, given as soon as they are attached.
    Disk {
        /// Which step.
        ticket: Ticket,
        /// CURRENT of each volume; `None` unless all are UpToDate or Consistent.
        carried: Option<BTreeMap<u16, u64>>,
    },
    /// A replica does not get our writes any more: its connection, or its disk; our own node's name if it is our disk. Also said of
    /// a required node that cannot be reached when serving begins.
    Lost {
        /// Of which resource.
        resource: String,
        /// Whose.
        node: String,
    },
    /// The replica that was lost last is back, and is sent what it has missed. A `Drop` that was proposed may commit all the same.
    Back {
        /// Of which resource.
        resource: String,
        /// Whose.
        node: String,
    },
    /// Which replica is connected; said again and again.
    Meets {
        /// Of which resource.
        resource: String,
        /// Whose, and which start of its daemon.
        replica: Option<Grantee>,
        /// Whether it has everything, and every write is answered only when it has it.
        is_mirrored: bool,
        /// Whether the own disks are UpToDate under a Primary; `None` while they are, and a crash might not leave them so.
        is_current: Option<bool>,
    },
    /// Generations are durable on the own disks.
    Durable {
        /// Of which resource.
        resource: String,
        /// As asked for by `Advance`.
        generations: BTreeMap<u16, u64>,
    },
    /// What the own disks carry durably now; said again and again.
    Carries {
        /// Of which resource.
        resource: String,
        /// CURRENT of each volume, without the flag of a Primary.
        generations: BTreeMap<u16, u64>,
    },
    /// A peer has sealed itself for a later grant than ours: the log will say so, too.
    Overtaken {
        /// Of which resource.
        resource: String,
        /// The smallest epoch that the peer accepts.
        floor: u64,
    },
    /// The resource is wanted elsewhere, or nowhere.
    Release {
        /// Which.
        resource: String,
    },
    /// After `End` or `Suspend`: no session is open, and nothing runs any more that needs the resource.
    Stopped {
        /// Which.
        resource: String,
    },
    /// The log was followed, or `next_deadline` has come.
    Tick,
}

/// What may be asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// To the leader, whoever that is.
    Renew(Renewal),
    /// Nothing has been answered for half a lease. For people.
    Silence,
    /// To the log, by way of the leader. May commit at any time, or never.
    Propose {
        /// About which resource.
        resource: String,
        /// What.
        entry: Entry,
    },
    /// Whether the replica here counts. One that does not is Outdated, and remembers it.
    Standing {
        /// Of which resource.
        resource: String,
        /// Whether it does.
        is_counted: bool,
    },
    /// Replies may leave under these conditions; the last permit holds no more.
    Permit {
        /// Of which resource.
        resource: String,
        /// How.
        permit: Permit,
    },
    /// Do this, and answer with `Done` or `Disk`. What was begun before has ended or does not matter any more.
    Begin {
        /// Returned in the answer.
        ticket: Ticket,
        /// With which resource.
        resource: String,
        /// For which grant.
        epoch: u64,
        /// What.
        step: Step,
    },
    /// The record goes on: write these generations to the own disks, then say `Durable`. This is the answer to `fence-peer`.
    Advance {
        /// Of which resource.
        resource: String,
        /// The new CURRENT of each volume.
        generations: BTreeMap<u16, u64>,
    },
    /// The lease has been over for long: close sessions with errors and stop services, then say `Stopped`.
    Suspend {
        /// Of which resource.
        resource: String,
        /// Whose sessions.
        tenure: u64,
    },
    /// Somebody else may hold the resource: as `Suspend`, and step down. What was not answered is in doubt and stays marked.
    End {
        /// Which.
        resource: String,
        /// Whose sessions; none of its requests is ever carried out again.
        tenure: u64,
    },
    /// Services that have not stopped are killed.
    Kill {
        /// Of which resource.
        resource: String,
    },
}

/// After the end of a lease, how long services have to stop.
pub const SELF_STOP: Duration = Duration::from_secs(20);

/// How a node behaves.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// Times that all agree on.
    pub timing: Timing,
    /// After the end of a lease, how long services may take to stop.
    pub self_stop_timeout: Duration,
    /// Whether address and services stay when the lease ends, since nobody can follow before this node is dead: a pair with power
    /// fencing and no third vote.
    pub freezes: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self { timing: Timing::ORDINARY, self_stop_timeout: SELF_STOP, freezes: false }
    }
}

/// The machine.
#[derive(Clone, Debug)]
pub struct Holder {
    node: String,
    incarnation: Incarnation,
    settings: Settings,
    /// Names of new generations.
    seed: u64,
    tickets: u64,
    seats: BTreeMap<String, Seat>,
    /// Number of the last renewal, and when each was sent that may still be answered.
    nonce: u64,
    sent: BTreeMap<u64, Instant>,
    heard: Option<u64>,
    /// What the last renewal asked for, and when.
    renewed: Option<(BTreeMap<String, u64>, Instant)>,
    /// The sending of the last renewal that was answered, or the beginning; and whether the silence since was told.
    answered: (Instant, bool),
}

impl Holder {
    /// Holds nothing yet: a grant of an earlier process is not inherited.
    #[must_use]
    pub fn new(node: String, incarnation: Incarnation, settings: Settings) -> Self {
        Self {
            node,
            incarnation,
            settings,
            seed: incarnation.random ^ incarnation.counter.rotate_left(32),
            tickets: 0,
            seats: BTreeMap::new(),
            nonce: 0,
            sent: BTreeMap::new(),
            heard: None,
            renewed: None,
            answered: (Instant::default(), false),
        }
    }

    /// Whether nobody can follow before this node is dead; then address and services stay though a lease ends.
    pub fn set_freezes(&mut self, freezes: bool) {
        self.settings.freezes = freezes;
    }

    /// Follows an event; `state` is what this member has applied, and `now` was read after whatever the event tells of.
    pub fn handle(&mut self, now: Instant, state: &ClusterState, event: Event, actions: &mut Vec<Action>) {
        for (resource, record) in state.grants.records() {
            if !self.seats.contains_key(resource) {
                self.seats.insert(resource.to_owned(), Seat::default());
            }
            self.with(now, resource, actions, |seat, context| seat.read(record, context));
        }
        match event {
            Event::Overtaken { resource, floor } => {
                self.with(now, &resource, actions, |seat, context| seat.on_overtaken(floor, context));
            }
            event => self.follow(now, event),
        }
        let resources: Vec<String> = self.seats.keys().cloned().collect();
        for resource in &resources {
            self.with(now, resource, actions, Seat::settle);
        }
        self.renew(now, actions);
    }

    /// The grant under which this process sends data: what it introduces itself with. One that has stepped down sends none, though the
    /// log may not say so yet.
    #[must_use]
    pub fn epoch(&self, resource: &str) -> Option<u64> {
        self.seats.get(resource)?.sending()
    }

    /// The sending of the last renewal that was answered: a successor counts from no earlier. `None` if there can be none, since nothing
    /// is held or this node freezes.
    #[must_use]
    pub fn answered(&self) -> Option<Instant> {
        (self.holds_anything() && !self.settings.freezes).then_some(self.answered.0)
    }

    /// When to come back with `Tick` if nothing else happens.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let seats = self.seats.values().filter_map(|seat| seat.next_deadline(&self.settings));
        let renewal = self.renewed.as_ref().map(|(_, at)| *at + self.settings.timing.renewal());
        seats.chain(renewal.filter(|_| self.holds_anything())).min()
    }

    /// Whether a watchdog may be fed: not while something runs here that should have stopped long ago.
    #[must_use]
    pub fn may_feed_watchdog(&self, now: Instant) -> bool {
        !self.seats.values().any(|seat| seat.is_overdue(now, &self.settings))
    }

    /// Asserts every law.
    pub fn check(&self) {
        self.seats.values().for_each(Seat::check);
    }

    fn follow(&mut self, now: Instant, event: Event) {
        match event {
            Event::Answer(answer) => self.on_answer(now, &answer),
            Event::Reachable => self.renewed.iter_mut().for_each(|(asked, _)| asked.clear()),
            Event::Done { ticket } => self.seats.values_mut().for_each(|seat| seat.on_done(ticket)),
            Event::Disk { ticket, carried } => {
                self.seats.values_mut().for_each(|seat| seat.on_disk(ticket, carried.as_ref()));
            }
            Event::Lost { resource, node } => {
                if let Some(seat) = self.seats.get_mut(&resource) {
                    seat.on_lost(&node, &mut self.seed);
                }
            }
            Event::Back { resource, node } => self.tell(&resource, |seat| seat.on_back(&node)),
            Event::Meets { resource, replica, is_mirrored, is_current } => {
                if let Some(seat) = self.seats.get_mut(&resource) {
                    seat.on_meets(replica, is_mirrored, &mut self.seed);
                    is_current.into_iter().for_each(|is_current| seat.on_own_state(is_current));
                }
            }
            Event::Durable { resource, generations } => self.tell(&resource, |seat| seat.on_durable(&generations)),
            Event::Carries { resource, generations } => self.tell(&resource, |seat| seat.on_carries(generations)),
            Event::Release { resource } => self.tell(&resource, Seat::on_release),
            Event::Stopped { resource } => self.tell(&resource, Seat::on_stopped),
            Event::Overtaken { .. } | Event::Tick => {}
        }
    }

    fn tell(&mut self, resource: &str, work: impl FnOnce(&mut Seat)) {
        if let Some(seat) = self.seats.get_mut(resource) {
            work(seat);
        }
    }

    fn with(
        &mut self,
        now: Instant,
        resource: &str,
        actions: &mut Vec<Action>,
        work: impl FnOnce(&mut Seat, &mut Context<'_>),
    ) {
        let Some(seat) = self.seats.get_mut(resource) else { return };
        let mut context = Context {
            now,
            resource,
            node: &self.node,
            incarnation: self.incarnation,
            settings: &self.settings,
            tickets: &mut self.tickets,
            actions,
        };
        work(seat, &mut context);
    }

    /// The lease is counted from our own sending: whatever happened on the way makes it shorter, never longer.
    fn on_answer(&mut self, now: Instant, answer: &Answer) {
        let Some(sent) = self.sent.remove(&answer.nonce) else { return };
        self.heard = self.heard.max(Some(answer.nonce));
        if sent >= self.answered.0 {
            self.answered = (sent, false);
        }
        let ends = if mutant(112) { now } else { sent } + self.settings.timing.lease();
        for (resource, epoch) in &answer.grants {
            if let Some(seat) = self.seats.get_mut(resource) {
                seat.renew(*epoch, ends);
            }
        }
        // Something may have waited for the lease: the caller settles all seats after this.
    }

    fn holds_anything(&self) -> bool {
        self.seats.values().any(|seat| seat.epoch().is_some())
    }

    /// Asks for all leases at once, and at once for a new one.
    fn renew(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let held = self.seats.iter().filter_map(|(resource, seat)| Some((resource.clone(), seat.epoch()?)));
        let grants: BTreeMap<String, u64> = held.collect();
        if grants.is_empty() {
            self.renewed = None;
            return;
        }
        let timing = self.settings.timing;
        match &self.renewed {
            None => self.answered = (now, false),
            Some((last, at)) if *last == grants && now.since(*at) < timing.renewal() => return,
            Some(_) => {}
        }
        if !self.answered.1 && now.since(self.answered.0) >= timing.lease() / 2 {
            self.answered.1 = true;
            actions.push(Action::Silence);
        }
        self.nonce += 1;
        self.sent.retain(|_, at| now.since(*at) < timing.lease());
        self.sent.insert(self.nonce, now);
        self.renewed = Some((grants.clone(), now));
        let (node, incarnation, nonce) = (self.node.clone(), self.incarnation, self.nonce);
        actions.push(Action::Renew(Renewal { node, incarnation, nonce, heard: self.heard, grants }));
    }
}

#[cfg(test)]
mod tests;

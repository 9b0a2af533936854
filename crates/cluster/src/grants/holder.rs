//! The node's side of the grant protocol, for all its resources: it renews leases, promotes and demotes in steps, and
//! proposes record changes.
//!
//! When the data path loses a replica, it holds back replies and reports `Lost`. The record drops that replica, and
//! `Advance` names the generations to write before replies resume. The data path checks its `Permit` before every
//! reply, with a clock value read after the I/O completions.
//!
//! Proposals get no reply. Their outcome shows in the state that is passed with a later event.
//!
//! The data path, services and the transport of renewals are handled elsewhere.

use std::collections::BTreeMap;
use std::time::Duration;

use super::lease::{Answer, Permit, Renewal, Timing};
use super::record::{Entry, Grantee};
use super::seat::{Context, Seat, Step};
use crate::state::{ClusterState, Incarnation};
use shimai_model::ids::Ticket;
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;

/// An input to the holder state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The leader has answered a renewal.
    Answer(Answer),
    /// A majority is reachable again. Renewals sent meanwhile may have been lost.
    Reachable,
    /// A promotion or demotion step has completed.
    Done {
        /// The ticket of the step.
        ticket: Ticket,
    },
    /// The result of `Step::Disk`: the generations on the local disks, sent as soon as they are attached.
    Disk {
        /// The ticket of the step.
        ticket: Ticket,
        /// The current UUID of each volume; `None` unless all are UpToDate or Consistent.
        carried: Option<BTreeMap<u16, u64>>,
    },
    /// A replica no longer receives this node's writes, because its connection or disk has failed. Also sent for an
    /// in-sync node that is unreachable when serving starts.
    Lost {
        /// The resource's name.
        resource: String,
        /// The node whose replica was lost; this node if the local disk failed.
        node: String,
    },
    /// The replica that was lost last has reconnected, and is sent the writes that it missed. A proposed `Drop` may
    /// still commit.
    Back {
        /// The resource's name.
        resource: String,
        /// The node whose replica is back.
        node: String,
    },
    /// The state of the connected peer replica. Sent repeatedly.
    Meets {
        /// The resource's name.
        resource: String,
        /// The connected peer and its incarnation, if any.
        replica: Option<Grantee>,
        /// Whether the peer has all data, and writes are acknowledged only once it has them.
        is_mirrored: bool,
        /// Whether this node is Primary with UpToDate disks; `None` while that is true but not yet durable.
        is_current: Option<bool>,
    },
    /// New generations are durable on the local disks.
    Durable {
        /// The resource's name.
        resource: String,
        /// The generations that `Advance` requested.
        generations: BTreeMap<u16, u64>,
    },
    /// The generations that are currently durable on the local disks. Sent repeatedly.
    Carries {
        /// The resource's name.
        resource: String,
        /// The current UUID of each volume, without the Primary flag.
        generations: BTreeMap<u16, u64>,
    },
    /// A peer accepts only a later grant than this node's. The log will show that grant too.
    Overtaken {
        /// The resource's name.
        resource: String,
        /// The smallest epoch that the peer accepts.
        floor: u64,
    },
    /// Demote the resource and release its grant.
    Release {
        /// The resource's name.
        resource: String,
    },
    /// The reply to `End` or `Suspend`: all client sessions are closed, and the dependent services have stopped.
    Stopped {
        /// The resource's name.
        resource: String,
    },
    /// Log entries were applied, or `next_deadline` has been reached.
    Tick,
}

/// An action that the holder asks its caller to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send a lease renewal to the current leader.
    Renew(Renewal),
    /// Warn the operator that no renewal has been answered for half a lease period.
    Silence,
    /// Propose a record change through the leader. It may commit at any time, or never.
    Propose {
        /// The resource's name.
        resource: String,
        /// The change to the grant record.
        entry: Entry,
    },
    /// Set whether the local replica is in the in-sync set. If it is not, it becomes Outdated and remembers that.
    Standing {
        /// The resource's name.
        resource: String,
        /// Whether the replica is in the in-sync set.
        is_counted: bool,
    },
    /// Replace the data path's permit, which sets the conditions for replying to clients.
    Permit {
        /// The resource's name.
        resource: String,
        /// The new permit.
        permit: Permit,
    },
    /// Start a promotion or demotion step, and reply with `Done` or `Disk`. Any earlier step has ended or is obsolete.
    Begin {
        /// The id of the step, which is returned with its result.
        ticket: Ticket,
        /// The resource's name.
        resource: String,
        /// The epoch of the grant.
        epoch: u64,
        /// The step to perform.
        step: Step,
    },
    /// Write the record's new generations to the local disks, then reply with `Durable`. This replaces DRBD's
    /// `fence-peer` handler.
    Advance {
        /// The resource's name.
        resource: String,
        /// The new current UUID of each volume.
        generations: BTreeMap<u16, u64>,
    },
    /// The lease expired a lease period ago: close client sessions with errors, stop services, then reply with
    /// `Stopped`.
    Suspend {
        /// The resource's name.
        resource: String,
        /// The tenure whose sessions are closed.
        tenure: u64,
    },
    /// Another node may hold the resource: do as for `Suspend`, and demote. Unacknowledged writes have an unknown
    /// outcome and stay marked.
    End {
        /// The resource's name.
        resource: String,
        /// The tenure that ends. None of its requests is ever executed again.
        tenure: u64,
    },
    /// Kill the dependent services that have not stopped.
    Kill {
        /// The resource's name.
        resource: String,
    },
}

/// How long services have to stop after a lease expires.
pub const SELF_STOP: Duration = Duration::from_secs(20);

/// The settings of the holder state machine.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The lease timing, which is the same on all members.
    pub timing: Timing,
    /// How long services may take to stop after a lease expires.
    pub self_stop_timeout: Duration,
    /// Whether virtual IPs and services stay when the lease expires. True in a pair with power fencing and no third
    /// vote, where no takeover is possible while this node is alive.
    pub freezes: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self { timing: Timing::ORDINARY, self_stop_timeout: SELF_STOP, freezes: false }
    }
}

/// The state machine for the grants and leases that one node holds.
#[derive(Clone, Debug)]
pub struct Holder {
    node: String,
    incarnation: Incarnation,
    settings: Settings,
    /// The seed for new generation UUIDs.
    seed: u64,
    tickets: u64,
    seats: BTreeMap<String, Seat>,
    /// The number of the last renewal. `sent` has the send time of each renewal that may still be answered.
    nonce: u64,
    sent: BTreeMap<u64, Instant>,
    heard: Option<u64>,
    /// The grants in the last renewal, and when it was sent.
    renewed: Option<(BTreeMap<String, u64>, Instant)>,
    /// The send time of the last answered renewal (initially, of the first one), and whether `Silence` was reported
    /// since.
    answered: (Instant, bool),
}

impl Holder {
    /// Creates a holder without grants. A grant to an earlier incarnation is not inherited.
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

    /// Sets whether virtual IPs and services stay after a lease expires, because no takeover is possible while this
    /// node is alive.
    pub fn set_freezes(&mut self, freezes: bool) {
        self.settings.freezes = freezes;
    }

    /// Processes an event and appends the resulting actions. `state` is this member's applied state, and `now` must be
    /// read after the event occurred.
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

    /// The epoch of the grant under which this node sends data, as used in the cluster handshake. `None` after a
    /// demotion, even if the log still shows the grant.
    #[must_use]
    pub fn epoch(&self, resource: &str) -> Option<u64> {
        self.seats.get(resource)?.sending()
    }

    /// When the last answered renewal was sent. A successor's wait starts no earlier. `None` if there can be no
    /// successor, because nothing is held or this node freezes.
    #[must_use]
    pub fn answered(&self) -> Option<Instant> {
        (self.holds_anything() && !self.settings.freezes).then_some(self.answered.0)
    }

    /// When the caller must send `Tick` if no other event occurs.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let seats = self.seats.values().filter_map(|seat| seat.next_deadline(&self.settings));
        let renewal = self.renewed.as_ref().map(|(_, at)| *at + self.settings.timing.renewal());
        seats.chain(renewal.filter(|_| self.holds_anything())).min()
    }

    /// Whether the watchdog may be fed. False while a service still runs here past its self-stop timeout.
    #[must_use]
    pub fn may_feed_watchdog(&self, now: Instant) -> bool {
        !self.seats.values().any(|seat| seat.is_overdue(now, &self.settings))
    }

    /// Asserts all invariants.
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

    /// Extends the leases in the leader's reply. They count from when the renewal was sent, so delays can only shorten
    /// them.
    fn on_answer(&mut self, now: Instant, answer: &Answer) {
        let Some(sent) = self.sent.remove(&answer.nonce) else { return };
        self.heard = self.heard.max(Some(answer.nonce));
        if sent >= self.answered.0 {
            self.answered = (sent, false);
        }
        let ends = if Mutant::LeaseStartsAtReply.active() { now } else { sent } + self.settings.timing.lease();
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

    /// Renews all leases in one message, at the renewal interval or immediately if the grants have changed.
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

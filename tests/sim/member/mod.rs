//! One incarnation of a daemon's cluster manager: the production controller on a model Raft log.
//!
//! ```text
//! raft       the model of consensus
//! log        the committed entries, and the state after each
//! fencing    the fence actions of plans
//! two_node   failover between two voters
//! ```
//!
//! Not here: timers, delays, replicas and devices. Each simulation has its own, behind [`Environment`].

mod fencing;
pub(crate) mod log;
pub(crate) mod raft;
mod two_node;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use shimai_cluster::controller::{Action, Contact, Controller, Event, LeaderTerm, MembershipView};
use shimai_cluster::execution::in_flight::LatestTransition;
use shimai_cluster::fencing::call::FenceCall;
use shimai_cluster::fencing::report::Confirmation;
use shimai_cluster::grants::{FailoverMethod, TwoNodeAction, TwoNodeEvent};
use shimai_cluster::state::{ClusterState, Entry, Incarnation, LeaderId, MembershipEpoch};
use shimai_cluster::status::Timestamp;
use shimai_model::time::Instant;

use self::fencing::Fencing;
use self::log::CommittedLog;
use self::raft::{Message, Outbox, Payload, Raft, Store};
use self::two_node::TwoNode;
use crate::profile::{MILLISECOND, SECOND};
use crate::rng::Rng;

/// An index into the names of the members.
pub(crate) type HostId = usize;

/// The interval after which an entry that has not been applied yet is proposed again.
pub(crate) const RETRY_INTERVAL: u64 = 400 * MILLISECOND;

/// The simulation in which a member runs.
pub(crate) trait Environment: Sized {
    /// What a daemon has in memory besides.
    type Local: Default;
    /// How long one of two voters waits, so that the grant's holder can fence first.
    const FENCE_DELAY: Duration;

    fn now(&self) -> u64;
    fn rng(&mut self) -> &mut Rng;
    fn log(&self) -> &CommittedLog;
    fn names(&self) -> &'static [&'static str];
    fn failover(&self) -> Option<FailoverMethod>;
    /// The time that a proposal waits before it is sent.
    fn proposal_delay(&mut self, is_grant: bool) -> u64;
    fn transmit(&mut self, to: HostId, delay: u64, envelope: Envelope);
    /// Passes an event to a member's controller after the current input.
    fn queue_event(&mut self, host: HostId, event: Event<'static>);
    fn call_switch(&mut self, host: HostId, call: Box<FenceCall>);
    /// C5: the incarnation that is confirmed as fenced has ended.
    fn check_fenced(&mut self, confirmation: &Confirmation);
    /// Writes, forwards or drops a proposal that a member has received.
    fn on_proposal(&mut self, member: &mut Member<Self>, sender: Incarnation, entry: Box<Entry>, by: Option<LeaderId>);
    /// Performs the actions on hosts and replicas, and passes the others to [`Member::perform`].
    fn on_actions(&mut self, member: &mut Member<Self>, actions: Vec<Action>);
    /// Uses the power switch or the quorum disk. The member performs the other actions afterwards.
    fn on_two_node_action(&mut self, member: &Member<Self>, action: &TwoNodeAction);
}

/// The wall-clock time at a time of the simulation.
pub(crate) fn date(now: u64) -> Timestamp {
    Timestamp(1_800_000_000 + now / SECOND)
}

/// A message with its sender.
#[derive(Debug)]
pub(crate) struct Envelope {
    pub(crate) from: HostId,
    pub(crate) start: Incarnation,
    /// The sender's voter-set epoch.
    pub(crate) epoch: MembershipEpoch,
    pub(crate) message: ControlMessage,
}

/// A message between members on the control network.
#[derive(Debug)]
pub(crate) enum ControlMessage {
    Raft(Message),
    /// The heartbeat of two-node failover, which is sent whether or not Raft runs.
    Heartbeat(Incarnation),
    /// A proposal to the leader. `by` is set if only that leader may write the entry.
    Propose {
        entry: Box<Entry>,
        by: Option<LeaderId>,
    },
    Event(Box<Event<'static>>),
    QueryInFlight(LatestTransition),
    /// A reply, which only the requesting incarnation receives.
    Reply(Incarnation, Box<Event<'static>>),
}

pub(crate) struct Member<S: Environment> {
    pub(crate) host: HostId,
    pub(crate) incarnation: Incarnation,
    pub(crate) raft: Raft,
    pub(crate) is_raft_stopped: bool,
    pub(crate) state: Arc<ClusterState>,
    /// The voters in the applied log.
    pub(crate) voters: BTreeSet<String>,
    pub(crate) applied: usize,
    /// The number of entries committed before this start. They are replayed without notifying the controller.
    replayed: usize,
    /// The time until which the member does not apply the log.
    pub(crate) stalled_until: u64,
    pub(crate) controller: Controller,
    /// True if the controller has received an event since its last `Poll`.
    pub(crate) needs_look: bool,
    pub(crate) has_quorum: bool,
    pub(crate) contacts: BTreeMap<HostId, Contact>,
    pub(crate) leader_term: Option<LeaderId>,
    pub(crate) leader_terms: u64,
    /// The log's length when this leader term began.
    inherited: usize,
    /// The resources of this leader's grant entries that are not applied yet, by log index.
    open_grants: BTreeMap<usize, String>,
    /// Entries to propose until they are applied, each with its next proposal time and the log's length before.
    retries: Vec<(Entry, u64, usize)>,
    /// Confirmed leadership checks, each with the log index that must be applied before it completes.
    leadership_checks: Vec<(u64, usize)>,
    /// The incarnation that waits for a renewal's reply, by node.
    renewing: BTreeMap<String, Incarnation>,
    /// The clock reading for the input that is being handled.
    pub(crate) clock: Instant,
    pub(crate) wake_at: Option<u64>,
    fencing: Fencing,
    two_node: Option<TwoNode>,
    /// When Raft was stopped for a two-node failover, until the next leader term begins.
    sole_voter_since: Option<Instant>,
    pub(crate) local: S::Local,
}

impl<S: Environment> Member<S> {
    pub(crate) fn new(
        sim: &mut S,
        (host, incarnation): (HostId, Incarnation),
        mut store: Store,
        controller: Controller,
        clock: Instant,
    ) -> Self {
        let names = sim.names();
        store.starts.push(incarnation);
        Self {
            host,
            incarnation,
            replayed: store.committed,
            raft: Raft::start(host, names.len(), store, clock.as_nanos(), sim.rng()),
            is_raft_stopped: false,
            state: Arc::default(),
            voters: BTreeSet::new(),
            applied: 0,
            stalled_until: 0,
            controller,
            needs_look: true,
            has_quorum: false,
            contacts: BTreeMap::new(),
            leader_term: None,
            leader_terms: 0,
            inherited: 0,
            open_grants: BTreeMap::new(),
            retries: vec![(Entry::Start { node: names[host].into(), incarnation }, 0, 0)],
            leadership_checks: Vec::new(),
            renewing: BTreeMap::new(),
            clock,
            wake_at: None,
            fencing: Fencing::new(clock, names),
            two_node: sim.failover().map(|_| TwoNode::new(names[host], incarnation, S::FENCE_DELAY, clock)),
            sole_voter_since: None,
            local: S::Local::default(),
        }
    }

    /// Handles a message of this member's voter-set epoch.
    pub(crate) fn on_message(&mut self, sim: &mut S, Envelope { from, start, message, .. }: Envelope) {
        self.contacts.insert(from, Contact { received_at: self.clock, start: Some(start) });
        match message {
            ControlMessage::Heartbeat(incarnation) => self.notify_two_node(sim, TwoNodeEvent::Heard { incarnation }),
            ControlMessage::Raft(_) if self.is_raft_stopped => {}
            ControlMessage::Raft(message) => {
                self.drive_raft(sim, |raft, now, out| raft.receive(from, message, now, out))
            }
            ControlMessage::Propose { entry, by } => sim.on_proposal(self, start, entry, by),
            ControlMessage::Event(event) => {
                if let Event::Renewal(renewal) = &*event {
                    self.renewing.insert(renewal.node.clone(), start);
                }
                self.notify_controller(sim, *event);
            }
            ControlMessage::QueryInFlight(asked) => {
                self.notify_controller(sim, Event::Inquired(asked));
                let node = sim.names()[self.host].to_owned();
                let in_flight = self.controller.in_flight(self.clock);
                self.send(
                    sim,
                    from,
                    ControlMessage::Reply(start, Box::new(Event::InFlight { asked, node, in_flight })),
                    0,
                );
            }
            ControlMessage::Reply(to, event) if to == self.incarnation => self.notify_controller(sim, *event),
            ControlMessage::Reply(..) => {}
        }
    }

    pub(crate) fn send(&self, sim: &mut S, to: HostId, message: ControlMessage, delay: u64) {
        let from = self.host;
        let start = self.incarnation;
        let epoch = self.raft.store.epoch;
        sim.transmit(to, delay, Envelope { from, start, epoch, message });
    }

    fn send_to_node(&self, sim: &mut S, node: &str, message: ControlMessage) {
        let to = sim.names().iter().position(|name| *name == node).expect("the node is a member");
        self.send(sim, to, message, 0);
    }

    fn send_to_leader(&self, sim: &mut S, message: ControlMessage, delay: u64) {
        if let Some(leader) = self.raft.leader {
            self.send(sim, leader, message, delay);
        }
    }

    pub(crate) fn send_raft(&self, sim: &mut S, out: Outbox) {
        out.into_iter().for_each(|(to, message)| self.send(sim, to, ControlMessage::Raft(message), 0));
    }

    fn drive_raft<T>(&mut self, sim: &mut S, call: impl FnOnce(&mut Raft, u64, &mut Outbox) -> T) -> T {
        let mut out = Vec::new();
        let result = call(&mut self.raft, self.clock.as_nanos(), &mut out);
        self.send_raft(sim, out);
        result
    }

    /// Appends an entry to the log if this member is the leader.
    pub(crate) fn write(&mut self, sim: &mut S, entry: Entry, by: Option<LeaderId>) {
        let resource = if let Entry::Grant { resource, .. } = &entry { Some(resource.clone()) } else { None };
        let index = self.drive_raft(sim, |raft, now, out| raft.propose(Payload::Command(entry), now, out));
        self.open_grants.extend(index.zip(resource).filter(|_| by.is_some() && by == self.leader_term));
    }

    pub(crate) fn propose(&self, sim: &mut S, entry: Box<Entry>) {
        let delay = sim.proposal_delay(false);
        self.send_to_leader(sim, ControlMessage::Propose { entry, by: None }, delay);
    }

    fn propose_until_applied(&mut self, sim: &mut S, entry: Entry) {
        self.retries.push((entry, 0, sim.log().len()));
        self.propose_again(sim);
    }

    pub(crate) fn propose_again(&mut self, sim: &mut S) {
        for index in 0..self.retries.len() {
            if self.raft.leader.is_some() && self.retries[index].1 <= sim.now() {
                self.retries[index].1 = sim.now() + RETRY_INTERVAL;
                self.propose(sim, Box::new(self.retries[index].0.clone()));
            }
        }
    }

    /// Requests a forced grant.
    pub(crate) fn force(&self, sim: &mut S, resource: &str) {
        if let Some(force) = self.controller.force(resource) {
            self.send_to_leader(sim, ControlMessage::Event(Box::new(Event::Force(force))), 0);
        }
    }

    /// Applies committed entries, which the simulation's log must have already. Returns whether any was new.
    pub(crate) fn apply_committed(&mut self, sim: &mut S) -> bool {
        while self.applied < self.replayed {
            self.apply(sim);
        }
        let leads = self.raft.leader_id().filter(|_| !self.is_raft_stopped);
        if std::mem::replace(&mut self.leader_term, leads) != leads {
            (self.open_grants, self.leadership_checks) = Default::default();
            (self.leader_terms, self.inherited) = (self.leader_terms + 1, self.raft.store.log.len());
            let since = self.sole_voter_since.take_if(|_| leads.is_some()).unwrap_or(self.clock);
            self.check_unapplied_timeouts();
            let term = leads.map(|id| LeaderTerm { number: self.leader_terms, id, since });
            self.notify_controller(sim, Event::Leadership(term));
        }
        let before = self.applied;
        while self.applied < self.raft.committed && sim.now() >= self.stalled_until {
            self.apply(sim);
        }
        self.applied > before
    }

    fn apply(&mut self, sim: &mut S) {
        let slot = self.raft.store.log[self.applied].clone();
        let is_news;
        (self.state, is_news) = sim.log().after(self.applied);
        self.applied += 1;
        match &slot.payload {
            Payload::Voters(voters) => self.voters = voters.iter().map(|host| sim.names()[*host].to_owned()).collect(),
            Payload::Command(entry) if self.applied > self.replayed => {
                let is_ours = self.retries.extract_if(.., |it| it.0 == *entry && it.2 < self.applied).count() > 0;
                self.notify_controller(sim, Event::Followed { entry, is_news });
                if is_ours {
                    self.notify_controller(sim, Event::Written(entry));
                }
                self.apply_to_fencing(sim, entry, is_news);
            }
            Payload::Command(_) | Payload::Blank => {}
        }
        if let Some(resource) = self.open_grants.remove(&self.applied) {
            self.notify_controller(sim, Event::Decided(resource));
        }
    }

    /// Completes the leadership checks that are due, and returns the highest of their rounds.
    pub(crate) fn complete_checks(&mut self, sim: &mut S) -> Option<u64> {
        let mut highest = None;
        self.leadership_checks.append(&mut self.raft.confirmed);
        while let Some(at) = self.leadership_checks.iter().position(|it| self.inherited.max(it.1) <= self.applied) {
            let (round, _) = self.leadership_checks.remove(at);
            highest = highest.max(Some(round));
            self.notify_controller(sim, Event::Confirmed { round, is_confirmed: true });
        }
        highest
    }

    /// Lets the controller do all work that is due. Returns false if nothing has happened since the last time.
    pub(crate) fn look(&mut self, sim: &mut S) -> bool {
        let has_quorum = !self.is_raft_stopped && self.raft.last_majority_contact(self.clock.as_nanos()).is_some();
        if std::mem::replace(&mut self.has_quorum, has_quorum) == has_quorum && !self.needs_look {
            return false;
        }
        self.contacts.insert(self.host, Contact { received_at: self.clock, start: Some(self.incarnation) });
        let contacts = self.contacts.iter().take_while(|_| self.leader_term.is_some());
        let contacts = contacts.map(|(host, contact)| (sim.names()[*host].to_owned(), *contact)).collect();
        let membership_epoch = self.raft.store.epoch;
        let freezes = sim.failover() == Some(FailoverMethod::Fencing);
        let view = MembershipView { membership_epoch, has_quorum, freezes, is_vetoed: false, contacts };
        self.check_unapplied_timeouts();
        self.notify_controller(sim, Event::Poll(view));
        self.controller.check();
        self.needs_look = false;
        true
    }

    fn check_unapplied_timeouts(&mut self) {
        let mut unapplied = self.raft.store.log.iter().skip(self.applied).take_while(|_| self.leader_term.is_some());
        let has_change =
            unapplied.any(|slot| matches!(&slot.payload, Payload::Command(entry) if entry.changes_timeouts()));
        self.controller.set_has_unapplied_timeouts(has_change);
    }

    pub(crate) fn notify_controller(&mut self, sim: &mut S, event: Event<'_>) {
        let mut actions = Vec::new();
        self.needs_look = true;
        self.controller.handle((self.clock, date(sim.now())), &self.state, event, &mut actions);
        sim.on_actions(self, actions);
    }

    /// Performs an action on the log, the control network or the fence devices.
    pub(crate) fn perform(&mut self, sim: &mut S, action: Action) {
        let event = |event| ControlMessage::Event(Box::new(event));
        match action {
            Action::ProposeUntilCommitted(entry) => self.propose_until_applied(sim, *entry),
            Action::Propose(entry) => self.propose(sim, entry),
            Action::Grant { resource, entry } => {
                // The write may be delayed, and leadership may change meanwhile.
                let entry = Box::new(Entry::Grant { resource, entry });
                let delay = sim.proposal_delay(true);
                self.send(sim, self.host, ControlMessage::Propose { entry, by: self.leader_term }, delay);
            }
            Action::Confirm(round) => self.drive_raft(sim, |raft, now, out| raft.confirm(round, now, out)),
            Action::Renew(renewal) => self.send_to_leader(sim, event(Event::Renewal(renewal)), 0),
            Action::Answer { node, answer } => {
                if let Some(start) = self.renewing.get(&node).copied() {
                    self.send_to_node(sim, &node, ControlMessage::Reply(start, Box::new(Event::Renewed(answer))));
                }
            }
            Action::Request { node, request } => self.send_to_node(sim, &node, event(Event::Request(request))),
            Action::Decline(declined) => self.send_to_leader(sim, event(Event::Declined(declined)), 0),
            Action::Inquire(node, asked) => self.send_to_node(sim, &node, ControlMessage::QueryInFlight(asked)),
            Action::Fence { node, ticket, delay, .. } => self.fence(sim, node, delay, ticket),
            Action::WithdrawFencing => self.withdraw_fencing(sim),
            Action::Kill(_) | Action::Result(_) => {}
            Action::FenceSelf(_) | Action::Consult { .. } => unreachable!("no cluster has a watchdog or a policy"),
            Action::Touch | Action::Run { .. } | Action::Order { .. } | Action::Log(..) => {
                unreachable!("the simulation performs {action:?}")
            }
        }
    }
}

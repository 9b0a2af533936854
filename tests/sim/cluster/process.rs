//! One incarnation of a daemon: the production controller, with a simulated I/O layer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shimai_cluster::controller::{Action, Contact, Controller, Event, LeaderTerm, MembershipView};
use shimai_cluster::fencing::machine;
use shimai_cluster::grants::{FailoverMethod, LeaseTiming, QuorumMark, TwoNodeEvent, TwoNodeFailover};
use shimai_cluster::state::{Charter, ClusterState, Entry, Incarnation, LeaderId};
use shimai_model::time::Instant;

use super::address::AddressLease;
use super::power::Power;
use super::raft::{Message, Payload, Raft};
use super::replica::VolumeRequest;
use super::simulation::{ClusterSimulation, FenceRequest, HostId, NAMES, Repair, ScheduledEvent, TRIO, host_of};
use super::two_node;
use crate::profile::{MILLISECOND, SECOND};

const TICK: u64 = 50 * MILLISECOND;
/// The interval after which an entry that has not been applied yet is proposed again.
const RETRY_INTERVAL: u64 = 400 * MILLISECOND;

/// An input to a daemon process.
#[derive(Debug)]
pub(crate) enum Input {
    Message {
        from: HostId,
        start: Incarnation,
        epoch: Charter,
        control: ControlMessage,
    },
    FenceRequest(FenceRequest),
    Fencing(machine::Event),
    Marked(Option<QuorumMark>),
    /// An event from an agent or from the replica.
    Event(Event<'static>),
    /// A request for the replica.
    VolumeRequest(VolumeRequest),
    /// A configuration change from an operator.
    Configure(Entry),
    Force,
    Tick,
    Wake,
}

/// A message between members on the control network.
#[derive(Clone, Debug)]
pub(crate) enum ControlMessage {
    Raft(Message),
    /// The heartbeat of a two-node cluster, sent whether or not Raft is running.
    Heartbeat(Incarnation),
    /// A proposal to the leader. `by` is set if only that leader may write the entry.
    Propose {
        entry: Entry,
        by: Option<LeaderId>,
    },
    /// An event from one controller to another.
    Event(Event<'static>),
    /// Asks a member which operations it has in flight.
    QueryInFlight,
    /// A reply. It uses the requester's connection, so only that incarnation receives it.
    Reply(Incarnation, Event<'static>),
}

pub(crate) struct Process {
    pub(crate) host: HostId,
    pub(crate) incarnation: Incarnation,
    pub(crate) raft: Raft,
    pub(crate) state: Arc<ClusterState>,
    applied: usize,
    /// The number of entries committed before this start. They are replayed without notifying the controller.
    replayed: usize,
    /// The time until which the process does not apply the log.
    pub(crate) stalled_until: u64,
    pub(crate) controller: Controller,
    /// True if the controller has received an event since its last `Look`, and needs another pass.
    needs_another_pass: bool,
    pub(crate) has_quorum: bool,
    /// The virtual IP, if this process started it. An address left by an earlier process is not renewed.
    pub(crate) address: Option<AddressLease>,
    pub(crate) contacts: BTreeMap<HostId, Contact>,
    pub(crate) leader_term: Option<LeaderId>,
    leader_terms: u64,
    /// The log's length when this leader term began.
    inherited: usize,
    /// The two-node failover state machine, if there is no third vote.
    pub(crate) pair: Option<TwoNodeFailover>,
    /// Whether raft is stopped.
    pub(crate) is_raft_stopped: bool,
    /// The committed voter set.
    pub(crate) voters: BTreeSet<String>,
    /// The time of the last message from the peer, and whether its loss has been reported.
    pub(crate) peer_last_contact: (Instant, bool),
    pub(crate) fenced_at: Option<Instant>,
    /// The resources of this leader's grant entries that are not applied yet, by log index.
    open: BTreeMap<usize, String>,
    /// Entries to propose until they are applied, each with its next proposal time and the log's length before the
    /// first one.
    retries: Vec<(Entry, u64, usize)>,
    /// Confirmed leadership checks, each with the log index that must be applied before it completes.
    leadership_checks: Vec<(u64, usize)>,
    /// The first leadership check of this term that began after a later leader had committed an entry.
    first_stale_check: Option<u64>,
    pub(crate) power: Power,
    /// The incarnation that is waiting for a lease renewal reply, by node.
    renewing: BTreeMap<String, Incarnation>,
    /// The clock reading for the input that is being handled.
    pub(crate) clock: Instant,
    pub(crate) renewed_at: Instant,
    wake_at: Option<u64>,
    pub(crate) handover: Option<super::replacement::Handover>,
}

impl Process {
    pub(crate) fn start(sim: &mut ClusterSimulation, host: HostId, incarnation: Incarnation) -> Self {
        let mut store = std::mem::take(&mut sim.hosts[host].store);
        store.starts.push(incarnation);
        let (clock, node, replayed) = (sim.clock(host), NAMES[host].to_owned(), store.committed);
        let controller =
            Controller::new(node.clone(), incarnation, LeaseTiming::ORDINARY, !sim.hosts[host].has_run_agent);
        Self {
            host,
            incarnation,
            raft: Raft::start(host, sim.hosts.len(), store, clock.as_nanos(), &mut sim.rng),
            state: Arc::default(),
            applied: 0,
            replayed,
            stalled_until: 0,
            controller: sim.resumption(host).into_iter().fold(controller, Controller::with_resumption),
            needs_another_pass: true,
            has_quorum: false,
            address: None,
            contacts: BTreeMap::new(),
            leader_term: None,
            leader_terms: 0,
            inherited: 0,
            pair: sim.profile.means.map(|_| two_node::start(host, incarnation)),
            is_raft_stopped: sim.untrusted == Some(host),
            voters: BTreeSet::new(),
            peer_last_contact: (clock, false),
            fenced_at: None,
            open: BTreeMap::new(),
            retries: vec![(Entry::Start { node, incarnation }, 0, 0)],
            leadership_checks: Vec::new(),
            first_stale_check: None,
            power: Power::new(clock, NAMES[host], &NAMES[..TRIO]),
            renewing: BTreeMap::new(),
            clock,
            renewed_at: clock,
            wake_at: None,
            handover: None,
        }
    }

    pub(crate) fn handle(&mut self, sim: &mut ClusterSimulation, input: Input) {
        self.clock = sim.clock(self.host);
        self.apply_committed(sim);
        match input {
            Input::Message { from, start, epoch, control } => self.on_envelope(sim, (from, start), epoch, control),
            Input::FenceRequest(FenceRequest { request, is_confirmed, .. }) => {
                self.notify_two_node(sim, TwoNodeEvent::Fenced { request, is_confirmed })
            }
            Input::Fencing(event) => self.notify_fencing(sim, event),
            Input::Marked(other) => self.notify_two_node(sim, TwoNodeEvent::Marked { other }),
            Input::Event(event) => self.notify_controller(sim, event),
            Input::VolumeRequest(volume_request) => sim.execute(self.host, volume_request),
            Input::Configure(entry) => self.propose(sim, entry),
            Input::Force => self.force(sim),
            Input::Tick => self.on_tick(sim),
            Input::Wake if self.wake_at.take_if(|at| *at <= sim.now).is_some() => {
                self.needs_another_pass = true;
                self.notify_fencing(sim, machine::Event::Timer);
                self.notify_two_node(sim, TwoNodeEvent::Tick);
            }
            Input::Wake => {}
        }
        self.apply_committed(sim);
        self.run_controller(sim);
        self.schedule_wake(sim);
    }

    fn on_tick(&mut self, sim: &mut ClusterSimulation) {
        sim.send_input(self.host, TICK, Input::Tick);
        if !self.is_raft_stopped {
            let mut out = Vec::new();
            // As in the real log, a candidate waits for distant votes, and a distant member lets the others go first.
            let is_delayed = self.raft.leader.is_none() || sim.distance(self.host, 0) > 0;
            self.raft.election_delay = if is_delayed { 2 * sim.arbiter_round_trip } else { 0 };
            self.raft.tick(self.clock.as_nanos(), &mut sim.rng, &mut out);
            if sim.profile.members.is_some() {
                if self.leader_term.is_some() && sim.rng.below(5) == 0 {
                    let wanted = self.wanted_voters();
                    self.raft.approach_voters(&wanted, self.clock.as_nanos(), &mut out);
                }
            } else if sim.rng.below(10) == 0 {
                self.raft.update_voters(sim.untrusted, self.clock.as_nanos(), &mut out);
            }
            self.send_raft(sim, out);
            self.replace_member(sim);
        }
        self.watch_peer(sim);
        self.propose_again(sim);
        self.renew_address(sim);
        sim.continue_start(self.host);
        self.continue_handover(sim);
    }

    /// On the leader, wipes a member with an untrusted store once it has lost its vote.
    fn replace_member(&mut self, sim: &mut ClusterSimulation) {
        let has_no_vote = |host: &mut HostId| !self.voters.contains(NAMES[*host]);
        if self.leader_term.is_some()
            && self.applied == self.raft.committed
            && let Some(host) = sim.untrusted.take_if(has_no_vote)
        {
            let epoch = self.raft.store.epoch;
            sim.schedule(sim.now, ScheduledEvent::Repair(Repair::Wipe { host, epoch, is_untrusted: true }));
        }
    }

    pub(crate) fn on_message(
        &mut self,
        sim: &mut ClusterSimulation,
        (from, start): (HostId, Incarnation),
        control: ControlMessage,
    ) {
        self.contacts.insert(from, Contact { heard: self.clock, start: Some(start) });
        match control {
            ControlMessage::Heartbeat(incarnation) => self.notify_two_node(sim, TwoNodeEvent::Heard { incarnation }),
            ControlMessage::Raft(_) if self.is_raft_stopped => {}
            ControlMessage::Raft(message) => {
                let mut out = Vec::new();
                self.raft.receive(from, message, self.clock.as_nanos(), &mut out);
                self.send_raft(sim, out);
            }
            // A leader's own proposals are queued in memory, so its next incarnation does not write those left at its
            // death.
            ControlMessage::Propose { by, .. }
                if by.is_some() && by == self.leader_term && from == self.host && start != self.incarnation => {}
            ControlMessage::Propose { entry, by } => match self.raft.leader {
                // Entries that depend on the leader's clock should not be forwarded. Forward them anyway, to test that
                // the log makes this harmless.
                Some(leader) if leader != self.host && sim.rng.coin() => {
                    self.send(sim, leader, ControlMessage::Propose { entry, by }, 0)
                }
                _ => self.write(sim, entry, by),
            },
            ControlMessage::Event(event) => {
                if let Event::Renewal(renewal) = &event {
                    self.renewing.insert(renewal.node.clone(), start);
                }
                self.notify_controller(sim, event);
            }
            ControlMessage::QueryInFlight => {
                let (node, in_flight) = (NAMES[self.host].to_owned(), self.controller.in_flight(self.clock));
                self.send(sim, from, ControlMessage::Reply(start, Event::InFlight { node, in_flight }), 0);
            }
            ControlMessage::Reply(to, event) if to == self.incarnation => self.notify_controller(sim, event),
            ControlMessage::Reply(..) => {}
        }
    }

    pub(crate) fn send(&self, sim: &mut ClusterSimulation, to: HostId, control: ControlMessage, delay: u64) {
        let (from, start, epoch) = (self.host, self.incarnation, self.raft.store.epoch);
        sim.send_message(from, to, delay, Input::Message { from, start, epoch, control });
    }

    fn send_to_leader(&self, sim: &mut ClusterSimulation, control: ControlMessage, delay: u64) {
        if let Some(leader) = self.raft.leader {
            self.send(sim, leader, control, delay);
        }
    }

    fn send_raft(&mut self, sim: &mut ClusterSimulation, out: Vec<(HostId, Message)>) {
        out.into_iter().for_each(|(to, message)| self.send(sim, to, ControlMessage::Raft(message), 0));
    }

    /// Appends an entry to the log if this process is the leader.
    pub(crate) fn write(&mut self, sim: &mut ClusterSimulation, entry: Entry, by: Option<LeaderId>) {
        let mut out = Vec::new();
        let resource = if let Entry::Grant { resource, .. } = &entry { Some(resource.clone()) } else { None };
        let index = self.raft.propose(Payload::Command(entry), self.clock.as_nanos(), &mut out);
        if let (Some(index), Some(resource), true) = (index, resource, by.is_some() && by == self.leader_term) {
            self.open.insert(index, resource);
        }
        self.send_raft(sim, out);
    }

    fn propose(&self, sim: &mut ClusterSimulation, entry: Entry) {
        let delay = sim.random_delay(30, 4 * SECOND);
        self.send_to_leader(sim, ControlMessage::Propose { entry, by: None }, delay);
    }

    pub(crate) fn propose_until_applied(&mut self, sim: &mut ClusterSimulation, entry: Entry) {
        self.retries.push((entry, 0, sim.invariants.committed()));
        self.propose_again(sim);
    }

    fn propose_again(&mut self, sim: &mut ClusterSimulation) {
        for index in 0..self.retries.len() {
            if self.raft.leader.is_some() && self.retries[index].1 <= sim.now {
                self.retries[index].1 = sim.now + RETRY_INTERVAL;
                self.propose(sim, self.retries[index].0.clone());
            }
        }
    }

    fn force(&self, sim: &mut ClusterSimulation) {
        if let Some(force) = self.controller.force(super::replica::RESOURCE) {
            self.send_to_leader(sim, ControlMessage::Event(Event::Force(force)), 0);
        }
    }

    /// Applies committed entries, and notifies the state machines of changes.
    fn apply_committed(&mut self, sim: &mut ClusterSimulation) {
        sim.on_committed(&self.raft);
        while self.applied < self.replayed {
            self.apply(sim);
        }
        let leads = self.raft.leader_id().filter(|_| !self.is_raft_stopped);
        if std::mem::replace(&mut self.leader_term, leads) != leads {
            (self.open, self.leadership_checks, self.first_stale_check) = Default::default();
            (self.leader_terms, self.inherited) = (self.leader_terms + 1, self.raft.store.log.len());
            let leader_term = leads.map(|id| LeaderTerm {
                number: self.leader_terms,
                id,
                since: self.fenced_at.take().unwrap_or(self.clock),
            });
            self.notify_controller(sim, Event::Reign(leader_term));
        }
        let before = self.applied;
        while self.applied < self.raft.committed && sim.now >= self.stalled_until {
            self.apply(sim);
        }
        if self.applied > before {
            self.notify_two_node(sim, TwoNodeEvent::Tick);
        }
        self.leadership_checks.append(&mut self.raft.confirmed);
        let is_done = |(_, index): &mut (u64, usize)| self.inherited.max(*index) <= self.applied;
        for (round, _) in self.leadership_checks.extract_if(.., is_done).collect::<Vec<_>>() {
            if self.first_stale_check.is_some_and(|first| round >= first) {
                sim.fail("C18", format_args!("{} may renew leases although it has a successor", NAMES[self.host]));
            }
            self.notify_controller(sim, Event::Confirmed { round, is_confirmed: true });
        }
    }

    fn apply(&mut self, sim: &mut ClusterSimulation) {
        let slot = self.raft.store.log[self.applied].clone();
        let is_change;
        (self.state, is_change) = sim.invariants.after(self.applied);
        self.applied += 1;
        match &slot.payload {
            Payload::Voters(voters) => self.voters = voters.iter().map(|host| NAMES[*host].to_owned()).collect(),
            Payload::Command(entry) if self.applied > self.replayed => self.on_entry(sim, entry, is_change),
            Payload::Command(_) | Payload::Blank => {}
        }
        if let Some(resource) = self.open.remove(&self.applied) {
            self.notify_controller(sim, Event::Decided(resource));
        }
    }

    fn on_entry(&mut self, sim: &mut ClusterSimulation, entry: &Entry, is_change: bool) {
        let is_ours =
            self.retries.extract_if(.., |(own, _, before)| own == entry && *before < self.applied).count() > 0;
        self.notify_controller(sim, Event::Followed { entry, is_news: is_change });
        if is_ours {
            self.notify_controller(sim, Event::Written(entry));
        }
        self.fence_after(sim, entry, is_change);
    }

    pub(crate) fn freezes_without_quorum(&self, sim: &ClusterSimulation) -> bool {
        sim.profile.means == Some(FailoverMethod::Fencing)
    }

    fn run_controller(&mut self, sim: &mut ClusterSimulation) {
        let has_quorum = !self.is_raft_stopped && self.raft.last_majority_contact(self.clock.as_nanos()).is_some();
        if std::mem::replace(&mut self.has_quorum, has_quorum) == has_quorum && !self.needs_another_pass {
            return;
        }
        self.contacts.insert(self.host, Contact { heard: self.clock, start: Some(self.incarnation) });
        let contacts = self.contacts.iter().filter(|_| self.leader_term.is_some());
        let contacts = contacts.map(|(host, contact)| (NAMES[*host].to_owned(), *contact)).collect();
        let (epoch, freezes_without_quorum) = (self.raft.store.epoch, self.freezes_without_quorum(sim));
        self.notify_controller(
            sim,
            Event::Look(MembershipView {
                charter: epoch,
                has_quorum,
                freezes: freezes_without_quorum,
                is_vetoed: false,
                contacts,
            }),
        );
        self.controller.check();
        self.needs_another_pass = false;
    }

    fn notify_controller(&mut self, sim: &mut ClusterSimulation, event: Event<'_>) {
        let mut actions = Vec::new();
        self.needs_another_pass = true;
        self.controller.handle((self.clock, sim.date()), &self.state, event, &mut actions);
        actions.into_iter().for_each(|action| self.perform(sim, action));
    }

    fn perform(&mut self, sim: &mut ClusterSimulation, action: Action) {
        match action {
            Action::Insist(entry) => self.propose_until_applied(sim, *entry),
            Action::Propose(entry) => self.propose(sim, *entry),
            Action::Grant { resource, entry } => {
                // The write may be delayed, and leadership may change meanwhile.
                let (entry, delay) = (Entry::Grant { resource, entry }, sim.random_delay(5, 3 * SECOND));
                self.send(sim, self.host, ControlMessage::Propose { entry, by: self.leader_term }, delay);
            }
            Action::Confirm(round) => {
                if sim.profile.members.is_some() && sim.invariants.last_leader().term > self.raft.store.term {
                    self.first_stale_check.get_or_insert(round);
                }
                let mut out = Vec::new();
                self.raft.confirm(round, self.clock.as_nanos(), &mut out);
                self.send_raft(sim, out);
            }
            Action::Renew(renewal) => {
                self.renewed_at = self.clock;
                self.send_to_leader(sim, ControlMessage::Event(Event::Renewal(renewal)), 0);
            }
            Action::Answer { node, answer: reply } => {
                if !self.voters.contains(&node) {
                    sim.pair.count(super::learners::LEARNER_RENEWALS);
                }
                if let Some(start) = self.renewing.remove(&node) {
                    self.send(sim, host_of(&node), ControlMessage::Reply(start, Event::Renewed(reply)), 0);
                }
            }
            Action::Demand { node, demand: node_request } => {
                let delay = if sim.profile.has_attachments { sim.random_delay(3, 2 * SECOND) } else { 0 };
                self.send(sim, host_of(&node), ControlMessage::Event(Event::Demand(node_request)), delay)
            }
            Action::Decline(declined) => self.send_to_leader(sim, ControlMessage::Event(Event::Declined(declined)), 0),
            Action::Inquire(node) => self.send(sim, host_of(&node), ControlMessage::QueryInFlight, 0),
            Action::Fence { node, ticket: operation_id, delay, .. } => self.fence(sim, node, delay, operation_id),
            Action::WithdrawFencing => self.withdraw_fencing(sim),
            Action::Touch => sim.hosts[self.host].has_run_agent = true,
            Action::Run { number, call, .. } => self.run_address(sim, number, &call),
            Action::Order { ticket: operation_id, order, .. } => self.order(sim, VolumeRequest { operation_id, order }),
            Action::Log(level, message) => sim.note(|| format!("{}: manager [{level:?}] {message}", NAMES[self.host])),
            Action::FenceSelf(_) | Action::Consult { .. } => unreachable!("no simulation run uses that policy"),
            Action::Kill(_) | Action::Result(_) => {}
        }
    }

    /// Schedules a wake-up for the earliest deadline of the state machines.
    fn schedule_wake(&mut self, sim: &mut ClusterSimulation) {
        let pair = self.pair.as_ref().and_then(TwoNodeFailover::next_deadline);
        let deadline =
            pair.into_iter().chain(self.power.next_deadline()).fold(self.controller.next_deadline(), Instant::min);
        let at = sim.when(self.host, deadline).max(sim.now + MILLISECOND);
        if self.wake_at.is_none_or(|earlier| at < earlier) {
            self.wake_at = Some(at);
            sim.send_input(self.host, at - sim.now, Input::Wake);
        }
    }
}

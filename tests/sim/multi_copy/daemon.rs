//! One incarnation of a daemon's cluster manager: the production controller, with a simulated I/O layer.

use std::collections::BTreeMap;
use std::sync::Arc;

use shimai_cluster::controller::{Action, Contact, Controller, Event, LeaderTerm, MembershipView};
use shimai_cluster::fencing::machine;
use shimai_cluster::grants::{FailoverMethod, LeaseTiming, TwoNodeEvent};
use shimai_cluster::state::{Charter, ClusterState, Entry, Incarnation, LeaderId};
use shimai_model::copies::{CopyReport, GrantView};
use shimai_model::time::Instant;

use super::replica::ReplicaInput;
use super::simulation::{HostId, Input, NAMES, RESOURCE, Scheduled, Simulation, host_of};
use super::two_node::TwoNode;
use crate::cluster::power::Power;
use crate::cluster::raft::{Message, Payload, Raft};
use crate::profile::{MICROSECOND, MILLISECOND, SECOND};

/// The interval of Raft's heartbeats and timers. It is as long as the shortest election timeout allows, to save events.
const TICK: u64 = 100 * MILLISECOND;
/// The interval after which an entry that has not been applied yet is proposed again.
pub(super) const RETRY_INTERVAL: u64 = 400 * MILLISECOND;

#[derive(Debug)]
pub(super) enum DaemonInput {
    Message {
        from: HostId,
        start: Incarnation,
        /// The sender's voter-set epoch.
        epoch: Charter,
        message: ControlMessage,
    },
    /// An event from the replica.
    Event(Box<Event<'static>>),
    Report(Box<CopyReport>),
    /// An entry from an operator.
    Propose(Box<Entry>),
    Force,
    Fencing(Box<machine::Event>),
    TwoNode(TwoNodeEvent),
    Tick,
    Wake,
}

/// A message between members on the control network.
#[derive(Debug)]
pub(super) enum ControlMessage {
    Raft(Message),
    /// The heartbeat of two-node failover, which is sent whether or not Raft runs.
    Heartbeat(Incarnation),
    /// A proposal to the leader. `by` is set if only that leader may write the entry.
    Propose {
        entry: Box<Entry>,
        by: Option<LeaderId>,
    },
    Event(Box<Event<'static>>),
    QueryInFlight,
    /// A reply, which only the requesting incarnation receives.
    Reply(Incarnation, Box<Event<'static>>),
}

/// The queues between the manager and the replica. Each keeps its own order, and may overtake the others.
#[derive(Clone, Copy)]
pub(super) enum Queue {
    Orders,
    Views,
    Events,
}

pub(super) struct Daemon {
    pub(super) host: HostId,
    pub(super) incarnation: Incarnation,
    pub(super) raft: Raft,
    pub(super) state: Arc<ClusterState>,
    pub(super) applied: usize,
    /// The number of entries committed before this start. They are replayed without notifying the controller.
    replayed: usize,
    /// The time until which the daemon does not apply the log.
    pub(super) stalled_until: u64,
    pub(super) controller: Controller,
    /// True while `replace-daemon` runs.
    pub(super) is_replaced: bool,
    needs_look: bool,
    pub(super) has_quorum: bool,
    contacts: [Option<Contact>; NAMES.len()],
    pub(super) leader_term: Option<LeaderId>,
    leader_terms: u64,
    /// The log's length when this leader term began.
    inherited: usize,
    /// The log indices of this leader's grant entries that are not applied yet.
    open_grants: Vec<usize>,
    /// Entries to propose until they are applied, each with its next proposal time and the log's length before.
    retries: Vec<(Entry, u64, usize)>,
    /// Confirmed leadership checks, each with the log index that must be applied before it completes.
    leadership_checks: Vec<(u64, usize)>,
    /// The incarnation that waits for a renewal's reply, by node.
    renewing: BTreeMap<String, Incarnation>,
    /// The latest view, which a replica gets when its start has finished.
    pub(super) view: Option<GrantView>,
    /// The arrival time of the last message in each [`Queue`].
    pub(super) arrivals: [u64; 3],
    pub(super) clock: Instant,
    wake_at: Option<u64>,
    pub(super) power: Power,
    pub(super) two_node: Option<TwoNode>,
    pub(super) is_raft_stopped: bool,
    /// When Raft was stopped for a two-node failover, until the next leader term begins.
    pub(super) sole_voter_since: Option<Instant>,
}

/// Returns the delay of the next message in a queue whose last message arrives at `last`, and updates that.
pub(super) fn queue_delay(sim: &mut Simulation, last: &mut u64) -> u64 {
    let delay = sim.rng.spread(10 * MICROSECOND, MILLISECOND) + sim.random_delay(40, 100 * MILLISECOND);
    *last = (sim.now + delay).max(*last);
    *last - sim.now
}

impl Daemon {
    pub(super) fn start(sim: &mut Simulation, host: HostId, incarnation: Incarnation) -> Self {
        let store = std::mem::take(&mut sim.hosts[host].store);
        let (clock, node, replayed) = (sim.clock(host), NAMES[host].to_owned(), store.committed);
        let is_fresh_boot = !sim.hosts[host].has_run_agent;
        let controller = Controller::new(node.clone(), incarnation, LeaseTiming::ORDINARY, is_fresh_boot);
        Self {
            host,
            incarnation,
            raft: Raft::start(host, sim.hosts.len(), store, clock.as_nanos(), &mut sim.rng),
            state: Arc::default(),
            applied: 0,
            replayed,
            stalled_until: 0,
            controller: sim.take_resumption(host).into_iter().fold(controller, Controller::with_resumption),
            is_replaced: false,
            needs_look: true,
            has_quorum: false,
            contacts: [None; NAMES.len()],
            leader_term: None,
            leader_terms: 0,
            inherited: 0,
            open_grants: Vec::new(),
            retries: vec![(Entry::Start { node, incarnation }, 0, 0)],
            leadership_checks: Vec::new(),
            renewing: BTreeMap::new(),
            view: None,
            arrivals: [0; 3],
            clock,
            wake_at: None,
            power: Power::new(clock, NAMES[host], &NAMES),
            two_node: sim.profile.failover.map(|_| TwoNode::new(host, incarnation, clock)),
            is_raft_stopped: false,
            sole_voter_since: None,
        }
    }

    pub(super) fn handle(&mut self, sim: &mut Simulation, input: DaemonInput) {
        self.clock = sim.clock(self.host);
        self.apply_committed(sim);
        let is_timer = matches!(input, DaemonInput::Tick | DaemonInput::Wake);
        match input {
            DaemonInput::Message { epoch, message, .. } if epoch != self.raft.store.epoch => {
                self.on_other_epoch(sim, epoch, &message);
            }
            DaemonInput::Message { from, start, message, .. } => self.on_message(sim, from, start, message),
            DaemonInput::Event(event) => self.notify_controller(sim, *event),
            DaemonInput::Report(report) => {
                self.controller.on_copy_report(RESOURCE, *report);
                self.needs_look = true;
            }
            DaemonInput::Propose(entry) => self.propose(sim, entry),
            DaemonInput::Force => {
                if let Some(force) = self.controller.force(RESOURCE) {
                    self.send_to_leader(sim, ControlMessage::Event(Box::new(Event::Force(force))), 0);
                }
            }
            DaemonInput::Fencing(event) => self.notify_fencing(sim, *event),
            DaemonInput::TwoNode(event) => self.notify_two_node(sim, event),
            DaemonInput::Tick => self.on_tick(sim),
            DaemonInput::Wake => self.needs_look |= self.wake_at.take_if(|at| *at <= sim.now).is_some(),
        }
        self.apply_committed(sim);
        if is_timer {
            self.look(sim);
        } else if self.needs_look && self.wake_at.is_none_or(|at| at > sim.now + sim.profile.look_delay) {
            let delay = sim.rng.within(sim.profile.look_delay / 2, sim.profile.look_delay);
            self.wake_after(sim, delay);
        }
    }

    /// Has the controller do its work after `delay` at the latest.
    fn wake_after(&mut self, sim: &mut Simulation, delay: u64) {
        if self.wake_at.is_none_or(|earlier| sim.now + delay < earlier) {
            self.wake_at = Some(sim.now + delay);
            sim.send_input(self.host, delay, Input::Daemon(DaemonInput::Wake));
        }
    }

    fn on_tick(&mut self, sim: &mut Simulation) {
        let jitter = sim.rng.below(10 * MILLISECOND);
        sim.send_input(self.host, TICK + jitter, Input::Daemon(DaemonInput::Tick));
        if !self.is_raft_stopped {
            let mut out = Vec::new();
            self.raft.tick(self.clock.as_nanos(), &mut sim.rng, &mut out);
            if self.two_node.is_some() {
                self.raft.update_voters(None, self.clock.as_nanos(), &mut out);
            }
            self.send_raft(sim, out);
        }
        if self.power.next_deadline().is_some_and(|at| at <= self.clock) {
            self.notify_fencing(sim, machine::Event::Timer);
        }
        self.watch_peer(sim);
        self.propose_again(sim);
        if sim.hosts[self.host].replica.as_ref().is_some_and(|replica| replica.is_starting()) {
            sim.send_input(self.host, 0, Input::Replica(ReplicaInput::ContinueStart));
        }
    }

    fn on_message(&mut self, sim: &mut Simulation, from: HostId, start: Incarnation, message: ControlMessage) {
        self.contacts[from] = Some(Contact { heard: self.clock, start: Some(start) });
        match message {
            ControlMessage::Heartbeat(incarnation) => self.notify_two_node(sim, TwoNodeEvent::Heard { incarnation }),
            ControlMessage::Raft(_) | ControlMessage::Propose { .. } if self.is_raft_stopped => {}
            ControlMessage::Raft(message) => {
                let mut out = Vec::new();
                self.raft.receive(from, message, self.clock.as_nanos(), &mut out);
                self.send_raft(sim, out);
            }
            // A leader's own proposals are queued in memory, so its next incarnation does not write them.
            ControlMessage::Propose { by: Some(_), .. } if start != self.incarnation => {}
            ControlMessage::Propose { entry, by } => self.write(sim, *entry, by),
            ControlMessage::Event(event) => {
                if let Event::Renewal(renewal) = &*event {
                    self.renewing.insert(renewal.node.clone(), start);
                }
                self.notify_controller(sim, *event);
            }
            ControlMessage::QueryInFlight => {
                let (node, in_flight) = (NAMES[self.host].to_owned(), self.controller.in_flight(self.clock));
                self.send(sim, from, ControlMessage::Reply(start, Box::new(Event::InFlight { node, in_flight })), 0);
            }
            ControlMessage::Reply(to, event) if to == self.incarnation => self.notify_controller(sim, *event),
            ControlMessage::Reply(..) => {}
        }
    }

    pub(super) fn send(&self, sim: &mut Simulation, to: HostId, message: ControlMessage, delay: u64) {
        if sim.now >= sim.control_cut_until[self.host][to] {
            let delay = delay + sim.rng.spread(MILLISECOND / 10, 2 * MILLISECOND) + sim.random_delay(200, SECOND);
            let (from, start, epoch) = (self.host, self.incarnation, self.raft.store.epoch);
            let input = Input::Daemon(DaemonInput::Message { from, start, epoch, message });
            sim.after(delay, Scheduled::Input { host: to, start: None, input });
        }
    }

    fn send_to_leader(&self, sim: &mut Simulation, message: ControlMessage, delay: u64) {
        if let Some(leader) = self.raft.leader {
            self.send(sim, leader, message, delay);
        }
    }

    fn send_raft(&self, sim: &mut Simulation, out: Vec<(HostId, Message)>) {
        out.into_iter().for_each(|(to, message)| self.send(sim, to, ControlMessage::Raft(message), 0));
    }

    /// Appends an entry to the log if this member is the leader.
    pub(super) fn write(&mut self, sim: &mut Simulation, entry: Entry, by: Option<LeaderId>) {
        let mut out = Vec::new();
        let index = self.raft.propose(Payload::Command(entry), self.clock.as_nanos(), &mut out);
        self.open_grants.extend(index.filter(|_| by.is_some() && by == self.leader_term));
        self.send_raft(sim, out);
    }

    fn propose(&self, sim: &mut Simulation, entry: Box<Entry>) {
        let delay = sim.random_delay(15, SECOND);
        self.send_to_leader(sim, ControlMessage::Propose { entry, by: None }, delay);
    }

    pub(super) fn propose_until_applied(&mut self, sim: &mut Simulation, entry: Entry) {
        self.retries.push((entry, 0, sim.log.len()));
        self.propose_again(sim);
    }

    fn propose_again(&mut self, sim: &mut Simulation) {
        for index in 0..self.retries.len() {
            if self.raft.leader.is_some() && self.retries[index].1 <= sim.now {
                self.retries[index].1 = sim.now + RETRY_INTERVAL;
                self.propose(sim, Box::new(self.retries[index].0.clone()));
            }
        }
    }

    /// Applies committed entries, and notifies the controller of changes.
    fn apply_committed(&mut self, sim: &mut Simulation) {
        sim.on_committed(&self.raft);
        if self.applied < self.replayed {
            (self.state, self.applied) = (sim.log.after(self.replayed - 1).0, self.replayed);
        }
        let leads = self.raft.leader_id().filter(|_| !self.is_raft_stopped);
        if std::mem::replace(&mut self.leader_term, leads) != leads {
            (self.open_grants, self.leadership_checks) = Default::default();
            (self.leader_terms, self.inherited) = (self.leader_terms + 1, self.raft.store.log.len());
            let since = self.sole_voter_since.take_if(|_| leads.is_some()).unwrap_or(self.clock);
            let term = leads.map(|id| LeaderTerm { number: self.leader_terms, id, since });
            self.notify_controller(sim, Event::Reign(term));
        }
        while self.applied < self.raft.committed && sim.now >= self.stalled_until {
            self.apply(sim);
        }
        self.leadership_checks.append(&mut self.raft.confirmed);
        while let Some(at) = self.leadership_checks.iter().position(|it| self.inherited.max(it.1) <= self.applied) {
            let (round, _) = self.leadership_checks.remove(at);
            self.notify_controller(sim, Event::Confirmed { round, is_confirmed: true });
        }
    }

    fn apply(&mut self, sim: &mut Simulation) {
        let slot = self.raft.store.log[self.applied].clone();
        let is_news;
        (self.state, is_news) = sim.log.after(self.applied);
        self.applied += 1;
        if let Payload::Command(entry) = &slot.payload {
            let is_ours = self.retries.extract_if(.., |it| it.0 == *entry && it.2 < self.applied).count() > 0;
            self.notify_controller(sim, Event::Followed { entry, is_news });
            if is_ours {
                self.notify_controller(sim, Event::Written(entry));
            }
            self.apply_to_fencing(sim, entry, is_news);
        }
        if self.open_grants.extract_if(.., |index| *index == self.applied).count() > 0 {
            self.notify_controller(sim, Event::Decided(RESOURCE.into()));
        }
    }

    /// Lets the controller do all work that is due, if anything has happened.
    fn look(&mut self, sim: &mut Simulation) {
        let has_quorum = !self.is_raft_stopped && self.raft.last_majority_contact(self.clock.as_nanos()).is_some();
        if std::mem::replace(&mut self.has_quorum, has_quorum) == has_quorum && !self.needs_look {
            return;
        }
        self.contacts[self.host] = Some(Contact { heard: self.clock, start: Some(self.incarnation) });
        let contacts = NAMES.iter().zip(self.contacts).filter(|_| self.leader_term.is_some());
        let contacts = contacts.filter_map(|(name, contact)| Some(((*name).to_owned(), contact?))).collect();
        let (charter, freezes) = (self.raft.store.epoch, sim.profile.failover == Some(FailoverMethod::Fencing));
        let view = MembershipView { charter, has_quorum, freezes, is_vetoed: false, contacts };
        self.notify_controller(sim, Event::Look(view));
        self.controller.check();
        self.needs_look = false;
        let at = sim.hosts[self.host].clock.when(self.controller.next_deadline()).max(sim.now + MILLISECOND);
        self.wake_after(sim, at - sim.now);
    }

    fn notify_controller(&mut self, sim: &mut Simulation, event: Event<'_>) {
        let mut actions = Vec::new();
        self.needs_look = true;
        self.controller.handle((self.clock, sim.date()), &self.state, event, &mut actions);
        actions.into_iter().for_each(|action| self.perform(sim, action));
        for (_, view) in self.controller.take_grant_views() {
            if let (Some(view), Some(replica)) = (&view, &sim.hosts[self.host].replica) {
                let input = ReplicaInput::View { run: replica.run, view: Box::new(view.clone()) };
                self.send_to_replica(sim, Queue::Views, input);
            }
            self.view = view;
        }
    }

    fn send_to_replica(&mut self, sim: &mut Simulation, queue: Queue, input: ReplicaInput) {
        let delay = queue_delay(sim, &mut self.arrivals[queue as usize]);
        sim.send_input(self.host, delay, Input::Replica(input));
    }

    fn perform(&mut self, sim: &mut Simulation, action: Action) {
        let event = |event| ControlMessage::Event(Box::new(event));
        match action {
            Action::Insist(entry) => self.propose_until_applied(sim, *entry),
            Action::Propose(entry) => self.propose(sim, entry),
            Action::Grant { resource, entry } => {
                let (entry, delay) = (Box::new(Entry::Grant { resource, entry }), sim.random_delay(8, SECOND));
                self.send(sim, self.host, ControlMessage::Propose { entry, by: self.leader_term }, delay);
            }
            Action::Confirm(round) => {
                let mut out = Vec::new();
                self.raft.confirm(round, self.clock.as_nanos(), &mut out);
                self.send_raft(sim, out);
            }
            Action::Renew(renewal) => self.send_to_leader(sim, event(Event::Renewal(renewal)), 0),
            Action::Answer { node, answer } => {
                if let Some(start) = self.renewing.remove(&node) {
                    self.send(sim, host_of(&node), ControlMessage::Reply(start, Box::new(Event::Renewed(answer))), 0);
                }
            }
            Action::Demand { node, demand } => self.send(sim, host_of(&node), event(Event::Demand(demand)), 0),
            Action::Decline(declined) => self.send_to_leader(sim, event(Event::Declined(declined)), 0),
            Action::Inquire(node) => self.send(sim, host_of(&node), ControlMessage::QueryInFlight, 0),
            Action::Touch => sim.hosts[self.host].has_run_agent = true,
            Action::Order { ticket, order, .. } => {
                self.send_to_replica(sim, Queue::Orders, ReplicaInput::Order { ticket, order: Box::new(order) });
            }
            Action::Log(level, message) => sim.note(|| format!("{}: manager [{level:?}] {message}", NAMES[self.host])),
            Action::Fence { node, ticket, delay, .. } => {
                let incarnation = self.state.start_of(&node);
                let event = self.power.request((node, incarnation), delay, ticket, sim.rng.next());
                self.notify_fencing(sim, event);
            }
            Action::WithdrawFencing => self.power.withdrawals().into_iter().for_each(|it| self.notify_fencing(sim, it)),
            Action::FenceSelf(_) | Action::Run { .. } | Action::Consult { .. } => {
                unreachable!("the cluster has no watchdog, agents or policy")
            }
            Action::Kill(_) | Action::Result(_) => {}
        }
    }
}

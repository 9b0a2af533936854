//! One incarnation of a daemon: the production controller, with a simulated I/O layer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shimai::cluster::controller::{Action, Contact, Controller, Event, Reign, Sight};
use shimai::cluster::fencing::machine;
use shimai::cluster::grants::{Mark, Means, Pair, PairEvent, Timing};
use shimai::cluster::state::{Charter, ClusterState, Entry, Incarnation, LeaderId};
use shimai::model::time::Instant;

use super::address::Loan;
use super::duel;
use super::power::Power;
use super::raft::{Message, Payload, Raft};
use super::replica::Errand;
use super::world::{Happening, HostId, Mend, NAMES, Shot, World, host_of};
use crate::profile::{MILLISECOND, SECOND};

const TICK: u64 = 50 * MILLISECOND;
/// The interval after which an entry that has not been applied yet is proposed again.
const INSIST: u64 = 400 * MILLISECOND;

/// An input to a daemon process.
#[derive(Debug)]
pub(crate) enum Input {
    Letter {
        from: HostId,
        start: Incarnation,
        charter: Charter,
        letter: Letter,
    },
    Shot(Shot),
    Fencing(machine::Event),
    Marked(Option<Mark>),
    /// An event from an agent or from the replica.
    Event(Event<'static>),
    /// A request for the replica.
    Errand(Errand),
    /// A configuration change from an operator.
    Typed(Entry),
    Force,
    Tick,
    Wake,
}

/// A message between members on the control network.
#[derive(Clone, Debug)]
pub(crate) enum Letter {
    Raft(Message),
    /// The heartbeat of a two-node cluster, sent whether or not Raft is running.
    Hello(Incarnation),
    /// A proposal to the leader. `by` is set if only that leader may write the entry.
    Propose {
        entry: Entry,
        by: Option<LeaderId>,
    },
    /// An event from one controller to another.
    Event(Event<'static>),
    /// Asks a member which operations it has in flight.
    Inquiry,
    /// A reply. It uses the requester's connection, so only that incarnation receives it.
    Answer(Incarnation, Event<'static>),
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
    is_stirred: bool,
    pub(crate) has_quorum: bool,
    /// The virtual IP, if this process started it. An address left by an earlier process is not renewed.
    pub(crate) address: Option<Loan>,
    pub(crate) contacts: BTreeMap<HostId, Contact>,
    pub(crate) reign: Option<LeaderId>,
    reigns: u64,
    /// The log's length when this leader term began.
    inherited: usize,
    /// The two-node failover state machine, if there is no third vote.
    pub(crate) pair: Option<Pair>,
    /// Whether raft is stopped.
    pub(crate) is_out: bool,
    /// The committed voter set.
    pub(crate) voters: BTreeSet<String>,
    /// The time of the last message from the peer, and whether its loss has been reported.
    pub(crate) peer_heard: (Instant, bool),
    pub(crate) shot_at: Option<Instant>,
    /// The resources of this leader's grant entries that are not applied yet, by log index.
    open: BTreeMap<usize, String>,
    /// Entries to propose until they are applied, each with its next proposal time and the log's length before the
    /// first one.
    insisted: Vec<(Entry, u64, usize)>,
    /// Confirmed leadership checks, each with the log index that must be applied before it completes.
    rounds: Vec<(u64, usize)>,
    pub(crate) power: Power,
    /// The incarnation that is waiting for a lease renewal reply, by node.
    renewing: BTreeMap<String, Incarnation>,
    /// The clock reading for the input that is being handled.
    pub(crate) clock: Instant,
    pub(crate) renewed_at: Instant,
    wake_at: Option<u64>,
}

impl Process {
    pub(crate) fn start(world: &mut World, host: HostId, incarnation: Incarnation) -> Self {
        let mut store = std::mem::take(&mut world.hosts[host].store);
        store.starts.push(incarnation);
        let (clock, node, replayed) = (world.clock(host), NAMES[host].to_owned(), store.committed);
        Self {
            host,
            incarnation,
            raft: Raft::start(host, world.hosts.len(), store, clock.as_nanos(), &mut world.rng),
            state: Arc::default(),
            applied: 0,
            replayed,
            stalled_until: 0,
            controller: Controller::new(node.clone(), incarnation, Timing::ORDINARY, !world.hosts[host].is_touched),
            is_stirred: true,
            has_quorum: false,
            address: None,
            contacts: BTreeMap::new(),
            reign: None,
            reigns: 0,
            inherited: 0,
            pair: world.profile.means.map(|_| duel::start(host, incarnation)),
            is_out: world.doubtful == Some(host),
            voters: BTreeSet::new(),
            peer_heard: (clock, false),
            shot_at: None,
            open: BTreeMap::new(),
            insisted: vec![(Entry::Start { node, incarnation }, 0, 0)],
            rounds: Vec::new(),
            power: Power::new(clock),
            renewing: BTreeMap::new(),
            clock,
            renewed_at: clock,
            wake_at: None,
        }
    }

    pub(crate) fn handle(&mut self, world: &mut World, input: Input) {
        self.clock = world.clock(self.host);
        self.follow_raft(world);
        match input {
            Input::Letter { from, start, charter, letter } => self.on_envelope(world, (from, start), charter, letter),
            Input::Shot(Shot { request, is_confirmed, .. }) => {
                self.duel(world, PairEvent::Fenced { request, is_confirmed })
            }
            Input::Fencing(event) => self.tell_fencing(world, event),
            Input::Marked(other) => self.duel(world, PairEvent::Marked { other }),
            Input::Event(event) => self.tell(world, event),
            Input::Errand(errand) => world.carry_out(self.host, errand),
            Input::Typed(entry) => self.propose(world, entry),
            Input::Force => self.force(world),
            Input::Tick => self.on_tick(world),
            Input::Wake if self.wake_at.take_if(|at| *at <= world.now).is_some() => {
                self.is_stirred = true;
                self.tell_fencing(world, machine::Event::Timer);
                self.duel(world, PairEvent::Tick);
            }
            Input::Wake => {}
        }
        self.follow_raft(world);
        self.look(world);
        self.plan_wake(world);
    }

    fn on_tick(&mut self, world: &mut World) {
        world.send_input(self.host, TICK, Input::Tick);
        if !self.is_out {
            let mut out = Vec::new();
            self.raft.tick(self.clock.as_nanos(), &mut world.rng, &mut out);
            if world.rng.below(10) == 0 {
                self.raft.tend_voters(world.doubtful, self.clock.as_nanos(), &mut out);
            }
            self.send_raft(world, out);
            self.replace_member(world);
        }
        self.watch_peer(world);
        self.propose_again(world);
        self.prolong_address(world);
        world.go_on_starting(self.host);
    }

    /// On the leader, wipes a member with an untrusted store once it has lost its vote.
    fn replace_member(&mut self, world: &mut World) {
        let has_no_vote = |host: &mut HostId| !self.voters.contains(NAMES[*host]);
        if self.reign.is_some()
            && self.applied == self.raft.committed
            && let Some(host) = world.doubtful.take_if(has_no_vote)
        {
            let charter = self.raft.store.charter;
            world.schedule(world.now, Happening::Mend(Mend::Wipe { host, charter, is_doubtful: true }));
        }
    }

    pub(crate) fn on_letter(&mut self, world: &mut World, (from, start): (HostId, Incarnation), letter: Letter) {
        self.contacts.insert(from, Contact { heard: self.clock, start: Some(start) });
        match letter {
            Letter::Hello(incarnation) => self.duel(world, PairEvent::Heard { incarnation }),
            Letter::Raft(_) if self.is_out => {}
            Letter::Raft(message) => {
                let mut out = Vec::new();
                self.raft.receive(from, message, self.clock.as_nanos(), &mut out);
                self.send_raft(world, out);
            }
            // A leader's own proposals are queued in memory, so its next incarnation does not write those left at its
            // death.
            Letter::Propose { by, .. }
                if by.is_some() && by == self.reign && from == self.host && start != self.incarnation => {}
            Letter::Propose { entry, by } => match self.raft.leader {
                // Entries that depend on the leader's clock should not be forwarded. Forward them anyway, to test that
                // the log makes this harmless.
                Some(leader) if leader != self.host && world.rng.coin() => {
                    self.send(world, leader, Letter::Propose { entry, by }, 0)
                }
                _ => self.write(world, entry, by),
            },
            Letter::Event(event) => {
                if let Event::Renewal(renewal) = &event {
                    self.renewing.insert(renewal.node.clone(), start);
                }
                self.tell(world, event);
            }
            Letter::Inquiry => {
                let (node, in_flight) = (NAMES[self.host].to_owned(), self.controller.in_flight(self.clock));
                self.send(world, from, Letter::Answer(start, Event::InFlight { node, in_flight }), 0);
            }
            Letter::Answer(to, event) if to == self.incarnation => self.tell(world, event),
            Letter::Answer(..) => {}
        }
    }

    pub(crate) fn send(&self, world: &mut World, to: HostId, letter: Letter, delay: u64) {
        let (from, start, charter) = (self.host, self.incarnation, self.raft.store.charter);
        world.send_letter(from, to, delay, Input::Letter { from, start, charter, letter });
    }

    fn send_to_leader(&self, world: &mut World, letter: Letter, delay: u64) {
        if let Some(leader) = self.raft.leader {
            self.send(world, leader, letter, delay);
        }
    }

    fn send_raft(&mut self, world: &mut World, out: Vec<(HostId, Message)>) {
        out.into_iter().for_each(|(to, message)| self.send(world, to, Letter::Raft(message), 0));
    }

    /// Appends an entry to the log if this process is the leader.
    pub(crate) fn write(&mut self, world: &mut World, entry: Entry, by: Option<LeaderId>) {
        let mut out = Vec::new();
        let resource = if let Entry::Grant { resource, .. } = &entry { Some(resource.clone()) } else { None };
        let index = self.raft.propose(Payload::Command(entry), self.clock.as_nanos(), &mut out);
        if let (Some(index), Some(resource), true) = (index, resource, by.is_some() && by == self.reign) {
            self.open.insert(index, resource);
        }
        self.send_raft(world, out);
    }

    fn propose(&self, world: &mut World, entry: Entry) {
        let delay = world.detour(30, 4 * SECOND);
        self.send_to_leader(world, Letter::Propose { entry, by: None }, delay);
    }

    pub(crate) fn insist(&mut self, world: &mut World, entry: Entry) {
        self.insisted.push((entry, 0, world.laws.committed()));
        self.propose_again(world);
    }

    fn propose_again(&mut self, world: &mut World) {
        for index in 0..self.insisted.len() {
            if self.raft.leader.is_some() && self.insisted[index].1 <= world.now {
                self.insisted[index].1 = world.now + INSIST;
                self.propose(world, self.insisted[index].0.clone());
            }
        }
    }

    fn force(&self, world: &mut World) {
        if let Some(force) = self.controller.force(super::replica::RESOURCE) {
            self.send_to_leader(world, Letter::Event(Event::Force(force)), 0);
        }
    }

    /// Applies committed entries, and notifies the state machines of changes.
    fn follow_raft(&mut self, world: &mut World) {
        world.on_committed(&self.raft);
        while self.applied < self.replayed {
            self.apply(world);
        }
        let leads = self.raft.leader_id().filter(|_| !self.is_out);
        if std::mem::replace(&mut self.reign, leads) != leads {
            (self.open, self.rounds) = Default::default();
            (self.reigns, self.inherited) = (self.reigns + 1, self.raft.store.log.len());
            let reign =
                leads.map(|id| Reign { number: self.reigns, id, since: self.shot_at.take().unwrap_or(self.clock) });
            self.tell(world, Event::Reign(reign));
        }
        let before = self.applied;
        while self.applied < self.raft.committed && world.now >= self.stalled_until {
            self.apply(world);
        }
        if self.applied > before {
            self.duel(world, PairEvent::Tick);
        }
        self.rounds.append(&mut self.raft.confirmed);
        let is_done = |(_, index): &mut (u64, usize)| self.inherited.max(*index) <= self.applied;
        for (round, _) in self.rounds.extract_if(.., is_done).collect::<Vec<_>>() {
            self.tell(world, Event::Confirmed { round, is_confirmed: true });
        }
    }

    fn apply(&mut self, world: &mut World) {
        let slot = self.raft.store.log[self.applied].clone();
        let is_news;
        (self.state, is_news) = world.laws.after(self.applied);
        self.applied += 1;
        match &slot.payload {
            Payload::Voters(voters) => self.voters = voters.iter().map(|host| NAMES[*host].to_owned()).collect(),
            Payload::Command(entry) if self.applied > self.replayed => self.on_entry(world, entry, is_news),
            Payload::Command(_) | Payload::Blank => {}
        }
        if let Some(resource) = self.open.remove(&self.applied) {
            self.tell(world, Event::Decided(resource));
        }
    }

    fn on_entry(&mut self, world: &mut World, entry: &Entry, is_news: bool) {
        let is_ours =
            self.insisted.extract_if(.., |(own, _, before)| own == entry && *before < self.applied).count() > 0;
        self.tell(world, Event::Followed { entry, is_news });
        if is_ours {
            self.tell(world, Event::Written(entry));
        }
        self.fence_after(world, entry, is_news);
    }

    pub(crate) fn freezes(&self, world: &World) -> bool {
        world.profile.means == Some(Means::Fencing)
    }

    fn look(&mut self, world: &mut World) {
        let has_quorum = !self.is_out && self.raft.majority_heard(self.clock.as_nanos()).is_some();
        if std::mem::replace(&mut self.has_quorum, has_quorum) == has_quorum && !self.is_stirred {
            return;
        }
        self.contacts.insert(self.host, Contact { heard: self.clock, start: Some(self.incarnation) });
        let contacts = self.contacts.iter().filter(|_| self.reign.is_some());
        let contacts = contacts.map(|(host, contact)| (NAMES[*host].to_owned(), *contact)).collect();
        let (charter, freezes) = (self.raft.store.charter, self.freezes(world));
        self.tell(world, Event::Look(Sight { charter, has_quorum, freezes, is_vetoed: false, contacts }));
        self.controller.check();
        self.is_stirred = false;
    }

    fn tell(&mut self, world: &mut World, event: Event<'_>) {
        let mut actions = Vec::new();
        self.is_stirred = true;
        self.controller.handle((self.clock, world.date()), &self.state, event, &mut actions);
        actions.into_iter().for_each(|action| self.perform(world, action));
    }

    fn perform(&mut self, world: &mut World, action: Action) {
        match action {
            Action::Insist(entry) => self.insist(world, *entry),
            Action::Propose(entry) => self.propose(world, *entry),
            Action::Grant { resource, entry } => {
                // The write may be delayed, and leadership may change meanwhile.
                let (entry, delay) = (Entry::Grant { resource, entry }, world.detour(5, 3 * SECOND));
                self.send(world, self.host, Letter::Propose { entry, by: self.reign }, delay);
            }
            Action::Confirm(round) => {
                let mut out = Vec::new();
                self.raft.confirm(round, self.clock.as_nanos(), &mut out);
                self.send_raft(world, out);
            }
            Action::Renew(renewal) => {
                self.renewed_at = self.clock;
                self.send_to_leader(world, Letter::Event(Event::Renewal(renewal)), 0);
            }
            Action::Answer { node, answer } => {
                if let Some(start) = self.renewing.remove(&node) {
                    self.send(world, host_of(&node), Letter::Answer(start, Event::Renewed(answer)), 0);
                }
            }
            Action::Demand { node, demand } => {
                self.send(world, host_of(&node), Letter::Event(Event::Demand(demand)), 0)
            }
            Action::Decline(declined) => self.send_to_leader(world, Letter::Event(Event::Declined(declined)), 0),
            Action::Inquire(node) => self.send(world, host_of(&node), Letter::Inquiry, 0),
            Action::Fence { node, ticket, delay, .. } => self.fence(world, node, delay, ticket),
            Action::WithdrawFencing => self.withdraw_fencing(world),
            Action::Touch => world.hosts[self.host].is_touched = true,
            Action::Run { number, call, .. } => self.run_address(world, number, &call),
            Action::Order { ticket, order, .. } => self.order(world, Errand { ticket, order }),
            Action::Log(level, sentence) => {
                world.tell(|| format!("{}: manager [{level:?}] {sentence}", NAMES[self.host]))
            }
            Action::FenceSelf(_) | Action::Consult { .. } => unreachable!("no world has that policy"),
            Action::Kill(_) | Action::Result(_) => {}
        }
    }

    /// Schedules a wake-up for the earliest deadline of the state machines.
    fn plan_wake(&mut self, world: &mut World) {
        let pair = self.pair.as_ref().and_then(Pair::next_deadline);
        let deadline = pair
            .into_iter()
            .chain(self.power.machine.next_deadline())
            .fold(self.controller.next_deadline(), Instant::min);
        let at = world.when(self.host, deadline).max(world.now + MILLISECOND);
        if self.wake_at.is_none_or(|earlier| at < earlier) {
            self.wake_at = Some(at);
            world.send_input(self.host, at - world.now, Input::Wake);
        }
    }
}

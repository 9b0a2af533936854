//! One start of the daemon: the product's machines, and what the shell around them would do.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shimai::cluster::grants::{
    Answer, Entry as GrantEntry, Holder, HolderAction, HolderEvent, HolderSettings, Leader, LeaderAction, LeaderEvent,
    Mark, Means, Pair, PairEvent, Renewal, Timing,
};
use shimai::cluster::state::{Charter, ClusterState, Entry, Incarnation, LeaderId};
use shimai::model::time::Instant;

use crate::clients::Request;
use crate::duel;
use crate::raft::{Message, Payload, Raft};
use crate::replica::{Operation, Packet, RESOURCE, Replica};
use crate::world::{DATA, Happening, HostId, MILLISECOND, Mend, NAMES, SECOND, Shot, World};

const TICK: u64 = 50 * MILLISECOND;
/// After this long without a word a node is not thought of as a successor.
const PATIENCE: u64 = SECOND;

/// What reaches a process.
#[derive(Debug)]
pub(crate) enum Input {
    Letter { from: HostId, charter: Charter, letter: Letter },
    Shot(Shot),
    Marked(Option<Mark>),
    Packet { connection: u64, packet: Packet },
    Disk { operation: Operation, is_done: bool },
    Request(Request),
    Tick,
    Wake,
}

/// What members say to each other on the control network.
#[derive(Clone, Debug)]
pub(crate) enum Letter {
    Raft(Message),
    /// A pair shows that it is there, whether raft runs or not.
    Hello(Incarnation),
    Renewal(Renewal),
    Answer(Answer),
    /// To the leader; `by` is set on what only that leader may write.
    Propose {
        entry: Entry,
        by: Option<LeaderId>,
    },
    /// To the holder: the plan wants the resource elsewhere.
    Release,
}

pub(crate) struct Process {
    pub(crate) host: HostId,
    pub(crate) incarnation: Incarnation,
    pub(crate) raft: Raft,
    pub(crate) state: ClusterState,
    applied: usize,
    replayed: usize,
    /// Until when the log is not followed.
    pub(crate) stalled_until: u64,
    leader: Leader,
    pub(crate) holder: Holder,
    pub(crate) replica: Replica,
    pub(crate) reign: Option<LeaderId>,
    /// Of two voters without a third.
    pub(crate) pair: Option<Pair>,
    /// Whether raft is stopped.
    pub(crate) is_out: bool,
    /// As committed.
    pub(crate) voters: BTreeSet<String>,
    /// When the peer was last heard, and whether its silence was told.
    pub(crate) peer_heard: (Instant, bool),
    pub(crate) shot_at: Option<Instant>,
    /// Own proposals by index, until they are applied.
    open: BTreeMap<usize, String>,
    /// Rounds that wait until enough is applied.
    rounds: Vec<(u64, usize)>,
    events: Vec<HolderEvent>,
    /// The clock as read for what is being handled.
    pub(crate) clock: Instant,
    last_reading: Instant,
    renewed_at: Instant,
    wake_at: Option<u64>,
    said_start_at: u64,
}

impl Process {
    pub(crate) fn start(world: &mut World, host: HostId, incarnation: Incarnation) -> Self {
        let mut store = std::mem::take(&mut world.hosts[host].store);
        store.starts.push(incarnation);
        let clock = world.clock(host);
        let is_pair = world.hosts.len() == 2;
        let settings =
            HolderSettings { freezes: world.profile.means == Some(Means::Fencing), ..HolderSettings::default() };
        let replayed = store.committed;
        let raft = Raft::start(host, world.hosts.len(), store, clock.as_nanos(), &mut world.rng);
        Self {
            host,
            incarnation,
            raft,
            state: ClusterState::default(),
            applied: 0,
            replayed,
            stalled_until: 0,
            leader: Leader::new(Timing::ORDINARY, incarnation.random),
            holder: Holder::new(NAMES[host].into(), incarnation, settings),
            replica: Replica::default(),
            reign: None,
            pair: is_pair.then(|| duel::start(host, incarnation)),
            is_out: world.doubtful == Some(host),
            voters: BTreeSet::new(),
            peer_heard: (clock, false),
            shot_at: None,
            open: BTreeMap::new(),
            rounds: Vec::new(),
            events: Vec::new(),
            clock,
            last_reading: clock,
            renewed_at: clock,
            wake_at: None,
            said_start_at: 0,
        }
    }

    pub(crate) fn connections(&self) -> Vec<u64> {
        self.replica.link.iter().map(|link| link.connection).collect()
    }

    pub(crate) fn tell(&mut self, event: HolderEvent) {
        self.events.push(event);
    }

    pub(crate) fn handle(&mut self, world: &mut World, input: Input) {
        self.clock = world.read_clock(self.host, &mut self.last_reading);
        match input {
            Input::Letter { from, charter, letter } => self.on_envelope(world, from, charter, letter),
            Input::Shot(Shot { request, is_confirmed, .. }) => {
                self.duel(world, PairEvent::Fenced { request, is_confirmed });
            }
            Input::Marked(other) => self.duel(world, PairEvent::Marked { other }),
            Input::Packet { connection, packet } => self.on_packet(world, connection, packet),
            Input::Disk { operation, is_done } => self.on_disk(world, operation, is_done),
            Input::Request(request) => self.on_request(world, request),
            Input::Tick => self.on_tick(world),
            Input::Wake => {
                self.wake_at = None;
                self.tell(HolderEvent::Tick);
                self.lead(world, LeaderEvent::Tick);
                self.duel(world, PairEvent::Tick);
            }
        }
        self.follow_raft(world);
        self.hold(world);
        self.settle(world);
        self.hold(world);
        self.plan_wake(world);
    }

    fn on_tick(&mut self, world: &mut World) {
        let (host, incarnation) = (self.host, self.incarnation);
        world.schedule(world.now + TICK, Happening::Tick { host, incarnation });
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
        self.say_start(world);
        self.choose(world);
        if host < DATA {
            self.attach(world);
            self.judge_link(world);
            self.keep_link(world);
            self.refresh_address(world);
        }
    }

    /// A member whose store is doubtful begins anew once it has no vote any more.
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

    pub(crate) fn on_letter(&mut self, world: &mut World, from: HostId, letter: Letter) {
        match letter {
            Letter::Hello(incarnation) => self.duel(world, PairEvent::Heard { incarnation }),
            Letter::Raft(_) if self.is_out => {}
            Letter::Raft(message) => {
                let mut out = Vec::new();
                self.raft.receive(from, message, self.clock.as_nanos(), &mut out);
                self.send_raft(world, out);
            }
            Letter::Renewal(renewal) => self.lead(world, LeaderEvent::Renewal(renewal)),
            Letter::Answer(answer) => self.tell(HolderEvent::Answer(answer)),
            Letter::Propose { entry, by } => match self.raft.leader {
                // Nobody should forward what rests on a clock; the log has to see to it that this does no harm.
                Some(leader) if leader != self.host && world.rng.below(2) == 0 => {
                    let charter = self.raft.store.charter;
                    world.send_letter(self.host, leader, charter, Letter::Propose { entry, by }, 0);
                }
                _ => self.write(world, entry, by),
            },
            Letter::Release => self.tell(HolderEvent::Release { resource: RESOURCE.into() }),
        }
    }

    fn send_raft(&mut self, world: &mut World, out: Vec<(HostId, Message)>) {
        for (to, message) in out {
            world.send_letter(self.host, to, self.raft.store.charter, Letter::Raft(message), 0);
        }
    }

    /// Writes an entry if this process leads.
    pub(crate) fn write(&mut self, world: &mut World, entry: Entry, by: Option<LeaderId>) {
        let mut out = Vec::new();
        let resource = if let Entry::Grant { resource, .. } = &entry { Some(resource.clone()) } else { None };
        let index = self.raft.propose(Payload::Command(entry), self.clock.as_nanos(), &mut out);
        if let (Some(index), Some(resource), true) = (index, resource, by.is_some() && by == self.reign) {
            self.open.insert(index, resource);
        }
        self.send_raft(world, out);
    }

    fn propose(&mut self, world: &mut World, entry: Entry) {
        let Some(leader) = self.raft.leader else { return };
        // Some take a long way.
        let delay = if world.rng.below(30) == 0 { world.rng.spread(10 * MILLISECOND, 4 * SECOND) } else { 0 };
        world.send_letter(self.host, leader, self.raft.store.charter, Letter::Propose { entry, by: None }, delay);
    }

    /// Tells the log that this daemon has started, until it knows.
    fn say_start(&mut self, world: &mut World) {
        let node = NAMES[self.host];
        let is_known = self.state.members.get(node).is_some_and(|member| member.incarnation == Some(self.incarnation));
        if !is_known && world.now >= self.said_start_at + 4 * TICK {
            self.said_start_at = world.now;
            self.propose(world, Entry::Start { node: node.into(), incarnation: self.incarnation });
        }
    }

    /// Follows the log, and tells the machines what has changed.
    fn follow_raft(&mut self, world: &mut World) {
        world.laws.on_committed(&self.raft, world.order);
        let leads = self.raft.leader_id().filter(|_| !self.is_out);
        if self.reign != leads {
            self.reign = leads;
            (self.open, self.rounds) = Default::default();
            let event = match self.reign {
                Some(leader) => {
                    let last_log = self.raft.store.log.len() as u64;
                    let since = self.shot_at.take().unwrap_or(self.clock);
                    LeaderEvent::Elected { leader, last_log, since }
                }
                None => LeaderEvent::Deposed,
            };
            world.tell(|| {
                format!("{} {}", NAMES[self.host], if self.reign.is_some() { "leads" } else { "leads no more" })
            });
            self.lead(world, event);
        }
        let before = self.applied;
        while self.applied < self.raft.committed && world.now >= self.stalled_until {
            let slot = self.raft.store.log[self.applied].clone();
            self.applied += 1;
            if let Payload::Voters(voters) = &slot.payload {
                self.voters = voters.iter().map(|host| NAMES[*host].to_owned()).collect();
            }
            if let Payload::Command(entry) = &slot.payload {
                let result = self.state.apply(slot.by, entry);
                // What it follows again after a start is known.
                if self.applied > self.replayed {
                    world.tell(|| format!("{} applies {entry:?}: {result:?}", NAMES[self.host]));
                }
            }
            if let Some(resource) = self.open.remove(&self.applied) {
                self.lead(world, LeaderEvent::Decided { resource });
            }
        }
        if self.applied > before {
            self.tell(HolderEvent::Tick);
            self.lead(world, LeaderEvent::Tick);
            self.duel(world, PairEvent::Tick);
            self.judge_link(world);
        }
        self.rounds.append(&mut self.raft.confirmed);
        let (done, waiting) = self.rounds.iter().partition(|(_, index)| *index <= self.applied);
        self.rounds = waiting;
        for (round, _) in Vec::from_iter::<Vec<(u64, usize)>>(done) {
            self.lead(world, LeaderEvent::Confirmed { round, applied: self.applied as u64 });
        }
    }

    /// Brings an event to the leader's machine and does what it asks for.
    pub(crate) fn lead(&mut self, world: &mut World, event: LeaderEvent) {
        let mut actions = Vec::new();
        self.leader.handle(self.clock, &self.state, event, &mut actions);
        for action in actions {
            match action {
                LeaderAction::Confirm { round } => {
                    let mut out = Vec::new();
                    self.raft.confirm(round, self.clock.as_nanos(), &mut out);
                    self.send_raft(world, out);
                }
                LeaderAction::Answer { node, answer } => {
                    let to = NAMES.iter().position(|name| *name == node).expect("it is a member");
                    world.send_letter(self.host, to, self.raft.store.charter, Letter::Answer(answer), 0);
                }
                LeaderAction::Propose { resource, entry } => self.write_grant(world, resource, entry),
                LeaderAction::Refuse { .. } => world.tell(|| "the holder lives: nothing is forced".into()),
            }
        }
    }

    /// Between asking and writing some time may go by, and the lead with it.
    fn write_grant(&mut self, world: &mut World, resource: String, entry: GrantEntry) {
        world.tell(|| format!("{} proposes {entry:?}", NAMES[self.host]));
        let delay = if world.rng.below(5) == 0 { world.rng.spread(10 * MILLISECOND, 3 * SECOND) } else { 0 };
        let (entry, by) = (Entry::Grant { resource, entry }, self.reign);
        world.send_letter(self.host, self.host, self.raft.store.charter, Letter::Propose { entry, by }, delay);
    }

    /// Brings all events to the holder's machine and does what it asks for.
    fn hold(&mut self, world: &mut World) {
        while !self.events.is_empty() {
            for event in std::mem::take(&mut self.events) {
                let mut actions = Vec::new();
                self.holder.handle(self.clock, &self.state, event, &mut actions);
                self.holder.check();
                actions.into_iter().for_each(|action| self.perform(world, action));
            }
        }
    }

    fn perform(&mut self, world: &mut World, action: HolderAction) {
        match action {
            HolderAction::Renew(renewal) => {
                self.renewed_at = self.clock;
                if let Some(leader) = self.raft.leader {
                    world.send_letter(self.host, leader, self.raft.store.charter, Letter::Renewal(renewal), 0);
                }
            }
            HolderAction::Propose { resource, entry } => {
                world.tell(|| format!("{} asks for {entry:?}", NAMES[self.host]));
                self.propose(world, Entry::Grant { resource, entry });
            }
            HolderAction::Permit { permit, .. } => {
                if permit.ends > self.renewed_at + Timing::ORDINARY.lease() {
                    world.fail("C1", format_args!("{} has a lease that is longer than a lease", NAMES[self.host]));
                }
                self.replica.permit = Some(permit);
            }
            HolderAction::Begin { ticket, epoch, step, .. } => self.begin(world, ticket, epoch, step),
            HolderAction::Advance { generations, .. } => self.advance(world, generations[&0]),
            HolderAction::Resume { .. } => self.resume(world),
            HolderAction::Resync { .. } => self.resync(world),
            HolderAction::Withdraw { .. } => self.withdraw(world),
            HolderAction::Suspend { .. } => self.end_sessions(world, false),
            HolderAction::End { .. } => self.end_sessions(world, true),
            HolderAction::Silence | HolderAction::Standing { .. } | HolderAction::Kill { .. } => {}
        }
    }

    /// The plan, in a few words: who holds stays if it is heard, else the best candidate that is heard follows.
    fn choose(&mut self, world: &mut World) {
        if self.reign.is_none() {
            return;
        }
        let now = self.clock.as_nanos();
        let latest = |node: &str| self.state.members.get(node)?.incarnation;
        let host = |node: &str| NAMES.iter().position(|name| *name == node).expect("it is a member");
        let is_heard = |node: &str| {
            let host = host(node);
            host == self.host || self.raft.heard_at(host).is_some_and(|at| now < at + PATIENCE)
        };
        let has_good_disk = |node: &str| match host(node) {
            own if own == self.host => self.has_good_disk(world),
            other => world.hosts[other].process.as_ref().is_some_and(|process| process.has_good_disk(world)),
        };
        let record = self.state.grants.record(RESOURCE);
        let forced = world.forced.or(if record.is_none() { Some(0) } else { None });
        if let Some(target) = forced.filter(|target| latest(NAMES[*target]).is_some() && has_good_disk(NAMES[*target]))
        {
            world.forced = None;
            let found = BTreeMap::from([(0, world.hosts[target].disk.generation)]);
            let counted = record.into_iter().flat_map(|record| record.counted.keys());
            let lost = counted.filter(|node| *node != NAMES[target]).cloned().collect();
            let (resource, node) = (RESOURCE.to_owned(), NAMES[target].to_owned());
            return self.lead(world, LeaderEvent::Force { resource, node, lost, found });
        }
        let Some(record) = record else { return };
        let preferred = world.preferred.map(|host| NAMES[host]);
        let holder = record.holder.as_ref().map(|holder| holder.node.as_str());
        let candidates = record.candidates(latest);
        let best = preferred.into_iter().chain(holder).chain(candidates.iter().copied());
        let is_good = |node: &&str| candidates.contains(node) && is_heard(node) && has_good_disk(node);
        let node = best.into_iter().find(is_good).map(str::to_owned);
        if let (Some(holder), Some(node)) = (holder, &node)
            && holder != node
            && is_heard(holder)
        {
            world.send_letter(self.host, host(holder), self.raft.store.charter, Letter::Release, 0);
        }
        self.lead(world, LeaderEvent::Want { resource: RESOURCE.into(), node });
    }

    /// Comes back when a machine wants it.
    fn plan_wake(&mut self, world: &mut World) {
        let deadlines = [
            self.holder.next_deadline(self.clock),
            self.leader.next_deadline(&self.state),
            self.pair.as_ref().and_then(Pair::next_deadline),
        ];
        let Some(deadline) = deadlines.into_iter().flatten().min() else { return };
        let at = world.when(self.host, deadline + Duration::from_nanos(1)).max(world.now + MILLISECOND / 10);
        if self.wake_at.is_none_or(|earlier| at < earlier) {
            self.wake_at = Some(at);
            let (host, incarnation) = (self.host, self.incarnation);
            world.schedule(at, Happening::Wake { host, incarnation });
        }
    }
}

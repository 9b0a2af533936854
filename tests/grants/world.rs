//! The world: one queue of happenings in true time, hosts with clocks of their own, two networks, disks that finish late.
//!
//! The *control* network carries the log, renewals and proposals, and loses what it cannot deliver. The *data* network carries
//! connections: what was handed to a socket arrives in order, be it seconds later and from a process that is gone.
//!
//! Not here: what a process does (`process`, `replica`), what may go wrong when (`faults`).

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
use std::rc::Rc;

use shimai::cluster::grants::{Mark, mutant};
use shimai::cluster::state::{Charter, Incarnation};
use shimai::model::time::Instant;

use crate::clients::{Client, Reply, Request};
use crate::faults::{Fault, Profile};
use crate::history::History;
use crate::laws::Laws;
use crate::process::{Input, Letter, Process};
use crate::raft::Store;
use crate::replica::{Disk, Operation, Packet};
use crate::rng::Rng;

pub(crate) const MILLISECOND: u64 = 1_000_000;
pub(crate) const SECOND: u64 = 1000 * MILLISECOND;

/// A place in `NAMES`.
pub(crate) type HostId = usize;
/// The last one is the arbiter, if there are three.
pub(crate) const NAMES: [&str; 3] = ["a", "b", "c"];
/// Hosts with a replica.
pub(crate) const DATA: usize = 2;

/// Lines that are printed if a law is broken.
pub(crate) type Timeline = Rc<RefCell<VecDeque<String>>>;
const LINES_MAX: usize = 400;

#[derive(Debug)]
pub(crate) enum Happening {
    Letter {
        to: HostId,
        from: HostId,
        charter: Charter,
        letter: Letter,
    },
    Packet {
        to: HostId,
        connection: u64,
        packet: Packet,
    },
    Disk {
        host: HostId,
        power: u64,
        incarnation: Incarnation,
        operation: Operation,
    },
    Tick {
        host: HostId,
        incarnation: Incarnation,
    },
    Wake {
        host: HostId,
        incarnation: Incarnation,
    },
    Client {
        client: usize,
        turn: u64,
    },
    Request {
        to: HostId,
        request: Request,
    },
    Reply {
        client: usize,
        reply: Reply,
    },
    Fault(Fault),
    Mend(Mend),
    /// A fence request has ended.
    Shot(Shot),
    /// A mark reaches the shared disk, be its writer dead by now.
    Mark {
        host: HostId,
        incarnation: Incarnation,
        mark: Mark,
    },
    /// The other one's is read after it.
    Look {
        host: HostId,
        incarnation: Incarnation,
    },
}

/// What a node has asked a power switch for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shot {
    pub(crate) by: HostId,
    pub(crate) incarnation: Incarnation,
    pub(crate) request: u64,
    pub(crate) victim: HostId,
    /// Whether the switch will say for sure that the victim was off.
    pub(crate) is_confirmed: bool,
}

/// The end of something that went wrong.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Mend {
    Control {
        from: HostId,
        to: HostId,
    },
    Data {
        from: HostId,
        to: HostId,
    },
    Resume(HostId),
    Start(HostId),
    Disk(HostId),
    Replace(HostId),
    /// A power switch does what it was told to.
    Shot(Shot),
    /// A member that missed a new charter forgets the old one, and begins to follow.
    Wipe {
        host: HostId,
        charter: Charter,
        is_doubtful: bool,
    },
}

pub(crate) struct Host {
    clock: Clock,
    pub(crate) process: Option<Box<Process>>,
    /// What reaches a process that stands still.
    backlog: Option<Vec<Input>>,
    /// Whether it is taking that now.
    is_late: bool,
    pub(crate) store: Store,
    /// As it was when the daemon started last.
    pub(crate) copy: Store,
    pub(crate) disk: Disk,
    /// Grows when power is lost: what was on its way to the disk is gone.
    pub(crate) power: u64,
    pub(crate) starts: u64,
    pub(crate) began: Vec<Incarnation>,
    /// How much longer the disk takes than usual.
    pub(crate) latency: u64,
    /// Its block of the shared disk, and when the last write lands there.
    mark: (Option<Mark>, u64),
    /// Until when the kernel keeps the address.
    pub(crate) address_until: u64,
    /// The clock stood still: until then the promise about reads is void.
    pub(crate) unreliable_until: u64,
}

/// A clock with a rate of its own, that may stand still.
#[derive(Clone, Copy, Debug)]
struct Clock {
    permille: u64,
    since: u64,
    reading: u64,
    is_still: bool,
}

impl Clock {
    fn read(&self, now: u64) -> u64 {
        if self.is_still { self.reading } else { self.reading + (now - self.since) * self.permille / 1000 }
    }

    /// The first moment at which it shows at least this.
    fn when(&self, reading: u64) -> u64 {
        self.since + (reading.saturating_sub(self.reading) * 1000).div_ceil(self.permille)
    }
}

/// A connection between the two replicas, by the side that a packet goes to.
#[derive(Default)]
struct Connection {
    last_arrival: [u64; DATA],
    stuck: [Vec<Packet>; DATA],
    is_closed: [bool; DATA],
}

pub(crate) struct World {
    pub(crate) now: u64,
    /// Grows with every happening: a time without ties.
    pub(crate) order: u64,
    queue: BTreeMap<(u64, u64), Happening>,
    queued: u64,
    pub(crate) hosts: Vec<Host>,
    pub(crate) control_cut: [[bool; 3]; 3],
    pub(crate) data_cut: [[bool; DATA]; DATA],
    connections: BTreeMap<u64, Connection>,
    pub(crate) clients: Vec<Client>,
    pub(crate) rng: Rng,
    pub(crate) profile: Profile,
    pub(crate) laws: Laws,
    pub(crate) history: History,
    pub(crate) names: u64,
    /// Whether an operator or the plan wants the resource on a certain node.
    pub(crate) preferred: Option<HostId>,
    pub(crate) forced: Option<HostId>,
    /// Whose store of the log is not to be trusted, until it is replaced.
    pub(crate) doubtful: Option<HostId>,
    /// Whether a store was taken from a copy: once is what a majority survives.
    pub(crate) has_rolled_back: bool,
    timeline: Option<Timeline>,
}

impl World {
    pub(crate) fn new(profile: Profile, timeline: Option<Timeline>) -> Self {
        let mut rng = Rng::new(profile.seed);
        let laws = Laws::new(profile.hosts);
        let hosts = (0..profile.hosts).map(|_| Host {
            clock: Clock {
                permille: rng.within(900, 1100),
                since: 0,
                reading: rng.within(SECOND, 1000 * SECOND),
                is_still: false,
            },
            process: None,
            backlog: None,
            is_late: false,
            store: laws.first_store(),
            copy: Store::default(),
            disk: Disk::default(),
            power: 0,
            starts: 0,
            began: Vec::new(),
            latency: 0,
            mark: (None, 0),
            address_until: 0,
            unreliable_until: 0,
        });
        let mut world = Self {
            now: 0,
            order: 0,
            queue: BTreeMap::new(),
            queued: 0,
            hosts: hosts.collect(),
            control_cut: Default::default(),
            data_cut: Default::default(),
            connections: BTreeMap::new(),
            clients: Vec::new(),
            rng,
            profile,
            laws,
            history: History::default(),
            names: 0,
            preferred: None,
            forced: None,
            doubtful: None,
            has_rolled_back: false,
            timeline,
        };
        (0..world.hosts.len()).for_each(|host| world.start(host));
        crate::clients::begin(&mut world);
        crate::faults::begin(&mut world);
        world
    }

    /// Everything until `end`.
    pub(crate) fn run(&mut self, end: u64) {
        while let Some(entry) = self.queue.first_entry()
            && entry.key().0 < end
        {
            let ((now, _), happening) = entry.remove_entry();
            (self.now, self.order) = (now, self.order + 1);
            self.happen(happening);
            crate::laws::check(self);
        }
        self.now = end;
    }

    fn happen(&mut self, happening: Happening) {
        match happening {
            Happening::Letter { to, from, charter, letter } => {
                self.deliver(to, Input::Letter { from, charter, letter })
            }
            Happening::Packet { to, connection, packet } => self.arrive(to, connection, packet),
            Happening::Disk { host, power, incarnation, operation } => self.finish(host, power, incarnation, operation),
            Happening::Tick { host, incarnation } if self.runs(host, incarnation) => self.deliver(host, Input::Tick),
            Happening::Wake { host, incarnation } if self.runs(host, incarnation) => self.deliver(host, Input::Wake),
            Happening::Tick { .. } | Happening::Wake { .. } => {}
            Happening::Client { client, turn } => crate::clients::act(self, client, turn),
            Happening::Request { to, request } => self.deliver(to, Input::Request(request)),
            Happening::Reply { client, reply } => crate::clients::on_reply(self, client, reply),
            Happening::Fault(fault) => crate::faults::strike(self, fault),
            Happening::Mend(mend) => crate::faults::mend(self, mend),
            Happening::Shot(shot) if self.runs(shot.by, shot.incarnation) => self.deliver(shot.by, Input::Shot(shot)),
            Happening::Mark { host, incarnation, mark } => {
                self.hosts[host].mark.0 = Some(mark);
                let at = self.now + self.shared_latency();
                self.schedule(at, Happening::Look { host, incarnation });
            }
            Happening::Look { host, incarnation } if self.runs(host, incarnation) => {
                let has_failed = self.rng.below(20) == 0;
                self.deliver(host, Input::Marked(self.hosts[1 - host].mark.0.filter(|_| !has_failed)));
            }
            Happening::Shot(_) | Happening::Look { .. } => {}
        }
    }

    pub(crate) fn schedule(&mut self, at: u64, happening: Happening) {
        self.queued += 1;
        self.queue.insert((at.max(self.now), self.queued), happening);
    }

    pub(crate) fn tell(&self, line: impl FnOnce() -> String) {
        if let Some(timeline) = &self.timeline {
            let mut lines = timeline.borrow_mut();
            if lines.len() == LINES_MAX {
                lines.pop_front();
            }
            let line = line();
            lines.push_back(format!("{:9.3} ms {line}", self.now as f64 / 1e6));
        }
    }

    /// Ends the run.
    pub(crate) fn fail(&self, law: &str, what: impl Display) -> ! {
        panic!("{law} is broken at {:.3} ms: {what}", self.now as f64 / 1e6);
    }

    // Hosts.

    pub(crate) fn clock(&self, host: HostId) -> Instant {
        Instant::from_nanos(self.hosts[host].clock.read(self.now))
    }

    /// The true time at which a host's clock shows this.
    pub(crate) fn when(&self, host: HostId, reading: Instant) -> u64 {
        self.hosts[host].clock.when(reading.as_nanos())
    }

    /// The store there is no part of this history any more; an operator has it replaced.
    pub(crate) fn doubt(&mut self, host: HostId) {
        if self.doubtful.is_none() {
            self.tell(|| format!("{}'s store has forgotten something", NAMES[host]));
            self.doubtful = Some(host);
        }
    }

    fn runs(&self, host: HostId, incarnation: Incarnation) -> bool {
        self.hosts[host].process.as_ref().is_some_and(|process| process.incarnation == incarnation)
    }

    pub(crate) fn is_paused(&self, host: HostId) -> bool {
        self.hosts[host].backlog.is_some()
    }

    pub(crate) fn start(&mut self, host: HostId) {
        if self.hosts[host].process.is_some() {
            return;
        }
        self.hosts[host].starts += 1;
        let incarnation = Incarnation { counter: self.hosts[host].starts, random: self.rng.next() };
        self.tell(|| format!("{} starts: {incarnation}", NAMES[host]));
        self.hosts[host].began.push(incarnation);
        self.hosts[host].copy = self.hosts[host].store.clone();
        let process = Process::start(self, host, incarnation);
        self.hosts[host].process = Some(Box::new(process));
        self.schedule(self.now, Happening::Tick { host, incarnation });
    }

    /// Ends a process; what it has handed to the kernel goes on unless power is lost.
    pub(crate) fn kill(&mut self, host: HostId, is_power_lost: bool) {
        let Some(process) = self.hosts[host].process.take() else { return };
        self.tell(|| format!("{} {}", NAMES[host], if is_power_lost { "loses power" } else { "is killed" }));
        let connections: Vec<u64> = process.connections();
        self.hosts[host].store = process.raft.store;
        self.resume_clock(host);
        self.hosts[host].backlog = None;
        if is_power_lost {
            self.hosts[host].power += 1;
            self.hosts[host].disk.busy = 0;
            self.hosts[host].address_until = self.now;
            let to = 1 - host.min(1);
            connections
                .iter()
                .for_each(|connection| self.connections.entry(*connection).or_default().stuck[to].clear());
        } else {
            connections.into_iter().for_each(|connection| self.close(host, connection));
        }
    }

    /// A process stands still, with its clock or without.
    pub(crate) fn pause(&mut self, host: HostId, is_clock_still: bool) {
        if self.hosts[host].process.is_none() || self.is_paused(host) {
            return;
        }
        self.tell(|| format!("{} stands still{}", NAMES[host], if is_clock_still { " with its clock" } else { "" }));
        self.hosts[host].backlog = Some(Vec::new());
        if is_clock_still {
            let reading = self.hosts[host].clock.read(self.now);
            let clock = &mut self.hosts[host].clock;
            (clock.reading, clock.since, clock.is_still) = (reading, self.now, true);
        }
    }

    pub(crate) fn resume(&mut self, host: HostId) {
        let Some(backlog) = self.hosts[host].backlog.take() else { return };
        self.tell(|| format!("{} goes on with {} events", NAMES[host], backlog.len()));
        self.resume_clock(host);
        self.hosts[host].is_late = true;
        backlog.into_iter().for_each(|input| self.deliver(host, input));
        self.hosts[host].is_late = false;
    }

    fn resume_clock(&mut self, host: HostId) {
        let now = self.now;
        let clock = &mut self.hosts[host].clock;
        if clock.is_still {
            (clock.since, clock.is_still) = (now, false);
            self.hosts[host].unreliable_until = now + 2 * SECOND;
        }
    }

    pub(crate) fn deliver(&mut self, host: HostId, input: Input) {
        let target = &mut self.hosts[host];
        if let Some(backlog) = &mut target.backlog {
            return backlog.push(input);
        }
        if let Some(mut process) = target.process.take() {
            process.handle(self, input);
            self.hosts[host].process = Some(process);
        }
    }

    // Networks.

    pub(crate) fn send_letter(&mut self, from: HostId, to: HostId, charter: Charter, letter: Letter, delay: u64) {
        if from != to && self.control_cut[from][to] {
            return;
        }
        let slowest = if self.rng.below(50) == 0 { 2 * SECOND } else { 2 * MILLISECOND };
        let delay = delay + self.rng.spread(MILLISECOND / 10, slowest);
        self.schedule(self.now + delay, Happening::Letter { to, from, charter, letter });
    }

    /// A new connection between the replicas, if the way is free; both ends learn of it.
    pub(crate) fn connect(&mut self, from: HostId) -> Option<u64> {
        let to = 1 - from;
        if self.data_cut[from][to] || self.data_cut[to][from] || self.hosts[to].process.is_none() {
            return None;
        }
        self.names += 1;
        self.connections.insert(self.names, Connection::default());
        self.send_packet(from, self.names, Packet::Open);
        Some(self.names)
    }

    pub(crate) fn send_packet(&mut self, from: HostId, connection: u64, packet: Packet) {
        let to = 1 - from;
        let is_cut = self.data_cut[from][to];
        let delay = self.rng.spread(MILLISECOND / 10, 2 * MILLISECOND);
        let Some(way) = self.connections.get_mut(&connection) else { return };
        if is_cut || !way.stuck[to].is_empty() {
            return way.stuck[to].push(packet);
        }
        way.last_arrival[to] = way.last_arrival[to].max(self.now + delay);
        let at = way.last_arrival[to];
        self.schedule(at, Happening::Packet { to, connection, packet });
    }

    /// What waited in sockets arrives after all.
    pub(crate) fn unplug(&mut self, from: HostId, to: HostId) {
        let stuck: Vec<(u64, Vec<Packet>)> =
            self.connections.iter_mut().map(|(name, way)| (*name, std::mem::take(&mut way.stuck[to]))).collect();
        for (connection, packets) in stuck {
            packets.into_iter().for_each(|packet| self.send_packet(from, connection, packet));
        }
    }

    fn arrive(&mut self, to: HostId, connection: u64, packet: Packet) {
        if self.connections.get(&connection).is_some_and(|way| !way.is_closed[to]) {
            self.deliver(to, Input::Packet { connection, packet });
        }
    }

    /// One end is closed; the other learns it after all that was sent before.
    pub(crate) fn close(&mut self, host: HostId, connection: u64) {
        let Some(way) = self.connections.get_mut(&connection) else { return };
        if !std::mem::replace(&mut way.is_closed[host], true) {
            self.send_packet(host, connection, Packet::Close);
        }
    }

    // Disks.

    /// Hands an operation to the kernel; one process's operations end in their order, whatever others do.
    pub(crate) fn submit(&mut self, host: HostId, incarnation: Incarnation, free_at: &mut u64, operation: Operation) {
        let latency = self.rng.spread(MILLISECOND / 20, 2 * MILLISECOND) + self.hosts[host].latency;
        *free_at = (*free_at).max(self.now + latency);
        self.hosts[host].disk.busy += 1;
        let power = self.hosts[host].power;
        self.schedule(*free_at, Happening::Disk { host, power, incarnation, operation });
    }

    /// A lock keeps the writes of one host in their order, also those of a daemon that was killed.
    pub(crate) fn put_mark(&mut self, host: HostId, incarnation: Incarnation, mark: Mark) {
        let at = self.hosts[host].mark.1.max(self.now) + self.shared_latency();
        self.hosts[host].mark.1 = at;
        self.schedule(at, Happening::Mark { host, incarnation, mark });
    }

    /// Often longer than one node spares the other, so that both claim at once.
    fn shared_latency(&mut self) -> u64 {
        let slowest = if self.rng.below(4) == 0 { 3 * SECOND / 2 } else { 10 * MILLISECOND };
        self.rng.within(MILLISECOND / 10, slowest)
    }

    fn finish(&mut self, host: HostId, power: u64, incarnation: Incarnation, mut operation: Operation) {
        if self.hosts[host].power != power {
            return;
        }
        let is_done = self.hosts[host].disk.carry_out(&mut operation);
        if self.runs(host, incarnation) {
            self.deliver(host, Input::Disk { operation, is_done });
        }
    }

    /// The clock as a process reads it: after it has taken what happened. With a planted bug, what has waited while it stood still is
    /// handled with the time before.
    pub(crate) fn read_clock(&self, host: HostId, last: &mut Instant) -> Instant {
        if !(mutant(111) && self.hosts[host].is_late) {
            *last = self.clock(host);
        }
        *last
    }
}

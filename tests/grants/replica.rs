//! The replicated data path as grants see it: small, and faithful in what a reply waits for.
//!
//! A write goes to the own disk and to the peer, and is answered when every replica of the permit has it; a read comes from the own
//! disk, and is answered when nothing that it saw is still on its way. Copying everything stands for a resync.
//!
//! Not here: bitmaps, activity log, barriers (`tests/sim` has the real ones).

use std::collections::{BTreeMap, BTreeSet};

use shimai::cluster::grants::{HolderEvent, Permit, Step, mutant};
use shimai::model::ids::Ticket;
use shimai::model::member::Introduction;
use shimai::replica::{Expectation, Objection, Precedence, Verdict, judge};

use crate::clients::{Kind, Reply, Request, answer};
use crate::process::Process;
use crate::world::{DATA, HostId, MILLISECOND, NAMES, World};

pub(crate) const BLOCKS: usize = 4;
pub(crate) const RESOURCE: &str = "data";
/// What the first disks carry.
pub(crate) const FIRST_GENERATION: u64 = 1000;

const PING: u64 = 150 * MILLISECOND;
const TIMEOUT: u64 = 500 * MILLISECOND;

/// A block: what a client wrote, and where that stands in the order of all writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cell {
    pub(crate) value: u64,
    pub(crate) sequence: u64,
}

/// What survives.
#[derive(Clone, Debug)]
pub(crate) struct Disk {
    pub(crate) cells: [Cell; BLOCKS],
    pub(crate) generation: u64,
    /// Not in the middle of a resync.
    pub(crate) is_whole: bool,
    pub(crate) floor: u64,
    pub(crate) has_failed: bool,
    /// Operations in the kernel, of whichever process.
    pub(crate) busy: usize,
}

impl Default for Disk {
    fn default() -> Self {
        let cells = Default::default();
        Self { cells, generation: FIRST_GENERATION, is_whole: true, floor: 0, has_failed: false, busy: 0 }
    }
}

#[derive(Debug)]
pub(crate) enum Operation {
    Write { block: usize, cell: Cell, connection: Option<u64> },
    Read { block: usize, cell: Cell, request: u64, connection: Option<u64> },
    Floor { epoch: u64, ticket: Ticket },
    Generation { generation: u64, connection: Option<u64> },
    BeginCopy,
    Copy { cells: [Cell; BLOCKS], generation: u64, connection: u64 },
}

impl Disk {
    pub(crate) fn carry_out(&mut self, operation: &mut Operation) -> bool {
        self.busy = self.busy.saturating_sub(1);
        if self.has_failed {
            return false;
        }
        match operation {
            Operation::Write { block, cell, .. } => self.cells[*block] = *cell,
            Operation::Read { block, cell, .. } => *cell = self.cells[*block],
            Operation::Floor { epoch, .. } => self.floor = self.floor.max(*epoch),
            Operation::Generation { generation, .. } => self.generation = *generation,
            Operation::BeginCopy => self.is_whole = false,
            Operation::Copy { cells, generation, .. } => {
                (self.cells, self.generation, self.is_whole) = (*cells, *generation, true);
            }
        }
        true
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Packet {
    Open,
    Close,
    Ping,
    Introduce(Box<Introduction>),
    Ready,
    Write { block: usize, cell: Cell },
    Written(u64),
    Read { block: usize, request: u64 },
    Value { request: u64, cell: Cell },
    Generation(u64),
    GenerationWritten(u64),
    Copy { cells: [Cell; BLOCKS], generation: u64 },
    Copied,
}

/// One end of a connection.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) connection: u64,
    own_epoch: Option<u64>,
    theirs: Option<Introduction>,
    is_accepted: bool,
    is_ready: bool,
    heard_at: u64,
    sent_at: u64,
    flow: Flow,
    /// Writes that the peer has not confirmed, and how often each is on its way: what was open when a copy began is sent again.
    open: BTreeMap<u64, usize>,
}

/// What a holder sends there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flow {
    Nothing,
    Writes,
    Copying,
    /// Every write is answered only when the peer has it; those before are still on their way.
    Copied {
        last: u64,
    },
}

/// A request on its way. A write goes on when its client has gone.
#[derive(Debug)]
struct Job {
    request: Request,
    has_client: bool,
    tenure: u64,
    cell: Option<Cell>,
    have: BTreeSet<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Replica {
    is_attached: bool,
    has_disk: bool,
    free_at: u64,
    floor: u64,
    pub(crate) permit: Option<Permit>,
    pub(crate) serving: Option<u64>,
    pub(crate) has_address: bool,
    sessions: BTreeMap<u64, u64>,
    held: Vec<Request>,
    jobs: BTreeMap<u64, Job>,
    pub(crate) link: Option<Link>,
    /// Writes of the peer that have not reached the disk.
    pending: usize,
    draining: Option<Ticket>,
    asked: Option<Ticket>,
    quiescing: Option<Ticket>,
    advancing: Option<u64>,
    alone_since: Option<u64>,
}

fn generations(generation: u64) -> BTreeMap<u16, u64> {
    BTreeMap::from([(0, generation)])
}

impl Process {
    fn peer(&self) -> HostId {
        1 - self.host
    }

    /// Metadata is read only when nothing of an earlier process is on its way to the disk.
    pub(crate) fn attach(&mut self, world: &World) {
        let disk = &world.hosts[self.host].disk;
        if self.host < DATA && !self.replica.is_attached && (disk.busy == 0 || mutant(125)) {
            self.replica.is_attached = true;
            self.replica.has_disk = !disk.has_failed;
            self.replica.floor = self.replica.floor.max(disk.floor);
            if let Some(ticket) = self.replica.asked.take() {
                self.say_disk(world, ticket);
            }
        }
    }

    pub(crate) fn begin(&mut self, world: &mut World, ticket: Ticket, epoch: u64, step: Step) {
        world.tell(|| format!("{} {step:?} for grant {epoch}", NAMES[self.host]));
        match step {
            Step::Floor => {
                self.replica.floor = epoch;
                if mutant(108) {
                    return self.tell(HolderEvent::Done { ticket });
                }
                return self.submit(world, Operation::Floor { epoch, ticket });
            }
            Step::Close => self.drop_link(world, "another grant"),
            Step::Drain if self.replica.pending > 0 => {
                self.replica.draining = Some(ticket);
                return;
            }
            Step::Disk if self.replica.is_attached => return self.say_disk(world, ticket),
            Step::Disk => {
                self.replica.asked = Some(ticket);
                return;
            }
            Step::Serve => {
                self.replica.serving = self.replica.permit.as_ref().map(|permit| permit.tenure);
                self.replica.alone_since = Some(self.now(world));
                let held = std::mem::take(&mut self.replica.held);
                held.into_iter().for_each(|request| self.take(world, request));
            }
            Step::Address => {
                if self.replica.serving.is_none() {
                    world.fail("C4", format_args!("{} has the address and does not serve", NAMES[self.host]));
                }
                self.replica.has_address = true;
                self.refresh_address(world);
            }
            Step::RemoveAddress => self.withdraw(world),
            Step::Quiesce => {
                self.replica.serving = None;
                self.replica.quiescing = Some(ticket);
                return self.settle(world);
            }
            Step::Drain | Step::Services | Step::StopServices => {}
        }
        self.tell(HolderEvent::Done { ticket });
    }

    fn say_disk(&mut self, world: &World, ticket: Ticket) {
        let carried = self.has_good_disk(world).then(|| generations(world.hosts[self.host].disk.generation));
        self.tell(HolderEvent::Disk { ticket, carried });
    }

    /// What a node tells the plan of its disk.
    pub(crate) fn has_good_disk(&self, world: &World) -> bool {
        self.replica.is_attached && self.replica.has_disk && world.hosts[self.host].disk.is_whole
    }

    pub(crate) fn withdraw(&mut self, world: &mut World) {
        self.replica.has_address = false;
        world.hosts[self.host].address_until = world.now;
    }

    /// The kernel forgets the address by itself if this is not done again in time.
    pub(crate) fn refresh_address(&mut self, world: &mut World) {
        let now = world.clock(self.host);
        let is_far = self
            .replica
            .permit
            .as_ref()
            .is_some_and(|permit| permit.ends.since(now) >= std::time::Duration::from_secs(1));
        if self.replica.has_address && is_far {
            world.hosts[self.host].address_until = world.now + world.rng.within(1000, 1300) * MILLISECOND;
        }
    }

    /// Sessions end; what was begun goes on without its client, or is given up if somebody else may write.
    pub(crate) fn end_sessions(&mut self, world: &mut World, is_over: bool) {
        let replica = &mut self.replica;
        replica.serving = None;
        for session in std::mem::take(&mut replica.sessions).into_keys() {
            answer(world, session, None);
        }
        replica.held.clear();
        replica.jobs.values_mut().for_each(|job| job.has_client = false);
        replica.jobs.retain(|_, job| matches!(job.request.kind, Kind::Write(_)));
        if is_over {
            replica.jobs.clear();
            (replica.permit, replica.advancing, replica.quiescing) = (None, None, None);
            // One that was opened since belongs to the successor.
            if self.replica.link.as_ref().is_some_and(|link| link.own_epoch.is_some()) {
                self.drop_link(world, "the tenure is over");
            }
        }
        self.withdraw(world);
        self.tell(HolderEvent::Stopped { resource: RESOURCE.into() });
    }

    // Clients.

    pub(crate) fn on_request(&mut self, world: &mut World, request: Request) {
        if !world.clients[request.client].is_open(request.session) {
            self.replica.sessions.remove(&request.session);
            return;
        }
        match (self.replica.serving, self.replica.sessions.contains_key(&request.session)) {
            (Some(tenure), false) => _ = self.replica.sessions.insert(request.session, tenure),
            (_, true) => {}
            (None, false) => return answer(world, request.session, None),
        }
        self.take(world, request);
    }

    fn take(&mut self, world: &mut World, request: Request) {
        let (Some(_), Some(permit)) = (self.replica.serving, &self.replica.permit) else {
            return self.replica.held.push(request);
        };
        let Some(&tenure) = self.replica.sessions.get(&request.session) else { return };
        world.laws.on_taken(self.host, self.incarnation, permit, tenure, world.order);
        if self.replica.has_disk {
            world.laws.on_served(self.host, permit.epoch, world.hosts[self.host].disk.floor);
        }
        world.names += 1;
        let sequence = world.names;
        let cell = match request.kind {
            Kind::Write(value) => Some(Cell { value, sequence }),
            Kind::Read => None,
        };
        let job = Job { request, has_client: true, tenure, cell, have: Default::default() };
        let block = job.request.block;
        self.replica.jobs.insert(sequence, job);
        match cell {
            Some(cell) => {
                if self.replica.has_disk {
                    self.submit(world, Operation::Write { block, cell, connection: None });
                }
                self.mirror(world, block, cell);
            }
            None => self.read(world, block, sequence),
        }
    }

    fn read(&mut self, world: &mut World, block: usize, request: u64) {
        let disk = &world.hosts[self.host].disk;
        let (cell, is_good) = (disk.cells[block], self.replica.has_disk && !disk.has_failed);
        if is_good && world.rng.below(3) == 0 {
            // Some are done as soon as they are asked for.
            self.on_value(request, cell);
        } else if self.replica.has_disk {
            self.submit(world, Operation::Read { block, cell: Cell::default(), request, connection: None });
        } else if self.flow() != Flow::Nothing {
            self.send(world, Packet::Read { block, request });
        }
    }

    fn flow(&self) -> Flow {
        self.replica.link.as_ref().map_or(Flow::Nothing, |link| link.flow)
    }

    fn mirror(&mut self, world: &mut World, block: usize, cell: Cell) {
        if let Some(link) = self.replica.link.as_mut().filter(|link| link.flow != Flow::Nothing) {
            *link.open.entry(cell.sequence).or_default() += 1;
            self.send(world, Packet::Write { block, cell });
        }
    }

    /// Answers whatever may be answered now.
    pub(crate) fn settle(&mut self, world: &mut World) {
        let now = self.clock;
        let Some(permit) = self.replica.permit.clone() else { return };
        let needs_peer = matches!(self.flow(), Flow::Copied { .. });
        let peer = NAMES[self.peer()];
        let jobs = &mut self.replica.jobs;
        let is_covered = |job: &Job| permit.covers(now, &job.have) && (!needs_peer || job.have.contains(peer));
        let done: Vec<u64> = jobs
            .iter()
            .filter(|(_, job)| matches!(job.request.kind, Kind::Write(_)) && is_covered(job))
            .map(|(id, _)| *id)
            .collect();
        for id in done {
            let job = jobs.remove(&id).expect("it is there");
            world.laws.on_written(job.request.block, id, job.has_client);
            reply(world, self.host, &permit, &job);
        }
        // A read that has seen a write leaves after it.
        let seen = |job: &Job| job.cell.is_some_and(|cell| !jobs.contains_key(&cell.sequence));
        let is_read = |job: &Job| job.request.kind == Kind::Read && seen(job);
        let done: Vec<u64> =
            jobs.iter().filter(|(_, job)| permit.is_live(now) && is_read(job)).map(|(id, _)| *id).collect();
        for id in done {
            let job = self.replica.jobs.remove(&id).expect("it is there");
            reply(world, self.host, &permit, &job);
        }
        if self.replica.jobs.is_empty()
            && let Some(ticket) = self.replica.quiescing.take()
        {
            self.tell(HolderEvent::Done { ticket });
        }
    }

    // Disk.

    fn submit(&mut self, world: &mut World, operation: Operation) {
        let mut free_at = self.replica.free_at;
        world.submit(self.host, self.incarnation, &mut free_at, operation);
        self.replica.free_at = free_at;
    }

    pub(crate) fn on_disk(&mut self, world: &mut World, operation: Operation, is_done: bool) {
        if !is_done {
            return self.on_disk_failed(world, operation);
        }
        let own = NAMES[self.host].to_owned();
        match operation {
            Operation::Write { cell, connection: None, .. } => {
                if let Some(job) = self.replica.jobs.get_mut(&cell.sequence) {
                    job.have.insert(own);
                }
            }
            Operation::Write { cell, connection: Some(connection), .. } => {
                self.replica.pending -= 1;
                self.reply_to(world, connection, Packet::Written(cell.sequence));
            }
            Operation::Read { cell, request, connection: None, .. } => self.on_value(request, cell),
            Operation::Read { cell, request, connection: Some(connection), .. } => {
                self.reply_to(world, connection, Packet::Value { request, cell });
            }
            Operation::Floor { ticket, .. } => self.tell(HolderEvent::Done { ticket }),
            Operation::Generation { generation, connection: None } => self.on_advanced(generation),
            Operation::Generation { generation, connection: Some(connection) } => {
                self.reply_to(world, connection, Packet::GenerationWritten(generation));
            }
            Operation::BeginCopy => {}
            Operation::Copy { connection, .. } => {
                self.replica.pending -= 1;
                self.reply_to(world, connection, Packet::Copied);
            }
        }
        if self.replica.pending == 0
            && let Some(ticket) = self.replica.draining.take()
        {
            self.tell(HolderEvent::Done { ticket });
        }
    }

    fn on_disk_failed(&mut self, world: &mut World, operation: Operation) {
        if std::mem::take(&mut self.replica.has_disk) {
            world.tell(|| format!("{}'s disk has failed", NAMES[self.host]));
            match self.holder.epoch(RESOURCE) {
                Some(_) => self.tell(HolderEvent::Lost { resource: RESOURCE.into(), node: NAMES[self.host].into() }),
                None => self.drop_link(world, "no disk"),
            }
        }
        match operation {
            Operation::Read { block, request, connection: None, .. } => self.read(world, block, request),
            Operation::Write { connection: Some(_), .. } | Operation::Copy { .. } => self.replica.pending -= 1,
            Operation::Generation { generation, connection: None } => self.advance(world, generation),
            _ => {}
        }
    }

    fn on_value(&mut self, request: u64, cell: Cell) {
        if let Some(job) = self.replica.jobs.get_mut(&request) {
            job.cell = Some(cell);
        }
    }

    /// Writes a new generation to the replica that goes on: the own one, or the peer's if the own disk has failed.
    pub(crate) fn advance(&mut self, world: &mut World, generation: u64) {
        self.replica.advancing = Some(generation);
        match self.replica.has_disk {
            true => self.submit(world, Operation::Generation { generation, connection: None }),
            false if self.flow() != Flow::Nothing => self.send(world, Packet::Generation(generation)),
            false => {}
        }
    }

    fn on_advanced(&mut self, generation: u64) {
        if self.replica.advancing.take_if(|latest| *latest == generation).is_some() {
            self.tell(HolderEvent::Durable { resource: RESOURCE.into(), generations: generations(generation) });
        }
    }

    // Connection.

    fn now(&self, world: &World) -> u64 {
        world.clock(self.host).as_nanos()
    }

    fn send(&mut self, world: &mut World, packet: Packet) {
        let now = self.now(world);
        if let Some(link) = &mut self.replica.link {
            link.sent_at = now;
            world.send_packet(self.host, link.connection, packet);
        }
    }

    fn reply_to(&mut self, world: &mut World, connection: u64, packet: Packet) {
        if self.replica.link.as_ref().is_some_and(|link| link.connection == connection) {
            self.send(world, packet);
        }
    }

    fn open_link(&mut self, world: &mut World, connection: u64) {
        let now = self.now(world);
        let own_epoch = self.holder.epoch(RESOURCE);
        self.replica.link = Some(Link {
            connection,
            own_epoch,
            theirs: None,
            is_accepted: false,
            is_ready: false,
            heard_at: now,
            sent_at: now,
            flow: Flow::Nothing,
            open: BTreeMap::new(),
        });
        self.send(world, Packet::Introduce(Box::new(self.introduction(own_epoch))));
    }

    fn introduction(&self, epoch: Option<u64>) -> Introduction {
        Introduction {
            charter: self.state.charter,
            resource: RESOURCE.into(),
            node: NAMES[self.host].into(),
            incarnation: self.incarnation,
            epoch,
            floor: self.replica.floor,
        }
    }

    /// Judges what the peer has said, again if the log had to be waited for.
    pub(crate) fn judge_link(&mut self, world: &mut World) {
        let Some(link) = self.replica.link.as_ref().filter(|link| !link.is_accepted) else { return };
        let Some(theirs) = &link.theirs else { return };
        let peer = NAMES[self.peer()].to_owned();
        let expected = Expectation {
            own: self.introduction(link.own_epoch),
            latest: self.state.members.get(&peer).and_then(|member| member.incarnation),
            peer,
            epoch: self.state.grants.record(RESOURCE).map_or(0, |record| record.epoch),
            precedence: Precedence::Generations,
        };
        match judge(&expected, Some(theirs)) {
            Verdict::Accept => {
                self.replica.link.as_mut().expect("it is there").is_accepted = true;
                self.send(world, Packet::Ready);
                self.join();
            }
            Verdict::WaitForLog(_) => {}
            Verdict::Refuse(objection) => {
                if let Objection::Epoch { epoch, floor } = objection
                    && link.own_epoch == Some(epoch)
                {
                    self.tell(HolderEvent::Overtaken { resource: RESOURCE.into(), floor });
                }
                self.drop_link(world, &objection.to_string());
            }
        }
    }

    /// Both ends agree: a holder hears that it has a peer.
    fn join(&mut self) {
        let is_up = |link: &&Link| link.is_accepted && link.is_ready && link.own_epoch.is_some();
        if let Some(theirs) = self.replica.link.as_ref().filter(is_up).and_then(|link| link.theirs.as_ref()) {
            let (resource, node, incarnation) = (RESOURCE.to_owned(), theirs.node.clone(), theirs.incarnation);
            self.tell(HolderEvent::Joined { resource, node, incarnation });
        }
    }

    pub(crate) fn drop_link(&mut self, world: &mut World, why: &str) {
        let Some(link) = self.replica.link.take() else { return };
        world.tell(|| format!("{} closes connection {}: {why}", NAMES[self.host], link.connection));
        world.close(self.host, link.connection);
        self.replica.alone_since = Some(self.now(world));
        if link.own_epoch.is_some()
            && link.own_epoch == self.holder.epoch(RESOURCE)
            && link.is_accepted
            && link.is_ready
        {
            self.tell(HolderEvent::Lost { resource: RESOURCE.into(), node: NAMES[self.peer()].into() });
        }
    }

    fn may_connect(&self) -> bool {
        self.replica.is_attached && (self.replica.has_disk || self.replica.serving.is_some())
    }

    /// Pings, time-outs, new connections.
    pub(crate) fn keep_link(&mut self, world: &mut World) {
        let now = self.now(world);
        match &self.replica.link {
            Some(link) if now >= link.heard_at + TIMEOUT => self.drop_link(world, "nothing is heard"),
            Some(link) if now >= link.sent_at + PING => self.send(world, Packet::Ping),
            Some(_) => {}
            // One of the two calls; else calls would cross for ever.
            None if self.host == 0 && self.may_connect() => {
                if let Some(connection) = world.connect(self.host) {
                    self.open_link(world, connection);
                }
            }
            None => {}
        }
        let is_away = self.replica.link.as_ref().is_none_or(|link| !link.is_accepted || !link.is_ready);
        let waits = self.replica.alone_since.is_some_and(|since| now >= since + TIMEOUT);
        if is_away && waits && self.replica.serving.is_some() {
            self.replica.alone_since = None;
            self.tell(HolderEvent::Lost { resource: RESOURCE.into(), node: NAMES[self.peer()].into() });
        }
    }

    /// The peer has what it has confirmed, and gets the rest again.
    pub(crate) fn resume(&mut self, world: &mut World) {
        let Some(link) = &mut self.replica.link else { return };
        link.flow = Flow::Writes;
        self.replica.alone_since = None;
        self.send_open(world);
        if let Some(generation) = self.replica.advancing.filter(|_| !self.replica.has_disk) {
            self.send(world, Packet::Generation(generation));
        }
    }

    pub(crate) fn resync(&mut self, world: &mut World) {
        let (cells, generation) = (world.hosts[self.host].disk.cells, world.hosts[self.host].disk.generation);
        let Some(link) = &mut self.replica.link else { return };
        link.flow = Flow::Copying;
        self.replica.alone_since = None;
        // What is not on the own disk yet is not in the copy either.
        self.replica.jobs.values_mut().for_each(|job| _ = job.have.remove(NAMES[1 - self.host]));
        self.send(world, Packet::Copy { cells, generation });
        self.send_open(world);
    }

    fn send_open(&mut self, world: &mut World) {
        let peer = NAMES[self.peer()];
        let jobs = self.replica.jobs.iter().filter(|(_, job)| !job.have.contains(peer));
        let open: Vec<_> = jobs.map(|(id, job)| (*id, job.request.kind, job.request.block, job.cell)).collect();
        for (request, kind, block, cell) in open {
            match (kind, cell) {
                (Kind::Write(_), Some(cell)) => self.mirror(world, block, cell),
                (Kind::Read, None) if !self.replica.has_disk => self.send(world, Packet::Read { block, request }),
                _ => {}
            }
        }
    }

    pub(crate) fn on_packet(&mut self, world: &mut World, connection: u64, packet: Packet) {
        if matches!(packet, Packet::Open) {
            if !self.may_connect() {
                return world.close(self.host, connection);
            }
            self.drop_link(world, "the peer calls again");
            return self.open_link(world, connection);
        }
        let now = self.now(world);
        let Some(link) = self.replica.link.as_mut().filter(|link| link.connection == connection) else { return };
        link.heard_at = now;
        let sender = link.theirs.as_ref().and_then(|theirs| theirs.epoch).filter(|_| link.is_accepted);
        let may_write = sender.is_some_and(|epoch| epoch >= self.replica.floor || mutant(109) || mutant(107));
        match packet {
            Packet::Open | Packet::Ping => {}
            Packet::Close => self.drop_link(world, "the peer has closed it"),
            Packet::Introduce(theirs) => {
                link.theirs = Some(*theirs);
                self.judge_link(world);
            }
            Packet::Ready => {
                link.is_ready = true;
                self.join();
            }
            Packet::Write { .. } | Packet::Copy { .. } | Packet::Generation(_) | Packet::Read { .. } if !may_write => {
                self.drop_link(world, "the peer does not hold the resource");
            }
            Packet::Write { block, cell } => {
                let floor = world.hosts[self.host].disk.floor;
                if let Some(epoch) = sender.filter(|epoch| *epoch < floor) {
                    world.fail(
                        "C1",
                        format_args!("{} is sealed for grant {floor} and takes data of {epoch}", NAMES[self.host]),
                    );
                }
                self.replica.pending += 1;
                self.submit(world, Operation::Write { block, cell, connection: Some(connection) });
            }
            Packet::Copy { cells, generation } => {
                self.replica.pending += 1;
                self.submit(world, Operation::BeginCopy);
                self.submit(world, Operation::Copy { cells, generation, connection });
            }
            Packet::Generation(generation) => {
                self.submit(world, Operation::Generation { generation, connection: Some(connection) });
            }
            Packet::Read { block, request } => {
                let operation = Operation::Read { block, cell: Cell::default(), request, connection: Some(connection) };
                self.submit(world, operation);
            }
            Packet::Written(sequence) => {
                if let Some(times) = link.open.get_mut(&sequence) {
                    *times -= 1;
                }
                link.open.retain(|_, times| *times > 0);
                if let Some(job) = self.replica.jobs.get_mut(&sequence) {
                    job.have.insert(NAMES[1 - self.host].to_owned());
                }
                self.note_copied();
            }
            Packet::Value { request, cell } => self.on_value(request, cell),
            Packet::GenerationWritten(generation) => self.on_advanced(generation),
            Packet::Copied => {
                if link.flow == Flow::Copying {
                    link.flow = Flow::Copied { last: link.open.last_key_value().map_or(0, |(last, _)| *last) };
                }
                self.note_copied();
            }
        }
    }

    /// The peer has everything once it has confirmed what was answered without it.
    fn note_copied(&mut self) {
        let Some(link) = &self.replica.link else { return };
        let (Flow::Copied { last }, Some(theirs)) = (link.flow, &link.theirs) else { return };
        if link.open.first_key_value().is_none_or(|(first, _)| *first > last) {
            let (resource, node, incarnation) = (RESOURCE.to_owned(), theirs.node.clone(), theirs.incarnation);
            self.tell(HolderEvent::Current { resource, node, incarnation });
        }
    }
}

fn reply(world: &mut World, host: HostId, permit: &Permit, job: &Job) {
    if !job.has_client {
        return;
    }
    if !permit.is_live(world.clock(host)) {
        world.fail("C1", format_args!("{} answers after its lease", NAMES[host]));
    }
    let value = job.cell.map_or(0, |cell| cell.value);
    let reliable = world.now >= world.hosts[host].unreliable_until || matches!(job.request.kind, Kind::Write(_));
    if reliable {
        world.laws.on_reply(host, permit, job.tenure, job.request.taken);
    }
    answer(
        world,
        job.request.session,
        Some(Reply { session: job.request.session, id: job.request.id, value, is_reliable: reliable }),
    );
}

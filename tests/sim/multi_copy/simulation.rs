//! The state of a run: one event queue in true time, and hosts with their own clocks.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::fmt::Display;

use shimai_cluster::fencing::call::FenceCall;
use shimai_cluster::state::Incarnation;
use shimai_model::copies::{CopySet, GrantView};
use shimai_model::time::Instant;

use super::alone::Alone;
use super::clients::Clients;
use super::daemon::{Daemon, DaemonInput};
use super::device::Device;
use super::disks::Storage;
use super::faults::{Faults, Repair};
use super::invariants::Excuses;
use super::ledger::Ledger;
use super::log::Log;
use super::network::{Network, NetworkEvent};
use super::operations::{History, Pool, Tasks};
use super::operator::Operator;
use super::profile::{Profile, Step};
use super::replica::{Replica, ReplicaInput};
use super::restarts::Wait;
use super::two_node::{QuorumBlock, TwoNodeOperation};
use super::undo::Undo;
use crate::checksums::watch::Watch;
use crate::clock::Clock;
use crate::member::raft::Store;
use crate::profile::SECOND;
use crate::rng::{Rng, mix};
use crate::simulation::Failure;

/// An index into `NAMES`.
pub(super) type HostId = usize;

pub(super) const NAMES: [&str; 6] = crate::profile::HOST_NAMES;
pub(super) const RESOURCE: &str = "data";
/// More events in one run indicate a livelock.
const EVENTS_MAX: u64 = 1_000_000;

pub(super) fn host_of(node: &str) -> HostId {
    NAMES.iter().position(|name| *name == node).expect("the node is a member")
}

/// An input to one of the two threads of a daemon.
#[derive(Debug)]
pub(super) enum Input {
    Daemon(DaemonInput),
    Replica(ReplicaInput),
}

#[derive(Debug)]
pub(super) enum Scheduled {
    /// An input for incarnation `start` of a host's daemon, or for any if that is `None`.
    Input {
        host: HostId,
        start: Option<u64>,
        input: Input,
    },
    DiskEnds {
        host: HostId,
        device: usize,
        number: u64,
    },
    Network(NetworkEvent),
    /// A call of the fence agent, from incarnation `start` of a host's daemon, reaches the power switch.
    PowerSwitch {
        host: HostId,
        start: u64,
        call: Box<FenceCall>,
    },
    TwoNode {
        host: HostId,
        start: u64,
        operation: TwoNodeOperation,
    },
    /// Incarnation `start` of a daemon checks what it waits for.
    Wait {
        host: HostId,
        start: u64,
        wait: Wait,
    },
    /// The next step of `promote --alone`.
    Alone {
        host: HostId,
        until: u64,
    },
    Burst,
    /// A few requests during a step of a session.
    ExtraBurst,
    Operator,
    /// The storage tasks of a daemon run.
    Tasks(HostId),
    /// An operator gives a command on the catalog.
    Command,
    /// An operator cancels a request.
    Cancellation,
    TimedFault,
    Step(Step),
    Repair(Repair),
}

pub(super) struct Host {
    pub(super) clock: Clock,
    pub(super) daemon: Option<Box<Daemon>>,
    pub(super) replica: Option<Box<Replica>>,
    /// The daemon's latest view, which a replica gets when its start has finished.
    pub(super) view: Option<GrantView>,
    /// The inputs that wait while the daemon is paused, each after its resource, or `None` if it runs.
    backlog: Option<Vec<(&'static str, Input)>>,
    pub(super) store: Store,
    pub(super) starts: u64,
    /// True if an agent has been called since power-on.
    pub(super) has_run_agent: bool,
    /// The hosts in this host's definition of the resource, which follows the log with a delay.
    pub(super) definition: CopySet,
    pub(super) storage: Storage,
    pub(super) excuses: Excuses,
    /// The time until which a fence device keeps the power off.
    pub(super) off_until: u64,
    pub(super) quorum_block: QuorumBlock,
    pub(super) device: Device,
    pub(super) alone: Alone,
    pub(super) undo: Undo,
    pub(super) pool: Pool,
    pub(super) tasks: Tasks,
}

pub(super) struct Simulation {
    pub(super) profile: Profile,
    /// The name of the selected resource.
    pub(super) resource: &'static str,
    /// Holds the fields of the other resource. Its remaining fields are unused.
    pub(super) unselected: Option<Box<Self>>,
    pub(super) now: u64,
    /// The time, sequence number and slot of each scheduled event. The events are large, so they stay in `slots`.
    queue: BinaryHeap<Reverse<(u64, u32, u32)>>,
    slots: Vec<Option<(&'static str, Scheduled)>>,
    free_slots: Vec<u32>,
    sequence: u32,
    pub(super) rng: Rng,
    pub(super) hosts: Vec<Host>,
    pub(super) log: Log,
    pub(super) network: Network,
    /// By sender and receiver: the time until which control messages are lost.
    pub(super) control_cut_until: [[u64; NAMES.len()]; NAMES.len()],
    pub(super) clients: Clients,
    pub(super) ledger: Ledger,
    pub(super) watch: Watch,
    pub(super) faults: Faults,
    pub(super) operator: Operator,
    pub(super) history: History,
    pub(super) failure: Option<Failure>,
    pub(super) events: u64,
    pub(super) hash: u64,
    pub(super) counts: BTreeMap<Cow<'static, str>, u64>,
    /// The timeline, if the run is verbose.
    pub(super) timeline: Option<Vec<String>>,
}

impl Simulation {
    pub(super) fn new(profile: Profile, verbose: bool) -> Self {
        let mut rng = Rng::new(profile.seed);
        let operator = Operator::new(&profile);
        let log = Log::new(&profile, operator.desired);
        let host = |host| Host {
            clock: Clock::new(rng.within(900, 1100), rng.within(SECOND, 1000 * SECOND)),
            daemon: None,
            replica: None,
            view: None,
            backlog: None,
            store: log.store(),
            starts: 0,
            has_run_agent: false,
            definition: profile.set.clone(),
            storage: Storage::initial(&profile, host),
            excuses: Excuses::default(),
            off_until: 0,
            quorum_block: QuorumBlock::default(),
            device: Device::default(),
            alone: Alone::default(),
            undo: Undo::default(),
            pool: Pool::default(),
            tasks: Tasks::default(),
        };
        Self {
            hosts: (0..profile.hosts).map(host).collect(),
            resource: RESOURCE,
            unselected: None,
            now: 0,
            queue: BinaryHeap::new(),
            slots: Vec::new(),
            free_slots: Vec::new(),
            sequence: 0,
            rng,
            log,
            network: Network::default(),
            control_cut_until: Default::default(),
            clients: Clients::default(),
            ledger: Ledger::new(&profile),
            watch: Watch::new(profile.checksums, profile.volumes),
            faults: Faults::default(),
            operator,
            history: History::default(),
            failure: None,
            events: 0,
            hash: profile.seed,
            counts: BTreeMap::new(),
            timeline: verbose.then(Vec::new),
            profile,
        }
    }

    /// Runs for `duration`, or until an invariant is violated.
    pub(super) fn run(&mut self, duration: u64) {
        let end = self.now + duration;
        let selected = self.resource;
        while self.failure.is_none() {
            let Some(&Reverse((at, _, slot))) = self.queue.peek().filter(|Reverse((at, ..))| *at < end) else {
                self.now = end;
                break;
            };
            self.queue.pop();
            self.free_slots.push(slot);
            (self.now, self.events, self.hash) = (at, self.events + 1, mix(self.hash ^ at));
            let (resource, event) = self.slots[slot as usize].take().expect("a queued slot has an event");
            self.select(resource);
            self.dispatch(event);
            self.count_down_to_fault();
            if self.events > EVENTS_MAX {
                self.fail("livelock", format_args!("{EVENTS_MAX} events: {}", self.describe()));
            }
        }
        self.select(selected);
    }

    fn dispatch(&mut self, event: Scheduled) {
        match event {
            Scheduled::Input { host, start, .. } if start.is_some_and(|start| start != self.hosts[host].starts) => {}
            Scheduled::Input { host, input, .. } => self.deliver(host, input),
            Scheduled::DiskEnds { host, device, number } => self.on_disk_end(host, device, number),
            Scheduled::Network(event) => self.on_network_event(event),
            Scheduled::PowerSwitch { host, start, call } => self.run_fence_agent(host, start, &call),
            Scheduled::TwoNode { host, start, operation } => self.run_two_node_operation(host, start, operation),
            Scheduled::Alone { host, until } => self.continue_alone(host, until),
            Scheduled::Wait { host, start, wait } => self.continue_wait(host, start, wait),
            Scheduled::Burst => self.on_burst(),
            Scheduled::ExtraBurst => self.on_extra_burst(),
            Scheduled::Operator => self.run_operator(),
            Scheduled::Tasks(host) => self.run_tasks(host),
            Scheduled::Command => self.on_command_due(),
            Scheduled::Cancellation => self.on_cancellation_due(),
            Scheduled::TimedFault => self.arm_fault(),
            Scheduled::Step(step) => self.run_step(step),
            Scheduled::Repair(repair) => self.repair(repair),
        }
    }

    pub(super) fn after(&mut self, delay: u64, event: Scheduled) {
        let slot = self.free_slots.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() as u32 - 1
        });
        self.slots[slot as usize] = Some((self.resource, event));
        self.sequence += 1;
        self.queue.push(Reverse((self.now + delay, self.sequence, slot)));
    }

    /// Sends an input to the incarnation of the daemon that runs on `host` now.
    pub(super) fn send_input(&mut self, host: HostId, delay: u64, input: Input) {
        self.after(delay, Scheduled::Input { host, start: Some(self.hosts[host].starts), input });
    }

    pub(super) fn deliver(&mut self, host: HostId, input: Input) {
        if let Some(backlog) = &mut self.hosts[host].backlog {
            return backlog.push((self.resource, input));
        }
        match input {
            Input::Replica(input) => self.on_replica_input(host, input),
            Input::Daemon(input) => {
                if let Some(mut daemon) = self.hosts[host].daemon.take() {
                    daemon.handle(self, input);
                    self.hosts[host].daemon = Some(daemon);
                }
            }
        }
    }

    /// Returns an extra delay of up to `longest` for one in `one_of` calls while faults are injected, and otherwise 0.
    pub(super) fn random_delay(&mut self, one_of: u64, longest: u64) -> u64 {
        let is_slow = self.faults.is_active && self.profile.has_delays && self.rng.below(one_of) == 0;
        if is_slow { self.rng.spread(longest / 200, longest) } else { 0 }
    }

    pub(super) fn note(&mut self, line: impl FnOnce() -> String) {
        if let Some(timeline) = &mut self.timeline {
            let resource = if self.unselected.is_some() { format!("[{}] ", self.resource) } else { String::new() };
            timeline.push(format!("{:>3}.{:06} {resource}{}", self.now / SECOND, self.now % SECOND / 1000, line()));
        }
    }

    pub(super) fn fail(&mut self, invariant: &'static str, what: impl Display) {
        if self.failure.is_none() {
            self.note(|| format!("BROKEN {invariant}: {what}"));
            self.failure = Some(Failure { invariant, what: what.to_string() });
        }
    }

    pub(super) fn count(&mut self, what: impl Into<Cow<'static, str>>) {
        *self.counts.entry(what.into()).or_default() += 1;
    }

    pub(super) fn clock(&self, host: HostId) -> Instant {
        self.hosts[host].clock.read(self.now)
    }

    pub(super) fn is_paused(&self, host: HostId) -> bool {
        self.hosts[host].backlog.is_some()
    }

    /// Starts a host's daemon, unless it runs, has no power, or must stay outside the cluster.
    pub(super) fn start(&mut self, host: HostId) {
        let state = &self.hosts[host];
        if state.daemon.is_none() && self.now >= state.off_until && !state.alone.is_active {
            self.hosts[host].starts += 1;
            let incarnation = Incarnation { counter: self.hosts[host].starts, random: self.rng.next() };
            self.note(|| format!("{}: daemon {incarnation} starts", NAMES[host]));
            self.hosts[host].daemon = Some(Box::new(Daemon::start(self, host, incarnation)));
            self.send_input(host, 0, Input::Daemon(DaemonInput::Tick));
        }
    }

    /// Kills a host's daemon. Disk operations in flight continue unless the power is lost.
    pub(super) fn kill(&mut self, host: HostId, is_power_lost: bool) {
        self.note(|| format!("{}: {}", NAMES[host], if is_power_lost { "loses power" } else { "is killed" }));
        self.stop_manager(host);
        self.hosts[host].backlog = None;
        self.hosts[host].has_run_agent &= !is_power_lost;
        self.for_each_resource(|sim| {
            sim.ledger.may_resync_extents |= sim.hosts[host].replica.is_some();
            sim.end_replica(host, is_power_lost);
            if is_power_lost {
                sim.hosts[host].device = Device::default();
                sim.lose_power(host);
            }
        });
    }

    pub(super) fn stop_manager(&mut self, host: HostId) {
        if let Some(daemon) = self.hosts[host].daemon.take() {
            self.hosts[host].store = daemon.raft.store;
            self.for_each_resource(|sim| (sim.hosts[host].tasks, sim.hosts[host].view) = Default::default());
        }
    }

    pub(super) fn pause(&mut self, host: HostId) {
        if self.hosts[host].daemon.is_some() {
            self.hosts[host].backlog.get_or_insert_default();
        }
    }

    pub(super) fn resume(&mut self, host: HostId) {
        let Some(backlog) = self.hosts[host].backlog.take() else { return };
        self.note(|| format!("{} resumes with {} events", NAMES[host], backlog.len()));
        for (resource, input) in backlog {
            self.with_resource(resource, |sim| sim.deliver(host, input));
        }
    }
}

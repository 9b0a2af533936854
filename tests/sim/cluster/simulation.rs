//! The state of a cluster simulation: one event queue in true time, hosts with their own clocks, and the control
//! network. That network carries the log, renewals and proposals, and drops what it cannot deliver. The replicas, disks
//! and replication links are in `pair`, which runs in lockstep.
//!
//! A daemon's behaviour is in `process` and `replica`, and fault injection in `faults`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::LazyLock;

use shimai_cluster::fencing::call::FenceCall;
use shimai_cluster::fencing::slot::QuorumMark;
use shimai_cluster::grants::TwoNodeEvent;
use shimai_cluster::state::{Incarnation, MembershipEpoch};
use shimai_model::time::Instant;

use super::clients::{self, Client};
use super::faults::{self, Fault, Profile};
use super::fencing;
use super::history::History;
use super::invariants::{Invariants, initial_log};
use super::operator::{self, DesiredSettings};
use super::process::{Input, Process};
use super::replica::Replica;
use crate::clock::Clock;
use crate::member::log::CommittedLog;
use crate::member::raft::Store;
use crate::profile::{MILLISECOND, SECOND};
use crate::rng::{Rng, mix};

/// An index into `NAMES`.
pub(crate) type HostId = usize;
/// The host names. With three members, the last is the arbiter.
pub(crate) static NAMES: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let numbered = (TRIO..100).map(|host| &*format!("node{host}").leak());
    ["alice", "bob", "carol"].into_iter().chain(numbered).collect()
});
/// The number of members in a cluster with an arbiter.
pub(crate) const TRIO: usize = 3;
/// The number of hosts with a replica.
pub(crate) const DATA: usize = 2;

pub(crate) fn host_of(node: &str) -> HostId {
    NAMES.iter().position(|name| *name == node).expect("the node is a member")
}

#[derive(Debug)]
pub(crate) enum ScheduledEvent {
    /// An input for incarnation `start` of a host's daemon, or for any incarnation if `start` is `None`.
    Input {
        host: HostId,
        start: Option<u64>,
        input: Box<Input>,
    },
    Client(usize),
    Operator,
    Fault(Fault),
    TriggeredFault(Fault),
    Repair(Repair),
    /// A call of a fence agent reaches the power switch.
    PowerSwitch {
        host: HostId,
        start: u64,
        call: Box<FenceCall>,
    },
    /// A write of a mark reaches the quorum disk, even if its writer has died.
    WriteMark {
        host: HostId,
        start: u64,
        mark: QuorumMark,
    },
    /// A host reads the other host's mark, after writing its own.
    ReadMark {
        host: HostId,
        start: u64,
    },
}

/// A fence request from one node of a two-node cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FenceRequest {
    pub(crate) by: HostId,
    pub(crate) incarnation: Incarnation,
    pub(crate) request: u64,
    pub(crate) victim: HostId,
    /// True if the switch will confirm that the victim is off.
    pub(crate) is_confirmed: bool,
}

/// A scheduled repair or follow-up of a fault.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Repair {
    Control {
        from: HostId,
        to: HostId,
    },
    Data {
        from: HostId,
    },
    Resume(HostId),
    Start(HostId),
    Unstandby,
    /// This incarnation has handed over, and its successor starts soon.
    Exit {
        host: HostId,
        start: u64,
    },
    /// The power switch executes a two-node fence request.
    Fence(FenceRequest),

    /// A member with an obsolete or untrusted store wipes it and rejoins as a follower.
    Wipe {
        host: HostId,
        epoch: MembershipEpoch,
        is_untrusted: bool,
    },
}

#[derive(Default)]
pub(crate) struct Host {
    pub(crate) process: Option<Box<Process>>,
    pub(crate) replica: Replica,
    /// The inputs queued while the process is paused, or `None` if it is running.
    backlog: Option<Vec<Input>>,
    pub(crate) store: Store,
    /// A copy of the store from the daemon's last start, for the rollback fault.
    pub(crate) store_backup: Store,
    pub(crate) starts: u64,
    pub(crate) incarnations: Vec<Incarnation>,
    /// The time until which the host's power is off.
    pub(crate) off_until: u64,
    /// True if an agent has been called since power-on.
    pub(crate) has_run_agent: bool,
    /// The deadline that a replaced daemon has left for its successor.
    pub(crate) handover_deadline: Option<Instant>,
    /// The host's mark on the quorum disk, and the completion time of its last write.
    mark: (Option<QuorumMark>, u64),
    /// The time until which the kernel keeps the virtual IP.
    pub(crate) address_until: u64,
    /// The time until which clock-based guarantees are waived, because the clock was frozen.
    unreliable_until: u64,
}

pub(crate) struct ClusterSimulation {
    pub(crate) now: u64,
    /// A logical time that grows with every event, and so has no ties.
    pub(crate) order: u64,
    queue: BTreeMap<(u64, u64), ScheduledEvent>,
    queued: u64,
    pub(crate) hosts: Vec<Host>,
    pub(crate) pair: crate::simulation::Simulation,
    /// The replicas' event count when their output was last collected.
    pub(crate) collected_events: u64,
    arbiter_clock: Clock,
    /// The delay that stays on the links of the arbiter.
    pub(crate) arbiter_round_trip: u64,
    /// The sender and the receiver of each control link that is cut.
    pub(crate) control_cut: BTreeSet<(HostId, HostId)>,
    pub(crate) clients: Vec<Client>,
    pub(crate) rng: Rng,
    pub(crate) profile: Profile,
    pub(crate) log: CommittedLog,
    pub(crate) invariants: Invariants,
    pub(crate) history: History,
    pub(crate) desired: DesiredSettings,
    /// The member whose cluster store is untrusted, until that is replaced.
    pub(crate) untrusted: Option<HostId>,
    /// True once a store has been restored from a copy. A majority survives only one such fault.
    pub(crate) has_rolled_back: bool,
    /// True while faults are injected.
    pub(crate) injects_faults: bool,
    /// True once clients stop sending new requests.
    pub(crate) are_clients_stopped: bool,
    /// By host: until when the operator waits for the outcome of a `primary --force`.
    pub(crate) forcing_until: [u64; DATA],
}

impl ClusterSimulation {
    pub(crate) fn new(profile: Profile, verbose: bool) -> Self {
        let mut rng = Rng::new(profile.seed);
        let desired = DesiredSettings { fences: profile.fences, ..DesiredSettings::default() };
        let members = if profile.means.is_some() { DATA } else { profile.members.unwrap_or(TRIO) };
        let log = initial_log(members, desired);
        let mut sim = Self {
            now: 0,
            order: 0,
            queue: BTreeMap::new(),
            queued: 0,
            hosts: (0..members).map(|_| Host { store: log.store(), ..Host::default() }).collect(),
            pair: crate::simulation::Simulation::new(profile.pair_profile(), verbose),
            collected_events: 0,
            arbiter_clock: Clock::new(rng.within(900, 1100), rng.within(SECOND, 1000 * SECOND)),
            arbiter_round_trip: 0,
            control_cut: BTreeSet::new(),
            clients: Vec::new(),
            rng,
            profile,
            log,
            invariants: Invariants::default(),
            history: History::default(),
            desired,
            untrusted: None,
            has_rolled_back: false,
            injects_faults: false,
            are_clients_stopped: false,
            forcing_until: [0; DATA],
        };
        // Give undo snapshots unlimited space, because a resync without it would wait for an operator.
        sim.pair.nodes.iter_mut().for_each(|node| node.stores.capacity_blocks = None);
        (0..members).for_each(|host| sim.start(host));
        sim.schedule(0, ScheduledEvent::Operator);
        clients::begin(&mut sim);
        sim
    }

    /// Runs the simulation for `duration`, or until an invariant is violated.
    pub(crate) fn run(&mut self, duration: u64) {
        let end = self.now + duration;
        while self.pair.failure.is_none() {
            let next = self.queue.first_key_value().map_or(end, |((at, _), _)| end.min(*at));
            self.order += 1;
            if self.pair.step(next) {
                self.now = self.pair.now;
            } else {
                (self.now, self.pair.now) = (next, next);
                let Some(entry) = self.queue.first_entry().filter(|entry| entry.key().0 < end) else { return };
                let event = entry.remove();
                self.pair.hash = mix(self.pair.hash ^ next);
                self.dispatch(event);
            }
            self.forward_replica_events();
        }
    }

    fn dispatch(&mut self, event: ScheduledEvent) {
        match event {
            ScheduledEvent::Input { host, start, input } => self.deliver(host, start, *input),
            ScheduledEvent::Client(client) => clients::act(self, client),
            ScheduledEvent::PowerSwitch { host, start, call } => fencing::run_fence_agent(self, host, start, &call),
            ScheduledEvent::Operator => operator::run_operator(self),
            ScheduledEvent::Fault(_) | ScheduledEvent::TriggeredFault(_) if !self.injects_faults => {}
            ScheduledEvent::TriggeredFault(fault) => faults::inject(self, fault),
            ScheduledEvent::Fault(fault) => faults::on_periodic_fault(self, fault),
            ScheduledEvent::Repair(repair) => faults::repair(self, repair),
            ScheduledEvent::WriteMark { host, start, mark } => {
                self.hosts[host].mark.0 = Some(mark);
                let at = self.now + self.quorum_disk_latency();
                self.schedule(at, ScheduledEvent::ReadMark { host, start });
            }
            ScheduledEvent::ReadMark { host, start } => {
                let has_failed = self.rng.below(20) == 0;
                let other = self.hosts[1 - host].mark.0.filter(|_| !has_failed);
                self.deliver(host, Some(start), Input::TwoNode(TwoNodeEvent::Marked { other }));
            }
        }
    }

    pub(crate) fn schedule(&mut self, at: u64, event: ScheduledEvent) {
        self.queued += 1;
        self.queue.insert((at.max(self.now), self.queued), event);
    }

    /// Sends an input to the daemon incarnation that currently runs on `host`.
    pub(crate) fn send_input(&mut self, host: HostId, delay: u64, input: Input) {
        self.schedule(
            self.now + delay,
            ScheduledEvent::Input { host, start: Some(self.hosts[host].starts), input: Box::new(input) },
        );
    }

    /// Returns an extra delay of up to `longest` for one in `take_one_of` calls while faults are injected, and otherwise 0.
    pub(crate) fn random_delay(&mut self, one_of: u64, longest: u64) -> u64 {
        if self.injects_faults && self.rng.below(one_of) == 0 { self.rng.spread(longest / 400, longest) } else { 0 }
    }

    pub(crate) fn note(&mut self, line: impl FnOnce() -> String) {
        self.pair.note(line);
    }

    pub(crate) fn fail(&mut self, invariant: &'static str, what: impl Display) {
        self.pair.fail(invariant, what.to_string());
    }

    // Hosts.

    fn clock_of(&self, host: HostId) -> &Clock {
        self.pair.nodes.get(host).map_or(&self.arbiter_clock, |node| &node.clock)
    }

    fn set_clock_frozen(&mut self, host: HostId, is_frozen: bool) {
        let clock = self.pair.nodes.get_mut(host).map_or(&mut self.arbiter_clock, |node| &mut node.clock);
        if clock.is_frozen {
            let has_had_long = self.invariants.timeouts.has_been_long;
            self.hosts[host].unreliable_until = self.now + if has_had_long { 21 * SECOND } else { 2 * SECOND };
        }
        clock.set_frozen(self.now, is_frozen);
    }

    pub(crate) fn clock(&self, host: HostId) -> Instant {
        self.clock_of(host).read(self.now)
    }

    /// The true time at which a host's clock shows this.
    pub(crate) fn when(&self, host: HostId, reading: Instant) -> u64 {
        self.clock_of(host).when(reading)
    }

    pub(crate) fn is_reliable(&self, host: HostId) -> bool {
        !self.clock_of(host).is_frozen && self.now >= self.hosts[host].unreliable_until
    }

    /// Marks a host's store as untrusted, so that it will be replaced.
    pub(crate) fn mark_untrusted(&mut self, host: HostId) {
        if self.untrusted.is_none() {
            self.note(|| format!("{}'s store has lost entries", NAMES[host]));
            self.untrusted = Some(host);
        }
    }

    pub(crate) fn is_paused(&self, host: HostId) -> bool {
        self.hosts[host].backlog.is_some()
    }

    pub(crate) fn start(&mut self, host: HostId) {
        if self.hosts[host].process.is_some() || self.now < self.hosts[host].off_until {
            return;
        }
        self.hosts[host].starts += 1;
        let incarnation = Incarnation { counter: self.hosts[host].starts, random: self.rng.next() };
        self.note(|| format!("{}: daemon {incarnation} starts", NAMES[host]));
        self.hosts[host].incarnations.push(incarnation);
        self.hosts[host].store_backup = self.hosts[host].store.clone();
        self.hosts[host].process = Some(Box::new(Process::start(self, host, incarnation)));
        self.send_input(host, 0, Input::Tick);
    }

    /// Kills a daemon. I/O already submitted to the kernel continues unless power is lost.
    pub(crate) fn kill(&mut self, host: HostId, is_power_lost: bool) {
        let Some(process) = self.hosts[host].process.take() else { return };
        self.hosts[host].handover_deadline.take_if(|_| is_power_lost);
        self.note(|| format!("{}: the daemon is gone", NAMES[host]));
        self.set_clock_frozen(host, false);
        let state = &mut self.hosts[host];
        (state.store, state.backlog, state.replica) = (process.raft.store, None, Replica::default());
        if is_power_lost {
            (state.address_until, state.has_run_agent) = (self.now, false);
        }
        match is_power_lost {
            _ if host >= DATA => {}
            true => self.pair.lose_power(host, None),
            false => self.pair.kill(host, None),
        }
    }

    /// Pauses a daemon, and optionally freezes its clock.
    pub(crate) fn pause(&mut self, host: HostId, is_clock_frozen: bool) {
        if self.hosts[host].process.is_none() || self.is_paused(host) {
            return;
        }
        self.note(|| format!("{} is paused{}", NAMES[host], if is_clock_frozen { " with its clock" } else { "" }));
        self.hosts[host].backlog = Some(Vec::new());
        self.set_clock_frozen(host, is_clock_frozen);
        if host < DATA {
            self.pair.pause(host);
        }
    }

    pub(crate) fn resume(&mut self, host: HostId) {
        let Some(backlog) = self.hosts[host].backlog.take() else { return };
        self.note(|| format!("{} resumes with {} events", NAMES[host], backlog.len()));
        self.set_clock_frozen(host, false);
        if host < DATA {
            self.pair.resume(host);
        }
        for input in backlog {
            self.forward_replica_events();
            self.deliver(host, None, input);
        }
    }

    fn deliver(&mut self, host: HostId, start: Option<u64>, input: Input) {
        let target = &mut self.hosts[host];
        if start.is_some_and(|start| start != target.starts) {
            return;
        }
        if let Some(backlog) = &mut target.backlog {
            return backlog.push(input);
        }
        if let Some(mut process) = target.process.take() {
            process.handle(self, input);
            self.hosts[host].process = Some(process);
        }
    }

    // The shared disk.

    /// Writes a host's mark to the quorum disk. A lock keeps one host's writes in order, including those of a killed
    /// daemon.
    pub(crate) fn write_mark(&mut self, host: HostId, mark: QuorumMark) {
        let at = self.hosts[host].mark.1.max(self.now) + self.quorum_disk_latency();
        self.hosts[host].mark.1 = at;
        self.schedule(at, ScheduledEvent::WriteMark { host, start: self.hosts[host].starts, mark });
    }

    /// Returns a quorum disk latency. It often exceeds the delay that one node grants the other, so that both claim at
    /// once.
    fn quorum_disk_latency(&mut self) -> u64 {
        let slowest = if self.rng.below(4) == 0 { 3 * SECOND / 2 } else { 10 * MILLISECOND };
        self.rng.within(MILLISECOND / 10, slowest)
    }
}

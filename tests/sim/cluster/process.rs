//! A cluster member in this simulation: its timers, its delays and its agents.

use std::collections::BTreeMap;
use std::time::Duration;

use shimai_cluster::controller::{Action, Controller, Event};
use shimai_cluster::fencing::call::FenceCall;
use shimai_cluster::fencing::machine;
use shimai_cluster::fencing::report::Confirmation;
use shimai_cluster::grants::{FailoverMethod, LeaseTiming, TwoNodeAction, TwoNodeEvent};
use shimai_cluster::state::{Entry, Incarnation, LeaderId};
use shimai_model::time::Instant;

use super::address::AddressLease;
use super::replacement::Handover;
use super::replica::{RESOURCE, VolumeRequest};
use super::simulation::{ClusterSimulation, HostId, NAMES, Repair, ScheduledEvent, host_of};
use crate::member::log::CommittedLog;
use crate::member::{ControlMessage, Envelope, Environment, Member};
use crate::profile::{MILLISECOND, SECOND};
use crate::rng::Rng;

const TICK: u64 = 50 * MILLISECOND;

/// An input to a daemon process.
#[derive(Debug)]
pub(crate) enum Input {
    Message(Envelope),
    Fencing(machine::Event),
    TwoNode(TwoNodeEvent),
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

pub(crate) type Process = Member<ClusterSimulation>;

#[derive(Default)]
pub(crate) struct Local {
    /// The virtual IP, if this process started it. An address left by an earlier process is not renewed.
    pub(crate) address: Option<AddressLease>,
    /// By leader term: the first leadership check that began after a later leader had committed an entry.
    first_stale_checks: BTreeMap<u64, u64>,
    /// The latest end of a lease that a renewal of this process can bring.
    pub(crate) leased_until: Instant,
    pub(crate) handover: Option<Handover>,
}

impl Process {
    pub(crate) fn start(sim: &mut ClusterSimulation, host: HostId, incarnation: Incarnation) -> Self {
        let store = std::mem::take(&mut sim.hosts[host].store);
        let clock = sim.clock(host);
        let is_fresh_boot = !sim.hosts[host].has_run_agent;
        let controller = Controller::new(NAMES[host].into(), incarnation, LeaseTiming::ORDINARY, is_fresh_boot);
        let controller = sim.resumption(host).into_iter().fold(controller, Controller::with_resumption);
        let mut process = Self::new(sim, (host, incarnation), store, controller, clock);
        process.is_raft_stopped = sim.untrusted == Some(host);
        process.local.leased_until = clock + LeaseTiming::ORDINARY.lease();
        process
    }

    pub(crate) fn handle(&mut self, sim: &mut ClusterSimulation, input: Input) {
        self.clock = sim.clock(self.host);
        self.catch_up(sim);
        match input {
            Input::Message(envelope) => self.on_envelope(sim, envelope),
            Input::Fencing(event) => self.notify_fencing(sim, event),
            Input::TwoNode(event) => self.notify_two_node(sim, event),
            Input::Event(event) => self.notify_controller(sim, event),
            Input::VolumeRequest(volume_request) => sim.execute(self.host, volume_request),
            Input::Configure(entry) => self.propose(sim, Box::new(entry)),
            Input::Force => self.force(sim, RESOURCE),
            Input::Tick => self.on_tick(sim),
            Input::Wake if self.wake_at.take_if(|at| *at <= sim.now).is_some() => {
                self.needs_look = true;
                self.notify_fencing(sim, machine::Event::Timer);
                self.notify_two_node(sim, TwoNodeEvent::Tick);
            }
            Input::Wake => {}
        }
        self.catch_up(sim);
        self.look(sim);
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
        let is_peer_lost = self.watch_peer(sim);
        self.notify_two_node(sim, TwoNodeEvent::Tick);
        if is_peer_lost {
            self.notify_two_node(sim, TwoNodeEvent::Lost);
        }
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

    fn catch_up(&mut self, sim: &mut ClusterSimulation) {
        sim.on_committed(&self.raft);
        if self.apply_committed(sim) {
            self.notify_two_node(sim, TwoNodeEvent::Tick);
        }
        if let Some(round) = self.complete_checks(sim)
            && self.local.first_stale_checks.get(&self.leader_terms).is_some_and(|first| round >= *first)
        {
            sim.fail("C18", format_args!("{} may renew leases although it has a successor", NAMES[self.host]));
        }
    }

    /// Records what the checks need to know of an action.
    fn observe(&mut self, sim: &mut ClusterSimulation, action: &Action) {
        match action {
            Action::Confirm(round)
                if sim.profile.members.is_some() && sim.log.last_leader().term > self.raft.store.term =>
            {
                self.local.first_stale_checks.entry(self.leader_terms).or_insert(*round);
            }
            Action::Renew(_) => {
                let end = self.clock + LeaseTiming::ORDINARY.in_force(&self.state).lease();
                self.local.leased_until = self.local.leased_until.max(end);
            }
            Action::Answer { node, .. } if !self.voters.contains(node) => {
                sim.pair.count(super::learners::LEARNER_RENEWALS)
            }
            _ => {}
        }
    }

    /// Schedules a wake-up for the earliest deadline of the state machines.
    fn schedule_wake(&mut self, sim: &mut ClusterSimulation) {
        let others = self.two_node_deadline().into_iter().chain(self.fencing_deadline());
        let deadline = others.fold(self.controller.next_deadline(), Instant::min);
        let at = sim.when(self.host, deadline).max(sim.now + MILLISECOND);
        if self.wake_at.is_none_or(|earlier| at < earlier) {
            self.wake_at = Some(at);
            sim.send_input(self.host, at - sim.now, Input::Wake);
        }
    }
}

impl Environment for ClusterSimulation {
    type Local = Local;
    const FENCE_DELAY: Duration = Duration::from_secs(3);

    fn now(&self) -> u64 {
        self.now
    }

    fn rng(&mut self) -> &mut Rng {
        &mut self.rng
    }

    fn log(&self) -> &CommittedLog {
        &self.log
    }

    fn names(&self) -> &'static [&'static str] {
        &NAMES[..self.hosts.len()]
    }

    fn failover(&self) -> Option<FailoverMethod> {
        self.profile.means
    }

    fn proposal_delay(&mut self, is_grant: bool) -> u64 {
        if is_grant { self.random_delay(5, 3 * SECOND) } else { self.random_delay(30, 4 * SECOND) }
    }

    fn transmit(&mut self, to: HostId, delay: u64, envelope: Envelope) {
        if !self.control_cut.contains(&(envelope.from, to)) {
            let latency = self.rng.spread(MILLISECOND / 10, 2 * MILLISECOND) + self.random_delay(80, 2 * SECOND);
            let at = self.now + delay + self.distance(envelope.from, to) + latency;
            let input = Box::new(Input::Message(envelope));
            self.schedule(at, ScheduledEvent::Input { host: to, start: None, input });
        }
    }

    fn queue_event(&mut self, host: HostId, event: Event<'static>) {
        self.send_input(host, 0, Input::Event(event));
    }

    fn call_switch(&mut self, host: HostId, call: Box<FenceCall>) {
        let at = self.now + self.rng.spread(MILLISECOND, SECOND);
        self.schedule(at, ScheduledEvent::PowerSwitch { host, start: self.hosts[host].starts, call });
    }

    /// C5 does not apply if the switch also lies about the power state.
    fn check_fenced(&mut self, Confirmation { node, incarnation, .. }: &Confirmation) {
        self.pair.count("nodes fenced");
        let runs = self.hosts[host_of(node)].process.as_ref().is_some_and(|it| Some(it.incarnation) == *incarnation);
        if runs && !self.profile.switch_always_confirms {
            self.fail("C5", format_args!("{node} is confirmed as fenced but still runs"));
        }
    }

    fn on_proposal(&mut self, process: &mut Process, sender: Incarnation, entry: Box<Entry>, by: Option<LeaderId>) {
        let is_from_predecessor =
            sender != process.incarnation && self.hosts[process.host].incarnations.contains(&sender);
        match process.raft.leader {
            // A leader's own proposals are queued in memory, so its next incarnation does not write them.
            _ if by.is_some() && by == process.leader_term && is_from_predecessor => {}
            // Entries that depend on the leader's clock should not be forwarded. Forward them anyway, to test that the log
            // makes this harmless.
            Some(leader) if leader != process.host && self.rng.coin() => {
                process.send(self, leader, ControlMessage::Propose { entry, by }, 0);
            }
            _ => process.write(self, *entry, by),
        }
    }

    fn on_actions(&mut self, process: &mut Process, actions: Vec<Action>) {
        let host = process.host;
        for action in actions {
            process.observe(self, &action);
            match action {
                Action::Request { node, request } if self.profile.has_attachments => {
                    let delay = self.random_delay(3, 2 * SECOND);
                    process.send(self, host_of(&node), ControlMessage::Event(Box::new(Event::Request(request))), delay);
                }
                Action::Touch => self.hosts[host].has_run_agent = true,
                Action::Run { number, call, .. } => process.run_address(self, number, &call),
                Action::Order { ticket, order, .. } => {
                    process.order(self, VolumeRequest { operation_id: ticket, order })
                }
                Action::Log(level, message) => self.note(|| format!("{}: manager [{level:?}] {message}", NAMES[host])),
                action => process.perform(self, action),
            }
        }
    }

    fn on_two_node_action(&mut self, process: &Process, action: &TwoNodeAction) {
        process.begin_two_node_operation(self, action);
    }
}

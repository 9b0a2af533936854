//! A cluster member in this simulation: its timers, its delays, and the queues to its replica.

use std::time::Duration;

use shimai_cluster::controller::{Action, Controller, Event};
use shimai_cluster::fencing::call::FenceCall;
use shimai_cluster::fencing::machine;
use shimai_cluster::fencing::report::Confirmation;
use shimai_cluster::grants::{FailoverMethod, LeaseTiming, TwoNodeAction, TwoNodeEvent};
use shimai_cluster::state::{Entry, Incarnation, LeaderId};
use shimai_model::copies::CopyReport;

use super::fencing::SWITCH_LATENCY;
use super::replica::ReplicaInput;
use super::simulation::{HostId, Input, NAMES, Scheduled, Simulation, host_of};
use crate::member::log::CommittedLog;
use crate::member::{Envelope, Environment, Member};
use crate::profile::{MICROSECOND, MILLISECOND, SECOND};
use crate::rng::Rng;

/// The interval of Raft's heartbeats and timers. It is as long as the shortest election timeout allows, to save events.
const TICK: u64 = 100 * MILLISECOND;

#[derive(Debug)]
pub(super) enum DaemonInput {
    Message(Envelope),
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

/// The queues between the manager and the replica. Each keeps its own order, and may overtake the others.
#[derive(Clone, Copy)]
pub(super) enum Queue {
    Orders,
    Views,
    Events,
}

pub(super) type Daemon = Member<Simulation>;

#[derive(Default)]
pub(super) struct Local {
    /// True while `replace-daemon` runs.
    pub(super) is_replaced: bool,
    /// The arrival time of the last message in each [`Queue`].
    pub(super) arrivals: [u64; 3],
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
        let clock = sim.clock(host);
        let is_fresh_boot = !sim.hosts[host].has_run_agent;
        let controller = Controller::new(NAMES[host].into(), incarnation, LeaseTiming::ORDINARY, is_fresh_boot);
        let controller = sim.take_resumption(host).into_iter().fold(controller, Controller::with_resumption);
        Self::new(sim, (host, incarnation), store, controller, clock)
    }

    pub(super) fn handle(&mut self, sim: &mut Simulation, input: DaemonInput) {
        self.clock = sim.clock(self.host);
        self.catch_up(sim);
        let is_timer = matches!(input, DaemonInput::Tick | DaemonInput::Wake);
        match input {
            DaemonInput::Message(it) if it.epoch == self.raft.store.epoch => self.on_message(sim, it),
            DaemonInput::Message(it) => self.on_other_epoch(sim, it.epoch, &it.message),
            DaemonInput::Event(event) => self.notify_controller(sim, *event),
            DaemonInput::Report(report) => {
                self.controller.on_copy_report(sim.resource, *report);
                self.needs_look = true;
            }
            DaemonInput::Propose(entry) => self.propose(sim, entry),
            DaemonInput::Force => self.force(sim, sim.resource),
            DaemonInput::Fencing(event) => self.notify_fencing(sim, *event),
            DaemonInput::TwoNode(event) => self.notify_two_node(sim, event),
            DaemonInput::Tick => self.on_tick(sim),
            DaemonInput::Wake => self.needs_look |= self.wake_at.take_if(|at| *at <= sim.now).is_some(),
        }
        self.catch_up(sim);
        if is_timer && self.look(sim) {
            let at = sim.hosts[self.host].clock.when(self.controller.next_deadline()).max(sim.now + MILLISECOND);
            self.wake_after(sim, at - sim.now);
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
            if sim.profile.failover.is_some() {
                self.raft.update_voters(None, self.clock.as_nanos(), &mut out);
            }
            self.send_raft(sim, out);
        }
        if self.fencing_deadline().is_some_and(|at| at <= self.clock) {
            self.notify_fencing(sim, machine::Event::Timer);
        }
        let event = if self.watch_peer(sim) { TwoNodeEvent::Lost } else { TwoNodeEvent::Tick };
        self.notify_two_node(sim, event);
        self.propose_again(sim);
        sim.for_each_resource(|sim| {
            if sim.hosts[self.host].replica.as_ref().is_some_and(|replica| replica.is_starting()) {
                sim.send_input(self.host, 0, Input::Replica(ReplicaInput::ContinueStart));
            }
        });
    }

    fn catch_up(&mut self, sim: &mut Simulation) {
        sim.on_committed(&self.raft);
        self.apply_committed(sim);
        self.complete_checks(sim);
    }

    fn send_to_replica(&mut self, sim: &mut Simulation, queue: Queue, input: ReplicaInput) {
        let delay = queue_delay(sim, &mut self.local.arrivals[queue as usize]);
        sim.send_input(self.host, delay, Input::Replica(input));
    }
}

impl Environment for Simulation {
    type Local = Local;
    const FENCE_DELAY: Duration = Duration::from_secs(1);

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
        self.profile.failover
    }

    fn proposal_delay(&mut self, is_grant: bool) -> u64 {
        self.random_delay(if is_grant { 8 } else { 15 }, SECOND)
    }

    fn transmit(&mut self, to: HostId, delay: u64, envelope: Envelope) {
        if self.now >= self.control_cut_until[envelope.from][to] {
            let delay = delay + self.rng.spread(MILLISECOND / 10, 2 * MILLISECOND) + self.random_delay(200, SECOND);
            let input = Input::Daemon(DaemonInput::Message(envelope));
            self.after(delay, Scheduled::Input { host: to, start: None, input });
        }
    }

    fn queue_event(&mut self, host: HostId, event: Event<'static>) {
        self.send_input(host, 0, Input::Daemon(DaemonInput::Event(Box::new(event))));
    }

    fn call_switch(&mut self, host: HostId, call: Box<FenceCall>) {
        let delay = self.rng.spread(MILLISECOND, SWITCH_LATENCY);
        self.after(delay, Scheduled::PowerSwitch { host, start: self.hosts[host].starts, call });
    }

    fn check_fenced(&mut self, Confirmation { node, incarnation, .. }: &Confirmation) {
        self.count("nodes fenced");
        if self.hosts[host_of(node)].daemon.as_ref().is_some_and(|it| Some(it.incarnation) == *incarnation) {
            self.fail("C5", format_args!("{node} is confirmed as fenced but still runs"));
        }
    }

    fn on_proposal(&mut self, daemon: &mut Daemon, sender: Incarnation, entry: Box<Entry>, by: Option<LeaderId>) {
        // A leader's own proposals are queued in memory, so its next incarnation does not write them.
        if !daemon.is_raft_stopped && (by.is_none() || sender == daemon.incarnation) {
            daemon.write(self, *entry, by);
        }
    }

    fn on_actions(&mut self, daemon: &mut Daemon, actions: Vec<Action>) {
        let host = daemon.host;
        for action in actions {
            match action {
                Action::Touch => self.hosts[host].has_run_agent = true,
                Action::Order { resource, ticket, order } => self.with_resource(&resource, |sim| {
                    daemon.send_to_replica(sim, Queue::Orders, ReplicaInput::Order { ticket, order: Box::new(order) });
                }),
                Action::Log(level, message) => self.note(|| format!("{}: manager [{level:?}] {message}", NAMES[host])),
                action => daemon.perform(self, action),
            }
        }
        for (resource, view) in daemon.controller.take_grant_views() {
            self.with_resource(&resource, |sim| {
                if let (Some(view), Some(replica)) = (&view, &sim.hosts[host].replica) {
                    let input = ReplicaInput::View { run: replica.run, view: Box::new(view.clone()) };
                    daemon.send_to_replica(sim, Queue::Views, input);
                }
                sim.hosts[host].view = view;
            });
        }
    }

    fn on_two_node_action(&mut self, daemon: &Daemon, action: &TwoNodeAction) {
        daemon.begin_two_node_operation(self, action);
    }
}

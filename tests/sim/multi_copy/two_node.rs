//! Clusters of two voters, in which one node continues alone after it has fenced the other or won the quorum disk.

use std::collections::BTreeSet;
use std::time::Duration;

use shimai_cluster::grants::{
    FailoverMethod, LeaseTiming, QuorumMark, TwoNodeAction, TwoNodeEvent, TwoNodeFailover, TwoNodeView,
};
use shimai_cluster::state::{Charter, Entry, Incarnation};
use shimai_model::time::Instant;

use super::daemon::{ControlMessage, Daemon, DaemonInput};
use super::fencing::SWITCH_LATENCY;
use super::simulation::{HostId, Input, NAMES, Scheduled, Simulation};
use crate::cluster::raft::{self, Raft, Store};
use crate::profile::{MILLISECOND, SECOND};

/// How long the other node waits, so that the grant's holder can fence first.
const FENCE_DELAY: Duration = Duration::from_secs(1);

/// A daemon's state for two-node failover.
pub(super) struct TwoNode {
    machine: TwoNodeFailover,
    /// The time of the peer's last heartbeat. `None` once the peer's loss is reported.
    last_heartbeat: Option<Instant>,
}

/// A host's block on the quorum disk.
#[derive(Default)]
pub(super) struct QuorumBlock {
    mark: Option<QuorumMark>,
    /// When the last write ends. A lock keeps the writes in order, including those of a killed daemon.
    busy_until: u64,
}

/// An operation that a daemon has started, and that takes effect even if the daemon has died since.
#[derive(Clone, Copy, Debug)]
pub(super) enum TwoNodeOperation {
    Fence {
        request: u64,
    },
    WriteMark(QuorumMark),
    ReadMark,
    /// The daemon discards its store, and joins this later voter-set epoch.
    Rejoin(Charter),
}

impl TwoNode {
    pub(super) fn new(host: HostId, incarnation: Incarnation, now: Instant) -> Self {
        Self { machine: TwoNodeFailover::new(NAMES[host].into(), incarnation, FENCE_DELAY), last_heartbeat: Some(now) }
    }
}

impl Daemon {
    /// Handles a message from another voter-set epoch. C11: no two epochs have the same number.
    pub(super) fn on_other_epoch(&mut self, sim: &mut Simulation, epoch: Charter, message: &ControlMessage) {
        let own = self.raft.store.epoch;
        if epoch.number == own.number {
            sim.fail("C11", "both nodes have rewritten the voters");
        } else if epoch.number > own.number {
            self.schedule(sim, 0, TwoNodeOperation::Rejoin(epoch));
        } else if let ControlMessage::Heartbeat(incarnation) = *message {
            self.notify_two_node(sim, TwoNodeEvent::Heard { incarnation });
        }
    }

    /// Sends a heartbeat to the peer, and reports the peer as lost after a lease of silence.
    pub(super) fn watch_peer(&mut self, sim: &mut Simulation) {
        let Some(two_node) = &mut self.two_node else { return };
        let lost = two_node.last_heartbeat.take_if(|at| self.clock.since(*at) >= LeaseTiming::ORDINARY.lease());
        self.send(sim, 1 - self.host, ControlMessage::Heartbeat(self.incarnation), 0);
        self.notify_two_node(sim, if lost.is_some() { TwoNodeEvent::Lost } else { TwoNodeEvent::Tick });
    }

    pub(super) fn notify_two_node(&mut self, sim: &mut Simulation, event: TwoNodeEvent) {
        let Some(two_node) = &mut self.two_node else { return };
        if matches!(event, TwoNodeEvent::Heard { .. }) {
            two_node.last_heartbeat = Some(self.clock);
        }
        let (charter, applied) = (self.raft.store.epoch, &self.raft.store.log[..self.applied]);
        let voters: BTreeSet<String> = raft::voters(applied).into_iter().map(|host| NAMES[host].to_owned()).collect();
        // A simulated member keeps its number when it rejoins, so the voters of an earlier epoch must not count.
        let do_both_vote = self.state.charter == charter && voters.len() == 2 && self.raft.voters().len() == 2;
        let view = TwoNodeView {
            state: &self.state,
            voters: &voters,
            is_leading: self.leader_term.is_some(),
            charter,
            means: sim.profile.failover.filter(|method| *method == FailoverMethod::Fencing || do_both_vote),
            is_vetoed: false,
        };
        let mut actions = Vec::new();
        two_node.machine.handle(self.clock, view, event, &mut actions);
        actions.into_iter().for_each(|action| self.perform_two_node(sim, action));
    }

    fn perform_two_node(&mut self, sim: &mut Simulation, action: TwoNodeAction) {
        sim.note(|| format!("{}: {action:?}", NAMES[self.host]));
        match action {
            TwoNodeAction::Arm { starts } => self.write(sim, Entry::Arm { starts }, None),
            TwoNodeAction::StopConsensus => self.is_raft_stopped = true,
            TwoNodeAction::StartConsensus => self.is_raft_stopped = false,
            TwoNodeAction::Fence { request, .. } => {
                let delay = sim.rng.spread(MILLISECOND, SWITCH_LATENCY);
                sim.faults.pending_fences += 1;
                self.schedule(sim, delay, TwoNodeOperation::Fence { request });
            }
            TwoNodeAction::Mark(mark) => {
                let end = sim.hosts[self.host].quorum_block.busy_until.max(sim.now) + sim.quorum_disk_latency();
                sim.hosts[self.host].quorum_block.busy_until = end;
                self.schedule(sim, end - sim.now, TwoNodeOperation::WriteMark(mark));
            }
            TwoNodeAction::Rewrite { charter, dead, since } => {
                sim.count(if dead.is_some() { "takeovers by fencing" } else { "takeovers by the quorum disk" });
                let mut store = std::mem::take(&mut self.raft.store);
                store.rewrite(self.host, charter);
                self.raft = Raft::start(self.host, sim.hosts.len(), store, self.clock.as_nanos(), &mut sim.rng);
                (self.is_raft_stopped, self.sole_voter_since) = (false, Some(since));
                self.write(sim, Entry::Rewrite { charter, dead }, None);
                self.notify_two_node(sim, TwoNodeEvent::Rewritten);
            }
            TwoNodeAction::Refuse => unreachable!("the operator confirms no node as dead"),
        }
    }

    fn schedule(&self, sim: &mut Simulation, delay: u64, operation: TwoNodeOperation) {
        sim.after(delay, Scheduled::TwoNode { host: self.host, start: self.incarnation.counter, operation });
    }
}

impl Simulation {
    /// Executes an operation of incarnation `start` of the daemon on `host`.
    pub(super) fn run_two_node_operation(&mut self, host: HostId, start: u64, operation: TwoNodeOperation) {
        let fails = self.faults.is_active && self.rng.chance(100);
        let reply =
            |event| Scheduled::Input { host, start: Some(start), input: Input::Daemon(DaemonInput::TwoNode(event)) };
        match operation {
            TwoNodeOperation::Fence { request } => {
                self.faults.pending_fences -= 1;
                if !fails || self.rng.coin() {
                    let duration = self.rng.within(MILLISECOND, self.profile.duration);
                    self.switch_off(1 - host, duration);
                }
                let delay = self.rng.spread(MILLISECOND, SWITCH_LATENCY);
                self.after(delay, reply(TwoNodeEvent::Fenced { request, is_confirmed: !fails }));
            }
            TwoNodeOperation::WriteMark(mark) => {
                self.hosts[host].quorum_block.mark = Some(mark);
                let delay = self.quorum_disk_latency();
                self.after(delay, Scheduled::TwoNode { host, start, operation: TwoNodeOperation::ReadMark });
            }
            TwoNodeOperation::ReadMark => {
                let other = self.hosts[1 - host].quorum_block.mark.filter(|_| !fails);
                self.after(0, reply(TwoNodeEvent::Marked { other }));
            }
            TwoNodeOperation::Rejoin(epoch) => {
                if self.hosts[host].daemon.as_ref().is_some_and(|it| it.raft.store.epoch.number < epoch.number) {
                    self.kill(host, false);
                    self.hosts[host].store = Store { epoch, ..Store::default() };
                    self.start(host);
                }
            }
        }
    }

    /// The time of one read or write. It sometimes exceeds the delay that one node grants the other, so that both claim.
    fn quorum_disk_latency(&mut self) -> u64 {
        self.rng.within(MILLISECOND / 10, 10 * MILLISECOND) + self.random_delay(3, 2 * SECOND)
    }
}

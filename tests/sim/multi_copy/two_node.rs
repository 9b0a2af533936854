//! Clusters of two voters, in which one node continues alone after it has fenced the other or won the quorum disk.

use shimai_cluster::fencing::slot::QuorumMark;
use shimai_cluster::grants::{TwoNodeAction, TwoNodeEvent};
use shimai_cluster::state::MembershipEpoch;

use super::daemon::{Daemon, DaemonInput};
use super::fencing::SWITCH_LATENCY;
use super::simulation::{HostId, Input, NAMES, Scheduled, Simulation};
use crate::member::ControlMessage;
use crate::member::raft::Store;
use crate::profile::{MILLISECOND, SECOND};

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
    Rejoin(MembershipEpoch),
}

impl Daemon {
    /// Handles a message from another voter-set epoch. C11: no two epochs have the same number.
    pub(super) fn on_other_epoch(&mut self, sim: &mut Simulation, epoch: MembershipEpoch, message: &ControlMessage) {
        let own = self.raft.store.epoch;
        if epoch.number == own.number {
            sim.fail("C11", "both nodes have rewritten the voters");
        } else if epoch.number > own.number {
            self.schedule(sim, 0, TwoNodeOperation::Rejoin(epoch));
        } else if let ControlMessage::Heartbeat(incarnation) = *message {
            self.notify_two_node(sim, TwoNodeEvent::Heard { incarnation });
        }
    }

    pub(super) fn begin_two_node_operation(&self, sim: &mut Simulation, action: &TwoNodeAction) {
        sim.note(|| format!("{}: {action:?}", NAMES[self.host]));
        match *action {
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
            TwoNodeAction::Rewrite { ref dead, .. } => {
                sim.count(if dead.is_some() { "takeovers by fencing" } else { "takeovers by the quorum disk" });
            }
            _ => {}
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

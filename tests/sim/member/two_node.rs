//! The production state machine with which one of two voters continues alone.

use std::time::Duration;

use shimai_cluster::grants::{FailoverMethod, TwoNodeAction, TwoNodeEvent, TwoNodeFailover, TwoNodeView};
use shimai_cluster::state::{Entry, Incarnation};
use shimai_model::time::Instant;

use super::raft::Raft;
use super::{ControlMessage, Environment, Member};

/// A daemon's state for two-node failover.
pub(super) struct TwoNode {
    machine: TwoNodeFailover,
    /// The time of the peer's last heartbeat. `None` once the peer's loss is reported.
    last_heartbeat: Option<Instant>,
}

impl TwoNode {
    pub(super) fn new(node: &str, incarnation: Incarnation, fence_delay: Duration, now: Instant) -> Self {
        Self { machine: TwoNodeFailover::new(node.into(), incarnation, fence_delay), last_heartbeat: Some(now) }
    }
}

impl<S: Environment> Member<S> {
    pub(crate) fn two_node_deadline(&self) -> Option<Instant> {
        self.two_node.as_ref()?.machine.next_deadline()
    }

    /// Sends a heartbeat to the peer. Returns true once when the peer has been silent for a lease.
    pub(crate) fn watch_peer(&mut self, sim: &mut S) -> bool {
        let Some(two_node) = &mut self.two_node else { return false };
        let lease = self.controller.lease_bounds().of_any_node(&self.state).lease();
        let lost = two_node.last_heartbeat.take_if(|at| self.clock.since(*at) >= lease);
        self.send(sim, 1 - self.host, ControlMessage::Heartbeat(self.incarnation), 0);
        lost.is_some()
    }

    /// True if this node is armed to fence its peer and continue alone.
    pub(crate) fn may_rewrite(&self, sim: &S) -> bool {
        self.two_node.as_ref().is_some_and(|it| it.machine.armed_against(self.view(sim)).is_some())
    }

    pub(crate) fn notify_two_node(&mut self, sim: &mut S, event: TwoNodeEvent) {
        let Some(mut two_node) = self.two_node.take() else { return };
        if matches!(event, TwoNodeEvent::Heard { .. }) {
            two_node.last_heartbeat = Some(self.clock);
        }
        let mut actions = Vec::new();
        two_node.machine.handle(self.clock, self.view(sim), event, &mut actions);
        self.two_node = Some(two_node);
        actions.into_iter().for_each(|action| self.perform_two_node(sim, action));
    }

    fn view(&self, sim: &S) -> TwoNodeView<'_> {
        let membership_epoch = self.raft.store.epoch;
        // A simulated member keeps its number when it rejoins, so the voters of an earlier epoch must not count.
        let do_both_vote = || {
            self.state.membership_epoch == membership_epoch && self.voters.len() == 2 && self.raft.voters().len() == 2
        };
        TwoNodeView {
            state: &self.state,
            voters: &self.voters,
            is_leading: self.leader_term.is_some(),
            membership_epoch,
            means: sim.failover().filter(|method| *method == FailoverMethod::Fencing || do_both_vote()),
            is_vetoed: false,
        }
    }

    fn perform_two_node(&mut self, sim: &mut S, action: TwoNodeAction) {
        sim.on_two_node_action(self, &action);
        match action {
            TwoNodeAction::Arm { starts } => self.write(sim, Entry::Arm { starts }, None),
            TwoNodeAction::StopConsensus => self.is_raft_stopped = true,
            TwoNodeAction::StartConsensus => self.is_raft_stopped = false,
            TwoNodeAction::Fence { .. } | TwoNodeAction::Mark(_) => {}
            TwoNodeAction::Rewrite { membership_epoch, dead, since } => {
                let mut store = std::mem::take(&mut self.raft.store);
                store.rewrite(self.host, membership_epoch);
                self.raft = Raft::start(self.host, sim.names().len(), store, self.clock.as_nanos(), sim.rng());
                (self.is_raft_stopped, self.sole_voter_since) = (false, Some(since));
                self.write(sim, Entry::Rewrite { membership_epoch, dead }, None);
                self.notify_two_node(sim, TwoNodeEvent::Rewritten);
            }
            TwoNodeAction::Refuse => unreachable!("the operator confirms no node as dead"),
        }
    }
}

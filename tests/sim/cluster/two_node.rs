//! Two-node failover without a third vote: simulates the I/O layer around the `Pair` state machine.

use std::time::Duration;

use shimai_cluster::grants::{
    FailoverMethod, LeaseTiming, TwoNodeAction, TwoNodeEvent, TwoNodeFailover, TwoNodeView, missing_incarnation,
};
use shimai_cluster::state::{Charter, Entry, Incarnation};
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;

use super::process::{ControlMessage, Process};
use super::raft::Raft;
use super::simulation::{ClusterSimulation, FenceRequest, HostId, NAMES, Repair, ScheduledEvent};
use crate::profile::{MILLISECOND, SECOND};

/// How long the other node waits, so that the grant's holder can fence first.
const FENCE_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) fn start(host: HostId, incarnation: Incarnation) -> TwoNodeFailover {
    TwoNodeFailover::new(NAMES[host].into(), incarnation, FENCE_TIMEOUT)
}

impl Process {
    /// Handles a message, but only from a peer with the same voter-set epoch (`epoch`). A later epoch means that this
    /// member's store is obsolete.
    pub(crate) fn on_envelope(
        &mut self,
        sim: &mut ClusterSimulation,
        (from, start): (HostId, Incarnation),
        epoch: Charter,
        control: ControlMessage,
    ) {
        let own = self.raft.store.epoch;
        // A member with an untrusted store receives nothing either, because its connections are refused.
        self.is_raft_stopped |= sim.untrusted == Some(self.host);
        if epoch == own || Mutant::IgnoreMembershipEpoch.active() {
            // A store restored from a copy lacks an incarnation that the log has.
            let latest = self.state.members.get(NAMES[from]).and_then(|member| member.incarnation);
            let shown = sim.hosts[from].process.as_ref().map(|process| process.raft.store.starts.as_slice());
            let is_forgotten = |shown| missing_incarnation(shown, latest.as_slice()).is_some();
            if from != self.host && shown.is_some_and(is_forgotten) {
                return sim.mark_untrusted(from);
            }
            if epoch != own && matches!(control, ControlMessage::Raft(_)) {
                sim.fail("C11", format_args!("{} takes part in two histories", NAMES[self.host]));
            }
            return self.on_message(sim, (from, start), control);
        }
        if epoch.number == own.number {
            sim.fail("C11", "both have rewritten the voters");
        }
        if epoch.number > own.number {
            sim.schedule(sim.now, ScheduledEvent::Repair(Repair::Wipe { host: self.host, epoch, is_untrusted: false }));
        } else if let ControlMessage::Heartbeat(incarnation) = control {
            self.notify_two_node(sim, TwoNodeEvent::Heard { incarnation });
        }
    }

    /// Sends a heartbeat to the peer, and reports the peer as lost after a lease of silence.
    pub(crate) fn watch_peer(&mut self, sim: &mut ClusterSimulation) {
        if self.pair.is_none() {
            return;
        }
        self.send(sim, 1 - self.host, ControlMessage::Heartbeat(self.incarnation), 0);
        self.notify_two_node(sim, TwoNodeEvent::Tick);
        let (last_contact, is_reported) = self.peer_last_contact;
        if !is_reported && self.clock.since(last_contact) >= LeaseTiming::ORDINARY.lease() {
            self.peer_last_contact.1 = true;
            self.notify_two_node(sim, TwoNodeEvent::Lost);
        }
    }

    /// Passes an event to the `Pair` state machine and performs its actions.
    pub(crate) fn notify_two_node(&mut self, sim: &mut ClusterSimulation, event: TwoNodeEvent) {
        let Some(mut pair) = self.pair.take() else { return };
        if matches!(event, TwoNodeEvent::Heard { .. }) {
            self.peer_last_contact = (self.clock, false);
        }
        let mut actions = Vec::new();
        pair.handle(self.clock, self.view(sim), event, &mut actions);
        self.pair = Some(pair);
        for action in actions {
            sim.note(|| format!("{} {action:?}", NAMES[self.host]));
            match action {
                TwoNodeAction::Arm { starts } => self.write(sim, Entry::Arm { starts }, None),
                TwoNodeAction::StopConsensus => self.is_raft_stopped = true,
                TwoNodeAction::StartConsensus => self.is_raft_stopped = false,
                TwoNodeAction::Fence { request, .. } => {
                    let (by, incarnation, victim) = (self.host, self.incarnation, 1 - self.host);
                    let fence_request =
                        FenceRequest { by, incarnation, request, victim, is_confirmed: sim.rng.below(4) > 0 };
                    let delay = sim.rng.spread(10 * MILLISECOND, 2 * SECOND);
                    sim.schedule(sim.now + delay, ScheduledEvent::Repair(Repair::Fence(fence_request)));
                }
                TwoNodeAction::Refuse => unreachable!("no operator buries anybody here"),
                TwoNodeAction::Mark(mark) => sim.write_mark(self.host, mark),
                TwoNodeAction::Rewrite { charter: epoch, dead, since } => self.rewrite(sim, epoch, dead, since),
            }
        }
    }

    fn view(&self, sim: &ClusterSimulation) -> TwoNodeView<'_> {
        TwoNodeView {
            state: &self.state,
            voters: &self.voters,
            is_leading: self.leader_term.is_some(),
            charter: self.raft.store.epoch,
            means: sim.profile.means.filter(|means| *means == FailoverMethod::Fencing || self.has_two_voters()),
            is_vetoed: false,
        }
    }

    /// True if both nodes vote in this store's voter-set epoch. A simulated member keeps its number after a wipe, so
    /// log entries from an earlier epoch must not count.
    fn has_two_voters(&self) -> bool {
        self.state.charter == self.raft.store.epoch && self.voters.len() == 2 && self.raft.voters().len() == 2
    }

    /// True if this node is armed to fence its peer and continue alone.
    fn may_rewrite(&self, sim: &ClusterSimulation) -> bool {
        self.pair.as_ref().is_some_and(|pair| pair.armed_against(self.view(sim)).is_some())
    }

    fn rewrite(&mut self, sim: &mut ClusterSimulation, epoch: Charter, dead: Option<String>, since: Instant) {
        let mut store = std::mem::take(&mut self.raft.store);
        sim.on_rewritten(&store);
        sim.pair.count("voters rewritten");
        if sim.hosts[1 - self.host].process.as_ref().is_some_and(|peer| peer.may_rewrite(sim)) {
            sim.fail("C11", format_args!("{} continues alone, and the other node could, too", NAMES[self.host]));
        }
        store.rewrite(self.host, epoch);
        self.raft = Raft::start(self.host, sim.hosts.len(), store, self.clock.as_nanos(), &mut sim.rng);
        (self.is_raft_stopped, self.fenced_at) = (false, Some(since));
        self.write(sim, Entry::Rewrite { charter: epoch, dead }, None);
        self.notify_two_node(sim, TwoNodeEvent::Rewritten);
    }
}

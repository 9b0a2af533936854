//! Two-node failover without a third vote: the voter-set epochs, the power switch and the checks of C11.

use shimai_cluster::grants::{TwoNodeAction, TwoNodeEvent, missing_incarnation};
use shimai_model::mutants::Mutant;

use super::process::Process;
use super::simulation::{ClusterSimulation, FenceRequest, NAMES, Repair, ScheduledEvent};
use crate::member::{ControlMessage, Envelope};
use crate::profile::{MILLISECOND, SECOND};

impl Process {
    /// Handles a message, but only from a peer with the same voter-set epoch (`epoch`). A later epoch means that this
    /// member's store is obsolete.
    pub(crate) fn on_envelope(&mut self, sim: &mut ClusterSimulation, envelope: Envelope) {
        let from = envelope.from;
        let epoch = envelope.epoch;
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
            if epoch != own && matches!(envelope.message, ControlMessage::Raft(_)) {
                sim.fail("C11", format_args!("{} takes part in two histories", NAMES[self.host]));
            }
            return self.on_message(sim, envelope);
        }
        if epoch.number == own.number {
            sim.fail("C11", "both have rewritten the voters");
        }
        if epoch.number > own.number {
            sim.schedule(sim.now, ScheduledEvent::Repair(Repair::Wipe { host: self.host, epoch, is_untrusted: false }));
        } else if let ControlMessage::Heartbeat(incarnation) = envelope.message {
            self.notify_two_node(sim, TwoNodeEvent::Heard { incarnation });
        }
    }

    pub(super) fn begin_two_node_operation(&self, sim: &mut ClusterSimulation, action: &TwoNodeAction) {
        sim.note(|| format!("{} {action:?}", NAMES[self.host]));
        match *action {
            TwoNodeAction::Fence { request, .. } => {
                let by = self.host;
                let incarnation = self.incarnation;
                let victim = 1 - self.host;
                let fence_request =
                    FenceRequest { by, incarnation, request, victim, is_confirmed: sim.rng.below(4) > 0 };
                let delay = sim.rng.spread(10 * MILLISECOND, 2 * SECOND);
                sim.schedule(sim.now + delay, ScheduledEvent::Repair(Repair::Fence(fence_request)));
            }
            TwoNodeAction::Mark(mark) => sim.write_mark(self.host, mark),
            TwoNodeAction::Rewrite { .. } => self.check_rewrite(sim),
            _ => {}
        }
    }

    /// C11: a node that continues alone has every committed entry, and the other cannot do the same.
    fn check_rewrite(&self, sim: &mut ClusterSimulation) {
        if !sim.log.is_contained_in(&self.raft.store) {
            sim.fail("C11", "the voters were rewritten without the entries committed in their epoch");
        }
        sim.pair.count("voters rewritten");
        if sim.hosts[1 - self.host].process.as_ref().is_some_and(|peer| peer.may_rewrite(sim)) {
            sim.fail("C11", format_args!("{} continues alone, and the other node could, too", NAMES[self.host]));
        }
    }
}

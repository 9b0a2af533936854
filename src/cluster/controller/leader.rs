//! The leader's part of the controller. Its state is valid for one leader term; everything durable is in the cluster log.
//!
//! ```text
//! membership   proposes that nodes have joined or are lost
//! plans        requests plans, and runs their transitions
//! promotions   renews leases, and gets the grant for each promotion
//! ```

mod membership;
mod plans;
mod promotions;

use std::time::Duration;

use super::policy::PolicyState;
use super::{Action, Contact, Controller, LeaderTerm, LogLevel};
use crate::commands::ConfigurationChange;
use crate::execution::in_flight::LatestTransition;
use crate::execution::node;
use crate::grants::{Leader, LeaderEvent};
use crate::state::{ClusterState, Entry, Revision};
use membership::NodeMonitor;
use plans::PlanState;
use promotions::PendingPromotion;
use shimai_model::time::Instant;

/// How often the scheduler runs when nothing has changed, so that failures can expire.
pub(super) const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The controller's state for one term as leader.
pub(super) struct LeaderState {
    term: LeaderTerm,
    grants: Leader,
    nodes: NodeMonitor,
    plans: PlanState,
    /// Promotions that wait for their grant.
    pending_promotions: Vec<PendingPromotion>,
    pub(super) policy: PolicyState,
}

impl LeaderState {
    pub(super) fn check(&self) {
        self.plans.check();
    }

    /// The latest time at which a member may have been in contact. The previous leader may have had contact until this
    /// one was elected.
    fn last_contact(&self, contact: Option<&Contact>) -> Instant {
        contact.map_or(self.term.since, |contact| contact.received_at.max(self.term.since))
    }

    pub(super) fn is_idle(&self) -> bool {
        self.plans.is_idle()
    }

    pub(super) fn next_deadline(&self, state: &ClusterState) -> Option<Instant> {
        let deadlines = [self.grants.next_deadline(state), self.plans.next_deadline(), self.nodes.next_deadline()];
        deadlines.into_iter().flatten().min()
    }
}

impl Controller {
    pub(super) fn become_leader(&mut self, term: LeaderTerm) {
        if self.leader_state.as_ref().is_some_and(|leader_state| leader_state.term.number == term.number) {
            return;
        }
        self.drive_executor(node::Event::Leader(LatestTransition { leader: term.id, number: 0 }));
        self.log(LogLevel::Info, format!("this node is the cluster leader in term {}", term.id.term));
        let now = self.now;
        let nodes = self.state.status.nodes.iter().filter(|(_, node)| node.is_member).map(|(name, _)| name.clone());
        let seed = self.incarnation.random ^ term.number ^ term.id.term.rotate_left(32);
        self.leader_state = Some(LeaderState {
            term,
            grants: Leader::new(self.bounds.initial, seed),
            nodes: NodeMonitor::new(term.since..now),
            // Nodes obey the highest transition number, and a restarted leader may continue in the same Raft term.
            plans: PlanState::new(now, nodes, self.incarnation.counter << 40 | term.number << 20),
            pending_promotions: Vec::new(),
            policy: PolicyState::default(),
        });
        self.drive_grants(LeaderEvent::Elected { leader: term.id, since: term.since });
    }

    pub(super) fn step_down(&mut self) {
        if self.leader_state.take().is_some() {
            self.log(LogLevel::Info, "this node is no longer the leader");
            self.actions.push(Action::WithdrawFencing);
        }
    }

    /// Proposes an automatic configuration change. If it conflicts with a concurrent change, it is derived again later.
    pub(super) fn configure(
        &mut self,
        ConfigurationChange { configuration, sentence: description, .. }: ConfigurationChange,
    ) {
        let description = shimai_model::text::single_line(&description);
        let revision =
            Revision { number: 0, at: self.date, by: self.node.clone(), sentence: description, configuration };
        self.actions.push(Action::Propose(Box::new(Entry::Configure { from: self.state.revision(), revision })));
    }

    pub(super) fn settle_leader(&mut self) {
        if self.leader_state.is_none() {
            return;
        }
        self.accept_claims();
        self.drive_grants(LeaderEvent::Tick);
        self.update_membership();
        self.send_granted_promotions();
        self.settle_plans();
    }
}

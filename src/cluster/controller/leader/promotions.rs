//! Connects the leader's plans to its grants: a promotion is sent to its node once that node has the grant.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::catalog::is_online;
use crate::controller::{Action, Controller, LogLevel};
use crate::execution::{NodeOperation, NodeRequest, transition};
use crate::grants::{LeaderAction, LeaderEvent};
use crate::scheduler::effective;
use crate::state::history::Report;
use shimai_model::time::Instant;

/// The timeout for a grant. It covers another holder's lease and a few elections.
const GRANT_TIMEOUT: Duration = Duration::from_secs(10);

/// A promotion that waits for its grant. The grant is requested only during this wait. A request that outlived its plan
/// could be granted to the daemon's next incarnation, which may have lost data that the other replica has.
pub(super) struct PendingPromotion {
    service: String,
    resource: String,
    node: String,
    /// The request that is sent to the node once it has the grant.
    request: NodeRequest,
    /// When the wait began.
    since: Instant,
    /// When the wait times out and the plan is abandoned.
    deadline: Instant,
}

impl PendingPromotion {
    pub(super) fn status_line(&self) -> String {
        format!("  {} is about to be granted to {}", self.resource, self.node)
    }
}

impl Controller {
    /// Lets a new daemon continue the tenures of the previous one, and stops their failover.
    pub(super) fn accept_claims(&mut self) {
        let Some(leader_state) = &mut self.leader_state else { return };
        leader_state.grants.set_claims(self.replacements.claims());
        let is_failover = |promotion: &mut PendingPromotion| {
            let holder = self.state.grants.record(&promotion.resource).and_then(|record| record.holder.as_ref());
            let is_replaced =
                |node: &str| self.replacements.nodes().any(|it| it == node) && !self.replacements.is_planned(node);
            holder.is_some_and(|holder| is_replaced(&holder.node))
        };
        for promotion in leader_state.pending_promotions.extract_if(.., is_failover).collect::<Vec<_>>() {
            self.abandon_promotion(promotion);
        }
    }

    /// Withdraws the grant requests of a transition that has ended.
    pub(in crate::controller) fn withdraw_promotions(&mut self) {
        let Some(leader_state) = &mut self.leader_state else { return };
        for PendingPromotion { resource, .. } in std::mem::take(&mut leader_state.pending_promotions) {
            self.drive_grants(LeaderEvent::Want { resource, node: None });
        }
    }

    /// Sends a request that changes a volume's role. A promotion first waits until the node has the grant.
    pub(super) fn start_role_change(&mut self, node: String, node_request: NodeRequest) {
        let NodeOperation::Call { call, .. } = &node_request.operation else {
            return self.send_request(node, node_request);
        };
        if !effective::has_grants(&call.parameters) {
            return self.send_request(node, node_request);
        }
        let resource = effective::resource_of(&call.service, &call.parameters);
        if call.operation != "promote" {
            self.drive_grants(LeaderEvent::Want { resource, node: None });
            return self.send_request(node, node_request);
        }
        self.drive_grants(LeaderEvent::Want { resource: resource.clone(), node: Some(node.clone()) });
        if let Some(leader_state) = &mut self.leader_state {
            let position = leader_state
                .pending_promotions
                .iter()
                .position(|promotion| promotion.request.ticket == node_request.ticket);
            let (since, until) = match position.map(|position| leader_state.pending_promotions.remove(position)) {
                Some(earlier) => (earlier.since, earlier.deadline),
                None => (self.now, self.now + GRANT_TIMEOUT + self.bounds.of_any_node(&self.state).extra_wait()),
            };
            leader_state.pending_promotions.push(PendingPromotion {
                service: call.service.clone(),
                resource,
                node,
                request: node_request,
                since,
                deadline: until,
            });
        }
    }

    /// Sends the waiting promotions whose grants are committed, and abandons those that timed out.
    pub(super) fn send_granted_promotions(&mut self) {
        let Some(leader_state) = &mut self.leader_state else { return };
        let holds = |resource: &str, node: &str| {
            let record = self.state.grants.record(resource).zip(self.state.start_of(node));
            record.is_some_and(|(record, start)| record.is_held_by(node, start))
        };
        let now = self.now;
        let (due, left): (Vec<_>, Vec<_>) = std::mem::take(&mut leader_state.pending_promotions)
            .into_iter()
            .partition(|promotion| holds(&promotion.resource, &promotion.node));
        let (late, left): (Vec<_>, _) = left.into_iter().partition(|promotion| promotion.deadline <= now);
        leader_state.pending_promotions = left;
        for PendingPromotion { resource, node, request: node_request, .. } in due {
            self.drive_grants(LeaderEvent::Want { resource, node: None });
            self.send_request(node, node_request);
        }
        late.into_iter().for_each(|promotion| self.abandon_promotion(promotion));
    }

    /// Ends the wait of the promotions that an online holder has blocked for a whole lease with its renewals. The plan does not
    /// know of that holder, for example after a forced grant on a node that a constraint avoids, and would never demote it.
    fn expire_blocked_promotions(&mut self, holder: &str, renewed: &BTreeMap<String, u64>) {
        let Some(leader_state) = self.leader_state.as_mut().filter(|_| is_online(&self.state, holder)) else { return };
        for promotion in &mut leader_state.pending_promotions {
            let is_blocked = promotion.node != holder && renewed.contains_key(&promotion.resource);
            if is_blocked && self.now.since(promotion.since) >= self.timing.unextended().lease() {
                promotion.deadline = self.now;
            }
        }
    }

    fn abandon_promotion(
        &mut self,
        PendingPromotion { service, resource, node, request: node_request, .. }: PendingPromotion,
    ) {
        let reason = format!("{resource} was not granted to {node}");
        self.log(LogLevel::Warn, format!("{reason}; computing a new plan"));
        // A node that got the grant for an aborted plan is serving, but no plan would demote it. A probe reveals that.
        let holder = self.state.grants.record(&resource).and_then(|record| record.holder.as_ref());
        if let Some(holder) = holder.map(|it| it.node.clone()).filter(|node| is_online(&self.state, node)) {
            self.report(Report::Cleanup { service: Some(service), node: Some(holder) });
        }
        self.drive_grants(LeaderEvent::Want { resource, node: None });
        self.drive_transition(transition::Event::Declined { ticket: node_request.ticket, reason });
    }

    pub(in crate::controller) fn drive_grants(&mut self, event: LeaderEvent) {
        let mut actions = Vec::new();
        if let Some(leader_state) = &mut self.leader_state {
            leader_state.grants.set_bounds(self.bounds);
            leader_state.grants.handle(self.now, &self.state, event, &mut actions);
        }
        for action in actions {
            match action {
                LeaderAction::Confirm { round } => self.actions.push(Action::Confirm(round)),
                LeaderAction::Answer { node, answer: reply } => {
                    self.expire_blocked_promotions(&node, &reply.grants);
                    self.actions.push(Action::Answer { node, answer: reply })
                }
                LeaderAction::Propose { resource, entry } => self.actions.push(Action::Grant { resource, entry }),
                LeaderAction::Refuse { resource } => {
                    self.log(
                        LogLevel::Warn,
                        format!("{resource}: cannot force the grant: its holder is alive and must release it first"),
                    );
                }
            }
        }
    }

    /// Handles the result of a round in which a majority was asked to confirm this member's leadership.
    pub(in crate::controller) fn on_confirmed(&mut self, round: u64, is_confirmed: bool) {
        self.drive_grants(match is_confirmed {
            true => LeaderEvent::Confirmed { round },
            false => LeaderEvent::Unconfirmed { round },
        });
    }
}

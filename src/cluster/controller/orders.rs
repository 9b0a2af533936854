//! Tracks the pending orders to replicas, and handles their results.

use std::collections::BTreeMap;
use std::time::Duration;

use super::volumes::Order;
use super::{Action, Controller};
use crate::agents::AgentResult;
use crate::grants::{self, HolderEvent};
use crate::state::Entry;
use crate::status::code;
use shimai_model::ids::Ticket;
use shimai_model::time::Instant;

/// The pending orders whose result is needed, each with its resource.
#[derive(Debug, Default)]
pub(super) struct PendingOrders {
    last_ticket: u64,
    pending: BTreeMap<Ticket, (String, OrderPurpose)>,
}

/// A call of the `volume` agent that is waiting for its result. `timeout` is its timeout.
#[derive(Clone, Copy, Debug)]
pub(super) struct WaitingCall {
    pub(super) number: i64,
    pub(super) started_at: Instant,
    pub(super) timeout: Duration,
}

/// Why an order was given, which determines how its result is handled.
#[derive(Debug)]
pub(super) enum OrderPurpose {
    /// The `start` operation of the `volume` agent. The resource is up afterwards.
    Start(WaitingCall),
    /// The start after a restart in place, which no agent call waits for.
    Restart,
    /// Another operation of the agent.
    Call(WaitingCall),
    /// The holder's promotion or demotion step with this ticket.
    Step(Ticket),
    /// Propose this `GrantEntry::AddInSync` if the replica is still complete. Otherwise the holder asks again later.
    AddInSync(grants::GrantEntry),
    /// The order ends the tenure.
    Release,
}

impl PendingOrders {
    pub(super) fn is_pending_for(&self, resource: &str) -> bool {
        self.pending.values().any(|(other, _)| other == resource)
    }
}

impl Controller {
    /// Sends an order to a replica without waiting for its result.
    pub(super) fn send_order(&mut self, resource: &str, order: Order) {
        self.actions.push(Action::Order { ticket: None, resource: resource.to_owned(), order });
    }

    pub(super) fn send_tracked_order(&mut self, purpose: OrderPurpose, resource: String, order: Order) {
        self.orders.last_ticket += 1;
        let ticket = Ticket(self.orders.last_ticket);
        self.orders.pending.insert(ticket, (resource.clone(), purpose));
        self.actions.push(Action::Order { ticket: Some(ticket), resource, order });
    }

    pub(super) fn on_order_done(&mut self, ticket: Ticket, result: Result<(), String>) {
        let Some((resource, purpose)) = self.orders.pending.remove(&ticket) else { return };
        self.poll_scope.touch(&resource);
        match (purpose, result) {
            (OrderPurpose::Start(call), Ok(())) => {
                self.on_resource_up(&resource);
                self.end_call(call.number, AgentResult::of(code::OK));
            }
            (OrderPurpose::Call(call), Ok(())) => self.end_call(call.number, AgentResult::of(code::OK)),
            (OrderPurpose::Start(call) | OrderPurpose::Call(call), Err(why)) => {
                self.end_call(call.number, AgentResult::because(code::FAILED, why));
            }
            (OrderPurpose::Restart, result) => self.on_restarted(&resource, result.err()),
            (OrderPurpose::Step(ticket), result) => self.on_step_done(ticket, &resource, result),
            (OrderPurpose::AddInSync(entry), Ok(())) => {
                self.actions.push(Action::Propose(Box::new(Entry::Grant { resource, entry })))
            }
            (OrderPurpose::AddInSync(_), Err(_)) => {}
            (OrderPurpose::Release, _) => self.drive_holder(HolderEvent::Stopped { resource }),
        }
    }

    /// Fails the agent calls whose orders have timed out.
    pub(super) fn settle_orders(&mut self) {
        self.orders.pending.retain(|_, (_, purpose)| {
            let (OrderPurpose::Start(call) | OrderPurpose::Call(call)) = purpose else { return true };
            let is_late = self.now.since(call.started_at) >= call.timeout;
            if is_late {
                self.local_results
                    .push_back((call.number, AgentResult::none(format!("it timed out after {:?}", call.timeout))));
            }
            !is_late
        });
    }
}

//! Tracks the pending orders to replicas, and handles their results.

use std::collections::BTreeMap;
use std::time::Duration;

use super::volumes::Order;
use super::{Action, Controller};
use crate::agent::Answer;
use crate::grants::{self, HolderEvent};
use crate::state::Entry;
use crate::status::code;
use shimai_model::ids::Ticket;
use shimai_model::time::Instant;

/// The pending orders whose result is needed, each with its resource.
#[derive(Debug, Default)]
pub(super) struct Orders {
    last: u64,
    open: BTreeMap<Ticket, (String, Purpose)>,
}

/// A call of the `volume` agent that is waiting for its result. `patience` is its timeout.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller {
    pub(super) number: i64,
    pub(super) asked: Instant,
    pub(super) patience: Duration,
}

/// Why an order was given, which determines how its result is handled.
#[derive(Debug)]
pub(super) enum Purpose {
    /// The `start` operation of the `volume` agent. The resource is up afterwards.
    Start(Caller),
    /// Another operation of the agent.
    Call(Caller),
    /// The holder's promotion or demotion step with this ticket.
    Step(Ticket),
    /// Propose this `Count` if the replica is still complete. Otherwise the holder asks again later.
    Count(grants::Entry),
    /// The order ends the tenure.
    Abdication,
}

impl Controller {
    /// Sends an order to a replica without waiting for its result.
    pub(super) fn order(&mut self, resource: &str, order: Order) {
        self.actions.push(Action::Order { ticket: None, resource: resource.to_owned(), order });
    }

    pub(super) fn order_for(&mut self, purpose: Purpose, resource: String, order: Order) {
        self.orders.last += 1;
        let ticket = Ticket(self.orders.last);
        self.orders.open.insert(ticket, (resource.clone(), purpose));
        self.actions.push(Action::Order { ticket: Some(ticket), resource, order });
    }

    pub(super) fn on_done(&mut self, ticket: Ticket, result: Result<(), String>) {
        let Some((resource, purpose)) = self.orders.open.remove(&ticket) else { return };
        match (purpose, result) {
            (Purpose::Start(caller), Ok(())) => {
                self.on_begun(&resource);
                self.end_call(caller.number, Answer::of(code::OK));
            }
            (Purpose::Call(caller), Ok(())) => self.end_call(caller.number, Answer::of(code::OK)),
            (Purpose::Start(caller) | Purpose::Call(caller), Err(why)) => {
                self.end_call(caller.number, Answer::because(code::FAILED, why));
            }
            (Purpose::Step(ticket), result) => self.on_stepped(ticket, &resource, result),
            (Purpose::Count(entry), Ok(())) => {
                self.actions.push(Action::Propose(Box::new(Entry::Grant { resource, entry })))
            }
            (Purpose::Count(_), Err(_)) => {}
            (Purpose::Abdication, _) => self.tell_holder(HolderEvent::Stopped { resource }),
        }
    }

    /// Fails the agent calls whose orders have timed out.
    pub(super) fn settle_orders(&mut self) {
        self.orders.open.retain(|_, (_, purpose)| {
            let (Purpose::Start(caller) | Purpose::Call(caller)) = purpose else { return true };
            let is_late = self.now.since(caller.asked) >= caller.patience;
            if is_late {
                self.ended
                    .push_back((caller.number, Answer::none(format!("it timed out after {:?}", caller.patience))));
            }
            !is_late
        });
    }
}

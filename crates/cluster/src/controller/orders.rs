//! Orders to replicas that are under way, and what follows their end.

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

/// Those whose end somebody waits for, each with its resource.
#[derive(Debug, Default)]
pub(super) struct Orders {
    last: u64,
    open: BTreeMap<Ticket, (String, Purpose)>,
}

/// A call of the volume's agent that has no answer yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller {
    pub(super) number: i64,
    pub(super) asked: Instant,
    pub(super) patience: Duration,
}

/// What an order was given for.
#[derive(Debug)]
pub(super) enum Purpose {
    /// The resource runs afterwards.
    Start(Caller),
    /// Another operation of the agent.
    Call(Caller),
    /// This step of the holder.
    Step(Ticket),
    /// This `Count` is proposed if the copy still has everything. The holder asks again if nothing comes of it.
    Count(grants::Entry),
    /// The tenure is over.
    Abdication,
}

impl Controller {
    /// Gives an order whose end nobody waits for.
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

    /// Callers do not wait beyond their time-out.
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

//! What a node does with its own hands: agents are called, and what they say is told.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::alone::CALLS;
use super::{Event, Member, message};
use crate::cluster::address::Lease;
use crate::cluster::address::finding::Report;
use crate::cluster::address::parameters::Parameters;
use crate::cluster::agent::{Answer, Call};
use crate::cluster::execution::{Demand, cares, node};
use crate::cluster::state::Entry;
use crate::cluster::status::code;
use crate::io::clock;
use crate::manager::address::Addresses;
use crate::manager::agents::{Performer, TENURE, performer};
use crate::manager::consensus;
use crate::manager::outlook;
use crate::model::time::Instant;

/// The note that an agent was called since the machine has started.
pub(super) const TOUCHED: &str = "called";

impl Member {
    /// How far services may be touched here, as the configuration says now.
    pub(super) fn tell_cares(&mut self) {
        let Some(configuration) = self.state.configuration() else { return };
        let cares = cares(configuration, &self.state.status, &self.node);
        self.tell_executor(node::Event::Cares { revision: self.state.revision(), cares });
    }

    pub(super) fn on_demand(&mut self, call: consensus::Call) {
        match message::decode::<Demand>(&call.body) {
            Ok(demand) => {
                call.answer(Vec::new());
                self.tell_executor(node::Event::Demand(demand));
            }
            Err(why) => call.refuse(why),
        }
    }

    pub(super) fn tell_executor(&mut self, event: node::Event<'_>) {
        let mut actions = Vec::new();
        self.executor.handle(clock::now(), outlook::now(), event, &mut actions);
        for action in actions {
            match action {
                node::Action::Run { number, call } => self.call_agent(number, call),
                node::Action::Report(report) => {
                    self.tell_of_result_once(&report);
                    self.unlogged.push(report.clone());
                    let logged = Event::Logged(Box::new(report.clone()));
                    self.insist(Entry::Report(report), || Some(logged));
                }
                node::Action::Decline { ticket, reason } => self.decline(&message::Declined { ticket, reason }),
            }
        }
    }

    pub(super) fn call_agent(&mut self, number: i64, mut call: Call) {
        if std::mem::take(&mut self.is_untouched) {
            let path = self.host.run.join(TOUCHED);
            if let Err(error) = std::fs::create_dir_all(&self.host.run).and_then(|()| std::fs::write(&path, "")) {
                tracing::error!("the next daemon will not know that services run here: {}: {error}", path.display());
            }
        }
        self.changing.extend((call.operation != "monitor").then_some(number));
        match performer(&call) {
            Performer::Volume => self.run_volume(number, call),
            Performer::Agents => {
                call.meta.extend(self.tenure_for(&call).map(|tenure| (TENURE.to_owned(), tenure.to_string())));
                let host = Arc::clone(&self.host);
                self.answer_with(number, async move { host.run_recorded(&call).await });
            }
            Performer::Address => self.run_address(number, call),
            // A device is only looked at; it fences when it has to.
            Performer::Device => self.run_device(number, call),
        }
    }

    /// The call ends with what a task brings.
    pub(super) fn answer_with(&self, number: i64, work: impl Future<Output = Answer> + Send + 'static) {
        let events = self.events.clone();
        tokio::spawn(async move {
            let answer = work.await;
            let _ = events.send(Event::Ended { number, answer });
        });
    }

    /// The call ends at once. Whoever has asked for it hears that when it has said all else.
    pub(super) fn end_call(&self, number: i64, answer: Answer) {
        let _ = self.events.send(Event::Ended { number, answer });
    }

    pub(super) fn on_ended(&mut self, number: i64, answer: Answer) {
        self.changing.remove(&number);
        if number >= CALLS {
            return self.tell_alone(node::Event::Ended { number: number - CALLS, answer });
        }
        self.tell_executor(node::Event::Ended { number, answer });
    }

    /// An operation of the agent for addresses. They are lent as long as this node hears a majority.
    pub(super) fn run_address(&mut self, number: i64, call: Call) {
        let Some(addresses) = self.addresses.clone() else {
            let why = "this node's kernel does not let addresses be changed";
            return self.end_call(number, Answer::because(code::NO_PERMISSION, why));
        };
        let parameters = match Parameters::parse(&call.parameters) {
            Ok(parameters) => parameters,
            Err(error) => return self.end_call(number, Answer::because(code::NOT_CONFIGURED, error.to_string())),
        };
        let Call { service, operation, .. } = call;
        match operation.as_str() {
            "start" => _ = self.held.insert(service.clone(), self.joins()),
            "stop" => _ = self.held.remove(&service),
            _ => {}
        }
        let lent = self.quorate_until.subscribe();
        self.answer_with(number, async move {
            let report = match operation.as_str() {
                "start" => take(&addresses, &service, &parameters, &lent).await,
                "stop" => addresses.stop(&service, &parameters).await,
                "monitor" => addresses.monitor(&service, &parameters).await,
                other => return unsupervised(other),
            };
            Answer::because(report.code, report.words)
        });
    }

    /// A majority is heard, or nobody can follow: what is lent to this node stays a while longer.
    pub(super) fn prolong(&mut self) {
        if !self.has_quorum && !self.is_frozen() {
            return;
        }
        // What is known about the majority is as old as an election takes, at the most.
        let now = clock::now();
        let until = now + (self.timing.lease() - self.timing.renewal()).max(LENT_LEAST);
        if self.quorate_until.send_replace(until) <= now && !self.held.is_empty() && !self.is_frozen() {
            // They are gone, and may be elsewhere by now. Who has followed an entry of its own knows all that was decided before.
            self.lapses += 1;
            let (node, incarnation) = (self.node.clone(), self.consensus.incarnation());
            self.insist(Entry::Start { node, incarnation }, || Some(Event::CaughtUp));
        }
        let Some(addresses) = self.addresses.clone().filter(|_| !self.held.is_empty() && self.lapses == 0) else {
            return;
        };
        let held: Vec<String> = self.held.keys().cloned().collect();
        tokio::spawn(async move {
            for service in held {
                addresses.extend(&service, until).await;
            }
        });
    }

    /// Addresses whose time was over come back, unless this node was given up meanwhile.
    pub(super) fn on_caught_up(&mut self) {
        let joins = self.joins();
        self.held.retain(|_, then| joins.is_some() && *then == joins);
        self.lapses -= 1;
    }

    /// A node is back, and with it a part of the network that may remember the addresses elsewhere.
    pub(super) fn on_healed(&self) {
        if let Some(addresses) = self.addresses.clone().filter(|_| !self.held.is_empty()) {
            tokio::spawn(async move { addresses.announce().await });
        }
    }

    /// The leader waits for a result that will not come. If it has gone, its successor asks anew.
    fn decline(&self, declined: &message::Declined) {
        let leader = self.consensus.leadership().borrow().leader.clone();
        let Some(leader) = leader else { return };
        let (consensus, body) = (self.consensus.clone(), message::encode(declined));
        tokio::spawn(async move {
            let _ = consensus.call(&leader, message::DECLINE, body, message::PROMPT).await;
        });
    }
}

/// The kernel counts in seconds how long it keeps an address that nobody prolongs. Where leases are shorter the address goes after them.
const LENT_LEAST: Duration = Duration::from_millis(1125);

/// How long somebody else may still have an address that is moving here: its host was lost, and lets it go by itself.
const LINGER: Duration = Duration::from_secs(4);

async fn take(
    addresses: &Addresses,
    service: &str,
    parameters: &Parameters,
    lent: &watch::Receiver<Instant>,
) -> Report {
    let begun = clock::now();
    loop {
        let lease = Lease::Until(*lent.borrow());
        let report = addresses.start(service, parameters, lease).await;
        if report.code == code::OK || clock::now().since(begun) >= LINGER {
            return report;
        }
        tokio::time::sleep(LINGER / 20).await;
    }
}

/// What built-in agents say to an operation that means nothing to them.
pub(super) fn unsupervised(operation: &str) -> Answer {
    match operation {
        "notify" | "validate-all" => Answer::of(code::OK),
        _ => Answer::of(code::UNIMPLEMENTED),
    }
}

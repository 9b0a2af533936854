//! What a node does with its own hands: agents are called, and what they say is told.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::{Event, Member};
use crate::address::Addresses;
use crate::agents::{Performer, TENURE, performer};
use shimai_cluster::address::Lease;
use shimai_cluster::address::finding::Report;
use shimai_cluster::address::parameters::Parameters;
use shimai_cluster::agent::{Answer, Call};
use shimai_cluster::controller;
use shimai_cluster::grants::SELF_STOP;
use shimai_cluster::state::Entry;
use shimai_cluster::status::code;
use shimai_io::clock;
use shimai_model::time::Instant;

/// The note that an agent was called since the machine has started.
pub(super) const TOUCHED: &str = "called";

impl Member {
    pub(super) fn touch(&self) {
        let path = self.host.run.join(TOUCHED);
        if let Err(error) = std::fs::create_dir_all(&self.host.run).and_then(|()| std::fs::write(&path, "")) {
            tracing::error!("cannot record for the next daemon that services are running: {}: {error}", path.display());
        }
    }

    pub(super) fn call_agent(&mut self, number: i64, mut call: Call, tenure: Option<u64>) {
        match performer(&call) {
            Performer::Volume => unreachable!("the controller is the agent of volumes"),
            Performer::Agents => {
                call.meta.extend(tenure.map(|tenure| (TENURE.to_owned(), tenure.to_string())));
                let host = Arc::clone(&self.host);
                self.answer_with(number, async move { host.run_recorded(&call).await });
            }
            Performer::Address => self.run_address(number, call),
            // A device is only looked at; it fences when it has to.
            Performer::Device => self.run_device(number, call),
        }
    }

    /// Only agents have processes.
    pub(super) fn kill(&self, call: Call) {
        if performer(&call) != Performer::Agents {
            return;
        }
        let host = Arc::clone(&self.host);
        tokio::spawn(async move {
            tracing::error!("{} did not stop within {SELF_STOP:?} and is being killed", call.service);
            if let Err(why) = host.kill(&call).await {
                tracing::error!("{} may be running on two nodes: {why}", call.service);
            }
        });
    }

    /// The call ends with what a task brings.
    pub(super) fn answer_with(&self, number: i64, work: impl Future<Output = Answer> + Send + 'static) {
        self.come_back_with(async move { Some(controller::Event::Ended { number, answer: work.await }) });
    }

    /// The call ends at once. Whoever has asked for it hears that when it has said all else.
    pub(super) fn end_call(&self, number: i64, answer: Answer) {
        self.answer_with(number, async { answer });
    }

    /// An operation of the agent for addresses. They are lent as long as this node hears a majority, and is heard.
    pub(super) fn run_address(&mut self, number: i64, call: Call) {
        let Some(addresses) = self.addresses.clone() else {
            let why = "this node is not permitted to change IP addresses";
            return self.end_call(number, Answer::because(code::NO_PERMISSION, why));
        };
        let parameters = match Parameters::parse(&call.parameters) {
            Ok(parameters) => parameters,
            Err(error) => return self.end_call(number, Answer::because(code::NOT_CONFIGURED, error.to_string())),
        };
        let Call { service, operation, .. } = call;
        match operation.as_str() {
            "start" => {
                let lent = self.lend(&service);
                return self.answer_with(number, async move {
                    let report = take(&addresses, &service, &parameters, &lent).await;
                    Answer::because(report.code, report.words)
                });
            }
            "stop" => _ = self.held.remove(&service),
            _ => {}
        }
        self.answer_with(number, async move {
            let report = match operation.as_str() {
                "stop" => addresses.stop(&service, &parameters).await,
                "monitor" => addresses.monitor(&service, &parameters).await,
                other => return unsupervised(other),
            };
            Answer::because(report.code, report.words)
        });
    }

    /// Begins a loan, and tells until when it lasts.
    fn lend(&mut self, service: &str) -> watch::Receiver<Instant> {
        let now = clock::now();
        let until = self.heard(now).map_or(now, |heard| self.controller.addresses_until(service, now, heard));
        let (for_start, lent) = watch::channel(until);
        let loan = Loan { joins: self.joins(), until, extended: Instant::default(), for_start };
        self.held.insert(service.to_owned(), loan);
        lent
    }

    /// When a majority was heard last; now, if nobody can follow.
    fn heard(&self, now: Instant) -> Option<Instant> {
        match self.is_frozen() {
            true => Some(now),
            false => self.consensus.majority_heard().filter(|_| self.has_quorum),
        }
    }

    /// A majority is heard, or nobody can follow: what is lent to this node stays a while longer.
    pub(super) fn prolong(&mut self) {
        let now = clock::now();
        let Some(heard) = self.heard(now) else { return };
        self.quorate_until = self.timing.lent_until(now, heard).max(self.quorate_until);
        let mut has_lapsed = false;
        for (service, loan) in &mut self.held {
            let until = self.controller.addresses_until(service, now, heard).max(loan.until);
            // Or else this process is not heard; or it stood still, and is about to learn that it has no majority.
            has_lapsed |= until > now && std::mem::replace(&mut loan.until, until) <= now;
        }
        if has_lapsed && !self.is_frozen() {
            // They are gone, and may be elsewhere by now. Who has followed an entry of its own knows all that was decided before.
            self.lapses += 1;
            let (node, incarnation) = (self.node.clone(), self.consensus.incarnation());
            self.insist(Entry::Start { node, incarnation }, || Some(Event::CaughtUp));
        }
        let Some(addresses) = self.addresses.as_ref().filter(|_| self.lapses == 0) else { return };
        for (service, loan) in &mut self.held {
            let until = loan.until;
            if until > now && until >= loan.extended + EXTENSION_LEAST {
                loan.extended = until;
                loan.for_start.send_replace(until);
                addresses.extend(service, until);
            }
        }
    }

    /// Addresses whose time was over come back, unless this node was given up meanwhile.
    pub(super) fn on_caught_up(&mut self) {
        let joins = self.joins();
        self.held.retain(|_, loan| joins.is_some() && loan.joins == joins);
        self.lapses -= 1;
    }

    /// A node is back, and with it a part of the network that may remember the addresses elsewhere.
    pub(super) fn on_healed(&self) {
        if let Some(addresses) = self.addresses.clone().filter(|_| !self.held.is_empty()) {
            tokio::spawn(async move { addresses.announce().await });
        }
    }
}

/// The time that the addresses of a service have here.
pub(super) struct Loan {
    /// How often this node had joined when the service was started.
    joins: Option<u64>,
    until: Instant,
    /// The same, as the addresses were told last.
    extended: Instant,
    /// The same, for a start that is still retrying. After the time has run out, neither is extended until this node knows
    /// that it was not declared lost: the address may be on another node.
    for_start: watch::Sender<Instant>,
}

/// One renewal is several events, and wakes whoever holds the addresses once.
const EXTENSION_LEAST: Duration = Duration::from_millis(5);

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

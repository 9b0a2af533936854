//! The agent runner: executes operations on this node, returns their results, and renews the leases of virtual IPs.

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

/// The marker file that shows that an agent was called since boot.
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
            // Operations on a fence device only monitor it.
            Performer::Device => self.run_device(number, call),
        }
    }

    /// Kills the processes of a service. Volumes, virtual IPs and fence devices have none.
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

    /// Runs `work` in a task, and completes call `number` with its result.
    pub(super) fn answer_with(&self, number: i64, work: impl Future<Output = Answer> + Send + 'static) {
        self.come_back_with(async move { Some(controller::Event::Ended { number, answer: work.await }) });
    }

    /// Completes a call with a known result. The controller receives it after its current actions are done.
    pub(super) fn end_call(&self, number: i64, answer: Answer) {
        self.answer_with(number, async { answer });
    }

    /// Runs an operation of the `vip` agent. The addresses are leased for as long as this node is in contact with a
    /// majority.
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

    /// Starts the address lease of a service, and returns a receiver for its end time.
    fn lend(&mut self, service: &str) -> watch::Receiver<Instant> {
        let now = clock::now();
        let until = self.heard(now).map_or(now, |heard| self.controller.addresses_until(service, now, heard));
        let (for_start, lent) = watch::channel(until);
        let loan = Loan { joins: self.joins(), until, extended: Instant::default(), for_start };
        self.held.insert(service.to_owned(), loan);
        lent
    }

    /// When this node last had contact with a majority. While it is frozen, now, because no successor is possible.
    fn heard(&self, now: Instant) -> Option<Instant> {
        match self.is_frozen() {
            true => Some(now),
            false => self.consensus.majority_heard().filter(|_| self.has_quorum),
        }
    }

    /// Extends the leases of this node and its addresses, while it has contact with a majority or is frozen.
    pub(super) fn prolong(&mut self) {
        let now = clock::now();
        let Some(heard) = self.heard(now) else { return };
        self.quorate_until = self.timing.lent_until(now, heard).max(self.quorate_until);
        let mut has_lapsed = false;
        for (service, loan) in &mut self.held {
            let until = self.controller.addresses_until(service, now, heard).max(loan.until);
            // A lease may also lapse because the leader does not receive from this process, or because the process was
            // paused and has lost its majority.
            has_lapsed |= until > now && std::mem::replace(&mut loan.until, until) <= now;
        }
        if has_lapsed && !self.is_frozen() {
            // The addresses expired, and may be elsewhere by now. Applying an entry of its own shows this node all
            // earlier decisions.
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

    /// Lets expired addresses be renewed again, unless this node was declared lost meanwhile.
    pub(super) fn on_caught_up(&mut self) {
        let joins = self.joins();
        self.held.retain(|_, loan| joins.is_some() && loan.joins == joins);
        self.lapses -= 1;
    }

    /// Announces the addresses when a node returns, because its part of the network may have stale neighbour entries.
    pub(super) fn on_healed(&self) {
        if let Some(addresses) = self.addresses.clone().filter(|_| !self.held.is_empty()) {
            tokio::spawn(async move { addresses.announce().await });
        }
    }
}

/// The lease of one service's virtual IPs on this node.
pub(super) struct Loan {
    /// This node's join count when the service was started.
    joins: Option<u64>,
    until: Instant,
    /// The end time that was last sent to the virtual IP task.
    extended: Instant,
    /// The same, for a start that is still retrying. After the time has run out, neither is extended until this node knows
    /// that it was not declared lost: the address may be on another node.
    for_start: watch::Sender<Instant>,
}

/// The smallest extension worth sending. One renewal causes several events, but should wake the virtual IP task only
/// once.
const EXTENSION_LEAST: Duration = Duration::from_millis(5);

/// How long a start retries, because a lost node may still hold the address until it expires there.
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

/// The result of a built-in agent for an operation that it does not implement.
pub(super) fn unsupervised(operation: &str) -> Answer {
    match operation {
        "notify" | "validate-all" => Answer::of(code::OK),
        _ => Answer::of(code::UNIMPLEMENTED),
    }
}

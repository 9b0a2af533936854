//! The agent runner: executes operations on this node, returns their results, and renews the leases of virtual IPs.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{oneshot, watch};

use super::{MemberTask, TaskEvent};
use crate::address::Addresses;
use crate::agents::{AgentBackend, Extender, TENURE, agent_backend, last_output};
use crate::program::LastLine;
use shimai_cluster::address::Lease;
use shimai_cluster::address::monitor::OcfResult;
use shimai_cluster::address::parameters::VipParameters;
use shimai_cluster::agents::{AgentCall, AgentResult};
use shimai_cluster::controller;
use shimai_cluster::grants::SELF_STOP_TIMEOUT;
use shimai_cluster::report::health::of_running_call;
use shimai_cluster::state::Entry;
use shimai_cluster::status::code;
use shimai_io::clock;
use shimai_io::task::spawn;
use shimai_io::watched::Watched;
use shimai_model::finding::Finding;
use shimai_model::time::Instant;

/// The marker file that shows that an agent was called since boot.
pub(super) const CALLED_MARKER: &str = "called";

impl MemberTask {
    pub(super) fn write_called_marker(&self) {
        let path = self.host.run.join(CALLED_MARKER);
        if let Err(error) = std::fs::create_dir_all(&self.host.run).and_then(|()| std::fs::write(&path, "")) {
            tracing::error!("cannot record for the next daemon that services are running: {}: {error}", path.display());
        }
    }

    pub(super) fn call_agent(&mut self, number: i64, mut call: AgentCall, tenure: Option<u64>) {
        match agent_backend(&call) {
            AgentBackend::Volume => unreachable!("the controller is the agent of volumes"),
            AgentBackend::Agents => {
                call.meta.extend(tenure.map(|tenure| (TENURE.to_owned(), tenure.to_string())));
                let host = Arc::clone(&self.host);
                let extender = self.extender(number);
                let (line, run) = LastLine::record(async move { host.run_extensible(&call, Some(extender)).await });
                self.last_lines.retain(|_, line| !line.has_ended());
                self.last_lines.insert(number, line);
                self.spawn_call(number, run);
            }
            AgentBackend::Address => self.run_address(number, call),
            // Operations on a fence device only monitor it.
            AgentBackend::Device => self.run_device(number, call),
        }
    }

    /// The warnings about the slow calls on this node.
    pub(super) fn slow_actions(&self) -> Vec<Finding> {
        let calls = self.controller.running_calls(clock::now()).into_iter();
        let warnings = calls.filter_map(|progress| {
            let output = self.last_lines.get(&progress.number).and_then(last_output);
            of_running_call(&self.node, progress, output.as_deref())
        });
        warnings.collect()
    }

    fn extender(&self, number: i64) -> Extender {
        let events = self.events.clone();
        Box::new(move || {
            let (reply, receiver) = oneshot::channel();
            let _ = events.send(TaskEvent::ExtendCall { number, reply });
            receiver
        })
    }

    /// Kills the processes of a service. Volumes, virtual IPs and fence devices have none.
    pub(super) fn kill(&self, call: AgentCall) {
        if agent_backend(&call) != AgentBackend::Agents {
            return;
        }
        let host = Arc::clone(&self.host);
        spawn(async move {
            tracing::error!("{} did not stop within {SELF_STOP_TIMEOUT:?} and is being killed", call.service);
            if let Err(why) = host.kill(&call).await {
                tracing::error!("{} may be running on two nodes: {why}", call.service);
            }
        });
    }

    /// Runs `work` in a task, and completes call `number` with its result.
    pub(super) fn spawn_call(&self, number: i64, work: impl Future<Output = AgentResult> + Send + 'static) {
        self.spawn_for_controller(async move { Some(controller::Event::Ended { number, answer: work.await }) });
    }

    /// Completes a call with a known result. The controller receives it after its current actions are done.
    pub(super) fn complete_call(&self, number: i64, result: AgentResult) {
        self.spawn_call(number, async { result });
    }

    /// Runs an operation of the `vip` agent. The addresses are leased for as long as this node is in contact with a
    /// majority.
    pub(super) fn run_address(&mut self, number: i64, call: AgentCall) {
        let addresses = self.addresses.clone();
        let parameters = match VipParameters::parse(&call.parameters) {
            Ok(parameters) => parameters,
            Err(error) => {
                return self.complete_call(number, AgentResult::because(code::NOT_CONFIGURED, error.to_string()));
            }
        };
        let AgentCall { service, operation, .. } = call;
        match operation.as_str() {
            "start" => {
                let lease_end = self.start_address_lease(&service);
                return self.spawn_call(number, async move {
                    let report = acquire_addresses(&addresses, &service, &parameters, &lease_end).await;
                    AgentResult::because(report.code, report.words)
                });
            }
            "stop" => _ = self.address_leases.remove(&service),
            _ => {}
        }
        self.spawn_call(number, async move {
            let report = match operation.as_str() {
                "stop" => addresses.stop(&service, &parameters).await,
                "monitor" => addresses.monitor(&service, &parameters).await,
                other => return unimplemented_result(other),
            };
            AgentResult::because(report.code, report.words)
        });
    }

    /// Starts the address lease of a service, and returns a receiver for its end time.
    fn start_address_lease(&mut self, service: &str) -> watch::Receiver<Instant> {
        let now = clock::now();
        let until = self
            .last_majority_contact(now)
            .map_or(now, |last_contact| self.controller.addresses_until(service, now, last_contact));
        let (for_start, lease_end) = watch::channel(until);
        let address_lease = AddressLease { joins: self.joins(), until, extended: Instant::default(), for_start };
        self.address_leases.insert(service.to_owned(), address_lease);
        lease_end
    }

    /// When this node last had contact with a majority. While it is frozen, now, because no successor is possible.
    fn last_majority_contact(&self, now: Instant) -> Option<Instant> {
        match self.is_frozen() {
            true => Some(now),
            false => self.consensus.majority_heard().filter(|_| self.has_quorum),
        }
    }

    /// Extends the leases of this node and its addresses, while it has contact with a majority or is frozen.
    pub(super) fn extend_leases(&mut self) {
        let now = clock::now();
        let Some(last_contact) = self.last_majority_contact(now) else { return };
        self.quorate_until =
            self.controller.timing().unextended().lent_until(now, last_contact).max(self.quorate_until);
        let mut has_lapsed = false;
        for (service, address_lease) in &mut self.address_leases {
            let until = self.controller.addresses_until(service, now, last_contact).max(address_lease.until);
            // A lease may also lapse because the leader does not receive from this process, or because the process was
            // paused and has lost its majority.
            has_lapsed |= until > now && std::mem::replace(&mut address_lease.until, until) <= now;
        }
        if has_lapsed && !self.is_frozen() {
            // The addresses expired, and may be elsewhere by now. Applying an entry of its own shows this node all
            // earlier decisions.
            self.lapses += 1;
            let node = self.node.clone();
            let incarnation = self.consensus.incarnation();
            self.propose_until_committed(Entry::Start { node, incarnation }, || Some(TaskEvent::CaughtUp));
        }
        if self.lapses > 0 {
            return;
        }
        for (service, address_lease) in &mut self.address_leases {
            let until = address_lease.until;
            if until > now && until >= address_lease.extended + EXTENSION_MIN {
                address_lease.extended = until;
                address_lease.for_start.send_replace(until);
                self.addresses.extend(service, until);
            }
        }
    }

    /// Lets expired addresses be renewed again, unless this node was declared lost meanwhile.
    pub(super) fn on_caught_up(&mut self) {
        let joins = self.joins();
        self.address_leases.retain(|_, address_lease| joins.is_some() && address_lease.joins == joins);
        self.lapses -= 1;
    }

    /// Announces the addresses when a node returns, because its part of the network may have stale neighbour entries.
    pub(super) fn on_node_returned(&self) {
        if !self.address_leases.is_empty() {
            let addresses = self.addresses.clone();
            spawn(async move { addresses.announce().await });
        }
    }
}

/// The lease of one service's virtual IPs on this node.
pub(super) struct AddressLease {
    /// This node's join count when the service was started.
    joins: Option<u64>,
    until: Instant,
    /// The end time that was last sent to the virtual IP task.
    extended: Instant,
    /// The end time of the virtual IP's lease, for a start that is still retrying. After the time has run out, neither
    /// this nor `extended` is extended until this node knows that it was not declared lost: the address may be on
    /// another node.
    for_start: watch::Sender<Instant>,
}

/// The smallest extension worth sending. One renewal causes several events, but should wake the virtual IP task only
/// once.
const EXTENSION_MIN: Duration = Duration::from_millis(5);

/// How long a start retries, because a lost node may still hold the address until it expires there.
const START_RETRY_WINDOW: Duration = Duration::from_secs(4);

async fn acquire_addresses(
    addresses: &Addresses,
    service: &str,
    parameters: &VipParameters,
    lease_end: &watch::Receiver<Instant>,
) -> OcfResult {
    let started_at = clock::now();
    loop {
        let lease = Lease::Until(lease_end.current());
        let report = addresses.start(service, parameters, lease).await;
        if report.code == code::OK || clock::now().since(started_at) >= START_RETRY_WINDOW {
            return report;
        }
        tokio::time::sleep(START_RETRY_WINDOW / 20).await;
    }
}

/// The result of a built-in agent for an operation that it does not implement.
pub(super) fn unimplemented_result(operation: &str) -> AgentResult {
    match operation {
        "notify" | "validate-all" => AgentResult::of(code::OK),
        _ => AgentResult::of(code::UNIMPLEMENTED),
    }
}

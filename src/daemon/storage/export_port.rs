//! The port on which this node serves the exports of `shimai volume export`.
//!
//! Every host of an exported volume listens, so a failover does not wait for the port. An export with its own address can
//! arrive at any node, so all of them listen then, and forward to the Primary. Otherwise the port is closed.
//!
//! Not here: what a client may do with a volume (`resources::clients`, `engine::nbd`).

mod admission;
mod client_address;
mod dead_writers;
mod forwarding;
mod tickle;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use shimai_cluster::state::{ClusterState, MemberKind};
use shimai_engine::shared_port::{Decision, ExportCluster, ExportSource, RemoteClient, SharedPort, Sources};
use shimai_engine::{EngineError, ExportConnection, ExportPeer, NbdTls, SessionGuard, fingerprint};
use shimai_io::task::{spawn, spawn_blocking};
use shimai_io::watched::Watched;
use shimai_manager::joining::IdentityError;
use shimai_manager::{Manager, export_tls};
use shimai_model::finding::{Code, Finding};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

pub(crate) use self::admission::check_not_expired;
use super::node::Node;
use crate::host::member_calls;
use crate::host::membership;
use crate::resources::clients;

/// How long that call waits.
pub(crate) const APPLY_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The pause before a port that could not be opened is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Waits until a host has applied the exports of the named volume, as of this catalog version.
#[derive(Serialize, Deserialize)]
pub(crate) struct ExportStateCall(pub(crate) String, pub(crate) u64);

impl member_calls::Call for ExportStateCall {
    const TOPIC: &'static str = "export-state";
    type Reply = ExportState;
}

/// Why this node does not listen for the clients of an export.
#[derive(Debug, thiserror::Error)]
enum ListenError {
    #[error(transparent)]
    Socket(#[from] EngineError),
    #[error(transparent)]
    Certificate(#[from] IdentityError),
    #[error(transparent)]
    Interrupted(#[from] tokio::task::JoinError),
}

/// This node's listeners for exports.
#[derive(Debug, Default)]
pub(crate) struct ExportPorts {
    listeners: Mutex<Listeners>,
    /// The last failure to open a port, while it lasts.
    problem: watch::Sender<Option<String>>,
    /// The ids of the sessions that this node forwards.
    forwarded: Mutex<BTreeSet<u64>>,
}

/// This node, as the negotiation on its export port sees it.
#[derive(Debug)]
struct Member(Weak<Node>);

impl ExportCluster for Member {
    fn client_address(&self, client: IpAddr, server: IpAddr) -> IpAddr {
        self.0.upgrade().map_or(client, |node| client_address::of(&node, client, server))
    }

    fn reset_dead_writers<'a>(&'a self, volume: &'a str, peer: &'a ExportPeer) -> Decision<'a, ()> {
        Box::pin(async move {
            if let Some(node) = self.0.upgrade() {
                dead_writers::reset(&node, volume, peer).await;
            }
        })
    }

    fn is_remote<'a>(&'a self, volume: &'a str, peer: &'a ExportPeer) -> Decision<'a, bool> {
        Box::pin(async move { forwarding::is_remote(&self.0, volume, peer).await.unwrap_or(false) })
    }

    fn forward(&self, client: RemoteClient) {
        if let Some(node) = self.0.upgrade() {
            spawn(forwarding::forward(node, client));
        }
    }

    fn admit<'a>(
        &'a self,
        volume: &'a str,
        connection: ExportConnection,
    ) -> Decision<'a, Result<SessionGuard, Box<dyn std::error::Error + Send + Sync>>> {
        Box::pin(async move { admission::admit(&self.0, volume, connection).await.map_err(Into::into) })
    }
}

#[derive(Debug, Default)]
struct Listeners {
    /// The TLS configuration, after the hosts for which its certificate is valid.
    tls: Option<(BTreeSet<String>, watch::Sender<Arc<ServerConfig>>)>,
    tasks: BTreeMap<SocketAddr, JoinHandle<()>>,
}

/// What the exports in the catalog need of one node.
#[derive(Debug, Default)]
struct Needs {
    addresses: BTreeSet<SocketAddr>,
    /// The IP addresses and DNS names by which clients may reach the node.
    hosts: BTreeSet<String>,
}

impl Needs {
    fn of(state: &ClusterState, node: &str) -> Self {
        let own = state.members.get(node).map_or(&[][..], |member| &member.addresses);
        let mut needs = Self::default();
        let runs_services = state.members.get(node).is_some_and(|member| member.kind == MemberKind::Node);
        for volume in state.catalog.volumes.values() {
            let is_host = volume.host(node).is_some();
            for export in volume.exports.values().filter(|it| is_host || runs_services && it.address.is_some()) {
                let chosen = export.address.as_ref().and_then(|address| address.parse::<IpAddr>().ok());
                for ip in own.iter().map(SocketAddr::ip).chain(volume.virtual_ip()).chain(chosen) {
                    needs.hosts.insert(ip.to_string());
                    needs.addresses.insert(SocketAddr::new(listen_address(own, ip), export.port));
                }
                needs.hosts.extend(export.address.clone());
            }
        }
        needs
    }
}

/// Where a member with the addresses `own` listens for connections to `ip`. Members on loopback addresses share one machine.
fn listen_address(own: &[SocketAddr], ip: IpAddr) -> IpAddr {
    match own.first().map(SocketAddr::ip) {
        Some(first) if first.is_loopback() => first,
        _ if ip.is_ipv4() => Ipv4Addr::UNSPECIFIED.into(),
        _ => Ipv6Addr::UNSPECIFIED.into(),
    }
}

impl Listeners {
    /// Closes the ports that are not needed, and opens as many of the others as it can.
    async fn update(&mut self, node: &Arc<Node>, needs: Needs) -> Result<(), ListenError> {
        self.tasks.iter().filter(|(address, _)| !needs.addresses.contains(*address)).for_each(|(_, task)| task.abort());
        self.tasks.retain(|address, _| needs.addresses.contains(address));
        if needs.addresses.is_empty() {
            self.tls = None;
            return Ok(());
        }
        let tls =
            NbdTls { config: self.config_for(node, needs.hosts).await?, is_required: true, allowed: Arc::new([]) };
        let missing: Vec<_> = needs.addresses.into_iter().filter(|address| !self.tasks.contains_key(address)).collect();
        let mut result = Ok(());
        for address in missing {
            let node = Arc::downgrade(node);
            match SharedPort::open_for_exports(address, Arc::new(Member(node.clone()))) {
                Ok(port) => drop(self.tasks.insert(address, spawn(port.serve(Some(tls.clone()), sources(node))))),
                Err(error) => result = Err(error.into()),
            }
        }
        result
    }

    /// Subscribes to the TLS configuration, after it has got a new certificate if the hosts have changed.
    async fn config_for(
        &mut self,
        node: &Node,
        hosts: BTreeSet<String>,
    ) -> Result<watch::Receiver<Arc<ServerConfig>>, ListenError> {
        if let Some((_, sender)) = self.tls.as_ref().filter(|(known, _)| *known == hosts) {
            return Ok(sender.subscribe());
        }
        let directory = membership::directory(node);
        let names = Vec::from_iter(hosts.clone());
        let config = spawn_blocking(move || export_tls::server_config(&directory, names)).await??;
        let sender = self.tls.take().map_or_else(|| watch::Sender::new(Arc::clone(&config)), |(_, sender)| sender);
        sender.send_replace(config);
        Ok(self.tls.insert((hosts, sender)).1.subscribe())
    }
}

fn sources(node: Weak<Node>) -> Sources {
    Arc::new(move |certificate| exported_to(&node, certificate).unwrap_or_default())
}

/// The running volumes that are exported to a certificate. Other clients never reach the thread of a resource.
fn exported_to(node: &Weak<Node>, certificate: Option<&CertificateDer<'static>>) -> Option<Vec<ExportSource>> {
    let node = node.upgrade()?;
    let fingerprint = fingerprint(certificate?);
    let state = node.try_manager()?.consensus().latest();
    let volumes = state.catalog.volumes.iter().filter(|(_, volume)| {
        volume.host(node.name()).is_some() && volume.exports.values().any(|export| export.fingerprint == fingerprint)
    });
    let source = |name: &str| node.restarts.export_source(name).or_else(|| Some(node.find(name)?.export_source()));
    Some(volumes.filter_map(|(name, _)| source(name)).collect())
}

/// Makes the listeners match the latest state, or closes them if there is no manager. Returns the problem, if there is one.
async fn reconcile(node: &Arc<Node>, manager: Option<Arc<Manager>>) -> Option<String> {
    let mut listeners = node.export_ports.listeners.lock().await;
    let needs = manager.map(|manager| Needs::of(&manager.consensus().latest(), node.name())).unwrap_or_default();
    let failure = listeners.update(node, needs).await.err();
    let problem = failure.map(|error| format!("{} cannot serve exports: {error}", node.name()));
    if node.export_ports.problem.send_replace(problem.clone()) != problem {
        problem.iter().for_each(|problem| tracing::error!("{problem}"));
    }
    problem
}

/// Keeps the port open while the catalog needs it, until the manager ends.
pub(crate) async fn run(node: Weak<Node>, manager: Weak<Manager>) {
    let Some(mut states) = manager.upgrade().map(|manager| manager.consensus().state()) else { return };
    spawn(forwarding::serve(node.clone(), manager.clone()));
    spawn(tickle::run(node.clone(), states.clone()));
    while let Some((node, manager)) = node.upgrade().zip(manager.upgrade()) {
        let has_problem = reconcile(&node, Some(manager)).await.is_some();
        drop(node);
        tokio::select! {
            result = states.changed() => if result.is_err() { break },
            () = sleep(RETRY_DELAY), if has_problem => {}
        }
    }
    if let Some(node) = node.upgrade() {
        let successor = node.manager.read().await.clone();
        reconcile(&node, successor).await;
    }
}

/// The health warning about a port that cannot be opened.
pub(crate) fn warning(node: &Node) -> Option<Finding> {
    let problem = node.export_ports.problem.current()?;
    let own = node.name();
    let rule = "the clients of an export cannot connect while this node is Primary";
    Some(Code::Configuration.finding(own, problem, rule, "shimai help volume export    (--port chooses another port)"))
}

/// A host's reply to [`ExportStateCall`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ExportState {
    /// Whether the host has the change, and all requests of the revoked connections have ended.
    pub(crate) is_applied: bool,
    /// The number of connections that may write.
    pub(crate) writers: usize,
    /// Why the host does not listen.
    pub(crate) problem: Option<String>,
}

/// Waits until the exports that a volume has in the catalog `version` are in effect on this node.
pub(crate) async fn local_state(node: &Arc<Node>, name: &str, version: u64) -> ExportState {
    let deadline = Instant::now() + APPLY_TIMEOUT;
    while Instant::now() < deadline {
        if let Some(manager) = node.try_manager().filter(|it| it.consensus().latest().catalog.version >= version) {
            clients::apply_rules(node, &manager, Some(name));
            let registry = clients::registry(node, name).unwrap_or_default();
            if registry.revoked_connections().is_empty() {
                let problem = reconcile(node, Some(manager)).await;
                return ExportState { is_applied: true, writers: registry.export_writer_count(), problem };
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    ExportState::default()
}

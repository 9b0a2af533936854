//! What a command asks the nodes about a volume: whether they can take it, and how far they are.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nix::ifaddrs::getifaddrs;
use nix::sys::socket::SockaddrStorage;
use serde::{Deserialize, Serialize};
use shimai_api::ErrorKind;
use shimai_api::view::ChecksumView;
use shimai_cluster::address::parameters::VipParameters;
use shimai_cluster::catalog::{self, NodeOffer, NodeOffers, Volume};
use shimai_cluster::state::{ClusterState, MemberKind};
use shimai_config::Resource;
use shimai_io::task::{boxed, spawn_blocking};
use shimai_manager::Manager;
use shimai_manager::address::{LinkFault, TrialError, try_addresses};
use shimai_manager::agents::FrontEnd;
use shimai_model::Error;
use shimai_model::state::{ConnectionState, DiskState, Role};
use tokio::task::JoinSet;

use super::node::Node;
use super::requirements::{self, Lack, effective_capabilities};
use crate::devices;
use crate::host::arguments::TlsMode;
use crate::host::{member_calls, volume_files};
use crate::storage::{pools, volumes};

/// The timeout of a question for which the node reads files.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout of a question about the status, which the node answers from memory.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the leader may take to declare a silent node lost, with an election.
const LOSS_TIMEOUT: Duration = Duration::from_secs(6);

/// `CAP_SYS_RESOURCE`, without which the kernel does not grow a mounted ext4 file system. Containers often lack it.
const EXT4_GROWTH_CAPABILITY: u64 = 1 << 24;

/// Asks a node for the state of the named volume there.
#[derive(Serialize, Deserialize)]
pub(crate) struct ProbeCall(pub(crate) String);

impl member_calls::Call for ProbeCall {
    const TOPIC: &'static str = "volume-status";
    type Reply = VolumeProbe;
}

/// The state of a volume on one node, beyond what the log has.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct VolumeProbe {
    /// Whether the node is the Primary.
    pub(crate) is_serving: bool,
    /// The NBD URIs of the volume there.
    pub(crate) uris: Vec<String>,
    /// The last error of a step that the node is retrying.
    pub(crate) problem: Option<String>,
    /// The progress of a disk that the node is copying, or that a resync is filling.
    pub(crate) percent: Option<u8>,
    /// Why a snapshot cannot be copied to the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) transfer_problem: Option<String>,
    /// The progress of the snapshot that is being copied to the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) transfer_percent: Option<u8>,
    /// Whether the volume runs there with its disk attached.
    pub(crate) has_disk: bool,
    /// What the checksums have found on that disk, if it has a table.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) checksums: Option<ChecksumView>,
    /// The largest size that the table on a `checksum-disk` allows. Nodes before release 0.6.0 do not send it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) covered_bytes: Option<u64>,
    /// The snapshots whose part there has bad blocks, each with their number.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) bad_snapshots: BTreeMap<String, u64>,
    /// What the volume takes there. Only the reply about many volumes has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) space: Option<shimai_watch::space::VolumeSpace>,
}

/// Asks a node, which may be this one, for the state of a volume there.
pub(crate) async fn probe(manager: &Manager, node: &str, volume: &str) -> Result<VolumeProbe, member_calls::AskError> {
    member_calls::ask(manager, node, &ProbeCall(volume.into()), STATUS_TIMEOUT).await
}

/// The question of [`must_restart_services`], with the name of the volume.
#[derive(Serialize, Deserialize)]
struct RestartCall(String);

impl member_calls::Call for RestartCall {
    const TOPIC: &'static str = "volume-restart";
    type Reply = bool;
}

/// Asks the Primary whether it would stop the volume's services for a change of its rules. Only release 0.5.0 knows the call:
/// a later one never stops them.
pub(crate) async fn must_restart_services(manager: &Manager, primary: &str, volume: &str) -> bool {
    member_calls::ask(manager, primary, &RestartCall(volume.into()), CALL_TIMEOUT).await.unwrap_or(false)
}

pub(crate) async fn local_status(node: &Node, name: &str) -> VolumeProbe {
    let mut probe = VolumeProbe {
        problem: volumes::problem(node, name),
        percent: volumes::percent(node, name),
        transfer_problem: crate::storage::snapshots::transfer_problem(node, name),
        transfer_percent: crate::storage::snapshots::transfer_percent(node, name),
        bad_snapshots: crate::storage::snapshots::bad_blocks_by_snapshot(node, name),
        ..VolumeProbe::default()
    };
    if let Some(running) = node.find(name)
        && let Ok(status) = running.detailed_status().await
    {
        probe.has_disk = status.volumes.iter().any(|volume| volume.disk > DiskState::Failed);
        probe.checksums = status.checksums().next().map(shimai_watch::checksums::view);
        probe.covered_bytes = status.checksums().next().and_then(|it| it.covered_bytes);
        probe.is_serving = status.role == Role::Primary;
        let links = status.peers.iter().flat_map(|peer| &peer.volumes);
        let resync = links.filter(|it| it.replication == ConnectionState::SyncTarget).find_map(|it| it.sync.as_ref());
        probe.percent = probe.percent.or(resync.map(|resync| resync.done_percent as u8));
        let is_on_network = is_offered_on_general_ports(node, name);
        probe.uris = status
            .volumes
            .into_iter()
            .flat_map(|volume| volume.nbd)
            .filter(|uri| is_on_network || uri.starts_with("nbd+unix:"))
            .map(|uri| with_virtual_ip(node, name, &uri).unwrap_or(uri))
            .collect();
    }
    probe
}

/// Whether any client can open the volume on a general NBD port. An export leaves only those with a verified certificate.
fn is_offered_on_general_ports(node: &Node, name: &str) -> bool {
    let arguments = node.arguments();
    let verifies_clients =
        arguments.nbd_tls_certificates.is_some() && arguments.nbd_tls.is_none_or(|mode| mode == TlsMode::VerifyPeer);
    let Some(manager) = node.try_manager() else { return true };
    let state = manager.consensus().latest();
    verifies_clients
        || state.catalog.volumes.get(name).is_none_or(|it| it.allows_network_writes || it.exports.is_empty())
}

/// A TCP URI of a volume with its virtual IP in place of the node's address. `None` unless the port accepts connections to that IP.
fn with_virtual_ip(node: &Node, name: &str, uri: &str) -> Option<String> {
    let ip = node.try_manager()?.consensus().latest().catalog.volumes.get(name)?.virtual_ip()?;
    let server = uri.split('/').nth(2)?;
    let port = server.parse::<SocketAddr>().ok()?.port();
    let fixed = node.shared_port.into_iter().chain(node.activated_tcp_ports()).find(|address| address.port() == port);
    let listener = fixed.or(node.arguments().nbd_listen)?.ip();
    let is_reached = listener.is_unspecified() && listener.is_ipv4() == ip.is_ipv4();
    is_reached.then(|| uri.replacen(server, &SocketAddr::new(ip, port).to_string(), 1))
}

/// What a new volume needs on a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Needs {
    name: String,
    /// The file system, if the volume is to be mounted.
    fs: Option<String>,
    directory: Option<String>,
    vip: Option<String>,
    /// Whether no service has `vip` yet, so that any host that uses it is a conflict. Nodes before release 0.5.0 ignore this.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_new_address: bool,
    /// The port of an existing volume, on which the node must be able to listen.
    port: Option<u16>,
    /// The IP address for that port. `None` means the member's own.
    ip: Option<IpAddr>,
    /// The size and the rules, which decide how much memory a copy takes.
    size: u64,
    is_multi_copy: bool,
}

impl member_calls::Call for Needs {
    const TOPIC: &'static str = "volume-host";
    type Reply = Host;
}

impl Needs {
    pub(crate) fn of(name: &str, volume: &Volume) -> Self {
        Self {
            fs: volume.mount.as_ref().map(|mount| mount.fs.clone()),
            directory: volume.mount.as_ref().map(|mount| mount.directory.clone()),
            vip: volume.vip.clone(),
            ..Self::of_size(name, volume.size, volume.is_multi_copy)
        }
    }

    /// What a copy needs to have this size under these rules.
    pub(crate) fn of_size(name: &str, size: u64, is_multi_copy: bool) -> Self {
        Self { name: name.into(), size, is_multi_copy, ..Self::default() }
    }

    /// What a host needs to run its volume under another name.
    pub(crate) fn of_name(name: &str) -> Self {
        Self::of_size(name, 0, false)
    }

    /// The same needs, with a virtual IP that must be unused.
    pub(crate) fn with_new_address(self) -> Self {
        Self { is_new_address: self.vip.is_some(), ..self }
    }

    /// The same needs after the conversion of a pair.
    pub(crate) fn as_multi_copy(&self) -> Self {
        Self { is_multi_copy: true, ..self.clone() }
    }

    /// What an existing volume needs on a new host. A host in another site need not be on the network of the virtual IP.
    pub(crate) fn of_new_host(name: &str, volume: &Volume, address: Option<SocketAddr>, is_remote: bool) -> Self {
        Self {
            vip: volume.vip.clone().filter(|_| !is_remote),
            port: Some(address.map_or(volume.port, |address| address.port())),
            ip: address.map(|address| address.ip()),
            ..Self::of(name, volume)
        }
    }
}

/// A node's reply to [`Needs`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Host {
    objection: Option<Error>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lack_of_memory: Option<Error>,
    is_in_files: bool,
    can_change_peer: bool,
    minors: Vec<u32>,
    ports: Vec<u16>,
    cannot_grow_ext4: bool,
    /// Whether the mount point is not empty.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_files: bool,
}

/// Whether a node replies that a directory is not empty there.
pub(crate) async fn has_files_in(manager: &Manager, node: &str, directory: &str) -> bool {
    let needs = Needs { directory: Some(directory.into()), ..Needs::default() };
    member_calls::ask(manager, node, &needs, CALL_TIMEOUT).await.is_ok_and(|host| host.has_files)
}

/// What decides between the file systems, for some nodes.
#[derive(Debug, Default)]
pub(crate) struct FileSystemSupport {
    /// The first node that cannot grow a mounted ext4 file system.
    pub(crate) without_ext4_growth: Option<String>,
    /// Whether a node cannot create and mount XFS.
    pub(crate) lacks_xfs: bool,
}

/// Asks nodes about the file systems. One that does not reply is left to the checks that follow.
pub(crate) async fn file_system_support(manager: &Manager, nodes: &[&String]) -> FileSystemSupport {
    let needs = Needs { fs: Some("xfs".into()), ..Needs::default() };
    let mut support = FileSystemSupport::default();
    for node in nodes {
        if let Ok(host) = member_calls::ask(manager, node, &needs, CALL_TIMEOUT).await {
            support.lacks_xfs |= host.objection.is_some();
            if host.cannot_grow_ext4 {
                support.without_ext4_growth.get_or_insert_with(|| (*node).clone());
            }
        }
    }
    support
}

/// Asks all online nodes at once whether they can take a disk. `pool_on` names the pool for a node, or `None` if it gets no disk.
pub(crate) async fn offers(
    manager: &Arc<Manager>,
    state: &ClusterState,
    needs: Option<&Needs>,
    pool_on: impl Fn(&str) -> Option<String>,
) -> NodeOffers {
    let mut calls = JoinSet::new();
    for (node, _) in
        state.members.iter().filter(|(node, it)| it.kind == MemberKind::Node && catalog::is_online(state, node))
    {
        let pool = pool_on(node).filter(|pool| state.catalog.has_pool_on(pool, node));
        let manager = Arc::clone(manager);
        let node = node.clone();
        let needs = needs.cloned();
        calls.spawn(boxed(async move {
            let (offer, is_silent) = ask_for_offer(&manager, &node, needs, pool).await;
            let is_lost = is_silent && is_declared_lost(&manager, &node).await;
            (!is_lost).then_some((node, offer))
        }));
    }
    calls.join_all().await.into_iter().flatten().collect()
}

/// Waits until the log has a silent node as offline, so that a command can continue without it.
async fn is_declared_lost(manager: &Manager, node: &str) -> bool {
    let mut states = manager.consensus().state();
    let lost = async { states.wait_for(|state| !catalog::is_online(state, node)).await.is_ok() };
    tokio::time::timeout(LOSS_TIMEOUT, lost).await.unwrap_or(false)
}

/// Like [`offers`], for one node.
pub(crate) async fn offer(manager: &Manager, node: &str, needs: Option<Needs>, pool: Option<String>) -> NodeOffer {
    ask_for_offer(manager, node, needs, pool).await.0
}

/// Also returns whether the node has not replied.
async fn ask_for_offer(manager: &Manager, node: &str, needs: Option<Needs>, pool: Option<String>) -> (NodeOffer, bool) {
    let mut offer = NodeOffer::default();
    let mut is_silent = false;
    if let Some(needs) = needs {
        match member_calls::ask(manager, node, &needs, CALL_TIMEOUT).await {
            Ok(host) => {
                offer.can_change_peer = host.can_change_peer;
                offer.lack_of_memory = host.lack_of_memory;
                (offer.objection, offer.is_in_files, offer.minors, offer.ports) =
                    (host.objection, host.is_in_files, host.minors, host.ports)
            }
            Err(why) => {
                is_silent = matches!(why, member_calls::AskError::NoReply(_));
                offer.objection = Some(Error::new(why.to_string()).with_kind(why.kind()).next("node list"))
            }
        }
    }
    if let Some(pool) = pool.filter(|_| offer.objection.is_none()) {
        match pools::usage_on(manager, node, &pool).await {
            Ok(usage) => offer.usage = usage,
            Err(why) => {
                is_silent = matches!(why, member_calls::AskError::NoReply(_));
                offer.objection = Some(
                    Error::new(format!("cannot use the pool {pool} on {node}: {why}"))
                        .with_kind(why.kind())
                        .next("pool list"),
                )
            }
        }
    }
    (offer, is_silent)
}

/// Inspects this node for a new volume.
pub(crate) async fn local_host(node: Arc<Node>, needs: Needs) -> Result<Host, tokio::task::JoinError> {
    let uses_fuse = if needs.fs.is_some() { devices::would_use_fuse(&node, FrontEnd::Auto).await } else { Ok(false) };
    let new_address = needs.vip.clone().filter(|_| needs.is_new_address);
    let own = node.name().to_owned();
    let mut host = spawn_blocking(move || inspect_host(&node, &needs, uses_fuse)).await?;
    if let Some(vip) = new_address.filter(|_| host.objection.is_none()) {
        host.objection = address_objection(&own, &vip).await;
    }
    Ok(host)
}

/// Why a new virtual IP would not start on this node.
async fn address_objection(node: &str, vip: &str) -> Option<Error> {
    // The catalog refuses an address that does not parse.
    let parameters = VipParameters::parse(&[("address".to_owned(), vip.to_owned())].into()).ok()?;
    let error = try_addresses(&parameters).await.err()?;
    let message = format!("cannot use the virtual IP {vip} on {node}: {error}");
    Some(match error {
        TrialError::Taken { .. } | TrialError::Link(LinkFault::Foreign { .. }) => {
            Error::of(ErrorKind::Conflict, message)
        }
        TrialError::Link(_) => Error::usage(message),
        _ => Error::new(message),
    })
}

fn inspect_host(node: &Node, needs: &Needs, uses_fuse: Result<bool, devices::FrontEndError>) -> Host {
    let lack = check_needs(node.name(), needs, uses_fuse).err();
    let mut host = Host { objection: lack.map(|lack| Error::new(lack.to_string())), ..Host::default() };
    if let Some(directory) = &needs.directory
        && let Some(hidden) = hidden_by(Path::new(directory), needed_directories(node))
    {
        let name = node.name();
        let hidden = hidden.display();
        let message =
            format!("cannot mount a volume on {directory}: that would hide {hidden}, which shimaid on {name} needs");
        host.objection = Some(Error::usage(message));
    }
    host.objection = host
        .objection
        .or_else(|| link_objection(node, needs))
        .or_else(|| port_objection(node, needs))
        .or_else(|| socket_objection(node, &needs.name));
    host.can_change_peer = true;
    host.lack_of_memory = node.try_manager().and_then(|manager| {
        super::memory::check(&manager.consensus().latest(), node.name(), &needs.name, needs.size, needs.is_multi_copy)
            .err()
    });
    host.cannot_grow_ext4 = effective_capabilities() & EXT4_GROWTH_CAPABILITY == 0;
    host.has_files = needs.directory.as_ref().is_some_and(|it| has_files(Path::new(it)));
    // If the list is unknown, the running volumes count as resources of the files, which can only refuse more.
    let own = volume_files::defined_names(node).unwrap_or_default();
    let running = node.names().into_iter().filter(|name| own.binary_search(name).is_err());
    let mut resources: Vec<Resource> = running.filter_map(|name| Some(node.find(&name)?.resource())).collect();
    // Files with errors define nothing that could start.
    if let Ok(config) = node.config(None) {
        resources.extend(config.resources().iter().filter_map(|it| config.resolve(&it.name, node.name()).ok()));
    }
    for resource in resources {
        host.is_in_files |= resource.name == needs.name;
        host.minors.extend(resource.volumes.iter().map(|volume| volume.minor));
        host.ports.extend(resource.peers.iter().map(|peer| peer.my_address.port));
    }
    for table in ["/proc/net/tcp", "/proc/net/tcp6"] {
        host.ports.extend(fs::File::open(table).map(listening_ports).unwrap_or_default());
    }
    host
}

/// Refuses a new mount point that this node's symbolic links put at, above or below that of another volume.
fn link_objection(node: &Node, needs: &Needs) -> Option<Error> {
    // An existing volume must still be able to replace a lost copy.
    let directory = needs.directory.as_ref().filter(|_| needs.port.is_none())?;
    let state = node.try_manager()?.consensus().latest();
    let wanted = resolve_links(Path::new(directory));
    let others = state.catalog.volumes.iter().filter(|(name, _)| **name != needs.name);
    let mut mounts = others.filter_map(|(name, volume)| Some((name, &volume.mount.as_ref()?.directory)));
    let (owner, other) = mounts.find(|(_, other)| {
        let other = resolve_links(Path::new(other));
        other.starts_with(&wanted) || wanted.starts_with(&other)
    })?;
    let own = node.name();
    Some(Error::usage(format!(
        "cannot mount a volume on {directory}: through a symbolic link on {own}, it overlaps {other}, where {owner} is mounted; choose another directory"
    )))
}

/// Resolves the symbolic links in a path whose last components may not exist yet.
fn resolve_links(path: &Path) -> PathBuf {
    let resolve = |base: &Path| Some(fs::canonicalize(base).ok()?.join(path.strip_prefix(base).ok()?));
    path.ancestors().find_map(resolve).unwrap_or_else(|| path.to_owned())
}

/// Why this node could not have a unix socket for a volume.
fn socket_objection(node: &Node, name: &str) -> Option<Error> {
    let own = node.name();
    let path = node.nbd_socket(name);
    std::os::unix::net::SocketAddr::from_pathname(&path).err()?;
    let path = path.display();
    Some(Error::usage(format!("{path} on {own} is too long for a socket; choose a shorter name or run directory")))
}

/// Why this node could not listen for the peers of an existing volume.
fn port_objection(node: &Node, needs: &Needs) -> Option<Error> {
    let state = node.try_manager()?.consensus().latest();
    let own = node.name();
    let name = &needs.name;
    let ip = needs.ip.or_else(|| Some(state.members.get(own)?.addresses.first()?.ip()))?;
    let address = SocketAddr::new(ip, needs.port.filter(|_| node.find(name).is_none())?);
    let error = TcpListener::bind(crate::host::bind_addresses::BindAddresses::of(node).local(address)).err()?;
    if needs.ip.is_none() && error.kind() == std::io::ErrorKind::AddrNotAvailable {
        // The volume uses the member's other addresses until this one is there.
        return None;
    }
    let error = Error::new(format!("{own} cannot listen at {address} for the peers of {name}: {error}"));
    Some(error.next("help volume add-copy    (--address chooses another address or port of that node)"))
}

/// The directories with this node's cluster log, sockets and disks.
fn needed_directories(node: &Node) -> Vec<PathBuf> {
    let mut needed = Vec::from(["cluster", "volumes", "pools/default"].map(|name| node.state_dir().join(name)));
    needed.push(node.run_dir().to_owned());
    let Some(state) = node.try_manager().map(|manager| manager.consensus().latest()) else { return needed };
    for (_, pool) in state.catalog.pools.iter().filter(|(name, _)| state.catalog.has_pool_on(name, node.name())) {
        if let Some(path) = pool.kind.directory() {
            needed.push(path.into());
        }
    }
    needed
}

/// The first of `needed` that a file system at `mount_point` would hide, with or without symbolic links resolved.
fn hidden_by(mount_point: &Path, needed: Vec<PathBuf>) -> Option<PathBuf> {
    needed
        .into_iter()
        .find(|path| path.starts_with(mount_point) || resolve_links(path).starts_with(resolve_links(mount_point)))
}

/// Checks that this node could create a block device, and a file system of the type `fs` on it.
pub(crate) async fn check_can_format(node: &Node, fs: String) -> Result<(), Error> {
    let uses_fuse = devices::would_use_fuse(node, FrontEnd::Auto).await;
    let needs = Needs { fs: Some(fs), ..Needs::default() };
    check_needs(node.name(), &needs, uses_fuse).map_err(|lack| Error::new(lack.to_string()))
}

/// Checks that this node could format and mount the volume, and hold its address.
fn check_needs(node: &str, needs: &Needs, uses_fuse: Result<bool, devices::FrontEndError>) -> Result<(), Lack> {
    if let Some(vip) = &needs.vip {
        requirements::check_address_privileges(node)?;
        let address = vip.split('/').next().and_then(|address| address.parse().ok());
        if let Some(address) = address.filter(|address| !is_on_a_network(*address)) {
            return Err(Lack::Network { node: node.into(), address });
        }
    }
    needs.directory.iter().try_for_each(|directory| requirements::check_mount_point(node, directory))?;
    let Some(fs) = &needs.fs else { return Ok(()) };
    requirements::check_device(node, uses_fuse)?;
    requirements::check_program(node, if fs == "xfs" { ("mkfs.xfs", "xfsprogs") } else { ("mkfs.ext4", "e2fsprogs") })
}

/// Whether an interface has a network that contains the address. True if the kernel does not say.
fn is_on_a_network(address: IpAddr) -> bool {
    let bits = |socket: Option<SockaddrStorage>| match address {
        IpAddr::V4(_) => Some(u128::from(socket?.as_sockaddr_in()?.ip().to_bits())),
        IpAddr::V6(_) => Some(socket?.as_sockaddr_in6()?.ip().to_bits()),
    };
    let wanted = match address {
        IpAddr::V4(address) => u128::from(address.to_bits()),
        IpAddr::V6(address) => address.to_bits(),
    };
    let Ok(interfaces) = getifaddrs() else { return true };
    interfaces.filter_map(|it| bits(it.address).zip(bits(it.netmask))).any(|(own, mask)| (own ^ wanted) & mask == 0)
}

/// The ports in the state LISTEN, from the text of `/proc/net/tcp`. Binding each port instead could make another program's bind fail.
fn listening_ports(table: impl Read) -> Vec<u16> {
    let port = |line: &str| match line.split_whitespace().take(4).collect::<Vec<_>>()[..] {
        [_, local, _, "0A"] => u16::from_str_radix(local.rsplit(':').next()?, 16).ok(),
        _ => None,
    };
    // The kernel lists the listeners first, and the connections after them are expensive to read.
    BufReader::new(table).lines().skip(1).map_while(|line| port(&line.ok()?)).collect()
}

/// Asks all nodes whether they could take over the copy on `old`.
pub(crate) async fn replacement_offers(
    manager: &Arc<Manager>,
    state: &ClusterState,
    name: &str,
    old: &str,
) -> Result<NodeOffers, Error> {
    catalog::check_site_is_known(state, name, old)?;
    let volume = state.catalog.volume(name)?;
    let pool_on = |node: &str| volume.host(node).is_none().then(|| catalog::copy_pool(volume, Some(old)).to_owned());
    let needs = Needs::of_new_host(name, volume, None, false);
    let needs = if catalog::is_in_sync(state, name, old) { needs.as_multi_copy() } else { needs };
    Ok(offers(manager, state, Some(&needs), pool_on).await)
}

/// Fails if a copy of a pair lacks the memory for the multi-copy rules. Its own step finds that only after the Primary has stopped.
pub(crate) async fn check_memory_for_conversion(
    manager: &Manager,
    state: &ClusterState,
    name: &str,
) -> Result<(), Error> {
    let volume = state.catalog.volume(name)?;
    for node in volume.copies.keys().filter(|node| !volume.is_multi_copy && catalog::is_online(state, node)) {
        let offer = offer(manager, node, Some(Needs::of_size(name, volume.size, true)), None).await;
        offer.lack_of_memory.map_or(Ok(()), Err)?;
    }
    Ok(())
}

/// Whether a mount on `directory` may hide anything.
pub(crate) fn has_files(directory: &Path) -> bool {
    shimai_io::files::list(directory).map_or(true, |entries| entries.iter().any(|entry| !entry.ends_with("lost+found")))
}

pub(crate) fn node_list<'a>(nodes: impl IntoIterator<Item = &'a String>) -> String {
    nodes.into_iter().map(String::as_str).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_point_hides_the_directories_at_or_below_it() {
        let dir = tempfile::tempdir().unwrap();
        let pool = dir.path().join("srv/pool");
        fs::create_dir_all(&pool).unwrap();
        std::os::unix::fs::symlink("srv", dir.path().join("link")).unwrap();
        for (mount_point, hides) in
            [("srv", true), ("srv/pool", true), ("link", true), ("srv/po", false), ("srv/pool/x", false)]
        {
            assert_eq!(hidden_by(&dir.path().join(mount_point), vec![pool.clone()]).is_some(), hides, "{mount_point}");
        }
    }

    #[test]
    fn port_is_taken_only_by_a_listener() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        assert!(
            listening_ports(fs::File::open("/proc/net/tcp").unwrap()).contains(&listener.local_addr().unwrap().port())
        );
        let table = "sl local_address rem_address st\n0: 0100007F:4268 00000000:0000 0A 0\n1: 0100007F:4269 0100007F:1 01 0\n2: x:y z 0A\n3:";
        assert_eq!(listening_ports(table.as_bytes()), [17_000]);
    }
}

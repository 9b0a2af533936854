//! The inputs that a resource's thread needs besides the replica's settings: paths and addresses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rustls::{ClientConfig, ServerConfig};
use shimai_control::status::events::HandlerCall;
use shimai_io::descriptor::Descriptor;
use shimai_io::tcp::StreamOptions;
use shimai_model::replica_event::ReplicaEvent;
use shimai_nbd::uri;
use shimai_replica::TenureFacts;
use shimai_replica::settings::Settings;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{broadcast, watch};

use super::nbd::access::NbdTls;
use super::resync_order::ResyncOrder;

/// The timeout for locking a backing device during an attach. A killed daemon holds the lock until its last write
/// reaches the disk, which takes seconds on slow disks, not minutes.
pub const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for a handler. DRBD waits forever, but a handler that takes longer than any fence device or snapshot has
/// hung.
pub const HANDLER_TIMEOUT: Duration = Duration::from_secs(600);

/// Everything that the engine needs to run one resource.
#[derive(Debug)]
pub struct ResourceSpec {
    /// The replica's settings. Volumes and peers are identified by their index in these.
    pub settings: Settings,
    /// The connection addresses, one entry per peer in `settings`.
    pub peers: Vec<PeerAddresses>,
    /// The backing paths, one entry per volume in `settings`. `None` for a volume that is always diskless on this node.
    pub backing: Vec<Option<BackingPaths>>,
    /// The directory that records the disk size at which each volume's metadata was written. With `None`, it is not
    /// recorded.
    pub state_dir: Option<PathBuf>,
    /// The addresses on which to listen for NBD clients.
    pub nbd: Vec<NbdListen>,
    /// Additional NBD listening sockets that another process has opened.
    pub nbd_passed: Vec<Descriptor>,
    /// The resource limits for NBD clients.
    pub nbd_limits: NbdLimits,
    /// The TLS settings for NBD clients on TCP or vsock. `None` means no encryption.
    pub nbd_tls: Option<NbdTls>,
    /// The most recently loaded TLS configuration for peers with `tls yes`.
    pub link_tls: Option<watch::Receiver<LinkTls>>,
    /// How long the thread polls before it sleeps, as long as work keeps arriving within that time.
    pub busy_poll: Duration,
    /// The path of the configuration file, which is passed to handlers.
    pub configuration: PathBuf,
    /// The environment variables that let the tools called by handlers find this daemon.
    pub tool_environment: Vec<(String, String)>,
    /// Whether to bypass the page cache, on stores that support direct I/O.
    pub direct: bool,
    /// The `resync-after` ordering, shared by all resources of the daemon.
    pub resync_order: ResyncOrder,
    /// The channel for events to the cluster manager, if it manages this resource.
    pub manager: Option<UnboundedSender<ReplicaEvent<TenureFacts>>>,
    /// The channel that reports handler calls to `events` clients. Sending never blocks.
    pub handler_calls: broadcast::Sender<HandlerCall>,
    /// The timeout for locking a disk during an attach, usually [`LOCK_TIMEOUT`].
    pub lock_patience: Duration,
    /// The settings for split-brain undo snapshots. With `None`, none can be saved, and a resync that would need one
    /// does not start.
    pub undo: Option<UndoSpec>,
    /// Volumes, by index, that this node last attached under the id that its peer has now.
    pub swapped_node_ids: Vec<usize>,
    /// The port that serves all resources by export name, for the status.
    pub shared_port: Option<SocketAddr>,
    /// How far above the node's first NBD port this resource is served, if it has a port of its own.
    pub nbd_port_offset: Option<u32>,
    /// Where the resource stores its record for the next daemon.
    pub resume: Option<super::ResumeSpec>,
    /// The NBD clients and listeners of the resource's previous thread. They replace `nbd` and `nbd_passed`.
    pub parked_clients: Option<super::ParkedClients>,
    /// Set if the resource follows the multi-copy rules.
    pub multi_copy: Option<super::MultiCopySpec>,
    /// Where the resource registers its NBD clients, and finds the cluster's rules for them.
    pub clients: Arc<super::ClientRegistry>,
    /// Whether a peer's certificate must be in the member list of those rules.
    pub checks_members: bool,
    /// Decides about TLS for the links without the option `tls`.
    pub member_links: Option<super::MemberLinks>,
    /// By volume. A volume without an entry has no checksums.
    pub checksums: Vec<super::ChecksumSpec>,
}

/// The limits on connections and memory for a resource's NBD clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NbdLimits {
    /// The maximum number of concurrent connections. One host may have half of them.
    pub clients: usize,
    /// The maximum payload held for all clients, in requests and unsent replies. It must be at least twice the largest
    /// request.
    pub memory_bytes: u64,
    /// The payload in flight for one client at which no more of its commands are read.
    pub client_bytes: u64,
    /// The time after which an idle client is disconnected. `None` means never.
    pub idle: Option<Duration>,
}

impl NbdLimits {
    /// The default limits. They allow far more memory than any disk or link benefits from. There is no idle timeout,
    /// because a mounted file system may be idle indefinitely.
    pub const DEFAULT: Self = Self { clients: 2048, memory_bytes: 1 << 30, client_bytes: 128 << 20, idle: None };
}

/// The mutual TLS configuration for replication links.
#[derive(Clone, Debug)]
pub struct LinkTls {
    /// The configuration for outgoing connections.
    pub client: Arc<ClientConfig>,
    /// The configuration for incoming connections.
    pub server: Arc<ServerConfig>,
}

/// The settings for undo snapshots, which save the data that a node discards in a split brain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UndoSpec {
    /// The state directory. Snapshots and generation notes are in subdirectories, which are created on demand.
    pub state_directory: PathBuf,
    /// How long snapshots are kept.
    pub retention: Duration,
    /// The space that snapshots must leave free on the state directory's file system.
    pub reserve_bytes: u64,
}

/// The addresses and socket options of the connection to one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddresses {
    /// The local listen address. Its IP address is also the source of outgoing connections.
    pub mine: SocketAddr,
    /// The peer's listen address. Its IP address is also the expected source of incoming connections.
    pub peer: SocketAddr,
    /// The socket options, such as `sndbuf-size` and `rcvbuf-size`.
    pub stream: StreamOptions,
    /// The name for which the peer's certificate must be valid. `None` means no TLS.
    pub tls_name: Option<String>,
    /// The peer's name, if the link has no option `tls`. A managed resource then uses TLS if that peer is a member.
    pub member_name: Option<String>,
}

/// The paths of a volume's backing store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackingPaths {
    /// The block device or file that holds the data.
    pub data: PathBuf,
    /// The external metadata device, or `None` for internal metadata.
    pub metadata: Option<PathBuf>,
    /// This volume's slot on a shared metadata device. `None` means the whole device.
    pub slot: Option<u8>,
}

/// An address on which to listen for NBD clients.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum NbdListen {
    /// The path of a Unix socket.
    Unix(PathBuf),
    /// A TCP address.
    Tcp(SocketAddr),
    /// A vsock port, for virtual machines.
    Vsock(u32),
}

impl NbdListen {
    /// Returns the URI of an export on this listener, for libnbd and QEMU.
    ///
    /// The URI works from anywhere: a socket path is made absolute, and a wildcard address is replaced by `own` if that
    /// has the same family, or else by loopback.
    #[must_use]
    pub fn uri(&self, export: &str, own: Option<IpAddr>, requires_tls: bool) -> String {
        let export = uri::escaped(export);
        let scheme = if requires_tls { "nbds" } else { "nbd" };
        match self {
            // Guests reach their host as context id 2.
            Self::Vsock(port) => format!("{scheme}+vsock://2:{port}/{export}"),
            Self::Unix(path) => {
                let path = std::path::absolute(path).unwrap_or_else(|_| path.clone());
                format!("nbd+unix:///{export}?socket={}", uri::escaped(&path.to_string_lossy()))
            }
            Self::Tcp(address) => {
                let mut address = *address;
                if address.ip().is_unspecified() {
                    let loopback: IpAddr =
                        if address.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
                    address.set_ip(own.filter(|own| own.is_ipv4() == address.is_ipv4()).unwrap_or(loopback));
                }
                format!("{scheme}://{address}/{export}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_anywhere_can_use_the_uri() {
        let here = std::env::current_dir().unwrap();
        let case = |place: NbdListen, own: &str, expected: &str| {
            assert_eq!(place.uri("my data/1", Some(own.parse().unwrap()), false), expected);
        };
        let tcp = |address: &str| NbdListen::Tcp(address.parse().unwrap());
        case(NbdListen::Unix("/run/a b".into()), "::1", "nbd+unix:///my%20data/1?socket=/run/a%20b");
        let relative = format!("nbd+unix:///my%20data/1?socket={}/run/x", uri::escaped(&here.to_string_lossy()));
        case(NbdListen::Unix("run/x".into()), "::1", &relative);
        case(tcp("10.0.0.7:99"), "10.0.0.1", "nbd://10.0.0.7:99/my%20data/1");
        case(tcp("0.0.0.0:99"), "10.0.0.1", "nbd://10.0.0.1:99/my%20data/1");
        case(tcp("[::]:99"), "fd00::1", "nbd://[fd00::1]:99/my%20data/1");
        case(tcp("[::]:99"), "10.0.0.1", "nbd://[::1]:99/my%20data/1");
    }
}

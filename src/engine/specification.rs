//! What a resource's thread must know besides the settings of its machine: paths and addresses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rustls::{ClientConfig, ServerConfig};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{broadcast, watch};

use super::access::NbdTls;
use super::resync_order::ResyncOrder;
use super::tenure::TenureWord;
use crate::control::status::events::HandlerCall;
use crate::io::descriptor::Descriptor;
use crate::io::tcp::StreamOptions;
use crate::nbd::uri;
use crate::replica::digests::Digests;
use crate::replica::settings::Settings;

/// How long an attach waits for the lock of a backing device. A daemon that was killed holds it until the last of its
/// writes has reached the disk; slow disks need seconds for that, not minutes.
pub const LOCK_PATIENCE: Duration = Duration::from_secs(10);

/// How long a handler may take. DRBD waits for ever; one that takes longer than a fence device or a snapshot does hangs.
pub const HANDLER_PATIENCE: Duration = Duration::from_secs(600);

/// One resource, ready to be run.
#[derive(Clone, Debug)]
pub struct ResourceSpec {
    /// For the machine. Volumes and peers are named by their index in here.
    pub settings: Settings,
    /// Addresses, one for each peer of the settings.
    pub peers: Vec<PeerAddresses>,
    /// Paths, one for each volume of the settings; `None` for a volume that never has a disk here.
    pub backing: Vec<Option<BackingPaths>>,
    /// Where it is kept at which size of its disk each volume's metadata is; `None`: nowhere.
    pub state_dir: Option<PathBuf>,
    /// Where NBD clients are expected.
    pub nbd: Vec<NbdListen>,
    /// Listeners for more of them, which somebody else has opened.
    pub nbd_passed: Vec<Descriptor>,
    /// What they may take.
    pub nbd_limits: NbdLimits,
    /// For those that come over TCP or vsock; `None`: plain text.
    pub nbd_tls: Option<NbdTls>,
    /// For peers with `tls yes`, as it was read last.
    pub link_tls: Option<watch::Receiver<LinkTls>>,
    /// How long the thread looks for work before it sleeps, while that pays.
    pub busy_poll: Duration,
    /// The configuration's file, for handlers.
    pub configuration: PathBuf,
    /// Variables by which tools that handlers call find this daemon.
    pub tool_environment: Vec<(String, String)>,
    /// Bypass the page cache where the store can do that with units of 512 bytes.
    pub direct: bool,
    /// What all resources of this daemon share.
    pub resync_order: ResyncOrder,
    /// Where the cluster manager hears of this resource, if it has one.
    pub manager: Option<UnboundedSender<TenureWord>>,
    /// Where those who watch events hear of handlers. Sending never waits for them.
    pub handler_calls: broadcast::Sender<HandlerCall>,
    /// How long an attach waits for a lock; usually [`LOCK_PATIENCE`].
    pub lock_patience: Duration,
    /// Where what this node loses in a split brain is kept; `None`: nowhere, and no resync that would discard it begins.
    pub undo: Option<UndoSpec>,
}

/// What the daemon gives a resource besides its [`ResourceSpec`], which is public and cannot gain fields.
#[derive(Clone, Debug, Default)]
pub(crate) struct Extensions {
    /// One for each peer. If empty, the algorithms of the settings are used.
    pub(crate) digests: Vec<Digests>,
    /// Volumes, by index, that this node last attached under the id that its peer has now.
    pub(crate) swapped_node_ids: Vec<usize>,
    /// The port that serves all resources by export name, for the status.
    pub(crate) shared_port: Option<SocketAddr>,
    /// How far above the node's first NBD port this resource is served, if it has a port of its own.
    pub(crate) nbd_port_offset: Option<u32>,
}

/// What the NBD clients of a resource may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NbdLimits {
    /// Connections at once; half of them from one host.
    pub clients: usize,
    /// Payload of all of them, in requests and in replies that they have not taken. At least twice the longest request.
    pub memory_bytes: u64,
    /// Payload of one's commands from which on no further one is read.
    pub client_bytes: u64,
    /// After how long one is closed on that asks nothing.
    pub idle: Option<Duration>,
}

impl NbdLimits {
    /// Far more memory than any disk or link gains from; a mounted file system may be silent for ever.
    pub const DEFAULT: Self = Self { clients: 2048, memory_bytes: 1 << 30, client_bytes: 128 << 20, idle: None };
}

/// TLS between nodes, with certificates both ways.
#[derive(Clone, Debug)]
pub struct LinkTls {
    /// For streams that we dial.
    pub client: Arc<ClientConfig>,
    /// For those that we accept.
    pub server: Arc<ServerConfig>,
}

/// Keeping what a node loses in a split brain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UndoSpec {
    /// The state directory: snapshots and notes are in folders of it, made when they are needed.
    pub state_directory: PathBuf,
    /// How long they are kept.
    pub retention: Duration,
    /// Bytes of the state directory's file system that snapshots leave free.
    pub reserve_bytes: u64,
}

/// The two ends of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddresses {
    /// Where we listen, and (without its port) where we connect from.
    pub mine: SocketAddr,
    /// Where the peer listens, and (without its port) where it connects from.
    pub peer: SocketAddr,
    /// `sndbuf-size`, `rcvbuf-size` and the like.
    pub stream: StreamOptions,
    /// The name for which the peer's certificate has to be valid; `None`: plain text.
    pub tls_name: Option<String>,
}

/// A volume's backing store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackingPaths {
    /// A block device or a file.
    pub data: PathBuf,
    /// Another one for the metadata; `None`: internal.
    pub metadata: Option<PathBuf>,
    /// The slot of it that is this volume's; `None`: all of it.
    pub slot: Option<u8>,
}

/// Where NBD clients may connect.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum NbdListen {
    /// A unix socket.
    Unix(PathBuf),
    /// An address.
    Tcp(SocketAddr),
    /// A port for virtual machines.
    Vsock(u32),
}

impl NbdListen {
    /// The URI of an export there, as libnbd and qemu read it, wherever they run: a path from the root, and in the place of
    /// "any address" the node's own if it is of that family.
    #[must_use]
    pub fn uri(&self, export: &str, own: Option<IpAddr>, requires_tls: bool) -> String {
        let export = uri::escaped(export);
        let scheme = if requires_tls { "nbds" } else { "nbd" };
        match self {
            // Guests know their host as context 2.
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

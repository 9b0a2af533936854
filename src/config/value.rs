//! The resolved configuration: plain values in base units, ready for the daemon.
//!
//! Every field is set, from the file or from the default in `options::TABLE`. Times are `Duration`s, sizes are bytes
//! unless the name says sectors, and rates are bytes per second. These types do not depend on the file syntax.

use core::net::IpAddr;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use shimai_model::ids::{NodeId, VolumeNumber};

/// Defines an enum for a keyword option, with conversions to and from the keywords.
macro_rules! choices {
    ($(#[$doc:meta])* $type:ident { $($(#[$row:meta])* $variant:ident $word:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $type { $($(#[$row])* $variant,)+ }

        impl $type {
            /// All keywords, in DRBD's order.
            pub const WORDS: &'static [&'static str] = &[$($word,)+];

            /// Returns the keyword for this value.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $word,)+ }
            }

            /// The choice named by `word`.
            #[must_use]
            pub fn from_word(word: &str) -> Option<Self> {
                match word { $($word => Some(Self::$variant),)+ _ => None }
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result { f.pad(self.as_str()) }
        }
    };
}

choices! {
    /// The replication protocol, which determines when a write is acknowledged.
    ReplicationProtocol {
        /// After the local write, once the data is handed to the network.
        A "A",
        /// After the local write, once the peer has received the data.
        B "B",
        /// After both nodes have written the data.
        C "C",
    }
}

choices! {
    /// What to do when the backing device fails.
    OnIoError {
        /// Report reads and writes as failed.
        PassOn "pass_on",
        /// Run the `local-io-error` handler.
        CallLocalIoError "call-local-io-error",
        /// Detach the disk and serve from the peer.
        Detach "detach",
    }
}

choices! {
    /// What a Primary does before it goes on without its peer.
    Fencing {
        /// Continue without fencing.
        DontCare "dont-care",
        /// Call `fence-peer`.
        ResourceOnly "resource-only",
        /// Suspend I/O, call `fence-peer`, and resume when it succeeds.
        ResourceAndStonith "resource-and-stonith",
    }
}

choices! {
    /// The split-brain policy when no node is Primary (`after-sb-0pri`).
    AfterSb0Pri {
        /// Disconnect without resolving.
        Disconnect "disconnect",
        /// Discard the changes of the node that became Primary last.
        DiscardYoungerPrimary "discard-younger-primary",
        /// Discard the changes of the node that became Primary first.
        DiscardOlderPrimary "discard-older-primary",
        /// If one node has no changes, resync it from the other.
        DiscardZeroChanges "discard-zero-changes",
        /// Discard the changes of the node that has fewer.
        DiscardLeastChanges "discard-least-changes",
        /// Discard this node's changes.
        DiscardLocal "discard-local",
        /// Discard the peer's changes.
        DiscardRemote "discard-remote",
    }
}

choices! {
    /// The split-brain policy when one node is Primary (`after-sb-1pri`).
    AfterSb1Pri {
        /// Disconnect without resolving.
        Disconnect "disconnect",
        /// Apply `after-sb-0pri`, but only if it discards the Secondary's changes.
        Consensus "consensus",
        /// Discard the Secondary's changes.
        DiscardSecondary "discard-secondary",
        /// Apply `after-sb-0pri`. If the Primary loses, it calls `pri-lost-after-sb`.
        CallPriLostAfterSb "call-pri-lost-after-sb",
        /// Apply `after-sb-0pri`, even if the Primary loses.
        ViolentlyAs0p "violently-as0p",
    }
}

choices! {
    /// The split-brain policy when both nodes are Primary (`after-sb-2pri`).
    AfterSb2Pri {
        /// Disconnect without resolving.
        Disconnect "disconnect",
        /// Apply `after-sb-0pri`. The losing node calls `pri-lost-after-sb`.
        CallPriLostAfterSb "call-pri-lost-after-sb",
        /// Apply `after-sb-0pri`, even though a Primary loses.
        ViolentlyAs0p "violently-as0p",
    }
}

choices! {
    /// What happens when a decision would make a Primary the sync target.
    RrConflict {
        /// Disconnect from the peer.
        Disconnect "disconnect",
        /// Call the `pri-lost` handler.
        CallPriLost "call-pri-lost",
        /// Resynchronise a running Primary.
        Violently "violently",
        /// Disconnect and try to connect again.
        RetryConnect "retry-connect",
        /// In DRBD, demotes the losing node if its device is not in use. shimai treats it like `Disconnect`.
        AutoDiscard "auto-discard",
    }
}

choices! {
    /// What to do when the link cannot keep up.
    OnCongestion {
        /// Let writers wait.
        Block "block",
        /// Stop replicating and resynchronise later.
        PullAhead "pull-ahead",
        /// Drop the connection.
        Disconnect "disconnect",
    }
}

choices! {
    /// What happens to a request when no up-to-date copy is reachable.
    OnNoData {
        /// The request fails.
        IoError "io-error",
        /// The request waits.
        SuspendIo "suspend-io",
    }
}

choices! {
    /// Which node serves reads while both copies are up to date.
    ReadBalancing {
        /// Read from the local disk.
        PreferLocal "prefer-local",
        /// Read from the peer.
        PreferRemote "prefer-remote",
        /// Read from both nodes alternately.
        RoundRobin "round-robin",
        /// The node with fewer pending requests.
        LeastPending "least-pending",
        /// The peer while the local disk is congested.
        WhenCongestedRemote "when-congested-remote",
        /// Both nodes, alternating by 32 KiB stripes.
        Striping32K "32K-striping",
        /// Both nodes, alternating by 64 KiB stripes.
        Striping64K "64K-striping",
        /// Both nodes, alternating by 128 KiB stripes.
        Striping128K "128K-striping",
        /// Both nodes, alternating by 256 KiB stripes.
        Striping256K "256K-striping",
        /// Both nodes, alternating by 512 KiB stripes.
        Striping512K "512K-striping",
        /// Both nodes, alternating by 1 MiB stripes.
        Striping1M "1M-striping",
    }
}

choices! {
    /// What happens to a Primary that turns out to be outdated while its I/O is suspended.
    OnSuspendedPrimaryOutdated {
        /// The outdated Primary disconnects.
        Disconnect "disconnect",
        /// The outdated Primary is demoted.
        ForceSecondary "force-secondary",
    }
}

/// How many nodes make a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quorum {
    /// No quorum is required.
    Off,
    /// Quorum needs more than half of the nodes.
    Majority,
    /// Quorum needs every node.
    All,
    /// A fixed number of nodes.
    Count(u8),
}

/// One resource as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resource {
    /// The resource's name.
    pub name: String,
    /// The host that describes this node in the resource.
    pub me: Host,
    /// The nodes it replicates with, by node id.
    pub peers: Vec<Peer>,
    /// Options of the resource.
    pub options: ResourceOptions,
    /// The resource's volumes on this node, by number.
    pub volumes: Vec<Volume>,
    /// The shell command of each handler, by handler name.
    pub handlers: BTreeMap<String, String>,
    /// The timeouts for waiting for peers at startup.
    pub startup: Startup,
    /// File and line of the resource's name.
    pub defined_at: (String, u32),
}

/// A node of a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    /// The host's name as the configuration writes it.
    pub name: String,
    /// The host's node ID.
    pub node_id: NodeId,
    /// The address on which the host listens. With several paths or ports, that of the first connection.
    pub address: Address,
}

/// One end of a connection.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// The address family.
    pub family: Family,
    /// The IP address, without brackets.
    pub host: String,
    /// The port.
    pub port: u16,
}

impl Address {
    /// The IP address, unless `host` is malformed or names an interface. As in `drbdsetup`, a part of an IPv4 address that begins
    /// with 0 is octal.
    pub fn ip(&self) -> Option<IpAddr> {
        let octet = |part: &str| {
            let is_number = (1..=3).contains(&part.len()) && part.bytes().all(|byte| byte.is_ascii_digit());
            u8::from_str_radix(part, if part.starts_with('0') { 8 } else { 10 }).ok().filter(|_| is_number)
        };
        self.host.parse().ok().or_else(|| {
            let octets: Vec<u8> = self.host.split('.').map(octet).collect::<Option<_>>()?;
            <[u8; 4]>::try_from(octets).ok().map(IpAddr::from)
        })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.family {
            Family::Ipv6 => write!(f, "{} [{}]:{}", self.family, self.host, self.port),
            _ => write!(f, "{} {}:{}", self.family, self.host, self.port),
        }
    }
}

choices! {
    /// Address families of the language.
    Family {
        /// IPv4.
        Ipv4 "ipv4",
        /// IPv6.
        Ipv6 "ipv6",
        /// Dolphin SuperSockets. Parsed but not supported.
        Ssocks "ssocks",
        /// InfiniBand Sockets Direct Protocol. Parsed but not supported.
        Sdp "sdp",
    }
}

impl Family {
    /// The family named by `word`, by its older name too.
    #[must_use]
    pub fn from_name(word: &str) -> Option<Self> {
        match word {
            "sci" => Some(Self::Ssocks),
            word => Self::from_word(word),
        }
    }
}

/// A node this node replicates with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The peer's name as the configuration writes it.
    pub name: String,
    /// The peer's node ID.
    pub node_id: NodeId,
    /// Our end of the connection.
    pub my_address: Address,
    /// Behind NAT, the host by which the peer knows our end. `my_address` then has the local one.
    pub advertised_host: Option<String>,
    /// The peer's end of the connection.
    pub address: Address,
    /// The address pairs (local, peer) of further paths, in file order.
    pub more_paths: Vec<(Address, Address)>,
    /// Options of the connection.
    pub net: NetOptions,
    /// Per volume: how to resynchronise with this peer.
    pub volumes: Vec<PeerVolume>,
    /// The volumes for which the peer has no disk.
    pub diskless_volumes: Vec<VolumeNumber>,
}

/// Options of one volume toward one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerVolume {
    /// The volume number.
    pub number: VolumeNumber,
    /// The peer-device options for this volume and peer.
    pub options: PeerDeviceOptions,
}

/// A volume on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Volume {
    /// The volume number.
    pub number: VolumeNumber,
    /// The minor of its device.
    pub minor: u32,
    /// The device's name without `/dev/`, if one is written.
    pub device_name: Option<String>,
    /// The backing device; `None` for an intentionally diskless node.
    pub disk: Option<String>,
    /// Where its metadata lives.
    pub meta: MetaDisk,
    /// Options of the disk.
    pub options: DiskOptions,
}

/// Where a volume's metadata is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetaDisk {
    /// At the end of the backing device.
    Internal,
    /// On a device of its own.
    Flexible(String),
    /// In a 128 MiB slot of a shared device.
    Indexed(String, u8),
}

/// The `net` section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetOptions {
    pub tls: bool,
    /// Whether the files set `tls`. Otherwise two members of a cluster use TLS.
    pub is_tls_set: bool,
    pub protocol: ReplicationProtocol,
    pub timeout: Duration,
    pub connect_int: Duration,
    pub ping_int: Duration,
    pub ping_timeout: Duration,
    pub ko_count: u32,
    pub socket_check_timeout: Duration,
    pub max_epoch_size: u32,
    /// How long the barrier that closes a write epoch may be delayed (`barrier-delay`).
    pub barrier_delay: Duration,
    /// Whether resync data is compressed (`resync-compression lz4`).
    pub resync_compression: bool,
    pub max_buffers: u32,
    pub unplug_watermark: u32,
    pub sndbuf_size: u64,
    pub rcvbuf_size: u64,
    pub tcp_cork: bool,
    pub allow_two_primaries: bool,
    pub cram_hmac_alg: Option<String>,
    pub shared_secret: Option<String>,
    pub data_integrity_alg: Option<String>,
    pub csums_alg: Option<String>,
    pub csums_after_crash_only: bool,
    pub verify_alg: Option<String>,
    pub use_rle: bool,
    pub after_sb_0pri: AfterSb0Pri,
    pub after_sb_1pri: AfterSb1Pri,
    pub after_sb_2pri: AfterSb2Pri,
    pub always_asbp: bool,
    pub rr_conflict: RrConflict,
    pub on_congestion: OnCongestion,
    pub congestion_fill_sectors: u64,
    pub congestion_extents: u32,
    pub allow_remote_read: bool,
    /// The strictest policy from the `net` section (DRBD 9) and the `disk` section (DRBD 8.4).
    pub fencing: Fencing,
}

/// The `disk` section, without what is kept per peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskOptions {
    /// The volume's size, or 0 to use the whole backing device.
    pub size_sectors: u64,
    pub on_io_error: OnIoError,
    pub disk_barrier: bool,
    pub disk_flushes: bool,
    pub disk_drain: bool,
    pub md_flushes: bool,
    /// The resource (or `resource/volume`, or minor) to wait for.
    pub resync_after: Option<String>,
    /// The number of extents in the activity log (`al-extents`), at least 67.
    pub al_extents: u32,
    pub al_updates: bool,
    pub disk_timeout: Duration,
    pub read_balancing: ReadBalancing,
    pub discard_zeroes_if_aligned: bool,
    pub disable_write_same: bool,
    /// Bytes; [`Self::AUTOMATIC_DISCARD`] where the option is not written.
    pub rs_discard_granularity: u64,
    pub checksums: super::ChecksumConfig,
}

impl DiskOptions {
    /// `rs-discard-granularity` is unset: a resync from a shimai peer keeps holes, one from a kernel peer does not.
    pub const AUTOMATIC_DISCARD: u64 = u64::MAX;
}

/// How one volume is resynchronised with one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerDeviceOptions {
    /// The fixed or initial resync rate, in bytes per second.
    pub resync_rate: u64,
    /// The rate controller's planning horizon. Zero selects a fixed rate.
    pub c_plan_ahead: Duration,
    pub c_delay_target: Duration,
    pub c_fill_target_sectors: u64,
    /// The maximum resync rate, in bytes per second.
    pub c_max_rate: u64,
    /// The resync rate maintained during application I/O, in bytes per second. 0 turns throttling off.
    pub c_min_rate: u64,
    pub bitmap: bool,
}

/// The `options` section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResourceOptions {
    pub cpu_mask: Option<String>,
    pub on_no_data_accessible: OnNoData,
    pub auto_promote: bool,
    pub auto_promote_timeout: Duration,
    pub peer_ack_window_sectors: u64,
    pub peer_ack_delay: Duration,
    pub twopc_timeout: Duration,
    pub twopc_retry_timeout: Duration,
    pub max_io_depth: u32,
    pub quorum: Quorum,
    pub quorum_minimum_redundancy: Quorum,
    pub on_no_quorum: OnNoData,
    pub on_suspended_primary_outdated: OnSuspendedPrimaryOutdated,
    pub split_brain_undo: bool,
    pub split_brain_undo_retention: Duration,
    /// The space reserved for split-brain undo snapshots, in bytes (`split-brain-undo-reserve`).
    pub split_brain_undo_reserve: u64,
}

/// The `startup` section. A timeout of `None` means no limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Startup {
    pub wfc_timeout: Option<Duration>,
    pub degr_wfc_timeout: Option<Duration>,
    pub outdated_wfc_timeout: Option<Duration>,
    pub wait_after_sb: bool,
    pub become_primary_on: Vec<String>,
}

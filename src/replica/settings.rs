//! The configuration of one resource, in the units that the state machine uses.

use std::collections::BTreeMap;
use std::time::Duration;

pub use shimai_generation::RoleConflict;
use shimai_metadata::layout::Placement;
use shimai_model::ids::{NodeId, VolumeNumber};
use shimai_wire::packet::{AfterSplitBrain, ReplicationProtocol};

use super::admin::handler::Handler;
use crate::connection::digests::Digests;

/// The most peers a resource may have. Protocols 86 to 101 support one; the state is kept in lists so that more can be
/// added without restructuring.
pub const PEERS_MAX: usize = 1;

/// The highest supported protocol version.
pub const VERSION_MAX: u32 = 101;

/// The settings of one resource.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The resource's name.
    pub name: String,
    /// The local host name.
    pub node_name: String,
    /// The local node ID.
    pub node_id: NodeId,
    /// The resource's volumes.
    pub volumes: Vec<VolumeSettings>,
    /// The other hosts.
    pub peers: Vec<PeerSettings>,
    /// Suspend I/O instead of failing it when no data is reachable (`on-no-data-accessible suspend-io`).
    pub suspend_without_data: bool,
    /// True if a cluster manager decides which node may write. No request is acknowledged without its grant.
    pub is_managed: bool,
    /// `handlers`: the shell command of each. The state machine only checks which ones exist.
    pub handlers: BTreeMap<Handler, String>,
    /// The seed for all randomness: generation UUIDs, challenges, keys and jitter. It must be secret and unpredictable.
    pub seed: [u8; 32],
}

/// The settings of one volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeSettings {
    /// The volume number.
    pub number: VolumeNumber,
    /// The device minor number, for status output.
    pub minor: u32,
    /// The device name, for status output.
    pub device_name: String,
    /// The path of the backing device, for status output.
    pub backing_device: Option<String>,
    /// Where the metadata is stored.
    pub placement: Placement,
    /// `size`, sectors; 0 for none.
    pub size_sectors: u64,
    /// The number of extents in the activity log (`al-extents`).
    pub al_extents: u16,
    /// What to do when the local disk fails (`on-io-error`).
    pub on_io_error: OnIoError,
    /// `disk-flushes`: flush the disk at the end of an epoch.
    pub disk_flushes: bool,
    /// `md-flushes`: flush and FUA for metadata.
    pub md_flushes: bool,
    /// `disk-timeout`: how long a disk operation may take. Zero means no limit.
    pub disk_timeout: Duration,
    /// Which node serves reads (`read-balancing`).
    pub read_balancing: ReadBalancing,
    /// `rs-discard-granularity`: the size in bytes of resync ranges that are discarded on the target if all zeroes. 0
    /// disables this. See also [`Self::AUTOMATIC_DISCARD`].
    pub discard_granularity: u64,
    /// `resync-after`: the volume whose resync must run first. The code that runs the resources enforces it.
    pub resync_after: Option<ResyncAfter>,
    /// The settings of the resync rate controller.
    pub resync: ResyncSettings,
    /// `split-brain-undo`: save local data in an undo snapshot before a resync discards it.
    pub split_brain_undo: bool,
}

impl VolumeSettings {
    /// A `discard_granularity` by which a resync keeps holes if the peer is shimai, and never discards otherwise.
    pub const AUTOMATIC_DISCARD: u64 = u64::MAX;

    /// The settings of a volume with no options set: internal metadata, minor and device name from the volume number,
    /// and no backing device.
    #[must_use]
    pub fn with_defaults(number: VolumeNumber) -> Self {
        Self {
            number,
            minor: number.0.into(),
            device_name: format!("/dev/drbd{number}"),
            backing_device: None,
            placement: Placement::Internal,
            size_sectors: 0,
            al_extents: 1237,
            on_io_error: OnIoError::Detach,
            disk_flushes: true,
            md_flushes: true,
            disk_timeout: Duration::ZERO,
            read_balancing: ReadBalancing::PreferLocal,
            discard_granularity: Self::AUTOMATIC_DISCARD,
            resync_after: None,
            resync: ResyncSettings::DEFAULT,
            split_brain_undo: true,
        }
    }
}

/// A reference to another volume on this node, for `resync-after`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResyncAfter {
    /// By its resource and number.
    Volume(String, VolumeNumber),
    /// The volume to wait for, identified by its minor number.
    Minor(u32),
}

/// The resync controller's options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResyncSettings {
    /// The fixed resync rate in KiB/s (`resync-rate`).
    pub rate_kib: u32,
    /// `c-plan-ahead`, tenths of a second; 0: fixed rate.
    pub plan_ahead: u32,
    /// `c-delay-target`, tenths of a second.
    pub delay_target: u32,
    /// The amount of resync data to keep in flight, in sectors (`c-fill-target`).
    pub fill_target: u32,
    /// The highest resync rate in KiB/s (`c-max-rate`).
    pub max_rate_kib: u32,
    /// `c-min-rate`, KiB/s; 0: off.
    pub min_rate_kib: u32,
}

impl ResyncSettings {
    /// The defaults, used where the configuration sets no value.
    pub const DEFAULT: Self = Self {
        rate_kib: 250,
        plan_ahead: 20,
        delay_target: 10,
        fill_target: 100,
        max_rate_kib: 102_400,
        min_rate_kib: 250,
    };
}

/// `read-balancing`: which replica serves reads while both are UpToDate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadBalancing {
    /// The local disk. `when-congested-remote` maps to this because, as on current kernels, disk congestion cannot be
    /// detected.
    #[default]
    PreferLocal,
    /// Read from the peer.
    PreferRemote,
    /// The local disk and the peer alternately.
    RoundRobin,
    /// The replica with fewer pending requests.
    LeastPending,
    /// Alternating stripes of 2^n sectors.
    Striping(u8),
}

/// What to do when the local disk fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnIoError {
    /// Report the error upwards (if the peer failed too) and become Inconsistent.
    PassOn,
    /// Detach the disk and continue through the peer.
    Detach,
    /// Like `Detach`, but start the `local-io-error` handler before the peer is notified.
    CallHandler,
}

/// What a Primary does about a peer that it cannot reach (`fencing`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fencing {
    /// The Primary continues without fencing the peer.
    #[default]
    DontCare,
    /// Runs the `fence-peer` handler and keeps serving meanwhile.
    ResourceOnly,
    /// Freezes replies and new requests, runs `fence-peer`, and resumes once the peer is known not to be in use.
    ResourceAndStonith,
}

/// What happens when the link cannot keep up (`on-congestion`); other than `Block` for protocol A only.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnCongestion {
    /// Writers wait while the connection is congested.
    #[default]
    Block,
    /// The peer falls behind, and a resync follows.
    PullAhead,
    /// The connection is dropped.
    Disconnect,
}

/// When a link counts as congested, and what happens then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Congestion {
    /// What to do when the connection is congested (`on-congestion`).
    pub policy: OnCongestion,
    /// `congestion-fill`: the sent but unconfirmed sectors at which the link is congested. 0 disables this test.
    pub fill_sectors: u64,
    /// `congestion-extents`: the number of extents with unconfirmed writes at which the link is congested.
    pub extents: u32,
}

impl Congestion {
    /// The defaults, used where the configuration sets no value.
    pub const DEFAULT: Self = Self { policy: OnCongestion::Block, fill_sectors: 0, extents: 1237 };
}

/// The settings of the connection to one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerSettings {
    /// The peer's host name.
    pub name: String,
    /// The peer's node ID.
    pub node_id: NodeId,
    /// True if the local address sorts before the peer's. Breaks the tie when both dial at once.
    pub address_is_lower: bool,
    /// The replication protocol, A, B or C (`protocol`).
    pub protocol: ReplicationProtocol,
    /// Highest protocol version to offer (86..=101).
    pub version_max: u32,
    /// The hash functions for authentication, data integrity and checksum-based resync.
    pub digests: Digests,
    /// `verify-alg`, compared at connect.
    pub verify_alg: String,
    /// `csums-after-crash-only`: use `csums-alg` only in the resync after a Primary's crash.
    pub csums_after_crash_only: bool,
    /// Whether the bitmap is sent with run-length encoding (`use-rle`).
    pub use_rle: bool,
    /// How long to wait for an expected reply from the peer (`timeout`).
    pub timeout: Duration,
    /// `ko-count`. 0 disables the request timeout.
    pub ko_count: u32,
    /// The idle time after which a keepalive ping is sent (`ping-int`).
    pub ping_interval: Duration,
    /// How long to wait for the reply to a ping (`ping-timeout`).
    pub ping_timeout: Duration,
    /// The time between connection attempts (`connect-int`).
    pub connect_interval: Duration,
    /// The largest number of writes between two barriers (`max-epoch-size`).
    pub epoch_writes_max: u32,
    /// `barrier-delay`: how long the barrier after a write that both disks have may be delayed, to batch more writes.
    pub barrier_delay: Duration,
    /// Whether resync data is compressed (`resync-compression lz4`).
    pub compresses_resync: bool,
    /// `max-buffers`, 4 KiB pages.
    pub buffers_max: u32,
    /// When the connection counts as congested, and what happens then (`on-congestion`, `congestion-fill`,
    /// `congestion-extents`).
    pub congestion: Congestion,
    /// What a Primary does about this peer when it cannot reach it (`fencing`).
    pub fencing: Fencing,
    /// Whether both nodes may be Primary at once (`allow-two-primaries`).
    pub allow_two_primaries: bool,
    /// `after-sb-0pri`, `-1pri`, `-2pri`: sent to the peer and compared with its own.
    pub after_split_brain: [AfterSplitBrain; 3],
    /// `always-asbp`: apply the `after-sb-*` policies even if the bitmaps do not cover all differences. A full resync
    /// follows.
    pub always_ask: bool,
    /// `rr-conflict`: what happens where a Primary with usable data would become target.
    pub role_conflict: RoleConflict,
}

impl Settings {
    /// The only peer, if one is configured. Code that would be wrong with several peers calls this.
    pub(super) fn sole_peer(&self) -> Option<&PeerSettings> {
        self.peers.first()
    }
}

impl PeerSettings {
    /// The settings of a connection with no options set, to a peer whose address sorts after the local one.
    #[must_use]
    pub fn with_defaults(name: &str, node_id: NodeId) -> Self {
        Self {
            name: name.to_owned(),
            node_id,
            address_is_lower: true,
            protocol: ReplicationProtocol::C,
            version_max: VERSION_MAX,
            digests: Digests::default(),
            verify_alg: String::new(),
            csums_after_crash_only: false,
            use_rle: true,
            timeout: Duration::from_secs(6),
            ko_count: 7,
            ping_interval: Duration::from_secs(10),
            ping_timeout: Duration::from_millis(500),
            connect_interval: Duration::from_secs(10),
            epoch_writes_max: 2048,
            barrier_delay: Duration::from_millis(10),
            compresses_resync: false,
            buffers_max: 2048,
            congestion: Congestion::DEFAULT,
            fencing: Fencing::DontCare,
            allow_two_primaries: false,
            after_split_brain: [AfterSplitBrain::Disconnect; 3],
            always_ask: false,
            role_conflict: RoleConflict::Disconnect,
        }
    }
}

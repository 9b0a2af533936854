//! Converts a resource's configuration into its runtime settings: the replica's settings in the replica's units, and
//! the engine's paths and addresses.
//!
//! Settings that are valid in the configuration but unsupported are refused here, with a message that names them.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::path::PathBuf;
use std::time::Duration;

use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{broadcast, watch};

use crate::config::{
    self, Address, Family, Fencing as ConfiguredFencing, MetaDisk, NetOptions, OnCongestion,
    OnIoError as ConfiguredOnIoError, OnNoData, Peer, PeerDeviceOptions, Quorum,
    ReplicationProtocol as ConfiguredProtocol, Resource, RrConflict, Volume,
};
use crate::control::status::events::HandlerCall;
use crate::engine::specification::LOCK_TIMEOUT;
use crate::engine::{
    BackingPaths, LinkTls, ManagerEvent, NbdLimits, NbdListen, NbdTls, PeerAddresses, ResourceSpec, ResyncOrder,
    UndoSpec,
};
use crate::io::descriptor::Descriptor;
use crate::io::interfaces;
use crate::io::tcp::StreamOptions;
use crate::metadata::layout::Placement;
use crate::model::ids::VolumeNumber;
use crate::replica::digests::{Digests, NamedHash};
use crate::replica::handler::Handler;
use crate::replica::settings::{
    self as replica_settings, Congestion, Fencing, OnIoError, PEERS_MAX, PeerSettings, ReadBalancing, ResyncAfter,
    ResyncSettings, RoleConflict, Settings, VERSION_MAX, VolumeSettings,
};
use crate::wire::auth::{DigestAlgorithm, Hash, HmacAlgorithm};
use crate::wire::packet::{AfterSplitBrain, ReplicationProtocol};

// The names that release 0.1.0 used.
#[doc(hidden)]
pub use self::{ManagerLink as Charge, ResourceContext as Surroundings};

/// The upper bound for `al-extents`, which must fit into the on-disk activity log. The replica limits it further.
const AL_EXTENTS_MAX: u32 = u16::MAX as u32;

/// The reason why a configured resource cannot be run.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    /// The resource has more peers than the protocol supports.
    #[error(
        "resource {resource} has {peers} peers ({names}), but this version supports {PEERS_MAX}; give the resource \
         two hosts"
    )]
    TooManyPeers {
        /// The resource name.
        resource: String,
        /// The number of peers.
        peers: usize,
        /// The peers' names.
        names: String,
    },
    /// An address is not a valid IP address.
    #[error("resource {resource}: {address:?} is not an IP address; write the address, not a name")]
    Address {
        /// The resource name.
        resource: String,
        /// The address as written in the configuration.
        address: String,
    },
    /// An address names a network interface that this machine does not have.
    #[error("resource {resource}: {address} names the interface {interface}, which this machine does not have")]
    Interface {
        /// The resource name.
        resource: String,
        /// The address as written in the configuration.
        address: String,
        /// The interface name, which follows the `%` in the address.
        interface: String,
    },
    /// An address uses an unsupported address family.
    #[error("resource {resource}: addresses of family {family} are not supported; use ipv4 or ipv6")]
    Family {
        /// The resource name.
        resource: String,
        /// The configured address family.
        family: Family,
    },
    /// An option names an unsupported algorithm.
    #[error("resource {resource}: {option} {name} is not supported; supported are {known}")]
    Algorithm {
        /// The resource name.
        resource: String,
        /// The option's name.
        option: &'static str,
        /// The configured algorithm.
        name: String,
        /// The supported algorithms.
        known: String,
    },
    /// `fencing resource-and-stonith` is combined with protocol A, which acknowledges writes before I/O can be frozen.
    #[error("resource {resource}: fencing resource-and-stonith only works with protocol B or C")]
    Stonith {
        /// The resource name.
        resource: String,
    },
    /// An `on-congestion` policy is set with protocol B or C. There every write waits for the peer, so a slow peer
    /// would stall them all.
    #[error("resource {resource}: on-congestion {policy} only works with protocol A")]
    Congestion {
        /// The resource name.
        resource: String,
        /// The configured `on-congestion` policy.
        policy: OnCongestion,
    },
    /// An option is incompatible with the cluster manager.
    #[error("resource {resource} is managed by the cluster, and {why}; set {wanted}")]
    Unmanageable {
        /// The resource name.
        resource: String,
        /// Why the option is incompatible.
        why: &'static str,
        /// The setting that the configuration must have instead.
        wanted: &'static str,
    },
    /// A safety option is set that shimai does not implement.
    #[error("resource {resource}: {option} {value} is not supported, and without it {danger}; set {option} {instead}")]
    Unkept {
        /// The resource name.
        resource: String,
        /// The option's name.
        option: &'static str,
        /// The configured value.
        value: &'static str,
        /// What could silently go wrong if the option were ignored.
        danger: &'static str,
        /// The supported value, and any recommended alternative.
        instead: &'static str,
    },
    /// Only one of two options that require each other is set.
    #[error("resource {resource}: {present} is set but {missing} is not; peer authentication needs both")]
    Incomplete {
        /// The resource name.
        resource: String,
        /// The option that is set.
        present: &'static str,
        /// The option that is missing.
        missing: &'static str,
    },
}

/// The daemon-level inputs, besides the configuration, that a resource needs in order to run.
#[derive(Clone, Debug)]
pub struct ResourceContext {
    /// The addresses on which to listen for NBD clients.
    pub nbd: Vec<NbdListen>,
    /// The TLS settings for NBD clients on TCP.
    pub nbd_tls: Option<NbdTls>,
    /// The NBD listening sockets passed in by socket activation.
    pub nbd_passed: Vec<Descriptor>,
    /// The resource limits for NBD clients.
    pub nbd_limits: NbdLimits,
    /// The TLS configuration for peers with `tls yes`.
    pub link_tls: Option<watch::Receiver<LinkTls>>,
    /// How long to poll before sleeping (`--busy-poll`).
    pub busy_poll: Duration,
    /// The path of the configuration file, which is passed to handlers.
    pub configuration: PathBuf,
    /// The daemon's run directory, for the tools that handlers call.
    pub run_dir: PathBuf,
    /// This node's name in the configuration.
    pub node: String,
    /// The directory for state that must survive a restart.
    pub state_dir: Option<PathBuf>,
    /// Bypass the page cache.
    pub direct: bool,
    /// The `resync-after` ordering, shared by all resources of the daemon.
    pub resync_order: ResyncOrder,
    /// The link to the cluster manager, if it manages the resource.
    pub manager: Option<ManagerLink>,
    /// The channel that reports handler calls to `events` clients.
    pub handler_calls: broadcast::Sender<HandlerCall>,
    /// The seed for all randomness in the replica state machine.
    pub seed: [u8; 32],
}

/// The link between a managed resource and the cluster manager.
#[derive(Clone, Debug)]
pub struct ManagerLink {
    /// The channel on which the resource sends events to the manager.
    pub words: UnboundedSender<ManagerEvent>,
    /// Whether grants control promotion. Otherwise DRBD's own rules do.
    pub has_grants: bool,
}

impl ManagerLink {
    /// Refuses options that would let two nodes write.
    fn validate(&self, settings: &Settings) -> Result<(), SettingsError> {
        let refuse = |why, wanted| Err(SettingsError::Unmanageable { resource: settings.name.clone(), why, wanted });
        if settings.peers.iter().any(|peer| peer.allow_two_primaries) {
            return refuse("the cluster allows only one writer", "allow-two-primaries no");
        }
        if !self.has_grants && settings.peers.iter().any(|peer| peer.fencing != Fencing::ResourceAndStonith) {
            let why = "this node could write alone while its kernel DRBD peer is promoted";
            return refuse(why, "fencing resource-and-stonith, with a handler fence-peer");
        }
        Ok(())
    }
}

/// Builds the specification that the engine needs to run the resource.
///
/// # Errors
/// The resource uses an unsupported setting.
pub fn specification(resource: &Resource, context: ResourceContext) -> Result<ResourceSpec, SettingsError> {
    require_two_copies(resource)?;
    resource.peers.iter().try_for_each(|peer| require_public_digests(resource, peer))?;
    extended_specification(resource, context)
}

/// As [`specification`], for a caller that also gives the engine the [`digests`].
pub(super) fn extended_specification(
    resource: &Resource,
    context: ResourceContext,
) -> Result<ResourceSpec, SettingsError> {
    let tool_environment = [
        ("SHIMAI_CONFIG", context.configuration.display().to_string()),
        ("SHIMAI_NODE", context.node),
        ("SHIMAI_RUN_DIR", context.run_dir.display().to_string()),
    ];
    let is_managed = context.manager.as_ref().is_some_and(|manager_link| manager_link.has_grants);
    let settings = Settings { is_managed, ..extended_settings(resource, context.seed)? };
    context.manager.iter().try_for_each(|manager_link| manager_link.validate(&settings))?;
    Ok(ResourceSpec {
        settings,
        peers: connections(resource)?,
        backing: resource.volumes.iter().map(backing_paths).collect(),
        nbd: context.nbd,
        nbd_tls: context.nbd_tls,
        nbd_passed: context.nbd_passed,
        nbd_limits: context.nbd_limits,
        link_tls: context.link_tls,
        busy_poll: context.busy_poll,
        configuration: context.configuration,
        tool_environment: tool_environment.map(|(name, value)| (name.to_owned(), value)).into(),
        direct: context.direct,
        resync_order: context.resync_order,
        manager: context.manager.map(|manager_link| manager_link.words),
        handler_calls: context.handler_calls,
        lock_patience: LOCK_TIMEOUT,
        undo: context.state_dir.clone().map(|state_directory| UndoSpec {
            state_directory,
            retention: resource.options.split_brain_undo_retention,
            reserve_bytes: resource.options.split_brain_undo_reserve,
        }),
        state_dir: context.state_dir,
    })
}

/// Builds the replica state machine's settings.
///
/// # Errors
/// The resource uses an unsupported setting.
pub fn settings(resource: &Resource, seed: [u8; 32]) -> Result<Settings, SettingsError> {
    require_two_copies(resource)?;
    resource.peers.iter().try_for_each(|peer| require_public_digests(resource, peer))?;
    extended_settings(resource, seed)
}

/// Refuses a multi-copy resource. A caller with only the settings would run it under the two-copy rules.
fn require_two_copies(resource: &Resource) -> Result<(), SettingsError> {
    if resource.peers.len() > PEERS_MAX {
        let names: Vec<&str> = resource.peers.iter().map(|peer| peer.name.as_str()).collect();
        return Err(SettingsError::TooManyPeers {
            resource: resource.name.clone(),
            peers: names.len(),
            names: names.join(", "),
        });
    }
    if !resource.peers.is_empty() && resource.options.quorum != Quorum::Off {
        return Err(SettingsError::Unkept {
            resource: resource.name.clone(),
            option: "quorum",
            value: "other than off",
            danger: "both nodes would keep writing when they lose their connection",
            instead: "off, and fencing resource-and-stonith with a handler fence-peer",
        });
    }
    Ok(())
}

/// As [`settings`], for a caller that also gives the machine the [`digests`], and chooses its rules.
pub(super) fn extended_settings(resource: &Resource, seed: [u8; 32]) -> Result<Settings, SettingsError> {
    Ok(Settings {
        name: resource.name.clone(),
        node_name: resource.me.name.clone(),
        node_id: resource.me.node_id,
        volumes: resource.volumes.iter().map(|volume| volume_settings(resource, volume)).collect(),
        peers: resource.peers.iter().map(|peer| extended_peer_settings(resource, peer)).collect::<Result<_, _>>()?,
        suspend_without_data: resource.options.on_no_data_accessible == OnNoData::SuspendIo,
        is_managed: false,
        handlers: handlers(resource),
        seed,
    })
}

/// Returns the command of each configured handler. Handlers that shimai never runs are skipped; `lint` reports them.
fn handlers(resource: &Resource) -> BTreeMap<Handler, String> {
    let handlers = resource.handlers.iter();
    handlers.filter_map(|(name, text)| Some((Handler::from_name(name)?, text.clone()))).collect()
}

fn volume_settings(resource: &Resource, volume: &Volume) -> VolumeSettings {
    let options = &volume.options;
    VolumeSettings {
        number: volume.number,
        minor: volume.minor,
        device_name: device_name(volume),
        backing_device: volume.disk.clone(),
        placement: placement(&volume.meta),
        size_sectors: options.size_sectors,
        al_extents: options.al_extents.min(AL_EXTENTS_MAX) as u16,
        on_io_error: match options.on_io_error {
            ConfiguredOnIoError::PassOn => OnIoError::PassOn,
            ConfiguredOnIoError::Detach => OnIoError::Detach,
            ConfiguredOnIoError::CallLocalIoError => OnIoError::CallHandler,
        },
        disk_flushes: options.disk_flushes,
        md_flushes: options.md_flushes,
        disk_timeout: options.disk_timeout,
        read_balancing: read_balancing(options.read_balancing),
        discard_granularity: match options.rs_discard_granularity {
            config::DiskOptions::AUTOMATIC_DISCARD => VolumeSettings::AUTOMATIC_DISCARD,
            bytes => bytes,
        },
        resync_after: options.resync_after.as_deref().and_then(resync_after),
        resync: resync_settings(resource, volume.number),
        split_brain_undo: resource.options.split_brain_undo,
    }
}

/// Parses a `resync-after` value: `RESOURCE/VOLUME`, `RESOURCE` for volume 0, or a minor number.
pub(super) fn resync_after(text: &str) -> Option<ResyncAfter> {
    if let Ok(minor) = text.parse() {
        return Some(ResyncAfter::Minor(minor));
    }
    let (name, number) = text.split_once('/').unwrap_or((text, "0"));
    Some(ResyncAfter::Volume(name.to_owned(), VolumeNumber(number.parse().ok()?)))
}

fn read_balancing(keyword: config::ReadBalancing) -> ReadBalancing {
    use config::ReadBalancing as Word;
    match keyword {
        Word::PreferLocal | Word::WhenCongestedRemote => ReadBalancing::PreferLocal,
        Word::PreferRemote => ReadBalancing::PreferRemote,
        Word::RoundRobin => ReadBalancing::RoundRobin,
        Word::LeastPending => ReadBalancing::LeastPending,
        Word::Striping32K => ReadBalancing::Striping(6),
        Word::Striping64K => ReadBalancing::Striping(7),
        Word::Striping128K => ReadBalancing::Striping(8),
        Word::Striping256K => ReadBalancing::Striping(9),
        Word::Striping512K => ReadBalancing::Striping(10),
        Word::Striping1M => ReadBalancing::Striping(11),
    }
}

/// The path of the volume's device, as status shows it.
fn device_name(volume: &Volume) -> String {
    match &volume.device_name {
        Some(name) => format!("/dev/{name}"),
        None => format!("/dev/drbd{}", volume.minor),
    }
}

/// Where the metadata of a volume is.
#[must_use]
pub fn placement(meta: &MetaDisk) -> Placement {
    match meta {
        MetaDisk::Internal => Placement::Internal,
        MetaDisk::Flexible(_) => Placement::FlexibleExternal,
        MetaDisk::Indexed(_, index) => Placement::Indexed(*index),
    }
}

/// Returns a volume's resync settings from the first peer's connection, also if there are several. Without a peer there is no resync, so the
/// defaults are used.
fn resync_settings(resource: &Resource, number: VolumeNumber) -> ResyncSettings {
    let volumes = resource.peers.first().map_or(&[][..], |peer| &peer.volumes);
    match volumes.iter().find(|volume| volume.number == number) {
        Some(volume) => resync_from(&volume.options),
        None => ResyncSettings::DEFAULT,
    }
}

fn resync_from(options: &PeerDeviceOptions) -> ResyncSettings {
    ResyncSettings {
        rate_kib: kib(options.resync_rate),
        plan_ahead: tenths(options.c_plan_ahead),
        delay_target: tenths(options.c_delay_target),
        fill_target: saturate_u32(options.c_fill_target_sectors),
        max_rate_kib: kib(options.c_max_rate),
        min_rate_kib: kib(options.c_min_rate),
    }
}

fn kib(bytes: u64) -> u32 {
    saturate_u32(bytes / 1024)
}

fn tenths(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis() / 100).unwrap_or(u32::MAX)
}

fn saturate_u32(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

/// Builds the settings of one peer connection.
///
/// # Errors
/// The connection uses an unsupported setting.
pub fn peer_settings(resource: &Resource, peer: &Peer) -> Result<PeerSettings, SettingsError> {
    require_public_digests(resource, peer)?;
    extended_peer_settings(resource, peer)
}

/// An algorithm that [`PeerSettings`] cannot name is left out here, and is in the [`digests`].
fn extended_peer_settings(resource: &Resource, peer: &Peer) -> Result<PeerSettings, SettingsError> {
    let net = &peer.net;
    let own_end = own_address(resource, peer)?;
    let peer_end = peer_address(resource, peer)?;
    if net.protocol == ConfiguredProtocol::A && net.fencing == ConfiguredFencing::ResourceAndStonith {
        return Err(SettingsError::Stonith { resource: resource.name.clone() });
    }
    if net.protocol != ConfiguredProtocol::A && net.on_congestion != OnCongestion::Block {
        return Err(SettingsError::Congestion { resource: resource.name.clone(), policy: net.on_congestion });
    }
    let Digests { authentication, integrity, csums } = peer_digests(resource, net)?;
    Ok(PeerSettings {
        name: peer.name.clone(),
        node_id: peer.node_id,
        address_is_lower: (own_end.ip(), own_end.port()) < (peer_end.ip(), peer_end.port()),
        protocol: match net.protocol {
            ConfiguredProtocol::A => ReplicationProtocol::A,
            ConfiguredProtocol::B => ReplicationProtocol::B,
            ConfiguredProtocol::C => ReplicationProtocol::C,
        },
        version_max: VERSION_MAX,
        authentication: authentication
            .and_then(|(hash, secret)| Some((HmacAlgorithm::from_name(hash.name())?, secret))),
        integrity: integrity.and_then(|named| DigestAlgorithm::from_name(&named.name)),
        verify_alg: net.verify_alg.clone().unwrap_or_default(),
        csums: csums.and_then(|named| DigestAlgorithm::from_name(&named.name)),
        csums_after_crash_only: net.csums_after_crash_only,
        use_rle: net.use_rle,
        timeout: net.timeout,
        ko_count: net.ko_count,
        ping_interval: net.ping_int,
        ping_timeout: net.ping_timeout,
        connect_interval: net.connect_int,
        epoch_writes_max: net.max_epoch_size,
        barrier_delay: net.barrier_delay,
        compresses_resync: net.resync_compression,
        buffers_max: net.max_buffers,
        congestion: Congestion {
            policy: match net.on_congestion {
                OnCongestion::Block => replica_settings::OnCongestion::Block,
                OnCongestion::PullAhead => replica_settings::OnCongestion::PullAhead,
                OnCongestion::Disconnect => replica_settings::OnCongestion::Disconnect,
            },
            fill_sectors: net.congestion_fill_sectors,
            extents: net.congestion_extents,
        },
        fencing: match net.fencing {
            ConfiguredFencing::DontCare => Fencing::DontCare,
            ConfiguredFencing::ResourceOnly => Fencing::ResourceOnly,
            ConfiguredFencing::ResourceAndStonith => Fencing::ResourceAndStonith,
        },
        allow_two_primaries: net.allow_two_primaries,
        after_split_brain: [
            after_split_brain(net.after_sb_0pri.as_str()),
            after_split_brain(net.after_sb_1pri.as_str()),
            after_split_brain(net.after_sb_2pri.as_str()),
        ],
        always_ask: net.always_asbp,
        role_conflict: role_conflict(net.rr_conflict),
    })
}

fn after_split_brain(keyword: &str) -> AfterSplitBrain {
    AfterSplitBrain::from_keyword(keyword).expect("every configuration keyword has a wire value")
}

fn role_conflict(keyword: RrConflict) -> RoleConflict {
    match keyword {
        // DRBD 9's `auto-discard` applies to crashed Primaries in a protocol version that shimai does not implement.
        RrConflict::Disconnect | RrConflict::AutoDiscard => RoleConflict::Disconnect,
        RrConflict::CallPriLost => RoleConflict::CallPriLost,
        RrConflict::Violently => RoleConflict::Violently,
        RrConflict::RetryConnect => RoleConflict::RetryConnect,
    }
}

/// The hash functions of each connection.
pub(super) fn digests(resource: &Resource) -> Result<Vec<Digests>, SettingsError> {
    resource.peers.iter().map(|peer| peer_digests(resource, &peer.net)).collect()
}

fn peer_digests(resource: &Resource, net: &NetOptions) -> Result<Digests, SettingsError> {
    Ok(Digests {
        authentication: authentication(resource, net)?,
        integrity: digest(resource, "data-integrity-alg", net.data_integrity_alg.as_deref())?,
        csums: digest(resource, "csums-alg", net.csums_alg.as_deref())?,
    })
}

/// Refuses an algorithm that [`PeerSettings`] cannot name. A caller with only the settings would run without it.
fn require_public_digests(resource: &Resource, peer: &Peer) -> Result<(), SettingsError> {
    let macs: Vec<_> = HmacAlgorithm::ALL.iter().map(|algorithm| algorithm.name()).collect();
    let digests: Vec<_> = DigestAlgorithm::ALL.iter().map(|algorithm| algorithm.name()).collect();
    for (option, name, known) in [
        ("cram-hmac-alg", &peer.net.cram_hmac_alg, &macs),
        ("data-integrity-alg", &peer.net.data_integrity_alg, &digests),
        ("csums-alg", &peer.net.csums_alg, &digests),
    ] {
        if let Some(name) = name.as_deref().filter(|name| !name.is_empty() && !known.contains(name)) {
            return Err(unknown_algorithm(resource, option, name, known.iter().copied()));
        }
    }
    Ok(())
}

fn authentication(resource: &Resource, net: &NetOptions) -> Result<Option<(Hash, Vec<u8>)>, SettingsError> {
    const ALGORITHM: &str = "cram-hmac-alg";
    const SECRET: &str = "shared-secret";
    let incomplete = |present, missing| SettingsError::Incomplete { resource: resource.name.clone(), present, missing };
    match (&net.cram_hmac_alg, &net.shared_secret) {
        // DRBD ignores a secret alone as well.
        (None, _) => Ok(None),
        (Some(_), None) => Err(incomplete(ALGORITHM, SECRET)),
        (Some(name), Some(secret)) => {
            let known = Hash::ALL.into_iter().filter(|hash| hash.is_cryptographic()).map(Hash::name);
            let found = Hash::from_name(name).filter(|hash| hash.is_cryptographic());
            let algorithm = found.ok_or_else(|| unknown_algorithm(resource, ALGORITHM, name, known))?;
            Ok(Some((algorithm, secret.clone().into_bytes())))
        }
    }
}

pub(super) fn digest(
    resource: &Resource,
    option: &'static str,
    name: Option<&str>,
) -> Result<Option<NamedHash>, SettingsError> {
    let Some(name) = name.filter(|name| !name.is_empty()) else { return Ok(None) };
    let known = Hash::ALL.into_iter().map(Hash::name);
    NamedHash::from_name(name).map(Some).ok_or_else(|| unknown_algorithm(resource, option, name, known))
}

fn unknown_algorithm(
    resource: &Resource,
    option: &'static str,
    name: &str,
    known: impl Iterator<Item = &'static str>,
) -> SettingsError {
    SettingsError::Algorithm {
        resource: resource.name.clone(),
        option,
        name: name.to_owned(),
        known: known.collect::<Vec<_>>().join(", "),
    }
}

/// Returns the addresses and socket options of the connection to each peer.
pub(super) fn connections(resource: &Resource) -> Result<Vec<PeerAddresses>, SettingsError> {
    let addresses = |peer: &Peer| {
        Ok(PeerAddresses {
            mine: own_address(resource, peer)?,
            peer: peer_address(resource, peer)?,
            stream: stream_options(&peer.net),
            tls_name: peer.net.tls.then(|| peer.name.clone()),
        })
    };
    resource.peers.iter().map(addresses).collect()
}

/// Returns the peer's socket address. A `%INTERFACE` in it names an interface of the peer, so the scope of the local
/// address is used instead.
fn peer_address(resource: &Resource, peer: &Peer) -> Result<SocketAddr, SettingsError> {
    let scope = match own_address(resource, peer)? {
        SocketAddr::V6(own) if own.scope_id() != 0 => own.scope_id(),
        _ => return socket_address(resource, &peer.address),
    };
    let host = peer.address.host.split('%').next().unwrap_or_default().to_owned();
    let mut address = socket_address(resource, &Address { host, ..peer.address.clone() })?;
    if let SocketAddr::V6(address) = &mut address {
        address.set_scope_id(scope);
    }
    Ok(address)
}

/// Our end of the connection. A link-local address without `%INTERFACE` means the one interface that has it.
fn own_address(resource: &Resource, peer: &Peer) -> Result<SocketAddr, SettingsError> {
    let mut address = socket_address(resource, &peer.my_address)?;
    if let SocketAddr::V6(address) = &mut address
        && address.ip().is_unicast_link_local()
        && address.scope_id() == 0
    {
        address.set_scope_id(interfaces::only_index_with(*address.ip()).unwrap_or(0));
    }
    Ok(address)
}

fn socket_address(resource: &Resource, address: &Address) -> Result<SocketAddr, SettingsError> {
    let resource = || resource.name.clone();
    match address.family {
        Family::Ipv4 | Family::Ipv6 => {}
        family => return Err(SettingsError::Family { resource: resource(), family }),
    }
    let wrong = || SettingsError::Address { resource: resource(), address: address.host.clone() };
    let Some((host, interface)) = address.host.split_once('%') else {
        let ip: IpAddr = address.ip().ok_or_else(wrong)?;
        // IPv6 sockets are IPv6-only here, so a mapped address (::ffff:10.0.0.1) is used as IPv4.
        return Ok(SocketAddr::new(ip.to_canonical(), address.port));
    };
    // A link-local address needs its interface's index as the scope id.
    let ip = host.parse().map_err(|_| wrong())?;
    let index = interfaces::index_of(interface).or_else(|error| interface.parse().map_err(|_| error));
    let scope = index.map_err(|_| SettingsError::Interface {
        resource: resource(),
        address: address.host.clone(),
        interface: interface.to_owned(),
    })?;
    Ok(SocketAddrV6::new(ip, address.port, 0, scope).into())
}

pub(super) fn stream_options(net: &NetOptions) -> StreamOptions {
    let size = |bytes: u64| usize::try_from(bytes).ok().filter(|&bytes| bytes > 0);
    StreamOptions {
        send_buffer: size(net.sndbuf_size),
        receive_buffer: size(net.rcvbuf_size),
        // DRBD's own pings detect a dead connection.
        ..StreamOptions::default()
    }
}

/// Where a volume's data and metadata are; `None` without a disk.
#[must_use]
pub fn backing_paths(volume: &Volume) -> Option<BackingPaths> {
    let data = PathBuf::from(volume.disk.as_ref()?);
    let metadata = match &volume.meta {
        MetaDisk::Internal => None,
        MetaDisk::Flexible(path) | MetaDisk::Indexed(path, _) => Some(PathBuf::from(path)),
    };
    let slot = match &volume.meta {
        MetaDisk::Indexed(_, slot) => Some(*slot),
        MetaDisk::Internal | MetaDisk::Flexible(_) => None,
    };
    Some(BackingPaths { data, metadata, slot })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, MemoryFiles};

    /// Returns the resource `data` of a sample configuration, resolved for node alpha.
    fn resource(net: &str, disk: &str, more: &str) -> Resource {
        let text = format!(
            "resource data {{
                net {{ {net} }}
                disk {{ {disk} }}
                volume 0 {{ device minor 3; disk /dev/vg/data; meta-disk internal; }}
                volume 1 {{ device /dev/drbd_logs minor 4; disk /dev/vg/logs; meta-disk /dev/vg/meta[2]; }}
                on alpha {{ node-id 0; address 10.0.0.1:7789; }}
                on bravo {{ node-id 1; address 10.0.0.2:7788; }}
                {more}
            }}"
        );
        let config = Config::load("t.res", &MemoryFiles::single("t.res", text)).unwrap_or_else(|e| panic!("{e:?}"));
        config.resolve("data", "alpha").unwrap()
    }

    fn error(resource: &Resource) -> String {
        settings(resource, [0; 32]).unwrap_err().to_string()
    }

    fn context() -> ResourceContext {
        ResourceContext {
            nbd: Vec::new(),
            nbd_tls: None,
            nbd_passed: Vec::new(),
            nbd_limits: NbdLimits::DEFAULT,
            link_tls: None,
            busy_poll: Duration::ZERO,
            configuration: "/etc/t.res".into(),
            run_dir: "/run/shimai".into(),
            node: "alpha".into(),
            state_dir: None,
            direct: true,
            resync_order: ResyncOrder::default(),
            manager: None,
            handler_calls: broadcast::Sender::new(1),
            seed: [7; 32],
        }
    }

    #[test]
    fn options_are_converted_to_the_replicas_units() {
        let disk =
            "resync-rate 33M; c-max-rate 700M; c-min-rate 4M; c-plan-ahead 15; c-fill-target 24k; c-delay-target 5;";
        let resource = resource("timeout 50; ping-timeout 7; connect-int 3; ping-int 4; sndbuf-size 1M;", disk, "");
        let settings = settings(&resource, [7; 32]).unwrap();
        let [first, second] = &settings.volumes[..] else { panic!("expected two volumes") };
        let expected = ResyncSettings {
            rate_kib: 33 << 10,
            plan_ahead: 15,
            delay_target: 5,
            fill_target: 48,
            max_rate_kib: 700 << 10,
            min_rate_kib: 4 << 10,
        };
        assert_eq!(first.resync, expected);
        assert_eq!((first.device_name.as_str(), second.device_name.as_str()), ("/dev/drbd3", "/dev/drbd_logs"));
        assert_eq!((first.placement, second.placement), (Placement::Internal, Placement::Indexed(2)));
        let peer = &settings.peers[0];
        let times = (peer.timeout, peer.ping_timeout, peer.connect_interval, peer.ping_interval);
        let milliseconds = [5000, 700, 3000, 4000].map(Duration::from_millis);
        assert_eq!(times, (milliseconds[0], milliseconds[1], milliseconds[2], milliseconds[3]));
        assert!(peer.address_is_lower, "the address decides before the port");
        let spec = specification(&resource, context()).unwrap();
        assert_eq!(spec.peers[0].stream.send_buffer, Some(1 << 20));
        let shared = spec.backing[1].as_ref().unwrap();
        assert_eq!((shared.metadata.clone(), shared.slot), (Some("/dev/vg/meta".into()), Some(2)));
        assert_eq!(spec.backing[0].as_ref().unwrap().slot, None);
        let found: Vec<String> = spec.tool_environment.iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(found, ["SHIMAI_CONFIG=/etc/t.res", "SHIMAI_NODE=alpha", "SHIMAI_RUN_DIR=/run/shimai"]);
    }

    #[test]
    fn a_configuration_without_options_means_the_defaults() {
        let settings = settings(&resource("", "", ""), [7; 32]).unwrap();
        let expected = VolumeSettings {
            minor: 3,
            device_name: "/dev/drbd3".into(),
            backing_device: Some("/dev/vg/data".into()),
            ..VolumeSettings::with_defaults(VolumeNumber(0))
        };
        assert_eq!(settings.volumes[0], expected);
        assert_eq!(settings.peers[0], PeerSettings::with_defaults("bravo", settings.peers[0].node_id));
    }

    #[test]
    fn unsupported_settings_are_refused_with_a_message() {
        let found = error(&resource("cram-hmac-alg whirlpool; shared-secret x;", "", ""));
        assert!(
            found.starts_with("resource data: cram-hmac-alg whirlpool is not supported; supported are md5, sha1"),
            "{found}"
        );
        let found = error(&resource("cram-hmac-alg sha1;", "", ""));
        assert_eq!(
            found,
            "resource data: cram-hmac-alg is set but shared-secret is not; peer authentication needs both"
        );
        let found = error(&resource("protocol A;", "fencing resource-and-stonith;", ""));
        assert_eq!(found, "resource data: fencing resource-and-stonith only works with protocol B or C");
        let found = error(&resource("on-congestion pull-ahead;", "", ""));
        assert_eq!(found, "resource data: on-congestion pull-ahead only works with protocol A");
        let mut three = resource("", "", "");
        let mut third = three.peers[0].clone();
        third.name = "charlie".into();
        three.peers.push(third);
        assert_eq!(
            error(&three),
            "resource data has 2 peers (bravo, charlie), but this version supports 1; give the resource two hosts"
        );
        let mut named = resource("", "", "");
        named.peers[0].address.host = "bravo.example".into();
        assert!(error(&named).contains("is not an IP address"));
        named.peers[0].address.host = "fe80::1%nowhere0".into();
        let expected = "resource data: fe80::1%nowhere0 names the interface nowhere0, which this machine does not have";
        assert_eq!(error(&named), expected);
    }

    #[test]
    fn link_local_peer_address_uses_the_local_interface() {
        let mut resource = resource("", "", "");
        resource.peers[0].my_address.host = "fe80::1%lo".into();
        resource.peers[0].address.host = "fe80::2%theirs0".into();
        let spec = specification(&resource, context()).unwrap();
        assert_eq!(spec.peers[0].mine.to_string(), "[fe80::1%1]:7789");
        assert_eq!(spec.peers[0].peer.to_string(), "[fe80::2%1]:7788");
    }

    #[test]
    fn every_policy_of_the_configuration_has_a_number_on_the_wire() {
        use crate::config::{AfterSb0Pri, AfterSb1Pri, AfterSb2Pri};
        for keyword in [AfterSb0Pri::WORDS, AfterSb1Pri::WORDS, AfterSb2Pri::WORDS].concat() {
            assert_eq!(after_split_brain(keyword).to_string(), keyword);
        }
    }

    #[test]
    fn strictest_fencing_policy_applies_and_handlers_are_passed_on() {
        let handlers = "handlers { fence-peer \"/bin/fence now\"; quorum-lost x; outdate-peer y; }";
        let fencing = |resource: &Resource| settings(resource, [0; 32]).unwrap().peers[0].fencing;
        let mut both = resource("", "fencing resource-only;", handlers);
        assert_eq!(fencing(&both), Fencing::ResourceOnly);
        assert_eq!(fencing(&resource("fencing resource-and-stonith;", "", "")), Fencing::ResourceAndStonith);
        both.handlers.insert("fence-peer".into(), "z".into());
        let expected = BTreeMap::from([(Handler::FencePeer, "z".to_owned())]);
        assert_eq!(settings(&both, [0; 32]).unwrap().handlers, expected);
        let mixed =
            "volume 2 { device minor 5; disk /dev/c; meta-disk internal; disk { fencing resource-and-stonith; } }";
        assert_eq!(fencing(&resource("", "fencing resource-only;", mixed)), Fencing::ResourceAndStonith);
    }

    #[test]
    fn quorum_option_is_refused_if_there_is_a_peer() {
        let mut unsafe_alone = resource("", "", "");
        unsafe_alone.options.quorum = Quorum::Majority;
        let message = settings(&unsafe_alone, [0; 32]).unwrap_err().to_string();
        assert!(message.contains("quorum") && message.contains("fence-peer"), "{message}");
        unsafe_alone.peers.clear();
        assert!(settings(&unsafe_alone, [0; 32]).is_ok(), "no other node has a vote");
    }

    #[test]
    fn authentication_needs_algorithm_and_secret() {
        let resource = resource("cram-hmac-alg sha256; shared-secret \"a b\"; data-integrity-alg crc32c;", "", "");
        let settings = settings(&resource, [0; 32]).unwrap();
        assert_eq!(settings.peers[0].authentication, Some((HmacAlgorithm::Sha256, b"a b".to_vec())));
        assert_eq!(settings.peers[0].integrity, Some(DigestAlgorithm::Crc32c));
    }
}

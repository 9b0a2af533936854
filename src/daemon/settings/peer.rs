//! Converts the options of a connection: its protocol, its policies and its hash functions.

use shimai_config::{
    Fencing as ConfiguredFencing, NetOptions, OnCongestion, Peer, ReplicationProtocol as ConfiguredProtocol, Resource,
    RrConflict,
};
use shimai_replica::digests::{Digests, NamedHash};
use shimai_replica::settings::{
    self as replica_settings, Congestion, Fencing, PeerSettings, RoleConflict, VERSION_MAX,
};
use shimai_wire::auth::Hash;
use shimai_wire::packet::{AfterSplitBrain, ReplicationProtocol};

use super::SettingsError;
use super::addresses::{advertised_address, peer_address};

/// Builds the settings of one peer connection.
///
/// # Errors
/// The connection uses an unsupported setting.
pub fn peer_settings(resource: &Resource, peer: &Peer) -> Result<PeerSettings, SettingsError> {
    let net = &peer.net;
    let own_end = advertised_address(resource, peer)?;
    let peer_end = peer_address(resource, peer)?;
    if net.protocol == ConfiguredProtocol::A && net.fencing == ConfiguredFencing::ResourceAndStonith {
        return Err(SettingsError::Stonith { resource: resource.name.clone() });
    }
    if net.protocol != ConfiguredProtocol::A && net.on_congestion != OnCongestion::Block {
        return Err(SettingsError::Congestion { resource: resource.name.clone(), policy: net.on_congestion });
    }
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
        digests: digests(resource, net)?,
        verify_alg: net.verify_alg.clone().unwrap_or_default(),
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

pub(super) fn after_split_brain(keyword: &str) -> AfterSplitBrain {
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

fn digests(resource: &Resource, net: &NetOptions) -> Result<Digests, SettingsError> {
    Ok(Digests {
        authentication: authentication(resource, net)?,
        integrity: digest(resource, "data-integrity-alg", net.data_integrity_alg.as_deref())?,
        csums: digest(resource, "csums-alg", net.csums_alg.as_deref())?,
    })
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

pub(crate) fn digest(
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

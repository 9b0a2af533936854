//! The sockets of an established connection, and the parameters negotiated on them.

use std::collections::BTreeSet;

use shimai_model::ids::SocketId;
use shimai_model::member::Incarnation;
use shimai_model::state::ConnectionState;
use shimai_model::time::Instant;
use shimai_wire::extension::EXTENSION_VERSION_MIN;
use shimai_wire::framing::{Features, PROTOCOL_BEFORE_AGREEMENT, PacketReader};
use shimai_wire::packet::Protocol;

use super::Failure;
use super::establish::Pair;
use super::keepalive::Keepalive;
use super::reader::DeferredWrite;
use super::sender::{INITIAL_PACKET_BYTES, SendQueue};
use super::traffic::Traffic;
use crate::index::ReadPieceKey;

/// The handshake phase: which packet is expected next on the data stream.
#[derive(Debug)]
pub(crate) enum Phase {
    Features,
    Challenge([u8; 64]),
    Response([u8; 64]),
    Protocol,
    /// The cluster handshake, used only between cluster members.
    Cluster,
    /// The handshake packets are done, and replication packets flow.
    Up,
}

/// An established connection: both sockets and the parameters negotiated on them.
#[derive(Debug)]
pub(crate) struct Link {
    pub(super) data: SocketId,
    pub(super) meta: SocketId,
    pub(super) data_reader: PacketReader,
    pub(super) meta_reader: PacketReader,
    pub(super) phase: Phase,
    pub(super) version: u32,
    pub(super) features: Features,
    resolves_conflicts: bool,
    pub(super) peer_protocol: Option<Protocol>,
    pub(super) incarnation: Option<Incarnation>,
    pub(super) keepalive: Keepalive,
    pub(super) queue: SendQueue,
    pub(super) traffic: Traffic,
    /// True while the data stream is not read.
    pub(super) is_throttled: bool,
    /// The read pieces requested from the peer, with the time of each request.
    pub(super) open_reads: BTreeSet<(Instant, ReadPieceKey)>,
    pub(super) deferred: Option<DeferredWrite>,
    is_peer_disconnecting: bool,
    /// True if the peer has agreed to outdate its disks on disconnect.
    pub(super) peer_is_outdated: bool,
    awaits_resolution: bool,
}

impl Link {
    pub(super) fn new(now: Instant, pair: Pair) -> Self {
        let initial_bytes = if pair.data_accepted { INITIAL_PACKET_BYTES } else { 0 };
        Self {
            traffic: Traffic::new(initial_bytes + pair.data_reader.buffered() as u64),
            data: pair.data,
            meta: pair.meta,
            data_reader: pair.data_reader,
            meta_reader: pair.meta_reader,
            phase: Phase::Features,
            version: PROTOCOL_BEFORE_AGREEMENT,
            features: Features::default(),
            resolves_conflicts: pair.resolves_conflicts,
            peer_protocol: None,
            incarnation: None,
            keepalive: Keepalive::new(now),
            queue: SendQueue::new(now, pair.data_accepted),
            is_throttled: false,
            open_reads: BTreeSet::new(),
            deferred: None,
            is_peer_disconnecting: false,
            peer_is_outdated: false,
            awaits_resolution: false,
        }
    }

    /// The data socket, which also identifies the link.
    pub(crate) fn data_socket(&self) -> SocketId {
        self.data
    }

    /// True once the handshake packets are done.
    #[inline]
    pub(crate) fn is_up(&self) -> bool {
        matches!(self.phase, Phase::Up)
    }

    /// True if the peer has authenticated and the local connection options have been sent.
    pub(crate) fn is_authenticated(&self) -> bool {
        matches!(self.phase, Phase::Protocol | Phase::Cluster | Phase::Up)
    }

    /// The negotiated protocol version.
    pub(crate) fn version(&self) -> u32 {
        self.version
    }

    /// True if both nodes support `feature`.
    pub(crate) fn has_feature(&self, feature: Features) -> bool {
        self.features.contains(feature)
    }

    /// True if the peer understands the packet that only shimai nodes exchange (`wire::extension`).
    pub(crate) fn has_extension(&self) -> bool {
        self.has_feature(Features::REPAIR) && self.version >= EXTENSION_VERSION_MIN
    }

    /// The resolve-conflicts flag: this node accepted the meta socket, and ties are decided against it.
    pub(crate) fn resolves_conflicts(&self) -> bool {
        self.resolves_conflicts
    }

    /// The peer's options as it sent them.
    pub(crate) fn peer_protocol(&self) -> Option<&Protocol> {
        self.peer_protocol.as_ref()
    }

    /// The incarnation of the peer's daemon, if it sent a cluster handshake.
    pub(crate) fn incarnation(&self) -> Option<Incarnation> {
        self.incarnation
    }
}

/// The end of a link.
impl Link {
    /// Records that the peer has announced a disconnect and will close the streams.
    pub(crate) fn note_peer_disconnecting(&mut self) {
        self.is_peer_disconnecting = true;
    }

    pub(crate) fn is_peer_disconnecting(&self) -> bool {
        self.is_peer_disconnecting
    }

    /// Records whether the peer has agreed to outdate its disks on disconnect.
    pub(crate) fn set_peer_outdated(&mut self, is_outdated: bool) {
        self.peer_is_outdated = is_outdated;
    }

    /// Records that a split brain was found, and that the peer must act on the local operator's decision by ending the
    /// connection.
    pub(crate) fn await_resolution(&mut self) {
        self.awaits_resolution = true;
    }

    pub(crate) fn awaits_resolution(&self) -> bool {
        self.awaits_resolution
    }

    /// The failure that a closed socket means, if it belongs to this link.
    pub(crate) fn on_closed(&self, socket: SocketId, reason: &str) -> Option<Failure> {
        if self.data != socket && self.meta != socket {
            return None;
        }
        let state =
            if self.is_peer_disconnecting { ConnectionState::TearDown } else { ConnectionState::NetworkFailure };
        let stream = if self.data == socket { "data" } else { "meta" };
        Some(Failure::Transient(state, format!("the {stream} connection ended: {reason}").into()))
    }
}

/// Lets tests set up a link that the scripted peer does not negotiate.
#[cfg(test)]
impl Link {
    pub(crate) fn set_version(&mut self, version: u32) {
        self.version = version;
    }

    pub(crate) fn set_features(&mut self, features: Features) {
        self.features = features;
    }

    pub(crate) fn set_resolves_conflicts(&mut self, flag: bool) {
        self.resolves_conflicts = flag;
    }

    pub(crate) fn is_throttled(&self) -> bool {
        self.is_throttled
    }
}

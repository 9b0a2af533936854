//! The sockets of a connection to a peer, and the parameters negotiated on them.

use std::collections::{BTreeSet, VecDeque};

use crate::model::ids::{SocketId, VolumeNumber};
use crate::model::member::Incarnation;
use crate::model::time::Instant;
use crate::replica::connection::establish::Establish;
use crate::replica::index::WriteKey;
use crate::wire::framing::{Features, PacketReader};
use crate::wire::packet::{Packet, Protocol};

/// The handshake phase: which packet is expected next on the data stream.
#[derive(Debug)]
pub(in crate::replica) enum Phase {
    Features,
    Challenge([u8; 64]),
    Response([u8; 64]),
    Protocol,
    /// The cluster handshake, used only between cluster members.
    Introduction,
    /// The handshake packets are done, and replication packets flow.
    Up,
}

impl Phase {
    /// True if the peer has authenticated and the local connection options have been sent.
    pub(in crate::replica) const fn is_authenticated(&self) -> bool {
        matches!(self, Self::Protocol | Self::Introduction | Self::Up)
    }
}

/// An established connection: both sockets and the parameters negotiated on them.
#[derive(Debug)]
pub(in crate::replica) struct Link {
    pub(in crate::replica) data: SocketId,
    pub(in crate::replica) meta: SocketId,
    pub(in crate::replica) data_reader: PacketReader,
    pub(in crate::replica) meta_reader: PacketReader,
    pub(in crate::replica) phase: Phase,
    pub(in crate::replica) version: u32,
    pub(in crate::replica) features: Features,
    /// The resolve-conflicts flag: this node accepted the meta socket, and ties are decided against it.
    pub(in crate::replica) resolve: bool,
    /// The peer's settings as it sent them.
    pub(in crate::replica) peer_protocol: Option<Protocol>,
    /// The incarnation of the peer's daemon, if it sent a cluster handshake.
    pub(in crate::replica) start: Option<Incarnation>,
    pub(in crate::replica) opened: Instant,
    pub(in crate::replica) last_received: Instant,
    pub(in crate::replica) ping_sent: Option<Instant>,
    /// The number of pings sent. Pings carry no number, but are acknowledged in order.
    pub(in crate::replica) pings: u64,
    pub(in crate::replica) pings_answered: u64,
    /// Total bytes queued on the data socket. `data_sent` counts those that it has accepted.
    pub(in crate::replica) data_queued: u64,
    pub(in crate::replica) data_sent: u64,
    /// Total bytes queued on the meta socket. `meta_sent` counts those that it has accepted.
    pub(in crate::replica) meta_queued: u64,
    pub(in crate::replica) meta_sent: u64,
    pub(in crate::replica) data_progress: Instant,
    pub(in crate::replica) throttled: bool,
    /// Replies that the socket has not accepted yet: the end offset in the stream and the size of each. `reply_bytes`
    /// is their sum.
    pub(in crate::replica) replies: VecDeque<(u64, u64)>,
    pub(in crate::replica) reply_bytes: u64,
    /// The read pieces requested from the peer, with the time of each request.
    pub(in crate::replica) reads_asked: BTreeSet<(Instant, usize)>,
    /// For protocol A: the value of `data_sent` at which each write counts as handed to the socket.
    pub(in crate::replica) handed: VecDeque<(u64, WriteKey)>,
    /// A write that overtook an earlier packet of the meta stream, with its arrival time. The data stream behind it
    /// waits too.
    pub(in crate::replica) early: Option<(Instant, VolumeNumber, Packet)>,
    /// True if the peer has announced a disconnect and will close the streams.
    pub(in crate::replica) leaving: bool,
    /// True if the peer has agreed to outdate its disks on disconnect.
    pub(in crate::replica) outdated: bool,
    /// True if a split brain was found and the peer must act on the local operator's decision by ending the connection.
    pub(in crate::replica) awaits_verdict: bool,
}

/// The socket-level state of the connection to a peer.
#[derive(Debug)]
pub(in crate::replica) enum Connection {
    /// Not connected and not trying to connect.
    Off,
    /// Dialling and accepting sockets.
    Establishing(Box<Establish>),
    /// Both sockets are up.
    Linked(Box<Link>),
}

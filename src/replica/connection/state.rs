//! The state of connections, as the resource, its volumes and its peers hold it.

use crate::model::time::Instant;
use crate::replica::settings::ResyncSettings;
use crate::wire::packet::Sizes;

/// The connection state that belongs to no single peer.
#[derive(Debug, Default)]
pub(in crate::replica) struct SharedConnectionState {
    /// Set after this Primary has disconnected from a peer with the data, and expects to reconnect soon.
    pub(in crate::replica) rejoin: Option<crate::replica::connection::rejoin::Rejoin>,
    pub(in crate::replica) nbd_port: crate::replica::connection::nbd_port::NbdPort,
}

/// How the earlier connections to a peer, and the attempts to connect, ended.
#[derive(Debug, Default)]
pub(in crate::replica) struct ConnectionAttempts {
    /// Why this node is StandAlone, or why the last connection attempt failed.
    pub(in crate::replica) reason: Option<String>,
    /// Why the last incoming connection was refused. If it came from the peer, the peer may have stopped trying since.
    pub(in crate::replica) last_refusal: Option<String>,
    /// Why the last connection ended. It is added to the reason of each failed attempt to connect again.
    pub(in crate::replica) last_loss: Option<String>,
    /// When data was last received on the previous connection.
    pub(in crate::replica) last_seen: Option<Instant>,
    /// True if either node has changed an option that the handshake compares, and no handshake has succeeded since.
    pub(in crate::replica) has_new_options: bool,
}

/// The parameters and sequence numbers exchanged with a peer for one volume.
#[derive(Debug)]
pub(in crate::replica) struct PeerVolumeConnection {
    pub(in crate::replica) sizes: Option<Sizes>,
    /// The resync controller parameters that the peer last sent.
    pub(in crate::replica) peer_resync_settings: Option<ResyncSettings>,
    /// The local disk's capacity in sectors, as last reported to the peer. 0 without a disk.
    pub(in crate::replica) sent_capacity: u64,
    /// The counter for the sequence numbers of outgoing packets.
    pub(in crate::replica) sequence: u32,
    /// The highest sequence number received from the peer.
    pub(in crate::replica) peer_sequence: u32,
    /// Largest request to send, bytes.
    pub(in crate::replica) max_request_bytes: u32,
}

impl PeerVolumeConnection {
    pub(in crate::replica) fn new() -> Self {
        Self {
            sizes: None,
            peer_resync_settings: None,
            sent_capacity: 0,
            sequence: 0,
            peer_sequence: 0,
            max_request_bytes: 4096,
        }
    }

    /// Resets the state that belongs to one connection.
    pub(in crate::replica) fn forget_connection(&mut self) {
        self.sizes = None;
        self.sent_capacity = 0;
        self.sequence = 0;
        self.peer_sequence = 0;
        self.max_request_bytes = 4096;
    }
}

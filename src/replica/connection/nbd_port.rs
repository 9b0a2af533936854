//! Compares the resource's NBD port with the peer's at each handshake.
//!
//! A client that fails over uses the same port on the other node, and must find the same volume there. The nodes compare offsets
//! from their first ports, because two daemons on one machine need different first ports.

use super::state::SharedConnectionState;
use crate::index::PeerIndex;

/// The offsets of both nodes. `None`: that node gives the resource no port of its own, or has not sent its offset.
#[derive(Debug, Default)]
pub(super) struct NbdPort {
    own: Option<u32>,
    /// The peer and its offset. It outlives the connection, since a failover begins with a lost connection.
    peer: Option<(PeerIndex, u32)>,
}

impl SharedConnectionState {
    /// Sets the offset that the handshake sends.
    pub(crate) fn set_own_nbd_port(&mut self, offset: Option<u32>) {
        self.nbd_port.own = offset;
    }

    /// Forgets the peer's offset at the start of a handshake, and returns the one to send.
    pub(crate) fn begin_nbd_port_exchange(&mut self) -> Option<u32> {
        self.nbd_port.peer = None;
        self.nbd_port.own
    }

    /// Stores the offset that the peer sent.
    pub(crate) fn on_peer_nbd_port(&mut self, peer: PeerIndex, offset: u32) {
        self.nbd_port.peer = Some((peer, offset));
    }

    /// Describes the ports, if the nodes serve this resource on different ones.
    pub(crate) fn nbd_port_mismatch<'a>(&self, name_of: impl FnOnce(PeerIndex) -> &'a str) -> Option<String> {
        let (own, (peer, theirs)) = self.nbd_port.own.zip(self.nbd_port.peer).filter(|(own, peer)| *own != peer.1)?;
        let name = name_of(peer);
        Some(format!(
            "the NBD port has offset {own} here and {theirs} on {name}; after a failover, a client can reach another volume"
        ))
    }
}

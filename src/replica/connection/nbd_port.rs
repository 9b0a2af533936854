//! Compares the resource's NBD port with the peer's at each handshake.
//!
//! A client that fails over uses the same port on the other node, and must find the same volume there. The nodes compare offsets
//! from their first ports, because two daemons on one machine need different first ports.

use crate::replica::Resource;
use crate::replica::action::LogLevel;
use crate::replica::admin::why::Explanation;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::wire::extension::Extension;

/// The offsets of both nodes. `None`: that node gives the resource no port of its own, or has not sent its offset.
#[derive(Debug, Default)]
pub(in crate::replica) struct NbdPort {
    own: Option<u32>,
    /// The peer and its offset. It outlives the connection, since a failover begins with a lost connection.
    peer: Option<(PeerIndex, u32)>,
}

impl Resource {
    /// Sets the offset that the handshake sends. Call it before the first event.
    pub(crate) fn set_nbd_port_offset(&mut self, offset: Option<u32>) {
        self.connection.nbd_port.own = offset;
    }

    pub(in crate::replica) fn send_nbd_port_offset(&mut self, peer: PeerIndex) {
        self.connection.nbd_port.peer = None;
        if let Some(offset) =
            self.connection.nbd_port.own.filter(|_| self.has_extension(peer) && !self.volumes.is_empty())
        {
            self.send_extension(VolumeIndex::FIRST, peer, &Extension::NbdPortOffset(offset));
        }
    }

    pub(in crate::replica) fn on_nbd_port_offset(&mut self, peer: PeerIndex, offset: u32) {
        self.connection.nbd_port.peer = Some((peer, offset));
        if let Some(Explanation { fact, .. }) = self.nbd_port_mismatch() {
            self.log(LogLevel::Error, fact);
        }
    }

    /// The warning if the nodes serve this resource on different ports.
    pub(in crate::replica) fn nbd_port_mismatch(&self) -> Option<Explanation> {
        let (own, (peer, theirs)) =
            self.connection.nbd_port.own.zip(self.connection.nbd_port.peer).filter(|(own, peer)| *own != peer.1)?;
        let name = &self.peers[peer].settings.name;
        Some(Explanation {
            fact: format!(
                "the NBD port has offset {own} here and {theirs} on {name}; after a failover, a client can reach another volume"
            ),
            rule: "a port that has been served is never reassigned automatically".into(),
            command: Some(
                "shimai shutdown    (on one node; then copy nbd-ports.json from the other node's state directory and start \
                 shimaid again, or use --nbd-shared-listen)"
                    .into(),
            ),
        })
    }
}

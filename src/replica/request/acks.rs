//! Matches the peer's acknowledgements to the application writes that they name.

use shimai_model::state::ConnectionState;
use shimai_wire::packet::BlockAck;

use super::{Local, Net};
use crate::Resource;
use crate::index::{PeerIndex, VolumeIndex, WriteKey};

impl Resource {
    /// Handles the peer's positive or negative acknowledgement of a local write.
    pub(crate) fn on_write_ack(&mut self, volume: VolumeIndex, peer: PeerIndex, ack: &BlockAck, net: Net) {
        if let Some(write) = self.acknowledged_write(volume, peer, ack) {
            self.on_peer_result(write, peer, net);
            self.requests.retire(&self.rules, &mut self.volumes, &self.peers, write);
        }
    }

    /// Handles the ack of an application write during a resync, which also makes its blocks in sync.
    pub(crate) fn on_resync_write_ack(&mut self, volume: VolumeIndex, peer: PeerIndex, ack: &BlockAck) {
        if let Some(write) = self.acknowledged_write(volume, peer, ack) {
            let range = self.requests.writes[write].range;
            match self.requests.writes[write].local {
                _ if self.view(volume, peer).conn == ConnectionState::Ahead => self.announce_again(volume, peer, range),
                Local::Done => self.clear_bits(volume, peer, range),
                // Clear the bits once the local write is done too.
                Local::Running => self.requests.writes[write].in_sync_with = Some(peer),
                _ => {}
            }
            self.on_peer_result(write, peer, Net::Written);
            self.requests.retire(&self.rules, &mut self.volumes, &self.peers, write);
        }
    }

    /// The write that an acknowledgement names. Ends the connection if there is none.
    pub(crate) fn acknowledged_write(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        ack: &BlockAck,
    ) -> Option<WriteKey> {
        let key = WriteKey(usize::try_from(ack.block_id.to_u64()).unwrap_or(usize::MAX));
        let found =
            self.requests.writes.get(key).filter(|write| {
                write.volume == volume && write.range.start == ack.sector && write.epoch[peer].is_some()
            });
        if found.is_none() {
            let reason = format!("failed to find request {:#x}, sector {}", ack.block_id.to_u64(), ack.sector);
            self.lose_connection(peer, ConnectionState::ProtocolError, reason);
            return None;
        }
        Some(key)
    }
}

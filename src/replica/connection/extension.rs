//! Dispatches the packet that only shimai nodes exchange (`wire::extension`).

use crate::model::ids::VolumeNumber;
use crate::model::state::ConnectionState;
use crate::replica::Resource;
use crate::replica::index::PeerIndex;
use crate::wire::extension::{EXTENSION_VERSION_MIN, Extension};
use crate::wire::framing::Features;

/// Unsent replies above which a peer that keeps asking is disconnected. Far more than reads and a resync can queue.
const UNSENT_REPLY_BYTES_MAX: u64 = 256 << 20;

impl Resource {
    /// Whether the peer understands the packet.
    pub(in crate::replica) fn has_extension(&self, peer: PeerIndex) -> bool {
        self.has_feature(peer, Features::REPAIR) && self.version(peer) >= EXTENSION_VERSION_MIN
    }

    /// Handles the packet whose body the data stream's reader has just retained.
    pub(in crate::replica) fn on_extension(&mut self, peer: PeerIndex, number: VolumeNumber) {
        let is_agreed = self.has_extension(peer);
        let Some(link) = self.peers[peer].link_mut() else { return };
        let Some(body) = link.data_reader.take_extension().filter(|_| is_agreed) else { return };
        let is_flooded = link.reply_bytes > UNSENT_REPLY_BYTES_MAX;
        let Some(volume) = self.volumes.position(|volume| volume.settings.number == number) else { return };
        let reason = match Extension::decode(body) {
            Some(Extension::Record(theirs)) => return self.on_record_message(volume, peer, theirs),
            Some(Extension::NbdPortOffset(offset)) => return self.on_nbd_port_offset(peer, offset),
            Some(Extension::Repair(id, step)) if !is_flooded => return self.on_repair_step(volume, peer, id, step),
            Some(Extension::Repair(..)) => "the peer sends repair requests and does not read the replies",
            None => "received a malformed disk record or repair packet",
        };
        self.lose_connection(peer, ConnectionState::ProtocolError, reason);
    }
}

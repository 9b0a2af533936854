//! Sends and dispatches the packet that only shimai nodes exchange (`wire::extension`).

use bytes::Bytes;

use super::link::Connection;
use crate::model::ids::VolumeNumber;
use crate::model::state::ConnectionState;
use crate::replica::Resource;
use crate::replica::action::Action;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::wire::extension::{EXTENSION_VERSION_MIN, Extension};
use crate::wire::framing::Features;

/// Unsent replies above which a peer that keeps asking is disconnected. Far more than reads and a resync can queue.
const UNSENT_REPLY_BYTES_MAX: u64 = 256 << 20;

impl Resource {
    /// Whether the peer understands the packet.
    pub(in crate::replica) fn has_extension(&self, peer: PeerIndex) -> bool {
        self.has_feature(peer, Features::REPAIR) && self.version(peer) >= EXTENSION_VERSION_MIN
    }

    pub(in crate::replica) fn send_extension(&mut self, volume: VolumeIndex, peer: PeerIndex, message: &Extension) {
        let Connection::Linked(link) = &mut self.peers[peer].connection else { return };
        let payload = message.encode(link.version, self.volumes[volume].settings.number, &mut self.out.heads);
        let head = self.out.heads.split().freeze();
        if link.data_queued == link.data_sent {
            link.data_progress = self.out.now;
        }
        let bytes = (head.len() + payload.as_ref().map_or(0, Bytes::len)) as u64;
        link.data_queued += bytes;
        if matches!(message, Extension::Repair(..)) {
            link.replies.push_back((link.data_queued, bytes));
            link.reply_bytes += bytes;
        }
        self.out.actions.push(Action::Send { socket: link.data, head, payload });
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

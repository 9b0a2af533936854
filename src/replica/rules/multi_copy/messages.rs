//! Decides which packets a multi-copy connection accepts, and routes its own messages.
//!
//! Invariant: a node accepts writes and reads only from the Primary of a session that it has accepted.

use super::remote_reads::is_remote_read;
use crate::metadata::layout::DEVICE_BYTES_MAX;
use crate::model::state::ConnectionState;
use crate::model::units::SECTOR_BYTES;
use crate::replica::Resource;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::replica::node_set::NodeSet;
use crate::wire::copy_message::CopyMessage;
use crate::wire::packet::{BlockId, Packet};

/// A message that the state of the session does not allow, or that has an invalid value. It closes the connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unexpected;

/// Fails with [`Unexpected`] unless the condition holds.
pub(super) fn expect_that(condition: bool) -> Result<(), Unexpected> {
    if condition { Ok(()) } else { Err(Unexpected) }
}

impl Resource {
    pub(in crate::replica) fn on_copy_message(&mut self, volume: VolumeIndex, peer: PeerIndex, message: CopyMessage) {
        let name = message.name();
        if !matches!(message, CopyMessage::Retire { .. } | CopyMessage::LogExtents { .. }) {
            self.note_copy_change();
        }
        if !self.has_multi_copy_link(peer) || self.route_copy_message(volume, peer, message).is_err() {
            self.refuse_named_packet(peer, name);
        }
    }

    fn route_copy_message(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        message: CopyMessage,
    ) -> Result<(), Unexpected> {
        use CopyMessage as M;
        match message {
            M::Status(status) if status.sectors > DEVICE_BYTES_MAX / SECTOR_BYTES => return Err(Unexpected),
            M::Status(status) => self.on_status(volume, peer, status),
            M::BeginSession(terms) => self.on_begin_session(volume, peer, terms)?,
            M::Accepted => self.on_session_accepted(volume, peer)?,
            M::Synced => self.on_synced(volume, peer)?,
            M::Grown { sectors, capacity } => self.on_grown(volume, peer, sectors, capacity),
            M::Digests { id, digests } => self.on_digests(volume, self.node_of(peer), id, digests),
            _ if !self.is_copy_of(volume, peer) => return Err(Unexpected),
            M::Retire { count, lacking } => self.on_retire(volume, count, NodeSet(lacking))?,
            M::LogExtents { extents } => self.on_log_extents(volume, extents),
            M::ClearBits { node, ranges } => self.on_clear_bits(volume, node, &ranges),
            M::Generation { generation, copies } => self.on_generation(volume, generation, NodeSet(copies))?,
            M::RequestBitmap { node, blocks } => self.on_bitmap_request(volume, peer, node, blocks)?,
            M::Grow { sectors } => self.on_grow(volume, sectors)?,
            M::DigestRequest { id, blocks } => self.on_digest_request(volume, peer, id, blocks)?,
        }
        Ok(())
    }

    /// Handles or refuses a data stream packet of a volume. Returns false if the code for pairs must handle it.
    pub(in crate::replica) fn intercept_data_packet(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        packet: &Packet,
    ) -> bool {
        use Packet as P;
        let result = match packet {
            P::Data(_) | P::Trim(_) | P::Zeroes(_) | P::DataRequest(_) if self.is_copy_of(volume, peer) => {
                return false;
            }
            P::DataReply(reply) if is_remote_read(reply.block_id) => self.on_remote_data(peer, reply),
            // Each of these must match a request or a running resync.
            P::DataReply(_) | P::ResyncDataRequest(_) | P::ThinResyncRequest(_) => return false,
            P::ResyncDataReply(_) | P::ResyncDeallocated { .. } => return false,
            P::Bitmap(_) | P::CompressedBitmap(_) => self.on_bitmap_piece(volume, peer, packet),
            _ => Err(Unexpected),
        };
        result.unwrap_or_else(|Unexpected| self.refuse_packet(peer, packet));
        true
    }

    /// Like `intercept_data_packet`, for the meta stream.
    pub(in crate::replica) fn intercept_meta_packet(&mut self, peer: PeerIndex, packet: &Packet) -> bool {
        match packet {
            Packet::WriteAck(_) | Packet::NegResyncDataReply(_) => return false,
            Packet::ResyncWriteAck(ack) if ack.block_id == BlockId::RESYNC => return false,
            Packet::NegAck(_) => self.abort_session(peer, "its disk has failed a write"),
            // The reads are repeated on the next source.
            Packet::NegDataReply(_) if self.source_peer() == Some(peer) && self.next_source().is_some() => {
                self.abort_session(peer, "its disk has failed a read");
            }
            Packet::NegDataReply(ack) if is_remote_read(ack.block_id) => self.on_remote_refusal(peer, ack.block_id),
            Packet::NegDataReply(_) => return false,
            _ => self.refuse_packet(peer, packet),
        }
        true
    }

    /// Closes the connection because of a packet that the multi-copy rules do not allow now.
    pub(in crate::replica) fn refuse_packet(&mut self, peer: PeerIndex, packet: &Packet) {
        self.refuse_named_packet(peer, &self.packet_name(peer, packet));
    }

    fn refuse_named_packet(&mut self, peer: PeerIndex, name: &str) {
        self.lose_connection(
            peer,
            ConnectionState::ProtocolError,
            format!("received an unexpected or invalid {name} packet"),
        );
    }
}

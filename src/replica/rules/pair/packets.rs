//! The packets of a volume that a pair accepts.

use shimai_model::state::ConnectionState;
use shimai_wire::packet::{BlockId, Packet, UuidFlags};

use crate::Resource;
use crate::index::{PeerIndex, VolumeIndex};
use crate::receiver::read_queue::QueuedRead;
use crate::request::Net;
use crate::resync::{EmptyReply, Wanted};
use crate::rules::packet_groups::{connection_packet, data_packet, meta_packet};

impl Resource {
    pub(crate) fn on_pair_data_packet(&mut self, volume: VolumeIndex, peer: PeerIndex, packet: Packet) {
        match packet {
            Packet::Data(data) => self.on_data(volume, peer, data),
            Packet::Trim(trim) => self.on_zeroes(volume, peer, &trim, true),
            Packet::Zeroes(zeroes) => self.on_zeroes(volume, peer, &zeroes, false),
            Packet::WriteSame(pattern) => self.on_write_same(volume, peer, &pattern),
            Packet::DataRequest(request) => self.queue_peer_read(volume, peer, QueuedRead::Data(request)),
            Packet::DataReply(reply) => self.on_data_reply(volume, peer, reply),
            Packet::ResyncDataRequest(request) => {
                self.queue_peer_read(volume, peer, QueuedRead::Resync { request, wanted: Wanted::Data });
            }
            Packet::ThinResyncRequest(request) => {
                self.queue_peer_read(volume, peer, QueuedRead::Resync { request, wanted: Wanted::Thin });
            }
            Packet::ChecksumResyncRequest { request, digest } => {
                let wanted = Wanted::UnlessChecksum(digest);
                self.queue_peer_read(volume, peer, QueuedRead::Resync { request, wanted });
            }
            Packet::OnlineVerifyRequest(request) => self.queue_peer_read(volume, peer, QueuedRead::Verify(request)),
            Packet::OnlineVerifyReply { request, digest } => self.on_verify_reply(volume, peer, request, digest),
            Packet::ResyncDataReply(reply) => self.on_resync_data(volume, peer, reply),
            Packet::ResyncDeallocated { sector, bytes } => {
                self.on_resync_reply(volume, peer, EmptyReply::Deallocated, sector, bytes)
            }
            Packet::OutOfSync { sector, bytes } => self.on_out_of_sync(volume, peer, sector, bytes),
            Packet::Bitmap(_) | Packet::CompressedBitmap(_) => self.on_bitmap(volume, peer, &packet),
            Packet::SyncParam(parameters) => self.on_sync_parameters(volume, peer, &parameters),
            Packet::Sizes(sizes) => self.on_sizes(volume, peer, &sizes),
            Packet::Uuids(uuids) if uuids.flags.contains(UuidFlags::DETACHED) && self.exchanges_last_disk(peer) => {
                self.volumes[volume].on_last_disk(&mut self.peers[peer].volumes[volume], &uuids);
            }
            Packet::Uuids(uuids) => self.on_uuids(volume, peer, uuids),
            Packet::Divergence(divergence) => self.on_divergence(volume, peer, divergence),
            Packet::Checkpoint(word) => self.on_checkpoint_message(volume, peer, word),
            Packet::State(word) => self.on_state(volume, peer, word),
            Packet::SyncUuid(id) => self.on_sync_uuid(volume, peer, id),
            Packet::StateChangeRequest(change) => self.on_change_request(volume, peer, change),
            connection_packet!() | meta_packet!() => {
                let reason = format!("Unexpected data packet {}", self.peers[peer].packet_name(&packet));
                self.lose_connection(peer, ConnectionState::ProtocolError, reason);
            }
        }
    }

    pub(crate) fn on_pair_meta_packet(&mut self, volume: VolumeIndex, peer: PeerIndex, packet: Packet) {
        if let Some(sequence) = packet.block_ack().map(|ack| ack.sequence) {
            self.peers[peer].volumes[volume].note_sequence(sequence);
        }
        let two = self.constraints(volume).allow_two_primaries;
        match packet {
            Packet::Superseded(ack) if two => self.on_superseded(volume, peer, &ack),
            Packet::RetryWrite(ack) if two => self.on_retry(volume, peer, &ack),
            Packet::RecvAck(ack) => self.on_write_ack(volume, peer, &ack, Net::Accepted),
            Packet::WriteAck(ack) => self.on_write_ack(volume, peer, &ack, Net::Written),
            Packet::NegAck(ack) if ack.block_id == BlockId::RESYNC => self.on_resync_ack(volume, peer, &ack, false),
            Packet::NegAck(_)
                if self.has_no_bits_left(volume, peer)
                    || self.peers[peer].target_may_be_equal(self.view(volume, peer), &self.volumes[volume], volume) =>
            {
                // The peer's superblock may claim data as good as this node's, and it may or may not adopt a generation
                // started now.
                let reason = "it fails a write at the beginning or the end of its resync";
                self.lose_connection(peer, ConnectionState::NetworkFailure, reason);
            }
            Packet::NegAck(ack) => self.on_write_ack(volume, peer, &ack, Net::Refused),
            Packet::ResyncWriteAck(ack) if ack.block_id == BlockId::RESYNC => {
                self.on_resync_ack(volume, peer, &ack, true);
            }
            Packet::ResyncWriteAck(ack) => self.on_resync_write_ack(volume, peer, &ack),
            Packet::NegDataReply(ack) => self.on_data_refused(volume, peer, &ack),
            Packet::NegResyncDataReply(ack) if self.peers[peer].volumes[volume].verify.is_source() => {
                self.on_verify_refused(volume, peer, ack.sector, ack.bytes);
            }
            Packet::NegResyncDataReply(ack) => {
                self.on_resync_reply(volume, peer, EmptyReply::Failed, ack.sector, ack.bytes);
            }
            Packet::ResyncCancel(ack) => {
                self.on_resync_reply(volume, peer, EmptyReply::Cancelled, ack.sector, ack.bytes)
            }
            Packet::ResyncIsInSync(ack) => {
                self.on_resync_reply(volume, peer, EmptyReply::InSync, ack.sector, ack.bytes)
            }
            Packet::OnlineVerifyResult(ack) => self.on_verify_result(volume, peer, &ack),
            Packet::StateChangeReply(code) => self.on_change_reply(peer, code),
            Packet::Superseded(_) | Packet::RetryWrite(_) | connection_packet!() | data_packet!() => {
                let reason = format!("Unexpected meta packet {}", self.peers[peer].packet_name(&packet));
                self.lose_connection(peer, ConnectionState::ProtocolError, reason);
            }
        }
    }
}

//! Dispatches each packet from the peer to its handler.

use crate::model::ids::VolumeNumber;
use crate::model::state::ConnectionState;
use crate::replica::Resource;
use crate::replica::action::LogLevel;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::replica::receiver::read_queue::QueuedRead;
use crate::replica::request::Net;
use crate::replica::resync::{EmptyReply, Wanted};
use crate::wire::extension::{EXTENSION, Extension};
use crate::wire::framing::Stream;
use crate::wire::packet::{BlockId, Packet, UuidFlags};

impl Resource {
    pub(in crate::replica) fn on_packet(
        &mut self,
        peer: PeerIndex,
        stream: Stream,
        number: VolumeNumber,
        packet: Packet,
    ) {
        if matches!(packet, Packet::InitialData | Packet::InitialMeta) {
            return;
        }
        match stream {
            Stream::Meta => self.on_meta_packet(peer, number, packet),
            Stream::Data => {
                let up = self.peers[peer].link().is_some_and(|link| link.is_up());
                if up { self.on_data_packet(peer, number, packet) } else { self.on_handshake_packet(peer, packet) }
            }
        }
    }

    fn volume_of(&self, number: VolumeNumber) -> Option<VolumeIndex> {
        self.volumes.position(|volume| volume.settings.number == number)
    }

    fn on_data_packet(&mut self, peer: PeerIndex, number: VolumeNumber, packet: Packet) {
        match packet {
            Packet::Barrier(barrier) => return self.on_barrier(peer, barrier),
            Packet::Ignored(EXTENSION) => return self.on_extension(peer, number),
            Packet::UnplugRemote | Packet::DelayProbe | Packet::Ignored(_) => return,
            Packet::ProtocolUpdate(theirs) => return self.peers[peer].connection.on_protocol_update(theirs),
            Packet::Introduction(theirs) => {
                self.on_cluster_handshake(peer, Some(&theirs));
                return;
            }
            Packet::ConnectionStateChangeRequest(_) if self.is_multi_copy() => {
                return self.refuse_packet(peer, &packet);
            }
            Packet::ConnectionStateChangeRequest(change) => return self.on_connection_change_request(peer, change),
            _ => {}
        }
        let Some(volume) = self.volume_of(number) else {
            return self.on_unknown_volume(peer, number, &packet);
        };
        if !(self.is_multi_copy() && self.intercept_data_packet(volume, peer, &packet)) {
            self.on_volume_packet(volume, peer, packet);
        }
    }

    fn on_unknown_volume(&mut self, peer: PeerIndex, number: VolumeNumber, packet: &Packet) {
        let name = self.packet_name(peer, packet);
        let message = format!("{name} packet received for volume {number}, which is not configured locally");
        let harmless = matches!(
            packet,
            Packet::SyncParam(_) | Packet::Sizes(_) | Packet::Uuids(_) | Packet::Divergence(_) | Packet::State(_)
        );
        if harmless {
            self.log(LogLevel::Warn, message);
        } else {
            self.lose_connection(peer, ConnectionState::ProtocolError, message);
        }
    }

    pub(in crate::replica) fn packet_name(&self, peer: PeerIndex, packet: &Packet) -> String {
        packet.command(self.version(peer)).map_or_else(|| "unknown".to_owned(), |command| command.to_string())
    }

    fn on_volume_packet(&mut self, volume: VolumeIndex, peer: PeerIndex, packet: Packet) {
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
                self.on_last_disk(volume, peer, &uuids);
            }
            Packet::Uuids(uuids) => self.on_uuids(volume, peer, uuids),
            Packet::Divergence(divergence) => self.on_divergence(volume, peer, divergence),
            Packet::Checkpoint(word) => self.on_checkpoint_message(volume, peer, word),
            Packet::State(word) => self.on_state(volume, peer, word),
            Packet::SyncUuid(id) => self.on_sync_uuid(volume, peer, id),
            Packet::StateChangeRequest(change) => self.on_change_request(volume, peer, change),
            other => {
                let reason = format!("Unexpected data packet {}", self.packet_name(peer, &other));
                self.lose_connection(peer, ConnectionState::ProtocolError, reason);
            }
        }
    }

    fn on_meta_packet(&mut self, peer: PeerIndex, number: VolumeNumber, packet: Packet) {
        match packet {
            Packet::Ping => return self.send_connection(peer, Stream::Meta, &Packet::PingAck),
            Packet::PingAck => return self.on_ping_ack(peer),
            Packet::BarrierAck { barrier, writes } => return self.on_barrier_ack(peer, barrier, writes),
            Packet::ConnectionStateChangeReply(_) if self.is_multi_copy() => return self.refuse_packet(peer, &packet),
            Packet::ConnectionStateChangeReply(code) => return self.on_change_reply(peer, code),
            Packet::DelayProbe | Packet::Ignored(_) => return,
            _ => {}
        }
        let Some(volume) = self.volume_of(number) else {
            return self.on_unknown_volume(peer, number, &packet);
        };
        if self.is_multi_copy() && self.intercept_meta_packet(peer, &packet) {
            return;
        }
        if let Some(sequence) = packet.block_ack().map(|ack| ack.sequence) {
            self.note_sequence(volume, peer, sequence);
        }
        let two = self.constraints(volume).allow_two_primaries;
        match packet {
            Packet::Superseded(ack) if two => self.on_superseded(volume, peer, &ack),
            Packet::RetryWrite(ack) if two => self.on_retry(volume, peer, &ack),
            Packet::RecvAck(ack) => self.on_write_ack(volume, peer, &ack, Net::Accepted),
            Packet::WriteAck(ack) => self.on_write_ack(volume, peer, &ack, Net::Written),
            Packet::NegAck(ack) if ack.block_id == BlockId::RESYNC => self.on_resync_ack(volume, peer, &ack, false),
            Packet::NegAck(_) if self.has_no_bits_left(volume, peer) || self.target_may_be_equal(volume, peer) => {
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
            other => {
                let reason = format!("Unexpected meta packet {}", self.packet_name(peer, &other));
                self.lose_connection(peer, ConnectionState::ProtocolError, reason);
            }
        }
    }

    /// Handles the packet that only shimai nodes exchange.
    fn on_extension(&mut self, peer: PeerIndex, number: VolumeNumber) {
        let volume = self.volume_of(number);
        let Some(link) = self.peers[peer].link_mut() else { return };
        // Only a message about the connection is returned for an unknown volume.
        let index = volume.unwrap_or(VolumeIndex::FIRST);
        match link.take_extension(volume.is_some()).map(|message| Some((index, message?))) {
            Ok(None) => {}
            Ok(Some((_, Extension::Progress(message)))) => self.on_progress_message(peer, message),
            Ok(Some((volume, Extension::Copy(message)))) => self.on_copy_message(volume, peer, message),
            Ok(Some((_, Extension::Record(_) | Extension::Repair(..)))) if self.is_multi_copy() => {
                self.refuse_packet(peer, &Packet::Ignored(EXTENSION))
            }
            Ok(Some((volume, Extension::Record(theirs)))) => self.on_record_message(volume, peer, theirs),
            Ok(Some((_, Extension::NbdPortOffset(offset)))) => self.on_nbd_port_offset(peer, offset),
            Ok(Some((volume, Extension::Resync(message)))) => self.on_resync_message(volume, peer, message),
            Ok(Some((volume, Extension::Repair(id, step)))) => self.on_repair_step(volume, peer, id, step),
            Err(failure) => self.fail_link(peer, failure),
        }
    }

    fn on_ping_ack(&mut self, peer: PeerIndex) {
        if let Some(link) = self.peers[peer].link_mut() {
            link.on_ping_ack(self.out.now);
        }
        self.on_ping_ack_for_resync(peer);
        self.on_ping_ack_for_verify(peer);
        self.retry_promotion();
    }
}

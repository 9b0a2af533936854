//! Decides which packets a multi-copy connection accepts, and routes its own messages.
//!
//! Invariant: a node accepts writes and reads only from the Primary of a session that it has accepted.

use shimai_metadata::layout::DEVICE_BYTES_MAX;
use shimai_model::units::{BLOCK_BYTES, SECTOR_BYTES};
use shimai_wire::copy_message::CopyMessage;
use shimai_wire::packet::{BlockId, Packet};

use super::copy::CopyStage;
use super::remote_reads::is_remote_read;
use super::undo::SaveRequest;
use crate::Resource;
use crate::index::{PeerIndex, VolumeIndex};
use crate::node_set::NodeSet;
use crate::receiver::read_queue::QueuedRead;
use crate::request::Net;
use crate::resync::{EmptyReply, Wanted};
use crate::rules::packet_groups::{connection_packet, data_packet, meta_packet};

/// A message that the state of the session does not allow, or that has an invalid value. It closes the connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unexpected;

/// Fails with [`Unexpected`] unless the condition holds.
pub(super) fn expect_that(condition: bool) -> Result<(), Unexpected> {
    if condition { Ok(()) } else { Err(Unexpected) }
}

impl Resource {
    pub(crate) fn on_copy_message(&mut self, volume: VolumeIndex, peer: PeerIndex, message: CopyMessage) {
        let name = message.name();
        if !matches!(message, CopyMessage::Retire { .. } | CopyMessage::LogExtents { .. }) {
            self.rules.note_change(&mut self.out);
        }
        if !self.peers[peer].has_multi_copy_link() || self.route_copy_message(volume, peer, message).is_err() {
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
            M::Status(status) => self.rules.copies_mut().on_status(self.out.now, volume, peer, status),
            M::BeginSession(terms) => self.rules.copies_mut().on_begin_session(volume, peer, terms)?,
            M::Accepted => self.with_copies(|copies, cx| copies.on_session_accepted(cx, volume, peer))?,
            M::Synced => self.on_synced(volume, peer)?,
            M::Grown { sectors, capacity } => self.rules.copies_mut().on_grown(volume, peer, sectors, capacity),
            M::Digests { id, digests } => {
                let node = self.rules.copies().node_of(peer);
                self.with_copy_verify(volume, |verify, cx| verify.on_digests(cx, node, id, digests));
            }
            M::Findings { ref ranges, .. } if ranges.iter().any(|it| it.end > DEVICE_BYTES_MAX / BLOCK_BYTES) => {
                return Err(Unexpected);
            }
            M::Findings { copies, ranges } => {
                self.rules.copies_mut().on_findings(volume, peer, NodeSet(copies), ranges)?
            }
            M::BlocksSaved { id, is_ok } => {
                let node = self.rules.copies().node_of(peer);
                self.with_copy_verify(volume, |verify, cx| verify.on_blocks_saved(cx, node, id, is_ok));
            }
            _ if !self.rules.copies().is_copy_of(volume, peer) => return Err(Unexpected),
            M::SaveBlocks { id, blocks } => {
                expect_that(
                    self.rules.copies().copy_stage(volume) == Some(CopyStage::Synchronized)
                        && blocks.end <= self.volumes[volume].blocks(),
                )?;
                self.rules.copies_mut().volumes[volume].undo.save(SaveRequest { id, blocks, peer });
            }
            M::Retire { count, lacking } => self.with_copies(|copies, cx| {
                copies.volumes[volume].received.on_retire(cx, volume, count, NodeSet(lacking))
            })?,
            M::EndSession => self.on_end_session(peer),
            M::LogExtents { extents } => self.volumes[volume].on_log_extents(&mut self.out, extents),
            M::ClearBits { node, ranges } => self.on_clear_bits(volume, node, &ranges),
            M::Generation { generation, copies } => self.on_generation(volume, generation, NodeSet(copies))?,
            M::RequestBitmap { node, blocks } => {
                self.with_copies(|copies, cx| copies.on_bitmap_request(cx, volume, peer, node, blocks))?
            }
            M::Grow { sectors } => self.on_grow(volume, sectors)?,
            M::DigestRequest { id, blocks } => {
                self.with_copies(|copies, cx| copies.locked_reads.on_digest_request(cx, volume, peer, id, blocks))?
            }
        }
        Ok(())
    }

    /// Handles or refuses a packet of a volume on the data stream.
    pub(crate) fn on_multi_copy_data_packet(&mut self, volume: VolumeIndex, peer: PeerIndex, packet: Packet) {
        match packet {
            Packet::Data(_) | Packet::Trim(_) | Packet::Zeroes(_) | Packet::DataRequest(_)
                if !self.rules.copies().is_copy_of(volume, peer) =>
            {
                self.refuse_packet(peer, &packet)
            }
            Packet::Data(data) => self.on_data(volume, peer, data),
            Packet::Trim(trim) => self.on_zeroes(volume, peer, &trim, true),
            Packet::Zeroes(zeroes) => self.on_zeroes(volume, peer, &zeroes, false),
            Packet::DataRequest(request) => self.queue_peer_read(volume, peer, QueuedRead::Data(request)),
            Packet::Bitmap(_) | Packet::CompressedBitmap(_) => self
                .on_bitmap_piece(volume, peer, &packet)
                .unwrap_or_else(|Unexpected| self.refuse_packet(peer, &packet)),
            Packet::DataReply(ref reply) if is_remote_read(reply.block_id) => {
                self.on_remote_data(peer, reply).unwrap_or_else(|Unexpected| self.refuse_packet(peer, &packet))
            }
            // Each of these must match a request or a running resync.
            Packet::DataReply(reply) => self.on_data_reply(volume, peer, reply),
            Packet::ResyncDataRequest(request) => {
                self.queue_peer_read(volume, peer, QueuedRead::Resync { request, wanted: Wanted::Data })
            }
            Packet::ThinResyncRequest(request) => {
                self.queue_peer_read(volume, peer, QueuedRead::Resync { request, wanted: Wanted::Thin })
            }
            Packet::ResyncDataReply(reply) => self.on_resync_data(volume, peer, reply),
            Packet::ResyncDeallocated { sector, bytes } => {
                self.on_resync_reply(volume, peer, EmptyReply::Deallocated, sector, bytes)
            }
            Packet::Checkpoint(message) => self.on_checkpoint_message(volume, peer, message),
            Packet::SyncParam(_)
            | Packet::Sizes(_)
            | Packet::Uuids(_)
            | Packet::Divergence(_)
            | Packet::State(_)
            | Packet::StateChangeRequest(_)
            | Packet::SyncUuid(_)
            | Packet::WriteSame(_)
            | Packet::ChecksumResyncRequest { .. }
            | Packet::OutOfSync { .. }
            | Packet::OnlineVerifyRequest(_)
            | Packet::OnlineVerifyReply { .. }
            | connection_packet!()
            | meta_packet!() => self.refuse_packet(peer, &packet),
        }
    }

    /// Handles or refuses a packet of a volume on the meta stream.
    pub(crate) fn on_multi_copy_meta_packet(&mut self, volume: VolumeIndex, peer: PeerIndex, packet: Packet) {
        match packet {
            Packet::WriteAck(ack) => {
                self.peers[peer].volumes[volume].note_sequence(ack.sequence);
                self.on_write_ack(volume, peer, &ack, Net::Written);
            }
            Packet::ResyncWriteAck(ack) if ack.block_id == BlockId::RESYNC => {
                self.peers[peer].volumes[volume].note_sequence(ack.sequence);
                self.on_resync_ack(volume, peer, &ack, true);
            }
            Packet::NegResyncDataReply(ack) => {
                self.peers[peer].volumes[volume].note_sequence(ack.sequence);
                self.on_resync_reply(volume, peer, EmptyReply::Failed, ack.sector, ack.bytes);
            }
            Packet::NegAck(_) => self.abort_session(peer, "its disk has failed a write"),
            // The reads are repeated on the next source.
            Packet::NegDataReply(_)
                if self.rules.copies().source_peer() == Some(peer) && self.rules.copies().next_source().is_some() =>
            {
                self.abort_session(peer, "its disk has failed a read")
            }
            Packet::NegDataReply(ack) if is_remote_read(ack.block_id) => self.on_remote_refusal(peer, ack.block_id),
            Packet::NegDataReply(ack) => {
                self.peers[peer].volumes[volume].note_sequence(ack.sequence);
                self.on_data_refused(volume, peer, &ack);
            }
            Packet::StateChangeReply(_)
            | Packet::RecvAck(_)
            | Packet::ResyncWriteAck(_)
            | Packet::Superseded(_)
            | Packet::ResyncIsInSync(_)
            | Packet::ResyncCancel(_)
            | Packet::RetryWrite(_)
            | Packet::OnlineVerifyResult(_)
            | connection_packet!()
            | data_packet!() => self.refuse_packet(peer, &packet),
        }
    }
}

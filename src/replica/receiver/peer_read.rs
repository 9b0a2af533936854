//! Serves reads for a peer that has no usable disk.
//!
//! The peer's earlier writes may still wait here for their epoch, although protocols A and B have already acknowledged
//! them. A read waits for those that it overlaps, so that it returns every acknowledged write.

use bytes::Bytes;
use shimai_model::ids::SocketId;
use shimai_model::state::DiskState;
use shimai_model::units::SectorRange;
use shimai_wire::extension::Extension;
use shimai_wire::framing::Stream;
use shimai_wire::healing_message::HealingMessage;
use shimai_wire::packet::{BlockId, BlockRequest, Packet, REQUEST_BYTES_MAX, ReadReply};

use super::PeerReadKey;
use super::context::Context;
use super::state::ReceiverState;
use crate::connection::reason::DisconnectReason;
use crate::disk::io::Pending;
use crate::index::{PeerIndex, VolumeIndex};
use crate::request::conflicts::{Held, Kind};
use crate::volume::Owner;

/// A read for the peer, from its arrival until the local disk completes it.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerRead {
    volume: VolumeIndex,
    peer: PeerIndex,
    range: SectorRange,
    block_id: BlockId,
    /// The data socket of the connection that the read came from.
    socket: SocketId,
    held: Held,
}

impl ReceiverState {
    /// The volume and the peer of a read.
    pub(crate) fn read_owner(&self, key: PeerReadKey) -> (VolumeIndex, PeerIndex) {
        (self.reads[key].volume, self.reads[key].peer)
    }

    /// The number of a volume's reads in progress that came from the connection with this data socket.
    pub(crate) fn read_count(&self, volume: VolumeIndex, peer: PeerIndex, socket: Option<SocketId>) -> u64 {
        let is_counted = |read: &PeerRead| (read.volume, read.peer, Some(read.socket)) == (volume, peer, socket);
        self.reads.iter().filter(|(_, read)| is_counted(read)).count() as u64
    }

    /// Handles P_DATA_REQUEST. The error is the reason for dropping the connection.
    pub(crate) fn on_read_request(
        &mut self,
        context: &mut Context<'_>,
        request: BlockRequest,
    ) -> Result<(), DisconnectReason> {
        let range = SectorRange::from_bytes(request.sector, u64::from(request.bytes));
        if range.sectors == 0 || range.end().0 > context.disk.sectors || request.bytes > REQUEST_BYTES_MAX {
            return Err(format!("a read request for {range}, beyond the device or above 1 MiB").into());
        }
        let Some(socket) = context.socket else { return Ok(()) };
        context.of_peer.begin_serving(range.bytes());
        let (held, is_granted) = context.locks.hold(range, Kind::PeerRead, Owner::PeerRead(self.reads.vacant_key()));
        let volume = context.disk.volume;
        let peer = context.peer;
        let key = self.reads.insert(PeerRead { volume, peer, range, block_id: request.block_id, socket, held });
        if is_granted {
            self.start_read(context, key);
        }
        Ok(())
    }

    /// Starts a read once its range is free, unless its connection has ended.
    pub(crate) fn start_read(&mut self, context: &mut Context<'_>, key: PeerReadKey) {
        let read = self.reads[key];
        if context.socket == Some(read.socket) && context.disk.state == DiskState::UpToDate {
            context.disk.read(context.out, Pending::PeerRead(key), read.range);
        } else {
            self.finish_read(context, key, None);
        }
    }

    /// Removes a read and replies with its data, or refuses it if there is none. After its connection has ended, there is
    /// no reply.
    pub(crate) fn finish_read(&mut self, context: &mut Context<'_>, key: PeerReadKey, data: Option<Bytes>) {
        let Some(PeerRead { range, block_id, .. }) = self.remove_read(context, key) else { return };
        let Some(payload) = data else { return context.send_ack(Packet::NegDataReply, range, block_id) };
        context.counters.sectors_sent += range.sectors;
        let digest = context.digests.of_payload(context.version, &payload);
        let reply = ReadReply { sector: range.start, block_id, digest, payload };
        context.sender.send(context.out, Stream::Data, &Packet::DataReply(reply));
    }

    /// Removes a read in which some blocks are not good, and has the peer resolve them.
    pub(crate) fn report_not_good(&mut self, context: &mut Context<'_>, key: PeerReadKey) {
        if let Some(read) = self.remove_read(context, key) {
            let message = HealingMessage::NotGood { id: read.block_id.to_u64() };
            context.sender.send_extension(context.out, &Extension::Healing(message));
        }
    }

    /// Returns the removed read, unless its connection has ended.
    fn remove_read(&mut self, context: &mut Context<'_>, key: PeerReadKey) -> Option<PeerRead> {
        let read = self.reads.remove(key);
        context.locks.release(read.held);
        if context.socket != Some(read.socket) {
            return None;
        }
        context.of_peer.count_served(read.range.bytes());
        Some(read)
    }
}

//! Sends a write to the peer: builds its packet and flags, and assigns its epoch.

use bytes::Bytes;
use shimai_model::state::DiskState;
use shimai_model::units::SectorRange;
use shimai_wire::framing::{Features, Stream};
use shimai_wire::packet::{BlockId, Data, DataFlags, Packet, ReplicationProtocol, Trim};

use super::admit::ZERO_PIECE_BYTES_OLD;
use super::{Content, Net};
use crate::Resource;
use crate::index::{PeerIndex, VolumeIndex, WriteKey};
use crate::peer::Peer;
use crate::rules::Rules;

/// The buffer that is sliced when zeroes must be sent as data.
static ZEROES: [u8; 1 << 20] = [0; 1 << 20];

impl Resource {
    /// Whether no connected peer would write a trimmed range to a thin volume as data.
    pub fn peers_stay_thin(&self) -> bool {
        self.peers.indices().all(|peer| {
            // A link has no features until its handshake has agreed on them.
            let is_negotiated = self.peers[peer].has_feature(Features::TRIM);
            self.peers[peer].settings.digests.integrity.is_none()
                && (!is_negotiated || self.peers[peer].has_feature(Features::THIN_ZEROES))
        })
    }

    /// Sends a write in the open epoch. `order` is `DataFlags::UNORDERED` or `DataFlags::NONE`.
    pub(crate) fn send_write(&mut self, write: WriteKey, volume: VolumeIndex, peer: PeerIndex, order: DataFlags) {
        if self.peers[peer].log.open_writes() >= self.peers[peer].epoch_writes_max(&self.lease) {
            self.peers[peer].close_epoch(&mut self.out);
        }
        let epoch = self.peers[peer].log.add(write, self.out.now);
        let state = &mut self.requests.writes[write];
        state.epoch[peer] = Some(epoch);
        state.net[peer] = Net::Sent;
        let range = state.range;
        let fua = state.fua;
        let content = state.content.clone();
        let at = &mut self.peers[peer].volumes[volume];
        let sequence = at.connection.next_sequence();
        at.counters.pending_acks += 1;
        at.requests.in_flight_sectors += range.sectors;
        at.counters.sectors_sent += range.sectors;
        at.counters.application_sectors += range.sectors;
        let flags = self.data_flags(volume, peer, fua).with(order);
        self.peers[peer].log.note_flags(flags);
        let packet = self.peers[peer].write_packet(write, range, content, flags, sequence);
        self.send(peer, Stream::Data, volume, &packet);
        self.peers[peer].track_until_sent(&self.rules, write, peer);
    }

    fn data_flags(&self, volume: VolumeIndex, peer: PeerIndex, fua: bool) -> DataFlags {
        let version = self.peers[peer].version();
        let mut flags = DataFlags::NONE;
        if fua {
            flags = flags.with(DataFlags::FUA);
        }
        if let Some(is_awaited) = self.rules.awaits(peer) {
            // FUA would only slow down a copy that no reply waits for.
            return if is_awaited { flags.with(DataFlags::SEND_WRITE_ACK) } else { DataFlags::NONE };
        }
        let syncing = self.view(volume, peer).conn.is_syncing();
        let ack = match self.peers[peer].settings.protocol {
            ReplicationProtocol::C => Some(DataFlags::SEND_WRITE_ACK),
            ReplicationProtocol::B => Some(DataFlags::SEND_RECEIVE_ACK),
            ReplicationProtocol::A => None,
        };
        if let Some(ack) = ack.filter(|_| version >= 100) {
            flags = flags.with(ack);
        }
        if syncing && version >= 100 {
            flags = flags.with(DataFlags::MAY_SET_IN_SYNC).with(DataFlags::SEND_WRITE_ACK);
        }
        if self.volumes[volume].disk_state != DiskState::UpToDate && version >= 100 {
            // The peer has the only up-to-date replica, so the reply must wait for its disk.
            flags = flags.with(DataFlags::SEND_WRITE_ACK);
        }
        flags.in_version(version)
    }

    pub(crate) fn on_write_sent(&mut self, write: WriteKey, peer: PeerIndex) {
        if self.requests.writes[write].net[peer] == Net::Sent {
            self.on_peer_result(write, peer, Net::Accepted);
        }
    }

    /// Sends P_OUT_OF_SYNC for a range that was written only locally.
    pub(crate) fn send_out_of_sync(&mut self, volume: VolumeIndex, peer: PeerIndex, range: SectorRange) {
        let packet = Packet::OutOfSync { sector: range.start, bytes: range.bytes() as u32 };
        self.send(peer, Stream::Data, volume, &packet);
    }
}

impl Peer {
    /// How many bytes of zeroes one packet to this peer may cover.
    pub(super) fn zero_piece_bytes(&self, volume: VolumeIndex, unmap: bool) -> u64 {
        match self.zero_packet(unmap) {
            ZeroPacket::Data => u64::from(self.volumes[volume].connection.max_request_bytes()),
            ZeroPacket::Trim | ZeroPacket::Zeroes if self.has_feature(Features::WSAME) => 64 << 20,
            ZeroPacket::Trim | ZeroPacket::Zeroes => ZERO_PIECE_BYTES_OLD,
        }
    }

    /// Chooses the packet type for zeroes. Both replicas must read as zeroes afterwards, so a discard is sent as
    /// write-zeroes with unmap. Kernel DRBD cannot accept that packet with `data-integrity-alg`, and gets data.
    fn zero_packet(&self, unmap: bool) -> ZeroPacket {
        let integrity = self.settings.digests.integrity.is_some();
        if self.has_feature(Features::WZEROES) && !integrity {
            ZeroPacket::Zeroes
        } else if self.has_feature(Features::TRIM) && unmap && !self.has_feature(Features::WZEROES) {
            ZeroPacket::Trim
        } else {
            ZeroPacket::Data
        }
    }

    fn write_packet(
        &self,
        write: WriteKey,
        range: SectorRange,
        content: Content,
        flags: DataFlags,
        sequence: u32,
    ) -> Packet {
        let block_id = BlockId::from_u64(write.0 as u64);
        let bytes = range.bytes() as u32;
        let payload = match content {
            Content::Data(payload) => payload,
            Content::Zeroes { unmap } => match self.zero_packet(unmap) {
                ZeroPacket::Data => Bytes::from_static(&ZEROES).slice(..bytes as usize),
                ZeroPacket::Trim => {
                    let flags = flags.with(DataFlags::DISCARD);
                    return Packet::Trim(Trim { sector: range.start, block_id, sequence, flags, bytes });
                }
                ZeroPacket::Zeroes => {
                    let flags = flags.with(DataFlags::ZEROES);
                    let flags = if unmap { flags.with(DataFlags::DISCARD) } else { flags };
                    return Packet::Zeroes(Trim { sector: range.start, block_id, sequence, flags, bytes });
                }
            },
        };
        let digest = self.settings.digests.of_payload(self.version(), &payload);
        Packet::Data(Data { sector: range.start, block_id, sequence, flags, digest, payload })
    }

    /// For protocol A, records the stream offset at which the write counts as accepted by the socket.
    fn track_until_sent(&mut self, rules: &Rules, write: WriteKey, peer: PeerIndex) {
        if self.settings.protocol != ReplicationProtocol::A || rules.awaits(peer).is_some() {
            return;
        }
        if let Some(link) = self.link_mut() {
            link.track_until_sent(write);
        }
    }
}

enum ZeroPacket {
    Data,
    Trim,
    Zeroes,
}

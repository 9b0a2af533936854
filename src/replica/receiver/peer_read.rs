//! Serves reads for a peer that has no usable disk.
//!
//! The peer's earlier writes may still wait here for their epoch, although protocols A and B have already acknowledged
//! them. A read waits for those that it overlaps, so that it returns every acknowledged write.

use bytes::Bytes;

use crate::model::state::{ConnectionState, DiskState};
use crate::model::units::SectorRange;
use crate::replica::Resource;
use crate::replica::action::{Area, DiskOperation};
use crate::replica::disk::error::Attempt;
use crate::replica::disk::io::Pending;
use crate::replica::event::DiskError;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::replica::request::conflicts::{Held, Kind};
use crate::replica::volume::Owner;
use crate::wire::framing::Stream;
use crate::wire::packet::{BlockId, BlockRequest, Packet, REQUEST_BYTES_MAX, ReadReply};

/// A read for the peer, from its arrival until the local disk completes it.
#[derive(Clone, Copy, Debug)]
pub(in crate::replica) struct PeerRead {
    volume: VolumeIndex,
    peer: PeerIndex,
    range: SectorRange,
    block_id: BlockId,
    /// The data socket of the connection that the read came from.
    socket: crate::model::ids::SocketId,
    held: Option<Held>,
}

impl Resource {
    pub(in crate::replica) fn on_data_request(&mut self, volume: VolumeIndex, peer: PeerIndex, request: BlockRequest) {
        let range = SectorRange::from_bytes(request.sector, u64::from(request.bytes));
        let device = self.volumes[volume].device_sectors;
        if range.sectors == 0 || range.end().0 > device || request.bytes > REQUEST_BYTES_MAX {
            let reason = format!("a read request for {range}, beyond the device or above 1 MiB");
            return self.lose_connection(peer, ConnectionState::ProtocolError, &reason);
        }
        let Some(socket) = self.peers[peer].link().map(|link| link.data) else { return };
        let read = PeerRead { volume, peer, range, block_id: request.block_id, socket, held: None };
        let key = self.receiver.reads.insert(read);
        self.peers[peer].receiver.serving_bytes += range.bytes();
        let (held, now) = self.volumes[volume].conflicts.hold(range, Kind::PeerRead, Owner::PeerRead(key));
        self.receiver.reads[key].held = Some(held);
        if now {
            self.start_peer_read(key);
        }
    }

    /// The number of the peer's non-resync reads on this connection that are queued or running.
    pub(in crate::replica) fn peer_reads(&self, volume: VolumeIndex, peer: PeerIndex) -> u64 {
        let is_counted = |read: &PeerRead| (read.volume, read.peer) == (volume, peer) && self.is_awaited(*read);
        let wishes =
            self.peers[peer].receiver.read_queue.iter().filter(|(of, wish)| *of == volume && !wish.is_for_resync());
        (self.receiver.reads.iter().filter(|(_, read)| is_counted(read)).count() + wishes.count()) as u64
    }

    /// Starts a peer read once its range is free, unless its connection has ended.
    pub(in crate::replica) fn start_peer_read(&mut self, key: usize) {
        let read = self.receiver.reads[key];
        let (volume, range) = (read.volume, read.range);
        if !self.is_awaited(read) {
            self.forget_peer_read(key);
        } else if self.volumes[volume].disk_state != DiskState::UpToDate {
            self.forget_peer_read(key);
            self.refuse_peer_read(read);
        } else {
            self.volumes[volume].counters.sectors_read += range.sectors;
            let operation = DiskOperation::Read { area: Area::Data, offset: range.start.byte(), bytes: range.bytes() };
            self.disk_operation(volume, Pending::PeerRead(key), operation);
        }
    }

    pub(in crate::replica) fn peer_read_volume(&self, key: usize) -> VolumeIndex {
        self.receiver.reads[key].volume
    }

    fn is_awaited(&self, read: PeerRead) -> bool {
        self.peers[read.peer].link().is_some_and(|link| link.data == read.socket)
    }

    fn forget_peer_read(&mut self, key: usize) {
        let read = self.receiver.reads.remove(key);
        if self.is_awaited(read) {
            self.peers[read.peer].receiver.count_served(read.range.bytes());
        }
        if let Some(held) = read.held {
            self.release_interval(read.volume, held);
        }
    }

    fn refuse_peer_read(&mut self, read: PeerRead) {
        let ack = self.block_ack(read.volume, read.peer, read.range, read.block_id);
        self.send(read.peer, Stream::Meta, read.volume, &Packet::NegDataReply(ack));
    }

    pub(in crate::replica) fn on_peer_read(&mut self, key: usize, result: Result<Bytes, DiskError>) {
        let read = self.receiver.reads[key];
        self.forget_peer_read(key);
        let (volume, peer, alive) = (read.volume, read.peer, self.is_awaited(read));
        match result {
            Ok(payload) if alive => {
                let digest = self.digest_for(peer, &payload);
                self.peers[peer].volumes[volume].counters.sectors_sent += read.range.sectors;
                let reply = ReadReply { sector: read.range.start, block_id: read.block_id, digest, payload };
                self.send(peer, Stream::Data, volume, &Packet::DataReply(reply));
            }
            Ok(_) => {}
            Err(error) => {
                if alive {
                    self.refuse_peer_read(read);
                }
                self.on_data_error(volume, &error, Attempt::Read);
            }
        }
    }
}

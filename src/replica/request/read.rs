//! Application reads: from the local disk where it is up to date, otherwise from the peer.
//!
//! While both replicas are UpToDate, `read-balancing` chooses. A local read error is retried on the peer, and the
//! peer's refusal locally. The application gets an error only when every replica that could have the data has failed.
//!
//! The other replica may take over at any time, with all acknowledged writes but possibly without the others. A read
//! that may have seen a write is therefore acknowledged after that write, so that no client sees data that later
//! disappears.

use bytes::Bytes;
use shimai_model::ids::RequestId;
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_model::time::Instant;
use shimai_model::units::{SECTOR_BYTES, Sector, SectorRange};
use shimai_wire::framing::Stream;
use shimai_wire::packet::{BlockAck, BlockId, BlockRequest, Packet, ReadReply};

use super::conflicts::Kind;
use super::reply::Frozen;
use super::state::RequestState;
use super::{Local, Net, Write, partial_blocks};
use crate::Resource;
use crate::action::{Area, DiskOperation, RequestError};
use crate::disk::error::Attempt;
use crate::disk::io::Pending;
use crate::event::DiskError;
use crate::index::{PeerIndex, ReadKey, ReadPieceKey, VolumeIndex, WriteKey};
use crate::peer::{Peer, Peers};
use crate::rules::has_other_good_copy;
use crate::settings::ReadBalancing;
use crate::volume::{Owner, Volume};

/// The largest piece that a read is split into.
const PIECE_BYTES: u64 = 1 << 20;

/// The state of one piece of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
enum PieceState {
    /// Not issued yet, or every replica tried has failed.
    Waiting,
    /// The local disk or healing has the piece.
    Local,
    Remote {
        peer: PeerIndex,
        since: Instant,
    },
    Done(Bytes),
}

impl PieceState {
    fn is_requested_from(&self, requested_peer: PeerIndex) -> bool {
        matches!(self, Self::Remote { peer, .. } if *peer == requested_peer)
    }
}

/// One piece of a read.
#[derive(Debug)]
struct Piece {
    range: SectorRange,
    state: PieceState,
    local_failed: bool,
    remote_failed: bool,
}

/// What waits for a read.
#[derive(Clone, Copy, Debug)]
pub(super) enum Requester {
    Client(RequestId),
    /// A write that changes only a part of the block.
    PartialWrite(WriteKey),
}

/// An application read in progress.
#[derive(Debug)]
pub(crate) struct Read {
    requester: Requester,
    volume: VolumeIndex,
    pieces: Vec<Piece>,
    left: usize,
    failed: Option<RequestError>,
}

/// A finished read whose reply waits for unacknowledged writes that it may have seen.
#[derive(Debug)]
pub(crate) struct DeferredRead {
    id: RequestId,
    volume: VolumeIndex,
    bytes: Vec<Bytes>,
    /// The write pieces that it waits for.
    seen: Vec<WriteKey>,
}

/// Packs the indexes of a read and one of its pieces into a key for tickets and block IDs.
const fn key(read: ReadKey, piece: usize) -> ReadPieceKey {
    ReadPieceKey(read.0 << 12 | piece)
}

/// The inverse of [`key`].
pub(crate) const fn split_key(key: ReadPieceKey) -> (ReadKey, usize) {
    (ReadKey(key.0 >> 12), key.0 & 0xfff)
}

impl Resource {
    pub(super) fn begin_read(&mut self, requester: Requester, volume: VolumeIndex, range: SectorRange) {
        let most = PIECE_BYTES.min(self.remote_read_bytes(volume)) / SECTOR_BYTES;
        let count = range.sectors.div_ceil(most);
        let pieces: Vec<_> = (0..count)
            .map(|number| {
                let start = range.start.0 + number * most;
                let range = SectorRange { start: Sector(start), sectors: most.min(range.end().0 - start) };
                Piece { range, state: PieceState::Waiting, local_failed: false, remote_failed: false }
            })
            .collect();
        if let (Requester::Client(id), true) = (requester, pieces.is_empty()) {
            return self.reply(id, Ok(Vec::new()));
        }
        let left = pieces.len();
        assert!(left < 1 << 12, "a request is at most 64 MiB: 2048 pieces of 32 KiB");
        let read = self.requests.reads.insert(Read { requester, volume, pieces, left, failed: None });
        for piece in 0..left {
            self.start_piece(read, piece);
        }
    }

    fn remote_read_bytes(&self, volume: VolumeIndex) -> u64 {
        let connected = self.peers.indices().filter(|peer| self.view(volume, *peer).conn >= ConnectionState::Connected);
        connected
            .map(|peer| u64::from(self.peers[peer].volumes[volume].connection.max_request_bytes()))
            .min()
            .map_or(PIECE_BYTES, |bytes| bytes.max(32 << 10))
    }

    /// True if the local disk has current data for the whole range.
    pub(crate) fn may_read_locally(&self, volume: VolumeIndex, range: SectorRange) -> bool {
        let state = &self.volumes[volume];
        let Some(disk) = state.disk.as_ref().filter(|_| state.has_disk()) else { return false };
        if state.disk_state == DiskState::UpToDate {
            return true;
        }
        let (first, end) = range.blocks_touched();
        let current = self.peers.indices().find(|peer| self.view(volume, *peer).pdsk == DiskState::UpToDate);
        let Some(peer) = current.filter(|_| state.disk_state == DiskState::Inconsistent) else { return false };
        // Only during a resync does the local bitmap include the peer's changes.
        if !matches!(self.view(volume, peer).conn, ConnectionState::SyncTarget | ConnectionState::PausedSyncT) {
            return false;
        }
        let slot = disk.slot(self.peers[peer].settings.node_id.index());
        disk.bitmap.next_set(slot, first).is_none_or(|set| set >= end)
    }

    /// True if `read-balancing` sends this read to the peer although the local disk is UpToDate. The peer must have
    /// every acknowledged write: nothing in the range is out of sync or in flight.
    fn prefers_peer(&mut self, volume: VolumeIndex, range: SectorRange) -> bool {
        let policy = self.volumes[volume].settings.read_balancing;
        if policy == ReadBalancing::PreferLocal || self.volumes[volume].disk_state != DiskState::UpToDate {
            return false;
        }
        let Some(peer) = self.up_to_date_peer(volume).filter(|peer| {
            self.requests.peer_has_range(&self.volumes[volume], &self.peers[*peer], volume, *peer, range)
        }) else {
            return false;
        };
        match policy {
            ReadBalancing::PreferLocal => false,
            ReadBalancing::PreferRemote => true,
            ReadBalancing::RoundRobin => {
                let next_from_peer = &mut self.volumes[volume].requests.reads_from_peer_next;
                *next_from_peer = !*next_from_peer;
                !*next_from_peer
            }
            ReadBalancing::LeastPending => {
                let at = &self.peers[peer].volumes[volume];
                let peer_pending = at.counters.pending_acks
                    + self.requests.remote_pieces(volume, peer)
                    + self.resync.unconfirmed(&at.resync).ranges;
                self.volumes[volume].in_flight as u64 > peer_pending
            }
            ReadBalancing::Striping(shift) => range.start.0 >> shift & 1 == 1,
        }
    }

    pub(crate) fn start_piece(&mut self, read: ReadKey, piece: usize) {
        let Some(state) = self.requests.reads.get(read) else { return };
        if self.role != Role::Primary {
            // A demotion does not wait for reads, and a Secondary's disk may be stale although it says UpToDate.
            return self.end_piece(read, piece, Err(RequestError::NotPrimary));
        }
        let volume = state.volume;
        let Piece { range, local_failed, remote_failed, .. } = state.pieces[piece];
        let balanced = !local_failed && !remote_failed && self.prefers_peer(volume, range);
        if !local_failed && !balanced && self.may_read_locally(volume, range) {
            self.requests.reads[read].pieces[piece].state = PieceState::Local;
            self.volumes[volume].counters.sectors_read += range.sectors;
            for peer in self.peers.iter_mut() {
                peer.volumes[volume].counters.application_sectors += range.sectors;
            }
            let operation = DiskOperation::Read { area: Area::Data, offset: range.start.byte(), bytes: range.bytes() };
            return self.disk_operation(volume, Pending::LocalRead(key(read, piece)), operation);
        }
        if let Some(peer) = self.up_to_date_peer(volume).filter(|_| !remote_failed) {
            if !self.volumes[volume].requests.to_retransmit.is_empty() {
                // The read must not overtake the writes awaiting retransmission.
                self.requests.reads[read].pieces[piece].state = PieceState::Waiting;
                return self.volumes[volume].requests.frozen.push(Frozen::Read(key(read, piece)));
            }
            self.requests.begin_remote_read(self.out.now, &mut self.peers[peer], read, piece, peer);
            let block_id = BlockId::from_u64(key(read, piece).0 as u64);
            let request = BlockRequest { sector: range.start, block_id, bytes: range.bytes() as u32 };
            return self.send(peer, Stream::Data, volume, &Packet::DataRequest(request));
        }
        self.requests.reads[read].pieces[piece].state = PieceState::Waiting;
        if self.suspended_no_data || self.rules.awaits_source() {
            self.volumes[volume].requests.frozen.push(Frozen::Read(key(read, piece)));
            return;
        }
        let error = if local_failed || remote_failed { RequestError::Disk } else { RequestError::NoData };
        self.end_piece(read, piece, Err(error));
    }

    /// Retries a read piece that waited for data, on every replica that is reachable now.
    pub(super) fn restart_read(&mut self, key: ReadPieceKey) {
        let (read, piece) = split_key(key);
        if self.suspended_no_data {
            let volume = self.requests.reads[read].volume;
            self.volumes[volume].requests.frozen.push(Frozen::Read(key));
            return;
        }
        let Piece { local_failed, remote_failed, .. } = &mut self.requests.reads[read].pieces[piece];
        (*local_failed, *remote_failed) = (false, false);
        self.start_piece(read, piece);
    }

    pub(crate) fn on_local_read(&mut self, key: ReadPieceKey, result: Result<Bytes, DiskError>) {
        let (read, piece) = split_key(key);
        let volume = self.requests.reads[read].volume;
        let range = self.requests.reads[read].pieces[piece].range;
        match result {
            // A flush that failed meanwhile may have lost acknowledged writes.
            Ok(_) if !self.may_read_locally(volume, range) && self.up_to_date_peer(volume).is_some() => {
                self.start_piece(read, piece)
            }
            Ok(bytes) => self.end_piece(read, piece, Ok(bytes)),
            Err(error) => {
                self.requests.reads[read].pieces[piece].local_failed = true;
                // Do not mark the last good copy. A resync from it would fail at this range, and a bit that its target does
                // not know of would suppress the announcement of later writes.
                if self.rules.compare_generations() && has_other_good_copy(self, volume) {
                    self.mark_out_of_sync(volume, range);
                }
                self.on_data_error(volume, &error, Attempt::Read);
                self.start_piece(read, piece);
            }
        }
    }

    pub(crate) fn on_data_reply(&mut self, volume: VolumeIndex, peer: PeerIndex, reply: ReadReply) {
        let Some((read, piece)) = self.requests.remote_piece(peer, reply.block_id, reply.sector) else {
            let reason = format!("unexpected reply to a read of {}", reply.sector);
            return self.lose_connection(peer, ConnectionState::ProtocolError, reason);
        };
        let range = self.requests.reads[read].pieces[piece].range;
        if range.bytes() != reply.payload.len() as u64
            || !self.peers[peer].is_digest_valid(&reply.digest, &reply.payload)
        {
            let reason = format!("Digest integrity check FAILED: {} +{}", reply.sector, reply.payload.len());
            return self.lose_connection(peer, ConnectionState::ProtocolError, reason);
        }
        self.peers[peer].volumes[volume].counters.sectors_received += range.sectors;
        self.requests.end_remote_read(&mut self.peers, read, piece);
        self.end_piece(read, piece, Ok(reply.payload));
    }

    pub(crate) fn on_data_refused(&mut self, _volume: VolumeIndex, peer: PeerIndex, ack: &BlockAck) {
        if let Some((read, piece)) = self.requests.remote_piece(peer, ack.block_id, ack.sector) {
            self.requests.end_remote_read(&mut self.peers, read, piece);
            self.requests.reads[read].pieces[piece].remote_failed = true;
            self.start_piece(read, piece);
        }
    }

    /// Restarts the read pieces that were outstanding at a lost peer.
    pub(crate) fn restart_remote_reads(&mut self, peer: PeerIndex) {
        let lost: Vec<(ReadKey, usize)> = self
            .requests
            .reads
            .iter()
            .flat_map(|(read, state)| {
                let remote = move |(_, piece): &(usize, &Piece)| piece.state.is_requested_from(peer);
                state.pieces.iter().enumerate().filter(remote).map(move |(piece, _)| (read, piece))
            })
            .collect();
        for (read, piece) in lost {
            self.requests.end_remote_read(&mut self.peers, read, piece);
            self.start_piece(read, piece);
        }
    }

    pub(crate) fn end_piece(&mut self, read: ReadKey, piece: usize, result: Result<Bytes, RequestError>) {
        let state = &mut self.requests.reads[read];
        match result {
            Ok(bytes) => state.pieces[piece].state = PieceState::Done(bytes),
            Err(error) => {
                state.pieces[piece].state = PieceState::Done(Bytes::new());
                state.failed = Some(error);
            }
        }
        state.left -= 1;
        if state.left > 0 {
            return;
        }
        let state = self.requests.reads.remove(read);
        let id = match state.requester {
            Requester::Client(id) => id,
            Requester::PartialWrite(write) => {
                // The write has its own rules for a copy that has failed as a whole.
                let has_failed_copy = state.pieces.iter().any(|it| it.local_failed || it.remote_failed);
                let is_damaged = state.failed == Some(RequestError::Disk) && !has_failed_copy;
                return partial_blocks::on_remote_read(self, write, is_damaged);
            }
        };
        if let Some(error) = state.failed {
            return self.reply(id, Err(error));
        }
        let seen: Vec<WriteKey> = state
            .pieces
            .iter()
            .flat_map(|piece| self.requests.writes_without_reply(&self.volumes[state.volume], piece.range))
            .collect();
        let bytes = state.pieces.into_iter().map(|piece| match piece.state {
            PieceState::Done(bytes) => bytes,
            PieceState::Waiting | PieceState::Local | PieceState::Remote { .. } => {
                unreachable!("all pieces have ended")
            }
        });
        let bytes = bytes.collect();
        match seen.is_empty() {
            true => self.reply(id, Ok(bytes)),
            false => self.requests.deferred_reads.push(DeferredRead { id, volume: state.volume, bytes, seen }),
        }
    }

    /// Releases the reads that waited for this write piece. If it failed they fail too, since its data may be on no
    /// surviving replica.
    pub(super) fn reply_to_deferred_reads(&mut self, write: WriteKey, failure: Option<RequestError>) {
        if self.requests.deferred_reads.is_empty() {
            return;
        }
        let is_due = |read: &mut DeferredRead| {
            let has_seen = read.seen.extract_if(.., |seen| *seen == write).count() > 0;
            has_seen && (read.seen.is_empty() || failure.is_some())
        };
        for read in self.requests.deferred_reads.extract_if(.., is_due).collect::<Vec<_>>() {
            self.reply(read.id, failure.map_or(Ok(read.bytes), Err));
        }
    }

    /// Fails all reads in progress, because the tenure has ended.
    pub(crate) fn fail_reads(&mut self) {
        // A disk read may not complete until the next tenure.
        self.requests.reads.iter_mut().for_each(|(_, read)| read.failed = Some(RequestError::NotPrimary));
        for read in std::mem::take(&mut self.requests.deferred_reads) {
            self.reply(read.id, Err(RequestError::NotPrimary));
        }
    }
}

impl RequestState {
    pub(crate) fn piece_range(&self, key: ReadPieceKey) -> SectorRange {
        let (read, piece) = split_key(key);
        self.reads[read].pieces[piece].range
    }

    /// Hands the piece with this block id over to healing. `None` if it is not outstanding at the peer.
    pub(crate) fn take_remote_piece(
        &mut self,
        peers: &mut Peers,
        volume: VolumeIndex,
        peer: PeerIndex,
        id: u64,
    ) -> Option<ReadPieceKey> {
        let (read, piece) = split_key(ReadPieceKey(usize::try_from(id).ok()?));
        self.reads
            .get(read)
            .filter(|it| it.volume == volume)?
            .pieces
            .get(piece)
            .filter(|it| it.state.is_requested_from(peer))?;
        self.end_remote_read(peers, read, piece);
        self.reads[read].pieces[piece].state = PieceState::Local;
        Some(key(read, piece))
    }

    pub(super) fn requester(&self, key: ReadPieceKey) -> Requester {
        self.reads[split_key(key).0].requester
    }

    pub(crate) fn read_volume(&self, key: ReadPieceKey) -> VolumeIndex {
        self.reads[split_key(key).0].volume
    }

    /// The number of application reads without a reply.
    pub(crate) fn reads_pending(&self, volume: VolumeIndex) -> usize {
        let late = self.deferred_reads.iter().filter(|read| read.volume == volume).count();
        let counts = |read: &Read| read.volume == volume && matches!(read.requester, Requester::Client(_));
        late + self.reads.iter().filter(|(_, read)| counts(read)).count()
    }

    /// The number of read pieces requested from the peer and still outstanding.
    pub(crate) fn remote_pieces(&self, volume: VolumeIndex, peer: PeerIndex) -> u64 {
        let reads = self.reads.iter().filter(|(_, read)| read.volume == volume);
        reads.flat_map(|(_, read)| &read.pieces).filter(|piece| piece.state.is_requested_from(peer)).count() as u64
    }

    fn peer_has_range(
        &self,
        local: &Volume,
        remote: &Peer,
        volume: VolumeIndex,
        peer: PeerIndex,
        range: SectorRange,
    ) -> bool {
        let Some(disk) = local.disk.as_ref() else { return false };
        let (first, end) = range.blocks_touched();
        let slot = disk.slot(remote.settings.node_id.index());
        let same = disk.bitmap.next_set(slot, first).is_none_or(|set| set >= end);
        let is_in_flight = |write: &Write| {
            write.volume == volume
                && write.range.overlaps(range)
                && matches!(write.net[peer], Net::Sent | Net::Accepted | Net::Retry)
        };
        same && !self.writes.iter().any(|(_, write)| is_in_flight(write))
    }

    /// Records when a read piece was requested from the peer, for `ko-count`.
    fn begin_remote_read(&mut self, now: Instant, remote: &mut Peer, read: ReadKey, piece: usize, peer: PeerIndex) {
        self.reads[read].pieces[piece].state = PieceState::Remote { peer, since: now };
        if let Some(link) = remote.link_mut() {
            link.begin_read(now, key(read, piece));
        }
    }

    /// Stops the `ko-count` timer of a piece that the peer has replied to, or never will.
    fn end_remote_read(&self, peers: &mut Peers, read: ReadKey, piece: usize) {
        if let PieceState::Remote { peer, since } = self.reads[read].pieces[piece].state
            && let Some(link) = peers[peer].link_mut()
        {
            link.end_read(since, key(read, piece));
        }
    }

    fn remote_piece(&self, peer: PeerIndex, block_id: BlockId, sector: Sector) -> Option<(ReadKey, usize)> {
        let key = ReadPieceKey(usize::try_from(block_id.to_u64()).ok()?);
        let (read, piece) = split_key(key);
        let Piece { state, range, .. } = self.reads.get(read)?.pieces.get(piece)?;
        (state.is_requested_from(peer) && range.start == sector).then_some((read, piece))
    }

    /// The unacknowledged local write pieces that overlap `range` and may already be on a replica.
    fn writes_without_reply(&self, volume: &Volume, range: SectorRange) -> Vec<WriteKey> {
        let holders = volume.conflicts.holders(range, Kind::LocalWrite).into_iter();
        let writes = holders.filter_map(|owner| if let Owner::Write(write) = owner { Some(write) } else { None });
        writes.filter(|write| self.writes[*write].local != Local::Waiting || self.writes[*write].is_retry).collect()
    }

    /// Makes reads that saw, or may still see, the first attempt of a restarted write wait for the new attempt.
    pub(crate) fn transfer_deferred_reads(&mut self, old: WriteKey, new: WriteKey) {
        self.writes[new].is_retry = true;
        let seen = self.deferred_reads.iter_mut().flat_map(|read| &mut read.seen);
        seen.filter(|seen| **seen == old).for_each(|seen| *seen = new);
    }
}

//! The source side of a resync: the resync UUID, reads for the target, and its acknowledgements.
//!
//! A range stays locked from before it is read until the target confirms it, so that no application write can fall
//! between the read and the target's write.

use bytes::Bytes;

use super::{Resync, Side};
use crate::generation;
use crate::model::mutants::Mutant;
use crate::model::state::{ConnectionState, DiskState, Role};
use crate::model::time::Instant;
use crate::model::units::{BLOCK_SECTORS, SectorRange};
use crate::model::zeroes::is_zero;
use crate::replica::Resource;
use crate::replica::action::{Area, DiskOperation};
use crate::replica::admin::handler::Handler;
use crate::replica::disk::error::Attempt;
use crate::replica::disk::io::Pending;
use crate::replica::disk::metadata_writer::Then;
use crate::replica::event::DiskError;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::replica::request::conflicts::{Held, Kind};
use crate::replica::state::View;
use crate::replica::volume::Owner;
use crate::wire::framing::{Features, Stream};
use crate::wire::packet::{BlockAck, BlockId, BlockRequest, Packet, REQUEST_BYTES_MAX, ReadReply};

/// A resync request being served, until the target confirms it.
#[derive(Debug)]
pub(in crate::replica) struct SourceRead {
    volume: VolumeIndex,
    peer: PeerIndex,
    range: SectorRange,
    block_id: BlockId,
    /// The digest of the target's data, in a checksum-based resync.
    digest: Option<Bytes>,
    /// True for a thin request: an all-zero range is reported instead of sent.
    thin: bool,
    held: Option<Held>,
    reading: bool,
    /// When the data was sent, which the target must confirm.
    answered: Option<Instant>,
    /// True if the read's resync or connection has ended.
    abandoned: bool,
}

impl SourceRead {
    /// True if this read serves that volume and peer, and is not abandoned.
    pub(in crate::replica) fn is_for(&self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        (self.volume, self.peer, self.abandoned) == (volume, peer, false)
    }
}

impl Resource {
    /// Starts a resync as source by making its UUID durable. The bitmaps are merged and written, or all bits are set.
    pub(in crate::replica) fn begin_source(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let conn = self.view(volume, peer).conn;
        if !self.is_about_to_be_source(volume, peer) {
            return;
        }
        let both_count = self.role == Role::Primary && self.lease.gate.counts_own() && self.lease.gate.counts(peer);
        if both_count && self.begins_without_handshake(volume, peer) {
            // If the local disk failed during the resync, only an Inconsistent replica would remain in the in-sync set.
            // So the peer is removed from the set first. That ends the connection, and the next handshake starts the
            // resync.
            self.on_replica_lost(peer);
            return;
        }
        if self.part_from_target(volume, peer) {
            // The target must learn its future generation before it learns of the resync.
            return self.after_superblock(volume, Then::SourcePages(peer));
        }
        if !self.may_begin_resync(volume, peer, Handler::BeforeResyncSource) {
            return;
        }
        if conn == ConnectionState::Ahead && self.peers[peer].volumes[volume].requests.reuses_resync_uuid {
            return self.after_superblock(volume, Then::SourceReady(peer));
        }
        let (rules, index) = (self.history_rules(volume), self.generation_index(volume, peer));
        let target = self.peer_tuple(volume, peer).map(|tuple| tuple.current).unwrap_or_default();
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        let generations = &mut disk.superblock.generations;
        let known = target.is_none() || target.is_just_created() || target.same_as(generations.current);
        let equal = generations.bitmap[index].is_none() && known;
        generation::resync_started_source(generations, index, target, rules);
        self.peers[peer].volumes[volume].handshake.equal_start_unconfirmed |= equal;
        self.after_superblock(volume, Then::SourceReady(peer));
    }

    /// True if this node is about to be source of a resync for a resize or an invalidate.
    pub(in crate::replica) fn begins_without_handshake(&self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        let conn = self.view(volume, peer).conn;
        matches!(conn, ConnectionState::Connected | ConnectionState::StartingSyncS)
            && self.is_about_to_be_source(volume, peer)
    }

    /// True if this node was chosen as resync source, and the state still allows the resync to start.
    fn is_about_to_be_source(&self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        let view = self.view(volume, peer);
        match view.conn {
            ConnectionState::WfBitMapS | ConnectionState::StartingSyncS | ConnectionState::Ahead => true,
            ConnectionState::Connected => {
                let both = view.disk == DiskState::UpToDate && view.pdsk >= DiskState::Inconsistent;
                self.peers[peer].volumes[volume].resync.sync_added && both
            }
            _ => false,
        }
    }

    /// Enters SyncSource and sends the resync UUID, now that it is durable. Writes are mirrored again, and the target
    /// may send requests.
    pub(in crate::replica) fn source_is_ready(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let view = self.view(volume, peer);
        if !self.is_about_to_be_source(volume, peer) {
            return;
        }
        if view.conn == ConnectionState::Connected && view.pdsk != DiskState::UpToDate {
            // The target would request only the added space and the blocks it knows are bad, then claim to be UpToDate.
            let reason = "the volume grew while the peer's disk had other blocks out of sync; exchanging bitmaps again";
            return self.lose_connection(peer, ConnectionState::NetworkFailure, reason);
        }
        if self.part_from_target(volume, peer) {
            // A promotion started a generation while the UUID was being written. The target must learn of that first.
            return self.after_superblock(volume, Then::SourceReady(peer));
        }
        if self.peers[peer].volumes[volume].resync.was_aborted {
            // Acknowledgements from the previous resync must not be attributed to this one.
            let ping = self.numbered_ping(peer);
            let at = &mut self.peers[peer].volumes[volume];
            (at.resync.was_aborted, at.resync.start_after_ping) = (false, Some(ping));
            return;
        }
        if self.peers[peer].volumes[volume]
            .resync
            .start_after_ping
            .take()
            .is_some_and(|ping| !self.is_answered(peer, ping))
        {
            return;
        }
        let number = self.next_resync();
        let index = self.generation_index(volume, peer);
        let Some(disk) = self.volumes[volume].disk.as_ref() else { return };
        let id = disk.superblock.generations.bitmap[index];
        let total = self.bits_left(volume, peer);
        self.peers[peer].volumes[volume].resync.running = Some(Resync::new(number, self.out.now, total, Side::Source));
        self.peers[peer].volumes[volume].resync.sync_added = false;
        self.change_fact(volume, peer, View { conn: ConnectionState::SyncSource, ..view });
        self.send_sync_uuid(volume, peer, id);
        if total == 0 && self.version(peer) < 95 {
            self.end_resync(volume, peer, true);
        }
    }

    /// Handles the target's request for a range.
    pub(in crate::replica) fn on_resync_request(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        request: BlockRequest,
        digest: Option<Bytes>,
        thin: bool,
    ) {
        let range = SectorRange::from_bytes(request.sector, u64::from(request.bytes));
        if range.end().0 > self.volumes[volume].device_sectors || request.bytes > REQUEST_BYTES_MAX {
            let reason = format!("a resync request for {range}, beyond the device or above 1 MiB");
            return self.lose_connection(peer, ConnectionState::ProtocolError, &reason);
        }
        if self.puts_off(volume, peer) {
            return self.cancel_resync_read(volume, peer, range, request.block_id);
        }
        if !self.is_serving(volume, peer) {
            // The request predates the abort of the resync. A reply would lock the range for an acknowledgement that
            // never comes.
            return;
        }
        // A request proves that the target has durably adopted the resync UUID as its current generation.
        self.peers[peer].volumes[volume].handshake.equal_start_unconfirmed = false;
        self.peers[peer].volumes[volume].handshake.target_may_be_done = false;
        if self.volumes[volume].disk_state != DiskState::UpToDate {
            return self.refuse_source_read(volume, peer, range, request.block_id);
        }
        let read = SourceRead {
            volume,
            peer,
            range,
            block_id: request.block_id,
            digest,
            thin,
            held: None,
            reading: false,
            answered: None,
            abandoned: false,
        };
        let read = self.resync.source_reads.insert(read);
        self.peers[peer].receiver.serving_bytes += range.bytes();
        if Mutant::ResyncWithoutRangeLock.active() {
            return self.start_source_read(read);
        }
        let (held, now) = self.volumes[volume].conflicts.hold(range, Kind::ResyncRead, Owner::ResyncRead(read));
        self.resync.source_reads[read].held = Some(held);
        if now {
            self.start_source_read(read);
        }
    }

    /// Cancels a resync read and returns true if this node has gone Ahead since the request.
    fn put_off_source_read(&mut self, read: usize) -> bool {
        let SourceRead { volume, peer, range, block_id, abandoned, .. } = self.resync.source_reads[read];
        let is_put_off = !abandoned && self.puts_off(volume, peer);
        if is_put_off {
            self.cancel_resync_read(volume, peer, range, block_id);
            self.forget_source_read(read);
        }
        is_put_off
    }

    fn refuse_source_read(&mut self, volume: VolumeIndex, peer: PeerIndex, range: SectorRange, block_id: BlockId) {
        let ack = self.block_ack(volume, peer, range, block_id);
        self.send(peer, Stream::Meta, volume, &Packet::NegResyncDataReply(ack));
    }

    pub(in crate::replica) fn start_source_read(&mut self, read: usize) {
        if self.put_off_source_read(read) {
            return;
        }
        let state = &mut self.resync.source_reads[read];
        state.reading = true;
        let (volume, range) = (state.volume, state.range);
        if !self.volumes[volume].has_disk() {
            let error = DiskError { operation: "read", offset: 0, bytes: 0, reason: "the disk is gone".into() };
            return self.on_source_read(read, Err(error));
        }
        self.volumes[volume].counters.sectors_read += range.sectors;
        let operation = DiskOperation::Read { area: Area::Data, offset: range.start.byte(), bytes: range.bytes() };
        self.disk_operation(volume, Pending::SourceRead(read), operation);
    }

    pub(in crate::replica) fn on_source_read(&mut self, read: usize, result: Result<Bytes, DiskError>) {
        self.resync.source_reads[read].reading = false;
        let (volume, peer, range) = {
            let state = &self.resync.source_reads[read];
            (state.volume, state.peer, state.range)
        };
        if self.resync.source_reads[read].abandoned {
            return self.forget_source_read(read);
        }
        match result {
            Ok(_) if self.put_off_source_read(read) => {}
            Ok(payload) => self.answer_source_read(read, payload),
            Err(error) => {
                let block_id = self.resync.source_reads[read].block_id;
                if let Some(resync) = self.peers[peer].volumes[volume].resync.running.as_mut() {
                    resync.failed += range.sectors.div_ceil(BLOCK_SECTORS);
                }
                self.refuse_source_read(volume, peer, range, block_id);
                self.forget_source_read(read);
                self.on_data_error(volume, &error, Attempt::Read);
            }
        }
    }

    fn answer_source_read(&mut self, read: usize, payload: Bytes) {
        let SourceRead { volume, peer, range, block_id, thin, .. } = self.resync.source_reads[read];
        let digest = self.resync.source_reads[read].digest.take();
        let algorithm = self.peers[peer].digests.csums.as_ref().map(|csums| csums.hash);
        if let (Some(theirs), Some(algorithm)) = (digest, algorithm)
            && algorithm.digest(&payload) == theirs
        {
            self.clear_bits(volume, peer, range);
            self.note_same(volume, peer, range);
            let ack = self.block_ack(volume, peer, range, block_id);
            self.send(peer, Stream::Meta, volume, &Packet::ResyncIsInSync(ack));
            return self.forget_source_read(read);
        }
        if thin && is_zero(&payload) {
            if self.keeps_holes(volume, peer) {
                self.peers[peer].volumes[volume].counters.sectors_sent += range.sectors;
            }
            let packet = Packet::ResyncDeallocated { sector: range.start, bytes: range.bytes() as u32 };
            self.send(peer, Stream::Data, volume, &packet);
        } else {
            self.peers[peer].volumes[volume].counters.sectors_sent += range.sectors;
            let digest = self.integrity_digest(peer, &payload);
            let reply = ReadReply { sector: range.start, block_id, digest, payload };
            let packed = self.has_feature(peer, Features::LZ4).then(|| reply.packed()).flatten();
            let packet = packed.map_or(Packet::ResyncDataReply(reply), Packet::PackedResyncDataReply);
            self.send(peer, Stream::Data, volume, &packet);
        }
        self.resync.source_reads[read].answered = Some(self.out.now);
        if Mutant::ClearBitBeforeAck.active() {
            self.clear_bits(volume, peer, range);
        }
        if let Some(old) = self.peers[peer].volumes[volume].resync.serving.insert(range.start.0, read) {
            self.forget_source_read(old);
        }
    }

    /// True if this node is SyncSource or PausedSyncS. Earlier requests still arrive during a pause.
    fn is_source(&self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        matches!(self.view(volume, peer).conn, ConnectionState::SyncSource | ConnectionState::PausedSyncS)
    }

    /// True if this source has no bits left, so the target may be done and its P_STATE in flight.
    pub(in crate::replica) fn has_served_all(&self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        self.is_source(volume, peer) && self.bits_left(volume, peer) == 0
    }

    /// True if this node is the source or has since gone Ahead, where data sent earlier is still confirmed.
    fn is_serving(&self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        self.is_source(volume, peer) || self.view(volume, peer).conn == ConnectionState::Ahead
    }

    /// Handles the target's positive or negative acknowledgement of a resync range.
    pub(in crate::replica) fn on_resync_ack(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        ack: &BlockAck,
        good: bool,
    ) {
        if !self.is_serving(volume, peer) {
            // A late ack from a resync that has ended. The bits stay set.
            return;
        }
        let Some(read) = self.peers[peer].volumes[volume].resync.serving.remove(&ack.sector.0) else {
            let reason = format!("an acknowledgement of a resync block at {} that was not sent", ack.sector);
            return self.lose_connection(peer, ConnectionState::ProtocolError, &reason);
        };
        let range = self.resync.source_reads[read].range;
        if range.bytes() != u64::from(ack.bytes) {
            let reason = format!("{} bytes acknowledged of {range}", ack.bytes);
            return self.lose_connection(peer, ConnectionState::ProtocolError, &reason);
        }
        if good {
            self.clear_bits(volume, peer, range);
        } else if let Some(resync) = self.peers[peer].volumes[volume].resync.running.as_mut() {
            resync.failed += range.sectors.div_ceil(BLOCK_SECTORS);
        }
        self.forget_source_read(read);
        self.rejudge_end_of_source(volume, peer);
        let failed = self.peers[peer].volumes[volume].resync.running.as_ref().map_or(0, |resync| resync.failed);
        let source = self.view(volume, peer).conn == ConnectionState::SyncSource;
        if source && self.version(peer) < 95 && self.bits_left(volume, peer) <= failed {
            self.end_resync(volume, peer, failed == 0);
        }
    }

    /// When this read's data was sent to `peer`, if it is still unconfirmed.
    pub(in crate::replica) fn served_since(&self, read: usize, peer: PeerIndex) -> Option<Instant> {
        let read = &self.resync.source_reads[read];
        read.answered.filter(|_| read.peer == peer && !read.abandoned)
    }

    pub(in crate::replica) fn source_read_volume(&self, read: usize) -> VolumeIndex {
        self.resync.source_reads[read].volume
    }

    /// Counts a range whose checksums were equal, so that it needed no transfer.
    pub(in crate::replica) fn note_same(&mut self, volume: VolumeIndex, peer: PeerIndex, range: SectorRange) {
        if let Some(resync) = self.peers[peer].volumes[volume].resync.running.as_mut() {
            resync.same += range.sectors.div_ceil(BLOCK_SECTORS);
        }
    }

    /// The number of ranges and of sectors sent to the target and not yet confirmed.
    pub(in crate::replica) fn served(&self, volume: VolumeIndex, peer: PeerIndex) -> (u64, u64) {
        let serving = &self.peers[peer].volumes[volume].resync.serving;
        let sectors = serving.values().map(|read| self.resync.source_reads[*read].range.sectors).sum();
        (serving.len() as u64, sectors)
    }

    /// The number of ranges that the target has requested and that are not sent yet.
    pub(in crate::replica) fn unserved(&self, volume: VolumeIndex, peer: PeerIndex) -> u64 {
        let is_ours = |read: &SourceRead| read.volume == volume && read.peer == peer && !read.abandoned;
        let reads = self.resync.source_reads.iter().filter(|(_, read)| is_ours(read)).count() as u64;
        reads.saturating_sub(self.served(volume, peer).0) + self.resync_wishes(volume, peer)
    }

    fn forget_source_read(&mut self, read: usize) {
        let state = self.resync.source_reads.remove(read);
        if let Some(held) = state.held {
            self.release_interval(state.volume, held);
        }
        if !state.abandoned {
            self.peers[state.peer].receiver.count_served(state.range.bytes());
        }
    }

    /// Marks a running or ready resync read so that its result is dropped.
    fn abandon_source_read(&mut self, read: usize) {
        let state = &mut self.resync.source_reads[read];
        state.abandoned = true;
        let (peer, bytes) = (state.peer, state.range.bytes());
        self.peers[peer].receiver.count_served(bytes);
    }

    /// Drops all resync reads and queued requests of a volume, after the resync, connection or disk has ended.
    pub(in crate::replica) fn give_up_source_reads(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        self.peers[peer].volumes[volume].resync.serving.clear();
        self.forget_resync_wishes(volume, peer);
        let mine: Vec<usize> = self
            .resync
            .source_reads
            .iter()
            .filter(|(_, read)| read.volume == volume && read.peer == peer && !read.abandoned)
            .map(|(key, _)| key)
            .collect();
        for read in mine {
            let waiting = self.resync.source_reads[read]
                .held
                .is_some_and(|held| !self.volumes[volume].conflicts.is_running(held));
            if self.resync.source_reads[read].reading {
                self.abandon_source_read(read);
            } else if waiting || !self.is_ready_to_run(volume, Owner::ResyncRead(read)) {
                self.forget_source_read(read);
            } else {
                self.abandon_source_read(read);
            }
        }
    }

    /// The `data-integrity-alg` digest for an outgoing payload. Empty if the connection uses none.
    pub(in crate::replica) fn integrity_digest(&self, peer: PeerIndex, payload: &Bytes) -> Bytes {
        let version = self.version(peer);
        match &self.peers[peer].digests.integrity {
            Some(integrity) if version >= 87 => integrity.hash.digest(payload),
            _ => Bytes::new(),
        }
    }
}

//! Applies the peer's writes to the local disk.
//!
//! ```text
//! Data ─ (protocol B: acknowledge receipt) ─▶ interval free AND epoch at the front ─▶ (hot extent, if the peer has no disk)
//!      ─▶ disk ─▶ (protocol C: acknowledge) ─▶ epoch complete ─▶ flush ─▶ acknowledge the epoch
//! ```
//!
//! Every received write is completed even if the connection ends, because its receipt may have been acknowledged. Only
//! then may a new connection begin, or this node be promoted.

use bytes::Bytes;

use super::epochs::Step;
use crate::model::mutants::Mutant;
use crate::model::state::{ConnectionState, DiskState, Role};
use crate::model::units::{Sector, SectorRange};
use crate::replica::Resource;
use crate::replica::action::{Area, DiskOperation};
use crate::replica::disk::error::Attempt;
use crate::replica::disk::io::Pending;
use crate::replica::event::DiskError;
use crate::replica::index::{PeerIndex, PeerWriteKey, VolumeIndex};
use crate::replica::request::Content;
use crate::replica::request::concurrent_writes::Contest;
use crate::replica::request::conflicts::{Held, Kind};
use crate::replica::state::View;
use crate::replica::volume::Owner;
use crate::wire::framing::Stream;
use crate::wire::packet::{
    AfterSplitBrain, BarrierId, BlockId, Data, DataFlags, Packet, Pattern, ReplicationProtocol, TRIM_BYTES_MAX, Trim,
};

/// A write received from the peer.
#[derive(Debug)]
pub(in crate::replica) struct PeerWrite {
    pub(in crate::replica) volume: VolumeIndex,
    pub(in crate::replica) peer: PeerIndex,
    pub(in crate::replica) range: SectorRange,
    content: Content,
    flags: DataFlags,
    pub(in crate::replica) block_id: BlockId,
    pub(in crate::replica) epoch: u64,
    held: Option<Held>,
    interval_free: bool,
    epoch_open: bool,
    started: bool,
    /// True if the sender had no usable disk. Its own replica misses the write, so the range was marked out of sync on
    /// receipt, before any bitmap exchange, and the local activity log covers it.
    pub(in crate::replica) for_diskless: bool,
    /// The writer had no disk at all, not even one that was being compared.
    from_diskless: bool,
    /// Set if the write conflicts with a local write and is not performed here.
    pub(in crate::replica) contest: Option<Contest>,
    /// True while the write waits for its activity log extents.
    waiting_for_log: bool,
    /// True if the write's connection has ended, so no acknowledgement is sent.
    pub(in crate::replica) orphaned: bool,
    /// True if the write must fail and its range stay out of sync, because this disk is not compared yet or never
    /// adopted the resync UUID.
    void: bool,
    /// The incarnation of the disk in whose activity log the write is pinned.
    pub(in crate::replica) pin: Option<u64>,
}

/// True if the sender of a write has an outdated view of the local disk, so that the write must be refused.
fn is_mistaken(view: View) -> bool {
    match view.disk {
        // The sender means the previous disk, and this one may have missed the writes in between.
        DiskState::Negotiating => view.pdsk == DiskState::UpToDate,
        // A diskless sender compares nothing and briefly assumes that this disk is current. It would hold the only copy
        // of the write.
        DiskState::Outdated | DiskState::Consistent => {
            view.conn == ConnectionState::Connected && view.pdsk < DiskState::Inconsistent
        }
        _ => false,
    }
}

impl Resource {
    pub(in crate::replica) fn on_data(&mut self, volume: VolumeIndex, peer: PeerIndex, data: Data) {
        if !self.digest_is_right(peer, &data.digest, &data.payload) {
            let reason = format!("Digest integrity check FAILED: {} +{}", data.sector, data.payload.len());
            return self.lose_connection(peer, ConnectionState::ProtocolError, &reason);
        }
        let range = SectorRange::from_bytes(data.sector, data.payload.len() as u64);
        let content = Content::Data(data.payload);
        self.receive_write(volume, peer, range, content, data.flags, data.block_id);
    }

    pub(in crate::replica) fn on_zeroes(&mut self, volume: VolumeIndex, peer: PeerIndex, zeroes: &Trim, trim: bool) {
        if zeroes.bytes > TRIM_BYTES_MAX {
            let reason = format!("{} bytes of zeroes in one packet", zeroes.bytes);
            return self.lose_connection(peer, ConnectionState::ProtocolError, &reason);
        }
        let range = SectorRange::from_bytes(zeroes.sector, u64::from(zeroes.bytes));
        let unmap = trim || zeroes.flags.contains(DataFlags::DISCARD);
        self.receive_write(volume, peer, range, Content::Zeroes { unmap }, zeroes.flags, zeroes.block_id);
    }

    /// Handles WRITE_SAME by expanding the block over the range, unless it is all zeroes; disks have no such command.
    /// `Sizes` tells peers not to send it.
    pub(in crate::replica) fn on_write_same(&mut self, volume: VolumeIndex, peer: PeerIndex, pattern: &Pattern) {
        let Trim { sector, bytes, flags, block_id, .. } = pattern.range;
        if !self.digest_is_right(peer, &pattern.digest, &pattern.block) {
            let reason = format!("Digest integrity check FAILED: {sector} +{bytes}");
            return self.lose_connection(peer, ConnectionState::ProtocolError, &reason);
        }
        let range = SectorRange::from_bytes(sector, bytes.into());
        // Do not allocate for a write that will be refused.
        let is_on_device = range.end().0 <= self.volumes[volume].device_sectors;
        let count = if is_on_device { bytes as usize / pattern.block.len() } else { 0 };
        let content = match pattern.block.iter().all(|byte| *byte == 0) {
            true => Content::Zeroes { unmap: false },
            false => Content::Data(pattern.block.repeat(count).into()),
        };
        self.receive_write(volume, peer, range, content, flags, block_id);
    }

    fn receive_write(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        range: SectorRange,
        content: Content,
        flags: DataFlags,
        block_id: BlockId,
    ) {
        let capacity = self.volumes[volume].device_sectors;
        if range.sectors == 0 || range.end().0 > capacity {
            let reason = format!("request from peer beyond end of local disk: {range}, capacity: {capacity}s");
            return self.lose_connection(peer, ConnectionState::ProtocolError, &reason);
        }
        let view = self.view(volume, peer);
        if view.role == Role::Primary && view.peer != Role::Primary {
            let reason =
                format!("{} sent a write although it is not Primary and this node is", self.peers[peer].settings.name);
            return self.lose_connection(peer, ConnectionState::ProtocolError, &reason);
        }
        let at = &mut self.peers[peer].volumes[volume];
        at.counters.sectors_received += range.sectors;
        at.counters.application_sectors += range.sectors;
        at.counters.unacked += 1;
        at.receiver.last_write = Some(range.start);
        let for_diskless = self.view(volume, peer).pdsk < DiskState::Inconsistent && self.volumes[volume].has_disk();
        if for_diskless {
            self.mark_out_of_sync(volume, range);
            self.let_log_count(volume);
        }
        let write = self.receiver.writes.insert(PeerWrite {
            volume,
            peer,
            range,
            content,
            flags: self.effective_flags(peer, flags),
            block_id,
            epoch: 0,
            held: None,
            interval_free: false,
            epoch_open: false,
            started: false,
            for_diskless,
            from_diskless: view.pdsk <= DiskState::Failed,
            contest: None,
            waiting_for_log: false,
            orphaned: false,
            void: is_mistaken(view),
            pin: None,
        });
        self.peers[peer].receiver.received_bytes += self.receiver.writes[write].content.bytes();
        self.regulate(peer);
        let (epoch, now) = self.peers[peer].receiver.epochs.add(write);
        let state = &mut self.receiver.writes[write];
        state.epoch = epoch;
        state.epoch_open = now;
        let wants_write_ack = state.flags.contains(DataFlags::SEND_WRITE_ACK);
        if state.flags.contains(DataFlags::SEND_RECEIVE_ACK) {
            let ack = self.block_ack(volume, peer, range, block_id);
            self.send(peer, Stream::Meta, volume, &Packet::RecvAck(ack));
        }
        if Mutant::AckProtocolCOnReceipt.active() && wants_write_ack {
            let ack = self.block_ack(volume, peer, range, block_id);
            self.send(peer, Stream::Meta, volume, &Packet::WriteAck(ack));
        }
        if let Some(own) = self.rival(volume, peer, range) {
            return self.contest(write, own);
        }
        let (held, free) = self.volumes[volume].conflicts.hold(range, Kind::PeerWrite, Owner::PeerWrite(write));
        self.receiver.writes[write].held = Some(held);
        if !free {
            self.pass_local_writes(write);
        }
        if free {
            self.admit_peer_write(write);
        }
    }

    /// Marks one block out of sync when the Primary loses its disk, so that no split-brain policy treats this replica
    /// as unchanged. That disk may have failed writes that were acknowledged from this one, and only its activity log
    /// knows which. The bit is durable before the new generation.
    pub(in crate::replica) fn count_as_changed(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let has_policy = self.peers[peer].settings.after_split_brain[0] != AfterSplitBrain::Disconnect;
        let last = self.peers[peer].volumes[volume].receiver.last_write.take();
        let Some(start) = last.filter(|start| has_policy && start.0 < self.volumes[volume].device_sectors) else {
            return;
        };
        self.mark_out_of_sync(volume, SectorRange { start, sectors: 1 });
        if let Some(disk) = self.volumes[volume].usable_disk() {
            disk.write_bits_before_superblock();
        }
    }

    pub(in crate::replica) fn peer_write_volume(&self, write: PeerWriteKey) -> VolumeIndex {
        self.receiver.writes[write].volume
    }

    /// The flags of a received write. Before protocol version 100, the connection's replication protocol implies the
    /// ack flags.
    fn effective_flags(&self, peer: PeerIndex, flags: DataFlags) -> DataFlags {
        if self.version(peer) >= 100 {
            return flags;
        }
        match self.peers[peer].settings.protocol {
            ReplicationProtocol::A => flags,
            ReplicationProtocol::B => flags.with(DataFlags::SEND_RECEIVE_ACK),
            ReplicationProtocol::C => flags.with(DataFlags::SEND_WRITE_ACK),
        }
    }

    /// Frees the payload of a peer write that will not be performed.
    pub(in crate::replica) fn drop_content(&mut self, write: PeerWriteKey) {
        let state = &mut self.receiver.writes[write];
        let (peer, bytes) = (state.peer, state.content.bytes());
        state.content = Content::Zeroes { unmap: false };
        let received = &mut self.peers[peer].receiver.received_bytes;
        *received = received.saturating_sub(bytes);
        self.regulate(peer);
    }

    /// Continues a peer write whose range lock has been granted.
    pub(in crate::replica) fn admit_peer_write(&mut self, write: PeerWriteKey) {
        self.receiver.writes[write].interval_free = true;
        self.try_start_peer_write(write);
    }

    fn try_start_peer_write(&mut self, write: PeerWriteKey) {
        let state = &self.receiver.writes[write];
        if state.started || !state.interval_free || !state.epoch_open {
            return;
        }
        let (volume, range, for_diskless) = (state.volume, state.range, state.for_diskless);
        if self.gate_holds_peer_writes(volume) || self.is_beyond_durable_end(volume, range) {
            self.volumes[volume].receiver.gated_writes.push(write);
            return;
        }
        self.receiver.writes[write].started = true;
        if self.receiver.writes[write].void {
            return self.start_peer_write(write);
        }
        if for_diskless && self.volumes[volume].has_disk() {
            if !self.begin_activity(volume, crate::replica::request::activity::token_of_peer_write(write), range) {
                self.receiver.writes[write].waiting_for_log = true;
                return;
            }
            self.receiver.writes[write].pin = self.volumes[volume].disk.as_ref().map(|disk| disk.incarnation);
        }
        self.start_peer_write(write);
    }

    pub(in crate::replica) fn gate_holds_peer_writes(&self, volume: VolumeIndex) -> bool {
        let state = &self.volumes[volume];
        // A dropped disk may never finish its superblock write, and accepts no writes anyway.
        let Some(disk) = state.disk.as_ref().filter(|_| state.has_disk()) else { return false };
        disk.writer.is_log_void() || state.receiver.write_gate.is_some_and(|version| !disk.writer.is_durable(version))
    }

    /// Resumes peer writes that waited for a superblock, if it is durable or no longer needed.
    pub(in crate::replica) fn open_peer_write_gate(&mut self, volume: VolumeIndex) {
        if self.gate_holds_peer_writes(volume) {
            return;
        }
        self.volumes[volume].receiver.write_gate = None;
        for write in std::mem::take(&mut self.volumes[volume].receiver.gated_writes) {
            if self.receiver.writes[write].started {
                self.start_peer_write(write);
            } else {
                self.try_start_peer_write(write);
            }
        }
    }

    /// Submits a peer write to the disk, unless a resync began while it waited for the activity log. Fails it if the
    /// disk cannot accept it.
    pub(in crate::replica) fn start_peer_write(&mut self, write: PeerWriteKey) {
        let state = &mut self.receiver.writes[write];
        state.waiting_for_log = false;
        let (volume, range) = (state.volume, state.range);
        if self.gate_holds_peer_writes(volume) {
            self.volumes[volume].receiver.gated_writes.push(write);
            return;
        }
        let obstacle = match self.receiver.writes[write].void {
            true => Some("the disk does not accept writes from this peer"),
            false => (!self.volumes[volume].has_disk()).then_some("no disk"),
        };
        if let Some(reason) = obstacle {
            // A sender without a disk has stored the write nowhere, so this disk is not behind because of it.
            let peer = self.receiver.writes[write].peer;
            let is_nowhere = self.receiver.writes[write].from_diskless && self.exchanges_last_disk(peer);
            self.volumes[volume].receiver.has_refused_writes |= !is_nowhere;
            let (offset, bytes) = (range.start.byte(), range.bytes());
            let error = DiskError { operation: "write", offset, bytes, reason: reason.into() };
            return self.finish_peer_write(write, Err(error));
        }
        let state = &self.receiver.writes[write];
        let fua = state.flags.contains(DataFlags::FUA);
        let preflush = state.flags.contains(DataFlags::FLUSH);
        let offset = range.start.byte();
        let operation = match &state.content {
            Content::Data(payload) => {
                DiskOperation::Write { area: Area::Data, offset, payload: payload.clone(), preflush, fua }
            }
            Content::Zeroes { unmap } => {
                DiskOperation::Zero { area: Area::Data, offset, bytes: range.bytes(), unmap: *unmap, fua }
            }
        };
        self.volumes[volume].counters.sectors_written += range.sectors;
        self.disk_operation(volume, Pending::PeerWrite(write), operation);
    }

    pub(in crate::replica) fn on_peer_written(&mut self, write: PeerWriteKey, result: Result<(), DiskError>) {
        let volume = self.receiver.writes[write].volume;
        if let Err(error) = &result {
            let flags = self.receiver.writes[write].flags;
            let stable = flags.contains(DataFlags::FUA) || flags.contains(DataFlags::FLUSH);
            self.on_data_error(volume, error, Attempt::write(stable));
        }
        self.finish_peer_write(write, result);
    }

    pub(in crate::replica) fn finish_peer_write(&mut self, write: PeerWriteKey, result: Result<(), DiskError>) {
        let state = self.receiver.writes.remove(write);
        let PeerWrite { volume, peer, range, block_id, flags, epoch, orphaned, .. } = state;
        let received = &mut self.peers[peer].receiver.received_bytes;
        *received = received.saturating_sub(state.content.bytes());
        self.regulate(peer);
        if let Some(held) = state.held {
            self.release_interval(volume, held);
        }
        if let Some(incarnation) = state.pin {
            self.end_activity(volume, incarnation, range);
        }
        if result.is_err() {
            self.mark_out_of_sync(volume, range);
        }
        if !orphaned {
            let at = &mut self.peers[peer].volumes[volume];
            at.counters.unacked = at.counters.unacked.saturating_sub(1);
            if result.is_err() {
                let ack = self.block_ack(volume, peer, range, block_id);
                self.send(peer, Stream::Meta, volume, &Packet::NegAck(ack));
            } else if flags.contains(DataFlags::SEND_WRITE_ACK) && !Mutant::AckProtocolCOnReceipt.active() {
                let ack = self.block_ack(volume, peer, range, block_id);
                self.send(peer, Stream::Meta, volume, &Packet::WriteAck(ack));
            }
        }
        let mut steps = Vec::new();
        self.peers[peer].receiver.epochs.ended(epoch, &mut steps);
        self.perform_epoch_steps(peer, steps);
    }

    pub(in crate::replica) fn on_barrier(&mut self, peer: PeerIndex, barrier: BarrierId) {
        let mut steps = Vec::new();
        self.peers[peer].receiver.epochs.barrier(barrier, &mut steps);
        self.perform_epoch_steps(peer, steps);
    }

    pub(in crate::replica) fn perform_epoch_steps(&mut self, peer: PeerIndex, steps: Vec<Step>) {
        for step in steps {
            match step {
                Step::Start(write) => {
                    self.receiver.writes[write].epoch_open = true;
                    self.try_start_peer_write(write);
                }
                Step::Flush => self.flush_epoch(peer),
                Step::Acknowledge(barrier, writes) => {
                    self.send_connection(peer, Stream::Meta, &Packet::BarrierAck { barrier, writes });
                }
            }
        }
        if self.peers[peer].receiver.epochs.is_idle() {
            self.after_receive_drained(peer);
        }
    }

    /// Flushes every disk of the resource, because an epoch spans volumes. That includes a closing disk, which holds
    /// writes too.
    fn flush_epoch(&mut self, peer: PeerIndex) {
        let disks: Vec<VolumeIndex> = self
            .volumes
            .indices()
            .filter(|volume| self.volumes[*volume].holds_writes() && self.volumes[*volume].flushes_data())
            .filter(|_| !Mutant::BarrierAckWithoutFlush.active())
            .collect();
        self.peers[peer].receiver.flushes_pending = disks.len();
        for volume in &disks {
            let operation = DiskOperation::Flush { area: Area::Data };
            self.disk_operation(*volume, Pending::EpochFlush(*volume, peer), operation);
        }
        if disks.is_empty() {
            self.epoch_is_flushed(peer);
        }
    }

    pub(in crate::replica) fn on_epoch_flushed(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        result: Result<(), DiskError>,
    ) {
        if let Err(error) = result {
            // This ends the connection: the epoch stays unconfirmed.
            self.on_data_error(volume, &error, Attempt::Flush);
        }
        self.peers[peer].receiver.flushes_pending -= 1;
        if self.peers[peer].receiver.flushes_pending == 0 {
            self.epoch_is_flushed(peer);
        }
    }

    fn epoch_is_flushed(&mut self, peer: PeerIndex) {
        let mut steps = Vec::new();
        self.peers[peer].receiver.epochs.flushed(&mut steps);
        self.perform_epoch_steps(peer, steps);
    }

    /// Orphans a lost peer's writes: they are still written, in order, but not acknowledged.
    pub(in crate::replica) fn give_up_peer_writes(&mut self, peer: PeerIndex) {
        for (_, write) in self.receiver.writes.iter_mut().filter(|(_, write)| write.peer == peer) {
            write.orphaned = true;
        }
        self.forget_contenders(peer);
        for volume in self.volumes.indices() {
            self.give_up_unnamed_resync(volume, peer);
            self.open_peer_write_gate(volume);
        }
        let mut steps = Vec::new();
        self.peers[peer].receiver.epochs.end_of_stream(&mut steps);
        self.perform_epoch_steps(peer, steps);
    }

    /// Holds back the source's writes until the superblock has the resync UUID, which is still to arrive.
    pub(in crate::replica) fn hold_peer_writes(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        self.volumes[volume].receiver.write_gate = Some(u64::MAX);
        self.peers[peer].volumes[volume].resync.uuid = None;
        self.regulate(peer);
    }

    /// Fails the source's held writes when the resync UUID will never arrive. A disk that claims to be consistent under
    /// its old generation must not get them.
    pub(in crate::replica) fn give_up_unnamed_resync(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        if self.volumes[volume].receiver.write_gate != Some(u64::MAX) {
            return;
        }
        for (_, write) in self.receiver.writes.iter_mut().filter(|(_, it)| it.volume == volume && it.peer == peer) {
            // This has no effect on a write already submitted to the disk.
            write.void = true;
        }
        self.volumes[volume].receiver.write_gate = None;
        self.open_peer_write_gate(volume);
    }

    /// True if every write received from this peer has been written.
    pub(in crate::replica) fn is_drained(&self, peer: PeerIndex) -> bool {
        self.peers[peer].receiver.epochs.is_idle() && !self.receiver.writes.iter().any(|(_, write)| write.peer == peer)
    }

    /// Fails the peer writes that waited for the activity log of a disk that is gone.
    pub(in crate::replica) fn fail_waiting_peer_writes(&mut self, volume: VolumeIndex) {
        let waiting: Vec<PeerWriteKey> = self
            .receiver
            .writes
            .iter()
            .filter(|(_, write)| write.volume == volume && write.waiting_for_log)
            .map(|(key, _)| key)
            .collect();
        for write in waiting {
            let error = DiskError { operation: "write", offset: 0, bytes: 0, reason: "the disk is gone".into() };
            self.finish_peer_write(write, Err(error));
        }
    }

    /// Handles P_OUT_OF_SYNC: the peer wrote a range that it will not replicate.
    pub(in crate::replica) fn on_out_of_sync(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        sector: Sector,
        bytes: u32,
    ) {
        let range = SectorRange::from_bytes(sector, u64::from(bytes));
        if range.end().0 > self.volumes[volume].device_sectors {
            let reason = format!("an out-of-sync range {range} beyond the device");
            return self.lose_connection(peer, ConnectionState::ProtocolError, &reason);
        }
        self.outdate_answers(volume, peer, range);
        self.spoil_resync_writes(volume, range);
        self.note_their_change(volume, peer, range);
    }

    /// Handles P_BARRIER_ACK, which confirms one of this node's write epochs.
    pub(in crate::replica) fn on_barrier_ack(&mut self, peer: PeerIndex, barrier: BarrierId, writes: u32) {
        match self.peers[peer].log.confirm(barrier, writes) {
            Ok(writes) => self.on_epoch_confirmed(peer, writes),
            Err(error) => self.lose_connection(peer, ConnectionState::ProtocolError, &error.to_string()),
        }
    }

    /// The data integrity digest for the payload of a reply to the peer's read.
    pub(in crate::replica) fn digest_for(&self, peer: PeerIndex, payload: &Bytes) -> Bytes {
        self.integrity_digest(peer, payload)
    }
}

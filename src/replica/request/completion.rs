//! Write completion: when a write is acknowledged to the client, and when its state is freed.
//!
//! A piece of a write has a local part and one part per peer. It is *completed* when all parts have reached the point
//! that the protocol requires (A: handed to the socket, B: received, C: written). If the local disk lacks it, every
//! protocol waits until the peer has written it. It succeeds if at least one replica has it. It is *retired*, which
//! unpins its activity log extents, when its epoch is also confirmed.
//!
//! While a new generation is not durable or the reply gate is closed, completed pieces wait in `frozen`, in order.

use super::{Local, Net};
use crate::model::member::Incarnation;
use crate::model::mutants::Mutant;
use crate::model::state::{ConnectionState, DiskState};
use crate::replica::Resource;
use crate::replica::action::{LogLevel, RequestError};
use crate::replica::disk::error::Attempt;
use crate::replica::index::{PeerIndex, VolumeIndex, WriteKey};
use crate::wire::framing::Features;
use crate::wire::packet::BarrierId;
use crate::wire::packet::ReplicationProtocol;

/// A request whose reply is held back until the reply gate opens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replica) enum Frozen {
    Write(WriteKey),
    Flush(usize),
    /// A piece of a read that no replica could serve, by its key.
    Read(usize),
}

impl Resource {
    /// Handles the local disk's completion of a piece of a write.
    pub(in crate::replica) fn on_local_write(
        &mut self,
        write: WriteKey,
        result: Result<(), crate::replica::event::DiskError>,
    ) {
        let volume = self.requests.writes[write].volume;
        let failed = result.is_err();
        self.volumes[volume].requests.writes_cached += u64::from(!failed && !self.requests.writes[write].fua);
        if let Some(peer) = self.requests.writes[write].in_sync_with.take().filter(|_| !failed) {
            let range = self.requests.writes[write].range;
            self.clear_bits(volume, peer, range);
        }
        if let Err(error) = result {
            let range = self.requests.writes[write].range;
            self.mark_out_of_sync(volume, range);
            self.on_data_error(volume, &error, Attempt::write(self.requests.writes[write].fua));
        }
        // Set this only now: the error may also have closed the connection, which must not retire the write.
        self.requests.writes[write].local = if failed { Local::Failed } else { Local::Done };
        self.judge_contenders(write);
        if self.do_anew(write) {
            return;
        }
        self.try_complete(write);
        self.retire(write);
    }

    /// Records a write's new replication state for one peer, and completes the write if possible.
    pub(in crate::replica) fn on_net(&mut self, write: WriteKey, peer: PeerIndex, net: Net) {
        let (volume, range) = (self.requests.writes[write].volume, self.requests.writes[write].range);
        let old = self.requests.writes[write].net[peer];
        if old == Net::Written && net == Net::Accepted {
            return;
        }
        let is_only_there = self.is_only_there(write, peer);
        self.requests.writes[write].net[peer] = net;
        if net != Net::Written {
            self.requests.writes[write].in_sync_with = None;
        }
        if matches!(net, Net::Refused | Net::Lost) {
            self.mark_out_of_sync(volume, range);
            if is_only_there {
                self.note_missing(volume);
            }
        }
        if net == Net::Refused && !self.lease.gate().is_managed() {
            self.part_from_refuser(volume, peer);
        }
        if matches!(old, Net::Sent | Net::Accepted) && !matches!(net, Net::Sent | Net::Accepted) {
            let pending = &mut self.peers[peer].volumes[volume].counters.pending_acks;
            *pending = pending.saturating_sub(1);
        }
        self.try_complete(write);
    }

    /// True if the write needs nothing more from this peer to complete under the replication protocol.
    fn net_is_complete(&self, write: WriteKey, peer: PeerIndex) -> bool {
        match self.requests.writes[write].net[peer] {
            Net::Sent | Net::Retry => false,
            Net::Accepted => self.peers[peer].settings.protocol != ReplicationProtocol::C && self.is_saved_here(write),
            Net::NotSent | Net::Written | Net::Refused | Net::Lost => true,
        }
    }

    pub(in crate::replica) fn try_complete(&mut self, write: WriteKey) {
        let state = &self.requests.writes[write];
        if state.completed || state.frozen || matches!(state.local, Local::Waiting | Local::Running) {
            return;
        }
        if let Some(peer) = self.peers.indices().find(|peer| !self.net_is_complete(write, *peer)) {
            if self.requests.writes[write].net[peer] == Net::Accepted {
                // The local disk lacks the write, so the peer must have written it. Only the epoch's confirmation shows
                // that.
                self.close_epoch(peer);
            }
            return;
        }
        let (volume, starved) = (state.volume, state.starved);
        if self.is_in_the_way(write) {
            return self.restart_behind(write);
        }
        if self.lease.gate().is_managed() && self.is_saved(write) && !Mutant::ReplyAfterInSyncCopyRefused.active() {
            self.report_replicas_without(write);
        }
        let starves = self.suspended_no_data && !self.is_saved(write);
        if starves || !self.gate_is_open(volume) {
            let state = &mut self.requests.writes[write];
            state.frozen = true;
            state.starved |= starves;
            self.volumes[volume].requests.frozen.push(Frozen::Write(write));
        } else if starved && !self.is_saved(write) && self.reaches_data(volume) {
            self.restart_write(write);
            self.retire(write);
        } else {
            self.complete_write(write);
            self.retire(write);
        }
    }

    /// True if an up-to-date replica has the write. A resync target does not count, because it cannot serve reads.
    /// Neither does an unreachable peer, whose data the local disk may overwrite on reconnect.
    fn is_saved(&self, write: WriteKey) -> bool {
        let state = &self.requests.writes[write];
        let on_peer = |peer: PeerIndex| state.net[peer] == Net::Written && self.is_good_there(state.volume, peer);
        self.is_saved_here(write) || (!state.starved && self.peers.indices().any(on_peer))
    }

    pub(in crate::replica) fn is_saved_here(&self, write: WriteKey) -> bool {
        let state = &self.requests.writes[write];
        state.local == Local::Done && self.volumes[state.volume].disk_state == DiskState::UpToDate
    }

    /// True if replies may be sent: the generation they need is durable, nothing is suspended, and the reply gate is
    /// open.
    pub(in crate::replica) fn gate_is_open(&self, volume: VolumeIndex) -> bool {
        let is_named = self.volumes[volume].generations.peer_uuid_deadline.is_none() && !self.is_yet_to_part(volume);
        (!self.is_gated(volume) && is_named || Mutant::ReplyBeforeGenerationDurable.active())
            && self.lease.gate().is_open(self.out.now)
    }

    /// True if replies wait for a superblock write that is not durable yet.
    pub(in crate::replica) fn is_gated(&self, volume: VolumeIndex) -> bool {
        let state = &self.volumes[volume];
        state
            .requests
            .reply_gate
            .zip(state.disk.as_ref())
            .is_some_and(|(version, disk)| !disk.writer.is_durable(version))
    }

    /// Resumes the replies and peer writes that waited for a superblock to become durable.
    pub(in crate::replica) fn open_gates(&mut self, volume: VolumeIndex) {
        if self.volumes[volume].requests.reply_gate.is_some() && self.gate_is_open(volume) {
            self.volumes[volume].requests.reply_gate = None;
            self.release_frozen(volume);
        }
        self.open_peer_write_gate(volume);
    }

    /// Sends writes awaiting retransmission, then retries every request whose reply was held back.
    pub(in crate::replica) fn release_frozen(&mut self, volume: VolumeIndex) {
        self.send_owed(volume);
        for frozen in std::mem::take(&mut self.volumes[volume].requests.frozen) {
            match frozen {
                Frozen::Write(write) => {
                    self.requests.writes[write].frozen = false;
                    self.try_complete(write);
                    self.retire(write);
                }
                Frozen::Flush(flush) => self.try_complete_flush(volume, flush),
                Frozen::Read(key) => self.restart_read(key),
            }
        }
    }

    fn complete_write(&mut self, write: WriteKey) {
        let state = &mut self.requests.writes[write];
        state.completed = true;
        let (volume, parent) = (state.volume, state.parent);
        let saved = self.is_saved(write);
        if saved && self.requests.writes[write].local == Local::Failed {
            self.leave_disk_behind(volume);
        }
        let state = &mut self.requests.writes[write];
        let held = state.held.take().expect("a running write holds its interval");
        let epochs = state.epoch;
        self.volumes[volume].requests.writes_running -= 1;
        self.release_interval(volume, held);
        self.dismiss_contenders(write);
        for (peer, epoch) in self.peers.indices().zip(epochs.into_iter()) {
            if epoch.is_some_and(|epoch| epoch == self.peers[peer].log.open())
                && !Mutant::ConcurrentPeerWritesToOneBlock.active()
            {
                self.order_behind(write, peer);
            }
        }
        let failure =
            (!saved).then(|| if self.volumes[volume].has_disk() { RequestError::Disk } else { RequestError::NoData });
        self.finish_piece(parent, failure);
        self.answer_late_reads(write, failure);
    }

    /// Closes the write epoch, so that writes issued after this write's reply fall into a later one. If both disks have
    /// the write, later writes are ordered anyway and a barrier only adds an unrequested flush, so it may be delayed
    /// and shared (`barrier-delay`).
    fn order_behind(&mut self, write: WriteKey, peer: PeerIndex) {
        let (state, settings) = (&self.requests.writes[write], &self.peers[peer].settings);
        let may_wait = settings.protocol == ReplicationProtocol::C
            && !settings.barrier_delay.is_zero()
            && self.has_feature(peer, Features::WORDS)
            && state.net[peer] == Net::Written
            && self.is_saved_here(write)
            && self.is_in_step(state.volume, peer);
        let due = self.out.now + settings.barrier_delay;
        if may_wait { self.peers[peer].log.close_by(due) } else { self.close_epoch(peer) }
    }

    /// Notes that only the peer has data that applications have seen. An attached disk has the range in its bitmap; a
    /// dropped disk has no such record.
    pub(in crate::replica) fn leave_disk_behind(&mut self, volume: VolumeIndex) {
        let state = &mut self.volumes[volume];
        state.generations.disk_missed_writes |= state.disk_state < DiskState::Inconsistent;
    }

    fn finish_piece(&mut self, parent: usize, failure: Option<RequestError>) {
        let request = &mut self.requests.parents[parent];
        request.pieces -= 1;
        request.error = request.error.or(failure);
        if request.pieces == 0 {
            let request = self.requests.parents.remove(parent);
            self.reply(request.id, request.error.map_or(Ok(Vec::new()), Err));
        }
    }

    /// Frees a completed write and unpins its extents, once every peer has confirmed it or been given up on.
    pub(in crate::replica) fn retire(&mut self, write: WriteKey) {
        let Some(state) = self.requests.writes.get(write) else { return };
        let busy = !state.completed || state.local == Local::Running || state.epoch.iter().any(Option::is_some);
        if busy {
            return;
        }
        let state = self.requests.writes.remove(write);
        if let Some(incarnation) = state.pin {
            self.end_activity(state.volume, incarnation, state.range);
        }
    }

    /// Handles P_BARRIER_ACK, which confirms one of this node's write epochs.
    pub(in crate::replica) fn on_barrier_ack(&mut self, peer: PeerIndex, barrier: BarrierId, writes: u32) {
        match self.peers[peer].log.confirm(barrier, writes) {
            Ok(writes) => self.on_epoch_confirmed(peer, writes),
            Err(error) => self.lose_connection(peer, ConnectionState::ProtocolError, &error.to_string()),
        }
    }

    /// Handles the peer's confirmation of a write epoch that contained `writes`.
    pub(in crate::replica) fn on_epoch_confirmed(&mut self, peer: PeerIndex, writes: Vec<WriteKey>) {
        for write in writes {
            self.leave_epoch(write, peer);
            let state = &mut self.requests.writes[write];
            if Mutant::LeakExtentOnEarlyBarrierAck.active() && state.local == Local::Running {
                state.pin = None;
            }
            if matches!(state.net[peer], Net::Sent | Net::Accepted) {
                self.on_net(write, peer, Net::Written);
            }
            self.retire(write);
        }
        self.settle_flushes();
    }

    /// Detaches a write from its epoch, which was confirmed or abandoned, or no longer contains it. Returns the epoch's
    /// number.
    pub(in crate::replica) fn leave_epoch(&mut self, write: WriteKey, peer: PeerIndex) -> Option<u64> {
        let state = &mut self.requests.writes[write];
        let (volume, sectors) = (state.volume, state.range.sectors);
        let epoch = state.epoch[peer].take()?;
        let in_flight = &mut self.peers[peer].volumes[volume].requests.in_flight_sectors;
        *in_flight -= sectors;
        Some(epoch)
    }

    /// Handles the writes that a lost peer has not confirmed, and may therefore lack.
    pub(in crate::replica) fn give_up_unconfirmed(&mut self, peer: PeerIndex, start: Option<Incarnation>) {
        for (_, write) in self.requests.writes.iter_mut().filter(|(_, write)| write.in_sync_with == Some(peer)) {
            write.in_sync_with = None;
        }
        for (_, write) in
            self.requests.writes.iter_mut().filter(|(_, write)| !write.completed && write.epoch[peer].is_none())
        {
            // The peer has it, but under the same generation as the local disk. If the local write fails, it is resent
            // when the peer returns.
            write.starved |= write.net[peer] == Net::Written;
        }
        self.give_up_retries(peer);
        let writes = self.peers[peer].log.abandon();
        let writes = self.keep(peer, start, writes);
        self.give_up_writes(peer, writes);
    }

    /// Marks unacknowledged writes out of sync when the peer loses its disk. Its negative acks might arrive only after
    /// its next disk has received the bitmap.
    pub(in crate::replica) fn mark_unacknowledged(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        for (_, write) in
            self.requests.writes.iter_mut().filter(|(_, write)| write.volume == volume && !write.completed)
        {
            // If the local write fails, the lost disk's copy must not count as success: that disk may return before it
            // is known to be outdated.
            write.starved |= write.net[peer] != Net::NotSent;
        }
        let writes = self.requests.writes.iter().map(|(_, write)| write);
        let sent =
            writes.filter(|write| write.volume == volume && matches!(write.net[peer], Net::Sent | Net::Accepted));
        for range in sent.map(|write| write.range).collect::<Vec<_>>() {
            self.mark_out_of_sync(volume, range);
        }
    }

    /// Handles writes that the peer will never confirm: keeps them for retransmission or marks them out of sync.
    pub(in crate::replica) fn give_up_writes(&mut self, peer: PeerIndex, writes: Vec<WriteKey>) {
        if !writes.is_empty() {
            let name = self.peers[peer].settings.name.clone();
            self.log(LogLevel::Debug, format!("{} unconfirmed writes to {name} marked out of sync", writes.len()));
        }
        for write in writes {
            if self.owe(write, peer) {
                continue;
            }
            self.leave_epoch(write, peer);
            let state = &mut self.requests.writes[write];
            // A write that has no reply yet may be restarted.
            let acked = state.net[peer] == Net::Written && state.completed;
            let range = state.range;
            let volume = state.volume;
            if acked {
                if !Mutant::MarkOnlyUnackedWrites.active() {
                    self.mark_out_of_sync(volume, range);
                }
            } else {
                self.on_net(write, peer, Net::Lost);
            }
            self.retire(write);
        }
        self.settle_flushes();
    }

    /// True if no application write or flush is in flight on the volume.
    pub(in crate::replica) fn is_quiet(&self, volume: VolumeIndex) -> bool {
        self.volumes[volume].requests.writes_running == 0 && self.volumes[volume].requests.flushes.is_empty()
    }
}

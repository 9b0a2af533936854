//! Resolves concurrent writes to the same sectors by two Primaries.
//!
//! Each node has written and sent its own write when it receives the other's. Both must end with the same data. The
//! node with DRBD's resolve-conflicts flag decides, and the other waits for the decision.
//!
//! ```text
//! the deciding node                                    the other node
//! local in flight, peer's arrives:                     local in flight, peer's arrives and waits for it
//!   local covers it ─ local durable ─▶ Superseded ───▶ local completes ─▶ peer's is written
//!   else            ─ local written ─▶ RetryWrite ───▶ local is requeued ─▶ peer's is written ─▶ local is retried
//! ```
//!
//! Both sides remove a write rejected this way from its epoch. The receiver keeps the epoch open until its own write is
//! acknowledged, because kernel DRBD counts a write until it has finished there. No epoch confirmation will therefore
//! tell a flush on the other node that a superseded write is durable, so the covering write is flushed before
//! Superseded is sent.
//!
//! If the connection ends before the decision arrives, the other node acts as if it had received RetryWrite.
//!
//! The deciding node must know which acknowledgements the peer had received when it sent a write. Writes and
//! acknowledgements share one sequence across two streams, and a write is processed only after all lower numbers have
//! arrived ([`Resource::process_in_sequence`]).
//!
//! **There is no deadlock.** A peer write waits only for earlier work: peer writes and their epochs, resync reads and
//! writes, and local writes *that have been submitted*. All other local writes let it pass
//! ([`Resource::overtake_local_writes`]).
//!
//! - On the deciding node, a submitted but unacknowledged local write blocks no peer write. The peer write is rejected
//!   at once, and
//!   the peer is notified when the local write completes on disk. So a peer write waits only for local disks.
//! - On the other node, a submitted local write waits until the deciding node rejects or writes it. Both finish, by the
//!   previous
//!   point, so peer writes finish here too.
//! - A resync adds no cycle. The target submits no write to sectors that it has requested, and requests none that it is
//!   writing, so
//!   its writes never wait for a read on the source. Resync data waits for earlier peer writes, and those never wait
//!   for a local
//!   write that waits for the resync data. Letting peer writes pass breaks that cycle.
//! - A local write that waits for sectors pins no activity log extent, unless it is a retry. A retry waits for peer
//!   writes that need
//!   no extent.
//!
//! `promotion` decides which node may be Primary, and `generation` handles two Primaries that were disconnected.

use shimai_model::ids::VolumeNumber;
use shimai_model::state::Role;
use shimai_model::units::SectorRange;
use shimai_wire::framing::Stream;
use shimai_wire::packet::{BlockAck, Packet, ReplicationProtocol};

use crate::Resource;
use crate::connection::link::Link;
use crate::connection::reader::DeferredWrite;
use crate::disk::error::Attempt;
use crate::event::DiskError;
use crate::index::{PeerIndex, PeerWriteKey, VolumeIndex, WriteKey};
use crate::lease::state::LeaseState;
use crate::output::Output;
use crate::peer::{Peer, PeerVolume, Peers};
use crate::receiver::peer_write::WriteHeader;
use crate::receiver::state::ReceiverState;
use crate::request::conflicts::Kind;
use crate::request::reply::Frozen;
use crate::request::state::RequestState;
use crate::request::write::Stage;
use crate::request::{Local, Net, Write};
use crate::volume::{Owner, Volume, Volumes};

/// The first protocol version that supports RetryWrite.
const VERSION_MIN: u32 = 100;

impl Resource {
    /// Processes a data stream packet in sequence. On the deciding node, a write waits until the peer's earlier packets
    /// on the meta stream have arrived.
    pub(crate) fn process_in_sequence(&mut self, peer: PeerIndex, number: VolumeNumber, packet: Packet) {
        let sequence = match &packet {
            Packet::Data(data) => Some(data.sequence),
            Packet::Trim(trim) | Packet::Zeroes(trim) => Some(trim.sequence),
            Packet::WriteSame(pattern) => Some(pattern.range.sequence),
            _ => None,
        };
        let volume = self.volumes.position(|volume| volume.settings.number == number);
        if let (Some(sequence), Some(volume)) = (sequence, volume) {
            let is_early = self.peers[peer].volumes[volume].connection.has_overtaken(sequence);
            if is_early && self.peers[peer].resolves_conflicts(&self.lease) {
                let now = self.out.now;
                if let Some(link) = self.peers[peer].link_mut() {
                    link.defer(DeferredWrite { since: now, number, packet });
                }
                return self.update_throttle(peer);
            }
            self.peers[peer].volumes[volume].note_sequence(sequence);
        }
        self.on_packet(peer, Stream::Data, number, packet);
    }

    /// Retries the write held back by `process_in_sequence`, after a packet arrived on the meta stream.
    pub(crate) fn resume_deferred_write(&mut self, peer: PeerIndex) {
        let Some(DeferredWrite { since, number, packet }) = self.peers[peer].link_mut().and_then(Link::take_deferred)
        else {
            return;
        };
        self.process_in_sequence(peer, number, packet);
        if let Some(link) = self.peers[peer].link_mut()
            && let Some(again) = link.take_deferred()
        {
            return link.defer(DeferredWrite { since, ..again });
        }
        self.update_throttle(peer);
        self.read_packets(peer, Stream::Data);
    }

    /// Registers peer write `write` as conflicting with local write `own`. The peer write is not performed here.
    pub(crate) fn begin_write_conflict(&mut self, write: PeerWriteKey, own: WriteKey) {
        let peer = self.receiver.write(write).header().peer;
        self.receiver.begin_conflict(&mut self.peers[peer].receiver, write);
        self.update_throttle(peer);
        self.requests.writes[own].conflicting_peer_writes.push(write);
        if self.requests.writes[own].local != Local::Running {
            self.resolve_conflict(write, own);
        }
    }

    /// Decides the peer writes that conflict with `own`, after `own` has completed on the local disk.
    pub(crate) fn resolve_conflicts(&mut self, own: WriteKey) {
        for write in self.requests.writes[own].conflicting_peer_writes.clone() {
            self.resolve_conflict(write, own);
        }
    }

    fn resolve_conflict(&mut self, write: PeerWriteKey, own: WriteKey) {
        let local_write = &self.requests.writes[own];
        let WriteHeader { volume, peer, range, .. } = self.receiver.write(write).header();
        let is_covered = local_write.range.contains(range);
        if local_write.local != Local::Done || !self.volumes[volume].has_disk() {
            self.fail_conflicting_write(write);
        } else if !is_covered {
            self.send_conflict_result(write, Packet::RetryWrite);
        } else if self.volumes[volume].flushes_data() {
            self.with_receiver(volume, peer, |receiver, context| receiver.flush_covering_write(context, write));
        } else {
            self.send_conflict_result(write, Packet::Superseded);
        }
    }

    /// Fails a conflicting peer write because the local write failed. That write covers nothing, and nothing else will
    /// be written.
    fn fail_conflicting_write(&mut self, write: PeerWriteKey) {
        self.requests
            .writes
            .iter_mut()
            .for_each(|(_, own)| own.conflicting_peer_writes.retain(|other| *other != write));
        let range = self.receiver.write(write).header().range;
        let offset = range.start.byte();
        let bytes = range.bytes();
        let reason = "the write that was to come first has failed".into();
        self.finish_peer_write(write, Err(DiskError { operation: "write", offset, bytes, reason }));
    }

    fn send_conflict_result(&mut self, write: PeerWriteKey, make_packet: fn(BlockAck) -> Packet) {
        let WriteHeader { volume, peer, .. } = self.receiver.write(write).header();
        self.with_receiver(volume, peer, |receiver, context| receiver.reject_write(context, write, make_packet));
    }

    /// Handles the flush of a local write that covers a peer write, and sends Superseded if it succeeded.
    pub(crate) fn on_conflict_flushed(&mut self, write: PeerWriteKey, result: Result<(), DiskError>) {
        let state = self.receiver.write(write);
        let volume = state.header().volume;
        let is_over = state.is_conflict_over();
        let is_wanted = !state.is_orphaned();
        let failed = result.is_err();
        if let Err(error) = result {
            self.on_data_error(volume, &error, Attempt::Flush);
        }
        match (is_wanted, failed) {
            (true, true) => self.fail_conflicting_write(write),
            (true, false) => {
                self.send_conflict_result(write, Packet::Superseded);
                if is_over {
                    self.withdraw_peer_write(write);
                }
            }
            (false, _) => self.withdraw_peer_write(write),
        }
    }

    /// Drops the peer writes that conflicted with `own` once `own` is acknowledged: the peer has finished them by then.
    pub(crate) fn drop_conflicting_writes(&mut self, own: WriteKey) {
        for write in std::mem::take(&mut self.requests.writes[own].conflicting_peer_writes) {
            self.end_write_conflict(write);
        }
    }

    fn end_write_conflict(&mut self, write: PeerWriteKey) {
        if self.receiver.end_conflict(write) {
            self.withdraw_peer_write(write);
        }
    }

    fn withdraw_peer_write(&mut self, write: PeerWriteKey) {
        let peer = self.receiver.write(write).header().peer;
        let steps = self.receiver.withdraw_write(&mut self.peers[peer].receiver, write);
        self.perform_epoch_steps(peer, steps);
    }

    /// Drops a lost peer's conflicting writes, since no decision can be sent any more.
    pub(crate) fn drop_conflicts_of_peer(&mut self, peer: PeerIndex) {
        for write in self.receiver.conflicting_writes(peer).collect::<Vec<_>>() {
            self.requests
                .writes
                .iter_mut()
                .for_each(|(_, own)| own.conflicting_peer_writes.retain(|other| *other != write));
            self.end_write_conflict(write);
        }
    }

    /// Lets a blocked peer write pass overlapping local writes that are not yet submitted or must be retried.
    pub(crate) fn overtake_local_writes(&mut self, write: PeerWriteKey) {
        let WriteHeader { volume, peer, range, for_diskless: needs_log, .. } = self.receiver.write(write).header();
        let own = self.volumes[volume].conflicts.holders(range, Kind::LocalWrite);
        let own: Vec<WriteKey> =
            own.into_iter().filter_map(|it| if let Owner::Write(own) = it { Some(own) } else { None }).collect();
        let waiting = own.iter().copied().filter(|own| self.requests.writes[*own].local == Local::Waiting);
        let waiting: Vec<WriteKey> = waiting.collect();
        self.requeue_local_writes(volume, &waiting);
        for own in own {
            if self.requests.writes[own].net[peer] == Net::Retry && self.requests.writes[own].local != Local::Running {
                self.restart_at_queue_end(own);
            }
        }
        if needs_log {
            self.unpin_waiting(volume, range);
        }
    }

    /// Unpins the extents of waiting local writes, because a peer write ahead of them needs an activity log slot. The
    /// peer is diskless, so the range is out of sync in any case.
    fn unpin_waiting(&mut self, volume: VolumeIndex, range: SectorRange) {
        for owner in self.volumes[volume].conflicts.holders(range, Kind::LocalWrite) {
            if let Owner::Write(own) = owner
                && self.requests.writes[own].local == Local::Waiting
                && self.requests.writes[own].pin.is_some()
            {
                let range = self.requests.writes[own].range;
                self.mark_out_of_sync(volume, range);
                self.requests.writes[own].unpin(&mut self.volumes);
            }
        }
    }

    /// Handles Superseded: the peer's write covers the local one, which counts as written there and then overwritten.
    pub(crate) fn on_superseded(&mut self, volume: VolumeIndex, peer: PeerIndex, ack: &BlockAck) {
        if let Some(write) = self.acknowledged_write(volume, peer, ack) {
            self.requests.writes[write].withdraw_write(&mut self.out, &mut self.peers[peer], write, peer);
            self.on_peer_result(write, peer, Net::Written);
            self.requests.retire(&self.rules, &mut self.volumes, &self.peers, write);
            self.settle_flushes();
        }
    }

    /// Handles RetryWrite: the peer's write goes first. It is in flight, or has arrived and waits for the local one.
    pub(crate) fn on_retry(&mut self, volume: VolumeIndex, peer: PeerIndex, ack: &BlockAck) {
        if let Some(write) = self.acknowledged_write(volume, peer, ack) {
            self.requests.writes[write].withdraw_write(&mut self.out, &mut self.peers[peer], write, peer);
            self.on_peer_result(write, peer, Net::Retry);
            self.restart_if_retry_due(write);
            self.settle_flushes();
        }
    }

    /// Restarts a write that got RetryWrite, once its local I/O is done and the conflicting peer write has arrived.
    /// Returns true if a new write has replaced it.
    pub(crate) fn restart_if_retry_due(&mut self, write: WriteKey) -> bool {
        let state = &self.requests.writes[write];
        let is_retry_due = state.net.contains(&Net::Retry) && state.local != Local::Running;
        let theirs = |volume: VolumeIndex, range| self.volumes[volume].conflicts.holders(range, Kind::PeerWrite);
        if !is_retry_due || theirs(state.volume, state.range).is_empty() {
            return false;
        }
        self.restart_at_queue_end(write);
        true
    }

    /// After a disconnect, requeues frozen writes behind the received peer writes that they block.
    pub(crate) fn requeue_blocking_writes(&mut self) {
        let frozen = self.requests.writes.iter().filter(|(_, write)| write.stage == Stage::Frozen);
        for write in frozen.map(|(key, _)| key).collect::<Vec<_>>() {
            if self.requests.writes[write].blocks_peer_write(&self.lease, &self.volumes, &self.peers) {
                self.restart_at_queue_end(write);
            }
        }
    }

    /// Replaces a write with a copy queued behind all waiting I/O. Its extents stay pinned, because the disks differ
    /// until it is redone.
    pub(crate) fn restart_at_queue_end(&mut self, old: WriteKey) {
        let state = &mut self.requests.writes[old];
        let volume = state.volume;
        let range = state.range;
        let mut again = Write::new(state.parent, volume, range, state.content.clone(), state.fua);
        again.pin = state.pin.take();
        again.skip_partial_check();
        let held = state.held.take().expect("a write that is not completed holds its interval");
        state.stage = Stage::Completed;
        self.volumes[volume].requests.writes_running -= 1;
        self.volumes[volume].requests.frozen.retain(|frozen| *frozen != Frozen::Write(old));
        let new = self.requests.writes.insert(again);
        self.requests.transfer_deferred_reads(old, new);
        self.release_range_lock(volume, held);
        let (held, now) = self.volumes[volume].conflicts.hold(range, Kind::LocalWrite, Owner::Write(new));
        self.requests.writes[new].held = Some(held);
        self.requests.retire(&self.rules, &mut self.volumes, &self.peers, old);
        if now {
            self.on_write_locked(new);
        }
    }

    /// After a disconnect, stops writes that got RetryWrite from waiting for a peer write that never arrived.
    pub(crate) fn abort_retries(&mut self, peer: PeerIndex) {
        let writes = self.requests.writes.iter().filter(|(_, write)| write.net[peer] == Net::Retry);
        for write in writes.map(|(key, _)| key).collect::<Vec<_>>() {
            self.on_peer_result(write, peer, Net::Lost);
            self.requests.retire(&self.rules, &mut self.volumes, &self.peers, write);
        }
    }
}

impl Write {
    fn withdraw_write(&mut self, out: &mut Output, remote: &mut Peer, write: WriteKey, peer: PeerIndex) {
        let epoch = self.remove_from_epoch(remote, peer);
        if let Some(barrier) = epoch.and_then(|epoch| remote.log.withdraw(epoch, write)) {
            remote.send_connection(out, Stream::Data, &Packet::Barrier(barrier));
        }
    }

    /// True if a write from a lost peer waits for this locally finished write, which must then let it pass and be
    /// retried. The peer may have completed its write long ago, so it must not overwrite an acknowledged one. Also, the
    /// local write may be frozen until the peer reconnects, which requires the peer's writes to finish.
    pub(crate) fn blocks_peer_write(&self, lease: &LeaseState, volumes: &Volumes, peers: &Peers) -> bool {
        let is_gone = |peer: PeerIndex| {
            peers[peer].link().is_none() && self.epoch[peer].is_none() && peers[peer].allows_two_primaries(lease)
        };
        peers.indices().any(is_gone) && !volumes[self.volume].conflicts.holders(self.range, Kind::PeerWrite).is_empty()
    }
}

impl ReceiverState {
    /// True if a conflict with one of the peer's writes is being resolved. Later writes wait until the peer
    /// acknowledges the local write, which may depend on a packet that this node has not read yet.
    pub(crate) fn has_open_conflict(&self, role: Role, peer: PeerIndex) -> bool {
        role == Role::Primary && self.conflicting_writes(peer).next().is_some()
    }
}

impl RequestState {
    /// The unacknowledged local write that conflicts with a peer write to `range`. Always `None` except on the deciding
    /// node.
    pub(crate) fn conflicting_local_write(
        &self,
        lease: &LeaseState,
        volume: &Volume,
        remote: &Peer,
        peer: PeerIndex,
        range: SectorRange,
    ) -> Option<WriteKey> {
        let own = volume.conflicts.holders(range, Kind::LocalWrite).into_iter();
        own.filter_map(|owner| if let Owner::Write(write) = owner { Some(write) } else { None }).find(|write| {
            matches!(self.writes[*write].net[peer], Net::Sent | Net::Accepted) && remote.resolves_conflicts(lease)
        })
    }
}

impl PeerVolume {
    /// Records the highest sequence number received from the peer.
    pub(crate) fn note_sequence(&mut self, sequence: u32) {
        self.connection.note_peer_sequence(sequence);
    }
}

impl Peer {
    /// Whether this node and that peer may be Primary at once.
    pub(crate) fn allows_two_primaries(&self, lease: &LeaseState) -> bool {
        let settings = &self.settings;
        let is_new_enough = self.link().is_none_or(|link| {
            let is_agreed = link.is_up();
            !is_agreed || link.version() >= VERSION_MIN
        });
        let is_allowed = settings.allow_two_primaries && !lease.gate().is_managed();
        is_allowed && settings.protocol == ReplicationProtocol::C && is_new_enough
    }

    /// True if dual-Primary mode lets this node write without waiting for the peer's writes to finish.
    pub(crate) fn may_write_concurrently(&self, lease: &LeaseState) -> bool {
        let is_peer_primary = self.link().is_some() && self.role == Role::Primary;
        is_peer_primary && self.allows_two_primaries(lease)
    }

    /// The most writes in one epoch. Kernel DRBD never confirms an epoch in which it rejected a write, so each write
    /// that may be rejected gets its own.
    pub(crate) fn epoch_writes_max(&self, lease: &LeaseState) -> usize {
        let may_be_refused = self.may_write_concurrently(lease) && !self.resolves_conflicts(lease);
        if may_be_refused { 1 } else { self.settings.epoch_writes_max as usize }
    }

    fn resolves_conflicts(&self, lease: &LeaseState) -> bool {
        self.allows_two_primaries(lease) && self.link().is_some_and(|link| link.resolves_conflicts())
    }
}

//! Step 7 of a write, confirm: a barrier closes the write's epoch, and the peer confirms that the epoch is durable.
//!
//! A completed piece is then *retired*, which unpins its activity log extents. If the peer is lost first, the piece is
//! marked out of sync, or kept to be sent again (`kept_writes` or `retransmit`). `transfer_log` holds the epochs.

use shimai_model::member::Incarnation;
use shimai_model::mutants::Mutant;
use shimai_model::state::ConnectionState;
use shimai_wire::framing::{Features, Stream};
use shimai_wire::packet::{BarrierId, Packet, ReplicationProtocol};

use super::Write;
use super::state::RequestState;
use super::write::{Local, Net};
use crate::Resource;
use crate::action::LogLevel;
use crate::index::{PeerIndex, VolumeIndex, WriteKey};
use crate::output::Output;
use crate::peer::{Peer, Peers};
use crate::rules::Rules;
use crate::volume::Volumes;

impl Resource {
    /// Closes the write epoch, so that writes issued after this write's reply fall into a later one. If both disks have
    /// the write, later writes are ordered anyway and a barrier only adds an unrequested flush, so it may be delayed
    /// and shared (`barrier-delay`).
    pub(super) fn close_epoch_after_write(&mut self, write: WriteKey, peer: PeerIndex) {
        let state = &self.requests.writes[write];
        let settings = &self.peers[peer].settings;
        let may_wait = settings.protocol == ReplicationProtocol::C
            && !settings.barrier_delay.is_zero()
            && self.peers[peer].has_feature(Features::WORDS)
            && state.net[peer] == Net::Written
            && (self.requests.writes[write].is_on_current_disk(&self.volumes) || self.rules.hold_replies_for_copies())
            && self.view(state.volume, peer).is_peer_current();
        let due = self.out.now + settings.barrier_delay;
        if !may_wait {
            self.peers[peer].close_epoch(&mut self.out);
        } else if self.peers[peer].allows_unordered_writes() {
            self.peers[peer].extend_epoch(&mut self.out);
        } else {
            self.peers[peer].log.close_by(due);
        }
    }

    /// Handles P_BARRIER_ACK, which confirms one of this node's write epochs.
    pub(crate) fn on_barrier_ack(&mut self, peer: PeerIndex, barrier: BarrierId, writes: u32) {
        match self.peers[peer].log.confirm(barrier, writes) {
            Ok(writes) => self.on_epoch_confirmed(peer, writes),
            Err(error) => self.lose_connection(peer, ConnectionState::ProtocolError, error.to_string()),
        }
    }

    /// Handles the peer's confirmation of a write epoch that contained `writes`.
    pub(crate) fn on_epoch_confirmed(&mut self, peer: PeerIndex, writes: Vec<WriteKey>) {
        for write in writes {
            self.requests.writes[write].remove_from_epoch(&mut self.peers[peer], peer);
            let state = &mut self.requests.writes[write];
            if Mutant::LeakExtentOnEarlyBarrierAck.active() && state.local == Local::Running {
                state.pin = None;
            }
            if matches!(state.net[peer], Net::Sent | Net::Accepted) {
                self.on_peer_result(write, peer, Net::Written);
            }
            self.requests.retire(&self.rules, &mut self.volumes, &self.peers, write);
        }
        self.settle_flushes();
    }

    /// Handles the writes that a lost peer has not confirmed, and may therefore lack.
    pub(crate) fn on_unconfirmed_writes_lost(&mut self, peer: PeerIndex, start: Option<Incarnation>) {
        for (_, write) in self.requests.writes.iter_mut().filter(|(_, write)| write.in_sync_with == Some(peer)) {
            write.in_sync_with = None;
        }
        for (_, write) in
            self.requests.writes.iter_mut().filter(|(_, write)| !write.is_completed() && write.epoch[peer].is_none())
        {
            // The peer has it, but under the same generation as the local disk. If the local write fails, it is resent
            // when the peer returns.
            write.lacked_replica |= write.net[peer] == Net::Written;
        }
        self.abort_retries(peer);
        let are_unordered = self.peers[peer].log.has_unordered_writes();
        let writes = self.peers[peer].log.abandon();
        let writes = self.keep(peer, start, writes, are_unordered);
        self.update_overwritten_on_only_replica(peer, &writes);
        self.abandon_writes(peer, writes);
    }

    /// Handles writes that the peer will never confirm: keeps them for retransmission or marks them out of sync.
    pub(crate) fn abandon_writes(&mut self, peer: PeerIndex, writes: Vec<WriteKey>) {
        if !writes.is_empty() {
            let name = self.peers[peer].settings.name.clone();
            self.out.log(LogLevel::Debug, format!("{} unconfirmed writes to {name} marked out of sync", writes.len()));
        }
        for write in writes {
            if self.keep_for_retransmission(write, peer) {
                continue;
            }
            self.requests.writes[write].remove_from_epoch(&mut self.peers[peer], peer);
            let state = &mut self.requests.writes[write];
            // A write that has no reply yet may be restarted.
            let acked = state.net[peer] == Net::Written && state.is_completed();
            let range = state.range;
            let volume = state.volume;
            if acked {
                if !Mutant::MarkOnlyUnackedWrites.active() {
                    self.mark_out_of_sync(volume, range);
                }
            } else {
                self.on_peer_result(write, peer, Net::Lost);
            }
            self.requests.retire(&self.rules, &mut self.volumes, &self.peers, write);
        }
        self.settle_flushes();
    }

    /// Marks unacknowledged writes out of sync when the peer loses its disk. Its negative acks might arrive only after
    /// its next disk has received the bitmap.
    pub(crate) fn mark_unacknowledged(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        for (_, write) in
            self.requests.writes.iter_mut().filter(|(_, write)| write.volume == volume && !write.is_completed())
        {
            // If the local write fails, the lost disk's copy must not count as success: that disk may return before it
            // is known to be outdated.
            write.lacked_replica |= write.net[peer] != Net::NotSent;
        }
        let writes = self.requests.writes.iter().map(|(_, write)| write);
        let sent =
            writes.filter(|write| write.volume == volume && matches!(write.net[peer], Net::Sent | Net::Accepted));
        for range in sent.map(|write| write.range).collect::<Vec<_>>() {
            self.mark_out_of_sync(volume, range);
        }
    }
}

impl RequestState {
    /// Frees a completed write and unpins its extents, once every peer has confirmed it or been given up on.
    pub(crate) fn retire(&mut self, rules: &Rules, volumes: &mut Volumes, peers: &Peers, write: WriteKey) {
        let Some(state) = self.writes.get(write) else { return };

        if !state.may_retire(peers.len()) || rules.retire_in_order() {
            return;
        }
        let state = self.writes.remove(write);
        if let Some(incarnation) = state.pin {
            volumes[state.volume].unpin_extents(incarnation, state.range);
        }
    }
}

impl Write {
    /// Detaches a write from its epoch, which was confirmed or abandoned, or no longer contains it. Returns the epoch's
    /// number.
    pub(crate) fn remove_from_epoch(&mut self, remote: &mut Peer, peer: PeerIndex) -> Option<u64> {
        let volume = self.volume;
        let sectors = self.range.sectors;
        let epoch = self.epoch[peer].take()?;
        let in_flight = &mut remote.volumes[volume].requests.in_flight_sectors;
        *in_flight -= sectors;
        Some(epoch)
    }
}

impl Peer {
    /// Closes the open write epoch with a barrier, if it has writes. Later writes are ordered after them.
    pub(crate) fn close_epoch(&mut self, out: &mut Output) {
        if self.link().is_none() {
            return;
        }
        if let Some(barrier) = self.log.close() {
            self.send_connection(out, Stream::Data, &Packet::Barrier(barrier));
        }
    }
}

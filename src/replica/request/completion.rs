//! Step 5 of a write, complete: collects the results of the local disk and the peers.
//!
//! A piece of a write has a local part and one part per peer. It is *completed* when all parts have reached the point
//! that the protocol requires (A: handed to the socket, B: received, C: written). If the local disk lacks it, every
//! protocol waits until the peer has written it. It succeeds if at least one up-to-date replica has it. `acks` finds
//! the write that an acknowledgement names.

use bytes::Bytes;
use shimai_model::mutants::Mutant;
use shimai_model::state::DiskState;
use shimai_model::units::BLOCK_BYTES;
use shimai_wire::packet::ReplicationProtocol;

use super::Write;
use super::reply::Frozen;
use super::write::{Content, Local, Net, Stage};
use crate::Resource;
use crate::action::RequestError;
use crate::disk::error::Attempt;
use crate::event::DiskError;
use crate::index::{PeerIndex, WriteKey};
use crate::peer::Peer;
use crate::volume::{Volume, Volumes};

impl Resource {
    /// Handles the local disk's completion of a piece of a write.
    pub(crate) fn on_local_write(&mut self, write: WriteKey, result: Result<(), DiskError>) {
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
            self.on_data_error(volume, &error, self.failed_attempt(write));
        }
        // Set this only now: the error may also have closed the connection, which must not retire the write.
        self.requests.writes[write].local = if failed { Local::Failed } else { Local::Done };
        self.resolve_conflicts(write);
        if self.restart_if_retry_due(write) {
            return;
        }
        self.try_complete(write);
        self.requests.retire(&self.rules, &mut self.volumes, &self.peers, write);
    }

    /// Classifies a failed local write. One that has reached no disk of a pair is only a failed read, which the last good
    /// disk survives.
    fn failed_attempt(&self, write: WriteKey) -> Attempt {
        let Write { has_unreadable_block, fua, net, .. } = &self.requests.writes[write];
        let is_unsent = self.rules.compare_generations() && net.iter().all(|net| *net == Net::NotSent);
        if *has_unreadable_block && is_unsent { Attempt::Read } else { Attempt::write(*fua && !has_unreadable_block) }
    }

    /// Records a write's new replication state for one peer, and completes the write if possible.
    pub(crate) fn on_peer_result(&mut self, write: WriteKey, peer: PeerIndex, net: Net) {
        let volume = self.requests.writes[write].volume;
        let range = self.requests.writes[write].range;
        let old = self.requests.writes[write].net[peer];
        if old == Net::Written && net == Net::Accepted {
            return;
        }
        let is_only_on_peer = self.requests.writes[write].is_only_on_peer(&self.volumes, peer);
        self.requests.writes[write].net[peer] = net;
        if net != Net::Written {
            self.requests.writes[write].in_sync_with = None;
        }
        if matches!(net, Net::Refused | Net::Lost) {
            self.mark_out_of_sync(volume, range);
            if is_only_on_peer {
                self.volumes[volume].note_lost_write(&mut self.out);
            }
        }
        if net == Net::Refused && !self.lease.gate().is_managed() {
            self.begin_generation_after_neg_ack(volume, peer);
        }
        if matches!(old, Net::Sent | Net::Accepted) && !matches!(net, Net::Sent | Net::Accepted) {
            let pending = &mut self.peers[peer].volumes[volume].counters.pending_acks;
            *pending = pending.saturating_sub(1);
        }
        self.try_complete(write);
    }

    pub(crate) fn try_complete(&mut self, write: WriteKey) {
        let state = &self.requests.writes[write];
        if state.stage != Stage::Active || matches!(state.local, Local::Waiting | Local::Running) {
            return;
        }
        if self.rules.hold_replies_for_copies() {
            // The reply gate holds the reply if a required copy lacks the write.
            if !state.net.contains(&Net::Sent) && !self.rules.awaits_source() {
                self.complete_write(write);
                // A lost copy is resynced, so the payload is never sent again. The next request reuses its memory.
                self.requests.writes[write].content = Content::Data(Bytes::new());
            }
            return;
        }
        if let Some(peer) = self
            .peers
            .indices()
            .find(|peer| !self.requests.writes[write].is_complete_on_peer(&self.volumes, &self.peers[*peer], *peer))
        {
            if self.requests.writes[write].net[peer] == Net::Accepted {
                // The local disk lacks the write, so the peer must have written it. Only the epoch's confirmation shows
                // that.
                self.peers[peer].close_epoch(&mut self.out);
            }
            return;
        }
        let volume = state.volume;
        let lacked_replica = state.lacked_replica;
        if self.requests.writes[write].blocks_peer_write(&self.lease, &self.volumes, &self.peers) {
            return self.restart_at_queue_end(write);
        }
        if self.lease.gate().is_managed()
            && self.is_on_current_replica(write)
            && !Mutant::ReplyAfterInSyncCopyRefused.active()
        {
            self.report_replicas_without(write);
        }
        let lacks_replica = self.suspended_no_data && !self.is_on_current_replica(write);
        if lacks_replica || !self.may_send_replies(volume) {
            let state = &mut self.requests.writes[write];
            state.freeze();
            state.lacked_replica |= lacks_replica;
            self.volumes[volume].requests.frozen.push(Frozen::Write(write));
        } else if lacked_replica && !self.is_on_current_replica(write) && self.reaches_data(volume) {
            self.restart_write(write);
            self.requests.retire(&self.rules, &mut self.volumes, &self.peers, write);
        } else {
            self.complete_write(write);
            self.requests.retire(&self.rules, &mut self.volumes, &self.peers, write);
        }
    }

    fn complete_write(&mut self, write: WriteKey) {
        let state = &mut self.requests.writes[write];
        state.stage = Stage::Completed;
        let volume = state.volume;
        let parent = state.parent;
        let succeeded = self.is_on_current_replica(write);
        if succeeded && self.requests.writes[write].local == Local::Failed {
            self.volumes[volume].note_disk_missed_write();
        }
        let state = &mut self.requests.writes[write];
        let held = state.held.take().expect("a running write holds its interval");
        let pages = state.content.bytes().div_ceil(BLOCK_BYTES).max(1);
        self.volumes[volume].requests.writes_running -= 1;
        self.release_range_lock(volume, held);
        self.drop_conflicting_writes(write);
        for peer in self.peers.indices() {
            let Some(epoch) = self.requests.writes[write].epoch[peer] else { continue };
            self.peers[peer].log.on_completed(epoch, pages);
            if epoch == self.peers[peer].log.open() && !Mutant::ConcurrentPeerWritesToOneBlock.active() {
                self.close_epoch_after_write(write, peer);
            }
        }
        let failure = (!succeeded)
            .then(|| if self.volumes[volume].has_disk() { RequestError::Disk } else { RequestError::NoData });
        self.finish_piece(parent, failure);
        self.reply_to_deferred_reads(write, failure);
    }
}

impl Volume {
    /// Notes that only the peer has data that applications have seen. An attached disk has the range in its bitmap; a
    /// dropped disk has no such record.
    pub(super) fn note_disk_missed_write(&mut self) {
        self.generations.disk_missed_writes |= self.disk_state < DiskState::Inconsistent;
    }

    /// True if no application write or flush is in flight on the volume.
    pub(crate) fn has_no_requests_in_flight(&self) -> bool {
        self.requests.writes_running == 0 && self.requests.flushes.is_empty()
    }
}

impl Write {
    /// True if the write needs nothing more from this peer to complete under the replication protocol.
    fn is_complete_on_peer(&self, volumes: &Volumes, remote: &Peer, peer: PeerIndex) -> bool {
        match self.net[peer] {
            Net::Sent | Net::Retry => false,
            Net::Accepted => remote.settings.protocol != ReplicationProtocol::C && self.is_on_current_disk(volumes),
            Net::NotSent | Net::Written | Net::Refused | Net::Lost => true,
        }
    }

    /// True if the local disk is UpToDate and has completed the write, which need not be durable yet.
    pub(crate) fn is_on_current_disk(&self, volumes: &Volumes) -> bool {
        self.local == Local::Done && volumes[self.volume].disk_state == DiskState::UpToDate
    }
}

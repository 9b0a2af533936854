//! Client flushes: when a flush is acknowledged, every write acknowledged before it is durable.
//!
//! The local disk is flushed and the open epoch is closed. With protocol C, unlike in DRBD, the reply waits until the
//! peer has flushed and confirmed every epoch up to that one. With A and B the barrier is only sent. If the local disk
//! is not UpToDate or its flush fails, every protocol waits for the peer.
//!
//! Each of these steps is left out if the disk has completed only FUA writes since its last flush. The reply still needs
//! the lease and the reply gate.

use shimai_model::ids::RequestId;
use shimai_model::mutants::Mutant;
use shimai_model::state::DiskState;
use shimai_wire::packet::ReplicationProtocol;

use super::Local;
use super::reply::Frozen;
use crate::Resource;
use crate::action::{Area, DiskOperation, RequestError};
use crate::disk::error::Attempt;
use crate::disk::io::Pending;
use crate::event::{Request, RequestKind};
use crate::index::{FlushKey, PEER_SLOTS, PeerIndex, VolumeIndex};

/// A client flush in progress.
#[derive(Debug)]
pub(crate) struct Flush {
    id: RequestId,
    /// The state of the local disk's flush.
    local: Local,
    /// The value of `writes_cached` when the flush began.
    covers: u64,
    /// True if the flush must fail because a write that it covers is on no disk.
    fails: bool,
    /// Per peer: the flush covers all epochs before this number.
    epochs: [u64; PEER_SLOTS],
    frozen: bool,
    /// True if the flush was frozen because no up-to-date replica was reachable.
    lacked_replica: bool,
    /// True if the flush began after a write was lost. New flushes keep failing until this one has reported the loss.
    clears_write_error: bool,
}

impl Flush {
    /// Makes the flush wait for the epochs before `epoch`, after the writes that it covers were resent to the peer.
    pub(super) fn wait_for(&mut self, peer: PeerIndex, epoch: u64) {
        self.epochs[peer] = epoch;
    }

    pub(crate) fn fail(&mut self) {
        (self.fails, self.clears_write_error) = (true, false);
    }
}

impl Resource {
    pub(super) fn begin_flush(&mut self, id: RequestId, volume: VolumeIndex) {
        let mut epochs = [0; PEER_SLOTS];
        self.volumes[volume].requests.commits.on_flush();
        for (peer, epoch) in self.peers.indices().zip(epochs.iter_mut()) {
            if !self.peers[peer].log.has_cached_writes() {
                continue;
            }
            let skips = Mutant::FlushSkipsClosedEpochs.active() && self.peers[peer].log.open_writes() == 0;
            self.peers[peer].close_epoch(&mut self.out);
            if !Mutant::FlushSkipsPeer.active() && !skips {
                *epoch = self.peers[peer].log.open();
            }
        }
        let local = match self.volumes[volume].has_disk() {
            true if self.volumes[volume].is_flushed() || Mutant::FlushSkipsLocalDisk.active() => Local::Done,
            true => Local::Running,
            false => Local::Absent,
        };
        let fails = self.volumes[volume].requests.is_missing_writes;
        let covers = self.volumes[volume].requests.writes_cached;
        let flush =
            Flush { id, local, covers, fails, clears_write_error: fails, epochs, frozen: false, lacked_replica: false };
        let flush = self.volumes[volume].requests.flushes.insert(flush);
        if local == Local::Running {
            let operation = DiskOperation::Flush { area: Area::Data };
            self.disk_operation(volume, Pending::LocalFlush(volume, flush), operation);
        } else if local == Local::Done {
            self.volumes[volume].requests.writes_flushed = covers;
        }
        self.try_complete_flush_now(volume, flush);
    }

    pub(crate) fn on_local_flush(
        &mut self,
        volume: VolumeIndex,
        flush: FlushKey,
        result: Result<(), crate::event::DiskError>,
    ) {
        let state = &mut self.volumes[volume];
        if let Some(flush) = state.requests.flushes.get_mut(flush) {
            flush.local = if result.is_ok() { Local::Done } else { Local::Failed };
            state.requests.writes_flushed =
                state.requests.writes_flushed.max(if result.is_ok() { flush.covers } else { 0 });
        }
        if let Err(error) = result {
            self.on_data_error(volume, &error, Attempt::Flush);
        }
        self.try_complete_flush_now(volume, flush);
    }

    /// Tries to complete all flushes, after an epoch confirmation or a lost connection.
    pub(crate) fn settle_flushes(&mut self) {
        for volume in self.volumes.indices() {
            let flushes: Vec<FlushKey> = self.volumes[volume].requests.flushes.iter().map(|(flush, _)| flush).collect();
            for flush in flushes {
                self.try_complete_flush_now(volume, flush);
            }
        }
    }

    /// Unfreezes a flush and tries to complete it.
    pub(super) fn try_complete_flush(&mut self, volume: VolumeIndex, flush: FlushKey) {
        if let Some(state) = self.volumes[volume].requests.flushes.get_mut(flush) {
            state.frozen = false;
        }
        self.try_complete_flush_now(volume, flush);
    }

    fn try_complete_flush_now(&mut self, volume: VolumeIndex, flush: FlushKey) {
        let Some(state) = self.volumes[volume].requests.flushes.get(flush) else { return };
        if state.frozen || state.local == Local::Running {
            return;
        }
        let local = state.local;
        let fails = state.fails;
        let lacked_replica = state.lacked_replica;
        if self.rules.hold_replies_for_copies() {
            return self.try_complete_gated_flush(volume, flush);
        }
        let is_on_local_disk = local == Local::Done && self.volumes[volume].disk_state == DiskState::UpToDate;
        let awaits = |peer: PeerIndex| {
            // `protocol` may have changed since unordered writes were sent, and no barrier orders those.
            let counts = !is_on_local_disk
                || self.peers[peer].settings.protocol == ReplicationProtocol::C
                || self.peers[peer].log.has_unordered_writes();
            counts && self.peers[peer].log.confirmed_before() < state.epochs[peer]
        };
        if self.peers.indices().any(awaits) {
            return;
        }
        // Epochs also end when their connection does, and then the peer's replica does not count.
        let is_on_peer =
            self.peers.indices().any(|peer| self.peers[peer].is_peer_up_to_date(self.view(volume, peer), volume));
        if !is_on_local_disk && is_on_peer && !fails && !self.volumes[volume].requests.to_retransmit.is_empty() {
            // The peer gets the writes awaiting retransmission once the handshake is done.
            return;
        }
        let saved = is_on_local_disk || is_on_peer;
        let lacks_replica = self.suspended_no_data && !saved && !fails;
        // A closed gate may end the tenure, and a resent flush would succeed without the lost writes.
        let reports_loss = self.lease.gate().is_managed() && self.has_lost_writes(volume, flush, saved);
        if !reports_loss && (lacks_replica || !self.may_send_replies(volume)) {
            let state = &mut self.volumes[volume].requests.flushes[flush];
            state.frozen = true;
            state.lacked_replica |= lacks_replica;
            self.volumes[volume].requests.frozen.push(Frozen::Flush(flush));
            return;
        }
        let state = self.volumes[volume].requests.flushes.remove(flush);
        if lacked_replica && !fails && self.reaches_data(volume) {
            // Admit the request again, since a handshake may be in progress.
            let request = Request { id: state.id, volume: volume.0, kind: RequestKind::Flush };
            return self.volumes[volume].requests.blocked.push_front(request);
        }
        self.volumes[volume].requests.is_missing_writes &= !state.clears_write_error;
        if saved && local == Local::Failed {
            self.volumes[volume].note_disk_missed_write();
        }
        let result = if saved && !fails { Ok(Vec::new()) } else { Err(RequestError::Disk) };
        self.reply(state.id, result);
    }

    /// True if the flush covers an acknowledged write that may be on no disk.
    fn has_lost_writes(&self, volume: VolumeIndex, flush: FlushKey, has_good_copy: bool) -> bool {
        let requests = &self.volumes[volume].requests;
        let flush = &requests.flushes[flush];
        flush.fails || flush.local == Local::Failed && !has_good_copy && flush.covers > requests.writes_flushed
    }

    /// Completes a flush whose local part has ended, once every awaited copy has confirmed its epochs or is lost.
    fn try_complete_gated_flush(&mut self, volume: VolumeIndex, flush: FlushKey) {
        let epochs = self.volumes[volume].requests.flushes[flush].epochs;
        let awaits = |peer: PeerIndex| {
            let log = &self.peers[peer].log;
            log.confirmed_before() < epochs[peer]
                && (self.rules.awaits(peer) == Some(true) || log.has_unordered_writes())
        };
        if !self.peers.indices().any(awaits) {
            // A returning source flushes before the reply gate opens.
            let has_source = self.rules.source_peer().is_some() || self.rules.awaits_source();
            let has_lost_writes = self.has_lost_writes(volume, flush, has_source);
            let Flush { id, local, .. } = self.volumes[volume].requests.flushes.remove(flush);
            if has_lost_writes {
                // This error is not held until the tenure ends: a resent flush would succeed without the lost writes.
                return self.lease.reply(&mut self.out, self.role, id, Err(RequestError::Disk));
            }
            self.reply(id, if local == Local::Done || has_source { Ok(Vec::new()) } else { Err(RequestError::Disk) });
        }
    }
}

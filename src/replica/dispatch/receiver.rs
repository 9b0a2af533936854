//! Calls the receiving side, and routes its outcomes: the peer's writes and reads, its barriers, and the flush that
//! precedes each `BarrierAck`.

use bytes::Bytes;
use shimai_model::mutants::Mutant;
use shimai_model::state::{ConnectionState, DiskState};
use shimai_wire::framing::{Features, Stream};
use shimai_wire::packet::{BarrierId, Data, Packet, Pattern, Trim};

use crate::Resource;
use crate::action::{Area, DiskOperation};
use crate::connection::reason::DisconnectReason;
use crate::disk::error::Attempt;
use crate::disk::io::Pending;
use crate::event::DiskError;
use crate::index::{PeerIndex, PeerWriteKey, VolumeIndex};
use crate::peer::Peer;
use crate::receiver::PeerReadKey;
use crate::receiver::context::{Context, Outcome, SubmitContext};
use crate::receiver::epochs::Step;
use crate::receiver::incoming::IncomingWrite;
use crate::receiver::peer_write::WriteHeader;
use crate::receiver::read_queue::{QueuedRead, ThrottleContext};
use crate::receiver::state::{PeerVolumeReceiver, ReceiverState};
use crate::request::activity::token_of_peer_write;
use crate::volume::Volume;

/// The contexts and outcomes.
impl Resource {
    #[inline]
    pub(crate) fn with_receiver<T>(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        call: impl FnOnce(&mut ReceiverState, &mut Context<'_>) -> T,
    ) -> T {
        let must_throttle = self.must_throttle(peer);
        let version = self.peers[peer].version();
        let socket = self.peers[peer].link().map(|link| link.data_socket());
        let local = self.volumes[volume].parts(volume, &mut self.pending, &mut self.ready);
        let remote = self.peers[peer].parts(volume, local.disk.settings.number, must_throttle);
        let mut context = Context {
            out: &mut self.out,
            disk: local.disk,
            locks: local.locks,
            sender: remote.sender,
            counters: remote.counters,
            digests: remote.digests,
            peer,
            of_peer: remote.receiver,
            version,
            socket,
        };
        call(&mut self.receiver, &mut context)
    }

    /// Runs one step of a peer write towards the disk, and routes its outcome.
    #[inline]
    pub(crate) fn advance_peer_write(
        &mut self,
        key: PeerWriteKey,
        step: impl FnOnce(&mut ReceiverState, &mut SubmitContext<'_>, PeerWriteKey) -> Outcome,
    ) {
        let WriteHeader { volume, peer, range, .. } = self.receiver.write(key).header();
        let is_beyond_durable_end = self.volumes[volume].is_beyond_durable_end(range);
        let local = self.volumes[volume].parts(volume, &mut self.pending, &mut self.ready);
        let mut context = SubmitContext {
            out: &mut self.out,
            disk: local.disk,
            locks: local.locks,
            snapshots: local.snapshots,
            of_volume: local.receiver,
            is_beyond_durable_end,
        };
        match step(&mut self.receiver, &mut context, key) {
            Outcome::Continue => {}
            Outcome::Blocked => self.overtake_local_writes(key),
            Outcome::NeedsExtents => {
                if self.volumes[volume].pin_extents(self.out.now, token_of_peer_write(key), range) {
                    self.start_pinned_peer_write(key);
                }
            }
            Outcome::Refused(reason) => {
                let tracks_last_disk = self.exchanges_last_disk(peer);
                let error =
                    self.receiver.write(key).refuse(&mut self.volumes[volume].receiver, reason, tracks_last_disk);
                self.finish_peer_write(key, Err(error));
            }
        }
    }

    fn with_resync_throttle<T>(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        call: impl FnOnce(&mut PeerVolumeReceiver, &mut ThrottleContext<'_>) -> T,
    ) -> T {
        let now = self.out.now;
        let view = self.view(volume, peer);
        let left = self.bits_left(volume, peer);
        let settings = &self.rules.resync_rate(volume, peer, &self.volumes[volume]);
        let at = &mut self.peers[peer].volumes[volume];
        let is_automatic = self.out.automatic.resync_rate;
        let mut context =
            ThrottleContext { now, view, is_automatic, left, settings, resync: &at.resync, counters: &mut at.counters };
        call(&mut at.receiver, &mut context)
    }
}

/// Writes received from the peer.
impl Resource {
    pub(crate) fn on_data(&mut self, volume: VolumeIndex, peer: PeerIndex, data: Data) {
        let is_intact = self.peers[peer].is_digest_valid(&data.digest, &data.payload);
        self.receive_write(volume, peer, IncomingWrite::from_data(data, is_intact));
    }

    pub(crate) fn on_zeroes(&mut self, volume: VolumeIndex, peer: PeerIndex, zeroes: &Trim, is_trim: bool) {
        self.receive_write(volume, peer, IncomingWrite::from_zeroes(zeroes, is_trim));
    }

    pub(crate) fn on_write_same(&mut self, volume: VolumeIndex, peer: PeerIndex, pattern: &Pattern) {
        let is_intact = self.peers[peer].is_digest_valid(&pattern.digest, &pattern.block);
        let incoming = IncomingWrite::from_pattern(pattern, is_intact, self.volumes[volume].device_sectors);
        self.receive_write(volume, peer, incoming);
    }

    fn receive_write(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        incoming: Result<IncomingWrite, DisconnectReason>,
    ) {
        let view = self.view(volume, peer);
        let capacity = self.volumes[volume].device_sectors;
        let incoming = match incoming
            .and_then(|it| it.validate(capacity, view, &self.peers[peer].settings, self.peers[peer].version()))
        {
            Ok(incoming) => incoming.ordered_unless(self.peers[peer].has_feature(Features::UNORDERED_WRITES)),
            Err(reason) => return self.lose_connection(peer, ConnectionState::ProtocolError, reason),
        };
        let range = incoming.range();
        self.resync.count_request(false);
        let pending = self.note_received_write(volume, range);
        let for_diskless = pending.is_none() && view.pdsk < DiskState::Inconsistent && self.volumes[volume].has_disk();
        if for_diskless {
            self.mark_out_of_sync(volume, range);
            self.ensure_primary_ind(volume);
        }
        let from = &mut self.peers[peer];
        let header = WriteHeader { volume, peer, range, for_diskless, pending };
        let key =
            self.receiver.accept_write(&mut from.receiver, &mut from.volumes[volume].receiver, header, incoming, view);
        self.with_receiver(volume, peer, |receiver, context| receiver.on_write_received(context, key));
        match self.requests.conflicting_local_write(&self.lease, &self.volumes[volume], &self.peers[peer], peer, range)
        {
            Some(own) => self.begin_write_conflict(key, own),
            None => self.advance_peer_write(key, ReceiverState::lock_range),
        }
    }

    pub(crate) fn start_pinned_peer_write(&mut self, key: PeerWriteKey) {
        self.advance_peer_write(key, ReceiverState::on_extents_pinned);
    }

    pub(super) fn on_peer_written(&mut self, key: PeerWriteKey, result: Result<(), DiskError>) {
        if let Err(error) = &result {
            let write = self.receiver.write(key);
            self.on_data_error(write.header().volume, error, Attempt::write(write.is_stable()));
        }
        self.finish_peer_write(key, result);
    }

    pub(crate) fn finish_peer_write(&mut self, key: PeerWriteKey, result: Result<(), DiskError>) {
        let WriteHeader { volume, peer, range, pending, .. } = self.receiver.write(key).header();
        let write = self.receiver.remove_write(&mut self.peers[peer].receiver, key);
        let pin = pending.map_or(write.pin(), |number| self.rules.on_received_write_done(volume, number, write.pin()));
        if let Some(incarnation) = pin {
            self.volumes[volume].unpin_extents(incarnation, range);
        }
        if result.is_err() {
            self.update_throttle(peer);
            self.mark_out_of_sync(volume, range);
        }
        let steps = self.with_receiver(volume, peer, |_, context| write.complete(context, result.is_ok()));
        self.perform_epoch_steps(peer, steps);
    }

    /// Fails the peer writes that waited for the activity log of a disk that is gone.
    pub(crate) fn fail_waiting_peer_writes(&mut self, volume: VolumeIndex) {
        for key in self.receiver.writes_awaiting_extents(volume) {
            let error = DiskError { operation: "write", offset: 0, bytes: 0, reason: "the disk is gone".into() };
            self.finish_peer_write(key, Err(error));
        }
    }

    /// Lets a lost peer's writes finish without acknowledgements.
    pub(crate) fn orphan_peer_writes(&mut self, peer: PeerIndex) {
        self.receiver.orphan_writes(peer);
        self.drop_conflicts_of_peer(peer);
        for volume in self.volumes.indices() {
            self.fail_writes_awaiting_uuid(volume, peer);
            self.open_peer_write_gate(volume);
        }
        let steps = self.peers[peer].receiver.on_end_of_stream();
        self.perform_epoch_steps(peer, steps);
    }
}

/// The gate that holds back the peer's writes.
impl Resource {
    /// Holds back the source's writes until the superblock has the resync UUID, which is still to arrive.
    pub(crate) fn hold_peer_writes(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        self.volumes[volume].receiver.await_uuid();
        self.peers[peer].volumes[volume].resync.await_uuid();
        self.update_throttle(peer);
    }

    /// Resumes peer writes that waited for a superblock, if it is durable or no longer needed.
    pub(crate) fn open_peer_write_gate(&mut self, volume: VolumeIndex) {
        if !self.volumes[volume].gate_holds_peer_writes() {
            for key in self.volumes[volume].receiver.open_gate() {
                self.advance_peer_write(key, ReceiverState::on_gate_opened);
            }
        }
    }

    /// Fails the source's held writes when the resync UUID will never arrive.
    pub(crate) fn fail_writes_awaiting_uuid(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        if self.receiver.cancel_uuid_wait(&mut self.volumes[volume].receiver, volume, peer) {
            self.open_peer_write_gate(volume);
        }
    }
}

/// The peer's write epochs and barriers.
impl Resource {
    pub(crate) fn on_barrier(&mut self, peer: PeerIndex, barrier: BarrierId) {
        let steps = self.peers[peer].receiver.on_barrier(barrier);
        self.perform_epoch_steps(peer, steps);
    }

    pub(crate) fn perform_epoch_steps(&mut self, peer: PeerIndex, steps: Vec<Step>) {
        for step in steps {
            match step {
                Step::Start(key) => self.advance_peer_write(key, ReceiverState::on_epoch_started),
                Step::Flush => self.flush_epoch(peer),
                Step::Acknowledge(barrier, writes) => {
                    self.peers[peer].send_connection(
                        &mut self.out,
                        Stream::Meta,
                        &Packet::BarrierAck { barrier, writes },
                    );
                }
            }
        }
        if self.peers[peer].receiver.epochs().is_idle() {
            self.link_if_ready(peer);
        }
    }

    /// Flushes every disk of the resource that needs it, because an epoch spans volumes. That includes a closing disk,
    /// which holds writes too.
    fn flush_epoch(&mut self, peer: PeerIndex) {
        let mut disks = 0;
        for volume in self.volumes.indices().filter(|_| !Mutant::BarrierAckWithoutFlush.active()) {
            let local = &self.volumes[volume];
            if local.holds_writes() && local.flushes_data() && !local.is_flushed() {
                disks += 1;
                self.disk_operation(
                    volume,
                    Pending::EpochFlush(volume, peer),
                    DiskOperation::Flush { area: Area::Data },
                );
            }
        }
        if let Some(steps) = self.peers[peer].receiver.await_flushes(disks) {
            self.perform_epoch_steps(peer, steps);
        }
    }

    pub(super) fn on_epoch_flushed(&mut self, volume: VolumeIndex, peer: PeerIndex, result: Result<(), DiskError>) {
        if let Err(error) = result {
            // This ends the connection: the epoch stays unconfirmed.
            self.on_data_error(volume, &error, Attempt::Flush);
        }
        if let Some(steps) = self.peers[peer].receiver.on_flushed() {
            self.perform_epoch_steps(peer, steps);
        }
    }
}

/// Reads requested by the peer.
impl Resource {
    pub(crate) fn queue_peer_read(&mut self, volume: VolumeIndex, peer: PeerIndex, read: QueuedRead) {
        self.peers[peer].receiver.queue_read(volume, read);
        self.start_queued_reads(peer);
        self.update_throttle(peer);
    }

    /// Starts queued peer reads as far as the memory limit and the resync throttle allow.
    pub(crate) fn start_queued_reads(&mut self, peer: PeerIndex) {
        for volume in self.volumes.indices() {
            while self.peers[peer].volumes[volume].receiver.throttled_reads() > 0
                && self.peers[peer].may_serve()
                && let Some(read) = self.with_resync_throttle(volume, peer, PeerVolumeReceiver::release_throttled)
            {
                self.serve_read(volume, peer, read);
            }
        }
        while self.peers[peer].receiver.queued_reads() > 0
            && self.peers[peer].may_serve()
            && let Some((volume, read)) = self.peers[peer].receiver.pop_read()
        {
            if let Some(read) = self.with_resync_throttle(volume, peer, |it, context| it.pass_throttle(context, read)) {
                self.serve_read(volume, peer, read);
            }
        }
    }

    fn serve_read(&mut self, volume: VolumeIndex, peer: PeerIndex, read: QueuedRead) {
        match read {
            QueuedRead::Data(request) => {
                if let Err(reason) =
                    self.with_receiver(volume, peer, |it, context| it.on_read_request(context, request))
                {
                    self.lose_connection(peer, ConnectionState::ProtocolError, reason);
                }
            }
            QueuedRead::Verify(request) => self.on_verify_request(volume, peer, request),
            QueuedRead::Resync { request, wanted } => {
                self.run_syncer(volume, peer, |syncer, context| syncer.on_request(context, request, wanted));
            }
        }
    }

    pub(crate) fn start_peer_read(&mut self, key: PeerReadKey) {
        let (volume, peer) = self.receiver.read_owner(key);
        self.with_receiver(volume, peer, |receiver, context| receiver.start_read(context, key));
    }

    pub(super) fn on_peer_read(&mut self, key: PeerReadKey, result: Result<Bytes, DiskError>) {
        let (volume, peer) = self.receiver.read_owner(key);
        let error = result.as_ref().err().cloned();
        self.with_receiver(volume, peer, |receiver, context| receiver.finish_read(context, key, result.ok()));
        if let Some(error) = error {
            self.on_data_error(volume, &error, Attempt::Read);
        }
    }
}

impl Peer {
    fn may_serve(&self) -> bool {
        self.link().is_some_and(|link| self.receiver.may_serve(link.reply_bytes()))
    }
}

impl Volume {
    pub(crate) fn gate_holds_peer_writes(&self) -> bool {
        self.receiver.is_gate_closed(self.disk.as_ref().filter(|_| self.has_disk()))
    }
}

impl ReceiverState {
    /// True if every write received from this peer has been written.
    pub(crate) fn is_drained(&self, remote: &Peer, peer: PeerIndex) -> bool {
        remote.receiver.epochs().is_idle() && !self.has_writes_from(peer)
    }

    /// The number of the peer's reads on this connection that are queued or running, except running resync and verify reads.
    pub(crate) fn peer_reads(&self, remote: &Peer, volume: VolumeIndex, peer: PeerIndex) -> u64 {
        let queued = remote.receiver.queued_reads_on(volume) + remote.volumes[volume].receiver.throttled_reads();
        self.read_count(volume, peer, remote.link().map(|link| link.data_socket())) + queued as u64
    }
}

//! Calls resync, and routes its outcomes.

use bytes::Bytes;
use shimai_model::generation_id::GenerationId;
use shimai_model::mutants::Mutant;
use shimai_model::state::{ConnectionState, StateWord};
use shimai_model::units::{Sector, SectorRange};
use shimai_wire::framing::Features;
use shimai_wire::packet::{BlockAck, Packet, ReadReply};

use crate::Resource;
use crate::disk::error::Attempt;
use crate::event::DiskError;
use crate::index::{PeerIndex, VolumeIndex};
use crate::peer::Peer;
use crate::resync::context::{Context, Facts, Outcome};
use crate::resync::{self, EmptyReply, SourceReadKey, Syncer, TargetWriteKey};
use crate::state::View;
use crate::volume::Volume;

/// The context and the outcomes.
impl Resource {
    fn resync_facts(&self, volume: VolumeIndex, peer: PeerIndex) -> Facts {
        let tuples = [self.own_tuple(volume, peer), self.peers[peer].volumes[volume].peer_tuple()];
        Facts {
            view: self.view(volume, peer),
            version: self.peers[peer].version(),
            peer_is_shimai: self.peers[peer].has_feature(Features::WORDS),
            has_thin_resync: self.peers[peer].has_feature(Features::THIN_RESYNC),
            has_lz4: self.peers[peer].has_feature(Features::LZ4),
            has_paced_resync: self.peers[peer].has_feature(Features::PACED_RESYNC) && self.peers[peer].has_extension(),
            max_request_bytes: self.peers[peer].volumes[volume].connection.max_request_bytes(),
            acked_pings: self.peers[peer].link().map(|link| link.pings_acked()),
            has_crashed_primary: tuples.iter().flatten().any(|tuple| tuple.crashed_primary)
                || self.resync.crashed_copies.contains(&volume),
            is_detaching: self.commands.detaches(volume),
            slot_node: self.rules.slot_node(volume, peer, &self.peers[peer]),
            may_compare_checksums: self.rules.compare_checksums(),
            unlocks_when_sent: self.rules.unlock_resync_when_sent(),
            is_catch_up: self.rules.is_catch_up(volume, peer),
            reads_remotely: self.rules.source_peer().is_some(),
        }
    }

    pub(crate) fn with_syncer<T>(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        call: impl FnOnce(&mut Syncer<'_>, &mut Context<'_>) -> T,
    ) -> T {
        let facts = self.resync_facts(volume, peer);
        let must_throttle = self.must_throttle(peer);
        let local = self.volumes[volume].parts(volume, &mut self.pending, &mut self.ready);
        let remote = self.peers[peer].parts(volume, local.disk.settings.number, must_throttle);
        let mut context = Context {
            out: &mut self.out,
            disk: local.disk,
            locks: local.locks,
            sender: remote.sender,
            snapshots: local.snapshots,
            receiver: remote.receiver,
            peer_writes: &self.receiver,
            handshake: remote.handshake,
            counters: remote.counters,
            peer,
            peer_settings: remote.settings,
            digests: remote.digests,
            facts,
        };
        call(&mut Syncer::new(&mut self.resync, remote.resync), &mut context)
    }

    /// Calls the syncer and routes its outcome.
    pub(crate) fn run_syncer(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        call: impl FnOnce(&mut Syncer<'_>, &mut Context<'_>) -> Outcome,
    ) {
        let outcome = self.with_syncer(volume, peer, call);
        self.route_resync(volume, peer, outcome);
    }

    fn route_resync(&mut self, volume: VolumeIndex, peer: PeerIndex, outcome: Outcome) {
        match outcome {
            Outcome::Continue => {}
            Outcome::HoldPeerWrites => self.hold_peer_writes(volume, peer),
            Outcome::BitmapReceived => self.prepare_bitmap_reply(volume, peer),
            Outcome::BitmapSent => {
                self.force_change(volume, peer, View { conn: ConnectionState::WfSyncUuid, ..self.view(volume, peer) });
            }
            Outcome::UuidReceived(uuid) => {
                if !Mutant::TargetNotInconsistentFirst.active() {
                    self.hold_peer_writes(volume, peer);
                }
                self.peers[peer].volumes[volume].resync.accept_uuid(uuid);
                self.update_throttle(peer);
            }
            Outcome::Acknowledged => {
                self.run_syncer(volume, peer, |syncer, context| syncer.recheck_final_state(context));
                self.run_syncer(volume, peer, |syncer, context| syncer.finish_without_final_state(context));
            }
            Outcome::SourceFinished { is_clean } => self.finish_source(volume, peer, is_clean),
            Outcome::ReadRemotely(key, range) => self.read_for_resync(volume, key, range),
            Outcome::TargetFinished => self.on_target_finished(volume, peer),
            Outcome::DiskFailed(error, attempt) => self.on_data_error(volume, &error, attempt),
            Outcome::ProtocolError(reason) => self.lose_connection(peer, ConnectionState::ProtocolError, reason),
        }
    }
}

/// Resync work that the source and the target have in common.
impl Resource {
    pub(crate) fn begin_exchange(&mut self, volume: VolumeIndex, peer: PeerIndex, old: ConnectionState) {
        self.run_syncer(volume, peer, |syncer, context| syncer.begin_exchange(context, old));
    }

    pub(crate) fn send_bitmap_packets(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        if self.peers[peer].volumes[volume].resync.is_sending_bitmap() {
            self.run_syncer(volume, peer, |syncer, context| syncer.send_bitmap_packets(context));
        }
    }

    pub(crate) fn on_bitmap(&mut self, volume: VolumeIndex, peer: PeerIndex, packet: &Packet) {
        self.run_syncer(volume, peer, |syncer, context| syncer.on_bitmap(context, packet));
    }

    pub(crate) fn on_out_of_sync(&mut self, volume: VolumeIndex, peer: PeerIndex, sector: Sector, bytes: u32) {
        let range = SectorRange::from_bytes(sector, u64::from(bytes));
        match self.with_syncer(volume, peer, |syncer, context| syncer.on_out_of_sync(context, range)) {
            Ok(()) => self.fail_unflushed_resync_writes(volume, range),
            Err(reason) => self.lose_connection(peer, ConnectionState::ProtocolError, reason),
        }
    }

    pub(super) fn on_ping_ack_for_resync(&mut self, peer: PeerIndex) {
        for volume in self.volumes.indices() {
            let ping = self.peers[peer].volumes[volume].resync.source_start_ping();
            if ping.is_some_and(|ping| self.peers[peer].is_ping_acked(ping)) {
                self.on_source_uuid_durable(volume, peer);
            }
            self.run_syncer(volume, peer, |syncer, context| syncer.on_ping_ack(context));
        }
    }
}

/// The resync source's work.
impl Resource {
    pub(crate) fn start_source_read(&mut self, key: SourceReadKey) {
        let (volume, peer) = self.resync.source_read_owner(key);
        self.run_syncer(volume, peer, |syncer, context| syncer.start_read(context, key));
    }

    pub(crate) fn on_source_read(&mut self, key: SourceReadKey, result: Result<Bytes, DiskError>) {
        let (volume, peer) = self.resync.source_read_owner(key);
        self.run_syncer(volume, peer, |syncer, context| syncer.on_read(context, key, result));
    }

    pub(crate) fn on_resync_ack(&mut self, volume: VolumeIndex, peer: PeerIndex, ack: &BlockAck, is_positive: bool) {
        self.run_syncer(volume, peer, |syncer, context| syncer.on_ack(context, ack, is_positive));
    }

    /// Handles the target's report that it has finished. Returns true if the resync is over.
    pub(crate) fn on_target_final_state(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        state: StateWord,
        is_up_to_date: bool,
    ) -> bool {
        let outcome = self.with_syncer(volume, peer, |it, context| it.on_final_state(context, state, is_up_to_date));
        let is_over = matches!(outcome, Outcome::SourceFinished { .. });
        self.route_resync(volume, peer, outcome);
        is_over
    }

    /// Drops a volume's resync reads and queued resync requests.
    pub(crate) fn abort_source_reads(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let state = &mut self.peers[peer];
        state.receiver.drop_resync_requests(volume, &mut state.volumes[volume].receiver);
        self.with_syncer(volume, peer, |syncer, context| syncer.abort_reads(context));
    }
}

/// The resync target's work.
impl Resource {
    pub(crate) fn on_sync_uuid(&mut self, volume: VolumeIndex, peer: PeerIndex, uuid: GenerationId) {
        self.assume_request_accepted(volume, peer);
        self.run_syncer(volume, peer, |syncer, context| syncer.on_sync_uuid(context, uuid));
    }

    pub(super) fn on_resync_tick(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        if self.peers[peer].volumes[volume].resync.next_tick().is_some() {
            self.with_syncer(volume, peer, |syncer, context| syncer.on_tick(context));
        }
    }

    pub(crate) fn send_resync_request(&mut self, volume: VolumeIndex, first: u64) {
        for peer in self.peers.indices() {
            self.with_syncer(volume, peer, |syncer, context| syncer.send_request(context, first));
        }
    }

    pub(super) fn on_target_checksum(
        &mut self,
        volume: VolumeIndex,
        number: u64,
        first: u64,
        result: Result<Bytes, DiskError>,
    ) {
        let own = result.as_ref().ok();
        for peer in self.peers.indices() {
            self.with_syncer(volume, peer, |syncer, context| syncer.on_checksum_read(context, number, first, own));
        }
        // A comparison that no option asks for must not fail the disk: writing the range may repair it.
        let has_csums = self.sole_peer().is_some_and(|peer| self.peers[peer].settings.digests.csums.is_some());
        if let Some(error) = result.err().filter(|_| has_csums) {
            self.on_data_error(volume, &error, Attempt::Read);
        }
    }

    pub(crate) fn on_resync_data(&mut self, volume: VolumeIndex, peer: PeerIndex, reply: ReadReply) {
        let is_intact = self.peers[peer].is_digest_valid(&reply.digest, &reply.payload);
        self.run_syncer(volume, peer, |syncer, context| syncer.on_data(context, reply, is_intact));
    }

    pub(crate) fn on_resync_reply(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        reply: EmptyReply,
        at: Sector,
        bytes: u32,
    ) {
        self.run_syncer(volume, peer, |syncer, context| syncer.on_empty_reply(context, reply, at.0, bytes));
    }

    pub(crate) fn start_resync_write(&mut self, key: TargetWriteKey) {
        let (volume, peer) = self.resync.target_write_owner(key);
        self.with_syncer(volume, peer, |syncer, context| syncer.start_write(context, key));
    }

    pub(super) fn on_target_written(&mut self, key: TargetWriteKey, result: Result<(), DiskError>) {
        let (volume, peer) = self.resync.target_write_owner(key);
        self.run_syncer(volume, peer, |syncer, context| syncer.on_written(context, key, result));
    }

    pub(super) fn on_target_flushed(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        number: u64,
        result: Result<(), DiskError>,
    ) {
        match result {
            Ok(()) => self.with_syncer(volume, peer, |syncer, context| syncer.on_flushed(context, number)),
            // The disk was already dropped, which aborted the resync, and the peer knows.
            Err(_) if !self.volumes[volume].holds_writes() => {}
            // This ends the connection. If the disk stays attached, the resync restarts.
            Err(error) => self.on_data_error(volume, &error, Attempt::Flush),
        }
    }

    /// Fails unflushed resync writes that overlap `range`, which is out of sync again. See [`Syncer::fail_unflushed`].
    pub(crate) fn fail_unflushed_resync_writes(&mut self, volume: VolumeIndex, range: SectorRange) {
        for peer in self.peers.indices() {
            if self.peers[peer].volumes[volume].resync.has_unflushed() {
                self.with_syncer(volume, peer, |syncer, context| syncer.fail_unflushed(context, range));
            }
        }
    }

    pub(crate) fn become_behind(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        self.with_syncer(volume, peer, |syncer, context| syncer.become_behind(context));
    }
}

impl Volume {
    /// The next run of blocks that are out of sync with `peer`, at or after block `from` and at most `most` sectors
    /// long. See [`resync::next_range`].
    pub(crate) fn next_range(&self, peer: &Peer, from: u64, most: u64) -> Option<SectorRange> {
        let node = peer.settings.node_id;
        resync::next_range(self.disk.as_ref()?, node, self.device_sectors, from, most)
    }
}

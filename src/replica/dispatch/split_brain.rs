//! Calls the undo snapshots and the split-brain resolution, and routes their outcomes.

use bytes::Bytes;
use shimai_control::causes::DetachCause;
use shimai_model::ids::{SocketId, Ticket};
use shimai_model::state::ConnectionState;
use shimai_wire::framing::{Features, Stream};
use shimai_wire::packet::{Divergence, Packet, Protocol, ResolutionField};

use crate::Resource;
use crate::connection::RECONNECT_PAUSE;
use crate::disk::error::Attempt;
use crate::disk::io::Pending;
use crate::disk::metadata_writer::Then;
use crate::event::DiskError;
use crate::index::{PeerIndex, VolumeIndex};
use crate::peer::Peer;
use crate::rules::pair::split_brain::divergence::own_divergence;
use crate::rules::pair::split_brain::listener;
use crate::rules::pair::split_brain::resolution::{Disconnect, peer_keeps_its_data};
use crate::undo::context::{Context, Outcome, Source};
use crate::undo::create::{Progress, Purpose, Request};
use crate::undo::snapshot::Snapshots;
use crate::undo::store::StoreError;

/// Undo snapshots.
impl Resource {
    pub(crate) fn with_snapshots<T>(
        &mut self,
        volume: VolumeIndex,
        call: impl FnOnce(&mut Snapshots, &mut Context<'_>) -> T,
    ) -> T {
        let local = self.volumes[volume].parts(volume, &mut self.pending, &mut self.ready);
        let source = local
            .snapshots
            .draft_peer()
            .map(|peer| &self.peers[peer])
            .map(|peer| Source { node_id: peer.settings.node_id, bitmap: peer.volumes[volume].resync.source_bitmap() });
        let mut context = Context {
            out: &mut self.out,
            disk: local.disk,
            io: &mut self.undo,
            resource_name: &self.settings.name,
            is_managed: self.lease.gate().is_managed(),
            source,
        };
        call(local.snapshots, &mut context)
    }

    /// Calls the snapshots of a volume and routes the outcome.
    pub(super) fn run_snapshots(
        &mut self,
        volume: VolumeIndex,
        call: impl FnOnce(&mut Snapshots, &mut Context<'_>) -> Outcome,
    ) {
        match self.with_snapshots(volume, call) {
            Outcome::Continue | Outcome::Proceed(_, Purpose::Polled(_)) => {}
            Outcome::Proceed(peer, Purpose::Resync) => {
                if self.view(volume, peer).conn == ConnectionState::WfBitMapT {
                    self.on_undo_data_saved(volume, peer);
                }
            }
            Outcome::Proceed(peer, Purpose::OnlineResync) => {
                self.note_differences_kept(volume);
                self.volumes[volume].after_pages(Then::TargetPages(peer));
            }
            Outcome::Proceed(_, Purpose::Repair) => self.on_repair_snapshot(volume, Ok(())),
            Outcome::FailRepair(reason) => self.on_repair_snapshot(volume, Err(&reason)),
            Outcome::RefuseResync(peer, reason) => self.stand_alone(peer, reason),
            Outcome::FailDisk(reason) => {
                self.volumes[volume].backing.set_detach_reason(DetachCause::Other, reason);
                self.fail_disk(volume);
            }
            Outcome::FailWrites(tickets, error) => {
                tickets.into_iter().for_each(|ticket| self.on_disk(ticket, Err(error.clone()), Vec::new()));
            }
        }
    }

    /// Starts the undo snapshot of the local data that a resync or repair is about to overwrite.
    pub(crate) fn begin_snapshot(&mut self, volume: VolumeIndex, peer: PeerIndex, purpose: Purpose) {
        let is_for_differences =
            purpose != Purpose::Resync || self.peers[peer].volumes[volume].split_brain.snapshot_is_for_differences();
        let request = Request {
            purpose,
            is_for_differences,
            peer,
            peer_name: self.peers[peer].settings.name.clone(),
            own: self.own_tuple(volume, peer).unwrap_or_default(),
            peer_generation: self.peers[peer].volumes[volume].peer_tuple().unwrap_or_default().current,
            sent_changed_blocks: self.peers[peer].volumes[volume].handshake.sent_changed_blocks,
        };
        self.with_snapshots(volume, |snapshots, context| snapshots.create(context, request));
    }

    /// Abandons the undo snapshot if the attached disk is not as this node left it.
    pub(super) fn check_snapshot_disk(&mut self, volume: VolumeIndex) {
        self.with_snapshots(volume, Snapshots::check_attached_disk);
    }

    /// True if the current superblock may be written; see [`Snapshots::prepare_superblock_write`].
    pub(super) fn snapshot_allows_superblock(&mut self, volume: VolumeIndex) -> bool {
        self.with_snapshots(volume, Snapshots::prepare_superblock_write)
    }

    /// Deletes the complete snapshot, and returns false if there is none.
    pub(crate) fn remove_snapshot(&mut self, volume: VolumeIndex) -> bool {
        self.with_snapshots(volume, Snapshots::remove)
    }

    /// Advances the volume's snapshot creation and copy-on-write as far as possible.
    pub(crate) fn settle_snapshot(&mut self, volume: VolumeIndex) {
        let state = &self.volumes[volume];
        if !state.snapshots.has_work() {
            return;
        }
        if let Some(peer) = state.snapshots.draft_peer() {
            let progress = Progress {
                conn: self.view(volume, peer).conn,
                repair_waits: state.verify.awaits_snapshot(),
                data_writes: if state.snapshots.is_draining() { self.data_writes(volume) } else { 0 },
            };
            self.with_snapshots(volume, |snapshots, context| snapshots.advance(context, progress));
        }
        self.with_snapshots(volume, Snapshots::start_copies);
    }

    /// The number of writes to the data that are in flight or held.
    fn data_writes(&self, volume: VolumeIndex) -> usize {
        let is_write = |pending: &&Pending| {
            matches!(
                pending,
                Pending::LocalWrite(_) | Pending::PeerWrite(_) | Pending::TargetWrite(_) | Pending::Repair(_)
            )
        };
        let writes = self.pending.iter().map(|(_, ticketed)| &ticketed.pending).filter(is_write);
        writes.filter(|pending| self.volume_of_pending(pending) == volume).count()
    }

    pub(super) fn on_snapshot_flushed(&mut self, volume: VolumeIndex, number: u64, result: Result<(), DiskError>) {
        self.run_snapshots(volume, |snapshots, context| snapshots.on_flushed(context, number, &result));
        if let Err(error) = result {
            self.on_data_error(volume, &error, Attempt::Flush);
        }
    }

    pub(crate) fn on_stored(&mut self, ticket: Ticket, result: Result<Bytes, StoreError>) {
        let volume = self.undo.store_volume(ticket);
        self.run_snapshots(volume, |snapshots, context| snapshots.on_stored(context, ticket, result));
    }
}

/// Divergence reports and the resolution.
impl Resource {
    pub(super) fn send_divergence(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let own = self.own_tuple(volume, peer).filter(|_| self.peers[peer].has_feature(Features::WORDS));
        let Some((own, disk)) = own.zip(self.volumes[volume].disk.as_ref()) else { return };
        let since = self.generation_began(volume.0);
        if let Some(divergence) = own_divergence(disk, self.peers[peer].settings.node_id, &own, since) {
            self.send(peer, Stream::Data, volume, &Packet::Divergence(divergence));
        }
    }

    /// Stores the peer's divergence report. Ignored after the handshake, when its generations have already been
    /// compared.
    pub(crate) fn on_divergence(&mut self, volume: VolumeIndex, peer: PeerIndex, theirs: Divergence) {
        let is_compared = self.view(volume, peer).conn >= ConnectionState::Connected;
        if !is_compared && self.peers[peer].has_feature(Features::WORDS) {
            self.peers[peer].volumes[volume].split_brain.on_divergence(theirs);
        }
    }

    /// Handles the resolution field of the peer's `Protocol` packet. Returns true if it ends the connection.
    pub(crate) fn on_resolution_field(&mut self, peer: PeerIndex, theirs: &Protocol) -> bool {
        if !self.peers[peer].has_feature(Features::WORDS) {
            return false;
        }
        let state = &self.peers[peer];
        match state.split_brain.on_resolution_field(&mut self.out, &self.settings.name, &state.settings.name, theirs) {
            None => return false,
            Some(Disconnect::Reconnect(reason)) => self.lose_connection(peer, ConnectionState::NetworkFailure, reason),
            Some(Disconnect::StandAlone(reason)) => self.stand_alone_and_listen(peer, reason),
            Some(Disconnect::RetryLater(reason)) => {
                if let Some(link) = self.peers[peer].link_mut() {
                    link.store_options(theirs.clone());
                }
                self.end_link(peer, ConnectionState::NetworkFailure);
                self.peers[peer].connection.set_reason(Some(reason.into()));
                self.reconnect(peer, self.peers[peer].settings.connect_interval);
            }
        }
        true
    }

    /// Passes bytes that arrive while this node is StandAlone to the resolution connection, if there is one.
    pub(super) fn on_resolution_received(&mut self, peer: PeerIndex, socket: SocketId, bytes: &Bytes) {
        if self.peers[peer].split_brain.resolution_deadline().is_none() {
            return;
        }
        let own_features = self.own_features(peer);
        let own_protocol = self.peers[peer].own_protocol();
        let may_discard = self.commands.may_discard_own_data(&self.volumes);
        let out = &mut self.out;
        let random = &mut self.random;
        let state = &mut self.peers[peer];
        let settings = &state.settings;
        let mut context = listener::Context { out, random, peer, settings, own_features, own_protocol, may_discard };
        let Some(accepted) = state.split_brain.on_received(&mut context, socket, bytes.clone()) else { return };
        self.peers[peer].connection.set_reason(None);
        self.start_connecting(peer, RECONNECT_PAUSE);
        if accepted.discards_own {
            self.commands.discard_own_data(self.role, &mut self.peers[peer]);
        }
    }
}

impl Peer {
    /// The resolution field for the local `Protocol` packet, if the peer supports it.
    pub(crate) fn own_resolution_field(&self) -> Option<ResolutionField> {
        self.split_brain.resolution_field().filter(|_| self.has_feature(Features::WORDS))
    }

    /// True if the peer's operator has chosen to keep the peer's data.
    pub(crate) fn peer_keeps_its_data(&self) -> bool {
        let theirs = self.link().and_then(|link| link.peer_protocol());
        self.has_feature(Features::WORDS) && theirs.is_some_and(peer_keeps_its_data)
    }
}

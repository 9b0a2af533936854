//! Calls the parts of `connection` that exchange options, sizes and resync parameters, and routes their outcomes.

use shimai_control::causes::DisconnectCause;
use shimai_model::mutants::Mutant;
use shimai_model::state::{ConnectionState, DiskState};
use shimai_wire::copy_message::CopyMessage;
use shimai_wire::extension::Extension;
use shimai_wire::framing::{Features, Stream};
use shimai_wire::packet::{ConnectionFeatures, Packet, Protocol, Sizes, SyncParam};

use crate::Resource;
use crate::action::LogLevel;
use crate::connection::handshake::{self, Context, Outcome};
use crate::connection::reason::DisconnectReason;
use crate::connection::sizes::{self, LocalSizes};
use crate::connection::state::SharedConnectionState;
use crate::connection::sync_parameters;
use crate::disk::attached::Disk;
use crate::index::{PeerIndex, VolumeIndex};
use crate::output::Output;
use crate::peer::{Peer, PeerVolume, Peers};
use crate::settings::ResyncSettings;
use crate::volume::Volume;

/// Features, authentication and options.
impl Resource {
    pub(crate) fn own_features(&self, peer: PeerIndex) -> ConnectionFeatures {
        let own = handshake::own_features(&self.peers[peer].settings, self.lease.gate().is_managed());
        let rules = self.rules.features();
        let rules = if self.out.automatic.size { rules.with(Features::ZEROED_GROWTH) } else { rules };
        let rules = if self.checks_progress() { rules.with(Features::PROGRESS) } else { rules };
        let heals = self.volumes.iter().any(|volume| volume.healing.is_offered);
        let rules = if heals { rules.with(Features::HEALING) } else { rules };
        ConnectionFeatures { features: own.features.with(rules), ..own }
    }

    /// Handles a data stream packet that arrives before the link is up.
    pub(super) fn on_handshake_packet(&mut self, peer: PeerIndex, packet: Packet) {
        if self.park_if_requested(peer, &packet) {
            return;
        }
        let own_features = self.own_features(peer);
        let volumes = self.volumes.len();
        let state = &mut self.peers[peer];
        let Some(link) = state.connection.link_mut() else { return };
        let mut context = Context {
            out: &mut self.out,
            random: &mut self.random,
            digests: &state.settings.digests,
            own_features,
            volumes,
        };
        match link.on_handshake_packet(&mut context, packet) {
            Ok(Outcome::Continue) => {}
            Ok(Outcome::Authenticated) => self.send_configuration(peer),
            Ok(Outcome::Options(theirs)) => self.on_options(peer, theirs),
            Ok(Outcome::ClusterHandshake(theirs)) => {
                if self.on_cluster_handshake(peer, Some(&theirs)) {
                    self.peers[peer]
                        .link_mut()
                        .expect("a packet came from it")
                        .accept_cluster_handshake(theirs.incarnation);
                    self.on_member_link_up(peer);
                }
            }
            Err(failure) => self.fail_link(peer, failure),
        }
    }

    /// Sends the connection options, then every volume's parameters, sizes, UUIDs and state, without waiting for
    /// replies.
    fn send_configuration(&mut self, peer: PeerIndex) {
        if self.park_if_on_probation(peer) {
            return;
        }
        if !self.rules.are_supported_by(&self.peers[peer]) {
            let reason = "the peer runs kernel DRBD, an older shimai, or a configuration with two hosts; upgrade it, and give all \
                 nodes the same configuration";
            return self.disconnect_and_retry(peer, reason);
        }
        if !self.peers[peer].has_feature(Features::WSAME) && self.begin_due_generations(peer) {
            let reason = "a peer of this version can follow a frozen Primary only under a new generation";
            return self.lose_connection(
                peer,
                ConnectionState::ProtocolError,
                DisconnectReason::new(DisconnectCause::ProtocolVersion, reason),
            );
        }
        let own = self.peers[peer].own_protocol();
        self.peers[peer].link_mut().expect("a packet came from it").send_options(&mut self.out, own);
        self.peers[peer].send_cluster_handshake(&mut self.out, &self.lease, peer);
        if let Some(offset) = self.connection.begin_nbd_port_exchange()
            && self.peers[peer].has_extension()
            && !self.volumes.is_empty()
        {
            self.peers[peer].send_extension(
                &mut self.out,
                &self.volumes[VolumeIndex::FIRST],
                &Extension::NbdPortOffset(offset),
            );
        }
        if !self.rules.compare_generations() {
            return;
        }
        if Mutant::CopyMessageInPair.active() {
            self.peers[peer].send_extension(
                &mut self.out,
                &self.volumes[VolumeIndex::FIRST],
                &Extension::Copy(CopyMessage::Accepted),
            );
        }
        // For all volumes first: the comparison of one may end the connection before the next is read.
        self.volumes.indices().skip(1).for_each(|volume| self.send_record_for_comparison(volume, peer));
        for volume in self.volumes.indices() {
            self.send_sync_parameters(volume, peer);
            self.send_sizes(volume, peer, None, 0);
            // A failed disk that is not released yet may have a generation that it will never store.
            if self.volumes[volume].disk_state != DiskState::Failed {
                self.send_uuids(volume, peer);
                self.send_divergence(volume, peer);
            }
            self.send_state(volume, peer);
        }
    }

    fn on_options(&mut self, peer: PeerIndex, theirs: Protocol) {
        if self.on_resolution_field(peer, &theirs) {
            return;
        }
        let own = self.peers[peer].own_protocol();
        if let Err(failure) = self.peers[peer].link_mut().expect("a packet came from it").accept_options(&own, theirs) {
            return self.fail_link(peer, failure);
        }
        // The peer now reports its own state, so the result of a running `fence-peer` no longer applies.
        self.peers[peer].changes.fence = None;
        if !self.peers[peer].has_feature(Features::GRANTS) {
            self.on_cluster_handshake(peer, None);
        }
    }
}

/// Exchanging device sizes with the peer.
impl Resource {
    /// Sends P_SIZES. A `c_size` of 0 asks the peer for its own.
    pub(super) fn send_sizes(&mut self, volume: VolumeIndex, peer: PeerIndex, c_size: Option<u64>, flags: u16) {
        let local = self.peers[peer].local_sizes(&self.volumes[volume]);
        let has_limits = self.peers[peer].has_feature(Features::WSAME);
        let sizes = self.peers[peer].volumes[volume].connection.announce_sizes(local, has_limits, c_size, flags);
        self.send(peer, Stream::Data, volume, &Packet::Sizes(sizes));
    }

    pub(crate) fn on_sizes(&mut self, volume: VolumeIndex, peer: PeerIndex, theirs: &Sizes) {
        if self.peers[peer].is_unknown_to_peer(self.out.now, volume) {
            // The role and disk state may have changed since they were sent.
            return self.lose_connection(
                peer,
                ConnectionState::NetworkFailure,
                "the peer announced a volume after the handshake",
            );
        }
        let local = self.peers[peer].local_sizes(&self.volumes[volume]);
        let is_connected = self.view(volume, peer).conn >= ConnectionState::Connected;
        match self.peers[peer].volumes[volume].connection.on_sizes(&mut self.out, local, is_connected, theirs) {
            sizes::Outcome::Continue => {}
            sizes::Outcome::Diskless { sectors, must_reply } => {
                self.volumes[volume].device_sectors = sectors;
                if must_reply {
                    self.send_sizes(volume, peer, None, theirs.flags);
                }
            }
            sizes::Outcome::Resize => self.on_new_sizes(volume, peer, theirs),
            sizes::Outcome::PeerTooSmall(reason) => {
                self.volumes[volume].note_mismatch_with_peer();
                self.stand_alone(peer, DisconnectReason::new(DisconnectCause::PeerTooSmall, reason));
            }
            sizes::Outcome::Agreed { sectors, .. }
                if sectors > local.device && self.volumes[volume].backing.is_zeroing() =>
            {
                let reason = "the peer has grown before this node had zeroed the added space";
                self.lose_connection(peer, ConnectionState::NetworkFailure, reason);
            }
            sizes::Outcome::Agreed { sectors, user } => {
                self.volumes[volume].backing.adopt_size_limit(user);
                self.with_backing(volume, |backing, cx| backing.adopt_size(cx, sectors));
            }
        }
    }

    /// Sends the sizes, UUIDs and state of a disk that was attached while connected.
    pub(crate) fn send_attach_offer(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        if self.view(volume, peer).conn >= ConnectionState::Connected {
            self.send_sizes(volume, peer, None, 0);
            self.send_uuids(volume, peer);
            self.send_state(volume, peer);
        }
    }
}

/// Resync parameters.
impl Resource {
    /// The resync controller parameters in effect: the peer's if it sent some, otherwise the configured ones.
    pub(crate) fn resync_settings(&self, volume: VolumeIndex, peer: PeerIndex) -> ResyncSettings {
        self.peers[peer].volumes[volume].connection.resync_settings(&self.volumes[volume].settings)
    }

    fn send_sync_parameters(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let state = &self.peers[peer];
        let own = sync_parameters::own_parameters(&self.volumes[volume].settings.resync, &state.settings);
        self.send(peer, Stream::Data, volume, &Packet::SyncParam(own));
    }

    pub(crate) fn on_sync_parameters(&mut self, volume: VolumeIndex, peer: PeerIndex, theirs: &SyncParam) {
        let version = self.peers[peer].version();
        let is_connected = self.view(volume, peer).conn >= ConnectionState::Connected;
        let out = &mut self.out;
        let state = &mut self.peers[peer];
        if let Err(failure) =
            sync_parameters::on_peer_algorithms(out, &mut state.settings, theirs, version, is_connected)
        {
            return self.fail_link(peer, failure);
        }
        let settings = &self.volumes[volume].settings;
        let name = &state.settings.name;
        if let Some(rate) = state.volumes[volume].connection.on_peer_rate(out, settings, name, theirs, version) {
            self.peers[peer].volumes[volume].set_sync_rate(rate);
        }
    }

    /// Applies the locally changed resync rate settings, replacing the peer's, and sends them to the peer.
    pub(crate) fn apply_local_sync_rate(&mut self, volume: VolumeIndex) {
        for peer in self.peers.indices() {
            if !self.rules.negotiate_changes() {
                self.peers[peer].volumes[volume].set_sync_rate(self.rules.resync_rate(
                    volume,
                    peer,
                    &self.volumes[volume],
                ));
                continue;
            }
            self.peers[peer].volumes[volume].connection.forget_peer_rate();
            self.peers[peer].volumes[volume].set_sync_rate(self.volumes[volume].settings.resync);
            if self.view(volume, peer).conn >= ConnectionState::Connected {
                self.send_sync_parameters(volume, peer);
            }
        }
    }
}

impl PeerVolume {
    /// Applies rate settings to a running resync or verify.
    fn set_sync_rate(&mut self, rate: ResyncSettings) {
        self.resync.set_rate(rate);
        self.verify.set_rate(rate);
    }
}

impl Peers {
    /// Describes the ports, if the nodes serve this resource on different ones.
    pub(crate) fn nbd_port_mismatch(&self, connection: &SharedConnectionState) -> Option<String> {
        connection.nbd_port_mismatch(|peer| &self[peer].settings.name)
    }
}

impl SharedConnectionState {
    pub(crate) fn on_nbd_port_offset(&mut self, out: &mut Output, peers: &Peers, peer: PeerIndex, offset: u32) {
        self.on_peer_nbd_port(peer, offset);
        if let Some(fact) = peers.nbd_port_mismatch(self) {
            out.log(LogLevel::Error, fact);
        }
    }
}

impl Peer {
    pub(crate) fn own_protocol(&self) -> Protocol {
        handshake::own_protocol(
            &self.settings,
            &self.settings.digests,
            self.split_brain.discards_my_data(),
            self.own_resolution_field(),
        )
    }

    fn local_sizes(&self, volume: &Volume) -> LocalSizes {
        LocalSizes {
            capacity: volume.disk.as_ref().filter(|_| volume.has_disk()).map(Disk::capacity),
            user: volume.backing.size_limit(),
            device: volume.device_sectors,
            requested_shrink: volume.backing.unanswered_shrink(),
            disk_state: volume.disk_state,
            grows_by_command: self.has_feature(Features::ZEROED_GROWTH),
            version: self.version(),
        }
    }
}

//! The handshake on a new connection: features, authentication, connection options, then each volume's sizes,
//! generations and state.
//!
//! ```text
//! Features ─▶ (Challenge ─▶ Response ─▶) Protocol ─▶ (Introduction ─▶) Up: SyncParam, Sizes, Uuids, (Divergence,) State of every volume
//! ```
//!
//! Both nodes run it concurrently, and wait only where a reply depends on the other's packet. A mismatch in an option
//! that must be equal ends in StandAlone, with a log line that names the option.

use bytes::Bytes;

use super::digests::NamedHash;
use super::link::Phase;
use crate::model::state::{ConnectionState, DiskState};
use crate::replica::Resource;
use crate::replica::action::LogLevel;
use crate::replica::disk::attached::Disk;
use crate::replica::disk::resize::stricter;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::wire::auth::{Hash, equal};
use crate::wire::framing::{Features, PROTOCOL_MIN, Stream};
use crate::wire::packet::{AfterSplitBrain, ConnectionFeatures, Packet, Protocol, QueueLimits, Sizes};

/// The largest request sent or accepted with protocol version 100 and later.
const REQUEST_BYTES_MAX: u32 = 1 << 20;

/// The largest request a version allows, bytes.
const fn request_bytes_max(version: u32) -> u32 {
    match version {
        0..=94 => 32 << 10,
        95..=99 => 128 << 10,
        _ => REQUEST_BYTES_MAX,
    }
}

impl Resource {
    pub(in crate::replica) fn own_features(&self, peer: PeerIndex) -> ConnectionFeatures {
        let protocol_max = self.peers[peer].settings.version_max;
        let managed = if self.lease.gate().is_managed() { Features::GRANTS } else { Features::NONE };
        let packed = if self.peers[peer].settings.compresses_resync { Features::LZ4 } else { Features::NONE };
        ConnectionFeatures {
            protocol_min: PROTOCOL_MIN,
            features: Features::OURS.with(Features::LAST_DISK).with(Features::REPAIR).with(managed).with(packed),
            protocol_max,
        }
    }

    pub(in crate::replica) fn begin_handshake(&mut self, peer: PeerIndex) {
        let packet = Packet::ConnectionFeatures(self.own_features(peer));
        self.send_connection(peer, Stream::Data, &packet);
        if let Some(link) = self.peers[peer].link() {
            debug_assert!(link.version < PROTOCOL_MIN, "nothing is agreed yet");
        }
    }

    /// Handles a data stream packet that arrives before the link is up.
    pub(in crate::replica) fn on_handshake_packet(&mut self, peer: PeerIndex, packet: Packet) {
        let Some(link) = self.peers[peer].link_mut() else { return };
        match (&link.phase, packet) {
            (_, Packet::InitialData | Packet::InitialMeta) => {}
            (Phase::Features, Packet::ConnectionFeatures(theirs)) => self.on_features(peer, &theirs),
            (Phase::Challenge(own), Packet::AuthChallenge(theirs)) => {
                let own = *own;
                self.on_challenge(peer, own, &theirs);
            }
            (Phase::Response(own), Packet::AuthResponse(theirs)) => {
                let own = *own;
                self.on_response(peer, own, &theirs);
            }
            (Phase::Protocol, Packet::Protocol(theirs)) => self.on_protocol(peer, theirs),
            (Phase::Introduction, Packet::Introduction(theirs)) => {
                if self.on_introduction(peer, Some(&theirs)) {
                    let link = self.peers[peer].link_mut().expect("a packet came from it");
                    (link.phase, link.start) = (Phase::Up, Some(theirs.incarnation));
                    self.settle_kept(peer);
                }
            }
            (Phase::Challenge(_), other) => {
                let reason = format!("expected AuthChallenge packet, received: {}", name(&other));
                self.refuse_caller(peer, &format!("{reason}; is cram-hmac-alg set on both nodes?"));
            }
            (Phase::Response(_), other) => {
                let reason = format!("expected AuthResponse packet, received: {}", name(&other));
                self.lose_connection(peer, ConnectionState::ProtocolError, &reason);
            }
            (Phase::Protocol, Packet::AuthChallenge(_)) => {
                self.refuse_terms(peer, "the peer requires authentication, but cram-hmac-alg is not set on this node");
            }
            (_, other) => {
                let reason = format!("unexpected {} during the handshake", name(&other));
                self.lose_connection(peer, ConnectionState::ProtocolError, &reason);
            }
        }
    }

    fn on_features(&mut self, peer: PeerIndex, theirs: &ConnectionFeatures) {
        let (version, features) = match self.own_features(peer).agree(theirs) {
            Ok(agreed) => agreed,
            Err(error) => return self.refuse_caller(peer, &error.to_string()),
        };
        let authentication = self.peers[peer].digests.authentication.is_some();
        let challenge = self.random.challenge();
        let link = self.peers[peer].link_mut().expect("a packet came from it");
        link.version = version;
        link.features = features;
        link.data_reader.agree(version, features);
        link.meta_reader.agree(version, features);
        if version < 100 && self.volumes.len() > 1 {
            let reason =
                format!("protocol version {version} supports one volume, but this resource has {}", self.volumes.len());
            return self.refuse_caller(peer, &reason);
        }
        let link = self.peers[peer].link_mut().expect("still there");
        if authentication {
            link.phase = Phase::Challenge(challenge);
            self.send_connection(peer, Stream::Data, &Packet::AuthChallenge(Bytes::copy_from_slice(&challenge)));
        } else {
            self.let_in(peer);
        }
    }

    fn on_challenge(&mut self, peer: PeerIndex, own: [u8; 64], theirs: &Bytes) {
        if equal(&own, theirs) {
            return self.refuse_caller(peer, "Peer presented the same challenge!");
        }
        let (algorithm, secret) = self.peers[peer].digests.authentication.clone().expect("or no challenge is expected");
        let response = Packet::AuthResponse(algorithm.hmac(&secret, theirs).into());
        self.send_connection(peer, Stream::Data, &response);
        self.peers[peer].link_mut().expect("a packet came from it").phase = Phase::Response(own);
    }

    fn on_response(&mut self, peer: PeerIndex, own: [u8; 64], theirs: &Bytes) {
        let (algorithm, secret) = self.peers[peer].digests.authentication.clone().expect("or no response is expected");
        let expected = algorithm.hmac(&secret, &own);
        if theirs.len() != expected.len() {
            let reason = "expected AuthResponse payload of wrong size: is cram-hmac-alg the same on both nodes?";
            return self.lose_connection(peer, ConnectionState::ProtocolError, reason);
        }
        if !equal(&expected, theirs) {
            return self.refuse_caller(peer, "Authentication of peer failed: is shared-secret the same on both nodes?");
        }
        self.let_in(peer);
    }

    /// Continues the handshake once the peer has authenticated, or needs not.
    fn let_in(&mut self, peer: PeerIndex) {
        if !self.has_feature(peer, Features::WSAME) && self.begin_due_generations(peer) {
            let reason = "a peer of this version can follow a frozen Primary only under a new generation";
            return self.lose_connection(peer, ConnectionState::ProtocolError, reason);
        }
        self.peers[peer].link_mut().expect("a packet came from it").phase = Phase::Protocol;
        self.send_configuration(peer);
    }

    /// Sends the connection options, then every volume's parameters, sizes, UUIDs and state, without waiting for
    /// replies.
    fn send_configuration(&mut self, peer: PeerIndex) {
        let protocol = Packet::Protocol(self.own_protocol(peer));
        self.send_connection(peer, Stream::Data, &protocol);
        self.introduce(peer);
        self.send_nbd_port_offset(peer);
        // For all volumes first: the comparison of one may end the connection before the next is read.
        self.volumes.indices().skip(1).for_each(|volume| self.send_record_for_comparison(volume, peer));
        for volume in self.volumes.indices() {
            let parameters = Packet::SyncParam(self.own_sync_parameters(volume, peer));
            self.send(peer, Stream::Data, volume, &parameters);
            self.send_sizes(volume, peer, None, 0);
            self.send_uuids(volume, peer);
            self.send_divergence(volume, peer);
            self.send_state(volume, peer);
        }
    }

    pub(in crate::replica) fn own_protocol(&self, peer: PeerIndex) -> Protocol {
        let settings = &self.peers[peer].settings;
        let [after_sb_0pri, after_sb_1pri, after_sb_2pri] = settings.after_split_brain;
        Protocol {
            protocol: settings.protocol,
            after_sb_0pri,
            after_sb_1pri,
            after_sb_2pri,
            discard_my_data: self.peers[peer].split_brain.discards_my_data(),
            dry_run: false,
            word: self.own_word(peer),
            allow_two_primaries: settings.allow_two_primaries,
            integrity_alg: NamedHash::wire_name(self.peers[peer].digests.integrity.as_ref()),
        }
    }

    fn on_protocol(&mut self, peer: PeerIndex, theirs: Protocol) {
        if self.ends_with_word(peer, &theirs) {
            return;
        }
        let own = self.own_protocol(peer);
        let mirrored = |value: AfterSplitBrain| match value {
            AfterSplitBrain::DiscardLocal => AfterSplitBrain::DiscardRemote,
            AfterSplitBrain::DiscardRemote => AfterSplitBrain::DiscardLocal,
            other => other,
        };
        let rows = [
            (own.protocol == theirs.protocol, "protocol"),
            (own.after_sb_0pri == mirrored(theirs.after_sb_0pri), "after-sb-0pri"),
            (own.after_sb_1pri == mirrored(theirs.after_sb_1pri), "after-sb-1pri"),
            (own.after_sb_2pri == mirrored(theirs.after_sb_2pri), "after-sb-2pri"),
            (!(own.discard_my_data && theirs.discard_my_data), "discard-my-data"),
            (own.allow_two_primaries == theirs.allow_two_primaries, "allow-two-primaries"),
            (own.integrity_alg == theirs.integrity_alg, "data-integrity-alg"),
        ];
        let version = self.version(peer);
        let differs =
            rows.into_iter().find(|(same, option)| !same && (version >= 87 || *option != "data-integrity-alg"));
        if let Some((_, option)) = differs {
            let reason = format!("incompatible {option} settings: make `{option}` the same on both nodes");
            return self.refuse_terms(peer, &reason);
        }
        let digest = Hash::from_name(&theirs.integrity_alg).map_or(0, Hash::bytes);
        let link = self.peers[peer].link_mut().expect("a packet came from it");
        link.data_reader.set_digest_bytes(digest);
        link.peer_protocol = Some(theirs);
        let is_member = link.features.contains(Features::GRANTS);
        link.phase = if is_member { Phase::Introduction } else { Phase::Up };
        // The peer now reports its own state, so the result of a running `fence-peer` no longer applies.
        self.peers[peer].changes.fence = None;
        if !is_member {
            self.on_introduction(peer, None);
        }
    }

    /// Sends P_SIZES. A `c_size` of 0 asks the peer for its own.
    pub(in crate::replica) fn send_sizes(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        c_size: Option<u64>,
        flags: u16,
    ) {
        let version = self.version(peer);
        let state = &self.volumes[volume];
        let d_size = state.disk.as_ref().filter(|_| state.disk_state >= DiskState::Negotiating).map_or(0, Disk::room);
        let limits = self.has_feature(peer, Features::WSAME).then_some(QueueLimits {
            physical_block_size: 512,
            logical_block_size: 512,
            alignment_offset: 0,
            io_min: 512,
            io_opt: 0,
            discard_enabled: true,
            discard_zeroes_data: true,
            // WRITE_SAME would need memory for the whole range, and zeroes have their own packet.
            write_same_capable: false,
        });
        let sizes = Sizes {
            d_size,
            u_size: state.backing.size_limit(),
            c_size: c_size.unwrap_or(state.device_sectors),
            max_bio_size: request_bytes_max(version),
            queue_order: 0,
            flags,
            limits,
        };
        self.peers[peer].volumes[volume].connection.sent_capacity = d_size;
        self.send(peer, Stream::Data, volume, &Packet::Sizes(sizes));
    }

    /// Handles P_SIZES: sets the device to the largest size that both nodes can hold.
    pub(in crate::replica) fn on_sizes(&mut self, volume: VolumeIndex, peer: PeerIndex, theirs: Sizes) {
        if self.is_unknown_to_peer(volume, peer) {
            // The role and disk state may have changed since they were sent.
            return self.lose_connection(
                peer,
                ConnectionState::NetworkFailure,
                "the peer announced a volume after the handshake",
            );
        }
        let ours = request_bytes_max(self.version(peer));
        let most = theirs.max_bio_size.clamp(4096, ours);
        self.peers[peer].volumes[volume].connection.max_request_bytes = most;
        let last = self.peers[peer].volumes[volume].connection.sizes.replace(theirs.clone());
        let first = last.is_none();
        let connected = self.view(volume, peer).conn >= ConnectionState::Connected;
        let state = &self.volumes[volume];
        let Some(disk) = state.disk.as_ref().filter(|_| state.disk_state >= DiskState::Negotiating) else {
            // Without a disk the device is as large as the peer says.
            let device = state.device_sectors;
            let known = if device > 0 { device } else { stricter(theirs.d_size, theirs.u_size) };
            let sectors = if theirs.c_size > 0 { theirs.c_size } else { known };
            self.volumes[volume].device_sectors = sectors;
            if connected && theirs.c_size != sectors {
                self.send_sizes(volume, peer, None, theirs.flags);
            }
            return;
        };
        if connected {
            return self.on_new_sizes(volume, peer, &theirs);
        }
        // Both nodes must use the same numbers, and a metadata move may have added room since the size was sent.
        let own = stricter(disk.room(), self.peers[peer].volumes[volume].connection.sent_capacity);
        let user = stricter(state.backing.size_limit(), theirs.u_size);
        let both = if theirs.d_size == 0 { state.device_sectors.min(own) } else { own.min(theirs.d_size) };
        let size = stricter(both, user);
        let valuable = state.disk_state >= DiskState::Outdated;
        // The local operator requested this shrink, and the peer has performed it.
        let is_wanted = state.backing.has_unanswered_shrink(size) && (theirs.u_size, theirs.c_size) == (size, size);
        if valuable && size < state.device_sectors && !is_wanted {
            let reason = format!("The peer's disk size is too small! ({size} < {} sectors)", state.device_sectors);
            self.note_mismatch_with_peer(volume);
            return self.stand_alone(peer, &reason);
        }
        if theirs.d_size > 0 && (own.abs_diff(theirs.d_size)) > own.min(theirs.d_size) / 8 {
            let sentence =
                format!("Considerable difference in lower level device sizes: {}s vs. {own}s", theirs.d_size);
            self.log(LogLevel::Warn, sentence);
        }
        if valuable && !first {
            return;
        }
        self.volumes[volume].backing.adopt_size_limit(user);
        self.set_size(volume, size, true);
    }

    /// Sends the sizes, UUIDs and state of a disk that was attached while connected.
    pub(in crate::replica) fn send_attach_offer(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        if self.view(volume, peer).conn >= ConnectionState::Connected {
            self.send_sizes(volume, peer, None, 0);
            self.send_uuids(volume, peer);
            self.send_state(volume, peer);
        }
    }
}

fn name(packet: &Packet) -> String {
    packet.command(100).map_or_else(|| "an ignored packet".to_owned(), |command| command.to_string())
}

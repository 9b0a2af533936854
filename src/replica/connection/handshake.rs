//! The handshake on a new connection: features, authentication, connection options, then each volume's sizes,
//! generations and state.
//!
//! ```text
//! Features ─▶ (Challenge ─▶ Response ─▶) Protocol ─▶ (Cluster ─▶) Up: SyncParam, Sizes, Uuids, (Divergence,) State of every volume
//! ```
//!
//! Both nodes run it concurrently, and wait only where a reply depends on the other's packet. A mismatch in an option
//! that must be equal ends in StandAlone, with a log line that names the option.

use bytes::Bytes;
use shimai_control::causes::DisconnectCause;
use shimai_model::member::{Incarnation, Introduction};
use shimai_wire::auth::{Hash, equal};
use shimai_wire::framing::{Features, PROTOCOL_MIN, Stream};
use shimai_wire::packet::{AfterSplitBrain, ConnectionFeatures, Packet, Protocol, ResolutionField};

use super::Failure;
use super::digests::{Digests, NamedHash};
use super::link::{Link, Phase};
use super::state::Connection;
use crate::connection::reason::DisconnectReason;
use crate::output::Output;
use crate::random::Random;
use crate::settings::PeerSettings;

/// The services and facts for one handshake packet.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(crate) out: &'a mut Output,
    pub(crate) random: &'a mut Random,
    pub(crate) digests: &'a Digests,
    pub(crate) own_features: ConnectionFeatures,
    /// The number of the resource's volumes.
    pub(crate) volumes: usize,
}

/// What the resource must do after a handshake packet.
#[derive(Debug)]
#[must_use]
pub(crate) enum Outcome {
    /// The caller has nothing more to do.
    Continue,
    /// The peer has authenticated, or need not: call [`Link::send_options`], and announce the volumes.
    Authenticated,
    /// Act on the split-brain resolution in the peer's options, then call [`Link::accept_options`].
    Options(Protocol),
    /// Check the peer's cluster handshake, then call [`Link::accept_cluster_handshake`].
    ClusterHandshake(Introduction),
}

/// The protocol versions and features that this node offers.
pub(crate) fn own_features(settings: &PeerSettings, is_managed: bool) -> ConnectionFeatures {
    let protocol_max = settings.version_max;
    let managed = if is_managed { Features::GRANTS } else { Features::NONE };
    let packed = if settings.compresses_resync { Features::LZ4 } else { Features::NONE };
    let always = Features::OURS
        .with(Features::LAST_DISK)
        .with(Features::PACED_RESYNC)
        .with(Features::KEYED_DIGESTS)
        .with(Features::REPAIR)
        .with(Features::RESTORE_MARK)
        .with(Features::UNORDERED_WRITES)
        .with(Features::THIN_ZEROES);
    ConnectionFeatures { protocol_min: PROTOCOL_MIN, features: always.with(managed).with(packed), protocol_max }
}

/// The local connection options. `word` is the split-brain resolution field.
pub(crate) fn own_protocol(
    settings: &PeerSettings,
    digests: &Digests,
    discard_my_data: bool,
    word: Option<ResolutionField>,
) -> Protocol {
    let [after_sb_0pri, after_sb_1pri, after_sb_2pri] = settings.after_split_brain;
    Protocol {
        protocol: settings.protocol,
        after_sb_0pri,
        after_sb_1pri,
        after_sb_2pri,
        discard_my_data,
        dry_run: false,
        word,
        allow_two_primaries: settings.allow_two_primaries,
        integrity_alg: NamedHash::wire_name(digests.integrity.as_ref()),
    }
}

/// The first option that must be equal on both nodes and is not.
fn differing_option(own: &Protocol, theirs: &Protocol, version: u32) -> Option<&'static str> {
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
    let differs = rows.into_iter().find(|(same, option)| !same && (version >= 87 || *option != "data-integrity-alg"));
    differs.map(|(_, option)| option)
}

impl Link {
    /// Sends the first packet of the handshake.
    pub(crate) fn begin_handshake(&mut self, out: &mut Output, own: ConnectionFeatures) {
        self.send_connection(out, Stream::Data, &Packet::ConnectionFeatures(own));
        debug_assert!(self.version < PROTOCOL_MIN, "nothing is agreed yet");
    }

    /// True if the remote end must authenticate and has not done so yet.
    pub(crate) fn awaits_authentication(&self, digests: &Digests) -> bool {
        match self.phase {
            Phase::Features => digests.authentication.is_some(),
            Phase::Challenge(_) | Phase::Response(_) => true,
            Phase::Protocol | Phase::Cluster | Phase::Up => false,
        }
    }

    /// Handles a data stream packet that arrives before the link is up.
    pub(crate) fn on_handshake_packet(
        &mut self,
        context: &mut Context<'_>,
        packet: Packet,
    ) -> Result<Outcome, Failure> {
        match (&self.phase, packet) {
            (_, Packet::InitialData | Packet::InitialMeta) => Ok(Outcome::Continue),
            (Phase::Features, Packet::ConnectionFeatures(theirs)) => self.on_features(context, &theirs),
            (&Phase::Challenge(own), Packet::AuthChallenge(theirs)) => self.on_challenge(context, own, &theirs),
            (Phase::Response(own), Packet::AuthResponse(theirs)) => check_response(context.digests, own, &theirs),
            (Phase::Protocol, Packet::Protocol(theirs)) => Ok(Outcome::Options(theirs)),
            (Phase::Cluster, Packet::Introduction(theirs)) => Ok(Outcome::ClusterHandshake(theirs)),
            (Phase::Challenge(_), other) => {
                let reason = format!("expected AuthChallenge packet, received: {}", name(&other));
                Err(Failure::Refused(DisconnectReason::new(
                    DisconnectCause::Authentication,
                    format!("{reason}; is cram-hmac-alg set on both nodes?"),
                )))
            }
            (Phase::Response(_), other) => Err(Failure::protocol_error(DisconnectReason::new(
                DisconnectCause::Authentication,
                format!("expected AuthResponse packet, received: {}", name(&other)),
            ))),
            (Phase::Protocol, Packet::AuthChallenge(_)) => {
                let reason = "the peer requires authentication, but cram-hmac-alg is not set on this node";
                Err(Failure::OptionMismatch(DisconnectReason::new(DisconnectCause::Authentication, reason)))
            }
            (_, other) => Err(Failure::protocol_error(format!("unexpected {} during the handshake", name(&other)))),
        }
    }

    fn on_features(&mut self, context: &mut Context<'_>, theirs: &ConnectionFeatures) -> Result<Outcome, Failure> {
        let (version, features) = context.own_features.agree(theirs).map_err(|error| Failure::Refused(error.into()))?;
        let challenge = context.random.challenge();
        (self.version, self.features) = (version, features);
        self.data_reader.agree(version, features);
        self.meta_reader.agree(version, features);
        if version < 100 && context.volumes > 1 {
            let reason =
                format!("protocol version {version} supports one volume, but this resource has {}", context.volumes);
            return Err(Failure::Refused(DisconnectReason::new(DisconnectCause::ProtocolVersion, reason)));
        }
        if context.digests.authentication.is_none() {
            return Ok(Outcome::Authenticated);
        }
        self.phase = Phase::Challenge(challenge);
        self.send_connection(context.out, Stream::Data, &Packet::AuthChallenge(Bytes::copy_from_slice(&challenge)));
        Ok(Outcome::Continue)
    }

    fn on_challenge(&mut self, context: &mut Context<'_>, own: [u8; 64], theirs: &Bytes) -> Result<Outcome, Failure> {
        if equal(&own, theirs) {
            return Err(Failure::Refused(DisconnectReason::new(
                DisconnectCause::Authentication,
                "Peer presented the same challenge!",
            )));
        }
        let (algorithm, secret) = context.digests.authentication.as_ref().expect("or no challenge is expected");
        self.send_connection(context.out, Stream::Data, &Packet::AuthResponse(algorithm.hmac(secret, theirs).into()));
        self.phase = Phase::Response(own);
        Ok(Outcome::Continue)
    }

    /// Sends the local connection options to an authenticated peer.
    pub(crate) fn send_options(&mut self, out: &mut Output, own: Protocol) {
        self.phase = Phase::Protocol;
        self.send_connection(out, Stream::Data, &Packet::Protocol(own));
    }

    /// Compares the peer's options with the local ones. The link is then up, unless a cluster handshake follows.
    pub(crate) fn accept_options(&mut self, own: &Protocol, theirs: Protocol) -> Result<(), Failure> {
        if let Some(option) = differing_option(own, &theirs, self.version) {
            let reason = format!("incompatible {option} settings: make `{option}` the same on both nodes");
            return Err(Failure::OptionMismatch(DisconnectReason::new(DisconnectCause::OptionMismatch, reason)));
        }
        self.store_options(theirs);
        self.phase = if self.has_feature(Features::GRANTS) { Phase::Cluster } else { Phase::Up };
        Ok(())
    }

    /// Stores the peer's options without comparing them. They apply to everything that it sends from here on.
    pub(crate) fn store_options(&mut self, theirs: Protocol) {
        self.data_reader.set_digest_bytes(Hash::from_name(&theirs.integrity_alg).map_or(0, Hash::bytes));
        self.peer_protocol = Some(theirs);
    }

    /// Completes the handshake with a cluster member whose daemon has this incarnation.
    pub(crate) fn accept_cluster_handshake(&mut self, incarnation: Incarnation) {
        (self.phase, self.incarnation) = (Phase::Up, Some(incarnation));
    }
}

impl Connection {
    /// Handles P_PROTOCOL_UPDATE.
    pub(crate) fn on_protocol_update(&mut self, theirs: Protocol) {
        self.has_new_options = true;
        let Some(link) = self.link_mut() else { return };
        // Fields that only matter during the handshake keep their original values.
        let options = match link.peer_protocol {
            Some(Protocol { discard_my_data, dry_run, word, .. }) => {
                Protocol { discard_my_data, dry_run, word, ..theirs }
            }
            None => theirs,
        };
        link.store_options(options);
    }
}

/// Checks the peer's response to the local challenge `own`.
fn check_response(digests: &Digests, own: &[u8; 64], theirs: &Bytes) -> Result<Outcome, Failure> {
    let (algorithm, secret) = digests.authentication.as_ref().expect("or no response is expected");
    let expected = algorithm.hmac(secret, own);
    if theirs.len() != expected.len() {
        let reason = "expected AuthResponse payload of wrong size: is cram-hmac-alg the same on both nodes?";
        return Err(Failure::protocol_error(DisconnectReason::new(DisconnectCause::Authentication, reason)));
    }
    if !equal(&expected, theirs) {
        return Err(Failure::Refused(DisconnectReason::new(
            DisconnectCause::Authentication,
            "Authentication of peer failed: is shared-secret the same on both nodes?",
        )));
    }
    Ok(Outcome::Authenticated)
}

fn name(packet: &Packet) -> String {
    packet.command(100).map_or_else(|| "an ignored packet".to_owned(), |command| command.to_string())
}

//! Accepts resolution connections: incoming connections on which a StandAlone node only receives the peer's split-brain
//! resolution, and replies to it. `resolution` describes the protocol.
//!
//! Limits: one resolution connection per peer at a time, lasting at most [`CONNECTION_TIMEOUT`].

use std::time::Duration;

use bytes::Bytes;
use shimai_model::ids::{SocketId, VolumeNumber};
use shimai_model::time::Instant;
use shimai_wire::auth::equal;
use shimai_wire::framing::{Features, PROTOCOL_BEFORE_AGREEMENT, PacketReader};
use shimai_wire::packet::{ConnectionFeatures, Packet, Protocol, ResolutionField};

use super::state::PeerSplitBrain;
use crate::action::{Action, Closing, LogLevel};
use crate::connection::establish::{Establish, Pair, Timeouts, perform};
use crate::connection::link::Phase;
use crate::connection::reason::DisconnectReason;
use crate::index::PeerIndex;
use crate::output::Output;
use crate::random::Random;
use crate::settings::PeerSettings;

/// The timeout for a resolution connection. Two shimai nodes need a few round trips. Kernel DRBD, which waits half a
/// second before it sends, never uses one.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// The services and facts for the resolution connection of one peer.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(crate) out: &'a mut Output,
    pub(crate) random: &'a mut Random,
    pub(crate) peer: PeerIndex,
    pub(crate) settings: &'a PeerSettings,
    pub(crate) own_features: ConnectionFeatures,
    pub(crate) own_protocol: Protocol,
    /// True if this node's data can be discarded now.
    pub(crate) may_discard: bool,
}

/// The peer's resolution, which this node has accepted. The resource must now connect.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Accepted {
    /// True if this node must also demote itself and discard its data.
    pub(crate) discards_own: bool,
}

/// Whether this node accepts a resolution connection, and how far that has come.
#[derive(Debug, Default)]
pub(super) enum Listener {
    #[default]
    Closed,
    /// StandAlone after a split brain, without a resolution connection.
    Idle,
    /// The two sockets are being accepted.
    Accepting {
        establish: Box<Establish>,
        deadline: Instant,
    },
    Handshaking {
        session: Box<Session>,
        deadline: Instant,
    },
}

/// The handshake state of a resolution connection that has both sockets.
#[derive(Debug)]
pub(super) struct Session {
    /// The data socket and the meta socket.
    sockets: [SocketId; 2],
    /// The reader of the data stream. The meta stream is not read.
    reader: PacketReader,
    version: u32,
    features: Features,
    phase: Phase,
}

impl Session {
    fn send(&self, out: &mut Output, packet: &Packet) {
        packet.encode(self.version, self.features, VolumeNumber(0), &mut out.header_buffer);
        let head = out.header_buffer.split().freeze();
        out.actions.push(Action::Send { socket: self.sockets[0], head, payload: None });
    }

    /// Processes the buffered packets up to the peer's `Protocol`, and returns that if it has arrived. The error is the
    /// reason to reject the peer.
    fn read(&mut self, context: &mut Context<'_>) -> Result<Option<Protocol>, DisconnectReason> {
        while let Some((_, packet)) = self.reader.next()? {
            match packet {
                Packet::Protocol(theirs) if matches!(self.phase, Phase::Protocol) => return Ok(Some(theirs)),
                packet => self.on_packet(context, packet)?,
            }
        }
        Ok(None)
    }

    /// Negotiates features and authenticates, in the same steps as `connection::handshake`.
    fn on_packet(&mut self, context: &mut Context<'_>, packet: Packet) -> Result<(), &'static str> {
        let authentication = context.settings.digests.authentication.as_ref();
        match (&self.phase, packet) {
            (_, Packet::InitialData | Packet::InitialMeta) => {}
            (Phase::Features, Packet::ConnectionFeatures(theirs)) => {
                let agreed =
                    context.own_features.agree(&theirs).ok().filter(|(_, both)| both.contains(Features::WORDS));
                (self.version, self.features) =
                    agreed.ok_or("the peer does not support split-brain resolution messages")?;
                self.reader.agree(self.version, self.features);
                let challenge = context.random.challenge();
                self.phase = if authentication.is_some() { Phase::Challenge(challenge) } else { Phase::Protocol };
                if authentication.is_some() {
                    self.send(context.out, &Packet::AuthChallenge(Bytes::copy_from_slice(&challenge)));
                }
            }
            (Phase::Challenge(own), Packet::AuthChallenge(theirs)) if !equal(own, &theirs) => {
                self.phase = Phase::Response(*own);
                if let Some((algorithm, secret)) = authentication {
                    self.send(context.out, &Packet::AuthResponse(algorithm.hmac(secret, &theirs).into()));
                }
            }
            (Phase::Response(own), Packet::AuthResponse(theirs)) => {
                if !authentication.is_some_and(|(algorithm, secret)| equal(&algorithm.hmac(secret, own), &theirs)) {
                    return Err("authentication failed");
                }
                self.phase = Phase::Protocol;
            }
            _ => return Err("the peer sent an unexpected packet"),
        }
        Ok(())
    }
}

impl PeerSplitBrain {
    /// True if this node is StandAlone after a split brain, but accepts a resolution connection from the peer.
    pub(crate) fn is_listening(&self) -> bool {
        !matches!(self.listener, Listener::Closed)
    }

    /// Starts accepting resolution connections. Call it right after going StandAlone.
    pub(crate) fn listen(&mut self) {
        self.listener = Listener::Idle;
    }

    /// Closes any resolution connection, and accepts no more.
    pub(crate) fn stop_listening(&mut self, out: &mut Output, peer: PeerIndex) {
        self.close(out, peer, Closing::AtOnce);
        self.listener = Listener::Closed;
    }

    /// When the resolution connection times out. `None` without one.
    pub(crate) fn resolution_deadline(&self) -> Option<Instant> {
        match self.listener {
            Listener::Closed | Listener::Idle => None,
            Listener::Accepting { deadline, .. } | Listener::Handshaking { deadline, .. } => Some(deadline),
        }
    }

    /// Takes an incoming socket for a resolution connection, or closes it if that has both sockets already.
    pub(crate) fn on_accepted(&mut self, out: &mut Output, peer: PeerIndex, settings: &PeerSettings, socket: SocketId) {
        if matches!(self.listener, Listener::Idle) {
            let establish = Box::new(Establish::begin_accepting(out.now, Timeouts::of(settings)));
            self.listener = Listener::Accepting { establish, deadline: out.now + CONNECTION_TIMEOUT };
        }
        match &mut self.listener {
            Listener::Accepting { establish, .. } => {
                perform(out, peer, |now, steps| establish.on_accepted(now, socket, steps))
            }
            _ => out.actions.push(Action::Close { socket, how: Closing::AtOnce }),
        }
    }

    /// Handles bytes that may belong to the resolution connection.
    pub(crate) fn on_received(
        &mut self,
        context: &mut Context<'_>,
        socket: SocketId,
        bytes: Bytes,
    ) -> Option<Accepted> {
        match &mut self.listener {
            Listener::Accepting { establish, .. } => {
                perform(context.out, context.peer, |now, steps| establish.on_received(now, socket, bytes, steps));
                self.begin_handshake(context);
            }
            Listener::Handshaking { session, .. } if session.sockets[0] == socket => session.reader.push(bytes),
            _ => return None,
        }
        let Listener::Handshaking { session, .. } = &mut self.listener else { return None };
        match session.read(context) {
            Ok(theirs) => self.reply(context, &theirs?),
            Err(reason) => {
                self.reject(context.out, context.peer, &context.settings.name, &reason.to_string());
                None
            }
        }
    }

    /// Sends the local features once both sockets exist.
    fn begin_handshake(&mut self, context: &mut Context<'_>) {
        self.listener = match std::mem::take(&mut self.listener) {
            Listener::Accepting { establish, deadline } if establish.is_complete() => {
                let Pair { data, meta, data_reader: reader, .. } =
                    perform(context.out, context.peer, |_, steps| establish.finish(steps));
                let version = PROTOCOL_BEFORE_AGREEMENT;
                let features = Features::NONE;
                let session = Session { sockets: [data, meta], reader, version, features, phase: Phase::Features };
                session.send(context.out, &Packet::ConnectionFeatures(context.own_features));
                Listener::Handshaking { session: Box::new(session), deadline }
            }
            unchanged => unchanged,
        };
    }

    /// Replies to the peer's `Protocol` with the local one, and closes the connection.
    fn reply(&mut self, context: &mut Context<'_>, theirs: &Protocol) -> Option<Accepted> {
        let reply = match theirs.word {
            Some(ResolutionField::Decided) if theirs.discard_my_data || context.may_discard => ResolutionField::Heard,
            Some(ResolutionField::Decided) => ResolutionField::InUse,
            _ => ResolutionField::Undecided,
        };
        if let Listener::Handshaking { session, .. } = &self.listener {
            session
                .send(context.out, &Packet::Protocol(Protocol { word: Some(reply), ..context.own_protocol.clone() }));
        }
        // The peer's remaining packets stay unread, so an immediate close could lose the reply.
        self.close(context.out, context.peer, Closing::Lingering);
        let name = &context.settings.name;
        match reply {
            ResolutionField::Heard => {
                let kept = if theirs.discard_my_data { "our" } else { "its" };
                context.out.log(LogLevel::Warn, format!("the operator of {name} chose to keep {kept} data"));
                self.set_connect_options(false, false);
                return Some(Accepted { discards_own: !theirs.discard_my_data });
            }
            ResolutionField::InUse => {
                let message =
                    format!("the operator of {name} chose to keep its data, but this node is in use and keeps its own");
                context.out.log(LogLevel::Warn, message);
            }
            _ => context.out.log(LogLevel::Debug, format!("{name} connected without a split-brain resolution")),
        }
        None
    }

    /// Ends the resolution connection if the closed socket belongs to it.
    pub(crate) fn on_closed(&mut self, out: &mut Output, peer: PeerIndex, socket: SocketId) {
        let is_own = match &mut self.listener {
            Listener::Closed | Listener::Idle => false,
            Listener::Accepting { establish, .. } => {
                perform(out, peer, |now, steps| establish.on_closed(now, socket, steps))
            }
            Listener::Handshaking { session, .. } => session.sockets.contains(&socket),
        };
        if is_own {
            self.close(out, peer, Closing::AtOnce);
        }
    }

    /// Ends a resolution connection from the peer `name` that has timed out.
    pub(crate) fn on_timer(&mut self, out: &mut Output, peer: PeerIndex, name: &str) {
        if self.resolution_deadline().is_some_and(|deadline| deadline <= out.now) {
            self.reject(out, peer, name, "it timed out");
        }
    }

    fn reject(&mut self, out: &mut Output, peer: PeerIndex, name: &str, reason: &str) {
        out.log(LogLevel::Debug, format!("{name} connected while this node is StandAlone, and was rejected: {reason}"));
        self.close(out, peer, Closing::AtOnce);
    }

    /// Closes the resolution connection's sockets, and waits for the next one.
    fn close(&mut self, out: &mut Output, peer: PeerIndex, how: Closing) {
        match std::mem::replace(&mut self.listener, Listener::Idle) {
            Listener::Closed | Listener::Idle => {}
            Listener::Accepting { establish, .. } => perform(out, peer, |_, steps| establish.abandon(steps)),
            Listener::Handshaking { session, .. } => {
                out.actions.extend(session.sockets.map(|socket| Action::Close { socket, how }));
            }
        }
    }
}

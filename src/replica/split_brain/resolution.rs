//! Split-brain resolution that an operator requests on one node and both nodes carry out.
//!
//! The node that got the command connects to the peer and puts the decision in the resolution field (`Word`) of its
//! `Protocol` packet, for as long as the operator waits. The peer is in one of two states:
//!
//! ```text
//!  also connecting          the handshake proceeds; if it finds a split brain, the losing node disconnects and reconnects
//!                           with discard-my-data
//!  StandAlone, listening    a resolution connection (`Audience`): two streams, features, authentication, the caller's Protocol.
//!                           The listening node replies:
//!                             Decided, and possible ─▶ Heard; it connects, as if its own operator had asked
//!                             Decided, but in use   ─▶ InUse     │ the caller goes StandAlone and reports why
//!                             no decision           ─▶ Undecided │ the caller retries after connect-int
//! ```
//!
//! A node listens only if the split brain was found with a peer that supports the field, and only until an operator
//! connects or disconnects. A resolution connection changes no visible state and compares nothing. Only `Heard` has
//! effects: those of `connect`, or of `secondary` and `connect --discard-my-data`. A decision lost with its connection
//! is resent. It need not be durable, since no data is discarded before the handshake that follows.
//!
//! Limits: one resolution connection per peer at a time, lasting at most [`AUDIENCE_MAX`].
//!
//! `snapshot` saves the loser's data, and `generation` detects the split brain.

use std::time::Duration;

use bytes::Bytes;

use crate::control::refusal::{ConfigurationRefusal, StateRefusal};
use crate::model::ids::{CommandId, SocketId, VolumeNumber};
use crate::model::state::ConnectionState;
use crate::model::time::Instant;
use crate::replica::Resource;
use crate::replica::action::{Action, Closing, LogLevel};
use crate::replica::admin::refusal::Refusal;
use crate::replica::connection::RECONNECT_PAUSE;
use crate::replica::connection::establish::{Establish, Pair};
use crate::replica::connection::link::{Connection, Phase};
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::wire::auth::equal;
use crate::wire::framing::{Features, PROTOCOL_BEFORE_AGREEMENT, PacketReader};
use crate::wire::packet::{Packet, Protocol, Word};

/// The timeout for a resolution connection. Two shimai nodes need a few round trips. Kernel DRBD, which waits half a
/// second before it sends, never uses one.
const AUDIENCE_MAX: Duration = Duration::from_secs(5);

/// The local operator's split-brain resolution.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replica) enum Decided {
    /// The peer discards its data.
    KeepOurs,
    /// This node discards its data.
    KeepTheirs,
}

/// A split-brain resolution connection: an incoming connection that a StandAlone node accepts only to receive the
/// peer's decision.
#[derive(Debug)]
pub(in crate::replica) struct Audience {
    stage: Stage,
    ends: Instant,
}

#[derive(Debug)]
enum Stage {
    /// The two sockets are being accepted.
    Meeting(Establish),
    Speaking(Speaker),
}

/// The handshake state of a resolution connection that has both sockets.
#[derive(Debug)]
struct Speaker {
    sockets: [SocketId; 2],
    /// The reader of the data stream. The meta stream is not read.
    reader: PacketReader,
    version: u32,
    features: Features,
    phase: Phase,
}

impl Resource {
    // The local operator's command.

    pub(in crate::replica) fn resolve(&mut self, id: CommandId, keeps_ours: bool, without_undo: bool) {
        if let Err(refusal) = self.begin_resolving(keeps_ours, without_undo) {
            return self.answer(id, Err(refusal));
        }
        if let Some(before) = self.commands.resolving.replace(id) {
            let refusal = Refusal::state(StateRefusal::InTransientState, "another command replaced it");
            self.answer(before, Err(refusal));
        }
    }

    fn begin_resolving(&mut self, keeps_ours: bool, without_undo: bool) -> Result<(), Refusal> {
        if self.peers.is_empty() {
            return Err(StateRefusal::NoNetConfig.into());
        }
        if !keeps_ours {
            self.refuse_to_discard()?;
        }
        let volumes = self.volumes.indices();
        let is_connected =
            |peer: PeerIndex| volumes.clone().any(|volume| self.view(volume, peer).conn >= ConnectionState::Connected);
        if self.peers.indices().any(is_connected) {
            let sentence = format!("{} is connected: there is no split brain to resolve", self.settings.name);
            let refusal = Refusal::configuration(ConfigurationRefusal::AlreadyConnected, sentence);
            return Err(refusal.next(format!("status {}", self.settings.name)));
        }
        for peer in self.peers.indices() {
            if !matches!(self.peers[peer].connection, Connection::Off) {
                self.end_link(peer, ConnectionState::Disconnecting);
            }
            let state = &mut self.peers[peer];
            state.split_brain.discard_my_data = !keeps_ours;
            state.split_brain.without_undo = without_undo;
            state.split_brain.decision = Some(if keeps_ours { Decided::KeepOurs } else { Decided::KeepTheirs });
            state.attempts.reason = None;
            self.start_connecting(peer, Duration::ZERO);
        }
        Ok(())
    }

    /// Replies to the resolve command once the resync runs, or once the connection attempt has stopped.
    pub(in crate::replica) fn settle_resolving(&mut self) {
        use ConnectionState as C;
        let Some(id) = self.commands.resolving else { return };
        let volumes = self.volumes.indices();
        // The loser saves its data before it replies to the source's bitmap. Until then it can still back out.
        let is_under_way = |conn: C| conn >= C::Connected && !(C::StartingSyncS..=C::WfSyncUuid).contains(&conn);
        let agrees = |peer: PeerIndex| {
            let is_solved = |volume: VolumeIndex| self.peers[peer].volumes[volume].split_brain.unresolved.is_none();
            volumes.clone().all(|volume| is_under_way(self.view(volume, peer).conn) && is_solved(volume))
        };
        let result = if self.peers.indices().all(agrees) {
            Ok(())
        } else if let Some(alone) = self.peers.iter().find(|peer| matches!(peer.connection, Connection::Off)) {
            let reason = alone.attempts.reason.clone().unwrap_or_else(|| "the connection attempt was cancelled".into());
            let refusal = Refusal::state(StateRefusal::NeedConnection, reason);
            Err(refusal.next(format!("split-brain show {}", self.settings.name)))
        } else {
            return;
        };
        self.forget_decision();
        self.answer(id, result);
    }

    /// Abandons a command whose operator no longer waits. A split-brain decision is dropped, because a peer that
    /// connects later may have written more since.
    pub(in crate::replica) fn give_up_command(&mut self, id: CommandId) {
        self.commands.give_up(id);
        if self.commands.resolving != Some(id) {
            return;
        }
        self.forget_decision();
        for peer in self.peers.indices() {
            if self.peers[peer].link().is_some_and(|link| link.awaits_verdict) {
                self.stand_alone_and_listen(peer, "the peer did not reply to the split-brain resolution");
            }
        }
    }

    fn forget_decision(&mut self) {
        self.commands.resolving = None;
        self.peers.iter_mut().for_each(|peer| peer.split_brain.decision = None);
    }

    /// The resolution field for the local `Protocol` packet. A promotion cancels discard-my-data, and with it the
    /// decision.
    pub(in crate::replica) fn own_word(&self, peer: PeerIndex) -> Option<Word> {
        let is_known = self.has_feature(peer, Features::WORDS);
        let state = &self.peers[peer];
        let holds = match state.split_brain.decision? {
            Decided::KeepOurs => !state.split_brain.discard_my_data,
            Decided::KeepTheirs => state.split_brain.discard_my_data,
        };
        (is_known && holds).then_some(Word::Decided)
    }

    // The peer is also connecting.

    /// Handles the resolution field of the peer's `Protocol` packet. Returns true if it ends the connection.
    pub(in crate::replica) fn ends_with_word(&mut self, peer: PeerIndex, theirs: &Protocol) -> bool {
        let Some(word) = theirs.word.filter(|_| self.has_feature(peer, Features::WORDS)) else { return false };
        let name = self.peers[peer].settings.name.clone();
        match word {
            Word::Heard => {
                let sentence = format!("{name} has applied the resolution and will reconnect");
                self.lose_connection(peer, ConnectionState::NetworkFailure, &sentence);
            }
            Word::Undecided => {
                self.log(LogLevel::Debug, format!("connection to {name}: it is StandAlone after a split brain"));
                if let Some(link) = self.peers[peer].link_mut() {
                    link.peer_protocol = Some(theirs.clone());
                }
                self.end_link(peer, ConnectionState::NetworkFailure);
                let resource = &self.settings.name;
                let reason = format!(
                    "{name} is StandAlone after a split brain; resolve it with shimai split-brain resolve --keep \
                     NODE {resource}"
                );
                self.peers[peer].attempts.reason = Some(reason);
                if self.going_down {
                    self.set_connection(peer, ConnectionState::StandAlone);
                } else {
                    self.start_connecting(peer, self.peers[peer].settings.connect_interval);
                }
            }
            Word::InUse => {
                let sentence = format!("{name} is Primary and in use, so its data cannot be discarded");
                self.stand_alone_and_listen(peer, &sentence);
            }
            Word::Decided => {
                let both_keep =
                    self.peers[peer].split_brain.decision == Some(Decided::KeepOurs) && !theirs.discard_my_data;
                if both_keep {
                    let sentence = "the operators of both nodes chose to keep their own data; choose one node";
                    self.stand_alone_and_listen(peer, sentence);
                }
                return both_keep;
            }
        }
        true
    }

    /// True if the peer's operator has chosen to keep the peer's data.
    pub(in crate::replica) fn is_told_to_give_up(&self, peer: PeerIndex) -> bool {
        let theirs = self.peers[peer].link().and_then(|link| link.peer_protocol.as_ref());
        let is_decided = |theirs: &Protocol| theirs.word == Some(Word::Decided) && !theirs.discard_my_data;
        self.has_feature(peer, Features::WORDS) && theirs.is_some_and(is_decided)
    }

    /// True if this node's data can be discarded now: no client has a volume open and no role change is in progress.
    pub(in crate::replica) fn may_give_up(&self) -> bool {
        let is_changing = self.commands.promotion.is_some() || self.commands.demotion.is_some();
        !is_changing && self.volumes.iter().all(|volume| volume.openers == 0)
    }

    /// Disconnects and reconnects with discard-my-data, after the handshake found a split brain that the peer's
    /// operator resolved against this node.
    pub(in crate::replica) fn give_up_and_meet_again(&mut self, peer: PeerIndex) {
        let sentence = "the peer's operator chose the peer's data, so this node's data is discarded";
        self.lose_connection(peer, ConnectionState::NetworkFailure, sentence);
        self.give_up_own(peer);
    }

    /// Waits for the peer's reaction after the handshake found a split brain. The peer finds it too, and has received
    /// the decision.
    pub(in crate::replica) fn await_verdict(&mut self, peer: PeerIndex) {
        if let Some(link) = self.peers[peer].link_mut() {
            link.awaits_verdict = true;
        }
    }

    // The peer connects while this node is StandAlone.

    /// Goes StandAlone, but accepts resolution connections so that an operator on either node can resolve the split
    /// brain.
    pub(in crate::replica) fn stand_alone_and_listen(&mut self, peer: PeerIndex, reason: &str) {
        let knows_words = self.has_feature(peer, Features::WORDS);
        self.stand_alone(peer, reason);
        self.peers[peer].split_brain.is_listening = knows_words && !self.going_down;
    }

    pub(in crate::replica) fn stop_listening(&mut self, peer: PeerIndex) {
        self.peers[peer].split_brain.is_listening = false;
        self.dismiss(peer, Closing::AtOnce);
    }

    /// Accepts an incoming socket for a resolution connection.
    pub(in crate::replica) fn give_audience(&mut self, peer: PeerIndex, socket: SocketId) {
        let now = self.out.now;
        let times = self.peers[peer].times();
        let audience = self.peers[peer].split_brain.resolution_connection.get_or_insert_with(|| {
            let stage = Stage::Meeting(Establish::begin_accepting(now, times));
            Box::new(Audience { stage, ends: now + AUDIENCE_MAX })
        });
        if let Stage::Meeting(establish) = &mut audience.stage {
            let mut steps = Vec::new();
            establish.on_accepted(now, socket, &mut steps);
            self.perform_establish(peer, &steps);
        } else {
            self.out.actions.push(Action::Close { socket, how: Closing::AtOnce });
        }
    }

    pub(in crate::replica) fn on_audience_received(&mut self, peer: PeerIndex, socket: SocketId, bytes: &Bytes) {
        let now = self.out.now;
        let Some(audience) = &mut self.peers[peer].split_brain.resolution_connection else { return };
        match &mut audience.stage {
            Stage::Meeting(establish) => {
                let mut steps = Vec::new();
                establish.on_received(now, socket, bytes.clone(), &mut steps);
                self.perform_establish(peer, &steps);
                self.begin_speaking(peer);
            }
            Stage::Speaking(speaker) if speaker.sockets[0] == socket => {
                speaker.reader.push(bytes.clone());
                self.listen(peer);
            }
            Stage::Speaking(_) => {}
        }
    }

    fn begin_speaking(&mut self, peer: PeerIndex) {
        let Some(audience) = self.peers[peer].split_brain.resolution_connection.take() else { return };
        let Audience { stage: Stage::Meeting(establish), ends } = *audience else { return };
        if !establish.is_complete() {
            self.peers[peer].split_brain.resolution_connection =
                Some(Box::new(Audience { stage: Stage::Meeting(establish), ends }));
            return;
        }
        let mut steps = Vec::new();
        let Pair { data, meta, data_reader: reader, .. } = establish.finish(&mut steps);
        self.perform_establish(peer, &steps);
        let (version, features) = (PROTOCOL_BEFORE_AGREEMENT, Features::NONE);
        let speaker = Speaker { sockets: [data, meta], reader, version, features, phase: Phase::Features };
        self.peers[peer].split_brain.resolution_connection =
            Some(Box::new(Audience { stage: Stage::Speaking(speaker), ends }));
        let own = self.own_features(peer);
        self.say_in_audience(peer, &Packet::ConnectionFeatures(own));
        self.listen(peer);
    }

    fn say_in_audience(&mut self, peer: PeerIndex, packet: &Packet) {
        let Some(speaker) = self.peers[peer].split_brain.speaker() else { return };
        let (socket, version, features) = (speaker.sockets[0], speaker.version, speaker.features);
        packet.encode(version, features, VolumeNumber(0), &mut self.out.heads);
        let head = self.out.heads.split().freeze();
        self.out.actions.push(Action::Send { socket, head, payload: None });
    }

    fn listen(&mut self, peer: PeerIndex) {
        while let Some(speaker) = self.peers[peer].split_brain.speaker() {
            match speaker.reader.next() {
                Ok(Some((_, packet))) => self.on_audience_packet(peer, packet),
                Ok(None) => return,
                Err(error) => return self.send_away(peer, &error.to_string()),
            }
        }
    }

    /// Runs the same steps as `handshake` on a resolution connection, up to the peer's `Protocol`. The local `Protocol`
    /// is the reply.
    fn on_audience_packet(&mut self, peer: PeerIndex, packet: Packet) {
        let Some(speaker) = self.peers[peer].split_brain.speaker() else { return };
        match (&speaker.phase, packet) {
            (_, Packet::InitialData | Packet::InitialMeta) => {}
            (Phase::Features, Packet::ConnectionFeatures(theirs)) => {
                let agreed = self.own_features(peer).agree(&theirs);
                let Some((version, features)) = agreed.ok().filter(|(_, both)| both.contains(Features::WORDS)) else {
                    return self.send_away(peer, "the peer does not support split-brain resolution messages");
                };
                let secret = self.peers[peer].digests.authentication.is_some();
                let challenge = self.random.challenge();
                let Some(speaker) = self.peers[peer].split_brain.speaker() else { return };
                (speaker.version, speaker.features) = (version, features);
                speaker.reader.agree(version, features);
                speaker.phase = if secret { Phase::Challenge(challenge) } else { Phase::Protocol };
                if secret {
                    self.say_in_audience(peer, &Packet::AuthChallenge(Bytes::copy_from_slice(&challenge)));
                }
            }
            (Phase::Challenge(own), Packet::AuthChallenge(theirs)) if !equal(own, &theirs) => {
                speaker.phase = Phase::Response(*own);
                let Some((algorithm, secret)) = self.peers[peer].digests.authentication.clone() else { return };
                let response = Packet::AuthResponse(algorithm.hmac(&secret, &theirs).into());
                self.say_in_audience(peer, &response);
            }
            (Phase::Response(own), Packet::AuthResponse(theirs)) => {
                let own = *own;
                let authentication = self.peers[peer].digests.authentication.as_ref();
                let expected = authentication.map(|(algorithm, secret)| algorithm.hmac(secret, &own));
                if !expected.is_some_and(|expected| equal(&expected, &theirs)) {
                    return self.send_away(peer, "authentication failed");
                }
                if let Some(speaker) = self.peers[peer].split_brain.speaker() {
                    speaker.phase = Phase::Protocol;
                }
            }
            (Phase::Protocol, Packet::Protocol(theirs)) => self.hear_word(peer, &theirs),
            _ => self.send_away(peer, "the peer sent an unexpected packet"),
        }
    }

    fn hear_word(&mut self, peer: PeerIndex, theirs: &Protocol) {
        let is_decided = theirs.word == Some(Word::Decided);
        let answer = match is_decided {
            true if theirs.discard_my_data || self.may_give_up() => Word::Heard,
            true => Word::InUse,
            false => Word::Undecided,
        };
        let own = Protocol { word: Some(answer), ..self.own_protocol(peer) };
        self.say_in_audience(peer, &Packet::Protocol(own));
        // The peer's remaining packets stay unread, so an immediate close could lose the reply.
        self.dismiss(peer, Closing::Lingering);
        let name = self.peers[peer].settings.name.clone();
        match answer {
            Word::Heard => {
                let kept = if theirs.discard_my_data { "our" } else { "its" };
                self.log(LogLevel::Warn, format!("the operator of {name} chose to keep {kept} data"));
                self.peers[peer].attempts.reason = None;
                self.peers[peer].split_brain.discard_my_data = false;
                self.peers[peer].split_brain.without_undo = false;
                self.start_connecting(peer, RECONNECT_PAUSE);
                if !theirs.discard_my_data {
                    self.give_up_own(peer);
                }
            }
            Word::InUse => {
                let sentence =
                    format!("the operator of {name} chose to keep its data, but this node is in use and keeps its own");
                self.log(LogLevel::Warn, sentence);
            }
            _ => self.log(LogLevel::Debug, format!("{name} connected without a split-brain resolution")),
        }
    }

    fn send_away(&mut self, peer: PeerIndex, reason: &str) {
        let name = self.peers[peer].settings.name.clone();
        self.log(
            LogLevel::Debug,
            format!("{name} connected while this node is StandAlone, and was rejected: {reason}"),
        );
        self.dismiss(peer, Closing::AtOnce);
    }

    fn dismiss(&mut self, peer: PeerIndex, how: Closing) {
        let Some(audience) = self.peers[peer].split_brain.resolution_connection.take() else { return };
        match audience.stage {
            Stage::Meeting(establish) => {
                let mut steps = Vec::new();
                establish.abandon(&mut steps);
                self.perform_establish(peer, &steps);
            }
            Stage::Speaking(speaker) => {
                self.out.actions.extend(speaker.sockets.map(|socket| Action::Close { socket, how }));
            }
        }
    }

    pub(in crate::replica) fn on_audience_closed(&mut self, peer: PeerIndex, socket: SocketId) {
        let now = self.out.now;
        let Some(audience) = &mut self.peers[peer].split_brain.resolution_connection else { return };
        let mut steps = Vec::new();
        let is_over = match &mut audience.stage {
            Stage::Meeting(establish) => establish.on_closed(now, socket, &mut steps),
            Stage::Speaking(speaker) => speaker.sockets.contains(&socket),
        };
        self.perform_establish(peer, &steps);
        if is_over {
            self.dismiss(peer, Closing::AtOnce);
        }
    }

    pub(in crate::replica) fn audience_deadline(&self, peer: PeerIndex) -> Option<Instant> {
        self.peers[peer].split_brain.resolution_connection.as_ref().map(|audience| audience.ends)
    }

    pub(in crate::replica) fn on_audience_timer(&mut self, peer: PeerIndex) {
        if self.audience_deadline(peer).is_some_and(|ends| ends <= self.out.now) {
            self.send_away(peer, "it timed out");
        }
    }
}

impl super::state::PeerSplitBrain {
    fn speaker(&mut self) -> Option<&mut Speaker> {
        match &mut self.resolution_connection.as_mut()?.stage {
            Stage::Meeting(_) => None,
            Stage::Speaking(speaker) => Some(speaker),
        }
    }
}

//! Tests of split-brain resolution requested on one node: what a peer may send to a StandAlone node, and its effects.

use super::*;
use crate::replica::index::PeerIndex;
use crate::wire::auth::{HmacAlgorithm, hmac};
use crate::wire::packet::Word;

const RIVAL: Theirs = Theirs { current: THEIRS, bitmap: COMMON, changed_blocks: 2, ..EQUAL };
const SECRET: &[u8] = b"between us";

fn features_of(packet: &Packet) -> Option<ConnectionFeatures> {
    if let Packet::ConnectionFeatures(features) = packet { Some(*features) } else { None }
}

fn challenge_of(packet: &Packet) -> Option<Bytes> {
    if let Packet::AuthChallenge(challenge) = packet { Some(challenge.clone()) } else { None }
}

fn options(word: Option<Word>, discard_my_data: bool) -> Protocol {
    use crate::wire::packet::{AfterSplitBrain::Disconnect, ReplicationProtocol};
    Protocol {
        protocol: ReplicationProtocol::C,
        after_sb_0pri: Disconnect,
        after_sb_1pri: Disconnect,
        after_sb_2pri: Disconnect,
        discard_my_data,
        dry_run: false,
        word,
        allow_two_primaries: false,
        integrity_alg: String::new(),
    }
}

impl Scene {
    /// A node that has written while disconnected and has detected a split brain.
    fn split(settings: Settings) -> Self {
        let mut scene = Self::begin_with(settings);
        scene.promote();
        scene.write(1, 2);
        scene.order(Command::Secondary);
        scene.find_split();
        scene
    }

    fn find_split(&mut self) {
        if self.machine.settings.peers[0].authentication.is_some() {
            self.said.clear();
            self.order(Command::Connect { discard_my_data: false, without_undo: false });
            self.agree();
            self.say(Stream::Data, &Packet::ConnectionFeatures(ConnectionFeatures::OURS));
            self.authenticate(SECRET);
            let (parameters, sizes) = (self.heard(parameters_of), self.heard(sizes_of));
            self.say(Stream::Data, &Packet::Protocol(options(None, false)));
            self.say(Stream::Data, &Packet::SyncParam(parameters));
            self.say(Stream::Data, &Packet::Sizes(sizes));
            self.say_uuids(&RIVAL);
            self.say_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
        } else {
            self.shake_hands(&RIVAL);
        }
        assert_eq!(self.state().conn, ConnectionState::StandAlone);
        self.dialled = self.dialled.next_multiple_of(2);
    }

    fn agree(&mut self) {
        for socket in self.link {
            self.mouths.get_mut(&socket).expect("it is open").reader.agree(VERSION, Features::OURS);
        }
    }

    fn authenticate(&mut self, secret: &[u8]) {
        let theirs = Bytes::from_static(&[7; 64]);
        let own = self.heard(challenge_of);
        self.say(Stream::Data, &Packet::AuthChallenge(theirs));
        let response = hmac(HmacAlgorithm::Sha256, secret, &own);
        self.say(Stream::Data, &Packet::AuthResponse(response.into()));
    }

    /// The peer dials both streams and sends its features.
    fn accept_peer(&mut self, features: ConnectionFeatures) {
        self.said.clear();
        self.link = [SocketId(100), SocketId(101)];
        let initial_packets = [(Stream::Data, Packet::InitialData), (Stream::Meta, Packet::InitialMeta)];
        for (socket, (stream, packet)) in self.link.into_iter().zip(initial_packets) {
            self.mouths.insert(socket, Mouth { reader: PacketReader::new(stream), bytes: 0 });
            self.event(Event::Accepted { peer: 0, socket });
            let mut bytes = BytesMut::new();
            packet.encode(80, Features::NONE, VolumeNumber(0), &mut bytes);
            self.event(Event::Received { socket, bytes: bytes.freeze() });
        }
        let mut bytes = BytesMut::new();
        Packet::ConnectionFeatures(features).encode(80, Features::NONE, VolumeNumber(0), &mut bytes);
        if !self.heard_all(features_of).is_empty() {
            self.agree();
        }
        self.event(Event::Received { socket: self.link[0], bytes: bytes.freeze() });
    }

    fn resolution_reply(&mut self) -> Option<Word> {
        self.heard_all(protocol_of).last().and_then(|protocol| protocol.word)
    }

    fn listens(&self) -> bool {
        self.machine.expects(0) && self.state().conn == ConnectionState::StandAlone
    }
}

#[test]
fn standalone_node_applies_the_peers_resolution_and_reconnects() {
    let mut scene = Scene::split(settings());
    assert!(scene.listens());
    scene.accept_peer(ConnectionFeatures::OURS);
    assert_eq!(scene.state().conn, ConnectionState::StandAlone, "a resolution connection changes no state");
    scene.say(Stream::Data, &Packet::Protocol(options(Some(Word::Decided), false)));
    assert_eq!(scene.resolution_reply(), Some(Word::Heard));
    assert_eq!(scene.state().conn, ConnectionState::WfConnection);
    assert!(
        scene.machine.peers[PeerIndex(0)].split_brain.discards_my_data()
            && scene.machine.peers[PeerIndex(0)].split_brain.wants_undo()
    );
    // Conversely, if the peer discards its data, this node connects and keeps its own.
    let mut scene = Scene::split(settings());
    scene.accept_peer(ConnectionFeatures::OURS);
    scene.say(Stream::Data, &Packet::Protocol(options(Some(Word::Decided), true)));
    assert_eq!(scene.resolution_reply(), Some(Word::Heard));
    assert_eq!(scene.state().conn, ConnectionState::WfConnection);
    assert!(!scene.machine.peers[PeerIndex(0)].split_brain.discards_my_data());
}

#[test]
fn connection_without_a_resolution_leaves_the_node_standalone() {
    let kernel = ConnectionFeatures { features: Features(0xf), ..ConnectionFeatures::OURS };
    let mut scene = Scene::split(settings());
    scene.accept_peer(kernel);
    assert!(scene.listens() && scene.heard_all(protocol_of).is_empty(), "rejected after its features");
    for word in [None, Some(Word::Heard), Some(Word::InUse)] {
        scene.accept_peer(ConnectionFeatures::OURS);
        scene.say(Stream::Data, &Packet::Protocol(options(word, word.is_none())));
        assert_eq!(scene.resolution_reply(), Some(Word::Undecided), "{word:?}");
        assert!(scene.listens() && !scene.machine.peers[PeerIndex(0)].split_brain.discards_my_data());
    }
    // A silent resolution connection times out.
    scene.accept_peer(ConnectionFeatures::OURS);
    scene.pass(Duration::from_secs(6));
    assert!(scene.machine.peers[PeerIndex(0)].split_brain.resolution_deadline().is_none() && scene.listens());
    scene.machine.check();
}

#[test]
fn split_brain_with_a_kernel_peer_accepts_no_resolution() {
    let mut scene = Scene::begin();
    scene.promote();
    scene.write(1, 2);
    scene.order(Command::Secondary);
    scene.said.clear();
    scene.order(Command::Connect { discard_my_data: false, without_undo: false });
    scene.agree();
    let kernel = ConnectionFeatures { features: Features(0xf), ..ConnectionFeatures::OURS };
    scene.say(Stream::Data, &Packet::ConnectionFeatures(kernel));
    let (protocol, sizes) = (scene.heard(protocol_of), scene.heard(sizes_of));
    assert_eq!(protocol.word, None);
    // The resolution field is ignored without the negotiated feature.
    scene.say(Stream::Data, &Packet::Protocol(Protocol { word: Some(Word::Decided), ..protocol }));
    scene.say(Stream::Data, &Packet::Sizes(sizes));
    scene.say_uuids(&RIVAL);
    scene.say_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
    assert_eq!(scene.state().conn, ConnectionState::StandAlone);
    assert!(!scene.machine.expects(0));
}

#[test]
fn unauthenticated_peer_cannot_resolve_a_split_brain() {
    for secret in [b"something else".as_slice(), SECRET] {
        let mut settings = settings();
        settings.peers[0].authentication = Some((HmacAlgorithm::Sha256, SECRET.to_vec()));
        let mut scene = Scene::split(settings);
        scene.accept_peer(ConnectionFeatures::OURS);
        if secret == SECRET {
            scene.authenticate(secret);
        } else {
            // Skipping authentication fails.
            scene.say(Stream::Data, &Packet::Protocol(options(Some(Word::Decided), false)));
            assert!(scene.listens() && scene.machine.peers[PeerIndex(0)].split_brain.resolution_deadline().is_none());
            // So does a wrong secret.
            scene.accept_peer(ConnectionFeatures::OURS);
            scene.authenticate(secret);
            assert!(scene.listens() && scene.machine.peers[PeerIndex(0)].split_brain.resolution_deadline().is_none());
            continue;
        }
        scene.say(Stream::Data, &Packet::Protocol(options(Some(Word::Decided), false)));
        assert_eq!(scene.resolution_reply(), Some(Word::Heard));
    }
}

#[test]
fn a_primary_is_demoted_unless_it_is_in_use() {
    for openers in [0, 1] {
        let mut scene = Scene::begin();
        scene.promote();
        scene.write(1, 2);
        scene.find_split();
        scene.event(Event::Openers { volume: 0, openers });
        scene.accept_peer(ConnectionFeatures::OURS);
        scene.say(Stream::Data, &Packet::Protocol(options(Some(Word::Decided), false)));
        let expected = if openers == 0 { (Word::Heard, Role::Secondary) } else { (Word::InUse, Role::Primary) };
        assert_eq!((scene.resolution_reply(), scene.machine.role()), (Some(expected.0), expected.1));
        assert_eq!(scene.listens(), openers > 0);
    }
}

#[test]
fn standalone_node_listens_only_after_a_split_brain() {
    let mut scene = Scene::begin();
    assert!(!scene.machine.expects(0), "StandAlone from the beginning");
    scene.shake_hands(&EQUAL);
    scene.order(Command::Disconnect { force: true });
    assert!(!scene.machine.expects(0), "or by the operator");
    let mut scene = Scene::split(settings());
    scene.accept_peer(ConnectionFeatures::OURS);
    scene.command(Command::Disconnect { force: false });
    assert!(
        !scene.machine.expects(0) && scene.machine.peers[PeerIndex(0)].split_brain.resolution_deadline().is_none(),
        "disconnect stops the listener"
    );
}

#[test]
fn resolve_command_reports_the_peers_reply() {
    let resolve = |keeps_ours| Command::Resolve { keeps_ours, without_undo: false };
    for (answer, keeps_ours) in [(Word::Heard, true), (Word::InUse, true), (Word::Decided, true), (Word::Heard, false)]
    {
        let mut scene = Scene::split(settings());
        scene.said.clear();
        let id = scene.command(resolve(keeps_ours));
        scene.agree();
        scene.say(Stream::Data, &Packet::ConnectionFeatures(ConnectionFeatures::OURS));
        let said = scene.heard(protocol_of);
        assert_eq!((said.word, said.discard_my_data), (Some(Word::Decided), !keeps_ours));
        scene.say(Stream::Data, &Packet::Protocol(options(Some(answer), false)));
        let (state, answered) = (scene.state().conn, scene.answers.get(&id).copied());
        if answer == Word::Heard {
            assert_eq!((state, answered), (ConnectionState::WfConnection, None), "the peer reconnects");
            // Once the operator stops waiting, this is an ordinary connection attempt.
            scene.event(Event::CommandGivenUp(CommandId(id)));
            assert_eq!(scene.machine.peers[PeerIndex(0)].split_brain.decision(), None);
        } else {
            assert_eq!((state, answered), (ConnectionState::StandAlone, Some(false)), "{answer:?}");
            assert!(scene.listens());
        }
    }
}

#[test]
fn connecting_node_receives_the_resolution_in_the_handshake() {
    let mut scene = Scene::split(settings());
    scene.said.clear();
    scene.order(Command::Connect { discard_my_data: false, without_undo: false });
    scene.agree();
    scene.say(Stream::Data, &Packet::ConnectionFeatures(ConnectionFeatures::OURS));
    let sizes = scene.heard(sizes_of);
    scene.say(Stream::Data, &Packet::Protocol(options(Some(Word::Decided), false)));
    scene.say(Stream::Data, &Packet::Sizes(sizes));
    scene.say_uuids(&RIVAL);
    assert!(!scene.machine.peers[PeerIndex(0)].split_brain.discards_my_data(), "only if there is a split brain");
    scene.say_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
    assert_eq!(scene.state().conn, ConnectionState::WfConnection);
    assert!(scene.machine.peers[PeerIndex(0)].split_brain.discards_my_data());
}

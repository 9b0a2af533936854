//! Tests of split-brain resolution requested on one node: what a peer may send to a StandAlone node, and its effects.

use shimai_wire::auth::Hash;
use shimai_wire::packet::ResolutionField;

use super::*;
use crate::index::PeerIndex;

const DIVERGED: PeerHandshake = PeerHandshake { current: PEER_GENERATION, bitmap: COMMON, changed_blocks: 2, ..EQUAL };
const SECRET: &[u8] = b"between us";

fn features_of(packet: &Packet) -> Option<ConnectionFeatures> {
    if let Packet::ConnectionFeatures(features) = packet { Some(*features) } else { None }
}

fn challenge_of(packet: &Packet) -> Option<Bytes> {
    if let Packet::AuthChallenge(challenge) = packet { Some(challenge.clone()) } else { None }
}

fn protocol_options(word: Option<ResolutionField>, discard_my_data: bool) -> Protocol {
    use shimai_wire::packet::{AfterSplitBrain::Disconnect, ReplicationProtocol};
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

impl Fixture {
    /// A node that has written while disconnected and has detected a split brain.
    fn split(settings: Settings) -> Self {
        let mut fixture = Self::with_settings(settings);
        fixture.promote();
        fixture.write(1, 2);
        fixture.run_command(Command::Secondary);
        fixture.find_split();
        fixture
    }

    fn find_split(&mut self) {
        if self.resource.settings.peers[0].digests.authentication.is_some() {
            self.sent.clear();
            self.run_command(Command::Connect { discard_my_data: false, without_undo: false });
            self.exchange_features();
            self.peer_sends(Stream::Data, &Packet::ConnectionFeatures(ConnectionFeatures::OURS));
            self.authenticate(SECRET);
            let parameters = self.last_sent(parameters_of);
            let sizes = self.last_sent(sizes_of);
            self.peer_sends(Stream::Data, &Packet::Protocol(protocol_options(None, false)));
            self.peer_sends(Stream::Data, &Packet::SyncParam(parameters));
            self.peer_sends(Stream::Data, &Packet::Sizes(sizes));
            self.peer_sends_uuids(&DIVERGED);
            self.peer_sends_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
        } else {
            self.complete_handshake(&DIVERGED);
        }
        assert_eq!(self.state().conn, ConnectionState::StandAlone);
        self.dialled = self.dialled.next_multiple_of(2);
    }

    fn exchange_features(&mut self) {
        for socket in self.link {
            self.outputs.get_mut(&socket).expect("it is open").reader.agree(VERSION, Features::OURS);
        }
    }

    fn authenticate(&mut self, secret: &[u8]) {
        let theirs = Bytes::from_static(&[7; 64]);
        let own = self.last_sent(challenge_of);
        self.peer_sends(Stream::Data, &Packet::AuthChallenge(theirs));
        let response = Hash::Sha256.hmac(secret, &own);
        self.peer_sends(Stream::Data, &Packet::AuthResponse(response.into()));
    }

    /// The peer dials both streams and sends its features.
    fn accept_peer(&mut self, features: ConnectionFeatures) {
        self.sent.clear();
        self.link = [SocketId(100), SocketId(101)];
        let initial_packets = [(Stream::Data, Packet::InitialData), (Stream::Meta, Packet::InitialMeta)];
        for (socket, (stream, packet)) in self.link.into_iter().zip(initial_packets) {
            self.outputs.insert(socket, SocketOutput { reader: PacketReader::new(stream), bytes: 0 });
            self.event(Event::Accepted { peer: 0, socket });
            let mut bytes = BytesMut::new();
            packet.encode(80, Features::NONE, VolumeNumber(0), &mut bytes);
            self.event(Event::Received { socket, bytes: bytes.freeze() });
        }
        let mut bytes = BytesMut::new();
        Packet::ConnectionFeatures(features).encode(80, Features::NONE, VolumeNumber(0), &mut bytes);
        if !self.all_sent(features_of).is_empty() {
            self.exchange_features();
        }
        self.event(Event::Received { socket: self.link[0], bytes: bytes.freeze() });
    }

    fn resolution_reply(&mut self) -> Option<ResolutionField> {
        self.all_sent(protocol_of).last().and_then(|protocol| protocol.word)
    }

    fn listens(&self) -> bool {
        self.resource.expects(0) && self.state().conn == ConnectionState::StandAlone
    }
}

#[test]
fn standalone_node_applies_the_peers_resolution_and_reconnects() {
    let mut fixture = Fixture::split(settings());
    assert!(fixture.listens());
    fixture.accept_peer(ConnectionFeatures::OURS);
    assert_eq!(fixture.state().conn, ConnectionState::StandAlone, "a resolution connection changes no state");
    fixture.peer_sends(Stream::Data, &Packet::Protocol(protocol_options(Some(ResolutionField::Decided), false)));
    assert_eq!(fixture.resolution_reply(), Some(ResolutionField::Heard));
    assert_eq!(fixture.state().conn, ConnectionState::WfConnection);
    assert!(
        fixture.resource.peers[PeerIndex(0)].split_brain.discards_my_data()
            && fixture.resource.peers[PeerIndex(0)].split_brain.wants_undo()
    );
    // Conversely, if the peer discards its data, this node connects and keeps its own.
    let mut fixture = Fixture::split(settings());
    fixture.accept_peer(ConnectionFeatures::OURS);
    fixture.peer_sends(Stream::Data, &Packet::Protocol(protocol_options(Some(ResolutionField::Decided), true)));
    assert_eq!(fixture.resolution_reply(), Some(ResolutionField::Heard));
    assert_eq!(fixture.state().conn, ConnectionState::WfConnection);
    assert!(!fixture.resource.peers[PeerIndex(0)].split_brain.discards_my_data());
}

#[test]
fn connection_without_a_resolution_leaves_the_node_standalone() {
    let kernel = ConnectionFeatures { features: Features(0xf), ..ConnectionFeatures::OURS };
    let mut fixture = Fixture::split(settings());
    fixture.accept_peer(kernel);
    assert!(fixture.listens() && fixture.all_sent(protocol_of).is_empty(), "rejected after its features");
    for word in [None, Some(ResolutionField::Heard), Some(ResolutionField::InUse)] {
        fixture.accept_peer(ConnectionFeatures::OURS);
        fixture.peer_sends(Stream::Data, &Packet::Protocol(protocol_options(word, word.is_none())));
        assert_eq!(fixture.resolution_reply(), Some(ResolutionField::Undecided), "{word:?}");
        assert!(fixture.listens() && !fixture.resource.peers[PeerIndex(0)].split_brain.discards_my_data());
    }
    // A silent resolution connection times out.
    fixture.accept_peer(ConnectionFeatures::OURS);
    fixture.advance_time(Duration::from_secs(6));
    assert!(fixture.resource.peers[PeerIndex(0)].split_brain.resolution_deadline().is_none() && fixture.listens());
    fixture.resource.check();
}

#[test]
fn split_brain_with_a_kernel_peer_accepts_no_resolution() {
    let mut fixture = Fixture::new();
    fixture.promote();
    fixture.write(1, 2);
    fixture.run_command(Command::Secondary);
    fixture.sent.clear();
    fixture.run_command(Command::Connect { discard_my_data: false, without_undo: false });
    fixture.exchange_features();
    let kernel = ConnectionFeatures { features: Features(0xf), ..ConnectionFeatures::OURS };
    fixture.peer_sends(Stream::Data, &Packet::ConnectionFeatures(kernel));
    let protocol = fixture.last_sent(protocol_of);
    let sizes = fixture.last_sent(sizes_of);
    assert_eq!(protocol.word, None);
    // The resolution field is ignored without the negotiated feature.
    fixture.peer_sends(Stream::Data, &Packet::Protocol(Protocol { word: Some(ResolutionField::Decided), ..protocol }));
    fixture.peer_sends(Stream::Data, &Packet::Sizes(sizes));
    fixture.peer_sends_uuids(&DIVERGED);
    fixture.peer_sends_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
    assert_eq!(fixture.state().conn, ConnectionState::StandAlone);
    assert!(!fixture.resource.expects(0));
}

#[test]
fn unauthenticated_peer_cannot_resolve_a_split_brain() {
    for secret in [b"something else".as_slice(), SECRET] {
        let mut settings = settings();
        settings.peers[0].digests.authentication = Some((Hash::Sha256, SECRET.to_vec()));
        let mut fixture = Fixture::split(settings);
        fixture.accept_peer(ConnectionFeatures::OURS);
        if secret == SECRET {
            fixture.authenticate(secret);
        } else {
            // Skipping authentication fails.
            fixture
                .peer_sends(Stream::Data, &Packet::Protocol(protocol_options(Some(ResolutionField::Decided), false)));
            assert!(
                fixture.listens() && fixture.resource.peers[PeerIndex(0)].split_brain.resolution_deadline().is_none()
            );
            // So does a wrong secret.
            fixture.accept_peer(ConnectionFeatures::OURS);
            fixture.authenticate(secret);
            assert!(
                fixture.listens() && fixture.resource.peers[PeerIndex(0)].split_brain.resolution_deadline().is_none()
            );
            continue;
        }
        fixture.peer_sends(Stream::Data, &Packet::Protocol(protocol_options(Some(ResolutionField::Decided), false)));
        assert_eq!(fixture.resolution_reply(), Some(ResolutionField::Heard));
    }
}

#[test]
fn a_primary_is_demoted_unless_it_is_in_use() {
    for openers in [0, 1] {
        let mut fixture = Fixture::new();
        fixture.promote();
        fixture.write(1, 2);
        fixture.find_split();
        fixture.event(Event::Openers { volume: 0, openers });
        fixture.accept_peer(ConnectionFeatures::OURS);
        fixture.peer_sends(Stream::Data, &Packet::Protocol(protocol_options(Some(ResolutionField::Decided), false)));
        let expected = if openers == 0 {
            (ResolutionField::Heard, Role::Secondary)
        } else {
            (ResolutionField::InUse, Role::Primary)
        };
        assert_eq!((fixture.resolution_reply(), fixture.resource.role()), (Some(expected.0), expected.1));
        assert_eq!(fixture.listens(), openers > 0);
    }
}

#[test]
fn standalone_node_listens_only_after_a_split_brain() {
    let mut fixture = Fixture::new();
    assert!(!fixture.resource.expects(0), "StandAlone from the beginning");
    fixture.complete_handshake(&EQUAL);
    fixture.run_command(Command::Disconnect { force: true });
    assert!(!fixture.resource.expects(0), "or by the operator");
    let mut fixture = Fixture::split(settings());
    fixture.accept_peer(ConnectionFeatures::OURS);
    fixture.command(Command::Disconnect { force: false });
    assert!(
        !fixture.resource.expects(0)
            && fixture.resource.peers[PeerIndex(0)].split_brain.resolution_deadline().is_none(),
        "disconnect stops the listener"
    );
}

#[test]
fn resolve_command_reports_the_peers_reply() {
    let resolve = |keeps_ours| Command::Resolve { keeps_ours, without_undo: false };
    for (answer, keeps_ours) in [
        (ResolutionField::Heard, true),
        (ResolutionField::InUse, true),
        (ResolutionField::Decided, true),
        (ResolutionField::Heard, false),
    ] {
        let mut fixture = Fixture::split(settings());
        fixture.sent.clear();
        let id = fixture.command(resolve(keeps_ours));
        fixture.exchange_features();
        fixture.peer_sends(Stream::Data, &Packet::ConnectionFeatures(ConnectionFeatures::OURS));
        let sent = fixture.last_sent(protocol_of);
        assert_eq!((sent.word, sent.discard_my_data), (Some(ResolutionField::Decided), !keeps_ours));
        fixture.peer_sends(Stream::Data, &Packet::Protocol(protocol_options(Some(answer), false)));
        let state = fixture.state().conn;
        let reply = fixture.command_results.get(&id).copied();
        if answer == ResolutionField::Heard {
            assert_eq!((state, reply), (ConnectionState::WfConnection, None), "the peer reconnects");
            // Once the operator stops waiting, this is an ordinary connection attempt.
            fixture.event(Event::CommandGivenUp(CommandId(id)));
            assert_eq!(fixture.resource.peers[PeerIndex(0)].split_brain.decision(), None);
        } else {
            assert_eq!((state, reply), (ConnectionState::StandAlone, Some(false)), "{answer:?}");
            assert!(fixture.listens());
        }
    }
}

#[test]
fn connecting_node_receives_the_resolution_in_the_handshake() {
    let mut fixture = Fixture::split(settings());
    fixture.sent.clear();
    fixture.run_command(Command::Connect { discard_my_data: false, without_undo: false });
    fixture.exchange_features();
    fixture.peer_sends(Stream::Data, &Packet::ConnectionFeatures(ConnectionFeatures::OURS));
    let sizes = fixture.last_sent(sizes_of);
    fixture.peer_sends(Stream::Data, &Packet::Protocol(protocol_options(Some(ResolutionField::Decided), false)));
    fixture.peer_sends(Stream::Data, &Packet::Sizes(sizes));
    fixture.peer_sends_uuids(&DIVERGED);
    assert!(!fixture.resource.peers[PeerIndex(0)].split_brain.discards_my_data(), "only if there is a split brain");
    fixture.peer_sends_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
    assert_eq!(fixture.state().conn, ConnectionState::WfConnection);
    assert!(fixture.resource.peers[PeerIndex(0)].split_brain.discards_my_data());
}

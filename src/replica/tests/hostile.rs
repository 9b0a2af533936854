//! A peer that means harm: before it has shown the secret, and after.

use super::*;
use crate::replica::connection::ANSWERS_BYTES_MAX;
use crate::wire::auth::{HmacAlgorithm, hmac};

const SECRET: &[u8] = b"sesame";

fn algorithm() -> HmacAlgorithm {
    HmacAlgorithm::from_name("sha256").expect("it is one")
}

fn guarded() -> Scene {
    let mut settings = settings();
    settings.peers[0].authentication = Some((algorithm(), SECRET.to_vec()));
    settings.peers[0].ping_timeout = Duration::from_millis(500);
    Scene::begin_with(settings)
}

/// A new connection, up to our challenge.
fn challenge(scene: &mut Scene) -> Bytes {
    scene.said.clear();
    scene.order(Command::Connect { discard_my_data: false, without_undo: false });
    for socket in scene.link {
        scene.mouths.get_mut(&socket).expect("dialled").reader.agree(VERSION, Features::OURS);
    }
    scene.say(Stream::Data, &Packet::ConnectionFeatures(ConnectionFeatures::OURS));
    scene.heard(|packet| if let Packet::AuthChallenge(own) = packet { Some(own.clone()) } else { None })
}

/// Whether it is told our configuration after that response.
fn is_let_in(scene: &mut Scene, response: &[u8]) -> bool {
    scene.say(Stream::Data, &Packet::AuthChallenge(Bytes::from_static(&[7; 64])));
    scene.say(Stream::Data, &Packet::AuthResponse(Bytes::copy_from_slice(response)));
    !scene.heard_all(protocol_of).is_empty()
}

fn is_open(scene: &Scene, socket: SocketId) -> bool {
    scene.mouths.contains_key(&socket)
}

#[test]
fn our_own_challenge_is_not_answered() {
    let mut scene = guarded();
    let own = challenge(&mut scene);
    scene.say(Stream::Data, &Packet::AuthChallenge(own));
    assert!(!scene.said.iter().any(|packet| matches!(packet, Packet::AuthResponse(_))));
    assert_eq!(scene.state().conn, ConnectionState::StandAlone);
}

#[test]
fn a_response_counts_once_and_only_whole() {
    let mut scene = guarded();
    let first = hmac(algorithm(), SECRET, &challenge(&mut scene));
    assert!(is_let_in(&mut scene, &first));
    scene.order(Command::Disconnect { force: true });
    challenge(&mut scene);
    assert!(!is_let_in(&mut scene, &first), "it is replayed");
    let third = hmac(algorithm(), SECRET, &challenge(&mut scene));
    assert!(!is_let_in(&mut scene, &third[..16]), "it is cut short");
}

#[test]
fn a_second_challenge_ends_the_connection() {
    let mut scene = guarded();
    challenge(&mut scene);
    let socket = scene.link[0];
    for (byte, goes_on) in [(1, true), (2, false)] {
        scene.say(Stream::Data, &Packet::AuthChallenge(vec![byte; 64].into()));
        assert_eq!(is_open(&scene, socket), goes_on);
    }
}

#[test]
fn a_byte_a_second_does_not_keep_a_handshake_open() {
    let mut scene = guarded();
    challenge(&mut scene);
    let (socket, mut bytes) = (scene.link[0], BytesMut::new());
    Packet::AuthChallenge(vec![1; 64].into()).encode(VERSION, Features::OURS, VolumeNumber(0), &mut bytes);
    while is_open(&scene, socket) {
        assert!(bytes.len() > 1, "it was waited for until its last byte");
        scene.event(Event::Received { socket, bytes: bytes.split_to(1).freeze() });
        scene.pass(Duration::from_secs(1));
    }
}

#[test]
fn who_pings_and_does_not_read_is_left() {
    let mut ping = BytesMut::new();
    Packet::Ping.encode(VERSION, Features::OURS, VolumeNumber(0), &mut ping);
    let flood = Bytes::from(ping.repeat(4096));
    for reads in [true, false] {
        let mut scene = Scene::begin();
        scene.shake_hands(&EQUAL);
        let socket = scene.link[1];
        scene.mouths.remove(&socket);
        for total in (0..ANSWERS_BYTES_MAX + (1 << 20)).step_by(flood.len()) {
            scene.event(Event::Sent { socket, total: if reads { total } else { 0 } });
            scene.event(Event::Received { socket, bytes: flood.clone() });
        }
        assert_eq!(scene.state().conn == ConnectionState::Connected, reads);
    }
}

#[test]
fn a_flood_of_requests_for_data_is_not_read_on() {
    const MIB: u32 = 1 << 20;
    let mut scene = Scene::begin();
    scene.become_source(&[0]);
    scene.holds_back = |operation| matches!(operation, DiskOperation::Read { .. });
    let mut bytes = BytesMut::new();
    let request = BlockRequest { sector: Sector(0), block_id: BlockId::RESYNC, bytes: MIB };
    Packet::ResyncDataRequest(request).encode(VERSION, Features::OURS, VolumeNumber(0), &mut bytes);
    let (socket, flood) = (scene.link[0], Bytes::from(bytes.repeat(1024)));
    let mut thousands = 0;
    while !scene.is_throttled {
        assert!(thousands < 70, "they are read without end");
        scene.event(Event::Received { socket, bytes: flood.clone() });
        thousands += 1;
    }
    assert!((1..=128).contains(&scene.held_back.len()), "{} MiB are being read", scene.held_back.len());
}

#[test]
fn a_thousand_connections_that_break_change_nothing() {
    let mut scene = Scene::begin();
    let before = scene.generations();
    for _ in 0..1000 {
        scene.shake_hands(&EQUAL);
        assert_eq!(scene.state().conn, ConnectionState::Connected);
        scene.cut();
        assert!(!is_open(&scene, scene.link[1]), "the other stream is closed, too");
    }
    assert_eq!((scene.generations(), scene.bits()), (before, Vec::new()));
}

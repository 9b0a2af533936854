//! Tests against a malicious peer, before and after authentication.

use super::*;
use crate::replica::connection::reader::{FLOOD_BYTES, FLOOD_PACKETS, META_BACKLOG_MAX};
use crate::replica::index::PeerIndex;
use crate::wire::auth::{HmacAlgorithm, hmac};

const SECRET: &[u8] = b"sesame";

fn algorithm() -> HmacAlgorithm {
    HmacAlgorithm::from_name("sha256").expect("a known algorithm")
}

fn with_authentication() -> Scene {
    let mut settings = settings();
    settings.peers[0].authentication = Some((algorithm(), SECRET.to_vec()));
    settings.peers[0].ping_timeout = Duration::from_millis(500);
    Scene::begin_with(settings)
}

/// Starts a new connection and returns the node's authentication challenge.
fn challenge(scene: &mut Scene) -> Bytes {
    scene.said.clear();
    scene.order(Command::Connect { discard_my_data: false, without_undo: false });
    for socket in scene.link {
        scene.mouths.get_mut(&socket).expect("dialled").reader.agree(VERSION, Features::OURS);
    }
    scene.say(Stream::Data, &Packet::ConnectionFeatures(ConnectionFeatures::OURS));
    scene.heard(|packet| if let Packet::AuthChallenge(own) = packet { Some(own.clone()) } else { None })
}

/// Sends this authentication response, and returns true if the node then sends its options.
fn is_authenticated(scene: &mut Scene, response: &[u8]) -> bool {
    scene.say(Stream::Data, &Packet::AuthChallenge(Bytes::from_static(&[7; 64])));
    scene.say(Stream::Data, &Packet::AuthResponse(Bytes::copy_from_slice(response)));
    !scene.heard_all(protocol_of).is_empty()
}

fn is_open(scene: &Scene, socket: SocketId) -> bool {
    scene.mouths.contains_key(&socket)
}

#[test]
fn our_own_challenge_is_not_answered() {
    let mut scene = with_authentication();
    let own = challenge(&mut scene);
    scene.say(Stream::Data, &Packet::AuthChallenge(own));
    assert!(!scene.said.iter().any(|packet| matches!(packet, Packet::AuthResponse(_))));
    assert_eq!(scene.state().conn, ConnectionState::WfConnection);
}

#[test]
fn unauthenticated_host_cannot_make_the_node_standalone() {
    let attempts: [fn(&mut Scene); 3] = [
        |scene| assert!(!is_authenticated(scene, &[0; 32])),
        |scene| scene.say(Stream::Data, &Packet::Barrier(BarrierId([1, 0, 0, 0]))),
        |scene| scene.say(Stream::Meta, &Packet::Barrier(BarrierId([1, 0, 0, 0]))),
    ];
    for attempt in attempts {
        let mut scene = with_authentication();
        challenge(&mut scene);
        let socket = scene.link[0];
        attempt(&mut scene);
        assert_eq!((is_open(&scene, socket), scene.state().conn), (false, ConnectionState::WfConnection));
    }
}

#[test]
fn replayed_or_truncated_auth_response_is_rejected() {
    let mut scene = with_authentication();
    let first = hmac(algorithm(), SECRET, &challenge(&mut scene));
    assert!(is_authenticated(&mut scene, &first));
    scene.order(Command::Disconnect { force: true });
    challenge(&mut scene);
    assert!(!is_authenticated(&mut scene, &first), "it is replayed");
    scene.order(Command::Disconnect { force: true });
    let third = hmac(algorithm(), SECRET, &challenge(&mut scene));
    assert!(!is_authenticated(&mut scene, &third[..16]), "it is cut short");
}

#[test]
fn a_second_challenge_ends_the_connection() {
    let mut scene = with_authentication();
    challenge(&mut scene);
    let socket = scene.link[0];
    for (byte, goes_on) in [(1, true), (2, false)] {
        scene.say(Stream::Data, &Packet::AuthChallenge(vec![byte; 64].into()));
        assert_eq!(is_open(&scene, socket), goes_on);
    }
}

#[test]
fn a_byte_a_second_does_not_keep_a_handshake_open() {
    let mut scene = with_authentication();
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
fn peer_that_pings_without_reading_is_disconnected() {
    let mut ping = BytesMut::new();
    Packet::Ping.encode(VERSION, Features::OURS, VolumeNumber(0), &mut ping);
    let flood = Bytes::from(ping.repeat(4096));
    for reads in [true, false] {
        let mut scene = Scene::begin();
        scene.shake_hands(&EQUAL);
        let socket = scene.link[1];
        scene.mouths.remove(&socket);
        for total in (0..META_BACKLOG_MAX + (1 << 20)).step_by(flood.len()) {
            scene.event(Event::Sent { socket, total: if reads { total } else { 0 } });
            scene.event(Event::Received { socket, bytes: flood.clone() });
        }
        assert_eq!(scene.state().conn == ConnectionState::Connected, reads);
    }
}

#[test]
fn flood_of_data_requests_throttles_the_stream() {
    const MIB: u32 = 1 << 20;
    let mut scene = Scene::begin();
    scene.become_source(&[0]);
    scene.holds_back = |operation| matches!(operation, DiskOperation::Read { .. });
    let request = BlockRequest { sector: Sector(0), block_id: BlockId::RESYNC, bytes: MIB };
    flood(&mut scene, &Packet::ResyncDataRequest(request), 1024, 70_000);
    assert!(scene.is_throttled);
    assert!((1..=128).contains(&scene.held_back.len()), "{} MiB are being read", scene.held_back.len());
}

/// Sends a packet in batches of `batch` until the node throttles or closes the stream. Returns the number sent.
fn flood(scene: &mut Scene, packet: &Packet, batch: u64, most: u64) -> u64 {
    let mut bytes = BytesMut::new();
    let payload = packet.encode(VERSION, Features::OURS, VolumeNumber(0), &mut bytes);
    bytes.extend_from_slice(payload.as_deref().unwrap_or_default());
    let (socket, bytes) = (scene.link[0], Bytes::from(bytes.repeat(batch as usize)));
    let mut count = 0;
    while !scene.is_throttled && is_open(scene, socket) {
        assert!(count <= most, "it is read without end");
        scene.event(Event::Received { socket, bytes: bytes.clone() });
        count += batch;
    }
    count
}

#[test]
fn barrier_flood_behind_a_slow_write_throttles_the_stream() {
    let mut scene = Scene::begin();
    scene.shake_hands(&EQUAL);
    scene.holds_back = is_data_write;
    scene.receive_write(3);
    flood(&mut scene, &Packet::Barrier(BarrierId([1, 0, 0, 0])), 1024, 70_000);
    assert!(scene.is_throttled);
    scene.let_go();
    assert_eq!((scene.is_throttled, scene.state().conn), (false, ConnectionState::Connected));
}

#[test]
fn source_that_floods_without_a_sync_uuid_is_disconnected() {
    let (sector, block_id, flags) = (Sector(0), BlockId::from_u64(1), DataFlags::SEND_WRITE_ACK);
    let data = Data { sector, block_id, sequence: 1, flags, digest: Bytes::new(), payload: vec![7; 1 << 20].into() };
    let barrier = Packet::Barrier(BarrierId([1, 0, 0, 0]));
    for (packet, batch, most) in [(Packet::Data(data), 1, FLOOD_BYTES >> 20), (barrier, 1024, FLOOD_PACKETS)] {
        let mut scene = Scene::begin();
        scene.become_target(&[0]);
        scene.receive_write(3);
        assert_eq!(flood(&mut scene, &packet, batch, most), most);
        assert!(scene.state().conn < ConnectionState::Connected && scene.machine.is_drained(PeerIndex(0)));
        assert_eq!([0, 3].map(|block| scene.block_on_disk(block)), [0; 2]);
    }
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

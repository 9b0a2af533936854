//! Tests against a malicious peer, before and after authentication.

use shimai_wire::auth::Hash;

use super::*;
use crate::connection::reader::{FLOOD_BYTES, FLOOD_PACKETS, META_BACKLOG_MAX};

const SECRET: &[u8] = b"sesame";

fn algorithm() -> Hash {
    Hash::from_name("sha256").expect("a known algorithm")
}

fn with_authentication() -> Fixture {
    let mut settings = settings();
    settings.peers[0].digests.authentication = Some((algorithm(), SECRET.to_vec()));
    settings.peers[0].ping_timeout = Duration::from_millis(500);
    Fixture::with_settings(settings)
}

/// Starts a new connection and returns the node's authentication challenge.
fn challenge(fixture: &mut Fixture) -> Bytes {
    fixture.sent.clear();
    fixture.run_command(Command::Connect { discard_my_data: false, without_undo: false });
    for socket in fixture.link {
        fixture.outputs.get_mut(&socket).expect("dialled").reader.agree(VERSION, Features::OURS);
    }
    fixture.peer_sends(Stream::Data, &Packet::ConnectionFeatures(ConnectionFeatures::OURS));
    fixture.last_sent(|packet| if let Packet::AuthChallenge(own) = packet { Some(own.clone()) } else { None })
}

/// Sends this authentication response, and returns true if the node then sends its options.
fn is_authenticated(fixture: &mut Fixture, response: &[u8]) -> bool {
    fixture.peer_sends(Stream::Data, &Packet::AuthChallenge(Bytes::from_static(&[7; 64])));
    fixture.peer_sends(Stream::Data, &Packet::AuthResponse(Bytes::copy_from_slice(response)));
    !fixture.all_sent(protocol_of).is_empty()
}

fn is_open(fixture: &Fixture, socket: SocketId) -> bool {
    fixture.outputs.contains_key(&socket)
}

#[test]
fn our_own_challenge_is_not_answered() {
    let mut fixture = with_authentication();
    let own = challenge(&mut fixture);
    fixture.peer_sends(Stream::Data, &Packet::AuthChallenge(own));
    assert!(!fixture.sent.iter().any(|packet| matches!(packet, Packet::AuthResponse(_))));
    assert_eq!(fixture.state().conn, ConnectionState::WfConnection);
}

#[test]
fn unauthenticated_host_cannot_make_the_node_standalone() {
    let attempts: [fn(&mut Fixture); 3] = [
        |fixture| assert!(!is_authenticated(fixture, &[0; 32])),
        |fixture| fixture.peer_sends(Stream::Data, &Packet::Barrier(BarrierId([1, 0, 0, 0]))),
        |fixture| fixture.peer_sends(Stream::Meta, &Packet::Barrier(BarrierId([1, 0, 0, 0]))),
    ];
    for attempt in attempts {
        let mut fixture = with_authentication();
        challenge(&mut fixture);
        let socket = fixture.link[0];
        attempt(&mut fixture);
        assert_eq!((is_open(&fixture, socket), fixture.state().conn), (false, ConnectionState::WfConnection));
    }
}

#[test]
fn replayed_or_truncated_auth_response_is_rejected() {
    let mut fixture = with_authentication();
    let first = algorithm().hmac(SECRET, &challenge(&mut fixture));
    assert!(is_authenticated(&mut fixture, &first));
    fixture.run_command(Command::Disconnect { force: true });
    challenge(&mut fixture);
    assert!(!is_authenticated(&mut fixture, &first), "it is replayed");
    fixture.run_command(Command::Disconnect { force: true });
    let third = algorithm().hmac(SECRET, &challenge(&mut fixture));
    assert!(!is_authenticated(&mut fixture, &third[..16]), "it is cut short");
}

#[test]
fn a_second_challenge_ends_the_connection() {
    let mut fixture = with_authentication();
    challenge(&mut fixture);
    let socket = fixture.link[0];
    for (byte, continues) in [(1, true), (2, false)] {
        fixture.peer_sends(Stream::Data, &Packet::AuthChallenge(vec![byte; 64].into()));
        assert_eq!(is_open(&fixture, socket), continues);
    }
}

#[test]
fn a_byte_a_second_does_not_keep_a_handshake_open() {
    let mut fixture = with_authentication();
    challenge(&mut fixture);
    let socket = fixture.link[0];
    let mut bytes = BytesMut::new();
    Packet::AuthChallenge(vec![1; 64].into()).encode(VERSION, Features::OURS, VolumeNumber(0), &mut bytes);
    while is_open(&fixture, socket) {
        assert!(bytes.len() > 1, "it was waited for until its last byte");
        fixture.event(Event::Received { socket, bytes: bytes.split_to(1).freeze() });
        fixture.advance_time(Duration::from_secs(1));
    }
}

#[test]
fn peer_that_pings_without_reading_is_disconnected() {
    let mut ping = BytesMut::new();
    Packet::Ping.encode(VERSION, Features::OURS, VolumeNumber(0), &mut ping);
    let flood = Bytes::from(ping.repeat(4096));
    for reads in [true, false] {
        let mut fixture = Fixture::new();
        fixture.complete_handshake(&EQUAL);
        let socket = fixture.link[1];
        fixture.outputs.remove(&socket);
        for total in (0..META_BACKLOG_MAX + (1 << 20)).step_by(flood.len()) {
            fixture.event(Event::Sent { socket, total: if reads { total } else { 0 } });
            fixture.event(Event::Received { socket, bytes: flood.clone() });
        }
        assert_eq!(fixture.state().conn == ConnectionState::Connected, reads);
    }
}

#[test]
fn flood_of_data_requests_throttles_the_stream() {
    const MIB: u32 = 1 << 20;
    let mut fixture = Fixture::new();
    fixture.become_source(&[0]);
    fixture.hold_filter = |operation| matches!(operation, DiskOperation::Read { .. });
    let request = BlockRequest { sector: Sector(0), block_id: BlockId::RESYNC, bytes: MIB };
    flood(&mut fixture, &Packet::ResyncDataRequest(request), 1024, 70_000);
    assert!(fixture.is_throttled);
    assert!((1..=128).contains(&fixture.held_operations.len()), "{} MiB are being read", fixture.held_operations.len());
}

/// Sends a packet in batches of `batch` until the node throttles or closes the stream. Returns the number sent.
fn flood(fixture: &mut Fixture, packet: &Packet, batch: u64, most: u64) -> u64 {
    let mut bytes = BytesMut::new();
    let payload = packet.encode(VERSION, Features::OURS, VolumeNumber(0), &mut bytes);
    bytes.extend_from_slice(payload.as_deref().unwrap_or_default());
    let socket = fixture.link[0];
    let bytes = Bytes::from(bytes.repeat(batch as usize));
    let mut count = 0;
    while !fixture.is_throttled && is_open(fixture, socket) {
        assert!(count <= most, "it is read without end");
        fixture.event(Event::Received { socket, bytes: bytes.clone() });
        count += batch;
    }
    count
}

#[test]
fn barrier_flood_behind_a_slow_write_throttles_the_stream() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.hold_filter = is_data_write;
    fixture.receive_write(3);
    flood(&mut fixture, &Packet::Barrier(BarrierId([1, 0, 0, 0])), 1024, 70_000);
    assert!(fixture.is_throttled);
    fixture.release_disk_operations();
    assert_eq!((fixture.is_throttled, fixture.state().conn), (false, ConnectionState::Connected));
}

#[test]
fn source_that_floods_without_a_sync_uuid_is_disconnected() {
    let sector = Sector(0);
    let block_id = BlockId::from_u64(1);
    let flags = DataFlags::SEND_WRITE_ACK;
    let data = Data { sector, block_id, sequence: 1, flags, digest: Bytes::new(), payload: vec![7; 1 << 20].into() };
    let barrier = Packet::Barrier(BarrierId([1, 0, 0, 0]));
    for (packet, batch, most) in [(Packet::Data(data), 1, FLOOD_BYTES >> 20), (barrier, 1024, FLOOD_PACKETS)] {
        let mut fixture = Fixture::new();
        fixture.become_target(&[0]);
        fixture.receive_write(3);
        assert_eq!(flood(&mut fixture, &packet, batch, most), most);
        assert!(fixture.state().conn < ConnectionState::Connected && fixture.is_drained());
        assert_eq!([0, 3].map(|block| fixture.block_on_disk(block)), [0; 2]);
    }
}

#[test]
fn a_thousand_connections_that_break_change_nothing() {
    let mut fixture = Fixture::new();
    let before = fixture.generations();
    for _ in 0..1000 {
        fixture.complete_handshake(&EQUAL);
        assert_eq!(fixture.state().conn, ConnectionState::Connected);
        fixture.close_from_peer();
        assert!(!is_open(&fixture, fixture.link[1]), "the other stream is closed, too");
    }
    assert_eq!((fixture.generations(), fixture.bits()), (before, Vec::new()));
}

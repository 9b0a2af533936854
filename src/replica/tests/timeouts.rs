//! Tests of how long an application waits for a peer that is connected but makes no progress.

use super::*;

/// Settings with pings enabled and `timeout` × `ko-count` of 42 s.
fn with_timeouts() -> Settings {
    let mut settings = settings();
    let peer = &mut settings.peers[0];
    peer.timeout = Duration::from_secs(6);
    peer.ko_count = 7;
    peer.ping_interval = Duration::from_secs(10);
    peer.ping_timeout = Duration::from_millis(500);
    peer.verify_alg = "crc32c".into();
    settings
}

const KO_TIMEOUT: Duration = Duration::from_secs(42);

/// Advances time while the peer acknowledges pings and sends nothing else.
fn pass_acking_pings(fixture: &mut Fixture, time: Duration) {
    let step = Duration::from_millis(100);
    for _ in 0..time.as_millis() / step.as_millis() {
        let before = fixture.all_sent(ping_of).len();
        fixture.advance_time(step);
        for _ in before..fixture.all_sent(ping_of).len() {
            fixture.peer_sends(Stream::Meta, &Packet::PingAck);
        }
    }
}

/// Asserts that the peer may stall while no write waits, and is dropped after `ko-count` once a write needs the block.
fn check(fixture: &mut Fixture, block: u64) {
    let conn = fixture.state().conn;
    pass_acking_pings(fixture, 2 * KO_TIMEOUT);
    assert_eq!(fixture.state().conn, conn, "no write waits");
    let write = fixture.write(block, 1);
    pass_acking_pings(fixture, KO_TIMEOUT - Duration::from_secs(1));
    assert_eq!((fixture.state().conn, fixture.replies.get(&write)), (conn, None));
    pass_acking_pings(fixture, Duration::from_secs(2));
    assert!(fixture.state().conn < ConnectionState::Connected, "{}", fixture.state().conn);
    assert!(fixture.replies.contains_key(&write), "the write completes without the peer");
}

#[test]
fn unconfirmed_resync_block_delays_a_write_only_until_ko_count() {
    let mut fixture = Fixture::with_settings(with_timeouts());
    fixture.become_source(&[1, 2]);
    let request = BlockRequest { sector: BlockIndex(1).sector(), block_id: BlockId::RESYNC, bytes: 4096 };
    fixture.peer_sends(Stream::Data, &Packet::ResyncDataRequest(request));
    check(&mut fixture, 1);
}

#[test]
fn unanswered_verify_request_delays_a_write_only_until_ko_count() {
    let mut fixture = Fixture::with_settings(with_timeouts());
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.command(Command::Verify { volume: 0, start: None, stop: None });
    fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
    assert_eq!(fixture.state().conn, ConnectionState::VerifyS);
    check(&mut fixture, 1);
}

/// A Primary whose disk was replaced resyncs from the peer.
#[test]
fn unanswered_resync_request_delays_a_write_only_until_ko_count() {
    let mut fixture = Fixture::with_settings(with_timeouts());
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.run_command(Command::Detach { volume: 0, force: true });
    fixture.attach();
    fixture.peer_sends_uuids(&NEWER);
    fixture.peer_sends_state(ConnectionState::WfBitMapS, DiskState::UpToDate, DiskState::Consistent);
    fixture.peer_sends_bitmap(&[1, 2]);
    fixture.peer_sends(Stream::Data, &Packet::SyncUuid(GenerationId(0x3000)));
    assert_eq!(fixture.state().conn, ConnectionState::SyncTarget);
    fixture.advance_time(Duration::from_millis(200));
    check(&mut fixture, 1);
}

/// The local disk hangs with a write in flight. The peer has the write, and confirms it once it gets a barrier.
#[test]
fn hung_local_disk_does_not_time_out_a_healthy_peer() {
    for confirms in [true, false] {
        let mut fixture = Fixture::with_settings(with_timeouts());
        fixture.complete_handshake(&EQUAL);
        fixture.promote();
        fixture.hold_filter = is_data_write;
        fixture.write(5, 1);
        fixture.acknowledge();
        pass_acking_pings(&mut fixture, KO_TIMEOUT / 2);
        if confirms {
            fixture.confirm(1);
        }
        pass_acking_pings(&mut fixture, KO_TIMEOUT);
        assert_eq!(fixture.state().conn == ConnectionState::Connected, confirms);
    }
}

/// The node was stalled while the peer's packets waited in the socket.
#[test]
fn volume_announced_after_the_deadline_forces_a_new_handshake() {
    let mut fixture = Fixture::new();
    fixture.exchange_options(&EQUAL);
    let sizes = fixture.last_sent(sizes_of);
    fixture.now = fixture.now + 5 * fixture.settings.peers[0].ping_timeout;
    fixture.peer_sends(Stream::Data, &Packet::Sizes(sizes));
    assert_eq!(fixture.state().conn, ConnectionState::WfConnection);
}

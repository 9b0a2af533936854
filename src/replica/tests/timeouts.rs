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
fn pass_acking_pings(scene: &mut Scene, time: Duration) {
    let step = Duration::from_millis(100);
    for _ in 0..time.as_millis() / step.as_millis() {
        let before = scene.heard_all(ping_of).len();
        scene.pass(step);
        for _ in before..scene.heard_all(ping_of).len() {
            scene.say(Stream::Meta, &Packet::PingAck);
        }
    }
}

/// Asserts that the peer may stall while no write waits, and is dropped after `ko-count` once a write needs the block.
fn check(scene: &mut Scene, block: u64) {
    let conn = scene.state().conn;
    pass_acking_pings(scene, 2 * KO_TIMEOUT);
    assert_eq!(scene.state().conn, conn, "no write waits");
    let write = scene.write(block, 1);
    pass_acking_pings(scene, KO_TIMEOUT - Duration::from_secs(1));
    assert_eq!((scene.state().conn, scene.replies.get(&write)), (conn, None));
    pass_acking_pings(scene, Duration::from_secs(2));
    assert!(scene.state().conn < ConnectionState::Connected, "{}", scene.state().conn);
    assert!(scene.replies.contains_key(&write), "the write completes without the peer");
}

#[test]
fn unconfirmed_resync_block_delays_a_write_only_until_ko_count() {
    let mut scene = Scene::begin_with(with_timeouts());
    scene.become_source(&[1, 2]);
    let request = BlockRequest { sector: BlockIndex(1).sector(), block_id: BlockId::RESYNC, bytes: 4096 };
    scene.say(Stream::Data, &Packet::ResyncDataRequest(request));
    check(&mut scene, 1);
}

#[test]
fn unanswered_verify_request_delays_a_write_only_until_ko_count() {
    let mut scene = Scene::begin_with(with_timeouts());
    scene.shake_hands(&EQUAL);
    scene.promote();
    scene.command(Command::Verify { volume: 0, start: None, stop: None });
    scene.say(Stream::Meta, &Packet::StateChangeReply(1));
    assert_eq!(scene.state().conn, ConnectionState::VerifyS);
    check(&mut scene, 1);
}

/// A Primary whose disk was replaced resyncs from the peer.
#[test]
fn unanswered_resync_request_delays_a_write_only_until_ko_count() {
    let mut scene = Scene::begin_with(with_timeouts());
    scene.shake_hands(&EQUAL);
    scene.promote();
    scene.order(Command::Detach { volume: 0, force: true });
    scene.attach();
    scene.say_uuids(&NEWER);
    scene.say_state(ConnectionState::WfBitMapS, DiskState::UpToDate, DiskState::Consistent);
    scene.say_bits(&[1, 2]);
    scene.say(Stream::Data, &Packet::SyncUuid(GenerationId(0x3000)));
    assert_eq!(scene.state().conn, ConnectionState::SyncTarget);
    scene.pass(Duration::from_millis(200));
    check(&mut scene, 1);
}

/// The local disk hangs with a write in flight. The peer has the write, and confirms it once it gets a barrier.
#[test]
fn hung_local_disk_does_not_time_out_a_healthy_peer() {
    for confirms in [true, false] {
        let mut scene = Scene::begin_with(with_timeouts());
        scene.shake_hands(&EQUAL);
        scene.promote();
        scene.holds_back = is_data_write;
        scene.write(5, 1);
        scene.acknowledge();
        pass_acking_pings(&mut scene, KO_TIMEOUT / 2);
        if confirms {
            scene.confirm(1);
        }
        pass_acking_pings(&mut scene, KO_TIMEOUT);
        assert_eq!(scene.state().conn == ConnectionState::Connected, confirms);
    }
}

/// The node was stalled while the peer's packets waited in the socket.
#[test]
fn volume_announced_after_the_deadline_forces_a_new_handshake() {
    let mut scene = Scene::begin();
    scene.agree_on_terms(&EQUAL);
    let sizes = scene.heard(sizes_of);
    scene.now = scene.now + 5 * scene.settings.peers[0].ping_timeout;
    scene.say(Stream::Data, &Packet::Sizes(sizes));
    assert_eq!(scene.state().conn, ConnectionState::WfConnection);
}

//! Tests of protocol C with a peer that offers unordered writes: when they are sent, and when their epoch is closed.

use super::*;

const DELAY: Duration = Duration::from_millis(10);

/// A node that is connected to an in-sync peer which offers `features`.
fn connected(features: Features, change: fn(&mut PeerSettings)) -> Fixture {
    let mut settings = settings();
    settings.peers[0].barrier_delay = DELAY;
    change(&mut settings.peers[0]);
    let mut fixture = Fixture::with_settings(settings);
    fixture.extra_features = features;
    fixture.complete_handshake(&EQUAL);
    fixture
}

fn primary(change: fn(&mut PeerSettings)) -> Fixture {
    let mut fixture = connected(Features::UNORDERED_WRITES, change);
    fixture.promote();
    fixture
}

fn is_last_write_unordered(fixture: &Fixture) -> bool {
    fixture.last_sent(data_of).flags.contains(DataFlags::UNORDERED)
}

fn barriers(fixture: &Fixture) -> usize {
    fixture.all_sent(barrier_of).len()
}

#[test]
fn writes_are_unordered_only_with_the_feature_protocol_c_and_a_barrier_delay() {
    let is_unordered = |features, change| {
        let mut fixture = connected(features, change);
        fixture.promote();
        fixture.write(3, 1);
        is_last_write_unordered(&fixture)
    };
    assert!(is_unordered(Features::UNORDERED_WRITES, |_| ()));
    assert!(!is_unordered(Features::NONE, |_| ()));
    assert!(!is_unordered(Features::UNORDERED_WRITES, |peer| peer.protocol = ReplicationProtocol::B));
    assert!(!is_unordered(Features::UNORDERED_WRITES, |peer| peer.barrier_delay = Duration::ZERO));
}

#[test]
fn unordered_write_passes_a_running_flush_only_if_negotiated() {
    for (features, expected) in [(Features::UNORDERED_WRITES, 7), (Features::NONE, 0)] {
        let mut fixture = connected(features, |_| ());
        fixture.peer_requests_promotion();
        fixture.hold_filter = is_data_flush;
        for block in [3, 4] {
            let sector = BlockIndex(block).sector();
            let block_id = BlockId::from_u64(block);
            let flags = DataFlags::SEND_WRITE_ACK.with(DataFlags::UNORDERED);
            let payload = vec![7; 4096].into();
            let data = Data { sector, block_id, sequence: 1, flags, digest: Bytes::new(), payload };
            fixture.peer_sends(Stream::Data, &Packet::Data(data));
            fixture.peer_sends(Stream::Data, &Packet::Barrier(BarrierId::from_u32(block as u32)));
        }
        assert_eq!((fixture.held_operations.len(), fixture.block_on_disk(4)), (1, expected));
        fixture.release_disk_operations();
        let is_confirmation = |packet: &Packet| matches!(packet, Packet::BarrierAck { writes: 1, .. }).then_some(());
        assert_eq!((fixture.all_sent(is_confirmation).len(), fixture.stable[4 * 4096]), (2, 7));
    }
}

#[test]
fn epoch_is_closed_after_a_second_while_busy_and_after_barrier_delay_once_idle() {
    let mut fixture = primary(|_| ());
    for number in 0..150 {
        assert_eq!(barriers(&fixture), usize::from(number >= 125), "before write {number}");
        fixture.write(number, 1);
        fixture.acknowledge();
        fixture.advance_time(Duration::from_millis(8));
    }
    fixture.write(0, 1);
    fixture.advance_time(5 * DELAY);
    fixture.acknowledge();
    assert_eq!(barriers(&fixture), 1, "a resource with a running write is not idle");
    fixture.advance_time(DELAY);
    assert_eq!(barriers(&fixture), 2);
}

#[test]
fn unconfirmed_writes_are_limited_by_max_buffers() {
    let mut fixture = primary(|peer| peer.buffers_max = 32);
    for number in 0..8 {
        fixture.write(number * 16, 16);
        assert!(is_last_write_unordered(&fixture));
        fixture.acknowledge();
    }
    fixture.write(0, 1);
    assert_eq!((barriers(&fixture), is_last_write_unordered(&fixture)), (4, false));
    let barrier = fixture.all_sent(barrier_of)[0];
    fixture.peer_sends(Stream::Meta, &Packet::BarrierAck { barrier, writes: 2 });
    fixture.write(1, 1);
    assert!(is_last_write_unordered(&fixture));
}

#[test]
fn flush_waits_for_unordered_writes_after_a_change_to_protocol_a() {
    let mut fixture = primary(|_| ());
    fixture.write(3, 1);
    fixture.acknowledge();
    let Settings { mut peers, volumes, handlers, suspend_without_data, .. } = fixture.settings.clone();
    peers[0].protocol = ReplicationProtocol::A;
    fixture.run_command(Command::Adjust { peers, volumes, handlers, suspend_without_data });
    let flush = fixture.flush();
    assert_eq!(fixture.replies.get(&flush), None);
    fixture.confirm(1);
    assert_eq!(fixture.replies.get(&flush), Some(&true));
}

#[test]
fn primary_without_a_disk_sends_ordered_writes() {
    let mut fixture = primary(|_| ());
    fixture.lose_disk();
    fixture.write(3, 1);
    assert!(!is_last_write_unordered(&fixture));
}

/// Has each request acknowledged, loses the disk and the link, and returns the node after it has reconnected.
fn retransmitted(features: Features, requests: Vec<RequestKind>) -> Fixture {
    let mut fixture = connected(features, |_| ());
    fixture.promote();
    for (id, kind) in (100..).map(RequestId).zip(requests) {
        fixture.event(Event::Request(Request { id, volume: 0, kind }));
        let ack = fixture.last_sent(|packet| match packet {
            Packet::Data(it) => Some(BlockAck { sector: it.sector, block_id: it.block_id, ..ack(0, 1) }),
            Packet::Zeroes(it) => Some(BlockAck { sector: it.sector, block_id: it.block_id, ..ack(0, 1) }),
            _ => None,
        });
        fixture.peer_sends(Stream::Meta, &Packet::WriteAck(ack));
    }
    fixture.lose_disk();
    fixture.close_from_peer();
    fixture.complete_handshake(&NEWER);
    fixture
}

fn data(block: u64, values: &[u8]) -> RequestKind {
    let payload = values.iter().flat_map(|value| [*value; 4096]).collect();
    RequestKind::Write { start: BlockIndex(block).sector(), payload, fua: false }
}

fn trim(block: u64, blocks: u64) -> RequestKind {
    RequestKind::Trim {
        range: SectorRange { start: BlockIndex(block).sector(), sectors: blocks * BLOCK_SECTORS },
        fua: false,
    }
}

/// The first byte of each block in each data packet.
fn values_sent(fixture: &Fixture) -> Vec<Vec<u8>> {
    fixture.all_sent(data_of).iter().map(|data| data.payload.iter().copied().step_by(4096).collect()).collect()
}

#[test]
fn overwritten_data_and_zeroes_are_not_retransmitted_to_the_only_replica() {
    for features in [Features::UNORDERED_WRITES, Features::NONE] {
        let fixture = retransmitted(features, vec![data(0, &[1, 1, 1]), trim(1, 2), data(2, &[2])]);
        assert_eq!(values_sent(&fixture), [vec![1, 0, 2], vec![0, 2], vec![2]]);
    }
}

#[test]
fn long_trim_that_would_undo_a_write_is_not_retransmitted_and_fails_the_next_flush() {
    let mut fixture = retransmitted(Features::UNORDERED_WRITES, vec![trim(0, 512), data(2, &[2])]);
    assert_eq!(values_sent(&fixture), [[2]]);
    assert!(!fixture.sent.iter().any(|packet| matches!(packet, Packet::Zeroes(_))));
    let flush = fixture.flush();
    fixture.confirm(1);
    assert_eq!(fixture.replies.get(&flush), Some(&false));
}

//! Tests of resyncs that finish, abort and restart, with packets in awkward orders.

use shimai_wire::packet::{BlockRequest, ReadReply};

use super::*;
use crate::digests::NamedHash;
use crate::index::{PeerIndex, VolumeIndex};

/// Resync UUIDs.
const UUID: GenerationId = GenerationId(0x3000);
const NEXT_UUID: GenerationId = GenerationId(0x4000);
const SECTORS_PER_RANGE: u64 = 256;
const BLOCKS_PER_RANGE: u64 = SECTORS_PER_RANGE / BLOCK_SECTORS;

fn reply(block: u64, blocks: u64, byte: u8) -> Packet {
    let payload = Bytes::from(vec![byte; (blocks * 4096) as usize]);
    Packet::ResyncDataReply(ReadReply {
        sector: BlockIndex(block).sector(),
        block_id: BlockId::RESYNC,
        digest: Bytes::new(),
        payload,
    })
}

fn request(block: u64) -> Packet {
    Packet::ResyncDataRequest(BlockRequest {
        sector: BlockIndex(block).sector(),
        block_id: BlockId::RESYNC,
        bytes: 4096,
    })
}

/// A write from an earlier resync completes during the next one, so it is still unflushed when the source reports equal
/// checksums.
#[test]
fn blocks_with_equal_checksums_stay_marked_until_they_are_durable() {
    for flushed in [false, true] {
        let mut settings = settings();
        settings.peers[0].digests.csums = NamedHash::from_name("crc32c");
        let mut fixture = Fixture::with_settings(settings);
        fixture.become_target(&[3]);
        fixture.peer_sends(Stream::Data, &Packet::SyncUuid(UUID));
        fixture.hold_filter = is_data_write;
        fixture.peer_sends(Stream::Data, &reply(3, 1, 0xee));
        fixture.close_from_peer();
        fixture.complete_handshake(&PeerHandshake { bitmap: UUID, ..NEWER });
        fixture.peer_sends_bitmap(&[3]);
        fixture.peer_sends(Stream::Data, &Packet::SyncUuid(NEXT_UUID));
        fixture.release_disk_operations();
        assert_eq!(
            fixture.all_sent(requested_sector_of),
            [Sector(24)],
            "the block is requested after the old write completes"
        );

        fixture.hold_filter = is_data_flush;
        fixture.peer_sends(Stream::Meta, &Packet::ResyncIsInSync(ack(3, 1)));
        assert_eq!(fixture.bits(), [3]);
        if flushed {
            fixture.release_disk_operations();
            assert_eq!(fixture.bits(), Vec::<u64>::new());
        }
        // Let the periodic write-back save the bitmap.
        fixture.advance_time(Duration::from_secs(3));
        fixture.lose_power();
        let expected = if flushed { (0xee, vec![]) } else { (0, vec![3]) };
        assert_eq!((fixture.block_on_disk(3), fixture.bits()), expected);
    }
}

/// The target's final P_STATE and its last acknowledgement arrive on different streams. A ping sent earlier proves
/// nothing about them.
#[test]
fn source_waits_for_the_last_acks_of_a_finished_target() {
    for acknowledged in [true, false] {
        let mut fixture = Fixture::new();
        fixture.become_source(&[1, 2]);
        fixture.advance_time(fixture.settings.peers[0].ping_interval);
        assert_eq!(fixture.all_sent(ping_of).len(), 1);
        [1, 2].into_iter().for_each(|block| fixture.peer_sends(Stream::Data, &request(block)));
        fixture.peer_sends(Stream::Meta, &Packet::ResyncWriteAck(ack(1, 1)));
        fixture.peer_sends_state(ConnectionState::Connected, DiskState::UpToDate, DiskState::UpToDate);
        assert_eq!(fixture.all_sent(ping_of).len(), 2);
        fixture.peer_sends(Stream::Meta, &Packet::PingAck);
        let state = fixture.state();
        assert_eq!((state.conn, state.pdsk), (ConnectionState::SyncSource, DiskState::Inconsistent));

        if acknowledged {
            fixture.peer_sends(Stream::Meta, &Packet::ResyncWriteAck(ack(2, 1)));
            let state = fixture.state();
            assert_eq!((state.conn, state.pdsk), (ConnectionState::Connected, DiskState::UpToDate));
            assert_eq!(fixture.bits(), Vec::<u64>::new());
        } else {
            // No more acknowledgements come, so the target stopped early.
            fixture.peer_sends(Stream::Meta, &Packet::PingAck);
            assert!(fixture.state().conn < ConnectionState::Connected);
            assert_eq!(fixture.bits(), [2]);
        }
    }
}

/// The target requests a block again because the first reply was older than a write to it.
#[test]
fn resync_succeeds_if_a_refused_block_is_accepted_later() {
    let mut fixture = Fixture::new();
    fixture.become_source(&[5]);
    fixture.peer_sends(Stream::Data, &request(5));
    fixture.peer_sends(Stream::Meta, &Packet::NegAck(ack(5, 1)));
    fixture.peer_sends(Stream::Data, &request(5));
    fixture.peer_sends(Stream::Meta, &Packet::ResyncWriteAck(ack(5, 1)));
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::UpToDate, DiskState::UpToDate);
    assert_eq!((fixture.state().conn, fixture.state().pdsk), (ConnectionState::Connected, DiskState::UpToDate));
    assert!(fixture.generations().bitmap[0].is_none(), "both have the same generation");
}

#[test]
fn adjusted_resync_rate_is_sent_to_the_peer_and_applied_at_once() {
    let mut fixture = Fixture::new();
    let parameters = |rate_kib| SyncParam { resync_rate: rate_kib, ..SyncParam::default() };
    let adjust = |fixture: &mut Fixture, rate_kib| {
        fixture.settings.volumes[0].resync.rate_kib = rate_kib;
        fixture.sent.clear();
        let peers = fixture.settings.peers.clone();
        let volumes = fixture.settings.volumes.clone();
        fixture.run_command(Command::Adjust { peers, volumes, handlers: BTreeMap::new(), suspend_without_data: false });
        fixture.all_sent(parameters_of).iter().map(|it| it.resync_rate).collect::<Vec<_>>()
    };
    assert_eq!(adjust(&mut fixture, 20_000), Vec::<u32>::new(), "no peer is connected");
    let blocks: Vec<u64> = (0..BLOCKS_PER_RANGE * 8).collect();
    fixture.become_target(&blocks);
    assert_eq!(fixture.last_sent(parameters_of).resync_rate, 20_000);
    fixture.peer_sends(Stream::Data, &Packet::SyncParam(parameters(1280)));
    fixture.peer_sends(Stream::Data, &Packet::SyncUuid(UUID));
    assert_eq!(
        fixture.resource.resync_settings(VolumeIndex(0), PeerIndex(0)).rate_kib,
        1280,
        "the peer's settings are newer"
    );
    assert_eq!(fixture.all_sent(requested_sector_of).len(), 1, "a tenth of a second's worth");

    assert_eq!(adjust(&mut fixture, 20_000), Vec::<u32>::new(), "nothing has changed");
    assert_eq!(adjust(&mut fixture, 40_000), [40_000]);
    fixture.advance_time(Duration::from_millis(100));
    assert_eq!(fixture.all_sent(requested_sector_of).len(), 7, "all the rest");
}

#[test]
fn target_that_lost_its_disk_ignores_late_resync_packets() {
    for is_back in [false, true] {
        for merged in [false, true] {
            let mut fixture = Fixture::new();
            fixture.complete_handshake(&NEWER);
            if merged {
                fixture.peer_sends_bitmap(&[3]);
            }
            fixture.run_command(Command::Detach { volume: 0, force: true });
            if is_back {
                fixture.attach();
            }
            if merged {
                fixture.peer_sends(Stream::Data, &Packet::SyncUuid(UUID));
            } else {
                fixture.peer_sends_bitmap(&[3]);
            }
            assert_eq!(fixture.state().conn, ConnectionState::Connected, "back: {is_back}, merged: {merged}");
        }
    }
}

/// Cancelling the first range moves the cursor back over the others, which are still outstanding.
#[test]
fn only_the_cancelled_range_is_requested_again() {
    let mut fixture = Fixture::new();
    let blocks: Vec<u64> = (0..3 * BLOCKS_PER_RANGE).collect();
    fixture.become_target(&blocks);
    fixture.peer_sends(Stream::Data, &Packet::SyncUuid(UUID));
    let requested: Vec<Sector> = (0..3).map(|range| Sector(range * SECTORS_PER_RANGE)).collect();
    assert_eq!(fixture.all_sent(requested_sector_of), requested);

    fixture.peer_sends(Stream::Meta, &Packet::ResyncCancel(ack(0, BLOCKS_PER_RANGE)));
    fixture.advance_time(Duration::from_secs(1));
    assert_eq!(fixture.all_sent(requested_sector_of)[3..], [Sector(0)]);
    for range in 0..3 {
        fixture.peer_sends(Stream::Data, &reply(range * BLOCKS_PER_RANGE, BLOCKS_PER_RANGE, 0xee));
    }
    assert_eq!(fixture.state().conn, ConnectionState::SyncTarget);
    assert_eq!(fixture.bits(), Vec::<u64>::new());
}

/// The target loses its disk during a resync, and reattaches it before its last acknowledgement arrives.
#[test]
fn source_restarts_a_resync_only_after_old_acks_are_drained() {
    let mut fixture = Fixture::new();
    fixture.become_source(&[5]);
    fixture.peer_sends(Stream::Data, &request(5));
    let uuid = fixture.last_sent(sync_uuid_of);
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::Diskless, DiskState::UpToDate);
    fixture.peer_sends_uuids(&PeerHandshake { current: uuid, ..EQUAL });
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::Negotiating, DiskState::UpToDate);
    assert_eq!(fixture.state().conn, ConnectionState::WfBitMapS);
    fixture.sent.clear();
    fixture.peer_sends_bitmap(&[]);
    fixture.peer_sends(Stream::Meta, &Packet::ResyncWriteAck(ack(5, 1)));
    assert_eq!((fixture.all_sent(ping_of).len(), fixture.all_sent(sync_uuid_of).len()), (1, 0));

    fixture.peer_sends(Stream::Meta, &Packet::PingAck);
    assert_eq!((fixture.state().conn, fixture.bits()), (ConnectionState::SyncSource, vec![5]));
    assert_eq!(fixture.all_sent(sync_uuid_of).len(), 1);
}

/// The local disk is lost during a resync, and reattached before the last reply arrives.
#[test]
fn target_requests_again_only_after_old_replies_are_drained() {
    let mut fixture = Fixture::new();
    fixture.become_target(&[3]);
    fixture.peer_sends(Stream::Data, &Packet::SyncUuid(UUID));
    assert_eq!(fixture.all_sent(requested_sector_of).len(), 1);
    fixture.run_command(Command::Detach { volume: 0, force: true });
    fixture.attach();
    fixture.peer_sends_uuids(&PeerHandshake { bitmap: UUID, ..NEWER });
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::UpToDate, DiskState::Negotiating);
    assert_eq!(fixture.state().conn, ConnectionState::WfBitMapT);
    fixture.sent.clear();
    fixture.peer_sends_bitmap(&[3]);
    fixture.peer_sends(Stream::Data, &Packet::SyncUuid(NEXT_UUID));
    fixture.peer_sends(Stream::Data, &reply(3, 1, 0xaa));
    fixture.advance_time(Duration::from_secs(1));
    assert_eq!(fixture.state().conn, ConnectionState::SyncTarget);
    assert_eq!((fixture.all_sent(ping_of).len(), fixture.all_sent(requested_sector_of).len()), (1, 0));
    assert_eq!(fixture.block_on_disk(3), 0, "the reply to an aborted request is dropped");

    fixture.peer_sends(Stream::Meta, &Packet::PingAck);
    assert_eq!(fixture.all_sent(requested_sector_of).len(), 1);
    fixture.peer_sends(Stream::Data, &reply(3, 1, 0xee));
    assert_eq!((fixture.block_on_disk(3), fixture.bits()), (0xee, vec![]));
}

/// The target sees application writes and paces itself, but only the source sees application reads.
#[test]
fn source_throttles_the_resync_while_applications_read() {
    let served =
        |fixture: &Fixture| fixture.all_sent(|packet| matches!(packet, Packet::ResyncDataReply(_)).then_some(())).len();
    for (min_rate_kib, reads, at_once) in [(250, true, 1), (250, false, 6), (0, true, 6), (4_000_000, true, 6)] {
        let mut settings = settings();
        settings.volumes[0].resync.min_rate_kib = min_rate_kib;
        let mut fixture = Fixture::with_settings(settings);
        fixture.become_source(&(0..400).collect::<Vec<u64>>());
        for block in 0..390 {
            fixture.peer_sends(Stream::Data, &request(block));
            fixture.peer_sends(Stream::Meta, &Packet::ResyncWriteAck(ack(block, 1)));
        }
        fixture.advance_time(Duration::from_secs(1));
        if reads {
            fixture.read(500, 9);
        }
        fixture.sent.clear();
        // The first request of a tick passes.
        (390..396).for_each(|block| fixture.peer_sends(Stream::Data, &request(block)));
        let case = (min_rate_kib, reads);
        assert_eq!(served(&fixture), at_once, "{case:?}");
        if at_once == 1 {
            fixture.read(500, 9);
        }
        fixture.advance_time(Duration::from_millis(100));
        // One more request passes per tick. Then the reads stop, and the rest follows.
        assert_eq!(served(&fixture), at_once.max(2), "{case:?}");
        fixture.advance_time(Duration::from_millis(100));
        assert_eq!(served(&fixture), 6, "{case:?}");
    }
}

/// A crashed Primary is source for what it may have written, and is promoted while the resync UUID is being written. At
/// the end, the target adopts the last generation that it received.
#[test]
fn new_generation_is_sent_to_the_target_before_the_sync_uuid() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.write(3, 1);
    fixture.lose_power();
    fixture.complete_handshake(&EQUAL);
    assert_eq!(fixture.state().conn, ConnectionState::WfBitMapS);
    fixture.peer_sends_state(ConnectionState::WfBitMapT, DiskState::Outdated, DiskState::UpToDate);
    fixture.hold_filter = |operation| matches!(operation, DiskOperation::Write { area: Area::Metadata, fua: true, .. });
    fixture.peer_sends_bitmap(&[]);
    assert_eq!(fixture.all_sent(sync_uuid_of), []);
    fixture.sent.clear();
    fixture.command(Command::Primary { force: false });
    fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
    fixture.release_disk_operations();
    let current = fixture.generations().current;
    assert_ne!(current.masked(), COMMON.masked());
    let first = |kind: &dyn Fn(&Packet) -> bool| fixture.sent.iter().position(kind).expect("the packet was sent");
    let sent = first(&|packet| matches!(packet, Packet::Uuids(uuids) if uuids.current.same_as(current)));
    assert!(sent < first(&|packet| sync_uuid_of(packet).is_some()), "{:?}", fixture.sent);
}

/// The source's agreement and its new generation arrive on different streams.
#[test]
fn target_with_a_pending_detach_does_not_finish_its_resync() {
    for (detaches, expected) in [(false, DiskState::UpToDate), (true, DiskState::Inconsistent)] {
        let mut fixture = Fixture::new();
        fixture.become_target(&[3]);
        fixture.peer_sends(Stream::Data, &Packet::SyncUuid(UUID));
        fixture.peer_sends(Stream::Data, &reply(3, 1, 0xee));
        if detaches {
            fixture.command(Command::Detach { volume: 0, force: false });
        }
        fixture.peer_sends(Stream::Meta, &Packet::PingAck);
        assert_eq!(fixture.state().disk, expected);
    }
}

/// The write may have failed on the source's disk before this resync.
#[test]
fn block_with_a_pending_peer_write_is_not_compared_by_checksum() {
    let mut sender = Fixture::new();
    sender.complete_handshake(&EQUAL);
    sender.promote();
    sender.write(3, 1);
    let mut settings = settings();
    settings.peers[0].digests.csums = NamedHash::from_name("crc32c");
    let mut fixture = Fixture::with_settings(settings);
    fixture.complete_handshake(&NEWER);
    fixture.peer_sends_bitmap(&[3, 9]);
    fixture.hold_filter = is_data_write;
    fixture.peer_sends(Stream::Data, &Packet::Data(sender.last_sent(data_of)));
    fixture.peer_sends(Stream::Data, &Packet::SyncUuid(GenerationId(0x3000)));
    let compared = fixture.all_sent(|packet| match packet {
        Packet::ChecksumResyncRequest { request, .. } => Some(request.sector),
        _ => None,
    });
    assert_eq!(compared, [BlockIndex(9).sector()]);
}

#[test]
fn target_resumed_during_its_promotion_sends_requests() {
    let mut fixture = Fixture::new();
    fixture.become_target(&[3]);
    fixture.run_command(Command::PauseSync { volume: 0 });
    fixture.peer_sends(Stream::Data, &Packet::SyncUuid(UUID));
    fixture.hold_filter = |operation| matches!(operation, DiskOperation::Write { .. });
    fixture.command(Command::Primary { force: false });
    fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
    fixture.run_command(Command::ResumeSync { volume: 0 });
    fixture.release_disk_operations();
    fixture.advance_time(Duration::from_millis(100));
    assert_eq!(fixture.all_sent(requested_sector_of), [BlockIndex(3).sector()]);
}

#[test]
fn full_resync_gets_one_sync_uuid_despite_other_peer_requests() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.hold_filter = |operation| matches!(operation, DiskOperation::Write { fua: true, .. });
    fixture.command(Command::InvalidateRemote { volume: 0 });
    fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
    let uuid = fixture.generations().bitmap[0];
    fixture.peer_requests_promotion();
    let [mask, value] = [31, ConnectionState::StartingSyncT.number()].map(|conn| StateWord::default().with_conn(conn));
    fixture.peer_sends(Stream::Data, &Packet::StateChangeRequest(shimai_wire::packet::StateChange { mask, value }));
    fixture.release_disk_operations();
    assert_eq!(fixture.all_sent(sync_uuid_of), [uuid]);
}

#[test]
fn full_resync_that_the_target_did_not_record_restarts_on_reconnect() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.command(Command::InvalidateRemote { volume: 0 });
    fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
    fixture.close_from_peer();
    fixture.lose_power();
    fixture.complete_handshake(&EQUAL);
    assert_eq!(fixture.state().conn, ConnectionState::WfBitMapS);
}

#[test]
fn write_after_source_disk_loss_waits_for_the_finished_targets_generation() {
    let mut fixture = Fixture::new();
    fixture.become_source(&[3]);
    let current = fixture.generations().current;
    fixture.run_command(Command::Detach { volume: 0, force: true });
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::UpToDate, DiskState::UpToDate);
    let write = fixture.write(5, 1);
    fixture.acknowledge();
    assert_eq!(fixture.replies.get(&write), None);
    fixture.peer_sends_uuids(&PeerHandshake { bitmap: current, ..NEWER });
    assert_eq!(fixture.replies.get(&write), Some(&true));
}

#[test]
fn source_state_that_overtakes_the_invalidate_reply_counts_as_agreement() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    let id = fixture.command(Command::Invalidate { volume: 0 });
    fixture.peer_sends_state(ConnectionState::StartingSyncS, DiskState::UpToDate, DiskState::Consistent);
    assert_eq!((fixture.command_results.get(&id), fixture.state().conn), (Some(&true), ConnectionState::WfSyncUuid));
}

#[test]
fn target_lost_before_it_got_the_sync_uuid_costs_only_one_generation() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.command(Command::InvalidateRemote { volume: 0 });
    fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
    let uuid = fixture.last_sent(sync_uuid_of);
    fixture.close_from_peer();
    let GenerationSet { bitmap, history, .. } = fixture.generations();
    assert_eq!([bitmap[0], history[0]].map(GenerationId::masked), [COMMON, uuid].map(GenerationId::masked));
}

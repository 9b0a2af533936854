//! Tests of `on-congestion pull-ahead`: which packets are sent, what must be durable first, and how stale packets are
//! handled.

use shimai_wire::framing::Features;
use shimai_wire::packet::{BarrierId, Data, DataFlags, ReplicationProtocol};

use super::*;
use crate::index::{PeerIndex, VolumeIndex};
use crate::settings::{Congestion, OnCongestion};

const RESYNC_UUID: GenerationId = GenerationId(0x3000);
const NEXT_RESYNC_UUID: GenerationId = GenerationId(0x4000);

/// Settings with which one block in flight already counts as congestion.
fn congested_settings() -> Settings {
    let mut settings = settings();
    settings.peers[0].protocol = ReplicationProtocol::A;
    settings.peers[0].congestion = Congestion { policy: OnCongestion::PullAhead, fill_sectors: 8, extents: 1237 };
    settings
}

/// A Primary with a connected, in-sync peer.
fn serving() -> Fixture {
    let mut fixture = Fixture::with_settings(congested_settings());
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.sent.clear();
    fixture
}

fn data_of(packet: &Packet) -> Option<Data> {
    if let Packet::Data(data) = packet { Some(data.clone()) } else { None }
}

/// The first block of a P_OUT_OF_SYNC.
fn announced_of(packet: &Packet) -> Option<u64> {
    if let Packet::OutOfSync { sector, .. } = packet { Some(sector.block().0) } else { None }
}

fn conn_of(packet: &Packet) -> Option<u8> {
    if let Packet::State(word) = packet { Some(word.conn()) } else { None }
}

fn barrier_of(packet: &Packet) -> Option<BarrierId> {
    if let Packet::Barrier(barrier) = packet { Some(*barrier) } else { None }
}

fn cancelled_of(packet: &Packet) -> Option<Sector> {
    if let Packet::ResyncCancel(ack) = packet { Some(ack.sector) } else { None }
}

fn confirmed_of(packet: &Packet) -> Option<Sector> {
    if let Packet::ResyncWriteAck(ack) = packet { Some(ack.sector) } else { None }
}

fn is_metadata_write(operation: &DiskOperation) -> bool {
    matches!(operation, DiskOperation::Write { area: Area::Metadata, .. })
}

fn request(block: u64) -> Packet {
    let sector = BlockIndex(block).sector();
    let block_id = BlockId::RESYNC;
    Packet::ResyncDataRequest(BlockRequest { sector, block_id, bytes: 4096 })
}

fn reply(block: u64, byte: u8) -> Packet {
    let sector = BlockIndex(block).sector();
    let block_id = BlockId::RESYNC;
    let payload = Bytes::from(vec![byte; 4096]);
    Packet::ResyncDataReply(ReadReply { sector, block_id, digest: Bytes::new(), payload })
}

fn out_of_sync(block: u64) -> Packet {
    Packet::OutOfSync { sector: BlockIndex(block).sector(), bytes: 4096 }
}

/// The peer was UpToDate until now, so a comparison after a crash must show that it lacks writes.
#[test]
fn first_reply_when_ahead_waits_for_a_new_generation() {
    let mut fixture = serving();
    let before = fixture.generations();
    let first = fixture.write(1, 1);
    assert_eq!(fixture.replies.get(&first), Some(&true));
    fixture.hold_filter = is_metadata_write;
    let second = fixture.write(2, 1);
    let state = fixture.state();
    assert_eq!((state.conn, state.pdsk), (ConnectionState::Ahead, DiskState::Consistent));
    let sent: Vec<u64> = fixture.all_sent(data_of).iter().map(|data| data.sector.block().0).collect();
    assert_eq!((sent, fixture.all_sent(announced_of), fixture.bits()), (vec![1], vec![2], vec![2]));
    assert_eq!(fixture.all_sent(conn_of), [ConnectionState::Ahead.number()]);
    assert_eq!(fixture.replies.get(&second), None);

    fixture.release_disk_operations();
    assert_eq!(fixture.replies.get(&second), Some(&true));
    let now = fixture.generations();
    assert!(!now.current.same_as(before.current));
    assert!(now.bitmap[0].same_as(before.current));
    fixture.lose_power();
    assert!(fixture.generations().current.same_as(now.current));
    assert!(fixture.bits().contains(&2));
}

#[test]
fn ahead_source_announces_blocks_marked_for_other_reasons() {
    let mut settings = congested_settings();
    settings.volumes[0].on_io_error = crate::settings::OnIoError::PassOn;
    let mut fixture = Fixture::with_settings(settings);
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    let node = fixture.settings.peers[0].node_id;
    fixture
        .resource
        .local_disk(VolumeIndex(0))
        .set_bits(node, SectorRange { start: BlockIndex(9).sector(), sectors: 8 });
    [1, 2].into_iter().for_each(|block| _ = fixture.write(block, 1));
    fixture.hold_filter = |operation| matches!(operation, DiskOperation::Read { .. });
    fixture.read(5, 1);
    fixture.fail_held();
    [5, 9].into_iter().for_each(|block| _ = fixture.write(block, 1));
    assert_eq!((fixture.all_sent(announced_of), fixture.bits()), (vec![9, 2, 5], vec![2, 5, 9]));
}

#[test]
fn the_resync_begins_a_second_after_the_last_confirmation() {
    let mut fixture = serving();
    fixture.write(1, 1);
    fixture.write(2, 1);
    fixture.advance_time(Duration::from_secs(100));
    assert_eq!(fixture.state().conn, ConnectionState::Ahead);
    let barrier = fixture.last_sent(barrier_of);
    fixture.peer_sends(Stream::Meta, &Packet::BarrierAck { barrier, writes: 1 });
    fixture.advance_time(Duration::from_millis(999));
    assert_eq!(fixture.state().conn, ConnectionState::Ahead);
    fixture.advance_time(Duration::from_millis(1));
    assert_eq!(fixture.state().conn, ConnectionState::SyncSource);
    assert_eq!(fixture.all_sent(sync_uuid_of).len(), 1);
}

/// No data is in flight, but too many extents are active. No confirmation will arrive to trigger the resync.
#[test]
fn too_many_active_extents_count_as_congestion() {
    let mut settings = congested_settings();
    settings.peers[0].congestion = Congestion { policy: OnCongestion::PullAhead, fill_sectors: 0, extents: 1 };
    let mut fixture = Fixture::with_settings(settings);
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.write(1, 1);
    assert_eq!(fixture.state().conn, ConnectionState::Ahead);
    fixture.advance_time(Duration::from_secs(1));
    assert_eq!(fixture.state().conn, ConnectionState::SyncSource);
}

/// The target has cleared the bit for the write. The source's bit stays because the block was rewritten, and the target
/// must learn that.
#[test]
fn a_mirrored_write_that_is_confirmed_late_is_announced_again() {
    let mut fixture = Fixture::with_settings(congested_settings());
    fixture.become_source(&[5, 6]);
    assert_eq!(fixture.state().conn, ConnectionState::SyncSource);
    fixture.write(5, 1);
    let block_id = fixture.last_sent(data_of).block_id;
    fixture.write(7, 1);
    assert_eq!(fixture.state().conn, ConnectionState::Ahead);
    fixture.write(5, 1);
    fixture.sent.clear();
    fixture.peer_sends(Stream::Meta, &Packet::ResyncWriteAck(BlockAck { block_id, ..ack(5, 1) }));
    assert_eq!((fixture.bits(), fixture.all_sent(announced_of)), (vec![5, 6, 7], vec![5]));
}

#[test]
fn ahead_source_cancels_new_requests_and_accepts_acks_of_sent_data() {
    let mut fixture = Fixture::with_settings(congested_settings());
    fixture.become_source(&[5, 6]);
    fixture.peer_sends(Stream::Data, &request(5));
    fixture.write(7, 1);
    fixture.write(8, 1);
    assert_eq!(fixture.state().conn, ConnectionState::Ahead);
    // This write overlaps a range that is being served.
    fixture.write(5, 1);
    assert_eq!(fixture.all_sent(announced_of), [8]);
    fixture.peer_sends(Stream::Data, &request(6));
    assert_eq!(fixture.all_sent(cancelled_of), [BlockIndex(6).sector()]);

    let barrier = fixture.last_sent(barrier_of);
    fixture.peer_sends(Stream::Meta, &Packet::BarrierAck { barrier, writes: 1 });
    fixture.advance_time(Duration::from_secs(2));
    assert_eq!(fixture.state().conn, ConnectionState::Ahead, "something is served");
    fixture.peer_sends(Stream::Meta, &Packet::ResyncWriteAck(ack(5, 1)));
    assert_eq!((fixture.bits(), fixture.all_sent(announced_of)), (vec![5, 6, 8], vec![8, 5]));
    fixture.advance_time(Duration::from_secs(1));
    assert_eq!(fixture.state().conn, ConnectionState::SyncSource);
}

#[test]
fn behind_target_acks_received_data_and_sends_no_more_requests() {
    let mut fixture = Fixture::new();
    fixture.become_target(&[3, 9]);
    fixture.peer_sends(Stream::Data, &Packet::SyncUuid(RESYNC_UUID));
    assert_eq!(fixture.all_sent(requested_sector_of).len(), 2);
    fixture.peer_sends(Stream::Data, &reply(3, 0xaa));
    fixture.peer_sends_state(ConnectionState::Ahead, DiskState::UpToDate, DiskState::Consistent);
    assert_eq!((fixture.state().conn, fixture.bits()), (ConnectionState::Behind, vec![9]));
    fixture.peer_sends(Stream::Data, &reply(9, 0xbb));
    assert_eq!(fixture.all_sent(confirmed_of).len(), 2);
    assert_eq!(fixture.bits(), Vec::<u64>::new());

    fixture.peer_sends(Stream::Data, &out_of_sync(9));
    fixture.advance_time(Duration::from_secs(5));
    let state = fixture.state();
    assert_eq!((state.conn, state.disk), (ConnectionState::Behind, DiskState::Inconsistent), "this is not the end");
    fixture.peer_sends(Stream::Data, &Packet::SyncUuid(NEXT_RESYNC_UUID));
    fixture.advance_time(Duration::from_millis(200));
    assert_eq!(fixture.all_sent(requested_sector_of).last(), Some(&BlockIndex(9).sector()));
    fixture.peer_sends(Stream::Data, &reply(9, 0xcc));
    fixture.peer_sends(Stream::Meta, &Packet::PingAck);
    let state = fixture.state();
    assert_eq!(
        (state.conn, state.disk, fixture.block_on_disk(9)),
        (ConnectionState::Connected, DiskState::UpToDate, 0xcc)
    );
}

/// The resync reply and the P_OUT_OF_SYNC arrive on different streams.
#[test]
fn resync_reply_older_than_out_of_sync_packet_clears_no_bits() {
    for equal in [true, false] {
        let mut fixture = Fixture::new();
        fixture.become_target(&[3]);
        fixture.peer_sends(Stream::Data, &Packet::SyncUuid(RESYNC_UUID));
        fixture.peer_sends_state(ConnectionState::Ahead, DiskState::UpToDate, DiskState::Consistent);
        fixture.peer_sends(Stream::Data, &out_of_sync(3));
        match equal {
            true => fixture.peer_sends(Stream::Meta, &Packet::ResyncIsInSync(ack(3, 1))),
            false => fixture.peer_sends(Stream::Data, &reply(3, 0xaa)),
        }
        assert_eq!(fixture.bits(), [3]);
        fixture.peer_sends(Stream::Data, &Packet::SyncUuid(NEXT_RESYNC_UUID));
        fixture.advance_time(Duration::from_millis(200));
        assert_eq!(fixture.all_sent(requested_sector_of).len(), 2, "it is asked for again");
    }
}

/// The UUID is sent before the source goes Ahead, and becomes durable after that. Covers the first resync and one after
/// an earlier Ahead.
#[test]
fn sync_uuid_overtaken_by_ahead_admits_writes_but_starts_no_resync() {
    for again in [false, true] {
        let mut fixture = Fixture::new();
        if again {
            fixture.complete_handshake(&EQUAL);
            fixture.peer_sends_state(ConnectionState::Ahead, DiskState::UpToDate, DiskState::Consistent);
            fixture.peer_sends(Stream::Data, &out_of_sync(3));
        } else {
            fixture.become_target(&[3]);
        }
        fixture.hold_filter = is_metadata_write;
        fixture.peer_sends(Stream::Data, &Packet::SyncUuid(RESYNC_UUID));
        let data = Data {
            sector: BlockIndex(8).sector(),
            block_id: BlockId::from_u64(1),
            sequence: 1,
            flags: DataFlags::NONE,
            digest: Bytes::new(),
            payload: Bytes::from(vec![0xdd; 4096]),
        };
        fixture.peer_sends(Stream::Data, &Packet::Data(data));
        fixture.peer_sends_state(ConnectionState::Ahead, DiskState::UpToDate, DiskState::Consistent);
        assert_eq!(fixture.block_on_disk(8), 0);
        fixture.release_disk_operations();
        let state = fixture.state();
        assert_eq!((state.conn, state.disk), (ConnectionState::Behind, DiskState::Inconsistent));
        assert_eq!(fixture.block_on_disk(8), 0xdd);
        assert_eq!(fixture.all_sent(requested_sector_of).len(), 0);
        fixture.peer_sends(Stream::Data, &Packet::SyncUuid(NEXT_RESYNC_UUID));
        assert_eq!(
            (fixture.state().conn, fixture.all_sent(requested_sector_of).len()),
            (ConnectionState::SyncTarget, 1)
        );
    }
}

fn target_of_kernel_drbd(settings: Settings, blocks: &[u64]) -> Fixture {
    let mut fixture = Fixture::with_settings(settings);
    fixture.become_target(blocks);
    fixture.resource.peers[PeerIndex(0)].link_mut().expect("it is up").set_features(Features(0xf));
    fixture.peer_sends(Stream::Data, &Packet::SyncUuid(RESYNC_UUID));
    fixture
}

/// Kernel DRBD does not announce a write to a block that it still has marked, and the target's ack then clears that
/// mark.
#[test]
fn blocks_with_unprocessed_acks_are_recopied_when_kernel_goes_ahead() {
    let mut fixture = target_of_kernel_drbd(congested_settings(), &[3, 9]);
    fixture.peer_sends(Stream::Data, &reply(3, 0xaa));
    assert_eq!((fixture.all_sent(confirmed_of).len(), fixture.bits()), (1, vec![9]));
    fixture.peer_sends_state(ConnectionState::Ahead, DiskState::UpToDate, DiskState::Consistent);
    assert_eq!(fixture.bits(), [3, 9]);
    fixture.peer_sends(Stream::Data, &reply(9, 0xbb));
    assert_eq!((fixture.all_sent(confirmed_of).len(), fixture.bits()), (2, vec![3, 9]));
}

#[test]
fn blocks_with_processed_acks_are_not_recopied_when_kernel_goes_ahead() {
    for receives in [true, false] {
        let mut settings = congested_settings();
        settings.volumes[0].resync.rate_kib = 40;
        let mut fixture = target_of_kernel_drbd(settings, &[3, 9, 14]);
        fixture.peer_sends(Stream::Data, &reply(3, 0xaa));
        if receives {
            fixture.peer_sends(Stream::Meta, &Packet::PingAck);
        }
        fixture.advance_time(Duration::from_millis(100));
        assert_eq!(fixture.all_sent(requested_sector_of).len(), 2);
        fixture.peer_sends(Stream::Data, &reply(9, 0xbb));
        fixture.peer_sends_state(ConnectionState::Ahead, DiskState::UpToDate, DiskState::Consistent);
        assert_eq!(fixture.bits(), if receives { vec![9, 14] } else { vec![3, 9, 14] });
    }
}

/// The source's history no longer shows that its bitmap is relative to a resync UUID.
#[test]
fn source_that_went_ahead_mid_resync_starts_a_generation_after_restart() {
    for restarts in [1, 2] {
        let mut fixture = Fixture::with_settings(congested_settings());
        fixture.become_source(&[1, 2]);
        let name = fixture.generations().bitmap[0];
        fixture.write(8, 1);
        fixture.write(9, 1);
        assert_eq!(fixture.state().conn, ConnectionState::Ahead);
        let announced = fixture.generations();
        assert_eq!(announced.bitmap[0], name);

        (0..restarts).for_each(|_| fixture.lose_power());
        fixture.promote();
        assert!(!fixture.generations().current.same_as(announced.current));
        assert_eq!(fixture.generations().bitmap[0], name, "the bits count from where they did");

        let diverged = fixture.generations();
        fixture.lose_power();
        fixture.promote();
        let again = GenerationSet { current: diverged.current, ..fixture.generations() };
        assert_eq!(again, diverged, "another one would push out of the history what the target has");
    }
}

#[test]
fn stale_state_packet_does_not_make_a_behind_peer_uptodate() {
    let mut fixture = Fixture::with_settings(congested_settings());
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.write(8, 1);
    fixture.write(9, 1);
    assert_eq!(fixture.state().conn, ConnectionState::Ahead);
    fixture.run_command(Command::Detach { volume: 0, force: true });
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::UpToDate, DiskState::UpToDate);
    assert_eq!(fixture.state().pdsk, DiskState::Outdated);
}

#[test]
fn late_resync_completion_does_not_make_a_behind_target_uptodate() {
    let mut fixture = Fixture::with_settings(congested_settings());
    fixture.become_source(&[3]);
    fixture.write(8, 1);
    fixture.write(9, 1);
    assert_eq!((fixture.state().conn, fixture.state().pdsk), (ConnectionState::Ahead, DiskState::Inconsistent));
    fixture.run_command(Command::Detach { volume: 0, force: true });
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::UpToDate, DiskState::UpToDate);
    assert_eq!(fixture.state().pdsk, DiskState::Outdated);
}

/// The target has never sent a request, so it may still have the common generation.
#[test]
fn unacknowledged_resync_uuid_is_kept_after_a_new_generation() {
    let mut fixture = serving();
    fixture.command(Command::InvalidateRemote { volume: 0 });
    fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
    let name = fixture.last_sent(sync_uuid_of);
    for block in [1, 3] {
        assert_eq!(fixture.state().conn, ConnectionState::SyncSource);
        fixture.write(block, 1);
        fixture.write(block + 1, 1);
        assert_eq!(fixture.state().conn, ConnectionState::Ahead);
        if block == 1 {
            fixture.confirm(1);
            fixture.advance_time(Duration::from_secs(1));
        }
    }
    fixture.close_from_peer();
    let generations = fixture.generations();
    assert!(generations.history[..2].iter().any(|id| id.same_as(COMMON)), "{generations:?}");
    assert!(generations.bitmap[0].same_as(name));
}

/// Writes to marked blocks are not announced, so the target would finish its resync without them.
#[test]
fn failed_flush_while_ahead_forces_a_new_handshake() {
    let mut settings = congested_settings();
    settings.volumes[0].on_io_error = crate::settings::OnIoError::PassOn;
    let mut fixture = Fixture::with_settings(settings);
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.write(1, 1);
    fixture.write(2, 1);
    assert_eq!(fixture.state().conn, ConnectionState::Ahead);
    fixture.hold_filter = is_data_flush;
    fixture.flush();
    fixture.fail_held();
    assert!(fixture.state().conn < ConnectionState::Connected && fixture.bits().contains(&9));
}

/// An Outdated disk counts as consistent, and this one lacks the earlier write to block 3.
#[test]
fn primary_that_is_behind_leaves_its_outdated_disk_unchanged_until_the_resync() {
    let mut fixture = Fixture::with_settings(congested_settings());
    fixture.complete_handshake(&EQUAL);
    fixture.peer_sends_state(ConnectionState::Ahead, DiskState::UpToDate, DiskState::Consistent);
    fixture.peer_sends(Stream::Data, &out_of_sync(3));
    fixture.promote();
    let id = fixture.write(9, 1);
    assert_eq!((fixture.state().disk, fixture.block_on_disk(9), fixture.bits()), (DiskState::Outdated, 0, vec![3, 9]));
    fixture.confirm(1);
    assert_eq!(fixture.replies.get(&id), Some(&true));

    fixture.peer_sends(Stream::Data, &Packet::SyncUuid(RESYNC_UUID));
    assert_eq!(fixture.all_sent(requested_sector_of), [3, 9].map(|block| BlockIndex(block).sector()));
}

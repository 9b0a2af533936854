//! Tests of `on-congestion pull-ahead`: which packets are sent, what must be durable first, and how stale packets are
//! handled.

use super::*;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::replica::settings::{Congestion, OnCongestion};
use crate::wire::framing::Features;
use crate::wire::packet::{BarrierId, Data, DataFlags, ReplicationProtocol};

const NAME: GenerationId = GenerationId(0x3000);
const NEXT_NAME: GenerationId = GenerationId(0x4000);

/// Settings with which one block in flight already counts as congestion.
fn impatient() -> Settings {
    let mut settings = settings();
    settings.peers[0].protocol = ReplicationProtocol::A;
    settings.peers[0].congestion = Congestion { policy: OnCongestion::PullAhead, fill_sectors: 8, extents: 1237 };
    settings
}

/// A Primary with a connected, in-sync peer.
fn serving() -> Scene {
    let mut scene = Scene::begin_with(impatient());
    scene.shake_hands(&EQUAL);
    scene.promote();
    scene.said.clear();
    scene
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
    let (sector, block_id) = (BlockIndex(block).sector(), BlockId::RESYNC);
    Packet::ResyncDataRequest(BlockRequest { sector, block_id, bytes: 4096 })
}

fn reply(block: u64, byte: u8) -> Packet {
    let (sector, block_id) = (BlockIndex(block).sector(), BlockId::RESYNC);
    let payload = Bytes::from(vec![byte; 4096]);
    Packet::ResyncDataReply(ReadReply { sector, block_id, digest: Bytes::new(), payload })
}

fn anew(block: u64) -> Packet {
    Packet::OutOfSync { sector: BlockIndex(block).sector(), bytes: 4096 }
}

/// The peer was UpToDate until now, so a comparison after a crash must show that it lacks writes.
#[test]
fn first_reply_when_ahead_waits_for_a_new_generation() {
    let mut scene = serving();
    let before = scene.generations();
    let first = scene.write(1, 1);
    assert_eq!(scene.replies.get(&first), Some(&true));
    scene.holds_back = is_metadata_write;
    let second = scene.write(2, 1);
    let state = scene.state();
    assert_eq!((state.conn, state.pdsk), (ConnectionState::Ahead, DiskState::Consistent));
    let sent: Vec<u64> = scene.heard_all(data_of).iter().map(|data| data.sector.block().0).collect();
    assert_eq!((sent, scene.heard_all(announced_of), scene.bits()), (vec![1], vec![2], vec![2]));
    assert_eq!(scene.heard_all(conn_of), [ConnectionState::Ahead.number()]);
    assert_eq!(scene.replies.get(&second), None);

    scene.let_go();
    assert_eq!(scene.replies.get(&second), Some(&true));
    let now = scene.generations();
    assert!(!now.current.same_as(before.current));
    assert!(now.bitmap[0].same_as(before.current));
    scene.lose_power();
    assert!(scene.generations().current.same_as(now.current));
    assert!(scene.bits().contains(&2));
}

#[test]
fn ahead_source_announces_blocks_marked_for_other_reasons() {
    let mut settings = impatient();
    settings.volumes[0].on_io_error = crate::replica::settings::OnIoError::PassOn;
    let mut scene = Scene::begin_with(settings);
    scene.shake_hands(&EQUAL);
    scene.promote();
    scene.machine.set_bits(VolumeIndex(0), PeerIndex(0), SectorRange { start: BlockIndex(9).sector(), sectors: 8 });
    [1, 2].into_iter().for_each(|block| _ = scene.write(block, 1));
    scene.holds_back = |operation| matches!(operation, DiskOperation::Read { .. });
    scene.read(5, 1);
    scene.fail_held();
    [5, 9].into_iter().for_each(|block| _ = scene.write(block, 1));
    assert_eq!((scene.heard_all(announced_of), scene.bits()), (vec![9, 2, 5], vec![2, 5, 9]));
}

#[test]
fn the_resync_begins_a_second_after_the_last_confirmation() {
    let mut scene = serving();
    scene.write(1, 1);
    scene.write(2, 1);
    scene.pass(Duration::from_secs(100));
    assert_eq!(scene.state().conn, ConnectionState::Ahead);
    let barrier = scene.heard(barrier_of);
    scene.say(Stream::Meta, &Packet::BarrierAck { barrier, writes: 1 });
    scene.pass(Duration::from_millis(999));
    assert_eq!(scene.state().conn, ConnectionState::Ahead);
    scene.pass(Duration::from_millis(1));
    assert_eq!(scene.state().conn, ConnectionState::SyncSource);
    assert_eq!(scene.heard_all(sync_uuid_of).len(), 1);
}

/// No data is in flight, but too many extents are active. No confirmation will arrive to trigger the resync.
#[test]
fn too_many_active_extents_count_as_congestion() {
    let mut settings = impatient();
    settings.peers[0].congestion = Congestion { policy: OnCongestion::PullAhead, fill_sectors: 0, extents: 1 };
    let mut scene = Scene::begin_with(settings);
    scene.shake_hands(&EQUAL);
    scene.promote();
    scene.write(1, 1);
    assert_eq!(scene.state().conn, ConnectionState::Ahead);
    scene.pass(Duration::from_secs(1));
    assert_eq!(scene.state().conn, ConnectionState::SyncSource);
}

/// The target has cleared the bit for the write. The source's bit stays because the block was rewritten, and the target
/// must learn that.
#[test]
fn a_mirrored_write_that_is_confirmed_late_is_announced_again() {
    let mut scene = Scene::begin_with(impatient());
    scene.become_source(&[5, 6]);
    assert_eq!(scene.state().conn, ConnectionState::SyncSource);
    scene.write(5, 1);
    let block_id = scene.heard(data_of).block_id;
    scene.write(7, 1);
    assert_eq!(scene.state().conn, ConnectionState::Ahead);
    scene.write(5, 1);
    scene.said.clear();
    scene.say(Stream::Meta, &Packet::ResyncWriteAck(BlockAck { block_id, ..ack(5, 1) }));
    assert_eq!((scene.bits(), scene.heard_all(announced_of)), (vec![5, 6, 7], vec![5]));
}

#[test]
fn ahead_source_cancels_new_requests_and_accepts_acks_of_sent_data() {
    let mut scene = Scene::begin_with(impatient());
    scene.become_source(&[5, 6]);
    scene.say(Stream::Data, &request(5));
    scene.write(7, 1);
    scene.write(8, 1);
    assert_eq!(scene.state().conn, ConnectionState::Ahead);
    // This write overlaps a range that is being served.
    scene.write(5, 1);
    assert_eq!(scene.heard_all(announced_of), [8]);
    scene.say(Stream::Data, &request(6));
    assert_eq!(scene.heard_all(cancelled_of), [BlockIndex(6).sector()]);

    let barrier = scene.heard(barrier_of);
    scene.say(Stream::Meta, &Packet::BarrierAck { barrier, writes: 1 });
    scene.pass(Duration::from_secs(2));
    assert_eq!(scene.state().conn, ConnectionState::Ahead, "something is served");
    scene.say(Stream::Meta, &Packet::ResyncWriteAck(ack(5, 1)));
    assert_eq!((scene.bits(), scene.heard_all(announced_of)), (vec![5, 6, 8], vec![8, 5]));
    scene.pass(Duration::from_secs(1));
    assert_eq!(scene.state().conn, ConnectionState::SyncSource);
}

#[test]
fn behind_target_acks_received_data_and_sends_no_more_requests() {
    let mut scene = Scene::begin();
    scene.become_target(&[3, 9]);
    scene.say(Stream::Data, &Packet::SyncUuid(NAME));
    assert_eq!(scene.heard_all(asked_of).len(), 2);
    scene.say(Stream::Data, &reply(3, 0xaa));
    scene.say_state(ConnectionState::Ahead, DiskState::UpToDate, DiskState::Consistent);
    assert_eq!((scene.state().conn, scene.bits()), (ConnectionState::Behind, vec![9]));
    scene.say(Stream::Data, &reply(9, 0xbb));
    assert_eq!(scene.heard_all(confirmed_of).len(), 2);
    assert_eq!(scene.bits(), Vec::<u64>::new());

    scene.say(Stream::Data, &anew(9));
    scene.pass(Duration::from_secs(5));
    let state = scene.state();
    assert_eq!((state.conn, state.disk), (ConnectionState::Behind, DiskState::Inconsistent), "this is not the end");
    scene.say(Stream::Data, &Packet::SyncUuid(NEXT_NAME));
    scene.pass(Duration::from_millis(200));
    assert_eq!(scene.heard_all(asked_of).last(), Some(&BlockIndex(9).sector()));
    scene.say(Stream::Data, &reply(9, 0xcc));
    scene.say(Stream::Meta, &Packet::PingAck);
    let state = scene.state();
    assert_eq!(
        (state.conn, state.disk, scene.block_on_disk(9)),
        (ConnectionState::Connected, DiskState::UpToDate, 0xcc)
    );
}

/// The resync reply and the P_OUT_OF_SYNC arrive on different streams.
#[test]
fn resync_reply_older_than_out_of_sync_packet_clears_no_bits() {
    for equal in [true, false] {
        let mut scene = Scene::begin();
        scene.become_target(&[3]);
        scene.say(Stream::Data, &Packet::SyncUuid(NAME));
        scene.say_state(ConnectionState::Ahead, DiskState::UpToDate, DiskState::Consistent);
        scene.say(Stream::Data, &anew(3));
        match equal {
            true => scene.say(Stream::Meta, &Packet::ResyncIsInSync(ack(3, 1))),
            false => scene.say(Stream::Data, &reply(3, 0xaa)),
        }
        assert_eq!(scene.bits(), [3]);
        scene.say(Stream::Data, &Packet::SyncUuid(NEXT_NAME));
        scene.pass(Duration::from_millis(200));
        assert_eq!(scene.heard_all(asked_of).len(), 2, "it is asked for again");
    }
}

/// The UUID is sent before the source goes Ahead, and becomes durable after that. Covers the first resync and one after
/// an earlier Ahead.
#[test]
fn sync_uuid_overtaken_by_ahead_admits_writes_but_starts_no_resync() {
    for again in [false, true] {
        let mut scene = Scene::begin();
        if again {
            scene.shake_hands(&EQUAL);
            scene.say_state(ConnectionState::Ahead, DiskState::UpToDate, DiskState::Consistent);
            scene.say(Stream::Data, &anew(3));
        } else {
            scene.become_target(&[3]);
        }
        scene.holds_back = is_metadata_write;
        scene.say(Stream::Data, &Packet::SyncUuid(NAME));
        let data = Data {
            sector: BlockIndex(8).sector(),
            block_id: BlockId::from_u64(1),
            sequence: 1,
            flags: DataFlags::NONE,
            digest: Bytes::new(),
            payload: Bytes::from(vec![0xdd; 4096]),
        };
        scene.say(Stream::Data, &Packet::Data(data));
        scene.say_state(ConnectionState::Ahead, DiskState::UpToDate, DiskState::Consistent);
        assert_eq!(scene.block_on_disk(8), 0);
        scene.let_go();
        let state = scene.state();
        assert_eq!((state.conn, state.disk), (ConnectionState::Behind, DiskState::Inconsistent));
        assert_eq!(scene.block_on_disk(8), 0xdd);
        assert_eq!(scene.heard_all(asked_of).len(), 0);
        scene.say(Stream::Data, &Packet::SyncUuid(NEXT_NAME));
        assert_eq!((scene.state().conn, scene.heard_all(asked_of).len()), (ConnectionState::SyncTarget, 1));
    }
}

fn targeted_by_a_kernel(settings: Settings, blocks: &[u64]) -> Scene {
    let mut scene = Scene::begin_with(settings);
    scene.become_target(blocks);
    scene.machine.peers[PeerIndex(0)].link_mut().expect("it is up").set_features(Features(0xf));
    scene.say(Stream::Data, &Packet::SyncUuid(NAME));
    scene
}

/// Kernel DRBD does not announce a write to a block that it still has marked, and the target's ack then clears that
/// mark.
#[test]
fn blocks_with_unprocessed_acks_are_recopied_when_kernel_goes_ahead() {
    let mut scene = targeted_by_a_kernel(impatient(), &[3, 9]);
    scene.say(Stream::Data, &reply(3, 0xaa));
    assert_eq!((scene.heard_all(confirmed_of).len(), scene.bits()), (1, vec![9]));
    scene.say_state(ConnectionState::Ahead, DiskState::UpToDate, DiskState::Consistent);
    assert_eq!(scene.bits(), [3, 9]);
    scene.say(Stream::Data, &reply(9, 0xbb));
    assert_eq!((scene.heard_all(confirmed_of).len(), scene.bits()), (2, vec![3, 9]));
}

#[test]
fn blocks_with_processed_acks_are_not_recopied_when_kernel_goes_ahead() {
    for hears in [true, false] {
        let mut settings = impatient();
        settings.volumes[0].resync.rate_kib = 40;
        let mut scene = targeted_by_a_kernel(settings, &[3, 9, 14]);
        scene.say(Stream::Data, &reply(3, 0xaa));
        if hears {
            scene.say(Stream::Meta, &Packet::PingAck);
        }
        scene.pass(Duration::from_millis(100));
        assert_eq!(scene.heard_all(asked_of).len(), 2);
        scene.say(Stream::Data, &reply(9, 0xbb));
        scene.say_state(ConnectionState::Ahead, DiskState::UpToDate, DiskState::Consistent);
        assert_eq!(scene.bits(), if hears { vec![9, 14] } else { vec![3, 9, 14] });
    }
}

/// The source's history no longer shows that its bitmap is relative to a resync UUID.
#[test]
fn source_that_went_ahead_mid_resync_starts_a_generation_after_restart() {
    for restarts in [1, 2] {
        let mut scene = Scene::begin_with(impatient());
        scene.become_source(&[1, 2]);
        let name = scene.generations().bitmap[0];
        scene.write(8, 1);
        scene.write(9, 1);
        assert_eq!(scene.state().conn, ConnectionState::Ahead);
        let told = scene.generations();
        assert_eq!(told.bitmap[0], name);

        (0..restarts).for_each(|_| scene.lose_power());
        scene.promote();
        assert!(!scene.generations().current.same_as(told.current));
        assert_eq!(scene.generations().bitmap[0], name, "the bits count from where they did");

        let parted = scene.generations();
        scene.lose_power();
        scene.promote();
        let again = GenerationSet { current: parted.current, ..scene.generations() };
        assert_eq!(again, parted, "another one would push out of the history what the target has");
    }
}

#[test]
fn stale_state_packet_does_not_make_a_behind_peer_uptodate() {
    let mut scene = Scene::begin_with(impatient());
    scene.shake_hands(&EQUAL);
    scene.promote();
    scene.write(8, 1);
    scene.write(9, 1);
    assert_eq!(scene.state().conn, ConnectionState::Ahead);
    scene.order(Command::Detach { volume: 0, force: true });
    scene.say_state(ConnectionState::Connected, DiskState::UpToDate, DiskState::UpToDate);
    assert_eq!(scene.state().pdsk, DiskState::Outdated);
}

#[test]
fn late_resync_completion_does_not_make_a_behind_target_uptodate() {
    let mut scene = Scene::begin_with(impatient());
    scene.become_source(&[3]);
    scene.write(8, 1);
    scene.write(9, 1);
    assert_eq!((scene.state().conn, scene.state().pdsk), (ConnectionState::Ahead, DiskState::Inconsistent));
    scene.order(Command::Detach { volume: 0, force: true });
    scene.say_state(ConnectionState::Connected, DiskState::UpToDate, DiskState::UpToDate);
    assert_eq!(scene.state().pdsk, DiskState::Outdated);
}

/// The target has never sent a request, so it may still have the common generation.
#[test]
fn unacknowledged_resync_uuid_is_kept_after_a_new_generation() {
    let mut scene = serving();
    scene.command(Command::InvalidateRemote { volume: 0 });
    scene.say(Stream::Meta, &Packet::StateChangeReply(1));
    let name = scene.heard(sync_uuid_of);
    for block in [1, 3] {
        assert_eq!(scene.state().conn, ConnectionState::SyncSource);
        scene.write(block, 1);
        scene.write(block + 1, 1);
        assert_eq!(scene.state().conn, ConnectionState::Ahead);
        if block == 1 {
            scene.confirm(1);
            scene.pass(Duration::from_secs(1));
        }
    }
    scene.cut();
    let generations = scene.generations();
    assert!(generations.history[..2].iter().any(|id| id.same_as(COMMON)), "{generations:?}");
    assert!(generations.bitmap[0].same_as(name));
}

/// Writes to marked blocks are not announced, so the target would finish its resync without them.
#[test]
fn failed_flush_while_ahead_forces_a_new_handshake() {
    let mut settings = impatient();
    settings.volumes[0].on_io_error = crate::replica::settings::OnIoError::PassOn;
    let mut scene = Scene::begin_with(settings);
    scene.shake_hands(&EQUAL);
    scene.promote();
    scene.write(1, 1);
    scene.write(2, 1);
    assert_eq!(scene.state().conn, ConnectionState::Ahead);
    scene.holds_back = is_data_flush;
    scene.flush();
    scene.fail_held();
    assert!(scene.state().conn < ConnectionState::Connected && scene.bits().contains(&9));
}

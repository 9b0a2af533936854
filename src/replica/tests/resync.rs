//! Tests of resyncs that finish, abort and restart, with packets in awkward orders.

use super::*;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::wire::auth::DigestAlgorithm;
use crate::wire::packet::{BlockRequest, ReadReply};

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
        settings.peers[0].csums = DigestAlgorithm::from_name("crc32c");
        let mut scene = Scene::begin_with(settings);
        scene.become_target(&[3]);
        scene.say(Stream::Data, &Packet::SyncUuid(UUID));
        scene.holds_back = is_data_write;
        scene.say(Stream::Data, &reply(3, 1, 0xee));
        scene.cut();
        scene.shake_hands(&Theirs { bitmap: UUID, ..NEWER });
        scene.say_bits(&[3]);
        scene.say(Stream::Data, &Packet::SyncUuid(NEXT_UUID));
        scene.let_go();
        assert_eq!(scene.heard_all(asked_of), [Sector(24)], "the block is requested after the old write completes");

        scene.holds_back = is_data_flush;
        scene.say(Stream::Meta, &Packet::ResyncIsInSync(ack(3, 1)));
        assert_eq!(scene.bits(), [3]);
        if flushed {
            scene.let_go();
            assert_eq!(scene.bits(), Vec::<u64>::new());
        }
        // Let the periodic write-back save the bitmap.
        scene.pass(Duration::from_secs(3));
        scene.lose_power();
        let expected = if flushed { (0xee, vec![]) } else { (0, vec![3]) };
        assert_eq!((scene.block_on_disk(3), scene.bits()), expected);
    }
}

/// The target's final P_STATE and its last acknowledgement arrive on different streams. A ping sent earlier proves
/// nothing about them.
#[test]
fn source_waits_for_the_last_acks_of_a_finished_target() {
    for acknowledged in [true, false] {
        let mut scene = Scene::begin();
        scene.become_source(&[1, 2]);
        scene.pass(scene.settings.peers[0].ping_interval);
        assert_eq!(scene.heard_all(ping_of).len(), 1);
        [1, 2].into_iter().for_each(|block| scene.say(Stream::Data, &request(block)));
        scene.say(Stream::Meta, &Packet::ResyncWriteAck(ack(1, 1)));
        scene.say_state(ConnectionState::Connected, DiskState::UpToDate, DiskState::UpToDate);
        assert_eq!(scene.heard_all(ping_of).len(), 2);
        scene.say(Stream::Meta, &Packet::PingAck);
        let state = scene.state();
        assert_eq!((state.conn, state.pdsk), (ConnectionState::SyncSource, DiskState::Inconsistent));

        if acknowledged {
            scene.say(Stream::Meta, &Packet::ResyncWriteAck(ack(2, 1)));
            let state = scene.state();
            assert_eq!((state.conn, state.pdsk), (ConnectionState::Connected, DiskState::UpToDate));
            assert_eq!(scene.bits(), Vec::<u64>::new());
        } else {
            // No more acknowledgements come, so the target stopped early.
            scene.say(Stream::Meta, &Packet::PingAck);
            assert!(scene.state().conn < ConnectionState::Connected);
            assert_eq!(scene.bits(), [2]);
        }
    }
}

/// The target requests a block again because the first reply was older than a write to it.
#[test]
fn resync_succeeds_if_a_refused_block_is_accepted_later() {
    let mut scene = Scene::begin();
    scene.become_source(&[5]);
    scene.say(Stream::Data, &request(5));
    scene.say(Stream::Meta, &Packet::NegAck(ack(5, 1)));
    scene.say(Stream::Data, &request(5));
    scene.say(Stream::Meta, &Packet::ResyncWriteAck(ack(5, 1)));
    scene.say_state(ConnectionState::Connected, DiskState::UpToDate, DiskState::UpToDate);
    assert_eq!((scene.state().conn, scene.state().pdsk), (ConnectionState::Connected, DiskState::UpToDate));
    assert!(scene.generations().bitmap[0].is_none(), "both have the same generation");
}

#[test]
fn adjusted_resync_rate_is_sent_to_the_peer_and_applied_at_once() {
    let mut scene = Scene::begin();
    let parameters = |rate_kib| SyncParam { resync_rate: rate_kib, ..SyncParam::default() };
    let adjust = |scene: &mut Scene, rate_kib| {
        scene.settings.volumes[0].resync.rate_kib = rate_kib;
        scene.said.clear();
        let (peers, volumes) = (scene.settings.peers.clone(), scene.settings.volumes.clone());
        scene.order(Command::Adjust { peers, volumes, handlers: BTreeMap::new(), suspend_without_data: false });
        scene.heard_all(parameters_of).iter().map(|it| it.resync_rate).collect::<Vec<_>>()
    };
    assert_eq!(adjust(&mut scene, 20_000), Vec::<u32>::new(), "no peer is connected");
    let blocks: Vec<u64> = (0..BLOCKS_PER_RANGE * 8).collect();
    scene.become_target(&blocks);
    assert_eq!(scene.heard(parameters_of).resync_rate, 20_000);
    scene.say(Stream::Data, &Packet::SyncParam(parameters(1280)));
    scene.say(Stream::Data, &Packet::SyncUuid(UUID));
    assert_eq!(
        scene.machine.resync_settings(VolumeIndex(0), PeerIndex(0)).rate_kib,
        1280,
        "the peer's settings are newer"
    );
    assert_eq!(scene.heard_all(asked_of).len(), 1, "a tenth of a second's worth");

    assert_eq!(adjust(&mut scene, 20_000), Vec::<u32>::new(), "nothing has changed");
    assert_eq!(adjust(&mut scene, 40_000), [40_000]);
    scene.pass(Duration::from_millis(100));
    assert_eq!(scene.heard_all(asked_of).len(), 7, "all the rest");
}

#[test]
fn target_that_lost_its_disk_ignores_late_resync_packets() {
    for is_back in [false, true] {
        for merged in [false, true] {
            let mut scene = Scene::begin();
            scene.shake_hands(&NEWER);
            if merged {
                scene.say_bits(&[3]);
            }
            scene.order(Command::Detach { volume: 0, force: true });
            if is_back {
                scene.attach();
            }
            if merged {
                scene.say(Stream::Data, &Packet::SyncUuid(UUID));
            } else {
                scene.say_bits(&[3]);
            }
            assert_eq!(scene.state().conn, ConnectionState::Connected, "back: {is_back}, merged: {merged}");
        }
    }
}

/// Cancelling the first range moves the cursor back over the others, which are still outstanding.
#[test]
fn only_the_cancelled_range_is_requested_again() {
    let mut scene = Scene::begin();
    let blocks: Vec<u64> = (0..3 * BLOCKS_PER_RANGE).collect();
    scene.become_target(&blocks);
    scene.say(Stream::Data, &Packet::SyncUuid(UUID));
    let requested: Vec<Sector> = (0..3).map(|range| Sector(range * SECTORS_PER_RANGE)).collect();
    assert_eq!(scene.heard_all(asked_of), requested);

    scene.say(Stream::Meta, &Packet::ResyncCancel(ack(0, BLOCKS_PER_RANGE)));
    scene.pass(Duration::from_secs(1));
    assert_eq!(scene.heard_all(asked_of)[3..], [Sector(0)]);
    for range in 0..3 {
        scene.say(Stream::Data, &reply(range * BLOCKS_PER_RANGE, BLOCKS_PER_RANGE, 0xee));
    }
    assert_eq!(scene.state().conn, ConnectionState::SyncTarget);
    assert_eq!(scene.bits(), Vec::<u64>::new());
}

/// The target loses its disk during a resync, and reattaches it before its last acknowledgement arrives.
#[test]
fn source_restarts_a_resync_only_after_old_acks_are_drained() {
    let mut scene = Scene::begin();
    scene.become_source(&[5]);
    scene.say(Stream::Data, &request(5));
    let uuid = scene.heard(sync_uuid_of);
    scene.say_state(ConnectionState::Connected, DiskState::Diskless, DiskState::UpToDate);
    scene.say_uuids(&Theirs { current: uuid, ..EQUAL });
    scene.say_state(ConnectionState::Connected, DiskState::Negotiating, DiskState::UpToDate);
    assert_eq!(scene.state().conn, ConnectionState::WfBitMapS);
    scene.said.clear();
    scene.say_bits(&[]);
    scene.say(Stream::Meta, &Packet::ResyncWriteAck(ack(5, 1)));
    assert_eq!((scene.heard_all(ping_of).len(), scene.heard_all(sync_uuid_of).len()), (1, 0));

    scene.say(Stream::Meta, &Packet::PingAck);
    assert_eq!((scene.state().conn, scene.bits()), (ConnectionState::SyncSource, vec![5]));
    assert_eq!(scene.heard_all(sync_uuid_of).len(), 1);
}

/// The local disk is lost during a resync, and reattached before the last reply arrives.
#[test]
fn target_requests_again_only_after_old_replies_are_drained() {
    let mut scene = Scene::begin();
    scene.become_target(&[3]);
    scene.say(Stream::Data, &Packet::SyncUuid(UUID));
    assert_eq!(scene.heard_all(asked_of).len(), 1);
    scene.order(Command::Detach { volume: 0, force: true });
    scene.attach();
    scene.say_uuids(&Theirs { bitmap: UUID, ..NEWER });
    scene.say_state(ConnectionState::Connected, DiskState::UpToDate, DiskState::Negotiating);
    assert_eq!(scene.state().conn, ConnectionState::WfBitMapT);
    scene.said.clear();
    scene.say_bits(&[3]);
    scene.say(Stream::Data, &Packet::SyncUuid(NEXT_UUID));
    scene.say(Stream::Data, &reply(3, 1, 0xaa));
    scene.pass(Duration::from_secs(1));
    assert_eq!(scene.state().conn, ConnectionState::SyncTarget);
    assert_eq!((scene.heard_all(ping_of).len(), scene.heard_all(asked_of).len()), (1, 0));
    assert_eq!(scene.block_on_disk(3), 0, "the reply to an aborted request is dropped");

    scene.say(Stream::Meta, &Packet::PingAck);
    assert_eq!(scene.heard_all(asked_of).len(), 1);
    scene.say(Stream::Data, &reply(3, 1, 0xee));
    assert_eq!((scene.block_on_disk(3), scene.bits()), (0xee, vec![]));
}

/// The target sees application writes and paces itself, but only the source sees application reads.
#[test]
fn source_throttles_the_resync_while_applications_read() {
    let served =
        |scene: &Scene| scene.heard_all(|packet| matches!(packet, Packet::ResyncDataReply(_)).then_some(())).len();
    for (min_rate_kib, reads, at_once) in [(250, true, 1), (250, false, 6), (0, true, 6), (4_000_000, true, 6)] {
        let mut settings = settings();
        settings.volumes[0].resync.min_rate_kib = min_rate_kib;
        let mut scene = Scene::begin_with(settings);
        scene.become_source(&(0..400).collect::<Vec<u64>>());
        for block in 0..390 {
            scene.say(Stream::Data, &request(block));
            scene.say(Stream::Meta, &Packet::ResyncWriteAck(ack(block, 1)));
        }
        scene.pass(Duration::from_secs(1));
        if reads {
            scene.read(500, 9);
        }
        scene.said.clear();
        // The first request of a tick passes.
        (390..396).for_each(|block| scene.say(Stream::Data, &request(block)));
        let case = (min_rate_kib, reads);
        assert_eq!(served(&scene), at_once, "{case:?}");
        if at_once == 1 {
            scene.read(500, 9);
        }
        scene.pass(Duration::from_millis(100));
        // One more request passes per tick. Then the reads stop, and the rest follows.
        assert_eq!(served(&scene), at_once.max(2), "{case:?}");
        scene.pass(Duration::from_millis(100));
        assert_eq!(served(&scene), 6, "{case:?}");
    }
}

/// A crashed Primary is source for what it may have written, and is promoted while the resync UUID is being written. At
/// the end, the target adopts the last generation that it received.
#[test]
fn new_generation_is_sent_to_the_target_before_the_sync_uuid() {
    let mut scene = Scene::begin();
    scene.shake_hands(&EQUAL);
    scene.promote();
    scene.write(3, 1);
    scene.lose_power();
    scene.shake_hands(&EQUAL);
    assert_eq!(scene.state().conn, ConnectionState::WfBitMapS);
    scene.say_state(ConnectionState::WfBitMapT, DiskState::Outdated, DiskState::UpToDate);
    scene.holds_back = |operation| matches!(operation, DiskOperation::Write { area: Area::Metadata, fua: true, .. });
    scene.say_bits(&[]);
    assert_eq!(scene.heard_all(sync_uuid_of), []);
    scene.said.clear();
    scene.command(Command::Primary { force: false });
    scene.say(Stream::Meta, &Packet::StateChangeReply(1));
    scene.let_go();
    let current = scene.generations().current;
    assert_ne!(current.masked(), COMMON.masked());
    let first = |kind: &dyn Fn(&Packet) -> bool| scene.said.iter().position(kind).expect("the packet was sent");
    let sent = first(&|packet| matches!(packet, Packet::Uuids(uuids) if uuids.current.same_as(current)));
    assert!(sent < first(&|packet| sync_uuid_of(packet).is_some()), "{:?}", scene.said);
}

/// The source's agreement and its new generation arrive on different streams.
#[test]
fn target_with_a_pending_detach_does_not_finish_its_resync() {
    for (detaches, expected) in [(false, DiskState::UpToDate), (true, DiskState::Inconsistent)] {
        let mut scene = Scene::begin();
        scene.become_target(&[3]);
        scene.say(Stream::Data, &Packet::SyncUuid(UUID));
        scene.say(Stream::Data, &reply(3, 1, 0xee));
        if detaches {
            scene.command(Command::Detach { volume: 0, force: false });
        }
        scene.say(Stream::Meta, &Packet::PingAck);
        assert_eq!(scene.state().disk, expected);
    }
}

/// The write may have failed on the source's disk before this resync.
#[test]
fn block_with_a_pending_peer_write_is_not_compared_by_checksum() {
    let mut sender = Scene::begin();
    sender.shake_hands(&EQUAL);
    sender.promote();
    sender.write(3, 1);
    let mut settings = settings();
    settings.peers[0].csums = crate::wire::auth::DigestAlgorithm::from_name("crc32c");
    let mut scene = Scene::begin_with(settings);
    scene.shake_hands(&NEWER);
    scene.say_bits(&[3, 9]);
    scene.holds_back = is_data_write;
    scene.say(Stream::Data, &Packet::Data(sender.heard(data_of)));
    scene.say(Stream::Data, &Packet::SyncUuid(GenerationId(0x3000)));
    let compared = scene.heard_all(|packet| match packet {
        Packet::ChecksumResyncRequest { request, .. } => Some(request.sector),
        _ => None,
    });
    assert_eq!(compared, [BlockIndex(9).sector()]);
}

#[test]
fn target_resumed_during_its_promotion_sends_requests() {
    let mut scene = Scene::begin();
    scene.become_target(&[3]);
    scene.order(Command::PauseSync { volume: 0 });
    scene.say(Stream::Data, &Packet::SyncUuid(UUID));
    scene.holds_back = |operation| matches!(operation, DiskOperation::Write { .. });
    scene.command(Command::Primary { force: false });
    scene.say(Stream::Meta, &Packet::StateChangeReply(1));
    scene.order(Command::ResumeSync { volume: 0 });
    scene.let_go();
    scene.pass(Duration::from_millis(100));
    assert_eq!(scene.heard_all(asked_of), [BlockIndex(3).sector()]);
}

#[test]
fn full_resync_gets_one_sync_uuid_despite_other_peer_requests() {
    let mut scene = Scene::begin();
    scene.shake_hands(&EQUAL);
    scene.holds_back = |operation| matches!(operation, DiskOperation::Write { fua: true, .. });
    scene.command(Command::InvalidateRemote { volume: 0 });
    scene.say(Stream::Meta, &Packet::StateChangeReply(1));
    let uuid = scene.generations().bitmap[0];
    scene.ask_for_promotion();
    let [mask, value] = [31, ConnectionState::StartingSyncT.number()].map(|conn| StateWord::default().with_conn(conn));
    scene.say(Stream::Data, &Packet::StateChangeRequest(crate::wire::packet::StateChange { mask, value }));
    scene.let_go();
    assert_eq!(scene.heard_all(sync_uuid_of), [uuid]);
}

#[test]
fn full_resync_that_the_target_did_not_record_restarts_on_reconnect() {
    let mut scene = Scene::begin();
    scene.shake_hands(&EQUAL);
    scene.command(Command::InvalidateRemote { volume: 0 });
    scene.say(Stream::Meta, &Packet::StateChangeReply(1));
    scene.cut();
    scene.lose_power();
    scene.shake_hands(&EQUAL);
    assert_eq!(scene.state().conn, ConnectionState::WfBitMapS);
}

#[test]
fn write_after_source_disk_loss_waits_for_the_finished_targets_generation() {
    let mut scene = Scene::begin();
    scene.become_source(&[3]);
    let current = scene.generations().current;
    scene.order(Command::Detach { volume: 0, force: true });
    scene.say_state(ConnectionState::Connected, DiskState::UpToDate, DiskState::UpToDate);
    let write = scene.write(5, 1);
    scene.acknowledge();
    assert_eq!(scene.replies.get(&write), None);
    scene.say_uuids(&Theirs { bitmap: current, ..NEWER });
    assert_eq!(scene.replies.get(&write), Some(&true));
}

#[test]
fn source_state_that_overtakes_the_invalidate_reply_counts_as_agreement() {
    let mut scene = Scene::begin();
    scene.shake_hands(&EQUAL);
    let id = scene.command(Command::Invalidate { volume: 0 });
    scene.say_state(ConnectionState::StartingSyncS, DiskState::UpToDate, DiskState::Consistent);
    assert_eq!((scene.answers.get(&id), scene.state().conn), (Some(&true), ConnectionState::WfSyncUuid));
}

#[test]
fn target_lost_before_it_got_the_sync_uuid_costs_only_one_generation() {
    let mut scene = Scene::begin();
    scene.shake_hands(&EQUAL);
    scene.promote();
    scene.command(Command::InvalidateRemote { volume: 0 });
    scene.say(Stream::Meta, &Packet::StateChangeReply(1));
    let uuid = scene.heard(sync_uuid_of);
    scene.cut();
    let GenerationSet { bitmap, history, .. } = scene.generations();
    assert_eq!([bitmap[0], history[0]].map(GenerationId::masked), [COMMON, uuid].map(GenerationId::masked));
}

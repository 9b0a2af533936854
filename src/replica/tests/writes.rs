//! Tests of application writes, and of events that happen while they are in flight.

use super::*;
use crate::replica::index::{PeerIndex, VolumeIndex};

/// A copy of the disk taken after the reply may read these blocks before they are written.
#[test]
fn clear_bitmap_keeps_the_bits_of_writes_in_flight() {
    let mut scene = Scene::begin();
    scene.promote();
    scene.write(3, 1);
    scene.holds_back = is_data_write;
    scene.write(5, 2);
    assert_eq!(scene.bits(), [3, 5, 6]);
    scene.order(Command::NewCurrentUuid { volume: 0, clear_bitmap: true });
    assert_eq!(scene.bits(), [5, 6]);
    scene.let_go();
    assert_eq!(scene.bits(), [5, 6]);
}

#[test]
fn a_block_that_the_target_has_in_sync_stays_marked_until_it_is_written_here() {
    let mut scene = Scene::begin();
    scene.become_source(&[5]);
    assert_eq!(scene.state().conn, ConnectionState::SyncSource);
    scene.holds_back = is_data_write;
    let id = scene.write(5, 1);
    let block_id = scene.heard(data_of).block_id;
    scene.say(Stream::Meta, &Packet::ResyncWriteAck(BlockAck { block_id, ..ack(5, 1) }));
    assert_eq!(scene.bits(), [5]);
    scene.let_go();
    assert_eq!((scene.replies.get(&id), scene.bits()), (Some(&true), vec![]));
}

/// The second write waits for the first, and was split while no peer was connected.
#[test]
fn queued_write_is_not_sent_to_a_peer_with_a_smaller_request_limit() {
    let mut scene = Scene::begin();
    scene.promote();
    scene.holds_back = is_data_write;
    let writes = [scene.write(0, 256), scene.write(0, 256)];
    scene.shake_hands(&Theirs { request_bytes_max: 128 << 10, ..EQUAL });
    scene.say_bits(&[]);
    assert_eq!(scene.state().conn, ConnectionState::SyncSource);

    scene.let_go();
    assert_eq!(scene.heard_all(data_of).len(), 0);
    assert!(scene.state().conn < ConnectionState::Connected);
    assert_eq!(writes.map(|id| scene.replies.get(&id).copied()), [Some(true); 2]);
    assert_eq!(scene.bits(), (0..256).collect::<Vec<_>>());
}

/// The local disk fails a write that the peer has, and the peer is lost before it starts its own generation.
#[test]
fn disk_that_failed_an_acknowledged_write_cannot_reattach_without_peer() {
    let mut scene = Scene::begin();
    scene.shake_hands(&EQUAL);
    scene.promote();
    scene.holds_back = is_data_write;
    let write = scene.write(5, 1);
    scene.fail_held();
    scene.acknowledge();
    scene.pass(Duration::from_secs(11));
    assert_eq!(scene.replies.get(&write), Some(&true), "not waited for for ever");
    scene.cut();
    let facts = scene.device();
    let id = scene.command(Command::Attach { volume: 0, facts });
    assert_eq!(scene.answers.get(&id), Some(&false), "applications have seen what it lacks");
}

/// A resumed write may need an activity log record, and no further event would start it.
#[test]
fn suspended_write_starts_on_resume_io() {
    let mut scene = Scene::begin();
    scene.promote();
    scene.order(Command::SuspendIo);
    let write = scene.write(700, 1);
    assert_eq!(scene.replies.get(&write), None);
    scene.order(Command::ResumeIo);
    assert_eq!(scene.replies.get(&write), Some(&true));
}

/// The peer's disk fails before it can record that it is invalidated.
#[test]
fn write_refused_before_a_full_resync_is_acked_under_a_new_generation() {
    let mut scene = Scene::begin();
    scene.shake_hands(&EQUAL);
    scene.promote();
    let write = scene.write(5, 1);
    scene.holds_back = |operation| matches!(operation, DiskOperation::Write { area: Area::Metadata, .. });
    scene.command(Command::InvalidateRemote { volume: 0 });
    scene.say(Stream::Meta, &Packet::StateChangeReply(1));
    let block_id = scene.heard(data_of).block_id;
    scene.say(Stream::Meta, &Packet::NegAck(BlockAck { block_id, ..ack(5, 1) }));
    assert_eq!(scene.replies.get(&write), None);
    scene.let_go();
    assert_eq!((scene.replies.get(&write), scene.generations().current.same_as(COMMON)), (Some(&true), false));
}

/// The returning peer has started no generation for the write, so the local disk would pass for the newer one.
#[test]
fn write_confirmed_by_a_lost_peer_is_resent_if_it_fails_locally() {
    let mut scene = Scene::begin();
    scene.shake_hands(&EQUAL);
    scene.promote();
    scene.holds_back = is_data_write;
    let write = scene.write(5, 1);
    scene.holds_back = |_| false;
    scene.write(9, 1);
    scene.heard_all(data_of).iter().for_each(|data| scene.acknowledge_one(data));
    scene.confirm(2);
    scene.cut();
    let failing = scene.held_back.pop().expect("the write");
    scene.holds_back = is_data_write;
    scene.write(7, 1);
    scene.fail_held();
    scene.shake_hands(&Theirs { current: scene.generations().current, ..EQUAL });
    scene.held_back.push(failing);
    scene.fail_held();
    assert_eq!((scene.replies.get(&write), scene.heard_all(data_of).len()), (None, 1));
}

#[test]
fn detach_with_an_unconfirmed_write_sets_crashed_primary() {
    let mut scene = Scene::begin();
    scene.shake_hands(&EQUAL);
    scene.promote();
    scene.holds_back = is_data_write;
    scene.write(5, 1);
    scene.command(Command::Detach { volume: 0, force: false });
    scene.say(Stream::Meta, &Packet::StateChangeReply(1));
    scene.cut();
    scene.let_go();
    scene.lose_power();
    scene.shake_hands(&EQUAL);
    assert_eq!((scene.state().conn, scene.bits()), (ConnectionState::WfBitMapS, vec![5]));
}

/// If the peer refused the request, both disks would claim to be UpToDate.
#[test]
fn write_error_during_invalidate_remote_detaches_the_disk() {
    let mut settings = settings();
    settings.volumes[0].on_io_error = crate::replica::settings::OnIoError::PassOn;
    let mut scene = Scene::begin_with(settings);
    scene.shake_hands(&EQUAL);
    scene.promote();
    scene.holds_back = is_data_write;
    scene.write(5, 1);
    scene.command(Command::InvalidateRemote { volume: 0 });
    scene.fail_held();
    assert_eq!(scene.state().disk, DiskState::Diskless);
}

/// The negative ack comes on the other stream, possibly after the next bitmap has been sent.
#[test]
fn writes_in_flight_to_a_failed_peer_disk_are_marked_at_once() {
    let mut scene = Scene::begin();
    scene.shake_hands(&EQUAL);
    scene.promote();
    scene.write(5, 1);
    scene.say_state(ConnectionState::Connected, DiskState::Failed, DiskState::UpToDate);
    assert_eq!(scene.bits(), [5]);
}

#[test]
fn attaching_peer_gets_the_state_before_the_waiting_writes() {
    let mut scene = Scene::begin_with(Settings { suspend_without_data: true, ..settings() });
    scene.shake_hands(&EQUAL);
    scene.promote();
    scene.lose_disk();
    scene.write(5, 1);
    scene.say_state(ConnectionState::Connected, DiskState::Diskless, DiskState::Diskless);
    let block_id = scene.heard(data_of).block_id;
    scene.say(Stream::Meta, &Packet::NegAck(BlockAck { block_id, ..ack(5, 1) }));
    scene.said.clear();
    scene.say_uuids(&NEWER);
    scene.say_state(ConnectionState::Connected, DiskState::Negotiating, DiskState::Diskless);
    let is_word = scene.heard_all(|it| matches!(it, Packet::State(_) | Packet::Data(_)).then(|| data_of(it).is_none()));
    assert_eq!(is_word[..2], [true, false]);
}

/// A P_DATA packet from the peer that writes one block.
pub(super) fn their_write(block: u64) -> Packet {
    Packet::Data(Data {
        sector: BlockIndex(block).sector(),
        block_id: BlockId::from_u64(block),
        sequence: 1,
        flags: crate::wire::packet::DataFlags::SEND_WRITE_ACK,
        digest: Bytes::new(),
        payload: Bytes::from(vec![0xdd; 4096]),
    })
}

#[test]
fn a_peer_that_attaches_is_not_compared_before_its_writes_are_on_our_disk() {
    let mut scene = Scene::begin();
    scene.shake_hands(&EQUAL);
    let word = StateWord::default().with_role(Role::Primary.number()).with_conn(ConnectionState::Connected.number());
    scene.say(Stream::Data, &Packet::State(word.with_disk(DiskState::Diskless.number())));
    scene.holds_back = is_data_write;
    scene.say(Stream::Data, &their_write(5));
    assert_eq!(scene.held_back.len(), 1);
    scene.said.clear();
    scene.say_uuids(&EQUAL);
    scene.say(Stream::Data, &Packet::State(word.with_disk(DiskState::Negotiating.number())));
    assert_eq!((scene.said.len(), scene.state().conn), (0, ConnectionState::Connected));
    scene.let_go();
    assert_eq!((scene.state().conn, scene.bits()), (ConnectionState::WfBitMapS, vec![5]));
}

/// The activity log is replayed only if the superblock has PRIMARY_IND.
#[test]
fn diskless_peer_write_to_a_negotiating_disk_is_marked_after_a_crash() {
    let mut scene = Scene::begin();
    scene.shake_hands(&EQUAL);
    let word = StateWord::default().with_role(Role::Primary.number()).with_conn(ConnectionState::Connected.number());
    scene.order(Command::Detach { volume: 0, force: true });
    scene.say(Stream::Data, &Packet::State(word.with_disk(DiskState::Diskless.number())));
    scene.attach();
    scene.say(Stream::Data, &their_write(5));
    assert_eq!((scene.state().disk, scene.block_on_disk(5)), (DiskState::Negotiating, 0xdd));
    scene.lose_power();
    assert!(scene.bits().contains(&5));
}

/// The write waits for another volume's epoch. Both volumes share the scene's one disk, and their metadata is not
/// separated.
#[test]
fn write_for_the_previous_disk_is_refused_before_the_attach_finishes() {
    let say_of_second = |scene: &mut Scene, packet: &Packet| {
        let mut bytes = BytesMut::new();
        let payload = packet.encode(VERSION, scene.features(), VolumeNumber(1), &mut bytes);
        bytes.extend_from_slice(payload.as_deref().unwrap_or_default());
        scene.event(Event::Received { socket: scene.link[0], bytes: bytes.freeze() });
    };
    let mut settings = settings();
    let second = VolumeSettings { number: VolumeNumber(1), ..settings.volumes[0].clone() };
    settings.volumes.push(second);
    let mut scene = Scene::begin_with(settings);
    scene.order(Command::Attach { volume: 1, facts: scene.device() });
    scene.shake_hands(&EQUAL);
    // For the second volume, the peer echoes this node's first packets.
    let kinds: [fn(&Packet) -> bool; 3] =
        [|it| matches!(it, Packet::Sizes(_)), |it| matches!(it, Packet::Uuids(_)), |it| matches!(it, Packet::State(_))];
    for kind in kinds {
        let packet = scene.said.iter().find(|it| kind(it)).expect("it was said").clone();
        say_of_second(&mut scene, &packet);
    }
    assert_eq!(scene.machine.view(VolumeIndex(1), PeerIndex(0)).conn, ConnectionState::Connected);

    scene.order(Command::Detach { volume: 0, force: true });
    scene.holds_back = is_data_write;
    say_of_second(&mut scene, &their_write(9));
    scene.say(Stream::Data, &Packet::Barrier(BarrierId([1; 4])));
    scene.say(Stream::Data, &their_write(5));
    scene.said.clear();
    let id = scene.command(Command::Attach { volume: 0, facts: scene.device() });
    assert_eq!((scene.answers.get(&id), scene.state().disk), (None, DiskState::Attaching));
    scene.let_go();
    assert_eq!((scene.answers.get(&id), scene.block_on_disk(5)), (Some(&true), 0));
    let is_refusal = scene
        .heard_all(|it| matches!(it, Packet::NegAck(_) | Packet::Uuids(_)).then_some(matches!(it, Packet::NegAck(_))));
    assert_eq!(is_refusal, [true, false]);
}

#[test]
fn a_log_that_is_torn_while_it_is_emptied_marks_nothing() {
    let mut scene = Scene::begin();
    scene.promote();
    scene.write(5, 1);
    scene.view.clone_from(&scene.stable);
    scene.machine = Resource::new(scene.settings.clone());
    let is_log = |it: &DiskOperation| matches!(it, DiskOperation::Write { payload, .. } if payload.len() == 32 << 10);
    scene.holds_back = is_log;
    scene.command(Command::Attach { volume: 0, facts: scene.device() });
    let [(_, DiskOperation::Write { offset, .. })] = scene.held_back[..] else { panic!("the log is being emptied") };
    scene.stable[offset as usize..][..32 << 10].fill(0x5a);
    // One extent covers this whole disk. Clearing its bits shows whether they are set again.
    scene.stable[offset as usize - 4096..][..4096].fill(0);
    scene.lose_power();
    assert!(scene.bits().is_empty());
}

/// Otherwise `discard-zero-changes` would discard a write that failed on the Primary's disk.
#[test]
fn primary_disk_loss_makes_a_bit_durable_before_the_new_generation() {
    for (has_written, operations) in [(false, 9), (true, 0), (true, 1), (true, 2), (true, 9)] {
        let mut settings = settings();
        settings.peers[0].after_split_brain[0] = AfterSplitBrain::DiscardZeroChanges;
        let mut scene = Scene::begin_with(settings);
        scene.shake_hands(&EQUAL);
        scene.ask_for_promotion();
        if has_written {
            scene.receive_write(3);
        }
        (scene.forgets_metadata, scene.operations_left) = (true, Some(operations));
        let theirs = View { role: Role::Primary, peer: Role::Secondary, disk: DiskState::Failed, ..scene.state() };
        scene.say(Stream::Data, &Packet::State(theirs.word()));
        scene.lose_power();
        let has_parted = !scene.generations().current.same_as(COMMON);
        assert_eq!((has_parted, scene.bits() == [3]), (operations >= 2, has_written && operations >= 2));
    }
}

#[test]
fn replicated_writes_share_a_barrier_until_barrier_delay_or_a_flush() {
    for is_flushed in [false, true] {
        let mut settings = settings();
        settings.peers[0].barrier_delay = Duration::from_millis(10);
        let mut scene = Scene::begin_with(settings);
        scene.shake_hands(&EQUAL);
        scene.promote();
        for block in 0..3 {
            scene.write(block, 1);
            scene.acknowledge();
            scene.pass(Duration::from_millis(3));
        }
        assert_eq!(scene.heard_all(barrier_of), []);
        if is_flushed {
            _ = scene.flush()
        } else {
            scene.pass(Duration::from_millis(1))
        }
        scene.confirm(3);
        assert_eq!(scene.state().conn, ConnectionState::Connected);
    }
}

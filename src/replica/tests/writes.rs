//! Tests of application writes, and of events that happen while they are in flight.

use super::*;
use crate::index::{PeerIndex, VolumeIndex};

/// A copy of the disk taken after the reply may read these blocks before they are written.
#[test]
fn clear_bitmap_keeps_the_bits_of_writes_in_flight() {
    let mut fixture = Fixture::new();
    fixture.promote();
    fixture.write(3, 1);
    fixture.hold_filter = is_data_write;
    fixture.write(5, 2);
    assert_eq!(fixture.bits(), [3, 5, 6]);
    fixture.run_command(Command::NewCurrentUuid { volume: 0, clear_bitmap: true });
    assert_eq!(fixture.bits(), [5, 6]);
    fixture.release_disk_operations();
    assert_eq!(fixture.bits(), [5, 6]);
}

#[test]
fn a_block_that_the_target_has_in_sync_stays_marked_until_it_is_written_here() {
    let mut fixture = Fixture::new();
    fixture.become_source(&[5]);
    assert_eq!(fixture.state().conn, ConnectionState::SyncSource);
    fixture.hold_filter = is_data_write;
    let id = fixture.write(5, 1);
    let block_id = fixture.last_sent(data_of).block_id;
    fixture.peer_sends(Stream::Meta, &Packet::ResyncWriteAck(BlockAck { block_id, ..ack(5, 1) }));
    assert_eq!(fixture.bits(), [5]);
    fixture.release_disk_operations();
    assert_eq!((fixture.replies.get(&id), fixture.bits()), (Some(&true), vec![]));
}

/// The second write waits for the first, and was split while no peer was connected.
#[test]
fn queued_write_is_not_sent_to_a_peer_with_a_smaller_request_limit() {
    let mut fixture = Fixture::new();
    fixture.promote();
    fixture.hold_filter = is_data_write;
    let writes = [fixture.write(0, 256), fixture.write(0, 256)];
    fixture.complete_handshake(&PeerHandshake { request_bytes_max: 128 << 10, ..EQUAL });
    fixture.peer_sends_bitmap(&[]);
    assert_eq!(fixture.state().conn, ConnectionState::SyncSource);

    fixture.release_disk_operations();
    assert_eq!(fixture.all_sent(data_of).len(), 0);
    assert!(fixture.state().conn < ConnectionState::Connected);
    assert_eq!(writes.map(|id| fixture.replies.get(&id).copied()), [Some(true); 2]);
    assert_eq!(fixture.bits(), (0..256).collect::<Vec<_>>());
}

/// The local disk fails a write that the peer has, and the peer is lost before it starts its own generation.
#[test]
fn disk_that_failed_an_acknowledged_write_cannot_reattach_without_peer() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.hold_filter = is_data_write;
    let write = fixture.write(5, 1);
    fixture.fail_held();
    fixture.acknowledge();
    fixture.advance_time(Duration::from_secs(11));
    assert_eq!(fixture.replies.get(&write), Some(&true), "not waited for for ever");
    fixture.close_from_peer();
    let facts = fixture.device();
    let id = fixture.command(Command::Attach { volume: 0, facts });
    assert_eq!(fixture.command_results.get(&id), Some(&false), "applications have seen what it lacks");
}

/// A resumed write may need an activity log record, and no further event would start it.
#[test]
fn suspended_write_starts_on_resume_io() {
    let mut fixture = Fixture::new();
    fixture.promote();
    fixture.run_command(Command::SuspendIo);
    let write = fixture.write(700, 1);
    assert_eq!(fixture.replies.get(&write), None);
    fixture.run_command(Command::ResumeIo);
    assert_eq!(fixture.replies.get(&write), Some(&true));
}

/// The peer's disk fails before it can record that it is invalidated.
#[test]
fn write_refused_before_a_full_resync_is_acked_under_a_new_generation() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    let write = fixture.write(5, 1);
    fixture.hold_filter = |operation| matches!(operation, DiskOperation::Write { area: Area::Metadata, .. });
    fixture.command(Command::InvalidateRemote { volume: 0 });
    fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
    let block_id = fixture.last_sent(data_of).block_id;
    fixture.peer_sends(Stream::Meta, &Packet::NegAck(BlockAck { block_id, ..ack(5, 1) }));
    assert_eq!(fixture.replies.get(&write), None);
    fixture.release_disk_operations();
    assert_eq!((fixture.replies.get(&write), fixture.generations().current.same_as(COMMON)), (Some(&true), false));
}

/// The returning peer has started no generation for the write, so the local disk would pass for the newer one.
#[test]
fn write_confirmed_by_a_lost_peer_is_resent_if_it_fails_locally() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.hold_filter = is_data_write;
    let write = fixture.write(5, 1);
    fixture.hold_filter = |_| false;
    fixture.write(9, 1);
    fixture.all_sent(data_of).iter().for_each(|data| fixture.acknowledge_one(data));
    fixture.confirm(2);
    fixture.close_from_peer();
    let failing = fixture.held_operations.pop().expect("the write");
    fixture.hold_filter = is_data_write;
    fixture.write(7, 1);
    fixture.fail_held();
    fixture.complete_handshake(&PeerHandshake { current: fixture.generations().current, ..EQUAL });
    fixture.held_operations.push(failing);
    fixture.fail_held();
    assert_eq!((fixture.replies.get(&write), fixture.all_sent(data_of).len()), (None, 1));
}

#[test]
fn detach_with_an_unconfirmed_write_sets_crashed_primary() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.hold_filter = is_data_write;
    fixture.write(5, 1);
    fixture.command(Command::Detach { volume: 0, force: false });
    fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
    fixture.close_from_peer();
    fixture.release_disk_operations();
    fixture.lose_power();
    fixture.complete_handshake(&EQUAL);
    assert_eq!((fixture.state().conn, fixture.bits()), (ConnectionState::WfBitMapS, vec![5]));
}

/// If the peer refused the request, both disks would claim to be UpToDate.
#[test]
fn write_error_during_invalidate_remote_detaches_the_disk() {
    let mut settings = settings();
    settings.volumes[0].on_io_error = crate::settings::OnIoError::PassOn;
    let mut fixture = Fixture::with_settings(settings);
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.hold_filter = is_data_write;
    fixture.write(5, 1);
    fixture.command(Command::InvalidateRemote { volume: 0 });
    fixture.fail_held();
    assert_eq!(fixture.state().disk, DiskState::Diskless);
}

/// The negative ack comes on the other stream, possibly after the next bitmap has been sent.
#[test]
fn writes_in_flight_to_a_failed_peer_disk_are_marked_at_once() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.write(5, 1);
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::Failed, DiskState::UpToDate);
    assert_eq!(fixture.bits(), [5]);
}

#[test]
fn attaching_peer_gets_the_state_before_the_waiting_writes() {
    let mut fixture = Fixture::with_settings(Settings { suspend_without_data: true, ..settings() });
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.lose_disk();
    fixture.write(5, 1);
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::Diskless, DiskState::Diskless);
    let block_id = fixture.last_sent(data_of).block_id;
    fixture.peer_sends(Stream::Meta, &Packet::NegAck(BlockAck { block_id, ..ack(5, 1) }));
    fixture.sent.clear();
    fixture.peer_sends_uuids(&NEWER);
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::Negotiating, DiskState::Diskless);
    let is_state =
        fixture.all_sent(|it| matches!(it, Packet::State(_) | Packet::Data(_)).then(|| data_of(it).is_none()));
    assert_eq!(is_state[..2], [true, false]);
}

/// A P_DATA packet from the peer that writes one block.
pub(super) fn peer_write(block: u64) -> Packet {
    Packet::Data(Data {
        sector: BlockIndex(block).sector(),
        block_id: BlockId::from_u64(block),
        sequence: 1,
        flags: shimai_wire::packet::DataFlags::SEND_WRITE_ACK,
        digest: Bytes::new(),
        payload: Bytes::from(vec![0xdd; 4096]),
    })
}

#[test]
fn a_peer_that_attaches_is_not_compared_before_its_writes_are_on_our_disk() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    let word = StateWord::default().with_role(Role::Primary.number()).with_conn(ConnectionState::Connected.number());
    fixture.peer_sends(Stream::Data, &Packet::State(word.with_disk(DiskState::Diskless.number())));
    fixture.hold_filter = is_data_write;
    fixture.peer_sends(Stream::Data, &peer_write(5));
    assert_eq!(fixture.held_operations.len(), 1);
    fixture.sent.clear();
    fixture.peer_sends_uuids(&EQUAL);
    fixture.peer_sends(Stream::Data, &Packet::State(word.with_disk(DiskState::Negotiating.number())));
    assert_eq!((fixture.sent.len(), fixture.state().conn), (0, ConnectionState::Connected));
    fixture.release_disk_operations();
    assert_eq!((fixture.state().conn, fixture.bits()), (ConnectionState::WfBitMapS, vec![5]));
}

/// The activity log is replayed only if the superblock has PRIMARY_IND.
#[test]
fn diskless_peer_write_to_a_negotiating_disk_is_marked_after_a_crash() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    let word = StateWord::default().with_role(Role::Primary.number()).with_conn(ConnectionState::Connected.number());
    fixture.run_command(Command::Detach { volume: 0, force: true });
    fixture.peer_sends(Stream::Data, &Packet::State(word.with_disk(DiskState::Diskless.number())));
    fixture.attach();
    fixture.peer_sends(Stream::Data, &peer_write(5));
    assert_eq!((fixture.state().disk, fixture.block_on_disk(5)), (DiskState::Negotiating, 0xdd));
    fixture.lose_power();
    assert!(fixture.bits().contains(&5));
}

/// The write waits for another volume's epoch. Both volumes share the fixture's one disk, and their metadata is not
/// separated.
#[test]
fn write_for_the_previous_disk_is_refused_before_the_attach_finishes() {
    let peer_sends_for_second_volume = |fixture: &mut Fixture, packet: &Packet| {
        let mut bytes = BytesMut::new();
        let payload = packet.encode(VERSION, fixture.features(), VolumeNumber(1), &mut bytes);
        bytes.extend_from_slice(payload.as_deref().unwrap_or_default());
        fixture.event(Event::Received { socket: fixture.link[0], bytes: bytes.freeze() });
    };
    let mut settings = settings();
    let second = VolumeSettings { number: VolumeNumber(1), ..settings.volumes[0].clone() };
    settings.volumes.push(second);
    let mut fixture = Fixture::with_settings(settings);
    fixture.run_command(Command::Attach { volume: 1, facts: fixture.device() });
    fixture.complete_handshake(&EQUAL);
    // For the second volume, the peer echoes this node's first packets.
    let kinds: [fn(&Packet) -> bool; 3] =
        [|it| matches!(it, Packet::Sizes(_)), |it| matches!(it, Packet::Uuids(_)), |it| matches!(it, Packet::State(_))];
    for kind in kinds {
        let packet = fixture.sent.iter().find(|it| kind(it)).expect("it was said").clone();
        peer_sends_for_second_volume(&mut fixture, &packet);
    }
    assert_eq!(fixture.resource.view(VolumeIndex(1), PeerIndex(0)).conn, ConnectionState::Connected);

    fixture.run_command(Command::Detach { volume: 0, force: true });
    fixture.hold_filter = is_data_write;
    peer_sends_for_second_volume(&mut fixture, &peer_write(9));
    fixture.peer_sends(Stream::Data, &Packet::Barrier(BarrierId([1; 4])));
    fixture.peer_sends(Stream::Data, &peer_write(5));
    fixture.sent.clear();
    let id = fixture.command(Command::Attach { volume: 0, facts: fixture.device() });
    assert_eq!((fixture.command_results.get(&id), fixture.state().disk), (None, DiskState::Attaching));
    fixture.release_disk_operations();
    assert_eq!((fixture.command_results.get(&id), fixture.block_on_disk(5)), (Some(&true), 0));
    let is_refusal = fixture
        .all_sent(|it| matches!(it, Packet::NegAck(_) | Packet::Uuids(_)).then_some(matches!(it, Packet::NegAck(_))));
    assert_eq!(is_refusal, [true, false]);
}

#[test]
fn a_log_that_is_torn_while_it_is_emptied_marks_nothing() {
    let mut fixture = Fixture::new();
    fixture.promote();
    fixture.write(5, 1);
    fixture.view.clone_from(&fixture.stable);
    fixture.resource = Resource::new(fixture.settings.clone());
    let is_log = |it: &DiskOperation| matches!(it, DiskOperation::Write { payload, .. } if payload.len() == 32 << 10);
    fixture.hold_filter = is_log;
    fixture.command(Command::Attach { volume: 0, facts: fixture.device() });
    let [(_, DiskOperation::Write { offset, .. })] = fixture.held_operations[..] else {
        panic!("the log is being emptied")
    };
    fixture.stable[offset as usize..][..32 << 10].fill(0x5a);
    // One extent covers this whole disk. Clearing its bits shows whether they are set again.
    fixture.stable[offset as usize - 4096..][..4096].fill(0);
    fixture.lose_power();
    assert!(fixture.bits().is_empty());
}

/// Otherwise `discard-zero-changes` would discard a write that failed on the Primary's disk.
#[test]
fn primary_disk_loss_makes_a_bit_durable_before_the_new_generation() {
    for (has_written, operations) in [(false, 9), (true, 0), (true, 1), (true, 2), (true, 9)] {
        let mut settings = settings();
        settings.peers[0].after_split_brain[0] = AfterSplitBrain::DiscardZeroChanges;
        let mut fixture = Fixture::with_settings(settings);
        fixture.complete_handshake(&EQUAL);
        fixture.peer_requests_promotion();
        if has_written {
            fixture.receive_write(3);
        }
        (fixture.forgets_metadata, fixture.operations_left) = (true, Some(operations));
        let theirs = View { role: Role::Primary, peer: Role::Secondary, disk: DiskState::Failed, ..fixture.state() };
        fixture.peer_sends(Stream::Data, &Packet::State(theirs.word()));
        fixture.lose_power();
        let has_new_generation = !fixture.generations().current.same_as(COMMON);
        assert_eq!((has_new_generation, fixture.bits() == [3]), (operations >= 2, has_written && operations >= 2));
    }
}

#[test]
fn replicated_writes_share_a_barrier_until_barrier_delay_or_a_flush() {
    for is_flushed in [false, true] {
        let mut settings = settings();
        settings.peers[0].barrier_delay = Duration::from_millis(10);
        let mut fixture = Fixture::with_settings(settings);
        fixture.complete_handshake(&EQUAL);
        fixture.promote();
        for block in 0..3 {
            fixture.write(block, 1);
            fixture.acknowledge();
            fixture.advance_time(Duration::from_millis(3));
        }
        assert_eq!(fixture.all_sent(barrier_of), []);
        if is_flushed {
            _ = fixture.flush()
        } else {
            fixture.advance_time(Duration::from_millis(1))
        }
        fixture.confirm(3);
        assert_eq!(fixture.state().conn, ConnectionState::Connected);
    }
}

#[test]
fn write_that_has_waited_for_the_disk_continues_without_another_event() {
    let mut fixture = Fixture::with_settings(Settings { suspend_without_data: true, ..settings() });
    fixture.promote();
    fixture.hold_filter = is_data_write;
    let id = fixture.write(5, 1);
    fixture.fail_held();
    assert_eq!((fixture.state().disk, fixture.replies.get(&id)), (DiskState::Diskless, None));
    fixture.attach();
    assert_eq!(fixture.replies.get(&id), Some(&true));
}

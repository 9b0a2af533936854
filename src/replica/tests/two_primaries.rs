//! Tests of two Primaries that write the same sectors, from the deciding node's side and from the other.

use shimai_wire::packet::{DataFlags, Trim};

use super::*;
use crate::index::{PeerIndex, VolumeIndex};
use crate::settings::OnIoError;

/// The node's reply to a peer write, with the write's block ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriteReply {
    Written(u64),
    Superseded(u64),
    Retry(u64),
    Failed(u64),
}

fn write_reply_of(packet: &Packet) -> Option<WriteReply> {
    Some(match packet {
        Packet::WriteAck(ack) => WriteReply::Written(ack.block_id.to_u64()),
        Packet::Superseded(ack) => WriteReply::Superseded(ack.block_id.to_u64()),
        Packet::RetryWrite(ack) => WriteReply::Retry(ack.block_id.to_u64()),
        Packet::NegAck(ack) => WriteReply::Failed(ack.block_id.to_u64()),
        _ => return None,
    })
}

fn confirmed_of(packet: &Packet) -> Option<u32> {
    if let Packet::BarrierAck { writes, .. } = packet { Some(*writes) } else { None }
}

fn settings_for_two() -> Settings {
    let mut settings = settings();
    settings.peers[0].allow_two_primaries = true;
    settings
}

/// Two connected Primaries. `flag` is true if the node under test has the conflict flag.
fn two_primaries(flag: bool) -> Fixture {
    let mut fixture = Fixture::with_settings(settings_for_two());
    fixture.complete_handshake(&EQUAL);
    fixture.resource.peers[PeerIndex(0)].link_mut().expect("it is up").set_resolves_conflicts(flag);
    fixture.promote();
    promote_peer(&mut fixture);
    assert_eq!(fixture.last_sent(reply_of), 1, "a second Primary is allowed");
    assert_eq!((fixture.state().role, fixture.state().peer), (Role::Primary, Role::Primary));
    fixture.sent.clear();
    fixture
}

fn reply_of(packet: &Packet) -> Option<i32> {
    if let Packet::StateChangeReply(code) = packet { Some(*code) } else { None }
}

/// A write from the peer, filled with the byte `id`.
fn write_from_peer(sequence: u32, id: u64, start: Sector, bytes: usize) -> Packet {
    Packet::Data(Data {
        sector: start,
        block_id: BlockId::from_u64(id),
        sequence,
        flags: DataFlags::SEND_WRITE_ACK,
        digest: Bytes::new(),
        payload: Bytes::from(vec![id as u8; bytes]),
    })
}

fn block(number: u64) -> Sector {
    BlockIndex(number).sector()
}

/// The peer's acknowledgement of the node's last write.
fn ack_of_last_write(fixture: &Fixture, sequence: u32) -> BlockAck {
    let data = fixture.last_sent(data_of);
    BlockAck { sector: data.sector, block_id: data.block_id, bytes: data.payload.len() as u32, sequence }
}

#[test]
fn a_second_primary_is_refused_where_it_is_not_allowed_everywhere() {
    for (allow, protocol, version) in [
        (false, shimai_wire::packet::ReplicationProtocol::C, 101),
        (true, shimai_wire::packet::ReplicationProtocol::B, 101),
        (true, shimai_wire::packet::ReplicationProtocol::C, 99),
    ] {
        let mut fixture = Fixture::with_settings(settings_for_two());
        fixture.complete_handshake(&EQUAL);
        fixture.resource.peers[PeerIndex(0)].settings.allow_two_primaries = allow;
        fixture.resource.peers[PeerIndex(0)].settings.protocol = protocol;
        fixture.resource.peers[PeerIndex(0)].link_mut().expect("it is up").set_version(version);
        assert!(!fixture.resource.constraints(VolumeIndex(0)).allow_two_primaries, "{allow} {protocol:?} {version}");
    }
}

#[test]
fn covered_peer_write_is_superseded_once_the_local_write_is_done() {
    let mut fixture = two_primaries(true);
    fixture.hold_filter = is_data_write;
    let id = fixture.write(4, 2);
    fixture.peer_sends(Stream::Data, &write_from_peer(1, 77, block(5), 4096));
    assert_eq!(fixture.all_sent(write_reply_of), [], "ours is not on the disk yet");
    fixture.release_disk_operations();
    assert_eq!(fixture.all_sent(write_reply_of), [WriteReply::Superseded(77)]);
    fixture.peer_sends(Stream::Data, &write_from_peer(2, 78, block(9), 4096));
    fixture.peer_sends(Stream::Data, &Packet::Barrier(BarrierId([1, 0, 0, 0])));
    assert_eq!(fixture.all_sent(confirmed_of), [0; 0], "the peer may still count it");
    fixture.peer_sends(Stream::Meta, &Packet::WriteAck(ack_of_last_write(&fixture, 3)));
    assert_eq!(fixture.all_sent(confirmed_of), [1], "one of the two");
    assert_eq!(fixture.replies.get(&id), Some(&true));
    assert_eq!((fixture.block_on_disk(5), fixture.block_on_disk(9)), (id as u8, 78));
}

#[test]
fn partly_overlapping_peer_write_gets_retry_write() {
    for (start, bytes) in [(Sector(40 - 1), 4096), (Sector(40 + 1), 4096), (Sector(24), 16384)] {
        let mut fixture = two_primaries(true);
        fixture.write(5, 1);
        fixture.peer_sends(Stream::Data, &write_from_peer(1, 77, start, bytes));
        assert_eq!(fixture.all_sent(write_reply_of), [WriteReply::Retry(77)]);
        fixture.peer_sends(Stream::Data, &Packet::Barrier(BarrierId([1, 0, 0, 0])));
        fixture.peer_sends(Stream::Meta, &Packet::WriteAck(ack_of_last_write(&fixture, 2)));
        assert_eq!(fixture.all_sent(confirmed_of), [0; 0], "an epoch of nothing is not confirmed");
        fixture.peer_sends(Stream::Data, &write_from_peer(3, 78, start, bytes));
        assert_eq!(fixture.all_sent(write_reply_of), [WriteReply::Retry(77), WriteReply::Written(78)]);
        fixture.peer_sends(Stream::Data, &Packet::Barrier(BarrierId([2, 0, 0, 0])));
        assert_eq!(fixture.all_sent(confirmed_of), [1]);
    }
}

/// The peer's flush does not wait for a superseded write's epoch, so the covering write must be durable first.
#[test]
fn covering_write_is_durable_before_superseded_is_sent() {
    let mut fixture = two_primaries(true);
    fixture.hold_filter = is_data_flush;
    let id = fixture.write(5, 1);
    fixture.peer_sends(Stream::Data, &write_from_peer(1, 77, block(5), 4096));
    assert_eq!(fixture.all_sent(write_reply_of), []);
    fixture.release_disk_operations();
    assert_eq!(fixture.all_sent(write_reply_of), [WriteReply::Superseded(77)]);
    assert_eq!(fixture.stable[5 * 4096], id as u8);
}

/// As above, but the connection is lost before the flush completes.
#[test]
fn a_loss_while_the_covering_write_is_flushed_leaves_nothing_behind() {
    let mut fixture = two_primaries(true);
    fixture.hold_filter = is_data_flush;
    fixture.write(5, 1);
    fixture.peer_sends(Stream::Data, &write_from_peer(1, 77, block(5), 4096));
    fixture.event(Event::Closed { socket: fixture.link[0], reason: "cut".into() });
    assert!(!fixture.is_drained());
    fixture.release_disk_operations();
    assert!(fixture.is_drained() && fixture.all_sent(write_reply_of).is_empty());
}

#[test]
fn write_zeroes_conflicts_like_a_data_write() {
    let mut fixture = two_primaries(true);
    fixture.write(5, 1);
    let flags = DataFlags::SEND_WRITE_ACK.with(DataFlags::ZEROES);
    let trim = Trim { sector: block(5), block_id: BlockId::from_u64(77), sequence: 1, flags, bytes: 8192 };
    fixture.peer_sends(Stream::Data, &Packet::Zeroes(trim));
    assert_eq!(fixture.all_sent(write_reply_of), [WriteReply::Retry(77)]);
}

/// The peer had the local write when it sent its own, so there is no conflict, although its ack arrives later.
#[test]
fn a_write_waits_for_the_acknowledgement_that_was_sent_before_it() {
    let mut fixture = two_primaries(true);
    let id = fixture.write(5, 1);
    let own = ack_of_last_write(&fixture, 1);
    fixture.peer_sends(Stream::Data, &write_from_peer(2, 77, block(5), 4096));
    fixture.peer_sends(Stream::Data, &write_from_peer(3, 78, block(5), 4096));
    assert_eq!(fixture.all_sent(write_reply_of), []);
    fixture.peer_sends(Stream::Meta, &Packet::WriteAck(own));
    assert_eq!(fixture.all_sent(write_reply_of), [WriteReply::Written(77), WriteReply::Written(78)]);
    assert_eq!((fixture.replies.get(&id), fixture.block_on_disk(5)), (Some(&true), 78));
}

#[test]
fn an_acknowledgement_that_never_comes_ends_the_connection() {
    let mut fixture = two_primaries(true);
    fixture.peer_sends(Stream::Data, &write_from_peer(2, 77, block(5), 4096));
    fixture.advance_time(Duration::from_secs(999));
    assert_eq!(fixture.state().conn, ConnectionState::Connected);
    fixture.advance_time(Duration::from_secs(2));
    assert!(fixture.state().conn < ConnectionState::Connected);
}

#[test]
fn unsubmitted_local_write_lets_a_peer_write_pass() {
    for flag in [true, false] {
        let mut fixture = two_primaries(flag);
        fixture.hold_filter = is_data_write;
        fixture.peer_sends(Stream::Data, &write_from_peer(1, 77, block(5), 4096));
        let id = fixture.write(5, 1);
        fixture.peer_sends(Stream::Data, &write_from_peer(2, 78, block(5), 4096));
        fixture.release_disk_operations();
        assert_eq!(fixture.all_sent(write_reply_of), [WriteReply::Written(77), WriteReply::Written(78)]);
        assert_eq!(fixture.block_on_disk(5), id as u8, "flag {flag}: ours came last");
        fixture.peer_sends(Stream::Meta, &Packet::WriteAck(ack_of_last_write(&fixture, 3)));
        assert_eq!(fixture.replies.get(&id), Some(&true));
    }
}

/// On the node without the flag, the peer's write waits for the peer's decision on the local one.
#[test]
fn peer_write_overwrites_a_superseded_local_write() {
    let mut fixture = two_primaries(false);
    let id = fixture.write(5, 1);
    fixture.peer_sends(Stream::Data, &write_from_peer(1, 77, block(4), 8192));
    assert_eq!((fixture.block_on_disk(5), fixture.all_sent(write_reply_of)), (id as u8, vec![]));
    fixture.peer_sends(Stream::Meta, &Packet::Superseded(ack_of_last_write(&fixture, 2)));
    assert_eq!(fixture.replies.get(&id), Some(&true));
    assert_eq!((fixture.block_on_disk(5), fixture.all_sent(write_reply_of)), (77, vec![WriteReply::Written(77)]));
    assert_eq!(fixture.all_sent(barrier_of).len(), 1, "its epoch is closed, although nothing is left in it");
    fixture.sent.clear();
    let next = fixture.write(9, 1);
    fixture.peer_sends(Stream::Meta, &Packet::WriteAck(ack_of_last_write(&fixture, 4)));
    assert_eq!(fixture.replies.get(&next), Some(&true));
    let barrier = fixture.last_sent(barrier_of);
    fixture.peer_sends(Stream::Meta, &Packet::BarrierAck { barrier, writes: 1 });
    assert_eq!(fixture.state().conn, ConnectionState::Connected, "both count the same");
}

/// RetryWrite may overtake the peer write that the retry must follow.
#[test]
fn local_write_is_retried_after_the_peers_in_either_arrival_order() {
    for state_first in [true, false] {
        let mut fixture = two_primaries(false);
        let id = fixture.write(5, 1);
        let retry = Packet::RetryWrite(ack_of_last_write(&fixture, 2));
        let write = write_from_peer(1, 77, Sector(41), 4096);
        if state_first {
            fixture.peer_sends(Stream::Meta, &retry);
            assert_eq!(fixture.all_sent(data_of).len(), 1, "not before theirs is there");
            fixture.peer_sends(Stream::Data, &write);
        } else {
            fixture.peer_sends(Stream::Data, &write);
            fixture.peer_sends(Stream::Meta, &retry);
        }
        assert_eq!(fixture.all_sent(write_reply_of), [WriteReply::Written(77)]);
        assert_eq!(fixture.all_sent(data_of).len(), 2, "{state_first}: ours is sent once more");
        assert_eq!(fixture.replies.get(&id), None);
        fixture.peer_sends(Stream::Meta, &Packet::WriteAck(ack_of_last_write(&fixture, 3)));
        assert_eq!(fixture.replies.get(&id), Some(&true));
        assert_eq!(fixture.view[41 * 512], id as u8);
        assert_eq!(fixture.view[48 * 512], 77);
        assert_eq!(fixture.bits(), [0; 0]);
    }
}

/// The write that was to be retried is only on the local disk.
#[test]
fn disconnect_before_a_retry_marks_the_write_out_of_sync() {
    for arrived in [true, false] {
        let mut fixture = two_primaries(false);
        let id = fixture.write(5, 1);
        if arrived {
            fixture.hold_filter = is_data_write;
            fixture.peer_sends(Stream::Data, &write_from_peer(1, 77, Sector(41), 4096));
        }
        fixture.peer_sends(Stream::Meta, &Packet::RetryWrite(ack_of_last_write(&fixture, 2)));
        fixture.event(Event::Closed { socket: fixture.link[0], reason: "cut".into() });
        fixture.release_disk_operations();
        assert_eq!(fixture.replies.get(&id), Some(&true), "{arrived}");
        assert_eq!((fixture.bits(), fixture.block_on_disk(5)), (vec![5], id as u8), "{arrived}");
    }
}

/// The same after a power loss: the activity log covers the write.
#[test]
fn crash_before_a_retry_marks_the_write_out_of_sync() {
    let mut fixture = two_primaries(false);
    fixture.write(5, 1);
    fixture.hold_filter = is_data_write;
    fixture.peer_sends(Stream::Data, &write_from_peer(1, 77, Sector(41), 4096));
    fixture.peer_sends(Stream::Meta, &Packet::RetryWrite(ack_of_last_write(&fixture, 2)));
    fixture.lose_power();
    assert!(fixture.bits().contains(&5));
}

#[test]
fn a_loss_before_the_verdict_leaves_nothing_behind() {
    let mut fixture = two_primaries(true);
    fixture.hold_filter = is_data_write;
    let id = fixture.write(5, 1);
    fixture.peer_sends(Stream::Data, &write_from_peer(1, 77, block(5), 4096));
    fixture.event(Event::Closed { socket: fixture.link[0], reason: "cut".into() });
    fixture.release_disk_operations();
    assert_eq!((fixture.replies.get(&id), fixture.block_on_disk(5)), (Some(&true), id as u8));
    assert_eq!(fixture.bits(), [5]);
    assert!(fixture.is_drained(), "a new connection may begin");
}

/// The peer acknowledges the local write before it completes locally. A later peer write simply waits for it.
#[test]
fn write_acknowledged_by_the_peer_causes_no_conflict() {
    let mut fixture = two_primaries(true);
    fixture.hold_filter = is_data_write;
    let id = fixture.write(5, 1);
    fixture.peer_sends(Stream::Meta, &Packet::WriteAck(ack_of_last_write(&fixture, 1)));
    fixture.peer_sends(Stream::Data, &write_from_peer(2, 77, block(5), 4096));
    assert_eq!(fixture.all_sent(write_reply_of), []);
    fixture.release_disk_operations();
    assert_eq!(fixture.all_sent(write_reply_of), [WriteReply::Written(77)]);
    assert_eq!((fixture.replies.get(&id), fixture.block_on_disk(5)), (Some(&true), 77));
}

/// The resync source writes the requested block too, and so does an application on the target.
#[test]
fn resync_reply_and_two_writers_do_not_deadlock() {
    let mut fixture = Fixture::with_settings(settings_for_two());
    fixture.become_target(&[5]);
    fixture.peer_sends(Stream::Data, &Packet::SyncUuid(GenerationId(0x3000)));
    fixture.promote();
    promote_peer(&mut fixture);
    fixture.sent.retain(|packet| requested_sector_of(packet).is_some());
    assert_eq!(fixture.all_sent(requested_sector_of), [block(5)]);
    let id = fixture.write(5, 1);
    fixture.peer_sends(Stream::Data, &write_from_peer(1, 77, block(5), 4096));
    let reply = shimai_wire::packet::ReadReply {
        sector: block(5),
        block_id: BlockId::RESYNC,
        digest: Bytes::new(),
        payload: Bytes::from(vec![88; 4096]),
    };
    fixture.peer_sends(Stream::Data, &Packet::ResyncDataReply(reply));
    assert_eq!(fixture.all_sent(write_reply_of), [WriteReply::Written(77)]);
    fixture.peer_sends(Stream::Meta, &Packet::WriteAck(ack_of_last_write(&fixture, 2)));
    assert_eq!((fixture.replies.get(&id), fixture.block_on_disk(5)), (Some(&true), id as u8));
}

fn promote_peer(fixture: &mut Fixture) {
    let value = StateWord::default().with_role(Role::Primary.number());
    let change = shimai_wire::packet::StateChange { mask: StateWord::default().with_role(3), value };
    fixture.peer_sends(Stream::Data, &Packet::StateChangeRequest(change));
}

#[test]
fn second_promotion_does_not_wait_for_the_peers_writes() {
    let mut fixture = Fixture::with_settings(settings_for_two());
    fixture.complete_handshake(&EQUAL);
    promote_peer(&mut fixture);
    fixture.hold_filter = is_data_write;
    fixture.peer_sends(Stream::Data, &write_from_peer(1, 77, block(5), 4096));
    fixture.promote();
    assert_eq!(fixture.state().role, Role::Primary);
}

/// Kernel DRBD still counts a write that it rejected, and never confirms that epoch, so later writes must go into
/// another.
#[test]
fn retry_write_closes_the_epoch() {
    let mut fixture = two_primaries(false);
    fixture.write(4, 2);
    let ack = ack_of_last_write(&fixture, 1);
    fixture.peer_sends(Stream::Data, &write_from_peer(2, 77, block(5), 4096));
    assert_eq!(fixture.all_sent(barrier_of).len(), 0, "nobody has seen an answer");
    fixture.peer_sends(Stream::Meta, &Packet::RetryWrite(ack));
    let sent: Vec<&Packet> = fixture.sent.iter().collect();
    let place = |is: fn(&Packet) -> bool| sent.iter().rposition(|packet| is(packet));
    let last_barrier = place(|packet| matches!(packet, Packet::Barrier(_)));
    let last_write = place(|packet| matches!(packet, Packet::Data(_)));
    assert!(last_barrier.is_some() && last_barrier < last_write, "{last_barrier:?}, then {last_write:?}");
}

/// Sequence numbers are tracked from the first packet on, not from when the option is set.
#[test]
fn enabling_two_primaries_online_holds_back_no_write() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.resource.peers[PeerIndex(0)].link_mut().expect("it is up").set_resolves_conflicts(true);
    promote_peer(&mut fixture);
    (1..4).for_each(|sequence| fixture.peer_sends(Stream::Data, &write_from_peer(sequence, 70, block(3), 4096)));
    fixture.resource.peers[PeerIndex(0)].settings.allow_two_primaries = true;
    fixture.peer_sends(Stream::Data, &write_from_peer(4, 77, block(5), 4096));
    assert_eq!(fixture.all_sent(write_reply_of).last(), Some(&WriteReply::Written(77)));
}

/// The lost cache of the local disk also held a peer write, and a later flush would succeed without it.
#[test]
fn failed_local_flush_leaves_peer_writes_unconfirmed() {
    for policy in [OnIoError::Detach, OnIoError::PassOn] {
        let mut fixture = two_primaries(true);
        fixture.resource.volumes[VolumeIndex(0)].settings.on_io_error = policy;
        fixture.peer_sends(Stream::Data, &write_from_peer(1, 77, block(9), 4096));
        fixture.hold_filter = is_data_flush;
        fixture.flush();
        fixture.fail_held();
        assert!(fixture.state().conn < ConnectionState::Connected, "{policy:?}");
    }
}

#[test]
fn a_write_fails_with_its_disk_and_the_connection() {
    let mut fixture = two_primaries(true);
    fixture.peer_sends(Stream::Data, &write_from_peer(1, 77, block(9), 4096));
    fixture.hold_filter = is_data_write;
    let write = fixture.write(5, 1);
    fixture.fail_held();
    assert_eq!(fixture.replies.get(&write), None, "the other one will be back soon");
    fixture.advance_time(Duration::from_secs(10));
    assert_eq!(fixture.replies.get(&write), Some(&false), "neither copy can be reached");
}

/// The other Primary's newer writes must not be overwritten by older ones.
#[test]
fn brief_reconnect_does_not_enable_retransmission_to_a_former_primary() {
    let mut fixture = two_primaries(true);
    fixture.lose_disk();
    let write = fixture.write(5, 1);
    fixture.acknowledge();
    assert_eq!(fixture.replies.get(&write), Some(&true));
    fixture.close_from_peer();
    fixture.open_streams(&NEWER);
    fixture.close_from_peer();
    fixture.complete_handshake(&NEWER);
    assert!(fixture.all_sent(data_of).is_empty());
}

/// The first of two disks that fail at once ends the connection, so the second finds none.
#[test]
fn other_primarys_new_generation_is_accepted_after_several_disk_failures() {
    let mut fixture = two_primaries(true);
    fixture.run_command(Command::Detach { volume: 0, force: true });
    (0..2).for_each(|_| fixture.resource.force_reconnect(PeerIndex(0), "a disk has failed"));
    let theirs = Uuids {
        current: PEER_GENERATION,
        bitmap: COMMON,
        history: [GenerationId::NONE; 2],
        dirty_bits: 0,
        flags: UuidFlags::default(),
    };
    assert!(fixture.resource.connection.peer_continued_from(COMMON, &theirs));
    let of_a_source = Uuids { bitmap: GenerationId(0x3000), history: [COMMON, GenerationId::NONE], ..theirs };
    assert!(fixture.resource.connection.peer_continued_from(COMMON, &of_a_source));
    assert!(!fixture.resource.connection.peer_continued_from(GenerationId(0x4000), &of_a_source));
}

#[test]
fn read_waits_for_a_write_whose_retry_is_pending() {
    let mut fixture = two_primaries(false);
    fixture.write(4, 2);
    fixture.hold_filter = is_data_write;
    fixture.peer_sends(Stream::Data, &write_from_peer(1, 77, block(5), 8192));
    fixture.peer_sends(Stream::Meta, &Packet::RetryWrite(ack_of_last_write(&fixture, 2)));
    let read = fixture.read(4, 1);
    fixture.release_disk_operations();
    assert_eq!((fixture.replies.get(&read), fixture.resource.requests.reads_pending(VolumeIndex(0))), (None, 1));
    fixture.acknowledge();
    assert_eq!(fixture.replies.get(&read), Some(&true));
}

#[test]
fn restore_is_refused_while_the_peer_is_primary() {
    let mut fixture = two_primaries(true);
    let id = fixture.command(Command::MarkRestore { is_unfinished: true });
    assert!(fixture.refusals[&id].sentence.contains("only one Primary"));
    assert!(!fixture.resource.has_unfinished_restore());
}

#[test]
fn second_promotion_is_refused_while_a_restore_is_unfinished() {
    let mut fixture = Fixture::with_settings(settings_for_two());
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.run_command(Command::MarkRestore { is_unfinished: true });
    fixture.run_command(Command::Secondary);
    promote_peer(&mut fixture);
    let id = fixture.command(Command::Primary { force: false });
    // The node first checks that the other Primary is alive.
    fixture.peer_sends(Stream::Meta, &Packet::PingAck);
    assert!(fixture.refusals[&id].sentence.contains("only one Primary"));
    assert_eq!(fixture.state().role, Role::Secondary);
}

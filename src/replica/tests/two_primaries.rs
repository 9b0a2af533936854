//! Tests of two Primaries that write the same sectors, from the deciding node's side and from the other.

use super::*;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::replica::settings::OnIoError;
use crate::wire::packet::{DataFlags, Trim};

/// The node's reply to a peer write, with the write's block ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Word {
    Written(u64),
    Superseded(u64),
    Retry(u64),
    Failed(u64),
}

fn word_of(packet: &Packet) -> Option<Word> {
    Some(match packet {
        Packet::WriteAck(ack) => Word::Written(ack.block_id.to_u64()),
        Packet::Superseded(ack) => Word::Superseded(ack.block_id.to_u64()),
        Packet::RetryWrite(ack) => Word::Retry(ack.block_id.to_u64()),
        Packet::NegAck(ack) => Word::Failed(ack.block_id.to_u64()),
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
fn two_primaries(flag: bool) -> Scene {
    let mut scene = Scene::begin_with(settings_for_two());
    scene.shake_hands(&EQUAL);
    scene.machine.peers[PeerIndex(0)].link_mut().expect("it is up").set_resolves_conflicts(flag);
    scene.promote();
    promote_theirs(&mut scene);
    assert_eq!(scene.heard(reply_of), 1, "a second Primary is allowed");
    assert_eq!((scene.state().role, scene.state().peer), (Role::Primary, Role::Primary));
    scene.said.clear();
    scene
}

fn reply_of(packet: &Packet) -> Option<i32> {
    if let Packet::StateChangeReply(code) = packet { Some(*code) } else { None }
}

/// A write from the peer, filled with the byte `id`.
fn theirs(sequence: u32, id: u64, start: Sector, bytes: usize) -> Packet {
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
fn word_on(scene: &Scene, sequence: u32) -> BlockAck {
    let data = scene.heard(data_of);
    BlockAck { sector: data.sector, block_id: data.block_id, bytes: data.payload.len() as u32, sequence }
}

#[test]
fn a_second_primary_is_refused_where_it_is_not_allowed_everywhere() {
    for (allow, protocol, version) in [
        (false, crate::wire::packet::ReplicationProtocol::C, 101),
        (true, crate::wire::packet::ReplicationProtocol::B, 101),
        (true, crate::wire::packet::ReplicationProtocol::C, 99),
    ] {
        let mut scene = Scene::begin_with(settings_for_two());
        scene.shake_hands(&EQUAL);
        scene.machine.peers[PeerIndex(0)].settings.allow_two_primaries = allow;
        scene.machine.peers[PeerIndex(0)].settings.protocol = protocol;
        scene.machine.peers[PeerIndex(0)].link_mut().expect("it is up").set_version(version);
        assert!(!scene.machine.rules(VolumeIndex(0)).allow_two_primaries, "{allow} {protocol:?} {version}");
    }
}

#[test]
fn covered_peer_write_is_superseded_once_the_local_write_is_done() {
    let mut scene = two_primaries(true);
    scene.holds_back = is_data_write;
    let id = scene.write(4, 2);
    scene.say(Stream::Data, &theirs(1, 77, block(5), 4096));
    assert_eq!(scene.heard_all(word_of), [], "ours is not on the disk yet");
    scene.let_go();
    assert_eq!(scene.heard_all(word_of), [Word::Superseded(77)]);
    scene.say(Stream::Data, &theirs(2, 78, block(9), 4096));
    scene.say(Stream::Data, &Packet::Barrier(BarrierId([1, 0, 0, 0])));
    assert_eq!(scene.heard_all(confirmed_of), [0; 0], "the peer may still count it");
    scene.say(Stream::Meta, &Packet::WriteAck(word_on(&scene, 3)));
    assert_eq!(scene.heard_all(confirmed_of), [1], "one of the two");
    assert_eq!(scene.replies.get(&id), Some(&true));
    assert_eq!((scene.block_on_disk(5), scene.block_on_disk(9)), (id as u8, 78));
}

#[test]
fn partly_overlapping_peer_write_gets_retry_write() {
    for (start, bytes) in [(Sector(40 - 1), 4096), (Sector(40 + 1), 4096), (Sector(24), 16384)] {
        let mut scene = two_primaries(true);
        scene.write(5, 1);
        scene.say(Stream::Data, &theirs(1, 77, start, bytes));
        assert_eq!(scene.heard_all(word_of), [Word::Retry(77)]);
        scene.say(Stream::Data, &Packet::Barrier(BarrierId([1, 0, 0, 0])));
        scene.say(Stream::Meta, &Packet::WriteAck(word_on(&scene, 2)));
        assert_eq!(scene.heard_all(confirmed_of), [0; 0], "an epoch of nothing is not confirmed");
        scene.say(Stream::Data, &theirs(3, 78, start, bytes));
        assert_eq!(scene.heard_all(word_of), [Word::Retry(77), Word::Written(78)]);
        scene.say(Stream::Data, &Packet::Barrier(BarrierId([2, 0, 0, 0])));
        assert_eq!(scene.heard_all(confirmed_of), [1]);
    }
}

/// The peer's flush does not wait for a superseded write's epoch, so the covering write must be durable first.
#[test]
fn covering_write_is_durable_before_superseded_is_sent() {
    let mut scene = two_primaries(true);
    scene.holds_back = is_data_flush;
    let id = scene.write(5, 1);
    scene.say(Stream::Data, &theirs(1, 77, block(5), 4096));
    assert_eq!(scene.heard_all(word_of), []);
    scene.let_go();
    assert_eq!(scene.heard_all(word_of), [Word::Superseded(77)]);
    assert_eq!(scene.stable[5 * 4096], id as u8);
}

/// As above, but the connection is lost before the flush completes.
#[test]
fn a_loss_while_the_covering_write_is_flushed_leaves_nothing_behind() {
    let mut scene = two_primaries(true);
    scene.holds_back = is_data_flush;
    scene.write(5, 1);
    scene.say(Stream::Data, &theirs(1, 77, block(5), 4096));
    scene.event(Event::Closed { socket: scene.link[0], reason: "cut".into() });
    assert!(!scene.machine.is_drained(PeerIndex(0)));
    scene.let_go();
    assert!(scene.machine.is_drained(PeerIndex(0)) && scene.heard_all(word_of).is_empty());
}

#[test]
fn write_zeroes_conflicts_like_a_data_write() {
    let mut scene = two_primaries(true);
    scene.write(5, 1);
    let flags = DataFlags::SEND_WRITE_ACK.with(DataFlags::ZEROES);
    let trim = Trim { sector: block(5), block_id: BlockId::from_u64(77), sequence: 1, flags, bytes: 8192 };
    scene.say(Stream::Data, &Packet::Zeroes(trim));
    assert_eq!(scene.heard_all(word_of), [Word::Retry(77)]);
}

/// The peer had the local write when it sent its own, so there is no conflict, although its ack arrives later.
#[test]
fn a_write_waits_for_the_acknowledgement_that_was_sent_before_it() {
    let mut scene = two_primaries(true);
    let id = scene.write(5, 1);
    let own = word_on(&scene, 1);
    scene.say(Stream::Data, &theirs(2, 77, block(5), 4096));
    scene.say(Stream::Data, &theirs(3, 78, block(5), 4096));
    assert_eq!(scene.heard_all(word_of), []);
    scene.say(Stream::Meta, &Packet::WriteAck(own));
    assert_eq!(scene.heard_all(word_of), [Word::Written(77), Word::Written(78)]);
    assert_eq!((scene.replies.get(&id), scene.block_on_disk(5)), (Some(&true), 78));
}

#[test]
fn an_acknowledgement_that_never_comes_ends_the_connection() {
    let mut scene = two_primaries(true);
    scene.say(Stream::Data, &theirs(2, 77, block(5), 4096));
    scene.pass(Duration::from_secs(999));
    assert_eq!(scene.state().conn, ConnectionState::Connected);
    scene.pass(Duration::from_secs(2));
    assert!(scene.state().conn < ConnectionState::Connected);
}

#[test]
fn unsubmitted_local_write_lets_a_peer_write_pass() {
    for flag in [true, false] {
        let mut scene = two_primaries(flag);
        scene.holds_back = is_data_write;
        scene.say(Stream::Data, &theirs(1, 77, block(5), 4096));
        let id = scene.write(5, 1);
        scene.say(Stream::Data, &theirs(2, 78, block(5), 4096));
        scene.let_go();
        assert_eq!(scene.heard_all(word_of), [Word::Written(77), Word::Written(78)]);
        assert_eq!(scene.block_on_disk(5), id as u8, "flag {flag}: ours came last");
        scene.say(Stream::Meta, &Packet::WriteAck(word_on(&scene, 3)));
        assert_eq!(scene.replies.get(&id), Some(&true));
    }
}

/// On the node without the flag, the peer's write waits for the peer's decision on the local one.
#[test]
fn peer_write_overwrites_a_superseded_local_write() {
    let mut scene = two_primaries(false);
    let id = scene.write(5, 1);
    scene.say(Stream::Data, &theirs(1, 77, block(4), 8192));
    assert_eq!((scene.block_on_disk(5), scene.heard_all(word_of)), (id as u8, vec![]));
    scene.say(Stream::Meta, &Packet::Superseded(word_on(&scene, 2)));
    assert_eq!(scene.replies.get(&id), Some(&true));
    assert_eq!((scene.block_on_disk(5), scene.heard_all(word_of)), (77, vec![Word::Written(77)]));
    assert_eq!(scene.heard_all(barrier_of).len(), 1, "its epoch is closed, although nothing is left in it");
    scene.said.clear();
    let next = scene.write(9, 1);
    scene.say(Stream::Meta, &Packet::WriteAck(word_on(&scene, 4)));
    assert_eq!(scene.replies.get(&next), Some(&true));
    let barrier = scene.heard(barrier_of);
    scene.say(Stream::Meta, &Packet::BarrierAck { barrier, writes: 1 });
    assert_eq!(scene.state().conn, ConnectionState::Connected, "both count the same");
}

/// RetryWrite may overtake the peer write that the retry must follow.
#[test]
fn local_write_is_retried_after_the_peers_in_either_arrival_order() {
    for word_first in [true, false] {
        let mut scene = two_primaries(false);
        let id = scene.write(5, 1);
        let word = Packet::RetryWrite(word_on(&scene, 2));
        let write = theirs(1, 77, Sector(41), 4096);
        if word_first {
            scene.say(Stream::Meta, &word);
            assert_eq!(scene.heard_all(data_of).len(), 1, "not before theirs is there");
            scene.say(Stream::Data, &write);
        } else {
            scene.say(Stream::Data, &write);
            scene.say(Stream::Meta, &word);
        }
        assert_eq!(scene.heard_all(word_of), [Word::Written(77)]);
        assert_eq!(scene.heard_all(data_of).len(), 2, "{word_first}: ours is sent once more");
        assert_eq!(scene.replies.get(&id), None);
        scene.say(Stream::Meta, &Packet::WriteAck(word_on(&scene, 3)));
        assert_eq!(scene.replies.get(&id), Some(&true));
        assert_eq!(scene.view[41 * 512], id as u8);
        assert_eq!(scene.view[48 * 512], 77);
        assert_eq!(scene.bits(), [0; 0]);
    }
}

/// The write that was to be retried is only on the local disk.
#[test]
fn disconnect_before_a_retry_marks_the_write_out_of_sync() {
    for arrived in [true, false] {
        let mut scene = two_primaries(false);
        let id = scene.write(5, 1);
        if arrived {
            scene.holds_back = is_data_write;
            scene.say(Stream::Data, &theirs(1, 77, Sector(41), 4096));
        }
        scene.say(Stream::Meta, &Packet::RetryWrite(word_on(&scene, 2)));
        scene.event(Event::Closed { socket: scene.link[0], reason: "cut".into() });
        scene.let_go();
        assert_eq!(scene.replies.get(&id), Some(&true), "{arrived}");
        assert_eq!((scene.bits(), scene.block_on_disk(5)), (vec![5], id as u8), "{arrived}");
    }
}

/// The same after a power loss: the activity log covers the write.
#[test]
fn crash_before_a_retry_marks_the_write_out_of_sync() {
    let mut scene = two_primaries(false);
    scene.write(5, 1);
    scene.holds_back = is_data_write;
    scene.say(Stream::Data, &theirs(1, 77, Sector(41), 4096));
    scene.say(Stream::Meta, &Packet::RetryWrite(word_on(&scene, 2)));
    scene.lose_power();
    assert!(scene.bits().contains(&5));
}

#[test]
fn a_loss_before_the_verdict_leaves_nothing_behind() {
    let mut scene = two_primaries(true);
    scene.holds_back = is_data_write;
    let id = scene.write(5, 1);
    scene.say(Stream::Data, &theirs(1, 77, block(5), 4096));
    scene.event(Event::Closed { socket: scene.link[0], reason: "cut".into() });
    scene.let_go();
    assert_eq!((scene.replies.get(&id), scene.block_on_disk(5)), (Some(&true), id as u8));
    assert_eq!(scene.bits(), [5]);
    assert!(scene.machine.is_drained(PeerIndex(0)), "a new connection may begin");
}

/// The peer acknowledges the local write before it completes locally. A later peer write simply waits for it.
#[test]
fn write_acknowledged_by_the_peer_causes_no_conflict() {
    let mut scene = two_primaries(true);
    scene.holds_back = is_data_write;
    let id = scene.write(5, 1);
    scene.say(Stream::Meta, &Packet::WriteAck(word_on(&scene, 1)));
    scene.say(Stream::Data, &theirs(2, 77, block(5), 4096));
    assert_eq!(scene.heard_all(word_of), []);
    scene.let_go();
    assert_eq!(scene.heard_all(word_of), [Word::Written(77)]);
    assert_eq!((scene.replies.get(&id), scene.block_on_disk(5)), (Some(&true), 77));
}

/// The resync source writes the requested block too, and so does an application on the target.
#[test]
fn resync_reply_and_two_writers_do_not_deadlock() {
    let mut scene = Scene::begin_with(settings_for_two());
    scene.become_target(&[5]);
    scene.say(Stream::Data, &Packet::SyncUuid(GenerationId(0x3000)));
    scene.promote();
    promote_theirs(&mut scene);
    scene.said.retain(|packet| asked_of(packet).is_some());
    assert_eq!(scene.heard_all(asked_of), [block(5)]);
    let id = scene.write(5, 1);
    scene.say(Stream::Data, &theirs(1, 77, block(5), 4096));
    let reply = crate::wire::packet::ReadReply {
        sector: block(5),
        block_id: BlockId::RESYNC,
        digest: Bytes::new(),
        payload: Bytes::from(vec![88; 4096]),
    };
    scene.say(Stream::Data, &Packet::ResyncDataReply(reply));
    assert_eq!(scene.heard_all(word_of), [Word::Written(77)]);
    scene.say(Stream::Meta, &Packet::WriteAck(word_on(&scene, 2)));
    assert_eq!((scene.replies.get(&id), scene.block_on_disk(5)), (Some(&true), id as u8));
}

fn promote_theirs(scene: &mut Scene) {
    let value = StateWord::default().with_role(Role::Primary.number());
    let change = crate::wire::packet::StateChange { mask: StateWord::default().with_role(3), value };
    scene.say(Stream::Data, &Packet::StateChangeRequest(change));
}

#[test]
fn second_promotion_does_not_wait_for_the_peers_writes() {
    let mut scene = Scene::begin_with(settings_for_two());
    scene.shake_hands(&EQUAL);
    promote_theirs(&mut scene);
    scene.holds_back = is_data_write;
    scene.say(Stream::Data, &theirs(1, 77, block(5), 4096));
    scene.promote();
    assert_eq!(scene.state().role, Role::Primary);
}

/// Kernel DRBD still counts a write that it rejected, and never confirms that epoch, so later writes must go into
/// another.
#[test]
fn retry_write_closes_the_epoch() {
    let mut scene = two_primaries(false);
    scene.write(4, 2);
    let ack = word_on(&scene, 1);
    scene.say(Stream::Data, &theirs(2, 77, block(5), 4096));
    assert_eq!(scene.heard_all(barrier_of).len(), 0, "nobody has seen an answer");
    scene.say(Stream::Meta, &Packet::RetryWrite(ack));
    let said: Vec<&Packet> = scene.said.iter().collect();
    let place = |is: fn(&Packet) -> bool| said.iter().rposition(|packet| is(packet));
    let last_barrier = place(|packet| matches!(packet, Packet::Barrier(_)));
    let last_write = place(|packet| matches!(packet, Packet::Data(_)));
    assert!(last_barrier.is_some() && last_barrier < last_write, "{last_barrier:?}, then {last_write:?}");
}

/// Sequence numbers are tracked from the first packet on, not from when the option is set.
#[test]
fn enabling_two_primaries_online_holds_back_no_write() {
    let mut scene = Scene::begin();
    scene.shake_hands(&EQUAL);
    scene.machine.peers[PeerIndex(0)].link_mut().expect("it is up").set_resolves_conflicts(true);
    promote_theirs(&mut scene);
    (1..4).for_each(|sequence| scene.say(Stream::Data, &theirs(sequence, 70, block(3), 4096)));
    scene.machine.peers[PeerIndex(0)].settings.allow_two_primaries = true;
    scene.say(Stream::Data, &theirs(4, 77, block(5), 4096));
    assert_eq!(scene.heard_all(word_of).last(), Some(&Word::Written(77)));
}

/// The lost cache of the local disk also held a peer write, and a later flush would succeed without it.
#[test]
fn failed_local_flush_leaves_peer_writes_unconfirmed() {
    for policy in [OnIoError::Detach, OnIoError::PassOn] {
        let mut scene = two_primaries(true);
        scene.machine.volumes[VolumeIndex(0)].settings.on_io_error = policy;
        scene.say(Stream::Data, &theirs(1, 77, block(9), 4096));
        scene.holds_back = is_data_flush;
        scene.flush();
        scene.fail_held();
        assert!(scene.state().conn < ConnectionState::Connected, "{policy:?}");
    }
}

#[test]
fn a_write_fails_with_its_disk_and_the_connection() {
    let mut scene = two_primaries(true);
    scene.say(Stream::Data, &theirs(1, 77, block(9), 4096));
    scene.holds_back = is_data_write;
    let write = scene.write(5, 1);
    scene.fail_held();
    assert_eq!(scene.replies.get(&write), None, "the other one will be back soon");
    scene.pass(Duration::from_secs(10));
    assert_eq!(scene.replies.get(&write), Some(&false), "neither copy can be reached");
}

/// The other Primary's newer writes must not be overwritten by older ones.
#[test]
fn brief_reconnect_does_not_enable_retransmission_to_a_former_primary() {
    let mut scene = two_primaries(true);
    scene.lose_disk();
    let write = scene.write(5, 1);
    scene.acknowledge();
    assert_eq!(scene.replies.get(&write), Some(&true));
    scene.cut();
    scene.open_streams(&NEWER);
    scene.cut();
    scene.shake_hands(&NEWER);
    assert!(scene.heard_all(data_of).is_empty());
}

/// The first of two disks that fail at once ends the connection, so the second finds none.
#[test]
fn other_primarys_new_generation_is_accepted_after_several_disk_failures() {
    let mut scene = two_primaries(true);
    scene.order(Command::Detach { volume: 0, force: true });
    (0..2).for_each(|_| scene.machine.force_reconnect(PeerIndex(0), "a disk has failed"));
    let theirs = Uuids {
        current: THEIRS,
        bitmap: COMMON,
        history: [GenerationId::NONE; 2],
        dirty_bits: 0,
        flags: UuidFlags::default(),
    };
    assert!(scene.machine.connection.peer_continued_from(COMMON, &theirs));
    let of_a_source = Uuids { bitmap: GenerationId(0x3000), history: [COMMON, GenerationId::NONE], ..theirs };
    assert!(scene.machine.connection.peer_continued_from(COMMON, &of_a_source));
    assert!(!scene.machine.connection.peer_continued_from(GenerationId(0x4000), &of_a_source));
}

#[test]
fn read_waits_for_a_write_whose_retry_is_pending() {
    let mut scene = two_primaries(false);
    scene.write(4, 2);
    scene.holds_back = is_data_write;
    scene.say(Stream::Data, &theirs(1, 77, block(5), 8192));
    scene.say(Stream::Meta, &Packet::RetryWrite(word_on(&scene, 2)));
    let read = scene.read(4, 1);
    scene.let_go();
    assert_eq!((scene.replies.get(&read), scene.machine.reads_pending(VolumeIndex(0))), (None, 1));
    scene.acknowledge();
    assert_eq!(scene.replies.get(&read), Some(&true));
}

//! Tests of which requests and packets the node accepts from a peer, and which it rejects.

use super::*;
use crate::control::refusal::StateRefusal;
use crate::model::units::DEVICE_SECTORS_MAX;
use crate::replica::admin::refusal::Code;
use crate::replica::index::PeerIndex;
use crate::wire::packet::{Data, DataFlags, Pattern, StateChange, Trim};

fn code_of(packet: &Packet) -> Option<i32> {
    if let Packet::StateChangeReply(code) = packet { Some(*code) } else { None }
}

fn written_of(packet: &Packet) -> Option<Sector> {
    if let Packet::WriteAck(ack) = packet { Some(ack.sector) } else { None }
}

/// Sends a state change request to a connected, in-sync node. Returns its reply code and whether its state changed.
fn wish(is_primary: bool, mask: StateWord, value: StateWord) -> (i32, bool) {
    let mut scene = Scene::begin();
    scene.shake_hands(&EQUAL);
    if is_primary {
        scene.promote();
    }
    scene.said.clear();
    let before = scene.state();
    scene.say(Stream::Data, &Packet::StateChangeRequest(StateChange { mask, value }));
    (scene.heard(code_of), scene.state() != before)
}

#[test]
fn peer_may_request_only_full_resync_verify_or_disconnect_states() {
    use ConnectionState::{Disconnecting, StartingSyncS, StartingSyncT, VerifyS};
    for is_primary in [false, true] {
        for conn in ConnectionState::ALL {
            let value = StateWord::default().with_conn(conn.number());
            let (code, changed) = wish(is_primary, StateWord::default().with_conn(31), value);
            if !matches!(conn, Disconnecting | StartingSyncS | StartingSyncT | VerifyS) {
                assert_eq!((code, changed), (StateRefusal::NotSupported.number(), false), "{conn}");
            }
        }
    }
}

#[test]
fn peer_may_detach_its_disk_but_not_change_the_local_one() {
    for is_primary in [false, true] {
        for disk in DiskState::ALL {
            let ours = (StateWord::default().with_pdsk(15), StateWord::default().with_pdsk(disk.number()));
            let refused = (StateRefusal::ConnectedOutdates.number(), false);
            assert_eq!(wish(is_primary, ours.0, ours.1), refused, "ours {disk}");
            let theirs = (StateWord::default().with_disk(15), StateWord::default().with_disk(disk.number()));
            let (code, changed) = wish(is_primary, theirs.0, theirs.1);
            assert_eq!((code == 1, changed), (*disk == DiskState::Failed, *disk == DiskState::Failed), "theirs {disk}");
        }
    }
}

#[test]
fn primary_rejects_writes_from_a_secondary() {
    let mut scene = Scene::begin();
    scene.shake_hands(&EQUAL);
    scene.promote();
    let data = Data {
        sector: BlockIndex(9).sector(),
        block_id: BlockId::from_u64(9),
        sequence: 1,
        flags: DataFlags::SEND_WRITE_ACK,
        digest: Bytes::new(),
        payload: Bytes::from(vec![0xdd; 4096]),
    };
    scene.say(Stream::Data, &Packet::Data(data));
    assert!(scene.state().conn < ConnectionState::Connected);
    assert_eq!(scene.block_on_disk(9), 0);
}

#[test]
fn a_size_that_changes_while_our_bitmap_is_on_its_way_ends_the_connection() {
    let mut scene = Scene::begin();
    scene.promote();
    scene.write(3, 1);
    scene.greet(&EQUAL);
    // A long bitmap would have filled the socket.
    scene.machine.peers[PeerIndex(0)].link_mut().expect("there is a link").add_backlog(2 << 20);
    scene.say_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
    assert_eq!(scene.state().conn, ConnectionState::WfBitMapS);
    let (sizes, before) = (scene.heard(sizes_of), scene.machine.device_sectors(0));
    scene.say(Stream::Data, &Packet::Sizes(Sizes { u_size: 800, c_size: 800, ..sizes }));
    assert!(scene.state().conn < ConnectionState::Connected);
    assert_eq!(scene.machine.device_sectors(0), before);
}

#[test]
fn device_size_above_the_maximum_ends_the_connection() {
    let mut scene = Scene::begin();
    scene.order(Command::Detach { volume: 0, force: false });
    scene.greet(&EQUAL);
    let sizes = Sizes { c_size: DEVICE_SECTORS_MAX + 1, ..scene.heard(sizes_of) };
    scene.say(Stream::Data, &Packet::Sizes(sizes));
    assert!(scene.state().conn < ConnectionState::WfReportParams);
    assert!(scene.machine.device_sectors(0) <= DEVICE_SECTORS_MAX);
}

#[test]
fn peers_changed_block_count_is_clamped_to_the_maximum_device_size() {
    let mut scene = Scene::begin();
    scene.promote();
    scene.write(1, 1);
    scene.cut_again();
    scene.shake_hands(&Theirs { changed_blocks: u64::MAX, ..NEWER });
    let theirs = scene.machine.split_brain(0).expect("both have written");
    assert_eq!(theirs.theirs.changed_blocks, DEVICE_SECTORS_MAX / BLOCK_SECTORS);
}

/// Kernel DRBD treats any other packet between the pieces as an error.
#[test]
fn nothing_comes_between_the_pieces_of_a_bitmap_for_a_kernel() {
    for (features, waits) in [(Features::OURS, true), (Features(0xf), false)] {
        let mut scene = Scene::begin();
        scene.promote();
        scene.write(5, 1);
        scene.greet(&EQUAL);
        let link = scene.machine.peers[PeerIndex(0)].link_mut().expect("it is up");
        link.set_features(features);
        // Simulate a full socket.
        link.add_backlog(2 << 20);
        scene.say_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
        assert_eq!(scene.heard_all(bitmap_of).is_empty(), waits);
    }
}

#[test]
fn write_same_is_expanded_over_its_range() {
    let mut scene = Scene::begin();
    scene.shake_hands(&EQUAL);
    let block: Vec<u8> = (0..512_usize).map(|byte| byte as u8).collect();
    let range = Trim {
        sector: BlockIndex(4).sector(),
        block_id: BlockId::from_u64(7),
        sequence: 1,
        flags: DataFlags::SEND_WRITE_ACK.with(DataFlags::WSAME),
        bytes: 3 * 4096,
    };
    let pattern = Pattern { range, digest: Bytes::new(), block: block.clone().into() };
    scene.say_state(ConnectionState::Connected, DiskState::UpToDate, DiskState::UpToDate);
    scene.say(Stream::Data, &Packet::WriteSame(pattern.clone()));
    assert_eq!(scene.heard(written_of), range.sector);
    assert_eq!(scene.view[4 * 4096..7 * 4096], block.repeat(24));
    // A range beyond the end is a protocol error, and is not expanded.
    let range = Trim { sector: Sector(1 << 30), bytes: 128 << 20, ..range };
    scene.say(Stream::Data, &Packet::WriteSame(Pattern { range, ..pattern }));
    assert!(scene.state().conn < ConnectionState::Connected);
}

/// The caller retries only if that may help.
#[test]
fn transient_peer_refusal_keeps_its_code_unlike_a_permanent_one() {
    for (theirs, expected) in [
        (StateRefusal::ConcurrentStateChange, StateRefusal::ConcurrentStateChange),
        (StateRefusal::InTransientState, StateRefusal::InTransientState),
        (StateRefusal::TwoPrimaries, StateRefusal::FailedByPeer),
    ] {
        let mut scene = Scene::begin();
        scene.shake_hands(&EQUAL);
        let id = scene.command(Command::Primary { force: false });
        scene.say(Stream::Meta, &Packet::StateChangeReply(theirs.number()));
        assert_eq!(scene.refusals[&id].code, Code::State(expected));
    }
}

#[test]
fn forced_promotion_fails_if_a_handshake_finds_newer_data() {
    let mut scene = Scene::begin();
    scene.order(Command::Outdate { volume: 0 });
    scene.open_streams(&EQUAL);
    scene.say_state(ConnectionState::WfReportParams, DiskState::Diskless, DiskState::Unknown);
    let id = scene.command(Command::Primary { force: true });
    scene.say_uuids(&NEWER);
    scene.say_state(ConnectionState::Connected, DiskState::Negotiating, DiskState::Outdated);
    scene.say(Stream::Meta, &Packet::StateChangeReply(1));
    assert_eq!((scene.state().conn, scene.answers.get(&id)), (ConnectionState::WfBitMapT, Some(&false)));
    assert!(scene.generations().current.same_as(COMMON));
}

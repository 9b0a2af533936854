//! Tests of which requests and packets the node accepts from a peer, and which it rejects.

use shimai_control::refusal::StateRefusal;
use shimai_model::units::DEVICE_SECTORS_MAX;
use shimai_wire::packet::{Data, DataFlags, Pattern, StateChange, Trim};

use super::*;
use crate::admin::refusal::Code;
use crate::index::PeerIndex;

fn code_of(packet: &Packet) -> Option<i32> {
    if let Packet::StateChangeReply(code) = packet { Some(*code) } else { None }
}

fn written_of(packet: &Packet) -> Option<Sector> {
    if let Packet::WriteAck(ack) = packet { Some(ack.sector) } else { None }
}

/// Sends a state change request to a connected, in-sync node. Returns its reply code and whether its state changed.
fn request_change(is_primary: bool, mask: StateWord, value: StateWord) -> (i32, bool) {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    if is_primary {
        fixture.promote();
    }
    fixture.sent.clear();
    let before = fixture.state();
    fixture.peer_sends(Stream::Data, &Packet::StateChangeRequest(StateChange { mask, value }));
    (fixture.last_sent(code_of), fixture.state() != before)
}

#[test]
fn peer_may_request_only_full_resync_verify_or_disconnect_states() {
    use ConnectionState::{Disconnecting, StartingSyncS, StartingSyncT, VerifyS};
    for is_primary in [false, true] {
        for conn in ConnectionState::ALL {
            let value = StateWord::default().with_conn(conn.number());
            let (code, changed) = request_change(is_primary, StateWord::default().with_conn(31), value);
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
            assert_eq!(request_change(is_primary, ours.0, ours.1), refused, "ours {disk}");
            let theirs = (StateWord::default().with_disk(15), StateWord::default().with_disk(disk.number()));
            let (code, changed) = request_change(is_primary, theirs.0, theirs.1);
            assert_eq!((code == 1, changed), (*disk == DiskState::Failed, *disk == DiskState::Failed), "theirs {disk}");
        }
    }
}

#[test]
fn primary_rejects_writes_from_a_secondary() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    let data = Data {
        sector: BlockIndex(9).sector(),
        block_id: BlockId::from_u64(9),
        sequence: 1,
        flags: DataFlags::SEND_WRITE_ACK,
        digest: Bytes::new(),
        payload: Bytes::from(vec![0xdd; 4096]),
    };
    fixture.peer_sends(Stream::Data, &Packet::Data(data));
    assert!(fixture.state().conn < ConnectionState::Connected);
    assert_eq!(fixture.block_on_disk(9), 0);
}

#[test]
fn a_size_that_changes_while_our_bitmap_is_on_its_way_ends_the_connection() {
    let mut fixture = Fixture::new();
    fixture.promote();
    fixture.write(3, 1);
    fixture.begin_handshake(&EQUAL);
    // A long bitmap would have filled the socket.
    fixture.resource.peers[PeerIndex(0)].link_mut().expect("there is a link").add_backlog(2 << 20);
    fixture.peer_sends_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
    assert_eq!(fixture.state().conn, ConnectionState::WfBitMapS);
    let sizes = fixture.last_sent(sizes_of);
    let before = fixture.resource.device_sectors(0);
    fixture.peer_sends(Stream::Data, &Packet::Sizes(Sizes { u_size: 800, c_size: 800, ..sizes }));
    assert!(fixture.state().conn < ConnectionState::Connected);
    assert_eq!(fixture.resource.device_sectors(0), before);
}

#[test]
fn device_size_above_the_maximum_ends_the_connection() {
    let mut fixture = Fixture::new();
    fixture.run_command(Command::Detach { volume: 0, force: false });
    fixture.begin_handshake(&EQUAL);
    let sizes = Sizes { c_size: DEVICE_SECTORS_MAX + 1, ..fixture.last_sent(sizes_of) };
    fixture.peer_sends(Stream::Data, &Packet::Sizes(sizes));
    assert!(fixture.state().conn < ConnectionState::WfReportParams);
    assert!(fixture.resource.device_sectors(0) <= DEVICE_SECTORS_MAX);
}

#[test]
fn peers_changed_block_count_is_clamped_to_the_maximum_device_size() {
    let mut fixture = Fixture::new();
    fixture.promote();
    fixture.write(1, 1);
    fixture.force_disconnect();
    fixture.complete_handshake(&PeerHandshake { changed_blocks: u64::MAX, ..NEWER });
    let theirs = fixture.resource.split_brain(0).expect("both have written");
    assert_eq!(theirs.theirs.changed_blocks, DEVICE_SECTORS_MAX / BLOCK_SECTORS);
}

/// Kernel DRBD treats any other packet between the pieces as an error.
#[test]
fn nothing_comes_between_the_pieces_of_a_bitmap_for_a_kernel() {
    for (features, waits) in [(Features::OURS, true), (Features(0xf), false)] {
        let mut fixture = Fixture::new();
        fixture.promote();
        fixture.write(5, 1);
        fixture.begin_handshake(&EQUAL);
        let link = fixture.resource.peers[PeerIndex(0)].link_mut().expect("it is up");
        link.set_features(features);
        // Simulate a full socket.
        link.add_backlog(2 << 20);
        fixture.peer_sends_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
        assert_eq!(fixture.all_sent(bitmap_of).is_empty(), waits);
    }
}

#[test]
fn write_same_is_expanded_over_its_range() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    let block: Vec<u8> = (0..512_usize).map(|byte| byte as u8).collect();
    let range = Trim {
        sector: BlockIndex(4).sector(),
        block_id: BlockId::from_u64(7),
        sequence: 1,
        flags: DataFlags::SEND_WRITE_ACK.with(DataFlags::WSAME),
        bytes: 3 * 4096,
    };
    let pattern = Pattern { range, digest: Bytes::new(), block: block.clone().into() };
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::UpToDate, DiskState::UpToDate);
    fixture.peer_sends(Stream::Data, &Packet::WriteSame(pattern.clone()));
    assert_eq!(fixture.last_sent(written_of), range.sector);
    assert_eq!(fixture.view[4 * 4096..7 * 4096], block.repeat(24));
    // A range beyond the end is a protocol error, and is not expanded.
    let range = Trim { sector: Sector(1 << 30), bytes: 128 << 20, ..range };
    fixture.peer_sends(Stream::Data, &Packet::WriteSame(Pattern { range, ..pattern }));
    assert!(fixture.state().conn < ConnectionState::Connected);
}

/// The caller retries only if that may help.
#[test]
fn transient_peer_refusal_keeps_its_code_unlike_a_permanent_one() {
    for (theirs, expected) in [
        (StateRefusal::ConcurrentStateChange, StateRefusal::ConcurrentStateChange),
        (StateRefusal::InTransientState, StateRefusal::InTransientState),
        (StateRefusal::TwoPrimaries, StateRefusal::FailedByPeer),
    ] {
        let mut fixture = Fixture::new();
        fixture.complete_handshake(&EQUAL);
        let id = fixture.command(Command::Primary { force: false });
        fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(theirs.number()));
        assert_eq!(fixture.refusals[&id].code, Code::State(expected));
    }
}

#[test]
fn forced_promotion_fails_if_a_handshake_finds_newer_data() {
    let mut fixture = Fixture::new();
    fixture.run_command(Command::Outdate { volume: 0 });
    fixture.open_streams(&EQUAL);
    fixture.peer_sends_state(ConnectionState::WfReportParams, DiskState::Diskless, DiskState::Unknown);
    let id = fixture.command(Command::Primary { force: true });
    fixture.peer_sends_uuids(&NEWER);
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::Negotiating, DiskState::Outdated);
    fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
    assert_eq!((fixture.state().conn, fixture.command_results.get(&id)), (ConnectionState::WfBitMapT, Some(&false)));
    assert!(fixture.generations().current.same_as(COMMON));
}

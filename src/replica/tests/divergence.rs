//! Tests of the divergence report: it is sent in time, kept as long as the split brain lasts, and never sent to kernel
//! DRBD.

use shimai_wire::packet::Divergence;

use super::*;
use crate::index::{PeerIndex, VolumeIndex};

const DIVERGED: PeerHandshake = PeerHandshake { current: PEER_GENERATION, bitmap: COMMON, changed_blocks: 2, ..EQUAL };

fn divergence_of(packet: &Packet) -> Option<Divergence> {
    if let Packet::Divergence(divergence) = packet { Some(divergence.clone()) } else { None }
}

fn divergence(ranges: &[(u64, u64)], ranges_left: u64) -> Divergence {
    let ranges = ranges.iter().map(|(first, end)| (BlockIndex(*first), BlockIndex(*end))).collect();
    Divergence { since: Some(START_TIME), ranges, ranges_left }
}

/// A Primary that has written these blocks while disconnected.
fn alone(blocks: impl IntoIterator<Item = u64>) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.promote();
    for block in blocks {
        fixture.write(block, 1);
    }
    fixture
}

#[test]
fn divergence_is_sent_between_uuids_and_state() {
    let mut fixture = alone([1, 2, 5]);
    fixture.begin_handshake(&DIVERGED);
    assert_eq!(fixture.all_sent(divergence_of), [divergence(&[(1, 3), (5, 6)], 0)]);
    let place = |kind: fn(&Packet) -> bool| fixture.sent.iter().position(kind).expect("it was said");
    let announced = place(|packet| matches!(packet, Packet::Divergence(_)));
    assert!(place(|packet| matches!(packet, Packet::Uuids(_))) < announced);
    assert!(announced < place(|packet| matches!(packet, Packet::State(_))));
}

#[test]
fn divergence_lists_ten_ranges_and_counts_the_rest() {
    let mut fixture = alone((0..12).map(|index| 2 * index));
    fixture.begin_handshake(&DIVERGED);
    let ranges: Vec<(u64, u64)> = (0..10).map(|index| (2 * index, 2 * index + 1)).collect();
    assert_eq!(fixture.last_sent(divergence_of), divergence(&ranges, 2));
}

#[test]
fn divergence_is_not_sent_without_changes_or_to_a_kernel_peer() {
    let mut fixture = Fixture::new();
    fixture.begin_handshake(&EQUAL);
    assert_eq!(fixture.all_sent(divergence_of), []);
    let mut fixture = alone([1]);
    fixture.sent.clear();
    fixture.run_command(Command::Connect { discard_my_data: false, without_undo: false });
    let features = Features(0xf);
    for socket in fixture.link {
        fixture.outputs.get_mut(&socket).expect("dialled").reader.agree(VERSION, features);
    }
    fixture.peer_sends(
        Stream::Data,
        &Packet::ConnectionFeatures(ConnectionFeatures { features, ..ConnectionFeatures::OURS }),
    );
    assert_eq!((fixture.all_sent(sizes_of).len(), fixture.all_sent(divergence_of)), (1, vec![]));
}

#[test]
fn peer_divergence_is_kept_with_the_split_brain() {
    for announced in [Some(divergence(&[(2, 4)], 0)), None] {
        let mut fixture = alone([1, 2]);
        fixture.begin_handshake(&DIVERGED);
        if let Some(announced) = &announced {
            fixture.peer_sends(Stream::Data, &Packet::Divergence(announced.clone()));
        }
        fixture.peer_sends_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
        assert_eq!(fixture.state().conn, ConnectionState::StandAlone);
        assert_eq!(fixture.resource.split_brain(0).expect("both have written").divergence, announced);
    }
}

#[test]
fn divergence_after_the_handshake_is_ignored() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.peer_sends(Stream::Data, &Packet::Divergence(divergence(&[(2, 4)], 0)));
    assert_eq!(fixture.state().conn, ConnectionState::Connected);
    assert_eq!(fixture.resource.peers[PeerIndex(0)].volumes[VolumeIndex(0)].split_brain.divergence(), None);
}

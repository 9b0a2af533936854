//! Tests of the divergence report: it is sent in time, kept as long as the split brain lasts, and never sent to kernel
//! DRBD.

use super::*;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::wire::packet::Divergence;

const RIVAL: Theirs = Theirs { current: THEIRS, bitmap: COMMON, changed_blocks: 2, ..EQUAL };

fn divergence_of(packet: &Packet) -> Option<Divergence> {
    if let Packet::Divergence(divergence) = packet { Some(divergence.clone()) } else { None }
}

fn divergence(ranges: &[(u64, u64)], ranges_left: u64) -> Divergence {
    let ranges = ranges.iter().map(|(first, end)| (BlockIndex(*first), BlockIndex(*end))).collect();
    Divergence { since: Some(BEGAN), ranges, ranges_left }
}

/// A Primary that has written these blocks while disconnected.
fn alone(blocks: impl IntoIterator<Item = u64>) -> Scene {
    let mut scene = Scene::begin();
    scene.promote();
    for block in blocks {
        scene.write(block, 1);
    }
    scene
}

#[test]
fn divergence_is_sent_between_uuids_and_state() {
    let mut scene = alone([1, 2, 5]);
    scene.greet(&RIVAL);
    assert_eq!(scene.heard_all(divergence_of), [divergence(&[(1, 3), (5, 6)], 0)]);
    let place = |kind: fn(&Packet) -> bool| scene.said.iter().position(kind).expect("it was said");
    let told = place(|packet| matches!(packet, Packet::Divergence(_)));
    assert!(place(|packet| matches!(packet, Packet::Uuids(_))) < told);
    assert!(told < place(|packet| matches!(packet, Packet::State(_))));
}

#[test]
fn divergence_lists_ten_ranges_and_counts_the_rest() {
    let mut scene = alone((0..12).map(|index| 2 * index));
    scene.greet(&RIVAL);
    let ranges: Vec<(u64, u64)> = (0..10).map(|index| (2 * index, 2 * index + 1)).collect();
    assert_eq!(scene.heard(divergence_of), divergence(&ranges, 2));
}

#[test]
fn divergence_is_not_sent_without_changes_or_to_a_kernel_peer() {
    let mut scene = Scene::begin();
    scene.greet(&EQUAL);
    assert_eq!(scene.heard_all(divergence_of), []);
    let mut scene = alone([1]);
    scene.said.clear();
    scene.order(Command::Connect { discard_my_data: false, without_undo: false });
    let features = Features(0xf);
    for socket in scene.link {
        scene.mouths.get_mut(&socket).expect("dialled").reader.agree(VERSION, features);
    }
    scene.say(Stream::Data, &Packet::ConnectionFeatures(ConnectionFeatures { features, ..ConnectionFeatures::OURS }));
    assert_eq!((scene.heard_all(sizes_of).len(), scene.heard_all(divergence_of)), (1, vec![]));
}

#[test]
fn peer_divergence_is_kept_with_the_split_brain() {
    for told in [Some(divergence(&[(2, 4)], 0)), None] {
        let mut scene = alone([1, 2]);
        scene.greet(&RIVAL);
        if let Some(told) = &told {
            scene.say(Stream::Data, &Packet::Divergence(told.clone()));
        }
        scene.say_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
        assert_eq!(scene.state().conn, ConnectionState::StandAlone);
        assert_eq!(scene.machine.split_brain(0).expect("both have written").divergence, told);
    }
}

#[test]
fn divergence_after_the_handshake_is_ignored() {
    let mut scene = Scene::begin();
    scene.shake_hands(&EQUAL);
    scene.say(Stream::Data, &Packet::Divergence(divergence(&[(2, 4)], 0)));
    assert_eq!(scene.state().conn, ConnectionState::Connected);
    assert_eq!(scene.machine.peers[PeerIndex(0)].volumes[VolumeIndex(0)].split_brain.divergence(), None);
}

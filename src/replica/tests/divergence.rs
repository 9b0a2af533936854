//! Tests of the divergence report: it is sent in time, kept as long as the split brain lasts, and never sent to kernel
//! DRBD.

use super::*;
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
fn it_is_told_before_the_state_that_makes_the_peer_compare() {
    let mut scene = alone([1, 2, 5]);
    scene.greet(&RIVAL);
    assert_eq!(scene.heard_all(divergence_of), [divergence(&[(1, 3), (5, 6)], 0)]);
    let place = |kind: fn(&Packet) -> bool| scene.said.iter().position(kind).expect("it was said");
    let told = place(|packet| matches!(packet, Packet::Divergence(_)));
    assert!(place(|packet| matches!(packet, Packet::Uuids(_))) < told);
    assert!(told < place(|packet| matches!(packet, Packet::State(_))));
}

#[test]
fn ten_ranges_are_told_and_how_many_are_left() {
    let mut scene = alone((0..12).map(|index| 2 * index));
    scene.greet(&RIVAL);
    let ranges: Vec<(u64, u64)> = (0..10).map(|index| (2 * index, 2 * index + 1)).collect();
    assert_eq!(scene.heard(divergence_of), divergence(&ranges, 2));
}

#[test]
fn who_did_nothing_alone_and_who_meets_a_kernel_says_nothing() {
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
fn what_the_peer_did_alone_is_known_as_long_as_the_split_brain() {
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
fn at_another_time_it_is_overlooked() {
    let mut scene = Scene::begin();
    scene.shake_hands(&EQUAL);
    scene.say(Stream::Data, &Packet::Divergence(divergence(&[(2, 4)], 0)));
    assert_eq!(scene.state().conn, ConnectionState::Connected);
    assert_eq!(scene.machine.peers[0].volumes[0].divergence, None);
}

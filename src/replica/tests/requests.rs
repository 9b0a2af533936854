//! Tests of state changes that need both nodes' agreement, when requests cross or a reply is lost.

use super::*;
use crate::control::refusal::StateRefusal;
use crate::replica::index::PeerIndex;
use crate::replica::settings::Fencing;
use crate::wire::packet::StateChange;

fn connected() -> Scene {
    let mut settings = settings();
    settings.peers[0].fencing = Fencing::ResourceOnly;
    let mut scene = Scene::begin_with(settings);
    scene.shake_hands(&EQUAL);
    scene
}

fn ask_to_detach(scene: &mut Scene) {
    let [mask, value] = [15, DiskState::Failed.number()].map(|disk| StateWord::default().with_disk(disk));
    scene.say(Stream::Data, &Packet::StateChangeRequest(StateChange { mask, value }));
}

fn answers(scene: &Scene) -> Vec<i32> {
    scene.heard_all(|packet| match packet {
        Packet::StateChangeReply(code) | Packet::ConnectionStateChangeReply(code) => Some(*code),
        _ => None,
    })
}

#[test]
fn agreeing_to_the_peers_promotion_fails_the_local_one() {
    let mut scene = connected();
    scene.machine.peers[PeerIndex(0)].link_mut().expect("connected").set_resolves_conflicts(false);
    let id = scene.command(Command::Primary { force: false });
    scene.ask_for_promotion();
    scene.say(Stream::Meta, &Packet::StateChangeReply(1));
    assert_eq!((answers(&scene), scene.answers.get(&id), scene.state().role), (vec![1], Some(&false), Role::Secondary));
}

#[test]
fn node_that_offered_to_outdate_itself_does_so_if_the_reply_is_lost() {
    let mut scene = connected();
    scene.ask_for_promotion();
    scene.command(Command::Disconnect { force: false });
    scene.say(Stream::Meta, &Packet::ConnectionStateChangeReply(StateRefusal::PrimaryNop.number()));
    scene.cut();
    assert_eq!(scene.state().disk, DiskState::Outdated);
}

#[test]
fn diskless_primary_refuses_to_let_the_only_copy_be_outdated() {
    let mut scene = connected();
    scene.promote();
    scene.lose_disk();
    let mask = StateWord::default().with_conn(31);
    let value = StateWord::default().with_conn(ConnectionState::Disconnecting.number());
    let outdating = StateChange { mask: mask.with_disk(15), value: value.with_disk(DiskState::Outdated.number()) };
    for change in [outdating, StateChange { mask, value }] {
        scene.say(Stream::Data, &Packet::ConnectionStateChangeRequest(change));
    }
    assert_eq!(answers(&scene), [StateRefusal::NoUpToDateDisk.number(), 1]);
}

/// If the reply is lost, the Primary keeps using its disk.
#[test]
fn no_generation_begins_before_a_primary_says_that_its_disk_is_gone() {
    let mut scene = connected();
    scene.ask_for_promotion();
    ask_to_detach(&mut scene);
    assert_eq!(answers(&scene), [1, 1]);
    scene.cut();
    assert!(scene.generations().current.same_as(COMMON));
}

#[test]
fn detaching_primary_refuses_the_peers_detach() {
    let mut scene = connected();
    scene.promote();
    scene.machine.peers[PeerIndex(0)].link_mut().expect("connected").set_resolves_conflicts(false);
    scene.command(Command::Detach { volume: 0, force: false });
    ask_to_detach(&mut scene);
    assert_eq!(answers(&scene), [StateRefusal::ConcurrentStateChange.number()]);
}

#[test]
fn primary_whose_disk_hangs_during_promotion_uses_the_peers_disk() {
    let mut scene = connected();
    scene.holds_back = |_| true;
    scene.command(Command::Primary { force: false });
    scene.say(Stream::Meta, &Packet::StateChangeReply(1));
    scene.command(Command::Detach { volume: 0, force: true });
    scene.write(3, 1);
    assert_eq!(scene.heard_all(data_of).len(), 1);
}

#[test]
fn primary_force_is_refused_on_a_primary_without_uptodate_data() {
    let mut scene = connected();
    scene.promote();
    scene.lose_disk();
    scene.order(Command::Primary { force: true });
    scene.cut();
    let id = scene.command(Command::Primary { force: true });
    assert_eq!(scene.answers.get(&id), Some(&false));
}

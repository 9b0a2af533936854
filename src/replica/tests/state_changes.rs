//! Tests of state changes that need both nodes' agreement, when requests cross or a reply is lost.

use shimai_control::refusal::StateRefusal;
use shimai_wire::packet::StateChange;

use super::*;
use crate::index::PeerIndex;
use crate::settings::Fencing;

fn connected() -> Fixture {
    let mut settings = settings();
    settings.peers[0].fencing = Fencing::ResourceOnly;
    let mut fixture = Fixture::with_settings(settings);
    fixture.complete_handshake(&EQUAL);
    fixture
}

fn request_detach(fixture: &mut Fixture) {
    let [mask, value] = [15, DiskState::Failed.number()].map(|disk| StateWord::default().with_disk(disk));
    fixture.peer_sends(Stream::Data, &Packet::StateChangeRequest(StateChange { mask, value }));
}

fn change_replies(fixture: &Fixture) -> Vec<i32> {
    fixture.all_sent(|packet| match packet {
        Packet::StateChangeReply(code) | Packet::ConnectionStateChangeReply(code) => Some(*code),
        _ => None,
    })
}

#[test]
fn agreeing_to_the_peers_promotion_fails_the_local_one() {
    let mut fixture = connected();
    fixture.resource.peers[PeerIndex(0)].link_mut().expect("connected").set_resolves_conflicts(false);
    let id = fixture.command(Command::Primary { force: false });
    fixture.peer_requests_promotion();
    fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
    assert_eq!(
        (change_replies(&fixture), fixture.command_results.get(&id), fixture.state().role),
        (vec![1], Some(&false), Role::Secondary)
    );
}

#[test]
fn node_that_offered_to_outdate_itself_does_so_if_the_reply_is_lost() {
    let mut fixture = connected();
    fixture.peer_requests_promotion();
    fixture.command(Command::Disconnect { force: false });
    fixture.peer_sends(Stream::Meta, &Packet::ConnectionStateChangeReply(StateRefusal::PrimaryNop.number()));
    fixture.close_from_peer();
    assert_eq!(fixture.state().disk, DiskState::Outdated);
}

#[test]
fn diskless_primary_refuses_to_let_the_only_copy_be_outdated() {
    let mut fixture = connected();
    fixture.promote();
    fixture.lose_disk();
    let mask = StateWord::default().with_conn(31);
    let value = StateWord::default().with_conn(ConnectionState::Disconnecting.number());
    let outdating = StateChange { mask: mask.with_disk(15), value: value.with_disk(DiskState::Outdated.number()) };
    for change in [outdating, StateChange { mask, value }] {
        fixture.peer_sends(Stream::Data, &Packet::ConnectionStateChangeRequest(change));
    }
    assert_eq!(change_replies(&fixture), [StateRefusal::NoUpToDateDisk.number(), 1]);
}

/// If the reply is lost, the Primary keeps using its disk.
#[test]
fn no_generation_begins_before_a_primary_says_that_its_disk_is_gone() {
    let mut fixture = connected();
    fixture.peer_requests_promotion();
    request_detach(&mut fixture);
    assert_eq!(change_replies(&fixture), [1, 1]);
    fixture.close_from_peer();
    assert!(fixture.generations().current.same_as(COMMON));
}

#[test]
fn detaching_primary_refuses_the_peers_detach() {
    let mut fixture = connected();
    fixture.promote();
    fixture.resource.peers[PeerIndex(0)].link_mut().expect("connected").set_resolves_conflicts(false);
    fixture.command(Command::Detach { volume: 0, force: false });
    request_detach(&mut fixture);
    assert_eq!(change_replies(&fixture), [StateRefusal::ConcurrentStateChange.number()]);
}

#[test]
fn primary_whose_disk_hangs_during_promotion_uses_the_peers_disk() {
    let mut fixture = connected();
    fixture.hold_filter = |_| true;
    fixture.command(Command::Primary { force: false });
    fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
    fixture.command(Command::Detach { volume: 0, force: true });
    fixture.write(3, 1);
    assert_eq!(fixture.all_sent(data_of).len(), 1);
}

#[test]
fn primary_force_is_refused_on_a_primary_without_uptodate_data() {
    let mut fixture = connected();
    fixture.promote();
    fixture.lose_disk();
    fixture.run_command(Command::Primary { force: true });
    fixture.close_from_peer();
    let id = fixture.command(Command::Primary { force: true });
    assert_eq!(fixture.command_results.get(&id), Some(&false));
}

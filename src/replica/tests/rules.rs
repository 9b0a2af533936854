//! Tests of handshake decisions, split-brain policies and role changes.

use super::handlers::with;
use super::*;
use crate::generation::RoleConflict;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::wire::packet::StateChange;

/// Pages of the bitmap are the only metadata that is written without a flush and without FUA.
fn is_bitmap_write(operation: &DiskOperation) -> bool {
    matches!(operation, DiskOperation::Write { area: Area::Metadata, preflush: false, fua: false, .. })
}

#[test]
fn a_peer_that_leaves_and_outdates_itself_leaves_a_new_generation_at_once() {
    let mut scene = Scene::begin();
    scene.shake_hands(&EQUAL);
    scene.promote();
    assert!(scene.generations().current.same_as(COMMON));
    let mask = StateWord::default().with_conn(31).with_disk(15);
    let value =
        StateWord::default().with_conn(ConnectionState::Disconnecting.number()).with_disk(DiskState::Outdated.number());
    scene.say(Stream::Data, &Packet::ConnectionStateChangeRequest(StateChange { mask, value }));

    let generations = scene.generations();
    assert!(!generations.current.same_as(COMMON), "before its streams have ended");
    assert!(generations.bitmap[0].same_as(COMMON));
    assert_eq!(scene.state().pdsk, DiskState::Outdated);
    assert!(scene.said.contains(&Packet::ConnectionStateChangeReply(1)));
}

/// Each node must decide from the count that it sent, or their results conflict. With one change against two the
/// Primary loses, and then no resync starts.
#[test]
fn split_brain_is_decided_by_the_change_counts_that_were_sent() {
    let mut settings = settings();
    settings.peers[0].after_split_brain =
        [AfterSplitBrain::DiscardLeastChanges, AfterSplitBrain::Consensus, AfterSplitBrain::Disconnect];
    for (their_blocks, expected) in [(2, ConnectionState::StandAlone), (0, ConnectionState::WfBitMapS)] {
        let mut scene = Scene::begin_with(settings.clone());
        scene.promote();
        scene.write(1, 1);
        scene.greet(&Theirs { changed_blocks: their_blocks, ..NEWER });
        (10..13).for_each(|block| {
            scene.write(block, 1);
        });
        assert_eq!(scene.bits(), [1, 10, 11, 12]);
        scene.say_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
        assert_eq!(scene.state().conn, expected);
    }
}

/// Two Primaries connect, and the peer has changed more. The local one is demoted. The policy for one Primary would
/// resolve nothing, so it sets discard-my-data for the next handshake. Another promotion clears that.
#[test]
fn losing_primary_of_two_is_demoted_and_sets_discard_my_data() {
    let mut settings = with(&[Handler::InitialSplitBrain, Handler::PriLostAfterSb, Handler::SplitBrain]);
    settings.peers[0].after_split_brain =
        [AfterSplitBrain::DiscardLeastChanges, AfterSplitBrain::Disconnect, AfterSplitBrain::CallPriLost];
    for has_users in [false, true] {
        let mut scene = Scene::begin_with(settings.clone());
        scene.promote();
        scene.write(1, 1);
        if has_users {
            scene.event(Event::Openers { volume: 0, openers: 1 });
        }
        scene.greet(&Theirs { changed_blocks: 2, ..NEWER });
        let word = StateWord::default()
            .with_role(Role::Primary.number())
            .with_conn(ConnectionState::WfReportParams.number())
            .with_disk(DiskState::UpToDate.number());
        scene.say(Stream::Data, &Packet::State(word));
        let is_called = |handler| scene.handlers.iter().any(|(_, called)| *called == handler);
        assert!(is_called(Handler::InitialSplitBrain));
        assert_eq!([Handler::PriLostAfterSb, Handler::SplitBrain].map(is_called), [has_users; 2]);
        let expected = if has_users { Role::Primary } else { Role::Secondary };
        assert_eq!(scene.machine.role(), expected);
        assert_eq!(scene.machine.peers[PeerIndex(0)].split_brain.discards_my_data(), !has_users);
        if !has_users {
            scene.promote();
            assert!(!scene.machine.peers[PeerIndex(0)].split_brain.discards_my_data());
        }
    }
}

#[test]
fn a_dry_run_changes_nothing() {
    for (writes_alone, theirs) in [(false, EQUAL), (false, NEWER), (true, EQUAL)] {
        let mut scene = Scene::begin();
        if writes_alone {
            scene.promote();
            scene.write(3, 1);
        }
        // Let the periodic write-back save the bitmap.
        scene.pass(Duration::from_secs(10));
        let before = (scene.generations(), scene.bits(), scene.state().disk, scene.view.clone());
        scene.shake_hands(&Theirs { dry_run: true, ..theirs });
        assert_eq!(scene.state().conn, ConnectionState::StandAlone);
        scene.pass(Duration::from_secs(10));
        let after = (scene.generations(), scene.bits(), scene.state().disk, scene.view.clone());
        assert!(before == after, "{:?}", (after.0, after.1, after.2));
        assert!(!scene.said.iter().any(|packet| matches!(packet, Packet::Bitmap(_) | Packet::CompressedBitmap(_))));
    }
}

/// The command's reply does not wait for the bitmap pages.
#[test]
fn an_invalidated_disk_is_synced_whole_after_a_power_loss_too() {
    for connected in [false, true] {
        let mut scene = Scene::begin();
        if connected {
            scene.shake_hands(&EQUAL);
        }
        scene.holds_back = is_bitmap_write;
        let id = scene.command(Command::Invalidate { volume: 0 });
        if connected {
            scene.say(Stream::Meta, &Packet::StateChangeReply(1));
        }
        assert_eq!(scene.answers.get(&id), Some(&true));
        scene.pass(Duration::from_secs(3));
        assert!(!scene.held_back.is_empty(), "its pages are on their way");

        scene.lose_power();
        let blocks = scene.machine.device_sectors(0).div_ceil(BLOCK_SECTORS);
        assert_eq!((scene.state().disk, scene.bits().len() as u64), (DiskState::Inconsistent, blocks));
    }
}

/// During `down` a Primary demotes itself. The reply to that internal demotion must not count as the reply to `down`.
#[test]
fn down_on_a_primary_replies_only_after_its_disk_is_closed() {
    let mut scene = Scene::begin();
    scene.promote();
    scene.write(3, 1);
    scene.holds_back = |_| true;
    let ids = [CommandId::OF_THE_LOOP, CommandId::OF_THE_MACHINE];
    scene.event(Event::Command { id: ids[0], command: Command::Down });
    let mut has_waited = false;
    while !scene.held_back.is_empty() {
        let answered = ids.map(|id| scene.answers.contains_key(&id.0));
        assert!(!answered[0], "it is {} and {}", scene.machine.role(), scene.state().disk);
        has_waited |= answered[1];
        let (ticket, operation) = scene.held_back.remove(0);
        let event = scene.end(ticket, &operation);
        scene.event(event);
    }
    assert!(has_waited, "it was demoted before its disk was closed");
    assert_eq!((scene.answers.get(&ids[0].0), scene.state().disk), (Some(&true), DiskState::Diskless));
}

/// A client may open a Primary at any time, even while it waits to be demoted.
#[test]
fn down_is_refused_if_a_client_opens_the_volume_meanwhile() {
    let mut scene = Scene::begin();
    scene.shake_hands(&EQUAL);
    scene.promote();
    let write = scene.write(3, 1);
    let id = scene.command(Command::Down);
    assert_eq!(scene.answers.get(&id), None, "the peer has not written it");
    scene.event(Event::Openers { volume: 0, openers: 1 });
    let block_id = scene.heard(|packet| if let Packet::Data(data) = packet { Some(data.block_id) } else { None });
    scene.say(Stream::Meta, &Packet::WriteAck(BlockAck { block_id, ..ack(3, 1) }));
    let barrier = scene.heard(|packet| if let Packet::Barrier(barrier) = packet { Some(*barrier) } else { None });
    scene.say(Stream::Meta, &Packet::BarrierAck { barrier, writes: 1 });
    assert_eq!((scene.replies.get(&write), scene.answers.get(&id)), (Some(&true), Some(&false)));
    assert_eq!((scene.machine.role(), scene.state().conn), (Role::Primary, ConnectionState::Connected));

    let later = scene.read(3, 1);
    assert_eq!(scene.replies.get(&later), Some(&true), "it serves");
    scene.event(Event::Openers { volume: 0, openers: 0 });
    let again = scene.command(Command::Down);
    scene.say(Stream::Meta, &Packet::ConnectionStateChangeReply(1));
    assert_eq!((scene.answers.get(&again), scene.state().disk), (Some(&true), DiskState::Diskless));
}

/// A demotion's metadata write is so slow that the node detaches, becomes Primary on the peer's disk, and is demoted
/// again. Both demotions get a reply.
#[test]
fn demotion_delayed_by_a_slow_disk_gets_a_reply_despite_a_second_one() {
    let mut scene = Scene::begin();
    scene.shake_hands(&EQUAL);
    scene.promote();
    scene.holds_back = |_| true;
    let first = scene.command(Command::Secondary);
    let promotion = scene.command(Command::Primary { force: false });
    scene.say(Stream::Meta, &Packet::StateChangeReply(1));
    assert_eq!((scene.answers.get(&first), scene.answers.get(&promotion)), (None, None));
    scene.command(Command::Detach { volume: 0, force: true });
    assert_eq!((scene.answers.get(&promotion), scene.state().disk), (Some(&true), DiskState::Failed));
    scene.order(Command::Secondary);
    assert_eq!(scene.answers.get(&first), None, "its disk has not answered");
    scene.let_go();
    assert_eq!((scene.answers.get(&first), scene.state().disk), (Some(&true), DiskState::Diskless));
}

/// A split brain is resolved against a Primary that is in use (`rr-conflict`).
#[test]
fn primary_becomes_sync_target_only_with_rr_conflict_violently() {
    use ConnectionState::{StandAlone, WfBitMapT, WfConnection};
    for (policy, expected, handler) in [
        (RoleConflict::Disconnect, StandAlone, None),
        (RoleConflict::CallPriLost, StandAlone, Some(Handler::PriLost)),
        (RoleConflict::RetryConnect, WfConnection, None),
        (RoleConflict::Violently, WfBitMapT, None),
    ] {
        let mut settings = with(&[Handler::PriLost]);
        settings.peers[0].role_conflict = policy;
        settings.peers[0].after_split_brain =
            [AfterSplitBrain::DiscardLeastChanges, AfterSplitBrain::ViolentlyAs0p, AfterSplitBrain::Disconnect];
        let mut scene = Scene::begin_with(settings);
        scene.promote();
        scene.write(1, 1);
        scene.shake_hands(&Theirs { changed_blocks: 2, ..NEWER });
        assert_eq!((scene.state().conn, scene.handler()), (expected, handler), "{policy:?}");
    }
}

/// A diskless Primary has read from this disk. If it returns, it must be able to see that another node has been
/// Primary.
#[test]
fn promotion_after_a_diskless_primary_changes_the_generation() {
    let mut scene = Scene::begin();
    scene.open_streams(&EQUAL);
    let word = StateWord::default()
        .with_role(Role::Primary.number())
        .with_conn(ConnectionState::WfReportParams.number())
        .with_disk(DiskState::Diskless.number());
    scene.say(Stream::Data, &Packet::State(word));
    assert_eq!((scene.state().conn, scene.state().peer), (ConnectionState::Connected, Role::Primary));
    let read_there = scene.generations();
    scene.cut();
    scene.promote();
    let ours = scene.generations();
    assert!(!ours.current.same_as(read_there.current));
    assert!(ours.bitmap[0].same_as(read_there.bitmap[0]), "the disk that it once had is as old as before");
}

/// A peer that started a generation for this node's lost disk looks the same as one that was Primary and wrote
/// meanwhile.
#[test]
fn diskless_primary_refuses_a_peer_with_an_unknown_generation() {
    let mut scene = Scene::begin();
    scene.shake_hands(&EQUAL);
    scene.promote();
    scene.order(Command::Detach { volume: 0, force: true });
    scene.cut();
    scene.greet(&NEWER);
    assert_eq!(scene.state().conn, ConnectionState::StandAlone);
    scene.order(Command::Secondary);
    scene.shake_hands(&NEWER);
    assert_eq!(scene.state().conn, ConnectionState::Connected);
}

#[test]
fn primary_target_refuses_its_disk_if_inconsistent_was_not_recorded() {
    let mut scene = Scene::begin();
    let as_good = scene.stable.clone();
    scene.become_target(&[3]);
    scene.say(Stream::Data, &Packet::SyncUuid(GenerationId(0x3000)));
    scene.promote();
    scene.cut();
    scene.order(Command::Detach { volume: 0, force: true });
    assert_eq!(scene.machine.volumes[VolumeIndex(0)].generations.exposed, THEIRS);
    // The generations reveal nothing if the resync was between equal ones.
    for exposed in [THEIRS, COMMON] {
        scene.machine.volumes[VolumeIndex(0)].generations.exposed = exposed;
        (scene.view, scene.stable) = (as_good.clone(), as_good.clone());
        let id = scene.command(Command::Attach { volume: 0, facts: scene.device() });
        assert_eq!((scene.answers.get(&id), scene.state().disk), (Some(&false), DiskState::Diskless));
    }
}

/// A Primary that wrote alone and then lost its disk. Its peer is diskless too, and reports the previous generation.
fn offered_an_old_disk() -> Scene {
    let mut scene = Scene::begin();
    scene.promote();
    scene.write(5, 1);
    scene.greet(&EQUAL);
    scene.say_state(ConnectionState::WfReportParams, DiskState::Diskless, DiskState::Unknown);
    scene.order(Command::Detach { volume: 0, force: true });
    scene.say_uuids(&EQUAL);
    scene
}

#[test]
fn old_peer_disk_attached_concurrently_stays_diskless_until_compared() {
    let mut scene = offered_an_old_disk();
    scene.attach();
    scene.say_state(ConnectionState::Connected, DiskState::Negotiating, DiskState::Diskless);
    assert_eq!((scene.state().disk, scene.state().pdsk), (DiskState::Negotiating, DiskState::Diskless));
    scene.say_uuids(&EQUAL);
    scene.say_state(ConnectionState::WfBitMapT, DiskState::Outdated, DiskState::Consistent);
    assert_eq!((scene.state().disk, scene.state().conn), (DiskState::UpToDate, ConnectionState::WfBitMapS));
}

/// The local attach forgets the peer's generations, in order to compare those in its reply.
#[test]
fn old_peer_stays_outdated_when_its_state_crosses_a_local_attach() {
    let mut scene = offered_an_old_disk();
    scene.say_state(ConnectionState::Connected, DiskState::Negotiating, DiskState::Diskless);
    assert_eq!(scene.state().pdsk, DiskState::Outdated);
    scene.attach();
    scene.say_state(ConnectionState::Connected, DiskState::UpToDate, DiskState::Diskless);
    assert_eq!((scene.state().disk, scene.state().pdsk), (DiskState::Negotiating, DiskState::Outdated));
}

#[test]
fn an_older_peer_is_not_served_from_if_our_disk_fails_in_the_handshake() {
    let mut scene = Scene::begin();
    scene.promote();
    scene.write(5, 1);
    scene.greet(&EQUAL);
    scene.holds_back = |_| true;
    scene.read(5, 1);
    scene.fail_held();
    scene.say_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
    assert_eq!((scene.state().disk, scene.state().pdsk), (DiskState::Diskless, DiskState::Outdated));
    // The same holds when the peer reconnects unaware that it is outdated.
    scene.cut();
    scene.shake_hands(&EQUAL);
    assert_ne!(scene.state().pdsk, DiskState::UpToDate);
}

#[test]
fn no_policy_prefers_a_primarys_attaching_disk_over_the_one_in_use() {
    let mut settings = settings();
    settings.peers[0].after_split_brain[1] = AfterSplitBrain::DiscardSecondary;
    let mut scene = Scene::begin_with(settings);
    scene.promote();
    scene.write(1, 1);
    scene.order(Command::Secondary);
    scene.order(Command::Detach { volume: 0, force: false });
    scene.shake_hands(&NEWER);
    scene.promote();
    scene.command(Command::Attach { volume: 0, facts: scene.device() });
    assert_eq!(scene.state().disk, DiskState::Negotiating);
    scene.say_uuids(&NEWER);
    scene.say_state(ConnectionState::Connected, DiskState::UpToDate, DiskState::Negotiating);
    let View { conn, disk, pdsk, .. } = scene.state();
    assert_eq!((conn, disk, pdsk), (ConnectionState::Connected, DiskState::Diskless, DiskState::UpToDate));
}

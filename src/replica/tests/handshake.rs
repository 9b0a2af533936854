//! Tests of handshake decisions, split-brain policies and role changes.

use shimai_generation::RoleConflict;
use shimai_wire::packet::StateChange;

use super::handlers::with;
use super::*;
use crate::index::{PeerIndex, VolumeIndex};

/// Pages of the bitmap are the only metadata that is written without a flush and without FUA.
fn is_bitmap_write(operation: &DiskOperation) -> bool {
    matches!(operation, DiskOperation::Write { area: Area::Metadata, preflush: false, fua: false, .. })
}

#[test]
fn a_peer_that_leaves_and_outdates_itself_leaves_a_new_generation_at_once() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    assert!(fixture.generations().current.same_as(COMMON));
    let mask = StateWord::default().with_conn(31).with_disk(15);
    let value =
        StateWord::default().with_conn(ConnectionState::Disconnecting.number()).with_disk(DiskState::Outdated.number());
    fixture.peer_sends(Stream::Data, &Packet::ConnectionStateChangeRequest(StateChange { mask, value }));

    let generations = fixture.generations();
    assert!(!generations.current.same_as(COMMON), "before its streams have ended");
    assert!(generations.bitmap[0].same_as(COMMON));
    assert_eq!(fixture.state().pdsk, DiskState::Outdated);
    assert!(fixture.sent.contains(&Packet::ConnectionStateChangeReply(1)));
}

/// Each node must decide from the count that it sent, or their results conflict. With one change against two the
/// Primary loses, and then no resync starts.
#[test]
fn split_brain_is_decided_by_the_change_counts_that_were_sent() {
    let mut settings = settings();
    settings.peers[0].after_split_brain =
        [AfterSplitBrain::DiscardLeastChanges, AfterSplitBrain::Consensus, AfterSplitBrain::Disconnect];
    for (peer_blocks, expected) in [(2, ConnectionState::StandAlone), (0, ConnectionState::WfBitMapS)] {
        let mut fixture = Fixture::with_settings(settings.clone());
        fixture.promote();
        fixture.write(1, 1);
        fixture.begin_handshake(&PeerHandshake { changed_blocks: peer_blocks, ..NEWER });
        (10..13).for_each(|block| {
            fixture.write(block, 1);
        });
        assert_eq!(fixture.bits(), [1, 10, 11, 12]);
        fixture.peer_sends_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
        assert_eq!(fixture.state().conn, expected);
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
        let mut fixture = Fixture::with_settings(settings.clone());
        fixture.promote();
        fixture.write(1, 1);
        if has_users {
            fixture.event(Event::Openers { volume: 0, openers: 1 });
        }
        fixture.begin_handshake(&PeerHandshake { changed_blocks: 2, ..NEWER });
        let word = StateWord::default()
            .with_role(Role::Primary.number())
            .with_conn(ConnectionState::WfReportParams.number())
            .with_disk(DiskState::UpToDate.number());
        fixture.peer_sends(Stream::Data, &Packet::State(word));
        let is_called = |handler| fixture.handlers.iter().any(|(_, called)| *called == handler);
        assert!(is_called(Handler::InitialSplitBrain));
        assert_eq!([Handler::PriLostAfterSb, Handler::SplitBrain].map(is_called), [has_users; 2]);
        let expected = if has_users { Role::Primary } else { Role::Secondary };
        assert_eq!(fixture.resource.role(), expected);
        assert_eq!(fixture.resource.peers[PeerIndex(0)].split_brain.discards_my_data(), !has_users);
        if !has_users {
            fixture.promote();
            assert!(!fixture.resource.peers[PeerIndex(0)].split_brain.discards_my_data());
        }
    }
}

#[test]
fn a_dry_run_changes_nothing() {
    for (writes_alone, theirs) in [(false, EQUAL), (false, NEWER), (true, EQUAL)] {
        let mut fixture = Fixture::new();
        if writes_alone {
            fixture.promote();
            fixture.write(3, 1);
        }
        // Let the periodic write-back save the bitmap.
        fixture.advance_time(Duration::from_secs(10));
        let before = (fixture.generations(), fixture.bits(), fixture.state().disk, fixture.view.clone());
        fixture.complete_handshake(&PeerHandshake { dry_run: true, ..theirs });
        assert_eq!(fixture.state().conn, ConnectionState::StandAlone);
        fixture.advance_time(Duration::from_secs(10));
        let after = (fixture.generations(), fixture.bits(), fixture.state().disk, fixture.view.clone());
        assert!(before == after, "{:?}", (after.0, after.1, after.2));
        assert!(!fixture.sent.iter().any(|packet| matches!(packet, Packet::Bitmap(_) | Packet::CompressedBitmap(_))));
    }
}

/// The command's reply does not wait for the bitmap pages.
#[test]
fn an_invalidated_disk_is_synced_whole_after_a_power_loss_too() {
    for connected in [false, true] {
        let mut fixture = Fixture::new();
        if connected {
            fixture.complete_handshake(&EQUAL);
        }
        fixture.hold_filter = is_bitmap_write;
        let id = fixture.command(Command::Invalidate { volume: 0 });
        if connected {
            fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
        }
        assert_eq!(fixture.command_results.get(&id), Some(&true));
        fixture.advance_time(Duration::from_secs(3));
        assert!(!fixture.held_operations.is_empty(), "its pages are on their way");

        fixture.lose_power();
        let blocks = fixture.resource.device_sectors(0).div_ceil(BLOCK_SECTORS);
        assert_eq!((fixture.state().disk, fixture.bits().len() as u64), (DiskState::Inconsistent, blocks));
    }
}

/// During `down` a Primary demotes itself. The reply to that internal demotion must not count as the reply to `down`.
#[test]
fn down_on_a_primary_replies_only_after_its_disk_is_closed() {
    let mut fixture = Fixture::new();
    fixture.promote();
    fixture.write(3, 1);
    fixture.hold_filter = |_| true;
    let ids = [CommandId::OF_THE_LOOP, CommandId::OF_THE_MACHINE];
    fixture.event(Event::Command { id: ids[0], command: Command::Down });
    let mut has_waited = false;
    while !fixture.held_operations.is_empty() {
        let reply = ids.map(|id| fixture.command_results.contains_key(&id.0));
        assert!(!reply[0], "it is {} and {}", fixture.resource.role(), fixture.state().disk);
        has_waited |= reply[1];
        let (ticket, operation) = fixture.held_operations.remove(0);
        let event = fixture.complete_operation(ticket, &operation);
        fixture.event(event);
    }
    assert!(has_waited, "it was demoted before its disk was closed");
    assert_eq!((fixture.command_results.get(&ids[0].0), fixture.state().disk), (Some(&true), DiskState::Diskless));
}

/// A client may open a Primary at any time, even while it waits to be demoted.
#[test]
fn down_is_refused_if_a_client_opens_the_volume_meanwhile() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    let write = fixture.write(3, 1);
    let id = fixture.command(Command::Down);
    assert_eq!(fixture.command_results.get(&id), None, "the peer has not written it");
    fixture.event(Event::Openers { volume: 0, openers: 1 });
    let block_id = fixture.last_sent(|packet| if let Packet::Data(data) = packet { Some(data.block_id) } else { None });
    fixture.peer_sends(Stream::Meta, &Packet::WriteAck(BlockAck { block_id, ..ack(3, 1) }));
    let barrier = fixture.last_sent(|packet| if let Packet::Barrier(barrier) = packet { Some(*barrier) } else { None });
    fixture.peer_sends(Stream::Meta, &Packet::BarrierAck { barrier, writes: 1 });
    assert_eq!((fixture.replies.get(&write), fixture.command_results.get(&id)), (Some(&true), Some(&false)));
    assert_eq!((fixture.resource.role(), fixture.state().conn), (Role::Primary, ConnectionState::Connected));

    let later = fixture.read(3, 1);
    assert_eq!(fixture.replies.get(&later), Some(&true), "it serves");
    fixture.event(Event::Openers { volume: 0, openers: 0 });
    let again = fixture.command(Command::Down);
    fixture.peer_sends(Stream::Meta, &Packet::ConnectionStateChangeReply(1));
    assert_eq!((fixture.command_results.get(&again), fixture.state().disk), (Some(&true), DiskState::Diskless));
}

/// A demotion's metadata write is so slow that the node detaches, becomes Primary on the peer's disk, and is demoted
/// again. Both demotions get a reply.
#[test]
fn demotion_delayed_by_a_slow_disk_gets_a_reply_despite_a_second_one() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.hold_filter = |_| true;
    let first = fixture.command(Command::Secondary);
    let promotion = fixture.command(Command::Primary { force: false });
    fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
    assert_eq!((fixture.command_results.get(&first), fixture.command_results.get(&promotion)), (None, None));
    fixture.command(Command::Detach { volume: 0, force: true });
    assert_eq!((fixture.command_results.get(&promotion), fixture.state().disk), (Some(&true), DiskState::Failed));
    fixture.run_command(Command::Secondary);
    assert_eq!(fixture.command_results.get(&first), None, "its disk has not answered");
    fixture.release_disk_operations();
    assert_eq!((fixture.command_results.get(&first), fixture.state().disk), (Some(&true), DiskState::Diskless));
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
        let mut fixture = Fixture::with_settings(settings);
        fixture.promote();
        fixture.write(1, 1);
        fixture.complete_handshake(&PeerHandshake { changed_blocks: 2, ..NEWER });
        assert_eq!((fixture.state().conn, fixture.handler()), (expected, handler), "{policy:?}");
    }
}

/// A diskless Primary has read from this disk. If it returns, it must be able to see that another node has been
/// Primary.
#[test]
fn promotion_after_a_diskless_primary_changes_the_generation() {
    let mut fixture = Fixture::new();
    fixture.open_streams(&EQUAL);
    let word = StateWord::default()
        .with_role(Role::Primary.number())
        .with_conn(ConnectionState::WfReportParams.number())
        .with_disk(DiskState::Diskless.number());
    fixture.peer_sends(Stream::Data, &Packet::State(word));
    assert_eq!((fixture.state().conn, fixture.state().peer), (ConnectionState::Connected, Role::Primary));
    let read_there = fixture.generations();
    fixture.close_from_peer();
    fixture.promote();
    let ours = fixture.generations();
    assert!(!ours.current.same_as(read_there.current));
    assert!(ours.bitmap[0].same_as(read_there.bitmap[0]), "the disk that it once had is as old as before");
}

/// A peer that started a generation for this node's lost disk looks the same as one that was Primary and wrote
/// meanwhile.
#[test]
fn diskless_primary_refuses_a_peer_with_an_unknown_generation() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.run_command(Command::Detach { volume: 0, force: true });
    fixture.close_from_peer();
    fixture.begin_handshake(&NEWER);
    assert_eq!(fixture.state().conn, ConnectionState::StandAlone);
    fixture.run_command(Command::Secondary);
    fixture.complete_handshake(&NEWER);
    assert_eq!(fixture.state().conn, ConnectionState::Connected);
}

#[test]
fn primary_target_refuses_its_disk_if_inconsistent_was_not_recorded() {
    let mut fixture = Fixture::new();
    let good_image = fixture.stable.clone();
    fixture.become_target(&[3]);
    fixture.peer_sends(Stream::Data, &Packet::SyncUuid(GenerationId(0x3000)));
    fixture.promote();
    fixture.close_from_peer();
    fixture.run_command(Command::Detach { volume: 0, force: true });
    assert_eq!(fixture.resource.volumes[VolumeIndex(0)].generations.exposed, PEER_GENERATION);
    // The generations reveal nothing if the resync was between equal ones.
    for exposed in [PEER_GENERATION, COMMON] {
        fixture.resource.volumes[VolumeIndex(0)].generations.exposed = exposed;
        (fixture.view, fixture.stable) = (good_image.clone(), good_image.clone());
        let id = fixture.command(Command::Attach { volume: 0, facts: fixture.device() });
        assert_eq!((fixture.command_results.get(&id), fixture.state().disk), (Some(&false), DiskState::Diskless));
    }
}

/// A Primary that wrote alone and then lost its disk. Its peer is diskless too, and reports the previous generation.
fn offered_an_old_disk() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.promote();
    fixture.write(5, 1);
    fixture.begin_handshake(&EQUAL);
    fixture.peer_sends_state(ConnectionState::WfReportParams, DiskState::Diskless, DiskState::Unknown);
    fixture.run_command(Command::Detach { volume: 0, force: true });
    fixture.peer_sends_uuids(&EQUAL);
    fixture
}

#[test]
fn old_peer_disk_attached_concurrently_stays_diskless_until_compared() {
    let mut fixture = offered_an_old_disk();
    fixture.attach();
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::Negotiating, DiskState::Diskless);
    assert_eq!((fixture.state().disk, fixture.state().pdsk), (DiskState::Negotiating, DiskState::Diskless));
    fixture.peer_sends_uuids(&EQUAL);
    fixture.peer_sends_state(ConnectionState::WfBitMapT, DiskState::Outdated, DiskState::Consistent);
    assert_eq!((fixture.state().disk, fixture.state().conn), (DiskState::UpToDate, ConnectionState::WfBitMapS));
}

/// The local attach forgets the peer's generations, in order to compare those in its reply.
#[test]
fn old_peer_stays_outdated_when_its_state_crosses_a_local_attach() {
    let mut fixture = offered_an_old_disk();
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::Negotiating, DiskState::Diskless);
    assert_eq!(fixture.state().pdsk, DiskState::Outdated);
    fixture.attach();
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::UpToDate, DiskState::Diskless);
    assert_eq!((fixture.state().disk, fixture.state().pdsk), (DiskState::Negotiating, DiskState::Outdated));
}

#[test]
fn an_older_peer_is_not_served_from_if_our_disk_fails_in_the_handshake() {
    let mut fixture = Fixture::new();
    fixture.promote();
    fixture.write(5, 1);
    fixture.begin_handshake(&EQUAL);
    fixture.hold_filter = |_| true;
    fixture.write(5, 1);
    fixture.fail_held();
    fixture.peer_sends_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
    assert_eq!((fixture.state().disk, fixture.state().pdsk), (DiskState::Diskless, DiskState::Outdated));
    // The same holds when the peer reconnects unaware that it is outdated.
    fixture.close_from_peer();
    fixture.complete_handshake(&EQUAL);
    assert_ne!(fixture.state().pdsk, DiskState::UpToDate);
}

#[test]
fn no_policy_prefers_a_primarys_attaching_disk_over_the_one_in_use() {
    let mut settings = settings();
    settings.peers[0].after_split_brain[1] = AfterSplitBrain::DiscardSecondary;
    let mut fixture = Fixture::with_settings(settings);
    fixture.promote();
    fixture.write(1, 1);
    fixture.run_command(Command::Secondary);
    fixture.run_command(Command::Detach { volume: 0, force: false });
    fixture.complete_handshake(&NEWER);
    fixture.promote();
    fixture.command(Command::Attach { volume: 0, facts: fixture.device() });
    assert_eq!(fixture.state().disk, DiskState::Negotiating);
    fixture.peer_sends_uuids(&NEWER);
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::UpToDate, DiskState::Negotiating);
    let View { conn, disk, pdsk, .. } = fixture.state();
    assert_eq!((conn, disk, pdsk), (ConnectionState::Connected, DiskState::Diskless, DiskState::UpToDate));
}

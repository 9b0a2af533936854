//! Tests of fencing an absent peer: each policy, each exit code, and the peer's return.

use shimai_control::status::Parting;
use shimai_wire::packet::StateChange;

use super::*;
use crate::index::VolumeIndex;
use crate::settings::Fencing;

fn fencing(policy: Fencing) -> Settings {
    let mut settings = settings();
    settings.peers[0].fencing = policy;
    settings.handlers =
        BTreeMap::from([(Handler::FencePeer, "fence".to_owned()), (Handler::UnfencePeer, "unfence".to_owned())]);
    settings
}

/// A Primary with a connected, in-sync peer.
fn primary(policy: Fencing) -> Fixture {
    let mut fixture = Fixture::with_settings(fencing(policy));
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    assert_eq!(fixture.handler(), None);
    fixture
}

/// Closes the connection from the peer's side. The node starts reconnecting.
fn lose(fixture: &mut Fixture) {
    let socket = fixture.link[0];
    fixture.event(Event::Closed { socket, reason: "cut".into() });
}

/// A Primary with resource-and-stonith that has lost its peer with a write in flight.
fn frozen() -> (Fixture, u64) {
    let mut fixture = primary(Fencing::ResourceAndStonith);
    let write = fixture.write(3, 1);
    lose(&mut fixture);
    (fixture, write)
}

fn replied(fixture: &Fixture, id: u64) -> Option<bool> {
    fixture.replies.get(&id).copied()
}

/// Recognizes a superblock write as a metadata write with FUA.
fn is_superblock(operation: &DiskOperation) -> bool {
    matches!(operation, DiskOperation::Write { area: Area::Metadata, fua: true, .. })
}

fn is_suspended(fixture: &Fixture) -> bool {
    fixture.resource.status(fixture.now).suspended.fencing
}

#[test]
fn previous_shutdown_state_is_reported_until_the_peer_connects() {
    let last_shutdown = |fixture: &Fixture| fixture.resource.status(fixture.now).peers[0].volumes[0].parting;
    let mut fixture = primary(Fencing::DontCare);
    assert_eq!(last_shutdown(&fixture), Parting::Ordinary);
    fixture.lose_power();
    assert_eq!(last_shutdown(&fixture), Parting::Ordinary, "the peer was there");
    fixture.promote();
    fixture.lose_power();
    assert_eq!(last_shutdown(&fixture), Parting::Alone);
    fixture.begin_handshake(&EQUAL);
    assert_eq!(last_shutdown(&fixture), Parting::Alone, "it may find a split brain yet");
    fixture.peer_sends_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
    assert_eq!(last_shutdown(&fixture), Parting::Ordinary);

    let mut fixture = primary(Fencing::ResourceOnly);
    lose(&mut fixture);
    fixture.end_handler(Handler::FencePeer, Some(4));
    assert_eq!(last_shutdown(&fixture), Parting::PeerOutdated);
    fixture.lose_power();
    assert_eq!(last_shutdown(&fixture), Parting::PeerOutdated);
}

#[test]
fn dont_care_policy_runs_no_fence_handler() {
    let mut fixture = primary(Fencing::DontCare);
    let write = fixture.write(3, 1);
    lose(&mut fixture);
    assert_eq!((fixture.handler(), replied(&fixture, write)), (None, Some(true)));
    assert_ne!(fixture.generations().current.masked(), COMMON.masked());
}

#[test]
fn resource_only_keeps_serving_while_the_handler_runs() {
    let mut fixture = primary(Fencing::ResourceOnly);
    let write = fixture.write(3, 1);
    lose(&mut fixture);
    assert_eq!((fixture.handler(), is_suspended(&fixture)), (Some(Handler::FencePeer), false));
    assert_eq!(replied(&fixture, write), Some(true));
    assert_ne!(fixture.generations().current.masked(), COMMON.masked(), "a generation of its own at once");
    fixture.end_handler(Handler::FencePeer, Some(4));
    assert_eq!(fixture.state().pdsk, DiskState::Outdated);
}

#[test]
fn stonith_freezes_until_the_peer_is_known_not_to_be_in_use() {
    for (exit, pdsk) in
        [(3, DiskState::Inconsistent), (4, DiskState::Outdated), (5, DiskState::Outdated), (7, DiskState::Outdated)]
    {
        let (mut fixture, write) = frozen();
        let later = fixture.write(9, 1);
        assert!(is_suspended(&fixture));
        assert_eq!([write, later].map(|id| replied(&fixture, id)), [None; 2], "exit code {exit}");
        assert_eq!(fixture.generations().current.masked(), COMMON.masked(), "nothing has been begun");
        assert_eq!(fixture.state().word().susp_fen(), 1);

        fixture.hold_filter = |operation| matches!(operation, DiskOperation::Write { area: Area::Metadata, .. });
        fixture.end_handler(Handler::FencePeer, Some(exit));
        assert_eq!(fixture.state().pdsk, pdsk, "exit code {exit}");
        assert!(!is_suspended(&fixture));
        assert_ne!(fixture.generations().current.masked(), COMMON.masked());
        assert_eq!(replied(&fixture, write), None, "the generation is not durable");
        fixture.release_disk_operations();
        assert_eq!([write, later].map(|id| replied(&fixture, id)), [Some(true); 2]);
        assert_eq!(fixture.bits(), [3, 9]);
    }
}

#[test]
fn inconclusive_fence_exit_code_keeps_io_frozen() {
    for exit in [Some(6), Some(0), Some(1), Some(20), None] {
        let (mut fixture, write) = frozen();
        fixture.end_handler(Handler::FencePeer, exit);
        assert!(is_suspended(&fixture), "{exit:?}");
        assert_eq!(fixture.state().pdsk, DiskState::Unknown);
        assert_eq!(fixture.state().disk, DiskState::UpToDate, "a Primary's disk does not become old: {exit:?}");
        assert_eq!((replied(&fixture, write), fixture.handler()), (None, None));
        assert_eq!(fixture.generations().current.masked(), COMMON.masked());
        // The operator overrides the freeze.
        fixture.run_command(Command::ResumeIo);
        assert_eq!((replied(&fixture, write), is_suspended(&fixture)), (Some(true), false));
        assert_ne!(fixture.generations().current.masked(), COMMON.masked());
    }
}

#[test]
fn without_a_handler_a_peer_cannot_be_fenced() {
    let mut settings = fencing(Fencing::ResourceAndStonith);
    settings.handlers.clear();
    let mut fixture = Fixture::with_settings(settings);
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    let write = fixture.write(3, 1);
    lose(&mut fixture);
    assert_eq!((fixture.handler(), replied(&fixture, write), is_suspended(&fixture)), (None, None, true));
}

/// The peer returns before it is fenced, and the resync brings it the frozen write.
#[test]
fn returning_peer_gets_the_frozen_write_by_resync() {
    let (mut fixture, write) = frozen();
    fixture.force_disconnect();
    fixture.complete_handshake(&EQUAL);
    assert_eq!(fixture.state().conn, ConnectionState::WfBitMapS, "our bits count");
    assert_eq!(fixture.generations().current.masked(), COMMON.masked());
    assert_eq!(replied(&fixture, write), None, "it may not have come to the same, and hold our generation as good");
    // The handler's result is obsolete now that the peer is back.
    fixture.end_handler(Handler::FencePeer, Some(4));
    assert_eq!((fixture.state().pdsk, replied(&fixture, write)), (DiskState::Consistent, None));

    fixture.hold_filter = is_superblock;
    fixture.peer_sends_bitmap(&[]);
    assert_eq!((fixture.state().conn, replied(&fixture, write)), (ConnectionState::WfBitMapS, None), "not durable");
    fixture.release_disk_operations();
    assert_eq!((replied(&fixture, write), is_suspended(&fixture)), (Some(true), false));
    let generations = fixture.generations();
    assert_ne!(generations.current.masked(), COMMON.masked());
    assert_eq!(fixture.state().conn, ConnectionState::SyncSource);
    let announced = fixture.sent.iter().filter_map(|packet| match packet {
        Packet::Uuids(uuids) => Some(uuids.current),
        Packet::SyncUuid(id) => Some(*id),
        _ => None,
    });
    let last: Vec<_> = announced.collect();
    assert!(
        last.ends_with(&[generations.current, generations.bitmap[0]]),
        "what it will have, then the resync: {last:?}"
    );

    let request = BlockRequest { sector: BlockIndex(3).sector(), block_id: BlockId::RESYNC, bytes: 4096 };
    fixture.peer_sends(Stream::Data, &Packet::ResyncDataRequest(request));
    fixture.peer_sends(Stream::Meta, &Packet::ResyncWriteAck(ack(3, 1)));
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::UpToDate, DiskState::UpToDate);
    assert_eq!((fixture.state().conn, fixture.bits()), (ConnectionState::Connected, vec![]));
    assert_eq!(fixture.handler(), Some(Handler::UnfencePeer));
}

/// A paused resync must not delay applications.
#[test]
fn frozen_write_does_not_wait_for_a_paused_resync() {
    let holds: [fn(&mut Fixture); 3] = [
        |fixture| fixture.run_command(Command::PauseSync { volume: 0 }),
        |fixture| fixture.event(Event::ResyncOrder { volume: 0, held: true }),
        |_| {},
    ];
    for (number, hold) in holds.into_iter().enumerate() {
        let (mut fixture, write) = frozen();
        hold(&mut fixture);
        fixture.force_disconnect();
        fixture.complete_handshake(&EQUAL);
        fixture.peer_sends_bitmap(&[]);
        let conn = if number < 2 { ConnectionState::PausedSyncS } else { ConnectionState::SyncSource };
        assert_eq!((fixture.state().conn, fixture.all_sent(requested_sector_of)), (conn, vec![]));
        assert_eq!((replied(&fixture, write), is_suspended(&fixture)), (Some(true), false), "hold {number}");
        let later = fixture.write(9, 1);
        assert_eq!((replied(&fixture, later), fixture.bits()), (None, vec![3]), "mirrored all the same");
    }
}

/// A target may send its bitmap late, because it first saves the data that it will lose, possibly in a handler.
#[test]
fn frozen_write_waits_for_the_targets_state_but_not_its_bitmap() {
    let (mut fixture, write) = frozen();
    fixture.force_disconnect();
    fixture.complete_handshake(&EQUAL);
    assert_eq!(replied(&fixture, write), None);
    fixture.peer_sends_state(ConnectionState::WfBitMapT, DiskState::Outdated, DiskState::UpToDate);
    assert_eq!((fixture.state().conn, replied(&fixture, write)), (ConnectionState::WfBitMapS, Some(true)));
    let later = fixture.write(9, 1);
    assert_eq!((replied(&fixture, later), fixture.bits()), (Some(true), vec![3, 9]));
    // The peer is lost again before the resync has its UUID. It is Outdated, so no handler runs, and the bitmap still
    // shows what it lacks.
    lose(&mut fixture);
    let last = fixture.write(5, 1);
    assert_eq!((is_suspended(&fixture), replied(&fixture, last)), (false, Some(true)));
    fixture.force_disconnect();
    fixture.complete_handshake(&EQUAL);
    assert_eq!(fixture.state().conn, ConnectionState::WfBitMapS);
    fixture.peer_sends_bitmap(&[]);
    assert_eq!((fixture.state().conn, fixture.bits()), (ConnectionState::SyncSource, vec![3, 5, 9]));
}

/// Lets the node connect to a hung peer, whose kernel accepts the connection but which sends nothing.
fn connect_to_hung_peer(fixture: &mut Fixture) {
    fixture.advance_time(Duration::from_secs(1));
    assert_eq!((fixture.state().conn, fixture.handler()), (ConnectionState::WfReportParams, Some(Handler::FencePeer)));
}

#[test]
fn hung_peer_that_accepts_connections_does_not_count_as_back() {
    let (mut fixture, write) = frozen();
    connect_to_hung_peer(&mut fixture);
    fixture.advance_time(Duration::from_secs(10_000));
    assert_eq!(
        (fixture.handlers.len(), replied(&fixture, write)),
        (1, None),
        "it is called again and again, and asked about once"
    );
    connect_to_hung_peer(&mut fixture);
    fixture.end_handler(Handler::FencePeer, Some(7));
    assert_eq!((fixture.state().pdsk, replied(&fixture, write)), (DiskState::Outdated, Some(true)));
    assert_eq!((is_suspended(&fixture), fixture.handler()), (false, None));
    fixture.advance_time(Duration::from_secs(1));
    assert_eq!(fixture.state().conn, ConnectionState::WfReportParams, "it is looked for all the same");
}

#[test]
fn resume_io_does_not_wait_for_a_silent_handshake() {
    let (mut fixture, write) = frozen();
    connect_to_hung_peer(&mut fixture);
    fixture.run_command(Command::ResumeIo);
    assert_eq!((is_suspended(&fixture), replied(&fixture, write)), (false, Some(true)));
}

#[test]
fn promotion_waits_for_fence_peer_despite_a_silent_connection() {
    for (exit, expected) in [(4, true), (1, false)] {
        let mut fixture = Fixture::with_settings(fencing(Fencing::ResourceAndStonith));
        let id = fixture.command(Command::Primary { force: false });
        fixture.run_command(Command::Connect { discard_my_data: false, without_undo: false });
        connect_to_hung_peer(&mut fixture);
        assert_eq!(fixture.command_results.get(&id), None);
        fixture.end_handler(Handler::FencePeer, Some(exit));
        assert_eq!(fixture.command_results.get(&id), Some(&expected), "exit code {exit}");
    }
}

/// The peer continued alone meanwhile, so its data is newer rather than diverged.
#[test]
fn takeover_from_a_frozen_primary_causes_no_split_brain() {
    let (mut fixture, write) = frozen();
    fixture.force_disconnect();
    fixture.complete_handshake(&NEWER);
    assert_eq!(fixture.state().conn, ConnectionState::StandAlone, "a Primary does not become target");
    assert_eq!((replied(&fixture, write), is_suspended(&fixture)), (None, true));
    assert_eq!(fixture.generations().current.masked(), COMMON.masked());
}

/// An older peer ignores the bitmap between equal generations, so the next attempt shows it a new one.
#[test]
fn frozen_primary_starts_a_generation_for_an_older_protocol_peer() {
    let (mut fixture, write) = frozen();
    fixture.force_disconnect();
    fixture.run_command(Command::Connect { discard_my_data: false, without_undo: false });
    let features = Features::TRIM;
    fixture.peer_sends(
        Stream::Data,
        &Packet::ConnectionFeatures(ConnectionFeatures { features, ..ConnectionFeatures::OURS }),
    );
    assert!(fixture.state().conn < ConnectionState::WfReportParams, "this attempt has ended");
    let generations = fixture.generations();
    assert_ne!(generations.current.masked(), COMMON.masked());
    assert_eq!(generations.bitmap[0].masked(), COMMON.masked(), "the bits count from what the peer has");
    assert_eq!((replied(&fixture, write), is_suspended(&fixture)), (None, true));
    // The next attempt is not refused.
    fixture.force_disconnect();
    fixture.run_command(Command::Connect { discard_my_data: false, without_undo: false });
    fixture.peer_sends(
        Stream::Data,
        &Packet::ConnectionFeatures(ConnectionFeatures { features, ..ConnectionFeatures::OURS }),
    );
    assert_eq!(fixture.state().conn, ConnectionState::WfReportParams);
    assert_eq!(fixture.generations().current, generations.current);
}

#[test]
fn promotion_without_the_peer_runs_fence_peer_first() {
    for (exit, expected) in [(Some(4), true), (Some(5), true), (Some(7), true), (Some(6), false), (Some(1), false)] {
        let mut fixture = Fixture::with_settings(fencing(Fencing::ResourceOnly));
        // It is unknown whether the peer has newer data.
        assert_eq!(fixture.state().disk, DiskState::Consistent);
        let id = fixture.command(Command::Primary { force: false });
        assert_eq!((fixture.command_results.get(&id), fixture.handler()), (None, Some(Handler::FencePeer)));
        if exit == Some(5) {
            // Exit code 5 has no effect without an UpToDate disk.
            fixture.end_handler(Handler::FencePeer, exit);
            assert_eq!(fixture.command_results.get(&id), Some(&false));
            continue;
        }
        fixture.end_handler(Handler::FencePeer, exit);
        assert_eq!(fixture.command_results.get(&id), Some(&expected), "{exit:?}");
        assert_eq!(fixture.resource.role() == Role::Primary, expected);
        let disk = match exit {
            Some(6) => DiskState::Outdated,
            Some(1) => DiskState::Consistent,
            _ => DiskState::UpToDate,
        };
        assert_eq!(fixture.state().disk, disk, "{exit:?}");
    }
}

/// The promotion asks the peer instead, and the handler's result is ignored.
#[test]
fn promotion_asks_a_peer_that_connects_during_fencing() {
    let mut fixture = Fixture::with_settings(fencing(Fencing::ResourceAndStonith));
    let id = fixture.command(Command::Primary { force: false });
    fixture.complete_handshake(&EQUAL);
    assert_eq!((fixture.command_results.get(&id), fixture.state().conn), (None, ConnectionState::Connected));
    fixture.end_handler(Handler::FencePeer, Some(6));
    assert_eq!((fixture.command_results.get(&id), fixture.state().disk), (None, DiskState::UpToDate));
    fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
    assert_eq!((fixture.command_results.get(&id), fixture.state().pdsk), (Some(&true), DiskState::UpToDate));
}

#[test]
fn force_promotes_against_the_handler() {
    let mut fixture = Fixture::with_settings(fencing(Fencing::ResourceAndStonith));
    let id = fixture.command(Command::Primary { force: true });
    assert_eq!(fixture.command_results.get(&id), None);
    fixture.end_handler(Handler::FencePeer, Some(1));
    assert_eq!((fixture.command_results.get(&id), fixture.state().pdsk), (Some(&true), DiskState::Outdated));
    assert!(!is_suspended(&fixture));
    let write = fixture.write(3, 1);
    assert_eq!(replied(&fixture, write), Some(true));
}

#[test]
fn fenced_peer_stays_outdated_after_a_power_loss() {
    let (mut fixture, _) = frozen();
    fixture.end_handler(Handler::FencePeer, Some(7));
    fixture.lose_power();
    assert_eq!((fixture.state().disk, fixture.state().pdsk), (DiskState::UpToDate, DiskState::Outdated));
    fixture.run_command(Command::Primary { force: false });
    assert_eq!(fixture.handler(), None, "nobody is asked again");
}

/// A Primary with a fencing policy leaves no peer behind that could be promoted.
#[test]
fn disconnect_on_a_fencing_primary_outdates_the_peer() {
    let mut fixture = primary(Fencing::ResourceAndStonith);
    let id = fixture.command(Command::Disconnect { force: false });
    let requested = fixture.last_sent(|packet| match packet {
        Packet::ConnectionStateChangeRequest(change) => Some(*change),
        _ => None,
    });
    assert_eq!((requested.mask.pdsk(), requested.value.pdsk()), (15, DiskState::Outdated.number()));
    fixture.peer_sends(Stream::Meta, &Packet::ConnectionStateChangeReply(1));
    assert_eq!((fixture.command_results.get(&id), fixture.handler()), (Some(&true), None));
    assert_eq!((fixture.state().pdsk, is_suspended(&fixture)), (DiskState::Outdated, false));
}

fn disconnect_request(mask: StateWord, value: StateWord) -> Packet {
    let mask = mask.with_conn(31);
    let value = value.with_conn(ConnectionState::Disconnecting.number());
    Packet::ConnectionStateChangeRequest(StateChange { mask, value })
}

fn reply_of(packet: &Packet) -> Option<i32> {
    if let Packet::ConnectionStateChangeReply(code) = packet { Some(*code) } else { None }
}

#[test]
fn fencing_primary_allows_disconnect_only_if_the_peer_outdates_itself() {
    let mut fixture = primary(Fencing::ResourceAndStonith);
    let none = StateWord::default();
    let outdated = DiskState::Outdated.number();
    fixture.peer_sends(Stream::Data, &disconnect_request(none, none));
    assert_eq!((fixture.last_sent(reply_of), fixture.state().conn), (-7, ConnectionState::Connected));
    fixture.peer_sends(Stream::Data, &disconnect_request(none.with_disk(15), none.with_disk(outdated)));
    assert_eq!((fixture.last_sent(reply_of), fixture.state().pdsk), (1, DiskState::Outdated));
    assert_eq!((fixture.handler(), is_suspended(&fixture)), (None, false));
}

/// The peer's disk has failed. It must become Outdated, or it would count as DUnknown after the disconnect.
#[test]
fn diskless_peer_disconnects_from_either_side_without_fencing() {
    for policy in [Fencing::ResourceOnly, Fencing::ResourceAndStonith] {
        for is_left in [false, true] {
            let mut fixture = primary(policy);
            fixture.peer_sends_state(ConnectionState::Connected, DiskState::Diskless, DiskState::UpToDate);
            assert_eq!(fixture.state().pdsk, DiskState::Diskless);
            if is_left {
                let id = fixture.command(Command::Disconnect { force: false });
                assert_eq!(fixture.command_results.get(&id), None, "the peer is asked");
                fixture.peer_sends(Stream::Meta, &Packet::ConnectionStateChangeReply(1));
                assert_eq!(fixture.command_results.get(&id), Some(&true));
            } else {
                let none = StateWord::default();
                let outdated = DiskState::Outdated.number();
                fixture.peer_sends(Stream::Data, &disconnect_request(none.with_disk(15), none.with_disk(outdated)));
                assert_eq!(fixture.last_sent(reply_of), 1);
            }
            assert_eq!((fixture.state().pdsk, fixture.handler()), (DiskState::Outdated, None));
            let write = fixture.write(3, 1);
            assert_eq!((is_suspended(&fixture), replied(&fixture, write)), (false, Some(true)));
        }
    }
}

#[test]
fn a_secondary_that_leaves_a_fencing_primary_outdates_itself() {
    let mut fixture = Fixture::with_settings(fencing(Fencing::ResourceOnly));
    fixture.complete_handshake(&EQUAL);
    let id = fixture.command(Command::Disconnect { force: false });
    fixture.peer_sends(Stream::Meta, &Packet::ConnectionStateChangeReply(-7));
    assert_eq!(fixture.command_results.get(&id), None, "asked once more");
    fixture.peer_sends(Stream::Meta, &Packet::ConnectionStateChangeReply(1));
    assert_eq!((fixture.command_results.get(&id), fixture.state().disk), (Some(&true), DiskState::Outdated));
}

#[test]
fn a_secondary_that_goes_down_outdates_itself_first() {
    let mut fixture = Fixture::with_settings(fencing(Fencing::ResourceAndStonith));
    fixture.begin_handshake(&EQUAL);
    let word = StateWord::default()
        .with_role(Role::Primary.number())
        .with_peer(Role::Unknown.number())
        .with_conn(ConnectionState::WfReportParams.number())
        .with_disk(DiskState::UpToDate.number())
        .with_pdsk(DiskState::Unknown.number());
    fixture.peer_sends(Stream::Data, &Packet::State(word));
    assert_eq!((fixture.state().conn, fixture.state().peer), (ConnectionState::Connected, Role::Primary));
    let id = fixture.command(Command::Down);
    assert_eq!((fixture.command_results.get(&id), fixture.state().conn), (None, ConnectionState::Connected));
    fixture.peer_sends(Stream::Meta, &Packet::ConnectionStateChangeReply(1));
    assert_eq!(fixture.command_results.get(&id), Some(&true));
    fixture.attach();
    assert_eq!(fixture.state().disk, DiskState::Outdated);
}

#[test]
fn a_secondary_that_is_left_by_a_fencing_primary_is_outdated() {
    let mut fixture = Fixture::with_settings(fencing(Fencing::ResourceOnly));
    fixture.complete_handshake(&EQUAL);
    let none = StateWord::default();
    let outdated = DiskState::Outdated.number();
    fixture.peer_sends(Stream::Data, &disconnect_request(none.with_pdsk(15), none.with_pdsk(outdated)));
    assert_eq!(fixture.last_sent(reply_of), 1);
    assert_eq!(fixture.state().disk, DiskState::Outdated);
    assert!(fixture.state().conn < ConnectionState::Connected);
}

/// The frozen node has started no generation, so the peer's disk will pass as equal to the lost one.
#[test]
fn unconfirmed_write_is_reported_missing_if_disk_is_lost_while_frozen() {
    for is_confirmed in [true, false] {
        let mut fixture = primary(Fencing::ResourceAndStonith);
        fixture.write(3, 1);
        fixture.acknowledge();
        if is_confirmed {
            fixture.confirm(1);
        }
        lose(&mut fixture);
        fixture.run_command(Command::Detach { volume: 0, force: true });
        assert_eq!(fixture.resource.volumes[VolumeIndex(0)].requests.is_missing_writes, !is_confirmed);
    }
}

/// A write is on the local disk and unconfirmed. The disk is detached and reattached, and the peer is lost before the
/// comparison.
fn after_failed_reattach() -> (Fixture, u64) {
    let mut fixture = Fixture::with_settings(Settings { suspend_without_data: true, ..fencing(Fencing::ResourceOnly) });
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    let write = fixture.write(3, 1);
    fixture.run_command(Command::Detach { volume: 0, force: true });
    fixture.attach();
    fixture.close_from_peer();
    assert_eq!((fixture.state().disk, replied(&fixture, write)), (DiskState::Consistent, None));
    (fixture, write)
}

#[test]
fn reattached_primary_disk_serves_once_the_peer_is_fenced() {
    let (mut fixture, write) = after_failed_reattach();
    fixture.end_handler(Handler::FencePeer, Some(4));
    assert_eq!((fixture.state().disk, replied(&fixture, write)), (DiskState::UpToDate, Some(true)));
    assert!(!fixture.generations().current.same_as(COMMON));
}

#[test]
fn pre_handshake_write_is_not_acked_under_the_targets_generation() {
    let (mut fixture, write) = after_failed_reattach();
    fixture.complete_handshake(&EQUAL);
    assert_eq!((fixture.state().conn, replied(&fixture, write)), (ConnectionState::WfBitMapS, None));
    fixture.peer_sends_state(ConnectionState::WfBitMapT, DiskState::Outdated, DiskState::UpToDate);
    assert_eq!((replied(&fixture, write), fixture.generations().current.same_as(COMMON)), (Some(true), false));
}

/// The activity log is replayed only if the superblock has PRIMARY_IND.
#[test]
fn primary_writes_to_an_attached_disk_only_after_primary_ind_is_durable() {
    let mut fixture = Fixture::new();
    fixture.hold_filter = is_superblock;
    fixture.command(Command::Primary { force: false });
    fixture.fail_held();
    fixture.hold_filter = is_superblock;
    fixture.command(Command::Attach { volume: 0, facts: fixture.device() });
    while fixture.state().disk != DiskState::UpToDate {
        let (ticket, operation) = fixture.held_operations.remove(0);
        let event = fixture.complete_operation(ticket, &operation);
        fixture.event(event);
    }
    let write = fixture.write(3, 1);
    assert_eq!(fixture.held_operations.len(), 1, "the superblock, and no record of the log");
    fixture.release_disk_operations();
    assert_eq!(replied(&fixture, write), Some(true));
}

#[test]
fn reply_to_an_attaching_peer_waits_for_a_durable_superblock() {
    let mut fixture = primary(Fencing::DontCare);
    fixture.hold_filter = is_superblock;
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::Diskless, DiskState::UpToDate);
    fixture.sent.clear();
    fixture.peer_sends_uuids(&EQUAL);
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::Negotiating, DiskState::UpToDate);
    assert_eq!((fixture.sent.len(), fixture.state().conn), (0, ConnectionState::Connected));
    fixture.release_disk_operations();
    assert_eq!(fixture.state().conn, ConnectionState::WfBitMapS);
}

#[test]
fn forced_promotion_keeps_the_generation_if_a_handshake_made_it_uptodate() {
    let mut fixture = Fixture::with_settings(fencing(Fencing::ResourceAndStonith));
    let id = fixture.command(Command::Primary { force: true });
    assert_eq!(fixture.handler(), Some(Handler::FencePeer));
    fixture.complete_handshake(&EQUAL);
    fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
    assert_eq!((fixture.command_results.get(&id), fixture.generations().current.same_as(COMMON)), (Some(&true), true));
}

/// The peer was a resync source and lost power before it recorded the end.
#[test]
fn frozen_primary_reconnects_to_a_source_that_missed_the_resync_end() {
    let (mut fixture, _) = frozen();
    fixture.force_disconnect();
    fixture.complete_handshake(&PeerHandshake { bitmap: PEER_GENERATION, ..EQUAL });
    assert_ne!(fixture.state().conn, ConnectionState::StandAlone);
    assert!(fixture.generations().bitmap[0].same_as(COMMON));
}

#[test]
fn bitmap_from_a_peer_with_a_deferred_attach_forces_a_reconnect() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&NEWER);
    fixture.hold_filter = is_superblock;
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::Diskless, DiskState::Outdated);
    fixture.peer_sends_uuids(&NEWER);
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::Negotiating, DiskState::Outdated);
    fixture.peer_sends_bitmap(&[3]);
    assert_eq!(fixture.state().conn, ConnectionState::WfConnection);
}

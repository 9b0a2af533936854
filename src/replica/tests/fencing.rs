//! Tests of fencing an absent peer: each policy, each exit code, and the peer's return.

use super::*;
use crate::control::status::Parting;
use crate::replica::index::VolumeIndex;
use crate::replica::settings::Fencing;
use crate::wire::packet::StateChange;

fn fencing(policy: Fencing) -> Settings {
    let mut settings = settings();
    settings.peers[0].fencing = policy;
    settings.handlers =
        BTreeMap::from([(Handler::FencePeer, "fence".to_owned()), (Handler::UnfencePeer, "unfence".to_owned())]);
    settings
}

/// A Primary with a connected, in-sync peer.
fn primary(policy: Fencing) -> Scene {
    let mut scene = Scene::begin_with(fencing(policy));
    scene.shake_hands(&EQUAL);
    scene.promote();
    assert_eq!(scene.handler(), None);
    scene
}

/// Closes the connection from the peer's side. The node starts reconnecting.
fn lose(scene: &mut Scene) {
    let socket = scene.link[0];
    scene.event(Event::Closed { socket, reason: "cut".into() });
}

/// A Primary with resource-and-stonith that has lost its peer with a write in flight.
fn frozen() -> (Scene, u64) {
    let mut scene = primary(Fencing::ResourceAndStonith);
    let write = scene.write(3, 1);
    lose(&mut scene);
    (scene, write)
}

fn replied(scene: &Scene, id: u64) -> Option<bool> {
    scene.replies.get(&id).copied()
}

/// Recognizes a superblock write as a metadata write with FUA.
fn is_superblock(operation: &DiskOperation) -> bool {
    matches!(operation, DiskOperation::Write { area: Area::Metadata, fua: true, .. })
}

fn is_suspended(scene: &Scene) -> bool {
    scene.machine.status(scene.now).suspended.fencing
}

#[test]
fn previous_shutdown_state_is_reported_until_the_peer_connects() {
    let parting = |scene: &Scene| scene.machine.status(scene.now).peers[0].volumes[0].parting;
    let mut scene = primary(Fencing::DontCare);
    assert_eq!(parting(&scene), Parting::Ordinary);
    scene.lose_power();
    assert_eq!(parting(&scene), Parting::Ordinary, "the peer was there");
    scene.promote();
    scene.lose_power();
    assert_eq!(parting(&scene), Parting::Alone);
    scene.greet(&EQUAL);
    assert_eq!(parting(&scene), Parting::Alone, "it may find a split brain yet");
    scene.say_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
    assert_eq!(parting(&scene), Parting::Ordinary);

    let mut scene = primary(Fencing::ResourceOnly);
    lose(&mut scene);
    scene.end_handler(Handler::FencePeer, Some(4));
    assert_eq!(parting(&scene), Parting::PeerOutdated);
    scene.lose_power();
    assert_eq!(parting(&scene), Parting::PeerOutdated);
}

#[test]
fn dont_care_policy_runs_no_fence_handler() {
    let mut scene = primary(Fencing::DontCare);
    let write = scene.write(3, 1);
    lose(&mut scene);
    assert_eq!((scene.handler(), replied(&scene, write)), (None, Some(true)));
    assert_ne!(scene.generations().current.masked(), COMMON.masked());
}

#[test]
fn resource_only_keeps_serving_while_the_handler_runs() {
    let mut scene = primary(Fencing::ResourceOnly);
    let write = scene.write(3, 1);
    lose(&mut scene);
    assert_eq!((scene.handler(), is_suspended(&scene)), (Some(Handler::FencePeer), false));
    assert_eq!(replied(&scene, write), Some(true));
    assert_ne!(scene.generations().current.masked(), COMMON.masked(), "a generation of its own at once");
    scene.end_handler(Handler::FencePeer, Some(4));
    assert_eq!(scene.state().pdsk, DiskState::Outdated);
}

#[test]
fn stonith_freezes_until_the_peer_is_known_not_to_be_in_use() {
    for (exit, pdsk) in
        [(3, DiskState::Inconsistent), (4, DiskState::Outdated), (5, DiskState::Outdated), (7, DiskState::Outdated)]
    {
        let (mut scene, write) = frozen();
        let later = scene.write(9, 1);
        assert!(is_suspended(&scene));
        assert_eq!([write, later].map(|id| replied(&scene, id)), [None; 2], "exit code {exit}");
        assert_eq!(scene.generations().current.masked(), COMMON.masked(), "nothing has been begun");
        assert_eq!(scene.state().word().susp_fen(), 1);

        scene.holds_back = |operation| matches!(operation, DiskOperation::Write { area: Area::Metadata, .. });
        scene.end_handler(Handler::FencePeer, Some(exit));
        assert_eq!(scene.state().pdsk, pdsk, "exit code {exit}");
        assert!(!is_suspended(&scene));
        assert_ne!(scene.generations().current.masked(), COMMON.masked());
        assert_eq!(replied(&scene, write), None, "the generation is not durable");
        scene.let_go();
        assert_eq!([write, later].map(|id| replied(&scene, id)), [Some(true); 2]);
        assert_eq!(scene.bits(), [3, 9]);
    }
}

#[test]
fn inconclusive_fence_exit_code_keeps_io_frozen() {
    for exit in [Some(6), Some(0), Some(1), Some(20), None] {
        let (mut scene, write) = frozen();
        scene.end_handler(Handler::FencePeer, exit);
        assert!(is_suspended(&scene), "{exit:?}");
        assert_eq!(scene.state().pdsk, DiskState::Unknown);
        assert_eq!(scene.state().disk, DiskState::UpToDate, "a Primary's disk does not become old: {exit:?}");
        assert_eq!((replied(&scene, write), scene.handler()), (None, None));
        assert_eq!(scene.generations().current.masked(), COMMON.masked());
        // The operator overrides the freeze.
        scene.order(Command::ResumeIo);
        assert_eq!((replied(&scene, write), is_suspended(&scene)), (Some(true), false));
        assert_ne!(scene.generations().current.masked(), COMMON.masked());
    }
}

#[test]
fn without_a_handler_a_peer_cannot_be_fenced() {
    let mut settings = fencing(Fencing::ResourceAndStonith);
    settings.handlers.clear();
    let mut scene = Scene::begin_with(settings);
    scene.shake_hands(&EQUAL);
    scene.promote();
    let write = scene.write(3, 1);
    lose(&mut scene);
    assert_eq!((scene.handler(), replied(&scene, write), is_suspended(&scene)), (None, None, true));
}

/// The peer returns before it is fenced, and the resync brings it the frozen write.
#[test]
fn returning_peer_gets_the_frozen_write_by_resync() {
    let (mut scene, write) = frozen();
    scene.cut_again();
    scene.shake_hands(&EQUAL);
    assert_eq!(scene.state().conn, ConnectionState::WfBitMapS, "our bits count");
    assert_eq!(scene.generations().current.masked(), COMMON.masked());
    assert_eq!(replied(&scene, write), None, "it may not have come to the same, and hold our generation as good");
    // The handler's result is obsolete now that the peer is back.
    scene.end_handler(Handler::FencePeer, Some(4));
    assert_eq!((scene.state().pdsk, replied(&scene, write)), (DiskState::Consistent, None));

    scene.holds_back = is_superblock;
    scene.say_bits(&[]);
    assert_eq!((scene.state().conn, replied(&scene, write)), (ConnectionState::WfBitMapS, None), "not durable");
    scene.let_go();
    assert_eq!((replied(&scene, write), is_suspended(&scene)), (Some(true), false));
    let generations = scene.generations();
    assert_ne!(generations.current.masked(), COMMON.masked());
    assert_eq!(scene.state().conn, ConnectionState::SyncSource);
    let told = scene.said.iter().filter_map(|packet| match packet {
        Packet::Uuids(uuids) => Some(uuids.current),
        Packet::SyncUuid(id) => Some(*id),
        _ => None,
    });
    let last: Vec<_> = told.collect();
    assert!(
        last.ends_with(&[generations.current, generations.bitmap[0]]),
        "what it will have, then the resync: {last:?}"
    );

    let request = BlockRequest { sector: BlockIndex(3).sector(), block_id: BlockId::RESYNC, bytes: 4096 };
    scene.say(Stream::Data, &Packet::ResyncDataRequest(request));
    scene.say(Stream::Meta, &Packet::ResyncWriteAck(ack(3, 1)));
    scene.say_state(ConnectionState::Connected, DiskState::UpToDate, DiskState::UpToDate);
    assert_eq!((scene.state().conn, scene.bits()), (ConnectionState::Connected, vec![]));
    assert_eq!(scene.handler(), Some(Handler::UnfencePeer));
}

/// A paused resync must not delay applications.
#[test]
fn frozen_write_does_not_wait_for_a_paused_resync() {
    let holds: [fn(&mut Scene); 3] = [
        |scene| scene.order(Command::PauseSync { volume: 0 }),
        |scene| scene.event(Event::ResyncOrder { volume: 0, held: true }),
        |_| {},
    ];
    for (number, hold) in holds.into_iter().enumerate() {
        let (mut scene, write) = frozen();
        hold(&mut scene);
        scene.cut_again();
        scene.shake_hands(&EQUAL);
        scene.say_bits(&[]);
        let conn = if number < 2 { ConnectionState::PausedSyncS } else { ConnectionState::SyncSource };
        assert_eq!((scene.state().conn, scene.heard_all(asked_of)), (conn, vec![]));
        assert_eq!((replied(&scene, write), is_suspended(&scene)), (Some(true), false), "hold {number}");
        let later = scene.write(9, 1);
        assert_eq!((replied(&scene, later), scene.bits()), (None, vec![3]), "mirrored all the same");
    }
}

/// A target may send its bitmap late, because it first saves the data that it will lose, possibly in a handler.
#[test]
fn frozen_write_waits_for_the_targets_state_but_not_its_bitmap() {
    let (mut scene, write) = frozen();
    scene.cut_again();
    scene.shake_hands(&EQUAL);
    assert_eq!(replied(&scene, write), None);
    scene.say_state(ConnectionState::WfBitMapT, DiskState::Outdated, DiskState::UpToDate);
    assert_eq!((scene.state().conn, replied(&scene, write)), (ConnectionState::WfBitMapS, Some(true)));
    let later = scene.write(9, 1);
    assert_eq!((replied(&scene, later), scene.bits()), (Some(true), vec![3, 9]));
    // The peer is lost again before the resync has its UUID. It is Outdated, so no handler runs, and the bitmap still
    // shows what it lacks.
    lose(&mut scene);
    let last = scene.write(5, 1);
    assert_eq!((is_suspended(&scene), replied(&scene, last)), (false, Some(true)));
    scene.cut_again();
    scene.shake_hands(&EQUAL);
    assert_eq!(scene.state().conn, ConnectionState::WfBitMapS);
    scene.say_bits(&[]);
    assert_eq!((scene.state().conn, scene.bits()), (ConnectionState::SyncSource, vec![3, 5, 9]));
}

/// Lets the node connect to a hung peer, whose kernel accepts the connection but which sends nothing.
fn call_in_vain(scene: &mut Scene) {
    scene.pass(Duration::from_secs(1));
    assert_eq!((scene.state().conn, scene.handler()), (ConnectionState::WfReportParams, Some(Handler::FencePeer)));
}

#[test]
fn hung_peer_that_accepts_connections_does_not_count_as_back() {
    let (mut scene, write) = frozen();
    call_in_vain(&mut scene);
    scene.pass(Duration::from_secs(10_000));
    assert_eq!(
        (scene.handlers.len(), replied(&scene, write)),
        (1, None),
        "it is called again and again, and asked about once"
    );
    call_in_vain(&mut scene);
    scene.end_handler(Handler::FencePeer, Some(7));
    assert_eq!((scene.state().pdsk, replied(&scene, write)), (DiskState::Outdated, Some(true)));
    assert_eq!((is_suspended(&scene), scene.handler()), (false, None));
    scene.pass(Duration::from_secs(1));
    assert_eq!(scene.state().conn, ConnectionState::WfReportParams, "it is looked for all the same");
}

#[test]
fn resume_io_does_not_wait_for_a_silent_handshake() {
    let (mut scene, write) = frozen();
    call_in_vain(&mut scene);
    scene.order(Command::ResumeIo);
    assert_eq!((is_suspended(&scene), replied(&scene, write)), (false, Some(true)));
}

#[test]
fn promotion_waits_for_fence_peer_despite_a_silent_connection() {
    for (exit, expected) in [(4, true), (1, false)] {
        let mut scene = Scene::begin_with(fencing(Fencing::ResourceAndStonith));
        let id = scene.command(Command::Primary { force: false });
        scene.order(Command::Connect { discard_my_data: false, without_undo: false });
        call_in_vain(&mut scene);
        assert_eq!(scene.answers.get(&id), None);
        scene.end_handler(Handler::FencePeer, Some(exit));
        assert_eq!(scene.answers.get(&id), Some(&expected), "exit code {exit}");
    }
}

/// The peer continued alone meanwhile, so its data is newer rather than diverged.
#[test]
fn takeover_from_a_frozen_primary_causes_no_split_brain() {
    let (mut scene, write) = frozen();
    scene.cut_again();
    scene.shake_hands(&NEWER);
    assert_eq!(scene.state().conn, ConnectionState::StandAlone, "a Primary does not become target");
    assert_eq!((replied(&scene, write), is_suspended(&scene)), (None, true));
    assert_eq!(scene.generations().current.masked(), COMMON.masked());
}

/// An older peer ignores the bitmap between equal generations, so the next attempt shows it a new one.
#[test]
fn frozen_primary_starts_a_generation_for_an_older_protocol_peer() {
    let (mut scene, write) = frozen();
    scene.cut_again();
    scene.order(Command::Connect { discard_my_data: false, without_undo: false });
    let features = Features::TRIM;
    scene.say(Stream::Data, &Packet::ConnectionFeatures(ConnectionFeatures { features, ..ConnectionFeatures::OURS }));
    assert!(scene.state().conn < ConnectionState::WfReportParams, "this attempt has ended");
    let generations = scene.generations();
    assert_ne!(generations.current.masked(), COMMON.masked());
    assert_eq!(generations.bitmap[0].masked(), COMMON.masked(), "the bits count from what the peer has");
    assert_eq!((replied(&scene, write), is_suspended(&scene)), (None, true));
    // The next attempt is not refused.
    scene.cut_again();
    scene.order(Command::Connect { discard_my_data: false, without_undo: false });
    scene.say(Stream::Data, &Packet::ConnectionFeatures(ConnectionFeatures { features, ..ConnectionFeatures::OURS }));
    assert_eq!(scene.state().conn, ConnectionState::WfReportParams);
    assert_eq!(scene.generations().current, generations.current);
}

#[test]
fn promotion_without_the_peer_runs_fence_peer_first() {
    for (exit, expected) in [(Some(4), true), (Some(5), true), (Some(7), true), (Some(6), false), (Some(1), false)] {
        let mut scene = Scene::begin_with(fencing(Fencing::ResourceOnly));
        // It is unknown whether the peer has newer data.
        assert_eq!(scene.state().disk, DiskState::Consistent);
        let id = scene.command(Command::Primary { force: false });
        assert_eq!((scene.answers.get(&id), scene.handler()), (None, Some(Handler::FencePeer)));
        if exit == Some(5) {
            // Exit code 5 has no effect without an UpToDate disk.
            scene.end_handler(Handler::FencePeer, exit);
            assert_eq!(scene.answers.get(&id), Some(&false));
            continue;
        }
        scene.end_handler(Handler::FencePeer, exit);
        assert_eq!(scene.answers.get(&id), Some(&expected), "{exit:?}");
        assert_eq!(scene.machine.role() == Role::Primary, expected);
        let disk = match exit {
            Some(6) => DiskState::Outdated,
            Some(1) => DiskState::Consistent,
            _ => DiskState::UpToDate,
        };
        assert_eq!(scene.state().disk, disk, "{exit:?}");
    }
}

/// The promotion asks the peer instead, and the handler's result is ignored.
#[test]
fn promotion_asks_a_peer_that_connects_during_fencing() {
    let mut scene = Scene::begin_with(fencing(Fencing::ResourceAndStonith));
    let id = scene.command(Command::Primary { force: false });
    scene.shake_hands(&EQUAL);
    assert_eq!((scene.answers.get(&id), scene.state().conn), (None, ConnectionState::Connected));
    scene.end_handler(Handler::FencePeer, Some(6));
    assert_eq!((scene.answers.get(&id), scene.state().disk), (None, DiskState::UpToDate));
    scene.say(Stream::Meta, &Packet::StateChangeReply(1));
    assert_eq!((scene.answers.get(&id), scene.state().pdsk), (Some(&true), DiskState::UpToDate));
}

#[test]
fn force_promotes_against_the_handler() {
    let mut scene = Scene::begin_with(fencing(Fencing::ResourceAndStonith));
    let id = scene.command(Command::Primary { force: true });
    assert_eq!(scene.answers.get(&id), None);
    scene.end_handler(Handler::FencePeer, Some(1));
    assert_eq!((scene.answers.get(&id), scene.state().pdsk), (Some(&true), DiskState::Outdated));
    assert!(!is_suspended(&scene));
    let write = scene.write(3, 1);
    assert_eq!(replied(&scene, write), Some(true));
}

#[test]
fn fenced_peer_stays_outdated_after_a_power_loss() {
    let (mut scene, _) = frozen();
    scene.end_handler(Handler::FencePeer, Some(7));
    scene.lose_power();
    assert_eq!((scene.state().disk, scene.state().pdsk), (DiskState::UpToDate, DiskState::Outdated));
    scene.order(Command::Primary { force: false });
    assert_eq!(scene.handler(), None, "nobody is asked again");
}

/// A Primary with a fencing policy leaves no peer behind that could be promoted.
#[test]
fn disconnect_on_a_fencing_primary_outdates_the_peer() {
    let mut scene = primary(Fencing::ResourceAndStonith);
    let id = scene.command(Command::Disconnect { force: false });
    let asked = scene.heard(|packet| match packet {
        Packet::ConnectionStateChangeRequest(change) => Some(*change),
        _ => None,
    });
    assert_eq!((asked.mask.pdsk(), asked.value.pdsk()), (15, DiskState::Outdated.number()));
    scene.say(Stream::Meta, &Packet::ConnectionStateChangeReply(1));
    assert_eq!((scene.answers.get(&id), scene.handler()), (Some(&true), None));
    assert_eq!((scene.state().pdsk, is_suspended(&scene)), (DiskState::Outdated, false));
}

fn leaving(mask: StateWord, value: StateWord) -> Packet {
    let (mask, value) = (mask.with_conn(31), value.with_conn(ConnectionState::Disconnecting.number()));
    Packet::ConnectionStateChangeRequest(StateChange { mask, value })
}

fn reply_of(packet: &Packet) -> Option<i32> {
    if let Packet::ConnectionStateChangeReply(code) = packet { Some(*code) } else { None }
}

#[test]
fn fencing_primary_allows_disconnect_only_if_the_peer_outdates_itself() {
    let mut scene = primary(Fencing::ResourceAndStonith);
    let (none, outdated) = (StateWord::default(), DiskState::Outdated.number());
    scene.say(Stream::Data, &leaving(none, none));
    assert_eq!((scene.heard(reply_of), scene.state().conn), (-7, ConnectionState::Connected));
    scene.say(Stream::Data, &leaving(none.with_disk(15), none.with_disk(outdated)));
    assert_eq!((scene.heard(reply_of), scene.state().pdsk), (1, DiskState::Outdated));
    assert_eq!((scene.handler(), is_suspended(&scene)), (None, false));
}

/// The peer's disk has failed. It must become Outdated, or it would count as DUnknown after the disconnect.
#[test]
fn diskless_peer_disconnects_from_either_side_without_fencing() {
    for policy in [Fencing::ResourceOnly, Fencing::ResourceAndStonith] {
        for is_left in [false, true] {
            let mut scene = primary(policy);
            scene.say_state(ConnectionState::Connected, DiskState::Diskless, DiskState::UpToDate);
            assert_eq!(scene.state().pdsk, DiskState::Diskless);
            if is_left {
                let id = scene.command(Command::Disconnect { force: false });
                assert_eq!(scene.answers.get(&id), None, "the peer is asked");
                scene.say(Stream::Meta, &Packet::ConnectionStateChangeReply(1));
                assert_eq!(scene.answers.get(&id), Some(&true));
            } else {
                let (none, outdated) = (StateWord::default(), DiskState::Outdated.number());
                scene.say(Stream::Data, &leaving(none.with_disk(15), none.with_disk(outdated)));
                assert_eq!(scene.heard(reply_of), 1);
            }
            assert_eq!((scene.state().pdsk, scene.handler()), (DiskState::Outdated, None));
            let write = scene.write(3, 1);
            assert_eq!((is_suspended(&scene), replied(&scene, write)), (false, Some(true)));
        }
    }
}

#[test]
fn a_secondary_that_leaves_a_fencing_primary_outdates_itself() {
    let mut scene = Scene::begin_with(fencing(Fencing::ResourceOnly));
    scene.shake_hands(&EQUAL);
    let id = scene.command(Command::Disconnect { force: false });
    scene.say(Stream::Meta, &Packet::ConnectionStateChangeReply(-7));
    assert_eq!(scene.answers.get(&id), None, "asked once more");
    scene.say(Stream::Meta, &Packet::ConnectionStateChangeReply(1));
    assert_eq!((scene.answers.get(&id), scene.state().disk), (Some(&true), DiskState::Outdated));
}

#[test]
fn a_secondary_that_goes_down_outdates_itself_first() {
    let mut scene = Scene::begin_with(fencing(Fencing::ResourceAndStonith));
    scene.greet(&EQUAL);
    let word = StateWord::default()
        .with_role(Role::Primary.number())
        .with_peer(Role::Unknown.number())
        .with_conn(ConnectionState::WfReportParams.number())
        .with_disk(DiskState::UpToDate.number())
        .with_pdsk(DiskState::Unknown.number());
    scene.say(Stream::Data, &Packet::State(word));
    assert_eq!((scene.state().conn, scene.state().peer), (ConnectionState::Connected, Role::Primary));
    let id = scene.command(Command::Down);
    assert_eq!((scene.answers.get(&id), scene.state().conn), (None, ConnectionState::Connected));
    scene.say(Stream::Meta, &Packet::ConnectionStateChangeReply(1));
    assert_eq!(scene.answers.get(&id), Some(&true));
    scene.attach();
    assert_eq!(scene.state().disk, DiskState::Outdated);
}

#[test]
fn a_secondary_that_is_left_by_a_fencing_primary_is_outdated() {
    let mut scene = Scene::begin_with(fencing(Fencing::ResourceOnly));
    scene.shake_hands(&EQUAL);
    let (none, outdated) = (StateWord::default(), DiskState::Outdated.number());
    scene.say(Stream::Data, &leaving(none.with_pdsk(15), none.with_pdsk(outdated)));
    assert_eq!(scene.heard(reply_of), 1);
    assert_eq!(scene.state().disk, DiskState::Outdated);
    assert!(scene.state().conn < ConnectionState::Connected);
}

/// The frozen node has started no generation, so the peer's disk will pass as equal to the lost one.
#[test]
fn unconfirmed_write_is_reported_missing_if_disk_is_lost_while_frozen() {
    for is_confirmed in [true, false] {
        let mut scene = primary(Fencing::ResourceAndStonith);
        scene.write(3, 1);
        scene.acknowledge();
        if is_confirmed {
            scene.confirm(1);
        }
        lose(&mut scene);
        scene.order(Command::Detach { volume: 0, force: true });
        assert_eq!(scene.machine.volumes[VolumeIndex(0)].requests.is_missing_writes, !is_confirmed);
    }
}

/// A write is on the local disk and unconfirmed. The disk is detached and reattached, and the peer is lost before the
/// comparison.
fn attached_in_vain() -> (Scene, u64) {
    let mut scene = Scene::begin_with(Settings { suspend_without_data: true, ..fencing(Fencing::ResourceOnly) });
    scene.shake_hands(&EQUAL);
    scene.promote();
    let write = scene.write(3, 1);
    scene.order(Command::Detach { volume: 0, force: true });
    scene.attach();
    scene.cut();
    assert_eq!((scene.state().disk, replied(&scene, write)), (DiskState::Consistent, None));
    (scene, write)
}

#[test]
fn reattached_primary_disk_serves_once_the_peer_is_fenced() {
    let (mut scene, write) = attached_in_vain();
    scene.end_handler(Handler::FencePeer, Some(4));
    assert_eq!((scene.state().disk, replied(&scene, write)), (DiskState::UpToDate, Some(true)));
    assert!(!scene.generations().current.same_as(COMMON));
}

#[test]
fn pre_handshake_write_is_not_acked_under_the_targets_generation() {
    let (mut scene, write) = attached_in_vain();
    scene.shake_hands(&EQUAL);
    assert_eq!((scene.state().conn, replied(&scene, write)), (ConnectionState::WfBitMapS, None));
    scene.say_state(ConnectionState::WfBitMapT, DiskState::Outdated, DiskState::UpToDate);
    assert_eq!((replied(&scene, write), scene.generations().current.same_as(COMMON)), (Some(true), false));
}

/// The activity log is replayed only if the superblock has PRIMARY_IND.
#[test]
fn primary_writes_to_an_attached_disk_only_after_primary_ind_is_durable() {
    let mut scene = Scene::begin();
    scene.holds_back = is_superblock;
    scene.command(Command::Primary { force: false });
    scene.fail_held();
    scene.holds_back = is_superblock;
    scene.command(Command::Attach { volume: 0, facts: scene.device() });
    while scene.state().disk != DiskState::UpToDate {
        let (ticket, operation) = scene.held_back.remove(0);
        let event = scene.end(ticket, &operation);
        scene.event(event);
    }
    let write = scene.write(3, 1);
    assert_eq!(scene.held_back.len(), 1, "the superblock, and no record of the log");
    scene.let_go();
    assert_eq!(replied(&scene, write), Some(true));
}

#[test]
fn reply_to_an_attaching_peer_waits_for_a_durable_superblock() {
    let mut scene = primary(Fencing::DontCare);
    scene.holds_back = is_superblock;
    scene.say_state(ConnectionState::Connected, DiskState::Diskless, DiskState::UpToDate);
    scene.said.clear();
    scene.say_uuids(&EQUAL);
    scene.say_state(ConnectionState::Connected, DiskState::Negotiating, DiskState::UpToDate);
    assert_eq!((scene.said.len(), scene.state().conn), (0, ConnectionState::Connected));
    scene.let_go();
    assert_eq!(scene.state().conn, ConnectionState::WfBitMapS);
}

#[test]
fn forced_promotion_keeps_the_generation_if_a_handshake_made_it_uptodate() {
    let mut scene = Scene::begin_with(fencing(Fencing::ResourceAndStonith));
    let id = scene.command(Command::Primary { force: true });
    assert_eq!(scene.handler(), Some(Handler::FencePeer));
    scene.shake_hands(&EQUAL);
    scene.say(Stream::Meta, &Packet::StateChangeReply(1));
    assert_eq!((scene.answers.get(&id), scene.generations().current.same_as(COMMON)), (Some(&true), true));
}

/// The peer was a resync source and lost power before it recorded the end.
#[test]
fn frozen_primary_reconnects_to_a_source_that_missed_the_resync_end() {
    let (mut scene, _) = frozen();
    scene.cut_again();
    scene.shake_hands(&Theirs { bitmap: THEIRS, ..EQUAL });
    assert_ne!(scene.state().conn, ConnectionState::StandAlone);
    assert!(scene.generations().bitmap[0].same_as(COMMON));
}

#[test]
fn bitmap_from_a_peer_with_a_deferred_attach_forces_a_reconnect() {
    let mut scene = Scene::begin();
    scene.shake_hands(&NEWER);
    scene.holds_back = is_superblock;
    scene.say_state(ConnectionState::Connected, DiskState::Diskless, DiskState::Outdated);
    scene.say_uuids(&NEWER);
    scene.say_state(ConnectionState::Connected, DiskState::Negotiating, DiskState::Outdated);
    scene.say_bits(&[3]);
    assert_eq!(scene.state().conn, ConnectionState::WfConnection);
}

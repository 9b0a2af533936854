//! Tests of flush results for writes that are on the local disk, on the peer's, or possibly on neither.

use super::*;
use crate::replica::settings::OnIoError;
use crate::wire::packet::DataFlags;

/// A Primary with a connected, in-sync peer.
fn serving(protocol: ReplicationProtocol, on_io_error: OnIoError) -> Scene {
    let mut settings = settings();
    settings.peers[0].protocol = protocol;
    settings.volumes[0].on_io_error = on_io_error;
    settings.suspend_without_data = true;
    let mut scene = Scene::begin_with(settings);
    scene.shake_hands(&EQUAL);
    scene.promote();
    scene
}

/// Like `serving`, after the local disk is lost.
fn diskless(protocol: ReplicationProtocol) -> Scene {
    let mut scene = serving(protocol, OnIoError::Detach);
    scene.lose_disk();
    scene
}

/// Requests wait for the disk to return, and a retried flush would then wrongly succeed.
#[test]
fn a_flush_that_the_only_disk_has_failed_is_not_tried_again() {
    let mut scene = serving(ReplicationProtocol::C, OnIoError::Detach);
    scene.cut();
    scene.write(5, 1);
    scene.holds_back = is_data_flush;
    let flush = scene.flush();
    scene.fail_held();
    assert_eq!((scene.state().disk, scene.replies.get(&flush)), (DiskState::Diskless, Some(&false)));
}

#[test]
fn a_write_that_the_peer_refuses_is_answered_under_a_new_generation() {
    let mut scene = serving(ReplicationProtocol::C, OnIoError::Detach);
    let write = scene.write(3, 1);
    let Data { sector, block_id, sequence, .. } = scene.heard(data_of);
    scene.say(Stream::Meta, &Packet::NegAck(BlockAck { sector, block_id, bytes: 4096, sequence }));
    assert_eq!((scene.replies.get(&write), scene.generations().current.same_as(COMMON)), (Some(&true), false));
}

/// The peer has the write, and is lost before the disk is reattached.
#[test]
fn a_disk_that_has_failed_a_flush_beside_a_good_one_does_not_serve_alone() {
    let mut scene = serving(ReplicationProtocol::C, OnIoError::Detach);
    scene.write(3, 1);
    scene.acknowledge();
    scene.confirm(1);
    scene.holds_back = is_data_flush;
    scene.flush();
    scene.fail_held();
    scene.cut();
    let id = scene.command(Command::Attach { volume: 0, facts: scene.device() });
    assert_eq!((scene.answers.get(&id), scene.state().disk), (Some(&false), DiskState::Diskless));
}

/// The target's superblock may claim for a while that its data is as good as the source's.
#[test]
fn a_write_that_a_finished_target_refuses_is_answered_under_a_new_generation() {
    let mut scene = Scene::begin();
    scene.become_source(&[]);
    let (before, write) = (scene.generations().current, scene.write(3, 1));
    let Data { sector, block_id, sequence, .. } = scene.heard(data_of);
    scene.say(Stream::Meta, &Packet::NegAck(BlockAck { sector, block_id, bytes: 4096, sequence }));
    assert_eq!((scene.replies.get(&write), scene.generations().current.same_as(before)), (Some(&true), false));
}

/// The local disk fails while the peer's reply to `invalidate-remote` is in flight.
#[test]
fn a_peer_that_is_asked_to_give_its_data_up_saves_no_write() {
    for policy in [OnIoError::PassOn, OnIoError::Detach] {
        let mut scene = serving(ReplicationProtocol::C, policy);
        scene.holds_back = is_data_write;
        let write = scene.write(3, 1);
        scene.acknowledge();
        scene.command(Command::InvalidateRemote { volume: 0 });
        scene.fail_held();
        scene.say_uuids(&NEWER);
        scene.say(Stream::Meta, &Packet::StateChangeReply(1));
        assert_ne!(scene.replies.get(&write), Some(&true), "{policy:?}");
        assert!(scene.state().pdsk < DiskState::UpToDate, "{policy:?}");
    }
}

/// The peer has not confirmed the write, and the reattached disk may have lost it.
#[test]
fn a_write_that_a_failed_flush_covered_is_not_taken_for_saved_when_the_disk_is_back() {
    let mut scene = serving(ReplicationProtocol::A, OnIoError::Detach);
    scene.write(3, 1);
    scene.acknowledge();
    scene.holds_back = is_data_flush;
    let flush = scene.flush();
    scene.fail_held();
    scene.holds_back = |_| false;
    scene.attach();
    scene.cut();
    assert_eq!((scene.state().disk, scene.replies.get(&flush)), (DiskState::Diskless, None), "it waits for the peer");
}

/// The write's reply has waited for the new generation.
#[test]
fn a_write_that_a_failed_flush_may_have_lost_is_not_answered_well_afterwards() {
    let mut scene = serving(ReplicationProtocol::C, OnIoError::PassOn);
    let write = scene.write(3, 1);
    scene.holds_back = |_| true;
    scene.cut();
    let superblock = std::mem::take(&mut scene.held_back);
    scene.flush();
    scene.fail_held();
    assert_eq!(scene.replies.get(&write), None);
    scene.held_back = superblock;
    scene.let_go();
    assert_eq!(scene.replies.get(&write), Some(&false));
}

#[test]
fn no_superblock_counts_on_pages_that_a_failed_flush_may_have_lost() {
    for command in [Command::NewCurrentUuid { volume: 0, clear_bitmap: false }, Command::Secondary] {
        let mut scene = serving(ReplicationProtocol::C, OnIoError::PassOn);
        scene.cut();
        scene.write(3, 1);
        // The second failure changes no bit.
        for _ in 0..2 {
            scene.pass(Duration::from_secs(60));
            scene.holds_back = is_data_flush;
            scene.flush();
            scene.fail_held();
        }
        scene.holds_back = |_| true;
        let id = scene.command(command);
        assert!(
            matches!(scene.held_back[..], [(_, DiskOperation::Write { preflush: false, .. })]),
            "the page comes first"
        );
        scene.let_go();
        assert_eq!(scene.answers.get(&id), Some(&true));
    }
}

/// Otherwise the Primary would serve its waiting requests from that disk.
#[test]
fn an_outdated_disk_does_not_negotiate_with_a_peer_that_has_none() {
    let mut scene = Scene::begin();
    scene.order(Command::Outdate { volume: 0 });
    scene.order(Command::Detach { volume: 0, force: false });
    scene.open_streams(&EQUAL);
    scene.say_state(ConnectionState::WfReportParams, DiskState::Diskless, DiskState::Unknown);
    scene.attach();
    assert_eq!((scene.state().conn, scene.state().disk), (ConnectionState::Connected, DiskState::Outdated));
}

/// The Primary acknowledged that write from its own disk, which it loses before the disks are compared.
#[test]
fn a_disk_that_comes_back_after_a_write_was_refused_is_not_current_by_itself() {
    let mut sender = serving(ReplicationProtocol::C, OnIoError::Detach);
    sender.write(3, 1);
    let mut scene = Scene::begin();
    scene.shake_hands(&EQUAL);
    scene.order(Command::Detach { volume: 0, force: true });
    scene.attach();
    scene.say(Stream::Data, &Packet::Data(sender.heard(data_of)));
    scene.say_state(ConnectionState::Connected, DiskState::Failed, DiskState::UpToDate);
    assert_eq!(scene.state().disk, DiskState::Outdated);
}

#[test]
fn an_outdated_disk_takes_no_write_of_a_primary_without_one() {
    let mut sender = serving(ReplicationProtocol::C, OnIoError::Detach);
    sender.write(3, 1);
    let mut scene = Scene::begin();
    scene.order(Command::Outdate { volume: 0 });
    scene.open_streams(&EQUAL);
    let word = StateWord::default().with_role(Role::Primary.number()).with_disk(DiskState::Diskless.number());
    scene.say(Stream::Data, &Packet::State(word.with_conn(ConnectionState::WfReportParams.number())));
    scene.say(Stream::Data, &Packet::Data(sender.heard(data_of)));
    assert_eq!((scene.state().conn, scene.state().disk), (ConnectionState::Connected, DiskState::Outdated));
    assert_eq!((scene.block_on_disk(3), scene.bits()), (0, vec![3]));
}

/// The detached local disk has no record that it is outdated.
#[test]
fn without_a_disk_nothing_is_answered_before_the_peers_has_a_generation_of_its_own() {
    for is_told in [true, false] {
        let mut scene = serving(ReplicationProtocol::C, OnIoError::Detach);
        scene.order(Command::Detach { volume: 0, force: true });
        let write = scene.write(5, 1);
        scene.acknowledge();
        assert_eq!(scene.replies.get(&write), None);
        match is_told {
            true => scene.say_uuids(&NEWER),
            false => scene.pass(Duration::from_secs(11)),
        }
        assert_eq!(scene.replies.get(&write), Some(&true));
    }
}

const PROTOCOLS: [ReplicationProtocol; 3] = [ReplicationProtocol::A, ReplicationProtocol::B, ReplicationProtocol::C];

#[test]
fn without_a_disk_of_ours_a_flush_waits_for_the_peers() {
    for protocol in PROTOCOLS {
        let mut scene = diskless(protocol);
        let write = scene.write(5, 1);
        scene.acknowledge();
        assert_eq!(scene.replies.get(&write), Some(&true));
        let flush = scene.flush();
        assert_eq!(scene.replies.get(&flush), None, "{protocol:?}: it may be in the cache there");
        scene.confirm(1);
        assert_eq!(scene.replies.get(&flush), Some(&true));
    }
}

#[test]
fn a_flush_that_fails_here_waits_for_the_peers() {
    for protocol in PROTOCOLS {
        let mut scene = serving(protocol, OnIoError::Detach);
        scene.write(5, 1);
        scene.holds_back = is_data_flush;
        let flush = scene.flush();
        scene.fail_held();
        scene.say_uuids(&NEWER);
        assert_eq!(scene.replies.get(&flush), None, "{protocol:?}: it may be on its way");
        scene.acknowledge();
        scene.confirm(1);
        assert_eq!(scene.replies.get(&flush), Some(&true));
    }
}

/// Linux reports a writeback error once, and the next flush succeeds without the lost data.
#[test]
fn what_a_failed_flush_may_have_lost_is_marked() {
    let mut scene = serving(ReplicationProtocol::C, OnIoError::PassOn);
    scene.write(5, 1);
    scene.acknowledge();
    scene.holds_back = is_data_flush;
    let flush = scene.flush();
    scene.confirm(1);
    assert!(scene.bits().is_empty());
    scene.fail_held();
    assert_eq!((scene.replies.get(&flush), scene.state().disk), (Some(&true), DiskState::Inconsistent));
    assert!(scene.bits().contains(&5));
}

/// Without a peer the disk stays attached. Two flushes are in flight, and Linux reports the error only to the first.
#[test]
fn a_flush_does_not_hide_what_another_has_lost() {
    let mut settings = settings();
    settings.volumes[0].on_io_error = OnIoError::PassOn;
    let mut scene = Scene::begin_with(settings);
    scene.promote();
    scene.write(5, 1);
    scene.holds_back = is_data_flush;
    let flushes = [scene.flush(), scene.flush()];
    let second = scene.held_back.pop();
    scene.fail_held();
    scene.held_back.extend(second);
    scene.let_go();
    assert_eq!(flushes.map(|id| scene.replies.get(&id).copied()), [Some(false); 2]);
}

/// The peer may have lost power, which cannot be detected on reconnect.
#[test]
fn what_the_peer_has_not_confirmed_is_sent_again() {
    let mut scene = diskless(ReplicationProtocol::C);
    let writes = [scene.write(5, 1), scene.write(6, 1)];
    scene.heard_all(data_of).into_iter().for_each(|data| scene.acknowledge_one(&data));
    assert_eq!(writes.map(|id| scene.replies.get(&id).copied()), [Some(true); 2]);
    let flush = scene.flush();
    scene.cut();
    assert_eq!(scene.replies.get(&flush), None, "it waits for data");
    scene.shake_hands(&NEWER);
    let again = scene.heard_all(data_of);
    assert_eq!(
        again.iter().map(|data| data.sector).collect::<Vec<_>>(),
        [5, 6].map(|block| BlockIndex(block).sector())
    );
    again.iter().for_each(|data| scene.acknowledge_one(data));
    assert_eq!(scene.replies.get(&flush), None);
    scene.confirm(2);
    assert_eq!(scene.replies.get(&flush), Some(&true));
}

#[test]
fn a_write_waits_for_the_peers_generation_if_the_disk_cannot_say_that_it_is_inconsistent() {
    let mut scene = serving(ReplicationProtocol::C, OnIoError::PassOn);
    scene.holds_back = is_data_write;
    let write = scene.write(5, 1);
    scene.acknowledge();
    let (ticket, _) = scene.held_back.remove(0);
    scene.holds_back = |_| true;
    let error = DiskError { operation: "write", offset: 0, bytes: 4096, reason: "broken".into() };
    scene.event(Event::Disk { ticket, result: Err(error) });
    scene.fail_held();
    assert_eq!((scene.state().disk, scene.replies.get(&write)), (DiskState::Diskless, None));
    scene.say_uuids(&NEWER);
    assert_eq!(scene.replies.get(&write), Some(&true));
}

/// The former Primary already knows the generation that was started when its disk failed.
#[test]
fn who_follows_a_primary_without_a_good_disk_begins_a_generation_of_its_own() {
    let mut scene = Scene::begin();
    scene.shake_hands(&EQUAL);
    let word = StateWord::default().with_role(Role::Primary.number()).with_conn(ConnectionState::Connected.number());
    for disk in [DiskState::UpToDate, DiskState::Inconsistent] {
        scene.say(Stream::Data, &Packet::State(word.with_disk(disk.number())));
    }
    let told = scene.generations().current;
    scene.cut();
    scene.promote();
    assert!(!told.same_as(COMMON) && !scene.generations().current.same_as(told));
}

/// The peer was Primary meanwhile.
#[test]
fn nothing_is_sent_again_to_a_peer_that_has_gone_on() {
    let mut scene = serving(ReplicationProtocol::C, OnIoError::PassOn);
    scene.holds_back = is_data_write;
    let write = scene.write(5, 1);
    scene.acknowledge();
    scene.fail_held();
    assert_eq!((scene.state().disk, scene.replies.get(&write)), (DiskState::Inconsistent, Some(&true)));
    scene.cut();
    scene.become_target(&[5]);
    scene.say(Stream::Data, &Packet::SyncUuid(GenerationId(0x3000)));
    let flush = scene.flush();
    assert_eq!((scene.heard_all(data_of).len(), scene.replies.get(&flush)), (0, Some(&false)));
}

/// The write was acknowledged because the local disk had it, and that disk is lost.
#[test]
fn an_answered_write_that_the_peer_refuses_fails_the_next_flush() {
    let mut scene = serving(ReplicationProtocol::A, OnIoError::Detach);
    let write = scene.write(5, 1);
    assert_eq!(scene.replies.get(&write), Some(&true));
    scene.lose_disk();
    let Data { block_id, .. } = scene.heard(data_of);
    scene.say(Stream::Meta, &Packet::NegAck(BlockAck { block_id, ..ack(5, 1) }));
    scene.confirm(1);
    let flushes = [(); 2].map(|()| {
        let flush = scene.flush();
        scene.replies.get(&flush).copied()
    });
    assert_eq!(flushes, [Some(false), Some(true)], "nobody has it, which is said once");
}

/// The peer forgets a confirmed write, so no node would know that this disk may lack it.
#[test]
fn a_disk_that_fails_a_flush_while_it_is_detached_confirms_nothing() {
    let confirmed_of = |packet: &Packet| matches!(packet, Packet::BarrierAck { .. }).then_some(());
    for on_io_error in [OnIoError::PassOn, OnIoError::Detach] {
        let mut settings = settings();
        settings.volumes[0].on_io_error = on_io_error;
        let mut scene = Scene::begin_with(settings);
        scene.shake_hands(&EQUAL);
        let data = Data {
            sector: BlockIndex(3).sector(),
            block_id: BlockId::from_u64(1),
            sequence: 1,
            flags: DataFlags::NONE,
            digest: Bytes::new(),
            payload: Bytes::from(vec![7; 4096]),
        };
        scene.say(Stream::Data, &Packet::Data(data));
        scene.holds_back = is_data_flush;
        scene.say(Stream::Data, &Packet::Barrier(BarrierId([1; 4])));
        scene.command(Command::Detach { volume: 0, force: false });
        scene.say(Stream::Meta, &Packet::StateChangeReply(1));
        assert_eq!(scene.state().disk, DiskState::Failed);
        scene.fail_held();
        assert!(scene.heard_all(confirmed_of).is_empty(), "{on_io_error:?}");
        assert!(scene.state().conn < ConnectionState::Connected);
    }
}

/// Both disks lose the write: the local one has failed, and the peer's cache is lost with its power.
#[test]
fn what_was_not_answered_when_the_peer_went_is_sent_again() {
    let mut scene = serving(ReplicationProtocol::C, OnIoError::Detach);
    scene.order(Command::Detach { volume: 0, force: true });
    let write = scene.write(5, 1);
    scene.acknowledge();
    scene.cut();
    scene.shake_hands(&EQUAL);
    assert_eq!((scene.heard_all(data_of).len(), scene.replies.get(&write)), (1, None));
}

/// If both nodes lose power, the disk that lacks the write must not pass for the newer one.
#[test]
fn a_write_that_failed_here_is_answered_when_the_disk_says_that_it_is_inconsistent() {
    let mut scene = serving(ReplicationProtocol::C, OnIoError::PassOn);
    scene.holds_back = is_data_write;
    let write = scene.write(5, 1);
    scene.acknowledge();
    let (ticket, _) = scene.held_back.remove(0);
    scene.holds_back = |operation| matches!(operation, DiskOperation::Write { area: Area::Metadata, .. });
    let error = DiskError { operation: "write", offset: 0, bytes: 4096, reason: "broken".into() };
    scene.event(Event::Disk { ticket, result: Err(error) });
    assert_eq!((scene.state().disk, scene.replies.get(&write)), (DiskState::Inconsistent, None));
    scene.let_go();
    assert_eq!(scene.replies.get(&write), Some(&true));
}

/// The peer may have been a diskless Primary on this disk, with writes awaiting retransmission.
#[test]
fn a_promotion_after_a_restart_shows_in_the_generation() {
    let mut scene = Scene::begin();
    scene.promote();
    let known = scene.generations();
    scene.settings.seed = [8; 32];
    scene.lose_power();
    scene.promote();
    assert!(!scene.generations().current.same_as(known.current));
    assert_eq!(GenerationSet { current: known.current, ..scene.generations() }, known);
}

#[test]
fn no_flush_overtakes_the_one_that_tells_of_a_missing_write() {
    let mut settings = settings();
    settings.volumes[0].on_io_error = OnIoError::PassOn;
    let mut scene = Scene::begin_with(settings);
    scene.promote();
    scene.write(3, 1);
    scene.holds_back = is_data_flush;
    scene.flush();
    scene.fail_held();
    scene.holds_back = is_data_flush;
    let slow = scene.flush();
    scene.holds_back = |_| false;
    let (quick, later) = (scene.flush(), scene.flush());
    scene.let_go();
    assert_eq!([slow, quick, later].map(|id| scene.replies[&id]), [false, false, true]);
}

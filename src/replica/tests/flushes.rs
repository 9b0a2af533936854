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
fn write_refused_by_the_peer_is_acked_under_a_new_generation() {
    let mut scene = serving(ReplicationProtocol::C, OnIoError::Detach);
    let write = scene.write(3, 1);
    let Data { sector, block_id, sequence, .. } = scene.heard(data_of);
    scene.say(Stream::Meta, &Packet::NegAck(BlockAck { sector, block_id, bytes: 4096, sequence }));
    assert_eq!((scene.replies.get(&write), scene.generations().current.same_as(COMMON)), (Some(&true), false));
}

/// The peer has the write, and is lost before the disk is reattached.
#[test]
fn disk_that_failed_a_flush_cannot_reattach_without_the_good_peer() {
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
fn write_refused_by_a_finished_target_is_acked_under_a_new_generation() {
    let mut scene = Scene::begin();
    scene.become_source(&[]);
    let (before, write) = (scene.generations().current, scene.write(3, 1));
    let Data { sector, block_id, sequence, .. } = scene.heard(data_of);
    scene.say(Stream::Meta, &Packet::NegAck(BlockAck { sector, block_id, bytes: 4096, sequence }));
    assert_eq!((scene.replies.get(&write), scene.generations().current.same_as(before)), (Some(&true), false));
}

/// The local disk fails while the peer's reply to `invalidate-remote` is in flight.
#[test]
fn write_only_on_a_peer_being_invalidated_is_not_acknowledged() {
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
fn write_covered_by_a_failed_flush_is_not_trusted_after_reattach() {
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
fn held_write_fails_if_a_failed_flush_may_have_lost_it() {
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
fn bitmap_is_rewritten_before_the_superblock_after_a_failed_flush() {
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
fn outdated_disk_does_not_negotiate_with_a_diskless_peer() {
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
fn reattached_disk_that_refused_a_write_is_outdated_without_comparison() {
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
fn outdated_disk_refuses_writes_from_a_diskless_primary() {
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
fn replies_after_disk_loss_wait_for_the_peers_new_generation() {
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
fn diskless_flush_waits_for_the_peer_in_every_protocol() {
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
fn locally_failed_flush_waits_for_the_peer() {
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
fn failed_flush_marks_unflushed_writes_out_of_sync() {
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
fn failed_flush_also_fails_a_concurrent_flush() {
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
fn diskless_primary_retransmits_unconfirmed_writes() {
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
fn write_waits_for_peer_generation_if_inconsistent_cannot_be_recorded() {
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
fn successor_of_a_primary_without_a_good_disk_starts_a_generation() {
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
fn nothing_is_retransmitted_to_a_peer_with_a_new_generation() {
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
fn acknowledged_write_refused_by_the_peer_fails_the_next_flush() {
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
fn unacknowledged_write_is_resent_when_the_peer_returns() {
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
fn locally_failed_write_is_acked_once_inconsistent_is_durable() {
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
fn promotion_after_a_restart_changes_the_current_generation() {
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
fn no_flush_succeeds_before_a_missing_write_is_reported() {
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

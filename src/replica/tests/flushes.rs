//! Tests of flush results for writes that are on the local disk, on the peer's, or possibly on neither.

use shimai_wire::packet::DataFlags;

use super::*;
use crate::settings::OnIoError;

/// A Primary with a connected, in-sync peer.
fn serving(protocol: ReplicationProtocol, on_io_error: OnIoError) -> Fixture {
    let mut settings = settings();
    settings.peers[0].protocol = protocol;
    settings.volumes[0].on_io_error = on_io_error;
    settings.suspend_without_data = true;
    let mut fixture = Fixture::with_settings(settings);
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture
}

/// Like `serving`, after the local disk is lost.
fn diskless(protocol: ReplicationProtocol) -> Fixture {
    let mut fixture = serving(protocol, OnIoError::Detach);
    fixture.lose_disk();
    fixture
}

/// Requests wait for the disk to return, and a retried flush would then wrongly succeed.
#[test]
fn a_flush_that_the_only_disk_has_failed_is_not_tried_again() {
    let mut fixture = serving(ReplicationProtocol::C, OnIoError::Detach);
    fixture.close_from_peer();
    fixture.write(5, 1);
    fixture.hold_filter = is_data_flush;
    let flush = fixture.flush();
    fixture.fail_held();
    assert_eq!((fixture.state().disk, fixture.replies.get(&flush)), (DiskState::Diskless, Some(&false)));
}

#[test]
fn write_refused_by_the_peer_is_acked_under_a_new_generation() {
    let mut fixture = serving(ReplicationProtocol::C, OnIoError::Detach);
    let write = fixture.write(3, 1);
    let Data { sector, block_id, sequence, .. } = fixture.last_sent(data_of);
    fixture.peer_sends(Stream::Meta, &Packet::NegAck(BlockAck { sector, block_id, bytes: 4096, sequence }));
    assert_eq!((fixture.replies.get(&write), fixture.generations().current.same_as(COMMON)), (Some(&true), false));
}

/// The peer has the write, and is lost before the disk is reattached.
#[test]
fn disk_that_failed_a_flush_cannot_reattach_without_the_good_peer() {
    let mut fixture = serving(ReplicationProtocol::C, OnIoError::Detach);
    fixture.write(3, 1);
    fixture.acknowledge();
    fixture.confirm(1);
    fixture.hold_filter = is_data_flush;
    fixture.flush();
    fixture.fail_held();
    fixture.close_from_peer();
    let id = fixture.command(Command::Attach { volume: 0, facts: fixture.device() });
    assert_eq!((fixture.command_results.get(&id), fixture.state().disk), (Some(&false), DiskState::Diskless));
}

/// The target's superblock may claim for a while that its data is as good as the source's.
#[test]
fn write_refused_by_a_finished_target_is_acked_under_a_new_generation() {
    let mut fixture = Fixture::new();
    fixture.become_source(&[]);
    let before = fixture.generations().current;
    let write = fixture.write(3, 1);
    let Data { sector, block_id, sequence, .. } = fixture.last_sent(data_of);
    fixture.peer_sends(Stream::Meta, &Packet::NegAck(BlockAck { sector, block_id, bytes: 4096, sequence }));
    assert_eq!((fixture.replies.get(&write), fixture.generations().current.same_as(before)), (Some(&true), false));
}

/// The local disk fails while the peer's reply to `invalidate-remote` is in flight.
#[test]
fn write_only_on_a_peer_being_invalidated_is_not_acknowledged() {
    for policy in [OnIoError::PassOn, OnIoError::Detach] {
        let mut fixture = serving(ReplicationProtocol::C, policy);
        fixture.hold_filter = is_data_write;
        let write = fixture.write(3, 1);
        fixture.acknowledge();
        fixture.command(Command::InvalidateRemote { volume: 0 });
        fixture.fail_held();
        fixture.peer_sends_uuids(&NEWER);
        fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
        assert_ne!(fixture.replies.get(&write), Some(&true), "{policy:?}");
        assert!(fixture.state().pdsk < DiskState::UpToDate, "{policy:?}");
    }
}

/// The peer has not confirmed the write, and the reattached disk may have lost it.
#[test]
fn write_covered_by_a_failed_flush_is_not_trusted_after_reattach() {
    let mut fixture = serving(ReplicationProtocol::A, OnIoError::Detach);
    fixture.write(3, 1);
    fixture.acknowledge();
    fixture.hold_filter = is_data_flush;
    let flush = fixture.flush();
    fixture.fail_held();
    fixture.hold_filter = |_| false;
    fixture.attach();
    fixture.close_from_peer();
    assert_eq!(
        (fixture.state().disk, fixture.replies.get(&flush)),
        (DiskState::Diskless, None),
        "it waits for the peer"
    );
}

/// The write's reply has waited for the new generation.
#[test]
fn held_write_fails_if_a_failed_flush_may_have_lost_it() {
    let mut fixture = serving(ReplicationProtocol::C, OnIoError::PassOn);
    let write = fixture.write(3, 1);
    fixture.hold_filter = |_| true;
    fixture.close_from_peer();
    let superblock = std::mem::take(&mut fixture.held_operations);
    fixture.flush();
    fixture.fail_held();
    assert_eq!(fixture.replies.get(&write), None);
    fixture.held_operations = superblock;
    fixture.release_disk_operations();
    assert_eq!(fixture.replies.get(&write), Some(&false));
}

#[test]
fn bitmap_is_rewritten_before_the_superblock_after_a_failed_flush() {
    for command in [Command::NewCurrentUuid { volume: 0, clear_bitmap: false }, Command::Secondary] {
        let mut fixture = serving(ReplicationProtocol::C, OnIoError::PassOn);
        fixture.close_from_peer();
        fixture.write(3, 1);
        // The second failure changes no bit.
        for _ in 0..2 {
            fixture.advance_time(Duration::from_secs(60));
            fixture.hold_filter = is_data_flush;
            fixture.flush();
            fixture.fail_held();
        }
        fixture.hold_filter = |_| true;
        let id = fixture.command(command);
        assert!(
            matches!(fixture.held_operations[..], [(_, DiskOperation::Write { preflush: false, .. })]),
            "the page comes first"
        );
        fixture.release_disk_operations();
        assert_eq!(fixture.command_results.get(&id), Some(&true));
    }
}

/// Otherwise the Primary would serve its waiting requests from that disk.
#[test]
fn outdated_disk_does_not_negotiate_with_a_diskless_peer() {
    let mut fixture = Fixture::new();
    fixture.run_command(Command::Outdate { volume: 0 });
    fixture.run_command(Command::Detach { volume: 0, force: false });
    fixture.open_streams(&EQUAL);
    fixture.peer_sends_state(ConnectionState::WfReportParams, DiskState::Diskless, DiskState::Unknown);
    fixture.attach();
    assert_eq!((fixture.state().conn, fixture.state().disk), (ConnectionState::Connected, DiskState::Outdated));
}

/// The Primary acknowledged that write from its own disk, which it loses before the disks are compared.
#[test]
fn reattached_disk_that_refused_a_write_is_outdated_without_comparison() {
    let mut sender = serving(ReplicationProtocol::C, OnIoError::Detach);
    sender.write(3, 1);
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.run_command(Command::Detach { volume: 0, force: true });
    fixture.attach();
    fixture.peer_sends(Stream::Data, &Packet::Data(sender.last_sent(data_of)));
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::Failed, DiskState::UpToDate);
    assert_eq!(fixture.state().disk, DiskState::Outdated);
}

#[test]
fn outdated_disk_refuses_writes_from_a_diskless_primary() {
    let mut sender = serving(ReplicationProtocol::C, OnIoError::Detach);
    sender.write(3, 1);
    let mut fixture = Fixture::new();
    fixture.run_command(Command::Outdate { volume: 0 });
    fixture.open_streams(&EQUAL);
    let word = StateWord::default().with_role(Role::Primary.number()).with_disk(DiskState::Diskless.number());
    fixture.peer_sends(Stream::Data, &Packet::State(word.with_conn(ConnectionState::WfReportParams.number())));
    fixture.peer_sends(Stream::Data, &Packet::Data(sender.last_sent(data_of)));
    assert_eq!((fixture.state().conn, fixture.state().disk), (ConnectionState::Connected, DiskState::Outdated));
    assert_eq!((fixture.block_on_disk(3), fixture.bits()), (0, vec![3]));
}

/// The detached local disk has no record that it is outdated.
#[test]
fn replies_after_disk_loss_wait_for_the_peers_new_generation() {
    for sent_options in [true, false] {
        let mut fixture = serving(ReplicationProtocol::C, OnIoError::Detach);
        fixture.run_command(Command::Detach { volume: 0, force: true });
        let write = fixture.write(5, 1);
        fixture.acknowledge();
        assert_eq!(fixture.replies.get(&write), None);
        match sent_options {
            true => fixture.peer_sends_uuids(&NEWER),
            false => fixture.advance_time(Duration::from_secs(11)),
        }
        assert_eq!(fixture.replies.get(&write), Some(&true));
    }
}

const PROTOCOLS: [ReplicationProtocol; 3] = [ReplicationProtocol::A, ReplicationProtocol::B, ReplicationProtocol::C];

#[test]
fn diskless_flush_waits_for_the_peer_in_every_protocol() {
    for protocol in PROTOCOLS {
        let mut fixture = diskless(protocol);
        let write = fixture.write(5, 1);
        fixture.acknowledge();
        assert_eq!(fixture.replies.get(&write), Some(&true));
        let flush = fixture.flush();
        assert_eq!(fixture.replies.get(&flush), None, "{protocol:?}: it may be in the cache there");
        fixture.confirm(1);
        assert_eq!(fixture.replies.get(&flush), Some(&true));
    }
}

#[test]
fn locally_failed_flush_waits_for_the_peer() {
    for protocol in PROTOCOLS {
        let mut fixture = serving(protocol, OnIoError::Detach);
        fixture.write(5, 1);
        fixture.hold_filter = is_data_flush;
        let flush = fixture.flush();
        fixture.fail_held();
        fixture.peer_sends_uuids(&NEWER);
        assert_eq!(fixture.replies.get(&flush), None, "{protocol:?}: it may be on its way");
        fixture.acknowledge();
        fixture.confirm(1);
        assert_eq!(fixture.replies.get(&flush), Some(&true));
    }
}

/// Linux reports a writeback error once, and the next flush succeeds without the lost data.
#[test]
fn failed_flush_marks_unflushed_writes_out_of_sync() {
    let mut fixture = serving(ReplicationProtocol::C, OnIoError::PassOn);
    fixture.write(5, 1);
    fixture.acknowledge();
    fixture.hold_filter = is_data_flush;
    let flush = fixture.flush();
    fixture.confirm(1);
    assert!(fixture.bits().is_empty());
    fixture.fail_held();
    assert_eq!((fixture.replies.get(&flush), fixture.state().disk), (Some(&true), DiskState::Inconsistent));
    assert!(fixture.bits().contains(&5));
}

/// Without a peer the disk stays attached. Two flushes are in flight, and Linux reports the error only to the first.
#[test]
fn failed_flush_also_fails_a_concurrent_flush() {
    let mut settings = settings();
    settings.volumes[0].on_io_error = OnIoError::PassOn;
    let mut fixture = Fixture::with_settings(settings);
    fixture.promote();
    fixture.write(5, 1);
    fixture.hold_filter = is_data_flush;
    let flushes = [fixture.flush(), fixture.flush()];
    let second = fixture.held_operations.pop();
    fixture.fail_held();
    fixture.held_operations.extend(second);
    fixture.release_disk_operations();
    assert_eq!(flushes.map(|id| fixture.replies.get(&id).copied()), [Some(false); 2]);
}

/// The peer may have lost power, which cannot be detected on reconnect.
#[test]
fn diskless_primary_retransmits_unconfirmed_writes() {
    let mut fixture = diskless(ReplicationProtocol::C);
    let writes = [fixture.write(5, 1), fixture.write(6, 1)];
    fixture.all_sent(data_of).into_iter().for_each(|data| fixture.acknowledge_one(&data));
    assert_eq!(writes.map(|id| fixture.replies.get(&id).copied()), [Some(true); 2]);
    let flush = fixture.flush();
    fixture.close_from_peer();
    assert_eq!(fixture.replies.get(&flush), None, "it waits for data");
    fixture.complete_handshake(&NEWER);
    let again = fixture.all_sent(data_of);
    assert_eq!(
        again.iter().map(|data| data.sector).collect::<Vec<_>>(),
        [5, 6].map(|block| BlockIndex(block).sector())
    );
    again.iter().for_each(|data| fixture.acknowledge_one(data));
    assert_eq!(fixture.replies.get(&flush), None);
    fixture.confirm(2);
    assert_eq!(fixture.replies.get(&flush), Some(&true));
}

#[test]
fn write_waits_for_peer_generation_if_inconsistent_cannot_be_recorded() {
    let mut fixture = serving(ReplicationProtocol::C, OnIoError::PassOn);
    fixture.hold_filter = is_data_write;
    let write = fixture.write(5, 1);
    fixture.acknowledge();
    let (ticket, _) = fixture.held_operations.remove(0);
    fixture.hold_filter = |_| true;
    let error = DiskError { operation: "write", offset: 0, bytes: 4096, reason: "broken".into() };
    fixture.event(Event::Disk { ticket, result: Err(error) });
    fixture.fail_held();
    assert_eq!((fixture.state().disk, fixture.replies.get(&write)), (DiskState::Diskless, None));
    fixture.peer_sends_uuids(&NEWER);
    assert_eq!(fixture.replies.get(&write), Some(&true));
}

/// The former Primary already knows the generation that was started when its disk failed.
#[test]
fn successor_of_a_primary_without_a_good_disk_starts_a_generation() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    let word = StateWord::default().with_role(Role::Primary.number()).with_conn(ConnectionState::Connected.number());
    for disk in [DiskState::UpToDate, DiskState::Inconsistent] {
        fixture.peer_sends(Stream::Data, &Packet::State(word.with_disk(disk.number())));
    }
    let announced = fixture.generations().current;
    fixture.close_from_peer();
    fixture.promote();
    assert!(!announced.same_as(COMMON) && !fixture.generations().current.same_as(announced));
}

/// The peer was Primary meanwhile.
#[test]
fn nothing_is_retransmitted_to_a_peer_with_a_new_generation() {
    let mut fixture = serving(ReplicationProtocol::C, OnIoError::PassOn);
    fixture.hold_filter = is_data_write;
    let write = fixture.write(5, 1);
    fixture.acknowledge();
    fixture.fail_held();
    assert_eq!((fixture.state().disk, fixture.replies.get(&write)), (DiskState::Inconsistent, Some(&true)));
    fixture.close_from_peer();
    fixture.become_target(&[5]);
    fixture.peer_sends(Stream::Data, &Packet::SyncUuid(GenerationId(0x3000)));
    let flush = fixture.flush();
    assert_eq!((fixture.all_sent(data_of).len(), fixture.replies.get(&flush)), (0, Some(&false)));
}

/// The write was acknowledged because the local disk had it, and that disk is lost.
#[test]
fn acknowledged_write_refused_by_the_peer_fails_the_next_flush() {
    let mut fixture = serving(ReplicationProtocol::A, OnIoError::Detach);
    let write = fixture.write(5, 1);
    assert_eq!(fixture.replies.get(&write), Some(&true));
    fixture.lose_disk();
    let Data { block_id, .. } = fixture.last_sent(data_of);
    fixture.peer_sends(Stream::Meta, &Packet::NegAck(BlockAck { block_id, ..ack(5, 1) }));
    fixture.confirm(1);
    let flushes = [(); 2].map(|()| {
        let flush = fixture.flush();
        fixture.replies.get(&flush).copied()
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
        let mut fixture = Fixture::with_settings(settings);
        fixture.complete_handshake(&EQUAL);
        let data = Data {
            sector: BlockIndex(3).sector(),
            block_id: BlockId::from_u64(1),
            sequence: 1,
            flags: DataFlags::NONE,
            digest: Bytes::new(),
            payload: Bytes::from(vec![7; 4096]),
        };
        fixture.peer_sends(Stream::Data, &Packet::Data(data));
        fixture.hold_filter = is_data_flush;
        fixture.peer_sends(Stream::Data, &Packet::Barrier(BarrierId([1; 4])));
        fixture.command(Command::Detach { volume: 0, force: false });
        fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
        assert_eq!(fixture.state().disk, DiskState::Failed);
        fixture.fail_held();
        assert!(fixture.all_sent(confirmed_of).is_empty(), "{on_io_error:?}");
        assert!(fixture.state().conn < ConnectionState::Connected);
    }
}

/// Both disks lose the write: the local one has failed, and the peer's cache is lost with its power.
#[test]
fn unacknowledged_write_is_resent_when_the_peer_returns() {
    let mut fixture = serving(ReplicationProtocol::C, OnIoError::Detach);
    fixture.run_command(Command::Detach { volume: 0, force: true });
    let write = fixture.write(5, 1);
    fixture.acknowledge();
    fixture.close_from_peer();
    fixture.complete_handshake(&EQUAL);
    assert_eq!((fixture.all_sent(data_of).len(), fixture.replies.get(&write)), (1, None));
}

/// If both nodes lose power, the disk that lacks the write must not pass for the newer one.
#[test]
fn locally_failed_write_is_acked_once_inconsistent_is_durable() {
    let mut fixture = serving(ReplicationProtocol::C, OnIoError::PassOn);
    fixture.hold_filter = is_data_write;
    let write = fixture.write(5, 1);
    fixture.acknowledge();
    let (ticket, _) = fixture.held_operations.remove(0);
    fixture.hold_filter = |operation| matches!(operation, DiskOperation::Write { area: Area::Metadata, .. });
    let error = DiskError { operation: "write", offset: 0, bytes: 4096, reason: "broken".into() };
    fixture.event(Event::Disk { ticket, result: Err(error) });
    assert_eq!((fixture.state().disk, fixture.replies.get(&write)), (DiskState::Inconsistent, None));
    fixture.release_disk_operations();
    assert_eq!(fixture.replies.get(&write), Some(&true));
}

/// The peer may have been a diskless Primary on this disk, with writes awaiting retransmission.
#[test]
fn promotion_after_a_restart_changes_the_current_generation() {
    let mut fixture = Fixture::new();
    fixture.promote();
    let known = fixture.generations();
    fixture.settings.seed = [8; 32];
    fixture.lose_power();
    fixture.promote();
    assert!(!fixture.generations().current.same_as(known.current));
    assert_eq!(GenerationSet { current: known.current, ..fixture.generations() }, known);
}

#[test]
fn no_flush_succeeds_before_a_missing_write_is_reported() {
    let mut settings = settings();
    settings.volumes[0].on_io_error = OnIoError::PassOn;
    let mut fixture = Fixture::with_settings(settings);
    fixture.promote();
    fixture.write(3, 1);
    fixture.hold_filter = is_data_flush;
    fixture.flush();
    fixture.fail_held();
    fixture.hold_filter = is_data_flush;
    let slow = fixture.flush();
    fixture.hold_filter = |_| false;
    let quick = fixture.flush();
    let later = fixture.flush();
    fixture.release_disk_operations();
    assert_eq!([slow, quick, later].map(|id| fixture.replies[&id]), [false, false, true]);
}

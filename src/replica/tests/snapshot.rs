//! Tests that data discarded by a resync is saved before the source may start, and stays unchanged afterwards.

use shimai_model::units::SectorRange;

use super::*;
use crate::undo::snapshot::{DiskMark, FoundSnapshot};

/// The handshake values of the peer in a split brain.
const DIVERGED: PeerHandshake = PeerHandshake { current: PEER_GENERATION, bitmap: COMMON, changed_blocks: 2, ..EQUAL };
const RESYNC_UUID: GenerationId = GenerationId(0x3000);

impl Fixture {
    /// Writes blocks 1 and 2 alone, demotes, and discards that in favor of a peer that wrote blocks 2 and 3.
    fn lose(&mut self, without_undo: bool) {
        self.write_alone();
        self.reconnect_as_loser(without_undo);
    }

    fn write_alone(&mut self) {
        self.promote();
        self.write(1, 2);
        self.run_command(Command::Secondary);
    }

    fn reconnect_as_loser(&mut self, without_undo: bool) {
        self.connect_as_target(&DIVERGED, true, without_undo);
    }

    fn connect_as_target(&mut self, theirs: &PeerHandshake, discard_my_data: bool, without_undo: bool) {
        self.sent.clear();
        self.run_command(Command::Connect { discard_my_data, without_undo });
        for socket in self.link {
            self.outputs.get_mut(&socket).expect("dialled").reader.agree(VERSION, Features::OURS);
        }
        self.peer_sends(Stream::Data, &Packet::ConnectionFeatures(ConnectionFeatures::OURS));
        let protocol = self.last_sent(protocol_of);
        let parameters = self.last_sent(parameters_of);
        let sizes = self.last_sent(sizes_of);
        // The peer does not echo discard-my-data, which only one side sets.
        self.peer_sends(Stream::Data, &Packet::Protocol(Protocol { discard_my_data: false, ..protocol }));
        self.peer_sends(Stream::Data, &Packet::SyncParam(parameters));
        self.peer_sends(Stream::Data, &Packet::Sizes(sizes));
        self.peer_sends_uuids(theirs);
        self.peer_sends_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
        assert_eq!(self.state().conn, ConnectionState::WfBitMapT);
        self.peer_sends_bitmap(&[2, 3]);
    }

    fn saved_blocks(&self) -> Vec<u64> {
        self.kept.as_ref().expect("there is room").keys().copied().collect()
    }

    fn image(&mut self, block: u64) -> u8 {
        let range = SectorRange { start: BlockIndex(block).sector(), sectors: 8 };
        self.event(Event::UndoRead { id: RequestId(9999), volume: 0, range });
        assert_eq!(self.replies.get(&9999), Some(&true));
        assert_eq!(self.data.len(), 4096);
        self.data[0]
    }

    fn has_sent_bitmap(&self) -> bool {
        !self.all_sent(bitmap_of).is_empty()
    }
}

#[test]
fn bitmap_is_sent_only_after_the_snapshot_is_durable() {
    let mut fixture = Fixture::new();
    fixture.write_alone();
    let ours = fixture.block_on_disk(1);
    fixture.holds_stores = true;
    fixture.reconnect_as_loser(false);
    // Complete the store operations one by one. The bitmap is sent only after the last.
    let mut steps = 0;
    while !fixture.held_stores.is_empty() {
        assert!(!fixture.has_sent_bitmap(), "after {steps} steps");
        let (ticket, result) = fixture.held_stores.remove(0);
        fixture.event(Event::Stored { ticket, result });
        steps += 1;
    }
    assert!(steps >= 3, "begin, save, seal");
    assert_eq!(fixture.saved_blocks(), [1, 2, 3], "the union of both bitmaps");
    assert!(fixture.has_sent_bitmap());
    assert_eq!(fixture.state().conn, ConnectionState::WfSyncUuid);
    fixture.holds_stores = false;
    assert_eq!(fixture.image(1), ours);
    assert!(matches!(fixture.stored.last(), Some(StoreOperation::Read { .. })), "and what is read is what is kept");
}

/// Otherwise the policies would count the peer's changes as local ones, and discard the wrong side.
#[test]
fn interrupted_split_brain_decision_is_repeated_with_the_same_counts() {
    let changed = |packet: &Packet| if let Packet::Uuids(uuids) = packet { Some(uuids.dirty_bits) } else { None };
    let mut fixture = Fixture::new();
    fixture.holds_stores = true;
    fixture.lose(false);
    assert_eq!((fixture.last_sent(changed), fixture.bits()), (2, vec![1, 2]));
    fixture.close_from_peer();
    fixture.begin_handshake(&DIVERGED);
    assert_eq!(fixture.last_sent(changed), 2);
}

#[test]
fn no_snapshot_is_made_without_discarded_writes_or_with_undo_off() {
    let mut fixture = Fixture::new();
    fixture.become_target(&[3]);
    assert!(fixture.stored.is_empty(), "a target that only missed something loses nothing");
    let mut fixture = Fixture::new();
    fixture.lose(true);
    assert!(fixture.stored.is_empty() && fixture.has_sent_bitmap(), "--no-undo");
    let mut settings = settings();
    settings.volumes[0].split_brain_undo = false;
    let mut fixture = Fixture::with_settings(settings);
    fixture.lose(false);
    assert!(fixture.stored.is_empty() && fixture.has_sent_bitmap(), "split-brain-undo no");
}

#[test]
fn without_room_nothing_is_discarded() {
    let mut fixture = Fixture::new();
    fixture.kept = None;
    fixture.write_alone();
    let ours = fixture.block_on_disk(1);
    let generations = fixture.generations();
    fixture.reconnect_as_loser(false);
    assert!(!fixture.has_sent_bitmap());
    assert_eq!(fixture.state().conn, ConnectionState::StandAlone);
    // The disk is Outdated, as DRBD leaves a target that has not begun: the peer's data was chosen.
    assert_eq!((fixture.state().disk, fixture.block_on_disk(1)), (DiskState::Outdated, ours));
    assert_eq!(fixture.generations(), generations);
    let status = fixture.resource.status(fixture.now);
    let reason = status.peers[0].reason.clone().expect("it says why");
    assert!(reason.contains("no room") && reason.contains("--no-undo"), "{reason}");
}

#[test]
fn unfinished_snapshot_is_deleted_on_disconnect_or_detach() {
    let mut fixture = Fixture::new();
    fixture.holds_stores = true;
    fixture.lose(false);
    fixture.close_from_peer();
    fixture.release_store_operations();
    assert!(matches!(fixture.stored.last(), Some(StoreOperation::Remove)));
    assert_eq!(fixture.resource.snapshot(0), None);
    // A disk can be detached at any time.
    let mut fixture = Fixture::new();
    fixture.holds_stores = true;
    fixture.lose(false);
    let id = fixture.command(Command::Detach { volume: 0, force: true });
    assert_eq!(fixture.command_results.get(&id), Some(&true));
    assert_eq!(fixture.resource.snapshot(0), None);
}

#[test]
fn a_first_overwrite_waits_until_the_old_content_is_durable() {
    let mut fixture = Fixture::new();
    fixture.lose(false);
    fixture.peer_sends(Stream::Data, &Packet::SyncUuid(RESYNC_UUID));
    fixture.close_from_peer();
    // Disconnected and Inconsistent, the node needs a forced promotion to write.
    let id = fixture.command(Command::Primary { force: true });
    assert_eq!(fixture.command_results.get(&id), Some(&true));
    fixture.holds_stores = true;
    let first = fixture.write(7, 1);
    let second = fixture.write(1, 1);
    assert_eq!(fixture.replies.get(&second), Some(&true), "what is kept already waits for nothing");
    assert_eq!((fixture.replies.get(&first), fixture.block_on_disk(7)), (None, 0));
    let again = fixture.write(7, 1);
    fixture.release_store_operations();
    assert_eq!((fixture.replies.get(&first), fixture.replies.get(&again)), (Some(&true), Some(&true)));
    assert_ne!(fixture.block_on_disk(7), 0);
    assert_eq!(fixture.image(7), 0, "the image stays");
    assert_eq!(fixture.saved_blocks(), [1, 2, 3, 7], "once");
    // If the store fills up later, the snapshot is deleted and writes still succeed.
    fixture.kept = None;
    let last = fixture.write(9, 1);
    assert_eq!(fixture.replies.get(&last), Some(&true));
    assert_eq!(fixture.resource.snapshot(0), None);
    assert!(matches!(fixture.stored.last(), Some(StoreOperation::Remove)));
}

#[test]
fn a_block_that_is_overwritten_while_the_image_is_read_is_read_as_it_was() {
    let mut fixture = Fixture::new();
    fixture.lose(false);
    fixture.peer_sends(Stream::Data, &Packet::SyncUuid(RESYNC_UUID));
    fixture.close_from_peer();
    fixture.command(Command::Primary { force: true });
    fixture.hold_filter = |operation| matches!(operation, DiskOperation::Read { area: Area::Data, bytes: 8192, .. });
    let range = SectorRange { start: BlockIndex(10).sector(), sectors: 16 };
    fixture.event(Event::UndoRead { id: RequestId(9999), volume: 0, range });
    fixture.write(11, 1);
    assert_ne!(fixture.block_on_disk(11), 0);
    fixture.release_disk_operations();
    assert_eq!(fixture.data, vec![0; 8192]);
}

#[test]
fn snapshot_survives_a_restart_unless_the_disk_was_used_elsewhere() {
    for elsewhere in [false, true] {
        let mut fixture = Fixture::new();
        fixture.lose(false);
        fixture.peer_sends(Stream::Data, &Packet::SyncUuid(RESYNC_UUID));
        let marks = fixture.stored.iter().rev().find_map(|operation| match operation {
            StoreOperation::Mark(marks) => Some(marks.to_vec()),
            _ => None,
        });
        let marks = marks.expect("the store knew of the resync's name before the disk");
        assert_eq!(marks[1].generation, RESYNC_UUID.0);
        let saved = vec![(1, 3)];
        let marks = if elsewhere { vec![DiskMark { generation: 0xbad0, is_clean: true }] } else { marks };
        fixture.view.clone_from(&fixture.stable);
        fixture.outputs.clear();
        fixture.dialled = fixture.dialled.next_multiple_of(2);
        fixture.resource = Resource::new(fixture.settings.clone());
        let sectors = fixture.view.len() as u64 / 512 - 128;
        fixture.event(Event::SnapshotFound { volume: 0, found: FoundSnapshot { number: 4, sectors, marks, saved } });
        fixture.attach();
        assert_eq!(fixture.resource.snapshot(0).map(|snapshot| snapshot.number), (!elsewhere).then_some(4));
        if elsewhere {
            let id = fixture.command(Command::ForgetSnapshot { volume: 0 });
            assert_eq!(fixture.command_results.get(&id), Some(&false));
            continue;
        }
        fixture.stored.clear();
        fixture.command(Command::Primary { force: true });
        fixture.write(20, 1);
        assert!(fixture.stored.iter().any(|it| matches!(it, StoreOperation::Save { first, .. } if first.0 == 20)));
        fixture.run_command(Command::ForgetSnapshot { volume: 0 });
        assert_eq!(fixture.resource.snapshot(0), None);
    }
}

#[test]
fn unresolved_split_brain_keeps_the_peers_generations() {
    let mut fixture = Fixture::new();
    fixture.write_alone();
    fixture.complete_handshake(&DIVERGED);
    assert_eq!(fixture.state().conn, ConnectionState::StandAlone);
    let known = fixture.resource.split_brain(0).expect("it is known").theirs;
    assert_eq!((known.current, known.changed_blocks), (PEER_GENERATION, 2));
    fixture.dialled = fixture.dialled.next_multiple_of(2);
    fixture.reconnect_as_loser(false);
    assert_eq!(fixture.resource.split_brain(0), None, "solved");
}

/// A node that wrote blocks 1 and 2 alone and was then invalidated.
fn invalidated() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.write_alone();
    fixture.run_command(Command::Invalidate { volume: 0 });
    // A second `invalidate` must not forget which blocks differed.
    fixture.run_command(Command::Invalidate { volume: 0 });
    fixture
}

#[test]
fn snapshot_of_an_invalidated_disk_saves_only_differing_blocks() {
    let mut fixture = invalidated();
    fixture.connect_as_target(&NEWER, false, false);
    assert_eq!(fixture.saved_blocks(), [1, 2], "and not the whole disk");
    assert!(fixture.has_sent_bitmap());
    fixture.peer_sends(Stream::Data, &Packet::SyncUuid(RESYNC_UUID));
    let mut replied_count = 0;
    while replied_count < 20 {
        fixture.advance_time(Duration::from_millis(100));
        let requested = fixture.all_sent(|packet| match packet {
            Packet::ResyncDataRequest(request) => Some(*request),
            _ => None,
        });
        for request in &requested[replied_count..] {
            let mut payload = vec![0; request.bytes as usize];
            let blocks = request.sector.block().0..request.sector.block().0 + u64::from(request.bytes) / 4096;
            if blocks.contains(&5) {
                payload[(5 - blocks.start) as usize * 4096] = 1;
            }
            let sector = request.sector;
            let digest = Bytes::new();
            let reply = ReadReply { sector, block_id: BlockId::RESYNC, digest, payload: payload.into() };
            fixture.peer_sends(Stream::Data, &Packet::ResyncDataReply(reply));
        }
        assert!(replied_count < requested.len() || fixture.bits().is_empty(), "it goes on");
        replied_count = if fixture.bits().is_empty() { usize::MAX } else { requested.len() };
    }
    assert_eq!(fixture.block_on_disk(5), 1);
    assert_eq!(fixture.saved_blocks(), [1, 2, 5], "what is overwritten by the same needs no copy");
    assert_eq!((fixture.image(5), fixture.image(6)), (0, 0));
}

#[test]
fn invalidated_disk_resyncs_even_without_space_for_a_snapshot() {
    for restarts in [false, true] {
        let mut fixture = invalidated();
        if restarts {
            fixture.lose_power();
        }
        fixture.kept = None;
        fixture.connect_as_target(&NEWER, false, false);
        assert!(fixture.has_sent_bitmap());
        assert_eq!((fixture.state().conn, fixture.resource.snapshot(0)), (ConnectionState::WfSyncUuid, None));
    }
}

/// Going StandAlone would need an operator, and under a manager there is none.
#[test]
fn snapshot_read_error_detaches_the_disk_under_a_manager() {
    for is_managed in [false, true] {
        let mut fixture = Fixture::new();
        fixture.write_alone();
        fixture.hold_filter = |operation| matches!(operation, DiskOperation::Read { area: Area::Data, .. });
        fixture.reconnect_as_loser(false);
        fixture.resource.lease = crate::lease::state::LeaseState::new(is_managed, 1);
        fixture.fail_held();
        let state = fixture.state();
        assert_eq!(
            (state.disk == DiskState::Diskless, state.conn == ConnectionState::StandAlone),
            (is_managed, !is_managed)
        );
    }
}

#[test]
fn failed_flush_of_an_abandoned_snapshot_still_fails_the_disk() {
    let mut fixture = Fixture::new();
    fixture.write_alone();
    fixture.hold_filter = is_data_flush;
    fixture.reconnect_as_loser(false);
    assert_eq!(fixture.held_operations.len(), 1);
    fixture.close_from_peer();
    fixture.held_operations.truncate(1);
    fixture.fail_held();
    assert!(fixture.state().disk <= DiskState::Failed);
}

//! Tests that data discarded by a resync is saved before the source may start, and stays unchanged afterwards.

use super::*;
use crate::model::units::SectorRange;
use crate::replica::split_brain::snapshot::{DiskMark, FoundSnapshot};

/// The handshake values of the peer in a split brain.
const RIVAL: Theirs = Theirs { current: THEIRS, bitmap: COMMON, changed_blocks: 2, ..EQUAL };
const RESYNC_UUID: GenerationId = GenerationId(0x3000);

impl Scene {
    /// Writes blocks 1 and 2 alone, demotes, and discards that in favor of a peer that wrote blocks 2 and 3.
    fn lose(&mut self, without_undo: bool) {
        self.write_alone();
        self.reconnect_as_loser(without_undo);
    }

    fn write_alone(&mut self) {
        self.promote();
        self.write(1, 2);
        self.order(Command::Secondary);
    }

    fn reconnect_as_loser(&mut self, without_undo: bool) {
        self.connect_as_target(&RIVAL, true, without_undo);
    }

    fn connect_as_target(&mut self, theirs: &Theirs, discard_my_data: bool, without_undo: bool) {
        self.said.clear();
        self.order(Command::Connect { discard_my_data, without_undo });
        for socket in self.link {
            self.mouths.get_mut(&socket).expect("dialled").reader.agree(VERSION, Features::OURS);
        }
        self.say(Stream::Data, &Packet::ConnectionFeatures(ConnectionFeatures::OURS));
        let (protocol, parameters, sizes) = (self.heard(protocol_of), self.heard(parameters_of), self.heard(sizes_of));
        // The peer does not echo discard-my-data, which only one side sets.
        self.say(Stream::Data, &Packet::Protocol(Protocol { discard_my_data: false, ..protocol }));
        self.say(Stream::Data, &Packet::SyncParam(parameters));
        self.say(Stream::Data, &Packet::Sizes(sizes));
        self.say_uuids(theirs);
        self.say_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
        assert_eq!(self.state().conn, ConnectionState::WfBitMapT);
        self.say_bits(&[2, 3]);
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
        !self.heard_all(bitmap_of).is_empty()
    }
}

#[test]
fn bitmap_is_sent_only_after_the_snapshot_is_durable() {
    let mut scene = Scene::begin();
    scene.write_alone();
    let ours = scene.block_on_disk(1);
    scene.holds_stores = true;
    scene.reconnect_as_loser(false);
    // Complete the store operations one by one. The bitmap is sent only after the last.
    let mut steps = 0;
    while !scene.held_stores.is_empty() {
        assert!(!scene.has_sent_bitmap(), "after {steps} steps");
        let (ticket, result) = scene.held_stores.remove(0);
        scene.event(Event::Stored { ticket, result });
        steps += 1;
    }
    assert!(steps >= 3, "begin, save, seal");
    assert_eq!(scene.saved_blocks(), [1, 2, 3], "the union of both bitmaps");
    assert!(scene.has_sent_bitmap());
    assert_eq!(scene.state().conn, ConnectionState::WfSyncUuid);
    scene.holds_stores = false;
    assert_eq!(scene.image(1), ours);
    assert!(matches!(scene.stored.last(), Some(StoreOperation::Read { .. })), "and what is read is what is kept");
}

/// Otherwise the policies would count the peer's changes as local ones, and discard the wrong side.
#[test]
fn interrupted_split_brain_decision_is_repeated_with_the_same_counts() {
    let changed = |packet: &Packet| if let Packet::Uuids(uuids) = packet { Some(uuids.dirty_bits) } else { None };
    let mut scene = Scene::begin();
    scene.holds_stores = true;
    scene.lose(false);
    assert_eq!((scene.heard(changed), scene.bits()), (2, vec![1, 2]));
    scene.cut();
    scene.greet(&RIVAL);
    assert_eq!(scene.heard(changed), 2);
}

#[test]
fn no_snapshot_is_made_without_discarded_writes_or_with_undo_off() {
    let mut scene = Scene::begin();
    scene.become_target(&[3]);
    assert!(scene.stored.is_empty(), "a target that only missed something loses nothing");
    let mut scene = Scene::begin();
    scene.lose(true);
    assert!(scene.stored.is_empty() && scene.has_sent_bitmap(), "--no-undo");
    let mut settings = settings();
    settings.volumes[0].split_brain_undo = false;
    let mut scene = Scene::begin_with(settings);
    scene.lose(false);
    assert!(scene.stored.is_empty() && scene.has_sent_bitmap(), "split-brain-undo no");
}

#[test]
fn without_room_nothing_is_discarded() {
    let mut scene = Scene::begin();
    scene.kept = None;
    scene.write_alone();
    let ours = scene.block_on_disk(1);
    let generations = scene.generations();
    scene.reconnect_as_loser(false);
    assert!(!scene.has_sent_bitmap());
    assert_eq!(scene.state().conn, ConnectionState::StandAlone);
    // The disk is Outdated, as DRBD leaves a target that has not begun: the peer's data was chosen.
    assert_eq!((scene.state().disk, scene.block_on_disk(1)), (DiskState::Outdated, ours));
    assert_eq!(scene.generations(), generations);
    let status = scene.machine.status(scene.now);
    let reason = status.peers[0].reason.clone().expect("it says why");
    assert!(reason.contains("no room") && reason.contains("--no-undo"), "{reason}");
}

#[test]
fn unfinished_snapshot_is_deleted_on_disconnect_or_detach() {
    let mut scene = Scene::begin();
    scene.holds_stores = true;
    scene.lose(false);
    scene.cut();
    scene.let_stores_go();
    assert!(matches!(scene.stored.last(), Some(StoreOperation::Remove)));
    assert_eq!(scene.machine.snapshot(0), None);
    // A disk can be detached at any time.
    let mut scene = Scene::begin();
    scene.holds_stores = true;
    scene.lose(false);
    let id = scene.command(Command::Detach { volume: 0, force: true });
    assert_eq!(scene.answers.get(&id), Some(&true));
    assert_eq!(scene.machine.snapshot(0), None);
}

#[test]
fn a_first_overwrite_waits_until_the_old_content_is_durable() {
    let mut scene = Scene::begin();
    scene.lose(false);
    scene.say(Stream::Data, &Packet::SyncUuid(RESYNC_UUID));
    scene.cut();
    // Disconnected and Inconsistent, the node needs a forced promotion to write.
    let id = scene.command(Command::Primary { force: true });
    assert_eq!(scene.answers.get(&id), Some(&true));
    scene.holds_stores = true;
    let (first, second) = (scene.write(7, 1), scene.write(1, 1));
    assert_eq!(scene.replies.get(&second), Some(&true), "what is kept already waits for nothing");
    assert_eq!((scene.replies.get(&first), scene.block_on_disk(7)), (None, 0));
    let again = scene.write(7, 1);
    scene.let_stores_go();
    assert_eq!((scene.replies.get(&first), scene.replies.get(&again)), (Some(&true), Some(&true)));
    assert_ne!(scene.block_on_disk(7), 0);
    assert_eq!(scene.image(7), 0, "the image stays");
    assert_eq!(scene.saved_blocks(), [1, 2, 3, 7], "once");
    // If the store fills up later, the snapshot is deleted and writes still succeed.
    scene.kept = None;
    let last = scene.write(9, 1);
    assert_eq!(scene.replies.get(&last), Some(&true));
    assert_eq!(scene.machine.snapshot(0), None);
    assert!(matches!(scene.stored.last(), Some(StoreOperation::Remove)));
}

#[test]
fn a_block_that_is_overwritten_while_the_image_is_read_is_read_as_it_was() {
    let mut scene = Scene::begin();
    scene.lose(false);
    scene.say(Stream::Data, &Packet::SyncUuid(RESYNC_UUID));
    scene.cut();
    scene.command(Command::Primary { force: true });
    scene.holds_back = |operation| matches!(operation, DiskOperation::Read { area: Area::Data, bytes: 8192, .. });
    let range = SectorRange { start: BlockIndex(10).sector(), sectors: 16 };
    scene.event(Event::UndoRead { id: RequestId(9999), volume: 0, range });
    scene.write(11, 1);
    assert_ne!(scene.block_on_disk(11), 0);
    scene.let_go();
    assert_eq!(scene.data, vec![0; 8192]);
}

#[test]
fn snapshot_survives_a_restart_unless_the_disk_was_used_elsewhere() {
    for elsewhere in [false, true] {
        let mut scene = Scene::begin();
        scene.lose(false);
        scene.say(Stream::Data, &Packet::SyncUuid(RESYNC_UUID));
        let marks = scene.stored.iter().rev().find_map(|operation| match operation {
            StoreOperation::Mark(marks) => Some(marks.to_vec()),
            _ => None,
        });
        let marks = marks.expect("the store knew of the resync's name before the disk");
        assert_eq!(marks[1].generation, RESYNC_UUID.0);
        let saved = vec![(1, 3)];
        let marks = if elsewhere { vec![DiskMark { generation: 0xbad0, is_clean: true }] } else { marks };
        scene.view.clone_from(&scene.stable);
        scene.mouths.clear();
        scene.dialled = scene.dialled.next_multiple_of(2);
        scene.machine = Resource::new(scene.settings.clone());
        let sectors = scene.view.len() as u64 / 512 - 128;
        scene.event(Event::SnapshotFound { volume: 0, found: FoundSnapshot { number: 4, sectors, marks, saved } });
        scene.attach();
        assert_eq!(scene.machine.snapshot(0).map(|snapshot| snapshot.number), (!elsewhere).then_some(4));
        if elsewhere {
            let id = scene.command(Command::ForgetSnapshot { volume: 0 });
            assert_eq!(scene.answers.get(&id), Some(&false));
            continue;
        }
        scene.stored.clear();
        scene.command(Command::Primary { force: true });
        scene.write(20, 1);
        assert!(scene.stored.iter().any(|it| matches!(it, StoreOperation::Save { first, .. } if first.0 == 20)));
        scene.order(Command::ForgetSnapshot { volume: 0 });
        assert_eq!(scene.machine.snapshot(0), None);
    }
}

#[test]
fn unresolved_split_brain_keeps_the_peers_generations() {
    let mut scene = Scene::begin();
    scene.write_alone();
    scene.shake_hands(&RIVAL);
    assert_eq!(scene.state().conn, ConnectionState::StandAlone);
    let known = scene.machine.split_brain(0).expect("it is known").theirs;
    assert_eq!((known.current, known.changed_blocks), (THEIRS, 2));
    scene.dialled = scene.dialled.next_multiple_of(2);
    scene.reconnect_as_loser(false);
    assert_eq!(scene.machine.split_brain(0), None, "solved");
}

/// A node that wrote blocks 1 and 2 alone and was then invalidated.
fn invalidated() -> Scene {
    let mut scene = Scene::begin();
    scene.write_alone();
    scene.order(Command::Invalidate { volume: 0 });
    // A second `invalidate` must not forget which blocks differed.
    scene.order(Command::Invalidate { volume: 0 });
    scene
}

#[test]
fn snapshot_of_an_invalidated_disk_saves_only_differing_blocks() {
    let mut scene = invalidated();
    scene.connect_as_target(&NEWER, false, false);
    assert_eq!(scene.saved_blocks(), [1, 2], "and not the whole disk");
    assert!(scene.has_sent_bitmap());
    scene.say(Stream::Data, &Packet::SyncUuid(RESYNC_UUID));
    let mut answered = 0;
    while answered < 20 {
        scene.pass(Duration::from_millis(100));
        let asked = scene.heard_all(|packet| match packet {
            Packet::ResyncDataRequest(request) => Some(*request),
            _ => None,
        });
        for request in &asked[answered..] {
            let mut payload = vec![0; request.bytes as usize];
            let blocks = request.sector.block().0..request.sector.block().0 + u64::from(request.bytes) / 4096;
            if blocks.contains(&5) {
                payload[(5 - blocks.start) as usize * 4096] = 1;
            }
            let (sector, digest) = (request.sector, Bytes::new());
            let reply = ReadReply { sector, block_id: BlockId::RESYNC, digest, payload: payload.into() };
            scene.say(Stream::Data, &Packet::ResyncDataReply(reply));
        }
        assert!(answered < asked.len() || scene.bits().is_empty(), "it goes on");
        answered = if scene.bits().is_empty() { usize::MAX } else { asked.len() };
    }
    assert_eq!(scene.block_on_disk(5), 1);
    assert_eq!(scene.saved_blocks(), [1, 2, 5], "what is overwritten by the same needs no copy");
    assert_eq!((scene.image(5), scene.image(6)), (0, 0));
}

#[test]
fn invalidated_disk_resyncs_even_without_space_for_a_snapshot() {
    for restarts in [false, true] {
        let mut scene = invalidated();
        if restarts {
            scene.lose_power();
        }
        scene.kept = None;
        scene.connect_as_target(&NEWER, false, false);
        assert!(scene.has_sent_bitmap());
        assert_eq!((scene.state().conn, scene.machine.snapshot(0)), (ConnectionState::WfSyncUuid, None));
    }
}

/// Going StandAlone would need an operator, and under a manager there is none.
#[test]
fn snapshot_read_error_detaches_the_disk_under_a_manager() {
    for is_managed in [false, true] {
        let mut scene = Scene::begin();
        scene.write_alone();
        scene.holds_back = |operation| matches!(operation, DiskOperation::Read { area: Area::Data, .. });
        scene.reconnect_as_loser(false);
        scene.machine.lease = crate::replica::lease::state::LeaseState::new(is_managed, 1);
        scene.fail_held();
        let state = scene.state();
        assert_eq!(
            (state.disk == DiskState::Diskless, state.conn == ConnectionState::StandAlone),
            (is_managed, !is_managed)
        );
    }
}

#[test]
fn failed_flush_of_an_abandoned_snapshot_still_fails_the_disk() {
    let mut scene = Scene::begin();
    scene.write_alone();
    scene.holds_back = is_data_flush;
    scene.reconnect_as_loser(false);
    assert_eq!(scene.held_back.len(), 1);
    scene.cut();
    scene.held_back.truncate(1);
    scene.fail_held();
    assert!(scene.state().disk <= DiskState::Failed);
}

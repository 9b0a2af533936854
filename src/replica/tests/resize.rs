//! Tests of growing a disk and its volume, and of shrinking a volume.

use shimai_control::refusal::StateRefusal;
use shimai_metadata::METADATA_BLOCK_BYTES;
use shimai_metadata::superblock::UnverifiedSuperblock;

use super::writes::peer_write;
use super::*;
use crate::admin::refusal::Code;
use crate::index::{PeerIndex, VolumeIndex};

const GROWN: usize = 12 << 20;
/// A resync UUID.
const RESYNC_UUID: GenerationId = GenerationId(0x3000);

fn layout_of(bytes: usize) -> Layout {
    Layout::compute(Format::V08, Placement::Internal, bytes as u64, 1, Striping::default()).expect("room")
}

fn resize() -> Command {
    Command::Resize { volume: 0, sectors: None, assume_peer_has_space: false, assume_clean: false, force: false }
}

fn resize_to(sectors: u64) -> Command {
    Command::Resize {
        volume: 0,
        sectors: Some(sectors),
        assume_peer_has_space: false,
        assume_clean: false,
        force: false,
    }
}

fn resize_alone() -> Command {
    Command::Resize { volume: 0, sectors: None, assume_peer_has_space: true, assume_clean: false, force: false }
}

fn old_size() -> u64 {
    layout_of(DEVICE_BYTES).usable_sectors
}

fn new_size() -> u64 {
    layout_of(GROWN).usable_sectors
}

/// True for a write of the superblock at its location on the grown disk.
fn is_superblock(operation: &DiskOperation) -> bool {
    matches!(operation, DiskOperation::Write { offset, .. } if *offset == layout_of(GROWN).superblock)
}

impl Fixture {
    /// Extends the backing device. The added space holds garbage.
    fn grow_disk(&mut self, bytes: usize) {
        let added = vec![0xa5; bytes - self.view.len()];
        self.view.extend_from_slice(&added);
        self.stable.extend_from_slice(&added);
    }

    /// Sends P_SIZES from the peer: its capacity, limit and current size. A `c_size` of 0 asks for the node's size.
    fn peer_sends_sizes(&mut self, d_size: u64, u_size: u64, c_size: u64, flags: u16) {
        let sizes = Sizes { d_size, u_size, c_size, flags, ..self.last_sent(sizes_of) };
        self.peer_sends(Stream::Data, &Packet::Sizes(sizes));
    }

    fn size(&self) -> u64 {
        self.resource.device_sectors(0)
    }

    /// The durable, valid superblock at the end of the first `bytes` bytes of the disk, if any.
    fn found(&self, bytes: usize) -> Option<Superblock> {
        let at = layout_of(bytes).superblock as usize;
        let block = self.stable.get(at..at + METADATA_BLOCK_BYTES)?;
        UnverifiedSuperblock::decode(block).ok()?.judge(Placement::Internal, bytes as u64).ok().map(|(it, _)| it)
    }

    fn code_of(&self, id: u64) -> Option<i32> {
        match self.refusals.get(&id).expect("it is refused").code {
            Code::Configuration(code) => Some(code.number()),
            Code::State(code) => Some(code.number()),
        }
    }

    fn has_result(&self, id: u64) -> bool {
        self.command_results.contains_key(&id)
    }

    /// The blocks from sector `sectors` to the end of the volume.
    fn blocks_from(&self, sectors: u64) -> Vec<u64> {
        (sectors / BLOCK_SECTORS..self.size().div_ceil(BLOCK_SECTORS)).collect()
    }

    /// Writes the last block of the grown volume.
    fn write_at_new_end(&mut self) -> u64 {
        self.write(new_size() / BLOCK_SECTORS - 1, 1)
    }
}

#[test]
fn impossible_resize_is_refused_with_drbds_error_codes() {
    let refused = |fixture: &mut Fixture, command| {
        let id = fixture.command(command);
        fixture.code_of(id)
    };
    let mut fixture = Fixture::new();
    fixture.promote();
    fixture.grow_disk(GROWN);
    assert_eq!(refused(&mut fixture, resize()), Some(162), "nobody knows what the peer has");
    fixture.force_disconnect();
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    assert_eq!(refused(&mut fixture, resize()), Some(131), "both are Secondary");
    fixture.promote();
    assert_eq!(refused(&mut fixture, resize_to(old_size() + 8)), Some(111), "too big");
    assert_eq!(refused(&mut fixture, resize_to(7)), Some(162), "too small");
    let id = fixture.command(resize());
    assert_eq!(refused(&mut fixture, resize()), Some(-18), "one at a time");
    assert!(!fixture.has_result(id));

    let mut fixture = Fixture::new();
    fixture.become_source(&[5]);
    assert_eq!(refused(&mut fixture, resize()), Some(130), "during a resync");
    let mut fixture = Fixture::new();
    fixture.run_command(Command::Detach { volume: 0, force: false });
    assert_eq!(refused(&mut fixture, resize()), Some(138), "without a disk");
}

/// The metadata moves first. Then the peer is asked, grows and replies, and the added space is out of sync.
#[test]
fn primary_grows_after_its_peer_and_is_source_for_the_added_space() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.grow_disk(GROWN);
    let id = fixture.command(resize());
    let requested = fixture.last_sent(sizes_of);
    assert_eq!((requested.d_size, requested.c_size, requested.u_size), (new_size(), 0, 0));
    assert_eq!((fixture.size(), fixture.has_result(id)), (old_size(), false), "the peer first");
    assert_eq!((fixture.found(GROWN).is_some(), fixture.found(DEVICE_BYTES)), (true, None));
    assert_eq!(fixture.remembered, Some(RememberedSizes::only(GROWN as u64)));

    fixture.hold_filter = is_superblock;
    fixture.peer_sends_sizes(new_size(), 0, new_size(), 0);
    assert_eq!(fixture.size(), new_size());
    assert_eq!(fixture.bits(), fixture.blocks_from(old_size()));
    let written = [fixture.write(3, 1), fixture.write_at_new_end()];
    let sent = |fixture: &Fixture| fixture.all_sent(data_of);
    assert_eq!(sent(&fixture).len(), 1, "what lies behind the old end waits for the superblock");
    assert!(!fixture.has_result(id));
    fixture.release_disk_operations();
    assert_eq!(sent(&fixture).len(), 2);
    assert_eq!(fixture.command_results.get(&id), Some(&true));
    assert_eq!(fixture.found(GROWN).map(|it| it.effective_size_sectors), Some(new_size()));
    assert_eq!(fixture.state().conn, ConnectionState::SyncSource);
    fixture.last_sent(sync_uuid_of);
    assert_eq!(written.map(|id| fixture.replies.contains_key(&id)), [false, false], "the peer has not written them");
}

/// The target has finished the resync, but has not reported that yet.
#[test]
fn source_reconnects_if_the_peer_grows_during_a_resync() {
    let mut fixture = Fixture::new();
    fixture.become_source(&[3]);
    fixture.grow_disk(GROWN);
    fixture.peer_sends_sizes(new_size(), 0, 0, 0);
    assert!(fixture.state().conn < ConnectionState::Connected);
}

#[test]
fn full_resync_agreed_during_another_resync_begins_with_a_handshake() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    let id = fixture.command(Command::InvalidateRemote { volume: 0 });
    fixture.grow_disk(GROWN);
    fixture.peer_sends_sizes(new_size(), 0, 0, 0);
    assert_eq!(fixture.state().conn, ConnectionState::SyncSource);
    fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
    assert_eq!((fixture.command_results.get(&id), fixture.all_sent(sync_uuid_of).len()), (Some(&true), 1));
    assert!(fixture.state().conn < ConnectionState::Connected);
}

#[test]
fn full_resync_agreed_during_a_resize_gets_only_one_sync_uuid() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.grow_disk(GROWN);
    fixture.command(resize());
    fixture.command(Command::InvalidateRemote { volume: 0 });
    fixture.hold_filter = is_superblock;
    fixture.peer_sends_sizes(new_size(), 0, new_size(), 0);
    fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
    fixture.release_disk_operations();
    assert_eq!(fixture.all_sent(sync_uuid_of), [fixture.generations().bitmap[0]]);
    assert_eq!(fixture.generations().history[0], GenerationId::NONE);
}

#[test]
fn added_capacity_is_not_offered_while_the_old_superblock_is_zeroed() {
    let mut fixture = Fixture::new();
    fixture.grow_disk(GROWN);
    fixture.hold_filter =
        |it| matches!(it, DiskOperation::Write { offset, .. } if *offset == layout_of(DEVICE_BYTES).superblock);
    fixture.event(Event::Measured { volume: 0, data_bytes: GROWN as u64, metadata_bytes: GROWN as u64 });
    assert!(fixture.found(GROWN).is_some());
    fixture.exchange_options(&EQUAL);
    assert_eq!(fixture.last_sent(sizes_of).d_size, old_size());
}

#[test]
fn target_of_added_space_reconnects_if_its_source_is_demoted() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    let word =
        StateWord::default().with_conn(ConnectionState::Connected.number()).with_disk(DiskState::UpToDate.number());
    fixture.peer_sends(Stream::Data, &Packet::State(word.with_role(Role::Primary.number())));
    fixture.grow_disk(GROWN);
    fixture.peer_sends_sizes(new_size(), 0, 0, 0);
    assert_eq!(fixture.state().conn, ConnectionState::WfSyncUuid);
    fixture.peer_sends(Stream::Data, &Packet::State(word.with_role(Role::Secondary.number())));
    assert!(fixture.state().conn < ConnectionState::Connected);
}

#[test]
fn target_of_added_space_reconnects_if_it_is_promoted() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.resource.peers[PeerIndex(0)].link_mut().expect("connected").set_resolves_conflicts(false);
    fixture.command(Command::Primary { force: false });
    fixture.grow_disk(GROWN);
    fixture.peer_sends_sizes(new_size(), 0, 0, 0);
    assert_eq!(fixture.state().conn, ConnectionState::WfSyncUuid);
    fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
    assert_eq!((fixture.state().role, fixture.state().conn), (Role::Primary, ConnectionState::WfConnection));
}

#[test]
fn target_of_added_space_is_not_promoted_on_the_peers_data() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.resource.peers[PeerIndex(0)].link_mut().expect("connected").set_resolves_conflicts(false);
    let id = fixture.command(Command::Primary { force: false });
    fixture.resource.set_disk_state(VolumeIndex(0), DiskState::Inconsistent);
    fixture.grow_disk(GROWN);
    fixture.peer_sends_sizes(new_size(), 0, 0, 0);
    fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
    assert_eq!((fixture.state().role, fixture.state().conn), (Role::Secondary, ConnectionState::WfSyncUuid));
    assert_eq!(fixture.code_of(id), Some(StateRefusal::InTransientState.number()));
}

/// Aborting the resync releases the peer's writes, but they still wait for the superblock with PRIMARY_IND.
#[test]
fn writes_of_a_source_that_lost_its_disk_wait_for_primary_ind() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    let word = StateWord::default().with_role(Role::Primary.number()).with_conn(ConnectionState::Connected.number());
    fixture.peer_sends(Stream::Data, &Packet::State(word.with_disk(DiskState::UpToDate.number())));
    fixture.grow_disk(GROWN);
    fixture.peer_sends_sizes(new_size(), 0, 0, 0);
    fixture.resource.hold_peer_writes(VolumeIndex(0), PeerIndex(0));
    fixture.hold_filter = is_superblock;
    fixture.peer_sends(Stream::Data, &Packet::State(word.with_disk(DiskState::Failed.number())));
    fixture.peer_sends(Stream::Data, &peer_write(5));
    assert_eq!((fixture.state().disk, fixture.block_on_disk(5)), (DiskState::UpToDate, 0));
    fixture.release_disk_operations();
    assert_eq!(fixture.block_on_disk(5), 0xdd);
}

#[test]
fn capacity_gained_during_a_handshake_is_not_used() {
    let mut fixture = Fixture::new();
    fixture.grow_disk(GROWN);
    fixture.hold_filter = is_superblock;
    // The connection that requested the measurement has ended.
    fixture.event(Event::Measured { volume: 0, data_bytes: GROWN as u64, metadata_bytes: GROWN as u64 });
    fixture.exchange_options(&EQUAL);
    assert_eq!(fixture.last_sent(sizes_of).d_size, old_size());
    fixture.release_disk_operations();
    assert!(fixture.found(GROWN).is_some());
    fixture.peer_sends_sizes(new_size(), 0, old_size(), 0);
    assert_eq!(fixture.size(), old_size(), "as the peer reckons");
}

/// The added space has this disk's former metadata, and a resync would copy that to the peer.
#[test]
fn node_that_wrote_alone_zeroes_what_a_handshake_adds_before_it_is_used() {
    let mut fixture = Fixture::new();
    fixture.resource.set_automatic_options(crate::AutomaticOptions { size: true, ..Default::default() });
    fixture.promote();
    fixture.write(3, 1);
    fixture.force_disconnect();
    fixture.grow_disk(GROWN);
    fixture.event(Event::Measured { volume: 0, data_bytes: GROWN as u64, metadata_bytes: GROWN as u64 });
    let connect = |fixture: &mut Fixture| {
        fixture.exchange_options(&EQUAL);
        fixture.peer_sends_sizes(new_size(), 0, new_size(), 0);
        fixture.peer_sends_uuids(&EQUAL);
        fixture.peer_sends_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
    };
    let durable_size = |fixture: &Fixture| fixture.found(GROWN).map(|it| it.effective_size_sectors);
    fixture.hold_filter = |operation| matches!(operation, DiskOperation::Zero { .. });
    connect(&mut fixture);
    assert!(fixture.state().conn < ConnectionState::Connected, "no resync begins");
    let written = fixture.write_at_new_end();
    assert_eq!((fixture.size(), durable_size(&fixture)), (new_size(), Some(old_size())));
    assert!(!fixture.replies.contains_key(&written));

    fixture.release_disk_operations();
    assert!(fixture.replies.contains_key(&written));
    assert_eq!(durable_size(&fixture), Some(new_size()));
    let added = &fixture.view[old_size() as usize * 512..new_size() as usize * 512];
    let (zeroed, last_block) = added.split_at(added.len() - 4096);
    assert!(zeroed.iter().all(|byte| *byte == 0) && last_block[0] != 0);
    fixture.force_disconnect();
    connect(&mut fixture);
    assert_eq!(fixture.state().conn, ConnectionState::WfBitMapS);
}

/// The peer has no record of what was written since its disk fell behind.
#[test]
fn resync_of_added_space_does_not_make_an_inconsistent_peer_uptodate() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::Inconsistent, DiskState::UpToDate);
    fixture.write(3, 1);
    fixture.grow_disk(GROWN);
    let id = fixture.command(resize());
    fixture.peer_sends_sizes(new_size(), 0, new_size(), 0);
    assert_eq!((fixture.command_results.get(&id), fixture.bits()[0]), (Some(&true), 3));
    assert!(fixture.all_sent(sync_uuid_of).is_empty() && fixture.state().conn < ConnectionState::Connected);
}

/// The peer is Primary and requests the resize. The node reports its size once durable, then waits for the resync UUID.
#[test]
fn secondary_grows_on_request_and_is_target_for_the_added_space() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    let primary = StateWord::default()
        .with_role(Role::Primary.number())
        .with_peer(Role::Secondary.number())
        .with_conn(ConnectionState::Connected.number())
        .with_disk(DiskState::UpToDate.number())
        .with_pdsk(DiskState::UpToDate.number());
    fixture.peer_sends(Stream::Data, &Packet::State(primary));
    fixture.grow_disk(GROWN);
    fixture.peer_sends_uuids(&EQUAL);
    fixture.peer_sends_sizes(new_size(), 0, 0, 0);
    let announced = fixture.last_sent(sizes_of);
    assert_eq!((announced.d_size, announced.c_size), (new_size(), new_size()));
    assert_eq!(fixture.found(GROWN).map(|it| it.effective_size_sectors), Some(new_size()));
    assert_eq!((fixture.state().conn, fixture.bits()), (ConnectionState::WfSyncUuid, fixture.blocks_from(old_size())));
    fixture.peer_sends(Stream::Data, &Packet::SyncUuid(RESYNC_UUID));
    assert_eq!(fixture.state().conn, ConnectionState::SyncTarget);
    assert_eq!(fixture.all_sent(requested_sector_of).first(), Some(&Sector(old_size())));
}

/// Otherwise the operator would wait for a reply that never comes.
#[test]
fn resize_fails_if_the_peer_loses_its_disk() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.grow_disk(GROWN);
    let id = fixture.command(resize());
    fixture.peer_sends_state(ConnectionState::Connected, DiskState::Diskless, DiskState::UpToDate);
    assert_eq!(fixture.code_of(id), Some(162));
    let id = fixture.command(resize());
    assert_eq!(fixture.code_of(id), Some(162), "and not that another one is under way");
}

/// The node reports a size only once a crash cannot revert it.
#[test]
fn new_size_is_sent_only_once_durable() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.grow_disk(GROWN);
    fixture.peer_sends_sizes(new_size(), 0, 0, 0);
    let announced = |fixture: &Fixture| fixture.all_sent(sizes_of).iter().filter(|it| it.c_size == new_size()).count();
    assert_eq!(announced(&fixture), 1);
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.grow_disk(GROWN);
    fixture.peer_sends_sizes(old_size(), 0, 0, 0);
    assert_eq!(fixture.found(GROWN).map(|it| it.effective_size_sectors), Some(old_size()), "the metadata has moved");
    fixture.hold_filter = is_superblock;
    fixture.peer_sends_sizes(new_size(), 0, new_size(), 0);
    assert_eq!((announced(&fixture), fixture.size()), (0, new_size()));
    fixture.release_disk_operations();
    fixture.peer_sends_sizes(new_size(), 0, 0, 0);
    assert_eq!(announced(&fixture), 1);
}

#[test]
fn assume_clean_neither_marks_nor_resyncs_the_added_space() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.grow_disk(GROWN);
    let command =
        Command::Resize { volume: 0, sectors: None, assume_peer_has_space: false, assume_clean: true, force: false };
    let id = fixture.command(command);
    assert_eq!(fixture.last_sent(sizes_of).flags, Sizes::NO_RESYNC);
    fixture.peer_sends_sizes(new_size(), 0, new_size(), Sizes::NO_RESYNC);
    assert_eq!(fixture.command_results.get(&id), Some(&true));
    assert_eq!((fixture.size(), fixture.bits()), (new_size(), vec![]));
    assert_eq!(fixture.state().conn, ConnectionState::Connected);
    assert_eq!(fixture.all_sent(sync_uuid_of), []);
}

#[test]
fn resize_refusal_names_the_peer_that_lacks_capacity() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.grow_disk(GROWN);
    let id = fixture.command(resize());
    fixture.peer_sends_sizes(old_size(), 0, old_size(), 0);
    assert_eq!((fixture.code_of(id), fixture.size()), (Some(111), old_size()));
    assert!(fixture.refusals[&id].sentence.contains("bob has no room for more"), "{}", fixture.refusals[&id]);
}

#[test]
fn resize_fails_if_the_connection_is_lost_before_the_reply() {
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.grow_disk(GROWN);
    let id = fixture.command(resize());
    fixture.close_from_peer();
    assert_eq!(fixture.code_of(id), Some(-15));
    // The peer has grown. The node follows in the handshake, and the bitmaps cover the added space.
    fixture.begin_handshake(&EQUAL);
    assert_eq!((fixture.last_sent(sizes_of).c_size, fixture.size()), (old_size(), new_size()));
}

/// A Primary shrinks before it notifies the peer, so that no write is sent beyond the peer's new end.
#[test]
fn volume_shrinks_on_request_and_refuses_io_beyond_its_end() {
    let smaller = old_size() / 2 / BLOCK_SECTORS * BLOCK_SECTORS;
    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    let id = fixture.command(resize_to(smaller + 3));
    assert_eq!((fixture.size(), fixture.last_sent(sizes_of).u_size), (smaller, smaller), "whole blocks");
    let write = fixture.write(smaller / BLOCK_SECTORS, 1);
    assert_eq!(fixture.replies.get(&write), Some(&false));
    fixture.peer_sends_sizes(old_size(), smaller, smaller, 0);
    assert_eq!(fixture.command_results.get(&id), Some(&true));
    assert_eq!(fixture.found(DEVICE_BYTES).map(|it| it.effective_size_sectors), Some(smaller));

    let mut fixture = Fixture::new();
    fixture.complete_handshake(&EQUAL);
    fixture.peer_sends_sizes(old_size(), smaller, 0, 0);
    let announced = fixture.last_sent(sizes_of);
    assert_eq!((fixture.size(), announced.c_size, announced.u_size), (smaller, smaller, smaller));
    fixture.peer_sends_sizes(smaller - 8, 0, smaller, 0);
    assert_eq!(fixture.size(), smaller, "a smaller disk is no wish to shrink");
}

/// The new metadata must not overlap the old.
#[test]
fn metadata_does_not_move_if_the_new_location_overlaps_the_old() {
    let mut fixture = Fixture::new();
    fixture.promote();
    fixture.grow_disk(DEVICE_BYTES + 8192);
    let id = fixture.command(resize_alone());
    assert_eq!((fixture.code_of(id), fixture.size()), (Some(162), old_size()));
    assert!(fixture.refusals[&id].sentence.contains("grown by too little"), "{}", fixture.refusals[&id]);
    assert!(fixture.found(DEVICE_BYTES).is_some());
    // Further growth that leaves the superblock's location unchanged makes no difference.
    fixture.grow_disk(DEVICE_BYTES + 8192 + 512);
    let id = fixture.command(resize_alone());
    assert_eq!(fixture.code_of(id), Some(162));
}

/// Every crash point leaves a valid state: the old or the new size, all acknowledged writes, and the bits for the added
/// space.
#[test]
fn disk_can_be_attached_after_a_crash_at_any_step_of_a_resize() {
    let mut sizes = [0; 2];
    for forgets_metadata in [false, true] {
        let steps = (0..100).find(|&steps| {
            let mut fixture = Fixture::new();
            fixture.forgets_metadata = forgets_metadata;
            fixture.promote();
            fixture.write(7, 1);
            fixture.write(20, 2);
            fixture.stable.clone_from(&fixture.view);
            fixture.grow_disk(GROWN);
            fixture.operations_left = Some(steps);
            let id = fixture.command(resize_alone());
            let is_done = fixture.command_results.get(&id) == Some(&true);
            fixture.lose_power();
            let what = format!("after {steps} steps, forgetting: {forgets_metadata}");
            assert!(!is_done || fixture.size() == new_size(), "{what}");
            assert_eq!(fixture.found(DEVICE_BYTES), None, "{what}: the old place is blank");
            let superblock = fixture.found(GROWN).unwrap_or_else(|| panic!("{what}: nothing at the end"));
            assert_eq!(superblock.effective_size_sectors, fixture.size(), "{what}");
            assert_eq!(fixture.remembered, Some(RememberedSizes::only(GROWN as u64)), "{what}");
            assert!([old_size(), new_size()].contains(&fixture.size()), "{what}: {}", fixture.size());
            assert!(fixture.block_on_disk(7) > 0 && fixture.block_on_disk(21) > 0, "{what}");
            let bits = fixture.bits();
            assert!([7, 20, 21].iter().all(|block| bits.contains(block)), "{what}: {bits:?}");
            if fixture.size() == new_size() {
                let added = fixture.blocks_from(old_size());
                assert!(added.iter().all(|block| bits.contains(block)), "{what}: what was added is marked");
            }
            sizes[usize::from(fixture.size() == new_size())] += 1;
            is_done
        });
        assert!(steps.is_some_and(|steps| steps > 9), "{steps:?} steps");
    }
    assert!(sizes.iter().all(|count| *count > 1), "{sizes:?}");
}

/// The disk was not attached while it grew.
#[test]
fn attach_finds_and_moves_the_metadata_of_a_disk_that_grew_while_detached() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.remembered, Some(RememberedSizes::only(DEVICE_BYTES as u64)));
    fixture.promote();
    fixture.write(9, 1);
    fixture.stable.clone_from(&fixture.view);
    fixture.grow_disk(GROWN);
    fixture.lose_power();
    assert_eq!((fixture.size(), fixture.bits().contains(&9)), (old_size(), true));
    assert_eq!((fixture.found(GROWN).is_some(), fixture.found(DEVICE_BYTES)), (true, None));
    assert_eq!(fixture.remembered, Some(RememberedSizes::only(GROWN as u64)));
    fixture.promote();
    fixture.run_command(resize_alone());
    assert_eq!(fixture.size(), new_size());
}

#[test]
fn attach_does_not_guess_a_missing_or_ambiguous_metadata_location() {
    let attach = |fixture: &mut Fixture| {
        let bytes = fixture.view.len() as u64;
        let remembered = fixture.remembered;
        let facts = DeviceFacts {
            data_bytes: bytes,
            metadata_bytes: bytes,
            max_io_bytes: 1 << 20,
            discard_zeroes: false,
            remembered,
        };
        fixture.command(Command::Attach { volume: 0, facts })
    };
    // No size is recorded, and there is no metadata at the end.
    let mut fixture = Fixture::new();
    fixture.run_command(Command::Detach { volume: 0, force: false });
    fixture.grow_disk(GROWN);
    fixture.remembered = None;
    let id = attach(&mut fixture);
    assert_eq!(fixture.code_of(id), Some(119));
    // Foreign metadata is at the end, and the node's own is still at its old location.
    let at = layout_of(GROWN).superblock as usize;
    let theirs = Superblock::fresh(&layout_of(GROWN)).encode();
    fixture.view[at..at + METADATA_BLOCK_BYTES].copy_from_slice(&theirs);
    fixture.remembered = Some(RememberedSizes::only(DEVICE_BYTES as u64));
    let id = attach(&mut fixture);
    assert_eq!(fixture.code_of(id), Some(119));
    assert!(fixture.refusals[&id].sentence.contains("check-resize --forget"), "{}", fixture.refusals[&id]);
    // Another tool has moved the metadata, and the old location is empty.
    let old = layout_of(DEVICE_BYTES).superblock as usize;
    fixture.view[old..old + METADATA_BLOCK_BYTES].fill(0);
    let id = attach(&mut fixture);
    assert_eq!(fixture.command_results.get(&id), Some(&true));
}

fn data_of(packet: &Packet) -> Option<Sector> {
    if let Packet::Data(data) = packet { Some(data.sector) } else { None }
}

#[test]
fn disk_can_be_attached_after_an_error_at_any_step_of_a_metadata_move() {
    // Large enough that the bitmap grows too.
    const LARGE: usize = 140 << 20;
    for steps in 0..10 {
        let mut fixture = Fixture::new();
        fixture.promote();
        fixture.hold_filter = is_data_write;
        fixture.write(7, 1);
        fixture.write(9, 1);
        let mut writes = std::mem::take(&mut fixture.held_operations);
        fixture.grow_disk(LARGE);
        fixture.hold_filter = |_| true;
        fixture.command(resize_alone());
        for _ in 0..steps {
            let Some((ticket, operation)) = fixture.held_operations.pop() else { break };
            let event = fixture.complete_operation(ticket, &operation);
            fixture.event(event);
        }
        fixture.command(Command::NewCurrentUuid { volume: 0, clear_bitmap: false });
        let step = std::mem::replace(&mut fixture.held_operations, writes.split_off(1));
        fixture.fail_held();
        fixture.held_operations = step;
        fixture.release_disk_operations();
        fixture.lose_power();
        assert_eq!(fixture.state().disk, DiskState::UpToDate, "after {steps} steps");
    }
}

#[test]
fn metadata_move_restarts_its_copy_after_a_failed_flush() {
    let mut settings = settings();
    settings.volumes[0].on_io_error = crate::settings::OnIoError::PassOn;
    let mut fixture = Fixture::with_settings(settings);
    fixture.promote();
    fixture.grow_disk(GROWN);
    let is_read: fn(&DiskOperation) -> bool = |it| matches!(it, DiskOperation::Read { .. });
    fixture.hold_filter = is_read;
    fixture.command(resize_alone());
    let (ticket, log) = fixture.held_operations.remove(0);
    fixture.hold_filter = is_data_flush;
    fixture.flush();
    fixture.fail_held();
    fixture.hold_filter = is_read;
    let event = fixture.complete_operation(ticket, &log);
    fixture.event(event);
    assert_eq!((fixture.held_operations.len(), fixture.found(GROWN)), (1, None));
    fixture.release_disk_operations();
    assert_eq!(fixture.size(), new_size());
}

#[test]
fn shrinking_a_volume_aborts_its_verify() {
    let mut settings = settings();
    settings.peers[0].verify_alg = "crc32c".into();
    let mut fixture = Fixture::with_settings(settings);
    fixture.complete_handshake(&EQUAL);
    fixture.command(Command::Verify { volume: 0, start: None, stop: None });
    fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
    assert_eq!(fixture.state().conn, ConnectionState::VerifyS);
    fixture.peer_sends_sizes(old_size(), 800, 0, 0);
    assert_eq!((fixture.size(), fixture.state().conn), (800, ConnectionState::WfConnection));
}

#[test]
fn verify_agreed_while_the_volume_grows_does_not_hang() {
    let mut settings = settings();
    settings.peers[0].verify_alg = "crc32c".into();
    let mut fixture = Fixture::with_settings(settings);
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.grow_disk(GROWN);
    fixture.command(resize());
    let verify = fixture.command(Command::Verify { volume: 0, start: None, stop: None });
    fixture.hold_filter = is_superblock;
    fixture.peer_sends_sizes(new_size(), 0, new_size(), 0);
    fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
    assert_eq!(
        (fixture.command_results.get(&verify), fixture.state().conn),
        (Some(&false), ConnectionState::WfConnection)
    );
}

/// The state is Connected while the size is written, and again while the resync UUID is written.
#[test]
fn verify_is_refused_while_the_resync_of_added_space_is_pending() {
    let mut settings = settings();
    settings.peers[0].verify_alg = "crc32c".into();
    let mut fixture = Fixture::with_settings(settings);
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.grow_disk(GROWN);
    fixture.command(resize());
    fixture.hold_filter = is_superblock;
    fixture.peer_sends_sizes(new_size(), 0, new_size(), 0);
    let mut waits = 0;
    while fixture.state().conn == ConnectionState::Connected {
        let verify = fixture.command(Command::Verify { volume: 0, start: None, stop: None });
        assert_eq!(fixture.code_of(verify), Some(StateRefusal::ResyncRunning.number()));
        let (ticket, operation) = fixture.held_operations.remove(0);
        let ended = fixture.complete_operation(ticket, &operation);
        fixture.event(ended);
        waits += 1;
    }
    assert_eq!((waits, fixture.state().conn), (2, ConnectionState::SyncSource));
}

#[test]
fn primary_grows_again_if_the_peer_missed_its_shrink() {
    for was_sent in [false, true] {
        let mut fixture = Fixture::new();
        fixture.complete_handshake(&EQUAL);
        fixture.promote();
        let id = fixture.command(resize_to(800));
        fixture.close_from_peer();
        assert_eq!((fixture.code_of(id), fixture.size()), (Some(-15), 800));
        fixture.exchange_options(&EQUAL);
        assert_eq!(fixture.last_sent(sizes_of).u_size, 0, "a peer that has not shrunk would refuse a limit");
        let (limit, size) = if was_sent { (800, 800) } else { (0, old_size()) };
        fixture.peer_sends_sizes(old_size(), limit, size, 0);
        fixture.peer_sends_uuids(&EQUAL);
        fixture.peer_sends_state(ConnectionState::WfReportParams, DiskState::UpToDate, DiskState::Unknown);
        assert_eq!((fixture.size(), fixture.state().conn), (size, ConnectionState::WfBitMapS));
        assert_eq!(fixture.bits(), fixture.blocks_from(800));
    }
}

#[test]
fn secondary_with_unanswered_shrink_follows_peer_unless_promoted_since() {
    use ConnectionState::{Connected, StandAlone, WfReportParams};
    for (was_sent, was_primary, expected) in [
        (false, false, (old_size(), WfReportParams)),
        (true, false, (800, WfReportParams)),
        (true, true, (old_size(), StandAlone)),
    ] {
        let mut fixture = Fixture::new();
        fixture.complete_handshake(&EQUAL);
        let word = StateWord::default().with_conn(Connected.number()).with_disk(DiskState::UpToDate.number());
        fixture.peer_sends(Stream::Data, &Packet::State(word.with_role(Role::Primary.number())));
        let id = fixture.command(resize_to(800));
        fixture.close_from_peer();
        assert_eq!((fixture.code_of(id), fixture.size()), (Some(-15), old_size()));
        if was_primary {
            fixture.promote();
            fixture.write(500, 1);
            fixture.run_command(Command::Secondary);
        }
        fixture.exchange_options(&EQUAL);
        let (limit, size) = if was_sent { (800, 800) } else { (0, old_size()) };
        fixture.peer_sends_sizes(old_size(), limit, size, 0);
        assert_eq!((fixture.size(), fixture.state().conn), expected, "heard: {was_sent}, Primary: {was_primary}");
    }
}

#[test]
fn disk_grown_alone_is_attached_if_the_outdated_peer_has_capacity() {
    for (room, is_attached) in [(old_size(), true), (800, false)] {
        let mut fixture = Fixture::new();
        fixture.run_command(Command::Detach { volume: 0, force: false });
        fixture.exchange_options(&EQUAL);
        fixture.peer_sends_sizes(room, 0, 800, 0);
        fixture.peer_sends_uuids(&EQUAL);
        fixture.peer_sends_state(ConnectionState::WfReportParams, DiskState::Outdated, DiskState::Unknown);
        assert_eq!((fixture.state().conn, fixture.size()), (ConnectionState::Connected, 800));
        let id = fixture.command(Command::Attach { volume: 0, facts: fixture.device() });
        assert_eq!((fixture.command_results[&id], fixture.size()), (is_attached, room));
    }
}

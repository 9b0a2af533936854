//! What the machine does with the engine's reports about a backing store.

use shimai_metadata::label::{Label, Owner, StoreId};
use shimai_metadata::probe::HEAD_BYTES;

use super::*;
use crate::disk::store::{Damage, ExpectedOwner, OpenedStore, StoreEvent};
use crate::index::VolumeIndex;

/// The sectors of the XFS file system in [`xfs_head`].
const XFS_SECTORS: u64 = 4096;

fn xfs_head() -> Vec<u8> {
    let mut head = [&b"XFSB"[..], &512_u32.to_be_bytes(), &XFS_SECTORS.to_be_bytes()].concat();
    head.resize(HEAD_BYTES, 0);
    head
}

fn shrink_to(sectors: u64) -> Command {
    Command::Resize {
        volume: 0,
        sectors: Some(sectors),
        assume_peer_has_space: false,
        assume_clean: false,
        force: false,
    }
}

impl Fixture {
    /// An attached file with an XFS file system.
    fn on_xfs_file(settings: Settings) -> Self {
        let mut fixture = Self::with_settings(settings);
        fixture.run_command(Command::Detach { volume: 0, force: false });
        let data_store = StoreId::default();
        let metadata_store = StoreId::default();
        let label = Label { owner: Owner::new(1, "data", 0), data_store, metadata_store };
        fixture.store_event(StoreEvent::Opened(Box::new(OpenedStore {
            expected: ExpectedOwner { label, recorded: None, force: false },
            head: Some(xfs_head()),
            data_needs_flushes: true,
            metadata_needs_flushes: false,
            is_cached: false,
        })));
        fixture.attach();
        fixture
    }

    fn store_event(&mut self, event: StoreEvent) {
        let mut actions = Vec::new();
        self.resource.handle_store(self.now, 0, event, &mut actions);
        let events: Vec<_> = actions.into_iter().filter_map(|action| self.perform(action)).collect();
        events.into_iter().for_each(|event| self.event(event));
    }

    fn peer_requests_shrink(&mut self, sectors: u64, flags: u16) {
        let sizes = Sizes { u_size: sectors, c_size: 0, flags, ..self.last_sent(sizes_of) };
        self.peer_sends(Stream::Data, &Packet::Sizes(sizes));
    }

    fn stable_superblock(&self) -> &[u8] {
        &self.stable[DEVICE_BYTES - 4096..]
    }
}

#[test]
fn unchecked_shrink_from_the_peer_is_refused_if_it_cuts_the_contents() {
    let mut fixture = Fixture::on_xfs_file(settings());
    fixture.complete_handshake(&EQUAL);
    fixture.peer_requests_shrink(XFS_SECTORS, 0);
    assert_eq!((fixture.resource.device_sectors(0), fixture.state().conn), (XFS_SECTORS, ConnectionState::Connected));
    fixture.peer_requests_shrink(XFS_SECTORS - 8, 0);
    assert_eq!((fixture.resource.device_sectors(0), fixture.state().conn), (XFS_SECTORS, ConnectionState::StandAlone));
}

#[test]
fn forced_shrink_is_flagged_and_accepted_by_the_peer() {
    let mut requester = Fixture::on_xfs_file(settings());
    requester.complete_handshake(&EQUAL);
    requester.promote();
    let refused = requester.command(shrink_to(8));
    assert!(requester.refusals[&refused].sentence.contains("an XFS file system of 2 MiB"));
    requester.command(Command::Resize {
        volume: 0,
        sectors: Some(8),
        assume_peer_has_space: false,
        assume_clean: false,
        force: true,
    });
    let mut peer = Fixture::on_xfs_file(settings());
    peer.complete_handshake(&EQUAL);
    peer.peer_requests_shrink(8, requester.last_sent(sizes_of).flags);
    assert_eq!([&requester, &peer].map(|fixture| fixture.resource.device_sectors(0)), [8; 2]);
}

#[test]
fn contents_that_were_overwritten_do_not_prevent_a_shrink() {
    let mut fixture = Fixture::on_xfs_file(settings());
    fixture.promote();
    fixture.write(0, 1);
    fixture.run_command(shrink_to(8));
}

#[test]
fn store_that_needs_flushes_gets_them_despite_the_options() {
    let mut settings = settings();
    (settings.volumes[0].disk_flushes, settings.volumes[0].md_flushes) = (false, false);
    let mut fixture = Fixture::on_xfs_file(settings);
    fixture.forgets_metadata = true;
    fixture.complete_handshake(&EQUAL);
    assert!(Label::decode(fixture.stable_superblock()).is_some(), "the superblock of the connected disk is stable");
    fixture.receive_write(3);
    fixture.peer_sends(Stream::Data, &Packet::Barrier(BarrierId([1, 0, 0, 0])));
    assert_eq!(fixture.stable[3 * 4096], 7);
}

#[test]
fn unlabelled_disk_is_labelled_only_when_it_is_in_use() {
    let mut fixture = Fixture::on_xfs_file(settings());
    assert_eq!(Label::decode(fixture.stable_superblock()), None);
    fixture.promote();
    assert_eq!(Label::decode(fixture.stable_superblock()).map(|label| label.owner), Some(Owner::new(1, "data", 0)));
}

#[test]
fn unlabelled_disk_that_is_larger_than_the_peers_is_promoted_only_by_force() {
    let mut fixture = Fixture::on_xfs_file(settings());
    fixture.exchange_options(&EQUAL);
    let sizes = Sizes { d_size: XFS_SECTORS, c_size: XFS_SECTORS, ..fixture.last_sent(sizes_of) };
    fixture.peer_sends(Stream::Data, &Packet::Sizes(sizes));
    assert_eq!(fixture.state().conn, ConnectionState::StandAlone);
    let refused = fixture.command(Command::Primary { force: false });
    assert!(fixture.refusals[&refused].sentence.contains("no owner label"));
    fixture.run_command(Command::Primary { force: true });
}

#[test]
fn damaged_data_is_recorded_in_intact_metadata_before_the_disk_is_released() {
    let mut fixture = Fixture::on_xfs_file(settings());
    fixture.store_event(StoreEvent::Damaged(Damage { reason: "truncated".into(), metadata_is_intact: true }));
    assert_eq!(fixture.state().disk, DiskState::Diskless);
    fixture.lose_power();
    assert_eq!(fixture.state().disk, DiskState::Inconsistent);
    assert_eq!(fixture.bits().len() as u64, fixture.resource.device_sectors(0) / BLOCK_SECTORS);
}

#[test]
fn size_option_is_checked_against_the_grown_disk_before_its_metadata_has_moved() {
    let mut fixture = Fixture::new();
    let sectors = fixture.resource.device_sectors(0);
    fixture.run_command(Command::Detach { volume: 0, force: false });
    fixture.resource.volumes[VolumeIndex(0)].settings.size_sectors = 3 * sectors;

    for (factor, is_attached) in [(2, false), (4, true)] {
        fixture.view.resize(factor * DEVICE_BYTES, 0);
        fixture.stable.resize(factor * DEVICE_BYTES, 0);
        fixture.command(Command::Attach { volume: 0, facts: fixture.device() });
        assert_eq!(fixture.state().disk >= DiskState::Inconsistent, is_attached);
    }
    assert_eq!(fixture.resource.device_sectors(0), sectors);
}

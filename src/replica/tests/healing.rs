//! Block checksums on a pair whose peer has none, as kernel DRBD, unless a test adds the healing feature.

use shimai_checksums::{ChecksumOptions, Entry, block_crc};
use shimai_wire::healing_message::{BlockReport, HealingMessage, Report};

use super::*;
use crate::ScrubOptions;

/// A node with a new table, on a volume of 3 MiB.
fn checked(mut settings: Settings) -> Fixture {
    settings.volumes[0].size_sectors = 768 * BLOCK_SECTORS;
    let mut fixture = Fixture::new();
    let layout =
        Layout::compute(Format::V08, Placement::Internal, DEVICE_BYTES as u64, 1, Striping::default()).unwrap();
    let mut superblock = Superblock::fresh(&layout);
    superblock.generations.current = COMMON;
    superblock.flags = DeviceFlags::CONSISTENT | DeviceFlags::WAS_UP_TO_DATE | DeviceFlags::AL_CLEAN;
    superblock.effective_size_sectors = settings.volumes[0].size_sectors;
    fixture.view[layout.superblock as usize..][..4096].copy_from_slice(&superblock.encode());
    fixture.settings = settings;
    restart(&mut fixture);
    fixture
}

fn restart(fixture: &mut Fixture) {
    fixture.resource = Resource::new(fixture.settings.clone());
    let options = ChecksumOptions { is_enabled: true, ..ChecksumOptions::default() };
    fixture.resource.set_checksum_options(fixture.now, 0, options, &mut Vec::new());
    let options = ScrubOptions { rate: Some(10 << 10), ..ScrubOptions::default() };
    fixture.resource.set_scrub_options(fixture.now, 0, options, Duration::from_secs(START_TIME), &mut Vec::new());
    fixture.attach();
}

/// A connected Primary whose block 5 is damaged, and the contents that it should have.
fn damaged_primary() -> (Fixture, Vec<u8>) {
    let mut fixture = checked(settings());
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    let written = vec![fixture.write(5, 1) as u8; 4096];
    fixture.acknowledge();
    fixture.view[5 * 4096] ^= 1;
    (fixture, written)
}

/// Replies to the plain reads with this data until the request has its reply, and returns whether it has succeeded.
fn serve_reads(fixture: &mut Fixture, id: u64, data: &[u8]) -> bool {
    while !fixture.replies.contains_key(&id) {
        let BlockRequest { sector, block_id, .. } =
            fixture.last_sent(|it| if let Packet::DataRequest(request) = it { Some(*request) } else { None });
        fixture.sent.clear();
        let reply = ReadReply { sector, block_id, digest: Bytes::new(), payload: data.to_vec().into() };
        fixture.peer_sends(Stream::Data, &Packet::DataReply(reply));
    }
    fixture.replies[&id]
}

#[test]
fn a_plain_read_heals_a_block_only_with_the_expected_checksum() {
    let (mut fixture, written) = damaged_primary();
    let id = fixture.read(5, 1);
    assert!(!serve_reads(&mut fixture, id, &[0xee; 4096]));
    let id = fixture.read(5, 1);
    assert!(serve_reads(&mut fixture, id, &written));
    assert_eq!(fixture.data, written);
    assert_eq!(fixture.stable[5 * 4096..][..4096], written);
}

#[test]
fn a_peer_that_never_replies_costs_only_the_read_and_why_names_the_block() {
    let (mut fixture, _) = damaged_primary();
    let id = fixture.read(5, 1);
    assert_eq!(fixture.resource.warnings(fixture.now, 0), [], "the peer may still heal it");
    fixture.advance_time(Duration::from_secs(65));
    assert_eq!(fixture.replies.get(&id), Some(&false));
    assert_eq!((fixture.state().disk, fixture.bits()), (DiskState::UpToDate, Vec::new()));
    assert!(fixture.resource.warnings(fixture.now, 0)[0].fact.ends_with("at byte 20480"));
}

#[test]
fn a_resync_target_without_checksums_is_refused_a_damaged_block() {
    let mut fixture = checked(settings());
    fixture.become_source(&[5]);
    fixture.view[5 * 4096] ^= 1;
    let request = BlockRequest { sector: BlockIndex(5).sector(), block_id: BlockId::RESYNC, bytes: 4096 };
    fixture.peer_sends(Stream::Data, &Packet::ResyncDataRequest(request));
    assert!(fixture.sent.iter().any(|packet| matches!(packet, Packet::NegResyncDataReply(_))));
    assert_eq!((fixture.state().disk, fixture.bits()), (DiskState::UpToDate, vec![5]));
}

#[test]
fn a_scrub_keeps_its_rate_and_resumes_after_a_crash() {
    let mut fixture = checked(Settings { peers: Vec::new(), ..settings() });
    let percent = |fixture: &Fixture| fixture.resource.checksum_status(0).unwrap().scrub_percent;
    fixture.advance_time(Duration::from_secs(90));
    assert_eq!(percent(&fixture), Some(33));
    restart(&mut fixture);
    assert_eq!(percent(&fixture), Some(33));
    fixture.advance_time(Duration::from_secs(600));
    assert_eq!(percent(&fixture), None);
}

fn write_first_sector(fixture: &mut Fixture, block: u64) -> u64 {
    fixture.last_id += 1;
    let kind = RequestKind::Write { start: BlockIndex(block).sector(), payload: vec![0xaa; 512].into(), fua: false };
    fixture.event(Event::Request(Request { id: RequestId(fixture.last_id), volume: 0, kind }));
    fixture.last_id
}

fn is_read_of_block_5(operation: &DiskOperation) -> bool {
    matches!(operation, DiskOperation::Read { area: Area::Data, offset: 20480, .. })
}

/// Fails the held reads, and those that follow from that.
fn fail_held_reads(fixture: &mut Fixture) {
    while let Some((ticket, _)) = fixture.held_operations.pop() {
        let error = DiskError { operation: "read", offset: 20480, bytes: 4096, reason: "Input/output error".into() };
        fixture.event(Event::Disk { ticket, result: Err(error) });
    }
}

/// Both disks keep their generation, so the next handshake would not resync the block.
#[test]
fn write_that_has_waited_until_no_good_disk_is_reachable_leaves_an_outdated_disk_unchanged() {
    let mut fixture = checked(settings());
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.command(Command::Detach { volume: 0, force: false });
    fixture.peer_sends(Stream::Meta, &Packet::StateChangeReply(1));
    // The write waits for the peer's check of its block.
    let id = write_first_sector(&mut fixture, 5);
    fixture.attach();
    fixture.close_from_peer();
    assert_eq!((fixture.state().disk, fixture.replies.get(&id)), (DiskState::Outdated, Some(&false)));
    assert_eq!((fixture.block_on_disk(5), fixture.bits()), (0, Vec::new()));
}

#[test]
fn partial_write_that_has_waited_for_the_last_disk_fails_on_an_unreadable_block_and_keeps_the_disk() {
    let mut fixture = checked(Settings { suspend_without_data: true, ..settings() });
    fixture.promote();
    fixture.hold_filter = is_data_write;
    let id = write_first_sector(&mut fixture, 5);
    fixture.fail_held();
    assert_eq!((fixture.state().disk, fixture.replies.get(&id)), (DiskState::Diskless, None));

    fixture.hold_filter = is_read_of_block_5;
    fixture.attach();
    fail_held_reads(&mut fixture);
    assert_eq!((fixture.state().disk, fixture.replies.get(&id)), (DiskState::UpToDate, Some(&false)));
}

/// The write may be what made the peer detach its disk, and would do so again.
#[test]
fn partial_write_that_has_waited_for_the_peers_disk_is_checked_again() {
    let mut fixture = checked(Settings { suspend_without_data: true, ..settings() });
    fixture.complete_handshake(&EQUAL);
    fixture.promote();
    fixture.lose_disk();
    write_first_sector(&mut fixture, 5);
    for _attempt in 0..2 {
        assert_eq!(fixture.all_sent(data_of), []);
        let BlockRequest { sector, block_id, .. } =
            fixture.last_sent(|it| if let Packet::DataRequest(request) = it { Some(*request) } else { None });
        let reply = ReadReply { sector, block_id, digest: Bytes::new(), payload: vec![0; 512].into() };
        fixture.peer_sends(Stream::Data, &Packet::DataReply(reply));
        assert_eq!(fixture.all_sent(data_of).len(), 1);
        fixture.close_from_peer();
        fixture.complete_handshake(&NEWER);
    }
}

#[test]
fn block_that_becomes_unreadable_after_the_check_of_a_partial_write_fails_only_that_write() {
    let mut fixture = checked(settings());
    fixture.promote();
    // The write passes its check, and then waits for the activity log.
    fixture.hold_filter = |it| matches!(it, DiskOperation::Write { area: Area::Metadata, .. });
    let id = write_first_sector(&mut fixture, 5);
    let metadata_writes = std::mem::take(&mut fixture.held_operations);
    fixture.hold_filter = is_read_of_block_5;
    fixture.read(5, 1);
    fail_held_reads(&mut fixture);
    for (ticket, operation) in metadata_writes {
        let event = fixture.complete_operation(ticket, &operation);
        fixture.event(event);
    }
    fail_held_reads(&mut fixture);
    assert_eq!((fixture.state().disk, fixture.replies.get(&id)), (DiskState::UpToDate, Some(&false)));
    let flush = fixture.flush();
    assert_eq!(fixture.replies.get(&flush), Some(&true));
}

/// Replies to the last `Ask` as a resync target that has this data in the block.
fn report_marked_block(fixture: &mut Fixture, data: &[u8]) {
    let ask = fixture.sent_extensions.drain(..).rev().find_map(|it| match it {
        Extension::Healing(HealingMessage::Ask { id, wants_data, .. }) => Some((id, wants_data)),
        _ => None,
    });
    let (id, wants_data) = ask.expect("the node has asked");
    let crc = block_crc(data);
    let blocks = vec![BlockReport { entry: Entry::Sure(crc), crc, is_current: false }];
    let report = Report { has_table: true, blocks, data: if wants_data { data.to_vec().into() } else { Bytes::new() } };
    let mut bytes = BytesMut::new();
    let message = Extension::Healing(HealingMessage::Report { id, report });
    let payload = message.encode(VERSION, VolumeNumber(0), &mut bytes);
    bytes.extend_from_slice(payload.as_deref().unwrap_or_default());
    fixture.event(Event::Received { socket: fixture.link[0], bytes: bytes.freeze() });
}

#[test]
fn resync_sends_the_older_version_of_an_unflushed_block_only_if_the_source_has_stored_it() {
    for keeps_checksums in [true, false] {
        let mut fixture = checked(settings());
        fixture.complete_handshake(&EQUAL);
        fixture.promote();
        let older = fixture.write(5, 1) as u8;
        fixture.acknowledge();
        fixture.confirm(1);
        fixture.advance_time(Duration::from_secs(15));
        let newer = fixture.write(5, 1) as u8;
        // The first scrub holds the block until it gives up waiting for the peer.
        while fixture.block_on_disk(5) != newer {
            fixture.advance_time(Duration::from_secs(1));
        }
        restart(&mut fixture);
        fixture.resource.offer_healing();
        fixture.extra_features = Features::HEALING.with(Features::REPAIR);
        fixture.complete_handshake(&EQUAL);
        fixture.peer_sends_bitmap(&[]);
        let request = BlockRequest { sector: BlockIndex(5).sector(), block_id: BlockId::RESYNC, bytes: 4096 };
        fixture.peer_sends(Stream::Data, &Packet::ResyncDataRequest(request));
        report_marked_block(&mut fixture, &[older; 4096]);

        let options = ChecksumOptions { is_enabled: keeps_checksums, ..ChecksumOptions::default() };
        let mut actions = Vec::new();
        fixture.resource.set_checksum_options(fixture.now, 0, options, &mut actions);
        let events: Vec<_> = actions.into_iter().filter_map(|action| fixture.perform(action)).collect();
        events.into_iter().for_each(|event| fixture.event(event));
        report_marked_block(&mut fixture, &[older; 4096]);

        let sent =
            fixture.last_sent(|it| if let Packet::ResyncDataReply(it) = it { Some(it.payload[0]) } else { None });
        assert_eq!([sent, fixture.block_on_disk(5)], [if keeps_checksums { older } else { newer }; 2]);
    }
}

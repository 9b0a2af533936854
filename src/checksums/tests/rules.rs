//! One scenario for each rule that the seeded runs do not pin down.

use std::time::Duration;

use shimai_model::ids::Ticket;

use super::rig::*;
use crate::*;

fn crc(value: u8) -> u32 {
    block_crc(&[value; BLOCK as usize])
}

/// A cleanly attached disk whose block 1 holds the byte 1.
fn written(seed: u64) -> Rig {
    let mut rig = Rig::new(seed, BLOCKS);
    rig.run(write(bytes_of(1..2), 1));
    rig.amend(Amendment::CloseAll);
    rig.options.cache_pages = 8;
    rig.lose_power();
    rig
}

fn damaged(seed: u64) -> Rig {
    let mut rig = written(seed);
    rig.rot(1);
    assert_eq!(rig.check(1), Some(Entry::Bad(crc(1))));
    rig
}

fn zeroes(blocks: u64, fua: bool) -> Request {
    Request::Data(Io::Zero { offset: 0, bytes: blocks * BLOCK, unmap: true, fua })
}

#[test]
fn requests_to_a_cached_open_region_need_no_extra_io() {
    let mut rig = written(0);
    rig.run(write(0..512, 2));
    rig.operations = 0;
    rig.run(write(512..1024, 2));
    rig.run(write(bytes_of(2..5), 3));
    assert_eq!((rig.check(0), rig.operations), (None, 3));
}

#[test]
fn trimming_a_new_volume_and_zeroing_added_space_write_no_table() {
    for (zero_blocks, fua, operations) in [(BLOCKS, false, 1), (5, true, 2)] {
        let mut rig = Rig::new(0, zero_blocks);
        rig.run(zeroes(BLOCKS, fua));
        rig.drain();
        assert_eq!((rig.operations, rig.layer.cached_bytes(), rig.layer.next_deadline()), (operations, 0, None));
        rig.lose_power();
        rig.rot(40);
        assert_eq!((rig.check(39), rig.check(40)), (None, Some(Entry::Bad(ZERO_CRC))));
    }
}

#[test]
fn unflushed_zeroes_over_unknown_blocks_may_be_lost() {
    let mut rig = Rig::new(0, 0);
    rig.run(zeroes(2, false));
    rig.drain();
    rig.lose_power();
    assert_eq!(rig.check(1), Some(Entry::Unknown));
}

#[test]
fn a_read_from_before_a_failed_write_proves_no_hint() {
    let mut rig = written(0);
    rig.run(write(bytes_of(2..3), 2));
    rig.submit(Request::Data(Io::read(bytes_of(1..2))));
    rig.submit(write(bytes_of(1..2), 2));
    (0..2).for_each(|index| rig.advance(index));
    rig.in_flight[1].2 = Some(Err(IoFailed));
    rig.advance(1);
    assert!(rig.finish().is_err() && rig.finish().is_ok());
    assert_eq!(rig.check(1), Some(Entry::Hint(crc(1))));
}

#[test]
fn bad_blocks_are_listed_after_a_clean_restart_without_a_read() {
    let mut rig = damaged(0);
    rig.amend(Amendment::CloseAll);
    rig.restart();
    rig.drain();
    assert_eq!((rig.layer.take_notice(), rig.layer.bad_blocks().len()), (Some(Notice::Damaged(1)), 1));
    rig.run(zeroes(2, false));
    assert!(rig.layer.bad_blocks().is_empty());
}

#[test]
fn a_crash_during_the_overwrite_of_a_bad_block_leaves_it_bad_or_new() {
    for seed in 0..100 {
        let mut rig = damaged(seed);
        rig.submit(write(bytes_of(1..2), 2));
        (0..seed % 10).for_each(|_| _ = rig.step());
        let is_complete = rig.layer.take_completion().is_some();
        rig.lose_power();
        assert!(rig.check(1).is_none_or(|entry| entry.is_bad() && !is_complete), "seed {seed}");
    }
}

#[test]
fn healing_is_durable() {
    let mut rig = Rig::new(0, 0);
    rig.amend(Amendment::Heal { first: 1, payload: vec![1; BLOCK as usize].into() });
    rig.lose_power();
    assert_eq!(block_crc(rig.bytes(bytes_of(1..2))), crc(1));
}

#[test]
fn a_partial_write_leaves_a_damaged_block_bad_without_a_checksum() {
    let mut rig = written(0);
    rig.rot(1);
    rig.run(write(BLOCK..BLOCK + 512, 2));
    assert_eq!(rig.layer.take_notice(), Some(Notice::Damaged(1)));
    rig.lose_power();
    assert_eq!(rig.check(1), Some(Entry::Bad(0)));
}

#[test]
fn a_hint_becomes_sure_if_it_matches_and_unknown_if_it_is_forgotten() {
    let mut rig = written(0);
    rig.run(write(bytes_of(2..3), 2));
    rig.restart();
    assert_eq!((rig.check(1), rig.check(2)), (None, Some(Entry::Hint(ZERO_CRC))));
    rig.amend(Amendment::Forget { blocks: 1..3 });
    rig.rot(1);
    assert_eq!((rig.check(1), rig.check(2)), (Some(Entry::Bad(crc(1))), Some(Entry::Unknown)));
}

#[test]
fn a_hint_that_a_lost_table_write_has_left_is_not_offered() {
    let mut rig = written(0);
    rig.run(write(bytes_of(2..3), 2));
    rig.restart();
    for (block, is_lost) in [(3, false), (1, true)] {
        rig.loses_table_writes = is_lost;
        rig.run(write(bytes_of(block..block + 1), 3));
        rig.amend(Amendment::CloseAll);
    }
    rig.restart();
    assert_eq!((rig.check(1), rig.layer.take_notice()), (Some(Entry::Unknown), Some(Notice::TableDamaged(0..16))));
}

#[test]
fn a_hole_is_allowed_only_where_the_table_expects_zeroes() {
    let holes = Request::Holes(vec![512..BLOCK + 512, 2 * BLOCK - 512..BLOCKS * BLOCK]);
    assert_eq!(written(0).run(holes), Outcome::Holes(vec![512..BLOCK, bytes_of(2..BLOCKS)]));
}

#[test]
fn a_query_sees_the_entries_of_every_write_that_has_reached_the_disk() {
    let mut rig = damaged(0);
    rig.submit(write(bytes_of(1..3), 2));
    (0..2).for_each(|_| rig.advance(0));
    assert_eq!(rig.run(Request::Entries(2..3)), Outcome::Done, "the write completes first");
    assert_eq!(rig.finish(), Ok(Outcome::Entries(vec![Entry::Sure(crc(2))])));
}

#[test]
fn a_group_completes_once_and_its_bad_block_is_durable() {
    let mut rig = written(0);
    let requests = vec![write(bytes_of(0..1), 2), Request::Amend(Amendment::StoreBad { block: 1, expected: 7 })];
    rig.layer.submit_all(rig.now, rig.volume_bytes, Ticket(0), requests);
    assert_eq!((rig.finish(), rig.layer.is_idle()), (Ok(Outcome::Done), true));
    rig.lose_power();
    assert_eq!(rig.check(1), Some(Entry::Bad(7)));
}

#[test]
fn a_short_last_block_can_be_confirmed_and_healed() {
    let mut rig = Rig::new(0, 0);
    rig.volume_bytes = BLOCK + 512;
    rig.amend(Amendment::Confirm { first: 1, crcs: vec![block_crc(&[0xDD; 512])] });
    assert_eq!(rig.check(1), None);
    rig.disk[BLOCK as usize] = ROT;
    assert!(rig.check(1).is_some_and(Entry::is_bad));
    rig.amend(Amendment::Heal { first: 1, payload: vec![0xDD; 512].into() });
    assert_eq!(rig.check(1), None);
}

#[test]
fn a_restored_checksum_disk_raises_no_alarm() {
    let mut rig = written(0);
    rig.anchor.offset = OWN_DISK_OFFSET;
    let table = OWN_DISK_OFFSET..rig.anchor.table_bytes().end;
    let old = rig.bytes(table.clone()).to_vec();
    rig.restart();
    rig.run(write(bytes_of(1..3), 2));
    rig.amend(Amendment::CloseAll);
    rig.anchor = rig.layer.sealed_anchor();
    rig.restart();
    rig.rot(2);
    assert_eq!(rig.check(2), Some(Entry::Bad(crc(2))), "a sealed table is trusted");
    rig.bytes(table).copy_from_slice(&old);
    rig.restart();
    assert_eq!(rig.check(1), Some(Entry::Hint(crc(1))));
}

#[test]
fn a_failed_table_write_fails_every_request() {
    let mut rig = written(0);
    rig.submit(write(bytes_of(1..2), 2));
    assert_eq!(rig.layer.on_io(rig.now, rig.in_flight.remove(0).0, Err(IoFailed)), Err(IoFailed));
    rig.submit(write(bytes_of(2..3), 2));
    assert_eq!((rig.finish(), rig.finish(), rig.in_flight.len()), (Err(IoFailed), Err(IoFailed), 0));
}

#[test]
fn a_write_beyond_the_data_never_reaches_the_table() {
    let mut rig = Rig::new(0, BLOCKS);
    rig.submit(write(bytes_of(BLOCKS - 1..BLOCKS + 1), 2));
    assert_eq!((rig.finish(), rig.operations), (Err(IoFailed), 0));
}

#[test]
fn failed_read_is_narrowed_to_its_unreadable_blocks() {
    let mut rig = written(0);
    rig.run(write(bytes_of(2..3), 2));
    rig.unreadable = [1, 3].into();
    let Outcome::Read(data, findings) = rig.run(Request::Data(Io::read(bytes_of(0..4)))) else { unreachable!() };
    assert_eq!(findings, [(1, crc(1)), (3, ZERO_CRC)].map(|(block, crc)| Finding { block, entry: Entry::Bad(crc) }));
    assert_eq!(data[..], [0, 0, 2, 0].map(|value| [value; BLOCK as usize]).concat());
    assert_eq!(rig.layer.take_unreadable_count(), Some(2));
    rig.amend(Amendment::Heal { first: 1, payload: vec![1; BLOCK as usize].into() });
    assert_eq!(*rig.layer.bad_blocks(), [3].into());
    assert!(rig.check(1).is_none() && rig.check(3).is_some());
    assert_eq!(rig.layer.take_unreadable_count(), None);
}

#[test]
fn block_that_fails_slowly_is_not_read_again_for_ten_minutes_beside_another_copy() {
    let mut rig = written(0);
    rig.layer.set_has_other_copy(true);
    rig.unreadable.insert(1);
    rig.submit(Request::Data(Io::read(bytes_of(1..2))));
    while rig.step() {
        rig.now = rig.now + Duration::from_secs(1);
    }
    rig.finish().unwrap();
    rig.unreadable.clear();
    assert_eq!((rig.check(1), rig.check(2)), (Some(Entry::Bad(crc(1))), None));
    rig.now = rig.now + Duration::from_secs(600);
    assert_eq!(rig.check(1), None);
}

#[test]
fn table_that_is_unreadable_after_a_crash_is_reported() {
    let mut rig = written(0);
    rig.run(write(bytes_of(2..3), 2));
    rig.restart();
    rig.unreadable.insert(rig.anchor.table_bytes().start / BLOCK);
    assert_eq!(rig.check(1), Some(Entry::LOST_HINT));
    assert!(std::iter::from_fn(|| rig.layer.take_notice()).any(|it| it == Notice::TableDamaged(0..16)));
}

#[test]
fn unreadable_table_of_a_closed_region_leaves_hints_for_unused_blocks() {
    let mut rig = written(0);
    rig.restart();
    rig.unreadable.insert(rig.anchor.table_bytes().start / BLOCK);
    assert_eq!((rig.check(1), rig.layer.take_notice()), (Some(Entry::LOST_HINT), Some(Notice::TableDamaged(0..16))));
}

#[test]
fn page_in_memory_keeps_its_checksums_when_another_page_is_unreadable() {
    let mut rig = written(0);
    rig.restart();
    rig.unreadable.insert(rig.anchor.table_bytes().start / BLOCK + 1);
    assert_eq!([1, 9, 1].map(|block| rig.check(block)), [None, Some(Entry::LOST_HINT), None]);
}

#[test]
fn block_that_becomes_readable_again_has_kept_its_hint() {
    let mut rig = written(0);
    rig.run(write(bytes_of(2..3), 2));
    rig.restart();
    rig.unreadable.insert(1);
    assert_eq!(rig.check(1), Some(Entry::Bad(0)));
    assert!(rig.layer.is_unreadable_since_crash(1));
    rig.unreadable.clear();
    assert_eq!((rig.check(1), rig.layer.bad_blocks().len()), (None, 0));
}

#[test]
fn disk_that_fails_every_read_has_no_bad_blocks() {
    let mut rig = written(0);
    rig.unreadable.extend(0..BLOCKS);
    rig.submit(Request::Data(Io::read(bytes_of(0..8))));
    assert_eq!((rig.finish(), rig.layer.bad_blocks().len()), (Err(IoFailed), 0));
}

#[test]
fn partial_write_gives_up_an_unreadable_block_only_beside_another_copy() {
    let mut rig = written(0);
    rig.unreadable.insert(1);
    rig.submit(write(BLOCK + 512..3 * BLOCK, 2));
    assert_eq!((rig.finish(), rig.check(1)), (Err(IoFailed), Some(Entry::Bad(crc(1)))));
    rig.layer.set_has_other_copy(true);
    rig.run(write(BLOCK + 512..3 * BLOCK, 2));
    assert_eq!([rig.check(1), rig.check(2)], [Some(Entry::Bad(0)), None]);
}

#[test]
fn read_before_a_partial_write_replaces_the_read_of_that_write() {
    let mut rig = written(0);
    rig.run(write(bytes_of(2..3), 2));
    rig.operations = 0;
    for start in [BLOCK, BLOCK + 512] {
        rig.run(Request::ReadBeforeWrite(1));
        rig.run(write(start..start + 512, 2));
    }
    assert_eq!((rig.operations, rig.check(1)), (3, None));
}

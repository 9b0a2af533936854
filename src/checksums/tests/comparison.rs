//! Reads for a comparison with another copy, and the confirmation of equal blocks (rule 9).

use super::rig::*;
use crate::*;

fn crc(value: u8) -> u32 {
    block_crc(&[value; BLOCK as usize])
}

/// A disk after a crash. Its blocks 1 and 2 hold the byte 1, and their hints are those of zeroes.
fn crashed(seed: u64) -> Rig {
    let mut rig = Rig::new(seed, BLOCKS);
    rig.options.cache_pages = 8;
    rig.restart();
    rig.run(write(bytes_of(1..3), 1));
    rig.restart();
    assert_eq!(entries(&mut rig), [Entry::Hint(ZERO_CRC); 4]);
    rig.drain();
    rig
}

/// The entries of the blocks that these tests compare.
fn entries(rig: &mut Rig) -> Vec<Entry> {
    let Outcome::Entries(entries) = rig.run(Request::Entries(0..4)) else { unreachable!() };
    entries
}

fn read(rig: &mut Rig) -> Vec<Finding> {
    rig.read_to_compare(bytes_of(0..4));
    let Ok(Outcome::Read(_, findings)) = rig.finish() else { unreachable!() };
    findings
}

fn confirm(rig: &mut Rig) {
    rig.confirm_compared(bytes_of(0..4));
    assert_eq!(rig.finish(), Ok(Outcome::Done));
}

#[test]
fn blocks_with_stale_hints_are_read_once_and_become_sure_when_confirmed() {
    let mut rig = crashed(0);
    rig.operations = 0;
    assert_eq!(read(&mut rig), [1, 2].map(|block| Finding { block, entry: Entry::Hint(ZERO_CRC) }));
    assert_eq!(entries(&mut rig)[1], Entry::Hint(ZERO_CRC));
    confirm(&mut rig);
    assert_eq!(entries(&mut rig), [ZERO_CRC, crc(1), crc(1), ZERO_CRC].map(Entry::Sure));
    assert_eq!(rig.operations, 1);
    assert!(!rig.layer.has_unconfirmed(&bytes_of(0..BLOCKS)));
}

#[test]
fn read_that_no_confirmation_may_follow_keeps_no_checksums() {
    let mut rig = crashed(0);
    read(&mut rig);
    rig.operations = 0;
    rig.start(|layer, now, volume_bytes, ticket| {
        layer.read_to_compare(now, volume_bytes, ticket, bytes_of(0..4), false)
    });
    rig.finish().unwrap();
    assert_eq!((rig.operations, rig.layer.has_unconfirmed(&bytes_of(0..4))), (1, false));
}

#[test]
fn sure_block_that_differs_is_read_again_and_stays_bad() {
    let mut rig = crashed(0);
    assert_eq!(rig.check(0), None);
    rig.rot(0);
    rig.read_to_compare(bytes_of(0..4));
    rig.advance(0);
    rig.advance(0);
    assert!(matches!(rig.in_flight[..], [(IoId::Data(_), Io::Read { offset: 0, .. }, None)]));
    rig.finish().unwrap();
    confirm(&mut rig);
    assert_eq!(entries(&mut rig)[0], Entry::Bad(ZERO_CRC));
}

#[test]
fn checksums_are_those_of_the_compared_data_and_not_of_later_rot() {
    let mut rig = crashed(0);
    read(&mut rig);
    rig.rot(1);
    confirm(&mut rig);
    assert_eq!(rig.check(1), Some(Entry::Bad(crc(1))));
}

#[test]
fn write_during_or_after_the_read_cancels_the_confirmation_of_its_block() {
    for seed in 0..24 {
        let mut rig = crashed(seed);
        rig.read_to_compare(bytes_of(0..4));
        (0..seed % 4).for_each(|_| _ = rig.step());
        rig.submit(write(BLOCK..BLOCK + 512, 2));
        (0..2).for_each(|_| _ = rig.finish().unwrap());
        confirm(&mut rig);
        assert_eq!(entries(&mut rig)[1..3], [Entry::Unknown, Entry::Sure(crc(1))], "seed {seed}");
    }
}

#[test]
fn write_in_flight_before_the_read_is_part_of_the_compared_data() {
    for seed in 0..24 {
        let mut rig = crashed(seed);
        rig.submit(write(BLOCK..BLOCK + 512, 2));
        (0..seed % 4).for_each(|_| _ = rig.step());
        rig.read_to_compare(bytes_of(0..4));
        (0..2).for_each(|_| _ = rig.finish().unwrap());
        confirm(&mut rig);
        assert_eq!(rig.check(1), None, "seed {seed}");
    }
}

#[test]
fn failed_flush_cancels_the_confirmation() {
    let mut rig = crashed(0);
    read(&mut rig);
    rig.bytes(bytes_of(1..2)).fill(0);
    rig.layer.on_flush_failed();
    confirm(&mut rig);
    assert_eq!(rig.check(1), None);
}

#[test]
fn adopted_block_keeps_its_entry() {
    let mut rig = crashed(0);
    rig.start(|layer, now, volume_bytes, ticket| layer.adopt(now, volume_bytes, ticket, 1, vec![crc(1)]));
    rig.finish().unwrap();
    read(&mut rig);
    confirm(&mut rig);
    assert_eq!(entries(&mut rig)[1..3], [Entry::adopted(crc(1)), Entry::Sure(crc(1))]);
}

//! The stored format, and the space that it takes.

use std::ops::Range;

use super::rig::BLOCK;
use crate::*;

/// A superblock's anchor, the map of two regions of one page, and the first region's page.
const FIXTURE: &[u8] = include_bytes!("../../../tests/compat/fixtures/checksum-table.bin");

#[test]
fn the_fixture_is_read_and_written_unchanged() {
    let geometry = Geometry::new(112, 1).unwrap();
    let anchor = Anchor::at_end(0x0123_4567_89AB_CDEF, geometry.usable_bytes_for(1000 * BLOCK), geometry).unwrap();
    let entry =
        |at: u32| [Entry::Unknown, Entry::Hint(at), Entry::Sure(at), Entry::Bad(at), Entry::Sure(!at)][at as usize % 5];
    let regions = [(0..896).map(entry).collect(), vec![Entry::Sure(ZERO_CRC); 104]];
    let mut superblock = vec![0; 4096];
    let mut writer = TableWriter::new(anchor);
    anchor.encode_into(&mut superblock);
    let (_, page) = writer.region(0, &regions[0]).unwrap();
    assert_eq!(writer.region(1, &regions[1]), None);
    assert!([superblock, writer.finish().1, page].concat() == FIXTURE);

    assert_eq!(Anchor::decode(FIXTURE), Some(anchor));
    assert!(starts_with_map(&FIXTURE[4096..]) && !starts_with_map(&FIXTURE[8192..]));
    let reader = TableReader::new(anchor, &FIXTURE[4096..8192]);
    let read = |_: Range<u64>| Ok::<_, ()>(FIXTURE[8192..].to_vec());
    assert_eq!([0, 1].map(|region| reader.entries(region, read).unwrap()), regions);
}

#[test]
fn an_anchor_with_any_flipped_bit_is_ignored() {
    for bit in 0..64 * 8 {
        let mut superblock = FIXTURE[..4096].to_vec();
        superblock[0xE40 + bit / 8] ^= 1 << (bit % 8);
        assert_eq!(Anchor::decode(&superblock), None);
    }
}

#[test]
fn versions_of_a_block_that_ends_with_its_own_crc_differ() {
    let version = |byte: u8| {
        let data = [byte; 4092];
        let crc = crc32c::crc32c(&[byte; 4092]).to_le_bytes();
        let checksum = block_crc(&[&data[..], &crc].concat());
        assert_eq!(checksum, crc32c::crc32c(&[&crc[..], &data].concat()), "the stored format");
        checksum
    };
    assert_ne!(version(1), version(2));
}

#[test]
fn a_short_block_is_padded_with_zeroes() {
    assert_eq!([crc32c::crc32c(&[0; 4096]), block_crc(&[0; 512])], [ZERO_CRC; 2]);
    assert_eq!(block_crc(&[1; 2048]), block_crc([[1; 2048], [0; 2048]].as_flattened()));
}

#[test]
fn the_digest_shows_a_lost_write_that_changes_all_sectors_alike() {
    let anchor = Anchor::at_end(1, 1 << 20, Geometry::new(1, 4).unwrap()).unwrap();
    let (_, old) = TableWriter::new(anchor).region(0, &[Entry::Sure(0); 32]).unwrap();
    for crc in 1..200 {
        let mut writer = TableWriter::new(anchor);
        writer.region(0, &[Entry::Sure(crc); 32]);
        let entries = TableReader::new(anchor, &writer.finish().1).entries(0, |_| Ok::<_, ()>(old.clone()));
        assert_eq!(entries, Ok(vec![Entry::Unknown; 32]));
    }
}

#[test]
fn a_grown_table_covers_its_data_and_never_overlaps_the_old_one() {
    let mut rng = fastrand::Rng::with_seed(1);
    let mut size = || 1 + (rng.u64(..1 << 46) >> rng.u32(..40));
    for _ in 0..2000 {
        let data = size();
        let added = size();
        let spare = size() % (1 << 20);
        let usable = usable_bytes_for(data) + spare;
        let grown = Geometry::DEFAULT.usable_bytes_to_grow(usable, data + added);
        let [old, new] = [usable, grown].map(|usable| Anchor::at_end(1, usable, Geometry::DEFAULT).unwrap());
        assert!(data <= old.blocks * BLOCK && old.blocks * BLOCK <= old.offset && old.table_bytes().end <= usable);
        assert!(data + added <= new.blocks * BLOCK && (new == old || old.table_bytes().end <= new.offset));
    }
}

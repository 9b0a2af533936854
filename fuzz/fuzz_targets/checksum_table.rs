//! Fuzzes the decoders of the checksum anchor, the region map and the table. Whatever they return must round-trip.
//!
//! The input is a byte of flags, an anchor, a map sector and table sectors. A flag repairs the CRC of one part, so that
//! its fields are reached.
#![no_main]

use libfuzzer_sys::fuzz_target;
use shimai::checksums::{Anchor, TableReader, TableWriter};

/// A larger table only takes more memory.
const REGIONS_MAX: u64 = 1000;

fn repair_crc(bytes: &mut [u8]) {
    let (covered, crc) = bytes.split_at_mut(bytes.len() - 4);
    crc.copy_from_slice(&crc32c::crc32c(covered).to_be_bytes());
}

fn repair_sectors(bytes: &mut [u8], id: u64, first: u64) {
    for (number, sector) in (first..).zip(bytes.chunks_exact_mut(512)) {
        sector[492..508].copy_from_slice([id, number].map(u64::to_be_bytes).as_flattened());
        repair_crc(sector);
    }
}

fuzz_target!(|input: &[u8]| {
    let Some(([flags, fields @ ..], rest)) = input.split_first_chunk::<65>() else { return };
    let mut superblock = [0; 4096];
    superblock[0xE40..0xE80].copy_from_slice(fields);
    if flags & 1 != 0 {
        repair_crc(&mut superblock[0xE40..0xE80]);
    }
    let Some(anchor) = Anchor::decode(&superblock) else { return };
    anchor.encode_into(&mut superblock);
    assert_eq!(Anchor::decode(&superblock), Some(anchor));
    assert_eq!(anchor.region_bytes(anchor.regions() - 1).end, anchor.table_bytes().end);
    if anchor.regions() > REGIONS_MAX {
        return;
    }

    let mut map = rest.to_vec();
    let mut table = map.split_off(map.len().min(512));
    if flags & 2 != 0 {
        repair_sectors(&mut map, anchor.id, 1 << 63);
    }
    if flags & 4 != 0 {
        repair_sectors(&mut table, anchor.id, 0);
    }
    let entries = TableReader::new(anchor, &map).entries(0, |_| Ok::<_, ()>(table)).unwrap();
    assert_eq!(entries.len() as u64, anchor.blocks_of_region(0).end);

    let mut writer = TableWriter::new(anchor);
    let written = writer.region(0, &entries).map(|(_, bytes)| bytes);
    assert_eq!(TableReader::new(anchor, &writer.finish().1).entries(0, |_| written.ok_or(())), Ok(entries));
});

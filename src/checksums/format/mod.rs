//! The stored format. All numbers are big-endian.
//!
//! Every sector of the map and the table ends with the table's ID (8 bytes), its own number (8) and its CRC (4). So a torn
//! page is harmless, and a misplaced sector is invalid.

pub(super) mod anchor;
pub(super) mod entry;
pub(super) mod geometry;
pub(super) mod map;
pub(super) mod page;

use bytes::{Buf, BufMut};

/// The unit of I/O on the map and the table.
pub(super) const PAGE_BYTES: usize = 4096;
const SECTOR_BYTES: usize = 512;
const PAGE_SECTORS: usize = PAGE_BYTES / SECTOR_BYTES;
const TRAILER_AT: usize = SECTOR_BYTES - 20;
const CRC_AT: usize = SECTOR_BYTES - 4;

/// Writes a sector's trailer, and returns its CRC.
fn write_trailer(sector: &mut [u8], id: u64, number: u64) -> u32 {
    let mut trailer = &mut sector[TRAILER_AT..];
    trailer.put_u64(id);
    trailer.put_u64(number);
    let crc = crc32c::crc32c(&sector[..CRC_AT]);
    sector[CRC_AT..].copy_from_slice(&crc.to_be_bytes());
    crc
}

/// Returns sector `index` of `bytes` and its CRC, if it is intact and has this ID and number.
fn valid_sector(bytes: &[u8], index: usize, id: u64, number: u64) -> Option<(&[u8], u32)> {
    let sector = bytes.get(index * SECTOR_BYTES..(index + 1) * SECTOR_BYTES)?;
    let mut trailer = &sector[TRAILER_AT..];
    let place = (trailer.get_u64(), trailer.get_u64());
    let crc = trailer.get_u32();
    (place == (id, number) && crc == crc32c::crc32c(&sector[..CRC_AT])).then_some((sector, crc))
}

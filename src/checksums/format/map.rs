//! The region map. A sector has 60 records of 8 bytes: state (1), has bad blocks (1), zero blocks (2) and digest (4).

use std::ops::Range;

use bytes::{Buf, BufMut};

use super::{PAGE_BYTES, PAGE_SECTORS, SECTOR_BYTES, TRAILER_AT, valid_sector, write_trailer};

const RECORD_BYTES: usize = 8;
const SECTOR_RECORDS: usize = 60;
pub(crate) const PAGE_RECORDS: usize = SECTOR_RECORDS * PAGE_SECTORS;
/// The number of the map's first sector. The table's sectors count from 0.
const FIRST_SECTOR: u64 = 1 << 63;

const OPEN: u8 = 0;
const CLOSED: u8 = 1;
const BLANK: u8 = 2;

/// The stored state of a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Record {
    /// The table may lag behind the data. `zero_blocks` stands in for sectors that were never written.
    Open { zero_blocks: u16 },
    /// The table describes the data, and the wrapping sum of its sectors' mixed CRCs is `digest`.
    Closed { digest: u32, has_bad: bool },
    /// The table was never written. The region begins with `zero_blocks` blocks of zeroes, and the others are unknown.
    Blank { zero_blocks: u16 },
}

impl Record {
    /// A region without checksums.
    pub(crate) const UNKNOWN: Self = Self::Blank { zero_blocks: 0 };
    const INVALID: Self = Self::Open { zero_blocks: 0 };

    fn encode(self) -> [u8; RECORD_BYTES] {
        let (state, has_bad, zero_blocks, digest) = match self {
            Self::Open { zero_blocks } => (OPEN, false, zero_blocks, 0),
            Self::Closed { digest, has_bad } => (CLOSED, has_bad, 0, digest),
            Self::Blank { zero_blocks } => (BLANK, false, zero_blocks, 0),
        };
        let mut bytes = [0; RECORD_BYTES];
        let mut fields = &mut bytes[..];
        fields.put_slice(&[state, has_bad.into()]);
        fields.put_u16(zero_blocks);
        fields.put_u32(digest);
        bytes
    }

    fn decode(mut bytes: &[u8]) -> Self {
        match (bytes.get_u8(), bytes.get_u8() != 0, bytes.get_u16(), bytes.get_u32()) {
            (OPEN, _, zero_blocks, _) => Self::Open { zero_blocks },
            (CLOSED, has_bad, _, digest) => Self::Closed { digest, has_bad },
            (BLANK, _, zero_blocks, _) => Self::Blank { zero_blocks },
            _ => Self::INVALID,
        }
    }

    /// The record of the same region if it may have been written since.
    pub(crate) fn opened(self) -> Self {
        match self {
            Self::Open { zero_blocks } | Self::Blank { zero_blocks } => Self::Open { zero_blocks },
            Self::Closed { .. } => Self::INVALID,
        }
    }
}

/// Encodes pages of the map. `record` is also called for the numbers after the last region.
pub(crate) fn encode(id: u64, pages: Range<u64>, record: impl Fn(u64) -> Record) -> Vec<u8> {
    let mut bytes = vec![0; (pages.end - pages.start) as usize * PAGE_BYTES];
    for (number, sector) in (pages.start * PAGE_SECTORS as u64..).zip(bytes.chunks_exact_mut(SECTOR_BYTES)) {
        let places = sector.chunks_exact_mut(RECORD_BYTES).take(SECTOR_RECORDS);
        for (region, place) in (number * SECTOR_RECORDS as u64..).zip(places) {
            place.copy_from_slice(&record(region).encode());
        }
        write_trailer(sector, id, FIRST_SECTOR + number);
    }
    bytes
}

/// Decodes a whole map. The regions of an invalid or missing sector are open.
pub(crate) fn decode(id: u64, regions: u64, bytes: &[u8]) -> Vec<Record> {
    let mut records = vec![Record::INVALID; regions as usize];
    for (index, records) in records.chunks_mut(SECTOR_RECORDS).enumerate() {
        let Some((sector, _)) = valid_sector(bytes, index, id, FIRST_SECTOR + index as u64) else { continue };
        for (record, place) in records.iter_mut().zip(sector.chunks_exact(RECORD_BYTES)) {
            *record = Record::decode(place);
        }
    }
    records
}

/// True if a disk that starts with `head` has the map of some table, even a damaged one.
pub fn starts_with_map(head: &[u8]) -> bool {
    let mut sectors = (FIRST_SECTOR..).zip(head.chunks_exact(SECTOR_BYTES));
    sectors.any(|(number, sector)| valid_sector(sector, 0, (&sector[TRAILER_AT..]).get_u64(), number).is_some())
}

/// The checksum of all records, which is never 0.
pub(crate) fn seal(records: impl Iterator<Item = Record>) -> u32 {
    records.fold(0, |crc, record| crc32c::crc32c_append(crc, &record.encode())).max(1)
}

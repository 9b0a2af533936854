//! The scrub record: 128 bytes in the superblock of a disk with block checksums, from which a scrub resumes.
//!
//! ```text
//! 0xE80  magic "SHSC"   0xE88  the next block     0xE98  end of the last scrub   0xEF0  reserved, zero
//! 0xE84  flags          0xE90  start of the wait  0xEA0  five ranges of blocks   0xEFC  CRC-32C of all before
//! ```
//!
//! All numbers are big-endian. Times are seconds since 1970, or 0 for none.

use std::ops::Range;

use bytes::{Buf, BufMut};

use super::METADATA_BLOCK_BYTES;

const RECORD_RANGE: Range<usize> = 0xE80..0xF00;
const MAGIC: u32 = u32::from_be_bytes(*b"SHSC");
const CHECKSUM_AT: usize = 0x7C;
const IS_RUNNING: u32 = 1;
const IS_TABLE_NEW: u32 = 2;

/// The most ranges in a record.
pub const SCRUB_RANGES_MAX: usize = 5;

/// The contents of the record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubRecord {
    /// The position of the running scrub of the whole disk.
    pub next_block: Option<u64>,
    /// True until the first scrub of a table that began empty has ended.
    pub is_table_new: bool,
    /// The time from which the interval to the next scrub counts.
    pub waits_since_s: Option<u64>,
    pub ended_at_s: Option<u64>,
    /// Ranges that include every block which is due for a check, or was not good at its last one.
    pub ranges: Vec<Range<u64>>,
}

impl ScrubRecord {
    /// Reads the record from a superblock's bytes. `None` if there is none or it is damaged.
    pub fn decode(superblock: &[u8]) -> Option<Self> {
        let (mut fields, mut checksum) = superblock.get(RECORD_RANGE)?.split_at(CHECKSUM_AT);
        if crc32c::crc32c(fields) != checksum.get_u32() || fields.get_u32() != MAGIC {
            return None;
        }
        let flags = fields.get_u32();
        let mut number = || fields.get_u64();
        Some(Self {
            next_block: Some(number()).filter(|_| flags & IS_RUNNING != 0),
            is_table_new: flags & IS_TABLE_NEW != 0,
            waits_since_s: Some(number()).filter(|time| *time > 0),
            ended_at_s: Some(number()).filter(|time| *time > 0),
            ranges: (0..SCRUB_RANGES_MAX).map(|_| number()..number()).filter(|it| !it.is_empty()).collect(),
        })
    }

    /// Writes the record into an encoded superblock.
    pub fn encode_into(&self, superblock: &mut [u8; METADATA_BLOCK_BYTES]) {
        let (fields, mut checksum) = superblock[RECORD_RANGE].split_at_mut(CHECKSUM_AT);
        fields.fill(0);
        let mut out = &mut *fields;
        out.put_u32(MAGIC);
        let flag = |is_set, bit| if is_set { bit } else { 0 };
        out.put_u32(flag(self.next_block.is_some(), IS_RUNNING) | flag(self.is_table_new, IS_TABLE_NEW));
        for number in [self.next_block, self.waits_since_s, self.ended_at_s] {
            out.put_u64(number.unwrap_or(0));
        }
        for range in self.ranges.iter().take(SCRUB_RANGES_MAX) {
            out.put_u64(range.start);
            out.put_u64(range.end);
        }
        checksum.put_u32(crc32c::crc32c(fields));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_has_the_documented_bytes_and_detects_damage() {
        let record = ScrubRecord {
            next_block: Some(1),
            is_table_new: true,
            waits_since_s: Some(2),
            ended_at_s: Some(3),
            ranges: vec![4..5, 6..7],
        };
        let mut block = [0; METADATA_BLOCK_BYTES];
        assert_eq!(ScrubRecord::decode(&block), None);
        record.encode_into(&mut block);
        assert_eq!(&block[0xE80..0xE88], b"SHSC\0\0\0\x03");
        assert_eq!(&block[0xE88..0xEC8], [1, 2, 3, 4, 5, 6, 7, 0].map(u64::to_be_bytes).as_flattened());
        assert_eq!(&block[0xE80..0xF00], include_bytes!("../../tests/compat/fixtures/scrub-record.bin"));
        assert_eq!(ScrubRecord::decode(&block), Some(record));
        block[0xE8F] ^= 1;
        assert_eq!(ScrubRecord::decode(&block), None);
    }
}

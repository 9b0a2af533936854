//! The disk record: shimai's own 64 bytes in the unused tail of the superblock.
//!
//! Generation identifiers do not change while two nodes replicate, so they cannot tell a disk from an older image of itself or
//! from the disk that replaced it. The record can. DRBD ignores these bytes and writes them as zeros, which reads as "no record".
//!
//! ```text
//! 0xE00  magic "SHDR"     0xE08  this disk's id     0xE18  the peer's disk id (0: none)
//! 0xE04  reserved, zero   0xE10  its write counter  0xE20  its last known write counter
//! 0xE06  differences      0xE28  reserved, zero     0xE3C  CRC-32C of all before
//! 0xE07  flags
//! ```
//!
//! All numbers are big-endian. The record lies within one sector, so a torn superblock write cannot split it.

use std::ops::Range;

use bytes::{Buf, BufMut};
use shimai_model::ids::DiskVersion;

use super::METADATA_BLOCK_BYTES;

const RECORD_RANGE: Range<usize> = 0xE00..0xE40;
const MAGIC: u32 = u32::from_be_bytes(*b"SHDR");
const CHECKSUM_AT: usize = 0x3C;
const PEER_WAS_PRIMARY: u8 = 1;
const HAS_RESYNC_IMAGE: u8 = 2;
const HAS_UNFINISHED_RESTORE: u8 = 4;

/// Whether the bitmap marks blocks that an online verify found to differ.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DifferenceState {
    #[default]
    None,
    /// The bitmap marks blocks that verify found to differ, and this disk holds the only copy of its version of them.
    Found,
    /// The bitmap marks blocks that verify found to differ, and a snapshot has this disk's version, or none was wanted.
    Kept,
}

/// The contents of the record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskRecord {
    pub own: DiskVersion,
    /// The disk that this one last replicated with.
    pub peer: Option<DiskVersion>,
    pub differences: DifferenceState,
    /// The peer was the last Primary while differences were known, so applications have seen the peer's version.
    pub peer_was_primary: bool,
    /// The undo snapshot only keeps an image during the resync of an asynchronous copy, and is deleted afterwards.
    pub has_resync_image: bool,
    /// A restore has begun to overwrite the data, and has not finished.
    pub has_unfinished_restore: bool,
}

impl DiskRecord {
    /// Reads the record from a superblock's bytes. `None` if there is none or it is damaged.
    pub fn decode(superblock: &[u8]) -> Option<Self> {
        let (mut fields, mut checksum) = superblock.get(RECORD_RANGE)?.split_at(CHECKSUM_AT);
        if crc32c::crc32c(fields) != checksum.get_u32() || fields.get_u32() != MAGIC {
            return None;
        }
        fields.advance(2);
        let differences = match fields.get_u8() {
            0 => DifferenceState::None,
            2 => DifferenceState::Kept,
            _ => DifferenceState::Found,
        };
        let flags = fields.get_u8();
        let peer_was_primary = flags & PEER_WAS_PRIMARY != 0;
        let has_resync_image = flags & HAS_RESYNC_IMAGE != 0;
        let has_unfinished_restore = flags & HAS_UNFINISHED_RESTORE != 0;
        let mut version =
            || Some(DiskVersion { id: fields.get_u64(), counter: fields.get_u64() }).filter(|it| it.id != 0);
        Some(Self {
            own: version()?,
            peer: version(),
            differences,
            peer_was_primary,
            has_resync_image,
            has_unfinished_restore,
        })
    }

    /// Writes the record into an encoded superblock.
    pub fn encode_into(&self, superblock: &mut [u8; METADATA_BLOCK_BYTES]) {
        let (fields, mut checksum) = superblock[RECORD_RANGE].split_at_mut(CHECKSUM_AT);
        fields.fill(0);
        let mut out = &mut *fields;
        out.put_u32(MAGIC);
        out.put_u16(0);
        out.put_u8(match self.differences {
            DifferenceState::None => 0,
            DifferenceState::Found => 1,
            DifferenceState::Kept => 2,
        });
        let flag = |is_set, bit| if is_set { bit } else { 0 };
        out.put_u8(
            flag(self.peer_was_primary, PEER_WAS_PRIMARY)
                | flag(self.has_resync_image, HAS_RESYNC_IMAGE)
                | flag(self.has_unfinished_restore, HAS_UNFINISHED_RESTORE),
        );
        for version in [self.own, self.peer.unwrap_or_default()] {
            out.put_u64(version.id);
            out.put_u64(version.counter);
        }
        checksum.put_u32(crc32c::crc32c(fields));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_as_the_daemon_wrote_it_is_read() {
        let record =
            DiskRecord::decode(include_bytes!("../../tests/golden/data/superblock-with-label-and-record.bin")).unwrap();
        assert_eq!(record.own, DiskVersion { id: 0x1268_df03_7742_c042, counter: 1 });
        assert_eq!(record.peer, Some(DiskVersion { id: 0x7c29_68db_d70d_d49c, counter: 1 }));
        assert_eq!((record.differences, record.peer_was_primary), (DifferenceState::None, false));
    }

    #[test]
    fn stored_mark_of_an_unfinished_restore_is_read() {
        let stored = include_bytes!("../../tests/compat/fixtures/disk-record-unfinished-restore.bin");
        let record = DiskRecord::decode(&[&[0; RECORD_RANGE.start][..], stored].concat()).unwrap();
        assert!(record.has_unfinished_restore && !record.has_resync_image && !record.peer_was_primary);
    }

    #[test]
    fn zeros_and_short_input_are_no_record() {
        assert_eq!(DiskRecord::decode(&[0; METADATA_BLOCK_BYTES]), None);
        assert_eq!(DiskRecord::decode(&[0; 512]), None);
    }

    #[test]
    fn random_records_round_trip_and_any_flipped_bit_is_detected() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..2000 {
            let mut version = || DiskVersion { id: random.u64(1..), counter: random.u64(..) };
            let own = version();
            let peer = version();
            let record = DiskRecord {
                own,
                peer: random.bool().then_some(peer),
                differences: [DifferenceState::None, DifferenceState::Found, DifferenceState::Kept][random.usize(..3)],
                peer_was_primary: random.bool(),
                has_resync_image: random.bool(),
                has_unfinished_restore: random.bool(),
            };
            let mut block = [0xaa; METADATA_BLOCK_BYTES];
            record.encode_into(&mut block);
            assert_eq!(DiskRecord::decode(&block), Some(record));
            assert!(block[..RECORD_RANGE.start].iter().chain(&block[RECORD_RANGE.end..]).all(|byte| *byte == 0xaa));
            block[random.usize(RECORD_RANGE)] ^= 1 << random.u8(..8);
            assert_eq!(DiskRecord::decode(&block), None);
        }
    }
}

//! The superblock copy: DRBD's fields once more, with a checksum, in the padding of the same block.
//!
//! ```text
//! 600  magic "SMSC"   604  CRC-32C of 608..B80   608  bitmap pages (0: no checksum)   60C  bitmap checksum   610  bytes 0..570
//! ```
//!
//! All numbers are big-endian. If the block has DRBD's magic and the copy is valid, the copy wins. After a torn write it is the old
//! or the new version, or invalid. It cannot be older: `drbdmeta`, the kernel and earlier releases write the padding as zeroes.

use std::ops::Range;

use bytes::{Buf, BufMut};
use shimai_model::mutants::Mutant;

use super::{MAGIC_AT, MAGIC_V08, MAGIC_V08_UNCLEAN, MAGIC_V09};
use crate::METADATA_BLOCK_BYTES;

const MAGIC: &[u8; 4] = b"SMSC";
const FIELD_BYTES: usize = 0x570;
const HEADER: Range<usize> = 0x600..0x608;
pub(super) const COPY_CRC: Range<usize> = HEADER.start + MAGIC.len()..HEADER.end;
const FIELDS: Range<usize> = 0x610..0x610 + FIELD_BYTES;
const CHECKED: Range<usize> = HEADER.end..FIELDS.end;
/// The activity log's striping in v08. Versions of DRBD without these fields zero them, and may write only the first sector.
const V08_STRIPING: Range<usize> = 0x58..0x60;

/// Identifies the bytes of the bitmap of a cleanly detached disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BitmapChecksum {
    pub pages: u32,
    crc: u32,
}

impl BitmapChecksum {
    /// Combines the CRC-32C of each page.
    pub fn of(page_crcs: &[u32]) -> Self {
        let crc = page_crcs.iter().fold(0, |crc, page| crc32c::crc32c_append(crc, &page.to_be_bytes()));
        Self { pages: page_crcs.len() as u32, crc }
    }
}

/// What a valid copy holds besides DRBD's fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SuperblockCopy {
    pub bitmap: Option<BitmapChecksum>,
}

impl SuperblockCopy {
    /// Reads the copy in a superblock's bytes. `None` if there is none, or it is damaged or may be stale.
    pub fn decode(block: &[u8]) -> Option<Self> {
        let mut checked = block.get(CHECKED)?;
        let is_current = match (&block[MAGIC_AT..]).get_u32() {
            MAGIC_V08 | MAGIC_V08_UNCLEAN => block[V08_STRIPING] != [0; 8],
            magic => magic == MAGIC_V09,
        };
        if !is_current || block[HEADER].strip_prefix(MAGIC)? != crc32c::crc32c(checked).to_be_bytes() {
            return None;
        }
        let bitmap = BitmapChecksum { pages: checked.get_u32(), crc: checked.get_u32() };
        Some(Self { bitmap: (bitmap.pages > 0).then_some(bitmap) })
    }

    /// Adds the copy to an encoded superblock.
    pub fn encode_into(self, block: &mut [u8; METADATA_BLOCK_BYTES]) {
        block.copy_within(..FIELD_BYTES, FIELDS.start);
        let mut out = &mut block[CHECKED];
        out.put_u32(self.bitmap.map_or(0, |bitmap| bitmap.pages));
        out.put_u32(self.bitmap.map_or(0, |bitmap| bitmap.crc));
        let crc = crc32c::crc32c(&block[CHECKED]);
        let mut out = &mut block[HEADER];
        out.put_slice(MAGIC);
        out.put_u32(crc);
    }

    /// True if the block has a valid copy that differs from DRBD's fields.
    pub fn corrects(block: &[u8]) -> bool {
        Self::decode(block).is_some() && block[FIELDS] != block[..FIELD_BYTES]
    }
}

/// The bytes of DRBD's fields: those of the copy if that is valid.
pub(super) fn trusted_fields(block: &[u8; METADATA_BLOCK_BYTES]) -> &[u8] {
    let has_copy = SuperblockCopy::decode(block).is_some() && !Mutant::IgnoreSuperblockCopy.active();
    if has_copy { &block[FIELDS] } else { &block[..FIELD_BYTES] }
}

#[cfg(test)]
mod tests {
    use shimai_model::generation_id::GenerationId;

    use super::*;
    use crate::layout::{Format, Layout, Placement, Striping};
    use crate::superblock::{self, Superblock, UnverifiedSuperblock};

    const DEVICE: u64 = 64 << 20;

    fn version(format: Format, generation: u64) -> Superblock {
        let layout = Layout::compute(format, Placement::Internal, DEVICE, 1, Striping::default());
        let mut superblock = Superblock::fresh(&layout.expect("64 MiB is enough"));
        superblock.generations.current = GenerationId(generation);
        superblock
    }

    fn with_copy(superblock: &Superblock) -> [u8; METADATA_BLOCK_BYTES] {
        let mut block = superblock.encode();
        SuperblockCopy::default().encode_into(&mut block);
        block
    }

    fn read(block: &[u8]) -> Option<Superblock> {
        Some(UnverifiedSuperblock::decode(block).ok()?.judge(Placement::Internal, DEVICE).ok()?.0)
    }

    #[test]
    fn damage_to_any_byte_but_the_magic_changes_no_field() {
        for original in [version(Format::V08, 16), version(Format::V09, 16)] {
            let intact = with_copy(&original);
            for at in 0..FIELDS.end {
                let mut block = intact;
                block[at] ^= 0x80;
                let has_magic = !superblock::MAGIC.contains(&at);
                assert_eq!(read(&block).as_ref(), has_magic.then_some(&original), "{at:#x}");
                assert_eq!(SuperblockCopy::corrects(&block), has_magic && at < FIELD_BYTES, "{at:#x}");
            }
        }
    }

    #[test]
    fn torn_write_with_or_without_a_copy_reads_as_the_old_or_the_new_version() {
        for format in [Format::V08, Format::V09] {
            let versions = [version(format, 16), version(format, 32)];
            for new in [with_copy(&versions[1]), versions[1].encode()] {
                for written in 0..=u8::MAX {
                    let mut block = with_copy(&versions[0]);
                    for at in (0..8).filter(|sector| written >> sector & 1 == 1).map(|sector| sector * 512) {
                        block[at..at + 512].copy_from_slice(&new[at..at + 512]);
                    }
                    let legal = &versions[usize::from(written == u8::MAX)..];
                    assert!(read(&block).is_some_and(|found| legal.contains(&found)), "{format} {written:#b}");
                }
            }
        }
    }

    #[test]
    fn copy_is_ignored_after_a_drbd_without_striping_has_written_the_first_sector() {
        let mut block = with_copy(&version(Format::V08, 16));
        let newer = version(Format::V08, 32);
        block[..512].copy_from_slice(&newer.encode()[..512]);
        block[V08_STRIPING].fill(0);
        assert_eq!(read(&block), Some(newer));
    }

    #[test]
    fn stored_copy_keeps_its_bytes() {
        let stored = include_bytes!("../../../tests/compat/fixtures/superblock-copy.bin");
        let copy = SuperblockCopy { bitmap: Some(BitmapChecksum::of(&[crc32c::crc32c(&[0xff; 4096])])) };
        assert_eq!(SuperblockCopy::decode(stored), Some(copy));
        let mut block = read(stored).expect("the fixture is valid").encode();
        copy.encode_into(&mut block);
        assert!(block == *stored);
    }
}

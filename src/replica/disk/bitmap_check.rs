//! Detects a bitmap that was damaged between a clean detach and the next attach.
//!
//! The last superblock of a clean detach is *sealed*: it has the checksum of the bitmap's pages as they were read or written. A
//! bitmap without set bits needs no seal, because damage can only add bits to it.
//!
//! Invariant: a closing disk writes no page while a sealed superblock may be on it, so a crash never looks like damage.

use shimai_metadata::METADATA_BLOCK_BYTES;
use shimai_metadata::superblock::{BitmapChecksum, SuperblockCopy};
use shimai_model::mutants::Mutant;

type Block = [u8; METADATA_BLOCK_BYTES];

/// The checksums of the bitmap on one disk.
#[derive(Debug, Default)]
pub(super) struct BitmapCheck {
    page_crcs: Vec<u32>,
    /// The checksum in the superblock that the attach has read.
    expected: Option<BitmapChecksum>,
    seal: Seal,
}

#[derive(Debug, Default)]
enum Seal {
    #[default]
    Absent,
    /// The last superblock was sealed. This is the same block without the seal.
    Present(Box<Block>),
    /// The superblock write in flight removes the seal.
    Removing,
}

impl BitmapCheck {
    pub(super) fn new(expected: Option<BitmapChecksum>) -> Self {
        Self { expected, ..Self::default() }
    }

    /// Records the bytes of a page that was read or is being written.
    pub(super) fn note_page(&mut self, page: usize, bytes: &[u8]) {
        self.page_crcs.resize(self.page_crcs.len().max(page + 1), 0);
        self.page_crcs[page] = crc32c::crc32c(bytes);
    }

    /// True if the pages that the attach has read do not match the seal. An attach that shrinks the bitmap cannot check it.
    pub(super) fn is_damaged(&self) -> bool {
        let expected = self.expected.filter(|_| !Mutant::IgnoreBitmapChecksum.active());
        expected.is_some_and(|expected| self.checksum(expected.pages as usize).is_some_and(|found| found != expected))
    }

    fn checksum(&self, pages: usize) -> Option<BitmapChecksum> {
        self.page_crcs.get(..pages).map(BitmapChecksum::of)
    }

    /// Notes a superblock write, and seals the block if `final_pages` has the length of a bitmap that is completely written.
    pub(super) fn on_superblock_write(&mut self, block: &mut Block, final_pages: Option<usize>) {
        if let Some(checksum) = final_pages.and_then(|pages| self.checksum(pages)) {
            self.seal = Seal::Present(Box::new(*block));
            SuperblockCopy { bitmap: Some(checksum) }.encode_into(block);
        } else if self.holds_pages() {
            self.seal = Seal::Removing;
        }
    }

    pub(super) fn on_superblock_written(&mut self) {
        if matches!(self.seal, Seal::Removing) {
            self.seal = Seal::Absent;
        }
    }

    /// True while no page may be written.
    pub(super) fn holds_pages(&self) -> bool {
        !matches!(self.seal, Seal::Absent)
    }

    /// The superblock that removes the seal and changes nothing else.
    pub(super) fn unsealed_superblock(&self) -> Option<&Block> {
        if let Seal::Present(block) = &self.seal { Some(block) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loaded(expected: Option<BitmapChecksum>, pages: &[u8]) -> BitmapCheck {
        let mut check = BitmapCheck::new(expected);
        pages.iter().enumerate().for_each(|(page, byte)| check.note_page(page, &[*byte; METADATA_BLOCK_BYTES]));
        check
    }

    #[test]
    fn changed_or_swapped_pages_are_damage_and_a_shrunk_bitmap_is_not() {
        let expected = loaded(None, &[1, 2]).checksum(2);
        let found = [&[1, 2][..], &[1, 0], &[2, 1], &[1]].map(|pages| loaded(expected, pages).is_damaged());
        assert_eq!(found, [false, true, true, false]);
    }

    #[test]
    fn pages_wait_until_the_seal_is_durably_removed() {
        let (mut check, mut block) = (loaded(None, &[1]), [7; METADATA_BLOCK_BYTES]);
        check.on_superblock_write(&mut block, Some(1));
        check.on_superblock_written();
        let mut unsealed = *check.unsealed_superblock().expect("the block was sealed");
        check.on_superblock_write(&mut unsealed, None);
        assert!(check.holds_pages() && unsealed == [7; METADATA_BLOCK_BYTES] && unsealed != block);
        check.on_superblock_written();
        assert!(!check.holds_pages());
    }
}

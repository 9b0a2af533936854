//! Detects at an attach that the bitmap on the disk is damaged.
//!
//! A *sealed* superblock has a checksum of bitmap pages, as they were read or written. The last superblock of a clean detach seals all
//! pages. While the disk is attached, superblocks seal the *idle* regions: those in which no page was written between the last two
//! reviews. A bitmap without set bits needs no seal, because damage can only add bits to it.
//!
//! Invariant: no page is written while a superblock that seals it may be on the disk, so a crash never looks like damage.

use std::time::Duration;

use shimai_metadata::METADATA_BLOCK_BYTES;
use shimai_metadata::superblock::{BitmapChecksum, BitmapRegions, IdleBitmapChecksum, SuperblockCopy};
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;

type Block = [u8; METADATA_BLOCK_BYTES];

/// How often idle regions are sealed. The next change of each one costs a superblock write, so there are at most 65 in this time.
const REVIEW_INTERVAL: Duration = Duration::from_secs(30);

/// The checksums of the bitmap on one disk.
#[derive(Debug, Default)]
pub(super) struct BitmapCheck {
    page_crcs: Vec<u32>,
    /// For each page, whether it was read or written since the last review.
    is_recent: Vec<bool>,
    review_at: Option<Instant>,
    /// The checksums in the superblock that the attach has read.
    expected: Option<BitmapChecksum>,
    expected_idle: Option<IdleBitmapChecksum>,
    /// The regions that the next superblock seals.
    idle: BitmapRegions,
    /// The seal of the last superblock, whose write may be in flight.
    seal: Option<Seal>,
    /// While a superblock write is in flight, the regions that its predecessor seals.
    replaced: BitmapRegions,
}

#[derive(Debug)]
struct Seal {
    regions: BitmapRegions,
    /// The same superblock without the seal.
    unsealed: Box<Block>,
}

/// What a superblock may seal.
#[derive(Clone, Copy, Debug)]
pub(super) enum Sealable {
    Nothing,
    IdleRegions,
    /// A clean close has written the whole bitmap, which has this length.
    Pages(usize),
}

impl BitmapCheck {
    /// Takes the seals of the superblock that an attach has read.
    pub(super) fn of(superblock: &[u8]) -> Self {
        let expected_idle = IdleBitmapChecksum::decode(superblock);
        // The attach writes the extents of the activity log into the bitmap before it writes a superblock.
        let seal = expected_idle.zip(Block::try_from(superblock).ok()).map(|(checksum, mut block)| {
            IdleBitmapChecksum::erase(&mut block);
            Seal { regions: checksum.regions, unsealed: Box::new(block) }
        });
        let expected = SuperblockCopy::decode(superblock).and_then(|copy| copy.bitmap);
        Self { expected, expected_idle, seal, ..Self::default() }
    }

    /// Records the bytes of a page that was read or is being written.
    pub(super) fn note_page(&mut self, page: usize, bytes: &[u8]) {
        let pages = self.page_crcs.len().max(page + 1);
        self.page_crcs.resize(pages, 0);
        self.is_recent.resize(pages, true);
        self.page_crcs[page] = crc32c::crc32c(bytes);
        self.is_recent[page] = true;
        self.idle.remove(page);
    }

    /// True if the pages that the attach has read do not match the seal. An attach that shrinks the bitmap cannot check it.
    pub(super) fn is_damaged(&self) -> bool {
        let differs =
            |expected: BitmapChecksum| self.checksum(expected.pages as usize).is_some_and(|it| it != expected);
        let idle_differs = |expected: IdleBitmapChecksum| {
            IdleBitmapChecksum::of(expected.regions, &self.page_crcs).is_some_and(|found| found != expected)
        };
        self.expected.is_some_and(differs) && !Mutant::IgnoreBitmapChecksum.active()
            || self.expected_idle.is_some_and(idle_differs) && !Mutant::IgnoreIdleBitmapChecksum.active()
    }

    fn checksum(&self, pages: usize) -> Option<BitmapChecksum> {
        self.page_crcs.get(..pages).map(BitmapChecksum::of)
    }

    /// Finds the idle regions of a bitmap with this many pages, if that is due. `busy` has the pages that are queued or in flight.
    /// Returns true if a superblock must be written to seal them.
    pub(super) fn review(&mut self, now: Instant, pages: usize, busy: impl Iterator<Item = usize>) -> bool {
        if self.review_at.is_some_and(|at| at > now) {
            return false;
        }
        self.review_at = Some(now + REVIEW_INTERVAL);
        let recent = (0..pages).filter(|page| self.is_recent.get(*page).is_none_or(|is_recent| *is_recent));
        let mut idle = BitmapRegions::all(pages);
        recent.chain(busy).for_each(|page| idle.remove(page));
        self.idle = idle;
        self.is_recent.fill(false);
        !idle.is_empty() && self.seal.as_ref().is_none_or(|seal| seal.regions != idle)
    }

    /// Notes a superblock write, and seals the block.
    pub(super) fn on_superblock_write(&mut self, block: &mut Block, sealable: Sealable) {
        self.replaced = self.seal.take().map(|seal| seal.regions).unwrap_or_default();
        if !matches!(sealable, Sealable::IdleRegions) {
            self.idle = BitmapRegions::default();
        }
        if let Sealable::Pages(pages) = sealable
            && let Some(checksum) = self.checksum(pages)
        {
            self.seal = Some(Seal { regions: BitmapRegions::EVERY_PAGE, unsealed: Box::new(*block) });
            SuperblockCopy { bitmap: Some(checksum) }.encode_into(block);
        } else if !self.idle.is_empty()
            && let Some(checksum) = IdleBitmapChecksum::of(self.idle, &self.page_crcs)
        {
            self.seal = Some(Seal { regions: self.idle, unsealed: Box::new(*block) });
            checksum.encode_into(block);
        }
    }

    pub(super) fn on_superblock_written(&mut self) {
        self.replaced = BitmapRegions::default();
    }

    /// Notes that a metadata move has written a superblock, which has no seal.
    pub(super) fn on_moved(&mut self) {
        self.seal = None;
    }

    /// True if any of these pages may not be written yet.
    pub(super) fn holds_any(&self, mut pages: impl Iterator<Item = usize>) -> bool {
        let sealed = self.seal.as_ref().map(|seal| seal.regions).unwrap_or_default();
        let has_seal = !sealed.is_empty() || !self.replaced.is_empty();
        has_seal && pages.any(|page| sealed.contains(page) || self.replaced.contains(page))
    }

    /// Keeps the next superblock from sealing these pages.
    pub(super) fn exclude(&mut self, pages: impl Iterator<Item = usize>) {
        pages.for_each(|page| self.idle.remove(page));
    }

    /// Notes a write of the last superblock that changes only its seal, and returns that block.
    pub(super) fn unseal(&mut self) -> Option<Block> {
        let mut block = *self.seal.as_ref()?.unsealed;
        self.on_superblock_write(&mut block, Sealable::IdleRegions);
        Some(block)
    }
}

#[cfg(test)]
mod tests {
    use std::iter::{empty, once};

    use super::*;

    const SUPERBLOCK: Block = *include_bytes!("../../../tests/compat/fixtures/superblock-copy.bin");

    fn unsealed() -> Block {
        let mut block = SUPERBLOCK;
        SuperblockCopy::default().encode_into(&mut block);
        block
    }

    fn loaded(superblock: &Block, pages: &[u8]) -> BitmapCheck {
        let mut check = BitmapCheck::of(superblock);
        pages.iter().enumerate().for_each(|(page, byte)| check.note_page(page, &[*byte; METADATA_BLOCK_BYTES]));
        check
    }

    fn write_superblock(check: &mut BitmapCheck, sealable: Sealable) -> Block {
        let mut block = unsealed();
        check.on_superblock_write(&mut block, sealable);
        check.on_superblock_written();
        block
    }

    #[test]
    fn changed_or_swapped_pages_are_damage_and_a_shrunk_bitmap_is_not() {
        let sealed = write_superblock(&mut loaded(&unsealed(), &[1, 2]), Sealable::Pages(2));
        let found = [&[1, 2][..], &[1, 0], &[2, 1], &[1]].map(|pages| loaded(&sealed, pages).is_damaged());
        assert_eq!(found, [false, true, true, false]);
    }

    #[test]
    fn pages_wait_until_the_seal_is_durably_removed() {
        let mut check = loaded(&unsealed(), &[1]);
        assert!(write_superblock(&mut check, Sealable::Pages(1)) != unsealed());
        assert!(check.unseal() == Some(unsealed()) && check.holds_any(once(0)));
        check.on_superblock_written();
        assert!(!check.holds_any(once(0)));
    }

    #[test]
    fn only_regions_that_were_not_written_between_two_reviews_are_sealed() {
        let mut check = loaded(&unsealed(), &[1, 2, 3, 4]);
        let start = Instant::default();
        assert!(!check.review(start, 4, empty()));
        check.note_page(0, &[1; METADATA_BLOCK_BYTES]);
        assert!(check.review(start + REVIEW_INTERVAL, 4, once(1)));
        let sealed = write_superblock(&mut check, Sealable::IdleRegions);
        assert_eq!([0, 1, 2, 3].map(|page| check.holds_any(once(page))), [false, false, true, true]);
        assert_eq!([[9, 9, 3, 4], [1, 2, 0, 4]].map(|pages| loaded(&sealed, &pages).is_damaged()), [false, true]);
        assert!(loaded(&sealed, &[1, 2, 3, 4]).holds_any(once(2)), "an attach must unseal before it writes");

        check.exclude(once(2));
        let reduced = check.unseal().expect("the block was sealed");
        assert_eq!([[1, 2, 9, 4], [1, 2, 3, 0]].map(|pages| loaded(&reduced, &pages).is_damaged()), [false, true]);
    }
}

//! The text form of metadata: the output of `drbdmeta dump-md`, the input of `restore-md`, and the line of `get-gi`.
//!
//! [`parse()`] accepts dumps of any drbdmeta version; [`write()`] prints what versions from 9.22 on read. Versions
//! before 9.33 print the v08 flags as zero; this module prints the real ones. A dump does not contain the metadata's
//! position, so turning a [`Dump`] into a superblock needs a [`Layout`].
//!
//! Bitmaps are kept as runs of equal words, so that a dump never takes more memory than its text. The activity log is
//! not part of a dump.
//!
//! The caller prompts the operator and writes the result to a device.

mod identifiers;
mod parse;
mod write;

pub use identifiers::{GenerationLineError, get_gi, set_gi, show_gi};
pub use parse::{DumpError, DumpProblem, parse};
pub use write::write;

use super::layout::Layout;
use super::superblock::Superblock;

/// A run of equal 64-bit words.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WordRun {
    /// The number of words in the run.
    pub count: u64,
    /// The 64-bit bitmap word that the run repeats.
    pub word: u64,
}

/// The words of one slot of the bitmap, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotWords {
    /// The runs of equal words, in the order of the text.
    pub runs: Vec<WordRun>,
}

impl SlotWords {
    /// The first `length` words; those that the text lacks are zero.
    #[must_use]
    pub fn expand(&self, length: usize) -> Vec<u64> {
        let mut words = Vec::with_capacity(length);
        for run in &self.runs {
            let room = length - words.len();
            let count = usize::try_from(run.count).unwrap_or(room).min(room);
            words.extend(std::iter::repeat_n(run.word, count));
        }
        words.resize(length, 0);
        words
    }
}

/// A parsed metadata dump.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dump {
    /// The superblock fields from the text. Those that depend on the layout (area size, offsets) are zero.
    pub superblock: Superblock,
    /// The bitmap, one entry a slot.
    pub slots: Vec<SlotWords>,
}

impl Dump {
    /// Builds the superblock for `layout`, which must match this dump's format, slot count and striping. An agreed size
    /// that does not fit is reduced, as in drbdmeta.
    #[must_use]
    pub fn superblock_for(&self, layout: &Layout) -> Superblock {
        let mut superblock = self.superblock.clone();
        superblock.move_to(layout);
        superblock.effective_size_sectors = superblock.effective_size_sectors.min(layout.usable_sectors);
        superblock
    }

    /// Expands every bitmap slot to its full length for `layout`, padded with zeroes.
    #[must_use]
    pub fn bitmap_for(&self, layout: &Layout) -> Vec<Vec<u64>> {
        let sectors = self.superblock.effective_size_sectors.min(layout.usable_sectors);
        let length = layout.slot_words(layout.bitmap_words_bytes_for(sectors));
        self.slots.iter().map(|slot| slot.expand(length)).collect()
    }
}

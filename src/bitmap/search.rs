//! Looking for bits: next set, next clear, how many in a range. Uniform chunks are stepped over by their tally.

use shimai_model::units::BlockIndex;

use super::tally::{CHUNK_WORDS, count_ones};
use super::{Bitmap, WORD_BITS, tail_mask};

/// The limit for counting further ranges, so that a large bitmap is not scanned to its end for a display figure.
const RANGES_COUNTED_MAX: u64 = 10_000;

impl Bitmap {
    /// The first set bit of the slot at or after `from`.
    #[must_use]
    pub fn next_set(&self, slot: usize, from: BlockIndex) -> Option<BlockIndex> {
        self.next(slot, from, 0, 0)
    }

    /// The first clear bit of the slot at or after `from`.
    #[must_use]
    pub fn next_clear(&self, slot: usize, from: BlockIndex) -> Option<BlockIndex> {
        self.next(slot, from, u64::MAX, CHUNK_WORDS as u64 * WORD_BITS)
    }

    /// How many bits of `first..end` are set in the slot.
    #[must_use]
    pub fn count_range(&self, slot: usize, first: BlockIndex, end: BlockIndex) -> u64 {
        let end = end.0.min(self.blocks);
        if first.0 >= end {
            return 0;
        }
        let bits = &self.words[slot];
        let first_word = (first.0 / WORD_BITS) as usize;
        let last_word = ((end - 1) / WORD_BITS) as usize;
        let first_mask = u64::MAX << (first.0 % WORD_BITS);
        let last_mask = tail_mask(end);
        if first_word == last_word {
            return (bits[first_word] & first_mask & last_mask).count_ones().into();
        }
        let edges = (bits[first_word] & first_mask).count_ones() + (bits[last_word] & last_mask).count_ones();
        u64::from(edges) + self.count_words(slot, first_word + 1, last_word)
    }

    /// Returns the first `most` half-open ranges of set bits in the slot, and the number of further ranges, capped at
    /// 10,000.
    #[must_use]
    pub fn ranges(&self, slot: usize, most: usize) -> (Vec<(BlockIndex, BlockIndex)>, u64) {
        let mut ranges = Vec::new();
        let mut from = BlockIndex(0);
        while ranges.len() < most
            && let Some(first) = self.next_set(slot, from)
        {
            from = self.next_clear(slot, first).unwrap_or(BlockIndex(self.blocks));
            ranges.push((first, from));
        }
        let left = self.count_ranges(slot, ranges.len() as u64 + RANGES_COUNTED_MAX) - ranges.len() as u64;
        (ranges, left.min(RANGES_COUNTED_MAX))
    }

    /// Counts the runs of set bits. May stop once it has reached `limit`.
    fn count_ranges(&self, slot: usize, limit: u64) -> u64 {
        let mut ranges = 0;
        let mut last_bit = 0;
        for (chunk, words) in self.words[slot].chunks(CHUNK_WORDS).enumerate() {
            if ranges >= limit {
                break;
            }
            if self.counts[slot].chunk(chunk) == 0 {
                last_bit = 0;
                continue;
            }
            for word in words {
                ranges += u64::from((word & !(word << 1 | last_bit)).count_ones());
                last_bit = word >> 63;
            }
        }
        ranges
    }

    /// Set bits in the words `first..end`, whole chunks by their tally.
    fn count_words(&self, slot: usize, first: usize, end: usize) -> u64 {
        let bits = &self.words[slot];
        let first_chunk = first.div_ceil(CHUNK_WORDS);
        let end_chunk = end / CHUNK_WORDS;
        if first_chunk >= end_chunk {
            return count_ones(&bits[first..end]);
        }
        let head = &bits[first..first_chunk * CHUNK_WORDS];
        let tail = &bits[end_chunk * CHUNK_WORDS..end];
        count_ones(head) + self.counts[slot].chunks(first_chunk..end_chunk) + count_ones(tail)
    }

    /// Finds the first bit at or after `from` that differs from the word pattern `skip_word`. Skips chunks whose count is
    /// `skip_count`.
    fn next(&self, slot: usize, from: BlockIndex, skip_word: u64, skip_count: u64) -> Option<BlockIndex> {
        if from.0 >= self.blocks {
            return None;
        }
        let bits = &self.words[slot];
        let tally = &self.counts[slot];
        let mut index = (from.0 / WORD_BITS) as usize;
        let mut wanted = (bits[index] ^ skip_word) & u64::MAX << (from.0 % WORD_BITS);
        while wanted == 0 {
            index += 1;
            while index.is_multiple_of(CHUNK_WORDS) && index < bits.len() {
                if tally.chunk(index / CHUNK_WORDS) != skip_count {
                    break;
                }
                index += CHUNK_WORDS;
            }
            wanted = bits.get(index)? ^ skip_word;
        }
        let found = index as u64 * WORD_BITS + u64::from(wanted.trailing_zeros());
        (found < self.blocks).then_some(BlockIndex(found))
    }
}

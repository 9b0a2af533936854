//! The contents of a sparse device, as runs of bytes keyed by their first sector. Sectors outside any run read as
//! zeroes.
//!
//! Runs share their buffers with the writer, so the cost of a write, snapshot or comparison depends on the number of
//! runs.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;

/// Bytes of a sector.
pub(crate) const SECTOR: u64 = 512;
/// The number of sectors that one bitmap bit covers.
pub(crate) const BLOCK: u64 = 8;

/// In a cluster, the number of blocks at the start of the volume that only the linearizability clients write.
pub(crate) const CLIENT_BLOCKS: usize = 4;

/// The size of the all-zero chunks that a write omits from storage.
const PART_BYTES: usize = 8 << 10;

/// The contents of one device.
#[derive(Clone, Debug, Default)]
pub(crate) struct Contents {
    runs: BTreeMap<u64, Bytes>,
}

fn sectors_of(bytes: &Bytes) -> u64 {
    bytes.len() as u64 / SECTOR
}

fn slice(bytes: &Bytes, first: u64, end: u64) -> Bytes {
    bytes.slice((first * SECTOR) as usize..(end * SECTOR) as usize)
}

/// A shared buffer of zeroes, for comparisons and slices.
static ZEROES: [u8; 1 << 20] = [0; 1 << 20];

/// Whether every byte is zero.
pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(ZEROES.len()).all(|chunk| {
        let is_ours = ZEROES.as_ptr_range().contains(&chunk.as_ptr());
        is_ours || chunk == &ZEROES[..chunk.len()]
    })
}

/// True if both slices are equal. Skips the comparison if they share a buffer.
fn is_equal(here: &[u8], there: &[u8]) -> bool {
    here.len() == there.len() && (here.as_ptr() == there.as_ptr() || here == there)
}

impl Contents {
    /// Removes `start..end`, cutting the runs that reach over its borders.
    fn remove_range(&mut self, start: u64, end: u64) {
        while let Some((&first, bytes)) = self.runs.range_mut(..end).next_back() {
            let run_end = first + sectors_of(bytes);
            if run_end <= start {
                return;
            }
            let tail = (run_end > end).then(|| slice(bytes, end - first, run_end - first));
            if first < start {
                bytes.truncate(((start - first) * SECTOR) as usize);
            } else {
                self.runs.remove(&first);
            }
            self.runs.extend(tail.map(|tail| (end, tail)));
            if first <= start {
                return;
            }
        }
    }

    pub(crate) fn write(&mut self, start: u64, bytes: &Bytes) {
        if bytes.len() <= PART_BYTES
            && let Some(run) = self.runs.get_mut(&start).filter(|run| run.len() == bytes.len())
        {
            return *run = bytes.clone();
        }
        self.remove_range(start, start + sectors_of(bytes));
        // Resync data is mostly zeroes. Omit them, so that comparisons need not read them.
        let mut at = 0;
        while at < bytes.len() {
            let parts = bytes[at..].chunks(PART_BYTES);
            let end = at + parts.take_while(|part| !is_zero(part)).map(<[u8]>::len).sum::<usize>();
            if end > at {
                self.runs.insert(start + at as u64 / SECTOR, bytes.slice(at..end));
            }
            at = end + PART_BYTES;
        }
    }

    pub(crate) fn zero(&mut self, start: u64, sectors: u64) {
        self.remove_range(start, start + sectors);
    }

    /// One sector; `None` reads as zeroes.
    pub(crate) fn sector(&self, sector: u64) -> Option<&[u8]> {
        let (&first, bytes) = self.runs.range(..=sector).next_back()?;
        let at = ((sector - first) * SECTOR) as usize;
        bytes.get(at..at + SECTOR as usize)
    }

    pub(crate) fn read(&self, start: u64, sectors: u64) -> Bytes {
        let end = start + sectors;
        match self.runs.range(..end).next_back() {
            Some((&first, bytes)) if first <= start && end <= first + sectors_of(bytes) => {
                return slice(bytes, start - first, end - first);
            }
            Some((&first, bytes)) if first + sectors_of(bytes) > start => {}
            _ => return zeroes(sectors),
        }
        let mut result = ReadBuffer::new((sectors * SECTOR) as usize);
        for (&first, bytes) in self.runs.range(self.first_run(start)..end) {
            let from = first.max(start);
            let to = (first + sectors_of(bytes)).min(end);
            if from < to {
                let part = slice(bytes, from - first, to - first);
                result.put(((from - start) * SECTOR) as usize, &part);
            }
        }
        Bytes::from_owner(result)
    }

    /// Returns the start of the earliest run that can contain `sector`.
    fn first_run(&self, sector: u64) -> u64 {
        self.runs.range(..=sector).next_back().map_or(sector, |(&first, _)| first)
    }

    /// Returns the first block in `blocks` that differs between the two devices and for which `counts` is true.
    pub(crate) fn differs(
        &self,
        other: &Self,
        blocks: Range<u64>,
        counts: &mut impl FnMut(u64) -> bool,
    ) -> Option<u64> {
        let start = blocks.start * BLOCK;
        let end = blocks.end * BLOCK;
        let is_same = match [self, other].map(|contents| contents.range_contents(start, end)) {
            [RangeContents::Bytes(here), RangeContents::Bytes(there)] => is_equal(here, there),
            [RangeContents::Zeroes, RangeContents::Zeroes] => true,
            [RangeContents::Bytes(bytes), RangeContents::Zeroes]
            | [RangeContents::Zeroes, RangeContents::Bytes(bytes)] => is_zero(bytes),
            _ if blocks.end - blocks.start == 1 => self.read(start, BLOCK) == other.read(start, BLOCK),
            _ => false,
        };
        match blocks.end - blocks.start {
            _ if is_same => None,
            1 => Some(blocks.start).filter(|&block| counts(block)),
            _ => {
                let middle = blocks.start.midpoint(blocks.end);
                let first = self.differs(other, blocks.start..middle, counts);
                first.or_else(|| self.differs(other, middle..blocks.end, counts))
            }
        }
    }

    /// Returns the contents of `start..end`, or `Parts` if a run boundary divides the range.
    fn range_contents(&self, start: u64, end: u64) -> RangeContents<'_> {
        let Some((&first, bytes)) = self.runs.range(..end).next_back() else { return RangeContents::Zeroes };
        let run_end = first + sectors_of(bytes);
        if run_end <= start {
            RangeContents::Zeroes
        } else if first <= start && run_end >= end {
            RangeContents::Bytes(&bytes[((start - first) * SECTOR) as usize..((end - first) * SECTOR) as usize])
        } else {
            RangeContents::Parts
        }
    }

    /// Blocks below sector `end` in which the two read differently.
    pub(crate) fn differing_blocks(&self, other: &Self, end: u64) -> BTreeSet<u64> {
        let mut borders: Vec<u64> = Vec::with_capacity(2 * (self.runs.len() + other.runs.len()) + 1);
        for (&first, bytes) in self.runs.range(..end).chain(other.runs.range(..end)) {
            borders.push(first);
            borders.push((first + sectors_of(bytes)).min(end));
        }
        borders.sort_unstable();
        borders.dedup();
        let mut blocks = BTreeSet::new();
        let mut here = self.cursor(0);
        let mut there = other.cursor(0);
        for pair in borders.windows(2) {
            let from = pair[0];
            let to = pair[1];
            differing_sectors(here.bytes(from, to), there.bytes(from, to), from, to, &mut |sector| {
                blocks.insert(sector / BLOCK);
            });
        }
        blocks
    }

    pub(crate) fn cursor(&self, start: u64) -> Cursor<'_> {
        let mut runs = self.runs.range(self.first_run(start)..);
        let current = runs.next();
        Cursor { runs, current }
    }
}

/// The size from which a read reuses a buffer, and the number of unused buffers that each thread keeps.
const REUSED_BYTES_MIN: usize = 32 << 10;
const SPARE_BUFFERS_MAX: usize = 64;

thread_local! {
    /// Large buffers that are all zeroes.
    static SPARE_BUFFERS: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// The result of a read of several runs. A resync reads mostly zeroes, so clearing the runs in a used buffer is much cheaper than
/// clearing a new one.
struct ReadBuffer {
    bytes: Vec<u8>,
    length: usize,
    used: Vec<Range<usize>>,
}

impl ReadBuffer {
    fn new(length: usize) -> Self {
        let spare = (length >= REUSED_BYTES_MIN).then(|| SPARE_BUFFERS.with_borrow_mut(Vec::pop)).flatten();
        let bytes = spare.filter(|spare| spare.len() >= length).unwrap_or_else(|| vec![0; length]);
        Self { bytes, length, used: Vec::new() }
    }

    fn put(&mut self, at: usize, part: &[u8]) {
        self.bytes[at..at + part.len()].copy_from_slice(part);
        self.used.push(at..at + part.len());
    }
}

impl AsRef<[u8]> for ReadBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

impl Drop for ReadBuffer {
    fn drop(&mut self) {
        if self.length >= REUSED_BYTES_MIN && SPARE_BUFFERS.with_borrow(Vec::len) < SPARE_BUFFERS_MAX {
            self.used.drain(..).for_each(|range| self.bytes[range].fill(0));
            SPARE_BUFFERS.with_borrow_mut(|spare| spare.push(std::mem::take(&mut self.bytes)));
        }
    }
}

/// What a range of a simulated disk contains. See [`Contents::range_contents`].
enum RangeContents<'a> {
    Zeroes,
    Bytes(&'a [u8]),
    Parts,
}

/// A cursor over the runs, for reads at increasing positions.
pub(crate) struct Cursor<'a> {
    runs: std::collections::btree_map::Range<'a, u64, Bytes>,
    current: Option<(&'a u64, &'a Bytes)>,
}

impl<'a> Cursor<'a> {
    /// The bytes of `from..to`, which no border of a run divides.
    pub(crate) fn bytes(&mut self, from: u64, to: u64) -> Option<&'a [u8]> {
        while let Some((&first, bytes)) = self.current {
            if first + sectors_of(bytes) > from {
                break;
            }
            self.current = self.runs.next();
        }
        let (&first, bytes) = self.current?;
        let start = from.checked_sub(first)? * SECTOR;
        Some(&bytes[start as usize..(start + (to - from) * SECTOR) as usize])
    }
}

fn differing_sectors(here: Option<&[u8]>, there: Option<&[u8]>, from: u64, to: u64, found: &mut impl FnMut(u64)) {
    if here.is_none() && there.is_none() {
        return;
    }
    if let (Some(a), Some(b)) = (here, there)
        && is_equal(a, b)
    {
        return;
    }
    for sector in from..to {
        let at = ((sector - from) * SECTOR) as usize..((sector - from + 1) * SECTOR) as usize;
        let is_same = match (here, there) {
            (Some(here), Some(there)) => here[at.clone()] == there[at],
            (Some(bytes), None) | (None, Some(bytes)) => is_zero(&bytes[at]),
            (None, None) => true,
        };
        if !is_same {
            found(sector);
        }
    }
}

/// Returns `sectors` sectors of zeroes, shared where possible.
pub(crate) fn zeroes(sectors: u64) -> Bytes {
    let bytes = (sectors * SECTOR) as usize;
    if bytes <= ZEROES.len() { Bytes::from_static(&ZEROES[..bytes]) } else { Bytes::from(vec![0; bytes]) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    #[test]
    fn runs_read_as_a_plain_array_would() {
        let mut rng = Rng::new(7);
        for _ in 0..200 {
            let mut contents = [Contents::default(), Contents::default()];
            let mut plain = [vec![0u8; 64 * 512], vec![0u8; 64 * 512]];
            for _ in 0..40 {
                let which = rng.below(2) as usize;
                let start = rng.below(56);
                let sectors = rng.within(1, 8);
                let value = if rng.chance(300) { 0 } else { rng.within(1, 3) as u8 };
                let range = (start * 512) as usize..((start + sectors) * 512) as usize;
                plain[which][range].fill(value);
                contents[which].write(start, &Bytes::from(vec![value; (sectors * 512) as usize]));
            }
            for which in 0..2 {
                let start = rng.below(32);
                let sectors = rng.within(1, 32);
                let range = (start * 512) as usize..((start + sectors) * 512) as usize;
                assert_eq!(contents[which].read(start, sectors), plain[which][range]);
            }
            let expected: BTreeSet<u64> = (0..64u64)
                .filter(|&s| {
                    let range = (s * 512) as usize..(s * 512 + 512) as usize;
                    plain[0][range.clone()] != plain[1][range]
                })
                .map(|s| s / BLOCK)
                .collect();
            assert_eq!(contents[0].differing_blocks(&contents[1], 64), expected);
            let first = rng.below(8);
            let last = rng.within(1, 8);
            let odd = &mut |block: u64| block % 2 == 1;
            let found = contents[0].differs(&contents[1], first..first.max(last), odd);
            assert_eq!(found, expected.range(first..first.max(last)).copied().find(|&block| odd(block)));
        }
    }
}

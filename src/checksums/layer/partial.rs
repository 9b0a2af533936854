//! The blocks that a write changes only in part (rule 7). Their new checksums depend on the old data, so that is checked.

use std::collections::VecDeque;
use std::ops::Range;

use shimai_model::mutants::Mutant;
use shimai_model::units::BLOCK_BYTES;

use super::context::Context;
use super::narrowing::NarrowingRead;
use super::read::judge;
use crate::interface::{Io, Poll, Wait};
use crate::table::Storing;
use crate::{Entry, block_crc};

/// The number of recent blocks: enough for a few logs that are appended to in sectors, and for the writes in flight.
const RECENT_MAX: usize = 64;

/// The data of the last good blocks that were written in part or read for that, which saves the next such write its read.
#[derive(Debug, Default)]
pub(super) struct RecentBlocks(VecDeque<(u64, Vec<u8>)>);

impl RecentBlocks {
    #[inline]
    pub(super) fn forget(&mut self, blocks: &Range<u64>) {
        self.0.retain(|(block, _)| !blocks.contains(block));
    }

    pub(super) fn take(&mut self, block: u64) -> Option<Vec<u8>> {
        let index = self.0.iter().position(|(other, _)| *other == block)?;
        self.0.remove(index).map(|(_, data)| data)
    }

    pub(super) fn insert(&mut self, block: u64, data: Vec<u8>) {
        self.0.truncate(RECENT_MAX - 1);
        self.0.push_front((block, data));
    }
}

#[derive(Debug)]
pub(super) struct PartialBlock {
    pub(super) block: u64,
    /// The entry after the write, once `prepare` has found it.
    pub(super) entry: Option<Entry>,
    /// Empty until the block is read. Once there is an entry, it includes the write.
    data: Vec<u8>,
    read: NarrowingRead,
    storing: Storing,
}

impl PartialBlock {
    /// The blocks, at most two, that a byte range covers in part.
    #[inline]
    pub(super) fn all_of(bytes: &Range<u64>) -> Vec<Self> {
        let mut all: Vec<Self> = Vec::new();
        for edge in [bytes.start, bytes.end].into_iter().filter(|edge| !edge.is_multiple_of(BLOCK_BYTES)) {
            let block = edge / BLOCK_BYTES;
            if all.last().is_none_or(|last| last.block != block) {
                let (entry, data, read, storing) = Default::default();
                all.push(Self { block, entry, data, read, storing });
            }
        }
        all
    }

    /// Succeeds once `write` may change the block, which must be locked.
    pub(super) fn prepare(&mut self, cx: &mut Context<'_>, write: &mut Io) -> Poll {
        let span = cx.table.span(self.block..self.block + 1);
        if self.data.is_empty() {
            self.data = match cx.shared.recent.take(self.block) {
                Some(data) => data,
                None => self.read.poll(cx, span.blocks.clone())?.to_vec(),
            };
        }
        if self.entry.is_none() {
            // The short last block of a volume is replaced as a whole by a write of all its sectors.
            let is_replaced =
                write.bytes().start <= self.block * BLOCK_BYTES && write.bytes().end == cx.shared.volume_bytes;
            let is_checked = !is_replaced && !Mutant::PartialWriteUnchecked.active();
            let crcs = [block_crc(&self.data)];
            let unreadable = &self.read.unreadable;
            let finding = if is_checked { judge(cx.table, &span, &crcs, unreadable)?.pop() } else { None };
            if !unreadable.is_empty() {
                if !is_replaced && !cx.shared.has_other_copy {
                    return Err(Wait::Failure);
                }
                // A disk with 4 KiB sectors, or the page cache, would fail to read the rest of the block.
                write.extend_to(&(self.block * BLOCK_BYTES..(self.block + 1) * BLOCK_BYTES));
            }
            self.merge(write);
            self.entry = Some(match finding.map(|finding| finding.entry) {
                None => Entry::Sure(block_crc(&self.data)),
                Some(bad @ Entry::Bad(_)) if Mutant::PartialWriteKeepsCrc.active() => bad,
                Some(Entry::Bad(_)) => {
                    // A copy that matches the old checksum would lack this write.
                    cx.table.update(&span, |_, _| Entry::Bad(0));
                    Entry::Bad(0)
                }
                Some(_) => Entry::Unknown,
            });
        }
        if self.entry.is_some_and(Entry::is_bad) { cx.table.store(&span, &mut self.storing) } else { Ok(()) }
    }

    fn merge(&mut self, write: &Io) {
        let bytes = write.bytes();
        let start = self.block * BLOCK_BYTES;
        let part = bytes.start.max(start)..bytes.end.min(start + BLOCK_BYTES);
        let relative_to = |origin: u64| (part.start - origin) as usize..(part.end - origin) as usize;
        match write {
            Io::Write { payload, .. } => {
                self.data[relative_to(start)].copy_from_slice(&payload[relative_to(bytes.start)])
            }
            _ => self.data[relative_to(start)].fill(0),
        }
    }

    pub(super) fn on_written(self, cx: &mut Context<'_>) {
        match self.entry {
            Some(Entry::Sure(_)) => cx.shared.recent.insert(self.block, self.data),
            Some(Entry::Bad(_)) => cx.table.report_bad(self.block),
            _ => {}
        }
    }
}

//! Stores a snapshot that arrives from other nodes as a layer. It blocks.
//!
//! Invariants: each block is checked against its entry, and replaced from any part that has it intact, before it is compared
//! with the parent. Without checksums, a block that no part could read fails the transfer.

use std::io;
use std::ops::Range;

use shimai_checksums::{Entry, Verdict, block_crc, blocks_of};
use shimai_engine::offline::Entries;
use shimai_model::units::BLOCK_BYTES;
use shimai_snapshot_chain::LayerBuilder;

use super::checksums::{SnapshotChecksums, require_no_placeholders};
use super::chunk::Chunk;
use super::entries::ENTRIES_MAX;
use super::fetch::Fetched;
use crate::host::crash_point::crash_point;

/// The data that is compared at once.
const PIECE_BYTES: u64 = 1 << 20;

/// The chunks of a snapshot, in order.
pub(super) struct Chunks<'a> {
    pub(super) next: &'a mut dyn FnMut() -> Option<Fetched>,
    pub(super) current: Chunk,
    /// The blocks so far that have zeroes because no part could be read there.
    pub(super) placeholders: Vec<u64>,
}

impl Chunks<'_> {
    fn advance_to(&mut self, offset: u64) -> io::Result<()> {
        while self.current.end() <= offset {
            let Fetched { chunk, placeholder } = (self.next)().ok_or(io::ErrorKind::Interrupted)?;
            self.current = chunk;
            self.placeholders.extend(placeholder);
            crash_point("transfer:writing");
        }
        Ok(())
    }

    /// Whether one chunk says that all of the next range has zeroes. A placeholder does not.
    fn has_zeroes(&mut self, range: &Range<u64>) -> io::Result<bool> {
        self.advance_to(range.start)?;
        Ok(range.end <= self.current.data_start()
            && self.placeholders.last().is_none_or(|block| *block < range.start / BLOCK_BYTES))
    }

    fn read(&mut self, range: &Range<u64>) -> io::Result<Vec<u8>> {
        let mut data = Vec::new();
        while let at = range.start + data.len() as u64
            && at < range.end
        {
            self.advance_to(at)?;
            data.extend(
                self.current.bytes(&(at..range.end.min(self.current.end()))).expect("the chunk has this range"),
            );
        }
        Ok(data)
    }
}

/// Compares all of the snapshot with the parent, and finishes the layer. The error may contain a `TransferError`.
pub(super) fn store(
    mut builder: LayerBuilder,
    mut chunks: Chunks<'_>,
    mut checksums: Option<SnapshotChecksums>,
) -> io::Result<()> {
    let size = builder.header().bytes;
    for start in (0..size).step_by((ENTRIES_MAX * BLOCK_BYTES) as usize) {
        let window = start..size.min(start + ENTRIES_MAX * BLOCK_BYTES);
        let entries =
            checksums.as_mut().map(|it| it.entries(blocks_of(&window))).transpose().map_err(io::Error::other)?;
        if entries.as_ref().is_none_or(|it| *it == Entries::Zeroes) && chunks.has_zeroes(&window)? {
            builder.add_zeroes(window.clone(), &Entries::Zeroes.to_list(1))?;
            builder.complete_below(window.end)?;
            continue;
        }
        let mut entries = entries.unwrap_or(Entries::Listed(Vec::new())).to_list(blocks_of(&window).count());
        let pieces =
            window.clone().step_by(PIECE_BYTES as usize).map(|start| start..window.end.min(start + PIECE_BYTES));
        for (piece, entries) in pieces.zip(entries.chunks_mut((PIECE_BYTES / BLOCK_BYTES) as usize)) {
            if chunks.has_zeroes(&piece)? && entries.iter().all(|entry| entry.allows_hole()) {
                builder.add_zeroes(piece.clone(), entries)?;
            } else {
                let mut data = chunks.read(&piece)?;
                match &mut checksums {
                    Some(checksums) => repair(checksums, piece.start, &mut data, entries, &chunks.placeholders),
                    None => require_no_placeholders(&chunks.placeholders).map_err(io::Error::other)?,
                }
                builder.add(piece.start, &data, entries)?;
            }
            builder.complete_below(piece.end)?;
        }
    }
    builder.finish()
}

/// Replaces the damaged blocks at `offset` from any part. One that none has stays damaged, and heals later.
fn repair(
    checksums: &mut SnapshotChecksums,
    offset: u64,
    data: &mut [u8],
    entries: &mut [Entry],
    placeholders: &[u64],
) {
    for ((block, data), entry) in (offset / BLOCK_BYTES..).zip(data.chunks_mut(BLOCK_BYTES as usize)).zip(entries) {
        match *entry {
            Entry::Sure(crc) if entry.verdict(block_crc(data)) == Verdict::Damaged => {
                let range = block * BLOCK_BYTES..block * BLOCK_BYTES + data.len() as u64;
                checksums.find_block(range, crc).into_iter().for_each(|found| data.copy_from_slice(&found));
            }
            Entry::Sure(_) => {}
            _ if placeholders.contains(&block) => *entry = entry.after_read_error(),
            _ => {}
        }
    }
}

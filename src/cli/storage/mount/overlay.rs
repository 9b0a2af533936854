//! Keeps writes in memory, above a source that never changes. A file system needs them to replay its journal.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use anyhow::{Result, ensure};

use super::source::Source;

const BLOCK_BYTES: u64 = 4096;
/// The largest log of XFS. A replay usually writes a few MiB.
const BYTES_MAX: u64 = 2 << 30;

pub(super) struct Overlay {
    pub(super) source: Box<dyn Source>,
    /// The written blocks by number. The last block of the source may be short.
    blocks: BTreeMap<u64, Vec<u8>>,
}

impl Overlay {
    pub(super) fn new(source: Box<dyn Source>) -> Self {
        Self { source, blocks: BTreeMap::new() }
    }

    /// Asks the source only for what was not written, because that may be damaged there.
    pub(super) fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<()> {
        let end = offset + buffer.len() as u64;
        let index = |at: u64| (at - offset) as usize;
        let mut done = offset;
        for (number, block) in self.blocks.range(offset / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES)) {
            let first = number * BLOCK_BYTES;
            let from = first.max(offset);
            let to = end.min(first + BLOCK_BYTES);
            if done < from {
                self.source.read(done, &mut buffer[index(done)..index(from)])?;
            }
            buffer[index(from)..index(to)].copy_from_slice(&block[(from - first) as usize..(to - first) as usize]);
            done = to;
        }
        if done < end { self.source.read(done, &mut buffer[index(done)..]) } else { Ok(()) }
    }

    pub(super) fn write(&mut self, mut offset: u64, mut data: &[u8]) -> Result<()> {
        while !data.is_empty() {
            let start = (offset % BLOCK_BYTES) as usize;
            let first = offset - start as u64;
            let (piece, rest) = data.split_at(data.len().min(BLOCK_BYTES as usize - start));
            let has_room = (self.blocks.len() as u64) < BYTES_MAX / BLOCK_BYTES;
            let block = match self.blocks.entry(offset / BLOCK_BYTES) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => {
                    ensure!(
                        has_room,
                        "the file system has written more than 2 GiB; restore it to a new volume instead"
                    );
                    let mut block = vec![0; BLOCK_BYTES.min(self.source.bytes() - first) as usize];
                    if piece.len() < block.len() {
                        self.source.read(first, &mut block)?;
                    }
                    entry.insert(block)
                }
            };
            block[start..start + piece.len()].copy_from_slice(piece);
            offset += piece.len() as u64;
            data = rest;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const BYTES: usize = 5 * BLOCK_BYTES as usize + 512;

    /// Data whose second block cannot be read.
    struct Damaged(Vec<u8>);

    impl Source for Damaged {
        fn bytes(&self) -> u64 {
            self.0.len() as u64
        }

        fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<()> {
            ensure!(offset + buffer.len() as u64 <= BLOCK_BYTES || offset >= 2 * BLOCK_BYTES);
            buffer.copy_from_slice(&self.0[offset as usize..][..buffer.len()]);
            Ok(())
        }
    }

    proptest! {
        #[test]
        fn reads_return_the_last_writes_and_a_written_block_hides_damage(
            steps in prop::collection::vec((0..BYTES, 1..3 * BLOCK_BYTES as usize, any::<Option<u8>>()), 1..30)
        ) {
            let mut expected = Vec::from_iter((0..BYTES).map(|at| (at % 251) as u8));
            let mut overlay = Overlay::new(Box::new(Damaged(expected.clone())));
            prop_assert!(overlay.write(BLOCK_BYTES, &[0]).is_err() && overlay.read(BLOCK_BYTES, &mut [0]).is_err());
            for (offset, length, fill) in [(BLOCK_BYTES as usize, BLOCK_BYTES as usize, Some(1))].into_iter().chain(steps) {
                let part = &mut expected[offset..BYTES.min(offset + length)];
                if let Some(byte) = fill {
                    part.fill(byte);
                    overlay.write(offset as u64, part).unwrap();
                }
                let mut read = vec![0; part.len()];
                overlay.read(offset as u64, &mut read).unwrap();
                prop_assert!(read == part);
            }
        }
    }
}

//! Writes the checksum table of a disk that is being built. All functions block.
//!
//! The order of the writes does not matter, because such a disk is discarded after a crash.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use shimai_checksums::{Anchor, Geometry, TableWriter};
use shimai_io::random::random_u64;
use shimai_metadata::METADATA_BLOCK_BYTES;
use shimai_model::units::BLOCK_BYTES;
use shimai_snapshot_chain::ChainError;

use super::image::Entries;

/// The number of regions written between two flushes. A large backlog would delay the cluster log on the same disk.
const UNFLUSHED_REGIONS_MAX: u64 = 64;

/// A table behind the data of a disk. It counts only once it has its anchor.
pub struct NewTable {
    file: File,
    anchor: Anchor,
    anchor_block: u64,
}

impl NewTable {
    /// Plans the table for `bytes` of data. It ends at `metadata`, where DRBD's metadata begins, or else at the last block.
    pub fn plan(path: &Path, bytes: u64, metadata: Option<u64>) -> io::Result<Self> {
        let file = File::options().read(true).write(true).open(path)?;
        let no_room = || ChainError::NoRoomForTable;
        let anchor_block = anchor_block(&file, bytes)?.ok_or_else(no_room)?;
        let anchor = Anchor::at_end(random_u64()?, metadata.unwrap_or(anchor_block), Geometry::DEFAULT);
        let anchor = anchor.filter(|it| it.offset >= bytes && it.blocks * BLOCK_BYTES >= bytes).ok_or_else(no_room)?;
        Ok(Self { file, anchor, anchor_block })
    }

    pub const fn anchor(&self) -> Anchor {
        self.anchor
    }

    /// Completes the table of a disk whose first `bytes` read as zeroes.
    pub fn write_blank(self, bytes: u64) -> io::Result<()> {
        self.file.write_all_at(&self.anchor.new_map(bytes), self.anchor.offset)?;
        self.write_anchor()
    }

    /// Completes the table with the entries that `source` returns for each range of blocks.
    pub fn write_entries(self, source: &mut dyn FnMut(Range<u64>) -> io::Result<Entries>) -> io::Result<()> {
        let mut writer = TableWriter::new(self.anchor);
        let mut written = 0_u64;
        for region in 0..self.anchor.regions() {
            let Entries::Listed(entries) = source(self.anchor.blocks_of_region(region))? else {
                writer.set_zeroes(region);
                continue;
            };
            let Some((offset, bytes)) = writer.region(region, &entries) else { continue };
            self.file.write_all_at(&bytes, offset)?;
            written += 1;
            if written.is_multiple_of(UNFLUSHED_REGIONS_MAX) {
                self.file.sync_data()?;
            }
        }
        let (offset, map) = writer.finish();
        self.file.write_all_at(&map, offset)?;
        self.write_anchor()
    }

    /// Completes a table whose map and entries are written.
    pub fn write_anchor(self) -> io::Result<()> {
        let mut block = [0; METADATA_BLOCK_BYTES];
        self.file.read_exact_at(&mut block, self.anchor_block)?;
        self.anchor.encode_into(&mut block);
        self.file.write_all_at(&block, self.anchor_block)?;
        self.file.sync_data()
    }
}

/// Erases an anchor behind `bytes` of data. A new logical volume can have one from its origin or from an earlier volume.
pub fn erase_stale_anchor(path: &Path, bytes: u64) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let mut block = [0; METADATA_BLOCK_BYTES];
    let Some(offset) = anchor_block(&file, bytes)? else { return Ok(()) };
    file.read_exact_at(&mut block, offset)?;
    if Anchor::decode(&block).is_some() {
        file.write_all_at(&[0; METADATA_BLOCK_BYTES], offset)?;
        file.sync_data()?;
    }
    Ok(())
}

fn anchor_block(mut file: &File, bytes: u64) -> io::Result<Option<u64>> {
    Ok(shimai_snapshot_chain::anchor_block(file.seek(SeekFrom::End(0))?, bytes))
}

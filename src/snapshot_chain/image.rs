//! The checksum table of an image. Its anchor is in the last block of the disk.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use shimai_checksums::{Anchor, Entry, Geometry, TableReader};
use shimai_io::random::random_u64;
use shimai_metadata::layout::{Placement, superblock_offset};
use shimai_model::units::BLOCK_BYTES;

use crate::error::ChainError;
use crate::file::is_medium_error;
use crate::format::BLOCK;
use crate::layer::read_around_bad_sectors;
use crate::store::{Disk, Form, HoleSearch, Name};

/// The entries of a whole region, and whether some are lost.
pub(crate) type RegionEntries = (Arc<Vec<Entry>>, bool);

pub(crate) struct Image {
    pub(crate) name: Name,
    path: PathBuf,
    pub(crate) table: Option<(Anchor, TableReader)>,
    pub(crate) holes: HoleSearch,
    /// The regions that were loaded last, each after its number.
    regions: VecDeque<(u64, RegionEntries)>,
}

/// The offset of the block that can hold an anchor. `None` if the disk ends with its `data_bytes`.
pub fn anchor_block(disk_bytes: u64, data_bytes: u64) -> Option<u64> {
    superblock_offset(Placement::Internal, disk_bytes).filter(|offset| *offset >= data_bytes)
}

impl Image {
    pub(crate) fn open(disk: &mut dyn Disk, name: Name, path: PathBuf, bytes: u64) -> io::Result<Self> {
        let size = disk.size()?;
        if size < bytes {
            return Err(ChainError::Truncated(path).into());
        }
        let mut image = Self { name, path, table: None, holes: HoleSearch::default(), regions: VecDeque::new() };
        if let Some(offset) = anchor_block(size, bytes) {
            let anchor = Anchor::decode(&image.read_table(disk, offset..offset + BLOCK_BYTES)?);
            if let Some(anchor) = anchor.filter(|it| it.offset >= bytes && it.table_bytes().end <= offset) {
                image.table = Some((anchor, TableReader::new(anchor, &image.read_table(disk, anchor.map_bytes())?)));
            }
        }
        Ok(image)
    }

    pub(crate) fn geometry(&self) -> Geometry {
        self.table.as_ref().map_or(Geometry::DEFAULT, |(anchor, _)| anchor.geometry)
    }

    /// True if the map alone shows that all of `blocks` are sure zeroes.
    pub(crate) fn are_zeroes(&self, blocks: &Range<u64>) -> bool {
        self.table.as_ref().is_some_and(|(_, reader)| reader.are_zeroes(blocks))
    }

    pub(crate) fn cached_region(&self, region: u64) -> Option<RegionEntries> {
        self.regions.iter().find(|(number, _)| *number == region).map(|(_, found)| found.clone())
    }

    /// Reads the entries of a region, and keeps those of the last `regions_max` regions.
    pub(crate) fn load_region(
        &mut self,
        disk: &mut dyn Disk,
        region: u64,
        regions_max: usize,
    ) -> io::Result<RegionEntries> {
        let read = |range| self.read_table(disk, range);
        let (mut entries, are_lost) = match &self.table {
            Some((_, reader)) if self.name.form == Form::Folding => reader.entries_during_rewrite(region, read)?,
            Some((_, reader)) => reader.entries_and_damage(region, read)?,
            None => (Vec::new(), true),
        };
        entries.resize(self.geometry().region_blocks() as usize, Entry::Unknown);
        let found = (Arc::new(entries), are_lost);
        self.regions.push_front((region, found.clone()));
        self.regions.truncate(regions_max);
        Ok(found)
    }

    /// Returns zeroes for a range with a bad sector, which then counts as invalid. The data must stay readable.
    pub(crate) fn read_table(&self, disk: &mut dyn Disk, range: Range<u64>) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        match read_around_bad_sectors(disk, range.start, &mut bytes) {
            Err(error) if is_medium_error(&error) => {
                tracing::warn!("cannot read the checksums of {}: {error}", self.path.display());
                bytes.fill(0);
            }
            result => result?,
        }
        Ok(bytes)
    }
}

/// Stores a new anchor behind `bytes` of data. No sector has its ID, so all regions are damaged until they are written.
pub(crate) fn write_new_anchor(disk: &mut dyn Disk, bytes: u64, geometry: Geometry) -> io::Result<Anchor> {
    let offset = anchor_block(disk.size()?, bytes).ok_or(ChainError::NoRoomForTable)?;
    let anchor = Anchor::at_end(random_u64()?, offset, geometry);
    let anchor =
        anchor.filter(|it| it.offset >= bytes && it.blocks * BLOCK_BYTES >= bytes).ok_or(ChainError::NoRoomForTable)?;
    // The disk of a former copy has its superblock there.
    let mut block = vec![0; BLOCK];
    match disk.read_alone(offset, &mut block) {
        Err(error) if is_medium_error(&error) => block.fill(0),
        result => result?,
    }
    anchor.encode_into(&mut block);
    disk.write(offset, &block).map(|()| anchor)
}

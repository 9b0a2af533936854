//! The metadata of a pool disk that no cluster knows: reads it for `pool scan`, and prepares it for `volume import`.

use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;

use shimai_checksums::Anchor;
use shimai_metadata::METADATA_BLOCK_BYTES;
use shimai_metadata::layout::{Placement, superblock_offset};
use shimai_metadata::superblock::{DeviceFlags, Superblock, UnverifiedSuperblock};
use shimai_model::generation_id::GenerationId;
use shimai_model::units::SECTOR_BYTES;

use super::{MetadataLocation, OfflineError, with_device};

/// What the superblock of a disk says about its data.
#[derive(Clone, Copy, Debug)]
pub struct FoundMetadata {
    /// The size of the data in bytes; 0 if the disk was never used.
    pub size: u64,
    pub is_consistent: bool,
    pub is_up_to_date: bool,
    pub has_checksums: bool,
}

/// Reads the internal metadata of a disk without locking it. It blocks.
pub fn read_found_metadata(path: &Path) -> Option<FoundMetadata> {
    read_found_metadata_at(path, Placement::Internal)
}

/// Like [`read_found_metadata`], for metadata of any placement on the device `path`.
pub fn read_found_metadata_at(path: &Path, placement: Placement) -> Option<FoundMetadata> {
    let mut file = File::open(path).ok()?;
    let mut block = [0; METADATA_BLOCK_BYTES];
    let bytes = file.seek(SeekFrom::End(0)).ok()?;
    file.read_exact_at(&mut block, superblock_offset(placement, bytes)?).ok()?;
    let (superblock, _) = UnverifiedSuperblock::decode(&block).ok()?.judge(placement, bytes).ok()?;
    Some(FoundMetadata {
        size: superblock.effective_size_sectors * SECTOR_BYTES,
        is_consistent: superblock.flags.contains(DeviceFlags::CONSISTENT),
        is_up_to_date: superblock.flags.contains(DeviceFlags::WAS_UP_TO_DATE),
        has_checksums: Anchor::decode(&block).is_some(),
    })
}

/// Makes a disk UpToDate with `generation`, without peers or an owner. Only its superblock is written, and its checksums stay
/// valid. It blocks.
pub fn reset_for_import(path: &Path, size: u64, generation: u64) -> Result<(), OfflineError> {
    let location = MetadataLocation { path: path.to_owned(), placement: Placement::Internal };
    with_device(&location, false, async |device| {
        let (_, layout) = device.read_superblock().await?;
        let mut superblock = Superblock::fresh(&layout);
        superblock.generations.current = GenerationId(generation);
        superblock.effective_size_sectors = size / SECTOR_BYTES;
        superblock.flags.insert(DeviceFlags::CONSISTENT | DeviceFlags::WAS_UP_TO_DATE);
        device.check_valid(&superblock)?;
        device.forget_owner();
        device.write_superblock(&layout, &superblock).await
    })
}

//! The metadata of catalog volumes: writes that of a new disk, and reads that of a stopped one.

use std::path::Path;

use shimai_metadata::layout::{Format, LayoutError, Placement, Striping};
use shimai_metadata::superblock::{DeviceFlags, Superblock};
use shimai_model::destruction::Proof;
use shimai_model::generation_id::GenerationId;
use shimai_model::units::{BLOCK_BYTES, SECTOR_BYTES};

use super::{MetadataLocation, OfflineError, with_device};

/// The activity log of a new disk: 512 KiB, whatever its size, because the volume may grow. The most slots need 73 blocks.
/// With a power of two, the records stay in ring order when their number wraps.
pub const INITIAL_STRIPING: Striping = Striping { stripes: 1, stripe_blocks: 128 };

/// Writes internal v09 metadata with `slots` bitmap slots behind `size` bytes of data, and returns its offset. It blocks.
///
/// Unlike `create-md`, it overwrites whatever is in the metadata area, such as the metadata and the label that a
/// snapshot brought along. With a `generation`, the disk is UpToDate with that current UUID and an empty bitmap, so two
/// such disks connect without a resync. Without one, the disk is Inconsistent.
pub fn create_initial_md(path: &Path, size: u64, generation: Option<u64>, slots: u32) -> Result<u64, OfflineError> {
    let location = MetadataLocation { path: path.to_owned(), placement: Placement::Internal };
    with_device(&location, false, async |device| {
        let layout = device.layout(Format::V09, slots, INITIAL_STRIPING, BLOCK_BYTES as u32)?;
        let usable_bytes = layout.usable_sectors * SECTOR_BYTES;
        if usable_bytes < size {
            let bytes = device.size();
            let minimum = device.size() + (size - usable_bytes);
            let reason = LayoutError::DeviceTooSmall { placement: Placement::Internal, bytes, minimum };
            return Err(OfflineError::Layout { path: device.path(), reason });
        }
        let mut superblock = Superblock::fresh(&layout);
        if let Some(generation) = generation {
            superblock.generations.current = GenerationId(generation);
            superblock.effective_size_sectors = size / SECTOR_BYTES;
            superblock.flags.insert(DeviceFlags::CONSISTENT);
            superblock.flags.insert(DeviceFlags::WAS_UP_TO_DATE);
        }
        // The area lies behind the data of a disk that is still being built.
        device.write_all(&device.permit(&layout, Proof::Absent)?, &superblock, &[]).await.map(|()| usable_bytes)
    })
}

/// Returns the current UUID of a disk that is not attached, without the Primary flag, and whether the disk is clean:
/// consistent, stopped as a Secondary, and without a bit for another copy. It blocks.
pub fn read_stopped_disk(location: &MetadataLocation) -> Result<(u64, bool), OfflineError> {
    with_device(location, true, async |device| {
        let (superblock, layout) = device.read_superblock().await?;
        let slots = device.read_bitmap(&superblock, &layout).await?;
        // A slot without an owner is not maintained.
        let owned = superblock.peers.iter().filter_map(|peer| slots.get(peer.bitmap_index? as usize));
        let has_marks = owned.flatten().any(|word| *word != 0);
        let has = |flag| superblock.flags.contains(flag);
        let has_crashed = has(DeviceFlags::PRIMARY_IND) || has(DeviceFlags::CRASHED_PRIMARY);
        Ok((superblock.generations.current.masked(), has(DeviceFlags::CONSISTENT) && !has_crashed && !has_marks))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 4 << 20;

    /// Creates a disk that is full of old data.
    fn used_disk(bytes: u64) -> tempfile::TempPath {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        std::fs::write(&path, vec![0xa5; bytes as usize]).unwrap();
        path
    }

    /// Returns the superblock, and whether the bitmap is empty.
    fn read_back(path: &Path) -> (Superblock, bool) {
        let location = MetadataLocation { path: path.to_owned(), placement: Placement::Internal };
        let read = with_device(&location, true, async |device| {
            let (superblock, layout) = device.read_superblock().await?;
            let is_empty = device.read_bitmap(&superblock, &layout).await?.concat().iter().all(|word| *word == 0);
            Ok((superblock, is_empty))
        });
        read.unwrap()
    }

    #[test]
    fn disk_with_a_generation_is_up_to_date_and_keeps_its_data() {
        let disk = used_disk(SIZE + (1 << 20));
        create_initial_md(&disk, SIZE, Some(0x1234_5678), 1).unwrap();
        let (superblock, is_bitmap_empty) = read_back(&disk);
        assert_eq!(superblock.generations.current, GenerationId(0x1234_5678));
        assert_eq!(superblock.effective_size_sectors, SIZE / SECTOR_BYTES);
        assert!(superblock.flags.contains(DeviceFlags::CONSISTENT));
        assert!(superblock.flags.contains(DeviceFlags::WAS_UP_TO_DATE));
        assert!(superblock.is_clean() && is_bitmap_empty);
        assert!(std::fs::read(&disk).unwrap()[..SIZE as usize].iter().all(|byte| *byte == 0xa5));
    }

    #[test]
    fn disk_without_a_generation_is_inconsistent_whatever_metadata_it_had() {
        let disk = used_disk(SIZE + (1 << 20));
        create_initial_md(&disk, SIZE, Some(0x1234_5678), 1).unwrap();
        create_initial_md(&disk, SIZE, None, 1).unwrap();
        let (superblock, _) = read_back(&disk);
        assert!(superblock.generations.current.is_just_created());
        assert!(!superblock.flags.contains(DeviceFlags::CONSISTENT));
    }

    #[test]
    fn stopped_disk_is_clean_only_if_it_is_consistent_and_no_copy_lacks_a_block() {
        let disk = used_disk(SIZE + (1 << 20));
        let location = MetadataLocation { path: disk.to_path_buf(), placement: Placement::Internal };
        create_initial_md(&disk, SIZE, None, 4).unwrap();
        assert!(!read_stopped_disk(&location).unwrap().1);
        create_initial_md(&disk, SIZE, Some(0x1234_5679), 4).unwrap();
        for (owned_slot, is_clean) in [(0, true), (1, false)] {
            let mark_slot_1 = with_device(&location, false, async |device| {
                let (mut superblock, layout) = device.read_superblock().await?;
                let mut slots = device.read_bitmap(&superblock, &layout).await?;
                (slots[1][0], superblock.peers[2].bitmap_index) = (1, Some(owned_slot));
                device.write_all(&device.permit(&layout, Proof::Unwanted)?, &superblock, &slots).await
            });
            mark_slot_1.unwrap();
            assert_eq!(read_stopped_disk(&location).unwrap(), (0x1234_5678, is_clean));
        }
    }

    #[test]
    fn metadata_that_would_overlap_the_data_is_refused() {
        let disk = used_disk(SIZE);
        let error = create_initial_md(&disk, SIZE, None, 1).unwrap_err();
        assert!(error.to_string().contains("is too small for internal metadata"), "{error}");
        assert!(std::fs::read(&disk).unwrap().iter().all(|byte| *byte == 0xa5));
    }
}

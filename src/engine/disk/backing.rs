//! Opens and locks a volume's backing stores. This runs on a helper thread, because it may wait for a lock.
//!
//! Direct I/O works on stores with blocks of up to 4096 bytes (`local::partial_blocks`). A store with larger
//! blocks, or a file that ends within a block, uses the page cache even if `direct` is requested.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use shimai_checksums::starts_with_map;
use shimai_control::refusal::ConfigurationRefusal;
use shimai_io::block_file::{BlockFile, BlockFileError, Claim, Mode, Punted};
use shimai_io::buffer::BufferPool;
use shimai_io::sync_witness::SyncWitness;
use shimai_metadata::METADATA_BLOCK_BYTES;
use shimai_metadata::layout::INDEXED_AREA_BYTES;
use shimai_model::units::SECTOR_BYTES;
use shimai_model::zeroes::is_zero;
use shimai_replica::event::{DeviceFacts, RememberedSizes};
use shimai_replica::refusal::Refusal;
use shimai_replica::store::OpenedStore;

use super::pool_file;
use super::store_watch::{StoreLocation, StoreWatch};
use crate::specification::BackingPaths;

/// The largest request that is sent to a store or advertised to the peer. It is DRBD's own limit.
const IO_BYTES_MAX: u32 = 1 << 20;

/// A volume's stores, open and locked.
#[derive(Debug)]
pub(crate) struct OpenStores {
    pub(crate) data: BlockFile,
    /// The external metadata device, or `None` for internal metadata.
    pub(crate) metadata: Option<BlockFile>,
    /// The `checksum-disk`, if the volume has one.
    pub(crate) checksums: Option<BlockFile>,
    /// The disk sizes at which the metadata was last written.
    pub(crate) recorded_sizes: Option<RememberedSizes>,
    /// The volume's saved checkpoint data, if any.
    pub(crate) checkpoints: Option<Bytes>,
    /// The kinds of data transfer that the event loop performs synchronously. They block the loop, so there are none
    /// unless buffered I/O was requested.
    pub(crate) inline: Punted,
    /// Whether zeroes are written ahead of growing logs (`local::zero_ahead`).
    pub(crate) zeroes_ahead: bool,
    /// What the machine is told about the stores before the attach.
    pub(crate) inspected: Option<Box<OpenedStore>>,
    pub(crate) location: StoreLocation,
    pub(crate) watch: Option<StoreWatch>,
    /// The process that syncs a buffered data store if the daemon dies.
    pub(crate) witness: Option<SyncWitness>,
}

impl OpenStores {
    /// Opens and locks the data and metadata devices. `timeout` is the timeout for each lock.
    pub(crate) fn open(paths: &BackingPaths, direct: bool, timeout: Duration) -> Result<Self, Refusal> {
        use ConfigurationRefusal as C;
        let data = open(&paths.data, direct, Claim::Whole, timeout)
            .map_err(|error| refusal(&error, C::CannotOpenDisk, C::DiskClaimed))?;
        if pool_file::is_preallocated(&paths.data) {
            data.keep_allocated();
        }
        let metadata = match &paths.metadata {
            Some(path) => Some(
                open(path, direct, slot_claim(paths.slot), timeout)
                    .map_err(|error| refusal(&error, C::CannotOpenMetaDisk, C::MetaDiskClaimed))?,
            ),
            None => None,
        };
        let inline = if direct { Punted::None } else { data.punted() };
        let zeroes_ahead = data.journals_first_writes();
        Ok(Self {
            location: StoreLocation::of(&data, metadata.as_ref()),
            data,
            metadata,
            checksums: None,
            recorded_sizes: None,
            checkpoints: None,
            inline,
            zeroes_ahead,
            inspected: None,
            watch: None,
            witness: None,
        })
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = &BlockFile> {
        std::iter::once(&self.data).chain(&self.metadata).chain(&self.checksums)
    }

    pub(crate) fn facts(&self) -> DeviceFacts {
        DeviceFacts {
            data_bytes: self.data.size(),
            metadata_bytes: self.metadata_size(),
            max_io_bytes: IO_BYTES_MAX,
            discard_zeroes: self.data.supports_discard(),
            remembered: self.recorded_sizes,
        }
    }

    /// Returns the size in bytes of the device that holds the metadata, as of when it was opened.
    pub(crate) fn metadata_size(&self) -> u64 {
        self.metadata.as_ref().map_or(self.data.size(), BlockFile::size)
    }

    /// Measures the current sizes in bytes of the data device and the metadata device.
    pub(crate) fn measure_sizes(&self) -> Result<(u64, u64), BlockFileError> {
        let data = self.data.measure_size()?;
        let Some(metadata) = &self.metadata else { return Ok((data, data)) };
        // Direct I/O cannot reach a partial block at the end of a file that has grown.
        Ok((data - data % u64::from(self.data.offset_alignment()), metadata.measure_size()?))
    }
}

/// Opens and locks a `checksum-disk`. No command initializes one, so a disk with other contents is refused here.
pub(crate) fn open_checksum_disk(path: &Path, direct: bool, timeout: Duration) -> Result<BlockFile, Refusal> {
    use ConfigurationRefusal as C;
    let refuse = |error| refusal(&error, C::CannotOpenMetaDisk, C::MetaDiskClaimed);
    let file = open(path, direct, Claim::Whole, timeout).map_err(refuse)?;
    let length = file.size().min(1 << 20) as usize;
    let mut head = BufferPool::new().take(length - length % METADATA_BLOCK_BYTES);
    file.read_at(&mut head, 0).map_err(refuse)?;
    if is_zero(&head) || starts_with_map(&head) {
        file.deny_other_readers();
        return Ok(file);
    }
    let path = path.display();
    let message = format!("the checksum-disk {path} holds other data; if that may be overwritten, zero its first MiB");
    Err(Refusal::configuration(C::CannotOpenMetaDisk, message))
}

/// Returns the part of the metadata device that a volume locks: its slot if the device is shared, otherwise the whole
/// device.
pub(crate) fn slot_claim(slot: Option<u8>) -> Claim {
    match slot {
        Some(slot) => Claim::Part { start: u64::from(slot) * INDEXED_AREA_BYTES, bytes: INDEXED_AREA_BYTES },
        None => Claim::Whole,
    }
}

fn open(path: &Path, direct: bool, claim: Claim, timeout: Duration) -> Result<BlockFile, BlockFileError> {
    let mode = Mode { direct, claim, ..Mode::default() };
    let mut file = BlockFile::open_unused(path, mode, timeout)?;
    let block_bytes = u64::from(file.offset_alignment());
    let has_partial_block = block_bytes > SECTOR_BYTES && !file.size().is_multiple_of(block_bytes);
    if block_bytes > METADATA_BLOCK_BYTES as u64 || has_partial_block {
        drop(file);
        file = BlockFile::open_unused(path, Mode { direct: false, ..mode }, timeout)?;
    }
    file.leave_page_cache()?;
    file.allow_dsync();
    Ok(file)
}

fn refusal(error: &BlockFileError, other: ConfigurationRefusal, claimed: ConfigurationRefusal) -> Refusal {
    let code = if error.is_in_use() { claimed } else { other };
    Refusal::configuration(code, error.to_string())
}

#[cfg(test)]
mod tests {
    use shimai_replica::refusal::Code;

    use super::*;

    fn paths(directory: &tempfile::TempDir) -> BackingPaths {
        let data = directory.path().join("data");
        std::fs::File::create(&data).unwrap().set_len(1 << 20).unwrap();
        BackingPaths { data, metadata: None, slot: None }
    }

    #[test]
    fn open_store_is_locked_and_the_refusal_names_the_process() {
        let directory = tempfile::tempdir().unwrap();
        let paths = paths(&directory);
        let opened = OpenStores::open(&paths, true, Duration::ZERO).unwrap();
        assert_eq!((opened.facts().data_bytes, opened.facts().metadata_bytes), (1 << 20, 1 << 20));
        let refusal = OpenStores::open(&paths, true, Duration::from_millis(10)).unwrap_err();
        assert_eq!(refusal.code, Code::Configuration(ConfigurationRefusal::DiskClaimed));
        assert!(refusal.sentence.contains(&format!("process {}", std::process::id())), "{refusal}");
        drop(opened);
        OpenStores::open(&paths, true, Duration::ZERO).unwrap();
    }

    #[test]
    fn volumes_share_a_metadata_device_and_not_a_slot_of_it() {
        let directories = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let shared = directories[0].path().join("shared");
        std::fs::File::create(&shared).unwrap().set_len(2 * INDEXED_AREA_BYTES).unwrap();
        let paths =
            |volume: usize, slot| BackingPaths { metadata: Some(shared.clone()), slot, ..paths(&directories[volume]) };
        let open = |volume, slot| OpenStores::open(&paths(volume, slot), true, Duration::ZERO);
        let first = open(0, Some(0)).unwrap();
        let second = open(1, Some(1)).unwrap();
        for slot in [Some(0), Some(1), None] {
            let refusal = open(2, slot).unwrap_err();
            assert_eq!(refusal.code, Code::Configuration(ConfigurationRefusal::MetaDiskClaimed), "{refusal}");
        }
        drop(first);
        open(2, Some(0)).unwrap();
        drop(second);
        open(2, None).unwrap();
    }

    #[test]
    fn a_missing_metadata_device_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let paths = BackingPaths { metadata: Some(directory.path().join("absent")), ..paths(&directory) };
        let refusal = OpenStores::open(&paths, true, Duration::ZERO).unwrap_err();
        assert_eq!(refusal.code, Code::Configuration(ConfigurationRefusal::CannotOpenMetaDisk));
        assert!(refusal.sentence.contains("absent"), "{refusal}");
    }
}

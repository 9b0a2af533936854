//! Opens a volume's `checksum-disk`, and allocates the file of `checksum-disk auto`. All functions block.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use shimai_checksums::{Anchor, Geometry};
use shimai_io::block_file::BlockFile;
use shimai_io::files;
use shimai_model::units::BLOCK_BYTES;
use shimai_replica::refusal::Refusal;

use super::backing::open_checksum_disk;

/// The region map takes less than this share of a table.
const TABLE_BYTES_PER_MAP_BYTE: u64 = 1024;

/// The place of a table that is not on the data device.
#[derive(Clone, Debug)]
pub(crate) enum ChecksumFile {
    /// The operator's file or device.
    Named(PathBuf),
    /// A file that the daemon allocates.
    Automatic(PathBuf),
}

impl ChecksumFile {
    /// The file of a minor. It is removed with the other records of that disk.
    pub(crate) fn automatic(state_dir: &Path, minor: u32) -> Self {
        Self::Automatic(state_dir.join(format!("drbd-minor-{minor}.checksums")))
    }

    /// Opens and locks the file for a disk of `data_bytes`.
    ///
    /// Returns `None` if an automatic file cannot be created, so that a full state directory stops no volume. An existing one
    /// must open, because it may be the only record of damaged blocks.
    pub(crate) fn open(&self, data_bytes: u64, direct: bool, timeout: Duration) -> Result<Option<BlockFile>, Refusal> {
        let (Self::Named(path) | Self::Automatic(path)) = self;
        if let Self::Automatic(_) = self {
            let is_new = !files::may_exist(path) || fs::metadata(path).is_ok_and(|it| it.len() == 0);
            if let Err(error) = allocate(path, data_bytes) {
                tracing::warn!("cannot allocate the file for the checksums, {}: {error}", path.display());
                if is_new {
                    // This frees what was allocated.
                    let _ = fs::remove_file(path);
                    return Ok(None);
                }
            }
        }
        open_checksum_disk(path, direct, timeout).map(Some)
    }
}

/// Reserves the space for the present data. The rest of the file is a hole, into which the table of a growing volume extends.
fn allocate(path: &Path, data_bytes: u64) -> io::Result<()> {
    let length = Anchor::largest_own_disk(data_bytes, Geometry::DEFAULT);
    let table = Geometry::DEFAULT.stored_bytes(data_bytes.div_ceil(BLOCK_BYTES));
    let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(path)?;
    if file.metadata()?.len() < length {
        file.set_len(length)?;
    }
    let reserved = length.min(table + length / TABLE_BYTES_PER_MAP_BYTE);
    nix::fcntl::posix_fallocate(&file, 0, reserved.cast_signed())?;
    file.sync_all()?;
    path.parent().map_or(Ok(()), |directory| File::open(directory)?.sync_all())
}

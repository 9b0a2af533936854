//! Open block devices.
//!
//! The kernel gives the number of a failed device to another volume as soon as nothing has it open. So the driver keeps a
//! device open while a program or a container knows it only by its number.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use nix::libc::{EBUSY, O_EXCL};

use super::host::{HostError, on_path};

/// An open block device.
pub(super) struct Device {
    /// The path without symbolic links.
    pub(super) path: PathBuf,
    pub(super) number: u64,
    /// The size in bytes when it was opened.
    pub(super) size: u64,
    /// `None` after it was passed to the thread that closes it.
    file: Option<File>,
}

impl Device {
    pub(super) async fn open(link: &Path) -> Result<Self, HostError> {
        on_path("open the block device", link, |link| {
            let mut file = File::open(link)?;
            // The daemon removes the link before the device. If it is still there, the open device is the volume's.
            let metadata = file.metadata()?;
            let path = link.canonicalize()?;
            if !metadata.file_type().is_block_device() || path.metadata()?.rdev() != metadata.rdev() {
                return Err(io::Error::from(nix::errno::Errno::ENOTBLK));
            }
            Ok(Self { path, number: metadata.rdev(), size: file.seek(SeekFrom::End(0))?, file: Some(file) })
        })
        .await
    }

    /// Whether the device has an exclusive user, such as a mount in any namespace, or one that only open files keep.
    pub(super) async fn is_claimed(&self) -> Result<bool, HostError> {
        on_path("open the block device", &self.path, |path| {
            match File::options().read(true).custom_flags(O_EXCL).open(path) {
                Err(error) if error.raw_os_error() == Some(EBUSY) => Ok(true),
                result => result.map(|_| false),
            }
        })
        .await
    }

    /// Writes the dirty pages, and flushes the volume.
    pub(super) async fn flush(&self) -> Result<(), HostError> {
        on_path("flush", &self.path, |path| File::open(path)?.sync_all()).await
    }

    /// Returns when the device is closed, so that a detach does not find it in use.
    pub(super) async fn close(mut self) {
        let file = self.file.take();
        let _ = tokio::task::spawn_blocking(move || drop(file)).await;
    }
}

impl Drop for Device {
    /// The last close writes the dirty pages, so it can hang.
    fn drop(&mut self) {
        if let Some((file, runtime)) = self.file.take().zip(tokio::runtime::Handle::try_current().ok()) {
            runtime.spawn_blocking(move || drop(file));
        }
    }
}

/// The raw block devices that are published, by target path. A bind mount does not keep a device open.
#[derive(Default)]
pub(crate) struct OpenDevices(Mutex<BTreeMap<PathBuf, Device>>);

impl OpenDevices {
    pub(super) fn keep(&self, target: &Path, device: Device) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(target.into(), device);
    }

    pub(super) async fn close(&self, target: &Path) {
        let device = self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(target);
        if let Some(device) = device {
            device.close().await;
        }
    }
}

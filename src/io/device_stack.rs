//! Finds the block devices under a file or device through sysfs: a partition's disk, a mapped device's components, a
//! loop device's file.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::sys::stat::{major, minor};

/// The limit on layers. It exceeds any real stack, and stops cycles through backing file names.
const LAYERS_MAX: usize = 64;

/// One block device in a stack of devices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layer {
    /// The kernel's name for the device: `sda1`, `dm-3`, `nbd0`.
    pub name: String,
    /// The backing file, if this is a loop device.
    pub file: Option<PathBuf>,
}

/// All block devices that a write to `path` passes through, topmost first. Empty if the path does not exist or its file
/// system has no block device.
#[must_use]
pub fn below(path: &Path) -> Vec<Layer> {
    let mut layers = Vec::new();
    let mut open = Vec::from_iter(sysfs_directory(path));
    while let Some(dir) = open.pop().filter(|_| layers.len() < LAYERS_MAX) {
        let Ok(dir) = fs::canonicalize(dir) else { continue };
        let file = fs::read_to_string(dir.join("loop/backing_file")).ok().map(|name| PathBuf::from(name.trim_end()));
        open.extend(file.as_deref().and_then(sysfs_directory));
        open.extend(fs::read_dir(dir.join("slaves")).into_iter().flatten().flatten().map(|entry| entry.path()));
        open.extend(crate::files::may_exist(&dir.join("partition")).then(|| dir.join("..")));
        layers.push(Layer { name: dir.file_name().unwrap_or_default().to_string_lossy().into_owned(), file });
    }
    layers
}

/// The sysfs directory of the block device that `path` is, or is stored on.
fn sysfs_directory(path: &Path) -> Option<PathBuf> {
    let found = fs::metadata(path).ok()?;
    let device = if found.file_type().is_block_device() { found.rdev() } else { found.dev() };
    Some(format!("/sys/dev/block/{}:{}", major(device), minor(device)).into())
}

//! What lies under a file or a block device, as sysfs tells it: partitions on disks, mapped devices on their parts, loop devices on files.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::sys::stat::{major, minor};

/// More than any real stack has; names of files may lead in a circle.
const LAYERS_MAX: usize = 64;

/// One block device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layer {
    /// As the kernel calls it: `sda1`, `dm-3`, `nbd0`.
    pub name: String,
    /// Of a loop device: its file.
    pub file: Option<PathBuf>,
}

/// All devices that a write to this path passes, the uppermost first. None for what is not there, or on a file system that names no device.
#[must_use]
pub fn below(path: &Path) -> Vec<Layer> {
    let (mut layers, mut open) = (Vec::new(), Vec::from_iter(folder_of(path)));
    while let Some(folder) = open.pop().filter(|_| layers.len() < LAYERS_MAX) {
        let Ok(folder) = fs::canonicalize(folder) else { continue };
        let file = fs::read_to_string(folder.join("loop/backing_file")).ok().map(|name| PathBuf::from(name.trim_end()));
        open.extend(file.as_deref().and_then(folder_of));
        open.extend(fs::read_dir(folder.join("slaves")).into_iter().flatten().flatten().map(|entry| entry.path()));
        open.extend(folder.join("partition").exists().then(|| folder.join("..")));
        layers.push(Layer { name: folder.file_name().unwrap_or_default().to_string_lossy().into_owned(), file });
    }
    layers
}

/// Where sysfs describes the device that this is, or lies on.
fn folder_of(path: &Path) -> Option<PathBuf> {
    let found = fs::metadata(path).ok()?;
    let device = if found.file_type().is_block_device() { found.rdev() } else { found.dev() };
    Some(format!("/sys/dev/block/{}:{}", major(device), minor(device)).into())
}

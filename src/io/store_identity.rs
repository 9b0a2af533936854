//! Identifies a file or block device by something that survives a reboot and a change of its path.
//!
//! A wrong "this is another disk" keeps a volume down, so a store without a stable identifier has none at all.

use std::fs::{self, Metadata};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use nix::sys::stat::{major, minor};

/// File systems with stable inode numbers and local leases: ext2 to ext4, XFS, btrfs, F2FS, ZFS and tmpfs.
const LOCAL_FILE_SYSTEMS: [u32; 6] = [0xEF53, 0x5846_5342, 0x9123_683E, 0xF2F5_2010, 0x2FC1_2FC1, 0x0102_1994];

const KIND_INODE: u8 = 1;

/// The attributes in sysfs that identify a disk, best first, each with its kind. The kinds are stored on disks.
const ATTRIBUTES: [(u8, &str); 5] = [(2, "dm/uuid"), (3, "md/uuid"), (4, "wwid"), (5, "device/wwid"), (6, "serial")];

/// A stable identifier of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreIdentity {
    /// The source of the identifier, never 0. Only identifiers of one kind can be compared.
    pub kind: u8,
    /// The identifier of the backing store, as text.
    pub text: String,
}

impl StoreIdentity {
    /// The identifier of the store at `path`, if it has one. A loop device has that of its file.
    #[must_use]
    pub fn of(path: &Path) -> Option<Self> {
        let status = fs::metadata(path).ok()?;
        if !status.is_file() {
            return Self::of_device(&device_directory(&status)?);
        }
        fs::File::open(path).ok().filter(|file| is_on_local_file_system(file))?;
        // The inode number of a deleted file is given to the next new one.
        let birth_time = status.created().ok()?.duration_since(UNIX_EPOCH).ok()?;
        Some(Self { kind: KIND_INODE, text: format!("{} {}", status.ino(), birth_time.as_nanos()) })
    }

    fn of_device(directory: &Path) -> Option<Self> {
        if let Some(partition) = attribute(directory, "partition") {
            let Self { kind, text } = Self::of_device(directory.parent()?)?;
            return Some(Self { kind, text: format!("{text} {partition}") });
        }
        if let Some(file) = attribute(directory, "loop/backing_file") {
            return Self::of(Path::new(&file));
        }
        ATTRIBUTES.iter().find_map(|&(kind, name)| Some(Self { kind, text: attribute(directory, name)? }))
    }
}

/// Whether the store at `path` is a loop device.
#[must_use]
pub fn is_loop_device(path: &Path) -> bool {
    let directory = fs::metadata(path).ok().and_then(|status| device_directory(&status));
    directory.is_some_and(|directory| crate::files::may_exist(&directory.join("loop")))
}

/// The directory of a block device in sysfs.
pub(crate) fn device_directory(status: &Metadata) -> Option<PathBuf> {
    let device = status.file_type().is_block_device().then(|| status.rdev())?;
    fs::canonicalize(format!("/sys/dev/block/{}:{}", major(device), minor(device))).ok()
}

/// The text of a small file in sysfs or procfs, unless it is empty.
pub(crate) fn attribute(directory: &Path, name: &str) -> Option<String> {
    let text = fs::read_to_string(directory.join(name)).ok()?;
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

pub(crate) fn is_on_local_file_system(file: impl AsFd) -> bool {
    nix::sys::statfs::fstatfs(file)
        .is_ok_and(|status| LOCAL_FILE_SYSTEMS.contains(&(status.filesystem_type().0 as u32)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_is_identified_by_its_best_attribute_and_a_partition_by_its_disk() {
        let disk = tempfile::tempdir().unwrap();
        let identity = |kind, text: &str| Some(StoreIdentity { kind, text: text.to_owned() });
        fs::write(disk.path().join("serial"), "\n").unwrap();
        assert_eq!(StoreIdentity::of_device(disk.path()), None);
        fs::write(disk.path().join("serial"), "S1\n").unwrap();
        assert_eq!(StoreIdentity::of_device(disk.path()), identity(6, "S1"));
        fs::write(disk.path().join("wwid"), "eui.01\n").unwrap();
        let partition = disk.path().join("p2");
        fs::create_dir(&partition).unwrap();
        fs::write(partition.join("partition"), "2\n").unwrap();
        assert_eq!(StoreIdentity::of_device(&partition), identity(4, "eui.01 2"));
    }
}

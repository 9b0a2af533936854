//! Tells the mounts of file systems from those that only build a sandbox.
//!
//! For `ReadWritePaths=` and `StateDirectory=`, systemd binds a directory to itself. That makes it a mount point whether or not
//! its disk is mounted, and only for that service.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use shimai_io::device_stack;
use shimai_io::files::ReadError;
use shimai_io::mount_table::{self, DeviceNumber, MountEntry};

/// The start of the name of the directory behind `PrivateTmp=`.
const PRIVATE_PREFIX: &str = "/systemd-private-";

/// The mount points of this process.
#[derive(Debug, Default)]
pub struct MountTable {
    /// Those that show other files than the directory below them.
    pub(super) real: Vec<PathBuf>,
    /// The directories that are bound to themselves.
    pub self_bound: Vec<PathBuf>,
    /// Those whose files systemd deletes when the service stops.
    pub(super) temporary: Vec<PathBuf>,
    /// The device number of each real one.
    devices: BTreeMap<PathBuf, DeviceNumber>,
    /// What is mounted on each real one.
    sources: BTreeMap<PathBuf, PathBuf>,
}

impl MountTable {
    pub fn read() -> Result<Self, ReadError> {
        Ok(Self::of(&mount_table::read()?))
    }

    /// Whether both are mount points of one file system. This does not access it, because it may hang.
    pub(super) fn is_same_file_system(&self, one: &Path, other: &Path) -> bool {
        self.devices.get(one).is_some_and(|device| self.devices.get(other) == Some(device))
    }

    /// The kernel's names of the block devices through which a write below the mount point passes.
    pub(super) fn devices_below(&self, mount_point: &Path) -> Vec<String> {
        // The files of Btrfs do not have the number of their device.
        let source = self.sources.get(mount_point).map(PathBuf::as_path).filter(|it| it.starts_with("/dev"));
        source.into_iter().chain([mount_point]).flat_map(device_stack::below).map(|layer| layer.name).collect()
    }

    fn of(mounts: &[MountEntry]) -> Self {
        let mut table = Self::default();
        for mount in mounts {
            let directory = mount.directory.clone();
            let parent = mounts.iter().find(|other| other.id == mount.parent && other.id != mount.id);
            let covered =
                parent.and_then(|it| Some((it.device, it.root.join(directory.strip_prefix(&it.directory).ok()?))));
            if covered.is_some_and(|(device, root)| device == mount.device && root == mount.root) {
                table.self_bound.push(directory);
            } else if mount.root.to_string_lossy().contains(PRIVATE_PREFIX) {
                table.temporary.push(directory);
            } else {
                table.devices.insert(directory.clone(), mount.device);
                table.sources.insert(directory.clone(), PathBuf::from(&mount.source));
                table.real.push(directory);
            }
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses the first six fields of each line of `mountinfo`.
    fn parse(text: &str) -> MountTable {
        let lines: String = text.lines().map(|line| format!("{line} - ext4 source rw\n")).collect();
        MountTable::of(&mount_table::parse(lines.as_bytes()))
    }

    #[test]
    fn bind_mount_is_real_only_if_it_shows_another_directory() {
        let lines = [
            "1 1 8:1 /@ / ro",
            r"2 1 8:1 /@/mnt/no\040disk /mnt/no\040disk rw",
            "3 1 0:50 / /mnt/nas ro",
            "4 3 0:50 / /mnt/nas rw",
            "5 4 0:50 /backups /mnt/nas/backups rw",
            "6 1 8:1 /@backups /srv rw",
            "7 1 8:1 /@/var/tmp/systemd-private-1-shimaid.service-a/tmp /var/tmp rw",
            "",
        ];
        let table = parse(&lines.join("\n"));
        assert_eq!(table.real, ["/", "/mnt/nas", "/srv"].map(PathBuf::from));
        assert_eq!(table.self_bound, ["/mnt/no disk", "/mnt/nas", "/mnt/nas/backups"].map(PathBuf::from));
        assert_eq!(table.temporary, [PathBuf::from("/var/tmp")]);
    }

    #[test]
    fn bind_mount_has_the_file_system_of_its_source_and_an_unmounted_directory_has_none() {
        let table = parse("1 1 8:1 / / rw\n2 1 7:0 / /srv/data rw\n3 1 7:0 /b /backups rw");
        for (one, other, expected) in [
            ("/srv/data", "/srv/data", true),
            ("/srv/data", "/backups", true),
            ("/srv/data", "/", false),
            ("/srv/unmounted", "/", false),
        ] {
            assert_eq!(table.is_same_file_system(one.as_ref(), other.as_ref()), expected, "{one} {other}");
        }
    }
}

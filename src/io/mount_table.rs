//! Reads the kernel's mount table, `/proc/PID/mountinfo`. A table that cannot be read is an error, and never an empty one.

use std::fs;
use std::path::{Path, PathBuf};

use crate::files::{self, ReadError};

/// The major and minor number of a device.
pub type DeviceNumber = (u64, u64);

/// One entry of the kernel's mount table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountEntry {
    /// Unique among the mounts of all namespaces.
    pub id: u64,
    /// The id of the mount that has the mount point.
    pub parent: u64,
    /// The device of the file system.
    pub device: DeviceNumber,
    /// The directory of the file system that appears at the mount point.
    pub root: PathBuf,
    /// The mount point.
    pub directory: PathBuf,
    /// The file system type.
    pub kind: String,
    /// What was mounted, such as a device's path.
    pub source: String,
    /// Whether the mount or its file system refuses writes.
    pub is_read_only: bool,
}

/// The mounts of this process, in the order in which they were made.
pub fn read() -> Result<Vec<MountEntry>, ReadError> {
    let path = Path::new("/proc/self/mountinfo");
    Ok(parse(&fs::read(path).map_err(|error| ReadError::new(path, error))?))
}

/// The mounts of the process with this directory in `/proc`. A process that has exited has none.
pub fn read_of(process: &Path) -> Result<Vec<MountEntry>, ReadError> {
    Ok(parse(&files::of_process(files::read_optional(&process.join("mountinfo")))?.unwrap_or_default()))
}

/// Parses the contents of `mountinfo`.
pub fn parse(bytes: &[u8]) -> Vec<MountEntry> {
    String::from_utf8_lossy(bytes).lines().filter_map(parse_line).collect()
}

/// Parses `MAJOR:MINOR`.
pub fn parse_device(text: &str) -> Option<DeviceNumber> {
    let (major, minor) = text.split_once(':')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

/// Parses a line of `mountinfo`: `ID PARENT MAJOR:MINOR ROOT DIRECTORY OPTIONS [TAG...] - KIND SOURCE OPTIONS`.
fn parse_line(line: &str) -> Option<MountEntry> {
    let (mount_fields, file_system) = line.split_once(" - ")?;
    let mut mount_fields = mount_fields.split(' ');
    let id = mount_fields.next()?.parse().ok()?;
    let parent = mount_fields.next()?.parse().ok()?;
    let device = parse_device(mount_fields.next()?)?;
    let root = unescape(mount_fields.next()?).into();
    let directory = unescape(mount_fields.next()?).into();
    let mut file_system = file_system.split(' ');
    let kind = file_system.next()?.to_owned();
    let source = unescape(file_system.next()?);
    // After an error, newer kernels show ext4 as `rw,emergency_ro`.
    let mut options = mount_fields.next()?.split(',').chain(file_system.next()?.split(','));
    let is_read_only = options.any(|option| matches!(option, "ro" | "emergency_ro"));
    Some(MountEntry { id, parent, device, root, directory, kind, source, is_read_only })
}

/// Decodes the mount table's octal escapes, such as `\040` for a space.
pub fn unescape(text: &str) -> String {
    let mut bytes = Vec::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('\\') {
        bytes.extend_from_slice(before.as_bytes());
        match after.get(..3).and_then(|digits| u8::from_str_radix(digits, 8).ok()) {
            Some(byte) => {
                bytes.push(byte);
                rest = &after[3..];
            }
            None => {
                bytes.push(b'\\');
                rest = after;
            }
        }
    }
    bytes.extend_from_slice(rest.as_bytes());
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_are_read_as_the_kernel_writes_them() {
        let line =
            r"36 35 98:0 /mnt1 /mnt/my\040disk\134x rw,noatime master:1 shared:2 - ext3 /dev/root ro,errors=continue";
        let mounted = parse_line(line).unwrap();
        assert_eq!((mounted.device, mounted.is_read_only), ((98, 0), true));
        assert_eq!((mounted.directory.to_str(), mounted.source.as_str()), (Some(r"/mnt/my disk\x"), "/dev/root"));
        assert_eq!(parse_line("36 35 98:0 / /x rw - tmpfs none rw").unwrap().directory, Path::new("/x"));
        assert_eq!(parse_line("36 35 x / /x rw - tmpfs none rw"), None);
        assert!(parse_line("36 35 7:0 / /x rw - ext4 /dev/loop0 rw,emergency_ro").unwrap().is_read_only);
        assert!(parse_line("36 35 7:0 / /x ro - ext4 /dev/loop0 rw").unwrap().is_read_only);
        assert!(!read().unwrap().is_empty());
    }

    #[test]
    fn only_a_process_that_is_gone_has_no_mounts() {
        let process = tempfile::tempdir().unwrap();
        assert_eq!(read_of(process.path()).unwrap(), []);
        fs::create_dir(process.path().join("mountinfo")).unwrap();
        assert!(read_of(process.path()).is_err());
    }
}

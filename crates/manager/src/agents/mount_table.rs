//! Reads the kernel's mount table, `/proc/PID/mountinfo`.

use std::fs;
use std::path::{Path, PathBuf};

/// One entry of the kernel's mount table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MountEntry {
    /// Unique among the mounts of all namespaces.
    pub(super) id: u64,
    /// The major and minor number of its device.
    pub(super) device: (u64, u64),
    pub(super) directory: PathBuf,
    pub(super) source: String,
    /// Whether the mount or its file system refuses writes.
    pub(super) is_read_only: bool,
}

/// The daemon's mounts, in the order in which they were made.
pub(super) fn mounts() -> Vec<MountEntry> {
    mounts_of(Path::new("/proc/self"))
}

/// The mounts of the process with this directory in `/proc`.
pub(super) fn mounts_of(process: &Path) -> Vec<MountEntry> {
    String::from_utf8_lossy(&fs::read(process.join("mountinfo")).unwrap_or_default())
        .lines()
        .filter_map(parse_line)
        .collect()
}

/// Parses a line of `mountinfo`: `ID PARENT MAJOR:MINOR ROOT DIRECTORY OPTIONS [TAG...] - KIND SOURCE OPTIONS`.
fn parse_line(line: &str) -> Option<MountEntry> {
    let (mount_fields, file_system) = line.split_once(" - ")?;
    let mut mount_fields = mount_fields.split(' ');
    let id = mount_fields.next()?.parse().ok()?;
    let (major, minor) = mount_fields.nth(1)?.split_once(':')?;
    let directory = unescape(mount_fields.nth(1)?);
    let mut file_system = file_system.split(' ').skip(1);
    let source = unescape(file_system.next()?);
    // After an error, newer kernels show ext4 as `rw,emergency_ro`.
    let mut options = mount_fields.next()?.split(',').chain(file_system.next()?.split(','));
    let is_read_only = options.any(|option| matches!(option, "ro" | "emergency_ro"));
    let device = (major.parse().ok()?, minor.parse().ok()?);
    Some(MountEntry { id, device, directory: directory.into(), source, is_read_only })
}

/// Decodes the mount table's octal escapes, such as `\040` for a space.
fn unescape(text: &str) -> String {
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
        assert!(!mounts().is_empty());
    }
}

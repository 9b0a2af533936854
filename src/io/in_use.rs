//! Finds other users of a backing file. `O_EXCL` does this for a block device; a regular file has no such flag.
//!
//! A file is in use if a loop device or a swap area is on it, if a program such as QEMU has locked a part of it, or if
//! any process has it open for writing. A loop device is in use if another one maps the same bytes of its file.

use std::fs::{self, File};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::descriptor::checked;
use super::store_identity::{attribute, device_directory, is_on_local_file_system};

/// `F_SETSIG` of fcntl(2).
const F_SETSIG: libc::c_int = 10;

/// Describes another user of the store at `path`. It must be called before the caller opens the store for writing. If
/// the store `is_shared` between volumes, other writers and their locks are expected.
pub fn other_user(path: &Path, is_shared: bool) -> Option<String> {
    let path = fs::canonicalize(path).ok()?;
    let status = fs::metadata(&path).ok()?;
    if !status.is_file() {
        let own = Loop::at(&device_directory(&status)?)?;
        return loop_device_user(&own.file, backing_inode(&own.name), &own.bytes, Some(&own.name));
    }
    loop_device_user(&path, Some(status.ino()), &(0..u64::MAX), None).or_else(|| swap_user(&path)).or_else(|| {
        let file = File::open(&path).ok().filter(|_| !is_shared)?;
        (writers(&file) == Writers::Some || has_locked_range(&file)).then(|| process_using(&path))
    })
}

/// A loop device that is attached to a file.
struct Loop {
    name: String,
    file: PathBuf,
    bytes: Range<u64>,
}

impl Loop {
    /// Reads the device's directory in sysfs.
    fn at(directory: &Path) -> Option<Self> {
        let file = attribute(directory, "loop/backing_file")?.into();
        let number = |name| attribute(directory, name)?.parse::<u64>().ok();
        let start = number("loop/offset")?;
        let end = number("loop/sizelimit").filter(|limit| *limit > 0).map_or(u64::MAX, |it| start.saturating_add(it));
        Some(Self { name: directory.file_name()?.to_str()?.to_owned(), file, bytes: start..end })
    }
}

/// The inode number of the file below a loop device. `None` if the device cannot be opened.
fn backing_inode(name: &str) -> Option<u64> {
    const LOOP_GET_STATUS64: libc::Ioctl = 0x4C05;
    let device = File::open(Path::new("/dev").join(name)).ok()?;
    // `struct loop_info64`, which begins with the file's device and inode numbers.
    let mut info = [0_u64; 29];
    // SAFETY: the kernel writes one `struct loop_info64` of 232 bytes, which is the size of `info`, before the call returns.
    checked(unsafe { libc::ioctl(device.as_raw_fd(), LOOP_GET_STATUS64, info.as_mut_ptr()) }).ok()?;
    Some(info[1])
}

fn loop_device_user(file: &Path, inode: Option<u64>, bytes: &Range<u64>, except: Option<&str>) -> Option<String> {
    let mut loops = fs::read_dir("/sys/block").ok()?.flatten().filter_map(|entry| Loop::at(&entry.path()));
    let overlaps = |other: &Loop| other.bytes.start < bytes.end && bytes.start < other.bytes.end;
    // sysfs lists the loop devices of all containers, and the same path can name another file in each of them.
    let has_inode = |other: &Loop| inode.zip(backing_inode(&other.name)).is_none_or(|(ours, theirs)| ours == theirs);
    let is_on_file = |other: &Loop| is_same(file, &other.file) && has_inode(other);
    let Loop { name, .. } =
        loops.find(|other| Some(other.name.as_str()) != except && overlaps(other) && is_on_file(other))?;
    Some(format!("the loop device /dev/{name} (unmount it, or run losetup --detach /dev/{name})"))
}

/// Whether two paths name one file. Unrelated paths are not looked up, because their file system may hang.
fn is_same(ours: &Path, theirs: &Path) -> bool {
    let Ok(own) = fs::metadata(ours) else { return false };
    let may_be_alias = own.nlink() > 1 || ours.file_name() == theirs.file_name();
    let is_alias = || fs::metadata(theirs).is_ok_and(|other| (other.dev(), other.ino()) == (own.dev(), own.ino()));
    ours == theirs || (may_be_alias && own.dev() == parent_device(theirs).unwrap_or(own.dev()) && is_alias())
}

/// The device of the directory that holds a file. The file itself may be the mount point of a FUSE disk that hangs.
fn parent_device(path: &Path) -> Option<u64> {
    fs::metadata(path.parent()?).ok().map(|status| status.dev())
}

fn swap_user(path: &Path) -> Option<String> {
    let table = fs::read_to_string("/proc/swaps").ok()?;
    let mut areas = table.lines().filter_map(|line| line.split_whitespace().next());
    areas.any(|area| Path::new(&area.replace("\\040", " ")) == path).then(|| "a swap area (run swapoff)".to_owned())
}

/// Whether any process has a file open for writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Writers {
    None,
    Some,
    /// The file is on a network file system, or this process may not take a lease on it.
    Unknown,
}

/// Whether the file is open for writing anywhere, in any namespace: the kernel then refuses a read lease. Network file
/// systems refuse leases for other reasons too.
pub(crate) fn writers(file: &File) -> Writers {
    if !is_on_local_file_system(file) {
        return Writers::Unknown;
    }
    // SAFETY: these commands take a number and touch no memory.
    let control = |command, value: libc::c_int| checked(unsafe { libc::fcntl(file.as_raw_fd(), command, value) });
    // A writer that comes while we hold the lease causes a signal. SIGURG is ignored; the default, SIGIO, is fatal.
    match control(F_SETSIG, libc::SIGURG).and_then(|_| control(libc::F_SETLEASE, libc::F_RDLCK)) {
        Ok(_) => {
            // Closing the file ends the lease too.
            let _ = control(libc::F_SETLEASE, libc::F_UNLCK);
            Writers::None
        }
        Err(error) if error.raw_os_error() == Some(libc::EAGAIN) => Writers::Some,
        Err(_) => Writers::Unknown,
    }
}

fn has_locked_range(file: &File) -> bool {
    let l_type = libc::F_WRLCK as libc::c_short;
    let l_whence = libc::SEEK_SET as libc::c_short;
    let mut lock = libc::flock { l_type, l_whence, l_start: 0, l_len: 0, l_pid: 0 };
    nix::fcntl::fcntl(file, nix::fcntl::FcntlArg::F_OFD_GETLK(&mut lock)).is_ok()
        && lock.l_type != libc::F_UNLCK as libc::c_short
}

/// Finds a file below `directory` that another visible process has open for writing. Returns that process and the file.
///
/// `directory` must be canonical. The files below `excluded` do not count.
#[must_use]
pub fn writer_below(directory: &Path, excluded: &[PathBuf]) -> Option<(String, PathBuf)> {
    let is_inside = |path: &Path| path.starts_with(directory) && !excluded.iter().any(|it| path.starts_with(it));
    // The permissions of a link in `fd` are the access mode of its descriptor.
    let is_written = |link: &Path| fs::symlink_metadata(link).is_ok_and(|it| it.mode() & libc::S_IWUSR != 0);
    // In another mount namespace, the same path can name another file.
    find_descriptor(|link, target| {
        is_inside(target)
            && is_written(link)
            && fs::metadata(link)
                .is_ok_and(|open| open.is_file() && fs::metadata(target).is_ok_and(|it| it.ino() == open.ino()))
    })
}

/// Names another process that has the file open, if one is visible.
fn process_using(path: &Path) -> String {
    find_descriptor(|_, target| target == path).map_or_else(|| "another program".to_owned(), |(process, _)| process)
}

/// The first other process with a descriptor whose link in /proc and whose target `matches` accepts, and that target.
fn find_descriptor(matches: impl Fn(&Path, &Path) -> bool) -> Option<(String, PathBuf)> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let processes = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    processes.filter(|process| *process != std::process::id()).find_map(|process| {
        let mut links = fs::read_dir(format!("/proc/{process}/fd")).ok()?.flatten().map(|entry| entry.path());
        let target = links.find_map(|link| fs::read_link(&link).ok().filter(|target| matches(&link, target)))?;
        let name = attribute(Path::new(&format!("/proc/{process}")), "comm").unwrap_or_default();
        Some((format!("process {process} ({name})"), target))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_locked_range_is_a_user_unless_the_store_is_shared() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("disk");
        fs::write(&path, [0; 512]).unwrap();
        let reader = File::open(&path).unwrap();
        assert!(!has_locked_range(&File::open(&path).unwrap()), "a reader does not lock the file");
        let l_type = libc::F_RDLCK as libc::c_short;
        let l_whence = libc::SEEK_SET as libc::c_short;
        let lock = libc::flock { l_type, l_whence, l_start: 201, l_len: 1, l_pid: 0 };
        nix::fcntl::fcntl(&reader, nix::fcntl::FcntlArg::F_OFD_SETLK(&lock)).unwrap();
        assert!(other_user(&path, false).is_some());
        assert_eq!(other_user(&path, true), None);
    }

    #[test]
    fn a_hard_link_is_the_same_file_and_a_copy_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let [file, link, copy] = ["file", "link", "copy"].map(|name| directory.path().join(name));
        fs::write(&file, [0; 512]).unwrap();
        fs::hard_link(&file, &link).unwrap();
        fs::copy(&file, &copy).unwrap();
        assert!(is_same(&file, &link) && !is_same(&file, &copy));
    }
}

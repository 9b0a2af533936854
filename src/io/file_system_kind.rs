//! The properties of a file system that decide whether a preallocated file keeps its space and its data.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::sys::stat::{fstat, major, minor};
use nix::sys::statfs::fstatfs;

/// `FS_NOCOW_FL` of `linux/fs.h`, which `chattr` calls `C`.
const FLAG_NO_COPY_ON_WRITE: libc::c_int = 0x0080_0000;
/// `FS_COMPR_FL` and `FS_NOCOMP_FL`. Btrfs refuses the flag above while a file has either.
const COMPRESSION_FLAGS: libc::c_int = 0x4 | 0x400;

const BTRFS: u32 = 0x9123_683E;
const EXT4: u32 = 0xEF53;
const XFS: u32 = 0x5846_5342;
/// tmpfs and ramfs.
const IN_MEMORY: [u32; 2] = [0x0102_1994, 0x8584_58F6];

mod calls {
    nix::ioctl_read_bad!(get_flags, libc::FS_IOC_GETFLAGS, libc::c_int);
    nix::ioctl_write_ptr_bad!(set_flags, libc::FS_IOC_SETFLAGS, libc::c_int);
    // `BTRFS_IOC_FS_INFO`. The UUID is in the third and fourth word.
    nix::ioctl_read!(btrfs_info, 0x94, 31, [u64; 128]);
}

/// Identifies a mounted file system, whose files all take their space from one supply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileSystemId([u64; 2]);

impl FileSystemId {
    /// The file system of a directory, if that exists. On Btrfs it is the UUID, because `st_dev` differs between subvolumes.
    #[must_use]
    pub fn of(directory: &Path) -> Option<Self> {
        let device = std::fs::metadata(directory).ok().filter(|found| found.is_dir())?.dev();
        let uuid = File::open(directory).ok().filter(|file| is_btrfs(file)).and_then(|file| {
            let mut info = [0; 128];
            // SAFETY: the kernel reads and writes the 1024 bytes of `info` during the call.
            unsafe { calls::btrfs_info(file.as_raw_fd(), &raw mut info) }.ok()?;
            Some([info[2], info[3]])
        });
        Some(Self(uuid.unwrap_or([0, device])))
    }
}

fn magic(file: impl AsFd) -> Option<u32> {
    fstatfs(file).ok().map(|found| found.filesystem_type().0 as u32)
}

/// Whether a file or directory is on Btrfs.
#[must_use]
pub fn is_btrfs(file: impl AsFd) -> bool {
    magic(file) == Some(BTRFS)
}

/// Whether a file's file system is known to honour `RWF_DSYNC`. FUSE silently ignores it in an asynchronous direct write.
pub(crate) fn honours_dsync(file: impl AsFd) -> bool {
    matches!(magic(file), Some(EXT4 | XFS))
}

/// Whether a file is on XFS, or on ext4 with an internal journal.
pub(crate) fn journals_extents(file: impl AsFd) -> bool {
    let journal = || {
        let device = fstat(&file).ok()?.st_dev;
        let link = std::fs::read_link(format!("/sys/dev/block/{}:{}", major(device), minor(device))).ok()?;
        // An internal journal is inode 8.
        std::fs::metadata(format!("/proc/fs/jbd2/{}-8", link.file_name()?.display())).ok()
    };
    magic(&file).is_some_and(|magic| magic == XFS || magic == EXT4 && journal().is_some())
}

/// Whether a file or directory is lost at a reboot.
#[must_use]
pub fn is_in_memory(file: impl AsFd) -> bool {
    magic(file).is_some_and(|magic| IN_MEMORY.contains(&magic))
}

/// Whether a file is on Btrfs, and every overwrite of it takes new space.
#[must_use]
pub fn is_copy_on_write(file: impl AsFd) -> bool {
    is_btrfs(&file) && !flags(&file).is_ok_and(|flags| flags & FLAG_NO_COPY_ON_WRITE != 0)
}

/// Chooses whether Btrfs overwrites an empty file by copy-on-write or in place. Does nothing on other file systems.
///
/// # Errors
/// The file's attributes cannot be changed.
pub fn set_copy_on_write(file: &File, is_wanted: bool) -> io::Result<()> {
    if !is_btrfs(file) || is_copy_on_write(file) == is_wanted {
        return Ok(());
    }
    let plain = flags(file)? & !(COMPRESSION_FLAGS | FLAG_NO_COPY_ON_WRITE);
    for flags in std::iter::once(plain).chain((!is_wanted).then_some(plain | FLAG_NO_COPY_ON_WRITE)) {
        set_flags(file, flags)?;
    }
    Ok(())
}

pub(crate) fn set_flags(file: &File, flags: libc::c_int) -> io::Result<()> {
    // SAFETY: the kernel reads one int during the call.
    unsafe { calls::set_flags(file.as_raw_fd(), &raw const flags) }?;
    Ok(())
}

/// The attributes that `lsattr` shows, of a regular file or a directory.
pub(crate) fn flags(file: impl AsFd) -> io::Result<libc::c_int> {
    let mut flags = 0;
    // SAFETY: the file is on Btrfs or a directory, so no driver gets the request, and the kernel writes one int during the call.
    unsafe { calls::get_flags(file.as_fd().as_raw_fd(), &raw mut flags) }?;
    Ok(flags)
}

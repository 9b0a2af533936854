//! System calls on mounted file systems. All but [`cached_status`] can block for as long as the file system does.

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::ptr::null;

use super::descriptor::checked;

/// Where a file is, and which device it stands for. Devices are pairs of major and minor number.
#[derive(Clone, Copy, Debug)]
pub struct FileStatus {
    /// The device of the file's file system.
    pub device: (u64, u64),
    /// The id of the file's mount. `None` before Linux 5.8.
    pub mount_id: Option<u64>,
    /// The device that the file gives access to, if it is a block device node.
    pub block_device: Option<(u64, u64)>,
    /// Whether the file has the flag `i` or `a` of `chattr`.
    pub is_immutable_or_append_only: bool,
}

/// Returns what the kernel has cached about a file. It does not ask the server of an NFS or FUSE file system.
///
/// # Errors
/// The file does not exist, or its file system has shut down.
pub fn cached_status(path: &Path) -> io::Result<FileStatus> {
    let path = c_string(path)?;
    let flags = libc::AT_STATX_DONT_SYNC | libc::AT_NO_AUTOMOUNT;
    let mask = libc::STATX_TYPE | libc::STATX_MNT_ID;
    // SAFETY: all zeroes is a valid `statx`.
    let mut status: libc::statx = unsafe { std::mem::zeroed() };
    // SAFETY: the kernel reads the terminated string and writes one `statx`. Both live until the call returns.
    checked(unsafe { libc::statx(libc::AT_FDCWD, path.as_ptr(), flags, mask, &raw mut status) })?;
    let is_block_device = u32::from(status.stx_mode) & libc::S_IFMT == libc::S_IFBLK;
    Ok(FileStatus {
        device: (status.stx_dev_major.into(), status.stx_dev_minor.into()),
        mount_id: (status.stx_mask & libc::STATX_MNT_ID != 0).then_some(status.stx_mnt_id),
        block_device: is_block_device.then(|| (status.stx_rdev_major.into(), status.stx_rdev_minor.into())),
        is_immutable_or_append_only: status.stx_attributes
            & (libc::STATX_ATTR_IMMUTABLE | libc::STATX_ATTR_APPEND) as u64
            != 0,
    })
}

mod calls {
    nix::ioctl_readwrite!(freeze, b'X', 119, libc::c_int);
    nix::ioctl_readwrite!(thaw, b'X', 120, libc::c_int);
}

/// Makes the file system of `file` consistent on its device, and blocks its writers until [`thaw`].
///
/// # Errors
/// The file system is frozen already, cannot be frozen, or cannot write.
pub fn freeze(file: &File) -> io::Result<()> {
    // SAFETY: the argument points to an integer that lives until the call returns.
    unsafe { calls::freeze(file.as_raw_fd(), &mut 0) }?;
    Ok(())
}

/// Ends a [`freeze`].
///
/// # Errors
/// The file system is not frozen.
pub fn thaw(file: &File) -> io::Result<()> {
    // SAFETY: the argument points to an integer that lives until the call returns.
    unsafe { calls::thaw(file.as_raw_fd(), &mut 0) }?;
    Ok(())
}

/// Removes the topmost mount at `path`, neither lazily nor by force.
///
/// # Errors
/// The mount is in use, or `path` is not a mount point.
pub fn unmount(path: &Path) -> io::Result<()> {
    let path = c_string(path)?;
    // SAFETY: the kernel reads the terminated string, which lives until the call returns.
    checked(unsafe { libc::umount2(path.as_ptr(), libc::UMOUNT_NOFOLLOW) }).map(drop)
}

/// Removes the topmost mount at `path` from the mount table. Its file system ends when its last file is closed.
///
/// # Errors
/// `path` is not a mount point.
pub fn unmount_lazily(path: &Path) -> io::Result<()> {
    let path = c_string(path)?;
    // SAFETY: the kernel reads the terminated string, which lives until the call returns.
    checked(unsafe { libc::umount2(path.as_ptr(), libc::UMOUNT_NOFOLLOW | libc::MNT_DETACH) }).map(drop)
}

/// Makes a file or directory read-only, by a bind mount on itself.
///
/// # Errors
/// The path does not exist, or permission is denied.
pub fn bind_read_only(path: &Path) -> io::Result<()> {
    let path = c_string(path)?;
    let restrictions = libc::MS_RDONLY | libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC;
    for flags in [libc::MS_BIND, libc::MS_BIND | libc::MS_REMOUNT | restrictions] {
        // SAFETY: the string is terminated and lives until the call returns. A bind mount ignores the null pointers.
        checked(unsafe { libc::mount(path.as_ptr(), path.as_ptr(), null(), flags, null()) })?;
    }
    Ok(())
}

fn c_string(path: &Path) -> io::Result<CString> {
    Ok(CString::new(path.as_os_str().as_bytes())?)
}

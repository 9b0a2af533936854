//! Makes the directory below a mount refuse new files, so that a program cannot write to a node's own disk in place of a volume.
//!
//! The immutable attribute also binds root, lasts through a reboot, and admits a mount. A read-only mount in its place would make
//! `mountpoint` succeed on a node without the volume.
//!
//! Invariant: the root of a mounted file system never gets or loses the attribute, even if it is mounted during the call.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use nix::fcntl::AtFlags;
use nix::sys::stat::{fstat, fstatat};

use crate::file_system_kind::{flags, set_flags};

/// `FS_IMMUTABLE_FL` of `linux/fs.h`, which `chattr` calls `i`.
const FLAG_IMMUTABLE: libc::c_int = 0x10;

/// What has become of a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It has the wanted state.
    Done,
    /// A file system is mounted on it, so it is unchanged.
    Covered,
}

/// Makes an existing directory immutable.
///
/// # Errors
/// The directory cannot be opened, its file system has no such attribute, or the process lacks `CAP_LINUX_IMMUTABLE`.
pub fn protect(directory: &Path) -> io::Result<Outcome> {
    change_flags(directory, |flags| flags | FLAG_IMMUTABLE)
}

/// Undoes [`protect`]. A directory that does not exist needs nothing.
///
/// # Errors
/// As for [`protect`].
pub fn release(directory: &Path) -> io::Result<Outcome> {
    match change_flags(directory, |flags| flags & !FLAG_IMMUTABLE) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Outcome::Done),
        result => result,
    }
}

fn change_flags(directory: &Path, change: impl FnOnce(libc::c_int) -> libc::c_int) -> io::Result<Outcome> {
    // The descriptor stays on this directory when a mount covers it later.
    let opened = OpenOptions::new().read(true).custom_flags(libc::O_DIRECTORY).open(directory)?;
    if fstat(&opened)?.st_dev != fstatat(&opened, "..", AtFlags::empty())?.st_dev {
        return Ok(Outcome::Covered);
    }
    let old = flags(&opened)?;
    let new = change(old);
    if new != old {
        set_flags(&opened, new)?;
    }
    Ok(Outcome::Done)
}

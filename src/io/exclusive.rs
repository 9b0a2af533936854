//! A process-wide `O_EXCL` claim on a block device that several volumes share. The claim excludes mount, mkfs, LVM, md
//! and device-mapper, but can be held only once, so the volumes share it.
//!
//! Another shimai process may already hold the claim. Only shimai processes also `flock` the device, so a device that
//! is claimed but not locked is in use by another program.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::descriptor::checked;

/// Holds the `O_EXCL` claim until the last clone is dropped.
#[derive(Clone, Debug)]
pub(super) struct Exclusive(#[expect(dead_code, reason = "only held, to keep the lock")] Arc<std::fs::File>);

/// The claims of this process, by the number of the device.
static CLAIMS: Mutex<BTreeMap<u64, Weak<std::fs::File>>> = Mutex::new(BTreeMap::new());

/// Takes or shares this process's claim on a block device. `None` if `path` is not a block device, or another shimai
/// process holds the claim.
///
/// # Errors
/// The device cannot be opened; `EBUSY` if another program uses it.
pub(super) fn share(path: &Path) -> io::Result<Option<Exclusive>> {
    let status = std::fs::metadata(path)?;
    if !status.file_type().is_block_device() {
        return Ok(None);
    }
    let mut claims = CLAIMS.lock();
    claims.retain(|_, claim| claim.strong_count() > 0);
    if let Some(claim) = claims.get(&status.rdev()).and_then(Weak::upgrade) {
        return Ok(Some(Exclusive(claim)));
    }
    let open = |flags| std::fs::OpenOptions::new().read(true).custom_flags(flags).open(path);
    match open(libc::O_EXCL) {
        Ok(file) => {
            let claim = Arc::new(file);
            claims.insert(status.rdev(), Arc::downgrade(&claim));
            Ok(Some(Exclusive(claim)))
        }
        Err(error) if error.raw_os_error() == Some(libc::EBUSY) && is_locked(&open(0)?) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Whether another descriptor holds a `flock` on the file.
fn is_locked(file: &std::fs::File) -> bool {
    // SAFETY: no pointers. The lock, if it is free, goes with the descriptor.
    checked(unsafe { libc::flock(file.as_raw_fd(), libc::LOCK_EX | libc::LOCK_NB) }).is_err()
}

//! File operations in a member's directory, which holds its identity and its log.
//!
//! Only the owner can read the directory, one daemon at a time uses it, and its files are replaced atomically.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use super::vm_generation;
use serde::{Deserialize, Serialize};
use shimai_io::lock_file::Lock;

/// The evidence against a store whose virtual machine has another generation ID.
pub(super) const REVERTED: &str = "the hypervisor has reverted or cloned this virtual machine";

/// Identifies one file on one machine, so that a copy can be recognized. The creation time stands in for the file system,
/// whose device number can change at the next boot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileIdentity {
    machine: String,
    inode: u64,
    #[serde(rename = "born")]
    birth_time: Option<(u64, u32)>,
    /// Only this differs after a virtual machine was reverted with its whole disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) vm_generation: Option<String>,
}

impl FileIdentity {
    pub(super) fn of(file: &File) -> io::Result<Self> {
        let metadata = file.metadata()?;
        let birth_time = metadata.created().ok().and_then(|birth_time| birth_time.duration_since(UNIX_EPOCH).ok());
        Ok(Self {
            machine: machine_id()?,
            inode: metadata.ino(),
            birth_time: birth_time.map(|birth_time| (birth_time.as_secs(), birth_time.subsec_nanos())),
            vm_generation: vm_generation::current()?,
        })
    }

    /// Whether the machine has been given another ID since.
    pub(super) fn has_machine_changed(&self) -> bool {
        let current = machine_id().unwrap_or_default();
        !current.is_empty() && current != self.machine
    }

    /// Explains why `found` is not the file that this binding was made for.
    pub(super) fn difference(&self, found: &Self) -> Option<String> {
        if self.machine != found.machine {
            return Some(format!(
                "it was written on the machine {}, but this machine is {}",
                self.machine, found.machine
            ));
        }
        if self.vm_generation.as_ref().zip(found.vm_generation.as_ref()).is_some_and(|(old, new)| old != new) {
            return Some(REVERTED.to_owned());
        }
        let is_another =
            self.inode != found.inode || self.birth_time.zip(found.birth_time).is_some_and(|(old, new)| old != new);
        is_another.then(|| "it is a copy of the original file".to_owned())
    }
}

/// Whether a file is read although its [`FileIdentity`] differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Copies {
    Refused,
    Accepted,
}

/// Empty in many containers. The inode and the creation time still identify a file there.
fn machine_id() -> io::Result<String> {
    match shimai_io::files::read_optional_text(Path::new("/etc/machine-id")) {
        // A user who may not read the file has always stored an empty ID.
        Err(error) if error.source.kind() == io::ErrorKind::PermissionDenied => Ok(String::new()),
        text => Ok(text?.unwrap_or_default().trim().to_owned()),
    }
}

/// The inode, size and modification time of a file. It changes when another process removes, replaces or writes the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileStamp(u64, u64, i64, i64);

impl FileStamp {
    /// `None` if the file is missing or cannot be examined.
    pub(super) fn of(path: &Path) -> Option<Self> {
        let found = fs::metadata(path).ok()?;
        Some(Self(found.ino(), found.len(), found.mtime(), found.mtime_nsec()))
    }
}

/// An exclusive lock on a directory, held until it is dropped or the process exits.
#[derive(Debug)]
pub(crate) struct DirectoryLock(#[expect(dead_code, reason = "only held, to keep the lock")] Lock);

/// Creates the directory with mode 0700, if it does not exist.
///
/// # Errors
/// Any I/O error.
pub(crate) fn create(dir: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

/// Locks the directory exclusively, without waiting.
///
/// # Errors
/// [`io::ErrorKind::WouldBlock`]: another daemon uses it.
pub(crate) fn lock(dir: &Path) -> io::Result<DirectoryLock> {
    Ok(DirectoryLock(Lock::on_directory(dir, Duration::ZERO)?))
}

/// Creates a temporary file that [`commit_temporary`] later renames to `path`.
///
/// # Errors
/// Any I/O error.
pub(crate) fn create_temporary(path: &Path) -> io::Result<File> {
    let new = temporary_path(path);
    match fs::remove_file(&new) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(new)
}

/// Syncs the file from [`create_temporary`], and durably renames it to `path`.
///
/// # Errors
/// Any I/O error. `path` is then either the old file or the new one.
pub(crate) fn commit_temporary(file: &File, path: &Path) -> io::Result<()> {
    file.sync_all()?;
    fs::rename(temporary_path(path), path)?;
    sync_parent(path)
}

/// Replaces the file at `path` with `bytes`, atomically and durably.
///
/// # Errors
/// Any I/O error.
pub(crate) fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = create_temporary(path)?;
    file.write_all(bytes).and_then(|()| commit_temporary(&file, path)).inspect_err(|_| remove_temporary(path))
}

/// Removes the file that [`create_temporary`] created, so that a failed attempt does not keep a disk full.
pub(super) fn remove_temporary(path: &Path) {
    let _ = fs::remove_file(temporary_path(path));
}

/// Removes a file durably. A missing file is not an error.
///
/// # Errors
/// Any other I/O error.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Ok(()) => sync_parent(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.parent().unwrap_or(Path::new(".")))?.sync_all()
}

fn temporary_path(path: &Path) -> std::path::PathBuf {
    path.with_extension("new")
}

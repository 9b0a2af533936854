//! The folder of a member: who it is, and what it has agreed to.
//!
//! Nobody else may read it, one daemon at a time uses it, and a file in it is replaced whole or not at all.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use nix::fcntl::{Flock, FlockArg};

/// The right to use a folder, until it is dropped or its process ends.
#[derive(Debug)]
pub(crate) struct FolderLock(#[expect(dead_code, reason = "to hold it is all")] Flock<File>);

/// Makes the folder, if it is not there.
///
/// # Errors
/// The file system's.
pub(crate) fn create(folder: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)
}

/// Claims the folder.
///
/// # Errors
/// [`io::ErrorKind::WouldBlock`]: another daemon uses it.
pub(crate) fn lock(folder: &Path) -> io::Result<FolderLock> {
    let lock = Flock::lock(File::open(folder)?, FlockArg::LockExclusiveNonblock);
    lock.map(FolderLock).map_err(|(_, error)| error.into())
}

/// Begins a file that will take the place of `path` once [`put_in_place`] says so.
///
/// # Errors
/// The file system's.
pub(crate) fn begin(path: &Path) -> io::Result<File> {
    let new = beside(path);
    match fs::remove_file(&new) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(new)
}

/// Makes what was written since [`begin`] durable, and gives it its name.
///
/// # Errors
/// The file system's; then the old file is still there, or the new one.
pub(crate) fn put_in_place(file: &File, path: &Path) -> io::Result<()> {
    file.sync_all()?;
    fs::rename(beside(path), path)?;
    sync_folder_of(path)
}

/// Puts a file with these bytes in the place of whatever has that name.
///
/// # Errors
/// The file system's.
pub(crate) fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = begin(path)?;
    file.write_all(bytes)?;
    put_in_place(&file, path)
}

/// Removes a file for good. That there is none is no error.
///
/// # Errors
/// The file system's.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Ok(()) => sync_folder_of(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

fn sync_folder_of(path: &Path) -> io::Result<()> {
    File::open(path.parent().unwrap_or(Path::new(".")))?.sync_all()
}

fn beside(path: &Path) -> std::path::PathBuf {
    path.with_extension("new")
}

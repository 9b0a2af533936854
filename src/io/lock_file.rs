//! File locks that no other local user can take. All locks go through this module, except those on backing stores (`block_file`).
//!
//! `flock` needs only read access, so every user who can open a file or a directory can hold its lock forever.
//!
//! Invariants: a lock is held on a file or directory that only its owner can open. Every wait has a limit, and its error names
//! the holder.
//!
//! Releases up to 0.4.0 left lock files with mode 0644. `chmod` would not close the descriptors that other users have, so such a
//! file is replaced. It stays while any process has it open for writing, as those releases do and other users cannot.

#![expect(clippy::disallowed_methods, reason = "the one module that locks files")]

use std::fs::{self, DirBuilder, File, Metadata, Permissions, TryLockError};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::stat::{fstat, major, minor};

use super::block_file::LockHolder;
use super::store_identity::is_on_local_file_system;
use super::{clock, in_use, lock_table};

/// The mode bits of the group and of other users.
const NOT_OWNER: u32 = 0o077;

/// The pause between two attempts doubles from the first value to the second. A blocking `flock` has no timeout.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(1);
const RETRY_DELAY_MAX: Duration = Duration::from_millis(20);

/// Why a lock was not taken.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another process still held the lock at the timeout.
    #[error("{path} is locked by {}", describe(holder.as_ref()), path = path.display())]
    Held {
        /// The file or directory.
        path: PathBuf,
        /// `None` if the process is in another PID namespace or on another machine.
        holder: Option<LockHolder>,
    },
    /// A system call failed.
    #[error("cannot lock {path}: {error}", path = path.display())]
    System {
        /// The file or directory.
        path: PathBuf,
        /// The OS error.
        error: io::Error,
    },
}

fn describe(holder: Option<&LockHolder>) -> String {
    holder.map_or_else(|| "another process".to_owned(), LockHolder::to_string)
}

impl From<LockError> for io::Error {
    fn from(error: LockError) -> Self {
        match error {
            LockError::Held { .. } => Self::new(io::ErrorKind::WouldBlock, error),
            LockError::System { error, .. } => error,
        }
    }
}

/// An exclusive lock, held until it is dropped or the process exits.
#[derive(Debug)]
pub struct Lock {
    file: Locked,
    /// The file of an earlier release that `file` has replaced. A process of that release may be waiting for its lock.
    _replaced: Option<Locked>,
}

impl Lock {
    /// Locks the file at `path`, which is created with mode 0600 if it is missing.
    ///
    /// # Errors
    /// The file cannot be opened, or is still locked after `timeout`.
    pub fn on_file(path: &Path, timeout: Duration) -> Result<Self, LockError> {
        retry(path, timeout, || Self::try_file(path))
    }

    /// Locks an existing directory, and takes all access to it from other users. A user who has opened it before can still take
    /// the lock, so create it with mode 0700.
    ///
    /// # Errors
    /// The directory cannot be opened, or is still locked after `timeout`.
    pub fn on_directory(path: &Path, timeout: Duration) -> Result<Self, LockError> {
        retry(path, timeout, || {
            let directory = File::open(path)?;
            restrict_to_owner(&directory);
            Ok(Locked::try_new(directory)?.map(|file| Self { file, _replaced: None }))
        })
    }

    /// The locked file, which is open for reading and writing.
    #[must_use]
    pub const fn file(&self) -> &File {
        &self.file.0
    }

    fn try_file(path: &Path) -> io::Result<Option<Self>> {
        let file = open(path)?;
        let status = file.metadata()?;
        // On a network file system the mode may be fixed by the mount, and the writers of other machines cannot be detected.
        let must_be_replaced = status.mode() & NOT_OWNER != 0 && is_on_local_file_system(&file);
        let locked = Locked::try_new(file)?.filter(|_| is_at(path, &status));
        if must_be_replaced {
            let is_free = locked.is_some() || in_use::writers(&File::open(path)?) == in_use::Writers::None;
            let new = if is_free { replace(path, &status)? } else { None };
            return Ok(new.map(|file| Self { file, _replaced: locked }));
        }
        Ok(locked.inspect(|file| restrict_to_owner(&file.0)).map(|file| Self { file, _replaced: None }))
    }
}

/// Creates a directory that only one user can enter, or restricts an existing one. Root gives it to `owner`.
///
/// # Errors
/// The directory cannot be created, or is a symbolic link.
pub fn create_private_directory(path: &Path, owner: u32) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    let directory = File::options().read(true).custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW).open(path)?;
    give_to(&directory, owner);
    restrict_to_owner(&directory);
    Ok(())
}

/// Whether any process holds an exclusive lock on the file.
#[must_use]
pub fn is_locked(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Finds the holder of a `flock` on the file in `/proc/locks`.
pub(crate) fn holder_of(file: impl AsFd) -> Option<LockHolder> {
    let status = fstat(file).ok()?;
    let file = format!("{:02x}:{:02x}:{}", major(status.st_dev), minor(status.st_dev), status.st_ino);
    let process = lock_table::find(|line| parse_holder(line, &file))?;
    let name = fs::read_to_string(format!("/proc/{process}/comm")).ok().map(|name| name.trim().to_owned());
    Some(LockHolder { process, name })
}

/// Extracts the process id from a line `1: FLOCK ADVISORY WRITE process major:minor:inode start end`. A waiter's line
/// contains an arrow and does not match.
fn parse_holder(line: &str, file: &str) -> Option<i32> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    match fields.as_slice() {
        [_, "FLOCK", _, _, process, locked, ..] if *locked == file => process.parse().ok().filter(|id| *id > 0),
        _ => None,
    }
}

/// A file on which this process holds an exclusive `flock`.
#[derive(Debug)]
struct Locked(File);

impl Locked {
    fn try_new(file: File) -> io::Result<Option<Self>> {
        match file.try_lock() {
            Ok(()) => Ok(Some(Self(file))),
            Err(TryLockError::WouldBlock) => Ok(None),
            // SMB reports a lock of another client as EACCES.
            Err(TryLockError::Error(error)) if error.raw_os_error() == Some(libc::EACCES) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

impl Drop for Locked {
    fn drop(&mut self) {
        // Closing is not enough: a child process has a copy of the descriptor until its `exec`.
        let _ = self.0.unlock();
    }
}

fn retry(path: &Path, timeout: Duration, attempt: impl Fn() -> io::Result<Option<Lock>>) -> Result<Lock, LockError> {
    let deadline = clock::now() + timeout;
    let mut delay = RETRY_DELAY_MIN;
    loop {
        match attempt() {
            Ok(Some(lock)) => return Ok(lock),
            Ok(None) if clock::now() < deadline => clock::pause(delay),
            Ok(None) => {
                return Err(LockError::Held { path: path.into(), holder: File::open(path).ok().and_then(holder_of) });
            }
            Err(error) => return Err(LockError::System { path: path.into(), error }),
        }
        delay = RETRY_DELAY_MAX.min(delay * 2);
    }
}

fn open(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false).mode(0o600).custom_flags(libc::O_NOFOLLOW).open(path)
}

/// Whether `path` still names this file. The lock of a replaced file excludes no process that comes later.
fn is_at(path: &Path, file: &Metadata) -> bool {
    fs::symlink_metadata(path).is_ok_and(|found| (found.dev(), found.ino()) == (file.dev(), file.ino()))
}

/// Puts a locked file with mode 0600 in place of `old`. `None` if another process is doing so, or has done so.
fn replace(path: &Path, old: &Metadata) -> io::Result<Option<Locked>> {
    // All processes use the same name, so its lock lets only one of them replace the file.
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".new");
    let temporary = Path::new(&temporary);
    let file = open(temporary)?;
    let status = file.metadata()?;
    let Some(new) = Locked::try_new(file)?.filter(|_| is_at(temporary, &status)) else { return Ok(None) };
    // The inode number alone proves nothing, because a new file may get that of a removed one.
    if !is_at(path, old) || fs::symlink_metadata(path)?.mode() & NOT_OWNER == 0 {
        return fs::remove_file(temporary).map(|()| None);
    }
    give_to(&new.0, old.uid());
    fs::rename(temporary, path)?;
    Ok(Some(new))
}

/// Changes the owner. Only root can, and other users keep the file.
fn give_to(file: &File, owner: u32) {
    if file.metadata().is_ok_and(|status| status.uid() != owner) {
        let _ = fchown(file, Some(owner), None);
    }
}

/// Removes the access of the group and of other users. The file stays usable where that fails, as on a read-only file system.
fn restrict_to_owner(file: &File) {
    if let Some(mode) = file.metadata().ok().map(|status| status.mode()).filter(|mode| mode & NOT_OWNER != 0) {
        let _ = file.set_permissions(Permissions::from_mode(mode & !NOT_OWNER));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    /// Long enough for a child process of another test to close its copies of the descriptors.
    const TIMEOUT: Duration = Duration::from_secs(10);

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().mode() & 0o777
    }

    /// A lock file as release 0.4.0 leaves it, on a file system that is local in every container.
    fn released_file() -> (tempfile::TempDir, PathBuf) {
        let directory = tempfile::tempdir_in("/dev/shm").unwrap();
        let path = directory.path().join("lock");
        File::create(&path).unwrap().set_permissions(Permissions::from_mode(0o644)).unwrap();
        (directory, path)
    }

    #[test]
    fn second_lock_fails_after_its_timeout_and_names_the_holder() {
        let directory = tempfile::tempdir_in("/dev/shm").unwrap();
        let path = directory.path().join("lock");
        let first = Lock::on_file(&path, Duration::ZERO).unwrap();
        assert!(mode(&path) == 0o600 && is_locked(&path));
        let error = Lock::on_file(&path, Duration::from_millis(30)).unwrap_err().to_string();
        assert!(error.contains(&format!("lock is locked by process {} (", std::process::id())), "{error}");
        drop(first);
        Lock::on_file(&path, Duration::ZERO).unwrap();
    }

    #[test]
    fn reader_of_a_released_file_cannot_keep_its_lock() {
        let (_directory, path) = released_file();
        let reader = File::open(&path).unwrap();
        reader.lock().unwrap();
        let _lock = Lock::on_file(&path, TIMEOUT).unwrap();
        assert_eq!(mode(&path), 0o600);
        assert!(Lock::on_file(&path, Duration::ZERO).is_err());
    }

    #[test]
    fn descriptor_of_a_released_file_is_useless_after_the_first_lock() {
        let (_directory, path) = released_file();
        let earlier = File::open(&path).unwrap();
        let lock = Lock::on_file(&path, Duration::ZERO).unwrap();
        assert!(earlier.try_lock().is_err(), "a waiting process of the release is excluded too");
        drop(lock);
        earlier.lock().unwrap();
        Lock::on_file(&path, Duration::ZERO).unwrap();
    }

    #[test]
    fn running_release_keeps_its_file_and_its_lock() {
        let (_directory, path) = released_file();
        let release = File::options().read(true).write(true).open(&path).unwrap();
        release.lock().unwrap();
        assert!(matches!(Lock::on_file(&path, Duration::ZERO), Err(LockError::Held { holder: Some(_), .. })));
        assert!(is_at(&path, &release.metadata().unwrap()) && mode(&path) == 0o644);
    }

    #[test]
    fn only_one_of_many_contenders_replaces_a_released_file() {
        for round in 0..20 {
            let (directory, path) = released_file();
            let reader = File::open(&path).unwrap();
            if round % 2 == 0 {
                reader.lock().unwrap();
            }
            let start = Barrier::new(4);
            let contend = || {
                start.wait();
                Lock::on_file(&path, Duration::from_millis(10)).ok()
            };
            let locks = std::thread::scope(|scope| [(); 4].map(|()| scope.spawn(contend)).map(|it| it.join().unwrap()));
            assert!(locks.iter().flatten().count() <= 1);
            drop(locks);
            let _lock = Lock::on_file(&path, TIMEOUT).unwrap();
            assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
        }
    }

    #[test]
    fn symbolic_link_is_not_followed() {
        let directory = tempfile::tempdir().unwrap();
        let link = directory.path().join("link");
        let target = directory.path().join("target");
        std::os::unix::fs::symlink(&target, &link).unwrap();
        assert!(
            matches!(Lock::on_file(&link, Duration::ZERO), Err(LockError::System { .. }))
                && !target.try_exists().unwrap()
        );
        fs::create_dir(&target).unwrap();
        assert!(create_private_directory(&link, 0).is_err());
    }

    #[test]
    fn locked_directory_is_closed_to_other_users() {
        let directory = tempfile::tempdir().unwrap();
        fs::set_permissions(directory.path(), Permissions::from_mode(0o755)).unwrap();
        let _lock = Lock::on_directory(directory.path(), Duration::ZERO).unwrap();
        assert_eq!(mode(directory.path()), 0o700);
        let error = io::Error::from(Lock::on_directory(directory.path(), Duration::ZERO).unwrap_err());
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
    }

    #[test]
    fn holder_is_found_in_the_kernels_table() {
        let table = "1: POSIX  ADVISORY  WRITE 11 fe:00:77 0 EOF\n\
                     2: FLOCK  ADVISORY  WRITE 4242 fe:00:77 0 EOF\n\
                     2: -> FLOCK  ADVISORY  WRITE 13 fe:00:78 0 EOF\n\
                     3: FLOCK  ADVISORY  WRITE -1 fe:00:79 0 EOF\nnonsense\n";
        let holder = |file| table.lines().find_map(|line| parse_holder(line, file));
        assert_eq!(holder("fe:00:77"), Some(4242));
        assert_eq!(holder("fe:00:78"), None, "a process that waits for the lock is not its holder");
        assert_eq!(holder("fe:00:79"), None, "a process in another namespace has no PID here");
    }
}

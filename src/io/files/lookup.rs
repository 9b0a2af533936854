//! Lookups that tell an absent file from one that cannot be examined.
//!
//! `Path::exists` and its relatives return false for every error, so a lack of descriptors or an I/O error would look like a
//! file that is gone. Here only the kernel's reply that there is no such file becomes `None`, `false` or an empty list.

use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use thiserror::Error;

use crate::retry::{Importance, Retry};
use crate::shortage;

/// How often [`retry_or_skip`] repeats a lookup. The pauses add up to about ten seconds.
const RETRIES_MAX: u32 = 7;

/// A file whose existence or contents are unknown.
#[derive(Debug, Error)]
#[error("cannot read {path}: {source}")]
pub struct ReadError {
    /// The file or directory.
    pub path: PathBuf,
    /// The error of the system call.
    pub source: io::Error,
}

impl ReadError {
    /// Names the file in the error of a call. A shortage is recorded, so that the step is repeated.
    #[must_use]
    pub fn new(path: &Path, source: io::Error) -> Self {
        shortage::record_error(&source);
        Self { path: path.to_owned(), source }
    }
}

impl From<ReadError> for io::Error {
    fn from(error: ReadError) -> Self {
        Self::new(error.source.kind(), error)
    }
}

/// Whether an error says that the path names nothing. A path that leads through a file, or is too long, cannot.
fn is_absence(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::InvalidFilename)
}

/// Converts the result of a call on `path`, so that an absent file is `None`.
pub fn if_present<T>(path: &Path, result: io::Result<T>) -> Result<Option<T>, ReadError> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(error) if is_absence(&error) => Ok(None),
        // The kernel allocates the descriptor before it looks the path up, and `stat` needs none.
        Err(error)
            if matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
                && fs::metadata(path).is_err_and(|it| is_absence(&it)) =>
        {
            Ok(None)
        }
        Err(error) => Err(ReadError::new(path, error)),
    }
}

/// The bytes of a file, or `None` if it is absent.
pub fn read_optional(path: &Path) -> Result<Option<Vec<u8>>, ReadError> {
    if_present(path, fs::read(path))
}

/// Like [`read_optional`], for text. Bytes that are not UTF-8 are replaced, so that damage is left to the caller's parser.
pub fn read_optional_text(path: &Path) -> Result<Option<String>, ReadError> {
    Ok(read_optional(path)?.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
}

/// An attribute in sysfs or cgroupfs, without its line end. `None` if it is absent, or was removed during the read.
pub fn read_attribute(path: &Path) -> Result<Option<String>, ReadError> {
    match read_optional_text(path) {
        Err(error) if error.source.raw_os_error() == Some(libc::ENODEV) => Ok(None),
        text => Ok(text?.map(|text| text.trim_end().to_owned())),
    }
}

/// Converts the result of a lookup in `/proc/PID`, so that it is empty if the process has exited or hides its files.
pub fn of_process<T: Default>(result: Result<T, ReadError>) -> Result<T, ReadError> {
    result.or_else(|error| match error.source.raw_os_error() {
        Some(libc::ENOENT | libc::ESRCH | libc::EINVAL | libc::EACCES | libc::EPERM) => Ok(T::default()),
        _ => Err(error),
    })
}

/// The target of a symbolic link, or `None` if the path is absent or no link.
pub fn read_optional_link(path: &Path) -> Result<Option<PathBuf>, ReadError> {
    match fs::read_link(path) {
        Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(None),
        target => if_present(path, target),
    }
}

/// The paths of a directory's entries, in no particular order. The list is empty if the directory is absent.
pub fn list(directory: &Path) -> Result<Vec<PathBuf>, ReadError> {
    let paths = fs::read_dir(directory).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    Ok(if_present(directory, paths)?.unwrap_or_default())
}

fn status(path: &Path) -> Result<Option<Metadata>, ReadError> {
    if_present(path, fs::metadata(path))
}

/// Whether the path leads to anything.
pub fn exists(path: &Path) -> Result<bool, ReadError> {
    Ok(status(path)?.is_some())
}

/// False only if the path is known to be absent. Use it where assuming the file is the safe choice, or where the next call
/// on the file reports the error.
#[must_use]
pub fn may_exist(path: &Path) -> bool {
    exists(path).unwrap_or(true)
}

/// Whether the path leads to a directory.
pub fn is_dir(path: &Path) -> Result<bool, ReadError> {
    Ok(status(path)?.is_some_and(|found| found.is_dir()))
}

/// Whether the path leads to a regular file.
pub fn is_file(path: &Path) -> Result<bool, ReadError> {
    Ok(status(path)?.is_some_and(|found| found.is_file()))
}

/// Whether the path is a symbolic link.
pub fn is_symlink(path: &Path) -> Result<bool, ReadError> {
    Ok(read_optional_link(path)?.is_some())
}

/// The first of `paths` that is a regular file. If there is none, one that cannot be examined is an error.
pub fn first_file(paths: impl IntoIterator<Item = PathBuf>) -> Result<Option<PathBuf>, ReadError> {
    let mut result = Ok(None);
    for path in paths {
        match is_file(&path) {
            Ok(true) => return Ok(Some(path)),
            // A search path can have directories of other users.
            Err(error) if error.source.kind() != ErrorKind::PermissionDenied => result = Err(error),
            Ok(false) | Err(_) => {}
        }
    }
    result
}

/// The path itself or its nearest ancestor that exists, as far as this user can see.
pub fn nearest_existing(path: &Path) -> Result<Option<&Path>, ReadError> {
    for ancestor in path.ancestors() {
        match exists(ancestor) {
            Ok(true) => return Ok(Some(ancestor)),
            // The directory that excludes this user is further up.
            Err(error) if error.source.kind() != ErrorKind::PermissionDenied => return Err(error),
            Ok(false) | Err(_) => {}
        }
    }
    Ok(None)
}

/// Repeats a failing lookup for ten seconds. Then it logs the error and returns nothing. It is for the work of a start or a
/// shutdown, which has no caller that could fail.
pub async fn retry_or_skip<T: Default>(mut look_up: impl FnMut() -> Result<T, ReadError>) -> T {
    let mut retry = Retry::new(Importance::Required);
    for _ in 0..RETRIES_MAX {
        if let Ok(found) = look_up() {
            return found;
        }
        retry.pause().await;
    }
    look_up().inspect_err(|error| tracing::error!("{error}")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// What each lookup finds, or `None` if it fails.
    fn look_up(path: &Path) -> [Option<bool>; 6] {
        [
            exists(path).ok(),
            is_dir(path).ok(),
            is_file(path).ok(),
            is_symlink(path).ok(),
            read_optional(path).ok().map(|it| it.is_some()),
            list(path).ok().map(|it| !it.is_empty()),
        ]
    }

    #[test]
    fn absent_file_is_none_and_any_other_error_names_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let [file, cycle] = ["file", "cycle"].map(|name| dir.path().join(name));
        fs::write(&file, "text").unwrap();
        symlink(&cycle, &cycle).unwrap();
        for absent in [dir.path().join("absent"), file.join("below"), dir.path().join("x".repeat(300))] {
            assert_eq!(look_up(&absent), [Some(false); 6]);
            assert!(!may_exist(&absent));
        }
        assert_eq!(look_up(&file), [true, false, true, false, true, false].map(Some));
        let unknown = cycle.join("below");
        assert_eq!(look_up(&unknown), [None; 6]);
        assert!(may_exist(&unknown));
        assert_eq!(nearest_existing(&unknown).unwrap_err().path, unknown);
        assert_eq!(first_file([unknown.clone()]).unwrap_err().path, unknown);
        assert_eq!(first_file([unknown, file.clone()]).unwrap(), Some(file));
    }

    #[test]
    fn lack_of_descriptors_hides_only_a_file_that_exists() {
        let dir = tempfile::tempdir().unwrap();
        let open = |path: &Path| if_present::<()>(path, Err(io::Error::from_raw_os_error(libc::EMFILE)));
        assert!(open(dir.path()).is_err());
        assert_eq!(open(&dir.path().join("absent")).unwrap(), None);
    }

    #[tokio::test]
    async fn lookup_is_repeated_until_it_succeeds() {
        let mut results = vec![Ok(7), Err(ReadError::new(Path::new("a"), ErrorKind::Other.into()))];
        assert_eq!(retry_or_skip(|| results.pop().unwrap()).await, 7);
    }
}

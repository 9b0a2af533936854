//! Helpers for small files: read, replace atomically, glob and canonicalize. Not for the data path.

mod background_write;
mod lookup;
pub mod mount_point;

use std::fs;
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use shimai_model::{encoding, wildcard};

pub use background_write::BackgroundWrite;
pub use lookup::{
    ReadError, exists, first_file, if_present, is_dir, is_file, is_symlink, list, may_exist, nearest_existing,
    of_process, read_attribute, read_optional, read_optional_link, read_optional_text, retry_or_skip,
};

/// The read limit. It exceeds any configuration, and stops reads from an endless pipe or device.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The bytes of a file.
///
/// # Errors
/// It cannot be read, or has more than 16 MiB.
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    read_all(fs::File::open(path)?)
}

/// Reads standard input to its end.
///
/// # Errors
/// It cannot be read, or has more than 16 MiB.
pub fn read_standard_input() -> io::Result<Vec<u8>> {
    read_all(io::stdin().lock())
}

/// The text of a file that a user has saved.
///
/// # Errors
/// It cannot be read, has more than 16 MiB, or is [not text](encoding::NotText).
pub fn read_text(path: impl AsRef<Path>) -> io::Result<String> {
    text_of(&read(path)?)
}

/// Like [`read_text`], for a command-line argument in which `-` names standard input.
///
/// # Errors
/// Those of [`read_text`].
pub fn read_argument(path: &str) -> io::Result<String> {
    if path == "-" { text_of(&read_standard_input()?) } else { read_text(path) }
}

fn text_of(bytes: &[u8]) -> io::Result<String> {
    encoding::decode(bytes).into_text().map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

fn read_all(from: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    Ok(bytes)
}

/// Atomically and durably replaces `path` with a file of these bytes. After a crash, either the old or the new file
/// exists, complete.
///
/// # Errors
/// A file system error.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".new");
    let new = dir.join(name);
    let mut file = fs::File::create(&new)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&new, path)?;
    fs::File::open(dir)?.sync_all()
}

/// Like [`replace`], for secrets: the new file has mode 0600 from its creation, whatever the old mode was.
///
/// # Errors
/// A file system error, or `path` exists and is not a regular file.
pub fn replace_privately(path: &Path, bytes: &[u8]) -> io::Result<()> {
    if fs::symlink_metadata(path).is_ok_and(|found| !found.is_file()) {
        return Err(io::Error::other("it is not a regular file"));
    }
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let new = dir.join(format!(".shimai-{:016x}", super::random::random_u64()?));
    let mut file = fs::File::options().write(true).create_new(true).mode(0o600).open(&new)?;
    let written = file.write_all(bytes).and_then(|()| file.sync_all()).and_then(|()| fs::rename(&new, path));
    written.inspect_err(|_| drop(fs::remove_file(&new)))?;
    fs::File::open(dir)?.sync_all()
}

/// Renames a file, unless that would replace another one. The caller must be the only writer of that name: the check is a
/// step of its own, because NFS has no `RENAME_NOREPLACE`.
///
/// # Errors
/// `to` exists, or a file system error.
pub fn rename_to_unused(from: &Path, to: &Path) -> io::Result<()> {
    match fs::symlink_metadata(to) {
        Ok(_) => Err(nix::errno::Errno::EEXIST.into()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => fs::rename(from, to),
        Err(error) => Err(error),
    }
}

/// The bytes available to unprivileged users on the file system that holds `path`.
///
/// # Errors
/// The path does not exist, or `statvfs` fails.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    let found = nix::sys::statvfs::statvfs(path)?;
    Ok(found.blocks_available().saturating_mul(found.fragment_size()))
}

/// The canonical absolute path, or `path` unchanged if it cannot be resolved.
#[must_use]
pub fn canonical(path: &str) -> String {
    fs::canonicalize(path).map_or_else(|_| path.to_owned(), |path| path.to_string_lossy().into_owned())
}

/// Paths that match a shell pattern (`*`, `?`, `[a-z]`, none of which crosses a slash), sorted.
///
/// If a directory cannot be listed, the result is the pattern itself, so that reading it fails and no file is skipped.
#[must_use]
pub fn glob(pattern: &str) -> Vec<String> {
    let (start, rest) = match pattern.strip_prefix('/') {
        Some(rest) => ("/", rest),
        None => ("", pattern),
    };
    let mut found = vec![start.to_owned()];
    for part in rest.split('/').filter(|part| !part.is_empty()) {
        let Ok(entries) = found.iter().map(|dir| matching_entries(dir, part)).collect::<Result<Vec<_>, _>>() else {
            return vec![pattern.to_owned()];
        };
        found = entries.concat();
    }
    found.retain(|path| !path.is_empty() && may_exist(Path::new(path)));
    found.sort();
    found
}

/// The paths in the directory `dir` that match the pattern component `part`.
fn matching_entries(dir: &str, part: &str) -> Result<Vec<String>, ReadError> {
    let join = |name: &str| match dir {
        "" => name.to_owned(),
        dir if dir.ends_with('/') => format!("{dir}{name}"),
        dir => format!("{dir}/{name}"),
    };
    if !part.contains(['*', '?', '[']) {
        return Ok(vec![join(part)]);
    }
    let entries = list(Path::new(if dir.is_empty() { "." } else { dir }))?;
    let names = entries.iter().filter_map(|entry| Some(entry.file_name()?.to_str()?.to_owned()));
    // As in a shell, wildcards do not match a leading dot.
    let matches = |name: &String| (part.starts_with('.') || !name.starts_with('.')) && wildcard::matches(part, name);
    Ok(names.filter(matches).map(|name| join(&name)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rename_to_a_used_name_keeps_both_files() {
        let dir = tempfile::tempdir().unwrap();
        let [from, used, unused] = ["from", "used", "unused"].map(|name| dir.path().join(name));
        fs::write(&from, "new").unwrap();
        fs::write(&used, "old").unwrap();
        assert_eq!(rename_to_unused(&from, &used).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        rename_to_unused(&from, &unused).unwrap();
        assert_eq!([used, unused].map(|path| fs::read_to_string(path).unwrap()), ["old", "new"]);
    }

    #[test]
    fn a_pattern_finds_what_a_shell_would_find() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().to_str().unwrap();
        fs::create_dir(dir.path().join("conf.d")).unwrap();
        for name in ["b.res", "a.res", ".hidden.res", "a.cfg"] {
            fs::write(dir.path().join("conf.d").join(name), name).unwrap();
        }
        let found = |pattern: &str| -> Vec<String> {
            glob(&format!("{root}/{pattern}")).iter().map(|path| path[root.len() + 1..].to_owned()).collect()
        };
        assert_eq!(found("conf.d/*.res"), ["conf.d/a.res", "conf.d/b.res"]);
        assert_eq!(found("c*/[!a].res"), ["conf.d/b.res"]);
        assert_eq!(found("conf.d/?.[a-d]?g"), ["conf.d/a.cfg"]);
        assert_eq!(found("conf.d/none.res"), [""; 0]);
        std::os::unix::fs::symlink("cycle", dir.path().join("cycle")).unwrap();
        assert_eq!(found("cycle/*.res"), ["cycle/*.res"], "the directory cannot be listed");
        assert_eq!(read(format!("{root}/conf.d/b.res")).unwrap(), b"b.res");
        assert!(read(root).is_err());
    }
}

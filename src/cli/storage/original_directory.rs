//! Moves the original of an imported directory out of the volume's mount point.
//!
//! Below the mount, a program would find those outdated files whenever another node serves the volume.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use shimai_io::files;

/// Renames a directory to `DIR.before-import`, and leaves an empty one in its place. Returns the new path, or `None` if an earlier
/// attempt has done that.
pub(super) fn set_aside(directory: &Path) -> io::Result<Option<PathBuf>> {
    let directory = match fs::canonicalize(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        result => result?,
    };
    if fs::read_dir(&directory)?.next().is_none() {
        return Ok(None);
    }
    let mut number = 1;
    let kept = loop {
        let mut name = directory.clone().into_os_string();
        name.push(if number == 1 { ".before-import".into() } else { format!(".before-import-{number}") });
        match files::rename_to_unused(&directory, Path::new(&name)) {
            Ok(()) => break PathBuf::from(name),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
            Err(error) => return Err(error),
        }
    };
    // A symbolic link to the directory must still lead to a mount point.
    fs::create_dir_all(&directory)?;
    File::open(directory.parent().unwrap_or(&directory))?.sync_all()?;
    Ok(Some(kept))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_with_files_gets_an_unused_name_once() {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path().canonicalize().unwrap();
        let data = root.join("data");
        assert_eq!(set_aside(&data).unwrap(), None);
        fs::create_dir(&data).unwrap();
        for name in ["data.before-import", "data.before-import-2"] {
            fs::write(data.join("file"), name).unwrap();
            assert_eq!(set_aside(&data).unwrap(), Some(root.join(name)));
            assert_eq!(fs::read_to_string(root.join(name).join("file")).unwrap(), name);
            assert_eq!(set_aside(&data).unwrap(), None);
        }
    }
}

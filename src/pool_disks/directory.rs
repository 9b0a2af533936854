//! The description of the file `NAME.img` is the hidden file `.NAME.description` beside it.

use std::path::{Path, PathBuf};
use std::{fs, io};

use shimai_cluster::catalog::{DiskDescription, DiskId};
use shimai_engine::pool_file::{THIN_SEPARATOR, id_in_name};
use shimai_io::files;

use super::{FoundDisk, encode, is_stored};

/// The file with the description of a disk.
pub fn description_path(disk: &Path) -> PathBuf {
    disk.with_file_name(format!(".{}.description", disk.file_stem().unwrap_or_default().display()))
}

fn read_stored(disk: &Path) -> Vec<u8> {
    let path = Some(description_path(disk)).filter(|path| path.is_file());
    path.and_then(|path| fs::read(path).ok()).unwrap_or_default()
}

/// Durably stores the description of an existing disk, unless the disk has it.
pub fn describe(disk: &Path, description: &DiskDescription) -> io::Result<()> {
    fs::metadata(disk)?;
    if is_stored(&read_stored(disk), description) {
        return Ok(());
    }
    files::replace_privately(&description_path(disk), &encode(description))
}

/// Lists the finished disks in a directory.
pub fn scan(directory: &Path) -> io::Result<Vec<FoundDisk>> {
    let found = |entry: fs::DirEntry| {
        let (name, path) = (entry.file_name().into_string().ok()?, entry.path());
        let id = id_in_name(&name).filter(|_| name.ends_with(".img") && path.is_file())?;
        let (label, _) = name.split_once(THIN_SEPARATOR).or_else(|| name.rsplit_once('-'))?;
        let stored = read_stored(&path);
        Some(FoundDisk::read(DiskId(id), label, path, &stored))
    };
    fs::read_dir(directory)?.filter_map(|entry| entry.map(found).transpose()).collect()
}

//! The names of the files in a directory. The description of `NAME.img` or `NAME.layer` is the hidden file `.NAME.description` beside it.

use std::path::{Path, PathBuf};
use std::{fs, io};

use shimai_cluster::catalog::{DiskDescription, DiskId};
use shimai_engine::pool_file::THIN_SEPARATOR;
use shimai_io::files;
use shimai_snapshot_chain::{Form, Name};

use super::{FoundDisk, encode, is_stored, parse_id, standing};

/// Releases up to 0.4.0 know only the first and the last of these, and ignore the other files.
const fn suffix(form: Form) -> &'static str {
    match form {
        Form::Image => ".img",
        Form::Merged => ".merged",
        Form::Layer => ".layer",
        Form::Folding => ".folding",
        Form::Partial => ".img.partial",
    }
}

/// The name of a file. `prefix` is the volume's label with its separator.
pub fn file_name(prefix: &str, name: Name) -> String {
    format!("{prefix}{}{}", DiskId(name.id), suffix(name.form))
}

/// The reverse of [`file_name`].
pub fn parse_file_name(name: &str) -> Option<(&str, Name)> {
    Form::ALL.into_iter().find_map(|form| parse_id(name.strip_suffix(suffix(form))?, form))
}

/// The file with the description of a disk.
pub fn description_path(disk: &Path) -> PathBuf {
    disk.with_file_name(format!(".{}.description", disk.file_stem().unwrap_or_default().display()))
}

fn read_stored(disk: &Path) -> io::Result<Vec<u8>> {
    let path = description_path(disk);
    Ok(if files::is_file(&path)? { files::read_optional(&path)?.unwrap_or_default() } else { Vec::new() })
}

/// Durably stores the description of an existing disk, unless the disk has it.
pub fn describe(disk: &Path, description: &DiskDescription) -> io::Result<()> {
    fs::metadata(disk)?;
    if is_stored(&read_stored(disk)?, description) {
        return Ok(());
    }
    files::replace_privately(&description_path(disk), &encode(description))
}

/// Lists the finished disks in a directory.
pub fn scan(directory: &Path) -> io::Result<Vec<FoundDisk>> {
    let mut found = Vec::new();
    for (name, (label, path)) in finished_files(directory)? {
        if files::is_file(&path)? {
            found.push(FoundDisk::read(name, &label, path.clone(), &read_stored(&path)?));
        }
    }
    Ok(found)
}

/// The ids and paths of the disks that [`scan`] would find. It opens none of them.
pub fn list(directory: &Path) -> io::Result<Vec<(DiskId, PathBuf)>> {
    Ok(finished_files(directory)?.into_iter().map(|(name, (_, path))| (DiskId(name.id), path)).collect())
}

/// The file that counts for each disk, with the volume's label and its path.
fn finished_files(directory: &Path) -> io::Result<Vec<(Name, (String, PathBuf))>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let parsed = path.file_name().and_then(|name| parse_file_name(name.to_str()?));
        if let Some((prefix, name)) = parsed {
            let label = prefix.strip_suffix(THIN_SEPARATOR).unwrap_or(&prefix[..prefix.len() - 1]);
            found.push((name, (label.to_owned(), path.clone())));
        }
    }
    Ok(standing(found))
}

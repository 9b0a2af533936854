//! What backups need from a directory or a bucket. Paths are relative to the store's location.

mod files;

use std::io::{self, Read, Seek, Write};

use anyhow::{Result, ensure};
use shimai_model::destruction::Permit;

use super::{Location, Output, s3};

/// A stored file that is open for reading.
pub(super) trait Input: Read + Seek {}

impl<T: Read + Seek> Input for T {}

/// The files below one location.
pub(super) trait Store {
    /// The names of the files and directories in `directory`, which is empty for the location itself.
    fn list(&self, directory: &str) -> Result<Vec<String>>;

    /// Opens a file. The error for a missing one has the kind `NotFound`.
    fn open(&self, path: &str) -> io::Result<Box<dyn Input>>;

    /// Makes the next read of a file come from the disk, because a cache would hide a bad sector.
    fn drop_cache(&self, _path: &str) {}

    /// Excludes other writers until the store is dropped, and removes the remains of one that was killed.
    fn lock(&mut self, report: &dyn Fn(Output)) -> Result<()>;

    /// Writes a small file that is no part of a backup, and need not be durable.
    fn write_note(&self, name: &str, text: &str) -> Result<()>;

    /// Begins the backup that will be `directory`.
    fn begin(&self, directory: &str) -> Result<Box<dyn NewBackup + '_>>;

    /// Deletes the backup with this number, unless its directory has other files too.
    fn delete(&self, backup: &Permit<u32>) -> Result<()>;
}

/// A backup that is written one file after the other. Dropping it before the commit removes it.
pub(super) trait NewBackup: Write {
    fn start_file(&mut self, name: &str, bytes_max: u64) -> Result<()>;

    /// Ends the current file, after replacing its first bytes with `head`.
    fn end_file(&mut self, head: &[u8]) -> Result<()>;

    /// Makes the files durable and visible. It never replaces another backup.
    fn commit(&mut self) -> Result<()>;
}

pub(super) fn open(location: &Location) -> Result<Box<dyn Store>> {
    Ok(match location {
        Location::Directory(path) => Box::new(files::FileStore::new(path.clone())),
        Location::S3 { bucket, prefix } => s3::open(bucket, prefix)?,
    })
}

/// The endings of a plain image, of an encrypted one, and of the readable header of an encrypted one.
pub(super) const PLAIN: &str = "qcow2";
pub(super) const ENCRYPTED: &str = "qcow2.age";
pub(super) const HEADER: &str = "qcow2.json";

pub(super) fn directory_name(number: u32) -> String {
    format!("{number:06}")
}

/// The inverse of [`directory_name`].
pub(super) fn backup_number(name: &str) -> Option<u32> {
    name.parse().ok().filter(|number| name == directory_name(*number) && *number < u32::MAX)
}

pub(super) fn file_name(volume: u16, ending: &str) -> String {
    format!("volume-{volume}.{ending}")
}

pub(super) fn file_path(number: u32, volume: u16, ending: &str) -> String {
    format!("{}/{}", directory_name(number), file_name(volume, ending))
}

/// The inverse of [`file_name`].
pub(super) fn volume_number(name: &str) -> Option<u16> {
    let volume = name.strip_prefix("volume-")?.split_once('.')?.0.parse().ok()?;
    [PLAIN, ENCRYPTED, HEADER].iter().any(|ending| name == file_name(volume, ending)).then_some(volume)
}

/// The files of a directory that is about to be deleted. Fails unless a backup would have all of them.
pub(super) fn files_to_delete(store: &dyn Store, directory: &str) -> Result<Vec<String>> {
    let names = store.list(directory)?;
    ensure!(names.iter().all(|name| volume_number(name).is_some()), "it has files that are not part of a backup");
    Ok(names)
}

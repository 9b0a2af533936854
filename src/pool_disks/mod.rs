//! The disks in a directory or an LVM volume group, and the descriptions that are stored with them. It needs no daemon and no
//! cluster log. All functions block.
//!
//! A description is outside the image, so writing it never interferes with a replica, and a volume's client cannot forge it.
//!
//! Not here: its contents (`cluster::catalog`), and allocating disks (`daemon`).

pub mod directory;
mod extract;
pub mod lvm;
mod ranking;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};

use shimai_cluster::catalog::{DiskDescription, DiskId, DiskRole};
use shimai_engine::offline::{FoundMetadata, read_found_metadata};
use shimai_snapshot_chain::{Form, Name};

pub use self::extract::{ExtractError, extract};
pub use self::ranking::{Condition, condition, is_newest};

/// A finished disk of a pool.
#[derive(Clone, Debug)]
pub struct FoundDisk {
    pub id: DiskId,
    /// The beginning of the volume's name, as the disk's own name has it.
    pub label: String,
    pub path: PathBuf,
    /// Whether it has only the changes of a snapshot, and so is no raw image.
    pub is_layer: bool,
    /// `None` if it is missing or damaged.
    pub description: Option<DiskDescription>,
    /// `None` if the disk has none, or is an inactive logical volume.
    pub metadata: Option<FoundMetadata>,
    /// When a file was last written, in seconds since 1970.
    pub modified: Option<u64>,
}

/// Why the disks of a pool cannot be listed.
#[derive(Debug, thiserror::Error)]
pub enum ScanError {
    #[error("cannot read {}: {}", .path.display(), .source)]
    Directory { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Lvm(#[from] lvm::LvmError),
}

impl FoundDisk {
    fn read(name: Name, label: &str, path: PathBuf, stored: &[u8]) -> Self {
        let id = DiskId(name.id);
        let is_layer = name.form.is_layer();
        let description = decode(stored).filter(|it| it.disk.id == id);
        let metadata = if is_layer { None } else { read_found_metadata(&path) };
        let modified = path.metadata().ok().filter(|it| it.is_file()).and_then(|it| it.modified().ok());
        let modified = modified.and_then(|at| at.duration_since(std::time::UNIX_EPOCH).ok()).map(|it| it.as_secs());
        Self { id, label: label.to_owned(), path, is_layer, description, metadata, modified }
    }

    /// The name of the volume.
    pub fn volume(&self) -> &str {
        self.description.as_ref().map_or(&self.label, |description| &description.volume)
    }

    pub fn role(&self) -> Option<&DiskRole> {
        self.description.as_ref().map(|description| &description.role)
    }

    /// Whether both are known to be disks of one volume.
    pub fn is_related_to(&self, other: &Self) -> bool {
        self.description.as_ref().zip(other.description.as_ref()).is_some_and(|(a, b)| a.volume_id == b.volume_id)
    }

    /// The size of the data in bytes. The metadata of a copy shows a grow before its description does.
    pub fn size(&self) -> Option<u64> {
        let stored = self.metadata.map(|metadata| metadata.size).filter(|size| *size > 0);
        match self.role() {
            Some(DiskRole::Snapshot { record, .. }) => Some(record.size),
            Some(DiskRole::Copy { settings, .. }) => stored.or(Some(settings.size)),
            None => stored,
        }
    }

    /// When a snapshot was taken, or when any other file was last written.
    pub fn time(&self) -> Option<u64> {
        match self.role() {
            Some(DiskRole::Snapshot { record, .. }) => Some(record.at.0),
            _ => self.modified,
        }
    }
}

/// Lists the disks in a directory, or in the volume group that `/dev/GROUP` names.
pub fn scan(path: &Path) -> Result<Vec<FoundDisk>, ScanError> {
    match path.file_name().and_then(|name| name.to_str()).filter(|_| path.parent() == Some(Path::new("/dev"))) {
        Some(group) => Ok(lvm::scan(group, None)?),
        None => directory::scan(path).map_err(|source| ScanError::Directory { path: path.to_owned(), source }),
    }
}

/// Splits a name without its suffix into the part up to its last hyphen, and the id after that.
fn parse_id(stem: &str, form: Form) -> Option<(&str, Name)> {
    let (prefix, id) = stem.split_at(stem.rfind('-')? + 1);
    Some((prefix, form.of(u64::from_str_radix(id, 16).ok().filter(|_| id.len() == 16)?)))
}

/// Keeps the files that count for their disks. A merge leaves others until it has ended.
fn standing<T>(mut files: Vec<(Name, T)>) -> Vec<(Name, T)> {
    let all = Vec::from_iter(files.iter().map(|(name, _)| *name));
    let is_replaced =
        |name: &Name| name.form.is_layer() && all.iter().any(|it| it.id == name.id && it.form < name.form);
    files.retain(|(name, _)| name.form <= Form::Layer && !is_replaced(name));
    files
}

/// One line of JSON, and one with its CRC-32C.
fn encode(description: &DiskDescription) -> Vec<u8> {
    let json = serde_json::to_string(description).expect("all keys are text");
    format!("{json}\n{:08x}\n", crc32c::crc32c(json.as_bytes())).into_bytes()
}

fn decode(stored: &[u8]) -> Option<DiskDescription> {
    let (json, checksum) = str::from_utf8(stored).ok()?.trim_end().split_once('\n')?;
    let is_intact = u32::from_str_radix(checksum, 16) == Ok(crc32c::crc32c(json.as_bytes()));
    serde_json::from_str(json).ok().filter(|it: &DiskDescription| is_intact && it.is_supported())
}

fn is_stored(stored: &[u8], description: &DiskDescription) -> bool {
    decode(stored).is_some_and(|stored| stored.has_same_facts(description))
}

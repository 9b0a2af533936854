//! Records which attachment each of this node's mounts belongs to.
//!
//! The files are in the run directory, so they outlive the driver and end with the mounts at a reboot. A record is written
//! before its mount, so only the mount table says whether that exists. Later releases must be able to read the files.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use shimai_api::Id;

use super::host::{HostError, if_found, on_path};
use super::mounts;

/// A staged volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Record {
    pub(super) staging_path: PathBuf,
    pub(super) attachment: Id,
    pub(super) is_block: bool,
    pub(super) targets: BTreeMap<PathBuf, Target>,
}

/// One publication of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Target {
    pub(super) attachment: Id,
    pub(super) is_read_only: bool,
}

impl Record {
    /// Whether a target of the staged attachment is mounted.
    pub(super) async fn is_in_use(&self) -> Result<bool, HostError> {
        let table = mounts::table().await?;
        Ok(table.iter().filter_map(|mount| self.targets.get(&mount.path)).any(|it| it.attachment == self.attachment))
    }

    /// The attachment of the staging path or of a target.
    pub(super) fn attachment_at(&self, path: &Path) -> Option<Id> {
        if path == self.staging_path { Some(self.attachment) } else { self.targets.get(path).map(|it| it.attachment) }
    }
}

/// The directory with one file for each staged volume.
pub(crate) struct Records {
    directory: PathBuf,
}

impl Records {
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self { directory }
    }

    pub(super) async fn load(&self, volume: &str) -> Result<Option<Record>, HostError> {
        on_path("read", &self.file(volume), read).await
    }

    /// All records by volume.
    pub(super) async fn all(&self) -> Result<BTreeMap<String, Record>, HostError> {
        on_path("read", &self.directory, |directory| {
            let mut all = BTreeMap::new();
            for entry in if_found(fs::read_dir(directory))?.into_iter().flatten() {
                let name = entry?.file_name();
                if let Some(volume) = name.to_str().and_then(|name| name.strip_suffix(".json")) {
                    all.extend(read(&directory.join(&name))?.map(|record| (volume.to_owned(), record)));
                }
            }
            Ok(all)
        })
        .await
    }

    pub(super) async fn save(&self, volume: &str, record: &Record) -> Result<(), HostError> {
        let directory = self.directory.clone();
        let json = serde_json::to_vec(record);
        on_path("write", &self.file(volume), move |file| {
            let temporary = file.with_extension("new");
            fs::create_dir_all(directory)?;
            fs::write(&temporary, json?)?;
            fs::rename(temporary, file)
        })
        .await
    }

    pub(super) async fn remove(&self, volume: &str) -> Result<(), HostError> {
        on_path("remove", &self.file(volume), |file| if_found(fs::remove_file(file)).map(drop)).await
    }

    /// The path for a temporary mount of a volume.
    pub(super) async fn scratch_path(&self, volume: &str) -> Result<PathBuf, HostError> {
        mounts::resolve(&self.file(volume).with_extension("mount")).await
    }

    fn file(&self, volume: &str) -> PathBuf {
        self.directory.join(format!("{volume}.json"))
    }
}

/// A damaged file counts as absent. Only a power failure can cause one, and that has ended the mounts too.
fn read(file: &Path) -> io::Result<Option<Record>> {
    Ok(if_found(fs::read(file))?.and_then(|json| serde_json::from_slice(&json).ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_of_release_0_3_0_is_read() {
        let record: Record = serde_json::from_str(include_str!("../../tests/fixtures/record.json")).unwrap();
        let found = ["/staging", "/target", "/other"].map(|path| record.attachment_at(Path::new(path)));
        assert_eq!(found, [Some(Id(2)), Some(Id(1)), None]);
    }
}

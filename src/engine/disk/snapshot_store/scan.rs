//! Scans a resource's undo snapshot files when it comes up, before any disk is attached.
//!
//! Unfinished and superseded snapshots are deleted. An unusable one is renamed, because its disk will now be
//! written without updating it, and a later start that can read it must not treat it as complete. The disk comes up in
//! any case; it takes priority over the snapshot.
//!
//! `file` handles the contents of a file.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use shimai_model::destruction::{Permit, Proof, Reading, permit};
use shimai_replica::settings::Settings;

use super::error::StoreError;
use super::file::StoreFile;
use super::{SnapshotKey, sync_directory};
use crate::specification::UndoSpec;

const SUFFIX: &str = "undo";
const SUFFIX_UNUSABLE: &str = "unusable";

/// The result of scanning a resource's snapshot files.
#[derive(Debug, Default)]
pub(super) struct ScanResult {
    /// The complete, current snapshots, at most one per volume.
    pub(super) stores: BTreeMap<SnapshotKey, StoreFile>,
    /// The highest snapshot number among each volume's files, including invalid ones.
    pub(super) last: BTreeMap<usize, u64>,
}

/// Returns the directory of the snapshot files.
pub(super) fn directory(spec: &UndoSpec) -> PathBuf {
    spec.state_directory.join("snapshots")
}

/// The name of a snapshot's file.
pub(super) fn file_name(resource: &str, volume: u16, number: u64) -> String {
    format!("{resource}.{volume}.{number}.{SUFFIX}")
}

/// Parses a file name into resource, volume, snapshot number, and whether the file was renamed as unusable.
pub(super) fn parse_name(name: &str) -> Option<(&str, u16, u64, bool)> {
    let (rest, suffix) = name.rsplit_once('.')?;
    let (rest, number) = rest.rsplit_once('.')?;
    let (resource, volume) = rest.rsplit_once('.')?;
    let is_unusable = suffix == SUFFIX_UNUSABLE;
    (is_unusable || suffix == SUFFIX).then_some((resource, volume.parse().ok()?, number.parse().ok()?, is_unusable))
}

/// Opens a resource's current snapshots. Deletes or renames all its other snapshot files.
pub(super) fn scan(spec: &UndoSpec, settings: &Settings) -> ScanResult {
    let directory = directory(spec);
    let resource = &settings.name;
    let files = list_files(settings, &directory).unwrap_or_else(|error| {
        let directory = directory.display();
        tracing::error!(
            resource,
            "{directory}: {error}. Delete any snapshot there, or the next start may treat it as complete"
        );
        Vec::new()
    });
    let mut found = ScanResult::default();
    let mut newer = BTreeMap::new();
    for SnapshotFile { key, path, is_unusable } in files.iter().rev() {
        found.last.entry(key.0).or_insert(key.1);
        if *is_unusable {
            newer.insert(key.0, Reading::Damaged);
            if has_expired(path, spec.retention) {
                permit(path.as_path(), Proof::Unwanted).iter().for_each(remove);
            }
            continue;
        }
        // The condition of the volume's next newer file. If that is unusable, it may or may not have superseded this one.
        let reading = newer.get(&key.0).copied().unwrap_or(Reading::Unread);
        let opened =
            if reading == Reading::Damaged { Err(StoreError::Superseded(path.clone())) } else { StoreFile::open(path) };
        match opened {
            Ok(Some(store)) => {
                newer.insert(key.0, Reading::Intact);
                if let Ok(superseded) = permit(&store, Proof::Successor { reading, is_as_new: true }) {
                    tracing::info!(resource, path = %path.display(), "removed a superseded snapshot");
                    StoreFile::remove(&superseded);
                } else {
                    found.stores.insert(*key, store);
                }
            }
            Ok(None) => {
                tracing::info!(resource, path = %path.display(), "removed an incomplete snapshot");
                permit(path.as_path(), Proof::Absent).iter().for_each(remove);
            }
            Err(reason) => {
                newer.insert(key.0, Reading::Damaged);
                mark_unusable(resource, path, &reason.to_string());
            }
        }
    }
    if !files.is_empty()
        && let Err(error) = sync_directory(&directory)
    {
        tracing::warn!(resource, %error, "expired snapshots may reappear after a power failure");
    }
    found
}

/// A file with a snapshot's name.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SnapshotFile {
    key: SnapshotKey,
    path: PathBuf,
    is_unusable: bool,
}

/// Lists the snapshot files of a resource, sorted by volume and then from oldest to newest.
fn list_files(settings: &Settings, directory: &Path) -> io::Result<Vec<SnapshotFile>> {
    let entries = match std::fs::read_dir(directory) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            return Ok(Vec::new());
        }
        entries => entries?,
    };
    let mut files = Vec::new();
    for entry in entries {
        let path = entry?.path();
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        let Some((resource, number_of_volume, number, is_unusable)) = parse_name(&name) else { continue };
        let volume = settings.volumes.iter().position(|volume| volume.number.0 == number_of_volume);
        if let Some(volume) = volume.filter(|_| resource == settings.name) {
            files.push(SnapshotFile { key: (volume, number), path, is_unusable });
        }
    }
    files.sort();
    Ok(files)
}

/// Renames a snapshot file to `.unusable`, so that it is never treated as complete.
fn mark_unusable(resource: &str, path: &Path, reason: &str) {
    let new_path = path.with_extension(SUFFIX_UNUSABLE);
    match std::fs::rename(path, &new_path) {
        Ok(()) => tracing::error!(
            resource,
            "a snapshot is unusable, so the writes that this node lost in the split brain cannot be recovered: \
             {reason}. It is kept as {}",
            new_path.display()
        ),
        Err(error) => tracing::error!(
            resource,
            "a snapshot is unusable: {reason}. Delete it, or the next start may treat it as complete; renaming it \
             failed: {error}"
        ),
    }
}

/// Whether a file has not been modified for `retention`.
fn has_expired(path: &Path, retention: Duration) -> bool {
    let modified = path.metadata().and_then(|found| found.modified());
    modified.is_ok_and(|at| at.elapsed().is_ok_and(|age| age >= retention))
}

fn remove(file: &Permit<&Path>) {
    // The next scan tries again.
    let _ = std::fs::remove_file(file.target());
}

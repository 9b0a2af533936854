//! Scans a resource's undo snapshot files when it comes up, before any disk is attached.
//!
//! Unfinished, superseded and expired snapshots are deleted. An unusable one is renamed, because its disk will now be
//! written without updating it, and a later start that can read it must not treat it as complete. The disk comes up in
//! any case; it takes priority over the snapshot.
//!
//! `file` handles the contents of a file.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::file::StoreFile;
use super::{Key, seconds_now, sync_names};
use crate::engine::specification::UndoSpec;
use crate::replica::settings::Settings;

const SUFFIX: &str = "undo";
const SUFFIX_ASIDE: &str = "unusable";

/// The result of scanning a resource's snapshot files.
#[derive(Debug, Default)]
pub(super) struct Found {
    /// The complete, current snapshots, at most one per volume.
    pub(super) stores: BTreeMap<Key, StoreFile>,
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
    let is_aside = suffix == SUFFIX_ASIDE;
    (is_aside || suffix == SUFFIX).then_some((resource, volume.parse().ok()?, number.parse().ok()?, is_aside))
}

/// The classification of a snapshot file, which decides whether it is kept, deleted or renamed.
#[derive(Debug)]
enum Verdict {
    Whole(StoreFile),
    /// The snapshot has expired, or a newer one has superseded it.
    Over(StoreFile),
    Unfinished,
    Unusable(String),
}

/// The state of a volume's newer snapshot file, which determines what happens to an older one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Younger {
    /// The newer snapshot is complete, so it supersedes the older one.
    Whole,
    /// The newer snapshot is unusable, so it is unknown whether it superseded the older one.
    Unusable,
}

/// Opens a resource's current snapshots. Deletes or renames all its other snapshot files.
pub(super) fn find(spec: &UndoSpec, settings: &Settings) -> Found {
    let (directory, resource) = (directory(spec), &settings.name);
    let files = files_of(settings, &directory).unwrap_or_else(|error| {
        let directory = directory.display();
        tracing::error!(
            resource,
            "{directory}: {error}. Delete any snapshot there, or the next start may treat it as complete"
        );
        Vec::new()
    });
    let (mut found, mut younger) = (Found::default(), BTreeMap::new());
    for File { key, path, is_aside } in files.iter().rev() {
        found.last.entry(key.0).or_insert(key.1);
        if *is_aside {
            younger.insert(key.0, Younger::Unusable);
            remove_aged(path, spec.retention);
            continue;
        }
        match judge(path, spec.retention, younger.get(&key.0).copied()) {
            Verdict::Whole(store) => {
                younger.insert(key.0, Younger::Whole);
                found.stores.insert(*key, store);
            }
            Verdict::Over(store) => {
                tracing::info!(resource, path = %path.display(), "a snapshot has expired");
                younger.insert(key.0, Younger::Whole);
                store.remove();
            }
            Verdict::Unfinished => {
                tracing::info!(resource, path = %path.display(), "removed an incomplete snapshot");
                let _ = std::fs::remove_file(path);
            }
            Verdict::Unusable(reason) => {
                younger.insert(key.0, Younger::Unusable);
                set_aside(resource, path, &reason);
            }
        }
    }
    if !files.is_empty()
        && let Err(error) = sync_names(&directory)
    {
        tracing::warn!(resource, %error, "expired snapshots may reappear after a power failure");
    }
    found
}

fn judge(path: &Path, retention: Duration, younger: Option<Younger>) -> Verdict {
    if younger == Some(Younger::Unusable) {
        return Verdict::Unusable(format!("{}: an unusable snapshot may have replaced it", path.display()));
    }
    match StoreFile::open(path) {
        Ok(Some(store)) => {
            let end = store.header().created.saturating_add(retention.as_secs());
            if younger.is_some() || end <= seconds_now() { Verdict::Over(store) } else { Verdict::Whole(store) }
        }
        Ok(None) => Verdict::Unfinished,
        Err(reason) => Verdict::Unusable(reason),
    }
}

/// A file with a snapshot's name.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct File {
    key: Key,
    path: PathBuf,
    is_aside: bool,
}

/// Lists the snapshot files of a resource, sorted by volume and then from oldest to newest.
fn files_of(settings: &Settings, directory: &Path) -> io::Result<Vec<File>> {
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
        let Some((resource, number_of_volume, number, is_aside)) = parse_name(&name) else { continue };
        let volume = settings.volumes.iter().position(|volume| volume.number.0 == number_of_volume);
        if let Some(volume) = volume.filter(|_| resource == settings.name) {
            files.push(File { key: (volume, number), path, is_aside });
        }
    }
    files.sort();
    Ok(files)
}

/// Renames a snapshot file to `.unusable`, so that it is never treated as complete.
pub(super) fn set_aside(resource: &str, path: &Path, reason: &str) {
    let aside = path.with_extension(SUFFIX_ASIDE);
    match std::fs::rename(path, &aside) {
        Ok(()) => tracing::error!(
            resource,
            "a snapshot is unusable, so the writes that this node lost in the split brain cannot be recovered: \
             {reason}. It is kept as {}",
            aside.display()
        ),
        Err(error) => tracing::error!(
            resource,
            "a snapshot is unusable: {reason}. Delete it, or the next start may treat it as complete; renaming it \
             failed: {error}"
        ),
    }
}

/// Deletes an `.unusable` file if it has not been modified for `retention`.
fn remove_aged(path: &Path, retention: Duration) {
    let modified = path.metadata().and_then(|found| found.modified());
    if modified.is_ok_and(|at| at.elapsed().is_ok_and(|age| age >= retention)) {
        let _ = std::fs::remove_file(path);
    }
}

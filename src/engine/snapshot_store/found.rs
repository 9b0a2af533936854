//! What a resource finds of its snapshots when it comes up, before a disk is attached.
//!
//! One that was not finished when the daemon died, one that a younger one has replaced and one that has come to its age are
//! deleted. One that cannot be used is set aside under another name: its disk is going to be written without it, and a later
//! start that can read it must not take it for whole. The disk comes up in any case; the image comes second.
//!
//! Not here: what is in a file (`file`).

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

/// Snapshots of a resource.
#[derive(Debug, Default)]
pub(super) struct Found {
    /// The whole ones that count, at most one of each volume.
    pub(super) stores: BTreeMap<Key, StoreFile>,
    /// The highest number that a file of a volume has, whatever is in it.
    pub(super) last: BTreeMap<usize, u64>,
}

/// Where the snapshots' files are.
pub(super) fn directory(spec: &UndoSpec) -> PathBuf {
    spec.state_directory.join("snapshots")
}

/// The name of a snapshot's file.
pub(super) fn file_name(resource: &str, volume: u16, number: u64) -> String {
    format!("{resource}.{volume}.{number}.{SUFFIX}")
}

/// Resource, volume and number of a file, and whether it was set aside.
pub(super) fn parse_name(name: &str) -> Option<(&str, u16, u64, bool)> {
    let (rest, suffix) = name.rsplit_once('.')?;
    let (rest, number) = rest.rsplit_once('.')?;
    let (resource, volume) = rest.rsplit_once('.')?;
    let is_aside = suffix == SUFFIX_ASIDE;
    (is_aside || suffix == SUFFIX).then_some((resource, volume.parse().ok()?, number.parse().ok()?, is_aside))
}

/// What becomes of a file.
#[derive(Debug)]
enum Verdict {
    Whole(StoreFile),
    /// Its time is over, or a younger one has taken its place.
    Over(StoreFile),
    Unfinished,
    Unusable(String),
}

/// What a volume's younger files say about an older one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Younger {
    /// It has taken the place of the older one.
    Whole,
    /// Nobody can tell whether it has.
    Unusable,
}

/// Looks through the files of a resource, and leaves only those that count under their names.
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

/// Files of a resource's volumes, the youngest of each last.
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

/// From here on nobody takes it for whole.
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

/// Deletes one that was set aside, if nothing was written to it for so long.
fn remove_aged(path: &Path, retention: Duration) {
    let modified = path.metadata().and_then(|found| found.modified());
    if modified.is_ok_and(|at| at.elapsed().is_ok_and(|age| age >= retention)) {
        let _ = std::fs::remove_file(path);
    }
}

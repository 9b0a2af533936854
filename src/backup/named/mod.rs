//! Backups in a bucket that are known by the name of their snapshot, and are deleted one by one.
//!
//! They have the layout of all backups. Their checkpoint, and so the name of each object, contains a hash of the snapshot's name.
//! One listing therefore finds a backup and all its killed attempts, and the header confirms the name.

pub(crate) mod deletion;
mod restore;

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context, Result};
use crc32c::crc32c;
use serde::{Deserialize, Serialize};
use shimai_model::ids::CheckpointId;

use super::directory::BackupDirectory;
use super::failure::unless_damaged;
use super::inventory::ListedBackup;
use super::listing::{self, Entry};
use super::names::BackupId;
use super::watchdog::OpenCheckpoint;
use super::{Daemon, Job, Location, Output, create};

/// What to do with the backup of a job's resource and snapshot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Task {
    /// Reports the named backups of all resources.
    List,
    /// Reports all backups of the resource, whether or not they have a name.
    ListResource,
    /// Reports the backup if it exists.
    Find,
    Delete,
    /// Writes the backup unless it exists.
    Upload,
    Restore(NewVolume),
}

/// A volume that awaits its backup, and whose Primary is this node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NewVolume {
    pub name: String,
    pub id: u64,
    /// The file that has the secret keys, if it exists.
    pub identity: PathBuf,
}

/// The checkpoint of a snapshot's backup. It is stored, so it must not change. No node tracks one without `is_tracked`.
pub fn checkpoint(snapshot: &str, at: u64, is_tracked: bool) -> CheckpointId {
    CheckpointId((at << 32) | u64::from(crc32c(snapshot.as_bytes()) & !1) | u64::from(is_tracked))
}

fn has_hash_of(id: BackupId, snapshot: &str) -> bool {
    id.tag.is_some_and(|tag| tag.checkpoint | 1 == checkpoint(snapshot, CheckpointId(tag.checkpoint).made(), true).0)
}

/// The named ones among `backups`, with those that they are based on. Only the deletion of its name may delete a named backup.
pub(super) fn needed_by_names(directory: &BackupDirectory, backups: &[ListedBackup]) -> Result<BTreeSet<BackupId>> {
    let contents = directory.contents()?;
    let mut needed = BTreeSet::new();
    for backup in backups.iter().rev().filter(|it| it.id.tag.is_some() && !contents.is_deleted(it.id)) {
        if needed.contains(&backup.id) {
            continue;
        }
        let snapshot = directory.any_header(backup.id)?.and_then(|it| it.description?.snapshot);
        if snapshot.is_some_and(|snapshot| has_hash_of(backup.id, &snapshot)) {
            let chain = backups.iter().filter(|it| it.id <= backup.id && it.chain_start == backup.chain_start);
            needed.extend(chain.map(|it| it.id));
        }
    }
    Ok(needed)
}

pub(super) fn perform(
    daemon: &Daemon,
    job: &Job,
    task: &Task,
    open: &OpenCheckpoint,
    report: &dyn Fn(Output),
) -> Result<()> {
    let location = Location::parse(&job.directory)?;
    let snapshot = job.snapshot.as_deref().unwrap_or_default();
    let directory = || BackupDirectory::open(location.join(&job.resource));
    match task {
        Task::List => list(&location, report),
        Task::ListResource => {
            listing::of_resource(&location, &job.resource)?.into_iter().for_each(|it| report(Output::Found(it.into())));
            Ok(())
        }
        Task::Find => {
            let directory = directory()?;
            if let Some(id) = find(&directory, snapshot)? {
                report(Output::Found(entry(&directory, id)?.into()));
            }
            Ok(())
        }
        Task::Delete => deletion::delete(&directory()?, snapshot),
        Task::Upload => upload(daemon, job, &directory()?, open, report),
        Task::Restore(volume) => restore::fill(daemon, directory()?, snapshot, volume, report),
    }
}

fn upload(
    daemon: &Daemon,
    job: &Job,
    directory: &BackupDirectory,
    open: &OpenCheckpoint,
    report: &dyn Fn(Output),
) -> Result<()> {
    if let Some(id) = find(directory, job.snapshot.as_deref().unwrap_or_default())?
        && has_chain(directory, id)?
    {
        return Ok(());
    }
    create::take(daemon, job, open, report)
}

/// The attempts to upload a snapshot that are not marked as deleted. Two nodes may have finished one each.
fn attempts(directory: &BackupDirectory, snapshot: &str) -> Result<Vec<BackupId>> {
    let contents = directory.contents()?;
    let mut found = Vec::new();
    for id in contents.all().filter(|id| has_hash_of(*id, snapshot) && !contents.is_deleted(*id)) {
        let header = if contents.is_finished(id) { directory.any_header(id)? } else { None };
        if header.and_then(|it| it.description).is_none_or(|it| it.snapshot.as_deref() == Some(snapshot)) {
            found.push(id);
        }
    }
    Ok(found)
}

/// The finished backup of a snapshot; if possible, one that has its chain.
pub(crate) fn find(directory: &BackupDirectory, snapshot: &str) -> Result<Option<BackupId>> {
    let contents = directory.contents()?;
    let mut finished = attempts(directory, snapshot)?;
    finished.retain(|id| contents.is_finished(*id));
    for id in &finished {
        if has_chain(directory, *id)? {
            return Ok(Some(*id));
        }
    }
    Ok(finished.pop())
}

fn has_chain(directory: &BackupDirectory, id: BackupId) -> Result<bool> {
    Ok(unless_damaged(directory.chains(id))?.is_some())
}

/// Like [`listing::entry`], but a failed request is an error, and a backup without its chain keeps its date and description.
fn entry(directory: &BackupDirectory, id: BackupId) -> Result<Entry> {
    has_chain(directory, id)?;
    let description = directory.any_header(id)?.and_then(|it| it.description);
    Ok(Entry { at: id.tag.map(|it| CheckpointId(it.checkpoint).made()), description, ..listing::entry(directory, id) })
}

fn list(location: &Location, report: &dyn Fn(Output)) -> Result<()> {
    for resource in BackupDirectory::open(location.clone())?.store.list("").context(location.clone())? {
        let directory = BackupDirectory::open(location.join(&resource))?;
        for id in directory.backups()? {
            if directory.contents()?.is_deleted(id) {
                continue;
            }
            let found = entry(&directory, id)?;
            let is_listed = match found.description.as_ref().map(|it| &it.snapshot) {
                Some(Some(snapshot)) => find(&directory, snapshot)? == Some(id),
                Some(None) => false,
                None => found.problem.is_some(),
            };
            if is_listed {
                report(Output::Found(found.into()));
            }
        }
    }
    Ok(())
}

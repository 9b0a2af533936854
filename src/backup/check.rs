//! Reads a backup with its whole chain, and compares it with its checksums. This needs no volume and no secret key.

use std::io;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::directory::BackupDirectory;
use super::failure::{Failure, is_media_error};
use super::listing::{self, Entry};
use super::names::{BackupId, FileKind, LAST_BEGUN};
use super::{Job, Location, Output};

/// How many backups a check begins to read, if `--keep` deletes each one meanwhile.
const ATTEMPTS_MAX: usize = 3;

/// The error of a check that has found wrong or missing data, or a bad sector. Any other failed read is another error.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Damaged(String);

/// Checks the backup that `location` is, or else the latest of each resource there. Each that fails gets a problem.
pub fn latest_at(location: &Path) -> Result<Vec<Entry>> {
    let entries = listing::collect(location, check_backup, check_resource)?;
    ensure!(!entries.is_empty(), "there is no backup at {}", location.display());
    Ok(entries)
}

/// The problem of a volume whose schedule writes to `scheduled`, if that is `location` and the check has `found` nothing of it.
pub fn missing_volume(location: &Path, found: &[Entry], volume: &str, scheduled: &str) -> Option<Entry> {
    let checked = Location::parse(location).ok()?.absolute();
    let scheduled = Location::parse(scheduled.as_ref()).ok()?;
    // The directory of the schedule is not resolved, because it may be on other storage that hangs.
    let is_same = checked == scheduled || location.canonicalize().is_ok_and(|it| Location::Directory(it) == scheduled);
    let expected = checked.join(volume).to_string();
    if !is_same || found.iter().any(|it| Path::new(&it.location).starts_with(&expected)) {
        return None;
    }
    let problem = Some(format!(
        "it has no backup, although a schedule of {volume} writes there; the backups were deleted, or are on another node"
    ));
    Some(Entry { location: expected, problem, ..Entry::default() })
}

/// Checks the latest backup of a job's resource.
pub(super) fn run(job: &Job, report: &dyn Fn(Output)) -> Result<()> {
    // Wrong settings or missing credentials say nothing about the backup.
    let directory = BackupDirectory::open(Location::parse(&job.directory)?.join(&job.resource))?;
    let found = verify_latest(&directory).and_then(|latest| {
        let (id, verified) = latest.with_context(|| format!("there is no backup at {}", directory.location))?;
        verified.map(|()| directory.backup_dir(id))
    });
    let backup = found.map_err(|error| {
        let needs_new_chain = Failure::of(&error) == Failure::Damaged || is_media_error(&error);
        if needs_new_chain { Damaged(format!("{error:#}")).into() } else { error }
    })?;
    report(Output::Summary(format!("{backup} is intact")));
    Ok(())
}

fn check_backup(directory: &BackupDirectory, id: BackupId) -> Entry {
    entry(directory, id, verify(directory, id))
}

pub(super) fn check_resource(directory: &BackupDirectory) -> Result<Vec<Entry>> {
    let latest = verify_latest(directory)?.map(|(id, verified)| entry(directory, id, verified));
    let incomplete = directory.known_contents().and_then(|it| it.newest_without_manifest()).map(|id| {
        let manifest = directory.location.join(&id.path(FileKind::Manifest));
        let problem = Some(format!("{manifest} is missing, because it was lost or its backup has failed"));
        Entry { location: directory.backup_dir(id).to_string(), problem, ..Entry::default() }
    });
    let mut entries = Vec::from_iter(latest.into_iter().chain(incomplete));
    let location = &directory.location;
    // Intact backups of other resources must not hide that this one has none.
    if entries.is_empty()
        && directory.store.list("").with_context(|| location.clone())?.iter().any(|it| it == LAST_BEGUN)
    {
        let problem = Some(format!(
            "it has no finished backup, because all were deleted or none has succeeded yet; if its volume needs none, delete {location}"
        ));
        entries.push(Entry { location: location.to_string(), problem, ..Entry::default() });
    }
    Ok(entries)
}

fn entry(directory: &BackupDirectory, id: BackupId, verified: Result<()>) -> Entry {
    let mut entry = listing::entry(directory, id);
    if let Err(error) = verified {
        (entry.problem, entry.is_unread) = (Some(format!("{error:#}")), Failure::of(&error) != Failure::Damaged);
    }
    entry
}

/// Verifies the backup that a restore would choose, and returns it with the result.
fn verify_latest(directory: &BackupDirectory) -> Result<Option<(BackupId, Result<()>)>> {
    for _ in 0..ATTEMPTS_MAX {
        let Some(id) = directory.latest()? else { return Ok(None) };
        let verified = verify(directory, id);
        if verified.is_ok() || !is_replaced(directory, id)? {
            return Ok(Some((id, verified)));
        }
    }
    // As an I/O error, this does not count as damage.
    Err(io::Error::other("--keep deletes each backup before the check has read it; raise --keep").into())
}

/// Whether a backup is gone, and a later one exists. The retention deletes a backup before those that it is based on.
fn is_replaced(directory: &BackupDirectory, id: BackupId) -> Result<bool> {
    let contents = directory.list_again()?;
    Ok(!contents.is_finished(id) && contents.finished().any(|it| it.number > id.number))
}

/// Fails unless all files of a backup's chains are as they were written.
fn verify(directory: &BackupDirectory, id: BackupId) -> Result<()> {
    for chain in directory.chains(id)? {
        chain.backups.iter().try_for_each(|id| directory.verify(*id, chain.volume))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn scheduled_volume_is_missing_only_from_the_location_of_its_schedule() {
        for root in ["/no/backups", "s3://vault/backups"] {
            let found = [Entry { location: format!("{root}/data2/000001"), ..Entry::default() }];
            let missing = |location: &str, volume: &str| {
                missing_volume(location.as_ref(), &found, volume, root).map(|it| it.location)
            };
            assert_eq!(missing(&format!("{root}/"), "data"), Some(format!("{root}/data")));
            assert_eq!(missing(root, "data2"), None);
            assert_eq!(missing(&format!("{root}/data2"), "data"), None);
        }
    }

    #[test]
    fn directory_of_a_volume_without_a_backup_fails_the_check_and_that_of_another_program_does_not() {
        let root = tempfile::tempdir().unwrap();
        for (directory, file) in [("data", LAST_BEGUN), ("other", "lock")] {
            fs::create_dir(root.path().join(directory)).unwrap();
            fs::write(root.path().join(directory).join(file), "").unwrap();
        }
        let entries = latest_at(root.path()).unwrap();
        assert!(
            matches!(&entries[..], [only] if only.location.ends_with("/data") && only.problem.is_some()),
            "{entries:?}"
        );
    }

    #[test]
    fn directory_that_cannot_be_opened_fails_the_check_and_a_file_does_not() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("notes"), "").unwrap();
        for (name, target) in [("absent", "no-disk"), ("loop", "loop")] {
            std::os::unix::fs::symlink(target, root.path().join(name)).unwrap();
        }
        let failed = latest_at(root.path()).unwrap().into_iter().filter(|it| it.problem.is_some());
        let expected = ["absent", "loop"].map(|it| root.path().join(it).display().to_string());
        assert_eq!(Vec::from_iter(failed.map(|it| it.location)), expected);
    }
}

//! `backup --keep`: deletes a resource's old backups.
//!
//! Invariant: a backup is deleted only if `keep` newer ones of the same resource do not depend on it, and this process
//! has read those and their chains from the disk and found them intact. Whatever is deleted has a lower number than a full backup
//! that stays. `next_backup` relies on that for a second writer.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};
use shimai_model::destruction::{Proof, Reading, permit};

use super::directory::BackupDirectory;
use super::failure::{Failure, is_out_of_space};
use super::inventory::{Inventory, ListedBackup, find, format_ranges, is_unconfirmed, newer_than_last_snapshot};
use super::names::BackupId;
use super::next_backup::{Destination, Written};
use super::{Output, named};

/// Takes a backup. If the location is full, deletes what `--keep` allows without the new backup, and tries once more.
pub(super) fn take_with_room(to: &Destination<'_>, take: &dyn Fn() -> Result<Written>) -> Result<Written> {
    let taken = take();
    let Some(keep) = to.keep.filter(|_| taken.as_ref().is_err_and(is_out_of_space)) else { return taken };
    // If this fails too, the lack of space is the error to report.
    let Ok(Some(deleted @ 1..)) = make_room(to, keep) else { return taken.map_err(|error| name_restores(to, error)) };
    let name = &to.identity.description.name;
    (to.report)(Output::Summary(format!("{name}: old backups deleted: {deleted}")));
    take()
}

/// Adds the markers of restores to the error of a full location, because an interrupted restore keeps its chain for an hour.
fn name_restores(to: &Destination<'_>, error: anyhow::Error) -> anyhow::Error {
    let contents = to.directory.known_contents().unwrap_or_default();
    let valid = contents.restores.iter().filter(|(marker, file)| !file.is_old && contents.is_finished(marker.backup));
    let files = Vec::from_iter(valid.map(|it| to.directory.location.join(&it.0.to_string()).to_string())).join(" ");
    if files.is_empty() {
        return error;
    }
    error.context(format!(
        "the location is full, and --keep spares the backups of a restore until an hour after its interruption; if no restore is running, delete {files}"
    ))
}

/// Applies `--keep` to the existing backups, and returns how many it has deleted.
fn make_room(to: &Destination<'_>, keep: u32) -> Result<Option<usize>> {
    let mut inventory = Inventory::read(to.directory)?;
    inventory.check_requests_from(0)?;
    let own = inventory.by_history(to.identity, &[]).0;
    let may_be_old = own.last().map(|last| is_unconfirmed(to.directory, last.id)).transpose()? == Some(true);
    if may_be_old || newer_than_last_snapshot(to.directory, &own)?.is_some() {
        return Ok(None);
    }
    Retention::new(to.directory, keep, to.may_delete).delete_old_backups(&inventory, &own)
}

/// Deletes old backups after `newest` was written. Fails if it finds a damaged one, after `take_full` has replaced its chain.
pub(super) fn apply(to: &Destination<'_>, newest: &Written, take_full: &dyn Fn() -> Result<Written>) -> Result<()> {
    let Some(keep) = to.keep else { return Ok(()) };
    let name = &to.identity.description.name;
    let mut retention = Retention::new(to.directory, keep, to.may_delete);
    let not_deleted = "the backup is complete, but old ones were not deleted";
    let mut run = |newest: &Written| retention.run(to, newest).context(not_deleted);
    if !run(newest)? {
        (to.report)(Output::Note(format!(
            "{name}: taking a full backup, because the newest chain is damaged or unreadable"
        )));
        let full = take_full()?;
        ensure!(run(&full)?, "the new backup cannot be read back; check the storage of {}", to.directory.location);
    }
    match retention.failed.values().next() {
        Some(cause) if Failure::of(cause) == Failure::Damaged => bail!(
            "the backup is complete, but an earlier one is damaged; check the storage, and delete that backup: {cause:#}"
        ),
        Some(cause) => {
            bail!("the backup is complete, but an earlier one could not be read; check the storage: {cause:#}")
        }
        None => retention.deletion_error.map_or(Ok(()), |error| Err(error.context(not_deleted))),
    }
}

/// The checkpoint of the oldest backup that `--keep` needs. `None` unless there are that many, and all were just read and are intact.
pub(super) fn oldest_intact_checkpoint(to: &Destination<'_>) -> Result<Option<u64>> {
    let Some(keep) = to.keep else { return Ok(None) };
    let retention = Retention::new(to.directory, keep, to.may_delete);
    let own = Inventory::read(to.directory)?.by_history(to.identity, &[]).0;
    let Some(start) = retention.oldest_kept(&own).and_then(|it| it.chain_start) else { return Ok(None) };
    let needed = Vec::from_iter(own.iter().filter(|it| it.id >= start && retention.is_restorable(it)));
    needed.iter().try_for_each(|it| retention.verify(it.id))?;
    Ok(needed.iter().rev().take(keep as usize).map(|it| it.label.checkpoint).min())
}

/// Applies `--keep` to a directory, and remembers which backups it has verified.
struct Retention<'a> {
    backup_dir: &'a BackupDirectory,
    keep: u32,
    may_delete: &'a dyn Fn() -> bool,
    verified: BTreeSet<BackupId>,
    /// The backups that have failed the verification, each with the cause.
    failed: BTreeMap<BackupId, anyhow::Error>,
    /// The old backups that stay for the named ones of a backup target.
    named: BTreeSet<BackupId>,
    /// The first error of a deletion. It keeps only the rest of its own chain.
    deletion_error: Option<anyhow::Error>,
}

impl<'a> Retention<'a> {
    fn new(backup_dir: &'a BackupDirectory, keep: u32, may_delete: &'a dyn Fn() -> bool) -> Self {
        Self {
            backup_dir,
            keep,
            may_delete,
            verified: BTreeSet::new(),
            failed: BTreeMap::new(),
            named: BTreeSet::new(),
            deletion_error: None,
        }
    }

    /// Returns false if `newest` has turned out not to be restorable.
    fn run(&mut self, to: &Destination<'_>, newest: &Written) -> Result<bool> {
        let name = &to.identity.description.name;
        let mut inventory = Inventory::read(self.backup_dir)?;
        inventory.check_requests_from(0)?;
        let (own, earlier) = inventory.by_history(to.identity, &[newest.checkpoint]);
        if let Some(newer) = newer_than_last_snapshot(self.backup_dir, &own)?.map(|it| format_ranges([it])) {
            (to.report)(Output::Summary(format!(
                "{name}: --keep deletes nothing, because {newer} has newer data than this snapshot"
            )));
            return Ok(true);
        }
        let Some(deleted) = self.delete_old_backups(&inventory, &own)? else {
            (to.report)(Output::Summary(format!(
                "{name}: --keep deletes nothing this time, because another backup has changed the location"
            )));
            return Ok(true);
        };
        if deleted > 0 {
            (to.report)(Output::Summary(format!("{name}: old backups deleted: {deleted}")));
        }
        let in_use = format_ranges(own.iter().map(|it| it.id).filter(|id| inventory.contents.is_being_restored(*id)));
        if !in_use.is_empty() {
            (to.report)(Output::Summary(format!(
                "{name}: --keep spares the backups that a restore is reading, or was reading within the last hour: {in_use}"
            )));
        }
        if !self.named.is_empty() {
            let numbers = format_ranges(self.named.iter().copied());
            (to.report)(Output::Summary(format!(
                "{name}: --keep does not delete the backups of a backup target, nor those that they need: {numbers}"
            )));
        }
        let is_other = |id: &BackupId| find(&own, *id).or(find(&earlier, *id)).is_none();
        let numbers = format_ranges(inventory.contents.finished().filter(is_other));
        if !numbers.is_empty() {
            (to.report)(Output::Summary(format!(
                "{name}: --keep does not delete these backups, which are unreadable or may be of another volume: {numbers}"
            )));
        }
        if inventory.has_unadopted_backups(to.identity) {
            (to.report)(Output::Summary(format!(
                "{name}: if the volume that it was restored from no longer runs in any cluster, one backup with --adopt-backups lets --keep delete that volume's backups"
            )));
        }
        // Another writer may have superseded it.
        Ok(own.iter().any(|it| it.id.number >= newest.id.number && self.is_restorable(it)))
    }

    /// Deletes those of `own` that the newest intact ones do not need, and returns how many they were. Returns `None` if another
    /// writer has outdated the inventory.
    fn delete_old_backups(&mut self, inventory: &Inventory, own: &[ListedBackup]) -> Result<Option<usize>> {
        let first_kept = self.oldest_kept(own).and_then(|it| it.chain_start).map_or(0, |it| it.number);
        let old = &own[..own.partition_point(|it| it.id.number < first_kept)];
        self.named = named::needed_by_names(self.backup_dir, old)?;
        let own = &Vec::from_iter(own.iter().filter(|it| !self.named.contains(&it.id)).cloned())[..];
        let first_needed = self.verify_kept(inventory, own)?;
        let mut obsolete = Vec::from_iter(own.iter().filter(|it| it.id.number < first_needed));
        if obsolete.is_empty() && self.failed.is_empty() {
            return Ok(Some(0));
        }
        if !obsolete.is_empty() && !(self.may_delete)() {
            obsolete.clear();
        }
        // The pages of the first listing are of different instants, and the verification may have taken hours.
        let contents = self.backup_dir.list_again()?;
        if !contents.finished().eq(inventory.contents.finished()) {
            self.failed.retain(|id, _| contents.is_finished(*id));
            return Ok(None);
        }
        // A write-once bucket releases the oldest chain first. Within a chain the newest goes first, so that each backup that is
        // left after a crash still has its chain.
        obsolete.sort_by_key(|it| (it.chain_start, Reverse(it.id)));
        let last_other = contents.finished().rfind(|id| find(own, *id).is_none());
        let is_own_leftover =
            |id: &BackupId| id.number < first_needed && last_other.is_none_or(|it| it.number < id.number);
        let leftovers = contents.unfinished().filter(|id| !obsolete.is_empty() && is_own_leftover(id));
        let successor = self.oldest_kept(own).filter(|it| self.verified.contains(&it.id));
        let mut deleted = 0;
        let mut staying = Vec::<BackupId>::new();
        let chain_of = |id| find(own, id).and_then(|it| it.chain_start);
        for id in obsolete.iter().map(|it| it.id).chain(leftovers) {
            let may_share_chain = |other| chain_of(other).is_none_or(|start| Some(start) == chain_of(id));
            if staying.iter().any(|it| it.number > id.number && may_share_chain(*it)) {
                continue;
            }
            if contents.is_being_restored(id) {
                staying.push(id);
                continue;
            }
            let reading = successor.map_or(Reading::Unread, |_| Reading::Intact);
            let is_as_new = successor.and_then(|it| it.chain_start).is_some_and(|start| start.number > id.number);
            if let Ok(backup) = permit(id, Proof::Successor { reading, is_as_new }) {
                match self.backup_dir.store.delete(&backup, &contents).context(self.backup_dir.backup_dir(id)) {
                    Ok(()) => deleted += usize::from(contents.is_finished(id)),
                    Err(error) => {
                        self.deletion_error.get_or_insert(error);
                        staying.push(id);
                    }
                }
            }
        }
        Ok(Some(deleted))
    }

    /// Whether the chain of a backup is complete, safe from other writers, and none of it has failed the verification.
    fn is_restorable(&self, backup: &ListedBackup) -> bool {
        !backup.is_overtaken
            && backup.chain_start.is_some_and(|start| self.failed.range(start..=backup.id).next().is_none())
    }

    fn oldest_kept<'b>(&self, own: &'b [ListedBackup]) -> Option<&'b ListedBackup> {
        own.iter().rev().filter(|it| self.is_restorable(it)).nth(self.keep as usize - 1)
    }

    /// Returns the lowest number that stays. Reads the backups from there on only while there is something to delete.
    fn verify_kept(&mut self, inventory: &Inventory, own: &[ListedBackup]) -> Result<u32> {
        loop {
            let first_kept = self.oldest_kept(own).and_then(|it| it.chain_start).map_or(0, |it| it.number);
            let first_needed = inventory.first_needed_by(first_kept);
            let mut kept = own.iter().filter(|it| it.id.number >= first_kept && self.is_restorable(it));
            let unread = kept.find(|it| !self.verified.contains(&it.id));
            let Some(&ListedBackup { id, .. }) = unread.filter(|_| own[0].id.number < first_needed) else {
                return Ok(first_needed);
            };
            self.verified.insert(id);
            let Err(cause) = self.verify(id) else { continue };
            match Failure::of(&cause) {
                Failure::Damaged | Failure::Unreadable => _ = self.failed.insert(id, cause),
                Failure::Request => return Err(cause),
                Failure::Archived => bail!(
                    "--keep cannot verify {}, which is in an archive class; omit --keep, and let a lifecycle rule delete old backups",
                    self.backup_dir.backup_dir(id)
                ),
            }
        }
    }

    /// Reads all images of one backup, and fails unless `restore` would accept them.
    fn verify(&self, id: BackupId) -> Result<()> {
        self.backup_dir.headers(id)?.iter().try_for_each(|(volume, _)| self.backup_dir.verify(id, *volume))
    }
}

#[cfg(test)]
mod tests;

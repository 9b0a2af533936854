//! `backup --keep`: deletes a resource's old backups.
//!
//! Invariant: a backup is deleted only if `keep` newer ones of the same resource do not depend on it, and this process
//! has read those and their chains from the disk and found them intact.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};

use anyhow::{Context, Result, ensure};
use shimai_model::destruction::{Proof, Reading, permit};

use super::directory::BackupDirectory;
use super::inventory::ListedBackup;

/// Applies `--keep` to a directory, and remembers which backups it has verified.
pub(super) struct Retention<'a> {
    backup_dir: &'a BackupDirectory,
    keep: u32,
    verified: BTreeSet<u32>,
    /// The backups that have failed the verification, each with the result and its cause.
    pub(super) failed: BTreeMap<u32, (Reading, anyhow::Error)>,
}

impl<'a> Retention<'a> {
    pub(super) fn new(backup_dir: &'a BackupDirectory, keep: u32) -> Self {
        Self { backup_dir, keep, verified: BTreeSet::new(), failed: BTreeMap::new() }
    }

    /// Deletes those of `own` that the newest intact ones do not need, and returns how many they were.
    pub(super) fn delete_old_backups(&mut self, own: &[ListedBackup]) -> Result<usize> {
        let obsolete = self.find_obsolete(own);
        let is_intact = |it: &&ListedBackup| self.verified.contains(&it.number) && self.is_restorable(it);
        let successor = own.iter().rev().filter(is_intact).nth(self.keep as usize - 1);
        let permits = Vec::from_iter(obsolete.iter().filter_map(|backup| {
            let reading = successor.map_or(Reading::Unread, |_| Reading::Intact);
            let is_as_new = successor.is_some_and(|it| it.chain_start > Some(backup.number));
            permit(backup.number, Proof::Successor { reading, is_as_new }).ok()
        }));
        // The newest goes first, so that each backup that is left after a crash still has its chain.
        for backup in permits.iter().rev() {
            self.backup_dir.store.delete(backup).context(self.backup_dir.backup_dir(*backup.target()))?;
        }
        Ok(permits.len())
    }

    /// Whether the chain of a backup is complete, and none of it has failed the verification.
    pub(super) fn is_restorable(&self, backup: &ListedBackup) -> bool {
        backup.chain_start.is_some_and(|start| self.failed.range(start..=backup.number).next().is_none())
    }

    /// Returns the backups to delete. Reads the others only while there is something to delete.
    fn find_obsolete<'b>(&mut self, own: &'b [ListedBackup]) -> &'b [ListedBackup] {
        loop {
            let oldest_kept = own.iter().rev().filter(|it| self.is_restorable(it)).nth(self.keep as usize - 1);
            let first_needed = oldest_kept.and_then(|it| it.chain_start).unwrap_or(0);
            let (obsolete, kept) = own.split_at(own.partition_point(|it| it.number < first_needed));
            let unread = kept.iter().find(|it| self.is_restorable(it) && !self.verified.contains(&it.number));
            let Some(backup) = unread.filter(|_| !obsolete.is_empty()) else { return obsolete };
            self.verified.insert(backup.number);
            self.failed.extend(verify(self.backup_dir, backup).err().map(|cause| (backup.number, cause)));
        }
    }
}

/// Reads all images of one backup, and fails unless `restore` would accept them.
fn verify(backup_dir: &BackupDirectory, backup: &ListedBackup) -> Result<(), (Reading, anyhow::Error)> {
    let volumes = backup_dir.volumes(backup.number).map_err(|cause| (Reading::Unread, cause))?;
    verify_images(backup_dir, backup, volumes).map_err(|cause| {
        match cause.downcast_ref::<io::Error>().map(io::Error::kind) {
            None | Some(ErrorKind::InvalidData | ErrorKind::UnexpectedEof | ErrorKind::NotFound) => {
                (Reading::Damaged, cause)
            }
            Some(_) => (Reading::Unread, cause),
        }
    })
}

fn verify_images(backup_dir: &BackupDirectory, backup: &ListedBackup, volumes: BTreeSet<u16>) -> Result<()> {
    let (dir, all) = (backup_dir.backup_dir(backup.number), backup.label.volumes);
    ensure!(volumes.len() as u64 == all, "{} has {} of {all} volumes", dir, volumes.len());
    for volume in volumes {
        let is_same = backup_dir.header(backup.number, volume)?.label.checkpoint == backup.label.checkpoint;
        ensure!(is_same, "{} contains a volume of another backup", dir);
        backup_dir.verify(backup.number, volume)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;

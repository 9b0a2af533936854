//! `backup --keep`: deletes old backups without breaking the chain of a newer one.

use std::fs::{self, File};

use anyhow::{Context, Result, ensure};

use super::{BackupDirectory, file_name, numbers};

/// The number of backups in the chain that ends with backup `number`, including its full backup.
pub(super) fn chain_length(backup_dir: &BackupDirectory, number: u32) -> Result<u32> {
    Ok(backup_dir.chains(number)?.iter().map(|(_, chain)| chain.len() as u32).max().unwrap_or(1))
}

/// Deletes the backups that none of the newest `keep` depends on, and returns how many they were.
pub(super) fn delete_old_backups(backup_dir: &BackupDirectory, keep: u32) -> Result<usize> {
    let all = numbers(&backup_dir.0, |name| name.parse().ok().filter(|number: &u32| name == format!("{number:06}")))?;
    let Some(&oldest_kept) = all.iter().rev().take(keep as usize).next_back() else { return Ok(0) };
    if all.first() == Some(&oldest_kept) {
        return Ok(0);
    }
    let first_needed = oldest_kept + 1 - chain_length(backup_dir, oldest_kept)?;
    let obsolete = &all[..all.partition_point(|number| *number < first_needed)];
    // The newest goes first, so that each backup that is left after a crash still has its chain.
    for number in obsolete.iter().rev() {
        delete(backup_dir, *number).with_context(|| backup_dir.backup_dir(*number).display().to_string())?;
    }
    Ok(obsolete.len())
}

fn delete(backup_dir: &BackupDirectory, number: u32) -> Result<()> {
    let dir = backup_dir.backup_dir(number);
    let volumes = numbers(&dir, |name| {
        let volume = name.strip_prefix("volume-").and_then(|rest| rest.strip_suffix(".qcow2")?.parse::<u16>().ok());
        Some(volume.filter(|volume| name == file_name(*volume)))
    })?;
    ensure!(!dir.is_symlink() && !volumes.contains(&None), "it has files that are not part of a backup");
    // The next backup removes this name if the deletion is interrupted.
    let partial = backup_dir.0.join("partial");
    fs::rename(&dir, &partial)?;
    File::open(&backup_dir.0)?.sync_all()?;
    Ok(fs::remove_dir_all(&partial)?)
}

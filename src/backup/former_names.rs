//! The backups that a renamed volume has left in the directories of its former names.
//!
//! A bucket cannot move them, so they stay. `restore` finds them there, and `--keep` deletes them when it has enough newer ones.
//!
//! Invariant: only the volume's id shows that a backup is its own. Another volume may have the former name by now.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use shimai_model::destruction::{Proof, Reading, permit};

use super::directory::BackupDirectory;
use super::inventory::Inventory;
use super::next_backup::Destination;
use super::requests::DaemonRequest;
use super::store::LockError;
use super::{Daemon, Location, Output, named, retention};

/// The earlier names of a volume.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct FormerNames {
    pub volume_id: u64,
    pub names: Vec<String>,
}

impl FormerNames {
    /// Asks the daemon. Without a daemon that knows the volume, there are none.
    pub fn of(daemon: &Daemon, name: &str) -> Self {
        daemon.require(name, &DaemonRequest::FormerNames).unwrap_or_default()
    }

    /// For `LOCATION/VOLUME`, the directory that has the latest backup of that volume. Any other path is returned as it is.
    pub fn follow(daemon: &Daemon, path: &Path) -> Result<PathBuf> {
        let Some((location, name)) = path.parent().zip(path.file_name().and_then(|name| name.to_str())) else {
            return Ok(path.into());
        };
        let former = Self::of(daemon, name);
        Ok(if former.names.is_empty() { path.into() } else { location.join(former.latest_directory(location, name)?) })
    }

    /// The name of the directory in `location` that has the latest backup of the volume `name`.
    pub fn latest_directory<'a>(&'a self, location: &Path, name: &'a str) -> Result<&'a str> {
        if self.names.is_empty() {
            return Ok(name);
        }
        let location = Location::parse(location)?;
        let mut latest = (0, name);
        for candidate in self.names.iter().map(String::as_str).chain([name]) {
            let Some(path) = Some(location.join(candidate)).filter(Location::may_have_backups) else { continue };
            let inventory = Inventory::read(&BackupDirectory::open(path)?)?;
            let listed = Vec::from_iter(inventory.contents.finished().map(|id| inventory.get(id)));
            // An unreadable backup under the present name may be the latest, so the restore must report it.
            if candidate == name && listed.last().is_some_and(Option::is_none) {
                return Ok(name);
            }
            let own = listed.into_iter().flatten().filter(|it| it.origin.volume_id == Some(self.volume_id));
            latest = own.map(|it| (it.label.checkpoint, candidate)).fold(latest, Ord::max);
        }
        Ok(latest.1)
    }

    /// Applies `--keep` to the former directories in `location`, after a backup to `to` and its retention have succeeded.
    pub(super) fn expire(&self, to: &Destination<'_>, location: &Location) -> Result<()> {
        let name = &to.identity.description.name;
        let directories = self.names.iter().map(|former| location.join(former));
        for path in directories.filter(|path| to.keep.is_some() && path.may_have_backups()) {
            let deleted = expire_directory(to, BackupDirectory::open(path.clone())?)
                .with_context(|| format!("the backup is complete, but the old ones in {path} were not deleted"))?;
            if deleted > 0 {
                (to.report)(Output::Summary(format!("{name}: old backups deleted in {path}: {deleted}")));
            }
        }
        Ok(())
    }
}

/// Deletes all own backups of a former directory that no named one needs, or none. Returns how many they were.
fn expire_directory(to: &Destination<'_>, mut directory: BackupDirectory) -> Result<usize> {
    let mut inventory = Inventory::read(&directory)?;
    inventory.check_requests_from(0)?;
    let mut own = inventory.by_history(to.identity, &[]).0;
    let named = named::needed_by_names(&directory, &own)?;
    own.retain(|it| !named.contains(&it.id));
    let Some(newest) = own.iter().map(|it| it.label.checkpoint).max() else { return Ok(0) };
    let Some(oldest_kept) = retention::oldest_intact_checkpoint(to)? else { return Ok(0) };
    if !(to.may_delete)() {
        return Ok(0);
    }
    match directory.store.lock() {
        // The volume that has this name now is writing a backup. The next run tries again.
        Err(error) if error.downcast_ref::<LockError>() == Some(&LockError::Held) => return Ok(0),
        result => result?,
    }
    let contents = directory.list_again()?;
    if own.iter().any(|it| contents.is_being_restored(it.id)) {
        return Ok(0);
    }
    // Each backup that is left after a crash still has its chain.
    own.sort_by_key(|it| (it.chain_start, Reverse(it.id)));
    for backup in &own {
        let proof = Proof::Successor { reading: Reading::Intact, is_as_new: oldest_kept > newest };
        let Ok(permit) = permit(backup.id, proof) else { return Ok(0) };
        directory.store.delete(&permit, &contents).context(directory.backup_dir(backup.id))?;
    }
    // `backups --check` fails for a directory without a backup.
    directory.store.remove_if_empty()?;
    Ok(own.len())
}

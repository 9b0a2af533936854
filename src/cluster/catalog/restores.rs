//! The decisions about restoring a backup over a volume.
//!
//! ```text
//!   Saving ─▶ Writing ─▶ finished
//!     │          └─ the writer is gone ─▶ Undoing ─▶ the old data
//!     └─▶ the old data                └─▶ Incomplete, without a snapshot ─▶ another restore, or a rollback
//! ```
//!
//! Invariant: the record exists from before the first write until the volume has all of the backup or all of a snapshot.

use super::attachments::check_not_attached;
use super::create::{check_room, is_finished};
use super::resync_snapshots::check_snapshots_are_finished;
use super::users::replace_contents;
use super::{
    BackupSeries, Catalog, Edit, ImportIntent, NewestBackup, NodeOffers, Restore, RestoreIntent, RestoreStage,
    SNAPSHOTS_MAX, SourceBackup, Volume, cancel_scheduled_snapshot, delete_snapshot, holder, request_snapshot,
};
use crate::state::timeline::EventKind;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;
use shimai_model::ids::CheckpointId;

const SNAPSHOT_PREFIX: &str = "before-restore-";
/// A recorded backup that is further in the future was dated by a wrong clock.
const AHEAD_SECONDS_MAX: u64 = 600;
/// The series of backups that a volume records. A script may write each backup to a new directory, which begins a series.
const SERIES_MAX: usize = 32;
/// The deleted volumes with backups that the catalog remembers. The backups of an earlier one stay until an operator adopts them.
const GONE_VOLUMES_MAX: usize = 256;

/// Records a backup of the volume with this id, unless the cluster knows one with newer data.
pub fn record_backup(edit: &mut Edit<'_>, volume_id: u64, checkpoint: u64, node: &str, location: &str) {
    let credible = edit.now.0 + AHEAD_SECONDS_MAX;
    let is_newer = |it: &NewestBackup| it.checkpoint > checkpoint && CheckpointId(it.checkpoint).made() <= credible;
    let volume = edit.catalog.volumes.values_mut().find(|volume| volume.id == volume_id);
    if let Some(volume) = volume.filter(|volume| !volume.newest_backup.as_ref().is_some_and(is_newer)) {
        volume.newest_backup = Some(NewestBackup { checkpoint, node: node.into(), location: location.into() });
    }
}

/// Records the checkpoint of a backup that is about to be written. The record never decreases, whatever the clocks show, so a
/// registered backup with a higher checkpoint proves that the log was reverted.
///
/// # Errors
/// The volume does not exist.
pub fn register_backup(edit: &mut Edit<'_>, name: &str, checkpoint: u64) -> Result<(), Error> {
    let volume = edit.volume(name)?;
    volume.registered_backup = volume.registered_backup.max(checkpoint);
    if let Some(all) = &mut volume.backup_series {
        all.of_unknown_series = all.of_unknown_series.max(checkpoint);
    }
    Ok(())
}

/// Like [`register_backup`], but raises only the record of one series. So the other locations still detect a revert.
///
/// # Errors
/// The volume does not exist.
pub fn register_backup_in_series(edit: &mut Edit<'_>, name: &str, series: u64, checkpoint: u64) -> Result<(), Error> {
    let volume = edit.volume(name)?;
    let mut all = backup_series(volume);
    let earlier = all.highest.iter().position(|(id, _)| *id == series).map(|at| all.highest.remove(at).1);
    all.highest.push((series, checkpoint.max(earlier.unwrap_or(0))));
    if all.highest.len() > SERIES_MAX {
        all.of_unknown_series = all.of_unknown_series.max(all.highest.remove(0).1);
    }
    volume.backup_series = Some(all);
    volume.registered_backup = volume.registered_backup.max(checkpoint);
    Ok(())
}

/// The registered checkpoints by series.
#[must_use]
pub fn backup_series(volume: &Volume) -> BackupSeries {
    let without_series = || BackupSeries { of_unknown_series: volume.registered_backup, highest: Vec::new() };
    volume.backup_series.clone().unwrap_or_else(without_series)
}

/// A backup after `checkpoint` of the volume with the id `source`, or of `target` if the cluster has no such volume.
#[must_use]
pub fn newer_backup<'a>(
    catalog: &'a Catalog,
    source: Option<u64>,
    target: &str,
    checkpoint: u64,
) -> Option<&'a NewestBackup> {
    let volume =
        catalog.volumes.values().find(|volume| Some(volume.id) == source).or_else(|| catalog.volumes.get(target))?;
    volume.newest_backup.as_ref().filter(|newest| newest.checkpoint > checkpoint)
}

/// Records that a volume was filled from the backup of another one, so that its own backups can take the place of those.
///
/// A volume that has backups gets no record, because they have other data and would count for `--keep`.
pub fn record_source_backup(edit: &mut Edit<'_>, name: &str, backup: SourceBackup) {
    let volume = edit.catalog.volumes.get_mut(name).filter(|it| it.id != backup.volume_id);
    if let Some(volume) = volume.filter(|it| it.newest_backup.is_none()) {
        volume.source_backup = Some(backup);
    }
}

/// The record of [`record_source_backup`], if the volume of that backup is known to be gone.
///
/// Its absence from this catalog is no proof: a rehearsal of a recovery has the name of a cluster that still runs the volume.
#[must_use]
pub fn source_backup<'a>(catalog: &Catalog, volume: &'a Volume) -> Option<&'a SourceBackup> {
    absent_source(catalog, volume).filter(|source| catalog.gone_volumes.contains(&source.volume_id))
}

/// The id of the volume from whose backup `volume` was filled, if [`adopt_backups`] would let it inherit that volume's backups.
#[must_use]
pub fn unadopted_source(catalog: &Catalog, volume: &Volume) -> Option<u64> {
    absent_source(catalog, volume).map(|source| source.volume_id).filter(|id| !catalog.gone_volumes.contains(id))
}

fn absent_source<'a>(catalog: &Catalog, volume: &'a Volume) -> Option<&'a SourceBackup> {
    volume.source_backup.as_ref().filter(|source| catalog.volumes.values().all(|it| it.id != source.volume_id))
}

/// Records an operator's statement that the volume from whose backup `name` was filled runs in no cluster any more.
///
/// # Errors
/// The volume does not exist, was not filled from a backup, or this cluster has the volume of that backup.
pub fn adopt_backups(edit: &mut Edit<'_>, name: &str) -> Result<(), Error> {
    let Some(id) = absent_source(&edit.catalog, edit.catalog.volume(name)?).map(|source| source.volume_id) else {
        return Err(Error::usage(format!(
            "{name} was not filled from the backup of a volume that this cluster lacks; omit --adopt-backups"
        )));
    };
    edit.require_safe_defaults_level();
    record_gone_volume(edit, id);
    Ok(())
}

/// Records that the volume with this id runs in no cluster any more, if the catalog's level allows that.
pub(super) fn record_gone_volume(edit: &mut Edit<'_>, id: u64) {
    if edit.has_safe_defaults_level() && !edit.catalog.gone_volumes.contains(&id) {
        let gone = &mut edit.catalog.gone_volumes;
        gone.push(id);
        gone.drain(..gone.len().saturating_sub(GONE_VOLUMES_MAX));
    }
}

/// Makes a new volume wait for its backup. It gets its mount afterwards, so that no node formats it.
pub fn await_restore(edit: &mut Edit<'_>, volume: &mut Volume) {
    (volume.mount, volume.restore) =
        (None, Some(Restore { id: edit.random(), is_new_volume: true, ..Restore::default() }));
}

/// Records whether the restore that has just begun is an import. Either kind can take the place of an interrupted other one.
pub fn record_restore_kind(edit: &mut Edit<'_>, name: &str, import: Option<ImportIntent>) {
    if let Some(intent) = edit.catalog.volumes.get_mut(name).and_then(|volume| volume.restore_intent.as_mut()) {
        intent.import = import;
    }
}

/// The command that has begun to restore a volume, and has not ended.
#[must_use]
pub fn restore_intent(volume: &Volume) -> Option<&RestoreIntent> {
    volume.restore_intent.as_ref()
}

/// Forgets the command of a restore, unless the volume still awaits its data.
pub fn end_restore_intent(edit: &mut Edit<'_>, name: &str) {
    if let Some(volume) = edit.catalog.volumes.get_mut(name).filter(|volume| volume.restore.is_none()) {
        volume.restore_intent = None;
    }
}

/// Why a volume has no room for a snapshot of the data that a restore replaces.
#[must_use]
pub fn restore_snapshot_obstacle(catalog: &Catalog, volume: &Volume, offers: &NodeOffers) -> Option<String> {
    if volume.snapshots.len() >= SNAPSHOTS_MAX {
        return Some(format!("the volume has {SNAPSHOTS_MAX} snapshots, which is the limit"));
    }
    // The restore replaces every block, so a thin snapshot may come to take the whole size too.
    let mut offers = offers.clone();
    for usage in offers.values_mut().map(|offer| &mut offer.usage) {
        (usage.free, usage.is_thin) = (usage.bulk_room().unwrap_or(usage.free), false);
    }
    volume.copies.iter().filter(|(node, _)| offers.contains_key(*node)).find_map(|(node, copy)| {
        let pool = copy.disk.pool.as_ref().unwrap_or(&volume.pool);
        Some(check_room(catalog, &offers, (pool, node), volume.size).err()?.message)
    })
}

/// The name of the finished snapshot with the data from before a volume's unfinished restore.
#[must_use]
pub fn restore_snapshot(volume: &Volume) -> Option<&String> {
    let id = volume.restore.as_ref()?.snapshot?;
    volume.snapshots.iter().find(|(_, it)| it.id == id && is_finished(it) && !it.is_lost()).map(|(name, _)| name)
}

/// Records that `node` is about to overwrite a volume, and returns the id of the restore.
///
/// # Errors
/// The volume does not exist, is busy or attached, or has another Primary.
pub fn begin_restore(edit: &mut Edit<'_>, name: &str, node: &str, backup: &str) -> Result<u64, Error> {
    if let Some(operation) = &edit.volume(name)?.operation {
        return Err(Error::busy(name, operation.kind.command()));
    }
    check_not_attached(edit.state, name, |_| true)?;
    super::kept_snapshots::check_has_data(&edit.catalog, name)?;
    if holder(edit.state, name) != Some(node) {
        return Err(superseded(name));
    }
    cancel_scheduled_snapshot(edit, name);
    let id = edit.random();
    let volume = edit.volume(name)?;
    check_snapshots_are_finished(name, volume)?;
    volume.awaits_format = false;
    let earlier = volume.restore.take().filter(|it| it.stage != RestoreStage::Saving);
    let is_new_volume = earlier.as_ref().is_some_and(|it| it.is_new_volume);
    let of_creation = volume.restore_intent.take().filter(|_| is_new_volume).unwrap_or_default();
    volume.restore_intent = Some(RestoreIntent { node: node.into(), backup: backup.into(), ..of_creation });
    let stage = if earlier.is_some() { RestoreStage::Writing } else { RestoreStage::Saving };
    volume.restore =
        Some(Restore { id, stage, node: node.into(), backup: backup.into(), ..earlier.unwrap_or_default() });
    Ok(id)
}

/// Requests the snapshot of the data, and returns its name and its id. `None` if an earlier attempt has changed the data.
///
/// # Errors
/// The restore has ended, or the snapshot is refused.
pub fn request_restore_snapshot(edit: &mut Edit<'_>, name: &str, id: u64) -> Result<Option<(String, u64)>, Error> {
    if current(edit, name, id)?.stage != RestoreStage::Saving {
        return Ok(None);
    }
    let volume = edit.volume(name)?;
    let last = volume.snapshots.keys().filter_map(|it| it.strip_prefix(SNAPSHOT_PREFIX)?.parse::<u32>().ok()).max();
    // The record refuses every other snapshot.
    let snapshot = format!("{SNAPSHOT_PREFIX}{}", u64::from(last.unwrap_or(0)) + 1);
    let record = volume.restore.take();
    let snapshot_id = request_snapshot(edit, name, &snapshot, false)?;
    edit.volume(name)?.restore = record.map(|record| Restore { snapshot: Some(snapshot_id), ..record });
    Ok(Some((snapshot, snapshot_id)))
}

/// Records that the writes of a restore begin.
///
/// # Errors
/// The restore has ended.
pub fn begin_restore_writes(edit: &mut Edit<'_>, name: &str, id: u64) -> Result<(), Error> {
    current(edit, name, id)?.stage = RestoreStage::Writing;
    Ok(())
}

/// Ends a restore, or its undo, whose writes are all durable.
///
/// # Errors
/// Another writer has taken over, or the Primary has changed.
pub fn finish_restore(edit: &mut Edit<'_>, name: &str, id: u64) -> Result<(), Error> {
    let record = current(edit, name, id)?.clone();
    let mut volume = edit.volume(name)?.clone();
    if record.stage == RestoreStage::Undoing {
        edit.event(EventKind::RolledBack, name, &record.node, restore_snapshot(&volume).map_or("", String::as_str));
    } else {
        replace_contents(edit, &mut volume);
        // A new volume has yet to get its mount and its size.
        volume.restore_intent.take_if(|intent| !intent.is_new_volume);
    }
    edit.catalog.volumes.insert(name.into(), Volume { restore: None, ..volume });
    Ok(())
}

/// Takes a restore from its writer `id`, which is gone. Returns the id and the snapshot with which the Primary `node` undoes it.
pub fn take_over_restore(
    edit: &mut Edit<'_>,
    name: &str,
    id: u64,
    node: &str,
    may_undo: bool,
) -> Option<(u64, String)> {
    let new_id = edit.random();
    let is_primary = holder(edit.state, name) == Some(node);
    let volume = edit.catalog.volumes.get_mut(name)?;
    let snapshot =
        restore_snapshot(volume).filter(|it| may_undo && volume.snapshots[*it].parts.contains_key(node)).cloned();
    let record = volume.restore.take_if(|it| it.id == id && is_primary)?;
    if record.stage == RestoreStage::Saving {
        let unneeded = volume.snapshots.iter().find(|(_, it)| Some(it.id) == record.snapshot)?.0.clone();
        return delete_snapshot(edit, name, &unneeded).ok().and(None);
    }
    let stage = if snapshot.is_some() { RestoreStage::Undoing } else { RestoreStage::Incomplete };
    volume.restore = Some(Restore { id: new_id, stage, node: node.into(), ..record.clone() });
    if record.stage == RestoreStage::Writing {
        edit.event(EventKind::RestoreFailed, name, &record.node, "it was interrupted");
    }
    Some((new_id, snapshot?))
}

/// Refuses a snapshot of half-restored data. An operator may take one of an incomplete volume, to clone what is left.
pub(super) fn check_allows_snapshot(name: &str, volume: &Volume, is_scheduled: bool) -> Result<(), Error> {
    match &volume.restore {
        Some(it) if is_scheduled || it.stage != RestoreStage::Incomplete => Err(Error::busy(name, "restore")),
        _ => Ok(()),
    }
}

/// Refuses to delete the snapshot that would undo a running restore.
pub(super) fn check_snapshot_is_spare(name: &str, volume: &Volume, snapshot: u64) -> Result<(), Error> {
    match &volume.restore {
        Some(it) if it.snapshot == Some(snapshot) && it.stage != RestoreStage::Incomplete => {
            Err(Error::busy(name, "restore"))
        }
        _ => Ok(()),
    }
}

/// The record of the restore `id`, while its node is still the Primary.
fn current<'e>(edit: &'e mut Edit<'_>, name: &str, id: u64) -> Result<&'e mut Restore, Error> {
    let primary = holder(edit.state, name);
    edit.volume(name)?
        .restore
        .as_mut()
        .filter(|it| it.id == id && primary == Some(it.node.as_str()))
        .ok_or_else(|| superseded(name))
}

fn superseded(name: &str) -> Error {
    Error::of(
        ErrorKind::Conflict,
        format!("the restore of {name} has ended, because its connection was lost or the Primary has changed"),
    )
}

//! Decides which scheduled snapshots are deleted: those beyond `--keep`, and those that take the room of a rollback.
//!
//! Invariants: a snapshot that an operator or another schedule took is never deleted here. A run stops deleting once it has freed what its
//! own snapshot took, so a pool that other data fills for a while does not cost the volume its history.

use super::create::{is_finished, room_for_disk};
use super::snapshot_holds::is_held;
use super::{
    Catalog, Edit, PoolUsage, SNAPSHOTS_MAX, Snapshot, SnapshotSeries, Volume, claimed_by, copy_pool, delete_snapshot,
    format_size, group_members,
};
use shimai_model::Error;

/// From this usage of a thin pool, at which the health has a warning, the number of scheduled snapshots stops growing.
const THIN_PERCENT_HIGH: u8 = 80;
/// From this usage, the number falls by one with each run. Rollbacks are refused at 95 %.
const THIN_PERCENT_CRITICAL: u8 = 90;

/// The sequence number for a new snapshot of a volume.
pub(super) fn next_sequence(volume: &Volume) -> u64 {
    volume.snapshots.values().map(|snapshot| snapshot.sequence).max().unwrap_or(0) + 1
}

/// The readable snapshots of a series, oldest first. Only the time orders those without a sequence number, so the
/// caller names the one that it has just taken.
fn in_order<'a>(volume: &'a Volume, series: &SnapshotSeries, newest: Option<&str>) -> Vec<(&'a String, &'a Snapshot)> {
    let mut all: Vec<_> = volume
        .snapshots
        .iter()
        .filter(|(_, it)| it.is_scheduled && it.series == *series && is_finished(it) && !it.is_lost())
        .collect();
    all.sort_by_key(|(name, it)| (Some(name.as_str()) == newest, it.sequence, it.at));
    all
}

pub(super) fn newest_of_series<'a>(volume: &'a Volume, series: &SnapshotSeries) -> Option<&'a Snapshot> {
    in_order(volume, series, None).pop().map(|(_, snapshot)| snapshot)
}

/// Whether a snapshot, or another one of its group, is attached.
fn is_attached(catalog: &Catalog, volume: &str, name: &str, snapshot: &Snapshot) -> bool {
    let has_reader = |volume: &str| catalog.volumes[volume].readers.iter().any(|it| it.snapshot() == Some(name));
    has_reader(volume)
        || snapshot.group.is_some() && group_members(catalog, snapshot).iter().any(|(volume, _)| has_reader(volume))
}

/// Deletes a snapshot with the others of its group, and returns true. Deletes none while a clone, a rollback or a backup
/// is reading one of them.
fn delete_with_group(edit: &mut Edit<'_>, volume: &str, name: &str) -> bool {
    let catalog = &edit.catalog;
    let Some(snapshot) = catalog.volumes.get(volume).and_then(|it| it.snapshots.get(name)) else { return false };
    let members =
        if snapshot.group.is_some() { group_members(catalog, snapshot) } else { vec![(volume.to_owned(), snapshot)] };
    let is_read = is_attached(catalog, volume, name, snapshot)
        || members.iter().any(|(volume, member)| {
            let mut schedules = catalog.volumes[volume].all_schedules();
            catalog.reader_of(member).is_some()
                || is_held(edit.state, member)
                || schedules.any(|(_, it)| it.snapshot_id == Some(member.id) && claimed_by(edit.state, it).is_some())
        });
    let volumes: Vec<String> = members.into_iter().map(|(volume, _)| volume).collect();
    !is_read && volumes.iter().all(|volume| delete_snapshot(edit, volume, name).is_ok())
}

/// The names of the snapshots of a series beyond the newest `keep`, oldest first.
pub(super) fn beyond(volume: &Volume, series: &SnapshotSeries, keep: usize, newest: Option<&str>) -> Vec<String> {
    let all = in_order(volume, series, newest);
    all[..all.len().saturating_sub(keep)].iter().map(|(name, _)| (*name).clone()).collect()
}

/// Cancels the scheduled snapshot that is being taken of a volume, which would make a rollback wait for a whole copy.
/// Returns whether there was one.
pub fn cancel_scheduled_snapshot(edit: &mut Edit<'_>, volume: &str) -> bool {
    let Some(record) = edit.catalog.volumes.get(volume) else { return false };
    let unfinished = record.snapshots.iter().find(|(_, it)| it.is_scheduled && !is_finished(it));
    let Some((name, series)) = unfinished.map(|(name, it)| (name.clone(), it.series.clone())) else { return false };
    let (owner, id) = series.owner(volume);
    // If the copy has taken longer than the interval, the next run would otherwise be due at once.
    if let Some(schedule) = edit.catalog.volumes.get_mut(owner).and_then(|it| it.schedule_mut(&id)) {
        schedule.last_start = Some(edit.now);
    }
    delete_snapshot(edit, volume, &name).is_ok()
}

/// Takes the newest snapshot of a volume from its schedule if the copy on `node` may lack its data, and returns its name.
///
/// After a forced promotion of that copy, `--keep` would replace the snapshot with one of older data.
pub fn keep_missed_snapshot(edit: &mut Edit<'_>, volume: &str, node: &str) -> Option<String> {
    let finished = edit.catalog.volumes.get_mut(volume)?.snapshots.iter_mut().filter(|(_, it)| is_finished(it));
    let (name, newest) = finished.filter(|(_, it)| !it.parts.contains_key(node)).max_by_key(|(_, it)| it.order())?;
    if !newest.is_scheduled || super::is_in_sync(edit.state, volume, node) {
        return None;
    }
    (newest.is_scheduled, newest.series, newest.group) = Default::default();
    Some(name.clone())
}

/// The usage of a pool on one node, before a scheduled snapshot was taken and at present.
#[derive(Clone, Debug, Default)]
pub struct PoolChange {
    /// The node that has measured the pool.
    pub node: String,
    /// The pool's name.
    pub pool: String,
    /// The usage before the run.
    pub before: PoolUsage,
    /// The present usage.
    pub after: PoolUsage,
    /// Whether a deleted snapshot keeps its space, because the pool has no room to merge it into the next one.
    pub is_merge_blocked: bool,
}

/// The deletions that follow one run of a snapshot schedule.
#[derive(Clone, Debug)]
pub struct SnapshotRetention {
    volume: String,
    volume_id: u64,
    series: SnapshotSeries,
    count_before: usize,
    /// The name of the snapshot that the run takes.
    newest: String,
    /// The names of the snapshots that stay, because no newer one is known to be intact.
    spared: Vec<String>,
}

impl SnapshotRetention {
    /// Begins a run that will take the snapshot `newest` of a volume.
    #[must_use]
    pub fn new(volume: &str, record: &Volume, series: SnapshotSeries, newest: &str) -> Self {
        let count_before = in_order(record, &series, None).len();
        Self {
            volume: volume.into(),
            volume_id: record.id,
            series,
            count_before,
            newest: newest.into(),
            spared: Vec::new(),
        }
    }

    /// The schedule's snapshots of a volume with checksums, newest first, and its `--keep`.
    #[must_use]
    pub fn checkable<'a>(&self, catalog: &'a Catalog) -> Option<(Vec<(&'a String, &'a Snapshot)>, usize)> {
        let (record, keep) = self.find(catalog).filter(|(record, _)| record.has_checksums())?;
        Some((in_order(record, &self.series, Some(&self.newest)).into_iter().rev().collect(), keep))
    }

    /// Excludes the snapshots with these names from all deletions.
    pub fn spare(&mut self, names: &[String]) {
        self.spared.extend_from_slice(names);
    }

    /// The oldest of `all` that may be deleted early. That is the newest only if there is no other.
    fn first_to_go<'a>(&self, catalog: &Catalog, all: &[(&'a String, &Snapshot)]) -> Option<&'a String> {
        // An attachment can last for any time, so the schedule cannot wait for its end.
        let unattached =
            all.iter().take(all.len().max(2) - 1).filter(|(name, it)| !is_attached(catalog, &self.volume, name, it));
        unattached.map(|(name, _)| *name).find(|name| !self.spared.contains(name))
    }

    /// The volume and its `--keep`, unless the volume or the schedule has been deleted during the run.
    fn find<'a>(&self, catalog: &'a Catalog) -> Option<(&'a Volume, usize)> {
        let record = catalog.volumes.get(&self.volume).filter(|record| record.id == self.volume_id)?;
        let (owner, id) = self.series.owner(&self.volume);
        Some((record, catalog.volumes.get(owner)?.schedule(&id)?.keep? as usize))
    }

    /// Deletes the snapshots beyond `--keep`. One that is being read stays until a later run.
    pub fn delete_expired(&self, edit: &mut Edit<'_>) {
        let Some((record, keep)) = self.find(&edit.catalog) else { return };
        for name in beyond(record, &self.series, keep, Some(&self.newest)) {
            if !self.spared.contains(&name) {
                delete_with_group(edit, &self.volume, &name);
            }
        }
    }

    /// Deletes one more snapshot if the schedule stands in the way of a rollback, and returns the error that the run
    /// reports for that. The caller measures the pools again and repeats the call until it returns `None`.
    pub fn make_room(&self, edit: &mut Edit<'_>, pools: &[PoolChange]) -> Option<Error> {
        let (record, _) = self.find(&edit.catalog)?;
        let over_limit = self.beyond_limit(&edit.catalog, record);
        let (name, message) =
            over_limit.or_else(|| pools.iter().find_map(|pool| self.beyond_room(&edit.catalog, record, pool)))?;
        delete_with_group(edit, &self.volume, &name).then(|| Error::new(message))
    }

    /// The snapshot to delete so that a rollback can save the data that it replaces, and the message.
    fn beyond_limit(&self, catalog: &Catalog, record: &Volume) -> Option<(String, String)> {
        let all = in_order(record, &self.series, Some(&self.newest));
        let name = self.first_to_go(catalog, &all).filter(|name| all.len() > 1 || **name == self.newest)?;
        let volume = &self.volume;
        let message = format!(
            "deleted {volume}@{name} early, because a rollback needs one of the {SNAPSHOTS_MAX} snapshots that a volume can have; delete other snapshots, or lower --keep"
        );
        (record.snapshots.len() >= SNAPSHOTS_MAX).then(|| (name.clone(), message))
    }

    /// The snapshot to delete because the run has left too little room in a pool, and the message.
    fn beyond_room(&self, catalog: &Catalog, record: &Volume, change: &PoolChange) -> Option<(String, String)> {
        let PoolChange { node, pool, before, after, is_merge_blocked } = change;
        let volume = &self.volume;
        let mut stored = in_order(record, &self.series, Some(&self.newest));
        let count = stored.len();
        stored.retain(|(_, it)| it.parts.get(node).is_some_and(|part| part.disk.pool.as_ref() == Some(pool)));
        // Without a new snapshot in the pool, nothing would take the place of the deleted one.
        stored.last().filter(|(name, _)| **name == self.newest)?;
        // Only the newest snapshot can go without a merge.
        let candidates = &stored[if *is_merge_blocked { stored.len() - 1 } else { 0 }..];
        let name = self.first_to_go(catalog, candidates)?;
        let has_older = stored.len() > 1;
        if after.is_thin {
            let percent = after.used_percent;
            let is_due = percent >= THIN_PERCENT_HIGH && count > self.count_before
                || percent >= THIN_PERCENT_CRITICAL && count == self.count_before;
            let message = format!(
                "deleted {volume}@{name} early, because the thin pool {pool} on {node} is {percent}% full; extend the pool, or lower --keep"
            );
            return (is_due && has_older).then(|| (name.clone(), message));
        }
        let needed = rollback_room(
            catalog,
            change,
            stored.iter().map(|(_, it)| room_for_disk(record.stored_bytes(it.size))).sum(),
        );
        // Two snapshots of the same data differ slightly in the space that they take.
        let has_taken_room = before.free.saturating_sub(after.free) > record.size / 100;
        let is_due = match has_older {
            _ if *is_merge_blocked => before.free >= needed,
            // Layers can take the room in steps that are too small for the first condition.
            true => has_taken_room || count > self.count_before || before.free >= needed,
            false => before.free >= needed && count > self.count_before,
        };
        let message = format!(
            "deleted {volume}@{name} early, because a rollback needs {} free in the pool {pool} on {node}; add space to the pool, or lower --keep",
            format_size(needed)
        );
        (is_due && after.free < needed).then(|| (name.clone(), message))
    }
}

/// Whether a pool with `usage` stays within the limits of [`SnapshotRetention::make_room`] when `node` receives a scheduled snapshot.
/// Until the part `is_written`, it counts as a full copy, so that an attempt does not fill the pool even for a moment.
pub(super) fn keeps_room(
    catalog: &Catalog,
    record: &Volume,
    snapshot: &Snapshot,
    node: &str,
    usage: &PoolUsage,
    is_written: bool,
) -> bool {
    if usage.is_thin {
        return is_written || usage.used_percent < THIN_PERCENT_HIGH;
    }
    let room = |it: &Snapshot| room_for_disk(record.stored_bytes(it.size));
    let stored = in_order(record, &snapshot.series, None).into_iter().filter(|(_, it)| it.parts.contains_key(node));
    let reclaimable = stored.map(|(_, it)| room(it)).sum::<u64>() + room(snapshot);
    let pool = copy_pool(record, Some(node)).to_owned();
    let change = PoolChange { node: node.to_owned(), pool, after: usage.clone(), ..PoolChange::default() };
    let unwritten = if is_written { 0 } else { room(snapshot) };
    usage.free >= rollback_room(catalog, &change, reclaimable) + unwritten
}

/// The free space for the largest rollback in a pool that would fit if `reclaimable` more bytes were free.
fn rollback_room(catalog: &Catalog, PoolChange { node, pool, after, .. }: &PoolChange, reclaimable: u64) -> u64 {
    let mut unallocated = after.total;
    let mut needs = Vec::new();
    for volume in catalog.volumes.values() {
        let Some(copy) = volume.copies.get(node) else { continue };
        if copy.disk.pool.as_ref() == Some(pool) {
            unallocated = unallocated.saturating_sub(volume.size);
        }
        if copy.disk.pool.as_ref().unwrap_or(&volume.pool) == pool {
            needs.extend(volume.snapshots.values().map(|snapshot| room_for_disk(volume.stored_bytes(snapshot.size))));
        }
    }
    let attainable = unallocated.min(after.free.saturating_add(reclaimable));
    needs.into_iter().filter(|needed| *needed <= attainable).max().unwrap_or(0)
}

#[cfg(test)]
mod tests;

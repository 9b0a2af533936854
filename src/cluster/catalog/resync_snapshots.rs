//! The snapshots that a copy of a multi-copy volume takes of its own disk before a resync overwrites it.
//!
//! | Snapshot | Taken on | Removed |
//! |---|---|---|
//! | `before-resync-NODE` | an asynchronous copy, whose site would have no consistent image during the resync | when the resync has finished |
//! | `before-force-EPOCH-NODE` | a copy that a forced grant has discarded | by an operator |
//!
//! Nothing writes to the disk at that time, so the snapshot is `Taken` from the start and needs no Primary.

use super::copy_set::{discarding_force, last_forced_epoch};
use super::create::is_finished;
use super::{Disk, Edit, SNAPSHOTS_MAX, Snapshot, SnapshotPart, SnapshotState, Volume, copy_set, delete_snapshot};
use crate::state::ClusterState;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;

/// The start of the names of the snapshots that last only for one resync.
pub(super) const RESYNC_PREFIX: &str = "before-resync-";
const FORCE_PREFIX: &str = "before-force-";

/// Whether a snapshot lasts only for the resync of one copy, so that no other node needs it.
pub(super) fn is_resync_snapshot(volume: &Volume, name: &str) -> bool {
    volume.is_multi_copy && name.strip_prefix(RESYNC_PREFIX).is_some_and(|node| volume.copies.contains_key(node))
}

/// The name of the snapshot that `node` has to take before a resync, if any.
#[must_use]
pub fn due_resync_snapshot(state: &ClusterState, volume: &str, node: &str) -> Option<String> {
    resync_snapshot_name(state, volume, node)
        .filter(|name| !name.starts_with(FORCE_PREFIX) || !has_resync_snapshot(state, volume, node))
}

/// Whether `node` has finished the snapshot that its next resync needs.
#[must_use]
pub fn has_resync_snapshot(state: &ClusterState, volume: &str, node: &str) -> bool {
    let snapshot = resync_snapshot_name(state, volume, node)
        .and_then(|name| state.catalog.volumes.get(volume)?.snapshots.get(&name));
    snapshot.is_some_and(|it| it.parts.values().all(|part| part.is_ready))
}

fn resync_snapshot_name(state: &ClusterState, volume: &str, node: &str) -> Option<String> {
    let (set, record) = copy_set(state, volume).zip(state.grants.record(volume))?;
    let entry = state.catalog.volumes.get(volume)?;
    let copy = entry.copies.get(node).filter(|copy| copy.disk.pool.is_some())?;
    if let Some(epoch) = discarding_force(state, volume, node, copy) {
        return Some(format!("{FORCE_PREFIX}{epoch}-{node}"));
    }
    let serving = record.holder.as_ref().and_then(|holder| set.site_of(&holder.node)).unwrap_or(set.site);
    (set.site_of(node)? != serving).then(|| [RESYNC_PREFIX, node].concat())
}

/// Records the snapshot that is due, in place of an older one of that name. Returns false if none is due.
/// [`record_part`](super::record_part) finishes it when the node has built `part`.
///
/// # Errors
/// The volume has too many snapshots, or a clone is reading the older one.
pub fn begin_resync_snapshot(edit: &mut Edit<'_>, volume: &str, node: &str, part: &Disk) -> Result<bool, Error> {
    let Some(name) = due_resync_snapshot(edit.state, volume, node) else { return Ok(false) };
    if edit.volume(volume)?.snapshots.contains_key(&name) {
        delete_snapshot(edit, volume, &name)?;
    }
    let id = edit.random();
    let at = edit.now;
    let incarnation = edit.state.start_of(node);
    let entry = edit.volume(volume)?;
    // Each copy has at most one snapshot for a resync, so those may exceed the limit.
    if entry.snapshots.len() >= SNAPSHOTS_MAX && !name.starts_with(RESYNC_PREFIX) {
        let message = format!("{volume} has {SNAPSHOTS_MAX} snapshots, which is the limit; delete one");
        return Err(Error::of(ErrorKind::NoSpace, message).next(format!("snapshot list {volume}")));
    }
    let parts = [(node.to_owned(), SnapshotPart { disk: part.clone(), incarnation, ..SnapshotPart::default() })].into();
    let snapshot = Snapshot { id, at, size: entry.size, state: SnapshotState::Taken, parts, ..Snapshot::default() };
    entry.snapshots.insert(name, snapshot);
    Ok(true)
}

/// Refuses a change of a volume that has an unfinished snapshot. The error is transient if only a resync waits for that.
pub(super) fn check_snapshots_are_finished(name: &str, volume: &Volume) -> Result<(), Error> {
    let mut result = Ok(());
    for (snapshot, record) in volume.snapshots.iter().filter(|(_, record)| !is_finished(record)) {
        let has_prefix = [RESYNC_PREFIX, FORCE_PREFIX].iter().any(|prefix| snapshot.starts_with(prefix));
        let node = record.parts.keys().find(|node| volume.is_multi_copy && has_prefix && snapshot.ends_with(*node));
        let Some(node) = node else { return Err(Error::busy(name, "snapshot create")) };
        let message = format!(
            "cannot change {name}: {node} is still taking the snapshot {name}@{snapshot} before its resync; check the pool there, and try again"
        );
        result = Err(Error::new(message).next(format!("volume show {name}")).transient());
    }
    result
}

/// Whether [`finish_resync`] has anything to do.
#[must_use]
pub fn has_resync_to_finish(state: &ClusterState, volume: &str, node: &str) -> bool {
    state.catalog.volumes.get(volume).filter(|entry| entry.is_multi_copy).is_some_and(|entry| {
        entry.snapshots.contains_key(&[RESYNC_PREFIX, node].concat())
            || entry.copies.get(node).is_some_and(|copy| copy.forced_epoch != last_forced_epoch(state, volume))
    })
}

/// Records that a resync has made the disk on `node` consistent again, and deletes its snapshot for that resync.
///
/// `ended` is the state when the resync ended. The next resync may have taken its own snapshot since then.
pub fn finish_resync(edit: &mut Edit<'_>, ended: &ClusterState, volume: &str, node: &str) {
    let epoch = last_forced_epoch(ended, volume);
    let name = [RESYNC_PREFIX, node].concat();
    if let Some(copy) = edit.catalog.volumes.get_mut(volume).and_then(|entry| entry.copies.get_mut(node)) {
        copy.forced_epoch = copy.forced_epoch.max(epoch);
    }
    let disk =
        |state: &ClusterState| Some(state.catalog.volumes.get(volume)?.snapshots.get(&name)?.parts.get(node)?.disk.id);
    if disk(ended) == disk(edit.state) {
        // There may be none. One that a clone is reading stays until the next resync.
        let _ = delete_snapshot(edit, volume, &name);
    }
}

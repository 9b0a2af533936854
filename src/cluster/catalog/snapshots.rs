//! The decisions about snapshots.
//!
//! ```text
//! Requested ─the holder─▶ Taking ─all parts captured at one instant─▶ Taken ─each node─▶ its part is ready
//! ```
//!
//! A *part* is the snapshot's disk on one node. Capturing it cannot be repeated, because the instant has passed. So a part
//! whose daemon is lost before the part is ready gets a tombstone, and a snapshot without parts is removed.

use std::collections::BTreeMap;

use super::create::is_finished;
use super::resync_snapshots::{RESYNC_PREFIX, check_snapshots_are_finished};
use super::tombstones::Cause;
use super::{
    Disk, DiskId, Edit, Failure, MountState, SNAPSHOTS_MAX, Snapshot, SnapshotPart, SnapshotState, check_name,
    copy_set, group_members, has_lost_disk, holder, is_in_sync, is_online,
};
use crate::state::timeline::EventKind;
use crate::state::{ClusterState, Incarnation};
use crate::status::Timestamp;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;
use shimai_model::lookup::Object;

/// What the holder has observed while it captured a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Capture {
    /// The epoch of the grant under which writes were paused.
    pub epoch: u64,
    /// The nodes whose parts are not of that instant, each with the reason.
    pub failures: BTreeMap<String, String>,
    /// Whether a mounted file system was frozen.
    pub was_frozen: bool,
    /// How long writes were paused, in microseconds.
    pub pause_micros: u64,
    /// The date of the checkpoint that was created during the pause.
    pub checkpoint_at: Option<Timestamp>,
}

/// Plans a snapshot with a part on each online node whose copy is in sync and in the site of the Primary, and returns its id.
///
/// # Errors
/// The name is invalid or in use, the volume is busy or not served, or it has too many snapshots.
pub fn request_snapshot(edit: &mut Edit<'_>, volume: &str, name: &str, is_scheduled: bool) -> Result<u64, Error> {
    check_name("snapshot", name)?;
    super::kept_snapshots::check_has_data(&edit.catalog, volume)?;
    // A pair can get more copies later.
    let is_reserved = |node: &str| copy_set(edit.state, volume).is_some() || edit.state.members.contains_key(node);
    if name.strip_prefix(RESYNC_PREFIX).is_some_and(is_reserved) {
        let message =
            format!("invalid snapshot name {name:?}: the cluster deletes snapshots that begin with {RESYNC_PREFIX}");
        return Err(Error::usage(message));
    }
    let state = edit.state;
    let record = edit.catalog.volume(volume)?.clone();
    if record.snapshots.contains_key(name) {
        let message = format!("the snapshot {volume}@{name} already exists");
        return Err(Error::of(ErrorKind::Exists, message).next(format!("snapshot list {volume}")));
    }
    let busy_with = match &record.operation {
        Some(operation) => Some(operation.kind.command()),
        None if record.mount.as_ref().is_some_and(|mount| mount.state == MountState::Unformatted) => {
            Some("volume create")
        }
        None if record.needs_resize => Some("volume grow"),
        None => None,
    };
    if let Some(command) = busy_with {
        return Err(Error::busy(volume, command));
    }
    super::restores::check_allows_snapshot(volume, &record, is_scheduled)?;
    check_snapshots_are_finished(volume, &record)?;
    if record.snapshots.len() >= SNAPSHOTS_MAX {
        let message = format!("{volume} has {SNAPSHOTS_MAX} snapshots, which is the limit; delete one");
        return Err(Error::of(ErrorKind::NoSpace, message).next(format!("snapshot list {volume}")));
    }
    let Some(primary) = holder(state, volume).filter(|node| is_online(state, node)) else {
        // The Primary follows a migratable attachment at a time that the caller cannot know.
        let is_migratable = record.attachment.as_ref().is_some_and(|it| it.forwarding.is_some());
        let error = Error::new(no_primary(volume)).with_kind(ErrorKind::Refused).next(format!("why {volume}"));
        return Err(error.transient_if(is_migratable && holder(state, volume).is_none()));
    };
    // Writes would stay paused until a copy in another site has confirmed them.
    let is_near = |node: &str| copy_set(state, volume).is_none_or(|set| set.site_of(node) == set.site_of(primary));
    let sequence = super::snapshot_retention::next_sequence(&record);
    let mut snapshot =
        Snapshot { id: edit.random(), at: edit.now, size: record.size, is_scheduled, sequence, ..Snapshot::default() };
    for (node, copy) in record
        .copies
        .iter()
        .filter(|(node, _)| is_online(state, node) && is_in_sync(state, volume, node) && is_near(node))
    {
        // An adopted disk is in no pool.
        let pool = copy.disk.pool.as_ref().unwrap_or(&record.pool);
        if !edit.catalog.has_pool_on(pool, node) {
            let message = format!("the snapshots of {volume} need the pool {pool}, which {node} does not have");
            return Err(Error::new(message).next("pool list"));
        }
        // A layer is found by the name of its file, which must begin like that of its parent.
        let newest = record.snapshots.values().filter_map(|it| Some((it.order(), &it.parts.get(node)?.disk)));
        let label = newest.max_by_key(|(order, _)| *order).and_then(|(_, disk)| disk.label.clone());
        let part = SnapshotPart {
            disk: Disk { label, ..edit.new_disk(volume, pool) },
            incarnation: state.start_of(node),
            ..SnapshotPart::default()
        };
        snapshot.parts.insert(node.clone(), part);
    }
    if snapshot.parts.is_empty() {
        let message = format!("{volume} has no copy that is online and in sync");
        return Err(Error::new(message).next(format!("why {volume}")));
    }
    let id = snapshot.id;
    let record = edit.volume(volume)?;
    record.snapshots.insert(name.into(), snapshot);
    record.failure = None;
    Ok(id)
}

/// Records that `node` coordinates a requested snapshot. Returns the snapshot and the epoch of the node's grant.
///
/// # Errors
/// The snapshot is gone or has begun, or the node does not hold the grant.
pub fn begin_snapshot(edit: &mut Edit<'_>, volume: &str, id: u64, node: &str) -> Result<(Snapshot, u64), Error> {
    let state = edit.state;
    let grant = held_epoch(state, volume, node).zip(state.start_of(node));
    let snapshot =
        find(edit, volume, id).map(|(_, snapshot)| snapshot).filter(|it| it.state == SnapshotState::Requested);
    let Some((snapshot, (epoch, incarnation))) = snapshot.zip(grant) else {
        return Err(Error::new(primary_changed(volume)));
    };
    snapshot.state = SnapshotState::Taking { node: node.into(), incarnation };
    Ok((snapshot.clone(), epoch))
}

/// Records the outcome of the capture that `node` has coordinated, and discards the parts that are not of its instant.
pub fn record_capture(edit: &mut Edit<'_>, volume: &str, id: u64, node: &str, outcome: &Result<Capture, String>) {
    let epoch = held_epoch(edit.state, volume, node);
    let now = edit.now;
    let awaits_format = edit.catalog.volumes.get(volume).is_some_and(|it| it.awaits_format);
    let Some((_, snapshot)) = find(edit, volume, id) else { return };
    if !matches!(&snapshot.state, SnapshotState::Taking { node: coordinator, .. } if coordinator == node) {
        return;
    }
    match outcome {
        Ok(capture) if epoch == Some(capture.epoch) => {
            (snapshot.state, snapshot.awaits_format) = (SnapshotState::Taken, awaits_format);
            (snapshot.at, snapshot.has_checkpoint) =
                (capture.checkpoint_at.unwrap_or(now), capture.checkpoint_at.is_some());
            (snapshot.was_frozen, snapshot.pause_micros) = (capture.was_frozen, capture.pause_micros);
            for (node, reason) in &capture.failures {
                discard_part(edit, volume, id, node, reason);
            }
        }
        Ok(_) => abandon(edit, volume, id, &primary_changed(volume)),
        Err(reason) => abandon(edit, volume, id, reason),
    }
}

/// Records that a full pool is the reason why [`record_capture`] has removed a snapshot.
pub fn record_lack_of_space(edit: &mut Edit<'_>, volume: &str, id: u64) {
    let failure = edit.catalog.volumes.get_mut(volume).and_then(|it| it.failure.as_mut());
    if let Some(failure) = failure.filter(|it| it.operation == id) {
        failure.kind = Some(ErrorKind::NoSpace);
    }
}

/// Records the path of a part that its node has finished, or why the node could not finish it.
pub fn record_part(edit: &mut Edit<'_>, volume: &str, disk: DiskId, outcome: &Result<String, String>) {
    let Some(record) = edit.catalog.volumes.get_mut(volume) else { return };
    let found = record.snapshots.values_mut().filter(|it| it.state == SnapshotState::Taken).find_map(|snapshot| {
        let (node, part) = snapshot.parts.iter_mut().find(|(_, part)| part.disk.id == disk && !part.is_ready)?;
        Some((snapshot.id, node.clone(), part))
    });
    let Some((id, node, part)) = found else { return };
    match outcome {
        Ok(path) => {
            (part.disk.path, part.is_ready, part.incarnation) = (path.clone(), true, None);
            report_if_finished(edit, volume, id);
        }
        Err(reason) => discard_part(edit, volume, id, &node, reason),
    }
}

/// Removes a snapshot, also an unfinished one, and orders its nodes to delete its disks.
///
/// # Errors
/// There is no such snapshot, or a clone or rollback is reading it.
pub fn delete_snapshot(edit: &mut Edit<'_>, volume: &str, name: &str) -> Result<Snapshot, Error> {
    let snapshot = Object::Snapshot(volume).find(&edit.catalog.volume(volume)?.snapshots, name)?.clone();
    super::restores::check_snapshot_is_spare(volume, edit.catalog.volume(volume)?, snapshot.id)?;
    super::forwarded_attachments::check_no_reader(volume, edit.catalog.volume(volume)?, |it| {
        it.snapshot() == Some(name)
    })?;
    if let Some(reader) = edit.catalog.reader_of(&snapshot) {
        let message =
            format!("the snapshot {volume}@{name} is being copied to {reader}; try again when that has finished");
        return Err(Error::of(ErrorKind::InUse, message).next(format!("volume show {reader}")));
    }
    edit.volume(volume)?.snapshots.remove(name);
    for (node, disk) in snapshot.disks() {
        edit.retire(node, disk.clone(), Cause::Deleted);
    }
    edit.event(EventKind::SnapshotDeleted, volume, &node_list(&snapshot), name);
    if !is_finished(&snapshot) {
        abandon_group(edit, &snapshot, &format!("the snapshot {volume}@{name} was removed before it was finished"));
    }
    Ok(snapshot)
}

/// Whether [`advance_snapshots`] has anything to do.
#[must_use]
pub fn has_stalled_snapshots(state: &ClusterState) -> bool {
    !stalled(state).is_empty()
}

/// Discards the unfinished snapshots and parts whose daemons are offline or have restarted. The leader calls it.
pub fn advance_snapshots(edit: &mut Edit<'_>) {
    let state = edit.state;
    for Stalled { volume, id, part, reason } in stalled(state) {
        match part {
            Some(node) => discard_part(edit, volume, id, node, &reason),
            None => abandon(edit, volume, id, &reason),
        }
    }
}

/// A snapshot, or one part of it, that no daemon can finish.
struct Stalled<'a> {
    volume: &'a str,
    id: u64,
    part: Option<&'a str>,
    reason: String,
}

fn stalled(state: &ClusterState) -> Vec<Stalled<'_>> {
    let loss = |node: &str, incarnation: Option<Incarnation>| {
        (!is_online(state, node) || state.start_of(node) != incarnation)
            .then(|| format!("{node} went offline or restarted before the snapshot was finished"))
    };
    let mut found = Vec::new();
    for (volume, record) in &state.catalog.volumes {
        for (name, snapshot) in record.snapshots.iter().filter(|(_, snapshot)| !is_finished(snapshot)) {
            // A node whose pool hangs cannot end its part. Before a resync, its report may still be of the time without a disk.
            let disk_loss = |node: &str| {
                (!name.starts_with(RESYNC_PREFIX) && has_lost_disk(state, volume, node))
                    .then(|| format!("{node} lost its disk before the snapshot was finished"))
            };
            let whole = match &snapshot.state {
                SnapshotState::Requested => {
                    holder(state, volume).is_none_or(|node| !is_online(state, node)).then(|| no_primary(volume))
                }
                SnapshotState::Taking { node, incarnation } => loss(node, Some(*incarnation)),
                SnapshotState::Taken => None,
            };
            let unready = snapshot.parts.iter().filter(|(_, part)| !part.is_ready);
            let parts = unready.filter_map(|(node, part)| {
                Some((Some(node.as_str()), loss(node, part.incarnation).or_else(|| disk_loss(node))?))
            });
            let all = whole.map(|reason| (None, reason)).into_iter().chain(parts);
            found.extend(all.map(|(part, reason)| Stalled { volume, id: snapshot.id, part, reason }));
        }
    }
    found
}

fn held_epoch(state: &ClusterState, volume: &str, node: &str) -> Option<u64> {
    state.grants.record(volume).filter(|_| holder(state, volume) == Some(node)).map(|record| record.epoch)
}

fn find<'e>(edit: &'e mut Edit<'_>, volume: &str, id: u64) -> Option<(String, &'e mut Snapshot)> {
    let mut snapshots = edit.catalog.volumes.get_mut(volume)?.snapshots.iter_mut();
    snapshots.find(|(_, snapshot)| snapshot.id == id).map(|(name, snapshot)| (name.clone(), snapshot))
}

/// Discards one part. Without its last part, the snapshot is removed.
fn discard_part(edit: &mut Edit<'_>, volume: &str, id: u64, node: &str, reason: &str) {
    let Some((name, snapshot)) = find(edit, volume, id).filter(|(_, it)| it.parts.contains_key(node)) else { return };
    if snapshot.parts.len() == 1 {
        return abandon(edit, volume, id, reason);
    }
    let Some(part) = snapshot.parts.remove(node) else { return };
    edit.retire(node, part.disk, Cause::NeverUsed);
    edit.event(EventKind::SnapshotFailed, volume, node, &format!("{volume}@{name} is not stored on {node}: {reason}"));
    report_if_finished(edit, volume, id);
}

/// Removes an unfinished snapshot and the others of its group.
fn abandon(edit: &mut Edit<'_>, volume: &str, id: u64, reason: &str) {
    if let Some(snapshot) = abandon_one(edit, volume, id, reason) {
        abandon_group(edit, &snapshot, &format!("{volume}: {reason}"));
    }
}

/// Removes the other snapshots in the group of one that has failed, unless a clone or a rollback already reads them.
fn abandon_group(edit: &mut Edit<'_>, failed: &Snapshot, reason: &str) {
    let members = group_members(&edit.catalog, failed).into_iter();
    let unread: Vec<_> =
        members.filter(|(_, it)| edit.catalog.reader_of(it).is_none()).map(|(volume, it)| (volume, it.id)).collect();
    for (volume, id) in unread {
        abandon_one(edit, &volume, id, reason);
    }
}

/// Removes a snapshot, and leaves the reason for the command that waits for it.
fn abandon_one(edit: &mut Edit<'_>, volume: &str, id: u64, reason: &str) -> Option<Snapshot> {
    let (name, _) = find(edit, volume, id)?;
    let record = edit.catalog.volumes.get_mut(volume)?;
    let snapshot = record.snapshots.remove(&name)?;
    let reason = format!("cannot create the snapshot {volume}@{name}: {reason}");
    record.failure = Some(Failure { operation: id, reason: reason.clone(), kind: None });
    edit.event(EventKind::SnapshotFailed, volume, &node_list(&snapshot), &reason);
    for (node, disk) in snapshot.disks() {
        edit.retire(node, disk.clone(), Cause::NeverUsed);
    }
    Some(snapshot)
}

fn report_if_finished(edit: &mut Edit<'_>, volume: &str, id: u64) {
    if let Some((name, snapshot)) = find(edit, volume, id).filter(|(_, snapshot)| is_finished(snapshot)) {
        let nodes = node_list(snapshot);
        edit.event(EventKind::SnapshotCreated, volume, &nodes, &name);
    }
}

fn node_list(snapshot: &Snapshot) -> String {
    snapshot.parts.keys().map(String::as_str).collect::<Vec<_>>().join(", ")
}

fn no_primary(volume: &str) -> String {
    format!("a snapshot needs a Primary, and {volume} has none")
}

fn primary_changed(volume: &str) -> String {
    format!("the Primary of {volume} has changed meanwhile")
}

#[cfg(test)]
mod tests;

//! Keeps the parts of finished snapshots on the nodes that have the volume's copies, and their list true.
//!
//! ```text
//! incoming ──transfer──▶ part ◀──the node's check──▶ missing
//!                          └── its node has no copy, and no copy waits for the snapshot ──▶ tombstone
//! ```
//!
//! Removing a copy leaves its parts in the catalog. Such a part, a missing one, or the only part of a snapshot makes a transfer
//! due. Each node decides for itself, directly after it has looked for its own disks.
//!
//! Invariant: a part gets a tombstone only from a node that has a copy, and has just seen or built another part of that snapshot.

use std::collections::{BTreeMap, BTreeSet};

use super::change_copies::will_leave;
use super::create::is_finished;
use super::holding::{Holding, Survival};
use super::resync_snapshots::is_resync_snapshot;
use super::snapshot_retention::keeps_room;
use super::tombstones::Cause;
use super::{Disk, DiskId, Edit, Identity, PoolUsage, Snapshot, SnapshotPart, Volume, copy_pool, copy_set, is_online};
use crate::state::ClusterState;
use crate::state::timeline::EventKind;

/// Whether each disk of a node exists. A disk in a pool that the node cannot reach has no entry.
pub type PartPresence = BTreeMap<DiskId, bool>;

/// A change of one snapshot's disks. Each variant has the node of the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartChange {
    /// A part is no longer there.
    MarkMissing(String),
    /// A missing part is there again.
    MarkPresent(String),
    /// A node needs a disk into which it can transfer the snapshot.
    BeginTransfer(String),
    /// An incoming disk is no longer needed.
    CancelTransfer(String),
    /// The part of a node without a copy is no longer needed.
    Release(String),
    /// A node that has joined again still has its part.
    Confirm(String),
}

/// A finished snapshot with its volume.
struct Placement<'a> {
    state: &'a ClusterState,
    volume_name: &'a str,
    volume: &'a Volume,
    name: &'a str,
    snapshot: &'a Snapshot,
}

fn placements<'a>(state: &'a ClusterState, volume_name: &'a str) -> impl Iterator<Item = Placement<'a>> {
    state.catalog.volumes.get(volume_name).into_iter().flat_map(move |volume| {
        let finished = volume.snapshots.iter().filter(|(_, snapshot)| is_finished(snapshot));
        finished.map(move |(name, snapshot)| Placement { state, volume_name, volume, name, snapshot })
    })
}

impl<'a> Placement<'a> {
    fn keeps_copy(&self, node: &str) -> bool {
        self.volume.copies.contains_key(node) && !will_leave(self.state, self.volume_name, node)
    }

    /// The nodes that have or had a part.
    fn holders(&self) -> impl Iterator<Item = &'a String> + use<'a> {
        self.snapshot.parts.keys().chain(self.snapshot.missing.keys())
    }

    /// Whether a disk is in another pool than its node's copy. An adopted disk is in no pool, and stays where it is.
    fn is_in_other_pool(&self, node: &str, disk: &Disk) -> bool {
        disk.pool.as_deref().is_some_and(|pool| pool != copy_pool(self.volume, Some(node)))
    }

    /// Whether a node is in a site that has the snapshot. If no such site keeps a copy, the serving site takes its place.
    fn is_in_snapshot_site(&self, node: &str) -> bool {
        let Some(set) = copy_set(self.state, self.volume_name) else { return true };
        let has_copy = |site: &u8| set.copies().any(|(it, host)| host.site == *site && self.keeps_copy(it));
        let sites: BTreeSet<u8> =
            self.snapshot.disks().filter_map(|(it, _)| set.site_of(it)).filter(has_copy).collect();
        set.site_of(node).is_some_and(|site| if sites.is_empty() { site == set.site } else { sites.contains(&site) })
    }

    /// Whether the loss of one node would take a snapshot that is meant to stay.
    fn has_only_one_part(&self) -> bool {
        self.snapshot.parts.len() == 1 && self.snapshot.for_clone.is_none() && !self.snapshot.is_for_backup
    }

    /// Whether `node` would get a part of a schedule's snapshot that replaces no other part. Such a transfer needs the room that the
    /// schedule's own run would have needed, and no command waits for it.
    fn is_added_to_schedule(&self, node: &str) -> bool {
        self.snapshot.is_scheduled && self.holders().all(|it| it != node && self.keeps_copy(it))
    }

    /// The nodes that still have to get the snapshot.
    fn receivers(&self) -> Vec<&'a str> {
        let snapshot = self.snapshot;
        if is_resync_snapshot(self.volume, self.name) {
            return Vec::new();
        }
        let is_moving = self.holders().any(|node| !self.keeps_copy(node));
        let is_spreading = is_moving || self.has_only_one_part();
        let lacks_it = |node: &str| match snapshot.parts.get(node) {
            Some(part) => self.is_in_other_pool(node, &part.disk),
            None => snapshot.disks().any(|(it, _)| it == node) || is_spreading && self.is_in_snapshot_site(node),
        };
        self.volume.copies.keys().map(String::as_str).filter(|node| self.keeps_copy(node) && lacks_it(node)).collect()
    }

    /// A node whose part is no longer needed, provided that the listed parts of the copies exist.
    fn releasable(&self) -> Option<&'a String> {
        let node = self.holders().find(|node| !self.volume.copies.contains_key(*node))?;
        (self.receivers().is_empty() && self.state.catalog.reader_of(self.snapshot).is_none()).then_some(node)
    }

    fn due_change(&self, node: &str, presence: &PartPresence) -> Option<PartChange> {
        let snapshot = self.snapshot;
        let receivers = self.receivers();
        let is_present = snapshot.parts.get(node).and_then(|part| presence.get(&part.disk.id)).copied();
        if is_present == Some(false) {
            return Some(PartChange::MarkMissing(node.into()));
        }
        if is_present == Some(true) && snapshot.parts[node].identity(self.state, node) == Identity::Rejoined {
            return Some(PartChange::Confirm(node.into()));
        }
        if snapshot.missing.get(node).is_some_and(|disk| presence.get(&disk.id) == Some(&true)) {
            return Some(PartChange::MarkPresent(node.into()));
        }
        if let Some(old) = self.releasable().filter(|_| is_present == Some(true) && self.keeps_copy(node)) {
            return Some(PartChange::Release(old.clone()));
        }
        if let Some((gone, _)) =
            snapshot.parts.iter().find(|(it, part)| part.identity(self.state, it) == Identity::Absent)
        {
            return Some(PartChange::MarkMissing(gone.clone()));
        }
        let is_obsolete = |node: &str, disk: &Disk| !receivers.contains(&node) || self.is_in_other_pool(node, disk);
        if let Some((other, _)) = snapshot.incoming.iter().find(|(it, disk)| is_obsolete(it, disk)) {
            return Some(PartChange::CancelTransfer(other.clone()));
        }
        let is_due = receivers.contains(&node) && !snapshot.incoming.contains_key(node) && !snapshot.is_lost();
        is_due.then(|| PartChange::BeginTransfer(node.into()))
    }
}

impl Snapshot {
    /// Whether only one node has this snapshot `name` of a volume, although another copy is to get it.
    pub(crate) fn awaits_second_part(&self, state: &ClusterState, volume_name: &str, name: &str) -> bool {
        let Some(volume) = state.catalog.volumes.get(volume_name).filter(|_| is_finished(self)) else { return false };
        let placement = Placement { state, volume_name, volume, name, snapshot: self };
        placement.has_only_one_part() && placement.receivers().iter().any(|node| !self.parts.contains_key(*node))
    }
}

/// The next change of each snapshot of a volume that `node` has to commit, by snapshot name.
#[must_use]
pub fn due_part_changes(
    state: &ClusterState,
    volume: &str,
    node: &str,
    presence: &PartPresence,
) -> Vec<(String, PartChange)> {
    placements(state, volume).filter_map(|it| Some((it.name.to_owned(), it.due_change(node, presence)?))).collect()
}

/// Makes the [due changes](due_part_changes) . It needs an edit of its own.
pub fn change_parts(edit: &mut Edit<'_>, volume: &str, node: &str, presence: &PartPresence) {
    for (name, change) in due_part_changes(edit.state, volume, node, presence) {
        apply(edit, volume, &name, change);
    }
}

fn apply(edit: &mut Edit<'_>, volume: &str, name: &str, change: PartChange) -> Option<()> {
    let record = edit.state.catalog.volumes.get(volume)?;
    let mut snapshot = record.snapshots.get(name)?.clone();
    match change {
        PartChange::MarkMissing(node) => {
            let disk = snapshot.parts.remove(&node)?.disk;
            edit.event(EventKind::SnapshotLost, volume, &node, name);
            snapshot.missing.insert(node, disk);
        }
        PartChange::MarkPresent(node) => {
            let disk = snapshot.missing.remove(&node)?;
            edit.event(EventKind::SnapshotStored, volume, &node, name);
            snapshot.parts.insert(node, ready_part(disk));
        }
        PartChange::Confirm(node) => snapshot.parts.get_mut(&node)?.member = None,
        PartChange::BeginTransfer(node) => {
            let disk = edit.new_disk(volume, copy_pool(record, Some(&node)));
            snapshot.incoming.insert(node, disk);
        }
        PartChange::CancelTransfer(node) => edit.retire(&node, snapshot.incoming.remove(&node)?, Cause::NeverUsed),
        PartChange::Release(node) => {
            edit.retire(&node, take_part(&mut snapshot, &node)?, Cause::InSnapshots(vec![snapshot.id]))
        }
    }
    edit.catalog.volumes.get_mut(volume)?.snapshots.insert(name.into(), snapshot);
    Some(())
}

pub(super) fn ready_part(disk: Disk) -> SnapshotPart {
    SnapshotPart { disk, is_ready: true, ..SnapshotPart::default() }
}

/// Removes the part of a node, whether it is listed or missing.
fn take_part(snapshot: &mut Snapshot, node: &str) -> Option<Disk> {
    snapshot.parts.remove(node).map(|part| part.disk).or_else(|| snapshot.missing.remove(node))
}

/// Makes a complete incoming disk the part of its node, in place of any earlier one. It has no effect if the transfer was
/// cancelled, or while a clone or a rollback may be reading the earlier part.
pub fn record_transfer(edit: &mut Edit<'_>, volume: &str, node: &str, disk: DiskId, path: &str) {
    let before = &edit.state.catalog;
    let mut snapshots = edit.catalog.volumes.get_mut(volume).into_iter().flat_map(|it| &mut it.snapshots);
    let found = snapshots.find(|(_, it)| it.incoming.get(node).is_some_and(|incoming| incoming.id == disk));
    let Some((name, snapshot)) = found else { return };
    if snapshot.parts.contains_key(node) && before.reader_of(snapshot).is_some() {
        return;
    }
    let Some(new) = snapshot.incoming.remove(node) else { return };
    let name = name.clone();
    let id = snapshot.id;
    let old = take_part(snapshot, node);
    snapshot.parts.insert(node.into(), ready_part(Disk { path: path.into(), ..new }));
    if let Some(old) = old {
        edit.retire(node, old, Cause::InSnapshots(vec![id]));
    }
    edit.event(EventKind::SnapshotStored, volume, node, &name);
}

/// The online nodes that can still do something to move the snapshots of a volume away from `old`.
#[must_use]
pub fn nodes_moving_snapshots(state: &ClusterState, volume: &str, old: &str) -> BTreeSet<String> {
    let mut nodes = BTreeSet::new();
    for it in placements(state, volume).filter(|it| it.holders().any(|node| node == old)) {
        let mut sources = it.snapshot.parts.keys().filter(|node| is_online(state, node));
        if it.releasable().is_some() {
            nodes.extend(sources.filter(|node| it.keeps_copy(node)).cloned());
        } else if sources.next().is_some() {
            nodes.extend(it.receivers().into_iter().filter(|node| is_online(state, node)).map(str::to_owned));
        }
    }
    nodes
}

/// The online nodes that have yet to get a snapshot of a volume which an online node has.
pub(super) fn nodes_awaiting_snapshots(state: &ClusterState, volume: &str) -> BTreeSet<String> {
    let readable = placements(state, volume).filter(|it| it.snapshot.parts.keys().any(|node| is_online(state, node)));
    let awaited = readable.flat_map(|it| it.receivers().into_iter().filter(move |node| !it.is_added_to_schedule(node)));
    awaited.filter(|node| is_online(state, node)).map(str::to_owned).collect()
}

/// Whether the incoming `disk` of `node` would take the room that its snapshot's schedule keeps free in the pool. With `is_written`,
/// `usage` already includes the disk.
#[must_use]
pub fn takes_room_of_schedule(
    state: &ClusterState,
    node: &str,
    disk: &Disk,
    usage: &PoolUsage,
    is_written: bool,
) -> bool {
    let found = placements(state, &disk.volume).find(|it| it.snapshot.incoming.get(node) == Some(disk));
    found.is_some_and(|it| {
        it.is_added_to_schedule(node) && !keeps_room(&state.catalog, it.volume, it.snapshot, node, usage, is_written)
    })
}

/// The snapshots that no other member than `node` has, as `VOLUME@SNAPSHOT`.
#[must_use]
pub fn snapshots_only_on(state: &ClusterState, node: &str) -> Vec<String> {
    let all = state.catalog.volumes.keys().flat_map(|volume| placements(state, volume));
    let own = all.filter(|it| {
        let others = Holding::of_snapshot(state, it.volume_name, it.volume, it.snapshot).without(|other| other == node);
        it.snapshot.parts.contains_key(node)
            && others.survival() < Survival::Survives
            && !is_resync_snapshot(it.volume, it.name)
    });
    own.map(|it| [it.volume_name, it.name].join("@")).collect()
}

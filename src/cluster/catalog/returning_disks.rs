//! Compares the disks of a node that has joined again with the catalog, before the volume starts there.
//!
//! After `cluster rebuild`, the log can be older than those disks. While no copy is in sync, the volume takes the size and the
//! checksums of the disk. A disk that the volume cannot take as it is leaves the catalog unchanged, and without a tombstone.

use serde::{Deserialize, Serialize};

use super::change::refill_missing_disk;
use super::{Backlog, Disk, DiskDescription, DiskId, DiskRole, Edit, Failure, Volume, is_in_sync};
use crate::state::ClusterState;
use crate::state::timeline::EventKind;
use shimai_model::advice::{Advice, StorageAction};

/// What a node has read from one of its disks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReturningDisk {
    pub id: DiskId,
    pub path: String,
    /// The size of the data according to the metadata, if that can be read.
    pub size: Option<u64>,
    pub description: Option<DiskDescription>,
}

impl ReturningDisk {
    fn settings(&self) -> Option<&Volume> {
        match &self.description.as_ref()?.role {
            DiskRole::Copy { settings, .. } => Some(settings),
            DiskRole::Snapshot { .. } => None,
        }
    }

    /// During a grow, either the metadata or the description can have the new size first.
    fn largest_size(&self) -> u64 {
        self.size.max(self.settings().map(|it| it.size)).unwrap_or(0)
    }

    fn version(&self) -> Option<u64> {
        self.description.as_ref().map(|it| it.grant_version)
    }

    /// Whether the disk has become a snapshot or a copy of another volume, or has changed to the other rules.
    fn has_other_use(&self, volume: &Volume) -> bool {
        self.description.as_ref().is_some_and(|description| {
            description.volume_id != volume.id
                || self.settings().is_none_or(|it| it.is_multi_copy != volume.is_multi_copy)
        })
    }
}

/// Whether no copy of a volume is known to be in sync.
pub(super) fn awaits_force(state: &ClusterState, name: &str) -> bool {
    state.grants.record(name).is_none_or(|record| record.counted.is_empty())
}

/// What to run in place of `primary --force` on a node whose copy is empty because its own disk was set aside.
///
/// The result is `None` for any other copy, and once a copy is in sync.
#[must_use]
pub fn newer_disk_command(state: &ClusterState, name: &str, node: &str) -> Option<Advice> {
    let copy = state.catalog.volumes.get(name)?.copies.get(node)?;
    let Disk { id, path, pool, .. } = copy.newer_disk.as_ref().filter(|_| awaits_force(state, name))?;
    Some(if state.catalog.disks().any(|(_, disk)| disk.id == *id) {
        Advice::from(StorageAction::Delete { volume: name.into() })
            .note("its newer disk was imported as another volume")
    } else if pool.is_some() {
        Advice::command(&["volume", "import", "NAME", "--disk", &id.to_string()]).on(node)
    } else {
        Advice::command(&["volume", "show", name]).note(format!("the data is in {path} on {node}"))
    })
}

/// A [`newer_disk_command`], if no member has another copy that `primary --force` could serve.
pub(crate) fn empty_copies_command(state: &ClusterState, name: &str) -> Option<Advice> {
    let nodes = state.catalog.volumes.get(name)?.copies.keys().filter(|node| state.members.contains_key(*node));
    let commands: Vec<Advice> = nodes.map(|node| newer_disk_command(state, name, node)).collect::<Option<_>>()?;
    commands.into_iter().next()
}

/// Records what `node` has found: the disk of its copy, and the copies that the catalog does not have.
pub(super) fn record_return(
    edit: &mut Edit<'_>,
    name: &str,
    node: &str,
    listed: Option<&ReturningDisk>,
    unlisted: &[ReturningDisk],
) -> Option<()> {
    let state = edit.state;
    let mut volume = edit.catalog.volumes.get(name)?.clone();
    let awaits_force = awaits_force(state, name);
    // The log is known to be current about a copy that is in sync, or has missed an operation.
    let may_be_newer = !is_in_sync(state, name, node) && volume.copies.get(node)?.backlog.old_data.is_none();
    let misfit = listed.filter(|it| it.has_other_use(&volume) || !awaits_force && it.largest_size() > volume.size);
    let is_later = |it: &&ReturningDisk| misfit.is_some() || it.version() > listed.and_then(ReturningDisk::version);
    let later = unlisted.iter().max_by_key(|it| it.version()).filter(|it| awaits_force && is_later(it));
    let mut kept = Vec::from_iter(unlisted);
    match (later.or(misfit).filter(|_| may_be_newer), listed) {
        (Some(newest), _) => {
            kept.extend(listed);
            set_aside(edit, name, &mut volume, node, newest);
        }
        (None, Some(disk)) if awaits_force && may_be_newer => adapt_to(edit, name, &mut volume, node, disk),
        (None, Some(_)) => {}
        (None, None) => {
            refill_missing_disk(edit, name, node);
            // Without an operation the step stays due, and would repeat the events.
            edit.catalog.volumes.get(name)?.operation.as_ref()?;
            kept.iter().for_each(|disk| edit.event(EventKind::DiskKept, name, node, &disk.path));
            return Some(());
        }
    }
    kept.iter().for_each(|disk| edit.event(EventKind::DiskKept, name, node, &disk.path));
    volume.copies.get_mut(node)?.member = state.members.get(node)?.number;
    edit.catalog.volumes.insert(name.into(), volume).map(drop)
}

/// Gives the node's copy an empty disk, and leaves the advice to import `newest`.
fn set_aside(edit: &mut Edit<'_>, name: &str, volume: &mut Volume, node: &str, newest: &ReturningDisk) {
    let Some(copy) = volume.copies.get_mut(node) else { return };
    let ReturningDisk { id, path, .. } = newest;
    let reason = match copy.disk.pool {
        Some(_) => format!(
            "{path} on {node} is newer than the cluster log, and stays unused; to get its data, run `shimai volume import NAME --disk {id}` there"
        ),
        None => format!("the adopted disk {path} on {node} is newer than the cluster log, and stays unused"),
    };
    copy.newer_disk = Some(Disk { id: *id, path: path.clone(), ..copy.disk.clone() });
    copy.disk = edit.new_disk(name, copy.disk.pool.as_ref().unwrap_or(&volume.pool));
    copy.backlog = Backlog { needs_preparation: true, ..copy.backlog };
    volume.failure = Some(Failure { operation: volume.id, reason, kind: None });
}

/// Repeats a grow, and the start of the checksums, that the log has missed.
fn adapt_to(edit: &mut Edit<'_>, name: &str, volume: &mut Volume, node: &str, disk: &ReturningDisk) {
    if disk.settings().is_some_and(Volume::has_checksums) {
        volume.set_checksums(true);
    }
    if disk.largest_size() > volume.size {
        volume.size = disk.largest_size();
        volume.copies.values_mut().for_each(|copy| copy.backlog.needs_preparation = true);
        edit.event(EventKind::Resized, name, node, &super::format_size(volume.size));
    }
}

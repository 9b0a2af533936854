//! Plans one snapshot of several volumes.
//!
//! Each volume gets an ordinary snapshot, which its own Primary takes. The Primaries wait for each other so that their
//! pauses overlap.
//!
//! Invariant: if one snapshot of a group fails, the others are removed in the same transaction.

use super::{Catalog, Edit, ScheduleId, Snapshot, SnapshotGroup, holder, request_snapshot};
use shimai_model::Error;

/// The most volumes in a group. All their records are in one log entry, and each waits for the slowest.
const GROUP_VOLUMES_MAX: usize = 16;

/// Plans the snapshot `name` of `volume` and of the volumes `with`, for an operator or for a schedule of `volume`. Returns
/// each volume with the id of its snapshot.
///
/// # Errors
/// A volume is named twice, or [`request_snapshot`] refuses one. The edit must then be dropped.
pub fn request_snapshots(
    edit: &mut Edit<'_>,
    volume: &str,
    with: &[String],
    name: &str,
    schedule: Option<&ScheduleId>,
) -> Result<Vec<(String, u64)>, Error> {
    check_group(&edit.catalog, volume, with)?;
    let volumes: Vec<String> = std::iter::once(volume.to_owned()).chain(with.iter().cloned()).collect();
    let mut group = None;
    if !with.is_empty() {
        let barrier_node = holder(edit.state, volume).unwrap_or_default().to_owned();
        group = Some(SnapshotGroup { id: edit.random(), volumes: volumes.clone(), barrier_node });
    }
    let mut ids = Vec::new();
    for member in volumes {
        let id = request_snapshot(edit, &member, name, schedule.is_some())?;
        let snapshot = edit.volume(&member)?.snapshots.get_mut(name).expect("it was just added");
        snapshot.series = schedule.map(|it| it.series(volume, &member)).unwrap_or_default();
        snapshot.group.clone_from(&group);
        ids.push((member, id));
    }
    Ok(ids)
}

/// The existing snapshots in the group of `snapshot`, each with its volume. Empty for a snapshot of one volume.
#[must_use]
pub fn group_members<'a>(catalog: &'a Catalog, snapshot: &Snapshot) -> Vec<(String, &'a Snapshot)> {
    let find = |volume: &String| {
        Some((volume.clone(), catalog.volumes.get(volume)?.snapshots.values().find(|it| it.group == snapshot.group)?))
    };
    snapshot.group.iter().flat_map(|group| &group.volumes).filter_map(find).collect()
}

/// Checks the argument of `--with`.
pub(super) fn check_group(catalog: &Catalog, volume: &str, with: &[String]) -> Result<(), Error> {
    if with.len() >= GROUP_VOLUMES_MAX {
        return Err(Error::usage(format!("a snapshot can cover at most {GROUP_VOLUMES_MAX} volumes")));
    }
    for (index, name) in with.iter().enumerate() {
        catalog.volume(name)?;
        if name == volume || with[..index].contains(name) {
            return Err(Error::usage(format!("the volume {name} is named twice")));
        }
    }
    Ok(())
}

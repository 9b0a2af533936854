//! Plans `volume replace-disk --undo`: a replaced disk becomes a copy again, because its successor can no longer be filled.
//! The disk of a copy that has missed a rollback counts as replaced, although its node has not built the successor yet.
//!
//! The other copies have cleared bits for the successor, so no resync can continue from their bitmaps. They get new disks, and
//! their old ones stay as former copies. The grant record is emptied, so only a forced grant serves the volume again.

use super::advance::undo;
use super::change::{check_managed, idle_volume};
use super::survivor::copy_set_around;
use super::users::replace_contents;
use super::{
    Backlog, Catalog, Disk, Edit, GrantChange, MountState, OldData, OperationKind, check_not_attached, has_good_copy,
    holder, is_online,
};
use crate::state::ClusterState;
use crate::state::timeline::EventKind;
use shimai_model::Error;
use shimai_model::advice::Advice;
use shimai_model::error_kind::ErrorKind;

/// The former disks of a node's copy that have not been deleted yet. After a missed rollback, that is the copy's own disk.
#[must_use]
pub fn replaced_disks<'a>(catalog: &'a Catalog, name: &str, node: &str) -> Vec<&'a Disk> {
    let Some(volume) = catalog.volumes.get(name).filter(|it| it.copies.contains_key(node)) else { return Vec::new() };
    let copy = &volume.copies[node];
    // A delete that keeps the snapshots leaves the same backlog.
    if copy.backlog.old_data == Some(OldData::BeforeRollback) && copy.disk.pool.is_some() && !volume.has_only_snapshots
    {
        return vec![&copy.disk];
    }
    catalog
        .tombstones
        .values()
        .filter(|it| it.node == node && it.copy_of == Some(volume.id))
        .map(|it| &it.disk)
        .collect()
}

/// The disks of a volume that online nodes still have after losing their copies, if no good copy is online.
#[must_use]
pub fn disks_of_former_hosts<'a>(state: &'a ClusterState, name: &str) -> Vec<(&'a str, &'a Disk)> {
    let Some(volume) = state.catalog.volumes.get(name) else { return Vec::new() };
    let former = state.catalog.tombstones.values().filter(|it| it.copy_of == Some(volume.id));
    former
        .filter(|it| !volume.copies.contains_key(&it.node) && is_online(state, &it.node) && !has_good_copy(state, name))
        .map(|it| (it.node.as_str(), &it.disk))
        .collect()
}

/// Undoes a `replace-disk` on `node` that is not committed yet, and returns whether there was one.
pub fn cancel_replacement(edit: &mut Edit<'_>, name: &str, node: &str) -> bool {
    let operation = edit.catalog.volumes.get(name).and_then(|volume| volume.operation.as_ref());
    let progress = operation.filter(|it| it.kind == OperationKind::Replace).and_then(|it| it.nodes.get(node));
    let is_pending = progress.is_some_and(|it| it.new_disk.is_some());
    if is_pending {
        undo(edit, name, node, "an operator has cancelled the replacement");
    }
    is_pending
}

/// Checks that a node has a replaced disk, and that the volume has nothing better.
///
/// # Errors
/// There is no such disk, or a good copy is online.
pub fn check_take_back(state: &ClusterState, name: &str, node: &str) -> Result<(), Error> {
    if replaced_disks(&state.catalog, name, node).is_empty() {
        return Err(no_disk(name, node));
    }
    if has_good_copy(state, name) {
        let message = format!(
            "cannot take back the old disk of {name} on {node}: an online copy is in sync, and has the later writes too"
        );
        return Err(Error::new(message).next(format!("why {name}")));
    }
    Ok(())
}

fn no_disk(name: &str, node: &str) -> Error {
    Error::of(ErrorKind::NotFound, format!("{node} has no replaced disk of {name}")).next(format!("volume show {name}"))
}

/// Makes `disk`, which has `size` bytes of data, the copy on `node` again, and the only one with data.
///
/// A lost holder may still have its lease, so the caller must wait for the end of that before it forces the grant.
///
/// # Errors
/// [`check_take_back`] fails, or the volume is busy, attached or has a Primary.
pub fn take_back(edit: &mut Edit<'_>, name: &str, node: &str, disk: &Disk, size: u64) -> Result<(), Error> {
    let state = edit.state;
    let before = idle_volume(edit, name)?;
    check_take_back(state, name, node)?;
    if let Some(primary) = holder(state, name).filter(|it| is_online(state, it)) {
        let message = format!("cannot take back the old disk of {name} on {node} while {primary} is the Primary");
        return Err(Error::of(ErrorKind::InUse, message).advise(Advice::cluster(&["node", "standby", primary])));
    }
    check_not_attached(state, name, |_| true)?;
    check_managed(edit, name, &before)?;
    if !replaced_disks(&edit.catalog, name, node).iter().any(|it| it.id == disk.id) {
        return Err(no_disk(name, node));
    }
    let mut volume = before.clone();
    if edit.catalog.tombstones.remove(&disk.id).is_none() {
        // The disk has missed a rollback. It may have a file system, even if the snapshot had none.
        volume.awaits_format = false;
        volume.mount.take_if(|mount| mount.state == MountState::Unformatted);
    }
    for (host, copy) in &mut volume.copies {
        if copy.disk.id != disk.id {
            edit.retire_copy(name, &before, host, copy);
        }
        let pool = copy.disk.pool.as_ref().unwrap_or(&before.pool);
        copy.disk = if host == node { disk.clone() } else { edit.new_disk(name, pool) };
        copy.backlog = Backlog { needs_preparation: true, ..Backlog::default() };
    }
    volume.diskless_hosts.values_mut().for_each(|host| host.backlog.needs_preparation = true);
    volume.size = volume.size.max(size);
    replace_contents(edit, &mut volume);
    edit.change_grant(name, GrantChange::Clear);
    if let Some(set) = copy_set_around(state, name, node) {
        edit.change_grant(name, GrantChange::SetCopies { set });
    }
    edit.event(EventKind::DiskReplaced, name, node, "");
    edit.catalog.volumes.insert(name.into(), volume);
    Ok(())
}

//! Deletes a volume without its snapshots.
//!
//! ```text
//! DeleteData ─▶ the volume has only snapshots ─▶ its last snapshot is deleted ─▶ the leader plans Delete
//! ```
//!
//! The volume keeps a blank disk of the smallest size on each of its nodes, and refuses clients. Snapshots follow the copies, so
//! they are still exported, scrubbed, evacuated and rebuilt.

use super::absent_hosts::{check_record_can_restart, defer_restart, dispensable_failed_copies};
use super::advance::{new_copies, node_list, seed_grant};
use super::change::{begin, check_managed, check_no_foreign_users, idle_volume, prepared, successor};
use super::change_copies::will_leave;
use super::resync_snapshots::is_resync_snapshot;
use super::tombstones::Cause;
use super::users::{check_no_failed_stop, replace_contents};
use super::{
    Catalog, Edit, NodeOffers, OldData, Operation, OperationKind, Source, Volume, copy_set, create, is_asynchronous,
    is_online, plan_delete,
};
use crate::state::timeline::EventKind;
use shimai_model::Error;
use shimai_model::advice::StorageAction;
use shimai_model::error_kind::ErrorKind;

/// The size of the blank disks that replace the copies.
const BLANK_BYTES: u64 = 1 << 20;

/// Plans a delete that keeps the snapshots, and returns the id of the operation, if one is needed.
///
/// # Errors
/// The volume is in use or busy, has a mount or a virtual IP, or has too few copies online.
pub fn plan_delete_data(edit: &mut Edit<'_>, name: &str, offers: &NodeOffers) -> Result<Option<u64>, Error> {
    let state = edit.state;
    let volume = edit.catalog.volume(name)?;
    if !has_snapshots(volume) {
        return plan_delete(edit, name, false);
    }
    let running = volume.operation.as_ref().filter(|it| it.kind == OperationKind::DeleteData);
    if volume.has_only_snapshots || running.is_some() {
        return Ok(running.map(|operation| operation.id));
    }
    let volume = idle_volume(edit, name)?;
    if volume.mount.is_some() || volume.vip.is_some() {
        let message = format!("cannot keep the snapshots of {name} while it has a mount or a virtual IP");
        return Err(
            Error::of(ErrorKind::InUse, message).advise(StorageAction::RemoveMountAndAddress { volume: name.into() })
        );
    }
    check_no_foreign_users(edit, name, &volume)?;
    check_managed(edit, name, &volume)?;
    check_no_failed_stop(state, name, &volume)?;
    let operation = operation_on_online_hosts(edit, name, &volume, offers)?;
    check_record_can_restart(state, name, &volume, &operation)?;
    begin(edit, name, operation).map(Some)
}

fn operation_on_online_hosts(
    edit: &mut Edit<'_>,
    name: &str,
    volume: &Volume,
    offers: &NodeOffers,
) -> Result<Operation, Error> {
    let state = edit.state;
    // One copy fills the others, unless their new disks are equal.
    let reads_zeroes = |node: &String| offers.get(node).is_some_and(|offer| offer.usage.reads_zeroes);
    let is_eligible = |node: &str| !is_asynchronous(state, name, node) && !will_leave(state, name, node);
    let failed = dispensable_failed_copies(edit, name, volume, is_eligible);
    let can_serve = |node: &&String| is_online(state, node) && is_eligible(node) && !failed.contains(node);
    let first = volume.copies.keys().find(can_serve).ok_or_else(|| {
        let message = format!("{name} has no copy that is online and in sync");
        Error::of(ErrorKind::Unavailable, message).next(format!("why {name}"))
    })?;
    let mut operation = create::new_operation(edit, OperationKind::DeleteData, volume.size.min(BLANK_BYTES));
    operation.nodes = prepared(volume.diskless_hosts.keys().filter(|node| is_online(state, node)));
    operation.nodes.extend(prepared(failed.iter().copied()));
    for (node, copy) in &volume.copies {
        if !failed.contains(&node) && is_online(state, node) {
            let is_equal = can_serve(&node) && reads_zeroes(first) && reads_zeroes(node);
            let source = if node == first || is_equal { Source::Blank } else { Source::Peer };
            let pool = copy.disk.pool.as_ref().unwrap_or(&volume.pool);
            operation.nodes.insert(node.clone(), successor(edit, name, pool, copy, source));
        }
    }
    Ok(operation)
}

pub(super) fn commit_delete_data(edit: &mut Edit<'_>, name: &str, mut volume: Volume, operation: &Operation) {
    let copies = new_copies(edit.state, name, &volume, operation);
    defer_restart(edit, name, &mut volume, operation, OldData::BeforeRollback);
    for (node, new) in copies {
        if let Some(old) = volume.copies.insert(node.clone(), new) {
            edit.retire(&node, old.disk, Cause::Deleted);
        }
    }
    (volume.has_only_snapshots, volume.size, volume.needs_resize) = (true, operation.size, false);
    volume.size_before_resize = None;
    volume.restore_intent = None;
    (volume.key, volume.restore, volume.exports, volume.lost_attachments) = Default::default();
    (volume.schedules, volume.named_schedules) = Default::default();
    replace_contents(edit, &mut volume);
    let set = copy_set(edit.state, name).cloned();
    seed_grant(edit, name, &volume, operation, set);
    edit.event(EventKind::VolumeDeleted, name, &node_list(&volume), "");
    edit.catalog.volumes.insert(name.into(), volume);
}

/// Refuses a request that needs the data of a volume which has only snapshots.
pub(super) fn check_has_data(catalog: &Catalog, name: &str) -> Result<(), Error> {
    if catalog.volumes.get(name).is_some_and(|volume| volume.has_only_snapshots) {
        let message = format!("the volume {name} was deleted, and only its snapshots are left");
        return Err(Error::of(ErrorKind::NotFound, message).next(format!("snapshot list {name}")));
    }
    Ok(())
}

fn has_snapshots(volume: &Volume) -> bool {
    volume.snapshots.keys().any(|name| !is_resync_snapshot(volume, name))
}

/// The deleted volumes whose last snapshot is gone.
pub fn emptied_volumes(catalog: &Catalog) -> impl Iterator<Item = &String> {
    let is_due = |volume: &Volume| volume.has_only_snapshots && volume.operation.is_none() && !has_snapshots(volume);
    catalog.volumes.iter().filter(move |(_, volume)| is_due(volume)).map(|(name, _)| name)
}

/// Plans the removal of the [`emptied_volumes`]. The leader calls it.
pub fn delete_emptied_volumes(edit: &mut Edit<'_>) {
    for name in emptied_volumes(&edit.catalog).cloned().collect::<Vec<_>>() {
        // A refusal, as in maintenance, changes nothing of an idle volume, which stays due.
        let _ = plan_delete(edit, &name, false);
    }
}

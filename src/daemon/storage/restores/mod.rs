//! The daemon's part in `backup` and `restore`, which read and write as NBD clients: it keeps their records.
//!
//! Not here: the decisions (`cluster::catalog`).

mod description;
mod freshness;
pub(crate) mod imports;
pub(crate) mod marker;
pub(crate) mod remote;
mod requests;
mod room;
pub(crate) mod undo;

use std::sync::Arc;

use shimai_cluster::catalog::{self, Edit, ImportIntent};
use shimai_cluster::state::ClusterState;
use shimai_control::Response;
use shimai_control::backup_record::{BackupSummary, Step, StepReply};
use shimai_io::date::date;
use shimai_manager::Manager;
use shimai_model::Error;
use shimai_model::ids::CheckpointId;

pub(crate) use self::description::send_identity;
use crate::host::crash_point::crash_point;
use crate::host::error::RequestError;
use crate::host::membership;
use crate::host::reply_sink::ReplySink;
use crate::resources::clients;
use crate::storage::node::Node;
use crate::storage::{probe, snapshots};

/// Performs the `DaemonRequest` in `json` for the resource `name`.
pub(crate) async fn perform(node: &Arc<Node>, name: &str, json: &str, out: &ReplySink) -> Result<(), RequestError> {
    let request = serde_json::from_str(json).map_err(|error| Error::usage(error.to_string()))?;
    requests::perform(node, name, request, out).await
}

async fn perform_step(node: &Arc<Node>, name: &str, step: Step, out: &ReplySink) -> Result<(), RequestError> {
    let mut reply = StepReply { node: node.name().into(), ..StepReply::default() };
    match step {
        Step::Register { checkpoint } => register_backup(node, name, None, checkpoint).await?,
        Step::Taken(backup) => record_backup(node, &backup).await?,
        Step::ConfirmKeep { location, keep } => confirm_keep(node, name, &location, keep).await?,
        Step::Check(backup) => check(node, name, &backup, &mut reply).await?,
        Step::Room { pool } => reply.rooms = room::measure(node, name, pool).await,
        Step::Begin(backup) => reply.id = begin(node, name, &backup, None).await?,
        Step::Save { id, takes_snapshot } => reply.snapshot = save(node, name, id, takes_snapshot).await?,
        Step::Finish { id, backup } => finish(node, name, id, &backup).await?,
    }
    out.send(Response::Text(serde_json::to_string(&reply).expect("a reply contains no maps"))).await;
    Ok(())
}

/// The manager, if its catalog has the volume.
fn manager_of(node: &Node, name: &str) -> Option<Arc<Manager>> {
    node.try_manager().filter(|manager| manager.consensus().latest().catalog.volumes.contains_key(name))
}

/// Whether a restore or its undo is connected to the resource on this node.
fn has_writer(node: &Node, name: &str) -> bool {
    clients::registry(node, name).is_some_and(|registry| registry.has_exclusive_client())
}

async fn register_backup(node: &Node, name: &str, series: Option<u64>, checkpoint: u64) -> Result<(), Error> {
    let manager = membership::manager(node).await?;
    manager.current_state().ok_or_else(|| Error::new("this node has no quorum"))?;
    let register = |edit: &mut Edit<'_>| match series {
        Some(series) => catalog::register_backup_in_series(edit, name, series, checkpoint),
        None => catalog::register_backup(edit, name, checkpoint),
    };
    manager.update_catalog(register).await
}

async fn record_backup(node: &Node, backup: &BackupSummary) -> Result<(), Error> {
    let manager = membership::manager(node).await?;
    manager.current_state().ok_or_else(|| Error::new("this node has no quorum"))?;
    let Some(id) = backup.volume_id else { return Ok(()) };
    let record = |edit: &mut Edit<'_>| {
        catalog::record_backup(edit, id, backup.checkpoint, node.name(), &backup.location);
        Ok(())
    };
    manager.update_catalog(record).await
}

/// Reads the schedule after catching up with the leader, because the operator may have changed it on another member.
async fn confirm_keep(node: &Node, name: &str, location: &str, keep: u32) -> Result<(), Error> {
    let state = membership::manager(node).await?.caught_up_state().await?;
    let mut schedules = state.catalog.volume(name)?.all_schedules();
    if schedules.any(|(_, it)| it.directory.as_deref() == Some(location) && it.keep.is_some_and(|now| now <= keep)) {
        return Ok(());
    }
    Err(Error::new("the schedule was changed or deleted during the backup"))
}

async fn check(node: &Node, name: &str, backup: &BackupSummary, reply: &mut StepReply) -> Result<(), Error> {
    let Some(manager) = node.try_manager() else { return Ok(()) };
    let state = manager.consensus().latest();
    if let Some(newer) =
        catalog::newer_backup(&state.catalog, backup.volume_id, name, backup.checkpoint).filter(|_| backup.is_latest)
    {
        let [own_date, newer_date] = [backup.checkpoint, newer.checkpoint].map(|id| date(CheckpointId(id).made()));
        let own = &backup.location;
        let writer = &newer.node;
        let newer = &newer.location;
        if own == newer {
            return Err(Error::new(format!(
                "{own} is of {own_date}, but {writer} wrote a newer backup to that path on {newer_date}, so it is on another disk or node; restore from there, or choose this one by its path"
            )));
        }
        return Err(Error::new(format!(
            "the latest backup here is of {own_date}, but {writer} wrote a newer one on {newer_date} to {newer}; restore that one, or choose the older one by its path {own}"
        )));
    }
    let Some(volume) = state.catalog.volumes.get(name) else { return Ok(()) };
    reply.awaits_backup = volume.restore.as_ref().is_some_and(|it| it.is_new_volume);
    reply.obstacle = snapshot_obstacle(&manager, &state, name).await;
    Ok(())
}

/// Why a restore could not keep the data that it replaces in a snapshot.
pub(crate) async fn snapshot_obstacle(manager: &Arc<Manager>, state: &ClusterState, name: &str) -> Option<String> {
    let volume = state.catalog.volumes.get(name)?;
    // An earlier attempt has replaced the data already.
    if volume.restore.as_ref().is_some_and(|it| it.stage != catalog::RestoreStage::Saving) {
        return None;
    }
    let pool_on = |host: &str| {
        let copy = volume.copies.get(host).filter(|_| catalog::is_in_sync(state, name, host))?;
        Some(copy.disk.pool.as_ref().unwrap_or(&volume.pool).clone())
    };
    let mut offers = probe::offers(manager, state, None, &pool_on).await;
    offers.retain(|host, _| pool_on(host).is_some());
    catalog::restore_snapshot_obstacle(&state.catalog, volume, &offers)
}

async fn begin(
    node: &Node,
    name: &str,
    backup: &BackupSummary,
    import: Option<ImportIntent>,
) -> Result<Option<u64>, RequestError> {
    node.require(name)?;
    if has_writer(node, name) {
        return Err(Error::new(format!("{name} is being restored; try again when that has finished")).into());
    }
    if let Some(manager) = manager_of(node, name) {
        let begin = |edit: &mut Edit<'_>| {
            let volume = edit.catalog.volume(name)?;
            let is_new = volume.restore.as_ref().is_some_and(|it| it.is_new_volume);
            if backup.new_volume.is_some_and(|id| id != volume.id || !is_new) {
                return Err(Error::new(format!("{name} was restored or replaced in the meantime")));
            }
            let id = catalog::begin_restore(edit, name, node.name(), &backup.location)?;
            catalog::record_restore_kind(edit, name, import.clone());
            Ok(id)
        };
        let id = manager.update_catalog(begin).await?;
        clients::apply_rules(node, &manager, Some(name));
        return Ok(Some(id));
    }
    marker::begin(node, name, &backup.location).await.map(|()| None)
}

/// Returns the name of the snapshot with the replaced data, which an earlier attempt may have taken.
async fn save(node: &Node, name: &str, id: u64, takes_snapshot: bool) -> Result<Option<String>, Error> {
    if takes_snapshot {
        let request = |edit: &mut Edit<'_>| catalog::request_restore_snapshot(edit, name, id);
        let requested = membership::manager(node).await?.update_catalog(request).await?;
        if let Some((snapshot, id)) = requested {
            snapshots::wait_until_finished(node, (name, &snapshot, id), &ReplySink::discarding()).await?;
        }
    }
    let begin = |edit: &mut Edit<'_>| {
        catalog::begin_restore_writes(edit, name, id)?;
        Ok(catalog::restore_snapshot(edit.volume(name)?).cloned())
    };
    let snapshot = membership::manager(node).await?.update_catalog(begin).await?;
    crash_point("restore:writing");
    Ok(snapshot)
}

async fn finish(node: &Node, name: &str, id: Option<u64>, backup: &BackupSummary) -> Result<(), RequestError> {
    node.require(name)?;
    if id.is_some() || manager_of(node, name).is_some() {
        let manager = membership::manager(node).await?;
        // A backup only describes the mount that its volume had, if any, when the backup was taken.
        let found = super::volumes::restored_type(node, &manager.consensus().latest(), name).await;
        let finish = |edit: &mut Edit<'_>| {
            catalog::adapt_mount_to_backup(edit, name, found.or(backup.fs.as_deref()))?;
            edit.volume(name)?.awaits_format |= backup.awaits_format;
            id.map_or(Ok(()), |id| catalog::finish_restore(edit, name, id))
        };
        manager.update_catalog(finish).await?;
        crash_point("restore:finished");
        clients::apply_rules(node, &manager, Some(name));
    }
    marker::end(node, name).await
}

/// Accepts the data that an interrupted restore has left in a resource outside the catalog.
async fn abandon(node: &Node, name: &str) -> Result<(), RequestError> {
    if has_writer(node, name) {
        return Err(Error::new(format!("{name} is being restored; try again when that has finished")).into());
    }
    let state = node.try_manager().map(|manager| manager.consensus().latest());
    if state.is_some_and(|state| state.catalog.volumes.get(name).is_some_and(|volume| volume.restore.is_some())) {
        return Err(Error::usage(format!(
            "{name} is a volume of the cluster; repeat its restore, roll it back, or clone a new snapshot of it"
        ))
        .into());
    }
    marker::end(node, name).await
}

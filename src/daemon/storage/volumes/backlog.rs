//! The steps with which this node catches up on the operations that were committed while it was absent.

use std::sync::Arc;
use std::time::Duration;

use shimai_cluster::catalog::{self, Disk, StepResult};
use shimai_cluster::state::ClusterState;
use shimai_engine::offline::{MetadataLocation, check_resize};
use shimai_metadata::layout::Placement;
use shimai_model::destruction::{Objection, Proof, Reading, permit};
use shimai_model::state::ConnectionState;
use shimai_replica::event::Command;
use tokio::time::timeout;

use super::reconciler::VolumeTask;
use super::steps::{Unfinished, build_empty, confirm_stopped, in_pool, require_responsive_pool, serving};
use super::{VolumeError, files, start};
use crate::storage::pools::{PoolError, PoolStorage, disk_bytes};
use crate::storage::probe::probe;

/// How long the other steps of a volume wait for the Primary to begin a full resync.
const INVALIDATE_TIMEOUT: Duration = Duration::from_secs(5);

/// Gives the stopped volume a disk with room for `size`.
pub(super) async fn prepare(
    task: &VolumeTask,
    state: &Arc<ClusterState>,
    disk: Option<Disk>,
    size: u64,
) -> Result<StepResult, Unfinished> {
    confirm_stopped(&task.node, state, &task.name).await?;
    // An adopted disk misses no grow.
    let Some(disk) = disk.filter(|disk| disk.pool.is_some()) else { return Ok(StepResult::Done) };
    require_responsive_pool(&task.node, state, &disk).await.map_err(PoolError::from)?;
    if disk.is_unbuilt() {
        return Ok(StepResult::Built { path: build_empty(task, state, disk, size).await? });
    }
    let state_dir = task.node.state_dir().to_owned();
    let minor = own_minor(task, state)?;
    let bytes = disk_bytes(size, task.has_checksums(state));
    let extend = move |pool: &PoolStorage, disk: &Disk| -> Result<(), VolumeError> {
        pool.activate(disk)?;
        // This records the place of the metadata, even if the disk was never attached. The start moves it.
        let location = MetadataLocation { path: disk.path.clone().into(), placement: Placement::Internal };
        check_resize(&location, &state_dir, minor, false)?;
        Ok(pool.extend(disk, bytes)?)
    };
    in_pool(&task.node, state, disk, extend).await?;
    Ok(StepResult::Done)
}

/// Succeeds once the disk with the data from before a rollback may get a tombstone.
pub(super) async fn release_old_disk(task: &VolumeTask, state: &ClusterState, disk: Disk) -> Result<(), Unfinished> {
    confirm_stopped(&task.node, state, &task.name).await?;
    check_is_dispensable(task, state, disk).await.map_err(Unfinished::Failed)
}

/// Has the Primary overwrite a disk whose generation is from the time as a pair.
pub(super) async fn invalidate(task: &VolumeTask, state: &ClusterState, disk: Disk) -> Result<(), Unfinished> {
    // The disk had the generation of the other copy, or an operator has forced or invalidated it.
    if catalog::is_filled(state, &task.name, task.node.name()) {
        return Ok(());
    }
    check_is_dispensable(task, state, disk).await?;
    let running = task.node.find(&task.name).ok_or(Unfinished::Waiting)?;
    let begun = timeout(INVALIDATE_TIMEOUT, running.command(Command::Invalidate { volume: 0 })).await;
    begun.map_err(|_| Unfinished::Waiting)??;
    Ok(())
}

/// Fails if the old data may be all that is left, or has writes that the cluster does not know of.
async fn check_is_dispensable(
    task: &VolumeTask,
    state: &ClusterState,
    Disk { path, .. }: Disk,
) -> Result<(), VolumeError> {
    let name = task.name.clone();
    let is_as_new = !files::was_promoted_alone(task.node.state_dir(), own_minor(task, state)?)?;
    // The log lists a lost node as online for a while, so the Primary itself must reply.
    let manager = task.manager()?;
    let reading = match catalog::holder(state, &name).filter(|_| catalog::has_good_copy(state, &name)) {
        Some(primary) if probe(&manager, primary, &name).await.is_ok_and(|it| it.is_serving) => Reading::Intact,
        _ => Reading::Unread,
    };
    match permit((), Proof::Successor { reading, is_as_new }) {
        Ok(_) => Ok(()),
        Err(Objection::Older) => Err(VolumeError::WrittenAlone { path, name, node: task.node.name().to_owned() }),
        Err(Objection::Damaged | Objection::Unread) => Err(VolumeError::OldDataKept { path, name }),
    }
}

fn own_minor(task: &VolumeTask, state: &ClusterState) -> Result<u32, VolumeError> {
    start::local_copy(state, &task.node, &task.name).map(|copy| copy.minor).ok_or(VolumeError::NoDisk)
}

/// Has a grow repeated if this node is Primary with a smaller size than the catalog's, because its copy was forced after it had missed
/// that grow.
pub(super) async fn repeat_missed_growth(task: &VolumeTask, state: &ClusterState) -> Result<(), Unfinished> {
    let name = &task.name;
    let settled_size = |state: &ClusterState| {
        let last_forced = &state.grants.record(name)?.forced.last()?.node;
        let is_forced_here = last_forced == task.node.name() && catalog::holder(state, name) == Some(last_forced);
        let volume = state.catalog.volumes.get(name)?;
        (is_forced_here && !volume.needs_resize && volume.operation.is_none()).then_some(volume.size)
    };
    let Some(size) = settled_size(state) else { return Ok(()) };
    if serving(&task.node, name).await?.1 < size {
        let repeat = |edit: &mut catalog::Edit<'_>| {
            if settled_size(edit.state) == Some(size) {
                edit.catalog.volumes.get_mut(name).into_iter().for_each(catalog::repeat_growth);
            }
            Ok(())
        };
        task.manager()?.update_catalog(repeat).await?;
    }
    Ok(())
}

/// Connects again when the last unprepared host has been prepared. That host may have kept the volume running with its old
/// size, data or rules, and a replica that refuses its peer stays StandAlone.
pub(super) async fn reconnect_prepared_hosts(task: &VolumeTask, state: &ClusterState) -> Result<(), VolumeError> {
    let awaiting = &task.node.volumes.awaiting_hosts;
    let name = &task.name;
    if state.catalog.volumes.get(name).is_some_and(|it| it.hosts().any(|(node, _)| it.is_unprepared(node))) {
        awaiting.lock().insert(name.clone());
        return Ok(());
    }
    if let Some(running) = task.node.find(name).filter(|_| awaiting.lock().contains(name))
        && running.status().await?.peers.iter().any(|peer| peer.connection <= ConnectionState::Disconnecting)
    {
        running.command(Command::Connect { discard_my_data: false, without_undo: false }).await?;
    }
    awaiting.lock().remove(name);
    Ok(())
}

//! Deletes the disks that have tombstones, each after gathering the proof that its data is not needed.
//!
//! Reading a successor or merging a snapshot into the next one can take hours, and a pool can hang. So each removal runs in a task of its own.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use shimai_cluster::catalog::{self, Disk, DiskId, RemovalCheck, RemovalFindings, Successor};
use shimai_cluster::state::ClusterState;
use shimai_engine::offline::{deleted_files, read_found_metadata};
use shimai_io::task::spawn;
use shimai_io::watched::Watched;
use shimai_model::destruction::{Objection, Permit, Reading, permit};
use shimai_model::units::BLOCK_BYTES;
use shimai_snapshot_chain::{ChainError, Need, Release};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use super::reconciler::VolumeTask;
use super::steps::{Unfinished, in_pool};
use super::{VolumeError, blocking, files, former_copies};
use crate::host::node::ShutdownPhase;
use crate::resources::running::RunningResource;
use crate::storage::pools::{PoolError, PoolStorage};
use crate::storage::snapshots::{self, PartCheck, PartDamage};

/// How long the other steps of a volume wait for a removal.
const REMOVAL_WAIT: Duration = Duration::from_millis(500);

/// The pause before a damaged snapshot is read again. The scrub has the same one.
const RECHECK_DELAY: Duration = Duration::from_secs(3600);

/// The task of a removal.
pub(super) type Removal = JoinHandle<Result<(), Unfinished>>;

/// Begins the removal of a disk, or collects its result.
pub(super) async fn remove(task: &VolumeTask, state: &Arc<ClusterState>, disk: Disk) -> Result<(), Unfinished> {
    let was_forced = matches!(catalog::successor_of(state, &disk), Some(Successor::Copies { was_forced: true, .. }));
    if snapshots::is_busy(&task.node, disk.id) || catalog::is_removal_deferred(state, &disk) && !was_forced {
        return Err(Unfinished::Waiting);
    }
    // After `volume delete --keep-disks`, a resource of any name can use a disk of a pool.
    let uses_it = |running: Arc<RunningResource>| {
        running.resource().volumes.iter().any(|volume| volume.disk.as_ref() == Some(&disk.path))
    };
    if let Some(user) = task.node.names().into_iter().find(|name| task.node.find(name).is_some_and(uses_it)) {
        return Err(VolumeError::DiskInUse { path: disk.path, user }.into());
    }
    if deleted_files::is_being_saved(Path::new(&disk.path)) {
        return Err(Unfinished::Waiting);
    }
    let id = disk.id;
    let begun = task.node.volumes.removals.lock().remove(&id);
    let wait = if begun.is_some() { Duration::ZERO } else { REMOVAL_WAIT };
    let begin = || spawn(prove_and_delete(task.clone(), Arc::clone(state), disk.clone()));
    let mut removal = begun.unwrap_or_else(begin);
    let Ok(ended) = timeout(wait, &mut removal).await else {
        task.node.volumes.removals.lock().insert(id, removal);
        return Err(Unfinished::Waiting);
    };
    if wait.is_zero() && matches!(ended, Ok(Err(Unfinished::Failed(_)))) {
        // With a slow pool, only every second pass would have a result, and the warning would come and go.
        task.node.volumes.removals.lock().insert(id, begin());
    }
    ended.unwrap_or(Err(Unfinished::Waiting))
}

async fn prove_and_delete(task: VolumeTask, state: Arc<ClusterState>, disk: Disk) -> Result<(), Unfinished> {
    if has_pending_descendant(&task, &state, &disk).await? {
        return Err(Unfinished::Waiting);
    }
    let permit = obtain_permit(&task, &state, &disk).await?;
    let states = task.manager()?.consensus().state();
    let before = Arc::clone(&state);
    let need = needs(&task, &disk)?;
    let node = Arc::clone(&task.node);
    let delete = move |pool: &PoolStorage, disk: &Disk| {
        if !catalog::is_proof_current(&before, &states.current(), disk) {
            return Ok(false);
        }
        let removed = pool.remove(&permit, &need);
        if let Err(PoolError::Merge { source, .. }) = &removed
            && let Some(ChainError::Unreadable { offset, .. }) = ChainError::inside(source)
        {
            snapshots::heal_all_parts(&node, &disk.volume, offset / BLOCK_BYTES);
        }
        if removed? != Release::Free {
            return Ok(false);
        }
        files::clear_written_alone(node.state_dir(), disk.id).map(|()| true)
    };
    if !in_pool(&task.node, &state, disk.clone(), delete).await? {
        return Err(Unfinished::Waiting);
    }
    task.node.volumes.needed_spares.lock().remove(&disk.id);
    Ok(former_copies::forget(&task, &disk).await?)
}

/// Returns the function that says which snapshots must stay readable while `removed` goes.
fn needs(task: &VolumeTask, removed: &Disk) -> Result<impl Fn(DiskId) -> Need + Send + use<>, VolumeError> {
    let node = Arc::clone(&task.node);
    let removed = removed.clone();
    let states = task.manager()?.consensus().state();
    // The layer on such a part may get its name after the files were listed.
    let pinned = snapshots::pinned_parts(&node);
    Ok(move |id| match snapshots::need_of(&states.current(), &removed, id) {
        // This ends a running merge, which the next daemon repeats.
        _ if node.shutdown_phase.current() != ShutdownPhase::NotRequested => Need::Pending,
        Need::Discarded if pinned.contains(&id) => Need::Pending,
        need => need,
    })
}

/// Whether a disk must wait for a layer that will be removed too. Reading its successor would be wasted until then.
async fn has_pending_descendant(
    task: &VolumeTask,
    state: &Arc<ClusterState>,
    disk: &Disk,
) -> Result<bool, VolumeError> {
    if !matches!(catalog::successor_of(state, disk), Some(Successor::Snapshots { .. })) {
        return Ok(false);
    }
    let need = needs(task, disk)?;
    let ask = move |pool: &PoolStorage, disk: &Disk| {
        // The removal reports a pool that cannot be read.
        Ok(pool.may_have_layers() && pool.family(disk)?.must_wait(disk.id.0, &|id| need(DiskId(id))).unwrap_or(false))
    };
    in_pool(&task.node, state, disk.clone(), ask).await
}

/// Performs the checks that the catalog asks for.
async fn obtain_permit(task: &VolumeTask, state: &Arc<ClusterState>, disk: &Disk) -> Result<Permit<Disk>, Unfinished> {
    let known = task.node.volumes.needed_spares.lock().get(&disk.id).copied();
    let damaged_snapshot = known.filter(|(_, at)| at.elapsed() < RECHECK_DELAY).map(|(id, _)| id);
    let was_written_alone = files::was_written_alone(task.node.state_dir(), disk.id)?;
    let mut found = RemovalFindings { damaged_snapshot, was_written_alone, ..Default::default() };
    let mut unread = Unfinished::Waiting;
    let (proof, damaged) = loop {
        match found.next_check(state, task.node.name(), disk) {
            RemovalCheck::Exists => {
                found.exists = Some(in_pool(&task.node, state, disk.clone(), |pool, it| Ok(pool.exists(it)?)).await?);
            }
            RemovalCheck::IsInconsistent => found.is_inconsistent = Some(is_inconsistent(disk.path.clone()).await?),
            RemovalCheck::HasBadBlocks { name, volume, nodes } => {
                found.has_bad_blocks = Some(former_copies::is_needed(task, (name, volume), &nodes, disk).await?);
            }
            RemovalCheck::ReadCopy { name, node } => {
                let reply = former_copies::read_copy(task, name, node, disk).await;
                found.copies.insert(node.into(), reply.map_err(|error| unread = error.into()).ok());
            }
            RemovalCheck::ReadPart { name, snapshot, node, part } => {
                let spares = vec![(task.node.name().to_owned(), disk.id)];
                let check = PartCheck { volume: name.into(), snapshot: snapshot.into(), part, spares };
                found.parts.insert(part, read_part(task, node, check).await);
            }
            RemovalCheck::Done { proof, damaged } => break (proof, damaged),
        }
    };
    if let Some((_, id)) = damaged.filter(|(_, id)| Some(*id) != damaged_snapshot) {
        task.node.volumes.needed_spares.lock().insert(disk.id, (id, Instant::now()));
    }
    let name = match catalog::successor_of(state, disk) {
        Some(Successor::Copies { name, .. } | Successor::Snapshots { name, .. }) => name.to_owned(),
        None => task.name.clone(),
    };
    let path = disk.path.clone();
    permit(disk.clone(), proof).map_err(|objection| match (objection, damaged) {
        (Objection::Unread, _) => unread,
        (Objection::Older, _) if was_written_alone => VolumeError::AloneDiskKept { path, name, id: disk.id }.into(),
        (Objection::Older, _) => VolumeError::NewerDiskKept { path, name, id: disk.id }.into(),
        (Objection::Damaged, None) => VolumeError::FormerCopyKept { path, name }.into(),
        (Objection::Damaged, Some((it, _))) => VolumeError::SpareDiskKept { path, name, snapshot: it.into() }.into(),
    })
}

async fn read_part(task: &VolumeTask, node: &str, check: PartCheck) -> Reading {
    match check.run(&task.manager, node, &|| true).await {
        Ok(Some(PartDamage { needs_spares: false, .. })) => Reading::Intact,
        Ok(Some(_)) => Reading::Damaged,
        Ok(None) | Err(_) => Reading::Unread,
    }
}

/// Whether the metadata can be read, and shows a disk that a resync had not filled.
async fn is_inconsistent(path: String) -> Result<bool, VolumeError> {
    blocking(move || Ok(read_found_metadata(Path::new(&path)).is_some_and(|it| !it.is_consistent))).await
}

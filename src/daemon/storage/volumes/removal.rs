//! Deletes the disks that have tombstones, each after gathering the proof that its data is not needed.
//!
//! Reading a successor can take hours, and a pool can hang. So each removal runs in a task of its own.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use shimai_cluster::catalog::{self, Disk, Snapshot, Successor, Volume};
use shimai_cluster::state::ClusterState;
use shimai_engine::offline::read_found_metadata;
use shimai_io::task::spawn;
use shimai_io::watched::Watched;
use shimai_model::destruction::{Objection, Permit, Proof, Reading, permit};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use super::reconciler::VolumeTask;
use super::steps::{Unfinished, in_pool};
use super::{VolumeError, blocking, former_copies, lock};
use crate::resources::running::RunningResource;
use crate::storage::pools::PoolStorage;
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
    let id = disk.id;
    let begun = lock(&task.node.volumes.removals).remove(&id);
    let wait = if begun.is_some() { Duration::ZERO } else { REMOVAL_WAIT };
    let begin = || spawn(prove_and_delete(task.clone(), Arc::clone(state), disk.clone()));
    let mut removal = begun.unwrap_or_else(begin);
    let Ok(ended) = timeout(wait, &mut removal).await else {
        lock(&task.node.volumes.removals).insert(id, removal);
        return Err(Unfinished::Waiting);
    };
    if wait.is_zero() && matches!(ended, Ok(Err(Unfinished::Failed(_)))) {
        // With a slow pool, only every second pass would have a result, and the warning would come and go.
        lock(&task.node.volumes.removals).insert(id, begin());
    }
    ended.unwrap_or(Err(Unfinished::Waiting))
}

async fn prove_and_delete(task: VolumeTask, state: Arc<ClusterState>, disk: Disk) -> Result<(), Unfinished> {
    let permit = obtain_permit(&task, &state, &disk).await?;
    let (states, before) = (task.manager()?.consensus().state(), Arc::clone(&state));
    let delete = move |pool: &PoolStorage, disk: &Disk| {
        let is_valid = is_proof_current(&before, &states.current(), disk);
        if is_valid {
            pool.remove(&permit)?;
        }
        Ok(is_valid)
    };
    if !in_pool(&task.node, &state, disk.clone(), delete).await? {
        return Err(Unfinished::Waiting);
    }
    lock(&task.node.volumes.needed_spares).remove(&disk.id);
    Ok(former_copies::forget(&task, &disk).await?)
}

/// Whether a proof from the state `before` still holds. An operator may have taken the disk back, or forced a grant.
fn is_proof_current(before: &ClusterState, now: &ClusterState, disk: &Disk) -> bool {
    let [old, new] = [before, now].map(|state| {
        let record = match catalog::successor_of(state, disk) {
            Some(Successor::Copies { name, .. }) => state.grants.record(name),
            _ => None,
        };
        (state.catalog().tombstones.get(&disk.id), record.map(|it| (it.epoch, &it.counted)))
    });
    old == new
}

async fn obtain_permit(task: &VolumeTask, state: &Arc<ClusterState>, disk: &Disk) -> Result<Permit<Disk>, Unfinished> {
    let (path, mut owner, mut damaged_snapshot) = (disk.path.clone(), task.name.as_str(), None);
    let proof = match catalog::successor_of(state, disk) {
        None => Proof::Unwanted,
        Some(_) if !in_pool(&task.node, state, disk.clone(), |pool, disk| Ok(pool.exists(disk)?)).await? => {
            Proof::Absent
        }
        Some(Successor::Copies { name, volume, was_forced }) => {
            owner = name;
            let is_as_new = !was_forced || is_inconsistent(path.clone()).await?;
            let reading = match is_as_new {
                true => former_copies::read_copies(task, state, (name, volume), disk).await?,
                false => Reading::Unread,
            };
            Proof::Successor { reading, is_as_new }
        }
        Some(Successor::Snapshots { name, volume, snapshots }) => {
            let reading;
            (reading, damaged_snapshot) = read_snapshots(task, state, (name, volume), &snapshots, disk).await;
            owner = name;
            Proof::Successor { reading, is_as_new: true }
        }
    };
    let name = owner.to_owned();
    permit(disk.clone(), proof).map_err(|objection| match (objection, damaged_snapshot) {
        (Objection::Unread, _) => Unfinished::Waiting,
        (Objection::Older, _) => VolumeError::NewerDiskKept { path, name, id: disk.id }.into(),
        (Objection::Damaged, None) => VolumeError::FormerCopyKept { path, name }.into(),
        (Objection::Damaged, Some(snapshot)) => VolumeError::SpareDiskKept { path, name, snapshot }.into(),
    })
}

/// Whether the metadata can be read, and shows a disk that a resync had not filled.
async fn is_inconsistent(path: String) -> Result<bool, VolumeError> {
    blocking(move || Ok(read_found_metadata(Path::new(&path)).is_some_and(|it| !it.is_consistent))).await
}

/// Has one part of each snapshot read, and healed from `disk`. Also returns the name of a snapshot that still needs the disk.
async fn read_snapshots(
    task: &VolumeTask,
    state: &ClusterState,
    (name, volume): (&str, &Volume),
    snapshots: &[(&String, &Snapshot)],
    disk: &Disk,
) -> (Reading, Option<String>) {
    let known = lock(&task.node.volumes.needed_spares).get(&disk.id).copied();
    let known = known.filter(|(_, at)| at.elapsed() < RECHECK_DELAY).map(|(id, _)| id);
    if let Some((snapshot, _)) = snapshots.iter().find(|(_, it)| Some(it.id) == known) {
        return (Reading::Damaged, Some((*snapshot).clone()));
    }
    if !snapshots.iter().all(|(_, it)| it.parts.keys().any(|node| catalog::is_online(state, node))) {
        return (Reading::Unread, None);
    }
    for &(snapshot, record) in snapshots {
        let mut parts = Vec::from_iter(record.parts.iter().filter(|(node, _)| catalog::is_online(state, node)));
        // The pool of a node that has lost its copy may hang.
        parts.sort_by_key(|(node, _)| !volume.copies.contains_key(*node) || catalog::has_lost_disk(state, name, node));
        let mut reading = Reading::Unread;
        for (node, part) in parts {
            let spares = vec![(task.node.name().to_owned(), disk.id)];
            let check = PartCheck { volume: name.into(), snapshot: snapshot.clone(), part: part.disk.id, spares };
            match check.run(&task.manager, node, &|| true).await {
                Ok(Some(PartDamage { needs_spares: false, .. })) => {
                    reading = Reading::Intact;
                    break;
                }
                Ok(Some(_)) => reading = Reading::Damaged,
                Ok(None) | Err(_) => {}
            }
        }
        if reading == Reading::Damaged {
            lock(&task.node.volumes.needed_spares).insert(disk.id, (record.id, Instant::now()));
        }
        if reading != Reading::Intact {
            return (reading, Some(snapshot.clone()));
        }
    }
    (Reading::Intact, None)
}

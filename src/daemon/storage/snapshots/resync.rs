//! Keeps a consistent image of this node's disk while a resync overwrites it.
//!
//! A multi-copy resource calls [`resync_hook`] before and after a resync to this node, and waits for the first
//! call. `cluster::catalog` decides which snapshot is due. Only a pool with fast snapshots takes it.

use std::sync::Arc;

use shimai_cluster::catalog::{self, Disk, DiskId, Edit};
use shimai_engine::{PoolImage, ResyncEvent, ResyncHook};
use shimai_io::random::random_u64;
use shimai_io::task::spawn;
use shimai_manager::Manager;
use shimai_model::Error;

use super::part::{BusyMark, check_room_for_fast_snapshot};
use super::{SnapshotError, blocking, commit};
use crate::storage::node::Node;
use crate::storage::pools::PoolStorage;

/// Returns the hook for this node's resources.
pub(crate) fn resync_hook(node: &Arc<Node>) -> ResyncHook {
    let node = Arc::downgrade(node);
    let runtime = tokio::runtime::Handle::current();
    ResyncHook(Arc::new(move |ResyncEvent { resource, has_finished, done }: ResyncEvent| {
        let Some(node) = node.upgrade() else { return };
        let _context = runtime.enter();
        spawn(async move {
            match handle_event(&node, &resource, has_finished).await {
                Ok(()) => _ = done.send(pool_image(&node, &resource)),
                Err(error) => tracing::warn!(resource, "{error}"),
            }
        });
    }))
}

/// Whether the pool has the snapshot that the coming resync needs. Otherwise the replica makes an undo snapshot.
fn pool_image(node: &Node, volume: &str) -> PoolImage {
    let is_kept = node
        .try_manager()
        .is_some_and(|manager| catalog::has_resync_snapshot(&manager.consensus().latest(), volume, node.name()));
    if is_kept { PoolImage::Kept } else { PoolImage::Absent }
}

/// Takes the snapshot before a resync, or records the end of the resync. It does nothing outside a cluster, where no snapshot can be
/// recorded.
async fn handle_event(node: &Arc<Node>, volume: &str, has_finished: bool) -> Result<(), Error> {
    let Some(manager) = node.try_manager() else { return Ok(()) };
    if has_finished {
        node.snapshots.resync_problems.lock().remove(volume);
        let ended = manager.consensus().latest();
        if catalog::has_resync_to_finish(&ended, volume, node.name()) {
            let weak = Arc::downgrade(&manager);
            drop(manager);
            commit(&weak, |edit| catalog::finish_resync(edit, &ended, volume, node.name())).await;
        }
        return Ok(());
    }
    if let Err(why) = take(node, manager, volume).await {
        let problem = format!("the resync of {volume} waits for a snapshot of the old data: {why}");
        node.snapshots.resync_problems.lock().insert(volume.to_owned(), problem.clone());
        return Err(Error::new(problem));
    }
    node.snapshots.resync_problems.lock().remove(volume);
    Ok(())
}

/// Why the last snapshot before a resync of a running volume has failed, if it has.
pub(crate) fn resync_problem(node: &Node, volume: &str) -> Option<String> {
    let problem = node.snapshots.resync_problems.lock().get(volume).cloned();
    problem.filter(|_| node.find(volume).is_some())
}

async fn take(node: &Arc<Node>, manager: Arc<Manager>, volume: &str) -> Result<(), SnapshotError> {
    let state = manager.consensus().latest();
    let own = node.name();
    let copy = state.catalog.volumes.get(volume).and_then(|entry| entry.copies.get(own));
    let Some(copy) = copy.filter(|_| catalog::due_resync_snapshot(&state, volume, own).is_some()) else {
        return Ok(());
    };
    let origin = copy.disk.clone();
    let pool = PoolStorage::open(node.state_dir(), &state.catalog, origin.pool.as_deref().unwrap_or_default())?;
    let measured = pool.clone();
    let usage = blocking(move || measured.usage()).await?;
    if !usage.has_fast_snapshots {
        return Ok(());
    }
    check_room_for_fast_snapshot(&origin, &usage).await?;
    if let Some(running) = node.find(volume) {
        super::close_checksums(&running).await?;
    }
    let mut disk = Disk::default();
    disk.id = DiskId(random_u64().map_err(|error| SnapshotError::Random { error })?);
    (disk.volume, disk.pool) = (volume.to_owned(), origin.pool.clone());
    let id = disk.id;
    let _busy = BusyMark::set(node, disk.id);
    let begin = |edit: &mut Edit<'_>| catalog::begin_resync_snapshot(edit, volume, own, &disk);
    let begun = manager.update_catalog(begin).await;
    let weak = Arc::downgrade(&manager);
    drop(manager);
    let outcome = match begun {
        Ok(false) => return Ok(()),
        Ok(true) => blocking(move || pool.snapshot(&origin, &disk)).await,
        // The entry may have been committed all the same. If not, recording this changes nothing.
        Err(error) => Err(error.into()),
    };
    let recorded = outcome.as_ref().cloned().map_err(ToString::to_string);
    commit(&weak, |edit| catalog::record_part(edit, volume, id, &recorded)).await;
    outcome?;
    // The leader discards the part if this node was offline meanwhile.
    let state = weak.upgrade().ok_or(SnapshotError::ManagerStopped)?.consensus().latest();
    let snapshots = state.catalog.volumes.get(volume).into_iter().flat_map(|entry| entry.snapshots.values());
    let mut parts = snapshots.filter_map(|snapshot| snapshot.parts.get(own));
    if parts.any(|part| part.disk.id == id) { Ok(()) } else { Err(SnapshotError::Cancelled) }
}

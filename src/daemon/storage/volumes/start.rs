//! Prepares the start of a catalog volume, and applies a changed definition to a running one.

use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use shimai_cluster::catalog::{self, OperationKind, VolumeCopy};
use shimai_cluster::state::ClusterState;
use shimai_control::Verb;
use shimai_engine::has_abandoned_requests;
use shimai_engine::offline::{MetadataLocation, check_resize};
use shimai_io::task::spawn_blocking;
use shimai_metadata::layout::Placement;
use tokio::time::Instant;

use super::{VolumeError, blocking, definition, files, left_disks, new_peer};
use crate::host::error::RequestError;
use crate::host::membership::cluster_error;
use crate::host::reply_sink::ReplySink;
use crate::host::volume_files;
use crate::resources::{adjust, automatic_options, managed};
use crate::settings;
use crate::storage::node::Node;
use crate::storage::pools::{PoolStorage, disk_bytes};

/// How long a start waits for this member to apply the entry that the leader planned it from.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a start waits for the check of a disk that may hang.
const RESIZE_CHECK_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Writes the definition of a catalog volume and makes its disk ready. Does nothing for any other resource. The caller
/// holds the resource's lock.
pub(crate) async fn before_start(node: &Node, name: &str) -> Result<(), RequestError> {
    let is_listed = node.try_manager().is_some_and(|it| it.consensus().latest().catalog.volumes.contains_key(name));
    if !is_listed && volume_files::definition_path(node, name).is_none() {
        return Ok(());
    }
    node.volumes.last_starts.lock().insert(name.to_owned(), None);
    let state = state_that_allows_start(node, name).await?;
    let copy = local_copy(&state, node, name).cloned();
    if let Some(copy) = &copy {
        node.volumes.last_starts.lock().insert(name.to_owned(), Some(copy.disk.id));
    } else {
        node.volumes.last_starts.lock().remove(name);
    }
    write_definition(node, &state, name).await?;
    let Some(copy) = copy.filter(|copy| !copy.disk.path.is_empty() && node.find(name).is_none()) else { return Ok(()) };
    let location = MetadataLocation { path: PathBuf::from(&copy.disk.path), placement: Placement::Internal };
    if has_abandoned_requests(&location.path) {
        // The disk still hangs, and the volume starts without it.
        return Ok(());
    }
    let mut room = None;
    if let Some(pool) = &copy.disk.pool {
        let pool = PoolStorage::open(node.state_dir(), &state.catalog, pool).map_err(VolumeError::Pool)?;
        let disk = copy.disk.clone();
        let volume = state.catalog.volumes.get(name);
        room = volume.filter(|it| it.has_checksums()).map(|it| (pool.clone(), disk_bytes(it.size, true)));
        blocking(move || Ok(pool.activate(&disk)?)).await?;
    }
    // After an interrupted grow the metadata is still at the old end.
    if copy.disk.meta_disk.is_none() {
        let state_dir = node.state_dir().to_owned();
        let check = spawn_blocking(move || {
            let move_metadata = || check_resize(&location, &state_dir, copy.minor, false).is_ok();
            // Checksums may have been turned on while the volume was down here. The reconciler reports a failure.
            if move_metadata()
                && let Some((pool, bytes)) = room
                && File::open(&location.path)
                    .and_then(|mut file| file.seek(SeekFrom::End(0)))
                    .is_ok_and(|it| it < bytes)
                && pool.extend(&copy.disk, bytes).is_ok()
            {
                move_metadata();
            }
        });
        // If the disk is unusable, the attach reports why. It also waits for the lock that the check holds.
        let _ = tokio::time::timeout(RESIZE_CHECK_TIMEOUT, check).await;
    }
    Ok(())
}

/// Waits for a current state in which the volume may run here, or is not in the catalog. An older state could name a
/// disk that has since become a snapshot.
async fn state_that_allows_start(node: &Node, name: &str) -> Result<Arc<ClusterState>, RequestError> {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    loop {
        let message = match node.try_manager().and_then(|manager| manager.current_state()) {
            Some(state) if state.catalog.volumes.get(name).is_none_or(|it| it.may_run_on(node.name())) => {
                return Ok(state);
            }
            Some(_) => format!("{name} has no copy on this node, or an operation needs it stopped here"),
            None => format!("cannot start {name}: this node has no quorum, so its definition may be outdated"),
        };
        if Instant::now() >= deadline {
            return Err(cluster_error(message));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The record of this node's copy, or of this node as a diskless host.
pub(super) fn local_copy<'a>(state: &'a ClusterState, node: &Node, name: &str) -> Option<&'a VolumeCopy> {
    state.catalog.volumes.get(name)?.host(node.name())
}

/// Writes or withdraws the definition file. The caller holds the resource's lock.
async fn write_definition(node: &Node, state: &Arc<ClusterState>, name: &str) -> Result<(), VolumeError> {
    if let Some(volume) = state.catalog.volumes.get(name) {
        left_disks::outdate(node, name, volume).await?;
    }
    let state_dir = node.state_dir().to_owned();
    let own_name = node.name().to_owned();
    let state = Arc::clone(state);
    let name = name.to_owned();
    blocking(move || {
        let volume = state.catalog.volumes.get(&name);
        match volume.and_then(|volume| Some((volume, volume.host(&own_name)?))) {
            Some((volume, copy)) => {
                // The in-sync set can still list the daemon that ran before the promotion.
                let counted = state.grants.record(&name).and_then(|record| record.counted.get(&own_name).copied());
                if counted.is_some() && counted == state.start_of(&own_name) {
                    files::clear_promoted_alone(&state_dir, copy)?;
                }
                let text = definition::render(&state, &name, volume);
                files::forget_former_minor(&state_dir, &own_name, &name, copy, &state.catalog)?;
                files::install(&state_dir, &name, copy, &text)
            }
            None => files::uninstall(&state_dir, &own_name, &name, &state.catalog),
        }?;
        let is_stopped = volume.is_some_and(|it| it.host(&own_name).is_some() && !it.may_run_on(&own_name));
        if is_stopped { Ok(()) } else { files::clear_stopped(&state_dir, &name) }
    })
    .await
}

/// Brings the definition file up to date, and gives the running resource its new size limit, options and addresses.
pub(super) async fn update_definition(node: &Node, name: &str) -> Result<(), VolumeError> {
    let out = ReplySink::discarding();
    let _guard = node.resource_locks.acquire(name, Verb::Adjust, &out).await;
    // Read the state under the lock, so that it is not older than that of a start that has just finished.
    let Some(state) = node.try_manager().and_then(|manager| manager.current_state()) else {
        return Err(VolumeError::NoQuorum);
    };
    if runs_on_replaced_disk(node, &state, name) || runs_on_discarded_disk(node, &state, name) {
        // A new or withdrawn definition resets the records of the minor, which the replica writes again when it stops.
        return Ok(());
    }
    write_definition(node, &state, name).await?;
    if local_copy(&state, node, name).is_none() {
        return Ok(());
    }
    adjust_running(node, &state, name, &out).await.map_err(|error| VolumeError::Adjust { name: name.to_owned(), error })
}

/// Before the commit of a rename, makes the records of this node's disk valid under the new name too. Does nothing for any other operation.
pub(super) async fn prepare_new_name(node: &Node, state: &ClusterState, name: &str) -> Result<(), VolumeError> {
    let operation = state.catalog.volumes.get(name).and_then(|volume| volume.operation.as_ref());
    let Some(OperationKind::Rename { name: new }) = operation.map(|operation| &operation.kind) else { return Ok(()) };
    let _guard = node.resource_locks.acquire(new, Verb::Adjust, &ReplySink::discarding()).await;
    let state = node.try_manager().and_then(|manager| manager.current_state()).ok_or(VolumeError::NoQuorum)?;
    if state.catalog.volumes.contains_key(new) {
        // Another volume has taken the name, so the rename will be undone.
        return Ok(());
    }
    // A deleted volume of that name may have left its files.
    write_definition(node, &state, new).await?;
    let state_dir = node.state_dir().to_owned();
    let names = [name, new].map(str::to_owned);
    blocking(move || files::share_records(&state_dir, &names[0], &names[1])).await
}

/// Moves the running volumes to new local addresses, of which the log shows nothing. It waits for quorum.
pub(crate) async fn rebind_all(node: &Node) {
    for name in shimai_io::files::retry_or_skip(|| volume_files::defined_names(node)).await {
        while let Err(error) = update_definition(node, &name).await {
            if !matches!(error, VolumeError::NoQuorum) || node.try_manager().is_none() {
                tracing::warn!(resource = name, "{error}");
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Whether the copy has been given another disk, and the scheduler has yet to stop its replica.
fn runs_on_replaced_disk(node: &Node, state: &ClusterState, name: &str) -> bool {
    let unprepared = local_copy(state, node, name).filter(|copy| copy.backlog.needs_preparation);
    unprepared.zip(node.find(name)).is_some_and(|(copy, running)| {
        running.resource().volumes.iter().any(|it| it.disk.as_ref().is_some_and(|path| *path != copy.disk.path))
    })
}

/// Whether this node's copy is gone from the catalog, and its replica has yet to stop. The disk's removal waits for that too.
fn runs_on_discarded_disk(node: &Node, state: &ClusterState, name: &str) -> bool {
    let Some(running) = node.find(name).filter(|_| local_copy(state, node, name).is_none()) else { return false };
    let mut own = state.catalog.tombstones.values().filter(|it| it.node == node.name() && it.disk.volume == name);
    own.any(|tombstone| running.resource().volumes.iter().any(|it| it.disk.as_ref() == Some(&tombstone.disk.path)))
}

async fn adjust_running(node: &Node, state: &ClusterState, name: &str, out: &ReplySink) -> Result<(), RequestError> {
    let Some(running) = node.find(name).filter(|running| !running.is_finished()) else { return Ok(()) };
    let config = node.config_for(name)?;
    // Options that an operator has set on this node with `net-options` and the like stay in effect.
    let config = config.with(name, &running.overrides()).unwrap_or(config);
    let mut wanted = node.resolve(&config, name)?;
    automatic_options::apply(node, &config, &running)?;
    running.set_checksum_options(&wanted)?;
    let now = running.resource();
    // An adopted volume may have been started with a device name, which the catalog does not keep.
    for (wanted, now) in wanted.volumes.iter_mut().zip(&now.volumes) {
        wanted.device_name.clone_from(&now.device_name);
    }
    if let Some(former) = new_peer::replaced_peer(&now, &wanted) {
        return new_peer::connect(&running, &wanted, catalog::is_in_sync(state, name, former)).await;
    }
    // What needs a restart applies from the next start.
    if now == wanted || adjust::needs_restart(&now, &wanted).is_some() {
        return Ok(());
    }
    if adjust::have_addresses_changed(&now, &wanted) {
        running.on_resized(0, wanted.volumes.first().map_or(0, |volume| volume.options.size_sectors));
        adjust::run_plan(node, &config, &adjust::compare(node, wanted.clone()).await?, out).await?;
    }
    let attached = adjust::attached(&running.status().await?, &wanted);
    adjust::apply_options(&running, &wanted, &settings::settings(&wanted, [0; 32])?, &attached).await?;
    managed::apply_tls_change(node, &running, &now)
}

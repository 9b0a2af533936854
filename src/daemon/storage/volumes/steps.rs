//! Performs the steps that the catalog assigns to this node. Each can be repeated after a crash.

use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use shimai_cluster::catalog::{self, Disk, OperationKind, Source, Step, StepResult, StoppedDisk, Volume};
use shimai_cluster::state::ClusterState;
use shimai_control::Verb;
use shimai_control::status::PeerStatus;
use shimai_engine::has_abandoned_requests;
use shimai_engine::memory::MULTI_COPY_SLOTS;
use shimai_engine::offline::{MetadataLocation, create_initial_md, is_medium_error, read_stopped_disk};
use shimai_io::clock;
use shimai_io::task::spawn_blocking;
use shimai_io::watched::Watched;
use shimai_model::state::{ConnectionState, Role};
use shimai_model::units::SECTOR_BYTES;
use shimai_replica::event::Command;
use tokio::time::{Instant, sleep, timeout};

use super::checksums::NewDisk;
use super::reconciler::VolumeTask;
use super::{
    VolumeError, backlog, blocking, file_system, files, in_place, lock_disk, removal, source_check, start, superblock,
};
use crate::host::crash_point::crash_point;
use crate::host::node::ShutdownPhase;
use crate::host::reply_sink::ReplySink;
use crate::resources::local_devices;
use crate::resources::running::RunningResource;
use crate::settings;
use crate::storage::node::Node;
use crate::storage::pools::{
    Contents, HungPool, PoolError, PoolStorage, RESPONSE_TIMEOUT, adopted_disk_bytes, disk_bytes, extended_bytes,
};
use crate::storage::snapshots;

/// How long a grow waits for a link. It covers the default `connect-int`.
const LINK_TIMEOUT: Duration = Duration::from_secs(15);
const LINK_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Why a step has no result yet. It is tried again in both cases.
#[derive(Debug)]
pub(super) enum Unfinished {
    /// The step waits for something that is in progress.
    Waiting,
    /// The step has failed, for a reason that an operator may have to fix.
    Failed(VolumeError),
}

impl<E: Into<VolumeError>> From<E> for Unfinished {
    fn from(problem: E) -> Self {
        Self::Failed(problem.into())
    }
}

/// Returns the name of a step, for the log and for crash points.
pub(super) fn label(step: &Step) -> &'static str {
    match step {
        Step::RemoveDisk { .. } => "remove-disk",
        Step::BuildDisk { .. } => "build-disk",
        Step::ExtendDisk { .. } => "extend-disk",
        Step::ConfirmStopped { .. } => "confirm-stopped",
        Step::InspectStoppedDisk { .. } => "inspect-stopped-disk",
        Step::CheckDisk { .. } => "check-disk",
        Step::Resize { .. } => "resize",
        Step::Format { .. } => "format",
        Step::GrowFileSystem { .. } => "grow-file-system",
        Step::PrepareHost { .. } => "prepare-host",
        Step::DiscardOldDisk { .. } => "discard-old-disk",
        Step::InvalidateCopy { .. } => "invalidate-copy",
    }
}

/// Performs one step. A failure that undoes the operation is a result; any other is an error.
pub(super) async fn perform(
    task: &VolumeTask,
    state: &Arc<ClusterState>,
    step: &Step,
) -> Result<StepResult, Unfinished> {
    let failed = |error: VolumeError| StepResult::Failed { reason: error.to_string() };
    if let Step::BuildDisk { disk, .. } | Step::ExtendDisk { disk, .. } = step
        && let Err(hung) = require_responsive_pool(&task.node, state, disk).await
    {
        return Ok(failed(VolumeError::Pool(hung.into())));
    }
    if let Err(lack) = check_memory(task, state, step) {
        return Ok(failed(lack.into()));
    }
    match step.clone() {
        Step::BuildDisk { operation, disk, source, size, generation } => {
            let is_from_snapshot = matches!(source, Source::Snapshot { .. } | Source::RemoteSnapshot { .. });
            let path =
                match build(task, state, disk, NewContents { operation: Some(operation), source, size, generation })
                    .await
                {
                    Ok(path) => path,
                    Err(error) => return Ok(failed(error)),
                };
            if is_from_snapshot && catalog::has_typed_mount(state, &task.name) {
                match superblock::read(path.clone()).await {
                    Ok(Some(found)) => superblock::record_built(task, operation, found).await?,
                    Ok(None) => {}
                    Err(error) => return Ok(failed(error)),
                }
            }
            return Ok(StepResult::Built { path });
        }
        Step::ExtendDisk { disk, size, operation } => {
            if let Err(error) = require_links(task, state, operation).await {
                return Ok(failed(error));
            }
            return Ok(extend(task, state, disk, size).await.map_or_else(failed, |()| StepResult::Done));
        }
        Step::InspectStoppedDisk { .. } => {
            in_place::stop(task, state).await?;
            confirm_stopped(&task.node, state, &task.name).await?;
            return Ok(inspect(&task.node, &task.name)
                .await
                .map_or_else(failed, |disk| StepResult::Inspected { disk }));
        }
        Step::CheckDisk { disk } => return Ok(super::returning_disks::find(task, state, disk).await?),
        Step::PrepareHost { disk, size } => return backlog::prepare(task, state, disk, size).await,
        Step::DiscardOldDisk { disk } => backlog::release_old_disk(task, state, disk).await?,
        Step::InvalidateCopy { disk } => backlog::invalidate(task, state, disk).await?,
        Step::RemoveDisk { disk } => removal::remove(task, state, disk).await?,
        Step::ConfirmStopped { .. } => {
            confirm_stopped(&task.node, state, &task.name).await?;
            if let Err(error) = start::prepare_new_name(&task.node, state, &task.name).await {
                return Ok(failed(error));
            }
            // The commit must know every client that the stop has disconnected.
            let manager = task.manager()?;
            crate::resources::clients::record(&task.node, &manager).await?;
        }
        Step::Resize { size } => resize(&task.node, state, &task.name, size).await?,
        Step::Format { fs } => file_system::format(task, state, &fs).await?,
        Step::GrowFileSystem { size } => file_system::grow(task, state, size).await?,
    }
    Ok(StepResult::Done)
}

/// Fails a step before the commit if this node could not run the volume afterwards.
fn check_memory(task: &VolumeTask, state: &ClusterState, step: &Step) -> Result<(), shimai_model::Error> {
    let Some(volume) = state.catalog.volumes.get(&task.name) else { return Ok(()) };
    let size = match step {
        Step::BuildDisk { size, .. } | Step::ExtendDisk { size, .. } => *size,
        Step::InspectStoppedDisk { .. } => volume.size,
        _ => return Ok(()),
    };
    crate::storage::memory::check(state, task.node.name(), &task.name, size, volume.will_be_multi_copy())
}

/// Fails on the Primary if it stays disconnected from a copy that takes part in the grow `id`. The resize needs those links, and
/// comes after the commit.
async fn require_links(task: &VolumeTask, state: &ClusterState, id: u64) -> Result<(), VolumeError> {
    let name = &task.name;
    let deadline = Instant::now() + LINK_TIMEOUT;
    let Some(running) = task.node.find(name).filter(|_| catalog::holder(state, name) == Some(task.node.name())) else {
        return Ok(());
    };
    loop {
        let peers = running.status().await?.peers;
        let state = task.manager()?.consensus().latest();
        let operation = state.catalog.volume(name)?.operation.as_ref().filter(|it| it.id == id);
        let takes_part = |peer: &PeerStatus| operation.is_some_and(|it| it.nodes.contains_key(&peer.name));
        let Some(peer) = peers.into_iter().find(|it| it.connection < ConnectionState::Connected && takes_part(it))
        else {
            return Ok(());
        };
        if Instant::now() >= deadline {
            return Err(VolumeError::LinkDown { name: name.clone(), peer: peer.name });
        }
        sleep(LINK_POLL_INTERVAL).await;
    }
}

/// Runs blocking work on a disk that shimai has created, with its pool.
pub(super) async fn in_pool<T: Send + 'static>(
    node: &Node,
    state: &Arc<ClusterState>,
    disk: Disk,
    work: impl FnOnce(&PoolStorage, &Disk) -> Result<T, VolumeError> + Send + 'static,
) -> Result<T, VolumeError> {
    let guard = lock_disk(node, disk.id).await;
    let state_dir = node.state_dir().to_owned();
    let state = Arc::clone(state);
    blocking(move || {
        let _guard = guard;
        let pool = disk.pool.as_ref().ok_or_else(|| VolumeError::Adopted { path: disk.path.clone() })?;
        work(&PoolStorage::open(&state_dir, &state.catalog, pool)?, &disk)
    })
    .await
}

/// Fails if the pool of a disk does not complete a write. A step that blocked on it would keep the volume busy.
pub(super) async fn require_responsive_pool(
    node: &Arc<Node>,
    state: &ClusterState,
    disk: &Disk,
) -> Result<(), HungPool> {
    let pool = disk.pool.clone().unwrap_or_default();
    // The step reports an unknown pool.
    let Ok(storage) = PoolStorage::open(node.state_dir(), &state.catalog, &pool) else { return Ok(()) };
    let node = Arc::clone(node);
    let name = pool.clone();
    let test = spawn_blocking(move || node.volumes.pool_calls.run(&name, clock::now(), || storage.await_test_write()));
    timeout(RESPONSE_TIMEOUT, test).await.ok().and_then(Result::ok).unwrap_or(Err(HungPool { pool }))
}

/// What a new disk is to hold, and the operation that wants it.
#[derive(Clone)]
struct NewContents {
    /// `None` if the catalog has the disk as a copy already.
    operation: Option<u64>,
    source: Source,
    size: u64,
    generation: u64,
}

/// Builds a disk that a resync will fill.
pub(super) async fn build_empty(
    task: &VolumeTask,
    state: &Arc<ClusterState>,
    disk: Disk,
    size: u64,
) -> Result<String, VolumeError> {
    build(task, state, disk, NewContents { operation: None, source: Source::Peer, size, generation: 0 }).await
}

async fn build(
    task: &VolumeTask,
    state: &Arc<ClusterState>,
    disk: Disk,
    new: NewContents,
) -> Result<String, VolumeError> {
    source_check::heal_source(task, state, &new.source).await?;
    let built = build_once(task, state, disk.clone(), new.clone()).await;
    if let Source::Snapshot { disk: part, bytes } = &new.source
        && let Err(VolumeError::Pool(PoolError::Io { path, source: error, .. })) = &built
        && path == Path::new(&part.path)
        && is_medium_error(error)
    {
        // A download gets each block from any part that can read it, including this node's.
        tracing::warn!(
            resource = task.name,
            "cannot read the snapshot in {}: {error}; reading it from all nodes",
            part.path
        );
        let source = Source::RemoteSnapshot { disk: part.clone(), bytes: *bytes };
        return build_once(task, state, disk, NewContents { source, ..new }).await;
    }
    built
}

async fn build_once(
    task: &VolumeTask,
    state: &Arc<ClusterState>,
    disk: Disk,
    new: NewContents,
) -> Result<String, VolumeError> {
    let NewContents { operation, source, size, generation } = new;
    let node = Arc::clone(&task.node);
    let name = task.name.clone();
    let states = task.manager()?.consensus().state();
    let is_multi_copy = state.catalog.volumes.get(&name).is_some_and(Volume::will_be_multi_copy);
    let slots = if is_multi_copy { MULTI_COPY_SLOTS } else { 1 };
    let has_table = task.has_checksums(state);
    let is_only_copy = source_check::is_only_built_copy(state, &name, &source);
    let is_unforced = source_check::is_unforced(state, &name);
    let mut download = match &source {
        Source::RemoteSnapshot { disk, .. } => Some(snapshots::Download::start(&node, &*task.manager()?, state, disk)?),
        _ => None,
    };
    let is_replace = |it: &&Volume| it.operation.as_ref().is_some_and(|it| it.kind == OperationKind::Replace);
    let replaced = state.catalog.volumes.get(&name).filter(is_replace).and_then(|it| it.copies.get(node.name()));
    // Such a copy has reported any writes that it has from outside the cluster, and the operator has chosen to replace it.
    let given_up = replaced.filter(|copy| copy.backlog.old_data.is_some()).map(|copy| copy.disk.id);
    let replaced = replaced.map(|copy| copy.disk.clone());
    in_pool(&task.node, state, disk, move |pool, disk| {
        replaced.iter().try_for_each(|old| pool.check_room_beside(old))?;
        given_up.iter().try_for_each(|old| files::clear_written_alone(node.state_dir(), *old))?;
        let (contents, copied_bytes) = match &source {
            Source::Snapshot { disk, bytes } => (Contents::CopyOf { disk, bytes: *bytes }, *bytes),
            Source::RemoteSnapshot { bytes, .. } => (Contents::Blank, *bytes),
            // Also a disk that a resync will fill is zeroed, because a forced promotion can serve it before that.
            _ => (Contents::Blank, 0),
        };
        let progress = |written: u64| {
            let percent = (written.saturating_mul(100) / size.max(1)).min(100);
            node.volumes.build_percents.lock().insert(name.clone(), u8::try_from(percent).unwrap_or(100));
            let state = states.current();
            let is_wanted = state.catalog.volumes.get(&name).is_some_and(|volume| match operation {
                Some(id) => volume.operation.as_ref().is_some_and(|it| it.id == id),
                None => volume.copies.get(node.name()).is_some_and(|copy| copy.disk.id == disk.id),
            });
            is_wanted && node.shutdown_phase.current() == ShutdownPhase::NotRequested
        };
        // A disk without a generation is Inconsistent, so a resync fills it.
        let generation = (source != Source::Peer).then_some(generation);
        let mut prepare = |path: &Path| -> Result<(), VolumeError> {
            crash_point("build:allocated");
            let placeholders = &download.take().map_or(Ok(Vec::new()), |it| it.write_to(pool, path, &progress))?;
            pool.zero_rest(path, contents, copied_bytes..size, &progress)?;
            let table_end = Some(create_initial_md(path, size, generation, slots)?).filter(|_| has_table);
            NewDisk { pool, path, size, placeholders, table_end, is_only_copy, is_unforced, progress: &progress }
                .add_checksums(&node, &source)?;
            crash_point("build:prepared");
            Ok(())
        };
        let built = pool.build(disk, disk_bytes(size, has_table), contents, &progress, &mut prepare);
        node.volumes.build_percents.lock().remove(&name);
        built
    })
    .await
}

/// Makes a disk of a pool large enough for `size` bytes of data, or checks that an adopted one is.
pub(super) async fn extend(
    task: &VolumeTask,
    state: &Arc<ClusterState>,
    disk: Disk,
    size: u64,
) -> Result<(), VolumeError> {
    let has_table = task.has_checksums(state);
    if disk.pool.is_some() {
        return in_pool(&task.node, state, disk, move |pool, disk| Ok(pool.extend(disk, disk_bytes(size, has_table))?))
            .await;
    }
    let has_table = has_table && !state.catalog.volume(&task.name)?.options.contains_key(catalog::CHECKSUM_DISK_OPTION);
    blocking(move || {
        let path = &disk.path;
        let needed = adopted_disk_bytes(&disk, size, has_table);
        match File::open(path).and_then(|mut file| file.seek(SeekFrom::End(0))) {
            Ok(bytes) if bytes >= needed => Ok(()),
            Ok(bytes) => {
                let needed = extended_bytes(bytes, needed).filter(|_| has_table).unwrap_or(needed);
                Err(VolumeError::AdoptedTooSmall { path: path.clone(), bytes, needed })
            }
            Err(error) => Err(VolumeError::ReadSize { path: path.clone(), error }),
        }
    })
    .await
}

/// Succeeds once the scheduler has stopped the resource. The lock excludes a start that is in progress, and
/// `before_start` refuses any later one.
pub(super) async fn confirm_stopped(node: &Node, state: &ClusterState, name: &str) -> Result<(), Unfinished> {
    let _guard = node.resource_locks.acquire(name, Verb::Down, &ReplySink::discarding()).await;
    if node.find(name).is_some() {
        return Err(Unfinished::Waiting);
    }
    // The operation can be committed while this node is down, and `cluster promote --alone` must know that.
    let operation = state.catalog.volumes.get(name).and_then(|volume| volume.operation.as_ref());
    let Some(command) = operation.map(|operation| operation.kind.command()) else { return Ok(()) };
    let state_dir = node.state_dir().to_owned();
    let name = name.to_owned();
    // The marker only feeds a warning, and a full disk must not keep `volume delete` from freeing space.
    if let Err(error) = blocking(move || files::mark_stopped(&state_dir, &name, command)).await {
        tracing::warn!("{error}");
    }
    Ok(())
}

/// Reads the metadata of the copy of a volume that is stopped.
async fn inspect(node: &Node, name: &str) -> Result<StoppedDisk, VolumeError> {
    let resource = node.config_for(name).and_then(|config| node.resolve(&config, name))?;
    let location = resource.volumes.first().and_then(|volume| {
        let paths = settings::backing_paths(volume)?;
        Some(MetadataLocation {
            path: paths.metadata.unwrap_or(paths.data),
            placement: settings::placement(&volume.meta),
        })
    });
    let location = location.ok_or(VolumeError::NoDisk)?;
    if has_abandoned_requests(&location.path) {
        return Err(VolumeError::DiskHangs);
    }
    let (generation, is_clean) = blocking(move || Ok(read_stopped_disk(&location)?)).await?;
    Ok(StoppedDisk { generation, is_clean })
}

/// Returns the resource and its size in bytes, once this node serves it.
pub(super) async fn serving(node: &Node, name: &str) -> Result<(Arc<RunningResource>, u64), Unfinished> {
    let running = node.find(name).ok_or(Unfinished::Waiting)?;
    let status = running.status().await?;
    let volume = status.volumes.first().filter(|_| status.role == Role::Primary).ok_or(Unfinished::Waiting)?;
    Ok((running, volume.size_sectors * SECTOR_BYTES))
}

async fn resize(node: &Node, state: &ClusterState, name: &str, size: u64) -> Result<(), Unfinished> {
    let volume = state.catalog.volume(name)?;
    // Such a copy has room for the new size when it connects again.
    let is_left_out = |node: &str| {
        let is_lost = !catalog::is_online(state, node) && !catalog::is_in_sync(state, name, node);
        volume.is_unprepared(node) || is_lost
    };
    let takes_part = |node: &str| volume.copies.contains_key(node) && !is_left_out(node);
    let (running, bytes) = serving(node, name).await?;
    if bytes < size {
        let peers = running.status().await?.peers;
        let is_awaited = |peer: &&PeerStatus| peer.connection < ConnectionState::Connected && takes_part(&peer.name);
        if let Some(peer) = peers.iter().find(is_awaited) {
            return Err(VolumeError::CopyDisconnected { name: name.to_owned(), peer: peer.name.clone() }.into());
        }
        // Each copy zeroes the added range.
        let sectors = Some(size / SECTOR_BYTES);
        let assume_peer_has_space = volume.copies.keys().any(|node| is_left_out(node));
        let resize = Command::Resize { volume: 0, sectors, assume_peer_has_space, assume_clean: false, force: false };
        running.command(resize).await.map_err(|error| VolumeError::Resize { name: name.to_owned(), error })?;
    }
    if let Some(warning) = local_devices::grow(node.run_dir(), &running, 0).await {
        tracing::warn!(resource = name, "{warning}");
    }
    Ok(())
}

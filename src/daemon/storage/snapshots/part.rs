//! Builds this node's part of a snapshot.
//!
//! ```text
//!   Prepare ─▶ flush the disk, or allocate the copy ─▶ Capture ─▶ thin snapshot, clone, copy or layer ─▶ Taken ─▶ record it
//! ```
//!
//! Invariant: the part is marked busy before the catalog is read, and until nothing can touch its disk any more. A
//! tombstone is therefore either seen here, or waits for this task.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use shimai_cluster::catalog::{self, Disk, DiskId, PoolUsage, Snapshot, SnapshotState};
use shimai_cluster::state::ClusterState;
use shimai_engine::offline::{NewTable, erase_stale_anchor};
use shimai_engine::{CopyTarget, LayerRequest, LayerTarget, ReplyCallback, SnapshotRequest};
use shimai_io::holes;
use shimai_io::task::spawn_blocking;
use shimai_manager::Manager;
use shimai_manager::consensus::MemberCall;
use shimai_model::state::DiskState;
use shimai_model::units::BLOCK_BYTES;
use shimai_snapshot_chain::LayerBuilder;
use tokio::sync::oneshot;

use super::parents::{self, Parent};
use super::{SnapshotError, blocking, caught_up, close_checksums, commit, engine_reply, scrub_records, wait_for_state};
use crate::host::crash_point::crash_point;
use crate::host::error::RequestError;
use crate::host::member_calls::reply;
use crate::resources::running::RunningResource;
use crate::storage::node::Node;
use crate::storage::pools::{Contents, PoolError, PoolStorage, from_chain, part_bytes};

/// How other requests reach the task of a part.
#[derive(Debug)]
pub(super) struct PartEntry {
    capture: Option<oneshot::Sender<MemberCall>>,
    copied: Arc<AtomicU64>,
}

/// Passes the coordinator's `Capture` to the part's task.
pub(super) fn capture(node: &Node, disk: DiskId, call: MemberCall) {
    let task = node.snapshots.parts.lock().get_mut(&disk).and_then(|entry| entry.capture.take());
    let unsent = match task {
        Some(task) => task.send(call).err(),
        None => Some(call),
    };
    if let Some(call) = unsent {
        reply::<()>(call, Err((&SnapshotError::Cancelled).into()));
    }
}

pub(super) fn copied_bytes(node: &Node, disk: DiskId) -> Option<u64> {
    node.snapshots.parts.lock().get(&disk).map(|entry| entry.copied.load(Ordering::Relaxed))
}

/// The task of one part. `call` is the coordinator's `Prepare`.
pub(super) async fn build(node: Arc<Node>, volume: String, disk: DiskId, version: u64, call: MemberCall) {
    let Some((_busy, capture, copied)) = BusyMark::set(&node, disk) else {
        return call.refuse("another snapshot is still being copied");
    };
    let task = match PartTask::new(&node, volume, disk, version).await {
        Ok(task) => task,
        Err(reason) => return reply::<()>(call, Err((&reason).into())),
    };
    let mut calls = Calls { pending: Some(call), capture };
    let outcome = task.create_disk(&node, &mut calls, copied).await;
    if let Err(reason) = &outcome {
        tracing::warn!(resource = task.volume, "cannot take a snapshot: {reason}");
    }
    calls.reply(outcome.as_ref().map(|_| ()));
    let outcome = outcome.map_err(|error| error.to_string());
    drop(calls);
    crash_point("snapshot:built");
    // A thin snapshot is not active yet. The scrub records its table.
    if outcome.is_ok() && task.pool.may_have_layers() {
        let node = Arc::clone(&node);
        let disk = task.disk.clone();
        let size = task.bytes;
        let _ = spawn_blocking(move || drop(super::part_table::open_and_record(&node, &disk, size))).await;
    }
    // Only the coordinator knows whether the part is of the right instant.
    wait_for_state(&task.manager, |state| task.snapshot_in(state).is_none_or(|it| it.state == SnapshotState::Taken))
        .await;
    commit(&task.manager, |edit| catalog::record_part(edit, &task.volume, disk, &outcome)).await;
    // The part has the bad blocks of the volume, which the health should show before the first scrub.
    let Ok(status) = task.running.detailed_status().await else { return };
    let bad = status.checksums().flat_map(|it| &it.bad_offsets).filter(|offset| **offset < task.bytes);
    let bad: Vec<u64> = bad.map(|offset| offset / BLOCK_BYTES).collect();
    if !bad.is_empty() {
        let _ = spawn_blocking(move || super::healing::heal(&node, &task.disk, &bad)).await;
    }
}

/// Keeps a part in the table of busy ones.
pub(super) struct BusyMark(Arc<Node>, DiskId);

impl BusyMark {
    pub(super) fn set(node: &Arc<Node>, disk: DiskId) -> Option<(Self, oneshot::Receiver<MemberCall>, Arc<AtomicU64>)> {
        let mut parts = node.snapshots.parts.lock();
        if parts.contains_key(&disk) {
            return None;
        }
        let (sender, receiver) = oneshot::channel();
        let copied = Arc::<AtomicU64>::default();
        parts.insert(disk, PartEntry { capture: Some(sender), copied: Arc::clone(&copied) });
        Some((Self(Arc::clone(node), disk), receiver, copied))
    }
}

impl Drop for BusyMark {
    fn drop(&mut self) {
        self.0.snapshots.parts.lock().remove(&self.1);
    }
}

/// The coordinator's two calls.
struct Calls {
    /// The call that waits for the current step.
    pending: Option<MemberCall>,
    capture: oneshot::Receiver<MemberCall>,
}

impl Calls {
    fn reply(&mut self, result: Result<(), &SnapshotError>) {
        if let Some(call) = self.pending.take() {
            reply(call, result.map_err(Into::into));
        }
    }
}

struct PartTask {
    manager: Weak<Manager>,
    node: String,
    volume: String,
    running: Arc<RunningResource>,
    pool: PoolStorage,
    /// The disk of the volume's copy on this node.
    origin: Disk,
    disk: Disk,
    bytes: u64,
}

impl PartTask {
    async fn new(node: &Node, volume: String, disk: DiskId, version: u64) -> Result<Self, SnapshotError> {
        let (manager, state) = caught_up(node, version).await?;
        let snapshot = snapshot_with(&state, &volume, node.name(), disk).ok_or(SnapshotError::Cancelled)?;
        let origin =
            state.catalog.volumes[&volume].copies.get(node.name()).ok_or(SnapshotError::Cancelled)?.disk.clone();
        let disk = snapshot.parts[node.name()].disk.clone();
        Ok(Self {
            manager,
            node: node.name().to_owned(),
            running: node.find(&volume).ok_or(SnapshotError::NotRunning)?,
            pool: PoolStorage::open(node.state_dir(), &state.catalog, disk.pool.as_deref().unwrap_or_default())?,
            bytes: snapshot.size,
            volume,
            origin,
            disk,
        })
    }

    fn snapshot_in<'a>(&self, state: &'a ClusterState) -> Option<&'a Snapshot> {
        snapshot_with(state, &self.volume, &self.node, self.disk.id)
    }

    /// Returns when the catalog no longer has the part, or the manager has ended.
    async fn cancelled(&self) {
        wait_for_state(&self.manager, |state| self.snapshot_in(state).is_none()).await;
    }

    /// Replies to `Prepare`, and waits for `Capture`.
    async fn wait_for_capture(&self, calls: &mut Calls) -> Result<(), SnapshotError> {
        calls.reply(Ok(()));
        tokio::select! {
            call = &mut calls.capture => calls.pending = Some(call.map_err(|_| SnapshotError::Cancelled)?),
            () = self.cancelled() => return Err(SnapshotError::Cancelled),
        }
        let status = self.running.status().await?;
        let is_current = status.volumes.iter().all(|volume| volume.disk == DiskState::UpToDate);
        if is_current { Ok(()) } else { Err(SnapshotError::NotUpToDate) }
    }

    /// Returns the path of the finished disk.
    async fn create_disk(
        &self,
        node: &Arc<Node>,
        calls: &mut Calls,
        copied: Arc<AtomicU64>,
    ) -> Result<String, SnapshotError> {
        let pool = self.pool.clone();
        let usage = blocking(move || pool.usage()).await?;
        if !usage.has_fast_snapshots || self.origin.pool != self.disk.pool {
            if let Some(parent) = self.choose_parent(node).await? {
                return self.store_layer(node, calls, copied, parent).await;
            }
            if let Some(free) = usage.bulk_room().filter(|_| self.pool.is_directory()) {
                // The pool reserves nothing for the copy, and must not be filled by it.
                let name = self.disk.pool.clone().unwrap_or_default();
                let path = self.origin.path.clone();
                let needed = blocking(move || flush(Path::new(&path))).await?;
                if free < needed {
                    return Err(SnapshotError::NoRoom { name, free, needed });
                }
            }
            return self.copy(calls, copied, usage.reads_zeroes, false).await;
        }
        check_room_for_fast_snapshot(&self.origin, &usage).await?;
        if !self.pool.is_directory() {
            // The first call leaves little to write during the pause.
            close_checksums(&self.running).await?;
            self.wait_for_capture(calls).await?;
            close_checksums(&self.running).await?;
            let pool = self.pool.clone();
            let origin = self.origin.clone();
            let disk = self.disk.clone();
            return blocking(move || pool.snapshot(&origin, &disk)).await;
        }
        let path = self.copy(calls, copied, usage.reads_zeroes, true).await?;
        // Writes or another snapshot may have taken the room since the check.
        let pool = self.pool.clone();
        if blocking(move || pool.usage()).await?.free == 0 {
            let name = self.disk.pool.clone().unwrap_or_default();
            return Err(SnapshotError::NoRoomToOverwrite { name });
        }
        Ok(path)
    }

    /// Builds a blank disk on another thread, and has the resource fill it before the pool finishes it.
    async fn copy(
        &self,
        calls: &mut Calls,
        progress: Arc<AtomicU64>,
        is_zeroed: bool,
        may_clone: bool,
    ) -> Result<String, SnapshotError> {
        let (allocated, partial) = oneshot::channel();
        let (filled, result) = std::sync::mpsc::channel::<Result<(), SnapshotError>>();
        let has_table = self.has_table().await?;
        let pool = self.pool.clone();
        let disk = self.disk.clone();
        let size = self.bytes;
        let origin = self.origin.clone();
        let built = blocking(move || {
            let contents = if may_clone { Contents::ForCloning(&origin) } else { Contents::Blank };
            let mut allocated = Some(allocated);
            pool.build(&disk, part_bytes(size, has_table), contents, &|_| true, &mut |path| {
                let failed =
                    |source| SnapshotError::Pool(PoolError::Io { action: "write", path: path.to_owned(), source });
                let table = has_table.then(|| NewTable::plan(path, size, None)).transpose().map_err(failed)?;
                let _ = allocated.take().map(|it| it.send((path.to_owned(), table.as_ref().map(NewTable::anchor))));
                result.recv().unwrap_or(Err(SnapshotError::Cancelled))?;
                table.map_or_else(|| erase_stale_anchor(path, size), NewTable::write_anchor).map_err(failed)
            })
        });
        let Ok((path, table)) = partial.await else { return built.await.and(Err(SnapshotError::Cancelled)) };
        let target = CopyTarget { id: self.disk.id.0, path, bytes: self.bytes, is_zeroed, may_clone, progress, table };
        let takes_room = !target.may_clone;
        let begin = |begun, finished| self.running.request_snapshot(SnapshotRequest::Copy { target, begun, finished });
        let outcome = self.fill(calls, begin, takes_room).await;
        // Writes stay paused until the reply, and removing the partial disk takes time.
        calls.reply(outcome.as_ref().copied());
        let _ = filled.send(outcome);
        built.await
    }

    async fn has_table(&self) -> Result<bool, SnapshotError> {
        Ok(self.running.detailed_status().await.map_err(|_| SnapshotError::NotRunning)?.has_checksums())
    }

    async fn choose_parent(&self, node: &Arc<Node>) -> Result<Option<Parent>, SnapshotError> {
        if !self.pool.may_have_layers() {
            return Ok(None);
        }
        let has_table = self.has_table().await?;
        let node = Arc::clone(node);
        let pool = self.pool.clone();
        let disk = self.disk.clone();
        Ok(spawn_blocking(move || parents::choose(&node, &pool, &disk, has_table)).await?)
    }

    /// Like [`Self::copy`], for a part that stores only the blocks in which it differs from `parent`.
    async fn store_layer(
        &self,
        node: &Node,
        calls: &mut Calls,
        progress: Arc<AtomicU64>,
        Parent { chain, is_damaged, checked_at, pin, .. }: Parent,
    ) -> Result<String, SnapshotError> {
        let (created, empty) = oneshot::channel();
        let (filled, full) = std::sync::mpsc::channel::<LayerBuilder>();
        let (ended, result) = std::sync::mpsc::channel::<Result<(), SnapshotError>>();
        let pool = self.pool.clone();
        let disk = self.disk.clone();
        let size = self.bytes;
        let built = blocking(move || {
            let _pin = pin;
            let path = pool.image_path(&disk)?;
            let mut inputs = Some((chain, created));
            pool.build_layer(&disk, &mut |file| {
                let (parent, created) = inputs.take().ok_or(SnapshotError::Cancelled)?;
                let _ = created.send(LayerBuilder::new(parent, file, disk.id.0, size));
                result.recv().unwrap_or(Err(SnapshotError::Cancelled))?;
                let builder = full.try_recv().map_err(|_| SnapshotError::Cancelled)?;
                builder.finish().map_err(|error| SnapshotError::Pool(from_chain("write", &path)(error)))
            })
        });
        let Ok(builder) = empty.await else { return built.await.and(Err(SnapshotError::Cancelled)) };
        let target = Box::new(LayerTarget { builder, filled, progress });
        // Only a comparison finds the damaged blocks of the parent, so that the layer gets its own.
        let begin = |begun, finished| {
            self.running.request_layer(LayerRequest::Copy { target, compares_all: is_damaged, begun, finished })
        };
        let outcome = self.fill(calls, begin, false).await;
        calls.reply(outcome.as_ref().copied());
        let _ = ended.send(outcome);
        let path = built.await?;
        scrub_records::change(node, self.disk.id, |record| record.shared_checked_at = Some(checked_at));
        Ok(path)
    }

    /// Waits for the capture, has `begin` start the resource's copy, and waits for its end.
    async fn fill(
        &self,
        calls: &mut Calls,
        begin: impl FnOnce(ReplyCallback, ReplyCallback) -> Result<(), RequestError>,
        takes_room: bool,
    ) -> Result<(), SnapshotError> {
        self.wait_for_capture(calls).await?;
        let (begun, beginning) = engine_reply();
        let (finished, end) = engine_reply();
        let request = |request| self.running.request_snapshot(request).map_err(SnapshotError::Resource);
        begin(begun, finished)?;
        beginning.await?;
        calls.reply(Ok(()));
        crash_point("snapshot:copying");
        tokio::select! {
            result = end => result,
            error = self.pool.until_nearly_full(), if takes_room => {
                request(SnapshotRequest::CancelCopy(self.disk.id.0)).and(Err(error.into()))
            }
            () = self.cancelled() => request(SnapshotRequest::CancelCopy(self.disk.id.0)).and(Err(SnapshotError::Cancelled)),
        }
    }
}

/// Flushes a disk, and checks that its pool has room for a fast snapshot of it.
pub(super) async fn check_room_for_fast_snapshot(origin: &Disk, usage: &PoolUsage) -> Result<(), SnapshotError> {
    let name = origin.pool.clone().unwrap_or_default();
    // After a reflink, overwriting the volume takes as much new space as the volume has data.
    let path = origin.path.clone();
    let is_thin = usage.is_thin;
    let needed = blocking(move || flush(Path::new(&path)).map(|data| if is_thin { 1 } else { data })).await?;
    if usage.free < needed {
        return Err(match is_thin {
            true => SnapshotError::ThinPoolFull { name },
            false => SnapshotError::NoRoom { name, free: usage.free, needed },
        });
    }
    Ok(())
}

/// The snapshot that has this unfinished part.
fn snapshot_with<'a>(state: &'a ClusterState, volume: &str, node: &str, disk: DiskId) -> Option<&'a Snapshot> {
    let mut snapshots = state.catalog.volumes.get(volume)?.snapshots.values();
    snapshots.find(|snapshot| snapshot.parts.get(node).is_some_and(|part| part.disk.id == disk && !part.is_ready))
}

/// Flushes a disk, so that its snapshot has little to flush while writes are paused. Returns the bytes of data in it, if
/// it is a file. It blocks.
fn flush(path: &Path) -> Result<u64, SnapshotError> {
    let measure = || {
        let file = std::fs::File::open(path)?;
        file.sync_data()?;
        let (is_file, length) = file.metadata().map(|found| (found.is_file(), found.len()))?;
        // A block device rejects `SEEK_HOLE`.
        if !is_file {
            return Ok(0);
        }
        // Btrfs also shares the extents that were never written. The free space excludes those that are shared already.
        if shimai_io::file_system_kind::is_btrfs(&file) {
            return Ok(length.saturating_sub(shimai_io::reflink::shared_bytes(&file)?));
        }
        let holes = holes::find(&file.into(), 0..length, usize::MAX)?;
        Ok(length - holes.iter().map(|hole| hole.end - hole.start).sum::<u64>())
    };
    measure().map_err(|error: std::io::Error| SnapshotError::Flush { path: path.to_owned(), error })
}

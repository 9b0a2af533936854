//! Fills this node's incoming disk of a snapshot from the nodes that have a part, and serves such requests of other nodes.
//!
//! ```text
//!   a part ──Read, one chunk at a time──▶ fetch ──queue──▶ a blocking thread writes the partial disk ──▶ rename ──▶ record
//! ```
//!
//! Invariants: the disk gets its final name only after every chunk was written and read back. It is marked busy before the
//! catalog is read, and until that thread ends, so a tombstone is either seen here or waits.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::{fmt, io};

use parking_lot::Mutex;
use shimai_cluster::catalog::{self, Disk, DiskId, PoolUsage, Snapshot};
use shimai_cluster::state::ClusterState;
use shimai_engine::offline::{NewTable, erase_stale_anchor, is_medium_error};
use shimai_io::task::spawn_blocking;
use shimai_manager::Manager;
use shimai_manager::consensus::{CallError, MemberCall};
use shimai_snapshot_chain::{Chain, LayerBuilder, ReadBack};
use thiserror::Error;
use tokio::sync::mpsc;
use tokio::task::JoinError;

use super::checksums::{FilledDisk, SnapshotChecksums, require_no_placeholders};
use super::chunk::{Chunk, ChunkWriter, InitialContents};
use super::fetch::{Fetched, Fetcher};
use super::parents::{self, Parent};
use super::part::BusyMark;
use super::received_layer::{self, Chunks};
use super::{commit, wait_for_state};
use crate::host::crash_point::crash_point;
use crate::storage::node::Node;
use crate::storage::pools::{Contents, PoolError, PoolStorage, from_chain, part_bytes};

/// The number of chunks that may wait for the disk. It covers one flush.
pub(super) const QUEUE_MAX: usize = 16;

/// The number of snapshots that other nodes are expected to read from this one at a time.
const RECENT_CHAINS_MAX: usize = 2;

/// The usage of a thin pool at which a transfer fails. A full thin pool would fail the writes of all its volumes.
const THIN_PERCENT_MAX: u8 = 90;

/// Why a snapshot was not transferred.
#[derive(Debug, Error)]
pub(crate) enum TransferError {
    #[error("the transfer was cancelled")]
    Cancelled,
    #[error("no node that has the snapshot is online")]
    NoSource,
    #[error("this node does not have the snapshot")]
    NoPart,
    #[error("{0} has sent damaged data")]
    Damaged(String),
    #[error(
        "the block at byte {offset} of the snapshot is damaged, and no online node has it intact; with checksums=on, only that block would be unreadable"
    )]
    BadBlock { offset: u64 },
    #[error(
        "the snapshot {snapshot} has damaged blocks that may be intact on {nodes}; start shimaid there, or add --force to leave those blocks unreadable"
    )]
    IntactElsewhere { snapshot: String, nodes: String },
    #[error("the snapshot {snapshot} has lost checksums on every online node, so its data cannot be checked")]
    LostChecksums { snapshot: String },
    #[error("cannot read {path}: {source}")]
    Read { path: String, source: io::Error },
    #[error("cannot rewrite the checksums in {path}: {source}")]
    Table { path: String, source: io::Error },
    #[error("the thin pool is {0}% full; extend it, or delete snapshots")]
    ThinPoolFull(u8),
    #[error(
        "the snapshot would take the room that its schedule keeps free for a rollback; add space to the pool, or lower --keep"
    )]
    RoomOfSchedule,
    #[error(transparent)]
    Pool(#[from] PoolError),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Thread(#[from] JoinError),
}

impl TransferError {
    /// Whether a part has failed a request, as opposed to hanging or being unreachable.
    pub(super) const fn is_reply(&self) -> bool {
        matches!(self, Self::Read { .. } | Self::Call(CallError::Failed { .. }))
    }
}

/// Replies to another node's `Read`.
pub(super) fn serve(node: Arc<Node>, volume: String, disk: DiskId, offset: u64, call: MemberCall) {
    spawn_blocking(move || match read_part(&node, &volume, disk, offset) {
        Ok(chunk) => call.answer(chunk.encode()),
        Err(error) => call.refuse(error.to_string()),
    });
}

/// The chains with layers from which chunks were read last. Merging their indexes for each chunk would take longer than
/// reading it. They keep no file open.
#[derive(Default)]
pub(super) struct RecentChains(Mutex<VecDeque<Chain>>);

impl fmt::Debug for RecentChains {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RecentChains")
    }
}

/// Reads a chunk of a disk that the catalog lists as a ready part on this node. It blocks.
pub(super) fn read_part(node: &Node, volume: &str, disk: DiskId, offset: u64) -> Result<Chunk, TransferError> {
    let (disk, size) = ready_part(node, volume, disk)?;
    let failed = |source| TransferError::Read { path: disk.path.clone(), source };
    let recent = {
        let mut chains = node.snapshots.recent_chains.0.lock();
        chains.iter().position(|chain| chain.id() == disk.id.0).and_then(|index| chains.remove(index))
    };
    let chain = recent.map_or_else(|| open_chain(node, &disk, size), Ok).map_err(failed)?;
    let chunk = Chunk::read(&chain, offset).map_err(failed)?;
    if !chain.ancestors().is_empty() && chunk.end() < size {
        let mut chains = node.snapshots.recent_chains.0.lock();
        chains.push_front(chain);
        chains.truncate(RECENT_CHAINS_MAX);
    }
    Ok(chunk)
}

/// Whether a ready part on this node has a bad sector in the block at `offset`. It blocks.
pub(super) fn is_unreadable(node: &Node, volume: &str, disk: DiskId, offset: u64) -> bool {
    let chain = ready_part(node, volume, disk).ok().and_then(|(disk, size)| open_chain(node, &disk, size).ok());
    chain.is_some_and(|it| {
        offset < it.bytes() && it.read_alone(offset..offset + 1).is_err_and(|it| is_medium_error(&it))
    })
}

/// Returns a ready part on this node, with the size of its snapshot.
pub(super) fn ready_part(node: &Node, volume: &str, disk: DiskId) -> Result<(Disk, u64), TransferError> {
    let state = node.try_manager().ok_or(TransferError::Cancelled)?.consensus().latest();
    let mut parts = snapshots_of(&state, volume).filter_map(|it| Some((it.parts.get(node.name())?, it.size)));
    let (part, size) = parts.find(|(part, _)| part.is_ready && part.disk.id == disk).ok_or(TransferError::NoPart)?;
    Ok((part.disk.clone(), size))
}

/// Opens a disk on this node that has `size` bytes of data, and activates it if necessary. It blocks.
pub(super) fn open_chain(node: &Node, disk: &Disk, size: u64) -> io::Result<Chain> {
    if disk.pool.is_none() {
        return Chain::of_image(Path::new(&disk.path), size);
    }
    let state = node.try_manager().ok_or(io::ErrorKind::Interrupted)?.consensus().latest();
    pool_of(node, &state, disk).map_err(io::Error::other)?.open_part(disk, size)
}

pub(super) fn snapshots_of<'a>(state: &'a ClusterState, volume: &str) -> impl Iterator<Item = &'a Snapshot> + use<'a> {
    state.catalog.volumes.get(volume).into_iter().flat_map(|volume| volume.snapshots.values())
}

pub(super) fn pool_of(node: &Node, state: &ClusterState, disk: &Disk) -> Result<PoolStorage, PoolError> {
    PoolStorage::open(node.state_dir(), &state.catalog, disk.pool.as_deref().unwrap_or_default())
}

/// The transfer of one snapshot to this node.
pub(super) struct Transfer<'a> {
    pub(super) node: &'a Arc<Node>,
    pub(super) manager: &'a Weak<Manager>,
    pub(super) volume: &'a str,
    /// The incoming disk.
    pub(super) disk: &'a Disk,
}

impl Transfer<'_> {
    /// Builds the disk and records it. A pool takes one transfer at a time.
    pub(super) async fn run(&self) -> Result<(), TransferError> {
        let pool = self.disk.pool.clone().unwrap_or_default();
        let build = async {
            let _turn = self.node.snapshots.transfer_turns.take(&pool).await;
            self.build().await
        };
        self.set_percent(0);
        let built = tokio::select! {
            built = build => built,
            _ = wait_for_state(self.manager, |state| self.snapshot_in(state).is_none()) => Err(TransferError::Cancelled),
        };
        let path = built?;
        crash_point("transfer:built");
        commit(self.manager, |edit| catalog::record_transfer(edit, self.volume, self.node.name(), self.disk.id, &path))
            .await;
        Ok(())
    }

    fn snapshot_in<'s>(&self, state: &'s ClusterState) -> Option<&'s Snapshot> {
        snapshots_of(state, self.volume).find(|it| it.incoming.get(self.node.name()) == Some(self.disk))
    }

    fn set_percent(&self, percent: u8) {
        self.node.snapshots.transfer_percents.lock().insert(self.volume.to_owned(), percent);
    }

    /// Returns the path of the finished disk.
    async fn build(&self) -> Result<String, TransferError> {
        let (busy, ..) = BusyMark::set(self.node, self.disk.id).ok_or(TransferError::Cancelled)?;
        let manager = self.manager.upgrade().ok_or(TransferError::Cancelled)?;
        let state = manager.consensus().latest();
        let snapshot = self.snapshot_in(&state).ok_or(TransferError::Cancelled)?;
        let fetcher = Fetcher { node: Arc::clone(self.node), volume: self.volume.to_owned() };
        let sources = fetcher.sources(&manager, &state, snapshot);
        drop(manager);
        let pool = pool_of(self.node, &state, self.disk)?;
        let base = self.nearest_part(&state, snapshot);
        let target = Target {
            node: Arc::clone(self.node),
            pool,
            disk: self.disk.clone(),
            size: snapshot.size,
            base,
            _busy: busy,
        };
        let (queue, chunks) = mpsc::channel(QUEUE_MAX);
        let built = spawn_blocking(move || target.build(chunks));
        let fetched = fetcher.fetch(sources, snapshot.size, queue, &|percent| self.set_percent(percent)).await;
        // A disk that was finished before a crash needs no source.
        built.await?.map_err(|error| fetched.err().unwrap_or(error))
    }

    /// The part in the same pool that probably has the most blocks in common with `snapshot`.
    fn nearest_part(&self, state: &ClusterState, snapshot: &Snapshot) -> Option<Disk> {
        let others = snapshots_of(state, self.volume).filter(|it| it.size == snapshot.size);
        let parts = others.filter_map(|it| Some((it.at.0.abs_diff(snapshot.at.0), it.parts.get(self.node.name())?)));
        let usable = parts.filter(|(_, part)| part.is_ready && part.disk.pool == self.disk.pool);
        usable.min_by_key(|(distance, _)| *distance).map(|(_, part)| part.disk.clone())
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        self.node.snapshots.transfer_percents.lock().remove(self.volume);
    }
}

/// The disk that a transfer builds. Its methods block.
struct Target {
    node: Arc<Node>,
    pool: PoolStorage,
    disk: Disk,
    size: u64,
    /// A part with which the disk can share blocks.
    base: Option<Disk>,
    _busy: BusyMark,
}

impl Target {
    fn build(self, mut chunks: mpsc::Receiver<Fetched>) -> Result<String, TransferError> {
        let mut first = None;
        let mut usage = PoolUsage::default();
        let mut checksums = None;
        if !self.pool.exists(&self.disk)? {
            // Nothing is allocated before a source has replied.
            first = Some(chunks.blocking_recv().ok_or(TransferError::Cancelled)?);
            usage = check_room(&self.pool)?;
            self.check_room_of_schedule(&usage, false)?;
            checksums = SnapshotChecksums::of(&self.node, &self.disk, false)?;
        }
        if first.is_some()
            && !usage.has_fast_snapshots
            && let Some(parent) = parents::choose(&self.node, &self.pool, &self.disk, checksums.is_some())
        {
            return self.build_layer(parent, &mut || first.take().or_else(|| chunks.blocking_recv()), checksums);
        }
        let (contents, initial) = match &self.base {
            _ if !usage.reads_zeroes => (Contents::Blank, InitialContents::Undefined),
            Some(disk) if usage.has_fast_snapshots => {
                (Contents::CopyOf { disk, bytes: self.size }, InitialContents::OtherSnapshot)
            }
            _ => (Contents::Blank, InitialContents::Zeroes),
        };
        // Any other pool has allocated the whole disk.
        let has_room =
            || if usage.is_thin { check_room(&self.pool).map(drop).map_err(io::Error::other) } else { Ok(()) };
        let mut fill = |path: &Path| -> io::Result<Vec<u64>> {
            let mut placeholders = Vec::new();
            let mut writer = ChunkWriter::open(path, initial, &has_room)?;
            let mut offset = 0;
            while offset < self.size {
                let Fetched { chunk, placeholder } =
                    first.take().or_else(|| chunks.blocking_recv()).ok_or(io::ErrorKind::Interrupted)?;
                writer.write(&chunk)?;
                placeholders.extend(placeholder);
                offset = chunk.end();
                crash_point("transfer:writing");
            }
            writer.flush().map(|()| placeholders)
        };
        let size = self.size;
        let bytes = part_bytes(self.size, checksums.is_some());
        let mut prepare = |path: &Path| -> Result<(), TransferError> {
            let failed = |source| PoolError::Io { action: "write", path: path.to_owned(), source };
            let placeholders = &fill(path).map_err(failed)?;
            self.check_room_of_schedule(&self.pool.usage()?, true)?;
            erase_stale_anchor(path, size).map_err(failed)?;
            let Some(checksums) = checksums.take() else { return require_no_placeholders(placeholders) };
            let table = NewTable::plan(path, size, None).map_err(failed)?;
            // A part heals from the others later.
            let is_wanted = &|| self.is_wanted();
            let disk = FilledDisk {
                path,
                size,
                placeholders,
                defers_check: false,
                lists_damage: false,
                needs_every_part: false,
                is_wanted,
            };
            checksums.apply(&disk, Some(table))
        };
        self.pool.build(&self.disk, bytes, contents, &|_| true, &mut prepare)
    }

    fn build_layer(
        &self,
        Parent { chain, pin: _pin, .. }: Parent,
        next: &mut dyn FnMut() -> Option<Fetched>,
        checksums: Option<SnapshotChecksums>,
    ) -> Result<String, TransferError> {
        let path = self.pool.image_path(&self.disk)?;
        let mut inputs = Some((chain, checksums));
        self.pool.build_layer(&self.disk, &mut |file| {
            let (parent, checksums) = inputs.take().ok_or(TransferError::Cancelled)?;
            let chunks = Chunks { next, current: Chunk::default(), placeholders: Vec::new() };
            let stored = ReadBack::new(file).and_then(|file| {
                received_layer::store(
                    LayerBuilder::new(parent, Box::new(file), self.disk.id.0, self.size),
                    chunks,
                    checksums,
                )
            });
            stored.map_err(|error| {
                error.downcast::<TransferError>().unwrap_or_else(|error| from_chain("write", &path)(error).into())
            })?;
            self.check_room_of_schedule(&self.pool.usage()?, true)
        })
    }

    /// Fails if the disk takes the room that a schedule keeps free. The check is repeated when the disk `is_written`, because a run of
    /// the schedule may have taken a snapshot meanwhile.
    fn check_room_of_schedule(&self, usage: &PoolUsage, is_written: bool) -> Result<(), TransferError> {
        let state = self.node.try_manager().ok_or(TransferError::Cancelled)?.consensus().latest();
        if catalog::takes_room_of_schedule(&state, self.node.name(), &self.disk, usage, is_written) {
            return Err(TransferError::RoomOfSchedule);
        }
        Ok(())
    }

    fn is_wanted(&self) -> bool {
        self.node
            .try_manager()
            .is_some_and(|it| !it.consensus().latest().catalog.tombstones.contains_key(&self.disk.id))
    }
}

/// Measures a pool, and fails if it is thin and too full to receive more.
pub(super) fn check_room(pool: &PoolStorage) -> Result<PoolUsage, TransferError> {
    let usage = pool.usage()?;
    if usage.is_thin && usage.used_percent >= THIN_PERCENT_MAX {
        return Err(TransferError::ThinPoolFull(usage.used_percent));
    }
    Ok(usage)
}

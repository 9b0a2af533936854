//! Reads a snapshot from the nodes that have a part, for a transfer or for a clone on another node.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use shimai_cluster::catalog::{self, Disk, DiskId, Snapshot};
use shimai_cluster::state::ClusterState;
use shimai_engine::offline::Entries;
use shimai_io::task::{spawn, spawn_blocking};
use shimai_manager::consensus::{CallError, DataConnection};
use shimai_manager::{Manager, ROLLOUT};
use shimai_model::units::BLOCK_BYTES;
use tokio::sync::{mpsc, oneshot};

use super::chunk::{Chunk, ChunkWriter, InitialContents};
use super::part_reader::local_entries;
use super::part_table::{self, TableState};
use super::transfer::{QUEUE_MAX, TransferError, check_room, is_unreadable, read_part, snapshots_of};
use super::{Question, TOPIC, entries};
use crate::storage::node::Node;
use crate::storage::pools::{PoolError, PoolStorage};

/// How long a node may take to read and send one chunk.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// How often each source is asked for a chunk, and the pause after a failure. A short outage must not restart a long transfer.
pub(super) const READ_ATTEMPTS: usize = 5;
pub(super) const READ_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The most unreadable blocks that are skipped in one snapshot. More mean that its disks have failed.
const PLACEHOLDERS_MAX: usize = 256;

/// A chunk on its way to the new disk.
pub(super) struct Fetched {
    pub(super) chunk: Chunk,
    /// The block that no source could read, if the chunk is only its placeholder.
    pub(super) placeholder: Option<u64>,
}

/// A part from which chunks can be read.
pub(super) struct Source {
    pub(super) node: String,
    pub(super) disk: DiskId,
    connection: DataConnection,
}

/// Reads the snapshots of one volume.
pub(super) struct Fetcher {
    pub(super) node: Arc<Node>,
    pub(super) volume: String,
}

impl Fetcher {
    /// The online parts, best first: this node's own, then those of its site, with the Primary's last. A node that has lost
    /// its copy comes after all others, because its pool may hang.
    pub(super) fn sources(&self, manager: &Manager, state: &ClusterState, snapshot: &Snapshot) -> VecDeque<Source> {
        let own = self.node.name();
        let primary = catalog::holder(state, &self.volume);
        let site = |node: &str| catalog::copy_set(state, &self.volume).and_then(|set| set.site_of(node));
        let online = snapshot.parts.iter().filter(|(node, _)| catalog::is_online(state, node));
        let mut sources = Vec::from_iter(online.map(|(node, part)| Source {
            node: node.clone(),
            disk: part.disk.id,
            connection: manager.consensus().data_connection(node),
        }));
        sources.sort_by_key(|it| (it.node != own, site(&it.node) != site(own), primary == Some(it.node.as_str())));
        sources.sort_by_key(|it| catalog::has_lost_disk(state, &self.volume, &it.node));
        sources.into()
    }

    /// Queues all chunks in order, unless the writer ends first. All parts are equal, so any source can continue for another.
    pub(super) async fn fetch(
        &self,
        mut sources: VecDeque<Source>,
        size: u64,
        queue: mpsc::Sender<Fetched>,
        set_percent: &(dyn Fn(u8) + Sync),
    ) -> Result<(), TransferError> {
        let mut offset = 0;
        let mut placeholders = 0;
        while offset < size && !queue.is_closed() {
            let fetched = self.read_any(&mut sources, offset, size, placeholders < PLACEHOLDERS_MAX).await?;
            offset = fetched.chunk.end();
            placeholders += usize::from(fetched.placeholder.is_some());
            set_percent((u128::from(offset) * 100 / u128::from(size)) as u8);
            // The writer reports why it has ended.
            let _ = queue.send(fetched).await;
        }
        Ok(())
    }

    /// Reads a chunk from the first source that can. If `may_skip`, a bad sector that no other source replaces gives a placeholder.
    async fn read_any(
        &self,
        sources: &mut VecDeque<Source>,
        offset: u64,
        size: u64,
        may_skip: bool,
    ) -> Result<Fetched, TransferError> {
        let mut failures = 0;
        let mut has_bad_sector = false;
        loop {
            let source = sources.front_mut().ok_or(TransferError::NoSource)?;
            let error = match self.read(source, offset, size).await {
                Ok(chunk) => return Ok(Fetched { chunk, placeholder: None }),
                Err(error) => error,
            };
            failures += 1;
            has_bad_sector = has_bad_sector || may_skip && error.is_reply() && self.is_unreadable(source, offset).await;
            if has_bad_sector && failures >= sources.len() {
                return Ok(Fetched {
                    chunk: Chunk::placeholder(offset, size),
                    placeholder: Some(offset / BLOCK_BYTES),
                });
            }
            if failures == READ_ATTEMPTS * sources.len() {
                return Err(error);
            }
            sources.rotate_left(1);
            if !has_bad_sector {
                tokio::time::sleep(READ_RETRY_DELAY).await;
            }
        }
    }

    async fn is_unreadable(&self, source: &mut Source, offset: u64) -> bool {
        let volume = self.volume.clone();
        let disk = source.disk;
        if source.node == self.node.name() {
            return self
                .read_locally(move |node| Ok(is_unreadable(node, &volume, disk, offset)))
                .await
                .unwrap_or(false);
        }
        source.ask(&Question::IsUnreadable { volume, disk, offset }).await.is_ok_and(|reply| reply == [1])
    }

    pub(super) async fn read(&self, source: &mut Source, offset: u64, size: u64) -> Result<Chunk, TransferError> {
        let volume = self.volume.clone();
        let disk = source.disk;
        if source.node == self.node.name() {
            return self.read_locally(move |node| read_part(node, &volume, disk, offset)).await;
        }
        let reply = source.ask(&Question::Read { volume, disk, offset }).await?;
        Chunk::decode(&reply, offset, size).ok_or_else(|| TransferError::Damaged(source.node.clone()))
    }

    /// Returns the checksums of `blocks`. They are empty if the part has no table.
    pub(super) async fn read_entries(&self, source: &mut Source, blocks: Range<u64>) -> Result<Entries, TransferError> {
        let volume = self.volume.clone();
        let disk = source.disk;
        if source.node == self.node.name() {
            return self.read_locally(move |node| local_entries(node, &volume, disk, blocks)).await;
        }
        let reply = source.ask(&Question::Checksums { volume, disk, blocks: blocks.clone() }).await?;
        entries::decode(&reply, &blocks).ok_or_else(|| TransferError::Damaged(source.node.clone()))
    }

    pub(super) async fn table_state(
        &self,
        source: &mut Source,
        blocks: Range<u64>,
    ) -> Result<TableState, TransferError> {
        let volume = self.volume.clone();
        let disk = source.disk;
        if source.node == self.node.name() {
            return self.read_locally(move |node| part_table::state(node, &volume, disk, blocks)).await;
        }
        let reply = source.ask(&Question::TableState { volume, disk, blocks }).await?;
        serde_json::from_slice(&reply).map_err(|_| TransferError::Damaged(source.node.clone()))
    }

    async fn read_locally<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Arc<Node>) -> Result<T, TransferError> + Send + 'static,
    ) -> Result<T, TransferError> {
        let node = Arc::clone(&self.node);
        let read = tokio::time::timeout(READ_TIMEOUT, spawn_blocking(move || read(&node))).await;
        read.map_err(|_| CallError::TimedOut { node: self.node.name().to_owned(), limit: READ_TIMEOUT })??
    }
}

impl Source {
    async fn ask(&mut self, question: &Question) -> Result<Vec<u8>, CallError> {
        let question = serde_json::to_string(question).expect("it has no maps");
        self.connection.call(ROLLOUT, [TOPIC, &question].join(" ").into_bytes(), READ_TIMEOUT).await
    }
}

/// A snapshot that is read from any of its parts, for the disk of a clone or a rollback. Dropping it ends the reading.
pub(crate) struct Download {
    size: u64,
    chunks: mpsc::Receiver<Fetched>,
    failure: oneshot::Receiver<TransferError>,
}

impl Download {
    /// Starts reading the snapshot to which `part` belongs.
    pub(crate) fn start(
        node: &Arc<Node>,
        manager: &Manager,
        state: &ClusterState,
        part: &Disk,
    ) -> Result<Self, TransferError> {
        let has_part = |snapshot: &&Snapshot| snapshot.disks().any(|(_, disk)| disk.id == part.id);
        let snapshot = snapshots_of(state, &part.volume).find(has_part).ok_or(TransferError::NoSource)?;
        let fetcher = Fetcher { node: Arc::clone(node), volume: part.volume.clone() };
        let sources = fetcher.sources(manager, state, snapshot);
        let size = snapshot.size;
        let (queue, chunks) = mpsc::channel(QUEUE_MAX);
        let (report, failure) = oneshot::channel();
        spawn(async move {
            if let Err(error) = fetcher.fetch(sources, size, queue, &|_| {}).await {
                // A writer that has ended has an error of its own.
                let _ = report.send(error);
            }
        });
        Ok(Self { size, chunks, failure })
    }

    /// Writes the snapshot to a blank disk of `pool`, and reads it back. `progress` cancels by returning false. It blocks.
    ///
    /// Returns the blocks that have only a placeholder.
    pub(crate) fn write_to(
        mut self,
        pool: &PoolStorage,
        path: &Path,
        progress: &dyn Fn(u64) -> bool,
    ) -> Result<Vec<u64>, TransferError> {
        let usage = check_room(pool)?;
        let initial = if usage.reads_zeroes { InitialContents::Zeroes } else { InitialContents::Undefined };
        let has_room = || if usage.is_thin { check_room(pool).map(drop).map_err(io::Error::other) } else { Ok(()) };
        let failed = |source| PoolError::Io { action: "write", path: path.to_owned(), source };
        let mut writer = ChunkWriter::open(path, initial, &has_room).map_err(failed)?;
        let mut offset = 0;
        let mut placeholders = Vec::new();
        while offset < self.size {
            let Some(Fetched { chunk, placeholder }) = self.chunks.blocking_recv() else {
                return Err(self.failure.blocking_recv().unwrap_or(TransferError::Cancelled));
            };
            if !progress(offset) {
                return Err(TransferError::Cancelled);
            }
            writer.write(&chunk).map_err(failed)?;
            placeholders.extend(placeholder);
            offset = chunk.end();
        }
        writer.flush().map_err(failed)?;
        Ok(placeholders)
    }
}

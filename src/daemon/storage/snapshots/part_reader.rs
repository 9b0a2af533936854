//! Reads checksums and single blocks from the parts of a snapshot, for threads that may block.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use shimai_checksums::{Entry, Verdict, block_crc};
use shimai_cluster::catalog::{self, Disk, DiskId};
use shimai_engine::offline::Entries;
use shimai_io::task::{spawn, spawn_blocking};
use shimai_manager::consensus::{CallError, MemberCall};
use shimai_model::units::BLOCK_BYTES;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, oneshot};
use tokio::time::Instant;

use super::chunk::Chunk;
use super::entries::{self, ENTRIES_MAX};
use super::fetch::{Fetcher, READ_ATTEMPTS, READ_RETRY_DELAY, Source};
use super::part_table;
use super::part_table::TableState;
use super::transfer::{TransferError, ready_part};
use crate::storage::node::Node;
use crate::storage::probe::node_list;

/// How long a part that has timed out is not asked to complete the entries of another.
const SILENT_TIME: Duration = Duration::from_secs(120);

/// The online parts of one snapshot, best first.
pub(super) struct PartReader {
    fetcher: Arc<Fetcher>,
    runtime: Handle,
    /// The size of the snapshot.
    pub(super) size: u64,
    parts: Vec<Part>,
    /// The name of the snapshot.
    snapshot: String,
    /// The nodes whose parts are offline, or have left the search for a block without a reply.
    unasked: BTreeSet<String>,
}

struct Part {
    node: String,
    disk: DiskId,
    source: Arc<Mutex<Source>>,
    /// The chunk that was read last. Damaged blocks are often neighbours.
    chunk: Option<Chunk>,
    /// The number of reads in a row that have got no reply.
    failures: usize,
}

impl PartReader {
    /// Finds the parts of the snapshot to which `disk` belongs. The thread must have entered the runtime.
    pub(super) fn new(node: &Arc<Node>, disk: &Disk) -> Result<Self, TransferError> {
        let manager = node.try_manager().ok_or(TransferError::Cancelled)?;
        let state = manager.consensus().latest();
        let mut snapshots = state.catalog.volumes.get(&disk.volume).into_iter().flat_map(|it| &it.snapshots);
        let (name, snapshot) =
            snapshots.find(|(_, it)| it.disks().any(|(_, it)| it.id == disk.id)).ok_or(TransferError::NoSource)?;
        let fetcher = Arc::new(Fetcher { node: Arc::clone(node), volume: disk.volume.clone() });
        let sources = fetcher.sources(&manager, &state, snapshot).into_iter();
        let parts = sources.map(|source| Part {
            node: source.node.clone(),
            disk: source.disk,
            source: Arc::new(Mutex::new(source)),
            chunk: None,
            failures: 0,
        });
        let parts = parts.collect();
        let unasked = snapshot.parts.keys().filter(|node| !catalog::is_online(&state, node)).cloned().collect();
        Ok(Self { fetcher, runtime: Handle::current(), size: snapshot.size, parts, snapshot: name.clone(), unasked })
    }

    /// Like [`Self::new`], without the part `disk`.
    pub(super) fn of_other_nodes(node: &Arc<Node>, disk: &Disk) -> Result<Self, TransferError> {
        let mut reader = Self::new(node, disk)?;
        reader.parts.retain(|part| part.disk != disk.id);
        Ok(reader)
    }

    /// Returns the entries of the first part that replies, completed by the others. They are empty if none has a table.
    ///
    /// It fails if the parts have lost some of them. With `gives_up_lost`, their blocks count as bad instead.
    pub(super) fn entries(&mut self, blocks: Range<u64>, gives_up_lost: bool) -> Result<Entries, TransferError> {
        // A short outage must not restart a long transfer.
        let mut first = self.first_entries(&blocks);
        for _ in 1..READ_ATTEMPTS {
            if matches!(first, Ok(_) | Err(TransferError::Cancelled | TransferError::NoSource)) {
                break;
            }
            shimai_io::clock::pause(READ_RETRY_DELAY);
            first = self.first_entries(&blocks);
        }
        let (entries, are_lost) = self.with_other_entries(first?, &blocks);
        if are_lost && !gives_up_lost {
            return Err(TransferError::LostChecksums { snapshot: self.snapshot.clone() });
        }
        Ok(entries)
    }

    /// Completes the entries of the `first` part. If some are lost, it returns true, and entries that fail those blocks.
    fn with_other_entries(&self, first: Entries, blocks: &Range<u64>) -> (Entries, bool) {
        if first == Entries::Zeroes {
            return (first, false);
        }
        let mut list = first.to_list(blocks.clone().count());
        let has_received = self.complete(1, blocks, &mut list);
        // A short last block usually has no checksum in any part.
        let whole_blocks = (self.size / BLOCK_BYTES).clamp(blocks.start, blocks.end) - blocks.start;
        let checkable = &mut list[..whole_blocks as usize];
        let are_lost = !Entries::are_complete(checkable) && self.have_lost_entries(blocks);
        if are_lost {
            Entries::distrust(checkable);
        }
        (if has_received || are_lost { Entries::Listed(list) } else { first }, are_lost)
    }

    /// Whether a part has lost entries of `blocks`, and none has an intact table to show that they never existed.
    fn have_lost_entries(&self, blocks: &Range<u64>) -> bool {
        let silent = &self.fetcher.node.snapshots.silent_parts;
        let ask = |part: &Part| {
            let fetcher = Arc::clone(&self.fetcher);
            let source = Arc::clone(&part.source);
            let blocks = blocks.clone();
            wait(&self.runtime, async move { fetcher.table_state(&mut *source.lock().await, blocks).await }).ok()
        };
        let states =
            Vec::from_iter(self.parts.iter().filter(|it| !silent.lock().contains_key(&it.disk)).filter_map(ask));
        states.contains(&TableState::Lost) && !states.contains(&TableState::Intact)
    }

    /// Asks the parts after the first `skipped` until the `entries` of `blocks` are complete. Returns whether one has
    /// sent entries.
    pub(super) fn complete(&self, skipped: usize, blocks: &Range<u64>, entries: &mut [Entry]) -> bool {
        let silent = &self.fetcher.node.snapshots.silent_parts;
        let mut has_received = false;
        silent.lock().retain(|_, since| since.elapsed() < SILENT_TIME);
        for part in self.parts.iter().skip(skipped) {
            if Entries::are_complete(entries) || silent.lock().contains_key(&part.disk) {
                continue;
            }
            match self.entries_of(part, blocks.clone()) {
                Ok(found) => {
                    found.merge_into(entries);
                    has_received |= found != entries::NO_TABLE;
                }
                Err(TransferError::Call(CallError::TimedOut { .. })) => {
                    _ = silent.lock().insert(part.disk, Instant::now())
                }
                Err(error) => tracing::debug!(resource = self.fetcher.volume, "{error}"),
            }
        }
        has_received
    }

    fn entries_of(&self, part: &Part, blocks: Range<u64>) -> Result<Entries, TransferError> {
        let fetcher = Arc::clone(&self.fetcher);
        let source = Arc::clone(&part.source);
        wait(&self.runtime, async move { fetcher.read_entries(&mut *source.lock().await, blocks).await })
    }

    /// Asks each part once, until one sends its entries, and moves that part to the front.
    fn first_entries(&mut self, blocks: &Range<u64>) -> Result<Entries, TransferError> {
        let mut failure = TransferError::NoSource;
        for _ in 0..self.parts.len() {
            match self.entries_of(&self.parts[0], blocks.clone()) {
                Ok(entries) => return Ok(entries),
                Err(TransferError::Cancelled) => return Err(TransferError::Cancelled),
                // A failure that can pass is the one to report.
                Err(error) if error.is_reply() && !matches!(failure, TransferError::NoSource) => {}
                Err(error) => failure = error,
            }
            self.parts.rotate_left(1);
        }
        Err(failure)
    }

    /// Reads a byte range from the parts other than `failed`. Returns `None` if none of them has one of its blocks intact.
    pub(super) fn read_without(mut self, failed: DiskId, range: Range<u64>) -> Option<Vec<u8>> {
        // The failed part is asked last, because it may have a checksum that the others lack.
        self.parts.sort_by_key(|part| part.disk == failed);
        self.parts.first().filter(|part| part.disk != failed)?;
        let blocks = range.start / BLOCK_BYTES..range.end.div_ceil(BLOCK_BYTES);
        // A client is waiting, so only a part that has not replied is worth a second attempt.
        let first = match self.first_entries(&blocks) {
            Ok(first) => self.with_other_entries(first, &blocks).0,
            Err(error) if error.is_reply() => return None,
            Err(_) => self.entries(blocks.clone(), true).ok()?,
        };
        let entries = first.to_list(blocks.clone().count());
        self.parts.retain(|part| part.disk != failed);
        let mut data = Vec::new();
        for (block, entry) in blocks.zip(entries) {
            let bytes = block * BLOCK_BYTES..self.size.min((block + 1) * BLOCK_BYTES);
            data.extend(self.find_intact_block(bytes, entry)?);
        }
        data.drain(..(range.start % BLOCK_BYTES) as usize);
        data.truncate((range.end - range.start) as usize);
        Some(data)
    }

    /// Returns the block in this byte range from any part in which it has the checksum `expected`.
    pub(super) fn find_block(&mut self, range: Range<u64>, expected: u32) -> Option<Vec<u8>> {
        self.find_intact_block(range, Entry::Sure(expected))
    }

    fn find_intact_block(&mut self, range: Range<u64>, entry: Entry) -> Option<Vec<u8>> {
        // A part that hangs must not cost its timeout for every block.
        for part in self.parts.iter_mut().filter(|part| part.failures < 2) {
            if part.chunk.as_ref().and_then(|chunk| chunk.bytes(&range)).is_none() {
                let fetcher = Arc::clone(&self.fetcher);
                let source = Arc::clone(&part.source);
                let offset = range.start;
                let size = self.size;
                let read = async move { fetcher.read(&mut *source.lock().await, offset, size).await };
                let read = wait(&self.runtime, read);
                part.failures = if read.as_ref().is_err_and(|error| !error.is_reply()) { part.failures + 1 } else { 0 };
                part.chunk = read.ok();
            }
            let data = part.chunk.as_ref().and_then(|chunk| chunk.bytes(&range));
            if let Some(data) = data.filter(|data| entry.verdict(block_crc(data)) != Verdict::Damaged) {
                return Some(data);
            }
        }
        self.unasked.extend(self.parts.iter().filter(|part| part.failures > 0).map(|part| part.node.clone()));
        None
    }

    /// Fails if a part has not been asked for a block that no other part had, or has not replied. The log may list the node of
    /// such a part as online.
    pub(super) fn require_all_replies(&self) -> Result<(), TransferError> {
        if self.unasked.is_empty() {
            return Ok(());
        }
        Err(TransferError::IntactElsewhere { snapshot: self.snapshot.clone(), nodes: node_list(&self.unasked) })
    }
}

/// Runs `work` as a task, and blocks until it ends. Unlike `block_on`, it returns if the runtime shuts down.
fn wait<T: Send + 'static>(
    runtime: &Handle,
    work: impl Future<Output = Result<T, TransferError>> + Send + 'static,
) -> Result<T, TransferError> {
    let (sender, result) = oneshot::channel();
    let _context = runtime.enter();
    spawn(async move { drop(sender.send(work.await)) });
    result.blocking_recv().unwrap_or(Err(TransferError::Cancelled))
}

/// Replies to another node's `Checksums`.
pub(super) fn serve(node: Arc<Node>, volume: String, disk: DiskId, blocks: Range<u64>, call: MemberCall) {
    spawn_blocking(move || match local_entries(&node, &volume, disk, blocks.clone()) {
        Ok(found) => call.answer(entries::encode(blocks.start, &found)),
        Err(error) => call.refuse(error.to_string()),
    });
}

/// Reads entries of a ready part on this node. It blocks.
pub(super) fn local_entries(
    node: &Arc<Node>,
    volume: &str,
    disk: DiskId,
    blocks: Range<u64>,
) -> Result<Entries, TransferError> {
    let (disk, size) = ready_part(node, volume, disk)?;
    let read = part_table::open_alone(node, &disk, size).and_then(|mut image| {
        if blocks.is_empty() || blocks.end - blocks.start > ENTRIES_MAX {
            return Err(std::io::ErrorKind::InvalidInput.into());
        }
        if image.has_table() { image.entries(blocks) } else { Ok(entries::NO_TABLE) }
    });
    read.map_err(|source| TransferError::Read { path: disk.path, source })
}

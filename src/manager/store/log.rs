//! The log storage for openraft. Every write is durable before it is acknowledged.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{
    EntryPayload, ErrorSubject, ErrorVerb, LogId, LogState, OptionalSend, RaftLogReader, StorageError, Vote,
};
use tokio::sync::watch;
use tokio::time::timeout;

use super::journal::{Journal, LogChange, LogEntry, VmGeneration};
use super::{LogShared, Types, create_folder, directory, lock_folder, vm_generation};
use shimai_cluster::commands::limits::element_count;
use shimai_cluster::state::stored::StoredEntry;
use shimai_io::exit_helper::KeepLocks;
use shimai_io::task::spawn_blocking;

/// The maximum size of one batch of entries sent to a member. It is small, because a heartbeat waits behind it.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// A configuration with more resources and constraints than this is sent in a batch of its own, without being measured.
const ELEMENTS_MEASURED_MAX: usize = 100;

/// The time after which a write counts as stalled. A takeover follows about two seconds later.
const STALL_TIMEOUT: Duration = Duration::from_millis(2500);

/// A handle to the Raft log. All clones share one log.
#[derive(Clone, Debug)]
pub(crate) struct LogStore {
    shared: Arc<LogShared>,
    /// The sizes of the entries that this handle measured for its last batch. Raft asks for the batch of an unreachable member again at
    /// every heartbeat.
    batch_sizes: BTreeMap<LogId<u64>, usize>,
}

impl LogStore {
    pub(super) fn new(shared: Arc<LogShared>) -> Self {
        Self { shared, batch_sizes: BTreeMap::new() }
    }

    /// Waits for a write in progress, refuses further ones, and unlocks the directory.
    pub(crate) fn close(&self) {
        self.shared.journal.lock().close();
        self.shared.lock.lock().take();
    }

    /// Whether the stored vote is for the leader in `vote`, and `entry` is durable here.
    pub(crate) fn has(&self, vote: &Vote<u64>, entry: Option<LogId<u64>>) -> bool {
        let log = self.shared.log.lock();
        let is_durable =
            |id: LogId<u64>| Some(id) <= log.purged || log.entries.get(&id.index).is_some_and(|it| it.log_id == id);
        log.vote.is_some_and(|own| own.leader_id() == vote.leader_id()) && entry.is_none_or(is_durable)
    }

    /// The last durable entry.
    pub(crate) fn last(&self) -> Option<LogId<u64>> {
        self.shared.log.lock().last()
    }

    /// Whether the log has this entry, and has not purged it.
    pub(crate) fn contains(&self, entry: LogId<u64>) -> bool {
        self.shared.log.lock().entries.get(&entry.index).is_some_and(|it| it.log_id == entry)
    }

    /// Whether any entry from `index` on matches `matches`.
    pub(crate) fn any_since(&self, index: u64, matches: impl Fn(&StoredEntry) -> bool) -> bool {
        let log = self.shared.log.lock();
        log.entries.range(index..).any(|(_, it)| matches!(&it.payload, EntryPayload::Normal(entry) if matches(entry)))
    }

    /// Makes changes durable on a blocking thread, and then applies them in memory.
    async fn write(&self, changes: Vec<LogChange>) -> io::Result<()> {
        let shared = Arc::clone(&self.shared);
        let written = spawn_blocking(move || {
            let _locks = KeepLocks::begin();
            let is_purge = matches!(changes[..], [LogChange::Purge(_)]);
            let mut journal = shared.journal.lock();
            shared.repair(&mut journal)?;
            journal.append(&changes)?;
            let mut log = shared.log.lock();
            changes.into_iter().for_each(|change| log.apply(change));
            // Readers on Raft's thread must not wait while the file is rewritten.
            let copy = (is_purge && journal.is_rewrite_due()).then(|| log.clone());
            drop(log);
            copy.map_or(Ok(()), |mut copy| journal.rewrite_if_due(&mut copy))?;
            shared.is_large.store(journal.is_large(), Ordering::Relaxed);
            Ok(())
        });
        self.report_stall(written).await.unwrap_or_else(|error| Err(io::Error::other(error)))
    }

    /// Waits for a write, and reports this member as stalled while it is overdue.
    async fn report_stall<T>(&self, written: impl Future<Output = T>) -> T {
        let mut written = std::pin::pin!(written);
        // With two timeouts, a pause of this process does not look like a stalled disk.
        for _ in 0..2 {
            if let Ok(result) = timeout(STALL_TIMEOUT / 2, &mut written).await {
                return result;
            }
        }
        self.shared.is_stalled.send_replace(true);
        let dir = self.shared.dir.display();
        tracing::error!("a write to {dir} has not completed in {STALL_TIMEOUT:?}; this node is offline until it does");
        let result = written.await;
        self.shared.is_stalled.send_replace(false);
        result
    }

    /// Whether a vote is being written. Raft's metrics show it only afterwards.
    pub(crate) fn is_saving_vote(&self) -> bool {
        self.shared.is_saving_vote.load(Ordering::Relaxed)
    }

    /// Watches whether a write is stalled. Raft does nothing else while it waits for a write.
    pub(crate) fn is_stalled(&self) -> watch::Receiver<bool> {
        self.shared.is_stalled.subscribe()
    }

    /// Whether the log should be compacted because of its size.
    pub(crate) fn is_large(&self) -> bool {
        self.shared.is_large.load(Ordering::Relaxed)
    }

    /// Rewrites the log from memory if another process has removed or changed it. Blocks.
    pub(crate) fn repair(&self) -> io::Result<()> {
        self.shared.repair(&mut self.shared.journal.lock())
    }
}

impl LogShared {
    fn repair(&self, journal: &mut Journal) -> io::Result<()> {
        let path = self.dir.join("log");
        // The next write tries again to read the ID.
        let current = vm_generation::current().unwrap_or_default();
        let generation = self.log.lock().vm_generation(current.as_ref());
        if generation == VmGeneration::Changed {
            // The memory was reverted too, so it lacks the same votes and entries as the file.
            journal.close();
            return Err(io::Error::other(directory::REVERTED));
        }
        if journal.needs_repair() {
            tracing::error!("{} or its end mark was removed or changed; rewriting both from memory", path.display());
        } else if journal.has_machine_changed() {
            tracing::warn!("the machine ID has changed; rewriting {} with the new one", path.display());
        } else if generation == VmGeneration::Unrecorded && journal.is_writable() {
            tracing::info!("rewriting {} with the generation ID of this virtual machine", path.display());
        } else {
            return Ok(());
        }
        create_folder(&self.dir)?;
        // The lock may be on a directory that was removed.
        let mut lock = self.lock.lock();
        *lock = None;
        *lock = Some(lock_folder(&self.dir)?);
        let mut copy = self.log.lock().clone();
        journal.repair(&mut copy)?;
        self.log.lock().header = copy.header;
        Ok(())
    }
}

/// The size with which an entry counts towards a batch.
fn batch_bytes(entry: &LogEntry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(change)
            if change.configuration().is_some_and(|it| element_count(it) > ELEMENTS_MEASURED_MAX) =>
        {
            BATCH_BYTES_MAX
        }
        _ => serde_json::to_vec(entry).map_or(0, |text| text.len()),
    }
}

fn storage_error(subject: ErrorSubject<u64>) -> impl Fn(io::Error) -> StorageError<u64> {
    move |error| {
        tracing::error!("cannot write the cluster log: {error}");
        StorageError::from_io_error(subject.clone(), ErrorVerb::Write, error)
    }
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<LogEntry>, StorageError<u64>> {
        let log = self.shared.log.lock();
        // The end is checked separately, because `BTreeMap::range` can panic on an empty range.
        let entries = log.entries.range((range.start_bound().cloned(), Bound::Unbounded));
        Ok(entries.take_while(|(index, _)| range.contains(*index)).map(|(_, entry)| LogEntry::clone(entry)).collect())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<LogEntry>, StorageError<u64>> {
        let log = self.shared.log.lock();
        let mut batch = Vec::new();
        let mut bytes = 0;
        let known_sizes = std::mem::take(&mut self.batch_sizes);
        for (_, entry) in log.entries.range(start..end.max(start)) {
            // The first entry is always sent, so sizes matter only if there are more.
            if end - start > 1 {
                let size = known_sizes.get(&entry.log_id).copied().unwrap_or_else(|| batch_bytes(entry));
                self.batch_sizes.insert(entry.log_id, size);
                bytes += size;
            }
            if bytes > BATCH_BYTES_MAX && !batch.is_empty() {
                break;
            }
            batch.push(LogEntry::clone(entry));
        }
        Ok(batch)
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, StorageError<u64>> {
        let log = self.shared.log.lock();
        Ok(LogState { last_purged_log_id: log.purged, last_log_id: log.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Result<(), StorageError<u64>> {
        self.shared.is_saving_vote.store(true, Ordering::Relaxed);
        let written = self.write(vec![LogChange::Vote(*vote)]).await;
        self.shared.is_saving_vote.store(false, Ordering::Relaxed);
        written.map_err(storage_error(ErrorSubject::Vote))
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<u64>>, StorageError<u64>> {
        Ok(self.shared.log.lock().vote)
    }

    async fn save_committed(&mut self, committed: Option<LogId<u64>>) -> Result<(), StorageError<u64>> {
        self.write(vec![LogChange::Committed(committed)]).await.map_err(storage_error(ErrorSubject::Logs))
    }

    async fn read_committed(&mut self) -> Result<Option<LogId<u64>>, StorageError<u64>> {
        Ok(self.shared.log.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<Types>) -> Result<(), StorageError<u64>>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let changes = entries.into_iter().map(LogChange::Append).collect();
        let written = self.write(changes).await;
        let result = written.as_ref().copied().map_err(|error| io::Error::new(error.kind(), error.to_string()));
        callback.log_io_completed(result);
        written.map_err(storage_error(ErrorSubject::Logs))
    }

    async fn truncate(&mut self, since: LogId<u64>) -> Result<(), StorageError<u64>> {
        self.write(vec![LogChange::Truncate(since.index)]).await.map_err(storage_error(ErrorSubject::Logs))
    }

    async fn purge(&mut self, upto: LogId<u64>) -> Result<(), StorageError<u64>> {
        // Raft purges the log while the state machine is still saving a received snapshot. After a crash in between, the
        // entries would be in neither file.
        let covered = self.report_stall(self.shared.snapshot.wait_until_covered(upto)).await;
        covered.map_err(storage_error(ErrorSubject::Logs))?;
        self.write(vec![LogChange::Purge(upto)]).await.map_err(storage_error(ErrorSubject::Logs))
    }
}

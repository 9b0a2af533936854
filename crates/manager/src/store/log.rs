//! The log storage for openraft. Every write is durable before it is acknowledged.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{
    EntryPayload, ErrorSubject, ErrorVerb, LogId, LogState, OptionalSend, RaftLogReader, StorageError, Vote,
};

use super::journal::{Change, Journal, LogEntry};
use super::{Shared, Types, create_folder, held, lock_folder};
use shimai_cluster::limits::element_count;
use shimai_cluster::state::Entry;

/// The maximum size of one batch of entries sent to a member. It is small, because a heartbeat waits behind it.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// A configuration with more resources and constraints than this is sent in a batch of its own, without being measured.
const ELEMENTS_MEASURED_MAX: usize = 100;

/// A handle to the Raft log. All clones share one log.
#[derive(Clone, Debug)]
pub(crate) struct LogStore(Arc<Shared>);

impl LogStore {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self(shared)
    }

    /// Waits for a write in progress, refuses further ones, and unlocks the directory.
    pub(crate) fn close(&self) {
        held(&self.0.journal).close();
        held(&self.0.lock).take();
    }

    /// Whether the stored vote is for the leader in `vote`, and `entry` is durable here.
    pub(crate) fn has(&self, vote: &Vote<u64>, entry: Option<LogId<u64>>) -> bool {
        let log = held(&self.0.log);
        let is_here =
            |id: LogId<u64>| Some(id) <= log.purged || log.entries.get(&id.index).is_some_and(|it| it.log_id == id);
        log.vote.is_some_and(|own| own.leader_id() == vote.leader_id()) && entry.is_none_or(is_here)
    }

    /// Whether any entry from `index` on matches `is_meant`.
    pub(crate) fn any_since(&self, index: u64, is_meant: impl Fn(&Entry) -> bool) -> bool {
        let log = held(&self.0.log);
        log.entries.range(index..).any(|(_, it)| matches!(&it.payload, EntryPayload::Normal(entry) if is_meant(entry)))
    }

    /// Makes changes durable on a blocking thread, and then applies them in memory.
    async fn write(&self, changes: Vec<Change>) -> io::Result<()> {
        let shared = Arc::clone(&self.0);
        let written = tokio::task::spawn_blocking(move || {
            let is_purge = matches!(changes[..], [Change::Purge(_)]);
            let mut journal = held(&shared.journal);
            shared.repair(&mut journal)?;
            journal.append(&changes)?;
            let mut log = held(&shared.log);
            changes.into_iter().for_each(|change| log.follow(change));
            // Readers on Raft's thread must not wait while the file is rewritten.
            let copy = (is_purge && journal.is_renewal_due()).then(|| log.clone());
            drop(log);
            copy.map_or(Ok(()), |mut copy| journal.renew(&mut copy))?;
            shared.is_large.store(journal.is_large(), Ordering::Relaxed);
            Ok(())
        });
        written.await.unwrap_or_else(|error| Err(io::Error::other(error)))
    }

    /// Whether the log should be compacted because of its size.
    pub(crate) fn is_large(&self) -> bool {
        self.0.is_large.load(Ordering::Relaxed)
    }

    /// Rewrites the log from memory if another process has removed or changed it. Blocks.
    pub(crate) fn repair(&self) -> io::Result<()> {
        self.0.repair(&mut held(&self.0.journal))
    }
}

impl Shared {
    fn repair(&self, journal: &mut Journal) -> io::Result<()> {
        if !journal.needs_repair() {
            return Ok(());
        }
        let path = self.folder.join("log");
        tracing::error!("{} or its end mark was removed or changed; rewriting both from memory", path.display());
        create_folder(&self.folder)?;
        // The lock may be on a directory that was removed.
        let mut lock = held(&self.lock);
        *lock = None;
        *lock = Some(lock_folder(&self.folder)?);
        let mut copy = held(&self.log).clone();
        journal.repair(&mut copy)
    }
}

/// The size with which an entry counts towards a batch.
fn batch_bytes(entry: &LogEntry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(Entry::Configure { revision, .. })
            if element_count(&revision.configuration) > ELEMENTS_MEASURED_MAX =>
        {
            BATCH_BYTES_MAX
        }
        _ => serde_json::to_vec(entry).map_or(0, |text| text.len()),
    }
}

fn failed(subject: ErrorSubject<u64>) -> impl Fn(io::Error) -> StorageError<u64> {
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
        let log = held(&self.0.log);
        // Filter instead of using `BTreeMap::range`, which can panic on an empty range.
        let bounds = (range.start_bound().cloned(), range.end_bound().cloned());
        Ok(log.entries.iter().filter(|(index, _)| bounds.contains(*index)).map(|(_, entry)| entry.clone()).collect())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<LogEntry>, StorageError<u64>> {
        let log = held(&self.0.log);
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for (_, entry) in log.entries.range(start..end.max(start)) {
            // The first entry is always sent, so sizes matter only if there are more.
            if end - start > 1 {
                bytes += batch_bytes(entry);
            }
            if bytes > BATCH_BYTES_MAX && !batch.is_empty() {
                break;
            }
            batch.push(entry.clone());
        }
        Ok(batch)
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, StorageError<u64>> {
        let log = held(&self.0.log);
        Ok(LogState { last_purged_log_id: log.purged, last_log_id: log.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Result<(), StorageError<u64>> {
        self.write(vec![Change::Vote(*vote)]).await.map_err(failed(ErrorSubject::Vote))
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<u64>>, StorageError<u64>> {
        Ok(held(&self.0.log).vote)
    }

    async fn save_committed(&mut self, committed: Option<LogId<u64>>) -> Result<(), StorageError<u64>> {
        self.write(vec![Change::Committed(committed)]).await.map_err(failed(ErrorSubject::Logs))
    }

    async fn read_committed(&mut self) -> Result<Option<LogId<u64>>, StorageError<u64>> {
        Ok(held(&self.0.log).committed)
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<Types>) -> Result<(), StorageError<u64>>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let changes = entries.into_iter().map(Change::Append).collect();
        let written = self.write(changes).await;
        let told = written.as_ref().copied().map_err(|error| io::Error::new(error.kind(), error.to_string()));
        callback.log_io_completed(told);
        written.map_err(failed(ErrorSubject::Logs))
    }

    async fn truncate(&mut self, since: LogId<u64>) -> Result<(), StorageError<u64>> {
        self.write(vec![Change::Truncate(since.index)]).await.map_err(failed(ErrorSubject::Logs))
    }

    async fn purge(&mut self, upto: LogId<u64>) -> Result<(), StorageError<u64>> {
        self.write(vec![Change::Purge(upto)]).await.map_err(failed(ErrorSubject::Logs))
    }
}

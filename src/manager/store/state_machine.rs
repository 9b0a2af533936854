//! The Raft state machine: the cluster state that the log builds, and its snapshots.
//!
//! The state is in memory. After a start, it is rebuilt from the last snapshot and the later entries that are known to
//! be committed. Subscribers are notified after each batch of entries.

use std::collections::BTreeSet;
use std::io::{self, Cursor};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use openraft::storage::RaftStateMachine;
use openraft::{
    EmptyNode, EntryPayload, ErrorSubject, ErrorVerb, LogId, OptionalSend, RaftSnapshotBuilder, Snapshot, SnapshotMeta,
    StorageError, StoredMembership,
};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use super::journal::LogEntry;
use super::snapshot::{SnapshotFile, SnapshotImage};
use super::trial::Trial;
use super::{StoreError, Types, from_json};
use crate::panics::{Panicked, contain};
use shimai_cluster::state::stored::StoredEntry;
use shimai_cluster::state::writer::StateWriter;
use shimai_cluster::state::{ClusterState, Entry, LeaderId, Refusal};
use shimai_io::exit_helper::KeepLocks;
use shimai_io::priority_thread::run_at_normal_priority;
use shimai_io::task::spawn_blocking;
use shimai_io::watched::Watched;

/// The pause before a snapshot that could not be written is tried again.
const SAVE_RETRY: Duration = Duration::from_secs(2);

/// An applied log entry, and whether it took effect.
#[derive(Clone, Debug)]
pub struct AppliedEntry {
    /// The log entry that was applied.
    pub entry: Entry,
    /// True unless the cluster state refused the entry.
    pub is_news: bool,
}

/// The subscribers to applied entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Subscribers(Arc<Mutex<Vec<mpsc::UnboundedSender<AppliedEntry>>>>);

impl Subscribers {
    /// Subscribes to all entries applied from now on. Each is delivered after its resulting state is visible.
    pub(crate) fn subscribe(&self) -> mpsc::UnboundedReceiver<AppliedEntry> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.0.lock().push(sender);
        receiver
    }

    fn notify(&self, all: Vec<AppliedEntry>) {
        let mut subscribers = self.0.lock();
        for applied in all {
            subscribers.retain(|subscriber| subscriber.send(applied.clone()).is_ok());
        }
    }
}

/// The last applied log id, and the Raft membership at that point.
#[derive(Clone, Debug, Default)]
struct AppliedPosition {
    last: Option<LogId<u64>>,
    membership: StoredMembership<u64, EmptyNode>,
}

/// The Raft state machine. Clones share it, so it continues under a new Raft instance in a new membership epoch.
#[derive(Clone, Debug)]
pub(crate) struct StateMachine {
    position: Arc<Mutex<AppliedPosition>>,
    state: watch::Sender<Arc<ClusterState>>,
    /// The index of the last applied entry, published after the state.
    index: watch::Sender<Option<u64>>,
    /// Locked from reading the published state until its successor is published.
    writer: Arc<Mutex<StateWriter>>,
    /// Locked after `writer`, and also until the state is published.
    trial: Arc<Mutex<Trial>>,
    subscribers: Subscribers,
    pub(super) file: Arc<SnapshotFile>,
}

impl StateMachine {
    /// Loads the state from the last snapshot. The log begins after `purged`, so the snapshot must reach at least that
    /// far.
    pub(super) fn open(dir: &Path, number: u64, purged: Option<LogId<u64>>) -> Result<Self, StoreError> {
        let file = Arc::new(SnapshotFile::new(dir, number));
        let machine = Self {
            position: Arc::default(),
            state: watch::Sender::default(),
            index: watch::Sender::default(),
            writer: Arc::default(),
            trial: Arc::default(),
            subscribers: Subscribers::default(),
            file: Arc::clone(&file),
        };
        let damaged = |what: String| StoreError::Damaged { path: file.path.display().to_string(), what };
        let image = match file.load() {
            Ok(image) => image,
            Err(error) if error.kind() != io::ErrorKind::InvalidData => {
                return Err(StoreError::at(&file.path, "read")(error));
            }
            // The log still has every entry.
            Err(_) if purged.is_none() => None,
            Err(error) => return Err(damaged(error.to_string())),
        };
        if let Some((meta, data)) = image.as_deref() {
            machine.publish_snapshot(meta, from_json(data).map_err(|error| damaged(error.to_string()))?);
        }
        if machine.position().last < purged {
            return Err(damaged("the log starts after the last snapshot, so entries are missing".into()));
        }
        Ok(machine)
    }

    /// The subscribers to applied entries.
    pub(crate) fn subscribers(&self) -> Subscribers {
        self.subscribers.clone()
    }

    /// Watches the cluster state.
    pub(crate) fn state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.state.subscribe()
    }

    /// Watches the index of the last applied entry. The published state is at least that recent.
    pub(crate) fn index(&self) -> watch::Receiver<Option<u64>> {
        self.index.subscribe()
    }

    /// Fails if applying an entry would panic. `leader` appends the entries in the order of these calls.
    pub(crate) fn try_entry(&self, leader: LeaderId, entry: &StoredEntry) -> Result<(), Panicked> {
        self.trial.lock().run(&self.state.current(), leader, entry)
    }

    /// Removes old revisions of the configuration from the history. No log entry's result depends on them.
    pub(crate) fn drop_revisions(&self, numbers: &BTreeSet<u64>) {
        let mut writer = self.writer.lock();
        let mut state = writer.begin(self.state.current());
        state.revisions.retain(|it| !numbers.contains(&it.number));
        self.state.send_replace(Arc::new(state));
    }

    /// Rewrites the snapshot from memory if another process has removed or changed it. Blocks.
    pub(crate) fn repair(&self) -> io::Result<()> {
        self.file.repair()
    }

    /// Refuses all further writes.
    pub(crate) fn close(&self) {
        self.file.close();
    }

    #[expect(clippy::result_large_err, reason = "openraft's error")]
    fn apply_entries(
        &self,
        entries: &mut dyn Iterator<Item = LogEntry>,
    ) -> Result<Vec<Result<(), Refusal>>, StorageError<u64>> {
        let mut kept_writer = self.writer.lock();
        let mut trial = self.trial.lock();
        // After an error, the writer would repeat entries that were never published.
        let mut writer = std::mem::take(&mut *kept_writer);
        let mut position = self.position();
        let mut state = writer.begin(self.state.current());
        let mut replies = Vec::new();
        let mut applied = Vec::new();
        for entry in entries {
            position.last = Some(entry.log_id);
            replies.push(match entry.payload {
                EntryPayload::Blank => Ok(()),
                EntryPayload::Normal(change) => {
                    let leader = entry.log_id.leader_id;
                    let by = LeaderId { term: leader.term, member: leader.node_id };
                    trial.on_applied(by, &change);
                    let apply = || change.decode(&state).map(|change| (writer.apply(&mut state, by, &change), change));
                    let (reply, change) = contain(apply)
                        .map_err(|Panicked(why)| {
                            apply_error(
                                entry.log_id,
                                &format!("cannot apply an entry of the cluster log: {why}; report this bug"),
                            )
                        })?
                        .map_err(|error| apply_error(entry.log_id, &error))?;
                    applied.push(AppliedEntry { entry: change, is_news: reply.is_ok() });
                    reply
                }
                EntryPayload::Membership(membership) => {
                    position.membership = StoredMembership::new(Some(entry.log_id), membership);
                    Ok(())
                }
            });
        }
        *kept_writer = writer;
        self.publish(position, Arc::new(state));
        self.subscribers.notify(applied);
        Ok(replies)
    }

    fn position(&self) -> AppliedPosition {
        self.position.lock().clone()
    }

    fn publish(&self, position: AppliedPosition, state: Arc<ClusterState>) {
        let index = position.last.map(|last| last.index);
        *self.position.lock() = position;
        self.state.send_replace(state);
        self.index.send_replace(index);
    }

    fn publish_snapshot(&self, meta: &SnapshotMeta<u64, EmptyNode>, state: ClusterState) {
        let position = AppliedPosition { last: meta.last_log_id, membership: meta.last_membership.clone() };
        let mut writer = self.writer.lock();
        let mut trial = self.trial.lock();
        (*writer, *trial) = Default::default();
        self.publish(position, Arc::new(state));
    }
}

fn storage_error(verb: ErrorVerb) -> impl Fn(io::Error) -> StorageError<u64> {
    move |error| {
        tracing::error!("cannot save the cluster state: {error}");
        StorageError::from_io_error(ErrorSubject::Snapshot(None), verb, error)
    }
}

/// The error that stops this member at an entry. It must not skip the entry, which another version may apply.
fn apply_error(at: LogId<u64>, error: &dyn std::fmt::Display) -> StorageError<u64> {
    tracing::error!("{error}");
    StorageError::from_io_error(ErrorSubject::Apply(at), ErrorVerb::Read, io::Error::other(error.to_string()))
}

/// Runs disk I/O on a blocking thread.
async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    let work = || {
        let _locks = KeepLocks::begin();
        work()
    };
    spawn_blocking(work).await.unwrap_or_else(|error| Err(io::Error::other(error)))
}

/// Builds a snapshot of the state as it was when this builder was created.
#[derive(Debug)]
pub(crate) struct SnapshotBuilder {
    meta: SnapshotMeta<u64, EmptyNode>,
    state: Arc<ClusterState>,
    file: Arc<SnapshotFile>,
}

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    async fn build_snapshot(&mut self) -> Result<Snapshot<Types>, StorageError<u64>> {
        let state = Arc::clone(&self.state);
        // The allocator would keep each smaller buffer from which this one had grown.
        let expected_bytes = self.file.latest().map_or(0, |latest| latest.1.len() + latest.1.len() / 4);
        let encode = move || {
            let mut data = Vec::with_capacity(expected_bytes);
            serde_json::to_writer(&mut data, &*state).map(|()| data)
        };
        let encoded = run_at_normal_priority(encode).await;
        let data = encoded.and_then(|data| Ok(data?)).map_err(storage_error(ErrorVerb::Write))?;
        let image = Arc::new((self.meta.clone(), data));
        // An error would stop Raft. The log is not purged before this returns, so waiting for free space loses nothing.
        for attempt in 0_u64.. {
            let file = Arc::clone(&self.file);
            let image = Arc::clone(&image);
            match run_blocking(move || file.save(&image)).await {
                Ok(()) => break,
                Err(error) if self.file.is_closed() => return Err(storage_error(ErrorVerb::Write)(error)),
                Err(error) if attempt == 0 => {
                    tracing::warn!("cannot write {}, and will keep trying: {error}", self.file.path.display());
                }
                Err(_) => {}
            }
            tokio::time::sleep(SAVE_RETRY).await;
        }
        Ok(snapshot_of(&image))
    }
}

fn snapshot_of((meta, data): &SnapshotImage) -> Snapshot<Types> {
    Snapshot { meta: meta.clone(), snapshot: Box::new(Cursor::new(data.clone())) }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogId<u64>>, StoredMembership<u64, EmptyNode>), StorageError<u64>> {
        let AppliedPosition { last, membership } = self.position();
        Ok((last, membership))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Result<(), Refusal>>, StorageError<u64>>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        // After an error, Raft no longer installs a snapshot that it has queued.
        self.apply_entries(&mut entries.into_iter()).inspect_err(|_| self.file.fail_waits())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let AppliedPosition { last, membership } = self.position();
        let snapshot_id = last.map_or_else(|| "0".to_owned(), |last| last.to_string());
        let meta = SnapshotMeta { last_log_id: last, last_membership: membership, snapshot_id };
        SnapshotBuilder { meta, state: self.state.current(), file: Arc::clone(&self.file) }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>, StorageError<u64>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<u64, EmptyNode>,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError<u64>> {
        let image = Arc::new((meta.clone(), snapshot.into_inner()));
        let file = Arc::clone(&self.file);
        let work = move || {
            let state = from_json(&image.1)?;
            file.save(&image)?;
            Ok(state)
        };
        let saved = run_blocking(work).await.inspect_err(|_| self.file.fail_waits());
        let state = saved.map_err(storage_error(ErrorVerb::Write))?;
        self.publish_snapshot(meta, state);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<Types>>, StorageError<u64>> {
        Ok(self.file.latest().as_deref().map(snapshot_of))
    }
}

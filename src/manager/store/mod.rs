//! The cluster store: a member's copy of the log, protected against crashes, full disks and restored backups.
//!
//! The directory holds `log` (votes, entries and the commit position), `log-end` (the log's length) and `snapshot` (the
//! state up to some entry). A store must never go back in time: a member that has forgotten a vote or an entry can undo
//! what the others have committed. While the daemon runs, files that are removed or changed are rewritten from memory.
//! The log is purged only of entries that the snapshot on disk has, so every crash leaves a store that opens.
//! At the start, a store that is damaged, cut short, copied or reverted is refused, and its member rejoins under a new number.
//! An operator can accept a copy, which is then *unverified* until the member has compared it with the other members' logs.

mod directory;
mod end_mark;
mod journal;
mod log;
mod record;
mod snapshot;
mod state_machine;
mod stopped;
#[cfg(test)]
mod tests;
mod trial;
mod vm_generation;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use openraft::{CommittedLeaderId, EmptyNode, EntryPayload, LogId, Membership, Vote};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use thiserror::Error;
use tokio::sync::watch;

use directory::Copies;
pub(crate) use directory::{DirectoryLock, create as create_folder, lock as lock_folder, remove, replace};
use end_mark::{EndMark, MarkState as Mark};
pub(crate) use journal::StoreHeader;
use journal::{Journal, LogChange, LogEntry, MemoryLog};
pub(crate) use log::LogStore;
use shimai_cluster::state::stored::StoredEntry;
use shimai_cluster::state::{Entry, Incarnation, MembershipEpoch, Refusal};
use shimai_io::exit_helper::KeepLocks;
use shimai_io::random::random_u64;
use snapshot::SnapshotFile;
pub use state_machine::AppliedEntry;
pub(crate) use state_machine::StateMachine;
pub(crate) use stopped::StoppedStore;

/// An empty file that marks an accepted copy as unverified.
pub(crate) const UNVERIFIED_FILE: &str = "unverified";

openraft::declare_raft_types!(
    /// The type configuration for openraft.
    pub(crate) Types:
        D = StoredEntry,
        R = Result<(), Refusal>,
        NodeId = u64,
        Node = EmptyNode,
        SnapshotData = io::Cursor<Vec<u8>>,
        AsyncRuntime = super::heartbeat::HeartbeatRuntime,
);

/// The reason why a cluster store cannot be used.
#[derive(Debug, Error)]
pub enum StoreError {
    /// There is no store, so this node belongs to no cluster.
    #[error("{path} does not exist: this node has not joined a cluster")]
    Missing {
        /// The missing path.
        path: String,
    },
    /// Another daemon has locked the store. Two daemons could cast conflicting votes.
    #[error("{path} is used by another daemon")]
    InUse {
        /// The store's directory.
        path: String,
    },
    /// A file operation failed.
    #[error("cannot {action} {path}: {source}")]
    File {
        /// The file's path.
        path: String,
        /// The operation that failed.
        action: &'static str,
        /// The I/O error.
        source: io::Error,
    },
    /// The store is damaged, and may have lost acknowledged votes or entries.
    #[error("{path} cannot be used: {what}. The member must rejoin the cluster")]
    Damaged {
        /// The damaged file.
        path: String,
        /// A description of the damage.
        what: String,
    },
    /// The store was copied or restored, and may lack later votes or entries.
    #[error(
        "{path} was restored or moved: {what}. If the other members have no quorum and this is the latest store of this member, run `shimai cluster accept-store`"
    )]
    Copied {
        /// The log file.
        path: String,
        /// The evidence that it is a copy.
        what: String,
    },
    /// The log belongs to another cluster than the certificates.
    #[error("{path} belongs to a different cluster than the certificates in its directory")]
    Foreign {
        /// The log file.
        path: String,
    },
}

impl StoreError {
    /// Returns a function that wraps an I/O error with its path and operation.
    pub(crate) fn at(path: &Path, action: &'static str) -> impl Fn(io::Error) -> Self + use<> {
        let path = path.display().to_string();
        move |source| Self::File { path: path.clone(), action, source }
    }
}

/// The open on-disk store of a member's Raft log and state.
#[derive(Debug)]
pub(crate) struct Store {
    /// The log storage for Raft.
    pub(crate) log: LogStore,
    /// The state machine for Raft.
    pub(crate) machine: StateMachine,
    /// The header, which identifies the cluster and member.
    pub(crate) header: StoreHeader,
}

/// The state shared by all `LogStore` handles.
#[derive(Debug)]
struct LogShared {
    dir: PathBuf,
    /// [`Journal::is_large`], for readers that must not wait for a write.
    is_large: AtomicBool,
    is_saving_vote: AtomicBool,
    /// Whether the write in progress is overdue.
    is_stalled: watch::Sender<bool>,
    /// Locked before `log`, and held for the whole of a write.
    journal: Mutex<Journal>,
    log: Mutex<MemoryLog>,
    lock: Mutex<Option<DirectoryLock>>,
    snapshot: Arc<SnapshotFile>,
}

impl Store {
    /// Creates a store, replacing any existing one. `entries` are the first log entries if this member founds the
    /// cluster.
    ///
    /// # Errors
    /// An I/O error, or a daemon uses the directory.
    pub(crate) fn create(dir: &Path, header: StoreHeader, entries: Vec<Entry>) -> Result<(), StoreError> {
        let _lock = lock_directory(dir)?;
        let mut changes = Vec::new();
        if !entries.is_empty() {
            changes = sole_voter_changes(header.number, 0, 0, entries);
        }
        // Keep this order: an old snapshot next to a new log is recognized by its member number, but a log without its
        // snapshot is damaged.
        Journal::create(&dir.join("log"), header, changes)?;
        let paths = ["snapshot", UNVERIFIED_FILE].map(|name| dir.join(name));
        paths.iter().try_for_each(|path| remove(path).map_err(StoreError::at(path, "remove")))
    }

    /// Reads a store's header, without opening the store for use.
    ///
    /// # Errors
    /// There is no store, or it cannot be read.
    pub(crate) fn header(dir: &Path) -> Result<StoreHeader, StoreError> {
        let _lock = lock_directory(dir)?;
        Ok(read_log(dir)?.1.header)
    }

    /// The voter-set epoch in which this member last took part, if its store is lost or damaged and the epoch is certain.
    pub(crate) fn epoch_of_lost_store(dir: &Path) -> Option<MembershipEpoch> {
        let _lock = lock_directory(dir).ok().filter(|_| !is_unverified(dir))?;
        let opened = read_log(dir).and_then(|(_, log)| StateMachine::open(dir, log.header.number, log.purged));
        match (opened, EndMark::read(&dir.join("log"))) {
            (Err(StoreError::Damaged { .. } | StoreError::Missing { .. }), Ok(Mark::Valid(mark))) => Some(mark.epoch),
            _ => None,
        }
    }

    /// Opens a store for a starting daemon, and records a new incarnation.
    ///
    /// # Errors
    /// The store is missing, locked, damaged, copied or from another cluster, or it cannot be written.
    pub(crate) fn open(dir: &Path, cluster: &str) -> Result<Self, StoreError> {
        let _locks = KeepLocks::begin();
        let lock = lock_directory(dir)?;
        let path = dir.join("log");
        let (mut journal, mut log) = read_log(dir)?;
        if log.header.cluster != cluster {
            return Err(StoreError::Foreign { path: path.display().to_string() });
        }
        let machine = StateMachine::open(dir, log.header.number, log.purged)?;
        journal.activate(log.header.epoch).map_err(StoreError::at(&path, "write"))?;
        let counter = log.header.starts.last().map_or(0, |start| start.counter) + 1;
        let random = random_u64().map_err(StoreError::at(&path, "get random bytes for"))?;
        let mut start = Vec::from_iter(missed_purge(&log, &machine));
        start.push(LogChange::Start(Incarnation { counter, random }));
        journal.append(&start).map_err(StoreError::at(&path, "write"))?;
        start.into_iter().for_each(|change| log.apply(change));
        // Force a new election instead of resuming this leader's term. Others may have applied entries that it does not
        // know to be committed, and a new term starts with an entry after them. The uncommitted vote is equally
        // binding.
        log.vote = log.vote.map(|vote| match vote.leader_id().voted_for() == Some(log.header.number) {
            true => Vote { committed: false, ..vote },
            false => vote,
        });
        Ok(Self::new(dir, lock, journal, log, machine))
    }

    /// Reopens the store of a running daemon with its current state, and makes its member the only voter of a new
    /// membership epoch. Members of the old epoch are then refused. This is safe only if the other voter can never do
    /// the same, and has committed nothing that this member lacks. It may be repeated after an unknown outcome.
    ///
    /// # Errors
    /// The store cannot be used, or written.
    pub(crate) fn rewrite(
        dir: &Path,
        epoch: MembershipEpoch,
        dead: Option<String>,
        machine: StateMachine,
    ) -> Result<Self, StoreError> {
        let _locks = KeepLocks::begin();
        let lock = lock_directory(dir)?;
        let path = dir.join("log");
        let (mut journal, mut log) = read_log(dir)?;
        journal.activate(log.header.epoch).map_err(StoreError::at(&path, "write"))?;
        if log.header.epoch != epoch {
            let changes =
                new_epoch_changes(&log, &machine, epoch, vec![Entry::Rewrite { membership_epoch: epoch, dead }]);
            journal.append(&changes).map_err(StoreError::at(&path, "write"))?;
            changes.into_iter().for_each(|change| log.apply(change));
        }
        Ok(Self::new(dir, lock, journal, log, machine))
    }

    fn new(dir: &Path, lock: DirectoryLock, journal: Journal, log: MemoryLog, machine: StateMachine) -> Self {
        let header = log.header.clone();
        let shared = LogShared {
            dir: dir.to_owned(),
            is_large: journal.is_large().into(),
            is_saving_vote: AtomicBool::new(false),
            is_stalled: watch::Sender::new(false),
            journal: Mutex::new(journal),
            log: Mutex::new(log),
            lock: Mutex::new(Some(lock)),
            snapshot: Arc::clone(&machine.file),
        };
        Self { log: LogStore::new(Arc::new(shared)), machine, header }
    }
}

/// The purge that a crash has prevented after a received snapshot was saved. Without it, the next entry would follow a gap.
fn missed_purge(log: &MemoryLog, machine: &StateMachine) -> Option<LogChange> {
    last_beyond_log(log, machine).map(LogChange::Purge)
}

/// The last entry of the snapshot, if the log ends before it.
fn last_beyond_log(log: &MemoryLog, machine: &StateMachine) -> Option<LogId<u64>> {
    machine.file.last_covered().filter(|covered| log.last().is_none_or(|last| last.index < covered.index))
}

/// The changes that make the member of `log` the only voter of `epoch`, and append `entries`.
fn new_epoch_changes(
    log: &MemoryLog,
    machine: &StateMachine,
    epoch: MembershipEpoch,
    entries: Vec<Entry>,
) -> Vec<LogChange> {
    let last = last_beyond_log(log, machine).or(log.last());
    let voted = log.vote.map_or(0, |vote| vote.leader_id().term);
    let term = voted.max(last.map_or(0, |last| last.leader_id.term));
    let next = last.map_or(0, |last| last.index + 1);
    let mut changes = Vec::from_iter(missed_purge(log, machine));
    changes.push(LogChange::MembershipEpoch(epoch));
    changes.extend(sole_voter_changes(log.header.number, term, next, entries));
    changes
}

/// The changes that make member `number` the only voter in the term after `term`, and append `entries` after that
/// membership entry at `index`.
fn sole_voter_changes(number: u64, term: u64, index: u64, entries: Vec<Entry>) -> Vec<LogChange> {
    let leader = CommittedLeaderId::new(term + 1, number);
    let membership = Membership::new(vec![BTreeSet::from([number])], None);
    let payloads = std::iter::once(EntryPayload::Membership(membership));
    let payloads = payloads.chain(entries.into_iter().map(|entry| EntryPayload::Normal(entry.into())));
    let append = |(index, payload)| LogChange::Append(LogEntry { log_id: LogId::new(leader, index), payload });
    let vote = LogChange::Vote(Vote::new(term + 1, number));
    std::iter::once(vote).chain((index..).zip(payloads).map(append)).collect()
}

/// Reads a log that has every record that was ever durable.
fn read_log(dir: &Path) -> Result<(Journal, MemoryLog), StoreError> {
    read_log_with(dir, Copies::Refused)
}

fn read_log_with(dir: &Path, copies: Copies) -> Result<(Journal, MemoryLog), StoreError> {
    let (journal, log) = Journal::open(&dir.join("log"), copies)?;
    journal.check_length(copies)?;
    Ok((journal, log))
}

/// Whether the store is an accepted copy that may lack entries.
pub(crate) fn is_unverified(dir: &Path) -> bool {
    dir.join(UNVERIFIED_FILE).try_exists().unwrap_or(true)
}

/// Parses JSON that a member has written, without a limit on nesting. Release 0.1.0 accepts rules that nest deeper than
/// `serde_json` parses by default, and a stored configuration must always load.
pub(crate) fn from_json<T: DeserializeOwned>(bytes: &[u8]) -> serde_json::Result<T> {
    let mut parser = serde_json::Deserializer::from_slice(bytes);
    parser.disable_recursion_limit();
    let value = T::deserialize(&mut parser)?;
    parser.end().map(|()| value)
}

fn lock_directory(dir: &Path) -> Result<DirectoryLock, StoreError> {
    lock_folder(dir).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => StoreError::InUse { path: dir.display().to_string() },
        io::ErrorKind::NotFound => StoreError::Missing { path: dir.display().to_string() },
        _ => StoreError::at(dir, "lock")(error),
    })
}

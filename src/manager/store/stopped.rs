//! The store of a member whose manager is not running, as the recovery commands need it.

use std::path::{Path, PathBuf};

use openraft::EntryPayload;

use super::journal::{Journal, LogChange, MemoryLog};
use super::{
    Copies, DirectoryLock, StateMachine, StoreError, UNVERIFIED_FILE, lock_directory, new_epoch_changes, read_log_with,
    replace,
};
use shimai_cluster::state::{ClusterState, Entry, LeaderId, Member, MembershipEpoch};
use shimai_io::watched::Watched;

/// A locked store, and the state after its last entry.
#[derive(Debug)]
pub(crate) struct StoppedStore {
    /// It includes the entries that are not known to be committed, because the other members may have applied them.
    pub(crate) state: ClusterState,
    path: PathBuf,
    journal: Journal,
    log: MemoryLog,
    machine: StateMachine,
    _lock: DirectoryLock,
}

impl StoppedStore {
    /// Reads the store, and changes nothing.
    pub(crate) fn open(dir: &Path) -> Result<Self, StoreError> {
        Self::open_with(dir, Copies::Refused)
    }

    /// Reads a store that is refused as a copy. `None` if it is not.
    pub(crate) fn open_copy(dir: &Path) -> Result<Option<Self>, StoreError> {
        match Self::open(dir) {
            Err(StoreError::Copied { .. }) => Self::open_with(dir, Copies::Accepted).map(Some),
            opened => opened.map(|_| None),
        }
    }

    /// Marks the store as unverified, and then binds it to this machine and directory.
    pub(crate) fn accept(mut self) -> Result<(), StoreError> {
        let marked = replace(&self.path.with_file_name(UNVERIFIED_FILE), &[]);
        marked.and_then(|()| self.journal.repair(&mut self.log)).map_err(StoreError::at(&self.path, "write"))
    }

    fn open_with(dir: &Path, copies: Copies) -> Result<Self, StoreError> {
        let lock = lock_directory(dir)?;
        let path = dir.join("log");
        let (journal, log) = read_log_with(dir, copies)?;
        let machine = StateMachine::open(dir, log.header.number, log.purged)?;
        let mut state = ClusterState::clone(&machine.state().current());
        let next = machine.index().current().map_or(0, |applied| applied + 1);
        for (_, entry) in log.entries.range(next..) {
            let (leader, EntryPayload::Normal(change)) = (entry.log_id.leader_id, &entry.payload) else { continue };
            if let Err(error) = change.apply_to(&mut state, LeaderId { term: leader.term, member: leader.node_id }) {
                return Err(StoreError::Damaged { path: path.display().to_string(), what: error.to_string() });
            }
        }
        Ok(Self { state, path, journal, log, machine, _lock: lock })
    }

    /// This member's record. `None` if it has left, or its log does not reach its own admission.
    pub(crate) fn member(&self) -> Option<&Member> {
        self.state.members.get(&self.log.header.node).filter(|member| member.number == self.log.header.number)
    }

    /// Makes this member the only voter of `epoch`, and commits its whole log with `entries`, in one record.
    pub(crate) fn commit_alone(mut self, epoch: MembershipEpoch, entries: Vec<Entry>) -> Result<(), StoreError> {
        let mut changes = new_epoch_changes(&self.log, &self.machine, epoch, entries);
        if let Some(LogChange::Append(last)) = changes.last() {
            // The next start then has the new member list before it accepts a connection.
            changes.push(LogChange::Committed(Some(last.log_id)));
        }
        let written = self.journal.activate(self.log.header.epoch).and_then(|()| self.journal.append(&changes));
        written.map_err(StoreError::at(&self.path, "write"))
    }
}

//! The keys that log entries have changed, so that a reader need not search the whole state.
//!
//! Each state carries the keys of its latest entries, and each reader has a [`ChangeCursor`]. So a reader may skip states, and
//! always gets the keys together with the state that they describe. The keys are neither stored nor sent: a state from a
//! Raft snapshot, or one that is too far ahead of the cursor, gives [`ChangedKey::Everything`].
//!
//! The timeline and the records of requests have no keys. Their readers look them up by number.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;

use super::history::Report;
use super::{ClusterState, Entry};

/// The keys in one chunk. The copies of a state share the full chunks.
const CHUNK_KEYS: usize = 32;

/// A reader that lags by a thousand keys gains nothing over a pass through a thousand volumes.
const CHUNKS_MAX: usize = 32;

/// A part of the cluster state that may have changed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChangedKey {
    /// Any part.
    Everything,
    /// A member's record, or any part of its status.
    Node(String),
    /// The current revision of the configuration.
    Configuration,
    /// The record of a pool.
    Pool(String),
    /// The record of a volume, or the tombstone of one of its disks.
    Volume(String),
    /// The grant record or the copy record of a replicated resource.
    Grant(String),
    /// The history or the failures of a cluster resource, on any node.
    Resource(String),
    /// The transient attribute of this name, on any node.
    Attribute(String),
}

impl ChangedKey {
    /// The key of an entry that changes the members, the status or a grant record. Transactions and revisions record their own keys.
    pub(super) fn of(entry: &Entry) -> Option<Self> {
        Some(match entry {
            Entry::Transaction { .. } | Entry::Configure { .. } | Entry::Fencing(_) | Entry::TimeoutsSettled { .. } => {
                return None;
            }
            Entry::Grant { resource, .. } | Entry::Copies { resource, .. } => Self::Grant(resource.clone()),
            Entry::Found { .. } | Entry::Arm { .. } | Entry::Rewrite { .. } => Self::Everything,
            Entry::Admit { node, .. }
            | Entry::Leave { node }
            | Entry::Dismiss { node }
            | Entry::Votes { node, .. }
            | Entry::Start { node, .. } => Self::Node(node.clone()),
            Entry::Report(report) => match report {
                Report::Joined { node, .. }
                | Report::Lost { node, .. }
                | Report::Left { node, .. }
                | Report::Fenced { node, .. } => Self::Node(node.clone()),
                Report::Operation { service, .. }
                | Report::Cancelled { service, .. }
                | Report::Forgiven { service, .. }
                | Report::Cleanup { service: Some(service), .. } => Self::Resource(service.clone()),
                Report::Cleanup { service: None, .. } => Self::Everything,
                Report::Attribute { name, .. } => Self::Attribute(name.clone()),
            },
        })
    }
}

/// The latest changed keys of a state. They are no part of its value, so all journals are equal.
#[derive(Clone, Default)]
pub struct ChangeJournal {
    /// Shared by all states that descend from one empty or deserialized state. Only their positions can be compared.
    origin: Arc<()>,
    /// The number of keys that were ever recorded.
    position: usize,
    chunks: VecDeque<Arc<Vec<ChangedKey>>>,
}

impl ChangeJournal {
    pub(crate) fn record(&mut self, key: ChangedKey) {
        self.position += 1;
        match self.chunks.back_mut().filter(|chunk| chunk.len() < CHUNK_KEYS) {
            Some(chunk) => Arc::make_mut(chunk).push(key),
            None => self.chunks.push_back(Arc::new(vec![key])),
        }
        if self.chunks.len() > CHUNKS_MAX {
            self.chunks.pop_front();
        }
    }

    /// The keys after `position`. `None` if some of them were dropped.
    fn after(&self, position: usize) -> Option<BTreeSet<&ChangedKey>> {
        let mut newest_first = self.chunks.iter().flat_map(|chunk| chunk.iter()).rev();
        (0..self.position.checked_sub(position)?).map(|_| newest_first.next()).collect()
    }
}

impl PartialEq for ChangeJournal {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for ChangeJournal {}

impl fmt::Debug for ChangeJournal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChangeJournal").finish_non_exhaustive()
    }
}

/// The position of one reader in the successive states of one member.
#[derive(Clone, Debug, Default)]
pub struct ChangeCursor(Option<(Arc<()>, usize)>);

impl ChangeCursor {
    /// Returns the keys that have changed between the state of the previous call and `state`.
    pub fn advance<'a>(&mut self, state: &'a ClusterState) -> BTreeSet<&'a ChangedKey> {
        let journal = &state.changes;
        let previous = self.0.replace((Arc::clone(&journal.origin), journal.position));
        previous
            .filter(|(origin, _)| Arc::ptr_eq(origin, &journal.origin))
            .and_then(|(_, position)| journal.after(position))
            .unwrap_or_else(|| BTreeSet::from([&ChangedKey::Everything]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::Sample;

    fn keys(cursor: &mut ChangeCursor, state: &ClusterState) -> Vec<ChangedKey> {
        cursor.advance(state).into_iter().cloned().collect()
    }

    #[test]
    fn reader_gets_each_key_once_and_none_for_a_refused_entry() {
        let mut sample = Sample::with_copies("a b c", 2, "a b");
        let mut cursor = ChangeCursor::default();
        assert_eq!(keys(&mut cursor, &sample.state), [ChangedKey::Everything]);
        sample.grant_to("c").unwrap_err();
        assert_eq!(keys(&mut cursor, &sample.state), []);
        sample.grant_to("a").unwrap();
        sample.result("data", "a", "promote", 0);
        sample.result("data", "b", "stop", 0);
        let expected = [ChangedKey::Grant("data".into()), ChangedKey::Resource("data".into())];
        assert_eq!(keys(&mut cursor, &sample.state.clone()), expected);
        assert_eq!(keys(&mut cursor, &sample.state), []);
    }

    #[test]
    fn snapshot_older_state_and_long_gap_change_everything() {
        let mut sample = Sample::new("");
        let mut cursor = ChangeCursor::default();
        let stored = serde_json::to_string(&sample.state).unwrap();
        for _ in 0..2 {
            sample.state = serde_json::from_str(&stored).unwrap();
            assert_eq!(keys(&mut cursor, &sample.state), [ChangedKey::Everything]);
        }
        let older = sample.state.clone();
        let mut after = |count| {
            (0..count).for_each(|_| drop(sample.result("data", "b", "start", 0)));
            keys(&mut cursor, &sample.state)
        };
        assert_eq!(after(CHUNK_KEYS * CHUNKS_MAX + 1), [ChangedKey::Everything]);
        assert_eq!(after(CHUNK_KEYS * (CHUNKS_MAX - 1)), [ChangedKey::Resource("data".into())]);
        assert_eq!(keys(&mut cursor, &older), [ChangedKey::Everything]);
    }
}

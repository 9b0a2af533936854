//! Builds the next state to publish from an earlier one, so that an entry does not cost a copy of the whole state.
//!
//! Readers share the published state, so it cannot change in place, and its fields are plain maps, which copies cannot
//! share. But readers soon release a state, and entries are deterministic: a released state that repeats the entries which it
//! has missed is a private copy of the published one.

use std::collections::VecDeque;
use std::sync::Arc;

use super::catalog::transaction::Transaction;
use super::{ClusterState, Entry, LeaderId, Refusal, Revision};

/// The earlier states that are kept. The controller, the scheduler and a step each hold one at times.
const SPARES_MAX: usize = 4;

/// The missed entries from which a spare is used before newer ones, so that it does not fall further behind.
const PREFERRED_LAG: usize = 32;

/// The missed entries from which a spare is left to its reader.
const LAG_MAX: usize = 128;

/// How many missed entries a revision counts as. It has the whole configuration, and stays in memory until every spare has repeated it.
const REVISION_LAG: usize = LAG_MAX / 4;

/// An applied entry, in the form that is cheapest to repeat.
#[derive(Debug)]
enum Applied {
    /// An accepted transaction, with the revision that it has built. Either may be absent.
    Change(Option<Arc<Transaction>>, Option<Arc<Revision>>),
    Other(LeaderId, Box<Entry>),
}

impl Applied {
    const fn lag(&self) -> usize {
        if matches!(self, Self::Change(_, Some(_))) { REVISION_LAG } else { 1 }
    }

    fn repeat(&self, state: &mut ClusterState) {
        match self {
            Self::Change(transaction, revision) => {
                revision.iter().for_each(|revision| state.add_revision(Arc::clone(revision)));
                transaction.iter().for_each(|transaction| transaction.apply(state));
            }
            // The published state has refused the same entries.
            Self::Other(by, entry) => drop(state.apply(*by, entry)),
        }
    }
}

/// The earlier states of one member, and the entries that they have missed.
///
/// Each state from [`begin`](Self::begin) must become the next published one. After a failure or a Raft snapshot, use a new writer.
#[derive(Debug, Default)]
pub struct StateWriter {
    /// Oldest first.
    spares: Vec<Spare>,
    applied: VecDeque<Applied>,
}

/// An earlier state.
#[derive(Debug)]
struct Spare {
    state: Arc<ClusterState>,
    /// The number of entries that it has missed.
    missed: usize,
    /// The sum of their [`Applied::lag`].
    lag: usize,
}

impl StateWriter {
    /// Returns a state that equals `published`. Only [`apply`](Self::apply) may change it, except to drop old revisions.
    pub fn begin(&mut self, published: Arc<ClusterState>) -> ClusterState {
        let state = self.reuse_spare(&published).unwrap_or_else(|| ClusterState::clone(&published));
        self.spares.retain(|spare| spare.lag < LAG_MAX);
        if self.spares.len() == SPARES_MAX {
            self.spares.remove(0);
        }
        self.spares.push(Spare { state: published, missed: 0, lag: 0 });
        self.applied.drain(..self.applied.len() - self.spares[0].missed);
        state
    }

    /// Like [`ClusterState::apply`].
    ///
    /// # Errors
    /// The state refuses the entry.
    pub fn apply(&mut self, state: &mut ClusterState, by: LeaderId, entry: &Entry) -> Result<(), Refusal> {
        let result = state.apply(by, entry);
        let applied = match entry {
            Entry::Transaction { .. } | Entry::Configure { .. } if result.is_err() => return result,
            Entry::Transaction { transaction, revision, .. } => {
                let built = state.revisions.last().filter(|_| revision.is_some());
                Applied::Change(Some(Arc::clone(transaction)), built.cloned())
            }
            Entry::Configure { .. } => Applied::Change(None, state.revisions.last().cloned()),
            _ => Applied::Other(by, Box::new(entry.clone())),
        };
        for spare in &mut self.spares {
            spare.missed += 1;
            spare.lag += applied.lag();
        }
        self.applied.push_back(applied);
        result
    }

    fn reuse_spare(&mut self, published: &ClusterState) -> Option<ClusterState> {
        let is_free = |spare: &Spare| Arc::strong_count(&spare.state) == 1;
        let lagging = self.spares.iter().position(|spare| is_free(spare) && spare.lag >= PREFERRED_LAG);
        let spare = self.spares.remove(lagging.or_else(|| self.spares.iter().rposition(is_free))?);
        let mut state = Arc::into_inner(spare.state)?;
        self.applied.range(self.applied.len() - spare.missed..).for_each(|applied| applied.repeat(&mut state));
        state.revisions.clone_from(&published.revisions);
        Some(state)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Weak;

    use super::*;
    use crate::configuration::Configuration;
    use crate::status::Timestamp;

    fn configure(from: u64) -> Entry {
        let configuration = Configuration::default();
        let revision = Revision { number: 0, at: Timestamp(0), by: "a".into(), sentence: "b".into(), configuration };
        Entry::Configure { from, revision }
    }

    #[test]
    fn revisions_that_have_left_the_history_are_freed_although_readers_hold_states() {
        for hold_every in [1, 3, 50] {
            let mut writer = StateWriter::default();
            let mut published = Arc::new(ClusterState::default());
            let mut held = None;
            let mut revisions: Vec<Weak<Revision>> = Vec::new();
            for number in 0..200 {
                if number % hold_every == 0 {
                    held.replace(Arc::clone(&published));
                }
                let mut state = writer.begin(published);
                writer.apply(&mut state, LeaderId::default(), &configure(number)).unwrap();
                state.revisions.drain(..state.revisions.len() - 1);
                revisions.push(Arc::downgrade(&state.revisions[0]));
                published = Arc::new(state);
                // The reader has one, the oldest spare has one, and the others are those that this spare has missed.
                let alive = revisions.iter().filter(|it| it.strong_count() > 0).count();
                assert!(alive <= 6, "{alive} revisions after {number} changes, with a new reader every {hold_every}");
            }
        }
    }
}

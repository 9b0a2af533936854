//! Reuses the previous cluster state, so that applying an entry does not copy the whole state.
//!
//! Readers share the published state, so it cannot change in place. But they have usually released the one before it, and entries
//! are deterministic: applying the last batch to that one gives a private copy of the published state.

use std::sync::Arc;

use shimai_cluster::state::{ClusterState, Entry, LeaderId};

/// The state before the last batch of entries, and that batch.
#[derive(Debug)]
pub(super) struct SpareState {
    state: Arc<ClusterState>,
    missed: Vec<(LeaderId, Entry)>,
}

impl SpareState {
    pub(super) const fn new(state: Arc<ClusterState>, missed: Vec<(LeaderId, Entry)>) -> Self {
        Self { state, missed }
    }

    /// Returns a state that equals `published` and has no other owner. `None` while a reader still uses the spare.
    pub(super) fn catch_up(mut self, published: &ClusterState) -> Option<Arc<ClusterState>> {
        let state = Arc::get_mut(&mut self.state)?;
        for (by, entry) in &self.missed {
            // The published state has refused the same entries.
            let _ = state.apply(*by, entry);
        }
        // Revisions are shared, and are also dropped outside the log.
        state.revisions.clone_from(&published.revisions);
        Some(self.state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shimai_cluster::history::Report;

    #[test]
    fn spare_equals_the_published_state_and_is_not_taken_from_a_reader() {
        let joined = Entry::Report(Report::Joined { node: "a".into(), daemon: None, at: None });
        let batch = [joined, Entry::Leave { node: "b".into() }].map(|entry| (LeaderId::default(), entry));
        let (before, mut published) = (Arc::new(ClusterState::default()), ClusterState::default());
        assert_eq!(batch.each_ref().map(|(by, entry)| published.apply(*by, entry).is_ok()), [true, false]);
        assert_eq!(SpareState::new(Arc::clone(&before), batch.to_vec()).catch_up(&published), None);
        assert_eq!(SpareState::new(before, batch.to_vec()).catch_up(&published).as_deref(), Some(&published));
    }
}

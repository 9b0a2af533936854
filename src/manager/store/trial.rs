//! Lets the leader apply each entry to a private state before it enters the log, where its panic would stop every member.
//!
//! The private state is ahead of the published one by the pending entries. It is copied again only if the log takes another course.

use std::collections::VecDeque;

use crate::panics::{Panicked, contain};
use shimai_cluster::state::stored::StoredEntry;
use shimai_cluster::state::{ClusterState, LeaderId};

#[derive(Debug, Default)]
pub(super) struct Trial {
    leader: LeaderId,
    state: Option<ClusterState>,
    /// The entries that have passed, and are not applied yet.
    pending: VecDeque<StoredEntry>,
}

impl Trial {
    /// Applies an entry that `leader` is about to append. A refusal is no failure.
    pub(super) fn run(
        &mut self,
        published: &ClusterState,
        leader: LeaderId,
        entry: &StoredEntry,
    ) -> Result<(), Panicked> {
        if self.leader != leader {
            *self = Self { leader, ..Self::default() };
        }
        let mut state = self.state.take().or_else(|| self.rebuild(published)).unwrap_or_else(|| published.clone());
        contain(|| drop(entry.apply_to(&mut state, leader)))?;
        state.revisions.drain(..state.revisions.len().saturating_sub(1));
        self.state = Some(state);
        self.pending.push_back(entry.clone());
        Ok(())
    }

    /// Follows an entry that the published state applies.
    pub(super) fn on_applied(&mut self, by: LeaderId, entry: &StoredEntry) {
        let index = self.pending.iter().position(|pending| by == self.leader && pending == entry);
        self.pending.drain(..index.map_or(0, |index| index + 1));
        self.state.take_if(|_| index != Some(0));
    }

    /// `None` if a pending entry panics now, which is no reason to refuse another one.
    fn rebuild(&self, published: &ClusterState) -> Option<ClusterState> {
        let mut state = published.clone();
        contain(|| self.pending.iter().for_each(|entry| drop(entry.apply_to(&mut state, self.leader)))).ok()?;
        Some(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shimai_cluster::state::{Entry, MembershipEpoch};

    #[test]
    fn entry_that_panics_only_after_a_pending_one_fails_until_that_one_is_lost() {
        let mut trial = Trial::default();
        let published = ClusterState::default();
        let by = LeaderId::default();
        let membership_epoch = MembershipEpoch { number: u64::MAX, random: 1 };
        let overflow = StoredEntry::from(Entry::Rewrite { membership_epoch, dead: None });
        let harmless = StoredEntry::from(Entry::Leave { node: "a".into() });
        trial.run(&published, by, &Entry::Found { name: "c".into(), membership_epoch }.into()).unwrap();
        for _ in 0..2 {
            assert_eq!(trial.run(&published, by, &overflow), Err(Panicked("attempt to add with overflow".into())));
        }
        trial.run(&published, by, &harmless).unwrap();
        trial.on_applied(by, &harmless);
        trial.run(&published, by, &overflow).unwrap();
        trial.on_applied(by, &overflow);
        assert!(trial.state.is_some() && trial.pending.is_empty(), "an entry in its order costs no copy");
    }
}

//! Members with several votes, in a raft that gives every voter one.
//!
//! Each vote is a voter for raft, a *ballot*. The first has the member's number; the others have no log and no process of their own:
//! whatever is asked of them the member answers, from its one store, and they never stand for election. Two majorities of ballots share a
//! ballot, so they share a member that remembers, and that is all that raft's proof asks for.
//!
//! Not here: how many a member should have (`ClusterState::votes_of`), carrying their messages (`network`).

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

/// Bits of a ballot that are its member's number; above them stands which of its votes it is.
const MEMBER_BITS: u32 = 48;

/// The ballots of a member with so many votes, its own number first.
pub(super) fn of(member: u64, votes: usize) -> impl Iterator<Item = u64> {
    (0..votes as u64).map(move |vote| vote << MEMBER_BITS | member)
}

/// Whose ballot it is.
pub(super) const fn member(ballot: u64) -> u64 {
    ballot & ((1 << MEMBER_BITS) - 1)
}

/// How many of these each member has.
pub(super) fn count(ballots: impl IntoIterator<Item = u64>) -> BTreeMap<u64, usize> {
    let mut votes = BTreeMap::new();
    ballots.into_iter().for_each(|ballot| *votes.entry(member(ballot)).or_default() += 1);
    votes
}

/// The member that has the other half of all votes, if `own` has one half. Then nothing was ever agreed on without `own`. In the midst of
/// a change there are two sets of voters, and the other one may be at its end already: it must not have more in either.
pub(super) fn other_half(sets: &[BTreeSet<u64>], own: u64) -> Option<u64> {
    let mut others: BTreeSet<u64> =
        sets.iter().flatten().map(|ballot| member(*ballot)).filter(|it| *it != own).collect();
    let share = |set: &BTreeSet<u64>| (2 * set.iter().filter(|ballot| member(**ballot) == own).count()).cmp(&set.len());
    others.pop_first().filter(|_| others.is_empty() && sets.iter().map(share).min() == Some(Ordering::Equal))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sets of voters, each as the votes of members 1, 2 and so on. We are 1.
    fn check(sets: &[&[usize]], expected: Option<u64>) {
        let set = |votes: &&[usize]| (1..).zip(*votes).flat_map(|(member, votes)| of(member, *votes)).collect();
        assert_eq!(other_half(&sets.iter().map(set).collect::<Vec<_>>(), 1), expected, "{sets:?}");
    }

    #[test]
    fn two_are_halves_only_if_neither_can_decide_without_the_other() {
        check(&[&[1, 1]], Some(2));
        check(&[&[2, 0, 2]], Some(3));
        check(&[&[1, 2]], None);
        check(&[&[1, 1, 1]], None);
        check(&[&[0, 1, 1]], None); // we only learn
        check(&[&[1]], None);
        check(&[&[1, 1], &[0, 1]], None); // we are giving our vote back
        check(&[&[1], &[1, 1]], Some(2)); // it is getting its own
        check(&[&[2, 1]], None);
    }
}

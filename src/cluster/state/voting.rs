//! Chooses the members that vote. The others receive the log, and hold leases and copies like any member.
//!
//! A number that the operator has set for a member always applies. Each other member gets one vote, unless the number of voters is
//! limited, or the asynchronous sites would have half of the votes.
//!
//! Not here: changing Raft's voter set (`manager::consensus`).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::catalog::is_asynchronous;
use super::catalog::members::current_record;
use crate::state::{ClusterState, MemberKind, VOTES_MAX};
use shimai_model::mutants::Mutant;

/// The node attribute that names a node's failure zone. Voters and copies are spread over the zones.
pub(crate) const ZONE_ATTRIBUTE: &str = "zone";

/// Asynchronous sites keep enough votes for this many voters, because fewer survive no failure.
const VOTERS_MIN: usize = 3;

/// The number of votes of each member, by name.
pub type Votes = BTreeMap<String, usize>;

/// An operator's change of the rules by which members get their votes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VotingChange {
    /// Sets the votes of a member.
    Votes {
        /// The member's name.
        node: String,
        /// The number of votes. `None` leaves it to the cluster.
        votes: Option<usize>,
    },
    /// Limits the number of voters. `None` removes the limit.
    Limit(Option<usize>),
}

impl VotingChange {
    /// Applies the change. One for a member that has left has no effect.
    pub fn apply(&self, state: &mut ClusterState) {
        match self {
            Self::Votes { node, votes: Some(votes) } if state.members.contains_key(node) => {
                state.votes.insert(node.clone(), VOTES_MAX.min(*votes));
            }
            Self::Votes { node, .. } => _ = state.votes.remove(node),
            Self::Limit(limit) => state.catalog_mut().voters_max = *limit,
        }
    }
}

/// The votes that each member should have, except those that are leaving. `current` has the votes in force, and `available` the
/// members that can be relied on.
#[must_use]
pub fn choose(state: &ClusterState, current: &Votes, available: &BTreeSet<String>) -> Votes {
    let (serving, remote) = hosts_by_site(state);
    let mut ranked: Vec<&String> = state.members.keys().filter(|name| !state.leaving.contains(*name)).collect();
    let is_temporary = |name: &str| current_record(state, name).is_temporary();
    // `neighbours` is the number of voters that the member's zone has already.
    let rank = |name: &String, neighbours: usize| {
        let member = &state.members[name];
        let is_absent = !available.contains(name) && !Mutant::LostVoterKeepsVote.active();
        let is_new = current.get(name).is_none_or(|votes| *votes == 0);
        let purpose = (
            remote.contains(name),
            member.kind != MemberKind::Arbiter,
            is_temporary(name),
            neighbours,
            !serving.contains(name),
        );
        (is_absent, is_absent && is_new, purpose, is_new, member.number)
    };
    ranked.sort_by_cached_key(|name| rank(name, 0));
    let mut votes: Votes =
        ranked.iter().map(|name| ((*name).clone(), state.votes.get(*name).copied().unwrap_or(0))).collect();
    let mut automatic: Vec<&String> = ranked.iter().copied().filter(|name| !state.votes.contains_key(*name)).collect();
    if let Some(limit) = state.catalog.voters_max {
        // Four voters survive no more failures than three, and leave no learner to replace a lost one.
        let possible = voter_count(&votes) + automatic.iter().filter(|name| !is_temporary(name)).count();
        let limit = if possible < limit { VOTERS_MIN } else { limit };
        automatic = spread_over_zones(state, &votes, automatic, limit, rank);
    }
    votes.extend(automatic.iter().map(|name| ((*name).clone(), 1)));

    let surplus = blocking_votes(&votes, |name| remote.contains(name));
    let removable: Vec<&String> =
        automatic.into_iter().rev().filter(|name| remote.contains(*name)).take(surplus).collect();
    if removable.len() == surplus && voter_count(&votes) >= VOTERS_MIN + surplus {
        votes.extend(removable.into_iter().map(|name| (name.clone(), 0)));
    }
    // The last voter can leave only after another member has a vote.
    if voter_count(&votes) == 0 {
        votes.extend(ranked.first().map(|name| ((*name).clone(), 1)));
    }
    votes
}

/// Picks the best of the `candidates`, one at a time, until they and the members with `fixed` votes are `limit` voters. All members
/// without a zone count as one zone.
fn spread_over_zones<'a, Rank: Ord>(
    state: &ClusterState,
    fixed: &Votes,
    mut candidates: Vec<&'a String>,
    limit: usize,
    rank: impl Fn(&String, usize) -> Rank,
) -> Vec<&'a String> {
    let nodes = state.configuration().into_iter().flat_map(|configuration| &configuration.nodes);
    let zones: BTreeMap<&str, &String> =
        nodes.filter_map(|node| Some((node.name.as_str(), node.attributes.get(ZONE_ATTRIBUTE)?))).collect();
    let zone = |name: &str| zones.get(name).filter(|_| !Mutant::VotersIgnoreZones.active());
    let mut taken: Vec<_> = fixed.iter().filter(|(_, votes)| **votes > 0).map(|(name, _)| zone(name)).collect();
    let mut chosen = Vec::new();
    while taken.len() < limit {
        let neighbours = |own| taken.iter().filter(|other| **other == own).count();
        let Some(best) = candidates.iter().copied().min_by_key(|name| rank(name, neighbours(zone(name)))) else {
            break;
        };
        candidates.retain(|name| *name != best);
        taken.push(zone(best));
        chosen.push(best);
    }
    chosen
}

/// The volumes that stop if their asynchronous sites are lost, because the other members have no majority of `votes`.
#[must_use]
pub fn volumes_that_need_remote_votes<'a>(state: &'a ClusterState, votes: &Votes) -> Vec<&'a str> {
    let volumes = state.grants.records().map(|(volume, _)| volume);
    volumes.filter(|volume| blocking_votes(votes, |node| is_asynchronous(state, volume, node)) > 0).collect()
}

/// Whether the members that `is_present` selects have a majority of `votes`.
pub fn has_majority(votes: &Votes, is_present: impl Fn(&String) -> bool) -> bool {
    blocking_votes(votes, |name| !is_present(name)) == 0
}

/// How many votes a group of members must give up so that the others have a majority.
fn blocking_votes(votes: &Votes, is_in_group: impl Fn(&String) -> bool) -> usize {
    let of_group: usize = votes.iter().filter(|(name, _)| is_in_group(name)).map(|(_, votes)| votes).sum();
    (2 * of_group + 1).saturating_sub(votes.values().sum())
}

fn voter_count(votes: &Votes) -> usize {
    votes.values().filter(|votes| **votes > 0).count()
}

/// The nodes in the serving site of any volume, and those that are only in asynchronous sites.
fn hosts_by_site(state: &ClusterState) -> (BTreeSet<&String>, BTreeSet<&String>) {
    let mut serving = BTreeSet::new();
    let mut remote = BTreeSet::new();
    for (volume, record) in state.grants.records() {
        let Some(copies) = state.grants.copies(volume) else {
            let created = state.catalog.volumes.get(volume).into_iter().flat_map(|it| it.copies.keys());
            serving.extend(created.chain(record.counted.keys()));
            continue;
        };
        for (node, host) in &copies.set.hosts {
            let group = if host.site == copies.set.site { &mut serving } else { &mut remote };
            group.insert(node);
        }
    }
    remote.retain(|node| !serving.contains(node));
    (serving, remote)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{Edit, MemberState, set_member_state};
    use crate::sample::Sample;
    use crate::state::catalog::MINIMUM_LEVEL;
    use crate::state::{LeaderId, Member};
    use crate::status::Timestamp;

    /// Members have names of one letter. The result has each name once for each of its votes.
    fn chosen(state: &ClusterState, current: &str, absent: &str) -> String {
        let current = current.chars().map(|name| (name.to_string(), 1)).collect();
        let available = state.members.keys().filter(|name| !absent.contains(name.as_str())).cloned().collect();
        choose(state, &current, &available).iter().map(|(name, votes)| name.repeat(*votes)).collect()
    }

    fn commit(state: &mut ClusterState, change: VotingChange) {
        let mut edit = Edit::new(state, Timestamp(0), 1);
        edit.change_voting(change);
        let entry = edit.into_entry(1, "a").unwrap();
        state.apply(LeaderId::default(), &entry).unwrap();
        assert_eq!(state.required_level(), MINIMUM_LEVEL);
    }

    fn set(state: &mut ClusterState, node: &str, votes: Option<usize>) {
        commit(state, VotingChange::Votes { node: node.into(), votes });
    }

    #[test]
    fn asynchronous_sites_keep_a_minority_of_the_votes_if_three_voters_remain() {
        for (hosts, voters, is_at_risk) in [
            ("a b | c", "abc", false),
            ("a b | c d", "abc", false),
            ("a b | c d | e", "abc", false),
            ("a b c | d e", "abcde", false),
            ("a | b c", "abc", true),
        ] {
            let state = Sample::with_copies(hosts, 1, "a").state;
            assert_eq!(chosen(&state, "abcde", ""), voters, "{hosts}");
            let votes = voters.chars().map(|name| (name.to_string(), 1)).collect();
            assert_eq!(volumes_that_need_remote_votes(&state, &votes) == ["data"], is_at_risk, "{hosts}");
        }
        let state = Sample::with_copies("a b | c d", 1, "a").state;
        assert_eq!(["c", "cd", "b"].map(|absent| chosen(&state, "abc", absent)), ["abd", "abc", "abc"]);
    }

    #[test]
    fn limit_prefers_available_members_then_arbiters_then_hosts_then_current_voters() {
        let mut state = Sample::with_copies("a b", 1, "a").state;
        for (number, name) in (3..).zip(["c", "d", "e"]) {
            let member = Member { number, ..state.members["a"].clone() };
            state.members.insert(name.into(), member);
        }
        assert_eq!(chosen(&state, "", "e"), "abcde");
        commit(&mut state, VotingChange::Limit(Some(3)));
        assert_eq!(chosen(&state, "cde", ""), "abc");
        assert_eq!(["", "d", "a", "cde"].map(|absent| chosen(&state, "abd", absent)), ["abd", "abc", "bcd", "abd"]);
        state.members.get_mut("e").unwrap().kind = MemberKind::Arbiter;
        assert_eq!(chosen(&state, "abd", ""), "abe");
    }

    #[test]
    fn limited_voters_are_spread_over_the_zones_and_replaced_within_their_zone() {
        let mut state = Sample::with_copies("a b", 1, "a").state;
        commit(&mut state, VotingChange::Limit(Some(5)));
        for ((number, name), voters) in (3..).zip('c'..='g').zip(["abc", "abc", "abcde", "abcde", "abcde"]) {
            state.members.insert(name.into(), Member { number, ..state.members["a"].clone() });
            assert_eq!(chosen(&state, "", ""), voters);
        }
        let mut edit = Edit::new(&state, Timestamp(0), 1);
        for (node, zone) in ('a'..).zip("xxxyyzz".chars()) {
            edit.configure(&format!("node attribute {node} zone={zone}"), "").unwrap();
        }
        let entry = edit.into_entry(2, "a").unwrap();
        state.apply(LeaderId::default(), &entry).unwrap();
        assert_eq!(
            ["abcde", "abcdef", "abdfg"].map(|current| chosen(&state, current, "")),
            ["abdef", "abdef", "abdfg"]
        );
        commit(&mut state, VotingChange::Limit(Some(3)));
        assert_eq!(["", "f", "fg"].map(|absent| chosen(&state, "adf", absent)), ["adf", "adg", "abd"]);
        set(&mut state, "c", Some(1));
        assert_eq!(chosen(&state, "adf", ""), "cdf");
    }

    #[test]
    fn attach_only_and_leaving_members_vote_only_to_keep_three_voters() {
        let mut state = Sample::with_copies("a b c d e", 1, "a").state;
        commit(&mut state, VotingChange::Limit(Some(5)));
        for (id, node, wanted) in [(2, "a", MemberState::AttachOnly), (3, "b", MemberState::Leaving)] {
            let mut edit = Edit::new(&state, Timestamp(0), 1);
            set_member_state(&mut edit, node, wanted).unwrap();
            let entry = edit.into_entry(id, "a").unwrap();
            state.apply(LeaderId::default(), &entry).unwrap();
        }
        assert_eq!(["", "c"].map(|absent| chosen(&state, "abcde", absent)), ["cde", "ade"]);
    }

    #[test]
    fn explicit_votes_apply_until_the_last_voter_leaves() {
        let mut state = Sample::with_copies("a b | c d", 1, "a").state;
        set(&mut state, "d", Some(1));
        assert_eq!(chosen(&state, "abc", ""), "abd");
        set(&mut state, "d", None);
        assert_eq!(chosen(&state, "abc", ""), "abc");
        for node in ["b", "c", "d"] {
            set(&mut state, node, Some(0));
        }
        assert_eq!(chosen(&state, "abc", ""), "a");
        state.leaving.insert("a".into());
        assert_eq!(chosen(&state, "a", ""), "b");
    }

    #[test]
    fn stored_changes_keep_their_format() {
        let changes = [VotingChange::Votes { node: "a".into(), votes: Some(0) }, VotingChange::Limit(Some(3))];
        assert_eq!(serde_json::to_string(&changes).unwrap(), r#"[{"votes":{"node":"a","votes":0}},{"limit":3}]"#);
    }
}

//! Reconciles Raft's voter set with the member list.
//!
//! The leader repeatedly finds the first difference between the two, and removes it. A change in progress therefore
//! needs no extra state, and the next leader resumes an interrupted one. A new member starts as a learner and gets its
//! vote once it has the log, so no commit waits for it.
//!
//! With only two voters, each needs the other. So a member that shuts down gracefully gives up its vote while it is
//! away.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::{ChangeMembers, EmptyNode, RaftMetrics};
use tokio::time::{sleep, timeout};

use super::{Inner, Leadership, ballots};
use shimai_cluster::state::{ClusterState, Entry};

/// The timeout for one voter change, after which the state is examined again.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// A learner that lags by at most this many entries counts as caught up.
const LAG_MAX: u64 = 16;

/// The next step towards the wanted voter set.
#[derive(Debug, PartialEq, Eq)]
enum VoterStep {
    Change(ChangeMembers<u64, EmptyNode>),
    Dismiss(String),
}

impl Inner {
    /// Keeps the voter set in line with the member list, whenever this member is the leader.
    pub(super) async fn reconcile_voters(self: Arc<Self>) {
        let metrics = self.raft.metrics();
        let (mut leadership, mut states) = (self.channels.leadership.subscribe(), self.state.clone());
        loop {
            sleep(self.settings.timing.election.1).await;
            let _ = leadership.wait_for(Leadership::is_ours).await;
            let step = next_step(&states.borrow_and_update(), &metrics.borrow());
            let has_learners = metrics.borrow().membership_config.membership().learner_ids().next().is_some();
            match step {
                None if !has_learners => _ = timeout(CHANGE_TIMEOUT, states.changed()).await,
                None => {}
                Some(VoterStep::Dismiss(node)) => {
                    // If the outcome is unknown, the next iteration shows it.
                    let _ = self.propose_here(Entry::Dismiss { node }).await;
                }
                Some(VoterStep::Change(change)) => {
                    tracing::info!("changing the voters: {change:?}");
                    // A member that only loses its vote stays a learner. A leader that is shutting down thus keeps
                    // leading, and finishes its plan.
                    let stays = self.stays_member(&change);
                    match timeout(CHANGE_TIMEOUT, self.raft.change_membership(change, stays)).await {
                        // A removed leader steps down at its next tick.
                        Ok(Ok(_)) => self.tick(),
                        Ok(Err(error)) => tracing::warn!("cannot change the voters: {error}"),
                        Err(_) => tracing::warn!("the voter change did not complete within {CHANGE_TIMEOUT:?}"),
                    }
                }
            }
        }
    }

    fn stays_member(&self, change: &ChangeMembers<u64, EmptyNode>) -> bool {
        matches!(change, ChangeMembers::RemoveVoters(voters) if voters.is_subset(&wanted_voters(&self.state.borrow())))
    }
}

/// The ballots of all members that are not leaving.
fn wanted_voters(state: &ClusterState) -> BTreeSet<u64> {
    let staying = state.members.iter().filter(|(name, _)| !state.leaving.contains(*name));
    staying.flat_map(|(name, member)| ballots::of(member.number, state.votes_of(name))).collect()
}

fn next_step(state: &ClusterState, metrics: &RaftMetrics<u64, EmptyNode>) -> Option<VoterStep> {
    let membership = metrics.membership_config.membership();
    let wanted_voters = wanted_voters(state);
    let known: BTreeSet<u64> = membership.nodes().map(|(number, _)| *number).collect();
    let voters = membership.get_joint_config().last()?;
    let are_few = ballots::count(voters.iter().copied()).len() <= 2;
    let has_gone = |ballot: &u64| {
        let found = state.members.iter().find(|(_, member)| member.number == ballots::member(*ballot));
        let ended = found.and_then(|(name, _)| state.status.nodes.get(name)?.ended);
        are_few && ended.is_some() && ended == found.and_then(|(_, member)| member.incarnation)
    };
    if membership.get_joint_config().len() > 1 {
        // A change was interrupted in the joint configuration, so finish it.
        return Some(VoterStep::Change(ChangeMembers::ReplaceAllVoters(voters.clone())));
    }
    let surplus: BTreeSet<u64> =
        voters.iter().filter(|number| !wanted_voters.contains(number) || has_gone(number)).copied().collect();
    if !surplus.is_empty() && surplus.len() < voters.len() {
        return Some(VoterStep::Change(ChangeMembers::RemoveVoters(surplus)));
    }
    let non_members: BTreeSet<u64> =
        known.difference(&wanted_voters).filter(|number| !voters.contains(number)).copied().collect();
    if !non_members.is_empty() {
        return Some(VoterStep::Change(ChangeMembers::RemoveNodes(non_members)));
    }
    let newcomers: BTreeMap<u64, EmptyNode> =
        wanted_voters.difference(&known).map(|number| (*number, EmptyNode::default())).collect();
    if !newcomers.is_empty() {
        return Some(VoterStep::Change(ChangeMembers::AddNodes(newcomers)));
    }
    let has_log = |number: &&u64| {
        let matching = metrics.replication.as_ref().and_then(|progress| progress.get(number).copied().flatten());
        matching.is_some_and(|matching| matching.index + LAG_MAX >= metrics.last_log_index.unwrap_or(0))
    };
    // Add one member at a time, so that each is present when the next change needs it.
    if let Some(first) = wanted_voters.difference(voters).filter(|ballot| !has_gone(ballot)).find(has_log) {
        let all =
            wanted_voters.difference(voters).filter(|ballot| ballots::member(**ballot) == ballots::member(*first));
        return Some(VoterStep::Change(ChangeMembers::AddVoterIds(all.copied().collect())));
    }
    let is_out = |name: &&String| state.members.get(*name).is_some_and(|member| !known.contains(&member.number));
    state.leaving.iter().find(is_out).map(|name| VoterStep::Dismiss(name.clone()))
}

#[cfg(test)]
mod tests {
    use openraft::{CommittedLeaderId, LogId, Membership, StoredMembership};

    use super::*;
    use shimai_cluster::state::{Incarnation, Member, MemberKind};
    use shimai_cluster::status::NodeStatus;

    /// Asserts the next step. The members are numbered from 1 and named from `a`. `voters` has two sets during a
    /// change, and `logs` has each learner's progress in a log of 100 entries.
    fn check(members: u64, leaving: &[&str], voters: &[&[u64]], logs: &[(u64, u64)], expected: Option<VoterStep>) {
        let (state, metrics) = fixture(members, leaving, voters, logs);
        assert_eq!(next_step(&state, &metrics), expected);
    }

    fn fixture(
        members: u64,
        leaving: &[&str],
        voters: &[&[u64]],
        logs: &[(u64, u64)],
    ) -> (ClusterState, RaftMetrics<u64, EmptyNode>) {
        let mut state = ClusterState::default();
        for (number, name) in (1..=members).zip('a'..) {
            let (kind, addresses, fingerprint) = (MemberKind::Node, Vec::new(), String::new());
            state.members.insert(name.into(), Member { number, kind, addresses, fingerprint, incarnation: None });
        }
        state.leaving = leaving.iter().map(|name| (*name).to_owned()).collect();
        let configurations = voters.iter().map(|voters| voters.iter().copied().collect()).collect();
        let learners: BTreeSet<u64> = logs.iter().map(|(number, _)| *number).collect();
        let log_id = |index| LogId::new(CommittedLeaderId::new(1, 1), index);
        let mut metrics = RaftMetrics::new_initial(1);
        let membership = Membership::new(configurations, learners);
        metrics.membership_config = Arc::new(StoredMembership::new(None, membership));
        metrics.last_log_index = Some(100);
        metrics.replication = Some(logs.iter().map(|(number, index)| (*number, Some(log_id(*index)))).collect());
        (state, metrics)
    }

    fn set(numbers: &[u64]) -> BTreeSet<u64> {
        numbers.iter().copied().collect()
    }

    #[test]
    fn the_voters_follow_the_list_of_members_step_by_step() {
        let change = |change| Some(VoterStep::Change(change));
        check(2, &[], &[&[1, 2]], &[], None);
        let newcomer = BTreeMap::from([(3, EmptyNode::default())]);
        check(3, &[], &[&[1, 2]], &[], change(ChangeMembers::AddNodes(newcomer)));
        check(3, &[], &[&[1, 2]], &[(3, 20)], None);
        check(3, &[], &[&[1, 2]], &[(3, 90)], change(ChangeMembers::AddVoterIds(set(&[3]))));
        check(3, &["c"], &[&[1, 2, 3]], &[], change(ChangeMembers::RemoveVoters(set(&[3]))));
        check(3, &["c"], &[&[1, 2]], &[(3, 90)], change(ChangeMembers::RemoveNodes(set(&[3]))));
        check(3, &["c"], &[&[1, 2]], &[], Some(VoterStep::Dismiss("c".into())));
    }

    #[test]
    fn a_change_that_was_interrupted_is_finished_first() {
        let finish = Some(VoterStep::Change(ChangeMembers::ReplaceAllVoters(set(&[1, 2, 3]))));
        check(4, &["b"], &[&[1, 2], &[1, 2, 3]], &[], finish);
    }

    #[test]
    fn last_voter_is_never_removed() {
        check(0, &[], &[&[1]], &[], None);
    }

    #[test]
    fn one_of_two_voters_gives_up_its_vote_after_a_graceful_shutdown() {
        let step = |members: u64, voters: &[u64], is_back: bool| {
            let (mut state, metrics) = fixture(members, &[], &[voters], &[(2, 99)]);
            let start = |counter| Some(Incarnation { counter, random: 0 });
            state.members.get_mut("b").unwrap().incarnation = start(if is_back { 2 } else { 1 });
            state.status.nodes.insert("b".into(), NodeStatus { ended: start(1), ..NodeStatus::default() });
            next_step(&state, &metrics)
        };
        assert_eq!(step(2, &[1, 2], false), Some(VoterStep::Change(ChangeMembers::RemoveVoters(set(&[2])))));
        assert_eq!(step(2, &[1], false), None, "the member becomes a learner");
        assert_eq!(step(2, &[1], true), Some(VoterStep::Change(ChangeMembers::AddVoterIds(set(&[2])))));
        assert_eq!(step(3, &[1, 2, 3], false), None, "the others are a majority");
    }
}

//! Reconciles Raft's voter set with the member list, and with the votes that `cluster::state::voting` chooses.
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

use super::{Consensus, Inner, Leadership, ballots};
use shimai_cluster::grants::LeaseTiming;
use shimai_cluster::state::planned_stop::{ends_quorum, has_shut_down, is_stopping};
use shimai_cluster::state::voting::{self, Votes};
use shimai_cluster::state::{ClusterState, Entry, MemberKind};
use shimai_io::clock;
use shimai_io::watched::{WatchReceiver, Watched};

/// The timeout for one voter change, after which the state is examined again.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// A learner that lags by at most this many entries counts as caught up.
const LAG_MAX: u64 = 16;

/// The silence after which a member gets no further vote, and is not relied on in a change.
const ABSENT_AFTER: Duration = Duration::from_millis(1500);

/// The silence after which another member may get a voter's vote.
const REPLACE_AFTER: Duration = Duration::from_secs(3);

/// How long a distant leader stays, so that it completes the failover for which it was elected.
const TRANSFER_AFTER: Duration = Duration::from_secs(5);

/// How long a leader that is about to leave tries to find a successor.
const RESIGN_TIMEOUT: Duration = Duration::from_secs(1);

/// The votes that the members have and should have, as one member sees them.
#[derive(Debug)]
pub(crate) struct VotingView {
    pub(crate) current: Votes,
    pub(crate) wanted: Votes,
    /// The members that reply.
    pub(crate) present: BTreeSet<String>,
    /// Whether `current` is committed, and no change is in progress.
    pub(crate) is_committed: bool,
}

impl VotingView {
    /// Whether the member has fewer votes than it should.
    pub(crate) fn lacks_votes(&self, name: &str) -> bool {
        self.current.get(name) < self.wanted.get(name)
    }

    /// Whether every member has the votes that it should, except those that get them when they return.
    pub(crate) fn is_settled(&self) -> bool {
        let must_return = |name: &str| self.lacks_votes(name) && !self.present.contains(name);
        self.is_committed
            && self.wanted.iter().all(|(name, votes)| self.current.get(name) == Some(votes) || must_return(name))
    }
}

/// The votes in force, and the members that reply, divided by whether they are shutting down.
#[derive(Debug, Default)]
pub(crate) struct PresentMembers {
    pub(crate) votes: Votes,
    pub(crate) staying: BTreeSet<String>,
    pub(crate) stopping: BTreeSet<String>,
}

impl PresentMembers {
    /// Whether the quorum ends when the stopping members exit.
    pub(crate) fn lose_quorum(&self, state: &ClusterState) -> bool {
        ends_quorum(state, &self.votes, &self.staying, &self.stopping)
    }
}

impl Consensus {
    /// The members that reply to this one.
    pub(crate) fn present_members(&self, state: &ClusterState) -> PresentMembers {
        let now = clock::now();
        let mut present = PresentMembers::default();
        for (name, member) in self.members() {
            present.votes.insert(name.clone(), member.votes);
            if member.last_contact.is_some_and(|at| now.since(at) < ABSENT_AFTER) {
                // A new daemon replies before the log has its start.
                let has_restarted = member.start.is_some() && member.start != state.start_of(&name);
                let stays = has_restarted || !is_stopping(state, &name);
                if stays { &mut present.staying } else { &mut present.stopping }.insert(name);
            }
        }
        present
    }

    /// Whether the quorum depends on members that are shutting down.
    pub(crate) fn is_quorum_ending(&self, state: &ClusterState) -> bool {
        state.members.keys().any(|name| is_stopping(state, name)) && self.present_members(state).lose_quorum(state)
    }

    /// The votes in force, and those that the rules in `state` ask for.
    pub(crate) fn voting_view(&self, state: &ClusterState) -> VotingView {
        self.inner().voting_view(state)
    }

    /// Transfers the leadership before a planned exit, if this member has it.
    pub(crate) async fn resign(&self) {
        self.inner().resign().await;
    }

    /// Transfers the leadership to a node other than `target`, if this member has it and such a node has the whole log in time.
    pub(crate) async fn transfer_to_node_other_than(&self, target: &str) {
        let inner = self.inner();
        let is_leader = || inner.channels.leadership.current().is_ours();
        let attempt = async {
            while is_leader() {
                let state = inner.state.current();
                let mut view = inner.voting_view(&state);
                view.wanted.retain(|name, _| {
                    let is_node = state.members.get(name).is_some_and(|member| member.kind == MemberKind::Node);
                    is_node && name != target && view.present.contains(name) && !is_stopping(&state, name)
                });
                if let Some((_, node)) = inner.nearest_successor(&state, &view) {
                    return inner.transfer_leadership(&node).await;
                }
                sleep(inner.settings.timing.heartbeat).await;
            }
        };
        let _ = timeout(RESIGN_TIMEOUT, attempt).await;
    }

    /// Returns when a learner has taken the vote of this member, which has shut down, or if none can. A leader first transfers
    /// its leadership, so call this after the last plan.
    pub(crate) async fn pass_vote_on(&self) {
        loop {
            let inner = self.inner();
            let state = self.latest();
            let view = inner.voting_view(&state);
            let has_surplus_vote = view.current.get(self.node()) > view.wanted.get(self.node());
            if state.catalog.voters_max.is_none() || view.is_committed && !has_surplus_vote {
                return;
            }
            if let Some(node) = inner.better_leader(&state, &view, true).filter(|_| view.is_committed) {
                inner.transfer_leadership(&node).await;
            }
            sleep(inner.settings.timing.election.0).await;
        }
    }
}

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
        let mut leadership = self.channels.leadership.subscribe();
        let mut states = self.state.clone();
        loop {
            sleep(self.settings.timing.election.1).await;
            let _ = leadership.wait_for(Leadership::is_ours).await;
            if self.state.current().leaving.contains(&self.node) && self.resign().await {
                continue;
            }
            let turn = self.voter_changes.lock().await;
            let state = states.current_and_update();
            let view = self.voting_view(&state);
            let step = next_step(&state, &view, &metrics.current());
            let _turn = step.is_some().then_some(turn);
            if step.is_none()
                && let Some(node) = self.better_leader(&state, &view, false)
            {
                self.transfer_leadership(&node).await;
                continue;
            }
            let has_learners = self.membership().membership().learner_ids().next().is_some();
            match step {
                None if !has_learners && view.is_settled() => _ = timeout(CHANGE_TIMEOUT, states.changed()).await,
                None => {}
                Some(VoterStep::Dismiss(node)) => {
                    // If the outcome is unknown, the next iteration shows it.
                    let _ = self.propose_here(Entry::Dismiss { node }.into()).await;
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

    fn voting_view(&self, state: &ClusterState) -> VotingView {
        let is_committed = {
            let metrics = self.raft.metrics();
            let metrics = metrics.current();
            let stored = &metrics.membership_config;
            stored.membership().get_joint_config().len() == 1 && *stored.log_id() <= metrics.last_applied
        };
        let now = clock::now();
        let members = self.members();
        // A leader that has just started has had no time to reach the others.
        let elected_at = self.channels.leadership.current().leader_term.map(|leader_term| leader_term.since);
        let extension = state.timeouts().map(|it| LeaseTiming::of(it.value).extension()).unwrap_or_default();
        let mut current = Votes::new();
        let mut present = BTreeSet::new();
        let mut available = BTreeSet::new();
        for (name, member) in members {
            let is_present = member.last_contact.is_some_and(|at| now.since(at) < ABSENT_AFTER);
            let may_return =
                member.last_contact.or(elected_at).is_some_and(|at| now.since(at) < REPLACE_AFTER + extension);
            let is_available = (is_present || member.votes > 0 && may_return) && !has_shut_down(state, &name);
            present.extend(is_present.then(|| name.clone()));
            available.extend(is_available.then(|| name.clone()));
            current.insert(name, member.votes);
        }
        let wanted = voting::choose(state, &current, &available);
        VotingView { wanted, current, present, is_committed }
    }

    /// Transfers the leadership, if the other voters keep a majority without this member. They would otherwise wait for its silence,
    /// which uses up most of a virtual IP's lease. Returns whether this member no longer leads.
    pub(super) async fn resign(&self) -> bool {
        let is_leader = || self.channels.leadership.current().is_ours();
        let attempts = async {
            while is_leader() {
                let state = self.state.current();
                let mut view = self.voting_view(&state);
                view.wanted
                    .retain(|name, _| *name != self.node && view.present.contains(name) && !is_stopping(&state, name));
                let staying_votes: usize = view.wanted.keys().filter_map(|name| view.current.get(name)).sum();
                if 2 * staying_votes <= view.current.values().sum::<usize>() {
                    return;
                }
                if let Some((_, node)) = self.nearest_successor(&state, &view) {
                    self.transfer_leadership(&node).await;
                }
                sleep(self.settings.timing.heartbeat).await;
            }
        };
        let _ = timeout(RESIGN_TIMEOUT, attempts).await;
        !is_leader()
    }

    /// The voter with the whole log that is nearest to a majority, with its distance.
    fn nearest_successor(&self, state: &ClusterState, view: &VotingView) -> Option<(Duration, String)> {
        let metrics = self.raft.metrics().current();
        let candidates = self.transport.peers().into_iter().filter_map(|(name, peer)| {
            let matching = (*metrics.replication.as_ref()?.get(&state.members.get(&name)?.number)?)?;
            let keeps_vote = *view.current.get(&name)? > 0 && *view.wanted.get(&name)? > 0;
            let is_ready = peer.has_leader && Some(matching.index) == metrics.last_log_index;
            (keeps_vote && is_ready).then_some((peer.distance?, name))
        });
        candidates.min()
    }

    /// The voter that should lead instead of this member, because this one is far from the majority or is to lose its vote.
    fn better_leader(&self, state: &ClusterState, view: &VotingView, is_exiting: bool) -> Option<String> {
        let since = self.channels.leadership.current().leader_term?.since;
        let (distance, node) = self.nearest_successor(state, view)?;
        let is_distant = self.is_much_nearer(distance) && clock::now().since(since) >= TRANSFER_AFTER;
        // A leader that is shutting down finishes its plan.
        let loses_vote = view.wanted.get(&self.node) == Some(&0) && (is_exiting || !has_shut_down(state, &self.node));
        (is_distant || loses_vote).then_some(node)
    }

    fn stays_member(&self, change: &ChangeMembers<u64, EmptyNode>) -> bool {
        let wanted = wanted_nodes(&self.state.current());
        let membership = self.membership();
        match change {
            ChangeMembers::RemoveVoters(voters) => voters.is_subset(&wanted),
            ChangeMembers::ReplaceAllVoters(_) => membership.voter_ids().all(|voter| wanted.contains(&voter)),
            _ => false,
        }
    }
}

/// The ballots that receive the log: those of all members that are not leaving. A member without a vote keeps one, as a learner.
fn wanted_nodes(state: &ClusterState) -> BTreeSet<u64> {
    let staying = state.members.iter().filter(|(name, _)| !state.leaving.contains(*name));
    staying.flat_map(|(name, member)| ballots::of(member.number, state.votes_of(name).max(1))).collect()
}

fn next_step(state: &ClusterState, view: &VotingView, metrics: &RaftMetrics<u64, EmptyNode>) -> Option<VoterStep> {
    let membership = metrics.membership_config.membership();
    let wanted_nodes = wanted_nodes(state);
    let name_of = |ballot: &u64| {
        state.members.iter().find(|(_, member)| member.number == ballots::member(*ballot)).map(|(name, _)| name)
    };
    let is_present = |ballot: &u64| name_of(ballot).is_some_and(|name| view.present.contains(name));
    let should_vote = |ballot: &u64| name_of(ballot).and_then(|name| view.wanted.get(name)) > Some(&0);
    let known: BTreeSet<u64> = membership.nodes().map(|(number, _)| *number).collect();
    let voters = membership.get_joint_config().last()?;
    let are_few = ballots::count(voters.iter().copied()).len() <= 2;
    let has_gone = |ballot: &u64| are_few && name_of(ballot).is_some_and(|name| has_shut_down(state, name));
    if membership.get_joint_config().len() > 1 {
        // A change was interrupted in the joint configuration, so finish it.
        return Some(VoterStep::Change(ChangeMembers::ReplaceAllVoters(voters.clone())));
    }
    let surplus: BTreeSet<u64> =
        voters.iter().filter(|number| !wanted_nodes.contains(number) || has_gone(number)).copied().collect();
    if !surplus.is_empty() && surplus.len() < voters.len() {
        return Some(VoterStep::Change(ChangeMembers::RemoveVoters(surplus)));
    }
    let non_members: BTreeSet<u64> =
        known.difference(&wanted_nodes).filter(|number| !voters.contains(number)).copied().collect();
    if !non_members.is_empty() {
        return Some(VoterStep::Change(ChangeMembers::RemoveNodes(non_members)));
    }
    let newcomers: BTreeMap<u64, EmptyNode> =
        wanted_nodes.difference(&known).map(|number| (*number, EmptyNode::default())).collect();
    if !newcomers.is_empty() {
        return Some(VoterStep::Change(ChangeMembers::AddNodes(newcomers)));
    }
    let has_log = |number: &&u64| {
        let matching = metrics.replication.as_ref().and_then(|progress| progress.get(number).copied().flatten());
        matching.is_some_and(|matching| matching.index + LAG_MAX >= metrics.last_log_index.unwrap_or(0))
    };
    // Add one member at a time, so that each is present when the next change needs it.
    let due: Vec<u64> = wanted_nodes
        .difference(voters)
        .copied()
        .filter(|it| should_vote(it) && is_present(it) && !has_gone(it))
        .collect();
    if let Some(first) = due.iter().find(has_log) {
        let all = due.iter().filter(|ballot| ballots::member(**ballot) == ballots::member(*first));
        // A lost voter leaves in the same change. With both in the set, the majority would depend on the new voter.
        let change = match voters.iter().find(|ballot| !should_vote(ballot) && !is_present(ballot)) {
            Some(lost) => {
                let others = voters.iter().filter(|ballot| ballots::member(**ballot) != ballots::member(*lost));
                ChangeMembers::ReplaceAllVoters(others.chain(all).copied().collect())
            }
            None => ChangeMembers::AddVoterIds(all.copied().collect()),
        };
        return Some(VoterStep::Change(change));
    }
    // A member loses its vote after its replacement has one, and the leader after it has transferred the leadership.
    let (staying, demoted): (BTreeSet<u64>, BTreeSet<u64>) =
        voters.iter().copied().partition(|ballot| should_vote(ballot) || *ballot == metrics.id);
    if due.is_empty() && !demoted.is_empty() && staying.iter().copied().filter(is_present).count() > staying.len() / 2 {
        return Some(VoterStep::Change(ChangeMembers::RemoveVoters(demoted)));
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
        assert_eq!(next_step(&state, &view(&state, ""), &metrics), expected);
    }

    fn view(state: &ClusterState, absent: &str) -> VotingView {
        let present = state.members.keys().filter(|name| !absent.contains(name.as_str())).cloned().collect();
        let wanted = voting::choose(state, &Votes::new(), &present);
        VotingView { current: Votes::new(), wanted, present, is_committed: true }
    }

    fn fixture(
        members: u64,
        leaving: &[&str],
        voters: &[&[u64]],
        logs: &[(u64, u64)],
    ) -> (ClusterState, RaftMetrics<u64, EmptyNode>) {
        let mut state = ClusterState::default();
        for (number, name) in (1..=members).zip('a'..) {
            let kind = MemberKind::Node;
            let addresses = Vec::new();
            let fingerprint = String::new();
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
    fn member_loses_its_vote_only_if_the_others_keep_quorum() {
        let step = |node: &str, voters: &[u64], logs: &[(u64, u64)], absent: &str| {
            let (mut state, metrics) = fixture(4, &[], &[voters], logs);
            state.votes.insert(node.into(), 0);
            next_step(&state, &view(&state, absent), &metrics)
        };
        assert_eq!(step("c", &[1, 2, 3, 4], &[], ""), Some(VoterStep::Change(ChangeMembers::RemoveVoters(set(&[3])))));
        assert_eq!(step("c", &[1, 2, 4], &[(3, 99)], ""), None, "the member stays a learner");
        assert_eq!(step("c", &[1, 2, 3], &[(4, 20)], ""), None, "its replacement lacks the log");
        assert_eq!(step("c", &[1, 2, 3], &[(4, 99)], "bd"), None, "the majority needs its vote");
        let exchange = VoterStep::Change(ChangeMembers::ReplaceAllVoters(set(&[1, 2, 4])));
        assert_eq!(step("c", &[1, 2, 3], &[(4, 99)], "c"), Some(exchange), "a lost voter is replaced in one change");
        assert_eq!(step("a", &[1, 2, 3, 4], &[], ""), None, "the member is the leader");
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
            next_step(&state, &view(&state, ""), &metrics)
        };
        assert_eq!(step(2, &[1, 2], false), Some(VoterStep::Change(ChangeMembers::RemoveVoters(set(&[2])))));
        assert_eq!(step(2, &[1], false), None, "the member becomes a learner");
        assert_eq!(step(2, &[1], true), Some(VoterStep::Change(ChangeMembers::AddVoterIds(set(&[2])))));
        assert_eq!(step(3, &[1, 2, 3], false), None, "the others are a majority");
    }
}

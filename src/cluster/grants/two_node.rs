//! Two-node failover: when one of two voters may continue alone.
//!
//! A majority needs both votes, so a partitioned pair can commit nothing. The survivor first makes sure that its peer
//! cannot continue, by powering it off or by winning the quorum disk's vote. It then makes itself the only voter, in a
//! new voter-set epoch (`MembershipEpoch`) that distinguishes the two histories.
//!
//! ```text
//!               lost, armed        delay over, no veto                  confirmed, or won
//!  Connected ───────────────► Waiting ────────────► Fencing or Claiming ────────────────► Rewriting ───► Connected, alone
//!      ▲                         │  ▲── not won ───────────┘ │  Raft is stopped from here on
//!      └────── peer seen ────────┴────── peer seen ──────────┘
//! ```
//!
//! A node is *armed* once it has applied an entry that the current incarnations of both nodes have stored. A node that
//! boots alone is not armed, and waits for its peer. It waits with a quorum disk too, because an operator may have let
//! the peer continue while the disk was unreachable.
//!
//! Handled elsewhere: power switches, the disk's vote (`quorum_disk`), and rewriting the cluster store.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::next_generation;
use super::quorum_disk::{QuorumDisk, Vote};
use crate::fencing::delay::{PartitionSide, priority};
use crate::fencing::slot::QuorumMark;
use crate::scheduler::{effective, schedule};
use crate::state::grants::record::Grantee;
use crate::state::{ClusterState, Incarnation, MembershipEpoch};
use crate::status::Timestamp;
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;

/// The delay before an unconfirmed fence request, or an `Arm` proposal, is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// How long the lower-ranked node waits before it claims the quorum disk, and the pause after a failed claim. It
/// exceeds the difference in when the two nodes detect the partition.
const CLAIM_DELAY: Duration = Duration::from_secs(1);

/// How long an operator's confirmation waits for the quorum disk, which may be unreachable too.
const DISK_TIMEOUT: Duration = Duration::from_secs(5);

/// How one node of a pair makes sure that the other does not continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailoverMethod {
    /// The surviving node cuts the peer's power.
    Fencing,
    /// The surviving node wins the vote of the quorum disk.
    Register,
}

/// An input to the two-node failover state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// Nothing was received from the peer for a whole lease period.
    Lost,
    /// A message from the peer was received, on any path.
    Heard {
        /// The peer's incarnation.
        incarnation: Incarnation,
    },
    /// A fence request has ended. Only a verified power-off or reset, or an operator's confirmation, counts as
    /// confirmed.
    Fenced {
        /// The number of the request.
        request: u64,
        /// Whether the peer has certainly stopped.
        is_confirmed: bool,
    },
    /// The result of `Action::Mark`.
    Marked {
        /// The peer's mark, read after this node's was durable; `None` if there is none or the disk has failed.
        other: Option<QuorumMark>,
    },
    /// An operator has confirmed, by typing its name, that the unreachable peer is dead.
    Buried,
    /// The new voter set is durable, and Raft is running with it.
    Rewritten,
    /// Log entries were applied, or `next_deadline` has been reached.
    Tick,
}

/// An action that the two-node failover state machine asks its caller to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Propose `Entry::Arm`, the log entry that arms two-node failover.
    Arm {
        /// The latest incarnation of each voter.
        starts: BTreeMap<String, Incarnation>,
    },
    /// Stop Raft on this node, so that it neither votes nor appends.
    StopConsensus,
    /// Restart Raft in the same voter-set epoch.
    StartConsensus,
    /// Power off the peer.
    Fence {
        /// The number of the request, which is returned in `Fenced`.
        request: u64,
        /// The peer node and the incarnation to fence.
        victim: Grantee,
    },
    /// Write this mark durably to this node's block of the quorum disk, then read the peer's.
    Mark(QuorumMark),
    /// Refuse the operator's confirmation, because the quorum disk shows that the peer continued alone.
    Refuse,
    /// Make this node the only voter. Durably write the new voter-set epoch and a membership entry after the end of the
    /// log, in a term above every stored vote. Then start Raft.
    Rewrite {
        /// The new voter-set epoch.
        membership_epoch: MembershipEpoch,
        /// The peer, if it is confirmed dead, so that its services may start here. `None` if it only lost the disk's
        /// vote and may be alive.
        dead: Option<String>,
        /// When Raft was stopped. A successor's wait is measured from then.
        since: Instant,
    },
}

/// The current cluster state that the two-node failover decisions depend on.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    /// This member's applied state.
    pub state: &'a ClusterState,
    /// The voters in the last committed membership.
    pub voters: &'a BTreeSet<String>,
    /// Whether this node is the leader.
    pub is_leading: bool,
    /// The voter-set epoch in the cluster store. `state` gets it later.
    pub membership_epoch: MembershipEpoch,
    /// The failover method. `None` unless each node has half of the votes and the peer cannot be using a different
    /// method.
    pub means: Option<FailoverMethod>,
    /// Whether a tie-breaker forbids this node to act, because it may be the one that is cut off from its clients.
    pub is_vetoed: bool,
}

/// The state machine for two-node failover, by power fencing or a quorum disk.
#[derive(Clone, Debug)]
pub struct TwoNodeFailover {
    node: String,
    incarnation: Incarnation,
    /// The default delay before the lower-ranked node fences its peer.
    fence_delay: Duration,
    seed: u64,
    requests: u64,
    /// The latest incarnation of the peer that this node has seen.
    peer_incarnation: Option<Incarnation>,
    stage: FailoverStage,
    /// When `Arm` was proposed last.
    armed_at: Option<Instant>,
    quorum_disk: QuorumDisk,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum FailoverStage {
    Connected,
    /// Waiting for the delay to end or, if `until` is `None`, for a veto to be lifted.
    Waiting {
        until: Option<Instant>,
    },
    Claiming {
        since: Instant,
        /// If an operator has confirmed the peer dead, the time after which the disk is no longer waited for.
        disk_deadline: Option<Instant>,
    },
    Fencing {
        request: u64,
        since: Instant,
        target: Grantee,
        retry_at: Option<Instant>,
    },
    Rewriting,
}

impl TwoNodeFailover {
    /// Creates the state machine. Every incarnation starts unarmed.
    #[must_use]
    pub fn new(node: String, incarnation: Incarnation, fence_delay: Duration) -> Self {
        let seed = incarnation.random;
        let stage = FailoverStage::Connected;
        Self {
            node,
            incarnation,
            fence_delay,
            seed,
            requests: 0,
            peer_incarnation: None,
            stage,
            armed_at: None,
            quorum_disk: QuorumDisk::default(),
        }
    }

    /// Processes an event and appends the resulting actions.
    pub fn handle(&mut self, now: Instant, view: View<'_>, event: Event, actions: &mut Vec<Action>) {
        match event {
            Event::Lost => self.on_lost(now, view),
            Event::Marked { other } => self.on_mark_written(now, view, other, actions),
            Event::Heard { incarnation } => self.on_contact(incarnation, actions),
            Event::Fenced { request, is_confirmed } => self.on_fenced(now, view, request, is_confirmed, actions),
            Event::Buried => self.on_confirmed_dead(now, view, actions),
            Event::Rewritten if self.stage == FailoverStage::Rewriting => {
                (self.stage, self.peer_incarnation) = (FailoverStage::Connected, None)
            }
            Event::Rewritten | Event::Tick => {}
        }
        if self.peer(view).is_none() {
            // The next peer may be another machine, or may restart its incarnation counter.
            self.peer_incarnation = None;
        }
        self.advance(now, view, actions);
        self.update_mark(now, view, actions);
        self.arm(now, view, actions);
    }

    /// When the caller must send `Tick` if no other event occurs.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        match &self.stage {
            FailoverStage::Waiting { until } => *until,
            FailoverStage::Fencing { retry_at, .. } => *retry_at,
            FailoverStage::Claiming { disk_deadline, .. } => *disk_deadline,
            FailoverStage::Connected | FailoverStage::Rewriting => None,
        }
    }

    /// The peer that this node may fence in order to continue alone; `None` if the pair is not armed.
    #[must_use]
    pub fn armed_against(&self, view: View<'_>) -> Option<Grantee> {
        let incarnations = if Mutant::RewriteVotersUnarmed.active() {
            latest_incarnations(view.state)
        } else {
            view.state.armed.clone()
        };
        let is_pair = incarnations.keys().eq(view.voters) || Mutant::ArmLearner.active();
        let (node, incarnation) = incarnations.iter().find(|(node, _)| **node != self.node)?;
        // A later incarnation of the peer has not agreed to the arming.
        let is_latest = self.peer_incarnation.is_none_or(|peer_incarnation| peer_incarnation == *incarnation);
        let is_armed = is_pair && incarnations.get(&self.node) == Some(&self.incarnation) && is_latest;
        (is_armed || Mutant::RewriteVotersUnarmed.active())
            .then(|| Grantee { node: node.clone(), incarnation: *incarnation })
    }

    /// The method by which this node would continue if its peer were lost now, if any.
    #[must_use]
    pub fn readiness(&self, now: Instant, view: View<'_>) -> Option<FailoverMethod> {
        self.failover_method(view)
            .filter(|method| *method == FailoverMethod::Fencing || self.vote(now, view.membership_epoch) == Vote::Free)
    }

    /// The state of the quorum disk's vote when it was last read.
    #[must_use]
    pub fn vote(&self, now: Instant, epoch: MembershipEpoch) -> Vote {
        self.quorum_disk.vote(now, epoch)
    }

    /// How long this node waits before it fences `peer`. It is zero on the node that goes first.
    #[must_use]
    pub fn delay_before_fencing(&self, state: &ClusterState, peer: &str) -> Duration {
        if goes_first(state, &self.node, peer) {
            return Duration::ZERO;
        }
        let configured = state.configuration().map(|it| it.options.priority_fencing_delay);
        configured.filter(|delay| !delay.is_zero()).unwrap_or(self.fence_delay)
    }

    /// The failover method, if this incarnation is allowed to use it.
    fn failover_method(&self, view: View<'_>) -> Option<FailoverMethod> {
        view.means.filter(|method| match method {
            FailoverMethod::Fencing => self.armed_against(view).is_some(),
            FailoverMethod::Register => view.state.start_of(&self.node) == Some(self.incarnation),
        })
    }

    fn peer<'a>(&self, view: View<'a>) -> Option<&'a String> {
        view.voters.iter().find(|name| **name != self.node)
    }

    fn on_lost(&mut self, now: Instant, view: View<'_>) {
        let (FailoverStage::Connected, Some(method), Some(peer)) =
            (&self.stage, self.failover_method(view), self.peer(view))
        else {
            return;
        };
        let delay = match method {
            FailoverMethod::Fencing => self.delay_before_fencing(view.state, peer),
            FailoverMethod::Register if goes_first(view.state, &self.node, peer) => Duration::ZERO,
            FailoverMethod::Register => CLAIM_DELAY,
        };
        self.stage = FailoverStage::Waiting { until: Some(now + delay) };
    }

    fn on_mark_written(&mut self, now: Instant, view: View<'_>, other: Option<QuorumMark>, actions: &mut Vec<Action>) {
        let (Some(vote), &FailoverStage::Claiming { since, disk_deadline }) =
            (self.quorum_disk.complete(now, other), &self.stage)
        else {
            return;
        };
        if disk_deadline.is_some() && vote != Vote::Taken {
            return self.rewrite_voters(view, self.peer(view).cloned(), since, actions);
        }
        actions.extend(disk_deadline.map(|_| Action::Refuse));
        if vote == Vote::Free && self.failover_method(view) == Some(FailoverMethod::Register) {
            return self.rewrite_voters(view, None, since, actions);
        }
        // Both may have seen each other's claim, so they retry after different pauses.
        let pause = if view.voters.first() == Some(&self.node) { CLAIM_DELAY } else { 2 * CLAIM_DELAY };
        self.stage = FailoverStage::Waiting { until: Some(now + pause) };
        actions.push(Action::StartConsensus);
    }

    /// Abandons a failover because the peer is alive. Earlier confirmations do not apply to this incarnation.
    fn on_contact(&mut self, incarnation: Incarnation, actions: &mut Vec<Action>) {
        self.peer_incarnation = self.peer_incarnation.max(Some(incarnation));
        match self.stage {
            FailoverStage::Waiting { .. } => self.stage = FailoverStage::Connected,
            FailoverStage::Fencing { .. } | FailoverStage::Claiming { .. } => {
                self.stage = FailoverStage::Connected;
                actions.push(Action::StartConsensus);
            }
            // The peer will find out from the new voter-set epoch.
            FailoverStage::Connected | FailoverStage::Rewriting => {}
        }
    }

    fn on_fenced(&mut self, now: Instant, view: View<'_>, request: u64, is_confirmed: bool, actions: &mut Vec<Action>) {
        let since = match &mut self.stage {
            FailoverStage::Fencing { request: latest, since, .. } if *latest == request && is_confirmed => *since,
            FailoverStage::Fencing { request: latest, retry_at, .. } if *latest == request => {
                *retry_at = Some(now + RETRY_DELAY);
                return;
            }
            FailoverStage::Connected if Mutant::ConfirmationOutlivesRequest.active() && is_confirmed => {
                actions.push(Action::StopConsensus);
                now
            }
            // The result is for an abandoned request.
            _ => return,
        };
        self.rewrite_voters(view, self.peer(view).cloned(), since, actions);
    }

    /// Handles an operator's confirmation that the peer is dead. The pair need not be armed for that.
    fn on_confirmed_dead(&mut self, now: Instant, view: View<'_>, actions: &mut Vec<Action>) {
        let since = match self.stage {
            FailoverStage::Rewriting => return,
            FailoverStage::Fencing { since, .. } | FailoverStage::Claiming { since, .. } => since,
            FailoverStage::Connected | FailoverStage::Waiting { .. } => {
                actions.push(Action::StopConsensus);
                now
            }
        };
        match view.means {
            // Record it on the disk, or the peer could later get the same confirmation and continue with old data.
            Some(FailoverMethod::Register) => {
                self.stage = FailoverStage::Claiming { since, disk_deadline: Some(now + DISK_TIMEOUT) }
            }
            _ => self.rewrite_voters(view, self.peer(view).cloned(), since, actions),
        }
    }

    fn rewrite_voters(&mut self, view: View<'_>, dead: Option<String>, since: Instant, actions: &mut Vec<Action>) {
        self.stage = FailoverStage::Rewriting;
        let epoch =
            MembershipEpoch { number: view.membership_epoch.number + 1, random: next_generation(&mut self.seed) };
        actions.push(Action::Rewrite { membership_epoch: epoch, dead, since });
    }

    /// Starts or retries fencing or claiming once its delay has ended.
    fn advance(&mut self, now: Instant, view: View<'_>, actions: &mut Vec<Action>) {
        match self.stage.clone() {
            FailoverStage::Waiting { until } if until.is_none_or(|until| now >= until) => {
                self.begin(now, view, actions)
            }
            FailoverStage::Claiming { since, disk_deadline: Some(at) } if now >= at => {
                self.rewrite_voters(view, self.peer(view).cloned(), since, actions);
            }
            FailoverStage::Fencing { request, since, target, retry_at: Some(at) } if now >= at => {
                match view.is_vetoed {
                    true => {
                        self.stage =
                            FailoverStage::Fencing { request, since, target, retry_at: Some(now + RETRY_DELAY) }
                    }
                    false => self.request_fencing(since, target, actions),
                }
            }
            _ => {}
        }
    }

    fn begin(&mut self, now: Instant, view: View<'_>, actions: &mut Vec<Action>) {
        match (self.failover_method(view).filter(|_| !view.is_vetoed), self.armed_against(view)) {
            (Some(FailoverMethod::Fencing), Some(target)) => {
                actions.push(Action::StopConsensus);
                self.request_fencing(now, target, actions);
            }
            (Some(FailoverMethod::Register), _) => {
                actions.push(Action::StopConsensus);
                self.stage = FailoverStage::Claiming { since: now, disk_deadline: None };
            }
            _ => self.stage = FailoverStage::Waiting { until: None },
        }
    }

    /// Keeps this node's mark on the quorum disk in line with the stage. A winning claim is never withdrawn; the next
    /// mark names a later voter-set epoch.
    fn update_mark(&mut self, now: Instant, view: View<'_>, actions: &mut Vec<Action>) {
        let mark = QuorumMark {
            membership_epoch: view.membership_epoch,
            claims: matches!(self.stage, FailoverStage::Claiming { .. }),
        };
        if view.means == Some(FailoverMethod::Register)
            && self.stage != FailoverStage::Rewriting
            && self.quorum_disk.begin(now, mark)
        {
            actions.push(Action::Mark(mark));
        }
    }

    fn request_fencing(&mut self, since: Instant, target: Grantee, actions: &mut Vec<Action>) {
        self.requests += 1;
        let request = self.requests;
        self.stage = FailoverStage::Fencing { request, since, target: target.clone(), retry_at: None };
        actions.push(Action::Fence { request, victim: target });
    }

    /// On the leader, proposes `Arm` once both nodes are voters, so that each may continue without the other.
    fn arm(&mut self, now: Instant, view: View<'_>, actions: &mut Vec<Action>) {
        let is_pair =
            view.means == Some(FailoverMethod::Fencing) && view.voters.len() == 2 || Mutant::ArmLearner.active();
        if !view.is_leading || !is_pair || self.stage != FailoverStage::Connected {
            return;
        }
        let mut incarnations = latest_incarnations(view.state);
        incarnations.retain(|node, _| view.voters.contains(node) || Mutant::ArmLearner.active());
        let is_complete = incarnations.len() == 2;
        let is_fresh = self.armed_at.is_some_and(|at| now.since(at) < RETRY_DELAY);
        if is_complete && view.state.armed != incarnations && !is_fresh {
            self.armed_at = Some(now);
            actions.push(Action::Arm { starts: incarnations });
        }
    }
}

/// Whether `node` acts before `other` when the two lose contact. The ranking is by holding a volume, then service
/// priority, then name. It depends only on the log, so both nodes agree.
#[must_use]
pub fn goes_first(state: &ClusterState, node: &str, other: &str) -> bool {
    let configuration = effective::configuration(state);
    let plan = schedule(&configuration, &effective::status(state, true), Timestamp(0));
    let side = |name| {
        let mut holders = state.grants.records().filter_map(|(_, record)| record.holder.as_ref());
        PartitionSide {
            is_holder: holders.any(|it| it.node == name),
            priority: priority(&configuration, &plan, name),
            name,
        }
    };
    side(node).goes_before(side(other))
}

fn latest_incarnations(state: &ClusterState) -> BTreeMap<String, Incarnation> {
    state.members.iter().filter_map(|(node, member)| Some((node.clone(), member.incarnation?))).collect()
}

/// Finds an incarnation in `known` that a cluster store's list `stored` lacks. Such a store was restored from a
/// copy, and may have forgotten its votes and entries.
#[must_use]
pub fn missing_incarnation(stored: &[Incarnation], known: &[Incarnation]) -> Option<Incarnation> {
    known.iter().find(|start| !stored.contains(start)).copied()
}

#[cfg(test)]
mod tests;

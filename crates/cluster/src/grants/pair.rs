//! Two-node failover: when one of two voters may continue alone.
//!
//! A majority needs both votes, so a partitioned pair can commit nothing. The survivor first makes sure that its peer
//! cannot continue, by powering it off or by winning the quorum disk's vote. It then makes itself the only voter, in a
//! new voter-set epoch (`Charter`) that distinguishes the two histories.
//!
//! ```text
//!               lost, armed        delay over, no veto                  confirmed, or won
//!   Together ───────────────► Waiting ────────────► Fencing or Claiming ────────────────► Rewriting ───► Together, alone
//!      ▲                         │  ▲── not won ───────────┘ │  Raft is stopped from here on
//!      └────── peer seen ────────┴────── peer seen ──────────┘
//! ```
//!
//! A node is *armed* once it has applied an entry that the current incarnations of both nodes have stored. A node that
//! boots alone is not armed, and waits for its peer. It waits with a quorum disk too, because an operator may have let
//! the peer continue while the disk was unreachable.
//!
//! Handled elsewhere: power switches, the disk's vote (`register`), and rewriting the cluster store.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::next_generation;
use super::record::Grantee;
use super::register::{Mark, Register, Vote};
use crate::fencing::delay::{Side, priority};
use crate::state::{Charter, ClusterState, Incarnation};
use crate::status::Moment;
use crate::{effective, schedule};
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;

/// The delay before an unconfirmed fence request, or an `Arm` proposal, is repeated.
const PAUSE: Duration = Duration::from_secs(2);

/// How long the lower-ranked node waits before it claims the quorum disk, and the pause after a failed claim. It
/// exceeds the difference in when the two nodes detect the partition.
const COURTESY: Duration = Duration::from_secs(1);

/// How long an operator's confirmation waits for the quorum disk, which may be unreachable too.
const DISK_PATIENCE: Duration = Duration::from_secs(5);

/// How one node of a pair makes sure that the other does not continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Means {
    /// It cuts the peer's power.
    Fencing,
    /// It wins the vote of the quorum disk.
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
        other: Option<Mark>,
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
    /// Propose `Entry::Arm`.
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
    Mark(Mark),
    /// Refuse the operator's confirmation, because the quorum disk shows that the peer continued alone.
    Refuse,
    /// Make this node the only voter. Durably write the new voter-set epoch and a membership entry after the end of the
    /// log, in a term above every stored vote. Then start Raft.
    Rewrite {
        /// The new voter-set epoch.
        charter: Charter,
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
    pub charter: Charter,
    /// The failover method. `None` unless each node has half of the votes and the peer cannot be using a different
    /// method.
    pub means: Option<Means>,
    /// Whether a tie-breaker forbids this node to act, because it may be the one that is cut off from its clients.
    pub is_vetoed: bool,
}

/// The state machine for two-node failover, by power fencing or a quorum disk.
#[derive(Clone, Debug)]
pub struct Pair {
    node: String,
    incarnation: Incarnation,
    /// The default delay before the lower-ranked node fences its peer.
    head_start: Duration,
    seed: u64,
    requests: u64,
    /// The latest incarnation of the peer that this node has seen.
    heard: Option<Incarnation>,
    stage: Stage,
    /// When `Arm` was proposed last.
    armed_at: Option<Instant>,
    register: Register,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Stage {
    Together,
    /// Waiting for the delay to end or, if `until` is `None`, for a veto to be lifted.
    Waiting {
        until: Option<Instant>,
    },
    Claiming {
        since: Instant,
        /// If an operator has confirmed the peer dead, the time after which the disk is no longer waited for.
        buried_by: Option<Instant>,
    },
    Fencing {
        request: u64,
        since: Instant,
        victim: Grantee,
        again_at: Option<Instant>,
    },
    Rewriting,
}

impl Pair {
    /// Creates the state machine. Every incarnation starts unarmed.
    #[must_use]
    pub fn new(node: String, incarnation: Incarnation, head_start: Duration) -> Self {
        let seed = incarnation.random;
        let stage = Stage::Together;
        Self {
            node,
            incarnation,
            head_start,
            seed,
            requests: 0,
            heard: None,
            stage,
            armed_at: None,
            register: Register::default(),
        }
    }

    /// Processes an event and appends the resulting actions.
    pub fn handle(&mut self, now: Instant, view: View<'_>, event: Event, actions: &mut Vec<Action>) {
        match event {
            Event::Lost => self.on_lost(now, view),
            Event::Marked { other } => self.on_marked(now, view, other, actions),
            Event::Heard { incarnation } => self.on_heard(incarnation, actions),
            Event::Fenced { request, is_confirmed } => self.on_fenced(now, view, request, is_confirmed, actions),
            Event::Buried => self.on_buried(now, view, actions),
            Event::Rewritten if self.stage == Stage::Rewriting => (self.stage, self.heard) = (Stage::Together, None),
            Event::Rewritten | Event::Tick => {}
        }
        if self.peer(view).is_none() {
            // The next peer may be another machine, or may restart its incarnation counter.
            self.heard = None;
        }
        self.act(now, view, actions);
        self.mark(now, view, actions);
        self.arm(now, view, actions);
    }

    /// When the caller must send `Tick` if no other event occurs.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        match &self.stage {
            Stage::Waiting { until } => *until,
            Stage::Fencing { again_at, .. } => *again_at,
            Stage::Claiming { buried_by, .. } => *buried_by,
            Stage::Together | Stage::Rewriting => None,
        }
    }

    /// The peer that this node may fence in order to continue alone; `None` if the pair is not armed.
    #[must_use]
    pub fn armed_against(&self, view: View<'_>) -> Option<Grantee> {
        let starts =
            if Mutant::RewriteVotersUnarmed.active() { latest_starts(view.state) } else { view.state.armed.clone() };
        let is_pair = starts.keys().eq(view.voters) || Mutant::ArmLearner.active();
        let (node, incarnation) = starts.iter().find(|(node, _)| **node != self.node)?;
        // A later incarnation of the peer has not agreed to the arming.
        let is_latest = self.heard.is_none_or(|heard| heard == *incarnation);
        let is_armed = is_pair && starts.get(&self.node) == Some(&self.incarnation) && is_latest;
        (is_armed || Mutant::RewriteVotersUnarmed.active())
            .then(|| Grantee { node: node.clone(), incarnation: *incarnation })
    }

    /// The method by which this node would continue if its peer were lost now, if any.
    #[must_use]
    pub fn readiness(&self, now: Instant, view: View<'_>) -> Option<Means> {
        self.means(view).filter(|means| *means == Means::Fencing || self.vote(now, view.charter) == Vote::Free)
    }

    /// The state of the quorum disk's vote when it was last read.
    #[must_use]
    pub fn vote(&self, now: Instant, charter: Charter) -> Vote {
        self.register.vote(now, charter)
    }

    /// The failover method, if this incarnation is allowed to use it.
    fn means(&self, view: View<'_>) -> Option<Means> {
        view.means.filter(|means| match means {
            Means::Fencing => self.armed_against(view).is_some(),
            Means::Register => view.state.start_of(&self.node) == Some(self.incarnation),
        })
    }

    fn peer<'a>(&self, view: View<'a>) -> Option<&'a String> {
        view.voters.iter().find(|name| **name != self.node)
    }

    fn on_lost(&mut self, now: Instant, view: View<'_>) {
        let (Stage::Together, Some(means), Some(peer)) = (&self.stage, self.means(view), self.peer(view)) else {
            return;
        };
        let configured = view.state.configuration().map(|it| it.options.priority_fencing_delay);
        let delay = match means {
            _ if goes_first(view.state, &self.node, peer) => Duration::ZERO,
            Means::Fencing => configured.filter(|delay| !delay.is_zero()).unwrap_or(self.head_start),
            Means::Register => COURTESY,
        };
        self.stage = Stage::Waiting { until: Some(now + delay) };
    }

    fn on_marked(&mut self, now: Instant, view: View<'_>, other: Option<Mark>, actions: &mut Vec<Action>) {
        let (Some(vote), &Stage::Claiming { since, buried_by }) = (self.register.complete(now, other), &self.stage)
        else {
            return;
        };
        if buried_by.is_some() && vote != Vote::Taken {
            return self.rewrite(view, self.peer(view).cloned(), since, actions);
        }
        actions.extend(buried_by.map(|_| Action::Refuse));
        if vote == Vote::Free && self.means(view) == Some(Means::Register) {
            return self.rewrite(view, None, since, actions);
        }
        // Both may have seen each other's claim, so they retry after different pauses.
        let pause = if view.voters.first() == Some(&self.node) { COURTESY } else { 2 * COURTESY };
        self.stage = Stage::Waiting { until: Some(now + pause) };
        actions.push(Action::StartConsensus);
    }

    /// Abandons a failover because the peer is alive. Earlier confirmations do not apply to this incarnation.
    fn on_heard(&mut self, incarnation: Incarnation, actions: &mut Vec<Action>) {
        self.heard = self.heard.max(Some(incarnation));
        match self.stage {
            Stage::Waiting { .. } => self.stage = Stage::Together,
            Stage::Fencing { .. } | Stage::Claiming { .. } => {
                self.stage = Stage::Together;
                actions.push(Action::StartConsensus);
            }
            // The peer will find out from the new voter-set epoch.
            Stage::Together | Stage::Rewriting => {}
        }
    }

    fn on_fenced(&mut self, now: Instant, view: View<'_>, request: u64, is_confirmed: bool, actions: &mut Vec<Action>) {
        let since = match &mut self.stage {
            Stage::Fencing { request: latest, since, .. } if *latest == request && is_confirmed => *since,
            Stage::Fencing { request: latest, again_at, .. } if *latest == request => {
                *again_at = Some(now + PAUSE);
                return;
            }
            Stage::Together if Mutant::ConfirmationOutlivesRequest.active() && is_confirmed => {
                actions.push(Action::StopConsensus);
                now
            }
            // The result is for an abandoned request.
            _ => return,
        };
        self.rewrite(view, self.peer(view).cloned(), since, actions);
    }

    /// Handles an operator's confirmation that the peer is dead. The pair need not be armed for that.
    fn on_buried(&mut self, now: Instant, view: View<'_>, actions: &mut Vec<Action>) {
        let since = match self.stage {
            Stage::Rewriting => return,
            Stage::Fencing { since, .. } | Stage::Claiming { since, .. } => since,
            Stage::Together | Stage::Waiting { .. } => {
                actions.push(Action::StopConsensus);
                now
            }
        };
        match view.means {
            // Record it on the disk, or the peer could later get the same confirmation and continue with old data.
            Some(Means::Register) => self.stage = Stage::Claiming { since, buried_by: Some(now + DISK_PATIENCE) },
            _ => self.rewrite(view, self.peer(view).cloned(), since, actions),
        }
    }

    fn rewrite(&mut self, view: View<'_>, dead: Option<String>, since: Instant, actions: &mut Vec<Action>) {
        self.stage = Stage::Rewriting;
        let charter = Charter { number: view.charter.number + 1, random: next_generation(&mut self.seed) };
        actions.push(Action::Rewrite { charter, dead, since });
    }

    /// Starts or retries fencing or claiming once its delay has ended.
    fn act(&mut self, now: Instant, view: View<'_>, actions: &mut Vec<Action>) {
        match self.stage.clone() {
            Stage::Waiting { until } if until.is_none_or(|until| now >= until) => self.begin(now, view, actions),
            Stage::Claiming { since, buried_by: Some(at) } if now >= at => {
                self.rewrite(view, self.peer(view).cloned(), since, actions);
            }
            Stage::Fencing { request, since, victim, again_at: Some(at) } if now >= at => match view.is_vetoed {
                true => self.stage = Stage::Fencing { request, since, victim, again_at: Some(now + PAUSE) },
                false => self.shoot(since, victim, actions),
            },
            _ => {}
        }
    }

    fn begin(&mut self, now: Instant, view: View<'_>, actions: &mut Vec<Action>) {
        match (self.means(view).filter(|_| !view.is_vetoed), self.armed_against(view)) {
            (Some(Means::Fencing), Some(victim)) => {
                actions.push(Action::StopConsensus);
                self.shoot(now, victim, actions);
            }
            (Some(Means::Register), _) => {
                actions.push(Action::StopConsensus);
                self.stage = Stage::Claiming { since: now, buried_by: None };
            }
            _ => self.stage = Stage::Waiting { until: None },
        }
    }

    /// Keeps this node's mark on the quorum disk in line with the stage. A winning claim is never withdrawn; the next
    /// mark names a later voter-set epoch.
    fn mark(&mut self, now: Instant, view: View<'_>, actions: &mut Vec<Action>) {
        let mark = Mark { charter: view.charter, claims: matches!(self.stage, Stage::Claiming { .. }) };
        if view.means == Some(Means::Register) && self.stage != Stage::Rewriting && self.register.begin(now, mark) {
            actions.push(Action::Mark(mark));
        }
    }

    fn shoot(&mut self, since: Instant, victim: Grantee, actions: &mut Vec<Action>) {
        self.requests += 1;
        let request = self.requests;
        self.stage = Stage::Fencing { request, since, victim: victim.clone(), again_at: None };
        actions.push(Action::Fence { request, victim });
    }

    /// On the leader, proposes `Arm` once both nodes are voters, so that each may continue without the other.
    fn arm(&mut self, now: Instant, view: View<'_>, actions: &mut Vec<Action>) {
        let is_pair = view.means == Some(Means::Fencing) && view.voters.len() == 2 || Mutant::ArmLearner.active();
        if !view.is_leading || !is_pair || self.stage != Stage::Together {
            return;
        }
        let mut starts = latest_starts(view.state);
        starts.retain(|node, _| view.voters.contains(node) || Mutant::ArmLearner.active());
        let is_complete = starts.len() == 2;
        let is_fresh = self.armed_at.is_some_and(|at| now.since(at) < PAUSE);
        if is_complete && view.state.armed != starts && !is_fresh {
            self.armed_at = Some(now);
            actions.push(Action::Arm { starts });
        }
    }
}

/// Whether `node` acts before `other` when the two lose contact. The ranking is by holding a volume, then service
/// priority, then name. It depends only on the log, so both nodes agree.
#[must_use]
pub fn goes_first(state: &ClusterState, node: &str, other: &str) -> bool {
    let configuration = effective::configuration(state);
    let plan = schedule(&configuration, &effective::status(state, true), Moment(0));
    let side = |name| {
        let mut holders = state.grants.records().filter_map(|(_, record)| record.holder.as_ref());
        Side { is_holder: holders.any(|it| it.node == name), priority: priority(&configuration, &plan, name), name }
    };
    side(node).goes_before(side(other))
}

fn latest_starts(state: &ClusterState) -> BTreeMap<String, Incarnation> {
    state.members.iter().filter_map(|(node, member)| Some((node.clone(), member.incarnation?))).collect()
}

/// Finds an incarnation in `remembered` that a cluster store's list `shown` lacks. Such a store was restored from a
/// copy, and may have forgotten its votes and entries.
#[must_use]
pub fn forgotten_start(shown: &[Incarnation], remembered: &[Incarnation]) -> Option<Incarnation> {
    remembered.iter().find(|start| !shown.contains(start)).copied()
}

#[cfg(test)]
mod tests;

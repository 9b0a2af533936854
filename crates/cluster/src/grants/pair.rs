//! Two voters and no third: who may go on alone, and when.
//!
//! Both votes are the majority, so a pair that is cut can agree on nothing. The survivor goes on only after it has made sure that the
//! other one cannot: it ends that one's run, or wins the vote of a shared disk. Then it rewrites the voter set to itself, under a new
//! charter that tells the two histories apart.
//!
//! ```text
//!               lost, armed        delay over, no veto                  confirmed, or won
//!   Together ───────────────► Waiting ────────────► Fencing or Claiming ────────────────► Rewriting ───► Together, alone
//!      ▲                         │  ▲── not won ───────────┘ │  raft is stopped from here on
//!      └──────── heard ──────────┴──────── heard ────────────┘
//! ```
//!
//! *Armed* is who has applied an entry that both have stored in this run of both. A node that boots alone is not, and waits for its peer.
//! That holds with a disk, too: its peer may have gone on by an operator's word while the disk was out of reach.
//!
//! Not here: power switches, the vote of the disk (`register`), and the store that is rewritten.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::record::Grantee;
use super::register::{Mark, Register, Vote};
use super::{mutant, next_generation};
use crate::fencing::delay::{Side, priority};
use crate::state::{Charter, ClusterState, Incarnation};
use crate::status::Moment;
use crate::{effective, schedule};
use shimai_model::time::Instant;

/// Until a power switch that has not confirmed is asked again.
const PAUSE: Duration = Duration::from_secs(2);

/// How long who has less to lose leaves the disk's vote to its peer, and waits after a claim that has not won: longer than the two
/// can differ in noticing their loss.
const COURTESY: Duration = Duration::from_secs(1);

/// How long an operator waits for a shared disk that may be lost, too.
const DISK_PATIENCE: Duration = Duration::from_secs(5);

/// By what one of two makes sure that the other does not go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Means {
    /// Its power is cut.
    Fencing,
    /// A shared disk gives its vote to one of them.
    Register,
}

/// What can happen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// Nothing was heard of the peer for a whole lease.
    Lost,
    /// The peer speaks, on whatever way.
    Heard {
        /// Which start of its daemon.
        incarnation: Incarnation,
    },
    /// A fence request has ended. Only power off or reset counts, asked for afterwards, or an operator's typed word.
    Fenced {
        /// Which request.
        request: u64,
        /// Whether the victim's run has ended for sure.
        is_confirmed: bool,
    },
    /// `Action::Mark` has ended.
    Marked {
        /// The peer's mark, read after ours was durable; `None` if there is none, or the disk has failed.
        other: Option<Mark>,
    },
    /// An operator has made sure that the peer is dead, and has typed its name. Nobody hears it.
    Buried,
    /// The new voter set is durable, and raft runs with it.
    Rewritten,
    /// The log was followed, or `next_deadline` has come.
    Tick,
}

/// What may be asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Propose `Entry::Arm`.
    Arm {
        /// The latest start of each voter's daemon.
        starts: BTreeMap<String, Incarnation>,
    },
    /// Take no part in the log any more: neither vote nor append.
    StopConsensus,
    /// Take part again, in the same charter.
    StartConsensus,
    /// End the run of the peer.
    Fence {
        /// Returned in `Fenced`.
        request: u64,
        /// Whose run.
        victim: Grantee,
    },
    /// Write this into the own block of the shared disk, durably; then read the peer's.
    Mark(Mark),
    /// The operator's word is not followed: the shared disk says that the peer went on alone.
    Refuse,
    /// Make this node the only voter: a membership entry past the end of the log, in a term past every vote ever stored; the new charter;
    /// all durable; then start.
    Rewrite {
        /// The new charter.
        charter: Charter,
        /// Who is dead: what ran there may start elsewhere. Who has lost a vote lives.
        dead: Option<String>,
        /// When raft was stopped: from then on counts a successor's wait.
        since: Instant,
    },
}

/// What the log says now.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    /// What this member has applied.
    pub state: &'a ClusterState,
    /// The voters, as the last committed membership says.
    pub voters: &'a BTreeSet<String>,
    /// Whether this node leads.
    pub is_leading: bool,
    /// What the store says; the state follows it later.
    pub charter: Charter,
    /// `None` unless both have half of the votes, and the peer cannot know of other means than these.
    pub means: Option<Means>,
    /// Whether this node may not act now, since it may be the one that is cut off from its clients.
    pub is_vetoed: bool,
}

/// The machine.
#[derive(Clone, Debug)]
pub struct Pair {
    node: String,
    incarnation: Incarnation,
    /// How long who has less to lose spares its peer, if the configuration does not say it.
    head_start: Duration,
    seed: u64,
    requests: u64,
    /// The latest start of the peer that was heard.
    heard: Option<Incarnation>,
    stage: Stage,
    /// When `Arm` was proposed last.
    armed_at: Option<Instant>,
    register: Register,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Stage {
    Together,
    /// `None`: only a veto is waited for.
    Waiting {
        until: Option<Instant>,
    },
    Claiming {
        since: Instant,
        /// An operator answers for the peer: from then on the disk is not waited for.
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
    /// Every start begins unarmed.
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

    /// Follows an event.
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
            // The next one may be another machine, or count its starts anew.
            self.heard = None;
        }
        self.act(now, view, actions);
        self.mark(now, view, actions);
        self.arm(now, view, actions);
    }

    /// When to come back with `Tick` if nothing else happens.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        match &self.stage {
            Stage::Waiting { until } => *until,
            Stage::Fencing { again_at, .. } => *again_at,
            Stage::Claiming { buried_by, .. } => *buried_by,
            Stage::Together | Stage::Rewriting => None,
        }
    }

    /// Whether this node may end its peer's run and go on alone: who its peer is, if so.
    #[must_use]
    pub fn armed_against(&self, view: View<'_>) -> Option<Grantee> {
        let starts = if mutant(119) { latest_starts(view.state) } else { view.state.armed.clone() };
        let is_pair = starts.keys().eq(view.voters) || mutant(121);
        let (node, incarnation) = starts.iter().find(|(node, _)| **node != self.node)?;
        // Whoever was heard in a later run was not there when both agreed.
        let is_latest = self.heard.is_none_or(|heard| heard == *incarnation);
        let is_armed = is_pair && starts.get(&self.node) == Some(&self.incarnation) && is_latest;
        (is_armed || mutant(119)).then(|| Grantee { node: node.clone(), incarnation: *incarnation })
    }

    /// By what this node would go on if its peer were lost now.
    #[must_use]
    pub fn readiness(&self, now: Instant, view: View<'_>) -> Option<Means> {
        self.means(view).filter(|means| *means == Means::Fencing || self.vote(now, view.charter) == Vote::Free)
    }

    /// What the shared disk has said last.
    #[must_use]
    pub fn vote(&self, now: Instant, charter: Charter) -> Vote {
        self.register.vote(now, charter)
    }

    /// What this run may use.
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
        // Both may have seen each other's claim; they do not come back at the same time.
        let pause = if view.voters.first() == Some(&self.node) { COURTESY } else { 2 * COURTESY };
        self.stage = Stage::Waiting { until: Some(now + pause) };
        actions.push(Action::StartConsensus);
    }

    /// It is alive: whatever was confirmed before says nothing about this run.
    fn on_heard(&mut self, incarnation: Incarnation, actions: &mut Vec<Action>) {
        self.heard = self.heard.max(Some(incarnation));
        match self.stage {
            Stage::Waiting { .. } => self.stage = Stage::Together,
            Stage::Fencing { .. } | Stage::Claiming { .. } => {
                self.stage = Stage::Together;
                actions.push(Action::StartConsensus);
            }
            // The peer will be told by the charter.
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
            Stage::Together if mutant(120) && is_confirmed => {
                actions.push(Action::StopConsensus);
                now
            }
            // It belongs to a request that was given up.
            _ => return,
        };
        self.rewrite(view, self.peer(view).cloned(), since, actions);
    }

    /// A person answers for it, so nobody has to be armed.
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
            // The disk has to know it, or the peer could be told the same later, with old data.
            Some(Means::Register) => self.stage = Stage::Claiming { since, buried_by: Some(now + DISK_PATIENCE) },
            _ => self.rewrite(view, self.peer(view).cloned(), since, actions),
        }
    }

    fn rewrite(&mut self, view: View<'_>, dead: Option<String>, since: Instant, actions: &mut Vec<Action>) {
        self.stage = Stage::Rewriting;
        let charter = Charter { number: view.charter.number + 1, random: next_generation(&mut self.seed) };
        actions.push(Action::Rewrite { charter, dead, since });
    }

    /// Begins to make sure of the peer when the time for that has come, or tries again.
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

    /// Keeps the own mark as the stage wants it. A claim that has won is never taken back: the next mark names a later charter.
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

    /// The leader has both agree, once both are voters, that each may do without the other.
    fn arm(&mut self, now: Instant, view: View<'_>, actions: &mut Vec<Action>) {
        let is_pair = view.means == Some(Means::Fencing) && view.voters.len() == 2 || mutant(121);
        if !view.is_leading || !is_pair || self.stage != Stage::Together {
            return;
        }
        let mut starts = latest_starts(view.state);
        starts.retain(|node, _| view.voters.contains(node) || mutant(121));
        let is_complete = starts.len() == 2;
        let is_fresh = self.armed_at.is_some_and(|at| now.since(at) < PAUSE);
        if is_complete && view.state.armed != starts && !is_fresh {
            self.armed_at = Some(now);
            actions.push(Action::Arm { starts });
        }
    }
}

/// Whether `node` acts before `other` when the two lose each other: who holds a volume, else what runs there, else the names. Both come
/// to the same, since it rests on the log alone.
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

/// A start that is remembered of a store and missing in it: then the store was taken from a copy, and has forgotten what it promised.
#[must_use]
pub fn forgotten_start(shown: &[Incarnation], remembered: &[Incarnation]) -> Option<Incarnation> {
    remembered.iter().find(|start| !shown.contains(start)).copied()
}

#[cfg(test)]
mod tests;

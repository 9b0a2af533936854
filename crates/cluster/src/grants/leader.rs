//! The leader's side: whose lease was renewed when, and when a successor may be proposed.
//!
//! A renewal is answered after a majority has confirmed this leader in a round that began after the renewal came, and only for grants
//! that stand. A successor is proposed when no lease can live any more that this leader, or one before it, has renewed. From then on
//! no renewal of the old grant is answered until it is known what became of the proposal.
//!
//! Nothing here survives the process: one that begins to lead, be it in the same term as before its end, waits a whole lease.
//!
//! Not here: which node should be the successor; the caller says so with `Want`.

use std::collections::{BTreeMap, BTreeSet};

use super::lease::{Answer, Renewal, Timing};
use super::record::{Entry, Grantee, Record};
use super::{mutant, next_generation};
use crate::state::{ClusterState, Incarnation, LeaderId};
use shimai_model::time::Instant;

/// What can happen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// This process leads from now on.
    Elected {
        /// As it stands in the entries that it writes.
        leader: LeaderId,
        /// From when a successor's wait is counted: now, or the first fence request if the voter set was rewritten since.
        since: Instant,
    },
    /// It leads no more.
    Deposed,
    /// A holder wants to go on.
    Renewal(Renewal),
    /// A majority has confirmed this leader.
    Confirmed {
        /// As asked for.
        round: u64,
    },
    /// It has not.
    Unconfirmed {
        /// As asked for.
        round: u64,
    },
    /// Who should hold a resource once nobody else does; `None` if nobody should.
    Want {
        /// Which.
        resource: String,
        /// Who.
        node: Option<String>,
    },
    /// An operator gives replicas up.
    Force {
        /// Of which resource.
        resource: String,
        /// Who is to go on.
        node: String,
        /// The other counted nodes, as typed.
        lost: BTreeSet<String>,
        /// What the node's volumes carry.
        found: BTreeMap<u16, u64>,
    },
    /// It is known what became of a proposal; the state that comes with this event has followed it.
    Decided {
        /// About which resource.
        resource: String,
    },
    /// The log was followed, or `next_deadline` has come.
    Tick,
}

/// What may be asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Ask a majority whether this process still leads, beginning now; then wait until all is applied that was committed before,
    /// or stood in the log when this reign began.
    Confirm {
        /// Returned in `Confirmed`.
        round: u64,
    },
    /// To a holder. Sent once; an answer that is lost stays lost.
    Answer {
        /// Which node.
        node: String,
        /// What.
        answer: Answer,
    },
    /// The holder lives, so an operator's `Force` is not carried out: the resource has to be released first.
    Refuse {
        /// Which.
        resource: String,
    },
    /// Write an entry as this leader. Never forwarded to another one.
    Propose {
        /// About which resource.
        resource: String,
        /// What.
        entry: Entry,
    },
}

/// The machine.
#[derive(Clone, Debug)]
pub struct Leader {
    timing: Timing,
    /// Names of new generations.
    seed: u64,
    rounds: u64,
    /// Who should hold what.
    wants: BTreeMap<String, String>,
    reign: Option<Reign>,
}

/// One process's time as leader.
#[derive(Clone, Debug)]
struct Reign {
    leader: LeaderId,
    since: Instant,
    /// The round that is under way, since when, and the renewals that it answers.
    round: Option<(u64, Instant, BTreeMap<String, Renewal>)>,
    /// Renewals that came since: the latest of each node.
    waiting: BTreeMap<String, Renewal>,
    /// By resource: which epoch was renewed last, and when that was answered.
    answered: BTreeMap<String, (u64, Instant)>,
    /// By node: the first answer that it has not shown to have heard.
    unheard: BTreeMap<String, Unheard>,
    /// By resource: the grant that a successor was proposed for.
    proposed: BTreeMap<String, u64>,
    forced: BTreeMap<String, Force>,
}

#[derive(Clone, Copy, Debug)]
struct Unheard {
    incarnation: Incarnation,
    nonce: u64,
    since: Instant,
}

#[derive(Clone, Debug)]
struct Force {
    /// What the operator could know of the record; once anything has changed, the word is void.
    version: u64,
    node: String,
    lost: BTreeSet<String>,
    found: BTreeMap<u16, u64>,
}

impl Leader {
    /// Leads nothing yet. The seed must be another one for each process.
    #[must_use]
    pub fn new(timing: Timing, seed: u64) -> Self {
        Self { timing, seed, rounds: 0, wants: BTreeMap::new(), reign: None }
    }

    /// Follows an event; `state` is what this member has applied.
    pub fn handle(&mut self, now: Instant, state: &ClusterState, event: Event, actions: &mut Vec<Action>) {
        match event {
            Event::Elected { leader, since } => self.reign = Some(Reign::new(leader, since)),
            Event::Deposed => self.reign = None,
            Event::Renewal(renewal) => self.on_renewal(now, state, renewal, actions),
            Event::Confirmed { round } => self.on_confirmed(now, state, round, actions),
            Event::Unconfirmed { round } => self.on_unconfirmed(round),
            Event::Want { resource, node: Some(node) } => _ = self.wants.insert(resource, node),
            Event::Want { resource, node: None } => _ = self.wants.remove(&resource),
            Event::Force { resource, node, lost, found } => {
                let version = state.grants.record(&resource).map_or(0, |record| record.version);
                if let Some(reign) = &mut self.reign {
                    reign.forced.insert(resource, Force { version, node, lost, found });
                }
            }
            Event::Decided { resource } => {
                if let Some(reign) = &mut self.reign {
                    reign.proposed.remove(&resource);
                }
            }
            Event::Tick => {}
        }
        self.propose(now, state, actions);
    }

    /// When to come back with `Tick` if nothing else happens.
    #[must_use]
    pub fn next_deadline(&self, state: &ClusterState) -> Option<Instant> {
        let reign = self.reign.as_ref()?;
        let resources = self.wants.keys().chain(reign.forced.keys());
        let open = resources.filter(|resource| !reign.proposed.contains_key(*resource));
        let due = |resource: &String| {
            let record = state.grants.record(resource)?;
            self.successor(state, resource, record)?;
            Some(reign.vacant_at(self.timing, resource, record))
        };
        open.filter_map(due).min()
    }

    /// Whether this process may believe that it leads.
    #[must_use]
    pub fn is_leading(&self) -> bool {
        self.reign.is_some()
    }

    fn on_renewal(&mut self, now: Instant, state: &ClusterState, renewal: Renewal, actions: &mut Vec<Action>) {
        let interval = self.timing.renewal();
        let Some(reign) = &mut self.reign else { return };
        reign.note_heard(&renewal);
        if mutant(113) {
            return self.answer(now, state, &renewal, actions);
        }
        reign.waiting.insert(renewal.node.clone(), renewal);
        // A round that hangs is given up; those who waited for it are answered by the next.
        if reign.round.as_ref().is_none_or(|(_, since, _)| now.since(*since) >= interval) {
            self.begin_round(now, actions);
        }
    }

    fn begin_round(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let Some(reign) = &mut self.reign else { return };
        self.rounds += 1;
        let mut renewals = reign.round.take().map(|(_, _, renewals)| renewals).unwrap_or_default();
        renewals.append(&mut reign.waiting);
        reign.round = Some((self.rounds, now, renewals));
        actions.push(Action::Confirm { round: self.rounds });
    }

    fn on_confirmed(&mut self, now: Instant, state: &ClusterState, round: u64, actions: &mut Vec<Action>) {
        let Some(reign) = &mut self.reign else { return };
        let Some((_, _, renewals)) = reign.round.take_if(|(number, _, _)| *number == round) else { return };
        if !reign.waiting.is_empty() {
            self.begin_round(now, actions);
        }
        renewals.values().for_each(|renewal| self.answer(now, state, renewal, actions));
    }

    fn on_unconfirmed(&mut self, round: u64) {
        if let Some(reign) = &mut self.reign {
            // Nobody is answered; the next renewal begins a new round.
            reign.round.take_if(|(number, _, _)| *number == round);
        }
    }

    fn answer(&mut self, now: Instant, state: &ClusterState, renewal: &Renewal, actions: &mut Vec<Action>) {
        let Some(reign) = &mut self.reign else { return };
        if reign.is_deaf(now, &renewal.node, self.timing) {
            return;
        }
        let mut grants = renewal.grants.clone();
        grants.retain(|resource, epoch| {
            let is_open = reign.proposed.contains_key(resource);
            let record = state.grants.record(resource);
            let stands =
                |record: &Record| record.epoch == *epoch && record.is_held_by(&renewal.node, renewal.incarnation);
            !is_open && record.is_some_and(stands)
        });
        if latest(state, &renewal.node) != Some(renewal.incarnation) || grants.is_empty() {
            return;
        }
        for (resource, epoch) in &grants {
            reign.answered.insert(resource.clone(), (*epoch, now));
            if reign.forced.remove(resource).is_some() {
                actions.push(Action::Refuse { resource: resource.clone() });
            }
        }
        let first = Unheard { incarnation: renewal.incarnation, nonce: renewal.nonce, since: now };
        reign.unheard.entry(renewal.node.clone()).or_insert(first);
        let answer = Answer { nonce: renewal.nonce, grants };
        actions.push(Action::Answer { node: renewal.node.clone(), answer });
    }

    /// Proposes every grant that is wanted and may be proposed now.
    fn propose(&mut self, now: Instant, state: &ClusterState, actions: &mut Vec<Action>) {
        if let Some(reign) = &mut self.reign {
            let version = |resource: &str| state.grants.record(resource).map_or(0, |record| record.version);
            reign.forced.retain(|resource, force| force.version == version(resource));
        }
        let Some(reign) = &self.reign else { return };
        let resources: BTreeSet<&String> = self.wants.keys().chain(reign.forced.keys()).collect();
        let blank = Record::default();
        let mut due = Vec::new();
        for resource in resources {
            let record = state.grants.record(resource).unwrap_or(&blank);
            let is_free =
                !reign.proposed.contains_key(resource) && now >= reign.vacant_at(self.timing, resource, record);
            let is_free = is_free || mutant(123) && is_fenced(state, record);
            if let Some(grantee) = self.successor(state, resource, record).filter(|_| is_free) {
                due.push((resource.clone(), grantee, record));
            }
        }
        for (resource, grantee, record) in due {
            let entry = self.grant(now, &resource, grantee, record);
            actions.push(Action::Propose { resource, entry });
        }
    }

    fn grant(&mut self, now: Instant, resource: &str, grantee: Grantee, record: &Record) -> Entry {
        let reign = self.reign.as_mut().expect("only a leader proposes");
        reign.proposed.insert(resource.to_owned(), record.epoch);
        // Nothing has been renewed for the new holder yet; it gets the time for that before somebody else may follow.
        reign.answered.insert(resource.to_owned(), (record.epoch + 1, now));
        let judged = record.holder.is_some().then_some(reign.leader);
        let after = record.epoch;
        let mut name = |volume: &u16| (*volume, next_generation(&mut self.seed));
        match reign.forced.remove(resource) {
            Some(Force { version, lost, found, .. }) => {
                let generations = found.keys().map(&mut name).collect();
                Entry::Force { grantee, lost, version, found, generations, judged }
            }
            None => {
                let generations = record.generations.keys().map(&mut name).collect();
                Entry::Grant { grantee, after, generations, judged }
            }
        }
    }

    /// Who is to follow; `None` if all is as it should be, or cannot be.
    fn successor(&self, state: &ClusterState, resource: &str, record: &Record) -> Option<Grantee> {
        let reign = self.reign.as_ref()?;
        let force = reign.forced.get(resource);
        let node = force.map(|force| &force.node).or_else(|| self.wants.get(resource))?;
        let may_hold = record.candidates(|node| latest(state, node)).contains(&node.as_str()) || mutant(106);
        let incarnation = latest(state, node)?;
        let grantee = Grantee { node: node.clone(), incarnation };
        let is_new = record.holder.as_ref() != Some(&grantee);
        (force.is_some() || may_hold && is_new).then_some(grantee)
    }
}

impl Reign {
    fn new(leader: LeaderId, since: Instant) -> Self {
        Self {
            leader,
            since,
            round: None,
            waiting: BTreeMap::new(),
            answered: BTreeMap::new(),
            unheard: BTreeMap::new(),
            proposed: BTreeMap::new(),
            forced: BTreeMap::new(),
        }
    }

    /// From when on no lease of the present holder can live.
    fn vacant_at(&self, timing: Timing, resource: &str, record: &Record) -> Instant {
        if record.holder.is_none() || mutant(22) {
            return self.since;
        }
        let renewed = self.answered.get(resource).filter(|(epoch, _)| *epoch == record.epoch).map(|(_, at)| *at);
        let since = if mutant(114) { renewed.unwrap_or_default() } else { self.since.max(renewed.unwrap_or_default()) };
        since + timing.wait()
    }

    /// The holder shows which answers have arrived.
    fn note_heard(&mut self, renewal: &Renewal) {
        let has_heard = |first: &Unheard| {
            first.incarnation != renewal.incarnation || renewal.heard.is_some_and(|nonce| nonce >= first.nonce)
        };
        if self.unheard.get(&renewal.node).is_some_and(has_heard) {
            self.unheard.remove(&renewal.node);
        }
    }

    /// Whether answers have been lost for a whole lease: the holder stands still, and answering it would keep others waiting. If
    /// there is nobody who could follow by the time when somebody might, it gets another chance.
    fn is_deaf(&mut self, now: Instant, node: &str, timing: Timing) -> bool {
        let Some(first) = self.unheard.get(node) else { return false };
        let silence = now.since(first.since);
        if silence >= timing.lease() + timing.wait() + timing.renewal() {
            self.unheard.remove(node);
            return false;
        }
        silence >= timing.lease()
    }
}

fn latest(state: &ClusterState, node: &str) -> Option<Incarnation> {
    state.members.get(node)?.incarnation
}

/// Fencing says nothing here: a device may lie, and then only the lease keeps two nodes apart.
fn is_fenced(state: &ClusterState, record: &Record) -> bool {
    let node = record.holder.as_ref().and_then(|holder| state.status.nodes.get(&holder.node));
    node.is_some_and(|node| !node.is_member)
}

#[cfg(test)]
mod tests;

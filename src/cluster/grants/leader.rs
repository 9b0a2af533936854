//! The leader's side of the grant protocol: it tracks lease renewals, and decides when a successor may be proposed.
//!
//! A renewal is answered only for valid grants, and only after a majority has confirmed this leader in a round that
//! started after the renewal arrived. A successor is proposed once every lease that this or an earlier leader renewed
//! must have expired. Until that proposal is decided, renewals of the old grant are not answered.
//!
//! This state is not durable. So a process that becomes leader waits a full lease, even if Raft's term is the same as
//! before its restart.
//!
//! The caller chooses the successor, with `Want`.

use std::collections::{BTreeMap, BTreeSet};

use super::lease::{LeaseBounds, LeaseTiming, Renewal, RenewalReply};
use super::next_generation;
use crate::state::grants::record::{GrantEntry, Grantee, Record};
use crate::state::{ClusterState, Incarnation, LeaderId};
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;

/// An input to the leader's grant state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// This process has become the leader.
    Elected {
        /// The leader id that its log entries carry.
        leader: LeaderId,
        /// The start of a successor's wait: now, or the first fence request if the voter set was rewritten since.
        since: Instant,
    },
    /// This process is no longer the leader.
    Deposed,
    /// A holder asks to renew its leases.
    Renewal(Renewal),
    /// A majority has confirmed this leader.
    Confirmed {
        /// The round number from the `Confirm` action.
        round: u64,
    },
    /// A confirmation round has failed to reach a majority.
    Unconfirmed {
        /// The round number from the `Confirm` action.
        round: u64,
    },
    /// Sets the node that should get a resource's grant once it is free.
    Want {
        /// The resource's name.
        resource: String,
        /// The successor; `None` withdraws the request.
        node: Option<String>,
    },
    /// An operator forces a grant, which discards the data of the other replicas.
    Force {
        /// The resource's name.
        resource: String,
        /// The node that gets the grant.
        node: String,
        /// The other nodes in the in-sync set, which the operator declares lost.
        lost: BTreeSet<String>,
        /// The generation on the node's disk, by volume number.
        found: BTreeMap<u16, u64>,
    },
    /// A proposed grant was committed or refused. The state passed with this event includes the result.
    Decided {
        /// The resource's name.
        resource: String,
    },
    /// Log entries were applied, or `next_deadline` has been reached.
    Tick,
}

/// An action that the leader's grant state machine asks its caller to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Start a round in which a majority confirms this leader. Then wait until all entries are applied that were
    /// committed earlier or were in the log when this term began.
    Confirm {
        /// The round number, which is returned in `Confirmed`.
        round: u64,
    },
    /// Send the reply to a holder's renewal. It is not resent if it is lost.
    Answer {
        /// The holder's node.
        node: String,
        /// The reply, which lists the renewed leases.
        answer: RenewalReply,
    },
    /// Report that an operator's `Force` is refused, because the holder is alive and must release the resource first.
    Refuse {
        /// The resource's name.
        resource: String,
    },
    /// Append a grant entry as this leader. It must never be forwarded to another leader.
    Propose {
        /// The resource's name.
        resource: String,
        /// The change to the grant record.
        entry: GrantEntry,
    },
}

/// The leader's state machine for grants: it answers lease renewals and proposes successors.
#[derive(Clone, Debug)]
pub struct Leader {
    bounds: LeaseBounds,
    /// The seed for new generation UUIDs.
    seed: u64,
    round_count: u64,
    /// The wanted holder of each resource.
    wanted_holders: BTreeMap<String, String>,
    /// By resource, the new daemon that wants to continue a tenure, and the epoch that its grant must follow.
    claims: BTreeMap<String, (Grantee, u64)>,
    term: Option<TermState>,
}

/// The grant state for one term of this process as leader.
#[derive(Clone, Debug)]
struct TermState {
    leader: LeaderId,
    since: Instant,
    /// The running confirmation rounds, oldest first.
    rounds: Vec<ConfirmationRound>,
    /// The latest renewal of each node that arrived after the newest round started.
    waiting: BTreeMap<String, Renewal>,
    /// By resource: which epoch was renewed last, and when that was answered.
    last_renewed: BTreeMap<String, (u64, Instant)>,
    /// By node: the first reply that it has not acknowledged.
    unacknowledged: BTreeMap<String, UnacknowledgedReply>,
    /// By resource: the epoch of the grant whose successor is proposed but undecided.
    proposed: BTreeMap<String, u64>,
    forced: BTreeMap<String, PendingForce>,
}

#[derive(Clone, Debug)]
struct ConfirmationRound {
    number: u64,
    since: Instant,
    /// The renewals that arrived before its start, by node. A later round answers them too.
    renewals: BTreeMap<String, Renewal>,
}

#[derive(Clone, Copy, Debug)]
struct UnacknowledgedReply {
    incarnation: Incarnation,
    nonce: u64,
    since: Instant,
}

#[derive(Clone, Debug)]
struct PendingForce {
    /// The record's version when the operator gave the command. Any later change voids it.
    version: u64,
    node: String,
    lost: BTreeSet<String>,
    found: BTreeMap<u16, u64>,
}

impl Leader {
    /// Creates the state machine, not yet leading. `seed` must differ for each process.
    #[must_use]
    pub fn new(timing: LeaseTiming, seed: u64) -> Self {
        let bounds = LeaseBounds::new(timing);
        Self { bounds, seed, round_count: 0, wanted_holders: BTreeMap::new(), claims: BTreeMap::new(), term: None }
    }

    /// Processes an event and appends the resulting actions. `state` is this member's applied state.
    pub fn handle(&mut self, now: Instant, state: &ClusterState, event: Event, actions: &mut Vec<Action>) {
        match event {
            Event::Elected { leader, since } => self.term = Some(TermState::new(leader, since)),
            Event::Deposed => self.term = None,
            Event::Renewal(renewal) => self.on_renewal(now, state, renewal, actions),
            Event::Confirmed { round } => self.on_confirmed(now, state, round, actions),
            Event::Unconfirmed { round } => self.on_unconfirmed(round),
            Event::Want { resource, node: Some(node) } => _ = self.wanted_holders.insert(resource, node),
            Event::Want { resource, node: None } => _ = self.wanted_holders.remove(&resource),
            Event::Force { resource, node, lost, found } => {
                let version = state.grants.record(&resource).map_or(0, |record| record.version);
                if let Some(term) = &mut self.term {
                    term.forced.insert(resource, PendingForce { version, node, lost, found });
                }
            }
            Event::Decided { resource } => {
                if let Some(term) = &mut self.term {
                    term.proposed.remove(&resource);
                    if term.last_renewed.len() > 2 * state.grants.records().count() {
                        let is_known =
                            |name: &String| term.proposed.contains_key(name) || state.grants.record(name).is_some();
                        term.last_renewed.retain(|name, _| *name == resource || is_known(name));
                    }
                }
            }
            Event::Tick => {}
        }
        self.propose(now, state, actions);
    }

    /// When the caller must send `Tick` if no other event occurs.
    #[must_use]
    pub fn next_deadline(&self, state: &ClusterState) -> Option<Instant> {
        let term = self.term.as_ref()?;
        let resources = self.wanted_holders.keys().chain(self.claims.keys()).chain(term.forced.keys());
        let open = resources.filter(|resource| !term.proposed.contains_key(*resource));
        let due = |resource: &String| {
            let record = state.grants.record(resource)?;
            self.successor(state, resource, record)?;
            Some(term.leases_expired_at(self.bounds, state, resource, record))
        };
        open.filter_map(due).min()
    }

    /// Replaces the claims of new daemons. A claim is void once its daemon has restarted or another grant was made.
    pub(crate) fn set_claims(&mut self, claims: BTreeMap<String, (Grantee, u64)>) {
        self.claims = claims;
    }

    pub(crate) fn set_bounds(&mut self, bounds: LeaseBounds) {
        self.bounds = bounds;
    }

    /// Whether this process is the leader, as far as it knows.
    #[must_use]
    pub fn is_leading(&self) -> bool {
        self.term.is_some()
    }

    fn on_renewal(&mut self, now: Instant, state: &ClusterState, renewal: Renewal, actions: &mut Vec<Action>) {
        let interval = self.bounds.initial.in_force(state).renewal();
        let Some(term) = &mut self.term else { return };
        term.record_acknowledgement(&renewal);
        if Mutant::RenewWithoutMajority.active() {
            return self.reply_to_renewal(now, state, &renewal, actions);
        }
        term.waiting.insert(renewal.node.clone(), renewal);
        // Do not wait for a round that may hang. It stays valid, because every round may be that slow.
        if term.rounds.last().is_none_or(|round| now.since(round.since) >= interval) {
            self.begin_round(now, state, actions);
        }
    }

    fn begin_round(&mut self, now: Instant, state: &ClusterState, actions: &mut Vec<Action>) {
        let Some(term) = &mut self.term else { return };
        self.round_count += 1;
        // The leases that an older round would renew have expired already.
        let lease = self.bounds.initial.in_force(state).lease();
        term.rounds.retain(|round| now.since(round.since) < lease);
        let renewals = std::mem::take(&mut term.waiting);
        term.rounds.push(ConfirmationRound { number: self.round_count, since: now, renewals });
        actions.push(Action::Confirm { round: self.round_count });
    }

    fn on_confirmed(&mut self, now: Instant, state: &ClusterState, round: u64, actions: &mut Vec<Action>) {
        let Some(term) = &mut self.term else { return };
        let Some(position) = term.rounds.iter().position(|it| it.number == round) else { return };
        let mut renewals = BTreeMap::new();
        for confirmed in term.rounds.drain(..=position) {
            renewals.extend(confirmed.renewals);
        }
        if !term.waiting.is_empty() {
            self.begin_round(now, state, actions);
        }
        renewals.values().for_each(|renewal| self.reply_to_renewal(now, state, renewal, actions));
    }

    fn on_unconfirmed(&mut self, round: u64) {
        if let Some(term) = &mut self.term {
            // Its renewals get no reply. The next renewal starts a new round.
            term.rounds.retain(|it| it.number != round);
        }
    }

    fn reply_to_renewal(&mut self, now: Instant, state: &ClusterState, renewal: &Renewal, actions: &mut Vec<Action>) {
        let Some(term) = &mut self.term else { return };
        if term.is_missing_replies(now, &renewal.node, self.bounds.of(state, &renewal.node)) {
            return;
        }
        let mut grants = renewal.grants.clone();
        grants.retain(|resource, epoch| {
            let has_pending_proposal = term.proposed.contains_key(resource);
            let record = state.grants.record(resource);
            let is_valid =
                |record: &Record| record.epoch == *epoch && record.is_held_by(&renewal.node, renewal.incarnation);
            !has_pending_proposal && record.is_some_and(is_valid)
        });
        if latest(state, &renewal.node) != Some(renewal.incarnation) || grants.is_empty() {
            return;
        }
        for (resource, epoch) in &grants {
            term.last_renewed.insert(resource.clone(), (*epoch, now));
            if term.forced.remove(resource).is_some() {
                actions.push(Action::Refuse { resource: resource.clone() });
            }
        }
        let first = UnacknowledgedReply { incarnation: renewal.incarnation, nonce: renewal.nonce, since: now };
        term.unacknowledged.entry(renewal.node.clone()).or_insert(first);
        let reply = RenewalReply { nonce: renewal.nonce, grants };
        actions.push(Action::Answer { node: renewal.node.clone(), answer: reply });
    }

    /// Proposes every grant that is wanted and may be proposed now.
    fn propose(&mut self, now: Instant, state: &ClusterState, actions: &mut Vec<Action>) {
        if let Some(term) = &mut self.term {
            let version = |resource: &str| state.grants.record(resource).map_or(0, |record| record.version);
            term.forced.retain(|resource, force| force.version == version(resource));
        }
        let Some(term) = &self.term else { return };
        let resources: BTreeSet<&String> =
            self.wanted_holders.keys().chain(self.claims.keys()).chain(term.forced.keys()).collect();
        let blank = Record::default();
        let mut due = Vec::new();
        for resource in resources {
            let record = state.grants.record(resource).unwrap_or(&blank);
            let is_free = !term.proposed.contains_key(resource)
                && now >= term.leases_expired_at(self.bounds, state, resource, record);
            let is_free = is_free || Mutant::FencingShortensLease.active() && is_fenced(state, record);
            if let Some(grantee) = self.successor(state, resource, record).filter(|_| is_free) {
                due.push((resource.clone(), grantee, record));
            }
        }
        for (resource, grantee, record) in due {
            let entry = self.grant(now, &resource, grantee, record);
            actions.push(Action::Propose { resource, entry });
        }
    }

    fn grant(&mut self, now: Instant, resource: &str, grantee: Grantee, record: &Record) -> GrantEntry {
        let term = self.term.as_mut().expect("only a leader proposes");
        term.proposed.insert(resource.to_owned(), record.epoch);
        // Give the new holder time for its first renewal before another node can replace it.
        term.last_renewed.insert(resource.to_owned(), (record.epoch + 1, now));
        let expiry_checked_by = record.holder.is_some().then_some(term.leader);
        let after = record.epoch;
        let mut name = |volume: &u16| (*volume, next_generation(&mut self.seed));
        match term.forced.remove(resource) {
            Some(PendingForce { version, lost, found, .. }) => {
                let generations = found.keys().map(&mut name).collect();
                GrantEntry::Force { grantee, lost, version, found, generations, expiry_checked_by }
            }
            None => {
                let generations = record.generations.keys().map(&mut name).collect();
                GrantEntry::Grant { grantee, after, generations, expiry_checked_by }
            }
        }
    }

    /// The node to grant the resource to; `None` if no change is wanted or the wanted node is not eligible.
    fn successor(&self, state: &ClusterState, resource: &str, record: &Record) -> Option<Grantee> {
        let term = self.term.as_ref()?;
        let force = term.forced.get(resource);
        let is_valid = |(grantee, epoch): &&(Grantee, u64)| {
            *epoch == record.epoch && latest(state, &grantee.node) == Some(grantee.incarnation)
        };
        let claimant = self.claims.get(resource).filter(is_valid).map(|(grantee, _)| &grantee.node);
        let node = force.map(|force| &force.node).or(claimant).or_else(|| self.wanted_holders.get(resource))?;
        let may_hold = record.candidates(|node| latest(state, node)).contains(&node.as_str())
            || can_serve_diskless(state, resource, record, node, claimant.is_some())
            || Mutant::GrantToAnyReplica.active();
        let incarnation = latest(state, node)?;
        let grantee = Grantee { node: node.clone(), incarnation };
        let is_new = record.holder.as_ref() != Some(&grantee);
        (force.is_some() || may_hold && is_new).then_some(grantee)
    }
}

impl TermState {
    fn new(leader: LeaderId, since: Instant) -> Self {
        Self {
            leader,
            since,
            rounds: Vec::new(),
            waiting: BTreeMap::new(),
            last_renewed: BTreeMap::new(),
            unacknowledged: BTreeMap::new(),
            proposed: BTreeMap::new(),
            forced: BTreeMap::new(),
        }
    }

    /// The time after which every lease of the current holder must have expired.
    fn leases_expired_at(&self, bounds: LeaseBounds, state: &ClusterState, resource: &str, record: &Record) -> Instant {
        let Some(holder) = record.holder.as_ref().filter(|_| !Mutant::PromoteBeforeLeaseEnds.active()) else {
            return self.since;
        };
        let renewed = self.last_renewed.get(resource).filter(|(epoch, _)| *epoch == record.epoch).map(|(_, at)| *at);
        let since = if Mutant::NewLeaderSkipsLeaseWait.active() {
            renewed.unwrap_or_default()
        } else {
            self.since.max(renewed.unwrap_or_default())
        };
        since + bounds.of(state, &holder.node).wait()
    }

    /// Records which replies the holder has received, according to its renewal.
    fn record_acknowledgement(&mut self, renewal: &Renewal) {
        let has_acknowledged = |first: &UnacknowledgedReply| {
            first.incarnation != renewal.incarnation || renewal.last_reply.is_some_and(|nonce| nonce >= first.nonce)
        };
        if self.unacknowledged.get(&renewal.node).is_some_and(has_acknowledged) {
            self.unacknowledged.remove(&renewal.node);
        }
    }

    /// Whether the holder has missed all replies for a whole lease. It is then not serving, and further replies would
    /// block a successor. Replies resume if no successor has taken over by the time that one could.
    fn is_missing_replies(&mut self, now: Instant, node: &str, timing: LeaseTiming) -> bool {
        let Some(first) = self.unacknowledged.get(node) else { return false };
        let silence = now.since(first.since);
        if silence >= timing.lease() + timing.wait() + timing.renewal() {
            self.unacknowledged.remove(node);
            return false;
        }
        silence >= timing.lease()
    }
}

fn latest(state: &ClusterState, node: &str) -> Option<Incarnation> {
    state.members.get(node)?.incarnation
}

/// Whether a diskless host of a multi-copy resource can be granted it. With a claim, so can a holder whose copy is behind.
fn can_serve_diskless(state: &ClusterState, resource: &str, record: &Record, node: &str, is_claimed: bool) -> bool {
    let is_fit = record.unfit.get(node).is_none_or(|unfit| latest(state, node) != Some(*unfit));
    is_fit
        && state.grants.copies(resource).is_some_and(|copies| {
            if is_claimed {
                copies.can_continue_without_copy(record, node)
            } else {
                copies.can_serve_diskless(record, node)
            }
        })
}

/// Whether the holder's node is offline or fenced. This must not shorten the wait: a device may report false success,
/// and then only the lease separates two nodes.
fn is_fenced(state: &ClusterState, record: &Record) -> bool {
    let node = record.holder.as_ref().and_then(|holder| state.status.nodes.get(&holder.node));
    node.is_some_and(|node| !node.is_member)
}

#[cfg(test)]
mod tests;

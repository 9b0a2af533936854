//! The holder's decisions about the in-sync set of one multi-copy resource.
//!
//! The tracker compares the replica's report with the grant record, and proposes the most urgent change. A proposal gets
//! no reply, so it is repeated until the record or the report makes it unnecessary.
//!
//! ```text
//!   synchronized ─▶ joining (required in the view) ─▶ confirmed by the replica ─▶ `AddInSync` ─▶ in the in-sync set
//!   required ─▶ not synchronized ─▶ failed ─▶ `Drop`, unless too few copies would remain
//! ```
//!
//! Invariant: a copy for which `AddInSync` was proposed stays required for as long as the record has the version in that
//! proposal. The proposal can commit until then, even after the replica was demoted and promoted again.
//!
//! Not here: the lease and the promotion steps (`lease_state`), and sending the view (`controller`).

use std::collections::{BTreeMap, BTreeSet};

use super::lease::LeaseTiming;
use crate::state::catalog::MINIMUM_LEVEL;
use crate::state::catalog::is_online;
use crate::state::grants::copies::{CopyEntry, CopyRecord};
use crate::state::grants::record::{GrantEntry, Grantee, HolderClaim, Record};
use crate::state::{ClusterState, Entry, Incarnation};
use shimai_model::copies::{CopyReport, CopyState};
use shimai_model::mutants::Mutant;
use shimai_model::time::{Instant, earlier};

/// The leases from the first write of a generation to the next generation: 9 s by default.
const GENERATION_LEASES: u32 = 6;

/// A larger catalog waits one lease for so many volumes, which limits the load on the log.
const VOLUMES_PER_LEASE: usize = 4;

/// What the tracker decides on.
pub(crate) struct TrackerInput<'a> {
    pub(crate) now: Instant,
    pub(crate) timing: LeaseTiming,
    /// This node, and the incarnation of its daemon.
    pub(crate) node: &'a str,
    pub(crate) incarnation: Incarnation,
    pub(crate) state: &'a ClusterState,
    pub(crate) resource: &'a str,
    /// The epoch of the grant, if this process holds the resource and has not demoted it.
    pub(crate) epoch: Option<u64>,
    /// The replica's latest report.
    pub(crate) report: Option<&'a CopyReport>,
}

/// An action that the tracker asks its caller to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TrackerAction {
    /// Propose this entry once.
    Propose(Box<Entry>),
    /// Demote the replica and release the grant, because the Primary has no copy to read.
    Release,
}

/// The tracker of one resource on one node.
#[derive(Debug, Default)]
pub(crate) struct CopyTracker {
    joining: Option<Joining>,
    /// The epoch under which the Primary lost its source copy, and when. That grant is released in any case.
    source_loss: Option<(u64, Instant)>,
    /// `None` unless the replica is Primary under this node's grant.
    period: Option<PrimaryPeriod>,
    /// The last proposal, and when it was made.
    last_proposal: Option<(Box<Entry>, Instant)>,
    next_deadline: Option<Instant>,
}

/// A copy that is about to join the in-sync set, or to have its incarnation there renewed.
#[derive(Debug)]
struct Joining {
    replica: Grantee,
    /// The version of the record. The join is void once the record has another.
    version: u64,
    /// The number of the first view that requires the copy; `None` until that view exists.
    view_number: Option<u64>,
    is_proposed: bool,
}

/// The state while the replica is Primary.
#[derive(Debug, Default)]
struct PrimaryPeriod {
    epoch: u64,
    /// Whether the reply gate was open in the last report that had a source copy.
    was_gate_open: bool,
    /// Since when the Primary waits for a source copy.
    sourceless_since: Option<Instant>,
    /// The other members of the in-sync set that are not synchronized, each with the time since then.
    unsynchronized: BTreeMap<String, Instant>,
    /// The members that have failed, and are not catching up.
    unreachable: BTreeSet<String>,
    /// The last generation with writes, and when the first was reported.
    first_write: Option<(u64, Instant)>,
}

/// The input while the replica is Primary, with the records looked up.
struct Primary<'a> {
    input: &'a TrackerInput<'a>,
    record: &'a Record,
    copies: &'a CopyRecord,
    report: &'a CopyReport,
    claim: HolderClaim,
}

impl CopyTracker {
    /// Returns the action that is due, if any. Call it whenever the input may have changed.
    pub(crate) fn settle(&mut self, input: &TrackerInput<'_>) -> Option<TrackerAction> {
        self.next_deadline = None;
        let record = input.state.grants.record(input.resource);
        self.joining.take_if(|joining| record.is_none_or(|record| record.version != joining.version));
        self.source_loss.take_if(|(epoch, _)| Some(*epoch) != input.epoch);
        let Some(primary) = Primary::new(input) else {
            self.joining.take_if(|joining| !joining.is_proposed);
            self.period = None;
            return self.source_loss.map(|_| TrackerAction::Release);
        };
        let epoch = primary.claim.epoch;
        let known = self.period.take().filter(|period| period.epoch == epoch);
        let mut period = known.unwrap_or(PrimaryPeriod { epoch, ..PrimaryPeriod::default() });
        let action = match self.decide(&primary, &mut period) {
            Some(TrackerAction::Propose(entry)) => self.propose(input, entry),
            action => action,
        };
        self.period = Some(period);
        action
    }

    /// The copy that writes must wait for although `record` may not list it.
    pub(crate) fn joining(&self, record: &Record) -> Option<&str> {
        let is_open = |it: &&Joining| it.version == record.version && !Mutant::JoiningCopyNotRequired.active();
        self.joining.as_ref().filter(is_open).map(|joining| joining.replica.node.as_str())
    }

    /// Notes the number of the current view, which was built with [`Self::joining`].
    pub(crate) fn on_view(&mut self, number: u64) {
        if let Some(joining) = &mut self.joining {
            joining.view_number.get_or_insert(number);
        }
    }

    /// True if this member of the in-sync set has failed, and is not catching up.
    pub(crate) fn is_unreachable(&self, node: &str) -> bool {
        self.period.as_ref().is_some_and(|period| period.unreachable.contains(node))
    }

    /// When [`Self::settle`] must be called again. It is later than the last call.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.next_deadline
    }

    /// True once `deadline` is reached. Until then it is a deadline of the tracker.
    fn is_due(&mut self, now: Instant, deadline: Instant) -> bool {
        self.next_deadline = earlier(self.next_deadline, Some(deadline).filter(|deadline| now < *deadline));
        now >= deadline
    }

    /// Lets a proposal through if it is new, or was last made a renewal interval ago.
    fn propose(&mut self, input: &TrackerInput<'_>, entry: Box<Entry>) -> Option<TrackerAction> {
        let interval = input.timing.renewal();
        let proposed_at = self.last_proposal.as_ref().filter(|(last, _)| *last == entry).map(|(_, at)| *at);
        if proposed_at.is_some_and(|at| !self.is_due(input.now, at + interval)) {
            return None;
        }
        self.last_proposal = Some((entry.clone(), input.now));
        self.next_deadline = earlier(self.next_deadline, Some(input.now + interval));
        Some(TrackerAction::Propose(entry))
    }

    fn decide(&mut self, primary: &Primary<'_>, period: &mut PrimaryPeriod) -> Option<TrackerAction> {
        let TrackerInput { now, timing, .. } = *primary.input;
        if primary.report.has_lost_source {
            self.source_loss.get_or_insert((period.epoch, now));
        }
        if let Some((_, lost_at)) = self.source_loss {
            // With the gate open, the other members were synchronized, and each can serve.
            let drops_itself =
                period.was_gate_open && primary.can_drop_own_copy() && !self.is_due(now, lost_at + timing.lease());
            return Some(if drops_itself { primary.drop_copy(primary.input.node) } else { TrackerAction::Release });
        }
        period.was_gate_open = primary.report.is_gate_open;
        if !primary.report.has_source {
            let since = *period.sourceless_since.get_or_insert(now);
            return self.is_due(now, since + timing.lease() * 2).then_some(TrackerAction::Release);
        }
        period.sourceless_since = None;
        let failed = self.update_failures(primary, period);
        if let Some(node) = self.abandon_join(primary) {
            return Some(primary.drop_copy(&node));
        }
        let leaving =
            primary.own_copy_to_drop().or_else(|| primary.unusable_member()).or_else(|| primary.failed_member(&failed));
        if let Some(node) = leaving.or_else(|| primary.unwanted_member()) {
            return Some(primary.drop_copy(node));
        }
        if self.joining.is_none() {
            let version = primary.claim.version;
            self.joining = primary.next_joiner().map(|replica| Joining {
                replica,
                version,
                view_number: None,
                is_proposed: false,
            });
        }
        match &mut self.joining {
            Some(joining) => primary.count_if_confirmed(joining),
            None => primary
                .slot_merge()
                .or_else(|| primary.stored_generation())
                .or_else(|| self.next_generation(primary, period)),
        }
    }

    /// Proposes `Advance` some time after the first write of the current generation.
    fn next_generation(&mut self, primary: &Primary<'_>, period: &mut PrimaryPeriod) -> Option<TrackerAction> {
        let TrackerInput { now, timing, state, .. } = *primary.input;
        // This entry is no transaction, so it does not raise the level by itself.
        let is_supported = state.required_level() >= MINIMUM_LEVEL && !Mutant::GenerationDoesNotAdvance.active();
        let number = primary.report.written_number.filter(|number| *number == primary.copies.number && is_supported)?;
        period.first_write.take_if(|(known, _)| *known != number);
        let (_, since) = *period.first_write.get_or_insert((number, now));
        let leases = GENERATION_LEASES.max((state.catalog.volumes.len() / VOLUMES_PER_LEASE) as u32);
        self.is_due(now, since + timing.lease() * leases)
            .then(|| primary.copy_entry(CopyEntry::Advance { claim: primary.claim }))
    }

    /// Returns the other members of the in-sync set that have failed: they are offline or unusable, or were not
    /// synchronized in time.
    fn update_failures<'a>(&mut self, primary: &Primary<'a>, period: &mut PrimaryPeriod) -> Vec<&'a str> {
        let TrackerInput { now, timing, .. } = *primary.input;
        let is_behind = |node: &str| primary.record.counted.contains_key(node) && !primary.is_synchronized(node);
        period.unsynchronized.retain(|node, _| is_behind(node));
        period.unreachable.clear();
        let mut failed = Vec::new();
        for node in primary.other_members().filter(|node| is_behind(node)) {
            let since = *period.unsynchronized.entry(node.to_owned()).or_insert(now);
            let state = Some(primary.state_of(node)).filter(|_| is_online(primary.input.state, node));
            let (has_failed, is_reachable) = match state {
                None | Some(CopyState::Unusable) => (true, false),
                Some(CopyState::Disconnected) => (self.is_due(now, since + timing.lease() / 2), false),
                Some(_) => (self.is_due(now, since + timing.lease()), true),
            };
            failed.extend(has_failed.then_some(node));
            period.unreachable.extend((has_failed && !is_reachable).then(|| node.to_owned()));
        }
        failed
    }

    /// Ends the join of a copy that is no longer synchronized. Returns its node if a `Drop` must void its `AddInSync` first.
    fn abandon_join(&mut self, primary: &Primary<'_>) -> Option<String> {
        let Joining { replica, is_proposed, .. } = self.joining.as_ref()?;
        if primary.joinable_incarnation(&replica.node) == Some(replica.incarnation) {
            return None;
        }
        if *is_proposed && !primary.record.counted.contains_key(&replica.node) {
            return Some(replica.node.clone());
        }
        self.joining = None;
        None
    }
}

impl<'a> Primary<'a> {
    /// `None` unless the replica is Primary under this node's grant.
    fn new(input: &'a TrackerInput<'a>) -> Option<Self> {
        let record = input.state.grants.record(input.resource)?;
        let copies = input.state.grants.copies(input.resource)?;
        let epoch = input.epoch.filter(|epoch| *epoch == record.epoch)?;
        let report = input.report.filter(|report| report.primary_epoch == Some(epoch))?;
        let claim = HolderClaim { epoch, incarnation: input.incarnation, version: record.version };
        Some(Self { input, record, copies, report, claim })
    }

    fn site(&self) -> u8 {
        self.copies.serving_site(self.record)
    }

    fn minimum(&self) -> usize {
        self.copies.minimum(self.site())
    }

    /// The members of the in-sync set other than the holder.
    fn other_members(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        let record = self.record;
        let own = self.input.node;
        record.counted.keys().map(String::as_str).filter(move |node| *node != own)
    }

    fn state_of(&self, node: &str) -> CopyState {
        self.report.peers.get(node).map_or(CopyState::Disconnected, |peer| peer.state)
    }

    /// True for a synchronized copy, which may be the holder's. An offline node is not, whatever the last report says.
    fn is_synchronized(&self, node: &str) -> bool {
        if node == self.input.node {
            return !self.report.is_own_copy_behind;
        }
        self.state_of(node) == CopyState::Synchronized && is_online(self.input.state, node)
    }

    /// True if the copy belongs in the in-sync set: it stays, and is in the holder's site or the site that should serve.
    fn is_wanted(&self, node: &str) -> bool {
        let set = &self.copies.set;
        let is_in_site = set.site_of(node).is_some_and(|site| site == self.site() || site == set.site);
        set.has_copy(node) && is_in_site && !self.copies.is_leaving(self.record, node)
    }

    fn can_drop_own_copy(&self) -> bool {
        self.record.counted.contains_key(self.input.node)
            && self.other_members().any(|node| is_online(self.input.state, node))
    }

    /// The holder, if it continues without its copy and another member can take that copy's place.
    fn own_copy_to_drop(&self) -> Option<&'a str> {
        let is_due = self.report.is_own_copy_behind && self.record.counted.contains_key(self.input.node);
        (is_due && self.other_members().any(|node| self.is_synchronized(node))).then_some(self.input.node)
    }

    /// A member whose disk has failed or is blank. It is no copy any more, so the minimum does not protect it.
    fn unusable_member(&self) -> Option<&'a str> {
        self.other_members().find(|node| self.state_of(node) == CopyState::Unusable && self.record.counted.len() > 1)
    }

    /// A failed member, if the members that have not failed reach the minimum. Otherwise a `Drop` would not open the
    /// reply gate, and would only remove a copy that can take over.
    fn failed_member(&self, failed: &[&'a str]) -> Option<&'a str> {
        let minimum = if Mutant::DropBelowMinimum.active() { 1 } else { self.minimum() };
        // When all links fail, their timeouts end one after the other.
        let away =
            self.other_members().filter(|node| failed.contains(node) || self.state_of(node) == CopyState::Disconnected);
        let own = usize::from(self.record.counted.contains_key(self.input.node) && !self.report.is_own_copy_behind);
        failed.first().copied().filter(|_| own + self.other_members().count() - away.count() >= minimum)
    }

    /// A member that is leaving or in another site, once the copies that stay reach the minimum without it.
    fn unwanted_member(&self) -> Option<&'a str> {
        let node = self.other_members().find(|node| !self.is_wanted(node))?;
        let members = self.copies.members_in(self.record, self.site());
        let staying = members.filter(|node| self.is_wanted(node) && self.is_synchronized(node));
        (staying.count() >= self.minimum()).then_some(node)
    }

    /// The incarnation with which a wanted, synchronized copy can be counted. The log must know it, or `AddInSync` is refused.
    fn joinable_incarnation(&self, node: &str) -> Option<Incarnation> {
        let incarnation =
            if node == self.input.node { self.input.incarnation } else { self.report.peers.get(node)?.incarnation? };
        let is_latest = self.input.state.start_of(node) == Some(incarnation);
        (is_latest && self.is_synchronized(node) && self.is_wanted(node)).then_some(incarnation)
    }

    /// A copy that can be counted, and is outside the in-sync set, has restarted, or was found unfit.
    fn next_joiner(&self) -> Option<Grantee> {
        let own = Some(self.input.node).filter(|own| !self.record.counted.contains_key(*own));
        self.report.peers.keys().map(String::as_str).chain(own).find_map(|node| {
            let incarnation = self.joinable_incarnation(node)?;
            let is_new = self.record.counted.get(node) != Some(&incarnation) || self.record.unfit.contains_key(node);
            is_new.then(|| Grantee { node: node.to_owned(), incarnation })
        })
    }

    /// Proposes `AddInSync` once the replica requires the copy, and the copy has confirmed every earlier write.
    fn count_if_confirmed(&self, joining: &mut Joining) -> Option<TrackerAction> {
        let is_required = joining.view_number.is_some_and(|number| self.report.view_number >= number);
        let is_confirmed = joining.replica.node == self.input.node
            || self.report.peers.get(&joining.replica.node).is_some_and(|peer| peer.is_confirmed);
        let may_count = is_required && is_confirmed || Mutant::JoiningCopyNotRequired.active();
        joining.is_proposed |= may_count;
        may_count
            .then(|| self.grant_entry(GrantEntry::AddInSync { claim: self.claim, replica: joining.replica.clone() }))
    }

    fn slot_merge(&self) -> Option<TrackerAction> {
        let is_due = self.report.needs_slot_merge && self.copies.merge_epoch != self.claim.epoch;
        is_due.then(|| self.copy_entry(CopyEntry::MergeSlots { claim: self.claim }))
    }

    /// Proposes `GenerationStored` once the holder's copy and all synchronized ones have the current generation.
    fn stored_generation(&self) -> Option<TrackerAction> {
        let own = self.input.node;
        let number = self.copies.number;
        let nodes = || self.copies.set.copies().map(|(node, _)| node).filter(|node| self.is_synchronized(node));
        let stored_on = |node: &str| match node == own {
            true => self.report.stored_number,
            false => self.report.peers.get(node)?.stored_number,
        };
        let is_due = nodes().all(|node| stored_on(node) == Some(number))
            && nodes().any(|node| self.copies.is_news(node, number));
        is_due.then(|| {
            let nodes = nodes().map(str::to_owned).collect();
            self.copy_entry(CopyEntry::GenerationStored { claim: self.claim, number, nodes })
        })
    }

    fn drop_copy(&self, node: &str) -> TrackerAction {
        self.grant_entry(GrantEntry::Drop { claim: self.claim, node: node.to_owned(), generations: BTreeMap::new() })
    }

    fn grant_entry(&self, entry: GrantEntry) -> TrackerAction {
        TrackerAction::Propose(Box::new(Entry::Grant { resource: self.input.resource.to_owned(), entry }))
    }

    fn copy_entry(&self, entry: CopyEntry) -> TrackerAction {
        let TrackerInput { node, resource, .. } = *self.input;
        TrackerAction::Propose(Box::new(Entry::Copies { proposer: node.into(), resource: resource.into(), entry }))
    }
}

#[cfg(test)]
mod tests;

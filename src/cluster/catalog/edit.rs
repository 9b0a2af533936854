//! A change of the catalog in preparation.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::promises::{self, Consent, ReviewOptions, Verdict};
use super::{Catalog, Disk, DiskId, GrantChange, Volume};
use crate::commands::{self, limits};
use crate::configuration::Configuration;
use crate::scheduler::{bans, effective};
use crate::state::catalog::kept_services::KeptServices;
use crate::state::catalog::transaction::{
    MINIMUM_LEVEL, ReviewedState, SAFE_DEFAULTS_LEVEL, Transaction, grant_version,
};
use crate::state::storage::StorageEvent;
use crate::state::timeline::EventKind;
use crate::state::timeouts::Timeouts;
use crate::state::voting::VotingChange;
use crate::state::{ClusterState, Entry, Revision};
use crate::status::Timestamp;
use shimai_model::Error;
use shimai_model::text::single_line;

/// A working copy of the catalog, with the changes of grant records and cluster resources that belong to it. All of it is committed
/// in one log entry, or none of it.
#[derive(Debug)]
pub struct Edit<'a> {
    /// The state that the change is based on. It does not show the change.
    pub state: &'a ClusterState,
    /// The catalog with the changes so far.
    pub catalog: Catalog,
    /// The wall-clock time of the proposing member.
    pub now: Timestamp,
    seed: u64,
    grants: Vec<(String, u64, GrantChange)>,
    events: Vec<StorageEvent>,
    configuration: Option<Configuration>,
    descriptions: Vec<String>,
    /// The operator who has replaced the configuration. Otherwise the revision names the proposing member.
    author: Option<String>,
    voting: Option<VotingChange>,
    timeouts: Option<Timeouts>,
    leaving: Option<String>,
    level: u32,
    /// Whether the higher level is a change by itself.
    raises_level: bool,
}

impl<'a> Edit<'a> {
    /// Begins a change. `seed` must be random, because the ids of disks come from it.
    #[must_use]
    pub fn new(state: &'a ClusterState, now: Timestamp, seed: u64) -> Self {
        let grants = Vec::new();
        let events = Vec::new();
        let descriptions = Vec::new();
        Self {
            state,
            catalog: Catalog::clone(&state.catalog),
            now,
            seed,
            grants,
            events,
            configuration: None,
            descriptions,
            author: None,
            voting: None,
            timeouts: None,
            leaving: None,
            level: MINIMUM_LEVEL,
            raises_level: false,
        }
    }

    /// The next number of a sequence that does not repeat (SplitMix64).
    pub fn random(&mut self) -> u64 {
        self.seed = self.seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.seed ^ (self.seed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// The volume of that name, for modification.
    ///
    /// # Errors
    /// There is none.
    pub fn volume(&mut self, name: &str) -> Result<&mut Volume, Error> {
        self.catalog.volume(name)?;
        Ok(self.catalog.volumes.get_mut(name).expect("it was just found"))
    }

    /// A disk with a new id, which no node has built yet.
    pub fn new_disk(&mut self, volume: &str, pool: &str) -> Disk {
        Disk { id: DiskId(self.random()), volume: volume.into(), pool: Some(pool.into()), ..Disk::default() }
    }

    /// Changes a grant record. The whole edit is void if that record changes before it is committed.
    pub fn change_grant(&mut self, resource: &str, change: GrantChange) {
        self.grants.push((resource.into(), grant_version(self.state, resource), change));
    }

    /// Declares that the change uses a field or an operation of [`SAFE_DEFAULTS_LEVEL`]. The change is refused while a member has a lower
    /// level, and such a program cannot be a member once the change is committed.
    pub fn require_safe_defaults_level(&mut self) {
        self.level = self.level.max(SAFE_DEFAULTS_LEVEL);
    }

    /// Makes the level of the edit a change by itself, if the cluster has a lower one.
    pub fn raise_level(&mut self) {
        self.raises_level = self.state.required_level() < self.level;
    }

    /// Whether the cluster or this change already requires [`SAFE_DEFAULTS_LEVEL`], so that the change may use its fields.
    #[must_use]
    pub fn has_safe_defaults_level(&self) -> bool {
        self.level.max(self.state.required_level()) >= SAFE_DEFAULTS_LEVEL
    }

    /// The catalog level that the change needs.
    #[must_use]
    pub const fn level(&self) -> u32 {
        self.level
    }

    /// The cluster configuration with the changes so far.
    #[must_use]
    pub fn configuration(&self) -> Configuration {
        self.configuration.clone().unwrap_or_else(|| effective::written(self.state))
    }

    /// Changes the cluster configuration with commands, one per line. `description` appears in `config history`.
    ///
    /// # Errors
    /// A command or the resulting configuration is invalid. The edit is then unchanged.
    pub fn configure(&mut self, commands: &str, description: &str) -> Result<(), Error> {
        let before = self.configuration();
        let change = commands::load(&before, commands).map_err(|error| Error::new(error.source.to_string()))?;
        limits::check_change(Some(&before), &change.configuration).map_err(|excess| Error::new(excess.to_string()))?;
        self.set_configuration(change.configuration, description);
        Ok(())
    }

    /// Like [`configure`](Self::configure), for a change that no command can express.
    pub(super) fn set_configuration(&mut self, configuration: Configuration, description: &str) {
        self.configuration = Some(configuration);
        self.descriptions.push(single_line(description));
    }

    /// Replaces the cluster configuration with an operator's, and derives the records of the volumes from it.
    pub(super) fn replace_configuration(&mut self, configuration: Configuration, by: &str, description: &str) {
        super::derived_records::derive_records(&mut self.catalog, self.state.configuration(), &configuration);
        self.configuration = Some(configuration);
        self.author = Some(by.into());
        self.descriptions.push(single_line(description));
    }

    /// Begins the removal of a member.
    pub fn remove_member(&mut self, node: &str) {
        self.leaving = Some(node.into());
    }

    /// Changes the rules by which members get their votes.
    pub fn change_voting(&mut self, change: VotingChange) {
        self.voting = Some(change);
    }

    /// Changes the cluster's timeouts. It cannot be combined with a change of the configuration.
    pub fn change_timeouts(&mut self, value: Timeouts) {
        self.timeouts = Some(value);
    }

    /// Adds an event to the timeline.
    pub fn event(&mut self, kind: EventKind, subject: &str, node: &str, detail: &str) {
        self.events.push(StorageEvent::new(kind, self.now, subject, node, detail));
    }

    /// Whether anything differs from the state that the change is based on.
    #[must_use]
    pub fn has_changes(&self) -> bool {
        *self.state.catalog != self.catalog
            || !self.grants.is_empty()
            || !self.events.is_empty()
            || self.configuration.is_some()
            || self.voting.is_some()
            || self.timeouts.is_some()
            || self.leaving.is_some()
            || self.raises_level
    }

    /// Whether the change has a new revision of the configuration.
    #[must_use]
    pub const fn has_new_configuration(&self) -> bool {
        self.configuration.is_some()
    }

    /// Reviews the change without committing it, so that a command can be refused before it asks the nodes.
    ///
    /// # Errors
    /// The change would break a promise.
    pub fn review(self, consent: Consent) -> Result<Verdict, Error> {
        let Self { state, now, .. } = self;
        let Some(entry) = self.into_reviewed_entry(0, "") else { return Ok(Verdict::default()) };
        promises::review(state, &entry, &ReviewOptions::with(consent), now)
    }

    /// Like [`into_entry`](Self::into_entry), for a change that is reviewed. The entry is void after any
    /// change of the configuration or the members, so that the review is repeated.
    #[must_use]
    pub fn into_reviewed_entry(self, id: u64, node: &str) -> Option<Entry> {
        let reviewed = Some(ReviewedState::of(self.state));
        self.finish(id, node, reviewed)
    }

    /// A log entry that changes nothing. A member that has applied it knows every change that was committed before.
    #[must_use]
    pub fn barrier(node: &str) -> Entry {
        let transaction = Arc::new(Transaction { base: u64::MAX, ..Transaction::default() });
        Entry::Transaction { proposer: node.into(), transaction, revision: None }
    }

    /// The log entry that commits the change, proposed by `node`. `None` if nothing has changed.
    #[must_use]
    pub fn into_entry(self, id: u64, node: &str) -> Option<Entry> {
        self.finish(id, node, None)
    }

    fn finish(mut self, id: u64, node: &str, reviewed: Option<ReviewedState>) -> Option<Entry> {
        if !self.has_changes() {
            return None;
        }
        if let Some(node) = self.leaving.clone() {
            super::departure::remove_references(&mut self, &node);
        }
        // This change could hide that a request has reached its goal.
        super::end_requests(&mut self);
        super::member_numbers::add_member_numbers(self.state, &mut self.catalog);
        let previous = self.state.configuration();
        let kept_services = previous
            .zip(self.configuration.as_mut())
            .and_then(|(previous, next)| KeptServices::remove(&previous.services, &mut next.services));
        let revision = self.take_revision(node).map(Arc::new);
        let before = &self.state.catalog;
        let after = &self.catalog;
        let volumes = changes(&before.volumes, &after.volumes);
        let moves = |name: &String| bans::differs(before.volumes.get(name), after.volumes.get(name));
        let added = after.tombstones.iter().filter(|(id, it)| before.tombstones.get(*id) != Some(*it));
        let [old_requests, new_requests] =
            [before, after].map(|catalog| BTreeMap::from_iter(catalog.requests.iter().map(|it| (it.id, it))));
        let stopped_daemons = (before.stopped_daemons != after.stopped_daemons).then(|| after.stopped_daemons.clone());
        let transaction = Transaction {
            id,
            base: before.version,
            pools: changes(&before.pools, &after.pools),
            added_tombstones: added.map(|(_, tombstone)| tombstone.clone()).collect(),
            removed_tombstones: before
                .tombstones
                .keys()
                .filter(|id| !after.tombstones.contains_key(*id))
                .copied()
                .collect(),
            next_slot: after.next_slot,
            changes_placement: !self.grants.is_empty() || stopped_daemons.is_some() || volumes.keys().any(moves),
            stopped_daemons,
            gone_volumes: (before.gone_volumes != after.gone_volumes).then(|| after.gone_volumes.clone()),
            volumes,
            grants: self.grants,
            events: self.events,
            voting: self.voting,
            timeouts: self.timeouts,
            requests: after.requests.iter().filter(|it| old_requests.get(&it.id) != Some(it)).cloned().collect(),
            removed_requests: before
                .requests
                .iter()
                .map(|it| it.id)
                .filter(|id| !new_requests.contains_key(id))
                .collect(),
            members: changes(&before.members, &after.members),
            export_clients: changes(&before.export_clients, &after.export_clients),
            reported: changes(&before.reported, &after.reported),
            kept_services,
            reviewed,
            leaving: self.leaving,
            level: self.level,
        };
        Some(Entry::Transaction { proposer: node.into(), transaction: Arc::new(transaction), revision })
    }

    /// The new revision, after the number of the one that it is based on.
    fn take_revision(&mut self, node: &str) -> Option<(u64, Revision)> {
        let revision = Revision {
            number: 0,
            at: self.now,
            by: self.author.take().unwrap_or_else(|| node.into()),
            sentence: limits::truncate_command(self.descriptions.join("; ")),
            configuration: self.configuration.take()?,
        };
        Some((self.state.revision(), revision))
    }
}

/// The records that differ, with `None` for a removed one.
fn changes<T: Clone + PartialEq>(
    before: &BTreeMap<String, T>,
    after: &BTreeMap<String, T>,
) -> BTreeMap<String, Option<T>> {
    let changed = before.keys().chain(after.keys()).filter(|name| before.get(*name) != after.get(*name));
    changed.map(|name| (name.clone(), after.get(name).cloned())).collect()
}

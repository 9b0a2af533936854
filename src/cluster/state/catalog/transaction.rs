//! One change of the catalog as a log entry, and how every member applies it.
//!
//! Applying a transaction is a compare-and-swap without any policy, so a later release can change every decision without changing
//! the result of an entry.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::kept_services::KeptServices;
use super::members::MemberRecord;
use super::reported::ReportedProblem;
use super::{DiskId, Pool, RequestRecord, Tombstone, Volume};
use crate::state::changes::ChangedKey;
use crate::state::storage::StorageEvent;
use crate::state::timeouts::Timeouts;
use crate::state::voting::VotingChange;
use crate::state::{ClusterState, Entry, Incarnation, Revision};
use shimai_model::copies::CopySet;

/// The version of the catalog's format that this program applies.
pub const CATALOG_LEVEL: u32 = 6;

/// The level of release 0.5.0, the oldest one that can be a member. Every new transaction requires at least this level.
pub const MINIMUM_LEVEL: u32 = 5;

/// From this level on, applying a grant entry records a holder outside the in-sync set.
pub const SAFETY_LEVEL: u32 = 3;

/// From this level on, applying a cleanup drops the call numbers of deleted resources.
pub const MEMBERS_LEVEL: u32 = 4;

/// From this level on, a reserved attribute ends a change of the timeouts.
pub const REVIEW_LEVEL: u32 = 5;

/// The level of all fields and operations that release 0.6.0 added.
pub const SAFE_DEFAULTS_LEVEL: u32 = 6;

/// The number of transaction ids that are kept. A proposer reads the state long before that many others have committed.
const RECENT_MAX: usize = 256;

/// A change of a grant record that is committed together with a change of the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GrantChange {
    /// Starts the record again for new disks that were built equal.
    Seed {
        /// The new in-sync set.
        nodes: BTreeSet<String>,
        /// The current UUID on their disks.
        generation: u64,
    },
    /// Empties the record of a deleted volume.
    Clear,
    /// Removes a node from the in-sync set. The record must have no holder, because a holder manages the set itself.
    Uncount {
        /// The node to remove.
        node: String,
    },
    /// Sets the hosts of a multi-copy resource. Directly after `Seed` or `Clear`, which return to the two-copy rules, it starts
    /// the multi-copy rules. It has no effect if it would remove the holder or a member of the in-sync set.
    SetCopies {
        /// The new copy set.
        set: CopySet,
    },
    /// Like `Seed` and then `SetCopies`, but keeps the epoch and the holder, whose replica has stopped with one of those disks.
    ChangeRules {
        /// The new in-sync set.
        nodes: BTreeSet<String>,
        /// The current UUID on their disks.
        generation: u64,
        /// The copy set. `None` for the two-copy rules.
        set: Option<CopySet>,
    },
    /// Removes a record that `Clear` has emptied, or that another name has inherited.
    Remove,
    /// Gives a renamed volume the record of its former name, which has no holder.
    Inherit {
        /// The former name.
        from: String,
    },
}

/// The changed records of the catalog, with the versions that the change is based on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Transaction {
    pub(crate) id: u64,
    /// The version of the catalog that the change is based on.
    pub(crate) base: u64,
    /// The changed pools. `None` removes one.
    pub(crate) pools: BTreeMap<String, Option<Pool>>,
    /// The changed volumes. `None` removes one.
    pub(crate) volumes: BTreeMap<String, Option<Volume>>,
    pub(crate) added_tombstones: Vec<Tombstone>,
    pub(crate) removed_tombstones: Vec<DiskId>,
    pub(crate) next_slot: u16,
    pub(crate) changes_placement: bool,
    /// Each resource with the version of its grant record that the change is based on.
    pub(crate) grants: Vec<(String, u64, GrantChange)>,
    pub(crate) events: Vec<StorageEvent>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) voting: Option<VotingChange>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) timeouts: Option<Timeouts>,
    /// The new and the changed records of requests.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) requests: Vec<RequestRecord>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) removed_requests: Vec<u64>,
    /// The changed records of members. `None` removes one.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) members: BTreeMap<String, Option<MemberRecord>>,
    /// The changed fingerprints of the clients of exports. `None` removes one.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) export_clients: BTreeMap<String, Option<String>>,
    /// The changed problems that health alerts have sent, by recipient. `None` removes a recipient.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) reported: BTreeMap<String, Option<Vec<ReportedProblem>>>,
    /// The new value of [`Catalog::stopped_daemons`](super::Catalog::stopped_daemons).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) stopped_daemons: Option<BTreeMap<String, Incarnation>>,
    /// The new value of [`Catalog::gone_volumes`](super::Catalog::gone_volumes).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) gone_volumes: Option<Vec<u64>>,
    /// The resources that the entry's configuration leaves out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) kept_services: Option<KeptServices>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reviewed: Option<ReviewedState>,
    /// The member whose removal begins, as with [`Entry::Leave`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) leaving: Option<String>,
    /// The level that every member needs from this transaction on. A stored transaction of level 1 has none.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) level: u32,
}

/// The configuration and the members against which a change was reviewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReviewedState {
    revision: u64,
    /// It grows with each member that joins or is replaced.
    last_number: u64,
    /// The number of members that are not leaving. Without a join, it only shrinks.
    staying: usize,
}

impl ReviewedState {
    pub(crate) fn of(state: &ClusterState) -> Self {
        let staying = state.members.keys().filter(|name| !state.leaving.contains(*name)).count();
        Self { revision: state.revision(), last_number: state.last_number, staying }
    }
}

pub(crate) fn is_zero(level: &u32) -> bool {
    *level == 0
}

/// A new configuration that is committed with a transaction, and the revision that it is based on.
pub(crate) type NewRevision = (u64, Revision);

impl Transaction {
    /// Whether the catalog, the grant records and the reviewed state still have the versions that the change is based on.
    pub(crate) fn fits(&self, state: &ClusterState) -> bool {
        let is_current =
            |(resource, version, _): &(String, u64, GrantChange)| *version == grant_version(state, resource);
        self.base == state.catalog.version
            && self.grants.iter().all(is_current)
            && self.reviewed.is_none_or(|reviewed| reviewed == ReviewedState::of(state))
    }

    /// The keys that the transaction will change in `state`.
    fn changed_keys(&self, state: &ClusterState) -> BTreeSet<ChangedKey> {
        let ids = self.removed_tombstones.iter().chain(self.added_tombstones.iter().map(|it| &it.disk.id));
        let tombstones = ids.filter_map(|id| state.catalog.tombstones.get(id)).chain(&self.added_tombstones);
        let volumes = self.volumes.keys().chain(tombstones.map(|it| &it.disk.volume));
        let mut keys: BTreeSet<_> = volumes.cloned().map(ChangedKey::Volume).collect();
        keys.extend(self.grants.iter().map(|(resource, ..)| ChangedKey::Grant(resource.clone())));
        keys.extend(self.pools.keys().cloned().map(ChangedKey::Pool));
        keys.extend(self.members.keys().chain(&self.leaving).cloned().map(ChangedKey::Node));
        if self.voting.is_some() || self.stopped_daemons.is_some() || self.level.max(1) > state.required_level() {
            keys.insert(ChangedKey::Everything);
        }
        keys
    }

    /// Applies a transaction that [`fits`](Self::fits).
    pub(crate) fn apply(&self, state: &mut ClusterState) {
        self.changed_keys(state).into_iter().for_each(|key| state.changes.record(key));
        for (resource, _, change) in &self.grants {
            let members = &state.members;
            state.grants.change(resource, change, |node| members.get(node)?.incarnation);
        }
        state.leaving.extend(self.leaving.clone());
        self.voting.iter().for_each(|change| change.apply(state));
        self.timeouts.into_iter().for_each(|value| state.change_timeouts(value));
        state.level = state.level.max(self.level);
        self.events.iter().for_each(|event| state.timeline.add_storage(event));
        let catalog = state.catalog_mut();
        catalog.version += 1;
        catalog.placement_version += u64::from(self.changes_placement);
        catalog.next_slot = self.next_slot;
        catalog.recent.push_back(self.id);
        if catalog.recent.len() > RECENT_MAX {
            catalog.recent.pop_front();
        }
        let is_replaced = |id| self.removed_requests.contains(&id) || self.requests.iter().any(|it| it.id == id);
        catalog.requests.retain(|record| !is_replaced(record.id));
        catalog.requests.extend_from_slice(&self.requests);
        if let Some(daemons) = &self.stopped_daemons {
            catalog.stopped_daemons.clone_from(daemons);
        }
        if let Some(volumes) = &self.gone_volumes {
            catalog.gone_volumes.clone_from(volumes);
        }
        update(&mut catalog.members, &self.members);
        update(&mut catalog.export_clients, &self.export_clients);
        update(&mut catalog.reported, &self.reported);
        update(&mut catalog.pools, &self.pools);
        update(&mut catalog.volumes, &self.volumes);
        catalog.tombstones.retain(|id, _| !self.removed_tombstones.contains(id));
        catalog.tombstones.extend(self.added_tombstones.iter().map(|it| (it.disk.id, it.clone())));
    }
}

/// Whether an entry from [`Edit::into_entry`](crate::catalog::Edit::into_entry) would take effect in this state. Versions only grow, so an entry
/// that does not has either been applied already or never will be.
#[must_use]
pub fn can_apply(state: &ClusterState, entry: &Entry) -> bool {
    let Entry::Transaction { transaction, revision, .. } = entry else { return false };
    transaction.fits(state)
        && transaction.leaving.iter().all(|node| state.check_removal(node).is_ok())
        && revision.as_ref().is_none_or(|revision| revision.0 == state.revision())
}

pub(crate) fn grant_version(state: &ClusterState, resource: &str) -> u64 {
    state.grants.record(resource).map_or(0, |record| record.version)
}

fn update<T: Clone>(records: &mut BTreeMap<String, T>, changes: &BTreeMap<String, Option<T>>) {
    for (name, record) in changes {
        match record {
            Some(record) => records.insert(name.clone(), record.clone()),
            None => records.remove(name),
        };
    }
}

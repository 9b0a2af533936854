//! The part of the grant record that only a multi-copy resource has, and how entries change the record of such a resource.
//!
//! A grant leaves the in-sync set as it is: the survivors catch up from the new holder, and stay in the set meanwhile.
//! `Record::generations` never changes. It is the base to which [`CopyRecord::number`] is added, so the holder's lease
//! state never waits for a generation.
//!
//! Invariants: every member of the in-sync set has a copy, and the holder is a host. The generation number only grows.
//!
//! Not here: when the holder proposes an entry (`copy_tracker`).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::record::{
    ForcedGrant, GenerationChain, GrantEntry, GrantRefusal, Grantee, HolderClaim, Record, check_latest,
};
use crate::state::{Incarnation, LeaderId};
use shimai_model::copies::{CopyGenerations, CopySet};
use shimai_model::mutants::Mutant;

/// What the cluster log records about a multi-copy resource, beside its [`Record`]. Both share the record's version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CopyRecord {
    /// The hosts, their sites and the minimums.
    pub set: CopySet,
    /// The number of the current generation.
    pub number: u64,
    /// The generation that the last slot merge began.
    pub merge_number: u64,
    /// The epoch of the grant under which that merge was committed.
    pub merge_epoch: u64,
    /// By node, the lowest generation number that its disk can have unless it was reverted; 0 if absent.
    pub oldest: BTreeMap<String, u64>,
    /// The copies that have not finished their first resync.
    pub unsynced: BTreeSet<String>,
    /// True from a forced grant, or a start with too few copies, until the in-sync set first reaches the minimum.
    pub is_minimum_waived: bool,
    /// The node of the latest grant, while its copy is outside the in-sync set. It needs catalog level 3.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub holder_behind: Option<String>,
}

/// A log entry that only the record of a multi-copy resource accepts. The holder proposes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CopyEntry {
    /// Begins a generation. Every disk with an earlier one must give each bitmap slot the union of all.
    MergeSlots {
        /// The proposing holder.
        claim: HolderClaim,
    },
    /// Records that synchronized copies have stored a generation, so that an earlier one shows a reverted disk.
    GenerationStored {
        /// The proposing holder.
        claim: HolderClaim,
        /// The number of the generation.
        number: u64,
        /// The nodes on whose disks it is durable.
        nodes: BTreeSet<String>,
    },
    /// Begins a generation, so that an image of a disk from before the latest writes becomes recognizable. It needs catalog level 3.
    Advance {
        /// The proposing holder.
        claim: HolderClaim,
    },
}

impl CopyRecord {
    /// The data generations, with the base from `record`.
    #[must_use]
    pub fn generations(&self, record: &Record) -> CopyGenerations {
        CopyGenerations {
            base: record.current(),
            oldest: self.oldest.clone(),
            number: self.number,
            merge_number: self.merge_number,
        }
    }

    /// The smallest in-sync set with which a holder in `site` acknowledges writes; 1 while the minimum is waived.
    #[must_use]
    pub fn minimum(&self, site: u8) -> usize {
        if self.is_minimum_waived { 1 } else { self.set.minimum(site) }
    }

    /// True if the host is being removed, or its replacement is ready. A replacement is ready when it is in the in-sync
    /// set, or is asynchronous and has finished its first resync.
    #[must_use]
    pub fn is_leaving(&self, record: &Record, node: &str) -> bool {
        let is_ready = |new: &String| {
            let is_asynchronous = self.set.has_copy(new) && self.set.site_of(new) != Some(self.set.site);
            record.counted.contains_key(new)
                || is_asynchronous && !self.unsynced.contains(new)
                || Mutant::RemoveBeforeReplacement.active()
        };
        self.set.hosts.get(node).is_some_and(|host| host.is_leaving || host.replaced_by.as_ref().is_some_and(is_ready))
    }

    /// The holder's site, or without a holder the site that should serve.
    #[must_use]
    pub fn serving_site(&self, record: &Record) -> u8 {
        record.holder.as_ref().and_then(|holder| self.set.site_of(&holder.node)).unwrap_or(self.set.site)
    }

    /// The members of the in-sync set in `site`.
    pub(crate) fn members_in<'a>(&'a self, record: &'a Record, site: u8) -> impl Iterator<Item = &'a str> {
        record.counted.keys().map(String::as_str).filter(move |node| self.set.site_of(node) == Some(site))
    }

    /// True if `node` is a diskless host whose site has a member of the in-sync set, from which it can serve.
    #[must_use]
    pub fn can_serve_diskless(&self, record: &Record, node: &str) -> bool {
        let host = self.set.hosts.get(node).filter(|host| host.is_diskless);
        host.is_some_and(|host| self.members_in(record, host.site).next().is_some())
    }

    /// True if `node` can continue its tenure from another node's copy: it is diskless, or its own copy has fallen behind.
    #[must_use]
    pub fn can_continue_without_copy(&self, record: &Record, node: &str) -> bool {
        let site = self.set.site_of(node).filter(|_| self.holder_behind.as_deref() == Some(node));
        self.can_serve_diskless(record, node) || site.is_some_and(|it| self.members_in(record, it).next().is_some())
    }

    /// Updates `holder_behind`, which outlasts the release of the grant.
    pub(super) fn note_holder(&mut self, record: &Record) {
        if let Some(Grantee { node, .. }) = &record.holder {
            self.holder_behind = (self.set.has_copy(node) && !record.counted.contains_key(node)).then(|| node.clone());
        }
    }

    /// The copy record with which a resource starts. `None` unless `record` has no holder, one generation per volume,
    /// and an in-sync set within `set`: only then are the in-sync disks known to be equal.
    pub(super) fn start(record: &Record, set: &CopySet) -> Option<Self> {
        let is_at_rest = record.holder.is_none()
            && record.before_force.is_none()
            && record.generations.values().all(|chain| chain.parents.is_empty());
        if !is_at_rest || !record.counted.keys().all(|node| set.has_copy(node)) {
            return None;
        }
        let unsynced = set.copies().map(|(node, _)| node.to_owned()).filter(|node| !record.counted.contains_key(node));
        let mut copies =
            Self { set: set.clone(), unsynced: unsynced.collect(), is_minimum_waived: true, ..Self::default() };
        copies.end_waiver_at_minimum(record);
        Some(copies)
    }

    /// Replaces the copy set. It has no effect if it would remove the holder or a member of the in-sync set.
    pub(crate) fn change_set(&mut self, record: &Record, set: &CopySet) {
        let copy_id = |set: &CopySet, node: &str| set.hosts.get(node).filter(|it| !it.is_diskless).map(|it| it.node_id);
        // The other disks keep their bits by node id, so a copy with another id is a new copy.
        let stays = |old: &CopySet, node: &str| set.has_copy(node) && copy_id(old, node) == copy_id(set, node);
        let keeps_holder = record.holder.as_ref().is_none_or(|holder| set.hosts.contains_key(&holder.node));
        if !keeps_holder || !record.counted.keys().all(|node| stays(&self.set, node)) {
            return;
        }
        let old = std::mem::replace(&mut self.set, set.clone());
        self.number += 1;
        self.oldest.retain(|node, _| stays(&old, node));
        self.unsynced.retain(|node| stays(&old, node));
        for (node, _) in set.copies().filter(|(node, _)| !stays(&old, node)) {
            self.oldest.insert(node.to_owned(), self.number);
            self.unsynced.insert(node.to_owned());
        }
        self.end_waiver_at_minimum(record);
    }

    /// Validates and applies a grant entry. After an error, the caller must discard both records.
    pub(super) fn apply_grant_entry(
        &mut self,
        record: &mut Record,
        by: LeaderId,
        entry: &GrantEntry,
        latest: &impl Fn(&str) -> Option<Incarnation>,
    ) -> Result<(), GrantRefusal> {
        match entry {
            GrantEntry::Grant { grantee, after, expiry_checked_by, .. } => {
                record.check_grant(by, grantee, *after, *expiry_checked_by, latest)?;
                self.grant(record, grantee)?;
            }
            GrantEntry::Force { grantee, lost, version, generations, expiry_checked_by, .. } => {
                record.check_force(by, grantee, (lost, *version), *expiry_checked_by, latest)?;
                self.force(record, grantee, lost, generations)?;
            }
            GrantEntry::Drop { claim, node, .. } => {
                record.check_holder(claim)?;
                if record.counted.keys().all(|other| other == node) {
                    return Err(GrantRefusal::LastReplica(node.clone()));
                }
                // The node may not be in the set but have a pending `AddInSync`, which the new version makes stale.
                record.counted.remove(node);
                self.number += 1;
            }
            GrantEntry::AddInSync { claim, replica } => {
                record.check_holder(claim)?;
                check_latest(replica, latest)?;
                self.count(record, replica)?;
            }
            GrantEntry::Release { .. } => record.apply_entry(by, entry, latest)?,
            GrantEntry::Adopt { .. } | GrantEntry::GenerationStored { .. } | GrantEntry::DisksStored { .. } => {
                return Err(GrantRefusal::Nothing);
            }
        }
        self.end_waiver_at_minimum(record);
        Ok(())
    }

    /// Validates and applies an entry. After an error, nothing has changed.
    pub(super) fn apply_copy_entry(&mut self, record: &Record, entry: &CopyEntry) -> Result<(), GrantRefusal> {
        match entry {
            CopyEntry::MergeSlots { claim } => {
                record.check_holder(claim)?;
                self.number += 1;
                (self.merge_number, self.merge_epoch) = (self.number, record.epoch);
            }
            CopyEntry::Advance { claim } => {
                record.check_holder(claim)?;
                self.number += 1;
            }
            CopyEntry::GenerationStored { claim, number, nodes } => {
                record.check_holder(claim)?;
                if *number > self.number || !nodes.iter().any(|node| self.is_news(node, *number)) {
                    return Err(GrantRefusal::Nothing);
                }
                for node in nodes.iter().filter(|node| self.set.has_copy(node)) {
                    let oldest = self.oldest.entry(node.clone()).or_default();
                    *oldest = (*oldest).max(*number);
                    self.unsynced.remove(node);
                }
            }
        }
        Ok(())
    }

    /// True if it would change this record to learn that `node` is synchronized and has stored generation `number`.
    pub(crate) fn is_news(&self, node: &str, number: u64) -> bool {
        self.set.has_copy(node)
            && (self.oldest.get(node).copied().unwrap_or(0) < number || self.unsynced.contains(node))
    }

    fn grant(&mut self, record: &mut Record, grantee: &Grantee) -> Result<(), GrantRefusal> {
        if !record.counted.contains_key(&grantee.node) && !self.can_continue_without_copy(record, &grantee.node) {
            return Err(GrantRefusal::NotCounted(grantee.node.clone()));
        }
        if record.unfit.get(&grantee.node) == Some(&grantee.incarnation) {
            return Err(GrantRefusal::Unfit(grantee.node.clone()));
        }
        if let Some(incarnation) = record.counted.get_mut(&grantee.node) {
            *incarnation = grantee.incarnation;
        }
        record.set_holder(grantee);
        self.number += 1;
        Ok(())
    }

    fn force(
        &mut self,
        record: &mut Record,
        grantee: &Grantee,
        lost: &BTreeSet<String>,
        generations: &BTreeMap<u16, u64>,
    ) -> Result<(), GrantRefusal> {
        let Some(site) = self.set.site_of(&grantee.node).filter(|_| self.set.has_copy(&grantee.node)) else {
            return Err(GrantRefusal::Unfit(grantee.node.clone()));
        };
        if generations.is_empty() {
            return Err(GrantRefusal::Volumes);
        }
        // A volume keeps its base, so that the discarded copies return by their bitmaps.
        let bases = record.current();
        let chain = |(volume, new): (&u16, &u64)| {
            (*volume, GenerationChain { current: *bases.get(volume).unwrap_or(new), parents: Vec::new() })
        };
        record.generations = generations.iter().map(chain).collect();
        record.counted = BTreeMap::from([(grantee.node.clone(), grantee.incarnation)]);
        record.unfit.clear();
        record.set_holder(grantee);
        record.forced.push(ForcedGrant { epoch: record.epoch, node: grantee.node.clone(), lost: lost.clone() });
        self.number += 1;
        // The forced disk may be smaller. A copy that is cut back to its size loses its marks there, so the copies that are
        // absent must count their marks for that disk as marks for all.
        self.merge_number = self.number;
        (self.set.site, self.is_minimum_waived) = (site, true);
        self.unsynced.remove(&grantee.node);
        Ok(())
    }

    fn count(&mut self, record: &mut Record, replica: &Grantee) -> Result<(), GrantRefusal> {
        if !self.set.has_copy(&replica.node) {
            return Err(GrantRefusal::NotCounted(replica.node.clone()));
        }
        record.counted.insert(replica.node.clone(), replica.incarnation);
        record.unfit.remove(&replica.node);
        self.unsynced.remove(&replica.node);
        Ok(())
    }

    fn end_waiver_at_minimum(&mut self, record: &Record) {
        let site = self.serving_site(record);
        let has_minimum = self.members_in(record, site).count() >= self.set.minimum(site);
        self.is_minimum_waived &= !has_minimum;
    }
}

#[cfg(test)]
mod tests;

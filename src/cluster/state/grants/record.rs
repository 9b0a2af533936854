//! The grant record: which node holds a resource, and which replicas have every acknowledged write.
//!
//! Every member validates an entry in the same way when it applies it, without a clock. A refused entry has no effect.
//! Each proposal names the state that it was based on (`HolderClaim`, `after`), so an entry that commits late is harmless.
//!
//! Invariants: the version grows with every change except one of `disks`, and the epoch by one with every grant. Once the in-sync set has a
//! member it never becomes empty, unless the resource was never served.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::copies::{CopyEntry, CopyRecord};
use super::removed::RemovedRecords;
use crate::state::catalog::{GrantChange, SAFETY_LEVEL};
use crate::state::{Incarnation, LeaderId};
use shimai_model::copies::CopySet;
use shimai_model::ids::DiskVersion;
use shimai_model::mutants::Mutant;

/// The grant record of one resource in the cluster log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The number of the latest grant.
    pub epoch: u64,
    /// The node and incarnation that may serve, if any.
    pub holder: Option<Grantee>,
    /// The in-sync set: the nodes whose replicas have every acknowledged write, each with the incarnation that was
    /// added.
    pub counted: BTreeMap<String, Incarnation>,
    /// In-sync nodes that got the grant but had no disk or the wrong one. That incarnation is not granted the resource
    /// again.
    pub unfit: BTreeMap<String, Incarnation>,
    /// The generation that all in-sync replicas have, by volume number.
    pub generations: BTreeMap<u16, GenerationChain>,
    /// After a `Force`, the previous in-sync set and generations, until the holder has written the new generation. Any
    /// generation is accepted meanwhile, because what the operator saw may be outdated. They are restored if the
    /// holder's disk is unusable.
    pub before_force: Option<PreForceState>,
    /// The record's version, which increases with every change.
    pub version: u64,
    /// The forced grants, which may have lost data, oldest first. They are kept permanently.
    pub forced: Vec<ForcedGrant>,
    /// Under the two-copy rules, the versions that the disks of in-sync nodes have reached, by node and volume number. A disk below
    /// its version was reverted. It needs catalog level 6.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub disks: BTreeMap<String, BTreeMap<u16, DiskVersion>>,
}

/// A node and one incarnation of its daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grantee {
    /// The node's name.
    pub node: String,
    /// The daemon's incarnation. A later one does not inherit the grant.
    pub incarnation: Incarnation,
}

/// The in-sync set and generations from before a forced grant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreForceState {
    /// The in-sync set before the forced grant, in the form of [`Record::in_sync`].
    #[serde(rename = "counted")]
    pub in_sync: BTreeMap<String, Incarnation>,
    /// The data generations before the forced grant, in the form of [`Record::generations`].
    pub generations: BTreeMap<u16, GenerationChain>,
}

/// The current generation of a volume, with the parents that an in-sync replica may still have on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GenerationChain {
    /// The current UUID that in-sync replicas have or are about to write.
    pub current: u64,
    /// The earlier UUIDs, newest first. There are several if a holder was lost before it wrote the last one.
    pub parents: Vec<u64>,
}

/// The record of a forced grant, in which an operator accepted the loss of data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForcedGrant {
    /// The epoch of the forced grant.
    pub epoch: u64,
    /// The node whose replica became the only in-sync one.
    pub node: String,
    /// The nodes whose replicas were discarded.
    pub lost: BTreeSet<String>,
}

/// Identifies the holder that proposes an entry, and the record version that the proposal is based on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HolderClaim {
    /// The epoch of the holder's grant.
    pub epoch: u64,
    /// The holder's incarnation.
    pub incarnation: Incarnation,
    /// The record version that the holder has read.
    pub version: u64,
}

/// A log entry that changes a grant record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GrantEntry {
    /// Grants the resource to an in-sync node. Proposed by the leader.
    Grant {
        /// The new holder.
        grantee: Grantee,
        /// The latest grant epoch that the leader knew.
        after: u64,
        /// A new generation for each volume, used if the previous holder did not release the grant.
        generations: BTreeMap<u16, u64>,
        /// The leader whose clock showed that the previous holder's lease has expired. Void if another leader wrote the
        /// entry.
        #[serde(rename = "judged")]
        expiry_checked_by: Option<LeaderId>,
    },
    /// Removes a replica from the in-sync set. Writes acknowledged from now on may be missing there.
    Drop {
        /// The proposing holder.
        claim: HolderClaim,
        /// The node to remove; the holder itself if its disk has failed.
        node: String,
        /// A new generation for each volume. Empty if the holder drops itself: it has no in-sync disk to write to, and
        /// the peer has started an interim generation by then.
        generations: BTreeMap<u16, u64>,
    },
    /// Adds a fully synchronized replica to the in-sync set.
    #[serde(rename = "Count")]
    AddInSync {
        /// The proposing holder.
        claim: HolderClaim,
        /// The replica's node and incarnation.
        replica: Grantee,
    },
    /// Records a generation that the only in-sync replica started under DRBD's own rules, after it lost a resync target
    /// or the holder lost its disk.
    Adopt {
        /// The proposing holder.
        claim: HolderClaim,
        /// The generation on the holder's disk, by volume number.
        generations: BTreeMap<u16, u64>,
    },
    /// Records that the current generation is durable on every in-sync replica, which removes its parents.
    #[serde(rename = "Bumped")]
    GenerationStored {
        /// The proposing holder.
        claim: HolderClaim,
    },
    /// Records the versions that the disks of in-sync replicas have durably reached. It needs catalog level 6.
    ///
    /// It recurs while a volume is written, so it keeps the record's version, and voids no other proposal.
    DisksStored {
        /// The proposing holder.
        claim: HolderClaim,
        /// The versions, in the form of [`Record::disks`].
        disks: BTreeMap<String, BTreeMap<u16, DiskVersion>>,
    },
    /// The holder has stopped serving and gives up the grant.
    Release {
        /// The proposing holder.
        claim: HolderClaim,
        /// Whether the holder's disk turned out not to be the in-sync copy.
        is_unfit: bool,
    },
    /// Grants the resource by an operator's command, and discards the other replicas. Proposed by the leader.
    Force {
        /// The new holder, which need not be in the in-sync set.
        grantee: Grantee,
        /// The other nodes in the in-sync set, which the operator declares lost.
        lost: BTreeSet<String>,
        /// The record's version when the operator gave the command. Any later change voids the entry.
        version: u64,
        /// The generation on the node's disk, by volume number.
        found: BTreeMap<u16, u64>,
        /// A new generation for each volume.
        generations: BTreeMap<u16, u64>,
        /// The leader whose clock showed that the previous holder's lease has expired, as in `Grant`.
        #[serde(rename = "judged")]
        expiry_checked_by: Option<LeaderId>,
    },
}

/// Why an entry for a grant record is refused.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum GrantRefusal {
    /// The record has changed since the entry was proposed.
    #[error("the grant record has changed: its version is {found} instead of {expected}")]
    Version {
        /// The version that the entry expected.
        expected: u64,
        /// The record's current version.
        found: u64,
    },
    /// There was another grant meanwhile.
    #[error("another grant was made in the meantime: the latest is {found} instead of {expected}")]
    Epoch {
        /// The epoch that the entry expected.
        expected: u64,
        /// The record's current epoch.
        found: u64,
    },
    /// The proposer does not hold the grant.
    #[error("the requesting process does not hold the grant")]
    NotHolder,
    /// The node is not in the in-sync set, so it cannot be promoted.
    #[error("the copy on {0} is not in sync and may lack acknowledged writes")]
    NotCounted(String),
    /// This incarnation of the node was granted the resource before, and did not have the in-sync disk.
    #[error("{0} has no disk, or a different disk than the in-sync one")]
    Unfit(String),
    /// The node's daemon has restarted since the proposal, or is unknown.
    #[error("the daemon on {0} has restarted since the request")]
    OldStart(String),
    /// The previous lease was not found expired by the leader that wrote the entry. Another leader's clock proves
    /// nothing.
    #[error("the leader changed after the holder's lease was checked")]
    Judgement,
    /// The entry would leave the in-sync set empty.
    #[error("{0} has the last in-sync copy")]
    LastReplica(String),
    /// The entry's generations do not cover exactly the record's volumes.
    #[error("the entry and the grant record list different volumes")]
    Volumes,
    /// A forced grant must name every in-sync node whose data it discards.
    #[error("the copy on {0} is in sync, and is not listed among the copies to discard")]
    NotNamed(String),
    /// The entry would change nothing.
    #[error("the entry would change nothing")]
    Nothing,
}

impl Record {
    /// Whether this incarnation of `node` holds the grant.
    #[must_use]
    pub fn is_held_by(&self, node: &str, incarnation: Incarnation) -> bool {
        self.holder.as_ref().is_some_and(|holder| {
            holder.node == node && (holder.incarnation == incarnation || Mutant::RestartKeepsGrant.active())
        })
    }

    /// Whether `on_disk` are valid generations for an in-sync replica. The Primary flag in bit 0 is ignored.
    #[must_use]
    pub fn fits(&self, on_disk: &BTreeMap<u16, u64>) -> bool {
        let is_known = |chain: &GenerationChain, found: u64| {
            self.before_force.is_some()
                || chain.current & !1 == found & !1
                || chain.parents.iter().any(|parent| parent & !1 == found & !1)
        };
        self.generations.len() == on_disk.len()
            && self.generations.iter().all(|(volume, chain)| on_disk.get(volume).is_some_and(|id| is_known(chain, *id)))
    }

    /// The current generation of each volume, which in-sync replicas have or are about to write.
    #[must_use]
    pub fn current(&self) -> BTreeMap<u16, u64> {
        self.generations.iter().map(|(volume, chain)| (*volume, chain.current)).collect()
    }

    /// The nodes that can be promoted, best first. A node whose daemon restarted since it joined the in-sync set comes
    /// last, because it may lack unflushed writes.
    #[must_use]
    pub fn candidates(&self, latest: impl Fn(&str) -> Option<Incarnation>) -> Vec<&str> {
        let is_fit = |node: &String| self.unfit.get(node).is_none_or(|unfit| latest(node) != Some(*unfit));
        let fit = self.counted.iter().filter(|(node, _)| is_fit(node));
        let (not_restarted, restarted): (Vec<_>, Vec<_>) = fit.partition(|(node, start)| latest(node) == Some(**start));
        not_restarted.into_iter().chain(restarted).map(|(node, _)| node.as_str()).collect()
    }

    pub(super) fn apply_entry(
        &mut self,
        by: LeaderId,
        entry: &GrantEntry,
        latest: &impl Fn(&str) -> Option<Incarnation>,
    ) -> Result<(), GrantRefusal> {
        match entry {
            GrantEntry::Grant { grantee, after, generations, expiry_checked_by } => {
                self.check_grant(by, grantee, *after, *expiry_checked_by, latest)?;
                if !self.counted.contains_key(&grantee.node) && !Mutant::GrantToAnyReplica.active() {
                    return Err(GrantRefusal::NotCounted(grantee.node.clone()));
                }
                if self.unfit.get(&grantee.node) == Some(&grantee.incarnation) {
                    return Err(GrantRefusal::Unfit(grantee.node.clone()));
                }
                self.grant(grantee, generations)
            }
            GrantEntry::Drop { claim, node, generations } => {
                self.check_holder(claim)?;
                if self.counted.keys().all(|other| other == node) {
                    return Err(GrantRefusal::LastReplica(node.clone()));
                }
                // The node may not be in the set but have a pending `AddInSync`, which the new version makes stale.
                self.counted.remove(node);
                let is_own = self.holder.as_ref().is_some_and(|holder| holder.node == *node);
                if is_own && generations.is_empty() { Ok(()) } else { self.start_generations(generations) }
            }
            GrantEntry::AddInSync { claim, replica } => {
                self.check_holder(claim)?;
                check_latest(replica, latest)?;
                self.counted.insert(replica.node.clone(), replica.incarnation);
                self.unfit.remove(&replica.node);
                // The resync may have filled another disk, or one that was reverted.
                self.disks.remove(&replica.node);
                self.clear_parents();
                Ok(())
            }
            GrantEntry::Adopt { claim, generations } => {
                self.check_holder(claim)?;
                self.start_generations(generations)
            }
            GrantEntry::GenerationStored { claim } => {
                self.check_holder(claim)?;
                if self.generations.values().all(|chain| chain.parents.is_empty()) {
                    return Err(GrantRefusal::Nothing);
                }
                self.clear_parents();
                Ok(())
            }
            GrantEntry::DisksStored { claim, disks } => {
                self.check_holder(claim)?;
                self.disks.extend(disks.clone());
                self.disks.retain(|node, _| self.counted.contains_key(node));
                Ok(())
            }
            GrantEntry::Release { claim, is_unfit } => {
                self.check_holder(claim)?;
                let holder = self.holder.take();
                if let Some(PreForceState { in_sync, generations }) = self.before_force.take_if(|_| *is_unfit) {
                    (self.counted, self.generations) = (in_sync, generations);
                    self.forced.pop();
                }
                self.unfit.extend(holder.filter(|_| *is_unfit).map(|holder| (holder.node, holder.incarnation)));
                Ok(())
            }
            GrantEntry::Force { grantee, lost, version, found, generations, expiry_checked_by } => {
                self.check_force(by, grantee, (lost, *version), *expiry_checked_by, latest)?;
                self.force(grantee, lost, found, generations)
            }
        }
    }

    /// Checks the preconditions of a forced grant: the operator has seen this version, and has named every copy that is lost.
    pub(super) fn check_force(
        &self,
        by: LeaderId,
        grantee: &Grantee,
        (lost, version): (&BTreeSet<String>, u64),
        expiry_checked_by: Option<LeaderId>,
        latest: &impl Fn(&str) -> Option<Incarnation>,
    ) -> Result<(), GrantRefusal> {
        if version != self.version {
            return Err(GrantRefusal::Version { expected: version, found: self.version });
        }
        self.check_grant(by, grantee, self.epoch, expiry_checked_by, latest)?;
        match self.counted.keys().find(|node| **node != grantee.node && !lost.contains(*node)) {
            Some(node) => Err(GrantRefusal::NotNamed(node.clone())),
            None => Ok(()),
        }
    }

    /// Checks the preconditions for any new holder.
    pub(super) fn check_grant(
        &self,
        by: LeaderId,
        grantee: &Grantee,
        after: u64,
        expiry_checked_by: Option<LeaderId>,
        latest: &impl Fn(&str) -> Option<Incarnation>,
    ) -> Result<(), GrantRefusal> {
        if after != self.epoch {
            return Err(GrantRefusal::Epoch { expected: after, found: self.epoch });
        }
        check_latest(grantee, latest)?;
        let is_expiry_checked =
            expiry_checked_by == Some(by) || expiry_checked_by.is_some() && Mutant::TrustOtherLeadersClock.active();
        if self.holder.is_some() && !is_expiry_checked { Err(GrantRefusal::Judgement) } else { Ok(()) }
    }

    pub(super) fn check_holder(&self, claim: &HolderClaim) -> Result<(), GrantRefusal> {
        if claim.epoch != self.epoch || self.holder.as_ref().is_none_or(|it| it.incarnation != claim.incarnation) {
            return Err(GrantRefusal::NotHolder);
        }
        if claim.version != self.version && !Mutant::AcceptAnyRecordVersion.active() {
            return Err(GrantRefusal::Version { expected: claim.version, found: self.version });
        }
        Ok(())
    }

    fn grant(&mut self, grantee: &Grantee, generations: &BTreeMap<u16, u64>) -> Result<(), GrantRefusal> {
        let had_holder = self.holder.is_some();
        let is_alone = self.counted.keys().eq([&grantee.node]);
        // The only in-sync replica needs no new generation, because no other replica ever had its current one.
        if had_holder && !is_alone {
            self.start_generations(generations)?;
            self.counted.clear();
        }
        self.counted.insert(grantee.node.clone(), grantee.incarnation);
        self.set_holder(grantee);
        Ok(())
    }

    fn force(
        &mut self,
        grantee: &Grantee,
        lost: &BTreeSet<String>,
        found: &BTreeMap<u16, u64>,
        generations: &BTreeMap<u16, u64>,
    ) -> Result<(), GrantRefusal> {
        if generations.is_empty() || !generations.keys().eq(found.keys()) {
            return Err(GrantRefusal::Volumes);
        }
        let chain = |(volume, current): (&u16, &u64)| {
            (*volume, GenerationChain { current: *current, parents: vec![found[volume]] })
        };
        let former = PreForceState {
            generations: std::mem::replace(&mut self.generations, generations.iter().map(chain).collect()),
            in_sync: std::mem::replace(
                &mut self.counted,
                BTreeMap::from([(grantee.node.clone(), grantee.incarnation)]),
            ),
        };
        self.before_force.get_or_insert(former);
        self.unfit.clear();
        self.disks.remove(&grantee.node);
        self.set_holder(grantee);
        self.forced.push(ForcedGrant { epoch: self.epoch, node: grantee.node.clone(), lost: lost.clone() });
        Ok(())
    }

    pub(super) fn set_holder(&mut self, grantee: &Grantee) {
        self.epoch += 1;
        self.holder = Some(grantee.clone());
    }

    /// Starts a new generation for each volume. The old one becomes a parent, because it may still be on the disks.
    fn start_generations(&mut self, generations: &BTreeMap<u16, u64>) -> Result<(), GrantRefusal> {
        if !generations.keys().eq(self.generations.keys()) {
            return Err(GrantRefusal::Volumes);
        }
        for (volume, chain) in &mut self.generations {
            let former = std::mem::replace(&mut chain.current, generations[volume]);
            chain.parents.insert(0, former);
        }
        Ok(())
    }

    fn clear_parents(&mut self) {
        self.before_force = None;
        self.generations.values_mut().for_each(|chain| chain.parents.clear());
    }
}

pub(super) fn check_latest(
    grantee: &Grantee,
    latest: &impl Fn(&str) -> Option<Incarnation>,
) -> Result<(), GrantRefusal> {
    let is_latest = latest(&grantee.node) == Some(grantee.incarnation);
    if is_latest { Ok(()) } else { Err(GrantRefusal::OldStart(grantee.node.clone())) }
}

/// The grant records of all resources.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GrantLedger {
    pub(in crate::state) records: BTreeMap<String, Record>,
    /// The additional records of the multi-copy resources. Each of them also has a record in `records`.
    pub(in crate::state) copies: BTreeMap<String, CopyRecord>,
    pub(in crate::state) removed: RemovedRecords,
}

impl GrantLedger {
    /// Validates an entry and applies it. `by` is the leader that wrote it, `level` is the cluster's catalog level, and `latest`
    /// returns a node's latest incarnation.
    ///
    /// # Errors
    /// If a precondition of the entry fails. The record is then unchanged.
    pub fn apply(
        &mut self,
        by: LeaderId,
        resource: &str,
        entry: &GrantEntry,
        level: u32,
        latest: impl Fn(&str) -> Option<Incarnation>,
    ) -> Result<(), GrantRefusal> {
        let known = self.records.get(resource);
        let new = self.removed.new_record();
        // The first forced grant of a resource expects version 0.
        let next_version = known.unwrap_or(&new).version + 1;
        let mut record = known.cloned().unwrap_or(Record { version: 0, ..new });
        match self.copies.get_mut(resource) {
            Some(copies) => {
                let mut changed = copies.clone();
                changed.apply_grant_entry(&mut record, by, entry, &latest)?;
                if level >= SAFETY_LEVEL {
                    changed.note_holder(&record);
                }
                *copies = changed;
            }
            None => record.apply_entry(by, entry, &latest)?,
        }
        if !matches!(entry, GrantEntry::DisksStored { .. }) {
            record.version = next_version;
        }
        self.records.insert(resource.to_owned(), record);
        Ok(())
    }

    /// Validates an entry for a multi-copy resource, and applies it. After an error, the records are unchanged.
    pub(crate) fn apply_copy_entry(&mut self, resource: &str, entry: &CopyEntry) -> Result<(), GrantRefusal> {
        let records = self.records.get_mut(resource).zip(self.copies.get_mut(resource));
        let (record, copies) = records.ok_or(GrantRefusal::NotHolder)?;
        copies.apply_copy_entry(record, entry)?;
        record.version += 1;
        Ok(())
    }

    /// Applies a change that belongs to a transaction of the catalog.
    pub(crate) fn change(
        &mut self,
        resource: &str,
        change: &GrantChange,
        latest: impl Fn(&str) -> Option<Incarnation>,
    ) {
        if *change == GrantChange::Remove {
            self.copies.remove(resource);
            return self.records.remove(resource).iter().for_each(|record| self.removed.add(record));
        }
        if let GrantChange::Inherit { from } = change {
            return self.inherit(resource, from);
        }
        let record = self.records.entry(resource.to_owned()).or_insert_with(|| self.removed.new_record());
        record.version += 1;
        if let GrantChange::Uncount { node } = change {
            if record.holder.is_none() {
                record.counted.remove(node);
            }
            return;
        }
        if let GrantChange::SetCopies { set } = change {
            return self.set_copies(resource, set);
        }
        self.copies.remove(resource);
        // The new epoch ends the tenures on the old disks. The record stays, because nodes compare its versions.
        let forced = std::mem::take(&mut record.forced);
        let grant = (record.epoch, record.holder.take());
        *record = Record { epoch: record.epoch + 1, version: record.version, forced, ..Record::default() };
        if let GrantChange::Seed { nodes, generation } | GrantChange::ChangeRules { nodes, generation, .. } = change {
            record.counted = nodes.iter().map(|node| (node.clone(), latest(node).unwrap_or_default())).collect();
            record.generations.insert(0, GenerationChain { current: *generation, parents: Vec::new() });
        }
        if let GrantChange::ChangeRules { set, .. } = change {
            // As after a grant, a disk that keeps the pair's generation has missed writes.
            let copies = set.as_ref().and_then(|set| CopyRecord::start(record, set));
            self.copies.extend(copies.map(|copies| (resource.to_owned(), CopyRecord { number: 1, ..copies })));
            if !Mutant::ChangeOfRulesFreesGrant.active() {
                (record.epoch, record.holder) = grant;
            }
        }
    }

    /// Copies the records of `from`, with an epoch and a version that neither name has had.
    fn inherit(&mut self, resource: &str, from: &str) {
        let earlier = self.records.get(resource).cloned().unwrap_or_else(|| self.removed.new_record());
        let mut record = self.records.get(from).cloned().unwrap_or_default();
        record.epoch = record.epoch.max(earlier.epoch) + 1;
        record.version = record.version.max(earlier.version) + 1;
        self.records.insert(resource.to_owned(), record);
        match self.copies.get(from).cloned() {
            Some(copies) => self.copies.insert(resource.to_owned(), copies),
            None => self.copies.remove(resource),
        };
    }

    fn set_copies(&mut self, resource: &str, set: &CopySet) {
        let Some(record) = self.records.get(resource) else { return };
        match self.copies.get_mut(resource) {
            Some(copies) => copies.change_set(record, set),
            None => self.copies.extend(CopyRecord::start(record, set).map(|copies| (resource.to_owned(), copies))),
        }
    }

    /// A ledger with one record.
    #[cfg(test)]
    pub(crate) fn with_record(resource: &str, record: Record) -> Self {
        Self { records: [(resource.to_owned(), record)].into(), ..Self::default() }
    }

    /// The record of a resource; `None` if it was never granted.
    #[must_use]
    pub fn record(&self, resource: &str) -> Option<&Record> {
        self.records.get(resource)
    }

    /// The additional record of a multi-copy resource; `None` under the two-copy rules.
    #[must_use]
    pub fn copies(&self, resource: &str) -> Option<&CopyRecord> {
        self.copies.get(resource)
    }

    /// A number that grows with every change of a record.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.removed.version_sum() + self.records.values().map(|record| record.version).sum::<u64>()
    }

    pub(crate) const fn removed(&self) -> RemovedRecords {
        self.removed
    }

    /// All records, sorted by resource name.
    pub fn records(&self) -> impl Iterator<Item = (&str, &Record)> {
        self.records.iter().map(|(resource, record)| (resource.as_str(), record))
    }
}

#[cfg(test)]
mod tests;

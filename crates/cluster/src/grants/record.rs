//! The record: which node holds a resource, and whose replicas have every acknowledged write.
//!
//! Entries are judged when they are applied, equally on every member, and without a clock. A refused entry changes nothing. Whoever
//! proposes says what it has read (`Claim`, `after`), so that an entry that commits late, after others, does no harm.
//!
//! Invariants: the version grows with every change, the epoch by one with every grant; a resource that ever counted a replica
//! counts at least one for ever, unless nothing was ever served from it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::mutant;
use crate::state::{Incarnation, LeaderId};

/// What the log says of one resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Number of the last grant.
    pub epoch: u64,
    /// The daemon that may serve.
    pub holder: Option<Grantee>,
    /// Nodes whose replicas have every acknowledged write, each with the start of its daemon that was counted.
    pub counted: BTreeMap<String, Incarnation>,
    /// Counted nodes that were granted the resource and found no disk, or another one than the one that counts. That start of the daemon
    /// is not granted it again.
    pub unfit: BTreeMap<String, Incarnation>,
    /// The generation of each volume that all counted replicas carry.
    pub generations: BTreeMap<u16, Fork>,
    /// What counted before an operator's word that the holder's replica does, whatever it carries; until that has written the new
    /// generation. What the operator was shown may be old news by then: if the disk turns out to be no good, all is as before.
    pub before_force: Option<Former>,
    /// Grows with every change.
    pub version: u64,
    /// Grants that may have cost data, the oldest first. Nobody forgets them.
    pub forced: Vec<Forced>,
}

/// A node, and which start of its daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grantee {
    /// Its name.
    pub node: String,
    /// The process; a later one does not inherit the grant.
    pub incarnation: Incarnation,
}

/// What counted once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Former {
    /// As [`Record::counted`].
    pub counted: BTreeMap<String, Incarnation>,
    /// As [`Record::generations`].
    pub generations: BTreeMap<u16, Fork>,
}

/// A generation, and those that it came from as long as a counted replica may still carry one of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fork {
    /// The CURRENT UUID that counted replicas have, or are about to get.
    pub current: u64,
    /// What they had before, the youngest first. More than one if a holder went before it had written the last.
    pub parents: Vec<u64>,
}

/// An operator's word that data may be lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forced {
    /// The grant that it made.
    pub epoch: u64,
    /// Whose replica counts since.
    pub node: String,
    /// Whose replicas were given up.
    pub lost: BTreeSet<String>,
}

/// Who speaks as holder, and what it has read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// Its grant.
    pub epoch: u64,
    /// Its process.
    pub incarnation: Incarnation,
    /// The version of the record that it knows.
    pub version: u64,
}

/// A change of a record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Entry {
    /// A node may serve from now on. Proposed by the leader.
    Grant {
        /// Who.
        grantee: Grantee,
        /// The last grant that the leader knew.
        after: u64,
        /// A new generation for each volume, used if the former holder was not heard.
        generations: BTreeMap<u16, u64>,
        /// Who has seen on its clock that the former holder's lease is over. Void if another leader wrote the entry.
        judged: Option<LeaderId>,
    },
    /// The holder goes on without a replica: writes that it answers from now on may be missing there.
    Drop {
        /// The holder.
        claim: Claim,
        /// Whose replica; its own, if its disk has failed.
        node: String,
        /// A new generation for each volume. None follows the loss of its own: the holder can write to no disk that counts, and the
        /// other copy has begun an interim one by then.
        generations: BTreeMap<u16, u64>,
    },
    /// A replica has everything again.
    Count {
        /// The holder.
        claim: Claim,
        /// Whose replica, and which start of its daemon has it.
        replica: Grantee,
    },
    /// The only replica that counts has begun a generation by DRBD's own rules, as it does when it loses one that it resynchronises,
    /// or when the holder loses its disk.
    Adopt {
        /// Who says so.
        claim: Claim,
        /// What its volumes carry.
        generations: BTreeMap<u16, u64>,
    },
    /// The current generation is durable on every counted replica.
    Bumped {
        /// The holder.
        claim: Claim,
    },
    /// The holder serves no more.
    Release {
        /// The holder.
        claim: Claim,
        /// Whether its disk turned out not to be the one that counts.
        is_unfit: bool,
    },
    /// An operator gives replicas up. Proposed by the leader.
    Force {
        /// Who may serve from now on, counted or not.
        grantee: Grantee,
        /// Every other counted node, as typed.
        lost: BTreeSet<String>,
        /// What the operator could know of the record: once anything has changed, the word is void.
        version: u64,
        /// What the node's volumes carry now.
        found: BTreeMap<u16, u64>,
        /// A new generation for each volume.
        generations: BTreeMap<u16, u64>,
        /// As in `Grant`.
        judged: Option<LeaderId>,
    },
}

/// Why an entry changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum Refusal {
    /// Somebody else was faster.
    #[error("the grant record has changed: its version is {found} instead of {expected}")]
    Version {
        /// What the entry expected.
        expected: u64,
        /// What it is.
        found: u64,
    },
    /// There was another grant meanwhile.
    #[error("another grant was made in the meantime: the latest is {found} instead of {expected}")]
    Epoch {
        /// What the entry expected.
        expected: u64,
        /// What it is.
        found: u64,
    },
    /// Who speaks does not hold the resource.
    #[error("the requesting process does not hold the grant")]
    NotHolder,
    /// Only a replica with every acknowledged write is promoted.
    #[error("the copy on {0} is not in sync and may lack acknowledged writes")]
    NotCounted(String),
    /// It was tried, and the node said no.
    #[error("{0} has no disk, or a different disk than the in-sync one")]
    Unfit(String),
    /// The daemon has started again meanwhile, or is not known.
    #[error("the daemon on {0} has restarted since the request")]
    OldStart(String),
    /// A leader's clock says nothing once another one leads.
    #[error("the leader changed after the holder's lease was checked")]
    Judgement,
    /// Somebody must have the data.
    #[error("{0} has the last in-sync copy")]
    LastReplica(String),
    /// A generation is missing, or one too many.
    #[error("the entry and the grant record list different volumes")]
    Volumes,
    /// Whoever gives data up has to say whose.
    #[error("the copy on {0} is in sync, and is not listed among the copies to discard")]
    NotNamed(String),
    /// There is nothing to be done.
    #[error("the entry would change nothing")]
    Nothing,
}

impl Record {
    /// Whether this process may serve.
    #[must_use]
    pub fn is_held_by(&self, node: &str, incarnation: Incarnation) -> bool {
        self.holder
            .as_ref()
            .is_some_and(|holder| holder.node == node && (holder.incarnation == incarnation || mutant(110)))
    }

    /// Whether a counted replica may carry these generations. The flag in bit 0 says nothing about the data.
    #[must_use]
    pub fn fits(&self, carried: &BTreeMap<u16, u64>) -> bool {
        let is_known = |fork: &Fork, found: u64| {
            self.before_force.is_some()
                || fork.current & !1 == found & !1
                || fork.parents.iter().any(|parent| parent & !1 == found & !1)
        };
        self.generations.len() == carried.len()
            && self.generations.iter().all(|(volume, fork)| carried.get(volume).is_some_and(|id| is_known(fork, *id)))
    }

    /// The generation that each volume of a counted replica has, or is to get.
    #[must_use]
    pub fn current(&self) -> BTreeMap<u16, u64> {
        self.generations.iter().map(|(volume, fork)| (*volume, fork.current)).collect()
    }

    /// Who could be promoted, the best first: a daemon that has started again since it was counted may lack writes that nobody
    /// had flushed.
    #[must_use]
    pub fn candidates(&self, latest: impl Fn(&str) -> Option<Incarnation>) -> Vec<&str> {
        let is_fit = |node: &String| self.unfit.get(node).is_none_or(|unfit| latest(node) != Some(*unfit));
        let fit = self.counted.iter().filter(|(node, _)| is_fit(node));
        let (steady, restarted): (Vec<_>, Vec<_>) = fit.partition(|(node, start)| latest(node) == Some(**start));
        steady.into_iter().chain(restarted).map(|(node, _)| node.as_str()).collect()
    }

    fn follow(
        &mut self,
        by: LeaderId,
        entry: &Entry,
        latest: &impl Fn(&str) -> Option<Incarnation>,
    ) -> Result<(), Refusal> {
        match entry {
            Entry::Grant { grantee, after, generations, judged } => {
                self.expect_grant(by, grantee, *after, *judged, latest)?;
                if !self.counted.contains_key(&grantee.node) && !mutant(106) {
                    return Err(Refusal::NotCounted(grantee.node.clone()));
                }
                if self.unfit.get(&grantee.node) == Some(&grantee.incarnation) {
                    return Err(Refusal::Unfit(grantee.node.clone()));
                }
                self.grant(grantee, generations)
            }
            Entry::Drop { claim, node, generations } => {
                self.expect_holder(claim)?;
                if self.counted.keys().all(|other| other == node) {
                    return Err(Refusal::LastReplica(node.clone()));
                }
                // A node that is not counted may be on its way to be: then the new version refuses that `Count`.
                self.counted.remove(node);
                let is_own = self.holder.as_ref().is_some_and(|holder| holder.node == *node);
                if is_own && generations.is_empty() { Ok(()) } else { self.fork(generations) }
            }
            Entry::Count { claim, replica } => {
                self.expect_holder(claim)?;
                expect_latest(replica, latest)?;
                self.counted.insert(replica.node.clone(), replica.incarnation);
                self.unfit.remove(&replica.node);
                self.forget_parents();
                Ok(())
            }
            Entry::Adopt { claim, generations } => {
                self.expect_holder(claim)?;
                self.fork(generations)
            }
            Entry::Bumped { claim } => {
                self.expect_holder(claim)?;
                if self.generations.values().all(|fork| fork.parents.is_empty()) {
                    return Err(Refusal::Nothing);
                }
                self.forget_parents();
                Ok(())
            }
            Entry::Release { claim, is_unfit } => {
                self.expect_holder(claim)?;
                let holder = self.holder.take();
                if let Some(Former { counted, generations }) = self.before_force.take_if(|_| *is_unfit) {
                    (self.counted, self.generations) = (counted, generations);
                    self.forced.pop();
                }
                self.unfit.extend(holder.filter(|_| *is_unfit).map(|holder| (holder.node, holder.incarnation)));
                Ok(())
            }
            Entry::Force { grantee, lost, version, found, generations, judged } => {
                if *version != self.version {
                    return Err(Refusal::Version { expected: *version, found: self.version });
                }
                self.expect_grant(by, grantee, self.epoch, *judged, latest)?;
                if let Some(node) = self.counted.keys().find(|node| **node != grantee.node && !lost.contains(*node)) {
                    return Err(Refusal::NotNamed(node.clone()));
                }
                self.force(grantee, lost, found, generations)
            }
        }
    }

    /// What must hold for any new holder.
    fn expect_grant(
        &self,
        by: LeaderId,
        grantee: &Grantee,
        after: u64,
        judged: Option<LeaderId>,
        latest: &impl Fn(&str) -> Option<Incarnation>,
    ) -> Result<(), Refusal> {
        if after != self.epoch {
            return Err(Refusal::Epoch { expected: after, found: self.epoch });
        }
        expect_latest(grantee, latest)?;
        let is_judged = judged == Some(by) || judged.is_some() && mutant(115);
        if self.holder.is_some() && !is_judged { Err(Refusal::Judgement) } else { Ok(()) }
    }

    fn expect_holder(&self, claim: &Claim) -> Result<(), Refusal> {
        if claim.epoch != self.epoch || self.holder.as_ref().is_none_or(|it| it.incarnation != claim.incarnation) {
            return Err(Refusal::NotHolder);
        }
        if claim.version != self.version && !mutant(104) {
            return Err(Refusal::Version { expected: claim.version, found: self.version });
        }
        Ok(())
    }

    fn grant(&mut self, grantee: &Grantee, generations: &BTreeMap<u16, u64>) -> Result<(), Refusal> {
        let is_takeover = self.holder.is_some();
        let is_alone = self.counted.keys().eq([&grantee.node]);
        // A lone replica stays what it was: nobody else ever had its generation.
        if is_takeover && !is_alone {
            self.fork(generations)?;
            self.counted.clear();
        }
        self.counted.insert(grantee.node.clone(), grantee.incarnation);
        self.become_held(grantee);
        Ok(())
    }

    fn force(
        &mut self,
        grantee: &Grantee,
        lost: &BTreeSet<String>,
        found: &BTreeMap<u16, u64>,
        generations: &BTreeMap<u16, u64>,
    ) -> Result<(), Refusal> {
        if generations.is_empty() || !generations.keys().eq(found.keys()) {
            return Err(Refusal::Volumes);
        }
        let fork =
            |(volume, current): (&u16, &u64)| (*volume, Fork { current: *current, parents: vec![found[volume]] });
        let former = Former {
            generations: std::mem::replace(&mut self.generations, generations.iter().map(fork).collect()),
            counted: std::mem::replace(
                &mut self.counted,
                BTreeMap::from([(grantee.node.clone(), grantee.incarnation)]),
            ),
        };
        self.before_force.get_or_insert(former);
        self.unfit.clear();
        self.become_held(grantee);
        self.forced.push(Forced { epoch: self.epoch, node: grantee.node.clone(), lost: lost.clone() });
        Ok(())
    }

    fn become_held(&mut self, grantee: &Grantee) {
        self.epoch += 1;
        self.holder = Some(grantee.clone());
    }

    /// A new generation for each volume. What was current may still be on the disks.
    fn fork(&mut self, generations: &BTreeMap<u16, u64>) -> Result<(), Refusal> {
        if !generations.keys().eq(self.generations.keys()) {
            return Err(Refusal::Volumes);
        }
        for (volume, fork) in &mut self.generations {
            let former = std::mem::replace(&mut fork.current, generations[volume]);
            fork.parents.insert(0, former);
        }
        Ok(())
    }

    fn forget_parents(&mut self) {
        self.before_force = None;
        self.generations.values_mut().for_each(|fork| fork.parents.clear());
    }
}

fn expect_latest(grantee: &Grantee, latest: &impl Fn(&str) -> Option<Incarnation>) -> Result<(), Refusal> {
    let is_latest = latest(&grantee.node) == Some(grantee.incarnation);
    if is_latest { Ok(()) } else { Err(Refusal::OldStart(grantee.node.clone())) }
}

/// All records, by resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger {
    records: BTreeMap<String, Record>,
}

impl Ledger {
    /// Judges an entry and follows it; `by` is the leader that wrote it, `latest` knows each node's latest start.
    ///
    /// # Errors
    /// If it does not fit what the record says now; then nothing has changed.
    pub fn apply(
        &mut self,
        by: LeaderId,
        resource: &str,
        entry: &Entry,
        latest: impl Fn(&str) -> Option<Incarnation>,
    ) -> Result<(), Refusal> {
        let mut record = self.records.get(resource).cloned().unwrap_or_default();
        record.follow(by, entry, &latest)?;
        record.version += 1;
        self.records.insert(resource.to_owned(), record);
        Ok(())
    }

    /// What is known of a resource; `None` if nobody ever wrote to it.
    #[must_use]
    pub fn record(&self, resource: &str) -> Option<&Record> {
        self.records.get(resource)
    }

    /// All of them, by name.
    pub fn records(&self) -> impl Iterator<Item = (&str, &Record)> {
        self.records.iter().map(|(resource, record)| (resource.as_str(), record))
    }
}

#[cfg(test)]
mod tests;

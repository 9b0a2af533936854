//! What the manager wants of replicated resources, and hears of them.

use std::collections::{BTreeMap, BTreeSet};

use crate::grants::{Permit, Record};
use shimai_model::generation_id::GenerationId;
use shimai_model::member::{Incarnation, Introduction};

/// What can be done with a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Run it, Secondary, with its disks, and look for its peer.
    Start {
        /// Whether grants say who writes. If not, people do, under DRBD's own rules.
        has_grants: bool,
    },
    /// Let its peer and its disks go.
    Stop,
    /// Whether the copy here counts: a node that is alone takes its disk for current, or for old.
    Standing(bool),
    /// What it says of itself to the other copies, and what is known of them. It looks for nobody before.
    Acquaint(Acquaintance),
    /// Under which conditions requests are answered from now on.
    Permit(Permit),
    /// Fails unless a copy has everything. Asked after the permit that counts it, that is so until its loss is told.
    Vouch {
        /// Whose copy.
        node: String,
    },
    /// Write these generations to the disks here.
    Advance(BTreeMap<u16, u64>),
    /// End the connection to whoever served before, and let all that came over it reach the disk.
    Part {
        /// Whether one may be kept to a node that has stepped down.
        keeps_secondary: bool,
    },
    /// Take requests.
    Serve,
    /// Let requests end, and take no more.
    StepDown,
    /// Take no more requests at once; those that are not answered fail.
    Abdicate,
}

/// What two members of a cluster know when their copies meet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acquaintance {
    /// What this node says.
    pub own: Introduction,
    /// The latest start of each node's daemon, as far as the log was followed.
    pub starts: BTreeMap<String, Incarnation>,
    /// The last grant, as far as the log was followed.
    pub epoch: u64,
    /// Whose copies count, as far as the log was followed.
    pub counted: BTreeSet<String>,
}

/// What is heard of a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Word {
    /// A copy lacks what is written from now on; replies wait until it does not count any more.
    Lost {
        /// Of which resource.
        resource: String,
        /// On which node.
        node: String,
    },
    /// The copy that was lost last is back, and has missed nothing after all.
    Back {
        /// Of which resource.
        resource: String,
        /// On which node.
        node: String,
    },
    /// Another copy takes nothing under our grant any more: somebody has followed us.
    Overtaken {
        /// Of which resource.
        resource: String,
        /// The smallest grant whose data it takes.
        floor: u64,
    },
    /// How it is now.
    Facts {
        /// Which resource.
        resource: String,
        /// What there is to know.
        facts: Facts,
    },
}

/// How a resource is on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// Whether it takes requests here.
    pub is_serving: bool,
    /// The node with the other copy, if there is one.
    pub peer: Option<String>,
    /// Its volumes by number.
    pub volumes: BTreeMap<u16, Volume>,
}

/// How a volume is on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Volume {
    /// Whether there is a disk here, good or not.
    pub has_disk: bool,
    /// Whether our disk has all data of some moment: that of its generation.
    pub is_consistent: bool,
    /// Whether that moment is now, for all that is known here.
    pub is_current: bool,
    /// Whether it is known to be of no moment: it is blank, or the target of a resync.
    pub is_inconsistent: bool,
    /// Whether the peer is connected, and its disk has everything that we have.
    pub is_mirrored: bool,
    /// Whether the peer is connected, and has a disk.
    pub is_connected: bool,
    /// The generation that a crash leaves here, on a consistent disk.
    pub generation: Option<u64>,
    /// Where that comes from, the youngest first; 0 where there is none.
    pub ancestors: [u64; 3],
}

impl Facts {
    /// The generations of all volumes, if every disk here is good enough to go on with.
    #[must_use]
    pub fn carried(&self) -> Option<BTreeMap<u16, u64>> {
        let carried = |(number, volume): (&u16, &Volume)| {
            let generation = volume.generation.filter(|_| volume.is_consistent)?;
            Some((*number, generation))
        };
        self.volumes.iter().map(carried).collect()
    }

    /// The same, as the record calls it. While nobody but the holder counted, it may have begun generations that the record does not name: each
    /// comes from one that it does.
    #[must_use]
    pub fn carried_as(&self, record: &Record) -> Option<BTreeMap<u16, u64>> {
        let carried = self.carried()?;
        if record.fits(&carried) {
            return Some(carried);
        }
        let named = |(number, id): (u16, u64)| {
            let fork = record.generations.get(&number);
            let mut names = fork.iter().flat_map(|fork| [&fork.current].into_iter().chain(&fork.parents)).copied();
            let is_origin = |name: &u64| {
                let mut own = self.volumes[&number].ancestors.into_iter().chain([id]).map(GenerationId);
                own.any(|own| own.same_as(GenerationId(*name)) || own.is_interim_of(GenerationId(*name)))
            };
            (number, names.find(is_origin).map_or(id, |name| name & !1))
        };
        Some(carried.into_iter().map(named).collect())
    }

    /// Whether the disks are there, and every good one says which generation a crash would leave. While that is being written nobody
    /// can say it; the next facts do.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let is_known = |volume: &Volume| !volume.is_consistent || volume.generation.is_some();
        !self.volumes.is_empty() && self.volumes.values().all(is_known)
    }

    /// Whether a disk has failed or was taken away. It may come back as the one that it was.
    #[must_use]
    pub fn lacks_disk(&self) -> bool {
        self.volumes.values().any(|volume| !volume.has_disk)
    }

    /// Whether a disk is missing, or has no data that could be served.
    #[must_use]
    pub fn lacks_data(&self) -> bool {
        self.volumes.values().any(|volume| !volume.has_disk || volume.is_inconsistent)
    }

    /// Whether every disk here has everything.
    #[must_use]
    pub fn is_current(&self) -> bool {
        !self.volumes.is_empty() && self.volumes.values().all(|volume| volume.is_current)
    }

    /// Whether the peer has everything.
    #[must_use]
    pub fn is_mirrored(&self) -> bool {
        !self.volumes.is_empty() && self.volumes.values().all(|volume| volume.is_mirrored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grants::Fork;

    /// The peer was lost right after its resync, before the record counted it: the holder went on under a generation of its own.
    #[test]
    fn a_disk_that_went_on_from_what_the_record_names_is_the_one_that_counts() {
        let record = |current, parents: &[u64]| {
            let fork = Fork { current, parents: parents.to_vec() };
            Record { generations: BTreeMap::from([(0, fork)]), ..Record::default() }
        };
        let volume = Volume { is_consistent: true, generation: Some(8), ancestors: [0, 6, 4], ..Volume::default() };
        let facts = Facts { volumes: BTreeMap::from([(0, volume)]), ..Facts::default() };
        let carried = |record: &Record| facts.carried_as(record).expect("the disk is good")[&0];
        assert_eq!(carried(&record(8, &[])), 8);
        assert_eq!(carried(&record(5, &[])), 4);
        assert_eq!(carried(&record(90, &[6])), 6);
        assert!(!record(90, &[70]).fits(&BTreeMap::from([(0, carried(&record(90, &[70])))])), "another disk");
    }

    /// Resyncs that are begun again and again push everything out of a history of two.
    #[test]
    fn an_interim_generation_needs_no_ancestors() {
        let record =
            Record { generations: [(0, Fork { current: 1 << 40, parents: Vec::new() })].into(), ..Record::default() };
        let fits = |generation: GenerationId| {
            let volume = Volume { is_consistent: true, generation: Some(generation.0), ..Volume::default() };
            let facts = Facts { volumes: [(0, volume)].into(), ..Facts::default() };
            facts.carried_as(&record).is_some_and(|carried| record.fits(&carried))
        };
        assert!(fits(GenerationId(1 << 40).interim(u64::MAX, true).interim(0, false)));
        assert!(!fits(GenerationId(2 << 40)) && !fits(GenerationId((1 << 40) - 2)));
    }

    #[test]
    fn a_disk_that_is_being_written_to_is_not_taken_for_another_one() {
        let facts = |generation, is_consistent| {
            let volume = Volume { generation, is_consistent, ..Volume::default() };
            Facts { volumes: BTreeMap::from([(0, volume)]), ..Facts::default() }
        };
        assert!(!Facts::default().is_settled(), "the disks are not there yet");
        assert!(!facts(None, true).is_settled());
        assert!(facts(Some(4), true).is_settled() && facts(Some(4), true).carried().is_some());
        assert!(facts(None, false).is_settled() && facts(None, false).carried().is_none(), "no good data is an answer");
    }
}

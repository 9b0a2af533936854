//! The interface between the controller and the local replicas: orders, events and state.

use std::collections::{BTreeMap, BTreeSet};

use crate::grants::{Permit, Record};
use shimai_model::generation_id::GenerationId;
use shimai_model::ids::DiskVersion;
use shimai_model::member::{Incarnation, Introduction};

/// A command from the controller to the local replica of a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Bring the resource up as Secondary: attach its disks and connect to its peer.
    Start {
        /// Whether grants decide which node writes. Otherwise an operator does, under DRBD's own rules.
        has_grants: bool,
    },
    /// Disconnect from the peer and detach the disks.
    Stop,
    /// Sets whether the local copy is in the in-sync set. A disconnected node then treats its disk as current or as
    /// stale.
    SetInSync(bool),
    /// Sets the data for the cluster handshake. The replica does not connect before it has this.
    SetHandshake(HandshakeData),
    /// Sets the conditions under which the replica may reply to requests from now on.
    Permit(Permit),
    /// Fails unless a node's copy is complete. If sent after the permit that includes the copy, success holds until the
    /// replica reports its loss.
    ConfirmInSync {
        /// The node whose copy is checked.
        node: String,
    },
    /// Write these generations, by volume number, to the local disks.
    Advance(BTreeMap<u16, u64>),
    /// Close the connection to the previous holder, and finish the writes already received from it.
    ClosePreviousHolder {
        /// Whether the connection may stay if the peer is now Secondary.
        keeps_secondary: bool,
    },
    /// Promote the replica: become Primary and accept client requests.
    Serve,
    /// Demote the replica: finish the pending requests and accept no more.
    StepDown,
    /// Stop serving immediately, and fail the pending requests.
    RevokeTenure,
}

/// The data that a replica needs for the cluster handshake with its peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandshakeData {
    /// The handshake message that this node sends.
    pub own: Introduction,
    /// The latest incarnation of each node, according to the applied log.
    pub starts: BTreeMap<String, Incarnation>,
    /// The epoch of the latest grant, according to the applied log.
    pub epoch: u64,
    /// The in-sync set, according to the applied log.
    pub counted: BTreeSet<String>,
}

/// The state of a resource's replica on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// Whether the replica accepts client requests.
    pub is_serving: bool,
    /// The node with the other copy, if there is one.
    pub peer: Option<String>,
    /// The status of the replica's volumes, by volume number.
    pub volumes: BTreeMap<u16, VolumeStatus>,
}

/// The state of one volume on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VolumeStatus {
    /// Whether a disk is attached, in any state.
    pub has_disk: bool,
    /// Whether the disk has the complete data of its generation.
    pub is_consistent: bool,
    /// Whether the disk is up to date, as far as this node knows.
    pub is_current: bool,
    /// True if the disk is Inconsistent: never initialized, or a resync target.
    pub is_inconsistent: bool,
    /// Whether the peer is connected and its disk has all local data.
    pub is_mirrored: bool,
    /// Whether the peer is connected, and has a disk.
    pub is_connected: bool,
    /// The durable generation of a consistent disk, which would survive a crash.
    pub generation: Option<u64>,
    /// The ancestors of `generation`, newest first; 0 marks an unused slot.
    pub ancestors: [u64; 3],
    /// The durable version of the local disk, if it is attached.
    pub version: Option<DiskVersion>,
    /// On a Primary, a version that the connected peer's disk has durably reached.
    pub peer_version: Option<DiskVersion>,
}

impl ReplicaStatus {
    /// The durable generation of each volume, or `None` unless every local disk is consistent and has one.
    #[must_use]
    pub fn carried(&self) -> Option<BTreeMap<u16, u64>> {
        let on_disk = |(number, volume): (&u16, &VolumeStatus)| {
            let generation = volume.generation.filter(|_| volume.is_consistent)?;
            Some((*number, generation))
        };
        self.volumes.iter().map(on_disk).collect()
    }

    /// Like `carried`, but maps each generation to its ancestor in `record`. While the holder was the only in-sync
    /// replica, it may have started generations that the record does not name.
    #[must_use]
    pub fn carried_as(&self, record: &Record) -> Option<BTreeMap<u16, u64>> {
        let on_disk = self.carried()?;
        if record.fits(&on_disk) {
            return Some(on_disk);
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
        Some(on_disk.into_iter().map(named).collect())
    }

    /// Whether the volumes have reported, and every consistent disk has a durable generation. False while a generation
    /// is being written; later facts then have it.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let is_known = |volume: &VolumeStatus| !volume.is_consistent || volume.generation.is_some();
        !self.volumes.is_empty() && self.volumes.values().all(is_known)
    }

    /// Whether a disk has failed or was detached. The same disk may be attached again.
    #[must_use]
    pub fn lacks_disk(&self) -> bool {
        self.volumes.values().any(|volume| !volume.has_disk)
    }

    /// Whether a disk is missing, or has no data that could be served.
    #[must_use]
    pub fn lacks_data(&self) -> bool {
        self.volumes.values().any(|volume| !volume.has_disk || volume.is_inconsistent)
    }

    /// Whether every local disk is up to date.
    #[must_use]
    pub fn is_current(&self) -> bool {
        !self.volumes.is_empty() && self.volumes.values().all(|volume| volume.is_current)
    }

    /// Whether the peer has all data of every volume.
    #[must_use]
    pub fn is_mirrored(&self) -> bool {
        !self.volumes.is_empty() && self.volumes.values().all(|volume| volume.is_mirrored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grants::GenerationChain;

    /// The peer was lost after its resync but before it joined the in-sync set, so the holder started its own
    /// generation.
    #[test]
    fn disk_descended_from_a_recorded_generation_matches_the_record() {
        let record = |current, parents: &[u64]| {
            let fork = GenerationChain { current, parents: parents.to_vec() };
            Record { generations: BTreeMap::from([(0, fork)]), ..Record::default() }
        };
        let volume =
            VolumeStatus { is_consistent: true, generation: Some(8), ancestors: [0, 6, 4], ..VolumeStatus::default() };
        let status = ReplicaStatus { volumes: BTreeMap::from([(0, volume)]), ..ReplicaStatus::default() };
        let on_disk = |record: &Record| status.carried_as(record).expect("the disk is good")[&0];
        assert_eq!(on_disk(&record(8, &[])), 8);
        assert_eq!(on_disk(&record(5, &[])), 4);
        assert_eq!(on_disk(&record(90, &[6])), 6);
        assert!(!record(90, &[70]).fits(&BTreeMap::from([(0, on_disk(&record(90, &[70])))])), "another disk");
    }

    /// Repeatedly restarted resyncs push all ancestors out of the two-entry history.
    #[test]
    fn an_interim_generation_needs_no_ancestors() {
        let record = Record {
            generations: [(0, GenerationChain { current: 1 << 40, parents: Vec::new() })].into(),
            ..Record::default()
        };
        let fits = |generation: GenerationId| {
            let volume =
                VolumeStatus { is_consistent: true, generation: Some(generation.0), ..VolumeStatus::default() };
            let status = ReplicaStatus { volumes: [(0, volume)].into(), ..ReplicaStatus::default() };
            status.carried_as(&record).is_some_and(|on_disk| record.fits(&on_disk))
        };
        assert!(fits(GenerationId(1 << 40).interim(u64::MAX, true).interim(0, false)));
        assert!(!fits(GenerationId(2 << 40)) && !fits(GenerationId((1 << 40) - 2)));
    }

    #[test]
    fn facts_are_not_settled_while_a_generation_is_being_written() {
        let status = |generation, is_consistent| {
            let volume = VolumeStatus { generation, is_consistent, ..VolumeStatus::default() };
            ReplicaStatus { volumes: BTreeMap::from([(0, volume)]), ..ReplicaStatus::default() }
        };
        assert!(!ReplicaStatus::default().is_settled(), "the disks are not there yet");
        assert!(!status(None, true).is_settled());
        assert!(status(Some(4), true).is_settled() && status(Some(4), true).carried().is_some());
        assert!(
            status(None, false).is_settled() && status(None, false).carried().is_none(),
            "no good data is an answer"
        );
    }
}

//! The state of a resource as it is reported to the cluster manager.

use shimai_generation as generation;
use shimai_model::generation_id::GenerationId;
use shimai_model::ids::DiskVersion;
use shimai_model::state::{ConnectionState, DiskState, Role};

use crate::Resource;
use crate::index::VolumeIndex;

/// The state of a resource as reported to the cluster manager.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TenureFacts {
    /// True if this node is Primary for the resource.
    pub is_primary: bool,
    /// The resource's volumes, in configuration order.
    pub volumes: Vec<VolumeTenure>,
}

/// The state of one volume as reported to the cluster manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VolumeTenure {
    /// The volume number.
    pub number: u16,
    /// The local disk state.
    pub disk: DiskState,
    /// The first peer's disk state.
    pub peer_disk: DiskState,
    /// True if that peer is connected and the handshake has compared the disks.
    pub is_connected: bool,
    /// The local disk's current generation, if the disk is at least Consistent and its superblock is durable.
    pub generation: Option<GenerationId>,
    /// The generations that the current one descends from, newest first.
    pub ancestors: [GenerationId; 3],
    /// The durable version of the local disk of a pair, if it is attached.
    pub version: Option<DiskVersion>,
    /// On the Primary of a pair, a version that the connected peer's disk has durably reached.
    pub peer_version: Option<DiskVersion>,
}

impl Resource {
    /// The current tenure, in which requests are executed. `None` without a cluster manager or a grant.
    #[must_use]
    pub fn tenure(&self) -> Option<u64> {
        self.lease.gate().tenure()
    }

    /// True if the cluster manager has withdrawn an expired lease, so that remote clients should look for another Primary.
    #[must_use]
    pub fn is_lease_withdrawn(&self) -> bool {
        self.lease.gate().is_withdrawn()
    }

    /// The resource's state for the cluster manager. Cheap, because it is called after each pass of the event loop.
    #[must_use]
    pub fn tenure_facts(&self) -> TenureFacts {
        let volumes = self.volumes.indices().map(|volume| self.volume_tenure(volume)).collect();
        TenureFacts { is_primary: self.role == Role::Primary, volumes }
    }

    /// Whether `tenure_facts` would return these facts. It does not allocate.
    pub fn has_tenure_facts(&self, facts: &TenureFacts) -> bool {
        let TenureFacts { is_primary, volumes } = facts;
        *is_primary == (self.role == Role::Primary)
            && volumes.len() == self.volumes.len()
            && self.volumes.indices().zip(volumes).all(|(volume, known)| self.volume_tenure(volume) == *known)
    }

    fn volume_tenure(&self, volume: VolumeIndex) -> VolumeTenure {
        let state = &self.volumes[volume];
        let view = self.worst_peer(volume).map(|peer| self.view(volume, peer));
        let disk = state.disk.as_ref().filter(|_| state.disk_state >= DiskState::Consistent);
        // A generation that is still being written may never reach the disk.
        let durable = disk.filter(|disk| disk.writer.superblock_is_durable());
        let generation = durable.map(|disk| disk.superblock.generations.current);
        let ancestors = disk.zip(self.peers.sole_peer()).map_or([GenerationId::NONE; 3], |(disk, peer)| {
            let place = disk.peer_index(peer.settings.node_id.index());
            let tuple = generation::tuple_of(&disk.superblock.generations, place);
            [tuple.bitmap, tuple.history[0], tuple.history[1]]
        });
        let is_connected = view.is_some_and(|view| view.conn >= ConnectionState::Connected);
        let peer = self.sole_peer().filter(|_| state.has_disk()).map(|peer| &self.peers[peer]);
        let mirror = peer.filter(|_| is_connected && self.role == Role::Primary);
        VolumeTenure {
            ancestors,
            version: peer.map(|_| state.record.durable_version()),
            peer_version: mirror.and_then(|peer| state.durable_peer_version(&peer.volumes[volume].handshake.records)),
            number: state.settings.number.0,
            disk: state.disk_state,
            peer_disk: view.map_or(DiskState::Unknown, |view| view.pdsk),
            is_connected,
            generation,
        }
    }
}

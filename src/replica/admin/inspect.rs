//! Read-only views of the state, for the simulator's invariant checks and the engine's catalogue.

use shimai_bitmap::Bitmap;
use shimai_model::generation_id::GenerationSet;
use shimai_model::state::{ConnectionState, DiskState, Role};

use crate::Resource;
use crate::index::{Key, KeyedSlab, PeerIndex, VolumeIndex};
use crate::rules::pair::split_brain::divergence::SplitBrain;
use crate::undo::snapshot::SnapshotView;

/// Facts about one volume.
#[derive(Clone, Copy, Debug)]
pub struct VolumeFacts<'a> {
    /// The local disk state.
    pub disk: DiskState,
    /// The local role.
    pub role: Role,
    /// The connection state towards the first peer; StandAlone without one.
    pub connection: ConnectionState,
    /// The first peer's disk state.
    pub peer_disk: DiskState,
    /// The first peer's role.
    pub peer_role: Role,
    /// The generations in memory; `None` without a disk.
    pub generations: Option<&'a GenerationSet>,
    /// Size of the replicated device.
    pub device_sectors: u64,
    /// The bitmap in memory; `None` without a disk.
    pub bitmap: Option<&'a Bitmap>,
    /// The bitmap slot of the first peer.
    pub slot: usize,
    /// The number of application write pieces in flight.
    pub writes_running: usize,
    /// The number of write pieces not yet retired, including those whose epoch is not confirmed.
    pub writes_kept: usize,
    /// The number of peer writes in flight.
    pub peer_writes: usize,
    /// Pins in the activity log.
    pub pinned: usize,
    /// Disk operations in flight.
    pub disk_operations: usize,
}

impl Resource {
    /// The local role.
    #[must_use]
    pub fn role(&self) -> Role {
        self.role
    }

    /// True if an incoming connection from this peer is wanted: this node is connecting, connected, or listening for a
    /// split-brain resolution.
    #[must_use]
    pub fn expects(&self, peer: usize) -> bool {
        let peer = PeerIndex(peer);
        self.peers[peer].split_brain.is_listening() || !self.peers[peer].connection.is_off()
    }

    /// The resource's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.settings.name
    }

    /// Size of a volume's replicated device in sectors; 0 while unknown.
    #[must_use]
    pub fn device_sectors(&self, volume: usize) -> u64 {
        let volume = VolumeIndex(volume);
        self.volumes[volume].device_sectors
    }

    /// The in-memory superblock of a volume's disk. `None` without a disk.
    #[must_use]
    pub fn superblock(&self, volume: usize) -> Option<&shimai_metadata::superblock::Superblock> {
        let volume = VolumeIndex(volume);
        self.volumes[volume].disk.as_ref().map(|disk| &disk.superblock)
    }

    /// Counts the slab entries of one volume. Stops at the last entry, because iteration otherwise runs to the slab's
    /// largest size ever.
    fn count_of_volume<K: Key, T>(&self, all: &KeyedSlab<K, T>, matches: impl Fn(K) -> bool) -> usize {
        match self.volumes.len() {
            1 => all.len(),
            _ => all.iter().take(all.len()).filter(|(key, _)| matches(*key)).count(),
        }
    }

    /// Facts about a volume.
    #[must_use]
    #[inline]
    pub fn volume_facts(&self, volume: usize) -> VolumeFacts<'_> {
        let volume = VolumeIndex(volume);
        let state = &self.volumes[volume];
        let disk = state.disk.as_ref();
        let peer = self.worst_peer(volume);
        let view = peer.map(|peer| self.view(volume, peer));
        let node = peer.map_or(0, |peer| self.peers[peer].settings.node_id.index());
        VolumeFacts {
            disk: state.disk_state,
            role: self.role,
            connection: view.map_or(ConnectionState::StandAlone, |view| view.conn),
            peer_disk: view.map_or(DiskState::Unknown, |view| view.pdsk),
            peer_role: view.map_or(Role::Unknown, |view| view.peer),
            generations: disk.map(|disk| &disk.superblock.generations),
            device_sectors: state.device_sectors,
            bitmap: disk.map(|disk| &disk.bitmap),
            slot: disk.map_or(0, |disk| disk.slot(node)),
            writes_running: state.requests.writes_running,
            writes_kept: self.count_of_volume(&self.requests.writes, |key| self.requests.writes[key].volume == volume),
            peer_writes: match self.volumes.len() {
                1 => self.receiver.write_count(),
                _ => self.receiver.write_ranges(volume).count(),
            },
            pinned: disk.map_or(0, |disk| disk.log.pinned_count()),
            disk_operations: state.in_flight,
        }
    }

    /// When the current data generation began, in seconds since 1970, if that was recorded.
    #[must_use]
    pub fn generation_began(&self, volume: usize) -> Option<u64> {
        let volume = VolumeIndex(volume);
        let state = &self.volumes[volume];
        let current = state.disk.as_ref()?.superblock.generations.current;
        let mut youngest_first = state.generations.start_times.iter().rev();
        youngest_first.find(|(generation, _)| generation.same_as(current)).map(|(_, seconds)| *seconds)
    }

    /// The peer's side of the volume's unresolved split brain, if there is one.
    #[must_use]
    pub fn split_brain(&self, volume: usize) -> Option<&SplitBrain> {
        let volume = VolumeIndex(volume);
        self.peers.iter().find_map(|peer| peer.volumes[volume].split_brain.unresolved())
    }

    /// The volume's snapshot, or the one that is being made.
    #[must_use]
    pub fn snapshot(&self, volume: usize) -> Option<SnapshotView> {
        self.volumes[VolumeIndex(volume)].snapshots.view()
    }
}

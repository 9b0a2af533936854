//! The only module that inspects the internal state of a `Resource`.

use shimai_model::generation_id::GenerationId;
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_model::units::BlockIndex;
use shimai_replica::Resource;

/// A snapshot of a volume's state, for the invariants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VolumeState {
    pub(crate) disk: DiskState,
    pub(crate) role: Role,
    pub(crate) peer_role: Role,
    pub(crate) connection: ConnectionState,
    pub(crate) peer_disk: DiskState,
    pub(crate) current: Option<GenerationId>,
    pub(crate) device_sectors: u64,
    /// The number of writes and disk operations that are in flight or unconfirmed.
    pub(crate) requests: usize,
    /// The number of the peer's writes among `requests`.
    pub(crate) peer_writes: usize,
    pub(crate) pinned: usize,
    /// The number of blocks marked out of sync.
    pub(crate) dirty: Option<u64>,
}

impl VolumeState {
    pub(crate) fn is_connected(&self) -> bool {
        self.connection.is_connected()
    }

    /// True if the nodes are connected with no resync, and both disks are UpToDate.
    pub(crate) fn is_in_sync(&self) -> bool {
        let good = self.disk == DiskState::UpToDate && self.peer_disk == DiskState::UpToDate;
        good && self.connection == ConnectionState::Connected
    }

    /// True in the state Ahead, in which the peer is notified of writes but gets no data.
    pub(crate) fn is_ahead(&self) -> bool {
        self.connection == ConnectionState::Ahead
    }

    /// True if writes to this disk reach no other disk.
    pub(crate) fn is_unreplicated(&self) -> bool {
        !self.is_connected() || self.peer_disk < DiskState::Inconsistent || self.is_ahead()
    }

    /// True if a node is Primary and only this disk gets its writes, so a new generation may start here.
    pub(crate) fn is_alone(&self) -> bool {
        self.is_unreplicated() && (self.role == Role::Primary || self.peer_role == Role::Primary)
    }

    /// True if this node is, or is about to be, the resync target.
    pub(crate) fn is_target(&self) -> bool {
        use ConnectionState as C;
        matches!(self.connection, C::WfBitMapT | C::WfSyncUuid | C::SyncTarget | C::PausedSyncT | C::Behind)
    }

    pub(crate) fn summary(&self) -> String {
        format!("{}/{} {} {}", self.disk, self.peer_disk, self.connection, self.role)
    }
}

pub(crate) fn facts(resource: &Resource, volume: usize) -> VolumeState {
    let facts = resource.volume_facts(volume);
    VolumeState {
        disk: facts.disk,
        role: facts.role,
        peer_role: facts.peer_role,
        connection: facts.connection,
        peer_disk: facts.peer_disk,
        current: facts.generations.map(|ids| ids.current),
        device_sectors: facts.device_sectors,
        requests: facts.writes_running + facts.writes_kept + facts.peer_writes + facts.disk_operations,
        peer_writes: facts.peer_writes,
        pinned: facts.pinned,
        dirty: facts.bitmap.map(|bitmap| bitmap.count(facts.slot)),
    }
}

/// Whether the block is dirty in the machine's bitmap.
pub(crate) fn is_dirty(resource: &Resource, volume: usize, block: u64) -> bool {
    let facts = resource.volume_facts(volume);
    facts.bitmap.is_some_and(|bitmap| bitmap.is_set(facts.slot, BlockIndex(block)))
}

/// The bitmap as words; empty without a disk.
pub(crate) fn bitmap_words(resource: &Resource, volume: usize) -> &[u64] {
    let facts = resource.volume_facts(volume);
    facts.bitmap.map_or(&[], |bitmap| bitmap.slot(facts.slot))
}

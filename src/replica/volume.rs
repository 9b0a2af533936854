//! The state of one volume: its disk, its range locks, and its waiting requests.

use shimai_bitmap::Bitmap;
use shimai_control::causes::DetachCause;
use shimai_model::ids::{NodeId, Ticket};
use shimai_model::state::DiskState;
use shimai_model::time::{Instant, earlier};

use crate::disk::attached::Disk;
use crate::disk::checkpoints::Checkpoints;
use crate::disk::io::{LocalDisk, Ticketed};
use crate::disk::marks::find_slot;
use crate::disk::metadata_writer::Then;
use crate::disk::slots::MemoryMarks;
use crate::disk::state::Backing;
use crate::disk::store::Store;
use crate::healing::Healing;
use crate::index::{IndexVec, KeyedSlab, PeerWriteKey, VolumeIndex, WriteKey};
use crate::range_locks::{RangeLocks, ReadyQueue};
use crate::receiver::PeerReadKey;
use crate::receiver::state::VolumeReceiver;
use crate::request::conflicts::Conflicts;
use crate::request::state::VolumeRequests;
use crate::resync::{SourceReadKey, TargetWriteKey};
use crate::rules::pair::verify::state::VolumeVerify;
use crate::rules::pair::verify::{ComparisonKey, RunKey};
use crate::settings::VolumeSettings;
use crate::state::disk_record::RecordState;
use crate::state::tracking::VolumeGenerations;
use crate::undo::snapshot::Snapshots;

/// The operation that holds a range lock on a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    Write(WriteKey),
    PeerWrite(PeerWriteKey),
    ResyncWrite(TargetWriteKey),
    ResyncRead(SourceReadKey),
    PeerRead(PeerReadKey),
    /// A range that this resync target requests, identified by its first sector.
    ResyncPending(u64),
    /// A block that a verify compares.
    Comparison(ComparisonKey),
    /// A run of an online repair.
    Repair(RunKey),
    /// A read for the verify or the repair of a multi-copy volume, with its id.
    LockedRead(u64),
    /// Blocks that are being healed, or reported to a peer that heals them.
    Healing,
}

/// Counters for status; sectors and operations since the volume came up.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counters {
    pub(super) sectors_read: u64,
    pub(super) sectors_written: u64,
    pub(super) activity_writes: u64,
    pub(super) bitmap_writes: u64,
}

/// The volumes of a resource.
pub(super) type Volumes = IndexVec<VolumeIndex, Volume>;

/// A volume of the resource.
#[derive(Debug)]
pub(super) struct Volume {
    pub(super) settings: VolumeSettings,
    pub(super) disk_state: DiskState,
    /// Size of the replicated device; 0 while unknown.
    pub(super) device_sectors: u64,
    pub(super) disk: Option<Disk>,
    /// The out-of-sync bits while this node is the diskless Primary of a multi-copy resource.
    pub(super) memory_marks: Option<MemoryMarks>,
    pub(super) conflicts: Conflicts<Owner>,
    pub(super) record: RecordState,
    pub(super) openers: u32,
    /// Disk operations in flight.
    pub(super) in_flight: usize,
    pub(super) counters: Counters,
    /// The undo snapshots of data that a resync discards.
    pub(super) snapshots: Snapshots,
    pub(super) checkpoints: Checkpoints,
    pub(super) store: Store,
    pub(super) backing: Backing,
    pub(super) requests: VolumeRequests,
    pub(super) receiver: VolumeReceiver,
    pub(super) generations: VolumeGenerations,
    pub(super) verify: VolumeVerify,
    pub(super) healing: Healing,
}

impl Volume {
    /// True if the superblock that a handshake would report is durable, or there is no disk.
    pub(super) fn superblock_is_durable(&self) -> bool {
        self.disk.as_ref().filter(|_| self.has_disk()).is_none_or(|disk| disk.writer.superblock_is_durable())
    }

    pub(super) fn new(settings: VolumeSettings) -> Self {
        let settings_sectors = settings.size_sectors;
        Self {
            settings,
            disk_state: DiskState::Diskless,
            device_sectors: 0,
            disk: None,
            memory_marks: None,
            conflicts: Conflicts::new(),
            record: RecordState::default(),
            openers: 0,
            in_flight: 0,
            counters: Counters::default(),
            snapshots: Snapshots::default(),
            checkpoints: Checkpoints::default(),
            store: Store::default(),
            backing: Backing::new(settings_sectors),
            requests: VolumeRequests::default(),
            receiver: VolumeReceiver::default(),
            generations: VolumeGenerations::new(),
            verify: VolumeVerify::default(),
            healing: Healing::default(),
        }
    }

    /// The disk, if it may be used: attached and not failed.
    pub(super) fn usable_disk(&mut self) -> Option<&mut Disk> {
        let usable = self.disk_state >= DiskState::Negotiating;
        self.disk.as_mut().filter(|_| usable)
    }

    /// True if every completed write to the disk's data is durable.
    #[inline]
    pub(super) fn is_flushed(&self) -> bool {
        self.disk.as_ref().is_some_and(|disk| disk.cache.is_clean())
    }

    /// True if a usable disk is attached: it may be written, and read where the bitmap allows.
    #[inline]
    pub(super) fn has_disk(&self) -> bool {
        self.disk.is_some() && self.disk_state >= DiskState::Negotiating
    }

    /// Why the state machine has dropped the disk, while the volume has none.
    pub(super) fn detach_reason(&self) -> Option<&(DetachCause, String)> {
        self.backing.detach_reason().filter(|_| self.disk_state <= DiskState::Failed)
    }

    /// The bitmap that has a slot for `node`, and that slot.
    pub(super) fn slot(&self, node: NodeId) -> Option<(&Bitmap, usize)> {
        find_slot(self.disk.as_ref(), self.memory_marks.as_ref(), node)
    }

    /// The number of blocks that are marked for `node`.
    pub(super) fn bits_left(&self, node: NodeId) -> u64 {
        self.slot(node).map_or(0, |(bitmap, slot)| bitmap.count(slot))
    }

    /// True if writes completed on the disk still count: it is usable, or being closed cleanly.
    pub(super) fn holds_writes(&self) -> bool {
        self.has_disk() || self.disk.as_ref().is_some_and(Disk::is_closing)
    }

    /// Whether the peer's writes are flushed at the end of an epoch. See [`Store::flushes_data`].
    pub(super) fn flushes_data(&self) -> bool {
        self.store.flushes_data(&self.settings)
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let of_checksums = earlier(self.checksum_deadline(), self.healing.next_deadline());
        earlier(earlier(self.backing.next_deadline(), self.generations.peer_uuid_deadline), of_checksums)
    }

    /// Runs `then` once every bitmap page that is dirty now has been written.
    pub(super) fn after_pages(&mut self, then: Then) {
        if let Some(disk) = &mut self.disk {
            disk.after_pages(then);
        }
    }

    /// Runs `then` once the current superblock is durable; see [`MetadataWriter`].
    pub(super) fn after_superblock(&mut self, then: Then) {
        if let Some(disk) = &mut self.disk {
            disk.writer.after_superblock(then);
        }
    }
}

/// A volume split into its services and the state of the sub-machines, which can then be borrowed at the same time.
#[derive(Debug)]
pub(super) struct VolumeParts<'a> {
    pub(super) disk: LocalDisk<'a>,
    pub(super) locks: RangeLocks<'a>,
    pub(super) snapshots: &'a mut Snapshots,
    pub(super) backing: &'a mut Backing,
    pub(super) device_sectors: &'a mut u64,
    pub(super) receiver: &'a mut VolumeReceiver,
    pub(super) verify: &'a mut VolumeVerify,
    pub(super) healing: &'a mut Healing,
}

impl Volume {
    /// Splits the volume with this index. `pending` and `ready` are the resource's.
    #[inline]
    pub(super) fn parts<'a>(
        &'a mut self,
        volume: VolumeIndex,
        pending: &'a mut KeyedSlab<Ticket, Ticketed>,
        ready: &'a mut ReadyQueue,
    ) -> VolumeParts<'a> {
        VolumeParts {
            disk: LocalDisk {
                volume,
                settings: &self.settings,
                state: self.disk_state,
                sectors: self.device_sectors,
                attached: &mut self.disk,
                memory_marks: &mut self.memory_marks,
                counters: &mut self.counters,
                record: &mut self.record,
                checkpoints: &mut self.checkpoints,
                store: &mut self.store,
                in_flight: &mut self.in_flight,
                pending,
            },
            locks: RangeLocks { volume, conflicts: &mut self.conflicts, ready },
            snapshots: &mut self.snapshots,
            backing: &mut self.backing,
            device_sectors: &mut self.device_sectors,
            receiver: &mut self.receiver,
            verify: &mut self.verify,
            healing: &mut self.healing,
        }
    }
}

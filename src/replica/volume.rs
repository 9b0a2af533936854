//! The state of one volume: its disk, its range locks, and its waiting requests.

use std::collections::VecDeque;
use std::time::Duration;

use super::disk::attach::Attach;
use super::disk::checkpoints::Checkpoints;
use super::disk::metadata_writer::{MetadataWriter, Then};
use super::disk::resize::{Resize, SizeChange};
use super::disk::store::Store;
use super::event::{DeviceFacts, Request};
use super::request::conflicts::Conflicts;
use super::settings::VolumeSettings;
use super::split_brain::snapshot::Snapshots;
use super::state::disk_record::RecordState;
use super::state::stale::LastDisks;
use super::verify::differences::VerifyWaiters;
use super::verify::repair::RepairState;
use crate::activity_log::ActivityLog;
use crate::bitmap::Bitmap;
use crate::metadata::layout::{Format, Layout};
use crate::metadata::superblock::Superblock;
use crate::model::generation_id::GenerationId;
use crate::model::state::DiskState;
use crate::model::time::{Instant, earlier};
use crate::model::units::{BlockIndex, EXTENT_BLOCKS, ExtentIndex, SectorRange};
use crate::replica::index::{PeerIndex, PeerWriteKey, VolumeIndex, WriteKey};

/// How often changed bitmap pages are written while nothing forces them.
pub(super) const WRITE_BACK_INTERVAL: Duration = Duration::from_secs(2);

/// The operation that holds a range lock on a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    Write(WriteKey),
    PeerWrite(PeerWriteKey),
    ResyncWrite(usize),
    ResyncRead(usize),
    PeerRead(usize),
    /// A range that this resync target requests, identified by its first sector.
    ResyncPending(u64),
    /// A block that a verify compares.
    Comparison(usize),
    /// A run of an online repair.
    Repair(usize),
}

/// The purpose of a disk operation in flight, which determines how its completion is handled.
#[derive(Debug)]
pub(super) enum Pending {
    Attach(VolumeIndex),
    Superblock(VolumeIndex),
    BitmapPages(VolumeIndex, Vec<usize>),
    ActivityRecord(VolumeIndex),
    /// A step of the metadata's move to the new end of its device.
    Move(VolumeIndex),
    /// Activity log blocks initialised at a clean detach.
    CleanClose(VolumeIndex),
    LocalWrite(WriteKey),
    LocalFlush(VolumeIndex, usize),
    LocalRead(usize),
    PeerWrite(PeerWriteKey),
    /// The flush at the end of one of the peer's epochs: volume, peer.
    EpochFlush(VolumeIndex, PeerIndex),
    /// The flush of a local write that supersedes a peer write, before Superseded is sent.
    ContestFlush(PeerWriteKey),
    PeerRead(usize),
    SourceRead(usize),
    TargetWrite(usize),
    /// The local read for a checksum-based resync request: volume, resync number, first sector.
    TargetChecksum(VolumeIndex, u64, u64),
    /// Flush before resync writes are acknowledged: volume, peer, the resync's number.
    TargetFlush(VolumeIndex, PeerIndex, u64),
    /// A block of a verify.
    Comparison(usize),
    /// A run of an online repair.
    Repair(usize),
    /// The read of old contents for a snapshot, for blocks `first..end`.
    SnapshotRead {
        volume: VolumeIndex,
        number: u64,
        first: u64,
        end: u64,
    },
    /// The flush that makes the uncopied part of a snapshot's image durable: volume, snapshot number.
    SnapshotFlush(VolumeIndex, u64),
    /// A part of a read of a snapshot's image.
    UndoRead(usize, SectorRange),
    /// An operation abandoned by `disk-timeout`. Its result is ignored, but the disk is not released until it
    /// completes.
    Abandoned(VolumeIndex),
}

/// A disk operation in flight: its purpose and start time.
#[derive(Debug)]
pub(super) struct Ticketed {
    pub(super) pending: Pending,
    /// The start time for `disk-timeout`. `None` while the wait is not for the disk, but for a snapshot's store or for
    /// recording a size.
    pub(super) since: Option<Instant>,
}

/// An attached (or failing) backing device.
#[derive(Debug)]
pub(super) struct Disk {
    pub(super) facts: DeviceFacts,
    pub(super) layout: Layout,
    pub(super) superblock: Superblock,
    pub(super) bitmap: Bitmap,
    pub(super) log: ActivityLog,
    pub(super) writer: MetadataWriter,
    /// True if the node crashed as Primary and the disks have not been resynced since.
    pub(super) crashed_primary: bool,
    /// The stage of a clean close in progress, if any.
    pub(super) closing: Option<super::disk::attach::Closing>,
    /// Grows with every attach: a pin in the activity log belongs to one incarnation of the disk.
    pub(super) incarnation: u64,
    /// The blocks that were out of sync before an `invalidate` set all bits.
    pub(super) before_invalidation: Option<Bitmap>,
}

impl Disk {
    /// Saves the currently out-of-sync blocks before an `invalidate`, because they hold data that only this disk has.
    pub(super) fn invalidate(&mut self, slot: usize) {
        let mut before = Bitmap::new(self.bitmap.blocks(), 1);
        let mut from = BlockIndex(0);
        while let Some(first) = self.bitmap.next_set(slot, from) {
            from = self.bitmap.next_clear(slot, first).unwrap_or(BlockIndex(self.bitmap.blocks()));
            before.set_range(0, first, from);
        }
        self.before_invalidation = Some(before);
    }

    /// Marks whole extents as different from every peer.
    pub(super) fn mark_extents(&mut self, extents: impl IntoIterator<Item = ExtentIndex>) {
        for extent in extents {
            let first = u64::from(extent.0) * EXTENT_BLOCKS;
            let end = (first + EXTENT_BLOCKS).min(self.bitmap.blocks());
            if first < end {
                self.bitmap.set_everywhere(BlockIndex(first), BlockIndex(end), None);
            }
        }
    }

    /// The index of a peer's entry in the generation set and the peer table, which also names its bitmap slot.
    pub(super) fn peer_index(&self, node_id: usize) -> usize {
        match self.superblock.format {
            Format::V08 => 0,
            Format::V09 => node_id,
        }
    }

    /// The bitmap slot of a peer.
    pub(super) fn slot(&self, node_id: usize) -> usize {
        match self.superblock.format {
            Format::V08 => 0,
            Format::V09 => self.superblock.peers[node_id].bitmap_index.unwrap_or(0) as usize,
        }
    }
}

/// Counters for status; sectors and operations since the volume came up.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counters {
    pub(super) sectors_read: u64,
    pub(super) sectors_written: u64,
    pub(super) activity_writes: u64,
    pub(super) bitmap_writes: u64,
}

/// A volume of the resource.
#[derive(Debug)]
pub(super) struct Volume {
    pub(super) settings: VolumeSettings,
    pub(super) disk_state: DiskState,
    /// Size of the replicated device; 0 while unknown.
    pub(super) device_sectors: u64,
    /// The size limit in sectors, from the configuration, a resize or the peer. 0 means no limit.
    pub(super) user_sectors: u64,
    /// A smaller size that this node requested as Secondary, and whose reply was lost. The peer may have applied it.
    pub(super) unanswered_shrink: Option<u64>,
    /// This node has shrunk at the peer's request, and the peer has not confirmed its own shrink: the limit that held before.
    pub(super) limit_before_shrink: Option<u64>,
    /// A size change that is not durable yet.
    pub(super) size_change: Option<SizeChange>,
    /// The operator's resize command in progress.
    pub(super) resize: Option<Resize>,
    /// The peers waiting for the local capacity while it is measured, each with the flags of its request.
    pub(super) asked_for_room: Vec<(PeerIndex, u16)>,
    pub(super) disk: Option<Disk>,
    pub(super) attach: Option<Attach>,
    /// The device sizes and capabilities that the engine found when it opened the disk.
    pub(super) measured: Option<DeviceFacts>,
    /// The disk state from the metadata at attach, kept while the disk is Negotiating.
    pub(super) remembered: DiskState,
    pub(super) conflicts: Conflicts<Owner>,
    pub(super) record: RecordState,
    pub(super) repair: RepairState,
    pub(super) verify_waiters: VerifyWaiters,
    /// Requests that may not begin now, oldest first.
    pub(super) blocked: VecDeque<Request>,
    /// Admitted writes that are not submitted yet, because a handshake or a resync start forbids it.
    pub(super) postponed: Vec<WriteKey>,
    /// Requests whose reply waits for a new generation or the reply gate, oldest first.
    pub(super) frozen: Vec<super::request::completion::Frozen>,
    /// The superblock version that must be durable before any reply is sent.
    pub(super) reply_gate: Option<u64>,
    /// After losing the local disk: the deadline until which replies wait for the peer to report its new generation.
    pub(super) unnamed_until: Option<Instant>,
    /// The superblock version that records the Primary role. No request starts until it is durable.
    pub(super) promotion_gate: Option<u64>,
    /// The superblock version that must be durable before peer writes start, so that a resync target is Inconsistent
    /// first.
    pub(super) peer_write_gate: Option<u64>,
    pub(super) gated_peer_writes: Vec<PeerWriteKey>,
    pub(super) openers: u32,
    /// Disk operations in flight.
    pub(super) in_flight: usize,
    /// Pieces of application writes between submission and completion.
    pub(super) writes_running: usize,
    pub(super) flushes: slab::Slab<super::request::flush::Flush>,
    pub(super) write_back_at: Option<Instant>,
    /// The generation that a diskless Primary shows to its applications.
    pub(super) exposed: GenerationId,
    pub(super) records: LastDisks,
    /// The UUID for the next generation, if the cluster manager has supplied one.
    pub(super) given_generation: Option<GenerationId>,
    /// The start times of local generations in seconds since 1970, newest last. For display.
    pub(super) generations_began: Vec<(GenerationId, u64)>,
    pub(super) counters: Counters,
    /// True if writes reached only the peer while the local disk was absent or failing. That disk is outdated until a
    /// handshake compares it.
    pub(super) left_behind: bool,
    /// Acknowledged writes that the peer has not confirmed and that await retransmission, oldest first.
    pub(super) owed: Vec<WriteKey>,
    /// True if an acknowledged write may be lost, so the next flush fails.
    pub(super) is_missing_writes: bool,
    /// The number of local writes completed into the disk's cache. `writes_flushed` counts those that client flushes
    /// have covered.
    pub(super) writes_cached: u64,
    pub(super) writes_flushed: u64,
    /// True if a peer write was refused because no local disk could accept it, and no disk has been compared since.
    pub(super) has_refused_writes: bool,
    /// For round-robin `read-balancing`: true if the next read goes to the peer.
    pub(super) peers_turn: bool,
    pub(super) incarnations: u64,
    /// The undo snapshots of data that a resync discards.
    pub(super) snapshots: Snapshots,
    pub(super) checkpoints: Checkpoints,
    /// The next attach may take over a disk that carries the peer's node id (`node_ids`).
    pub(super) may_swap_node_ids: bool,
    /// Why the machine itself gave the last disk up. The engine knows only of I/O errors and commands.
    pub(super) dropped_because: Option<String>,
    pub(super) store: Store,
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
            user_sectors: settings_sectors,
            unanswered_shrink: None,
            limit_before_shrink: None,
            size_change: None,
            resize: None,
            asked_for_room: Vec::new(),
            disk: None,
            attach: None,
            measured: None,
            remembered: DiskState::Diskless,
            conflicts: Conflicts::new(),
            record: RecordState::default(),
            repair: RepairState::default(),
            verify_waiters: VerifyWaiters::default(),
            blocked: VecDeque::new(),
            postponed: Vec::new(),
            frozen: Vec::new(),
            reply_gate: None,
            unnamed_until: None,
            promotion_gate: None,
            peer_write_gate: None,
            gated_peer_writes: Vec::new(),
            openers: 0,
            in_flight: 0,
            writes_running: 0,
            flushes: slab::Slab::new(),
            write_back_at: None,
            exposed: GenerationId::NONE,
            records: LastDisks::default(),
            given_generation: None,
            generations_began: Vec::new(),
            counters: Counters::default(),
            left_behind: false,
            owed: Vec::new(),
            is_missing_writes: false,
            writes_cached: 0,
            writes_flushed: 0,
            has_refused_writes: false,
            peers_turn: false,
            incarnations: 0,
            snapshots: Snapshots::default(),
            checkpoints: Checkpoints::default(),
            may_swap_node_ids: false,
            dropped_because: None,
            store: Store::default(),
        }
    }

    /// The disk, if it may be used: attached and not failed.
    pub(super) fn usable_disk(&mut self) -> Option<&mut Disk> {
        let usable = self.disk_state >= DiskState::Negotiating;
        self.disk.as_mut().filter(|_| usable)
    }

    /// True if a usable disk is attached: it may be written, and read where the bitmap allows.
    pub(super) fn has_disk(&self) -> bool {
        self.disk.is_some() && self.disk_state >= DiskState::Negotiating
    }

    /// True if writes completed on the disk still count: it is usable, or being closed cleanly.
    pub(super) fn holds_writes(&self) -> bool {
        self.has_disk() || self.disk.as_ref().is_some_and(|disk| disk.closing.is_some())
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        earlier(self.write_back_at, self.unnamed_until)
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

//! A volume: its disk, who works on which of its sectors, what waits.

use std::collections::VecDeque;
use std::time::Duration;

use super::attach::Attach;
use super::checkpoints::Checkpoints;
use super::conflicts::Conflicts;
use super::differences::VerifyWaiters;
use super::disk_record::RecordState;
use super::event::{DeviceFacts, Request};
use super::metadata_writer::{MetadataWriter, Then};
use super::repair::RepairState;
use super::resize::{Resize, SizeChange};
use super::settings::VolumeSettings;
use super::snapshot::Snapshots;
use super::stale::LastDisks;
use super::store::Store;
use crate::activity_log::ActivityLog;
use crate::bitmap::Bitmap;
use crate::metadata::layout::{Format, Layout};
use crate::metadata::superblock::Superblock;
use crate::model::generation_id::GenerationId;
use crate::model::state::DiskState;
use crate::model::time::{Instant, earlier};
use crate::model::units::{BlockIndex, EXTENT_BLOCKS, ExtentIndex, SectorRange};

/// How often changed bitmap pages are written while nothing forces them.
pub(super) const WRITE_BACK_INTERVAL: Duration = Duration::from_secs(2);

/// Who holds an interval of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    Write(usize),
    PeerWrite(usize),
    ResyncWrite(usize),
    ResyncRead(usize),
    PeerRead(usize),
    /// The first block of a range that we, the target, want to ask for.
    ResyncPending(u64),
    /// A block that a verify compares.
    Comparison(usize),
    /// A run of an online repair.
    Repair(usize),
}

/// What a ticket was for.
#[derive(Debug)]
pub(super) enum Pending {
    Attach(usize),
    Superblock(usize),
    BitmapPages(usize, Vec<usize>),
    ActivityRecord(usize),
    /// A step of the metadata's move to the new end of its device.
    Move(usize),
    /// Activity log blocks initialised at a clean detach.
    CleanClose(usize),
    LocalWrite(usize),
    LocalFlush(usize, usize),
    LocalRead(usize),
    PeerWrite(usize),
    /// The flush at the end of one of the peer's epochs: volume, peer.
    EpochFlush(usize, usize),
    /// The flush of what covers a write of the peer, before that one is told so.
    ContestFlush(usize),
    PeerRead(usize),
    SourceRead(usize),
    TargetWrite(usize),
    /// Volume, the resync's number, first sector.
    TargetChecksum(usize, u64, u64),
    /// Flush before resync writes are acknowledged: volume, peer, the resync's number.
    TargetFlush(usize, usize, u64),
    /// A block of a verify.
    Comparison(usize),
    /// A run of an online repair.
    Repair(usize),
    /// Old contents for a snapshot: blocks from the first to before the end.
    SnapshotRead {
        volume: usize,
        number: u64,
        first: u64,
        end: u64,
    },
    /// What stays on the disk of a snapshot's image: volume, number.
    SnapshotFlush(usize, u64),
    /// A part of a read of a snapshot's image.
    UndoRead(usize, SectorRange),
    /// Given up by `disk-timeout`: it belongs to nobody, but the disk is not free before it has ended.
    Abandoned(usize),
}

/// What a ticket was for, and since when.
#[derive(Debug)]
pub(super) struct Ticketed {
    pub(super) pending: Pending,
    /// `None` while it is not the disk that is waited for: a snapshot's store is to have something first, or a size is noted.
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
    /// Was Primary when it died, and has not been reconciled since.
    pub(super) crashed_primary: bool,
    /// A clean close is under way.
    pub(super) closing: Option<super::attach::Closing>,
    /// Grows with every attach: a pin in the activity log belongs to one incarnation of the disk.
    pub(super) incarnation: u64,
    /// Which blocks differed from the peer's when an operator declared this disk worthless, and with it every block.
    pub(super) before_invalidation: Option<Bitmap>,
}

impl Disk {
    /// Every block is to come from the peer. Which ones differed is remembered: these hold what nobody else has.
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

    /// Where a peer's entry is in the set of generations, in the table of peers, and (through it) which bitmap slot is its.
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
    /// The most that the device may have, whatever the disks have room for: configured, or told since; 0 for no limit.
    pub(super) user_sectors: u64,
    /// A smaller size that we, as Secondary, have asked of the peer, whose answer was lost: it may have it by now.
    pub(super) unanswered_shrink: Option<u64>,
    /// This node has shrunk at the peer's request, and the peer has not confirmed its own shrink: the limit that held before.
    pub(super) limit_before_shrink: Option<u64>,
    /// The device has another size than its disk says durably.
    pub(super) size_change: Option<SizeChange>,
    /// A resize that an operator has asked for and that is not answered.
    pub(super) resize: Option<Resize>,
    /// Peers that want to know how much room there is here, with the flags of their question, while it is measured.
    pub(super) asked_for_room: Vec<(usize, u16)>,
    pub(super) disk: Option<Disk>,
    pub(super) attach: Option<Attach>,
    /// What the engine found when the disk was opened.
    pub(super) measured: Option<DeviceFacts>,
    /// What the metadata said at attach, while the handshake decides (Negotiating).
    pub(super) remembered: DiskState,
    pub(super) conflicts: Conflicts<Owner>,
    pub(super) record: RecordState,
    pub(super) repair: RepairState,
    pub(super) verify_waiters: VerifyWaiters,
    /// Requests that may not begin now, oldest first.
    pub(super) blocked: VecDeque<Request>,
    /// Writes that began before a handshake or a resync forbade it, and have not been submitted.
    pub(super) postponed: Vec<usize>,
    /// Writes whose reply waits for a new generation (or the door), oldest first.
    pub(super) frozen: Vec<super::completion::Frozen>,
    /// The generation that must be durable before a reply leaves: a version of the superblock.
    pub(super) reply_gate: Option<u64>,
    /// Our disk is gone, and the peer's, which is to begin a generation for that, has not said so; no reply leaves before then.
    pub(super) unnamed_until: Option<Instant>,
    /// The superblock that says Primary: no request begins before it is durable.
    pub(super) promotion_gate: Option<u64>,
    /// The peer's writes wait until this version of the superblock is durable (Inconsistent before the first foreign write).
    pub(super) peer_write_gate: Option<u64>,
    pub(super) gated_peer_writes: Vec<usize>,
    pub(super) openers: u32,
    /// Disk operations in flight.
    pub(super) in_flight: usize,
    /// Pieces of application writes between submission and completion.
    pub(super) writes_running: usize,
    pub(super) flushes: slab::Slab<super::flush::Flush>,
    pub(super) write_back_at: Option<Instant>,
    /// The generation that a diskless Primary shows to its applications.
    pub(super) exposed: GenerationId,
    pub(super) records: LastDisks,
    /// The name of the next generation that begins here, if the manager knows it already.
    pub(super) given_generation: Option<GenerationId>,
    /// When generations of ours began, seconds since 1970, the youngest last. For people.
    pub(super) generations_began: Vec<(GenerationId, u64)>,
    pub(super) counters: Counters,
    /// While we had no disk, or one that failed or lost them, writes went to the peer alone: what our disk holds is old
    /// until a handshake says otherwise.
    pub(super) left_behind: bool,
    /// Answered writes that the peer has not confirmed and that are to be sent again, oldest first.
    pub(super) owed: Vec<usize>,
    /// Some of them cannot be: the next flush fails.
    pub(super) is_missing_writes: bool,
    /// How many of our own writes the disk has taken into its cache, and how many of them were flushed by applications.
    pub(super) writes_cached: u64,
    pub(super) writes_flushed: u64,
    /// A write of the peer was refused for want of a disk that follows it, and no disk was compared since.
    pub(super) has_refused_writes: bool,
    /// The next read in turn is the peer's.
    pub(super) peers_turn: bool,
    pub(super) incarnations: u64,
    /// What is kept of writes that a resync has discarded.
    pub(super) snapshots: Snapshots,
    pub(super) checkpoints: Checkpoints,
    /// The next attach may take over a disk that carries the peer's node id (`node_ids`).
    pub(super) may_swap_node_ids: bool,
    /// Why the machine itself gave the last disk up. The engine knows only of I/O errors and commands.
    pub(super) dropped_because: Option<String>,
    pub(super) store: Store,
}

impl Volume {
    /// Whether what a handshake would tell of the disk is what that will say after a power loss.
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

    /// Whether local data may be written and (with its bits' consent) read.
    pub(super) fn has_disk(&self) -> bool {
        self.disk.is_some() && self.disk_state >= DiskState::Negotiating
    }

    /// Whether what the disk has taken counts: also while it is being closed.
    pub(super) fn holds_writes(&self) -> bool {
        self.has_disk() || self.disk.as_ref().is_some_and(|disk| disk.closing.is_some())
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        earlier(self.write_back_at, self.unnamed_until)
    }

    /// `then` follows when every page that is dirty now has been written.
    pub(super) fn after_pages(&mut self, then: Then) {
        if let Some(disk) = &mut self.disk {
            disk.after_pages(then);
        }
    }

    /// Asks for the superblock to be written and `then` to follow; see [`MetadataWriter`].
    pub(super) fn after_superblock(&mut self, then: Then) {
        if let Some(disk) = &mut self.disk {
            disk.writer.after_superblock(then);
        }
    }
}

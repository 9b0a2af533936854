//! Undo snapshots: preserve the local volume's contents before a resync discards them.
//!
//! ```text
//! target of a resync that discards local writes, once the source's bitmap has arrived:
//!   Opening ─▶ Draining ─▶ Copying (the union of both bitmaps) ─▶ Flushing ─▶ Sealing ─▶ live; the local bitmap is sent
//! live: a write to a block that is not in the store yet waits until its old content is durable there (`snapshot_copy`)
//! ```
//!
//! After an `invalidate`, every block is resynced. Only those that differed before are copied in advance. If even that
//! fails, the resync proceeds without a snapshot, because the operator asked for it.
//!
//! Until the local bitmap is sent, the source only marks its writes and overwrites nothing here. Losing the connection,
//! disk or process before then leaves the disk unchanged, and the unfinished snapshot is deleted.
//!
//! Blocks that a verify found to differ are saved in the same way. An online repair and a resync without a bitmap
//! exchange make their snapshots while the peer's writes arrive (`Online`); a repair skips `Draining`, and holds writes
//! only from `Holding` until the seal.
//!
//! A snapshot is valid only while every write to its disk passes through here. The store records the disk's generation
//! *before* the superblock does. A disk attached with another generation was written elsewhere, and its snapshot is
//! abandoned.
//!
//! `engine` owns the files and their format, and `decision` chooses the losing node.

use bytes::Bytes;

use super::snapshot_copy::{Copies, Held};
use crate::generation::{Strategy, Tuple};
use crate::metadata::disk_record::DifferenceState;
use crate::metadata::superblock::Superblock;
use crate::model::generation_id::GenerationId;
use crate::model::ids::Ticket;
use crate::model::state::{ConnectionState, DiskState};
use crate::model::units::{BlockIndex, Sector};
use crate::replica::Resource;
use crate::replica::action::{Action, Area, DiskOperation, LogLevel};
use crate::replica::disk::error::Attempt;
use crate::replica::disk::io::Pending;
use crate::replica::disk::metadata_writer::Then;
use crate::replica::event::DiskError;
use crate::replica::index::{PeerIndex, VolumeIndex};

/// An operation on the store of an undo snapshot.
#[derive(Clone, Debug)]
pub enum StoreOperation {
    /// Create an empty store. A restart deletes it unless it has been sealed.
    Begin(SnapshotFacts),
    /// Save consecutive blocks. The last may be truncated by the end of the device.
    Save {
        /// The first block.
        first: BlockIndex,
        /// Their contents.
        payload: Bytes,
    },
    /// Mark the snapshot complete. Finishes when this and all saved blocks are durable.
    Seal(DiskMark),
    /// Record the disk's current mark, and the mark that the next superblock write will give it.
    Mark([DiskMark; 2]),
    /// Read saved data back. Every block of the range has been saved.
    Read {
        /// The first sector.
        start: Sector,
        /// Length in bytes.
        bytes: u64,
    },
    /// Delete the store. Finishes once it can no longer be found, or when that proves impossible.
    Remove,
}

/// The description of an undo snapshot, recorded when it is created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFacts {
    /// Size of the volume, sectors.
    pub sectors: u64,
    /// The local current generation.
    pub generation: GenerationId,
    /// The generation that the local changes are relative to (the bitmap UUID).
    pub parent: GenerationId,
    /// The peer's generation.
    pub peer_generation: GenerationId,
    /// The name of the peer whose data is kept.
    pub peer: String,
    /// The number of locally changed blocks, according to the bitmap.
    pub changed_blocks: u64,
}

/// The superblock fields that reveal whether another system has written to a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskMark {
    /// Its current generation, without the Primary's flag.
    pub generation: u64,
    /// True if the disk was closed cleanly and is not in use.
    pub is_clean: bool,
}

impl DiskMark {
    fn of(superblock: &Superblock) -> Self {
        Self { generation: superblock.generations.current.masked(), is_clean: superblock.is_clean() }
    }
}

/// A complete undo snapshot that existed when the process started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundSnapshot {
    /// The snapshot's number.
    pub number: u64,
    /// Size of the volume when it was made, sectors.
    pub sectors: u64,
    /// The marks that the disk may have if no other system has used it.
    pub marks: Vec<DiskMark>,
    /// The saved runs, each as first block and block count.
    pub saved: Vec<(u64, u64)>,
}

/// The status of an undo snapshot, for display.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotView {
    /// The snapshot's number.
    pub number: u64,
    /// Size of the volume when it was made, sectors.
    pub sectors: u64,
    /// The number of blocks saved in its store.
    pub saved_blocks: u64,
    /// True if the snapshot is complete, so the resync or repair may proceed.
    pub is_whole: bool,
}

/// The purpose of a store operation in flight, which determines how its completion is handled.
#[derive(Clone, Debug)]
pub(in crate::replica) enum StorePending {
    Begin {
        volume: VolumeIndex,
        number: u64,
    },
    Save {
        volume: VolumeIndex,
        number: u64,
        first: u64,
        end: u64,
    },
    Seal {
        volume: VolumeIndex,
        number: u64,
    },
    Mark {
        volume: VolumeIndex,
        number: u64,
        marks: [DiskMark; 2],
    },
    /// Part of a read of the snapshot's image: the read's key and the first sector.
    Undo {
        read: usize,
        start: u64,
    },
    Remove {
        volume: VolumeIndex,
        number: u64,
    },
}

/// The progress of a new snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Opening,
    /// Waiting for disk writes in flight to finish.
    Draining,
    /// Copying. Every differing block before this one has been requested.
    Copying(u64),
    /// Repair only: new writes are held, and those in flight must end. Otherwise they would change the sealed image.
    Holding,
    /// Flushing the disk. Blocks that were not copied are part of the image, and must not be lost with the cache.
    Flushing,
    Sealing,
}

/// What waits for a snapshot that is made while writes go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replica) enum Online {
    /// An online repair. The marked blocks are copied beforehand, and the repair fails if they cannot be.
    Repair,
    /// A resync without a bitmap exchange. Applications wait for it, so blocks are copied only as they are overwritten.
    Resync,
}

/// An undo snapshot that is not complete yet.
#[derive(Debug)]
struct Making {
    number: u64,
    peer: PeerIndex,
    sectors: u64,
    stage: Stage,
    mark: DiskMark,
    copies: Copies,
    /// True if the disk was invalidated, so every bit is set and the bitmap does not show what differs.
    is_invalidated: bool,
    online: Option<Online>,
    /// Writes that wait for the seal of a repair's snapshot.
    held: Vec<(Ticket, DiskOperation)>,
}

/// A complete undo snapshot, maintained by copy-on-write.
#[derive(Debug)]
pub(in crate::replica) struct Live {
    pub(in crate::replica) number: u64,
    pub(in crate::replica) sectors: u64,
    /// The disk marks that the store has recorded. The disk has one of them.
    marks: Vec<DiskMark>,
    /// True while a `Mark` operation on the store is in flight.
    is_marking: bool,
    /// The mark in the on-disk superblock. `writing` is that of the superblock being written.
    on_disk: DiskMark,
    writing: Option<DiskMark>,
    pub(in crate::replica) copies: Copies,
    pub(in crate::replica) held: Vec<Held>,
}

impl Live {
    fn new(number: u64, sectors: u64, (marks, on_disk): (Vec<DiskMark>, DiskMark), copies: Copies) -> Self {
        Self { number, sectors, marks, is_marking: false, on_disk, writing: None, copies, held: Vec::new() }
    }
}

/// The undo snapshots of a volume: at most one complete, and one being made.
#[derive(Debug, Default)]
pub(in crate::replica) struct Snapshots {
    last: u64,
    making: Option<Making>,
    pub(in crate::replica) live: Option<Live>,
    /// The number of a snapshot being deleted, and the writes held until its store is gone, since they would invalidate
    /// its image.
    pub(in crate::replica) over: Option<(u64, Vec<(Ticket, DiskOperation)>)>,
}

impl Snapshots {
    /// True if a finished snapshot saves each block before its first change.
    pub(in crate::replica) fn has_live(&self) -> bool {
        self.live.is_some()
    }

    /// Makes new snapshots get numbers above `number`.
    pub(in crate::replica) fn skip_to(&mut self, number: u64) {
        self.last = self.last.max(number);
    }

    pub(in crate::replica) fn live(&mut self, number: u64) -> Option<&mut Live> {
        self.live.as_mut().filter(|live| live.number == number)
    }

    fn making(&mut self, number: u64) -> Option<&mut Making> {
        self.making.as_mut().filter(|making| making.number == number)
    }

    /// True if this snapshot is being made and a resync must not start without it.
    pub(in crate::replica) fn holds_up_resync(&self, number: u64) -> bool {
        let is_required = |making: &Making| !making.is_invalidated && making.online.is_none();
        self.making.as_ref().is_some_and(|making| making.number == number && is_required(making))
    }

    pub(in crate::replica) fn is_making(&self, online: Online) -> bool {
        self.making.as_ref().is_some_and(|making| making.online == Some(online))
    }

    pub(in crate::replica) fn making_number(&self) -> Option<u64> {
        self.making.as_ref().map(|making| making.number)
    }

    /// Removes all disk operations that snapshots hold back, and returns their tickets.
    pub(in crate::replica) fn take_held(&mut self) -> Vec<Ticket> {
        let live = self.live.iter_mut().flat_map(|live| live.held.drain(..)).map(|held| held.ticket);
        let over = self.over.iter_mut().flat_map(|(_, held)| held.drain(..)).map(|(ticket, _)| ticket);
        let making = self.making.iter_mut().flat_map(|making| making.held.drain(..)).map(|(ticket, _)| ticket);
        live.chain(over).chain(making).collect()
    }

    /// The queue for new writes, while a repair's snapshot is being sealed.
    pub(in crate::replica) fn held_until_sealed(&mut self) -> Option<&mut Vec<(Ticket, DiskOperation)>> {
        let making = self.making.as_mut().filter(|making| making.online == Some(Online::Repair))?;
        matches!(making.stage, Stage::Holding | Stage::Flushing | Stage::Sealing).then_some(&mut making.held)
    }

    /// The copy state of the snapshot with this number, complete or not.
    pub(in crate::replica) fn copies(&mut self, number: u64) -> Option<&mut Copies> {
        let live = self.live.as_mut().filter(|live| live.number == number).map(|live| &mut live.copies);
        live.or_else(|| self.making.as_mut().filter(|making| making.number == number).map(|making| &mut making.copies))
    }
}

/// True if the resync target loses writes of its own: in a split brain, or if it has the newer data and was
/// invalidated. Where the bitmaps prove nothing, it is assumed to have some. A target with the older generation has
/// none; its bits remain from an earlier resync as source.
pub(in crate::replica) fn discards(strategy: Strategy, own: &Tuple) -> bool {
    match strategy {
        Strategy::SplitBrain => true,
        Strategy::SplitBrainRecoverable => own.changed_blocks > 0,
        Strategy::SourceBitmap | Strategy::SourceFull => own.changed_blocks > 0 && !own.bitmap.is_none(),
        _ => false,
    }
}

impl Resource {
    pub(in crate::replica) fn store(
        &mut self,
        volume: VolumeIndex,
        snapshot: u64,
        pending: StorePending,
        operation: StoreOperation,
    ) {
        let ticket = Ticket(self.split_brain.store_operations.insert(pending) as u64);
        self.out.actions.push(Action::Store { volume: volume.0, ticket, snapshot, operation });
    }

    /// Starts the undo snapshot for a resync that discards local writes, once the source's bitmap has arrived.
    pub(in crate::replica) fn begin_snapshot(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        self.open_snapshot(volume, peer, None);
    }

    /// Blocks that a verify found to differ are about to be overwritten while the peer's writes go on.
    pub(in crate::replica) fn begin_online_snapshot(&mut self, volume: VolumeIndex, peer: PeerIndex, online: Online) {
        self.open_snapshot(volume, peer, Some(online));
    }

    fn open_snapshot(&mut self, volume: VolumeIndex, peer: PeerIndex, online: Option<Online>) {
        let sectors = self.volumes[volume].device_sectors;
        let (own, theirs) = (self.own_tuple(volume, peer), self.peer_tuple(volume, peer));
        let changed_blocks =
            self.peers[peer].volumes[volume].handshake.sent_changed_blocks.filter(|_| online.is_none());
        let name = self.peers[peer].settings.name.clone();
        let Some(disk) = self.volumes[volume].disk.as_ref() else { return };
        let mark = DiskMark::of(&disk.superblock);
        let own = own.unwrap_or_default();
        let changed_blocks = changed_blocks.unwrap_or(own.changed_blocks);
        // A disk that is Inconsistent from a passed-on I/O error may hold good writes, which its bits identify. After a
        // restart, an invalidated disk is recognized by having all bits set.
        let is_invalidated = self.volumes[volume].disk_state == DiskState::Inconsistent
            && (disk.before_invalidation.is_some() || changed_blocks >= disk.bitmap.blocks());
        let before = disk.before_invalidation.as_ref().filter(|_| is_invalidated).map(|before| before.count(0));
        let facts = SnapshotFacts {
            sectors,
            generation: own.current,
            parent: own.bitmap,
            peer_generation: theirs.unwrap_or_default().current,
            peer: name,
            changed_blocks: before.unwrap_or(changed_blocks),
        };
        self.drop_unfinished_snapshot(volume);
        let snapshots = &mut self.volumes[volume].snapshots;
        snapshots.last += 1;
        let number = snapshots.last;
        let copies = Copies::new(sectors);
        let (stage, held) = (Stage::Opening, Vec::new());
        snapshots.making = Some(Making { number, peer, sectors, stage, mark, copies, is_invalidated, online, held });
        let volume_number = self.volumes[volume].settings.number;
        self.log(
            LogLevel::Info,
            format!(
                "volume {volume_number}: saving the blocks that the resync will overwrite in undo snapshot {number}"
            ),
        );
        self.store(volume, number, StorePending::Begin { volume, number }, StoreOperation::Begin(facts));
    }

    /// Registers a complete snapshot found at startup, before the disk is attached.
    pub(in crate::replica) fn on_snapshot_found(&mut self, volume: VolumeIndex, found: FoundSnapshot) {
        let mut copies = Copies::new(found.sectors);
        for (first, blocks) in found.saved {
            copies.found(first, first + blocks);
        }
        let snapshots = &mut self.volumes[volume].snapshots;
        snapshots.skip_to(found.number);
        let Some(on_disk) = found.marks.first().copied() else { return };
        snapshots.live = Some(Live::new(found.number, found.sectors, (found.marks, on_disk), copies));
    }

    /// Checks on attach that the disk is as this node left it, and abandons the undo snapshot if not.
    pub(in crate::replica) fn recognise_disk(&mut self, volume: VolumeIndex) {
        let Some(disk) = self.volumes[volume].disk.as_ref() else { return };
        let found = DiskMark::of(&disk.superblock);
        let Some(live) = self.volumes[volume].snapshots.live.as_mut() else { return };
        if live.marks.contains(&found) {
            (live.on_disk, live.writing) = (found, None);
            return;
        }
        let use_ = if found.is_clean { "closed" } else { "in use" };
        let reason = format!(
            "the disk has generation {} and is marked as {use_}, which differs from how this node left it: another \
             system has used it",
            GenerationId(found.generation)
        );
        self.give_up_snapshot(volume, &reason);
    }

    /// True if the current superblock may be written. A snapshot's store must record its mark first, which this starts
    /// if necessary.
    pub(in crate::replica) fn snapshot_knows_superblock(&mut self, volume: VolumeIndex) -> bool {
        let Some(disk) = self.volumes[volume].disk.as_ref() else { return true };
        let mark = DiskMark::of(&disk.superblock);
        let snapshots = &mut self.volumes[volume].snapshots;
        if snapshots.making.as_ref().is_some_and(|making| making.mark != mark) {
            return false;
        }
        let Some(live) = snapshots.live.as_mut() else { return true };
        if live.marks.contains(&mark) {
            live.writing = Some(mark);
            return true;
        }
        if !std::mem::replace(&mut live.is_marking, true) {
            let (number, marks) = (live.number, [live.on_disk, mark]);
            self.store(volume, number, StorePending::Mark { volume, number, marks }, StoreOperation::Mark(marks));
        }
        false
    }

    /// Updates the snapshot's record of the on-disk mark after a superblock write.
    pub(in crate::replica) fn note_disk_mark(&mut self, volume: VolumeIndex) {
        if let Some(live) = self.volumes[volume].snapshots.live.as_mut()
            && let Some(written) = live.writing.take()
        {
            live.on_disk = written;
        }
    }

    /// Advances the volume's snapshot creation and copy-on-write as far as possible.
    pub(in crate::replica) fn settle_snapshot(&mut self, volume: VolumeIndex) {
        let Some(making) = self.volumes[volume].snapshots.making.as_ref() else {
            if self.volumes[volume].snapshots.live.is_some() {
                self.pump_copies(volume);
            }
            return;
        };
        let (stage, online, conn) = (making.stage, making.online, self.view(volume, making.peer).conn);
        let held = making.held.len();
        let is_awaited = match online {
            None => conn == ConnectionState::WfBitMapT,
            Some(Online::Repair) => self.volumes[volume].verify.awaits_snapshot(),
            Some(Online::Resync) => matches!(conn, ConnectionState::WfSyncUuid | ConnectionState::Behind),
        };
        if !self.volumes[volume].has_disk() || !is_awaited {
            let number = self.volumes[volume].settings.number;
            self.log(LogLevel::Info, format!("volume {number}: nothing was discarded, so no undo snapshot is needed"));
            self.drop_unfinished_snapshot(volume);
            return self.pump_copies(volume);
        }
        match stage {
            Stage::Draining if online == Some(Online::Repair) || self.data_writes(volume) == 0 => {
                self.copy_on(volume, 0)
            }
            Stage::Holding if self.data_writes(volume) <= held => self.flush_for_snapshot(volume),
            Stage::Copying(cursor) => self.copy_on(volume, cursor),
            Stage::Opening | Stage::Draining | Stage::Holding | Stage::Flushing | Stage::Sealing => {}
        }
        self.pump_copies(volume);
    }

    /// The number of writes to the data that are in flight or held.
    fn data_writes(&self, volume: VolumeIndex) -> usize {
        let writes = self.pending.iter().filter(|(_, ticketed)| match &ticketed.pending {
            Pending::LocalWrite(write) => self.requests.writes[*write].volume == volume,
            Pending::PeerWrite(write) => self.receiver.write(*write).header().volume == volume,
            Pending::TargetWrite(write) => self.resync.target_write_owner(*write).0 == volume,
            Pending::Repair(run) => self.verify.run_volume(*run) == volume,
            _ => false,
        });
        writes.count()
    }

    /// Requests copies of more differing blocks, and moves on towards the seal once all are in the store.
    fn copy_on(&mut self, volume: VolumeIndex, mut cursor: u64) {
        let state = &mut self.volumes[volume];
        let (Some(making), Some(disk)) = (state.snapshots.making.as_mut(), state.disk.as_ref()) else { return };
        let source = &self.peers[making.peer];
        let slot = disk.slot(source.settings.node_id.index());
        let theirs = source.volumes[volume].resync.source_bitmap().map(|bits| (bits, 0));
        let differing = match making.is_invalidated {
            _ if making.online == Some(Online::Resync) => [None, None],
            true => [disk.before_invalidation.as_ref().map(|before| (before, 0)), None],
            // The peer's bits also cover everything that was written during an outage. Those blocks are copied on write.
            false
                if making.online.is_none()
                    && source.volumes[volume].split_brain.snapshot_is_for_differences
                    && disk.bitmap.count(slot) > 0 =>
            {
                [Some((&disk.bitmap, slot)), None]
            }
            false => [Some((&disk.bitmap, slot)), theirs],
        };
        // The next run of blocks that is set in either bitmap.
        let next = |cursor: u64| {
            let firsts = differing.iter().flatten().filter_map(|(bits, slot)| {
                let first = bits.next_set(*slot, BlockIndex(cursor))?;
                Some((first.0, bits.next_clear(*slot, first).map_or(bits.blocks(), |end| end.0)))
            });
            firsts.min()
        };
        while making.copies.wants_more()
            && let Some((first, end)) = next(cursor)
        {
            cursor = end.min(first + super::snapshot_copy::RUN_BLOCKS_MAX);
            making.copies.ask(first, cursor);
        }
        making.stage = Stage::Copying(cursor);
        if making.copies.is_idle() && next(cursor).is_none() {
            if making.online == Some(Online::Repair) {
                making.stage = Stage::Holding;
                self.out.needs_another_pass = true;
            } else {
                self.flush_for_snapshot(volume);
            }
        }
    }

    fn flush_for_snapshot(&mut self, volume: VolumeIndex) {
        let Some(making) = self.volumes[volume].snapshots.making.as_mut() else { return };
        making.stage = Stage::Flushing;
        let pending = Pending::SnapshotFlush(volume, making.number);
        self.disk_operation(volume, pending, DiskOperation::Flush { area: Area::Data });
    }

    /// Begins writes that were held, unless the volume's present snapshot must hold them too.
    fn resubmit_held(&mut self, volume: VolumeIndex, held: impl IntoIterator<Item = (Ticket, DiskOperation)>) {
        for (ticket, operation) in held {
            if let Some(operation) = self.volumes[volume].snapshots.hold_for_snapshot(ticket, operation) {
                self.begin_held(volume, ticket, operation);
            }
        }
    }

    pub(in crate::replica) fn on_snapshot_flushed(
        &mut self,
        volume: VolumeIndex,
        number: u64,
        result: Result<(), DiskError>,
    ) {
        match (self.volumes[volume].snapshots.making(number), &result) {
            (Some(making), Ok(())) => {
                making.stage = Stage::Sealing;
                let mark = making.mark;
                self.store(volume, number, StorePending::Seal { volume, number }, StoreOperation::Seal(mark));
            }
            (Some(_), Err(error)) => self.fail_snapshot(volume, &error.to_string()),
            (None, _) => {}
        }
        if let Err(error) = result {
            self.on_data_error(volume, &error, Attempt::Flush);
        }
    }

    /// Handles the completion of a store operation.
    pub(in crate::replica) fn on_stored(&mut self, ticket: Ticket, result: Result<Bytes, String>) {
        self.out.needs_another_pass = true;
        match (self.split_brain.store_operations.remove(ticket.0 as usize), result) {
            (StorePending::Undo { read, start }, result) => self.on_undo_stored(read, start, result),
            (StorePending::Begin { volume, number }, Ok(_)) => {
                if let Some(making) = self.volumes[volume].snapshots.making(number) {
                    making.stage = Stage::Draining;
                }
            }
            (StorePending::Save { volume, number, first, end }, Ok(_)) => self.on_saved(volume, number, first, end),
            (StorePending::Seal { volume, number }, Ok(_)) => self.on_sealed(volume, number),
            (StorePending::Mark { volume, number, marks }, Ok(_)) => {
                if let Some(live) = self.volumes[volume].snapshots.live(number) {
                    (live.marks, live.is_marking) = (marks.to_vec(), false);
                }
            }
            (
                StorePending::Begin { volume, number }
                | StorePending::Save { volume, number, .. }
                | StorePending::Seal { volume, number }
                | StorePending::Mark { volume, number, .. },
                Err(reason),
            ) => self.on_store_error(volume, number, &reason),
            (StorePending::Remove { volume, number }, _) => self.on_removed(volume, number),
        }
    }

    pub(in crate::replica) fn on_store_error(&mut self, volume: VolumeIndex, number: u64, reason: &str) {
        if self.volumes[volume].snapshots.making(number).is_some() {
            self.fail_snapshot(volume, reason);
        } else if self.volumes[volume].snapshots.live(number).is_some() {
            self.give_up_snapshot(volume, reason);
        }
    }

    /// Makes a sealed snapshot the live one. It is durable, so the local data may now be discarded.
    fn on_sealed(&mut self, volume: VolumeIndex, number: u64) {
        let snapshots = &mut self.volumes[volume].snapshots;
        let Some(making) = snapshots.making.take_if(|making| making.number == number) else { return };
        let Making { peer, sectors, mark, copies, online, held, .. } = making;
        let kib = copies.saved_blocks() * 4;
        let live = Live::new(number, sectors, (vec![mark], mark), copies);
        if let Some(old) = snapshots.live.replace(live) {
            debug_assert!(old.held.is_empty() || online.is_some(), "no write is under way while a snapshot is made");
            self.resubmit_held(volume, old.held.into_iter().map(|held| (held.ticket, held.operation)));
            let sentence = format!("snapshot {} was replaced by a newer one", old.number);
            self.log(LogLevel::Warn, sentence);
            // No need to wait: if the old store is found again, so is the newer one.
            self.remove_store(volume, old.number);
        }
        self.resubmit_held(volume, held);
        let volume_number = self.volumes[volume].settings.number;
        self.log(
            LogLevel::Info,
            format!("volume {volume_number}: snapshot {number} is complete, {kib} KiB were copied"),
        );
        self.continue_after_snapshot(volume, peer, online);
    }

    fn continue_after_snapshot(&mut self, volume: VolumeIndex, peer: PeerIndex, online: Option<Online>) {
        match online {
            None if self.view(volume, peer).conn == ConnectionState::WfBitMapT => self.has_kept(volume, peer),
            None => {}
            Some(Online::Repair) => self.on_repair_snapshot(volume, Ok(())),
            Some(Online::Resync) => {
                self.note_differences_kept(volume);
                self.volumes[volume].after_pages(Then::TargetPages(peer));
            }
        }
    }

    /// Handles a snapshot that cannot be completed. A repair fails, and a resync that requires it is refused, so that
    /// nothing is discarded.
    pub(in crate::replica) fn fail_snapshot(&mut self, volume: VolumeIndex, reason: &str) {
        let Some(making) = self.volumes[volume].snapshots.making.as_ref() else { return };
        let (peer, is_invalidated, online) = (making.peer, making.is_invalidated, making.online);
        self.drop_unfinished_snapshot(volume);
        if online == Some(Online::Repair) {
            return self.on_repair_snapshot(volume, Err(reason));
        }
        // Every bit is set after an invalidation under the manager, and on a reverted disk: the whole copy is given up.
        let is_given_up = self.peers[peer].volumes[volume].split_brain.snapshot_is_for_differences
            && self.volumes[volume].disk.as_ref().is_some_and(|disk| {
                disk.bitmap.count(disk.slot(self.peers[peer].settings.node_id.index())) >= disk.bitmap.blocks()
            });
        if is_invalidated || is_given_up || online.is_some() {
            return self.go_on_without_snapshot(volume, peer, online, reason);
        }
        let (name, number) = (&self.settings.name, self.volumes[volume].settings.number);
        let sentence = format!(
            "volume {number}: cannot save the writes of this node that the resync would discard: {reason}. Nothing \
             was discarded. Free space in the state directory and connect again, or discard them permanently: \
             shimai connect --discard-my-data --no-undo {name}"
        );
        self.log(LogLevel::Error, sentence.clone());
        self.stand_alone(peer, &sentence);
    }

    /// Lets the resync proceed without a snapshot, as after an `invalidate`, where the operator wants the peer's data
    /// regardless.
    fn go_on_without_snapshot(&mut self, volume: VolumeIndex, peer: PeerIndex, online: Option<Online>, reason: &str) {
        let number = self.volumes[volume].settings.number;
        let sentence = if self.difference_state(volume) == DifferenceState::Found {
            format!("volume {number}: the resync overwrites the blocks that differ without saving them: {reason}")
        } else {
            format!(
                "volume {number}: the data that the resync of the invalidated disk overwrites is not saved, and \
                 cannot be recovered: {reason}"
            )
        };
        self.log(LogLevel::Warn, sentence);
        self.continue_after_snapshot(volume, peer, online);
    }

    /// Whether that snapshot holds up a resync only for the sake of blocks that a verify found to differ.
    pub(in crate::replica) fn saves_only_differences(&self, volume: VolumeIndex, number: u64) -> bool {
        let snapshots = &self.volumes[volume].snapshots;
        let making = snapshots.making.as_ref().filter(|_| snapshots.holds_up_resync(number));
        making.is_some_and(|making| self.peers[making.peer].volumes[volume].split_brain.snapshot_is_for_differences)
    }

    /// A block may differ because it is unreadable, and then only the resync can heal it.
    pub(in crate::replica) fn skip_unreadable_snapshot(&mut self, volume: VolumeIndex, error: &DiskError) {
        let Some(peer) = self.volumes[volume].snapshots.making.as_ref().map(|making| making.peer) else { return };
        self.drop_unfinished_snapshot(volume);
        self.go_on_without_snapshot(volume, peer, None, &error.to_string());
    }

    fn drop_unfinished_snapshot(&mut self, volume: VolumeIndex) {
        if let Some(making) = self.volumes[volume].snapshots.making.take() {
            self.remove_store(volume, making.number);
            self.resubmit_held(volume, making.held);
        }
    }

    fn remove_store(&mut self, volume: VolumeIndex, number: u64) {
        self.store(volume, number, StorePending::Remove { volume, number }, StoreOperation::Remove);
    }

    /// Logs why the live snapshot is no longer usable, and deletes it.
    pub(in crate::replica) fn give_up_snapshot(&mut self, volume: VolumeIndex, reason: &str) {
        let Some(live) = self.volumes[volume].snapshots.live.as_ref() else { return };
        let number = self.volumes[volume].settings.number;
        let sentence = format!(
            "volume {number}: snapshot {} was abandoned, so the writes that this node lost in the split brain \
             cannot be recovered: {reason}",
            live.number
        );
        self.log(LogLevel::Error, sentence);
        self.remove_snapshot(volume);
    }

    /// Deletes the live snapshot, and returns false if there is none. Held and new writes proceed once no process can
    /// find the store and mistake it for complete.
    pub(in crate::replica) fn remove_snapshot(&mut self, volume: VolumeIndex) -> bool {
        let snapshots = &mut self.volumes[volume].snapshots;
        let Some(live) = snapshots.live.take() else { return false };
        let before = snapshots.over.take().map(|(_, held)| held).unwrap_or_default();
        let held = live.held.into_iter().map(|Held { ticket, operation, .. }| (ticket, operation));
        snapshots.over = Some((live.number, before.into_iter().chain(held).collect()));
        self.out.needs_another_pass = true;
        self.remove_store(volume, live.number);
        true
    }

    fn on_removed(&mut self, volume: VolumeIndex, number: u64) {
        let over = self.volumes[volume].snapshots.over.take_if(|(over, _)| *over == number);
        self.resubmit_held(volume, over.into_iter().flat_map(|(_, held)| held));
    }

    /// Deletes an undo snapshot whose retention time has expired.
    pub(in crate::replica) fn on_snapshot_expired(&mut self, volume: VolumeIndex, number: u64) {
        if self.volumes[volume].snapshots.live(number).is_some() {
            let volume_number = self.volumes[volume].settings.number;
            self.log(LogLevel::Info, format!("volume {volume_number}: snapshot {number} has expired and is deleted"));
            self.remove_snapshot(volume);
        }
    }

    /// The volume's snapshot, or the one that is being made.
    #[must_use]
    pub fn snapshot(&self, volume: usize) -> Option<SnapshotView> {
        let volume = VolumeIndex(volume);
        let snapshots = &self.volumes[volume].snapshots;
        let making = snapshots.making.as_ref().map(|making| (making.number, making.sectors, &making.copies, false));
        let live = snapshots.live.as_ref().map(|live| (live.number, live.sectors, &live.copies, true));
        live.or(making).map(|(number, sectors, copies, is_whole)| SnapshotView {
            number,
            sectors,
            saved_blocks: copies.saved_blocks(),
            is_whole,
        })
    }
}

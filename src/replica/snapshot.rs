//! What a resync is about to discard is kept: the state of this node's volume at that moment, as a snapshot.
//!
//! ```text
//! target of a resync that discards writes of ours, the source's bitmap is here:
//!   Opening ─▶ Draining ─▶ Copying (the union of both bitmaps) ─▶ Flushing ─▶ Sealing ─▶ live; our bitmap is sent
//! live: a write to a block that is not in the store yet waits until its old content is durable there (`snapshot_copy`)
//! ```
//!
//! An operator who has invalidated the disk has asked for every block. Only those that differed before are copied beforehand then, and
//! where not even these can be kept the resync goes on without a snapshot: it was not a split brain alone that decided.
//!
//! Until our bitmap is sent the source only marks what it writes, and nothing here is overwritten. So whatever ends the
//! connection, the disk or the process before that leaves the disk as it was, and the unfinished snapshot is thrown away.
//!
//! Blocks that a verify found to differ are kept in the same way. An online repair and a resync without a bitmap exchange make their
//! snapshots while the peer's writes arrive (`Online`); a repair skips `Draining`, and holds writes only from `Holding` until the seal.
//!
//! A snapshot is worth something as long as every write to its disk passes here. Which generation the disk names is known to
//! the store *before* it is in the superblock; a disk that names another one when it is attached has been written elsewhere,
//! and its snapshot is given up.
//!
//! Not here: files and their format (`engine`), who loses (`decision`).

use bytes::Bytes;

use super::Resource;
use super::action::{Action, Area, DiskOperation, LogLevel};
use super::disk_error::Attempt;
use super::event::DiskError;
use super::metadata_writer::Then;
use super::snapshot_copy::{Copies, Held};
use super::volume::Pending;
use crate::generation::{Strategy, Tuple};
use crate::metadata::disk_record::DifferenceState;
use crate::metadata::superblock::Superblock;
use crate::model::generation_id::GenerationId;
use crate::model::ids::Ticket;
use crate::model::state::{ConnectionState, DiskState};
use crate::model::units::{BlockIndex, Sector};

/// What is done with the store of a snapshot.
#[derive(Clone, Debug)]
pub enum StoreOperation {
    /// Make it, empty. Until it is sealed a restart throws it away.
    Begin(SnapshotFacts),
    /// Blocks from this one on. The last one may be cut off by the end of the device.
    Save {
        /// The first.
        first: BlockIndex,
        /// Their contents.
        payload: Bytes,
    },
    /// It is whole. Ends when this and all saved before is durable.
    Seal(DiskMark),
    /// The disk says the first of itself, and is going to say the second.
    Mark([DiskMark; 2]),
    /// Give back what was saved; every block of it was.
    Read {
        /// From here.
        start: Sector,
        /// So much.
        bytes: u64,
    },
    /// It is not needed any more. Ends when nobody will find it again, or that cannot be had.
    Remove,
}

/// What there is to know about a snapshot when it begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFacts {
    /// Size of the volume, sectors.
    pub sectors: u64,
    /// Our generation.
    pub generation: GenerationId,
    /// The generation that our changes count from.
    pub parent: GenerationId,
    /// The peer's generation.
    pub peer_generation: GenerationId,
    /// Who keeps its writes.
    pub peer: String,
    /// Blocks that we have changed, as far as our bitmap knows.
    pub changed_blocks: u64,
}

/// What a disk says of itself, as far as it tells whether somebody else has written to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskMark {
    /// Its current generation, without the Primary's flag.
    pub generation: u64,
    /// Nobody uses it.
    pub is_clean: bool,
}

impl DiskMark {
    fn of(superblock: &Superblock) -> Self {
        Self { generation: superblock.generations.current.masked(), is_clean: superblock.is_clean() }
    }
}

/// A whole snapshot that was there when the process began.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundSnapshot {
    /// Its number.
    pub number: u64,
    /// Size of the volume when it was made, sectors.
    pub sectors: u64,
    /// What the disk says of itself is one of these.
    pub marks: Vec<DiskMark>,
    /// Blocks that were saved: first and number.
    pub saved: Vec<(u64, u64)>,
}

/// A snapshot, for people.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotView {
    /// Its number.
    pub number: u64,
    /// Size of the volume when it was made, sectors.
    pub sectors: u64,
    /// Blocks in its store.
    pub saved_blocks: u64,
    /// It is whole: what it was made for may go on.
    pub is_whole: bool,
}

/// What an operation on a store was for.
#[derive(Clone, Debug)]
pub(super) enum StorePending {
    Begin {
        volume: usize,
        number: u64,
    },
    Save {
        volume: usize,
        number: u64,
        first: u64,
        end: u64,
    },
    Seal {
        volume: usize,
        number: u64,
    },
    Mark {
        volume: usize,
        number: u64,
        marks: [DiskMark; 2],
    },
    /// A part of a read of the image: which read, first sector.
    Undo {
        read: usize,
        start: u64,
    },
    Remove {
        volume: usize,
        number: u64,
    },
}

/// How far a new snapshot has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Opening,
    /// Writes that are on the disk's way must end first.
    Draining,
    /// Every differing block before this one has been asked for.
    Copying(u64),
    /// Repair only: new writes are held, and those in flight must end. Otherwise they would change the sealed image.
    Holding,
    /// Nothing that is left on the disk may be lost with its cache: it is part of the image.
    Flushing,
    Sealing,
}

/// What waits for a snapshot that is made while writes go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Online {
    /// An online repair. The marked blocks are copied beforehand, and the repair fails if they cannot be.
    Repair,
    /// A resync without a bitmap exchange. Applications wait for it, so blocks are copied only as they are overwritten.
    Resync,
}

/// A snapshot that is being made.
#[derive(Debug)]
struct Making {
    number: u64,
    peer: usize,
    sectors: u64,
    stage: Stage,
    mark: DiskMark,
    copies: Copies,
    /// The disk was declared worthless before: every bit is set, and none says what differs.
    is_invalidated: bool,
    online: Option<Online>,
    /// Writes that wait for the seal of a repair's snapshot.
    held: Vec<(Ticket, DiskOperation)>,
}

/// A whole snapshot.
#[derive(Debug)]
pub(super) struct Live {
    pub(super) number: u64,
    pub(super) sectors: u64,
    /// What the disk says is one of these; the store knows that.
    marks: Vec<DiskMark>,
    /// The store is being told.
    is_marking: bool,
    /// What the disk says, and what is being written there.
    on_disk: DiskMark,
    writing: Option<DiskMark>,
    pub(super) copies: Copies,
    pub(super) held: Vec<Held>,
}

impl Live {
    fn new(number: u64, sectors: u64, (marks, on_disk): (Vec<DiskMark>, DiskMark), copies: Copies) -> Self {
        Self { number, sectors, marks, is_marking: false, on_disk, writing: None, copies, held: Vec::new() }
    }
}

/// The snapshots of a volume: one that is whole, and perhaps its successor.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    last: u64,
    making: Option<Making>,
    pub(super) live: Option<Live>,
    /// One that is over, and what waits until nobody can find it again: its image is not going to be complete.
    pub(super) over: Option<(u64, Vec<(Ticket, DiskOperation)>)>,
}

impl Snapshots {
    /// Numbers up to this one have been used.
    pub(super) fn skip_to(&mut self, number: u64) {
        self.last = self.last.max(number);
    }

    pub(super) fn live(&mut self, number: u64) -> Option<&mut Live> {
        self.live.as_mut().filter(|live| live.number == number)
    }

    fn making(&mut self, number: u64) -> Option<&mut Making> {
        self.making.as_mut().filter(|making| making.number == number)
    }

    /// Whether a resync does not begin without that one.
    pub(super) fn holds_up_resync(&self, number: u64) -> bool {
        let is_required = |making: &Making| !making.is_invalidated && making.online.is_none();
        self.making.as_ref().is_some_and(|making| making.number == number && is_required(making))
    }

    pub(super) fn is_making(&self, online: Online) -> bool {
        self.making.as_ref().is_some_and(|making| making.online == Some(online))
    }

    pub(super) fn making_number(&self) -> Option<u64> {
        self.making.as_ref().map(|making| making.number)
    }

    /// Nobody waits for them any more: operations that were kept back from the disk.
    pub(super) fn take_held(&mut self) -> Vec<Ticket> {
        let live = self.live.iter_mut().flat_map(|live| live.held.drain(..)).map(|held| held.ticket);
        let over = self.over.iter_mut().flat_map(|(_, held)| held.drain(..)).map(|(ticket, _)| ticket);
        let making = self.making.iter_mut().flat_map(|making| making.held.drain(..)).map(|(ticket, _)| ticket);
        live.chain(over).chain(making).collect()
    }

    /// The queue for new writes, while a repair's snapshot is being sealed.
    pub(super) fn held_until_sealed(&mut self) -> Option<&mut Vec<(Ticket, DiskOperation)>> {
        let making = self.making.as_mut().filter(|making| making.online == Some(Online::Repair))?;
        matches!(making.stage, Stage::Holding | Stage::Flushing | Stage::Sealing).then_some(&mut making.held)
    }

    /// The copies of the snapshot with that number, whole or not.
    pub(super) fn copies(&mut self, number: u64) -> Option<&mut Copies> {
        let live = self.live.as_mut().filter(|live| live.number == number).map(|live| &mut live.copies);
        live.or_else(|| self.making.as_mut().filter(|making| making.number == number).map(|making| &mut making.copies))
    }
}

/// Whether the target of a resync has writes of its own that it loses: in a split brain, or where it has the newer data and its
/// disk was declared worthless. Where bitmaps prove nothing it is taken to have some. (A target that the generations call the
/// older one has nothing of its own; its bits are of a resync that it was once to give.)
pub(super) fn discards(strategy: Strategy, own: &Tuple) -> bool {
    match strategy {
        Strategy::SplitBrain => true,
        Strategy::SplitBrainRecoverable => own.changed_blocks > 0,
        Strategy::SourceBitmap | Strategy::SourceFull => own.changed_blocks > 0 && !own.bitmap.is_none(),
        _ => false,
    }
}

impl Resource {
    pub(super) fn store(&mut self, volume: usize, snapshot: u64, pending: StorePending, operation: StoreOperation) {
        let ticket = Ticket(self.stores.insert(pending) as u64);
        self.actions.push(Action::Store { volume, ticket, snapshot, operation });
    }

    /// The source's bitmap is here, and writes of ours are to be discarded.
    pub(super) fn begin_snapshot(&mut self, volume: usize, peer: usize) {
        self.open_snapshot(volume, peer, None);
    }

    /// Blocks that a verify found to differ are about to be overwritten while the peer's writes go on.
    pub(super) fn begin_online_snapshot(&mut self, volume: usize, peer: usize, online: Online) {
        self.open_snapshot(volume, peer, Some(online));
    }

    fn open_snapshot(&mut self, volume: usize, peer: usize, online: Option<Online>) {
        let sectors = self.volumes[volume].device_sectors;
        let (own, theirs) = (self.own_tuple(volume, peer), self.peer_tuple(volume, peer));
        let changed_blocks = self.peers[peer].volumes[volume].told_blocks.filter(|_| online.is_none());
        let name = self.peers[peer].settings.name.clone();
        let Some(disk) = self.volumes[volume].disk.as_ref() else { return };
        let mark = DiskMark::of(&disk.superblock);
        let own = own.unwrap_or_default();
        let changed_blocks = changed_blocks.unwrap_or(own.changed_blocks);
        // A disk that is Inconsistent for an error that was passed on may hold good writes, and its bits say which. After a restart
        // an invalidated one is known by having them all.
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

    /// A whole snapshot was found, before the disk is attached.
    pub(super) fn on_snapshot_found(&mut self, volume: usize, found: FoundSnapshot) {
        let mut copies = Copies::new(found.sectors);
        for (first, blocks) in found.saved {
            copies.found(first, first + blocks);
        }
        let snapshots = &mut self.volumes[volume].snapshots;
        snapshots.skip_to(found.number);
        let Some(on_disk) = found.marks.first().copied() else { return };
        snapshots.live = Some(Live::new(found.number, found.sectors, (found.marks, on_disk), copies));
    }

    /// A disk is being attached: is it as it was when we last saw it?
    pub(super) fn recognise_disk(&mut self, volume: usize) {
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

    /// Whether the superblock as it is now may be written: a snapshot's store must know first what it is going to say.
    pub(super) fn snapshot_knows_superblock(&mut self, volume: usize) -> bool {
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

    /// The superblock is out.
    pub(super) fn note_disk_mark(&mut self, volume: usize) {
        if let Some(live) = self.volumes[volume].snapshots.live.as_mut()
            && let Some(written) = live.writing.take()
        {
            live.on_disk = written;
        }
    }

    /// Takes the next steps that nothing stands in the way of.
    pub(super) fn settle_snapshot(&mut self, volume: usize) {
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
            Some(Online::Repair) => self.volumes[volume].repair.is_saving(),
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
    fn data_writes(&self, volume: usize) -> usize {
        let writes = self.pending.iter().filter(|(_, ticketed)| match &ticketed.pending {
            Pending::LocalWrite(write) => self.writes[*write].volume == volume,
            Pending::PeerWrite(write) => self.peer_write_volume(*write) == volume,
            Pending::TargetWrite(write) => self.target_write_volume(*write) == volume,
            Pending::Repair(run) => self.run_volume(*run) == volume,
            _ => false,
        });
        writes.count()
    }

    /// Asks for more of what differs; when all of it is in the store, seals.
    fn copy_on(&mut self, volume: usize, mut cursor: u64) {
        let state = &mut self.volumes[volume];
        let (Some(making), Some(disk)) = (state.snapshots.making.as_mut(), state.disk.as_ref()) else { return };
        let source = &self.peers[making.peer];
        let slot = disk.slot(source.settings.node_id.index());
        let theirs = source.volumes[volume].their_bits.as_deref().map(|bits| (bits, 0));
        let differing = match making.is_invalidated {
            _ if making.online == Some(Online::Resync) => [None, None],
            true => [disk.before_invalidation.as_ref().map(|before| (before, 0)), None],
            // The peer's bits also cover everything that was written during an outage. Those blocks are copied on write.
            false
                if making.online.is_none()
                    && source.volumes[volume].keeps_only_differences
                    && disk.bitmap.count(slot) > 0 =>
            {
                [Some((&disk.bitmap, slot)), None]
            }
            false => [Some((&disk.bitmap, slot)), theirs],
        };
        // The next block that differs by either, and the end of the run that it begins there.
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
                self.stirred = true;
            } else {
                self.flush_for_snapshot(volume);
            }
        }
    }

    fn flush_for_snapshot(&mut self, volume: usize) {
        let Some(making) = self.volumes[volume].snapshots.making.as_mut() else { return };
        making.stage = Stage::Flushing;
        let pending = Pending::SnapshotFlush(volume, making.number);
        self.disk_operation(volume, pending, DiskOperation::Flush { area: Area::Data });
    }

    /// Begins writes that were held, unless the volume's present snapshot must hold them too.
    fn resubmit_held(&mut self, volume: usize, held: impl IntoIterator<Item = (Ticket, DiskOperation)>) {
        for (ticket, operation) in held {
            if let Some(operation) = self.volumes[volume].hold_for_snapshot(ticket, operation) {
                self.begin_held(volume, ticket, operation);
            }
        }
    }

    pub(super) fn on_snapshot_flushed(&mut self, volume: usize, number: u64, result: Result<(), DiskError>) {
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

    /// An operation on a store has ended.
    pub(super) fn on_stored(&mut self, ticket: Ticket, result: Result<Bytes, String>) {
        self.stirred = true;
        match (self.stores.remove(ticket.0 as usize), result) {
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

    pub(super) fn on_store_error(&mut self, volume: usize, number: u64, reason: &str) {
        if self.volumes[volume].snapshots.making(number).is_some() {
            self.fail_snapshot(volume, reason);
        } else if self.volumes[volume].snapshots.live(number).is_some() {
            self.give_up_snapshot(volume, reason);
        }
    }

    /// All is durable: from here on our writes may be discarded.
    fn on_sealed(&mut self, volume: usize, number: u64) {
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
            // Should it be found again, the younger one is, too.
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

    fn continue_after_snapshot(&mut self, volume: usize, peer: usize, online: Option<Online>) {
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

    /// What is to be discarded cannot be kept: so nothing is discarded.
    pub(super) fn fail_snapshot(&mut self, volume: usize, reason: &str) {
        let Some(making) = self.volumes[volume].snapshots.making.as_ref() else { return };
        let (peer, is_invalidated, online) = (making.peer, making.is_invalidated, making.online);
        self.drop_unfinished_snapshot(volume);
        if online == Some(Online::Repair) {
            return self.on_repair_snapshot(volume, Err(reason));
        }
        // Every bit is set after an invalidation under the manager, and on a reverted disk: the whole copy is given up.
        let is_given_up = self.peers[peer].volumes[volume].keeps_only_differences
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

    /// Who has invalidated the disk wants the peer's data, whatever was here.
    fn go_on_without_snapshot(&mut self, volume: usize, peer: usize, online: Option<Online>, reason: &str) {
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
    pub(super) fn saves_only_differences(&self, volume: usize, number: u64) -> bool {
        let snapshots = &self.volumes[volume].snapshots;
        let making = snapshots.making.as_ref().filter(|_| snapshots.holds_up_resync(number));
        making.is_some_and(|making| self.peers[making.peer].volumes[volume].keeps_only_differences)
    }

    /// A block may differ because it is unreadable, and then only the resync can heal it.
    pub(super) fn skip_unreadable_snapshot(&mut self, volume: usize, error: &DiskError) {
        let Some(peer) = self.volumes[volume].snapshots.making.as_ref().map(|making| making.peer) else { return };
        self.drop_unfinished_snapshot(volume);
        self.go_on_without_snapshot(volume, peer, None, &error.to_string());
    }

    fn drop_unfinished_snapshot(&mut self, volume: usize) {
        if let Some(making) = self.volumes[volume].snapshots.making.take() {
            self.remove_store(volume, making.number);
            self.resubmit_held(volume, making.held);
        }
    }

    fn remove_store(&mut self, volume: usize, number: u64) {
        self.store(volume, number, StorePending::Remove { volume, number }, StoreOperation::Remove);
    }

    /// The image is not complete any more, or nobody wants it: what waited for it goes on.
    pub(super) fn give_up_snapshot(&mut self, volume: usize, reason: &str) {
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

    /// Ends a snapshot. What waited for it, and what else is to be written, goes on as soon as no process will find the store
    /// again and take it for whole.
    pub(super) fn remove_snapshot(&mut self, volume: usize) -> bool {
        let snapshots = &mut self.volumes[volume].snapshots;
        let Some(live) = snapshots.live.take() else { return false };
        let before = snapshots.over.take().map(|(_, held)| held).unwrap_or_default();
        let held = live.held.into_iter().map(|Held { ticket, operation, .. }| (ticket, operation));
        snapshots.over = Some((live.number, before.into_iter().chain(held).collect()));
        self.stirred = true;
        self.remove_store(volume, live.number);
        true
    }

    fn on_removed(&mut self, volume: usize, number: u64) {
        let over = self.volumes[volume].snapshots.over.take_if(|(over, _)| *over == number);
        self.resubmit_held(volume, over.into_iter().flat_map(|(_, held)| held));
    }

    /// Its time is over.
    pub(super) fn on_snapshot_expired(&mut self, volume: usize, number: u64) {
        if self.volumes[volume].snapshots.live(number).is_some() {
            let volume_number = self.volumes[volume].settings.number;
            self.log(LogLevel::Info, format!("volume {volume_number}: snapshot {number} has expired and is deleted"));
            self.remove_snapshot(volume);
        }
    }

    /// The volume's snapshot, or the one that is being made.
    #[must_use]
    pub fn snapshot(&self, volume: usize) -> Option<SnapshotView> {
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

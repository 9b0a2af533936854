//! Undo snapshots: preserve the local volume's contents before a resync discards them.
//!
//! ```text
//! target of a resync that discards local writes, once the source's bitmap has arrived:
//!   Opening ─▶ Draining ─▶ Copying (the union of both bitmaps) ─▶ Finishing ─▶ Flushing ─▶ Sealing ─▶ live
//!   then the local bitmap is sent
//! live: a write to a block that is not in the store yet waits until its old content is durable there (`copy`)
//! ```
//!
//! After an `invalidate`, every block is resynced. Only those that differed before are copied in advance. If even that
//! fails, the resync proceeds without a snapshot, because the operator asked for it.
//!
//! Until the local bitmap is sent, the source only marks its writes and overwrites nothing here. Losing the connection,
//! disk or process before then leaves the disk unchanged, and the unfinished snapshot is deleted.
//!
//! A resync of blocks that a verify found to differ copies nothing in advance, and never fails for lack of a snapshot.
//!
//! The image is the disk at the end of `Draining`. An online repair makes its snapshot while applications write
//! (`Purpose`), so it holds new writes during `Draining`, and from then on each write until its blocks are saved.
//!
//! A snapshot is valid only while every write to its disk passes through here. The store records the disk's generation
//! *before* the superblock does. A disk attached with another generation was written elsewhere, and its snapshot is
//! abandoned.
//!
//! `engine` owns the files and their format, and the rules choose the losing node.

use std::ops::Range;

use bytes::Bytes;
use shimai_metadata::superblock::Superblock;
use shimai_model::generation_id::GenerationId;
use shimai_model::ids::Ticket;
use shimai_model::units::{BlockIndex, Sector};

use super::context::Context;
use super::copy::{Copies, HeldWrite};
use super::create::Draft;
use super::store::{StoreError, StoreStep};
use crate::action::{DiskOperation, LogLevel};

/// An operation on the store of an undo snapshot.
#[derive(Clone, Debug)]
pub enum StoreOperation {
    /// Create an empty store. A restart deletes it unless it has been sealed.
    Begin(SnapshotFacts),
    /// Save consecutive blocks. The last may be truncated by the end of the device.
    Save {
        /// The first block to save in the snapshot.
        first: BlockIndex,
        /// The contents of the blocks to save.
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
    /// The disk's current generation, without the Primary's flag.
    pub generation: u64,
    /// True if the disk was closed cleanly and is not in use.
    pub is_clean: bool,
}

impl DiskMark {
    pub(super) fn of(superblock: &Superblock) -> Self {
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

/// Disk writes that are held back, in the order of their submission.
pub(super) type WriteQueue = Vec<(Ticket, DiskOperation)>;

/// A complete undo snapshot, maintained by copy-on-write.
#[derive(Debug)]
pub(super) struct Live {
    pub(super) number: u64,
    pub(super) sectors: u64,
    /// The disk marks that the store has recorded. The disk has one of them.
    marks: Vec<DiskMark>,
    /// True while a `Mark` operation on the store is in flight.
    is_marking: bool,
    /// The mark in the on-disk superblock. `writing` is that of the superblock being written.
    on_disk: DiskMark,
    writing: Option<DiskMark>,
    pub(super) copies: Copies,
    pub(super) held: Vec<HeldWrite>,
    /// The blocks that are saved although no write changes them yet.
    pub(super) wanted: Range<u64>,
}

impl Live {
    pub(super) fn new(number: u64, sectors: u64, (marks, on_disk): (Vec<DiskMark>, DiskMark), copies: Copies) -> Self {
        Self {
            number,
            sectors,
            marks,
            is_marking: false,
            on_disk,
            writing: None,
            copies,
            held: Vec::new(),
            wanted: 0..0,
        }
    }
}

/// A snapshot whose store is being deleted.
#[derive(Debug)]
pub(super) struct Removal {
    number: u64,
    /// The writes that wait until the store is gone, since they would invalidate its image.
    pub(super) held: WriteQueue,
}

/// The undo snapshots of a volume: at most one complete, and one in creation.
#[derive(Debug, Default)]
pub(crate) struct Snapshots {
    /// The highest snapshot number in use.
    pub(super) last_number: u64,
    pub(super) draft: Option<Draft>,
    pub(super) live: Option<Live>,
    pub(super) removal: Option<Removal>,
    /// Why the last snapshot could not be made, or was abandoned.
    pub(super) failure: Option<StoreError>,
}

impl Snapshots {
    /// True if a finished snapshot saves each block before its first change.
    pub(crate) fn has_live(&self) -> bool {
        self.live.is_some()
    }

    pub(super) fn take_failure(&mut self) -> StoreError {
        self.failure.take().unwrap_or_else(|| StoreError("the undo snapshot was deleted".into()))
    }

    /// Makes new snapshots get numbers above `number`.
    pub(crate) fn skip_to(&mut self, number: u64) {
        self.last_number = self.last_number.max(number);
    }

    pub(super) fn live_mut(&mut self, number: u64) -> Option<&mut Live> {
        self.live.as_mut().filter(|live| live.number == number)
    }

    pub(super) fn draft_mut(&mut self, number: u64) -> Option<&mut Draft> {
        self.draft.as_mut().filter(|draft| draft.number == number)
    }

    /// The status of the complete snapshot, or else of the one in creation.
    pub(crate) fn view(&self) -> Option<SnapshotView> {
        let draft = self.draft.as_ref().map(|draft| (draft.number, draft.sectors, &draft.copies, false));
        let live = self.live.as_ref().map(|live| (live.number, live.sectors, &live.copies, true));
        let (number, sectors, copies, is_whole) = live.or(draft)?;
        Some(SnapshotView { number, sectors, saved_blocks: copies.saved_blocks(), is_whole })
    }

    /// Removes all disk operations that snapshots hold back, and returns their tickets.
    pub(crate) fn take_held(&mut self) -> Vec<Ticket> {
        let live = self.live.iter_mut().flat_map(|live| live.held.drain(..)).map(|held| held.ticket);
        let removal = self.removal.iter_mut().flat_map(|removal| removal.held.drain(..));
        let draft = self.draft.iter_mut().flat_map(|draft| draft.held.drain(..));
        live.chain(removal.chain(draft).map(|(ticket, _)| ticket)).collect()
    }

    /// Registers a complete snapshot found at startup, before the disk is attached.
    pub(crate) fn on_found(&mut self, found: FoundSnapshot) {
        let mut copies = Copies::new(found.sectors);
        for (first, blocks) in found.saved {
            copies.restore(first, first + blocks);
        }
        self.skip_to(found.number);
        let Some(on_disk) = found.marks.first().copied() else { return };
        self.live = Some(Live::new(found.number, found.sectors, (found.marks, on_disk), copies));
    }

    /// Checks on attach that the disk is as this node left it, and abandons the undo snapshot if not.
    pub(crate) fn check_attached_disk(&mut self, context: &mut Context<'_>) {
        let (Some(disk), Some(live)) = (context.disk.attached.as_ref(), self.live.as_mut()) else { return };
        let found = DiskMark::of(&disk.superblock);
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
        self.abandon(context, &reason);
    }

    /// True if the current superblock may be written. A snapshot's store must record its mark first, which this starts
    /// if necessary.
    pub(crate) fn prepare_superblock_write(&mut self, context: &mut Context<'_>) -> bool {
        let Some(disk) = context.disk.attached.as_ref() else { return true };
        let mark = DiskMark::of(&disk.superblock);
        if self.draft.as_ref().is_some_and(|draft| draft.mark != mark) {
            return false;
        }
        let Some(live) = self.live.as_mut() else { return true };
        if live.marks.contains(&mark) {
            live.writing = Some(mark);
            return true;
        }
        if !std::mem::replace(&mut live.is_marking, true) {
            let marks = [live.on_disk, mark];
            context.store(live.number, StoreStep::Mark(marks), StoreOperation::Mark(marks));
        }
        false
    }

    /// Records that the store has the marks, so that the superblock may be written.
    pub(super) fn on_marked(&mut self, number: u64, marks: [DiskMark; 2]) {
        if let Some(live) = self.live_mut(number) {
            (live.marks, live.is_marking) = (marks.to_vec(), false);
        }
    }

    /// Updates the snapshot's record of the on-disk mark after a superblock write.
    pub(crate) fn on_superblock_written(&mut self) {
        if let Some(live) = self.live.as_mut()
            && let Some(written) = live.writing.take()
        {
            live.on_disk = written;
        }
    }

    /// Logs why the live snapshot is no longer usable, and deletes it.
    pub(super) fn abandon(&mut self, context: &mut Context<'_>, reason: &str) {
        let Some(live) = self.live.as_ref() else { return };
        let number = context.disk.settings.number;
        let message = format!(
            "volume {number}: snapshot {} was abandoned, so the data that a resync or repair overwrites on this \
             node cannot be recovered: {reason}",
            live.number
        );
        context.out.log(LogLevel::Error, message);
        self.failure = Some(StoreError(reason.to_owned()));
        self.remove(context);
    }

    /// Deletes an undo snapshot whose retention time has expired.
    pub(crate) fn on_expired(&mut self, context: &mut Context<'_>, number: u64) {
        if self.live_mut(number).is_some() {
            let volume_number = context.disk.settings.number;
            context
                .out
                .log(LogLevel::Info, format!("volume {volume_number}: snapshot {number} has expired and is deleted"));
            self.remove(context);
        }
    }

    /// Deletes the live snapshot, and returns false if there is none. Held and new writes proceed once no process can
    /// find the store and mistake it for complete.
    pub(crate) fn remove(&mut self, context: &mut Context<'_>) -> bool {
        let Some(live) = self.live.take() else { return false };
        let mut held = self.removal.take().map(|earlier| earlier.held).unwrap_or_default();
        held.extend(live.held.into_iter().map(|write| (write.ticket, write.operation)));
        self.removal = Some(Removal { number: live.number, held });
        context.out.needs_another_pass = true;
        context.remove_store(live.number);
        true
    }

    pub(super) fn on_removed(&mut self, context: &mut Context<'_>, number: u64) {
        if let Some(removal) = self.removal.take_if(|removal| removal.number == number) {
            self.resubmit(context, removal.held);
        }
    }
}

//! Submits and completes operations on a volume's local disk.
//!
//! Every operation has a ticket, under which its purpose ([`Pending`]) is kept until the completion arrives. An
//! operation that changes data passes two hooks: the undo snapshot may hold it back, and checkpoints record its range.

use slab::Slab;

use super::attached::Disk;
use super::checkpoints::Checkpoints;
use super::store::Store;
use crate::model::ids::Ticket;
use crate::model::mutants::Mutant;
use crate::model::state::DiskState;
use crate::model::time::Instant;
use crate::model::units::{BLOCK_SECTORS, SectorRange};
use crate::replica::action::{Action, Area, DiskOperation};
use crate::replica::index::{PeerIndex, PeerWriteKey, VolumeIndex, WriteKey};
use crate::replica::output::Output;
use crate::replica::settings::VolumeSettings;
use crate::replica::split_brain::snapshot::Snapshots;
use crate::replica::state::disk_record::RecordState;
use crate::replica::verify::{ComparisonKey, RunKey};
use crate::replica::volume::Counters;

/// The purpose of a disk operation in flight, which determines how its completion is handled.
#[derive(Debug)]
pub(in crate::replica) enum Pending {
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
    Comparison(ComparisonKey),
    /// A run of an online repair.
    Repair(RunKey),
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
pub(in crate::replica) struct Ticketed {
    pub(in crate::replica) pending: Pending,
    /// The start time for `disk-timeout`. `None` while the wait is not for the disk, but for a snapshot's store or for
    /// recording a size.
    pub(in crate::replica) since: Option<Instant>,
}

/// The service for one volume's local disk: its I/O, its bitmap (`marks`) and its disk record (`state::disk_record`).
///
/// It is borrowed from the volume by `Volume::parts`. `state` and `sectors` are copies from that moment.
#[derive(Debug)]
pub(in crate::replica) struct LocalDisk<'a> {
    pub(in crate::replica) volume: VolumeIndex,
    pub(in crate::replica) settings: &'a VolumeSettings,
    pub(in crate::replica) state: DiskState,
    /// The size of the replicated device.
    pub(in crate::replica) sectors: u64,
    /// The attached disk, which may be failing.
    pub(in crate::replica) attached: &'a mut Option<Disk>,
    pub(in crate::replica) counters: &'a mut Counters,
    pub(in crate::replica) record: &'a mut RecordState,
    pub(in crate::replica) checkpoints: &'a mut Checkpoints,
    pub(in crate::replica) store: &'a mut Store,
    /// The number of this volume's operations in flight.
    pub(in crate::replica) in_flight: &'a mut usize,
    /// The operations in flight on all volumes, by ticket.
    pub(in crate::replica) pending: &'a mut Slab<Ticketed>,
}

impl LocalDisk<'_> {
    /// The disk, if it may be used: attached and not failed.
    pub(in crate::replica) fn usable(&mut self) -> Option<&mut Disk> {
        self.attached.as_mut().filter(|_| self.state >= DiskState::Negotiating)
    }

    /// The number of blocks of the volume, the last of which may be shorter.
    pub(in crate::replica) fn blocks(&self) -> u64 {
        self.sectors.div_ceil(BLOCK_SECTORS)
    }

    /// Registers an operation as in flight, and returns its ticket.
    #[inline]
    pub(in crate::replica) fn ticket(&mut self, now: Instant, pending: Pending) -> Ticket {
        *self.in_flight += 1;
        Ticket(self.pending.insert(Ticketed { pending, since: Some(now) }) as u64)
    }

    /// Submits an operation. One that would overwrite data that the undo snapshot has not saved yet is held back.
    #[inline]
    pub(in crate::replica) fn submit(
        &mut self,
        out: &mut Output,
        snapshots: &mut Snapshots,
        pending: Pending,
        operation: DiskOperation,
    ) {
        let ticket = self.ticket(out.now, pending);
        if let Some(operation) = snapshots.hold_for_snapshot(ticket, operation) {
            self.issue(out, ticket, operation);
        } else {
            self.pending[ticket.0 as usize].since = None;
            out.needs_another_pass = true;
        }
    }

    /// Submits an operation that no snapshot can hold back: a read, a flush or a metadata write.
    pub(in crate::replica) fn submit_direct(&mut self, out: &mut Output, pending: Pending, operation: DiskOperation) {
        let ticket = self.ticket(out.now, pending);
        self.issue(out, ticket, operation);
    }

    /// Submits a read of the data area, and counts its sectors.
    pub(in crate::replica) fn read(&mut self, out: &mut Output, pending: Pending, range: SectorRange) {
        self.counters.sectors_read += range.sectors;
        let operation = DiskOperation::Read { area: Area::Data, offset: range.start.byte(), bytes: range.bytes() };
        self.submit_direct(out, pending, operation);
    }

    /// Issues an operation that has its ticket, and records the range that it changes. Every operation that changes data
    /// must go through here.
    #[inline]
    pub(in crate::replica) fn issue(&mut self, out: &mut Output, ticket: Ticket, operation: DiskOperation) {
        if let Some(bytes) = operation.changed_data() {
            self.checkpoints.mark(&bytes);
            self.record.note_write();
            self.store.contents.apply(bytes.start, &operation);
        }
        out.actions.push(Action::Disk { volume: self.volume.0, ticket, operation });
    }

    /// Accounts for a completed operation, before its result is passed to the code that submitted it.
    #[inline]
    pub(in crate::replica) fn complete(&mut self, has_failed: bool) {
        *self.in_flight -= 1;
        if has_failed && !Mutant::CheckpointsSurviveFailedFlush.active() {
            self.checkpoints.lose();
        }
        if let Some(disk) = self.attached.as_mut().filter(|_| has_failed && self.state == DiskState::Failed) {
            // No owner may be left to report whether this was a flush, and superblocks are still being written.
            disk.writer.may_have_lost = true;
        }
    }
}

//! Passes a disk's data operations through its checksum layer.
//!
//! ```text
//!   LocalDisk::issue ─► Layer ─► Action::Disk, under a ticket of its own ─► Layer ─► the first ticket completes
//! ```
//!
//! Flushes and metadata bypass the layer. `placement` starts, moves and removes the table, and `dispatch::checksums`
//! delivers the completions. An application's read keeps its ticket if its entries are in memory, and is checked there.

mod placement;
mod queries;

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use shimai_checksums::{Amendment, Anchor, ChecksumOptions, Io, IoFailed, IoId, Layer, Notice, Outcome, Request};
use shimai_metadata::layout::Placement;
use shimai_model::ids::Ticket;
use shimai_model::time::Instant;
use shimai_model::units::{BLOCK_BYTES, SECTOR_BYTES, SectorRange};

use self::placement::Stage;
use self::queries::Queries;
use super::io::{LocalDisk, Pending};
use crate::action::{Action, Area, DiskOperation};
use crate::event::DiskError;
use crate::output::Output;
use crate::undo::snapshot::Snapshots;
use crate::volume::Volume;

/// The purpose of an operation that concerns only the checksums.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ChecksumTask {
    /// The read of the region map during an attach.
    ReadMap,
    /// An operation of the layer.
    Io(IoId),
    /// A request of the engine, with its id.
    Query(u64),
    /// The close of all regions before a clean detach.
    Close,
}

/// The checksum state of a volume that outlives its disk.
#[derive(Debug, Default)]
pub(crate) struct VolumeChecksums {
    options: ChecksumOptions,
    pub(crate) queries: Queries,
}

impl VolumeChecksums {
    #[inline]
    pub(crate) fn options(&self) -> &ChecksumOptions {
        &self.options
    }
}

/// The checksum state of an attached disk.
#[derive(Debug, Default)]
pub(crate) struct DiskChecksums {
    /// The anchor that the next superblock gets.
    anchor: Option<Anchor>,
    /// The anchor that the attach has found, until its map is read.
    found: Option<Anchor>,
    layer: Option<Box<Layer>>,
    stage: Stage,
    has_logged_no_room: bool,
    /// The error with which the layer's failed requests complete.
    last_error: Option<DiskError>,
    /// The bad blocks of each `submit_with_bad` that is not issued yet.
    bad_in_writes: BTreeMap<Ticket, Vec<(u64, u32)>>,
}

impl DiskChecksums {
    /// The layer, if new operations go through it.
    #[inline]
    pub(crate) fn active(&mut self) -> Option<&mut Layer> {
        self.layer.as_deref_mut().filter(|_| self.stage != Stage::Draining)
    }

    /// True if `dispatch::checksums` has something to do. Checked after each event.
    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        self.layer.as_ref().is_some_and(|layer| layer.has_output() || self.is_changing())
    }

    pub(crate) fn settle(&mut self) {
        self.layer.iter_mut().for_each(|layer| layer.settle());
    }

    /// Starts to open the regions of a write that waits for the activity log, so that both records are written together.
    pub(crate) fn expect_write(&mut self, now: Instant, range: SectorRange) {
        // A longer operation is a trim, which may need no open region.
        if let Some(layer) = self.active().filter(|_| range.bytes() <= 1 << 20) {
            layer.expect_write(now, &(range.start.byte()..range.end().byte()));
        }
    }

    /// Passes a completion to the layer. An error means that the table cannot be written.
    #[inline]
    pub(crate) fn on_io(&mut self, now: Instant, id: IoId, result: Result<Bytes, DiskError>) -> Result<(), DiskError> {
        let Some(layer) = &mut self.layer else { return Ok(()) };
        let result = result.map_err(|error| {
            self.last_error = Some(error);
            IoFailed
        });
        layer.on_io(now, id, result).map_err(|IoFailed| self.error())
    }

    /// Records the failure of any operation. A write may fail before it is issued.
    pub(crate) fn note_failure(&mut self, ticket: Ticket, error: &DiskError) {
        self.bad_in_writes.remove(&ticket);
        self.last_error = Some(error.clone());
    }

    /// See [`Layer::set_has_other_copy`].
    pub(crate) fn set_has_other_copy(&mut self, has_other_copy: bool) {
        self.layer.iter_mut().for_each(|layer| layer.set_has_other_copy(has_other_copy));
    }

    /// [`Layer::take_unreadable_count`], with the last error.
    #[inline]
    pub(crate) fn take_unreadable_count(&mut self) -> Option<(u64, DiskError)> {
        Some((self.layer.as_mut()?.take_unreadable_count()?, self.error()))
    }

    pub(super) fn on_flush_failed(&mut self) {
        self.layer.iter_mut().for_each(|layer| layer.on_flush_failed());
    }

    /// Fails all requests, because the disk's operations are being abandoned.
    pub(crate) fn abort(&mut self, error: DiskError) {
        self.last_error = Some(error);
        self.layer.iter_mut().for_each(|layer| layer.abort());
    }

    #[inline]
    pub(crate) fn take_completion(&mut self) -> Option<(Ticket, Result<Outcome, DiskError>)> {
        let layer = self.layer.as_mut()?;
        let (ticket, mut result) = layer.take_completion()?;
        // Writes bypass a draining layer, so its entries mean nothing.
        match &mut result {
            _ if self.stage != Stage::Draining => {}
            Ok(Outcome::Read(_, findings)) if !findings.is_empty() && layer.has_had_unreadable_blocks() => {
                result = Err(IoFailed);
            }
            Ok(Outcome::Read(_, findings)) => findings.clear(),
            Ok(outcome @ Outcome::Entries(_)) => *outcome = Outcome::Done,
            _ => {}
        }
        Some((ticket, result.map_err(|IoFailed| self.error())))
    }

    /// See [`Layer::take_unreadable_write`].
    pub(crate) fn take_unreadable_write(&mut self, ticket: Ticket) -> bool {
        self.layer.as_mut().is_some_and(|layer| layer.take_unreadable_write(ticket))
    }

    fn error(&self) -> DiskError {
        let beyond_end = || super::timeout::abandoned("the request is beyond the end of the volume");
        self.last_error.clone().unwrap_or_else(beyond_end)
    }
}

impl Volume {
    /// The checksum layer of the volume's disk, if the disk has a table.
    #[inline]
    pub(crate) fn checksums(&self) -> Option<&Layer> {
        let checksums = &self.disk.as_ref()?.checksums;
        checksums.layer.as_deref().filter(|_| checksums.stage != Stage::Draining)
    }

    #[inline]
    pub(crate) fn take_checksum_notice(&mut self) -> Option<Notice> {
        self.disk.as_mut()?.checksums.active()?.take_notice()
    }

    #[inline]
    pub(crate) fn checksum_deadline(&self) -> Option<Instant> {
        self.checksums().filter(|_| self.has_disk())?.next_deadline()
    }

    pub(crate) fn on_checksum_timer(&mut self, now: Instant) {
        if let Some(layer) = self.usable_disk().and_then(|disk| disk.checksums.active()) {
            layer.on_timer(now);
        }
    }
}

impl LocalDisk<'_> {
    /// True if the disk has a table.
    #[inline]
    pub(crate) fn has_checksums(&self) -> bool {
        self.attached.as_ref().is_some_and(|it| it.checksums.layer.is_some() && it.checksums.stage != Stage::Draining)
    }

    /// See [`Layer::is_unreadable_since_crash`].
    pub(crate) fn is_unreadable_since_crash(&self, block: u64) -> bool {
        let layer = self.attached.as_ref().and_then(|disk| disk.checksums.layer.as_deref());
        layer.is_some_and(|layer| layer.is_unreadable_since_crash(block))
    }

    /// Submits an amendment, which completes like a write. The disk must have a table.
    pub(crate) fn amend(&mut self, out: &mut Output, pending: Pending, amendment: Amendment) {
        self.request(out, pending, Request::Amend(amendment));
    }

    /// Like [`Self::amend`], to store that a resync has sent the blocks from `first` on unverified.
    pub(crate) fn adopt(&mut self, out: &mut Output, pending: Pending, first: u64, crcs: Vec<u32>) {
        let ticket = self.ticket(out.now, pending);
        self.with_layer(out, |layer, now, volume_bytes| layer.adopt(now, volume_bytes, ticket, first, crcs));
    }

    /// Reads a range that a resync compares with its source. See [`Layer::read_to_compare`].
    pub(crate) fn read_to_compare(
        &mut self,
        out: &mut Output,
        pending: Pending,
        range: SectorRange,
        may_confirm: bool,
    ) {
        if !self.has_checksums() {
            return self.read(out, pending, range);
        }
        self.counters.sectors_read += range.sectors;
        let ticket = self.ticket(out.now, pending);
        let bytes = range.start.byte()..range.end().byte();
        self.pending[ticket].is_read = true;
        self.with_layer(out, |layer, now, volume_bytes| {
            layer.read_to_compare(now, volume_bytes, ticket, bytes, may_confirm)
        });
    }

    /// True if [`Self::read_to_compare`] has found unverified blocks in the range, which are unchanged since.
    pub(crate) fn has_unconfirmed(&mut self, range: SectorRange) -> bool {
        let layer = self.attached.as_mut().and_then(|disk| disk.checksums.active());
        layer.is_some_and(|layer| layer.has_unconfirmed(&(range.start.byte()..range.end().byte())))
    }

    /// Like [`Self::amend`], to make those blocks sure after the range was found equal.
    pub(crate) fn confirm_compared(&mut self, out: &mut Output, pending: Pending, range: SectorRange) {
        let ticket = self.ticket(out.now, pending);
        let bytes = range.start.byte()..range.end().byte();
        self.with_layer(out, |layer, now, volume_bytes| layer.confirm_compared(now, volume_bytes, ticket, &bytes));
    }

    /// Submits a request to the layer. The disk must have a table.
    pub(crate) fn request(&mut self, out: &mut Output, pending: Pending, request: Request) {
        let ticket = self.ticket(out.now, pending);
        if matches!(request, Request::Amend(Amendment::CloseAll) | Request::Holes(_)) {
            // These take any number of operations, each of which is timed.
            self.pending[ticket].since = None;
        }
        self.with_layer(out, |layer, now, volume_bytes| layer.submit(now, volume_bytes, ticket, request));
    }

    /// As [`Self::submit`] of a write of whole blocks. But the blocks in `bad`, which ascend, keep their data and durably
    /// become bad with the given checksums.
    pub(crate) fn submit_with_bad(
        &mut self,
        out: &mut Output,
        snapshots: &mut Snapshots,
        pending: Pending,
        operation: DiskOperation,
        bad: Vec<(u64, u32)>,
    ) {
        let ticket = self.ticket(out.now, pending);
        if let Some(disk) = self.attached.as_mut().filter(|_| !bad.is_empty()) {
            disk.checksums.bad_in_writes.insert(ticket, bad);
        }
        self.issue_or_hold(out, snapshots, ticket, operation);
    }

    /// Asks whether a range is a hole. The disk is asked only if the table expects no data there.
    pub(crate) fn query_hole(&mut self, out: &mut Output, pending: Pending, range: SectorRange) {
        let offset = range.start.byte();
        let bytes = range.bytes();
        if self.has_checksums() {
            self.request(out, pending, Request::Holes(std::iter::once(offset..offset + bytes).collect()));
        } else {
            self.submit_direct(out, pending, DiskOperation::Read { area: Area::Data, offset, bytes });
        }
    }

    /// Issues an operation on a disk that has a table.
    #[inline]
    pub(super) fn issue_checked(&mut self, out: &mut Output, ticket: Ticket, operation: DiskOperation) {
        use DiskOperation::{Read, Write, Zero};
        let io = match operation {
            Read { area: Area::Data, offset, bytes } if !self.reads_directly(ticket, &(offset..offset + bytes)) => {
                Io::Read { offset, bytes }
            }
            Write { area: Area::Data, offset, payload, preflush, fua } => Io::Write { offset, payload, preflush, fua },
            Zero { area: Area::Data, offset, bytes, unmap, fua } => Io::Zero { offset, bytes, unmap, fua },
            other => return self.emit(out, ticket, other),
        };
        let bad = self.attached.as_mut().and_then(|disk| disk.checksums.bad_in_writes.remove(&ticket));
        self.with_layer(out, |layer, now, volume_bytes| match bad {
            None => layer.submit(now, volume_bytes, ticket, Request::Data(io)),
            Some(bad) => layer.submit_all(now, volume_bytes, ticket, split_at_bad_blocks(&io, &bad)),
        });
    }

    /// True if a read needs no job of the layer. `Resource::on_disk_event` then checks its data.
    #[inline]
    fn reads_directly(&mut self, ticket: Ticket, bytes: &Range<u64>) -> bool {
        let layer = self.attached.as_mut().and_then(|disk| disk.checksums.active());
        matches!(self.pending[ticket].pending, Pending::LocalRead(_))
            && layer.is_some_and(|layer| layer.allows_direct_read(bytes))
    }

    #[inline]
    fn with_layer(&mut self, out: &mut Output, call: impl FnOnce(&mut Layer, Instant, u64)) {
        let layer = self.attached.as_mut().and_then(|disk| disk.checksums.layer.as_deref_mut());
        call(layer.expect("the caller has checked that the disk has a table"), out.now, self.sectors * SECTOR_BYTES);
        self.start_checksum_io(out);
    }

    /// Emits the operations that the layer has started.
    #[inline]
    pub(crate) fn start_checksum_io(&mut self, out: &mut Output) {
        while let Some(layer) = self.attached.as_mut().and_then(|disk| disk.checksums.layer.as_deref_mut()) {
            let Some((id, io)) = layer.take_io() else {
                out.needs_another_pass |= layer.has_output();
                return;
            };
            if let IoId::Table(_) = id {
                self.submit_to_table(out, ChecksumTask::Io(id), io);
            } else {
                let ticket = self.ticket(out.now, Pending::Checksums(self.volume, ChecksumTask::Io(id)));
                // The ticket of the request is timed already.
                self.pending[ticket].since = None;
                self.emit(out, ticket, disk_operation(Area::Data, io));
            }
        }
    }

    fn submit_to_table(&mut self, out: &mut Output, task: ChecksumTask, io: Io) {
        let is_on_own_disk = io.bytes().start >= shimai_checksums::OWN_DISK_OFFSET;
        let area =
            if self.settings.placement == Placement::Internal || is_on_own_disk { Area::Metadata } else { Area::Data };
        let ticket = self.ticket(out.now, Pending::Checksums(self.volume, task));
        out.actions.push(Action::Disk { volume: self.volume.0, ticket, operation: disk_operation(area, io) });
    }
}

#[inline]
fn disk_operation(area: Area, io: Io) -> DiskOperation {
    match io {
        Io::Read { offset, bytes } => DiskOperation::Read { area, offset, bytes },
        Io::Write { offset, payload, preflush, fua } => DiskOperation::Write { area, offset, payload, preflush, fua },
        Io::Zero { offset, bytes, unmap, fua } => DiskOperation::Zero { area, offset, bytes, unmap, fua },
    }
}

/// The requests that store the bad blocks of a write, and write the parts between them.
fn split_at_bad_blocks(write: &Io, bad: &[(u64, u32)]) -> Vec<Request> {
    let mut requests = Vec::new();
    let mut rest = write.bytes();
    for &(block, expected) in bad {
        requests.extend(write.part(rest.start..block * BLOCK_BYTES).map(Request::Data));
        requests.push(Request::Amend(Amendment::StoreBad { block, expected }));
        rest.start = (block + 1) * BLOCK_BYTES;
    }
    requests.extend(write.part(rest).map(Request::Data));
    requests
}

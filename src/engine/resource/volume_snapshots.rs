//! The event loop's part of `shimai snapshot`: pausing writes, copying the volume, and exporting finished snapshots.
//!
//! Snapshots exist only for resources with one volume.
//!
//! Invariant: a pause ends by itself at its deadline, on a demotion and on a stop, so a failed caller cannot block
//! clients.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use shimai_checksums::{Amendment, Request};
use shimai_control::refusal::ConfigurationRefusal;
use shimai_model::ids::{RequestId, Ticket};
use shimai_model::state::{DiskState, Role};
use shimai_model::time::{Instant, earlier};
use shimai_model::units::SECTOR_BYTES;
use shimai_nbd::session::CommandKind;
use shimai_nbd::{NbdErrno, Reply};
use shimai_replica::action::DiskOperation;
use shimai_replica::checkpoints::Changes;
use shimai_replica::refusal::Refusal;

use super::ResourceLoop;
use crate::disk::checked_disk::CheckedDisk;
use crate::disk::copy_before_write::{Image, ImageResult, hold_limit};
use crate::disk::snapshot_copy::{self, CopyTarget};
use crate::disk::snapshot_layer::{self, LayerTarget};
use crate::handle::{Control, ReplyCallback};
use crate::nbd::client::OpenExport;
use crate::nbd::snapshot_reader::{SnapshotExport, SnapshotReader};

/// The index of the volume that has snapshots.
const VOLUME: usize = 0;

/// A request about snapshots to a resource's thread.
pub enum SnapshotRequest {
    /// Holds new client writes for at most `limit`. `drained` is called once no write is in flight.
    PauseWrites { limit: Duration, drained: ReplyCallback },
    /// Ends the pause. The callback gets a refusal if the pause has already ended by itself.
    ResumeWrites(ReplyCallback),
    /// Copies the volume as it is when `begun` is called. `finished` follows if `begun` reports success.
    Copy { target: CopyTarget, begun: ReplyCallback, finished: ReplyCallback },
    /// Writes the checksum table and closes its regions, so that a snapshot of the whole disk needs no recovery.
    CloseChecksums(ReplyCallback),
    /// Ends the copy with this id, if it still runs.
    CancelCopy(u64),
    /// Replaces the exported snapshots, and closes the clients of the others. The callback gets each one's first URI.
    Export(Vec<SnapshotExport>, Box<dyn FnOnce(BTreeMap<String, String>) + Send>),
}

/// A request about snapshots that store only their changes.
pub enum LayerRequest {
    /// Like [`SnapshotRequest::Copy`]. With `compares_all`, the tracked changes are ignored.
    Copy { target: Box<LayerTarget>, compares_all: bool, begun: ReplyCallback, finished: ReplyCallback },
    /// The callback gets the bytes that may have changed since the snapshot with this id, if they are tracked.
    ChangedBytes(u64, Box<dyn FnOnce(Option<u64>) + Send>),
}

/// A request, or a result from a helper thread.
pub(crate) enum SnapshotMessage {
    Request(SnapshotRequest),
    Layer(LayerRequest),
    Copied(u64, ImageResult),
    Replied(RequestId, Reply),
}

#[derive(Default)]
pub(super) struct VolumeSnapshots {
    pause: Option<WritePause>,
    copy: Option<RunningCopy>,
    /// Whether a copy has ever run here. The peer's copy of the same snapshot may take longer.
    has_copied: bool,
    pub(super) exports: Vec<SnapshotExport>,
    readers: BTreeMap<u64, SnapshotReader>,
}

struct WritePause {
    until: Instant,
    tenure: Option<u64>,
    drained: Option<ReplyCallback>,
}

struct RunningCopy {
    id: u64,
    image: Image,
    hold_limit: Duration,
    finished: ReplyCallback,
}

impl VolumeSnapshots {
    pub(super) fn deadline(&self) -> Option<Instant> {
        let copy = self.copy.as_ref().and_then(|copy| copy.image.deadline(copy.hold_limit));
        earlier(self.pause.as_ref().map(|pause| pause.until), copy)
    }

    /// The operations that the copy holds. For a checkpoint they count as in flight.
    pub(super) fn held_tickets(&self) -> impl Iterator<Item = Ticket> {
        self.copy.iter().flat_map(|copy| copy.image.held_tickets())
    }

    pub(super) fn on_completed(&mut self, ticket: Ticket) {
        if let Some(copy) = &mut self.copy {
            copy.image.on_completed(ticket);
        }
    }
}

fn refusal(message: impl Into<String>) -> Refusal {
    Refusal::configuration(ConfigurationRefusal::InvalidRequest, message)
}

/// Why a client's read of a snapshot cannot start.
#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error("the snapshot was deleted")]
    Deleted,
    #[error("cannot start a helper thread: {error}")]
    Thread {
        #[source]
        error: std::io::Error,
    },
}

impl ResourceLoop {
    pub(super) fn on_snapshot_message(&mut self, message: SnapshotMessage) {
        match message {
            SnapshotMessage::Request(request) => self.on_snapshot_request(request),
            SnapshotMessage::Layer(request) => self.on_layer_request(request),
            SnapshotMessage::Copied(id, result) => self.on_copy_result(id, result),
            SnapshotMessage::Replied(id, reply) => self.nbd.send_reply(id, reply),
        }
    }

    fn on_snapshot_request(&mut self, request: SnapshotRequest) {
        self.handle_events();
        match request {
            SnapshotRequest::PauseWrites { limit, drained } => self.pause_writes(limit, drained),
            SnapshotRequest::ResumeWrites(callback) => {
                let was_intact = self.volume_snapshots.pause.is_some() && self.pause_obstacle().is_none();
                self.resume_writes("the pause was cancelled");
                callback(if was_intact { Ok(()) } else { Err(refusal("the pause of writes ended too early")) });
            }
            SnapshotRequest::Copy { target, begun, finished } => {
                let id = target.id;
                // Reflinks need no layers.
                let tracked = Some(target.bytes).filter(|_| !target.may_clone);
                let begin = |disk, in_flight, report| snapshot_copy::begin(disk, target, in_flight, report);
                let result = self.begin_copy(id, begin, finished);
                tracked
                    .into_iter()
                    .filter(|_| result.is_ok())
                    .for_each(|bytes| self.disks.changes.begin(id, bytes, None));
                begun(result);
            }
            SnapshotRequest::CloseChecksums(callback) => self.query_table(
                VOLUME,
                Request::Amend(Amendment::CloseAll),
                Box::new(|_, result| callback(result.map(drop).map_err(|error| refusal(error.to_string())))),
            ),
            SnapshotRequest::CancelCopy(id) => {
                if self.volume_snapshots.copy.as_ref().is_some_and(|copy| copy.id == id) {
                    self.fail_snapshot_copy("the copy was cancelled");
                }
            }
            SnapshotRequest::Export(exports, callback) => callback(self.export_snapshots(exports)),
        }
    }

    fn on_layer_request(&mut self, request: LayerRequest) {
        self.handle_events();
        match request {
            LayerRequest::Copy { target, compares_all, begun, finished } => {
                let header = *target.builder.header();
                let tracked = self.disks.changes.since(header.parent).filter(|_| !compares_all);
                let needed = tracked.cloned().unwrap_or_else(|| Changes::new(0));
                let begin = |disk, in_flight, report| snapshot_layer::begin(disk, *target, needed, in_flight, report);
                let result = self.begin_copy(header.id, begin, finished);
                begun(result.map(|()| self.disks.changes.begin(header.id, header.bytes, Some(header.parent))));
            }
            LayerRequest::ChangedBytes(id, callback) => {
                let all = 0..self.resource.device_sectors(VOLUME) * SECTOR_BYTES;
                callback(
                    self.disks.changes.since(id).map(|changes| changes.within(all).map(|it| it.end - it.start).sum()),
                );
            }
        }
    }

    /// Passes an operation to the disk, unless a snapshot's copy must first save the data that it replaces.
    pub(super) fn submit_to_disk(&mut self, volume: usize, ticket: Ticket, operation: DiskOperation) {
        let admitted = match &mut self.volume_snapshots.copy {
            Some(copy) if volume == VOLUME => copy.image.admit(self.now, ticket, operation),
            _ => Some(operation),
        };
        if let Some(operation) = admitted {
            self.disks.submit(volume, ticket, operation);
        }
    }

    /// Advances the pause, the copy and the exports. Runs once per pass, after all events.
    pub(super) fn service_volume_snapshots(&mut self) {
        if let Some(reason) = self.pause_obstacle() {
            self.resume_writes(reason);
        }
        if let Some(pause) = &mut self.volume_snapshots.pause
            && let Some(drained) = pause.drained.take_if(|_| !self.nbd.has_writes_in_flight())
        {
            drained(Ok(()));
        }
        if self.volume_snapshots.has_copied {
            self.disks.changes.limit(self.resource.device_sectors(VOLUME) * SECTOR_BYTES);
        }
        if let Some(RunningCopy { image, hold_limit, .. }) = &self.volume_snapshots.copy {
            if self.disks.data(VOLUME).is_none() || self.resource.device_sectors(VOLUME) * SECTOR_BYTES < image.bytes {
                self.fail_snapshot_copy("the disk was detached or shrunk");
            } else if image.deadline(*hold_limit).is_some_and(|deadline| deadline <= self.now) {
                self.fail_snapshot_copy("a write waited too long for its block to be copied");
            }
        }
        for (snapshot, id, command) in std::mem::take(&mut self.nbd.snapshot_commands) {
            if let Err(reason) = self.read_snapshot(snapshot, id, command) {
                self.nbd.send_reply(id, Reply::Error(NbdErrno::EIO, reason.to_string()));
            }
        }
        let has_checkpoints = !self.spec.settings.volumes.is_empty() && !self.resource.checkpoints(VOLUME).is_empty();
        self.nbd.zeroing.is_limited = has_checkpoints || self.volume_snapshots.has_copied || self.disks.reads_to_zero();
    }

    /// Ends the threads of snapshots whose last client has gone.
    pub(super) fn close_unused_snapshots(&mut self) {
        self.volume_snapshots.readers.retain(|id, _| self.nbd.is_open(OpenExport::Snapshot(*id)));
    }

    fn pause_writes(&mut self, limit: Duration, drained: ReplyCallback) {
        if self.volume_snapshots.pause.is_some() {
            return drained(Err(refusal("writes are already paused for another snapshot")));
        }
        self.nbd.set_writes_paused(VOLUME, true, &mut self.events);
        self.volume_snapshots.pause =
            Some(WritePause { until: self.now + limit, tenure: self.resource.tenure(), drained: Some(drained) });
    }

    /// Why the pause must end, if there is one.
    fn pause_obstacle(&self) -> Option<&'static str> {
        let pause = self.volume_snapshots.pause.as_ref()?;
        if self.resource.role() != Role::Primary || self.resource.tenure() != pause.tenure {
            Some("the resource is no longer Primary here")
        } else if !self.shutdown.is_running() {
            Some("the resource is going down")
        } else {
            (pause.until <= self.now).then_some("the writes in flight did not complete in time")
        }
    }

    fn resume_writes(&mut self, reason: &str) {
        let Some(pause) = self.volume_snapshots.pause.take() else { return };
        if self.resource.role() != Role::Primary || self.resource.tenure() != pause.tenure {
            // The held writes belong to a tenure that has ended.
            self.nbd.close_volume_clients("the resource is no longer Primary here");
        }
        self.nbd.set_writes_paused(VOLUME, false, &mut self.events);
        if let Some(drained) = pause.drained {
            drained(Err(refusal(reason)));
        }
    }

    fn begin_copy(
        &mut self,
        id: u64,
        begin: impl FnOnce(CheckedDisk, BTreeSet<Ticket>, Box<dyn Fn(ImageResult) + Send>) -> io::Result<Image>,
        finished: ReplyCallback,
    ) -> Result<(), Refusal> {
        if self.volume_snapshots.copy.is_some() {
            return Err(refusal("another snapshot is still being copied"));
        }
        let disk = self.checked_disk(VOLUME).filter(|_| self.resource.volume_facts(VOLUME).disk == DiskState::UpToDate);
        let disk = disk.ok_or_else(|| refusal("the disk is not UpToDate"))?;
        let mailbox = self.mailbox.clone();
        let report = move |result| mailbox.send_blocking(Control::Snapshot(SnapshotMessage::Copied(id, result)));
        let image = begin(disk, self.disks.tickets_in_flight(VOLUME), Box::new(report))
            .map_err(|error| refusal(format!("cannot start a thread for an image: {error}")))?;
        let hold_limit = hold_limit(&self.spec.settings);
        self.volume_snapshots.copy = Some(RunningCopy { id, image, hold_limit, finished });
        self.volume_snapshots.has_copied = true;
        Ok(())
    }

    fn on_copy_result(&mut self, id: u64, result: ImageResult) {
        let Some(copy) = self.volume_snapshots.copy.as_mut().filter(|copy| copy.id == id) else { return };
        match result {
            ImageResult::Saved(length) => {
                let (ticket, operation) = copy.image.on_saved(length);
                self.disks.submit(VOLUME, ticket, operation);
            }
            ImageResult::Complete => self.end_copy(Ok(())),
            ImageResult::Failed(error) => self.fail_snapshot_copy(&error.to_string()),
            ImageResult::Replied(..) => unreachable!("a copy gets no commands"),
        }
    }

    /// Ends the copy and the tracking of changes, because the disk has failed or is detached.
    pub(super) fn on_disk_lost_for_snapshots(&mut self, reason: &str) {
        self.disks.changes.lose();
        self.fail_snapshot_copy(reason);
    }

    /// Ends the copy, if one runs. Held writes proceed.
    fn fail_snapshot_copy(&mut self, reason: &str) {
        self.end_copy(Err(refusal(reason)));
    }

    fn end_copy(&mut self, result: Result<(), Refusal>) {
        let Some(mut copy) = self.volume_snapshots.copy.take() else { return };
        for (ticket, operation) in copy.image.take_held() {
            self.disks.submit(VOLUME, ticket, operation);
        }
        (copy.finished)(result);
    }

    fn export_snapshots(&mut self, exports: Vec<SnapshotExport>) -> BTreeMap<String, String> {
        for old in self.volume_snapshots.exports.iter().filter(|old| !exports.contains(old)) {
            self.nbd.close_export(OpenExport::Snapshot(old.id), "the snapshot was deleted");
            self.volume_snapshots.readers.remove(&old.id);
        }
        self.volume_snapshots.exports = exports;
        let own = self.spec.peers.first().map(|peer| peer.mine.ip());
        let uri = |export: &SnapshotExport| {
            let name = format!("{}@{}", self.spec.settings.name, export.name);
            // The path of a URI may contain `@`, and the operator should recognize the name.
            let uri = self.nbd.uris(&name, own).next()?.replacen("%40", "@", 1);
            Some((export.name.clone(), uri))
        };
        self.volume_snapshots.exports.iter().filter_map(uri).collect()
    }

    fn read_snapshot(&mut self, snapshot: u64, id: RequestId, command: CommandKind) -> Result<(), ReadError> {
        let VolumeSnapshots { exports, readers, .. } = &mut self.volume_snapshots;
        let export = exports.iter().find(|export| export.id == snapshot).ok_or(ReadError::Deleted)?;
        let reader = match readers.entry(snapshot) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let mailbox = self.mailbox.clone();
                let reply =
                    move |id, reply| mailbox.send_blocking(Control::Snapshot(SnapshotMessage::Replied(id, reply)));
                let started = SnapshotReader::start(export.clone(), reply);
                entry.insert(started.map_err(|error| ReadError::Thread { error })?)
            }
        };
        reader.submit(id, command);
        Ok(())
    }
}

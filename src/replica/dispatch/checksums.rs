//! Delivers the completions of a volume's checksum layer, and gives the engine access to its table.

use bytes::Bytes;
use shimai_checksums::{ChecksumOptions, IoId, Outcome, Request};
use shimai_model::ids::Ticket;
use shimai_model::time::Instant;
use shimai_model::units::{BLOCK_SECTORS, SECTOR_BYTES, SectorRange};

use super::healing::with_healing;
use crate::Resource;
use crate::action::{Action, Area, DiskOperation, LogLevel};
use crate::disk::checksums::{ChecksumTask, DiskChecksums};
use crate::disk::error::{Attempt, UNREADABLE_BLOCKS_MAX};
use crate::disk::io::Pending;
use crate::disk::state::Backing;
use crate::disk::timeout;
use crate::event::DiskError;
use crate::index::VolumeIndex;
use crate::rules::has_other_good_copy;

/// The result of a hole query for a range that must be read.
const ALLOCATED: &[u8] = &[1];

impl Resource {
    /// Sets a volume's checksum options. Call it before the attach, which drops the table of a volume without checksums.
    /// Later calls turn the table of the attached disk on or off.
    pub fn set_checksum_options(
        &mut self,
        now: Instant,
        volume: usize,
        options: ChecksumOptions,
        actions: &mut Vec<Action>,
    ) {
        ChecksumDriver::new(self, volume).enter(now, actions, |resource, volume| {
            resource.with_backing(volume, |backing, cx| backing.set_checksum_options(cx, options));
        });
    }

    /// Handles a completion from the disk. An application's read that arrives here has bypassed the checksum layer.
    #[inline]
    pub(crate) fn on_disk_event(&mut self, ticket: Ticket, result: Result<Bytes, DiskError>) {
        match self.pending[ticket].pending {
            Pending::LocalRead(key) => {
                let volume = self.requests.read_volume(key);
                let range = self.requests.piece_range(key);
                ChecksumDriver::new(self, volume.0).check_direct_read(ticket, range, result);
            }
            _ => self.on_disk(ticket, result, Vec::new()),
        }
    }
}

/// Connects the checksum layer of one volume with the rest of the resource.
pub struct ChecksumDriver<'a> {
    resource: &'a mut Resource,
    volume: VolumeIndex,
}

/// For the engine.
impl<'a> ChecksumDriver<'a> {
    #[inline]
    pub fn new(resource: &'a mut Resource, volume: usize) -> Self {
        Self { resource, volume: VolumeIndex(volume) }
    }

    /// The size of the table's cache. `None` without a table.
    pub fn cached_bytes(&self) -> Option<u64> {
        self.resource.volumes[self.volume].checksums().map(|layer| layer.cached_bytes())
    }

    /// True if the operation heals damaged blocks. An image must not hold it back, because its thread may wait for that.
    pub fn is_healing(&self, ticket: Ticket) -> bool {
        let pending = self.resource.pending.get(ticket).map(|it| &it.pending);
        matches!(pending, Some(Pending::Checksums(_, ChecksumTask::Io(IoId::Healing(_)))))
    }

    /// Starts a request that changes no data. Without a table, its reply is [`Outcome::Done`].
    pub fn query(&mut self, now: Instant, id: u64, request: Request, actions: &mut Vec<Action>) {
        self.enter(now, actions, |resource, volume| {
            let has_disk = resource.volumes[volume].has_disk();
            resource.with_backing(volume, |backing, cx| {
                backing.checksums.queries.begin(cx.out, has_disk.then_some(&mut cx.disk), id, request);
            });
        });
    }

    pub fn take_reply(&mut self) -> Option<(u64, Result<Outcome, DiskError>)> {
        let local = &mut self.resource.volumes[self.volume];
        local
            .backing
            .checksums
            .queries
            .take_reply()
            .or_else(|| Some((local.healing.take_resolved()?, Ok(Outcome::Done))))
    }

    /// True if another copy is connected, and blocks without a checksum do not merely await the first scrub.
    pub fn can_confirm(&mut self) -> bool {
        with_healing(self.resource, self.volume, |healing, cx| healing.can_confirm(cx))
    }

    /// Tries to heal a range of the local disk. The reply is [`Outcome::Done`], whatever the result.
    pub fn heal(&mut self, now: Instant, id: u64, range: SectorRange, actions: &mut Vec<Action>) {
        self.enter(now, actions, |resource, volume| {
            with_healing(resource, volume, |healing, cx| healing.resolve_for_engine(cx, id, range));
        });
    }

    /// Runs `call` as [`Resource::handle`] runs an event.
    fn enter(&mut self, now: Instant, actions: &mut Vec<Action>, call: impl FnOnce(&mut Resource, VolumeIndex)) {
        self.resource.out.now = now;
        std::mem::swap(&mut self.resource.out.actions, actions);
        call(self.resource, self.volume);
        self.resource.settle();
        std::mem::swap(&mut self.resource.out.actions, actions);
    }
}

/// For the resource.
impl ChecksumDriver<'_> {
    #[inline]
    fn state(&mut self) -> Option<&mut DiskChecksums> {
        self.resource.volumes[self.volume].disk.as_mut().map(|disk| &mut disk.checksums)
    }

    /// Called at the end of each event.
    #[inline]
    pub(crate) fn settle(&mut self) {
        if self.resource.volumes[self.volume].checksums().is_some_and(|layer| layer.has_had_unreadable_blocks()) {
            self.report_other_copy();
        }
        let Some(state) = self.state().filter(|state| state.has_work()) else { return };
        state.settle();
        if state.is_changing() {
            self.resource.run_backing(self.volume, Backing::advance_table);
        }
        self.resource.out.needs_another_pass |= self.deliver();
    }

    #[cold]
    fn report_other_copy(&mut self) {
        let has_other_copy = has_other_good_copy(self.resource, self.volume);
        self.state().into_iter().for_each(|state| state.set_has_other_copy(has_other_copy));
    }

    /// Fails every request that the layer holds. Its operations on the disk stay in flight.
    pub(crate) fn abort(&mut self, reason: &str) {
        if let Some(state) = self.state() {
            state.abort(timeout::abandoned(reason));
        }
        self.deliver();
    }

    #[inline]
    pub(crate) fn on_completed(&mut self, task: ChecksumTask, result: Result<Bytes, DiskError>) {
        let now = self.resource.out.now;
        let volume = self.volume;
        match task {
            ChecksumTask::Io(id) => {
                if result.is_err() {
                    self.report_other_copy();
                }
                if let Some(Err(error)) = self.state().map(|state| state.on_io(now, id, result)) {
                    self.resource.on_metadata_error(volume, &error);
                }
                self.deliver();
                if let Some((count, error)) = self.state().and_then(DiskChecksums::take_unreadable_count) {
                    self.on_unreadable_blocks(count, &error);
                }
            }
            ChecksumTask::ReadMap => {
                self.resource.run_backing(volume, |backing, cx| backing.on_map_read(cx, &result.unwrap_or_default()));
            }
            ChecksumTask::Close => match result {
                Ok(_) => self.state().into_iter().for_each(DiskChecksums::on_closed),
                Err(error) => self.resource.on_metadata_error(volume, &error),
            },
            // `complete` has queued the reply.
            ChecksumTask::Query(_) => {}
        }
    }

    /// Completes a read that matches its checksums, or whose disk has no table. The layer continues any other.
    fn check_direct_read(&mut self, ticket: Ticket, range: SectorRange, result: Result<Bytes, DiskError>) {
        let bytes = range.start.byte()..range.end().byte();
        let volume_bytes = self.resource.volumes[self.volume].device_sectors * SECTOR_BYTES;
        // A read of partial blocks is direct only if it has started before the table.
        if (range.start.0 | range.sectors).is_multiple_of(BLOCK_SECTORS)
            && let Some(layer) = self.state().and_then(DiskChecksums::active)
            && !result.as_ref().is_ok_and(|data| layer.is_sure(&bytes, data))
        {
            match layer.adopt_read(volume_bytes, ticket, bytes) {
                Some(id) => self.on_completed(ChecksumTask::Io(id), result),
                None => _ = self.deliver(),
            }
        } else {
            self.resource.on_disk(ticket, result, Vec::new());
        }
    }

    /// Reports new unreadable blocks, which healing rewrites. `on-io-error` applies only when they are many.
    #[cold]
    fn on_unreadable_blocks(&mut self, count: u64, error: &DiskError) {
        let number = self.resource.volumes[self.volume].settings.number;
        let message = format!("volume {number}: unreadable blocks within an hour: {count}; the last error: {error}");
        self.resource.out.log(LogLevel::Warn, message);
        if count > UNREADABLE_BLOCKS_MAX {
            self.resource.on_data_error(self.volume, error, Attempt::Read);
        }
    }

    /// Starts the layer's operations, and completes its finished requests. Returns true if there were any of the latter.
    #[inline]
    fn deliver(&mut self) -> bool {
        let Resource { volumes, pending, ready, out, .. } = &mut *self.resource;
        let needed_another_pass = out.needs_another_pass;
        volumes[self.volume].parts(self.volume, pending, ready).disk.start_checksum_io(out);
        out.needs_another_pass = needed_another_pass;
        let mut has_delivered = false;
        while let Some((ticket, result)) = self.state().and_then(DiskChecksums::take_completion) {
            self.complete(ticket, result);
            has_delivered = true;
        }
        has_delivered
    }

    #[inline]
    fn complete(&mut self, ticket: Ticket, result: Result<Outcome, DiskError>) {
        if result.is_err()
            && self.state().is_some_and(|state| state.take_unreadable_write(ticket))
            && let Pending::LocalWrite(write) = self.resource.pending[ticket].pending
        {
            self.resource.requests.writes[write].has_unreadable_block = true;
        }
        let resource = &mut *self.resource;
        let volume = self.volume;
        let (result, findings) = match (&resource.pending[ticket].pending, result) {
            (Pending::Checksums(_, ChecksumTask::Query(id)), result) => {
                resource.volumes[volume].backing.checksums.queries.reply(*id, result);
                (Ok(Bytes::new()), Vec::new())
            }
            (Pending::SourceRead(key), Ok(Outcome::Holes(holes))) => {
                let range = resource.resync.source_read_range(*key);
                if holes.first() == Some(&(range.start.byte()..range.end().byte())) {
                    let operation =
                        DiskOperation::Read { area: Area::Data, offset: range.start.byte(), bytes: range.bytes() };
                    resource.pending[ticket].since = Some(resource.out.now);
                    return resource.out.actions.push(Action::Disk { volume: volume.0, ticket, operation });
                }
                (Ok(Bytes::from_static(ALLOCATED)), Vec::new())
            }
            (_, Ok(Outcome::Read(data, findings))) => (Ok(data), findings),
            (_, result) => (result.map(|_| Bytes::new()), Vec::new()),
        };
        resource.on_disk(ticket, result, findings);
    }
}

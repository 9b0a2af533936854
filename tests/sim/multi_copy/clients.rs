//! The applications: bursts of writes, zeroes, flushes and reads on every node that claims to be Primary.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use shimai_model::ids::RequestId;
use shimai_model::state::Role;
use shimai_model::units::{Sector, SectorRange};
use shimai_replica::action::RequestError;
use shimai_replica::event::{Event, Request, RequestKind};

use super::ledger::{CELL_SECTORS, Stamp, stamp_in, stamped};
use super::simulation::{HostId, NAMES, Scheduled, Simulation};
use crate::client::{COMMIT_SHARE, is_committing};
use crate::contents::SECTOR;
use crate::profile::{MICROSECOND, MILLISECOND};

const EXTRA_BURSTS_MAX: u32 = 16;
/// A number below this one selects the kind of a request. The highest numbers are plain writes.
const CHOICES: u64 = 100;
const FLUSH: u64 = 0;
const READS: Range<u64> = 12..28;

#[derive(Debug)]
enum Operation {
    Write {
        stamp: Stamp,
        fua: bool,
    },
    /// A FUA write on a node that is promoted outside the cluster.
    WriteAlone(Stamp),
    /// A flush, with each cell's last acknowledged write when it was submitted.
    Flush(Vec<Stamp>),
    /// A read, with the same for its own cells.
    Read(Vec<Stamp>),
}

/// A request for a given cell of the first volume, instead of a random one.
#[derive(Clone, Copy, Debug)]
pub(super) enum Chosen {
    Read(usize),
    Write(usize),
    /// A write of the whole block that begins with this cell.
    Block {
        cell: usize,
        fua: bool,
    },
    Flush,
}

#[derive(Debug)]
struct Pending {
    host: HostId,
    volume: usize,
    cells: Range<usize>,
    operation: Operation,
    since: u64,
    tenure: Option<u64>,
}

#[derive(Default)]
pub(super) struct Clients {
    pending: BTreeMap<u64, Pending>,
    next_request: u64,
    /// The requests of the current burst, if they reach the replica together.
    batch: Option<Vec<Request>>,
    extra_bursts: u32,
    /// The cell at which the next request to a large volume continues.
    cursor: usize,
    /// When the last request that succeeded was submitted.
    pub(super) last_success: Option<u64>,
    /// The same for writes.
    pub(super) last_write: u64,
    pub(super) are_stopped: bool,
}

impl Clients {
    /// Forgets the requests of a replica that has ended.
    pub(super) fn forget(&mut self, host: HostId) {
        self.pending.retain(|_, pending| pending.host != host);
    }

    pub(super) fn waiting(&self) -> usize {
        self.pending.len()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }
}

impl Simulation {
    pub(super) fn on_burst(&mut self) {
        if !self.clients.are_stopped {
            let gap = self.rng.within(self.profile.gap / 50, self.profile.gap);
            self.after(gap, Scheduled::Burst);
            let count = if self.faults.is_active { self.rng.within(1, self.profile.burst_max) } else { 1 };
            self.send_requests(count);
        }
    }

    /// Sometimes schedules a burst for the next moments. Sessions change their stage too fast for the regular bursts.
    pub(super) fn maybe_send_burst(&mut self) {
        if self.faults.injected > 0 && self.clients.extra_bursts < EXTRA_BURSTS_MAX && self.rng.chance(300) {
            self.clients.extra_bursts += 1;
            let delay = self.rng.spread(20 * MICROSECOND, 20 * MILLISECOND);
            self.after(delay, Scheduled::ExtraBurst);
        }
    }

    pub(super) fn on_extra_burst(&mut self) {
        if !self.clients.are_stopped {
            let count = self.rng.within(1, 3);
            self.send_requests(count);
        }
    }

    /// Sends `count` requests to each Primary that does not have too many already.
    pub(super) fn send_requests(&mut self, count: u64) {
        for host in 0..self.hosts.len() {
            let waiting = self.clients.pending.values().filter(|pending| pending.host == host).count() as u64;
            self.clients.batch = (self.profile.seed % 5 == 4).then(Vec::new);
            for _ in 0..count.min((2 * self.profile.burst_max).saturating_sub(waiting)) {
                self.send_request(host, None);
            }
            if let Some(batch) = self.clients.batch.take().filter(|batch| !batch.is_empty()) {
                self.call(host, |resource, now, actions| resource.handle_requests(now, batch, actions));
            }
        }
    }

    /// Writes to more extents than the activity log holds, so that the writes after it cause evictions.
    pub(super) fn fill_activity_log(&mut self) {
        if let Some(holder) = self.log.holder() {
            for index in 0..self.profile.blocks.len() {
                self.send_request(holder, Some(Chosen::Write(2 * index)));
            }
        }
    }

    /// Sends one request to a host, if it is Primary.
    pub(super) fn send_request(&mut self, host: HostId, chosen: Option<Chosen>) {
        if self.runs_deleted_volume(host) {
            return;
        }
        let volume = if chosen.is_some() { 0 } else { self.any_volume() };
        let Some(replica) = self.running(host).filter(|it| it.resource.role() == Role::Primary) else { return };
        let tenure = replica.resource.tenure();
        let sectors = replica.resource.device_sectors(volume);
        let is_alone = replica.is_alone;
        let (cells, choice) = match chosen {
            Some(Chosen::Read(cell)) => (Some(cell..cell + 1), READS.start),
            Some(Chosen::Write(cell)) => (Some(cell..cell + 1), CHOICES - 1),
            Some(Chosen::Block { cell, .. }) => (Some(cell..cell + 2), CHOICES - 1),
            Some(Chosen::Flush) => (Some(0..1), FLUSH),
            None if is_committing(self.profile.seed) && self.rng.chance(COMMIT_SHARE) => (
                self.pick_cells(sectors),
                if self.clients.next_request.is_multiple_of(2) { FLUSH } else { CHOICES - 1 },
            ),
            None => (self.pick_cells(sectors), self.rng.below(CHOICES)),
        };
        let Some(cells) = cells.filter(|cells| self.profile.sector_of(cells.start) < sectors) else { return };
        let start = Sector(self.profile.sector_of(cells.start));
        let range = SectorRange { start, sectors: cells.len() as u64 * CELL_SECTORS };
        let ledger = &mut self.ledger.cells[volume];
        let answered = |cells: Range<usize>| ledger[cells].iter().map(|cell| cell.answered).collect();
        let (kind, operation) = match choice {
            _ if is_alone => {
                self.ledger.last_stamp += 1;
                let stamp = self.ledger.last_stamp;
                ledger[cells.clone()].iter_mut().for_each(|cell| cell.submitted = stamp);
                self.hosts[host].excuses.swapped_after = Some(self.hosts[host].starts);
                (
                    RequestKind::Write { start, payload: stamped(stamp, cells.len()), fua: true },
                    Operation::WriteAlone(stamp),
                )
            }
            _ if READS.contains(&choice) => (RequestKind::Read(range), Operation::Read(answered(cells.clone()))),
            // Frequent flushes would keep a large burst from filling the activity log with pending writes.
            0..12 if choice == FLUSH || self.profile.burst_max < 10 => {
                (RequestKind::Flush, Operation::Flush(answered(0..ledger.len())))
            }
            _ => {
                self.ledger.last_stamp += 1;
                let stamp = self.ledger.last_stamp;
                let fua = if let Some(Chosen::Block { fua, .. }) = chosen { fua } else { self.rng.chance(150) };
                let kind = match choice {
                    28 | 29 => RequestKind::Trim { range, fua },
                    30 | 31 => RequestKind::WriteZeroes { range, may_unmap: self.rng.coin(), fua },
                    _ => RequestKind::Write { start, payload: stamped(stamp, cells.len()), fua },
                };
                for cell in &mut ledger[cells.clone()] {
                    cell.submitted = stamp;
                    cell.zeroed = if matches!(kind, RequestKind::Write { .. }) { cell.zeroed } else { stamp };
                }
                (kind, Operation::Write { stamp, fua })
            }
        };
        self.clients.next_request += 1;
        let id = self.clients.next_request;
        self.note(|| {
            format!("{}: request {id} on {volume} at {} +{}: {operation:?}", NAMES[host], start.0, range.sectors)
        });
        self.clients.pending.insert(id, Pending { host, volume, cells, operation, since: self.now, tenure });
        let request = Request { id: RequestId(id), volume, kind };
        match &mut self.clients.batch {
            Some(batch) => batch.push(request),
            None => self.handle(host, Event::Request(request)),
        }
    }

    /// Picks up to four adjacent cells inside a device of `sectors` sectors. On a large volume, most requests visit
    /// the blocks in turn, so that each needs the extent that the activity log has evicted.
    fn pick_cells(&mut self, sectors: u64) -> Option<Range<usize>> {
        let count = self.profile.cells_in((0, sectors)).end;
        let first = if self.profile.is_large() && self.rng.chance(900) {
            self.clients.cursor += 2;
            self.clients.cursor.checked_rem(count)?
        } else {
            self.rng.below(count as u64) as usize
        };
        let start = self.profile.sector_of(first);
        let is_adjacent = |cell: &usize| self.profile.sector_of(*cell) == start + (cell - first) as u64 * CELL_SECTORS;
        let length = (first..count).take(*self.rng.pick(&[1, 1, 2, 2, 4])).take_while(is_adjacent).count();
        (length > 0).then_some(first..first + length)
    }

    pub(super) fn on_reply(&mut self, host: HostId, id: RequestId, result: Result<Vec<Bytes>, RequestError>) {
        self.note(|| format!("{}: reply to request {}: {:?}", NAMES[host], id.0, result.as_ref().map(|_| ())));
        let Some(pending) = self.clients.pending.remove(&id.0) else {
            return self.fail("requests", format_args!("{} replies twice to request {}", NAMES[host], id.0));
        };
        let parts = match result {
            _ if self.runs_deleted_volume(host) => return,
            Ok(parts) => parts,
            Err(error) if self.profile.latency_limit.is_some() => {
                return self
                    .fail("A1", format_args!("a request fails although only the remote site is cut off: {error}"));
            }
            Err(RequestError::Disk | RequestError::NoData) if self.has_only_one_bad_sector() => {
                return self.fail("D9", format_args!("request {} fails although another copy has the block", id.0));
            }
            Err(_) => return,
        };
        if let Operation::WriteAlone(stamp) = pending.operation {
            return self.hosts[host].alone.writes.extend(pending.cells.map(|cell| (pending.volume, cell, stamp)));
        }
        self.count("requests answered");
        self.check_lease(host, pending.tenure);
        self.on_device_reply(host, matches!(pending.operation, Operation::Write { .. }));
        let limit = self.profile.latency_limit.filter(|_| self.clients.last_success.is_some() && self.faults.is_active);
        if limit.is_some_and(|limit| self.now - pending.since > limit) {
            self.fail("A1", format_args!("request {} has waited for the remote site", id.0));
        }
        self.clients.last_success = self.clients.last_success.max(Some(pending.since));
        let Pending { volume, cells, operation, since, .. } = pending;
        let ledger = &mut self.ledger.cells[volume];
        match operation {
            Operation::Write { stamp, fua } => {
                self.clients.last_write = self.clients.last_write.max(since);
                for cell in &mut ledger[cells.clone()] {
                    cell.answered = cell.answered.max(stamp);
                    cell.flushed = if fua { cell.flushed.max(stamp) } else { cell.flushed };
                }
                self.check_cells(volume, cells, fua);
            }
            Operation::Flush(answered) => {
                for (cell, answered) in answered.into_iter().enumerate() {
                    let known = &mut self.ledger.cells[volume][cell];
                    if known.flushed < answered.min(known.answered) {
                        known.flushed = answered.min(known.answered);
                        self.check_cells(volume, cell..cell + 1, true);
                    }
                }
            }
            Operation::WriteAlone(_) => unreachable!("the cluster has not acknowledged it"),
            Operation::Read(answered) => self.on_read(volume, cells, &answered, &parts.concat()),
        }
    }

    /// R1: a read returns no older data than was acknowledged before it, and what it returns is not lost afterwards.
    fn on_read(&mut self, volume: usize, cells: Range<usize>, answered: &[Stamp], data: &[u8]) {
        assert_eq!(data.len() as u64, cells.len() as u64 * CELL_SECTORS * SECTOR, "a read returns its whole range");
        for ((cell, answered), bytes) in cells.clone().zip(answered).zip(data.chunks((CELL_SECTORS * SECTOR) as usize))
        {
            let found = stamp_in(Some(bytes));
            let known = &mut self.ledger.cells[volume][cell];
            if known.latest_for(found) < known.answered.min(*answered) || found > known.submitted {
                let sector = self.profile.sector_of(cell);
                return self
                    .fail("R1", format_args!("a read of sector {sector} returns {found} instead of {answered}"));
            }
            known.answered = known.answered.max(found);
        }
        self.check_cells(volume, cells, false);
    }

    /// C1: a successful reply needs a valid lease for the latest grant. C10: it belongs to the request's tenure.
    fn check_lease(&mut self, host: HostId, tenure: Option<u64>) {
        let permit = self.hosts[host].replica.as_ref().and_then(|replica| replica.permit.as_ref());
        let Some(permit) = permit.filter(|it| self.clock(host) < it.ends) else {
            return self.fail("C1", format_args!("{} replies without a lease", NAMES[host]));
        };
        if permit.epoch < self.log.record().epoch && self.log.holder() != Some(host) {
            self.fail("C1", format_args!("{} replies under a superseded grant", NAMES[host]));
        } else if tenure.is_some_and(|tenure| tenure != permit.tenure) {
            self.fail("C10", format_args!("{} replies to a request of an earlier tenure", NAMES[host]));
        }
    }
}

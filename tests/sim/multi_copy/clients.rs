//! The applications: bursts of writes, zeroes, flushes and reads on every node that claims to be Primary.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use shimai::model::ids::RequestId;
use shimai::model::state::Role;
use shimai::model::units::{Sector, SectorRange};
use shimai::replica::action::RequestError;
use shimai::replica::event::{Event, Request, RequestKind};

use super::ledger::{CELL_SECTORS, Stamp, stamp_in, stamped};
use super::simulation::{HostId, NAMES, Scheduled, Simulation};
use crate::contents::SECTOR;
use crate::profile::{MICROSECOND, MILLISECOND};

const EXTRA_BURSTS_MAX: u32 = 16;

#[derive(Debug)]
enum Operation {
    Write {
        stamp: Stamp,
        fua: bool,
    },
    /// A flush, with each cell's last acknowledged write when it was submitted.
    Flush(Vec<Stamp>),
    /// A read, with the same for its own cells.
    Read(Vec<Stamp>),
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
    extra_bursts: u32,
    /// The cell at which a large burst continues.
    cursor: usize,
    /// When the last request that succeeded was submitted.
    pub(super) last_success: Option<u64>,
    pub(super) are_stopped: bool,
}

impl Clients {
    /// Forgets the requests of a replica that has ended.
    pub(super) fn forget(&mut self, host: HostId) {
        self.pending.retain(|_, pending| pending.host != host);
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
            for _ in 0..count.min((2 * self.profile.burst_max).saturating_sub(waiting)) {
                self.send_request(host);
            }
        }
    }

    fn send_request(&mut self, host: HostId) {
        let volume = self.rng.below(self.profile.volumes as u64) as usize;
        let Some(replica) = self.running(host).filter(|it| it.resource.role() == Role::Primary) else { return };
        let (tenure, sectors) = (replica.resource.tenure(), replica.resource.device_sectors(volume));
        let Some(cells) = self.pick_cells(sectors) else { return };
        let start = Sector(self.profile.sector_of(cells.start));
        let range = SectorRange { start, sectors: cells.len() as u64 * CELL_SECTORS };
        let ledger = &mut self.ledger.cells[volume];
        let answered = |cells: Range<usize>| ledger[cells].iter().map(|cell| cell.answered).collect();
        let (kind, operation) = match self.rng.below(100) {
            0..12 if self.profile.burst_max < 10 => (RequestKind::Flush, Operation::Flush(answered(0..ledger.len()))),
            12..28 => (RequestKind::Read(range), Operation::Read(answered(cells.clone()))),
            choice => {
                self.ledger.last_stamp += 1;
                let (stamp, fua) = (self.ledger.last_stamp, self.rng.chance(150));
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
        self.handle(host, Event::Request(Request { id: RequestId(id), volume, kind }));
    }

    /// Picks up to four adjacent cells inside a device of `sectors` sectors. Large bursts visit the blocks in turn.
    fn pick_cells(&mut self, sectors: u64) -> Option<Range<usize>> {
        let count = self.profile.cells_in((0, sectors)).end;
        self.clients.cursor += 2;
        let first = match self.profile.burst_max {
            ..10 => self.rng.below(count as u64) as usize,
            _ => self.clients.cursor.checked_rem(count)?,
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
            Ok(parts) => parts,
            Err(error) if self.profile.latency_limit.is_some() => {
                return self
                    .fail("A1", format_args!("a request fails although only the remote site is cut off: {error}"));
            }
            Err(_) => return,
        };
        self.count("requests answered");
        self.check_lease(host, pending.tenure);
        let limit = self.profile.latency_limit.filter(|_| self.clients.last_success.is_some() && self.faults.is_active);
        if limit.is_some_and(|limit| self.now - pending.since > limit) {
            self.fail("A1", format_args!("request {} has waited for the remote site", id.0));
        }
        self.clients.last_success = self.clients.last_success.max(Some(pending.since));
        let Pending { volume, cells, operation, .. } = pending;
        let ledger = &mut self.ledger.cells[volume];
        match operation {
            Operation::Write { stamp, fua } => {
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
            Operation::Read(answered) => self.on_read(volume, cells, &answered, &parts.concat()),
        }
    }

    /// R1: a read returns no older data than was acknowledged before it, and what it returns is not lost afterwards.
    fn on_read(&mut self, volume: usize, cells: Range<usize>, answered: &[Stamp], data: &[u8]) {
        assert_eq!(data.len() as u64, cells.len() as u64 * CELL_SECTORS * SECTOR, "a read returns its whole range");
        for ((cell, answered), bytes) in cells.clone().zip(answered).zip(data.chunks((CELL_SECTORS * SECTOR) as usize))
        {
            let (found, known) = (stamp_in(Some(bytes)), &mut self.ledger.cells[volume][cell]);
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

//! The automatic resync rate controller, which needs no options. It runs on the target.
//!
//! Two mechanisms decide when the next request may be sent:
//!
//! - `window` keeps enough in flight to fill the disks and the link, and limits the queue that this causes.
//! - `cycle` alternates runs with rests, so that applications keep half of the rate that they reach during a rest.
//!
//! A request is in flight until its range is durable on the target, so its latency covers both disks and the link.

mod cycle;
#[cfg(test)]
mod tests;
mod window;

use std::collections::BTreeMap;
use std::time::Duration;

pub(super) use cycle::Load;
use cycle::{Cycle, Phase};
use shimai_model::time::Instant;
use shimai_model::units::{BLOCK_SECTORS, SectorRange};
use window::Window;

/// One MiB in sectors.
const MIB: u64 = 2048;
/// The size of the request that measures the base latency, and the smallest window.
pub(super) const PROBE_SECTORS: u64 = MIB / 16;
/// The largest window. It fills 10 Gbit/s at a round trip of 50 ms.
const SECTORS_MAX: u64 = 64 * MIB;
const REQUESTS_MAX: u64 = 1024;
/// The most hole queries in flight. Half as many are allowed until the target has shown that it zeroes quickly.
pub(super) const HOLE_QUERIES_MAX: u64 = 8;

/// The interval between two load reports, and that of a resync that rests for a more urgent one.
const TICK: Duration = Duration::from_millis(50);
const YIELDING_TICK: Duration = Duration::from_millis(250);
/// How long requests may queue beyond twice the base latency, with and without application I/O.
const SHARED_DELAY: Duration = Duration::from_millis(60);
const IDLE_DELAY: Duration = Duration::from_millis(150);
/// The interval at which the base latency is measured at least.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// A resync with a request of this age does not make other resyncs yield.
const STUCK_AFTER: Duration = Duration::from_secs(3);

/// How a request has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Completion {
    /// The data has crossed the link, and is durable.
    Transferred,
    /// The range was equal or all zeroes, and is durable.
    WithoutData,
    /// The request was refused, or has failed. Its latency means nothing.
    Dropped,
}

/// A request in flight.
#[derive(Clone, Copy, Debug)]
struct Flight {
    range: SectorRange,
    since: Instant,
    is_hole_query: bool,
    /// The requests of its kind, and the sectors, that were in flight once it was sent.
    requests: u64,
    sectors: u64,
}

/// The state of the automatic rate controller for one resync.
#[derive(Debug)]
pub(super) struct Pacer {
    /// The requests in flight, by first sector. They do not overlap.
    flights: BTreeMap<u64, Flight>,
    sectors: Window,
    /// Limits scattered small requests, which cost a seek each.
    requests: Window,
    hole_queries: Window,
    cycle: Cycle,
    /// The lowest latency since the last probe, and between the two before. One slow probe therefore changes nothing.
    lowest: [Option<Duration>; 2],
    /// During a rest: when the next probe is due.
    probe_at: Instant,
    /// `c-max-rate` in KiB/s, or 0, and the time at which the requests so far are within it.
    ceiling_kib: u32,
    within_ceiling_at: Instant,
}

impl Pacer {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            flights: BTreeMap::new(),
            sectors: Window::new(PROBE_SECTORS, 4 * PROBE_SECTORS),
            requests: Window::new(1, 8),
            hole_queries: Window::new(1, HOLE_QUERIES_MAX / 2),
            cycle: Cycle::new(now),
            lowest: [None; 2],
            probe_at: now,
            ceiling_kib: 0,
            within_ceiling_at: now,
        }
    }

    /// Sets the highest rate in KiB/s. 0 means no limit.
    pub(super) fn set_ceiling(&mut self, kib_per_s: u32) {
        self.ceiling_kib = kib_per_s;
    }

    pub(super) fn has_ceiling(&self) -> bool {
        self.ceiling_kib > 0
    }

    /// The time until the next load report is wanted.
    pub(super) fn tick(&self) -> Duration {
        if self.is_resting() && self.cycle.yields() { YIELDING_TICK } else { TICK }
    }

    pub(super) fn is_resting(&self) -> bool {
        self.cycle.phase() == Phase::Resting
    }

    /// True if a load report is wanted at once, because it starts a rest.
    pub(super) fn is_drained(&self) -> bool {
        self.cycle.phase() == Phase::Draining && self.flights.is_empty()
    }

    /// True if the resync would use more of the nodes if it could, so that less urgent ones should yield.
    pub(super) fn competes(&self, now: Instant) -> bool {
        self.within_ceiling_at <= now && self.flights.values().all(|flight| now.since(flight.since) < STUCK_AFTER)
    }

    pub(super) fn on_load(&mut self, now: Instant, load: Load) {
        if self.is_drained() {
            self.probe_at = now;
        }
        self.cycle.on_load(now, load, self.base_latency(), self.flights.is_empty());
    }

    /// The most sectors of the next request, or `None` if it must wait.
    pub(super) fn next_sectors(&self, now: Instant) -> Option<u64> {
        let wanted = match self.cycle.phase() {
            Phase::Running if self.sectors.has_room() && self.requests.has_room() => {
                // A power of two keeps the requests aligned.
                (self.sectors.size() / 16).next_power_of_two().clamp(PROBE_SECTORS, MIB)
            }
            Phase::Resting if self.probe_at <= now && self.flights.is_empty() => PROBE_SECTORS,
            _ => return None,
        };
        if !self.has_ceiling() {
            return Some(wanted);
        }
        let per_tick = u64::from(self.ceiling_kib) * 2 * TICK.as_millis() as u64 / 1000;
        (self.within_ceiling_at <= now + 2 * TICK)
            .then_some(wanted.min(per_tick.next_power_of_two()).max(BLOCK_SECTORS))
    }

    pub(super) fn may_query_hole(&self) -> bool {
        self.cycle.phase() == Phase::Running && self.hole_queries.has_room()
    }

    /// True if a request in flight overlaps the range, which must then not be requested.
    pub(super) fn overlaps(&self, range: SectorRange) -> bool {
        self.flights.range(..range.end().0).next_back().is_some_and(|(_, flight)| flight.range.overlaps(range))
    }

    pub(super) fn on_request(&mut self, now: Instant, range: SectorRange, is_hole_query: bool) {
        let (requests, sectors) = match is_hole_query {
            true => (self.hole_queries.add(1), 0),
            false => (self.requests.add(1), self.sectors.add(range.sectors)),
        };
        self.flights.insert(range.start.0, Flight { range, since: now, is_hole_query, requests, sectors });
        if self.is_resting() {
            (self.lowest, self.probe_at) = ([None, self.lowest[0]], now + PROBE_INTERVAL);
        }
        if let Some(nanos) = (range.sectors * 500_000_000).checked_div(u64::from(self.ceiling_kib)) {
            self.within_ceiling_at = self.within_ceiling_at.max(now) + Duration::from_nanos(nanos);
        }
    }

    /// Ends the request for a range. One that this pacer has not started is ignored.
    pub(super) fn on_completion(&mut self, now: Instant, range: SectorRange, completion: Completion) {
        let Some(flight) = self.flights.remove(&range.start.0) else { return };
        let latency = now.since(flight.since).max(Duration::from_micros(1));
        if !flight.is_hole_query && completion != Completion::Dropped {
            self.lowest[0] = Some(self.lowest[0].map_or(latency, |lowest| lowest.min(latency)));
        }
        let headroom = self.target_latency().div_duration_f64(latency);
        let requests = flight.requests;
        let sectors = flight.range.sectors;
        match (flight.is_hole_query, completion) {
            (true, Completion::Dropped) => self.hole_queries.complete(1, requests, 2.0, HOLE_QUERIES_MAX / 2),
            (true, _) => self.hole_queries.complete(1, requests, headroom, HOLE_QUERIES_MAX),
            (false, Completion::Dropped) => {
                self.requests.remove(1);
                self.sectors.remove(sectors);
            }
            (false, _) => {
                // A reply without data says nothing about the link, and the next ones may all have data. So it opens
                // the window only as far as a link of 1 Gbit/s needs.
                let unproven = (self.base_latency().as_millis() as u64 * MIB / 8).clamp(2 * MIB, 16 * MIB);
                let most = if completion == Completion::Transferred { SECTORS_MAX } else { unproven };
                self.requests.complete(1, requests, headroom, REQUESTS_MAX);
                self.sectors.complete(sectors, flight.sectors, headroom, most);
            }
        }
    }

    /// The latency of a request that waits for no other of this resync. It includes the applications' queues.
    fn base_latency(&self) -> Duration {
        self.lowest.into_iter().flatten().min().unwrap_or_default()
    }

    /// A request waits for the flush in progress and then for its own, so it needs twice the base latency.
    fn target_latency(&self) -> Duration {
        2 * self.base_latency() + if self.cycle.is_shared() { SHARED_DELAY } else { IDLE_DELAY }
    }
}

//! Alternates a resync's runs with rests.
//!
//! ```text
//! Running ─ time is up ─▶ Draining ─ nothing in flight ─▶ Resting ─ the applications have had their share ─▶ Running
//! ```
//!
//! A rest shows the rate that the applications reach without the resync. It lasts until their average over the run and
//! the rest is half of that. So it is short if the run did not slow them, and about as long as the run if it stopped
//! them. No model of the disks or the link is needed.
//!
//! A disk can stay slow for a while after a run, and a rest then shows too low a rate. So the applications are also
//! measured against the best part of the recent rests.

use std::time::Duration;

use shimai_model::time::Instant;

use super::PROBE_INTERVAL;

/// The part of their rate that applications keep. It includes a margin for the resyncs that yield.
const APPLICATION_SHARE: f64 = 0.53;
/// The resyncs that yield to a more urgent one run for one part in this many of the time, all together.
const YIELDING_PARTS: u32 = 20;
/// The shortest run beside applications, and the run of a resync that yields.
const RUN: Duration = Duration::from_millis(500);
const YIELDING_RUN: Duration = Duration::from_millis(90);
/// The longest run that a rest makes up for. A longer one has waited for a disk or a link that hung.
const RUN_COUNTED_MAX: Duration = Duration::from_secs(10);
/// The shortest rest in which the applications' rate is measured.
const REST: Duration = Duration::from_millis(90);

/// The fewest requests from which a best rate is computed, and the part of that rate that is kept for the next cycle.
const SAMPLE_REQUESTS_MIN: u64 = 20;
const BEST_RATE_KEPT: f64 = 0.95;
/// The longest rest for the sake of a best rate, in runs. The applications may no longer want that rate.
const REST_RUNS_MAX: f64 = 1.6;

/// Counters of application requests, three for each node. Each keeps its share, so that fast reads from a cache do not
/// hide slow commits.
type Requests = [u64; 6];

/// What the source's and the target's nodes do beside this resync.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::resync) struct Load {
    pub(in crate::resync) requests: Requests,
    /// The number of resyncs that yield to a more urgent one, if this is one of them, and otherwise 0.
    pub(in crate::resync) yielding: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Running,
    Draining,
    Resting,
}

#[derive(Debug)]
pub(super) struct Cycle {
    phase: Phase,
    /// When the run or the rest began, and the counters at that time, once there are any.
    since: Instant,
    counters: Option<Requests>,
    /// The length of the last run, and the application requests during it.
    run: (Duration, Requests),
    rested_at: Instant,
    /// The highest recent rates in a rest, per second.
    best_rates: [f64; 6],
    /// How far into the rest the current sample began, and the requests of the rest until then.
    sample: (Duration, Requests),
    is_shared: bool,
    yielding: u32,
}

impl Cycle {
    pub(super) fn new(now: Instant) -> Self {
        let run = (Duration::ZERO, Requests::default());
        Self {
            phase: Phase::Running,
            since: now,
            counters: None,
            run,
            rested_at: now,
            best_rates: [0.0; 6],
            sample: run,
            is_shared: false,
            yielding: 0,
        }
    }

    pub(super) fn phase(&self) -> Phase {
        self.phase
    }

    /// True if applications were active in this cycle or the last.
    pub(super) fn is_shared(&self) -> bool {
        self.is_shared
    }

    pub(super) fn yields(&self) -> bool {
        self.yielding > 0
    }

    /// Takes a load report. Phases change only here, so that each application request counts for the right one.
    pub(super) fn on_load(&mut self, now: Instant, load: Load, base_latency: Duration, is_drained: bool) {
        let before = *self.counters.get_or_insert(load.requests);
        let requests: Requests = std::array::from_fn(|index| load.requests[index].saturating_sub(before[index]));
        let elapsed = now.since(self.since);
        let is_active = requests != Requests::default();
        self.is_shared |= is_active;
        self.yielding = load.yielding;
        if self.phase == Phase::Resting {
            self.sample_rates(elapsed, requests);
        }
        match self.phase {
            Phase::Running if self.is_shared || self.yields() => {
                // Draining leaves the link unused for a round trip.
                let length = if self.yields() { YIELDING_RUN } else { (base_latency * 30).clamp(RUN, PROBE_INTERVAL) };
                if elapsed >= length {
                    self.phase = Phase::Draining;
                }
            }
            // No rest has to make up for time in which the resync was alone.
            Phase::Running if now.since(self.rested_at) < PROBE_INTERVAL.max(40 * base_latency) => {
                self.begin(Phase::Running, now, load);
            }
            Phase::Running => self.begin(Phase::Draining, now, load),
            Phase::Draining if is_drained => {
                self.run = (elapsed.min(RUN_COUNTED_MAX), requests);
                self.best_rates = self.best_rates.map(|rate| rate * BEST_RATE_KEPT);
                self.sample = (Duration::ZERO, Requests::default());
                self.begin(Phase::Resting, now, load);
            }
            Phase::Resting if is_drained && self.has_rested(elapsed, requests, base_latency) => {
                (self.is_shared, self.rested_at) = (is_active || self.run.1 != Requests::default(), now);
                self.begin(Phase::Running, now, load);
            }
            Phase::Draining | Phase::Resting => {}
        }
    }

    fn begin(&mut self, phase: Phase, now: Instant, load: Load) {
        (self.phase, self.since, self.counters) = (phase, now, Some(load.requests));
    }

    fn sample_rates(&mut self, rest: Duration, in_rest: Requests) {
        let length = rest.saturating_sub(self.sample.0);
        if length < REST {
            return;
        }
        for (index, best) in self.best_rates.iter_mut().enumerate() {
            let count = in_rest[index].saturating_sub(self.sample.1[index]);
            if count >= SAMPLE_REQUESTS_MIN {
                *best = f64::max(*best, count as f64 / length.as_secs_f64());
            }
        }
        self.sample = (rest, in_rest);
    }

    fn has_rested(&self, rest: Duration, in_rest: Requests, base_latency: Duration) -> bool {
        let (run, in_run) = self.run;
        let has_share = |(in_run, in_rest): (u64, u64)| {
            let in_run = in_run as f64;
            let in_rest = in_rest as f64;
            (in_run + in_rest) * rest.as_secs_f64() >= APPLICATION_SHARE * in_rest * (run + rest).as_secs_f64()
        };
        let has_share_of_best = |index: usize| {
            let count = in_run[index] as f64 + in_rest[index] as f64;
            count == 0.0 || count >= APPLICATION_SHARE * self.best_rates[index] * (run + rest).as_secs_f64()
        };
        let is_measured = !self.is_shared || rest >= REST.max(2 * base_latency);
        is_measured
            && run + rest >= run * self.yielding.saturating_mul(YIELDING_PARTS)
            && in_run.into_iter().zip(in_rest).all(has_share)
            && (rest >= run.mul_f64(REST_RUNS_MAX) || (0..in_run.len()).all(has_share_of_best))
    }
}

//! Counts requests and measures their total latency.
//!
//! No per-request state is kept. As in `/proc/diskstats`, the number of requests in flight, integrated over time,
//! equals the sum of their latencies. So a hung request is visible while it hangs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use shimai_control::status::Traffic;
use shimai_model::time::Instant;

/// When waiting requests last made progress, in nanoseconds; 0 while none waits. Other threads read it without waking
/// the resource's thread.
#[derive(Clone, Debug, Default)]
pub(super) struct ProgressMark(Arc<AtomicU64>);

impl ProgressMark {
    /// How long requests have been waiting without any completion.
    pub(super) fn stall(&self, now: Instant) -> Duration {
        match self.0.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            since => Duration::from_nanos(now.as_nanos().saturating_sub(since)),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct RequestMeter {
    progress: ProgressMark,
    traffic: Traffic,
    in_flight: u64,
    waited_ns: u128,
    /// The time up to which `waited_ns` has been accumulated.
    counted_until: Instant,
}

impl RequestMeter {
    pub(super) fn new(progress: ProgressMark) -> Self {
        Self { progress, ..Self::default() }
    }

    pub(super) fn begin(&mut self, now: Instant, bytes: u64) {
        self.advance(now);
        if self.in_flight == 0 {
            self.progress.0.store(now.as_nanos(), Ordering::Relaxed);
        }
        self.in_flight += 1;
        self.traffic.bytes = self.traffic.bytes.wrapping_add(bytes);
    }

    pub(super) fn complete(&mut self, now: Instant, has_failed: bool) {
        self.advance(now);
        self.in_flight = self.in_flight.saturating_sub(1);
        self.progress.0.store(if self.in_flight == 0 { 0 } else { now.as_nanos() }, Ordering::Relaxed);
        self.traffic.requests += 1;
        self.traffic.errors += u64::from(has_failed);
    }

    pub(super) fn read(&mut self, now: Instant) -> Traffic {
        self.advance(now);
        Traffic { waited_us: (self.waited_ns / 1000) as u64, ..self.traffic }
    }

    fn advance(&mut self, now: Instant) {
        self.waited_ns +=
            u128::from(self.in_flight) * u128::from(now.as_nanos().saturating_sub(self.counted_until.as_nanos()));
        self.counted_until = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stall_counts_from_the_last_completion_and_only_while_requests_wait() {
        let mark = ProgressMark::default();
        let at = Instant::from_nanos;
        let mut meter = RequestMeter::new(mark.clone());
        let stall = || mark.stall(at(100)).as_nanos();
        assert_eq!(stall(), 0);
        meter.begin(at(10), 0);
        meter.begin(at(20), 0);
        assert_eq!(stall(), 90);
        meter.complete(at(30), false);
        assert_eq!(stall(), 70);
        meter.complete(at(40), false);
        assert_eq!(stall(), 0);
    }

    #[test]
    fn latency_total_includes_requests_still_in_flight() {
        let mut meter = RequestMeter::default();
        let at = |us: u64| Instant::from_nanos(us * 1000);
        meter.begin(at(100), 512);
        meter.begin(at(110), 4096);
        meter.complete(at(130), true);
        assert_eq!(meter.read(at(200)), Traffic { requests: 1, errors: 1, bytes: 4608, waited_us: 30 + 90 });
    }
}

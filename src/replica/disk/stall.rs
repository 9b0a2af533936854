//! Measures how long the local disk has completed nothing, and decides when that alone is a reason to detach it.
//!
//! These limits apply to a managed volume without `disk-timeout`. They never detach a disk that serves clients: that
//! needs a comparison with the other copies.

use std::time::Duration;

use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;

/// The stall after which a disk is detached that the volume does not need.
const STALL_LIMIT: Duration = Duration::from_secs(10);
/// The same for a needed disk that is being taken out of use. A stop or a demotion fails after 20 s by default.
const NEEDED_STALL_LIMIT: Duration = Duration::from_secs(15);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A check that comes this late shows that the process was stopped. That time does not count against the disk.
const CHECK_DELAY_MAX: Duration = Duration::from_secs(2);

/// What waits for a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskUse {
    /// The disk is in the in-sync set, or may be.
    Serving,
    /// An attach, a promotion, or the return to the in-sync set.
    Joining,
    /// A demotion, a detach or a stop.
    Leaving,
}

impl DiskUse {
    /// The stall after which the disk is detached. `is_needed` is true if the other copies do not reach the minimum.
    pub(crate) fn stall_limit(self, is_needed: bool) -> Option<Duration> {
        match (self, is_needed) {
            (Self::Serving, _) | (Self::Joining, true) => Mutant::DetachNeededDisk.active().then_some(STALL_LIMIT),
            (Self::Leaving, true) => Some(NEEDED_STALL_LIMIT),
            (Self::Joining | Self::Leaving, false) => Some(STALL_LIMIT),
        }
    }
}

/// The time of a disk's last progress.
///
/// A request sets no timer. The periodic bitmap write-back causes the first check, and more follow while the disk is busy.
#[derive(Debug, Default)]
pub(crate) struct StallClock {
    progress_at: Instant,
    checked_at: Instant,
    is_busy: bool,
}

impl StallClock {
    #[inline]
    pub(crate) fn on_completion(&mut self, now: Instant) {
        self.progress_at = now;
    }

    /// Records a check, and whether operations are in flight.
    pub(crate) fn on_check(&mut self, now: Instant, is_busy: bool) {
        if now.since(self.checked_at) > CHECK_INTERVAL + CHECK_DELAY_MAX {
            self.progress_at = now;
        }
        (self.checked_at, self.is_busy) = (now, is_busy);
    }

    pub(crate) fn next_check(&self) -> Option<Instant> {
        self.is_busy.then(|| self.checked_at + CHECK_INTERVAL)
    }

    /// How long the disk has completed nothing, if its oldest operation in flight began at `oldest`.
    pub(crate) fn stall(&self, now: Instant, oldest: Option<Instant>) -> Duration {
        oldest.map_or(Duration::ZERO, |oldest| now.since(oldest.max(self.progress_at)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::default() + Duration::from_secs(seconds)
    }

    #[test]
    fn a_stall_begins_with_the_oldest_request_or_the_last_completion() {
        let mut clock = StallClock::default();
        assert_eq!(clock.stall(at(9), None), Duration::ZERO);
        assert_eq!(clock.stall(at(9), Some(at(2))), Duration::from_secs(7));
        clock.on_completion(at(8));
        assert_eq!(clock.stall(at(9), Some(at(2))), Duration::from_secs(1));
    }

    #[test]
    fn time_in_which_the_process_was_stopped_is_no_stall() {
        let mut clock = StallClock::default();
        [1, 2, 60, 61].into_iter().for_each(|second| clock.on_check(at(second), true));
        assert_eq!(clock.stall(at(61), Some(at(0))), Duration::from_secs(1));
        assert_eq!(clock.next_check(), Some(at(62)));
    }
}

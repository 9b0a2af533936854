//! Decides when an undo snapshot has expired.
//!
//! The snapshot is the only copy of the writes that lost a split brain, so a wall clock that is ahead must not delete
//! it. It expires only when the monotonic clock agrees.

use std::time::Duration;

use shimai_model::time::Instant;

/// The least time for which a snapshot stays after it was opened. The wall clock may be wrong after a boot.
const CLOCK_CORRECTION_TIME: Duration = Duration::from_secs(3600);

/// The end of a snapshot's retention on both clocks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Expiry {
    /// The end in seconds since 1970.
    pub(super) seconds: u64,
    not_before: Instant,
}

impl Expiry {
    /// The expiry of a snapshot that is created or opened now. `created` and `seconds_now` are wall-clock times.
    pub(super) fn new(created: u64, retention: Duration, seconds_now: u64, now: Instant) -> Self {
        let seconds = created.saturating_add(retention.as_secs());
        let left = Duration::from_secs(seconds.saturating_sub(seconds_now));
        Self { seconds, not_before: now + left.max(CLOCK_CORRECTION_TIME).min(retention) }
    }

    /// The time until the snapshot expires, which is zero if it has.
    pub(super) fn remaining(self, seconds_now: u64, now: Instant) -> Duration {
        Duration::from_secs(self.seconds.saturating_sub(seconds_now)).max(self.not_before.max(now).since(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wall_clock_that_is_ahead_does_not_expire_an_undo_snapshot() {
        const HOUR: u64 = 3600;
        // The wall clock when the snapshot is opened and at the check, and the real time between them, all in hours.
        let hours_left = |opened: u64, checked: u64, elapsed: u64| {
            let start = Instant::from_nanos(0);
            let expiry = Expiry::new(0, Duration::from_secs(100 * HOUR), opened * HOUR, start);
            expiry.remaining(checked * HOUR, start + Duration::from_secs(elapsed * HOUR)).as_secs() / HOUR
        };
        assert_eq!([hours_left(10, 99, 89), hours_left(10, 100, 90)], [1, 0]);
        assert_eq!(hours_left(10, 999, 5), 85);
        assert_eq!([hours_left(999, 999, 0), hours_left(999, 11, 1), hours_left(999, 1000, 1)], [1, 89, 0]);
    }
}

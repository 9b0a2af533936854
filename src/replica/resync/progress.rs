//! Progress samples from which resync and verify rates are computed.
//!
//! As in DRBD, there are eight marks, at least three seconds apart.

use std::time::Duration;

use shimai_model::time::Instant;
use shimai_model::units::BLOCK_BYTES;

/// The number of marks kept.
const MARKS: usize = 8;
/// The minimum time between two marks.
const MARK_INTERVAL: Duration = Duration::from_secs(3);
/// The KiB that one bitmap bit covers.
pub(crate) const BLOCK_KIB: u64 = BLOCK_BYTES / 1024;
/// A resync counts as stalled if its oldest progress mark (of eight, at least three seconds apart) is older than this.
pub(crate) const STALLED_AFTER: Duration = Duration::from_secs(180);

/// The rate in KiB/s at which `blocks` were processed in `time`.
pub(crate) fn rate_kib(blocks: u64, time: Duration) -> u64 {
    (u128::from(blocks) * u128::from(BLOCK_KIB) * 1000 / time.as_millis().max(1)) as u64
}

/// A ring of progress marks, each a time and the number of blocks left then.
#[derive(Debug)]
pub(crate) struct Marks {
    marks: [(Instant, u64); MARKS],
    newest: usize,
}

impl Marks {
    /// Creates the marks at the start of a run with `left` blocks to do.
    pub(crate) fn new(now: Instant, left: u64) -> Self {
        Self { marks: [(now, left); MARKS], newest: 0 }
    }

    /// Records progress, unless the newest mark is younger than `MARK_INTERVAL`.
    pub(crate) fn note(&mut self, now: Instant, left: u64) {
        if now.since(self.marks[self.newest].0) >= MARK_INTERVAL {
            self.newest = (self.newest + 1) % MARKS;
            self.marks[self.newest] = (now, left);
        }
    }

    /// The second newest mark, which is three to six seconds old once the run has lasted that long.
    pub(crate) fn recent(&self) -> (Instant, u64) {
        self.marks[(self.newest + MARKS - 1) % MARKS]
    }

    /// Whether nothing has been done for at least nine seconds. Progress within [`MARK_INTERVAL`] of a mark leaves no new
    /// one.
    pub(crate) fn is_idle(&self, now: Instant) -> bool {
        now.since(self.marks[self.newest].0) >= 4 * MARK_INTERVAL
    }

    /// The oldest recorded sample of the resync's progress, with its time.
    pub(crate) fn oldest(&self) -> (Instant, u64) {
        self.marks[(self.newest + 1) % MARKS]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_are_three_seconds_apart_and_the_oldest_is_overwritten() {
        let at = |seconds: u64| Instant::from_nanos(seconds * 1_000_000_000);
        let mut marks = Marks::new(at(0), 100);
        (1..=6).for_each(|second| marks.note(at(second), 100 - second));
        assert_eq!((marks.recent(), marks.oldest()), ((at(3), 97), (at(0), 100)));
        (7..=30).for_each(|second| marks.note(at(second), 100 - second));
        assert_eq!((marks.recent(), marks.oldest()), ((at(27), 73), (at(9), 91)));
    }
}

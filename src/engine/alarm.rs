//! Wakes the event loop at its next deadline, using ring timers that stay armed across passes.
//!
//! A timeout on every wait would make the kernel read its clock and start and cancel a timer in every pass. That is
//! nearly always wasted, because deadlines are seconds away and move before they expire. Here a deadline needs no new
//! timer unless it is earlier than all running ones. When a timer fires, the loop checks the current deadline.
//!
//! Invariants: when the loop waits without a timeout, there is either no deadline or a timer that fires no later than
//! it. A timer is removed only after its completion has arrived.
//!
//! The loop's components compute their own deadlines.

use std::time::Duration;

use shimai_io::ring::{Operation, Ring};
use shimai_model::time::Instant;

use super::tag::Tag;

/// The maximum number of concurrent timers. Each was the earliest when it started, so there is about one per kind of
/// deadline: tick, timeout, ping, age. Beyond this limit, the wait itself gets a timeout.
const TIMERS_MAX: usize = 8;

/// The timers that are armed in the ring.
#[derive(Debug, Default)]
pub(super) struct DeadlineTimers {
    timers: Vec<Timer>,
    next_number: u64,
}

#[derive(Debug)]
struct Timer {
    number: u64,
    ends_at: Instant,
}

impl DeadlineTimers {
    /// Returns the timeout that the next wait needs in order to meet `deadline`, arming a timer instead if possible.
    /// `None` means to wait for the next completion.
    pub(super) fn wait_timeout(
        &mut self,
        now: Instant,
        deadline: Option<Instant>,
        ring: &mut Ring,
    ) -> Option<Duration> {
        let deadline = deadline?;
        let left = deadline.since(now);
        if left.is_zero() {
            return Some(left);
        }
        let wakes_in_time = self.timers.iter().any(|timer| timer.ends_at <= deadline);
        if wakes_in_time || self.arm(left, deadline, ring) { None } else { Some(left) }
    }

    /// Arms a timer. Returns false if there are too many timers or the ring is full.
    fn arm(&mut self, left: Duration, ends_at: Instant, ring: &mut Ring) -> bool {
        let number = self.next_number;
        let timeout = Operation::Timeout { after: left };
        if self.timers.len() >= TIMERS_MAX || ring.push_tagged(timeout, Tag::Alarm(number).encode()).is_err() {
            return false;
        }
        self.next_number += 1;
        self.timers.push(Timer { number, ends_at });
        true
    }

    /// Removes a timer that has fired.
    pub(super) fn on_fired(&mut self, number: u64) {
        self.timers.retain(|timer| timer.number != number);
    }
}

#[cfg(test)]
mod tests {
    use shimai_io::clock;
    use shimai_io::ring::OPERATIONS_MAX;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn advancing_deadline_needs_only_one_timer() {
        let mut alarm = DeadlineTimers::default();
        let mut ring = Ring::new(8).unwrap();
        let now = clock::now();
        for millis in 0..1000 {
            let now = now + Duration::from_millis(millis);
            assert_eq!(alarm.wait_timeout(now, Some(now + SECOND), &mut ring), None);
        }
        assert_eq!(ring.len(), 1);
        assert_eq!(alarm.wait_timeout(now, None, &mut ring), None);
        assert_eq!(
            alarm.wait_timeout(now + SECOND, Some(now), &mut ring),
            Some(Duration::ZERO),
            "the deadline has passed"
        );
        assert_eq!(ring.len(), 1);
    }

    #[test]
    fn the_loop_wakes_at_the_earliest_deadline_and_again_at_those_that_follow() {
        let mut alarm = DeadlineTimers::default();
        let mut ring = Ring::new(8).unwrap();
        let mut completions = Vec::new();
        let begin = clock::now();
        for millis in [3_600_000, 80, 40] {
            assert_eq!(alarm.wait_timeout(begin, Some(begin + Duration::from_millis(millis)), &mut ring), None);
        }
        assert_eq!(ring.len(), 3);
        for (millis, timers_left) in [(40, 2), (80, 1)] {
            let deadline = begin + Duration::from_millis(millis);
            // On a busy machine the deadline can pass before its timer's completion arrives.
            while clock::now() < deadline || ring.len() > timers_left {
                let timeout = alarm.wait_timeout(clock::now(), Some(deadline), &mut ring);
                ring.submit_and_wait(timeout).unwrap();
                ring.completions(&mut completions);
                for completion in completions.drain(..) {
                    let Tag::Alarm(number) = Tag::decode(completion.tag) else { panic!("{completion:?}") };
                    alarm.on_fired(number);
                }
            }
            assert!(clock::now() < deadline + SECOND * 10, "the one-hour timer must not be the one that fires");
        }
        assert_eq!((ring.len(), alarm.next_number), (1, 3), "a deadline that has a timer gets no second one");
    }

    #[test]
    fn fired_timer_no_longer_covers_a_deadline() {
        let mut alarm = DeadlineTimers::default();
        let mut ring = Ring::new(8).unwrap();
        let now = clock::now();
        alarm.wait_timeout(now, Some(now + SECOND), &mut ring);
        alarm.on_fired(0);
        assert_eq!(alarm.wait_timeout(now, Some(now + SECOND * 2), &mut ring), None);
        assert_eq!(ring.len(), 2);
    }

    #[test]
    fn wait_gets_a_timeout_if_no_timer_can_be_armed() {
        let mut alarm = DeadlineTimers::default();
        let mut ring = Ring::new(8).unwrap();
        let now = clock::now();
        for hours in (1..=TIMERS_MAX as u32).rev() {
            assert_eq!(alarm.wait_timeout(now, Some(now + SECOND * 3600 * hours), &mut ring), None);
        }
        assert_eq!(alarm.wait_timeout(now, Some(now + SECOND), &mut ring), Some(SECOND), "there are too many");
        let mut alarm = DeadlineTimers::default();
        let mut ring = Ring::new(8).unwrap();
        while ring.len() < OPERATIONS_MAX {
            ring.push(Operation::Timeout { after: SECOND }).unwrap();
        }
        assert_eq!(alarm.wait_timeout(now, Some(now + SECOND), &mut ring), Some(SECOND), "the ring is full");
    }
}

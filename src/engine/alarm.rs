//! When the loop must wake though nothing happens: timers in the ring that stay armed from one pass to the next.
//!
//! A limit on each wait would have the kernel read its clock, start a timer and cancel it in every pass, and nearly always for
//! nothing: a deadline is seconds away, and moves on before it comes. So a deadline that is not earlier than a timer that runs
//! already costs nothing; when that timer ends, the deadline of then is looked at.
//!
//! Invariants: whenever the loop waits without a limit, a timer runs that ends no later than the next deadline, or there is
//! no deadline; a timer is forgotten only when its completion has come.
//!
//! Not here: what the deadlines are (their owners know).

use std::time::Duration;

use super::tag::Tag;
use crate::io::ring::{Operation, Ring};
use crate::model::time::Instant;

/// Timers that run at once. Each was the earliest when it began, so there is one for a kind of deadline: a tick, a time-out, a
/// ping, an age. What is beyond that limits the one wait.
const TIMERS_MAX: usize = 8;

/// The timers that run.
#[derive(Debug, Default)]
pub(super) struct Alarm {
    timers: Vec<Timer>,
    next_number: u64,
}

#[derive(Debug)]
struct Timer {
    number: u64,
    ends_at: Instant,
}

impl Alarm {
    /// How long the next wait may take at most, so that the deadline is not missed; `None`: until something completes.
    pub(super) fn patience(&mut self, now: Instant, deadline: Option<Instant>, ring: &mut Ring) -> Option<Duration> {
        let deadline = deadline?;
        let left = deadline.since(now);
        if left.is_zero() {
            return Some(left);
        }
        let wakes_in_time = self.timers.iter().any(|timer| timer.ends_at <= deadline);
        if wakes_in_time || self.begin(left, deadline, ring) { None } else { Some(left) }
    }

    /// Whether there is room for one more.
    fn begin(&mut self, left: Duration, ends_at: Instant, ring: &mut Ring) -> bool {
        let number = self.next_number;
        let timeout = Operation::Timeout { after: left };
        if self.timers.len() >= TIMERS_MAX || ring.push_tagged(timeout, Tag::Alarm(number).encode()).is_err() {
            return false;
        }
        self.next_number += 1;
        self.timers.push(Timer { number, ends_at });
        true
    }

    /// A timer has ended.
    pub(super) fn on_ended(&mut self, number: u64) {
        self.timers.retain(|timer| timer.number != number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::clock;
    use crate::io::ring::OPERATIONS_MAX;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_deadline_that_moves_on_costs_one_timer() {
        let (mut alarm, mut ring, now) = (Alarm::default(), Ring::new(8).unwrap(), clock::now());
        for millis in 0..1000 {
            let now = now + Duration::from_millis(millis);
            assert_eq!(alarm.patience(now, Some(now + SECOND), &mut ring), None);
        }
        assert_eq!(ring.len(), 1);
        assert_eq!(alarm.patience(now, None, &mut ring), None);
        assert_eq!(alarm.patience(now + SECOND, Some(now), &mut ring), Some(Duration::ZERO), "it has passed");
        assert_eq!(ring.len(), 1);
    }

    #[test]
    fn the_loop_wakes_at_the_earliest_deadline_and_again_at_those_that_follow() {
        let (mut alarm, mut ring, mut completions) = (Alarm::default(), Ring::new(8).unwrap(), Vec::new());
        let begin = clock::now();
        for millis in [3_600_000, 80, 40] {
            assert_eq!(alarm.patience(begin, Some(begin + Duration::from_millis(millis)), &mut ring), None);
        }
        assert_eq!(ring.len(), 3);
        for (millis, timers_left) in [(40, 2), (80, 1)] {
            let deadline = begin + Duration::from_millis(millis);
            // On a busy machine the deadline can pass before its timer's completion arrives.
            while clock::now() < deadline || ring.len() > timers_left {
                let patience = alarm.patience(clock::now(), Some(deadline), &mut ring);
                ring.submit_and_wait(patience).unwrap();
                ring.completions(&mut completions);
                for completion in completions.drain(..) {
                    let Tag::Alarm(number) = Tag::decode(completion.tag) else { panic!("{completion:?}") };
                    alarm.on_ended(number);
                }
            }
            assert!(clock::now() < deadline + SECOND * 10, "not the timer of an hour");
        }
        assert_eq!((ring.len(), alarm.next_number), (1, 3), "a deadline that has a timer gets no second one");
    }

    #[test]
    fn a_timer_that_has_ended_counts_no_more() {
        let (mut alarm, mut ring, now) = (Alarm::default(), Ring::new(8).unwrap(), clock::now());
        alarm.patience(now, Some(now + SECOND), &mut ring);
        alarm.on_ended(0);
        assert_eq!(alarm.patience(now, Some(now + SECOND * 2), &mut ring), None);
        assert_eq!(ring.len(), 2);
    }

    #[test]
    fn what_finds_no_timer_limits_the_wait() {
        let (mut alarm, mut ring, now) = (Alarm::default(), Ring::new(8).unwrap(), clock::now());
        for hours in (1..=TIMERS_MAX as u32).rev() {
            assert_eq!(alarm.patience(now, Some(now + SECOND * 3600 * hours), &mut ring), None);
        }
        assert_eq!(alarm.patience(now, Some(now + SECOND), &mut ring), Some(SECOND), "there are too many");
        let (mut alarm, mut ring) = (Alarm::default(), Ring::new(8).unwrap());
        while ring.len() < OPERATIONS_MAX {
            ring.push(Operation::Timeout { after: SECOND }).unwrap();
        }
        assert_eq!(alarm.patience(now, Some(now + SECOND), &mut ring), Some(SECOND), "the ring is full");
    }
}

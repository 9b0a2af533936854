//! The progress of one duty for each volume.
//!
//! ```text
//!   idle ─ wake ─▶ Queued ─ start_next ─▶ Running ─ finish ─▶ idle, if it is done and was not woken meanwhile
//!                    ▲───────────────────────────────┘ otherwise, at once or after a pause
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shimai_model::time::Instant;

/// The first pause before unfinished work is tried again. Most of it waits for a start or a stop that takes milliseconds.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(20);

/// The pause grows by half each time, up to this.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);

/// From this length on, no change shortens the pause after a failure. A failed format changes the catalog itself.
const FIRM_DELAY_MIN: Duration = Duration::from_secs(1);

/// How one run of a duty has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Nothing is left until the inputs change.
    Done,
    /// The run has succeeded, and the next is due after this time at the latest.
    RepeatAfter(Duration),
    /// The work waits for something that the log may not show.
    Waiting,
    /// The work has failed, and must be tried again.
    Failed,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    Queued { at: Instant, is_firm: bool },
    Running { is_woken: bool },
}

/// The volumes for which one duty is not idle.
#[derive(Debug, Default)]
pub(super) struct DutyQueue {
    /// Each volume's phase, and the pause after its next unfinished run.
    volumes: BTreeMap<String, (Phase, Duration)>,
    /// The queued volumes by time.
    timers: BTreeSet<(Instant, String)>,
}

impl DutyQueue {
    pub(super) fn is_idle(&self, volume: &str) -> bool {
        !self.volumes.contains_key(volume)
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at)
    }

    pub(super) fn wake(&mut self, volume: &str) {
        let delay = match self.volumes.get_mut(volume) {
            None => RETRY_DELAY_MIN,
            Some((Phase::Running { is_woken }, _)) => return *is_woken = true,
            Some((Phase::Queued { is_firm: true, .. }, _)) => return,
            Some((Phase::Queued { at, .. }, delay)) => {
                self.timers.remove(&(*at, volume.to_owned()));
                *delay
            }
        };
        self.enqueue(volume, Instant::default(), false, delay);
    }

    /// Wakes the volumes that are not idle, which may have been waiting for quorum.
    pub(super) fn wake_paused(&mut self) {
        Vec::from_iter(self.volumes.keys().cloned()).iter().for_each(|volume| self.wake(volume));
    }

    pub(super) fn start_next(&mut self, now: Instant) -> Option<String> {
        self.next_deadline().filter(|at| *at <= now)?;
        let (_, volume) = self.timers.pop_first()?;
        self.volumes.get_mut(&volume).expect("a volume with a timer is queued").0 = Phase::Running { is_woken: false };
        Some(volume)
    }

    pub(super) fn finish(&mut self, now: Instant, volume: &str, outcome: Outcome) {
        let Some((Phase::Running { is_woken }, delay)) = self.volumes.remove(volume) else {
            unreachable!("only a running duty finishes");
        };
        match outcome {
            Outcome::Done => {}
            Outcome::RepeatAfter(pause) => self.enqueue(volume, now + pause, false, RETRY_DELAY_MIN),
            Outcome::Waiting | Outcome::Failed => {
                let is_firm = outcome == Outcome::Failed && delay >= FIRM_DELAY_MIN;
                self.enqueue(volume, now + delay, is_firm, (delay * 3 / 2).min(RETRY_DELAY_MAX));
            }
        }
        if is_woken {
            self.wake(volume);
        }
    }

    fn enqueue(&mut self, volume: &str, at: Instant, is_firm: bool, delay: Duration) {
        self.volumes.insert(volume.to_owned(), (Phase::Queued { at, is_firm }, delay));
        self.timers.insert((at, volume.to_owned()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pause after each of twenty runs that end with `outcome`.
    fn pauses(outcome: Outcome, is_woken: bool) -> Vec<Duration> {
        let mut queue = DutyQueue::default();
        let mut now = Instant::default();
        let mut pauses = Vec::new();
        queue.wake("data");
        while pauses.len() < 20 && queue.start_next(now).is_some() {
            if is_woken {
                queue.wake("data");
            }
            assert_eq!(queue.start_next(now + RETRY_DELAY_MAX), None, "it runs once at a time");
            queue.finish(now, "data", outcome);
            pauses.extend(queue.next_deadline().map(|at| at.since(now)));
            now = now.max(queue.next_deadline().unwrap_or(now));
        }
        pauses
    }

    #[test]
    fn duty_that_is_woken_while_it_runs_starts_again_at_once() {
        assert!(pauses(Outcome::Done, false).is_empty());
        for outcome in [Outcome::Done, Outcome::Waiting, Outcome::RepeatAfter(RETRY_DELAY_MAX)] {
            assert_eq!(pauses(outcome, true), [Duration::ZERO; 20]);
        }
    }

    #[test]
    fn unfinished_duty_backs_off_even_if_its_failures_wake_it() {
        let waiting = pauses(Outcome::Waiting, false);
        let failed = pauses(Outcome::Failed, true);
        assert_eq!((waiting[0], waiting[19]), (RETRY_DELAY_MIN, RETRY_DELAY_MAX));
        assert_eq!((failed[0], failed[19]), (Duration::ZERO, RETRY_DELAY_MAX));
    }
}

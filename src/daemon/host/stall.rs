//! Decides whether a thread that does not reply hangs, or only lacks processor time.
//!
//! Time alone proves nothing on an overloaded or paused machine. So a stall counts the samples in which the thread was blocked and
//! had not run, and the processor time that it has used.

use std::time::Duration;

use nix::unistd::Pid;
use shimai_io::thread_state::{Activity, ThreadState};

/// The shortest pause between two samples.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// With the lease and a promotion, clients wait less than the 30 s after which block drivers give up.
const BLOCKED_SAMPLES_MAX: u32 = 10;

/// The processor time after which a thread counts as looping. A pass over a bitmap of many GiB takes less.
const CPU_TIME_MAX: Duration = Duration::from_secs(60);

/// One wait for a thread.
#[derive(Debug, Default)]
pub(crate) struct Stall {
    /// The thread's processor time at the first and at the last sample.
    cpu_times: Option<(Duration, Duration)>,
    blocked_samples: u32,
}

impl Stall {
    /// Samples a thread of this process, and returns whether it hangs.
    pub(crate) fn sample(&mut self, thread: Pid) -> bool {
        ThreadState::of(Pid::this(), thread).is_some_and(|state| self.record(state))
    }

    fn record(&mut self, ThreadState { activity, cpu_time }: ThreadState) -> bool {
        let (first, last) = self.cpu_times.get_or_insert((cpu_time, cpu_time));
        let has_run = std::mem::replace(last, cpu_time) != cpu_time;
        self.blocked_samples += u32::from(activity != Activity::Runnable && !has_run);
        self.blocked_samples >= BLOCKED_SAMPLES_MAX || cpu_time.saturating_sub(*first) >= CPU_TIME_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocked_or_looping_thread_hangs_but_a_starved_or_slow_one_does_not() {
        for (activity, milliseconds_per_sample, expected) in [
            (Activity::Waiting, 0, Some(10)),
            (Activity::Uninterruptible, 0, Some(10)),
            (Activity::Runnable, 1000, Some(61)),
            (Activity::Runnable, 0, None),
            (Activity::Runnable, 30, None),
            (Activity::Uninterruptible, 10, None),
        ] {
            let mut stall = Stall::default();
            let step = Duration::from_millis(milliseconds_per_sample);
            let found = (1..1000).find(|number| stall.record(ThreadState { activity, cpu_time: step * *number }));
            assert_eq!(found, expected, "{activity:?}, {step:?}");
        }
    }
}

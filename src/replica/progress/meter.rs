//! Times the operations of the local disks.

use std::time::Duration;

use shimai_model::time::Instant;
use shimai_wire::progress::DiskTimes;

use super::SLOW_REQUEST;

/// The transfer that counts as one more operation: 128 KiB.
const WORK_SECTORS: u64 = 256;
/// The age from which an operation is stalled although others complete. A snapshot may hold a write for less than that.
const OPERATION_AGE_MAX: Duration = Duration::from_secs(30);

/// The longest of the recent durations.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Peak {
    longest: Kept,
    /// The greatest value and the latest expiry of the durations since `longest`. It applies when that one has expired.
    later: Kept,
}

/// A duration, and when it expires.
#[derive(Clone, Copy, Debug, Default)]
struct Kept {
    value: Duration,
    until: Instant,
}

impl Peak {
    /// Adds a duration. A long one is kept for longer than any timeout that is derived from it.
    #[inline]
    pub(crate) fn add(&mut self, now: Instant, value: Duration) {
        if self.longest.until <= now {
            self.longest = std::mem::take(&mut self.later);
        }
        let until = now + Duration::from_secs(10).max(6 * value);
        if value >= self.at(now) {
            *self = Self { longest: Kept { value, until }, later: Kept::default() };
        } else {
            self.later = Kept { value: value.max(self.later.value), until: until.max(self.later.until) };
        }
    }

    #[inline]
    pub(crate) fn at(self, now: Instant) -> Duration {
        let kept = if now < self.longest.until { self.longest } else { self.later };
        if now < kept.until { kept.value } else { Duration::ZERO }
    }
}

/// The time that some intervals cover, which are added in the order of their ends. No moment counts twice.
#[derive(Debug, Default)]
struct Coverage {
    nanoseconds: u64,
    until: Instant,
}

impl Coverage {
    #[inline]
    fn add(&mut self, since: Instant, now: Instant) {
        self.nanoseconds += now.as_nanos().saturating_sub(since.max(self.until).as_nanos());
        self.until = now;
    }
}

/// What a disk operation does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// A read that a local application waits for.
    ApplicationRead,
    /// Any other read.
    Read,
    /// A write or flush that an application may wait for.
    Application,
    /// Any other write or flush.
    Background,
    /// The flush of a probe. It may complete on a disk that takes no writes.
    Probe,
}

/// A disk operation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Operation {
    pub(crate) volume: usize,
    pub(crate) class: Class,
    pub(crate) since: Instant,
}

impl Operation {
    /// Reads and writes of each volume make progress separately: a frozen file system still completes reads.
    fn queue(self) -> usize {
        3 * self.volume
            + match self.class {
                Class::Application | Class::Background => 0,
                Class::ApplicationRead | Class::Read => 1,
                Class::Probe => 2,
            }
    }
}

/// The timings of the local disks.
#[derive(Debug, Default)]
pub(crate) struct DiskMeter {
    completed: u64,
    busy: Coverage,
    slow: Coverage,
    peak: Peak,
    /// The last completion in each queue.
    progress: Vec<Instant>,
}

impl DiskMeter {
    #[inline]
    pub(crate) fn on_completed(&mut self, now: Instant, operation: Operation) {
        let time = now.since(operation.since);
        self.completed += 1;
        self.busy.add(operation.since, now);
        self.peak.add(now, time);
        if time >= SLOW_REQUEST && matches!(operation.class, Class::Application | Class::ApplicationRead) {
            self.slow.add(operation.since, now);
        }
        if self.progress.len() <= operation.queue() {
            self.progress.resize(operation.queue() + 1, Instant::default());
        }
        self.progress[operation.queue()] = now;
    }

    /// Forgets the longest operation. The hang for which this copy was left behind must not excuse another copy's.
    pub(crate) fn forget_peak(&mut self) {
        self.peak = Peak::default();
    }

    /// The timings at `now`, when the disks have transferred `sectors` in all.
    pub(crate) fn times(&self, now: Instant, sectors: u64, in_flight: impl Iterator<Item = Operation>) -> DiskTimes {
        let stall = |it: Operation| {
            now.since(
                self.progress
                    .get(it.queue())
                    .map_or(it.since, |at| (*at).clamp(it.since, it.since + OPERATION_AGE_MAX)),
            )
        };
        DiskTimes {
            work: self.completed + sectors / WORK_SECTORS,
            busy: Duration::from_nanos(self.busy.nanoseconds),
            slow: Duration::from_nanos(self.slow.nanoseconds),
            peak: self.peak.at(now),
            stall: in_flight.map(stall).max().unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::default() + Duration::from_secs(seconds)
    }

    fn operation(volume: usize, class: Class) -> Operation {
        Operation { volume, class, since: at(1) }
    }

    #[test]
    fn expired_peak_falls_to_the_longest_later_duration() {
        let mut peak = Peak::default();
        for (now, seconds) in [(0, 4), (20, 3), (21, 1)] {
            peak.add(at(now), Duration::from_secs(seconds));
        }
        assert_eq!([23, 24, 37, 38].map(|now| peak.at(at(now)).as_secs()), [4, 3, 3, 0]);
        peak.add(at(30), Duration::from_secs(2));
        assert_eq!([37, 38, 42].map(|now| peak.at(at(now)).as_secs()), [3, 2, 0]);
    }

    #[test]
    fn only_a_write_to_the_same_volume_ends_the_stall_of_a_write() {
        for (volume, class, stall) in [(0, Class::Read, 4), (1, Class::Application, 4), (0, Class::Background, 1)] {
            let mut meter = DiskMeter::default();
            meter.on_completed(at(4), operation(volume, class));
            assert_eq!(meter.times(at(5), 0, [operation(0, Class::Application)].into_iter()).stall.as_secs(), stall);
        }
    }

    #[test]
    fn parallel_operations_count_once_and_a_resync_is_never_slow() {
        let mut meter = DiskMeter::default();
        for (end, class) in [(2, Class::Application), (3, Class::Application), (4, Class::Background)] {
            meter.on_completed(at(end), operation(0, class));
        }
        let times = meter.times(at(5), 512, std::iter::empty());
        assert_eq!([times.work, times.busy.as_secs(), times.slow.as_secs(), times.peak.as_secs()], [5, 3, 2, 3]);
        assert_eq!(meter.times(at(22), 0, std::iter::empty()).peak, Duration::ZERO);
    }
}

//! Recognizes logs among the writes of a volume: sequential streams that grow by little between two syncs.
//!
//! This only chooses the ranges for `zero_ahead`. A wrong guess costs a write of zeroes, and never data.

use std::ops::Range;

/// The number of streams that are tracked: several logs, and the other writes between two of their commits.
const STREAMS_MAX: usize = 16;

/// How far from a stream's end its next write may start. A log rewrites its last page, and a client reorders requests.
const SLACK_BYTES: u64 = 32 << 10;

/// The most that a log grows between two syncs. For a faster writer, writing every block twice costs too much.
const COMMIT_BYTES_MAX: u64 = 64 << 10;

/// The number of consecutive small commits that make a stream a log.
const COMMITS_MIN: u64 = 8;

/// The limits of one range. It grows with the log, so that a short log fills few of the holes that resyncs skip.
const RANGE_BYTES_MIN: u64 = 256 << 10;
const RANGE_BYTES_MAX: u64 = 1 << 20;

/// The alignment of a range, which is the largest block size of ext4 and XFS.
const UNIT_BYTES: u64 = 64 << 10;

/// For how many other writes a committing stream keeps its slot, such as those of a database's checkpoint.
const KEPT_WRITES: u64 = 4096;

#[derive(Debug, Default)]
pub(super) struct LogStreams {
    streams: [Stream; STREAMS_MAX],
    writes: u64,
    syncs: u64,
}

#[derive(Debug, Default)]
pub(super) struct Stream {
    /// The end of the furthest write.
    end: u64,
    /// `LogStreams::syncs` when the stream last grew, and its growth since that sync.
    syncs: u64,
    unsynced_bytes: u64,
    /// The consecutive small commits that have made it grow.
    commits: u64,
    /// The end of the last range that was taken.
    zeroed_end: u64,
    /// A value of `LogStreams::writes`. A new stream replaces the one with the lowest.
    kept_until: u64,
}

impl LogStreams {
    /// Records the completion of a sync or a durable write. Queued FUA writes share one, so they count as one commit.
    pub(super) fn on_sync(&mut self) {
        self.syncs += 1;
    }

    /// Records a write, and returns the stream that it continues or starts.
    pub(super) fn on_write(&mut self, bytes: Range<u64>) -> &mut Stream {
        self.writes += 1;
        let Some(index) = self.streams.iter().position(|it| it.end.abs_diff(bytes.start) <= SLACK_BYTES) else {
            let oldest = self.streams.iter_mut().min_by_key(|it| it.kept_until).expect("the array is not empty");
            *oldest = Stream { end: bytes.end, syncs: self.syncs, kept_until: self.writes, ..Stream::default() };
            return oldest;
        };
        let stream = &mut self.streams[index];
        if bytes.end > stream.end {
            stream.grow(bytes.end, self.syncs);
        }
        stream.kept_until = self.writes + if stream.commits > 1 { KEPT_WRITES } else { 0 };
        stream
    }
}

impl Stream {
    fn grow(&mut self, end: u64, syncs: u64) {
        if self.syncs != syncs {
            (self.syncs, self.unsynced_bytes, self.commits) = (syncs, 0, self.commits + 1);
        }
        self.unsynced_bytes += end - self.end;
        self.end = end;
        if self.unsynced_bytes > COMMIT_BYTES_MAX {
            self.commits = 0;
        }
    }

    /// Returns the next range, once, if the stream is a log and less than a range is zeroed ahead of it.
    pub(super) fn take_range_to_zero(&mut self) -> Option<Range<u64>> {
        let bytes = (self.commits / 4 * UNIT_BYTES).clamp(RANGE_BYTES_MIN, RANGE_BYTES_MAX);
        if self.commits < COMMITS_MIN || self.zeroed_end >= self.end + bytes {
            return None;
        }
        // The first range leaves a gap, so that the next commit does not wait for it.
        let start = self.zeroed_end.max((self.end + SLACK_BYTES).next_multiple_of(UNIT_BYTES));
        self.zeroed_end = start + bytes;
        Some(start..self.zeroed_end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: u64 = 4096;

    /// Runs 1,000 commits, each with the writes `(first block, blocks)`. Returns the zeroed ranges, and how many writes
    /// from the 200th commit on were outside them.
    fn run(writes_of: impl Fn(u64) -> Vec<(u64, u64)>) -> (Vec<Range<u64>>, usize) {
        let mut streams = LogStreams::default();
        let mut zeroed = Vec::<Range<u64>>::new();
        let mut misses = 0;
        for commit in 0..1000 {
            for (first, blocks) in writes_of(commit) {
                let end = (first + blocks) * BLOCK;
                misses += usize::from(commit >= 200 && !zeroed.iter().any(|it| it.contains(&(end - 1))));
                if let Some(range) = streams.on_write(first * BLOCK..end).take_range_to_zero() {
                    assert!(end < range.start && range.end <= end + 2 * RANGE_BYTES_MAX);
                    assert!(zeroed.iter().all(|it| it.end <= range.start || range.end <= it.start));
                    zeroed.push(range);
                }
            }
            streams.on_sync();
        }
        (zeroed, misses)
    }

    fn scattered(number: u64) -> (u64, u64) {
        ((1 << 30) + number * 7919 % 100_003 * 64, 1)
    }

    #[test]
    fn logs_write_only_into_zeroed_ranges() {
        assert_eq!(run(|n| vec![(n, 1)]).1, 0, "appends");
        assert_eq!(run(|n| vec![(16 * n, 16)]).1, 0, "the largest commits");
        assert_eq!(run(|n| vec![(n / 5 * 2, 2)]).1, 0, "rewrites of the last page");
        assert_eq!(run(|n| vec![(4 * n + 2, 2), (4 * n, 2)]).1, 0, "reordered writes");
        assert_eq!(run(|n| (0..6).map(|log| ((log << 20) + n, 1)).collect()).1, 0, "six logs");
    }

    #[test]
    fn log_survives_bursts_of_scattered_writes() {
        let burst = |n: u64| (0..if n % 10 == 9 { 100 } else { 0 }).map(move |it| scattered(100 * n + it));
        assert_eq!(run(|n| burst(n).chain([(n, 1)]).collect()).1, 80 * 100);
    }

    #[test]
    fn other_writers_get_no_zeroes() {
        assert_eq!(run(|n| vec![scattered(n)]).0, []);
        assert_eq!(run(|_| vec![(100, 1)]).0, [], "overwrites");
        assert_eq!(run(|n| vec![(32 * n, 32)]).0, [], "large writes");
        assert_eq!(run(|n| (0..32).map(|it| (32 * n + it, 1)).collect()).0, [], "rare syncs");
    }
}

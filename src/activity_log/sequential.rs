//! Recognizes sequential writers, so that their next extents can be logged before the writes arrive.

use std::ops::Range;

use shimai_model::units::ExtentIndex;

/// The number of writers that are recognized at once.
const WRITERS_MAX: usize = 8;
/// The number of consecutive extents after which a writer counts as sequential. One write can touch two.
const RUN_MIN: u32 = 3;
/// The most extents that are logged ahead of a writer: 64 MiB, half of which lasts 10 ms at 3 GiB/s.
const AHEAD_MAX: u32 = 16;

#[derive(Clone, Copy, Debug, Default)]
struct Writer {
    /// The extent after the one that it wrote last.
    next: u32,
    /// The number of consecutive extents that it has written, up to [`AHEAD_MAX`].
    run: u32,
    /// The end of the extents that were predicted for it.
    predicted_end: u32,
}

/// The positions of the latest writers.
#[derive(Clone, Debug, Default)]
pub(super) struct SequentialWriters {
    writers: [Writer; WRITERS_MAX],
    /// The entry that the next new writer replaces.
    oldest: usize,
}

impl SequentialWriters {
    /// Notes a write that ends in `extent`. Returns the extents to log ahead, once half of the earlier ones are used.
    #[inline]
    pub(super) fn on_write(&mut self, extent: ExtentIndex) -> Option<Range<u32>> {
        let next = extent.0 + 1;
        let near = self.writers.iter_mut().filter(|writer| next.wrapping_sub(writer.next) <= 1);
        // A writer that reaches the last position of another one keeps its own run.
        let Some(writer) = near.min_by_key(|writer| (AHEAD_MAX - writer.run, writer.next)) else {
            self.writers[self.oldest] = Writer { next, run: 1, predicted_end: 0 };
            self.oldest = (self.oldest + 1) % WRITERS_MAX;
            return None;
        };
        if writer.next == next {
            return None;
        }
        (writer.next, writer.run) = (next, AHEAD_MAX.min(writer.run + 1));
        if writer.run < RUN_MIN || writer.predicted_end > next + writer.run / 2 {
            return None;
        }
        let start = writer.predicted_end.max(next);
        writer.predicted_end = next + writer.run;
        Some(start..writer.predicted_end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn predictions(extents: impl IntoIterator<Item = u32>) -> Vec<Range<u32>> {
        let mut writers = SequentialWriters::default();
        extents.into_iter().filter_map(|extent| writers.on_write(ExtentIndex(extent))).collect()
    }

    #[test]
    fn interleaved_sequential_writers_get_growing_predictions() {
        let found = predictions((0..5).flat_map(|step| [10 + step, 500 + step, 10 + step]));
        assert_eq!(found, [13..16, 503..506, 16..18, 506..508]);
    }

    #[test]
    fn scattered_and_repeated_writes_get_no_prediction() {
        assert!(predictions([7, 7, 8, 8, 7, 30, 29, 28, 0, 1, 100, 102, 104]).is_empty());
    }
}

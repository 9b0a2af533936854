//! How far the copy of a snapshot has got, and how large its next step is.

use std::ops::Range;
use std::time::Duration;

use shimai_model::time::Instant;
use shimai_replica::checkpoints::{Changes, GRANULE_BYTES};

use super::copy_before_write::PIECE_BYTES;

/// How long after a held write the copy expects another one.
const BUSY_TIME: Duration = Duration::from_millis(20);

pub(super) struct CopyPosition {
    /// Everything below this offset is copied.
    pub(super) position: u64,
    /// The granules beyond `position` that were copied for a write.
    ahead: Changes,
}

impl CopyPosition {
    pub(super) fn new(bytes: u64) -> Self {
        Self { position: 0, ahead: Changes::new(bytes) }
    }

    pub(super) fn mark_ahead(&mut self, bytes: Range<u64>) {
        self.ahead.mark(bytes);
    }

    /// The parts of a range that are not copied yet.
    pub(super) fn missing(&self, bytes: Range<u64>) -> Vec<Range<u64>> {
        let mut start = bytes.start.max(self.position).min(bytes.end);
        let end = bytes.end;
        let copied = self.ahead.within(start..end).chain(std::iter::once(end..end));
        copied
            .map(|copied| std::mem::replace(&mut start, copied.end)..copied.start)
            .filter(|it| !it.is_empty())
            .collect()
    }
}

/// Chooses the size of the pieces that no write has asked for. The next write waits for the piece that is being copied.
///
/// While writes are being held, a piece takes about as long as saving their old data did. On an SSD that is one granule. On a
/// rotating disk, a large piece takes hardly longer than a small one, so the copy keeps its speed there.
pub(super) struct Pace {
    pub(super) piece_bytes: u64,
    /// When old data was last saved for writes, and how long that took.
    last_save: Option<(Instant, Duration)>,
}

impl Pace {
    pub(super) const fn new() -> Self {
        Self { piece_bytes: PIECE_BYTES, last_save: None }
    }

    pub(super) fn on_saved(&mut self, began: Instant, now: Instant) {
        self.last_save = Some((now, now.since(began)));
    }

    pub(super) fn on_piece(&mut self, began: Instant, now: Instant) {
        let share = self.last_save.filter(|(at, _)| began.since(*at) < BUSY_TIME).map(|(_, time)| time);
        self.piece_bytes = match share {
            Some(share) if now.since(began) > share * 3 / 2 => GRANULE_BYTES.max(self.piece_bytes / 2),
            Some(share) if now.since(began) > share => self.piece_bytes,
            _ => PIECE_BYTES.min(2 * self.piece_bytes),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The size of a piece after `turns` on a disk that takes `access` for each request and 100 µs for each granule.
    fn piece_after(pace: &mut Pace, turns: u32, access: Duration, has_writes: bool) -> u64 {
        let time = |bytes: u64| access + Duration::from_micros(100 * bytes / GRANULE_BYTES);
        let mut now = pace.last_save.map_or(Instant::default(), |(at, _)| at + BUSY_TIME);
        for _ in 0..turns {
            if has_writes {
                pace.on_saved(now, now + time(GRANULE_BYTES));
                now = now + time(GRANULE_BYTES);
            }
            let began = now;
            now = now + time(pace.piece_bytes);
            pace.on_piece(began, now);
        }
        pace.piece_bytes
    }

    #[test]
    fn pieces_shrink_only_while_writes_wait_and_only_if_that_saves_time() {
        let mut pace = Pace::new();
        let fast = Duration::from_micros(20);
        assert!(piece_after(&mut pace, 9, fast, true) <= 2 * GRANULE_BYTES);
        assert_eq!(piece_after(&mut pace, 4, fast, false), PIECE_BYTES);
        assert_eq!(piece_after(&mut pace, 9, Duration::from_millis(10), true), PIECE_BYTES);
    }
}

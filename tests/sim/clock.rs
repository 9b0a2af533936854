//! A host's clock: it has a rate of its own, and may stand still.

use shimai::model::time::Instant;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    permille: u64,
    /// At this true time it showed `reading`.
    since: u64,
    reading: u64,
    pub(crate) is_still: bool,
}

impl Clock {
    pub(crate) fn new(permille: u64, reading: u64) -> Self {
        Self { permille, since: 0, reading, is_still: false }
    }

    pub(crate) fn read(&self, now: u64) -> Instant {
        Instant::from_nanos(self.reading + if self.is_still { 0 } else { (now - self.since) * self.permille / 1000 })
    }

    /// The first true time at which it shows at least this.
    pub(crate) fn when(&self, reading: Instant) -> u64 {
        let ahead = reading.as_nanos().saturating_sub(self.reading).min(u64::MAX / 4000);
        self.since + (ahead * 1000).div_ceil(self.permille)
    }

    pub(crate) fn set_still(&mut self, now: u64, is_still: bool) {
        if self.is_still != is_still {
            *self = Self { since: now, reading: self.read(now).as_nanos(), is_still, ..*self };
        }
    }
}

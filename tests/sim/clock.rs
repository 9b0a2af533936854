//! A simulated host clock, which runs at its own rate and can be frozen.

use shimai_model::time::Instant;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    permille: u64,
    /// The true time at which the clock showed `reading`.
    since: u64,
    reading: u64,
    pub(crate) is_frozen: bool,
}

impl Clock {
    pub(crate) fn new(permille: u64, reading: u64) -> Self {
        Self { permille, since: 0, reading, is_frozen: false }
    }

    pub(crate) fn read(&self, now: u64) -> Instant {
        Instant::from_nanos(self.reading + if self.is_frozen { 0 } else { (now - self.since) * self.permille / 1000 })
    }

    /// Returns the first true time at which the clock shows at least `reading`.
    pub(crate) fn when(&self, reading: Instant) -> u64 {
        let ahead = reading.as_nanos().saturating_sub(self.reading).min(u64::MAX / 4000);
        self.since + (ahead * 1000).div_ceil(self.permille)
    }

    pub(crate) fn set_frozen(&mut self, now: u64, is_frozen: bool) {
        if self.is_frozen != is_frozen {
            *self = Self { since: now, reading: self.read(now).as_nanos(), is_frozen, ..*self };
        }
    }
}

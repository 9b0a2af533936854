//! A limit on the work in flight that follows the latency of the completed requests.

/// The limit and its use, in any unit. The limit at most doubles or halves per round trip.
#[derive(Debug)]
pub(super) struct Window {
    size: f64,
    least: f64,
    used: u64,
}

impl Window {
    pub(super) fn new(least: u64, size: u64) -> Self {
        Self { size: size as f64, least: least as f64, used: 0 }
    }

    pub(super) fn size(&self) -> u64 {
        self.size as u64
    }

    pub(super) fn has_room(&self) -> bool {
        (self.used as f64) < self.size
    }

    /// Adds a request, and returns the amount in flight.
    pub(super) fn add(&mut self, amount: u64) -> u64 {
        self.used += amount;
        self.used
    }

    pub(super) fn remove(&mut self, amount: u64) {
        self.used -= amount;
    }

    /// Removes a request for which `add` returned `in_flight`, and moves the limit towards the amount that would have
    /// met the target latency. `headroom` is that target divided by the request's latency. The limit grows only up to
    /// `most`, and only while it is used.
    pub(super) fn complete(&mut self, amount: u64, in_flight: u64, headroom: f64, most: u64) {
        self.remove(amount);
        let wanted = in_flight as f64 * headroom.min(2.0);
        let step = amount as f64;
        self.size = if headroom >= 1.0 {
            wanted.min(most as f64).clamp(self.size, self.size + step)
        } else {
            wanted.clamp(self.size - step / 2.0, self.size).max(self.least)
        };
    }
}

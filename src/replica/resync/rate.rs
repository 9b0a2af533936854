//! DRBD's dynamic resync rate controller, which decides how much to request in each tick.
//!
//! It keeps `want` sectors in flight and spreads each correction over a planning horizon (drbd-semantics: "Rate
//! control"). With `c-plan-ahead 0` the rate is fixed.

use std::time::Duration;

use shimai_model::time::Instant;

use crate::peer::PeerCounters;
use crate::settings::ResyncSettings;

/// The interval between two runs of the controller.
pub(crate) const TICK: Duration = Duration::from_millis(100);

/// The application I/O per tick, in sectors, above which the resync is throttled to its minimum rate.
const BUSY_SECTORS: u64 = 64;

/// True if background I/O must be throttled: applications keep the disk busy, and it runs above `c-min-rate`. Call it
/// once per tick. The rate is computed from the blocks `left` now and at `mark`.
pub(crate) fn must_throttle(
    settings: &ResyncSettings,
    counters: &mut PeerCounters,
    now: Instant,
    mark: (Instant, u64),
    left: u64,
) -> bool {
    let min_rate_kib = u64::from(settings.min_rate_kib);
    let sectors = std::mem::take(&mut counters.application_sectors);
    let (since, before) = mark;
    let millis = now.since(since).as_millis().max(1) as u64;
    let rate_kib = before.saturating_sub(left) * 4 * 1000 / millis;
    min_rate_kib > 0 && sectors > BUSY_SECTORS && rate_kib > min_rate_kib
}

/// Converts a rate in KiB/s to sectors per tick: 2 sectors per KiB, ten ticks per second.
const fn sectors_per_tick(rate_kib: u32) -> i64 {
    rate_kib as i64 * 2 / 10
}

/// The most sectors per tick. Unlimited without a `c-max-rate`.
fn ceiling(settings: &ResyncSettings) -> i64 {
    if settings.max_rate_kib == 0 { i64::MAX } else { sectors_per_tick(settings.max_rate_kib) }
}

/// The state of the resync rate controller.
#[derive(Debug)]
pub(crate) struct Controller {
    settings: ResyncSettings,
    /// A ring with one correction in sectors per future tick.
    plan: Vec<i64>,
    head: usize,
    plan_total: i64,
    /// Sectors requested and not yet received.
    in_flight: i64,
    /// Sectors received since the last tick.
    arrived: i64,
    /// The sectors that the last tick allowed, for status output.
    budget: u64,
}

impl Controller {
    pub(crate) fn new(settings: ResyncSettings) -> Self {
        let steps = settings.plan_ahead.max(1) as usize;
        Self { settings, plan: vec![0; steps], head: 0, plan_total: 0, in_flight: 0, arrived: 0, budget: 0 }
    }

    /// Switches to new settings, and discards the plan made under the old ones.
    pub(crate) fn adopt(&mut self, settings: ResyncSettings) {
        let Self { in_flight, arrived, budget, .. } = *self;
        *self = Self { in_flight, arrived, budget, ..Self::new(settings) };
    }

    pub(super) fn settings(&self) -> ResyncSettings {
        self.settings
    }

    /// Records that sectors were requested.
    pub(crate) fn requested(&mut self, sectors: u64) {
        self.in_flight += sectors as i64;
    }

    /// Records that requested sectors arrived or were refused.
    pub(crate) fn arrived(&mut self, sectors: u64) {
        self.arrived += sectors as i64;
    }

    /// The most that may be requested in one tick, in sectors.
    pub(crate) fn ceiling_sectors(&self) -> u64 {
        ceiling(&self.settings).max(8) as u64
    }

    /// The sectors to keep in flight by requesting more as soon as data arrives. 0 means that only ticks send requests.
    pub(crate) fn fill_sectors(&self) -> u64 {
        if self.settings.plan_ahead == 0 { 0 } else { u64::from(self.settings.fill_target) }
    }

    /// The last tick's budget as a rate in KiB/s.
    pub(crate) fn want_kib_per_s(&self) -> u64 {
        self.budget * 10 / 2
    }

    /// How many sectors to request now. Called once a tick.
    pub(crate) fn budget_sectors(&mut self) -> u64 {
        self.budget = self.next_budget();
        self.budget
    }

    fn next_budget(&mut self) -> u64 {
        if self.settings.plan_ahead == 0 {
            self.in_flight -= std::mem::take(&mut self.arrived);
            return sectors_per_tick(self.settings.rate_kib).max(8) as u64;
        }
        let steps = self.plan.len() as i64;
        let arrived = std::mem::take(&mut self.arrived);
        let idle = self.in_flight == 0;
        self.in_flight -= arrived;
        let want = if idle && arrived == 0 {
            sectors_per_tick(self.settings.rate_kib) * steps
        } else if self.settings.fill_target != 0 {
            i64::from(self.settings.fill_target)
        } else {
            arrived * i64::from(self.settings.delay_target)
        };
        let correction = (want - self.in_flight - self.plan_total) / steps;
        for slot in &mut self.plan {
            *slot += correction;
        }
        self.plan_total += correction * steps;
        let current = std::mem::take(&mut self.plan[self.head]);
        self.head = (self.head + 1) % self.plan.len();
        self.plan_total -= current;
        (arrived + current).clamp(0, ceiling(&self.settings)) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_with_immediate_replies_stays_under_c_max_rate() {
        let mut controller = Controller::new(ResyncSettings::DEFAULT);
        let mut last = 0;
        for _ in 0..200 {
            last = controller.budget_sectors();
            controller.requested(last);
            controller.arrived(last);
        }
        assert!(last > 0 && last <= 20_480, "{last} sectors a tick");
    }

    #[test]
    fn new_settings_apply_next_tick_and_keep_the_in_flight_count() {
        let mut controller = Controller::new(ResyncSettings::DEFAULT);
        controller.budget_sectors();
        controller.requested(500);
        controller.adopt(ResyncSettings { plan_ahead: 300, max_rate_kib: 100, ..ResyncSettings::DEFAULT });
        assert_eq!((controller.plan.len(), controller.in_flight), (300, 500));
        controller.arrived(500);
        assert_eq!(controller.budget_sectors(), 20, "100 KiB/s");
        controller.adopt(ResyncSettings { plan_ahead: 0, rate_kib: 500, ..ResyncSettings::DEFAULT });
        assert_eq!(controller.budget_sectors(), 100);
    }

    #[test]
    fn rate_without_c_max_rate_grows_with_the_received_data() {
        let settings = ResyncSettings { max_rate_kib: 0, fill_target: 1 << 20, ..ResyncSettings::DEFAULT };
        let mut controller = Controller::new(settings);
        let mut last = 0;
        for _ in 0..200 {
            last = controller.budget_sectors();
            controller.requested(last);
            controller.arrived(last);
        }
        assert!(last > 20_480, "{last} sectors a tick");
        assert_eq!(controller.ceiling_sectors(), i64::MAX as u64);
    }

    #[test]
    fn rate_is_fixed_without_c_plan_ahead() {
        let mut controller = Controller::new(ResyncSettings { plan_ahead: 0, ..ResyncSettings::DEFAULT });
        assert_eq!(controller.budget_sectors(), 50);
        assert_eq!(controller.budget_sectors(), 50);
    }
}

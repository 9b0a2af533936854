//! When a copy that was left behind may return, and the schedule of the probes that decide it.

use std::time::Duration;

use shimai_model::copies::CopyFault;
use shimai_model::time::Instant;

use super::SLOW_REQUEST;

/// The pause between two probes of one copy.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// How long the result of a probe describes the copy.
const PROBE_VALIDITY: Duration = Duration::from_millis(2500);
/// How long a copy stays away at least after its first, second and later faults, in seconds.
const BACK_OFF: [u64; 5] = [1, 8, 30, 120, 300];
/// The time after a copy's return from which a fault counts as its first again.
const RELAPSE_PERIOD: Duration = Duration::from_secs(300);
/// The consecutive probes that a copy must pass.
const PASSES: u32 = 2;

/// The probes of one copy. At most one is running.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Probes {
    running_since: Option<Instant>,
    /// When the last probe ended, and the time that the disks took, if there were any.
    last: Option<(Instant, Option<Duration>)>,
}

impl Probes {
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.running_since.is_none() && self.last.is_none_or(|(at, _)| now.since(at) >= PROBE_INTERVAL)
    }

    pub(crate) fn begin(&mut self, now: Instant) {
        self.running_since = Some(now);
    }

    pub(crate) fn running_for(&self, now: Instant) -> Option<Duration> {
        self.running_since.map(|since| now.since(since))
    }

    pub(crate) fn end(&mut self, now: Instant, time: Option<Duration>) {
        *self = Self { running_since: None, last: Some((now, time)) };
    }

    /// The time that the disks took for a probe that has just ended.
    pub(crate) fn result(&self, now: Instant) -> Option<Duration> {
        self.last.filter(|(at, _)| now.since(*at) <= PROBE_VALIDITY)?.1
    }
}

/// What a Primary remembers of one peer's faults.
#[derive(Debug, Default)]
pub(crate) struct Probation {
    /// The fault for which the copy is kept away.
    fault: Option<CopyFault>,
    not_before: Instant,
    passes: u32,
    /// The number of recent faults, and when the copy was last allowed to return.
    faults: usize,
    returned_at: Instant,
}

impl Probation {
    pub(crate) fn fault(&self) -> Option<CopyFault> {
        self.fault
    }

    pub(crate) fn on_fault(&mut self, now: Instant, fault: CopyFault) {
        let earlier = if now.since(self.returned_at) < RELAPSE_PERIOD { self.faults } else { 0 };
        (self.faults, self.passes, self.returned_at) = (earlier + 1, 0, now);
        // A new connection proves that a silent link works again. Only a link that keeps failing must wait.
        if let Some(level) = earlier.checked_sub(usize::from(fault == CopyFault::LinkSilent)) {
            self.not_before = now + Duration::from_secs(BACK_OFF[level.min(BACK_OFF.len() - 1)]);
            self.fault = Some(fault);
        }
    }

    /// True if probes count by now. `is_needed` means that the other copies do not reach the minimum.
    pub(crate) fn wants_probe(&self, now: Instant, is_needed: bool) -> bool {
        self.fault.is_some() && (is_needed || now >= self.not_before)
    }

    /// Takes the time of the copy's probe, and the longest one among the copies in service.
    pub(crate) fn on_probed(&mut self, time: Option<Duration>, reference: Duration) {
        let is_fast = time.is_some_and(|time| time < SLOW_REQUEST.max(2 * reference));
        self.passes = if is_fast || self.fault.is_some_and(CopyFault::is_of_link) { self.passes + 1 } else { 0 };
    }

    /// Ends the probation, and returns true, if the copy has recovered or is needed. A link that carries no data is of no
    /// use even then.
    pub(crate) fn try_end(&mut self, now: Instant, is_needed: bool) -> bool {
        let passes = if is_needed { u32::from(self.fault == Some(CopyFault::LinkStalled)) } else { PASSES };
        let has_ended = self.passes >= passes && self.fault.take().is_some();
        if has_ended {
            self.returned_at = now;
        }
        has_ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAST: Duration = Duration::from_millis(5);
    const SLOW: Duration = Duration::from_millis(500);

    fn at(seconds: u64) -> Instant {
        Instant::default() + Duration::from_secs(seconds)
    }

    fn after(fault: CopyFault) -> Probation {
        let mut probation = Probation::default();
        probation.on_fault(at(0), fault);
        probation
    }

    #[test]
    fn disk_returns_after_two_consecutive_probes_that_are_fast_or_like_the_others() {
        let mut probation = after(CopyFault::DiskSlow);
        for time in [Some(FAST), Some(SLOW), Some(FAST), None, Some(FAST)] {
            probation.on_probed(time, FAST);
            assert!(!probation.try_end(at(9), false));
        }
        probation.on_probed(Some(SLOW), SLOW);
        assert!(probation.try_end(at(9), false));
    }

    #[test]
    fn needed_copy_returns_at_once_unless_its_link_carries_no_data() {
        assert!(after(CopyFault::DiskSlow).try_end(at(0), true));
        let mut probation = after(CopyFault::LinkStalled);
        assert!(!probation.try_end(at(0), true) && probation.wants_probe(at(0), true));
        probation.on_probed(Some(SLOW), FAST);
        assert!(probation.try_end(at(0), true));
    }

    #[test]
    fn back_off_grows_with_each_relapse_and_is_forgotten_after_a_healthy_period() {
        let mut probation = Probation::default();
        let mut now = 0;
        for (healthy, back_off) in [(0, 1), (20, 8), (20, 30), (20, 120), (20, 300), (20, 300), (300, 1)] {
            probation.on_fault(at(now + healthy), CopyFault::DiskHung);
            now += healthy + back_off;
            assert!(!probation.wants_probe(at(now - 1), false) && probation.wants_probe(at(now), false));
            assert!(probation.try_end(at(now), true));
        }
    }

    #[test]
    fn silent_link_is_on_probation_from_its_second_fault() {
        let mut probation = after(CopyFault::LinkSilent);
        assert_eq!(probation.fault(), None);
        probation.on_fault(at(20), CopyFault::LinkSilent);
        assert_eq!(probation.fault(), Some(CopyFault::LinkSilent));
    }
}

//! Turns the successive checksum counters of a volume into storage events.
//!
//! A failing disk can damage thousands of blocks, and the timeline keeps 300 events. So a rising counter is reported
//! only when it has grown tenfold, or after a quiet period.

use shimai_cluster::state::timeline::EventKind;
use shimai_cluster::status::Timestamp;
use shimai_control::checksums::ChecksumStatus;

/// The seconds after which any rise of a counter is reported again.
const QUIET_SECONDS: u64 = 600;

/// What the previous observations of one volume showed.
#[derive(Debug, Default)]
pub(super) struct ChecksumTracker {
    /// The latest status. `None` while the volume has no table.
    status: Option<ChecksumStatus>,
    healed: Counter,
    bad: Counter,
    /// The healed blocks of which it is certain that neither the running nor the next scrub has found them.
    healed_before_scrub: u64,
    /// The healed blocks that are no warning. Those that a scrub has found stay one until the next scrub.
    healed_and_checked: u64,
    /// The number of lost checksums at the end of the last scrub.
    lost_at_scrub: u64,
}

/// What reads a disk, apart from its own scrub. A verify of the whole disk counts as a scrub when it ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reader {
    Clients,
    Verify,
    /// The Primary, which does not tell the Secondaries of a multi-copy volume that it verifies.
    Peer,
}

/// The latest value of a counter, and the value that was reported last with its time.
#[derive(Debug, Default)]
struct Counter {
    latest: u64,
    reported: u64,
    at: u64,
}

impl Counter {
    fn is_due(&mut self, count: u64, now: u64) -> bool {
        let has_risen = count > std::mem::replace(&mut self.latest, count);
        let is_due = has_risen && (count / 10 >= self.reported || now.abs_diff(self.at) >= QUIET_SECONDS);
        if is_due {
            (self.reported, self.at) = (count, now);
        }
        is_due
    }
}

impl ChecksumTracker {
    /// The events since the previous observation, each with its detail.
    pub(super) fn observe(
        &mut self,
        status: Option<&ChecksumStatus>,
        reader: Reader,
        now: Timestamp,
    ) -> Vec<(EventKind, String)> {
        let before = std::mem::replace(&mut self.status, status.cloned());
        let mut events = Vec::new();
        let Some(status) = status else { return events };
        let healed = status.healed_blocks;
        let bad = status.bad_blocks;
        if self.healed.is_due(healed, now.0) {
            events.push((EventKind::BlocksHealed, format!("{healed} since the volume started there")));
        }
        // A scrub finds damage faster than the peers heal it.
        let is_scrubbing = status.scrub_percent.is_some() || reader == Reader::Verify;
        if let (true, Some(offset)) = (!is_scrubbing && self.bad.is_due(bad, now.0), status.bad_offsets.first()) {
            events.push((EventKind::BlocksBad, format!("{bad}, the first at byte {offset}")));
        }
        if status.scrubbed_at_s.is_some() && before.is_some_and(|it| it.scrubbed_at_s != status.scrubbed_at_s) {
            self.healed_and_checked = std::mem::replace(&mut self.healed_before_scrub, healed);
            self.lost_at_scrub = status.lost_checksums;
            events.push((EventKind::ScrubFinished, String::new()));
        }
        if !is_scrubbing && reader == Reader::Clients {
            self.healed_before_scrub = healed;
        }
        events
    }

    /// The latest status, with the number of blocks that were healed since the last scrub began. Its lost checksums count from
    /// the end of that scrub.
    pub(super) fn findings(&self) -> Option<(ChecksumStatus, u64)> {
        let mut status = self.status.clone()?;
        status.lost_checksums = status.lost_checksums.saturating_sub(self.lost_at_scrub);
        let healed = status.healed_blocks.saturating_sub(self.healed_and_checked);
        Some((status, healed))
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn thousand_healed_blocks_make_four_events_and_a_scrub_that_finds_no_more_ends_the_finding() {
        let mut tracker = ChecksumTracker::default();
        let mut status = ChecksumStatus::default();
        let mut count = 0;
        for healed in 0..=1001 {
            status.healed_blocks = healed;
            count += tracker.observe(Some(&status), Reader::Clients, Timestamp(5)).len();
        }
        assert_eq!((count, tracker.findings().unwrap().1), (4, 1001));
        (status.healed_blocks, status.scrubbed_at_s) = (1002, Some(700));
        let kinds = tracker.observe(Some(&status), Reader::Clients, Timestamp(700)).into_iter().map(|(kind, _)| kind);
        assert!(kinds.eq([EventKind::BlocksHealed, EventKind::ScrubFinished]));
        assert_eq!(tracker.findings().unwrap().1, 1);
        status.scrubbed_at_s = Some(800);
        tracker.observe(Some(&status), Reader::Clients, Timestamp(800));
        assert_eq!(tracker.findings().unwrap().1, 0);
    }

    #[test]
    fn damage_that_a_scrub_or_a_verify_heals_is_a_finding_until_the_next_one() {
        for (reader, scrub_percent) in [(Reader::Clients, Some(50)), (Reader::Verify, None), (Reader::Peer, None)] {
            let mut tracker = ChecksumTracker::default();
            let healing = ChecksumStatus { healed_blocks: 9, scrub_percent, ..ChecksumStatus::default() };
            let scrubbed =
                |at| ChecksumStatus { healed_blocks: 12, scrubbed_at_s: Some(at), ..ChecksumStatus::default() };
            let findings = [ChecksumStatus::default(), healing, scrubbed(1), scrubbed(2)].map(|status| {
                tracker.observe(Some(&status), reader, Timestamp(9));
                tracker.findings().unwrap().1
            });
            assert_eq!(findings, [0, 9, 12, 0], "{reader:?}");
        }
    }

    #[test]
    fn bad_blocks_are_an_event_only_after_the_verify_that_may_heal_them() {
        let mut tracker = ChecksumTracker::default();
        let status = ChecksumStatus { bad_blocks: 3, bad_offsets: vec![0], ..ChecksumStatus::default() };
        let events = [Reader::Verify, Reader::Clients].map(|it| tracker.observe(Some(&status), it, Timestamp(9)).len());
        assert_eq!(events, [0, 1]);
    }

    #[test]
    fn lost_checksums_are_a_warning_until_the_next_scrub() {
        let mut tracker = ChecksumTracker::default();
        for (scrubbed_at_s, count) in [(None, 1), (Some(9), 0)] {
            tracker.observe(
                Some(&ChecksumStatus { lost_checksums: 7, scrubbed_at_s, ..ChecksumStatus::default() }),
                Reader::Clients,
                Timestamp(9),
            );
            let (status, healed) = tracker.findings().unwrap();
            assert_eq!(shimai_watch::checksums::warnings("data", "alpha", &status, healed).len(), count);
        }
    }

    #[test]
    fn counter_that_rises_and_falls_is_reported_once_in_a_quiet_period() {
        let mut counter = Counter::default();
        assert!((0..1000).filter(|now| counter.is_due(now % 2, *now)).eq([1, 601]));
    }

    #[test]
    fn scrub_from_before_the_attach_is_no_event() {
        let status = ChecksumStatus { scrubbed_at_s: Some(1), ..ChecksumStatus::default() };
        assert!(ChecksumTracker::default().observe(Some(&status), Reader::Clients, Timestamp(5)).is_empty());
    }
}

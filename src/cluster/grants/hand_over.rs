//! Moves the role of a multi-copy resource away from a Primary that is cut off from its copies.
//!
//! ```text
//! holder: CutOff ─▶ the members probe their links ─▶ one is Ready ─▶ the scheduler promotes it
//! former holder: Unproven, until its own probes reach the minimum or its copy has left the in-sync set
//! ```
//!
//! Each node publishes its [`Reach`] as a transient attribute, which only orders the promotion scores. The role therefore
//! stays where it is unless another node has shown that it can serve, and is allowed to.

use super::copy_tracker::TrackerInput;
use crate::state::catalog::is_online;
use crate::state::grants::copies::CopyRecord;
use crate::state::grants::reach::Reach;
use crate::state::grants::record::Record;
use shimai_model::copies::{CopyReport, CopyState};
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;

/// One node's part in the hand-over of one resource.
#[derive(Debug, Default)]
pub(crate) struct HandOver {
    reach: Option<Reach>,
    asks_for_reach: bool,
    /// The epoch under which this node's reply gate was last open.
    served_epoch: Option<u64>,
    /// When this Primary counts as cut off, unless its links return.
    cut_off_at: Option<Instant>,
    /// When it releases the grant, unless the plan has demoted it.
    release_at: Option<Instant>,
    /// True once a successor was ready, and once this node has released a grant for one.
    had_successor: bool,
    has_released: bool,
    next_deadline: Option<Instant>,
}

impl HandOver {
    /// What this node must publish.
    pub(crate) fn reach(&self) -> Option<Reach> {
        self.reach
    }

    /// True if the replica must probe its links.
    pub(crate) fn asks_for_reach(&self) -> bool {
        self.asks_for_reach
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.next_deadline
    }

    /// Returns true if the holder must release its grant now. The plan would first stop the services, which cannot end while
    /// their writes wait. `is_outage` means that the whole network is, or has just been, down.
    pub(crate) fn settle(
        &mut self,
        input: &TrackerInput<'_>,
        is_outage: bool,
        has_successor: impl FnOnce() -> bool,
    ) -> bool {
        let grants = &input.state.grants;
        let now = input.now;
        let (Some(report), Some(record), Some(copies)) =
            (input.report, grants.record(input.resource), grants.copies(input.resource))
        else {
            // A restart of the replica does not repair its links.
            let reach =
                self.reach.filter(|it| !matches!(it, Reach::Ready(_)) && grants.copies(input.resource).is_some());
            *self =
                Self { reach, had_successor: self.had_successor, has_released: self.has_released, ..Self::default() };
            return false;
        };
        if input.epoch != Some(record.epoch) || report.primary_epoch != input.epoch {
            self.settle_secondary(input, report, record, copies);
            return false;
        }
        self.asks_for_reach = false;
        if report.is_gate_open {
            *self = Self { served_epoch: input.epoch, ..Self::default() };
            return false;
        }
        if report.has_lost_source {
            // The tracker releases this grant. A diskless host has lost its source through its links.
            *self = Self { reach: (!copies.set.has_copy(input.node)).then_some(Reach::Unproven), ..Self::default() };
            return false;
        }
        // A new Primary may still be connecting, and one with several networks may be trying the next.
        let has_spare_network = input.state.members.get(input.node).is_some_and(|it| it.addresses.len() > 1);
        let grace = if self.served_epoch == input.epoch && !has_spare_network {
            input.timing.lease() / 2
        } else {
            input.timing.lease() * 2
        };
        let is_cut_off =
            !is_outage && lacks_links(input, report, record, copies) && !Mutant::CutOffPrimaryKeepsRole.active();
        self.cut_off_at = is_cut_off.then(|| self.cut_off_at.unwrap_or(now + grace));
        self.reach = self.cut_off_at.filter(|at| *at <= now).map(|_| Reach::CutOff(record.epoch));
        let has_successor = self.reach.is_some() && has_successor();
        self.had_successor |= has_successor;
        self.release_at = has_successor.then(|| self.release_at.unwrap_or(now + input.timing.lease() / 2));
        self.next_deadline = self.release_at.or(self.cut_off_at).filter(|at| *at > now);
        // Only once, because a colocation may bring the role back here.
        self.release_at.is_some_and(|at| at <= now) && !std::mem::replace(&mut self.has_released, true)
    }

    fn settle_secondary(
        &mut self,
        input: &TrackerInput<'_>,
        report: &CopyReport,
        record: &Record,
        copies: &CopyRecord,
    ) {
        (self.cut_off_at, self.release_at, self.next_deadline) = (None, None, None);
        let is_counted = record.counted.contains_key(input.node);
        let is_wanted = is_counted
            && Reach::CutOff(record.epoch).is_published(&input.state.status, copies, &Reach::attribute(input.resource));
        let is_candidate = is_counted || !copies.set.has_copy(input.node);
        if let Some(Reach::CutOff(epoch)) = self.reach {
            // The plan may demote this node before its log shows the successor.
            self.had_successor |=
                Reach::Ready(epoch).is_published(&input.state.status, copies, &Reach::attribute(input.resource));
        }
        self.reach = match self.reach {
            // The scores must last until the successor has its grant.
            Some(Reach::CutOff(epoch)) if epoch == record.epoch => self.reach,
            Some(Reach::CutOff(_)) => self.had_successor.then_some(Reach::Unproven),
            Some(Reach::Unproven) if is_candidate && !report.reaches_minimum => self.reach,
            _ => (is_wanted && report.reaches_minimum).then_some(Reach::Ready(record.epoch)),
        };
        self.asks_for_reach = is_wanted || self.reach == Some(Reach::Unproven);
    }
}

/// True if the Primary's site has the minimum of online copies, but the Primary is not connected to so many.
fn lacks_links(input: &TrackerInput<'_>, report: &CopyReport, record: &Record, copies: &CopyRecord) -> bool {
    let site = copies.serving_site(record);
    let is_usable = |node: &str| is_online(input.state, node) && !(node == input.node && report.is_own_copy_behind);
    let online = || copies.set.copies().filter(|(node, host)| host.site == site && is_usable(node));
    let is_connected =
        |node: &str| node == input.node || report.peers.get(node).is_some_and(|it| it.state != CopyState::Disconnected);
    let minimum = copies.minimum(site);
    online().count() >= minimum && online().filter(|(node, _)| is_connected(node)).count() < minimum
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grants::LeaseTiming;
    use crate::sample::Sample;

    /// Runs a Primary that has served and then reaches no copy, for ten leases. Returns its reach, and how often it releases.
    fn cut_off(lost: &[&str], is_outage: bool, has_successor: bool) -> (bool, usize) {
        cut_off_for(10, 1, lost, is_outage, has_successor)
    }

    /// As [`cut_off`], with one check per lease. The second check is the first without links.
    fn cut_off_for(checks: u32, networks: u8, lost: &[&str], is_outage: bool, has_successor: bool) -> (bool, usize) {
        let mut sample = Sample::with_copies("a b c", 2, "a b c");
        let mut report = CopyReport::default();
        let addresses = (0..networks).map(|network| ([10, network, 0, 1], 7780).into());
        sample.state.members.get_mut("a").unwrap().addresses = addresses.collect();
        sample.grant_to("a").unwrap();
        lost.iter().for_each(|node| sample.lose(node));
        let mut hand_over = HandOver::default();
        let timing = LeaseTiming::ORDINARY;
        let epoch = sample.record().epoch;
        let releases = (0..checks).filter(|step| {
            (report.primary_epoch, report.is_gate_open) = (Some(epoch), *step == 0);
            let input = TrackerInput {
                now: Instant::default() + timing.lease() * *step,
                timing,
                node: "a",
                incarnation: sample.claim().incarnation,
                state: &sample.state,
                resource: "data",
                epoch: Some(epoch),
                report: Some(&report),
            };
            hand_over.settle(&input, is_outage, || has_successor)
        });
        let releases = releases.count();
        (hand_over.reach() == Some(Reach::CutOff(epoch)), releases)
    }

    #[test]
    fn cut_off_primary_releases_once_and_only_for_a_successor() {
        assert_eq!(cut_off(&[], false, true), (true, 1));
        assert_eq!(cut_off(&[], false, false), (true, 0));
    }

    #[test]
    fn primary_with_a_spare_network_has_two_leases_to_change_its_path() {
        assert_eq!(cut_off_for(3, 1, &[], false, true), (true, 0));
        assert_eq!(cut_off_for(3, 2, &[], false, true), (false, 0));
        assert_eq!(cut_off_for(5, 2, &[], false, true), (true, 1));
    }

    #[test]
    fn primary_is_not_cut_off_by_lost_nodes_or_an_outage() {
        assert_eq!(cut_off(&["b", "c"], false, true), (false, 0));
        assert_eq!(cut_off(&[], true, true), (false, 0));
    }
}

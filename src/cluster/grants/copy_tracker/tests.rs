//! What the holder proposes for a record and a report.

use std::time::Duration;

use super::*;
use crate::sample::Sample;
use shimai_model::copies::CopyState::{Disconnected, Resyncing, Synchronized, Unusable};
use shimai_model::copies::PeerCopy;

const LEASE: Duration = LeaseTiming::ORDINARY.lease();

struct Fixture {
    sample: Sample,
    tracker: CopyTracker,
    report: CopyReport,
    now: Instant,
}

impl Fixture {
    /// `a` is Primary with its gate open. The other members are synchronized, and the remaining copies disconnected.
    fn new(hosts: &str, minimum: u8, in_sync: &str) -> Self {
        let mut sample = Sample::with_copies(hosts, minimum, in_sync);
        let mut report = CopyReport::default();
        sample.grant_to("a").unwrap();
        (report.primary_epoch, report.has_source, report.is_gate_open) = (Some(sample.record().epoch), true, true);
        let mut fixture = Self { sample, tracker: CopyTracker::default(), report, now: Instant::default() };
        in_sync.split_whitespace().filter(|node| *node != "a").for_each(|node| _ = fixture.set(node, Synchronized));
        assert_eq!(fixture.after(Duration::ZERO), "");
        fixture
    }

    fn set(&mut self, node: &str, state: CopyState) -> &mut PeerCopy {
        let peer = self.report.peers.entry(node.into()).or_default();
        (peer.state, peer.incarnation, peer.is_confirmed) = (state, self.sample.state.start_of(node), false);
        peer
    }

    /// Runs the tracker after `time`, and describes its action.
    fn after(&mut self, time: Duration) -> String {
        self.now = self.now + time;
        let action = self.tracker.settle(&TrackerInput {
            now: self.now,
            timing: LeaseTiming::ORDINARY,
            node: "a",
            incarnation: self.sample.claim().incarnation,
            state: &self.sample.state,
            resource: "data",
            epoch: Some(self.sample.record().epoch),
            report: Some(&self.report),
        });
        assert!(self.tracker.next_deadline().is_none_or(|deadline| deadline > self.now));
        let Some(TrackerAction::Propose(entry)) = action else { return action.map_or("", |_| "release").into() };
        match &*entry {
            Entry::Grant { entry: GrantEntry::Drop { node, .. }, .. } => format!("drop {node}"),
            Entry::Grant { entry: GrantEntry::AddInSync { replica, .. }, .. } => format!("count {}", replica.node),
            Entry::Copies { entry: CopyEntry::MergeSlots { .. }, .. } => "merge".into(),
            Entry::Copies { entry: CopyEntry::GenerationStored { number, nodes, .. }, .. } => {
                format!("stored {number} on {nodes:?}")
            }
            _ => panic!("{entry:?}"),
        }
    }

    fn settle(&mut self) -> String {
        self.after(Duration::ZERO)
    }

    /// Commits the last proposal.
    fn commit(&mut self) {
        self.sample.apply(&self.tracker.last_proposal.as_ref().unwrap().0).unwrap();
    }

    fn joining(&self) -> Option<&str> {
        self.tracker.joining(self.sample.record())
    }

    /// Synchronizes `node`, lets the replica apply the view that requires it and confirm it, and returns the proposal.
    fn join(&mut self, node: &str) -> String {
        self.set(node, Synchronized);
        assert_eq!((self.settle().as_str(), self.joining()), ("", Some(node)));
        self.report.view_number += 1;
        self.tracker.on_view(self.report.view_number);
        self.set(node, Synchronized).is_confirmed = true;
        self.settle()
    }
}

#[test]
fn member_is_dropped_after_the_time_for_its_state() {
    for (state, timeout) in [(Disconnected, LEASE / 2), (Resyncing, LEASE)] {
        let mut fixture = Fixture::new("a b c", 2, "a b c");
        fixture.set("c", state);
        assert_eq!((fixture.settle().as_str(), fixture.tracker.next_deadline()), ("", Some(fixture.now + timeout)));
        assert_eq!(fixture.after(timeout), "drop c");
        assert_eq!(fixture.tracker.is_unreachable("c"), state == Disconnected);
        assert_eq!(fixture.settle(), "", "a proposal is not repeated at once");
        assert_eq!(fixture.after(LeaseTiming::ORDINARY.renewal()), "drop c");
    }
}

#[test]
fn offline_member_is_dropped_at_once_whatever_the_report_says() {
    let mut fixture = Fixture::new("a b c", 2, "a b c");
    fixture.sample.lose("b");
    assert_eq!(fixture.settle(), "drop b");
}

#[test]
fn no_failed_member_is_dropped_while_the_others_are_below_the_minimum() {
    let mut fixture = Fixture::new("a b c", 2, "a b c");
    fixture.set("b", Resyncing);
    fixture.set("c", Disconnected);
    assert_eq!([fixture.settle(), fixture.after(LEASE * 9)], ["", ""]);
    fixture.set("b", Synchronized);
    assert_eq!(fixture.settle(), "drop c");
}

#[test]
fn no_member_is_dropped_while_another_is_about_to_fail() {
    let mut fixture = Fixture::new("a b c", 2, "a b c");
    fixture.set("b", Disconnected);
    fixture.settle();
    fixture.set("c", Disconnected);
    assert_eq!(fixture.after(LEASE / 2), "");
}

#[test]
fn member_with_an_unusable_disk_is_dropped_below_the_minimum() {
    let mut fixture = Fixture::new("a b c", 2, "a b");
    fixture.set("b", Unusable);
    assert_eq!(fixture.settle(), "drop b");
}

#[test]
fn other_copy_joins_so_that_a_failed_member_can_be_dropped() {
    let mut fixture = Fixture::new("a b c", 2, "a b");
    fixture.sample.lose("b");
    assert_eq!(fixture.join("c"), "count c");
    fixture.commit();
    assert_eq!((fixture.settle().as_str(), fixture.joining()), ("drop b", None));
}

#[test]
fn copy_is_counted_only_after_the_replica_requires_and_confirms_it() {
    let mut fixture = Fixture::new("a b c", 2, "a b");
    fixture.set("c", Synchronized).is_confirmed = true;
    assert_eq!(fixture.settle(), "");
    fixture.tracker.on_view(7);
    fixture.report.view_number = 6;
    assert_eq!(fixture.settle(), "", "the confirmation is from an earlier view");
    fixture.report.view_number = 7;
    fixture.set("c", Synchronized);
    assert_eq!(fixture.settle(), "");
    fixture.set("c", Synchronized).is_confirmed = true;
    assert_eq!(fixture.settle(), "count c");
}

#[test]
fn failed_join_needs_a_drop_only_if_its_count_was_proposed() {
    let mut fixture = Fixture::new("a b c", 2, "a b");
    fixture.set("c", Synchronized);
    fixture.settle();
    fixture.set("c", Disconnected);
    assert_eq!((fixture.settle().as_str(), fixture.joining()), ("", None));
    assert_eq!(fixture.join("c"), "count c");
    fixture.set("c", Disconnected);
    assert_eq!((fixture.settle().as_str(), fixture.joining()), ("drop c", Some("c")));
    fixture.commit();
    assert_eq!(fixture.joining(), None);
}

/// The lease has lapsed and was renewed, so the replica serves again under the same grant and record version.
#[test]
fn copy_with_an_open_count_stays_required_across_a_demotion() {
    let mut fixture = Fixture::new("a b c", 2, "a b");
    assert_eq!(fixture.join("c"), "count c");
    let epoch = fixture.report.primary_epoch.take();
    assert_eq!((fixture.after(LEASE).as_str(), fixture.joining()), ("", Some("c")));
    fixture.report.primary_epoch = epoch;
    fixture.set("c", Disconnected);
    assert_eq!((fixture.settle().as_str(), fixture.joining()), ("drop c", Some("c")));
}

#[test]
fn restarted_member_is_counted_again_once_the_log_has_its_incarnation() {
    let mut fixture = Fixture::new("a b c", 2, "a b c");
    fixture.set("b", Synchronized).incarnation = Some(Incarnation { counter: 2, random: 1 });
    assert_eq!((fixture.settle().as_str(), fixture.joining()), ("", None));
    fixture.sample.restart("b");
    assert_eq!(fixture.join("b"), "count b");
}

#[test]
fn asynchronous_copy_joins_only_for_a_change_of_site() {
    let mut fixture = Fixture::new("a b | c", 1, "a b");
    fixture.set("c", Synchronized);
    assert_eq!((fixture.settle().as_str(), fixture.joining()), ("", None));
    fixture.sample.change_set(|set| set.site = 1);
    assert_eq!(fixture.join("c"), "count c");
    fixture.commit();
    assert_eq!(fixture.settle(), "");
    fixture.sample.change_set(|set| set.site = 0);
    assert_eq!(fixture.settle(), "drop c");
}

#[test]
fn leaving_member_is_dropped_when_the_staying_ones_reach_the_minimum() {
    let mut fixture = Fixture::new("a b c", 2, "a b c");
    fixture.sample.change_host("c", |host| host.is_leaving = true);
    fixture.set("b", Resyncing);
    assert_eq!(fixture.settle(), "");
    fixture.set("b", Synchronized);
    assert_eq!(fixture.settle(), "drop c");
    fixture.commit();
    assert_eq!((fixture.settle().as_str(), fixture.joining()), ("", None));
}

#[test]
fn holder_that_loses_its_disk_drops_itself_and_releases() {
    let mut committed = Fixture::new("a b c", 2, "a b");
    let mut ignored = Fixture::new("a b c", 2, "a b");
    for fixture in [&mut committed, &mut ignored] {
        (fixture.report.has_lost_source, fixture.report.has_source, fixture.report.is_gate_open) = (true, false, false);
        assert_eq!(fixture.settle(), "drop a");
    }
    committed.commit();
    assert_eq!([committed.settle(), ignored.after(LEASE)], ["release", "release"]);
}

#[test]
fn holder_that_loses_its_disk_stays_in_the_set_unless_another_member_can_serve() {
    let changes: [fn(&mut Fixture); 2] = [|it| it.report.is_gate_open = false, |it| it.sample.lose("b")];
    for change in changes {
        let mut fixture = Fixture::new("a b c", 2, "a b");
        change(&mut fixture);
        fixture.settle();
        fixture.report.has_lost_source = true;
        assert_eq!(fixture.settle(), "release");
    }
}

#[test]
fn holder_without_a_source_proposes_nothing_and_releases_after_two_leases() {
    let mut fixture = Fixture::new("a b c", 2, "a b c");
    fixture.report.has_source = false;
    fixture.sample.lose("c");
    assert_eq!([fixture.settle(), fixture.after(LEASE), fixture.after(LEASE)], ["", "", "release"]);
}

#[test]
fn slots_are_merged_once_under_each_grant() {
    let mut fixture = Fixture::new("a b c", 2, "a b");
    fixture.report.needs_slot_merge = true;
    assert_eq!(fixture.settle(), "merge");
    fixture.commit();
    assert_eq!(fixture.after(LEASE), "");
}

#[test]
fn generation_is_recorded_once_when_every_synchronized_copy_has_it() {
    let mut fixture = Fixture::new("a b c", 2, "a b");
    fixture.report.stored_number = Some(1);
    fixture.set("c", Resyncing).stored_number = Some(1);
    assert_eq!(fixture.settle(), "");
    fixture.set("b", Synchronized).stored_number = Some(1);
    assert_eq!(fixture.settle(), r#"stored 1 on {"a", "b"}"#);
    fixture.commit();
    assert_eq!(fixture.after(LEASE), "");
}

//! Tests of the controller of node `a` with a scripted multi-copy replica.

use std::sync::Arc;
use std::time::Duration;

use super::*;
use crate::catalog::GrantChange;
use crate::controller::volumes::{Order, ReplicaStatus, VolumeStatus};
use crate::controller::{Event, MembershipView, POLL_INTERVAL};
use crate::grants::{LeaseTiming, RenewalReply};
use crate::sample::Sample;
use crate::status::Timestamp;
use shimai_model::copies::CopyState;
use shimai_model::replica_event::ReplicaEvent;

const SECOND: Duration = Duration::from_secs(1);

struct Fixture {
    controller: Controller,
    sample: Sample,
    now: Instant,
    /// The replica's last view, and its next report. A replica under the two-copy rules has no report.
    view: Option<GrantView>,
    report: Option<CopyReport>,
    /// Whether the replica applies views. Otherwise it reports an earlier one.
    applies_views: bool,
    orders: Vec<Order>,
}

impl Fixture {
    /// Starts the resource on `a`, whose replica reports `disk`. `b` and `c` are synchronized once `a` is Primary.
    fn started(in_sync: &str, disk: Option<DiskFitness>) -> Self {
        let sample = Sample::with_copies("a b c", 2, in_sync);
        let controller = Controller::new("a".into(), sample.grantee("a").incarnation, LeaseTiming::ORDINARY, true);
        let report = disk.map(|disk| {
            let mut report = CopyReport { disk, has_source: true, ..CopyReport::default() };
            for node in ["b", "c"] {
                let peer = report.peers.entry(node.into()).or_default();
                (peer.state, peer.incarnation) = (CopyState::Synchronized, sample.state.start_of(node));
            }
            report
        });
        let now = Instant::default();
        let orders = Vec::new();
        let mut fixture = Self { controller, sample, now, view: None, report, applies_views: true, orders };
        fixture.advance(POLL_INTERVAL);
        fixture.call(1, "start");
        fixture.advance(SECOND);
        fixture
    }

    fn granted(in_sync: &str, disk: Option<DiskFitness>) -> Self {
        let mut fixture = Self::started(in_sync, disk);
        fixture.sample.grant_to("a").unwrap();
        fixture.advance(SECOND / 2);
        fixture
    }

    fn report(&mut self) -> &mut CopyReport {
        self.report.as_mut().unwrap()
    }

    fn is_primary(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.primary_epoch.is_some())
    }

    fn is_barred(&self) -> bool {
        self.sample.state.attribute("a", &diskless_attribute("data")).is_some()
    }

    fn call(&mut self, number: i64, operation: &str) {
        self.controller.begin_call(number, operation, SECOND * 10);
    }

    fn advance(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now = self.now + POLL_INTERVAL;
            if let Some(report) = &mut self.report {
                if let Some(view) = self.view.as_ref().filter(|_| self.applies_views) {
                    report.view_number = view.number;
                }
                self.controller.on_copy_report("data", report.clone());
            }
            let volumes = [(0, VolumeStatus { has_disk: true, ..VolumeStatus::default() })].into();
            let facts = ReplicaStatus { is_serving: self.is_primary(), peer: Some("b".into()), volumes };
            self.handle(Event::Replica(ReplicaEvent::Facts { resource: "data".into(), facts }));
            self.handle(Event::Poll(MembershipView { has_quorum: true, ..MembershipView::default() }));
            assert!(self.controller.next_deadline() > self.now);
        }
    }

    fn handle(&mut self, event: Event<'_>) {
        let mut actions = Vec::new();
        self.controller.handle((self.now, Timestamp(0)), &Arc::new(self.sample.state.clone()), event, &mut actions);
        self.controller.check();
        self.controller.take_grant_views().into_iter().for_each(|(_, view)| self.view = view);
        for action in actions {
            match action {
                Action::Renew(renewal) => {
                    self.handle(Event::Renewed(RenewalReply { nonce: renewal.nonce, grants: renewal.grants }));
                }
                Action::Propose(entry) | Action::ProposeUntilCommitted(entry) => {
                    _ = self.sample.apply(&entry);
                    self.handle(Event::Written(&entry));
                }
                Action::Order { ticket, order, .. } => {
                    match order {
                        Order::Serve => self.report().primary_epoch = self.view.as_ref().unwrap().handshake.epoch,
                        Order::StepDown | Order::RevokeTenure => {
                            self.report.iter_mut().for_each(|it| it.primary_epoch = None)
                        }
                        _ => {}
                    }
                    self.orders.push(order);
                    ticket.into_iter().for_each(|ticket| self.handle(Event::Done { ticket, result: Ok(()) }));
                }
                _ => {}
            }
        }
    }
}

#[test]
fn granted_replica_is_promoted_with_a_view_and_without_two_copy_orders() {
    let mut fixture = Fixture::granted("a b c", Some(DiskFitness::Usable));
    let view = fixture.view.clone().unwrap();
    assert!(fixture.is_primary() && view.has_minimum && !view.lacks_quorum && !view.is_forced, "{view:?}");
    assert_eq!((view.holder.as_deref(), view.generations.number, view.required.len()), (Some("a"), 1, 3));
    let is_two_copy = |order: &Order| matches!(order, Order::SetInSync(_) | Order::SetHandshake(_) | Order::Advance(_));
    assert!(!fixture.orders.iter().any(is_two_copy), "{:?}", fixture.orders);
    fixture.advance(SECOND);
    assert_eq!(fixture.view, Some(view), "an unchanged view keeps its number");
}

#[test]
fn replica_is_not_promoted_on_a_report_from_before_the_grant() {
    let mut fixture = Fixture::started("a b c", Some(DiskFitness::Usable));
    fixture.applies_views = false;
    fixture.sample.grant_to("a").unwrap();
    fixture.advance(SECOND);
    assert!(!fixture.is_primary());
    fixture.applies_views = true;
    fixture.advance(SECOND);
    assert!(fixture.is_primary());
}

#[test]
fn grant_is_released_without_a_usable_disk_and_only_a_wrong_disk_is_unfit() {
    use DiskFitness::{Foreign, Missing, NeedsFullResync};
    for (disk, is_unfit) in
        [(Some(Missing), false), (Some(NeedsFullResync), true), (Some(Foreign), true), (None, false)]
    {
        let mut fixture = Fixture::granted("a b c", disk);
        fixture.advance(GRANT_LAG_MAX);
        let record = fixture.sample.record();
        assert_eq!((&record.holder, record.unfit.contains_key("a")), (&None, is_unfit), "{disk:?}");
        assert!(fixture.is_barred() && !fixture.orders.contains(&Order::Serve), "{disk:?}");
    }
}

#[test]
fn replica_with_other_rules_than_the_record_is_barred_and_gets_no_view() {
    let mut fixture = Fixture::started("a b", Some(DiskFitness::Usable));
    assert!(!fixture.is_barred());
    fixture.sample.change_grant([GrantChange::Seed { nodes: ["a".into(), "b".into()].into(), generation: 8 }]);
    fixture.advance(SECOND);
    assert!(fixture.is_barred() && fixture.view.is_none() && fixture.controller.force("data").is_none());
}

#[test]
fn joining_copy_is_required_before_it_is_counted() {
    let mut fixture = Fixture::granted("a b", Some(DiskFitness::Usable));
    assert!(fixture.view.as_ref().unwrap().required.contains("c"));
    assert_eq!(fixture.sample.in_sync(), "a b");
    fixture.report().peers.get_mut("c").unwrap().is_confirmed = true;
    fixture.advance(SECOND);
    assert_eq!(fixture.sample.in_sync(), "a b c");
}

#[test]
fn view_lacks_quorum_when_too_few_members_are_reachable() {
    let mut fixture = Fixture::granted("a b c", Some(DiskFitness::Usable));
    fixture.report().peers.values_mut().for_each(|peer| peer.state = CopyState::Disconnected);
    fixture.advance(SECOND);
    assert_eq!((fixture.view.as_ref().unwrap().lacks_quorum, fixture.sample.in_sync().as_str()), (true, "a b c"));
}

#[test]
fn promote_call_ends_when_the_gate_opens_or_after_half_its_timeout() {
    let mut fixture = Fixture::granted("a b c", Some(DiskFitness::Usable));
    fixture.call(2, "promote");
    fixture.advance(SECOND * 4);
    fixture.call(3, "promote");
    assert!(!fixture.controller.is_call_done(2));
    fixture.advance(SECOND * 2);
    assert!(fixture.controller.is_call_done(2) && !fixture.controller.is_call_done(3));
    fixture.report().is_gate_open = true;
    fixture.advance(POLL_INTERVAL);
    assert!(fixture.controller.is_call_done(3));
}

#[test]
fn stop_withdraws_the_view_and_a_late_report_is_ignored() {
    let mut fixture = Fixture::started("a b c", Some(DiskFitness::Usable));
    fixture.call(2, "stop");
    fixture.sample.change_grant([GrantChange::Clear]);
    fixture.advance(SECOND);
    assert!(fixture.view.is_none() && !fixture.controller.is_multi_copy("data"));
}

#[test]
fn inconsistent_disk_can_be_forced() {
    let fixture = Fixture::started("b c", Some(DiskFitness::NeedsFullResync));
    let request = fixture.controller.force("data").unwrap();
    assert_eq!((request.found, request.lost.len()), ([(0, 0)].into(), 2));
}

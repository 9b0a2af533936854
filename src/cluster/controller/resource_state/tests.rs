//! Tests of a member that holds a grant unknown to any plan, with a scripted replica.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use shimai_model::ids::DiskVersion;

use super::*;
use crate::controller::volumes::VolumeStatus;
use crate::controller::{Event, MembershipView, POLL_INTERVAL};
use crate::grants::LeaseTiming;
use crate::state::{ClusterState, Incarnation, LeaderId, Member, MemberKind};
use crate::status::Timestamp;

const LEADER: LeaderId = LeaderId { term: 1, member: 3 };
const INCARNATION: Incarnation = Incarnation { counter: 1, random: 1 };

/// Calls of the `volume` agent, which the tests in `copies` use too.
impl Controller {
    /// Starts an operation of the service `data`.
    pub(super) fn begin_call(&mut self, number: i64, operation: &str, timeout: Duration) {
        let call = AgentCall {
            service: "data".into(),
            agent: String::new(),
            operation: operation.into(),
            interval: Duration::ZERO,
            timeout,
            parameters: BTreeMap::new(),
            meta: BTreeMap::new(),
            check_level: None,
        };
        self.running_changes.insert(number);
        self.run_volume_agent(number, call);
    }

    pub(super) fn is_call_done(&self, number: i64) -> bool {
        !self.running_changes.contains(&number)
    }
}

struct Fixture {
    controller: Controller,
    state: Arc<ClusterState>,
    now: Instant,
    status: ReplicaStatus,
    /// An order that the replica starts but never completes.
    hangs_at: Option<Order>,
    orders: VecDeque<(Option<Ticket>, Order)>,
}

impl Fixture {
    /// Node `a` holds the grant and the only in-sync copy of `data`, and is promoted as far as the replica allows.
    fn granted(hangs_at: Option<Order>) -> Self {
        let mut state = ClusterState::default();
        let addresses = Vec::new();
        let fingerprint = String::new();
        let member =
            Member { number: 1, kind: MemberKind::Node, addresses, fingerprint, incarnation: Some(INCARNATION) };
        state.members.insert("a".into(), member);
        let found = [(0, 4)].into();
        let generations = [(0, 8)].into();
        let grantee = Grantee { node: "a".into(), incarnation: INCARNATION };
        let entry = grants::GrantEntry::Force {
            grantee,
            lost: BTreeSet::new(),
            version: 0,
            found,
            generations,
            expiry_checked_by: None,
        };
        state.apply(LEADER, &Entry::Grant { resource: "data".into(), entry }).unwrap();
        let disk = VolumeStatus {
            has_disk: true,
            is_consistent: true,
            is_current: true,
            generation: Some(4),
            ..VolumeStatus::default()
        };
        Self::started(state, disk, hangs_at)
    }

    /// Node `a` has restarted. Its earlier daemon held `data`, with both copies in sync. With `is_regranted`, that daemon
    /// released the resource and the new one holds it.
    fn restarted(is_regranted: bool) -> Self {
        let earlier = Incarnation { counter: 0, random: 7 };
        let grantee = |node: &str, incarnation| Grantee { node: node.into(), incarnation };
        let claim = |version| grants::HolderClaim { epoch: 1, incarnation: earlier, version };
        let mut state = ClusterState::default();
        let apply = |state: &mut ClusterState, entry, start| {
            state.grants.apply(LEADER, "data", &entry, state.level, |_| Some(start)).unwrap();
        };
        let lost = BTreeSet::new();
        let found = [(0, 2)].into();
        let generations = [(0, 4)].into();
        let force = grants::GrantEntry::Force {
            grantee: grantee("a", earlier),
            lost,
            version: 0,
            found,
            generations,
            expiry_checked_by: None,
        };
        apply(&mut state, force, earlier);
        apply(&mut state, grants::GrantEntry::AddInSync { claim: claim(1), replica: grantee("b", earlier) }, earlier);
        if is_regranted {
            apply(&mut state, grants::GrantEntry::Release { claim: claim(2), is_unfit: false }, earlier);
            let generations = [(0, 6)].into();
            let grant = grants::GrantEntry::Grant {
                grantee: grantee("a", INCARNATION),
                after: 1,
                generations,
                expiry_checked_by: None,
            };
            apply(&mut state, grant, INCARNATION);
        }
        let addresses = Vec::new();
        let fingerprint = String::new();
        let member =
            Member { number: 1, kind: MemberKind::Node, addresses, fingerprint, incarnation: Some(INCARNATION) };
        state.members.insert("a".into(), member);
        let disk = VolumeStatus { has_disk: true, is_consistent: true, generation: Some(4), ..VolumeStatus::default() };
        Self::started(state, disk, None)
    }

    /// The replica reports a change of its disk.
    fn change_disk(&mut self, change: impl FnOnce(&mut VolumeStatus)) {
        change(self.status.volumes.get_mut(&0).unwrap());
        self.handle(Event::Replica(ReplicaEvent::Facts { resource: "data".into(), facts: self.status.clone() }));
        self.advance(Duration::from_secs(1));
    }

    fn started(state: ClusterState, disk: VolumeStatus, hangs_at: Option<Order>) -> Self {
        let mut fixture = Self {
            controller: Controller::new("a".into(), INCARNATION, LeaseTiming::ORDINARY, true),
            state: Arc::new(state),
            now: Instant::default(),
            status: ReplicaStatus { volumes: [(0, disk)].into(), ..ReplicaStatus::default() },
            hangs_at,
            orders: VecDeque::new(),
        };
        fixture.call(1, "start");
        fixture.advance(Duration::from_secs(1));
        fixture
    }

    fn call(&mut self, number: i64, operation: &str) {
        self.controller.begin_call(number, operation, Duration::from_secs(60));
    }

    fn advance(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now = self.now + POLL_INTERVAL;
            self.handle(Event::Poll(MembershipView { has_quorum: true, ..MembershipView::default() }));
            while self.orders.front().is_some_and(|(_, order)| Some(order) != self.hangs_at.as_ref()) {
                let (ticket, order) = self.orders.pop_front().unwrap();
                self.execute_order(ticket, &order);
            }
        }
    }

    fn execute_order(&mut self, ticket: Option<Ticket>, order: &Order) {
        match order {
            Order::Advance(to) => self.status.volumes.get_mut(&0).unwrap().generation = Some(to[&0]),
            Order::Serve => self.status.is_serving = true,
            Order::StepDown | Order::RevokeTenure => self.status.is_serving = false,
            _ => {}
        }
        self.handle(Event::Replica(ReplicaEvent::Facts { resource: "data".into(), facts: self.status.clone() }));
        if let Some(ticket) = ticket {
            self.handle(Event::Done { ticket, result: Ok(()) });
        }
    }

    fn handle(&mut self, event: Event<'_>) {
        let mut actions = Vec::new();
        self.controller.handle((self.now, Timestamp(0)), &self.state, event, &mut actions);
        self.controller.check();
        for action in actions {
            match action {
                Action::Renew(renewal) => {
                    self.handle(Event::Renewed(grants::RenewalReply { nonce: renewal.nonce, grants: renewal.grants }));
                }
                // The state rejects invalid entries, such as dropping the last copy.
                Action::Propose(entry) | Action::ProposeUntilCommitted(entry) => {
                    _ = Arc::make_mut(&mut self.state).apply(LEADER, &entry)
                }
                Action::Order { ticket, order, .. } => self.orders.push_back((ticket, order)),
                _ => {}
            }
        }
    }
}

#[test]
fn a_demotion_is_not_answered_while_a_promotion_goes_on() {
    let mut fixture = Fixture::granted(Some(Order::Serve));
    assert!(matches!(fixture.orders.front(), Some((_, Order::Serve))));
    fixture.call(2, "demote");
    fixture.advance(Duration::from_secs(1));
    assert!(!fixture.controller.is_call_done(2));
    fixture.hangs_at = None;
    fixture.advance(Duration::from_secs(1));
    assert!(fixture.controller.is_call_done(2) && !fixture.status.is_serving);
}

#[test]
fn holder_releases_the_grant_without_a_plan_when_the_last_copy_loses_its_disk() {
    let mut fixture = Fixture::granted(None);
    assert!(fixture.status.is_serving);
    fixture.status.volumes.insert(0, VolumeStatus::default());
    fixture.handle(Event::Replica(ReplicaEvent::Lost { resource: "data".into(), node: "a".into() }));
    fixture.advance(LeaseTiming::ORDINARY.lease());
    assert!(fixture.controller.holds_grant("data"), "a plan would stop what uses the volume first");
    fixture.advance(LeaseTiming::ORDINARY.lease() * 2);
    assert!(!fixture.controller.holds_grant("data") && !fixture.status.is_serving);
}

#[test]
fn diskless_holder_releases_the_grant_without_a_plan_when_it_cannot_reach_the_online_copy() {
    let mut fixture = Fixture::restarted(true);
    fixture.change_disk(|disk| disk.is_current = true);
    Arc::make_mut(&mut fixture.state).status.nodes.entry("b".into()).or_default().is_member = true;
    fixture.status.volumes.insert(0, VolumeStatus::default());
    for node in ["a", "b"] {
        fixture.handle(Event::Replica(ReplicaEvent::Lost { resource: "data".into(), node: node.into() }));
    }
    fixture.advance(RECONNECT_TIMEOUT / 2);
    assert!(fixture.controller.holds_grant("data") && fixture.status.is_serving);
    fixture.advance(RECONNECT_TIMEOUT);
    assert!(!fixture.controller.holds_grant("data") && !fixture.status.is_serving);
    assert!(fixture.state.grants.record("data").unwrap().counted.keys().eq(["b"]));
}

#[test]
fn a_primary_that_was_forced_and_is_not_granted_steps_down() {
    let mut fixture = Fixture::granted(None);
    fixture.call(2, "demote");
    fixture.advance(Duration::from_secs(1));
    assert!(!fixture.controller.holds_grant("data"));
    fixture.execute_order(None, &Order::Serve);
    fixture.advance(FORCE_TIMEOUT / 2);
    assert!(fixture.status.is_serving, "the grant may still come");
    fixture.advance(FORCE_TIMEOUT);
    assert!(!fixture.status.is_serving);
}

#[test]
fn restarted_copy_does_not_take_over_before_it_is_compared() {
    let mut fixture = Fixture::restarted(false);
    assert!(fixture.controller.must_delay_promotion("data"));
    fixture.change_disk(|disk| disk.is_current = true);
    assert!(!fixture.controller.must_delay_promotion("data"));
}

#[test]
fn granted_copy_serves_only_after_the_comparison_or_its_timeout() {
    let [mut compared, mut alone] = [(); 2].map(|()| Fixture::restarted(true));
    assert!(!compared.status.is_serving);
    compared.change_disk(|disk| disk.is_current = true);
    assert!(compared.status.is_serving);
    alone.advance(comparison::COMPARISON_TIMEOUT / 2);
    assert!(!alone.status.is_serving);
    alone.advance(comparison::COMPARISON_TIMEOUT / 2);
    assert!(alone.status.is_serving);
}

#[test]
fn granted_copy_that_was_reverted_releases_the_grant_and_leaves_the_peer_in_sync() {
    let mut fixture = Fixture::restarted(true);
    fixture
        .change_disk(|disk| *disk = VolumeStatus { has_disk: true, is_inconsistent: true, ..VolumeStatus::default() });
    let record = fixture.state.grants.record("data").unwrap();
    assert!(!fixture.status.is_serving && record.holder.is_none() && record.counted.contains_key("b"));
}

/// The record knows the disk of `a` with the id 7 and the counter 5, and the node has restarted with this one.
fn restarted_with_disk(is_regranted: bool, version: DiskVersion) -> Fixture {
    let earlier = Fixture::restarted(is_regranted);
    let mut state = ClusterState::clone(&earlier.state);
    let record = state.grants.record("data").unwrap();
    let incarnation = record.holder.as_ref().unwrap().incarnation;
    let claim = grants::HolderClaim { epoch: record.epoch, incarnation, version: record.version };
    let disks = [("a".into(), [(0, DiskVersion { id: 7, counter: 5 })].into())].into();
    let entry = grants::GrantEntry::DisksStored { claim, disks };
    state.apply(LEADER, &Entry::Grant { resource: "data".into(), entry }).unwrap();
    Fixture::started(state, VolumeStatus { version: Some(version), ..earlier.status.volumes[&0] }, None)
}

#[test]
fn copy_without_its_peer_serves_only_if_its_disk_has_reached_the_recorded_version() {
    for (id, counter, may_serve) in [(7, 5, true), (7, 6, true), (7, 4, false), (8, 9, false)] {
        let [mut granted, mut waiting] = [true, false].map(|it| restarted_with_disk(it, DiskVersion { id, counter }));
        granted.advance(comparison::COMPARISON_TIMEOUT * 2);
        waiting.advance(comparison::COMPARISON_TIMEOUT * 2);
        assert_eq!(granted.status.is_serving, may_serve, "{id} {counter}");
        assert_eq!(granted.controller.holds_grant("data"), may_serve, "{id} {counter}");
        assert_eq!(waiting.controller.must_delay_promotion("data"), !may_serve, "{id} {counter}");
        assert!(granted.state.grants.record("data").unwrap().counted.contains_key("b"));
    }
}

#[test]
fn comparison_with_the_peer_accepts_an_unknown_disk_and_only_a_resync_a_reverted_one() {
    let objection = |fixture: &mut Fixture| fixture.controller.check_disk_versions("data");
    let mut unknown = restarted_with_disk(false, DiskVersion { id: 8, counter: 0 });
    assert!(objection(&mut unknown).is_some());
    unknown.change_disk(|disk| disk.is_current = true);
    assert_eq!(objection(&mut unknown), None);

    let mut reverted = restarted_with_disk(false, DiskVersion { id: 7, counter: 4 });
    reverted.change_disk(|disk| (disk.is_current, disk.version) = (true, Some(DiskVersion { id: 7, counter: 5 })));
    assert!(objection(&mut reverted).is_some());
    reverted.change_disk(|disk| disk.is_inconsistent = true);
    assert_eq!(objection(&mut reverted), None);
}

#[test]
fn failed_replica_loses_its_grant_and_fails_its_monitors_until_it_is_stopped() {
    let mut fixture = Fixture::granted(None);
    let monitor = |fixture: &mut Fixture| {
        fixture.call(9, "monitor");
        fixture.controller.local_results.pop_back().unwrap().1
    };
    fixture.controller.on_replica_failed("data");
    // The last event of the replica arrives late.
    fixture.change_disk(|_| ());
    assert!(!fixture.controller.holds_grant("data") && !fixture.controller.replicas.contains_key("data"));
    assert_eq!(monitor(&mut fixture), AgentResult::because(code::FAILED, failure::REASON));
    for (operation, expected) in [("stop", code::NOT_RUNNING), ("start", code::OK)] {
        fixture.call(2, operation);
        fixture.controller.on_replica_failed("data");
        fixture.advance(Duration::from_secs(1));
        assert_eq!(monitor(&mut fixture), AgentResult::of(expected));
    }
}

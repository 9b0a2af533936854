//! Tests of a member that holds a grant unknown to any plan, with a scripted replica.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use super::*;
use crate::controller::volumes::Volume;
use crate::controller::{Event, LOOK, Sight};
use crate::grants::Timing;
use crate::state::{ClusterState, Incarnation, LeaderId, Member, MemberKind};
use crate::status::Moment;

const LEADER: LeaderId = LeaderId { term: 1, member: 3 };
const START: Incarnation = Incarnation { counter: 1, random: 1 };

struct Table {
    controller: Controller,
    state: Arc<ClusterState>,
    now: Instant,
    facts: Facts,
    /// An order that the replica starts but never completes.
    sticks_at: Option<Order>,
    orders: VecDeque<(Option<Ticket>, Order)>,
}

impl Table {
    /// Node `a` holds the grant and the only in-sync copy of `data`, and is promoted as far as the replica allows.
    fn granted(sticks_at: Option<Order>) -> Self {
        let mut state = ClusterState::default();
        let (addresses, fingerprint) = (Vec::new(), String::new());
        let member = Member { number: 1, kind: MemberKind::Node, addresses, fingerprint, incarnation: Some(START) };
        state.members.insert("a".into(), member);
        let (found, generations) = ([(0, 4)].into(), [(0, 8)].into());
        let grantee = Grantee { node: "a".into(), incarnation: START };
        let entry =
            grants::Entry::Force { grantee, lost: BTreeSet::new(), version: 0, found, generations, judged: None };
        state.apply(LEADER, &Entry::Grant { resource: "data".into(), entry }).unwrap();
        let disk =
            Volume { has_disk: true, is_consistent: true, is_current: true, generation: Some(4), ..Volume::default() };
        Self::started(state, disk, sticks_at)
    }

    /// Node `a` has restarted. Its earlier daemon held `data`, with both copies in sync. With `is_regranted`, that daemon
    /// released the resource and the new one holds it.
    fn restarted(is_regranted: bool) -> Self {
        let earlier = Incarnation { counter: 0, random: 7 };
        let grantee = |node: &str, incarnation| Grantee { node: node.into(), incarnation };
        let claim = |version| grants::Claim { epoch: 1, incarnation: earlier, version };
        let mut state = ClusterState::default();
        let apply = |state: &mut ClusterState, entry, start| {
            state.grants.apply(LEADER, "data", &entry, |_| Some(start)).unwrap();
        };
        let (lost, found, generations) = (BTreeSet::new(), [(0, 2)].into(), [(0, 4)].into());
        let force =
            grants::Entry::Force { grantee: grantee("a", earlier), lost, version: 0, found, generations, judged: None };
        apply(&mut state, force, earlier);
        apply(&mut state, grants::Entry::Count { claim: claim(1), replica: grantee("b", earlier) }, earlier);
        if is_regranted {
            apply(&mut state, grants::Entry::Release { claim: claim(2), is_unfit: false }, earlier);
            let generations = [(0, 6)].into();
            let grant = grants::Entry::Grant { grantee: grantee("a", START), after: 1, generations, judged: None };
            apply(&mut state, grant, START);
        }
        let (addresses, fingerprint) = (Vec::new(), String::new());
        let member = Member { number: 1, kind: MemberKind::Node, addresses, fingerprint, incarnation: Some(START) };
        state.members.insert("a".into(), member);
        let disk = Volume { has_disk: true, is_consistent: true, generation: Some(4), ..Volume::default() };
        Self::started(state, disk, None)
    }

    /// The replica reports a change of its disk.
    fn change_disk(&mut self, change: impl FnOnce(&mut Volume)) {
        change(self.facts.volumes.get_mut(&0).unwrap());
        self.handle(Event::Word(Word::Facts { resource: "data".into(), facts: self.facts.clone() }));
        self.pass(Duration::from_secs(1));
    }

    fn started(state: ClusterState, disk: Volume, sticks_at: Option<Order>) -> Self {
        let mut table = Self {
            controller: Controller::new("a".into(), START, Timing::ORDINARY, true),
            state: Arc::new(state),
            now: Instant::default(),
            facts: Facts { volumes: [(0, disk)].into(), ..Facts::default() },
            sticks_at,
            orders: VecDeque::new(),
        };
        table.call(1, "start");
        table.pass(Duration::from_secs(1));
        table
    }

    fn call(&mut self, number: i64, operation: &str) {
        let call = Call {
            service: "data".into(),
            agent: String::new(),
            operation: operation.into(),
            interval: Duration::ZERO,
            timeout: Duration::from_secs(60),
            parameters: BTreeMap::new(),
            meta: BTreeMap::new(),
            check_level: None,
        };
        self.controller.changing.insert(number);
        self.controller.run_volume(number, call);
    }

    fn is_answered(&self, number: i64) -> bool {
        !self.controller.changing.contains(&number)
    }

    fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now = self.now + LOOK;
            self.handle(Event::Look(Sight { has_quorum: true, ..Sight::default() }));
            while self.orders.front().is_some_and(|(_, order)| Some(order) != self.sticks_at.as_ref()) {
                let (ticket, order) = self.orders.pop_front().unwrap();
                self.obey(ticket, &order);
            }
        }
    }

    fn obey(&mut self, ticket: Option<Ticket>, order: &Order) {
        match order {
            Order::Advance(to) => self.facts.volumes.get_mut(&0).unwrap().generation = Some(to[&0]),
            Order::Serve => self.facts.is_serving = true,
            Order::StepDown | Order::Abdicate => self.facts.is_serving = false,
            _ => {}
        }
        self.handle(Event::Word(Word::Facts { resource: "data".into(), facts: self.facts.clone() }));
        if let Some(ticket) = ticket {
            self.handle(Event::Done { ticket, result: Ok(()) });
        }
    }

    fn handle(&mut self, event: Event<'_>) {
        let mut actions = Vec::new();
        self.controller.handle((self.now, Moment(0)), &self.state, event, &mut actions);
        self.controller.check();
        for action in actions {
            match action {
                Action::Renew(renewal) => {
                    self.handle(Event::Renewed(grants::Answer { nonce: renewal.nonce, grants: renewal.grants }));
                }
                // The state rejects invalid entries, such as dropping the last copy.
                Action::Propose(entry) | Action::Insist(entry) => {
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
    let mut table = Table::granted(Some(Order::Serve));
    assert!(matches!(table.orders.front(), Some((_, Order::Serve))));
    table.call(2, "demote");
    table.pass(Duration::from_secs(1));
    assert!(!table.is_answered(2));
    table.sticks_at = None;
    table.pass(Duration::from_secs(1));
    assert!(table.is_answered(2) && !table.facts.is_serving);
}

#[test]
fn holder_releases_the_grant_without_a_plan_when_the_last_copy_loses_its_disk() {
    let mut table = Table::granted(None);
    assert!(table.facts.is_serving);
    table.facts.volumes.insert(0, Volume::default());
    table.handle(Event::Word(Word::Lost { resource: "data".into(), node: "a".into() }));
    table.pass(Timing::ORDINARY.lease());
    assert!(table.controller.holds("data"), "a plan would stop what uses the volume first");
    table.pass(Timing::ORDINARY.lease() * 2);
    assert!(!table.controller.holds("data") && !table.facts.is_serving);
}

#[test]
fn a_primary_that_was_forced_and_is_not_granted_steps_down() {
    let mut table = Table::granted(None);
    table.call(2, "demote");
    table.pass(Duration::from_secs(1));
    assert!(!table.controller.holds("data"));
    table.obey(None, &Order::Serve);
    table.pass(FORCE_PATIENCE / 2);
    assert!(table.facts.is_serving, "the grant may still come");
    table.pass(FORCE_PATIENCE);
    assert!(!table.facts.is_serving);
}

#[test]
fn restarted_copy_does_not_take_over_before_it_is_compared() {
    let mut table = Table::restarted(false);
    assert!(table.controller.must_not_take_over("data"));
    table.change_disk(|disk| disk.is_current = true);
    assert!(!table.controller.must_not_take_over("data"));
}

#[test]
fn granted_copy_serves_only_after_the_comparison_or_its_timeout() {
    let [mut compared, mut alone] = [(); 2].map(|()| Table::restarted(true));
    assert!(!compared.facts.is_serving);
    compared.change_disk(|disk| disk.is_current = true);
    assert!(compared.facts.is_serving);
    alone.pass(comparison::COMPARISON_TIMEOUT / 2);
    assert!(!alone.facts.is_serving);
    alone.pass(comparison::COMPARISON_TIMEOUT / 2);
    assert!(alone.facts.is_serving);
}

#[test]
fn granted_copy_that_was_reverted_releases_the_grant_and_leaves_the_peer_in_sync() {
    let mut table = Table::restarted(true);
    table.change_disk(|disk| *disk = Volume { has_disk: true, is_inconsistent: true, ..Volume::default() });
    let record = table.state.grants.record("data").unwrap();
    assert!(!table.facts.is_serving && record.holder.is_none() && record.counted.contains_key("b"));
}

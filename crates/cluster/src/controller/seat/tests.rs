//! A member that holds a grant of which no plan knows, beside a replica that does as it is told.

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
    /// The replica begins this order, and comes no further.
    sticks_at: Option<Order>,
    orders: VecDeque<(Option<Ticket>, Order)>,
}

impl Table {
    /// We are `a`, with the only copy of `data` that counts, and go up as far as the replica follows.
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
                // The log refuses what it must, such as to drop the last copy.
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
fn a_holder_whose_last_copy_has_lost_its_disk_lets_go_though_no_plan_asks() {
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

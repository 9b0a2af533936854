//! Simulates the scheduler, transitions, executors and log together, with leader changes, lost messages, and failing
//! services and agents.

use std::collections::BTreeMap;
use std::time::Duration;

use super::node::{Action as NodeAction, Event as NodeEvent};
use super::round::{Action, End, Event, Limits};
use super::*;
use crate::agent::Answer;
use crate::configuration::{Configuration, Meta, Node, Operation, Options, Order, OrderedAction, Primitive, Role};
use crate::history::Report;
use crate::schedule;
use crate::state::{ClusterState, Entry, Incarnation, Revision};
use crate::status::{Moment, code};
use shimai_model::time::Instant;

const NODES: [&str; 3] = ["a", "b", "c"];

fn configuration() -> Configuration {
    let operation = |interval, role| Operation {
        name: "monitor".into(),
        interval: Duration::from_secs(interval),
        timeout: Duration::from_secs(20),
        role,
        on_fail: None,
        is_enabled: true,
        attributes: BTreeMap::new(),
    };
    let primitive = |id: &str| {
        let operations = vec![operation(10, None), operation(9, Some(Role::Promoted))];
        let primitive = Primitive { agent: "ocf:test:model".into(), operations, ..Primitive::default() };
        Service { id: id.into(), meta: Meta::default(), kind: ServiceKind::Primitive(primitive) }
    };
    let clone = Service {
        id: "db-clone".into(),
        meta: Meta { is_promotable: Some(true), notifies: Some(true), ..Meta::default() },
        kind: ServiceKind::Clone(Box::new(primitive("db"))),
    };
    let group = ServiceKind::Group(vec![primitive("ip"), primitive("web")]);
    let order = Order {
        id: "o".into(),
        first: "db-clone".into(),
        first_action: OrderedAction::Promote,
        then: "front".into(),
        then_action: OrderedAction::Start,
        is_mandatory: true,
        is_symmetric: true,
    };
    Configuration {
        options: Options { fences: false, is_start_failure_fatal: false, ..Options::default() },
        nodes: NODES.map(|name| Node { name: name.into(), id: name.into(), ..Node::default() }).into(),
        services: vec![clone, Service { id: "front".into(), meta: Meta::default(), kind: group }, primitive("log")],
        orders: vec![order],
        ..Configuration::default()
    }
}

struct World {
    now: Instant,
    dice: u64,
    state: ClusterState,
    executors: BTreeMap<&'static str, Executor>,
    /// The running agent calls: node, number, call and end time.
    calls: Vec<(&'static str, i64, Call, Instant)>,
    /// The actual role of each service on each node.
    truth: BTreeMap<(String, &'static str), Role>,
    leader: LeaderId,
    inquiry: Option<Inquiry>,
    round: Option<Round>,
    rounds: u64,
    /// Whether faults are injected.
    is_rough: bool,
}

impl World {
    fn new(seed: u64) -> Self {
        let leader = LeaderId { term: 1, member: 1 };
        let mut state = ClusterState::default();
        let (by, sentence) = (String::new(), String::new());
        let revision = Revision { number: 0, at: Moment(0), by, sentence, configuration: configuration() };
        state.apply(leader, &Entry::Configure { from: 0, revision }).unwrap();
        state.status.has_quorum = true;
        for node in NODES {
            state.apply(leader, &Entry::Report(Report::Joined { node: node.into(), daemon: None, at: None })).unwrap();
            let (name, value) = ("master-db".into(), Some("10".into()));
            state.apply(leader, &Entry::Report(Report::Attribute { node: node.into(), name, value })).unwrap();
        }
        let executor = |node: &'static str| (node, Executor::new(node.into(), Incarnation::default()));
        Self {
            now: Instant::from_nanos(0),
            dice: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1,
            state,
            executors: NODES.map(executor).into(),
            calls: Vec::new(),
            truth: BTreeMap::new(),
            leader,
            inquiry: None,
            round: None,
            rounds: 0,
            is_rough: true,
        }
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.dice ^= self.dice << 13;
        self.dice ^= self.dice >> 7;
        self.dice ^= self.dice << 17;
        self.dice % limit
    }

    fn happens(&mut self, one_in: u64) -> bool {
        self.is_rough && self.below(one_in) == 0
    }

    /// Elects a new leader, which knows nothing of the previous transition.
    fn elect(&mut self) {
        self.leader.term += 1;
        self.round = None;
        self.inquiry = Some(Inquiry::new(self.now, NODES.map(String::from)));
    }

    fn tell(&mut self, node: &'static str, event: NodeEvent<'_>) {
        let mut actions = Vec::new();
        let executor = self.executors.get_mut(node).unwrap();
        executor.handle(self.now, Moment(0), event, &mut actions);
        executor.check();
        for action in actions {
            match action {
                NodeAction::Run { number, call } => {
                    let is_free =
                        self.calls.iter().all(|(at, _, other, _)| *at != node || other.service != call.service);
                    assert!(is_free, "two operations of {} on {node}", call.service);
                    let ends = self.now + Duration::from_millis(self.below(3000));
                    self.calls.push((node, number, call, ends));
                }
                // Drop the proposal; the executor must repeat it.
                NodeAction::Report(_) if self.happens(5) => {}
                NodeAction::Report(report) => {
                    let is_news = self.state.apply(self.leader, &Entry::Report(report.clone())).is_ok();
                    if is_news {
                        self.lead(Event::Report(&report));
                    }
                    self.tell(node, NodeEvent::Recorded(&report));
                }
                NodeAction::Decline { ticket, reason } => self.lead(Event::Declined { ticket, reason }),
            }
        }
    }

    fn lead(&mut self, event: Event<'_>) {
        let Some(mut round) = self.round.take() else { return };
        let mut actions = Vec::new();
        round.handle(self.now, event, &mut actions);
        round.check();
        self.round = Some(round);
        for action in actions {
            let (Action::Demand { node, demand } | Action::Turn { node, demand }) = action else {
                panic!("no fencing")
            };
            let node = NODES.into_iter().find(|known| *known == node).unwrap();
            if !self.happens(8) {
                self.tell(node, NodeEvent::Demand(demand));
            }
        }
    }

    /// The model of an agent.
    fn answer(&mut self, node: &'static str, call: &Call) -> u8 {
        let fails = self.happens(25);
        let is_clone = call.service == "db";
        let key = (call.service.clone(), node);
        let role = self.truth.get(&key).copied().unwrap_or_default();
        let (next, found) = match call.operation.as_str() {
            "start" if fails => (role, code::FAILED),
            "start" => (role.max(Role::Started), code::OK),
            "stop" => (Role::Stopped, code::OK),
            // The service has died, and no monitor has noticed yet.
            "promote" if role == Role::Stopped => (role, code::FAILED),
            "demote" if role == Role::Stopped => (role, code::NOT_RUNNING),
            "promote" => (Role::Promoted, code::OK),
            "demote" => (Role::Started, code::OK),
            "notify" => (role, code::OK),
            _ => (role, [code::NOT_RUNNING, code::OK, code::OK, code::PROMOTED][role as usize]),
        };
        self.truth.insert(key, next);
        let ups = self.truth.iter().filter(|((service, _), role)| *service == call.service && **role > Role::Stopped);
        assert!(is_clone || ups.count() < 2, "{} runs twice", call.service);
        found
    }

    fn step(&mut self) {
        self.now = self.now + Duration::from_millis(500);
        if self.happens(60) {
            self.elect();
        }
        if self.happens(60) {
            // A random service dies.
            let at = self.below(1 + self.truth.len() as u64) as usize;
            if let Some(role) = self.truth.values_mut().nth(at) {
                *role = Role::Stopped;
            }
        }
        for _ in 0..self.calls.len() {
            let due = self.calls.iter().position(|(_, _, _, ends)| *ends <= self.now);
            let Some((node, number, call, _)) = due.map(|at| self.calls.remove(at)) else { break };
            let answer = Answer::of(self.answer(node, &call));
            self.tell(node, NodeEvent::Ended { number, answer });
        }
        NODES.into_iter().for_each(|node| self.tell(node, NodeEvent::Tick));
        self.lead(Event::Tick);
        self.inquire();
        self.plan();
    }

    fn inquire(&mut self) {
        let Some(mut inquiry) = self.inquiry.take() else { return };
        for node in inquiry.ask(self.now) {
            let node = NODES.into_iter().find(|known| *known == node).unwrap();
            self.tell(node, NodeEvent::Leader(self.leader));
            if !self.happens(4) {
                inquiry.on_answer(node, self.executors[node].in_flight(self.now));
            }
        }
        self.inquiry = Some(inquiry).filter(|inquiry| !inquiry.is_over());
    }

    fn plan(&mut self) {
        let is_idle = match self.round.as_ref().map(Round::end) {
            Some(None) => false,
            Some(Some(End::Done)) => {
                // The finished transition still receives later events, and halts on them.
                self.round.as_ref().is_some_and(|round| round.halted().is_some())
            }
            Some(Some(End::Again)) | None => true,
        };
        if is_idle && self.inquiry.is_none() {
            self.rounds += 1;
            let plan = schedule(self.state.configuration().unwrap(), &self.state.status, Moment(0));
            let limits = Limits { cluster: None, node: Some(2) };
            self.round = Some(Round::new(self.leader, self.rounds, &plan, &self.state, Moment(0), limits));
            self.lead(Event::Tick);
        }
    }
}

#[test]
fn cluster_converges_to_the_configured_state_after_faults_end() {
    for seed in 1..60 {
        let mut world = World::new(seed);
        for _ in 0..600 {
            world.step();
        }
        world.is_rough = false;
        for _ in 0..400 {
            world.step();
        }
        let rounds = world.rounds;
        for _ in 0..60 {
            world.step();
        }
        assert_eq!(world.rounds, rounds, "seed {seed}: there is no rest");
        let up = |service: &str, role| {
            world.truth.iter().filter(|((name, _), known)| name == service && **known == role).count()
        };
        let found = (up("db", Role::Promoted), up("db", Role::Started), up("ip", Role::Started));
        assert_eq!(found, (1, 2, 1), "seed {seed}: {:?}\n{:#?}", world.truth, world.state.status);
        assert_eq!((up("web", Role::Started), up("log", Role::Started)), (1, 1), "seed {seed}: {:?}", world.truth);
    }
}

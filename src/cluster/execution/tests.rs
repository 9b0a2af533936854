//! Simulates the scheduler, transitions, executors and log together, with leader changes, lost messages, and failing
//! services and agents.

use std::collections::BTreeMap;
use std::time::Duration;

use super::node::{Action as NodeAction, Event as NodeEvent};
use super::transition::{Action, ConcurrencyLimits, Event, TransitionEnd};
use super::*;
use crate::agents::AgentResult;
use crate::configuration::{
    ClusterOptions, Configuration, Meta, Node, Operation, OrderConstraint, OrderedAction, Primitive, Role,
};
use crate::scheduler::schedule;
use crate::state::LeaderId;
use crate::state::history::Report;
use crate::state::{ClusterState, Entry, Incarnation, Revision};
use crate::status::{Timestamp, code};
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
    let order = OrderConstraint {
        id: "o".into(),
        first: "db-clone".into(),
        first_action: OrderedAction::Promote,
        then: "front".into(),
        then_action: OrderedAction::Start,
        is_mandatory: true,
        is_symmetric: true,
    };
    Configuration {
        options: ClusterOptions { fences: false, is_start_failure_fatal: false, ..ClusterOptions::default() },
        nodes: NODES.map(|name| Node { name: name.into(), id: name.into(), ..Node::default() }).into(),
        services: vec![clone, Service { id: "front".into(), meta: Meta::default(), kind: group }, primitive("log")],
        orders: vec![order],
        ..Configuration::default()
    }
}

struct Simulation {
    now: Instant,
    random_state: u64,
    state: ClusterState,
    executors: BTreeMap<&'static str, Executor>,
    /// The running agent calls: node, number, call and end time.
    calls: Vec<(&'static str, i64, AgentCall, Instant)>,
    /// The actual role of each service on each node.
    actual_roles: BTreeMap<(String, &'static str), Role>,
    leader: LeaderId,
    in_flight_query: Option<InFlightQuery>,
    transition: Option<Transition>,
    transition_count: u64,
    /// Whether faults are injected.
    injects_faults: bool,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let leader = LeaderId { term: 1, member: 1 };
        let mut state = ClusterState::default();
        let by = String::new();
        let description = String::new();
        let revision =
            Revision { number: 0, at: Timestamp(0), by, sentence: description, configuration: configuration() };
        state.apply(leader, &Entry::Configure { from: 0, revision }).unwrap();
        state.status.has_quorum = true;
        for node in NODES {
            state.apply(leader, &Entry::Report(Report::Joined { node: node.into(), daemon: None, at: None })).unwrap();
            let name = "master-db".into();
            let value = Some("10".into());
            state.apply(leader, &Entry::Report(Report::Attribute { node: node.into(), name, value })).unwrap();
        }
        let executor = |node: &'static str| (node, Executor::new(node.into(), Incarnation::default()));
        Self {
            now: Instant::from_nanos(0),
            random_state: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1,
            state,
            executors: NODES.map(executor).into(),
            calls: Vec::new(),
            actual_roles: BTreeMap::new(),
            leader,
            in_flight_query: None,
            transition: None,
            transition_count: 0,
            injects_faults: true,
        }
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.random_state ^= self.random_state << 13;
        self.random_state ^= self.random_state >> 7;
        self.random_state ^= self.random_state << 17;
        self.random_state % limit
    }

    fn one_in(&mut self, one_in: u64) -> bool {
        self.injects_faults && self.below(one_in) == 0
    }

    /// Elects a new leader, which knows nothing of the previous transition.
    fn elect(&mut self) {
        self.leader.term += 1;
        self.transition = None;
        self.in_flight_query = Some(InFlightQuery::new(self.now, NODES.map(String::from)));
    }

    fn drive_executor(&mut self, node: &'static str, event: NodeEvent<'_>) {
        let mut actions = Vec::new();
        let executor = self.executors.get_mut(node).unwrap();
        executor.handle(self.now, Timestamp(0), event, &mut actions);
        executor.check();
        for action in actions {
            match action {
                NodeAction::Run { number, call } => {
                    let is_free =
                        self.calls.iter().all(|(at, _, other, _)| *at != node || other.service != call.service);
                    assert!(is_free, "two concurrent operations of {} on {node}", call.service);
                    let ends = self.now + Duration::from_millis(self.below(3000));
                    self.calls.push((node, number, call, ends));
                }
                // Drop the proposal; the executor must repeat it.
                NodeAction::Report(_) if self.one_in(5) => {}
                NodeAction::Report(report) => {
                    let is_new = self.state.apply(self.leader, &Entry::Report(report.clone())).is_ok();
                    if is_new {
                        self.drive_transition(Event::Report(&report));
                    }
                    self.drive_executor(node, NodeEvent::Recorded(&report));
                }
                NodeAction::Decline { ticket: operation_id, reason } => {
                    self.drive_transition(Event::Declined { ticket: operation_id, reason })
                }
            }
        }
    }

    fn drive_transition(&mut self, event: Event<'_>) {
        let Some(mut transition) = self.transition.take() else { return };
        let mut actions = Vec::new();
        transition.handle(self.now, event, &mut actions);
        transition.check();
        self.transition = Some(transition);
        for action in actions {
            let (Action::Request { node, request } | Action::ChangeRole { node, request }) = action else {
                panic!("expected an operation request, not fencing")
            };
            let node = NODES.into_iter().find(|known| *known == node).unwrap();
            if !self.one_in(8) {
                self.drive_executor(node, NodeEvent::Request(request));
            }
        }
    }

    /// The model of an agent.
    fn run_agent(&mut self, node: &'static str, call: &AgentCall) -> u8 {
        let fails = self.one_in(25);
        let is_clone = call.service == "db";
        let key = (call.service.clone(), node);
        let role = self.actual_roles.get(&key).copied().unwrap_or_default();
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
        self.actual_roles.insert(key, next);
        let ups =
            self.actual_roles.iter().filter(|((service, _), role)| *service == call.service && **role > Role::Stopped);
        assert!(is_clone || ups.count() < 2, "{} runs twice", call.service);
        found
    }

    fn step(&mut self) {
        self.now = self.now + Duration::from_millis(500);
        if self.one_in(60) {
            self.elect();
        }
        if self.one_in(60) {
            // A random service dies.
            let at = self.below(1 + self.actual_roles.len() as u64) as usize;
            if let Some(role) = self.actual_roles.values_mut().nth(at) {
                *role = Role::Stopped;
            }
        }
        for _ in 0..self.calls.len() {
            let due = self.calls.iter().position(|(_, _, _, ends)| *ends <= self.now);
            let Some((node, number, call, _)) = due.map(|at| self.calls.remove(at)) else { break };
            let reply = AgentResult::of(self.run_agent(node, &call));
            self.drive_executor(node, NodeEvent::Ended { number, answer: reply });
        }
        NODES.into_iter().for_each(|node| self.drive_executor(node, NodeEvent::Tick));
        self.drive_transition(Event::Tick);
        self.query_in_flight();
        self.plan();
    }

    fn query_in_flight(&mut self) {
        let Some(mut in_flight_query) = self.in_flight_query.take() else { return };
        for node in in_flight_query.ask(self.now) {
            let node = NODES.into_iter().find(|known| *known == node).unwrap();
            self.drive_executor(
                node,
                NodeEvent::Leader(in_flight::LatestTransition { leader: self.leader, number: 0 }),
            );
            if !self.one_in(4) {
                in_flight_query.on_answer(node, self.executors[node].in_flight(self.now));
            }
        }
        self.in_flight_query = Some(in_flight_query).filter(|in_flight_query| !in_flight_query.is_over());
    }

    fn plan(&mut self) {
        let is_idle = match self.transition.as_ref().map(Transition::end) {
            Some(None) => false,
            Some(Some(TransitionEnd::Done)) => {
                // The finished transition still receives later events, and halts on them.
                self.transition.as_ref().is_some_and(|transition| transition.halted().is_some())
            }
            Some(Some(TransitionEnd::Again)) | None => true,
        };
        if is_idle && self.in_flight_query.is_none() {
            self.transition_count += 1;
            let plan = schedule(self.state.configuration().unwrap(), &self.state.status, Timestamp(0));
            let limits = ConcurrencyLimits { cluster: None, node: Some(2) };
            self.transition =
                Some(Transition::new(self.leader, self.transition_count, &plan, &self.state, Timestamp(0), limits));
            self.drive_transition(Event::Tick);
        }
    }
}

#[test]
fn cluster_converges_to_the_configured_state_after_faults_end() {
    for seed in 1..60 {
        let mut simulation = Simulation::new(seed);
        for _ in 0..600 {
            simulation.step();
        }
        simulation.injects_faults = false;
        for _ in 0..400 {
            simulation.step();
        }
        let transition_count = simulation.transition_count;
        for _ in 0..60 {
            simulation.step();
        }
        assert_eq!(simulation.transition_count, transition_count, "seed {seed}: transitions do not stop");
        let up = |service: &str, role| {
            simulation.actual_roles.iter().filter(|((name, _), known)| name == service && **known == role).count()
        };
        let found = (up("db", Role::Promoted), up("db", Role::Started), up("ip", Role::Started));
        assert_eq!(found, (1, 2, 1), "seed {seed}: {:?}\n{:#?}", simulation.actual_roles, simulation.state.status);
        assert_eq!(
            (up("web", Role::Started), up("log", Role::Started)),
            (1, 1),
            "seed {seed}: {:?}",
            simulation.actual_roles
        );
    }
}

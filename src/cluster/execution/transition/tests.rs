//! Tests of transitions: scripted scenarios, and random plans checked against an oracle.

use std::collections::BTreeSet;

use super::*;
use crate::configuration::{Configuration, Meta, Node, Operation, Primitive, Role, Service, ServiceKind};
use crate::state::{Entry, Incarnation, Revision};
use crate::status::Timestamp;
use crate::status::plan::{self, Assignment, Placement};

const LEADER: LeaderId = LeaderId { term: 3, member: 1 };

fn at(seconds: u64) -> Instant {
    Instant::from_nanos(seconds * 1_000_000_000)
}

fn state(services: Vec<Service>) -> ClusterState {
    let node = |name: &str| Node { name: name.into(), id: format!("id-{name}"), ..Node::default() };
    let configuration = Configuration { nodes: ["a", "b", "c"].map(node).into(), services, ..Configuration::default() };
    let revision = Revision { number: 0, at: Timestamp(0), by: "root".into(), sentence: String::new(), configuration };
    let mut state = ClusterState::default();
    state.apply(LEADER, &Entry::Configure { from: 0, revision }).unwrap();
    state
}

fn primitive(id: &str, agent: &str) -> Service {
    let operation = |name: &str, interval, role| Operation {
        name: name.into(),
        interval: Duration::from_secs(interval),
        timeout: Duration::from_secs(30),
        role,
        on_fail: None,
        is_enabled: true,
        attributes: BTreeMap::new(),
    };
    let operations = vec![operation("monitor", 10, None), operation("monitor", 9, Some(Role::Promoted))];
    let primitive = Primitive { agent: agent.into(), operations, ..Primitive::default() };
    Service { id: id.into(), meta: Meta::default(), kind: ServiceKind::Primitive(primitive) }
}

fn action(service: &str, task: Task, node: &str) -> plan::Action {
    plan::Action { service: service.into(), task, node: node.into() }
}

/// A scenario fixture: a transition, its latest actions, and the time.
struct Scenario {
    transition: Transition,
    actions: Vec<Action>,
    now: Instant,
}

impl Scenario {
    fn of(services: Vec<Service>, actions: &[plan::Action], order: &[(usize, usize)]) -> Self {
        let plan = Plan { actions: actions.to_vec(), order: order.to_vec(), ..Plan::default() };
        Self::new(&plan, services, ConcurrencyLimits::default())
    }

    fn new(plan: &Plan, services: Vec<Service>, limits: ConcurrencyLimits) -> Self {
        let transition = Transition::new(LEADER, 7, plan, &state(services), Timestamp(0), limits);
        let mut scenario = Self { transition, actions: Vec::new(), now: at(0) };
        scenario.handle(Event::Tick);
        scenario
    }

    fn handle(&mut self, event: Event<'_>) {
        self.actions.clear();
        self.transition.handle(self.now, event, &mut self.actions);
        self.transition.check();
    }

    /// The actions that the last event caused, as text.
    fn actions(&self) -> Vec<String> {
        let name = |action: &Action| match action {
            Action::Fence { node, how, .. } => format!("{how} {node}"),
            Action::Propose(report) => format!("{report:?}"),
            Action::Release { node } => format!("{node} may end"),
            Action::Request { node, request } | Action::ChangeRole { node, request } => {
                let turn = if matches!(action, Action::ChangeRole { .. }) { "grant, then " } else { "" };
                match &request.operation {
                    NodeOperation::Cancel(key) => format!("cancel {} of {} on {node}", key.operation, key.service),
                    NodeOperation::Call { call, .. } => format!("{turn}{} {} on {node}", call.operation, call.service),
                }
            }
        };
        self.actions.iter().map(name).collect()
    }

    fn end_step(&mut self, step: usize, code: u8) {
        let operation_id = OperationId { leader: LEADER, transition: 7, step };
        let report = ended(&self.transition, operation_id, Some(code)).expect("a node runs the step");
        self.handle(Event::Report(&report));
    }
}

fn expected(transition: &Transition, step: usize) -> u8 {
    match &transition.steps[step].request {
        StepRequest::Node(NodeOperation::Call { terms, .. })
        | StepRequest::RoleChange(NodeOperation::Call { terms, .. }) => terms.expected,
        _ => 0,
    }
}

/// Builds the result report of a step that a node runs.
fn ended(transition: &Transition, operation_id: OperationId, found: Option<u8>) -> Option<Report> {
    let step = &transition.steps[operation_id.step];
    let node = step.description.action.node.clone();
    match &step.request {
        StepRequest::Node(NodeOperation::Cancel(OperationKey { service, operation, interval })) => {
            let service = service.clone();
            let operation = operation.clone();
            Some(Report::Cancelled { node, service, operation, interval: *interval })
        }
        StepRequest::Node(NodeOperation::Call { call, terms, .. })
        | StepRequest::RoleChange(NodeOperation::Call { call, terms, .. }) => {
            let record = OperationRecord {
                call: i64::try_from(operation_id.step).unwrap(),
                operation: call.operation.clone(),
                interval: call.interval,
                is_answered: found.is_some(),
                code: found.unwrap_or(1),
                expected: terms.expected,
                told: None,
                peer: None,
                at: None,
            };
            let service = call.service.clone();
            let incarnation = Incarnation::default();
            let operation_id = Some(operation_id);
            let reason = String::new();
            let took = Duration::ZERO;
            Some(Report::Operation {
                node,
                service,
                incarnation,
                joins: None,
                ticket: operation_id,
                record,
                reason,
                took,
            })
        }
        _ => None,
    }
}

#[test]
fn all_ready_steps_start_and_the_others_wait_for_their_order() {
    let actions = [action("db", Task::Start, "a"), action("web", Task::Start, "a"), action("log", Task::Start, "b")];
    let services = vec![primitive("db", "volume"), primitive("web", "lsb:web"), primitive("log", "lsb:log")];
    let mut scenario = Scenario::of(services, &actions, &[(0, 1)]);
    assert_eq!(scenario.actions(), ["start db on a", "start log on b"]);
    scenario.end_step(2, 0);
    assert_eq!((scenario.actions(), scenario.transition.end()), (vec![], None));
    scenario.now = at(3);
    let status = scenario.transition.status(scenario.now).to_string();
    assert!(
        status.contains("start db on a: for 3 s") && status.contains("web on a: waiting for start db on a"),
        "{status}"
    );
    scenario.end_step(0, 0);
    assert_eq!(scenario.actions(), ["start web on a"]);
    scenario.end_step(1, 0);
    assert_eq!(scenario.transition.end(), Some(TransitionEnd::Done));
}

#[test]
fn aborted_transition_starts_nothing_and_waits_for_running_steps() {
    let actions = [action("db", Task::Probe, "a"), action("web", Task::Start, "b"), action("db", Task::Start, "b")];
    let services = || vec![primitive("db", "lsb:db"), primitive("web", "lsb:web")];
    let mut scenario = Scenario::of(services(), &actions, &[(0, 2)]);
    assert_eq!(scenario.actions(), ["monitor db on a", "start web on b"]);
    scenario.end_step(0, 0);
    assert_eq!((scenario.actions(), scenario.transition.end()), (vec![], None));
    assert_eq!(scenario.transition.halted().unwrap().to_string(), "monitor of db on a: ok instead of not running");
    scenario.end_step(1, 0);
    assert_eq!(scenario.transition.end(), Some(TransitionEnd::Again));

    let mut scenario = Scenario::of(services(), &actions, &[(0, 2)]);
    scenario.handle(Event::Changed("a new configuration"));
    scenario.handle(Event::Report(&Report::Lost { node: "a".into(), at: None }));
    assert_eq!(scenario.transition.end(), None, "b still starts something");
    scenario.handle(Event::Declined {
        ticket: OperationId { leader: LEADER, transition: 7, step: 1 },
        reason: "no".into(),
    });
    assert_eq!(scenario.transition.end(), Some(TransitionEnd::Again));
}

#[test]
fn aborted_transition_waits_for_a_start_with_a_delay_but_not_for_a_delayed_monitor() {
    let mut db = primitive("db", "lsb:db");
    let ServiceKind::Primitive(Primitive { operations, .. }) = &mut db.kind else { unreachable!() };
    operations.push(Operation::new("start", Duration::ZERO));
    operations.iter_mut().for_each(|it| it.attributes.extend([("start-delay".into(), "12s".into())]));
    for (task, end) in [(Task::Start, None), (Task::Monitor(Duration::from_secs(10)), Some(TransitionEnd::Again))] {
        let mut scenario = Scenario::of(vec![db.clone()], &[action("db", task, "a")], &[]);
        scenario.handle(Event::Changed("a new configuration"));
        assert_eq!(scenario.transition.end(), end, "{task:?}");
    }
}

#[test]
fn request_is_resent_and_not_completed_by_another_transitions_result() {
    let mut scenario = Scenario::of(vec![primitive("db", "lsb:db")], &[action("db", Task::Start, "a")], &[]);
    assert_eq!(scenario.transition.next_deadline(), Some(at(10)));
    let first = scenario.actions.clone();
    scenario.now = at(10);
    scenario.handle(Event::Tick);
    assert_eq!(scenario.actions, first);
    let other =
        ended(&scenario.transition, OperationId { leader: LEADER, transition: 7, step: 0 }, Some(0)).map(|report| {
            match report {
                Report::Operation { node, service, incarnation, record, reason, took, .. } => {
                    let operation_id = Some(OperationId { leader: LEADER, transition: 6, step: 0 });
                    Report::Operation {
                        node,
                        service,
                        incarnation,
                        joins: None,
                        ticket: operation_id,
                        record,
                        reason,
                        took,
                    }
                }
                other => other,
            }
        });
    scenario.handle(Event::Report(&other.unwrap()));
    assert_eq!(scenario.transition.end(), None);
}

#[test]
fn stop_on_a_fenced_node_is_implied_by_the_fencing() {
    let actions = [
        action("db", Task::Stop, "b"),
        action("reboot", Task::Fence, "b"),
        action("db", Task::Start, "a"),
        action("db", Task::Monitor(Duration::from_secs(10)), "a"),
    ];
    let mut scenario = Scenario::of(vec![primitive("db", "lsb:db")], &actions, &[(0, 2), (1, 2), (2, 3), (0, 1)]);
    assert_eq!(scenario.actions(), ["reboot b"]);
    assert_eq!(scenario.transition.next_deadline(), None);
    scenario.handle(Event::Report(&Report::Lost { node: "b".into(), at: None }));
    assert_eq!(scenario.transition.halted(), None, "the expected result does not halt the transition");
    scenario.handle(Event::Report(&Report::Fenced { node: "b".into(), daemon: None, at: Timestamp(1) }));
    assert_eq!(scenario.actions(), ["start db on a"]);
    scenario.end_step(2, 0);
    scenario.end_step(3, 0);
    assert_eq!(scenario.transition.end(), Some(TransitionEnd::Done));
}

#[test]
fn limited_failover_cancels_all_monitors_then_promotes_all_volumes_then_starts_monitors() {
    let names = ["v0", "v1", "v2", "v3", "v4"];
    let tasks = [Task::Cancel(Duration::from_secs(10)), Task::Promote, Task::Monitor(Duration::from_secs(9))];
    let actions: Vec<_> = names.iter().flat_map(|name| tasks.map(|task| action(name, task, "a"))).collect();
    let order = (0..actions.len()).filter(|step| step % 3 > 0).map(|step| (step - 1, step)).collect();
    let plan = Plan { actions, order, ..Plan::default() };
    let services = names.map(|name| primitive(name, "volume")).into();
    let mut scenario = Scenario::new(&plan, services, ConcurrencyLimits { cluster: None, node: Some(2) });
    let mut started = Vec::new();
    for oldest in 0..plan.actions.len() {
        for requested in &scenario.actions {
            let (Action::Request { request, .. } | Action::ChangeRole { request, .. }) = requested else {
                panic!("expected an operation request")
            };
            started.push(request.ticket.step);
        }
        scenario.end_step(started[oldest], expected(&scenario.transition, started[oldest]));
    }
    assert_eq!(started, [0, 3, 6, 9, 12, 1, 4, 7, 10, 13, 2, 5, 8, 11, 14]);
    assert_eq!(scenario.transition.end(), Some(TransitionEnd::Done));
}

#[test]
fn a_volume_changes_its_role_by_its_grant() {
    let actions = [action("data", Task::Promote, "a"), action("data", Task::Monitor(Duration::from_secs(9)), "a")];
    let mut scenario = Scenario::of(vec![primitive("data", "volume")], &actions, &[(0, 1)]);
    assert_eq!(scenario.actions(), ["grant, then promote data on a"]);
    scenario.end_step(0, 0);
    assert_eq!(scenario.actions(), ["monitor data on a"]);
    let [
        Action::Request {
            request: NodeRequest { operation: NodeOperation::Call { call, terms, .. }, revision: 1, .. },
            ..
        },
    ] = scenario.actions.as_slice()
    else {
        panic!("{:?}", scenario.actions)
    };
    assert_eq!((terms.expected, call.meta["role"].as_str(), call.timeout.as_secs()), (8, "Promoted", 30));
    assert_eq!((call.meta["on_node"].as_str(), call.meta["on_node_uuid"].as_str()), ("a", "id-a"));
}

#[test]
fn deleted_service_is_stopped_with_its_templates_settings() {
    let text = "resource template create t Dummy fake=1 op stop timeout=90s\nresource create x @t";
    let mut state = crate::scheduler::effective::tests::state(text);
    let revision = Revision { configuration: Configuration::default(), ..(*state.revisions[0]).clone() };
    state.apply(LEADER, &Entry::Configure { from: state.revision(), revision }).unwrap();
    let plan = Plan { actions: vec![action("x", Task::Stop, "a")], ..Plan::default() };
    let transition = Transition::new(LEADER, 7, &plan, &state, Timestamp(0), ConcurrencyLimits::default());
    let StepRequest::Node(NodeOperation::Call { call, .. }) = &transition.steps[0].request else {
        panic!("expected an agent call")
    };
    assert_eq!((call.parameters["fake"].as_str(), call.timeout.as_secs()), ("1", 90));
}

#[test]
fn clone_instances_get_pre_and_post_notifications() {
    let mut clone = Service {
        id: "all".into(),
        meta: Meta { notifies: Some(true), is_promotable: Some(true), ..Meta::default() },
        kind: ServiceKind::Clone(Box::new(primitive("db", "ocf:x:db"))),
    };
    let placement = |node: &str| Placement {
        service: "db".into(),
        before: Assignment { nodes: vec![node.into()], role: Role::Unpromoted },
        after: Assignment::default(),
        reason: None,
    };
    let actions = vec![action("db", Task::Start, "c"), action("db", Task::Promote, "a")];
    let plan = Plan { actions, placements: vec![placement("a"), placement("b")], ..Plan::default() };
    let mut scenario = Scenario::new(&plan, vec![clone.clone()], ConcurrencyLimits::default());
    let mut notified = Vec::new();
    while scenario.transition.end().is_none() {
        notified.push(scenario.actions().join(", "));
        let operation_ids: Vec<usize> =
            (0..scenario.transition.steps.len()).filter(|at| scenario.transition.steps[*at].is_running()).collect();
        let mut requested = Vec::new();
        for step in operation_ids {
            // The result of a notification is ignored.
            let code = u8::from(scenario.transition.steps[step].description.notice.is_some());
            scenario.end_step(step, code);
            requested.append(&mut scenario.actions);
        }
        scenario.actions = requested;
    }
    let expected = [
        "notify db on a, notify db on b",
        "start db on c",
        "notify db on a, notify db on b, notify db on c",
        "notify db on a, notify db on b, notify db on c",
        "promote db on a",
        "notify db on a, notify db on b, notify db on c",
    ];
    assert_eq!(notified, expected);
    clone.meta.notifies = None;
    let scenario = Scenario::new(&plan, vec![clone], ConcurrencyLimits::default());
    assert_eq!(scenario.actions(), ["start db on c", "promote db on a"]);
}

/// A seeded, deterministic random number generator.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.0 >> 33).unwrap() % limit
    }
}

fn random_plan(random: &mut Random) -> Plan {
    let nodes = ["a", "b", "c"];
    let tasks =
        [Task::Probe, Task::Stop, Task::Start, Task::Promote, Task::Demote, Task::Cancel(Duration::from_secs(10))];
    let mut actions = BTreeSet::new();
    for _ in 0..random.below(14) {
        actions.insert(match random.below(9) {
            0 => action("off", Task::Fence, nodes[random.below(3)]),
            _ => action(["x", "y", "z"][random.below(3)], tasks[random.below(tasks.len())], nodes[random.below(3)]),
        });
    }
    let mut actions: Vec<plan::Action> = actions.into_iter().collect();
    for index in 1..actions.len() {
        actions.swap(index, random.below(index + 1));
    }
    let pairs = if actions.is_empty() { 0 } else { random.below(20) };
    // Some edges point backwards, as with contradictory constraints.
    let order = (0..pairs).map(|_| (random.below(actions.len()), random.below(actions.len()))).collect();
    Plan { actions, order, ..Plan::default() }
}

#[test]
fn random_plans_keep_their_order_and_their_limits_and_end() {
    for seed in 0..3000 {
        let random = &mut Random(seed);
        let plan = random_plan(random);
        let limits = ConcurrencyLimits { cluster: Some(1 + random.below(5)), node: Some(1 + random.below(3)) };
        let services = ["x", "y", "z"].map(|id| primitive(id, "lsb:x")).into();
        let mut scenario = Scenario::new(&plan, services, limits);
        let mut open = Vec::new();
        let mut begun = BTreeSet::new();
        let mut done = BTreeSet::new();
        let fails = random.below(4) == 0;
        let mut steps = 0;
        loop {
            for requested in std::mem::take(&mut scenario.actions) {
                let (Action::Request { request: NodeRequest { ticket: operation_id, .. }, .. }
                | Action::ChangeRole { request: NodeRequest { ticket: operation_id, .. }, .. }
                | Action::Fence { ticket: operation_id, .. }) = requested
                else {
                    panic!("expected an operation request")
                };
                let step = operation_id.step;
                assert!(begun.insert(step), "seed {seed}: {} begins twice", plan.actions[step]);
                let is_fence = |step: usize| plan.actions[step].task == Task::Fence;
                for (first, _) in plan.order.iter().filter(|(first, then)| *then == step && first < then) {
                    let is_done = done.contains(first) || !begun.contains(first) && is_implied(&plan, *first, &done);
                    assert!(is_done || (is_fence(step) && !is_fence(*first)), "seed {seed}: {step} before {first}");
                }
                open.push(operation_id);
            }
            steps += 1;
            assert!(steps < 100, "seed {seed} does not end: {}", scenario.transition.status(scenario.now));
            if open.is_empty() {
                break;
            }
            let operation_id = open.swap_remove(random.below(open.len()));
            done.insert(operation_id.step);
            let was_aborted = scenario.transition.halted().is_some();
            let is_good = !fails || random.below(5) > 0;
            match ended(
                &scenario.transition,
                operation_id,
                is_good.then(|| expected(&scenario.transition, operation_id.step)),
            ) {
                Some(report) => scenario.handle(Event::Report(&report)),
                None => {
                    let node = plan.actions[operation_id.step].node.clone();
                    scenario.handle(Event::Report(&Report::Fenced { node, daemon: None, at: Timestamp(0) }));
                }
            }
            assert!(
                !was_aborted || scenario.actions.is_empty(),
                "seed {seed}: an action starts in a halted transition"
            );
        }
        let end = scenario
            .transition
            .end()
            .unwrap_or_else(|| panic!("seed {seed}: no step runs, but the transition has not ended"));
        let all = (0..plan.actions.len()).all(|step| done.contains(&step) || is_implied(&plan, step, &done));
        assert!(all || end == TransitionEnd::Again, "seed {seed}: ended with {end:?} after only {done:?}");
    }
}

/// Whether the step is implied because its node was fenced.
fn is_implied(plan: &Plan, step: usize, done: &BTreeSet<usize>) -> bool {
    let node = &plan.actions[step].node;
    done.iter().any(|other| plan.actions[*other].task == Task::Fence && plan.actions[*other].node == *node)
}

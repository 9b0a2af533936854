//! Tests of transitions: scripted scenarios, and random plans checked against an oracle.

use std::collections::BTreeSet;

use super::*;
use crate::configuration::{Configuration, Meta, Node, Operation, Primitive, Role, Service, ServiceKind};
use crate::plan::{self, Fate, Place};
use crate::state::{Entry, Incarnation, Revision};
use crate::status::Moment;

const LEADER: LeaderId = LeaderId { term: 3, member: 1 };

fn at(seconds: u64) -> Instant {
    Instant::from_nanos(seconds * 1_000_000_000)
}

fn state(services: Vec<Service>) -> ClusterState {
    let node = |name: &str| Node { name: name.into(), id: format!("id-{name}"), ..Node::default() };
    let configuration = Configuration { nodes: ["a", "b", "c"].map(node).into(), services, ..Configuration::default() };
    let revision = Revision { number: 0, at: Moment(0), by: "root".into(), sentence: String::new(), configuration };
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
struct Story {
    round: Round,
    asked: Vec<Action>,
    now: Instant,
}

impl Story {
    fn of(services: Vec<Service>, actions: &[plan::Action], order: &[(usize, usize)]) -> Self {
        let plan = Plan { actions: actions.to_vec(), order: order.to_vec(), ..Plan::default() };
        Self::new(&plan, services, Limits::default())
    }

    fn new(plan: &Plan, services: Vec<Service>, limits: Limits) -> Self {
        let round = Round::new(LEADER, 7, plan, &state(services), Moment(0), limits);
        let mut story = Self { round, asked: Vec::new(), now: at(0) };
        story.follow(Event::Tick);
        story
    }

    fn follow(&mut self, event: Event<'_>) {
        self.asked.clear();
        self.round.handle(self.now, event, &mut self.asked);
        self.round.check();
    }

    /// The actions that the last event caused, as text.
    fn asked(&self) -> Vec<String> {
        let name = |action: &Action| match action {
            Action::Fence { node, how, .. } => format!("{how} {node}"),
            Action::Propose(report) => format!("{report:?}"),
            Action::Release { node } => format!("{node} may end"),
            Action::Demand { node, demand } | Action::Turn { node, demand } => {
                let turn = if matches!(action, Action::Turn { .. }) { "grant, then " } else { "" };
                match &demand.wish {
                    Wish::Cancel(key) => format!("cancel {} of {} on {node}", key.operation, key.service),
                    Wish::Call { call, .. } => format!("{turn}{} {} on {node}", call.operation, call.service),
                }
            }
        };
        self.asked.iter().map(name).collect()
    }

    fn ends(&mut self, step: usize, code: u8) {
        let ticket = Ticket { leader: LEADER, round: 7, step };
        let report = ended(&self.round, ticket, Some(code)).expect("a node does it");
        self.follow(Event::Report(&report));
    }
}

fn expected(round: &Round, step: usize) -> u8 {
    match &round.steps[step].errand {
        Errand::Node(Wish::Call { terms, .. }) | Errand::Volume(Wish::Call { terms, .. }) => terms.expected,
        _ => 0,
    }
}

/// Builds the result report of a step that a node runs.
fn ended(round: &Round, ticket: Ticket, found: Option<u8>) -> Option<Report> {
    let step = &round.steps[ticket.step];
    let node = step.doing.action.node.clone();
    match &step.errand {
        Errand::Node(Wish::Cancel(Key { service, operation, interval })) => {
            let (service, operation) = (service.clone(), operation.clone());
            Some(Report::Cancelled { node, service, operation, interval: *interval })
        }
        Errand::Node(Wish::Call { call, terms, .. }) | Errand::Volume(Wish::Call { call, terms, .. }) => {
            let record = Record {
                call: i64::try_from(ticket.step).unwrap(),
                operation: call.operation.clone(),
                interval: call.interval,
                is_answered: found.is_some(),
                code: found.unwrap_or(1),
                expected: terms.expected,
                told: None,
                peer: None,
                at: None,
            };
            let (service, incarnation) = (call.service.clone(), Incarnation::default());
            let (ticket, reason, took) = (Some(ticket), String::new(), Duration::ZERO);
            Some(Report::Operation { node, service, incarnation, joins: None, ticket, record, reason, took })
        }
        _ => None,
    }
}

#[test]
fn all_ready_steps_start_and_the_others_wait_for_their_order() {
    let actions = [action("db", Task::Start, "a"), action("web", Task::Start, "a"), action("log", Task::Start, "b")];
    let services = vec![primitive("db", "volume"), primitive("web", "lsb:web"), primitive("log", "lsb:log")];
    let mut story = Story::of(services, &actions, &[(0, 1)]);
    assert_eq!(story.asked(), ["start db on a", "start log on b"]);
    story.ends(2, 0);
    assert_eq!((story.asked(), story.round.end()), (vec![], None));
    story.now = at(3);
    let status = story.round.status(story.now).to_string();
    assert!(
        status.contains("start db on a: for 3 s") && status.contains("web on a: waiting for start db on a"),
        "{status}"
    );
    story.ends(0, 0);
    assert_eq!(story.asked(), ["start web on a"]);
    story.ends(1, 0);
    assert_eq!(story.round.end(), Some(End::Done));
}

#[test]
fn aborted_transition_starts_nothing_and_waits_for_running_steps() {
    let actions = [action("db", Task::Probe, "a"), action("web", Task::Start, "b"), action("db", Task::Start, "b")];
    let services = || vec![primitive("db", "lsb:db"), primitive("web", "lsb:web")];
    let mut story = Story::of(services(), &actions, &[(0, 2)]);
    assert_eq!(story.asked(), ["monitor db on a", "start web on b"]);
    story.ends(0, 0);
    assert_eq!((story.asked(), story.round.end()), (vec![], None));
    assert_eq!(story.round.halted().unwrap().to_string(), "monitor of db on a: ok instead of not running");
    story.ends(1, 0);
    assert_eq!(story.round.end(), Some(End::Again));

    let mut story = Story::of(services(), &actions, &[(0, 2)]);
    story.follow(Event::Changed("a new configuration"));
    story.follow(Event::Report(&Report::Lost { node: "a".into(), at: None }));
    assert_eq!(story.round.end(), None, "b still starts something");
    story.follow(Event::Declined { ticket: Ticket { leader: LEADER, round: 7, step: 1 }, reason: "no".into() });
    assert_eq!(story.round.end(), Some(End::Again));
}

#[test]
fn request_is_resent_and_not_completed_by_another_transitions_result() {
    let mut story = Story::of(vec![primitive("db", "lsb:db")], &[action("db", Task::Start, "a")], &[]);
    assert_eq!(story.round.next_deadline(), Some(at(10)));
    let first = story.asked.clone();
    story.now = at(10);
    story.follow(Event::Tick);
    assert_eq!(story.asked, first);
    let other = ended(&story.round, Ticket { leader: LEADER, round: 7, step: 0 }, Some(0)).map(|report| match report {
        Report::Operation { node, service, incarnation, record, reason, took, .. } => {
            let ticket = Some(Ticket { leader: LEADER, round: 6, step: 0 });
            Report::Operation { node, service, incarnation, joins: None, ticket, record, reason, took }
        }
        other => other,
    });
    story.follow(Event::Report(&other.unwrap()));
    assert_eq!(story.round.end(), None);
}

#[test]
fn stop_on_a_fenced_node_is_implied_by_the_fencing() {
    let actions = [
        action("db", Task::Stop, "b"),
        action("reboot", Task::Fence, "b"),
        action("db", Task::Start, "a"),
        action("db", Task::Monitor(Duration::from_secs(10)), "a"),
    ];
    let mut story = Story::of(vec![primitive("db", "lsb:db")], &actions, &[(0, 2), (1, 2), (2, 3), (0, 1)]);
    assert_eq!(story.asked(), ["reboot b"]);
    assert_eq!(story.round.next_deadline(), None);
    story.follow(Event::Report(&Report::Lost { node: "b".into(), at: None }));
    assert_eq!(story.round.halted(), None, "that was the purpose");
    story.follow(Event::Report(&Report::Fenced { node: "b".into(), daemon: None, at: Moment(1) }));
    assert_eq!(story.asked(), ["start db on a"]);
    story.ends(2, 0);
    story.ends(3, 0);
    assert_eq!(story.round.end(), Some(End::Done));
}

#[test]
fn a_volume_changes_its_role_by_its_grant() {
    let actions = [action("data", Task::Promote, "a"), action("data", Task::Monitor(Duration::from_secs(9)), "a")];
    let mut story = Story::of(vec![primitive("data", "volume")], &actions, &[(0, 1)]);
    assert_eq!(story.asked(), ["grant, then promote data on a"]);
    story.ends(0, 0);
    assert_eq!(story.asked(), ["monitor data on a"]);
    let [Action::Demand { demand: Demand { wish: Wish::Call { call, terms, .. }, revision: 1, .. }, .. }] =
        story.asked.as_slice()
    else {
        panic!("{:?}", story.asked)
    };
    assert_eq!((terms.expected, call.meta["role"].as_str(), call.timeout.as_secs()), (8, "Promoted", 30));
    assert_eq!((call.meta["on_node"].as_str(), call.meta["on_node_uuid"].as_str()), ("a", "id-a"));
}

#[test]
fn deleted_service_is_stopped_with_its_templates_settings() {
    let text = "resource template create t Dummy fake=1 op stop timeout=90s\nresource create x @t";
    let mut state = crate::effective::tests::state(text);
    let revision = Revision { configuration: Configuration::default(), ..(*state.revisions[0]).clone() };
    state.apply(LEADER, &Entry::Configure { from: state.revision(), revision }).unwrap();
    let plan = Plan { actions: vec![action("x", Task::Stop, "a")], ..Plan::default() };
    let round = Round::new(LEADER, 7, &plan, &state, Moment(0), Limits::default());
    let Errand::Node(Wish::Call { call, .. }) = &round.steps[0].errand else { panic!("a node does it") };
    assert_eq!((call.parameters["fake"].as_str(), call.timeout.as_secs()), ("1", 90));
}

#[test]
fn clone_instances_get_pre_and_post_notifications() {
    let mut clone = Service {
        id: "all".into(),
        meta: Meta { notifies: Some(true), is_promotable: Some(true), ..Meta::default() },
        kind: ServiceKind::Clone(Box::new(primitive("db", "ocf:x:db"))),
    };
    let fate = |node: &str| Fate {
        service: "db".into(),
        before: Place { nodes: vec![node.into()], role: Role::Unpromoted },
        after: Place::default(),
        reason: None,
    };
    let actions = vec![action("db", Task::Start, "c"), action("db", Task::Promote, "a")];
    let plan = Plan { actions, fates: vec![fate("a"), fate("b")], ..Plan::default() };
    let mut story = Story::new(&plan, vec![clone.clone()], Limits::default());
    let mut heard = Vec::new();
    while story.round.end().is_none() {
        heard.push(story.asked().join(", "));
        let tickets: Vec<usize> =
            (0..story.round.steps.len()).filter(|at| story.round.steps[*at].is_running()).collect();
        let mut asked = Vec::new();
        for step in tickets {
            // The result of a notification is ignored.
            let code = u8::from(story.round.steps[step].doing.notice.is_some());
            story.ends(step, code);
            asked.append(&mut story.asked);
        }
        story.asked = asked;
    }
    let expected = [
        "notify db on a, notify db on b",
        "start db on c",
        "notify db on a, notify db on b, notify db on c",
        "notify db on a, notify db on b, notify db on c",
        "promote db on a",
        "notify db on a, notify db on b, notify db on c",
    ];
    assert_eq!(heard, expected);
    clone.meta.notifies = None;
    let story = Story::new(&plan, vec![clone], Limits::default());
    assert_eq!(story.asked(), ["start db on c", "promote db on a"]);
}

/// A seeded, deterministic random number generator.
struct Dice(u64);

impl Dice {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.0 >> 33).unwrap() % limit
    }
}

fn random_plan(dice: &mut Dice) -> Plan {
    let nodes = ["a", "b", "c"];
    let tasks =
        [Task::Probe, Task::Stop, Task::Start, Task::Promote, Task::Demote, Task::Cancel(Duration::from_secs(10))];
    let mut actions = BTreeSet::new();
    for _ in 0..dice.below(14) {
        actions.insert(match dice.below(9) {
            0 => action("off", Task::Fence, nodes[dice.below(3)]),
            _ => action(["x", "y", "z"][dice.below(3)], tasks[dice.below(tasks.len())], nodes[dice.below(3)]),
        });
    }
    let mut actions: Vec<plan::Action> = actions.into_iter().collect();
    for index in 1..actions.len() {
        actions.swap(index, dice.below(index + 1));
    }
    let pairs = if actions.is_empty() { 0 } else { dice.below(20) };
    // Some edges point backwards, as with contradictory constraints.
    let order = (0..pairs).map(|_| (dice.below(actions.len()), dice.below(actions.len()))).collect();
    Plan { actions, order, ..Plan::default() }
}

#[test]
fn random_plans_keep_their_order_and_their_limits_and_end() {
    for seed in 0..3000 {
        let dice = &mut Dice(seed);
        let plan = random_plan(dice);
        let limits = Limits { cluster: Some(1 + dice.below(5)), node: Some(1 + dice.below(3)) };
        let services = ["x", "y", "z"].map(|id| primitive(id, "lsb:x")).into();
        let mut story = Story::new(&plan, services, limits);
        let (mut open, mut begun, mut over) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
        let fails = dice.below(4) == 0;
        let mut steps = 0;
        loop {
            for asked in std::mem::take(&mut story.asked) {
                let (Action::Demand { demand: Demand { ticket, .. }, .. }
                | Action::Turn { demand: Demand { ticket, .. }, .. }
                | Action::Fence { ticket, .. }) = asked
                else {
                    panic!("no plan asks for that here")
                };
                let step = ticket.step;
                assert!(begun.insert(step), "seed {seed}: {} begins twice", plan.actions[step]);
                let is_fence = |step: usize| plan.actions[step].task == Task::Fence;
                for (first, _) in plan.order.iter().filter(|(first, then)| *then == step && first < then) {
                    let is_done = over.contains(first) || !begun.contains(first) && is_moot(&plan, *first, &over);
                    assert!(is_done || (is_fence(step) && !is_fence(*first)), "seed {seed}: {step} before {first}");
                }
                open.push(ticket);
            }
            steps += 1;
            assert!(steps < 100, "seed {seed} does not end: {}", story.round.status(story.now));
            if open.is_empty() {
                break;
            }
            let ticket = open.swap_remove(dice.below(open.len()));
            over.insert(ticket.step);
            let was_halted = story.round.halted().is_some();
            let is_good = !fails || dice.below(5) > 0;
            match ended(&story.round, ticket, is_good.then(|| expected(&story.round, ticket.step))) {
                Some(report) => story.follow(Event::Report(&report)),
                None => {
                    let node = plan.actions[ticket.step].node.clone();
                    story.follow(Event::Report(&Report::Fenced { node, daemon: None, at: Moment(0) }));
                }
            }
            assert!(!was_halted || story.asked.is_empty(), "seed {seed}: something begins in a halted round");
        }
        let end = story.round.end().unwrap_or_else(|| panic!("seed {seed}: nothing runs, and it goes on"));
        let all = (0..plan.actions.len()).all(|step| over.contains(&step) || is_moot(&plan, step, &over));
        assert!(all || end == End::Again, "seed {seed}: {end:?}, and {over:?} is over");
    }
}

/// Whether the step is implied because its node was fenced.
fn is_moot(plan: &Plan, step: usize, over: &BTreeSet<usize>) -> bool {
    let node = &plan.actions[step].node;
    over.iter().any(|other| plan.actions[*other].task == Task::Fence && plan.actions[*other].node == *node)
}

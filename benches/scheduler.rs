//! Measures scheduling time for clusters of growing size, before any probe and after a node is lost.
//!
//! The time should grow with nodes times services, like the number of actions. The printed table shows each time next
//! to its limit.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use criterion::{BenchmarkId, Criterion, criterion_group, criterion_main};
use shimai::cluster::configuration::score::Score;
use shimai::cluster::configuration::{
    Colocation, Configuration, Location, Meta, Node, Operation, OrderConstraint, OrderedAction, Primitive, Service,
    ServiceKind,
};
use shimai::cluster::scheduler::schedule;
use shimai::cluster::state::history::Report;
use shimai::cluster::state::{ClusterState, Entry, Incarnation, LeaderId};
use shimai::cluster::status::plan::{Plan, Task};
use shimai::cluster::status::{OperationRecord, Timestamp};

/// The cluster sizes to measure, as (nodes, services).
const SIZES: &[(usize, usize)] = &[(2, 10), (3, 50), (4, 125), (8, 250), (16, 500), (16, 1000)];
/// The time limit for 16 nodes and 500 services. Other sizes scale it by nodes times services.
const LIMIT: Duration = Duration::from_millis(50);
const LIMIT_SIZE: f64 = 16.0 * 500.0;
/// The lower bound of the time limit, for small clusters.
const LIMIT_MIN: Duration = Duration::from_millis(1);
/// Scheduler runs per table entry. The median is reported.
const SAMPLES: usize = 5;
/// The most scheduler runs that starting all services may take.
const RUNS_MAX: usize = 10;

const NOW: Timestamp = Timestamp(1_700_000_000);

fn primitive(id: String, agent: &str) -> Service {
    let monitor = Operation {
        name: "monitor".into(),
        interval: Duration::from_secs(10),
        timeout: Duration::from_secs(20),
        role: None,
        on_fail: None,
        is_enabled: true,
        attributes: BTreeMap::new(),
    };
    let primitive = Primitive { agent: agent.into(), operations: vec![monitor], ..Primitive::default() };
    Service { id, meta: Meta::default(), kind: ServiceKind::Primitive(primitive) }
}

/// Builds a configuration in which a third of the services are standalone, a third are in groups of three, and the rest
/// are colocated, ordered pairs.
fn configuration(nodes: usize, services: usize) -> Configuration {
    let mut all = Configuration::default();
    for number in 0..nodes {
        all.nodes.push(Node { name: format!("n{number:02}"), id: number.to_string(), ..Node::default() });
    }
    all.services.push(primitive("power".into(), "stonith:fence_any"));
    let third = services / 3;
    for number in 0..third {
        all.services.push(primitive(format!("alone{number}"), "ocf:pacemaker:Dummy"));
        let service = format!("alone{number}");
        let node = all.nodes[number % nodes].name.clone();
        let id = format!("likes{number}");
        let score = Score::new(100);
        all.locations.push(Location { id, service, node, score, is_for_promoted: false, is_temporary: false });
    }
    for number in 0..third / 3 {
        let members = (0..3).map(|member| primitive(format!("member{number}-{member}"), "ocf:pacemaker:Dummy"));
        let kind = ServiceKind::Group(members.collect());
        all.services.push(Service { id: format!("group{number}"), meta: Meta::default(), kind });
    }
    for number in 0..services - 2 * third {
        all.services.push(primitive(format!("pair{number}"), "ocf:pacemaker:Dummy"));
        if number % 2 == 1 {
            let first = format!("pair{}", number - 1);
            let then = format!("pair{number}");
            all.colocations.push(Colocation::new(format!("with{number}"), &then, &first, Score::ALWAYS));
            all.orders.push(OrderConstraint {
                id: format!("after{number}"),
                first,
                first_action: OrderedAction::Start,
                then,
                then_action: OrderedAction::Start,
                is_mandatory: true,
                is_symmetric: true,
            });
        }
    }
    all
}

/// Returns a state in which all nodes have joined and no service has been probed.
fn unprobed_state(configuration: &Configuration) -> ClusterState {
    let mut state = ClusterState::default();
    state.status.has_quorum = true;
    for node in &configuration.nodes {
        report(&mut state, Report::Joined { node: node.name.clone(), daemon: None, at: None });
    }
    state
}

fn report(state: &mut ClusterState, report: Report) {
    state.apply(LeaderId::default(), &Entry::Report(report)).expect("results are never refused");
}

/// Reports the expected result for every probe, monitor, start and stop in `plan`.
fn execute_plan(state: &mut ClusterState, plan: &Plan) {
    for (call, action) in (1..).zip(&plan.actions) {
        let (operation, interval, code) = match action.task {
            Task::Probe => ("monitor", Duration::ZERO, 7),
            Task::Monitor(interval) => ("monitor", interval, 0),
            Task::Start => ("start", Duration::ZERO, 0),
            Task::Stop => ("stop", Duration::ZERO, 0),
            _ => continue,
        };
        let record = OperationRecord {
            call,
            operation: operation.into(),
            interval,
            is_answered: true,
            code,
            expected: code,
            at: Some(NOW),
            told: None,
            peer: None,
        };
        let node = action.node.clone();
        let service = action.service.clone();
        let incarnation = Incarnation::default();
        let ticket = None;
        let reason = String::new();
        let elapsed = Duration::ZERO;
        report(
            state,
            Report::Operation { node, service, incarnation, joins: None, ticket, record, reason, took: elapsed },
        );
    }
}

/// Returns a state in which all services were started and then the first node was lost.
fn after_node_loss(configuration: &Configuration) -> ClusterState {
    let mut state = unprobed_state(configuration);
    for _ in 0..RUNS_MAX {
        let plan = schedule(configuration, &state.status, NOW);
        if plan.actions.is_empty() {
            report(&mut state, Report::Lost { node: configuration.nodes[0].name.clone(), at: None });
            return state;
        }
        execute_plan(&mut state, &plan);
    }
    panic!("the scheduler does not converge:\n{}", schedule(configuration, &state.status, NOW));
}

fn median(configuration: &Configuration, state: &ClusterState) -> (Duration, usize) {
    let mut times = Vec::new();
    let mut actions = 0;
    for _ in 0..SAMPLES {
        let begin = Instant::now();
        actions = schedule(configuration, &state.status, NOW).actions.len();
        times.push(begin.elapsed());
    }
    times.sort_unstable();
    (times[SAMPLES / 2], actions)
}

fn scheduling(criterion: &mut Criterion) {
    println!("nodes  services  nothing known        a node lost          limit");
    let mut group = criterion.benchmark_group("schedule");
    for (nodes, services) in SIZES {
        let configuration = configuration(*nodes, *services);
        let states =
            [("nothing known", unprobed_state(&configuration)), ("a node lost", after_node_loss(&configuration))];
        let [(first, first_actions), (lost, lost_actions)] =
            states.each_ref().map(|(_, state)| median(&configuration, state));
        #[expect(clippy::cast_precision_loss, reason = "both are small")]
        let size = (nodes * services) as f64;
        let limit = LIMIT.mul_f64(size / LIMIT_SIZE).max(LIMIT_MIN);
        println!(
            "{nodes:5}  {services:8}  {first:>9.2?} {first_actions:5} to do {lost:>9.2?} {lost_actions:5} to do  {limit:>7.2?}"
        );
        for (name, state) in &states {
            group.bench_function(BenchmarkId::new(*name, format!("{nodes}x{services}")), |bencher| {
                bencher.iter(|| schedule(&configuration, &state.status, NOW));
            });
        }
    }
}

criterion_group! {
    name = benches;
    config = Criterion::default().sample_size(10).measurement_time(Duration::from_secs(1));
    targets = scheduling
}
criterion_main!(benches);

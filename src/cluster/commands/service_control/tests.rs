//! Tests based on chapter 3 of Red Hat's cluster overview: service placement, recovery and operations.

use std::collections::BTreeSet;
use std::time::Duration;

use super::*;
use crate::commands;
use crate::configuration::Configuration;
use crate::state::history::Report;
use crate::state::{ClusterState, Entry, Incarnation, LeaderId, Revision};
use crate::status::OperationRecord;
use crate::status::plan::Task;

/// A simulated cluster whose agents succeed unless a test makes them fail.
struct Simulation {
    configuration: Configuration,
    /// The real cluster state, which records the results.
    state: ClusterState,
    now: Timestamp,
    calls: i64,
    /// The (service, node) pairs that are actually running.
    running: BTreeSet<(String, String)>,
    /// Service, operation and node that fail.
    broken: Vec<(&'static str, &'static str, &'static str)>,
    /// What was started and stopped, in order.
    log: Vec<String>,
}

impl Simulation {
    /// Creates nodes `a` to `g`, with those in `up` online, and loads the commands in `lines`.
    fn new(up: &str, lines: &str) -> Self {
        let nodes: String = ('a'..='g').map(|node| format!("node add {node}\n")).collect();
        let text = format!("{nodes}property set stonith-enabled=false\n{lines}");
        let configuration = commands::load(&Configuration::default(), &text).unwrap().configuration;
        let mut simulation = Self {
            configuration,
            state: ClusterState::default(),
            now: Timestamp(1000),
            calls: 0,
            running: BTreeSet::new(),
            broken: Vec::new(),
            log: Vec::new(),
        };
        simulation.state.status.has_quorum = true;
        let by = String::new();
        let description = String::new();
        let configuration = simulation.configuration.clone();
        simulation
            .state
            .revisions
            .push(Revision { number: 1, at: simulation.now, by, sentence: description, configuration }.into());
        up.chars().for_each(|node| simulation.join(&node.to_string()));
        simulation.settle();
        simulation
    }

    fn report(&mut self, report: Report) {
        self.state.apply(LeaderId::default(), &Entry::Report(report)).unwrap();
    }

    fn join(&mut self, node: &str) {
        self.report(Report::Joined { node: node.into(), daemon: None, at: None });
    }

    fn lose(&mut self, node: &str) {
        self.running.retain(|(_, place)| place != node);
        self.report(Report::Lost { node: node.into(), at: None });
    }

    fn plan(&self) -> Plan {
        plan(&self.configuration, &self.state.status, self.now)
    }

    /// Runs plans until no action is left.
    fn settle(&mut self) {
        for _ in 0..50 {
            let plan = self.plan();
            let Some(action) = plan.actions.iter().find(|action| !matches!(action.task, Task::Fence)) else {
                match settle(&self.configuration, &self.state.status, self.now, &plan) {
                    Some(change) => self.configuration = change.configuration,
                    None => return,
                }
                continue;
            };
            let action = action.clone();
            if action.task == Task::Forgive {
                self.report(Report::Cleanup { service: Some(action.service), node: Some(action.node) });
                continue;
            }
            let (operation, interval) = match action.task {
                Task::Probe => ("monitor", Duration::ZERO),
                Task::Monitor(interval) => ("monitor", interval),
                Task::Start => ("start", Duration::ZERO),
                Task::Stop => ("stop", Duration::ZERO),
                Task::Cancel(interval) => {
                    let node = action.node;
                    let service = action.service;
                    let operation = "monitor".into();
                    self.report(Report::Cancelled { node, service, operation, interval });
                    continue;
                }
                other => panic!("{other:?} is for clones"),
            };
            self.execute(&action.service, operation, interval, &action.node);
        }
        panic!("the simulation does not converge: {:?}", self.log);
    }

    fn execute(&mut self, service: &str, operation: &str, interval: Duration, node: &str) {
        let is_probe = operation == "monitor" && interval.is_zero();
        let fails = !is_probe
            && self.broken.iter().any(|it| *it == (service, operation, node) || *it == (service, operation, "*"));
        if operation != "monitor" {
            self.log.push(format!("{operation} {service} {node}{}", if fails { " fails" } else { "" }));
        }
        let key = (service.to_owned(), node.to_owned());
        match operation {
            "start" if !fails => drop(self.running.insert(key.clone())),
            "stop" if !fails => drop(self.running.remove(&key)),
            _ => {}
        }
        let expected = if is_probe { 7 } else { 0 };
        let code = match is_probe {
            true if self.running.contains(&key) => 0,
            true => 7,
            false => u8::from(fails),
        };
        self.result(service, operation, interval, node, code, expected);
    }

    fn result(&mut self, service: &str, operation: &str, interval: Duration, node: &str, code: u8, expected: u8) {
        self.calls += 1;
        let record = OperationRecord {
            call: self.calls,
            operation: operation.into(),
            interval,
            is_answered: true,
            code,
            expected,
            at: Some(self.now),
            told: None,
            peer: None,
        };
        self.report(Report::Operation {
            node: node.into(),
            service: service.into(),
            incarnation: Incarnation::default(),
            joins: None,
            ticket: None,
            record,
            reason: String::new(),
            took: Duration::ZERO,
        });
    }

    /// Records a failed monitor for the service, and runs the recovery.
    fn fail(&mut self, service: &str) {
        let node = self.node_of(service);
        self.result(service, "monitor", Duration::from_secs(10), &node, 1, 0);
        self.settle();
    }

    /// The node where the service runs, or `-` if it is stopped.
    fn node_of(&self, service: &str) -> String {
        let plan = self.plan();
        let placement = plan
            .placements
            .iter()
            .find(|placement| placement.service == service)
            .expect("every service has a placement");
        if placement.before.nodes.is_empty() { "-".into() } else { placement.before.nodes.concat() }
    }

    fn state(&self, id: &str) -> ServiceState {
        let service = self.configuration.services.iter().find(|it| it.id == id).unwrap();
        state(&self.configuration, &self.state.status, self.now, service)
    }

    fn operate(&mut self, operation: ServiceOperation, id: &str, node: Option<&str>) -> Result<(), OperationRefusal> {
        let change = operate(&self.configuration, &self.state.status, self.now, (id, operation, node, false))?;
        self.configuration = change.configuration;
        change.reports.into_iter().for_each(|report| self.report(report));
        self.settle();
        Ok(())
    }

    fn run_command(&mut self, line: &str) {
        self.configuration = commands::load(&self.configuration, line).unwrap().configuration;
        self.settle();
    }
}

const SERVICE: &str = "resource create s Dummy op monitor interval=10s\n";

/// Checks where a service runs after each node joins (`+a`) or is lost (`-a`).
fn domain(flags: &str, up: &str, expected: &str, events: &[(&str, &str)]) {
    let lines = format!("{SERVICE}domain create d {flags}\nservice update s domain=d\n");
    let mut simulation = Simulation::new(up, &lines);
    assert_eq!(simulation.node_of("s"), expected, "{flags}: with {up}");
    for (event, expected) in events {
        match event.split_at(1) {
            ("+", node) => simulation.join(node),
            (_, node) => simulation.lose(node),
        }
        simulation.settle();
        assert_eq!(simulation.node_of("s"), *expected, "{flags}: {event} of {events:?}");
    }
}

#[test]
fn ordered_restricted_domain_uses_the_best_member() {
    domain(
        "ordered restricted failback a:1 b:2 c:3",
        "cdef",
        "c",
        &[("+b", "b"), ("+a", "a"), ("-a", "b"), ("-b", "c"), ("-c", "-"), ("+a", "a")],
    );
}

#[test]
fn ordered_restricted_nofailback_domain_moves_only_on_node_failure() {
    domain(
        "ordered restricted nofailback a:1 b:2 c:3",
        "cdef",
        "c",
        &[("+a", "c"), ("+b", "c"), ("-c", "a"), ("-a", "b"), ("-b", "-")],
    );
}

#[test]
fn unordered_restricted_domain_uses_any_member_without_moving() {
    domain(
        "restricted failback a b c",
        "cde",
        "c",
        &[("+a", "c"), ("+b", "c"), ("-c", "a"), ("-a", "b"), ("-b", "-"), ("+c", "c")],
    );
}

#[test]
fn ordered_unrestricted_domain_uses_other_nodes_as_a_last_resort() {
    domain(
        "ordered failback a:1 b:2 c:3",
        "bde",
        "b",
        &[("+a", "a"), ("-a", "b"), ("-b", "d"), ("+c", "c"), ("+a", "a")],
    );
}

#[test]
fn ordered_unrestricted_nofailback_domain_does_not_move_back() {
    domain("ordered nofailback a:1 b:2 c:3", "bde", "b", &[("+a", "b"), ("-b", "a"), ("+b", "a")]);
}

#[test]
fn unordered_and_unrestricted_the_domain_is_a_set_of_preferred_nodes() {
    domain("failback a b c", "de", "d", &[("+b", "b"), ("+a", "b"), ("-b", "a"), ("-a", "d"), ("+c", "c")]);
}

/// Fails the service once under `policy`, and checks the resulting actions and state.
fn recovery(
    policy: &str,
    broken: &[(&'static str, &'static str, &'static str)],
    expected: &[&str],
    state: ServiceState,
) {
    let mut simulation = Simulation::new("abc", &format!("{SERVICE}service recovery s {policy}\n"));
    simulation.broken = broken.to_vec();
    simulation.log.clear();
    simulation.fail("s");
    assert_eq!(
        (simulation.log.as_slice(), simulation.state("s")),
        (&expected.iter().map(|it| (*it).to_owned()).collect::<Vec<_>>()[..], state),
        "{policy}"
    );
}

#[test]
fn recovery_is_what_the_policy_says() {
    recovery("restart", &[], &["stop s a", "start s a"], ServiceState::Started);
    recovery(
        "restart",
        &[("s", "start", "a")],
        &["stop s a", "start s a fails", "stop s a", "start s b"],
        ServiceState::Started,
    );
    recovery("relocate", &[], &["stop s a", "start s b"], ServiceState::Started);
    let all_fail = ["stop s a", "start s b fails", "stop s b", "start s c fails", "stop s c"];
    recovery("relocate", &[("s", "start", "*")], &all_fail, ServiceState::Stopped);
    recovery("disable", &[], &["stop s a"], ServiceState::Disabled);
    recovery("restart-disable", &[], &["stop s a", "start s a"], ServiceState::Started);
    recovery(
        "restart-disable",
        &[("s", "start", "*")],
        &["stop s a", "start s a fails", "stop s a"],
        ServiceState::Disabled,
    );
    for policy in ["restart", "relocate", "disable", "restart-disable"] {
        recovery(policy, &[("s", "stop", "*")], &["stop s a fails"], ServiceState::Failed);
    }
}

#[test]
fn after_three_restarts_in_five_minutes_the_fourth_failure_relocates() {
    let lines = format!("{SERVICE}service recovery s restart max-restarts=3 per=300s\n");
    let mut simulation = Simulation::new("ab", &lines);
    let mut nodes_used = String::new();
    for _ in 0..4 {
        simulation.now.0 += 30;
        simulation.fail("s");
        nodes_used.push_str(&simulation.node_of("s"));
    }
    assert_eq!(nodes_used, "aaab");
    // A service that fails rarely is always restarted in place.
    let mut simulation = Simulation::new("ab", &lines);
    for _ in 0..10 {
        simulation.now.0 += 301;
        simulation.settle();
        simulation.fail("s");
        assert_eq!(simulation.node_of("s"), "a");
    }
}

#[test]
fn failed_relocation_tries_every_node_then_returns_to_the_original() {
    let mut simulation = Simulation::new("abc", SERVICE);
    simulation.log.clear();
    simulation.broken = vec![("s", "start", "b"), ("s", "start", "c")];
    simulation.operate(ServiceOperation::Relocate, "s", Some("c")).unwrap();
    assert_eq!(simulation.log, ["stop s a", "start s c fails", "stop s c", "start s b fails", "stop s b", "start s a"]);
    assert_eq!(
        (simulation.state("s"), simulation.configuration.locations.len()),
        (ServiceState::Started, 0),
        "no location constraint is left behind"
    );
    simulation.broken = vec![("s", "start", "*")];
    simulation.state.apply(LeaderId::default(), &Entry::Report(Report::Cleanup { service: None, node: None })).unwrap();
}

#[test]
fn states_allow_what_clusvcadm_allows() {
    use ServiceOperation::{Disable, Enable, Freeze, Relocate, Stop, Unfreeze};
    let all = [Enable, Disable, Stop, Relocate, Freeze, Unfreeze];
    let reach = |state: ServiceState| {
        let mut simulation = Simulation::new("ab", SERVICE);
        match state {
            ServiceState::Disabled => simulation.operate(Disable, "s", None).unwrap(),
            ServiceState::Stopped => simulation.operate(Stop, "s", None).unwrap(),
            ServiceState::Frozen => simulation.operate(Freeze, "s", None).unwrap(),
            ServiceState::Failed => {
                simulation.broken = vec![("s", "stop", "*")];
                simulation.fail("s");
                simulation.broken.clear();
            }
            ServiceState::Recovering => {
                let node = simulation.node_of("s");
                simulation.result("s", "monitor", Duration::from_secs(10), &node, 1, 0);
            }
            _ => {}
        }
        assert_eq!(simulation.state("s"), state);
        simulation
    };
    // For each state, the allowed operations and the states that they lead to.
    let cases: [(ServiceState, &[(ServiceOperation, ServiceState)]); 6] = [
        (ServiceState::Disabled, &[(Enable, ServiceState::Started), (Freeze, ServiceState::Frozen)]),
        (
            ServiceState::Stopped,
            &[(Enable, ServiceState::Started), (Disable, ServiceState::Disabled), (Freeze, ServiceState::Frozen)],
        ),
        (
            ServiceState::Started,
            &[
                (Disable, ServiceState::Disabled),
                (Stop, ServiceState::Stopped),
                (Relocate, ServiceState::Started),
                (Freeze, ServiceState::Frozen),
            ],
        ),
        (ServiceState::Recovering, &[(Disable, ServiceState::Disabled)]),
        (ServiceState::Failed, &[(Disable, ServiceState::Disabled)]),
        (ServiceState::Frozen, &[(Unfreeze, ServiceState::Started)]),
    ];
    for (state, possible) in cases {
        for operation in all {
            let mut simulation = reach(state);
            let result = simulation.operate(operation, "s", None).map(|()| simulation.state("s"));
            match possible.iter().find(|(other, _)| *other == operation) {
                Some((_, next)) => assert_eq!(result, Ok(*next), "{operation} when {state}"),
                None => assert!(
                    matches!(result, Err(OperationRefusal::State { .. })),
                    "{operation} when {state}: {result:?}"
                ),
            }
        }
    }
}

#[test]
fn a_frozen_service_is_left_alone_whatever_happens() {
    let mut simulation = Simulation::new("ab", SERVICE);
    simulation.operate(ServiceOperation::Freeze, "s", None).unwrap();
    simulation.log.clear();
    simulation.lose("a");
    simulation.settle();
    assert_eq!(
        (simulation.log.len(), simulation.state("s")),
        (0, ServiceState::Frozen),
        "the service stays frozen when its node is lost"
    );
    let refusal = simulation.operate(ServiceOperation::Unfreeze, "s", None).unwrap_err();
    assert_eq!(refusal, OperationRefusal::OwnerIsAway { service: "s".into(), node: "a".into() });
    simulation.join("a");
    simulation.operate(ServiceOperation::Unfreeze, "s", None).unwrap();
    assert_eq!(simulation.state("s"), ServiceState::Started);
}

#[test]
fn node_change_ends_a_stop_and_new_quorum_reapplies_autostart() {
    let mut simulation = Simulation::new("ab", SERVICE);
    simulation.operate(ServiceOperation::Stop, "s", None).unwrap();
    assert_eq!(simulation.state("s"), ServiceState::Stopped);
    simulation.configuration =
        on_node_change(&simulation.configuration).expect("the service waits for a configuration change").configuration;
    simulation.settle();
    assert_eq!((simulation.state("s"), on_node_change(&simulation.configuration)), (ServiceState::Started, None));

    let mut simulation = Simulation::new("ab", &format!("{SERVICE}service update s autostart=false\n"));
    assert_eq!(simulation.state("s"), ServiceState::Disabled);
    simulation.operate(ServiceOperation::Enable, "s", None).unwrap();
    assert_eq!(simulation.state("s"), ServiceState::Started);
    simulation.configuration =
        on_new_quorum(&simulation.configuration).expect("the service was enabled manually").configuration;
    simulation.settle();
    assert_eq!(simulation.state("s"), ServiceState::Disabled);
}

#[test]
fn autostart_overrides_a_templates_target_role() {
    for (role, autostart, expected) in
        [("Started", false, ServiceState::Disabled), ("Stopped", true, ServiceState::Started)]
    {
        let commands = format!(
            "resource template create t Dummy meta target-role={role}\nresource create s @t\nservice update s autostart={autostart}\n"
        );
        let mut simulation = Simulation::new("ab", &commands);
        simulation.configuration = on_new_quorum(&simulation.configuration).expect("they disagree").configuration;
        simulation.settle();
        assert_eq!((simulation.state("s"), on_new_quorum(&simulation.configuration)), (expected, None));
    }
}

#[test]
fn exclusive_service_runs_alone_on_its_node() {
    let mut simulation = Simulation::new("abc", &format!("{SERVICE}service update s exclusive=true\n"));
    simulation.run_command(
        "resource create t Dummy op monitor interval=10s\nresource create u Dummy op monitor interval=10s\n",
    );
    let node = simulation.node_of("s");
    assert!(node != "-" && simulation.node_of("t") != node && simulation.node_of("u") != node);
    simulation.run_command("resource create v Dummy op monitor interval=10s\n");
    assert_eq!(simulation.node_of("s"), node, "the new service is placed elsewhere");
}

#[test]
fn a_lock_keeps_everything_from_starting() {
    let mut simulation = Simulation::new("ab", SERVICE);
    simulation.run_command("service lock\n");
    simulation.run_command("resource create t Dummy op monitor interval=10s\n");
    assert_eq!((simulation.state("s"), simulation.state("t")), (ServiceState::Started, ServiceState::Stopped));
    simulation.run_command("service unlock\n");
    assert_eq!(simulation.state("t"), ServiceState::Started);
}

const TREE: &str = "resource create web systemd:httpd op monitor interval=10s --group g\n\
                    resource create ip IPaddr2 ip=10.1.1.2 op monitor interval=10s --group g\n\
                    resource create child Dummy op monitor interval=10s --group g\n\
                    resource create fs Filesystem device=/dev/x directory=/srv fstype=ext4 op monitor interval=10s --group g\n";

#[test]
fn parents_start_before_children_and_siblings_by_their_type() {
    let mut simulation = Simulation::new("ab", &format!("{TREE}service tree g web ip fs fs/child\n"));
    assert_eq!(simulation.log, ["start fs a", "start child a", "start ip a", "start web a"]);
    simulation.log.clear();
    simulation.operate(ServiceOperation::Disable, "g", None).unwrap();
    assert_eq!(simulation.log, ["stop web a", "stop ip a", "stop child a", "stop fs a"]);
}

#[test]
fn an_independent_branch_recovers_alone() {
    let mut simulation = Simulation::new("ab", &format!("{TREE}service tree g web ip fs fs/child:independent\n"));
    simulation.log.clear();
    simulation.fail("child");
    assert_eq!(simulation.log, ["stop child a", "start child a"]);
    simulation.log.clear();
    simulation.fail("fs");
    assert_eq!(simulation.log.iter().filter(|line| line.starts_with("start")).count(), 4, "{:?}", simulation.log);
}

#[test]
fn service_keeps_running_without_a_failed_non_critical_branch() {
    let mut simulation = Simulation::new("ab", &format!("{TREE}service tree g web ip fs child:non-critical\n"));
    simulation.broken = vec![("child", "start", "*")];
    simulation.log.clear();
    simulation.fail("child");
    assert_eq!(
        (simulation.node_of("child").as_str(), simulation.node_of("web").as_str()),
        ("-", "a"),
        "{:?}",
        simulation.log
    );
}

#[test]
fn restart_starts_the_service_only_on_its_original_node() {
    for (shape, node) in [("", None), ("", Some("b")), ("clone clone-max=1", Some("b")), ("--group g", None)] {
        let mut simulation =
            Simulation::new("b", &format!("resource defaults resource-stickiness=1\nresource create s Dummy {shape}"));
        simulation.join("a");
        simulation.settle();
        simulation.log.clear();
        let before = simulation.configuration.clone();
        assert!(matches!(
            Restart::new(&before, &simulation.plan(), "s", Some("a")),
            Err(OperationRefusal::NotThere { .. })
        ));
        let restart = Restart::new(&before, &simulation.plan(), "s", node).unwrap();
        restart.stop(&mut simulation.configuration);
        simulation.settle();
        restart.start(&mut simulation.configuration);
        simulation.settle();
        assert_eq!(simulation.log, ["stop s b", "start s b"], "{shape} {node:?}");
        assert_eq!(simulation.configuration, before);
    }
}

#[test]
fn the_window_of_restarts_slides_and_is_that_of_the_whole_service() {
    let nodes_used = |failing: &[&str], pauses: &[u64]| {
        let group = "resource create s Dummy --group g\nresource create t Dummy --group g";
        let mut simulation =
            Simulation::new("ab", &format!("{group}\nservice recovery g restart max-restarts=3 per=300s"));
        let step = |(pause, member): (&u64, &&str)| {
            simulation.now.0 += pause;
            simulation.settle();
            simulation.fail(member);
            simulation.node_of("s")
        };
        pauses.iter().zip(failing.iter().cycle()).map(step).collect::<String>()
    };
    assert_eq!(nodes_used(&["s"], &[100; 8]), "aaaaaaaa", "never quiet for 300 s, and never four in 300 s");
    assert_eq!(nodes_used(&["s"], &[100, 100, 100, 100, 99]), "aaaab");
    assert_eq!(nodes_used(&["s", "t"], &[10; 4]), "aaab");
}

#[test]
fn built_in_kinds_start_by_their_type_too() {
    let lines = "resource create ip vip --group g\nresource create fs mount --group g\nservice tree g ip fs";
    assert_eq!(Simulation::new("a", lines).log, ["start fs a", "start ip a"]);
}

//! Tests based on chapter 3 of Red Hat's cluster overview: service placement, recovery and operations.

use std::collections::BTreeSet;
use std::time::Duration;

use super::*;
use crate::configuration::Configuration;
use crate::history::Report;
use crate::plan::Task;
use crate::state::Incarnation;
use crate::state::{ClusterState, Entry, LeaderId, Revision};
use crate::status::Record;
use crate::words;

/// A simulated cluster whose agents succeed unless a test makes them fail.
struct World {
    configuration: Configuration,
    /// The real cluster state, which records the results.
    state: ClusterState,
    now: Moment,
    calls: i64,
    /// The (service, node) pairs that are actually running.
    running: BTreeSet<(String, String)>,
    /// Service, operation and node that fail.
    broken: Vec<(&'static str, &'static str, &'static str)>,
    /// What was started and stopped, in order.
    log: Vec<String>,
}

impl World {
    /// Creates nodes `a` to `g`, with those in `up` online, and loads the commands in `lines`.
    fn new(up: &str, lines: &str) -> Self {
        let nodes: String = ('a'..='g').map(|node| format!("node add {node}\n")).collect();
        let text = format!("{nodes}property set stonith-enabled=false\n{lines}");
        let configuration = words::load(&Configuration::default(), &text).unwrap().configuration;
        let mut world = Self {
            configuration,
            state: ClusterState::default(),
            now: Moment(1000),
            calls: 0,
            running: BTreeSet::new(),
            broken: Vec::new(),
            log: Vec::new(),
        };
        world.state.status.has_quorum = true;
        let (by, sentence, configuration) = (String::new(), String::new(), world.configuration.clone());
        world.state.revisions.push(Revision { number: 1, at: world.now, by, sentence, configuration }.into());
        up.chars().for_each(|node| world.join(&node.to_string()));
        world.settle();
        world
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
                    let (node, service, operation) = (action.node, action.service, "monitor".into());
                    self.report(Report::Cancelled { node, service, operation, interval });
                    continue;
                }
                other => panic!("{other:?} is for clones"),
            };
            self.carry_out(&action.service, operation, interval, &action.node);
        }
        panic!("there is no end: {:?}", self.log);
    }

    fn carry_out(&mut self, service: &str, operation: &str, interval: Duration, node: &str) {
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
        let record = Record {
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
        let node = self.home(service);
        self.result(service, "monitor", Duration::from_secs(10), &node, 1, 0);
        self.settle();
    }

    /// The node where the service runs, or `-` if it is stopped.
    fn home(&self, service: &str) -> String {
        let plan = self.plan();
        let fate = plan.fates.iter().find(|fate| fate.service == service).expect("every service has a fate");
        if fate.before.nodes.is_empty() { "-".into() } else { fate.before.nodes.concat() }
    }

    fn state(&self, id: &str) -> State {
        let service = self.configuration.services.iter().find(|it| it.id == id).unwrap();
        state(&self.configuration, &self.state.status, self.now, service)
    }

    fn operate(&mut self, operation: Operation, id: &str, node: Option<&str>) -> Result<(), Refusal> {
        let change = operate(&self.configuration, &self.state.status, self.now, (id, operation, node, false))?;
        self.configuration = change.configuration;
        change.reports.into_iter().for_each(|report| self.report(report));
        self.settle();
        Ok(())
    }

    fn type_in(&mut self, line: &str) {
        self.configuration = words::load(&self.configuration, line).unwrap().configuration;
        self.settle();
    }
}

const SERVICE: &str = "resource create s Dummy op monitor interval=10s\n";

/// Checks where a service runs after each node joins (`+a`) or is lost (`-a`).
fn domain(flags: &str, up: &str, expected: &str, events: &[(&str, &str)]) {
    let lines = format!("{SERVICE}domain create d {flags}\nservice update s domain=d\n");
    let mut world = World::new(up, &lines);
    assert_eq!(world.home("s"), expected, "{flags}: with {up}");
    for (event, expected) in events {
        match event.split_at(1) {
            ("+", node) => world.join(node),
            (_, node) => world.lose(node),
        }
        world.settle();
        assert_eq!(world.home("s"), *expected, "{flags}: {event} of {events:?}");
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
fn recovery(policy: &str, broken: &[(&'static str, &'static str, &'static str)], expected: &[&str], state: State) {
    let mut world = World::new("abc", &format!("{SERVICE}service recovery s {policy}\n"));
    world.broken = broken.to_vec();
    world.log.clear();
    world.fail("s");
    assert_eq!(
        (world.log.as_slice(), world.state("s")),
        (&expected.iter().map(|it| (*it).to_owned()).collect::<Vec<_>>()[..], state),
        "{policy}"
    );
}

#[test]
fn recovery_is_what_the_policy_says() {
    recovery("restart", &[], &["stop s a", "start s a"], State::Started);
    recovery(
        "restart",
        &[("s", "start", "a")],
        &["stop s a", "start s a fails", "stop s a", "start s b"],
        State::Started,
    );
    recovery("relocate", &[], &["stop s a", "start s b"], State::Started);
    let nobody = ["stop s a", "start s b fails", "stop s b", "start s c fails", "stop s c"];
    recovery("relocate", &[("s", "start", "*")], &nobody, State::Stopped);
    recovery("disable", &[], &["stop s a"], State::Disabled);
    recovery("restart-disable", &[], &["stop s a", "start s a"], State::Started);
    recovery("restart-disable", &[("s", "start", "*")], &["stop s a", "start s a fails", "stop s a"], State::Disabled);
    for policy in ["restart", "relocate", "disable", "restart-disable"] {
        recovery(policy, &[("s", "stop", "*")], &["stop s a fails"], State::Failed);
    }
}

#[test]
fn after_three_restarts_in_five_minutes_the_fourth_failure_relocates() {
    let lines = format!("{SERVICE}service recovery s restart max-restarts=3 per=300s\n");
    let mut world = World::new("ab", &lines);
    let mut homes = String::new();
    for _ in 0..4 {
        world.now.0 += 30;
        world.fail("s");
        homes.push_str(&world.home("s"));
    }
    assert_eq!(homes, "aaab");
    // A service that fails rarely is always restarted in place.
    let mut world = World::new("ab", &lines);
    for _ in 0..10 {
        world.now.0 += 301;
        world.settle();
        world.fail("s");
        assert_eq!(world.home("s"), "a");
    }
}

#[test]
fn failed_relocation_tries_every_node_then_returns_to_the_original() {
    let mut world = World::new("abc", SERVICE);
    world.log.clear();
    world.broken = vec![("s", "start", "b"), ("s", "start", "c")];
    world.operate(Operation::Relocate, "s", Some("c")).unwrap();
    assert_eq!(world.log, ["stop s a", "start s c fails", "stop s c", "start s b fails", "stop s b", "start s a"]);
    assert_eq!(
        (world.state("s"), world.configuration.locations.len()),
        (State::Started, 0),
        "and leaves nothing behind"
    );
    world.broken = vec![("s", "start", "*")];
    world.state.apply(LeaderId::default(), &Entry::Report(Report::Cleanup { service: None, node: None })).unwrap();
}

#[test]
fn states_allow_what_clusvcadm_allows() {
    use Operation::{Disable, Enable, Freeze, Relocate, Stop, Unfreeze};
    let all = [Enable, Disable, Stop, Relocate, Freeze, Unfreeze];
    let reach = |state: State| {
        let mut world = World::new("ab", SERVICE);
        match state {
            State::Disabled => world.operate(Disable, "s", None).unwrap(),
            State::Stopped => world.operate(Stop, "s", None).unwrap(),
            State::Frozen => world.operate(Freeze, "s", None).unwrap(),
            State::Failed => {
                world.broken = vec![("s", "stop", "*")];
                world.fail("s");
                world.broken.clear();
            }
            State::Recovering => {
                let node = world.home("s");
                world.result("s", "monitor", Duration::from_secs(10), &node, 1, 0);
            }
            _ => {}
        }
        assert_eq!(world.state("s"), state);
        world
    };
    // For each state, the allowed operations and the states that they lead to.
    let cases: [(State, &[(Operation, State)]); 6] = [
        (State::Disabled, &[(Enable, State::Started), (Freeze, State::Frozen)]),
        (State::Stopped, &[(Enable, State::Started), (Disable, State::Disabled), (Freeze, State::Frozen)]),
        (
            State::Started,
            &[(Disable, State::Disabled), (Stop, State::Stopped), (Relocate, State::Started), (Freeze, State::Frozen)],
        ),
        (State::Recovering, &[(Disable, State::Disabled)]),
        (State::Failed, &[(Disable, State::Disabled)]),
        (State::Frozen, &[(Unfreeze, State::Started)]),
    ];
    for (state, possible) in cases {
        for operation in all {
            let mut world = reach(state);
            let result = world.operate(operation, "s", None).map(|()| world.state("s"));
            match possible.iter().find(|(other, _)| *other == operation) {
                Some((_, next)) => assert_eq!(result, Ok(*next), "{operation} when {state}"),
                None => assert!(matches!(result, Err(Refusal::State { .. })), "{operation} when {state}: {result:?}"),
            }
        }
    }
}

#[test]
fn a_frozen_service_is_left_alone_whatever_happens() {
    let mut world = World::new("ab", SERVICE);
    world.operate(Operation::Freeze, "s", None).unwrap();
    world.log.clear();
    world.lose("a");
    world.settle();
    assert_eq!((world.log.len(), world.state("s")), (0, State::Frozen), "not even when its node is lost");
    let refusal = world.operate(Operation::Unfreeze, "s", None).unwrap_err();
    assert_eq!(refusal, Refusal::OwnerIsAway { service: "s".into(), node: "a".into() });
    world.join("a");
    world.operate(Operation::Unfreeze, "s", None).unwrap();
    assert_eq!(world.state("s"), State::Started);
}

#[test]
fn node_change_ends_a_stop_and_new_quorum_reapplies_autostart() {
    let mut world = World::new("ab", SERVICE);
    world.operate(Operation::Stop, "s", None).unwrap();
    assert_eq!(world.state("s"), State::Stopped);
    world.configuration = on_node_change(&world.configuration).expect("it waits for that").configuration;
    world.settle();
    assert_eq!((world.state("s"), on_node_change(&world.configuration)), (State::Started, None));

    let mut world = World::new("ab", &format!("{SERVICE}service update s autostart=false\n"));
    assert_eq!(world.state("s"), State::Disabled);
    world.operate(Operation::Enable, "s", None).unwrap();
    assert_eq!(world.state("s"), State::Started);
    world.configuration = on_new_quorum(&world.configuration).expect("it was enabled by hand").configuration;
    world.settle();
    assert_eq!(world.state("s"), State::Disabled);
}

#[test]
fn autostart_overrides_a_templates_target_role() {
    for (role, autostart, expected) in [("Started", false, State::Disabled), ("Stopped", true, State::Started)] {
        let words = format!(
            "resource template create t Dummy meta target-role={role}\nresource create s @t\nservice update s autostart={autostart}\n"
        );
        let mut world = World::new("ab", &words);
        world.configuration = on_new_quorum(&world.configuration).expect("they disagree").configuration;
        world.settle();
        assert_eq!((world.state("s"), on_new_quorum(&world.configuration)), (expected, None));
    }
}

#[test]
fn exclusive_service_runs_alone_on_its_node() {
    let mut world = World::new("abc", &format!("{SERVICE}service update s exclusive=true\n"));
    world.type_in("resource create t Dummy op monitor interval=10s\nresource create u Dummy op monitor interval=10s\n");
    let home = world.home("s");
    assert!(home != "-" && world.home("t") != home && world.home("u") != home);
    world.type_in("resource create v Dummy op monitor interval=10s\n");
    assert_eq!(world.home("s"), home, "it is the new one that goes elsewhere");
}

#[test]
fn a_lock_keeps_everything_from_starting() {
    let mut world = World::new("ab", SERVICE);
    world.type_in("service lock\n");
    world.type_in("resource create t Dummy op monitor interval=10s\n");
    assert_eq!((world.state("s"), world.state("t")), (State::Started, State::Stopped));
    world.type_in("service unlock\n");
    assert_eq!(world.state("t"), State::Started);
}

const TREE: &str = "resource create web systemd:httpd op monitor interval=10s --group g\n\
                    resource create ip IPaddr2 ip=10.1.1.2 op monitor interval=10s --group g\n\
                    resource create child Dummy op monitor interval=10s --group g\n\
                    resource create fs Filesystem device=/dev/x directory=/srv fstype=ext4 op monitor interval=10s --group g\n";

#[test]
fn parents_start_before_children_and_siblings_by_their_type() {
    let mut world = World::new("ab", &format!("{TREE}service tree g web ip fs fs/child\n"));
    assert_eq!(world.log, ["start fs a", "start child a", "start ip a", "start web a"]);
    world.log.clear();
    world.operate(Operation::Disable, "g", None).unwrap();
    assert_eq!(world.log, ["stop web a", "stop ip a", "stop child a", "stop fs a"]);
}

#[test]
fn an_independent_branch_recovers_alone() {
    let mut world = World::new("ab", &format!("{TREE}service tree g web ip fs fs/child:independent\n"));
    world.log.clear();
    world.fail("child");
    assert_eq!(world.log, ["stop child a", "start child a"]);
    world.log.clear();
    world.fail("fs");
    assert_eq!(world.log.iter().filter(|line| line.starts_with("start")).count(), 4, "{:?}", world.log);
}

#[test]
fn service_keeps_running_without_a_failed_non_critical_branch() {
    let mut world = World::new("ab", &format!("{TREE}service tree g web ip fs child:non-critical\n"));
    world.broken = vec![("child", "start", "*")];
    world.log.clear();
    world.fail("child");
    assert_eq!((world.home("child").as_str(), world.home("web").as_str()), ("-", "a"), "{:?}", world.log);
}

#[test]
fn restart_starts_the_service_only_on_its_original_node() {
    for (shape, node) in [("", None), ("", Some("b")), ("clone clone-max=1", Some("b")), ("--group g", None)] {
        let mut world =
            World::new("b", &format!("resource defaults resource-stickiness=1\nresource create s Dummy {shape}"));
        world.join("a");
        world.settle();
        world.log.clear();
        let before = world.configuration.clone();
        assert!(matches!(Restart::new(&before, &world.plan(), "s", Some("a")), Err(Refusal::NotThere { .. })));
        let restart = Restart::new(&before, &world.plan(), "s", node).unwrap();
        restart.stop(&mut world.configuration);
        world.settle();
        restart.start(&mut world.configuration);
        world.settle();
        assert_eq!(world.log, ["stop s b", "start s b"], "{shape} {node:?}");
        assert_eq!(world.configuration, before);
    }
}

#[test]
fn the_window_of_restarts_slides_and_is_that_of_the_whole_service() {
    let homes = |failing: &[&str], pauses: &[u64]| {
        let group = "resource create s Dummy --group g\nresource create t Dummy --group g";
        let mut world = World::new("ab", &format!("{group}\nservice recovery g restart max-restarts=3 per=300s"));
        let step = |(pause, member): (&u64, &&str)| {
            world.now.0 += pause;
            world.settle();
            world.fail(member);
            world.home("s")
        };
        pauses.iter().zip(failing.iter().cycle()).map(step).collect::<String>()
    };
    assert_eq!(homes(&["s"], &[100; 8]), "aaaaaaaa", "never quiet for 300 s, and never four in 300 s");
    assert_eq!(homes(&["s"], &[100, 100, 100, 100, 99]), "aaaab");
    assert_eq!(homes(&["s", "t"], &[10; 4]), "aaab");
}

#[test]
fn built_in_kinds_start_by_their_type_too() {
    let lines = "resource create ip vip --group g\nresource create fs mount --group g\nservice tree g ip fs";
    assert_eq!(World::new("a", lines).log, ["start fs a", "start ip a"]);
}

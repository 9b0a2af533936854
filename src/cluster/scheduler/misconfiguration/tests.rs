//! Commands against the real scheduler, transitions and executors, with fencing enabled and agents that are models.

use std::collections::BTreeSet;
use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::agents::{AgentCall, AgentResult};
use crate::commands;
use crate::commands::ConfigurationChange;
use crate::configuration::Role;
use crate::execution::transition::ConcurrencyLimits;
use crate::execution::{Executor, Transition, node, transition};
use crate::scheduler::{effective, schedule};
use crate::state::history::Report;
use crate::state::{ClusterState, Entry, Incarnation, LeaderId, Revision};
use crate::status::Timestamp;
use crate::status::plan::{Plan, Task};
use shimai_model::time::Instant;

const NODES: [&str; 2] = ["a", "b"];

/// Values of the model agent's parameter `mode`. A number is the exit code of every operation.
const MODES: [&str; 10] = ["good", "good", "good", "1", "2", "5", "6", "127", "hangs", "fails-to-start"];

struct Cluster {
    state: ClusterState,
    executors: [Executor; 2],
    transition: Option<Transition>,
    transition_count: u64,
    now: Instant,
    /// Calls that have not ended. The latest ends first, which exposes a missing order.
    calls: Vec<(usize, i64, AgentCall)>,
    /// What really runs, by resource and node.
    running: BTreeMap<(String, usize), Role>,
    /// The nodes that lack the model agent.
    uninstalled: BTreeSet<usize>,
    /// Whether the model agent fails to stop what it has started.
    fails_to_stop: bool,
    /// Operations of the resource `files` that end with these exit codes.
    exits_of_files: BTreeMap<&'static str, u8>,
    fenced: Vec<String>,
}

impl Cluster {
    fn new() -> Self {
        let mut state = effective::tests::state("property set stonith-enabled=true");
        for node in NODES {
            let score = Report::Attribute { node: node.into(), name: "master-data".into(), value: Some("10".into()) };
            state.apply(LeaderId::default(), &Entry::Report(score)).unwrap();
        }
        Self {
            state,
            executors: NODES.map(|node| Executor::new(node.into(), Incarnation::default())),
            transition: None,
            transition_count: 0,
            now: Instant::from_nanos(0),
            calls: Vec::new(),
            running: BTreeMap::new(),
            uninstalled: BTreeSet::new(),
            fails_to_stop: false,
            exits_of_files: BTreeMap::new(),
            fenced: Vec::new(),
        }
    }

    /// Runs a command, a batch of commands or an accident, and lets the cluster react. A refused command changes nothing.
    fn run(&mut self, text: &str) {
        let before = effective::written(&self.state);
        let node_index = |name: &str| NODES.iter().position(|it| *it == name).unwrap();
        let change = match text.split_once(' ').unwrap_or((text, "")) {
            ("uninstall", node) => return self.change_and_settle(|it| _ = it.uninstalled.insert(node_index(node))),
            ("install", node) => return self.change_and_settle(|it| _ = it.uninstalled.remove(&node_index(node))),
            ("cleanup", _) => {
                return self.change_and_settle(|it| it.record(&Report::Cleanup { service: None, node: None }));
            }
            ("rollback", back) => self.state.revisions.iter().rev().nth(back.parse().unwrap()).map(|revision| {
                ConfigurationChange { configuration: revision.configuration.clone(), ..ConfigurationChange::default() }
            }),
            ("replace", text) => commands::import(&before, text, true).ok(),
            _ => commands::load(&before, text).ok(),
        };
        let Some(mut change) = change else { return };
        if commands::review(&before, &mut change).is_ok() {
            let ConfigurationChange { configuration, sentence: description, .. } = change;
            let revision =
                Revision { number: 0, at: Timestamp(0), by: String::new(), sentence: description, configuration };
            self.state.apply(LeaderId::default(), &Entry::Configure { from: self.state.revision(), revision }).unwrap();
            self.change_and_settle(|_| {});
        }
    }

    /// Makes a change, lets the monitors run, and carries out plans until nothing is left to do.
    fn change_and_settle(&mut self, change: impl FnOnce(&mut Self)) {
        change(self);
        self.now = self.now + Duration::from_secs(11);
        (0..2).for_each(|node_index| self.drive_executor(node_index, node::Event::Tick));
        for _ in 0..20 {
            while let Some((node_index, number, call)) = self.calls.pop() {
                let reply = self.run_agent(node_index, &call);
                self.drive_executor(node_index, node::Event::Ended { number, answer: reply });
            }
            let plan = self.plan();
            self.fenced.extend(plan.actions.iter().filter(|it| it.task == Task::Fence).map(|it| it.node.clone()));
            if plan.actions.is_empty() || !self.fenced.is_empty() {
                return;
            }
            self.transition_count += 1;
            let transition = Transition::new(
                LeaderId::default(),
                self.transition_count,
                &plan,
                &self.state,
                Timestamp(0),
                ConcurrencyLimits::default(),
            );
            self.transition = Some(transition);
            self.drive_transition(transition::Event::Tick);
        }
    }

    fn plan(&self) -> Plan {
        schedule(&effective::configuration(&self.state), &effective::status(&self.state, true), Timestamp(0))
    }

    fn drive_transition(&mut self, event: transition::Event<'_>) {
        let mut actions = Vec::new();
        self.transition.iter_mut().for_each(|transition| transition.handle(self.now, event.clone(), &mut actions));
        self.transition.take_if(|transition| transition.end().is_some());
        for action in actions {
            match action {
                transition::Action::Request { node, request } | transition::Action::ChangeRole { node, request } => {
                    self.drive_executor(usize::from(node == NODES[1]), node::Event::Request(request));
                }
                transition::Action::Propose(report) => self.record(&report),
                other => panic!("{other:?}"),
            }
        }
    }

    fn drive_executor(&mut self, node_index: usize, event: node::Event<'_>) {
        let mut actions = Vec::new();
        self.executors[node_index].handle(self.now, Timestamp(0), event, &mut actions);
        for action in actions {
            match action {
                node::Action::Run { number, call } => self.calls.push((node_index, number, call)),
                node::Action::Report(report) => self.record(&report),
                node::Action::Decline { reason, .. } => panic!("{reason}"),
            }
        }
    }

    fn record(&mut self, report: &Report) {
        let _ = self.state.apply(LeaderId::default(), &Entry::Report(report.clone()));
        let configuration = effective::written(&self.state);
        if let Report::Cleanup { service: None, .. } = report {
            // The operator has ended by hand what was deleted and could not be stopped.
            self.running.retain(|(service, _), _| tree::find(&configuration.services, service).is_some());
        }
        for node_index in 0..2 {
            let joins = self.state.status.nodes.values().nth(node_index).map(|node| node.joins);
            self.executors[node_index].forget_deleted(&configuration, report, joins);
            self.drive_executor(node_index, node::Event::Recorded(report));
        }
        self.drive_transition(transition::Event::Report(report));
    }

    fn role(&self, service: &str, node_index: usize) -> Role {
        self.running.get(&(service.to_owned(), node_index)).copied().unwrap_or_default()
    }

    fn run_agent(&mut self, node_index: usize, call: &AgentCall) -> AgentResult {
        let service = call.service.as_str();
        let operation = call.operation.as_str();
        let role = self.role(service, node_index);
        let mode = call.parameters.get("mode").map_or("good", String::as_str);
        if call.agent == "ocf:lab:model" && self.uninstalled.contains(&node_index) {
            return AgentResult::because(code::NOT_INSTALLED, "no agent");
        }
        if let Some(exit) = self.exits_of_files.get(operation).filter(|_| service == "files") {
            return AgentResult::of(*exit);
        }
        match (service, operation) {
            ("files", "start") if self.role("data", node_index) != Role::Promoted => {
                return AgentResult::of(code::FAILED);
            }
            ("data", "demote" | "stop") => {
                assert_eq!(
                    self.role("files", node_index),
                    Role::Stopped,
                    "{operation} while the file system is mounted"
                )
            }
            (_, "stop") if role != Role::Stopped => {
                assert_eq!(mode, "good", "the stop has other parameters than the start")
            }
            _ => {}
        }
        let next = match (mode, operation) {
            ("hangs", _) => return AgentResult::none("timed out"),
            _ if call.timeout < Duration::from_millis(10) => return AgentResult::none("timed out"),
            ("fails-to-start", "start") => return AgentResult::of(code::FAILED),
            ("good", "stop") if self.fails_to_stop => return AgentResult::of(code::FAILED),
            ("good" | "fails-to-start", "monitor") => {
                return AgentResult::of([code::NOT_RUNNING, code::OK, code::OK, code::PROMOTED][role as usize]);
            }
            ("good", "start" | "demote") => Role::Started,
            ("good", "promote") => Role::Promoted,
            ("good" | "fails-to-start", _) => Role::Stopped,
            (exit, _) => return AgentResult::because(exit.parse().unwrap(), "bad mode"),
        };
        self.running.insert((service.to_owned(), node_index), next);
        let is_clone = matches!(service, "data" | "many");
        assert!(
            is_clone || (0..2).any(|node_index| self.role(service, node_index) == Role::Stopped),
            "{service} runs twice"
        );
        AgentResult::of(code::OK)
    }

    /// The last failed operation of a resource on a node, with its reason.
    fn failure(&self, node: &str, service: &str) -> String {
        let node = &self.state.status.nodes[node];
        let failure = node.history.get(service).and_then(|records| records.iter().rfind(|it| is_failure(it)));
        failure.map(|it| format!("{}: {}", it.operation, node.reasons[service])).unwrap_or_default()
    }
}

fn after(commands: &[&str]) -> Cluster {
    let mut cluster = Cluster::new();
    commands.iter().for_each(|command| cluster.run(command));
    cluster
}

/// A database on a mounted volume, and an unrelated service, all on a. The mount refuses to stop.
fn busy_mount(is_group: bool) -> Cluster {
    let (files, db) = if is_group { ("--group shop", "--group shop") } else { ("", "--with files") };
    let mut cluster = after(&[
        "node standby b",
        "resource defaults resource-stickiness=100",
        "resource create data volume promotable",
        &format!("resource create files mount volume=data directory=/srv {files}"),
        &format!("resource create db ocf:lab:model {db}"),
        "resource create ip ocf:lab:model --with data",
        WEB,
        "node unstandby b",
    ]);
    assert!(serves(&cluster, 0));
    cluster.exits_of_files.insert("stop", code::BUSY);
    cluster
}

fn serves(cluster: &Cluster, node_index: usize) -> bool {
    let roles = ["data", "files", "db", "ip"].map(|service| cluster.role(service, node_index));
    roles == [Role::Promoted, Role::Started, Role::Started, Role::Started] && cluster.plan().actions.is_empty()
}

#[test]
fn service_whose_mount_refuses_to_stop_keeps_running_and_moves_after_a_cleanup() {
    let moves =
        ["node standby a", "resource move data b", "resource ban data a", "resource ban files a\nresource ban data a"];
    for (command, is_group) in moves.into_iter().flat_map(|command| [(command, false), (command, true)]) {
        let mut cluster = busy_mount(is_group);
        for step in [command, "cleanup"] {
            cluster.run(step);
            assert_eq!(cluster.failure("a", "files"), "stop: ", "{command}");
            assert!(serves(&cluster, 0), "{command}, {step}: {:?} {:?}", cluster.running, cluster.plan().actions);
        }
        assert_eq!(cluster.role("web", usize::from(command == "node standby a")), Role::Started);
        cluster.exits_of_files.clear();
        cluster.run("cleanup");
        assert!(serves(&cluster, 1) && cluster.fenced.is_empty(), "{command}: {:?}", cluster.running);
    }
}

#[test]
fn refused_stop_is_repeated_without_quorum_after_a_demotion_and_at_a_shutdown() {
    let mut cluster = busy_mount(false);
    cluster.run("node standby a");
    let changes: [fn(&mut Status); 3] = [
        |status| status.has_quorum = false,
        |status| _ = status.nodes.get_mut("a").unwrap().attributes.insert("shutdown".into(), "1".into()),
        |status| {
            let records = status.nodes.get_mut("a").unwrap().history.get_mut("data").unwrap();
            records.iter_mut().rfind(|it| it.code == code::PROMOTED).unwrap().code = code::OK;
        },
    ];
    for change in changes {
        let mut status = effective::status(&cluster.state, true);
        change(&mut status);
        let plan = schedule(&effective::configuration(&cluster.state), &status, Timestamp(0));
        for service in ["db", "files"] {
            assert!(plan.actions.iter().any(|it| it.task == Task::Stop && it.service == service), "{:?}", plan.actions);
        }
    }
}

#[test]
fn refused_stop_fences_the_node_if_the_mount_has_failed_or_on_fail_says_so() {
    let mut failed = busy_mount(false);
    failed.change_and_settle(|it| {
        it.exits_of_files.insert("monitor", code::FAILED);
        it.now = it.now + Duration::from_secs(60);
    });
    let mut configured = busy_mount(false);
    configured.run("resource op add files stop on-fail=fence\nnode standby a");
    assert_eq!([failed.fenced, configured.fenced], [["a"], ["a"]]);
}

const WEB: &str = "resource create web ocf:lab:model\nconstraint location web prefers a=10";

#[test]
fn resource_that_lacks_its_agent_on_one_node_starts_on_the_other() {
    let cluster = after(&[&format!("{WEB}\nresource disable web"), "uninstall a", "resource enable web"]);
    assert_eq!((cluster.role("web", 1), cluster.failure("a", "web").as_str()), (Role::Started, "start: no agent"));
    assert!(cluster.fenced.is_empty());
}

#[test]
fn running_resource_that_loses_its_agent_is_blocked_until_the_agent_is_back() {
    let mut cluster = after(&[WEB, "uninstall a", "cleanup"]);
    assert_eq!(cluster.failure("a", "web"), "stop: no agent; the resource may still be running on this node");
    assert_eq!((cluster.role("web", 1), cluster.plan().actions), (Role::Stopped, Vec::new()));
    ["install a", "cleanup", "node standby a"].into_iter().for_each(|command| cluster.run(command));
    assert_eq!((cluster.role("web", 1), cluster.fenced), (Role::Started, Vec::new()));
}

#[test]
fn blocked_resource_can_be_deleted_and_created_again() {
    let cluster = after(&[WEB, "uninstall a", "resource delete web", "cleanup", WEB]);
    assert_eq!((cluster.role("web", 1), cluster.fenced), (Role::Started, Vec::new()));
}

#[test]
fn resource_with_rejected_parameters_runs_after_they_are_corrected() {
    for mode in ["2", "5", "6", "127"] {
        let mut cluster = after(&[WEB, &format!("resource update web mode={mode}"), "resource update web mode=good"]);
        if mode == "127" {
            // That start may have launched the service, so the failed stop blocks it until a cleanup.
            assert!(cluster.failure("a", "web").contains("may still be running"));
            cluster.run("cleanup");
        }
        assert_eq!((cluster.role("web", 0), cluster.fenced), (Role::Started, Vec::new()), "{mode}");
        let mut cluster =
            after(&[&format!("resource create web ocf:lab:model mode={mode}"), "resource update web mode=good"]);
        if mode == "127" {
            cluster.run("cleanup");
        }
        assert_eq!((cluster.role("web", 0), cluster.fenced), (Role::Started, Vec::new()), "created with {mode}");
    }
}

#[test]
fn resource_that_has_never_worked_is_blocked_when_its_stop_fails() {
    let mut cluster = after(&["resource create web ocf:lab:model mode=1"]);
    assert!(cluster.failure("a", "web").contains("(bad mode), and the resource has never worked"));
    ["resource update web mode=good", "cleanup"].into_iter().for_each(|command| cluster.run(command));
    assert_eq!((cluster.role("web", 0), cluster.fenced), (Role::Started, Vec::new()));
}

#[test]
fn failed_stop_of_a_working_resource_fences_its_node_unless_it_was_deleted() {
    for (command, fenced) in [("node standby a", vec!["a"]), ("resource delete web", vec![])] {
        let mut cluster = after(&[WEB]);
        cluster.fails_to_stop = true;
        cluster.run(command);
        assert_eq!(cluster.fenced, fenced, "{command}");
    }
}

const STORAGE: &str = "resource create files mount volume=data directory=/srv\nresource create data volume promotable";

#[test]
fn deleted_mount_is_stopped_before_its_volume_is_demoted() {
    for command in ["resource delete files data", "resource delete files\nnode standby a", "rollback 1"] {
        let mut cluster = after(&[STORAGE]);
        assert_eq!(cluster.role("files", 0), Role::Started);
        cluster.run(command);
        assert_eq!([cluster.role("files", 0), cluster.role("data", 0)], [Role::Stopped; 2], "{command}");
    }
}

fn command() -> impl Strategy<Value = String> {
    const FORMS: &[&str] = &[
        "resource create ID ocf:lab:model mode=MODE",
        "resource create ID ocf:lab:model mode=MODE --force op stop on-fail=fence",
        "resource create ID ocf:lab:model mode=MODE --group g",
        "resource create ID ocf:lab:model mode=MODE --with data",
        "resource create many ocf:lab:model mode=MODE clone",
        "resource update ID mode=MODE",
        "resource update many mode=MODE",
        "resource update ID op stop timeout=1ms",
        "resource update ID mode=MODE\nresource delete ID",
        "resource update ID mode=MODE\nnode standby NODE",
        "resource delete ID",
        "resource delete g",
        "resource delete files data",
        "resource delete data",
        "resource disable ID",
        "resource enable ID",
        "resource disable data-clone",
        "resource enable data-clone",
        "resource move ID NODE",
        "resource move data-clone NODE",
        "resource group add g files",
        "node standby NODE",
        "node unstandby --all",
        "node attribute NODE terminate=true",
        "replace resource create ID ocf:lab:model mode=MODE",
        "rollback 1",
        "rollback 3",
        "cleanup",
        "uninstall NODE",
        "install NODE",
        STORAGE,
    ];
    let pick = |from: &'static [&'static str]| proptest::sample::select(from);
    (pick(FORMS), pick(&["web", "db"]), pick(&MODES), pick(&NODES))
        .prop_map(|(form, id, mode, node)| form.replace("ID", id).replace("MODE", mode).replace("NODE", node))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn generated_commands_get_no_node_fenced(commands in proptest::collection::vec(command(), 1..30)) {
        let mut cluster = after(&[STORAGE, WEB]);
        commands.iter().for_each(|command| cluster.run(command));
        prop_assert_eq!(cluster.fenced, Vec::<String>::new());
    }
}

#[test]
fn service_that_a_probe_with_new_parameters_misses_is_stopped_with_the_old_ones() {
    let mut cluster = after(&[WEB, "resource unmanage web", "resource update web mode=7"]);
    cluster.change_and_settle(|it| it.record(&Report::Cleanup { service: Some("web".into()), node: None }));
    assert_eq!(cluster.role("web", 0), Role::Started);
    cluster.run("resource manage web");
    assert_eq!(cluster.role("web", 0), Role::Stopped);
}

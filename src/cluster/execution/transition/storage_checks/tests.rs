//! Tests of the storage checks, with the scheduler's plans, a transition and the executor of the Primary.

use crate::agents::AgentResult;
use crate::execution::node::{self, Executor};
use crate::execution::transition::{Action, ConcurrencyLimits, Event, Transition};
use crate::sample::Sample;
use crate::state::LeaderId;
use crate::state::history::Report;
use crate::status::{Timestamp, code};
use shimai_model::time::Instant;

const MOUNT: &str = "resource create files mount volume=data directory=/srv";
const SERVICE: &str = "resource create db Dummy op monitor interval=1s --with files";
const MONITOR: &str = "op monitor interval=10s";

/// Node a, whose agents do what they are asked. The other node's steps get no result, so the services must not need any.
struct Primary {
    sample: Sample,
    executor: Executor,
    running: Vec<String>,
    transitions: u64,
    seconds: u64,
}

impl Primary {
    fn new(commands: &str) -> Self {
        let mut sample = Sample::new(commands);
        for service in ["files", "db", "web"] {
            if commands.contains(&format!("create {service} ")) {
                sample.result(service, "b", "stop", code::OK);
            }
        }
        // The sample's results have used the call numbers with which an executor begins.
        sample.state.status.nodes.get_mut("a").unwrap().calls.clear();
        let executor = Executor::new("a".into(), sample.state.start_of("a").unwrap());
        let mut primary = Self { sample, executor, running: Vec::new(), transitions: 0, seconds: 0 };
        primary.run_plan();
        assert!(primary.running.contains(&"db".to_owned()), "{:?}", primary.running);
        primary
    }

    fn now(&self) -> Instant {
        Instant::from_nanos(self.seconds * 1_000_000_000)
    }

    /// Stops these resources behind the cluster's back, and lets the monitor of `db` find that.
    fn lose(&mut self, services: &[&str]) {
        self.running.retain(|it| !services.contains(&it.as_str()));
        self.seconds += 1;
        self.drive(node::Event::Tick, &mut Vec::new());
    }

    /// Runs the executor until it is idle, and returns its reports.
    fn drive(&mut self, event: node::Event<'_>, calls: &mut Vec<String>) -> Vec<Report> {
        let mut actions = Vec::new();
        self.executor.handle(self.now(), Timestamp(self.seconds), event, &mut actions);
        self.executor.check();
        let mut reports = Vec::new();
        for action in actions {
            match action {
                node::Action::Run { number, call } => {
                    let exit = match call.operation.as_str() {
                        "monitor" if call.service == "data" => code::PROMOTED,
                        "monitor" if !self.running.contains(&call.service) => code::NOT_RUNNING,
                        _ => code::OK,
                    };
                    match call.operation.as_str() {
                        "start" => self.running.push(call.service.clone()),
                        "stop" => self.running.retain(|it| *it != call.service),
                        _ => {}
                    }
                    calls.push(format!("{} {}", call.operation, call.service));
                    reports.extend(self.drive(node::Event::Ended { number, answer: AgentResult::of(exit) }, calls));
                }
                node::Action::Report(report) => {
                    self.sample.report(report.clone());
                    reports.push(report.clone());
                    reports.extend(self.drive(node::Event::Recorded(&report), calls));
                }
                node::Action::Decline { reason, .. } => panic!("{reason}"),
            }
        }
        reports
    }

    /// Runs one transition, and returns the agent calls.
    fn run_plan(&mut self) -> String {
        self.transitions += 1;
        let plan = self.sample.plan();
        let limits = ConcurrencyLimits::default();
        let mut transition =
            Transition::new(LeaderId::default(), self.transitions, &plan, &self.sample.state, Timestamp(0), limits);
        let mut calls = Vec::new();
        let mut actions = Vec::new();
        transition.handle(self.now(), Event::Tick, &mut actions);
        while !actions.is_empty() {
            let Action::Request { node, request } = actions.remove(0) else { continue };
            if node == "a" {
                for report in self.drive(node::Event::Request(request), &mut calls) {
                    transition.handle(self.now(), Event::Report(&report), &mut actions);
                    transition.check();
                }
            }
        }
        calls.join(", ")
    }

    fn failed_services(&self) -> Vec<&str> {
        self.sample.state.status.nodes["a"].failures.iter().map(|it| it.service.as_str()).collect()
    }
}

#[test]
fn restarted_service_waits_for_a_check_of_its_storage() {
    let ordered = "constraint order promote data-clone then start files\n\
                   constraint colocation add files with Promoted data-clone";
    for storage in [
        format!("{MOUNT} {MONITOR}"),
        format!("resource create files disk volume=data {MONITOR}"),
        format!("resource create files Filesystem device=/dev/drbd0 directory=/srv fstype=xfs {MONITOR}\n{ordered}"),
    ] {
        let mut primary = Primary::new(&format!("{storage}\n{SERVICE}"));
        primary.lose(&["db"]);
        assert_eq!(primary.run_plan(), "stop db, monitor files, start db, monitor db", "{storage}");
        assert_eq!(primary.failed_services(), ["db"]);
        assert_eq!(primary.run_plan(), "");
    }
}

#[test]
fn failed_check_is_the_failure_of_the_mount_and_the_next_plan_starts_the_mount_first() {
    let mut primary = Primary::new(&format!("{MOUNT} {MONITOR}\n{SERVICE}"));
    primary.lose(&["db", "files"]);
    assert_eq!(primary.run_plan(), "stop db, monitor files");
    assert_eq!(primary.failed_services(), ["db", "files"]);
    assert_eq!(primary.run_plan(), "stop files, start files, monitor files, start db, monitor db");
}

#[test]
fn mount_without_a_monitor_is_probed() {
    let mut primary = Primary::new(&format!("{MOUNT} {MONITOR} enabled=false\n{SERVICE}"));
    primary.lose(&["db"]);
    assert_eq!(primary.run_plan(), "stop db, monitor files, start db, monitor db");
    assert_eq!(primary.run_plan(), "");
    primary.lose(&["db", "files"]);
    assert_eq!(primary.run_plan(), "stop db, monitor files");
    let calls = primary.run_plan();
    assert!(calls.ends_with("start files, start db, monitor db"), "{calls}");
}

#[test]
fn ignored_failure_of_the_mount_does_not_block_the_service() {
    let mut primary = Primary::new(&format!("{MOUNT} {MONITOR} on-fail=ignore\n{SERVICE}"));
    primary.lose(&["db", "files"]);
    assert_eq!(primary.run_plan(), "stop db, monitor files");
    assert_eq!(primary.run_plan(), "start db, monitor db");
}

#[test]
fn services_on_one_mount_share_its_check() {
    let web = "resource create web Dummy op monitor interval=1s --with db";
    let mut primary = Primary::new(&format!("{MOUNT} {MONITOR}\n{SERVICE}\n{web}"));
    primary.lose(&["db"]);
    assert_eq!(primary.run_plan(), "stop web, stop db, monitor files, start db, monitor db, start web, monitor web");
}

#[test]
fn file_system_that_is_on_no_volume_is_not_checked() {
    let files = "resource create files Filesystem device=/dev/sda directory=/srv fstype=xfs";
    let mut primary = Primary::new(&format!("{files} {MONITOR}\n{SERVICE}\nconstraint location files prefers a"));
    primary.lose(&["db"]);
    assert_eq!(primary.run_plan(), "stop db, start db, monitor db");
}

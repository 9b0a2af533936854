//! Tests of the executor: scripted scenarios, and random requests checked against an oracle.

use std::time::Duration;

use super::*;
use crate::execution::ResultContext;
use crate::state::LeaderId;
use crate::status::code;

const INCARNATION: Incarnation = Incarnation { counter: 1, random: 9 };

fn at(seconds: u64) -> Instant {
    Instant::from_nanos(seconds * 1_000_000_000)
}

fn leader(term: u64) -> LeaderId {
    LeaderId { term, member: 1 }
}

fn call(service: &str, operation: &str, interval: u64) -> AgentCall {
    AgentCall {
        service: service.into(),
        agent: "lsb:x".into(),
        operation: operation.into(),
        interval: Duration::from_secs(interval),
        timeout: Duration::from_secs(20),
        parameters: BTreeMap::new(),
        meta: BTreeMap::new(),
        check_level: None,
    }
}

/// A scenario fixture: an executor, its latest actions, the time, and the next step number.
struct Scenario {
    executor: Executor,
    actions: Vec<Action>,
    now: u64,
    step: usize,
}

impl Scenario {
    fn new() -> Self {
        Self { executor: Executor::new("a".into(), INCARNATION), actions: Vec::new(), now: 0, step: 0 }
    }

    fn handle(&mut self, event: Event<'_>) {
        self.actions.clear();
        self.executor.handle(at(self.now), Timestamp(self.now), event, &mut self.actions);
        self.executor.check();
    }

    fn request(&mut self, operation: NodeOperation) {
        let operation_id = OperationId { leader: leader(1), transition: 1, step: self.step };
        self.step += 1;
        self.handle(Event::Request(NodeRequest { ticket: operation_id, revision: 1, operation }));
    }

    fn request_call(&mut self, service: &str, operation: &str, interval: u64) {
        self.request(NodeOperation::Call {
            call: call(service, operation, interval),
            terms: ResultContext::of(0),
            delay: Duration::ZERO,
        });
    }

    fn end_call(&mut self, number: i64, found: u8) {
        self.handle(Event::Ended { number, answer: AgentResult::of(found) });
    }

    /// Commits the latest report, and each further report that this releases.
    fn commit_reports(&mut self) {
        while let Some(report) = self.last_report() {
            self.handle(Event::Recorded(&report));
        }
    }

    fn last_report(&self) -> Option<Report> {
        self.actions.iter().find_map(|action| match action {
            Action::Report(report) => Some(report.clone()),
            _ => None,
        })
    }

    /// Calls and reports since the last event.
    fn actions(&self) -> Vec<String> {
        let name = |action: &Action| match action {
            Action::Run { number, call } => format!("{number}: {} {}", call.operation, call.service),
            Action::Decline { ticket: operation_id, reason } => format!("step {}: {reason}", operation_id.step),
            Action::Report(Report::Operation { service, record, .. }) => {
                let code = if record.is_answered { record.code.to_string() } else { "nothing".into() };
                format!("{}: {} {service} -> {code}", record.call, record.operation)
            }
            Action::Report(Report::Cancelled { service, operation, .. }) => format!("no {operation} of {service}"),
            Action::Report(other) => format!("{other:?}"),
        };
        self.actions.iter().map(name).collect()
    }

    fn advance(&mut self, seconds: u64) {
        self.now += seconds;
        self.handle(Event::Tick);
    }
}

#[test]
fn service_is_not_monitored_between_its_self_stop_and_its_probe() {
    let mut scenario = Scenario::new();
    scenario.request_call("web", "monitor", 10);
    scenario.end_call(1, code::OK);
    scenario.commit_reports();
    scenario.executor.on_stopped_elsewhere("web");
    scenario.executor.await_probe("web");
    scenario.advance(0);
    assert_eq!(scenario.actions(), ["no monitor of web"]);
    scenario.commit_reports();

    scenario.request_call("web", "monitor", 10);
    assert_eq!(scenario.actions(), ["step 1: it was stopped without quorum"]);

    scenario.request_call("web", "monitor", 0);
    scenario.end_call(2, code::OK);
    scenario.request_call("web", "monitor", 10);
    assert_eq!(scenario.actions(), ["3: monitor web"]);
}

#[test]
fn start_that_ends_after_a_self_stop_lets_the_service_be_monitored() {
    let mut scenario = Scenario::new();
    scenario.request_call("web", "start", 0);
    scenario.executor.await_probe("web");
    scenario.end_call(1, code::OK);
    scenario.commit_reports();
    scenario.request_call("web", "monitor", 10);
    assert_eq!(scenario.actions(), ["2: monitor web"]);
}

#[test]
fn extended_call_times_out_one_timeout_after_its_last_extension() {
    let mut scenario = Scenario::new();
    scenario.request_call("files", "stop", 0);
    assert!(scenario.executor.extend(at(15), 1, &|_| true));
    assert!(!scenario.executor.extend(at(16), 1, &|_| false) && !scenario.executor.extend(at(16), 2, &|_| true));
    for (now, has_timed_out) in [(39, false), (40, true)] {
        scenario.now = now;
        scenario.handle(Event::Tick);
        assert_eq!(scenario.last_report().is_some(), has_timed_out);
    }
    assert!(!scenario.executor.extend(at(41), 1, &|_| true));
}

#[test]
fn operations_are_serial_per_service_and_parallel_across_services() {
    let mut scenario = Scenario::new();
    scenario.request_call("web", "start", 0);
    assert_eq!(scenario.actions(), ["1: start web"]);
    scenario.request_call("web", "notify", 0);
    assert_eq!(scenario.actions(), [""; 0]);
    scenario.request_call("db", "start", 0);
    assert_eq!(scenario.actions(), ["3: start db"]);
    scenario.end_call(1, 0);
    assert_eq!(scenario.actions(), ["2: notify web", "1: start web -> 0"]);
}

#[test]
fn monitor_recurs_after_it_ends_and_reports_only_changes() {
    let mut scenario = Scenario::new();
    scenario.request_call("web", "monitor", 10);
    assert_eq!(scenario.actions(), ["1: monitor web"]);
    scenario.now = 4;
    scenario.end_call(1, 0);
    assert_eq!(scenario.actions(), ["1: monitor web -> 0"]);
    scenario.commit_reports();
    assert_eq!(scenario.executor.next_deadline(), Some(at(14)));
    scenario.advance(10);
    assert_eq!(scenario.actions(), ["2: monitor web"]);
    scenario.end_call(2, 0);
    assert_eq!(scenario.actions(), [""; 0]);
    scenario.advance(10);
    scenario.end_call(3, 7);
    assert_eq!(scenario.actions(), ["3: monitor web -> 7"]);
    scenario.commit_reports();
    scenario.advance(10);
    scenario.end_call(4, 7);
    assert_eq!(scenario.actions(), [""; 0]);
    // A repeated request means that the log has lost the result.
    scenario.request_call("web", "monitor", 10);
    assert_eq!(scenario.actions(), ["5: monitor web"]);
    scenario.end_call(5, 7);
    assert_eq!(scenario.actions(), ["5: monitor web -> 7"]);
}

#[test]
fn stop_cancels_the_monitor_and_discards_its_late_result() {
    let mut scenario = Scenario::new();
    scenario.request_call("web", "monitor", 10);
    scenario.request_call("web", "stop", 0);
    assert_eq!(scenario.actions(), ["no monitor of web"]);
    scenario.end_call(1, 1);
    assert_eq!(scenario.actions(), ["2: stop web"]);
    scenario.end_call(2, 0);
    scenario.handle(Event::Recorded(&Report::Cancelled {
        node: "a".into(),
        service: "web".into(),
        operation: "monitor".into(),
        interval: Duration::from_secs(10),
    }));
    assert_eq!(scenario.actions(), ["2: stop web -> 0"]);
    scenario.commit_reports();
    assert_eq!(scenario.executor.next_deadline(), None, "nothing is left");
}

#[test]
fn repeated_request_does_not_reset_a_monitors_start_delay() {
    let mut scenario = Scenario::new();
    let late = NodeOperation::Call {
        call: call("web", "monitor", 10),
        terms: ResultContext::of(0),
        delay: Duration::from_secs(30),
    };
    scenario.request(late.clone());
    assert_eq!((scenario.actions(), scenario.executor.next_deadline()), (vec![], Some(at(30))));
    scenario.now = 20;
    scenario.request(late);
    assert_eq!(scenario.executor.next_deadline(), Some(at(30)));
    scenario.advance(10);
    assert_eq!(scenario.actions(), ["1: monitor web"]);
}

#[test]
fn unkillable_call_fails_along_with_the_queued_operations() {
    let mut scenario = Scenario::new();
    scenario.request_call("web", "start", 0);
    scenario.request_call("web", "stop", 0);
    scenario.advance(24);
    assert_eq!(scenario.actions(), [""; 0]);
    scenario.advance(1);
    assert_eq!(scenario.actions(), ["1: start web -> nothing"]);
    let report = scenario.last_report().unwrap();
    scenario.handle(Event::Recorded(&report));
    assert_eq!(scenario.actions(), ["2: stop web -> nothing"]);
    scenario.commit_reports();
    scenario.request_call("web", "stop", 0);
    assert_eq!(scenario.actions(), ["3: stop web -> nothing"]);
    scenario.commit_reports();
    assert_eq!(scenario.executor.in_flight(at(30)), []);
    scenario.end_call(1, 0);
    scenario.request_call("web", "stop", 0);
    assert_eq!(scenario.actions(), ["4: stop web"]);
}

#[test]
fn request_that_arrives_after_the_query_of_a_later_transition_is_ignored() {
    for (term, number, expected) in [(2, 0, &[][..]), (1, 2, &[]), (1, 1, &["1: start web"])] {
        let mut scenario = Scenario::new();
        scenario.handle(Event::Leader(LatestTransition { leader: leader(term), number }));
        scenario.request_call("web", "start", 0);
        assert_eq!(scenario.actions(), expected);
    }
}

#[test]
fn results_are_kept_until_committed_and_resent_to_a_new_leader() {
    let mut scenario = Scenario::new();
    scenario.request_call("web", "start", 0);
    scenario.request_call("web", "notify", 0);
    let keys = |scenario: &Scenario| {
        let in_flight = scenario.executor.in_flight(at(9));
        in_flight.into_iter().map(|it| (it.key.operation, it.age.as_secs())).collect::<Vec<_>>()
    };
    assert_eq!(keys(&scenario), [("start".into(), 9), ("notify".into(), 9)]);
    scenario.end_call(1, 0);
    scenario.end_call(2, 0);
    assert_eq!(scenario.actions(), [""; 0], "one at a time");
    assert_eq!(keys(&scenario), [("start".into(), 0), ("notify".into(), 0)]);
    scenario.advance(5);
    assert_eq!(scenario.actions(), ["1: start web -> 0"]);
    scenario.handle(Event::Leader(LatestTransition { leader: leader(2), number: 0 }));
    assert_eq!(scenario.actions(), ["1: start web -> 0"]);
    scenario.commit_reports();
    assert_eq!(keys(&scenario), []);
    // The old leader does not know yet that it was replaced.
    scenario.request_call("web", "stop", 0);
    assert_eq!(scenario.actions(), [""; 0]);
}

#[test]
fn duplicate_request_runs_once() {
    let mut scenario = Scenario::new();
    scenario.request_call("web", "start", 0);
    scenario.step = 0;
    scenario.request_call("web", "start", 0);
    assert_eq!(scenario.actions(), [""; 0]);
    scenario.end_call(1, 0);
    scenario.step = 0;
    scenario.request_call("web", "start", 0);
    assert_eq!(scenario.actions(), [""; 0]);
}

#[test]
fn older_plan_cannot_act_on_an_unmanaged_or_maintained_service() {
    let mut scenario = Scenario::new();
    scenario.request_call("web", "monitor", 10);
    scenario.request_call("web", "start", 0);
    scenario.request_call("db", "monitor", 10);
    let modes = BTreeMap::from([("web".into(), ManagementMode::None), ("db".into(), ManagementMode::Watched)]);
    scenario.handle(Event::Cares { revision: 2, cares: modes });
    assert_eq!(scenario.actions(), ["step 1: it is in maintenance"]);
    scenario.request_call("db", "stop", 0);
    assert_eq!(scenario.actions(), ["step 3: it is not managed"]);
    let operation_id = OperationId { leader: leader(1), transition: 1, step: 9 };
    let operation =
        NodeOperation::Call { call: call("db", "stop", 0), terms: ResultContext::of(0), delay: Duration::ZERO };
    scenario.handle(Event::Request(NodeRequest { ticket: operation_id, revision: 2, operation }));
    assert_eq!(scenario.actions(), ["no monitor of db"], "the new plan overrides the monitor");
}

#[test]
fn a_service_is_stopped_as_it_was_started() {
    let mut scenario = Scenario::new();
    let with = |operation: &str, device: &str| {
        let mut call = call("disk", operation, 0);
        call.parameters.insert("device".into(), device.into());
        NodeOperation::Call { call, terms: ResultContext::of(0), delay: Duration::ZERO }
    };
    let device = |scenario: &Scenario| match scenario.actions.first() {
        Some(Action::Run { call, .. }) => call.parameters["device"].clone(),
        other => panic!("{other:?}"),
    };
    scenario.request(with("start", "old"));
    scenario.end_call(1, 0);
    scenario.request(with("stop", "new"));
    assert_eq!(device(&scenario), "old");
    scenario.end_call(2, 0);
    scenario.request(with("stop", "new"));
    assert_eq!(device(&scenario), "new");
    // For a service that was started before this daemon, the probe supplies the parameters.
    scenario.end_call(3, 0);
    scenario.request(with("monitor", "found"));
    scenario.end_call(4, 0);
    scenario.request(with("stop", "new"));
    assert_eq!(device(&scenario), "found");
}

#[test]
fn every_request_gets_exactly_one_result_in_the_log() {
    for seed in 0..300_u64 {
        let mut random = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let mut below = |limit: u64| {
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            random % limit
        };
        let mut scenario = Scenario::new();
        let mut running: BTreeMap<i64, String> = BTreeMap::new();
        let mut in_transit: Vec<Report> = Vec::new();
        let mut wanted: Vec<usize> = Vec::new();
        let mut completed: Vec<usize> = Vec::new();
        let mut calls: BTreeMap<String, i64> = BTreeMap::new();
        for iteration in 0..400 {
            let is_end = iteration > 200;
            match below(6) {
                0 | 1 if !is_end => {
                    let service = ["x", "y"][below(2) as usize];
                    let operation = ["start", "stop", "promote", "notify"][below(4) as usize];
                    wanted.push(scenario.step);
                    scenario.request_call(service, operation, 0);
                }
                2 if !is_end => scenario.request_call("x", "monitor", 1 + below(3)),
                0..=3 if !running.is_empty() => {
                    let at = below(running.len() as u64) as usize;
                    let number = *running.keys().nth(at).unwrap();
                    running.remove(&number);
                    scenario.end_call(number, if below(4) == 0 { code::FAILED } else { code::OK });
                }
                _ if !in_transit.is_empty() => {
                    let report = in_transit.remove(below(in_transit.len() as u64) as usize);
                    if let Report::Operation { service, ticket: operation_id, record, .. } = &report {
                        let last = calls.entry(service.clone()).or_default();
                        if record.call > *last {
                            *last = record.call;
                            completed.extend(
                                operation_id
                                    .filter(|_| record.interval.is_zero())
                                    .map(|operation_id| operation_id.step),
                            );
                        }
                    }
                    scenario.handle(Event::Recorded(&report));
                }
                _ => scenario.advance(1),
            }
            for action in std::mem::take(&mut scenario.actions) {
                match action {
                    Action::Run { number, call } => {
                        assert!(
                            !running.values().any(|other| *other == call.service),
                            "seed {seed}: two calls run for one service"
                        );
                        running.insert(number, call.service);
                    }
                    // A proposal may be applied twice.
                    Action::Report(report) => in_transit.extend(std::iter::repeat_n(report, 1 + below(2) as usize)),
                    Action::Decline { .. } => panic!("seed {seed}: an operation was declined without a reason"),
                }
            }
        }
        completed.sort_unstable();
        assert_eq!(completed, wanted, "seed {seed}: each operation must complete exactly once");
    }
}

/// A node that was cut off has demoted itself, so its old monitors would report a failure.
#[test]
fn rejoining_node_cancels_its_monitors() {
    let mut scenario = Scenario::new();
    scenario.request_call("data", "monitor", 9);
    scenario.end_call(1, 0);
    scenario.commit_reports();
    scenario.handle(Event::Recorded(&Report::Joined { node: "b".into(), daemon: None, at: None }));
    assert_eq!(scenario.actions(), [""; 0]);
    scenario.handle(Event::Recorded(&Report::Joined { node: "a".into(), daemon: Some(INCARNATION), at: None }));
    assert_eq!(scenario.actions(), ["no monitor of data"]);
    scenario.commit_reports();
    scenario.advance(10);
    assert_eq!(scenario.actions(), [""; 0]);
}

#[test]
fn services_deleted_during_an_absence_are_reported_once_and_a_volume_after_its_mount() {
    let mut scenario = Scenario::new();
    let run = |scenario: &mut Scenario, call: AgentCall, joins| {
        let terms = ResultContext { joins: Some(joins), ..ResultContext::of(code::OK) };
        scenario.request(NodeOperation::Call { call, terms, delay: Duration::ZERO });
        scenario.end_call(scenario.executor.last_call, code::OK);
        scenario.commit_reports();
    };
    let check = |scenario: &mut Scenario, joins, expected: &[&str]| {
        scenario.executor.report_orphans((at(0), Timestamp(0)), &Configuration::default(), joins);
        scenario.handle(Event::Tick);
        let reported = scenario.actions.iter().filter_map(|action| match action {
            Action::Report(Report::Operation { service, .. }) => Some(service.as_str()),
            _ => None,
        });
        assert_eq!(Vec::from_iter(reported), expected);
        scenario.commit_reports();
    };
    let mount = AgentCall { parameters: [("volume".into(), "data".into())].into(), ..call("mount", "start", 0) };
    for start in [call("data", "start", 0), call("address", "start", 0), mount] {
        run(&mut scenario, start, 1);
    }
    check(&mut scenario, 1, &[]);
    scenario.executor.on_stopped_elsewhere("address");
    scenario.executor.forget_deleted(&Configuration::default(), &Report::Cleanup { service: None, node: None }, None);
    check(&mut scenario, 2, &["mount"]);
    check(&mut scenario, 2, &[]);
    run(&mut scenario, call("mount", "stop", 0), 2);
    check(&mut scenario, 2, &["data"]);
}

impl Scenario {
    /// Requests an operation of `web` with these options.
    fn request_with(&mut self, operation: &str, interval: u64, options: &[(&str, &str)]) {
        let meta = options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let call = AgentCall { meta, ..call("web", operation, interval) };
        self.request(NodeOperation::Call { call, terms: ResultContext::of(0), delay: Duration::ZERO });
    }

    /// The call that the last event has started.
    fn started_call(&self) -> (i64, AgentCall) {
        let started = self.actions.iter().find_map(|action| match action {
            Action::Run { number, call } => Some((*number, call.clone())),
            _ => None,
        });
        started.expect("a call has started")
    }

    /// Ends the call `number` without an exit code, after this many seconds.
    fn kill_call(&mut self, number: i64, seconds: u64) {
        self.now += seconds;
        self.handle(Event::Ended { number, answer: AgentResult::none("it was killed") });
    }
}

#[test]
fn only_the_stop_after_a_failure_ends_the_remaining_processes() {
    let ends_processes = |results: &[(&str, u64, u8)], options: &[(&str, &str)]| {
        let mut scenario = Scenario::new();
        for (operation, interval, exit) in [("start", 0, code::OK)].iter().chain(results) {
            scenario.request_call("web", operation, *interval);
            scenario.end_call(scenario.started_call().0, *exit);
            scenario.commit_reports();
        }
        scenario.request_with("stop", 0, options);
        scenario.started_call().1.is_stop_after_failure()
    };
    let crash = ("monitor", 10, code::NOT_RUNNING);
    let failed_start = ("start", 0, code::FAILED);
    for (results, expected) in [
        (&[][..], false),
        (&[("monitor", 10, code::DEGRADED)], false),
        (&[("monitor", 0, code::PROMOTED)], false),
        (&[("monitor", 0, code::NOT_RUNNING)], false),
        (&[("notify", 0, code::FAILED)], false),
        (&[crash], true),
        (&[failed_start], true),
        (&[("monitor", 0, code::FAILED)], true),
        (&[("promote", 0, code::FAILED), ("notify", 0, code::OK), ("demote", 0, code::OK)], true),
        // A shallow monitor passes while a deep one fails.
        (&[crash, ("monitor", 5, code::OK)], true),
        (&[crash, ("monitor", 10, code::OK)], false),
        (&[crash, ("stop", 0, code::OK), ("start", 0, code::OK)], false),
    ] {
        assert_eq!(ends_processes(results, &[]), expected, "{results:?}");
    }
    assert!(ends_processes(&[crash], &[("kill-leftovers", "true")]));
    assert!(!ends_processes(&[crash], &[("kill-leftovers", "false")]));
}

#[test]
fn stop_keeps_the_result_of_a_failed_monitor_whose_on_fail_outlasts_it() {
    for (on_fail, exit, is_kept) in [
        ("stop", code::NOT_RUNNING, true),
        ("standby", code::FAILED, true),
        ("migrate", code::FAILED, true),
        ("restart", code::FAILED, false),
        ("stop", code::OK, false),
    ] {
        let mut scenario = Scenario::new();
        scenario.request_with("monitor", 10, &[("on_fail", on_fail)]);
        scenario.end_call(1, exit);
        scenario.commit_reports();
        scenario.request_call("web", "stop", 0);
        assert_eq!(!scenario.actions().contains(&"no monitor of web".into()), is_kept, "{on_fail}, {exit}");
    }
}

#[test]
fn monitor_is_repeated_after_each_timeout_until_its_retries_are_used_up() {
    let mut scenario = Scenario::new();
    scenario.request_with("monitor", 10, &[("timeout-retries", "2")]);
    scenario.kill_call(1, 20);
    assert_eq!(scenario.actions(), ["2: monitor web"]);
    assert_eq!(scenario.started_call().1.meta["repetition"], "1");
    scenario.end_call(2, code::OK);
    assert_eq!(scenario.actions(), ["2: monitor web -> 0"]);
    scenario.commit_reports();

    // The success has restored both retries.
    scenario.advance(10);
    assert!(!scenario.started_call().1.meta.contains_key("repetition"));
    for (number, expected) in [(3, "4: monitor web"), (4, "5: monitor web"), (5, "5: monitor web -> nothing")] {
        scenario.kill_call(number, 20);
        assert_eq!(scenario.actions(), [expected]);
    }
}

#[test]
fn monitor_is_not_repeated_by_default_or_after_another_failure_or_before_a_stop() {
    let monitored = |options: &[(&str, &str)]| {
        let mut scenario = Scenario::new();
        scenario.request_with("monitor", 10, options);
        scenario
    };
    let retries = [("timeout-retries", "2")];
    for (options, seconds) in [(&[][..], 20), (&retries, 3)] {
        let mut scenario = monitored(options);
        scenario.kill_call(1, seconds);
        assert_eq!(scenario.actions(), ["1: monitor web -> nothing"]);
    }
    let mut failed = monitored(&retries);
    failed.now += 20;
    failed.end_call(1, code::FAILED);
    assert_eq!(failed.actions(), ["1: monitor web -> 1"]);

    let mut stopped = monitored(&retries);
    stopped.request_call("web", "stop", 0);
    stopped.kill_call(1, 20);
    assert_eq!(stopped.started_call().1.operation, "stop");
}

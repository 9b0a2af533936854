//! Tests of the executor: scripted scenarios, and random requests checked against an oracle.

use std::time::Duration;

use super::*;
use crate::execution::Terms;
use crate::status::code;

const START: Incarnation = Incarnation { counter: 1, random: 9 };

fn at(seconds: u64) -> Instant {
    Instant::from_nanos(seconds * 1_000_000_000)
}

fn leader(term: u64) -> LeaderId {
    LeaderId { term, member: 1 }
}

fn call(service: &str, operation: &str, interval: u64) -> Call {
    Call {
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
struct Story {
    executor: Executor,
    asked: Vec<Action>,
    now: u64,
    step: usize,
}

impl Story {
    fn new() -> Self {
        Self { executor: Executor::new("a".into(), START), asked: Vec::new(), now: 0, step: 0 }
    }

    fn follow(&mut self, event: Event<'_>) {
        self.asked.clear();
        self.executor.handle(at(self.now), Moment(self.now), event, &mut self.asked);
        self.executor.check();
    }

    fn wants(&mut self, wish: Wish) {
        let ticket = Ticket { leader: leader(1), round: 1, step: self.step };
        self.step += 1;
        self.follow(Event::Demand(Demand { ticket, revision: 1, wish }));
    }

    fn wants_call(&mut self, service: &str, operation: &str, interval: u64) {
        self.wants(Wish::Call { call: call(service, operation, interval), terms: Terms::of(0), delay: Duration::ZERO });
    }

    fn ends(&mut self, number: i64, found: u8) {
        self.follow(Event::Ended { number, answer: Answer::of(found) });
    }

    /// Commits the latest report, and each further report that this releases.
    fn records(&mut self) {
        while let Some(report) = self.reported() {
            self.follow(Event::Recorded(&report));
        }
    }

    fn reported(&self) -> Option<Report> {
        self.asked.iter().find_map(|action| match action {
            Action::Report(report) => Some(report.clone()),
            _ => None,
        })
    }

    /// Calls and reports since the last event.
    fn asked(&self) -> Vec<String> {
        let name = |action: &Action| match action {
            Action::Run { number, call } => format!("{number}: {} {}", call.operation, call.service),
            Action::Decline { ticket, reason } => format!("step {}: {reason}", ticket.step),
            Action::Report(Report::Operation { service, record, .. }) => {
                let code = if record.is_answered { record.code.to_string() } else { "nothing".into() };
                format!("{}: {} {service} -> {code}", record.call, record.operation)
            }
            Action::Report(Report::Cancelled { service, operation, .. }) => format!("no {operation} of {service}"),
            Action::Report(other) => format!("{other:?}"),
        };
        self.asked.iter().map(name).collect()
    }

    fn passes(&mut self, seconds: u64) {
        self.now += seconds;
        self.follow(Event::Tick);
    }
}

#[test]
fn operations_are_serial_per_service_and_parallel_across_services() {
    let mut story = Story::new();
    story.wants_call("web", "start", 0);
    assert_eq!(story.asked(), ["1: start web"]);
    story.wants_call("web", "notify", 0);
    assert_eq!(story.asked(), [""; 0]);
    story.wants_call("db", "start", 0);
    assert_eq!(story.asked(), ["3: start db"]);
    story.ends(1, 0);
    assert_eq!(story.asked(), ["2: notify web", "1: start web -> 0"]);
}

#[test]
fn monitor_recurs_after_it_ends_and_reports_only_changes() {
    let mut story = Story::new();
    story.wants_call("web", "monitor", 10);
    assert_eq!(story.asked(), ["1: monitor web"]);
    story.now = 4;
    story.ends(1, 0);
    assert_eq!(story.asked(), ["1: monitor web -> 0"]);
    story.records();
    assert_eq!(story.executor.next_deadline(), Some(at(14)));
    story.passes(10);
    assert_eq!(story.asked(), ["2: monitor web"]);
    story.ends(2, 0);
    assert_eq!(story.asked(), [""; 0]);
    story.passes(10);
    story.ends(3, 7);
    assert_eq!(story.asked(), ["3: monitor web -> 7"]);
    story.records();
    story.passes(10);
    story.ends(4, 7);
    assert_eq!(story.asked(), [""; 0]);
    // A repeated request means that the log has lost the result.
    story.wants_call("web", "monitor", 10);
    assert_eq!(story.asked(), ["5: monitor web"]);
    story.ends(5, 7);
    assert_eq!(story.asked(), ["5: monitor web -> 7"]);
}

#[test]
fn stop_cancels_the_monitor_and_discards_its_late_result() {
    let mut story = Story::new();
    story.wants_call("web", "monitor", 10);
    story.wants_call("web", "stop", 0);
    assert_eq!(story.asked(), ["no monitor of web"]);
    story.ends(1, 1);
    assert_eq!(story.asked(), ["2: stop web"]);
    story.ends(2, 0);
    story.follow(Event::Recorded(&Report::Cancelled {
        node: "a".into(),
        service: "web".into(),
        operation: "monitor".into(),
        interval: Duration::from_secs(10),
    }));
    assert_eq!(story.asked(), ["2: stop web -> 0"]);
    story.records();
    assert_eq!(story.executor.next_deadline(), None, "nothing is left");
}

#[test]
fn repeated_request_does_not_reset_a_monitors_start_delay() {
    let mut story = Story::new();
    let late = Wish::Call { call: call("web", "monitor", 10), terms: Terms::of(0), delay: Duration::from_secs(30) };
    story.wants(late.clone());
    assert_eq!((story.asked(), story.executor.next_deadline()), (vec![], Some(at(30))));
    story.now = 20;
    story.wants(late);
    assert_eq!(story.executor.next_deadline(), Some(at(30)));
    story.passes(10);
    assert_eq!(story.asked(), ["1: monitor web"]);
}

#[test]
fn unkillable_call_fails_along_with_the_queued_operations() {
    let mut story = Story::new();
    story.wants_call("web", "start", 0);
    story.wants_call("web", "stop", 0);
    story.passes(24);
    assert_eq!(story.asked(), [""; 0]);
    story.passes(1);
    assert_eq!(story.asked(), ["1: start web -> nothing"]);
    let report = story.reported().unwrap();
    story.follow(Event::Recorded(&report));
    assert_eq!(story.asked(), ["2: stop web -> nothing"]);
    story.records();
    story.wants_call("web", "stop", 0);
    assert_eq!(story.asked(), ["3: stop web -> nothing"]);
    story.records();
    assert_eq!(story.executor.in_flight(at(30)), []);
    story.ends(1, 0);
    story.wants_call("web", "stop", 0);
    assert_eq!(story.asked(), ["4: stop web"]);
}

#[test]
fn results_are_kept_until_committed_and_resent_to_a_new_leader() {
    let mut story = Story::new();
    story.wants_call("web", "start", 0);
    story.wants_call("web", "notify", 0);
    let keys = |story: &Story| {
        let in_flight = story.executor.in_flight(at(9));
        in_flight.into_iter().map(|it| (it.key.operation, it.age.as_secs())).collect::<Vec<_>>()
    };
    assert_eq!(keys(&story), [("start".into(), 9), ("notify".into(), 9)]);
    story.ends(1, 0);
    story.ends(2, 0);
    assert_eq!(story.asked(), [""; 0], "one at a time");
    assert_eq!(keys(&story), [("start".into(), 0), ("notify".into(), 0)]);
    story.passes(5);
    assert_eq!(story.asked(), ["1: start web -> 0"]);
    story.follow(Event::Leader(leader(2)));
    assert_eq!(story.asked(), ["1: start web -> 0"]);
    story.records();
    assert_eq!(keys(&story), []);
    // The old leader does not know yet that it was replaced.
    story.wants_call("web", "stop", 0);
    assert_eq!(story.asked(), [""; 0]);
}

#[test]
fn duplicate_request_runs_once() {
    let mut story = Story::new();
    story.wants_call("web", "start", 0);
    story.step = 0;
    story.wants_call("web", "start", 0);
    assert_eq!(story.asked(), [""; 0]);
    story.ends(1, 0);
    story.step = 0;
    story.wants_call("web", "start", 0);
    assert_eq!(story.asked(), [""; 0]);
}

#[test]
fn older_plan_cannot_act_on_an_unmanaged_or_maintained_service() {
    let mut story = Story::new();
    story.wants_call("web", "monitor", 10);
    story.wants_call("web", "start", 0);
    story.wants_call("db", "monitor", 10);
    let cares = BTreeMap::from([("web".into(), Care::None), ("db".into(), Care::Watched)]);
    story.follow(Event::Cares { revision: 2, cares });
    assert_eq!(story.asked(), ["step 1: it is in maintenance"]);
    story.wants_call("db", "stop", 0);
    assert_eq!(story.asked(), ["step 3: it is not managed"]);
    let ticket = Ticket { leader: leader(1), round: 1, step: 9 };
    let wish = Wish::Call { call: call("db", "stop", 0), terms: Terms::of(0), delay: Duration::ZERO };
    story.follow(Event::Demand(Demand { ticket, revision: 2, wish }));
    assert_eq!(story.asked(), ["no monitor of db"], "this plan knows better");
}

#[test]
fn a_service_is_stopped_as_it_was_started() {
    let mut story = Story::new();
    let with = |operation: &str, device: &str| {
        let mut call = call("disk", operation, 0);
        call.parameters.insert("device".into(), device.into());
        Wish::Call { call, terms: Terms::of(0), delay: Duration::ZERO }
    };
    let device = |story: &Story| match story.asked.first() {
        Some(Action::Run { call, .. }) => call.parameters["device"].clone(),
        other => panic!("{other:?}"),
    };
    story.wants(with("start", "old"));
    story.ends(1, 0);
    story.wants(with("stop", "new"));
    assert_eq!(device(&story), "old");
    story.ends(2, 0);
    story.wants(with("stop", "new"));
    assert_eq!(device(&story), "new");
    // For a service that was started before this daemon, the probe supplies the parameters.
    story.ends(3, 0);
    story.wants(with("monitor", "found"));
    story.ends(4, 0);
    story.wants(with("stop", "new"));
    assert_eq!(device(&story), "found");
}

#[test]
fn every_request_gets_exactly_one_result_in_the_log() {
    for seed in 0..300_u64 {
        let mut dice = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let mut below = |limit: u64| {
            dice ^= dice << 13;
            dice ^= dice >> 7;
            dice ^= dice << 17;
            dice % limit
        };
        let mut story = Story::new();
        let mut running: BTreeMap<i64, String> = BTreeMap::new();
        let mut on_its_way: Vec<Report> = Vec::new();
        let (mut wanted, mut answered): (Vec<usize>, Vec<usize>) = (Vec::new(), Vec::new());
        let mut calls: BTreeMap<String, i64> = BTreeMap::new();
        for turn in 0..400 {
            let is_end = turn > 200;
            match below(6) {
                0 | 1 if !is_end => {
                    let service = ["x", "y"][below(2) as usize];
                    let operation = ["start", "stop", "promote", "notify"][below(4) as usize];
                    wanted.push(story.step);
                    story.wants_call(service, operation, 0);
                }
                2 if !is_end => story.wants_call("x", "monitor", 1 + below(3)),
                0..=3 if !running.is_empty() => {
                    let at = below(running.len() as u64) as usize;
                    let number = *running.keys().nth(at).unwrap();
                    running.remove(&number);
                    story.ends(number, if below(4) == 0 { code::FAILED } else { code::OK });
                }
                _ if !on_its_way.is_empty() => {
                    let report = on_its_way.remove(below(on_its_way.len() as u64) as usize);
                    if let Report::Operation { service, ticket, record, .. } = &report {
                        let last = calls.entry(service.clone()).or_default();
                        if record.call > *last {
                            *last = record.call;
                            answered.extend(ticket.filter(|_| record.interval.is_zero()).map(|ticket| ticket.step));
                        }
                    }
                    story.follow(Event::Recorded(&report));
                }
                _ => story.passes(1),
            }
            for action in std::mem::take(&mut story.asked) {
                match action {
                    Action::Run { number, call } => {
                        assert!(!running.values().any(|other| *other == call.service), "seed {seed}: two at a time");
                        running.insert(number, call.service);
                    }
                    // A proposal may be applied twice.
                    Action::Report(report) => on_its_way.extend(std::iter::repeat_n(report, 1 + below(2) as usize)),
                    Action::Decline { .. } => panic!("seed {seed}: nothing forbids it"),
                }
            }
        }
        answered.sort_unstable();
        assert_eq!(answered, wanted, "seed {seed}: each once");
    }
}

/// A node that was cut off has demoted itself, so its old monitors would report a failure.
#[test]
fn rejoining_node_cancels_its_monitors() {
    let mut story = Story::new();
    story.wants_call("data", "monitor", 9);
    story.ends(1, 0);
    story.records();
    story.follow(Event::Recorded(&Report::Joined { node: "b".into(), daemon: None, at: None }));
    assert_eq!(story.asked(), [""; 0]);
    story.follow(Event::Recorded(&Report::Joined { node: "a".into(), daemon: Some(START), at: None }));
    assert_eq!(story.asked(), ["no monitor of data"]);
    story.records();
    story.passes(10);
    assert_eq!(story.asked(), [""; 0]);
}

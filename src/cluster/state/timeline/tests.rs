//! Tests of the timeline events that reports produce.

use std::time::Duration;

use super::*;
use crate::state::{ClusterState, Entry, Incarnation, LeaderId};

#[derive(Default)]
struct Scenario {
    state: ClusterState,
    calls: i64,
    seen: u64,
}

impl Scenario {
    /// A cluster in which these nodes have joined.
    fn of(nodes: &[&str]) -> Self {
        let mut scenario = Self::default();
        nodes.iter().for_each(|node| scenario.report(joined(node)));
        scenario.seen = scenario.state.timeline.last();
        scenario
    }

    fn report(&mut self, report: Report) {
        self.apply(&Entry::Report(report));
    }

    fn apply(&mut self, entry: &Entry) {
        self.state.apply(LeaderId::default(), entry).unwrap();
    }

    /// Reports an operation result written like `start web on a` or `monitor web on a: 7`.
    fn report_result(&mut self, text: &str) {
        let (head, found) = text.split_once(": ").unwrap_or((text, "0"));
        let [operation, service, _, node] = head.split(' ').collect::<Vec<_>>()[..] else { panic!("{text}") };
        self.calls += 1;
        let (operation, interval) = match operation {
            "probe" => ("monitor", Duration::ZERO),
            "monitor" => ("monitor", Duration::from_secs(10)),
            other => (other, Duration::ZERO),
        };
        let record = OperationRecord {
            call: self.calls,
            operation: operation.into(),
            interval,
            is_answered: true,
            code: found.parse().unwrap(),
            expected: 0,
            at: Some(Timestamp(1)),
            told: None,
            peer: (operation == "migrate_from").then(|| "a".into()),
        };
        let node = node.into();
        let service = service.into();
        let incarnation = Incarnation::default();
        let reason = String::new();
        let took = Duration::ZERO;
        self.report(Report::Operation { node, service, incarnation, joins: None, ticket: None, record, reason, took });
    }

    /// The timeline lines added since the last call.
    fn new_lines(&mut self) -> Vec<String> {
        let lines = format_events(self.state.timeline.after(self.seen), &str::to_owned);
        self.seen = self.state.timeline.last();
        lines.into_iter().map(|(_, head)| head).collect()
    }
}

fn joined(node: &str) -> Report {
    Report::Joined { node: node.into(), daemon: None, at: Some(Timestamp(0)) }
}

fn lost(node: &str) -> Report {
    Report::Lost { node: node.into(), at: Some(Timestamp(1)) }
}

#[test]
fn failover_has_begin_and_success_events() {
    let mut scenario = Scenario::of(&["a", "b"]);
    for call in ["start data on a", "start data on b", "promote data on a", "monitor data on a", "start shop on a"] {
        scenario.report_result(call);
    }
    let begun = ["data started on a", "data started on b", "data promoted on a", "shop started on a"];
    assert_eq!(scenario.new_lines(), begun);
    scenario.report(lost("a"));
    // The report may be committed twice.
    scenario.report(lost("a"));
    assert_eq!(scenario.new_lines(), ["Node a is lost", "Start to fail-over from a: data, shop"]);
    let fencing = |at: u64, stage: FencingStage| {
        Entry::Fencing(FencingProgress { node: "a".into(), by: "b".into(), at: Timestamp(at), stage })
    };
    for entry in [
        fencing(2, FencingStage::Begun),
        fencing(3, FencingStage::Begun),
        fencing(4, FencingStage::Succeeded("ipmi".into())),
        fencing(4, FencingStage::Succeeded("ipmi".into())),
    ] {
        scenario.apply(&entry);
    }
    scenario.report(Report::Fenced { node: "a".into(), daemon: None, at: Timestamp(4) });
    assert_eq!(scenario.new_lines(), ["Fencing of a begins, by b", "Fencing of a succeeded, as ipmi says"]);
    for call in ["promote data on b", "monitor data on b", "start shop on b"] {
        scenario.report_result(call);
    }
    assert_eq!(
        scenario.new_lines(),
        ["data promoted on b", "shop started on b", "Fail-over from a succeeded: data, shop"]
    );
    scenario.report(joined("a"));
    scenario.report_result("start data on a");
    assert_eq!(scenario.new_lines(), ["Node a has joined", "data started on a"]);
}

#[test]
fn failures_and_role_changes_add_events_but_probes_and_monitors_do_not() {
    let mut scenario = Scenario::of(&["a", "b"]);
    for call in ["probe web on a: 7", "start web on a", "monitor web on a", "notify web on a"] {
        scenario.report_result(call);
    }
    assert_eq!(scenario.new_lines(), ["web started on a"]);
    scenario.report_result("monitor web on a: 7");
    scenario.report_result("stop web on a");
    scenario.report_result("start web on b: 5");
    scenario.report_result("stop web on b");
    assert_eq!(
        scenario.new_lines(),
        ["web failed on a: monitor: not running", "web stopped on a", "web failed on b: start: not installed"]
    );
    scenario.report_result("start vm on a");
    scenario.report_result("migrate_to vm on a");
    scenario.report_result("migrate_from vm on b");
    scenario.report_result("stop vm on a");
    assert_eq!(scenario.new_lines(), ["vm started on a", "vm moved from a to b"]);
}

#[test]
fn differences_reported_by_both_nodes_appear_once() {
    let mut scenario = Scenario::of(&["a", "b"]);
    for (node, value) in [("a", Some("12@5")), ("b", Some("12@6")), ("a", None), ("b", None)] {
        let name = differences::attribute("data");
        let value = value.map(str::to_owned);
        scenario.report(Report::Attribute { node: node.into(), name, value });
    }
    assert_eq!(scenario.new_lines(), ["verify of data failed on a: 12 KiB differ between the copies"]);
}

#[test]
fn a_node_without_services_is_only_lost() {
    let mut scenario = Scenario::of(&["a", "b"]);
    for call in ["start clone on a", "start clone on b", "start web on a", "stop web on a"] {
        scenario.report_result(call);
    }
    scenario.new_lines();
    scenario.report(lost("a"));
    assert_eq!(scenario.new_lines(), ["Node a is lost"]);
    // The node is fenced before it is declared lost.
    scenario.report(Report::Fenced { node: "b".into(), daemon: None, at: Timestamp(4) });
    assert_eq!(scenario.new_lines(), ["Node b is lost", "Start to fail-over from b: clone"]);
}

#[test]
fn timeline_is_bounded_and_survives_a_snapshot() {
    let mut scenario = Scenario::of(&["a"]);
    for _ in 0..EVENTS_MAX {
        scenario.report_result("start web on a");
        scenario.report_result("stop web on a");
    }
    let timeline = &scenario.state.timeline;
    assert_eq!(timeline.after(0).count(), EVENTS_MAX);
    assert_eq!(timeline.last(), 2 * EVENTS_MAX as u64 + 1);
    let text = serde_json::to_string(&scenario.state).unwrap();
    assert_eq!(serde_json::from_str::<ClusterState>(&text).unwrap(), scenario.state);
    // A snapshot from a version without a timeline.
    let mut older: serde_json::Value = serde_json::from_str(&text).unwrap();
    older.as_object_mut().unwrap().remove("timeline").unwrap();
    assert_eq!(serde_json::from_value::<ClusterState>(older).unwrap().timeline, Timeline::default());
}

#[test]
fn each_event_links_to_its_cause() {
    let mut scenario = Scenario::of(&["a", "b"]);
    for call in ["start web on a", "monitor web on a: 7", "stop web on a", "start web on a", "stop web on a: 1"] {
        scenario.report_result(call);
    }
    scenario.apply(&Entry::Fencing(FencingProgress {
        node: "a".into(),
        by: "b".into(),
        at: Timestamp(1),
        stage: FencingStage::Begun,
    }));
    scenario.report(lost("a"));
    scenario.report_result("start web on b");
    scenario.report_result("stop web on b");
    let lines = format_with_causes(scenario.state.timeline.after(2), &str::to_owned);
    let expected = [
        "#3  web started on a",
        "#4  web failed on a: monitor: not running",
        "#5 <- #4  web stopped on a",
        "#6 <- #4  web started on a",
        "#7  web failed on a: stop: error",
        "#8 <- #7  Fencing of a begins, by b",
        "#9 <- #8  Node a is lost",
        "#10 <- #9  Start to fail-over from a: web",
        "#11 <- #10  web started on b",
        "#12 <- #10  Fail-over from a succeeded: web",
        "#13  web stopped on b",
    ];
    assert_eq!(lines.into_iter().map(|(_, head)| head).collect::<Vec<_>>(), expected);
}

//! Tests with a cluster of two nodes that has a clone, a group and a failure.

use std::time::Duration;

use super::*;
use shimai_cluster::cib::Cib;
use shimai_cluster::commands;
use shimai_cluster::scheduler::schedule;
use shimai_cluster::state::history::Report;
use shimai_cluster::state::{Entry, LeaderId, Member, MemberKind, Revision};
use shimai_cluster::xml::Element;

const CONFIGURATION: &str = "property set stonith-enabled=false
resource create db ocf:heartbeat:Stateful promotable
resource create web Dummy --group site
resource create mail Dummy
resource meta site priority=7
resource utilization web cpu=2
node utilization a cpu=8
";

/// A cluster state with two online members and the configuration in `text`.
fn state(text: &str) -> ClusterState {
    let mut state = ClusterState::default();
    for (number, node) in [(1, "a"), (2, "b")] {
        let kind = MemberKind::Node;
        let addresses = Vec::new();
        let fingerprint = String::new();
        let member = Member { number, kind, addresses, fingerprint, incarnation: None };
        state.apply(LeaderId::default(), &Entry::Admit { node: node.into(), member }).unwrap();
        let report = Report::Joined { node: node.into(), daemon: None, at: None };
        state.apply(LeaderId::default(), &Entry::Report(report)).unwrap();
    }
    let configuration = commands::load(&effective::written(&state), text).unwrap().configuration;
    let at = Timestamp(0);
    let by = String::new();
    let description = String::new();
    let revision = Revision { number: 0, at, by, sentence: description, configuration };
    state.apply(LeaderId::default(), &Entry::Configure { from: 0, revision }).unwrap();
    state
}

/// `db` is promoted on a and unpromoted on b, the monitor of `web` has failed on b, and `mail` is stopped.
fn cluster() -> ClusterState {
    let mut state = state(CONFIGURATION);
    let records = [
        ("a", "db", "promote", 0, code::OK),
        ("b", "db", "start", 0, code::OK),
        ("b", "web", "start", 0, code::OK),
        ("b", "web", "monitor", 10, code::FAILED),
    ];
    for (call, (node, service, operation, interval, code)) in (1..).zip(records) {
        let operation = operation.into();
        let interval = Duration::from_secs(interval);
        let at = None;
        let digests = None;
        let peer = None;
        let record = OperationRecord {
            call,
            operation,
            interval,
            is_answered: true,
            code,
            expected: 0,
            at,
            told: digests,
            peer,
        };
        state.status.nodes.get_mut(node).unwrap().history.entry(service.into()).or_default().push(record);
    }
    state.status.nodes.get_mut("a").unwrap().attributes.insert("master-db".into(), "10".into());
    state
}

fn with_view<T>(read: impl Fn(&ClusterView<'_>) -> T) -> T {
    let state = cluster();
    let configuration = effective::configuration(&state);
    let plan = schedule(&configuration, &effective::status(&state, true), Timestamp(0));
    read(&ClusterView::new(&state, &configuration, &plan, Some("a"), Timestamp(0)))
}

#[test]
fn status_xml_has_each_instance_with_its_role_node_and_failure() {
    let root = Element::parse(&with_view(|view| view.status_xml())).unwrap();
    let describe = |resource: &&Element| {
        let [id, role, failed] = ["id", "role", "failed"].map(|name| resource.attribute(name).unwrap());
        format!("{id} {role} {failed} {}", resource.child("node").map_or("-", |node| node.attribute("name").unwrap()))
    };
    let resources: Vec<String> = root.descendants("resource").iter().map(describe).collect();
    assert_eq!(
        resources,
        ["db Promoted false a", "db Unpromoted false b", "web Started true b", "mail Stopped false -"]
    );
    assert_eq!(root.descendants("failure")[0].attribute("op_key"), Some("web_monitor_10000"));
    assert_eq!(root.descendants("attribute")[0].attribute("name"), Some("master-db"));
    assert_eq!(Element::parse(&with_view(|view| view.legacy_status_xml())).unwrap().name, "crm_mon");
}

#[test]
fn the_cib_gives_the_same_plan_when_it_is_read_again() {
    let (text, plan) = with_view(|view| (view.cib(), view.plan.clone()));
    let cib = Cib::parse(&text).unwrap();
    assert_eq!(schedule(&cib.configuration, &cib.status, Timestamp(0)).placements, plan.placements);
}

#[test]
fn planned_actions_are_listed_as_pending() {
    assert!(with_view(|view| view.transition()).contains("  * Start    mail ( "));
    let operations = with_view(|view| view.operations(Some("web"), Some("b")));
    assert!(operations.contains("Started: web_start_0 (node=b, call=3, rc=0): complete\n"), "{operations}");
    assert!(operations.contains("web_stop_0 (node=b, call=-1, rc=193): pending\n"), "{operations}");
    assert!(!operations.contains("db"), "{operations}");
}

#[test]
fn utilization_and_inherited_meta_attributes_are_read() {
    let replies = with_view(|view| {
        [
            view.capacity("a", "cpu"),
            view.utilization("web", "cpu"),
            view.meta("web", "priority"),
            view.capacity("b", "cpu"),
        ]
    });
    assert_eq!(replies, [value(Some(8)), value(Some(2)), value(Some(7)), ToolReply::Values(Vec::new())]);
    assert_eq!(
        with_view(|view| view.utilization("nothing", "cpu")),
        ToolReply::Unknown("primitive resource nothing".into())
    );
}

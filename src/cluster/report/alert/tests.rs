//! Tests of the environment variables that alert agents receive.

use super::*;
use crate::configuration::Recipient;
use crate::state::history::Report;
use crate::state::timeline::{FencingProgress, FencingStage};
use crate::state::{Entry, LeaderId, Member, MemberKind};
use crate::status::Timestamp;

const ALL: [AlertKind; 4] = [AlertKind::Nodes, AlertKind::Fencing, AlertKind::Resources, AlertKind::Attributes];
const TIME: LocalTime = LocalTime { seconds: 1_797_970_530, microseconds: 42, ahead: 0 };

fn incarnation(counter: u64) -> Incarnation {
    Incarnation { counter, random: 7 }
}

/// A cluster state with the member `a`, after applying `entries`.
fn state(entries: &[Entry]) -> ClusterState {
    let mut state = ClusterState::default();
    let kind = MemberKind::Node;
    let addresses = Vec::new();
    let fingerprint = String::new();
    let member = Member { number: 3, kind, addresses, fingerprint, incarnation: None };
    for entry in [Entry::Admit { node: "a".into(), member }].iter().chain(entries) {
        state.apply(LeaderId::default(), entry).unwrap();
    }
    state
}

fn joined(node: &str, counter: u64) -> Entry {
    Entry::Report(Report::Joined { node: node.into(), daemon: Some(incarnation(counter)), at: None })
}

fn lost(node: &str) -> Entry {
    Entry::Report(Report::Lost { node: node.into(), at: None })
}

fn alert(id: &str, kinds: &[AlertKind], recipients: &[&str]) -> Alert {
    let recipient = |value: &&str| Recipient { id: format!("{id}-{value}"), value: (*value).into() };
    Alert {
        id: id.into(),
        channel: format!("/alerts/{id}").into(),
        kinds: kinds.iter().copied().collect(),
        recipients: recipients.iter().map(recipient).collect(),
        ..Alert::default()
    }
}

/// Checks the event's variables, apart from those that every alert has.
fn check(event: &AlertEvent, expected: &str) {
    let calls = event.calls(&[alert("all", &ALL, &[])], 9, TIME);
    let [call] = &calls[..] else { panic!("{calls:?}") };
    let common = "recipient version node_sequence timestamp timestamp_epoch timestamp_usec";
    let variables = call.environment.iter().map(|(name, value)| (name.strip_prefix("CRM_alert_").unwrap(), value));
    let own = variables.filter(|(name, _)| !common.split(' ').any(|common| common == *name));
    assert_eq!(own.map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join("|"), expected);
}

#[test]
fn node_and_fencing_alerts_have_pacemakers_variables() {
    let fencing = |stage| Entry::Fencing(FencingProgress { node: "a".into(), by: "b".into(), at: Timestamp(5), stage });
    let all = [
        joined("a", 1),
        lost("a"),
        fencing(FencingStage::Begun),
        fencing(FencingStage::Failed("no device can fence it".into())),
        fencing(FencingStage::Succeeded("ipmi".into())),
    ];
    let state = state(&all);
    let event: Vec<Option<AlertEvent>> =
        state.timeline.after(0).map(|timeline_event| AlertEvent::of_timeline_event(&state, timeline_event)).collect();
    let expected = [
        Some("desc=member|kind=node|node=a|nodeid=3"),
        Some("desc=lost|kind=node|node=a|nodeid=3"),
        None,
        Some(
            "desc=Operation fencing of a: Error (no device can fence \
             it)|kind=fencing|node=a|rc=1|task=st_notify_fence",
        ),
        Some("desc=Operation fencing of a: OK (ipmi)|kind=fencing|node=a|rc=0|task=st_notify_fence"),
    ];
    assert_eq!(event.len(), expected.len());
    for (event, expected) in event.iter().zip(expected) {
        assert_eq!(event.is_some(), expected.is_some(), "{event:?}");
        if let (Some(event), Some(expected)) = (event, expected) {
            check(event, expected);
        }
    }
    check(
        &AlertEvent::of_attribute(&state, "a", "pingd", Some("100")),
        "attribute_name=pingd|attribute_value=100|kind=attribute|node=a|nodeid=3",
    );
}

#[test]
fn operation_results_cause_alerts_except_expected_probe_results() {
    let result = |operation: &str, interval: u64, found: Option<u8>, expected: u8| {
        let record = OperationRecord {
            call: 1,
            operation: operation.into(),
            interval: Duration::from_secs(interval),
            is_answered: found.is_some(),
            code: found.unwrap_or(code::FAILED),
            expected,
            at: None,
            told: None,
            peer: None,
        };
        AlertEvent::of_result("a", "web", &record, Duration::from_millis(1250))
    };
    assert_eq!(result("monitor", 0, Some(code::NOT_RUNNING), code::NOT_RUNNING), None);
    let cases = [
        (result("start", 0, Some(0), 0), "desc=ok", "interval=0", "rc=0", "status=0", "start"),
        (result("monitor", 10, Some(7), 0), "desc=not running", "interval=10000", "rc=7", "status=0", "monitor"),
        (result("stop", 0, None, 0), "desc=Timed Out", "interval=0", "rc=1", "status=2", "stop"),
    ];
    for (event, desc, interval, rc, status, task) in cases {
        let rest = format!("{interval}|kind=resource|node=a|{rc}|rsc=web|{status}|target_rc=0|task={task}");
        check(&event.unwrap(), &format!("{desc}|exec_time=1250|{rest}"));
    }
}

#[test]
fn alert_runs_once_per_recipient_and_only_for_selected_kinds() {
    let mut muted = alert("muted", &ALL, &[]);
    muted.is_enabled = false;
    let mut mail = alert("mail", &[AlertKind::Nodes], &["x@example.org", "y@example.org"]);
    mail.variables = BTreeMap::from([("subject".into(), "help".into()), ("CRM_alert_kind".into(), "lie".into())]);
    let alerts = [mail, muted, alert("deaf", &[AlertKind::Resources], &[]), alert("log", &[AlertKind::Nodes], &[])];
    let state = state(&[joined("a", 1)]);
    let timeline_event = state.timeline.after(0).next().unwrap();
    let calls = AlertEvent::of_timeline_event(&state, timeline_event).unwrap().calls(&alerts, 9, TIME);
    let summaries: Vec<String> = calls.iter().map(|call| format!("{} for {}", call.path, call.recipient)).collect();
    assert_eq!(summaries, ["/alerts/mail for x@example.org", "/alerts/mail for y@example.org", "/alerts/log for "]);
    let first: Vec<String> = calls[0].environment.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let expected = [
        "CRM_alert_desc=member",
        "CRM_alert_kind=node",
        "CRM_alert_node=a",
        "CRM_alert_node_sequence=9",
        "CRM_alert_nodeid=3",
        "CRM_alert_recipient=x@example.org",
        "CRM_alert_timestamp=20:15:30.000042",
        "CRM_alert_timestamp_epoch=1797970530",
        "CRM_alert_timestamp_usec=42",
        "CRM_alert_version=2.1.5",
        "subject=help",
    ];
    assert_eq!(first, expected);
}

#[test]
fn rejoined_node_sends_no_alerts_for_events_during_its_absence() {
    let summaries = |entries: &[Entry], counter: u64, seen: u64| {
        let state = state(entries);
        let new_numbers = new_events(&state, "a", incarnation(counter), seen);
        new_numbers
            .map(|timeline_event| format!("{:?} {}", timeline_event.kind, timeline_event.node))
            .collect::<Vec<_>>()
    };
    let before = [joined("a", 1), joined("b", 1), lost("b")];
    assert_eq!(summaries(&before, 1, 0), ["NodeJoined a", "NodeJoined b", "NodeLost b"]);
    assert_eq!(summaries(&before, 1, 2), ["NodeLost b"]);
    let away = [&before[..], &[lost("a"), joined("b", 2)]].concat();
    assert_eq!(summaries(&away, 1, 3), Vec::<String>::new());
    let back = [&away[..], &[joined("a", 2), lost("b")]].concat();
    assert_eq!(summaries(&back, 2, 3), ["NodeJoined a", "NodeLost b"]);
    assert_eq!(summaries(&back, 3, 3), Vec::<String>::new(), "a later incarnation has not joined yet");
}

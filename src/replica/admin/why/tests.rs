//! States of a resource and their explanations.

use serde_json::{Value, json};

use shimai_control::causes::DetachCause;

use super::*;

fn explain(status: &ResourceStatus) -> Vec<Finding> {
    super::explain(status, None)
}

fn healthy() -> Value {
    json!({
        "name": "data", "node_name": "alpha", "node_id": 0, "role": "Primary", "write_ordering": "flush",
        "volumes": [{"number": 0, "minor": 0, "device": "/dev/drbd0", "disk": "UpToDate", "size_sectors": 8}],
        "peers": [{"name": "bravo", "node_id": 1, "connection": "Connected", "role": "Secondary", "volumes": [
            {"number": 0, "replication": "Connected", "peer_disk": "UpToDate"}]}]
    })
}

/// The status of a healthy pair with some values changed.
fn status(changes: &[(&str, Value)]) -> ResourceStatus {
    let mut status = healthy();
    for (pointer, value) in changes {
        let (parent, key) = pointer.rsplit_once('/').unwrap();
        let parent = status.pointer_mut(parent).unwrap().as_object_mut().unwrap();
        parent.insert(key.to_owned(), value.clone());
    }
    serde_json::from_value(status).unwrap()
}

const ROLE: &str = "/role";
const DISK: &str = "/volumes/0/disk";
const LINK: &str = "/peers/0/connection";
const REASON: &str = "/peers/0/reason";
const PEER_ROLE: &str = "/peers/0/role";
const PEER_DISK: &str = "/peers/0/volumes/0/peer_disk";
const REPLICATION: &str = "/peers/0/volumes/0/replication";
const HELD: &str = "/peers/0/volumes/0/resync_suspended";

/// Asserts that some explanation contains `fact` and suggests `command`.
#[track_caller]
fn case(changes: &[(&str, Value)], fact: &str, command: Option<&str>) {
    case_of(&status(changes), fact, command);
}

fn with_cause(changes: &[(&str, Value)], cause: DisconnectCause) -> ResourceStatus {
    let mut status = status(changes);
    status.peers[0].cause = cause;
    status
}

#[track_caller]
fn case_of(status: &ResourceStatus, fact: &str, command: Option<&str>) {
    let found = explain(status);
    let is_expected = |explanation: &&Finding| {
        explanation.fact.contains(fact)
            && command.is_none_or(|words| {
                explanation.remedy().is_some_and(|found| found.starts_with(&format!("shimai {words}")))
            })
    };
    assert!(found.iter().any(|explanation| is_expected(&explanation)), "{fact}: {found:#?}");
}

#[test]
fn healthy_pair_has_no_explanations() {
    assert_eq!(explain(&status(&[])), []);
}

#[test]
fn each_disconnect_reason_suggests_its_own_command() {
    let alone = |cause, command: &str| {
        let changes = [(LINK, json!("StandAlone")), (REASON, json!("the reason")), (PEER_ROLE, json!("Unknown"))];
        case_of(&with_cause(&changes, cause), "the reason", Some(command));
    };
    alone(DisconnectCause::SplitBrain, "connect --discard-my-data data");
    alone(DisconnectCause::LoserInUse, "secondary data && shimai connect");
    alone(DisconnectCause::UnrelatedData, "create-md --force data");
    alone(DisconnectCause::TwoPrimaries, "secondary data");
    alone(DisconnectCause::SourceInconsistent, "secondary data && shimai primary --force data");
    alone(DisconnectCause::PrimaryBlocksResync, "secondary data");
    alone(DisconnectCause::OtherGeneration, "secondary data");
    alone(DisconnectCause::Authentication, "adjust data");
    alone(DisconnectCause::OptionMismatch, "adjust data");
    alone(DisconnectCause::ProtocolVersion, "connect data");
    alone(DisconnectCause::PeerTooSmall, "connect data");
    alone(DisconnectCause::Operator, "connect data");
    case(&[(LINK, json!("StandAlone"))], "not trying to connect", Some("connect data"));
    case(&[(LINK, json!("WFConnection"))], "does not answer", Some("up data"));
    case(&[(LINK, json!("NetworkFailure"))], "lost (NetworkFailure)", Some("wait-connect data"));
    case(&[(LINK, json!("WFReportParams"))], "handshake", Some("wait-connect data"));
}

#[test]
fn every_disk_state_except_uptodate_is_explained() {
    case(&[(DISK, json!("Diskless"))], "has no disk here", Some("attach data/0"));
    case(&[(DISK, json!("Failed"))], "being detached", Some("detach data/0 --force"));
    case(&[(DISK, json!("Outdated")), (LINK, json!("StandAlone"))], "older", Some("connect data"));
    case(&[(DISK, json!("Consistent")), (LINK, json!("WFConnection"))], "newer data", Some("wait-connect data"));
    case(&[(PEER_DISK, json!("Inconsistent"))], "on bravo is Inconsistent", Some("disconnect data"));
    let both = [(DISK, json!("Inconsistent")), (PEER_DISK, json!("Inconsistent"))];
    case(&both, "on both nodes", Some("primary --force data"));
    let disconnected = [(DISK, json!("Inconsistent")), (LINK, json!("StandAlone")), (PEER_DISK, json!("DUnknown"))];
    case(&disconnected, "partly resynced", Some("connect data"));
    case(&[(DISK, json!("Inconsistent"))], "no resync is running", Some("disconnect data && shimai connect data"));
    case(&[(PEER_DISK, json!("Diskless"))], "bravo has no disk", Some("attach data/0"));
}

const VOLUME_REASON: &str = "/volumes/0/reason";
const PEER_VOLUMES: &str = "/peers/0/volumes";

#[test]
fn connecting_node_suggests_up_on_the_peer() {
    let disconnected = [(LINK, json!("WFConnection")), (PEER_DISK, json!("DUnknown")), (PEER_ROLE, json!("Unknown"))];
    let with = |more: &[(&'static str, Value)]| [&disconnected[..], more].concat();
    let on_peer = Some("up data    (on bravo");
    case(&with(&[(DISK, json!("Inconsistent"))]), "no UpToDate copy", on_peer);
    case(&with(&[(DISK, json!("Outdated"))]), "older", on_peer);
    let held = [("/suspended", json!({"no_data": true})), (DISK, json!("Diskless"))];
    case(&with(&held), "neither this disk nor the peer's", on_peer);
    case(&with(&[(REASON, json!("cannot reach bravo: authority"))]), "does not answer", on_peer);
}

#[test]
fn data_only_on_a_detached_peer_disk_suggests_attach_there() {
    let gone = (PEER_DISK, json!("Diskless"));
    let on_peer = Some("attach data/0    (on bravo");
    case(&[(DISK, json!("Outdated")), gone.clone()], "older", on_peer);
    case(&[(DISK, json!("Inconsistent")), gone.clone()], "no UpToDate copy", on_peer);
    case(&[("/suspended", json!({"no_data": true})), (DISK, json!("Diskless")), gone], "neither", on_peer);
    case(&[(DISK, json!("Outdated")), (REPLICATION, json!("SyncTarget"))], "older", Some("wait-sync data/0"));
    case(&[(DISK, json!("Outdated"))], "older", Some("disconnect data && shimai connect data"));
}

#[test]
fn bits_for_a_missing_disk_are_not_attributed_to_a_verify() {
    let marked = ("/peers/0/volumes/0/out_of_sync_kib", json!(8));
    case(std::slice::from_ref(&marked), "marked as different", Some("differences data"));
    let idle = (ROLE, json!("Secondary"));
    case(&[marked.clone(), idle], "marked as different", Some("differences data"));
    for lost in [(PEER_DISK, json!("Diskless")), (DISK, json!("Diskless"))] {
        let found = explain(&status(&[marked.clone(), lost]));
        assert!(found.iter().all(|one| !one.rule.contains("verify")), "{found:#?}");
    }
    let both = explain(&status(&[(PEER_DISK, json!("Diskless")), (DISK, json!("Diskless"))]));
    assert!(both.iter().all(|one| !one.rule.contains("writes are stored here")), "{both:#?}");
}

#[test]
fn diskless_explanation_includes_the_detach_reason() {
    let lost = [(DISK, json!("Diskless")), (VOLUME_REASON, json!("write: No space left on device"))];
    case(&lost, "no disk here: write: No space left on device", Some("attach data/0"));
    case(&lost[..1], "not attached since the resource came up", Some("attach data/0"));
}

#[test]
fn repeating_handshake_failure_is_explained_while_reconnecting() {
    let reason = (REASON, json!("expected AuthResponse payload of wrong size: is cram-hmac-alg the same?"));
    let status = |link: &str| with_cause(&[(LINK, json!(link)), reason.clone()], DisconnectCause::Authentication);
    case_of(&status("WFConnection"), "cram-hmac-alg", Some("adjust data"));
    case_of(&status("Unconnected"), "is reachable, but the connection is dropped", Some("adjust data"));
}

#[test]
fn a_volume_that_the_peer_lacks_is_named() {
    let volumes = json!([
        {"number": 0, "replication": "Connected", "peer_disk": "UpToDate"},
        {"number": 1, "replication": "WFReportParams", "peer_disk": "DUnknown"}
    ]);
    let second = json!({"number": 1, "minor": 1, "device": "/dev/drbd1", "disk": "Inconsistent", "size_sectors": 8});
    let mut missing_on_peer = status(&[(LINK, json!("WFReportParams")), (PEER_VOLUMES, volumes.clone())]);
    missing_on_peer.volumes.push(serde_json::from_value(second).unwrap());
    let found = explain(&missing_on_peer);
    assert!(found.len() == 1, "no better copy is promised: {found:#?}");
    case(
        &[(LINK, json!("WFReportParams")), (PEER_VOLUMES, volumes)],
        "does not report volume 1",
        Some("adjust data    (on bravo"),
    );
}

#[test]
fn resync_explanation_shows_progress_or_the_cause_of_the_pause() {
    let target = [(DISK, json!("Inconsistent")), (REPLICATION, json!("SyncTarget"))];
    case(&target, "resynchronised from bravo", Some("wait-sync data/0"));
    let held = |cause: &str| [(REPLICATION, json!("PausedSyncT")), (HELD, json!({ cause: true }))];
    case(&held("user"), "paused by an operator", Some("resume-sync data/0"));
    case(&held("peer"), "paused by the peer", Some("resume-sync data/0"));
}

#[test]
fn suspended_io_explanation_names_the_cause() {
    case(&[("/suspended", json!({"user": true}))], "an operator suspended it", Some("resume-io data"));
    case(&[("/suspended", json!({"fencing": true}))], "whether bravo is in use", Some("up data"));
    let lost = [("/suspended", json!({"no_data": true})), (DISK, json!("Diskless"))];
    case(&lost, "neither this disk nor the peer's", Some("attach data/0"));
}

#[test]
fn a_pair_of_secondaries_waits_for_a_promotion() {
    case(&[(ROLE, json!("Secondary"))], "no reachable node is Primary", Some("primary data"));
    assert_eq!(explain(&status(&[(ROLE, json!("Secondary")), (PEER_ROLE, json!("Primary"))])), []);
}

#[test]
fn disconnected_secondary_of_a_cluster_does_not_claim_that_no_node_serves() {
    let alone = [(ROLE, json!("Secondary")), ("/is_granted", json!(true)), (LINK, json!("WFConnection"))];
    let facts = Vec::from_iter(explain(&status(&alone)).into_iter().map(|it| it.fact)).join("\n");
    assert!(facts.contains("a disconnected node may serve") && !facts.contains("applications"), "{facts}");
}

#[test]
fn every_explanation_has_a_rule() {
    for disk in DiskState::ALL {
        for link in ConnectionState::ALL {
            let changes = [(DISK, json!(disk.name())), (LINK, json!(link.name())), (REPLICATION, json!(link.name()))];
            for explanation in explain(&status(&changes)) {
                assert!(!explanation.rule.is_empty() && !explanation.fact.is_empty(), "{explanation:?}");
            }
        }
    }
}

#[test]
fn multi_copy_resource_has_no_link_to_explain_without_a_record_or_to_an_offline_host() {
    let status = status(&[(LINK, json!("WFConnection")), (ROLE, json!("Secondary")), (DISK, json!("Inconsistent"))]);
    let facts = |copies: Value| -> Vec<String> {
        let copies = serde_json::from_value(json!({ "copies": copies })).unwrap();
        let status = ResourceStatus { is_multi_copy: true, copies: Some(copies), ..status.clone() };
        explain(&status).into_iter().map(|it| it.fact).collect()
    };
    assert_eq!(facts(json!([{"node": "bravo"}])), ["bravo does not answer"]);
    assert_eq!(facts(json!([{"node": "bravo", "is-offline": true}])), [""; 0]);
    assert_eq!(facts(json!([])), [""; 0]);
}

#[test]
fn reported_cause_decides_the_advice_whatever_the_reason_says() {
    let changes = [(LINK, json!("StandAlone")), (REASON, json!("split-db is Primary and in use"))];
    let advice = |cause| explain(&with_cause(&changes, cause)).remove(0).advice.to_string();
    assert_eq!(advice(DisconnectCause::Other), "shimai connect data");
    assert!(advice(DisconnectCause::Authentication).starts_with("shimai adjust data"));
}

#[test]
fn stalled_resync_names_what_it_waits_for() {
    let fact = |on_disk: u64, pending: u64, rate: u64, elapsed_ms: u64| {
        let sync = json!({"left_kib": 8, "rate_kib_per_s": rate, "elapsed_ms": elapsed_ms});
        let link = json!({
            "number": 0, "replication": "SyncSource", "peer_disk": "Inconsistent", "pending": pending, "sync": sync
        });
        explain(&status(&[("/volumes/0/lower_pending", json!(on_disk)), (PEER_VOLUMES, json!([link]))])).remove(0).fact
    };
    assert!(fact(2, 1, 0, 20_000).ends_with("the local disk has not completed 2 requests"));
    assert!(fact(0, 3, 0, 20_000).contains("bravo does not answer 3 requests"));
    assert!(fact(0, 0, 0, 20_000).ends_with("bravo requests no more blocks"));
    assert!(!fact(2, 1, 100, 20_000).contains("stalled"));
    assert!(!fact(2, 1, 0, 500).contains("stalled"));
}

/// The statuses with each combination of the disk states, the causes and some states of the connection.
fn many_statuses() -> Vec<ResourceStatus> {
    use DisconnectCause as C;
    let mut all = Vec::new();
    for disk in DiskState::ALL {
        for peer_disk in DiskState::ALL {
            for link in ["StandAlone", "WFConnection", "Connected"] {
                let changes = [(DISK, json!(disk.name())), (PEER_DISK, json!(peer_disk.name())), (LINK, json!(link))];
                all.push(status(&changes));
            }
        }
    }
    let causes = [C::SplitBrain, C::LoserInUse, C::UnrelatedData, C::SourceInconsistent, C::TwoPrimaries];
    all.extend(causes.map(|cause| with_cause(&[(LINK, json!("StandAlone"))], cause)));
    all.push(without_disk(DetachCause::RefusedByHandshake));
    all
}

fn without_disk(cause: DetachCause) -> ResourceStatus {
    let mut status = status(&[(DISK, json!("Diskless"))]);
    status.volumes[0].cause = cause;
    status
}

#[test]
fn destructive_advice_says_what_it_destroys() {
    let lines = Vec::from_iter(many_statuses().iter().flat_map(explain).map(|it| it.advice.to_string()));
    for (command, loss) in [
        ("shimai primary --force", "discards all data"),
        ("shimai connect --discard-my-data", "discards what that node wrote"),
        ("shimai split-brain resolve", "discards what the node not kept wrote"),
        ("shimai create-md", "a full resync then overwrites its data"),
        ("shimai new-current-uuid --clear-bitmap", "skips the first sync"),
    ] {
        assert!(lines.iter().any(|line| line.contains(command)), "{command}");
        lines.iter().for_each(|line| assert_eq!(line.contains(command), line.contains(loss), "{line}"));
    }
}

#[test]
fn volume_of_the_catalog_is_named_and_never_forced_past_a_newer_disk() {
    let volume = CatalogVolume { in_place_of_force: Some(Advice::command(&["volume", "show", "data"])) };
    for status in many_statuses() {
        for (plain, adapted) in explain(&status).into_iter().zip(super::explain(&status, Some(&volume))) {
            assert_eq!(adapted.fact, plain.fact.replace("volume 0", "volume data"));
            let is_replaced = Some(&adapted.advice) == volume.in_place_of_force.as_ref();
            assert_eq!(is_replaced, plain.advice.to_string().contains("shimai primary --force"), "{plain:?}");
        }
    }
}

#[test]
fn new_disk_of_a_volume_of_the_catalog_needs_no_create_md() {
    let advice = |cause| super::explain(&without_disk(cause), Some(&CatalogVolume::default())).remove(0).advice;
    let replace = "for a new disk instead: shimai volume replace-disk data alpha";
    assert_eq!(advice(DetachCause::Other).to_string(), format!("shimai attach data/0    ({replace})"));
    let expected = format!("shimai attach data/0    (after checking that this is the right disk; {replace})");
    assert_eq!(advice(DetachCause::RefusedByHandshake).to_string(), expected);
}

#[test]
fn command_that_the_cluster_must_review_is_a_step() {
    let found = explain(&status(&[(LINK, json!("WFConnection"))])).remove(0);
    assert_eq!(found.advice.to_string(), "shimai up data    (on bravo; nothing needs to be done on this node)");
    assert_eq!(found.advice.steps, [Step::verb(ReplicaVerb::Up, "data")]);
}

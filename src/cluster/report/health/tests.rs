//! States of a cluster and their warnings.

use std::time::Duration;

use super::*;
use crate::report::overview::MemberLine;
use crate::report::status_text::{StatusHeader, render, render_sections};
use crate::sample::Sample;
use crate::state::history::Report;
use crate::state::storage::StorageReport;
use crate::status::Timestamp;

fn health(sample: &Sample) -> Health {
    let storage = of_storage(&sample.state, &effective::configuration(&sample.state), &|_, _| None);
    let configuration = effective::configuration(&sample.state);
    let status = effective::status(&sample.state, true);
    Health::new(
        &ClusterState::default(),
        &sample.overview().without_past_failures(&configuration, &status, Timestamp(0)),
        storage,
    )
}

fn warning_texts(sample: &Sample) -> Vec<String> {
    health(sample).warnings.into_iter().map(|it| it.fact).collect()
}

fn publish(sample: &mut Sample, node: &str, condition: StorageCondition) {
    let value = Some(StorageReport::new(condition, 0, 0, Vec::new()).encode());
    sample.report(Report::Attribute { node: node.into(), name: storage::attribute("data"), value });
}

#[test]
fn cluster_without_problems_is_ok() {
    assert_eq!(health(&Sample::new("")).to_string(), "Health: OK");
}

#[test]
fn each_reported_problem_degrades_the_cluster_until_it_is_gone() {
    for (problem, fact) in [
        (StorageProblem::NoDisk { volume: 0, reason: Some("EIO".into()) }, "volume 0 has no disk on b: EIO"),
        (StorageProblem::NotUpToDate { volume: 1, disk: "Outdated".into() }, "the disk of volume 1 on b is Outdated"),
        (StorageProblem::Resync { volume: 0 }, "volume 0 on b is the target of a resync"),
        (StorageProblem::Disconnected, "the replication link between b and a is down"),
        (StorageProblem::SplitBrain, "split brain between b and a"),
        (StorageProblem::Suspended, "I/O is suspended on b"),
    ] {
        let mut sample = Sample::new("");
        publish(&mut sample, "b", StorageCondition::up(Some("a".into()), vec![problem]));
        assert_eq!((health(&sample).status, warning_texts(&sample)), ("DEGRADED", vec![fact.to_owned()]));
        publish(&mut sample, "b", StorageCondition::up(Some("a".into()), Vec::new()));
        assert_eq!(health(&sample).status, "OK");
    }
}

#[test]
fn deleted_service_with_a_history_on_a_lost_node_is_no_warning() {
    let mut sample = Sample::new("resource create web Dummy");
    sample.result("web", "b", "stop", 0);
    sample.report(Report::Lost { node: "b".into(), at: None });
    sample.run("resource delete web");
    assert!(!health(&sample).to_string().contains("web"), "{}", health(&sample));
}

#[test]
fn missing_copy_is_a_warning_without_any_report() {
    let mut sample = Sample::new("");
    sample.grant(Some("a"), &["a"]);
    assert_eq!(warning_texts(&sample), ["only a has an up-to-date copy in use"]);
    sample.grant(None, &["a", "b"]);
    assert_eq!(warning_texts(&sample), ["no node serves the volume"]);
    sample.grant(None, &[]);
    assert_eq!(warning_texts(&sample), ["no copy is known to be up to date"]);
}

#[test]
fn reverted_or_replaced_disk_is_not_called_up_to_date() {
    for (bar, words) in [(effective::REVERTED_DISK, "older image"), (effective::UNKNOWN_DISK, "was replaced")] {
        let mut sample = Sample::new("");
        let name = effective::diskless_attribute("data");
        sample.report(Report::Attribute { node: "b".into(), name, value: Some(bar.into()) });
        let of_disk = |sample: &Sample| health(sample).warnings.into_iter().find(|it| it.fact.contains(words)).unwrap();
        assert!(!of_disk(&sample).advice.to_string().contains("--force"));
        assert!(warning_texts(&sample).iter().any(|it| it == "only a has an up-to-date copy in use"));
        let configuration = effective::configuration(&sample.state);
        let text = render(&StatusHeader::default(), &configuration, &sample.state, &sample.plan());
        assert!(text.contains("up to date on [ a ]"), "{text}");

        sample.grant(None, &["a", "b"]);
        sample.report(Report::Lost { node: "a".into(), at: None });
        assert!(of_disk(&sample).advice.to_string().contains("start the node of the other copy"));
        assert!(!warning_texts(&sample).iter().any(|it| it.starts_with("only b has")));
    }
}

#[test]
fn volume_that_is_disabled_or_has_no_peer_lacks_no_copy() {
    let mut disabled = Sample::new("resource disable data-clone");
    disabled.grant(None, &["a"]);
    assert_eq!(warning_texts(&disabled), [""; 0]);
    let mut single = Sample::new("");
    single.grant(Some("a"), &["a"]);
    publish(&mut single, "a", StorageCondition::up(None, Vec::new()));
    assert_eq!(warning_texts(&single), [""; 0]);
}

#[test]
fn failed_stop_is_shown_as_blocked_with_its_cure() {
    let mut sample = Sample::new("resource create web systemd:web");
    sample.result("web", "a", "stop", 1);
    let first = &health(&sample).warnings[0];
    assert_eq!(first.fact, "it is blocked on a, and may still run there");
    assert!(first.advice.to_string().starts_with("shimai resource cleanup web "), "{first:?}");
    let configuration = effective::configuration(&sample.state);
    let line = render_sections(&StatusHeader::default(), &configuration, &sample.plan(), &["web".into()]);
    assert!(line.ends_with("FAILED a (blocked)"), "{line}");
}

#[test]
fn copy_of_a_node_that_has_left_the_cluster_is_to_be_replaced() {
    let mut sample = Sample::with_copies("a b c", 2, "a b");
    sample.state.members.remove("c");
    let found = of_storage(&sample.state, &effective::configuration(&sample.state), &|_, _| None);
    assert!(
        found.iter().any(|it| it.advice.to_string().starts_with("shimai volume replace-copy data c NODE")),
        "{found:?}"
    );
}

#[test]
fn cluster_that_would_not_fail_over_has_one_cause() {
    for (commands, expected) in [
        ("property unset stonith-enabled", "fencing is enabled, but no device can fence a"),
        ("property set maintenance-mode=true", "the cluster is in maintenance mode"),
        ("resource unmanage data-clone", "it would stop if a were lost"),
    ] {
        let mut sample = Sample::new(commands);
        let voting = sample.add_arbiter();
        let risks = crate::report::forecast::loss_risks(&sample.state, &voting, Default::default());
        let warnings = of_failover(&sample.state, &effective::configuration(&sample.state), &risks);
        let health = Health::new(&ClusterState::default(), &sample.overview(), warnings);
        assert!(health.causes.iter().map(|it| it.fact.as_str()).eq([expected]), "{health}");
        assert!(health.to_string().contains("data: it would stop if a were lost"), "{health}");
    }
}

#[test]
fn lost_node_is_one_cause_for_all_its_volumes_and_hides_no_other_fault() {
    let mut all = vec![
        Code::NodeUnreachable.finding("b", "lost", "", "start"),
        Code::Schedule.finding("v0", "no backup", "", ""),
    ];
    for volume in (0..250).map(|number| format!("v{number}")) {
        all.push(Code::CopyMissing.finding(&volume, "one copy", "", "").following(&volume));
        all.push(Code::LinkDown.finding(&volume, "no link", "", "").on_node("b"));
    }
    all.push(Code::CopyMissing.finding("other", "one copy", "", "why").on_node("c").following("other"));
    let expected = "\
b: lost
- v0, v1, v2, v3, v4, v5, … (+244): no link
- v0, v1, v2, v3, v4, v5, … (+244): one copy
next: start
v0: no backup
other: one copy
next: why";
    assert_eq!(causes(&all).iter().flat_map(Cause::lines).collect::<Vec<_>>().join("\n"), expected);
}

#[test]
fn only_the_primary_leaves_a_copy_behind() {
    for (node, peer, expected) in
        [("a", "b", "the copy on b is left behind: slow"), ("b", "a", "the replication link between b and a is down")]
    {
        let mut sample = Sample::new("");
        let left_behind = StorageProblem::LeftBehind { peer: peer.into(), reason: "slow".into() };
        let problems = vec![StorageProblem::Disconnected, left_behind];
        publish(&mut sample, node, StorageCondition::up(Some(peer.into()), problems));
        assert_eq!(warning_texts(&sample)[0], expected);
        publish(&mut sample, node, StorageCondition::up(Some(peer.into()), Vec::new()));
        assert_eq!(health(&sample).status, "OK");
    }
}

#[test]
fn hung_copy_that_both_nodes_report_is_one_cause() {
    let mut sample = Sample::new("");
    sample.grant(Some("a"), &["a"]);
    for (node, peer, problem) in [
        ("a", "b", StorageProblem::LeftBehind { peer: "b".into(), reason: "hung".into() }),
        ("b", "a", StorageProblem::NoDisk { volume: 0, reason: None }),
    ] {
        publish(
            &mut sample,
            node,
            StorageCondition::up(Some(peer.into()), vec![StorageProblem::Disconnected, problem]),
        );
        assert_eq!(health(&sample).causes.len(), 1, "{}", health(&sample));
    }
}

#[test]
fn outage_after_the_loss_of_its_copies_is_the_first_consequence_of_that_loss() {
    for (mut sample, outage) in
        [(Sample::with_copies("a b c", 2, "a b"), Code::BelowMinimum), (Sample::new(""), Code::NotServed)]
    {
        match outage {
            Code::NotServed => sample.grant(None, &["b"]),
            _ => sample.grant_to("a").unwrap(),
        }
        sample.lose("b");
        let mut all = vec![Code::NoSpareVote.finding("lab", "", "", "").on_node("b")];
        all.extend(of_storage(&sample.state, &effective::configuration(&sample.state), &|_, _| None));
        all.push(Code::NodeUnreachable.finding("b", "", "", ""));
        let ordered = causes_first(&all);
        assert_eq!([ordered[0].code, ordered[1].code], [Code::NodeUnreachable, outage]);
        assert!(ordered[0].explains(&ordered[1]) && ordered.len() == all.len());
    }
}

#[test]
fn health_is_not_ok_between_the_retries_of_a_failing_start() {
    for (service, node) in [("files", "a"), ("data", "b")] {
        let mut sample = Sample::new("resource create files mount volume=data directory=/srv");
        sample.result("files", "a", "start", 0);
        for (operation, code) in [("start", 1), ("stop", 0)] {
            sample.result(service, node, operation, code);
            assert_eq!(health(&sample).status, "DEGRADED");
        }
        sample.report(Report::Forgiven { node: node.into(), service: service.into() });
        assert_eq!(warning_texts(&sample), [format!("it has not started on {node} yet")]);
        sample.result(service, node, "start", 0);
        assert_eq!(health(&sample).status, "OK");
    }
}

#[test]
fn failed_member_without_quorum_does_not_advise_starting_the_others() {
    let mut overview = Sample::new("").overview();
    overview.has_quorum = false;
    overview.members = vec![MemberLine {
        name: "b".into(),
        number: 2,
        start: None,
        is_arbiter: false,
        is_voter: true,
        is_leaving: false,
        is_heard: false,
        silent_for_s: None,
        paths: Vec::new(),
    }];
    assert!(of_overview(&overview, "a").iter().any(|it| it.code == Code::NodeUnreachable));
    overview.failure = Some("it was removed".into());
    assert_eq!(Vec::from_iter(of_overview(&overview, "a").iter().map(|it| it.code)), [Code::ManagerStopped]);
}

/// Applies results of `web` on `a`, each as `OPERATION:CODE`. `cancel` ends its monitor, as a node does before a stop.
fn with_results(commands: &str, results: &str) -> Sample {
    let mut sample = Sample::new(commands);
    let every = Duration::from_secs(10);
    for (second, result) in (1..).zip(results.split(' ')) {
        let Some((operation, code)) = result.split_once(':') else {
            let node = "a".into();
            let service = "web".into();
            let operation = "monitor".into();
            sample.report(Report::Cancelled { node, service, operation, interval: every });
            continue;
        };
        let interval = if operation == "monitor" { every } else { Duration::ZERO };
        sample.timed_result("web", "a", (operation, interval), code.parse().unwrap(), Some(Timestamp(second)));
    }
    sample
}

#[test]
fn failure_is_a_warning_only_while_it_affects_a_placement_or_a_failover() {
    let restarted = "start:0 monitor:7 cancel stop:0 start:0";
    let not_fatal = "\nproperty set start-failure-is-fatal=false";
    for (settings, results, is_warning) in [
        ("", restarted, false),
        ("clone", restarted, false),
        ("--group shop", restarted, false),
        ("meta migration-threshold=2", restarted, false),
        ("op monitor on-fail=ignore", "start:0 monitor:1 monitor:0", false),
        (not_fatal, "start:1 stop:0 start:0", false),
        // It has not recovered.
        ("", "start:0 monitor:7", true),
        ("", "start:0 monitor:7 cancel", true),
        ("op monitor on-fail=ignore", "start:0 monitor:1", true),
        // It is kept from the node.
        ("meta migration-threshold=1", "start:0 monitor:7 cancel stop:0", true),
        ("--group shop\nresource meta shop migration-threshold=1", "start:0 monitor:7 cancel stop:0", true),
        ("", "start:1 stop:0", true),
        (not_fatal, "start:5 stop:0", true),
        ("op monitor on-fail=migrate", "start:0 monitor:7 cancel stop:0", true),
        ("\nproperty set policy-exec=/bin/place", restarted, true),
    ] {
        let sample = with_results(&format!("resource create web Dummy {settings}"), results);
        let warnings = health(&sample).warnings;
        assert_eq!(warnings.iter().any(|it| it.code == Code::ServiceFailed), is_warning, "{settings}: {results}");
    }
}

#[test]
fn past_failure_stays_in_the_status_of_a_healthy_cluster() {
    let sample = with_results("resource create web Dummy", "start:0 monitor:7 cancel stop:0 start:0 monitor:0");
    assert_eq!(health(&sample).status, "OK");
    assert_eq!(sample.overview().failures.len(), 1);
    let configuration = effective::configuration(&sample.state);
    let text = render(&StatusHeader::default(), &configuration, &sample.state, &sample.plan());
    assert!(
        text.trim_end().ends_with("Actions:\n  * web 10s-interval monitor on a has failed earlier (fail-count=1)"),
        "{text}"
    );
}

//! Tests of what planned stops take away, and of the plans that prepare for that.

use std::collections::BTreeSet;

use super::*;
use crate::catalog::{Edit, idle_nodes, set_cluster_stopped, unstopped_services};
use crate::sample::Sample;
use crate::scheduler::schedule;
use crate::state::history::Report;
use crate::state::planned_stop::{
    announcement, awaits_missing_voter, ends_quorum, has_shut_down, is_cluster_stopped, is_needed_until_resync,
};
use crate::state::voting::VotingChange;
use crate::status::Timestamp;
use crate::status::plan::{Plan, Task};

fn names(text: &str) -> BTreeSet<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

fn announce(sample: &mut Sample, node: &str) {
    sample.report(announcement(node, sample.grantee(node).incarnation));
}

/// A cluster whose first host serves `data`, and runs `db` with it and `web` without it.
fn serving(hosts: &str, minimum: u8, in_sync: &str) -> Sample {
    let mut sample = Sample::with_copies(hosts, minimum, in_sync);
    let first = &hosts[..1];
    sample.run("resource create db Dummy --with data\nresource create web Dummy meta resource-stickiness=1");
    sample.grant_to(first).unwrap();
    for (service, operation) in [("data", "promote"), ("db", "start"), ("web", "start")] {
        sample.result(service, first, operation, 0);
    }
    sample
}

fn changes(plan: &Plan) -> String {
    let actions =
        plan.actions.iter().filter(|it| matches!(it.task, Task::Stop | Task::Demote | Task::Start | Task::Promote));
    Vec::from_iter(BTreeSet::from_iter(actions.map(ToString::to_string))).join(", ")
}

#[test]
fn quorum_ends_only_if_no_change_of_the_voters_keeps_it() {
    for (members, limit, voters, staying, stopping, expected) in [
        ("a b c", None, "a b c", "a b", "c", false),
        ("a b c", None, "a b c", "a", "b c", true),
        ("a b c", None, "a b c", "a", "b", true),
        ("a b c", None, "a b c", "a", "", false),
        ("a b", None, "a b", "a", "b", false),
        ("a b", None, "a b", "", "a b", true),
        ("a b", None, "a", "b", "a", false),
        ("a b", None, "a", "", "a", true),
        ("a b c", None, "a b", "a", "b", false),
        ("a b c d", None, "a b c d", "a b", "c d", true),
        ("a b c d e", None, "a b c d e", "a b c", "d", false),
        ("a b c d e", None, "a b c d e", "a b", "c", true),
        ("a b c d e", Some(3), "a b c", "c d e", "a b", false),
        ("a b c d e", Some(3), "a b c", "e", "a b c d", true),
    ] {
        let mut state = Sample::with_copies(members, 1, members).state;
        VotingChange::Limit(limit).apply(&mut state);
        let votes = names(voters).into_iter().map(|name| (name, 1)).collect();
        let ends = ends_quorum(&state, &votes, &names(staying), &names(stopping));
        assert_eq!(ends, expected, "{voters} of {members} vote, {staying} stay, {stopping} stop");
    }
}

#[test]
fn volume_is_demoted_only_if_the_stops_take_its_minimum() {
    let demoted = "demote data on a, stop db on a";
    for (hosts, minimum, in_sync, lost, stopping, expected) in [
        ("a b c", 2, "a b c", "", "c", ""),
        ("a b c", 2, "a b c", "", "b c", demoted),
        ("a b c", 2, "a b c", "c", "b", demoted),
        ("a b c", 2, "a b", "", "b", demoted),
        ("a b c", 2, "a b", "", "c", ""),
        ("a b c", 1, "a b c", "", "b c", ""),
        ("a b c", 3, "a b c", "c", "b", ""),
        ("a b | c", 2, "a b", "", "c", ""),
        ("x a", 1, "a", "", "a", "demote data on x, stop db on x"),
    ] {
        let mut sample = serving(hosts, minimum, in_sync);
        names(lost).iter().for_each(|node| sample.lose(node));
        names(stopping).iter().for_each(|node| announce(&mut sample, node));
        assert_eq!(changes(&sample.plan()), expected, "{in_sync} of {hosts} in sync, {lost} lost, {stopping} stop");
    }
}

#[test]
fn end_of_the_quorum_demotes_volumes_and_stops_what_the_policy_would() {
    let all = "demote data on a, stop db on a, stop web on a";
    let of_volume = "demote data on a, stop db on a";
    for (policy, expected) in [("stop", all), ("suicide", all), ("freeze", of_volume), ("ignore", of_volume)] {
        let mut sample = serving("a b c", 1, "a b c");
        sample.run(&format!("property set no-quorum-policy={policy}"));
        let mut configuration = effective::configuration(&sample.state);
        let mut status = effective::status(&sample.state, true);
        prepare_for_quorum_loss(&mut configuration, &mut status);
        assert_eq!(changes(&schedule(&configuration, &status, Timestamp(0))), expected, "{policy}");
    }
}

#[test]
fn volume_stays_primary_under_a_mount_that_cannot_stop() {
    for (is_managed, has_failed, is_demoted) in [(true, false, true), (false, false, false), (true, true, false)] {
        let mut sample = serving("a b c", 2, "a b c");
        sample.run(&format!(
            "resource create files mount volume=data directory=/srv/data fstype=ext4 meta is-managed={is_managed}"
        ));
        sample.run("resource create app Dummy --with files");
        sample.result("files", "a", "start", 0);
        sample.result("app", "a", "start", 0);
        if has_failed {
            sample.result("app", "a", "stop", 1);
        }
        names("b c").iter().for_each(|node| announce(&mut sample, node));
        let changes = changes(&sample.plan());
        assert_eq!(changes.contains("demote data"), is_demoted, "{changes}");
    }
}

#[test]
fn announcement_of_an_arbiter_ends_with_its_daemon() {
    let mut sample = Sample::new("");
    sample.add_arbiter();
    announce(&mut sample, "z");
    assert!(has_shut_down(&sample.state, "z"));
    sample.restart("z");
    assert!(!has_shut_down(&sample.state, "z"));
}

#[test]
fn stop_waits_only_for_a_resync_that_keeps_the_minimum() {
    for (in_sync, staying, expected) in [("a b", "a c", true), ("a b", "a", false), ("a b c", "a c", false)] {
        let state = serving("a b c", 2, in_sync).state;
        assert_eq!(is_needed_until_resync(&state, "data", "b", &names(staying)), expected, "{in_sync}; {staying}");
    }
}

#[test]
fn cluster_stop_outlasts_a_network_outage_and_ends_when_only_restarted_nodes_are_online() {
    let mut sample = serving("a b c", 2, "a b c");
    let mut edit = Edit::new(&sample.state, Timestamp(0), 1);
    assert!(set_cluster_stopped(&mut edit, true).unwrap());
    let entry = edit.into_entry(2, "a").unwrap();
    sample.apply(&entry).unwrap();
    assert_eq!(changes(&sample.plan()), "demote data on a, stop db on a, stop web on a");
    let configuration = effective::configuration(&sample.state);
    assert_eq!(Vec::from_iter(unstopped_services(&configuration, &sample.plan())), ["data", "db", "web"]);

    let join = |sample: &mut Sample, node: &str| {
        sample.report(Report::Joined { node: node.into(), daemon: sample.state.start_of(node), at: None });
    };
    names("a b c").iter().for_each(|node| sample.lose(node));
    names("a b c").iter().for_each(|node| join(&mut sample, node));
    sample.restart("a");
    join(&mut sample, "a");
    names("b c").iter().for_each(|node| sample.lose(node));
    join(&mut sample, "c");
    assert!(is_cluster_stopped(&sample.state), "one reboot is no power-down");
    sample.restart("b");
    join(&mut sample, "b");
    sample.state = serde_json::from_str(&serde_json::to_string(&sample.state).unwrap()).unwrap();
    assert!(is_cluster_stopped(&sample.state));
    sample.lose("c");
    join(&mut sample, "c");
    assert!(!is_cluster_stopped(&sample.state));
}

#[test]
fn stop_waits_for_a_missing_voter_but_not_while_another_node_hands_over() {
    let mut sample = serving("a b c", 2, "a b c");
    let votes = names("a b c").into_iter().map(|name| (name, 1)).collect();
    let waits = |sample: &Sample, staying, stopping| {
        awaits_missing_voter(&sample.state, &votes, &names(staying), &names(stopping), "a")
    };
    assert!(!waits(&sample, "a b c", ""));
    announce(&mut sample, "b");
    assert!(!waits(&sample, "a c", "b"), "a UPS has reached b first");
    sample.report(Report::Left { node: "b".into(), at: None });
    assert!(waits(&sample, "a c", "b") && waits(&sample, "a c", ""), "b may be restarting");
}

#[test]
fn node_is_idle_only_without_primaries_services_and_maintenance() {
    let mut sample =
        Sample::new("resource create web Dummy\nstonith create power fence_dummy\nproperty set stonith-enabled=true");
    sample.result("power", "b", "start", 0);
    assert_eq!(idle_nodes(&sample.state), names(""));
    sample.grant(None, &["a", "b"]);
    for (operation, code, expected) in [("start", 0, "b"), ("stop", 1, "b"), ("stop", 0, "a b")] {
        sample.result("web", "a", operation, code);
        assert_eq!(idle_nodes(&sample.state), names(expected));
    }
    sample.run("node maintenance b");
    assert_eq!(idle_nodes(&sample.state), names("a"));
}

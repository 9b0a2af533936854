//! The stores of a three-member cluster that the release has written: log, snapshot, history, timeline, certificates.

use std::fs;

use serde_json::{Value, json};
use shimai::cluster::state::ClusterState;
use shimai::cluster::state::stored::StoredEntry;

use crate::relocation::{read_records, start_fixture, write_records};
use crate::samples::{assert_survives, first_loss};
use crate::site::{MEMBERS, Site};
use crate::volumes::{FIRST_WRITE, assert_contents};
use crate::wait::{SHORT, until};

#[test]
fn stored_snapshot_and_log_entries_encode_to_the_same_bytes() {
    for fixture in ["cluster", "volumes", "level-3", "level-4", "level-5"] {
        assert_store_keeps_its_bytes(fixture);
    }
}

fn assert_store_keeps_its_bytes(fixture: &str) {
    let site = Site::with_fixture(fixture);
    let snapshot = read_records(&site.path("alpha/state/cluster/snapshot"));
    // It names the first difference, which a comparison of 200 KB would not.
    assert_survives::<ClusterState>("the snapshot", snapshot[1].as_bytes());
    let state: ClusterState = serde_json::from_str(&snapshot[1]).unwrap();
    assert!(serde_json::to_string(&state).unwrap() == snapshot[1], "the snapshot of {fixture} has changed");

    let mut count = 0;
    for record in &read_records(&site.path("alpha/state/cluster/log"))[1..] {
        let changes: Vec<Value> = serde_json::from_str(record).unwrap();
        for entry in changes.iter().filter_map(|change| change.pointer("/Append/payload/Normal")) {
            let entry: StoredEntry = serde_json::from_value(entry.clone()).unwrap();
            entry.check().unwrap();
            let encoded = serde_json::to_string(&entry).unwrap();
            assert!(record.contains(&format!(r#"{{"Normal":{encoded}}}"#)), "{fixture}: {encoded} is not in {record}");
            count += 1;
        }
    }
    assert!(count > 50, "the log has only {count} entries");
}

#[test]
fn cluster_restarts_with_its_members_history_timeline_and_data() {
    let site = start_cluster();
    let released: Value = serde_json::from_str(&site.text("status.json")).unwrap();
    let timeline =
        |text: &str| -> Vec<Value> { text.lines().map(|line| serde_json::from_str(line).unwrap()).collect() };
    let released_timeline = timeline(&site.text("timeline.jsonl"));
    assert!(released_timeline.iter().any(|event| event["kind"] == "FailoverSucceeded"));

    for member in MEMBERS {
        let status = site.json(member, "cluster status --json");
        // A member that rejects its store joins again, under a new number.
        assert_eq!(member_numbers(&status), member_numbers(&released), "on {member}");
        assert_eq!(status["revision"], released["revision"]);
        assert_eq!(site.run(member, "config save"), site.text("configuration"));
        let oldest_revision = released["revision"].as_u64().unwrap() - 99;
        assert_eq!(site.run(member, &format!("config diff {oldest_revision}")), site.text("history"));

        // The restart has added events, which have displaced the oldest ones.
        let current = timeline(&site.run(member, "timeline -1 --json"));
        let first = released_timeline.iter().position(|event| event["number"] == current[0]["number"]).unwrap();
        let kept = &released_timeline[first..];
        assert!(kept.len() > 200, "{member} has only {} events of the release", kept.len());
        assert_eq!(first_loss(&json!(kept), &json!(current[..kept.len()])), None);
    }
    // This change is in the log only: it was made after the snapshot.
    assert!(site.text("configuration").contains("rack=after-snapshot"));
    assert_contents(&site.read_export(site.wait_for_health(), "data"), &[FIRST_WRITE, (0x22, 1 << 20, 8 << 10)]);
}

#[test]
fn stored_certificate_authority_admits_a_new_member() {
    let mut site = start_cluster();
    site.start("delta");
    let token = site.run("alpha", "cluster token");
    site.try_run("delta", &format!("cluster join --arbiter --address {}.4", site.net), &token).unwrap();
    until("the new member has received the cluster's state", SHORT, || {
        let names: Vec<String> = member_numbers(&site.json("delta", "cluster status --json")).into_keys().collect();
        (names == ["alpha", "bravo", "charlie", "delta"]).then_some(()).ok_or_else(|| names.join(" "))
    });
}

/// The number of each member in the output of `cluster status --json`.
pub(crate) fn member_numbers(status: &Value) -> std::collections::BTreeMap<String, u64> {
    let members = status["members"].as_array().unwrap().iter();
    members.map(|member| (member["name"].as_str().unwrap().to_owned(), member["number"].as_u64().unwrap())).collect()
}

/// Starts the current daemons on the release's stores, and waits until the cluster is healthy.
pub(crate) fn start_cluster() -> Site {
    let site = start_fixture("cluster", &MEMBERS);
    site.wait_for_health();
    site
}

#[test]
fn record_writer_of_these_tests_reproduces_the_released_files() {
    let site = Site::with_fixture("cluster");
    for path in ["log", "snapshot"].map(|name| site.path(&format!("alpha/state/cluster/{name}"))) {
        write_records(&site.path("copy"), &read_records(&path));
        assert!(fs::read(site.path("copy")).unwrap() == fs::read(&path).unwrap(), "{} differs", path.display());
    }
}

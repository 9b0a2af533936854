//! Each `--json` output keeps the keys of the release, with the same types. Keys may be added.
//!
//! A golden file lists the keys that the release printed in the same situation, one path and type a line.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::FileExt;
use std::time::Duration;

use serde_json::Value;
use shimai::control::{self, Response};

use crate::cluster_store::start_cluster;
use crate::golden_or_record;
use crate::nbd::Nbd;
use crate::samples::golden;
use crate::site::{NODES, Site};
use crate::volumes::site_with_undo_file;
use crate::wait::{SHORT, until};

/// How long an optional value, such as a round-trip time, may take to appear.
const APPEARS_WITHIN: Duration = Duration::from_secs(30);

#[test]
fn json_of_a_pair_keeps_its_keys() {
    let mut site = Site::with_fixture("backup");
    site.start_pair();
    site.run("alpha", "primary data");
    check("status", || site.run("alpha", "status --json"));
    check("events", || site.run("alpha", "events --now --statistics --json"));
    check("checkpoint-create", || site.run("alpha", "checkpoint create data --json"));
    check("checkpoint-list", || site.run("alpha", "checkpoint list data --json"));
    check("bench", || site.run("alpha", "bench data --load randrw --depth 1 --flush-every 10 --seconds 1 --json"));

    fs::File::options().write(true).open(site.path("bravo/disk")).unwrap().write_all_at(b"differs", 0).unwrap();
    assert_eq!(site.output("alpha", "verify --wait data", "").status.code(), Some(10));
    check("differences", || site.run("alpha", "differences data --json"));
}

/// The samples reach states that are hard to hold in a daemon, such as a running resync.
#[test]
fn json_status_of_every_state_keeps_its_keys() {
    let mut resources = Vec::new();
    for line in golden("control/response.jsonl").lines() {
        if let Response::Status(more) = control::decode_response(line.as_bytes()).unwrap() {
            resources.extend(more);
        }
    }
    check("status-of-samples", || control::status::json(&resources, &Default::default()));
}

#[test]
fn json_of_a_split_brain_keeps_its_keys() {
    let mut site = site_with_undo_file();
    site.start_pair();
    site.run("bravo", "split-brain undo data");
    check("split-brain-kept", || site.run("bravo", "split-brain show data --json"));

    NODES.iter().for_each(|node| drop(site.run(node, "disconnect data")));
    for node in NODES {
        site.run(node, "primary data");
        Nbd::open(&site.nbd_socket(node, "data"), "data").unwrap().write(0, &[0x66; 4096]).unwrap();
        site.retry(node, "secondary data");
    }
    NODES.iter().for_each(|node| drop(site.run(node, "connect data")));
    until("both nodes find the split brain", SHORT, || {
        let shown = NODES.map(|node| site.json(node, "split-brain show data --json"));
        let is_found = shown.iter().all(|shown| shown.to_string().contains(r#""is_split":true"#));
        is_found.then_some(()).ok_or_else(|| shown[0].to_string())
    });
    check("split-brain-found", || site.run("alpha", "split-brain show data --json"));
}

#[test]
fn json_of_a_cluster_keeps_its_keys() {
    let site = start_cluster();
    check("cluster-status", || site.run("alpha", "cluster status --json"));
    // This adds a storage event, which has one more key.
    site.run("alpha", "volume create new --size 2M");
    check("timeline", || site.run("alpha", "timeline -1 --json"));

    // Cluster events are printed only when they happen.
    let mut follower = site.spawn("alpha", "events --json", fs::File::create(site.path("events")).unwrap());
    let mut counter = 0;
    let event = until("a cluster event is printed", SHORT, || {
        counter += 1;
        site.retry("alpha", &format!("node attribute alpha event={counter}"));
        let lines = BufReader::new(fs::File::open(site.path("events")).unwrap()).lines().map(Result::unwrap);
        let mut events = lines.filter_map(|line| serde_json::from_str::<Value>(&line).ok());
        events.find(|event| event["kind"] == "Configured").ok_or("none yet")
    });
    follower.kill().unwrap();
    follower.wait().unwrap();
    check("events-of-a-cluster", || event.to_string());
}

/// Asserts that the output has every key of the golden file `name`.
pub(crate) fn check(name: &str, output: impl Fn() -> String) {
    let record = || {
        let keys = keys(&output());
        // A path needs a line of its own only if it has no type.
        let has_type =
            |path: &str| keys.iter().any(|key| key.strip_prefix(path).is_some_and(|it| it.starts_with(": ")));
        keys.iter().filter(|key| !has_type(key)).flat_map(|key| [key, "\n"]).collect()
    };
    let released = golden_or_record(&format!("json/{name}.txt"), record);
    until(&format!("the output has the keys of json/{name}.txt"), APPEARS_WITHIN, || {
        let current = keys(&output());
        let lost: Vec<&str> = released.lines().filter(|key| !current.contains(*key)).collect();
        lost.is_empty().then_some(()).ok_or_else(|| format!("missing or of another type: {lost:#?}"))
    });
}

/// The path and type of every value in a sequence of JSON documents. A null value has a path and no type.
fn keys(text: &str) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    for document in serde_json::Deserializer::from_str(text).into_iter::<Value>().map(Result::unwrap) {
        // Each object of `events` has keys of its own.
        add_keys(document.get("object").and_then(Value::as_str).unwrap_or("$"), &document, &mut keys);
    }
    keys
}

fn add_keys(path: &str, value: &Value, keys: &mut BTreeSet<String>) {
    keys.insert(path.to_owned());
    let kind = match value {
        Value::Null => return,
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "float",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(items) => {
            items.iter().for_each(|item| add_keys(&format!("{path}[]"), item, keys));
            "array"
        }
        Value::Object(members) => {
            members.iter().for_each(|(key, member)| add_keys(&format!("{path}.{key}"), member, keys));
            "object"
        }
    };
    keys.insert(format!("{path}: {kind}"));
}

#[test]
fn key_lists_allow_additions_and_show_renamed_or_retyped_keys() {
    let is_compatible = |current| keys(r#"{"a": [{"b": 1}], "c": null}"#).is_subset(&keys(current));
    assert!(is_compatible(r#"{"a": [{"b": 2, "new": 1}], "c": "set"}"#));
    assert!(!is_compatible(r#"{"a": [{"renamed": 1}], "c": null}"#));
    assert!(!is_compatible(r#"{"a": [{"b": "1"}], "c": null}"#));
    assert!(!is_compatible(r#"{"a": [{"b": 1}]}"#));
}

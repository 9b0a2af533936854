//! What scripts rely on in the cluster commands: JSON, kinds of error, and a second run that changes nothing.

use std::fs;

use serde_json::{Value, json};
use shimai::cluster::commands::COMMANDS;

use crate::harness::wait::until;
use crate::lab::{ARBITER, Lab, WAIT_TIMEOUT, run_with_input};

/// Creates the objects that the examples of the queries name.
const SCRIPT: [&str; 8] = [
    "resource create web exec start=true stop=true monitor=false --disabled --group shop --if-not-exists",
    "resource template create guest exec --if-not-exists",
    "constraint location shop prefers alpha=50",
    "constraint location shop prefers bravo=20",
    "constraint order promote data-clone then shop id=first --if-not-exists",
    "alert create path=/bin/true id=mail --if-not-exists",
    "node attribute alpha rack=7",
    "property set batch-limit=9",
];

/// The exit code and the output of a command with `--json`.
fn run(lab: &Lab, side: usize, line: &str) -> (i32, Value) {
    let result = lab.nodes[side].shimai(&line.split_whitespace().chain(["--json"]).collect::<Vec<_>>());
    let output = serde_json::from_str(&result.out).unwrap_or_else(|error| panic!("{line}: {error}: {result:?}"));
    (result.exit.expect("the command has exited"), output)
}

fn ok(lab: &Lab, side: usize, line: &str) -> Value {
    let (exit, output) = run(lab, side, line);
    assert_eq!(exit, 0, "{line}: {output}");
    output
}

#[test]
fn script_runs_twice_and_reads_results_and_errors_as_json() {
    let mut lab = Lab::new();
    check_second_run(&lab);
    check_every_query(&lab);
    check_query_results(&lab);
    check_dry_run(&lab);
    check_errors(&lab);
    check_cleanup_of_a_deleted_resource(&lab);
    for is_changed in [true, false] {
        assert_eq!(ok(&lab, 1, "alert remove gone mail --if-exists")["changed"], is_changed);
    }

    (0..2).for_each(|side| lab.kill(side));
    assert_eq!(run(&lab, 0, "node list").1["error"]["kind"], "unavailable");
    until("the arbiter reports its state as stale", WAIT_TIMEOUT, || {
        let output = ok(&lab, ARBITER, "node list");
        if output["is-stale"] == true && output["nodes"][0]["state"] == "unknown" {
            Ok(())
        } else {
            Err(output.to_string())
        }
    });
    // The others may have changed the property, so this member cannot know that there is nothing to do.
    let (exit, output) = run(&lab, ARBITER, "property set batch-limit=9");
    let kind = &output["error"]["kind"];
    assert!(exit == 20 && (kind == "no-quorum" || kind == "outcome-unknown"), "{output}");
}

fn check_cleanup_of_a_deleted_resource(lab: &Lab) {
    // The probes find it on both nodes, and its stop fails.
    assert_eq!(run(lab, 0, "resource create stuck exec start=true monitor=true stop=false --wait").0, 20);
    ok(lab, 0, "resource delete stuck");
    until("the health advises the cleanup", WAIT_TIMEOUT, || {
        let status = ok(lab, 0, "cluster status").to_string();
        if status.contains("resource cleanup stuck") { Ok(()) } else { Err(status) }
    });
    assert_eq!(ok(lab, 0, "resource cleanup stuck")["changed"], true);
}

fn check_second_run(lab: &Lab) {
    SCRIPT.iter().for_each(|line| assert_eq!(ok(lab, 0, line)["changed"], true, "{line}"));
    let history = lab.run(0, "config history");
    let token = ok(lab, 0, "cluster token");
    run_with_input(&lab.nodes[1], &["cluster", "join", "--if-not-exists"], token["token"].as_str().expect("a token"));
    let others = ["cluster init lab --if-not-exists", "cluster leave gone --if-exists", "node unstandby alpha --wait"];
    for line in SCRIPT.iter().chain(&others) {
        assert_eq!(ok(lab, 0, line)["changed"], false, "{line}");
    }
    assert_eq!(lab.run(0, "config history"), history);
}

/// The description of a query in the command table begins with one of these verbs.
fn check_every_query(lab: &Lab) {
    let is_query =
        |text: &str| ["Shows", "Lists", "Explains", "Predicts", "Reports"].iter().any(|it| text.starts_with(it));
    for spec in COMMANDS.iter().filter(|spec| is_query(spec.sentence)) {
        let line = match spec.path {
            // The help is for people, and the timeline is one object on each line.
            "help" | "timeline" => continue,
            "status" => "resource list".to_owned(),
            "simulate" => "simulate --fail alpha".to_owned(),
            "resource describe" => "resource describe mount".to_owned(),
            "stonith describe" => "stonith describe poison-pill".to_owned(),
            "stonith status" | "stonith config" | "config diff" => spec.path.to_owned(),
            path => format!("{path} {}", spec.example),
        };
        let output = ok(lab, 0, &line);
        assert!(output.is_object() && output.get("messages").is_none(), "{line}: {output}");
    }
    assert!(ok(lab, 0, "lint")["findings"].is_array());
    assert_eq!(run(lab, 0, "top").1["node"], "alpha");
}

fn check_query_results(lab: &Lab) {
    for (line, pointer, expected) in [
        ("node list", "/nodes/0/attributes/rack", json!("7")),
        ("resource list shop", "/resources/0/id", json!("web")),
        ("quorum status", "/votes-needed", json!(2)),
        ("cluster timeouts", "/timeouts", json!("default")),
        ("quorum explain", "/losses/0/node", json!("alpha")),
        ("why web", "/placement/nodes/1/name", json!("bravo")),
        ("simulate --fail alpha --fail bravo", "/has-quorum", json!(false)),
        ("config show", "/alerts/0/id", json!("mail")),
    ] {
        let output = ok(lab, 0, line);
        assert_eq!(output.pointer(pointer), Some(&expected), "{line}: {output}");
    }
}

fn check_dry_run(lab: &Lab) {
    let file = lab.scratch().join("saved").display().to_string();
    ok(lab, 0, &format!("config save {file}"));
    let history = lab.run(0, "config history");
    assert_eq!(ok(lab, 0, &format!("config load {file} --replace"))["changed"], false);
    assert_eq!(run(lab, 0, &format!("config load {file} --dry-run")).1["error"]["kind"], "exists");
    fs::write(&file, "node attribute bravo rack=8").expect("the directory is writable");
    let output = ok(lab, 0, &format!("config load {file} --dry-run"));
    assert!(output["changed"] == true && output["difference"].to_string().contains("rack=8"), "{output}");
    assert_eq!(lab.run(0, "config history"), history);
}

fn check_errors(lab: &Lab) {
    for (line, kind, expected_exit) in [
        ("resource create web exec", "exists", 1),
        ("resource delete gone", "not-found", 1),
        ("resource deleet web", "invalid", 1),
        ("why gone", "not-found", 1),
        ("lint gone", "not-found", 1),
        ("cluster init lab", "exists", 20),
        ("cluster init other --if-not-exists", "refused", 20),
        ("cluster leave gone", "not-found", 1),
        ("config load /nonexistent", "failed", 20),
        ("stonith check", "failed", 20),
    ] {
        let (exit, output) = run(lab, 0, line);
        let error = &output["error"];
        assert!(
            exit == expected_exit && error["kind"] == kind && error["exit-code"] == exit,
            "{line}: {exit}: {output}"
        );
    }
}

//! Tests of `shimai drill`: a healthy cluster passes and is restored afterwards, and defects are detected.

use crate::harness::node::SHIMAI;
use crate::harness::tools::{assert_root, describe_output, output};
use crate::harness::wait::until;
use crate::lab::{ARBITER, Lab, WAIT_TIMEOUT};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output};
use tempfile::TempDir;

/// The timeout per drill step, in seconds. Only steps that are meant to fail wait until it expires.
const LONG: &str = "240";
const SHORT: &str = "60";

/// Runs `shimai demo --cluster` with its files in a temporary directory.
struct Demo {
    dir: TempDir,
}

impl Demo {
    fn new() -> Self {
        assert_root();
        let dir = TempDir::new().expect("a temporary directory can be created");
        fs::create_dir(dir.path().join("files")).expect("the directory is writable");
        Self { dir }
    }

    /// Runs the demo and returns its exit code, output and JSON report.
    fn run(&self, args: &[&str]) -> (Option<i32>, String, Value) {
        let report = self.dir.path().join("report.json");
        // Run without `shimaid` in the same directory, as after `cargo run`.
        let alone = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory can be created");
        fs::hard_link(SHIMAI, alone.path().join("shimai")).expect("both paths are in cargo's target directory");
        let mut command = Command::new(alone.path().join("shimai"));
        command.args(["demo", "--cluster", "--report"]).arg(&report).args(args);
        command.env("TMPDIR", self.dir.path().join("files")).env("NO_COLOR", "1");
        let output = output(&mut command);
        let text = describe_output(&command, &output);
        println!("{text}");
        self.assert_nothing_left();
        let report = fs::read_to_string(&report).unwrap_or_else(|error| panic!("no report: {error}\n{text}"));
        (output.status.code(), text, serde_json::from_str(&report).expect("it is JSON"))
    }

    fn assert_nothing_left(&self) {
        let files = self.dir.path().join("files");
        let name = files.to_string_lossy().into_owned();
        until("all processes have ended", WAIT_TIMEOUT, || {
            let entries = fs::read_dir("/proc").expect("/proc is mounted").flatten();
            // A process may exit while it is being read.
            let lines = entries.filter_map(|entry| fs::read(entry.path().join("cmdline")).ok());
            let lines = lines.map(|line| String::from_utf8_lossy(&line).replace('\0', " "));
            let left: Vec<String> = lines.filter(|line| line.contains(&name)).collect();
            if left.is_empty() { Ok(()) } else { Err(left.join("\n")) }
        });
        let left: Vec<_> =
            fs::read_dir(files).expect("the directory is writable").flatten().map(|it| it.path()).collect();
        assert!(left.is_empty(), "files are left: {left:?}");
    }
}

/// Returns the verdict and the observation in the report's row for `fault`.
fn row<'a>(report: &'a Value, fault: &str) -> (&'a str, &'a str) {
    let rows = report["findings"].as_array().expect("a list");
    let row = rows.iter().find(|row| row["fault"] == fault).unwrap_or_else(|| panic!("{fault:?} is not in {report}"));
    (row["verdict"].as_str().expect("a word"), row["seen"].as_str().expect("words"))
}

#[test]
fn the_cluster_of_the_demonstration_passes_its_drill() {
    let (exit, text, report) = Demo::new().run(&["--recovery-timeout", LONG]);
    assert_eq!(exit, Some(0), "{text}");
    assert!(text.contains("data@before-drill") && text.contains("another copy healed the block"), "{text}");
    let rows = report["findings"].as_array().expect("a list");
    assert!(rows.iter().filter(|row| row["verdict"] == "passed").count() >= 12, "{text}");
    assert!(rows.iter().all(|row| row["lost"] == 0), "{text}");
    assert!(report["acknowledged"].as_u64().is_some_and(|writes| writes > 100), "clients must have written: {text}");
}

#[test]
fn an_address_whose_agent_does_nothing_is_found() {
    let args = ["--flaw", "address", "--only", "moved away,arbiter", "--recovery-timeout", SHORT];
    let (exit, text, report) = Demo::new().run(&args);
    assert_eq!(exit, Some(10), "{text}");
    let (verdict, observation) = row(&report, "the volume is moved away");
    assert!(verdict == "failed" && observation.contains("gets no replies, although bob serves"), "{text}");
    assert_eq!(row(&report, "loses its power").0, "passed", "faults that need no address move must pass: {text}");
}

#[test]
fn a_fencing_device_that_lies_is_found() {
    let (exit, text, report) = Demo::new().run(&["--flaw", "fence", "--only", "fenced", "--recovery-timeout", SHORT]);
    assert_eq!(exit, Some(10), "{text}");
    let (verdict, observation) = row(&report, "fenced");
    assert!(verdict == "failed" && observation.contains("is reported as fenced but is alive"), "{text}");
}

/// A fault injector script that unplugs the nodes of a `Lab`.
const FAULT_INJECTOR: &str = r#"#!/bin/sh
case $1 in
    offers) echo unplug ;;
    cause) case $3 in alpha) port=port0 ;; bravo) port=port1 ;; esac; ip -n HUB link set "$port" down ;;
    mend) for port in port0 port1; do ip -n HUB link set "$port" up; done ;;
esac
"#;

#[test]
fn a_cluster_is_drilled_from_its_arbiter_and_is_as_before_afterwards() {
    let lab = Lab::new();
    let drill = ["drill", "--client", "nbd://10.77.0.1/data,nbd://10.77.0.2/data"];
    let plan = lab.nodes[ARBITER].shimai(&drill);
    assert_eq!(plan.exit, Some(1), "{plan:?}");
    assert!(
        plan.out.contains("serving node: its network cable is pulled") && plan.err.contains("--confirm lab"),
        "{plan:?}"
    );
    assert!(lab.is_primary(0), "a plan changes nothing");

    let injector = lab.scratch().join("hands");
    // Write from a child process, so that this process has no write descriptor when the script runs (ETXTBSY).
    let text = FAULT_INJECTOR.replace("HUB", &lab.network.hub);
    let Output { status, .. } = Command::new("sh")
        .args(["-c", "printf %s \"$0\" >\"$1\"", &text])
        .arg(&injector)
        .output()
        .expect("there is a shell");
    assert!(status.success());
    fs::set_permissions(&injector, fs::Permissions::from_mode(0o755)).expect("the file is ours");
    let injector = injector.to_string_lossy();
    let more =
        ["--fault-injector", &injector, "--only", "moved away,cable", "--recovery-timeout", LONG, "--confirm", "lab"];
    let result = lab.nodes[ARBITER].shimai(&[&drill[..], &more].concat());
    assert_eq!(result.exit, Some(0), "{result:?}");
    assert!(result.out.contains("2 passed, 0 failed, 0 skipped"), "{result:?}");
    assert!(lab.is_primary(0), "the Primary has not moved");
    lab.wait_in_sync();
}

//! What scripts and monitoring read from a cluster with created volumes: JSON keys, metrics and exit codes.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;

use crate::json_output::check;
use crate::relocation::start_fixture;
use crate::site::{COPY_NODES, NODES, Site};
use crate::wait::{SHORT, until};
use crate::{golden_or_record, samples};

/// Commands that change nothing. They run on the Secondary of `files`, without a terminal.
const COMMANDS: &[&str] = &[
    "no-such-command",
    "status --no-such-flag",
    "status missing",
    "role files",
    "primary files",
    "check liveness",
    "check primary files",
    "check replica files",
    "top -1",
    "differences files",
    "resource enable missing",
    "volume show missing",
    "volume create 9lives --size 4M",
    "volume create files --size 4M",
    "volume create new --size 4M --copies 4",
    "volume create new --size 4M --pool missing",
    "volume grow triple --size 4M",
    "volume set triple no-such-option=1",
    "volume add-copy triple alpha",
    "volume delete triple",
    "volume delete missing --yes",
    "snapshot create triple first",
    "snapshot delete triple missing",
    "snapshot rollback triple first",
    "snapshot rollback triple missing --yes",
    "pool delete extra",
    "schedule create triple backup --every 1d",
    "schedule delete triple verify",
    "restore --dry-run triple backups",
    "restore --dry-run triple missing",
];

#[test]
fn cluster_with_volumes_keeps_its_json_keys_metrics_and_exit_codes() {
    let site = start_fixture("volumes", &COPY_NODES);
    site.wait_for_members();
    // The output depends on a node's roles, so the keys are those of all nodes together.
    for line in ["volume list", "volume show triple", "snapshot list", "pool list", "schedule list", "status triple"] {
        check(&line.replace(' ', "-"), || COPY_NODES.map(|node| site.retry(node, &format!("{line} --json"))).concat());
    }
    let get_all = |path: &str| COPY_NODES.map(|node| get(&site, node, path)).concat();
    for path in ["report", "storage", "copies"] {
        check(&format!("http-{path}"), || get_all(path));
    }
    assert_lines_remain("metrics.txt", || metrics(&get_all("metrics")));

    let secondary = if site.primary("files") == "alpha" { "bravo" } else { "alpha" };
    assert_lines_remain("exit-codes.txt", || {
        COMMANDS.iter().map(|line| format!("shimai {line}: {}", site.output(secondary, line, "").status)).collect()
    });
}

/// Queries that the fixture `level-3` has data for, and others with the option `--json`.
const LEVEL_3_QUERIES: &[&str] = &[
    "volume list",
    "volume show pair",
    "volume show triple",
    "snapshot list",
    "schedule list",
    "operation list",
    "backups backups",
    "pool scan pool",
    "node list",
    "node attribute",
    "resource list",
    "resource config",
    "resource failcount",
    "constraint list",
    "property show",
    "quorum status",
    "quorum explain",
    "stonith history",
    "stonith list",
    "config show",
    "config history",
    "config lint",
    "why pair",
];

/// Changes and failures whose JSON reply is checked. Each can be repeated with the same keys in its reply.
const LEVEL_3_CHANGES: &[(&str, &str)] = &[
    ("volume-create", "volume create pair --size 4M --if-not-exists"),
    ("snapshot-create", "snapshot create pair first --if-not-exists"),
    ("property-set", "property set batch-limit=9"),
    ("cluster-token", "cluster token"),
    ("error", "volume show missing"),
];

/// Commands that change nothing in the fixture `level-3`.
const LEVEL_3_COMMANDS: &[&str] = &[
    "wait",
    "backups backups",
    "backups missing",
    "pool scan pool",
    "pool scan missing",
    "operation show 0000000000000001",
    "operation show malformed",
    "node evacuate missing",
    "quorum voters 4",
    "quorum votes missing 0",
    "resource delete missing --if-exists",
    "restore --dry-run triple backups",
    "restore --dry-run triple backups --identity identity",
    "snapshot create pair first --if-not-exists",
    "snapshot delete pair missing --if-exists",
    "snapshot delete pair first --snapshot-id 0000000000000001",
    "volume create other --size 4M --key create-pair",
    "volume create pair --size 4M --if-not-exists",
    "volume delete missing --yes --if-exists",
    "volume delete pair --yes --volume-id 0000000000000001",
    "volume detach missing",
    "volume import missing",
    "volume move pair missing",
    "volume unexport missing",
];

#[test]
fn cluster_of_level_3_keeps_its_json_keys_metrics_and_exit_codes() {
    let site = start_fixture("level-3", &crate::level_3::ALL_MEMBERS);
    site.wait_for_members();
    let stdout = |line: &str| String::from_utf8(site.output("alpha", &format!("{line} --json"), "").stdout).unwrap();
    for line in LEVEL_3_QUERIES {
        let name = line.replace(' ', "-");
        check(&format!("level-3/{name}"), || stdout(line));
    }
    // Only the loss of a Primary leads to actions.
    check("level-3/simulate", || stdout(&format!("simulate --fail {}", site.primary("pair"))));
    for (name, line) in LEVEL_3_CHANGES {
        check(&format!("level-3/{name}"), || stdout(line));
    }
    assert_lines_remain("level-3-metrics.txt", || metrics(&COPY_NODES.map(|it| get(&site, it, "metrics")).concat()));
    assert_lines_remain("level-3-exit-codes.txt", || {
        let outcome = |line: &&str| format!("shimai {line}: {}", site.output("alpha", line, "").status);
        LEVEL_3_COMMANDS.iter().map(outcome).collect()
    });
}

/// Queries that the fixture `level-4` has data for while echo is offline.
const LEVEL_4_QUERIES: &[&str] =
    &["volume show pair", "volume show triple", "node list", "backups vault/plain", "backups vault/target"];

/// Commands that change nothing in the fixture `level-4`.
const LEVEL_4_COMMANDS: &[&str] = &[
    "backups --check backups",
    "backups --check missing",
    "cluster start --all",
    "cluster stop",
    "cluster stop --all",
    "node state alpha gone",
    "node state alpha unknown",
    "node state echo attach-only",
    "node state missing attach-only",
    "operation cancel 0000000000000001",
    "snapshot delete pair first",
    "volume attach missing --migratable",
    "volume attach pair --snapshot missing",
    "volume attach triple --incoming",
    "volume forget-client missing",
    "volume forget-client missing --if-exists",
    "volume forget-client writer",
    "volume replace-disk pair alpha --undo --yes",
];

#[test]
fn cluster_of_level_4_keeps_its_json_keys_and_exit_codes() {
    let site = start_fixture("level-4", &NODES);
    for volume in ["pair", "triple"] {
        site.primary(volume);
    }
    for line in LEVEL_4_QUERIES {
        check(&format!("level-4/{}", line.replace([' ', '/'], "-")), || {
            String::from_utf8(site.output("alpha", &format!("{line} --json"), "").stdout).unwrap()
        });
    }
    // The placement is left out, because it changes while the cluster starts.
    check("level-4/why-problems", || {
        until("the loss of echo is reported", SHORT, || {
            let why = site.output("alpha", "why triple --json", "").stdout;
            let problems = serde_json::from_slice::<serde_json::Value>(&why).unwrap()["problems"].take();
            let follows_cause = problems.as_array().unwrap().iter().any(|it| it["follows"].is_object());
            if follows_cause { Ok(problems.to_string()) } else { Err(problems) }
        })
    });
    assert_lines_remain("level-4-exit-codes.txt", || {
        let outcome = |line: &&str| format!("shimai {line}: {}", site.output("alpha", line, "").status);
        LEVEL_4_COMMANDS.iter().map(outcome).collect()
    });
}

/// Queries that the fixture `level-5` has data for, and the preview of a change.
const LEVEL_5_QUERIES: &[&str] = &[
    "volume list",
    "volume show pair",
    "snapshot list",
    "pool list",
    "node list",
    "alert list",
    "backups backups",
    "volume delete imported --yes --dry-run",
];

/// Commands of release 0.5.0 that change nothing.
const LEVEL_5_COMMANDS: &[&str] = &[
    "cluster timeouts",
    "cluster timeouts unknown",
    "node standby bravo --dry-run",
    "umount missing",
    "volume create new --from missing",
    "volume create new --size 4M --dry-run",
    "volume move-pool pair missing",
    "volume rebalance --dry-run",
    "volume rename missing other",
    "volume rename pair triple",
];

/// Asserts that the running cluster of the fixture `level-5` keeps its JSON keys and exit codes.
pub(crate) fn assert_interfaces_of_level_5(site: &Site) {
    for line in LEVEL_5_QUERIES {
        let words = line.split(' ').filter(|word| !word.starts_with('-'));
        check(&format!("level-5/{}", Vec::from_iter(words).join("-")), || {
            site.retry("alpha", &format!("{line} --json"))
        });
    }
    assert_lines_remain("level-5-exit-codes.txt", || {
        let outcome = |line: &&str| format!("shimai {line}: {}", site.output("alpha", line, "").status);
        LEVEL_5_COMMANDS.iter().map(outcome).collect()
    });
}

#[test]
fn findings_keep_their_codes() {
    let codes = shimai::model::finding::Code::ALL;
    assert_lines_remain("finding-codes.txt", || codes.iter().map(|code| serde_json::json!(code).to_string()).collect());
}

#[test]
fn error_kinds_keep_their_names_exit_codes_and_http_statuses() {
    assert_lines_remain("error-kinds.txt", || {
        let line = |kind: &shimai::api::ErrorKind| {
            format!("{}: exit code {}, HTTP status {}", serde_json::json!(kind), kind.exit_code(), kind.http_status())
        };
        shimai::api::ErrorKind::ALL.iter().map(line).collect()
    });
}

/// The samples reach states that are hard to hold in a daemon, such as a running resync.
#[test]
fn metrics_of_every_state_keep_their_names_and_labels() {
    use shimai::watch::metrics::{FAMILIES, render};
    let reports = samples::golden("control/report.jsonl");
    let mut current =
        metrics(&reports.lines().map(|line| render(&serde_json::from_str(line).unwrap())).collect::<String>());
    current.extend(FAMILIES.iter().map(|(name, _)| (*name).to_owned()));
    assert_lines_remain("metrics-of-samples.txt", || current.clone());
}

/// Waits until the current lines include every line of the golden file `name`.
pub(crate) fn assert_lines_remain(name: &str, current: impl Fn() -> BTreeSet<String>) {
    let released = golden_or_record(name, || current().iter().flat_map(|line| [line, "\n"]).collect());
    until(&format!("the output has the lines of {name}"), SHORT, || {
        let current = current();
        let lost: Vec<&str> = released.lines().filter(|line| !current.contains(*line)).collect();
        lost.is_empty().then_some(()).ok_or_else(|| format!("missing or changed: {lost:#?}"))
    });
}

/// One line for the type of each metric in a Prometheus text, and one for each of its labels.
fn metrics(text: &str) -> BTreeSet<String> {
    let mut facts = BTreeSet::new();
    for line in text.lines().filter(|line| !line.starts_with("# HELP")) {
        facts.extend(line.strip_prefix("# TYPE ").map(String::from));
        if let Some((name, labels)) = line.split_once('{') {
            let labels = labels.split("\",").filter_map(|label| label.split_once('='));
            facts.extend(labels.map(|(label, _)| format!("{name}{{{label}}}")));
        }
    }
    facts
}

fn get(site: &Site, node: &str, path: &str) -> String {
    let address = site.http_address(node);
    let mut reply = String::new();
    let mut stream = TcpStream::connect(&address).unwrap();
    stream.set_read_timeout(Some(SHORT)).unwrap();
    write!(stream, "GET /{path} HTTP/1.0\r\nHost: {address}\r\n\r\n").unwrap();
    stream.read_to_string(&mut reply).unwrap();
    let (head, body) = reply.split_once("\r\n\r\n").unwrap();
    assert!(head.contains(" 200 OK"), "/{path} on {node}: {reply}");
    body.to_owned()
}

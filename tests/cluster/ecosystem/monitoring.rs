//! Prometheus, a receiver of OTLP and snmpd, each in a node's namespace.

use super::http::{listen, pair};
use super::testbed::poll_slowly;
use super::{MONITORING, Server, doc_file, repo_path};
use crate::harness::clients::qemu_io;
use crate::harness::network::inside;
use crate::harness::node::SHIMAI;
use crate::harness::tools::{output, run, spawn, tool};
use crate::harness::{Cluster, Node};
use crate::lab::Lab;
use serde_json::Value;
use std::fs;

fn query(node: &Node, expression: &str) -> Result<(), String> {
    let args = ["-s", "localhost:9090/api/v1/query", "--data-urlencode", &format!("query={expression}")];
    let result: Value =
        serde_json::from_slice(&output(inside(&node.namespace, "curl").args(args)).stdout).unwrap_or_default();
    if result["data"]["result"][0].is_null() { Err(result.to_string()) } else { Ok(()) }
}

fn prometheus(cluster: &Cluster) -> Server {
    let without_arbiter = MONITORING.replace(r#", "10.0.0.3:9942""#, "");
    let text = doc_file(&without_arbiter, "prometheus.yml")
        .replace("/usr/share/shimai", &repo_path("packaging/share").to_string_lossy());
    fs::write(cluster.scratch().join("prometheus.yml"), text.replace("5s", "2s")).unwrap();
    let mut command = inside(&cluster.a.namespace, "prometheus");
    command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=series"]).current_dir(cluster.scratch());
    Server(spawn(&mut command, &cluster.scratch().join("prometheus.log")))
}

#[test]
fn prometheus_scrapes_metrics_and_alerts_fire_and_clear() {
    let mut cluster = pair(|_| ());
    let _server = prometheus(&cluster);
    let a = &cluster.a;
    let b = &cluster.b;
    let holds = |expression: &str| poll_slowly(expression, || query(a, expression));
    let alert = |names: &str| format!("ALERTS{{alertname=~'Shimai({names})',alertstate='firing'}}");
    run(inside(&a.namespace, "sh").args(["-c", "curl -sf localhost:9942/metrics | promtool check metrics"]));
    qemu_io(&a.nbd_uri(0), &["write 0 1M"]);
    holds("shimai_request_bytes_total{direction='write'} == 2^20 and shimai_request_seconds_total > 0");
    holds("drbd_connection_state{name='data',conn_name='alpha',drbd_connection_state='Connected'} == 1");
    let dashboard: Value =
        serde_json::from_slice(&fs::read(repo_path("packaging/share/grafana.json")).unwrap()).unwrap();
    for target in dashboard["panels"].as_array().unwrap().iter().flat_map(|it| it["targets"].as_array().unwrap()) {
        holds(&target["expr"].as_str().unwrap().replace("$name", "data").replace("$__rate_interval", "1m"));
    }
    holds(&alert("UnverifiedAge"));
    a.ok(&["verify", "data"]);
    holds("absent(ALERTS)");

    ["disconnect", "primary"].iter().for_each(|verb| drop(b.ok(&[verb, "data"])));
    cluster.nodes().iter().for_each(|node| drop(qemu_io(&node.nbd_uri(0), &["write 0 4k"])));
    holds(&alert("FailedOver"));
    b.ok(&["secondary", "data"]);
    cluster.nodes().iter().for_each(|node| drop(node.shimai(&["connect", "data"])));
    ["SplitBrain", "RedundancyLost", "StandbyUnhealthy"].iter().for_each(|name| holds(&alert(name)));
    b.ok(&["split-brain", "resolve", "data", "--keep", "alpha"]);
    holds("absent(ALERTS)");

    cluster.a.stop();
    cluster.a.start();
    cluster.a.up();
    run(inside(&cluster.a.namespace, "sh")
        .args(["-c", "sleep 0.2; curl -s localhost:9942/metrics | grep '^shimai_verify.*} 1'"]));
}

#[test]
fn a_whole_drill_that_has_passed_becomes_a_metric() {
    let mut lab = Lab::unstarted();
    listen(&mut lab.nodes[0]);
    let lab = lab.started();
    let reads = |value: &str| {
        let line =
            format!("curl -s localhost:9942/metrics | grep -E '^shimai_drill_last_timestamp_seconds.* {value}$'");
        poll_slowly(&line, || {
            output(inside(&lab.nodes[0].namespace, "sh").args(["-c", &line]))
                .status
                .success()
                .then_some(())
                .ok_or(String::new())
        });
    };
    let drill = "drill --client nbd://10.77.0.1/data,nbd://10.77.0.2/data --recovery-timeout 240 --confirm lab";
    lab.run(0, &format!("{drill} --only moved"));
    reads("0");
    lab.run(0, drill);
    reads("[0-9]{10}");
}

#[test]
fn rules_that_take_long_fire_in_promtool() {
    run(tool("promtool").args(["test", "rules"]).arg(repo_path("tests/golden/data/alerts.yml")));
}

#[test]
fn a_collector_that_comes_late_gets_the_metrics_over_otlp() {
    let options = ["--otlp-endpoint=http://127.0.0.1:4318", "--otlp-interval=1"];
    let cluster = pair(|node| node.daemon_arguments.extend(options.map(String::from)));
    let points = cluster.scratch().join("points");
    let log = cluster.a.log();
    let has = |file, args: &str| {
        poll_slowly(args, || {
            Some(fs::read_to_string(file).unwrap()).filter(|it| !it.contains(args)).map_or(Ok(()), Err)
        });
    };
    has(&log, "cannot send metrics to the collector");
    has(&log, "Connection refused");
    qemu_io(&cluster.a.nbd_uri(0), &["write 0 1M"]);
    let mut command = inside(&cluster.a.namespace, "env");
    command
        .arg("/usr/bin/python3")
        .arg(repo_path("tests/tools/otlp/collector.py"))
        .env("PYTHONPATH", repo_path("target/otlp"));
    let _collector = Server(spawn(&mut command, &points));
    has(&points, "alpha sum shimai_request_bytes_total data write 1048576.0\n");
    has(&points, "alpha gauge drbd_resource_role data Primary 1.0\n");
    has(&log, "works again");
}

/// Minimal stand-ins for the standard MIBs, which Debian ships only in non-free. SHIMAI-MIB imports only these names.
const STANDARD_MIBS: [(&str, &str); 2] = [
    ("SNMPv2-SMI", "enterprises OBJECT IDENTIFIER ::= { iso org(3) dod(6) internet(1) private(4) 1 }"),
    ("SNMPv2-TC", "DisplayString ::= OCTET STRING\nTruthValue ::= INTEGER { true(1), false(2) }"),
];

#[test]
fn snmpd_serves_the_mib() {
    let mut cluster = pair(|_| ());
    let dir = cluster.scratch().to_owned();
    let namespace = cluster.a.namespace.clone();
    fs::create_dir(dir.join("mibs")).unwrap();
    fs::copy(repo_path("packaging/SHIMAI-MIB.txt"), dir.join("mibs/ours")).unwrap();
    for (name, text) in STANDARD_MIBS {
        fs::write(dir.join("mibs").join(name), format!("{name} DEFINITIONS ::= BEGIN\n{text}\nEND\n")).unwrap();
    }
    fs::write(
        dir.join("given.conf"),
        doc_file(include_str!("../../../docs/reference/metrics.md"), "snmpd.conf").replace("/usr/bin/shimai", SHIMAI)
            + "rocommunity public\n",
    )
    .unwrap();
    let program = |line: &str| {
        let mut args = line.split(' ');
        let mut command = inside(&namespace, args.next().unwrap());
        command.args(args).current_dir(&dir).env("SNMP_PERSISTENT_DIR", &dir);
        command
    };
    let _server = Server(spawn(
        program("snmpd -f -Le -C -c given.conf").env("SHIMAI_RUN_DIR", cluster.a.run_dir()),
        &dir.join("log"),
    ));
    let walks = |expected: &str| {
        poll_slowly(expected, || {
            let result = output(&mut program("snmpwalk -v2c -c public -M mibs -m SHIMAI-MIB -Osq localhost shimaiMIB"));
            let walked =
                String::from_utf8_lossy(&result.stdout).replace("shimai", "").replace(".\"data\"", "").replace('"', "");
            if walked.split_whitespace().eq(expected.split(' ')) { Ok(()) } else { Err(format!("{result:?}")) }
        });
    };
    walks(
        "Answers.0 true Quorum.0 true Warnings.0 0 ResourceReady true ResourcePrimary true ResourceDisk UpToDate \
           ResourceConnection Connected ResourceCopies 2 ResourceOutOfSync 0 ResourceSplitBrain false",
    );
    cluster.a.kill9();
    walks("Answers.0 false");
}

//! What the members report about a cluster that is degraded, and whether their advice works.
//!
//! A lease that lapses on an overloaded machine changes the health, so the step `cluster-alone` runs these tests.

use std::fs::{self, File};

use serde_json::Value;

use crate::harness::network::inside;
use crate::harness::tools::run;
use crate::harness::wait::until;
use crate::lab::{ARBITER, Lab, WAIT_TIMEOUT};
use crate::operations::{ShopCluster, install};

/// The lines of `status` before the first empty one.
fn health(lab: &Lab, side: usize) -> String {
    lab.run(side, "status").split("\n\n").next().unwrap_or_default().to_owned()
}

/// Waits until all three members print the same health, and it contains `expected`.
fn wait_for_health(lab: &Lab, expected: &str) {
    until(&format!("every member reports {expected:?}"), WAIT_TIMEOUT, || {
        let all = [0, 1, ARBITER].map(|side| health(lab, side));
        all.iter().all(|it| *it == all[0] && it.contains(expected)).then_some(()).ok_or(all.join("\n"))
    });
}

/// The kinds of the storage events in a member's timeline.
fn storage_events(lab: &Lab, side: usize) -> Vec<String> {
    let lines = lab.run(side, "timeline -1 --json");
    let events = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    events.filter_map(|event| event["storage"].as_str().map(str::to_owned)).collect()
}

/// Runs a command, and waits until the timeline has gained these events.
fn expect_events(lab: &Lab, side: usize, line: &str, expected: &[&str]) {
    let before = storage_events(lab, ARBITER).len();
    lab.run(side, line);
    until(&format!("`{line}` adds {expected:?}"), WAIT_TIMEOUT, || {
        let found = storage_events(lab, ARBITER).split_off(before);
        let is_complete = expected.iter().all(|kind| found.iter().any(|it| it == kind));
        is_complete.then_some(()).ok_or_else(|| lab.run(ARBITER, "timeline -1"))
    });
}

/// Asserts that the events whose names start with `class` alternate between `opening` and another one.
///
/// Their number is not fixed: the cluster reconnects by itself after some steps.
fn assert_alternating(events: &[String], class: &str, opening: &str) {
    let mut of_class = events.iter().filter(|kind| kind.starts_with(class)).enumerate();
    assert!(of_class.all(|(place, kind)| (kind == opening) == place.is_multiple_of(2)), "{events:?}");
}

#[test]
fn storage_events_reach_every_timeline_and_alert_once() {
    let lab = Lab::new();
    let program = lab.scratch().join("alert");
    let alerts = lab.scratch().join("alerts");
    // The parent process tells the members apart.
    install(&program, &format!("#!/bin/sh\necho \"$PPID $CRM_alert_task $CRM_alert_rc\" >>{}\n", alerts.display()));
    lab.run(0, &format!("alert create path={}", program.display()));
    wait_for_health(&lab, "Health: OK");
    lab.wait_for_output(ARBITER, "timeline -1", "resync of data/0 from alpha to bravo finished");

    expect_events(&lab, 1, "detach data", &["disk-detached"]);
    wait_for_health(&lab, "WARNING: data: volume 0 has no disk on bravo");
    assert_eq!(lab.nodes[ARBITER].shimai(&["top", "-1"]).exit, Some(1));
    expect_events(&lab, 1, "attach data", &["disk-attached", "resync-started", "resync-finished"]);
    wait_for_health(&lab, "Health: OK");

    expect_events(&lab, 1, "disconnect data", &["link-lost"]);
    wait_for_health(&lab, "the replication link between alpha and bravo is down");
    expect_events(&lab, 1, "connect data", &["link-connected", "resync-started", "resync-finished"]);
    wait_for_health(&lab, "Health: OK");

    expect_events(&lab, 0, "verify --wait --start 0 --stop 64k data", &["verify-passed"]);
    let backups = lab.scratch().join("backups");
    fs::create_dir(&backups).unwrap();
    lab.run(0, &format!("backup data {}", backups.display()));
    expect_events(&lab, 0, &format!("restore --yes data {}/data", backups.display()), &["restored"]);
    for disk in lab.nodes.iter().flat_map(|node| &node.disks) {
        File::options().write(true).open(disk).and_then(|file| file.set_len(40 << 20)).unwrap();
    }
    expect_events(&lab, 0, "resize data", &["resized"]);
    wait_for_health(&lab, "Health: OK");

    until("all timelines agree, and every member has raised each alert once", WAIT_TIMEOUT, || {
        let timelines = [0, 1, ARBITER].map(|side| storage_events(&lab, side));
        let raised = fs::read_to_string(&alerts).unwrap();
        let is_once = |alert: &str| {
            let count = |process: u32| raised.lines().filter(|line| *line == format!("{process} {alert}")).count();
            lab.nodes.iter().all(|node| count(node.process()) == 1)
        };
        let expected = ["disk-detached 1", "disk-attached 0", "verify-passed 0", "restored 0", "resized 0"];
        let is_done = timelines.iter().all(|it| *it == timelines[0]) && expected.into_iter().all(is_once);
        is_done.then_some(()).ok_or(format!("{timelines:?}\n{raised}"))
    });
    let events = storage_events(&lab, ARBITER);
    assert_alternating(&events, "link", "link-connected");
    assert_alternating(&events, "resync", "resync-started");
}

#[test]
fn status_replies_while_log_entries_are_applied() {
    let lab = Lab::new();
    let node = &lab.nodes[0];
    std::thread::scope(|scope| {
        for name in ["rack", "row"] {
            scope.spawn(move || {
                (0..100).for_each(|value| drop(node.ok(&["node", "attribute", "alpha", &format!("{name}={value}")])));
            });
            scope.spawn(|| (0..100).for_each(|_| assert!(node.ok(&["cluster", "status"]).contains("alpha"))));
        }
    });
}

#[test]
fn node_without_quorum_shows_only_what_it_knows_of_itself() {
    let mut lab = Lab::unstarted();
    lab.nodes[0].daemon_arguments.extend(["--http-listen".into(), "127.0.0.1:9942".into()]);
    let lab = lab.started();
    lab.run(0, "resource create address vip address=10.77.0.100/24 --with data");
    lab.wait_for_output(0, "status address", "Started alpha");
    let get = |path: &str| {
        run(inside(&lab.nodes[0].namespace, "curl").args(["-sf", &format!("http://127.0.0.1:9942/{path}")]))
    };
    until("the metrics count services", WAIT_TIMEOUT, || {
        get("metrics").contains("shimai_service_instances").then_some(()).ok_or("no")
    });

    lab.network.unplug(0);
    lab.wait_served_by(1);
    lab.wait_for_output(0, "status", "address:\t Stopped on this node");
    lab.wait_for_output(0, "status", "data:\t Unpromoted on this node");
    let status = lab.run(0, "status --full");
    assert!(status.starts_with("Health: NO QUORUM") && status.contains("unknown: no quorum for "), "{status}");
    for text in [status, lab.nodes[0].shimai(&["top", "-1"]).out, lab.run(0, "why data")] {
        let stale = ["Online", "Promoted", "Started", "granted to", "led by alpha", "DC: alpha"];
        assert!(text.contains("unknown") && !stale.iter().any(|words| text.contains(words)), "{text}");
    }
    let json = |text: String| serde_json::from_str::<Value>(&text).unwrap();
    let overview = json(lab.run(0, "cluster status --json"));
    assert!(overview["is_stale"] == true && overview["stale_for_s"].as_f64() > Some(1.0), "{overview}");
    for overview in [&overview, &json(get("report"))["cluster"]] {
        let roles: Vec<&Value> = overview["services"].as_array().unwrap().iter().map(|it| &it["role"]).collect();
        assert_eq!(roles, ["Unpromoted", "Unknown", "Unknown"], "{overview}");
        assert!(overview["volumes"][0]["granted_to"].is_null() && overview["nodes"][1]["state"] == "unknown");
    }
    assert_eq!(json(lab.run(0, "status --json"))[0]["devices"][0]["quorum"], false);
    let metrics = get("metrics");
    assert!(!metrics.contains("shimai_service_instances") && metrics.contains("member_silent_seconds{"), "{metrics}");

    // Long enough for monitors to report, which makes the node plan its stops again.
    until("alpha has been cut off for a while", WAIT_TIMEOUT, || {
        (json(lab.run(0, "cluster status --json"))["stale_for_s"].as_f64() > Some(13.0)).then_some(()).ok_or("not yet")
    });
    let log = fs::read_to_string(lab.nodes[0].log()).unwrap();
    assert_eq!(log.matches("this node has no quorum: stop address").count(), 1, "{log}");
    lab.network.heal();
    wait_for_health(&lab, "Health: OK");
    let full = lab.run(0, "status --full");
    assert!(["Node Attributes:", "Migration Summary:", "Members:"].iter().all(|it| full.contains(it)), "{full}");
}

/// Waits until `why` gives this advice, and runs it; every command of it must be accepted.
fn follow_advice(lab: &Lab, side: usize, subject: &str, expected: &str) {
    let advice = until(&format!("`why {subject}` advises {expected}"), WAIT_TIMEOUT, || {
        let text = lab.run(side, &format!("why {subject}"));
        let advice = text.lines().find_map(|line| line.trim().strip_prefix("next: ")).map(str::to_owned);
        advice.filter(|advice| advice.contains(expected)).ok_or(text)
    });
    for command in advice.split("    ").next().unwrap().split(" && ") {
        lab.run(side, command.strip_prefix("shimai ").unwrap());
    }
}

#[test]
fn advice_for_a_stopped_copy_is_accepted_on_every_member_and_starts_it() {
    let lab = Lab::new();
    for (side, obstacle, remedy) in [
        (0, "node standby bravo", "node unstandby bravo"),
        (1, "node standby bravo", "node unstandby bravo"),
        (ARBITER, "resource ban data-clone bravo", "constraint remove"),
    ] {
        lab.run(0, obstacle);
        wait_for_health(&lab, remedy);
        lab.wait_for_output(1, "role data", "Unconfigured");
        follow_advice(&lab, side, "data", remedy);
        wait_for_health(&lab, "Health: OK");
    }
    let events = storage_events(&lab, ARBITER);
    assert!(!events.iter().any(|event| event.contains("failed")), "an orderly stop is not a failure: {events:?}");
}

#[test]
fn advice_for_a_stopped_or_blocked_service_is_accepted_and_starts_it() {
    let shop = ShopCluster::start();
    let lab = &shop.lab;
    let rule = "constraint location rule shop score=-INFINITY id=no-rack not_defined rack";
    for (obstacles, remedy) in [
        (
            &["resource disable shop", "property set maintenance-mode=true"][..],
            "maintenance-mode && shimai resource enable",
        ),
        (&[rule], "constraint remove no-rack"),
    ] {
        lab.run(0, obstacles[0]);
        lab.wait_for_output(0, "status shop", "Stopped (");
        obstacles[1..].iter().for_each(|line| drop(lab.run(0, line)));
        follow_advice(lab, ARBITER, "shop", remedy);
        lab.wait_for_output(0, "status shop", "Started ");
    }

    let stuck = ["alpha", "bravo"].map(|node| lab.scratch().join(format!("stuck-{node}")));
    stuck.iter().for_each(|file| fs::write(file, "").unwrap());
    lab.run(0, "resource disable shop");
    lab.wait_for_output(ARBITER, "status shop", "(blocked)");
    wait_for_health(lab, "WARNING: shop: it is blocked on");
    stuck.iter().for_each(|file| fs::remove_file(file).unwrap());
    follow_advice(lab, ARBITER, "shop", "resource cleanup shop");
    wait_for_health(lab, "Health: OK");
}

#[test]
fn lint_and_the_log_warn_about_an_open_nbd_port_and_link() {
    let mut lab = Lab::unstarted();
    lab.nodes[1].daemon_arguments = vec!["--nbd-listen".into(), "127.0.0.1:10809".into()];
    lab.nodes[1].edit_config("net {", "net { cram-hmac-alg sha256; shared-secret sesame;");
    for (side, is_open) in [(0, true), (1, false)] {
        lab.start(side);
        lab.run(side, "up data");
        let log = until("the log is written", WAIT_TIMEOUT, || {
            let log = fs::read_to_string(lab.nodes[side].log()).unwrap();
            if log.contains("Inconsistent") { Ok(log) } else { Err(log) }
        });
        for text in [lab.run(side, "lint"), log] {
            assert_eq!([text.contains("NBD-NO-TLS"), text.contains("LINK-NO-AUTH")], [is_open; 2], "{text}");
        }
    }
}

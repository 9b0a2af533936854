//! The `volume` commands with bad input, without quorum, and between `.res` files and the catalog.

use crate::harness::wait::until;
use crate::lab::{ARBITER, Lab, WAIT_TIMEOUT};
use crate::volume_lab::{Rules, VolumeLab, under_both_rules};
use std::fs;

fn bad_input_is_refused_with_the_cause_and_leaves_nothing(rules: Rules) {
    let mut lab = VolumeLab::under(rules);
    lab.ok(0, "volume create data --size 8M --nodes alpha,bravo");
    lab.wait_until_idle();
    let traces = |lab: &VolumeLab| {
        let mut view = lab.view(0).unwrap();
        // The running volume's own log entries raise the version.
        view["version"].take();
        ([0, 1, 2].map(|side| lab.pool_files(side)), view, lab.ok(0, "config save"))
    };
    let before = traces(&lab);
    let refused = |lab: &VolumeLab, line: &str, expected: &str| {
        let error = lab.refused(0, line);
        assert!(error.contains(expected), "{line}: {error}");
    };
    for (line, expected) in [
        ("volume create data --size 8M", "exists already"),
        ("volume create ../x --size 8M", "invalid volume name"),
        ("volume create new --size 8", "needs a unit"),
        ("volume create new --size 1P", "are needed"),
        ("volume create new --size 8M --pool fast", "no pool"),
        ("volume create new --size 8M --nodes alpha,delta", "no node"),
        ("volume create new --size 8M protocoll=A", "did you mean protocol"),
        ("volume create new --size 8M --mount /usr", "the system needs"),
        ("volume create new --size 8M --mount /etc/passwd/data", "is not a directory"),
        ("volume create new --size 8M --vip 203.0.113.9", "on the network of"),
        ("volume create data-clone --size 8M", "cannot create the cluster resources"),
        ("volume clone data@none new", "no snapshot"),
        ("volume grow data --size 4M", "cannot shrink"),
        ("volume grow data --size 1P", "are needed"),
        ("volume grow dta --size 9M", "did you mean data"),
        ("volume set data ping-int=5 tls=maybe", "maybe"),
        ("volume replace-disk data charlie", "has no copy"),
        ("volume adopt new", "no online node defines"),
        ("snapshot rollback data none --yes", "no snapshot"),
        ("resource delete data", "shimai volume delete data"),
    ] {
        refused(&lab, line, expected);
    }
    let client = lab.open(lab.primary("data"), "data");
    refused(&lab, "volume delete data --yes", "by an NBD client");
    drop(client);
    assert_eq!(traces(&lab), before);

    lab.kill(1);
    lab.wait_for_members();
    refused(&lab, "volume create new --size 8M --copies 3 quorum=all", "bravo is offline");
    refused(&lab, "volume create new --size 8M --copies 1 --nodes bravo", "must be online");
    lab.wait_for_output(0, "status", "up to date on [ alpha ]");
    refused(&lab, "cluster leave alpha", "the only copy of data");
    lab.kill(2);
    lab.wait_for_output(0, "status", "NO QUORUM");
    refused(&lab, "volume create new --size 8M", "no quorum");
    assert_eq!(traces(&lab).0, before.0);
}

#[test]
fn config_rollback_does_not_bring_back_the_resource_of_a_deleted_volume() {
    let lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 8M --nodes alpha,bravo");
    let history = lab.ok(0, "config history");
    let revision = history.lines().filter_map(|line| line.split_whitespace().next()?.parse::<u64>().ok()).max();
    lab.ok(0, "volume delete data --yes");
    let line = format!("config rollback {}", revision.expect("the create has a revision"));
    assert!(lab.refused(0, &line).contains("needs a volume that was deleted"));
}

#[test]
fn why_names_the_lost_quorum_of_a_volume_without_other_problems() {
    let mut lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 8M --copies 1 --nodes alpha");
    (1..3).for_each(|side| lab.kill(side));
    lab.wait_for_output(0, "why data", "data: this node has no quorum");
}

#[test]
fn concurrent_creates_get_distinct_ports_and_one_name_is_created_once() {
    let lab = VolumeLab::new();
    let create =
        |side: usize, name: &str| lab.node(side).shimai(&["volume", "create", name, "--size", "2M"]).exit == Some(0);
    let results = std::thread::scope(|scope| {
        let threads = [(0, "one"), (1, "one"), (2, "two")].map(|(side, name)| scope.spawn(move || create(side, name)));
        threads.map(|thread| thread.join().unwrap())
    });
    assert!(results[0] != results[1] && results[2], "{results:?}");
    lab.wait_until_idle();
    assert_eq!((0..3).map(|side| lab.pool_files(side).len()).sum::<usize>(), 4);
}

#[test]
fn volume_is_adopted_under_load_and_returns_to_a_res_file() {
    let lab = Lab::new();
    let writer = lab.writer(1);
    let wait_for_tls = |expected: bool| {
        until("the link has the setting of tls", WAIT_TIMEOUT, || {
            let status = lab.nodes[0].status();
            let path = status.peers[0].path.as_ref().filter(|path| path.has_tls == expected);
            path.map(drop).ok_or_else(|| format!("{status:?}"))
        });
        lab.wait_in_sync();
    };
    wait_for_tls(true);
    assert!(!lab.run(0, "lint").contains("LINK-NO-AUTH"));
    lab.run(ARBITER, "volume adopt data");
    for (value, expected) in [("no", false), ("yes", true)] {
        lab.run(ARBITER, &format!("volume set data tls={value}"));
        wait_for_tls(expected);
    }
    for node in &lab.nodes[..2] {
        until("the node has the definition", WAIT_TIMEOUT, || fs::metadata(node.dir.join("state/volumes/data.res")));
        fs::write(node.config(), "").unwrap();
    }
    lab.run(0, "node standby alpha --wait");
    lab.wait_served_by(1);
    lab.run(0, "node unstandby alpha --wait");
    lab.wait_in_sync();
    assert!(!lab.run(0, "timeline -1").contains("data failed"));

    let text = lab.run(0, "dump data");
    lab.nodes[..2].iter().for_each(|node| fs::write(node.config(), &text).unwrap());
    lab.run(0, "resource disable data --wait");
    assert!(lab.run(0, "volume delete data --yes").contains("kept the disk"));
    lab.run(0, "resource create data volume promotable");
    let observers = lab.observers();
    lab.finish(writer, observers);
}

#[test]
fn resource_outside_the_cluster_is_adopted_once_both_nodes_are_secondary() {
    let lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 8M --nodes alpha,bravo");
    lab.fill("data", 7);
    let text = lab.ok(2, "dump data");
    lab.ok(0, "volume delete data --keep-disks --yes");
    for side in 0..2 {
        let node = lab.node(side);
        until("the definition is withdrawn", WAIT_TIMEOUT, || {
            fs::metadata(node.dir.join("state/volumes/data.res.kept"))
        });
        fs::write(node.config(), &text).unwrap();
    }
    assert!(lab.refused(2, "volume create data --size 8M").contains("volume adopt data"));
    assert!(lab.refused(2, "volume adopt data").contains("not up"));
    (0..2).for_each(|side| drop(lab.ok(side, "up data")));
    (0..2).for_each(|side| drop(lab.ok(side, "wait-sync data")));
    lab.ok(0, "primary data");
    assert!(lab.refused(2, "volume adopt data").contains("Primary on alpha"));
    lab.ok(0, "secondary data");
    lab.ok(2, "volume adopt data");
    lab.wait_until_idle();
    assert_eq!(lab.size_and_fill("data"), (8 << 20, 7));
    lab.ok(2, "volume delete data --yes");
    assert_eq!([0, 1].map(|side| lab.pool_files(side).len()), [1, 1], "an adopted disk is never deleted");
}

fn lint_dump_xml_and_minor_targets_know_a_created_volume(rules: Rules) {
    let lab = VolumeLab::under(rules);
    lab.ok(0, "volume create data --size 8M --nodes alpha,bravo tls=no");
    for line in ["lint data", "lint"] {
        let findings = lab.ok(0, line);
        assert!(
            findings.lines().any(|it| it.starts_with("LINK-NO-AUTH: the replication link of data")),
            "{line}: {findings}"
        );
    }
    for (side, line) in [(0, "dump-xml data"), (2, "dump-xml data"), (0, "dump-xml")] {
        let xml = lab.ok(side, line);
        assert!(xml.contains("<resource name=\"data\"") && xml.contains("17000"), "{line}: {xml}");
    }
    assert_eq!(lab.ok(0, "dstate minor-10000"), lab.ok(0, "dstate data:bravo"));
    for line in ["lint other", "dump-xml other", "dstate minor-10001", "dstate data:charlie"] {
        lab.refused(0, line);
    }
}

under_both_rules!(
    bad_input_is_refused_with_the_cause_and_leaves_nothing,
    lint_dump_xml_and_minor_targets_know_a_created_volume
);

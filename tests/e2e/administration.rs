//! Tests of inspection commands and rarely used commands. They check each command's effect, not only its exit code.

use crate::harness::cluster::{peer, transferred_kib};
use crate::harness::configuration::{PORT, RESOURCE};
use crate::harness::disks::{read_at, write_at};
use crate::harness::nbd::Nbd;
use crate::harness::node::SHIMAI;
use crate::harness::tools::ended;
use crate::harness::{Cluster, Format, LONG, Options, SHORT};
use std::fs;
use std::process::Command;

/// Writes and flushes `mib` MiB at the start of the volume.
fn write_mib(cluster: &Cluster, mib: u64) {
    let mut nbd = Nbd::open(&cluster.a.nbd_socket(), RESOURCE).expect("a Primary serves");
    for at in 0..mib {
        nbd.write(at << 20, &vec![at as u8 + 1; 1 << 20]).expect("the write is done");
    }
    nbd.flush().expect("the flush is done");
}

#[test]
fn wiped_metadata_is_gone_and_restored_metadata_is_as_before() {
    for format in [Format::V08, Format::V09] {
        let cluster = Cluster::with_primary(Options { formats: [format; 2], ..Options::default() });
        write_mib(&cluster, 4);
        cluster.wait_in_sync();
        cluster.b.ok(&["down", RESOURCE]);
        let text = cluster.scratch().join("bravo.md");
        let location = &cluster.b.metadata[0];
        fs::write(&text, cluster.b.ok(&["dump-md", RESOURCE])).expect("the directory is writable");
        let before = without_comments(&location.drbdmeta(&["dump-md"]));
        let data = read_at(&cluster.b.disks[0], 0, 4 << 20);

        let message = cluster.b.refused(&["wipe-md", RESOURCE], 1);
        assert!(message.contains("nothing was changed"), "{message}");
        assert_eq!(without_comments(&location.drbdmeta(&["dump-md"])), before, "without --force nothing is wiped");
        cluster.b.ok(&["wipe-md", "--force", RESOURCE]);
        let message = cluster.b.refused(&["up", RESOURCE], 10);
        assert!(message.contains("(119)"), "{message}");
        cluster.b.ok(&["down", RESOURCE]);

        cluster.b.ok(&["restore-md", "--force", RESOURCE, &text.to_string_lossy()]);
        assert_eq!(without_comments(&location.drbdmeta(&["dump-md"])), before);
        assert_eq!(read_at(&cluster.b.disks[0], 0, 4 << 20), data, "the data area must be untouched");
        cluster.b.up();
        cluster.assert_in_sync_and_identical();
        assert_eq!(transferred_kib(&cluster.b), 0, "nothing had to be resynced");
    }
}

/// Removes drbdmeta's comment lines, such as the timestamp, from a dump.
fn without_comments(dump: &str) -> String {
    dump.lines().filter(|line| !line.starts_with('#')).collect::<Vec<_>>().join("\n")
}

/// Bravo's disk is corrupted without the daemon's knowledge, so only a full resync repairs it.
#[test]
fn invalidate_remote_causes_a_full_resync() {
    let cluster = Cluster::with_primary(Options::default());
    write_mib(&cluster, 4);
    cluster.wait_in_sync();
    for mib in [1, 3, 40] {
        write_at(&cluster.b.disks[0], (mib << 20) + 512, &[0xee; 512]);
    }
    let before = transferred_kib(&cluster.b);
    cluster.a.ok(&["invalidate-remote", RESOURCE]);
    cluster.b.wait("all data has been received", LONG, |status| {
        peer(status).volumes[0].received_kib - before >= status.volumes[0].size_sectors / 2
    });
    cluster.assert_in_sync_and_identical();
}

#[test]
fn invalidate_causes_a_full_resync() {
    let cluster = Cluster::with_primary(Options::default());
    write_mib(&cluster, 4);
    cluster.wait_in_sync();
    write_at(&cluster.b.disks[0], 512, &[0xee; 512]);
    cluster.b.ok(&["invalidate", RESOURCE]);
    cluster.b.wait("all data has been received", LONG, |status| {
        peer(status).volumes[0].received_kib >= status.volumes[0].size_sectors / 2
    });
    cluster.assert_in_sync_and_identical();
}

/// The dump must be a valid, equivalent configuration.
#[test]
fn a_dumped_configuration_brings_the_pair_up() {
    let mut cluster = Cluster::new(Options::default());
    for node in cluster.nodes() {
        let text = node.ok(&["dump", RESOURCE]);
        assert!(text.contains(&format!(":{PORT}")) && text.contains("resync-rate"), "{text}");
        fs::write(node.config(), &text).expect("the directory is writable");
        let again = node.ok(&["dump", RESOURCE]);
        assert_eq!(without_comments(&again), without_comments(&text), "the dump matches the metadata on disk");
    }
    cluster.create_md();
    cluster.start();
    cluster.up();
    cluster.a.ok(&["wait-connect", RESOURCE]);
    cluster.a.ok(&["primary", "--force", RESOURCE]);
    cluster.assert_in_sync_and_identical();
    // The protocol is explicit in the configuration, so the dump keeps it.
    assert_eq!(peer(&cluster.a.status()).protocol, Some('C'));
}

#[test]
fn lint_reports_the_location_of_an_option_without_effect() {
    let cluster = Cluster::new(Options { net: vec!["tcp-cork no", "use-rle yes"], ..Options::default() });
    let text = fs::read_to_string(cluster.a.config()).expect("the harness wrote it");
    let line = text.lines().position(|line| line.contains("tcp-cork")).expect("the option is listed") + 1;
    let file = cluster.a.config();
    let expected = format!("{}:{line}:9: tcp-cork in section net has no effect yet", file.display());
    let remarks = cluster.a.ok(&["lint", RESOURCE]);
    assert_eq!(remarks.lines().filter(|remark| remark.contains("tcp-cork")).collect::<Vec<_>>(), [expected]);
    assert!(!remarks.contains("use-rle"), "{remarks}");
}

#[test]
fn show_gi_explains_the_generations_that_get_gi_prints() {
    let cluster = Cluster::with_primary(Options::default());
    let show = |node: &crate::harness::Node| node.ok(&["show-gi", RESOURCE]);
    let generations = cluster.a.ok(&["get-gi", RESOURCE]);
    let current = generations.split(':').next().expect("the current generation comes first");
    assert_eq!(current.len(), 16, "{generations}");
    assert!(show(&cluster.a).contains(current), "{current} is not in\n{}", show(&cluster.a));
    // The commands also work on a resource that is down.
    cluster.b.ok(&["down", RESOURCE]);
    let of_bravo = cluster.b.ok(&["get-gi", RESOURCE]);
    let current = of_bravo.split(':').next().expect("the current generation comes first");
    assert!(show(&cluster.b).contains(current), "{current} is not in\n{}", show(&cluster.b));
    let explained = show(&cluster.b);
    let size = cluster.a.status().volumes[0].size_sectors;
    let facts = ["current generation", "flags: Secondary, StandAlone, UpToDate", "meta-data: clean"];
    for fact in facts.map(str::to_owned).into_iter().chain([format!("({size} sectors)")]) {
        assert!(explained.contains(&fact), "{fact} is not in\n{explained}");
    }
}

#[test]
fn shutdown_exits_cleanly_and_needs_no_resync() {
    let mut cluster = Cluster::with_primary(Options::default());
    write_mib(&cluster, 2);
    let mut daemon = cluster.a.take_daemon();
    cluster.a.ok(&["shutdown"]);
    assert_eq!(ended("shimaid after shutdown", &mut daemon, SHORT), Some(0));
    assert!(
        !cluster.a.nbd_socket().exists() && !cluster.a.run_dir().join("control.sock").exists(),
        "no socket is left"
    );
    cluster.a.start();
    cluster.a.up();
    cluster.assert_in_sync_and_identical();
    assert_eq!(transferred_kib(&cluster.a), 0, "nothing had to be resynced");
}

#[test]
fn bench_loads_the_volume_and_counts_what_it_did() {
    let cluster = Cluster::with_primary(Options::default());
    let before = cluster.a.status().volumes[0].written_kib;
    let text = cluster.a.ok(&[
        "bench",
        RESOURCE,
        "--load=randrw",
        "--seconds=1",
        "--depth=8",
        "--connections=2",
        "--block-bytes=4096,16384",
        "--flush-every=50",
        "--fua-percent=10",
        "--json",
    ]);
    let report: serde_json::Value = serde_json::from_str(&text).expect("it is JSON");
    let count =
        |kind: &str| report["kinds"][kind]["requests"].as_u64().unwrap_or_else(|| panic!("no {kind} in {text}"));
    let reads = count("read");
    let writes = count("write");
    let flushes = count("flush");
    assert!(reads > writes && writes > 0, "the load is 70 % reads: {text}");
    // Each connection may be off by one flush in flight.
    assert!(flushes + 2 >= writes / 50 && flushes <= writes / 50 + 2, "{text}");
    let written = cluster.a.status().volumes[0].written_kib - before;
    assert!((writes * 4..=(writes + 16) * 16).contains(&written), "{written} KiB by {writes} writes");
    cluster.assert_in_sync_and_identical();
}

#[test]
fn status_verbose_and_statistics_show_details_and_counters() {
    let cluster = Cluster::with_primary(Options::default());
    let short = cluster.a.ok(&["status", RESOURCE]);
    write_mib(&cluster, 3);
    cluster.wait_in_sync();
    cluster.a.wait("the client has left", LONG, |status| !status.volumes[0].open);
    let status = cluster.a.status();
    let verbose = cluster.a.ok(&["status", "--verbose", RESOURCE]);
    let expected = [
        format!("node-id:{}", status.node_id),
        "bravo".into(),
        "minor:0".into(),
        format!("backing_dev:{}", cluster.a.disks[0].display()),
        "open:no".into(),
    ];
    for item in &expected {
        assert!(
            verbose.contains(item.as_str()) && !short.contains(item.as_str()),
            "{item} in\n{verbose}\nnot in\n{short}"
        );
    }
    let counters = cluster.a.ok(&["status", "--statistics", RESOURCE]);
    let args: Vec<&str> = counters.split_whitespace().collect();
    let size = format!("size:{}", status.volumes[0].size_sectors / 2);
    for counter in [size.as_str(), "written:3072", "sent:3072", "received:0", "out-of-sync:0", "upper-pending:0"] {
        assert!(args.contains(&counter), "{counter} is not in\n{counters}");
    }
    let there = cluster.b.ok(&["status", "--statistics", RESOURCE]);
    assert!(there.split_whitespace().any(|field| field == "received:3072"), "{there}");
}

#[test]
fn a_configuration_on_standard_input_serves_the_whole_command() {
    let cluster = Cluster::new(Options::default());
    let shimai = |args: &[&str]| {
        let config = fs::File::open(cluster.a.config()).expect("the harness wrote it");
        let mut command = Command::new(SHIMAI);
        command.args(["--config", "-", "--node", cluster.a.name]).args(args).stdin(config);
        let output = command.output().expect("shimai can be run");
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    // The configuration is needed twice: to look up the minor, and then the disk.
    assert_eq!(shimai(&["create-md", "minor-0"]), (Some(0), String::new()));
    assert_eq!(shimai(&["dump-md", "minor-0"]), (Some(0), String::new()));
    for args in [&["restore-md", RESOURCE][..], &["restore-md", "minor-0", "-"]] {
        let (exit, result) = shimai(args);
        assert!(exit == Some(1) && result.starts_with("standard input cannot be both"), "{result}");
    }
}

//! Checks that both nodes apply overlapping in-flight writes in the same order.

use crate::harness::configuration::RESOURCE;
use crate::harness::tools::{nbd_script, run};
use crate::harness::{Cluster, Format, Options, rounds};

fn run_overlapping_writes(protocol: char, daemon_arguments: &[&str], default_rounds: u32) {
    let mut cluster = Cluster::new(Options { protocol, formats: Format::MIXED, ..Options::default() });
    for node in [&mut cluster.a, &mut cluster.b] {
        node.daemon_arguments = daemon_arguments.iter().map(ToString::to_string).collect();
    }
    let cluster = cluster.into_ready();
    cluster.a.ok(&["primary", RESOURCE]);
    for seed in 0..rounds(default_rounds) {
        let mut script = nbd_script("overlapping_writes.py");
        let writes = run(script.arg(cluster.a.nbd_socket()).args([RESOURCE, "2", &seed.to_string()]));
        assert!(writes.trim().parse::<u64>().is_ok_and(|writes| writes > 100), "{writes}");
        cluster.assert_in_sync_and_identical();
    }
}

#[test]
fn overlapping_writes_end_equal_on_both_nodes_in_protocol_c() {
    run_overlapping_writes('C', &[], 3);
}

#[test]
fn overlapping_writes_end_equal_on_both_nodes_in_protocol_a() {
    run_overlapping_writes('A', &[], 1);
}

#[test]
fn overlapping_writes_end_equal_on_both_nodes_through_the_page_cache() {
    run_overlapping_writes('C', &["--buffered"], 1);
}

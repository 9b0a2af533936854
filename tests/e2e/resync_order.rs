//! Tests of `resync-after`, and of configurations that `up` refuses.

use crate::harness::cluster::peer;
use crate::harness::configuration::RESOURCE;
use crate::harness::nbd::Nbd;
use crate::harness::{Cluster, Format, LONG, Options};
use shimai::model::state::ConnectionState;
use std::fs;

/// Returns a pair whose volume 1 resyncs after volume 0. `first_after` is extra configuration for volume 0.
fn cluster(first_after: &str) -> Cluster {
    let options = Options { volumes: 2, formats: Format::BOTH_V08, disk: vec!["resync-rate 4M"], ..Options::default() };
    let cluster = Cluster::new(options);
    for node in cluster.nodes() {
        let text = fs::read_to_string(node.config()).expect("the file exists");
        let after = |device: u16, after: &str| {
            (format!("device /dev/drbd{device};"), format!("device /dev/drbd{device}; {after}"))
        };
        let (from, to) = after(1, &format!("disk {{ resync-after {RESOURCE}/0; }}"));
        let text = text.replace(&from, &to);
        let (from, to) = after(0, first_after);
        fs::write(node.config(), text.replace(&from, &to)).expect("the directory is writable");
    }
    cluster
}

#[test]
fn the_second_volume_waits_for_the_first_on_both_nodes() {
    let cluster = cluster("").into_ready();
    cluster.a.ok(&["primary", RESOURCE]);
    cluster.b.ok(&["disconnect", RESOURCE]);
    for (volume, mib) in [(0, 16_u64), (1, 1)] {
        let mut nbd = Nbd::open(&cluster.a.nbd_socket(), &format!("{RESOURCE}/{volume}")).expect("a Primary serves");
        (0..mib).for_each(|at| nbd.write(at << 20, &vec![at as u8 + 1; 1 << 20]).expect("the write is done"));
    }
    // `resync-after` waits only for a running resync, and disk timing decides which starts first.
    cluster.b.ok(&["pause-sync", &format!("{RESOURCE}/1")]);
    cluster.b.ok(&["connect", RESOURCE]);
    cluster
        .b
        .wait("the first resync has begun", LONG, |it| peer(it).volumes[0].replication == ConnectionState::SyncTarget);
    cluster.b.ok(&["resume-sync", &format!("{RESOURCE}/1")]);
    cluster.a.wait("the second resync is paused", LONG, |status| {
        let [first, second] = [0, 1].map(|volume| &peer(status).volumes[volume]);
        first.replication == ConnectionState::SyncSource
            && second.replication == ConnectionState::PausedSyncS
            && second.resync_suspended.dependency
            && second.resync_suspended.peer
    });
    let second = peer(&cluster.a.status()).volumes[1].clone();
    assert_eq!(second.out_of_sync_kib, 1024, "nothing of it is copied yet");
    cluster.b.refused(&["resume-sync", &format!("{RESOURCE}/1")], 10);
    cluster.assert_in_sync_and_identical();
}

#[test]
fn resync_after_cycle_is_refused() {
    let mut cluster = cluster(&format!("disk {{ resync-after {RESOURCE}/1; }}"));
    cluster.create_md();
    cluster.start();
    let error = cluster.a.refused(&["up", RESOURCE], 10);
    assert!(error.contains("(133)") && error.contains("data/0 after data/1 after data/0"), "{error}");
}

#[test]
fn to_pull_ahead_with_protocol_c_is_refused() {
    let mut cluster = Cluster::new(Options { net: vec!["on-congestion pull-ahead"], ..Options::default() });
    cluster.create_md();
    cluster.start();
    let error = cluster.a.refused(&["up", RESOURCE], 10);
    assert!(error.contains("(155)") && error.contains("only works with protocol A"), "{error}");
}

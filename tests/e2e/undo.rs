//! Tests of undo snapshots: the split-brain loser's data is saved, exported, and deleted on request.

use std::fs;

use crate::harness::cluster::{is_connected, is_in_sync, is_stand_alone, peer};
use crate::harness::configuration::RESOURCE;
use crate::harness::disks::read_at;
use crate::harness::nbd::Nbd;
use crate::harness::{Cluster, LONG, Node, Options};

const MIB: u64 = 1 << 20;
const IMAGE: &str = "data/before-split-brain";

fn write(node: &Node, start: u64, mebibytes: u64, byte: u8) {
    let mut nbd = Nbd::open(&node.nbd_socket(), RESOURCE).expect("a Primary serves");
    for at in 0..mebibytes {
        nbd.write(start + at * MIB, &vec![byte; MIB as usize]).expect("the write is done");
    }
    nbd.flush().expect("the flush is done");
}

/// Returns a pair that has detected a split brain. Alpha wrote 3 MiB and bravo 5 MiB, partly overlapping. Bravo is
/// still Primary.
fn diverged(options: Options) -> Cluster {
    let cluster = Cluster::with_primary(options);
    write(&cluster.a, 0, 10, 0x01);
    cluster.cut(&cluster.a);
    cluster.b.wait("the loss of the peer is noticed", LONG, |status| !is_connected(status));
    cluster.b.ok(&["primary", "--force", RESOURCE]);
    write(&cluster.a, 0, 3, 0xaa);
    write(&cluster.b, 2 * MIB, 5, 0xbb);
    cluster.b.wait("the client has left", LONG, |status| !status.volumes[0].open);
    cluster.network.heal();
    let alone = || cluster.nodes().into_iter().any(|node| is_stand_alone(&node.status()));
    crate::harness::wait::until("the split brain is found", LONG, || if alone() { Ok(()) } else { Err("not yet") });
    cluster
}

fn device_bytes(node: &Node) -> u64 {
    node.status().volumes[0].size_sectors * 512
}

/// Returns the data area of a node's disk.
fn disk(node: &Node) -> Vec<u8> {
    read_at(&node.disks[0], 0, device_bytes(node) as usize)
}

/// Reads the whole exported undo snapshot.
fn image(node: &Node) -> Vec<u8> {
    let mut nbd = Nbd::open(&node.nbd_socket(), IMAGE).expect("it is exported");
    let bytes = device_bytes(node);
    let pieces = (0..bytes).step_by(MIB as usize);
    pieces.flat_map(|at| nbd.read(at, MIB.min(bytes - at) as u32).expect("the read succeeds").to_vec()).collect()
}

fn assert_same(found: &[u8], expected: &[u8]) {
    let differs = found.chunks(4096).zip(expected.chunks(4096)).position(|(found, expected)| found != expected);
    assert_eq!((differs, found.len()), (None, expected.len()), "the first block that differs, and the sizes");
}

/// Resolves the split brain on bravo, discarding bravo's writes.
fn resolve(cluster: &Cluster) {
    let output = cluster.b.ok(&["split-brain", "resolve", "--keep", "alpha", RESOURCE]);
    assert!(output.contains("alpha keeps its writes"), "{output}");
}

#[test]
fn split_brain_show_lists_both_sides_and_undo_exports_the_loser() {
    let cluster = diverged(Options::default());
    let alpha = ("alpha changed 3 MiB without bravo since 2", serde_json::json!([[0, 3 * MIB]]));
    let bravo = ("bravo changed 5 MiB without alpha since 2", serde_json::json!([[2 * MIB, 5 * MIB]]));
    for (node, own, other) in [(&cluster.a, &alpha, &bravo), (&cluster.b, &bravo, &alpha)] {
        // Only the node that detected the split brain knows the peer's changes.
        let has_found = is_stand_alone(&node.status());
        let text = node.ok(&["split-brain", "show", RESOURCE]);
        assert!(text.contains(own.0) && (!has_found || text.contains(other.0)), "{text}");
        let json = node.ok(&["split-brain", "show", "--json", RESOURCE]);
        let found: serde_json::Value = serde_json::from_str(&json).expect("it is JSON");
        let volume = &found[0]["volumes"][0];
        assert_eq!(volume["ours"]["ranges"], own.1, "{json}");
        if has_found {
            let theirs = &volume["theirs"];
            assert_eq!((&theirs["ranges"], theirs["ranges_left"].as_u64()), (&other.1, Some(0)), "{json}");
            assert!(theirs["since"].is_u64(), "{json}");
        }
    }
    // That node asks for confirmation before it discards the peer's changes.
    let finder = cluster.nodes().into_iter().find(|node| is_stand_alone(&node.status())).expect("a node is StandAlone");
    let theirs = if finder.name == "alpha" { "5 MiB written on bravo" } else { "3 MiB written on alpha" };
    let refused = finder.refused(&["invalidate-remote", RESOURCE], 1);
    assert!(refused.contains(theirs) && refused.contains("--yes"), "{refused}");

    let before = disk(&cluster.b);
    assert_eq!(before[6 * MIB as usize], 0xbb);
    resolve(&cluster);
    cluster.wait_both("in sync", is_in_sync);
    // The winner writes again, both inside and outside the diverged range.
    write(&cluster.a, 4 * MIB, 4, 0xcc);
    cluster.assert_in_sync_and_identical();
    assert_eq!(disk(&cluster.b)[6 * MIB as usize], 0xcc);

    assert!(Nbd::open(&cluster.b.nbd_socket(), IMAGE).is_err(), "the image is not exported by default");
    let output = cluster.b.ok(&["split-brain", "undo", RESOURCE]);
    assert!(output.contains(IMAGE), "{output}");
    assert_same(&image(&cluster.b), &before);
    let mut nbd = Nbd::open(&cluster.b.nbd_socket(), IMAGE).expect("it is exported");
    assert!(nbd.write(0, &[0; 4096]).is_err(), "the image must be read-only");
    let text = cluster.b.ok(&["split-brain", "show", RESOURCE]);
    assert!(text.contains("with the 5 MiB that it lost to alpha") && text.contains("exported: nbd"), "{text}");
    cluster.b.ok(&["split-brain", "undo", "--stop", RESOURCE]);
    assert!(Nbd::open(&cluster.b.nbd_socket(), IMAGE).is_err());
    let dir = cluster.b.dir.join("state/snapshots");
    assert_eq!(fs::read_dir(&dir).expect("the directory exists").count(), 1);
    cluster.b.ok(&["split-brain", "forget", RESOURCE]);
    crate::harness::wait::until("the file is gone", LONG, || {
        let left = fs::read_dir(&dir).expect("the directory exists").count();
        if left == 0 { Ok(()) } else { Err("the file still exists") }
    });
    cluster.b.refused(&["split-brain", "undo", RESOURCE], 10);
    cluster.assert_in_sync_and_identical();
}

/// One command on the surviving node resolves both sides, provided that bravo, although Primary, is not in use.
#[test]
fn split_brain_resolve_on_the_survivor_resolves_both_nodes() {
    let net = vec!["cram-hmac-alg sha256", "shared-secret \"between us\""];
    let cluster = diverged(Options { net, ..Options::default() });
    let before = disk(&cluster.b);
    // While bravo is in use it keeps its data, and the command reports why.
    let held = Nbd::open(&cluster.b.nbd_socket(), RESOURCE).expect("a Primary serves");
    cluster.b.wait("the volume is open", LONG, |status| status.volumes[0].open);
    let refused = cluster.a.refused(&["split-brain", "resolve", "--keep", "alpha", RESOURCE], 11);
    assert!(refused.contains("bravo is Primary and in use"), "{refused}");
    assert_same(&disk(&cluster.b), &before);
    drop(held);
    cluster.b.wait("the client has left", LONG, |status| !status.volumes[0].open);
    let output = cluster.a.ok(&["split-brain", "resolve", "--keep", "alpha", RESOURCE]);
    assert!(output.contains("alpha keeps its writes; those of bravo"), "{output}");
    cluster.wait_both("in sync", is_in_sync);
    cluster.assert_in_sync_and_identical();
    cluster.b.ok(&["split-brain", "undo", RESOURCE]);
    assert_same(&image(&cluster.b), &before);
}

#[test]
fn split_brain_resolve_does_not_discard_an_absent_peers_data() {
    let mut cluster = diverged(Options::default());
    cluster.b.kill9();
    let output = cluster.a.ok(&["split-brain", "resolve", "--keep", "alpha", RESOURCE]);
    assert!(output.contains("on bravo: shimai split-brain resolve --keep alpha data"), "{output}");
    cluster.b.start();
    cluster.b.up();
    let alone = || cluster.nodes().into_iter().any(|node| is_stand_alone(&node.status()));
    crate::harness::wait::until("the split brain is detected again", LONG, || {
        if alone() { Ok(()) } else { Err("not yet") }
    });
    assert_eq!(disk(&cluster.b)[6 * MIB as usize], 0xbb);
    cluster.b.ok(&["split-brain", "resolve", "--keep", "alpha", RESOURCE]);
    cluster.wait_both("in sync", is_in_sync);
    cluster.assert_in_sync_and_identical();
}

#[test]
fn a_loser_that_is_killed_in_the_midst_of_the_resync_has_its_image_still() {
    let disk_options = vec!["c-plan-ahead 0", "resync-rate 1M"];
    let mut cluster = diverged(Options { disk: disk_options, ..Options::default() });
    let before = disk(&cluster.b);
    resolve(&cluster);
    cluster.b.wait("the resync has made progress", LONG, |status| {
        let left = peer(status).volumes[0].sync.as_ref().map_or(u64::MAX, |sync| sync.left_kib);
        left > 0 && left < 6 << 10
    });
    cluster.b.kill9();
    write(&cluster.a, 7 * MIB, 2, 0xdd);
    cluster.b.start();
    cluster.b.up();
    cluster.wait_both("in sync", is_in_sync);
    write(&cluster.a, 9 * MIB, 1, 0xee);
    cluster.assert_in_sync_and_identical();
    cluster.b.ok(&["split-brain", "undo", RESOURCE]);
    assert_same(&image(&cluster.b), &before);
    // The snapshot also survives a graceful restart.
    assert_eq!(cluster.b.stop(), Some(0));
    cluster.b.start();
    cluster.b.up();
    cluster.b.ok(&["split-brain", "undo", RESOURCE]);
    assert_same(&image(&cluster.b), &before);
}

#[test]
fn data_is_not_discarded_if_the_undo_snapshot_fails() {
    let cluster = diverged(Options::default());
    // Block the snapshot directory with a file.
    fs::write(cluster.b.dir.join("state/snapshots"), "").expect("the directory is writable");
    let before = disk(&cluster.b);
    let refused = cluster.b.shimai(&["split-brain", "resolve", "--keep", "alpha", RESOURCE]);
    assert!(refused.exit != Some(0) && refused.err.contains("cannot save the writes"), "{refused:?}");
    let status = cluster.b.wait("refused", LONG, |status| {
        is_stand_alone(status) && peer(status).reason.as_ref().is_some_and(|reason| reason.contains("--no-undo"))
    });
    assert!(peer(&status).reason.as_ref().is_some_and(|reason| reason.contains("cannot save the writes")));
    assert_same(&disk(&cluster.b), &before);
    cluster.b.ok(&["connect", "--discard-my-data", "--no-undo", RESOURCE]);
    if is_stand_alone(&cluster.a.status()) {
        cluster.a.ok(&["connect", RESOURCE]);
    }
    cluster.wait_both("in sync", is_in_sync);
    cluster.assert_in_sync_and_identical();
}

//! A disk that was reverted to an older image, or that returns after it was replaced, is never taken for current.

use std::fs;
use std::time::Duration;

use crate::harness::cluster::{is_connected, is_stand_alone, transferred_kib};
use crate::harness::configuration::RESOURCE;
use crate::harness::disks::{make_sparse, read_at, wait_until_free};
use crate::harness::nbd::Nbd;
use crate::harness::wait::until;
use crate::harness::{Cluster, LONG, Node, Options};

const MIB: usize = 1 << 20;
/// Far from the start, so that it lies in another extent of the activity log.
const OFFSET: u64 = 12 << 20;

fn pair() -> Cluster {
    let cluster = Cluster::with_primary(Options { disk_mib: 16, ..Options::default() });
    write(&cluster.a, 0, 0x11);
    cluster
}

fn write(node: &Node, offset: u64, byte: u8) {
    let mut nbd = Nbd::open(&node.nbd_socket(), RESOURCE).expect("a Primary serves");
    nbd.write(offset, &vec![byte; MIB]).expect("the write is done");
    nbd.flush().expect("the flush is done");
    drop(nbd);
    node.wait("the client has left", LONG, |status| !status.volumes[0].open);
}

/// Takes an image of `node`'s disk, writes 0x22 on the Primary, and lets the 10 seconds pass after which a revert is detected.
#[expect(clippy::disallowed_methods, reason = "the time that passes is the condition under test")]
fn image_before_a_write(cluster: &Cluster, node: &Node) -> Vec<u8> {
    let image = fs::read(&node.disks[0]).expect("the disk is a file");
    write(&cluster.a, OFFSET, 0x22);
    std::thread::sleep(Duration::from_secs(10));
    image
}

fn restore_image(node: &Node, image: &[u8]) {
    wait_until_free(&node.disks[0]);
    fs::write(&node.disks[0], image).expect("the disk is a file");
}

fn assert_resynced(cluster: &Cluster, node: &Node) {
    cluster.assert_in_sync_and_identical();
    assert!(read_at(&node.disks[0], OFFSET, MIB) == vec![0x22; MIB], "{} lacks the acknowledged write", node.name);
}

#[test]
fn reverted_secondary_is_fully_resynced() {
    let mut cluster = pair();
    let image = image_before_a_write(&cluster, &cluster.b);
    cluster.b.kill9();
    restore_image(&cluster.b, &image);
    cluster.b.start();
    cluster.b.up();
    assert_resynced(&cluster, &cluster.b);
}

#[test]
fn reverted_primary_is_the_target_although_it_looks_crashed() {
    let mut cluster = pair();
    let image = image_before_a_write(&cluster, &cluster.a);
    cluster.a.kill9();
    restore_image(&cluster.a, &image);
    cluster.a.start();
    cluster.a.up();
    assert_resynced(&cluster, &cluster.a);
}

#[test]
fn reverted_primary_that_wrote_again_is_a_split_brain() {
    let mut cluster = pair();
    let image = image_before_a_write(&cluster, &cluster.a);
    cluster.b.ok(&["disconnect", "--force", RESOURCE]);
    cluster.a.kill9();
    restore_image(&cluster.a, &image);
    cluster.a.start();
    cluster.a.up();
    cluster.a.ok(&["primary", "--force", "--yes", RESOURCE]);
    write(&cluster.a, 0, 0x33);
    cluster.b.ok(&["connect", RESOURCE]);
    until("the split brain is found", LONG, || {
        cluster.nodes().into_iter().any(|node| is_stand_alone(&node.status())).then_some(()).ok_or("not yet")
    });
    assert_eq!(read_at(&cluster.b.disks[0], OFFSET, 1), [0x22], "nothing was overwritten");
    cluster.a.ok(&["split-brain", "resolve", "--keep", "bravo", RESOURCE]);
    assert_resynced(&cluster, &cluster.a);
}

#[test]
fn replaced_disk_that_returns_is_fully_resynced() {
    let disk = vec!["resync-rate 4M", "c-plan-ahead 0"];
    let cluster = Cluster::with_primary(Options { disk_mib: 16, disk, ..Options::default() });
    cluster.b.ok(&["detach", RESOURCE]);
    wait_until_free(&cluster.b.disks[0]);
    let old = fs::read(&cluster.b.disks[0]).expect("the disk is a file");
    write(&cluster.a, 0, 0x22);
    write(&cluster.a, OFFSET, 0x22);
    make_sparse(&cluster.b.disks[0], old.len() as u64);
    cluster.b.ok(&["create-md", "--force", RESOURCE]);
    cluster.b.ok(&["attach", RESOURCE]);
    cluster.a.wait("the first write has reached the new disk", LONG, |status| {
        status.peers[0].volumes[0].sync.is_some_and(|sync| sync.done_percent > 15.0)
    });
    cluster.b.ok(&["down", RESOURCE]);
    restore_image(&cluster.b, &old);
    cluster.b.up();
    assert_resynced(&cluster, &cluster.b);
}

#[test]
fn crashed_secondary_is_not_taken_for_reverted() {
    let mut cluster = pair();
    cluster.b.kill9();
    cluster.a.wait("the loss is noticed", LONG, |status| !is_connected(status));
    write(&cluster.a, OFFSET, 0x22);
    cluster.b.start();
    cluster.b.up();
    assert_resynced(&cluster, &cluster.b);
    assert!(transferred_kib(&cluster.b) < 4096, "only the changed blocks were copied");
}

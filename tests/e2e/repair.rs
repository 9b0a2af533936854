//! A verify finds differences: they are shown, repaired from the node that the operator names, and never overwritten unsaved.

use crate::harness::cluster::{is_connected, is_in_sync, out_of_sync_kib};
use crate::harness::configuration::RESOURCE;
use crate::harness::disks::{read_at, write_at};
use crate::harness::load::{BLOCK, Ledger, Load};
use crate::harness::nbd::Nbd;
use crate::harness::{Cluster, LONG, Node, Options};
use shimai::model::state::Role;

/// The byte that is damaged, and the block that holds it.
const DAMAGED: u64 = (1 << 20) + 7;
const DAMAGED_BLOCK: u64 = 1 << 20;
const GOOD: u8 = 0x11;
const BAD: u8 = 0x10;

/// A pair without `verify-alg`. Alpha is Primary, and the block to be damaged holds `GOOD`.
fn pair(volumes: u16) -> Cluster {
    // At the harness's rate, a debug build hashes the whole volume in one pass of its loop and can miss a ping.
    let disk = vec!["resync-rate 2M"];
    let cluster = Cluster::with_primary(Options { disk_mib: 4, volumes, disk, ..Options::default() });
    let mut nbd = Nbd::open(&cluster.a.nbd_socket(), RESOURCE).expect("a Primary serves");
    nbd.write(DAMAGED_BLOCK, &[GOOD; 4096]).expect("the write is done");
    nbd.flush().expect("the flush is done");
    drop(nbd);
    cluster.a.wait("the client has left", LONG, |status| !status.volumes[0].open);
    cluster
}

/// Damages one byte of the first volume on `node`, and has a verify find it.
fn damage(cluster: &Cluster, node: &Node) {
    write_at(&node.disks[0], DAMAGED, &[BAD]);
    let refusal = cluster.a.refused(&["verify", "--wait", RESOURCE], 10);
    assert!(refusal.contains("verify found 4 KiB") && refusal.contains("next: shimai differences"), "{refusal}");
    cluster
        .b
        .wait("the peer has finished too", LONG, |status| status.peers[0].volumes.iter().all(|it| it.sync.is_none()));
}

/// The damaged byte as the snapshot on `node` has it.
fn saved_byte(node: &Node) -> u8 {
    node.ok(&["split-brain", "undo", RESOURCE]);
    let mut image = Nbd::open(&node.nbd_socket(), "data/before-split-brain").expect("it is exported");
    image.read(DAMAGED_BLOCK, 4096).expect("the read is done")[7]
}

#[test]
fn differences_show_in_status_why_and_the_listing_of_both_nodes() {
    let cluster = pair(1);
    assert!(cluster.a.ok(&["verify", "--wait", RESOURCE]).contains("verify found no differences"));
    assert!(!cluster.a.ok(&["status"]).contains("differ"));
    damage(&cluster, &cluster.b);
    for node in cluster.nodes() {
        let status = node.ok(&["status"]);
        assert!(status.contains("data/0: warning: 4 KiB differ"), "{status}");
        let why = node.ok(&["why", RESOURCE]);
        assert!(why.contains("shimai repair data --from NODE") && !why.contains("shimai disconnect"), "{why}");
        let list = node.ok(&["differences", RESOURCE]);
        for expected in ["1048576 +4096", "1 of 4096 compared bytes differ", "alpha  11 11", "bravo  10 11"] {
            assert!(list.contains(expected), "{list}");
        }
    }
    let json: serde_json::Value = serde_json::from_str(&cluster.a.ok(&["differences", "--json"])).expect("it is JSON");
    assert_eq!(json[0]["ranges"][0]["sample"]["offset"], DAMAGED, "{json}");
}

#[test]
fn primary_is_repaired_from_its_secondary_under_load() {
    let cluster = pair(1);
    damage(&cluster, &cluster.a);
    let load = Load::start(&cluster.a.nbd_socket(), RESOURCE, (0..200).collect(), 7, Ledger::default());
    load.wait_for(50);
    let output = cluster.a.ok(&["repair", RESOURCE, "--from", "bravo"]);
    assert!(output.contains("copied 4 KiB from bravo to alpha"), "{output}");
    load.wait_for(50);
    let ledger = load.stop();
    assert_eq!(cluster.a.status().role, Role::Primary);
    cluster.assert_in_sync_and_identical();
    assert_eq!((read_at(&cluster.a.disks[0], DAMAGED, 1), saved_byte(&cluster.a)), (vec![GOOD], BAD));
    ledger.check("alpha", |block| read_at(&cluster.a.disks[0], block * BLOCK, BLOCK as usize));
    cluster.a.ok(&["verify", "--wait", RESOURCE]);
}

#[test]
fn repair_covers_every_volume_and_works_on_the_source() {
    let cluster = pair(2);
    write_at(&cluster.b.disks[1], 8192, &[BAD; 8192]);
    damage(&cluster, &cluster.b);
    let refusal = cluster.a.shimai(&["repair", RESOURCE, "--from", "charlie"]);
    assert!(refusal.exit != Some(0) && refusal.err.contains("--from takes alpha or bravo"), "{}", refusal.err);
    let output = cluster.a.ok(&["repair", RESOURCE, "--from", "alpha", "--no-undo"]);
    assert!(output.contains("data/0: copied 4 KiB") && output.contains("data/1: copied 8 KiB"), "{output}");
    cluster.assert_in_sync_and_identical();
    assert_eq!(read_at(&cluster.b.disks[0], DAMAGED, 1), [GOOD]);
    cluster.b.refused(&["split-brain", "undo", RESOURCE], 10);
}

#[test]
fn reconnect_saves_the_good_block_that_it_overwrites() {
    let cluster = pair(1);
    damage(&cluster, &cluster.a);
    cluster.a.ok(&["disconnect", RESOURCE]);
    let refusal = cluster.a.refused(&["repair", RESOURCE, "--from", "bravo"], 11);
    assert!(refusal.contains("not Connected"), "{refusal}");
    cluster.a.ok(&["connect", RESOURCE]);
    cluster.b.shimai(&["connect", RESOURCE]);
    cluster.assert_in_sync_and_identical();
    assert_eq!((read_at(&cluster.b.disks[0], DAMAGED, 1), saved_byte(&cluster.b)), (vec![BAD], GOOD));
}

#[test]
fn differences_survive_a_restart_and_block_a_switchover() {
    let mut cluster = pair(1);
    damage(&cluster, &cluster.b);
    cluster.a.ok(&["secondary", RESOURCE]);
    for node in [&mut cluster.a, &mut cluster.b] {
        assert_eq!(node.stop(), Some(0));
        node.start();
        node.up();
    }
    cluster.wait_both("connected", is_connected);
    assert_eq!(out_of_sync_kib(&cluster.b), 4);
    let refusal = cluster.b.refused(&["primary", RESOURCE], 17);
    assert!(refusal.contains("4 KiB of this copy differ") && refusal.contains("--force"), "{refusal}");
    cluster.b.ok(&["repair", RESOURCE, "--from", "alpha"]);
    cluster.wait_both("in sync", is_in_sync);
    cluster.b.ok(&["primary", RESOURCE]);
    assert_eq!((read_at(&cluster.b.disks[0], DAMAGED, 1), saved_byte(&cluster.b)), (vec![GOOD], BAD));
}

#[test]
fn forced_switchover_to_a_differing_copy_is_allowed() {
    let cluster = pair(1);
    damage(&cluster, &cluster.a);
    cluster.a.ok(&["secondary", RESOURCE]);
    cluster.b.ok(&["primary", "--force", RESOURCE]);
    assert_eq!(cluster.b.status().role, Role::Primary);
}

//! The cluster does not move a volume to a copy that differs, and resyncs one that was reverted.

use std::fs;
use std::time::Duration;

use crate::harness::configuration::RESOURCE;
use crate::harness::disks::{read_at, wait_until_free, write_at};
use crate::harness::nbd::Nbd;
use crate::lab::{CLONE, Lab};

#[test]
fn differences_are_in_the_timeline_and_block_a_planned_move() {
    let lab = Lab::new();
    write_at(&lab.nodes[1].disks[0], 1 << 20, &[0xee]);
    lab.nodes[0].refused(&["verify", "--wait", RESOURCE], 10);
    lab.wait_for_output(2, "timeline -1", "4 KiB differ between the copies");
    let to_bravo = ["resource", "move", CLONE, "bravo"];
    for args in [&to_bravo[..], &["resource", "move", CLONE], &["node", "standby", "alpha"]] {
        let result = lab.nodes[2].shimai(args);
        assert!(result.exit != Some(0) && result.err.contains("whose copy differs in 4 KiB"), "{}", result.err);
    }
    lab.nodes[2].ok(&[&to_bravo[..], &["--force"]].concat());
    lab.wait_served_by(1);
    lab.run(1, "repair data --from alpha");
    lab.wait_for_output(2, &format!("resource move {CLONE} alpha"), "will move to alpha");
    lab.wait_served_by(0);
}

#[test]
fn reverted_secondary_has_every_write_before_it_counts_again() {
    let mut lab = Lab::new();
    let image = fs::read(&lab.nodes[1].disks[0]).expect("the disk is a file");
    let mut nbd = Nbd::open(&lab.nodes[0].nbd_socket(), RESOURCE).expect("alpha serves");
    nbd.write(12 << 20, &[0x22; 4096]).expect("the write is done");
    nbd.flush().expect("the flush is done");
    drop(nbd);
    // A revert by more than this is detected.
    crate::pause(Duration::from_secs(10));
    lab.kill(1);
    wait_until_free(&lab.nodes[1].disks[0]);
    fs::write(&lab.nodes[1].disks[0], image).expect("the disk is a file");
    lab.start(1);
    lab.wait_in_sync();
    lab.check_copies();
    assert_eq!(read_at(&lab.nodes[1].disks[0], 12 << 20, 1), [0x22], "the acknowledged write is lost");
}

/// Both copies stay in the in-sync set, and no Primary decides which one is the source. With `returns_alone`, the other node
/// stays down for longer than the reverted one waits for a comparison.
fn check_revert_while_both_nodes_are_down(reverted: usize, returns_alone: bool) {
    let mut lab = Lab::new();
    let image = fs::read(&lab.nodes[reverted].disks[0]).expect("the disk is a file");
    let mut nbd = Nbd::open(&lab.nodes[0].nbd_socket(), RESOURCE).expect("alpha serves");
    nbd.write(12 << 20, &[0x22; 4096]).expect("the write is done");
    nbd.flush().expect("the flush is done");
    drop(nbd);
    // A revert by more than this is detected, by the cluster log or by the peer.
    crate::pause(Duration::from_secs(if returns_alone { 16 } else { 10 }));
    (0..2).for_each(|side| lab.set_frozen(side, true));
    (0..2).for_each(|side| lab.kill(side));
    wait_until_free(&lab.nodes[reverted].disks[0]);
    fs::write(&lab.nodes[reverted].disks[0], image).expect("the disk is a file");
    lab.start(reverted);
    if returns_alone {
        crate::pause(Duration::from_secs(20));
        assert!(!lab.is_primary(reverted), "the reverted disk is served");
    }
    lab.start(1 - reverted);
    lab.serving();
    lab.wait_in_sync();
    lab.check_copies();
    assert_eq!(read_at(&lab.nodes[reverted].disks[0], 12 << 20, 1), [0x22], "the acknowledged write is lost");
}

#[test]
fn reverted_primary_is_resynced_after_both_nodes_restart() {
    check_revert_while_both_nodes_are_down(0, false);
}

#[test]
fn reverted_secondary_is_resynced_after_both_nodes_restart() {
    check_revert_while_both_nodes_are_down(1, false);
}

#[test]
fn reverted_disk_waits_for_its_peer_in_a_cluster_without_volumes() {
    check_revert_while_both_nodes_are_down(0, true);
}

#[test]
fn backup_on_a_copy_that_may_be_behind_is_forwarded_or_refused() {
    let lab = Lab::new();
    lab.run(0, "volume adopt data");
    let backup = format!("backup data {} --keep 1", lab.scratch().display());
    lab.network.drop_replication();
    Nbd::open(&lab.nodes[0].nbd_socket(), RESOURCE).unwrap().write(0, &[0x22; 4096]).unwrap();
    let output = lab.run(1, &backup);
    assert!(output.contains("alpha") && !lab.run(0, "checkpoint list data").contains("no checkpoint"), "{output}");
    lab.network.heal();
    lab.wait_in_sync();
    lab.run(1, &backup);
    lab.network.unplug(1);
    // The node may also have stopped its copy by now, for lack of quorum.
    let result = lab.nodes[1].shimai(&backup.split(' ').collect::<Vec<_>>());
    assert!(result.exit != Some(0), "{result:?}");
    assert!(!lab.scratch().join("data/000003").exists());
    assert!(lab.scratch().join("data/000002").exists());
}

#[test]
fn secondary_takes_a_backup_while_the_arbiter_is_down_in_a_cluster_without_volumes() {
    let mut lab = Lab::new();
    lab.kill(2);
    // The other members notice the loss within this time.
    crate::pause(Duration::from_secs(5));
    lab.wait_for_output(1, &format!("backup data {}", lab.scratch().display()), "000001: full");
}

//! `.res` resources with more than two hosts: failover, the minimum, verify and repair, sites and diskless hosts.

use crate::copy_lab::{CopyLab, Host, THREE_COPIES};
use crate::harness::configuration::RESOURCE;
use crate::harness::disks::{read_at, write_at};
use crate::harness::nbd::Nbd;
use crate::harness::network::{address, inside};
use crate::harness::tools::run;
use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use std::fs;

const MAJORITY: &str = "options { quorum majority; }";
/// An offset that the writer does not use.
const UNUSED_OFFSET: u64 = 20 << 20;

fn open(lab: &CopyLab, side: usize) -> Nbd {
    until("the export opens", WAIT_TIMEOUT, || Nbd::open(&lab.nodes[side].nbd_socket(), RESOURCE))
}

fn move_to(lab: &CopyLab, side: usize) {
    lab.run(side, &format!("resource move data {} --promoted", lab.nodes[side].name));
    lab.wait_served_by(side);
}

#[test]
fn three_copies_fail_over_and_an_absent_copy_returns_by_its_bitmap() {
    let mut lab = CopyLab::unstarted(THREE_COPIES, MAJORITY).started();
    lab.wait_for_output(1, "status data", "3 of 3 copies are in the in-sync set; the minimum is 2");
    lab.wait_for_output(1, "status data", "  charlie role:Secondary");
    lab.sides().for_each(|side| lab.wait_for_output(side, "why data", "data: all is well"));
    lab.wait_for_clear_bitmaps();
    let writer = lab.writer(451);
    // A full resync would overwrite this block, which no client writes.
    write_at(&lab.nodes[0].disks[0], UNUSED_OFFSET, &[7; 4096]);

    lab.kill(0);
    let second = lab.serving();
    writer.wait_for(200, WAIT_TIMEOUT);
    lab.wait_for_output(second, "status data", "2 of 3 copies are in the in-sync set");
    lab.wait_for_output(second, "why data", "the copy on alpha");
    lab.run(3 - second, "check replica data");
    move_to(&lab, 3 - second);
    writer.wait_for(200, WAIT_TIMEOUT);

    lab.recover(|| writer.acknowledged());
    assert_eq!(read_at(&lab.nodes[0].disks[0], UNUSED_OFFSET, 4096), [7; 4096], "alpha got only the changed blocks");
    write_at(&lab.nodes[0].disks[0], UNUSED_OFFSET, &[0; 4096]);
    lab.finish(writer);
}

#[test]
fn writes_wait_below_the_minimum_or_fail_with_io_error() {
    let sections = format!("{MAJORITY} handlers {{ quorum-lost \"echo $DRBD_RESOURCE >>DIR/lost\"; }}");
    let mut lab = CopyLab::unstarted(THREE_COPIES, &sections).started();
    let mut nbd = open(&lab, 0);
    lab.run(1, "detach data");
    nbd.write(0, &[1; 4096]).expect("two copies are enough");

    lab.run(2, "detach data");
    lab.wait_for_output(0, "why data", "fewer than 2 copies are in sync and reachable");
    lab.assert_refused(0, "check read-write data", "");
    until("the handler has run", WAIT_TIMEOUT, || match fs::read_to_string(lab.scratch().join("lost")) {
        Ok(text) if text == "data\n" => Ok(()),
        other => Err(format!("{other:?}")),
    });
    nbd.begin_write(4096, &[2; 4096], false).expect("the request is sent");
    lab.run(2, "attach data");
    nbd.reply().expect("the connection stays").1.expect("the write succeeds once a second copy has it");
    assert_eq!(read_at(&lab.nodes[2].disks[0], 4096, 4096), [2; 4096]);

    lab.run(0, "resource-options --on-no-quorum=io-error data");
    lab.run(2, "detach data");
    lab.wait_for_output(0, "why data", "fewer than 2 copies are in sync and reachable");
    nbd.write(8192, &[3; 4096]).expect_err("on-no-quorum io-error fails the write");
    drop(nbd);
    [1, 2].into_iter().for_each(|side| drop(lab.run(side, "attach data")));
    lab.check_copies();
}

#[test]
fn force_below_the_minimum_is_refused_on_the_primary_and_works_after_a_demotion() {
    let mut lab = CopyLab::unstarted(THREE_COPIES, MAJORITY).started();
    let writer = lab.writer(458);
    (1..3).for_each(|side| drop(lab.run(side, "detach data")));
    lab.wait_for_output(0, "why data", "fewer than 2 copies are in sync and reachable");
    lab.assert_refused(0, "primary --force --yes data", "next: shimai resource meta data target-role=Unpromoted");
    lab.run(0, "resource meta data target-role=Unpromoted");
    lab.wait_for_output(0, "status", "Unpromoted: [ alpha bravo charlie ]");
    lab.wait_for_output(0, "status", "granted to nobody");
    lab.run(0, "primary --force --yes data");
    lab.run(0, "resource meta data target-role=Started");
    writer.wait_for(50, WAIT_TIMEOUT);
    lab.finish(writer);
}

#[test]
fn role_moves_from_a_forced_node_that_a_constraint_bans() {
    let mut lab = CopyLab::unstarted(THREE_COPIES, "");
    lab.sides().for_each(|side| lab.start(side));
    lab.form_cluster();
    lab.run(0, "resource create data volume promotable");
    lab.run(0, "constraint location add likes-bravo data-clone bravo INFINITY role=Promoted");
    lab.run(0, "constraint location add not-alpha data-clone alpha -INFINITY role=Promoted");
    lab.run(0, "primary --force data");
    lab.wait_served_by(1);
    lab.check_copies();
}

#[test]
fn verify_names_the_outvoted_copies_and_repair_uses_the_majority() {
    let mut lab = CopyLab::unstarted(THREE_COPIES, MAJORITY).started();
    assert!(lab.run(0, "verify --wait data").contains("no differences between alpha, bravo, charlie"));
    write_at(&lab.nodes[0].disks[0], UNUSED_OFFSET, &[1; 4096]);
    write_at(&lab.nodes[2].disks[0], UNUSED_OFFSET + (1 << 20), &[2; 8192]);
    let writer = lab.writer(452);
    lab.assert_refused(1, "verify --wait data", "run this command on alpha");
    lab.assert_refused(0, "verify --wait data", "the copy on alpha is outvoted: 4 KiB");
    assert!(lab.run(0, "differences data").contains("the copy on charlie is outvoted: 8 KiB"));
    lab.wait_for_output(1, "status", "12 KiB differ between the copies");
    lab.assert_refused(0, "repair data --from zulu", "zulu is not a node of data");
    assert!(lab.run(0, "repair data").contains("repaired 4 KiB on alpha"));
    lab.run(0, "verify --wait data");
    lab.wait_for_output(1, "timeline -1", "no blocks differ");
    lab.finish(writer);
    assert_eq!(read_at(&lab.nodes[0].disks[0], UNUSED_OFFSET, 4096), [0; 4096]);

    // Three different contents have no majority.
    (1..3).for_each(|side| write_at(&lab.nodes[side].disks[0], UNUSED_OFFSET, &[side as u8; 4096]));
    lab.assert_refused(0, "verify --wait data", "without a majority");
    lab.assert_refused(0, "repair data", "--from");
    (1..3).for_each(|side| drop(lab.run(side, "invalidate data")));
    lab.check_copies();
}

#[test]
fn inconsistent_disk_is_promoted_alone_only_by_force() {
    let mut lab = CopyLab::unstarted(THREE_COPIES, MAJORITY);
    lab.sides().for_each(|side| lab.start(side));
    lab.form_cluster();
    lab.run(0, "resource create data volume promotable");
    lab.wait_for_output(2, "dstate data", "Inconsistent");
    (0..2).for_each(|side| lab.kill(side));
    lab.wait_for_output(2, "cluster promote data --alone alpha bravo", "its disk here is Inconsistent");
    assert!(lab.run(2, "role data").starts_with("Secondary"));
    lab.run(2, "primary --force --yes data");
    open(&lab, 2).write(0, &[9; 4096]).expect("charlie serves alone");
}

#[test]
fn asynchronous_copy_never_holds_writes_and_a_force_there_states_the_loss() {
    let mut lab = CopyLab::unstarted(&[Host::Copy, Host::Copy, Host::Remote], "");
    lab.nodes[0].daemon_arguments = vec!["--http-listen".into(), "127.0.0.1:9942".into()];
    let mut lab = lab.started();
    let writer = lab.writer(453);
    lab.wait_for_output(0, "status data", "the asynchronous copy on charlie is");
    [0, 2].into_iter().for_each(|side| lab.wait_for_output(side, "why data", "data: all is well"));
    lab.run(2, "check replica data");

    lab.network.drop_at(2, &["-s", &address(0), "-p", "tcp", "-m", "multiport", "--ports", "7789"]);
    until("the lag grows", WAIT_TIMEOUT, || {
        let metrics = run(inside(&lab.nodes[0].namespace, "curl").args(["-sf", "127.0.0.1:9942/metrics"]));
        let lag =
            metrics.lines().find_map(|it| it.strip_prefix("shimai_copy_lag_seconds{name=\"data\",copy=\"charlie\"} "));
        if lag.is_some_and(|lag| lag.parse::<f64>().is_ok_and(|lag| lag > 1.0)) {
            Ok(())
        } else {
            Err(format!("{lag:?}"))
        }
    });
    writer.wait_for(200, WAIT_TIMEOUT);
    lab.assert_refused(2, "primary --force data", "the asynchronous copy on charlie is at most");
    lab.finish(writer);

    // The main site is lost, and the remote one has no majority.
    (0..2).for_each(|side| lab.kill(side));
    lab.wait_for_output(2, "cluster promote data --alone alpha bravo", "was promoted on this node outside the cluster");
    open(&lab, 2).write(UNUSED_OFFSET, &[9; 4096]).expect("charlie serves alone");
    (0..2).for_each(|side| lab.start(side));
    lab.run(2, "cluster resume");
    lab.wait_for_output(lab.serving(), "why data", "the copy on charlie is not synchronized");
    ["alpha", "bravo"].into_iter().for_each(|node| drop(lab.run(0, &format!("node standby {node} --wait=60"))));
    lab.run(2, "primary --force --yes data");
    ["alpha", "bravo"].into_iter().for_each(|node| drop(lab.run(0, &format!("node unstandby {node}"))));
    lab.check_copies();
    assert_eq!(read_at(&lab.nodes[0].disks[0], UNUSED_OFFSET, 4096), [9; 4096]);
    // The node that went into standby first has left the in-sync set before the force.
    assert!((0..2).any(|side| lab.run(side, "split-brain show data").contains("that it lost to charlie")));
}

#[test]
fn diskless_primary_serves_through_the_loss_of_a_copy() {
    let mut lab = CopyLab::unstarted(&[Host::Copy, Host::Copy, Host::Diskless], "").started();
    lab.assert_refused(2, "primary --force --yes data", "this node has no copy of data");
    lab.wait_for_output(2, "why data", "data: all is well");
    let writer = lab.writer(454);
    move_to(&lab, 2);
    let mut nbd = open(&lab, 2);
    nbd.write(UNUSED_OFFSET, &[5; 4096]).expect("the copies take the write");
    let backup = format!("backup --if-preferred data {}", lab.scratch().display());
    (1..3)
        .for_each(|side| lab.wait_for_output(side, &backup, "alpha is Secondary and UpToDate, so it takes the backup"));
    assert!(lab.run(0, &backup).contains("full"));
    for side in 0..2 {
        lab.kill(side);
        writer.wait_for(200, WAIT_TIMEOUT);
        assert_eq!(open(&lab, lab.serving()).read(UNUSED_OFFSET, 4096).expect("one copy is left"), [5; 4096][..]);
        lab.recover(|| writer.acknowledged());
    }
    lab.wait_served_by(2);
    drop(nbd);
    lab.finish(writer);
}

#[test]
fn three_hosts_are_refused_without_grants_or_a_complete_mesh() {
    let mut lab = CopyLab::unstarted(THREE_COPIES, "");
    lab.sides().for_each(|side| lab.start(side));
    lab.assert_refused(0, "up data", "create a cluster of its hosts");
    assert!(lab.run(0, "why data").contains("next: shimai cluster init"));
    let connection = "connection { host bravo; host charlie; net { protocol C; } }";
    for (from, to, expected) in [
        (connection, "# none", "no connection between bravo and charlie"),
        ("ko-count 40;", "ko-count 40; allow-two-primaries;", "set allow-two-primaries no"),
    ] {
        lab.nodes[0].edit_config(from, to);
        lab.assert_refused(0, "up data", expected);
        assert!(lab.try_run(0, "lint").out.contains(expected));
        lab.nodes[0].edit_config(to, from);
    }
    lab.form_cluster();
    lab.assert_refused(0, "up data", "resource create data volume promotable");
    lab.run(0, "resource create data volume peer-kind=kernel promotable");
    lab.wait_for_output(0, "why data", "which kernel DRBD cannot take part in");
}

#[test]
fn options_change_online_and_a_secondary_replaces_its_daemon() {
    let mut lab = CopyLab::unstarted(THREE_COPIES, MAJORITY).started();
    let writer = lab.writer(455);
    lab.nodes.iter().for_each(|node| node.edit_config("ko-count 40;", "ko-count 41;"));
    assert!(lab.run(0, "adjust --all-nodes data").contains("net"));
    assert_eq!(lab.run(1, "adjust --dry-run data"), "");
    lab.assert_refused(0, "resource-options --quorum=1 data", "the protocol or the quorum cannot change");
    lab.nodes[1].edit_config("quorum majority", "quorum all");
    assert!(lab.run(1, "why data").contains("differ from those that the cluster has recorded"));
    lab.nodes[1].edit_config("quorum all", "quorum majority");
    lab.assert_refused(0, "split-brain resolve data --keep alpha", "it has no split brain");

    let backups = lab.scratch().display().to_string();
    assert!(lab.run(1, &format!("backup --if-preferred data {backups}")).contains("the Primary takes the backup"));
    assert!(lab.run(0, &format!("backup data {backups}")).contains("full"));
    assert!(lab.run(0, &format!("backup data {backups}")).contains("incremental"));

    lab.wait_for_output(0, "replace-daemon --dry-run", "can be replaced");
    lab.nodes[2].replace_daemon();
    writer.wait_for(100, WAIT_TIMEOUT);
    lab.wait_in_sync();
    assert_eq!(writer.sessions(), 1, "the client has noticed nothing");
}

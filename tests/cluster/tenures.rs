//! Tests in which clients and operators try to write without a grant.

use crate::harness::nbd::Nbd;
use crate::lab::{ARBITER, LEASE, Lab, WAIT_TIMEOUT};
use crate::pause;

fn open(lab: &Lab, side: usize, export: &str) -> Result<Nbd, String> {
    Nbd::open(&lab.nodes[side].nbd_socket(), export)
}

#[test]
fn a_client_of_one_tenure_is_not_let_into_a_later_one() {
    let lab = Lab::new();
    let mut old = open(&lab, 0, "data@1").expect("this is the first tenure");
    old.write(0, &[1; 4096]).expect("it is served");
    for (side, name) in [(1, "bravo"), (0, "alpha")] {
        lab.run(0, &format!("resource move data {name} --promoted"));
        lab.wait_served_by(side);
        lab.wait_in_sync();
    }
    assert!(old.write(0, &[2; 4096]).is_err(), "its session has ended");
    let refusal = open(&lab, 0, "data@1").err().expect("bravo has served since");
    assert!(refusal.contains("no longer served in tenure 1"), "{refusal}");
    assert_eq!(open(&lab, 0, "data/0@3").and_then(|mut nbd| nbd.read(0, 512)).expect("this is the third tenure")[0], 1);
    for (side, line) in [(1, "primary data"), (0, "secondary data"), (1, "down data")] {
        lab.wait_for_output(side, line, "data is managed by the cluster");
    }
}

#[test]
fn primary_force_is_refused_while_the_grant_holder_is_alive() {
    let lab = Lab::new();
    lab.run(1, "disconnect data");
    let result = lab.nodes[1].shimai(&["primary", "--force", "--yes", "data"]);
    assert!(result.exit != Some(0) && result.err.contains("alpha holds the grant"), "{}", result.err);
    lab.wait_for_output(1, "role data", "Secondary");
    open(&lab, 0, "data@1").and_then(|mut nbd| nbd.write(0, &[1; 4096])).expect("alpha keeps serving");
}

#[test]
fn promote_alone_bypasses_the_log_and_status_warns() {
    let mut lab = Lab::new();
    lab.wait_for_output(1, "cluster promote data --alone alpha charlie", "the cluster has quorum");
    lab.kill(ARBITER);
    lab.kill(0);
    lab.wait_for_output(1, "quorum status", "1 of 3");
    lab.wait_for_output(1, "cluster promote data --alone alpha", "name them all");
    lab.run(1, "cluster promote data --alone alpha charlie");
    open(&lab, 1, "data").and_then(|mut nbd| nbd.write(0, &[7; 4096])).expect("it is served");
    lab.kill(1);
    lab.start(1);
    lab.wait_for_output(1, "status", "WARNING: data was promoted on this node outside the cluster");
    lab.start(ARBITER);
    lab.run(1, "cluster resume");
    lab.wait_served_by(1);
    lab.start(0);
    lab.wait_in_sync();
    assert_eq!(open(&lab, 1, "data").and_then(|mut nbd| nbd.read(0, 512)).expect("it is served")[0], 7);
    lab.check_copies();
}

#[test]
fn promote_alone_warns_if_the_disk_is_inconsistent() {
    let mut lab = Lab::new();
    lab.run(1, "pause-sync data");
    lab.run(1, "invalidate data");
    lab.wait_for_output(1, "dstate data", "Inconsistent/");
    [ARBITER, 0].into_iter().for_each(|side| lab.kill(side));
    lab.wait_for_output(1, "quorum status", "1 of 3");
    lab.wait_for_output(1, "cluster promote data --alone alpha charlie", "WARNING: the disk of data was Inconsistent");
    assert!(lab.run(1, "role data").starts_with("Primary"));
}

/// Bravo is not a cluster member, so like kernel DRBD it does not offer grants on the replication link.
#[test]
fn manager_does_not_promote_with_a_peer_without_grants() {
    let mut lab = Lab::unstarted();
    for side in 0..2 {
        lab.start(side);
        lab.run(side, "up data");
    }
    lab.run(1, "primary --force data");
    lab.run(0, "wait-sync data");
    lab.run(0, "cluster init lab");
    lab.run(0, "resource create data volume promotable");
    lab.wait_for_output(0, "why data", "peer-kind=kernel");
    lab.run(0, "resource update data peer-kind=kernel");
    lab.wait_for_output(0, "status", "set fencing resource-and-stonith");
    lab.nodes[0].edit_config("net {", "net { fencing resource-and-stonith;");
    lab.run(0, "resource cleanup data");
    lab.wait_for_output(0, "dstate data", "UpToDate/UpToDate");
    lab.wait_for_output(0, "status", "data: NOT PROTECTED");
    lab.wait_for_output(0, "config lint", "KERNEL-PEER");
    lab.run(1, "secondary data");
    pause(2 * LEASE);
    assert!(!lab.is_primary(0), "there is no automatic promotion");
    lab.run(0, "primary data");
    lab.wait_for_output(0, "status", "Promoted: [ alpha ]");
    assert_ne!(lab.nodes[1].shimai(&["primary", "data"]).exit, Some(0));
    let writer = lab.writer(95);
    lab.kill(1);
    lab.nodes[0].wait("I/O is suspended for fencing", WAIT_TIMEOUT, |status| status.suspended.fencing);
    drop(writer);
}

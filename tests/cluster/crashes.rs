//! Tests in which nodes crash and restart.

use crate::lab::{LEASE, Lab, WAIT_TIMEOUT};

#[test]
fn the_other_node_is_promoted_when_the_primarys_daemon_is_killed() {
    let mut lab = Lab::new();
    let writer = lab.writer(1);
    let observers = lab.observers();
    lab.kill(0);
    lab.wait_served_by(1);
    writer.wait_for(100, WAIT_TIMEOUT);
    lab.recover(&writer);
    // The restarted node is in the in-sync set again, so it can take over.
    lab.kill(1);
    lab.wait_served_by(0);
    lab.finish(writer, observers);
}

#[test]
fn the_other_node_is_promoted_when_the_primarys_node_is_lost() {
    let mut lab = Lab::new();
    let writer = lab.writer(2);
    let observers = lab.observers();
    lab.network.unplug(0);
    lab.kill(0);
    lab.wait_served_by(1);
    writer.wait_for(100, WAIT_TIMEOUT);
    lab.finish(writer, observers);
}

#[test]
fn graceful_shutdown_hands_the_volume_over_first() {
    let mut lab = Lab::new();
    let writer = lab.writer(6);
    let observers = lab.observers();
    for side in 0..2 {
        lab.stop_daemon(side);
        assert!(lab.is_primary(1 - side), "the other one serves by now: {}", lab.summary());
        writer.wait_for(100, WAIT_TIMEOUT);
        lab.recover(&writer);
    }
    lab.finish(writer, observers);
}

#[test]
fn reattached_disk_rejoins_the_in_sync_set_after_resync() {
    let lab = Lab::new();
    let writer = lab.writer(7);
    let observers = lab.observers();
    lab.nodes[1].ok(&["detach", "data"]);
    writer.wait_for(100, WAIT_TIMEOUT);
    lab.nodes[1].ok(&["attach", "data"]);
    lab.wait_in_sync();
    lab.finish(writer, observers);
}

#[test]
fn primary_keeps_serving_when_the_secondary_is_killed() {
    let mut lab = Lab::new();
    let writer = lab.writer(3);
    let observers = lab.observers();
    lab.kill(1);
    writer.wait_for(500, WAIT_TIMEOUT);
    assert!(lab.is_primary(0), "nothing has moved");
    lab.finish(writer, observers);
}

#[test]
fn volume_is_served_after_the_primary_is_killed_and_restarted_at_once() {
    let mut lab = Lab::new();
    let writer = lab.writer(4);
    let observers = lab.observers();
    for _ in 0..2 {
        let side = lab.serving();
        lab.kill(side);
        lab.start(side);
        lab.recover(&writer);
    }
    lab.finish(writer, observers);
}

#[test]
fn all_die_at_once_and_nothing_is_lost() {
    let mut lab = Lab::new();
    let writer = lab.writer(5);
    let observers = lab.observers();
    (0..3).for_each(|side| lab.kill(side));
    lab.finish(writer, observers);
}

#[test]
fn the_last_copy_is_served_again_when_its_disk_is_back() {
    let mut lab = Lab::new();
    let writer = lab.writer(8);
    let observers = lab.observers();
    lab.kill(1);
    lab.wait_for_output(0, "status", "up to date on [ alpha ]");
    for is_noticed in [false, true] {
        lab.run(0, "detach --force data");
        if is_noticed {
            lab.wait_for_output(0, "status", "granted to nobody");
        }
        lab.run(0, "attach data");
        writer.wait_for(100, WAIT_TIMEOUT);
    }
    lab.finish(writer, observers);
}

/// A disk stores only three generations, and the cluster log must name one of them.
#[test]
fn copy_is_promotable_after_its_source_started_many_generations() {
    let mut lab = Lab::new();
    lab.kill(1);
    lab.wait_for_output(0, "status", "up to date on [ alpha ]");
    let writer = lab.writer(9);
    let observers = lab.observers();
    lab.run(0, "disconnect data");
    for _ in 0..4 {
        lab.run(0, "new-current-uuid data");
    }
    lab.run(0, "connect data");
    lab.run(1, "create-md --force data");
    lab.start(1);
    lab.wait_in_sync();
    lab.kill(0);
    lab.wait_served_by(1);
    lab.finish(writer, observers);
}

/// By DRBD's rules the crashed Primary would be the resync source. During that resync, its target could become the only
/// copy in the in-sync set.
#[test]
fn a_primary_that_is_back_before_the_takeover_leaves_the_other_copy_whole() {
    let mut lab = Lab::new();
    let writer = lab.writer(10);
    let observers = lab.observers();
    lab.run(1, "resource meta data-clone is-managed=false");
    lab.kill(0);
    lab.wait_for_output(1, "status", "OFFLINE");
    lab.run(1, "resource meta data-clone is-managed=true target-role=Unpromoted");
    lab.start(0);
    lab.wait_for_output(1, "why data", "after the cluster has promoted one of them");
    assert!(lab.run(1, "dstate data").starts_with("UpToDate"));
    lab.run(1, "resource meta data-clone target-role=");
    lab.wait_served_by(1);
    lab.finish(writer, observers);
}

/// A restarted Primary may have lost unflushed writes, so the leader's earlier placement no longer applies.
#[test]
fn a_primary_that_starts_again_is_not_granted_the_volume_without_a_plan() {
    let mut lab = Lab::new();
    lab.run(0, "resource move data bravo --promoted");
    lab.wait_for_output(0, "status", " Promoted: [ bravo ]");
    lab.wait_in_sync();
    lab.run(0, "resource meta data-clone is-managed=false");
    lab.kill(1);
    lab.start(1);
    crate::pause(2 * LEASE);
    let status = lab.run(0, "status");
    assert!(status.contains("up to date on [ alpha bravo ]"), "{status}");
    lab.run(0, "resource meta data-clone is-managed=true");
    lab.wait_in_sync();
}

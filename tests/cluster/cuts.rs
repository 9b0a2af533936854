//! Network partition tests: unplugged nodes, and packet loss in one or both directions.

use crate::harness::wait::until;
use crate::lab::{ARBITER, LEASE, Lab, PATIENCE};
use crate::witness::Witnesses;
use std::time::Instant;

/// Waits until two leases after `cut`, and asserts that `node` served no request sent after the first lease expired.
fn assert_silent(witnesses: &Witnesses, node: usize, cut: Instant) {
    let end = cut + LEASE;
    crate::pause((end + LEASE).saturating_duration_since(Instant::now()));
    assert!(
        !witnesses.has_answered_since(node, end),
        "a node that hears nobody answers nothing when its lease is over"
    );
}

#[test]
fn primary_continues_alone_when_only_replication_is_cut() {
    let lab = Lab::new();
    let (writer, witnesses) = (lab.writer(20), lab.witnesses());
    lab.network.lose_replication();
    writer.wait_for(1000, PATIENCE);
    assert!(lab.is_primary(0), "nothing has moved");
    lab.end(writer, witnesses);
}

#[test]
fn isolated_primary_fails_over() {
    let lab = Lab::new();
    let (writer, witnesses) = (lab.writer(21), lab.witnesses());
    lab.network.unplug(0);
    let cut = Instant::now();
    lab.wait_served_by(1);
    until("the other node answers", PATIENCE, || {
        if witnesses.has_answered_since(1, cut) { Ok(()) } else { Err("not yet") }
    });
    assert_silent(&witnesses, 0, cut);
    until("the one that is cut off stops by itself", PATIENCE, || {
        if lab.is_primary(0) { Err("it is Primary") } else { Ok(()) }
    });
    lab.end(writer, witnesses);
}

#[test]
fn isolated_secondary_does_not_stop_the_primary() {
    let lab = Lab::new();
    let (writer, witnesses) = (lab.writer(22), lab.witnesses());
    lab.network.unplug(1);
    writer.wait_for(1000, PATIENCE);
    assert!(lab.is_primary(0) && !lab.is_primary(1), "nothing has moved");
    lab.end(writer, witnesses);
}

#[test]
fn lost_arbiter_does_not_stop_the_primary() {
    let mut lab = Lab::new();
    let (writer, witnesses) = (lab.writer(23), lab.witnesses());
    lab.kill(ARBITER);
    let cut = Instant::now();
    writer.wait_for(1000, PATIENCE);
    crate::pause((cut + 3 * LEASE).saturating_duration_since(Instant::now()));
    writer.wait_for(100, PATIENCE);
    assert!(lab.is_primary(0), "nothing has moved");
    lab.end(writer, witnesses);
}

#[test]
fn a_primary_without_arbiter_and_secondary_stops_until_one_is_back() {
    let mut lab = Lab::new();
    let (writer, witnesses) = (lab.writer(24), lab.witnesses());
    lab.kill(ARBITER);
    writer.wait_for(50, PATIENCE);
    lab.kill(1);
    let cut = Instant::now();
    assert_silent(&witnesses, 0, cut);
    lab.start(ARBITER);
    writer.wait_for(100, PATIENCE);
    assert!(lab.is_primary(0), "the only copy that is there goes on");
    lab.end(writer, witnesses);
}

#[test]
fn primary_that_cannot_receive_fails_over() {
    let lab = Lab::new();
    let (writer, witnesses) = (lab.writer(25), lab.witnesses());
    lab.network.lose(1, 0);
    lab.network.lose(ARBITER, 0);
    let cut = Instant::now();
    lab.wait_served_by(1);
    assert_silent(&witnesses, 0, cut);
    lab.end(writer, witnesses);
}

#[test]
fn primary_that_cannot_send_fails_over() {
    let lab = Lab::new();
    let (writer, witnesses) = (lab.writer(26), lab.witnesses());
    lab.network.lose(0, 1);
    lab.network.lose(0, ARBITER);
    let cut = Instant::now();
    lab.wait_served_by(1);
    assert_silent(&witnesses, 0, cut);
    lab.end(writer, witnesses);
}

#[test]
fn one_way_loss_between_nodes_leaves_one_serving() {
    for (from, to) in [(0, 1), (1, 0)] {
        let lab = Lab::new();
        let (writer, witnesses) = (lab.writer(27), lab.witnesses());
        lab.network.lose(from, to);
        crate::pause(3 * LEASE);
        writer.wait_for(200, PATIENCE);
        lab.end(writer, witnesses);
    }
}

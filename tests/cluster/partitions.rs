//! Network partition tests: unplugged nodes, and packet loss in one or both directions.

use crate::harness::wait::until;
use crate::lab::{ARBITER, LEASE, Lab, WAIT_TIMEOUT};
use crate::observers::Observers;
use std::time::Instant;

/// Waits until two leases after `cut`, and asserts that `node` served no request sent after the first lease expired.
fn assert_stops_serving(observers: &Observers, node: usize, cut: Instant) {
    let end = cut + LEASE;
    crate::pause((end + LEASE).saturating_duration_since(Instant::now()));
    assert!(!observers.has_served_since(node, end), "an isolated node must not reply after its lease expires");
}

#[test]
fn primary_continues_alone_when_only_replication_is_cut() {
    let lab = Lab::new();
    let writer = lab.writer(20);
    let observers = lab.observers();
    lab.network.drop_replication();
    writer.wait_for(1000, WAIT_TIMEOUT);
    assert!(lab.is_primary(0), "nothing has moved");
    lab.finish(writer, observers);
}

#[test]
fn isolated_primary_fails_over() {
    let lab = Lab::new();
    let writer = lab.writer(21);
    let observers = lab.observers();
    lab.network.unplug(0);
    let cut = Instant::now();
    lab.wait_served_by(1);
    until("the other node answers", WAIT_TIMEOUT, || {
        if observers.has_served_since(1, cut) { Ok(()) } else { Err("not yet") }
    });
    assert_stops_serving(&observers, 0, cut);
    until("the isolated node demotes itself", WAIT_TIMEOUT, || {
        if lab.is_primary(0) { Err("it is Primary") } else { Ok(()) }
    });
    lab.finish(writer, observers);
}

#[test]
fn isolated_secondary_does_not_stop_the_primary() {
    let lab = Lab::new();
    let writer = lab.writer(22);
    let observers = lab.observers();
    lab.network.unplug(1);
    writer.wait_for(1000, WAIT_TIMEOUT);
    assert!(lab.is_primary(0) && !lab.is_primary(1), "nothing has moved");
    lab.finish(writer, observers);
}

#[test]
fn lost_arbiter_does_not_stop_the_primary() {
    let mut lab = Lab::new();
    let writer = lab.writer(23);
    let observers = lab.observers();
    lab.kill(ARBITER);
    let cut = Instant::now();
    writer.wait_for(1000, WAIT_TIMEOUT);
    crate::pause((cut + 3 * LEASE).saturating_duration_since(Instant::now()));
    writer.wait_for(100, WAIT_TIMEOUT);
    assert!(lab.is_primary(0), "nothing has moved");
    lab.finish(writer, observers);
}

#[test]
fn a_primary_without_arbiter_and_secondary_stops_until_one_is_back() {
    let mut lab = Lab::new();
    let writer = lab.writer(24);
    let observers = lab.observers();
    lab.kill(ARBITER);
    writer.wait_for(50, WAIT_TIMEOUT);
    lab.kill(1);
    let cut = Instant::now();
    assert_stops_serving(&observers, 0, cut);
    lab.start(ARBITER);
    writer.wait_for(100, WAIT_TIMEOUT);
    assert!(lab.is_primary(0), "the only reachable copy keeps serving");
    lab.finish(writer, observers);
}

#[test]
fn primary_that_cannot_receive_fails_over() {
    let lab = Lab::new();
    let writer = lab.writer(25);
    let observers = lab.observers();
    lab.network.drop_packets(1, 0);
    lab.network.drop_packets(ARBITER, 0);
    let cut = Instant::now();
    lab.wait_served_by(1);
    assert_stops_serving(&observers, 0, cut);
    lab.finish(writer, observers);
}

#[test]
fn primary_that_cannot_send_fails_over() {
    let lab = Lab::new();
    let writer = lab.writer(26);
    let observers = lab.observers();
    lab.network.drop_packets(0, 1);
    lab.network.drop_packets(0, ARBITER);
    let cut = Instant::now();
    lab.wait_served_by(1);
    assert_stops_serving(&observers, 0, cut);
    lab.finish(writer, observers);
}

#[test]
fn one_way_loss_between_nodes_leaves_one_serving() {
    for (from, to) in [(0, 1), (1, 0)] {
        let lab = Lab::new();
        let writer = lab.writer(27);
        let observers = lab.observers();
        lab.network.drop_packets(from, to);
        crate::pause(3 * LEASE);
        writer.wait_for(200, WAIT_TIMEOUT);
        lab.finish(writer, observers);
    }
}

//! Tests in which a daemon is frozen with SIGSTOP for more or less than its lease.

use crate::lab::{Lab, WAIT_TIMEOUT};
use std::time::Instant;

#[test]
fn primary_frozen_past_its_lease_serves_nothing_and_demotes() {
    let mut lab = Lab::new();
    let writer = lab.writer(10);
    let observers = lab.observers();
    lab.set_frozen(0, true);
    let stopped = Instant::now();
    // The writer is stuck on the frozen node, so use the observer to see that bravo serves.
    lab.wait_served_by(1);
    crate::harness::wait::until("the other node answers", WAIT_TIMEOUT, || {
        if observers.has_served_since(1, stopped) { Ok(()) } else { Err("not yet") }
    });
    lab.set_frozen(0, false);
    lab.nodes[0].wait("the old Primary is demoted", WAIT_TIMEOUT, |status| {
        status.role == shimai::model::state::Role::Secondary
    });
    writer.wait_for(100, WAIT_TIMEOUT);
    assert!(!observers.has_served_since(0, stopped), "no request that arrived after the lease expired may be served");
    assert!(lab.is_primary(1), "the new Primary keeps its role");
    lab.finish(writer, observers);
}

#[test]
fn primary_frozen_for_less_than_its_lease_keeps_serving() {
    let mut lab = Lab::new();
    let writer = lab.writer(11);
    let observers = lab.observers();
    for _ in 0..5 {
        lab.set_frozen(0, true);
        crate::pause(crate::lab::LEASE / 5);
        lab.set_frozen(0, false);
        writer.wait_for(20, WAIT_TIMEOUT);
    }
    lab.finish(writer, observers);
}

//! Two members without a third vote: failover needs an operator's confirmation.

use crate::harness::wait::until;
use crate::lab::{Lab, WAIT_TIMEOUT};

#[test]
fn survivor_of_two_takes_over_only_after_fence_ack() {
    let mut lab = Lab::unstarted().started_as_pair(&[]);
    assert!(lab.nodes[1].ok(&["status"]).contains("WARNING: the cluster has only two votes"));
    let alive = lab.nodes[1].shimai(&["stonith", "confirm", "alpha"]);
    assert!(alive.err.contains("alpha is alive"), "{alive:?}");

    lab.kill(0);
    until("bravo knows that it cannot decide", WAIT_TIMEOUT, || {
        let votes = lab.nodes[1].ok(&["quorum", "status"]);
        if votes.contains("this partition has NO quorum") { Ok(()) } else { Err(votes) }
    });
    assert!(!lab.is_primary(1), "alpha has not been confirmed dead");
    until("bravo continues alone", WAIT_TIMEOUT, || {
        let result = lab.nodes[1].shimai(&["fence", "ack", "alpha"]);
        if result.exit == Some(0) { Ok(()) } else { Err(result.err) }
    });
    lab.wait_served_by(1);

    // Alpha's log is now obsolete. It receives bravo's log, and then the data.
    lab.start(0);
    lab.wait_in_sync();
    assert!(lab.is_primary(1) && !lab.is_primary(0));
}

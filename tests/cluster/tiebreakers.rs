//! Tests of the quorum disk, weighted votes, and the `quorum-ping` and `quorum-exec` checks, which can only block a
//! takeover.

use crate::harness::tools::find;
use crate::lab::{LEASE, Lab, WAIT_TIMEOUT};
use crate::pause;
use std::fs;

/// Starts two nodes with a quorum disk, serving the volume on alpha.
pub(crate) fn with_disk() -> Lab {
    start_with_disk(Lab::unstarted())
}

/// Starts the nodes of `lab`, which do not run yet, with a quorum disk, serving the volume on alpha.
pub(crate) fn start_with_disk(lab: Lab) -> Lab {
    let disk = lab.scratch().join("shared").display().to_string();
    let lab = lab
        .started_as_pair(&[&format!("quorum prepare {disk} alpha bravo"), &format!("property set quorum-disk={disk}")]);
    wait_until_ready(&lab);
    lab
}

pub(crate) fn wait_until_ready(lab: &Lab) {
    (0..2).for_each(|side| lab.wait_for_output(side, "quorum explain", "claims the vote of the quorum disk"));
}

#[test]
fn quorum_disk_vote_goes_to_the_serving_or_surviving_node() {
    let mut lab = with_disk();
    let writer = lab.writer(90);
    let observers = lab.observers();
    lab.wait_for_output(1, "simulate --cut alpha-bravo", "alpha claims the vote");
    lab.network.partition(0, 1);
    lab.wait_for_output(1, "quorum status", "alpha has claimed it");
    writer.wait_for(500, WAIT_TIMEOUT);
    lab.wait_for_output(1, "fence ack alpha", "the other node continued alone");
    assert!(lab.is_primary(0) && !lab.is_primary(1));
    lab.recover(&writer);
    wait_until_ready(&lab);
    lab.kill(0);
    lab.wait_served_by(1);
    lab.finish(writer, observers);
}

#[test]
fn node_failing_quorum_ping_leaves_the_disk_vote_to_its_peer() {
    find("ping");
    let lab = with_disk();
    lab.run(0, "property set quorum-ping=10.77.0.253,10.77.0.254");
    let writer = lab.writer(91);
    let observers = lab.observers();
    lab.network.unplug(0);
    lab.wait_served_by(1);
    lab.wait_for_output(0, "status", "take over a volume: quorum-ping");
    lab.finish(writer, observers);
}

#[test]
fn failing_quorum_exec_blocks_takeover_but_does_not_demote() {
    let mut lab = Lab::new();
    let writer = lab.writer(92);
    let observers = lab.observers();
    let fit = lab.scratch().join("fit");
    lab.nodes[0].ok(&["property", "set", &format!("quorum-exec=/bin/test -e {}", fit.display())]);
    (0..2).for_each(|side| lab.wait_for_output(side, "quorum status", "exited with 1"));
    writer.wait_for(500, WAIT_TIMEOUT);
    assert_eq!(writer.sessions(), 1, "the Primary keeps its session");
    lab.kill(0);
    lab.wait_for_output(1, "status", "OFFLINE: [ alpha ]");
    pause(2 * LEASE);
    assert!(!lab.is_primary(1));
    fs::write(fit, "").expect("the directory is writable");
    lab.wait_served_by(1);
    lab.finish(writer, observers);
}

#[test]
fn node_with_two_of_three_votes_takes_over_alone() {
    let mut lab = Lab::unstarted().started_as_pair(&[]);
    lab.wait_for_output(0, "quorum votes bravo 9", "1 to 8");
    lab.run(0, "quorum votes bravo 2");
    lab.wait_for_output(1, "quorum status", "3 of 3");
    let writer = lab.writer(93);
    let observers = lab.observers();
    lab.kill(0);
    lab.wait_served_by(1);
    lab.wait_for_output(1, "quorum status", "alpha: MISSING");
    lab.wait_for_output(1, "quorum votes bravo 1", "bring back the missing members first");
    lab.finish(writer, observers);
}

//! `adjust --all-nodes`, while applications write.

use crate::harness::configuration::PORT;
use crate::harness::wait::until;
use crate::lab::{Lab, WAIT_TIMEOUT, spawn_with_input};
use shimai::model::state::ConnectionState;

#[track_caller]
fn assert_refused(lab: &Lab, line: &str, expected: &str) {
    let result = lab.nodes[0].shimai(&line.split(' ').collect::<Vec<_>>());
    assert!(result.exit != Some(0) && result.err.contains(expected), "{result:?}");
}

fn port(offset: u16) -> String {
    format!(":{}", PORT + offset)
}

#[test]
fn nodes_are_adjusted_together_or_not_at_all() {
    let lab = Lab::new();
    let writer = lab.writer(90);
    let observers = lab.observers();
    let [alpha, bravo, _] = &lab.nodes;
    alpha.edit_config("protocol C", "protocol B");
    assert_refused(&lab, "adjust --all-nodes data", "disagree about protocol; nothing was changed");
    assert_refused(&lab, "adjust --trial 5 data", "adjust --all-nodes data");
    alpha.edit_config("protocol B", "protocol C");
    bravo.edit_config("disk0.img", "other.img");
    assert_refused(&lab, "adjust --all-nodes data", "bravo answers: data is managed by the cluster");
    bravo.edit_config("other.img", "disk0.img");
    assert_eq!(lab.run(1, "adjust --all-nodes --plan data"), "");

    alpha.edit_config(&port(0), &port(1));
    bravo.edit_config(&port(0), &port(2));
    assert_refused(&lab, "adjust --all-nodes --trial 2 data", "all nodes were rolled back");
    lab.wait_in_sync();
    assert_eq!(lab.run(1, "adjust --all-nodes --plan data").matches("# addresses").count(), 2);

    bravo.edit_config(&port(2), &port(1));
    lab.run(1, "adjust --all-nodes data");
    assert_eq!(lab.run(0, "adjust --all-nodes --plan data"), "");
    assert!(lab.is_primary(0));
    lab.finish(writer, observers);
}

#[test]
fn trial_adjust_rolls_back_when_the_initiating_node_is_lost() {
    let mut lab = Lab::new();
    let writer = lab.writer(91);
    let observers = lab.observers();
    lab.nodes[0].edit_config(&port(0), &port(1));
    let mut requester = spawn_with_input(&lab.nodes[1], &["adjust", "--all-nodes", "--trial", "4", "data"], "");
    until("the change has broken the link", WAIT_TIMEOUT, || {
        let connection = lab.nodes[0].status().peers[0].connection;
        if connection < ConnectionState::Connected { Ok(()) } else { Err("the link is still up") }
    });
    lab.kill(1);
    assert!(!requester.wait().expect("it is our child").success());
    // Bravo restarts with the old addresses, to which alpha must have rolled back.
    lab.finish(writer, observers);
}

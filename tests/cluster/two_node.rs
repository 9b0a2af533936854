//! Tests of two-node failover with power fencing and no third vote. The survivor continues automatically.

use crate::harness::wait::until;
use crate::lab::{Lab, WAIT_TIMEOUT};
use std::fs;
use std::path::Path;

/// Starts a two-node cluster that serves the volume on alpha, with two-node failover armed.
pub(crate) fn pair() -> Lab {
    start_pair(Lab::unstarted())
}

/// Starts the nodes of `lab`, which do not run yet, as a two-node cluster that serves the volume on alpha, with
/// two-node failover armed.
pub(crate) fn start_pair(mut lab: Lab) -> Lab {
    let agents = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/tools").display().to_string();
    for side in 0..2 {
        lab.nodes[side].environment.push(("SHIMAI_FENCE_AGENTS", agents.clone()));
    }
    let dir = lab.scratch().display();
    let device = format!("stonith create switch fence_lab switches-power=yes pcmk_host_list=alpha,bravo folder={dir}");
    let lab = lab.started_as_pair(&[&device, "property set stonith-enabled=true"]);
    wait_until_armed(&lab);
    lab
}

fn wait_until_armed(lab: &Lab) {
    (0..2).for_each(|side| lab.wait_for_output(side, "quorum explain", "fences it and continues alone"));
}

/// Returns the names of the nodes powered off so far, one per line.
fn powered_off_nodes(lab: &Lab) -> String {
    fs::read_to_string(lab.scratch().join("switched")).unwrap_or_default()
}

#[test]
fn each_of_two_takes_over_when_the_other_is_lost() {
    let mut lab = pair();
    let writer = lab.writer(70);
    let observers = lab.observers();
    for (lost, left) in [(0, 1), (1, 0)] {
        lab.kill(lost);
        lab.wait_served_by(left);
        lab.recover(&writer);
        assert!(lab.is_primary(left), "the lost node returns as Secondary");
        wait_until_armed(&lab);
    }
    assert_eq!(powered_off_nodes(&lab), "alpha\nbravo\n");
    lab.finish(writer, observers);
}

#[test]
fn client_session_on_the_survivor_stays_open() {
    let mut lab = pair();
    let writer = lab.writer(71);
    let observers = lab.observers();
    let sessions = writer.sessions();
    lab.kill(1);
    writer.wait_for(1000, WAIT_TIMEOUT);
    assert!(lab.is_primary(0) && writer.sessions() == sessions, "{} sessions", writer.sessions());
    lab.finish(writer, observers);
}

#[test]
fn serving_node_wins_the_fencing_race_of_a_partitioned_pair() {
    let mut lab = pair();
    let writer = lab.writer(72);
    let observers = lab.observers();
    let sessions = writer.sessions();
    lab.network.unplug(1);
    until("bravo's power is cut", WAIT_TIMEOUT, || {
        if powered_off_nodes(&lab) == "bravo\n" { Ok(()) } else { Err(powered_off_nodes(&lab)) }
    });
    writer.wait_for(1000, WAIT_TIMEOUT);
    assert!(lab.is_primary(0) && writer.sessions() == sessions, "{} sessions", writer.sessions());
    // The daemon is already dead, but has not been reaped yet.
    lab.kill(1);
    lab.finish(writer, observers);
}

#[test]
fn primary_that_accepts_no_connection_is_not_fenced_by_its_outdated_peer() {
    let lab = pair();
    let writer = lab.writer(75);
    let observers = lab.observers();
    lab.network.drop_replication();
    lab.network.drop_at(0, &["-p", "tcp", "--dport", "7780"]);
    // bravo would fence after one lease period and the delay of 5 s.
    crate::pause(std::time::Duration::from_secs(10));
    assert_eq!(powered_off_nodes(&lab), "");
    writer.wait_for(100, WAIT_TIMEOUT);
    lab.network.heal();
    lab.finish(writer, observers);
}

#[test]
fn pair_with_a_broken_fence_device_suspends_io_until_confirmation() {
    let mut lab = pair();
    let writer = lab.writer(73);
    let observers = lab.observers();
    let sessions = writer.sessions();
    let broken = lab.scratch().join("broken");
    fs::write(&broken, "").expect("the directory is writable");
    lab.kill(1);
    until("alpha has tried to have bravo's power cut", WAIT_TIMEOUT, || {
        let history = lab.nodes[0].ok(&["stonith", "history"]);
        if history.contains("bravo") && history.contains("switch") { Ok(()) } else { Err(history) }
    });
    let answered = writer.acknowledged();
    crate::pause(std::time::Duration::from_secs(4));
    assert_eq!(writer.acknowledged(), answered, "no write may complete until bravo is known to be dead");
    assert!(lab.is_primary(0), "alpha stays Primary, since no other node can have taken over");
    until("the operator's confirmation is accepted", WAIT_TIMEOUT, || {
        let result = lab.nodes[0].shimai(&["stonith", "confirm", "bravo"]);
        if result.exit == Some(0) { Ok(()) } else { Err(result.err) }
    });
    writer.wait_for(1000, WAIT_TIMEOUT);
    assert_eq!(writer.sessions(), sessions, "the same session continues");
    fs::remove_file(broken).expect("the file exists");
    lab.finish(writer, observers);
}

#[test]
fn gracefully_stopped_node_of_a_pair_is_not_fenced() {
    let mut lab = pair();
    let writer = lab.writer(74);
    let observers = lab.observers();
    for ended in [1, 0] {
        lab.stop_daemon(ended);
        assert!(lab.is_primary(1 - ended), "the other one serves by now: {}", lab.summary());
        lab.wait_served_by(1 - ended);
        writer.wait_for(1000, WAIT_TIMEOUT);
        crate::pause(std::time::Duration::from_secs(3));
        assert_eq!(powered_off_nodes(&lab), "", "no node may have been fenced");
        lab.recover(&writer);
        wait_until_armed(&lab);
    }
    lab.finish(writer, observers);
}

//! Tests of two-node failover with power fencing and no third vote. The survivor continues automatically.

use crate::harness::wait::until;
use crate::lab::{Lab, PATIENCE};
use std::fs;
use std::path::Path;

/// Starts a two-node cluster that serves the volume on alpha, with two-node failover armed.
pub(crate) fn pair() -> Lab {
    begin_pair(Lab::apart())
}

/// The same, from nodes that do not run yet.
pub(crate) fn begin_pair(mut lab: Lab) -> Lab {
    let agents = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/tools").display().to_string();
    for side in 0..2 {
        lab.nodes[side].environment.push(("SHIMAI_FENCE_AGENTS", agents.clone()));
    }
    let folder = lab.scratch().display();
    let device =
        format!("stonith create switch fence_lab switches-power=yes pcmk_host_list=alpha,bravo folder={folder}");
    let lab = lab.begun_as_two(&[&device, "property set stonith-enabled=true"]);
    wait_until_armed(&lab);
    lab
}

fn wait_until_armed(lab: &Lab) {
    (0..2).for_each(|side| lab.wait_to_read(side, "quorum explain", "fences it and continues alone"));
}

/// Returns the names of the nodes powered off so far, one per line.
fn switched(lab: &Lab) -> String {
    fs::read_to_string(lab.scratch().join("switched")).unwrap_or_default()
}

#[test]
fn each_of_two_takes_over_when_the_other_is_lost() {
    let mut lab = pair();
    let (writer, witnesses) = (lab.writer(70), lab.witnesses());
    for (lost, left) in [(0, 1), (1, 0)] {
        lab.kill(lost);
        lab.wait_served_by(left);
        lab.recover(&writer);
        assert!(lab.is_primary(left), "who was lost comes back as the other one's copy");
        wait_until_armed(&lab);
    }
    assert_eq!(switched(&lab), "alpha\nbravo\n");
    lab.end(writer, witnesses);
}

#[test]
fn client_session_on_the_survivor_stays_open() {
    let mut lab = pair();
    let (writer, witnesses) = (lab.writer(71), lab.witnesses());
    let sessions = writer.sessions();
    lab.kill(1);
    writer.wait_for(1000, PATIENCE);
    assert!(lab.is_primary(0) && writer.sessions() == sessions, "{} sessions", writer.sessions());
    lab.end(writer, witnesses);
}

#[test]
fn serving_node_wins_the_fencing_race_of_a_partitioned_pair() {
    let mut lab = pair();
    let (writer, witnesses) = (lab.writer(72), lab.witnesses());
    let sessions = writer.sessions();
    lab.network.unplug(1);
    until("bravo's power is cut", PATIENCE, || if switched(&lab) == "bravo\n" { Ok(()) } else { Err(switched(&lab)) });
    writer.wait_for(1000, PATIENCE);
    assert!(lab.is_primary(0) && writer.sessions() == sessions, "{} sessions", writer.sessions());
    // The daemon is already dead, but has not been reaped yet.
    lab.kill(1);
    lab.end(writer, witnesses);
}

#[test]
fn pair_with_a_broken_fence_device_suspends_io_until_confirmation() {
    let mut lab = pair();
    let (writer, witnesses) = (lab.writer(73), lab.witnesses());
    let sessions = writer.sessions();
    let broken = lab.scratch().join("broken");
    fs::write(&broken, "").expect("the folder is ours");
    lab.kill(1);
    until("alpha has tried to have bravo's power cut", PATIENCE, || {
        let words = lab.nodes[0].ok(&["stonith", "history"]);
        if words.contains("bravo") && words.contains("switch") { Ok(()) } else { Err(words) }
    });
    let answered = writer.acknowledged();
    crate::pause(std::time::Duration::from_secs(4));
    assert_eq!(writer.acknowledged(), answered, "nobody knows whether bravo is dead");
    assert!(lab.is_primary(0), "what runs here stays: nobody can have followed");
    until("a person answers for it", PATIENCE, || {
        let answer = lab.nodes[0].shimai(&["stonith", "confirm", "bravo"]);
        if answer.exit == Some(0) { Ok(()) } else { Err(answer.err) }
    });
    writer.wait_for(1000, PATIENCE);
    assert_eq!(writer.sessions(), sessions, "the same session goes on");
    fs::remove_file(broken).expect("it is there");
    lab.end(writer, witnesses);
}

#[test]
fn gracefully_stopped_node_of_a_pair_is_not_fenced() {
    let mut lab = pair();
    let (writer, witnesses) = (lab.writer(74), lab.witnesses());
    for ended in [1, 0] {
        lab.end_daemon(ended);
        assert!(lab.is_primary(1 - ended), "the other one serves by now: {}", lab.described());
        lab.wait_served_by(1 - ended);
        writer.wait_for(1000, PATIENCE);
        crate::pause(std::time::Duration::from_secs(3));
        assert_eq!(switched(&lab), "", "it was not lost");
        lab.recover(&writer);
        wait_until_armed(&lab);
    }
    lab.end(writer, witnesses);
}

//! A configuration near the size limit costs no node its membership, and the leader not its term.
//!
//! An overloaded machine causes both, so the step `cluster-alone` runs these tests.

use crate::harness::wait::until;
use crate::lab::{ARBITER, Lab, WAIT_TIMEOUT};
use crate::store_faults::{store_of, wait_for_votes};
use crate::stores::member_number;
use std::fs;

#[test]
fn large_revisions_are_dropped_from_history_and_log_and_oversized_changes_are_refused() {
    let mut lab = Lab::new();
    let set = |name: &str, round: usize| {
        let value = format!("{name}={round}{}", "x".repeat(110 << 10));
        lab.nodes[0].shimai(&["node", "attribute", "alpha", &value])
    };
    for round in 0..24 {
        let result = set(&format!("v{}", round % 8), round);
        assert_eq!(result.exit, Some(0), "{}", result.err);
    }
    let refusal = set("surplus", 0).err;
    assert!(refusal.contains("the limit is 900 KiB"), "{refusal}");
    until("the arbiter has trimmed its history and compacted its log", WAIT_TIMEOUT, || {
        let revisions = lab.run(ARBITER, "config history").lines().count();
        let bytes = fs::metadata(store_of(&lab, ARBITER).join("log")).expect("a member has a log file").len();
        if revisions <= 9 && bytes < 12 << 20 { Ok(()) } else { Err(format!("{revisions} revisions, {bytes} bytes")) }
    });
    let saved = lab.scratch().join("saved").display().to_string();
    lab.run(0, &format!("config save {saved}"));
    lab.run(0, &format!("config load {saved} --replace"));
    lab.kill(ARBITER);
    lab.start(ARBITER);
    wait_for_votes(&mut lab, 3);
    assert_eq!(member_number(&lab, ARBITER), 3);
}

#[test]
fn chain_of_990_resources_loses_no_node_and_the_volume_fails_over() {
    let mut lab = Lab::new();
    let writer = lab.writer(395);
    let observers = lab.observers();
    let mut text = "property set enable-startup-probes=false\n".to_owned();
    text.extend(
        (0..990).map(|it| format!("resource create x{it} exec monitor=false start=true stop=true --disabled\n")),
    );
    for (first, then) in (0..990).zip(1..990) {
        text += &format!("constraint colocation add x{then} with x{first}\nconstraint order x{first} then x{then}\n");
    }
    let file = lab.scratch().join("chain");
    fs::write(&file, text).expect("the directory is writable");
    lab.run(0, &format!("--timeout 300 config load {}", file.display()));
    lab.run(0, "resource move data bravo --promoted");
    lab.wait_served_by(1);
    let timeline = lab.run(1, "timeline -1");
    assert!(!timeline.contains("is lost"), "{timeline}");
    lab.wait_in_sync();
    lab.kill(1);
    lab.wait_served_by(0);
    lab.finish(writer, observers);
}

//! Tests of `replace-daemon` under the cluster manager.

use crate::harness::network::inside;
use crate::harness::tools::run;
use crate::harness::wait::until;
use crate::lab::{ARBITER, CLONE, Lab, WAIT_TIMEOUT};
use std::fs;

const ADDRESS: &str = "10.77.0.100";

/// Replaces the daemons of these members in turn, and asserts that the volume, its address and its tenure stay on alpha.
fn replace_under_load(mut lab: Lab, sides: &[usize]) {
    lab.run(0, &format!("resource create address vip address={ADDRESS}/24 --with {CLONE}"));
    let has_address = |lab: &Lab| run(inside(&lab.nodes[0].namespace, "ip").args(["-o", "address"])).contains(ADDRESS);
    until("alpha has the address", WAIT_TIMEOUT, || if has_address(&lab) { Ok(()) } else { Err(lab.summary()) });
    let tenure = |lab: &Lab| {
        let text = fs::read_to_string(lab.nodes[0].run_dir().join("resume/data")).expect("alpha is Primary");
        serde_json::from_str::<serde_json::Value>(&text).unwrap()["record"]["grant"][1].as_u64().unwrap()
    };
    let logs = |lab: &Lab| lab.nodes.each_ref().map(|node| fs::read_to_string(node.log()).unwrap_or_default());
    let (writer, before, old_logs) = (lab.writer(44), tenure(&lab), logs(&lab));
    for &side in sides {
        lab.wait_for_output(side, "replace-daemon --dry-run", "can be replaced");
        lab.nodes[side].replace_daemon();
        assert!(lab.is_primary(0) && has_address(&lab), "{}", lab.summary());
        writer.wait_for(50, WAIT_TIMEOUT);
        lab.wait_in_sync();
        lab.wait_for_output(0, "status", "Started alpha");
    }
    assert_eq!(tenure(&lab), before);
    for (old, log) in old_logs.iter().zip(logs(&lab)) {
        let disruptions =
            [" is lost", "stop address", "demote data", "removed the address", "fencing it", "no quorum:"];
        let found = log[old.len()..].lines().find(|line| disruptions.iter().any(|text| line.contains(text)));
        assert_eq!(found, None);
    }
    let ledger = writer.stop();
    until("both disks are idle", WAIT_TIMEOUT, || {
        let is_idle = |side: usize| crate::harness::cluster::is_idle(&lab.nodes[side].status());
        if is_idle(0) && is_idle(1) { Ok(()) } else { Err(lab.summary()) }
    });
    for node in &lab.nodes[..2] {
        let block = crate::harness::load::BLOCK;
        ledger
            .check(node.name, |number| crate::harness::disks::read_at(&node.disks[0], number * block, block as usize));
    }
}

#[test]
fn replacing_every_member_moves_and_stops_nothing() {
    replace_under_load(Lab::new(), &[0, ARBITER, 1]);
}

#[test]
fn replacing_either_of_two_voters_fences_nothing() {
    replace_under_load(crate::two_node::pair(), &[1, 0]);
}

#[test]
fn replacement_is_refused_while_a_member_cannot_wait() {
    let mut lab = Lab::new();
    lab.kill(ARBITER);
    lab.wait_for_output(0, "replace-daemon", "is unreachable, or too old to wait");
    assert!(lab.is_primary(0));
}

//! Restarts under the cluster manager that a promotion outlasts: `replace-daemon`, and the conversion of a volume.

use crate::harness::network::inside;
use crate::harness::tools::run;
use crate::harness::wait::until;
use crate::lab::{ARBITER, CLONE, Lab, WAIT_TIMEOUT};
use crate::volume_lab::VolumeLab;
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
    let writer = lab.writer(44);
    let before = tenure(&lab);
    let old_logs = logs(&lab);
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

/// The promotion and the tenure that a block device of `data` on this node would belong to.
fn promotion(lab: &VolumeLab, side: usize) -> [u64; 2] {
    assert_eq!(lab.primary("data"), side);
    until("the node has recorded its promotion", WAIT_TIMEOUT, || {
        let text = fs::read_to_string(lab.nodes[side].run_dir().join("resume/data")).unwrap_or_default();
        let record = &serde_json::from_str::<serde_json::Value>(&text).unwrap_or_default()["record"];
        record["promotion"].as_u64().zip(record["grant"][1].as_u64()).map(Into::into).ok_or(text)
    })
}

fn assert_promotion_outlasts(lab: &mut VolumeLab, byte: u8, restart: impl FnOnce(&mut VolumeLab, usize)) {
    lab.fill("data", byte);
    let side = lab.primary("data");
    let before = promotion(lab, side);
    restart(lab, side);
    assert_eq!(lab.size_and_fill("data").1, byte);
    assert_eq!(promotion(lab, side), before);
}

fn replace(lab: &mut VolumeLab, side: usize) {
    lab.wait_for_output(side, "replace-daemon --dry-run", "can be replaced");
    lab.nodes[side].replace_daemon();
}

#[test]
fn promotion_of_a_single_copy_or_a_diskless_host_outlasts_a_replacement() {
    let mut lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 16M --copies 1 --nodes alpha --multi-copy");
    assert_promotion_outlasts(&mut lab, 1, replace);
    lab.ok(0, "volume add-copy data bravo");
    lab.ok(0, "volume add-copy data charlie --diskless");
    lab.ok(0, "volume move data charlie --force");
    assert_promotion_outlasts(&mut lab, 2, replace);
    assert_eq!(lab.primary("data"), 2);
    lab.assert_copies_equal("data");
}

#[test]
fn promotion_outlasts_conversions_and_then_a_replacement_with_three_copies() {
    let mut lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 16M --nodes alpha,bravo");
    for (byte, change) in (1..).zip(["convert data --multi-copy", "convert data --two-copy", "add-copy data charlie"]) {
        assert_promotion_outlasts(&mut lab, byte, |lab, _| drop(lab.ok(2, &format!("volume {change}"))));
        lab.wait_until_idle();
    }
    assert_promotion_outlasts(&mut lab, 4, replace);
    lab.wait_until_idle();
    lab.assert_copies_equal("data");
}

//! Volume commands while a node with a copy is down, and the return of that node.

use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use crate::volume_lab::{Rules, VolumeLab, items, under_both_rules};
use nix::sys::signal::Signal;
use std::path::Path;

const MIB: u64 = 1 << 20;

/// Creates a volume of 4 MiB that is filled with 2, and whose snapshot `one` is filled with 1.
fn create_with_snapshot(lab: &VolumeLab, name: &str, nodes: &str) {
    lab.ok(0, &format!("volume create {name} --size 4M --nodes {nodes}"));
    lab.fill(name, 1);
    lab.wait_until_idle();
    lab.ok(0, &format!("snapshot create {name} one"));
    lab.fill(name, 2);
}

fn lose(lab: &mut VolumeLab, side: usize) {
    lab.kill(side);
    lab.wait_for_members();
}

fn bravo_catches_up(mut lab: VolumeLab, nodes: &str) {
    ["grown", "back"].into_iter().for_each(|name| create_with_snapshot(&lab, name, nodes));
    lose(&mut lab, 1);
    for line in [
        "volume grow grown --size 8M",
        "snapshot rollback back one --yes",
        &format!("volume create new --size 2M --nodes {nodes}"),
        "volume grow new --size 6M",
        &format!("volume clone grown@one clone --nodes {nodes}"),
    ] {
        let output = lab.ok(0, line);
        assert!(output.contains("on bravo catches up"), "{line}: {output}");
    }
    lab.fill("new", 3);
    lab.open(lab.primary("grown"), "grown").write(7 * MIB, &[4; 4096]).unwrap();
    lab.start(1, None);
    lab.wait_for_members();
    lab.wait_until_idle();
    let expected = [("grown", 8, 2), ("back", 4, 1), ("new", 6, 3), ("clone", 4, 1)];
    expected.iter().for_each(|(name, ..)| lab.assert_copies_equal(name));
    // Of three copies, another may have been the second to get the snapshot of the rollback.
    let snapshots = lab.wait_for_second_parts(&["grown", "back"]);
    let own = snapshots.iter().filter(|it| items(&it["nodes"]).any(|node| node == "bravo")).count();
    assert!(own >= 2 && lab.pool_files(1).len() == 4 + own, "bravo has {:?} for {snapshots:?}", lab.pool_files(1));
    lose(&mut lab, 0);
    for (name, size, byte) in expected {
        assert_eq!(lab.size_and_fill(name), (size * MIB, byte), "{name}");
    }
    assert_eq!(lab.open(lab.primary("grown"), "grown").read(7 * MIB, 4096).unwrap()[0], 4);
}

fn absent_copy_catches_up_with_a_create_grow_clone_and_rollback(rules: Rules) {
    bravo_catches_up(VolumeLab::under(rules), "alpha,bravo");
}

#[test]
fn third_copy_catches_up_with_a_create_grow_clone_and_rollback() {
    bravo_catches_up(VolumeLab::new(), "alpha,bravo,charlie");
}

/// The replicas of a frozen daemon keep their old size, data and rules.
fn frozen_node_catches_up_although_it_still_runs_the_volumes(rules: Rules) {
    let lab = VolumeLab::under(rules);
    let expected = [("grown", 8, 2), ("back", 4, 1), ("wider", 4, 2)];
    expected.iter().for_each(|(name, ..)| create_with_snapshot(&lab, name, "alpha,bravo"));
    lab.node(1).signal(Signal::SIGSTOP);
    lab.ok(0, "volume grow grown --size 8M");
    lab.wait_for_output(0, "status", "Online: [ alpha charlie ]");
    lab.ok(0, "snapshot rollback back one --yes --force");
    let output = lab.ok(0, "volume add-copy wider charlie");
    assert_eq!(output.contains("multi-copy rules"), rules == Rules::Pair, "{output}");
    lab.node(1).signal(Signal::SIGCONT);
    lab.wait_for_members();
    lab.wait_until_idle();
    for (name, size, byte) in expected {
        lab.assert_copies_equal(name);
        assert_eq!(lab.size_and_fill(name), (size * MIB, byte), "{name}");
    }
}

fn copy_that_missed_a_rollback_is_neither_served_nor_deleted_while_it_is_the_last(rules: Rules) {
    let mut lab = VolumeLab::under(rules);
    create_with_snapshot(&lab, "data", "alpha,bravo");
    let old = lab.copies("data").remove(1);
    lose(&mut lab, 1);
    lab.ok(2, "snapshot rollback data one --yes --force");
    lab.kill(0);
    // The log lists alpha as online until bravo has restored the quorum.
    lab.start(1, None);
    lab.wait_for_output(2, "volume show data", "has old data");
    lab.refused(1, "primary --force data");
    assert!(lab.status(1, "data").is_err() && old.exists());
    lab.start(0, None);
    lab.wait_until_idle();
    lab.assert_copies_equal("data");
    assert!(lab.size_and_fill("data").1 == 1 && !old.exists());
}

fn copy_that_missed_a_rollback_is_taken_back_when_the_other_is_lost(rules: Rules) {
    let mut lab = VolumeLab::under(rules);
    create_with_snapshot(&lab, "data", "alpha,bravo");
    lose(&mut lab, 1);
    lab.ok(2, "snapshot rollback data one --yes --force");
    assert_eq!(lab.size_and_fill("data").1, 1);
    lab.kill(0);
    lab.start(1, None);
    lab.wait_for_output(1, "why data", "volume replace-disk data bravo --undo");
    lab.wait_for_members();
    lab.ok(1, "volume replace-disk data bravo --undo --yes");
    assert_eq!(lab.size_and_fill("data").1, 2);
    lab.start(0, None);
    lab.wait_for_output(1, "dstate data", "UpToDate/UpToDate");
    lab.wait_for_output(1, "why data", "volume import NAME --disk");
}

#[test]
fn force_of_a_copy_that_cannot_follow_a_grow_names_the_failing_step() {
    let mut lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 4M --nodes alpha,bravo");
    lab.wait_until_idle();
    let disk = lab.copies("data").remove(1);
    lose(&mut lab, 1);
    lab.ok(0, "volume grow data --size 8M");
    lab.kill(0);
    std::fs::rename(&disk, disk.with_extension("away")).unwrap();
    lab.start(1, None);
    lab.wait_for_members();
    let error = lab.refused(1, "primary --force data");
    assert!(error.contains("until that node has prepared its disk"), "{error}");
}

fn wait_for_log(lab: &VolumeLab, side: usize, text: &str) {
    let has_text = || std::fs::read_to_string(lab.node(side).log()).is_ok_and(|log| log.contains(text));
    until(text, WAIT_TIMEOUT, || has_text().then_some(()).ok_or("it is not in the log"));
}

/// Waits until a node serves `data` with 8 MiB, of which the second half is zeroed.
fn assert_is_grown_with_zeroes(lab: &VolumeLab, side: usize, fill: u8) {
    until("the grown volume", WAIT_TIMEOUT, || match (lab.primary("data"), lab.size_and_fill("data")) {
        found if found == (side, (8 * MIB, fill)) => Ok(()),
        found => Err(format!("{found:?}")),
    });
    let added = lab.open(side, "data").read(4 * MIB, 4 << 20).unwrap();
    assert_eq!(added.iter().position(|byte| *byte != 0), None);
}

fn forced_copy_repeats_a_grow_that_it_missed_before_the_loss_of_the_other(rules: Rules) {
    let mut lab = VolumeLab::under(rules);
    lab.ok(0, "volume create data --size 4M --nodes alpha,bravo");
    lab.fill("data", 1);
    lab.wait_until_idle();
    lose(&mut lab, 1);
    lab.ok(0, "volume grow data --size 8M");
    // Without its replica, bravo prepares its disk but makes no handshake.
    lab.ok(0, "node standby bravo");
    lab.start(1, None);
    wait_for_log(&lab, 1, "prepare-host: done");
    lab.kill(0);
    lab.wait_for_output(1, "timeline -1", "Node alpha is lost");
    lab.ok(1, "node unstandby bravo");
    lab.ok(1, "primary --force --yes data");
    assert_is_grown_with_zeroes(&lab, 1, 1);
}

#[test]
fn copy_that_missed_a_grow_in_a_split_brain_is_kept_with_zeroes_in_the_added_range() {
    let mut lab = VolumeLab::under(Rules::Pair);
    lab.ok(0, "volume create data --size 4M --nodes alpha,bravo");
    lab.wait_until_idle();
    lose(&mut lab, 1);
    lab.ok(0, "volume grow data --size 8M");
    lab.fill("data", 3);
    [0, 2].into_iter().for_each(|side| lab.kill(side));
    lab.start(1, None);
    lab.wait_for_output(1, "cluster promote data --alone alpha charlie", "outside the cluster");
    lab.fill("data", 9);
    lab.ok(1, "cluster resume");
    [0, 2].into_iter().for_each(|side| lab.start(side, None));
    wait_for_log(&lab, 1, "split brain");
    for line in ["node standby alpha --wait", "primary --force --yes data", "node unstandby alpha"] {
        lab.ok(1, line);
    }
    lab.wait_for_output(0, "status data", "data role:Secondary");
    lab.ok(1, "split-brain resolve data --keep bravo");
    assert_is_grown_with_zeroes(&lab, 1, 9);
    lab.wait_until_idle();
    lab.assert_copies_equal("data");
}

#[test]
fn split_brain_resolve_refuses_to_discard_the_only_in_sync_copy_while_it_serves() {
    let mut lab = VolumeLab::under(Rules::Pair);
    lab.ok(0, "volume create data --size 4M --nodes alpha,bravo");
    lab.wait_until_idle();
    lose(&mut lab, 1);
    lab.fill("data", 3);
    let error = lab.refused(0, "split-brain resolve data --keep bravo");
    assert!(error.contains("shimai node standby alpha"), "{error}");
    assert_eq!(lab.size_and_fill("data").1, 3);
}

#[test]
fn writes_made_alone_after_a_missed_rollback_are_kept_for_the_operator() {
    let mut lab = VolumeLab::new();
    create_with_snapshot(&lab, "data", "alpha,bravo");
    let old = lab.copies("data").remove(1);
    lose(&mut lab, 1);
    lab.ok(2, "snapshot rollback data one --yes --force");
    [0, 2].into_iter().for_each(|side| lab.kill(side));
    lab.start(1, None);
    lab.wait_for_output(1, "cluster promote data --alone alpha charlie", "outside the cluster");
    lab.fill("data", 9);
    lab.ok(1, "cluster resume");
    [0, 2].into_iter().for_each(|side| lab.start(side, None));
    lab.wait_for_output(2, "volume show data", "was promoted outside the cluster");
    assert_eq!((lab.size_and_fill("data").1, std::fs::read(old).unwrap()[0]), (1, 9));
    lab.ok(2, "volume replace-disk data bravo");
    lab.wait_until_idle();
    lab.assert_copies_equal("data");
}

#[test]
fn writes_made_alone_on_a_removed_copy_are_kept_until_its_disk_is_imported() {
    let mut lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 4M --nodes alpha,bravo");
    lab.fill("data", 1);
    let old = lab.copies("data").remove(1);
    lose(&mut lab, 1);
    lab.ok(2, "volume replace-copy data bravo charlie");
    [0, 2].into_iter().for_each(|side| lab.kill(side));
    lab.start(1, None);
    lab.wait_for_output(1, "cluster promote data --alone alpha charlie", "outside the cluster");
    lab.fill("data", 9);
    lab.ok(1, "cluster resume");
    [0, 2].into_iter().for_each(|side| lab.start(side, None));
    lab.wait_for_output(2, "status", "was promoted outside the cluster, so it may have writes that data lacks");
    let id = old.file_stem().unwrap().to_str().unwrap().strip_prefix("data-").unwrap();
    lab.ok(1, &format!("volume import saved --disk {id} --force"));
    assert_eq!(["data", "saved"].map(|name| lab.size_and_fill(name).1), [1, 9]);
}

#[test]
fn pair_is_converted_without_its_crashed_primary_and_back_with_it() {
    let mut lab = VolumeLab::new();
    create_with_snapshot(&lab, "data", "alpha,bravo");
    let lost = lab.primary("data");
    let disks = lab.copies("data");
    lose(&mut lab, lost);
    assert!(lab.ok(2, "volume convert data --multi-copy").contains("multi-copy rules"));
    lab.fill("data", 3);
    lab.start(lost, None);
    lab.wait_until_idle();
    lab.assert_copies_equal("data");
    lab.wait_for_output(2, "volume convert data --two-copy", "two-copy rules again");
    lab.wait_until_idle();
    assert_eq!((lab.size_and_fill("data").1, lab.copies("data")), (3, disks));
}

fn survivor_of_two_nodes_grows_and_creates_volumes(rules: Rules) {
    let mut lab = VolumeLab::with_nodes(2).with_rules(rules);
    let agents = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/tools").display().to_string();
    for side in 0..2 {
        lab.kill(side);
        lab.nodes[side].environment.push(("SHIMAI_FENCE_AGENTS", agents.clone()));
        lab.start(side, None);
    }
    lab.wait_for_members();
    let dir = lab.scratch().display();
    lab.ok(0, &format!("stonith create switch fence_lab switches-power=yes pcmk_host_list=alpha,bravo folder={dir}"));
    lab.ok(0, "property set stonith-enabled=true");
    create_with_snapshot(&lab, "data", "alpha,bravo");
    (0..2).for_each(|side| lab.wait_for_output(side, "quorum explain", "fences it and continues alone"));
    let lost = lab.primary("data");
    lose(&mut lab, lost);
    assert_eq!(lab.size_and_fill("data").1, 2);
    lab.ok(1 - lost, "volume grow data --size 8M");
    lab.ok(1 - lost, "volume create new --size 2M");
    lab.fill("new", 3);
    lab.start(lost, None);
    lab.wait_for_members();
    lab.wait_until_idle();
    ["data", "new"].into_iter().for_each(|name| lab.assert_copies_equal(name));
}

under_both_rules!(
    forced_copy_repeats_a_grow_that_it_missed_before_the_loss_of_the_other,
    absent_copy_catches_up_with_a_create_grow_clone_and_rollback,
    frozen_node_catches_up_although_it_still_runs_the_volumes,
    copy_that_missed_a_rollback_is_neither_served_nor_deleted_while_it_is_the_last,
    copy_that_missed_a_rollback_is_taken_back_when_the_other_is_lost,
    survivor_of_two_nodes_grows_and_creates_volumes,
);

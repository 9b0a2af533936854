//! Discarded disks that have the last good data: after a rollback, and during `replace-disk`.

use crate::checksums::{BLOCK, create, damage};
use crate::crash_rig::disk::{Disk, Health};
use crate::harness::disks::read_at;
use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use crate::snapshot_transfers::parts_in;
use crate::volume_lab::{NAMES, Rules, VolumeLab, under_both_rules};

#[test]
fn rollback_of_three_damaged_copies_can_be_undone_at_once() {
    let lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 4M --copies 3");
    lab.ok(0, "snapshot create data one");
    lab.fill("data", 7);
    lab.copies("data").iter().zip(1..).for_each(|(disk, block)| damage(disk, block));
    lab.ok(0, "snapshot rollback data one --yes --force");
    lab.ok(0, "snapshot rollback data before-rollback-1 --yes");
    assert_eq!(lab.size_and_fill("data").1, 7);
    lab.wait_until_idle();
}

#[test]
fn rollback_gives_up_no_block_that_an_absent_node_has() {
    let mut lab = VolumeLab::new();
    let (primary, disks) = create(&lab, "--size 4M");
    lab.ok(2, "snapshot create data one");
    lab.fill("data", 8);
    lab.kill(1 - primary);
    lab.wait_for_members();
    damage(&disks[primary], 3);
    damage(&parts_in(&lab, &lab.pool_directory(primary))[0], 5);
    let refusal = lab.refused(2, "snapshot rollback data one --yes");
    assert!(refusal.contains(&format!("may be intact on {}", NAMES[1 - primary])), "{refusal}");
    lab.ok(2, "snapshot rollback data one --yes --force");
    lab.start(1 - primary, None);
    until("the old disk is deleted", WAIT_TIMEOUT, || (!disks[1 - primary].exists()).then_some(()).ok_or("not yet"));
    assert!(lab.open(primary, "data@before-rollback-1").read(3 * BLOCK, 4096).unwrap() == vec![8; 4096]);
}

#[test]
fn rollback_gives_up_no_block_that_a_failed_disk_has() {
    let lab = VolumeLab::new();
    let (primary, _) = create(&lab, "--size 4M");
    lab.ok(2, "snapshot create data one");
    let parts = [primary, 1 - primary].map(|side| parts_in(&lab, &lab.pool_directory(side)).remove(0));
    damage(&parts[0], 5);
    let failed = Disk::over(&parts[1], 1);
    failed.set(Health::Dead);
    lab.ok(1 - primary, "detach data");
    lab.fill("data", 8);
    lab.wait_for_output(2, "status", &format!("has no disk on {}", NAMES[1 - primary]));
    let refusal = lab.refused(2, "snapshot rollback data one --yes");
    assert!(refusal.contains(&format!("on the failed storage of {}", NAMES[1 - primary])), "{refusal}");
    failed.set(Health::Healthy);
    lab.ok(2, "snapshot rollback data one --yes");
    assert_eq!(lab.size_and_fill("data").1, 7);
}

#[test]
fn old_disk_stays_while_the_snapshot_that_replaces_it_has_lost_its_checksums() {
    let mut lab = VolumeLab::new();
    let (primary, disks) = create(&lab, "--size 4M");
    lab.ok(2, "snapshot create data one");
    lab.kill(1 - primary);
    lab.wait_for_members();
    lab.ok(2, "snapshot rollback data one --yes --force");
    // The last block has the anchor, and the table lies before it.
    let blocks = std::fs::metadata(&disks[primary]).unwrap().len() / BLOCK;
    ((4 << 20) / BLOCK..blocks - 1).for_each(|block| damage(&disks[primary], block));
    lab.start(1 - primary, None);
    lab.wait_for_output(1 - primary, "status", "may have the blocks that are damaged in data@before-rollback-1");
    assert!(disks[1 - primary].exists());
}

#[test]
fn removed_copy_stays_while_it_has_the_only_intact_block() {
    let lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 4M --copies 3");
    lab.wait_until_idle();
    lab.fill("data", 7);
    let primary = lab.primary("data");
    let disks = lab.copies("data");
    let removed = (primary + 1) % 3;
    let other = (primary + 2) % 3;
    [primary, other].into_iter().for_each(|side| damage(&disks[side], 9));
    lab.ok(primary, &format!("volume remove-copy data {} --no-wait", NAMES[removed]));
    lab.wait_for_output(primary, "status", &format!("the old disk {} may have", disks[removed].display()));
    lab.open(primary, "data").write(9 * BLOCK, &read_at(&disks[removed], 9 * BLOCK, 4096)).unwrap();
    // The times of scrubs have a resolution of one second.
    until("a verify releases the old disk", WAIT_TIMEOUT, || {
        lab.node(primary).shimai(&["verify", "--wait", "data"]);
        lab.check_idle()
    });
    assert_eq!((lab.size_and_fill("data").1, disks[removed].exists()), (7, false));

    lab.ok(0, "volume create plain --size 5M --copies 3 checksums=off");
    lab.wait_until_idle();
    lab.ok(0, "volume remove-copy plain charlie");
    lab.wait_until_idle();
}

fn replaced_disk_is_taken_back_and_the_lost_primary_keeps_its_later_writes(rules: Rules) {
    let mut lab = VolumeLab::under(rules);
    let (primary, disks) = create(&lab, "--size 16M c-plan-ahead=0 resync-rate=250k c-max-rate=250k");
    (1..16).for_each(|mib| lab.open(primary, "data").write(mib << 20, &vec![7; 1 << 20]).unwrap());
    let other = 1 - primary;
    let replace = format!("volume replace-disk data {}", NAMES[1 - primary]);
    lab.ok(other, &replace);
    lab.wait_for_output(other, "cstate data", "SyncTarget");
    lab.fill("data", 8);
    let undo = format!("{replace} --undo --yes");
    assert!(lab.refused(other, &undo).contains("an online copy is in sync"));
    lab.kill(primary);
    lab.wait_for_output(other, "why data", &format!("{replace} --undo"));
    lab.wait_for_members();
    assert!(lab.refused(other, "primary --force data").contains("--yes"));
    assert!(lab.refused(2, &undo).contains("run this command there"));
    lab.ok(other, &undo);
    assert_eq!((lab.size_and_fill("data").1, &lab.copies("data")[other]), (7, &disks[other]));

    lab.ok(other, "volume set data c-plan-ahead= resync-rate= c-max-rate=");
    lab.start(primary, None);
    let id = disks[primary].file_stem().unwrap().to_str().unwrap().trim_start_matches("data-");
    lab.wait_for_output(other, "dstate data", "UpToDate/UpToDate");
    lab.wait_for_output(other, "why data", &format!("volume import NAME --disk {id} --force"));
    assert_eq!(read_at(&disks[primary], 0, 1), [8]);
    lab.ok(primary, &format!("volume import later --disk {id} --force --nodes {}", NAMES[primary]));
    assert_eq!(lab.size_and_fill("later").1, 8);
    lab.ok(primary, "volume delete later --yes --force");
    lab.wait_until_idle();
    lab.assert_copies_equal("data");
}

under_both_rules!(replaced_disk_is_taken_back_and_the_lost_primary_keeps_its_later_writes);

//! Damaged blocks in snapshots: exports, the scrub, clones, rollbacks and transfers.

use crate::checksums::{assert_only_unreadable, create, damage, wait_for_view_of, wait_until_healed};
use crate::crash_rig::disk::Disk;
use crate::harness::disks::{read_at, write_at};
use crate::harness::wait::{LONG, SHORT, until};
use crate::pools::FileSystem;
use crate::snapshot_transfers::parts_in;
use crate::volume_lab::{Rules, VolumeLab, under_both_rules};
use std::path::{Path, PathBuf};

fn part(lab: &VolumeLab, side: usize) -> PathBuf {
    parts_in(lab, &lab.pool_directory(side)).remove(0)
}

fn assert_intact(disk: &Path) {
    assert!(read_at(disk, 0, 1 << 20) == vec![7; 1 << 20], "{} is damaged", disk.display());
}

/// Waits for the warning about the blocks that alpha has healed in the snapshot `one`, and follows its advice until it has ended.
fn verify_after_healing(lab: &VolumeLab) {
    lab.wait_for_output(2, "status", "the disk on alpha has returned damaged blocks of the snapshot one");
    until("a verify has ended the warnings", LONG, || {
        let verified = lab.node(2).shimai(&["verify", "--wait", "data"]);
        let status = lab.ok(2, "status");
        if verified.exit == Some(0) && !status.contains("has returned damaged") {
            Ok(())
        } else {
            Err(format!("{verified:?}\n{status}"))
        }
    });
    lab.ok(2, "wait");
}

fn snapshot_heals_from_its_other_part_for_an_export_a_clone_and_a_rollback(rules: Rules) {
    let lab = VolumeLab::under(rules);
    let (_, disks) = create(&lab, "--size 4M");
    (0..2).for_each(|side| damage(&disks[side], side as u64));
    lab.ok(2, "snapshot create data one");
    lab.fill("data", 8);
    let parts = [0, 1].map(|side| part(&lab, side));
    let damage_both = || (0..2).for_each(|side| damage(&parts[side], 10 + side as u64));
    damage_both();
    for (side, part) in parts.iter().enumerate() {
        assert!(lab.open(side, "data@one").read(0, 1 << 20).unwrap() == vec![7; 1 << 20]);
        assert_intact(part);
    }
    lab.wait_for_output(2, "timeline -1", "in the snapshot one");
    verify_after_healing(&lab);
    for (volume, command) in [
        ("plain", "volume clone data@one plain --nodes alpha,bravo checksums=off"),
        ("remote", "volume clone data@one remote --copies 1 --nodes charlie --size 6M"),
        ("data", "snapshot rollback data one --yes"),
    ] {
        damage_both();
        lab.ok(2, command);
        assert_eq!(lab.size_and_fill(volume).1, 7, "{volume}");
    }
    assert!(lab.open(2, "remote").read(4 << 20, 1 << 20).unwrap() == vec![0; 1 << 20]);
    lab.wait_until_idle();
    lab.ok(2, "verify --wait data");
    [lab.copies("data"), lab.copies("plain")].concat().iter().for_each(|disk| assert_intact(disk));
}

under_both_rules!(snapshot_heals_from_its_other_part_for_an_export_a_clone_and_a_rollback);

#[test]
fn export_of_an_unreadable_part_serves_the_intact_blocks_of_another() {
    let lab = VolumeLab::new();
    create(&lab, "--size 4M");
    lab.ok(2, "snapshot create data one");
    lab.fill("data", 8);
    damage(&part(&lab, 1), 9);
    // A directory can be neither read nor healed, and does not count as missing.
    let unreadable = part(&lab, 0);
    let link = lab.pool_directory(0).join("link");
    std::os::unix::fs::symlink(".", &link).unwrap();
    std::fs::rename(link, unreadable).unwrap();
    assert_only_unreadable(&lab, 0, "data@one", 9);
    assert_eq!(lab.open(0, "data@one").read(3584, 1024).unwrap(), vec![7; 1024]);
}

#[test]
fn block_that_no_part_has_stays_unreadable_through_a_transfer_and_a_rollback() {
    let lab = VolumeLab::new();
    create(&lab, "--size 4M");
    lab.ok(2, "snapshot create data one");
    lab.fill("data", 8);
    for side in 0..2 {
        [9, 20 + side as u64].into_iter().for_each(|block| damage(&part(&lab, side), block));
    }
    assert_only_unreadable(&lab, 0, "data@one", 9);
    lab.ok(2, "volume replace-copy data bravo charlie");
    [20, 21].into_iter().for_each(|block| wait_until_healed(&part(&lab, 2), block));
    assert_only_unreadable(&lab, 2, "data@one", 9);
    let refusal = lab.refused(2, "volume clone data@one plain checksums=off");
    assert!(refusal.contains("the block at byte 36864 of the snapshot is damaged"), "{refusal}");
    lab.ok(2, "snapshot rollback data one --yes");
    assert_only_unreadable(&lab, lab.primary("data"), "data", 9);
}

/// Takes the snapshot `one` of a new volume, and gives each of its parts bad sectors in these blocks.
fn snapshot_with_bad_sectors(lab: &VolumeLab, options: &str, blocks: [&[u64]; 2]) -> [Disk; 2] {
    create(lab, options);
    lab.ok(2, "snapshot create data one");
    lab.fill("data", 8);
    [0, 1].map(|side| {
        Disk::with_bad_sectors(&part(lab, side), 1, &Vec::from_iter(blocks[side].iter().map(|it| it * 4096)))
    })
}

#[test]
fn bad_sectors_in_all_parts_cost_only_the_block_that_none_can_read() {
    let lab = VolumeLab::new();
    let _disks = snapshot_with_bad_sectors(&lab, "--size 4M", [&[8, 9, 1023], &[9, 10]]);
    lab.ok(2, "volume clone data@one remote --copies 1 --nodes charlie");
    assert_only_unreadable(&lab, 2, "remote", 9);
    lab.ok(2, "snapshot rollback data one --yes");
    assert_only_unreadable(&lab, lab.primary("data"), "data", 9);
    (0..2).for_each(|side| assert_only_unreadable(&lab, side, "data@one", 9));
}

#[test]
fn rollback_without_checksums_is_refused_for_a_block_that_no_part_can_read() {
    let lab = VolumeLab::new();
    let _disks = snapshot_with_bad_sectors(&lab, "--size 4M checksums=off", [&[3, 9], &[5, 9]]);
    let refusal = lab.refused(2, "snapshot rollback data one --yes");
    assert!(refusal.contains("the block at byte 36864 of the snapshot is damaged"), "{refusal}");
    assert_eq!(lab.size_and_fill("data").1, 8);
}

#[test]
fn scrub_reports_a_damaged_snapshot_over_a_restart_and_heals_it_when_a_node_returns() {
    let mut lab = VolumeLab::new();
    create(&lab, "--size 4M");
    lab.ok(2, "snapshot create data one");
    lab.fill("data", 8);
    lab.kill(1);
    lab.wait_for_members();
    damage(&part(&lab, 0), 9);
    let warning = "the snapshot one on alpha has damaged blocks that no node could heal: 1, the first at byte 36864";
    lab.ok(2, "volume set data scrub-interval=1s");
    lab.wait_for_output(2, "why data", warning);
    lab.wait_for_output(2, "timeline -1", "cannot be healed on alpha");
    lab.ok(2, "volume set data scrub-interval=off");
    lab.kill(0);
    lab.start(0, None);
    lab.wait_for_output(2, "why data", warning);
    lab.start(1, None);
    wait_until_healed(&part(&lab, 0), 9);
    verify_after_healing(&lab);
}

#[test]
fn copies_heal_each_other_after_a_rollback_by_reflink() {
    let file_system = FileSystem::mount("mkfs.xfs", 320 << 20);
    let lab = VolumeLab::new();
    let directory = file_system.path().join("pool");
    lab.ok(0, &format!("pool create files --dir {}", directory.display()));
    create(&lab, "--size 4M --pool files");
    lab.ok(2, "snapshot create data one");
    parts_in(&lab, &directory).iter().zip([3, 5]).for_each(|(part, block)| damage(part, block));
    lab.ok(2, "snapshot rollback data one --yes");
    lab.wait_until_idle();
    assert_eq!(lab.size_and_fill("data").1, 7);
    lab.ok(2, "verify --wait data");
    lab.copies("data").iter().for_each(|disk| assert_intact(disk));
    lab.wait_for_output(2, "timeline -1", "damaged blocks of data/0 healed");
}

#[test]
fn clone_and_rollback_report_the_bad_block_of_their_snapshot_before_any_read() {
    let file_system = FileSystem::mount("mkfs.xfs", 320 << 20);
    for has_reflinks in [false, true] {
        let lab = VolumeLab::new();
        let directory = file_system.path().join("pool");
        lab.ok(0, &format!("pool create files --dir {}", directory.display()));
        create(&lab, if has_reflinks { "--size 4M --pool files" } else { "--size 4M" });
        lab.ok(2, "snapshot create data one");
        lab.fill("data", 8);
        let parts = if has_reflinks { parts_in(&lab, &directory) } else { vec![part(&lab, 0), part(&lab, 1)] };
        parts.iter().for_each(|part| damage(part, 9));
        assert!(lab.refused(2, "verify --wait data").contains("data@one"));
        for (volume, command) in [("copy", "volume clone data@one copy"), ("data", "snapshot rollback data one --yes")]
        {
            for line in [&format!("{command} --dry-run"), command] {
                let result = lab.node(2).shimai(&Vec::from_iter(line.split(' ')));
                let is_warned = (result.out.clone() + &result.err).contains("data@one has damaged blocks");
                assert!(result.exit == Some(0) && is_warned, "{result:?}");
            }
            wait_for_view_of(&lab, volume, "bad-blocks", 1);
            assert_only_unreadable(&lab, lab.primary(volume), volume, 9);
            lab.fill(volume, 8);
            wait_for_view_of(&lab, volume, "bad-blocks", 0);
        }
    }
}

#[test]
fn clone_with_one_copy_by_reflink_is_healed_before_its_origin_is_deleted() {
    let file_system = FileSystem::mount("mkfs.xfs", 320 << 20);
    let lab = VolumeLab::new();
    let directory = file_system.path().join("pool");
    lab.ok(0, &format!("pool create files --dir {}", directory.display()));
    create(&lab, "--size 4M --pool files");
    lab.ok(2, "snapshot create data one");
    lab.fill("data", 8);
    parts_in(&lab, &directory).iter().zip([3, 5]).for_each(|(part, block)| damage(part, block));
    lab.ok(2, "volume clone data@one single --copies 1 --nodes alpha");
    lab.ok(2, "volume delete data --yes --force");
    assert_eq!(lab.size_and_fill("single").1, 7);
}

#[test]
fn clone_and_backup_give_up_no_block_that_an_offline_part_has() {
    let mut lab = VolumeLab::new();
    create(&lab, "--size 4M");
    lab.ok(2, "snapshot create data one");
    lab.fill("data", 8);
    lab.kill(1);
    lab.wait_for_members();
    damage(&part(&lab, 0), 9);
    for nodes in ["alpha,charlie", "alpha --copies 1", "charlie --copies 1"] {
        let refusal = lab.refused(2, &format!("volume clone data@one copy --nodes {nodes}"));
        assert!(refusal.contains("may be intact on bravo"), "{refusal}");
    }
    let backup = format!("backup data@one {}", lab.backup_location("backups"));
    lab.refused(0, &backup);
    lab.ok(2, "volume clone data@one forced --copies 1 --nodes alpha --force");
    assert_only_unreadable(&lab, 0, "forced", 9);
    lab.start(1, None);
    lab.wait_for_members();
    lab.ok(2, "volume clone data@one copy --copies 1 --nodes alpha");
    assert_eq!(lab.size_and_fill("copy").1, 7);
    lab.ok(0, &backup);
}

#[test]
fn clone_and_rollback_give_up_no_block_of_a_copy_that_has_missed_the_snapshot() {
    let mut lab = VolumeLab::new();
    let (_, disks) = create(&lab, "--size 4M");
    lab.kill(1);
    lab.wait_for_members();
    assert_eq!(lab.primary("data"), 0);
    damage(&disks[0], 9);
    lab.ok(2, "snapshot create data one");
    for command in ["volume clone data@one copy --copies 1 --nodes alpha", "snapshot rollback data one --yes"] {
        let refusal = lab.refused(2, command);
        assert!(refusal.contains("may be intact on bravo"), "{refusal}");
    }
    lab.start(1, None);
    lab.wait_for_members();
    lab.ok(2, "volume clone data@one copy --copies 1 --nodes alpha");
    assert_eq!(lab.size_and_fill("copy").1, 7);
}

/// Zeroes all that follows the 4 MiB of data in a part.
fn lose_checksums(part: &Path) {
    write_at(part, 4 << 20, &vec![0; part.metadata().unwrap().len() as usize - (4 << 20)]);
}

#[test]
fn lost_checksums_of_a_snapshot_are_reported_and_recovered_from_any_other_part() {
    let mut lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 4M --copies 3");
    lab.wait_until_idle();
    lab.fill("data", 7);
    lab.ok(0, "snapshot create data one");
    let parts = [0, 1].map(|side| part(&lab, side));
    let damage_both = || {
        for part in &parts {
            lose_checksums(part);
            damage(part, 9);
        }
    };
    damage_both();
    assert!(lab.open(0, "data@one").read(0, 1 << 20).unwrap() == vec![7; 1 << 20]);
    lab.ok(0, "volume clone data@one copy --copies 1 --nodes bravo");
    assert_intact(&lab.copies("copy")[0]);
    for node in ["alpha", "bravo"] {
        lab.wait_for_output(0, "timeline -1", &format!("healed on {node}: the checksums of the snapshot one"));
    }

    lab.kill(2);
    lab.wait_for_members();
    damage_both();
    assert!(lab.open(0, "data@one").read(9 * 4096, 4096).is_err(), "a damaged block was served unchecked");
    lab.wait_for_output(1, "status", "the snapshot one on alpha has lost checksums");
    let clone = "volume clone data@one unchecked --nodes alpha,bravo";
    assert!(lab.refused(0, clone).contains("has lost checksums on every online node"));
    lab.wait_for_output(0, &format!("{clone} --force"), "unchecked");
    let primary = lab.primary("unchecked");
    assert!(lab.open(primary, "unchecked").read(0, 4096).is_err());
    lab.refused(primary, "verify --wait unchecked");
    lab.ok(primary, "repair unchecked --from alpha");
    assert_eq!(lab.first_byte(primary, "unchecked"), 7);
    lab.wait_for_output(0, "volume delete unchecked --yes", "deleted");
    lab.start(2, None);
    verify_after_healing(&lab);
    assert!(lab.open(0, "data@one").read(0, 1 << 20).unwrap() == vec![7; 1 << 20]);
}

#[test]
fn verify_heals_snapshots_and_fails_for_one_that_stays_damaged() {
    let lab = VolumeLab::new();
    create(&lab, "--size 4M");
    lab.ok(2, "snapshot create data one");
    lab.fill("data", 8);
    let parts = [0, 1].map(|side| part(&lab, side));
    lose_checksums(&parts[1]);
    damage(&parts[1], 9);
    let output = lab.ok(2, "verify --wait data");
    assert!(output.contains("data@one on bravo: damaged blocks that were healed: 1"), "{output}");
    assert_intact(&parts[1]);
    lose_checksums(&parts[0]);
    parts.iter().for_each(|part| damage(part, 9));
    assert!(lab.refused(0, "verify --wait data").contains("damaged or unreadable: data@one"));
    assert_only_unreadable(&lab, 0, "data@one", 9);
}

#[test]
fn verify_recovers_the_checksums_of_a_snapshot_with_a_bad_sector_in_its_anchor() {
    let lab = VolumeLab::new();
    create(&lab, "--size 4M");
    lab.ok(2, "snapshot create data one");
    let path = part(&lab, 0);
    let anchor = path.metadata().unwrap().len() - 4096;
    let _disk = Disk::with_bad_sectors(&path, 1, &[anchor]);
    let output = lab.ok(2, "verify --wait data");
    assert!(output.contains("data@one on alpha: verify found no damage"), "{output}");
    assert!(read_at(&path, anchor, 4096) != [0; 4096], "the block has no new anchor");
}

#[test]
fn block_that_no_part_has_is_healed_from_the_unchanged_volume() {
    let lab = VolumeLab::new();
    create(&lab, "--size 4M");
    lab.ok(2, "snapshot create data one");
    (0..2).for_each(|side| damage(&part(&lab, side), 9));
    lab.ok(2, "verify --wait data");
    (0..2).for_each(|side| assert_intact(&part(&lab, side)));
}

#[test]
fn deleted_volume_leaves_no_records_of_its_snapshots() {
    let lab = VolumeLab::new();
    create(&lab, "--size 4M");
    lab.ok(2, "snapshot create data one");
    let file = lab.pool_directory(0).join("../../snapshot-scrubs.json");
    until("the part is recorded", SHORT, || if file.exists() { Ok(()) } else { Err("there is no file".to_owned()) });
    lab.ok(2, "volume delete data --yes --force");
    until("the record is gone", SHORT, || std::fs::read_to_string(&file).map_or(Ok(()), Err));
}

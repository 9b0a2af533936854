//! Getting data back on catalog volumes: repair, undo snapshots, backup chains and restored disk images.
//!
//! The tests of `repair` turn the checksums off, which would heal their damage.

use crate::harness::disks::{read_at, write_at};
use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use crate::volume_lab::{NAMES, Rules, VolumeLab, under_both_rules};
use std::fs;
use std::path::PathBuf;

/// Creates the volume `data`, fills it with 7, and returns its Primary.
fn create(lab: &VolumeLab, arguments: &str) -> usize {
    lab.ok(0, &format!("volume create data --size 2M {arguments}"));
    lab.wait_until_idle();
    lab.fill("data", 7);
    lab.primary("data")
}

fn disk(lab: &VolumeLab, side: usize) -> PathBuf {
    lab.copies("data").into_iter().find(|path| path.starts_with(lab.pool_directory(side))).expect("the node has a copy")
}

/// The first byte of a node's undo snapshot.
fn undo_byte(lab: &VolumeLab, side: usize) -> u8 {
    lab.wait_for_output(side, "split-brain undo data", "is exported");
    lab.first_byte(side, "data/before-split-brain")
}

fn repair_from_a_named_copy_saves_what_it_overwrites(rules: Rules) {
    let lab = VolumeLab::under(rules);
    let primary = create(&lab, "--nodes alpha,bravo checksums=off");
    write_at(&disk(&lab, primary), 0, &[0xab; 512]);
    lab.refused(primary, "verify --wait data");
    let listed = lab.ok(primary, "differences data");
    for expected in ["0 +4096", "512 of 4096 compared bytes differ", "ab ab ab", "07 07 07", "--from NODE"] {
        assert!(listed.contains(expected), "{expected}: {listed}");
    }
    assert!(lab.refused(primary, "repair data").contains("--from"));
    let output = lab.ok(primary, &format!("repair data --from {}", NAMES[1 - primary]));
    assert!(output.contains(&format!("what {} has saved", NAMES[primary])), "{output}");
    assert_eq!((lab.size_and_fill("data").1, undo_byte(&lab, primary)), (7, 0xab));
    lab.ok(primary, "verify --wait data");
}

fn findings_outlast_a_restart_of_every_copy(rules: Rules) {
    let lab = VolumeLab::under(rules);
    let primary = create(&lab, "--nodes alpha,bravo checksums=off");
    write_at(&disk(&lab, 1 - primary), 0, &[0xab; 512]);
    lab.refused(primary, "verify --wait data");
    lab.ok(2, "resource disable data-clone --wait");
    lab.ok(2, "resource enable data-clone --wait");
    // A pair resyncs the block when it connects, and saves the version that it overwrites.
    until("both versions are still known", WAIT_TIMEOUT, || {
        let text = [0, 1].map(|side| lab.ok(side, "split-brain show data") + &lab.ok(side, "status data")).concat();
        if text.contains("undo snapshot") || text.contains("4 KiB differ") { Ok(()) } else { Err(text) }
    });
}

fn backup_after_a_move_is_incremental(rules: Rules) {
    let lab = VolumeLab::under(rules);
    let primary = create(&lab, "--nodes alpha,bravo");
    let directory = lab.scratch().display();
    let backup = format!("backup data {directory}");
    assert!(lab.ok(primary, &backup).contains("000001: full"));
    lab.open(primary, "data").write(0, &[8; 4096]).unwrap();
    lab.ok(2, &format!("volume move data {}", NAMES[1 - primary]));
    lab.wait_for_output(1 - primary, "checkpoint list data", "KiB changed since");
    let output = lab.ok(1 - primary, &backup);
    assert!(output.contains("000002: incremental"), "{output}");
    lab.fill("data", 9);
    lab.wait_for_output(1 - primary, &format!("restore --yes data {directory}"), "data was restored");
    assert_eq!(lab.open(1 - primary, "data").read(0, 8192).unwrap(), [[8; 4096], [7; 4096]].concat());
}

under_both_rules!(
    repair_from_a_named_copy_saves_what_it_overwrites,
    findings_outlast_a_restart_of_every_copy,
    backup_after_a_move_is_incremental,
);

#[test]
fn findings_outlast_the_primary_and_one_copy_can_overrule_the_majority() {
    let lab = VolumeLab::new();
    let first = create(&lab, "--copies 3 checksums=off");
    let second = (first + 1) % 3;
    let good = (first + 2) % 3;
    [first, second].into_iter().for_each(|side| write_at(&disk(&lab, side), 0, &[0xab; 512]));
    let outvoted = format!("the copy on {} is outvoted", NAMES[good]);
    assert!(lab.refused(first, "verify --wait data").contains(&outvoted));
    lab.ok(first, &format!("resource move data {} --promoted --force --wait", NAMES[second]));
    assert_eq!(lab.primary("data"), second);
    lab.wait_for_output(second, "differences data", &outvoted);
    lab.ok(second, &format!("repair data --from {}", NAMES[good]));
    assert_eq!((lab.size_and_fill("data").1, undo_byte(&lab, first), undo_byte(&lab, second)), (7, 0xab, 0xab));
    lab.assert_copies_equal("data");
}

#[test]
fn diskless_primary_has_a_copy_take_its_backups() {
    let lab = VolumeLab::new();
    create(&lab, "--nodes alpha,bravo read-balancing=round-robin");
    let output = lab.ok(0, "volume add-copy data charlie --diskless --json");
    assert!(output.contains("option-has-no-effect") && output.contains("read-balancing"), "{output}");
    lab.ok(0, "volume move data charlie");
    let backup = format!("backup data {}", lab.scratch().display());
    let output = lab.ok(2, &backup);
    assert!(output.contains("directory on alpha") && output.contains("000001: full"), "{output}");
    lab.wait_for_output(1, "checkpoint list data", "KiB changed since");
    assert!(lab.ok(1, &backup).contains("000002: incremental"));
}

#[test]
fn undo_store_keeps_the_image_of_an_asynchronous_copy_and_what_a_force_discards() {
    let lab = VolumeLab::new();
    create(&lab, "--nodes alpha,bravo connect-int=1");
    lab.ok(0, "volume add-copy data charlie --async");
    let interrupt = |byte| {
        lab.ok(2, "node standby charlie --wait");
        lab.fill("data", byte);
    };
    lab.ok(2, "wait-sync data");
    lab.ok(lab.primary("data"), "pause-sync data");
    interrupt(8);
    lab.ok(2, "node unstandby charlie --wait");
    assert_eq!(undo_byte(&lab, 2), 7);
    lab.fill("data", 9);
    until("the write arrives", WAIT_TIMEOUT, || (read_at(&disk(&lab, 2), 0, 1) == [9]).then_some(()).ok_or("not yet"));
    assert_eq!(undo_byte(&lab, 2), 7);
    lab.ok(lab.primary("data"), "resume-sync data");
    until("the image is deleted", WAIT_TIMEOUT, || {
        let text = lab.ok(2, "split-brain show data");
        if text.contains("undo snapshot") { Err(text) } else { Ok(()) }
    });

    interrupt(10);
    let last = lab.primary("data");
    [1 - last, last].into_iter().for_each(|side| drop(lab.ok(2, &format!("node standby {} --wait", NAMES[side]))));
    lab.ok(2, "node unstandby charlie --wait");
    lab.ok(2, "primary --force --yes data");
    lab.ok(2, "node unstandby alpha bravo --wait");
    lab.ok(last, "wait-sync data");
    assert_eq!((read_at(&disk(&lab, last), 0, 1)[0], undo_byte(&lab, last)), (9, 10));
}

#[test]
fn restored_image_of_a_copy_gets_a_full_resync() {
    let mut lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 16M --copies 3");
    lab.wait_until_idle();
    let side = (lab.primary("data") + 1) % 3;
    let path = disk(&lab, side);
    let image = fs::read(&path).unwrap();
    // The second new generation begins after the log has recorded the first as stored.
    for byte in [7, 8] {
        let before = lab.ok(side, "get-gi data");
        lab.fill("data", byte);
        until("the generation advances", WAIT_TIMEOUT, || {
            (lab.ok(side, "get-gi data")[..16] != before[..16]).then_some(()).ok_or("not yet")
        });
    }
    lab.kill(side);
    write_at(&path, 0, &image);
    lab.start(side, None);
    until("the copy is resynced", WAIT_TIMEOUT, || (read_at(&path, 0, 1) == [8]).then_some(()).ok_or("not yet"));
    lab.ok(side, "wait-sync data");
    lab.assert_copies_equal("data");
}

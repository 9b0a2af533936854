//! Block checksums of catalog volumes, on disks that are damaged without the daemons' knowledge.

use crate::doc_cluster::{commands, section};
use crate::harness::disks::{read_at, write_at};
use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use crate::volume_lab::{NAMES, Rules, VolumeLab, items, under_both_rules};
use crate::writer::{Writer, local_connector};
use serde_json::Value;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

pub(crate) const GUIDE: &str = include_str!("../../docs/guide/checksums.md");

pub(crate) const BLOCK: u64 = 4096;

/// Creates the volume `data` on alpha and bravo, and fills its first MiB with 7. Returns the Primary and the disks by side.
pub(crate) fn create(lab: &VolumeLab, options: &str) -> (usize, Vec<PathBuf>) {
    lab.ok(2, &format!("volume create data --nodes alpha,bravo {options}"));
    lab.wait_until_idle();
    lab.fill("data", 7);
    (lab.primary("data"), lab.copies("data"))
}

/// Overwrites a part of a block.
pub(crate) fn damage(disk: &Path, block: u64) {
    write_at(disk, block * BLOCK + 100, b"damage");
    File::open(disk).unwrap().sync_data().unwrap();
}

pub(crate) fn wait_until_healed(disk: &Path, block: u64) {
    until(&format!("block {block} of {} is healed", disk.display()), WAIT_TIMEOUT, || {
        (read_at(disk, block * BLOCK + 100, 6) != b"damage").then_some(()).ok_or("not yet")
    });
}

/// Asserts that a read of this block fails with EIO, and that its neighbours have the byte 7.
pub(crate) fn assert_only_unreadable(lab: &VolumeLab, side: usize, export: &str, block: u64) {
    let mut client = lab.open(side, export);
    let error = client.read(block * BLOCK, 4096).map(drop).unwrap_err();
    assert!(error.starts_with("error 5:"), "{error}");
    for neighbour in [block - 1, block + 1] {
        assert!(client.read(neighbour * BLOCK, 4096).unwrap() == vec![7; 4096]);
    }
}

/// Waits until `volume show` has this value in the checksums of each copy.
fn wait_for_view(lab: &VolumeLab, key: &str, expected: impl Into<Value>) {
    wait_for_view_of(lab, "data", key, expected);
}

pub(crate) fn wait_for_view_of(lab: &VolumeLab, volume: &str, key: &str, expected: impl Into<Value>) {
    let expected = expected.into();
    until(&format!("{key} is {expected}"), WAIT_TIMEOUT, || {
        let view: Value = serde_json::from_str(&lab.ok(0, &format!("volume show {volume} --json"))).unwrap();
        let has_value = items(&view["copies"]).all(|copy| copy["checksums"][key] == expected);
        has_value.then_some(()).ok_or_else(|| view.to_string())
    });
}

fn read_heals_a_damaged_block_and_fails_only_if_no_copy_has_it(rules: Rules) {
    let lab = VolumeLab::under(rules);
    let (primary, disks) = create(&lab, "--size 4M");
    damage(&disks[primary], 3);
    damage(&disks[1 - primary], 5);
    assert_eq!(lab.size_and_fill("data").1, 7);
    assert!(read_at(&disks[primary], 3 * BLOCK, 4096) == [7; 4096]);
    lab.wait_for_output(2, "status", &format!("the disk on {} has returned damaged blocks", NAMES[primary]));
    lab.wait_for_output(2, "timeline -1", "damaged blocks of data/0 healed");
    let output = lab.ok(2, "verify --wait data");
    let healed = NAMES.map(|node| output.contains(&format!("data on {node}: damaged blocks that were healed: 1")));
    assert!(healed[1 - primary] && !healed[primary], "{output}");
    wait_for_view(&lab, "healed-blocks", 1);
    lab.assert_copies_equal("data");
    lab.wait_for_output(2, "status", &format!("the disk on {} has returned damaged blocks", NAMES[1 - primary]));
    until("a verify that finds no more ends the warnings", WAIT_TIMEOUT, || {
        lab.ok(2, "verify --wait data");
        let status = lab.ok(2, "status");
        if status.contains("has returned damaged blocks") { Err(status) } else { Ok(()) }
    });
    lab.ok(2, "wait");

    disks.iter().for_each(|disk| damage(disk, 9));
    assert_only_unreadable(&lab, primary, "data", 9);
    [primary, 2].into_iter().for_each(|side| lab.wait_for_output(side, "why data", "36864"));
    assert!(lab.refused(2, "volume set data checksums=off").contains("would read as wrong data"));
    lab.ok(2, "snapshot create data one");
    lab.wait_for_output(2, "why data", &format!("the snapshot one on {} has damaged blocks", NAMES[primary]));
    lab.ok(2, "snapshot delete data one");
    lab.fill("data", 8);
    assert_eq!(lab.size_and_fill("data").1, 8);
    wait_for_view(&lab, "bad-blocks", 0);
    lab.ok(2, "wait");
}

fn grown_volume_keeps_its_checksums_and_a_new_copy_gets_no_damage(rules: Rules) {
    let lab = VolumeLab::under(rules);
    let (_, disks) = create(&lab, "--size 4M");
    damage(&disks[0], 3);
    damage(&disks[1], 5);
    lab.ok(2, "volume grow data --size 6M");
    // These blocks have held the old table and the old metadata.
    assert!(lab.open(lab.primary("data"), "data").read(4 << 20, 1 << 20).unwrap() == vec![0; 1 << 20]);
    damage(&disks[0], 1500);
    damage(&disks[1], 1501);
    lab.ok(2, "volume add-copy data charlie");
    lab.wait_until_idle();
    // A pair restarts for its third copy. Until both old copies are connected again, a damaged block stays marked as bad.
    let disk = &lab.copies("data")[2];
    let expected = [vec![7; 1 << 20], vec![0; 5 << 20]].concat();
    until("the new copy has no damage", WAIT_TIMEOUT, || {
        (read_at(disk, 0, 6 << 20) == expected).then_some(()).ok_or("other data")
    });
    lab.wait_until_idle();
    wait_for_view(&lab, "bad-blocks", 0);
}

fn checksums_are_turned_on_under_load_with_a_node_down_and_off_again(rules: Rules) {
    let mut lab = VolumeLab::under(rules);
    // With this size, the disks have no room for a table.
    let (primary, disks) = create(&lab, "--size 33240K checksums=off");
    lab.wait_for_output(2, "config lint", "shimai volume set data checksums=on");
    let lengths = || Vec::from_iter(disks.iter().map(|disk| fs::metadata(disk).unwrap().len()));
    if rules == Rules::MultiCopy {
        lab.ok(2, "volume set data quorum=off");
    }
    lab.open(primary, "data").write(600 * BLOCK, &[7; 8192]).unwrap();
    let before = lengths();
    let writer = Writer::start(vec![local_connector(lab.socket(primary, "data"))], 1);
    lab.kill(1 - primary);
    lab.wait_for_members();
    let output = lab.ok(2, "volume set data checksums=on");
    assert!(output.contains("has checksums now") && output.contains("when it runs again"), "{output}");
    assert!(lab.refused(2, "volume set data checksums=off").contains("is not running"));
    writer.wait_for(200, WAIT_TIMEOUT);
    lab.start(1 - primary, None);
    lab.wait_for_output(primary, "dstate data", "UpToDate/UpToDate");
    wait_for_view(&lab, "is-incomplete", false);
    assert!(lengths().iter().zip(&before).all(|(now, before)| now > before), "{before:?}");
    let ledger = writer.stop();
    lab.wait_until_idle();
    ["healed-blocks", "bad-blocks"].into_iter().for_each(|key| wait_for_view(&lab, key, 0));
    lab.ok(2, "verify --wait data");
    damage(&disks[0], 600);
    damage(&disks[1], 601);
    lab.ok(2, "volume set data scrub-interval=1s");
    wait_for_view(&lab, "healed-blocks", 1);

    lab.ok(2, "volume set data checksums=off scrub-interval=");
    wait_for_view(&lab, "bad-blocks", Value::Null);
    let mut client = lab.open(lab.primary("data"), "data");
    client.write(600 * BLOCK, &[8; 4096]).unwrap();
    for line in commands(section(GUIDE, "Turn checksums on")) {
        lab.ok(2, line.trim_start_matches("shimai "));
    }
    assert!(client.read(600 * BLOCK, 8192).unwrap() == [[8; 4096], [7; 4096]].concat());
    ledger.check("the volume", |block| client.read(block * BLOCK, 4096).unwrap().to_vec());
    lab.assert_copies_equal("data");
}

fn replaced_disk_stays_while_it_has_the_only_intact_block(rules: Rules) {
    let mut lab = VolumeLab::under(rules);
    let (primary, disks) = create(&lab, if rules == Rules::MultiCopy { "--size 4M quorum=off" } else { "--size 4M" });
    let other = 1 - primary;
    let old = &disks[1 - primary];
    damage(&disks[primary], 9);
    lab.ok(2, &format!("volume replace-disk data {}", NAMES[other]));
    let warning = format!("the old disk {} may have", old.display());
    lab.wait_for_output(2, "status", &warning);
    assert_only_unreadable(&lab, primary, "data", 9);
    lab.kill(other);
    lab.start(other, None);
    lab.wait_for_members();
    lab.wait_for_output(other, "status", &warning);
    lab.open(lab.primary("data"), "data").write(9 * BLOCK, &read_at(old, 9 * BLOCK, 4096)).unwrap();
    // The times of scrubs have a resolution of one second.
    until("a verify releases the old disk", WAIT_TIMEOUT, || {
        lab.node(2).shimai(&["verify", "--wait", "data"]);
        lab.check_idle()
    });
    assert_eq!((lab.size_and_fill("data").1, old.exists()), (7, false));
}

under_both_rules!(
    replaced_disk_stays_while_it_has_the_only_intact_block,
    read_heals_a_damaged_block_and_fails_only_if_no_copy_has_it,
    grown_volume_keeps_its_checksums_and_a_new_copy_gets_no_damage,
    checksums_are_turned_on_under_load_with_a_node_down_and_off_again,
);

#[test]
fn repair_does_not_overwrite_the_only_intact_copy_while_it_is_absent() {
    let mut lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 4M --copies 3");
    lab.wait_until_idle();
    lab.fill("data", 7);
    let primary = lab.primary("data");
    let disks = lab.copies("data");
    let absent = (primary + 1) % 3;
    let other = (primary + 2) % 3;
    lab.kill(absent);
    lab.wait_for_members();
    [primary, other].into_iter().for_each(|side| damage(&disks[side], 9));
    let primary = lab.primary("data");
    assert_only_unreadable(&lab, primary, "data", 9);
    assert!(lab.refused(primary, "verify --wait data").contains("next: shimai differences"));
    let refusal = lab.refused(primary, &format!("repair data --from {}", NAMES[primary]));
    assert!(refusal.contains(&format!("the copy on {} is not synchronized", NAMES[absent])), "{refusal}");
    lab.start(absent, None);
    wait_until_healed(&disks[primary], 9);
    assert_eq!(lab.size_and_fill("data").1, 7);
}

#[test]
fn adopted_volume_gets_checksums_under_load_and_heals_its_disk() {
    let lab = crate::lab::Lab::new();
    let writer = lab.writer(1);
    let output = lab.run(0, "volume adopt data");
    assert_eq!(output.matches("has checksums now").count(), 2, "{output}");
    let show = || serde_json::from_str::<Value>(&lab.run(0, "volume show data --json")).unwrap();
    let wait_until_complete = || {
        until("both copies have checksums", WAIT_TIMEOUT, || {
            let view = show();
            let are_complete = items(&view["copies"]).all(|copy| copy["checksums"]["is-incomplete"] == false);
            are_complete.then_some(()).ok_or_else(|| view.to_string())
        });
    };
    wait_until_complete();

    // A node that has lost the file starts with a new one.
    lab.run(0, "node standby bravo --wait");
    fs::remove_file(lab.nodes[1].dir.join("state/drbd-minor-0.checksums")).unwrap();
    lab.run(0, "node unstandby bravo --wait");
    lab.wait_in_sync();
    wait_until_complete();

    let view = show();
    let refusal = lab.nodes[0].shimai(&["volume", "grow", "data", "--size", "2G"]);
    assert!(refusal.err.contains("covers only"), "{}", refusal.err);
    let last = view["size"].as_u64().unwrap() / BLOCK - 1;
    let disk = Path::new(view["copies"][0]["path"].as_str().unwrap());
    damage(disk, last);
    let mut client = local_connector(lab.nodes[0].nbd_socket())().unwrap();
    assert_ne!(&client.read(last * BLOCK, 4096).unwrap()[100..106], b"damage");
    wait_until_healed(disk, last);
    drop(client);
    let observers = lab.observers();
    lab.finish(writer, observers);
}

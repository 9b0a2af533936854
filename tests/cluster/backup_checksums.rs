//! Backups and block status read a volume's disk without the replica, and must not pass its damage on.

use crate::checksums::{BLOCK, create, damage, wait_until_healed};
use crate::crash_rig::disk::Disk;
use crate::harness::disks::read_at;
use crate::harness::tools::{run, tool};
use crate::volume_lab::{Rules, VolumeLab};
use shimai::cli::backup::qcow2::Reader;
use std::fs::File;
use std::path::PathBuf;

/// Makes a different half of the first MiB a hole on each disk, as if its writes had been lost.
fn punch_holes(disks: &[PathBuf]) {
    for (disk, offset) in disks.iter().zip(["0", "512K"]) {
        run(tool("fallocate").args(["--punch-hole", "--offset", offset, "--length", "512K"]).arg(disk));
    }
}

#[test]
fn backup_and_sparse_copy_get_healed_data_or_fail() {
    let lab = VolumeLab::under(Rules::Pair);
    let (primary, disks) = create(&lab, "--size 4M");
    let backup = |name: &str| format!("backup data {}", lab.backup_location(name));
    let assert_intact = |image: &str| {
        run(tool("qemu-img").args(["convert", image, "raw"]).current_dir(lab.scratch()));
        assert!(read_at(&lab.scratch().join("raw"), 0, 1 << 20) == vec![7; 1 << 20], "{image}");
    };

    // Either copy may take the backup.
    damage(&disks[0], 3);
    damage(&disks[1], 200);
    lab.ok(primary, &backup("rot"));
    assert_intact("rot/data/000001/volume-0.qcow2");

    punch_holes(&disks);
    lab.ok(primary, &backup("hole"));
    assert_intact("hole/data/000001/volume-0.qcow2");

    punch_holes(&disks);
    assert_intact(&format!("nbd+unix:///data?socket={}", lab.socket(primary, "data").display()));

    disks.iter().for_each(|disk| damage(disk, 9));
    let error = lab.refused(primary, &backup("lost"));
    assert!(error.contains(&format!("the block at byte {} is damaged", 9 * BLOCK)), "{error}");
}

#[test]
fn backup_continues_after_it_has_healed_an_unreadable_sector() {
    let lab = VolumeLab::under(Rules::Pair);
    let (_, disks) = create(&lab, "--size 4M");
    lab.ok(2, "resource disable data --wait");
    let _disks =
        [(0, 3), (1, 200)].map(|(side, block): (usize, u64)| Disk::with_bad_sectors(&disks[side], 1, &[block * BLOCK]));
    lab.ok(2, "resource enable data --wait");
    lab.wait_until_idle();
    lab.ok(lab.primary("data"), &format!("backup data {}", lab.backup_location("out")));
    run(tool("qemu-img").args(["convert", "out/data/000001/volume-0.qcow2", "raw"]).current_dir(lab.scratch()));
    assert!(read_at(&lab.scratch().join("raw"), 0, 1 << 20) == vec![7; 1 << 20]);
}

#[test]
fn chain_of_a_third_copy_takes_up_a_block_that_is_healed_on_another() {
    let mut lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 4M --copies 3");
    lab.wait_until_idle();
    lab.fill("data", 7);
    let primary = lab.primary("data");
    let disks = lab.copies("data");
    let damaged = (primary + 1) % 3;
    let third = (primary + 2) % 3;
    let backup = format!("backup data {}", lab.scratch().display());
    lab.ok(third, &backup);
    // The crash leaves the block unverified, so a backup could have read it.
    lab.kill(damaged);
    damage(&disks[damaged], 9);
    lab.start(damaged, None);
    wait_until_healed(&disks[damaged], 9);
    lab.wait_until_idle();
    let output = lab.ok(third, &backup);
    assert!(output.contains("000002: incremental"), "{output}");
    let mut image = Reader::new(File::open(lab.scratch().join("data/000002/volume-0.qcow2")).unwrap()).unwrap();
    let (number, cluster) = image.clusters(0).unwrap()[0];
    assert!(number == 0 && image.read(number, cluster).unwrap() == vec![7; 1 << 16]);
}

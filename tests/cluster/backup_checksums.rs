//! Backups and block status read a volume's disk without the replica, and must not pass its damage on.

use crate::checksums::{BLOCK, create, damage};
use crate::harness::disks::read_at;
use crate::harness::tools::{run, tool};
use crate::volume_lab::{Rules, VolumeLab};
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
    let backup = |name: &str| format!("backup data {}", lab.scratch().join(name).display());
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

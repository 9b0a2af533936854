//! Swaps disks between the kernel and shimai. Each must attach the other's disk, and resync only what differs.

use crate::harness::cluster::transferred_kib;
use crate::harness::disks::{read_at, write_at};
use crate::pair::{Lab, Pair, Side, bytes, options};
use std::fs;

const MIB: u64 = 1 << 20;

/// Swaps the contents of the two disks, data and metadata. Both resources must be down.
fn swap_disks(pair: &Pair) {
    let ours = &pair.shimai.disks[0];
    let theirs = pair.kernel().disk(0);
    pair.kernel().sh("sync; blockdev --flushbufs /dev/vda");
    let ours_now = fs::read(ours).expect("the file is ours");
    fs::copy(&theirs, ours).expect("there is room");
    // Overwrite in place, because QEMU has the file open.
    fs::OpenOptions::new()
        .write(true)
        .open(&theirs)
        .and_then(|file| std::os::unix::fs::FileExt::write_all_at(&file, &ours_now, 0))
        .expect("the file is ours");
    pair.kernel().sh("blockdev --flushbufs /dev/vda; echo 3 > /proc/sys/vm/drop_caches");
}

/// Disks that were in sync need no resync after the swap.
pub(crate) fn equal_disks(lab: &mut Lab, actor: Side) {
    let pair = Pair::serving(lab, &options(), actor);
    (0..8).for_each(|number| pair.write(actor, number * 5 * MIB, &bytes(number, 256 << 10)));
    pair.demote(actor);
    pair.run_admin(actor, "down data");
    pair.run_admin(actor.other(), "down data");
    swap_disks(&pair);
    pair.run_admin(actor, "up data");
    pair.run_admin(actor.other(), "up data");
    pair.wait_in_sync();
    assert_eq!(transferred_kib(&pair.shimai), 0, "nothing is copied");
    pair.promote(actor);
    assert!(pair.read(actor, 35 * MIB, 256 << 10) == bytes(7, 256 << 10), "the data is there");
    pair.write(actor, MIB, &bytes(9, 4096));
    pair.assert_identical();
}

/// One disk has missed writes. Exactly those are resynced after the swap.
pub(crate) fn old_disk(lab: &mut Lab, actor: Side) {
    let pair = Pair::serving(lab, &options(), actor);
    pair.write(actor, 0, &bytes(1, MIB as usize));
    pair.run_admin(actor.other(), "down data");
    pair.wait_disconnected(actor);
    (0..4).for_each(|number| pair.write(actor, (10 + number) * MIB, &bytes(number, 64 << 10)));
    pair.demote(actor);
    pair.run_admin(actor, "down data");
    swap_disks(&pair);
    pair.run_admin(actor, "up data");
    pair.run_admin(actor.other(), "up data");
    pair.assert_identical();
    assert_eq!(transferred_kib(&pair.shimai), 4 * 64, "KiB copied");
    pair.promote(actor);
    assert!(pair.read(actor, 13 * MIB, 64 << 10) == bytes(3, 64 << 10), "the newer data is there");
}

/// Swaps a crashed Primary's disk. Its activity log determines what is resynced.
pub(crate) fn crashed_disk(lab: &mut Lab, actor: Side) {
    let mut pair = Pair::serving(lab, &options(), actor);
    pair.write(actor, 0, &bytes(1, MIB as usize));
    match actor {
        Side::Shimai => pair.shimai.kill9(),
        Side::Kernel => pair.power_cycle(),
    }
    pair.wait_disconnected(actor.other());
    if actor == Side::Shimai {
        pair.shimai.wait_for_disk_release();
        pair.shimai.start();
    }
    pair.run_admin(actor.other(), "down data");
    swap_disks(&pair);
    pair.run_admin(actor, "up data");
    pair.run_admin(actor.other(), "up data");
    pair.assert_identical();
    // One activity log extent is active, although its first MiB is already equal.
    let moved = transferred_kib(&pair.shimai);
    assert!((1..=8192).contains(&moved), "{moved} KiB copied");
}

/// The kernel writes to a disk with checksums, whose stale table then raises no alarm. shimai also heals a block from the kernel.
pub(crate) fn disk_with_checksums(lab: &mut Lab, actor: Side) {
    let mut options = options();
    options.disk.push("size 48M");
    let mut pair = Pair::new(lab, &options);
    pair.shimai.edit_config("size 48M", "size 48M; checksums on");
    pair.create_md();
    pair.start();
    pair.serve(actor);
    for seed in [1, 2] {
        pair.write(actor, MIB, &bytes(seed, 64 << 10));
        pair.demote(actor);
        [actor, actor.other()].into_iter().for_each(|side| pair.run_admin(side, "down data"));
        swap_disks(&pair);
        [actor, actor.other()].into_iter().for_each(|side| pair.run_admin(side, "up data"));
        pair.wait_in_sync();
        pair.promote(if seed == 1 { actor } else { Side::Shimai });
    }
    assert!(pair.read(Side::Shimai, MIB, 64 << 10) == bytes(2, 64 << 10), "the kernel's write is served");
    pair.shimai.assert_no_checksum_alarm();

    let disk = &pair.shimai.disks[0];
    let data = bytes(3, 4096);
    pair.write(Side::Shimai, 0, &data);
    write_at(disk, 100, b"rot");
    assert!(pair.read(Side::Shimai, 0, 4096) == data && read_at(disk, 0, 4096) == data, "the block is healed");
    pair.assert_identical();
}

//! Resync scenarios: a node receives the writes that it missed, and nothing more.

use crate::harness::Options;
use crate::harness::cluster::transferred_kib;
use crate::harness::disks::{read_at, write_at};
use crate::harness::load::{BLOCK, Load};
use crate::pair::{DEVICE, Lab, Pair, Side, bytes, options};

const MIB: u64 = 1 << 20;

/// Cuts the link and writes on the Primary. The resync must transfer exactly those writes.
fn after_a_cut(lab: &mut Lab, actor: Side, options: &Options) {
    let pair = Pair::serving(lab, options, actor);
    pair.write(actor, 0, &bytes(1, MIB as usize));
    pair.cut();
    pair.wait_disconnected(actor);
    pair.wait_disconnected(actor.other());
    for number in 0..8 {
        pair.write(actor, number * 7 * MIB + number * 4096, &bytes(number, 16 << 10));
    }
    let before = transferred_kib(&pair.shimai);
    pair.heal();
    pair.assert_identical();
    let moved = transferred_kib(&pair.shimai) - before;
    assert_eq!(moved, 8 * 16, "KiB moved");
}

pub(crate) fn bitmap(lab: &mut Lab, actor: Side) {
    after_a_cut(lab, actor, &options());
}

pub(crate) fn plain_bitmap(lab: &mut Lab, actor: Side) {
    after_a_cut(lab, actor, &Options { net: vec!["use-rle no"], ..options() });
}

/// Most marked blocks are equal, so the resync transfers only their checksums.
pub(crate) fn checksums(lab: &mut Lab, actor: Side) {
    let pair = Pair::serving(lab, &Options { net: vec!["csums-alg crc32c"], ..options() }, actor);
    pair.write(actor, 0, &bytes(1, MIB as usize));
    pair.run_admin(actor.other(), "disconnect data");
    pair.write(actor, 0, &bytes(1, MIB as usize));
    pair.write(actor, 8 * MIB, &bytes(2, 8192));
    let before = transferred_kib(&pair.shimai);
    pair.run_admin(actor.other(), "connect data");
    pair.assert_identical();
    let moved = transferred_kib(&pair.shimai) - before;
    assert!(moved < 512, "{moved} KiB moved");
}

/// Zeroed ranges are resynced as deallocations, without transferring data.
pub(crate) fn thin(lab: &mut Lab, actor: Side) {
    let options = Options { disk: vec!["rs-discard-granularity 65536"], ..options() };
    let pair = Pair::serving(lab, &options, actor);
    (8..12).for_each(|number| pair.write(actor, number * MIB, &bytes(number, MIB as usize)));
    pair.run_admin(actor.other(), "disconnect data");
    match actor {
        Side::Shimai => pair.export().zeroes(8 * MIB, 4 << 20).expect("it is offered"),
        Side::Kernel => {
            _ = pair.kernel().sh(&format!("/usr/sbin/blkdiscard -z -f -o {} -l {} {DEVICE}", 8 * MIB, 4 * MIB))
        }
    }
    pair.write(actor, 20 * MIB + 4096, &bytes(30, 8192));
    let before = transferred_kib(&pair.shimai);
    pair.run_admin(actor.other(), "connect data");
    pair.assert_identical();
    let moved = transferred_kib(&pair.shimai) - before;
    assert!(moved < 128, "{moved} KiB moved");
}

/// `invalidate` makes the actor the target of a full resync.
pub(crate) fn invalidate(lab: &mut Lab, actor: Side) {
    let pair = Pair::serving(lab, &options(), actor.other());
    pair.write(actor.other(), 5 * MIB, &bytes(3, MIB as usize));
    corrupt(&pair, actor);
    pair.run_admin(actor, "invalidate data");
    pair.assert_identical();
    assert_data(&pair, 3);
}

/// Corrupts a node's disk without marking anything, so that only a full resync repairs it.
fn corrupt(pair: &Pair, side: Side) {
    pair.wait_in_sync();
    [5, 30].into_iter().for_each(|offset| write_at(&pair.file(side), offset * MIB, &bytes(77, 64 << 10)));
}

/// Asserts that shimai's disk has the written data and none of the corruption.
fn assert_data(pair: &Pair, seed: u64) {
    let file = pair.file(Side::Shimai);
    assert!(read_at(&file, 5 * MIB, MIB as usize) == bytes(seed, MIB as usize), "written data must be readable");
    assert!(read_at(&file, 30 * MIB, 64 << 10).iter().all(|byte| *byte == 0), "unwritten areas must read as zeroes");
}

/// `invalidate-remote` makes the actor the source of a full resync.
pub(crate) fn invalidate_remote(lab: &mut Lab, actor: Side) {
    let pair = Pair::serving(lab, &options(), actor);
    pair.write(actor, 5 * MIB, &bytes(4, MIB as usize));
    corrupt(&pair, actor.other());
    pair.run_admin(actor, "invalidate-remote data");
    pair.assert_identical();
    assert_data(&pair, 4);
}

/// Kills shimaid, either as the Primary under load or as the Secondary of a kernel that keeps writing.
pub(crate) fn killed_daemon(lab: &mut Lab, actor: Side) {
    let mut pair = Pair::serving(lab, &options(), actor);
    if actor == Side::Shimai {
        let load = Load::start(
            &pair.shimai.nbd_socket(),
            "data",
            (0..2000).map(|number| number * 7).collect(),
            1,
            crate::harness::load::Ledger::default(),
        );
        load.wait_for(500);
        pair.shimai.kill9();
        let ledger = load.wait_for_failure();
        pair.wait_disconnected(Side::Kernel);
        pair.promote(Side::Kernel);
        let disk = pair.kernel().disk(0);
        ledger.check("what the dead node has acknowledged", |block| read_at(&disk, block * BLOCK, BLOCK as usize));
    } else {
        pair.write(actor, 0, &bytes(5, MIB as usize));
        pair.shimai.kill9();
        pair.wait_disconnected(Side::Kernel);
    }
    pair.write(Side::Kernel, 60 * MIB, &bytes(6, MIB as usize));
    pair.shimai.start();
    pair.shimai.up();
    pair.assert_identical();
}

/// Powers the kernel's VM off, as the Primary or as the Secondary.
pub(crate) fn power_loss(lab: &mut Lab, actor: Side) {
    let mut pair = Pair::serving(lab, &options(), actor);
    let written: Vec<_> = (0..8).map(|number| (number * 3 * MIB, bytes(number, 64 << 10))).collect();
    written.iter().for_each(|(offset, bytes)| pair.write(actor, *offset, bytes));
    pair.power_cycle();
    pair.wait_disconnected(Side::Shimai);
    if actor == Side::Kernel {
        pair.promote(Side::Shimai);
    }
    for (offset, bytes) in &written {
        assert!(&pair.read(Side::Shimai, *offset, bytes.len()) == bytes, "acknowledged writes must be readable");
    }
    pair.write(Side::Shimai, 40 * MIB, &bytes(9, MIB as usize));
    pair.kernel().sh("drbdadm up data");
    pair.assert_identical();
}

//! Mirrored writes, flushes, discards and zeroes; reads and writes without a disk.

use crate::harness::Options;
use crate::harness::cluster::is_connected;
use crate::harness::wait::{SHORT, until};
use crate::pair::{DEVICE, Lab, Pair, Side, bytes, options};

const MIB: u64 = 1 << 20;

/// Writes many sizes at aligned and unaligned offsets, and compares the disks.
fn mirrored(lab: &mut Lab, actor: Side, options: &Options) {
    let pair = Pair::serving(lab, options, actor);
    let sizes = [512, 1024, 4096, 8192, 65536, 131_072, 1 << 20];
    for (number, size) in sizes.into_iter().enumerate() {
        let offset = (number as u64 * 5 + 1) * MIB;
        pair.write(actor, offset, &bytes(number as u64, size));
        pair.write(actor, offset + MIB + 512, &bytes(number as u64 + 100, size));
    }
    pair.assert_identical();
}

pub(crate) fn protocol_a(lab: &mut Lab, actor: Side) {
    mirrored(lab, actor, &Options { protocol: 'A', ..options() });
}

pub(crate) fn protocol_b(lab: &mut Lab, actor: Side) {
    mirrored(lab, actor, &Options { protocol: 'B', ..options() });
}

pub(crate) fn protocol_c(lab: &mut Lab, actor: Side) {
    mirrored(lab, actor, &options());
}

pub(crate) fn integrity(lab: &mut Lab, actor: Side) {
    mirrored(lab, actor, &Options { net: vec!["data-integrity-alg sha1"], ..options() });
}

/// Changes options that must match on one node, then on the other, and back, while the actor writes. The connection
/// must stay up.
pub(crate) fn changed_options(lab: &mut Lab, actor: Side) {
    let pair = Pair::serving(lab, &options(), actor);
    let writes = |number: u64| pair.write(actor, number * MIB + 512, &bytes(number, 256 << 10));
    for (number, (side, args)) in [
        (actor, "net-options --protocol=B --data-integrity-alg=sha1 data"),
        (actor.other(), "net-options --protocol=B --data-integrity-alg=sha1 data"),
        (actor, "adjust data"),
        (actor.other(), "adjust data"),
    ]
    .into_iter()
    .enumerate()
    {
        pair.run_admin(side, args);
        writes(number as u64);
        assert!(is_connected(&pair.shimai.status()), "{side}: {args}");
    }
    pair.assert_identical();
}

/// Runs many small random writes with fio, verified on the writing node.
pub(crate) fn random_load(lab: &mut Lab, actor: Side) {
    let pair = Pair::serving(lab, &options(), actor);
    let job = "--name=load --rw=randwrite --bsrange=512-32k --blockalign=512 --iodepth=16 --size=16m --fsync=32 \
               --verify=crc32c --do_verify=1 --verify_fatal=1";
    match actor {
        Side::Kernel => {
            pair.kernel().sh(&format!("cd /run && fio --ioengine=libaio --direct=1 --filename={DEVICE} {job}"));
        }
        Side::Shimai => {
            crate::harness::clients::fio_verify(&pair.shimai.nbd_uri(0), pair.dir(), 1, 16 * MIB, None);
        }
    }
    pair.assert_identical();
}

/// Discards or zeroes aligned and unaligned ranges of data, and checks the disks and later reads.
fn check_discard_or_zero(
    lab: &mut Lab,
    actor: Side,
    options: &Options,
    kernel_option: &str,
    ours: fn(&mut crate::harness::nbd::Nbd, u64, u32),
) {
    let pair = Pair::serving(lab, options, actor);
    (0..6).for_each(|number| pair.write(actor, number * MIB, &bytes(number, MIB as usize)));
    let ranges = [(MIB, MIB), (3 * MIB + 4096, 64 << 10), (4 * MIB + 512, 8192), (5 * MIB + 1536, 512)];
    for (offset, length) in ranges {
        match actor {
            Side::Shimai => ours(&mut pair.export(), offset, length as u32),
            Side::Kernel => {
                pair.kernel().sh(&format!("/usr/sbin/blkdiscard {kernel_option} -f -o {offset} -l {length} {DEVICE}"));
            }
        }
    }
    pair.assert_identical();
    let kept = pair.read(actor, 2 * MIB, MIB as usize);
    assert!(kept == bytes(2, MIB as usize), "data outside the range must be unchanged");
    if kernel_option == "-z" {
        for (offset, length) in ranges {
            assert!(
                pair.read(actor, offset, length as usize).iter().all(|byte| *byte == 0),
                "{offset} reads as zeroes"
            );
        }
    }
}

pub(crate) fn discards(lab: &mut Lab, actor: Side) {
    check_discard_or_zero(lab, actor, &options(), "", |export, offset, length| {
        export.trim(offset, length).expect("it is offered")
    });
}

pub(crate) fn zeroes(lab: &mut Lab, actor: Side) {
    check_discard_or_zero(lab, actor, &options(), "-z", |export, offset, length| {
        export.zeroes(offset, length).expect("it is offered")
    });
}

pub(crate) fn zeroes_with_integrity(lab: &mut Lab, actor: Side) {
    let options = Options { net: vec!["data-integrity-alg md5"], ..options() };
    check_discard_or_zero(lab, actor, &options, "-z", |export, offset, length| {
        export.zeroes(offset, length).expect("it is offered")
    });
}

/// A diskless Primary reads and writes through its peer, and is resynced when its disk is reattached.
pub(crate) fn without_a_disk(lab: &mut Lab, actor: Side) {
    let pair = Pair::serving(lab, &options(), actor);
    pair.write(actor, 0, &bytes(1, MIB as usize));
    pair.run_admin(actor, "detach data");
    assert!(pair.read(actor, 0, MIB as usize) == bytes(1, MIB as usize), "reads must be served by the peer");
    pair.write(actor, 512, &bytes(2, 64 << 10));
    assert!(pair.read(actor, 512, 64 << 10) == bytes(2, 64 << 10), "writes must reach the peer");
    pair.run_admin(actor, "attach data");
    pair.assert_identical();
}

/// With `read-balancing prefer-remote`, reads come from the peer although the local disk is good.
pub(crate) fn reads_at_the_peer(lab: &mut Lab, actor: Side) {
    let pair = Pair::serving(lab, &Options { disk: vec!["read-balancing prefer-remote"], ..options() }, actor);
    pair.write(actor, 3 * MIB + 512, &bytes(4, MIB as usize));
    let before = crate::harness::cluster::transferred_kib(&pair.shimai);
    assert!(pair.read(actor, 3 * MIB + 512, MIB as usize) == bytes(4, MIB as usize), "what was written is read");
    let moved = crate::harness::cluster::transferred_kib(&pair.shimai) - before;
    assert!(moved >= 1024, "{moved} KiB moved");
    pair.assert_identical();
}

/// The Secondary is detached for a while, and is resynced afterwards.
pub(crate) fn without_the_peers_disk(lab: &mut Lab, actor: Side) {
    let pair = Pair::serving(lab, &options(), actor);
    pair.run_admin(actor.other(), "detach data");
    pair.write(actor, 2 * MIB, &bytes(3, MIB as usize));
    pair.run_admin(actor.other(), "attach data");
    pair.assert_identical();
}

/// Returns the number of flushes that the kernel's disk has received.
fn flushes(pair: &Pair) -> u64 {
    let text = pair.kernel().sh("cat /sys/block/vda/stat");
    text.split_whitespace().nth(15).and_then(|number| number.parse().ok()).expect("flushes are counted since Linux 5.5")
}

/// A FUA write, and a plain write with a flush, must each flush the kernel's disk, whichever node is Primary.
pub(crate) fn flush_and_fua(lab: &mut Lab, actor: Side) {
    let pair = Pair::serving(lab, &options(), actor);
    pair.wait_in_sync();
    for must_be_durable in [true, false] {
        let before = flushes(&pair);
        match actor {
            Side::Shimai if must_be_durable => {
                let mut export = pair.export();
                let sent = export.begin_write(9 * MIB, &bytes(60, 64 << 10), true);
                sent.and_then(|_| export.reply()).expect("the request gets a reply").1.expect("it is offered");
            }
            Side::Kernel if must_be_durable => {
                let args = "--rw=write --bs=64k --size=64k --direct=1 --sync=1 --ioengine=psync";
                pair.kernel().sh(&format!("fio --name=durable --filename={DEVICE} --offset=9m {args}"));
            }
            _ => pair.write(actor, 10 * MIB, &bytes(61, 64 << 10)),
        }
        // The Secondary flushes at the end of the write epoch, later than the Primary's disk.
        until(&format!("it is made durable (by the write itself: {must_be_durable})"), SHORT, || {
            match flushes(&pair) {
                now if now > before => Ok(()),
                now => Err(format!("{now} flushes")),
            }
        });
    }
    pair.assert_identical();
}

//! Tests of `on-congestion`, when writes outpace the link.

use crate::harness::Options;
use crate::harness::cluster::transferred_kib;
use crate::pair::{Lab, Pair, Side, bytes, options};

const MIB: u64 = 1 << 20;

/// Tolerates a few seconds of link silence.
const SHORT_SILENCE: &str = "ping-timeout 60";
/// Tolerates the longest silence that DRBD allows. On a busy host, the emulated machine's writes take many seconds.
const LONG_SILENCE: &str = "ping-timeout 300";

/// Returns a protocol A pair that is congested above 64 KiB in flight.
fn serving<'a>(lab: &'a mut Lab, actor: Side, policy: &'static str, silence: &'static str) -> Pair<'a> {
    let net = vec![policy, "congestion-fill 64k", silence];
    Pair::serving(lab, &Options { protocol: 'A', net, ..options() }, actor)
}

/// Waits until `actor` is Ahead. The peer's disk is then Consistent, or Inconsistent during a resync.
fn wait_ahead(pair: &Pair, actor: Side) {
    pair.wait("ahead", |ours, theirs| match actor {
        Side::Shimai => ours.starts_with("Ahead Primary UpToDate/"),
        Side::Kernel => theirs.connection == "Ahead",
    });
}

fn wait_behind(pair: &Pair, actor: Side) {
    pair.wait("behind", |ours, theirs| match actor {
        Side::Shimai => theirs.connection == "Behind",
        Side::Kernel => ours.starts_with("Behind Secondary"),
    });
}

/// Drops packets while the actor writes. The excess writes are marked and resynced later, without a new handshake.
pub(crate) fn pull_ahead(lab: &mut Lab, actor: Side) {
    let pair = serving(lab, actor, "on-congestion pull-ahead", LONG_SILENCE);
    pair.write(actor, 0, &bytes(1, MIB as usize));
    pair.assert_identical();
    let before = transferred_kib(&pair.shimai);
    pair.cut();
    (0..8).for_each(|number| pair.write(actor, number * 7 * MIB + (64 << 10), &bytes(number, 64 << 10)));
    wait_ahead(&pair, actor);
    // Write partial blocks, the same block twice, and a block that is already in flight.
    pair.write(actor, 30 * MIB + 512, &bytes(20, 1024));
    pair.write(actor, 30 * MIB + 1024, &bytes(21, 1024));
    pair.write(actor, 64 << 10, &bytes(22, 4096));
    pair.heal();
    wait_behind(&pair, actor);
    pair.assert_identical();
    let moved = transferred_kib(&pair.shimai) - before;
    // Data sent before the congestion is transferred at most once more.
    assert!((8 * 64..=9 * 64 + 16).contains(&moved), "{moved} KiB moved");
}

/// Kernel log messages from a race in the kernel, when shimai goes Ahead just as the last resync block arrives. Two
/// kernel threads change the state, and it is Connected until the next packet. It still marks the out-of-sync blocks.
const KERNEL_RACE: [&str; 2] = ["expected: WFSyncUUID|WFBitMapT|Behind", "(n_oos - device->rs_failed) == 0"];

/// Congests the link repeatedly, including during the resync that follows.
pub(crate) fn repeated_pull_ahead(lab: &mut Lab, actor: Side) {
    let pair = serving(lab, actor, "on-congestion pull-ahead", LONG_SILENCE);
    for round in 0..4 {
        pair.cut();
        (0..16)
            .for_each(|number| pair.write(actor, (number * 3 + round) * MIB, &bytes(round * 100 + number, 64 << 10)));
        pair.wait("ahead, or held up by a resync", |ours, theirs| match actor {
            // A write that overlaps a resync block waits for that block's acknowledgement, which cannot arrive on a cut
            // link.
            Side::Shimai => ours.starts_with("Ahead") || (round > 0 && ours.starts_with("WFConnection")),
            // The kernel does not count unsent data as congestion. If resync blocks fill its socket, writes wait until
            // the connection is dropped.
            Side::Kernel => theirs.connection == "Ahead" || (round > 0 && theirs.connection != "Connected"),
        });
        pair.heal();
        pair.wait("the congestion is over", |ours, theirs| match actor {
            Side::Shimai => !ours.starts_with("Ahead"),
            Side::Kernel => theirs.connection != "Ahead",
        });
        // The link is fast, so these writes only sometimes overlap the resync.
        (0..8).for_each(|number| pair.write(actor, (number * 5 + round) * MIB + 4096, &bytes(number, 128 << 10)));
    }
    pair.assert_identical_ignoring(&KERNEL_RACE);
}

/// With `on-congestion disconnect`, the actor goes StandAlone until the operator reconnects it.
pub(crate) fn disconnect(lab: &mut Lab, actor: Side) {
    let pair = serving(lab, actor, "on-congestion disconnect", SHORT_SILENCE);
    pair.cut();
    (0..4).for_each(|number| pair.write(actor, number * 7 * MIB, &bytes(number, 64 << 10)));
    pair.wait("the connection is dropped", |ours, theirs| match actor {
        Side::Shimai => ours.starts_with("StandAlone"),
        Side::Kernel => theirs.connection == "StandAlone",
    });
    pair.heal();
    pair.run_admin(actor, "connect data");
    pair.assert_identical();
}

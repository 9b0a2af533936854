//! A link that takes less than is written.

use crate::harness::Options;
use crate::harness::cluster::moved_kib;
use crate::pair::{Lab, Pair, Side, bytes, options};

const MIB: u64 = 1 << 20;

/// Protocol A; more than 64 KiB in flight are too much, and a link that is silent for some seconds is not given up.
fn serving<'a>(lab: &'a mut Lab, actor: Side, policy: &'static str) -> Pair<'a> {
    let net = vec![policy, "congestion-fill 64k", "ping-timeout 60"];
    Pair::serving(lab, &Options { protocol: 'A', net, ..options() }, actor)
}

/// The other's disk is Consistent then, or Inconsistent in the midst of a resync.
fn wait_ahead(pair: &Pair, actor: Side) {
    pair.wait("ahead", |ours, theirs| match actor {
        Side::Ours => ours.starts_with("Ahead Primary UpToDate/"),
        Side::Kernels => theirs.connection == "Ahead",
    });
}

fn wait_behind(pair: &Pair, actor: Side) {
    pair.wait("behind", |ours, theirs| match actor {
        Side::Ours => theirs.connection == "Behind",
        Side::Kernels => ours.starts_with("Behind Secondary"),
    });
}

/// The cable is silent while the actor writes: what is too much is marked and copied later, without another comparison.
pub(crate) fn pull_ahead(lab: &mut Lab, actor: Side) {
    let pair = serving(lab, actor, "on-congestion pull-ahead");
    pair.write(actor, 0, &bytes(1, MIB as usize));
    pair.assert_identical();
    let before = moved_kib(&pair.ours);
    pair.cut();
    (0..8).for_each(|number| pair.write(actor, number * 7 * MIB + (64 << 10), &bytes(number, 64 << 10)));
    wait_ahead(&pair, actor);
    // Parts of blocks, twice the same, and what is on its way already.
    pair.write(actor, 30 * MIB + 512, &bytes(20, 1024));
    pair.write(actor, 30 * MIB + 1024, &bytes(21, 1024));
    pair.write(actor, 64 << 10, &bytes(22, 4096));
    pair.heal();
    wait_behind(&pair, actor);
    pair.assert_identical();
    let moved = moved_kib(&pair.ours) - before;
    // What was sent before is moved at most once more.
    assert!((8 * 64..=9 * 64 + 16).contains(&moved), "{moved} KiB moved");
}

/// What a kernel says of itself that hears of our being ahead in the moment in which the last block of its resync arrives: two of its
/// threads change the state, and it is Connected for as long as the next word takes. It marks what it is told to all the same.
const OWN_RACE: [&str; 2] = ["expected: WFSyncUUID|WFBitMapT|Behind", "(n_oos - device->rs_failed) == 0"];

/// It happens in the resync that follows, too.
pub(crate) fn again_and_again(lab: &mut Lab, actor: Side) {
    let pair = serving(lab, actor, "on-congestion pull-ahead");
    for round in 0..4 {
        pair.cut();
        (0..16)
            .for_each(|number| pair.write(actor, (number * 3 + round) * MIB, &bytes(round * 100 + number, 64 << 10)));
        pair.wait("ahead, or held up by a resync", |ours, theirs| match actor {
            // A write waits for the acknowledgement of what a resync has sent of its place, which no silent cable brings.
            Side::Ours => ours.starts_with("Ahead") || (round > 0 && ours.starts_with("WFConnection")),
            // What a kernel has not sent does not count: behind blocks of a resync that fill its socket, writes wait, until the
            // connection is given up after all.
            Side::Kernels => theirs.connection == "Ahead" || (round > 0 && theirs.connection != "Connected"),
        });
        pair.heal();
        pair.wait("past it", |ours, theirs| match actor {
            Side::Ours => !ours.starts_with("Ahead"),
            Side::Kernels => theirs.connection != "Ahead",
        });
        // The link is fast; only now and then this meets the resync.
        (0..8).for_each(|number| pair.write(actor, (number * 5 + round) * MIB + 4096, &bytes(number, 128 << 10)));
    }
    pair.assert_identical_despite(&OWN_RACE);
}

/// The link is given up; the operator brings it back.
pub(crate) fn disconnect(lab: &mut Lab, actor: Side) {
    let pair = serving(lab, actor, "on-congestion disconnect");
    pair.cut();
    (0..4).for_each(|number| pair.write(actor, number * 7 * MIB, &bytes(number, 64 << 10)));
    pair.wait("given up", |ours, theirs| match actor {
        Side::Ours => ours.starts_with("StandAlone"),
        Side::Kernels => theirs.connection == "StandAlone",
    });
    pair.heal();
    pair.act(actor, "connect data");
    pair.assert_identical();
}

//! Tests DRBD fencing against the kernel: outdating on disconnect, and a suspended Primary whose peer returns.

use crate::harness::Options;
use crate::harness::wait::{LONG, until};
use crate::pair::{Lab, Pair, Side, bytes, options};

/// Disconnects first from the Primary, then from the Secondary. Each time the Secondary becomes Outdated without being
/// fenced.
pub(crate) fn partings(lab: &mut Lab, actor: Side) {
    let disk = vec!["fencing resource-and-stonith"];
    let handlers = vec![r#"fence-peer "exit 1""#];
    let pair = Pair::serving(lab, &Options { disk, handlers, ..options() }, actor);
    for (round, leaver) in [actor, actor.other()].into_iter().enumerate() {
        let round = round as u64;
        pair.act(leaver, "disconnect data");
        pair.wait("one is Outdated", |ours, theirs| {
            let (own, peer) = ("UpToDate/Outdated", "Outdated/");
            match actor {
                Side::Ours => ours.ends_with(own) && theirs.disks.starts_with(peer),
                Side::Kernels => theirs.disks == own && ours.contains(peer),
            }
        });
        pair.write(actor, round << 20, &bytes(round, 16 << 10));
        pair.act(leaver, "connect data");
        pair.assert_identical();
    }
}

/// The fence-peer handler fails, so writes are suspended until the peer returns and receives the writes in flight.
pub(crate) fn frozen_and_back(lab: &mut Lab, actor: Side) {
    let disk = vec!["fencing resource-and-stonith"];
    let handlers = vec![r#"fence-peer "exit 1""#];
    let pair = Pair::serving(lab, &Options { disk, handlers, ..options() }, actor);
    pair.write(actor, 0, &bytes(1, 64 << 10));
    pair.cut();
    if actor == Side::Ours {
        let mut export = pair.export();
        export.begin_write(4 << 20, &bytes(2, 64 << 10), false).expect("it is sent");
        pair.ours.wait("frozen", LONG, |status| status.suspended.fencing);
        assert_eq!(export.in_flight(), 1);
        pair.heal();
        export.reply().expect("there is an answer").1.expect("the write is done");
        assert!(!pair.ours.status().suspended.any());
    } else {
        pair.wait_parted(actor);
        pair.heal();
    }
    pair.assert_identical();
    pair.write(actor, 8 << 20, &bytes(3, 64 << 10));
    pair.assert_identical();
}

/// Tests a half-finished migration: shimai's node is in a cluster that its kernel peer knows nothing about.
pub(crate) fn under_the_manager(lab: &mut Lab, _: Side) {
    let pair = Pair::serving(lab, &Options { disk: vec!["fencing resource-and-stonith"], ..options() }, Side::Kernels);
    pair.write(Side::Kernels, 0, &bytes(1, 64 << 10));
    pair.demote(Side::Kernels);
    pair.act(Side::Ours, "cluster init lab --address 127.0.0.1");
    pair.act(Side::Ours, "resource create data volume peer-kind=kernel promotable");
    let shows = |expected: &str| {
        until(expected, LONG, || {
            let status = pair.ours.ok(&["status"]);
            if status.contains(expected) && status.contains("data: NOT PROTECTED") { Ok(()) } else { Err(status) }
        });
    };
    shows("* Unpromoted:");
    pair.assert_identical();
    assert!(pair.kernel_state().roles == "Secondary/Secondary", "there is no automatic promotion");
    pair.promote(Side::Ours);
    shows("* Promoted:");
    pair.kernel().sh("! drbdadm primary data");
    pair.write(Side::Ours, 1 << 20, &bytes(2, 64 << 10));
    pair.assert_identical();
}

//! Tests DRBD fencing against the kernel: outdating on disconnect, and a suspended Primary whose peer returns.

use crate::harness::Options;
use crate::harness::wait::{LONG, until};
use crate::pair::{Lab, Pair, Side, bytes, options};

/// Disconnects first from the Primary, then from the Secondary. Each time the Secondary becomes Outdated without being
/// fenced.
pub(crate) fn disconnects(lab: &mut Lab, actor: Side) {
    let disk = vec!["fencing resource-and-stonith"];
    let handlers = vec![r#"fence-peer "exit 1""#];
    let pair = Pair::serving(lab, &Options { disk, handlers, ..options() }, actor);
    for (round, disconnecting_side) in [actor, actor.other()].into_iter().enumerate() {
        let round = round as u64;
        pair.run_admin(disconnecting_side, "disconnect data");
        pair.wait("one is Outdated", |ours, theirs| {
            let own = "UpToDate/Outdated";
            let peer = "Outdated/";
            match actor {
                Side::Shimai => ours.ends_with(own) && theirs.disks.starts_with(peer),
                Side::Kernel => theirs.disks == own && ours.contains(peer),
            }
        });
        pair.write(actor, round << 20, &bytes(round, 16 << 10));
        pair.run_admin(disconnecting_side, "connect data");
        pair.assert_identical();
    }
}

/// The fence-peer handler fails, so writes are suspended until the peer returns and receives the writes in flight.
pub(crate) fn suspend_and_resume(lab: &mut Lab, actor: Side) {
    let disk = vec!["fencing resource-and-stonith"];
    let handlers = vec![r#"fence-peer "exit 1""#];
    let pair = Pair::serving(lab, &Options { disk, handlers, ..options() }, actor);
    pair.write(actor, 0, &bytes(1, 64 << 10));
    pair.cut();
    if actor == Side::Shimai {
        let mut export = pair.export();
        export.begin_write(4 << 20, &bytes(2, 64 << 10), false).expect("it is sent");
        pair.shimai.wait("frozen", LONG, |status| status.suspended.fencing);
        assert_eq!(export.in_flight(), 1);
        pair.heal();
        export.reply().expect("there is an answer").1.expect("the write is done");
        assert!(!pair.shimai.status().suspended.any());
    } else {
        pair.wait_disconnected(actor);
        pair.heal();
    }
    pair.assert_identical();
    pair.write(actor, 8 << 20, &bytes(3, 64 << 10));
    pair.assert_identical();
}

/// Tests a half-finished migration: shimai's node is in a cluster that its kernel peer knows nothing about.
pub(crate) fn under_the_manager(lab: &mut Lab, _: Side) {
    let pair = Pair::serving(lab, &Options { disk: vec!["fencing resource-and-stonith"], ..options() }, Side::Kernel);
    pair.write(Side::Kernel, 0, &bytes(1, 64 << 10));
    pair.demote(Side::Kernel);
    pair.run_admin(Side::Shimai, "cluster init lab --address 127.0.0.1");
    pair.run_admin(Side::Shimai, "resource create data volume peer-kind=kernel promotable");
    let shows = |expected: &str| {
        until(expected, LONG, || {
            let status = pair.shimai.ok(&["status"]);
            if status.contains(expected) && status.contains("data: NOT PROTECTED") { Ok(()) } else { Err(status) }
        });
    };
    shows("* Unpromoted:");
    pair.assert_identical();
    assert!(pair.kernel_state().roles == "Secondary/Secondary", "there is no automatic promotion");
    pair.promote(Side::Shimai);
    shows("* Promoted:");
    pair.kernel().sh("! drbdadm primary data");
    pair.write(Side::Shimai, 1 << 20, &bytes(2, 64 << 10));
    pair.assert_identical();
}

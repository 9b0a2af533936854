//! Scenarios for the handshake, disconnects and role changes.

use crate::harness::Options;
use crate::harness::disks::{read_at, write_at};
use crate::pair::{Lab, Pair, Side, bytes, options};

/// The actor skips the initial resync with `new-current-uuid --clear-bitmap`.
pub(crate) fn skip_the_initial_sync(lab: &mut Lab, actor: Side) {
    let pair = Pair::serving(lab, &options(), actor);
    pair.write(actor, 0, &bytes(1, 4096));
    pair.assert_identical();
}

/// Two new disks hold different data. The force-promoted actor's data must win.
pub(crate) fn initial_sync(lab: &mut Lab, actor: Side) {
    let pair = Pair::connected(lab, &options());
    for (seed, side) in [(7, actor), (8, actor.other())] {
        write_at(&pair.file(side), 20 << 20, &bytes(seed, 3 << 20));
    }
    pair.run_admin(actor, "primary --force data");
    pair.write(actor, 1 << 20, &bytes(2, 1 << 20));
    pair.assert_identical();
    assert!(
        read_at(&pair.file(actor.other()), 20 << 20, 3 << 20) == bytes(7, 3 << 20),
        "the force-promoted node's data must win"
    );
}

pub(crate) fn with_a_secret(lab: &mut Lab, actor: Side) {
    let net = vec!["cram-hmac-alg sha1", r#"shared-secret "a secret of both""#];
    let pair = Pair::serving(lab, &Options { net, ..options() }, actor);
    pair.write(actor, 0, &bytes(3, 8192));
    pair.assert_identical();
}

/// The actor has a different secret. The kernel goes StandAlone, while shimai reports the reason and keeps trying.
pub(crate) fn with_another_secret(lab: &mut Lab, actor: Side) {
    let net = vec!["cram-hmac-alg sha1", r#"shared-secret "a secret of both""#];
    let mut pair = Pair::new(lab, &Options { net, ..options() });
    pair.create_md();
    match actor {
        Side::Shimai => pair.shimai.edit_config("a secret of both", "a secret of alpha"),
        Side::Kernel => _ = pair.kernel().sh("sed -i 's/a secret of both/a secret of bravo/' /etc/drbd.conf"),
    }
    pair.start();
    pair.wait("alone", |ours, theirs| ours.starts_with("WFConnection") && theirs.connection == "StandAlone");
    let reason = pair.shimai.status().peers[0].reason.clone().unwrap_or_default();
    assert!(reason.contains("authentication") || reason.contains("secret"), "{reason}");
}

/// Swaps roles repeatedly, with writes while the Secondary is disconnected in each round.
pub(crate) fn roles_and_disconnects(lab: &mut Lab, actor: Side) {
    let pair = Pair::serving(lab, &options(), actor);
    let mut primary = actor;
    for round in 0..4 {
        pair.write(primary, round << 20, &bytes(round, 64 << 10));
        pair.run_admin(primary.other(), "disconnect data");
        pair.write(primary, (round + 8) << 20, &bytes(round + 8, 16 << 10));
        pair.run_admin(primary.other(), "connect data");
        pair.wait_in_sync();
        pair.demote(primary);
        primary = primary.other();
        pair.promote(primary);
    }
    pair.assert_identical();
}

/// Both implementations refuse a second Primary.
pub(crate) fn second_primary(lab: &mut Lab, actor: Side) {
    let pair = Pair::serving(lab, &options(), actor);
    match actor.other() {
        Side::Shimai => {
            let error = pair.shimai.refused(&["primary", "data"], 11);
            assert!(error.contains("Multiple primaries not allowed by config"), "{error}");
        }
        Side::Kernel => {
            let result = pair.kernel().try_sh("drbdadm primary data");
            assert_eq!(result.exit, 11, "{}", result.out);
        }
    }
    pair.write(actor, 0, &bytes(4, 4096));
    pair.assert_identical();
}

/// The Primary goes down, and the peer is promoted and writes. The old Primary returns without changes of its own.
pub(crate) fn failover(lab: &mut Lab, actor: Side) {
    let pair = Pair::serving(lab, &options(), actor);
    pair.write(actor, 0, &bytes(5, 1 << 20));
    pair.demote(actor);
    pair.run_admin(actor, "down data");
    pair.wait_disconnected(actor.other());
    pair.promote(actor.other());
    pair.write(actor.other(), 8 << 20, &bytes(6, 1 << 20));
    pair.run_admin(actor, "up data");
    pair.assert_identical();
}

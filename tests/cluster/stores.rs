//! Members whose state directory is full, read-only, removed or damaged recover by themselves.

use crate::harness::load::Rng;
use crate::harness::wait::until;
use crate::lab::{ARBITER, Lab, WAIT_TIMEOUT};
use crate::store_faults::{Damage, FILES, StateDirectories, exhaust_reserve, store_of, wait_for_votes};
use crate::two_node::pair;
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use std::fs;

/// The number under which a member takes part. A rejoin gives it a new one.
pub(crate) fn member_number(lab: &Lab, side: usize) -> u64 {
    let status: serde_json::Value = serde_json::from_str(&lab.run(side, "cluster status --json")).expect("it is JSON");
    let members = status["members"].as_array().expect("there are members");
    let own = members.iter().find(|member| member["name"] == lab.nodes[side].name).expect("the node is a member");
    own["number"].as_u64().expect("it has a number")
}

fn exhaust_until_failed(lab: &Lab, full: usize, other: usize) {
    until("the member reports its full state directory", WAIT_TIMEOUT, || {
        let status = lab.nodes[full].shimai(&["quorum", "status"]);
        if status.err.contains("No space left on device") {
            return Ok(());
        }
        if !lab.nodes[other].shimai(&["quorum", "status"]).out.contains("MISSING") {
            exhaust_reserve(lab, other);
        }
        Err(status.out + &status.err)
    });
}

#[test]
fn primary_with_a_full_state_directory_is_replaced_and_returns_with_its_store() {
    let lab = Lab::unstarted();
    let directories = StateDirectories::mount(&lab);
    let mut lab = lab.started();
    let writer = lab.writer(390);
    let observers = lab.observers();
    directories.fill(0);
    for value in 0..5 {
        lab.run(0, &format!("node attribute alpha small={value}"));
    }
    lab.wait_for_output(0, "node attribute alpha", "small=4");

    exhaust_until_failed(&lab, 0, 1);
    lab.wait_served_by(1);
    lab.wait_for_output(ARBITER, "quorum status", "alpha: MISSING");
    for line in ["status", "why"] {
        lab.wait_for_output(ARBITER, line, "alpha: it is unreachable, and its vote is missing");
    }
    lab.wait_for_output(0, "status", "Health: NO QUORUM");
    directories.free(0);
    wait_for_votes(&mut lab, 3);
    assert_eq!(member_number(&lab, 0), 1, "the store was intact");
    lab.finish(writer, observers);
}

#[test]
fn member_that_starts_on_a_read_only_state_directory_votes_once_it_is_writable() {
    let lab = Lab::unstarted();
    let directories = StateDirectories::mount(&lab);
    let mut lab = lab.started();
    lab.kill(ARBITER);
    directories.set_read_only(ARBITER, true);
    lab.start(ARBITER);
    lab.wait_for_output(ARBITER, "quorum status", "Read-only file system");
    directories.set_read_only(ARBITER, false);
    wait_for_votes(&mut lab, 3);
    assert_eq!(member_number(&lab, ARBITER), 3);
}

#[test]
fn member_recovers_at_its_start_from_damage_to_any_file() {
    let mut lab = Lab::new();
    let mut rng = Rng::new(391);
    let writer = lab.writer(391);
    let observers = lab.observers();
    for (side, damage) in [(1, Damage::Truncated), (ARBITER, Damage::Removed), (0, Damage::FlippedBit)] {
        wait_for_votes(&mut lab, 3);
        lab.wait_in_sync();
        let before = member_number(&lab, side);
        lab.kill(side);
        for name in FILES.iter().filter(|name| !["log-end", "identity-backup.json"].contains(name)) {
            damage.apply(&store_of(&lab, side).join(name), &mut rng);
        }
        // A bit in a record's padding is not damage, so the log is also cut.
        Damage::Truncated.apply(&store_of(&lab, side).join("log"), &mut rng);
        lab.start(side);
        wait_for_votes(&mut lab, 3);
        assert!(member_number(&lab, side) > before, "a member that has lost entries gets a new number");
    }
    lab.finish(writer, observers);
}

#[test]
fn store_that_is_removed_under_a_running_daemon_is_rewritten_and_survives_a_restart() {
    let mut lab = Lab::new();
    wait_for_votes(&mut lab, 3);
    let writer = lab.writer(392);
    let observers = lab.observers();
    for side in 0..3 {
        let moved = lab.nodes[side].dir.join("removed");
        fs::rename(store_of(&lab, side), &moved)
            .and_then(|()| fs::remove_dir_all(moved))
            .expect("the store can be moved and removed");
    }
    lab.run(0, "node attribute alpha after=removal");
    wait_for_votes(&mut lab, 3);
    (0..3).for_each(|side| lab.kill(side));
    lab.recover(&writer);
    wait_for_votes(&mut lab, 3);
    assert_eq!([0, 1, 2].map(|side| member_number(&lab, side)), [1, 2, 3]);
    lab.wait_for_output(ARBITER, "node attribute alpha", "after=removal");
    lab.finish(writer, observers);
}

#[test]
fn one_of_two_without_a_tie_breaker_rejoins_after_losing_its_log() {
    let mut lab = Lab::unstarted().started_as_pair(&[]);
    let mut rng = Rng::new(393);
    let writer = lab.writer(393);
    let observers = lab.observers();
    for (side, damage) in [(1, Damage::Truncated), (0, Damage::Removed)] {
        wait_for_votes(&mut lab, 2);
        lab.wait_in_sync();
        lab.kill(side);
        damage.apply(&store_of(&lab, side).join("log"), &mut rng);
        lab.start(side);
    }
    wait_for_votes(&mut lab, 2);
    lab.finish(writer, observers);
}

#[test]
fn one_of_two_whose_store_fails_is_fenced_and_does_not_fence_its_peer() {
    let mut lab = pair();
    let writer = lab.writer(394);
    let observers = lab.observers();
    // The log cannot be rewritten while a file has the name of its directory.
    let store = store_of(&lab, 0);
    let moved = lab.nodes[0].dir.join("moved");
    fs::write(&moved, "").expect("the directory is writable");
    renameat2(AT_FDCWD, &store, AT_FDCWD, &moved, RenameFlags::RENAME_EXCHANGE).expect("both exist");
    lab.wait_served_by(1);
    assert_eq!(fs::read_to_string(lab.scratch().join("switched")).expect("a node was fenced"), "alpha\n");
    lab.kill(0);
    fs::remove_file(&store).and_then(|()| fs::rename(moved, &store)).expect("the directory is writable");
    lab.recover(&writer);
    wait_for_votes(&mut lab, 2);
    lab.finish(writer, observers);
}

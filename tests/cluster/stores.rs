//! Members whose state directory is full, read-only, removed or damaged recover by themselves.

use crate::harness::load::Dice;
use crate::harness::wait::until;
use crate::lab::{ARBITER, Lab, PATIENCE};
use crate::pairs::pair;
use crate::store_faults::{Damage, FILES, StateDirectories, exhaust_reserve, store_of, wait_for_votes};
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use std::fs;

/// The number under which a member takes part. A rejoin gives it a new one.
fn number_of(lab: &Lab, side: usize) -> u64 {
    let status: serde_json::Value =
        serde_json::from_str(&lab.types(side, "cluster status --json")).expect("it is JSON");
    let members = status["members"].as_array().expect("there are members");
    let own = members.iter().find(|member| member["name"] == lab.nodes[side].name).expect("it is a member");
    own["number"].as_u64().expect("it has a number")
}

fn exhaust_until_failed(lab: &Lab, full: usize, other: usize) {
    until("the member reports its full state directory", PATIENCE, || {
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
    let lab = Lab::apart();
    let directories = StateDirectories::mount(&lab);
    let mut lab = lab.begun();
    let (writer, witnesses) = (lab.writer(390), lab.witnesses());
    directories.fill(0);
    for value in 0..5 {
        lab.types(0, &format!("node attribute alpha small={value}"));
    }
    lab.wait_to_read(0, "node attribute alpha", "small=4");

    exhaust_until_failed(&lab, 0, 1);
    lab.wait_served_by(1);
    lab.wait_to_read(ARBITER, "quorum status", "alpha: MISSING");
    for line in ["status", "why"] {
        lab.wait_to_read(ARBITER, line, "alpha: it is unreachable, and its vote is missing");
    }
    lab.wait_to_read(0, "status", "Health: NO QUORUM");
    directories.free(0);
    wait_for_votes(&mut lab, 3);
    assert_eq!(number_of(&lab, 0), 1, "the store was intact");
    lab.end(writer, witnesses);
}

#[test]
fn member_that_starts_on_a_read_only_state_directory_votes_once_it_is_writable() {
    let lab = Lab::apart();
    let directories = StateDirectories::mount(&lab);
    let mut lab = lab.begun();
    lab.kill(ARBITER);
    directories.set_read_only(ARBITER, true);
    lab.start(ARBITER);
    lab.wait_to_read(ARBITER, "quorum status", "Read-only file system");
    directories.set_read_only(ARBITER, false);
    wait_for_votes(&mut lab, 3);
    assert_eq!(number_of(&lab, ARBITER), 3);
}

#[test]
fn member_recovers_at_its_start_from_damage_to_any_file() {
    let (mut lab, mut dice) = (Lab::new(), Dice::new(391));
    let (writer, witnesses) = (lab.writer(391), lab.witnesses());
    for (side, damage) in [(1, Damage::CutShort), (ARBITER, Damage::Removed), (0, Damage::FlippedBit)] {
        wait_for_votes(&mut lab, 3);
        lab.wait_in_sync();
        let before = number_of(&lab, side);
        lab.kill(side);
        for name in FILES.iter().filter(|name| !["log-end", "identity-backup.json"].contains(name)) {
            damage.apply(&store_of(&lab, side).join(name), &mut dice);
        }
        // A bit in a record's padding is not damage, so the log is also cut.
        Damage::CutShort.apply(&store_of(&lab, side).join("log"), &mut dice);
        lab.start(side);
        wait_for_votes(&mut lab, 3);
        assert!(number_of(&lab, side) > before, "a member that has lost entries gets a new number");
    }
    lab.end(writer, witnesses);
}

#[test]
fn store_that_is_removed_under_a_running_daemon_is_rewritten_and_survives_a_restart() {
    let mut lab = Lab::new();
    wait_for_votes(&mut lab, 3);
    let (writer, witnesses) = (lab.writer(392), lab.witnesses());
    for side in 0..3 {
        let moved = lab.nodes[side].folder.join("removed");
        fs::rename(store_of(&lab, side), &moved).and_then(|()| fs::remove_dir_all(moved)).expect("it is ours");
    }
    lab.types(0, "node attribute alpha after=removal");
    wait_for_votes(&mut lab, 3);
    (0..3).for_each(|side| lab.kill(side));
    lab.recover(&writer);
    wait_for_votes(&mut lab, 3);
    assert_eq!([0, 1, 2].map(|side| number_of(&lab, side)), [1, 2, 3]);
    lab.wait_to_read(ARBITER, "node attribute alpha", "after=removal");
    lab.end(writer, witnesses);
}

#[test]
fn one_of_two_without_a_tie_breaker_rejoins_after_losing_its_log() {
    let (mut lab, mut dice) = (Lab::apart().begun_as_two(&[]), Dice::new(393));
    let (writer, witnesses) = (lab.writer(393), lab.witnesses());
    for (side, damage) in [(1, Damage::CutShort), (0, Damage::Removed)] {
        wait_for_votes(&mut lab, 2);
        lab.wait_in_sync();
        lab.kill(side);
        damage.apply(&store_of(&lab, side).join("log"), &mut dice);
        lab.start(side);
    }
    wait_for_votes(&mut lab, 2);
    lab.end(writer, witnesses);
}

#[test]
fn one_of_two_whose_store_fails_is_fenced_and_does_not_fence_its_peer() {
    let mut lab = pair();
    let (writer, witnesses) = (lab.writer(394), lab.witnesses());
    // The log cannot be rewritten while a file has the name of its directory.
    let (store, moved) = (store_of(&lab, 0), lab.nodes[0].folder.join("moved"));
    fs::write(&moved, "").expect("the directory is ours");
    renameat2(AT_FDCWD, &store, AT_FDCWD, &moved, RenameFlags::RENAME_EXCHANGE).expect("both exist");
    lab.wait_served_by(1);
    assert_eq!(fs::read_to_string(lab.scratch().join("switched")).expect("a node was fenced"), "alpha\n");
    lab.kill(0);
    fs::remove_file(&store).and_then(|()| fs::rename(moved, &store)).expect("the directory is ours");
    lab.recover(&writer);
    wait_for_votes(&mut lab, 2);
    lab.end(writer, witnesses);
}

#[test]
fn large_revisions_are_dropped_from_history_and_log_and_oversized_changes_are_refused() {
    let mut lab = Lab::new();
    let set = |name: &str, round: usize| {
        let value = format!("{name}={round}{}", "x".repeat(110 << 10));
        lab.nodes[0].shimai(&["node", "attribute", "alpha", &value])
    };
    for round in 0..24 {
        until("the change is committed", PATIENCE, || {
            let answer = set(&format!("v{}", round % 8), round);
            if answer.exit == Some(0) { Ok(()) } else { Err(answer.err) }
        });
    }
    let refusal = set("surplus", 0).err;
    assert!(refusal.contains("the limit is 900 KiB"), "{refusal}");
    until("the arbiter has trimmed its history and compacted its log", PATIENCE, || {
        let revisions = lab.types(ARBITER, "config history").lines().count();
        let bytes = fs::metadata(store_of(&lab, ARBITER).join("log")).expect("it is a member").len();
        if revisions <= 9 && bytes < 12 << 20 { Ok(()) } else { Err(format!("{revisions} revisions, {bytes} bytes")) }
    });
    let saved = lab.scratch().join("saved").display().to_string();
    lab.types(0, &format!("config save {saved}"));
    lab.types(0, &format!("config load {saved} --replace"));
    lab.kill(ARBITER);
    lab.start(ARBITER);
    wait_for_votes(&mut lab, 3);
    assert_eq!(number_of(&lab, ARBITER), 3);
}

#[test]
fn volume_fails_over_beside_a_chain_of_990_resources() {
    let mut lab = Lab::new();
    let (writer, witnesses) = (lab.writer(395), lab.witnesses());
    let mut text = "property set enable-startup-probes=false\n".to_owned();
    text.extend(
        (0..990).map(|it| format!("resource create x{it} exec monitor=false start=true stop=true --disabled\n")),
    );
    for (first, then) in (0..990).zip(1..990) {
        text += &format!("constraint colocation add x{then} with x{first}\nconstraint order x{first} then x{then}\n");
    }
    let file = lab.scratch().join("chain");
    fs::write(&file, text).expect("the directory is ours");
    until("the chain is loaded", 5 * PATIENCE, || {
        // After an election the outcome is unknown, and the next attempt may find the resources.
        let answer = lab.nodes[0].shimai(&["--timeout", "300", "config", "load", &file.display().to_string()]);
        if answer.exit == Some(0) || answer.err.contains("already") { Ok(()) } else { Err(answer.err) }
    });
    lab.wait_in_sync();
    let primary = lab.serving();
    lab.kill(primary);
    lab.wait_served_by(1 - primary);
    lab.end(writer, witnesses);
}

//! The laws' own test: planted bugs must be found within their budgets, and without one nothing is.
//!
//! `cargo test --release --features mutants --test sim cluster::mutants::every_planted_bug_is_found -- --nocapture`; with
//! `SHIMAI_GRANTS_MUTANT=n` one of them only. Each runs in a process of its own, because the bug is read once.

use std::process::Command;

use super::faults::Profile;
use super::runner::run;
use crate::runner::{run_each, setting};

/// Faults that a bug needs, as `Profile::with_faults` takes them; none is the ordinary mixture.
type Directed = &'static str;

/// Two voters with power fencing.
const PAIR: Directed = "Isolate:2500,Kill:3000,CutControl:3000";

/// Two voters with a shared disk.
const DISK: Directed = "Isolate:2000,Pause:1500,CutControl:2000";

/// Number, planted bug, seeds within which it is found, and in what kind of worlds.
static PLANTED: [(u32, &str, u64, Directed); 26] = [
    (101, "replies without the record going on", 200, ""),
    (102, "replies before the record goes on", 200, ""),
    (103, "new generation before the record goes on", 200, ""),
    (104, "entries of any version", 1000, ""),
    (105, "a replica that may count is not waited for", 500, "CutData:200,Pair(DiskStall):1000,Kill:800"),
    (106, "any replica is granted", 500, ""),
    (107, "a successor does not seal itself", 200, "CutData:500,Isolate:800,Pause:800"),
    (108, "the seal is forgotten", 200, ""),
    (109, "an old holder's data is taken", 200, "Exclude:900,CutData:400"),
    (110, "a restarted daemon goes on with its grant", 200, ""),
    (111, "the clock is read before the completions", 200, "Pause:800,Isolate:2000"),
    (112, "the lease is counted from the answer", 200, "Pause:600"),
    (113, "renewals answered without a majority", 5000, "Isolate:900"),
    (114, "a new leader does not wait", 500, ""),
    (115, "another leader's judgement of a clock", 10000, "Isolate:900,Lag:400"),
    (116, "a lone replica writes without a lease", 200, "CutData:300,Isolate:900"),
    (117, "the own failed disk still counts", 500, ""),
    (118, "sessions live on in another tenure", 200, "Move:500"),
    (119, "the voters are rewritten unarmed", 500, PAIR),
    (120, "a confirmation outlives its request", 200, PAIR),
    (121, "a learner is armed", 200, PAIR),
    (122, "the charter is not looked at", 200, PAIR),
    (123, "fencing shortens the lease", 500, "Isolate:1000"),
    (124, "the address before serving", 200, ""),
    (125, "a lock that does not wait for the kernel", 200, "Pair(DiskStall):500,Kill:500"),
    (126, "the other one's claim on the disk is overlooked", 200, DISK),
];

#[test]
fn every_planted_bug_is_found() {
    let only = setting("SHIMAI_GRANTS_MUTANT");
    let mut missed = Vec::new();
    for (number, what, seeds, _) in std::iter::once((0, "none", 2000, "")).chain(PLANTED.iter().copied()) {
        if only.is_some_and(|only| only != u64::from(number)) {
            continue;
        }
        let program = std::env::current_exe().expect("the test program");
        let output = Command::new(program)
            .args(["cluster::mutants::one_planted_bug", "--exact", "--nocapture"])
            .env("MUTANT", number.to_string())
            .env("SHIMAI_GRANTS_SEEDS", seeds.to_string())
            .output()
            .expect("the test program runs");
        let text = String::from_utf8_lossy(&output.stdout);
        let found = text.lines().find(|line| line.starts_with("PLANTED")).unwrap_or("PLANTED ? no answer").to_owned();
        println!("{number:>3} {what}: {}", found.trim_start_matches("PLANTED "));
        let expected = if number == 0 { "PLANTED nothing" } else { "PLANTED found" };
        if !found.starts_with(expected) {
            missed.push(number);
        }
    }
    assert!(missed.is_empty(), "not as expected: {missed:?}");
}

/// Run by `every_planted_bug_is_found`, in a process of its own.
#[test]
fn one_planted_bug() {
    let Some(number) = setting("MUTANT") else { return };
    let seeds = setting("SHIMAI_GRANTS_SEEDS").unwrap_or(1000);
    let draw = |seed: u64| {
        let own = PLANTED.iter().find(|(planted, ..)| u64::from(*planted) == number);
        // Without a bug nothing is found in any kind of world.
        let (.., faults) = own.unwrap_or(&PLANTED[seed as usize % PLANTED.len()]);
        match *faults {
            "" => Profile::draw(seed),
            PAIR => Profile::pair(seed).with_faults(PAIR),
            DISK => Profile::with_disk(seed).with_faults(DISK),
            faults => Profile::draw(seed).with_faults(faults),
        }
    };
    match run_each(1, seeds, |seed| run(draw(seed), false), 1).failures.first() {
        Some((seed, failure)) => {
            println!("PLANTED found by seed {seed} of {seeds}: {}: {:.100}", failure.law, failure.what)
        }
        None => println!("PLANTED nothing in {seeds} seeds"),
    }
}

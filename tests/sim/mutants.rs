//! The checker's own test: planted bugs must be found within their budgets, by a world that holds every law without them.
//!
//! `cargo test --release --features mutants --test sim every_planted_bug_is_found -- --nocapture`; with
//! `SHIMAI_SIM_MUTANT=n` one of them only. Each runs in a process of its own, because the bug is read once.

use std::process::Command;

use crate::profile::{DiskManner, Fault, MILLISECOND, Profile, SECOND};
use crate::runner::{explain, run, run_many, setting};

/// The kind of worlds in which a bug is looked for.
type Draw = fn(u64) -> Profile;

/// Number, planted bug, seeds within which it is found, and where.
const PLANTED: &[(u32, &str, u64, Draw)] = &[
    (1, "write without activity record", 20, Profile::draw),
    (2, "activity record not flushed", 51, Profile::draw),
    (3, "extent evicted before its bitmap page is durable", 20, Profile::draw),
    (4, "dirty bit cleared before the peer's acknowledgement", 20, Profile::draw),
    (5, "protocol C acknowledged on receipt", 20, Profile::draw),
    (6, "no new generation when going on alone", 20, Profile::draw),
    (7, "writes acknowledged before the new generation is durable", 5000, crash_after_loss),
    (8, "on disconnect only unacknowledged writes are marked", 230, Profile::draw),
    (9, "bitmaps not merged at the handshake", 65, Profile::draw),
    (10, "crashed-primary flag ignored", 46, Profile::draw),
    (11, "no replay of the activity log at attach", 20, Profile::draw),
    (12, "target not marked Inconsistent first", 353, Profile::draw),
    (13, "target keeps its generation after the resync", 24, Profile::draw),
    (14, "resync not locked against writes", 500, Profile::draw),
    (15, "two writes of the peer to one block at a time", 500, queued_at_peer),
    (16, "bits cleared before the resync's data is flushed", 500, Profile::draw),
    (17, "barrier acknowledged without flush", 20, Profile::draw),
    (18, "flush without flushing the local disk", 418, Profile::draw),
    (19, "bytes of an old connection accepted", 500, hanging_up),
    (20, "unknown generation synced, not called a split brain", 500, crash_after_loss),
    (23, "torn activity record accepted", 1000, torn_logs),
    (24, "metadata overtakes what was written before it", 500, Profile::draw),
    (25, "barrier confirmed before the local write leaks an extent", 500, Profile::draw),
    (26, "promotion with the peer's writes still queued", 500, queued_at_peer),
    (27, "source writes on under the generation that its lost target may have", 500, short_resyncs),
    (28, "flush does not wait for the peer", 500, Profile::draw),
    (29, "interrupted resync leaves no id on the target", 500, crash_after_loss),
    (30, "history too short", 500, crash_after_loss),
    (31, "discard granularity not rounded to blocks", 500, Profile::draw),
    (32, "no new generation on a fresh disk", 500, Profile::draw),
    (33, "the source misses the end of a resync", 500, Profile::draw),
    (34, "loser of a split brain overwritten without a snapshot", 500, crash_after_loss),
    (35, "overwritten before the snapshot is durable", 500, crash_after_loss),
];

/// Crash right after losing the peer, again and again.
pub(crate) fn crash_after_loss(seed: u64) -> Profile {
    let mut profile = Profile::draw(seed);
    profile.faults.clear();
    for fault in [Fault::Cut, Fault::Kill, Fault::PowerLoss, Fault::Partition, Fault::Reckless] {
        profile.faults.insert(fault, 400 * MILLISECOND);
    }
    profile.horizon = 8 * SECOND;
    profile.load.gap = 3 * MILLISECOND;
    profile.load.read = 0;
    profile.down_max = 100 * MILLISECOND;
    profile
}

/// The first world from this seed on that is of some kind.
fn first_such(seed: u64, is_such: fn(&Profile) -> bool) -> Profile {
    (seed << 16..).map(Profile::draw).find(is_such).expect("there are worlds of every kind")
}

/// Writes are answered while they wait for a slow disk at the peer, and that is promoted.
fn queued_at_peer(seed: u64) -> Profile {
    let mut profile = first_such(seed, |it| it.is_asynchronous() && it.load.sweep == 0);
    profile.faults = [(Fault::Kill, SECOND), (Fault::Cut, SECOND), (Fault::Reckless, 100 * MILLISECOND)].into();
    profile.disks.fill(DiskManner { latency_min: MILLISECOND, latency_max: 8 * MILLISECOND, tail: 100 });
    (profile.horizon, profile.load.gap) = (6 * SECOND, 10 * MILLISECOND);
    profile.load.hot.truncate(2);
    profile
}

/// Connections are ended while much is on its way.
fn hanging_up(seed: u64) -> Profile {
    let mut profile = first_such(seed, |it| it.wire.latency_min > 2 * MILLISECOND && it.load.sweep == 0);
    profile.faults = [(Fault::OneSocket, SECOND)].into();
    (profile.horizon, profile.load.gap) = (6 * SECOND, 5 * MILLISECOND);
    profile
}

/// Resyncs of a few blocks, whose ends take long and are cut off.
fn short_resyncs(seed: u64) -> Profile {
    let mut profile = first_such(seed, |it| it.born_in_sync && it.load.sweep == 0 && it.handlers.is_empty());
    profile.faults = [(Fault::Cut, 500 * MILLISECOND)].into();
    profile.disks.fill(DiskManner { latency_min: 10 * MILLISECOND, latency_max: 30 * MILLISECOND, tail: 0 });
    (profile.horizon, profile.load.gap, profile.load.burst_max) = (10 * SECOND, 50 * MILLISECOND, 1);
    profile
}

/// The activity log is written all the time, and power fails.
fn torn_logs(seed: u64) -> Profile {
    let mut profile = first_such(seed, |it| it.load.sweep > 0 && it.disks[0].latency_min > MILLISECOND / 2);
    profile.faults = [(Fault::SitePowerLoss, 2 * SECOND)].into();
    profile
}

/// The first seed that fails with the bug and the law that it breaks, as a process of its own finds them.
fn search(number: u32) -> Option<(u64, String)> {
    let mut command = Command::new(std::env::current_exe().expect("the test program"));
    command.args(["mutants::one_planted_bug", "--exact", "--nocapture"]).env("MUTANT", number.to_string());
    let text = String::from_utf8(command.output().expect("the test program runs").stdout).expect("it prints text");
    let (seed, law) = text.lines().find_map(|line| line.strip_prefix("FOUND "))?.split_once(' ')?;
    Some((seed.parse().ok()?, law.to_owned()))
}

#[test]
fn every_planted_bug_is_found() {
    let only = setting("SHIMAI_SIM_MUTANT");
    let mut missed = Vec::new();
    for &(number, what, seeds, draw) in PLANTED.iter().filter(|it| only.is_none_or(|only| only == u64::from(it.0))) {
        match search(number) {
            Some((seed, law)) if run(draw(seed), false).failure.is_none() => {
                println!("| {number} | {what} | {law} | {seed} | {seeds} |");
                continue;
            }
            Some((seed, _)) => {
                explain(draw(seed), only.is_some());
                println!("{number} {what}: seed {seed} fails without it, too");
            }
            None => println!("{number} {what}: not found in {seeds} seeds"),
        }
        missed.push(number);
    }
    assert!(missed.is_empty(), "not as expected: {missed:?}");
}

/// Run by `every_planted_bug_is_found`.
#[test]
fn one_planted_bug() {
    let Some(&(.., seeds, draw)) = PLANTED.iter().find(|it| setting("MUTANT") == Some(it.0.into())) else { return };
    if let Some((seed, failure)) = run_many(1, seeds, draw, 1).failures.first() {
        println!("\nFOUND {seed} {}\n{}", failure.law, failure.what);
    }
}

//! Runs cluster simulations from startup through faults to recovery, for one seed or many.

use super::faults::{self, Profile};
use super::world::World;
use crate::profile::SECOND;
use crate::runner::{Outcome, describe, guarded, processor_seconds, run_each, setting};

const SEEDS: u64 = if cfg!(debug_assertions) { 10 } else { 1500 };

/// The time limit for recovery. It allows for several consecutive agent timeouts.
const HEALING_MAX: u64 = 150 * SECOND;

/// How long the cluster must stay healthy. It is longer than any message delay.
const CALM: u64 = 5 * SECOND;

/// Runs one simulation. `SHIMAI_GRANTS_FAULTS`, if set, replaces the profile's faults.
pub(crate) fn run(profile: Profile, verbose: bool) -> Outcome {
    let words = std::env::var("SHIMAI_GRANTS_FAULTS");
    let mut world = World::new(words.iter().fold(profile, |profile, words| profile.with_faults(words)), verbose);
    let panic = guarded(|| live(&mut world));
    world.pair.events = world.order;
    Outcome::of(world.pair, panic)
}

fn live(world: &mut World) {
    come_to_rest(world, 0);
    faults::begin(world);
    world.run(world.profile.horizon);
    faults::end_all(world);
    come_to_rest(world, CALM);
    world.is_over = true;
    let deadline = world.now + CALM * 2;
    world.run(SECOND);
    while world.pair.failure.is_none() && !world.pair.is_whole() && world.now < deadline {
        world.run(SECOND);
    }
    world.pair.check_end();
    world.check_history();
}

fn come_to_rest(world: &mut World, calm: u64) {
    let (deadline, mut since) = (world.now + HEALING_MAX, world.now);
    while world.pair.failure.is_none() && world.now <= since + calm {
        world.run(SECOND / 4);
        let Some(what) = world.unrest() else { continue };
        since = world.now;
        if world.now > deadline {
            let (record, pair) = (world.laws.record().cloned(), describe(&world.pair));
            world.fail("C12", format_args!("{what}: {pair}; {record:X?}"));
        }
    }
}

/// Runs a simulation and prints its timeline. Returns true if it fails.
fn show(profile: &Profile) -> bool {
    let outcome = run(profile.clone(), true);
    outcome.timeline.iter().for_each(|line| println!("{line}"));
    println!("{profile:?}\n{:?}", outcome.failure);
    outcome.failure.is_some()
}

/// Shrinks a failing profile to fewer faults and a shorter time that still violate an invariant.
fn shrink(mut profile: Profile) -> Profile {
    let failing = |profile: Profile| run(profile.clone(), false).failure.map(|_| profile);
    for (fault, _) in profile.faults.clone() {
        let mut smaller = profile.clone();
        smaller.faults.retain(|(other, _)| *other != fault);
        profile = failing(smaller).unwrap_or(profile);
    }
    while profile.horizon > SECOND / 2
        && let Some(shorter) = failing(Profile { horizon: profile.horizon * 2 / 3, ..profile.clone() })
    {
        profile = shorter;
    }
    profile
}

/// Runs as many seeds as the environment requests. The counter `matters` must reach one per ten runs.
fn try_many(test: &str, draw: fn(u64) -> Profile, matters: &str) {
    if let Some(seed) = setting("SHIMAI_GRANTS_SEED") {
        return assert!(!show(&draw(seed)), "seed {seed} breaks a law");
    }
    let (base, seeds) = (setting("SHIMAI_SIM_BASE").unwrap_or(1), setting("SHIMAI_GRANTS_SEEDS").unwrap_or(SEEDS));
    let before = processor_seconds();
    let totals = run_each(base, seeds, |seed| run(draw(seed), false), 20);
    totals.report(processor_seconds() - before);
    if let Some((seed, _)) = totals.failures.first() {
        show(&shrink(draw(*seed)));
        panic!(
            "that is shrunk; to see it whole: SHIMAI_GRANTS_SEED={seed} cargo test --release --test sim {test} -- --nocapture"
        );
    }
    // With few seeds, all runs may be uneventful.
    let is_busy = totals.count("requests answered") > seeds * 50 && totals.count(matters) * 10 >= seeds;
    assert!(seeds < 50 || is_busy, "nothing happens in {seeds} worlds");
}

#[test]
fn invariants_hold_with_an_arbiter() {
    try_many("with_an_arbiter", Profile::draw, "resyncs");
}

/// Most bugs between the manager and the replicas have needed these faults to appear.
#[test]
fn invariants_hold_with_disks_that_come_and_go() {
    try_many("come_and_go", Profile::bad_disks, "resyncs");
}

#[test]
fn invariants_hold_when_peers_are_back_in_time() {
    try_many("back_in_time", Profile::flapping, "peers back in time");
}

#[test]
fn invariants_hold_with_faults_in_ambush_after_state_changes() {
    try_many("in_ambush", Profile::stormy, "ambushes laid");
}

#[test]
fn invariants_hold_for_failover_by_a_pair_with_fencing() {
    try_many("by_a_pair", Profile::pair, "voters rewritten");
}

#[test]
fn invariants_hold_with_a_quorum_disk() {
    try_many("quorum_disk", Profile::with_disk, "voters rewritten");
}

#[test]
fn invariants_hold_when_an_operator_gives_data_up() {
    try_many("gives_data_up", Profile::forced, "data given up");
}

#[test]
fn invariants_hold_when_copies_are_invalidated_while_disks_fail() {
    try_many("are_invalidated", Profile::invalidating, "copies invalidated");
}

#[test]
fn cluster_simulation_is_deterministic() {
    for seed in 1..=SEEDS / 10 {
        let [first, second] = [0, 1].map(|_| run(Profile::draw(seed), false));
        assert_eq!((first.hash, first.events), (second.hash, second.events), "seed {seed}");
    }
}

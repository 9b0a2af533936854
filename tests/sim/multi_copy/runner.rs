//! Runs multi-copy simulations from startup through faults to recovery, for one seed or many.

use std::fmt::Display;

use super::checksums::ROUNDS;
use super::device::{DISKLESS_TAKEOVERS, TAKEOVERS};
use super::invariants::{LEFT_DISKS, RESYNCED_DISKS, RETURNED_SOURCES};
use super::profile::{Origin, Profile};
use super::restarts::{self, CONVERSIONS, REPLACEMENTS};
use super::simulation::{Scheduled, Simulation};
use crate::checksums::Mode;
use crate::checksums::driver::{HEALED, REFUSED, TABLES};
use crate::profile::{MILLISECOND, SECOND};
use crate::runner::{FAILURES_MAX, Outcome, catch_panic, cpu_seconds, env_number, run_each};

/// The number of seeds that each test runs unless `SHIMAI_COPIES_SEEDS` is set.
const SEEDS: u64 = if cfg!(debug_assertions) { 4 } else { 500 };
/// The time limit for recovery. It allows for several consecutive agent timeouts.
const RECOVERY_TIMEOUT: u64 = 90 * SECOND;
pub(super) const POLL_INTERVAL: u64 = 100 * MILLISECOND;
/// What every test must count, and how often per 1000 seeds.
const COMMON_COVERAGE: [(&str, u64); 7] = [
    ("records that retire extents", 1000),
    ("evictions on a copy", 500),
    ("reads of a bad sector", 10),
    ("writes made alone and kept", 50),
    ("writes made alone and discarded", 10),
    ("devices failed at a restart", 10),
    ("devices that outlast a failover", 1),
];

pub(crate) fn run(profile: Profile, verbose: bool) -> Outcome {
    run_with(profile, verbose, run_phases)
}

pub(super) fn run_with(profile: Profile, verbose: bool, run_phases: fn(&mut Simulation)) -> Outcome {
    let mut sim = Simulation::new(profile, verbose);
    let panic = catch_panic(|| run_phases(&mut sim));
    Outcome {
        failure: sim.failure.or(panic),
        hash: sim.hash,
        events: sim.events,
        virtual_time: sim.now,
        counts: sim.counts.into_iter().map(|(what, count)| (what.into_owned(), count)).collect(),
        timeline: sim.timeline.unwrap_or_default(),
    }
}

fn run_phases(sim: &mut Simulation) {
    (0..sim.hosts.len()).for_each(|host| sim.start(host));
    sim.after(0, Scheduled::Operator);
    sim.after(0, Scheduled::Burst);
    // In some runs the faults meet the first start.
    let profile = &sim.profile;
    let must_wait = profile.origin == Origin::Pair || profile.latency_limit.is_some() || profile.is_fault_free();
    if must_wait || profile.lasting.is_some() || profile.keeps_promotion || sim.rng.chance(900) {
        run_until_serving(sim);
    }
    if sim.profile.has_long_start {
        check_images_become_old(sim);
    }
    if let Some(fault) = sim.profile.lasting {
        sim.run_lasting_fault(fault);
        // Otherwise the random faults meet the end of this one.
        if sim.profile.origin == Origin::Pair || sim.rng.coin() {
            sim.run(3 * SECOND);
            run_until_serving(sim);
        }
    }
    if sim.profile.origin == Origin::Pair {
        sim.count("pairs converted");
        if sim.profile.converts_in_place {
            sim.convert_in_place();
        } else {
            run_until(sim, |sim| (!sim.continue_conversion()).then_some("the pair is not converted"));
            run_until_serving(sim);
        }
        sim.begin_addition(None);
    }
    if sim.profile.keeps_promotion {
        // A diskless host gets the role after the first start.
        sim.run(2 * SECOND);
    }
    let promotion = sim.promotion();
    sim.begin_faults();
    let mut attachments = super::attachments::of(&sim.profile);
    let horizon = sim.profile.horizon;
    match (&mut attachments, sim.profile.checksums) {
        (Some(attachments), _) => attachments.run(sim, horizon),
        (None, Some(checksums)) => {
            sim.clients.are_stopped = matches!(checksums.mode, Mode::Rounds(_));
            checksums.run_faults(sim, horizon, ROUNDS);
        }
        (None, None) => sim.run(horizon),
    }
    // The recovery from one fault may trigger the next.
    while sim.failure.is_none() && sim.now < sim.faults.busy_until + POLL_INTERVAL {
        sim.run(POLL_INTERVAL);
    }
    sim.end_faults();
    attachments.iter_mut().for_each(|attachments| attachments.finish(sim));
    run_until_serving(sim);
    if sim.profile.keeps_promotion {
        sim.check_promotion_continues(promotion);
    }
    sim.clients.are_stopped = true;
    run_until(sim, |sim| sim.recovery_blocker().or_else(|| sim.unfinished_work()).or_else(|| sim.unretired_extents()));
    if let Some(checksums) = sim.profile.checksums {
        checksums.finish(sim);
    }
    sim.check_copies_are_equal();
    if sim.profile.ends_with_sequential_writer && sim.failure.is_none() {
        sim.write_sequentially();
    }
    if sim.profile.ends_with_corruption && sim.profile.checksums.is_none() && sim.failure.is_none() {
        // A delayed message could still move the role.
        sim.run(2 * SECOND);
        run_until(sim, |sim| sim.recovery_blocker().or_else(|| sim.unfinished_work()));
        sim.corrupt_and_repair();
    }
}

/// R6: an image of a disk is recognized as old 12 s after the next write. The faults then meet the generation after that.
fn check_images_become_old(sim: &mut Simulation) {
    run_until_serving(sim);
    // A location rule may still move the role.
    sim.run(2 * SECOND);
    let number = sim.log.copies().map(|copies| copies.number);
    let stamp = sim.ledger.last_stamp;
    run_until(sim, |sim| {
        (!sim.ledger.cells.iter().flatten().any(|cell| cell.answered > stamp)).then_some("no write succeeds")
    });
    sim.run(12 * SECOND);
    let is_old =
        sim.log.copies().is_some_and(|it| it.set.copies().all(|(node, _)| it.oldest.get(node).copied() > number));
    if !is_old {
        sim.fail("R6", format_args!("generation {number:?} still passes as current: {}", sim.describe()));
    }
    sim.count("images that became old");
    sim.run(2 * SECOND);
}

/// Runs until the resource has recovered, and has answered a request from after this call.
pub(super) fn run_until_serving(sim: &mut Simulation) {
    let since = Some(sim.now);
    run_until(sim, |sim| {
        sim.recovery_blocker().or_else(|| {
            (sim.clients.last_success < since).then(|| {
                sim.send_requests(1);
                "no request succeeds"
            })
        })
    });
}

/// Runs until `blocker` finds no reason to wait. R5 is violated if that takes too long.
pub(super) fn run_until(sim: &mut Simulation, blocker: impl Fn(&mut Simulation) -> Option<&'static str>) {
    wait_for(sim, "R5", blocker);
}

/// Like `run_until`, for another invariant.
pub(super) fn wait_for<T: Display>(
    sim: &mut Simulation,
    invariant: &'static str,
    blocker: impl Fn(&mut Simulation) -> Option<T>,
) {
    let deadline = sim.now + RECOVERY_TIMEOUT;
    while sim.failure.is_none()
        && let Some(what) = blocker(sim)
    {
        if sim.now > deadline {
            sim.fail(invariant, format_args!("{what}: {}", sim.describe()));
        }
        sim.run(POLL_INTERVAL);
    }
}

/// Runs as many seeds as the environment requests. Each of `coverage` must be counted that often per 1000 seeds.
fn run_seeds(test: &str, generate: fn(u64) -> Profile, coverage: &[(&str, u64)]) {
    let seeds = env_number("SHIMAI_COPIES_SEEDS").unwrap_or(SEEDS);
    run_so_many_seeds(test, generate, seeds, &[coverage, &COMMON_COVERAGE[..]].concat());
}

/// One in `divisor` of the seeds that the environment requests.
fn share_of_seeds(divisor: u64) -> u64 {
    env_number("SHIMAI_COPIES_SEEDS").unwrap_or(SEEDS).div_ceil(divisor)
}

fn run_so_many_seeds(test: &str, generate: fn(u64) -> Profile, seeds: u64, coverage: &[(&str, u64)]) {
    let names = std::env::var("SHIMAI_COPIES_FAULTS").ok();
    let generate =
        |seed: u64| Profile { has_automatic_resync: crate::automatic_resync::is_drawn(seed), ..generate(seed) };
    let generate = |seed| names.iter().fold(generate(seed), |profile, names| profile.with_named_faults(names));
    let generate = |seed| generate(seed).with_drawn_checksums();
    if let Some(seed) = env_number("SHIMAI_COPIES_SEED") {
        let outcome = run(generate(seed), true);
        outcome.timeline.iter().for_each(|line| println!("{line}"));
        println!("{:?}", generate(seed));
        return assert!(outcome.failure.is_none(), "seed {seed}: {:?}", outcome.failure);
    }
    let base = env_number("SHIMAI_SIM_BASE").unwrap_or(1);
    let before = cpu_seconds();
    let totals = run_each(base, seeds, |seed| run(generate(seed), false), FAILURES_MAX);
    totals.report(cpu_seconds() - before);
    if let Some((seed, _)) = totals.failures.first() {
        panic!("for the timeline: SHIMAI_COPIES_SEED={seed} cargo test --release --test sim {test} -- --nocapture");
    }
    // With few seeds, a rare event may not occur.
    for (what, per_mille) in coverage.iter().filter(|_| totals.seeds >= 500 && names.is_none()) {
        let count = totals.count(what);
        assert!(count * 1000 >= totals.seeds * per_mille, "only {count} {what} in {} runs", totals.seeds);
    }
}

#[test]
fn invariants_hold_with_synchronous_copies() {
    let coverage = [
        ("requests answered", 10_000),
        ("failovers", 200),
        ("catch-ups", 2000),
        ("returns by bitmap", 200),
        ("slot merges", 5),
        ("faults during another fault", 1000),
        ("faults triggered by a change of state", 500),
        ("forced promotions", 50),
        ("disks swapped", 30),
        ("blocks repaired", 30),
        ("evictions on a Primary", 200),
        ("nodes fenced", 20),
    ];
    run_seeds("with_synchronous_copies", Profile::synchronous, &coverage);
}

#[test]
fn invariants_hold_while_copies_are_added_and_removed() {
    let coverage = [
        ("copies added", 100),
        ("copies removed", 100),
        ("copies replaced", 100),
        ("resize commands", 100),
        ("pairs converted", 50),
        ("evictions on a Primary", 200),
    ];
    run_seeds("added_and_removed", Profile::changing, &coverage);
}

#[test]
fn invariants_hold_while_a_volume_grows_without_some_copies() {
    let seeds = env_number("SHIMAI_COPIES_SEEDS").unwrap_or(SEEDS).div_ceil(4);
    run_so_many_seeds("grows_without_some_copies", Profile::growing, seeds, &[("resize commands", 500)]);
}

#[test]
fn invariants_hold_with_asynchronous_copies() {
    run_seeds("with_asynchronous_copies", Profile::two_sites, &[("changes of site", 300), ("forced promotions", 100)]);
}

#[test]
fn invariants_hold_with_a_diskless_primary() {
    run_seeds("with_a_diskless_primary", Profile::diskless, &[("diskless Primaries", 700), ("failovers", 200)]);
}

#[test]
fn invariants_hold_while_links_change_paths() {
    run_so_many_seeds("links_change_paths", Profile::changing_paths, share_of_seeds(4), &[(RETURNED_SOURCES, 500)]);
}

#[test]
fn invariants_hold_with_two_voters() {
    let coverage = [("takeovers by fencing", 50), ("takeovers by the quorum disk", 50), ("failovers", 200)];
    run_seeds("with_two_voters", Profile::two_voters, &coverage);
}

#[test]
fn service_resumes_while_a_disk_or_link_stays_faulty() {
    let seeds = env_number("SHIMAI_COPIES_SEEDS").unwrap_or(SEEDS).div_ceil(10);
    run_so_many_seeds("stays_faulty", super::lasting::any_lasting_fault, seeds, &[("lasting faults", 1000)]);
}

#[test]
fn invariants_hold_while_a_multi_copy_volume_is_attached() {
    let seeds = env_number("SHIMAI_COPIES_SEEDS").unwrap_or(SEEDS).div_ceil(5);
    let coverage = [(crate::cluster::attachments::ATTACHED, 1000)];
    run_so_many_seeds("volume_is_attached", super::attachments::attaching, seeds, &coverage);
}

#[test]
fn invariants_hold_while_daemons_restart() {
    let coverage = [(TAKEOVERS, 300), (DISKLESS_TAKEOVERS, 50), (REPLACEMENTS, 200)];
    run_so_many_seeds("daemons_restart", restarts::restarting_daemons, share_of_seeds(5), &coverage);
}

#[test]
fn invariants_hold_while_the_disk_of_the_primary_fails() {
    let coverage = [(LEFT_DISKS, 400), (RESYNCED_DISKS, 200)];
    run_so_many_seeds("primary_fails", restarts::failing_primary_disks, share_of_seeds(5), &coverage);
}

#[test]
fn invariants_hold_when_a_pair_is_converted_in_place() {
    run_so_many_seeds("in_place", restarts::converting_in_place, share_of_seeds(20), &[(CONVERSIONS, 1000)]);
}

#[test]
fn promotion_outlasts_one_restart_or_failed_disk() {
    run_so_many_seeds("promotion_outlasts", restarts::single_fault, share_of_seeds(20), &[]);
}

#[test]
fn promotion_outlasts_a_restart_while_its_copy_is_behind() {
    let coverage = [(restarts::GRANTS_BEHIND, 500)];
    run_so_many_seeds("copy_is_behind", restarts::restart_while_behind, share_of_seeds(50), &coverage);
}

#[test]
fn invariants_hold_when_restarts_meet_failed_disks() {
    let coverage = [(restarts::GRANTS_BEHIND, 20)];
    run_so_many_seeds("restarts_meet", restarts::restarting_with_failing_disks, share_of_seeds(10), &coverage);
}

#[test]
fn promotion_does_not_continue_from_a_copy_that_lacks_writes() {
    for profile in [restarts::power_loss_behind_a_diskless_primary, restarts::lease_lost_without_the_disk] {
        run_so_many_seeds("lacks_writes", profile, share_of_seeds(50), &[]);
    }
}

#[test]
fn invariants_hold_with_any_mix_of_copies() {
    let coverage = [
        (TAKEOVERS, 10),
        (RESYNCED_DISKS, 10),
        (CONVERSIONS, 2),
        (HEALED, 20),
        (REFUSED, 5),
        (TABLES, 300),
        ("requests answered", 10_000),
        ("nodes fenced", 20),
        ("evictions on a Primary", 200),
        ("takeovers by fencing", 1),
        ("takeovers by the quorum disk", 1),
        ("checkpoints", 300),
        ("images that became old", 10),
        ("images kept during a resync", 50),
        ("discarded copies saved", 2),
    ];
    run_seeds("any_mix_of_copies", Profile::mixed_or_rounds, &coverage);
}

/// After a power loss, a diskless Primary fetches a checkpoint, heals the copy that it came from, and passes it on.
#[test]
fn block_healed_on_one_copy_is_marked_in_the_checkpoints_of_the_other() {
    run_regression_seed(36_652);
}

/// After a power loss, a diskless Primary begins a catch-up from a source with rot before the third copy has returned.
#[test]
fn diskless_primary_heals_its_source_while_a_copy_is_absent() {
    [42_762, 72_397].into_iter().for_each(run_regression_seed);
}

/// The longest round trip expires while the later ones are only slightly shorter.
#[test]
fn copy_behind_a_deep_queue_stays_when_the_longest_round_trip_expires() {
    run_regression_seed(53_555);
}

/// A delayed report of a failed disk moves the role during the final scrub of a new table.
#[test]
fn scrub_resolves_the_remaining_blocks_after_the_role_has_moved() {
    run_regression_seed(89_837);
}

/// Runs one seed of `invariants_hold_with_any_mix_of_copies`.
fn run_regression_seed(seed: u64) {
    let profile =
        Profile { has_automatic_resync: crate::automatic_resync::is_drawn(seed), ..Profile::mixed_or_rounds(seed) };
    let outcome = run(profile.with_drawn_checksums(), false);
    assert!(outcome.failure.is_none(), "{:?}", outcome.failure);
}

#[test]
fn multi_copy_simulation_is_deterministic() {
    for seed in 1..=SEEDS.div_ceil(10) {
        let [first, second] = [0, 1].map(|_| run(Profile::mixed_or_rounds(seed).with_drawn_checksums(), false));
        assert_eq!((first.hash, first.events), (second.hash, second.events), "seed {seed}");
    }
}

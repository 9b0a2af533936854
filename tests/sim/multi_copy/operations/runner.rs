//! The profile and the phases of a run with operations, and its tests.
//!
//! `SHIMAI_OPERATIONS_SEEDS=n` runs `n` seeds from `SHIMAI_SIM_BASE`. `SHIMAI_OPERATIONS_SEED=n` runs one and prints its timeline.

use shimai_metadata::layout::Placement;

use super::commands::{Command, standby_nodes};
use super::volume_in;
use crate::multi_copy::profile::{Fault, Features, Profile};
use crate::multi_copy::runner::{POLL_INTERVAL, run_until, run_until_serving, run_with, wait_for};
use crate::multi_copy::simulation::{Scheduled, Simulation};
use crate::profile::{MILLISECOND, SECOND};
use crate::rng::Rng;
use crate::runner::{FAILURES_MAX, IS_SAMPLED, Outcome, cpu_seconds, env_number, run_each};

/// The number of seeds in an optimized build, from which on everything in `COVERAGE` must occur.
const SEEDS: u64 = 200;

/// What the runs must count, besides a success of each command.
const COVERAGE: [&str; 15] = [
    "pairs created",
    "multi-copy volumes created",
    "commands refused",
    "commands failed",
    "commands during another command",
    "transactions that conflict",
    "operations undone",
    "failures of a pool",
    "failovers",
    "faults triggered by a change of state",
    "hosts that have missed an operation",
    "former copies deleted",
    "snapshots transferred",
    "volumes deleted while a replica runs",
    "replies after a later command has cleared the failure",
];

const FAULTS: &[Fault] = &[
    Fault::CutControl,
    Fault::CutLink,
    Fault::BreakLink,
    Fault::Reset,
    Fault::Exclude,
    Fault::Isolate,
    Fault::Isolate,
    Fault::Pause,
    Fault::Kill,
    Fault::Kill,
    Fault::PowerLoss,
    Fault::TotalPowerLoss,
    Fault::DiskStall,
    Fault::DiskDeath,
    Fault::Lag,
];

/// The commands that interfere with each other. A run has one such group, and a few other commands.
const GROUPS: &[&[Command]] = &[
    &[Command::Rollback, Command::Rollback, Command::Snapshot],
    &[Command::ReplaceDisk, Command::ReplaceDisk, Command::Standby, Command::Online],
    &[Command::AddCopy, Command::ReplaceCopy, Command::RemoveCopy, Command::Snapshot],
    &[Command::Grow, Command::Convert, Command::Move],
    &[Command::Delete],
];

fn profile(seed: u64) -> Profile {
    let (mut base, mut rng) = (Profile::draw(seed, Features::default()).seeded(), Rng::new(seed).fork(68));
    let (hosts, mut commands) = (rng.within(3, 4) as usize, rng.pick(GROUPS).to_vec());
    commands.extend((0..rng.within(1, 4)).map(|_| *rng.pick(&Command::ALL)));
    base.volume.placement = Placement::FlexibleExternal;
    Profile {
        hosts,
        commands,
        // The smallest volume. The last block is in the space that the first grow adds.
        data_bytes: 1 << 20,
        blocks: vec![8, 9, 10, 11, 260],
        metadata: vec![base.metadata[0]; hosts],
        has_external_metadata: true,
        disk_latency: (0..hosts).map(|_| rng.spread(MILLISECOND / 10, 8 * MILLISECOND)).collect(),
        site_latency: base.link_latency,
        faults: (0..rng.within(1, 4)).map(|_| *rng.pick(FAULTS)).collect(),
        timed_faults: rng.within(0, 2),
        triggered_faults: rng.within(0, 3),
        horizon: rng.within(3 * SECOND, 8 * SECOND),
        duration: rng.within(SECOND, 4 * SECOND),
        ..base
    }
}

fn run(seed: u64, verbose: bool) -> Outcome {
    run_with(profile(seed), verbose, run_phases)
}

fn run_phases(sim: &mut Simulation) {
    for host in 0..sim.hosts.len() {
        sim.start(host);
        sim.after(0, Scheduled::Tasks(host));
    }
    sim.after(0, Scheduled::Burst);
    sim.run(SECOND);
    if sim.rng.chance(800) {
        sim.give_command(Command::Create);
        wait_for(sim, "O2", |sim| sim.unfinished_request());
    }
    sim.begin_faults();
    // A command can precede the first fault, and counts as one for the invariants that allow only a single fault.
    sim.faults.injected += 1;
    sim.after(0, Scheduled::Command);
    sim.run(sim.profile.horizon);
    sim.end_faults();
    sim.run(sim.faults.busy_until.saturating_sub(sim.now) + POLL_INTERVAL);
    wait_for(sim, "O2", |sim| sim.unfinished_operation());
    repeat_while(sim, Command::Online, |sim| standby_nodes(sim.log.state()).next().is_some());
    wait_for(sim, "O2", |sim| sim.unfinished_request());
    wait_for(sim, "O3", |sim| sim.difference_from_catalog());
    if volume_in(sim.log.state()).is_some() {
        run_until_serving(sim);
        sim.clients.are_stopped = true;
        run_until(sim, |sim| sim.recovery_blocker().or_else(|| sim.unfinished_work()));
        sim.check_copies_are_equal();
        repeat_while(sim, Command::Delete, |sim| volume_in(sim.log.state()).is_some());
        wait_for(sim, "O3", |sim| sim.difference_from_catalog());
    }
}

fn repeat_while(sim: &mut Simulation, command: Command, is_needed: fn(&Simulation) -> bool) {
    wait_for(sim, "O2", |sim| {
        if is_needed(sim) && sim.unfinished_operation().is_none() {
            sim.give_command(command);
        }
        is_needed(sim).then(|| format!("{} has no effect", command.name()))
    });
}

#[test]
fn invariants_hold_while_volumes_come_and_go() {
    if let Some(seed) = env_number("SHIMAI_OPERATIONS_SEED") {
        let outcome = run(seed, true);
        outcome.timeline.iter().for_each(|line| println!("{line}"));
        return assert!(outcome.failure.is_none(), "seed {seed}: {:?}", outcome.failure);
    }
    let seeds = env_number("SHIMAI_OPERATIONS_SEEDS").unwrap_or(if IS_SAMPLED { 4 } else { SEEDS });
    let before = cpu_seconds();
    let totals = run_each(env_number("SHIMAI_SIM_BASE").unwrap_or(1), seeds, |seed| run(seed, false), FAILURES_MAX);
    totals.report(cpu_seconds() - before);
    if let Some((seed, _)) = totals.failures.first() {
        panic!(
            "for the timeline: SHIMAI_OPERATIONS_SEED={seed} cargo test --release --test sim volumes_come_and_go -- --nocapture"
        );
    }
    for what in COVERAGE.into_iter().chain(Command::ALL.map(Command::name)).filter(|_| totals.seeds >= SEEDS) {
        assert!(totals.count(what) > 0, "no {what} in {} runs", totals.seeds);
    }
}

#[test]
fn run_with_operations_is_deterministic() {
    let [first, second] = [0, 1].map(|_| run(1, false));
    assert_eq!((first.hash, first.events), (second.hash, second.events));
}

fn run_regression_seed(seed: u64) {
    let failure = run(seed, false).failure;
    assert!(failure.is_none(), "{failure:?}");
}

#[test]
fn undone_rollback_fails_on_a_member_that_was_cut_off() {
    run_regression_seed(230);
}

#[test]
fn replacement_of_the_only_copy_ends_although_a_conversion_is_requested() {
    run_regression_seed(818);
}

#[test]
fn pair_connects_again_after_its_secondary_has_missed_the_resize() {
    run_regression_seed(899);
}

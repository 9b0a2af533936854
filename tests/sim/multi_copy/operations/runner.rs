//! The profile and the phases of a run with operations, and its tests.
//!
//! `SHIMAI_OPERATIONS_SEEDS=n` runs `n` seeds from `SHIMAI_SIM_BASE`. `SHIMAI_OPERATIONS_SEED=n` runs one and prints its timeline.

use shimai_metadata::layout::Placement;

use super::Options;
use super::commands::{Command, standby_nodes};
use super::coverage::{self, SEEDS};
use super::members::restricted_nodes;
use crate::multi_copy::profile::{Fault, Features, Profile};
use crate::multi_copy::runner::{POLL_INTERVAL, run_until, run_until_serving, run_with, wait_for};
use crate::multi_copy::simulation::{NAMES, Scheduled, Simulation};
use crate::profile::{MILLISECOND, SECOND};
use crate::rng::Rng;
use crate::runner::{FAILURES_MAX, IS_SAMPLED, Outcome, cpu_seconds, env_number, run_each};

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

/// The groups that `basic_profile` lacks.
const FURTHER_GROUPS: &[&[Command]] = &[
    &[Command::Attach, Command::Detach, Command::Detach],
    &[Command::Attach, Command::Detach, Command::AddDiskless, Command::Grow],
    &[Command::Evacuate, Command::Evacuate, Command::Cancel],
    &[Command::Depart, Command::Depart, Command::AttachOnly, Command::Storing],
    &[Command::Leave, Command::Leave, Command::Evacuate],
    &[Command::Cancel],
    &[],
];

/// Adds the other commands and faults, and sometimes a second volume.
fn profile(seed: u64) -> Profile {
    let mut profile = basic_profile(seed);
    let mut rng = Rng::new(seed).fork(69);
    let mut commands = profile.operations.commands;
    let has_two_volumes = rng.chance(200);
    commands.extend(*rng.pick(FURTHER_GROUPS));
    commands.extend(rng.chance(300).then(|| *rng.pick(&Command::ALL)));
    profile.faults.extend(rng.chance(300).then_some(Fault::ThreadDeath));
    // This unused draw keeps the scenarios of the recorded seeds.
    let _ = rng.chance(800);
    profile.operations =
        Options { commands, has_two_volumes, handler_failures: 500, removal_delay: *rng.pick(&[0, 0, SECOND]) };
    // The controller's passes are a third of the cost of a run, so most runs batch its inputs.
    let look_delay = if rng.chance(800) { 30 * MILLISECOND } else { profile.look_delay };
    Profile { converts_in_place: rng.chance(700), look_delay, ..profile }
}

/// One volume with the first 14 commands. The recorded seeds depend on every number that this draws.
fn basic_profile(seed: u64) -> Profile {
    let mut base = Profile::draw(seed, Features::default()).seeded();
    let mut rng = Rng::new(seed).fork(68);
    let hosts = rng.within(3, 4) as usize;
    let mut commands = rng.pick(GROUPS).to_vec();
    commands.extend((0..rng.within(1, 4)).map(|_| *rng.pick(&Command::ALL[..14])));
    base.volume.placement = Placement::FlexibleExternal;
    Profile {
        hosts,
        operations: Options { commands, ..Options::default() },
        converts_in_place: false,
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
    if sim.profile.operations.has_two_volumes {
        sim.add_second_resource();
    }
    for host in 0..sim.hosts.len() {
        sim.start(host);
        sim.after(0, Scheduled::Tasks(host));
    }
    sim.for_each_resource(|sim| sim.after(0, Scheduled::Burst));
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
    recover(sim);
    sim.for_each_resource(|sim| {
        wait_for(sim, "O3", |sim| sim.difference_from_catalog());
        if sim.volume().is_some() {
            run_until_serving(sim);
            sim.clients.are_stopped = true;
            run_until(sim, |sim| sim.recovery_blocker().or_else(|| sim.unfinished_work()));
            sim.check_copies_are_equal();
            repeat_while(sim, &[Command::Detach], |sim| sim.volume().is_some_and(|it| it.attachment.is_some()));
            repeat_while(sim, &[Command::Delete], |sim| sim.volume().is_some());
        }
    });
    sim.for_each_resource(|sim| wait_for(sim, "O3", |sim| sim.difference_from_catalog()));
}

/// Checks O2, while an operator undoes the restrictions on nodes and replaces the copies of a removed one.
fn recover(sim: &mut Simulation) {
    use Command as C;
    wait_for(sim, "O2", |sim| {
        let node = NAMES[sim.history.departure?.host];
        sim.log.state().members.contains_key(node).then_some("cluster leave does not end")
    });
    wait_for(sim, "O2", |sim| sim.unfinished_operation());
    repeat_while(sim, &[C::Online], |sim| standby_nodes(sim.log.state()).next().is_some());
    if sim.history.departure.is_none() {
        wait_for(sim, "O2", Simulation::unfinished_evacuation);
    }
    repeat_while(sim, &[C::Storing], |sim| restricted_nodes(sim.log.state()).next().is_some());
    wait_for(sim, "O2", |sim| {
        let mut snapshots = sim.log.state().catalog.volumes.values().flat_map(|it| it.snapshots.values());
        snapshots.any(|it| it.for_clone.is_some()).then_some("the snapshot for a clone stays")
    });
    let repairs = [C::Evacuate, C::ReplaceCopy, C::ReplaceDisk, C::RemoveCopy, C::Detach];
    sim.for_each_resource(|sim| repeat_while(sim, &repairs, |sim| sim.lost_host().is_some()));
    wait_for(sim, "O2", |sim| sim.unfinished_request());
}

/// Gives any of the commands until they have had their effect.
fn repeat_while(sim: &mut Simulation, commands: &[Command], is_needed: fn(&Simulation) -> bool) {
    wait_for(sim, "O2", |sim| {
        if is_needed(sim) && sim.unfinished_operation().is_none() {
            sim.give_command(commands[sim.events as usize % commands.len()]);
        }
        is_needed(sim).then(|| format!("{} has no effect", commands[0].name()))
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
    let missing = coverage::missing(&totals, FAULTS);
    assert!(missing.is_empty(), "{} runs had no {missing:?}", totals.seeds);
}

#[test]
fn run_with_operations_is_deterministic() {
    let [first, second] = [0, 1].map(|_| run(1, false));
    assert_eq!((first.hash, first.events), (second.hash, second.events));
}

fn run_full_seed(seed: u64) {
    let failure = run(seed, false).failure;
    assert!(failure.is_none(), "{failure:?}");
}

fn run_regression_seed(seed: u64) {
    let failure = run_with(basic_profile(seed), false, run_phases).failure;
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

#[test]
fn device_does_not_continue_after_a_pause_in_the_promotion_has_outlasted_the_lease() {
    run_full_seed(107_488);
}

#[test]
fn converted_pair_connects_although_the_last_multi_copy_report_is_late() {
    run_full_seed(113_857);
}

#[test]
fn attached_pair_fails_over_after_its_diskless_primary_has_lost_the_link() {
    run_full_seed(110_347);
}

//! Runs in which the grant record has the versions of the disks, so that it shows a reverted one.

use shimai_cluster::catalog::Edit;
use shimai_cluster::status::Timestamp;
use shimai_model::state::Role;

use super::attachments::Cluster as _;
use super::faults::Profile;
use super::runner::{run_fault_phase, run_until_stable};
use super::simulation::{ClusterSimulation, DATA, HostId, NAMES};
use crate::profile::SECOND;
use crate::runner::{Outcome, catch_panic, cpu_seconds, env_number, run_each};

/// Runs `scenario` in a stable cluster, and then the profile's faults. With `has_level`, the cluster records the versions.
fn run(profile: Profile, has_level: bool, scenario: impl Fn(&mut ClusterSimulation)) -> Outcome {
    let mut sim = ClusterSimulation::new(profile, env_number("SHIMAI_GRANTS_SEED").is_some());
    let panic = catch_panic(|| {
        run_until_stable(&mut sim, 0);
        while has_level && sim.pair.failure.is_none() {
            let mut edit = Edit::new(sim.log.state(), Timestamp(0), 0);
            if edit.has_safe_defaults_level() {
                break;
            }
            edit.require_safe_defaults_level();
            edit.raise_level();
            let entry = edit.into_entry(sim.now, NAMES[0]).expect("the edit has a change");
            sim.propose(0, 0, entry);
            sim.run(SECOND);
        }
        scenario(&mut sim);
        run_fault_phase(&mut sim);
    });
    let outcome = Outcome::of(sim.pair, panic);
    outcome.timeline.iter().filter(|_| env_number("SHIMAI_GRANTS_SEED").is_some()).for_each(|line| println!("{line}"));
    outcome
}

/// Runs the seeds that the environment requests, or else `1..=seeds`.
fn check_seeds(seeds: u64, run_seed: impl Fn(u64) -> Outcome + Sync) {
    let (base, seeds) = match env_number("SHIMAI_GRANTS_SEED") {
        Some(seed) => (seed, 1),
        None => (env_number("SHIMAI_SIM_BASE").unwrap_or(1), env_number("SHIMAI_GRANTS_SEEDS").unwrap_or(seeds)),
    };
    let before = cpu_seconds();
    let totals = run_each(base, seeds, run_seed, 20);
    totals.report(cpu_seconds() - before);
    assert!(totals.failures.is_empty(), "by SHIMAI_GRANTS_SEED: {:?}", totals.failures);
}

fn without_faults(seed: u64) -> Profile {
    Profile { faults: Vec::new(), horizon: SECOND, fences: false, ..Profile::generate(seed) }
}

fn is_primary(sim: &ClusterSimulation, host: HostId) -> bool {
    sim.pair.facts(host, 0).is_some_and(|it| it.role == Role::Primary)
}

/// C20: both nodes lose power, and one returns long before the other. It serves alone unless its disk `is_reverted`.
fn return_alone(sim: &mut ClusterSimulation, is_reverted: bool) {
    let host = sim.profile.seed as HostId % DATA;
    let pair = &mut sim.pair;
    pair.nodes[host].take_image(&pair.profile, &mut pair.rng.disk);
    let image = pair.nodes[host].image.take().expect("it was just taken");
    // The record lags by up to 15 s.
    sim.run(20 * SECOND);
    (0..DATA).for_each(|host| sim.kill(host, true));
    if is_reverted {
        sim.pair.invariants.has_no_good_copy = true;
        sim.pair.install_disks(host, image);
    }
    sim.start(host);
    for _ in 0..20 {
        sim.run(SECOND);
        if is_reverted && (is_primary(sim, host) || !sim.is_in_sync_set(1 - host)) {
            return sim.fail("C20", format_args!("{} takes over with a reverted disk", NAMES[host]));
        }
    }
    if !is_reverted && !is_primary(sim, host) {
        return sim.fail("C20", format_args!("{} does not take over with its intact disk", NAMES[host]));
    }
    sim.start(1 - host);
    run_until_stable(sim, SECOND);
    sim.pair.invariants.has_no_good_copy = false;
}

/// Runs [`return_alone`] with a reverted disk. `SHIMAI_GRANTS_SEED` prints the timeline.
pub(crate) fn run_with_reverted_disk(seed: u64, _is_traced: bool) -> Outcome {
    run(without_faults(seed), true, |sim| return_alone(sim, true))
}

const SCENARIO_SEEDS: u64 = if cfg!(debug_assertions) { 2 } else { 20 };

#[test]
fn reverted_disk_waits_for_the_other_copy() {
    check_seeds(SCENARIO_SEEDS, |seed| run_with_reverted_disk(seed, false));
}

#[test]
fn reverted_disk_takes_over_in_a_cluster_that_records_no_versions() {
    let failure = run(without_faults(1), false, |sim| return_alone(sim, true)).failure;
    assert!(format!("{failure:?}").contains("takes over with a reverted disk"), "{failure:?}");
}

#[test]
fn intact_disk_takes_over_without_the_other_copy() {
    check_seeds(SCENARIO_SEEDS, |seed| run(without_faults(seed), true, |sim| return_alone(sim, false)));
}

/// No fault but a revert may put a disk below its recorded version.
#[test]
fn invariants_hold_while_the_versions_of_the_disks_are_recorded() {
    let profiles = [Profile::generate, Profile::bad_disks, Profile::forced, Profile::invalidating];
    check_seeds(if cfg!(debug_assertions) { 1 } else { 120 }, |seed| {
        run(profiles[seed as usize % profiles.len()](seed), true, |_| ())
    });
}

//! Runs cluster simulations from startup through faults to recovery, for one seed or many.

use super::attachments::{ATTACHED, Attachments};
use super::faults::{self, Fault, Profile};
use super::learners;
use super::simulation::ClusterSimulation;
use crate::checksums::Mode;
use crate::profile::SECOND;
use crate::runner::{Outcome, catch_panic, cpu_seconds, describe, env_number, run_each};

const SEEDS: u64 = if cfg!(debug_assertions) { 1 } else { 1500 };

/// The time limit for recovery. It allows for several consecutive agent timeouts.
const RECOVERY_TIMEOUT: u64 = 150 * SECOND;

/// How long the cluster must stay healthy. It is longer than any message delay.
const STABLE_TIME: u64 = 5 * SECOND;

/// Runs one simulation. `SHIMAI_GRANTS_FAULTS`, if set, replaces the profile's faults.
pub(crate) fn run(profile: Profile, verbose: bool) -> Outcome {
    let fault_spec = std::env::var("SHIMAI_GRANTS_FAULTS");
    let mut sim = ClusterSimulation::new(
        fault_spec.iter().fold(profile, |profile, fault_spec| profile.with_faults(fault_spec)),
        verbose,
    );
    let panic = catch_panic(|| run_fault_phase(&mut sim));
    sim.pair.events = sim.order;
    Outcome::of(sim.pair, panic)
}

pub(super) fn run_fault_phase(sim: &mut ClusterSimulation) {
    run_until_stable(sim, 0);
    if sim.profile.has_faulty_disks {
        super::faulty_disks::run_scenario(sim);
    }
    super::outage::run(sim);
    super::timeouts::run_scenario(sim);
    super::lost_disks::run_scenario(sim);
    learners::stop_half(sim);
    faults::begin(sim);
    let is_fault_free = sim.profile.faults.iter().all(|(fault, _)| matches!(fault, Fault::Move | Fault::Standby));
    let mut attachments = sim.profile.has_attachments.then(|| Attachments::new(sim.profile.seed, is_fault_free));
    let horizon = sim.profile.horizon;
    match &mut attachments {
        Some(attachments) => attachments.run(sim, horizon),
        None => sim.run(horizon),
    }
    faults::repair_all(sim);
    attachments.iter_mut().for_each(|attachments| attachments.finish(sim));
    learners::wait_for_voters(sim);
    run_until_stable(sim, STABLE_TIME);
    sim.are_clients_stopped = true;
    let deadline = sim.now + STABLE_TIME * 2;
    sim.run(SECOND);
    while sim.pair.failure.is_none() && !sim.pair.is_recovered() && sim.now < deadline {
        sim.run(SECOND);
    }
    sim.pair.check_end();
    sim.check_history();
}

pub(super) fn run_until_stable(sim: &mut ClusterSimulation, stable_time: u64) {
    let deadline = sim.now + RECOVERY_TIMEOUT;
    let mut since = sim.now;
    while sim.pair.failure.is_none() && sim.now <= since + stable_time {
        sim.run(SECOND / 4);
        let Some(what) = sim.recovery_blocker() else { continue };
        since = sim.now;
        if sim.now > deadline {
            let record = sim.record().cloned();
            let pair = describe(&sim.pair);
            sim.fail("C12", format_args!("{what}: {pair}; {record:X?}"));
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

/// Runs as many seeds as the environment requests. The counter `required_counter` must reach one per ten runs.
fn run_seeds(test: &str, generate: fn(u64) -> Profile, required_counter: &str) {
    run_seeds_or(SEEDS, test, generate, required_counter);
}

/// Like `run_seeds`, with another default number of seeds.
fn run_seeds_or(default_seeds: u64, test: &str, generate: fn(u64) -> Profile, required_counter: &str) {
    let generate = |seed| Profile { has_checksums: Mode::draw(seed) == Some(Mode::Intact), ..generate(seed) };
    if let Some(seed) = env_number("SHIMAI_GRANTS_SEED") {
        return assert!(!show(&generate(seed)), "seed {seed} violates an invariant");
    }
    let base = env_number("SHIMAI_SIM_BASE").unwrap_or(1);
    let seeds = env_number("SHIMAI_GRANTS_SEEDS").unwrap_or(default_seeds);
    let before = cpu_seconds();
    let totals = run_each(base, seeds, |seed| run(generate(seed), false), 20);
    totals.report(cpu_seconds() - before);
    if let Some((seed, _)) = totals.failures.first() {
        show(&shrink(generate(*seed)));
        panic!(
            "this is the shrunk run; for the full run: SHIMAI_GRANTS_SEED={seed} cargo test --release --test sim {test} -- --nocapture"
        );
    }
    // With few seeds, all runs may be uneventful.
    let is_busy = totals.count("requests answered") > seeds * 50 && totals.count(required_counter) * 10 >= seeds;
    assert!(seeds < 50 || is_busy, "too little activity in {seeds} runs");
}

#[test]
fn invariants_hold_with_an_arbiter() {
    run_seeds("with_an_arbiter", Profile::generate, "resyncs");
}

/// Most bugs between the manager and the replicas have needed these faults to appear.
#[test]
fn invariants_hold_with_disks_that_come_and_go() {
    run_seeds("come_and_go", Profile::bad_disks, "resyncs");
}

#[test]
fn service_resumes_while_a_disk_stays_hung_or_slow() {
    run_seeds_or(SEEDS.div_ceil(15), "stays_hung", Profile::faulty_disks, super::faulty_disks::SCENARIOS);
}

#[test]
fn invariants_hold_when_peers_are_back_in_time() {
    run_seeds("back_in_time", Profile::flapping, "peers that reverted to older data");
}

#[test]
fn invariants_hold_with_faults_triggered_by_state_changes() {
    run_seeds("triggered_by", Profile::high_fault, "triggered faults armed");
}

#[test]
fn invariants_hold_for_failover_by_a_pair_with_fencing() {
    run_seeds("by_a_pair", Profile::pair, "voters rewritten");
}

#[test]
fn invariants_hold_with_a_quorum_disk() {
    run_seeds("quorum_disk", Profile::with_disk, "voters rewritten");
}

#[test]
fn invariants_hold_when_an_operator_gives_data_up() {
    run_seeds("gives_data_up", Profile::forced, "promotions that accepted data loss");
}

#[test]
fn invariants_hold_when_copies_are_invalidated_while_disks_fail() {
    run_seeds("are_invalidated", Profile::invalidating, "copies invalidated");
}

#[test]
fn remote_reads_are_linearizable_when_clocks_stop() {
    run_seeds_or(SEEDS.div_ceil(25), "clocks_stop", Profile::stopped_clocks, super::lost_disks::REPLACED_WHILE_PAUSED);
}

#[test]
fn invariants_hold_when_daemons_are_replaced() {
    run_seeds("are_replaced", Profile::replacing, crate::device::TAKEOVERS);
}

#[test]
fn invariants_hold_through_network_outages() {
    // These runs are long.
    run_seeds_or(SEEDS.div_ceil(25), "network_outages", Profile::outages, super::outage::SURVIVED);
}

#[test]
fn invariants_hold_while_the_timeouts_change() {
    // These runs are long.
    run_seeds_or(SEEDS.div_ceil(10), "timeouts_change", Profile::changing_timeouts, super::timeouts::SETTLED);
}

#[test]
fn invariants_hold_while_a_pair_is_attached() {
    run_seeds_or(SEEDS.div_ceil(10), "pair_is_attached", Profile::attaching, ATTACHED);
}

#[test]
fn invariants_hold_with_learners_and_changing_voters() {
    run_seeds_or(SEEDS.div_ceil(25), "with_learners", Profile::with_learners, learners::LEARNER_RENEWALS);
}

/// A run with 100 members costs as much as hundreds with three.
#[test]
fn invariants_hold_with_many_members() {
    let members = if cfg!(debug_assertions) { 12 } else { 100 };
    let seeds = env_number("SHIMAI_GRANTS_SEEDS").unwrap_or(SEEDS).div_ceil(1500);
    let base = env_number("SHIMAI_SIM_BASE").unwrap_or(1);
    let before = cpu_seconds();
    let totals = run_each(base, seeds, |seed| run(Profile::with_members(seed, members), false), 1);
    totals.report(cpu_seconds() - before);
    if let Some((seed, failure)) = totals.failures.first() {
        show(&Profile::with_members(*seed, members));
        panic!("SHIMAI_SIM_BASE={seed} violates an invariant: {failure:?}");
    }
    assert!(totals.count(learners::VOTER_CHANGES) >= 6 * seeds, "three voters were not replaced");
}

#[test]
fn cluster_simulation_is_deterministic() {
    for seed in 1..=SEEDS.div_ceil(10) {
        let [first, second] = [0, 1].map(|_| run(Profile::generate(seed), false));
        assert_eq!((first.hash, first.events), (second.hash, second.events), "seed {seed}");
    }
}

//! A simulation whose faults are scripted by input bytes, for the fuzzer (`sim_from_bytes`).
//!
//! ```text
//!   | seed (8) | step | step | …        step: | action (1) | events before it (1) | its own seed (1) |
//! ```
//!
//! The seed generates the profile, which determines the available faults. Delays count events, so a fault can land
//! between any two.

use crate::profile::{Fault, Profile};
use crate::rng::Rng;
use crate::runner::{Outcome, begin_with, catch_panic, is_within_event_limit, run_recovery_phase};
use crate::simulation::Simulation;

/// The step limit. More would only slow the fuzzer down.
const STEPS_MAX: usize = 64;

/// Runs the script and then the recovery phase. Returns `None` if `input` is too short for a seed.
pub(crate) fn play(input: &[u8], verbose: bool) -> Option<Outcome> {
    let (seed, steps) = input.split_first_chunk()?;
    let profile = Profile { trigger_per_mille: 0, ..Profile::draw(u64::from_le_bytes(*seed)) };
    let faults: Vec<Fault> = profile.faults.keys().copied().collect();
    let horizon = profile.horizon;
    let mut sim = Simulation::new(profile, verbose);
    let panic = catch_panic(|| {
        begin_with(&mut sim, |_| {});
        for &[what, wait, chance] in steps.as_chunks().0.iter().take(STEPS_MAX) {
            if !(0..wait).all(|_| sim.step(horizon) && is_within_event_limit(&mut sim)) {
                break;
            }
            sim.rng.fault = Rng::new(chance.into());
            match faults.get(usize::from(what) % (faults.len() + 2)) {
                Some(&fault) => sim.on_triggered_fault(fault),
                None => sim.send_burst(usize::from(chance) % sim.volumes()),
            }
        }
        run_recovery_phase(&mut sim);
    });
    Some(Outcome::of(sim, panic))
}

/// Replays the fuzzer input in `SHIMAI_SIM_INPUT=FILE`, and prints its timeline.
#[test]
fn one_input() {
    let Some(path) = std::env::var_os("SHIMAI_SIM_INPUT") else { return };
    let outcome = play(&std::fs::read(path).expect("the file is there"), true).expect("it has a seed");
    outcome.timeline.iter().for_each(|line| println!("{line}"));
    assert!(outcome.failure.is_none(), "{:?}", outcome.failure);
}

#[test]
fn invariants_hold_for_random_fault_scripts() {
    let script = |seed: u64| {
        let mut rng = Rng::new(seed);
        // With longer waits, most runs would end before their scripts.
        let steps = (0..30).flat_map(|_| [256, 64, 256].map(|end| rng.below(end) as u8));
        let input: Vec<u8> = seed.to_le_bytes().into_iter().chain(steps).collect();
        play(&input, false).expect("it has a seed")
    };
    let seeds =
        crate::runner::env_number("SHIMAI_SIM_SCRIPTS").unwrap_or(if crate::runner::IS_SAMPLED { 6 } else { 100 });
    let totals = crate::runner::run_each(1, seeds, script, 20);
    assert!(totals.failures.is_empty(), "{:#?}", totals.failures);
    assert!(
        totals.count("triggered faults") > totals.seeds * 10,
        "only {} faults were triggered",
        totals.count("triggered faults")
    );
}

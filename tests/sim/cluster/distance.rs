//! Runs with an arbiter whose links stay delayed. They check the leases and the controller; `tests/cluster` checks the real log.

use super::faults::Profile;
use super::runner::{run_fault_phase, run_until_stable};
use super::simulation::{ClusterSimulation, DATA, HostId, NAMES, host_of};
use crate::profile::{MILLISECOND, SECOND};
use crate::runner::{Outcome, catch_panic, env_number, run_each};

const SEEDS: u64 = if cfg!(debug_assertions) { 1 } else { 80 };

/// The time from the loss of a node to the next reply. It allows for a slow clock, slow disks and the pauses of the clients.
const RESUME_TIMEOUT: u64 = 6 * SECOND;

impl ClusterSimulation {
    /// The time that the distance adds to a message.
    pub(super) fn distance(&self, from: HostId, to: HostId) -> u64 {
        if (from < DATA) == (to < DATA) { 0 } else { self.arbiter_round_trip / 2 }
    }
}

fn run_seeds(scenario: fn(&mut ClusterSimulation)) {
    let run = |seed, verbose| {
        let mut sim = ClusterSimulation::new(Profile { fences: false, ..Profile::generate(seed) }, verbose);
        sim.arbiter_round_trip = sim.rng.within(50, 250) * MILLISECOND;
        let panic = catch_panic(|| scenario(&mut sim));
        Outcome::of(sim.pair, panic)
    };
    let base = env_number("SHIMAI_SIM_BASE").unwrap_or(1);
    let seeds = env_number("SHIMAI_GRANTS_SEEDS").unwrap_or(SEEDS);
    let totals = run_each(base, seeds, |seed| run(seed, false), 20);
    if let Some((seed, _)) = totals.failures.first() {
        run(*seed, true).timeline.iter().for_each(|line| println!("{line}"));
        panic!("these seeds fail: {:?}", totals.failures);
    }
}

#[test]
fn invariants_hold_with_a_distant_arbiter() {
    run_seeds(run_fault_phase);
}

#[test]
fn service_resumes_in_time_when_a_distant_arbiter_has_the_deciding_vote() {
    run_seeds(|sim| {
        run_until_stable(sim, 2 * SECOND);
        let holder = sim.record().and_then(|record| record.holder.as_ref()).map(|it| host_of(&it.node));
        let victim = sim.rng.below(DATA as u64) as HostId;
        let lost_at = sim.now;
        sim.kill(victim, true);
        sim.run(RESUME_TIMEOUT);
        // An earlier reply may rest on a lease from before the loss.
        if sim.clients.iter().all(|client| client.replied_at < lost_at + 2 * SECOND) {
            let role = if holder == Some(victim) { "Primary" } else { "Secondary" };
            sim.fail("C12", format_args!("no client is served after the loss of the {role} {}", NAMES[victim]));
        }
    });
}

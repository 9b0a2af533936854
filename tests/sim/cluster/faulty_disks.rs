//! Disks of a managed pair that hang or are slow, and stay so.
//!
//! - A1: with one good disk, the clients are served at full speed again within a bound.
//! - A2: no disk is detached while both are equally bad, or while it is the last good copy.
//! - A3: a node stops the volume although its disk hangs.

use shimai_model::state::DiskState;
use shimai_replica::AutomaticOptions;

use super::operator;
use super::runner::run_until_stable;
use super::simulation::{ClusterSimulation, DATA, HostId, NAMES};
use crate::host::LastingFault;
use crate::profile::{MILLISECOND, SECOND};

/// The bound of A1 for a hung disk, and for a slow one.
const HUNG_BOUND: u64 = 10 * SECOND;
const SLOW_BOUND: u64 = 30 * SECOND;
/// The bound of A3.
const STOP_BOUND: u64 = 30 * SECOND;
const SLOW: LastingFault = LastingFault::Slow(500 * MILLISECOND);
const STEP: u64 = SECOND / 4;

pub(crate) const SCENARIOS: &str = "lasting disk faults";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Scenario {
    Primary,
    /// No request reaches the other disk.
    PrimaryWithReaders,
    BothDisks,
    LastCopy,
    Standby,
}

impl Scenario {
    fn of(seed: u64) -> Self {
        [Self::Primary, Self::PrimaryWithReaders, Self::BothDisks, Self::LastCopy, Self::Standby]
            [(seed / 2 % 5) as usize]
    }
}

/// True while the scenario allows the clients no writes.
pub(super) fn has_only_readers(sim: &ClusterSimulation) -> bool {
    let is_running = sim.profile.has_faulty_disks && !sim.injects_faults && !sim.pair.is_recovering;
    is_running && Scenario::of(sim.profile.seed) == Scenario::PrimaryWithReaders
}

/// The options of a managed resource that sets no timeout.
pub(crate) fn automatic_timeouts() -> AutomaticOptions {
    AutomaticOptions { disk_timeout: true, request_timeout: true, ping: true, ..AutomaticOptions::default() }
}

/// Runs the scenario that the seed selects. The fault lasts through the random faults that follow.
pub(super) fn run_scenario(sim: &mut ClusterSimulation) {
    run_until_stable(sim, SECOND);
    let Some(primary) = sim.pair.primary() else { return };
    sim.pair.count(SCENARIOS);
    let seed = sim.profile.seed;
    let (fault, bound) = if seed.is_multiple_of(2) { (LastingFault::Hung, HUNG_BOUND) } else { (SLOW, SLOW_BOUND) };
    match Scenario::of(seed) {
        Scenario::Primary | Scenario::PrimaryWithReaders => {
            sim.pair.set_lasting_fault(primary, Some(fault));
            expect_within(sim, bound, "A1", "the clients are not served without the Primary's disk", {
                let mut detached_at = None;
                move |sim| {
                    detached_at = detached_at.or((!has_disks(sim, primary)).then_some(sim.now));
                    detached_at.is_some_and(|at| sim.clients.iter().any(|client| client.replied_at > at))
                }
            });
        }
        Scenario::BothDisks => {
            (0..DATA).for_each(|host| sim.pair.set_lasting_fault(host, Some(fault)));
            expect_disk_to_stay(sim, primary);
        }
        Scenario::LastCopy => {
            stand_by(sim, 1 - primary);
            sim.pair.set_lasting_fault(primary, Some(fault));
            expect_disk_to_stay(sim, primary);
        }
        Scenario::Standby => {
            let host = if seed.is_multiple_of(2) { primary } else { 1 - primary };
            sim.pair.set_lasting_fault(host, Some(LastingFault::Hung));
            stand_by(sim, host);
        }
    }
}

fn has_disks(sim: &ClusterSimulation, host: HostId) -> bool {
    (0..sim.pair.volumes()).all(|volume| sim.pair.facts(host, volume).is_some_and(|it| it.disk == DiskState::UpToDate))
}

fn stand_by(sim: &mut ClusterSimulation, host: HostId) {
    sim.desired.standby = Some(host);
    operator::submit_settings(sim);
    expect_within(sim, STOP_BOUND, "A3", "a node in standby still runs the volume", |sim| !sim.pair.is_up(host));
}

fn expect_within(
    sim: &mut ClusterSimulation,
    bound: u64,
    invariant: &'static str,
    otherwise: &str,
    mut holds: impl FnMut(&ClusterSimulation) -> bool,
) {
    let deadline = sim.now + bound;
    while sim.pair.failure.is_none() && !holds(sim) {
        if sim.now >= deadline {
            return sim.fail(invariant, otherwise);
        }
        sim.run(STEP);
    }
}

fn expect_disk_to_stay(sim: &mut ClusterSimulation, host: HostId) {
    let end = sim.now + SLOW_BOUND;
    while sim.pair.failure.is_none() && sim.now < end {
        sim.run(STEP);
        if !has_disks(sim, host) {
            sim.fail("A2", format_args!("{} gives up its disk without a better copy", NAMES[host]));
        }
    }
}

//! Scenarios in which a disk of the pair is lost at the same time as the Primary or the link, or the Primary's clock stops. Random
//! faults rarely hit these few milliseconds.

use shimai_model::generation_id::GenerationId;
use shimai_model::state::{DiskState, Role};
use shimai_replica::event::Command;

use super::attachments::Attachments;
use super::faults::{Profile, cut_network};
use super::runner::{run, run_until_stable};
use super::simulation::{ClusterSimulation, DATA, HostId, NAMES};
use crate::contents::{BLOCK, CLIENT_BLOCKS};
use crate::oracle::{SectorValue, decode_sector};
use crate::profile::{Fault, MICROSECOND, MILLISECOND, SECOND};
use crate::runner::sample;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scenario {
    /// The Primary's daemon is killed as the Secondary's disk fails with unflushed writes.
    SecondaryLosesCache,
    /// The Primary of an attached volume loses its disk, and then the link: before it learns of the peer's new generation, or
    /// later with an unconfirmed write.
    DiskThenLink { is_early: bool },
    /// The Primary is paused with its clock until it has a successor, and is still cut off when it resumes.
    StoppedClock,
}

pub(super) const REPLACED_WHILE_PAUSED: &str = "holders replaced while their clocks were stopped";

impl Profile {
    fn only(seed: u64, scenario: Scenario) -> Self {
        Self { scenario: Some(scenario), faults: Vec::new(), horizon: SECOND, fences: false, ..Self::generate(seed) }
    }

    pub(crate) fn secondary_losing_its_cache(seed: u64) -> Self {
        Self::only(seed, Scenario::SecondaryLosesCache)
    }

    pub(crate) fn primary_losing_disk_and_link(seed: u64) -> Self {
        Self::only(seed, Scenario::DiskThenLink { is_early: seed % 2 == 1 })
    }
}

/// Runs the profile's scenario, if it has one, before the fault phase.
pub(super) fn run_scenario(sim: &mut ClusterSimulation) {
    let Some(scenario) = sim.profile.scenario else { return };
    run_until_stable(sim, SECOND);
    let Some(primary) = (0..DATA).find(|host| is_primary(sim, *host)) else { return };
    match scenario {
        Scenario::SecondaryLosesCache => lose_cache_and_primary(sim, primary),
        Scenario::DiskThenLink { is_early } => lose_disk_and_link(sim, primary, is_early),
        Scenario::StoppedClock => stop_clock(sim, primary),
    }
    run_until_stable(sim, SECOND);
}

/// The clients read from the former Primary while its lease seems valid. The check of their history judges the replies.
fn stop_clock(sim: &mut ClusterSimulation, primary: HostId) {
    let end = sim.now + 9 * SECOND;
    cut_network(sim, |from, to| [from, to].contains(&primary).then_some(end));
    sim.pause(primary, true);
    sim.run(7 * SECOND);
    if holder(sim) == Some(1 - primary) {
        sim.pair.count(REPLACED_WHILE_PAUSED);
    }
    sim.resume(primary);
    sim.run(2 * SECOND);
}

/// C7: the copy does not take over, and the write is on both disks once the Primary's node has returned.
fn lose_cache_and_primary(sim: &mut ClusterSimulation, primary: HostId) {
    let secondary = 1 - primary;
    let (id, sector) = write_unflushed(sim, primary);
    sim.kill(primary, false);
    sim.pair.command(secondary, Command::Detach { volume: 0, force: true });
    run_until(sim, |sim| sim.pair.facts(secondary, 0).is_some_and(|it| it.disk == DiskState::Diskless));
    sim.run(100 * MILLISECOND);
    sim.pair.attach(secondary, 0);
    sim.run(6 * SECOND);
    if holder(sim) == Some(secondary) {
        sim.fail("C7", format_args!("{} takes over with a disk that may have lost its cache", NAMES[secondary]));
    }
    sim.start(primary);
    run_until_stable(sim, SECOND);
    let found = [0, 1].map(|host| decode_sector(sector, sim.pair.nodes[host].disks[0].view.sector(sector)));
    if found != [SectorValue::Write(id); 2] {
        sim.fail("C7", format_args!("w{id} was acknowledged, and the disks have {found:?}"));
    }
}

/// G8: the Primary reconnects, and serves on in the same promotion. The attachment keeps the manager from moving the role.
fn lose_disk_and_link(sim: &mut ClusterSimulation, primary: HostId, is_early: bool) {
    let mut attachments = Attachments::new(sim.profile.seed, false);
    sim.profile.has_attachments = true;
    attachments.reach(sim, Some(NAMES[primary]));
    let promotion_before = promotion(sim, primary);
    let generation_before = generation(sim, 1 - primary);
    for volume in 0..sim.pair.volumes() {
        sim.pair.command(primary, Command::Detach { volume, force: true });
        // The operator must not attach the disk again meanwhile.
        sim.pair.nodes[primary].disks[volume].dead = true;
    }
    run_until(sim, |sim| generation(sim, 1 - primary) != generation_before);
    if !is_early {
        sim.run(SECOND);
        write_unflushed(sim, primary);
    }
    sim.pair.on_triggered_fault(Fault::Cut);
    run_until(sim, |sim| sim.pair.facts(primary, 0).is_some_and(|it| !it.is_connected()));
    // This write must wait for the peer.
    let (id, _) = write_unflushed(sim, primary);
    sim.run(15 * SECOND);
    if promotion(sim, primary) != promotion_before || !sim.pair.oracle.record(id).is_some_and(|write| write.acked) {
        sim.fail("G8", format_args!("{} does not serve again from its peer's disk", NAMES[primary]));
    }
    for volume in 0..sim.pair.volumes() {
        sim.pair.nodes[primary].disks[volume].dead = false;
        sim.pair.attach(primary, volume);
    }
    attachments.reach(sim, None);
    sim.profile.has_attachments = false;
}

/// Writes a sector that no client uses, and waits for the reply. Returns the write's id and the sector.
fn write_unflushed(sim: &mut ClusterSimulation, primary: HostId) -> (u64, u64) {
    let sector = CLIENT_BLOCKS as u64 * BLOCK;
    let id = sim.pair.write(primary, 0, (sector, sector + 1), false);
    run_until(sim, |sim| sim.pair.oracle.record(id).is_some_and(|write| write.acked));
    (id, sector)
}

/// Runs in steps that are shorter than a disk operation. Returns false if the condition does not hold within 3 s.
fn run_until(sim: &mut ClusterSimulation, condition: impl Fn(&ClusterSimulation) -> bool) -> bool {
    let end = sim.now + 3 * SECOND;
    while !condition(sim) && sim.now < end && sim.pair.failure.is_none() {
        sim.run(20 * MICROSECOND);
    }
    condition(sim)
}

fn holder(sim: &ClusterSimulation) -> Option<HostId> {
    sim.record()?.holder.as_ref().map(|holder| super::simulation::host_of(&holder.node))
}

fn is_primary(sim: &ClusterSimulation, host: HostId) -> bool {
    sim.pair.facts(host, 0).is_some_and(|it| it.role == Role::Primary)
}

fn promotion(sim: &ClusterSimulation, host: HostId) -> Option<u64> {
    sim.pair.nodes[host].process.as_ref()?.resource.promotion_id()
}

fn generation(sim: &ClusterSimulation, host: HostId) -> Option<GenerationId> {
    let superblock = sim.pair.nodes[host].process.as_ref()?.resource.superblock(0)?;
    Some(superblock.generations.current.with_primary_flag(false))
}

#[test]
fn copy_whose_disk_was_detached_waits_for_the_lost_primary() {
    for seed in sample(1..21) {
        let failure = run(Profile::secondary_losing_its_cache(seed), false).failure;
        assert!(failure.is_none(), "seed {seed}: {failure:?}");
    }
}

#[test]
fn diskless_primary_reconnects_to_the_last_in_sync_copy() {
    for seed in 1..=if cfg!(debug_assertions) { 2 } else { 60 } {
        let failure = run(Profile::primary_losing_disk_and_link(seed), false).failure;
        assert!(failure.is_none(), "seed {seed}: {failure:?}");
    }
}

//! The profiles of several copies with checksums, and the driver's access to their simulator.

use shimai_metadata::layout::Placement;
use shimai_model::copies::DiskFitness;
use shimai_model::state::Role;
use shimai_model::time::Instant;
use shimai_model::units::BLOCK_BYTES;
use shimai_replica::action::Action;
use shimai_replica::event::Command;
use shimai_replica::{DifferenceRequest, Resource};

use super::profile::{Fault, Features, Origin, Profile, set_minimums};
use super::replica::AfterReply;
use super::simulation::{Simulation, host_of};
use crate::checksums::driver::{Checked, Copies};
use crate::checksums::rounds::Round;
use crate::checksums::watch::Watch;
use crate::checksums::{Checksums, Mode, VOLUME_BYTES_MAX};
use crate::contents::SECTOR;
use crate::disk::Disk;
use crate::rng::Rng;
use crate::simulation::Failure;

/// The number of rounds in a run that consists of them.
pub(super) const ROUNDS: u32 = 2;
/// The size of a volume that gets damaged. Its table then has few blocks in each page.
const SMALL_BLOCKS: u64 = 80;

impl Profile {
    /// Gives a share of the runs checksums, and keeps their faults.
    pub(super) fn with_drawn_checksums(self) -> Self {
        match Mode::draw(self.seed) {
            None | Some(Mode::Rounds(_)) => self,
            Some(mode) => self.with_checksums(mode),
        }
    }

    /// Like `mixed`, but some runs consist of rounds.
    pub(super) fn mixed_or_rounds(seed: u64) -> Self {
        if Mode::draw(seed) == Some(Mode::Rounds(None)) { Self::rounds(seed, None) } else { Self::mixed(seed) }
    }

    /// Synchronous copies with a minimum of 1, which have only the driver's requests and faults.
    pub(crate) fn rounds(seed: u64, kind: Option<Round>) -> Self {
        let diskless = Rng::new(seed).fork(59).chance(150);
        let mut profile = Self::draw(seed, Features { diskless, ..Features::default() }).seeded();
        set_minimums(&mut profile.set, false, |_| true);
        Self { has_majority: false, has_delays: false, timed_faults: 0, triggered_faults: 0, ..profile }
            .with_faults(&[Fault::PowerLoss])
            .with_checksums(Mode::Rounds(kind))
    }

    /// Adds checksums, unless the volume is large or the run depends on exact times.
    pub(super) fn with_checksums(mut self, mode: Mode) -> Self {
        if self.data_bytes > VOLUME_BYTES_MAX || self.has_attachments || !self.script.is_empty() {
            return self;
        }
        let is_ordinary = self.origin != Origin::Pair && self.lasting.is_none() && !self.ends_with_corruption;
        let mode = match mode {
            Mode::Intermittent if self.faults.contains(&Fault::Grow) => Mode::Intact,
            Mode::Rotting if !is_ordinary || self.faults.contains(&Fault::PromoteAlone) => Mode::Intact,
            mode => mode,
        };
        if mode.has_damage() {
            (self.data_bytes, self.blocks) =
                (SMALL_BLOCKS * BLOCK_BYTES, (56..68).chain([SMALL_BLOCKS + 16]).collect());
        } else if mode == Mode::Intermittent {
            self.volume.size_sectors = self.data_bytes / SECTOR;
        }
        Self { checksums: Some(Checksums::draw(self.seed, mode, self.data_bytes)), ..self }
    }
}

impl Copies for Simulation {
    fn watch(&mut self) -> &mut Watch {
        &mut self.watch
    }

    fn copy_hosts(&self) -> Vec<usize> {
        let set = self.log.copies().map_or(&self.profile.set, |copies| &copies.set);
        set.copies().map(|(node, _)| host_of(node)).collect()
    }

    fn serving_host(&self) -> Option<usize> {
        let is_serving = |it: &Resource| it.role() == Role::Primary && it.device_sectors(0) > 0;
        self.log.holder().filter(|host| self.resource(*host).is_some_and(is_serving))
    }

    fn resource(&self, host: usize) -> Option<&Resource> {
        self.running(host).map(|replica| &replica.resource)
    }

    fn with_resource(&mut self, host: usize, call: impl FnOnce(&mut Resource, Instant, &mut Vec<Action>)) {
        self.call(host, call);
    }

    fn data_disk(&mut self, host: usize) -> &mut Disk {
        &mut self.hosts[host].storage.devices[0]
    }

    fn metadata_disk(&self, host: usize) -> (&Disk, Placement) {
        let storage = &self.hosts[host].storage;
        (&storage.devices[storage.metadata_device(0)], self.profile.volume.placement)
    }

    fn run_for(&mut self, duration: u64) -> Checked {
        self.run(duration);
        self.failure.clone().map_or(Ok(()), Err)
    }

    fn is_healthy(&self) -> bool {
        // The Primary learns of a detached disk later than the disk's own host.
        let has_disk = |host| self.running(host).is_some_and(|it| it.report.disk != DiskFitness::Missing);
        self.now >= self.faults.busy_until
            && self.recovery_blocker().or_else(|| self.unfinished_work()).is_none()
            && (self.log.copies().is_none() || self.copy_hosts().into_iter().all(has_disk))
    }

    fn separate(&mut self, host: usize, duration: u64) {
        for other in (0..self.hosts.len()).filter(|other| *other != host) {
            self.inject(Fault::BreakLink, [host, other], duration);
        }
    }

    fn detach(&mut self, host: usize) {
        self.on_disk_lost(host);
        self.admin_command(host, Command::Detach { volume: 0, force: false });
    }

    fn restart(&mut self, host: usize, is_power_lost: bool, delay: u64) {
        self.inject(if is_power_lost { Fault::PowerLoss } else { Fault::Kill }, [host, host], delay);
    }

    fn stop(&mut self, host: usize, duration: u64) -> bool {
        self.inject(Fault::Standby, [host, host], duration);
        true
    }

    fn invalidate(&mut self, host: usize) -> bool {
        self.inject(Fault::Invalidate, [host, host], 0);
        true
    }

    fn scrub(&mut self, host: usize) {
        if let Some(id) = self.command_id(host, AfterReply::Nothing) {
            self.note(|| format!("DRIVER scrubs host {host}"));
            self.call(host, |it, now, actions| {
                it.handle_difference_request(now, id, 0, DifferenceRequest::Scrub, actions)
            });
        }
    }

    fn add_note(&mut self, line: impl FnOnce() -> String) {
        self.note(line);
    }

    fn add_count(&mut self, what: &'static str, times: u64) {
        *self.counts.entry(what.into()).or_default() += times;
    }

    fn report(&mut self, failure: Failure) {
        self.failure = Some(failure);
    }
}

#[test]
fn rot_that_a_resync_has_spread_is_healed_after_the_primary_has_restarted() {
    let outcomes = crate::runner::sample(2..42)
        .map(|seed| (seed, super::runner::run(Profile::rounds(seed, Some(Round::RotResynced)), false)));
    let mut runs = 0;
    let mut spread = 0;
    for (seed, outcome) in outcomes {
        assert!(outcome.failure.is_none(), "seed {seed}: {:?}", outcome.failure);
        runs += 1;
        spread += outcome.counts.get(crate::checksums::rounds::SPREAD).copied().unwrap_or(0);
    }
    // The Primary often has the right checksum in memory, and then sends the block as bad.
    assert!(runs < 40 || spread >= 4, "only {spread} resyncs have spread rot");
}

#[test]
fn checksum_invariants_hold_while_a_crashed_copy_is_compared_by_digest() {
    for (seed, round) in crate::checksums::rounds::comparison_cases() {
        let profile = Profile { has_automatic_resync: true, ..Profile::rounds(seed, Some(round)) };
        let failure = super::runner::run(profile, false).failure;
        assert!(failure.is_none(), "seed {seed}: {failure:?}");
    }
}

//! The profiles of a pair with checksums, and the driver's access to its simulator.

use shimai_metadata::layout::Placement;
use shimai_model::state::DiskState;
use shimai_model::time::Instant;
use shimai_replica::action::Action;
use shimai_replica::event::Command;
use shimai_replica::{DifferenceRequest, Resource};

use super::driver::{Checked, Copies};
use super::rounds::Round;
use super::watch::Watch;
use super::{Checksums, Mode, VOLUME_BYTES_MAX};
use crate::disk::Disk;
use crate::profile::{Fault, Profile, SECOND};
use crate::simulation::{Failure, Simulation};

/// The number of rounds in a run that consists of them.
pub(crate) const ROUNDS: u32 = 6;

impl Profile {
    /// The profile of a seed, with checksums in a share of the runs.
    pub(crate) fn any(seed: u64) -> Self {
        match Mode::draw(seed) {
            None => Self::from_seed(seed),
            Some(Mode::Rounds(kind)) => Self::rounds(seed, kind),
            Some(mode) => Self::from_seed(seed).with_checksums(mode),
        }
    }

    /// A small pair in protocol C that has only the driver's requests and faults.
    pub(crate) fn rounds(seed: u64, kind: Option<Round>) -> Self {
        let drawn = Self::from_seed(seed);
        let mut profile = Self::plain(seed, 1);
        profile.peer.barrier_delay = drawn.peer.barrier_delay;
        profile.peer.digests.csums = drawn.peer.digests.csums;
        profile.volume.read_balancing = drawn.volume.read_balancing;
        profile.volume.discard_granularity = drawn.volume.discard_granularity;
        profile.volume.placement = drawn.volume.placement;
        profile.load.gap = profile.horizon;
        let Self { disks, external, log_scale, has_automatic_resync, .. } = drawn;
        Self {
            device_bytes: vec![256 << 10],
            horizon: 20 * SECOND,
            disks,
            external,
            log_scale,
            has_automatic_resync,
            ..profile
        }
        .with_checksums(Mode::Rounds(kind))
    }

    /// Adds checksums, unless the volume is large or the profile tests corruption without them.
    pub(crate) fn with_checksums(mut self, mode: Mode) -> Self {
        if self.device_bytes[0] > VOLUME_BYTES_MAX || self.has(Fault::BitRot) || self.has(Fault::Misdirected) {
            return self;
        }
        let can_heal = self.features == u32::MAX && self.peer.version_max > 100;
        let mode = match mode {
            Mode::Intermittent if self.grows.is_some() => Mode::Intact,
            Mode::Rotting if !can_heal || self.makes_checkpoints => Mode::Intact,
            mode => mode,
        };
        let growth = self.grows.map_or(0, |_| crate::operator::GROWTH_MAX);
        self.checksums = Some(Checksums::draw(self.seed, mode, self.device_bytes[0] + growth));
        let sectors = self.layout(0).usable_sectors;
        self.load.hot.iter_mut().for_each(|sector| *sector = (*sector).min(sectors - 1));
        if mode == Mode::Intermittent {
            // Otherwise two nodes without checksums would take the table's space for data.
            self.volume.size_sectors = sectors;
        }
        self
    }
}

impl Copies for Simulation {
    fn watch(&mut self) -> &mut Watch {
        &mut self.watch
    }

    fn copy_hosts(&self) -> Vec<usize> {
        vec![0, 1]
    }

    fn serving_host(&self) -> Option<usize> {
        self.primary().filter(|node| !self.is_paused(*node))
    }

    fn resource(&self, host: usize) -> Option<&Resource> {
        self.nodes[host].process.as_ref().filter(|it| it.paused.is_none()).map(|process| &process.resource)
    }

    fn with_resource(&mut self, host: usize, call: impl FnOnce(&mut Resource, Instant, &mut Vec<Action>)) {
        let now = self.nodes[host].clock.read(self.now);
        self.call_replica(host, false, |resource, actions| call(resource, now, actions));
    }

    fn data_disk(&mut self, host: usize) -> &mut Disk {
        &mut self.nodes[host].disks[0]
    }

    fn metadata_disk(&self, host: usize) -> (&Disk, Placement) {
        (self.nodes[host].metadata(&self.profile, 0), self.profile.volume.placement)
    }

    fn can_compare(&self, block: u64) -> bool {
        // Space added in a handshake that finds nothing to resync stays marked, and shows as out of sync.
        let is_marked = |node| self.resource(node).is_some_and(|resource| crate::inspect::is_dirty(resource, 0, block));
        self.profile.peer.version_max >= 100 && !(self.invariants.grows[0] && (0..2).any(is_marked))
    }

    fn run_for(&mut self, duration: u64) -> Checked {
        let end = self.now + duration;
        while self.step(end) && crate::runner::is_within_event_limit(self) {}
        self.failure.clone().map_or(Ok(()), Err)
    }

    fn is_healthy(&self) -> bool {
        self.is_recovered()
    }

    fn separate(&mut self, host: usize, duration: u64) {
        // A Primary without data would fail every request.
        if self.facts(1 - host, 0).is_some_and(|it| it.disk < DiskState::Inconsistent) {
            return;
        }
        // This operator is slower than the cluster manager to promote a lone node.
        self.operator.disconnected(host, self.now + 2 * duration);
        self.command(host, Command::Disconnect { force: true });
    }

    fn detach(&mut self, host: usize) {
        self.command(host, Command::Detach { volume: 0, force: false });
    }

    fn restart(&mut self, host: usize, is_power_lost: bool, delay: u64) {
        if is_power_lost { self.lose_power(host, Some(delay)) } else { self.kill(host, Some(delay)) }
    }

    fn scrub(&mut self, host: usize) {
        self.request_difference(host, 0, DifferenceRequest::Scrub);
    }

    fn add_note(&mut self, line: impl FnOnce() -> String) {
        self.note(line);
    }

    fn add_count(&mut self, what: &'static str, times: u64) {
        self.count_many(what, times);
    }

    fn report(&mut self, failure: Failure) {
        self.failure = Some(failure);
    }
}

/// Among them are a hint that undoes an unflushed write, added space that stays marked, a scrub with protocol 96, and a
/// Primary that attaches its disk again while its peer is down.
#[test]
fn invariants_hold_for_seeds_with_rare_checksum_situations() {
    let seeds = [4308, 5237, 6967, 14_101, 18_934, 29_920, 32_357, 54_948, 55_131, 63_968, 72_991];
    for seed in crate::runner::sample(seeds) {
        let failure = crate::runner::run(Profile::any(seed), false).failure;
        assert!(failure.is_none(), "seed {seed}: {failure:?}");
    }
}

#[test]
fn checksum_invariants_hold_while_a_crashed_node_is_compared_by_digest() {
    for (seed, round) in super::rounds::comparison_cases() {
        let mut profile = Profile { has_automatic_resync: true, ..Profile::rounds(seed, Some(round)) };
        profile.peer.digests.csums = None;
        let failure = crate::runner::run(profile, false).failure;
        assert!(failure.is_none(), "seed {seed}: {failure:?}");
    }
}

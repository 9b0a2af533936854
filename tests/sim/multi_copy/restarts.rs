//! What a promotion outlasts: a restart or a replacement of its daemon, the loss of its disk, and the conversion of a pair.
//!
//! - B5: if nothing else fails meanwhile, the promotion continues, and no monitor fails.
//! - B6: a demoted holder does not report a copy as usable that fell behind under its grant.

use std::time::Duration;

use shimai_cluster::catalog::GrantChange;
use shimai_cluster::controller::{REPLACEMENT_TIMEOUT, ReplacementStep, RestartStep};
use shimai_model::state::Role;
use shimai_replica::event::Command;

use super::log::grant_changes;
use super::profile::{Fault, Features, Origin, Profile};
use super::replica::AfterReply;
use super::runner::{run_until, run_until_serving};
use super::scripts::{DISKLESS, scripted};
use super::simulation::{HostId, NAMES, RESOURCE, Scheduled, Simulation};
use crate::profile::{MILLISECOND, SECOND};
use crate::rng::Rng;

const POLL_INTERVAL: u64 = 20 * MILLISECOND;
const STEP_TIMEOUT: u64 = 5 * SECOND;

pub(super) const REPLACEMENTS: &str = "daemons replaced";
pub(super) const GRANTS_BEHIND: &str = "grants to a holder whose copy is behind";
pub(super) const CONVERSIONS: &str = "pairs converted in place";

/// What a daemon waits for, each with the time at which it gives up.
#[derive(Clone, Copy, Debug)]
pub(super) enum Wait {
    Announcement(u64),
    Release(u64),
    Stop(u64),
    /// Its replica starts when its log has the multi-copy record.
    Conversion,
}

/// Half of the faults are these, and most hit the holder.
fn mostly(seed: u64, faults: &[Fault], diskless: u64) -> Profile {
    let mut rng = Rng::new(seed).fork(41);
    let features = Features { changes: rng.chance(250), sites: rng.chance(200), diskless: rng.chance(diskless) };
    let mut profile = Profile::draw(seed, features).varied();
    profile.faults.extend(faults.iter().cycle().take(profile.faults.len().max(faults.len())));
    Profile { holder_share: 600, claims_after_crash: true, horizon: 2 * profile.horizon, ..profile }
}

pub(super) fn restarting_daemons(seed: u64) -> Profile {
    mostly(seed, &[Fault::ReplaceDaemon, Fault::Kill], 400)
}

pub(super) fn failing_primary_disks(seed: u64) -> Profile {
    mostly(seed, &[Fault::DiskError, Fault::DiskDeath, Fault::Detach, Fault::DiskError], 0)
}

/// Restarts meet a Primary whose copy is behind.
pub(super) fn restarting_with_failing_disks(seed: u64) -> Profile {
    let profile = mostly(seed, &[Fault::DiskDeath, Fault::ReplaceDaemon, Fault::Detach, Fault::Kill], 0);
    Profile { holder_share: 850, ..profile }
}

/// The Primary's disk misses writes, and returns before or after the restart of its daemon. B5 applies.
pub(super) fn restart_while_behind(seed: u64) -> Profile {
    let fault = [Fault::Kill, Fault::ReplaceDaemon][seed as usize % 2];
    let lines = [
        (0, Fault::DiskDeath, [0, 1], if seed % 4 < 2 { 2001 } else { 7000 }, 3),
        (1000, Fault::Lag, [2, 0], 1, 12),
        (2000, fault, [0, 1], 100, 6),
        (8000, Fault::Lag, [2, 0], 1, 6),
    ];
    let profile = scripted(seed, Features::default(), &lines).with_extents(30);
    Profile { keeps_promotion: true, claims_after_crash: true, ..profile }
}

pub(super) fn converting_in_place(seed: u64) -> Profile {
    let fits = |it: &Profile| it.origin == Origin::Pair && it.converts_in_place;
    (seed << 16..).map(Profile::changing).find(fits).expect("some profile fits")
}

/// A run with one fault on the Primary, to which B5 applies.
pub(super) fn single_fault(seed: u64) -> Profile {
    let (features, host) = if seed % 5 < 2 { (DISKLESS, 3) } else { (Features::default(), 0) };
    let fault =
        [Fault::Kill, Fault::ReplaceDaemon, Fault::Kill, Fault::ReplaceDaemon, Fault::DiskDeath][seed as usize % 5];
    let lines = [(1000, Fault::Lag, [2, 0], 1, 6), (1001, fault, [host, 1], 100, 6), (6000, Fault::Lag, [2, 0], 1, 2)];
    Profile { keeps_promotion: true, claims_after_crash: true, ..scripted(seed, features, &lines) }
}

/// Every copy loses its cache while the daemon of the diskless Primary restarts.
pub(super) fn power_loss_behind_a_diskless_primary(seed: u64) -> Profile {
    let mut lines = vec![(0, Fault::Lag, [2, 0], 1, 2), (5, Fault::Kill, [3, 0], 20, 0)];
    lines.extend((0..3).map(|host| (5, Fault::PowerLoss, [host, 3], 20, 0)));
    let mut profile = scripted(seed, DISKLESS, &lines);
    profile.peer.barrier_delay = Duration::from_millis(10);
    Profile { claims_after_crash: true, ..profile }
}

/// The Primary loses its disk, and then its lease for so long that it is demoted. The other hosts cannot take over.
pub(super) fn lease_lost_without_the_disk(seed: u64) -> Profile {
    let mut lines = vec![(0, Fault::DiskDeath, [0, 1], 14_000, 6), (500, Fault::Lag, [2, 0], 1, 8)];
    lines.extend((0..2).map(|host| (1000, Fault::Exclude, [host, 2], 15_000, 0)));
    scripted(seed, Features::default(), &lines)
}

/// While a third copy is away, the Primary's disk misses writes to extents that are not in its activity log.
pub(super) fn own_resync_without_a_third_copy(seed: u64) -> Profile {
    let lines = [
        (0, Fault::BreakLink, [0, 2], 4000, 0),
        (1000, Fault::DiskDeath, [0, 1], 1000, 3),
        (1500, Fault::Lag, [2, 0], 1, 12),
    ];
    scripted(seed, Features::default(), &lines).with_extents(30)
}

impl Simulation {
    /// The id of the holder's promotion.
    pub(super) fn promotion(&self) -> Option<u64> {
        self.running(self.log.holder()?)?.resource.promotion_id()
    }

    /// Checks B5 for the promotion that was current `before`.
    pub(super) fn check_promotion_continues(&mut self, before: Option<u64>) {
        if self.promotion() != before {
            self.fail("B5", "the promotion has ended");
        } else if self.log.state().status.nodes.values().any(|node| !node.failures.is_empty()) {
            self.fail("B5", "an operation has failed");
        }
    }

    fn wait(&mut self, host: HostId, wait: Wait) {
        self.faults.busy_until = self.faults.busy_until.max(self.now + POLL_INTERVAL);
        self.after(POLL_INTERVAL, Scheduled::Wait { host, start: self.hosts[host].starts, wait });
    }

    /// Runs `replace-daemon`.
    pub(super) fn replace_daemon(&mut self, host: HostId) {
        let is_paused = self.is_paused(host);
        let daemon = self.hosts[host].daemon.as_mut();
        if let Some(daemon) = daemon.filter(|it| !is_paused && !it.local.is_replaced && !it.controller.is_resuming()) {
            daemon.local.is_replaced = true;
            daemon.controller.begin_replacement_step(ReplacementStep::Announce);
            self.wait(host, Wait::Announcement(self.now + STEP_TIMEOUT));
        }
    }

    fn may_hand_over(&self, host: HostId) -> bool {
        let mut controllers = self.hosts.iter().map(|it| it.daemon.as_ref().map(|daemon| &daemon.controller));
        controllers.all(|it| it.is_some_and(|it| it.replaced_nodes() == [NAMES[host]] && it.work().doing.is_empty()))
            && self.running(host).is_none_or(|replica| replica.resource.check_resumable().is_ok())
    }

    pub(super) fn continue_wait(&mut self, host: HostId, start: u64, wait: Wait) {
        let now = self.now;
        let clock = self.clock(host);
        let is_paused = self.is_paused(host);
        let is_awaited = self.may_hand_over(host);
        let state = &mut self.hosts[host];
        let Some(daemon) = state.daemon.as_mut().filter(|_| state.starts == start) else { return };
        let is_done = daemon.controller.is_replacement_step_done();
        match wait {
            _ if is_paused => self.wait(host, wait),
            Wait::Announcement(until) if until <= now => {
                daemon.local.is_replaced = false;
                daemon.controller.begin_replacement_step(ReplacementStep::Cancel);
            }
            Wait::Announcement(_) if is_done && is_awaited => {
                state.device.handover_deadline = Some(clock + REPLACEMENT_TIMEOUT);
                state.replica.iter_mut().for_each(|replica| replica.resource.pause_promotion());
                daemon.controller.begin_replacement_step(ReplacementStep::Release);
                self.wait(host, Wait::Release(now + STEP_TIMEOUT));
            }
            Wait::Release(until) if is_done || until <= now => {
                self.stop_replica(host, None);
                self.wait(host, Wait::Stop(now + STEP_TIMEOUT));
            }
            Wait::Stop(until) if state.replica.is_none() || until <= now => {
                self.count(REPLACEMENTS);
                self.crash(host, false, POLL_INTERVAL);
            }
            Wait::Conversion if daemon.state.grants.copies(RESOURCE).is_some() => {
                self.take_restart_step(host, RestartStep::Start);
            }
            _ => self.wait(host, wait),
        }
    }

    /// Returns whether the step was due.
    pub(super) fn take_restart_step(&mut self, host: HostId, step: RestartStep) -> bool {
        let is_due =
            self.hosts[host].daemon.as_mut().is_some_and(|it| it.controller.take_restart_step(self.resource, step));
        self.note(|| format!("{}: {step:?} of a restart is due: {is_due}", NAMES[host]));
        is_due
    }

    /// Stops both replicas of a pair, the holder's first. Some runs then wait for longer than a monitor's interval.
    fn stop_in_place(&mut self, holder: HostId) {
        for host in [holder, 1 - holder] {
            self.send_requests(self.profile.burst_max);
            self.take_restart_step(host, RestartStep::Begin);
            self.hosts[host].replica.iter_mut().for_each(|replica| replica.resource.pause_promotion());
            self.command(host, Command::StepDown, AfterReply::Require);
            run_until(self, |sim| {
                let replica = sim.running(host)?;
                (replica.resource.role() == Role::Primary || !replica.commands.is_empty()).then_some("no demotion")
            });
            self.stop_replica(host, None);
            run_until(self, |sim| sim.running(host).map(|_| "the replica does not stop"));
            let has_every_write = self.hosts[host].device.resumable_grant().is_some();
            self.take_restart_step(host, RestartStep::Stopped { has_every_write });
        }
        if self.rng.chance(200) {
            self.run(12 * SECOND);
        }
    }

    /// Converts a serving pair under its grant, perhaps after an attempt that is undone. In half of the runs it returns at the
    /// commit, so that faults meet the restart.
    pub(super) fn convert_in_place(&mut self) {
        let (Some(holder), promotion) = (self.log.holder(), self.promotion()) else { return };
        if self.rng.chance(300) {
            self.stop_in_place(holder);
            (0..2).for_each(|host| _ = self.take_restart_step(host, RestartStep::Start));
            run_until_serving(self);
        }
        self.stop_in_place(holder);
        run_until(self, |sim| {
            let generation = sim.log.copies().is_none().then(|| sim.generation_of_stopped_pair())??;
            let nodes = sim.profile.set.hosts.keys().cloned().collect();
            let set = Some(sim.profile.set.clone());
            sim.submit(grant_changes(sim.log.state(), [GrantChange::ChangeRules { nodes, generation, set }]));
            Some("the pair is not converted")
        });
        self.count(CONVERSIONS);
        (0..2).for_each(|host| self.wait(host, Wait::Conversion));
        if self.rng.coin() {
            run_until_serving(self);
            self.check_promotion_continues(promotion);
        }
    }
}

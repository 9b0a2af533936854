//! Fault injection. A fault is first *armed*, at a random time or by a change of state. Clients then send a burst, and
//! the fault strikes a few events later, so that it meets writes and protocol steps in flight.

use shimai_model::state::{DiskState, Role};
use shimai_replica::event::Command;

use super::alone::QUORUM_LOSS_TIME;
use super::clients::Chosen;
use super::daemon::DaemonInput;
use super::disks::Storage;
use super::profile::{Fault, Step};
use super::replica::AfterReply;
use super::simulation::{HostId, Input, NAMES, RESOURCE, Scheduled, Simulation};
use crate::profile::MILLISECOND;

/// The end of a fault.
#[derive(Clone, Copy, Debug)]
pub(super) enum Repair {
    Resume(HostId),
    Start(HostId),
    Disk(HostId),
    BadSector(HostId, u64),
    Standby,
    ResumeSync(HostId),
}

#[derive(Default)]
pub(super) struct Faults {
    /// True while faults are injected.
    pub(super) is_active: bool,
    /// The number of events until each armed fault strikes.
    countdowns: Vec<u64>,
    /// The number of faults that have been triggered by a change of state.
    triggered: u64,
    /// True if a change of state has triggered a fault during the current event.
    is_triggered: bool,
    /// The number of faults so far, with one for each host that a fault has hit.
    pub(super) injected: u64,
    /// True once a sector has become unreadable while the resource was healthy and had a copy to spare.
    has_hidden_bad_sector: bool,
    /// When the last fault ends.
    pub(super) busy_until: u64,
    /// The fence operations of two voters that have yet to reach the power switch.
    pub(super) pending_fences: usize,
    /// An image of one host's disks, with the generation number when it was taken.
    image: Option<(HostId, Storage, u64)>,
}

impl Simulation {
    pub(super) fn begin_faults(&mut self) {
        self.note(|| "FAULTS begin".into());
        self.faults.is_active = true;
        // Delays alone can end a lease.
        self.faults.injected += u64::from(self.profile.has_delays);
        for _ in 0..self.profile.timed_faults {
            let delay = self.rng.below(self.profile.horizon);
            self.after(delay, Scheduled::TimedFault);
        }
        for step in self.profile.script.clone() {
            self.after(step.at, Scheduled::Step(step));
        }
        let scripted = self.profile.script.iter().find(|step| step.fault == Fault::OldImage).map(|step| step.hosts[0]);
        if scripted.is_some() || self.profile.faults.contains(&Fault::OldImage) {
            let host = scripted.unwrap_or_else(|| self.any_host());
            self.take_image(host);
        }
        if self.profile.is_large() {
            self.fill_activity_log();
        }
    }

    /// Stops injecting faults. Those that last still end at their own time.
    pub(super) fn end_faults(&mut self) {
        self.note(|| "FAULTS end".into());
        self.faults.is_active = false;
        self.faults.countdowns.clear();
        self.hosts.iter_mut().for_each(|host| host.storage.errors_left = 0);
    }

    /// Triggers a fault in `per_mille` of 1000 calls, while the profile has any left.
    pub(super) fn maybe_trigger_fault(&mut self, per_mille: u64) {
        let has_more = self.faults.injected > 0 && self.faults.triggered < self.profile.triggered_faults;
        if self.faults.is_active && has_more && self.rng.chance(per_mille) {
            self.faults.triggered += 1;
            self.faults.is_triggered = true;
        }
    }

    pub(super) fn arm_fault(&mut self) {
        if self.faults.is_active {
            let requests = self.rng.below(self.profile.burst_max + 1);
            self.send_requests(requests);
            self.faults.countdowns.push(self.rng.spread(1, 20 + 20 * self.profile.burst_max));
        }
    }

    /// Counts one event for the armed faults, and injects one that is due.
    pub(super) fn count_down_to_fault(&mut self) {
        if std::mem::take(&mut self.faults.is_triggered) {
            self.count("faults triggered by a change of state");
            self.arm_fault();
        }
        self.faults.countdowns.iter_mut().for_each(|left| *left = left.saturating_sub(1));
        if let Some(due) = self.faults.countdowns.iter().position(|left| *left == 0) {
            self.faults.countdowns.swap_remove(due);
            let fault = *self.rng.pick(&self.profile.faults);
            self.inject_anywhere(fault);
        }
    }

    pub(super) fn any_host(&mut self) -> HostId {
        self.rng.below(self.hosts.len() as u64) as HostId
    }

    fn other_host(&mut self, host: HostId) -> HostId {
        (host + 1 + self.rng.below(self.hosts.len() as u64 - 1) as HostId) % self.hosts.len()
    }

    fn inject_anywhere(&mut self, fault: Fault) {
        let host =
            self.log.holder().filter(|_| self.rng.chance(self.profile.holder_share)).unwrap_or_else(|| self.any_host());
        let other = self.log.holder().filter(|it| *it != host && self.rng.chance(700));
        let other = other.unwrap_or_else(|| self.other_host(host));
        // Half of the durations are spread over all magnitudes, and the other half are long.
        let shortest = if self.rng.coin() { 5 * MILLISECOND } else { self.profile.duration / 2 };
        let duration = self.rng.spread(shortest, self.profile.duration);
        self.inject(fault, [host, other], duration);
    }

    pub(super) fn run_step(&mut self, step: Step) {
        self.inject(step.fault, step.hosts, step.duration);
        self.send_requests(step.requests);
    }

    pub(super) fn inject(&mut self, fault: Fault, [host, other]: [HostId; 2], duration: u64) {
        let duration = if fault == Fault::PromoteAlone { duration + QUORUM_LOSS_TIME } else { duration };
        let until = self.now + duration;
        self.note(|| {
            format!("FAULT {fault:?} on {} ({}) for {} ms", NAMES[host], NAMES[other], duration / MILLISECOND)
        });
        if self.profile.has_operations() {
            self.count(format!("fault: {fault:?}"));
        }
        if self.now < self.faults.busy_until {
            self.count("faults during another fault");
        }
        (self.faults.injected, self.faults.busy_until) = (self.faults.injected + 1, self.faults.busy_until.max(until));
        let others = (0..self.hosts.len()).filter(move |other| *other != host);
        match fault {
            Fault::CutControl => self.cut_control(host, other, until),
            Fault::CutData if self.rng.coin() => self.block(host, other, until),
            Fault::CutData => self.block(other, host, until),
            Fault::CutLink => self.block_both(host, other, until),
            Fault::BreakLink => {
                self.block_both(host, other, until);
                self.reset_link(host, other);
            }
            Fault::CutAllData => others.for_each(|other| self.block_both(host, other, until)),
            Fault::CutSites => self.cut_sites(until),
            Fault::Reset if self.profile.changes_paths => self.reset_links_of_primaries(),
            Fault::Reset => self.reset_connection(host),
            Fault::Exclude => self.exclude(host, until),
            Fault::Isolate => {
                self.exclude(host, until);
                others.for_each(|other| self.block_both(host, other, until));
            }
            Fault::PromoteAlone => {
                // The operator may be wrong in confirming that the other members are off.
                if self.rng.chance(300) {
                    self.cut_power(others, duration);
                }
                self.exclude(host, until);
                self.continue_alone(host, until);
            }
            Fault::Pause => {
                self.pause(host);
                self.after(duration, Scheduled::Repair(Repair::Resume(host)));
            }
            Fault::Kill | Fault::PowerLoss => self.crash(host, fault == Fault::PowerLoss, duration),
            Fault::ReplaceDaemon => self.replace_daemon(host),
            Fault::DoublePowerLoss => self.cut_power([host, other].into_iter(), duration),
            Fault::TotalPowerLoss => self.cut_power(0..self.hosts.len(), duration),
            Fault::DiskError => self.hosts[host].storage.errors_left = self.rng.within(1, 3) as u32,
            Fault::FlushError => self.hosts[host].storage.fails_next_flush = true,
            Fault::DiskDeath => {
                self.hosts[host].storage.devices.iter_mut().for_each(|device| device.dead = true);
                self.after(duration, Scheduled::Repair(Repair::Disk(host)));
            }
            // With checksums, the sector can become a bad block, which only the oracle of `checksums` can judge.
            Fault::BadSector if self.profile.checksums.is_some() => {}
            Fault::BadSector => self.break_sector(host, duration),
            Fault::DiskStall => self.hosts[host].storage.stalled_until = until,
            Fault::Detach => {
                let volume = self.any_volume();
                let force = self.rng.coin();
                self.on_disk_lost(host);
                self.admin_command(host, Command::Detach { volume, force });
            }
            Fault::BlankDisk => _ = self.swap_disks(host, Storage::new(&self.profile, host, None), duration),
            Fault::OldImage => self.restore_image(duration),
            Fault::Invalidate => {
                let volume = self.any_volume();
                self.invalidate(host, volume);
            }
            Fault::Lag => self.hosts[host].daemon.iter_mut().for_each(|daemon| daemon.stalled_until = until),
            Fault::Move => self.change_settings(|desired| desired.promoted = Some(host)),
            // The command warns that this stops the volume, which fails the device of a diskless host.
            Fault::Standby if self.profile.has_attachments && self.log.members.iter().eq([&host]) => {}
            Fault::Standby => {
                self.change_settings(|desired| desired.standby = Some(host));
                self.after(duration, Scheduled::Repair(Repair::Standby));
            }
            Fault::Force if !self.log.members.contains(&host) => self.force(host),
            Fault::Force => {}
            Fault::Verify => {
                let holder = self.log.holder().unwrap_or(host);
                let volume = self.any_volume();
                self.admin_command(holder, Command::Verify { volume, start: None, stop: None });
            }
            Fault::PauseSync => {
                self.admin_command(host, Command::PauseSync { volume: 0 });
                self.after(duration, Scheduled::Repair(Repair::ResumeSync(host)));
            }
            Fault::AddCopy => self.begin_addition(None),
            Fault::ReplaceCopy => self.begin_addition(Some(host)),
            Fault::RemoveCopy => self.begin_removal(host),
            Fault::ChangeSite => self.change_site(),
            Fault::ThreadDeath => self.kill_thread(host),
            Fault::Grow => self.grow(),
        }
    }

    pub(super) fn repair(&mut self, repair: Repair) {
        match repair {
            Repair::Resume(host) => self.resume(host),
            Repair::Start(host) => self.start(host),
            Repair::Disk(host) => self.hosts[host].storage.devices.iter_mut().for_each(|device| device.dead = false),
            Repair::BadSector(host, sector) => _ = self.hosts[host].storage.devices[0].unreadable.remove(&sector),
            Repair::Standby => self.change_settings(|desired| desired.standby = None),
            Repair::ResumeSync(host) if self.is_paused(host) => {
                self.after(100 * MILLISECOND, Scheduled::Repair(repair))
            }
            Repair::ResumeSync(host) => self.admin_command(host, Command::ResumeSync { volume: 0 }),
        }
    }

    /// Makes a sector unreadable until it is written or `duration` is over. A client usually reads it at once; otherwise a
    /// resync or a verify may be the first.
    fn break_sector(&mut self, host: HostId, duration: u64) {
        let cell = self.rng.below(2 * self.profile.blocks.len() as u64) as usize;
        let sector = self.profile.sector_of(cell);
        self.hosts[host].storage.devices[0].unreadable.insert(sector);
        self.after(duration, Scheduled::Repair(Repair::BadSector(host, sector)));
        self.faults.has_hidden_bad_sector = self.log.members.len() > 1 && self.recovery_blocker().is_none();
        if let Some(holder) = self.log.holder().filter(|_| self.rng.chance(700)) {
            self.send_request(holder, Some(Chosen::Read(cell)));
        }
    }

    /// True if the only fault so far is a bad sector that no client may notice (D9).
    pub(super) fn has_only_one_bad_sector(&self) -> bool {
        self.faults.has_hidden_bad_sector && self.faults.injected == 1
    }

    pub(super) fn any_volume(&mut self) -> usize {
        self.rng.below(self.profile.volumes as u64) as usize
    }

    /// Gives a command to a replica that is up. It may be refused.
    pub(super) fn admin_command(&mut self, host: HostId, command: Command) {
        if self.running(host).is_some_and(|replica| replica.is_up()) {
            self.command(host, command, AfterReply::Nothing);
        }
    }

    fn cut_control(&mut self, from: HostId, to: HostId, until: u64) {
        self.control_cut_until[from][to] = until.max(self.control_cut_until[from][to]);
    }

    fn exclude(&mut self, host: HostId, until: u64) {
        for other in (0..self.hosts.len()).filter(|other| *other != host) {
            self.cut_control(host, other, until);
            self.cut_control(other, host, until);
        }
    }

    pub(super) fn block_both(&mut self, one: HostId, other: HostId, until: u64) {
        self.block(one, other, until);
        self.block(other, one, until);
    }

    fn cut_sites(&mut self, until: u64) {
        for (one, other) in (0..self.hosts.len()).flat_map(|one| (0..one).map(move |other| (one, other))) {
            let site = |host: HostId| self.hosts[host].definition.site_of(NAMES[host]);
            if site(one) != site(other) {
                self.block_both(one, other, until);
            }
        }
    }

    pub(super) fn crash(&mut self, host: HostId, is_power_lost: bool, duration: u64) {
        self.kill(host, is_power_lost);
        self.after(duration, Scheduled::Repair(Repair::Start(host)));
    }

    /// Cuts the power of several hosts. Each returns at its own time.
    fn cut_power(&mut self, hosts: impl Iterator<Item = HostId>, duration: u64) {
        for host in hosts {
            self.faults.injected += 1;
            let duration = self.rng.within(duration / 2, duration);
            self.crash(host, true, duration);
        }
    }

    /// True if `host` has a copy that can be destroyed, because another member of the in-sync set has the data.
    pub(super) fn is_expendable(&self, host: HostId) -> bool {
        let has_data = |other: &HostId| *other != host && self.hosts[*other].excuses.has_data();
        self.log.copies().is_some_and(|it| it.set.has_copy(NAMES[host])) && self.log.members.iter().any(has_data)
    }

    /// Restarts a host with other disks, if its copy is expendable. Returns true if it is.
    fn swap_disks(&mut self, host: HostId, storage: Storage, duration: u64) -> bool {
        let is_expendable = self.is_expendable(host);
        if is_expendable {
            self.count("disks swapped");
            self.crash(host, true, duration);
            self.on_disk_lost(host);
            self.hosts[host].excuses.swapped_after = Some(self.hosts[host].starts);
            self.replace_disks(host, storage);
        }
        is_expendable
    }

    /// Takes an image of a running host's disks. It holds what a power loss would leave.
    fn take_image(&mut self, host: HostId) {
        let mut image = self.hosts[host].storage.clone();
        image.lose_power(&self.profile, &mut self.rng);
        self.faults.image = self.log.copies().map(|copies| (host, image, copies.number));
    }

    /// Restores the image, if every running daemon and replica can tell that it is old.
    fn restore_image(&mut self, duration: u64) {
        let Some((host, image, number)) = self.faults.image.clone() else { return };
        let is_old = |oldest: Option<&u64>| oldest.is_some_and(|oldest| *oldest > number);
        let knows = |other: &super::simulation::Host| {
            let copies = other.daemon.as_ref().map(|daemon| daemon.state.grants.copies(RESOURCE));
            let view = other.replica.as_ref().map(|replica| replica.view.as_ref());
            copies.is_none_or(|it| is_old(it.and_then(|it| it.oldest.get(NAMES[host]))))
                && view.is_none_or(|it| is_old(it.and_then(|it| it.generations.oldest.get(NAMES[host]))))
        };
        let is_committed = is_old(self.log.copies().and_then(|copies| copies.oldest.get(NAMES[host])));
        // A copy that was added again may have another node id than its image.
        let is_same_copy = !self.operator.has_added_copy;
        if is_committed && is_same_copy && self.hosts.iter().all(knows) && self.swap_disks(host, image, duration) {
            self.count("old images restored");
        }
    }

    pub(super) fn invalidate(&mut self, host: HostId, volume: usize) {
        if self.is_expendable(host) && self.running(host).is_some_and(|it| it.resource.role() != Role::Primary) {
            self.count("copies invalidated");
            self.hosts[host].excuses.has_lost_disk = true;
            self.ledger.may_resync_all = true;
            self.discard_writes_made_alone(host);
            self.admin_command(host, Command::Invalidate { volume });
        }
    }

    /// Runs `primary --force` on a host that has all its disks.
    pub(super) fn force(&mut self, host: HostId) {
        let has_disks = |it: &super::replica::Replica| {
            it.is_up() && (0..self.profile.volumes).all(|volume| it.disk(volume) >= DiskState::Inconsistent)
        };
        if self.running(host).is_some_and(has_disks) {
            self.note(|| format!("{}: primary --force", NAMES[host]));
            self.send_input(host, 0, Input::Daemon(DaemonInput::Force));
        }
    }
}

//! Detaches the hung or slow disk of a managed volume that has no `disk-timeout`.
//!
//! A Primary's disk is judged by comparison with the other copies (`progress`), and any other by `disk::stall`. The
//! engine attaches the disk again when it has recovered.

use std::time::Duration;

use shimai_model::advice::Advice;
use shimai_model::copies::CopyFault;
use shimai_model::finding::{Code, Finding};
use shimai_model::mutants::Mutant;
use shimai_model::state::DiskState;
use shimai_model::time::Instant;

use crate::Resource;
use crate::disk::stall::DiskUse;
use crate::disk::timeout::DiskFault;
use crate::index::VolumeIndex;

/// The stall from which `status` and `why` mention it.
const REPORTED_STALL: Duration = Duration::from_secs(3);

impl Resource {
    /// Detaches each disk that is hung or slow, and may be given up. Called at each timer event.
    pub(super) fn detach_faulty_disks(&mut self) {
        // The comparison does not name the volume, and a copy leaves the in-sync set as a whole.
        let compared = self.connection.own_disk_fault().filter(|_| !Mutant::KeepFaultyPrimaryDisk.active());
        let compared = compared.filter(|_| self.volumes.are_disks_up_to_date() && !self.is_own_copy_needed());
        for volume in self.volumes.indices() {
            let state = &mut self.volumes[volume];
            state.backing.stall.on_check(self.out.now, self.out.automatic.disk_timeout && state.in_flight > 0);
            let fault = match compared {
                _ if !self.out.automatic.disk_timeout => continue,
                Some(CopyFault::DiskSlow) => DiskFault::Slow,
                Some(_) => DiskFault::Hung,
                None if self.check_stall(volume) => DiskFault::Hung,
                None => continue,
            };
            // A disk that has failed, or that a command removes, is not to return by itself.
            let may_return = self.volumes[volume].disk_state != DiskState::Failed && !self.commands.detaches(volume);
            self.with_backing(volume, |backing, cx| backing.report_fault(cx, fault, may_return));
            self.abandon_operations(volume, "the disk timed out");
        }
    }

    /// Returns true if the disk has stalled for too long. Halfway there, a joining disk gets a test write, because one long
    /// request, such as zeroing the space of a grow, does not make it hung.
    fn check_stall(&mut self, volume: VolumeIndex) -> bool {
        let disk_use = self.disk_use(volume);
        let Some(limit) = disk_use.stall_limit(self.is_own_copy_needed()) else { return false };
        let stall = self.disk_stall(self.out.now, volume);
        let mut disk = self.volumes[volume].parts(volume, &mut self.pending, &mut self.ready).disk;
        if disk_use == DiskUse::Joining && stall >= limit / 2 && disk.is_record_durable() {
            disk.write_record(&mut self.out);
        }
        stall >= limit
    }

    fn disk_use(&self, volume: VolumeIndex) -> DiskUse {
        let commands = &self.commands;
        let state = self.volumes[volume].disk_state;
        let is_demoting = commands.demotion.is_some() || !commands.demoted.is_empty();
        let is_promoting =
            commands.promotion.is_some() || self.rules.is_promoting() || !commands.awaiting_drain.is_empty();
        if is_demoting || self.going_down || state == DiskState::Failed || commands.detaches(volume) {
            DiskUse::Leaving
        } else if is_promoting || state == DiskState::Attaching || self.own_membership() == Some(false) {
            DiskUse::Joining
        } else {
            DiskUse::Serving
        }
    }

    /// How long the local disk of a volume has had requests, and has completed none.
    fn disk_stall(&self, now: Instant, volume: VolumeIndex) -> Duration {
        let running = self.pending.iter().map(|(_, it)| it).filter(|it| !it.is_abandoned());
        let oldest = running.filter(|it| self.volume_of_pending(&it.pending) == volume).filter_map(|it| it.since).min();
        self.volumes[volume].backing.stall.stall(now, oldest)
    }

    /// True if a hung or slow disk is detached, and attached again, without an operator.
    pub fn detects_faulty_disks(&self) -> bool {
        self.out.automatic.disk_timeout
    }

    /// Returns true, once, after a disk was detached that is to be attached again when it recovers.
    pub fn take_disk_to_reattach(&mut self, volume: usize) -> bool {
        self.volumes[VolumeIndex(volume)].backing.take_may_return()
    }

    /// True if a volume is Diskless while its former disk still has requests.
    pub fn has_abandoned_requests(&self, volume: usize) -> bool {
        self.volumes[VolumeIndex(volume)].backing.has_abandoned_requests()
    }

    /// The warning about an attached disk that completes no requests.
    pub(crate) fn stalled_disk(&self, now: Instant, volume: VolumeIndex) -> Option<Finding> {
        let stall = Some(self.disk_stall(now, volume)).filter(|stall| *stall >= REPORTED_STALL)?;
        let number = self.volumes[volume].settings.number;
        let seconds = stall.as_secs();
        let rule = if !self.detects_faulty_disks() {
            "a disk that does not respond is detached after disk-timeout, unless that is 0; check the kernel log"
        } else if self.is_own_copy_needed() {
            "the disk stays attached, because too few other copies are in sync; check the kernel log"
        } else {
            "a hung disk is detached when the other copies are much faster; check the kernel log"
        };
        let fact = format!("the disk of volume {number} has completed no request for {seconds} s");
        Some(Code::Replica.finding(&self.settings.name, fact, rule, Advice::default()))
    }
}

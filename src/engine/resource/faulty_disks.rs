//! Attaches a disk again that was detached as hung, slow, full or failed, and lets the resource start and stop without it.
//!
//! A disk that has reported an I/O error, or could not be opened, is tried for as long as the volume cannot serve without it.
//! Otherwise it returns [`RETURNS_MAX`] times.
//!
//! Invariant: a disk that an operator has detached, or that may have lost writes which no other copy has, waits for an operator.

use std::time::Duration;

use shimai_control::causes::DetachCause;
use shimai_control::refusal::ConfigurationRefusal;
use shimai_io::ring::Ring;
use shimai_model::advice::Advice;
use shimai_model::finding::{Code, Finding};
use shimai_model::ids::CommandId;
use shimai_model::state::DiskState;
use shimai_model::time::{Instant, earlier};
use shimai_replica::refusal::Refusal;

use super::ResourceLoop;
use crate::disk::abandoned::{self, AbandonedRequests};
use crate::disk::reattach::{AttachTest, RETURNS_MAX, ReattachSchedule, Urgency};

/// How long opening a disk may take, beyond the wait for its lock.
const OPEN_TIME: Duration = Duration::from_secs(2);

/// The recovery state of one volume's disk.
#[derive(Clone, Debug, Default)]
pub(super) struct DiskRecovery {
    schedule: ReattachSchedule,
    /// Whether the disk was detached for lack of space.
    is_full: bool,
    /// Whether the disk has reported an I/O error since it was opened, or could not be opened.
    has_error: bool,
    /// Whether another program has truncated or overwritten the disk since it was opened. Such a fault does not pass.
    pub(super) is_damaged: bool,
    /// Whether the pending attach follows such an error. The disk may fail again at once, so the pause always applies.
    follows_error: bool,
    /// When the command whose stores are being opened stops waiting for them.
    open_deadline: Option<Instant>,
}

impl DiskRecovery {
    pub(super) fn on_error(&mut self, now: Instant) {
        self.has_error = true;
        self.schedule.forget_old_faults(now);
    }

    pub(super) fn on_opened(&mut self) {
        self.has_error = false;
        self.is_damaged = false;
    }
}

/// The id of the loop's own attach of a volume.
fn reattach_id(volume: usize) -> CommandId {
    CommandId(CommandId::OF_THE_LOOP.0 - 1 - volume as u64)
}

/// With this code, the cluster manager starts the resource without the disk.
fn hung_refusal() -> Refusal {
    Refusal::configuration(ConfigurationRefusal::MetadataUnreadable, "the disk does not complete its requests")
        .caused_by(DetachCause::Faulty)
}

impl ResourceLoop {
    /// Called after each pass of the loop.
    pub(super) fn service_faulty_disks(&mut self) {
        for volume in 0..self.recoveries.len() {
            if self.resource.take_disk_to_reattach(volume) {
                self.recoveries[volume].schedule.on_fault(self.now);
                // The replica has the reason.
                self.reasons.clear(volume);
                self.end_images("the disk was detached or shrunk");
                self.on_disk_lost_for_snapshots("the disk was detached or shrunk");
            }
            self.schedule_full_disk(volume);
            self.schedule_failed_disk(volume);
            let deadline = self.recoveries[volume].open_deadline.take_if(|at| *at <= self.now);
            if let Some(id) = deadline.and(self.opening[volume]).filter(|id| self.callbacks.contains_key(id)) {
                self.on_command_result(id, Err(hung_refusal()));
                self.recoveries[volume].schedule.on_fault(self.now);
            }
            if !self.recoveries[volume].schedule.is_pending() {
                continue;
            }
            if self.resource.volume_facts(volume).disk >= DiskState::Inconsistent {
                let recovery = &mut self.recoveries[volume];
                recovery.schedule.on_attached(self.now, std::mem::take(&mut recovery.follows_error));
                recovery.is_full = false;
            } else if self.reattach_due_at(volume).is_some_and(|at| at <= self.now) {
                self.recoveries[volume].schedule.on_attempt(self.now);
                // The status shows a refusal, as that of any attach.
                self.begin_attach(reattach_id(volume), volume, false, Box::new(drop));
            }
        }
    }

    /// Has the disk of a managed volume attached again if it has just failed for lack of space.
    fn schedule_full_disk(&mut self, volume: usize) {
        if !self.disks.has(volume)
            && self.disks.take_lack_of_space(volume)
            && self.spec.manager.is_some()
            && !self.reasons.is_detached(volume)
        {
            self.recoveries[volume].schedule.on_fault(self.now);
            self.recoveries[volume].is_full = true;
        }
    }

    /// Has a disk attached again after an I/O error, unless that could hide lost writes.
    fn schedule_failed_disk(&mut self, volume: usize) {
        let recovery = &self.recoveries[volume];
        if self.has_failed_disk(volume)
            && (recovery.schedule.has_returns_left() && !recovery.is_damaged || self.resource.lacks_other_disks(volume))
            && !self.may_hide_lost_writes(volume)
        {
            self.recoveries[volume].schedule.on_fault(self.now);
            self.recoveries[volume].follows_error = true;
        }
    }

    /// True if the failed disk may have lost writes that no other copy is known to have. A client that reconnects would not
    /// notice that loss, so the operator decides on the attach.
    fn may_hide_lost_writes(&self, volume: usize) -> bool {
        self.resource.may_have_lost_writes(volume)
            && !self.resource.has_complete_peer(volume)
            && !self.resource.is_behind_peer(volume)
    }

    /// True if the attach after an I/O error is scheduled, but the copy with the unflushed writes has failed since.
    fn is_reattach_held(&self, volume: usize) -> bool {
        self.recoveries[volume].follows_error && self.may_hide_lost_writes(volume)
    }

    /// True if a managed volume lacks its disk because of an error, and no attach is scheduled.
    fn has_failed_disk(&self, volume: usize) -> bool {
        self.recoveries[volume].has_error
            && !self.recoveries[volume].schedule.is_pending()
            && !self.disks.has(volume)
            && self.spec.manager.is_some()
            && !self.reasons.is_detached(volume)
    }

    /// The time of the next attempt. There is none before the disk has completed its old requests and is closed.
    fn reattach_due_at(&self, volume: usize) -> Option<Instant> {
        let schedule =
            Some(&self.recoveries[volume].schedule).filter(|it| it.is_pending() && !self.is_reattach_held(volume))?;
        let is_running = self.shutdown.is_running() && !self.reasons.is_going_down();
        let is_free = !self.disks.has(volume) && self.opening[volume].is_none();
        let urgency = match self.recoveries[volume].follows_error {
            true if !self.resource.lacks_other_disks(volume) => Urgency::Spare,
            false if self.resource.is_own_copy_needed() => Urgency::Immediate,
            _ => Urgency::Normal,
        };
        schedule.due_at(urgency).filter(|_| is_running && is_free && !self.is_paused)
    }

    pub(super) fn faulty_disk_deadline(&self) -> Option<Instant> {
        let of_volume = |volume: usize| earlier(self.reattach_due_at(volume), self.recoveries[volume].open_deadline);
        (0..self.recoveries.len()).filter_map(of_volume).min()
    }

    /// Prepares an attach whose stores are about to be opened. Returns the test that they must pass.
    pub(super) fn admit_opening(&mut self, id: CommandId, volume: usize) -> Result<Option<AttachTest>, Refusal> {
        let is_automatic = self.resource.detects_faulty_disks();
        let is_own = id == reattach_id(volume);
        let recovery = &mut self.recoveries[volume];
        if self.spec.backing[volume].as_ref().is_some_and(|paths| abandoned::has_abandoned_requests(&paths.data)) {
            if is_automatic && !recovery.schedule.is_pending() {
                recovery.schedule.on_fault(self.now);
            }
            self.reasons.record_refusal(volume, &hung_refusal());
            return Err(hung_refusal());
        }
        if !is_own {
            // An operator's attach follows a repair.
            recovery.schedule.reset_returns();
        }
        recovery.open_deadline = (is_automatic && !is_own).then(|| self.now + self.spec.lock_patience + OPEN_TIME);
        let speed = (!self.resource.is_own_copy_needed()).then_some(AttachTest::Speed);
        Ok(recovery.is_full.then_some(AttachTest::Room).or(speed).filter(|_| is_own))
    }

    /// Keeps a disk detached at an operator's command. Returns true if the volume is Diskless and no more is to be done.
    pub(super) fn cancel_reattach(&mut self, volume: usize) -> bool {
        let Some(recovery) = self.recoveries.get_mut(volume) else { return false };
        recovery.has_error = false;
        let is_done = recovery.schedule.cancel()
            && self.resource.volume_facts(volume).disk == DiskState::Diskless
            && (!self.disks.has(volume) || self.resource.has_abandoned_requests(volume));
        if is_done {
            let recovery = &mut self.recoveries[volume];
            (recovery.is_full, recovery.follows_error) = (false, false);
            self.cancel_opening(volume);
        }
        is_done
    }

    /// Explains what a detached disk waits for.
    pub(super) fn faulty_disk_note(&self, volume: usize) -> Option<Finding> {
        let name = &self.spec.settings.name;
        let number = self.spec.settings.volumes[volume].number;
        let attach = || Advice::command(&["attach", &format!("{name}/{number}")]);
        let is_needed = self.has_failed_disk(volume) && self.resource.lacks_other_disks(volume);
        if is_needed && self.may_hide_lost_writes(volume) || self.is_reattach_held(volume) {
            return Some(Code::Replica.finding(
                name,
                format!("the disk of volume {number} failed with unflushed writes, which may be lost"),
                "a client that reconnects would not notice the loss; stop such clients before you attach the disk",
                attach(),
            ));
        }
        if self.has_failed_disk(volume) && !self.recoveries[volume].schedule.has_returns_left() {
            return Some(Code::Replica.finding(
                name,
                format!("the disk of volume {number} has failed again after {RETURNS_MAX} automatic attaches"),
                "it stays detached while the volume can serve without it; replace the disk, or repair and attach it",
                attach(),
            ));
        }
        let rule = if self.recoveries[volume].is_full {
            "a full disk needs free space in its pool; the pause doubles with each fault"
        } else if self.recoveries[volume].follows_error {
            "a failed disk is tried again, and resynced when it works; the pause doubles with each fault"
        } else {
            "a hung or slow disk must complete its old requests and pass a speed test; the pause doubles with each fault"
        };
        self.recoveries[volume].schedule.is_pending().then(|| {
            let fact = format!("the disk of volume {number} is attached again automatically when it has recovered");
            Code::Replica.finding(name, fact, rule, Advice::default())
        })
    }

    pub(super) fn has_abandoned_requests(&self) -> bool {
        (0..self.recoveries.len()).any(|volume| self.resource.has_abandoned_requests(volume))
    }

    /// Ends the loop. Returns the requests that a hung disk still has, instead of waiting for them.
    pub(crate) fn finish(mut self) -> Option<AbandonedRequests> {
        // Without a ring to leave in its place, dropping the loop waits for the requests.
        let empty = self.has_abandoned_requests().then(|| Ring::new(8))?.ok()?;
        let hung = (0..self.recoveries.len()).filter(|volume| self.resource.has_abandoned_requests(*volume));
        let disks = hung.filter_map(|volume| Some(self.spec.backing[volume].as_ref()?.data.clone())).collect();
        self.disks.release_all(&mut self.ring);
        let ring = std::mem::replace(&mut self.ring, empty);
        drop(self);
        Some(AbandonedRequests::new(ring, disks))
    }
}

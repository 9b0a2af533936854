//! A local block device on each Primary, as `crate::device` has for a pair. It belongs to one promotion, and outlives a
//! killed daemon together with the resume record.
//!
//! - B1: a device gets no successful reply after another node has acknowledged a write. Its file system would have stale caches.
//! - B4: a restarted daemon refuses the record, so the device fails. The multi-copy rules cannot prove B1 across a restart.

use std::time::Duration;

use shimai::model::time::Instant;
use shimai::replica::{Resource, ResumeRecord};

use super::simulation::{HostId, NAMES, Simulation};

/// How long a restarted replica may wait for its proof.
const RESUME_TIMEOUT: Duration = Duration::from_secs(8);

/// A host's device and resume record, which last until a power loss.
#[derive(Default)]
pub(super) struct Device {
    record: Option<ResumeRecord>,
    /// The promotion under which the device was made. `None` if there is no device.
    promotion: Option<u64>,
    /// True if another node has acknowledged a write since then.
    is_stale: bool,
    /// True from the start of a replica with the record until its first event.
    awaits_outcome: bool,
}

impl Device {
    /// Gives a new replica the record of the previous daemon.
    pub(super) fn offer_record(&mut self, resource: &mut Resource, now: Instant) {
        self.awaits_outcome = self.record.is_some();
        if let Some(record) = self.record.clone() {
            resource.resume_promotion(record, now + RESUME_TIMEOUT);
        }
    }
}

impl Simulation {
    /// Does what the engine and the daemon do after each event: stores the record, and makes or fails the device.
    pub(super) fn update_device(&mut self, host: HostId) {
        let state = &mut self.hosts[host];
        let (Some(replica), device) = (&mut state.replica, &mut state.device) else { return };
        if replica.resource.take_resume_record_change() {
            device.record = replica.resource.resume_record().cloned();
        }
        if device.promotion != replica.resource.promotion_id() {
            (device.promotion, device.is_stale) = (replica.resource.promotion_id(), false);
        }
        if std::mem::take(&mut device.awaits_outcome) {
            match replica.resource.take_resume_outcome() {
                Some(Err(_)) => self.count("devices failed at a restart"),
                _ => self.fail("B4", format_args!("{} keeps the device of its previous daemon", NAMES[host])),
            }
        }
    }

    /// Checks B1 for a successful reply under the cluster manager.
    pub(super) fn on_device_reply(&mut self, host: HostId, is_write: bool) {
        if self.hosts[host].device.is_stale {
            self.fail("B1", format_args!("{} serves its device after a write of another node", NAMES[host]));
        }
        for other in (0..self.hosts.len()).filter(|other| is_write && *other != host) {
            let device = &mut self.hosts[other].device;
            if device.promotion.is_some() && !std::mem::replace(&mut device.is_stale, true) {
                self.count("devices that outlast a failover");
            }
        }
    }
}

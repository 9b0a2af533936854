//! A local block device on each Primary, as `crate::device` has for a pair. It belongs to one promotion, and outlives a
//! replica together with the resume record.
//!
//! - B1: a device gets no successful reply after another node has acknowledged a write. Its file system would have stale caches.
//! - B2: when a device is taken over, the Primary's source has every acknowledged write.
//! - B3: the node is then Primary.

use std::collections::BTreeMap;
use std::time::Duration;

use shimai_cluster::controller::{CRASH_RESUME_TIMEOUT, Resumption};
use shimai_model::state::Role;
use shimai_model::time::Instant;
use shimai_replica::{Resource, ResumeRecord};

use super::simulation::{HostId, NAMES, Simulation, host_of};

/// How long a restarted replica may wait for its proof.
const RESUME_TIMEOUT: Duration = Duration::from_secs(8);

pub(super) const TAKEOVERS: &str = "devices taken over";
pub(super) const DISKLESS_TAKEOVERS: &str = "devices taken over without a disk";

/// A host's device and run directory, which last until a power loss.
#[derive(Default)]
pub(super) struct Device {
    record: Option<ResumeRecord>,
    /// True if another node has acknowledged a write since the record's promotion began.
    is_stale: bool,
    /// The deadline of a planned replacement, until the next daemon starts.
    pub(super) handover_deadline: Option<Instant>,
}

impl Device {
    /// Gives a new replica the record of the previous one.
    pub(super) fn offer_record(&mut self, resource: &mut Resource, now: Instant) {
        if let Some(record) = self.record.clone() {
            resource.resume_promotion(record, now + RESUME_TIMEOUT);
        }
    }

    /// The epoch and the tenure of a promotion that can continue.
    pub(super) fn resumable_grant(&self) -> Option<(u64, u64)> {
        self.record.as_ref().filter(|record| record.is_complete)?.grant
    }
}

impl Simulation {
    /// What a daemon that starts on `host` continues.
    pub(super) fn take_resumption(&mut self, host: HostId) -> Option<Resumption> {
        let now = self.clock(host);
        let device = &mut self.hosts[host].device;
        let planned = device.handover_deadline.take().filter(|deadline| now < *deadline);
        let mut grants = BTreeMap::new();
        if self.profile.claims_after_crash || planned.is_some() {
            self.for_each_resource(|sim| {
                grants.extend(sim.hosts[host].device.resumable_grant().map(|grant| (sim.resource.to_owned(), grant)))
            });
        }
        (planned.is_some() || !grants.is_empty())
            .then(|| Resumption::new(planned.is_some(), planned.unwrap_or(now + CRASH_RESUME_TIMEOUT), grants))
    }

    /// Does what the engine and the daemon do after each event: stores the record, and makes, continues or fails the device.
    pub(super) fn update_device(&mut self, host: HostId) {
        let state = &mut self.hosts[host];
        let (Some(replica), device) = (&mut state.replica, &mut state.device) else { return };
        if replica.resource.take_resume_record_change() {
            let before = std::mem::replace(&mut device.record, replica.resource.resume_record().cloned());
            device.is_stale &= before.map(|it| it.promotion) == device.record.as_ref().map(|it| it.promotion);
        }
        match replica.resource.take_resume_outcome() {
            Some(Ok(_)) => self.check_takeover(host),
            Some(Err(_)) => self.count("devices failed at a restart"),
            None => {}
        }
    }

    fn check_takeover(&mut self, host: HostId) {
        let Some(resource) = self.running(host).map(|replica| &replica.resource) else { return };
        let source = resource.copy_status(self.clock(host)).and_then(|status| status.source);
        let source = source.map_or(host, |node| host_of(&node));
        let role = resource.role();
        let name = NAMES[host];
        let mut cells = self.ledger.cells.iter().flatten().zip(self.hosts[source].storage.stamps.iter().flatten());
        // A flush that fails while no daemon serves the device is reported to none.
        if cells.any(|(known, found)| known.latest_for(*found) < known.answered)
            && !self.hosts[source].excuses.has_lost_disk
        {
            self.fail("B2", format_args!("{name} continues from {}, which lacks a write", NAMES[source]));
        } else if role != Role::Primary {
            self.fail("B3", format_args!("{name} takes its device over as Secondary"));
        }
        self.count(TAKEOVERS);
        if source != host {
            self.count(DISKLESS_TAKEOVERS);
        }
    }

    /// Checks B1 for a successful reply under the cluster manager.
    pub(super) fn on_device_reply(&mut self, host: HostId, is_write: bool) {
        if self.hosts[host].device.is_stale {
            self.fail("B1", format_args!("{} serves its device after a write of another node", NAMES[host]));
        }
        for other in (0..self.hosts.len()).filter(|other| is_write && *other != host) {
            let device = &mut self.hosts[other].device;
            if device.record.is_some() && !std::mem::replace(&mut device.is_stale, true) {
                self.count("devices that outlast a failover");
            }
        }
    }
}
